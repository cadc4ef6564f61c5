"""Tests the send window that outputs share if a pipeline of their group reads them."""
import collections
import json

import pytest

from tests.harness.broker_emulator import PUBACK, PUBCOMP, PUBLISH, Cursor, Emulator, Link, Rules, packet
from tests.harness.cluster import Cluster
from tests.harness.load import Sink, new_client
from tests.harness.process import wait_until

BURST, RECEIVE_MAXIMUM, SHARED_WINDOW, DELAY_S = 100, 32, 16, 0.03
WRITERS = {
    "member_1": ("mq", 1, {}),
    "member_2": ("mq", 2, {}),
    "direct": ("mq", 1, {"feed": "none"}),
    "paho": ("paho", 1, {}),
}


class Scene:
    """Delays the completion of outputs, and records how many are in flight when each is published."""

    def __init__(self, cluster, monkeypatch):
        self.cluster, self.api, self.sent = cluster, cluster.api(), 0
        self.in_flight, self.samples = collections.defaultdict(dict), []
        self.frozen_topic = None
        monkeypatch.setitem(Link.UPWARD, PUBLISH, self.on_publish)
        monkeypatch.setitem(Link.DOWNWARD, PUBACK, self.on_complete)
        monkeypatch.setitem(Link.DOWNWARD, PUBCOMP, self.on_complete)

    def on_publish(self, link, first, body):
        fields = Cursor(body)
        topic = fields.string()
        self.in_flight[link][bytes(fields.take(2))] = topic
        self.samples.append(sum(len(ids) for ids in self.in_flight.values() if self.frozen_topic not in ids.values()))
        return packet(first, body)

    def on_complete(self, link, first, body):
        def complete():
            self.in_flight[link].pop(bytes(body[:2]), None)
            link.client.write(packet(first, body))

        if self.frozen_topic not in self.in_flight[link].values():
            link.proxy.loop.call_later(DELAY_S, complete)

    def deploy(self, reader_filter):
        writer = 'stream S = E.from({0}, topic: "in").to({0}, topic: "out/${{kind}}/{1}", qos: {2})'
        pipelines = [
            {"name": name, "source": writer.format(connector, name, qos), **settings}
            for name, (connector, qos, settings) in WRITERS.items()
        ]
        if reader_filter:
            reader = f'stream R = E.from(mq, topic: "{reader_filter}").where(seq < 0).to(mq, topic: "never")'
            pipelines.append({"name": "reader", "source": reader, "feed": "none"})
        self.api.put("pipeline-groups/g?wait=9", {"name": "g", "pipelines": pipelines}).require_success()
        wait_until(lambda: self.api.get("pipeline-groups/g").json["status"] == "running", 60, "the group")

    def epochs(self):
        placements = self.api.get("pipeline-groups/g").json["placements"]
        return {p["pipeline_name"]: p["epoch"] for p in placements if p["pipeline_name"] in WRITERS}

    def burst(self, kind):
        """Returns the median of the outputs in flight. The first round trip of a burst may exceed the window."""
        self.samples.clear()
        topics = [topic for name in WRITERS if (topic := f"out/{kind}/{name}") != self.frozen_topic]
        sink, client = Sink(self.cluster.broker.port, topics, client_id=f"sink{self.sent}"), new_client("device")
        client.connect("127.0.0.1", self.cluster.broker.port)
        client.loop_start()
        try:
            client.publish("in", json.dumps([{"seq": self.sent + n, "kind": kind} for n in range(BURST)]), 1)
            self.sent += BURST
            assert sink.wait_distinct(BURST * len(topics))
            assert [sum(map(len, sink.arrivals[topic].values())) for topic in topics] == [BURST] * len(topics)
        finally:
            client.disconnect()
            client.loop_stop()
            sink.close()
        return sorted(self.samples)[len(self.samples) // 2]

    def wait_shared(self, kind, is_shared):
        """A deployment does not wait until the unchanged pipelines have received their readers."""
        wait_until(lambda: (self.burst(kind) <= SHARED_WINDOW) == is_shared, 30, f"sharing of {kind} to be {is_shared}")


@pytest.fixture
def scene(monkeypatch):
    with Cluster(coordinators=1, workers=1, worker_flags=["--no-broker-stats", "--threads", "2"]) as cluster:
        scene = Scene(cluster, monkeypatch)
        with Emulator(cluster.broker.port, Rules(receive_maximum=RECEIVE_MAXIMUM)) as emulator:
            cluster.add_mqtt_connector(port=str(emulator.port))
            cluster.add_mqtt_connector(name="paho", port=str(emulator.port), client="paho")
            yield scene


def test_outputs_share_a_window_while_their_group_reads_them(scene):
    scene.deploy(None)
    epochs = scene.epochs()
    scene.wait_shared("a", False)

    scene.deploy("out/a/+")
    scene.wait_shared("a", True)
    scene.wait_shared("b", False)

    scene.deploy("out/b/#")
    scene.wait_shared("a", False)
    scene.wait_shared("b", True)

    scene.deploy(None)
    scene.wait_shared("b", False)
    assert scene.epochs() == epochs


def test_writer_without_acknowledgements_does_not_stop_the_others(scene):
    scene.deploy("out/#")
    scene.frozen_topic = "out/a/member_1"
    scene.wait_shared("a", True)
