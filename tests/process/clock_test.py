"""Tests event times when the system clock is set back."""
import json
import queue

from tests.harness.cluster import Cluster
from tests.harness.load import new_client
from tests.harness.preload import rewindable_clock
from tests.harness.process import wait_until


def test_event_time_keeps_advancing_when_the_clock_is_set_back(tmp_path):
    trigger, arrived = tmp_path / "back", queue.Queue()
    with Cluster(coordinators=1, workers=1, env=rewindable_clock(trigger, 7200)) as cluster:
        cluster.add_mqtt_connector()
        source = 'stream S = R.from(mq, topic: "in").emit(at: to_int(event_time())).to(mq, topic: "out")'
        response = cluster.api().post(
            "pipeline-groups?wait=9", {"name": "g", "pipelines": [{"name": "p", "source": source}]}
        )
        assert response.status == 201 and response.json["status"] == "running", response
        client = new_client("watch")
        client.on_message = lambda _client_, _data, message: arrived.put(json.loads(message.payload)["at"])
        client.connect(cluster.broker.host, cluster.broker.port)
        client.subscribe("out", 1)
        client.loop_start()

        def time_of_next_event():
            client.publish("in", "{}", qos=1)
            return arrived.get(timeout=30)

        before = time_of_next_event()
        trigger.touch()
        at = time_of_next_event()
        assert before <= at < before + 3600000
        wait_until(lambda: time_of_next_event() > at + 50, 30, "event time to advance")
        client.disconnect()
        client.loop_stop()
