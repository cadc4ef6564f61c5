"""Fixtures and helpers shared by the API tests."""
import os
import pathlib
import sys
import uuid

import pytest

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[2]))
from tests.api.scripted_worker import ScriptedWorker  # noqa: E402
from tests.harness import contract  # noqa: E402
from tests.harness.cluster import Cluster  # noqa: E402
from tests.harness.guard import check_child_errors, pytest_runtest_call, pytest_runtest_protocol  # noqa: E402,F401
from tests.harness.http import Api  # noqa: E402
from tests.harness.process import wait_until  # noqa: E402

Api.on_response = staticmethod(contract.check)
SOURCE = "stream Hot = Reading.where(temperature > 50.0)\n"
# Long timeouts keep scripted workers from being declared lost. These workers send no heartbeats, and they share the
# interpreter with a test that may block them for a second. Tests of failure detection set their own flags.
FLAGS = ["--ping-misses", "100", "--heartbeat-timeout", "600", "--log-level", "debug"]
HAS_SANITIZERS = "PERUN_WITH_SANITIZERS" in os.environ
without_sanitizers = pytest.mark.skipif(HAS_SANITIZERS, reason="sanitizers change the memory use and the CPU time")


def wait_bootstrapped(cluster):
    """Wait until every coordinator has the full member list, which marks the end of the startup writes."""
    for coordinator in cluster.coordinators:
        wait_until(
            lambda c=coordinator: sum(m["version"] is not None for m in c.api.get("members").json["members"])
            == len(cluster.coordinators)
            and len(c.raft()["nodes"]) == len(cluster.coordinators),
            5,
            f"the member list on {coordinator.name}",
        )
    return cluster


@pytest.fixture(scope="module")
def shared_cluster():
    """A coordinator without workers, shared by all tests in a module. Each test must use unique object names."""
    with Cluster(coordinators=1, workers=0, broker=False, coordinator_flags=FLAGS) as running:
        yield running


@pytest.fixture(scope="module")
def api(shared_cluster):
    return shared_cluster.coordinators[0].api


@pytest.fixture
def fresh_cluster():
    """A new coordinator without workers for each test."""
    with Cluster(coordinators=1, workers=0, broker=False, coordinator_flags=FLAGS) as running:
        yield wait_bootstrapped(running)


@pytest.fixture
def trio():
    with Cluster(coordinators=3, workers=0, broker=False, coordinator_flags=FLAGS) as running:
        yield wait_bootstrapped(running)


@pytest.fixture
def stable_trio():
    """Three coordinators with a long election timeout, so that a stalled test machine does not trigger an election."""
    with Cluster(
        coordinators=3, workers=0, broker=False, coordinator_flags=FLAGS + ["--raft-election-ms", "5000"]
    ) as running:
        yield wait_bootstrapped(running)


@pytest.fixture
def keyed_cluster(tmp_path):
    """A coordinator with an admin key, an operator key and a viewer key."""
    path = tmp_path / "keys.json"
    path.write_text(
        '{"keys":[{"key":"k-admin","role":"admin","name":"root"},{"key":"k-op","role":"deploy","name":"ci"},'
        '{"key":"k-view","role":"readonly","name":"eye"}]}'
    )
    with Cluster(
        coordinators=1, workers=0, broker=False, key="k-admin", coordinator_flags=FLAGS + ["--api-keys", str(path)]
    ) as running:
        running.key_file = path
        yield running


@pytest.fixture
def add_worker():
    """Return a function that registers a scripted worker. The workers are closed at the end of the test."""
    created = []

    def make(coordinator, worker_id, **options):
        worker = ScriptedWorker(coordinator, worker_id, **options)
        created.append(worker)
        return worker.join()

    yield make
    for worker in created:
        worker.close()


def unique(prefix):
    return f"{prefix}-{uuid.uuid4().hex[:8]}"


def spec(name, pipelines=("px",), **more):
    return {"name": name, "pipelines": [{"name": p, "source": SOURCE, **more} for p in pipelines]}


def assert_error(response, status, code):
    """Assert that the response is a standard error with this status and code. Return its body."""
    assert response.status == status, response
    body = response.json
    assert body["code"] == code, body
    assert isinstance(body["error"], str) and body["error"]
    assert body["request_id"] == response.headers["x-request-id"]
    return body


def wait_status(api, worker_id, status, timeout=10):
    return wait_until(
        lambda: api.get(f"workers/{worker_id}").json["status"] == status, timeout, f"{worker_id} to be {status}"
    )
