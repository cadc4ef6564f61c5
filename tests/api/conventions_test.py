"""Tests the conventions that all routes share for headers, errors, request bodies and pagination."""
import gzip
import json
import re

import pytest

from conftest import assert_error, spec, unique

UUID = re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-4[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}$")
LISTS = {
    "workers": "workers",
    "pipeline-groups": "pipeline_groups",
    "connectors": "connectors",
    "migrations": "migrations",
}


def test_every_response_has_request_id_node_leader_and_index_headers(api):
    for path in ("/health", "/nowhere", "workers", "workers/none"):
        headers = api.get(path).headers
        assert UUID.match(headers["x-request-id"])
        assert headers["x-perun-node"] == "1" and headers["x-perun-leader"] == "1"
        assert int(headers["x-perun-index"]) > 0


def test_a_good_request_id_is_echoed_and_a_bad_one_replaced(api):
    assert api.get("workers", headers={"x-request-id": "a.B_c-9"}).headers["x-request-id"] == "a.B_c-9"
    assert api.get("workers", headers={"x-request-id": "x" * 128}).headers["x-request-id"] == "x" * 128
    for bad in ("x" * 129, "a b", "a/b"):
        assert UUID.match(api.get("workers", headers={"x-request-id": bad}).headers["x-request-id"])


def test_write_response_carries_a_newer_log_index(api):
    before = int(api.get("/health").headers["x-perun-index"])
    response = api.post("connectors", {"name": "indexed", "connector_type": "console"})
    assert response.status == 201 and int(response.headers["x-perun-index"]) > before


def test_unknown_paths_and_methods(api):
    assert_error(api.get("/nowhere"), 404, "not_found")
    assert_error(api.get("/api/v1/cluster"), 404, "not_found")
    assert_error(api.get("/raft/vote"), 404, "not_found")
    response = api.delete("topology")
    assert_error(response, 405, "method_not_allowed")
    assert response.headers["allow"] == "GET, HEAD, OPTIONS"
    response = api.put("pipeline-groups/x/inject", {})
    assert_error(response, 405, "method_not_allowed")
    assert "POST" in response.headers["allow"]


def test_invalid_membership_changes_are_rejected(api):
    assert_error(api.post("members", {"node_id": 17, "address": "http://c4:9100"}), 400, "invalid_request")
    assert_error(api.post("members", {"address": "c4"}), 400, "invalid_request")
    assert_error(api.delete("members/9"), 404, "member_not_found")
    assert_error(api.delete("members/1?force=true"), 409, "quorum_at_risk")


def test_head_is_get_without_a_body(api):
    response = api.request("HEAD", "/health")
    assert response.status == 200 and response.body == b"" and int(response.headers["content-length"]) > 0


@pytest.mark.parametrize(
    "body, code",
    [
        (b"", "malformed_json"),
        (b"{", "malformed_json"),
        (b'{"a":1,"a":2}', "malformed_json"),
        (b"\xff", "malformed_json"),
        (b"[]", "invalid_request"),
        (b"null", "invalid_request"),
        (b"{}", "invalid_request"),
        (b"{} x", "malformed_json"),
        (b'{"name":7,"pipelines":[]}', "invalid_request"),
        (("[" * 65 + "]" * 65).encode(), "malformed_json"),
        (('{"name":"x","pipelines":' + "[" * 64 + "]" * 64 + "}").encode(), "malformed_json"),
        (json.dumps({"a": [0] * 100001}).encode(), "malformed_json"),
    ],
)
def test_bad_bodies(api, body, code):
    groups = api.get("pipeline-groups").json["total"]
    assert_error(api.post("pipeline-groups", body), 400, code)
    assert api.get("pipeline-groups").json["total"] == groups


def test_content_types(api):
    source = '{"source":"stream A = B"}'
    assert_error(api.post("validate", source, headers={"content-type": "text/plain"}), 415, "unsupported_media_type")
    for good in ("application/json", "application/json; charset=utf-8", "Application/JSON"):
        assert api.post("validate", source, headers={"content-type": good}).status == 200


def test_oversized_body_url_and_headers_are_rejected(api):
    response = api.post("validate", json.dumps({"source": "x" * (1 << 20)}))
    assert assert_error(response, 413, "body_too_large")["limit_bytes"] == 1 << 20
    assert_error(api.get("workers?x=" + "y" * 5000), 414, "url_too_long")
    assert_error(api.get("workers", headers={"x-long": "y" * 9000}), 431, "headers_too_large")
    assert api.get("/health").status == 200


def test_unknown_fields_are_rejected_only_in_stored_objects(api):
    assert_error(api.post("pipeline-groups", dict(spec("odd"), colour="red")), 422, "invalid_spec")
    assert_error(
        api.post("connectors", {"name": "odd", "connector_type": "console", "colour": 1}), 400, "connector_validation"
    )
    assert api.post("validate", {"source": "stream A = B", "colour": 1}).json["valid"]


@pytest.mark.parametrize("path", LISTS)
def test_pagination_parameters(api, path):
    response = api.get(path).json
    assert isinstance(response[LISTS[path]], list)
    assert response["pagination"] == {
        "total": response["total"],
        "limit": 50,
        "offset": 0,
        "has_more": response["total"] > 50,
    }
    page = api.get(f"{path}?limit=1000&offset=7").json["pagination"]
    assert (page["limit"], page["offset"], page["has_more"]) == (1000, 7, False)
    for bad in ("limit=0", "limit=1001", "limit=x", "limit=-1", "limit=", "offset=-1", "offset=x"):
        assert_error(api.get(f"{path}?{bad}"), 400, "invalid_parameter")


def test_pages_are_in_order_and_complete(fresh_cluster):
    api = fresh_cluster.coordinators[0].api
    names = [f"c{n}" for n in (3, 1, 5, 2, 4)]
    for name in names:
        assert api.post("connectors", {"name": name, "connector_type": "console"}).status == 201
    seen = []
    for offset in range(0, 6, 2):
        response = api.get(f"connectors?limit=2&offset={offset}").json
        seen += [c["name"] for c in response["connectors"]]
        assert response["pagination"]["has_more"] == (offset + 2 < 5)
    assert seen == sorted(names)


def test_large_responses_are_compressed_if_the_client_accepts_gzip(fresh_cluster):
    api = fresh_cluster.coordinators[0].api
    for n in range(20):
        assert api.post("connectors", {"name": f"c{n}", "connector_type": "console"}).status == 201
    plain, compressed, short = (
        api.get("connectors"),
        api.get("connectors", headers={"accept-encoding": "deflate, gzip"}),
        api.get("connectors/c1"),
    )
    assert (
        "content-encoding" not in plain.headers
        and compressed.headers["content-encoding"] == "gzip"
        and "content-encoding" not in short.headers
    )
    assert len(compressed.body) < len(plain.body) / 4 and gzip.decompress(compressed.body) == plain.body


def test_page_of_large_objects_is_shortened_and_reports_its_limit(fresh_cluster):
    api = fresh_cluster.coordinators[0].api
    source = "stream A = B\n# " + "x" * 60000
    names = [f"g{n}" for n in range(12)]
    for name in names:
        assert (
            api.put(f"pipeline-groups/{name}?wait=0", spec(name, [f"p{n}" for n in range(16)], source=source)).status
            == 201
        )
    seen, offset = [], 0
    while offset < len(names):
        response = api.get(f"pipeline-groups?limit=1000&offset={offset}")
        page = response.json["pagination"]
        assert 1 <= len(response.json["pipeline_groups"]) <= page["limit"] and len(response.body) < 10 << 20
        seen += [group["name"] for group in response.json["pipeline_groups"]]
        offset += page["limit"]
        assert page["has_more"] == (offset < len(names))
    assert sorted(seen) == sorted(names) and offset > 1000


def test_consistency_parameter_is_validated(api):
    assert api.get("workers?consistency=strong").status == 200
    assert_error(api.get("workers?consistency=weak"), 400, "invalid_parameter")


def test_encoded_paths(api):
    assert_error(api.get("workers/%2e%2e%2fx"), 404, "not_found")
    assert_error(api.get("workers/none%20such"), 404, "worker_not_found")


def test_wait_parameter_is_validated(api):
    for bad in ("x", "-1", "10", "9.1"):
        assert_error(api.post(f"pipeline-groups?wait={bad}", spec(unique("g"))), 400, "invalid_parameter")


@pytest.mark.parametrize(
    "path, why",
    [
        ("events?sinc=5", "sinc is not a query parameter of this route (did you mean `since`?)"),
        ("workers?limit=5&stauts=dead", "stauts is not a query parameter of this route (did you mean `status`?)"),
        ("events?kinds=x", "kinds is not a query parameter of this route (did you mean `kind`?)"),
        (
            "topology?consistensy=strong",
            "consistensy is not a query parameter of this route (did you mean `consistency`?)",
        ),
        ("members?=1", " is not a query parameter of this route"),
    ],
)
def test_unknown_query_parameter_is_rejected_with_a_suggestion(api, path, why):
    response = api.get(path)
    assert (response.status, response.json["code"], response.json["error"]) == (400, "invalid_parameter", why)


def test_probe_parameters_and_empty_query_pairs_are_ignored(api):
    assert (
        api.get("/health?t=1").status == 200
        and api.get("/metrics?t=1").status == 200
        and api.get("workers?&limit=5&").status == 200
    )


def test_errors_echo_no_control_characters(api):
    sent = "a%1B%5B2J%07%7F%C2%9B%E2%80%AE%C3%A9z"
    for response in api.get(f"pipeline-groups/{sent}"), api.get(f"workers/{sent}"), api.get(f"workers?{sent}=1"):
        assert r"a\u001b[2J\u0007\u007f\u009b\u202eéz" in response.json["error"], response
    assert r"a\u001bz" in api.post("pipeline-groups", {"a\x1bz": 1}).json["error"]
    diagnostics = api.post("validate", {"source": 'import "a\x1b\x9b\u202ez"\nstream A = B.to(x\x9b)'}).json[
        "diagnostics"
    ]
    assert diagnostics and all((d["message"] + d.get("hint", "")).isprintable() for d in diagnostics), diagnostics
