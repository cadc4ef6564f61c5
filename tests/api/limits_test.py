"""Tests each API limit on a real coordinator, both at the limit and just above it."""
import json
import socket

import pytest

from conftest import FLAGS, SOURCE, assert_error, spec, wait_status
from tests.api.scripted_worker import ScriptedWorker
from tests.harness.cluster import Cluster
from tests.harness.process import TIMEOUT_S_MIN, wait_until

MIB = 1 << 20
CAPACITY = {"cpu_cores": 8, "pipelines_running": 0, "max_pipelines": 2000}


@pytest.fixture(scope="module")
def large_api():
    """A coordinator with one worker that has capacity for 2,000 pipelines."""
    with Cluster(coordinators=1, workers=0, broker=False, coordinator_flags=FLAGS) as cluster:
        worker = ScriptedWorker(cluster.coordinators[0], "w-1", max_pipelines=2000).join()
        wait_status(cluster.coordinators[0].api, "w-1", "ready")
        yield cluster.coordinators[0].api
        worker.close()


def padded(size):
    """Return a /validate request body of exactly `size` bytes."""
    empty = len(json.dumps({"source": SOURCE, "pad": ""}))
    body = json.dumps({"source": SOURCE, "pad": "x" * (size - empty)})
    assert len(body) == size
    return body


def test_body_size(api):
    assert api.post("validate", padded(MIB)).json["valid"] is True
    assert assert_error(api.post("validate", padded(MIB + 1)), 413, "body_too_large")["limit_bytes"] == MIB


def test_batch_body_size(large_api):
    group = large_api.post("pipeline-groups", spec("batch"))
    assert group.status == 201
    at = '{"events": []}'.ljust(16 * MIB)
    response = large_api.post("pipeline-groups/batch/inject-batch", at)
    assert response.status == 200 and response.json["events_sent"] == 0, response
    assert (
        assert_error(large_api.post("pipeline-groups/batch/inject-batch", at + " "), 413, "body_too_large")[
            "limit_bytes"
        ]
        == 16 * MIB
    )


def raw(api, head):
    """Send raw bytes. Return the HTTP status and the error code, which is None on success."""
    with socket.create_connection((api.host, api.port), timeout=TIMEOUT_S_MIN) as connection:
        connection.sendall(head)
        data = b""
        while b"\r\n\r\n" not in data:
            chunk = connection.recv(65536)
            assert chunk, data
            data += chunk
        status = int(data.split(b" ")[1])
        while status >= 400 and not data.rstrip().endswith(b"}"):
            data += connection.recv(65536)
        return status, json.loads(data.split(b"\r\n\r\n", 1)[1])["code"] if status >= 400 else None


def request(target=b"/health", headers=()):
    return b"GET " + target + b" HTTP/1.1\r\n" + b"".join(h + b"\r\n" for h in (b"Host: h", *headers)) + b"\r\n"


def test_url_length(api):
    path = b"/health?x="  # /health ignores unknown query parameters.
    assert raw(api, request(path + b"y" * (4096 - len(path)))) == (200, None)
    assert raw(api, request(path + b"y" * (4097 - len(path)))) == (414, "url_too_long")


def test_header_size(api):
    assert raw(api, request(headers=[b"a: " + b"y" * (8192 - 3)])) == (200, None)
    assert raw(api, request(headers=[b"a: " + b"y" * 8192])) == (431, "headers_too_large")


def test_total_header_size(api):
    assert raw(api, request(headers=[b"a%02d: " % n + b"y" * 990 for n in range(16)])) == (200, None)
    assert raw(api, request(headers=[b"a%02d: " % n + b"y" * 1090 for n in range(16)])) == (431, "headers_too_large")


def test_header_count(api):
    assert raw(api, request(headers=[b"a%d: y" % n for n in range(63)])) == (200, None)
    assert raw(api, request(headers=[b"a%d: y" % n for n in range(64)])) == (431, "headers_too_large")


def test_json_depth_and_node_count(api):
    def deep(levels):  # The outer object counts as one level.
        return '{"source":"stream A = B","x":' + "[" * (levels - 1) + "]" * (levels - 1) + "}"

    assert api.post("validate", deep(64)).status == 200
    assert_error(api.post("validate", deep(65)), 400, "malformed_json")

    def wide(nodes):  # The object, the source string and the array count as three nodes.
        return json.dumps({"source": "stream A = B", "x": [0] * (nodes - 3)}, separators=(",", ":"))

    assert api.post("validate", wide(100000)).status == 200
    assert_error(api.post("validate", wide(100001)), 400, "malformed_json")


def test_name_length(large_api):
    good, long = "n" * 128, "n" * 129
    assert large_api.post("pipeline-groups", spec(good, (good,))).status == 201
    assert_error(large_api.post("pipeline-groups", spec(long)), 422, "invalid_spec")
    assert_error(large_api.post("pipeline-groups", spec("g", (long,))), 422, "invalid_spec")
    assert large_api.post("connectors", {"name": "c" * 64, "connector_type": "console"}).status == 201
    assert_error(
        large_api.post("connectors", {"name": "c" * 65, "connector_type": "console"}), 400, "connector_validation"
    )
    body = {
        "worker_id": good,
        "address": "http://10.0.0.7:9000",
        "api_key": "",
        "capacity": dict(CAPACITY, max_pipelines=0),
    }
    assert large_api.post("workers/register", body).status == 201
    assert_error(large_api.post("workers/register", dict(body, worker_id=long)), 400, "invalid_request")
    for bad in ("", ".a", "a/b", "a b", "ä"):
        assert_error(large_api.post("pipeline-groups", spec(bad)), 422, "invalid_spec")
    assert large_api.delete(f"workers/{good}?force=true").json == {"deleted": True}


def test_source_size(large_api):
    filled = SOURCE + "#" * (65536 - len(SOURCE) - 1) + "\n"
    body = spec("long")
    body["pipelines"][0]["source"] = filled
    assert len(filled) == 65536 and large_api.post("pipeline-groups", body).status == 201
    body = spec("longer")
    body["pipelines"][0]["source"] = filled + "\n"
    assert_error(large_api.post("pipeline-groups", body), 422, "invalid_spec")


def test_pipelines_per_group(large_api):
    assert (
        large_api.post("pipeline-groups", spec("full", [f"p{n}" for n in range(1000)])).json["pipeline_count"] == 1000
    )
    assert_error(large_api.post("pipeline-groups", spec("over", [f"p{n}" for n in range(1001)])), 422, "invalid_spec")
    assert large_api.delete("pipeline-groups/full").status == 200


def test_routes_per_group(large_api):
    route = {"from_pipeline": "_external", "to_pipeline": "px", "event_types": ["A"]}
    assert large_api.post("pipeline-groups", dict(spec("routed"), routes=[route] * 1000)).status == 201
    assert_error(large_api.post("pipeline-groups", dict(spec("routes"), routes=[route] * 1001)), 422, "invalid_spec")


def test_replicas_per_pipeline(large_api):
    assert len(large_api.post("pipeline-groups", spec("many", replicas=64)).json["placements"]) == 64
    assert_error(large_api.post("pipeline-groups", spec("more", replicas=65)), 422, "invalid_spec")


def test_connector_parameter_length(api):
    for length, status in ((4096, 201), (4097, 400)):
        response = api.post(
            "connectors",
            {"name": f"length{length}", "connector_type": "mqtt", "params": {"host": "h", "password": "p" * length}},
        )
        assert response.status == status, response


def test_labels_per_worker(api):
    body = {"worker_id": "w-labels", "address": "http://10.0.0.7:9000", "api_key": "", "capacity": CAPACITY}
    assert api.post("workers/register", dict(body, labels={f"l{n}": "x" for n in range(32)})).status == 201
    assert_error(
        api.post("workers/register", dict(body, labels={f"l{n}": "x" for n in range(33)})), 400, "invalid_request"
    )


def test_connector_count(fresh_cluster):
    api = fresh_cluster.coordinators[0].api
    assert {api.post("connectors", {"name": f"c{n}", "connector_type": "console"}).status for n in range(1000)} == {201}
    assert_error(api.post("connectors", {"name": "c1000", "connector_type": "console"}), 503, "overloaded")
    assert api.get("connectors").json["total"] == 1000
    assert api.post("connectors", {"name": "c7", "connector_type": "console"}).status == 200
    assert api.delete("connectors/c7").status == 200
    assert api.post("connectors", {"name": "c1000", "connector_type": "console"}).status == 201


def test_worker_count(fresh_cluster):
    api = fresh_cluster.coordinators[0].api
    body = {"address": "http://10.0.0.7:9000", "api_key": "", "capacity": CAPACITY}
    assert {api.post("workers/register", dict(body, worker_id=f"w{n}")).status for n in range(1000)} == {201}
    assert_error(api.post("workers/register", dict(body, worker_id="w1000")), 503, "overloaded")
    assert api.post("workers/register", dict(body, worker_id="w7")).status == 201
    assert api.get("workers").json["total"] == 1000


def test_versions_per_group(large_api):
    for n in range(22):
        body = spec("versioned")
        body["pipelines"][0]["source"] = f"stream Hot = Reading.where(temperature > {n}.5)\n"
        assert large_api.put("pipeline-groups/versioned", body).json["version"] == n + 1
    versions = [v["version"] for v in large_api.get("pipeline-groups/versioned/history").json["versions"]]
    assert versions == list(range(22, 2, -1))


def test_websocket_message_size(shared_cluster):
    coordinator = shared_cluster.coordinators[0]
    worker = ScriptedWorker(coordinator, "w-size", auto=False).connect()
    empty = len(json.dumps({"type": "Tomorrow", "pad": ""}))
    worker.send({"type": "Tomorrow", "pad": "x" * (MIB - empty)})
    worker.send({"type": "Heartbeat", "events_processed": 0, "pipelines_running": 0})
    worker.wait("HeartbeatAck")
    worker.send({"type": "Tomorrow", "pad": "x" * (MIB - empty + 1)})
    assert worker.wait_closed() == 1009


def test_connections_per_address(fresh_cluster):
    api = fresh_cluster.coordinators[0].api
    connections = []
    try:
        for _ in range(256 - 1):  # The API client already uses one connection.
            connections.append(socket.create_connection((api.host, api.port), timeout=TIMEOUT_S_MIN))
        assert raw(api, b"") == (503, "overloaded")
    finally:
        for connection in connections:
            connection.close()
    wait_until(lambda: raw(api, request()) == (200, None), 5, "the server to accept connections again")
