"""Tests mTLS between coordinators, workers and the CLI, and certificate renewal without a restart."""
import contextlib
import http.client
import json
import re
import socket
import subprocess
import time
import urllib.request

import pytest

from tests.harness.certificates import ADDRESS, sign, create_ca, client_context
from tests.harness.cluster import RELAXED_PINGS, binary
from tests.harness.process import Process, free_port, wait_until
from tests.process.cluster import coordinators_test

SERVER = ["--tls-cert", "server.crt", "--tls-key", "server.key", "--tls-ca-cert", "ca.crt"]
CLIENT = ["--tls-ca-cert", "ca.crt", "--tls-client-cert", "client.crt", "--tls-client-key", "client.key"]


@pytest.fixture
def folder(tmp_path):
    create_ca(tmp_path)
    return tmp_path


@pytest.fixture
def foreign(folder):
    """Returns a folder with the certificates of another CA."""
    (folder / "foreign").mkdir()
    create_ca(folder / "foreign")
    return folder / "foreign"


@pytest.fixture
def start(folder):
    """Yields a function that starts a daemon with the given arguments."""
    with contextlib.ExitStack() as stack:

        def daemon(name, *argv):
            process = Process(name, [binary(), *argv], folder, cwd=folder).start()
            stack.callback(process.stop)
            return process

        yield daemon


@pytest.fixture
def group(folder):
    """Starts three coordinators and a worker with mTLS. Yields the coordinator URLs and all processes."""
    ports = [free_port(2) for _ in range(3)]
    urls = [f"https://127.0.0.1:{port}" for port in ports]
    processes = [
        Process(
            f"c{n + 1}",
            [
                binary(),
                "coordinator",
                "--port",
                port,
                "--raft-node-id",
                n + 1,
                "--raft-peers",
                ",".join(urls),
                "--data-dir",
                f"d{n + 1}",
                *SERVER,
                *RELAXED_PINGS,
            ],
            folder,
            cwd=folder,
        )
        for n, port in enumerate(ports)
    ]
    processes.append(
        Process(
            "w1",
            [binary(), "worker", "--port", 0, "--worker-id", "w1", "--coordinator", urls[0], *CLIENT, *RELAXED_PINGS],
            folder,
            cwd=folder,
        )
    )
    for process in processes[:3]:
        process.start()
    processes[0].wait_line("leader_changed", timeout=60)  # A coordinator without a leader would disconnect the worker.
    processes[3].start()
    yield urls, processes
    for process in processes:
        process.stop()


def get(folder, what, url, *flags):
    argv = [binary(), "get", what, "--server", url, "--tls-ca-cert", "ca.crt", "-o", "json", *flags]
    return subprocess.run(argv, cwd=folder, capture_output=True, text=True, timeout=60, check=False)


def test_mtls_is_required_and_connections_stay_open(folder, group):
    urls, processes = group
    client_flags = ["--tls-client-cert", "client.crt", "--tls-client-key", "client.key"]

    def is_healthy(url):
        result = get(folder, "members", url, *client_flags)
        return result.returncode == 0 and [m["status"] for m in json.loads(result.stdout)["members"]] == ["HEALTHY"] * 3

    for url in urls:
        wait_until(lambda u=url: is_healthy(u), 60, f"three members on {url}")
    refused = get(folder, "members", urls[0])
    assert refused.returncode != 0 and refused.stderr.startswith(
        f"perun: {urls[0]}: the peer requires a client certificate; check --tls-ca-cert and "
    ), refused
    port = re.search(r"port=(\d+)", processes[3].wait_line("listening")).group(1)

    context = client_context(folder, folder)

    def heartbeats():
        with urllib.request.urlopen(f"https://127.0.0.1:{port}/metrics", timeout=10, context=context) as response:
            return sum(
                float(line.split()[-1])
                for line in response.read().decode().splitlines()
                if line.startswith("perun_worker_heartbeats_total") and 'result="ok"' in line
            )

    wait_until(lambda: heartbeats() >= 12, 120, "12 heartbeats")
    assert sum("identified via WebSocket" in line for line in processes[3].lines) == 1


def test_renewed_certificates_are_served_without_a_restart(folder, group):
    urls, processes = group
    port = int(urls[0].rsplit(":", 1)[1])
    context = client_context(folder, folder)

    def served():
        with socket.create_connection(("127.0.0.1", port), timeout=10) as plain, context.wrap_socket(
            plain, server_hostname="127.0.0.1"
        ) as connection:
            return connection.getpeercert()["serialNumber"]

    original = wait_until(served, 60, "a certificate")
    sign(folder, "server")
    renewed = served()
    assert renewed != original
    processes[0].wait_line("certificate_renewed")
    (folder / "server.key").write_text("broken")
    assert served() == renewed
    processes[0].wait_line("certificate_refused")
    with urllib.request.urlopen(f"{urls[0]}/metrics", timeout=10, context=context) as response:
        expiries = re.findall(
            r'^perun_certificate_expiry_timestamp_seconds\{use="(\w+)"\} (\S+)$', response.read().decode(), re.M
        )
    assert sorted(use for use, _ in expiries) == ["client", "server"] and all(
        float(end) > time.time() for _, end in expiries
    ), expiries


def test_untrusted_peer_certificate_is_logged_once_and_each_leader_hands_over_at_most_once(folder):
    ports = [free_port(2) for _ in range(3)]
    flags = [
        "--raft-peers",
        ",".join(f"https://127.0.0.1:{port}" for port in ports),
        "--tls-cert",
        "server.crt",
        "--tls-key",
        "server.key",
    ]
    processes = {
        n: Process(
            f"c{n}",
            [
                binary(),
                "coordinator",
                "--port",
                port,
                "--raft-node-id",
                n,
                "--data-dir",
                f"d{n}",
                *flags,
                *coordinators_test.SLOW_ELECTIONS,
            ],
            folder,
            cwd=folder,
        ).start()
        for n, port in enumerate(ports, 1)
    }
    try:
        for n, process in processes.items():
            process.wait_line("leader_changed", 60)
            for peer in set(processes) - {n}:
                assert "--tls-ca-cert" in process.wait_line(f"{coordinators_test.PEER_HTTP_FAILED} peer={peer}", 60)
        assert [sum(" peer_http_failed " in line for line in p.lines) for p in processes.values()] == [2, 2, 2]
        lines = [line for p in processes.values() for line in p.lines]
        leaders = {line.split(" leader changed ")[1] for line in lines if " leader_changed " in line}
        handovers = [sum(" leader_unreachable " in line for line in p.lines) for p in processes.values()]
        assert max(handovers) <= 1
        assert sum(not leader.startswith("leader=0 ") for leader in leaders) <= 1 + sum(handovers)
    finally:
        for process in processes.values():
            process.stop()


def is_served(port, context):
    """True if the port serves its metrics. Without a context, the request uses no TLS."""
    url = f"{'https' if context else 'http'}://127.0.0.1:{port}/metrics"
    try:
        with urllib.request.urlopen(url, timeout=60, context=context) as response:
            return b"perun_" in response.read()
    except (OSError, http.client.HTTPException):
        return False


IN_CLUSTER = ["worker", "--coordinator", "https://127.0.0.1:1"]


@pytest.mark.parametrize(
    "argv, is_required",
    [
        ([*IN_CLUSTER, *SERVER, *CLIENT], True),
        ([*IN_CLUSTER, *CLIENT], True),
        ([*IN_CLUSTER, *SERVER, "--tls-client-auth", "required"], True),
        ([*IN_CLUSTER, *SERVER], False),
        ([*IN_CLUSTER, *SERVER, *CLIENT, "--tls-client-auth", "none"], False),
        (["coordinator", *SERVER], True),
        (["coordinator", *SERVER, "--tls-client-auth", "none"], False),
    ],
)
def test_every_port_follows_the_client_auth_setting(folder, foreign, start, argv, is_required):
    ports = [free_port(2), free_port()] if argv[0] == "worker" else [free_port(2)]
    start("daemon", *argv, "--port", ports[0], *(["--metrics", "--metrics-port", ports[1]] if ports[1:] else []))
    for port in ports:
        wait_until(lambda p=port: is_served(p, client_context(folder, folder)), what="a client with a certificate")
        assert is_served(port, client_context(folder)) != is_required
        assert is_served(port, client_context(folder, foreign)) != is_required
        assert not is_served(port, None)


def test_worker_without_mtls_cannot_join_a_cluster_with_mtls(folder, start):
    port = free_port(2)
    start("c", "coordinator", "--port", port, *SERVER).wait_line("leader_changed")
    worker = start("w", "worker", "--port", 0, "--coordinator", f"https://127.0.0.1:{port}", *SERVER)
    worker.wait_line("the worker API requires no client certificates")
    worker.wait_line("the peer requires a client certificate")


@pytest.mark.parametrize(
    "extension, flags, fix",
    [
        ("extendedKeyUsage=clientAuth", ["--advertise-address", "https://client:9000"], "set --tls-cert"),
        ("subjectAltName=DNS:elsewhere", [], "set --tls-cert"),
        (ADDRESS, ["--advertise-address", "http://127.0.0.1:9000"], "must begin with https://"),
    ],
)
def test_worker_with_mtls_does_not_start_if_peers_could_not_connect(folder, start, extension, flags, fix):
    sign(folder, "client", extension)
    worker = start("w", *IN_CLUSTER, "--port", 0, *CLIENT, *flags)
    worker.wait_line(fix)
    assert worker.wait() == 2


@pytest.mark.parametrize("has_certificate", [False, True])
def test_raft_port_requires_a_certificate_if_there_is_no_cluster_secret(folder, foreign, start, has_certificate):
    ports = [free_port(2) for _ in range(2)]
    peers = ["--raft-peers", ",".join(f"https://127.0.0.1:{port}" for port in ports)]
    untrusted = [*SERVER, "--tls-client-cert", foreign / "client.crt", "--tls-client-key", foreign / "client.key"]
    start("member", "coordinator", "--port", ports[0], "--raft-node-id", 1, "--data-dir", "d1", *peers, *SERVER)
    flags = untrusted if has_certificate else []
    intruder = start("intruder", "coordinator", "--port", ports[1], "--raft-node-id", 2, *peers, *flags)
    assert ("mTLS" if has_certificate else "cluster secret") in intruder.wait_line("peer_rejected")
