"""Measures a rule of `perun run` that stores every reading in PostgreSQL, InfluxDB or a file.

The broker has its default settings. A run fails unless every row is stored exactly once."""
import contextlib
import json
import pathlib
import tempfile
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from bench.relay import stock_broker
from bench.standby import process_cpu_seconds, row
from tests.harness.influxdb import InfluxDB
from tests.harness.ledger import Load
from tests.harness.postgres import Postgres
from tests.harness.preload import slow_disk
from tests.harness.process import wait_until
from tests.harness.run_process import RunProcess

SYNC_RATES, CPU_RATE = (200, 1000), 1000
RULE = """stream R = SensorReading.from(mq, topic: "in/+").partition_by(sensor)
    .emit(sensor, seq, change: seq - prev(seq)){}
"""


@dataclass
class Store:
    connector: dict[str, object]
    operator: str
    take: Callable[[], list[int]]  # Returns the `seq` of each stored row.


@contextlib.contextmanager
def postgres(_: pathlib.Path) -> Iterator[Store]:
    with Postgres() as db:
        db.admin("CREATE TABLE t (sensor text, seq bigint, change float8); GRANT ALL ON t TO perun")
        connector = {"connector_type": "postgres", "params": db.params()}
        yield Store(connector, '.to(db, table: "t")', lambda: [seq for (seq,) in db.admin("SELECT seq FROM t")])


@contextlib.contextmanager
def influxdb(folder: pathlib.Path) -> Iterator[Store]:
    with InfluxDB(folder, "secret") as db:
        params = {"url": f"{db.url}/write?db=plant", "username": "perun", "password": "secret", "batch": 5000}
        yield Store(
            {"connector_type": "http", "params": params},
            '.to(db, format: "influx", measurement: "m", time: 1700000000 + seq)',
            lambda: [int(point["seq"]) for point in db.query("SELECT seq FROM m")],
        )


@contextlib.contextmanager
def file(folder: pathlib.Path) -> Iterator[Store]:
    path = folder / "rows.jsonl"
    yield Store(
        {"connector_type": "file", "params": {"path": path.name}},
        ".to(db)",
        lambda: [json.loads(line)["seq"] for line in path.read_text().splitlines()],
    )


def measure(
    open_store: Callable[[pathlib.Path], contextlib.AbstractContextManager[Store]], seconds: int
) -> list[dict[str, object]]:
    """Syncs are counted in rounds of their own, because counting takes CPU time."""
    with contextlib.ExitStack() as stack:
        folder = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="perun-")))
        store, files, syncs = stack.enter_context(open_store(folder)), folder / "site", folder / "syncs"
        broker = stock_broker(folder, "broker").start()
        stack.callback(broker.stop)
        mq = {"name": "mq", "connector_type": "mqtt", "params": {"host": "127.0.0.1", "port": broker.port}}
        files.mkdir()
        (files / "connectors.yaml").write_text(json.dumps({"connectors": [mq, {"name": "db", **store.connector}]}))
        (files / "store.vpl").write_text(RULE.format(store.operator))
        site = stack.enter_context(RunProcess(folder, files, "--workdir", folder, env=slow_disk(0, syncs)))
        load = Load(folder, broker.port, 1, options=["--payload", 105]).start()
        stack.callback(load.stop)

        def cpu_seconds() -> float:
            return float(sum(map(process_cpu_seconds, [site.pid, *site.children().values()])))

        def send(rate: int, duration_s: int) -> tuple[int, float]:
            """Returns the number of rows, and the site's CPU time in seconds."""
            first, before = len(load.read().sent_times), cpu_seconds()
            load.rate(rate)
            time.sleep(duration_s)
            load.rate(0)
            time.sleep(0.1)
            used, sent = cpu_seconds() - before, len(load.read().sent_times)
            wait_until(lambda: sorted(store.take()) == list(range(sent)), 60, "every row once")
            return sent - first, used

        send(CPU_RATE, 2)  # Exclude one-time costs.
        count, used = send(CPU_RATE, seconds)
        name = open_store.__name__
        rows = [row(f"{name}.cpu_at_{CPU_RATE}", used / count * 1e6, "us/row", count)]
        for rate in SYNC_RATES:
            syncs.write_text("")
            count, _ = send(rate, seconds)
            rows.append(row(f"{name}.syncs_at_{rate}", len(syncs.read_text().split()) / count, "1/row", count, 0.15))
    return rows


def run(quick: bool) -> list[dict[str, object]]:
    return [result for store in (postgres, influxdb, file) for result in measure(store, 3 if quick else 12)]
