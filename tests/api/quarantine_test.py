"""Tests the quarantine and release of pipelines whose workers repeatedly run out of memory. The workers are
scripted."""
import json
import subprocess

from conftest import assert_error, spec

from tests.harness.cluster import binary
from tests.harness.process import wait_until

LIMIT = 100_000_000


def send_heartbeat(worker, used):
    since = len(worker.received)
    worker.send(
        {
            "type": "Heartbeat",
            "events_processed": 0,
            "pipelines_running": 0,
            "memory_used_bytes": used,
            "memory_limit_bytes": LIMIT,
        }
    )
    worker.wait("HeartbeatAck", since=since)


def placement(api, group="grp"):
    return api.get(f"pipeline-groups/{group}").json["placements"][0]


def losses(api):
    return [e["why"] for e in api.get("events?kind=worker_lost").json["events"]]


def run_and_lose_worker(api, coordinator, add_worker, number, used, is_graceful=False):
    worker = add_worker(coordinator, "w-1", incarnation=number)
    wait_until(lambda: placement(api)["status"] == "Running", 10, "px to run")
    send_heartbeat(worker, used)
    if is_graceful:
        worker.socket.send_close(1001)
    else:
        worker.abort()
    return wait_until(lambda: losses(api)[number - 1 :], 10, "the worker_lost event")[0]


def deploy(coordinator, add_worker):
    worker = add_worker(coordinator, "w-1", incarnation=1)
    assert coordinator.api.post("pipeline-groups", spec("grp")).json["status"] == "running"
    worker.abort()
    wait_until(lambda: losses(coordinator.api), 10, "the worker_lost event")


def test_two_out_of_memory_crashes_quarantine_the_pipeline_until_release(fresh_cluster, add_worker):
    coordinator = fresh_cluster.coordinators[0]
    api = coordinator.api
    deploy(coordinator, add_worker)
    for number in range(2, 4):
        assert run_and_lose_worker(api, coordinator, add_worker, number, LIMIT * 80 // 100) == "out of memory"
    shown = placement(api)
    assert (shown["status"], shown["worker_id"]) == ("Quarantined", "") and "out of memory" in shown["error"]
    assert [e["subject"]["id"] for e in api.get("events?kind=placement_quarantined").json["events"]] == ["grp/px"]
    text = api.get("/metrics").body.decode()
    assert (
        'perun_cluster_workers_lost_total{cause="out_of_memory"} 2' in text
        and 'perun_cluster_placements{status="Quarantined"} 1' in text
    )
    add_worker(coordinator, "w-1", incarnation=9)
    add_worker(coordinator, "w-2")
    assert placement(api)["status"] == "Quarantined"
    response = api.post("pipelines/grp/px/release")
    assert response.status == 200 and response.json["pipeline"] == "px" and response.json["status"] != "Quarantined"
    wait_until(lambda: placement(api)["status"] == "Running", 10, "px to run again")
    assert api.post("pipelines/grp/px/release").json["status"] == "Running"
    assert len(api.get("events?kind=placement_released").json["events"]) == 1


def test_low_memory_crashes_and_graceful_shutdowns_do_not_quarantine(fresh_cluster, add_worker):
    coordinator = fresh_cluster.coordinators[0]
    deploy(coordinator, add_worker)
    for number in range(2, 8):
        is_graceful = number % 2 == 0
        used = LIMIT if is_graceful else LIMIT * 79 // 100
        why = run_and_lose_worker(coordinator.api, coordinator, add_worker, number, used, is_graceful)
        assert why == ("stopped gracefully" if is_graceful else "connection closed by peer")
    assert 'perun_cluster_workers_lost_total{cause="closed"} 4' in coordinator.api.get("/metrics").body.decode()
    assert " info " in coordinator.process.wait_line("cause=stopped index=")
    assert placement(coordinator.api)["status"] != "Quarantined"


def test_a_full_machine_is_named_on_every_coordinator_and_causes_no_quarantine(stable_trio, add_worker):
    home = stable_trio.followers()[0]
    wait_until(lambda: stable_trio.api().get("members").json["format"] >= 11, 60, "the format")
    deploy(home, add_worker)
    for number in range(2, 5):
        worker = add_worker(home, "w-1", incarnation=number)
        wait_until(lambda: placement(home.api)["status"] == "Running", 10, "px to run")
        worker.send({"type": "Heartbeat", "events_processed": 0, "pipelines_running": 0, "memory_low": True})
        worker.wait("HeartbeatAck")
        worker.abort()
        wait_until(lambda: len(losses(home.api)) == number, 10, "the worker_lost event")
    assert losses(home.api)[1:] == ["its machine was probably out of memory"] * 3
    assert placement(home.api)["status"] != "Quarantined"
    for coordinator in stable_trio.coordinators:
        assert "worker=w-1" in coordinator.process.wait_line(" worker_out_of_memory ")
        doctor = subprocess.run([binary(), "doctor", "-o", "json", "--server", coordinator.url], capture_output=True)
        assert "worker_out_of_memory" in [finding["kind"] for finding in json.loads(doctor.stdout)["findings"]]


def test_release_of_an_unknown_pipeline_returns_404(api):
    assert_error(api.post("pipelines/none/px/release"), 404, "group_not_found")
    assert api.put("pipeline-groups/some?wait=0", spec("some")).status == 201
    assert_error(api.post("pipelines/some/none/release"), 404, "pipeline_not_found")
