"""Tests resumed sessions whose filters differ from the pipeline's, and retained messages with MQTT 3.1.1."""
import contextlib
import threading

import pytest

from tests.harness.broker_emulator import Emulator, Rules
from tests.harness.cluster import Cluster
from tests.harness.load import new_client
from tests.harness.process import wait_until
from tests.harness.site import Site
from tests.harness.stateful import with_state_dirs


def counter(name, *topics):
    """Counts all readings, and publishes the count at each one that has the field `mark`."""
    sources = "".join(f'stream S{i} = E.from(mq, topic: "{topic}")\n' for i, topic in enumerate(topics))
    return (
        f"{sources}stream C = E.aggregate(n: count(), mark: last(mark ?? 0)).where(mark > 0)"
        f'.to(mq, topic: "out/{name}", qos: 1)'
    )


def repeat(site, count, topic="in/1", retain=False, **fields):
    """Sends identical readings."""
    site.send(topic, *[fields] * count, retain=retain)


def counts(site, *names, topic="in/1", retain=False):
    mark = site.sent + 1
    repeat(site, 1, topic, retain, mark=mark)
    wait_until(lambda: all(mark in [r["mark"] for r in site.results[name][-1:]] for name in names), what="counts")
    return [site.results[name][-1]["n"] for name in names]


@contextlib.contextmanager
def stopped_worker(site):
    site.cluster.workers[0].process.terminate()
    yield
    site.cluster.workers[0].start()
    site.cluster.wait_recovered()
    site.cluster.wait_running()


@contextlib.contextmanager
def stopped_broker(site):
    with site.resubscribing():
        site.cluster.broker.process.terminate()
        yield site.cluster.broker.saved
        site.cluster.broker.start()


def change_session(site, emulator, add, remove=None):
    """Changes the pipeline's session without subscription identifiers."""
    done = threading.Semaphore(0)
    client = new_client(next(name for name, _ in emulator.connects if "-probe" not in name), clean=False)
    client.on_subscribe = client.on_unsubscribe = lambda *_: done.release()
    client.connect(site.cluster.broker.host, site.cluster.broker.port)
    client.loop_start()
    client.subscribe(add, 1)
    client.unsubscribe(remove or "none")
    assert done.acquire(timeout=30) and done.acquire(timeout=30)
    client.disconnect()
    client.loop_stop()


@pytest.fixture
def site(tmp_path):
    with with_state_dirs(Cluster(coordinators=1, workers=1, worker_flags=["--no-broker-stats"]), tmp_path) as cluster:
        with Site(cluster) as made:
            yield made


@pytest.mark.parametrize("client", ["native", "paho"])
@pytest.mark.parametrize("old, names, keeps_running", [("in/#", "ab", False), ("+/1", "a", True)])
def test_readings_count_once_after_the_broker_returns_with_an_older_save(site, old, names, keeps_running, client):
    def deploy(topic):
        site.put_group({name: counter(name, topic) for name in names}, "wait=9&allow_duplicates=true").require_success()
        site.cluster.wait_running()

    site.cluster.add_mqtt_connector(client=client)
    deploy(old)
    with stopped_broker(site) as saved:
        older = saved.read_bytes()
    deploy("in/+")
    with stopped_worker(site):  # The next start no longer knows the old filter.
        pass
    assert counts(site, *names) == [1] * len(names)
    with contextlib.nullcontext() if keeps_running else stopped_worker(site):
        with stopped_broker(site) as saved:
            saved.write_bytes(older)
        repeat(site, 5)  # Only the stale filter queues these.
    repeat(site, 20)
    assert counts(site, *names) == [site.sent] * len(names)
    site.cluster.workers[0].process.wait_line("stale_filter_removed")


@pytest.mark.parametrize("client", ["native", "paho"])
@pytest.mark.parametrize("has_ids", [True, False])
def test_a_stale_filter_without_an_identifier_is_removed(site, has_ids, client):
    with Emulator(site.cluster.broker.port, Rules(subscription_ids=has_ids)) as emulator:
        site.cluster.add_mqtt_connector(port=str(emulator.port), client=client)
        site.cluster.deploy("g", {"a": counter("a", "in/+")})
        with stopped_worker(site):
            change_session(site, emulator, add="+/1/#", remove="in/+")
            repeat(site, 1)
        repeat(site, 1)
        site.cluster.workers[0].process.wait_line("stale_filter_removed")
        repeat(site, 20)
        assert counts(site, "a") == [site.sent + (not has_ids)]


@pytest.mark.parametrize("flags_queued", [False, True], ids=["mosquitto", "aedes"])
def test_retained_readings_count_once_across_a_restart_with_mqtt_3(site, flags_queued):
    table = (
        'stream L = Limit.from(mq, topic: "limit/+")\n'
        'stream O = E.from(mq, topic: "in/+").lookup(L, topic(1)).emit(mark, n: L.max).to(mq, topic: "out/table")'
    )
    with Emulator(site.cluster.broker.port, Rules(flags_as_retained=b"queued" if flags_queued else b"")) as emulator:
        site.cluster.add_mqtt_connector(port=str(emulator.port), version="3.1.1")
        repeat(site, 1, "limit/1", retain=True, max=50)
        repeat(site, 1, retain=True)
        site.cluster.deploy("feed", {"a": counter("a", "in/+"), "table": table})
        site.cluster.deploy("single", {"b": counter("b", "in/+")})
        assert counts(site, "a", "b", "table", retain=True) == [2, 2, 50]
        with stopped_worker(site):
            repeat(site, 5, retain=True, queued=True)
            repeat(site, 1, "limit/1", retain=True, max=10, queued=True)
        assert counts(site, "a", "b", "table") == [8, 8, 10]


def test_live_messages_with_the_retain_flag_count_after_a_restart_with_mqtt_3(site):
    with Emulator(site.cluster.broker.port, Rules(flags_as_retained=b"flagged")) as emulator:
        site.cluster.add_mqtt_connector(port=str(emulator.port), version="3.1.1")
        repeat(site, 1, retain=True)
        site.cluster.deploy("single", {"a": counter("a", "in/+")})
        with stopped_worker(site):
            pass
        repeat(site, 5, flagged=True)
        assert counts(site, "a") == [7]


def test_a_resumed_session_subscribes_again_under_traffic_with_mqtt_3(site):
    with Emulator(site.cluster.broker.port, Rules(flags_as_retained=b"queued")) as emulator:
        site.cluster.add_mqtt_connector(port=str(emulator.port), version="3.1.1")
        site.cluster.deploy("g", {"a": counter("a", "in/1", "in/2")})
        with contextlib.ExitStack() as traffic, stopped_worker(site):
            change_session(site, emulator, add="in/1", remove="in/2")
            traffic.enter_context(site.traffic(topic="in/1", queued=True))
        assert counts(site, "a", topic="in/2") == [site.sent]
