"""Tests --kubernetes-account, which detects lost workers by watching their pods. Uses a fake Kubernetes API server over
TLS."""
import http.server
import json
import queue
import ssl
import subprocess
import threading

import pytest

from tests.harness.cluster import Cluster
from tests.harness.process import wait_until


class ApiServer(http.server.ThreadingHTTPServer):
    """Streams the queued `events` in response to an authorized GET .../pods?watch=1."""

    daemon_threads = True

    def __init__(self, folder):
        super().__init__(("127.0.0.1", 0), Watch)
        subprocess.run(
            [
                "openssl",
                "req",
                "-x509",
                "-newkey",
                "ec",
                "-pkeyopt",
                "ec_paramgen_curve:prime256v1",
                "-nodes",
                "-keyout",
                "key",
                "-out",
                "ca.crt",
                "-days",
                "9",
                "-subj",
                "/CN=kubernetes",
                "-addext",
                "subjectAltName=IP:127.0.0.1",
            ],
            cwd=folder,
            check=True,
            capture_output=True,
        )
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(folder / "ca.crt", folder / "key")
        self.socket = context.wrap_socket(self.socket, server_side=True)
        (folder / "namespace").write_text("plant")
        self.events = queue.Queue()
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def send_event(self, kind, uid, phase, host):
        self.events.put({"type": kind, "object": {"metadata": {"uid": uid}, "status": {"phase": phase, "podIP": host}}})


class Watch(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        is_allowed = self.headers["authorization"] == "Bearer good" and self.path.startswith(
            "/api/v1/namespaces/plant/pods?watch=1&"
        )
        self.send_response(200 if is_allowed else 403)
        self.send_header("transfer-encoding", "chunked")
        self.end_headers()
        while is_allowed:
            event = self.server.events.get()
            if event is None:
                break
            line = json.dumps(event).encode() + b"\n"
            for part in (line[:20], line[20:]):  # Split each event across two HTTP chunks.
                self.wfile.write(b"%x\r\n%s\r\n" % (len(part), part))
        self.wfile.write(b"0\r\n\r\n")

    def log_message(self, *_):
        pass


@pytest.fixture
def kubernetes(tmp_path):
    server = ApiServer(tmp_path)
    yield server
    server.events.put(None)
    server.shutdown()
    server.server_close()


def test_rest_worker_is_lost_when_its_pod_terminates(kubernetes, tmp_path):
    (tmp_path / "token").write_text("bad\n")
    environment = {"KUBERNETES_SERVICE_HOST": "127.0.0.1", "KUBERNETES_SERVICE_PORT": str(kubernetes.server_port)}
    # Rule out detection by the heartbeat timeout.
    flags = ["--kubernetes-account", tmp_path, "--heartbeat-timeout", "3600"]
    with Cluster(coordinators=1, workers=1, broker=False, env=environment, coordinator_flags=flags) as cluster:
        log, api = cluster.coordinators[0].process, cluster.api()
        assert "grant the service account a Role that allows it to watch pods" in log.wait_line(" pod_watch_failed ")
        for number in (1, 2):
            worker = {
                "worker_id": f"rest-{number}",
                "address": f"http://10.0.0.{number}:9000",
                "api_key": "",
                "capacity": {"cpu_cores": 1, "pipelines_running": 0, "max_pipelines": 9},
            }
            assert api.post("workers/register", worker).status == 201
        (tmp_path / "token").write_text("good\n")  # Kubernetes rotates the token, so the coordinator must reread it.
        # This pod failed long ago, and another pod now has its address.
        kubernetes.send_event("ADDED", "old", "Failed", "10.0.0.2")
        kubernetes.send_event("DELETED", "old", "Failed", "10.0.0.2")
        kubernetes.send_event("ADDED", "connected", "Running", "127.0.0.1")
        # This event must be ignored, because the worker's WebSocket is still open.
        kubernetes.send_event("DELETED", "connected", "Running", "127.0.0.1")
        kubernetes.send_event("ADDED", "dead", "Running", "10.0.0.1")
        log.wait_line(" pod_watch_recovered ")
        kubernetes.events.put(None)  # End the watch. The next watch starts by listing the existing pods.
        kubernetes.send_event("ADDED", "dead", "Running", "10.0.0.1")
        kubernetes.send_event("MODIFIED", "dead", "Failed", "10.0.0.1")
        assert "worker=rest-1" in log.wait_line(" worker_lost ")
        wait_until(
            lambda: cluster.worker_states() == {"rest-1": "unhealthy", "rest-2": "ready", "w1": "ready"},
            what="only rest-1 to be lost",
        )


def test_startup_fails_outside_kubernetes(tmp_path):
    cluster = Cluster(coordinators=1, workers=0, broker=False, coordinator_flags=["--kubernetes-account", tmp_path])
    try:
        process = cluster.coordinators[0].start(wait=False).process
        assert "KUBERNETES_SERVICE_HOST" in process.wait_line(" start_failed ")
        assert process.wait() == 1
    finally:
        cluster.stop()
