"""Tests the coordinator's side of the WebSocket control protocol."""
import json
import socket

from conftest import assert_error, spec, wait_status
from tests.api.scripted_worker import ScriptedWorker
from tests.harness.cluster import Cluster
from tests.harness.process import TIMEOUT_S_MIN, wait_until


def raw_handshake(coordinator, *lines):
    """Send a WebSocket handshake with these additional headers, and return the status line."""
    with socket.create_connection(("127.0.0.1", coordinator.port), timeout=TIMEOUT_S_MIN) as connection:
        head = [
            "GET /api/v1/cluster/ws HTTP/1.1",
            f"Host: 127.0.0.1:{coordinator.port}",
            "Connection: Upgrade",
            "Upgrade: websocket",
            "Sec-WebSocket-Version: 13",
            "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==",
            *lines,
            "",
            "",
        ]
        connection.sendall("\r\n".join(head).encode())
        return connection.recv(4096).decode().split("\r\n")[0]


def test_plain_get_and_browser_origins_are_rejected(shared_cluster, api):
    assert_error(api.get("ws"), 426, "upgrade_required")
    assert " 403 " in raw_handshake(shared_cluster.coordinators[0], "Origin: http://evil") + " "
    assert " 101 " in raw_handshake(shared_cluster.coordinators[0]) + " "


def test_identify_is_acknowledged_and_registers(fresh_cluster, add_worker):
    coordinator = fresh_cluster.coordinators[0]
    worker = add_worker(
        coordinator, "w-7", labels={"zone": "a"}, address="http://10.0.0.7:9000", incarnation=1767225600123
    )
    ack = worker.wait("IdentifyAck")
    cluster_id = coordinator.api.get("/health").json["cluster_id"]
    assert {k: v for k, v in ack.items() if k != "desired_index"} == {
        "type": "IdentifyAck",
        "heartbeat_interval_secs": 5,
        "heartbeat_interval_ms": 5000,
        "coordinators": [coordinator.url],
        "cluster_id": cluster_id,
    }
    assert worker.wait("Desired")["assignments"] == []
    shown = coordinator.api.get("workers/w-7").json
    assert (
        shown["status"] == "ready" and shown["address"] == "http://10.0.0.7:9000" and shown["labels"] == {"zone": "a"}
    )
    assert (shown["incarnation"], shown["coordinator"], shown["transport"]) == (1767225600123, 1, "ws")
    assert (shown["cpu_cores"], shown["max_pipelines"], shown["pipelines_running"], shown["assigned_pipelines"]) == (
        4,
        100,
        0,
        [],
    )
    assert "api_key" not in shown
    assert coordinator.api.get("/health").json["ws_connections"] == 1
    coordinator.process.wait_line("identified via WebSocket")


def test_identify_comes_first(shared_cluster):
    worker = ScriptedWorker(shared_cluster.coordinators[0], "w-first", auto=False)
    worker.send({"type": "Heartbeat", "events_processed": 0, "pipelines_running": 0})
    error = worker.wait("Error")
    assert (error["message"], error["code"]) == ("Must identify before sending heartbeats", "identify_first")
    for bad in (
        "{",
        "[]",
        '{"type":7}',
        '{"type":"Identify"}',
        '{"type":"Identify","worker_id":"a b","api_key":""}',
        '{"type":"Report"}',
    ):
        since = len(worker.received)
        worker.send(bad)
        assert worker.wait("Error", since=since)["message"].startswith(("Invalid message: ", "Must identify"))
    worker.send({"type": "Tomorrow", "x": 1})
    worker.connect().close()


def test_heartbeats_are_acknowledged_and_counted(fresh_cluster, add_worker):
    coordinator = fresh_cluster.coordinators[0]
    worker = add_worker(coordinator, "w-1")
    assert coordinator.api.post("pipeline-groups", spec("grp")).json["status"] == "running"
    health = {
        "connector_name": "mq",
        "connector_type": "mqtt",
        "connected": True,
        "messages_received": 3,
        "seconds_since_last_message": 1,
    }
    worker.send(
        {
            "type": "Heartbeat",
            "events_processed": 42,
            "pipelines_running": 1,
            "pipeline_metrics": [
                {
                    "pipeline_name": "px",
                    "group": "grp",
                    "events_in": 42,
                    "events_out": 7,
                    "events_filtered": 34,
                    "rejected": 1,
                    "connector_health": [health],
                }
            ],
        }
    )
    assert worker.wait("HeartbeatAck") == {"type": "HeartbeatAck"}
    assert coordinator.api.get("workers/w-1").json["events_processed"] == 42
    assert coordinator.api.get("/health").json["total_events_processed"] == 42
    row = coordinator.api.get("metrics").json["pipelines"][0]
    assert row == {
        "pipeline_name": "px",
        "group": "grp",
        "worker_id": "w-1",
        "events_in": 42,
        "events_out": 7,
        "events_filtered": 34,
        "errors": 0,
        "rejected": 1,
        "missing": 0,
        "unaccounted": 0,
        "repeated": 0,
        "lost": 0,
        "sessions_lost": 0,
        "connector_health": [dict(health, source=False, has_live_message=False, last_error=None)],
    }
    worker.send({"type": "Heartbeat", "events_processed": "many"})
    assert worker.wait("Error")["message"].startswith("Invalid message: ")


def test_ping_gets_a_pong(shared_cluster, add_worker):
    worker = add_worker(shared_cluster.coordinators[0], "w-ping")
    worker.send({"type": "Ping"})
    seen = []
    original = worker._handle_message
    worker._handle_message = lambda message: (seen.append(message["type"]), original(message))
    wait_until(lambda: "Pong" in seen, 5, "pongs")


def test_assign_report_revoke(fresh_cluster, add_worker):
    coordinator = fresh_cluster.coordinators[0]
    worker = add_worker(coordinator, "w-1")
    group = coordinator.api.post("pipeline-groups", spec("grp")).json
    assign = worker.wait("Assign")
    assignment = assign["assignment"]
    assert assignment["pipeline_id"] == group["placements"][0]["pipeline_id"]
    assert (
        assignment["group"],
        assignment["name"],
        assignment["replica"],
        assignment["epoch"],
        assignment["connectors"],
    ) == ("grp", "px", 0, 1, [])
    coordinator.api.delete("pipeline-groups/grp")
    revoke = worker.wait("Revoke")
    assert (revoke["pipeline_id"], revoke["epoch"]) == (assignment["pipeline_id"], 1) and revoke["index"] > assign[
        "index"
    ]


def test_closed_socket_triggers_immediate_failover(fresh_cluster, add_worker):
    coordinator = fresh_cluster.coordinators[0]
    first = add_worker(coordinator, "w-1")
    group = coordinator.api.post("pipeline-groups", spec("grp", ("px", "py"))).json
    assert {p["worker_id"] for p in group["placements"]} == {"w-1"}
    second = add_worker(coordinator, "w-2")
    first.abort()
    moved = second.wait("Assign")["assignment"]
    assert moved["epoch"] == 2
    wait_status(coordinator.api, "w-1", "unhealthy")
    shown = coordinator.api.get("pipeline-groups/grp").json
    assert [(p["worker_id"], p["status"], p["epoch"]) for p in shown["placements"]] == [("w-2", "Running", 2)] * 2
    lost = coordinator.api.get("workers/w-1").json
    assert (lost["status_reason"], lost["coordinator"], lost["transport"]) == ("closed", None, "none")
    coordinator.process.wait_line("WebSocket disconnected")
    assert "triggering failover" in coordinator.process.wait_line("marked unhealthy")
    migrations = coordinator.api.get("migrations").json["migrations"]
    assert [(m["source_worker"], m["target_worker"], m["status"], m["reason"]) for m in migrations] == [
        ("w-1", "w-2", "completed", "failover")
    ] * 2
    assert coordinator.api.get("/health").json["ws_connections"] == 1
    text = coordinator.api.get("/metrics").body.decode()
    assert 'perun_cluster_workers_lost_total{cause="closed"} 1' in text
    assert 'perun_cluster_migrations_total{reason="failover",result="success"} 2' in text


def test_worker_that_switches_coordinators_gets_a_grace_period(trio, add_worker):
    first, second, _ = trio.coordinators
    worker = add_worker(first, "w-1", incarnation=10)
    group = second.api.post("pipeline-groups", spec("grp")).json
    worker.disconnect(4003)
    first.process.wait_line("worker=w-1 cause=moved")
    again = add_worker(second, "w-1", incarnation=10)
    assert again.wait("Desired")["assignments"][0]["epoch"] == group["placements"][0]["epoch"] == 1
    assert second.api.get("workers/w-1").json["coordinator"] == second.id
    again.disconnect(4003)
    lost = wait_until(
        lambda: next((c.process for c in trio.coordinators if " worker_lost " in "\n".join(c.process.lines)), None),
        20,
        "the grace period to expire",
    )
    assert "worker=w-1 cause=coordinator_gone" in lost.wait_line(" worker_lost ")


def test_lost_worker_is_ready_after_reconnecting(fresh_cluster, add_worker):
    coordinator = fresh_cluster.coordinators[0]
    add_worker(coordinator, "w-1", incarnation=10).close()
    wait_status(coordinator.api, "w-1", "unhealthy")
    add_worker(coordinator, "w-1", incarnation=10)
    wait_status(coordinator.api, "w-1", "ready")
    kinds = [e["kind"] for e in coordinator.api.get("events?subject=w-1").json["events"]]
    assert kinds == ["worker_registered", "worker_lost", "worker_unhealthy", "worker_recovered"]


def test_silent_connection_times_out(add_worker):
    with Cluster(coordinators=1, workers=0, broker=False, coordinator_flags=["--ping-misses", "20"]) as cluster:
        coordinator = cluster.coordinators[0]
        worker = add_worker(coordinator, "w-1")
        worker.is_silent = True
        wait_status(coordinator.api, "w-1", "unhealthy", 12)  # The ping timeout must fire before the heartbeat timeout.
        assert coordinator.api.get("workers/w-1").json["status_reason"] == "pong_timeout"
        assert cluster.events_of("worker_lost")[0]["detail"]["silent_ms"] >= 20 * 100
        assert coordinator.api.get("/health").json["ws_connections"] == 0


def test_new_session_supersedes_the_old_session(fresh_cluster, add_worker):
    coordinator = fresh_cluster.coordinators[0]
    first = add_worker(coordinator, "w-1", incarnation=10)
    coordinator.api.post("pipeline-groups", spec("grp"))
    add_worker(coordinator, "w-1", incarnation=10)
    assert first.wait("Error")["code"] == "superseded"
    assert first.wait("Bye")["code"] == 4001
    first.wait_closed()
    assert coordinator.api.get("workers/w-1").json["status"] == "ready"
    assert "perun_cluster_worker_sessions 1\n" in coordinator.api.get("/metrics").body.decode()
    assert "worker_lost" not in [e["kind"] for e in coordinator.api.get("events").json["events"]]
    assert coordinator.api.get("pipeline-groups/grp").json["placements"][0]["epoch"] == 1


def test_a_higher_incarnation_wins_and_a_lower_one_is_refused(fresh_cluster, add_worker):
    coordinator = fresh_cluster.coordinators[0]
    first = add_worker(coordinator, "w-1", incarnation=10)
    coordinator.api.post("pipeline-groups", spec("grp"))
    second = add_worker(coordinator, "w-1", incarnation=11)
    assert first.wait("Bye")["code"] == 4001
    assert second.wait("Desired")["assignments"][0]["epoch"] == 2
    third = ScriptedWorker(coordinator, "w-1", incarnation=9)
    third.send(third.identify)
    error = third.wait("Error")
    assert (error["code"], error["incarnation"]) == ("stale_incarnation", 11)
    assert coordinator.api.get("workers/w-1").json["incarnation"] == 11


def test_worker_stays_registering_until_it_sends_an_address(fresh_cluster):
    coordinator = fresh_cluster.coordinators[0]
    worker = ScriptedWorker(coordinator, "w-1")
    worker.send({"type": "Identify", "worker_id": "w-1", "api_key": ""})
    worker.wait("Desired")
    shown = coordinator.api.get("workers/w-1").json
    assert (shown["status"], shown["address"]) == ("registering", None)
    assert_error(coordinator.api.post("pipeline-groups", spec("grp")), 503, "no_workers_available")
    worker.send(worker.identify)
    wait_status(coordinator.api, "w-1", "ready")
    worker.close()


def test_stale_desired_index_triggers_a_full_resend(fresh_cluster, add_worker):
    coordinator = fresh_cluster.coordinators[0]
    worker = add_worker(coordinator, "w-1")
    coordinator.api.post("pipeline-groups", spec("grp"))
    index = worker.wait("Assign")["index"]
    for acted in (index, index - 1, index - 1):
        worker.send({"type": "Heartbeat", "events_processed": 0, "pipelines_running": 1, "desired_index": acted})
    again = worker.wait("Desired", since=worker.received.index(worker.wait("Assign")))
    assert again["index"] == index and len(again["assignments"]) == 1


def test_binary_and_oversized_messages_close(shared_cluster):
    for payload, code in ((b"\x00", 1003), ("x" * ((1 << 20) + 1), 1009)):
        worker = ScriptedWorker(shared_cluster.coordinators[0], "w-odd", auto=False)
        worker.socket.send_binary(payload) if isinstance(payload, bytes) else worker.socket.send(payload)
        assert worker.wait_closed() in (code, 1006)
    assert shared_cluster.coordinators[0].api.get("/health").status == 200


def test_coordinator_sends_bye_on_shutdown(fresh_cluster, add_worker):
    worker = add_worker(fresh_cluster.coordinators[0], "w-1")
    assert fresh_cluster.coordinators[0].process.terminate() == 0
    assert worker.wait("Bye")["code"] == 1001


def test_reports_of_wrong_epochs_change_nothing(fresh_cluster, add_worker):
    coordinator = fresh_cluster.coordinators[0]
    worker = add_worker(coordinator, "w-1")
    placement = coordinator.api.post("pipeline-groups", spec("grp")).json["placements"][0]
    for epoch in (0, 2, 99):
        worker.report(placement["pipeline_id"], epoch, "failed", error="no")
    worker.report("77ab10c2-0000-4000-8000-000000000000", 1, "running")
    worker.send({"type": "Heartbeat", "events_processed": 0, "pipelines_running": 1})
    worker.wait("HeartbeatAck")
    assert coordinator.api.get("pipeline-groups/grp").json["placements"][0] == placement
    assert json.loads(coordinator.api.get("/livez").body)["status"] == "ok"
