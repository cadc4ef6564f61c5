"""Tests takeovers in the middle of the refresh of a query's lookup table, while the database is down."""
import contextlib
import json
import threading
import uuid

import pytest

from replication_test import ManagedWorker, attach_standby
from tests.harness.broker import Bridge, new_broker
from tests.harness.load import Sink
from tests.harness.postgres import Postgres
from tests.harness.process import wait_until

ROWS = 6000
PROGRAM = """stream Assets = Asset.from(db, query: "SELECT * FROM assets ORDER BY id", refresh: 1s)
stream Out = Reading.from(mq, topic: "in").lookup(Assets, id: seq).emit(seq, name: Assets.name).to(mq, topic: "out")
"""


class Names(Sink):
    def __init__(self, port):
        self.names = {}
        super().__init__(port, ["out"])

    def _on_message(self, client, data, message):
        event = json.loads(message.payload)
        self.names[event["seq"]] = event.get("name")

    def look_up(self, *keys):
        self.names.clear()
        self.client.publish("in", json.dumps([{"seq": key} for key in keys]), qos=1)
        wait_until(lambda: all(key in self.names for key in keys), 20, "the lookups")
        return [self.names[key] for key in keys]


def truncate(link, marker, count):
    """Discards everything after `count` occurrences of `marker`. Returns an event that is set at that point."""
    is_reached, seen = threading.Event(), bytearray()

    def forward(data):
        start = len(seen)
        seen.extend(data)
        parts = seen.split(marker, count)
        if len(parts) <= count:
            return data
        is_reached.set()
        return seen[start : len(seen) - len(parts[-1])]

    link.to_target = forward
    return is_reached


@pytest.fixture(scope="module")
def db():
    with Postgres() as server:
        yield server


@pytest.fixture
def stack():
    with contextlib.ExitStack() as opened:
        yield opened


@pytest.mark.parametrize("copy", ["standby", "journal"])
@pytest.mark.parametrize("step", ["staging", "applying"])
def test_successor_has_a_complete_result_without_the_database(tmp_path, db, stack, step, copy):
    """The log has each row once per step. A restarted worker turns its journal into a snapshot and loads that."""
    db.sql("DROP TABLE IF EXISTS assets")
    db.sql(f"CREATE TABLE assets AS SELECT id, 'old' AS name FROM generate_series(1, {ROWS}) id")
    broker, database, pipeline = new_broker(tmp_path), Bridge(db.port).open(), str(uuid.uuid4())
    broker.start()
    stack.callback(broker.stop)
    stack.callback(database.cut)
    names = Names(broker.port)
    stack.callback(names.close)

    def start(name):
        worker = ManagedWorker(tmp_path, name, ["--state-dir", tmp_path / name])
        stack.callback(worker.stop)
        params = db.params(port=str(database.port), sslmode="disable")
        worker.program, worker.connectors = PROGRAM, [{"name": "db", "connector_type": "postgres", "params": params}]
        return worker

    one, two = start("w-1"), start("w-2")
    link = Bridge(two.port).open()
    stack.callback(link.cut)
    one.run(pipeline, 1, broker)
    assert names.look_up(2) == ["old"]
    attach_standby(pipeline, broker, one, two, 1, f"http://127.0.0.1:{link.port}")
    is_truncated = truncate(link, b"middle", 1 if step == "staging" else 2)
    db.sql(
        f"""UPDATE assets SET name = CASE id WHEN {ROWS // 2} THEN 'middle' ELSE 'new' END;
            DELETE FROM assets WHERE id = {ROWS}"""
    )
    assert is_truncated.wait(30)
    database.cut()
    one.process.kill()
    two.process.wait_line(" standby_record_truncated ")
    if copy == "journal":
        two.process.kill()
        two = start("w-2")
    two.assign(pipeline, 2 if copy == "standby" else 3, broker)
    assert names.look_up(1, ROWS - 1, ROWS) == (["old"] * 3 if step == "staging" else ["new", "new", None])
    db.sql("DELETE FROM assets")
    database.open()
    wait_until(lambda: names.look_up(1) == [None], 30, "the next refresh", every=0.1)
