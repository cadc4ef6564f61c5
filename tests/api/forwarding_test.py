"""Section 1.2 of docs/api.md: any coordinator takes any request, whoever leads and whoever dies."""
import signal
import time

import pytest

from conftest import FLAGS, founded, is_error, spec, wait_status
from tests.harness.cluster import LONG_REIGN, Cluster
from tests.harness.process import wait_until


def parts(cluster):
    leader = cluster.wait_leader()
    return leader, [c for c in cluster.coordinators if c is not leader]


def timeouts(coordinator):
    """How many writes that it sent on to a leader waited for an answer until their time was over."""
    lines = coordinator.api.get("/metrics").body.decode().splitlines()
    return next(float(line.split()[-1]) for line in lines if line.startswith('perun_cluster_forwarded_requests_total{result="timeout"}'))


def write(coordinator, body, **more):
    """The answer to a connector once somebody leads: 421 says that nobody did within 3 s, and that nothing was done."""
    return wait_until(lambda: (lambda a: a if a.status != 421 else None)(coordinator.api.post("connectors", body, **more)), 30, "a leader")


def test_a_write_on_a_follower_is_done_by_the_leader_and_visible_where_it_was_sent(steady, joined):
    leader, (follower, other) = parts(steady)
    joined(follower, "w-1")
    answer = follower.api.post("pipeline-groups", spec("grp"), headers={"x-request-id": "r-5"})
    assert answer.status == 201 and answer.json["status"] == "running"
    assert (answer.headers["x-perun-node"], answer.headers["x-perun-leader"]) == (str(leader.id),) * 2
    assert answer.headers["x-request-id"] == "r-5" and answer.headers["etag"] == '"1"' and "location" in answer.headers
    assert follower.api.get("pipeline-groups/grp").status == 200
    assert other.api.get("pipeline-groups/grp?consistency=strong").json == leader.api.get("pipeline-groups/grp").json
    assert other.api.get("pipeline-groups/grp?consistency=strong").headers["x-perun-node"] == str(leader.id)
    assert other.api.get("pipeline-groups").headers["x-perun-node"] == str(other.id)
    assert is_error(follower.api.post("pipeline-groups", spec("grp", ("z",))), 409, "group_exists")
    assert is_error(follower.api.put("pipeline-groups/grp", spec("grp", ("z",)), headers={"if-match": '"9"'}), 412, "version_mismatch")
    is_error(follower.api.delete("workers/none"), 404, "worker_not_found")
    created = leader.api.get("events?kind=group_created").json["events"][0]
    assert (created["request_id"], created["node"]) == ("r-5", leader.id)


def test_key_and_json_are_checked_before_anything_is_forwarded(trio):
    _, (follower, _) = parts(trio)
    answer = follower.api.post("pipeline-groups", b"{")
    is_error(answer, 400, "malformed_json")
    assert answer.headers["x-perun-node"] == str(follower.id)


def test_a_worker_of_a_follower_is_driven_by_it_and_lost_by_it(steady, joined):
    leader, (follower, other) = parts(steady)
    first, second = joined(follower, "w-1"), None
    assert leader.api.post("pipeline-groups", spec("grp")).json["status"] == "running"
    second = joined(other, "w-2")
    wait_status(leader.api, "w-2", "ready")
    shown = leader.api.get("workers/w-1").json
    assert shown["coordinator"] == follower.id and follower.api.get("/health").json["ws_connections"] == 1
    first.send({"type": "Heartbeat", "events_processed": 77, "pipelines_running": 1})
    wait_until(lambda: other.api.get("workers/w-1").json["events_processed"] == 77, 5, "counters told to the others")
    first.abort()
    assert second.wait("Assign")["assignment"]["epoch"] == 2
    wait_status(leader.api, "w-1", "unhealthy")
    follower.process.wait_line("WebSocket disconnected")
    leader.process.wait_line("triggering failover")


def test_the_death_of_the_leader_is_short_and_its_workers_are_not_lost(steady, joined):
    leader, (follower, other) = parts(steady)
    joined(leader, "w-1", incarnation=5)
    group = leader.api.post("pipeline-groups", spec("grp")).json
    wait_until(lambda: follower.api.get("pipeline-groups/grp").status == 200 and follower.api.get("pipeline-groups/grp").json["status"] == "running")
    leader.kill()
    answer = write(follower, {"name": "after", "connector_type": "console"})
    if answer.status == 503:
        is_error(answer, 503, "outcome_unknown")
        answer = write(follower, {"name": "after", "connector_type": "console"})
    assert answer.status in (200, 201) and not timeouts(follower)
    joined(other, "w-1", incarnation=5)
    wait_until(lambda: follower.api.get("workers/w-1").json["coordinator"] == other.id, 5, "w-1 at its new home")
    shown = follower.api.get("pipeline-groups/grp").json
    assert shown["placements"] == group["placements"]
    assert "worker_lost" not in [e["kind"] for e in follower.api.get("events?limit=1000").json["events"]]
    leader.start()
    steady.wait_leader()
    wait_until(lambda: leader.api.get("pipeline-groups/grp").json == shown, 5, "the returned one has caught up")


def test_workers_of_a_dead_coordinator_that_appear_nowhere_are_lost(steady, joined):
    _, (follower, other) = parts(steady)
    joined(follower, "w-1")
    second = joined(other, "w-2")
    assert other.api.post("pipeline-groups", spec("grp", worker_affinity="w-1")).json["placements"][0]["worker_id"] == "w-1"
    follower.kill()
    assert second.wait("Assign", timeout=12)["assignment"]["epoch"] == 2
    wait_status(other.api, "w-1", "unhealthy")
    assert other.api.get("workers/w-1").json["status_reason"] == "coordinator_gone"


def test_without_a_majority_reads_go_on_and_writes_say_so_in_time(trio):
    leader, (follower, other) = parts(trio)
    other.kill()                         # first: else the two would elect one of them
    leader.kill()
    wait_until(lambda: follower.api.get("/raft/metrics").json["current_leader"] is None, 5, "no leader")
    began = time.monotonic()
    answer = follower.api.post("connectors", {"name": "never", "connector_type": "console"})
    is_error(answer, 421, "not_leader")
    assert answer.json["error"] == "Not the leader coordinator: no leader elected yet" and "retry-after" in answer.headers
    assert time.monotonic() - began > 2.5 and not timeouts(follower)
    assert follower.api.get("/health").status == 200 and follower.api.get("workers").status == 200
    assert follower.api.get("/readyz").status == 503 and follower.api.get("/livez").status == 200
    is_error(follower.api.get("workers?consistency=strong"), 421, "not_leader")
    members = follower.api.get("members").json
    assert members["total"] == 3 and members["leader_id"] is None and all(m["match_index"] is None for m in members["members"])
    other.start(wait=False)
    assert write(follower, {"name": "soon", "connector_type": "console"}).status == 201


def test_leadership_is_handed_over_on_request_and_on_sigterm(steady):
    leader, (follower, other) = parts(steady)
    answer = other.api.post("leader", {"node_id": follower.id})
    assert answer.status == 200 and answer.json["leader_id"] == follower.id
    wait_until(lambda: steady.leader() is follower, 5, "the one that was asked for")
    assert follower.process.terminate() == 0
    assert leader.api.post("connectors", {"name": "quick", "connector_type": "console"}).status == 201
    assert not timeouts(leader)
    states = [c.api.get("/raft/metrics").json["state"] for c in (leader, other)]
    assert sorted(states) == ["Follower", "Leader"]


def test_all_coordinators_gone_and_back_lose_nothing(trio, joined):
    leader, (follower, _) = parts(trio)
    joined(leader, "w-1", incarnation=5)
    group = follower.api.post("pipeline-groups", spec("grp", ("px", "py"))).json
    for coordinator in trio.coordinators:
        coordinator.kill()
    for coordinator in trio.coordinators:
        coordinator.flags += ["--reconnect-grace", "60"]             # counted from the first leader: the last of them may start later
        coordinator.start(wait=False)
    wait_until(lambda: follower.api.get("/health").status == 200)
    trio.wait_leader()
    worker = joined(follower, "w-1", incarnation=5)
    assert sorted(a["epoch"] for a in worker.wait("Desired")["assignments"]) == [1, 1]
    assert follower.api.get("pipeline-groups/grp").json["placements"] == group["placements"]


def test_a_register_on_a_follower_makes_it_the_home(steady):
    _, (follower, _) = parts(steady)
    body = {"worker_id": "w-r", "address": "http://127.0.0.1:9", "api_key": "", "capacity": {"cpu_cores": 1, "pipelines_running": 0, "max_pipelines": 1}}
    answer = follower.api.post("workers/register", body)
    assert answer.status == 201 and sorted(answer.json["coordinators"]) == sorted(steady.peer_urls)
    assert follower.api.get("workers/w-r").json["coordinator"] == follower.id


def test_a_write_under_way_to_a_leader_that_falls_silent_is_answered_when_another_leads(trio):
    for attempt in range(5):
        leader, (follower, _) = parts(trio)
        body, key = {"name": f"silent_{attempt}", "connector_type": "console"}, {"idempotency-key": f"silent-{attempt}"}
        leader.process.signal(signal.SIGSTOP)          # no RST, no FIN: its kernel goes on taking what is sent
        try:
            answer = write(follower, body, headers=key)
            assert not timeouts(follower)
            is_late = answer.status == 503
            if is_late:
                is_error(answer, 503, "outcome_unknown")
                answer = write(follower, body, headers=key)
            assert answer.status == 201                # at once if the election was over before the write was sent
        finally:
            leader.process.signal(signal.SIGCONT)
        wait_until(lambda l=leader: l.raft()["leader_id"] not in (None, l.id), 10, "the thawed one follows")
        wait_until(lambda l=leader, n=body["name"]: l.api.get(f"connectors/{n}").status == 200, 10, "the thawed one has caught up")
        if is_late:
            return
    raise AssertionError("no write was under way when its leader fell silent")


def test_a_leader_whose_followers_are_silent_refuses_nothing_on_its_own_word():
    """Another one may lead by now and know better: what is said without an entry in the log waits until the group has confirmed the leader."""
    group = Cluster(coordinators=3, workers=0, broker=False, coordinator_flags=FLAGS + LONG_REIGN)
    leader, *followers = group.coordinators
    stored, other = ({"name": "stored", "connector_type": "console", "description": n} for n in "12")
    asked = [("DELETE", "connectors/none", None, 404), ("PUT", "connectors/none", {**stored, "name": "none"}, 404), ("PUT", "connectors/stored", stored, 200),
             ("POST", "connectors", stored, 200), ("POST", "connectors", other, 409), ("POST", "rebalance", None, 200),
             ("DELETE", "workers/none", None, 404), ("DELETE", "pipeline-groups/none", None, 404)]
    with group:
        founded(group)
        assert followers[0].api.post("leader", {"node_id": leader.id}).status == 200
        group.wait_leader()
        assert leader.api.post("connectors", stored).status == 201
        for follower in followers:
            follower.process.freeze()
        try:
            for method, path, body, _ in asked:
                with pytest.raises(ConnectionError, match="TimeoutError"):
                    leader.api.request(method, path, body, timeout=0.3)
            assert leader.api.get("/raft/metrics").json["state"] == "Leader"
        finally:
            for follower in followers:
                follower.process.thaw()
        group.wait_leader()
        assert [leader.api.request(method, path, body).status for method, path, body, _ in asked] == [status for *_, status in asked]


def test_what_a_client_asked_for_holds_after_it_has_left_and_the_write_has_waited_for_a_leader(trio, joined):
    """Nobody leads when the writes arrive, and who took them leads next: preconditions and parameters are those of their arrival."""
    leader, (follower, behind) = parts(trio)
    joined(follower, "w-1")
    assert leader.api.post("pipeline-groups", spec("grp")).json["version"] == 1
    behind.kill()
    assert leader.api.post("connectors", {"name": "newer", "connector_type": "console"}).status == 201      # `behind` lacks it: it cannot win
    leader.kill()
    wait_until(lambda: follower.raft()["leader_id"] is None, what="no leader")
    follower.process.freeze()            # its kernel takes the writes. They wait 3 s for a leader once it goes on: no time for a process to start
    asked = [("PUT", "pipeline-groups/grp", spec("grp", ("other",)), {"if-match": '"9"'}),
             ("DELETE", "pipeline-groups/grp", None, {"if-match": '"9"'}),
             ("DELETE", "workers/w-1?force=true", None, {})]            # without force it would go on draining: no other worker is there
    for method, path, body, headers in asked:
        with pytest.raises(ConnectionError, match="TimeoutError"):
            follower.api.request(method, path, body, headers=headers, timeout=0.1)
    behind.start()
    follower.process.thaw()
    assert trio.wait_leader() is follower
    answered = [follower.process.wait_line(f"method={method} path=/api/v1/cluster/{path.split('?')[0]}") for method, path, *_ in asked]
    assert [line.split("status=")[1].split()[0] for line in answered] == ["412", "412", "200"]
    assert follower.api.get("pipeline-groups/grp").json["version"] == 1
    is_error(follower.api.get("workers/w-1"), 404, "worker_not_found")
