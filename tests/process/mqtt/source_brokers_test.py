"""Tests updates that change the brokers from which a pipeline reads."""
import re
import threading

import pytest

from tests.harness.broker import Bridge, Broker
from tests.harness.cluster import Cluster
from tests.harness.load import Sink, Source, new_client
from tests.harness.process import wait_until
from tests.harness.stateful import pair, placement_of, wait_in_sync

# The output's seq is a running count, so a duplicated input produces an extra number.
COUNT = 'stream C = SensorReading.from(mq, topic: "in/+").partition_by()'
COUNT += '.emit(seq: (prev(n) ?? 0), n: (prev(n) ?? 0) + 1).to(mq, topic: "out")\n'


def relay(connector, topic="x"):
    return f'stream R = SensorReading.from({connector}, topic: "{topic}").to(mq, topic: "y")\n'


def deploy(cluster, program, query="", **fields):
    spec = {"pipelines": [{"name": "p", "source": program, **fields}]}
    assert cluster.api().put(f"pipeline-groups/g?wait=9{query}", spec).json["status"] == "running"


def test_inputs_count_once_while_other_sessions_and_addresses_change():
    with Cluster(coordinators=1, workers=1) as cluster:
        second = Broker(cluster.folder, name="second").start()
        cluster.add_mqtt_connector()
        cluster.add_mqtt_connector("other", port=str(second.port))
        cluster.add_mqtt_connector("alias", host="localhost", port=str(second.port))
        cluster.add_mqtt_connector("user", username="second")
        cluster.add_mqtt_connector("by_name", host="localhost")
        programs = [COUNT + relay("other"), COUNT, relay("other") + COUNT, relay("alias") + COUNT]
        for added in relay("mq", "+/0"), relay("user"), relay("by_name", "in/+"):
            programs += [COUNT, added + COUNT, COUNT + added]
        deploy(cluster, COUNT)
        sink, source, done = (
            Sink(cluster.broker.port, ["out"]),
            Source(cluster.broker.port, ["in/0"]),
            threading.Event(),
        )

        def publish():
            while not done.wait(0.001):
                source.publish(1)

        publisher = threading.Thread(target=publish)
        publisher.start()
        try:
            for program in programs:
                deploy(cluster, program)
                sink.wait_distinct(source.sent + 20)
            for program, host in (relay("other") + COUNT, "localhost"), (COUNT, "127.0.0.1"):
                deploy(cluster, program)
                connector = {"connector_type": "mqtt", "params": {"host": host, "port": str(cluster.broker.port)}}
                assert cluster.api().put("connectors/mq?wait=9", connector).status == 200
                sink.wait_distinct(source.sent + 20)
        finally:
            done.set()
            publisher.join()
            second.stop()
        source.close()
        sink.wait_distinct(source.sent)
        sink.wait_quiet()
        sink.close()
        assert sink.distinct() == source.sent
        lines = cluster.workers[0].process.lines
        assert [line for line in lines if " session_lost " in line or " session_taken_over " in line] == []


def test_two_addresses_of_one_broker_keep_their_sessions_across_a_restart():
    with Cluster(coordinators=1, workers=1) as cluster:
        cluster.add_mqtt_connector()
        cluster.add_mqtt_connector("alias", host="localhost")
        deploy(cluster, COUNT)
        deploy(cluster, relay("alias") + COUNT)
        assert cluster.api().get("pipeline-groups/g").json["diagnostics"] == []
        sink, source = Sink(cluster.broker.port, ["out", "y"]), Source(cluster.broker.port, ["in/0", "x"])
        assert sink.wait_distinct(source.publish(100).sent)
        nodes = [*cluster.coordinators, *cluster.workers]
        for node in nodes:
            node.kill()
        source.publish(100).close()
        for node in nodes:
            node.start()
        assert sink.wait_distinct(200)
        sink.wait_quiet()
        sink.close()
        assert (sink.seen("out"), sink.seen("y")) == (set(range(100)), set(range(1, 200, 2)))
        lines = cluster.workers[0].process.lines
        assert [line for line in lines if " session_lost " in line or " session_taken_over " in line] == []


def test_standby_does_not_wait_for_a_removed_broker_that_is_down():
    with Cluster(coordinators=1, workers=2) as cluster:
        old = Broker(cluster.folder, name="old").start()
        bridge = Bridge(old.port).open()
        cluster.add_mqtt_connector()
        cluster.add_mqtt_connector("old", port=str(bridge.port))
        deploy(cluster, relay("mq") + COUNT.replace("from(mq", "from(old"))
        sink = Sink(cluster.broker.port, ["out"])
        bridge.cut()
        Source(old.port, ["in/0"]).publish(10).close()
        deploy(cluster, relay("mq") + COUNT)
        primary, standby = pair(cluster)
        since = len(standby.process.lines)

        bridge.open()
        assert sink.wait_distinct(10)
        standby.process.wait_line("state=prepared", since=since)
        wait_in_sync(cluster)
        primary.kill()
        Source(cluster.broker.port, ["in/0"]).publish(10).close()
        assert sink.wait_distinct(20)
        sink.wait_quiet()
        sink.close()
        bridge.cut()
        old.stop()
        assert sink.seen("out") == set(range(20))
        assert not [line for line in standby.process.lines if " standby_refused " in line]


def test_drain_of_a_removed_broker_continues_after_crashes():
    with Cluster(coordinators=1, workers=2) as cluster:
        old = Broker(cluster.folder, name="old").start()
        bridge = Bridge(old.port).open()
        cluster.add_mqtt_connector()
        cluster.add_mqtt_connector("old", port=str(bridge.port), inflight="5")
        deploy(cluster, COUNT.replace("from(mq", "from(old") + relay("mq"))
        sink = Sink(cluster.broker.port, ["out"])
        bridge.cut()
        Source(old.port, ["in/0"]).publish(200).close()
        deploy(cluster, COUNT + relay("mq"))
        cluster.api().delete("connectors/old").require_success()
        primary, standby = pair(cluster)
        primary.kill()

        bridge.to_target = lambda data: b"" if data[0] == 0x40 else data  # Without PUBACKs, the drain cannot finish.
        bridge.open()
        assert sink.wait_distinct(1)
        standby.kill()
        bridge.to_target = bytes
        for worker in cluster.workers:
            worker.start()
        assert sink.wait_distinct(200)
        wait_in_sync(cluster)
        sink.wait_quiet()
        sink.close()
        bridge.cut()
        old.stop()
        assert sink.seen("out") == set(range(200))
        for kind in "state_lost", "session_lost":
            assert cluster.api().get(f"events?kind={kind}").json["events"] == []


def test_pipeline_moves_while_it_drains_a_removed_broker():
    with Cluster(coordinators=1, workers=2) as cluster:
        old = Broker(cluster.folder, name="old").start()
        bridge = Bridge(old.port).open()
        cluster.add_mqtt_connector()
        cluster.add_mqtt_connector("old", port=str(bridge.port), inflight="5")
        deploy(cluster, COUNT.replace("from(mq", "from(old") + relay("mq"))
        sink = Sink(cluster.broker.port, ["out"])
        bridge.cut()
        Source(old.port, ["in/0"]).publish(200).close()
        deploy(cluster, COUNT + relay("mq"))
        primary, other = pair(cluster)
        bridge.to_target = lambda data: b"" if data[0] == 0x40 else data  # Without PUBACKs, the drain cannot finish.
        bridge.open()
        assert sink.wait_distinct(5)
        assert cluster.api().post("pipelines/g/p/migrate", {"target_worker_id": other.id}).status == 202
        wait_until(lambda: placement_of(cluster)[0] == other.id)
        bridge.cut()
        bridge.to_target = bytes
        bridge.open()
        assert sink.wait_distinct(200)
        sink.wait_quiet()
        sink.close()
        bridge.cut()
        old.stop()
        assert sink.seen("out") == set(range(200))
        assert cluster.api().get("events?kind=state_lost").json["events"] == []


def test_drain_of_a_removed_broker_survives_many_updates_and_a_missing_secret(tmp_path):
    """Neither the number of later versions nor the rest of the old program affects a stored session."""
    secret = tmp_path / "token"
    secret.write_text("secret")
    secret.chmod(0o600)
    with Cluster(coordinators=1, workers=1, worker_flags=["--secrets-dir", tmp_path]) as cluster:
        (worker,) = cluster.workers
        old = Broker(cluster.folder, name="old").start()
        bridge = Bridge(old.port).open()
        cluster.add_mqtt_connector()
        cluster.add_mqtt_connector("old", port=str(bridge.port))
        cluster.add_mqtt_connector("other", username="u", password="file:token")
        unrelated = 'stream U = SensorReading.from(mq, topic: "u").to(other, topic: "y")\n'
        deploy(cluster, COUNT.replace("from(mq", "from(old") + relay("mq") + unrelated)
        sink = Sink(cluster.broker.port, ["out"])
        bridge.cut()
        Source(old.port, ["in/0"]).publish(50).close()
        for version in range(8):
            deploy(cluster, COUNT + relay("mq", f"x/{version}"))
        worker.kill()
        secret.unlink()
        bridge.open()
        worker.start()
        assert sink.wait_distinct(50)
        sink.wait_quiet()
        sink.close()
        bridge.cut()
        old.stop()
        assert sink.seen("out") == set(range(50))


WIDER = 'stream W = SensorReading.from(mq, topic: "+/+").to(mq, topic: "z")'


@pytest.mark.parametrize(
    "topic, additions", [("in/0", ["", "# Edited again."]), ("in/+", [WIDER])], ids=["covered", "widened"]
)
def test_queue_of_a_removed_address_reaches_only_the_stream_that_moved(topic, additions):
    with Cluster(coordinators=1, workers=1) as cluster:
        bridge = Bridge(cluster.broker.port).open()
        cluster.add_mqtt_connector()
        cluster.add_mqtt_connector("alias", port=str(bridge.port))
        deploy(cluster, COUNT + relay("alias", topic))
        sink, source = Sink(cluster.broker.port, ["out", "y"]), Source(cluster.broker.port, ["in/0"])
        bridge.cut()
        source.publish(10)
        assert sink.wait_distinct(10)
        for added in additions:
            deploy(cluster, COUNT + relay("mq", topic) + added)
        bridge.open()
        assert sink.wait_distinct(20)
        source.close()
        sink.wait_quiet()
        sink.close()
        bridge.cut()
        assert sink.seen("out") == sink.seen("y") == set(range(10))


@pytest.mark.parametrize("window", [{}, {"inflight": "2"}], ids=["open window", "full window"])
def test_identical_inputs_count_once_while_a_filter_is_widened_and_narrowed(window):
    with Cluster(coordinators=1, workers=1, worker_flags=["--no-broker-stats"]) as cluster:
        bridge, device, sent = Bridge(cluster.broker.port).open(), new_client("device"), []
        device.connect("127.0.0.1", cluster.broker.port)
        device.loop_start()

        def publish(qos):
            for _ in range(5):
                sent.append(device.publish("in/0", "{}", qos))
                sent[-1].wait_for_publish()

        def publish_before_unsubscribe(data):
            unsubscribe = re.search(rb"\xa2.\x03.", data, re.DOTALL)
            if not unsubscribe or b"perun/unused" in data:  # The latter searches for stale filters.
                return data
            _, upstream = bridge.pairs[0]  # The later connections check the edits.
            upstream.sendall(data[: unsubscribe.start()])
            publish(1)
            return data[unsubscribe.start() :]

        bridge.to_target = publish_before_unsubscribe
        cluster.add_mqtt_connector(port=str(bridge.port), **window)
        deploy(cluster, COUNT)
        sink = Sink(cluster.broker.port, ["out"])
        for topic in "in/#", "in/0", "+/0":
            deploy(cluster, COUNT.replace("in/+", topic))
            publish(0)
            assert sink.wait_distinct(len(sent))
        sink.wait_quiet()
        sink.close()
        device.loop_stop()
        bridge.cut()
        assert sink.distinct() == len(sent) == 30
        assert not [line for line in cluster.workers[0].process.lines if " subscription_replaced " in line]


def test_only_widening_and_narrowing_warn_about_duplicates_without_mqtt_5():
    with Cluster(coordinators=1, workers=1) as cluster:
        process = cluster.workers[0].process
        cluster.add_mqtt_connector(version="3.1.1")
        for topic, warnings in ("x", 0), ("in/0", 0), ("+/+", 1), ("x", 1), ("in/1", 0), ("+/0", 0), ("in/2", 0):
            since = len(process.lines)
            deploy(cluster, COUNT + relay("mq", topic))
            process.wait_line("state=running", since=since)
            assert sum(" subscription_replaced " in line for line in process.lines[since:]) == warnings, topic


def test_backlog_of_one_connection_does_not_starve_another():
    with Cluster(coordinators=1, workers=1) as cluster:
        cluster.add_mqtt_connector()
        cluster.add_mqtt_connector("alias", host="localhost")
        cluster.add_mqtt_connector("slow", window="1")
        stream = 'stream {0} = SensorReading.from({1}, topic: "{0}").to(slow, topic: "out/{0}")\n'
        deploy(cluster, stream.format("A", "mq") + stream.format("B", "alias"), feed="none")
        sink, topics = Sink(cluster.broker.port, ["out/+"]), []
        sink.client.on_message = lambda _client, _data, message: topics.append(message.topic)
        cluster.workers[0].process.freeze()
        Source(cluster.broker.port, ["A", "B"]).publish(200).close()
        cluster.workers[0].process.thaw()
        wait_until(lambda: len(topics) >= 200, 60, "all outputs")
        sink.close()
        assert set(topics[20:80]) == {"out/A", "out/B"}


def test_broker_restart_during_a_connect_does_not_downgrade_the_protocol():
    with Cluster(coordinators=1, workers=1, worker_flags=["--no-broker-stats"]) as cluster:
        bridge, versions = Bridge(cluster.broker.port).open(), []

        def cut_at_first_connect(data):
            if b"\4MQTT" in data and b"-probe" not in data:
                versions.append(data[data.index(b"MQTT") + 4])
                if len(versions) == 1:
                    bridge.cut()
            return data

        bridge.to_target = cut_at_first_connect
        cluster.add_mqtt_connector(port=str(bridge.port))
        cluster.api().put("pipeline-groups/g?wait=0", {"pipelines": [{"name": "p", "source": COUNT}]})
        cluster.workers[0].process.wait_line("connection refused")
        bridge.open()
        cluster.workers[0].process.wait_line("state=running")
        assert versions == [5, 5]
        bridge.cut()
