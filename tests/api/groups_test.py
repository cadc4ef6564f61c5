"""Tests creating, updating, rolling back and deleting pipeline groups."""
import threading

import pytest

from conftest import SOURCE, assert_error, spec, unique
from tests.harness.process import wait_until

OTHER = "stream Cold = Reading.where(temperature < 5.0)\n"


@pytest.fixture
def cluster(fresh_cluster, add_worker):
    """A coordinator with one scripted worker."""
    fresh_cluster.one = add_worker(fresh_cluster.coordinators[0], "w-1")
    return fresh_cluster


def api_of(cluster):
    return cluster.coordinators[0].api


def test_create_shows_every_field(cluster):
    api = api_of(cluster)
    response = api.post("pipeline-groups", spec("grp", ("px", "py")))
    assert response.status == 201 and response.headers["etag"] == '"1"'
    group = response.json
    assert response.headers["location"] == f"/api/v1/cluster/pipeline-groups/{group['id']}"
    assert (group["name"], group["status"], group["version"], group["pipeline_count"]) == ("grp", "running", 1, 2)
    assert group["sources"] == {"px": SOURCE, "py": SOURCE} and group["rollout"] is None
    placement = group["placements"][0]
    assert (
        placement["pipeline_name"] == "px"
        and placement["worker_id"] == "w-1"
        and placement["worker_address"] == cluster.one.port.url
    )
    assert (placement["status"], placement["epoch"], placement["version"]) == ("Running", 1, 1)
    assert placement["target_worker_id"] is None and placement["error"] is None and placement["since"].endswith("Z")
    assert set(group) == {
        "id",
        "name",
        "status",
        "version",
        "pipeline_count",
        "placements",
        "sources",
        "rollout",
        "diagnostics",
        "created_at",
        "updated_at",
        "health",
        "paused",
    }
    for key in ("grp", group["id"]):
        shown = api.get(f"pipeline-groups/{key}")
        assert shown.json == group and shown.headers["etag"] == '"1"'
    assert api.get("pipeline-groups").json["pipeline_groups"] == [group]


def test_repeated_create_is_idempotent_and_a_different_spec_conflicts(cluster):
    api = api_of(cluster)
    first = api.post("pipeline-groups", spec("grp"))
    same = spec("grp")
    same["pipelines"][0].update(replicas=0, worker_affinity=None, worker_selector={}, partition_key=None)
    again = api.post("pipeline-groups", dict(same, routes=[]))
    assert again.status == 200 and again.json["id"] == first.json["id"] and again.json["version"] == 1
    assert (
        len(cluster.one.assigned) == 1
        and cluster.one.assigned[first.json["placements"][0]["pipeline_id"]]["epoch"] == 1
    )
    assert_error(api.post("pipeline-groups", spec("grp", ("other",))), 409, "group_exists")


@pytest.mark.parametrize(
    "body, status, code",
    [
        ({"pipelines": []}, 400, "invalid_request"),
        ({"name": "g"}, 400, "invalid_request"),
        ({"name": "g", "pipelines": []}, 422, "invalid_spec"),
        ({"name": "g", "pipelines": {}}, 400, "invalid_request"),
        ({"name": "g", "pipelines": [7]}, 400, "invalid_request"),
        ({"name": "g", "pipelines": [{"name": "p"}]}, 400, "invalid_request"),
        ({"name": "g", "pipelines": [{"source": SOURCE}]}, 400, "invalid_request"),
        ({"name": "-g", "pipelines": [{"name": "p", "source": SOURCE}]}, 422, "invalid_spec"),
        ({"name": "x" * 129, "pipelines": [{"name": "p", "source": SOURCE}]}, 422, "invalid_spec"),
        (
            {"name": "123e4567-e89b-42d3-a456-426614174000", "pipelines": [{"name": "p", "source": SOURCE}]},
            422,
            "invalid_spec",
        ),
        (
            {"name": "g", "pipelines": [{"name": "p", "source": SOURCE}, {"name": "p", "source": SOURCE}]},
            422,
            "invalid_spec",
        ),
        ({"name": "g", "pipelines": [{"name": "p#1", "source": SOURCE}]}, 422, "invalid_spec"),
        ({"name": "g", "pipelines": [{"name": "p", "source": SOURCE, "replicas": 65}]}, 422, "invalid_spec"),
        ({"name": "g", "pipelines": [{"name": "p", "source": SOURCE, "replicas": "2"}]}, 400, "invalid_request"),
        ({"name": "g", "pipelines": [{"name": "p", "source": "x" * 65537}]}, 422, "invalid_spec"),
        (
            {"name": "g", "pipelines": [{"name": "p", "source": SOURCE}], "routes": [{"from_pipeline": "_external"}]},
            400,
            "invalid_request",
        ),
        (
            {
                "name": "g",
                "pipelines": [{"name": "p", "source": SOURCE}],
                "routes": [{"from_pipeline": "_external", "to_pipeline": "q", "event_types": ["A"]}],
            },
            422,
            "invalid_spec",
        ),
        (
            {
                "name": "g",
                "pipelines": [{"name": "p", "source": SOURCE}],
                "dead_letter": {"connector": "none", "topic": "t"},
            },
            422,
            "invalid_spec",
        ),
        ({"name": "g", "pipelines": [{"name": "p", "source": "stream = ("}]}, 422, "invalid_vpl"),
        ({"name": "g", "pipelines": [{"name": "p", "source": ""}]}, 422, "invalid_vpl"),
        ({"name": "g", "pipelines": [{"name": "p", "source": "# nothing yet\n\n"}]}, 422, "invalid_vpl"),
    ],
)
def test_invalid_group_is_not_stored(api, body, status, code):
    assert_error(api.post("pipeline-groups", body), status, code)
    assert api.get("pipeline-groups").json["total"] == 0


def test_diagnostics_point_into_the_source(api):
    source = SOURCE + "stream Bad = Reading.where(temperature >)\n"
    body = assert_error(
        api.post("pipeline-groups", {"name": "g", "pipelines": [{"name": "p", "source": source}]}), 422, "invalid_vpl"
    )
    first = [d for d in body["diagnostics"] if d["severity"] == "error"][0]
    assert (first["line"], body["pipeline"]) == (2, "p") and first["column"] > 1 and first["message"]


def test_without_a_worker_nothing_is_stored(api):
    assert_error(api.post("pipeline-groups", spec("absent")), 503, "no_workers_available")
    assert_error(api.get("pipeline-groups/absent"), 404, "group_not_found")


def test_put_without_workers_deploys_when_a_worker_joins(fresh_cluster, add_worker):
    api = api_of(fresh_cluster)
    response = api.put("pipeline-groups/later?wait=0", spec("later"))
    assert (
        response.status == 201
        and response.json["placements"][0]["worker_id"] == ""
        and response.json["status"] == "deploying"
    )
    assert response.json["placements"][0]["error"] == "no ready worker has free capacity and the required labels"
    add_worker(fresh_cluster.coordinators[0], "w-1")
    wait_until(lambda: api.get("pipeline-groups/later").json["status"] == "running", 10, "the group to run")


def test_failed_pipeline_shows_its_error_and_is_retried(fresh_cluster, add_worker):
    coordinator = fresh_cluster.coordinators[0]
    worker = add_worker(coordinator, "w-1")
    worker.auto = False
    responses = []
    caller = threading.Thread(target=lambda: responses.append(coordinator.api.post("pipeline-groups", spec("sick"))))
    caller.start()
    first = worker.wait("Assign")["assignment"]
    worker.auto = True  # Enable automatic reports before the retry can arrive.
    worker.report(first["pipeline_id"], first["epoch"], "failed", error="no broker at b1")
    caller.join()
    placement = responses[0].json["placements"][0]
    assert responses[0].status == 201 and responses[0].json["status"] == "failed"
    assert placement["status"] == "Failed" and placement["error"] == "no broker at b1"
    second = worker.wait("Assign", since=worker.received.index(worker.wait("Assign")) + 1)["assignment"]
    assert second["pipeline_id"] == first["pipeline_id"] and second["epoch"] > first["epoch"]
    wait_until(lambda: coordinator.api.get("pipeline-groups/sick").json["status"] == "running", 10, "the group to run")


def test_wait_zero_responds_after_the_commit(fresh_cluster, add_worker):
    coordinator = fresh_cluster.coordinators[0]
    worker = add_worker(coordinator, "w-1")
    worker.auto = False
    response = coordinator.api.post("pipeline-groups?wait=0", spec("slow"))
    assert response.status == 201 and response.json["status"] == "deploying"
    assert (
        coordinator.api.post("pipeline-groups?wait=0.2", spec("slower")).json["placements"][0]["status"] == "Deploying"
    )


def test_update_history_rollback_and_versions(cluster):
    api = api_of(cluster)
    first = api.put("pipeline-groups/grp", spec("grp", ("px", "py")))
    assert first.status == 201
    changed = spec("grp", ("px", "py"))
    changed["pipelines"][1]["source"] = OTHER
    assert_error(api.put("pipeline-groups/grp", changed, headers={"if-match": '"7"'}), 412, "version_mismatch")
    assert_error(api.put("pipeline-groups/grp", changed, headers={"if-match": "1"}), 400, "invalid_parameter")
    response = api.put("pipeline-groups/grp", changed, headers={"if-match": '"1"'})
    assert response.status == 200 and response.headers["etag"] == '"2"' and response.json["version"] == 2
    assert response.json["status"] == "running" and response.json["rollout"]["state"] == "done"
    epochs = {p["pipeline_name"]: (p["epoch"], p["version"]) for p in response.json["placements"]}
    assert epochs == {"px": (1, 1), "py": (2, 2)}
    assert api.put("pipeline-groups/grp", changed).json["version"] == 2
    history = api.get("pipeline-groups/grp/history").json
    assert (history["name"], history["current"]) == ("grp", 2)
    assert [(v["version"], v["action"], v["state"]) for v in history["versions"]] == [
        (2, "update", "active"),
        (1, "create", "superseded"),
    ]
    assert api.get("pipeline-groups/grp/history?version=1").json["spec"]["pipelines"][1]["source"] == SOURCE
    assert_error(api.get("pipeline-groups/grp/history?version=9"), 404, "version_not_found")
    assert_error(api.get("pipeline-groups/grp/history?version=x"), 400, "invalid_parameter")
    assert_error(api.post("pipeline-groups/grp/rollback", {"version": 9}), 404, "version_not_found")
    assert_error(api.post("pipeline-groups/grp/rollback", {}), 400, "invalid_request")
    back = api.post("pipeline-groups/grp/rollback", {"version": 1})
    assert back.status == 200 and back.json["version"] == 3 and back.json["sources"]["py"] == SOURCE
    assert api.get("pipeline-groups/grp/history").json["versions"][0]["action"] == "rollback"


def test_put_takes_the_name_from_the_path(cluster):
    api = api_of(cluster)
    body = spec("grp")
    del body["name"]
    assert api.put("pipeline-groups/grp", body).json["name"] == "grp"
    assert_error(api.put("pipeline-groups/grp", spec("another")), 422, "invalid_spec")


def test_delete_stops_the_pipeline_on_the_worker(cluster):
    api = api_of(cluster)
    group = api.post("pipeline-groups", spec("gone")).json
    assert_error(api.delete("pipeline-groups/gone", headers={"if-match": '"2"'}), 412, "version_mismatch")
    assert api.delete("pipeline-groups/gone", headers={"if-match": '"1"'}).json == {"torn_down": True}
    assert cluster.one.wait("Revoke")["pipeline_id"] == group["placements"][0]["pipeline_id"]
    assert_error(api.get("pipeline-groups/gone"), 404, "group_not_found")
    assert_error(api.delete("pipeline-groups/gone"), 404, "group_not_found")
    assert api.post("pipeline-groups", spec("gone")).json["id"] != group["id"]


def test_replicas_have_distinct_names_and_spread_across_workers(fresh_cluster, add_worker):
    for name in ("w-1", "w-2", "w-3"):
        add_worker(fresh_cluster.coordinators[0], name)
    group = api_of(fresh_cluster).post("pipeline-groups", spec("many", replicas=3)).json
    assert group["pipeline_count"] == 1 and [p["pipeline_name"] for p in group["placements"]] == [
        "px#0",
        "px#1",
        "px#2",
    ]
    assert {p["worker_id"] for p in group["placements"]} == {"w-1", "w-2", "w-3"}


def test_selectors_are_hard_and_affinity_is_soft(fresh_cluster, add_worker):
    add_worker(fresh_cluster.coordinators[0], "w-a", labels={"zone": "a"})
    add_worker(fresh_cluster.coordinators[0], "w-b", labels={"zone": "b"})
    api = api_of(fresh_cluster)
    assert (
        api.post("pipeline-groups", spec("sel", worker_selector={"zone": "b"})).json["placements"][0]["worker_id"]
        == "w-b"
    )
    assert api.post("pipeline-groups", spec("aff", worker_affinity="w-b")).json["placements"][0]["worker_id"] == "w-b"
    assert api.post("pipeline-groups", spec("aff2", worker_affinity="w-none")).status == 201
    assert_error(api.post("pipeline-groups", spec("sel2", worker_selector={"zone": "c"})), 503, "no_workers_available")


def test_placements_survive_a_coordinator_restart_unchanged(fresh_cluster, add_worker):
    coordinator = fresh_cluster.coordinators[0]
    add_worker(coordinator, "w-1")
    before = coordinator.api.post("pipeline-groups", spec("kept", ("px", "py"))).json
    assert coordinator.process.terminate() == 0
    coordinator.start()
    worker = add_worker(coordinator, "w-1")
    desired = worker.wait("Desired")
    assert sorted((a["pipeline_id"], a["epoch"]) for a in desired["assignments"]) == sorted(
        (p["pipeline_id"], 1) for p in before["placements"]
    )
    after = wait_until(lambda: coordinator.api.get("pipeline-groups/kept").json, 5)
    assert after["placements"] == before["placements"] and after["id"] == before["id"]


def test_program_without_a_stream_is_rejected(api):
    body = assert_error(
        api.post("pipeline-groups", {"name": "g", "pipelines": [{"name": "p", "source": " \n"}]}), 422, "invalid_vpl"
    )
    assert body["error"] == "Pipeline 'p' does not compile: the program has no stream" and body["pipeline"] == "p"
    assert [(d["severity"], d["line"], d["column"]) for d in body["diagnostics"]] == [("error", 1, 1)] and body[
        "diagnostics"
    ][0]["hint"]
    shown = api.post("validate", {"source": ""}).json
    assert not shown["valid"] and shown["diagnostics"] == body["diagnostics"]
    assert api.get("pipeline-groups/g").status == 404


def test_validate_returns_200_for_invalid_programs(api):
    assert api.post("validate", {"source": SOURCE}).json["valid"] is True
    wrong = api.post("validate", {"source": "stream = ("})
    assert wrong.status == 200 and wrong.json["valid"] is False and wrong.json["diagnostics"][0]["severity"] == "error"
    assert_error(api.post("validate", {"source": 7}), 400, "invalid_request")


def test_groups_are_listed_by_name(cluster):
    names = sorted(unique("g") for _ in range(3))
    for name in reversed(names):
        assert api_of(cluster).post("pipeline-groups", spec(name)).status == 201
    assert [g["name"] for g in api_of(cluster).get("pipeline-groups").json["pipeline_groups"]] == names


def test_misspelled_field_is_rejected_with_a_suggestion(api):
    body = {"name": "typo", "pipelines": [{"name": "px", "source": SOURCE, "replica": 2}]}
    assert (
        "pipelines[0].replica is not a known field (did you mean `replicas`?)"
        in assert_error(api.post("pipeline-groups", body), 422, "invalid_spec")["error"]
    )
    program = 'connector Mq = mqtt(host: "b1", pasword: "pw")\n' + SOURCE
    found = assert_error(
        api.post("pipeline-groups", {"name": "typo", "pipelines": [{"name": "px", "source": program}]}),
        422,
        "invalid_vpl",
    )["diagnostics"]
    assert [(d["line"], d["column"], d["hint"]) for d in found if d["severity"] == "error"] == [
        (1, 33, "did you mean `password`?")
    ]
    assert "pw" not in str(found)


def test_passwords_in_programs_are_masked_and_survive_a_round_trip(fresh_cluster, add_worker):
    api = fresh_cluster.coordinators[0].api
    worker = add_worker(fresh_cluster.coordinators[0], "w-1")
    program = 'connector Mq = mqtt(host: "b1", password: "geheim")\nstream Hot = Reading.from(Mq, topic: "in").where(x > %d).to(Mq, topic: "out")\n'
    spec = {"name": "plant", "pipelines": [{"name": "px", "source": program % 1}]}
    responses = [api.post("pipeline-groups", spec)]
    assert responses[0].status == 201 and worker.wait("Assign")["assignment"]["source"] == program % 1
    shown = (program % 1).replace("geheim", "***")
    responses += [
        api.get(path)
        for path in (
            "pipeline-groups",
            "pipeline-groups/plant",
            "pipeline-groups/plant/history?version=1",
            "topology",
            "events",
        )
    ]
    assert (
        responses[2].json["sources"] == {"px": shown} and responses[3].json["spec"]["pipelines"][0]["source"] == shown
    )
    assert not [a for a in responses if "geheim" in a.body.decode()]

    read = responses[3].json["spec"]
    assert api.put("pipeline-groups/plant", read).json["version"] == 1  # The masked spec counts as unchanged.
    read["pipelines"][0]["source"] = (program % 2).replace("geheim", "***")
    assert api.put("pipeline-groups/plant", read).json["version"] == 2
    first = worker.received.index(worker.wait("Assign"))
    assert worker.wait("Assign", since=first + 1)["assignment"]["source"] == program % 2
    moved = {"name": "plant", "pipelines": [{"name": "px", "source": shown.replace("b1", "mine")}]}
    named = {
        "name": "plant",
        "pipelines": [
            {
                "name": "px",
                "source": 'let pw = "***"\n' + shown.replace('"***"', "pw").replace(".to(", ".emit(v: pw).to("),
            }
        ],
    }
    for response in (
        api.post("pipeline-groups", {**read, "name": "other"}),
        api.put("pipeline-groups/plant", moved),
        api.put("pipeline-groups/plant", named),
    ):
        assert "enter the secret again" in assert_error(response, 422, "invalid_vpl")["diagnostics"][0]["hint"]
        assert 'contains the mask "***"' in response.json["error"]


def test_cycles_across_groups_produce_a_warning(api):
    assert api.post("connectors", {"name": "ring", "connector_type": "mqtt", "params": {"host": "b1"}}).status == 201
    program = 'stream S = Reading.from(ring, topic: "%s").where(v > 0).to(ring, topic: "%s")\n'

    def warnings(group, *topics):
        pipelines = [{"name": f"p{n}", "source": program % pair} for n, pair in enumerate(topics)]
        response = api.put(f"pipeline-groups/{group}?wait=0", {"name": group, "pipelines": pipelines})
        assert response.status in (200, 201), response
        return [(d["pipeline"], d["message"]) for d in response.json["diagnostics"]]

    assert warnings("one", ("a/+", "b/1")) == []
    assert warnings("two", ("b/#", "c/1")) == []
    assert warnings("three", ("c/1", "a/2"), ("x", "y")) == [
        ("p0", "feedback loop: the output of `S` returns to its input through pipeline one/p0")
    ]
    assert warnings("three", ("x", "y"), ("y", "x")) == [
        ("p0", "feedback loop: the output of `S` returns to its input through pipeline p1"),
        ("p1", "feedback loop: the output of `S` returns to its input through pipeline p0"),
    ]
    assert warnings("three", ("z/#", "z/1")) == [("p0", "feedback loop: `S` receives its own output")]


def stored_spec(api, group):
    return api.get(
        f"pipeline-groups/{group}/history?version={api.get(f'pipeline-groups/{group}').json['version']}"
    ).json["spec"]


def test_one_pipeline_is_added_replaced_and_deleted(cluster):
    api = api_of(cluster)
    assert api.put("pipelines/new/px", {"source": SOURCE}).status == 201
    routes = [{"from_pipeline": "_external", "to_pipeline": name, "event_types": [name]} for name in ("px", "py")]
    api.post("pipeline-groups", spec("grp", ("px", "py"), replicas=2) | {"routes": routes}).require_success()
    before = stored_spec(api, "grp")

    plan = api.put("pipelines/grp/pz?dry_run=true", {"source": OTHER}).json
    assert [p["change"] for p in plan["pipelines"]] == [None, None, "new"]
    plan = api.delete("pipelines/grp/py?dry_run=true").json
    assert [p["change"] for p in plan["pipelines"]] == [None, "gone"] and stored_spec(api, "grp") == before
    for _ in range(2):
        response = api.put("pipelines/grp/pz", {"name": "pz", "source": OTHER})
        assert (response.status, response.json["version"]) == (200, 2)
    assert api.put("pipelines/grp/py", {"source": OTHER}).json["sources"] == {"px": SOURCE, "py": OTHER, "pz": OTHER}
    assert [p["replicas"] for p in stored_spec(api, "grp")["pipelines"]] == [2, 1, 1]

    for name in "py", "pz":
        assert api.delete(f"pipelines/grp/{name}").status == 200
    assert stored_spec(api, "grp") == before | {"pipelines": before["pipelines"][:1], "routes": routes[:1]}


def test_a_rejected_pipeline_changes_nothing(cluster):
    api = api_of(cluster)
    api.post("pipeline-groups", spec("grp")).require_success()
    assert assert_error(api.put("pipelines/grp/py", {"source": "stream ("}), 422, "invalid_vpl")["pipeline"] == "py"
    assert_error(api.put("pipelines/grp/py", {"name": "px", "source": OTHER}), 422, "invalid_spec")
    assert_error(api.put("pipelines/grp/px%230", {"source": OTHER}), 422, "invalid_spec")
    assert_error(api.put("pipelines/grp/py", {"source": OTHER, "replica": 2}), 422, "invalid_spec")
    for headers in {"if-match": '"7"'}, {"if-none-match": "*"}:
        assert_error(api.put("pipelines/grp/px", {"source": OTHER}, headers=headers), 412, "version_mismatch")
        assert_error(api.put("pipeline-groups/grp", spec("grp", ("py",)), headers=headers), 412, "version_mismatch")
    assert_error(api.delete("pipelines/grp/py"), 404, "pipeline_not_found")
    assert "Delete the group instead" in assert_error(api.delete("pipelines/grp/px"), 422, "invalid_spec")["error"]
    assert api.get("pipeline-groups/grp").json["version"] == 1


def test_pipelines_cannot_grow_a_group_beyond_the_size_of_a_request(cluster):
    api = api_of(cluster)
    large = {"source": SOURCE, "files": {"padding": "x" * 600000}}
    api.put("pipelines/grp/px", large).require_success()
    other = {"source": SOURCE, "files": {"padding": "y" * 600000}}
    assert "exceeds 1 MiB" in assert_error(api.put("pipelines/grp/py", other), 422, "invalid_spec")["error"]
