"""Section 5 of docs/api.md from the worker's side: a real `perun server` under a coordinator that a test scripts, good and hostile."""
import http.server
import json
import os
import random
import threading
import uuid

import pytest

from scripted_coordinator import CLUSTER, ScriptedCoordinator, assignment, frame
from tests.harness.cluster import PATIENT, binary
from tests.harness.http import Api
from tests.harness.process import Process, free_port, wait_until


SEED = int(os.environ.get("PERUN_SEED", "11"))


class Managed:
    def __init__(self, folder, coordinator, *flags):
        self.port = free_port()
        self.process = Process("w-1", [binary(), "server", "--port", self.port, "--worker-id", "w-1", "--workdir", folder, "--coordinator", coordinator.url,
                                       "--ping-interval-ms", "100", *PATIENT, *flags], folder)
        self.api = Api(f"http://127.0.0.1:{self.port}", prefix="/api/v1/pipelines/")

    def pipelines(self):
        return {p["id"]: (p["status"], p["epoch"]) for p in self.api.get("/api/v1/pipelines").json["pipelines"]}


@pytest.fixture
def boss():
    coordinator = ScriptedCoordinator()
    yield coordinator
    coordinator.close()


@pytest.fixture
def worker(tmp_path, boss):
    managed = Managed(tmp_path, boss)
    managed.process.start()
    boss.wait("Identify")
    wait_until(lambda: managed.api.get("/readyz").status == 200, 8, "the worker to be ready")
    yield managed
    managed.process.stop()


def some_id():
    return str(uuid.uuid4())


def test_identify_tells_who_it_is(boss, worker):
    said = boss.wait("Identify")
    assert said["worker_id"] == "w-1" and said["address"] == worker.api.url and said["incarnation"] > 1_600_000_000_000
    assert set(said["capacity"]) == {"cpu_cores", "pipelines_running", "max_pipelines"} and said["capacity"]["max_pipelines"] == 100
    beat = boss.wait("Heartbeat")
    assert (beat["events_processed"], beat["pipelines_running"]) == (0, 0)


def test_assign_run_higher_epoch_revoke(boss, worker):
    one = some_id()
    boss.send({"type": "Assign", "index": 5, "assignment": assignment(one, 3)})
    boss.wait("Report", pipeline_id=one, epoch=3, state="running")
    boss.send({"type": "Assign", "index": 6, "assignment": assignment(one, 2)})          # lower: ignored
    boss.send({"type": "Revoke", "index": 7, "pipeline_id": one, "epoch": 2})            # lower: ignored
    boss.send({"type": "Assign", "index": 8, "assignment": assignment(one, 4)})
    boss.wait("Report", pipeline_id=one, epoch=4, state="running")
    assert worker.pipelines() == {one: ("running", 4)}
    boss.send({"type": "Revoke", "index": 9, "pipeline_id": one, "epoch": 4})
    boss.wait("Report", pipeline_id=one, epoch=4, state="stopped")
    wait_until(lambda: worker.pipelines() == {}, 5, "nothing to run")


def test_a_broken_program_is_failed_with_its_diagnostic(boss, worker):
    one = some_id()
    boss.send({"type": "Assign", "index": 5, "assignment": assignment(one, source="stream Hot = Reading\n  .where(temperature >)\n")})
    report = boss.wait("Report", pipeline_id=one, state="failed")
    assert report["epoch"] == 1 and report["error"].startswith("line 2, column 23: E013 "), report
    shown = worker.api.get(one).json
    assert shown["status"] == "failed" and shown["error"] == report["error"]
    two = some_id()
    source = 'stream Hot = Reading.from(nowhere, topic: "a").where(temperature > 50.0)\n'
    boss.send({"type": "Assign", "index": 6, "assignment": assignment(two, source=source)})
    assert "nowhere" in boss.wait("Report", pipeline_id=two, state="failed")["error"]
    boss.send({"type": "Assign", "index": 7, "assignment": assignment(one, 2)})
    boss.wait("Report", pipeline_id=one, epoch=2, state="running")


def test_secrets_of_the_worker_that_are_not_there_fail_the_pipeline(boss, worker):
    one = some_id()
    mqtt = {"name": "mq", "connector_type": "mqtt", "params": {"host": "127.0.0.1", "port": "1", "password": "env:PERUN_SECRET_NOT_SET"}}
    source = 'stream Hot = Reading.from(mq, topic: "a").where(temperature > 50.0)\n'
    boss.send({"type": "Assign", "index": 5, "assignment": assignment(one, source=source, connectors=[mqtt])})
    assert "PERUN_SECRET_NOT_SET" in boss.wait("Report", pipeline_id=one, state="failed")["error"]


def test_desired_is_the_whole_set_and_old_ones_are_ignored(boss, worker):
    one, two, three = some_id(), some_id(), some_id()
    boss.send({"type": "Desired", "index": 10, "assignments": [assignment(one)], "more": True})
    boss.send({"type": "Desired", "index": 10, "assignments": [assignment(two)]})
    boss.wait("Report", pipeline_id=one, state="running")
    boss.wait("Report", pipeline_id=two, state="running")
    boss.send({"type": "Desired", "index": 9, "assignments": []})
    boss.send({"type": "Desired", "index": 11, "assignments": [assignment(two), assignment(three)]})
    boss.wait("Report", pipeline_id=three, state="running")
    boss.wait("Report", pipeline_id=one, state="stopped")
    assert worker.pipelines() == {two: ("running", 1), three: ("running", 1)}
    boss.wait("Heartbeat", desired_index=11)


@pytest.mark.parametrize("body, total, why", [(b"", 100, "its former worker gave something else"), (b"x", 100, "its former worker gave something else"),
                                              (b"x" * 100, 100, "damaged")])
def test_a_former_worker_that_gives_no_state_is_asked_once(boss, worker, body, total, why):
    asked = []

    class Former(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            asked.append(self.path)
            self.send_response(200)
            self.send_header("x-perun-state-bytes", str(total))
            self.send_header("content-length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *_):
            pass

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Former) as former:
        threading.Thread(target=former.serve_forever, daemon=True).start()
        one, origin = some_id(), {"epoch": 1, "url": f"http://127.0.0.1:{former.server_address[1]}/state?epoch=1&for=2", "has_state": True}
        boss.send({"type": "Assign", "index": 1, "assignment": assignment(one, 2, source="stream A = B.limit(1)\n", origin=origin)})
        report = boss.wait("Report", pipeline_id=one, epoch=2, state="running")
        former.shutdown()
    assert why in report["state_lost"] and len(asked) == 1, (report, asked)
    worker.process.wait_line("state_lost")


def test_it_runs_on_without_a_coordinator_and_tells_the_next_one(boss, worker):
    one = some_id()
    boss.send({"type": "Assign", "index": 5, "assignment": assignment(one)})
    boss.wait("Report", pipeline_id=one, state="running")
    since = len(boss.received)
    boss.connection.shutdown(2)                      # it may be back at once
    boss.wait_sessions(2)
    said = boss.wait("Identify", since=since)
    reported = boss.wait("Report", pipeline_id=one, state="running")
    assert said["running"] == [{"pipeline_id": one, "epoch": 1, "state": "running", "seq": reported["seq"]}]


def test_superseded_and_deleted_processes_end(tmp_path):
    for code, exit_code in ((4001, 5), (4002, None)):
        boss = ScriptedCoordinator()
        managed = Managed(tmp_path, boss)
        managed.process.start()
        incarnation = boss.wait("Identify")["incarnation"]
        said = [{"type": "Error", "message": "superseded", "code": "superseded", "incarnation": incarnation + 1}] if code == 4001 else []
        said.append({"type": "Bye", "code": code, "message": "go"})
        boss.send_raw(b"".join(frame(json.dumps(m).encode()) for m in said) + frame(code.to_bytes(2, "big"), opcode=8))      # it hangs up after the first
        ended = managed.process.wait()
        assert exit_code is None or ended == exit_code
        managed.process.stop()
        boss.close()


HOSTILE = [
    "", "null", "[]", "7", '"x"', "{", '{"type":7}', '{"type":"Assign"}', '{"type":"Assign","index":-1,"assignment":{}}',
    '{"type":"Assign","index":5,"assignment":[]}', '{"type":"Revoke"}', '{"type":"Revoke","index":1,"pipeline_id":7,"epoch":1}',
    '{"type":"Desired","index":"x","assignments":[]}', '{"type":"Desired","index":7,"assignments":[7,null,{}]}',
    '{"type":"Desired","index":7,"assignments":{}}', '{"type":"IdentifyAck"}', '{"type":"IdentifyAck","coordinators":[7]}',
    '{"type":"IdentifyAck","heartbeat_interval_ms":0,"heartbeat_interval_secs":0,"coordinators":["x","http://"],"desired_index":0,"cluster_id":""}',
    '{"type":"Error"}', '{"type":"Error","code":7,"message":7}', '{"type":"HeartbeatAck","x":' + "[" * 60 + "]" * 60 + "}",
    '{"type":"X","x":' + "[" * 100 + "]" * 100 + "}", '{"type":"Tomorrow"}', "\u0000", '{"type":"Assign","type":"Revoke"}',
    '{"type":"Bye"}', '{"type":"Bye","code":"x"}',
]


@pytest.mark.parametrize("text", HOSTILE, ids=range(len(HOSTILE)))
def test_unreadable_messages_do_no_harm(boss, worker, text):
    one = some_id()
    boss.send({"type": "Assign", "index": 5, "assignment": assignment(one)})
    boss.wait("Report", pipeline_id=one, state="running")
    boss.send(text)
    two = some_id()
    try:
        boss.send({"type": "Assign", "index": 6, "assignment": assignment(two)})
    except OSError:
        pass                                 # it may close and come back
    wait_until(lambda: boss.sessions >= 2 or worker.pipelines().get(two) == ("running", 1), what="an answer to what came next, or another session")
    assert worker.process.is_alive() and worker.pipelines()[one] == ("running", 1)


def test_noise_in_place_of_messages(boss, worker):
    rng = random.Random(SEED)
    mqtt = {"name": "mq", "connector_type": "mqtt", "params": {"host": "127.0.0.1", "port": "1"}}
    good = [json.dumps(m) for m in (
        {"type": "Assign", "index": 5, "assignment": assignment(some_id(), connectors=[mqtt])},
        {"type": "Desired", "index": 7, "assignments": [assignment(some_id())]}, {"type": "Revoke", "index": 9, "pipeline_id": some_id(), "epoch": 1},
        {"type": "IdentifyAck", "heartbeat_interval_secs": 1, "heartbeat_interval_ms": 200, "coordinators": [boss.url], "desired_index": 1,
         "cluster_id": CLUSTER},
        {"type": "Error", "message": "m", "code": "internal"}, {"type": "HeartbeatAck"})]
    for _ in range(400):
        data = bytearray(rng.choice(good).encode())
        for _ in range(rng.randrange(1, 5)):
            at = rng.randrange(len(data))
            if rng.random() < 0.5:
                data[at] = rng.randrange(32, 127)
            else:
                del data[at:at + rng.randrange(1, 20)]
            data = data or bytearray(b"{")
        try:
            boss.send_raw(frame(bytes(data)))
        except OSError:
            wait_until(lambda: boss.sessions and boss.send({"type": "HeartbeatAck"}) is None, 8, "the worker to come back")
    assert worker.process.is_alive()
    assert worker.api.get("/livez").status == 200


@pytest.mark.parametrize("data", [b"\x81\xff" + b"\xff" * 8, b"\x82\x01\x00", b"\x83\x00", b"\x81\x81abcdx", b"\xf1\x01x", b"\x89\xfe" + b"x" * 126,
                                  frame(b"\xff\xfe"), frame(b"x" * ((1 << 20) + 1)), frame(b"", 0) * 1000, b"\x88\x01x", random.Random(SEED).randbytes(4096)],
                         ids=range(11))
def test_breaches_of_the_protocol_cost_the_connection_only(boss, worker, data):
    one = some_id()
    boss.send({"type": "Assign", "index": 5, "assignment": assignment(one)})
    boss.wait("Report", pipeline_id=one, state="running")
    try:
        boss.send_raw(data)
    except OSError:
        pass
    boss.wait_sessions(2)
    assert worker.process.is_alive() and worker.pipelines()[one] == ("running", 1)
