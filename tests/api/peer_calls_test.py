"""Tests that an eavesdropper cannot read or replay a coordinator's internal requests, or forge their responses."""
import contextlib
import http.server
import socket
import threading

import pytest

from conftest import assert_error
from tests.harness.cluster import STABLE_LEADER, Cluster
from tests.harness.http import Api
from tests.harness.process import wait_until
from tests.harness.seal import CALL_PATH

KEY = "CANARY-key"


class Eavesdropper(http.server.BaseHTTPRequestHandler):
    """A recording HTTP proxy. It ends each response by closing the connection."""

    def do_POST(self):
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        with contextlib.suppress(ConnectionError):
            headers = {**self.headers, "connection": "close"}
            response = self.server.target.request(self.command, self.path, body, headers)
            self.server.calls.append((self.command, self.path, body, headers, response.body))
            self.send_response(421 if self.path == self.server.forged_path else response.status)
            for name in response.headers.keys() - {"content-length", "date"}:
                self.send_header(name, response.headers[name])
            self.end_headers()
            self.wfile.write(b"{}" if self.path == self.server.forged_path else response.body)

    do_GET = do_POST

    def log_message(self, *_):
        pass


@pytest.fixture(scope="module")
def tapped():
    cluster = Cluster(coordinators=2, workers=1, broker=False, key=KEY, coordinator_flags=STABLE_LEADER)
    with contextlib.ExitStack() as stack:
        for node in cluster.coordinators + cluster.workers:
            node.tap = stack.enter_context(http.server.ThreadingHTTPServer(("127.0.0.1", 0), Eavesdropper))
            node.tap.target, node.tap.calls, node.tap.forged_path = Api(node.url), [], None
            node.flags += ["--advertise-address", f"http://127.0.0.1:{node.tap.server_port}"]
            threading.Thread(target=node.tap.serve_forever, args=[0.05], daemon=True).start()
            stack.callback(node.tap.shutdown)
        stack.enter_context(cluster)
        wait_until(lambda: all(c.tap.calls for c in cluster.coordinators), 30, "gossip through both proxies")
        leader = cluster.wait_leader()
        yield leader, next(c for c in cluster.coordinators if c is not leader), cluster.workers[0]


def test_recorded_calls_contain_no_secret_and_cannot_be_replayed(tapped):
    _, follower, _ = tapped
    connector = {"name": "mq", "connector_type": "mqtt", "params": {"host": "h", "username": "u", "password": "CANARY"}}
    assert follower.api.post("connectors", connector).status == 201
    assert follower.api.get("backup", headers={"x-perun-passphrase": "CANARY passphrase"}).status == 200
    group = {"name": "g", "pipelines": [{"name": "p", "source": "stream A = B.emit(x: x)"}]}
    assert follower.api.post("pipeline-groups", group).json["status"] == "running"
    injected = follower.api.post("pipeline-groups/g/inject", {"event_type": "B", "fields": {"x": "CANARY"}})
    assert injected.status == 200 and b"CANARY" in injected.body
    for node in tapped:
        calls = list(node.tap.calls)
        assert "CANARY" not in repr(calls)
        sealed = [call[:4] for call in calls if call[1] == CALL_PATH]
        assert {other.tap.target.request(*call).status for call in sealed for other in tapped} == {401}


def test_a_forged_refusal_is_not_trusted(tapped):
    leader, follower, _ = tapped
    leader.tap.forged_path = CALL_PATH
    response = follower.api.post("connectors", {"name": "once", "connector_type": "console"})
    leader.tap.forged_path = None
    assert_error(response, 503, "outcome_unknown")
    assert leader.api.get("connectors/once").status == 200


def test_a_large_unauthenticated_body_is_refused_before_it_arrives():
    with Cluster(coordinators=1, workers=1, broker=False, key=KEY) as cluster:
        for node, batch_path in (
            (cluster.coordinators[0], "/api/v1/cluster/pipeline-groups/g/inject-batch"),
            (cluster.workers[0], "/api/v1/pipelines/p/events-batch"),
        ):
            for path in CALL_PATH, batch_path:
                with socket.create_connection(("127.0.0.1", node.port), timeout=5) as client:
                    head = f"POST {path} HTTP/1.1\r\nhost: localhost\r\ncontent-length: 16000000\r\n\r\n"
                    client.sendall(head.encode() + bytes(100))
                    assert client.recv(12) == b"HTTP/1.1 401"
