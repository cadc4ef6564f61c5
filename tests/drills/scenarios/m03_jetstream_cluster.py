"""D-M03: Kill and freeze workers, kill servers of a three-node JetStream cluster, and scale, one fault at a time.

Keyed event-time windows from 16 partitions are written to PostgreSQL. Every row must equal both the result computed
from the inputs and an undisturbed replay of the stream."""
import collections
import concurrent.futures
import contextlib
import itertools
import json
import random
import threading
import time

from tests.drills.rig import Rig
from tests.harness.cluster import Worker
from tests.harness.nats import PASSWORD, USERS, Client, Server
from tests.harness.process import fatal_errors, free_port, wait_until

ABOUT = {
    "id": "D-M03",
    "title": "Shards on a JetStream cluster",
    "n": 160,
    "quick": 0,
    "relaxed_timeouts": True,
    "local_only": "needs NATS servers and PostgreSQL",
}
# The number of times that each fault occurs in a full run.
FAULTS = {"kill_worker": 100, "freeze_worker": 30, "kill_server": 6, "scale": 24}
DEVICES = 200
PARTITIONS, WORKERS_MIN, WORKERS_MAX = 16, 2, 8
EPOCH_MS, TICK_MS, WINDOW_MS, TIMEOUT_S = 1_700_000_000_000, 500, 2000, 120
PROGRAM = """stream Totals = Reading.from(log, topic: "p.*.*", start: "earliest", time: at, allowed_lateness: 1s, idle: null)
    .partition_by([topic(1), topic(2)])
    .window(2s)
    .aggregate(device: topic(2), first_at: min(at), n: count(), total: sum(value))
    .to(db, table: "TABLE")"""


class ShardsRig(Rig):
    def __init__(self, drill):
        super().__init__(drill, workers=WORKERS_MIN, broker=False)
        self.ids = itertools.count(WORKERS_MIN + 1)
        self.windows, self.should_stop, self.is_growing = collections.defaultdict(list), threading.Event(), True

    def start_load(self):
        from tests.harness.postgres import Postgres  # The other drills must not require psycopg2.

        self.api, self.database = self.cluster.api(), self.enter_context(Postgres())
        self.servers, ports = [], [free_port() for _ in range(3)]
        routes = json.dumps([f"nats://127.0.0.1:{port}" for port in ports])
        mapping = 'mappings { "in.*": "p.{{partition(%d,1)}}.{{wildcard(1)}}" }' % PARTITIONS
        for n, port in enumerate(ports):
            settings = f"{USERS}\n{mapping}\ncluster {{ name: c, listen: 127.0.0.1:{port}, routes: {routes} }}"
            self.servers.append(Server(self.cluster.folder, f"nats{n}", settings).start())
            self.callback(self.servers[-1].stop)
        self.call(lambda client: client.api("STREAM.CREATE.p", name="p", subjects=["p.>"], num_replicas=3))
        addresses = ",".join(f"127.0.0.1:{server.port}" for server in self.servers)
        log = {"servers": addresses, "username": "perun", "password": PASSWORD}
        for name, kind, params in ("log", "nats", log), ("db", "postgres", self.database.params()):
            self.cluster.add_connector(name, kind, {key: str(value) for key, value in params.items()})
        self.deploy("disturbed")
        self.settle()
        self.producer = self.enter_context(concurrent.futures.ThreadPoolExecutor()).submit(self.produce)
        self.callback(self.should_stop.set)

    def call(self, request):
        """Repeats a request on random servers until its result is true."""

        def attempt():
            with Client(random.choice(self.servers).port, timeout=3) as client:
                return request(client)

        return wait_until(attempt, TIMEOUT_S, "JetStream", every=0.2)

    def deploy(self, name):
        self.database.sql(f"CREATE TABLE {name} (device text, first_at bigint, n bigint, total bigint)")
        shards = [f"p.{n}.*" for n in range(PARTITIONS)]
        spec = {"name": name, "pipelines": [{"name": "p", "source": PROGRAM.replace("TABLE", name), "shards": shards}]}
        self.api.post("pipeline-groups?wait=0", spec).require_success()

    # ---- Inputs and results ----

    def publish(self, at):
        values = {f"d{n}": random.randrange(1000) for n in range(DEVICES)}
        messages = [
            (f"in.{device}", json.dumps({"at": at, "value": value}).encode(), {"Nats-Msg-Id": f"{device}-{at}"})
            for device, value in values.items()
        ]
        self.call(lambda client: client.request_all(messages))
        return values

    def produce(self):
        at = EPOCH_MS
        while not self.should_stop.wait(TICK_MS / 1000):
            for device, value in self.publish(at).items():
                self.windows[device, at - at % WINDOW_MS].append(value)
            at += TICK_MS
        self.publish(at + 10 * WINDOW_MS)  # Closes the last windows.

    def count_rows(self, table):
        return self.database.sql(f"SELECT count(DISTINCT (device, first_at)) FROM {table}")[0][0]

    def compare(self, table):
        expected = collections.Counter((*key, len(values), sum(values)) for key, values in self.windows.items())
        with contextlib.suppress(AssertionError):
            wait_until(lambda: self.count_rows(table) >= len(expected), TIMEOUT_S, "all rows", every=1)
        found = collections.Counter(self.database.sql(f"SELECT * FROM {table}"))
        missing, surplus = expected - found, found - expected
        self.drill.gate(f"{table}: rows expected", len(expected), 1, "", is_exact=True, is_minimum=True)
        for label, rows in ("missing", missing), ("wrong or repeated", surplus):
            self.drill.gate(f"{table}: rows {label}", rows.total(), 0, "", n=len(expected), is_exact=True)
            if rows:
                self.drill.note(f"{table}, {label}: {sorted(rows)[:5]}")

    # ---- Faults ----

    def placements(self):
        return list(self.cluster.placements_of("disturbed").values())

    def settle(self):
        self.cluster.wait_workers_ready(TIMEOUT_S)
        self.cluster.wait_standbys("disturbed", TIMEOUT_S)

    def pick_owner(self):
        return self.cluster.worker(self.random.choice(self.placements())["worker_id"])

    def add_worker(self):
        home, flags = self.random.choice(self.cluster.coordinators), self.cluster.workers[0].flags
        self.cluster.workers.append(Worker(self.cluster, f"w{next(self.ids)}", home, flags).start())

    def kill_worker(self):
        worker = self.pick_owner()
        self.kill(worker)
        self.cluster.workers.remove(worker)
        self.add_worker()

    def freeze_worker(self):
        """The worker thaws as a deposed owner that the servers have not disconnected."""
        worker = self.pick_owner()
        self.freeze(worker)
        wait_until(lambda: all(p["worker_id"] != worker.id for p in self.placements()), TIMEOUT_S, every=0.2)
        time.sleep(self.random.random())
        self.thaw(worker)

    def kill_server(self):
        def leader_if_current(client):
            group = client.api("STREAM.INFO.p")["cluster"]
            return all(replica["current"] for replica in group["replicas"]) and group["leader"]

        leader = self.call(leader_if_current)
        server = self.random.choices(self.servers, [4 if s.name == leader else 1 for s in self.servers])[0]
        server.process.kill()
        self.drill.confirm_fault("server SIGKILL", not server.process.is_alive())
        rows = self.count_rows("disturbed") + 2 * DEVICES
        wait_until(lambda: self.count_rows("disturbed") >= rows, TIMEOUT_S, "rows without the server", every=1)
        server.start()
        self.call(leader_if_current)

    def scale(self):
        count = len(self.cluster.workers)
        self.is_growing = count == WORKERS_MIN or (self.is_growing and count < WORKERS_MAX)
        if self.is_growing:
            self.add_worker()
            self.cluster.wait_workers_ready(TIMEOUT_S)
            self.drill.confirm_fault("rebalance", self.cluster.post("rebalance", None).status == 200)
        else:
            worker = self.pick_owner()
            self.drill.confirm_fault("SIGTERM", worker.process.terminate(TIMEOUT_S) == 0)
            self.cluster.workers.remove(worker)


def run(drill):
    with ShardsRig(drill) as rig:
        faults = [name for name, count in FAULTS.items() if name in (drill.only or FAULTS) for _ in range(count)]
        assert faults, f"unknown faults {drill.only}; choose from {', '.join(FAULTS)}"
        rig.random.shuffle(faults)
        for _, name in zip(drill.repeat(), itertools.cycle(faults)):
            time.sleep(rig.random.random())
            getattr(rig, name)()
            rig.settle()
            drill.log(f"{name}, {len(rig.cluster.workers)} workers")
        rig.should_stop.set()
        rig.producer.result()
        rig.deploy("replayed")
        rig.compare("replayed")
        rig.compare("disturbed")
        losses = [c for p in rig.placements() for c in p["conditions"] if c["type"].endswith("_lost")]
    drill.figure("inputs", sum(map(len, rig.windows.values())), "")
    drill.gate("reported losses", len(losses), 0, "", is_exact=True)
    drill.gate("broken invariants and sanitizer reports", len(fatal_errors), 0, "", is_exact=True)
    if losses:
        drill.note(str(losses))
