"""Tests the topology route, manual migration, rebalancing and placement dry runs."""
import itertools
from concurrent.futures import ThreadPoolExecutor

import pytest

from conftest import assert_error, spec
from tests.harness.process import wait_until


@pytest.fixture
def pair(fresh_cluster, add_worker):
    """A cluster in which w-1 runs grp/px and grp/py, and w-2 is idle."""
    fresh_cluster.first = add_worker(fresh_cluster.coordinators[0], "w-1")
    body = spec("grp", ("px", "py"))
    body["routes"] = [{"from_pipeline": "px", "to_pipeline": "py", "event_types": ["A*"]}]
    fresh_cluster.group = fresh_cluster.coordinators[0].api.post("pipeline-groups", body).json
    fresh_cluster.second = add_worker(fresh_cluster.coordinators[0], "w-2")
    return fresh_cluster


def test_topology_names_workers_groups_and_routes(pair):
    response = pair.coordinators[0].api.get("topology").json
    assert response["workers"] == [
        {"id": "w-1", "address": pair.first.port.url, "status": "ready", "pipeline_groups": ["grp"]},
        {"id": "w-2", "address": pair.second.port.url, "status": "ready", "pipeline_groups": []},
    ]
    assert response["routes"] == [
        {
            "source_worker": "w-1",
            "source_pipeline": "px",
            "target_worker": "w-1",
            "target_pipeline": "py",
            "route_type": "inter-pipeline",
        }
    ]
    group = response["groups"][0]
    assert (group["group_id"], group["group_name"]) == (pair.group["id"], "grp")
    assert group["routes"] == [{"from_pipeline": "px", "to_pipeline": "py", "event_types": ["A*"]}]
    assert group["pipelines"] == [
        {
            "name": n,
            "worker_id": "w-1",
            "worker_address": pair.first.port.url,
            "status": "Running",
            "epoch": 1,
            "pipeline_id": p["pipeline_id"],
            "error": None,
            "paused": False,
            "health": "healthy",
            "conditions": [],
            "standby": None,
        }
        for n, p in zip(("px", "py"), pair.group["placements"])
    ]


def shown(api):
    """Return the set of (status, error) pairs that the topology and group routes report for px."""
    rows = [p for p in api.get("topology").json["groups"][0]["pipelines"] if p["name"] == "px"]
    rows += [p for p in api.get("pipeline-groups/grp").json["placements"] if p["pipeline_name"] == "px"]
    return {(p["status"], p["error"]) for p in rows}


def test_waiting_placement_shows_its_cause(pair):
    api, worker = pair.coordinators[0].api, pair.first
    px = pair.group["placements"][0]
    since = api.get("events?limit=1000").json["last_index"]
    worker.report(px["pipeline_id"], 1, "starting", error="broker b1:1883: connection refused", seq=5)
    wait_until(lambda: shown(api) == {("Deploying", "broker b1:1883: connection refused")}, 5, "the cause to be shown")
    assert api.get("pipeline-groups/grp").json["status"] == "deploying"
    assert api.get("summary").json["active_pipeline_groups"] == 0
    assert api.get("workers/w-1").json["pipelines_running"] == 1
    worker.report(px["pipeline_id"], 1, "running", seq=4)  # An out-of-order report must be ignored.
    worker.report(px["pipeline_id"], 1, "starting", error="broker b1:1883: no route", seq=6)
    wait_until(lambda: shown(api) == {("Deploying", "broker b1:1883: no route")}, 5, "the next cause to be shown")
    worker.report(px["pipeline_id"], 1, "running", seq=7)
    wait_until(lambda: shown(api) == {("Running", None)}, 5, "the recovery to be shown")
    assert api.get("pipeline-groups/grp").json["status"] == "running"
    assert api.get("summary").json["active_pipeline_groups"] == 1
    kinds = [(e["kind"], e["subject"]["id"], e["why"]) for e in api.get(f"events?since={since}").json["events"]]
    assert kinds == [
        ("placement_waiting", "grp/px", "broker b1:1883: connection refused"),
        ("placement_running", "grp/px", ""),
    ]


def test_unreachable_connector_is_probed_from_another_worker(pair):
    api = pair.coordinators[0].api
    px = pair.group["placements"][0]
    pair.second.auto = False
    pair.first.report(px["pipeline_id"], 1, "starting", error="broker b1:1883: no route", connector="mq", seq=5)
    assignment = pair.second.wait("Assign")["assignment"]
    assert (assignment["pipeline_id"], assignment["epoch"], assignment["hold"], assignment["must_reach"]) == (
        px["pipeline_id"],
        2,
        True,
        True,
    )
    pair.second.report(
        px["pipeline_id"], 2, "starting", error="broker b1:1883: connection refused", connector="mq", seq=1
    )
    pair.second.wait("Revoke", pipeline_id=px["pipeline_id"])
    assert api.get("migrations").json["migrations"] == []  # A failed probe is not listed as a migration.
    assert shown(api) == {("Deploying", "broker b1:1883: no route")}
    assert not [m for m in pair.first.received if m["type"] == "Revoke"]


def test_cause_is_shown_before_the_first_start(fresh_cluster, add_worker):
    api = fresh_cluster.coordinators[0].api
    worker = add_worker(fresh_cluster.coordinators[0], "w-1", auto=False)
    placement = api.post("pipeline-groups?wait=0", spec("grp", ("px",))).json["placements"][0]
    worker.wait("Assign")
    worker.report(placement["pipeline_id"], 1, "starting")
    worker.report(placement["pipeline_id"], 1, "starting", error="broker b1:1883: connection refused")
    wait_until(lambda: shown(api) == {("Deploying", "broker b1:1883: connection refused")}, 5, "the cause to be shown")
    worker.report(placement["pipeline_id"], 1, "running")  # A report without a sequence number is always accepted.
    wait_until(lambda: shown(api) == {("Running", None)}, 5, "the pipeline to run")


def test_manual_migration(pair):
    api = pair.coordinators[0].api
    response = api.post("pipelines/grp/px/migrate", {"target_worker_id": "w-2"})
    assert (
        response.status == 202
        and response.json["status"] == "started"
        and response.json["pipeline"] == "px"
        and response.json["group_id"] == pair.group["id"]
    )
    migration_id = response.json["migration_id"]
    assert response.headers["location"] == f"/api/v1/cluster/migrations/{migration_id}"
    done = wait_until(
        lambda: (m := api.get(f"migrations/{migration_id}").json)["finished_at"] and m, 5, "the migration to finish"
    )
    assert (
        done["pipeline_name"],
        done["source_worker"],
        done["target_worker"],
        done["status"],
        done["reason"],
        done["epoch"],
    ) == ("px", "w-1", "w-2", "completed", "manual", 2)
    assert api.get(f"migrations/{migration_id}").json["elapsed_ms"] == done["elapsed_ms"]
    assert api.get("pipeline-groups/grp").json["placements"][0]["worker_id"] == "w-2"
    pair.first.wait("Revoke")
    again = api.post("pipelines/grp/px/migrate", {"target_worker_id": "w-2"})
    assert again.status == 200 and again.json["migration_id"] is None and again.json["status"] == "unchanged"


def test_migration_waits_for_an_update_that_has_a_standby(pair):
    api, move, seq = pair.coordinators[0].api, {"target_worker_id": "w-2"}, itertools.count(1)

    def placement():
        return api.get("pipeline-groups/grp").json["placements"][0]

    def report(epoch, **more):
        pair.first.report(placement()["pipeline_id"], epoch, "running", is_stateful=True, seq=next(seq), **more)

    pair.first.auto = pair.second.auto = False
    report(1)
    wait_until(lambda: (placement()["standby"] or {}).get("worker_id"), 30, "a standby")
    report(1, standby=2)
    wait_until(lambda: placement()["standby"]["in_sync"], 30, "the standby to be in sync")
    changed = spec("grp", ("px", "py"))
    changed["pipelines"][0]["source"] += "\n# edited"
    api.put("pipeline-groups/grp?wait=0", changed).require_success()
    assert_error(api.post("pipelines/grp/px/migrate", move), 409, "update_in_progress")
    assert placement()["standby"]["in_sync"]
    with ThreadPoolExecutor() as pool:
        response = pool.submit(api.post, "pipelines/grp/px/migrate", move)
        report(3, standby=2)
        assert response.result().status == 202


def test_migration_request_is_validated(pair):
    api = pair.coordinators[0].api
    assert_error(api.post("pipelines/none/px/migrate", {"target_worker_id": "w-2"}), 404, "group_not_found")
    assert_error(api.post("pipelines/grp/none/migrate", {"target_worker_id": "w-2"}), 404, "pipeline_not_found")
    assert_error(api.post("pipelines/grp/px/migrate", {"target_worker_id": "w-9"}), 404, "worker_not_found")
    assert_error(api.post("pipelines/grp/px/migrate", {}), 400, "invalid_request")
    assert_error(api.post("pipelines/grp/px/migrate", {"target_worker_id": 7}), 400, "invalid_request")
    assert_error(api.get("migrations/none"), 404, "migration_not_found")
    pair.second.auto = False
    first = api.post("pipelines/grp/px/migrate", {"target_worker_id": "w-2"}).json["migration_id"]
    shown = api.get("pipeline-groups/grp").json["placements"][0]
    assert (shown["status"], shown["worker_id"], shown["target_worker_id"]) == ("Migrating", "w-1", "w-2")
    assert (
        assert_error(api.post("pipelines/grp/px/migrate", {"target_worker_id": "w-2"}), 409, "move_in_progress")[
            "migration_id"
        ]
        == first
    )
    assert [m["id"] for m in api.get("migrations?active=true").json["migrations"]] == [first]
    assert_error(api.get("migrations?active=perhaps"), 400, "invalid_parameter")


def test_ineligible_migration_targets_are_rejected(pair, add_worker):
    api = pair.coordinators[0].api
    api.post("workers/w-2/drain")
    assert_error(api.post("pipelines/grp/px/migrate", {"target_worker_id": "w-2"}), 409, "worker_draining")
    add_worker(pair.coordinators[0], "w-3").close()
    wait_until(lambda: api.get("workers/w-3").json["status"] == "unhealthy", 5)
    assert_error(api.post("pipelines/grp/px/migrate", {"target_worker_id": "w-3"}), 409, "worker_not_ready")
    add_worker(pair.coordinators[0], "w-4", max_pipelines=1)
    assert api.post("pipelines/grp/px/migrate", {"target_worker_id": "w-4"}).status == 202
    assert_error(api.post("pipelines/grp/py/migrate", {"target_worker_id": "w-4"}), 409, "worker_full")


def test_replica_names_are_percent_encoded(fresh_cluster, add_worker):
    coordinator = fresh_cluster.coordinators[0]
    add_worker(coordinator, "w-1")
    coordinator.api.post("pipeline-groups", spec("grp", ("py",), replicas=2))
    add_worker(coordinator, "w-2")
    response = coordinator.api.post("pipelines/grp/py%231/migrate", {"target_worker_id": "w-2"})
    assert response.status == 202 and response.json["pipeline"] == "py#1"


def test_rebalance_levels_the_load(pair):
    api = pair.coordinators[0].api
    response = api.post("rebalance").json
    assert response["migrations_started"] == len(response["migration_ids"]) == 1
    wait_until(
        lambda: {p["worker_id"] for p in api.get("pipeline-groups/grp").json["placements"]} == {"w-1", "w-2"},
        5,
        "one pipeline on each worker",
    )
    assert api.post("rebalance").json == {"migrations_started": 0, "migration_ids": []}


def test_explain_is_a_dry_run(pair):
    api = pair.coordinators[0].api
    response = api.post("explain", spec("dry")).json
    assert response["feasible"] is True
    placement = response["placements"][0]
    assert (placement["pipeline_name"], placement["worker_id"], placement["reason"]) == (
        "px",
        "w-2",
        "least loaded of 2 eligible",
    )
    assert placement["candidates"] == [
        {
            "worker_id": "w-1",
            "eligible": True,
            "score": 0.5,
            "unreachable_connectors": [],
            "reason": "0.50 primaries per core",
        },
        {
            "worker_id": "w-2",
            "eligible": True,
            "score": 0,
            "unreachable_connectors": [],
            "reason": "0.00 primaries per core",
        },
    ]
    lost = api.post("explain", spec("dry", worker_selector={"zone": "z"})).json
    assert lost["feasible"] is False and lost["placements"][0]["worker_id"] == ""
    assert not any(c["eligible"] or c["score"] is not None for c in lost["placements"][0]["candidates"])
    assert_error(
        api.post("explain", {"name": "dry", "pipelines": [{"name": "p", "source": "stream = ("}]}), 422, "invalid_vpl"
    )
    assert api.get("pipeline-groups").json["total"] == 1
