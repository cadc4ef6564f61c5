"""Tests a complete cluster of processes under worker, coordinator and broker failures, with exact event counts."""
import re
import signal
import subprocess
import time

from tests.harness.cluster import Cluster
from tests.harness.filters import INFLIGHT, assert_exact, deploy_filters, drive, filter_program
from tests.harness.load import Sink, Source
from tests.harness.process import ROOT, wait_until


def test_every_coordinator_shows_the_same_cluster(cluster):
    deploy_filters(cluster, api=cluster.coordinators[2].api)
    wait_until(
        lambda: len({str(sorted(c.api.get("topology").json["groups"], key=str)) for c in cluster.coordinators}) == 1,
        5,
        "equal topologies",
    )
    names = {c.api.get("connectors").json["connectors"][0]["name"] for c in cluster.coordinators}
    assert names == {"mq"}
    workers = [
        sorted((w["id"], w["status"]) for w in c.api.get("workers").json["workers"]) for c in cluster.coordinators
    ]
    assert workers[0] == workers[1] == workers[2]


def test_worker_failover_loses_nothing_and_duplicates_only_inflight_inputs(cluster):
    pairs = deploy_filters(cluster)
    victim = cluster.worker(cluster.placements()["filters/p0"][0])

    def kill(_):
        victim.kill()
        cluster.wait_status(victim, "unhealthy")
        assert all(where != victim.id and status == "Running" for where, status in cluster.placements().values())

    result = drive(cluster, pairs, 2000, kill)
    assert result["unexpected"] == [] and result["lost"] == [], result
    assert len(result["duplicates"]) <= INFLIGHT
    survivors = [p for n, p in enumerate(pairs) if cluster.placements()[f"filters/p{n}"][0] != victim.id]
    assert len(survivors) == len(pairs)
    victim.start()
    cluster.wait_workers_ready()
    assert_exact(drive(cluster, pairs, 2000))


def test_leader_failover_loses_no_events_and_writes_resume(cluster):
    pairs = deploy_filters(cluster)

    def kill(_):
        leader = cluster.wait_leader()
        leader.kill()
        body = {"name": "probe", "connector_type": "console", "params": {}}
        wait_until(lambda: cluster.api().post("connectors", body).require_success(), 10, "a write under a new leader")
        cluster.wait_workers_ready()
        leader.start()

    assert_exact(drive(cluster, pairs, 2000, kill))
    cluster.wait_leader()
    assert [c["name"] for c in cluster.api().get("connectors").json["connectors"]] == ["mq", "probe"]


def test_pipelines_survive_a_restart_of_all_coordinators(cluster):
    pairs = deploy_filters(cluster)
    before = cluster.placements()

    def restart(_):
        for coordinator in cluster.coordinators:
            coordinator.kill()
        for coordinator in cluster.coordinators:
            coordinator.start(wait=False)
        cluster.wait_leader()
        cluster.wait_workers_ready()

    assert_exact(drive(cluster, pairs, 2000, restart))
    assert cluster.placements() == before


def test_pipelines_survive_broker_restarts_without_a_coordinator_majority(cluster):
    pairs = deploy_filters(cluster)
    before = cluster.placements()
    for coordinator in cluster.coordinators[1:]:
        coordinator.kill()
    for worker in cluster.workers:
        worker.process.wait_line('cause="no reachable coordinator has a leader"')
    for _ in range(2):
        # This round trip ensures that the broker has read the last ack. Otherwise, that input would be redelivered.
        assert cluster.broker.is_responding()
        cluster.broker.restart()
        assert_exact(drive(cluster, pairs, 1000))
    for coordinator in cluster.coordinators[1:]:
        coordinator.start(wait=False)
    cluster.wait_leader()
    cluster.wait_workers_ready()
    assert cluster.placements() == before


def test_single_coordinator_keeps_its_state_across_a_restart(single):
    pairs = deploy_filters(single)
    single.coordinators[0].kill()
    single.coordinators[0].start()
    single.wait_leader()
    single.wait_workers_ready()
    assert single.api().get("pipeline-groups/filters").json["status"] == "running"
    assert_exact(drive(single, pairs, 1000))


def test_frozen_worker_is_detected_by_the_ping_timeout(cluster):
    pairs = deploy_filters(cluster)
    victim = cluster.worker(cluster.placements()["filters/p0"][0])
    victim.process.signal(signal.SIGSTOP)
    # The ping timeout should fire before the heartbeat timeout.
    wait_until(lambda: cluster.placements()["filters/p0"][0] not in (victim.id, ""), 14, "the pipeline to fail over")
    assert cluster.api().get(f"workers/{victim.id}").json["status_reason"] == "pong_timeout"
    victim.process.signal(signal.SIGCONT)
    cluster.wait_status(victim, "ready")
    wait_until(
        lambda: victim.api.get("/api/v1/pipelines").json["pipelines"] == [],
        10,
        "the thawed worker to release the broker session",
    )
    assert_exact(drive(cluster, pairs, 2000))


def test_workers_of_a_dead_coordinator_reconnect_without_a_failover(cluster):
    pairs = deploy_filters(cluster)
    before = cluster.placements()
    leader = cluster.wait_leader()
    victim = next(c for c in cluster.coordinators if c is not leader)

    def kill(_):
        victim.kill()
        wait_until(
            lambda: all(
                w["coordinator"] not in (None, victim.id) and w["status"] == "ready"
                for w in cluster.api().get("workers").json["workers"]
            ),
            10,
            "the workers to connect to other coordinators",
        )

    assert_exact(drive(cluster, pairs, 2000, kill))
    assert cluster.placements() == before
    victim.start()
    homes = {w.id: w.home.id for w in cluster.workers}
    wait_until(
        lambda: {w["id"]: w["coordinator"] for w in cluster.api().get("workers").json["workers"]} == homes,
        20,
        "the workers to return to their home coordinators",
    )


def test_paused_coordinator_does_not_mark_its_workers_lost():
    """The workers disconnect while the coordinator is paused. They announce the disconnect, so the coordinator can
    distinguish it from a crash."""
    with Cluster(coordinators=1, workers=2, coordinator_flags=["--reconnect-grace", "15"]) as cluster:
        deploy_filters(cluster)
        coordinator, before = cluster.coordinators[0], cluster.placements()
        coordinator.process.freeze()
        for worker in cluster.workers:
            worker.process.wait_line("cause=silent")
        coordinator.process.thaw()
        for worker in cluster.workers:
            coordinator.process.wait_line(f"worker={worker.id} cause=moved")
        cluster.wait_workers_ready(20)
        assert cluster.placements() == before
        lost_lines = [line for line in coordinator.process.lines if " worker_lost " in line]
        assert lost_lines == []


def test_deleted_group_stops_publishing(single):
    pairs = deploy_filters(single, 1)
    assert single.api().delete("pipeline-groups/filters").json == {"torn_down": True}
    wait_until(
        lambda: single.workers[0].api.get("/api/v1/pipelines").json["pipelines"] == [],
        5,
        "the worker to stop the pipeline",
    )
    single.workers[0].process.wait_line(" state=stopped ")  # The list omits pipelines that are still shutting down.
    sink = Sink(single.broker.port, list(pairs.values()))
    source = Source(single.broker.port, list(pairs)).publish(10)
    source.close()
    sink.wait_quiet()
    assert sink.count == 0
    sink.close()


def test_pipelines_wait_for_the_broker_to_start():
    with Cluster(coordinators=1, workers=1) as cluster:
        cluster.broker.process.terminate()
        cluster.add_mqtt_connector()
        source = 'stream Hot = SensorReading.from(mq, topic: "in/0").where(temperature > 50.0).to(mq, topic: "out/0")'
        response = cluster.api().post(
            "pipeline-groups?wait=1", {"name": "early", "pipelines": [{"name": "p", "source": source}]}
        )
        assert response.status == 201 and response.json["status"] == "deploying", response
        cluster.broker.start()
        wait_until(
            lambda: cluster.api().get("pipeline-groups/early").json["status"] == "running", 10, "the pipeline to run"
        )
        assert_exact(drive(cluster, {"in/0": "out/0"}, 400))


def test_worker_shuts_down_gracefully_with_status_0(cluster):
    deploy_filters(cluster)
    worker = cluster.workers[0]
    assert worker.process.terminate() == 0
    cluster.wait_status(worker, "unhealthy")
    assert all(where != worker.id and status == "Running" for where, status in cluster.placements().values())


def test_leader_shuts_down_gracefully_and_transfers_leadership(cluster):
    leader = cluster.wait_leader()
    assert leader.process.terminate() == 0
    wait_until(lambda: cluster.leader() not in (None, leader), 5, "another leader")


def test_compose_load_generator_counts_its_events():
    """Runs docker/load.py, which the Compose profile "load" uses, outside its container."""
    with Cluster(coordinators=1, workers=1) as cluster:
        argv = [
            "/usr/bin/python3",
            ROOT / "docker/load.py",
            "--coordinators",
            cluster.coordinators[0].url,
            "--broker",
            "127.0.0.1",
            "--broker-port",
            cluster.broker.port,
            "--rate",
            200,
            "--seconds",
            1,
        ]
        result = subprocess.run([str(a) for a in argv], capture_output=True, text=True, timeout=120, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
    expected, received, lost, duplicated = map(
        int, re.search(r"expected (\d+)  received (\d+)  lost (\d+)  duplicated (\d+)", result.stdout).groups()
    )
    assert expected > 0 and (received, lost, duplicated) == (expected, 0, 0), result.stdout


def gossip_count(coordinator):
    return coordinator.metric("perun_http_requests_total", route="/internal/v1/gossip")


def test_worker_reports_do_not_trigger_gossip(cluster):
    """Coordinators gossip only once per second and when a worker connects or disconnects."""
    cluster.add_mqtt_connector()
    started, before = time.monotonic(), [gossip_count(c) for c in cluster.coordinators]
    for n in range(30):
        cluster.deploy(f"g{n}", {"p": filter_program(f"in/{n}", f"out/{n}")})
    received = [gossip_count(c) - b for c, b in zip(cluster.coordinators, before)]
    recent_joins = len(cluster.workers)  # Allow for gossip about workers that connected just before the test.
    assert max(received) <= 2 * (time.monotonic() - started + 1) + recent_joins, received
