"""Tests that an eavesdropper cannot read or replay a coordinator's internal requests, or forge their responses."""
import contextlib
import select
import socket
import socketserver
import threading

import pytest

from conftest import assert_error
from tests.harness.cluster import STABLE_LEADER, Cluster
from tests.harness.process import wait_until

KEY = "CANARY-key"
TLS_HANDSHAKE = 0x16
FORGED_REFUSAL = b"HTTP/1.1 421 Misdirected Request\r\ncontent-length: 2\r\n\r\n{}"


class Eavesdropper(socketserver.BaseRequestHandler):
    """A recording TCP proxy. While `is_forging` is set, it replaces what follows the handshake of new connections."""

    def handle(self):
        sent, received, is_forging, flights = bytearray(), bytearray(), self.server.is_forging, 0
        self.server.connections.append((sent, received))
        with contextlib.suppress(ConnectionError), socket.create_connection(("127.0.0.1", self.server.port)) as node:
            while data := (source := select.select([self.request, node], [], [])[0][0]).recv(65536):
                if source is node:
                    received += data
                    self.request.sendall(FORGED_REFUSAL if is_forging and flights > 1 else data)
                else:
                    sent += data
                    flights += 1
                    node.sendall(data)


def replay(data, port):
    """Sends recorded bytes, and returns when the node closes the connection."""
    with contextlib.suppress(ConnectionError), socket.create_connection(("127.0.0.1", port), timeout=30) as client:
        client.sendall(data)
        while client.recv(65536):
            pass


@pytest.fixture(scope="module")
def tapped():
    cluster = Cluster(coordinators=2, workers=1, broker=False, key=KEY, coordinator_flags=STABLE_LEADER)
    with contextlib.ExitStack() as stack:
        for node in cluster.coordinators + cluster.workers:
            node.tap = stack.enter_context(socketserver.ThreadingTCPServer(("127.0.0.1", 0), Eavesdropper))
            node.tap.port, node.tap.connections, node.tap.is_forging = node.port, [], False
            node.flags += ["--advertise-address", f"http://127.0.0.1:{node.tap.server_address[1]}"]
            threading.Thread(target=node.tap.serve_forever, args=[0.05], daemon=True).start()
            stack.callback(node.tap.shutdown)
        stack.enter_context(cluster)
        wait_until(lambda: all(c.tap.connections for c in cluster.coordinators), 30, "gossip through both proxies")
        leader = cluster.wait_leader()
        yield leader, next(c for c in cluster.coordinators if c is not leader), cluster.workers[0]


def test_recorded_calls_contain_no_secret_and_cannot_be_replayed(tapped):
    leader, follower, _ = tapped
    connector = {"name": "mq", "connector_type": "mqtt", "params": {"host": "h", "username": "u", "password": "CANARY"}}
    assert follower.api.post("connectors", connector).status == 201
    assert follower.api.get("backup", headers={"x-perun-passphrase": "CANARY passphrase"}).status == 200
    group = {"name": "g", "pipelines": [{"name": "p", "source": "stream A = B.emit(x: x)"}]}
    assert follower.api.post("pipeline-groups", group).json["status"] == "running"
    injected = follower.api.post("pipeline-groups/g/inject", {"event_type": "B", "fields": {"x": "CANARY"}})
    assert injected.status == 200 and b"CANARY" in injected.body
    assert follower.api.delete("connectors/mq").status == 200
    assert leader.api.post("connectors", connector).status == 201
    for node in tapped:
        calls = [(bytes(sent), bytes(received)) for sent, received in node.tap.connections if sent]
        assert "CANARY" not in repr(calls) and {sent[0] for sent, _ in calls} == {TLS_HANDSHAKE}
        for sent, _ in calls:
            replay(sent, node.port)
    assert leader.api.get("connectors/mq").status == 200


def test_a_forged_refusal_is_not_trusted(tapped):
    leader, follower, _ = tapped
    leader.tap.is_forging = True
    response = follower.api.post("connectors", {"name": "once", "connector_type": "console"})
    leader.tap.is_forging = False
    assert_error(response, 503, "outcome_unknown")
    assert leader.api.get("connectors/once").status == 200


def test_a_large_unauthenticated_body_is_refused_before_it_arrives():
    with Cluster(coordinators=1, workers=1, broker=False, key=KEY) as cluster:
        for node, batch_path in (
            (cluster.coordinators[0], "/api/v1/cluster/pipeline-groups/g/inject-batch"),
            (cluster.workers[0], "/api/v1/pipelines/p/events-batch"),
        ):
            for framing in "content-length: 16000000\r\n\r\n", "transfer-encoding: chunked\r\n\r\nf00000\r\n":
                with socket.create_connection(("127.0.0.1", node.port), timeout=5) as client:
                    client.sendall(f"POST {batch_path} HTTP/1.1\r\nhost: localhost\r\n{framing}".encode() + bytes(100))
                    assert client.recv(12) == b"HTTP/1.1 401"
