"""Tests resumed sessions whose filters differ from the pipeline's, and retained messages with MQTT 3.1.1."""
import contextlib
import json
import threading

import pytest

from tests.harness.broker_emulator import Emulator, Rules
from tests.harness.cluster import Cluster
from tests.harness.load import new_client
from tests.harness.process import wait_until
from tests.harness.stateful import with_state_dirs


def counter(name, *topics):
    """Counts all readings, and publishes the count at each one that has the field `mark`."""
    sources = "".join(f'stream S{i} = E.from(mq, topic: "{topic}")\n' for i, topic in enumerate(topics))
    return (
        f"{sources}stream C = E.aggregate(n: count(), mark: last(mark ?? 0)).where(mark > 0)"
        f'.to(mq, topic: "out/{name}", qos: 1)'
    )


class Site:
    def __init__(self, cluster):
        self.cluster, self.worker = cluster, cluster.workers[0]
        self.sent, self.marks, self.results, self.subscribed = 0, 0, {}, threading.Event()
        self.client = new_client("site")
        self.client.on_connect = lambda client, *_: client.subscribe("out/#", 1)
        self.client.on_subscribe = lambda *_: self.subscribed.set()
        self.client.on_message = lambda _client, _data, m: self.results.update({m.topic[4:]: json.loads(m.payload)})
        self.client.reconnect_delay_set(0.1, 0.1)
        self.client.connect(cluster.broker.host, cluster.broker.port)
        self.client.loop_start()
        assert self.subscribed.wait(30)

    def publish(self, count, topic="in/1", retain=False, **fields):
        for message in [self.client.publish(topic, json.dumps(fields), 1, retain) for _ in range(count)]:
            message.wait_for_publish()
        self.sent += count

    def counts(self, *names, topic="in/1", retain=False):
        self.marks += 1
        self.publish(1, topic, retain, mark=self.marks)
        wait_until(lambda: all(self.results.get(name, {}).get("mark") == self.marks for name in names), what="counts")
        return [self.results[name]["n"] for name in names]

    @contextlib.contextmanager
    def stopped_worker(self):
        self.worker.process.terminate()
        yield
        self.worker.start()
        self.cluster.wait_recovered()
        self.cluster.wait_running()

    @contextlib.contextmanager
    def stopped_broker(self):
        self.subscribed.clear()
        self.cluster.broker.process.terminate()
        yield self.cluster.broker.saved
        self.cluster.broker.start()
        assert self.subscribed.wait(30)

    def change_session(self, emulator, add, remove=None):
        """Changes the pipeline's session without subscription identifiers, as release 0.3.0 would have left it."""
        done = threading.Semaphore(0)
        client = new_client(next(name for name, _ in emulator.connects if "-probe" not in name), clean=False)
        client.on_subscribe = client.on_unsubscribe = lambda *_: done.release()
        client.connect(self.cluster.broker.host, self.cluster.broker.port)
        client.loop_start()
        client.subscribe(add, 1)
        client.unsubscribe(remove or "none")
        assert done.acquire(timeout=30) and done.acquire(timeout=30)
        client.disconnect()
        client.loop_stop()


@pytest.fixture
def site(tmp_path):
    with with_state_dirs(Cluster(coordinators=1, workers=1, worker_flags=["--no-broker-stats"]), tmp_path) as cluster:
        made = Site(cluster)
        yield made
        made.client.loop_stop()


@pytest.mark.parametrize("client", ["native", "paho"])
@pytest.mark.parametrize("old, names, keeps_running", [("in/#", "ab", False), ("+/1", "a", True)])
def test_readings_count_once_after_the_broker_returns_with_an_older_save(site, old, names, keeps_running, client):
    def deploy(topic):
        spec = {"pipelines": [{"name": name, "source": counter(name, topic)} for name in names]}
        site.cluster.api().put("pipeline-groups/g?wait=9&allow_duplicates=true", spec).require_success()
        site.cluster.wait_running()

    site.cluster.add_mqtt_connector(client=client)
    deploy(old)
    with site.stopped_broker() as saved:
        older = saved.read_bytes()
    deploy("in/+")
    with site.stopped_worker():  # The next start no longer knows the old filter.
        pass
    assert site.counts(*names) == [1] * len(names)
    with contextlib.nullcontext() if keeps_running else site.stopped_worker():
        with site.stopped_broker() as saved:
            saved.write_bytes(older)
        site.publish(5)  # Only the stale filter queues these.
    site.publish(20)
    assert site.counts(*names) == [site.sent] * len(names)
    site.worker.process.wait_line("stale_filter_removed")


@pytest.mark.parametrize("client", ["native", "paho"])
@pytest.mark.parametrize("has_ids", [True, False])
def test_a_stale_filter_without_an_identifier_is_removed(site, has_ids, client):
    with Emulator(site.cluster.broker.port, Rules(subscription_ids=has_ids)) as emulator:
        site.cluster.add_mqtt_connector(port=str(emulator.port), client=client)
        site.cluster.deploy("g", {"a": counter("a", "in/+")})
        with site.stopped_worker():
            site.change_session(emulator, add="+/1/#", remove="in/+")
            site.publish(1)
        site.publish(1)
        site.worker.process.wait_line("stale_filter_removed")
        site.publish(20)
        assert site.counts("a") == [site.sent + (not has_ids)]


@pytest.mark.parametrize("flags_queued", [False, True], ids=["mosquitto", "aedes"])
def test_retained_readings_count_once_across_a_restart_with_mqtt_3(site, flags_queued):
    table = (
        'stream L = Limit.from(mq, topic: "limit/+")\n'
        'stream O = E.from(mq, topic: "in/+").lookup(L, topic(1)).emit(mark, n: L.max).to(mq, topic: "out/table")'
    )
    with Emulator(site.cluster.broker.port, Rules(flags_as_retained=b"queued" if flags_queued else b"")) as emulator:
        site.cluster.add_mqtt_connector(port=str(emulator.port), version="3.1.1")
        site.publish(1, "limit/1", retain=True, max=50)
        site.publish(1, retain=True)
        site.cluster.deploy("feed", {"a": counter("a", "in/+"), "table": table})
        site.cluster.deploy("single", {"b": counter("b", "in/+")})
        assert site.counts("a", "b", "table", retain=True) == [2, 2, 50]
        with site.stopped_worker():
            site.publish(5, retain=True, queued=True)
            site.publish(1, "limit/1", retain=True, max=10, queued=True)
        assert site.counts("a", "b", "table") == [8, 8, 10]


def test_live_messages_with_the_retain_flag_count_after_a_restart_with_mqtt_3(site):
    with Emulator(site.cluster.broker.port, Rules(flags_as_retained=b"flagged")) as emulator:
        site.cluster.add_mqtt_connector(port=str(emulator.port), version="3.1.1")
        site.publish(1, retain=True)
        site.cluster.deploy("single", {"a": counter("a", "in/+")})
        with site.stopped_worker():
            pass
        site.publish(5, flagged=True)
        assert site.counts("a") == [7]


def test_a_resumed_session_subscribes_again_under_traffic_with_mqtt_3(site):
    with Emulator(site.cluster.broker.port, Rules(flags_as_retained=b"queued")) as emulator:
        site.cluster.add_mqtt_connector(port=str(emulator.port), version="3.1.1")
        site.cluster.deploy("g", {"a": counter("a", "in/1", "in/2")})
        with site.stopped_worker():
            site.change_session(emulator, add="in/1", remove="in/2")
            stopped = threading.Event()
            traffic = threading.Thread(
                target=lambda: [site.publish(1, queued=site.sent) for _ in iter(lambda: stopped.wait(0.01), True)],
                daemon=True,
            )
            traffic.start()
        stopped.set()
        traffic.join()
        assert site.counts("a", topic="in/2") == [site.sent]
