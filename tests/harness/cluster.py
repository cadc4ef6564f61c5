"""The test cluster, which consists of a broker, coordinators and workers.

A backend decides where the nodes run: `Processes` in this file, or `Containers` in compose.py."""
import os
import pathlib
import shutil
import subprocess
import tempfile

from . import wall
from .broker import LOGINS, START_TIMEOUT_S, Broker, kind, new_broker  # noqa: F401 (Broker is re-exported)
from .certificates import client_context
from .http import Api
from .process import ROOT, Process, Skip, free_port, wait_until

LAST_LINES = 40
running_clusters = []
RELAXED_PINGS = ["--ping-misses", "50"]  # Close a worker connection only after 5 s without a message.
# Prevents spurious elections on a busy machine. The leader changes only if it exits or transfers leadership.
STABLE_LEADER = ["--raft-election-ms", "20000"]
TLS_FILES = {
    "--tls-ca-cert": "ca.crt",
    "--tls-cert": "server.crt",
    "--tls-key": "server.key",
    "--tls-client-cert": "client.crt",
    "--tls-client-key": "client.key",
}


def binary():
    """Returns the path of the perun binary under test, which is PERUN_BINARY or the release build."""
    return os.path.abspath(os.environ.get("PERUN_BINARY") or ROOT / "build/release/perun")


def binary_with_version(folder, number):
    """Returns a copy of the binary that reports another version of the same length. Patching it needs no compiler."""
    own, path = subprocess.check_output([binary(), "--version"]).split()[1], folder / f"perun-{number}"
    assert len(own) == len(number)
    path.write_bytes(pathlib.Path(binary()).read_bytes().replace(own + b"\0", number.encode() + b"\0"))
    path.chmod(0o755)
    return str(path)


def pipeline_specs(pipelines):
    """Converts a map from pipeline names to programs, or to dicts of fields, into the list in a group spec."""
    return [{"name": name, **({"source": p} if isinstance(p, str) else p)} for name, p in pipelines.items()]


class Processes:
    """The backend that runs each node as a local process on the loopback interface."""

    is_local = True

    def name_of(self, role, number):
        return f"{role[0]}{number}"

    def host_of(self, _name):
        return "127.0.0.1"

    def new_port(self, role):
        return free_port(2 if role == "coordinator" else 1)

    def home_of(self, number, coordinators):
        """Returns the coordinator to which the worker with this number connects first."""
        return coordinators[(number - 1) % len(coordinators)]

    def new_process(self, node):
        return Process(node.name, node.argv(), node.cluster.folder, env=node.cluster.env)

    def new_broker(self, folder):
        return new_broker(folder)

    def prepare(self):
        """Does nothing, because each cluster has its own folder."""

    def can_partition_network(self):
        return wall.has_namespaces()

    def new_wall(self, cluster):
        return wall.Wall(cluster)


class Node:
    """A coordinator or worker. `process` is its latest run, and has methods to signal, freeze and thaw it."""

    def __init__(self, cluster, node_id, port, flags, api_prefix):
        self.cluster, self.id, self.port, self.flags = cluster, node_id, port, flags
        self.url = f"{'https' if cluster.tls else 'http'}://{cluster.backend.host_of(self.name)}:{port}"
        self.api = Api(self.url, cluster.key, api_prefix, cluster.tls)
        self.prefix = []  # Optional wrapper command, for example to run the process under a different group id.
        self.binary = binary()
        self.process = None

    def argv(self):
        key = ["--api-key", self.cluster.key] if self.cluster.key else []
        return [*self.prefix, self.binary, self.role, "--port", self.port, *self.role_flags(), *key, *self.flags]

    def start(self):
        """Starts a new process. Its `lines` begin with the output of the earlier ones."""
        lines = self.process.lines if self.process else []
        self.process = self.cluster.backend.new_process(self)
        self.process.lines = lines
        self.process.start()
        return self

    def kill(self):
        self.process.kill()

    def is_alive(self):
        return self.process is not None and self.process.is_alive()

    def wait_responding(self, path, timeout=START_TIMEOUT_S):
        wait_until(lambda: self.api.get(path).status == 200, timeout, f"{path} of {self.name}")

    def health(self):
        return self.api.get("/health").json

    def metric(self, name, **labels):
        """Returns the sum of the metric's series that have these labels."""
        return sum(
            float(line.rsplit(" ", 1)[1])
            for line in self.api.get("/metrics").body.decode().splitlines()
            if line.startswith((name + "{", name + " ")) and all(f'{k}="{v}"' in line for k, v in labels.items())
        )


class Coordinator(Node):
    role = "coordinator"

    def __init__(self, cluster, node_id, port, flags):
        self.name = cluster.backend.name_of(self.role, node_id)
        super().__init__(cluster, node_id, port, flags, "/api/v1/cluster/")
        self.raft_port = port + 1
        self.is_stalled = False  # A test sets this to exclude the coordinator from Cluster.alive().
        self.data_dir = cluster.folder / f"{self.name}-data"

    def role_flags(self):
        flags = ["--raft-node-id", self.id, "--data-dir", self.data_dir]
        if len(self.cluster.peer_urls) > 1 and not {"--join", "--raft-join"} & set(self.flags):
            flags += ["--raft-peers", ",".join(self.cluster.peer_urls)]
        return flags

    def start(self, wait=True):
        super().start()
        if wait:
            self.wait_responding("/health")
        return self

    def raft(self):
        return self.api.get("raft").json

    def raft_metrics(self):
        return self.api.get("/raft/metrics").json


class Worker(Node):
    role = "worker"

    def __init__(self, cluster, worker_id, home, flags, port=None):
        super().__init__(cluster, worker_id, port or cluster.backend.new_port(self.role), flags, "/api/v1/pipelines/")
        self.home = home

    @property
    def name(self):
        return self.id

    def role_flags(self):
        home = [] if self.home is None else ["--coordinator", self.home.url]  # Otherwise `flags` lists them.
        return ["--worker-id", self.id, "--workdir", self.cluster.folder, *home]


class Cluster:
    """Context manager that starts a cluster, waits for a leader and ready workers, and stops everything on exit.

    By default, failure detection is slowed down so that a stall on a busy machine does not trigger a failover. Tests
    that measure the detection time must pass relaxed_timeouts=False.

    `certificates` enables mTLS. It is a folder with ca.crt, server.crt, server.key, client.crt and client.key.
    `broker_extra` contains further lines for mosquitto.conf. Methods with an `api` parameter send their requests to
    that coordinator, or by default to the first one that is running."""

    def __init__(
        self,
        coordinators=3,
        workers=4,
        key=None,
        broker=True,
        env=None,
        coordinator_flags=(),
        worker_flags=(),
        keep=None,
        relaxed_timeouts=True,
        certificates=None,
        broker_extra="",
        backend=Processes(),
    ):
        if not backend.is_local and any([key, env, coordinator_flags, worker_flags, certificates, broker_extra]):
            raise Skip("the Compose file fixes the settings of the containers")
        self.backend = backend
        flags = [*RELAXED_PINGS] if relaxed_timeouts else []
        self.tls = client_context(certificates, certificates) if certificates else None
        if certificates:
            flags += [word for flag, file in TLS_FILES.items() for word in (flag, certificates / file)]
        self.folder = pathlib.Path(keep or tempfile.mkdtemp(prefix="perun-"))
        self.folder.mkdir(parents=True, exist_ok=True)
        self.keep_files = keep is not None
        self.key = key
        self.env = env
        self.wall = None
        self.broker = backend.new_broker(self.folder) if broker else None
        if broker_extra:
            with open(self.broker.config, "a", encoding="utf-8") as file:
                file.write(broker_extra)
        self.coordinators = [
            Coordinator(self, n, backend.new_port("coordinator"), [*flags, *coordinator_flags])
            for n in range(1, coordinators + 1)
        ]
        self.peer_urls = [c.url for c in self.coordinators]
        self.workers = [
            Worker(self, backend.name_of("worker", n), backend.home_of(n, self.coordinators), [*flags, *worker_flags])
            for n in range(1, workers + 1)
        ]

    def add_wall(self):
        """Returns the firewall that partitions this cluster. Local nodes must not have started yet."""
        if not self.backend.can_partition_network():
            raise Skip(wall.NO_NAMESPACES)
        self.wall = self.backend.new_wall(self)
        return self.wall

    # ---- Lifecycle ----

    def __enter__(self):
        try:
            return self.start()
        except BaseException:
            self.stop()
            raise

    def __exit__(self, failure, *_):
        if failure is not None:
            self.print_last_lines()
        self.stop()
        self.check_logs()

    def check_logs(self):
        diverged = [
            line for c in self.coordinators if c.process for line in c.process.lines if " state_diverged " in line
        ]
        assert not diverged, diverged

    def print_last_lines(self):
        """Prints the end of each node's log. pytest includes it in the failure report, which helps to debug rare
        failures."""
        for node in self.nodes():
            lines = node.process.lines if node.process else []
            print(
                "",
                f"the last {LAST_LINES} of {len(lines)} lines of {node.name}:",
                *lines[-LAST_LINES:],
                sep="\n",
            )

    def start(self):
        running_clusters.append(self)
        self.backend.prepare()
        if self.broker:
            self.broker.start()
        for coordinator in self.coordinators:
            coordinator.start(wait=False)
        for coordinator in self.coordinators:
            coordinator.wait_responding("/health")
        self.wait_leader()
        self.wait_voters()
        for worker in self.workers:
            worker.start()
        self.wait_workers_ready()
        for worker in self.workers:  # The coordinator marks a worker ready before the worker itself reports readiness.
            worker.wait_responding("/readyz")
        return self

    def stop(self):
        if self in running_clusters:
            running_clusters.remove(self)
        for node in self.workers + self.coordinators:
            if node.process:
                node.process.stop()
        if self.broker:
            self.broker.stop()
        if self.wall:
            self.wall.heal()
        if not self.keep_files:
            shutil.rmtree(self.folder, ignore_errors=True)

    # ---- Nodes ----

    def nodes(self):
        return self.coordinators + self.workers

    def alive(self):
        """Returns the coordinators that are running, and neither frozen nor stalled."""
        return [c for c in self.coordinators if c.is_alive() and not c.process.is_frozen and not c.is_stalled]

    def leader(self, among=None):
        """Returns the leader if all coordinators in `among` (default: all running ones) agree on it, otherwise None."""
        alive = among or self.alive()
        leader_ids = {c.raft()["leader_id"] for c in alive}
        if len(leader_ids) != 1 or None in leader_ids:
            return None
        leader = self.coordinators[leader_ids.pop() - 1]
        return leader if leader in alive else None

    def wait_leader(self, timeout=START_TIMEOUT_S, among=None):
        return wait_until(lambda: self.leader(among), timeout, "all coordinators to agree on a leader")

    def followers(self):
        leader = self.wait_leader()
        return [c for c in self.alive() if c is not leader]

    def wait_voters(self):
        """Waits until all coordinators are voters. A new Raft cluster adds its members one at a time, and may not
        survive a failure before then."""

        def all_vote():
            leader = self.leader()
            response = leader and leader.api.get("members")
            return (
                response
                and response.status == 200
                and [m["role"] for m in response.json["members"]] == ["voter"] * len(self.coordinators)
            )

        wait_until(all_vote, START_TIMEOUT_S, "all coordinators to become voters")

    def api(self):
        if not (alive := self.alive()):
            raise ConnectionError("no coordinator is running")
        return alive[0].api

    def worker(self, worker_id):
        return next(w for w in self.workers if w.id == worker_id)

    def worker_states(self, api=None):
        return {w["id"]: w["status"] for w in (api or self.api()).get("workers?limit=1000").json["workers"]}

    def wait_status(self, worker, status, api=None):
        wait_until(lambda: self.worker_states(api)[worker.id] == status, START_TIMEOUT_S, f"{worker.id} to be {status}")

    def wait_workers_ready(self, timeout=START_TIMEOUT_S, api=None):
        ids = {w.id for w in self.workers if w.is_alive()}

        def all_ready():
            states = self.worker_states(api)
            return all(states.get(i) == "ready" for i in ids)

        return wait_until(all_ready, timeout, f"workers {sorted(ids)} to be ready")

    def wait_recovered(self, timeout=START_TIMEOUT_S):
        """Waits until there is a leader and the running workers are ready.

        A coordinator shows a killed worker as "ready" until it has applied the log entry for the loss. The workers are
        therefore asked first, and a strong read ensures that the coordinator has caught up."""
        self.wait_leader(timeout)
        for worker in self.workers:
            if worker.is_alive():
                worker.wait_responding("/readyz", timeout)
        wait_until(lambda: self.api().get("workers?consistency=strong").require_success(), timeout, "a strong read")
        self.wait_workers_ready(timeout)

    # ---- Pipelines ----

    def post(self, path, body, api=None, **options):
        """Sends a request that is safe to repeat, and repeats it during a leader change."""

        def attempt():
            response = (api or self.api()).post(path, body, **options)
            if response.status in (421, 503):
                raise ValueError(response)
            return response

        return wait_until(attempt, START_TIMEOUT_S, f"a response to POST {path}")

    def add_connector(self, name, connector_type, params, api=None):
        response = self.post("connectors", {"name": name, "connector_type": connector_type, "params": params}, api)
        assert response.status in (200, 201), response
        return response

    def add_mqtt_connector(self, name="mq", api=None, **params):
        if "url" not in params:
            params = {"host": self.broker.host, "port": str(self.broker.port), **LOGINS.get(kind(), {}), **params}
        return self.add_connector(name, "mqtt", params, api)

    def deploy(self, group, pipelines, api=None, **settings):
        """Creates a group, waits until it runs, and returns the response. `pipelines` maps each pipeline name to a
        program or to a dict of fields."""
        specs = pipeline_specs(pipelines)
        response = self.post("pipeline-groups?wait=9", {"name": group, "pipelines": specs, **settings}, api)
        assert response.status in (200, 201) and response.json["status"] == "running", response
        return response

    def placements(self, api=None, fields=("worker_id", "status")):
        """Returns a map from "group/pipeline" to a tuple of these fields, for all pipelines."""
        groups = (api or self.api()).get("topology").json["groups"]
        return {f"{g['group_name']}/{p['name']}": tuple(p[f] for f in fields) for g in groups for p in g["pipelines"]}

    def placements_of(self, group):
        """Returns a map from pipeline name to the complete placement, for one group."""
        return {p["pipeline_name"]: p for p in self.api().get(f"pipeline-groups/{group}").json["placements"]}

    def are_running(self, names=None, api=None):
        """Returns True if these pipelines are running. By default, there must be pipelines and all must be running."""
        placements = self.placements(api)
        return bool(placements) and all(placements[n][0] and placements[n][1] == "Running" for n in names or placements)

    def wait_running(self, names=None, api=None, timeout=START_TIMEOUT_S):
        wait_until(lambda: self.are_running(names, api), timeout, "the pipelines to run", every=0.01)

    def wait_migrations(self, timeout=START_TIMEOUT_S):
        wait_until(lambda: not self.api().get("migrations?active=true").json["migrations"], timeout, "all migrations")

    def wait_standbys(self, group, timeout=START_TIMEOUT_S):
        """Waits until every pipeline of the group runs and has a standby in sync, both on running workers."""
        alive = {w.id for w in self.workers if w.is_alive()}

        def are_in_sync():
            for p in self.placements_of(group).values():
                standby = p["standby"] or {}
                holders = {p["worker_id"], standby.get("worker_id")}
                if p["status"] != "Running" or not standby.get("in_sync") or not holders <= alive:
                    raise ValueError(p)
            return True

        wait_until(are_in_sync, timeout, f"a standby in sync for each pipeline of {group}")

    def events_of(self, kind):
        return [e for e in self.api().get("events?limit=1000").json["events"] if e["kind"] == kind]

    def wait_events(self, kind, count=1):
        """Returns the events of a kind once there are at least `count`. Outputs can arrive before the events."""
        wait_until(lambda: len(self.events_of(kind)) >= count, 30, f"{count} {kind} events")
        return self.events_of(kind)
