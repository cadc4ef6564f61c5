"""Tests that requests with the same Idempotency-Key take effect once and get the same response, on any coordinator and
across leader changes."""
import threading
import time

import pytest

from conftest import SOURCE, assert_error, spec, unique
from tests.harness.process import wait_until

CONNECTOR = {"name": "mq", "connector_type": "console", "description": "first"}


def key(value=None):
    return {"idempotency-key": value or unique("k")}


def assert_replay(response, first):
    assert (response.status, response.body) == (first.status, first.body)
    assert response.headers["idempotency-replayed"] == "true"
    assert "idempotency-replayed" not in first.headers
    for name in ("etag", "location"):
        assert response.headers.get(name) == first.headers.get(name)


def test_retry_replays_the_first_response(api):
    name, key_header = unique("c").replace("-", "_"), key()
    body = dict(CONNECTOR, name=name)
    first = api.post("connectors", body, headers=key_header)
    assert first.status == 201
    assert_replay(api.post("connectors", body, headers=key_header), first)
    # Without the key, the response is 200 because the connector already exists.
    assert api.post("connectors", body).status == 200
    assert api.put(f"connectors/{name}", dict(body, description="other")).status == 200
    assert api.delete(f"connectors/{name}").status == 200
    assert_replay(
        api.post("connectors", body, headers=key_header), first
    )  # The replay must not recreate the connector.
    assert_error(api.get(f"connectors/{name}"), 404, "connector_not_found")


def test_another_body_or_path_under_the_same_key_is_refused(api):
    name, key_header = unique("c").replace("-", "_"), key()
    assert api.post("connectors", dict(CONNECTOR, name=name), headers=key_header).status == 201
    assert_error(
        api.post("connectors", dict(CONNECTOR, name=name, description="x"), headers=key_header),
        409,
        "idempotency_mismatch",
    )
    assert_error(api.post("rebalance", dict(CONNECTOR, name=name), headers=key_header), 409, "idempotency_mismatch")
    assert api.get(f"connectors/{name}").json["description"] == "first"


def test_error_responses_are_replayed(api):
    key_header = key()
    first = api.post("pipeline-groups/none/rollback", {"version": 1}, headers=key_header)
    assert_error(first, 404, "group_not_found")
    assert_replay(api.post("pipeline-groups/none/rollback", {"version": 1}, headers=key_header), first)


def test_retryable_errors_are_not_recorded(fresh_cluster, add_worker):
    api, key_header = fresh_cluster.coordinators[0].api, key()
    assert_error(api.post("pipeline-groups", spec("grp"), headers=key_header), 503, "no_workers_available")
    add_worker(fresh_cluster.coordinators[0], "w-1")
    response = api.post("pipeline-groups", spec("grp"), headers=key_header)
    assert response.status == 201 and "idempotency-replayed" not in response.headers


@pytest.mark.parametrize("bad", ["", "a b", "x" * 129, "ä".encode().decode("latin-1")])
def test_malformed_keys_are_refused(api, bad):
    assert_error(
        api.post("connectors", dict(CONNECTOR, name=unique("c").replace("-", "_")), headers={"idempotency-key": bad}),
        400,
        "invalid_parameter",
    )


def test_key_is_ignored_on_routes_that_do_not_support_it(api):
    name, key_header = unique("c").replace("-", "_"), key()
    assert api.post("connectors", dict(CONNECTOR, name=name), headers=key_header).status == 201
    response = api.put(f"connectors/{name}", dict(CONNECTOR, description="new"), headers=key_header)
    assert response.status == 200 and response.json["description"] == "new"
    assert api.post("validate", {"source": SOURCE}, headers=key_header).json["valid"] is True


def test_keys_are_scoped_to_the_actor(keyed_cluster):
    coordinator, mine = keyed_cluster.coordinators[0], key("the-same")
    first = coordinator.api.post("connectors", CONNECTOR, headers=dict(mine))
    other = coordinator.api.post("connectors", CONNECTOR, headers=dict(mine, **{"x-api-key": "k-op"}))
    assert (first.status, other.status) == (201, 200) and "idempotency-replayed" not in other.headers


def test_concurrent_retries_share_one_response(fresh_cluster, add_worker):
    api, key_header = fresh_cluster.coordinators[0].api, key()
    worker = add_worker(fresh_cluster.coordinators[0], "w-1", auto=False)
    responses = []
    callers = [
        threading.Thread(
            target=lambda: responses.append(api.post("pipeline-groups?wait=8", spec("grp"), headers=key_header))
        )
        for _ in range(3)
    ]
    for caller in callers:
        caller.start()
    assignment = worker.wait("Assign")["assignment"]
    assert_error(api.post("pipeline-groups", spec("other"), headers=key_header), 409, "idempotency_mismatch")
    worker.report(assignment["pipeline_id"], 1, "running")
    for caller in callers:
        caller.join()
    assert [a.status for a in responses] == [201] * 3 and len({a.body for a in responses}) == 1
    assert sorted("idempotency-replayed" in a.headers for a in responses) == [False, True, True]
    assert len(api.get("events?kind=group_created").json["events"]) == 1


def test_documented_writes_accept_a_key(fresh_cluster, add_worker):
    coordinator = fresh_cluster.coordinators[0]
    api = coordinator.api
    for worker in ("w-1", "w-2"):
        add_worker(coordinator, worker)
    assert api.post("pipeline-groups", spec("grp", worker_affinity="w-1")).status == 201
    assert api.put("pipeline-groups/grp", spec("grp", ("px", "py"))).status == 200
    for path, body, status in [
        ("pipeline-groups/grp/rollback", {"version": 1}, 200),
        ("pipelines/grp/px/migrate", {"target_worker_id": "w-2"}, None),
        ("rebalance", None, 200),
        ("workers/w-1/drain", None, 200),
        ("workers/w-1/undrain", None, 200),
    ]:
        key_header = key()
        first = api.post(path, body, headers=key_header)
        assert status is None or first.status == status, first
        before = api.get("/raft/metrics").json["last_log_index"]
        assert_replay(api.post(path, body, headers=key_header), first)
        assert path == "pipelines/grp/px/migrate" or api.get("/raft/metrics").json["last_log_index"] == before
        wait_until(lambda: api.get("migrations?active=true").json["total"] == 0, 5, "the migrations to finish")


def test_every_coordinator_replays_across_a_leader_change(stable_trio, add_worker):
    leader = stable_trio.wait_leader()
    followers = [c for c in stable_trio.coordinators if c is not leader]
    add_worker(followers[1], "w-1", incarnation=3)
    key_header, group = key(), spec("grp")
    first = followers[0].api.post("pipeline-groups", group, headers=key_header)
    assert first.status == 201 and first.json["status"] == "running"
    for coordinator in stable_trio.coordinators:
        assert_replay(coordinator.api.post("pipeline-groups", group, headers=key_header), first)
    leader.kill()
    response = wait_until(
        lambda: (lambda a: a if a.status < 421 else None)(
            followers[0].api.post("pipeline-groups", group, headers=key_header)
        ),
        10,
    )
    assert_replay(response, first)
    leader.start()
    wait_until(lambda: leader.raft()["leader_id"], 10, "the restarted coordinator to find a leader")
    assert_replay(leader.api.post("pipeline-groups", group, headers=key_header), first)
    assert len(leader.api.get("events?kind=group_created&limit=1000").json["events"]) == 1


def test_leader_crashes_between_commit_and_response(stable_trio, add_worker):
    """The leader crashes after storing the group, while the request waits for the worker. The new leader finds the key
    and completes the request."""
    leader = stable_trio.wait_leader()
    follower, home = [c for c in stable_trio.coordinators if c is not leader]
    worker = add_worker(home, "w-1", auto=False, incarnation=3)
    key_header, group, responses = key(), spec("grp"), []
    caller = threading.Thread(
        target=lambda: responses.append(follower.api.post("pipeline-groups?wait=8", group, headers=key_header))
    )
    caller.start()
    assignment = worker.wait("Assign")["assignment"]
    leader.kill()
    caller.join()
    assert responses[0].status == 503 and responses[0].json["code"] == "outcome_unknown"
    wait_until(lambda: follower.raft()["leader_id"] not in (None, leader.id), 10, "another leader")
    worker.report(assignment["pipeline_id"], 1, "running")
    second = wait_until(
        lambda: (lambda a: a if a.status < 421 else None)(home.api.post("pipeline-groups", group, headers=key_header)),
        10,
    )
    assert second.status == 201 and second.json["status"] == "running" and second.json["version"] == 1
    again = follower.api.post("pipeline-groups", group, headers=key_header)
    assert (again.status, again.body) == (201, second.body) and again.headers["idempotency-replayed"] == "true"
    assert len(follower.api.get("events?kind=group_created&limit=1000").json["events"]) == 1


def test_retried_leadership_transfer_happens_once(stable_trio):
    leader = stable_trio.wait_leader()
    follower = next(c for c in stable_trio.coordinators if c is not leader)
    key_header = key()
    first = follower.api.post("leader", {}, headers=key_header)
    assert first.status == 200 and first.json["leader_id"] != leader.id
    for coordinator in stable_trio.coordinators:
        response = coordinator.api.post("leader", {}, headers=key_header)
        assert (response.status, response.body) == (200, first.body) and response.headers[
            "idempotency-replayed"
        ] == "true"
    assert follower.raft()["leader_id"] == first.json["leader_id"]


def test_keys_survive_a_restart(fresh_cluster):
    coordinator, key_header = fresh_cluster.coordinators[0], key()
    first = coordinator.api.post("connectors", CONNECTOR, headers=key_header)
    coordinator.kill()
    coordinator.start()
    wait_until(lambda: coordinator.raft()["leader_id"], 10, "a leader after the restart")
    assert_replay(coordinator.api.post("connectors", CONNECTOR, headers=key_header), first)


def test_retries_during_leader_changes_take_effect_once(stable_trio):
    """Clients repeat every write on all coordinators while leadership is transferred twice."""
    stable_trio.wait_leader()
    count, problems, expected = 60, [], {}

    def write(number, responses):
        body = {"name": f"n{number}", "connector_type": "console"}
        key_header, deadline = key(f"write-{number}"), time.monotonic() + 25
        while len(responses) < 2 and time.monotonic() < deadline:
            for coordinator in stable_trio.coordinators:
                response = coordinator.api.post("connectors", body, headers=key_header)
                if response.status < 421:
                    responses.append((response.status, response.body))
                elif response.status not in (421, 503):
                    problems.append(response)

    def run(numbers):
        for number in numbers:
            write(number, expected.setdefault(number, []))

    callers = [threading.Thread(target=run, args=(range(at, count, 4),)) for at in range(4)]
    for caller in callers:
        caller.start()
    for _ in range(2):
        before = stable_trio.wait_leader()
        before.api.post("leader", {})
        wait_until(lambda: before.raft()["leader_id"] not in (None, before.id), 5, "another leader")
    for caller in callers:
        caller.join()
    assert problems == []
    assert all(
        len(responses) >= 2 and len(set(responses)) == 1 and responses[0][0] == 201 for responses in expected.values()
    ), expected
    api = stable_trio.coordinators[0].api
    # Use a strong read, because this coordinator may not have applied the last writes yet.
    assert api.get("connectors?limit=1000&consistency=strong").json["total"] == count
    events = api.get("events?kind=connector_created&limit=1000&consistency=strong").json["events"]
    assert sorted(e["subject"]["id"] for e in events) == sorted(f"n{i}" for i in range(count))
