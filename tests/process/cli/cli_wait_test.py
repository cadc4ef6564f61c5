"""Tests long --wait values. The server waits only a few seconds per request, so the CLI must continue by polling."""
import json
import socket
import subprocess

import pytest

from tests.harness.cluster import Broker, Cluster, binary
from tests.harness.filters import deploy_filters, filter_program
from tests.harness.process import TIMEOUT_S_MIN, wait_until

LOG_READS = ["--log-level", "debug"]


@pytest.fixture
def single():
    with Cluster(coordinators=1, workers=1, coordinator_flags=LOG_READS) as running:
        yield running


def run_blocked(cluster, argv, polled_path, unblock, spec=None):
    """Runs a command that cannot finish until unblock() is called. Calls unblock() once the command has started to
    poll. Returns the exit code and the output."""
    # With this timeout, the server has about 2 s to store its response after the wait. A longer one leaves only 300 ms.
    log, flags = cluster.coordinators[0].process, ["--server", cluster.peer_urls[0], "--wait", "100", "--timeout", "9"]
    since = len(log.lines)
    with subprocess.Popen(
        [binary(), *argv, *flags], stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    ) as command:
        try:
            command.stdin.write(json.dumps(spec))
            command.stdin.close()
            wait_until(
                lambda: command.poll() is not None
                or sum(" http_read " in line and polled_path in line for line in log.lines[since:]) > 2,
                60,
            )
            unblock()
            return command.wait(3 * TIMEOUT_S_MIN), command.stdout.read()
        finally:
            command.kill()


def test_apply_waits_for_group_and_connector_rollouts(single):
    late = Broker(single.folder, name="late")
    deploy_filters(single, 1)
    connector = {"name": "mq", "connector_type": "mqtt", "params": {"host": "127.0.0.1", "port": str(late.port)}}
    apply = ["apply", "-", "--skip-check", "--allow-duplicates"]
    assert run_blocked(single, apply, "pipeline-groups/", late.start, {"connectors": [connector]}) == (
        0,
        "connector mq: updated\n",
    )
    assert late.process.terminate() == 0
    group = {"name": "g", "pipelines": [{"name": "p", "source": filter_program("a", "b")}]}
    assert run_blocked(single, ["apply", "-"], "pipeline-groups/", late.start, group) == (
        0,
        "group g: created, running\n",
    )
    late.stop()


def test_drain_waits_for_a_worker_with_capacity():
    cluster = Cluster(coordinators=1, workers=2, coordinator_flags=LOG_READS)
    late = cluster.workers.pop()
    with cluster:
        deploy_filters(cluster, 2)
        cluster.workers.append(late)
        assert run_blocked(cluster, ["drain", "w1"], "workers/", late.start) == (
            0,
            "worker w1: drained, 2 pipelines moved\n",
        )


@pytest.mark.parametrize(
    "flags, expected_wait",
    [(["--timeout", "10"], b"8"), (["--timeout", "70"], b"9"), (["--timeout", "70", "--wait", "0.5"], b"0.5")],
)
def test_request_wait_is_limited_by_the_server_maximum_and_the_timeout(flags, expected_wait):
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(TIMEOUT_S_MIN)
        with subprocess.Popen(
            [binary(), "drain", "w1", "--server", f"http://127.0.0.1:{server.getsockname()[1]}", *flags],
            env={"PERUN_WAIT": "60"},
        ):
            with server.accept()[0] as peer, peer.makefile("rb") as request:
                assert (
                    request.readline()
                    == b"POST /api/v1/cluster/workers/w1/drain?wait=" + expected_wait + b" HTTP/1.1\r\n"
                )
