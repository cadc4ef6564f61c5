import pathlib
import sys
import uuid

import pytest

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[2]))
from tests.api.scripted_worker import ScriptedWorker        # noqa: E402
from tests.harness import contract                          # noqa: E402
from tests.harness.cluster import Cluster                   # noqa: E402
from tests.harness.guard import children_are_sound, pytest_runtest_protocol      # noqa: E402,F401
from tests.harness.http import Api                          # noqa: E402
from tests.harness.process import wait_until                # noqa: E402

Api.on_answer = staticmethod(contract.check)
SOURCE = "stream Hot = Reading.where(temperature > 50.0)\n"
# Nobody is lost by silence: scripted workers share one interpreter with their test, which may well be busy for a second, and they send
# no heartbeats, however long the tests of a file take. Tests of those losses set flags of their own.
FLAGS = ["--ping-misses", "100", "--heartbeat-timeout", "600", "--log-level", "debug"]


def founded(cluster):
    """The whole member list is known everywhere: what the group writes about itself at its start is over."""
    for coordinator in cluster.coordinators:
        wait_until(lambda c=coordinator: sum(m["version"] is not None for m in c.api.get("members").json["members"]) == len(cluster.coordinators)
                   and len(c.raft()["nodes"]) == len(cluster.coordinators), 5, f"the member list on {coordinator.name}")
    return cluster


@pytest.fixture(scope="module")
def alone():
    """One coordinator without workers; shared by the tests of a file, which use names of their own."""
    with Cluster(coordinators=1, workers=0, broker=False, coordinator_flags=FLAGS) as running:
        yield running


@pytest.fixture(scope="module")
def api(alone):
    return alone.coordinators[0].api


@pytest.fixture
def fresh():
    """One coordinator of one test."""
    with Cluster(coordinators=1, workers=0, broker=False, coordinator_flags=FLAGS) as running:
        yield founded(running)


@pytest.fixture
def trio():
    with Cluster(coordinators=3, workers=0, broker=False, coordinator_flags=FLAGS) as running:
        yield founded(running)


@pytest.fixture
def steady():
    """A trio whose leader stays until it ends or hands over: a machine that stands still causes no election."""
    with Cluster(coordinators=3, workers=0, broker=False, coordinator_flags=FLAGS + ["--raft-election-ms", "5000"]) as running:
        yield founded(running)


@pytest.fixture
def keyed(tmp_path):
    """One coordinator with a key of each role."""
    path = tmp_path / "keys.json"
    path.write_text('{"keys":[{"key":"k-admin","role":"admin","name":"root"},{"key":"k-op","role":"deploy","name":"ci"},'
                    '{"key":"k-view","role":"readonly","name":"eye"}]}')
    with Cluster(coordinators=1, workers=0, broker=False, key="k-admin", coordinator_flags=FLAGS + ["--api-keys", str(path)]) as running:
        running.key_file = path
        yield running


@pytest.fixture
def joined():
    """Makes workers that are told to be good; they leave at the end of the test."""
    made = []

    def make(coordinator, worker_id, **options):
        worker = ScriptedWorker(coordinator, worker_id, **options)
        made.append(worker)
        return worker.join()
    yield make
    for worker in made:
        worker.close()


def unique(prefix):
    return f"{prefix}-{uuid.uuid4().hex[:8]}"


def spec(name, pipelines=("px",), **more):
    return {"name": name, "pipelines": [{"name": p, "source": SOURCE, **more} for p in pipelines]}


def is_error(answer, status, code):
    """The one error shape, with the request id of the header."""
    assert answer.status == status, answer
    body = answer.json
    assert body["code"] == code, body
    assert isinstance(body["error"], str) and body["error"]
    assert body["request_id"] == answer.headers["x-request-id"]
    return body


def wait_status(api, worker_id, status, timeout=10):
    return wait_until(lambda: api.get(f"workers/{worker_id}").json["status"] == status, timeout, f"{worker_id} to be {status}")
