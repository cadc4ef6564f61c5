"""Tests the worker's side of the control protocol. A scripted coordinator sends valid and invalid messages to a real
worker."""
import http.server
import json
import os
import random
import threading
import uuid

import pytest

from scripted_coordinator import CLUSTER, ScriptedCoordinator, assignment, frame
from tests.harness.cluster import RELAXED_PINGS, binary
from tests.harness.http import Api
from tests.harness.process import Process, free_port, wait_until


SEED = int(os.environ.get("PERUN_SEED", "11"))


class ManagedWorker:
    def __init__(self, directory, coordinator, *flags):
        self.port = free_port()
        self.process = Process(
            "w-1",
            [
                binary(),
                "server",
                "--port",
                self.port,
                "--worker-id",
                "w-1",
                "--workdir",
                directory,
                "--coordinator",
                coordinator.url,
                "--ping-interval-ms",
                "100",
                *RELAXED_PINGS,
                *flags,
            ],
            directory,
        )
        self.api = Api(f"http://127.0.0.1:{self.port}", prefix="/api/v1/pipelines/")

    def pipelines(self):
        return {p["id"]: (p["status"], p["epoch"]) for p in self.api.get("/api/v1/pipelines").json["pipelines"]}


@pytest.fixture
def fake_coordinator():
    coordinator = ScriptedCoordinator()
    yield coordinator
    coordinator.close()


@pytest.fixture
def worker(tmp_path, fake_coordinator):
    managed = ManagedWorker(tmp_path, fake_coordinator)
    managed.process.start()
    fake_coordinator.wait("Identify")
    wait_until(lambda: managed.api.get("/readyz").status == 200, 8, "the worker to be ready")
    yield managed
    managed.process.stop()


def some_id():
    return str(uuid.uuid4())


def test_identify_describes_the_worker(fake_coordinator, worker):
    message = fake_coordinator.wait("Identify")
    assert (
        message["worker_id"] == "w-1"
        and message["address"] == worker.api.url
        and message["incarnation"] > 1_600_000_000_000
    )
    assert (
        set(message["capacity"]) == {"cpu_cores", "pipelines_running", "max_pipelines"}
        and message["capacity"]["max_pipelines"] == 100
    )
    beat = fake_coordinator.wait("Heartbeat")
    assert (beat["events_processed"], beat["pipelines_running"]) == (0, 0)


def test_assign_and_revoke_ignore_older_epochs(fake_coordinator, worker):
    one = some_id()
    fake_coordinator.send({"type": "Assign", "index": 5, "assignment": assignment(one, 3)})
    fake_coordinator.wait("Report", pipeline_id=one, epoch=3, state="running")
    fake_coordinator.send({"type": "Assign", "index": 6, "assignment": assignment(one, 2)})  # Stale epoch, ignored.
    fake_coordinator.send({"type": "Revoke", "index": 7, "pipeline_id": one, "epoch": 2})  # Stale epoch, ignored.
    fake_coordinator.send({"type": "Assign", "index": 8, "assignment": assignment(one, 4)})
    fake_coordinator.wait("Report", pipeline_id=one, epoch=4, state="running")
    assert worker.pipelines() == {one: ("running", 4)}
    fake_coordinator.send({"type": "Revoke", "index": 9, "pipeline_id": one, "epoch": 4})
    fake_coordinator.wait("Report", pipeline_id=one, epoch=4, state="stopped")
    wait_until(lambda: worker.pipelines() == {}, 5, "the pipeline to be removed")


def test_invalid_program_is_reported_as_failed_with_a_diagnostic(fake_coordinator, worker):
    one = some_id()
    fake_coordinator.send(
        {
            "type": "Assign",
            "index": 5,
            "assignment": assignment(one, source="stream Hot = Reading\n  .where(temperature >)\n"),
        }
    )
    report = fake_coordinator.wait("Report", pipeline_id=one, state="failed")
    assert report["epoch"] == 1 and report["error"].startswith("line 2, column 23: E013 "), report
    shown = worker.api.get(one).json
    assert shown["status"] == "failed" and shown["error"] == report["error"]
    two = some_id()
    source = 'stream Hot = Reading.from(nowhere, topic: "a").where(temperature > 50.0)\n'
    fake_coordinator.send({"type": "Assign", "index": 6, "assignment": assignment(two, source=source)})
    assert "nowhere" in fake_coordinator.wait("Report", pipeline_id=two, state="failed")["error"]
    fake_coordinator.send({"type": "Assign", "index": 7, "assignment": assignment(one, 2)})
    fake_coordinator.wait("Report", pipeline_id=one, epoch=2, state="running")


def test_missing_worker_secret_fails_the_pipeline(fake_coordinator, worker):
    one = some_id()
    mqtt = {
        "name": "mq",
        "connector_type": "mqtt",
        "params": {"host": "127.0.0.1", "port": "1", "password": "env:PERUN_SECRET_NOT_SET"},
    }
    source = 'stream Hot = Reading.from(mq, topic: "a").where(temperature > 50.0)\n'
    fake_coordinator.send(
        {"type": "Assign", "index": 5, "assignment": assignment(one, source=source, connectors=[mqtt])}
    )
    assert "PERUN_SECRET_NOT_SET" in fake_coordinator.wait("Report", pipeline_id=one, state="failed")["error"]


def test_desired_replaces_all_assignments_unless_its_index_is_stale(fake_coordinator, worker):
    one, two, three = some_id(), some_id(), some_id()
    fake_coordinator.send({"type": "Desired", "index": 10, "assignments": [assignment(one)], "more": True})
    fake_coordinator.send({"type": "Desired", "index": 10, "assignments": [assignment(two)]})
    fake_coordinator.wait("Report", pipeline_id=one, state="running")
    fake_coordinator.wait("Report", pipeline_id=two, state="running")
    fake_coordinator.send({"type": "Desired", "index": 9, "assignments": []})
    fake_coordinator.send({"type": "Desired", "index": 11, "assignments": [assignment(two), assignment(three)]})
    fake_coordinator.wait("Report", pipeline_id=three, state="running")
    fake_coordinator.wait("Report", pipeline_id=one, state="stopped")
    assert worker.pipelines() == {two: ("running", 1), three: ("running", 1)}
    fake_coordinator.wait("Heartbeat", desired_index=11)


@pytest.mark.parametrize(
    "body, total, why",
    [
        (b"", 100, "the previous worker sent an invalid response"),
        (b"x", 100, "the previous worker sent an invalid response"),
        (b"x" * 100, 100, "its copy is damaged"),
    ],
)
def test_invalid_state_of_a_replaced_shard_is_downloaded_only_once(fake_coordinator, worker, body, total, why):
    requests = []

    class PreviousWorker(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            requests.append(self.path)
            self.send_response(200)
            self.send_header("x-perun-state-bytes", str(total))
            self.send_header("content-length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *_):
            pass

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), PreviousWorker) as previous:
        threading.Thread(target=previous.serve_forever, daemon=True).start()
        one, url = some_id(), f"http://127.0.0.1:{previous.server_address[1]}/state?epoch=1&for=2"
        reshard = {"phase": 2, "predecessors": [{"pipeline_id": some_id(), "has_state": True, "url": url}]}
        successor = assignment(one, 2, source="stream A = B.limit(1)\n", reshard=reshard)
        fake_coordinator.send({"type": "Assign", "index": 1, "assignment": successor})
        report = fake_coordinator.wait("Report", pipeline_id=one, epoch=2, claim=1)
        previous.shutdown()
    assert why in report["state_lost"] and len(requests) == 1, (report, requests)


def test_pipeline_survives_a_disconnect_and_is_reported_on_reconnect(fake_coordinator, worker):
    one = some_id()
    fake_coordinator.send({"type": "Assign", "index": 5, "assignment": assignment(one)})
    fake_coordinator.wait("Report", pipeline_id=one, state="running")
    since = len(fake_coordinator.received)
    fake_coordinator.connection.shutdown(2)  # The worker may reconnect immediately, so `since` is recorded first.
    fake_coordinator.wait_sessions(2)
    message = fake_coordinator.wait("Identify", since=since)
    reported = fake_coordinator.wait("Report", pipeline_id=one, state="running")
    same = {field: reported[field] for field in ("seq", "sessions")}
    assert message["running"] == [{"pipeline_id": one, "epoch": 1, "state": "running", **same}]


def test_superseded_or_deleted_worker_exits(tmp_path):
    for code, exit_code in ((4001, 5), (4002, None)):
        fake_coordinator = ScriptedCoordinator()
        managed = ManagedWorker(tmp_path, fake_coordinator)
        managed.process.start()
        incarnation = fake_coordinator.wait("Identify")["incarnation"]
        message = (
            [{"type": "Error", "message": "superseded", "code": "superseded", "incarnation": incarnation + 1}]
            if code == 4001
            else []
        )
        message.append({"type": "Bye", "code": code, "message": "go"})
        # Send all frames in one write, because the worker disconnects after the first frame.
        fake_coordinator.send_raw(
            b"".join(frame(json.dumps(m).encode()) for m in message) + frame(code.to_bytes(2, "big"), opcode=8)
        )
        status = managed.process.wait()
        assert exit_code is None or status == exit_code
        managed.process.stop()
        fake_coordinator.close()


HOSTILE = [
    "",
    "null",
    "[]",
    "7",
    '"x"',
    "{",
    '{"type":7}',
    '{"type":"Assign"}',
    '{"type":"Assign","index":-1,"assignment":{}}',
    '{"type":"Assign","index":5,"assignment":[]}',
    '{"type":"Revoke"}',
    '{"type":"Revoke","index":1,"pipeline_id":7,"epoch":1}',
    '{"type":"Desired","index":"x","assignments":[]}',
    '{"type":"Desired","index":7,"assignments":[7,null,{}]}',
    '{"type":"Desired","index":7,"assignments":{}}',
    '{"type":"IdentifyAck"}',
    '{"type":"IdentifyAck","coordinators":[7]}',
    '{"type":"IdentifyAck","heartbeat_interval_ms":0,"heartbeat_interval_secs":0,"coordinators":["x","http://"],"desired_index":0,"cluster_id":""}',
    '{"type":"Error"}',
    '{"type":"Error","code":7,"message":7}',
    '{"type":"HeartbeatAck","x":' + "[" * 60 + "]" * 60 + "}",
    '{"type":"X","x":' + "[" * 100 + "]" * 100 + "}",
    '{"type":"Tomorrow"}',
    "\u0000",
    '{"type":"Assign","type":"Revoke"}',
    '{"type":"Bye"}',
    '{"type":"Bye","code":"x"}',
]


@pytest.mark.parametrize("text", HOSTILE, ids=range(len(HOSTILE)))
def test_invalid_messages_do_not_affect_running_pipelines(fake_coordinator, worker, text):
    one = some_id()
    fake_coordinator.send({"type": "Assign", "index": 5, "assignment": assignment(one)})
    fake_coordinator.wait("Report", pipeline_id=one, state="running")
    fake_coordinator.send(text)
    two = some_id()
    try:
        fake_coordinator.send({"type": "Assign", "index": 6, "assignment": assignment(two)})
    except OSError:
        pass  # The worker is allowed to close the connection and reconnect.
    wait_until(
        lambda: fake_coordinator.sessions >= 2 or worker.pipelines().get(two) == ("running", 1),
        what="the worker to start the second pipeline or reconnect",
    )
    assert worker.process.is_alive() and worker.pipelines()[one] == ("running", 1)


def test_worker_survives_mutated_messages(fake_coordinator, worker):
    rng = random.Random(SEED)
    mqtt = {"name": "mq", "connector_type": "mqtt", "params": {"host": "127.0.0.1", "port": "1"}}
    good = [
        json.dumps(m)
        for m in (
            {"type": "Assign", "index": 5, "assignment": assignment(some_id(), connectors=[mqtt])},
            {"type": "Desired", "index": 7, "assignments": [assignment(some_id())]},
            {"type": "Revoke", "index": 9, "pipeline_id": some_id(), "epoch": 1},
            {
                "type": "IdentifyAck",
                "heartbeat_interval_secs": 1,
                "heartbeat_interval_ms": 200,
                "coordinators": [fake_coordinator.url],
                "desired_index": 1,
                "cluster_id": CLUSTER,
            },
            {"type": "Error", "message": "m", "code": "internal"},
            {"type": "HeartbeatAck"},
        )
    ]
    for _ in range(400):
        data = bytearray(rng.choice(good).encode())
        for _ in range(rng.randrange(1, 5)):
            at = rng.randrange(len(data))
            if rng.random() < 0.5:
                data[at] = rng.randrange(32, 127)
            else:
                del data[at : at + rng.randrange(1, 20)]
            data = data or bytearray(b"{")
        try:
            fake_coordinator.send_raw(frame(bytes(data)))
        except OSError:
            wait_until(
                lambda: fake_coordinator.sessions and fake_coordinator.send({"type": "HeartbeatAck"}) is None,
                8,
                "the worker to reconnect",
            )
    assert worker.process.is_alive()
    assert worker.api.get("/livez").status == 200


@pytest.mark.parametrize(
    "data",
    [
        b"\x81\xff" + b"\xff" * 8,
        b"\x82\x01\x00",
        b"\x83\x00",
        b"\xf1\x01x",
        b"\x89\xfe" + b"x" * 126,
        frame(b"\xff\xfe"),
        frame(b"x" * ((1 << 20) + 1)),
        frame(b"", 0) * 1000,
        b"\x88\x01x",
        random.Random(SEED).randbytes(4096),
    ],
    ids=range(10),
)
def test_websocket_violations_close_only_the_connection(fake_coordinator, worker, data):
    one = some_id()
    fake_coordinator.send({"type": "Assign", "index": 5, "assignment": assignment(one)})
    fake_coordinator.wait("Report", pipeline_id=one, state="running")
    try:
        fake_coordinator.send_raw(data)
    except OSError:
        pass
    fake_coordinator.wait_sessions(2)
    assert worker.process.is_alive() and worker.pipelines()[one] == ("running", 1)
