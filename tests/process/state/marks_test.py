"""Tests that totals get `_incomplete` after an outage, a lost session or an edit, that every sink accepts them, and that
a standby, a journal and the history agree on the marks."""
import contextlib
import json
import time

import pytest

from tests.harness.broker import Bridge
from tests.harness.cli import perun
from tests.harness.cluster import Cluster
from tests.harness.load import new_client
from tests.harness.postgres import Postgres
from tests.harness.process import wait_until
from tests.harness.stateful import pair, placement_field, wait_moved, with_state_dirs

SOURCE = 'stream In = Reading.from(mq, topic: "in/NAME")\n'
# A window starts with its first reading, so no test waits for a boundary.
SUM = 'stream Sum = In.window(SECONDS, align: "first").aggregate(total: sum(n)).to(mq, topic: "out/NAME", qos: 2)\n'
EDITED = """stream Edited = In.partition_by(%s).window(session: SECONDS).aggregate(total: sum(n))
    .to(mq, topic: "out/NAME/edited", qos: 2)
"""
SINKS = """stream Total = In.window(SECONDS, align: "first").aggregate(total: sum(n))
stream Plain = Total.to(db, table: "plain")
stream Marked = Total.to(db, table: "marked")
stream Latest = Total.emit(id: 1, total).to(db, table: "latest", upsert: ["id"])
stream Number = Total.to(mq, topic: "out/number", payload: total)
stream Point = Total.to(mq, topic: "out/point", format: "influx")
stream Frame = Total.to(mq, topic: "out/frame", format: "bytes", payload: [total])
"""
TABLES = """CREATE TABLE plain (total int); CREATE TABLE marked (total int, _incomplete boolean);
CREATE TABLE latest (id int PRIMARY KEY, total int, _incomplete boolean NOT NULL DEFAULT false)"""


class Plant:
    """A cluster that reaches its broker through a bridge, and a client that publishes readings and records results."""

    def __init__(self, stack, folder, workers=1):
        self.cluster = stack.enter_context(with_state_dirs(Cluster(coordinators=1, workers=workers), folder))
        self.bridge = Bridge(self.cluster.broker.port).open()
        stack.callback(self.bridge.cut)
        self.cluster.add_mqtt_connector(port=self.bridge.port)
        self.outputs = []
        self.client = new_client("plant")
        self.client.on_message = lambda _c, _d, m: self.outputs.append((m.topic, m.payload))
        self.client.on_connect = lambda client, *_: client.subscribe("out/#", 2)
        self.client.connect("127.0.0.1", self.cluster.broker.port)
        self.client.loop_start()
        stack.callback(self.client.loop_stop)

    def deploy(self, source, names, seconds, query=""):
        rules = [
            {"name": n, "source": (SOURCE + source).replace("NAME", n).replace("SECONDS", f"{seconds}s")} for n in names
        ]
        self.cluster.api().put(f"pipeline-groups/g?wait=9{query}", {"pipelines": rules}).require_success()
        self.cluster.wait_running()

    def send(self, n, **qos_by_name):
        """Returns when the rules have had time to process and replicate the reading."""
        for name, qos in qos_by_name.items():
            self.client.publish(f"in/{name}", json.dumps({"n": n, "a": 1, "b": 1}), qos).wait_for_publish()
        time.sleep(0.3)

    def wait_reconnected(self):
        wait_until(lambda: self.bridge.pairs, 30, "a connection")
        self.cluster.wait_recovered()
        time.sleep(0.5)

    def payloads(self, name, count):
        def received():
            return [payload for topic, payload in list(self.outputs) if topic == f"out/{name}"]

        wait_until(lambda: len(received()) >= count, 30, f"{count} results of {name}")
        return received()

    def totals(self, name, count):
        return [(r["total"], r.get("_incomplete", False)) for r in map(json.loads, self.payloads(name, count))]

    def check_history(self, name):
        result = perun(self.cluster, "simulate", "--topic", f"g/{name}", "--since", "1h")
        assert result.returncode == 0, result.stderr
        assert result.stdout.splitlines() == [f"out/{name}\t{payload.decode()}" for payload in self.payloads(name, 1)]


@pytest.fixture
def stack():
    with contextlib.ExitStack() as made:
        yield made


def test_every_sink_accepts_the_total_of_an_outage(stack, tmp_path):
    db = stack.enter_context(Postgres())
    db.sql(TABLES)
    plant = Plant(stack, tmp_path)
    plant.cluster.add_connector("db", "postgres", db.params())
    plant.deploy(SINKS, ["p"], 3)
    plant.send(1, p=0)
    plant.bridge.cut()
    time.sleep(3)
    plant.bridge.open()
    assert db.wait_rows("SELECT total, _incomplete FROM latest", 1) == [(1, True)]
    plant.payloads("number", 1)
    plant.wait_reconnected()
    plant.send(2, p=0)
    assert db.wait_rows("SELECT total FROM plain ORDER BY 1", 2) == [(1,), (2,)]
    assert db.wait_rows("SELECT * FROM marked ORDER BY 1", 2) == [(1, True), (2, None)]
    assert db.wait_rows("SELECT _incomplete FROM latest WHERE total = 2", 1) == [(False,)]
    assert plant.payloads("number", 2) == [b"1", b"2"]
    assert plant.payloads("frame", 2) == [b"\1", b"\2"]
    assert [b"_incomplete=true" in payload for payload in plant.payloads("point", 2)] == [True, False]


@pytest.mark.parametrize("names", [["lossy"], ["lossy", "exact"]], ids=["alone", "shared"])
def test_a_crash_marks_only_the_totals_of_qos_0_inputs(stack, tmp_path, names):
    plant = Plant(stack, tmp_path)
    worker = plant.cluster.workers[0]
    qos = {name: int(name == "exact") for name in names}
    plant.deploy(SUM, names, 2)
    feeds = set(placement_field(plant.cluster, "feed_id").values())
    assert len(feeds) == 1 and (None in feeds) == (len(names) == 1)
    plant.send(1, **qos)
    worker.kill()
    time.sleep(2.5)
    worker.start()
    plant.totals("lossy", 1)
    plant.wait_reconnected()
    plant.send(2, **qos)
    for name in names:
        assert plant.totals(name, 2) == [(1, name == "lossy"), (2, False)]
        plant.check_history(name)


def test_a_lost_session_marks_the_totals_of_qos_1_inputs(stack, tmp_path):
    plant = Plant(stack, tmp_path)
    plant.deploy(SUM, ["p"], 8)
    plant.send(1, p=1)
    plant.bridge.cut()
    plant.cluster.broker.restart_empty()
    plant.bridge.open()
    assert plant.totals("p", 1) == [(1, True)]
    plant.check_history("p")


@pytest.mark.parametrize("names", [["p"], ["p", "q"]], ids=["alone", "shared"])
def test_the_standby_continues_with_the_marks_of_an_edit(stack, tmp_path, names):
    plant = Plant(stack, tmp_path, workers=2)
    plant.deploy(SUM + EDITED % "a", names, 8)
    pair(plant.cluster)
    plant.send(1, p=1)
    plant.deploy(SUM + EDITED % "b", names, 8, query="&allow_state_reset=true")
    plant.send(2, p=1)
    primary, _ = pair(plant.cluster)
    primary.kill()
    assert plant.totals("p/edited", 1) == [(2, True)]
    assert plant.totals("p", 1) == [(3, False)]


@pytest.mark.parametrize("names", [["p"], ["p", "q"]], ids=["alone", "shared"])
def test_an_edit_a_pause_and_a_migration_mark_no_totals_of_qos_0_inputs(stack, tmp_path, names):
    plant = Plant(stack, tmp_path, workers=2)
    plant.deploy(SUM, names, 9)
    primary, _ = pair(plant.cluster)
    plant.send(1, p=0)
    time.sleep(2.2)  # An outage must not count from the last input.
    plant.deploy(SUM + "# An edit\n", names, 9)
    assert perun(plant.cluster, "pause", "g").returncode == 0
    plant.send(2, p=0)
    time.sleep(2.2)
    assert perun(plant.cluster, "resume", "g").returncode == 0
    time.sleep(2.2)
    assert perun(plant.cluster, "drain", primary.id).returncode == 0
    wait_moved(plant.cluster, primary.id)
    assert plant.totals("p", 1) == [(3, False)]
