"""Runs the portable archive in a root directory that has only a shell, CA certificates and time zones.

PERUN_DEBIAN="bookworm trixie" also runs the site in these Debian releases, and follows the installation note in a
container with systemd. This requires Docker and the network.
PERUN_ARCHIVE names an existing archive to test instead of one made from the binary under test."""
import contextlib
import datetime
import json
import os
import pathlib
import re
import shutil
import socket
import ssl
import subprocess
import threading
import zoneinfo

import pytest

from tests.harness import certificates, nats
from tests.harness.broker import Broker
from tests.harness.cluster import RELAXED_PINGS, binary
from tests.harness.kafka import MockKafka
from tests.harness.load import new_client
from tests.harness.postgres import Postgres
from tests.harness.process import ROOT, Process, free_port, wait_until
from tests.harness.webhook import Webhook
from tests.package.package_test import Machine, check_key_is_private, run

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="chroot requires root")

FOLDER = "/opt/my tools:1"
ENTER = f"""mount -t proc proc "$0/proc" && mount --rbind /dev "$0/dev" && mount --bind -o ro "$1" "$0{FOLDER}" &&
shift && cd "$0" && exec setpriv --reuid 4321 --regid 4321 --clear-groups --pdeathsig keep \
--inh-caps +sys_chroot --ambient-caps +sys_chroot chroot . "$@" """
# Each of these settings would break a program that used it.
ENVIRONMENT = ["LD_LIBRARY_PATH=/foreign", "OPENSSL_CONF=/foreign/openssl.cnf", "CDPATH=/foreign"]
OPENSSL_CNF = "openssl_conf = a\nconfig_diagnostics = 1\n[a]\nproviders = b\n[b]\nfips = c\n[c]\nactivate = 1\n"
NSSWITCH = (
    "passwd: files sss systemd\nhosts: files myhostname mdns4_minimal [NOTFOUND=return] resolve [!UNAVAIL=return] dns\n"
)
DEBIAN_PACKAGES = "ca-certificates tzdata libsasl2-modules libnss-myhostname libnss-systemd"
RULES = """
stream Hours = Reading.from(plant, topic: "in").emit(seq, hour: hour(timestamp(at), "Europe/Berlin"))
    .to(paho, topic: "out", qos: 1).to(hook).to(db, table: "hours").to(kafka, topic: "hours").to(nats, topic: "hours.0")
stream FromKafka = KafkaHour.from(kafka, topic: "hours", type: null, start: "earliest").to(kafka_file)
stream FromNats = NatsHour.from(nats, topic: "hours.*", type: null, start: "earliest").to(nats_file)
"""


@pytest.fixture(scope="module")
def unpacked(tmp_path_factory):
    dist = tmp_path_factory.mktemp("dist")
    archive = os.environ.get("PERUN_ARCHIVE")
    if not archive:
        run(ROOT / "deploy/archive", binary(), dist)
        run("sha256sum", "--check", *dist.glob("*.sha256"), cwd=dist)
        (archive,) = dist.glob("perun*.tar.gz")
    run("tar", "-xf", archive, "-C", dist)
    return next(path for path in dist.iterdir() if path.is_dir())


class Root:
    """A root directory in which the archive is mounted read-only at FOLDER."""

    def __init__(self, path, unpacked):
        self.path, self.unpacked = path, unpacked
        for name in ("proc", "dev", FOLDER[1:], "usr/local/bin", "srv/results"):
            (path / name).mkdir(parents=True, exist_ok=True)
        run("chown", "-R", 4321, path / "srv")
        (path / "usr/local/bin/perun").symlink_to(f"../../..{FOLDER}/bin/perun")

    def write(self, name, text):
        path = self.path / name.lstrip("/")
        path.parent.mkdir(parents=True, exist_ok=True)
        path.unlink(missing_ok=True)
        path.write_text(text)

    def add_program(self, program):
        for name in program, *re.findall(r"\s(/\S+)", run("ldd", program)):
            (self.path / name[1:]).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(name, self.path / name[1:])

    def add_debian(self, release):
        image = f"debian:{release}-slim"
        run(ROOT / "docker/base-image.sh", env={**os.environ, "BASE_IMAGE": image})
        install = f"apt-get update && apt-get install -y {DEBIAN_PACKAGES}"
        container = run("docker", "create", image, "sh", "-c", install).strip()
        try:
            run("docker", "start", "--attach", container)
            run("bash", "-o", "pipefail", "-c", f"docker export {container} | tar -x", cwd=self.path)
        finally:
            run("docker", "rm", "--force", container)

    def command(self, *argv, env=()):
        clean = ["env", "-i", "PATH=/usr/local/bin:/usr/sbin:/usr/bin:/bin", *env]
        return [*clean, "unshare", "--mount", "sh", "-c", ENTER, self.path, self.unpacked, *argv]


@contextlib.contextmanager
def name_server():
    """Resolves every name to 127.0.0.1. Yields the server's address."""

    def serve():
        with contextlib.suppress(OSError):
            while True:
                query, client = server.recvfrom(512)
                question = query[12 : query.index(0, 12) + 5]
                is_ipv4 = question[-4:-2] == b"\0\1"
                record = bytes.fromhex("c00c 0001 0001 00000000 0004 7f000001") * is_ipv4
                server.sendto(query[:2] + bytes([0x81, 0x80, 0, 1, 0, is_ipv4, 0, 0, 0, 0]) + question + record, client)

    with socket.socket(type=socket.SOCK_DGRAM) as server:
        server.bind(("127.53.%d.%d" % divmod(free_port(), 256), 53))
        threading.Thread(target=serve, daemon=True).start()
        yield server.getsockname()[0]


class Servers(contextlib.ExitStack):
    """One server for each connector. All use TLS, with a certificate that only the host's CA bundle can verify."""

    def __init__(self, folder):
        super().__init__()
        certificates.create_ca(folder)
        certificates.sign(folder, "server", certificates.ADDRESS + ",DNS:hosts.test,DNS:dns.test")
        cert, key = folder / "server.crt", folder / "server.key"
        context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        context.load_cert_chain(cert, key)
        self.mqtts_port = free_port()
        listener = f"listener {self.mqtts_port} 127.0.0.1\ncertfile {cert}\nkeyfile {key}"
        self.broker = Broker(folder, extra=listener).start()
        self.callback(self.broker.stop)
        self.hook = self.enter_context(Webhook(tls=context))
        self.kafka = self.enter_context(MockKafka(folder, brokers=1, tls=context, password="secret"))
        self.kafka.create("hours", 1)
        with nats.JetStream(folder) as plain:
            plain.create("hours")
        self.nats = nats.Server(folder, settings="tls { cert_file: server.crt, key_file: server.key, timeout: 30 }")
        self.callback(self.nats.start().stop)
        self.db = self.enter_context(Postgres())
        for path in cert, key:
            self.db.write_private(path.name, path.read_bytes())
        self.db.write_private("postgresql.auto.conf", b"ssl=on\n")
        self.db.stop()
        self.db.start()
        self.db.sql("CREATE TABLE hours (seq int, hour int)")

    def connectors(self):
        mqtt = {"port": self.mqtts_port, "tls": True}
        login = {"username": "perun", "password": "secret"}
        table = [
            ("plant", "mqtt", {**mqtt, "host": "dns.test"}),
            ("paho", "mqtt", {**mqtt, "host": "hosts.test", "client": "paho"}),
            ("hook", "http", {"url": f"https://dns.test:{self.hook.port}/"}),
            ("db", "postgres", self.db.params(host="dns.test", sslmode="verify-full")),
            ("kafka", "kafka", {"brokers": f"dns.test:{self.kafka.mock.ports[0]}", "tls": True, **login}),
            ("nats", "nats", {"servers": f"tls://dns.test:{self.nats.port}"}),
            ("kafka_file", "file", {"path": "kafka.ndjson"}),
            ("nats_file", "file", {"path": "nats.ndjson"}),
        ]
        return [{"name": name, "connector_type": kind, "params": params} for name, kind, params in table]


def test_every_library_has_a_license_and_a_source(unpacked):
    components = {c["name"] for c in json.loads((unpacked / "sbom.cdx.json").read_text())["components"]}
    sources = (unpacked / "licenses/README").read_text()
    assert {"libc6", "libgcc-s1", "libpq5", "librdkafka1"} <= components
    files = run("dpkg-query", "--listfiles", *components - {"raft"}).split("\n")
    assert {path.name for path in (unpacked / "lib").glob("lib*")} <= set(map(os.path.basename, files))
    for name in components - {"raft"} | {"libraft"}:
        assert (unpacked / "licenses" / name).stat().st_size and re.search(
            rf"^{re.escape(name)} +\S+ +\d", sources, re.M
        )


def test_the_examples_are_included(unpacked):
    for name in run("git", "ls-files", "examples", cwd=ROOT).splitlines():
        assert (unpacked / name).read_bytes() == (ROOT / name).read_bytes()


def test_the_launcher_needs_only_a_shell(unpacked, tmp_path):
    root = Root(tmp_path / "root", unpacked)
    root.add_program("/bin/sh")
    version = run(unpacked / "lib/perun.bin", "--version")
    for command in f"'{FOLDER}/bin/perun'", f"cd '{FOLDER}' && bin/perun", f"cd '{FOLDER}/bin' && sh perun":
        assert run(*root.command("/bin/sh", "-c", f"{command} --version")) == version
    shutil.copy(unpacked / "bin/perun", root.path / "bin")
    copied = subprocess.run(root.command("/bin/perun"), capture_output=True, text=True)
    assert copied.returncode == 127 and "instead of copying it" in copied.stderr


@pytest.mark.parametrize("system", ["empty", *os.environ.get("PERUN_DEBIAN", "").split()])
def test_a_site_uses_every_connector_with_tls_host_names_and_time_zones(unpacked, tmp_path, system):
    root = Root(tmp_path / "root", unpacked)
    with Servers(tmp_path) as servers, name_server() as resolver, contextlib.ExitStack() as stack:
        authority = (tmp_path / "ca.crt").read_text()
        if system == "empty":
            root.add_program("/bin/sh")
            root.add_program("/usr/bin/readlink")  # Only the link in /usr/local/bin requires it.
            shutil.copytree("/usr/share/zoneinfo/Europe", root.path / "usr/share/zoneinfo/Europe")
            root.write("/etc/pki/tls/certs/ca-bundle.crt", authority)
        else:
            root.add_debian(system)
            root.write("/usr/local/share/ca-certificates/test.crt", authority)
            run("chroot", root.path, "update-ca-certificates")
        root.write("/etc/hosts", "127.0.0.1 hosts.test\n")
        root.write("/etc/resolv.conf", f"nameserver {resolver}\n")
        root.write("/etc/nsswitch.conf", NSSWITCH)
        for name in "openssl.cnf", "libssl.so.3", "libpq.so.5":
            root.write(f"/foreign/{name}", OPENSSL_CNF)
        root.write("/srv/site/connectors.json", json.dumps({"connectors": servers.connectors()}))
        root.write("/srv/site/hours.vpl", RULES)

        notify = stack.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
        port = free_port(2)
        notify.bind(f"\0perun-archive-{port}")
        env = [*ENVIRONMENT, f"NOTIFY_SOCKET=@perun-archive-{port}", f"PERUN_PING_MISSES={RELAXED_PINGS[1]}"]
        flags = ["--port", port, "--state-dir", "/srv/state", "--workdir", "/srv/results"]
        command = root.command("perun", "run", "/srv/site", *flags, env=[*env, "PERUN_WAIT=60", "PERUN_TIMEOUT=60"])
        site = Process("site", command, tmp_path).start()
        stack.callback(site.stop)
        site.wait_line("Press Ctrl-C to stop", 90)
        notify.settimeout(30)
        assert b"READY=1" in notify.recv(4096)

        # The readings span the start of daylight saving time.
        start = datetime.datetime(2026, 3, 28, 12, tzinfo=datetime.timezone.utc)
        times = [start + datetime.timedelta(minutes=20 * seq) for seq in range(100)]
        expected = [(seq, at.astimezone(zoneinfo.ZoneInfo("Europe/Berlin")).hour) for seq, at in enumerate(times)]
        received, client = [], new_client("device")
        client.on_message = lambda _client, _data, message: received.append(json.loads(message.payload))
        client.connect("127.0.0.1", servers.broker.port)
        client.subscribe("out", 1)
        client.loop_start()
        stack.callback(client.loop_stop)
        for seq, at in enumerate(times):
            client.publish("in", json.dumps({"seq": seq, "at": at.isoformat()}), 1)

        def lines(name):
            return [json.loads(line) for line in (root.path / "srv/results" / name).read_text().splitlines()]

        outputs = {
            "MQTT": lambda: received,
            "HTTP": servers.hook.events,
            "PostgreSQL": lambda: [row for row, in servers.db.sql("SELECT to_json(hours) FROM hours")],
            "Kafka": lambda: lines("kafka.ndjson"),
            "NATS": lambda: lines("nats.ndjson"),
        }
        for name, events in outputs.items():
            wait_until(lambda: len(events()) >= len(expected), 60, f"the results in {name}")

        process = pathlib.Path(f"/proc/{site.pid}")
        assert (process / "comm").read_text() == "perun\n"
        for pid in site.pid, *(process / f"task/{site.pid}/children").read_text().split():
            mapped = re.findall(r" r-xp \S+ \S+ \S+ +(/.*)", pathlib.Path(f"/proc/{pid}/maps").read_text())
            foreign = {path for path in mapped if f"{FOLDER}/lib/" not in path}
            assert mapped and not any("/libnss_" not in path for path in foreign), foreign
        assert "hours" in run(*root.command("perun", "get", "pipelines", env=[f"PERUN_SERVER=http://127.0.0.1:{port}"]))
        site.terminate()
        assert site.child.returncode == 0
        for name, events in outputs.items():
            assert sorted((event["seq"], event["hour"]) for event in events()) == expected, name


@pytest.mark.skipif(not os.environ.get("PERUN_DEBIAN"), reason="PERUN_DEBIAN is not set")
def test_the_installation_note_starts_the_services(unpacked, tmp_path):
    archive = tmp_path / f"{unpacked.name}.tar"
    run("tar", "-C", unpacked.parent, "-cf", archive, unpacked.name)
    commands = re.findall(r"^    (.*)", (unpacked / "INSTALL").read_text(), re.M)
    with Machine("ca-certificates, tzdata") as machine:
        run("docker", "cp", archive, f"{machine.name}:/{archive.name}.gz")
        machine("sh", "-ec", "\n".join(commands))
        check_key_is_private(machine)
        for units in ["perun-site"], ["perun-coordinator", "perun-worker"]:
            machine("systemctl", "start", *units)
            wait_until(lambda: "ready" in machine.output_of("perun", "get", "workers"), 30, "the worker to be ready")
            check_key_is_private(machine)
            main = machine("systemctl", "show", "--value", "-p", "MainPID", units[0]).strip()
            assert machine("ps", "-o", "user=,comm=", main).split() == ["perun", "perun"]
            machine("systemctl", "stop", *units)
        assert machine("systemctl", "list-units", "--failed", "--plain", "--no-legend") == ""
