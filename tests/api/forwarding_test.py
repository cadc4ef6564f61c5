"""Tests that every coordinator accepts every request, including during leader changes and coordinator failures."""
import signal
import time

import pytest

from conftest import FLAGS, wait_bootstrapped, assert_error, spec, wait_status
from tests.harness.cluster import STABLE_LEADER, Cluster
from tests.harness.process import wait_until


def leader_and_followers(cluster):
    leader = cluster.wait_leader()
    return leader, [c for c in cluster.coordinators if c is not leader]


def timeouts(coordinator):
    """Return the number of requests that this coordinator forwarded to a leader and that timed out."""
    lines = coordinator.api.get("/metrics").body.decode().splitlines()
    return next(
        float(line.split()[-1])
        for line in lines
        if line.startswith('perun_cluster_forwarded_requests_total{result="timeout"}')
    )


def write(coordinator, body, **more):
    """Create a connector and return the response. Retry on 421, which means that no leader was elected within 3 s and
    the request had no effect."""
    return wait_until(
        lambda: (lambda a: a if a.status != 421 else None)(coordinator.api.post("connectors", body, **more)),
        30,
        "a leader",
    )


def test_follower_forwards_a_write_and_then_serves_its_result(stable_trio, add_worker):
    leader, (follower, other) = leader_and_followers(stable_trio)
    add_worker(follower, "w-1")
    response = follower.api.post("pipeline-groups", spec("grp"), headers={"x-request-id": "r-5"})
    assert response.status == 201 and response.json["status"] == "running"
    assert (response.headers["x-perun-node"], response.headers["x-perun-leader"]) == (str(leader.id),) * 2
    assert (
        response.headers["x-request-id"] == "r-5"
        and response.headers["etag"] == '"1"'
        and "location" in response.headers
    )
    assert follower.api.get("pipeline-groups/grp").status == 200
    assert other.api.get("pipeline-groups/grp?consistency=strong").json == leader.api.get("pipeline-groups/grp").json
    assert other.api.get("pipeline-groups/grp?consistency=strong").headers["x-perun-node"] == str(leader.id)
    assert other.api.get("pipeline-groups").headers["x-perun-node"] == str(other.id)
    assert assert_error(follower.api.post("pipeline-groups", spec("grp", ("z",))), 409, "group_exists")
    assert assert_error(
        follower.api.put("pipeline-groups/grp", spec("grp", ("z",)), headers={"if-match": '"9"'}),
        412,
        "version_mismatch",
    )
    assert_error(follower.api.delete("workers/none"), 404, "worker_not_found")
    created = leader.api.get("events?kind=group_created").json["events"][0]
    assert (created["request_id"], created["node"]) == ("r-5", leader.id)


def test_key_and_json_are_checked_before_anything_is_forwarded(trio):
    _, (follower, _) = leader_and_followers(trio)
    response = follower.api.post("pipeline-groups", b"{")
    assert_error(response, 400, "malformed_json")
    assert response.headers["x-perun-node"] == str(follower.id)


def test_follower_manages_its_workers_and_detects_their_loss(stable_trio, add_worker):
    leader, (follower, other) = leader_and_followers(stable_trio)
    first, second = add_worker(follower, "w-1"), None
    assert leader.api.post("pipeline-groups", spec("grp")).json["status"] == "running"
    second = add_worker(other, "w-2")
    wait_status(leader.api, "w-2", "ready")
    shown = leader.api.get("workers/w-1").json
    assert shown["coordinator"] == follower.id and follower.api.get("/health").json["ws_connections"] == 1
    first.send({"type": "Heartbeat", "events_processed": 77, "pipelines_running": 1})
    wait_until(
        lambda: other.api.get("workers/w-1").json["events_processed"] == 77,
        5,
        "the counters to reach the other coordinator",
    )
    first.abort()
    assert second.wait("Assign")["assignment"]["epoch"] == 2
    wait_status(leader.api, "w-1", "unhealthy")
    follower.process.wait_line("WebSocket disconnected")
    leader.process.wait_line("triggering failover")


def test_leader_crash_recovers_quickly_without_losing_workers(stable_trio, add_worker):
    leader, (follower, other) = leader_and_followers(stable_trio)
    add_worker(leader, "w-1", incarnation=5)
    group = leader.api.post("pipeline-groups", spec("grp")).json
    wait_until(
        lambda: follower.api.get("pipeline-groups/grp").status == 200
        and follower.api.get("pipeline-groups/grp").json["status"] == "running"
    )
    leader.kill()
    response = write(follower, {"name": "after", "connector_type": "console"})
    if response.status == 503:
        assert_error(response, 503, "outcome_unknown")
        response = write(follower, {"name": "after", "connector_type": "console"})
    assert response.status in (200, 201) and not timeouts(follower)
    add_worker(other, "w-1", incarnation=5)
    wait_until(
        lambda: follower.api.get("workers/w-1").json["coordinator"] == other.id,
        5,
        "w-1 to register with the other coordinator",
    )
    shown = follower.api.get("pipeline-groups/grp").json
    assert shown["placements"] == group["placements"]
    assert "worker_lost" not in [e["kind"] for e in follower.api.get("events?limit=1000").json["events"]]
    leader.start()
    stable_trio.wait_leader()
    wait_until(lambda: leader.api.get("pipeline-groups/grp").json == shown, 5, "the restarted coordinator to catch up")


def test_workers_of_a_dead_coordinator_are_lost_unless_they_reconnect(stable_trio, add_worker):
    _, (follower, other) = leader_and_followers(stable_trio)
    add_worker(follower, "w-1")
    second = add_worker(other, "w-2")
    assert (
        other.api.post("pipeline-groups", spec("grp", worker_affinity="w-1")).json["placements"][0]["worker_id"]
        == "w-1"
    )
    follower.kill()
    assert second.wait("Assign", timeout=12)["assignment"]["epoch"] == 2
    wait_status(other.api, "w-1", "unhealthy")
    assert other.api.get("workers/w-1").json["status_reason"] == "coordinator_gone"


def test_without_quorum_reads_succeed_and_writes_fail_promptly(trio):
    leader, (follower, other) = leader_and_followers(trio)
    other.kill()  # Kill the follower first, or the two followers would elect a new leader.
    leader.kill()
    wait_until(
        lambda: follower.api.get("/raft/metrics").json["current_leader"] is None, 5, "the follower to report no leader"
    )
    started = time.monotonic()
    response = follower.api.post("connectors", {"name": "never", "connector_type": "console"})
    assert_error(response, 421, "not_leader")
    assert response.json["error"] == (
        "Not the leader coordinator: no leader elected yet. A majority of the coordinators must be running; "
        "only if half or more have lost their data, see 'perun coordinator recover --help'"
    )
    assert "retry-after" in response.headers
    assert time.monotonic() - started > 2.5 and not timeouts(follower)
    assert follower.api.get("/health").status == 200 and follower.api.get("workers").status == 200
    assert follower.api.get("/readyz").status == 503 and follower.api.get("/livez").status == 200
    assert_error(follower.api.get("workers?consistency=strong"), 421, "not_leader")
    members = follower.api.get("members").json
    assert (
        members["total"] == 3
        and members["leader_id"] is None
        and all(m["match_index"] is None for m in members["members"])
    )
    other.start(wait=False)
    assert write(follower, {"name": "soon", "connector_type": "console"}).status == 201


def test_leadership_is_handed_over_on_request_and_on_sigterm(stable_trio):
    leader, (follower, other) = leader_and_followers(stable_trio)
    response = other.api.post("leader", {"node_id": follower.id})
    assert response.status == 200 and response.json["leader_id"] == follower.id
    wait_until(lambda: stable_trio.leader() is follower, 5, "the requested coordinator to become leader")
    assert follower.process.terminate() == 0
    assert leader.api.post("connectors", {"name": "quick", "connector_type": "console"}).status == 201
    assert not timeouts(leader)
    states = [c.api.get("/raft/metrics").json["state"] for c in (leader, other)]
    assert sorted(states) == ["Follower", "Leader"]


def test_restart_of_all_coordinators_loses_nothing(trio, add_worker):
    leader, (follower, _) = leader_and_followers(trio)
    add_worker(leader, "w-1", incarnation=5)
    group = follower.api.post("pipeline-groups", spec("grp", ("px", "py"))).json
    for coordinator in trio.coordinators:
        coordinator.kill()
    for coordinator in trio.coordinators:
        # The grace period starts when the first leader is elected, possibly before the last coordinator is up.
        coordinator.flags += ["--reconnect-grace", "60"]
        coordinator.start(wait=False)
    wait_until(lambda: follower.api.get("/health").status == 200)
    trio.wait_leader()
    worker = add_worker(follower, "w-1", incarnation=5)
    assert sorted(a["epoch"] for a in worker.wait("Desired")["assignments"]) == [1, 1]
    assert follower.api.get("pipeline-groups/grp").json["placements"] == group["placements"]


def test_worker_belongs_to_the_follower_that_it_registers_with(stable_trio):
    _, (follower, _) = leader_and_followers(stable_trio)
    body = {
        "worker_id": "w-r",
        "address": "http://127.0.0.1:9",
        "api_key": "",
        "capacity": {"cpu_cores": 1, "pipelines_running": 0, "max_pipelines": 1},
    }
    response = follower.api.post("workers/register", body)
    assert response.status == 201 and sorted(response.json["coordinators"]) == sorted(stable_trio.peer_urls)
    assert follower.api.get("workers/w-r").json["coordinator"] == follower.id


def test_write_in_flight_to_a_frozen_leader_returns_after_the_election(trio):
    for attempt in range(5):
        leader, (follower, _) = leader_and_followers(trio)
        body, key = {"name": f"silent_{attempt}", "connector_type": "console"}, {"idempotency-key": f"silent-{attempt}"}
        # The kernel keeps accepting data for a stopped process and sends no RST or FIN.
        leader.process.signal(signal.SIGSTOP)
        try:
            response = write(follower, body, headers=key)
            assert not timeouts(follower)
            is_late = response.status == 503
            if is_late:
                assert_error(response, 503, "outcome_unknown")
                response = write(follower, body, headers=key)
            # The first attempt succeeds if the election finished before the write was sent.
            assert response.status == 201
        finally:
            leader.process.signal(signal.SIGCONT)
        wait_until(
            lambda l=leader: l.raft()["leader_id"] not in (None, l.id), 10, "the old leader to become a follower"
        )
        wait_until(
            lambda l=leader, n=body["name"]: l.api.get(f"connectors/{n}").status == 200,
            10,
            "the old leader to catch up",
        )
        if is_late:
            return
    raise AssertionError("no attempt had a write in flight to the frozen leader")


def test_leader_confirms_leadership_before_responding_to_no_op_writes():
    """A newer leader may have changed the state. A write that adds no log entry must therefore wait until a quorum
    confirms the leader."""
    group = Cluster(coordinators=3, workers=0, broker=False, coordinator_flags=FLAGS + STABLE_LEADER)
    leader, *followers = group.coordinators
    stored, other = ({"name": "stored", "connector_type": "console", "description": n} for n in "12")
    requests = [
        ("DELETE", "connectors/none", None, 404),
        ("PUT", "connectors/none", {**stored, "name": "none"}, 404),
        ("PUT", "connectors/stored", stored, 200),
        ("POST", "connectors", stored, 200),
        ("POST", "connectors", other, 409),
        ("POST", "rebalance", None, 200),
        ("DELETE", "workers/none", None, 404),
        ("DELETE", "pipeline-groups/none", None, 404),
    ]
    with group:
        wait_bootstrapped(group)
        assert followers[0].api.post("leader", {"node_id": leader.id}).status == 200
        group.wait_leader()
        assert leader.api.post("connectors", stored).status == 201
        for follower in followers:
            follower.process.freeze()
        try:
            for method, path, body, _ in requests:
                with pytest.raises(ConnectionError, match="TimeoutError"):
                    leader.api.request(method, path, body, timeout=0.3)
            assert leader.api.get("/raft/metrics").json["state"] == "Leader"
        finally:
            for follower in followers:
                follower.process.thaw()
        group.wait_leader()
        assert [leader.api.request(method, path, body).status for method, path, body, _ in requests] == [
            status for *_, status in requests
        ]


def test_queued_write_keeps_its_parameters_after_the_client_disconnects(trio, add_worker):
    """The writes arrive while there is no leader, and the receiving coordinator then wins the election. It must apply
    the original preconditions and query parameters."""
    leader, (follower, lagging) = leader_and_followers(trio)
    add_worker(follower, "w-1")
    assert leader.api.post("pipeline-groups", spec("grp")).json["version"] == 1
    lagging.kill()
    # `lagging` misses this entry, so it cannot win the election.
    assert leader.api.post("connectors", {"name": "newer", "connector_type": "console"}).status == 201
    leader.kill()
    wait_until(lambda: follower.raft()["leader_id"] is None, what="the follower to report no leader")
    # Freeze the follower so that the writes queue in the kernel. Otherwise they could exceed their 3 s wait for a
    # leader while the other coordinator starts.
    follower.process.freeze()
    requests = [
        ("PUT", "pipeline-groups/grp", spec("grp", ("other",)), {"if-match": '"9"'}),
        ("DELETE", "pipeline-groups/grp", None, {"if-match": '"9"'}),
        # Without `force`, the drain would never finish because there is no other worker.
        ("DELETE", "workers/w-1?force=true", None, {}),
    ]
    for method, path, body, headers in requests:
        with pytest.raises(ConnectionError, match="TimeoutError"):
            follower.api.request(method, path, body, headers=headers, timeout=0.1)
    lagging.start()
    follower.process.thaw()
    assert trio.wait_leader() is follower
    log_lines = [
        follower.process.wait_line(f"method={method} path=/api/v1/cluster/{path.split('?')[0]}")
        for method, path, *_ in requests
    ]
    assert [line.split("status=")[1].split()[0] for line in log_lines] == ["412", "412", "200"]
    assert follower.api.get("pipeline-groups/grp").json["version"] == 1
    assert_error(follower.api.get("workers/w-1"), 404, "worker_not_found")
