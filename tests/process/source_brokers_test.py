"""Tests updates that change the brokers from which a pipeline reads."""
import threading

from tests.harness.broker import Broker
from tests.harness.cluster import Cluster
from tests.harness.load import Sink, Source
from tests.harness.process import free_port, wait_until

# The output's seq is a running count, so a duplicated input produces an extra number.
COUNT = 'stream C = SensorReading.from(mq, topic: "in").emit(seq: (prev(n) ?? 0), n: (prev(n) ?? 0) + 1)'
COUNT += '.to(mq, topic: "out")\n'


def relay(connector):
    return f'stream R = SensorReading.from({connector}, topic: "x").to(mq, topic: "y")\n'


def deploy(cluster, program):
    spec = {"pipelines": [{"name": "p", "source": program}]}
    assert cluster.api().put("pipeline-groups/g?wait=9", spec).json["status"] == "running"


def test_inputs_count_once_while_another_broker_is_added_readdressed_and_removed():
    with Cluster(coordinators=1, workers=1) as cluster:
        second = Broker(cluster.folder, name="second").start()
        cluster.add_mqtt_connector()
        cluster.add_mqtt_connector("other", port=str(second.port))
        cluster.add_mqtt_connector("alias", host="localhost", port=str(second.port))
        deploy(cluster, COUNT)
        sink, source, done = Sink(cluster.broker.port, ["out"]), Source(cluster.broker.port, ["in"]), threading.Event()

        def publish():
            while not done.wait(0.001):
                source.publish(1)

        publisher = threading.Thread(target=publish)
        publisher.start()
        try:
            for program in [COUNT + relay("other"), COUNT, relay("other") + COUNT, relay("alias") + COUNT, COUNT] * 2:
                deploy(cluster, program)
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


def test_two_addresses_of_one_broker_cause_a_warning_and_lose_no_input():
    with Cluster(coordinators=1, workers=1) as cluster:
        port = free_port()
        broker = Broker(cluster.folder, name="second", extra=f"listener {port} 127.0.0.1").start()
        try:
            cluster.add_mqtt_connector()
            cluster.add_mqtt_connector("one", port=str(broker.port))
            cluster.add_mqtt_connector("alias", port=str(port))
            second = 'stream S = SensorReading.from(alias, topic: "in").to(mq, topic: "out")\n'
            deploy(cluster, relay("one"))
            sink, source = Sink(cluster.broker.port, ["y"]), Source(broker.port, ["x"])
            lines = cluster.workers[0].process.lines

            def publish_and_count_takeovers():
                source.publish(1)
                return sum(" session_taken_over " in line for line in lines)

            spec = {"pipelines": [{"name": "p", "source": relay("one") + second}]}
            assert "give each its own client_id" in str(cluster.api().put("pipeline-groups/g?wait=0", spec).json)
            wait_until(lambda: publish_and_count_takeovers() >= 2, timeout=30, every=0.02)
            spec["pipelines"][0]["source"] = relay("one")
            assert cluster.api().put("pipeline-groups/g?wait=0", spec).status < 300
            for _ in range(20):  # The retired connection drains in the meantime.
                source.publish(5)
                sink.wait_distinct(source.sent)
            source.close()
            sink.close()
            assert [line for line in lines if " session_lost " in line] == []
        finally:
            broker.stop()
