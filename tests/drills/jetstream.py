"""A fault campaign for shards on a three-node JetStream cluster: python3 -m tests.drills.jetstream

Keyed event-time windows from 16 partitions are written to PostgreSQL while faults occur one at a time. Every row must
equal both the result computed from the inputs and an undisturbed replay of the stream."""
import argparse
import collections
import concurrent.futures
import contextlib
import itertools
import json
import random
import sys
import threading
import time

from tests.harness.cluster import Cluster, Worker
from tests.harness.nats import PASSWORD, USERS, Client, Server
from tests.harness.postgres import Postgres
from tests.harness.process import fatal_errors, free_port, wait_until

PARTITIONS, WORKERS_MIN, WORKERS_MAX = 16, 2, 8
EPOCH_MS, TICK_MS, WINDOW_MS, TIMEOUT_S = 1_700_000_000_000, 500, 2000, 120
PROGRAM = """stream Totals = Reading.from(log, topic: "p.*.*", start: "earliest", time: at, allowed_lateness: 1s)
    .partition_by([topic(1), topic(2)])
    .window(2s)
    .aggregate(device: topic(2), first_at: min(at), n: count(), total: sum(value))
    .to(db, table: "TABLE")"""


class Campaign(contextlib.ExitStack):
    def __init__(self, options):
        super().__init__()
        self.options, self.random, self.ids = options, random.Random(options.seed), itertools.count(WORKERS_MIN + 1)
        self.windows, self.should_stop, self.is_growing = collections.defaultdict(list), threading.Event(), True

    def start(self):
        self.cluster = self.enter_context(
            Cluster(workers=WORKERS_MIN, broker=False, relaxed_timeouts=self.options.relaxed, keep=self.options.keep)
        )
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
            params = {key: str(value) for key, value in params.items()}
            self.api.post("connectors", {"name": name, "connector_type": kind, "params": params}).require_success()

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
        values = {f"d{n}": random.randrange(1000) for n in range(self.options.devices)}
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
        print(f"{table}: {len(expected)} rows expected, {missing.total()} missing, {surplus.total()} wrong or repeated")
        for label, rows in ("missing", missing), ("wrong or repeated", surplus):
            for row in sorted(rows)[:5]:
                print(f"  {label}: {row}")
        return bool(expected) and found == expected

    # ---- Faults ----

    def placements(self):
        return self.api.get("pipeline-groups/disturbed").json["placements"]

    def settle(self):
        """Waits until every shard has two copies on live workers."""
        alive = {worker.id for worker in self.cluster.workers}

        def is_settled():
            for p in self.placements():
                standby = p["standby"] or {}
                holders = {p["worker_id"], standby.get("worker_id")}
                if p["status"] != "Running" or not standby.get("in_sync") or not holders <= alive:
                    raise ValueError(p)
            return True

        self.cluster.wait_workers_ready(TIMEOUT_S)
        wait_until(is_settled, TIMEOUT_S, "all shards to run with a standby", every=0.2)

    def pick_owner(self):
        return self.cluster.worker(self.random.choice(self.placements())["worker_id"])

    def add_worker(self):
        home, flags = self.random.choice(self.cluster.coordinators), self.cluster.workers[0].flags
        self.cluster.workers.append(Worker(self.cluster, f"w{next(self.ids)}", home, flags).start())

    def kill_worker(self):
        worker = self.pick_owner()
        worker.kill()
        self.cluster.workers.remove(worker)
        self.add_worker()

    def freeze_worker(self):
        """The worker thaws as a deposed owner that the servers have not disconnected."""
        worker = self.pick_owner()
        worker.process.freeze()
        wait_until(lambda: all(p["worker_id"] != worker.id for p in self.placements()), TIMEOUT_S, every=0.2)
        time.sleep(self.random.random())
        worker.process.thaw()

    def kill_server(self):
        def leader_if_current(client):
            group = client.api("STREAM.INFO.p")["cluster"]
            return all(replica["current"] for replica in group["replicas"]) and group["leader"]

        leader = self.call(leader_if_current)
        server = self.random.choices(self.servers, [4 if s.name == leader else 1 for s in self.servers])[0]
        server.process.kill()
        rows = self.count_rows("disturbed") + 2 * self.options.devices
        wait_until(lambda: self.count_rows("disturbed") >= rows, TIMEOUT_S, "rows without the server", every=1)
        server.start()
        self.call(leader_if_current)

    def scale(self):
        count = len(self.cluster.workers)
        self.is_growing = count == WORKERS_MIN or (self.is_growing and count < WORKERS_MAX)
        if self.is_growing:
            self.add_worker()
            self.cluster.wait_workers_ready(TIMEOUT_S)
            wait_until(lambda: self.api.post("rebalance").require_success(), TIMEOUT_S, "the rebalance")
        else:
            worker = self.pick_owner()
            assert worker.process.terminate(TIMEOUT_S) == 0
            self.cluster.workers.remove(worker)

    def disturb(self):
        options, started = self.options, time.monotonic()
        faults = [self.kill_worker] * options.kills + [self.freeze_worker] * options.freezes
        faults += [self.kill_server] * options.server_kills + [self.scale] * options.scalings
        self.random.shuffle(faults)
        for number, fault in enumerate(faults, 1):
            time.sleep(self.random.random())
            fault()
            self.settle()
            elapsed, workers = time.monotonic() - started, len(self.cluster.workers)
            print(f"{elapsed:4.0f} s  {number}/{len(faults)} {fault.__name__}, {workers} workers", flush=True)

    def run(self):
        self.start()
        self.deploy("disturbed")
        self.settle()
        producer = self.enter_context(concurrent.futures.ThreadPoolExecutor()).submit(self.produce)
        try:
            self.disturb()
        finally:
            self.should_stop.set()
        producer.result()
        self.deploy("replayed")
        is_exact = self.compare("replayed") & self.compare("disturbed")
        losses = [c for p in self.placements() for c in p["conditions"] if c["type"].endswith("_lost")]
        print(f"{sum(map(len, self.windows.values()))} events, {len(fatal_errors)} crashes, reported losses: {losses}")
        return is_exact and not losses and not fatal_errors


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    counts = {"kills": 100, "freezes": 30, "server-kills": 6, "scalings": 24, "devices": 200, "seed": 1}
    for name, default in counts.items():
        parser.add_argument(f"--{name}", type=int, default=default, help=f"default: {default}")
    parser.add_argument("--relaxed", action="store_true", help="detect failures slowly, for an overloaded machine")
    parser.add_argument("--keep", metavar="FOLDER", help="keep the logs in this new folder")
    with Campaign(parser.parse_args()) as campaign:
        return 0 if campaign.run() else 1


if __name__ == "__main__":
    sys.exit(main())
