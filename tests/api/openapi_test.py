"""Tests the OpenAPI documents.

tests/harness/contract.py validates the responses in all API tests against these documents. This file adds the responses
that no other test produces."""
import json
import re
from types import SimpleNamespace

import jsonschema
import pytest

from conftest import FLAGS, spec
from tests.harness import contract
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
        assert response.json == json.loads((ROOT / f"docs/reference/api/{role}.openapi.json").read_text())
        assert response.json["info"]["version"] == api.get("/health").json["version"]


def objects_in(value, path=""):
    if isinstance(value, dict):
        yield path, value
    if isinstance(value, (dict, list)):
        for key, inner in value.items() if isinstance(value, dict) else enumerate(value):
            yield from objects_in(inner, f"{path}/{key}")


def types_of(schema):
    named = schema.get("type", [])
    return set([named] if isinstance(named, str) else named if isinstance(named, list) else []) - {"null"}


def generator_faults(document):
    """Yields the constructs from which the usual generators for Go, Java or TypeScript make a broken client."""
    components = document["components"]
    names = [re.sub(r"[\W_]", "", name).lower() for name in [*components["schemas"], *components["parameters"]]]
    yield from (f"{name}: two components get the same type name" for name in set(names) if names.count(name) > 1)
    for name, parameter in components["parameters"].items():
        if "$ref" not in parameter["schema"] and len(types_of(parameter["schema"])) != 1:
            yield f"{name}: a parameter needs a single type"
    for path, node in objects_in(document):
        if "/x-any-of/" in path:  # Generators ignore extensions.
            continue
        types = types_of(node)
        alternatives = [item for item in node.get("anyOf", []) if item != {"type": "null"}]
        if len(types) > 1 or len(alternatives) > 1:
            yield f"{path}: the only alternative that all clients support is null"
        if types == {"object"} and "additionalProperties" not in node:
            yield f"{path}: an object needs additionalProperties"
        if types in ({"integer"}, {"number"}) and "format" not in node:
            yield f"{path}: a number needs a format, or clients use 32 bits"
        if "$ref" in node and "properties" in node:
            yield f"{path}: properties next to $ref replace the referenced schema"
        if re.search(r"/content/(application|text|\*)/[^/]+$", path) and "schema" not in node:
            yield f"{path}: a body needs a schema, or clients discard it"
        values = node.get("enum", node.get("x-extensible-enum", []))
        if types == {"string"} and any(value is not None and not isinstance(value, str) for value in values):
            yield f"{path}: the values of an enum contradict its type"
        if "operationId" in node:
            contents = [response["content"] for status, response in node["responses"].items() if status[0] == "2"]
            bodies = [media["schema"] for content in contents for media in content.values()]
            if any(body != bodies[0] for body in bodies):
                yield f"{path}: all 2xx responses need the same schema, because clients decode only one"


def test_documents_suit_client_generators(cluster):
    for api in (cluster.api(), cluster.workers[0].api):
        assert list(generator_faults(api.get("/api/v1/openapi.json").json)) == []


def test_a_request_schema_stays_closed_if_responses_use_it_too(cluster):
    """TypeScript clients would otherwise also send each field in camel case, which the API rejects."""
    schemas = cluster.api().get("/api/v1/openapi.json").json["components"]["schemas"]
    for name in ("Event", "Spec", "SpecPipeline", "Route"):
        assert [schemas[name + suffix]["additionalProperties"] for suffix in ("", "Response")] == [False, True]


def test_examples_match_their_schemas():
    resolver = contract.contract("coordinator").resolver
    examples = [media for _, media in objects_in(resolver.referrer) if "example" in media]
    assert examples
    for media in examples:
        jsonschema.Draft202012Validator(media["schema"], resolver=resolver).validate(media["example"])


@pytest.mark.parametrize("addition", [{"new_field": 1}, {"status": "new_value"}], ids=["field", "enum_value"])
def test_an_addition_suits_clients_but_fails_the_contract_test(cluster, addition):
    document, response = cluster.api().get("/api/v1/openapi.json").json, cluster.api().get("workers")
    body = {**response.json, "workers": [{**response.json["workers"][0], **addition}]}
    served = document["paths"]["/api/v1/cluster/workers"]["get"]["responses"]["200"]["content"]["application/json"]
    jsonschema.Draft202012Validator(served["schema"], resolver=jsonschema.RefResolver("", document)).validate(body)
    changed = SimpleNamespace(status=200, headers=response.headers, body=json.dumps(body).encode(), json=body)
    with pytest.raises(AssertionError, match="new_"):
        contract.check("GET", "/api/v1/cluster/workers", changed)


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
