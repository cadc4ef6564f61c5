"""Requests are admitted before their body is read, and clients without a key can hold only a bounded amount of
memory. Each test uses the real ports of a coordinator and a worker."""
import contextlib
import json
import pathlib
import re
import resource
import select
import signal
import socket
import time

import pytest

from conftest import without_sanitizers
from hostile_http_test import Reader
from tests.harness.certificates import client_context, create_ca
from tests.harness.cluster import Cluster, binary
from tests.harness.http import Api
from tests.harness.process import Process, free_port, wait_until

KEYS = [{"key": role, "role": role} for role in ("admin", "operator", "viewer")]
KEYS.append({"key": "worker", "role": "worker", "workers": "w*"})
API = "/api/v1/cluster"
BATCH = {"coordinators": f"{API}/pipeline-groups/g/inject-batch", "workers": "/api/v1/pipelines/p/events-batch"}
UPGRADE = (
    f"connection: upgrade\r\nupgrade: websocket\r\nsec-websocket-version: 13\r\nsec-websocket-key: {'A' * 22}==\r\n"
)
FRAMINGS = [
    "content-length: 1000\r\n",
    "transfer-encoding: chunked\r\n",
    "content-length: 9\r\nexpect: 100-continue\r\n",
]


@contextlib.contextmanager
def keyed(folder, workers):
    (folder / "keys").write_text(json.dumps({"keys": KEYS}))
    flags = {"coordinator_flags": ["--api-keys", str(folder / "keys")], "worker_flags": ["--api-key", "worker"]}
    with Cluster(coordinators=1, workers=workers, broker=False, key="admin", **flags) as running:
        yield running


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with keyed(tmp_path_factory.mktemp("keys"), 1) as running:
        yield running


def head(request, key=None, more=""):
    return f"{request} HTTP/1.1\r\nhost: x\r\n{f'x-api-key: {key}' if key else 'a: b'}\r\n{more}\r\n".encode()


def connect(port, data):
    sock = socket.create_connection(("127.0.0.1", port), 30)
    sock.sendall(data)
    return sock


@pytest.mark.parametrize("framing", FRAMINGS, ids=["length", "chunked", "expect"])
def test_the_response_does_not_wait_for_a_body_that_is_not_needed(cluster, framing):
    (coordinator,), (worker,) = cluster.coordinators, cluster.workers
    common = [("GET /health", None, 200), ("OPTIONS /health", None, 204), ("POST /health", None, 405)]
    cases = [(node, *case) for node in (coordinator, worker) for case in [*common, ("PUT /none", None, 404)]]
    cases += [(coordinator, f"POST {BATCH['coordinators']}", key, 401) for key in (None, "wrong")]
    cases += [(coordinator, f"POST {BATCH['coordinators']}", key, 403) for key in ("viewer", "worker")]
    cases += [(coordinator, f"POST {API}/workers/register", key, 403) for key in ("viewer", "operator")]
    cases += [
        (coordinator, "POST /internal/v1/facts", "admin", 403),
        (coordinator, f"GET {API}/workers", "viewer", 200),
    ]
    cases += [(worker, f"POST {BATCH['workers']}", key, 401) for key in (None, "admin")]
    cases += [(worker, f"GET /api/v1/pipelines/p/{r}&epoch=1&for=2", None, 401) for r in ("state?from=0", "standby?")]
    for node, request, key, status in cases:
        with connect(node.port, head(request, key, framing)) as sock:
            reader = Reader(sock)
            response = reader.read_response()
            assert (response.status, response.headers["connection"]) == (status, "close"), (request, key)
            assert status < 400 or response.error()["request_id"] == response.headers["x-request-id"]
            assert reader.at_end()


def test_only_a_key_for_workers_opens_the_websocket(cluster):
    for key, status in {None: 401, "wrong": 401, "viewer": 403, "operator": 403, "worker": 101}.items():
        with connect(cluster.coordinators[0].port, head(f"GET {API}/ws", key, UPGRADE)) as sock:
            assert int(sock.recv(12).split()[1]) == status, key


@pytest.mark.parametrize("role", BATCH)
def test_only_a_client_with_a_key_can_pipeline_requests(cluster, role):
    for key, count in ((None, 1), ("worker", 3)):
        requests = head("GET /livez", key) * 2 + head("GET /livez", key, "connection: close\r\n")
        with connect(getattr(cluster, role)[0].port, requests) as sock:
            assert sock.makefile("rb").read().count(b"HTTP/1.1 200") == count


def test_a_slow_upload_with_a_wrong_key_can_read_its_error(cluster):
    request = head(f"POST {BATCH['coordinators']}", "wrong", f"content-length: {16 << 20}\r\n")
    with connect(cluster.coordinators[0].port, request) as sock:
        for _ in range(32):
            sock.sendall(b" " * (512 << 10))
            time.sleep(0.05)  # The upload outlasts the second for which a silent client may linger.
        assert Reader(sock).read_response().error()["code"] == "invalid_api_key"


def test_an_endless_upload_with_a_wrong_key_is_not_read(cluster):
    sent_mib = 0
    with connect(cluster.workers[0].port, head(f"POST {BATCH['workers']}", "wrong", FRAMINGS[1])) as sock:
        with pytest.raises(ConnectionError):
            for sent_mib in range(1000):
                sock.sendall(b" " * (1 << 20))
    assert sent_mib < 100


def test_a_key_that_is_revoked_during_the_upload_is_refused(tmp_path):
    with keyed(tmp_path, 0) as cluster:
        (coordinator,) = cluster.coordinators
        request = head(f"POST {API}/rebalance", "operator", "content-length: 2\r\nexpect: 100-continue\r\n")
        with connect(coordinator.port, request) as sock:
            assert sock.recv(100) == b"HTTP/1.1 100 Continue\r\n\r\n"
            (tmp_path / "keys").write_text(json.dumps({"keys": KEYS[:1]}))
            coordinator.process.signal(signal.SIGHUP)
            wait_until(lambda: coordinator.api.get("workers", headers={"x-api-key": "operator"}).status == 401)
            sock.sendall(b"{}")
            assert Reader(sock).read_response().status == 401


def test_a_refused_worker_logs_once_and_joins_when_its_key_is_added(tmp_path):
    with keyed(tmp_path, 0) as cluster:
        (coordinator,) = cluster.coordinators
        flags = ["--worker-id", "w9", "--port", 0, "--workdir", tmp_path, "--api-key", "late"]
        worker = Process("late", [binary(), "worker", *flags, "--coordinator", coordinator.url], tmp_path).start()
        try:
            route = f"{API}/workers/register"
            wait_until(lambda: (coordinator.metric("perun_http_requests_total", route=route, status="401") or 0) >= 2)
            (tmp_path / "keys").write_text(json.dumps({"keys": [*KEYS, {**KEYS[-1], "key": "late"}]}))
            coordinator.process.signal(signal.SIGHUP)
            worker.wait_line("Registered with coordinator")
            (refusal,) = [line for line in worker.lines if "agent_refused" in line or "agent_unreachable" in line]
            assert "--api-key" in refusal
        finally:
            worker.stop()


def test_a_coordinator_without_keys_calls_a_worker_with_the_key_of_its_handshake():
    with Cluster(coordinators=1, workers=1, broker=False, worker_flags=["--api-key", "own"]) as cluster:
        cluster.deploy("g", {"p": "stream Hot = Reading.where(t > 50)\n"})
        assert cluster.api().post("pipeline-groups/g/inject-batch", {"events_text": "Reading {t: 60}"}).status == 200
        assert cluster.api().get("pipelines/g/p/state").status == 200


# The start of a ClientHello that claims the largest size, for which OpenSSL allocates a buffer at once.
LARGE_HELLO = (
    b"\x16\x03\x01\x40\x00\x01\x02\x00\x00" + b"\x03" * 16380 + (b"\x16\x03\x01\x40\x00" + b"\x03" * 16384) * 3
)
FLOODS = {
    "bodies": head(f"POST {BATCH['coordinators']}", None, "content-length: 1000000\r\n") + b" " * 60000,
    "unread_responses": head("GET /api/v1/openapi.json") * 1000,
    "handshakes": LARGE_HELLO,
    "https_handshakes": LARGE_HELLO,
}


@without_sanitizers
@pytest.mark.parametrize("kind", FLOODS)
def test_a_flood_without_a_key_stays_below_the_memory_limit_of_the_chart(kind, tmp_path):
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit))
    port, is_tls = free_port(2), kind.startswith("https")
    flags = ["--port", port, "--api-key", "k", "--data-dir", tmp_path / "data"]
    if is_tls:
        create_ca(tmp_path)
        flags += ["--tls-cert", tmp_path / "server.crt", "--tls-key", tmp_path / "server.key"]
    with contextlib.ExitStack() as stack:
        process = Process("c1", [binary(), "coordinator", *flags], tmp_path).start()
        stack.callback(process.stop)
        process.wait_line("listening")
        api = Api(f"http{'s' * is_tls}://127.0.0.1:{port}", "k", tls=client_context(tmp_path) if is_tls else None)
        held = []
        for i in range(min(2000, limit // 4)):
            held.append(stack.enter_context(socket.socket()))
            held[-1].setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1024)
            held[-1].bind((f"127.0.1.{1 + i % 16}", 0))
            held[-1].connect(("127.0.0.1", port))
        for sock in held:
            with contextlib.suppress(OSError):
                sock.send(FLOODS[kind], socket.MSG_DONTWAIT)
        wait_until(lambda: api.get("workers").status == 200, 30, "a client with a key to be served")
        status = pathlib.Path(f"/proc/{process.pid}/status").read_text()
        peak_mib = int(re.search(r"VmHWM:\s+(\d+)", status)[1]) >> 10
        assert peak_mib < 192


def test_unfinished_bodies_share_a_budget_that_viewers_lose_first(tmp_path):
    size = 1_000_000
    body = b'{"source": ""}'.ljust(size)
    with keyed(tmp_path, 1) as cluster, contextlib.ExitStack() as stack:
        node = cluster.coordinators[0]

        def begin(key):
            request = head(f"POST {API}/validate", key, f"content-length: {size}\r\n")
            return stack.enter_context(connect(node.port, request + body[:-1]))

        def finish(sock):
            sock.sendall(body[-1:])
            return Reader(sock).read_response().status

        admin, operator = begin("admin"), begin("operator")
        viewers = [begin("viewer") for _ in range(200)]
        # Each body takes at least 1 MiB of the 64 MiB.
        refused = wait_until(lambda: len(found := select.select(viewers, [], [], 0)[0]) >= 200 - 64 and found)
        assert {Reader(sock).read_response().error()["code"] for sock in refused} == {"overloaded"}
        assert "actor=viewer" in node.process.wait_line("result=overloaded")
        cluster.deploy("g", {"p": "stream Hot = Reading.where(t > 50)\n"})
        assert [finish(sock) for sock in (admin, operator)] == [200] * 2
        assert finish(begin("viewer")) == 200


def test_a_flood_of_idle_connections_is_logged_and_does_not_lock_out_another_address(tmp_path):
    create_ca(tmp_path)
    port = free_port(2)
    flags = ["--port", port, "--api-key", "k", "--ephemeral"]
    flags += ["--tls-cert", tmp_path / "server.crt", "--tls-key", tmp_path / "server.key"]
    context = client_context(tmp_path)
    with contextlib.ExitStack() as stack:
        process = Process("c1", [binary(), "coordinator", *flags], tmp_path).start()
        stack.callback(process.stop)
        process.wait_line("listening")
        for i in range(400):
            stack.enter_context(socket.create_connection(("127.0.0.1", port), 30, (f"127.0.1.{1 + i % 2}", 0)))
        with context.wrap_socket(connect(port, b""), server_hostname="127.0.0.1") as sock:
            sock.sendall(head("GET /livez"))
            assert Reader(sock).read_response().status == 200
        assert "address=127.0.1." in process.wait_line("result=overloaded")
