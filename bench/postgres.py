"""Compares the exactly-once PostgreSQL sink with plain INSERT and COPY of the same rows, in alternating rounds."""
import io
import json
import pathlib
import socket
import statistics
import threading
import time

from tests.harness.broker import Bridge
from tests.harness.cluster import Cluster
from tests.harness.postgres import Postgres
from tests.harness.sink_scene import SinkScene

ROUND_TRIP_S = 0.02
READY_FOR_QUERY = b"Z\0\0\0\5I"


def rows(count):
    return [{"dev": f"d{seq % 100}", "seq": seq, "v": seq / 8} for seq in range(count)]


class Writers:
    """The three ways to write a batch. Each passes through a proxy that delays responses and counts inserted rows."""

    def __init__(self, scene, db):
        self.scene, self.db = scene, db
        self.delay_s, self.inserted, self.changed = 0, 0, threading.Condition()
        bridge = Bridge(db.port).open()
        bridge.from_target = self.on_response
        scene.callback(bridge.cut)
        db.sql("CREATE TABLE t (dev text, seq bigint, v float8)")
        scene.put_connector("db", "postgres", db.params(port=bridge.port))
        scene.deploy('.to(db, table: "t")')
        scene.wait_in_sync()
        self.cursor = db.connect(bridge.port).cursor()
        # Like libpq and the server, the proxy must not hold back the end of a request until an ACK arrives.
        for end in (end for pair in bridge.pairs for end in pair):
            end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def on_response(self, data):
        if data.endswith(READY_FOR_QUERY):
            time.sleep(self.delay_s)
        if b"INSERT 0 " in data:  # The last statement of a transaction inserts the rows.
            with self.changed:
                self.inserted += int(data.rpartition(b"INSERT 0 ")[2].partition(b"\0")[0])
                self.changed.notify()
        return data

    def perun(self, batch, times):
        """Sends all batches at once if there is a delay. Otherwise each batch gets its own transaction."""
        payload, expected = json.dumps(batch, separators=",:"), self.inserted
        for left in reversed(range(times)):
            self.scene.publish(payload)
            expected += len(batch)
            with self.changed:
                while self.inserted < expected and not (left and self.delay_s):
                    assert self.changed.wait(60), "the sink stopped"

    def insert(self, batch, times):
        payload = json.dumps(batch, separators=",:")
        for _ in range(times):
            self.cursor.execute("INSERT INTO t SELECT * FROM json_populate_recordset(NULL::t, %s)", [payload])

    def copy(self, batch, times):
        lines = "".join("\t".join(map(str, row.values())) + "\n" for row in batch)
        for _ in range(times):
            self.cursor.copy_from(io.StringIO(lines), "t")

    def server_cpu_s(self):
        backends = self.db.admin("SELECT pid FROM pg_stat_activity WHERE usename = 'perun'")
        return sum(int(pathlib.Path(f"/proc/{pid}/schedstat").read_text().split()[0]) for pid, in backends) / 1e9

    def per_row(self, clock, write, size, times):
        self.db.sql("TRUNCATE t")
        batch, before = rows(size), clock()
        write(batch, times)
        spent = clock() - before
        assert self.db.sql("SELECT count(*) FROM t") == [(size * times,)]
        return spent / (size * times)


def measure(writers, times):
    writers.delay_s = 0
    ways = (writers.perun, writers.insert, writers.copy)
    cpu, insert_cpu, copy_cpu = (writers.per_row(writers.server_cpu_s, way, 1000, times) for way in ways)
    writers.delay_s = ROUND_TRIP_S
    seconds, insert_seconds = (writers.per_row(time.monotonic, way, 5000, times) for way in ways[:2])
    return cpu * 1e6, cpu / insert_cpu, cpu / copy_cpu, 1 / seconds, insert_seconds / seconds


def run(is_quick):
    with Postgres(["autovacuum=off"]) as db, Cluster(coordinators=1, workers=2) as cluster:
        cluster.add_mqtt_connector()
        with SinkScene(cluster) as scene:
            writers = Writers(scene, db)
            rounds = [measure(writers, 20 if is_quick else 100) for _ in range(1 if is_quick else 5)]
    figures = [
        {"name": "server CPU per row, batches of 1,000", "unit": "us"},
        {"name": "server CPU relative to INSERT", "unit": "ratio", "gate": 1.4},
        {"name": "server CPU relative to COPY", "unit": "ratio", "gate": 3},
        {"name": "throughput at 20 ms", "unit": "rows/s"},
        {"name": "throughput at 20 ms relative to INSERT", "unit": "ratio", "gate_minimum": 0.9},
    ]
    return [
        {**figure, "value": statistics.median(values), "n": len(rounds)}
        for figure, values in zip(figures, zip(*rounds))
    ]
