"""A cluster of real processes: a broker, coordinators, workers."""
import os
import pathlib
import shutil
import tempfile

from .broker import LOGINS, START_TIMEOUT_S, Broker, kind, new_broker        # noqa: F401: tests take Broker from here
from .http import Api
from .process import ROOT, Process, free_port, wait_until


LAST_LINES = 40
PATIENT = ["--ping-misses", "50"]        # 5 s of silence
LONG_REIGN = ["--raft-election-ms", "20000"]     # a leader stays until it ends or hands over, however long the machine stands still


def binary():
    """The perun binary under test: PERUN_BINARY, else the release build."""
    return os.path.abspath(os.environ.get("PERUN_BINARY") or ROOT / "build/release/perun")


class Coordinator:
    def __init__(self, cluster, node_id, port, flags):
        self.cluster = cluster
        self.id = node_id
        self.name = f"c{node_id}"
        self.port, self.raft_port = port, port + 1
        self.url = f"http://127.0.0.1:{port}"
        self.flags = flags
        self.prefix = []                 # a command that runs the process, e.g. under a group of its own
        self.data_dir = cluster.folder / f"{self.name}-data"
        self.api = Api(self.url, cluster.key)
        self.process = None

    def start(self, wait=True):
        argv = [*self.prefix, binary(), "coordinator", "--port", self.port, "--raft-node-id", self.id, "--data-dir", self.data_dir]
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
    def __init__(self, cluster, worker_id, home, flags):
        self.cluster = cluster
        self.id = worker_id
        self.home = home
        self.port = free_port()
        self.url = f"http://127.0.0.1:{self.port}"
        self.flags = flags
        self.api = Api(self.url, cluster.key, prefix="/api/v1/pipelines/")
        self.process = None
        self.prefix = []                 # a command that runs the process, e.g. under a group of its own

    def start(self):
        argv = [*self.prefix, binary(), "server", "--port", self.port, "--worker-id", self.id, "--workdir", self.cluster.folder]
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
    """`with Cluster(coordinators=3, workers=4) as cluster:`; everything is up, led and ready inside, and gone afterwards.

    is_patient: nobody is given up for a silence as long as those of a machine that has other things to do. What measures how soon a silence is
    noticed sets it to False."""

    def __init__(self, coordinators=3, workers=4, key=None, broker=True, env=None, coordinator_flags=(), worker_flags=(), homes=None, keep=None,
                 is_patient=True):
        patience = PATIENT if is_patient else []
        self.folder = pathlib.Path(keep or tempfile.mkdtemp(prefix="perun-"))
        self.folder.mkdir(parents=True, exist_ok=True)
        self.is_kept = keep is not None
        self.key = key
        self.env = env
        ports = [free_port(2) for _ in range(coordinators)]
        self.peer_urls = [f"http://127.0.0.1:{port}" for port in ports]
        self.broker = new_broker(self.folder) if broker else None
        self.coordinators = [Coordinator(self, n + 1, ports[n], [*patience, *coordinator_flags]) for n in range(coordinators)]
        homes = homes or [n % coordinators for n in range(workers)]
        self.workers = [Worker(self, f"w{n + 1}", self.coordinators[homes[n]], [*patience, *worker_flags]) for n in range(workers)]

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
        diverged = [line for c in self.coordinators if c.process for line in c.process.lines if " state_diverged " in line]
        assert not diverged, diverged

    def print_last_lines(self):
        """pytest shows them beside a failure: what happens once in a hundred runs must explain itself."""
        for part in self.coordinators + self.workers:
            lines = part.process.lines if part.process else []
            print("", f"the last {LAST_LINES} of {len(lines)} lines of {part.name if part in self.coordinators else part.id}:", *lines[-LAST_LINES:], sep="\n")

    def start(self):
        if self.broker:
            self.broker.start()
        for coordinator in self.coordinators:
            coordinator.start(wait=False)
        for coordinator in self.coordinators:
            wait_until(lambda c=coordinator: c.api.get("/health").status == 200, START_TIMEOUT_S, f"/health of {coordinator.name}")
        self.wait_leader()
        self.wait_voters()
        for worker in self.workers:
            worker.start()
        self.wait_workers_ready()
        for worker in self.workers:      # the coordinator knows it before the worker does
            wait_until(lambda w=worker: w.api.get("/readyz").status == 200, START_TIMEOUT_S, f"/readyz of {worker.id}")
        return self

    def stop(self):
        for part in self.workers + self.coordinators:
            if part.process:
                part.process.stop()
        if self.broker:
            self.broker.stop()
        if not self.is_kept:
            shutil.rmtree(self.folder, ignore_errors=True)

    def alive(self):
        """The coordinators that can answer."""
        return [c for c in self.coordinators if c.process and not c.process.is_frozen and c.process.is_alive()]

    def leader(self, among=None):
        """The coordinator that all living ones, or all of these, name as leader, or None."""
        alive = among or self.alive()
        named = {c.raft()["leader_id"] for c in alive}
        if len(named) != 1 or None in named:
            return None
        leader = self.coordinators[named.pop() - 1]
        return leader if leader in alive else None

    def wait_leader(self, timeout=START_TIMEOUT_S, among=None):
        return wait_until(lambda: self.leader(among), timeout, "one leader named by all")

    def wait_voters(self):
        """A new group takes its members in one after the other: until then it cannot do without the first ones."""
        def all_vote():
            leader = self.leader()
            answer = leader and leader.api.get("members")
            return answer and answer.status == 200 and [m["role"] for m in answer.json["members"]] == ["voter"] * len(self.coordinators)
        wait_until(all_vote, START_TIMEOUT_S, "all coordinators to vote")

    def api(self):
        return self.alive()[0].api

    def events_of(self, kind):
        return [e for e in self.api().get("events?limit=1000").json["events"] if e["kind"] == kind]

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
        """instance name -> (worker id, status), of every group."""
        topology = self.api().get("topology").json
        return {f"{g['group_name']}/{p['name']}": (p["worker_id"], p["status"]) for g in topology["groups"] for p in g["pipelines"]}

    def add_mqtt_connector(self, name="mq", api=None, **params):
        if "url" not in params:
            params = {"host": self.broker.host, "port": str(self.broker.port), **LOGINS.get(kind(), {}), **params}
        spec = {"name": name, "connector_type": "mqtt", "params": params}
        last = []

        def is_taken():                  # a leader that has just changed is no reason to fail: the same again is 200
            last[:] = [(api or self.api()).post("connectors", spec)]
            assert last[0].status in (200, 201, 421, 503), last[0]
            return last[0].status in (200, 201)
        wait_until(is_taken, 30, f"the connector {name} to be taken")
        return last[0]
