"""Tests the coordinator's routes for health, metrics, event history and scaling recommendations."""
import http.client
import json
import re
import signal
import socket
import time

import pytest

from conftest import assert_error, spec
from tests.api.scripted_worker import EventPort
from tests.harness.process import TIMEOUT_S_MIN, wait_until

METRICS = """perun_cluster_workers perun_cluster_pipeline_groups perun_cluster_placements perun_cluster_connectors perun_cluster_members
perun_cluster_ws_connections perun_cluster_workers_lost_total perun_cluster_failover_duration_seconds perun_cluster_health_sweep_duration_seconds
perun_cluster_raft_role perun_cluster_raft_term perun_cluster_raft_commit_index perun_cluster_raft_applied_index perun_cluster_raft_last_log_index
perun_cluster_raft_snapshot_index perun_cluster_raft_is_damaged perun_cluster_raft_has_leader perun_cluster_raft_leader_changes_total perun_cluster_raft_fsync_duration_seconds
perun_cluster_raft_commit_duration_seconds perun_cluster_raft_apply_duration_seconds perun_cluster_proposals_total
perun_cluster_forwarded_requests_total perun_cluster_storage_bytes perun_build_info perun_http_requests_total perun_http_request_duration_seconds
perun_http_connections process_resident_memory_bytes process_cpu_seconds_total process_open_fds process_max_fds process_start_time_seconds""".split()


def test_health_without_workers(fresh_cluster):
    body = fresh_cluster.coordinators[0].api.get("/health").json
    assert body.pop("uptime_seconds") >= 0 and re.match(r"[0-9a-f-]{36}$", body.pop("cluster_id"))
    assert isinstance(body.pop("version"), str) and "last_health_sweep" in body
    body.pop("last_health_sweep")
    assert body.pop("host")["time_ms"] > 0
    assert body == {
        "status": "no_workers",
        "role": "coordinator",
        "node_id": 1,
        "leader_id": 1,
        "workers": {"total": 0, "healthy": 0, "unhealthy": 0, "draining": 0, "dead": 0},
        "ws_connections": 0,
        "pipeline_groups": 0,
        "active_migrations": 0,
        "total_events_processed": 0,
    }


def test_nodes_report_their_clock_and_disk(fresh_cluster):
    (node,) = fresh_cluster.coordinators[0].api.get("nodes").json["nodes"]
    assert (node["role"], node["id"]) == ("coordinator", "1") and node["disk_free_bytes"] > 0
    assert abs(node["clock_offset_ms"]) <= node["clock_error_ms"]


def test_health_status_reflects_the_workers(fresh_cluster, add_worker):
    coordinator = fresh_cluster.coordinators[0]

    def health_status():
        return coordinator.api.get("/health").json["status"]

    add_worker(coordinator, "w-1")
    assert health_status() == "healthy"
    second = add_worker(coordinator, "w-2")
    second.close()
    wait_until(lambda: health_status() == "degraded", 5, "degraded")
    body = coordinator.api.get("/health").json
    assert body["workers"] == {"total": 2, "healthy": 1, "unhealthy": 1, "draining": 0, "dead": 0}
    coordinator.api.post("workers/w-1/drain")
    assert health_status() == "critical"


def test_livez_fails_once_after_a_stall(fresh_cluster):
    coordinator = fresh_cluster.coordinators[0]
    with socket.create_connection((coordinator.api.host, coordinator.port), timeout=30) as connection:
        # This round trip ensures that the first connection is accepted. Its request is then read in the first loop
        # iteration after the stall.
        assert coordinator.api.get("/livez").status == 200
        coordinator.process.signal(signal.SIGSTOP)
        try:
            connection.sendall(b"GET /livez HTTP/1.1\r\nhost: c1\r\nconnection: close\r\n\r\n")
            time.sleep(2.3)  # Stall for longer than the 2 s that /livez tolerates.
        finally:
            coordinator.process.signal(signal.SIGCONT)
        response = b"".join(iter(lambda: connection.recv(65536), b""))
    assert (
        response.startswith(b"HTTP/1.1 503 ")
        and b'"status":"failed"' in response
        and b'"name":"event_loop","ok":false' in response
    )
    wait_until(lambda: coordinator.api.get("/livez").status == 200, 10, "/livez to recover")


def test_ready_livez_readyz(api):
    assert api.get("/ready").json == {"status": "ready", "role": "coordinator"}
    alive = api.get("/livez")
    assert alive.status == 200 and alive.json["status"] == "ok" and alive.json["checks"][0]["name"] == "event_loop"
    ready = api.get("/readyz")
    assert ready.status == 200 and [c["name"] for c in ready.json["checks"]] == [
        "storage",
        "leader",
        "applied",
        "stopping",
    ]


def file_sizes(directory):
    """Return the total sizes of the log files and of the snapshot files, in bytes."""
    files = [path for path in directory.rglob("*") if path.is_file()]
    return tuple(
        sum(path.stat().st_size for path in files if path.name.startswith("snap-") == is_snapshot)
        for is_snapshot in (False, True)
    )


def test_the_storage_metric_is_the_size_of_the_files(fresh_cluster):
    coordinator = fresh_cluster.coordinators[0]
    for n in range(20):
        assert (
            coordinator.api.post(
                "connectors", {"name": f"c{n}", "connector_type": "http", "params": {"url": "http://h/" + "x" * 1000}}
            ).status
            == 201
        )

    def shown():
        """Return the file sizes and the metric values, or None if a file changed during the scrape."""
        before = file_sizes(coordinator.data_dir)
        lines = dict(
            line.rsplit(" ", 1)
            for line in coordinator.api.get("/metrics").body.decode().splitlines()
            if "storage_bytes{" in line
        )
        sizes = tuple(float(lines[f'perun_cluster_storage_bytes{{kind="{kind}"}}']) for kind in ("log", "snapshot"))
        return (before, sizes) if before == file_sizes(coordinator.data_dir) else None

    files, reported = wait_until(shown, 30, "a moment without writes")
    assert reported == files and files[0] > 20000


def test_raft_metrics_and_raft(api):
    body = api.get("/raft/metrics").json
    assert (body["id"], body["state"], body["current_leader"], body["membership"]) == (1, "Leader", 1, "voters 1")
    assert (
        body["last_applied"]["leader_id"] == {"term": body["current_term"], "node_id": 1}
        and body["last_applied"]["index"] > 0
    )
    assert set(body) == {
        "id",
        "state",
        "current_term",
        "current_leader",
        "last_applied",
        "last_log_index",
        "membership",
        "commit_index",
        "snapshot_index",
    }
    raft = wait_until(
        lambda: (shown := api.get("raft").json)["nodes"] and shown, 10, "the first leader to write the member list"
    )
    assert raft["enabled"] is True and raft["this_node_id"] == 1 and raft["leader_id"] == 1
    assert raft["nodes"] == [{"id": 1, "address": api.url, "role": "leader", "is_current": True}]


def test_members_of_a_single_node_cluster(api):
    body = wait_until(lambda: (shown := api.get("members").json)["members"] and shown, 10, "the member list")
    assert (body["total"], body["leader_id"], body["quorum"], body["failures_tolerated"]) == (1, 1, 1, 0)
    member = api.get("members/1").json
    assert member == dict(body["members"][0], match_index=member["match_index"])
    assert (member["role"], member["status"], member["is_leader"], member["lag"]) == ("voter", "HEALTHY", True, 0)
    assert_error(api.get("members/9"), 404, "member_not_found")
    assert_error(api.get("members/x"), 400, "invalid_parameter")
    assert_error(api.post("leader"), 409, "quorum_at_risk")
    assert api.post("leader", {"node_id": 1}).json["leader_id"] == 1
    assert_error(api.post("leader", {"node_id": 9}), 404, "member_not_found")
    assert_error(api.post("leader", {"node_id": "x"}), 400, "invalid_request")


def test_all_metrics_are_exposed(api):
    api.get("workers")
    response = api.get("/metrics")
    assert response.status == 200 and response.headers["content-type"].startswith("text/plain; version=0.0.4")
    text = response.body.decode()
    assert [name for name in METRICS if f"# TYPE {name} " not in text] == []
    assert 'perun_http_requests_total{method="GET",route="/api/v1/cluster/workers",status="200"}' in text
    assert 'perun_cluster_workers{status="ready"} 0' in text and "perun_build_info{version=" in text
    assert api.get("prometheus").status == 200
    for line in text.splitlines():
        assert re.match(r'(# (HELP|TYPE) .+|[a-z_]+(\{([a-z_]+="[^"]*",?)+\})? [-+0-9.eInfNa]+)$', line), line


def test_summary(fresh_cluster, add_worker):
    coordinator = fresh_cluster.coordinators[0]
    add_worker(coordinator, "w-1")
    coordinator.api.post("pipeline-groups", spec("grp"))
    assert coordinator.api.get("summary").json == {
        "total_workers": 1,
        "healthy_workers": 1,
        "unhealthy_workers": 0,
        "draining_workers": 0,
        "total_pipeline_groups": 1,
        "active_pipeline_groups": 1,
        "total_events_processed": 0,
        "events_per_second": 0,
        "events_in": 0,
        "events_out": 0,
        "events_filtered": 0,
        "errors": 0,
        "rejected": 0,
        "missing": 0,
        "unaccounted": 0,
        "repeated": 0,
        "lost": 0,
    }


def test_history_pages_never_split_a_log_index(fresh_cluster, add_worker):
    coordinator = fresh_cluster.coordinators[0]
    api = coordinator.api
    add_worker(coordinator, "w-1")
    api.post("pipeline-groups", spec("grp", ("px", "py")), headers={"x-request-id": "r-1"})
    everything = api.get("events?limit=1000").json
    assert (
        everything["truncated"] is False
        and everything["next_since"] == everything["last_index"] == everything["events"][-1]["index"]
    )
    assert everything["first_index"] == everything["events"][0]["index"]
    assert [e["index"] for e in everything["events"]] == sorted(e["index"] for e in everything["events"])
    seen, since = [], 0
    while since < everything["last_index"]:
        page = api.get(f"events?since={since}&limit=1").json
        assert len({e["index"] for e in page["events"]}) == 1
        seen += page["events"]
        since = page["next_since"]
    assert seen == everything["events"]
    created = api.get("events?kind=group_created").json["events"]
    assert [(e["subject"]["type"], e["actor"], e["request_id"], e["node"]) for e in created] == [
        ("group", "anonymous", "r-1", 1)
    ]
    assert api.get("events?subject=grp").json["events"] == [
        e for e in everything["events"] if e["subject"]["id"].startswith("grp")
    ]
    running = api.get("events?kind=placement_running").json["events"]
    assert {e["subject"]["id"] for e in running} == {"grp/px", "grp/py"}
    assert {(e["detail"]["group"], e["detail"]["pipeline"]) for e in running} == {("grp", "px"), ("grp", "py")}
    for count in range(1, len(everything["events"]) + 2):
        newest = api.get(f"events?last={count}").json
        assert newest["events"] == everything["events"][-count:]
        assert newest["next_since"] == everything["last_index"]
    assert api.get("events?last=1&kind=group_created").json["events"] == created
    assert api.get(f"events?last=5&since={everything['last_index']}").json["events"] == []
    for bad in ("since=x", "limit=0", "limit=1001", "last=0", "last=1001", "last=x", "kind=none"):
        assert_error(api.get(f"events?{bad}"), 400, "invalid_parameter")


def read_events(response, count):
    """Read `count` server-sent events and return them as (id, event, data) tuples."""
    found, current = [], {}
    while len(found) < count:
        line = response.readline().decode().rstrip("\n")
        if line.startswith(":"):
            continue
        if line == "" and current:
            found.append((int(current.get("id", 0)), current["event"], json.loads(current["data"])))
            current = {}
        elif ": " in line:
            key, value = line.split(": ", 1)
            current[key] = value
    return found


def open_stream(api, query="", headers=None):
    connection = http.client.HTTPConnection(api.host, api.port, timeout=TIMEOUT_S_MIN)
    connection.request("GET", "/api/v1/cluster/events/stream" + query, headers=headers or {})
    response = connection.getresponse()
    assert response.status == 200 and response.getheader("content-type") == "text/event-stream"
    return connection, response


def test_history_stream_can_be_resumed(fresh_cluster, add_worker):
    coordinator = fresh_cluster.coordinators[0]
    connection, response = open_stream(coordinator.api)
    add_worker(coordinator, "w-1")
    index, kind, data = read_events(response, 1)[0]
    assert (
        kind == data["kind"] == "worker_registered"
        and index == data["index"]
        and data["subject"] == {"type": "worker", "id": "w-1"}
    )
    connection.close()
    assert coordinator.api.post("connectors", {"name": "later", "connector_type": "console"}).status == 201
    for query, headers in ((f"?since={index}", {}), ("", {"Last-Event-ID": str(index)})):
        connection, response = open_stream(coordinator.api, query, headers)
        assert read_events(response, 1)[0][1] == "connector_created"
        connection.close()
    assert_error(coordinator.api.get("events/stream?since=x"), 400, "invalid_parameter")


def test_only_the_last_event_of_a_log_entry_has_an_id(fresh_cluster, add_worker):
    """A client that resumes from an id must have received all events of that log entry."""
    coordinator = fresh_cluster.coordinators[0]
    add_worker(coordinator, "w-1", address="http://127.0.0.1:9")
    connection, response = open_stream(coordinator.api)
    assert coordinator.api.post("pipeline-groups?wait=0", spec("grp", ("px", "py"))).status == 201
    events = read_events(response, 3)
    index = events[0][2]["index"]
    assert [(given, data["index"]) for given, _, data in events] == [(0, index), (0, index), (index, index)], events
    connection.close()


def test_stream_sends_only_changed_counters(fresh_cluster, add_worker):
    coordinator = fresh_cluster.coordinators[0]
    worker = add_worker(coordinator, "w-1", address="http://127.0.0.1:9")
    assert coordinator.api.post("pipeline-groups", spec("grp", ("px", "py"))).status == 201

    def count(**events_in):
        rows = [
            {"pipeline_name": name, "group": "grp", "events_in": n, "events_out": 0, "connector_health": []}
            for name, n in events_in.items()
        ]
        worker.send(
            {
                "type": "Heartbeat",
                "events_processed": 1,
                "pipelines_running": 2,
                "pipeline_metrics": rows,
                "memory_used_bytes": 7,
            }
        )
        wait_until(
            lambda: {p["pipeline_name"]: p["events_in"] for p in coordinator.api.get("metrics").json["pipelines"]}
            == events_in,
            10,
            "the counters",
        )

    count(px=1, py=1)
    connection, response = open_stream(coordinator.api, "?counters=true")
    _, kind, first = read_events(response, 1)[0]
    assert isinstance(first.pop("conditions_hash"), int)
    assert kind == "counters" and first == {
        "applied_index": coordinator.api.get("/raft/metrics").json["last_applied"]["index"],
        "pipelines": coordinator.api.get("metrics").json["pipelines"],
        "workers": [{"id": "w-1", "memory_used_bytes": 7, "memory_limit_bytes": 0}],
    }
    second = read_events(response, 1)[0][2]
    assert len(first["pipelines"]) == 2 and second["pipelines"] == second["workers"] == []
    count(px=1, py=2)
    changed = wait_until(lambda: read_events(response, 1)[0][2]["pipelines"], 10, "the change")
    assert [(p["pipeline_name"], p["events_in"]) for p in changed] == [("py", 2)]
    connection.close()


def test_stream_sends_null_operators_when_they_are_unavailable(fresh_cluster, add_worker):
    coordinator = fresh_cluster.coordinators[0]
    assert_error(coordinator.api.get("events/stream?operators=px"), 400, "invalid_parameter")
    with socket.create_server(("127.0.0.1", 0)) as unresponsive:
        unresponsive.settimeout(TIMEOUT_S_MIN)
        add_worker(coordinator, "w-1", address=f"http://127.0.0.1:{unresponsive.getsockname()[1]}")
        assert coordinator.api.post("pipeline-groups", spec("grp", ("px",))).status == 201
        connection, response = open_stream(coordinator.api, "?operators=grp/px")
        with unresponsive.accept()[
            0
        ] as request:  # The client disconnects while the request to the worker is in flight.
            response.close()
            connection.close()
            request.settimeout(TIMEOUT_S_MIN)
            while request.recv(4096):
                pass
    for path in "grp/px", "grp/other", "other/px":
        connection, response = open_stream(coordinator.api, f"?operators={path}")
        events = (read_events(response, 1)[0] for _ in range(10))
        assert next(data for _, kind, data in events if kind == "operators") == {
            "events_late": None,
            "operators_total": None,
            "operators": None,
        }
        connection.close()


def test_follower_stream_relays_the_member_list_and_flags_it_stale_without_a_leader(trio):
    leader = trio.wait_leader()
    follower, other = (c for c in trio.coordinators if c is not leader)
    connection, response = open_stream(follower.api, "?members=true")

    def members():
        _, kind, data = read_events(response, 1)[0]
        return data if kind == "members" else {}

    wait_until(
        lambda: [m["lag"] for m in members().get("members", [])] == [0, 0, 0], 60, "the replication lag from the leader"
    )
    leader.kill()
    other.kill()
    wait_until(lambda: "stale_since" in members(), 60, "the member list to be marked stale")
    connection.close()


def test_each_key_may_use_half_of_the_remaining_streams(keyed_cluster):
    streams = []
    for key, name, limit in (("k-view", "eye", 64), ("k-op", "ci", 32), ("k-admin", "root", 16)):
        api, others = keyed_cluster.coordinators[0].api, len(streams)
        streams += [open_stream(api, headers={"x-api-key": key}) for _ in range(limit)]
        refusal = assert_error(api.get("events/stream", headers={"x-api-key": key}), 503, "overloaded")["error"]
        assert f"({limit} with key '{name}', {others} with other keys). Close a trace or a dashboard" in refusal


def test_stream_count_is_limited(fresh_cluster):
    api = fresh_cluster.coordinators[0].api
    streams = [open_stream(api) for _ in range(64)]
    assert_error(api.get("events/stream"), 503, "overloaded")
    streams.pop()[0].close()
    wait_until(lambda: [open_stream(api)], 5, "a free stream slot")


POLICY = {
    "min_workers": 2,
    "max_workers": 10,
    "up_threshold": 5.0,
    "down_threshold": 1.0,
    "cooldown_secs": 60,
    "webhook_url": None,
}


def test_scaling(fresh_cluster, add_worker):
    api = fresh_cluster.coordinators[0].api
    advice = api.get("scaling").json
    assert advice.pop("timestamp").endswith("Z")
    assert advice == {
        "action": "stable",
        "current_workers": 0,
        "target_workers": 0,
        "reason": "No scaling policy configured",
        "avg_pipelines_per_worker": 0,
        "total_pipelines": 0,
        "lagging_pipelines": 0,
    }
    assert api.get("scaling-policy").json == {
        "min_workers": 0,
        "max_workers": 100,
        "up_threshold": 5,
        "down_threshold": 1,
        "cooldown_secs": 60,
        "webhook_url": None,
    }
    assert api.put("scaling-policy", POLICY).json == POLICY == api.get("scaling-policy").json
    advice = api.get("scaling").json
    assert advice["action"] == "scale_up" and advice["target_workers"] == 2


def test_scaling_webhook_is_called_once_per_cooldown(fresh_cluster):
    port = EventPort()
    fresh_cluster.coordinators[0].api.put(
        "scaling-policy", dict(POLICY, webhook_url=port.url + "/scale", cooldown_secs=3600)
    )
    path, _, body = wait_until(lambda: port.requests, 5, "the webhook call")[0]
    assert path == "/scale" and (body["action"], body["target_workers"]) == ("scale_up", 2)
    port.close()
    assert len(port.requests) == 1


@pytest.mark.parametrize(
    "change, status, code",
    [
        ({"min_workers": None}, 400, "invalid_request"),
        ({"min_workers": "2"}, 400, "invalid_request"),
        ({"webhook_url": 7}, 400, "invalid_request"),
        ({"min_workers": 11}, 422, "invalid_spec"),
        ({"up_threshold": 0.5}, 422, "invalid_spec"),
        ({"max_workers": 1001}, 422, "invalid_spec"),
        ({"webhook_url": "ftp://x"}, 422, "invalid_spec"),
        ({"down_threshold": -1}, 422, "invalid_spec"),
    ],
)
def test_bad_scaling_policies(api, change, status, code):
    assert_error(api.put("scaling-policy", dict(POLICY, **change)), status, code)
