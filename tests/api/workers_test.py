"""Tests the REST routes for worker registration, heartbeats, draining and deletion."""
import pytest

from conftest import FLAGS, assert_error, spec, wait_status
from tests.harness.cluster import Cluster
from tests.harness.process import wait_until

CAPACITY = {"cpu_cores": 8, "pipelines_running": 0, "max_pipelines": 10}


def registration(worker_id, **more):
    return {"worker_id": worker_id, "address": "http://10.0.0.7:9000", "api_key": "k", "capacity": CAPACITY, **more}


def beat(**more):
    return {"events_processed": 0, "pipelines_running": 0, **more}


@pytest.fixture
def quick():
    """A coordinator with a short heartbeat timeout, for workers that use REST."""
    with Cluster(
        coordinators=1,
        workers=0,
        broker=False,
        coordinator_flags=FLAGS + ["--heartbeat-interval", "0.2", "--heartbeat-timeout", "0.6"],
    ) as c:
        yield c


def test_register_returns_the_worker_settings(fresh_cluster):
    coordinator = fresh_cluster.coordinators[0]
    response = coordinator.api.post(
        "workers/register", registration("w-7", labels={"zone": "a"}, release="9.9", incarnation=5)
    )
    assert response.status == 201 and response.headers["location"] == "/api/v1/cluster/workers/w-7"
    body = response.json
    assert {k: body[k] for k in body if k != "desired_index"} == {
        "worker_id": "w-7",
        "status": "registered",
        "heartbeat_interval_secs": 5,
        "heartbeat_interval_ms": 5000,
        "coordinators": [coordinator.url],
        "cluster_id": coordinator.api.get("/health").json["cluster_id"],
    }
    shown = coordinator.api.get("workers/w-7").json
    assert (shown["status"], shown["transport"], shown["coordinator"], shown["version"], shown["incarnation"]) == (
        "ready",
        "rest",
        1,
        "9.9",
        5,
    )
    assert (
        shown["labels"] == {"zone": "a"}
        and shown["cpu_cores"] == 8
        and shown["max_pipelines"] == 10
        and shown["status_reason"] is None
    )
    assert_error(coordinator.api.post("workers/register", registration("w-7", incarnation=4)), 409, "stale_incarnation")
    assert coordinator.api.post("workers/register", registration("w-7", incarnation=5)).status == 201


@pytest.mark.parametrize("field", ["worker_id", "address", "capacity"])
def test_register_validates_required_fields(api, field):
    body = registration("w-req")
    del body[field]
    assert_error(api.post("workers/register", body), 400, "invalid_request")
    assert_error(api.post("workers/register", dict(registration("w-req"), **{field: 7})), 400, "invalid_request")
    assert_error(api.get("workers/w-req"), 404, "worker_not_found")


def test_bad_names_and_too_many_labels(api):
    assert_error(api.post("workers/register", registration("a b")), 400, "invalid_request")
    assert_error(
        api.post("workers/register", registration("w-l", labels={f"l{n}": "x" for n in range(33)})),
        400,
        "invalid_request",
    )


def test_heartbeat_returns_the_desired_assignments(fresh_cluster):
    api = fresh_cluster.coordinators[0].api
    api.post("workers/register", registration("w-7", incarnation=5))
    assert_error(api.post("workers/none/heartbeat", beat()), 404, "worker_not_found")
    assert_error(api.post("workers/w-7/heartbeat", {"events_processed": 0}), 400, "invalid_request")
    assert_error(api.post("workers/w-7/heartbeat", beat(pipelines_running="x")), 400, "invalid_request")
    group = api.post("pipeline-groups?wait=0", spec("grp")).json
    response = api.post("workers/w-7/heartbeat", beat(desired_index=0)).json
    assert response["acknowledged"] is True and response["desired"]["index"] == response["desired_index"]
    assignment = response["desired"]["assignments"][0]
    assert assignment["pipeline_id"] == group["placements"][0]["pipeline_id"]
    running = [{"pipeline_id": assignment["pipeline_id"], "epoch": assignment["epoch"], "state": "running"}]
    again = api.post("workers/w-7/heartbeat", beat(desired_index=response["desired_index"], running=running)).json
    assert again == {"acknowledged": True, "desired_index": response["desired_index"]}
    wait_until(lambda: api.get("pipeline-groups/grp").json["status"] == "running", 5, "grp to run")


def test_worker_is_lost_without_heartbeats_and_recovers_on_the_next_one(quick):
    api = quick.coordinators[0].api
    api.post("workers/register", registration("w-7", incarnation=5))
    wait_status(api, "w-7", "unhealthy")
    assert api.get("workers/w-7").json["status_reason"] == "heartbeat_timeout"
    assert api.post("workers/w-7/heartbeat", beat()).status == 200
    wait_until(
        lambda: api.post("workers/w-7/heartbeat", beat()) and api.get("workers/w-7").json["status"] == "ready",
        5,
        "w-7 to be ready",
    )


def test_worker_list_is_filtered_by_status(fresh_cluster, add_worker):
    coordinator = fresh_cluster.coordinators[0]
    add_worker(coordinator, "w-2")
    add_worker(coordinator, "w-1")
    add_worker(coordinator, "w-3").close()
    wait_status(coordinator.api, "w-3", "unhealthy")
    assert [w["id"] for w in coordinator.api.get("workers").json["workers"]] == ["w-1", "w-2", "w-3"]
    assert [w["id"] for w in coordinator.api.get("workers?status=ready").json["workers"]] == ["w-1", "w-2"]
    assert coordinator.api.get("workers?status=unhealthy").json["total"] == 1
    assert_error(coordinator.api.get("workers?status=tired"), 400, "invalid_parameter")


def test_drain_migrates_all_pipelines_and_undrain_restores_readiness(fresh_cluster, add_worker):
    coordinator = fresh_cluster.coordinators[0]
    api = coordinator.api
    first = add_worker(coordinator, "w-1")
    api.post("pipeline-groups", spec("grp", ("px", "py")))
    add_worker(coordinator, "w-2")
    response = api.post("workers/w-1/drain")
    assert response.status == 200 and response.json == {
        "worker_id": "w-1",
        "pipelines_migrated": 2,
        "status": "drained",
    }
    shown = api.get("workers/w-1").json
    assert (shown["status"], shown["status_reason"], shown["assigned_pipelines"]) == ("draining", "drain", [])
    assert api.post("workers/w-1/drain").json["pipelines_migrated"] == 0
    wait_until(lambda: first.assigned == {}, 5, "w-1 to stop everything")
    assert {m["reason"] for m in api.get("migrations").json["migrations"]} == {"drain"}
    back = api.post("workers/w-1/undrain")
    assert back.status == 200 and back.json["status"] == "ready"
    assert api.post("workers/w-1/undrain").status == 200
    for verb in ("drain", "undrain"):
        assert_error(api.post(f"workers/none/{verb}"), 404, "worker_not_found")
    assert_error(api.post("workers/w-1/drain", {"timeout_secs": "x"}), 400, "invalid_request")
    assert_error(api.post("workers/w-1/drain?wait=x"), 400, "invalid_parameter")


def test_blocked_drain_is_cancelled_at_its_timeout(fresh_cluster, add_worker):
    coordinator = fresh_cluster.coordinators[0]
    add_worker(coordinator, "w-1")
    coordinator.api.post("pipeline-groups", spec("grp"))
    response = coordinator.api.post("workers/w-1/drain?wait=0.2", {"timeout_secs": 2})
    assert response.status == 202 and response.json["status"] == "draining" and response.json["pipelines_left"] == 1
    assert response.headers["location"] == "/api/v1/cluster/workers/w-1"
    wait_status(coordinator.api, "w-1", "ready")
    assert coordinator.api.get("pipeline-groups/grp").json["status"] == "running"


def test_delete_drains_and_then_notifies_the_worker(fresh_cluster, add_worker):
    coordinator = fresh_cluster.coordinators[0]
    api = coordinator.api
    first = add_worker(coordinator, "w-1", incarnation=10)
    api.post("pipeline-groups", spec("grp"))
    assert api.delete("workers/w-1?wait=0.2").json == {"deleted": False, "status": "draining", "pipelines_left": 1}
    add_worker(coordinator, "w-2")
    assert first.wait("Bye")["code"] == 4002
    first.wait_closed()
    assert_error(api.get("workers/w-1"), 404, "worker_not_found")
    assert api.get("pipeline-groups/grp").json["placements"][0]["worker_id"] == "w-2"
    assert_error(api.delete("workers/w-1"), 404, "worker_not_found")
    assert_error(api.post("workers/register", registration("w-1", incarnation=10)), 410, "worker_deleted")
    assert_error(api.post("workers/w-1/heartbeat", beat(incarnation=10)), 410, "worker_deleted")
    assert api.post("workers/register", registration("w-1", incarnation=11)).status == 201


def test_forced_delete_is_immediate(fresh_cluster, add_worker):
    coordinator = fresh_cluster.coordinators[0]
    worker = add_worker(coordinator, "w-1")
    coordinator.api.post("pipeline-groups", spec("grp"))
    assert coordinator.api.delete("workers/w-1?force=true").json == {"deleted": True}
    assert worker.wait("Bye")["code"] == 4002
    assert coordinator.api.get("pipeline-groups/grp").json["placements"][0]["worker_id"] == ""
    assert_error(coordinator.api.delete("workers/w-1?force=maybe"), 400, "invalid_parameter")
