#!/usr/bin/env python3
"""Tests the unmodified Compose files in docker/. Each must start, process events and shut down as documented.

run.sh starts this driver and passes the Compose command and project name in the environment."""
import contextlib
import json
import os
import pathlib
import re
import shutil
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[2]))
from tests.harness.http import Api  # noqa: E402
from tests.harness.load import new_client  # noqa: E402
from tests.harness.phases import Suite, parse_options  # noqa: E402
from tests.harness.process import ROOT, free_port, wait_until  # noqa: E402

DOCKER = ROOT / "docker"
CLUSTER = {"mosquitto", *(f"coordinator-{n}" for n in (1, 2, 3)), *(f"worker-{n}" for n in (1, 2, 3, 4))}
PORTS = [
    "MQTT_PORT",
    "COORDINATOR_1_PORT",
    "COORDINATOR_2_PORT",
    "COORDINATOR_3_PORT",
    "PROMETHEUS_PORT",
    "GRAFANA_PORT",
]
FILES = ["docker-compose.site.yml", "docker-compose.single.yml", "docker-compose.yml"]
PROFILES = ["--profile", "monitoring", "--profile", "load"]
KEYS = {"admin": "admin-key-of-the-compose-suite-0001", "worker": "worker-key-of-the-compose-suite-0002"}
RUNNING_SUM = (
    'stream Sum = E.from(sums, topic: "sum/in").emit(sum: (prev(sum) ?? 0) + n).to(sums, topic: "sum/out", qos: 2)'
)
# A node marker without its last two fields, the format and a checksum, counts as an older format.
MAKE_DIRECTORIES_OBSOLETE = """
for service in $coordinators; do docker compose exec -T $service sed -i 's/ used .*/ used/' $data/node; done
docker compose restart $coordinators
"""


def is_compose_v2():
    return os.environ["COMPOSE"] == "docker compose"


def is_leaked(network):
    """Return True if a bug in Docker prevents the removal of this unused network. Remove any other unused network."""
    return subprocess.run([ROOT / "tests/harness/is-leaked.sh", network], check=False).returncode == 0


class Project:
    def __init__(self, name, results):
        self.name, self.results = name, results
        self.ports = {variable: str(free_port()) for variable in PORTS}
        self.environment = {
            **os.environ,
            **self.ports,
            "COMPOSE_PROJECT_NAME": name,
            "SITE_FOLDER": str(results / "site"),
            "SITE_API_KEY": KEYS["admin"],
            "LOAD_SECONDS": "4",
            "LOAD_RATE": "500",
        }

    def run(self, *argv):
        with open(self.results / "compose.log", "a+", encoding="utf-8", errors="replace") as log:
            log.write(f"$ {' '.join(argv)}\n")
            log.flush()
            start = log.tell()
            done = subprocess.run(
                argv, env=self.environment, stdout=subprocess.PIPE, stderr=log, text=True, check=False
            )
            log.seek(start)
            output = done.stdout[-500:] + log.read()[-500:]
            log.write(done.stdout)
        assert done.returncode == 0, f"{' '.join(argv)} exited with status {done.returncode}: {output!r}"
        return done.stdout

    def compose(self, files, *argv):
        named = [a for file in files for a in ("-f", str(DOCKER / file))]
        return self.run(*os.environ["COMPOSE"].split(), *named, *argv)

    def version(self):
        return f"{os.environ['COMPOSE']} {self.run(*os.environ['COMPOSE'].split(), 'version', '--short').strip()}"

    def up(self, files, services):
        """Start the services and wait until they are healthy. docker-compose 1.29 has no --wait, so it is polled."""
        is_v2 = is_compose_v2()
        self.compose(files, "up", "-d", "--no-build", *(["--wait"] if is_v2 else []))
        if is_v2:
            assert self.healthy() == services, f"after `up --wait`, the healthy services are {sorted(self.healthy())}"
        else:
            wait_until(lambda: self.healthy() == services, 300, f"exactly {sorted(services)} to be healthy", every=0.2)

    def ids(self, *listing):
        """Return the ids of the project's resources from a Docker command such as `volume ls`."""
        return self.run("docker", *listing, "-q", "--filter", f"label=com.docker.compose.project={self.name}").split()

    def inspect(self):
        """Return service name -> `docker inspect` result for the running containers."""
        ids = self.ids("ps")
        found = json.loads(self.run("docker", "inspect", *ids)) if ids else []
        return {c["Config"]["Labels"]["com.docker.compose.service"]: c for c in found}

    def healthy(self):
        return {s for s, c in self.inspect().items() if c["State"].get("Health", {}).get("Status") == "healthy"}

    def left(self):
        """Return the remaining resources, except for leaked networks. Like is_leaked, this removes unused networks."""
        networks = [network for network in self.ids("network", "ls") if not is_leaked(network)]
        return self.ids("ps", "-a") + networks + self.ids("volume", "ls")

    def compose_down(self, files, *flags, profiles=()):
        """Run `down`, which may fail only because Docker has leaked the network."""
        try:
            self.compose(files, *profiles, "down", *flags)
        except AssertionError as error:
            if "has active endpoints" not in str(error) or not is_leaked(f"{self.name}_default"):
                raise
            if "-v" in flags and not is_compose_v2():  # docker-compose 1.29 exits before it removes the volumes.
                for volume in self.ids("volume", "ls"):
                    self.run("docker", "volume", "rm", volume)

    def clear(self):
        """Remove services that remain because an earlier phase failed or the shutdown phase was skipped."""
        # Each file declares different volumes.
        for file in FILES if self.left() else ():
            self.compose_down([file], "-v", "-t", "5", "--remove-orphans", profiles=PROFILES)

    def down(self, note, files, *profiles):
        self.compose_down(files, "-v", "-t", "5", profiles=profiles)
        note.equal("containers, networks and volumes left after `down`", len(self.left()), 0)

    def api(self, number=1, key=None):
        return Api(f"http://127.0.0.1:{self.ports[f'COORDINATOR_{number}_PORT']}", key)


def get(url):
    with urllib.request.urlopen(url, timeout=20) as response:
        return json.load(response)["data"]


def processes_of(project):
    """Return the command lines of all processes that have this project in their environment."""
    mark, found = f"PERUN_E2E_PROJECT={project}\0".encode(), []
    for directory in pathlib.Path("/proc").glob("[0-9]*"):
        try:
            if mark in (directory / "environ").read_bytes():
                found.append((directory / "cmdline").read_text().replace("\0", " "))
        except OSError:  # The process belongs to another user or has exited.
            continue
    return found


def broken_connections(project):
    """Return the worker log lines about broker disconnects. A stalled test machine can cause such disconnects."""
    logs = [project.run("docker", "logs", c["Id"]) for s, c in project.inspect().items() if s.startswith("worker")]
    return [line for log in logs for line in log.splitlines() if "connected=false" in line]


def check_load_output(project, output, note):
    line = re.search(r"published (\d+)  expected (\d+)  received (\d+)  lost (\d+)  duplicated (\d+)", output)
    published, expected, received, lost, duplicates = map(int, line.groups())
    broken = broken_connections(project) if duplicates > 0 else []
    note.log(f"duplicates: {duplicates}, broker disconnects: {broken}")
    note.equal("distinct outputs received", received - duplicates, expected)
    # Outputs may be redelivered after a reconnect.
    assert duplicates == 0 or broken, "an event was duplicated although no broker connection was lost"
    # Every second event passes the filter.
    assert expected > 0 and lost == 0 and expected in (published // 2, (published + 1) // 2), line[0]


def window_across_crash(project):
    """Inject three events into a window of five, kill and restart the worker, and inject two more. Return the
    output."""

    def inject(n):
        return project.api().post("pipeline-groups/five/inject", {"event_type": "E", "fields": {"n": n}})

    source = "stream Five = E.window(5).aggregate(sum: sum(n))\n"
    assert (
        project.api()
        .post("pipeline-groups?wait=9", {"name": "five", "pipelines": [{"name": "p", "source": source}]})
        .json["status"]
        == "running"
    )
    assert [inject(n).status for n in (1, 2, 3)] == [200] * 3
    container = project.inspect()["worker"]["Id"]
    project.run("docker", "kill", container)
    project.run("docker", "start", container)
    wait_until(
        lambda: project.api().get("pipelines/five/p").json["status"] == "Running" and inject(4).status == 200,
        60,
        "the pipeline to run again",
        every=0.2,
    )
    return inject(5).json["worker_response"]["output_events"]


def deploy_sum(project):
    connector = {"name": "sums", "connector_type": "mqtt", "params": {"host": "mosquitto"}}
    assert project.api().post("connectors", connector).status == 201
    group = {"name": "sum", "pipelines": [{"name": "p", "source": RUNNING_SUM}]}
    assert project.api().post("pipeline-groups?wait=9", group).json["status"] == "running"


def start_site(project):
    """Start the site with a new folder that contains the running sum."""
    folder = project.results / "site"
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(0o755)
    (folder / "sum.vpl").write_text(f'connector sums = mqtt(host: "mosquitto")\n{RUNNING_SUM}')
    project.up(["docker-compose.site.yml"], {"mosquitto", "site"})
    api = project.api(key=KEYS["admin"])
    wait_until(lambda: api.get("pipeline-groups/site").json["status"] == "running", 60, "the rule to run")


def add_to_sum(project, files, n):
    request = ["mosquitto_rr", "-q", "1", "-t", "sum/in", "-e", "sum/out", "-W", "60", "-m", json.dumps({"n": n})]
    return json.loads(project.compose(files, "exec", "-T", "mosquitto", *request))["sum"]


def restart_without(project, missing):
    """Kill all nodes, as in a power failure, and start all of them except `missing`, as docker/README.md does."""
    nodes = {service: c for service, c in project.inspect().items() if service in CLUSTER - {"mosquitto"}}
    project.run("docker", "kill", *(c["Id"] for c in nodes.values()))
    arguments = re.search(r" up --wait (--no-deps .*\n.*)", (DOCKER / "README.md").read_text())[1]
    project.compose(["docker-compose.yml"], "up", "-d", *project.run("bash", "-c", f"echo {arguments}").split())
    wait_until(lambda: project.healthy() == CLUSTER - {missing}, 300, f"a cluster without {missing}", every=0.2)


def check_up_replaces_nothing(project):
    containers = set(project.ids("ps", "-a"))
    project.compose(["docker-compose.yml"], "up", "-d", "--no-build")
    assert set(project.ids("ps", "-a")) == containers, "a plain `up` has replaced containers"


def check_workers_list_all_coordinators(project):
    for service, container in project.inspect().items():
        if service.startswith("worker"):
            urls = container["Args"][container["Args"].index("--coordinator") + 1].split(",")
            assert sorted(urls) == [f"http://coordinator-{n}:9100" for n in (1, 2, 3)], service


def check_state_across_restarts(project, note):
    """Check that a running sum continues after every container, including the broker, is restarted or recreated."""
    files = ["docker-compose.yml"]

    def add(n):
        return add_to_sum(project, files, n)

    deploy_sum(project)
    note.equal("sum before the restart", add(1), 1)

    project.compose(files, "restart")
    wait_until(lambda: project.healthy() >= CLUSTER, 300, "the restarted services to be healthy", every=0.2)
    note.equal("sum after `restart`", add(10), 11)

    project.compose_down(files, profiles=PROFILES)
    project.up(files, CLUSTER)
    note.equal("sum after `down` and `up`", add(100), 111)

    check_workers_list_all_coordinators(project)
    restart_without(project, "coordinator-1")  # The two workers that hold the first rule prefer this coordinator.
    note.equal("sum after a restart without coordinator-1", add(1000), 1111)
    note.equal("state resets", project.api(2).get("events?kind=state_lost").json["events"], [])
    check_up_replaces_nothing(project)


def run_tutorial(project, note):
    """Run the tutorial commands from docker/README.md, except `up`, and compare their output."""
    page = (DOCKER / "README.md").read_text().split("## Deploy a rule")[1].split("\n## ")[0]
    (project.results / "rule.yaml").write_text(re.search(r"^```yaml\n(.*?)^```", page, re.M | re.S)[1])
    typed = re.findall(r"^\$ docker compose (.*)\n((?:(?!\$ |```).*\n)*)", page, re.M)
    files = f"-f {DOCKER / 'docker-compose.single.yml'}"
    for command, response in typed:
        note.equal(
            command.split(" -f ")[0],
            project.run("bash", "-c", f"cd {project.results} && {os.environ['COMPOSE']} {files} {command}"),
            response,
        )
    assert len(typed) == 2


@contextlib.contextmanager
def counted_traffic(project, note):
    """Add 1 to the running sum 20 times a second, and check that each sum arrives once and in order."""
    client, is_done, inputs, sums = new_client("traffic"), threading.Event(), [], []

    def publish():
        inputs.append(client.publish("sum/in", json.dumps({"n": 1, "seq": len(inputs)}), qos=1))

    def keep_publishing():
        while not is_done.wait(0.05):
            publish()

    client.on_message = lambda _client, _data, message: sums.append(json.loads(message.payload)["sum"])
    client.connect("127.0.0.1", int(project.ports["MQTT_PORT"]))
    client.subscribe("sum/out", qos=2)
    client.loop_start()
    publisher = threading.Thread(target=keep_publishing)
    publisher.start()
    try:
        yield
        is_done.set()
        publisher.join()
        publish()
        wait_until(lambda: len(sums) >= len(inputs), 180, f"{len(inputs)} sums", every=0.2)
        note.equal("sums received", len(sums), len(inputs))
        note.equal("first wrong sums", [pair for pair in enumerate(sums, 1) if pair[0] != pair[1]][:5], [])
    finally:
        is_done.set()
        client.disconnect()
        client.loop_stop()


def guide_blocks(page, heading):
    section = (ROOT / page).read_text().split(f"\n## {heading}\n")[1].split("\n## ")[0]
    return re.findall(r"^ *```sh\n(.*?)^ *```$", section, re.M | re.S)


class GuideProject(Project):
    """Runs the commands of the guides. Its images have their own tag, so that an upgrade can replace them."""

    def __init__(self, project, variables):
        super().__init__(project.name, project.results)
        self.variables, self.folder = variables, pathlib.Path(tempfile.mkdtemp(dir=self.results))
        (self.folder / "passphrase").write_text("the passphrase of the Compose suite\n")
        (self.folder / "passphrase").chmod(0o600)
        tag = os.environ["PERUN_IMAGE_TAG"]
        self.environment["PERUN_IMAGE_TAG"] = f"{tag}-upgrade"
        self.current, self.image = f"perun:{tag}", f"perun:{tag}-upgrade"
        self.run("docker", "tag", f"perun-mosquitto:{tag}", f"perun-mosquitto:{tag}-upgrade")
        self.run("docker", "tag", os.environ.get("PERUN_PREVIOUS_IMAGE", self.current), self.image)

    def shell(self, commands):
        script = f"cd '{self.folder}'; umask 077\n{self.variables}{commands}"
        script = script.replace("=docker/", f"='{DOCKER}'/").replace("docker compose", os.environ["COMPOSE"])
        return self.run("timeout", "--foreground", "600", "bash", "-ec", f"exec </dev/null; {script}")

    def build(self):
        """Replace `docker compose build`, which would compile perun. Return the id of a copy of the current image."""
        container = self.run("docker", "create", self.current).strip()
        image = self.run("docker", "commit", container, self.image).strip()
        self.run("docker", "rm", "-v", container)
        return image

    def images(self):
        return {service: c["Image"] for service, c in self.inspect().items() if service != "mosquitto"}


def check_upgrades(parent, note, is_site):
    """Follow the guides under traffic, first to a new version and then past a refused directory."""
    cluster_variables, site_variables, save = guide_blocks("docker/README.md", "Back up with Compose")
    _, upgrade_cluster, upgrade_site = guide_blocks("docs/operations/upgrade.md", "Upgrade with Compose")
    parent.clear()
    project = GuideProject(parent, site_variables if is_site else cluster_variables)
    if is_site:
        start_site(project)
    else:
        project.up(["docker-compose.yml"], CLUSTER)
        deploy_sum(project)
    services, api = project.images().keys(), project.api(key=KEYS["admin"] if is_site else None)
    with counted_traffic(project, note):
        project.shell(save)
        image = project.build()
        project.shell(upgrade_site if is_site else upgrade_cluster)
        assert project.images() == dict.fromkeys(services, image)
        wait_until(lambda: api.get("/readyz").status == 200, 60, "the upgraded coordinator", every=0.2)
        if not is_site:
            check_up_replaces_nothing(project)

        project.shell(MAKE_DIRECTORIES_OBSOLETE)
        advice = "written by an older version"
        wait_until(lambda: advice in project.shell("docker compose logs $first"), 60, "the refusal", every=0.5)
        image = project.build()
        for step in guide_blocks("docker/README.md", "Restore with Compose"):
            project.shell(step)
        assert project.images() == dict.fromkeys(services, image)
    coordinators, members = 1 if is_site else 3, "docker compose exec -T $first perun get members"
    wait_until(lambda: project.shell(members).count(" voter") == coordinators, 60, "all voters", every=0.5)
    note.equal("old directories on the host", len(list(project.folder.glob("old-data/*/node"))), coordinators)
    note.equal("state resets", api.get("events?kind=state_lost").json["events"], [])
    project.down(note, ["docker-compose.site.yml" if is_site else "docker-compose.yml"])


def check_hardened(project):
    for service, container in project.inspect().items():
        host = container["HostConfig"]
        assert (
            host["ReadonlyRootfs"]
            and host["CapDrop"] == ["ALL"]
            and container["Config"]["User"] not in ("", "root", "0")
        ), service
        assert "no-new-privileges:true" in host["SecurityOpt"], service
        assert "max-size" in host["LogConfig"]["Config"], service


def build(project):
    suite = Suite("e2e-compose", project.version())

    @suite.phase(0, "cluster: one command starts eight healthy containers")
    def _(note):
        started = time.monotonic()
        project.up(["docker-compose.yml"], CLUSTER)
        note.figure("time until all containers are healthy", (time.monotonic() - started) * 1000)
        check_hardened(project)
        for number in (1, 2, 3):
            wait_until(
                lambda n=number: project.api(n).get("/health").json["workers"]["healthy"] == 4,
                20,
                f"four workers at coordinator {number}",
            )
        note.log(
            "every coordinator reports four healthy workers; all containers are non-root, read-only and without capabilities"
        )

    @suite.phase(1, "load profile: no event is lost")
    def _(note):
        check_load_output(
            project, project.compose(["docker-compose.yml"], "--profile", "load", "run", "-T", "--rm", "load"), note
        )

    @suite.phase(2, "monitoring profile: all targets are up and all rules load", "slow")
    def _(note):
        project.compose(["docker-compose.yml"], "--profile", "monitoring", "up", "-d", "--no-build", "prometheus")
        base = f"http://127.0.0.1:{project.ports['PROMETHEUS_PORT']}/api/v1"
        wait_until(
            lambda: [t["health"] for t in get(f"{base}/targets")["activeTargets"]] == ["up"] * 7,
            60,
            "seven targets to be up",
            every=0.2,
        )
        written = len(re.findall(r"- (?:record|alert):", (DOCKER / "monitoring/rules.yml").read_text()))
        wait_until(
            lambda: [r["health"] for g in get(f"{base}/rules")["groups"] for r in g["rules"]] == ["ok"] * written,
            60,
            f"{written} rules to be ok",
            every=0.2,
        )
        note.log(f"7 targets up, {written} rules evaluated")

    @suite.phase(3, "restart: pipeline state survives a restart of every container, also without one coordinator")
    def _(note):
        check_state_across_restarts(project, note)

    @suite.phase(4, "shutdown: one command removes everything")
    def _(note):
        project.down(note, ["docker-compose.yml"], *PROFILES)

    @suite.phase(5, "single worker: window state survives a crash")
    def _(note):
        project.clear()
        files = ["docker-compose.single.yml"]
        project.up(files, {"mosquitto", "coordinator", "worker"})
        check_hardened(project)
        run_tutorial(project, note)
        check_load_output(
            project,
            project.run(
                "docker",
                "run",
                "--rm",
                "--network",
                f"{project.name}_default",
                "--label",
                f"com.docker.compose.project={project.name}",
                f"perun-driver:{os.environ['PERUN_IMAGE_TAG']}",
                "docker/load.py",
                "--coordinators",
                "http://coordinator:9100",
                "--broker",
                "mosquitto",
                "--rate",
                "500",
                "--seconds",
                "3",
            ),
            note,
        )
        note.equal("window sum after the crash", [e["fields"]["sum"] for e in window_across_crash(project)], [15])
        project.down(note, files)

    @suite.phase(6, "API keys from secret files")
    def _(note):
        project.clear()
        files = ["docker-compose.yml", "docker-compose.secrets.yml"]
        keys, worker = project.results / "api-keys.json", project.results / "worker.json"
        listed = [
            {"key": KEYS["admin"], "role": "admin", "name": "me"},
            {"key": KEYS["worker"], "role": "worker", "workers": "worker-*"},
        ]
        for file, content in ((keys, {"keys": listed}), (worker, {"api-key": KEYS["worker"]})):
            file.write_text(json.dumps(content))
            file.chmod(0o644)
        project.environment.update(API_KEYS_FILE=str(keys), WORKER_CONFIG_FILE=str(worker))
        project.up(files, CLUSTER)
        note.equal("status without a key", project.api().get("workers").status, 401)
        wait_until(
            lambda: [w["status"] for w in project.api(key=KEYS["admin"]).get("workers").json["workers"]]
            == ["ready"] * 4,
            20,
            "four workers to authenticate",
        )
        # This worker's command starts with a flag, so the health check must find the role in a later argument.
        container = project.inspect()["worker-1"]["Id"]
        trace = project.run("docker", "exec", container, "sh", "-c", "sh -x /usr/local/bin/perun-healthcheck 2>&1")
        assert "http://127.0.0.1:9000/readyz" in trace, f"the health check did not request /readyz: {trace}"
        shown = json.dumps(project.inspect())
        note.equal("keys exposed by docker inspect", [role for role, key in KEYS.items() if key in shown], [])
        project.down(note, files)

    @suite.phase(7, "an interrupted run cleans up", "slow")
    def _(note):
        other = Project(f"{project.name}-interrupted", project.results)
        environment = {
            **os.environ,
            "PERUN_E2E_PROJECT": other.name,
            "PERUN_E2E_RESULTS": str(project.results / "interrupted"),
        }
        with subprocess.Popen(
            [ROOT / "tests/e2e-compose/run.sh", "--no-build"], env=environment, stdout=subprocess.DEVNULL
        ) as run:
            wait_until(lambda: other.ids("volume", "ls"), 60, "the run to create its first volume", every=0.1)
            run.terminate()
            note.equal("exit status of the interrupted run", run.wait(180), 130)
        note.equal("processes, containers, networks and volumes left", processes_of(other.name) + other.left(), [])

    @suite.phase(8, "site: the state survives a new container and a new folder of rules")
    def _(note):
        project.clear()
        files = ["docker-compose.site.yml"]
        start_site(project)
        note.equal("status without a key", project.api().get("workers").status, 401)
        note.equal("sum at the first start", add_to_sum(project, files, 1), 1)
        container = project.inspect()["site"]["Id"]
        project.run("docker", "exec", container, "sh", "-c", "true &")  # PID 1 inherits this process.
        zombies = "grep -ls '^State:.Z' /proc/[0-9]*/status || true"
        wait_until(lambda: not project.run("docker", "exec", container, "sh", "-c", zombies), 30, "no zombie")
        project.compose(files, "stop", "site")
        note.equal("exit status", project.run("docker", "wait", container), "0\n")
        project.compose_down(files)
        start_site(project)
        note.equal("sum in the new container", add_to_sum(project, files, 10), 11)
        project.down(note, files)

    @suite.phase(9, "cluster: the guides for upgrades and backups keep every result", "slow")
    def _(note):
        check_upgrades(project, note, is_site=False)

    @suite.phase(10, "site: the guides for upgrades and backups keep every result", "slow")
    def _(note):
        check_upgrades(project, note, is_site=True)

    return suite


if __name__ == "__main__":
    sys.exit(build(Project(os.environ["PROJECT"], pathlib.Path(os.environ["RESULTS"]))).run(parse_options()))
