"""Tests updates that wait for an unreachable broker. The previous version must keep running, even across migrations and
failovers."""
import socket
import time

import pytest

from tests.harness.cluster import Broker, Cluster
from tests.harness.filters import deploy_filters
from tests.harness.load import Sink, Source, settle
from tests.harness.process import TIMEOUT_S_MIN, free_port, wait_until
from tests.harness.stateful import PROGRAM, Results, deploy, differences, finish, placement_of, wait_in_sync

RATE = 500
# Longest allowed gap in the outputs. It tolerates a busy machine, but is below the 30 s after which the update is
# rolled back.
GAP_S_MAX = TIMEOUT_S_MIN


def with_copy(pairs):
    """Returns the filter program with an additional stream that publishes to a second broker."""
    ((topic_in, topic_out),) = pairs.items()
    return (
        f'stream Warm = SensorReading.from(mq, topic: "{topic_in}").where(temperature > 50.0).to(mq, topic: "{topic_out}")\n'
        'stream Copy = Warm.to(away, topic: "copy")\n'
    )


def drain(cluster, current, _):
    assert cluster.api().post(f"workers/{current.id}/drain", {}).status in (200, 202)


def kill(_, current, __):
    current.kill()


def restart(_, current, __):
    current.kill()
    current.start()


def migrate(cluster, _, target):
    assert cluster.api().post("pipelines/filters/p0/migrate", {"target_worker_id": target.id}).status == 202


class PendingUpdate:
    """A pipeline under load with an update that waits for the broker at `port`."""

    def __init__(self, cluster, port):
        self.cluster, self.api = cluster, cluster.api()
        self.pairs = deploy_filters(cluster, count=1)
        self.api.post(
            "connectors", {"name": "away", "connector_type": "mqtt", "params": {"host": "127.0.0.1", "port": str(port)}}
        )
        self.sink = Sink(cluster.broker.port, list(self.pairs.values()), clean=False)
        self.source = Source(cluster.broker.port, list(self.pairs)).start(RATE)
        spec = {"name": "filters", "pipelines": [{"name": "p0", "source": with_copy(self.pairs)}]}
        assert self.api.put("pipeline-groups/filters?wait=0", spec).status == 200
        wait_until(
            lambda: "broker 127.0.0.1" in (self.placement()["error"] or ""),
            10,
            "the update to report the unreachable broker",
        )

    def group(self):
        return self.api.get("pipeline-groups/filters").json

    def placement(self):
        return self.group()["placements"][0]

    def worker(self):
        return self.cluster.worker(self.placement()["worker_id"])

    def wait_flow(self):
        # Ignore the first 0.5 s, because the new version would also process a few events before it blocks on the second
        # broker.
        moment = time.monotonic() + 0.5
        wait_until(
            lambda: self.sink.first_sent_after("out/0", self.source, moment) is not None,
            GAP_S_MAX,
            "outputs for newly published events",
        )

    def longest_gap(self):
        times = sorted(at for arrived in self.sink.arrivals["out/0"].values() for at in arrived)
        return max(b - a for a, b in zip(times, times[1:]))

    def end(self):
        result = settle(self.source, self.sink, self.pairs)
        assert result["lost"] == [] and result["unexpected"] == [], result
        print(f"\nlongest output gap: {self.longest_gap() * 1000:.0f} ms")
        assert self.longest_gap() < GAP_S_MAX


@pytest.mark.parametrize("disruption", [drain, kill, restart, migrate])
def test_previous_version_moves_and_the_update_completes_on_the_new_worker(disruption):
    with Cluster(coordinators=1, workers=2) as cluster:
        second_broker = Broker(cluster.folder, name="away")
        waiting = PendingUpdate(cluster, second_broker.port)
        current, epoch = waiting.worker(), waiting.placement()["epoch"]
        target = next(w for w in cluster.workers if w is not current)
        disruption(cluster, current, target)
        wait_until(lambda: waiting.placement()["epoch"] > epoch, GAP_S_MAX, "the pipeline to be reassigned")
        waiting.wait_flow()
        wait_until(lambda: "broker 127.0.0.1" in (waiting.placement()["error"] or ""), 10, "the update to wait again")
        second_broker.start()
        wait_until(lambda: waiting.group()["rollout"]["state"] == "done", 10, "the update to run")
        assert waiting.placement()["version"] == 2
        waiting.end()
        second_broker.stop()


def test_previous_version_survives_a_broker_restart_while_the_update_waits():
    with Cluster(coordinators=1, workers=1) as cluster:
        waiting = PendingUpdate(cluster, free_port())
        cluster.broker.restart()
        waiting.wait_flow()
        assert waiting.group()["rollout"]["state"] == "rolling" and waiting.placement()["version"] == 1
        waiting.end()


def test_update_with_an_unresponsive_broker_rolls_back_without_an_outage():
    """The broker accepts connections but never responds, like a hung broker or a proxy without a backend."""
    with Cluster(coordinators=1, workers=1) as cluster, socket.create_server(("127.0.0.1", 0)) as listener:
        waiting = PendingUpdate(cluster, listener.getsockname()[1])
        wait_until(lambda: waiting.group()["rollout"]["state"] == "rolled_back", 40, "the rollback")
        assert "no response" in waiting.group()["rollout"]["error"]
        wait_until(lambda: waiting.placement()["status"] == "Running", 10, "the previous version to run")
        waiting.end()


@pytest.mark.parametrize("victim", ["primary", "standby", "none"])
def test_stateful_pipeline_keeps_its_standby_while_the_update_waits(victim):
    """The update must complete with exact results, even if the primary or the standby crashes while it waits."""
    program = PROGRAM.replace(")\n", ", qos: 2)\n")
    with Cluster(coordinators=1, workers=2) as cluster:
        api, second_broker = cluster.api(), Broker(cluster.folder, name="away")

        def group():
            return api.get("pipeline-groups/g").json

        def wait_waiting():
            return wait_until(
                lambda: "broker 127.0.0.1" in ((at := group()["placements"][0])["error"] or "") and at,
                30,
                "the update to report the unreachable broker",
            )

        deploy(cluster, program)
        cluster.add_mqtt_connector("away", port=str(second_broker.port))
        results, source = Results(cluster.broker.port, qos=2), Source(cluster.broker.port, ["in/0"]).start(RATE)
        standby_id, primary = wait_in_sync(cluster), placement_of(cluster)[0]
        with_copy_too = program + 'stream Copy = In.where(seq < 0).to(away, topic: "copy")\n'
        assert (
            api.put(
                "pipeline-groups/g?wait=0", {"name": "g", "pipelines": [{"name": "p", "source": with_copy_too}]}
            ).status
            == 200
        )
        placement = wait_waiting()
        assert placement["version"] == 1 and placement["standby"] == {
            "worker_id": standby_id,
            "in_sync": True,
            "reason": None,
        }
        assert results.wait_distinct(results.distinct() + 20)
        assert cluster.events_of("standby_failed") == []
        if victim != "none":
            cluster.worker(primary if victim == "primary" else standby_id).kill()
            wait_until(lambda: group()["placements"][0]["standby"]["worker_id"] is None, 30, "the crash to be detected")
            wait_until(
                lambda: wait_waiting()["worker_id"] == (standby_id if victim == "primary" else primary),
                30,
                "the update to wait on the surviving worker",
            )
            assert results.wait_distinct(results.distinct() + 20)
        second_broker.start()
        wait_until(lambda: group()["rollout"]["state"] == "done", 30, "the update to run")
        assert results.wait_distinct(results.distinct() + 20)
        assert differences(results.results, finish(source, results)) == []
        assert cluster.events_of("state_lost") == []
        # The primary can report a killed standby before the coordinator sees that worker's connection close.
        failed = [event["detail"]["standby_worker_id"] for event in cluster.events_of("standby_failed")]
        assert failed == [] or (victim == "standby" and failed == [standby_id])
        second_broker.stop()
