"""A stateful pipeline keeps its state protected while a sink fails."""
import pytest

from tests.harness.broker import Broker
from tests.harness.cluster import Cluster
from tests.harness.load import Source
from tests.harness.process import free_port, wait_until
from tests.harness.stateful import Results, pair, placement_field, placement_of, wait_in_sync
from tests.process.connectors.http_sink_test import Server
from tests.process.state.state_copies_test import PROGRAM, Sum, update

TWO_SINKS = PROGRAM.strip() + ".to(hook)"
DISKLESS = ["--state-dir", "off"]


def wait_for_pair_without(cluster, worker):
    wait_until(lambda: worker not in pair(cluster), 30, f"a replacement for {worker.id}")


@pytest.mark.parametrize("failure", ["down_from_the_start", "refusing"])
def test_state_and_outputs_survive_kills_drains_and_updates(failure):
    port = free_port()
    server = Server(port, respond=lambda seq, number: 401) if failure == "refusing" else None
    with Cluster(coordinators=1, workers=5, worker_flags=DISKLESS) as cluster:
        api = cluster.api()
        cluster.add_mqtt_connector()
        hook = {"name": "hook", "connector_type": "http", "params": {"url": f"http://127.0.0.1:{port}/"}}
        assert api.post("connectors", hook).status == 201
        group = {"name": "g", "pipelines": [{"name": "p", "source": TWO_SINKS}]}
        assert api.post("pipeline-groups?wait=0", group).status == 201
        wait_in_sync(cluster)
        results, source = Results(cluster.broker.port, qos=2), Source(cluster.broker.port, ["in/0"])

        def feed():
            assert results.wait_distinct(source.publish(2).sent)
            wait_until(lambda: placement_field(cluster, "error")["p"], what="the sink to fail")

        feed()
        for role in (1, 0):
            victim = pair(cluster)[role]
            victim.kill()
            wait_for_pair_without(cluster, victim)
            feed()

        drained = pair(cluster)[0]
        assert api.post(f"workers/{drained.id}/drain?wait=0", {}).status in (200, 202)
        wait_for_pair_without(cluster, drained)
        feed()

        edited = TWO_SINKS + '\nstream Copy = Sums.to(mq, topic: "out/copy")'
        update(cluster, edited)
        wait_until(lambda: placement_field(cluster, "version")["p"] == 2, what="the update")
        wait_in_sync(cluster)
        feed()
        target = pair(cluster)[1]
        update(cluster, edited, worker_affinity=target.id)
        wait_until(lambda: placement_of(cluster)[0] == target.id, what="the update to move the pipeline")
        wait_in_sync(cluster)
        feed()
        primary = pair(cluster)[0]
        server = server or Server(port)
        server.respond = lambda seq, number: 200
        primary.kill()
        assert results.wait_distinct(source.publish(2).sent)
        wait_until(lambda: set(server.accepted()) == set(range(source.sent)), 60, "all outputs")
        assert results.results["out/fives"][-1] == {"seq": 13, "sum": sum(range(14))}
        assert not cluster.events_of("state_lost")
        source.close()
        results.close()
    server.stop()


def test_results_wait_for_the_correction_of_a_wrong_password(tmp_path):
    (tmp_path / "passwords").touch(0o600)
    broker = Broker(tmp_path, extra=f"password_file {tmp_path}/passwords\n")  # Accepts only anonymous clients.
    broker.start()
    with Cluster(coordinators=1, workers=2, worker_flags=DISKLESS) as cluster:
        cluster.add_mqtt_connector("other", port=str(broker.port))
        program = PROGRAM.strip() + '.to(other, topic: "out/fives")'
        copies, total = Results(broker.port), Sum(cluster, program)
        wait_in_sync(cluster)
        params = {"host": "127.0.0.1", "port": str(broker.port), "username": "u", "password": "wrong"}
        spec = {"name": "other", "connector_type": "mqtt", "params": params}
        assert cluster.api().put("connectors/other?wait=0&skip_check=true", spec).status == 200
        wait_until(lambda: placement_field(cluster, "error")["p"], what="the refusal")
        total.feed()
        assert "authorized" in placement_field(cluster, "error")["p"]
        del params["username"], params["password"]
        assert cluster.api().put("connectors/other?wait=9", spec).json["not_running"] == []
        pair(cluster)[0].kill()
        total.check()
        assert copies.wait_distinct(total.source.sent)
        copies.close()
    broker.stop()
