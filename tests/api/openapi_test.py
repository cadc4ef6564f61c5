"""Tests the OpenAPI documents.

tests/harness/contract.py validates the responses in all API tests against these documents. This file adds the responses
that no other test produces."""
import json

import pytest

from conftest import FLAGS, spec
from tests.harness.cluster import Cluster
from tests.harness.process import ROOT, free_port


@pytest.fixture(scope="module")
def cluster():
    with Cluster(coordinators=1, workers=1, broker=False, coordinator_flags=FLAGS) as running:
        yield running


def test_coordinator_and_worker_serve_their_openapi_documents(cluster):
    for role, api in (("coordinator", cluster.api()), ("worker", cluster.workers[0].api)):
        response = api.get("/api/v1/openapi.json")
        assert response.status == 200 and response.headers["content-type"] == "application/json"
        assert response.json == json.loads((ROOT / role / "api/openapi.json").read_text())
        assert response.json["info"]["version"] == api.get("/health").json["version"]


def test_pipeline_trace_and_checkpoint_responses(cluster):
    api = cluster.api()
    assert api.post("pipeline-groups", spec("grp")).json["status"] == "running"
    pipeline_id = api.get("pipelines/grp/px").json["pipeline_id"]
    trace = cluster.workers[0].api.get(f"{pipeline_id}/trace").json
    assert trace["worker_id"] == "w1" and trace["inputs"] == []
    assert api.get("pipelines/grp/px/trace?for=1").body.endswith(b'event: end\ndata: {"why":"time"}\n\n')
    assert api.post("pipelines/grp/px/checkpoint").json["pipeline_id"] == pipeline_id


def test_spare_member_is_added_promoted_and_removed(cluster):
    api = cluster.api()
    added = api.post("members", {"address": f"http://127.0.0.1:{free_port()}", "spare": True})
    assert added.status == 202 and [m["node_id"] for m in added.json["members"]] == [1, 2]
    assert api.post("members/2/promote").json["node_id"] == 2
    assert api.delete("members/2").json == {"removed": True}
