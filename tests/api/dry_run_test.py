"""Tests that PUT ?dry_run=true and POST /explain return the same plan, and that the update follows this plan."""
import pytest

from conftest import SOURCE, assert_error, spec
from tests.harness.http import Api
from tests.harness.process import wait_until

PROGRAM_WITH_PASSWORD = (
    'connector own = mqtt(host: "127.0.0.1", password: "s3cret")\nstream A = B.from(own, topic: "in")\n'
)


def dry_run(api, group_spec):
    response = api.request("PUT", f"pipeline-groups/{group_spec['name']}?dry_run=true", group_spec)
    assert (response.status, response.json) == (200, api.post("explain", group_spec).json), response
    return response.json


def settled(api, version):
    def group():
        found = api.get("pipeline-groups/g").json
        is_done = (
            found["version"] == version
            and found["status"] == "running"
            and (version == 1 or found["rollout"]["state"] == "done")
        )
        return is_done and {p["pipeline_name"]: (p["worker_id"], p["epoch"]) for p in found["placements"]}

    return wait_until(group, 60, f"version {version} to run")


def test_update_matches_its_dry_run(fresh_cluster, add_worker):
    api = fresh_cluster.coordinators[0].api
    for name in "w-1", "w-2":
        add_worker(fresh_cluster.coordinators[0], name)
    fresh_cluster.add_mqtt_connector(url="mqtt://127.0.0.1:9")
    group_spec = spec("g", ["same", "text", "moved", "old"], worker_affinity="w-1")
    plan = dry_run(api, group_spec)
    assert (plan["version"], [p["change"] for p in plan["pipelines"]]) == (1, ["new"] * 4) and api.get(
        "pipeline-groups"
    ).json["total"] == 0
    assert api.put("pipeline-groups/g", group_spec).status == 201
    before = settled(api, 1)
    plan = dry_run(api, group_spec)
    assert (plan["version"], plan["changes"], [p["change"] for p in plan["pipelines"]]) == (1, False, [None] * 4)

    group_spec["pipelines"][1]["source"] = SOURCE.replace("50", "60")
    group_spec["pipelines"][2]["worker_affinity"] = "w-2"
    group_spec["pipelines"][3]["name"] = "young"
    plan, rest = dry_run(api, group_spec), {"has_state": False, "keeps_state": True, "may_duplicate": False}
    assert (plan["version"], plan["changes"]) == (2, True) and plan["pipelines"] == [
        {"name": "same", "change": None},
        {"name": "text", "change": "program", "restarts": True, "moves": False, "worker_id": "w-1", **rest},
        {"name": "moved", "change": "settings", "restarts": True, "moves": True, "worker_id": "w-2", **rest},
        {"name": "young", "change": "new", "restarts": False, "moves": False, "worker_id": "w-1", **rest},
        {"name": "old", "change": "gone"},
    ]
    assert settled(api, 1) == before
    assert api.put("pipeline-groups/g", group_spec).status == 200
    after = settled(api, 2)
    assert [name for name in before if name in after and after[name] != before[name]] == ["text", "moved"]
    assert {name: worker for name, (worker, _) in after.items()} == {
        "same": "w-1",
        "text": "w-1",
        "moved": "w-2",
        "young": "w-1",
    }

    # A group setting changes while the pipeline specs stay the same.
    group_spec["dead_letter"] = {"connector": "mq", "topic": "dead"}
    assert [(p["change"], p["restarts"]) for p in dry_run(api, group_spec)["pipelines"]] == [("settings", True)] * 4
    assert_error(
        api.request("PUT", "pipeline-groups/g?dry_run=1", group_spec, {"if-match": '"1"'}), 412, "version_mismatch"
    )


@pytest.mark.parametrize(
    "query",
    [
        "dry_run=yes",
        "dry_run=",
        "dry_run",
        "dry_run=TRUE",
        "dry_run=true%00",
        "dry-run=true",
        "dry_run=false&dry_run=true",
    ],
)
def test_invalid_dry_run_parameter_deploys_nothing(api, query):
    assert_error(api.request("PUT", f"pipeline-groups/never?wait=0&{query}", spec("never")), 400, "invalid_parameter")
    assert_error(api.request("POST", "pipeline-groups?dry_run=true", spec("never")), 400, "invalid_parameter")
    assert api.get("pipeline-groups/never").status == 404


def test_dry_run_works_without_a_leader(trio):
    survivor = next(c for c in trio.coordinators if c is not trio.wait_leader())
    for other in trio.coordinators:
        if other is not survivor:
            other.kill()
    assert (
        survivor.api.request("PUT", "pipeline-groups/g?dry_run=true", spec("g")).json["pipelines"][0]["change"] == "new"
    )


def test_viewer_cannot_guess_passwords_with_a_dry_run(keyed_cluster):
    operator, viewer = (Api(keyed_cluster.coordinators[0].url, key) for key in ("k-op", "k-view"))
    assert operator.put("pipeline-groups/g?wait=0", spec("g", source=PROGRAM_WITH_PASSWORD)).status == 201
    for password, change in ("s3cret", None), ("***", None), ("guess", "program"):
        group_spec = spec("g", source=PROGRAM_WITH_PASSWORD.replace("s3cret", password))
        assert dry_run(operator, group_spec)["pipelines"][0]["change"] == change
        seen = viewer.post("explain", group_spec).json
        assert (seen["version"], seen["changes"], seen["compares_passwords"], seen["pipelines"]) == (
            1,
            False,
            False,
            [{"name": "px", "change": None}],
        )
    edited = PROGRAM_WITH_PASSWORD.replace("s3cret", "***") + "    .where(x > 1)\n"
    assert viewer.post("explain", spec("g", source=edited)).json["pipelines"][0]["change"] == "program"
    assert [
        viewer.post("validate", {"source": edited, "against": against}).json["valid"] for against in (None, "g/px")
    ] == [False, True]
    assert_error(viewer.request("PUT", "pipeline-groups/g?dry_run=true", spec("g")), 403, "forbidden")


def test_diagnostics_do_not_leak_passwords(keyed_cluster):
    operator, viewer = (Api(keyed_cluster.coordinators[0].url, key) for key in ("k-op", "k-view"))
    keyed_cluster.add_mqtt_connector(url="mqtt://u:s3cret@127.0.0.1:9")
    cycle = (
        'connector own = mqtt(url: "mqtt://u:{}@127.0.0.1:{}")\n'
        'stream A = B.from(mq, topic: "a").where(v > 0).to(own, topic: "a")'
    )
    reported = [
        [d["code"] for d in viewer.post("validate", {"source": cycle.format(*url)}).json["diagnostics"]]
        for url in (("s3cret", 9), ("no", 9), ("no", 8))
    ]
    assert reported == [["W040"], ["W040"], []]
    assert operator.put("pipeline-groups/g?wait=0", spec("g", source=PROGRAM_WITH_PASSWORD)).status == 201
    wrong = PROGRAM_WITH_PASSWORD.replace('s3cret")', '***") $')
    for response in viewer.post("validate", {"source": wrong, "against": "g/px"}), viewer.post(
        "explain", spec("g", source=wrong)
    ):
        assert [d["column"] for d in response.json["diagnostics"]] == [wrong.index("$") + 1]
