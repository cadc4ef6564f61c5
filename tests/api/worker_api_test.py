"""Tests the REST API of a real worker, both standalone and managed by a coordinator."""
import http.client
import json
import re

import pytest

from conftest import SOURCE, assert_error, unique
from tests.harness.cluster import Cluster, binary
from tests.harness.http import Api
from tests.harness.process import TIMEOUT_S_MIN, Process, free_port, wait_until

OTHER = "stream Cold = Reading.where(temperature < 5.0)\n"
HOT = {"event_type": "Reading", "fields": {"temperature": 60.5, "n": 1}}
COOL = {"event_type": "Reading", "fields": {"temperature": 20}}
UNKNOWN_ID = "77ab10c2-0000-4000-8000-000000000000"


class Standalone:
    """A worker without coordinators."""

    def __init__(self, directory, *flags, key=None):
        self.port = free_port()
        argv = [binary(), "server", "--port", self.port, "--worker-id", "w-alone", "--workdir", directory, *flags]
        self.process = Process("w-alone", argv + (["--api-key", key] if key else []), directory)
        self.api = Api(f"http://127.0.0.1:{self.port}", key, prefix="/api/v1/pipelines/")

    def __enter__(self):
        self.process.start()
        wait_until(lambda: self.api.get("/health").status == 200, 10, "/health of the worker")
        return self

    def __exit__(self, *_):
        self.process.stop()


@pytest.fixture(scope="module")
def worker(tmp_path_factory):
    with Standalone(tmp_path_factory.mktemp("worker")) as running:
        yield running


@pytest.fixture(scope="module")
def worker_api(worker):
    return worker.api


@pytest.fixture(scope="module")
def managed():
    with Cluster(coordinators=1, workers=1, broker=False) as running:
        yield running


def create(worker_api, source=SOURCE):
    response = worker_api.post("/api/v1/pipelines", {"name": unique("p"), "source": source})
    assert response.status == 201, response
    return response.json["id"]


def test_create_repeat_conflict_get_reload_delete(worker_api):
    response = worker_api.post("/api/v1/pipelines", {"name": "px", "source": SOURCE})
    pipeline_id = response.json["id"]
    assert response.status == 201 and response.json == {"id": pipeline_id, "name": "px", "status": "running"}
    assert (
        response.headers["location"] == f"/api/v1/pipelines/{pipeline_id}"
        and response.headers["x-perun-node"] == "w-alone"
    )
    again = worker_api.post("/api/v1/pipelines", {"name": "px", "source": SOURCE})
    assert again.status == 200 and again.json == response.json
    assert_error(worker_api.post("/api/v1/pipelines", {"name": "px", "source": OTHER}), 409, "pipeline_exists")
    shown = worker_api.get(pipeline_id).json
    assert shown.pop("uptime_secs") >= 0
    assert shown == {
        "id": pipeline_id,
        "name": "px",
        "status": "running",
        "source": SOURCE,
        "group": "",
        "epoch": 1,
        "error": None,
    }
    assert worker_api.post(f"{pipeline_id}/reload", {"source": OTHER}).json == {"reloaded": True}
    wait_until(
        lambda: (worker_api.get(pipeline_id).json["source"], worker_api.get(pipeline_id).json["status"])
        == (OTHER, "running"),
        5,
        "the new program",
    )
    assert worker_api.delete(pipeline_id).json == {"deleted": True}
    assert_error(worker_api.get(pipeline_id), 404, "pipeline_not_found")
    assert_error(worker_api.delete(pipeline_id), 404, "pipeline_not_found")


@pytest.mark.parametrize(
    "body, status, code",
    [
        ({"name": "bad"}, 400, "invalid_request"),
        ({"source": SOURCE}, 400, "invalid_request"),
        ({"name": 7, "source": SOURCE}, 400, "invalid_request"),
        ({"name": "bad", "source": 7}, 400, "invalid_request"),
        ([], 400, "invalid_request"),
        ("{", 400, "malformed_json"),
        ({"name": "-bad", "source": SOURCE}, 422, "invalid_spec"),
        ({"name": "bad", "source": "stream = ("}, 422, "invalid_vpl"),
        ({"name": "bad", "source": "x" * 65537}, 422, "invalid_spec"),
    ],
)
def test_invalid_pipeline_is_not_created(worker_api, body, status, code):
    before = worker_api.get("/api/v1/pipelines").json["total"]
    error = assert_error(worker_api.post("/api/v1/pipelines", body), status, code)
    assert worker_api.get("/api/v1/pipelines").json["total"] == before
    if code == "invalid_vpl":
        assert error["diagnostics"][0]["line"] == 1 and error["diagnostics"][0]["severity"] == "error"


def test_a_reload_that_does_not_compile_leaves_the_old_one_running(worker_api):
    pipeline_id = create(worker_api)
    assert_error(worker_api.post(f"{pipeline_id}/reload", {"source": "stream = ("}), 422, "invalid_vpl")
    assert_error(worker_api.post(f"{pipeline_id}/reload", {}), 400, "invalid_request")
    assert_error(worker_api.post(f"{UNKNOWN_ID}/reload", {"source": SOURCE}), 404, "pipeline_not_found")
    assert (
        worker_api.get(pipeline_id).json["source"] == SOURCE and worker_api.get(pipeline_id).json["status"] == "running"
    )


def test_pipeline_list_is_paginated(worker_api):
    create(worker_api)
    response = worker_api.get("/api/v1/pipelines?limit=1").json
    assert len(response["pipelines"]) == 1 and response["pagination"] == {
        "total": response["total"],
        "limit": 1,
        "offset": 0,
        "has_more": response["total"] > 1,
    }
    for bad in ("limit=0", "limit=1001", "offset=-1", "limit=x"):
        assert_error(worker_api.get(f"/api/v1/pipelines?{bad}"), 400, "invalid_parameter")


def test_events_one_by_one_and_in_batches_are_counted(worker_api):
    pipeline_id = create(worker_api)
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


def test_only_a_stateful_pipeline_recognizes_a_retry(worker_api):
    counter, stateless = create(worker_api, "stream S = Reading.aggregate(n: count())"), create(worker_api)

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


def test_events_that_match_no_stream_are_not_accepted(worker_api):
    pipeline_id = create(worker_api)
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
def test_bad_events(worker_api, body):
    pipeline_id = create(worker_api)
    assert_error(worker_api.post(f"{pipeline_id}/events-batch", {"events": [HOT], "event": 1}), 400, "invalid_request")
    assert_error(worker_api.post(f"{pipeline_id}/events", body), 400, "invalid_request")
    assert_error(worker_api.post(f"{pipeline_id}/events-batch", {"events": 7}), 400, "invalid_request")
    assert worker_api.get(f"{pipeline_id}/metrics").json["events_processed"] == 0


@pytest.mark.parametrize(
    "method, path, body",
    [
        ("GET", "", None),
        ("DELETE", "", None),
        ("POST", "/reload", {"source": SOURCE}),
        ("POST", "/events", HOT),
        ("POST", "/events-batch", {"events": []}),
        ("GET", "/export?export=1", None),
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
    assert set(response.headers["allow"].split(", ")) == {"GET", "HEAD", "OPTIONS", "POST"}
    assert_error(
        worker_api.post("/api/v1/pipelines", "{}", headers={"content-type": "text/plain"}),
        415,
        "unsupported_media_type",
    )
    assert worker_api.request("HEAD", "/health").body == b""
    assert worker_api.request("OPTIONS", "/api/v1/pipelines").status == 204


def test_logs_route_streams_outputs(worker_api):
    pipeline_id = create(worker_api)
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
    worker_api.delete(pipeline_id)
    assert response.readline() == b"event: error\n"
    assert set(json.loads(response.readline().decode()[6:])) == {"message"}
    connection.close()


def test_slow_log_client_is_told_how_many_outputs_it_missed(worker_api):
    pipeline_id, batches, event = create(worker_api), 40, {**HOT, "fields": {**HOT["fields"], "text": "x" * 1000}}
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
    worker_api.delete(pipeline_id)
    assert response.read().split() == b'event: error data: {"message":"the pipeline stopped"}'.split()
    connection.close()


def test_stream_count_is_limited(worker_api):
    pipeline_id = create(worker_api)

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


def test_health_of_a_standalone_worker(worker_api):
    health = worker_api.get("/health").json
    assert health.pop("uptime_seconds") >= 0 and isinstance(health.pop("version"), str)
    assert health == {"status": "healthy", "worker_id": "w-alone", "coordinator": None, "transport": "none"}
    assert worker_api.get("/ready").status == 200 and worker_api.get("/readyz").status == 200
    alive = worker_api.get("/livez").json
    assert (alive["status"], alive["role"], alive["checks"][0]["name"]) == ("ok", "worker", "event_loop")


def test_managed_worker_rejects_direct_deployment(managed):
    worker_api = managed.workers[0].api
    for method, path, body in (
        ("POST", "/api/v1/pipelines", {"name": "x", "source": SOURCE}),
        ("POST", f"{UNKNOWN_ID}/reload", {"source": SOURCE}),
        ("DELETE", UNKNOWN_ID, None),
    ):
        assert_error(worker_api.request(method, path, body), 409, "managed")
    health = worker_api.get("/health").json
    assert (health["coordinator"], health["transport"], health["worker_id"]) == (
        managed.coordinators[0].url,
        "ws",
        "w1",
    )
    assert [c["name"] for c in worker_api.get("/readyz").json["checks"]] == [
        "coordinator",
        "desired",
        "stopping",
        "data_threads",
    ]


def test_a_worker_that_finds_no_coordinator_is_alive_but_not_ready(tmp_path):
    with Standalone(tmp_path, "--coordinator", f"http://127.0.0.1:{free_port()}") as disconnected:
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


def test_api_key_is_required_except_for_probes_and_metrics(tmp_path):
    with Standalone(tmp_path, key="k") as worker:
        for wrong in (None, "", "K", "kk"):
            assert_error(Api(worker.api.url, wrong).get("/api/v1/pipelines"), 401, "invalid_api_key")
            assert_error(
                Api(worker.api.url, wrong).post("/api/v1/pipelines", {"name": "x", "source": SOURCE}),
                401,
                "invalid_api_key",
            )
        for path in ("/health", "/ready", "/livez", "/readyz", "/metrics"):
            assert Api(worker.api.url, None).get(path).status == 200
        assert worker.api.get("/api/v1/pipelines").json["total"] == 0


def test_rate_limit_applies_only_to_injection(tmp_path):
    with Standalone(tmp_path, "--rate-limit", "1") as worker:
        pipeline_id = create(worker.api)
        responses = [worker.api.post(f"{pipeline_id}/events", COOL) for _ in range(30)]
        assert [a.status for a in responses[:2]] == [200] * 2 and {a.status for a in responses} == {200, 429}
        limited = next(a for a in responses if a.status == 429)
        assert (
            assert_error(limited, 429, "rate_limited")["retry_after_seconds"]
            == int(limited.headers["retry-after"])
            == 1
        )
        assert all(worker.api.get(pipeline_id).status == 200 for _ in range(30))


def test_pipelines_of_a_state_dir_survive_a_restart(tmp_path):
    state = tmp_path / "state"
    state.mkdir()
    with Standalone(tmp_path, "--state-dir", state) as first:
        pipeline_id = create(first.api)
        assert first.process.terminate() == 0
    with Standalone(tmp_path, "--state-dir", state) as second:
        shown = wait_until(lambda: second.api.get(pipeline_id).json, 5, "the pipeline to be restored")
        assert (shown["source"], shown["id"]) == (SOURCE, pipeline_id)
        wait_until(lambda: second.api.get(pipeline_id).json["status"] == "running", 5, "the pipeline to run")


def test_state_survives_shutdown_and_crash(tmp_path):
    state = tmp_path / "state"
    state.mkdir()

    def inject(worker, pipeline_id, n):
        wait_until(
            lambda: worker.api.get(pipeline_id).json["status"] == "running", TIMEOUT_S_MIN, "the pipeline to run"
        )
        response = worker.api.post(f"{pipeline_id}/events", {"event_type": "Reading", "fields": {"n": n}}).json
        return [event["fields"]["total"] for event in response["output_events"]]

    with Standalone(tmp_path, "--state-dir", state) as first:
        pipeline_id = create(first.api, "stream Third = Reading.window(3).aggregate(total: sum(n))\n")
        fresh_id = create(first.api, "stream Third = Reading.window(3).aggregate(total: sum(n))\n")
        assert inject(first, pipeline_id, 1) == []
        assert first.process.terminate() == 0
    with Standalone(tmp_path, "--state-dir", state) as second:
        assert inject(second, pipeline_id, 2) == []
        assert inject(second, fresh_id, 2) == []
        assert second.process.terminate() == 0
        assert not [line for line in second.process.lines if "state_lost" in line]
    with Standalone(tmp_path, "--state-dir", state) as third:
        assert inject(third, pipeline_id, 4) == [7]
        third.process.kill()
    with Standalone(tmp_path, "--state-dir", state) as fourth:
        assert inject(fourth, pipeline_id, 1) == inject(fourth, pipeline_id, 2) == []
        fourth.process.kill()
    with Standalone(tmp_path, "--state-dir", state) as fifth:
        assert inject(fifth, pipeline_id, 4) == [7]
        assert fifth.api.delete(pipeline_id).status in (200, 204)
        wait_until(lambda: not (state / f"{pipeline_id}.journal").exists(), TIMEOUT_S_MIN, "the journal to be removed")
        fifth.process.kill()
    journal = state / f"{fresh_id}.journal"
    journal.write_bytes(journal.read_bytes()[:100])
    with Standalone(tmp_path, "--state-dir", state) as sixth:
        assert "the journal is damaged" in sixth.process.wait_line("state_lost")


def test_max_pipelines_is_enforced(tmp_path):
    with Standalone(tmp_path, "--max-pipelines", "2") as worker:
        create(worker.api)
        create(worker.api)
        assert_error(worker.api.post("/api/v1/pipelines", {"name": "third", "source": SOURCE}), 503, "overloaded")
        assert worker.api.get("/api/v1/pipelines").json["total"] == 2
