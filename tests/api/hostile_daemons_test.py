"""Sends malformed input to a real coordinator and a real worker.

The tests repeat a subset of hostile_http_test.py. They also send mutated requests to every route and mutated control
protocol messages."""
import json
import os
import pathlib
import random
import re
import resource
import socket
import struct
import time

import pytest

from conftest import FLAGS, SOURCE, assert_error
from hostile_http_test import HOST, Reader, frame, get, handshake, post
from tests.api.scripted_worker import ScriptedWorker
from tests.harness.cluster import Cluster
from tests.harness.process import ROOT, wait_until

SEED = int(os.environ.get("PERUN_SEED", "7"))
WS = b"/api/v1/cluster/ws"


class Port:
    def __init__(self, daemon):
        self.api, self.process, self.port = daemon.api, daemon.process, daemon.port

    def connect(self, timeout=60.0):
        sock = socket.create_connection(("127.0.0.1", self.port), timeout=timeout)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return sock

    def is_healthy(self):
        return self.process.is_alive() and self.api.get("/livez").status == 200


@pytest.fixture(scope="module")
def pair():
    with Cluster(coordinators=1, workers=1, broker=False, coordinator_flags=FLAGS) as running:
        group = {"name": "grp", "pipelines": [{"name": "px", "source": SOURCE}]}
        assert running.api().post("pipeline-groups", group).status == 201
        yield running
        assert running.placements() == {"grp/px": ("w1", "Running")}


@pytest.fixture(params=["coordinator", "worker"])
def port(request, pair):
    found = Port(pair.coordinators[0] if request.param == "coordinator" else pair.workers[0])
    yield found
    assert found.is_healthy()


def send_request(port, data):
    """Send raw bytes. Return the response and whether the server then closed the connection."""
    with port.connect() as sock:
        try:
            sock.sendall(data)
        except (BrokenPipeError, ConnectionResetError):
            pass
        reader = Reader(sock)
        response = reader.read_response()
        return response, response.headers.get("connection") == "close" and reader.at_end()


def target(port):
    return b"/api/v1/cluster/connectors" if b"cluster" in port.api.prefix.encode() else b"/api/v1/pipelines"


@pytest.mark.parametrize(
    "data, status, code",
    [
        (b"GET /" + b"a" * 4096 + b" HTTP/1.1\r\n" + HOST + b"\r\n", 414, "url_too_long"),
        (b"GET / HTTP/1.1\r\n" + HOST + b"a: " + b"b" * 8192 + b"\r\n\r\n", 431, "headers_too_large"),
        (b"GET / HTTP/1.1\r\n" + HOST + b"a: b\r\n" * 200000, 431, "headers_too_large"),
        (b"POST / HTTP/1.1\r\n" + HOST + b"Transfer-Encoding: gzip\r\n\r\n0\r\n\r\n", 411, "length_required"),
        (b"POST / HTTP/1.1\r\n" + HOST + b"Content-Length: -1\r\n\r\n", 400, "invalid_request"),
        (
            b"POST / HTTP/1.1\r\n" + HOST + b"Content-Length: 5\r\nContent-Length: 6\r\n\r\nhello",
            400,
            "invalid_request",
        ),
        (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", 400, "invalid_request"),
        (b"GET /%00 HTTP/1.1\r\n" + HOST + b"\r\n", 400, "invalid_request"),
        (b"GET / HTTP/1.1\r\n\r\n", 400, "invalid_request"),
        (b"\x17\x03\x03\x02\x00\x01\x00\x01\xfc\x03\x03" + b"\x0a" * 100, 400, "invalid_request"),
    ],
    ids=range(10),
)
def test_invalid_request_head_gets_a_json_error_and_a_close(port, data, status, code):
    response, is_closed = send_request(port, data)
    error = response.error()
    assert (response.status, error["code"]) == (status, code) and is_closed
    assert error["request_id"] == response.headers["x-request-id"] and response.headers["x-perun-node"] in ("1", "w1")


@pytest.mark.parametrize(
    "body, code",
    [
        (b"{", "malformed_json"),
        (b"[" * 100, "malformed_json"),
        (b'{"a":1,"a":2}', "malformed_json"),
        (b"\xff", "malformed_json"),
        (b"[]", "invalid_request"),
        (b"{}", "invalid_request"),
        (b'{"name":7,"connector_type":7}', "invalid_request"),
        (b"", "malformed_json"),
    ],
)
def test_after_a_bad_body_the_connection_is_usable(pair, port, body, code):
    is_worker = port.port == pair.workers[0].port
    path = b"/api/v1/pipelines/x/events" if is_worker else target(port)
    with port.connect() as sock:
        sock.sendall(post(body, path=path) + get(b"/health"))
        reader = Reader(sock)
        response = reader.read_response()
        assert response.status == 400 or is_worker and response.status == 404
        assert response.error()["code"] == code or is_worker and code == "invalid_request"
        assert reader.read_response().status == 200


def test_pipelined_requests_with_upgrade_and_empty_body(port):
    with port.connect() as sock:
        sock.sendall(
            get(b"/health")
            + post(b"{}", path=target(port))
            + post(b"", path=b"/health", method=b"PUT")
            + b"GET /health HTTP/1.1\r\n"
            + HOST
            + b"Connection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\nHTTP2-Settings: AAMAAABkAAQAAP__\r\n\r\n"
            + get(b"/health")
        )
        reader = Reader(sock)
        assert [reader.read_response().status for _ in range(5)] in (
            [200, 400, 405, 200, 200],
            [200, 405, 405, 200, 200],
        )


def test_clients_that_disconnect_mid_request(port):
    for n in range(60):
        sock = port.connect()
        sock.sendall((get(b"/metrics") * 3, post(b"x" * 1000, path=target(port))[:-500], b"GET / HT")[n % 3])
        if n % 2:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        sock.close()
    with port.connect() as sock:
        sock.sendall(get(b"/health"))
        sock.shutdown(socket.SHUT_WR)
        assert Reader(sock).read_response().status == 200


def test_slow_heads_get_408_and_connections_over_the_cap_503(port):
    slow = port.connect()
    slow.sendall(b"GET / HTTP/1.1\r\nHost")
    reserved = [port.connect() for _ in range(250)]
    responses = [port.connect() for _ in range(12)]
    # The first few connections are still below the limit.
    assert {Reader(sock).read_response().error()["code"] for sock in responses[-5:]} == {"overloaded"}
    for sock in reserved + responses:
        sock.close()
    response = Reader(slow).read_response()
    assert response.status == 408 and response.error()["code"] == "request_timeout"
    slow.close()
    wait_until(port.is_healthy, 5, "the server to accept connections again")


def test_server_survives_descriptor_exhaustion_without_spinning(port):
    pid = port.process.pid
    before = resource.prlimit(pid, resource.RLIMIT_NOFILE)
    used = len(os.listdir(f"/proc/{pid}/fd"))
    resource.prlimit(pid, resource.RLIMIT_NOFILE, (used + 8, before[1]))

    def cpu_s():
        fields = pathlib.Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    try:
        waiting = [port.connect() for _ in range(60)]
        cpu, started = cpu_s(), time.monotonic()
        assert waiting[-1].recv(1) == b""  # The server closes the connections that it cannot serve.
        port.process.wait_line("no file descriptors left")
        waiting[0].settimeout(0.5)
        with pytest.raises(socket.timeout):  # Measure CPU use for 0.5 s while the server has no descriptor left.
            waiting[0].recv(1)
        assert cpu_s() - cpu < 0.5 * (time.monotonic() - started)
    finally:
        resource.prlimit(pid, resource.RLIMIT_NOFILE, before)
    for sock in waiting:
        sock.close()
    wait_until(port.is_healthy, 5, "the server to respond again")


def bodies():
    return [
        {"name": "mq", "connector_type": "mqtt", "params": {"host": "b1", "port": 1883}},
        {"source": SOURCE},
        {"event_type": "A", "fields": {"x": 1}},
        {"events_text": "A { x: 1 }\nA { x: 2 }"},
        {"events": [{"event_type": "A", "fields": {"x": [1, {"y": None}]}}]},
        {"version": 2},
        {
            "name": "g",
            "pipelines": [{"name": "p", "source": SOURCE, "replicas": 2, "worker_selector": {"a": "b"}}],
            "routes": [{"from_pipeline": "_external", "to_pipeline": "p", "event_types": ["A*"]}],
            "dead_letter": {"connector": "mq", "topic": "t"},
        },
        {
            "worker_id": "w-x",
            "address": "http://10.0.0.7:9000",
            "api_key": "k",
            "capacity": {"cpu_cores": 8, "pipelines_running": 0, "max_pipelines": 0},
        },
        {
            "events_processed": 1,
            "pipelines_running": 0,
            "pipeline_metrics": [{"pipeline_name": "p", "events_in": 1, "events_out": 1, "connector_health": []}],
            "running": [{"pipeline_id": "p", "epoch": 1, "state": "running"}],
            "incarnation": 5,
            "desired_index": 1,
        },
        {"target_worker_id": "w-x"},
        {"timeout_secs": 1},
        {"checkpoint": {"version": 1, "events_processed": 1}},
        {
            "min_workers": 0,
            "max_workers": 10,
            "up_threshold": 5.0,
            "down_threshold": 1.0,
            "cooldown_secs": 60,
            "webhook_url": None,
        },
    ]


def routes(is_worker):
    """Return (method, path) for each route in the daemon's routes.def, except the event and log streams."""
    text = (ROOT / ("worker/api/routes.def" if is_worker else "coordinator/api/routes.def")).read_text()
    found = (
        re.findall(r'X\(\w+, (\w+), "([^"]+)"', text)
        if is_worker
        else [
            (m, p.replace('CLUSTER "', "/api/v1/cluster").strip('"'))
            for m, p in re.findall(r'^X\((\w+), ((?:CLUSTER )?"[^"]+")', text, re.M)
        ]
    )
    return [(m, p) for m, p in found if not p.endswith(("/stream", "/logs"))]


EDGE_VALUES = [
    None,
    True,
    0,
    -1,
    1e308,
    2**53,
    "",
    "x" * 300,
    "\u0000",
    "***",
    [],
    {},
    [[]],
    {"": {}},
    "grp",
    "w1",
    "px",
    "_external",
    "𝄞",
]


def mutate(rng, value):
    """Return a copy of the JSON value with one random part replaced or removed."""
    if rng.random() < 0.25:
        return rng.choice(EDGE_VALUES)
    if isinstance(value, dict) and value:
        key = rng.choice(list(value))
        changed = dict(value, **{key: mutate(rng, value[key])})
        if rng.random() < 0.2:
            del changed[key]
        return changed
    if isinstance(value, list) and value:
        at = rng.randrange(len(value))
        return value[:at] + [mutate(rng, value[at])] + value[at + 1 :]
    return rng.choice(EDGE_VALUES)


def test_mutated_requests_never_cause_a_500(pair, port):
    rng = random.Random(SEED)
    is_worker = port.port == pair.workers[0].port
    names = [
        "grp",
        "w1",
        "px",
        "none",
        "%00",
        "%ff",
        "..",
        "a%2Fb",
        "1",
        "x" * 200,
        "77ab10c2-0000-4000-8000-000000000000",
    ]
    # Writes to these routes must not target w1 or grp, which other tests need.
    reserved = ("/workers/{id}", "/workers/{id}/drain", "/leader", "/pipeline-groups/{id}")
    for method, pattern in routes(is_worker) * 4:
        for body in rng.sample(bodies(), 5):
            words = [n for n in names if n not in ("grp", "w1") or method == "GET" or not pattern.endswith(reserved)]
            path = re.sub(r"\{\w+\}", lambda _, w=words: rng.choice(w), pattern)
            query = rng.choice(
                ["", "?wait=0", "?limit=0", "?wait=0&limit=1", "?x", "?since=1", "?consistency=strong", "?%"]
            )
            sent = None if method == "GET" or rng.random() < 0.1 else json.dumps(mutate(rng, body))
            wait = "" if query.startswith("?wait=0") or "?" in query else "?wait=0"
            response = port.api.request(method, path + (query or wait), sent)
            assert response.status < 500 or response.status in (502, 503), (method, path, query, sent, response)
            if response.status >= 400:
                assert_error(response, response.status, response.json["code"])
    assert port.is_healthy()


def test_coordinator_survives_mutated_worker_messages(pair):
    rng = random.Random(SEED)
    coordinator = pair.coordinators[0]
    good = [
        {
            "type": "Identify",
            "worker_id": "w-noise",
            "api_key": "",
            "address": "http://127.0.0.1:1",
            "incarnation": 7,
            "labels": {"a": "b"},
            "release": "1",
            "capacity": {"cpu_cores": 1, "pipelines_running": 0, "max_pipelines": 0},
            "running": [{"pipeline_id": "p", "epoch": 1, "state": "running"}],
        },
        {
            "type": "Heartbeat",
            "events_processed": 1,
            "pipelines_running": 1,
            "desired_index": 1,
            "pipeline_metrics": [
                {
                    "pipeline_name": "p",
                    "group": "g",
                    "events_in": 1,
                    "events_out": 1,
                    "connector_health": [
                        {
                            "connector_name": "m",
                            "connector_type": "mqtt",
                            "connected": True,
                            "messages_received": 1,
                            "seconds_since_last_message": 1,
                        }
                    ],
                }
            ],
        },
        {
            "type": "Report",
            "pipeline_id": "77ab10c2-0000-4000-8000-000000000000",
            "epoch": 1,
            "state": "running",
            "state_lost": "y",
            "error": "x",
        },
        {"type": "Ping"},
        {"type": "Pong"},
        {"type": "Bye", "code": 1001, "message": "x"},
    ]
    for _ in range(12):
        worker = ScriptedWorker(coordinator, "w-noise", auto=False)
        try:
            for _ in range(60):
                message = mutate(rng, rng.choice(good))
                if isinstance(message, dict) and message.get("worker_id") == "w1":
                    continue
                worker.send(json.dumps(message) if rng.random() < 0.8 else json.dumps(message)[: rng.randrange(1, 40)])
        except OSError:
            pass
        except Exception as error:  # pylint: disable=broad-except
            assert "WebSocket" in type(error).__name__
        worker.close()
    assert Port(coordinator).is_healthy()
    workers = coordinator.api.get("workers?limit=1000").json["workers"]
    for worker in workers:
        if worker["id"] != "w1":
            coordinator.api.delete(f"workers/{worker['id']}?force=true")


def test_websocket_violations_close_with_the_right_code(pair):
    port = Port(pair.coordinators[0])
    for data, code in (
        (frame(1, b"x", reserved=4), 1002),
        (frame(0, b"x"), 1002),
        (frame(2, b"x"), 1003),
        (frame(1, b"\xff"), 1007),
        (b"\x81\xff" + struct.pack(">Q", 64 << 20) + b"\1\2\3\4x", 1009),
    ):
        with port.connect() as sock:
            sock.sendall(handshake(path=WS) + data)
            reader = Reader(sock)
            assert reader.read_response(has_body=False).status == 101
            while not re.search(rb"\x88[\x02-\x7d]" + re.escape(struct.pack(">H", code)), reader.data):
                assert reader.fill(), (code, reader.data)
    with port.connect() as sock:  # Flood the server with empty fragments and pings.
        sock.sendall(
            handshake(path=WS)
            + frame(1, b"", final=False)
            + frame(0, b"", final=False) * 50000
            + frame(9, b"p") * 50000
        )
    assert port.is_healthy()


def test_unidentified_connection_is_closed_with_1008(pair):
    worker = ScriptedWorker(pair.coordinators[0], "w-mute", auto=False)
    assert worker.wait("Bye")["code"] == 1008
    assert worker.wait_closed() == 1008


def test_mutated_bytes(port):
    rng = random.Random(SEED)
    seeds = [
        get(b"/health"),
        post(json.dumps({"source": SOURCE}).encode(), path=b"/api/v1/cluster/validate"),
        get(b"/metrics"),
        handshake(path=WS) + frame(1, b'{"type":"Ping"}'),
        post(b"{}", path=target(port)),
        get(target(port) + b"?limit=1"),
    ]
    for _ in range(400):
        data = bytearray(rng.choice(seeds) + rng.choice(seeds))
        for _ in range(rng.randrange(6)):
            action, at = rng.randrange(3), rng.randrange(len(data))
            if action == 0:
                data[at] = rng.randrange(256)
            elif action == 1:
                del data[at : at + rng.randrange(1, 9)]
            else:
                data[at:at] = rng.randbytes(rng.randrange(1, 5))
            data = data or bytearray(b"\n")
        with port.connect() as sock:
            try:
                sock.sendall(data)
                if rng.random() < 0.3:
                    sock.settimeout(0.02)
                    sock.recv(4096)
            except OSError:
                pass
