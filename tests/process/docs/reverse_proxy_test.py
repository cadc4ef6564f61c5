"""Runs a cluster behind a real nginx, with default settings and with the configuration of the guide."""
import contextlib
import json
import re
import shutil
import socket
import subprocess
import urllib.request

import pytest

from tests.harness.certificates import client_context, create_ca
from tests.harness.cluster import Cluster, binary
from tests.harness.http import Api
from tests.harness.process import ROOT, Process, free_port, wait_until

GUIDE = re.search(r"```nginx\n(.*?)```", (ROOT / "docs/operations/reverse-proxy.md").read_text(), re.S)[1]
NAME = "perun.example.com"
TEMP_PATHS = "".join(f"{kind}_temp_path temp;" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
RULE = 'stream Out = E.from(mq, topic: "in").emit(marker).to(mq, topic: "out")'


@contextlib.contextmanager
def running(folder, name, argv):
    process = Process(name, argv, folder).start()
    try:
        yield process
    finally:
        process.stop()


@contextlib.contextmanager
def nginx(folder, port, config):
    main = "daemon off; master_process off; pid nginx.pid; events {}"
    (folder / "nginx.conf").write_text(f"{main} http {{ access_log off; {TEMP_PATHS}\n{config}}}")
    path = shutil.which("nginx") or "/usr/sbin/nginx"
    with running(folder, "nginx", [path, "-e", "stderr", "-p", folder, "-c", "nginx.conf"]):
        wait_until(lambda: socket.create_connection(("127.0.0.1", port)).close() is None, 30, "nginx")
        yield


@pytest.fixture(scope="module")
def cluster():
    with Cluster(coordinators=1, workers=1, coordinator_flags=["--allow-host", NAME]) as started:
        started.add_mqtt_connector()
        started.deploy("g", {"p": RULE})
        yield started


@pytest.fixture
def proxy(cluster, tmp_path):
    """A client of the guide's proxy. The second and the third coordinator of its upstream are down."""
    create_ca(tmp_path)
    port, config = free_port(), GUIDE
    for documented, actual in {
        "10.0.0.1:9100": f"127.0.0.1:{cluster.coordinators[0].port}",
        "10.0.0.2:9100": f"127.0.0.1:{free_port()}",
        "10.0.0.3:9100": f"127.0.0.1:{free_port()}",
        "listen 443": f"listen 127.0.0.1:{port}",
        "rate=10r/s": "rate=1r/m",  # Leaves only the burst, so that the tests do not depend on timing.
        "/etc/nginx/perun.": f"{tmp_path}/server.",
    }.items():
        assert documented in config
        config = config.replace(documented, actual)
    with nginx(tmp_path, port, config):
        yield Api(f"https://127.0.0.1:{port}", tls=client_context(tmp_path))


def test_streams_pass_a_default_nginx_and_send_data_while_quiet(cluster, tmp_path):
    """A stream that sent nothing for the socket's timeout would also exceed half of nginx's 60 s."""
    ports = {node: free_port() for node in cluster.nodes()}
    config = "".join(
        f"server {{ listen 127.0.0.1:{p}; location / {{ proxy_pass {n.url}; }} }}" for n, p in ports.items()
    )
    coordinator, worker = (f"http://127.0.0.1:{port}" for port in ports.values())
    pipeline = cluster.placements(fields=["pipeline_id"])["g/p"][0]
    with contextlib.ExitStack() as stack:
        stack.enter_context(nginx(tmp_path, ports[cluster.workers[0]], config))
        browser, page = Api(coordinator), {"origin": coordinator}
        assert browser.get("/ui/main.js", headers=page).status == 200
        assert browser.post("pipeline-groups/g/resume", headers=page).status == 403
        streams = [
            stack.enter_context(urllib.request.urlopen(url, timeout=30))
            for url in (
                f"{coordinator}/api/v1/cluster/events/stream",
                f"{coordinator}/api/v1/cluster/pipelines/g/p/tail",
                f"{coordinator}/api/v1/cluster/pipelines/g/p/trace",
                f"{worker}/api/v1/pipelines/{pipeline}/logs",
            )
        ]
        tail, trace, events = (
            stack.enter_context(running(tmp_path, command[0], [binary(), *command, "--server", coordinator]))
            for command in (["tail", "g"], ["trace", "g/p"], ["events", "--follow"])
        )
        for stream, keep_alive in zip(streams, [b":", b":", b"event: reasons", b":"]):
            assert any(line.startswith(keep_alive) for line in stream), stream.url
        publish = ["mosquitto_pub", "-h", "127.0.0.1", "-p", str(cluster.broker.port), "-t", "in"]
        subprocess.run([*publish, "-m", '{"marker": "probe"}'], check=True, timeout=60)
        for stream in streams[1:]:
            assert any(b"probe" in line for line in stream), stream.url
        tail.wait_line("probe")
        trace.wait_line("probe")
        cluster.deploy("later", {"p": RULE})
        assert any(b"later" in line for line in streams[0])
        events.wait_line("later")


def test_guide_admits_the_dashboard_and_refuses_other_sites(proxy):
    def write(host, origin):
        return proxy.post("pipeline-groups/g/resume", headers={"host": host, "origin": f"https://{origin}"}).status

    own = f"{NAME}:{proxy.port}"
    assert (write(own, own), write(own, "evil.example"), write("evil.example", "evil.example")) == (200, 403, 403)
    assert proxy.get("/ui/", headers={"host": own}).status == 200


def test_guide_passes_the_largest_body(proxy):
    body = json.dumps({"events_text": "E {marker: 1}"}).encode().ljust(16 << 20)
    assert proxy.post("pipeline-groups/g/inject-batch", body).status == 200


def test_guide_limits_the_writes_of_each_client(proxy):
    def status_from(address, request):
        link = socket.create_connection((proxy.host, proxy.port), 30, (address, 0))
        with proxy.tls.wrap_socket(link, server_hostname=proxy.host) as secured:
            secured.sendall(f"{request} HTTP/1.0\r\nhost: {NAME}\r\ncontent-length: 0\r\n\r\n".encode())
            return int(secured.recv(4096).split()[1])

    assert [status_from("127.0.0.2", "POST /none") for _ in range(22)] == [404] * 21 + [429]
    assert status_from("127.0.0.3", "POST /none") == 404
    for request in "GET /health", "POST /api/v1/cluster/workers/register", "POST /api/v1/cluster/workers/w/heartbeat":
        assert status_from("127.0.0.2", request) != 429


def test_guide_carries_tls_clients_and_the_websocket_of_a_worker(cluster, proxy, tmp_path):
    def sessions():
        return cluster.coordinators[0].metric("perun_cluster_worker_sessions")

    trust = ["--tls-ca-cert", tmp_path / "ca.crt"]
    flags = ["--worker-id", "proxied", "--port", 0, "--workdir", tmp_path, "--coordinator", proxy.url, *trust]
    with running(tmp_path, "events", [binary(), "events", "--follow", "--server", proxy.url, *trust]) as events:
        events.wait_line("w1")
        assert sessions() == 1
        with running(tmp_path, "worker", [binary(), "worker", *flags]):
            events.wait_line("proxied")
            wait_until(lambda: sessions() == 2, 30, "a second WebSocket")
