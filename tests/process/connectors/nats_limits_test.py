"""The pull limits and the login of nats-server."""
import contextlib
import select
import socket
import socketserver
import ssl
import threading
import time

import pytest

from tests.harness.certificates import create_ca, sign
from tests.harness.cluster import Cluster
from tests.harness.logs import LogScene, Record
from tests.harness.nats import JetStream, Server
from tests.harness.process import free_port, wait_until

COUNTER = ".emit(seq, n: (prev(n) ?? 0) + 1).to(web)"


class Relay(socketserver.ThreadingTCPServer):
    """Forwards to a server, and can terminate TLS. New connections stop responding at the step `stall`."""

    daemon_threads = allow_reuse_address = True

    def __init__(self, target, tls=None, stall=None):
        super().__init__(("127.0.0.1", free_port()), None)
        self.target, self.tls, self.stall, self.stalled = target, tls, stall, []
        self.address = "%s:%d" % self.server_address
        self.edit = lambda data: data
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def finish_request(self, near, _):
        stall = self.stall
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", self.target)) as far:
            if stall != "greeting":
                near.sendall(far.recv(65536).replace(b"{", b'{"tls_required":true,' if self.tls else b"{", 1))
            if self.tls and stall not in ("greeting", "handshake"):
                near = self.tls.wrap_socket(near, server_side=True)
            with near:
                if stall:
                    self.stalled.append(stall)
                    while near.recv(65536):
                        pass
                    return
                while data := (source := select.select([near, far], [], [])[0][0]).recv(65536):
                    (far if source is near else near).sendall(self.edit(data))

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    path = tmp_path_factory.mktemp("nats")
    create_ca(path)
    sign(path, "server", "subjectAltName=DNS:localhost")
    return path


@pytest.fixture(scope="module")
def cluster(folder):
    with Cluster(coordinators=1, workers=1, key="k" * 32, worker_flags=["--secrets-dir", folder]) as started:
        yield started


@contextlib.contextmanager
def open_scene(cluster, folder, batch=10000):
    with JetStream(folder, limits=f"max_request_batch: {batch}, max_ack_pending: 1") as log:
        with LogScene(cluster, log) as scene:
            yield scene


def probe(scene, **params):
    scene.put_connector("probed", "nats", params)
    return scene.api.post("connectors/test", {"name": "probed"}).json["error"]


@pytest.mark.parametrize("batch, subjects, step", [(1, ">", 1), (1, "0.*", 3), (50, "0.*", 3)])
def test_source_respects_max_request_batch(cluster, tmp_path, batch, subjects, step):
    with open_scene(cluster, tmp_path, batch) as scene:
        scene.send(900)
        topic = f'topic: "{scene.name}.{subjects}", start: "earliest"'
        scene.deploy_program(f"stream Out = Reading.from(log, {topic})" + COUNTER)
        scene.expect(range(0, 900, step))
        scene.send(300)
        scene.expect(range(0, 1200, step))
        assert not scene.conditions()


def test_table_is_loaded_under_max_request_batch(cluster, tmp_path):
    with open_scene(cluster, tmp_path, 1) as scene:
        scene.send(50, name="pump")
        scene.log.create("queries")
        table = f'stream Names = Name.from(log, topic: "{scene.name}.>")\n'
        stream = 'stream Out = Query.from(log, topic: "queries.>").lookup(Names, seq).emit(name: Names.name).to(web)'
        scene.deploy_program(table + stream)
        scene.log.produce("queries", [Record(b'{"seq": 49}')])
        assert scene.wait_events(1)[0]["name"] == "pump"


@pytest.mark.parametrize("limit, name", [("max_expires", "MaxRequestExpires"), ("max_bytes", "MaxRequestMaxBytes")])
def test_limit_that_is_added_to_a_consumer_is_reported_and_overcome(cluster, tmp_path, limit, name):
    with open_scene(cluster, tmp_path) as scene:
        scene.deploy_program(scene.source() + COUNTER)
        for consumer in scene.log.api(f"CONSUMER.LIST.{scene.name}")["consumers"]:
            config = consumer["config"] | {limit: 1000000}
            scene.log.api(f"CONSUMER.CREATE.{scene.name}.{consumer['name']}", stream_name=scene.name, config=config)
        cluster.workers[0].process.wait_line(f"409 Exceeded {name}", 30)
        scene.send(3)
        scene.expect(range(3))


def test_lasting_refusal_stays_reported_and_clears_by_itself(cluster, tmp_path):
    def hide_limit(data):
        refusals.extend([time.monotonic()] * data.count(b"Exceeded MaxRequestBatch"))
        return data.replace(b'"max_batch"', b'"withheld_"')

    refusals = []
    with open_scene(cluster, tmp_path, 7) as scene:
        relay = scene.enter_context(Relay(scene.log.server.port))
        scene.configure(servers=relay.address)
        scene.deploy_program(scene.source() + COUNTER)
        relay.edit = hide_limit
        for consumer in scene.log.api(f"CONSUMER.NAMES.{scene.name}")["consumers"]:
            scene.log.api(f"CONSUMER.DELETE.{scene.name}.{consumer}")
        scene.send(20)
        scene.wait_error("409 Exceeded MaxRequestBatch of 7")
        wait_until(lambda: any(b - a > 1.1 for a, b in zip(refusals, refusals[1:])), 60, "a growing backoff")
        relay.edit = lambda data: data
        assert "MaxRequestBatch" in scene.wait_condition("connector_down")["cause"]
        scene.expect(range(20))
        wait_until(lambda: not scene.conditions() and not scene.placement()["error"], 30, "the recovery")


@pytest.mark.parametrize("has_tls, step", [(False, "greeting"), (False, "pong"), (True, "handshake"), (True, "pong")])
def test_login_times_out_at_every_step(cluster, folder, tmp_path, has_tls, step):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(folder / "server.crt", folder / "server.key")
    with open_scene(cluster, tmp_path) as scene:
        relay = scene.enter_context(Relay(scene.log.server.port, context if has_tls else None, step))
        params = {"servers": relay.address, "timeout_ms": 500}
        if has_tls:
            params |= {"ca_file": "file:ca.crt", "server_name": "localhost"}
        if step == "handshake":  # A probe has its own, longer timeout.
            assert "Timeout; check the servers" in probe(scene, **params)
        scene.configure(**params)
        scene.log.create("out")
        scene.send(1)
        source = scene.source(', start: "earliest"') + '.to(log, topic: "out.0.k")'
        spec = {"name": scene.name, "pipelines": [{"name": "p", "source": source}]}
        scene.api.post("pipeline-groups?wait=0", spec).require_success()
        scene.callback(scene.api.discard_group, scene.name)
        scene.wait_error("Timeout; check the servers")
        relay.stall = None
        wait_until(lambda: scene.log.consume("out"), 60, "the output", every=0.1)


@pytest.mark.parametrize("has_tls, step", [(False, "pong"), (True, "handshake")])
def test_worker_stops_during_a_stalled_login(tmp_path, has_tls, step):
    with Cluster(coordinators=1, workers=1) as own, open_scene(own, tmp_path) as scene:
        relay = scene.enter_context(Relay(scene.log.server.port, has_tls, step))
        scene.configure(servers=relay.address, timeout_ms=600000)
        spec = {"name": scene.name, "pipelines": [{"name": "p", "source": scene.source() + ".to(web)"}]}
        scene.api.post("pipeline-groups?wait=0", spec).require_success()
        wait_until(lambda: relay.stalled, 30, "the login")
        assert own.workers[0].process.terminate() == 0


@pytest.mark.parametrize("secret", ['a"b', "a\\b\\", "\\u0041\\n", "a\tb\r\nc\x01", "grüße-密码-🔑"])
def test_credentials_can_contain_any_text(cluster, tmp_path, secret):
    quoted = '"' + "".join(f"\\x{byte:02x}" for byte in secret.encode()) + '"'
    with open_scene(cluster, tmp_path) as scene:
        for name, settings, params in (
            ("user", f"user: {quoted}, password: {quoted}", {"username": secret, "password": secret}),
            ("token", f"token: {quoted}", {"token": secret}),
        ):
            server = Server(tmp_path, name, f"authorization {{ {settings} }}").start()
            scene.callback(server.stop)
            assert probe(scene, servers=f"127.0.0.1:{server.port}", **params) is None
            wrong = {key: value + '"' for key, value in params.items()}
            assert "check username and password" in probe(scene, servers=f"127.0.0.1:{server.port}", **wrong)
