"""Tests against a scripted broker that behaves like RabbitMQ before 3.13.

That version lacks MQTT 5, assigns new packet ids on each connection, and serves a new connection before it has closed
the session's previous connection. other_brokers_test.py uses a real RabbitMQ."""
import contextlib
import json
import queue
import socket
import threading

from tests.harness.cluster import Cluster
from tests.harness.process import TIMEOUT_S_MIN, free_port

PROGRAM = 'stream Pairs = Reading.from(mq, topic: "in").window(2).aggregate(first: first(n), last: last(n)).to(mq, topic: "out")\n'
CONNECT, PUBLISH, SUBSCRIBE, PINGREQ, DISCONNECT = 1, 3, 8, 12, 14


def packets(connection):
    """Yields (type, body) for each MQTT packet. Supports only bodies of up to 127 bytes."""
    stream = connection.makefile("rb")
    while head := stream.read(2):
        assert head[1] < 128
        yield head[0] >> 4, stream.read(head[1])


def publication(packet_id, n, is_repeated):
    body = b"\0\2in" + packet_id.to_bytes(2, "big") + json.dumps({"n": n}).encode()
    return bytes([0x3A if is_repeated else 0x32, len(body)]) + body


class OldRabbit:
    """The scripted broker. Each entry of `sessions` lists the (n, is_repeated) messages to send on one connection of
    the pipeline."""

    def __init__(self, *sessions):
        self.sessions, self.results, self.port = list(sessions), queue.Queue(), free_port()
        self.listener = socket.create_server(("127.0.0.1", self.port))
        self.connection = None
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self):
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self._serve, args=(self.listener.accept()[0],), daemon=True).start()

    def _connack(self, connection, body):
        if body[6] == 5:
            return b"\x20\2\0\1"
        if body[7] & 2:  # A clean session identifies a reachability probe.
            return b"\x20\2\0\0"
        self.connection = connection
        return b"\x20\2\1\0" + b"".join(
            publication(at + 1, *message) for at, message in enumerate(self.sessions.pop(0))
        )

    def _serve(self, connection):
        with connection, contextlib.suppress(OSError):
            for kind, body in packets(connection):
                if kind == CONNECT:
                    connection.sendall(self._connack(connection, body))
                elif kind == SUBSCRIBE:
                    connection.sendall(b"\x90\3" + body[:2] + b"\1")
                elif kind == PINGREQ:
                    connection.sendall(b"\xd0\0")
                elif kind == PUBLISH:
                    connection.sendall(b"\x40\2" + body[5:7])
                    self.results.put(tuple(json.loads(body[7:])[field] for field in ("first", "last")))
                elif kind == DISCONNECT:
                    return

    def next_result(self, skip=None):
        result = self.results.get(timeout=TIMEOUT_S_MIN)
        return self.next_result(skip) if result == skip else result


@contextlib.contextmanager
def pipeline_on(rabbit):
    with rabbit.listener, Cluster(coordinators=1, workers=1, broker=False) as cluster:
        cluster.add_mqtt_connector(url=f"mqtt://127.0.0.1:{rabbit.port}")
        assert (
            cluster.api()
            .post("pipeline-groups", {"name": "g", "pipelines": [{"name": "p", "source": PROGRAM}]})
            .require_success()
        )
        yield rabbit, cluster


def test_unacknowledged_messages_of_the_previous_connection_are_processed_first():
    with pipeline_on(OldRabbit([(3, False), (4, False)], [(n, True) for n in (1, 2, 3, 4)])) as (rabbit, _):
        assert [rabbit.next_result(), rabbit.next_result()] == [(1, 2), (3, 4)]


def test_new_event_with_an_identical_payload_is_not_deduplicated():
    with pipeline_on(OldRabbit([], [(1, False), (2, False)], [(2, False)], [(2, True), (3, False), (4, False)])) as (
        rabbit,
        _,
    ):
        assert rabbit.next_result() == (1, 2)
        rabbit.connection.shutdown(socket.SHUT_RDWR)
        assert rabbit.next_result(skip=(1, 2)) == (2, 3)


def test_fallback_from_mqtt_5_is_not_reported_as_a_connection_failure():
    with pipeline_on(OldRabbit([], [])) as (_, cluster):
        worker = cluster.workers[0].process
        worker.wait_line(" state=running ")
        assert [line for line in worker.lines if " connected=false " in line] == []
