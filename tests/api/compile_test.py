"""The coordinator compiles programs in a child process with CPU and memory limits."""
import concurrent.futures
import contextlib
import os
import pathlib
import signal

import pytest

from conftest import assert_error, spec
from tests.harness.process import wait_until

LARGE = 'for i in 0..256:\n    stream S{i} = B.from(mq, topic: "in/{i}")' + '.to(mq, topic: "out")' * 20 + "\n"


@pytest.fixture
def coordinator(fresh_cluster):
    fresh_cluster.add_mqtt_connector(url="mqtt://127.0.0.1:9")
    return fresh_cluster.coordinators[0]


def group(count):
    return {"name": "g", "pipelines": [{"name": f"p{n}", "source": LARGE} for n in range(count)]}


@contextlib.contextmanager
def paused_compiler(coordinator):
    pid = coordinator.process.pid
    children = pathlib.Path(f"/proc/{pid}/task/{pid}/children")
    child = int(wait_until(lambda: children.read_text().split(), 10, "the compiler process")[0])
    os.kill(child, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(child, signal.SIGCONT)


def test_a_deployment_above_the_limits_is_refused(coordinator):
    response = coordinator.api.put("pipeline-groups/g?wait=0", group(1000), timeout=60)
    # On a slow machine the request deadline expires before a limit is reached.
    if response.status == 503:
        assert "could not compile" in assert_error(response, 503, "overloaded")["error"]
    else:
        assert "more than 5 s or 128 MiB" in assert_error(response, 422, "invalid_spec")["error"]
    assert coordinator.api.put("pipeline-groups/g?wait=0", group(1)).status == 201


def test_a_connector_can_be_deleted_during_compilation(coordinator):
    with concurrent.futures.ThreadPoolExecutor() as pool:
        deployment = pool.submit(coordinator.api.put, "pipeline-groups/g?wait=0", group(12), timeout=60)
        with paused_compiler(coordinator):
            assert coordinator.api.delete("connectors/mq").status == 200
        assert "mq" in assert_error(deployment.result(), 422, "invalid_vpl")["error"]


def test_concurrent_deployments_are_queued(coordinator):
    def deploy(n):
        return coordinator.api.put(f"pipeline-groups/g{n}?wait=0", spec(f"g{n}"), timeout=60).status

    with concurrent.futures.ThreadPoolExecutor(12) as pool:
        assert list(pool.map(deploy, range(12))) == [201] * 12
