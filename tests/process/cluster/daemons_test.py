"""Tests the flags, environment variables, config files, signals and exit codes of the daemons and local commands."""
import json
import os
import pathlib
import signal
import subprocess
import sys
import threading
import urllib.request

import pytest

from tests.harness.cluster import Cluster, binary
from tests.harness.http import Api
from tests.harness.process import TIMEOUT_S_MIN, Process, free_port, wait_until

COORDINATOR_FLAGS = """port bind advertise-address api-key api-keys heartbeat-interval heartbeat-timeout reconnect-grace worker-forget-after ping-interval-ms
ping-misses raft-node-id raft-peers raft-join join raft-bind raft-heartbeat-ms raft-election-ms data-dir ephemeral cluster-secret-file
scaling-min-workers scaling-max-workers scaling-up-threshold scaling-down-threshold scaling-webhook-url tls-cert tls-key tls-ca-cert tls-client-cert
tls-client-key rate-limit log-format log-level""".split()
WORKER_FLAGS = """port bind workdir secrets-dir coordinator worker-id label advertise-address api-key max-pipelines state-dir metrics metrics-port tls-cert tls-key
tls-ca-cert tls-client-cert tls-client-key rate-limit ping-interval-ms ping-misses log-format log-level""".split()
COMMANDS = """coordinator server worker run check simulate apply get describe delete drain migrate members validate events top""".split()
SERVER = ["server", "--coordinator", "http://127.0.0.1:1"]  # A worker serves its API without a coordinator too.
PROGRAM = "stream Hot = Reading.where(temperature > 50.0)\n"


def perun(*argv, env=None, stdin=None):
    return subprocess.run(
        [binary(), *map(str, argv)], env=env or {}, input=stdin, capture_output=True, text=True, timeout=20
    )


@pytest.fixture
def daemon(tmp_path):
    """Provides a function that starts a daemon. All daemons are stopped after the test."""
    started = []

    def start(*argv, name=None, env=None):
        process = Process(name or f"d{len(started) + 1}", [binary(), *argv], tmp_path, env=env, cwd=tmp_path)
        started.append(process)
        return process.start()

    yield start
    for process in started:
        process.stop()


def wait_healthy(port):
    api = Api(f"http://127.0.0.1:{port}")
    wait_until(lambda: api.get("/health").status == 200, 10, f"port {port}")
    return api


# Flags and configuration
@pytest.mark.parametrize(
    "command, flags", [("coordinator", COORDINATOR_FLAGS), ("server", WORKER_FLAGS), ("worker", WORKER_FLAGS)]
)
def test_help_lists_every_flag(command, flags):
    result = perun(command, "--help")
    assert result.returncode == 0 and result.stderr == ""
    assert [flag for flag in flags if f"--{flag}" not in result.stdout.replace(",", " ").split()] == []


@pytest.mark.parametrize("command", [None, *COMMANDS])
def test_help_and_version_everywhere(command):
    argv = [command] if command else []
    shown = perun(*argv, "--help")
    assert shown.returncode == 0 and "usage: perun" in shown.stdout
    version = perun(*argv, "--version")
    assert version.returncode == 0 and version.stdout.startswith("perun ")


@pytest.mark.parametrize(
    "argv",
    [
        [],
        ["nonsense"],
        ["coordinator", "--nonsense"],
        ["coordinator", "--port", "x"],
        ["coordinator", "--port", "65536"],
        ["coordinator", "--port"],
        ["coordinator", "extra"],
        ["coordinator", "--tls-cert", "a"],
        ["coordinator", "--tls-client-auth", "optional"],
        ["coordinator", "--tls-client-auth", "required", "--tls-ca-cert", "a"],
        [*SERVER, "--tls-client-auth", "required", "--tls-cert", "a", "--tls-key", "k"],
        [*SERVER, "--tls-client-cert", "a", "--tls-client-key", "k"],
        ["coordinator", "--raft-peers", "http://127.0.0.1:1,http://127.0.0.1:3"],
        ["coordinator", "--raft-election-ms", "100"],
        ["coordinator", "--raft-join"],
        ["coordinator", "--raft-bind", "here"],
        ["members", "absent"],
        ["coordinator", "--join", "http://127.0.0.1:1", "--raft-join"],
        ["members", "add"],
        ["coordinator", "--raft-node-id", "7", "--raft-peers", "http://127.0.0.1:1"],
        *(
            ["coordinator", f"--{flag}", value]
            for flag in ("heartbeat-timeout", "reconnect-grace", "worker-forget-after", "worker-remove-after")
            for value in ("2592001", "1e300", "-1")
        ),
        ["coordinator", "--heartbeat-interval", "1e-9"],
        ["coordinator", "--scaling-up-threshold", "-1"],
        ["coordinator", "--tls-client-key", "k"],
        ["top", "--interval", "1e300"],
        ["get", "workers", "--tls-client-key", "k"],
        ["coordinator", "--rate-limit", "1000001"],
        [*SERVER, "--rate-limit", "1000001"],
        [*SERVER, "--port", "-1"],
        [*SERVER, "--log-level", "loud"],
        [*SERVER, "--label", "nothing"],
        [*SERVER, "--worker-id", "a b"],
        [*SERVER, "--max-pipelines", "1.5"],
        [*SERVER, "--max-pipelines", "0"],
        ["server", "--coordinator", "ftp://x"],
        ["check"],
        ["run"],
        ["simulate", "-p", "x"],
        ["get"],
        ["get", "workers", "--server", "c1"],
        ["get", "workers", "--server", "ws://c1:9100"],
        ["get", "workers", "--timeout", "0"],
        ["get", "workers", "--timeout", "-1"],
        ["get", "workers", "--wait", "-1"],
    ],
)
def test_usage_error_exits_with_2_and_a_message(argv):
    result = perun(*argv)
    assert result.returncode == 2 and result.stdout + result.stderr != "", result


def test_unknown_variables_and_perun_port_are_ignored(daemon):
    port = free_port()
    env = {
        "PERUN_PORT": str(free_port()),
        "PERUN_BIND": "127.0.0.9",
        "PERUN_TOMORROW": "x",
        "PERUN_EPHEMERAL": "true",
        "PERUN_LOG_FORMAT": "json",
        "PERUN_COORDINATOR_RATE_LIMIT": "1",
    }
    process = daemon("coordinator", "--port", port, env=env)
    api = wait_healthy(port)
    line = json.loads(process.wait_line('"listening"'))
    assert (
        set(line) >= {"ts", "level", "node", "event", "msg"}
        and line["event"] == "listening"
        and line["level"] == "info"
    )
    assert 429 in [api.delete("connectors/none").status for _ in range(5)]


def test_kubernetes_service_variables_are_ignored(daemon):
    """Kubernetes sets these variables in every container of a namespace that has services named perun and
    perun-metrics."""
    address, port = "tcp://10.0.0.1:9100", free_port()
    env = {
        name + suffix: value
        for name in ("PERUN", "PERUN_METRICS")
        for suffix, value in {
            "_SERVICE_HOST": "10.0.0.1",
            "_SERVICE_PORT": "9100",
            "_PORT": address,
            "_PORT_9100_TCP": address,
            "_PORT_9100_TCP_PROTO": "tcp",
            "_PORT_9100_TCP_PORT": "9100",
            "_PORT_9100_TCP_ADDR": "10.0.0.1",
        }.items()
    }
    daemon(*SERVER, "--port", port, env=env)
    wait_healthy(port)


def test_flag_overrides_environment_which_overrides_config_file(daemon, tmp_path):
    config = tmp_path / "perun.json"
    ports = [free_port(), free_port()]
    config.write_text(json.dumps({"port": ports[0], "worker-id": "from-file", "max-pipelines": 7, "label": ["zone=a"]}))
    daemon("-c", config, *SERVER, "--port", ports[1], env={"PERUN_WORKER_ID": "from-env"})
    assert wait_healthy(ports[1]).get("/health").json["worker_id"] == "from-env"
    daemon("-c", config, *SERVER)
    assert wait_healthy(ports[0]).get("/health").json["worker_id"] == "from-file"
    daemon(
        "-c", config, *SERVER, "--port", ports[1] + 0, "--worker-id", "from-flag", env={"PERUN_WORKER_ID": "from-env"}
    ).wait_line("cannot start")


@pytest.mark.parametrize("content", ["", "[]", '{"prt": 1}', '{"port": "x"}', '{"port": 1, "port": 2}', '{"port": {}}'])
def test_invalid_config_file_is_a_usage_error(tmp_path, content):
    config = tmp_path / "perun.json"
    config.write_text(content)
    result = perun("--config", config, "coordinator")
    assert result.returncode == 2 and result.stdout + result.stderr != "", result


# Startup and shutdown
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_signals_stop_cleanly(daemon, tmp_path, number):
    ports = [free_port(), free_port()]
    for process, port in (
        (daemon("coordinator", "--port", ports[0], "--data-dir", tmp_path / "d"), ports[0]),
        (daemon(*SERVER, "--port", ports[1]), ports[1]),
    ):
        wait_healthy(port)
        process.signal(number)
        assert process.wait() == 0
        process.wait_line("stopping")


@pytest.mark.parametrize("argv", [("coordinator", "--data-dir", "d"), SERVER], ids=["coordinator", "server"])
def test_inherited_child_processes_are_reaped(daemon, tmp_path, argv):
    """As PID 1 of a container, a daemon inherits orphaned processes, for example from an aborted health check."""

    def children():
        stats = [path.read_text().rsplit(")", 1)[1].split() for path in pathlib.Path("/proc").glob("[0-9]*/stat")]
        return [state for state, parent, *_ in stats if int(parent) == process.pid]

    port, fifo = free_port(), tmp_path / "until-opened"
    os.mkfifo(fifo)
    process = Process(
        "adopts", ["sh", "-c", 'cat "$0" & exec "$@"', fifo, binary(), *argv, "--port", port], tmp_path, cwd=tmp_path
    )
    process.start()
    try:
        wait_healthy(port)
        wait_until(lambda: len(children()) == 1, 5, "the inherited child")
        fifo.write_text("")
        wait_until(lambda: children() == [], 5, "the exited child to be reaped")
    finally:
        process.stop()


AT_NICENESS = (
    "import os, sys; os.setpriority(os.PRIO_PROCESS, 0, int(sys.argv[1])); os.execvp(sys.argv[2], sys.argv[2:])"
)


@pytest.mark.parametrize("given, expected", [(0, -10), (1, 1)])
def test_coordinator_raises_its_priority_unless_a_nice_value_is_set(tmp_path, given, expected):
    if (
        subprocess.run([sys.executable, "-c", AT_NICENESS, "-10", "true"], capture_output=True, check=False).returncode
        != 0
    ):
        # Use the smallest possible nice value, or the process could starve on a busy machine.
        given = expected = max(1, os.getpriority(os.PRIO_PROCESS, 0))
    process = Process(
        "c",
        [sys.executable, "-c", AT_NICENESS, given, binary(), "coordinator", "--port", free_port(), "--ephemeral"],
        tmp_path,
    ).start()
    process.wait_line(" listening ")
    assert os.getpriority(os.PRIO_PROCESS, process.pid) == expected
    process.stop()


def test_shutdown_finishes_pending_requests_and_rejects_new_ones(daemon, tmp_path):
    port = free_port()
    process = daemon("coordinator", "--port", port, "--data-dir", tmp_path / "d")
    wait_healthy(port)
    spec = {"name": "g", "pipelines": [{"name": "p", "source": PROGRAM}]}
    api, responses = Api(f"http://127.0.0.1:{port}"), []
    capacity = {"cpu_cores": 1, "pipelines_running": 0, "max_pipelines": 10}
    worker = {"worker_id": "w1", "address": "http://127.0.0.1:1", "api_key": "", "capacity": capacity}
    wait_until(lambda: api.post("workers/register", worker).status == 201, 10, "the fake worker to be registered")
    caller = threading.Thread(target=lambda: responses.append(Api(api.url).post("pipeline-groups?wait=9", spec)))
    caller.start()
    wait_until(lambda: api.get("pipeline-groups/g").status == 200, 5, "the group to be created")
    process.signal(signal.SIGTERM)
    refused = wait_until(
        lambda: (response := api.get("pipeline-groups/g")).status != 200 and response, 5, "a request to be rejected"
    )
    assert (refused.status, refused.json["code"]) == (503, "shutting_down")
    caller.join()
    assert responses[0].status == 201 and responses[0].json["status"] == "deploying", responses
    assert process.wait() == 0


def test_startup_fails_if_the_port_or_data_directory_is_in_use(daemon, tmp_path):
    port = free_port()
    daemon("coordinator", "--port", port, "--data-dir", tmp_path / "d")
    wait_healthy(port)
    for argv in (
        ["coordinator", "--port", port, "--data-dir", tmp_path / "e"],
        ["coordinator", "--port", free_port(), "--data-dir", tmp_path / "d"],
        [*SERVER, "--port", port],
    ):
        process = daemon(*argv)
        assert "cannot start" in process.wait_line("start_failed")
        assert process.wait() == 1
    assert wait_healthy(port).get("/livez").status == 200


def test_data_directory_of_another_node_is_rejected(daemon, tmp_path):
    ports = [free_port(2), free_port(2)]
    peers = ",".join(f"http://127.0.0.1:{p}" for p in ports)
    first = daemon(
        "coordinator", "--port", ports[0], "--raft-peers", peers, "--raft-node-id", 1, "--data-dir", tmp_path / "d"
    )
    wait_healthy(ports[0])
    assert first.terminate() == 0
    second = daemon(
        "coordinator", "--port", ports[1], "--raft-peers", peers, "--raft-node-id", 2, "--data-dir", tmp_path / "d"
    )
    assert str(tmp_path / "d") in second.wait_line("start_failed")
    assert second.wait() == 1


def test_state_persists_with_data_dir_but_not_with_ephemeral(daemon, tmp_path):
    port = free_port()
    for flags, left in ((["--ephemeral"], 0), (["--data-dir", tmp_path / "d"], 1)):
        process = daemon("coordinator", "--port", port, *flags)
        api = wait_healthy(port)
        wait_until(
            lambda a=api: a.post("connectors", {"name": "c", "connector_type": "console"}).status == 201, 5, "a write"
        )
        assert process.terminate() == 0
        process = daemon("coordinator", "--port", port, *flags)
        api = wait_healthy(port)
        wait_until(lambda a=api: a.get("/readyz").status == 200, 5, "ready")
        assert api.get("connectors").json["total"] == left
        process.stop()
    assert not (tmp_path / "perun-data").exists()


def test_superseded_worker_exits_with_5(tmp_path):
    """A second worker registers with the same id while the first worker is frozen."""
    with Cluster(coordinators=1, workers=1, broker=False, relaxed_timeouts=False) as cluster:
        first = cluster.workers[0].process
        first.wait_line("identified via WebSocket")  # Both processes append their output to the same list of lines.
        first.freeze()
        log_offset = len(first.lines)
        cluster.workers[0].port = free_port()
        cluster.workers[0].flags += ["--state-dir", tmp_path]
        second = cluster.workers[0].start().process
        second.wait_line("identified via WebSocket", since=log_offset)
        first.thaw()
        assert first.wait() == 5
        wait_until(lambda: cluster.worker_states()["w1"] == "ready", 5, "the new worker to be ready")
        assert second.is_alive()


def test_deleted_worker_exits_and_does_not_reregister():
    with Cluster(coordinators=1, workers=1, broker=False) as cluster:
        assert cluster.api().delete("workers/w1?force=true").json == {"deleted": True}
        cluster.workers[0].process.wait()
        assert cluster.api().get("workers").json["total"] == 0
        cluster.workers[0].start()
        cluster.wait_workers_ready()


def test_worker_supports_port_0_and_a_separate_metrics_port(daemon):
    extra = free_port()
    process = daemon(*SERVER, "--port", 0, "--metrics", "--metrics-port", extra)
    process.wait_line("listening")
    assert b"perun_build_info" in wait_until(
        lambda: urllib.request.urlopen(f"http://127.0.0.1:{extra}/metrics", timeout=TIMEOUT_S_MIN).read(), 5
    )
    with pytest.raises(OSError, match="404"):
        urllib.request.urlopen(f"http://127.0.0.1:{extra}/api/v1/pipelines", timeout=TIMEOUT_S_MIN)


# Log messages
def test_log_phrases_used_by_the_e2e_suites_are_present():
    with Cluster(coordinators=1, workers=2, broker=False) as cluster:
        coordinator, worker = cluster.coordinators[0].process, cluster.workers[0].process
        assert f"as 'w1' at {cluster.peer_urls[0]}" in worker.wait_line("Registered with coordinator")
        worker.wait_line("identified via WebSocket")
        wait_until(
            lambda: any("identified via WebSocket" in line and "w1" in line for line in coordinator.lines),
            10,
            "the coordinator to log the connection of w1",
        )
        assert (
            cluster.api()
            .post(
                "pipeline-groups", {"name": "g", "pipelines": [{"name": f"p{n}", "source": PROGRAM} for n in range(4)]}
            )
            .status
            == 201
        )
        cluster.workers[0].kill()
        assert "w1" in coordinator.wait_line("WebSocket disconnected")
        line = coordinator.wait_line("marked unhealthy")
        assert "triggering failover" in line and "w1" in line and " warn c1 worker_lost " in line


# Health endpoints without a leader
def test_coordinator_without_a_majority_is_live_but_not_ready():
    with Cluster(coordinators=3, workers=1, broker=False) as cluster:
        survivor = cluster.coordinators[0]
        for other in cluster.coordinators[1:]:
            other.kill()
        wait_until(lambda: survivor.api.get("/readyz").status == 503, 10, "/readyz to fail")
        shown = survivor.api.get("/readyz").json
        assert shown["status"] == "not_ready" and shown["role"] == "coordinator"
        checks = {c["name"]: c["ok"] for c in shown["checks"]}
        assert (checks["storage"], checks["leader"], checks["stopping"]) == (True, False, True)
        assert survivor.api.get("/livez").status == 200 and survivor.api.get("/ready").status == 200
        health = survivor.api.get("/health")
        assert health.status == 200 and health.json["leader_id"] is None and health.json["workers"]["total"] == 1
        raft = survivor.api.get("/raft/metrics").json
        assert raft["current_leader"] is None and raft["state"] in ("Follower", "Candidate")
        assert survivor.api.get("workers").status == 200 and survivor.api.get("topology").status == 200


# Local commands
def test_check_reports_success_or_the_error_location(tmp_path):
    good, bad = tmp_path / "good.vpl", tmp_path / "bad.vpl"
    good.write_text(PROGRAM + "let x = 1\n")
    bad.write_text(PROGRAM + "stream Bad = Reading.where(temperature >)\n")
    result = perun("check", good)
    assert result.returncode == 0 and "Syntax OK" in result.stdout and "Statements: 2" in result.stdout, result
    result = perun("check", bad)
    assert (
        result.returncode == 1
        and f"{bad}:2:" in result.stdout + result.stderr
        and "error E" in result.stdout + result.stderr
    ), result
    assert perun("check", tmp_path / "none.vpl").returncode == 1


def test_run_without_a_source_prints_a_hint():
    result = perun("run", "-c", PROGRAM)
    assert result.returncode == 0 and result.stdout + result.stderr != "", result
    assert perun("run", "-c", "stream = (").returncode == 1


@pytest.mark.parametrize(
    "events, name",
    [
        ("Reading { temperature: 60.5 }\nReading { temperature: 20 }\n", "e.evt"),
        ('{"event_type":"Reading","temperature":60.5}\n{"event_type":"Reading","temperature":20}\n', "e.jsonl"),
    ],
)
def test_simulate_counts(tmp_path, events, name):
    (tmp_path / "p.vpl").write_text(PROGRAM)
    (tmp_path / name).write_text(events)
    for flags in ([], ["--immediate"], ["--preload"], ["-q"], ["-v"], ["-w", "2", "--partition-by", "temperature"]):
        result = perun("simulate", tmp_path / "p.vpl", tmp_path / name, *flags)
        assert result.returncode == 0, result
        for part in ("Events processed: 2", "Output events emitted: 1", "Event rate:"):
            assert part in " ".join((result.stdout + result.stderr).split()), (flags, result)


def test_wait_timeout_exits_with_4_and_unreachable_server_with_3():
    with Cluster(coordinators=1, workers=1, broker=False) as cluster:
        env = {"PERUN_SERVER": cluster.peer_urls[0], "PERUN_WAIT": "30"}
        group = json.dumps({"name": "g", "pipelines": [{"name": "p", "source": PROGRAM}]})
        assert perun("apply", "-", env=env, stdin=group).returncode == 0
        result = perun("drain", "w1", "--wait", "0.3", env=env)
        assert result.returncode == 4, result
    assert perun("get", "workers", env=env).returncode == 3
