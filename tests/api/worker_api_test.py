"""Tests the REST API of a real worker."""
import functools
import http.client
import json
import re

import pytest

from conftest import SOURCE, assert_error, unique, without_sanitizers
from tests.harness.cluster import Cluster
from tests.harness.http import Api
from tests.harness.process import TIMEOUT_S_MIN, wait_until

HOT = {"event_type": "Reading", "fields": {"temperature": 60.5, "n": 1}}
COOL = {"event_type": "Reading", "fields": {"temperature": 20}}
UNKNOWN_ID = "77ab10c2-0000-4000-8000-000000000000"


def one_worker(*flags, **options):
    return Cluster(coordinators=1, workers=1, broker=False, worker_flags=flags, **options)


@pytest.fixture(scope="module")
def managed():
    with one_worker() as running:
        yield running


@pytest.fixture(scope="module")
def worker_api(managed):
    return managed.workers[0].api


def deploy(cluster, source=SOURCE):
    """Deploys a program as a new group, and returns its pipeline id."""
    return cluster.deploy(unique("g"), {"p": source}).json["placements"][0]["pipeline_id"]


@pytest.fixture
def create(managed):
    return functools.partial(deploy, managed)


def delete(cluster, pipeline_id):
    group = cluster.workers[0].api.get(pipeline_id).json["group"]
    assert cluster.api().delete(f"pipeline-groups/{group}").status == 200


def test_get_shows_a_pipeline_until_it_is_deleted(managed, worker_api, create):
    pipeline_id = create()
    response = worker_api.get(pipeline_id)
    shown = response.json
    assert response.headers["x-perun-node"] == "w1" and shown.pop("uptime_secs") >= 0 and shown.pop("group")
    assert shown == {"id": pipeline_id, "name": "p", "status": "running", "source": SOURCE, "epoch": 1, "error": None}
    delete(managed, pipeline_id)
    assert_error(wait_until(lambda: (r := worker_api.get(pipeline_id)).status != 200 and r), 404, "pipeline_not_found")


def test_pipeline_list_is_paginated(worker_api, create):
    create()
    response = worker_api.get("/api/v1/pipelines?limit=1").json
    assert len(response["pipelines"]) == 1 and response["pagination"] == {
        "total": response["total"],
        "limit": 1,
        "offset": 0,
        "has_more": response["total"] > 1,
    }
    for bad in ("limit=0", "limit=1001", "offset=-1", "limit=x"):
        assert_error(worker_api.get(f"/api/v1/pipelines?{bad}"), 400, "invalid_parameter")


def test_events_one_by_one_and_in_batches_are_counted(worker_api, create):
    pipeline_id = create()
    # The filter outputs the event unchanged.
    assert worker_api.post(f"{pipeline_id}/events", HOT).json == {"accepted": True, "output_events": [HOT]}
    assert worker_api.post(f"{pipeline_id}/events", COOL).json == {"accepted": True, "output_events": []}
    batch = worker_api.post(f"{pipeline_id}/events-batch", {"events": [HOT, COOL, {"fields": {}}, HOT]}).json
    assert batch.pop("processing_time_us") >= 0
    assert batch == {"accepted": 3, "output_events": [{"event_type": "Reading", **HOT["fields"]}] * 2}
    assert worker_api.post(f"{pipeline_id}/events-batch", {"events": []}).json["accepted"] == 0
    numbers = worker_api.get(f"{pipeline_id}/metrics").json
    operators = [(o["operator"], o["position"], o["events_in"], o["events_out"]) for o in numbers.pop("operators")]
    assert numbers == {
        "pipeline_id": pipeline_id,
        "events_processed": 5,
        "output_events_emitted": 3,
        "events_filtered": 2,
        "events_late": 0,
        "errors": 0,
        "dead_lettered": 0,
        "operators_total": len(operators),
    }
    assert operators[-1] == ("where", 1, 5, 3)
    ready = worker_api.get("/ready").json
    assert (
        ready["status"] == "ready"
        and ready["engine_loaded"] is True
        and ready["events_processed"] >= 5
        and ready["streams_count"] >= 1
    )


def test_only_a_stateful_pipeline_recognizes_a_retry(worker_api, create):
    counter, stateless = create("stream S = Reading.aggregate(n: count())"), create()

    def post(path, body, key):
        return worker_api.post(path, body, headers={"idempotency-key": key})

    first, retry = (post(f"{counter}/events", HOT, "a") for _ in range(2))
    assert retry.body == first.body and retry.headers["idempotency-replayed"] == "true"
    for _ in range(2):
        outputs = post(f"{counter}/events-batch", {"events": [HOT, COOL]}, "b").json["output_events"]
        assert [output["n"] for output in outputs] == [2, 3]
        assert "idempotency-replayed" not in post(f"{stateless}/events", HOT, "a").headers
    assert_error(post(f"{counter}/events", COOL, "a"), 409, "idempotency_mismatch")
    assert_error(post(f"{counter}/events", COOL, "a b"), 400, "invalid_parameter")
    assert [worker_api.get(f"{name}/metrics").json["events_processed"] for name in (counter, stateless)] == [3, 2]


def test_events_that_match_no_stream_are_not_accepted(worker_api, create):
    pipeline_id = create()
    assert worker_api.post(f"{pipeline_id}/events", {"event_type": "Raeding"}).json == {
        "accepted": False,
        "reason": "no stream consumes events of this type",
        "output_events": [],
    }
    assert (
        worker_api.post(f"{pipeline_id}/events-batch", {"events": [HOT, {"event_type": "Raeding"}]}).json["accepted"]
        == 1
    )


@pytest.mark.parametrize(
    "body", [{}, {"event_type": 7}, {"event_type": ""}, {"event_type": "A", "fields": []}, [], {**HOT, "timestamp": 1}]
)
def test_bad_events(worker_api, create, body):
    pipeline_id = create()
    assert_error(worker_api.post(f"{pipeline_id}/events-batch", {"events": [HOT], "event": 1}), 400, "invalid_request")
    assert_error(worker_api.post(f"{pipeline_id}/events", body), 400, "invalid_request")
    assert_error(worker_api.post(f"{pipeline_id}/events-batch", {"events": 7}), 400, "invalid_request")
    assert worker_api.get(f"{pipeline_id}/metrics").json["events_processed"] == 0


@pytest.mark.parametrize(
    "method, path, body",
    [
        ("GET", "", None),
        ("POST", "/events", HOT),
        ("POST", "/events-batch", {"events": []}),
        ("GET", "/export?export=1", None),
        ("POST", "/restore", {"checkpoint": {}}),
        ("GET", "/metrics", None),
        ("GET", "/logs", None),
    ],
)
def test_unknown_pipeline_returns_404(worker_api, method, path, body):
    assert_error(worker_api.request(method, UNKNOWN_ID + path, body), 404, "pipeline_not_found")


def test_paths_and_methods(worker_api):
    assert_error(worker_api.get("/api/v1/cluster/workers"), 404, "not_found")
    response = worker_api.put("/api/v1/pipelines", {})
    assert_error(response, 405, "method_not_allowed")
    assert set(response.headers["allow"].split(", ")) == {"GET", "HEAD", "OPTIONS"}
    assert_error(
        worker_api.post(f"{UNKNOWN_ID}/events", "{}", headers={"content-type": "text/plain"}),
        415,
        "unsupported_media_type",
    )
    assert worker_api.request("HEAD", "/health").body == b""
    assert worker_api.request("OPTIONS", "/api/v1/pipelines").status == 204


def test_logs_route_streams_outputs(worker_api, create, managed):
    pipeline_id = create()
    connection = http.client.HTTPConnection(worker_api.host, worker_api.port, timeout=TIMEOUT_S_MIN)
    connection.request("GET", f"/api/v1/pipelines/{pipeline_id}/logs")
    response = connection.getresponse()
    assert response.status == 200 and response.getheader("content-type") == "text/event-stream"
    worker_api.post(f"{pipeline_id}/events", COOL)
    worker_api.post(f"{pipeline_id}/events", HOT)
    line = response.readline().decode()
    assert line.startswith("data: ")
    message = json.loads(line[6:])
    assert re.match(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z$", message.pop("timestamp"))
    assert message == {"event_type": "Reading", "data": HOT["fields"]}
    assert response.readline() == b"\n"
    delete(managed, pipeline_id)
    assert response.readline() == b"event: error\n"
    assert set(json.loads(response.readline().decode()[6:])) == {"message"}
    connection.close()


@without_sanitizers
def test_slow_log_client_is_told_how_many_outputs_it_missed(worker_api, create, managed):
    pipeline_id, batches, event = create(), 40, {**HOT, "fields": {**HOT["fields"], "text": "x" * 1000}}
    connection = http.client.HTTPConnection(worker_api.host, worker_api.port, timeout=TIMEOUT_S_MIN)
    connection.request("GET", f"/api/v1/pipelines/{pipeline_id}/logs")
    response = connection.getresponse()
    for _ in range(batches):
        assert worker_api.post(f"{pipeline_id}/events-batch", {"events": [event] * 500}).status == 200
    received = skipped = 0
    while received + skipped < batches * 500:
        line = response.readline()
        assert line not in (b"", b":\n"), f"the stream is idle after {received} outputs and {skipped} skipped ones"
        received += line.startswith(b'data: {"event_type"')
        skipped += sum(map(int, re.findall(rb"skipped (\d+) events", line)))
    assert skipped > 0 and received + skipped == batches * 500
    delete(managed, pipeline_id)
    assert response.read().split() == b'event: error data: {"message":"the pipeline stopped"}'.split()
    connection.close()


def test_stream_count_is_limited(worker_api, create):
    pipeline_id = create()

    def open_stream():
        connection = http.client.HTTPConnection(worker_api.host, worker_api.port, timeout=TIMEOUT_S_MIN)
        connection.request("GET", f"/api/v1/pipelines/{pipeline_id}/logs")
        return connection, connection.getresponse()

    streams = [open_stream() for _ in range(64)]
    assert {response.status for _, response in streams} == {200}
    assert_error(worker_api.get(f"{pipeline_id}/logs"), 503, "overloaded")
    for connection, response in streams:
        response.close()
        connection.close()
    wait_until(lambda: open_stream()[1].status == 200, what="a free stream")


def test_health(managed, worker_api):
    health = worker_api.get("/health").json
    assert health.pop("uptime_seconds") >= 0 and isinstance(health.pop("version"), str)
    assert list(health.pop("host")) == ["time_ms", "client_certificates", "journals_aside"]
    assert health == {"status": "healthy", "worker_id": "w1", "coordinator": managed.peer_urls[0], "transport": "ws"}
    assert worker_api.get("/ready").status == 200 and worker_api.get("/readyz").status == 200
    alive = worker_api.get("/livez").json
    assert (alive["status"], alive["role"], alive["checks"][0]["name"]) == ("ok", "worker", "event_loop")
    assert [c["name"] for c in worker_api.get("/readyz").json["checks"]] == [
        "coordinator",
        "desired",
        "stopping",
        "data_threads",
    ]


def test_a_worker_that_finds_no_coordinator_is_alive_but_not_ready():
    with one_worker() as cluster:
        disconnected = cluster.workers[0]
        cluster.coordinators[0].kill()
        disconnected.kill()
        disconnected.start().wait_responding("/health")
        response = disconnected.api.get("/ready")
        assert response.status == 503
        assert response.json == {
            "status": "not_ready",
            "engine_loaded": False,
            "reason": "Not connected to a coordinator",
        }
        response = disconnected.api.get("/readyz")
        assert response.status == 503 and response.json["status"] == "not_ready"
        assert [(c["name"], c["ok"]) for c in response.json["checks"]] == [
            ("coordinator", False),
            ("desired", False),
            ("stopping", True),
            ("data_threads", True),
        ]
        assert (
            disconnected.api.get("/livez").status == 200 and disconnected.api.get("/health").json["transport"] == "none"
        )


def test_api_key_is_required_except_for_probes_and_metrics():
    with one_worker(key="k") as cluster:
        worker = cluster.workers[0]
        for wrong in (None, "", "K", "kk"):
            response = Api(worker.api.url, wrong).get("/api/v1/pipelines")
            assert_error(response, 401, "invalid_api_key")
            assert "x-api-key header" in response.json["error"]
            assert_error(
                Api(worker.api.url, wrong).post(f"/api/v1/pipelines/{UNKNOWN_ID}/events", HOT),
                401,
                "invalid_api_key",
            )
        for path in ("/health", "/ready", "/livez", "/readyz", "/metrics"):
            assert Api(worker.api.url, None).get(path).status == 200
        assert worker.api.get("/api/v1/pipelines").json["total"] == 0


def test_rate_limit_applies_only_to_injection():
    with one_worker("--rate-limit", "1") as cluster:
        worker, pipeline_id = cluster.workers[0], deploy(cluster)
        responses = [worker.api.post(f"{pipeline_id}/events", COOL) for _ in range(30)]
        assert [a.status for a in responses[:2]] == [200] * 2 and {a.status for a in responses} == {200, 429}
        limited = next(a for a in responses if a.status == 429)
        assert (
            assert_error(limited, 429, "rate_limited")["retry_after_seconds"]
            == int(limited.headers["retry-after"])
            == 1
        )
        assert all(worker.api.get(pipeline_id).status == 200 for _ in range(30))
