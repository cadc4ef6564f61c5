"""Tests that standbys and journals preserve the state of a pipeline when workers crash.

At QoS 1, outputs that were in flight during a crash may be duplicated. PERUN_KILLS sets the number of kills (default
4)."""
import contextlib
import http.client
import json
import os
import pathlib
import re
import shutil
import threading
import time

import pytest

from tests.harness.cluster import Cluster
from tests.harness.load import Sink, Source, new_client
from tests.harness.preload import PowerCut, hung_child, slow_disk
from tests.harness.process import free_port, wait_until
from tests.harness.site import Site, rule
from tests.harness.stateful import (
    LONG,
    PROGRAM,
    RATE,
    SUMS,
    Results,
    deduplicated,
    deduplicated_unless_exact,
    deploy,
    differences,
    finish,
    placement_field,
    placement_of,
    standby,
    wait_in_sync,
    wait_moved,
    with_state_dirs,
)

LAZY = ["--state-sync=false"]
KILLS = int(os.environ.get("PERUN_KILLS", "4"))


@pytest.mark.parametrize("qos", [1, 2])
def test_state_survives_a_crash_of_the_primary_or_the_standby(qos):
    """At QoS 2, no result may be duplicated either."""
    with Cluster(coordinators=3, workers=3, key="secret") as cluster:
        deploy(cluster, PROGRAM.replace(")\n", f", qos: {qos})\n"))
        results = Results(cluster.broker.port, qos=qos)
        source = Source(cluster.broker.port, ["in/0"]).start(RATE)
        for at in range(KILLS):
            results.wait_distinct(results.distinct() + RATE // 20)
            # Look up the roles just before the kill, because a stall on a busy machine can change the standby.
            standby_worker, primary = wait_in_sync(cluster), placement_of(cluster)[0]
            victim = next(w for w in cluster.workers if w.id == (standby_worker if at % 4 == 3 else primary))
            victim.process.kill()
            if victim.id == primary:
                wait_moved(cluster, primary)
                assert placement_of(cluster)[0] == standby_worker
            wait_until(
                lambda: (standby(cluster) or {}).get("worker_id") not in (None, victim.id), 30, "another standby"
            )
            victim.start()
        expected = finish(source, results)
        assert (
            source.sent > LONG
            and differences(deduplicated_unless_exact(results.results, qos, cluster.broker), expected) == []
        )
        assert cluster.events_of("state_lost") == [] and placement_field(cluster, "states_lost") == {"p": 0}
        # Reports about operator state or the standby must not log the same pipeline status again.
        for worker in cluster.workers:
            logged = [line.split(" pipeline_state ")[1] for line in worker.process.lines if " pipeline_state " in line]
            assert [line for line, before in zip(logged[1:], logged) if line == before] == []


def test_loss_of_a_machine_does_not_wait_for_the_reconnect_grace():
    """A machine is a worker and its coordinator. The grace period outlasts the test."""
    with Cluster(coordinators=3, workers=3, coordinator_flags=["--reconnect-grace", "3600"]) as cluster:
        deploy(cluster, PROGRAM.replace(")\n", ", qos: 2)\n"))
        results = Results(cluster.broker.port, qos=2)
        source = Source(cluster.broker.port, ["in/0"]).start(RATE // 4)

        def coordinator_of(worker):
            return cluster.coordinators[cluster.api().get(f"workers/{worker.id}").json["coordinator"] - 1]

        wait_in_sync(cluster)
        primary = cluster.worker(placement_of(cluster)[0])
        for signal in ("terminate", "kill"):
            coordinator = coordinator_of(primary)
            getattr(coordinator.process, signal)()
            cluster.wait_leader()
            wait_until(lambda c=coordinator: coordinator_of(primary) != c, 30, "the primary to reconnect")
            coordinator.start()
            cluster.wait_leader()
        assert cluster.events_of("worker_lost") == cluster.events_of("migration_started") == []

        for count, signal in enumerate(("kill", "freeze"), 1):
            successor, primary = wait_in_sync(cluster), cluster.worker(placement_of(cluster)[0])
            wait_until(lambda w=primary: coordinator_of(w) == w.home, 30, "the primary to return to its coordinator")
            for node in (primary, primary.home):
                node.process.freeze()  # Neither process may notice the end of the other.
            for node in (primary, primary.home):
                getattr(node.process, signal)()
            cluster.wait_leader()
            lost, over = (cluster.wait_events(kind, count)[-1] for kind in ("worker_lost", "worker_unhealthy"))
            assert (lost["subject"]["id"], over["why"]) == (primary.id, "coordinator_gone")
            assert placement_of(cluster) == (successor, "Running")
            assert over["detail"]["last_ms"] >= lost["detail"]["silent_ms"] > 0
            for node in (primary.home, primary):
                node.process.kill()
                node.start()
            cluster.wait_leader()
        expected = finish(source, results)
        assert differences(deduplicated_unless_exact(results.results, 2, cluster.broker), expected) == []
        assert cluster.events_of("state_lost") == []


def test_loss_of_a_coordinator_moves_nothing_if_the_standby_cannot_reach_the_primary():
    """Replication needs only the standby's address. The primary is frozen until the probes have been refused."""
    flags = ["--reconnect-grace", "3600", "--ping-misses", "600"]
    with Cluster(coordinators=3, workers=2, coordinator_flags=flags, worker_flags=flags[2:]) as cluster:
        primary, other = cluster.workers
        for worker in cluster.workers:
            worker.process.terminate()
        primary.flags = [*primary.flags, "--advertise-address", "http://127.0.0.1:1"]
        primary.start()
        cluster.wait_workers_ready()
        deploy(cluster, PROGRAM)
        other.start()
        assert wait_in_sync(cluster) == other.id
        primary.process.freeze()
        primary.home.process.kill()
        cluster.wait_leader()
        time.sleep(1)  # An ignored probe leaves no trace to wait for.
        primary.process.thaw()
        wait_until(lambda: cluster.api().get(f"workers/{primary.id}").json["coordinator"] != 1, 30, "a reconnect")
        assert cluster.events_of("migration_started") == []


def test_burst_is_counted_in_full_with_the_default_broker_limits():
    """The standby is frozen, so no input is acknowledged during the burst."""
    limits = "max_queued_messages 1000\nmax_inflight_messages 20"
    with Cluster(coordinators=1, workers=2, broker_extra=limits) as cluster:
        deploy(
            cluster,
            'stream Count = SensorReading.from(mq, topic: "in/0").emit(seq: (prev(seq) ?? 0) + 1)'
            '.where(seq % 1000 == 0).to(mq, topic: "out/count")',
        )
        standby_process = cluster.worker(wait_in_sync(cluster)).process
        sink, source = Sink(cluster.broker.port, ["out/count"]), Source(cluster.broker.port, ["in/0"])
        standby_process.freeze()
        source.publish(5000).close()
        standby_process.thaw()
        sink.wait_distinct(5)
        sink.close()
        assert list(sink.arrivals.get("out/count", {})) == [1000, 2000, 3000, 4000, 5000]


def test_standby_takes_over_when_the_backlog_exceeds_the_input_queue():
    """The broker redelivers 45 MB as soon as the standby connects."""
    with Cluster(coordinators=1, workers=2) as cluster:
        cluster.add_mqtt_connector(inflight="1000", response_timeout_ms="60000")
        program = 'stream S = E.from(mq, topic: "in").window(1).aggregate(seq: max(seq)).to(mq, topic: "out")'
        assert (
            cluster.api()
            .post("pipeline-groups", {"name": "g", "pipelines": [{"name": "p", "source": program}]})
            .json["status"]
            == "running"
        )
        sink, device = Sink(cluster.broker.port, ["out"]), new_client("device")
        device.connect(cluster.broker.host, cluster.broker.port)
        device.loop_start()
        device.publish("in", '{"seq":450}', 1)
        sink.wait_distinct(1)
        wait_in_sync(cluster)
        primary = cluster.worker(placement_of(cluster)[0])
        primary.process.freeze()
        [device.publish("in", json.dumps({"seq": seq, "x": "x" * 100_000}), 1) for seq in range(450)][
            -1
        ].wait_for_publish()
        primary.process.kill()
        sink.wait_distinct(451)
        assert sink.distinct() == 451
        sink.close()
        device.disconnect()
        device.loop_stop()


@pytest.mark.parametrize("action", ["restore", "events"])
def test_request_fails_if_the_standby_has_taken_over(action):
    """The previous primary must not report success for a change that its successor never received."""
    with Cluster(coordinators=1, workers=2) as cluster:
        deploy(cluster, PROGRAM)
        wait_in_sync(cluster)
        primary, path = cluster.worker(placement_of(cluster)[0]), placement_field(cluster, "pipeline_id")["p"]
        checkpoint = cluster.api().post("pipelines/g/p/checkpoint").json["checkpoint"]
        body = json.dumps({"checkpoint": checkpoint} if action == "restore" else {"event_type": "SensorReading"})
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", primary.port, timeout=60)) as client:
            client.request("GET", f"/api/v1/pipelines/{path}")
            client.getresponse().read()
            primary.process.freeze()
            client.request("POST", f"/api/v1/pipelines/{path}/{action}", body, {"content-type": "application/json"})
            wait_moved(cluster, primary.id)
            primary.process.thaw()
            assert client.getresponse().status in (404, 502, 503)


def allow_only(broker, *topics):
    """Makes the broker deny every publication, subscription and unsubscription outside these topics, and log it."""
    kinds = "publishClientSend", "publishClientReceive", "subscribePattern", "unsubscribePattern"
    acls = [{"acltype": kind, "topic": topic, "allow": True} for kind in kinds for topic in topics]
    rules = {
        "defaultACLAccess": dict.fromkeys((*kinds[:2], "subscribe", "unsubscribe"), False),
        "clients": [],
        "roles": [{"rolename": "r", "acls": acls}],
        "groups": [{"groupname": "all", "roles": [{"rolename": "r"}]}],
        "anonymousGroup": "all",
    }
    (broker.folder / "rules.json").write_text(json.dumps(rules))
    plugin = next(pathlib.Path("/usr/lib").glob("*/mosquitto_dynamic_security.so"))
    with broker.config.open("a") as config:
        config.write(f"plugin {plugin}\nplugin_opt_config_file {broker.folder}/rules.json\nlog_type all\n")


def test_failover_needs_broker_permissions_only_for_the_topics_of_the_rule():
    cluster = Cluster(coordinators=1, workers=3)
    allow_only(cluster.broker, "in/0", "out/#")
    with cluster:
        deploy(cluster, SUMS.replace('fives")', 'fives", qos: 2)'))
        results, source = Results(cluster.broker.port, qos=2), Source(cluster.broker.port, ["in/0"])
        for role in "primary", "standby":
            source.publish(5)
            assert results.wait_distinct(source.sent)
            standby_worker = wait_in_sync(cluster)
            cluster.worker(standby_worker if role == "standby" else placement_of(cluster)[0]).kill()
        source.publish(5).close()
        assert results.wait_distinct(15)
        results.close()
        assert results.results["out/fives"] == [{"seq": seq, "sum": seq * (seq + 1) // 2} for seq in range(15)]
        assert cluster.events_of("state_lost") == []
        log = "\n".join(cluster.broker.process.lines)
        # The broker logs the filters of each SUBSCRIBE and UNSUBSCRIBE, but not whether it denied them.
        filters = {name for name in re.findall(r"\t(\S+)", log) if not name.startswith("out/")}
        assert filters - {"perun/unused"} == {"in/0", "$SYS/broker/publish/messages/dropped", "$SYS/broker/version"}
        assert "Denied" not in log
        assert [
            line for w in cluster.workers for line in w.process.lines if "$SYS" in line and " info " not in line
        ] == []


def start_migration_to_third_worker(cluster):
    """Starts a migration to the worker that is neither primary nor standby, and returns the primary's id. Returns None
    if that worker is rejected, for example because it is flapping."""
    standby_worker, primary = wait_in_sync(cluster), placement_of(cluster)[0]
    third = next(w.id for w in cluster.workers if w.id not in (standby_worker, primary))
    return (
        primary
        if cluster.api().post("pipelines/g/p/migrate", {"target_worker_id": third}).status in (200, 202)
        else None
    )


def test_state_survives_a_crash_of_the_primary_during_a_migration():
    """Each iteration kills the primary slightly later. The standby stays in sync until the target takes over."""
    with Cluster(coordinators=3, workers=3, key="secret") as cluster:
        deploy(cluster, PROGRAM.replace(")\n", ", qos: 2)\n"))
        results, moment = Results(cluster.broker.port, qos=2), threading.Event()
        source = Source(cluster.broker.port, ["in/0"]).start(RATE)
        for at in range(2 * KILLS):
            results.wait_distinct(results.distinct() + RATE // 20)
            victim = cluster.worker(
                wait_until(lambda: start_migration_to_third_worker(cluster), 60, "the migration to be accepted")
            )
            moment.wait(at / 1000)
            victim.process.kill()
            wait_moved(cluster, victim.id)
            victim.start()
        expected = finish(source, results)
        assert source.sent > LONG and differences(results.results, expected) == []
        assert cluster.events_of("state_lost") == [] and placement_field(cluster, "states_lost") == {"p": 0}


def migrate(cluster, target):
    """Migrates the pipeline and returns the final status of the migration."""
    response = cluster.api().post("pipelines/g/p/migrate", {"target_worker_id": target})
    assert response.status == 202, response
    path = f"migrations/{response.json['migration_id']}"
    wait_until(lambda: cluster.api().get(path).json["finished_at"], 30, "the migration to end")
    return cluster.api().get(path).json["status"]


def test_migration_target_becomes_a_standby_and_takes_over():
    """The last worker advertises a closed port, so it cannot be synchronized. Results are exact even at QoS 1."""
    with Cluster(coordinators=1, workers=4) as cluster:
        deaf = cluster.workers[-1]
        deaf.process.terminate()
        deploy(cluster, PROGRAM)
        results = Results(cluster.broker.port)
        source = Source(cluster.broker.port, ["in/0"]).start(RATE)
        for to_standby in (False, True, False):
            results.wait_distinct(results.distinct() + RATE // 20)
            standby_worker, primary = wait_in_sync(cluster), placement_of(cluster)[0]
            third = next(w.id for w in cluster.workers if w.id not in (standby_worker, primary))
            assert migrate(cluster, standby_worker if to_standby else third) == "completed"
        before = wait_in_sync(cluster), placement_field(cluster, "epoch")
        deaf.flags = [*deaf.flags, "--advertise-address", f"http://127.0.0.1:{free_port()}"]
        deaf.start()
        cluster.wait_workers_ready()
        assert migrate(cluster, deaf.id) == "failed: the source worker could not replicate the state to the target"
        assert (wait_in_sync(cluster), placement_field(cluster, "epoch")) == before
        expected = finish(source, results)
        assert differences(results.results, expected) == []
        assert not any("standby_diverged" in line for worker in cluster.workers for line in worker.process.lines)


@pytest.mark.parametrize("qos", [1, 2])
def test_state_survives_a_simultaneous_crash_of_all_workers(tmp_path, qos):
    """The last primary has the complete state on disk. The pipeline waits for that worker, even if other workers
    restart first."""
    with with_state_dirs(
        Cluster(coordinators=3, workers=3, key="secret", coordinator_flags=["--state-wait", "600"]), tmp_path
    ) as cluster:
        deploy(cluster, PROGRAM.replace(")\n", f", qos: {qos})\n"))
        results = Results(cluster.broker.port, qos=qos)
        source = Source(cluster.broker.port, ["in/0"]).start(RATE)
        for at in range(KILLS):
            results.wait_distinct(results.distinct() + RATE // 20)
            standby_worker, primary = wait_in_sync(cluster), placement_of(cluster)[0]
            first = standby_worker if at % 2 else primary
            for worker in sorted(cluster.workers, key=lambda w: w.id != first):
                worker.process.kill()
            for worker in sorted(
                cluster.workers, key=lambda w: (w.id == standby_worker, w.id == primary), reverse=at % 4 > 1
            ):
                worker.start()
                wait_until(
                    lambda w=worker: cluster.api().get(f"workers/{w.id}").json["status"] == "ready",
                    30,
                    f"{worker.id} to be ready",
                )
        wait_until(lambda: source.sent > LONG, 30, "the long window to be full")
        expected = finish(source, results)
        assert differences(deduplicated_unless_exact(results.results, qos, cluster.broker), expected) == []
        assert cluster.events_of("state_lost") == []


def test_pipeline_restarts_without_state_after_state_wait_expires(tmp_path):
    with with_state_dirs(
        Cluster(coordinators=1, workers=2, coordinator_flags=["--state-wait", "8"]), tmp_path
    ) as cluster:
        deploy(cluster)
        results, source = Results(cluster.broker.port), Source(cluster.broker.port, ["in/0"]).publish(13)
        assert results.wait_distinct(2)
        wait_until(lambda: placement_field(cluster, "has_state")["p"], 30, "the pipeline to report state")
        standby_worker, primary = cluster.worker(wait_in_sync(cluster)), cluster.worker(placement_of(cluster)[0])
        standby_worker.kill()
        shutil.rmtree(tmp_path / standby_worker.id)
        wait_until(lambda: standby(cluster)["worker_id"] is None, 30, "the standby to be removed")
        primary.kill()
        standby_worker.start()
        why = f"waiting for workers that may have the pipeline's state: {primary.id}"
        wait_until(
            lambda: cluster.api().get("pipeline-groups/g").json["placements"][0]["error"] == why,
            30,
            "the reason for waiting to be reported",
        )
        wait_until(
            lambda: placement_of(cluster) == (standby_worker.id, "Running"),
            30,
            "the pipeline to restart without its state",
        )
        source.publish(12).close()
        assert results.wait_distinct(4)
        results.close()
        assert [e["why"] for e in cluster.wait_events("state_lost")] == [
            f"workers that may have the state did not return ({primary.id}); the pipeline restarts with empty state"
        ]


LARGE, LARGE_BYTES = 700, 100000  # Enough data to trigger a journal compaction.


@pytest.mark.parametrize("first", ["primary", "standby"])
def test_state_created_during_a_coordinator_outage_survives(tmp_path, first):
    """The first inputs arrive during the outage, so the coordinator never receives a report that the pipeline holds
    state."""
    with with_state_dirs(
        Cluster(coordinators=1, workers=2, coordinator_flags=["--state-wait", "600"]), tmp_path
    ) as cluster:
        deploy(cluster, SUMS)
        results, source = Results(cluster.broker.port), Source(cluster.broker.port, ["in/0"])
        both = {"standby": cluster.worker(wait_in_sync(cluster)), "primary": cluster.worker(placement_of(cluster)[0])}
        cluster.coordinators[0].process.freeze()
        source.publish(5)
        assert results.wait_distinct(5)
        for worker in both.values():
            worker.process.kill()
        cluster.coordinators[0].process.thaw()
        wait_until(
            lambda: {w["status"] for w in cluster.api().get("workers").json["workers"]} == {"unhealthy"},
            30,
            "both workers to be lost",
        )
        for worker in sorted(both.values(), key=lambda w: w != both[first]):
            worker.start()
            wait_until(
                lambda w=worker: cluster.api().get(f"workers/{w.id}").json["status"] == "ready",
                30,
                f"{worker.id} to be ready",
            )
        source.publish(5).close()
        assert results.wait_distinct(10)
        results.close()
        assert deduplicated(results.results)["out/fives"] == [
            {"seq": seq, "sum": seq * (seq + 1) // 2} for seq in range(10)
        ]
        assert cluster.events_of("state_lost") == []


def test_power_failure_after_an_edit_reports_no_loss(tmp_path):
    power, state = PowerCut(tmp_path / "power"), tmp_path / "state"
    flags = ["--state-dir", state, "--state-sync"]
    cluster = Cluster(coordinators=1, workers=1, worker_flags=flags)
    worker = cluster.workers.pop()
    with cluster:
        slow = slow_disk(200)  # A report must not overtake the sync of its epoch.
        cluster.env = power.env | slow | {"LD_PRELOAD": f"{slow['LD_PRELOAD']}:{power.env['LD_PRELOAD']}"}
        cluster.workers.append(worker.start())
        cluster.wait_workers_ready()
        deploy(cluster)
        edited = {"name": "g", "pipelines": [{"name": "p", "source": PROGRAM.replace('"out', '"other')}]}
        assert cluster.api().put("pipeline-groups/g?wait=9", edited).json["status"] == "running"
        cluster.workers[0].process.kill()
        epoch = placement_field(cluster, "epoch")["p"]
        power.cut(state)
        cluster.workers[0].start()
        wait_until(
            lambda: placement_field(cluster, "epoch")["p"] > epoch and placement_of(cluster)[1] == "Running",
            30,
            "the pipeline to run again",
        )
        assert cluster.events_of("state_lost") == []


@pytest.mark.parametrize(
    "flags, disk, cuts",
    [([], None, KILLS), (["--state-sync"], None, 1), (LAZY, None, KILLS), (LAZY, "sync", 1), ([], "lazy", 1)],
    ids=["default", "synced", "not synced", "synced by the pipeline", "not synced by the pipeline"],
)
def test_power_failure_loses_state_only_without_sync(tmp_path, flags, disk, cuts):
    """The only worker loses its unsynced journal data. Without sync, every power failure must be reported as a state
    loss."""
    power, state = PowerCut(tmp_path / "power"), tmp_path / "state"
    with Cluster(coordinators=1, workers=1, worker_flags=["--state-dir", state, *flags], env=power.env) as cluster:
        deploy(cluster, state={"disk": disk})
        results = Results(cluster.broker.port)
        wait_until(lambda: power.has_synced(state), 30, "the journal of the idle pipeline to be synced")
        source = Source(cluster.broker.port, ["in/0"]).start(RATE)
        for _ in range(cuts):
            wait_until(lambda: power.has_synced(state), 30, "part of the journal to be synced")
            results.wait_distinct(results.distinct() + RATE // 20)
            epoch = placement_field(cluster, "epoch")["p"]
            cluster.workers[0].process.kill()
            power.cut(state)
            cluster.workers[0].start()
            wait_until(
                lambda: placement_field(cluster, "epoch")["p"] > epoch and placement_of(cluster)[1] == "Running",
                30,
                "the pipeline to run again",
            )
        expected = finish(source, results)
        # Check this last, because a loss is reported only after the pipeline has restarted.
        is_synced = disk == "sync" or (flags != LAZY and not disk)
        lost = [e["why"] for e in cluster.wait_events("state_lost", 0 if is_synced else cuts)]
        if is_synced:
            assert differences(deduplicated(results.results), expected) == [] and lost == []
        else:
            assert [why.split("; the pipeline continues")[0] for why in lost] == [
                "the machine restarted; the inputs since the last sync may be missing"
            ] * cuts


def test_pipeline_with_disk_off_relies_on_its_standby(tmp_path):
    """An update disables the journal but keeps the state in memory. A restarted worker then has no state, so the
    pipeline does not wait for it."""
    with with_state_dirs(
        Cluster(coordinators=1, workers=2, coordinator_flags=["--state-wait", "600"]), tmp_path
    ) as cluster:
        deploy(cluster, SUMS)
        results, source = Results(cluster.broker.port), Source(cluster.broker.port, ["in/0"]).publish(5)
        wait_in_sync(cluster)
        assert results.wait_distinct(5) and len(list(tmp_path.glob("*/*.journal"))) == 2
        response = cluster.api().put(
            "pipeline-groups/g?wait=9", {"pipelines": [{"name": "p", "source": SUMS, "state": {"disk": "off"}}]}
        )
        assert response.status == 200 and response.json["version"] == 2, response
        wait_until(lambda: list(tmp_path.glob("*/*.journal")) == [], 30, "the journals to be deleted")
        wait_in_sync(cluster)
        primary = cluster.worker(placement_of(cluster)[0])
        primary.kill()
        source.publish(5).close()
        assert results.wait_distinct(10) and list(tmp_path.glob("*/*.journal")) == []
        results.close()
        assert deduplicated(results.results)["out/fives"] == [
            {"seq": seq, "sum": seq * (seq + 1) // 2} for seq in range(10)
        ]
        wait_moved(cluster, primary.id)
        cluster.worker(placement_of(cluster)[0]).kill()
        for worker in cluster.workers:
            worker.start()
        assert [e["why"] for e in cluster.wait_events("state_lost")] == [
            "no worker has a copy of the state that is known to be complete; the pipeline restarts with empty state"
        ]


def test_journal_compaction_keeps_outputs_that_wait_for_the_standby(tmp_path):
    with with_state_dirs(Cluster(coordinators=1, workers=2), tmp_path) as cluster:
        deploy(cluster, SUMS)
        results, source = Results(cluster.broker.port), Source(cluster.broker.port, ["in/0"])
        source.publish(1)
        standby_worker, primary = cluster.worker(wait_in_sync(cluster)), cluster.worker(placement_of(cluster)[0])
        for seq in range(1, LARGE):
            source.client.publish(
                "in/0", json.dumps({"event_type": "SensorReading", "seq": seq, "pad": "x" * LARGE_BYTES}), qos=1
            )
            source.sent += 1
            assert seq % 20 != 0 or results.wait_distinct(seq)
        assert results.wait_distinct(LARGE)
        assert next((tmp_path / primary.id).glob("*.journal")).stat().st_size < LARGE * LARGE_BYTES / 2
        standby_worker.kill()
        wait_until(lambda: standby(cluster)["worker_id"] is None, 30, "the standby to be removed")
        primary.kill()
        primary.start()
        source.publish(5).close()
        assert results.wait_distinct(LARGE + 5)
        results.wait_quiet()
        results.close()
        assert deduplicated(results.results)["out/fives"] == [
            {"seq": seq, "sum": seq * (seq + 1) // 2} for seq in range(LARGE + 5)
        ]
        assert cluster.events_of("state_lost") == []


def test_a_standby_syncs_although_the_child_that_writes_its_snapshot_hangs():
    """Takes 35 s, because the worker first waits for the child."""
    with Cluster(coordinators=1, workers=2) as cluster, Site(cluster) as site:
        cluster.env = hung_child()
        site.restart_workers()
        cluster.add_mqtt_connector()
        site.deploy(a=rule("a", operators=".distinct(id)"))
        for first in (0, 800):  # Only a state of more than 1 MiB is written by a child.
            site.send("in/x", *({"seq": seq, "id": f"{seq:0>900}"} for seq in range(first, first + 800)))
            site.check("a")
        site.fail_over()
        wait_until(lambda: site.placement("a")["standby"]["in_sync"], 90, "the new standby")
        cluster.worker(site.placement("a")["worker_id"]).process.wait_line("snapshot failed or timed out")
        site.fail_over()
        site.publish(1, id="last")
        site.check("a")
