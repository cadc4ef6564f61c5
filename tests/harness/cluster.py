"""Runs a test cluster of local processes, consisting of a broker, coordinators and workers."""
import os
import pathlib
import shutil
import ssl
import tempfile

from .broker import LOGINS, START_TIMEOUT_S, Broker, kind, new_broker  # noqa: F401 (Broker is re-exported)
from .http import Api
from .process import ROOT, Process, free_port, wait_until


LAST_LINES = 40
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


class Coordinator:
    def __init__(self, cluster, node_id, port, flags):
        self.cluster = cluster
        self.id = node_id
        self.name = f"c{node_id}"
        self.port, self.raft_port = port, port + 1
        self.url = cluster.url_of(port)
        self.flags = flags
        self.prefix = []  # Optional wrapper command, for example to run the process under a different group id.
        self.data_dir = cluster.folder / f"{self.name}-data"
        self.api = Api(self.url, cluster.key, tls=cluster.tls)
        self.process = None

    def start(self, wait=True):
        argv = [
            *self.prefix,
            binary(),
            "coordinator",
            "--port",
            self.port,
            "--raft-node-id",
            self.id,
            "--data-dir",
            self.data_dir,
        ]
        if len(self.cluster.peer_urls) > 1 and not {"--join", "--raft-join"} & set(self.flags):
            argv += ["--raft-peers", ",".join(self.cluster.peer_urls)]
        if self.cluster.key:
            argv += ["--api-key", self.cluster.key]
        lines = self.process.lines if self.process else []
        self.process = Process(self.name, argv + self.flags, self.cluster.folder, env=self.cluster.env)
        self.process.lines = lines
        self.process.start()
        if wait:
            wait_until(lambda: self.api.get("/health").status == 200, START_TIMEOUT_S, f"/health of {self.name}")
        return self

    def kill(self):
        self.process.kill()

    def raft(self):
        return self.api.get("raft").json


class Worker:
    def __init__(self, cluster, worker_id, home, flags, port=None):
        self.cluster = cluster
        self.id = worker_id
        self.home = home
        self.port = port or free_port()
        self.url = cluster.url_of(self.port)
        self.flags = flags
        self.api = Api(self.url, cluster.key, prefix="/api/v1/pipelines/", tls=cluster.tls)
        self.process = None
        self.prefix = []  # Optional wrapper command, for example to run the process under a different group id.

    def start(self):
        argv = [
            *self.prefix,
            binary(),
            "worker",
            "--port",
            self.port,
            "--worker-id",
            self.id,
            "--workdir",
            self.cluster.folder,
        ]
        if self.home is not None:
            argv += ["--coordinator", self.home.url]
        if self.cluster.key:
            argv += ["--api-key", self.cluster.key]
        lines = self.process.lines if self.process else []
        self.process = Process(self.id, argv + self.flags, self.cluster.folder, env=self.cluster.env)
        self.process.lines = lines
        self.process.start()
        return self

    def kill(self):
        self.process.kill()


class Cluster:
    """Context manager that starts a cluster, waits for a leader and ready workers, and stops everything on exit.

    By default, failure detection is slowed down so that a stall on a busy machine does not trigger a failover. Tests
    that measure the detection time must pass relaxed_timeouts=False.

    `certificates` enables mTLS. It is a folder with ca.crt, server.crt, server.key, client.crt and client.key."""

    def __init__(
        self,
        coordinators=3,
        workers=4,
        key=None,
        broker=True,
        env=None,
        coordinator_flags=(),
        worker_flags=(),
        homes=None,
        keep=None,
        relaxed_timeouts=True,
        certificates=None,
    ):
        flags = [*RELAXED_PINGS] if relaxed_timeouts else []
        self.tls = None
        if certificates:
            self.tls = ssl.create_default_context(cafile=certificates / "ca.crt")
            self.tls.load_cert_chain(certificates / "client.crt", certificates / "client.key")
            flags += [word for flag, file in TLS_FILES.items() for word in (flag, certificates / file)]
        self.folder = pathlib.Path(keep or tempfile.mkdtemp(prefix="perun-"))
        self.folder.mkdir(parents=True, exist_ok=True)
        self.keep_files = keep is not None
        self.key = key
        self.env = env
        ports = [free_port(2) for _ in range(coordinators)]
        self.peer_urls = [self.url_of(port) for port in ports]
        self.broker = new_broker(self.folder) if broker else None
        self.coordinators = [
            Coordinator(self, n + 1, ports[n], [*flags, *coordinator_flags]) for n in range(coordinators)
        ]
        homes = homes or [n % coordinators for n in range(workers)]
        self.workers = [
            Worker(self, f"w{n + 1}", self.coordinators[homes[n]], [*flags, *worker_flags]) for n in range(workers)
        ]

    def url_of(self, port):
        return f"{'https' if self.tls else 'http'}://127.0.0.1:{port}"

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
        diverged = [
            line for c in self.coordinators if c.process for line in c.process.lines if " state_diverged " in line
        ]
        assert not diverged, diverged

    def print_last_lines(self):
        """Prints the end of each node's log. pytest includes it in the failure report, which helps to debug rare
        failures."""
        for node in self.coordinators + self.workers:
            lines = node.process.lines if node.process else []
            print(
                "",
                f"the last {LAST_LINES} of {len(lines)} lines of {node.name if node in self.coordinators else node.id}:",
                *lines[-LAST_LINES:],
                sep="\n",
            )

    def start(self):
        if self.broker:
            self.broker.start()
        for coordinator in self.coordinators:
            coordinator.start(wait=False)
        for coordinator in self.coordinators:
            wait_until(
                lambda c=coordinator: c.api.get("/health").status == 200,
                START_TIMEOUT_S,
                f"/health of {coordinator.name}",
            )
        self.wait_leader()
        self.wait_voters()
        for worker in self.workers:
            worker.start()
        self.wait_workers_ready()
        for worker in self.workers:  # The coordinator marks a worker ready before the worker itself reports readiness.
            wait_until(lambda w=worker: w.api.get("/readyz").status == 200, START_TIMEOUT_S, f"/readyz of {worker.id}")
        return self

    def stop(self):
        for node in self.workers + self.coordinators:
            if node.process:
                node.process.stop()
        if self.broker:
            self.broker.stop()
        if not self.keep_files:
            shutil.rmtree(self.folder, ignore_errors=True)

    def alive(self):
        """Returns the coordinators that are running and not frozen."""
        return [c for c in self.coordinators if c.process and not c.process.is_frozen and c.process.is_alive()]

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
        return self.alive()[0].api

    def events_of(self, kind):
        return [e for e in self.api().get("events?limit=1000").json["events"] if e["kind"] == kind]

    def wait_events(self, kind, count=1):
        """Returns the events of a kind once there are at least `count`. Outputs can arrive before the events."""
        wait_until(lambda: len(self.events_of(kind)) >= count, 30, f"{count} {kind} events")
        return self.events_of(kind)

    def worker(self, worker_id):
        return next(w for w in self.workers if w.id == worker_id)

    def worker_states(self):
        return {w["id"]: w["status"] for w in self.api().get("workers?limit=1000").json["workers"]}

    def wait_workers_ready(self, timeout=START_TIMEOUT_S):
        ids = {w.id for w in self.workers if w.process and w.process.is_alive()}

        def all_ready():
            states = self.worker_states()
            return all(states.get(i) == "ready" for i in ids)

        return wait_until(all_ready, timeout, f"workers {sorted(ids)} to be ready")

    def placements(self):
        """Returns a map from "group/pipeline" to (worker id, status) for all pipelines."""
        topology = self.api().get("topology").json
        return {
            f"{g['group_name']}/{p['name']}": (p["worker_id"], p["status"])
            for g in topology["groups"]
            for p in g["pipelines"]
        }

    def add_mqtt_connector(self, name="mq", api=None, **params):
        if "url" not in params:
            params = {"host": self.broker.host, "port": str(self.broker.port), **LOGINS.get(kind(), {}), **params}
        spec = {"name": name, "connector_type": "mqtt", "params": params}
        last = []

        def try_create():  # Retry during a leader change. Repeating the request is safe and returns 200.
            last[:] = [(api or self.api()).post("connectors", spec)]
            assert last[0].status in (200, 201, 421, 503), last[0]
            return last[0].status in (200, 201)

        wait_until(try_create, 30, f"connector {name} to be created")
        return last[0]
