"""Who may do what: every route of the coordinators' and the workers' routes.def, with every kind of key, on real processes. A route that is added is
tried by itself."""
import http.client
import json
import re
import signal

import pytest

from conftest import FLAGS, is_error
from tests.api.scripted_worker import ScriptedWorker
from tests.harness.cluster import Cluster
from tests.harness.http import Api
from tests.harness.process import ROOT, wait_until
from tests.harness.seal import sealed_status

SECRET = "a secret of more than sixteen characters"
KEYS = {"nobody": None, "wrong": "k-wrong", "worker": "k-worker", "viewer": "k-viewer", "operator": "k-operator", "admin": "k-admin", "secret": SECRET}
RANKS = {"VIEWER": ("viewer", "operator", "admin"), "OPERATOR": ("operator", "admin"), "ADMIN": ("admin",),
         "WORKER": ("worker", "admin")}
REGISTRATION = {"worker_id": "w-rest", "address": "http://127.0.0.1:1", "api_key": "", "capacity": {"cpu_cores": 1, "pipelines_running": 0, "max_pipelines": 1}}


def routes(path, row):
    """(method, path, role, flags) of each row of a table."""
    found = re.findall(row, (ROOT / path).read_text(), re.M)
    assert len(found) == (ROOT / path).read_text().count("\nX("), "a row that this test does not understand"
    return [(method, re.sub(r"\{\w+\}", "w-rest", pattern.replace("CLUSTER ", "/api/v1/cluster").replace('"', "")), role, flags)
            for method, pattern, role, flags in found]


OF_COORDINATORS = routes("coordinator/api/routes.def", r'^X\((\w+), ((?:CLUSTER )?"[^"]+"), (\w+), ([^,]+),')
OF_WORKERS = routes("worker/api/routes.def", r'^X\(\w+, (\w+), ("[^"]+"), (\w+), ([^,]+),')


@pytest.fixture(scope="module")
def guarded(tmp_path_factory):
    folder = tmp_path_factory.mktemp("keys")
    (folder / "secret").write_text(SECRET)
    (folder / "keys").write_text(json.dumps({"keys": [{"key": f"k-{role}", "role": role} for role in ("viewer", "operator", "admin")]
                                             + [{"key": "k-worker", "role": "worker", "workers": "w*"}]}))
    with Cluster(coordinators=1, workers=1, broker=False, key="k-admin", worker_flags=["--api-key", "k-worker"],
                 coordinator_flags=[*FLAGS, "--api-keys", str(folder / "keys"), "--cluster-secret-file", str(folder / "secret")]) as running:
        yield running


def status_of(api, method, path, key):
    """Streams have no end: only the head of the answer is read."""
    connection = http.client.HTTPConnection(api.host, api.port, timeout=20)
    body = None if method in ("GET", "DELETE") else json.dumps(REGISTRATION if path.endswith("/register") else {})
    path += "?epoch=1&for=2&from=0&ticket=none" if path.endswith("/state") else ""
    connection.request(method, path, body, {} if key is None else {"x-api-key": key})
    status = connection.getresponse().status
    connection.close()
    return status


def expected(role, flags, who):
    """401, 403, or 0: it is let in, whatever it then is told."""
    if "ROUTE_PEER" in flags:
        return 403
    if role == "NONE" or who in RANKS[role]:
        return 0
    return 401 if who in ("nobody", "wrong", "secret") else 403


def test_every_route_of_a_coordinator_with_every_key(guarded):
    api = guarded.api()
    wrong = []
    for method, path, role, flags in OF_COORDINATORS:
        for who, key in KEYS.items():
            status = status_of(api, method, path, key)
            if (status if status in (401, 403) else 0) != expected(role, flags, who):
                wrong.append((method, path, who, status))
    assert wrong == []
    assert Api(api.url, "k-viewer").post("rebalance", {}).json["error"] == "This takes the key of an operator, not of a viewer"


def test_the_cluster_secret_opens_peer_routes_only(guarded):
    api = Api(guarded.api().url)
    for method, path, role, flags in OF_COORDINATORS:
        is_refused = sealed_status(api, SECRET, method, path) in (401, 403)
        assert is_refused == (role != "NONE" and "ROUTE_PEER" not in flags), (method, path)
    assert sealed_status(api, "k-admin", "GET", "/internal/v1/members") == 401


def test_every_route_of_a_worker_with_every_key(guarded):
    """Its key is its own: those of the cluster mean nothing to it. What pipelines remember is given for a ticket, and for no key."""
    wrong = []
    for method, path, role, _ in OF_WORKERS:
        for who, key in KEYS.items():
            status = status_of(guarded.workers[0].api, method, path, key)
            is_closed = path.endswith("/state") or (role != "NONE" and who != "worker")
            if (status == 401) != is_closed:
                wrong.append((method, path, who, status))
    assert wrong == []


def refused(guarded, code, **options):
    """A worker that is not let in, and why."""
    worker = ScriptedWorker(guarded.coordinators[0], **options)
    worker.send(worker.identify)
    error = worker.wait("Error")
    worker.close()
    assert error["code"] == code, error
    return error["message"]


def test_a_worker_is_taken_over_by_nobody_and_keeps_its_id(guarded):
    before = guarded.api().get("workers/w1").json
    later = before["incarnation"] + 1000
    assert refused(guarded, "forbidden", worker_id="b-1", key="k-worker") == "The key is for worker w*, not for b-1"
    for who in ("operator", "viewer"):
        assert "role worker" in refused(guarded, "forbidden", worker_id="w1", key=f"k-{who}", incarnation=later, address=before["address"])
    for key in ("k-worker", "k-admin"):
        assert before["address"] in refused(guarded, "worker_in_use", worker_id="w1", key=key, incarnation=later)
    assert "set the clocks" in refused(guarded, "invalid_request", worker_id="w-new", key="k-worker", incarnation=2 ** 53 - 1)
    assert "without a path" in refused(guarded, "invalid_request", worker_id="w-new", key="k-worker", address="http://10.0.0.1/admin?x=")
    body = {**REGISTRATION, "worker_id": "w1"}
    is_error(Api(guarded.api().url, "k-worker").post("workers/register", body), 409, "worker_in_use")
    is_error(Api(guarded.api().url, "k-worker").post("workers/b-1/heartbeat", {}), 403, "forbidden")
    after = guarded.api().get("workers/w1").json
    assert (after["status"], after["incarnation"], after["address"]) == ("ready", before["incarnation"], before["address"])


def test_a_key_of_operators_becomes_one_of_workers_and_nothing_restarts(tmp_path):
    """Follows the procedure in docs/operating.md."""
    def write_keys(**of_workers):
        keys = [{"key": "k-admin", "role": "admin"}, {"key": "k-other", "role": "operator"}, {"key": "k-plant", **of_workers}]
        (tmp_path / "keys").write_text(json.dumps({"keys": keys}))
    write_keys(role="operator")
    with Cluster(coordinators=1, workers=1, broker=False, key="k-admin", worker_flags=["--api-key", "k-plant"],
                 coordinator_flags=[*FLAGS, "--api-keys", str(tmp_path / "keys")]) as cluster:
        coordinator = cluster.coordinators[0]
        coordinator.process.wait_line("no key has the role worker")
        assert "belongs to another key" in refused(cluster, "forbidden", worker_id="w1", key="k-other")
        write_keys(role="worker", workers="*")
        coordinator.process.signal(signal.SIGHUP)
        wait_until(lambda: Api(coordinator.url, "k-plant").get("workers").status == 403, what="the new role")
        coordinator.kill()
        said = len(coordinator.process.lines)
        coordinator.start()
        coordinator.process.wait_line("worker=w1", since=said)
        cluster.wait_workers_ready()


def test_a_second_process_with_an_id_comes_in_when_the_first_one_has_ended(guarded):
    first, second = guarded.workers[0], type(guarded.workers[0])(guarded, "w1", guarded.coordinators[0], ["--api-key", "k-worker"])
    second.start()
    try:
        second.process.wait_line("is in use by the process at " + first.url)
        first.kill()
        wait_until(lambda: guarded.api().get("workers/w1").json["address"] == second.url, what="the second process to be w1")
    finally:
        second.process.stop()
