"""Tests updates that change the brokers from which a pipeline reads."""
import threading

from tests.harness.broker import Broker
from tests.harness.cluster import Cluster
from tests.harness.load import Sink, Source

# The output's seq is a running count, so a duplicated input produces an extra number.
COUNT = 'stream C = SensorReading.from(mq, topic: "in/+").emit(seq: (prev(n) ?? 0), n: (prev(n) ?? 0) + 1)'
COUNT += '.to(mq, topic: "out")\n'


def relay(connector, topic="x"):
    return f'stream R = SensorReading.from({connector}, topic: "{topic}").to(mq, topic: "y")\n'


def deploy(cluster, program):
    spec = {"pipelines": [{"name": "p", "source": program}]}
    assert cluster.api().put("pipeline-groups/g?wait=9", spec).json["status"] == "running"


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
