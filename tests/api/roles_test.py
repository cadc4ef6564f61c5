"""Tests authorization by calling every coordinator and worker route with every type of key.

The routes are read from routes.def, so new routes are covered automatically."""
import http.client
import json
import re
import signal

import pytest

from conftest import FLAGS, assert_error
from tests.api.scripted_worker import ScriptedWorker
from tests.harness.cluster import Cluster
from tests.harness.http import Api
from tests.harness.peer_call import peer_status
from tests.harness.process import ROOT, wait_until

SECRET = "a secret of more than sixteen characters"
KEYS = {
    "anonymous": None,
    "wrong": "k-wrong",
    "worker": "k-workers",
    "viewer": "k-viewer",
    "operator": "k-operator",
    "admin": "k-admin",
    "secret": SECRET,
}
RANKS = {
    "VIEWER": ("viewer", "operator", "admin"),
    "OPERATOR": ("operator", "admin"),
    "ADMIN": ("admin",),
    "WORKER": ("worker", "admin"),
}
REGISTRATION = {
    "worker_id": "w-rest",
    "address": "http://127.0.0.1:1",
    "api_key": "",
    "capacity": {"cpu_cores": 1, "pipelines_running": 0, "max_pipelines": 1},
}


def routes(path, row):
    """Return (method, path, role, flags) for each row of a routes.def file."""
    found = re.findall(row, (ROOT / path).read_text(), re.M)
    assert len(found) == (ROOT / path).read_text().count("\nX("), "cannot parse all rows of routes.def"
    return [
        (
            method,
            re.sub(r"\{\w+\}", "w-rest", pattern.replace("CLUSTER ", "/api/v1/cluster").replace('"', "")),
            role,
            flags,
        )
        for method, pattern, role, flags in found
    ]


COORDINATOR_ROUTES = routes("coordinator/api/routes.def", r'^X\((\w+), ((?:CLUSTER )?"[^"]+"),\s+(\w+),\s+([^,]+),')
WORKER_ROUTES = routes("worker/api/routes.def", r'^X\(\w+, (\w+), ("[^"]+"),\s+(\w+),\s+([^,]+),')


@pytest.fixture(scope="module")
def guarded(tmp_path_factory):
    directory = tmp_path_factory.mktemp("keys")
    (directory / "secret").write_text(SECRET)
    (directory / "keys").write_text(
        json.dumps(
            {
                "keys": [{"key": f"k-{role}", "role": role} for role in ("viewer", "operator", "admin")]
                + [{"key": "k-workers", "role": "worker", "workers": "w*"}]
            }
        )
    )
    with Cluster(
        coordinators=1,
        workers=1,
        broker=False,
        key="k-admin",
        worker_flags=["--api-key", "k-workers"],
        coordinator_flags=[
            *FLAGS,
            "--api-keys",
            str(directory / "keys"),
            "--cluster-secret-file",
            str(directory / "secret"),
        ],
    ) as running:
        yield running


def status_of(api, method, path, key):
    """Return the HTTP status without reading the body, because a stream never ends."""
    connection = http.client.HTTPConnection(api.host, api.port, timeout=20)
    body = None if method in ("GET", "DELETE") else json.dumps(REGISTRATION if path.endswith("/register") else {})
    path += "?epoch=1&for=2&from=0&ticket=none" if path.endswith("/state") else ""
    connection.request(method, path, body, {} if key is None else {"x-api-key": key})
    status = connection.getresponse().status
    connection.close()
    return status


def expected(role, flags, caller):
    """Return the expected rejection status (401 or 403), or 0 if the caller is authorized."""
    if "ROUTE_PEER" in flags:
        return 403
    if role == "NONE" or caller in RANKS[role]:
        return 0
    return 401 if caller in ("anonymous", "wrong", "secret") else 403


def test_every_route_of_a_coordinator_with_every_key(guarded):
    api = guarded.api()
    wrong = []
    for method, path, role, flags in COORDINATOR_ROUTES:
        for caller, key in KEYS.items():
            status = status_of(api, method, path, key)
            if (status if status in (401, 403) else 0) != expected(role, flags, caller):
                wrong.append((method, path, caller, status))
    assert wrong == []
    assert (
        Api(api.url, "k-viewer").post("rebalance", {}).json["error"]
        == "This request requires an operator key, but a viewer key was given"
    )


def test_the_cluster_secret_opens_peer_routes_only(guarded):
    port = guarded.coordinators[0].port
    for method, path, role, flags in COORDINATOR_ROUTES:
        is_refused = peer_status(port, SECRET, method, path) in (401, 403)
        assert is_refused == (role != "NONE" and "ROUTE_PEER" not in flags), (method, path)
    assert peer_status(port, SECRET, "GET", "/internal/v1/members") == 200
    assert peer_status(port, "k-admin", "GET", "/internal/v1/members") is None


def test_the_pre_shared_key_of_a_worker_is_valid_for_that_worker_only(guarded):
    worker = guarded.workers[0]
    assert peer_status(worker.port, KEYS["worker"], "GET", "/health", f"perun worker {worker.id}") == 200
    assert peer_status(worker.port, KEYS["worker"], "GET", "/health", "perun worker other") is None
    assert peer_status(worker.port, SECRET, "GET", "/health") is None


def test_every_route_of_a_worker_with_every_key(guarded):
    """A worker accepts only its own key, not the cluster's keys. The state route requires a ticket and accepts no
    key."""
    wrong = []
    for method, path, role, _ in WORKER_ROUTES:
        for caller, key in KEYS.items():
            status = status_of(guarded.workers[0].api, method, path, key)
            is_closed = path.endswith("/state") or (role != "NONE" and caller != "worker")
            if (status == 401) != is_closed:
                wrong.append((method, path, caller, status))
    assert wrong == []


def refused(guarded, code, **options):
    """Assert that a worker's Identify is rejected with `code`, and return the error message."""
    worker = ScriptedWorker(guarded.coordinators[0], **options)
    worker.send(worker.identify)
    error = worker.wait("Error")
    worker.close()
    assert error["code"] == code, error
    return error["message"]


def test_worker_id_cannot_be_hijacked(guarded):
    before = guarded.api().get("workers/w1").json
    later = before["incarnation"] + 1000
    assert refused(guarded, "forbidden", worker_id="b-1", key="k-workers") == "The key is for worker w*, not for b-1"
    for key in ("k-workers", "k-admin"):
        assert before["address"] in refused(guarded, "worker_in_use", worker_id="w1", key=key, incarnation=later)
    assert "Synchronize the clocks" in refused(
        guarded, "invalid_request", worker_id="w-new", key="k-workers", incarnation=2**53 - 1
    )
    assert "without a path" in refused(
        guarded, "invalid_request", worker_id="w-new", key="k-workers", address="http://10.0.0.1/admin?x="
    )
    body = {**REGISTRATION, "worker_id": "w1"}
    assert_error(Api(guarded.api().url, "k-workers").post("workers/register", body), 409, "worker_in_use")
    assert_error(Api(guarded.api().url, "k-workers").post("workers/b-1/heartbeat", {}), 403, "forbidden")
    after = guarded.api().get("workers/w1").json
    assert (after["status"], after["incarnation"], after["address"]) == (
        "ready",
        before["incarnation"],
        before["address"],
    )


def test_operator_key_becomes_a_worker_key_without_a_worker_restart(tmp_path):
    """Follows the documented procedure for giving workers their own role."""

    def write_keys(**worker_key):
        keys = [
            {"key": "k-admin", "role": "admin"},
            {"key": "k-other", "role": "operator"},
            {"key": "k-plant", **worker_key},
        ]
        (tmp_path / "keys").write_text(json.dumps({"keys": keys}))

    write_keys(role="operator")
    with Cluster(
        coordinators=1,
        workers=1,
        broker=False,
        key="k-admin",
        worker_flags=["--api-key", "k-plant"],
        coordinator_flags=[*FLAGS, "--api-keys", str(tmp_path / "keys")],
    ) as cluster:
        coordinator = cluster.coordinators[0]
        coordinator.process.wait_line("no API key has the worker role")
        assert "was registered with a different API key" in refused(cluster, "forbidden", worker_id="w1", key="k-other")
        write_keys(role="worker", workers="*")
        coordinator.process.signal(signal.SIGHUP)
        wait_until(lambda: Api(coordinator.url, "k-plant").get("workers").status == 403, what="the new role")
        coordinator.kill()
        line_count = len(coordinator.process.lines)
        coordinator.start()
        coordinator.process.wait_line("worker=w1", since=line_count)
        cluster.wait_workers_ready()


def test_second_process_with_the_same_id_registers_after_the_first_exits(guarded, tmp_path):
    first, second = guarded.workers[0], type(guarded.workers[0])(
        guarded, "w1", guarded.coordinators[0], ["--api-key", "k-workers", "--state-dir", tmp_path]
    )
    second.start()
    try:
        second.process.wait_line("is in use by a running process at " + first.url)
        first.kill()
        wait_until(
            lambda: guarded.api().get("workers/w1").json["address"] == second.url,
            what="the second process to register as w1",
        )
    finally:
        second.process.stop()
