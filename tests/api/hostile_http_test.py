"""Regression tests for known ways to hang or crash the HTTP and WebSocket server in common/net.

The tests run against `net_echo_server` from the build under test, or against the program in PERUN_ECHO_SERVER. Every
read has a timeout, which detects hangs. The server must exit with status 0 at the end of the module, which detects
crashes and leaks."""

import fcntl
import json
import os
import re
import resource
import signal
import socket
import struct
import subprocess
import termios
import time

import pytest
import websocket

from tests.harness.cluster import binary
from tests.harness.process import TIMEOUT_S_MIN, wait_until

HOST = b"Host: h\r\n"
IDLE_WINDOW_S = 0.2  # Interval over which the server's CPU use is measured.


def assert_idle(server):
    """Wait for an interval in which the server uses almost no CPU. A server in a busy loop fails this check."""
    started, before = time.monotonic(), server.cpu_s()

    def is_idle():
        nonlocal started, before
        if time.monotonic() - started < IDLE_WINDOW_S:
            return False
        used = server.cpu_s() - before
        started, before = time.monotonic(), server.cpu_s()
        return used < IDLE_WINDOW_S / 4

    wait_until(is_idle, 10, "the server to become idle", every=0.02)


def is_acknowledged(sock):
    """Return True if the peer's TCP stack has acknowledged all sent bytes."""
    return fcntl.ioctl(sock, termios.TIOCOUTQ, b"\0" * 4) == b"\0" * 4


def program():
    return os.environ.get("PERUN_ECHO_SERVER") or os.path.join(os.path.dirname(binary()), "net_echo_server")


class Server:
    def __init__(self, *arguments, preexec=None):
        self.process = subprocess.Popen(
            [program(), *arguments], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, preexec_fn=preexec
        )
        self.port = int(self.process.stdout.readline().split()[1])

    # The timeout is long because a response can take 10 s when 1,500 connections are queued.
    def connect(self, timeout=60.0):
        sock = socket.create_connection(("127.0.0.1", self.port), timeout=timeout)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return sock

    def stop(self):
        self.process.send_signal(signal.SIGTERM)
        output, _ = self.process.communicate(timeout=20)
        assert self.process.returncode == 0, output

    def cpu_s(self):
        with open(f"/proc/{self.process.pid}/stat", encoding="ascii") as file:
            fields = file.read().rsplit(")", 1)[1].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def rss_kib(self):
        with open(f"/proc/{self.process.pid}/status", encoding="ascii") as file:
            return int(re.search(r"VmRSS:\s+(\d+)", file.read()).group(1))


@pytest.fixture(scope="module")
def server():
    running = Server()
    yield running
    send_request(running, b"GET /alive HTTP/1.1\r\n" + HOST + b"\r\n")  # The server must still respond after all tests.
    running.stop()


class Response:
    def __init__(self, head, body):
        lines = head.decode("latin-1").split("\r\n")
        self.status = int(lines[0].split(" ")[1])
        self.headers = {name.lower(): value for name, value in (line.split(": ", 1) for line in lines[1:] if line)}
        self.body = body

    def error(self):
        """Assert that the body is a standard API error, and return it."""
        assert self.headers["content-type"] == "application/json"
        value = json.loads(self.body)
        assert set(value) >= {"error", "code", "request_id"}
        return value


class Reader:
    def __init__(self, sock):
        self.sock = sock
        self.data = b""

    def fill(self):
        chunk = self.sock.recv(65536)
        self.data += chunk
        return chunk != b""

    def read_response(self, has_body=True):
        while b"\r\n\r\n" not in self.data:
            assert self.fill(), f"closed after {self.data!r}"
        head, self.data = self.data.split(b"\r\n\r\n", 1)
        length = (
            int(re.search(rb"content-length: (\d+)", head).group(1)) if has_body and b"content-length" in head else 0
        )
        while len(self.data) < length:
            assert self.fill()
        body, self.data = self.data[:length], self.data[length:]
        return Response(head, body)

    def at_end(self):
        """Read until the server closes the connection. Return True if no unconsumed data remains."""
        try:
            while self.fill():
                pass
        except ConnectionResetError:
            pass
        return self.data == b""


def send_request(server, data, *, closes=False):
    with server.connect() as sock:
        sock.sendall(data)
        reader = Reader(sock)
        response = reader.read_response()
        if closes:
            assert reader.at_end()
        return response


def get(path=b"/"):
    return b"GET " + path + b" HTTP/1.1\r\n" + HOST + b"\r\n"


def post(body, headers=b"", path=b"/", method=b"POST"):
    return method + b" " + path + b" HTTP/1.1\r\n" + HOST + headers + b"Content-Length: %d\r\n\r\n" % len(body) + body


# HTTP pipelining.
@pytest.mark.parametrize("tail", [b"\r\n", b"x", get(), post(b"second"), b"\0" * 100])
def test_data_after_a_pipelined_body_does_not_hang(server, tail):
    with server.connect() as sock:
        sock.sendall(get() + post(b"hello") + tail)
        reader = Reader(sock)
        assert reader.read_response().status == 200
        assert reader.read_response().body.endswith(b"body=hello\n")
        if tail.startswith((b"GET", b"POST")):
            assert reader.read_response().status == 200
        elif tail == b"x":
            # The server treats the "x" as the first byte of the next method.
            sock.sendall(get()[1:].replace(b"ET", b"GET", 1))
            assert reader.read_response().status == 200
        elif tail == b"\r\n":
            sock.sendall(get())
            assert reader.read_response().status == 200
    assert_idle(server)  # A livelock would keep the CPU busy.


def test_pipelined_responses_arrive_in_order(server):
    with server.connect() as sock:
        sock.sendall(b"".join(post(b"%d" % i) if i % 2 else get(b"/%d" % i) for i in range(200)))
        reader = Reader(sock)
        for i in range(200):
            response = reader.read_response().body
            assert (b"body=%d\n" % i if i % 2 else b"path=/%d\n" % i) in response


def test_pipelining_continues_when_responses_exceed_the_gather_limit(server):
    with server.connect() as sock:
        sock.sendall(get(b"/fat") * 40 + get(b"/last"))
        reader = Reader(sock)
        assert all(len(reader.read_response().body) == 20000 for _ in range(40))
        assert b"path=/last" in reader.read_response().body


def test_pipelined_request_waits_for_a_delayed_response(server):
    with server.connect() as sock:
        sock.sendall(get(b"/late") + get(b"/next"))
        reader = Reader(sock)
        assert b"path=/late" in reader.read_response().body
        assert b"path=/next" in reader.read_response().body


def test_unread_pipelined_responses_use_bounded_memory(server):
    before = server.rss_kib()
    with server.connect() as sock:
        sock.sendall(get(b"/big") * 50)  # The responses total 200 MB.
        assert_idle(server)  # The server must not spin on the blocked socket.
        assert server.rss_kib() - before < 60000
        assert send_request(server, get()).status == 200
        reader = Reader(sock)
        for _ in range(50):
            assert len(reader.read_response().body) == 4 << 20


# Request bodies.
@pytest.mark.parametrize("method", [b"PUT", b"PATCH", b"POST"])
def test_empty_body_is_accepted(server, method):
    assert send_request(server, post(b"", method=method)).status == 200


@pytest.mark.parametrize("method", [b"POST", b"PUT", b"PATCH", b"DELETE"])
def test_without_content_length_the_body_is_empty(server, method):
    assert b"body=\n" in send_request(server, method + b" / HTTP/1.1\r\n" + HOST + b"\r\n").body


@pytest.mark.parametrize("method", [b"GET", b"DELETE", b"OPTIONS"])
def test_a_body_on_any_method_is_read(server, method):
    with server.connect() as sock:
        sock.sendall(post(b"hello", method=method) + get(b"/next"))
        reader = Reader(sock)
        assert b"body=hello" in reader.read_response().body
        assert b"path=/next" in reader.read_response().body


CHUNKED = b"Transfer-Encoding: chunked\r\n"


@pytest.mark.parametrize("piece_bytes", [1, 1000])
def test_chunked_bodies_are_decoded_and_may_be_pipelined(server, piece_bytes):
    body = b"2;name=value\r\nhe\r\n00A\r\nllo, world\r\n0\r\nTrailer: ignored\r\n\r\n"
    data = b"POST / HTTP/1.1\r\n" + HOST + CHUNKED + b"\r\n" + body + get(b"/next")
    with server.connect() as sock:
        for at in range(0, len(data), piece_bytes):
            sock.sendall(data[at : at + piece_bytes])
        reader = Reader(sock)
        assert b"body=hello, world" in reader.read_response().body
        assert b"path=/next" in reader.read_response().body


@pytest.mark.parametrize(
    "headers, body, status",
    [
        (CHUNKED + b"Content-Length: 3\r\n", b"0\r\n\r\n", 400),
        (CHUNKED * 2, b"0\r\n\r\n", 411),
        (b"Transfer-Encoding: gzip, chunked\r\n", b"0\r\n\r\n", 411),
        (CHUNKED, b"3\nabc\r\n0\r\n\r\n", 400),
        (CHUNKED, b"3;a\rb\r\nabc\r\n0\r\n\r\n", 400),
        (CHUNKED, b"3\r\nabcd\r\n0\r\n\r\n", 400),
        (CHUNKED, b"0x3\r\nabc\r\n0\r\n\r\n", 400),
        (CHUNKED, b"-1\r\n", 400),
        (CHUNKED, b"1" + b"0" * 16 + b"\r\n\r\n", 400),
        (CHUNKED, b"1;" + b"x" * 2000, 400),
        (CHUNKED, b"f" * 15 + b"\r\n", 413),
        (CHUNKED, (b"1000\r\n" + b"x" * 4096 + b"\r\n") * 300, 413),
    ],
    ids=range(12),
)
def test_ambiguous_or_oversized_chunked_bodies_are_refused(server, headers, body, status):
    assert send_request(server, b"POST / HTTP/1.1\r\n" + HOST + headers + b"\r\n" + body, closes=True).status == status


@pytest.mark.parametrize(
    "length",
    [
        b"-1",
        b"+5",
        b"5, 5",
        b"5\r\nContent-Length: 5",
        b"5\r\nContent-Length: 6",
        b"0x5",
        b"",
        b"5 5",
        b"1e3",
        b"9" * 100,
    ],
)
def test_bad_content_lengths_get_400(server, length):
    response = send_request(
        server, b"POST / HTTP/1.1\r\n" + HOST + b"Content-Length: " + length + b"\r\n\r\nhello", closes=True
    )
    assert response.status == 400
    assert response.error()["code"] == "invalid_request"


@pytest.mark.parametrize("length", [b"1048577", b"99999999999", b"18446744073709551616"])
def test_a_body_over_the_limit_gets_413_before_it_is_sent(server, length):
    response = send_request(
        server,
        b"POST / HTTP/1.1\r\n" + HOST + b"X-Request-Id: r-7\r\nContent-Length: " + length + b"\r\n\r\n",
        closes=True,
    )
    assert response.status == 413
    assert response.error() == {
        "error": "the request body exceeds the size limit",
        "code": "body_too_large",
        "request_id": "r-7",
        "limit_bytes": 1048576,
    }
    assert response.headers["x-perun-node"] == "echo"


def test_the_413_reaches_a_client_that_is_still_sending(server):
    with server.connect() as sock:
        sock.sendall(b"POST / HTTP/1.1\r\n" + HOST + b"Content-Length: 2000000\r\n\r\n")
        try:
            for _ in range(30):
                sock.sendall(b"x" * 65536)
        except (BrokenPipeError, ConnectionResetError):
            pass
        assert Reader(sock).read_response().status == 413


def test_expect_100_continue_gets_an_interim_response(server):
    with server.connect() as sock:
        sock.sendall(b"POST / HTTP/1.1\r\n" + HOST + b"Expect: 100-continue\r\nContent-Length: 5\r\n\r\n")
        reader = Reader(sock)
        assert reader.read_response(has_body=False).status == 100
        sock.sendall(b"hello")
        assert b"body=hello" in reader.read_response().body


def test_disconnect_during_the_body_is_cleaned_up(server):
    for _ in range(20):
        with server.connect() as sock:
            sock.sendall(b"POST / HTTP/1.1\r\n" + HOST + b"Content-Length: 100000\r\n\r\n" + b"x" * 1000)
    assert send_request(server, get()).status == 200


# Protocol upgrades.
@pytest.mark.parametrize("upgrade", [b"h2c", b"foo", b"TLS/1.0", b"h2c, websocket2", b"\t"])
def test_an_unknown_upgrade_is_ignored(server, upgrade):
    data = (
        b"GET / HTTP/1.1\r\n"
        + HOST
        + b"Connection: Upgrade, HTTP2-Settings\r\nUpgrade: "
        + upgrade
        + b"\r\nHTTP2-Settings: AAMAAABkAAQAAP__\r\n\r\n"
    )
    with server.connect() as sock:
        sock.sendall(data + get(b"/next"))
        reader = Reader(sock)
        assert reader.read_response().status == 200
        assert b"path=/next" in reader.read_response().body


def test_the_http2_preface_gets_400(server):
    assert send_request(server, b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", closes=True).status == 400


def handshake(path=b"/ws", key=b"dGhlIHNhbXBsZSBub25jZQ==", version=b"13", extra=b""):
    return (
        b"GET "
        + path
        + b" HTTP/1.1\r\n"
        + HOST
        + b"Upgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Key: "
        + key
        + b"\r\nSec-WebSocket-Version: "
        + version
        + b"\r\n"
        + extra
        + b"\r\n"
    )


def test_rfc_6455_sample_handshake(server):
    with server.connect() as sock:
        sock.sendall(handshake())
        response = Reader(sock).read_response(has_body=False)
        assert response.status == 101
        assert response.headers["sec-websocket-accept"] == "s3pPLMBiTxaQ9kYGzzhZRbK+xOo="


@pytest.mark.parametrize(
    "data, status",
    [
        (handshake(version=b"8"), 426),
        (handshake(key=b"short"), 426),
        (handshake(key=b"*" * 24), 426),
        (get(b"/ws"), 426),
        (handshake(path=b"/elsewhere"), 200),
        (handshake(extra=b"Origin: http://evil\r\n"), 403),
        (handshake().replace(b"GET", b"POST"), 426),
        (handshake(extra=b"Content-Length: 3\r\n") + b"abc", 426),
    ],
)
def test_invalid_handshake_is_handled_as_a_plain_request(server, data, status):
    with server.connect() as sock:
        sock.sendall(data)
        reader = Reader(sock)
        assert reader.read_response().status == status
        sock.sendall(get())
        assert reader.read_response().status == 200


# Request lines and headers.
@pytest.mark.parametrize(
    "data, status, code",
    [
        (b"GET /" + b"a" * 4096 + b" HTTP/1.1\r\n" + HOST + b"\r\n", 414, "url_too_long"),
        (b"GET /" + b"a" * 1000000, 414, "url_too_long"),
        (b"GET / HTTP/1.1\r\n" + HOST + b"a: " + b"b" * 8192 + b"\r\n\r\n", 431, "headers_too_large"),
        (b"GET / HTTP/1.1\r\n" + HOST + b"a: b\r\n" * 64 + b"\r\n", 431, "headers_too_large"),
        (
            b"GET / HTTP/1.1\r\n" + HOST + b"".join(b"a%d: %s\r\n" % (i, b"b" * 1000) for i in range(17)) + b"\r\n",
            431,
            "headers_too_large",
        ),
        (b"GET / HTTP/1.1\r\n" + HOST + b"a: b\r\n" * 200000, 431, "headers_too_large"),
        (b"GET / HTTP/1.1\r\n" + b"x" * 1000000, 431, "headers_too_large"),
        (b"GET / HTTP/1.1\n" + HOST + b"\r\n", 400, "invalid_request"),
        (b"GET / HTTP/1.1\r\n" + HOST + b"a: b\r\n c\r\n\r\n", 400, "invalid_request"),
        (b"GET / HTTP/1.1\r\n" + HOST + b"a : b\r\n\r\n", 400, "invalid_request"),
        (b"GET / HTTP/1.1\r\n" + HOST + b"a: \0\r\n\r\n", 400, "invalid_request"),
        (b"GET / HTTP/1.1\r\n\r\n", 400, "invalid_request"),
        (b"GET / HTTP/1.1\r\n" + HOST + HOST + b"\r\n", 400, "invalid_request"),
        (b"GET /%zz HTTP/1.1\r\n" + HOST + b"\r\n", 400, "invalid_request"),
        (b"GET /%00 HTTP/1.1\r\n" + HOST + b"\r\n", 400, "invalid_request"),
        (b"GET /%ff HTTP/1.1\r\n" + HOST + b"\r\n", 400, "invalid_request"),
        (b"GET /\xff HTTP/1.1\r\n" + HOST + b"\r\n", 400, "invalid_request"),
        (b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03" + b"\x0a" * 100, 400, "invalid_request"),
        (b"\0" * 100000, 414, "url_too_long"),
    ],
)
def test_invalid_request_head_gets_a_json_error(server, data, status, code):
    with server.connect() as sock:
        try:
            sock.sendall(data)
        except (BrokenPipeError, ConnectionResetError):
            pass
        reader = Reader(sock)
        response = reader.read_response()
        assert (response.status, response.error()["code"]) == (status, code)
        assert response.headers["connection"] == "close"
        assert reader.at_end()


def test_request_sent_byte_by_byte_is_parsed(server):
    with server.connect() as sock:
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        for byte in b"\r\n" + post(b"hello", b"X-API-Key: k\r\n"):
            sock.sendall(bytes([byte]))
            wait_until(lambda: is_acknowledged(sock), 5, "the byte to be acknowledged", every=0)
        body = Reader(sock).read_response().body
        assert b"x-api-key=k" in body and b"body=hello" in body


def test_target_stays_raw_while_path_and_query_are_decoded(server):
    body = send_request(
        server, b"GET /a%2Fb%20c/%C3%A9?q=1%202+3&q=4 HTTP/1.1\r\n" + HOST + b"TraceParent: 00-1\r\n\r\n"
    ).body
    assert body.decode() == "GET /a%2Fb%20c/%C3%A9?q=1%202+3&q=4\npath=/a/b c/é\nq=1 2 3\ntraceparent=00-1\nbody=\n"


def test_head_gets_the_length_but_no_body(server):
    with server.connect() as sock:
        sock.sendall(get().replace(b"GET", b"HEAD") + get(b"/next"))
        reader = Reader(sock)
        assert reader.read_response(has_body=False).headers["content-length"] != "0"
        assert b"path=/next" in reader.read_response().body


def test_http_1_0_closes_unless_keep_alive_is_requested(server):
    assert send_request(server, b"GET / HTTP/1.0\r\n\r\n", closes=True).status == 200
    with server.connect() as sock:
        sock.sendall(b"GET / HTTP/1.0\r\nConnection: keep-alive\r\n\r\n" * 2)
        reader = Reader(sock)
        assert reader.read_response().status == reader.read_response().status == 200


# Slow clients.
def test_slow_heads_and_bodies_get_408(server):
    starts = {
        "head": b"GET / HTTP/1.1\r\nHost",
        "body": b"POST / HTTP/1.1\r\n" + HOST + b"Content-Length: 100\r\n\r\nx",
    }
    begin = time.monotonic()
    socks = {name: server.connect() for name in [*starts, "silent"]}
    for name, data in starts.items():
        socks[name].sendall(data)
    assert socks["silent"].recv(1) == b"" and time.monotonic() - begin > 4.9
    assert Reader(socks["head"]).read_response().error()["code"] == "request_timeout"
    socks["body"].sendall(b"y")  # Sending another byte must not extend the deadline.
    assert Reader(socks["body"]).read_response().status == 408
    assert time.monotonic() - begin > 9.9
    for sock in socks.values():
        sock.close()


# Connection floods.
def test_connection_limit_reserves_capacity_for_websockets():
    limited = Server("--max", "40")
    socks = [limited.connect() for _ in range(30)]
    assert send_request(limited, get(), closes=True).error()["code"] == "overloaded"
    sockets = [
        websocket.create_connection(f"ws://127.0.0.1:{limited.port}/ws", timeout=TIMEOUT_S_MIN, suppress_origin=True)
        for _ in range(10)
    ]
    with limited.connect() as sock:
        assert Reader(sock).read_response().error()["code"] == "overloaded"
    for i, sock in enumerate(socks):
        sock.sendall(get(b"/%d" % i))
        assert b"path=/%d\n" % i in Reader(sock).read_response().body
        sock.close()
    for sock in sockets:
        sock.send("x")
        assert sock.recv() == "x"
        sock.close()
    assert send_request(limited, get()).status == 200
    limited.stop()


def test_per_address_limit_excludes_websockets():
    capped = Server()
    sockets = [
        websocket.create_connection(f"ws://127.0.0.1:{capped.port}/ws", timeout=TIMEOUT_S_MIN, suppress_origin=True)
        for _ in range(20)
    ]
    socks = [capped.connect() for _ in range(256)]
    with capped.connect() as sock:
        assert Reader(sock).read_response().error()["code"] == "overloaded"
    for sock in socks + sockets:
        sock.close()
    wait_until(lambda: send_request(capped, get()).status == 200, 5, "the server to accept connections again")
    capped.stop()


def test_server_survives_descriptor_exhaustion_without_spinning():
    starved = Server(preexec=lambda: resource.setrlimit(resource.RLIMIT_NOFILE, (64, 64)))
    socks = [starved.connect() for _ in range(150)]
    assert_idle(starved)
    for sock in socks:
        sock.close()

    def responds():
        try:
            return send_request(starved, get()).status == 200
        except AssertionError:  # The server may still close new connections immediately.
            return False

    wait_until(responds, what="the server to respond again")
    starved.stop()


def test_half_closed_and_reset_connections_are_cleaned_up(server):
    for _ in range(50):
        sock = server.connect()
        sock.sendall(get(b"/late"))
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        sock.close()  # Reset the connection while the response is pending.
    with server.connect() as sock:
        sock.sendall(get())
        sock.shutdown(socket.SHUT_WR)
        assert Reader(sock).read_response().status == 200


def test_a_flood_of_connections_leaves_descriptors_for_files():
    limited = Server(preexec=lambda: resource.setrlimit(resource.RLIMIT_NOFILE, (300, 300)))
    socks, status = [], 101
    while status == 101:
        socks.append(limited.connect())
        socks[-1].sendall(handshake())
        status = Reader(socks[-1]).read_response(has_body=False).status
    assert status == 503 and len(os.listdir(f"/proc/{limited.process.pid}/fd")) < 150
    # The server accepts these connections in one loop iteration. It can refuse all only if it closes each at once.
    limited.process.send_signal(signal.SIGSTOP)
    queued = [limited.connect() for _ in range(300)]
    limited.process.send_signal(signal.SIGCONT)
    assert {Reader(sock).read_response().status for sock in queued} == {503}
    for sock in socks + queued:
        sock.close()
    limited.stop()


# WebSocket framing.
def frame(opcode, payload=b"", final=True, mask=b"\1\2\3\4", reserved=0):
    head = bytes([(0x80 if final else 0) | reserved << 4 | opcode])
    bit = 0x80 if mask is not None else 0
    if len(payload) < 126:
        head += bytes([bit | len(payload)])
    elif len(payload) < 65536:
        head += bytes([bit | 126]) + struct.pack(">H", len(payload))
    else:
        head += bytes([bit | 127]) + struct.pack(">Q", len(payload))
    return head + (mask + bytes(b ^ mask[i & 3] for i, b in enumerate(payload)) if mask is not None else payload)


class Socket(Reader):
    def __init__(self, server, first=b""):
        super().__init__(server.connect())
        self.sock.sendall(handshake() + first)
        assert self.read_response(has_body=False).status == 101

    def take(self, length):
        while len(self.data) < length:
            assert self.fill(), "closed without a frame"
        taken, self.data = self.data[:length], self.data[length:]
        return taken

    def frame(self):
        first, second = self.take(2)
        assert first & 0x70 == 0 and second & 0x80 == 0
        length = second & 0x7F
        if length == 126:
            length = struct.unpack(">H", self.take(2))[0]
        elif length == 127:
            length = struct.unpack(">Q", self.take(8))[0]
        return first & 0x0F, self.take(length)

    def close_code(self):
        while True:
            opcode, payload = self.frame()
            if opcode == 8:
                assert self.at_end()
                self.sock.close()
                return struct.unpack(">H", payload[:2])[0] if payload else 1005


@pytest.mark.parametrize(
    "data, code",
    [
        (frame(1, b"x", reserved=4), 1002),
        (frame(3, b"x"), 1002),
        (frame(11), 1002),
        (frame(9, b"x", final=False), 1002),
        (frame(0, b"x"), 1002),
        (frame(1, b"a", final=False) + frame(1, b"b"), 1002),
        (frame(8, b"\x03\xed"), 1002),
        (frame(8, b"\x00\x00"), 1002),
        (frame(2, b"x"), 1003),
        (frame(1, b"\xff"), 1007),
        (frame(1, b"\xed\xa0\x80"), 1007),
        (frame(1, b"\xc3", final=False) + frame(0, b"("), 1007),
        (b"\x81\xff" + struct.pack(">Q", 64 << 20) + b"\1\2\3\4x", 1009),
        (frame(1, b"x" * 600000, final=False) + frame(0, b"x" * 600000), 1009),
        (frame(8, b"\x03\xe8"), 1000),
        (frame(8, b"\x0f\xa0bye"), 4000),
        (frame(8), 1005),
    ],
)
def test_websocket_violations_close_with_the_right_code(server, data, code):
    sock = Socket(server)
    try:
        sock.sock.sendall(data)
    except (BrokenPipeError, ConnectionResetError):
        pass
    assert sock.close_code() == code


@pytest.mark.parametrize(
    "data", [frame(9, b"x" * 126), frame(8, b"x"), frame(8, b"\x03\xe8\xff"), b"\x81\xff" + b"\xff" * 8 + b"\1\2\3\4"]
)
def test_websocket_violations_that_get_no_error_code_close_the_connection(server, data):
    sock = Socket(server)
    sock.sock.sendall(data + frame(1, b"not echoed"))
    while sock.fill():
        pass
    assert b"not echoed" not in sock.data


def test_frames_may_follow_the_handshake_directly_and_be_split_anywhere(server):
    sock = Socket(server, first=frame(1, b"early"))
    assert sock.frame() == (1, b"early")
    text = "é€𝄞".encode()
    for byte in frame(1, text[:4], final=False) + frame(9, b"ping") + frame(0, text[4:]):
        sock.sock.sendall(bytes([byte]))
    assert sock.frame() == (10, b"ping")
    assert sock.frame() == (1, text)
    sock.sock.sendall(frame(1, b"close 4001"))
    assert sock.close_code() == 4001


def test_floods_of_fragments_and_pings_are_bounded(server):
    before = server.rss_kib()
    sock = Socket(server)
    sock.sock.sendall(frame(1, b"", final=False) + frame(0, b"", final=False) * 100000 + frame(0, b"x"))
    assert sock.frame() == (1, b"x")
    sock.sock.settimeout(2)
    try:
        for _ in range(200):
            sock.sock.sendall(frame(9, b"p" * 125) * 1000)  # The client never reads the pongs.
    except (socket.timeout, ConnectionResetError, BrokenPipeError):
        pass
    sock.sock.close()
    assert server.rss_kib() - before < 20000
    assert send_request(server, get()).status == 200


def test_websocket_client_that_never_reads_uses_bounded_memory(server):
    before = server.rss_kib()
    sock = Socket(server)
    sock.sock.settimeout(5)
    message = frame(1, b"m" * 1000000)
    with pytest.raises((ConnectionResetError, BrokenPipeError, socket.timeout)):
        for _ in range(100):
            sock.sock.sendall(message)
    sock.sock.close()
    assert server.rss_kib() - before < 60000


# Random input.
def test_random_bytes_and_mutated_requests(server):
    import random

    rng = random.Random(7)
    seeds = [
        get(),
        post(b"hello") + get(),
        handshake() + frame(1, b"hello"),
        get(b"/late"),
        get(b"/stream"),
        get(b"/big"),
    ]
    for _ in range(1500):
        data = bytearray(rng.choice(seeds) + rng.choice(seeds))
        for _ in range(rng.randrange(6)):
            action, at = rng.randrange(3), rng.randrange(len(data))
            if action == 0:
                data[at] = rng.randrange(256)
            elif action == 1:
                del data[at : at + rng.randrange(1, 9)]
            else:
                data[at:at] = rng.randbytes(rng.randrange(1, 5))
            if not data:
                data = bytearray(b"\n")
        with server.connect() as sock:
            cut = rng.randrange(len(data) + 1)
            try:
                sock.sendall(data[:cut])
                sock.sendall(data[cut:])
                if rng.random() < 0.3:
                    sock.settimeout(0.02)
                    sock.recv(4096)
            except (OSError, socket.timeout):
                pass
    # The server is at its connection limit until it has read the ends of those connections.
    wait_until(lambda: send_request(server, get()).status == 200, what="a free connection")
