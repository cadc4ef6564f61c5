"""The coordinator compiles programs in a child process with CPU and memory limits."""
import concurrent.futures
import fcntl
import pathlib
import signal

import pytest

from conftest import assert_error, spec, without_sanitizers
from tests.harness.cluster import Cluster
from tests.harness.preload import faulty_sin, hung_child
from tests.harness.process import wait_until

LARGE = 'for i in 0..256:\n    stream S{i} = B.from(mq, topic: "in/{i}")' + '.to(mq, topic: "out")' * 20 + "\n"


@pytest.fixture
def coordinator(fresh_cluster):
    fresh_cluster.add_mqtt_connector(url="mqtt://127.0.0.1:9")
    return fresh_cluster.coordinators[0]


def group(count):
    return {"name": "g", "pipelines": [{"name": f"p{n}", "source": LARGE} for n in range(count)]}


@without_sanitizers
def test_a_deployment_above_the_limits_is_refused(coordinator):
    response = coordinator.api.put("pipeline-groups/g?wait=0", group(1000), timeout=60)
    # On a slow machine the request deadline expires before a limit is reached.
    if response.status == 503:
        assert "could not compile" in assert_error(response, 503, "overloaded")["error"]
    else:
        assert "more than 5 s or 128 MiB" in assert_error(response, 422, "invalid_spec")["error"]
    assert coordinator.api.put("pipeline-groups/g?wait=0", group(1)).status == 201


def test_a_crash_is_reported_as_an_internal_error():
    with Cluster(coordinators=1, workers=0, broker=False, env=faulty_sin()) as cluster:
        cluster.add_mqtt_connector(url="mqtt://127.0.0.1:9")

        def trial(x):
            source = 'stream S = E.from(mq, topic: "in").emit(y: sin(x))'
            return cluster.api().post(
                "trial", {"source": source, "events": [{"topic": "in", "payload": f'{{"x":{x}}}'}]}
            )

        for x, fatal_signal in (1, signal.SIGSEGV), (2, signal.SIGABRT):
            assert "perun crashed" in assert_error(trial(x), 500, "internal")["error"]
            cluster.coordinators[0].process.wait_line(f'crashed" signal={fatal_signal:d}')
        assert trial(0).status == 200


def test_a_connector_can_be_deleted_during_compilation(tmp_path):
    cluster = Cluster(coordinators=1, workers=0, broker=False, env=hung_child(tmp_path / "lock"))
    with open(tmp_path / "lock", "wb") as lock, cluster, concurrent.futures.ThreadPoolExecutor() as pool:
        cluster.add_mqtt_connector(url="mqtt://127.0.0.1:9")
        api, pid = cluster.api(), cluster.coordinators[0].process.pid
        small = {"pipelines": [{"name": "p", "source": 'stream S = E.from(mq, topic: "in")'}]}
        fcntl.flock(lock, fcntl.LOCK_EX)
        deployment = pool.submit(api.put, "pipeline-groups/g?wait=0", small, timeout=60)
        wait_until(pathlib.Path(f"/proc/{pid}/task/{pid}/children").read_text, 10, "the compiler process")
        assert api.delete("connectors/mq").status == 200
        fcntl.flock(lock, fcntl.LOCK_UN)
        assert "mq" in assert_error(deployment.result(), 422, "invalid_vpl")["error"]


def test_concurrent_deployments_are_queued(coordinator):
    def deploy(n):
        return coordinator.api.put(f"pipeline-groups/g{n}?wait=0", spec(f"g{n}"), timeout=60).status

    with concurrent.futures.ThreadPoolExecutor(12) as pool:
        assert list(pool.map(deploy, range(12))) == [201] * 12


def deploy_sources(coordinator, name, *sources):
    pipelines = [{"name": f"p{n}", "source": source} for n, source in enumerate(sources)]
    response = coordinator.api.put(f"pipeline-groups/{name}?wait=0", {"pipelines": pipelines}, timeout=60)
    assert response.status in (200, 201), response
    return [d["code"] for d in response.json["diagnostics"]]


@without_sanitizers
def test_other_groups_do_not_count_against_the_limits(coordinator):
    """Together, these groups need more memory than one compilation may use."""
    heavy = 'const K = "' + "${a+b}" * 150 + '"\nfor i in 0..250:\n    stream S{i} = E.from(mq, topic: "in/{i}")'
    for n in range(16):
        deploy_sources(coordinator, f"g{n}", heavy + ".to(mq, topic: K)" * 2)


def test_loop_detection_uses_the_active_version_of_other_groups(coordinator):
    there = 'stream A = E.from(mq, topic: "a")\nstream B = A.emit(x).to(mq, topic: "%s/${x}")'
    for topic, warnings in ("b", ["W040"]), ("c", []), ("b", ["W040"]):
        deploy_sources(coordinator, "there", there % topic)
        assert deploy_sources(coordinator, "back", 'stream S = B.from(mq, topic: "b/1").to(mq, topic: "a")') == warnings
        coordinator.api.delete("pipeline-groups/back")


def test_sources_are_masked_once(coordinator):
    def list_groups():
        """Returns the CPU time of the event loop, which does not depend on the machine's load."""
        schedstat = pathlib.Path(f"/proc/{coordinator.process.pid}/schedstat")
        before = int(schedstat.read_text().split()[0])
        wait_until(lambda: coordinator.api.get("pipeline-groups", timeout=60).body.count(b"***") == 12, 60, "the list")
        return int(schedstat.read_text().split()[0]) - before

    deploy_sources(coordinator, "g", *['stream A = B\n# connector c = mqtt(password: "p") ' + "," * 62000] * 12)
    coordinator.process.terminate()
    coordinator.start()
    wait_until(lambda: coordinator.api.get("pipeline-groups/g/history").status == 200, 30, "the restart")
    assert list_groups() > 2 * list_groups()
