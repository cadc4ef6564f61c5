"""Runs a cluster behind a real nginx, with default settings and with the configuration of the guide."""
import contextlib
import http.server
import json
import re
import shutil
import socket
import subprocess
import threading
import urllib.request

import pytest

from tests.harness.browser import Page
from tests.harness.certificates import client_context, create_ca
from tests.harness.cluster import Cluster, binary
from tests.harness.http import Api
from tests.harness.preload import HungDisk
from tests.harness.process import ROOT, Process, free_port, wait_until
from tests.process.health.stalls_test import RARE_ELECTIONS, stall_a_follower

PAGES = (ROOT / "docs/operations/reverse-proxy.md").read_text() + (ROOT / "docs/reference/proxies.md").read_text()
GUIDE, SINGLE_SIGN_ON = re.findall(r"```nginx\n(.*?)```", PAGES, re.S)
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


@contextlib.contextmanager
def documented_proxy(cluster, folder, config):
    """Yields a client of a proxy from the guide. The coordinators that the cluster lacks are down."""
    create_ca(folder)
    port = free_port()
    upstream = [*(c.port for c in cluster.coordinators), free_port(), free_port()]
    for documented, actual in {
        **{f"10.0.0.{n}:9100": f"127.0.0.1:{upstream[n - 1]}" for n in (1, 2, 3)},
        "listen 443": f"listen 127.0.0.1:{port}",
        "rate=10r/s": "rate=1r/m",  # Leaves only the burst, so that the tests do not depend on timing.
        "/etc/nginx/perun.": f"{folder}/server.",
    }.items():
        assert documented in config
        config = config.replace(documented, actual)
    with nginx(folder, port, config):
        yield Api(f"https://127.0.0.1:{port}", tls=client_context(folder))


@pytest.fixture
def proxy(cluster, tmp_path):
    with documented_proxy(cluster, tmp_path, GUIDE) as client:
        yield client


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


def test_doctor_runs_all_checks_through_the_proxy(proxy, tmp_path):
    argv = [binary(), "doctor", "-o", "json", "--server", proxy.url, "--tls-ca-cert", tmp_path / "ca.crt"]
    assert json.loads(subprocess.run(argv, capture_output=True, timeout=60).stdout)["skipped"] == []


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


class IdentityProvider(http.server.BaseHTTPRequestHandler):
    """Stands in for oauth2-proxy. The session cookie is the user's name, and the sign-in always succeeds as Ann."""

    def do_GET(self):
        user = re.search(r"session=(\w+)", self.headers.get("cookie", ""))
        if self.path.startswith("/oauth2/start?rd="):
            self.send_response(302)
            self.send_header("set-cookie", "session=ann; Path=/; Secure; SameSite=None")
            self.send_header("location", self.path.split("=")[1])
        elif self.path == "/oauth2/auth" and user:
            self.send_response(202)
            self.send_header("x-auth-request-email", f"{user[1]}@example.com")
        else:
            self.send_response(401)
        self.end_headers()

    def log_message(self, *_):
        pass


@pytest.fixture(scope="module")
def both_hosts():
    """Yields the configuration of both documented hosts. The host for single sign-on is 127.0.0.1."""
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), IdentityProvider) as provider:
        threading.Thread(target=provider.serve_forever, daemon=True).start()
        config = SINGLE_SIGN_ON.replace(":4180", f":{provider.server_port}")
        yield GUIDE + config.replace("dashboard.example.com", "127.0.0.1")
        provider.shutdown()


@pytest.fixture(scope="module")
def sign_on(tmp_path_factory, both_hosts):
    """Yields a cluster and a client of both documented hosts."""
    folder = tmp_path_factory.mktemp("sign_on")
    keys = [
        {"key": "KEY_OF_ANN", "role": "operator", "name": "ann@example.com"},
        {"key": "KEY_OF_BOB", "role": "viewer", "name": "bob@example.com"},
        {"key": "root", "role": "admin"},
    ]
    (folder / "keys").write_text(json.dumps({"keys": keys}))
    with contextlib.ExitStack() as stack:
        flags = ["--api-keys", str(folder / "keys")]
        cluster = stack.enter_context(Cluster(coordinators=1, workers=1, key="root", coordinator_flags=flags))
        cluster.add_mqtt_connector()
        cluster.deploy("g", {"p": RULE})
        yield cluster, stack.enter_context(documented_proxy(cluster, folder, both_hosts))


def session(user):
    return {"cookie": f"session={user}"}


def test_no_read_fails_for_a_stalled_coordinator_or_for_another_request(both_hosts, tmp_path):
    cluster = Cluster(coordinators=3, workers=0, broker=False, key="KEY_OF_ANN", coordinator_flags=RARE_ELECTIONS)
    disks = {c: HungDisk(c) for c in cluster.coordinators}
    with cluster:
        spec = {"pipelines": [{"name": "p", "source": "stream Total = E.aggregate(n: count()).emit(n)"}]}
        assert cluster.api().request("PUT", "pipeline-groups/g?wait=0", spec).status == 201
        stalled = stall_a_follower(cluster, disks)
        assert stalled.api.get("workers").status == 503
        for number, headers in enumerate([{"host": NAME, "x-api-key": cluster.key}, session("ann")]):
            folder = tmp_path / str(number)
            folder.mkdir()
            with documented_proxy(cluster, folder, both_hosts) as proxy:
                assert [proxy.get("workers", headers=headers).status for _ in range(6)] == [200] * 6
                # Every coordinator responds with 503, because the pipeline has no worker.
                assert [proxy.get("pipelines/g/p/inputs", headers=headers).status for _ in range(3)] == [503] * 3
                assert [proxy.get("workers", headers=headers).status for _ in range(6)] == [200] * 6
        disks[stalled].release()


def test_single_sign_on_gives_each_user_the_role_of_the_mapped_key(sign_on):
    _, proxy = sign_on
    forged = {"x-auth-request-email": "ann@example.com", "x-forwarded-email": "ann@example.com", "x-api-key": "root"}
    requests = [("GET", "/metrics"), ("GET", "workers"), ("POST", "rebalance"), ("DELETE", "connectors/none")]
    for cookie, statuses in (
        (session("ann"), [200, 200, 200, 403]),
        (session("bob"), [200, 200, 403, 403]),
        (session("eve"), [403] * 4),
        ({}, [401] * 4),
    ):
        assert [proxy.request(*request, headers={**cookie, **forged}).status for request in requests] == statuses
    assert proxy.get("/ui/", headers=session("eve")).status == 403
    for key, status in (("root", 200), ("", 401)):
        assert proxy.get("workers", headers={"host": NAME, "x-api-key": key, **session("ann")}).status == status


def test_single_sign_on_passes_bodies_and_refuses_other_sites(sign_on):
    _, proxy = sign_on
    body = json.dumps({"events_text": "E {marker: 1}"}).encode().ljust(2 << 20)
    for origin, status in ((proxy.url, 200), ("https://evil.example", 403), ("null", 403)):
        headers = {"origin": origin, **session("ann")}
        assert proxy.post("pipeline-groups/g/inject-batch", body, headers=headers).status == status


def test_single_sign_on_in_a_browser(sign_on, tmp_path):
    cluster, proxy = sign_on
    log = cluster.coordinators[0].process

    def is_paused():
        return cluster.api().get("pipeline-groups/g").json["status"] == "paused"

    with Page(tmp_path) as page:
        page("Security.setIgnoreCertificateErrors", ignore=True)
        page.open(proxy.url + "/ui/")
        page.wait_text("healthy", "h1")
        page.run("location.hash = '#/p/g/p'")
        page.click("[data-operation=pause]")
        page.click("#sure")
        page.wait_text("paused", ".state")
        assert is_paused() and page.run("sessionStorage.length") == 0
        actors = [event["actor"] for event in cluster.api().get("events").json["events"] if "pause" in event["kind"]]
        assert actors == ["ann@example.com"]
        assert "ann@example.com" in log.wait_line("action=group_pause")

        # Another website submits a form, and the browser attaches the session cookie.
        page.open(f"data:text/html,<form method=post action={proxy.url}/api/v1/cluster/pipeline-groups/g/resume>")
        wait_until(lambda: page.run("document.forms.length"), 30, "the form")
        page.run("document.forms[0].submit()")
        page.wait_text("--allow-origin")
        assert is_paused()
