"""Installs, runs, upgrades and purges the Debian package in a container with systemd."""
import contextlib
import fcntl
import json
import os
import pathlib
import platform
import re
import shutil
import subprocess

import pytest

from tests.harness.process import wait_until

ROOT = pathlib.Path(__file__).resolve().parents[2]
BASE_IMAGE = f"debian:{platform.freedesktop_os_release().get('VERSION_CODENAME')}-slim"
IMAGE = """FROM {base}
RUN apt-get update && apt-get satisfy -y --no-install-recommends "{depends}" \
    systemd systemd-sysv systemd-timesyncd man-db procps bash-completion mosquitto mosquitto-clients && rm -rf /var/lib/apt/lists/* /etc/dpkg/dpkg.cfg.d/*
CMD ["/lib/systemd/systemd"]
"""
APT_LOCKS = ["/var/lib/apt/lists/lock", "/var/lib/dpkg/lock-frontend", "/var/cache/apt/archives/lock"]
KEY_FILE = "/etc/perun/site.key"
WORLD_READABLE = "find /etc/perun /var/lib/perun/coordinator /var/lib/perun/worker -perm /o=rwx".split()


def run(*argv, **options):
    result = subprocess.run([str(a) for a in argv], capture_output=True, text=True, **options)
    assert result.returncode == 0, f"{argv}: {(result.stdout + result.stderr)[-3000:]}"
    return result.stdout


def has_engine():
    return (
        shutil.which("docker") is not None
        and subprocess.run(["docker", "version"], capture_output=True).returncode == 0
    )


needs_engine = pytest.mark.skipif(
    not os.environ.get("PERUN_REQUIRE_DOCKER") and not has_engine(), reason="the Docker daemon is not available"
)


class Machine:
    """Context manager for a container that runs systemd. Call the object to run a command in the container."""

    def __init__(self, depends):
        self.dockerfile = IMAGE.format(base=BASE_IMAGE, depends=depends)

    def __enter__(self):
        environment = {**os.environ, "BASE_IMAGE": BASE_IMAGE, "DOCKER_BUILDKIT": "0"}
        run("bash", ROOT / "docker/base-image.sh", env=environment)
        image = run("docker", "build", "-q", "-", input=self.dockerfile, env=environment).split()[-1]
        self.name = run(
            "docker",
            "run",
            "-d",
            "--cap-add",
            "SYS_ADMIN",
            "--security-opt",
            "seccomp=unconfined",
            "--security-opt",
            "apparmor=unconfined",
            "--cgroupns=private",
            "--tmpfs",
            "/run",
            "--tmpfs",
            "/run/lock",
            "-e",
            "container=docker",
            image,
        ).strip()
        try:
            wait_until(
                lambda: self.output_of("systemctl", "is-system-running") in ("running\n", "degraded\n"),
                60,
                "systemd to be up",
            )
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        subprocess.run(["docker", "rm", "-f", self.name], capture_output=True)

    def __call__(self, *argv):
        return run("docker", "exec", self.name, *argv)

    def output_of(self, *argv):
        return subprocess.run(["docker", "exec", self.name, *argv], capture_output=True, text=True).stdout

    def install(self, package):
        run("docker", "cp", package, f"{self.name}:/tmp/perun.deb")
        return self("dpkg", "-i", "/tmp/perun.deb")


def make_package(folder, version):
    """Builds a Debian package from the binary under test and returns its path."""
    build = pathlib.Path(os.environ.get("PERUN_BINARY") or ROOT / "build/release/perun").parent
    run(
        "cpack",
        "-G",
        "DEB",
        "--config",
        build / "CPackConfig.cmake",
        "-B",
        folder,
        "-D",
        f"CPACK_PACKAGE_VERSION={version}",
        cwd=folder,
    )
    package = folder / f"perun_{version}_{run('dpkg', '--print-architecture').strip()}.deb"
    assert "libraft" not in run("dpkg-deb", "--field", package, "Depends")
    return package


@needs_engine
def test_the_installer_waits_for_each_lock_of_the_package_manager(tmp_path):
    run(ROOT / "docker/base-image.sh", env={**os.environ, "BASE_IMAGE": BASE_IMAGE})
    command, files = ["docker", "run", "--rm", "-v", f"{ROOT}/.ci:/ci:ro"], {}
    with contextlib.ExitStack() as stack:
        for number, lock in enumerate(APT_LOCKS):
            files[lock] = stack.enter_context(open(tmp_path / str(number), "w"))
            fcntl.lockf(files[lock], fcntl.LOCK_EX)
            command += ["-v", f"{files[lock].name}:{lock}"]
        script = "/ci/apt update && /ci/apt install hello && hello && /ci/apt install no-such-package"
        command += [BASE_IMAGE, "timeout", "300", "sh", "-c", script]
        child = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
        for lock, file in files.items():
            assert any(line.startswith("waiting") and lock in line for line in child.stderr), lock
            file.close()
    output, error = child.communicate()
    assert (child.returncode, output) == (1, "Hello, world!\n") and "Unable to locate package" in error, error


def test_the_sbom_lists_the_linked_and_the_installed_libraries():
    components = json.loads(run(ROOT / "deploy/sbom", "1.2.3", "-", "libuv1"))["components"]
    versions = {component["name"]: component["version"] for component in components}
    assert versions.keys() == {"raft", "libjs-dygraphs", "libuv1"}
    assert versions["libuv1"] == run("dpkg-query", "--show", "--showformat", "${Version}", "libuv1")


def test_only_the_tag_of_this_version_has_release_notes():
    version = re.search(r"^## (\d\S+)", (ROOT / "CHANGELOG.md").read_text(), re.M)[1]
    notes = run(ROOT / "deploy/release-notes", f"v{version}")
    assert notes.strip() and "\n## " not in notes
    assert run(ROOT / "deploy/release-notes", "") == notes  # A rehearsal on a branch has no tag.
    wrong = subprocess.run([ROOT / "deploy/release-notes", "v0.0.1"], capture_output=True, text=True)
    assert wrong.returncode == 1 and "does not match" in wrong.stderr


def check_key_is_private(machine):
    """Requires services that run with the key of the installation."""
    assert machine("stat", "-c", "%U:%G %a", KEY_FILE) == "root:perun 640\n"
    assert re.fullmatch(r"[0-9a-f]{64}\n", machine("cat", KEY_FILE))
    assert "use sudo" in machine("sh", "-c", "! runuser -u nobody perun get workers 2>&1")
    assert "ready" in machine("runuser", "-u", "perun", "perun", "get", "workers")


def check_key_stays_with_the_service(machine):
    """Starts servers that accept the key, so that a command succeeds exactly if it sends the key."""
    key = machine("cat", KEY_FILE).strip()
    for user, bind, port, is_sent in [
        ("root", "127.0.0.1", "9100", True),
        ("perun", "0.0.0.0", "9100", True),
        ("nobody", "127.0.0.1", "9100", False),
        ("perun", "127.0.0.1", "9200", False),
    ]:
        unit, server = f"{user}-{port}", f"http://127.0.0.1:{port}"
        command = ["perun", "coordinator", "--ephemeral", "--bind", bind, "--port", port, "--api-key", key]
        machine("systemd-run", "-u", unit, "--service-type=notify", "--uid", user, *command)
        output = machine.output_of("sh", "-c", f"perun get members --server {server} 2>&1")
        assert ("voter" if is_sent else "invalid_api_key") in output, (user, port, output)
        machine("systemctl", "stop", unit)


def check_site(machine, package):
    """Runs the commands of the manual, and counts events across a stop, a crash and a reinstallation."""

    def count():
        request = ["mosquitto_rr", "-q", "1", "-t", "in", "-e", "out", "-W", "60", "-m", "{}"]
        return json.loads(machine(*request))["n"]

    def show(name):
        return machine("systemctl", "show", "--value", "-p", name, "perun-site").strip()

    rule = 'stream N = E.from(plant, topic: "in").aggregate(n: count()).to(plant, topic: "out", qos: 2)'
    commands = (ROOT / "deploy/README.md").read_text().split("## Run a site")[1].split("```")[1]
    machine("sh", "-ec", f"echo '{rule}' >/etc/perun/site/count.vpl\n{commands}")
    assert count() == 1 and machine("stat", "-c", "%a", "/etc/perun/site.env") == "640\n"
    check_key_is_private(machine)
    key = machine("cat", KEY_FILE).strip()
    machine("env", "-i", "/usr/bin/perun", "backup", "save", "/root/site.backup")  # Cron sets almost no variables.
    assert "coordinators 1, workers 1" in machine.output_of("env", "-i", "/usr/bin/perun", "doctor")
    machine("systemctl", "stop", "perun-site")
    check_key_stays_with_the_service(machine)
    log = machine("journalctl", "-u", "perun-site", "-o", "cat")
    assert show("Result") == "success" and "Stopped. The state is in /var/lib/perun/site." in log, log
    assert "restarting" not in log and "notification message" not in log and key not in log, log
    machine("systemctl", "start", "perun-site")
    assert count() == 2
    machine("sh", "-c", f"kill -KILL {show('MainPID')}")
    wait_until(lambda: (show("NRestarts"), show("ActiveState")) == ("1", "active"), 60, "the restart")
    before = show("MainPID")
    assert count() == 3
    machine.install(package)
    assert show("MainPID") != before and count() == 4
    assert machine("find", "/etc/perun/site", "-name", ".perun") == ""
    assert machine("cat", KEY_FILE).strip() == key

    # An upgrade gives a key to a service that has none, and says what its clients need.
    machine("mv", KEY_FILE, "/root")
    machine("systemctl", "restart", "perun-site")
    assert "account_not_allowed" in machine("sh", "-c", "! runuser -u nobody perun get workers 2>&1")
    assert "ready" in machine("perun", "get", "workers")
    assert "set PERUN_API_KEY" in machine.install(package)
    check_key_is_private(machine)
    assert machine("cat", KEY_FILE).strip() != key

    machine("perun", "init", "/etc/perun/other", "--broker", "wss://broker/mqtt?token=tulip")
    assert machine("stat", "-c", "%U:%G %a", "/etc/perun/other/connectors.yaml") == "root:perun 640\n"

    guide = (ROOT / "docs/operations/security.md").read_text().split("### The key of the service")[1]
    machine("sh", "-ec", guide.split("```")[1].removeprefix("sh"))
    check_key_is_private(machine)

    def restart_with(arguments):
        machine("sh", "-c", f"echo 'SITE_ARGUMENTS=\"{arguments}\"' >>/etc/perun/site.env")
        machine("systemctl", "restart", "perun-site")

    restart_with("/etc/perun/site --watch --advertise 127.0.0.2")
    assert count() == 5
    assert "invalid_api_key" in machine("sh", "-c", f"! perun get workers --api-key $(cat {KEY_FILE}) 2>&1")
    machine("sh", "-ec", "perun invite 127.0.0.3 >/etc/perun/site.join; chown perun /etc/perun/site.join")
    # A copy of the site continues as the first machine, and the service becomes the second.
    machine("sh", "-ec", "systemctl stop perun-site; cp -r /var/lib/perun/site /root/first; rm -r /var/lib/perun/site")
    machine("systemd-run", "-u", "first", "--service-type=notify", "perun", "run", "--state-dir", "/root/first")
    restart_with("--join /etc/perun/site.join")
    assert count() == 6 and machine("perun", "get", "members").count("voter") == 2
    machine("systemctl", "stop", "perun-site")
    machine("systemctl", "stop", "first")

    # The service waits for the time only after the commands of the installation guide.
    assert "time-sync.target" not in show("Wants")
    guide = (ROOT / "docs/getting-started/installation.md").read_text().split("### Machines without a battery clock")[1]
    machine("sh", "-ec", guide.split("```")[1].removeprefix("text").replace("sudo ", ""))
    assert "time-sync.target" in show("Wants") and "time-sync.target" in show("After")
    assert machine("systemctl", "is-enabled", "systemd-time-wait-sync") == "enabled\n"


@needs_engine
def test_install_start_upgrade_and_purge(tmp_path):
    package = make_package(tmp_path, "0.1.0")
    depends = run("dpkg-deb", "--field", package, "Depends").strip()
    # A missing library that is loaded on first use would not fail the steps below.
    assert {"libcurl", "libpq", "libnats", "librdkafka"} <= set(re.findall(r"lib[a-z]+", depends)), depends
    assert "ca-certificates" in depends
    with Machine(depends) as machine:
        assert "PERUN_API_KEY" not in machine.install(package)
        assert "fault-tolerant complex event processing for MQTT" in machine(
            "man", "perun"
        ) and "--state-dir" in machine("man", "perun")
        assert "_perun" in machine(
            "bash", "-c", "source /usr/share/bash-completion/completions/perun && complete -p perun"
        )
        install_commands = (ROOT / "deploy/README.md").read_text().split("```")[1]
        enable, status_command = re.findall(r"^(?:systemctl|perun) .*", install_commands, re.M)
        machine(*enable.split())
        wait_until(lambda: "ready" in machine.output_of(*status_command.split()), 30, "the worker to be ready")
        assert machine("ps", "-o", "user=", "-C", "perun").split() == ["perun", "perun"]
        check_key_is_private(machine)
        machine("sh", "-c", "echo 'worker-id: press-line' >>/etc/perun/worker.yaml && systemctl restart perun-worker")
        machine(
            "sh",
            "-c",
            """echo '{"name":"g","pipelines":[{"name":"p","source":"stream A = B.from(mq, topic: \\"t\\")"}]}' >/tmp/g.json""",
        )
        machine(
            "sh",
            "-c",
            """echo '{"connectors":[{"name":"mq","connector_type":"mqtt","params":{"host":"127.0.0.1"}}]}' >/tmp/c.json""",
        )
        machine("systemctl", "start", "mosquitto")
        assert machine("perun", "apply", "/tmp/c.json", "/tmp/g.json").endswith("group g: created, running\n")
        assert machine(*WORLD_READABLE) == ""

        # Remove the services' key, make the configuration world-readable, and add a file with the default permissions.
        machine("rm", KEY_FILE)
        machine("sh", "-c", "echo key >/etc/perun/key && chgrp -R root /etc/perun && chmod -R a+rX /etc/perun")
        machine("systemctl", "restart", "perun-coordinator", "perun-worker")
        before = machine("systemctl", "show", "-p", "MainPID", "perun-coordinator")
        assert "set PERUN_API_KEY" in machine.install(make_package(tmp_path, "0.1.1"))
        # The upgrade restarted the service.
        assert machine("systemctl", "show", "-p", "MainPID", "perun-coordinator") != before
        assert machine(*WORLD_READABLE) == ""
        assert machine("runuser", "-u", "perun", "cat", "/etc/perun/key") == "key\n"
        assert "worker-id: press-line" in machine("cat", "/etc/perun/worker.yaml")
        wait_until(lambda: "Running" in machine.output_of("perun", "get", "pipelines"), 30, "the pipeline to run again")
        assert json.loads(machine("perun", "get", "groups", "-o", "json"))["pipeline_groups"][0]["version"] == 1
        check_key_is_private(machine)

        machine("systemctl", "stop", "perun-coordinator")
        for command in re.findall(r"`(systemctl [^`]*)`", (ROOT / "docs/operations/runbooks.md").read_text()):
            _, verb, unit = command.split()
            machine("systemctl", verb, unit)
            assert machine.output_of("systemctl", "is-active", unit) == (
                "inactive\n" if verb == "stop" else "active\n"
            ), command

        machine("systemctl", "stop", "perun-worker", "perun-coordinator")
        check_site(machine, package)

        machine("dpkg", "--purge", "perun")
        assert (
            machine.output_of(
                "sh", "-c", "ls -d /etc/perun /var/lib/perun /usr/bin/perun; getent passwd perun; pgrep perun"
            )
            == ""
        )
        assert machine("systemctl", "list-units", "--failed", "--plain", "--no-legend") == ""
