"""Tests which local accounts a site and the packaged services admit by default, and which files they can read."""
import contextlib
import http.client
import json
import os
import pathlib
import platform
import re
import shutil
import signal
import socket
import stat
import subprocess
import sys
import tempfile

import pytest

from tests.harness.cluster import Cluster, binary
from tests.harness.http import Api
from tests.harness.process import ROOT, Process, free_port, wait_until
from tests.harness.run_process import RunProcess
from tests.harness.stateful import deploy, pair, wait_moved
from tests.harness.webhook import Webhook
from tests.process.cli.run_test import perun

OWNER, SUDO_USER, STRANGER = 4501, 4502, 4503
CLUSTER = "/api/v1/cluster"
KEY = "k" * 64
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="acting as another account requires root")
# Runs a command without netlink sockets, as RestrictAddressFamilies does in the systemd units.
WITHOUT_NETLINK = """import ctypes, os, struct, sys
rules = [(0x20, 0, 0, 0), (0x15, 0, 3, int(sys.argv[1])), (0x20, 0, 0, 16), (0x15, 0, 1, 16), (6, 0, 0, 0x50061),
         (6, 0, 0, 0x7FFF0000)]
code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *rule) for rule in rules))
assert ctypes.CDLL(None).prctl(22, ctypes.c_ulong(2), struct.pack("HP", len(rules), ctypes.addressof(code))) == 0
os.execvp(sys.argv[2], sys.argv[2:])
"""


def connect_as(uid, host, port):
    """A socket belongs to the account that has created it."""
    os.seteuid(uid)
    try:
        client = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET)
    finally:
        os.seteuid(0)
    client.settimeout(60)
    client.connect((host, port))
    return client


def ask_as(uid, address, method, path):
    with contextlib.closing(http.client.HTTPConnection("localhost")) as connection:
        connection.sock = connect_as(uid, *address)
        connection.request(method, path)
        response = connection.getresponse()
        return response.status, response.read()


def routes_of(definition):
    """Returns the method, a matching path and the role of each route."""
    source = (ROOT / definition).read_text().replace('CLUSTER "', f'"{CLUSTER}')
    routes = re.findall(r'^X\((?:\w+, )?([A-Z]+), "([^"]+)", (\w+)', source, re.M)
    assert len(routes) == source.count("\nX(")
    return [(method, re.sub(r"{\w+}", "1", path), role) for method, path, role in routes]


@pytest.fixture
def folder():
    """A folder that other accounts can enter, with a copy of the binary and an empty site."""
    with tempfile.TemporaryDirectory(prefix="perun-") as name:
        path = pathlib.Path(name)
        path.chmod(0o755)
        shutil.copy(binary(), path / "perun")
        (path / "site").mkdir()
        os.chown(path / "site", OWNER, OWNER)
        yield path


def as_account(uid):
    return ["setpriv", f"--reuid={uid}", f"--regid={uid}", "--clear-groups", "--pdeathsig=keep"]


def owned_site(folder, *flags, has_netlink=True):
    site = RunProcess(folder, "site", "--watch", *flags, env={"SUDO_UID": SUDO_USER})
    sandbox = [sys.executable, "-c", WITHOUT_NETLINK, {"x86_64": "41", "aarch64": "198"}[platform.machine()]]
    site.argv[:1] = [*([] if has_netlink else sandbox), *as_account(OWNER), str(folder / "perun")]
    return site


def has_ipv6():
    with contextlib.suppress(OSError), socket.create_server(("::1", 0), family=socket.AF_INET6):
        return True
    return False


@needs_root
def test_a_site_without_keys_opens_only_probes_and_metrics_to_other_accounts(folder):
    with owned_site(folder) as site:
        worker_url = wait_until(lambda: site.api.get("workers").json["workers"])[0]["address"]
        coordinator, worker = ("127.0.0.1", site.port), ("127.0.0.1", int(worker_url.rsplit(":", 1)[1]))
        for address, definition in (coordinator, "coordinator/api/routes.def"), (worker, "worker/api/routes.def"):
            for method, path, role in routes_of(definition):
                status, body = ask_as(STRANGER, address, method, path)
                if role == "NONE" and not path.startswith(("/ui", "/api/v1/pipelines/")):
                    assert status < 400, (path, body)
                else:
                    assert (status, json.loads(body)["code"]) == (403, "account_not_allowed"), (method, path)
        for uid in OWNER, SUDO_USER, 0:
            for address, path in (
                (coordinator, "/ui/"),
                (coordinator, f"{CLUSTER}/workers"),
                (worker, "/api/v1/pipelines"),
            ):
                assert ask_as(uid, address, "GET", path)[0] == 200, (uid, path)

        def run_as(uid, *argv):
            return subprocess.run([folder / "perun", *argv], user=uid, cwd="/", capture_output=True, text=True)

        refused = run_as(STRANGER, "get", "workers", "--server", site.url)
        assert refused.returncode == 1 and "perun run --api-key KEY" in refused.stderr, refused
        assert run_as(OWNER, "get", "workers", "--server", site.url).returncode == 0

        # Without keys, the cluster secret is public. Only a new member would open the Raft port.
        argv = ["coordinator", "--join", site.url, "--ephemeral", "--port", free_port(2)]
        joining = Process("joining", [*as_account(STRANGER), folder / "perun", *argv], folder).start()
        joining.wait_line("This site has no API key")
        joining.stop()
        assert len(site.api.get("members").json["members"]) == 1
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(("127.0.0.1", site.port + 1))
    with owned_site(folder, "--api-key", KEY) as site:
        assert run_as(STRANGER, "get", "workers", "--server", site.url, "--api-key", KEY).returncode == 0
        assert ask_as(OWNER, ("127.0.0.1", site.port), "GET", f"{CLUSTER}/workers")[0] == 401


@needs_root
@pytest.mark.parametrize("has_netlink", [True, False])
@pytest.mark.parametrize("bind, hosts", [("127.0.0.1", ["127.0.0.1", "::ffff:127.0.0.1"]), ("::1", ["::1"])])
def test_the_account_is_found_for_each_kind_of_socket(folder, has_netlink, bind, hosts):
    with owned_site(folder, "--bind", bind, has_netlink=has_netlink) if has_ipv6() else pytest.skip("no IPv6") as site:
        for address in [(host, site.port) for host in hosts]:
            statuses = [ask_as(uid, address, "GET", f"{CLUSTER}/workers")[0] for uid in (OWNER, SUDO_USER, 0, STRANGER)]
            assert statuses == [200, 200, 200, 403], address

        # The kernel shows root as the owner of a socket that the client has already closed.
        body = json.dumps({"name": "late", "connector_type": "http", "params": {"url": site.url}})
        head = f"POST {CLUSTER}/connectors HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\n"
        pid = site.children()["perun-coordinat"]
        os.kill(pid, signal.SIGSTOP)
        try:
            with connect_as(STRANGER, bind, site.port) as client:
                client.sendall(f"{head}content-length: {len(body)}\r\n\r\n{body}".encode())
        finally:
            os.kill(pid, signal.SIGCONT)
        audit = folder / "site/.perun/audit.log"
        line = wait_until(lambda: re.search(".*action=connector_create.*", audit.read_text()), what="the audit event")
        assert "result=account_not_allowed" in line[0]


def service_environment(tmp_path, unit):
    """Returns the variables of a systemd unit, with /etc/perun replaced by `tmp_path`."""
    (tmp_path / "site.key").write_text(KEY + "\n")
    lines = re.findall("^Environment=(.*)", (ROOT / f"deploy/systemd/perun-{unit}.service").read_text(), re.M)
    return ["env", *(line.replace("/etc/perun", str(tmp_path)) for line in lines)]


def test_the_services_of_one_machine_take_the_key_of_the_installation(tmp_path):
    with Cluster(coordinators=1, workers=1) as cluster:
        deploy(cluster)
        for node in cluster.nodes():  # The order of the package's upgrade.
            node.prefix = service_environment(tmp_path, node.role)
            node.process.stop()
            node.api.key = KEY
            node.start()
        cluster.wait_recovered()
        cluster.wait_running()
        assert cluster.api().post("pipelines/g/p/checkpoint", {}).status == 200
        for node, path in zip(cluster.nodes(), ["workers", "/api/v1/pipelines"]):
            keyless = Api(node.url)
            assert [keyless.get(p).status for p in (path, "/livez", "/metrics")] == [401, 200, 200]
            assert not any(KEY in line for line in node.process.lines)


def test_the_services_of_a_cluster_work_without_a_common_key(tmp_path):
    """The first worker is on a coordinator's machine, and so takes its key. The second one has no key."""
    cluster = Cluster(coordinators=2, workers=2)
    for node in *cluster.coordinators, cluster.workers[0]:
        node.prefix = service_environment(tmp_path, node.role)
    with cluster:
        deploy(cluster)
        for _takeover in range(2):
            primary, _ = pair(cluster)
            assert cluster.api().post("pipelines/g/p/checkpoint", {}).status == 200
            primary.kill()
            wait_moved(cluster, primary.id)
            primary.start()
            cluster.wait_recovered()
        assert any("has no API key" in line for line in cluster.coordinators[0].process.lines)


@pytest.mark.parametrize(
    "arguments, uses_key",
    [
        ("coordinator", True),
        ("coordinator --bind ::1 --advertise-address http://localhost:9100", True),
        ("coordinator --api-key own", False),
        ("coordinator --api-keys keys.json", False),
        ("coordinator --bind 0.0.0.0", False),
        ("coordinator --advertise-address http://c1.invalid:9100", False),
        ("coordinator --join http://c1.invalid:9100", False),
        ("coordinator --raft-join", False),
        ("worker --coordinator http://127.0.0.1:9100 --bind 0.0.0.0", True),
        ("worker --coordinator http://127.0.0.1:9100 --api-key own", False),
        ("worker --coordinator http://127.0.0.1:9100,http://c2.invalid:9100", False),
    ],
)
def test_the_key_of_the_installation_stays_on_its_machine(tmp_path, arguments, uses_key):
    """The empty key stops a service that reads it, and the invalid log level stops any other before it connects."""
    argv = [*service_environment(tmp_path, arguments.split()[0]), binary(), *arguments.split(), "--log-level", "x"]
    (tmp_path / "site.key").write_text("")
    result = subprocess.run(argv, cwd=tmp_path, capture_output=True, text=True, timeout=60)
    assert (result.returncode, "cannot use the key" in result.stderr) == (1 if uses_key else 2, uses_key), result


def test_a_coordinator_that_others_have_joined_takes_no_key(tmp_path):
    """A key would change its cluster secret."""
    with Cluster(coordinators=2, workers=0, broker=False) as cluster:
        first = cluster.coordinators[0]
        first.process.stop()
        cluster.peer_urls = [first.url]
        first.prefix = service_environment(tmp_path, "coordinator")
        first.start()
        wait_until(lambda: first.api.get("workers?consistency=strong").require_success(), what="a quorum")


def test_init_keeps_a_secret_in_the_url_of_the_broker_private(tmp_path):
    def modes(name, broker):
        assert subprocess.run([binary(), "init", name, "--broker", broker], cwd=tmp_path, umask=0o022).returncode == 0
        return {path.name: stat.S_IMODE(path.stat().st_mode) for path in (tmp_path / name).iterdir()}

    public = modes("public", "wss://broker/mqtt")
    assert set(public.values()) == {0o644}
    assert modes("private", "wss://broker/mqtt?password=tulip") == public | {"connectors.yaml": 0o600}


@pytest.fixture
def web():
    with Webhook() as server:
        yield server


def test_every_file_with_a_password_is_private(tmp_path, web):
    """Files that exist beforehand are readable by everyone, and the umask restricts nothing."""
    connector = {"name": "hook", "connector_type": "http", "params": {"url": web.url, "token": "tulip"}}
    (tmp_path / "site").mkdir()
    (tmp_path / "site/beat.vpl").write_text("stream Beat = timer(1h).aggregate(n: count()).to(hook)\n")
    (tmp_path / "site/hook.json").write_text(json.dumps({"connectors": [connector]}))
    own = {tmp_path / "site/hook.json"}
    mask = os.umask(0)
    try:
        with RunProcess(tmp_path, "site"):
            pass
        record = tmp_path / "site/.perun/coordinator/files.json"
        record.rename(record.with_suffix(".json.new"))
        record.with_suffix(".json.new").chmod(0o666)
        (tmp_path / "backup").touch()
        (tmp_path / "passphrase").write_text("correct horse battery staple\n")
        with RunProcess(tmp_path, "site") as site:
            flags = ["--passphrase-file", "passphrase"]
            assert perun(tmp_path, "backup", "save", "backup", "--force", "--server", site.url, *flags).returncode == 0
            assert "tulip" not in perun(tmp_path, "export", "--server", site.url).stdout
        assert perun(tmp_path, "backup", "restore", "backup", "--data-dir", "restored", *flags).returncode == 0
    finally:
        os.umask(mask)
    files = [path for path in tmp_path.rglob("*") if path.is_file() and path not in own]
    holders = [path for path in files if b"tulip" in path.read_bytes()]
    assert {path.relative_to(tmp_path).parts[0] for path in holders} == {"site", "restored"}
    for path in *holders, record, tmp_path / "backup":
        assert stat.S_IMODE(path.stat().st_mode) == 0o600, path
