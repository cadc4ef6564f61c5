"""Tests updates of a stateful pipeline while one of its sinks is down."""
import pytest

from tests.harness.cluster import Cluster
from tests.harness.load import Sink, Source
from tests.harness.process import free_port, wait_until
from tests.harness.stateful import placement_of
from tests.process.connectors.http_sink_test import Server
from tests.process.mqtt.source_brokers_test import deploy
from tests.process.state.state_copies_test import UNCHECKED, update

SOURCE = 'stream C = SensorReading.from(mq, topic: "in")'
COUNT = SOURCE + '.emit(seq: (prev(n) ?? 0), n: (prev(n) ?? 0) + 1).to(mq, topic: "out")'
RESET = "&allow_state_reset=true"


@pytest.fixture
def outage():
    """A pipeline that has counted five inputs, whose outputs the webhook has not accepted."""
    server = Server(respond=lambda seq, number: 503)
    with Cluster(coordinators=1, workers=1) as cluster:
        cluster.add_mqtt_connector()
        hook = {"name": "hook", "connector_type": "http", "params": {"url": f"http://127.0.0.1:{server.port}/"}}
        assert cluster.api().post("connectors", hook).status == 201
        deploy(cluster, COUNT + ".to(hook)")
        sink, source = Sink(cluster.broker.port, ["out"]), Source(cluster.broker.port, ["in"])
        source.publish(5)
        sink.wait_distinct(5)
        yield cluster, server, source, sink
        source.close()
        sink.close()
    server.stop()


def test_removing_one_of_two_sinks_keeps_the_state_and_delivers_its_outputs(outage):
    cluster, server, source, sink = outage
    deploy(cluster, COUNT)
    source.publish(5)
    sink.wait_distinct(10)
    assert sink.seen("out") == set(range(10))
    server.respond = lambda seq, number: 200
    wait_until(lambda: server.accepted() == list(range(5)), timeout=20)


def test_broken_updates_lose_no_input_and_no_pending_output(outage):
    cluster, server, source, sink = outage
    wait_until(lambda: cluster.api().get("pipelines/g/p").json.get("backlogs"), what="the backlog")
    cluster.add_mqtt_connector("broken", password="env:PERUN_SECRET_NOT_SET", username="u")
    cluster.add_mqtt_connector("absent", port=str(free_port()))
    for step, connector in enumerate(["broken", "mq", "absent", "mq"], 1):
        extra = f'\nstream X = SensorReading.from({connector}, topic: "other").to(mq, topic: "x/{step}")'
        update(cluster, COUNT + ".to(hook)" + extra, UNCHECKED)
        wait_until(lambda: cluster.api().get("pipeline-groups/g").json["rollout"]["state"] == "done", what="the step")
        source.publish(5)
    sink.wait_distinct(25)
    server.respond = lambda seq, number: 200
    wait_until(lambda: sorted(set(server.accepted())) == list(range(25)), timeout=30)


def test_stateless_version_delivers_the_pending_outputs_after_a_crash(outage):
    cluster, server, _, _ = outage
    # The new version writes to another path and produces no outputs of its own.
    program = f'connector hook = http(url: "http://127.0.0.1:{server.port}/new")\n{SOURCE}.where(seq < 0).to(hook)'
    update(cluster, program, RESET)
    wait_until(lambda: any(path == "/new" for path, _ in server.heads), timeout=20)
    cluster.workers[0].kill()
    cluster.workers[0].start()
    server.respond = lambda seq, number: 200
    wait_until(lambda: server.accepted() == list(range(5)), timeout=20)


def test_stateless_version_delivers_the_outputs_of_a_crashed_predecessor(outage):
    cluster, server, _, _ = outage
    cluster.workers[0].kill()
    wait_until(lambda: not placement_of(cluster)[0], what="the pipeline to lose its worker")
    update(cluster, SOURCE + ".to(hook)", RESET)
    cluster.workers[0].start()
    server.respond = lambda seq, number: 200
    wait_until(lambda: sorted(set(server.accepted())) == list(range(5)), timeout=20)


def test_stateless_version_reports_nothing_if_all_outputs_were_delivered(outage):
    cluster, server, _, _ = outage
    server.respond = lambda seq, number: 200
    wait_until(lambda: server.accepted() == list(range(5)), timeout=20)
    deploy(cluster, SOURCE + ".to(hook)", RESET)
    assert cluster.events_of("state_lost") == []
