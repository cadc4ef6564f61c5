"""Tests that rows for databases and files share their commits, and are stored completely and in order."""
import contextlib
import json
import time

import pytest

from tests.harness.broker import Broker
from tests.harness.load import new_client
from tests.harness.postgres import Postgres
from tests.harness.preload import slow_disk
from tests.harness.process import wait_until
from tests.harness.run_process import RunProcess
from tests.harness.webhook import Webhook

ROWS, GROUP_S = 300, 0.05


def postgres(stack, folder):
    db = stack.enter_context(Postgres())
    db.admin("CREATE TABLE t (n serial, total bigint); GRANT ALL ON t, t_n_seq TO perun")
    return "postgres", db.params(), ', table: "t"', lambda: [n for (n,) in db.admin("SELECT total FROM t ORDER BY n")]


def batches(stack, folder):
    hook = stack.enter_context(Webhook())
    return "http", {"url": hook.url, "batch": 100}, "", lambda: [event["total"] for event in hook.events()]


def points(stack, folder):
    hook = stack.enter_context(Webhook())

    def totals():
        return [int(request.body.split()[1].removeprefix(b"total=")) for request in hook.accepted]

    return "http", {"url": hook.url}, ', format: "influx", measurement: "m", tags: []', totals


def file(stack, folder):
    path = folder / "rows.jsonl"
    path.touch()
    return "file", {"path": path.name}, "", lambda: [json.loads(x)["total"] for x in path.read_text().split("\n")[:-1]]


@pytest.mark.parametrize("store", [postgres, batches, points, file])
def test_rows_share_their_syncs(tmp_path, store):
    with contextlib.ExitStack() as stack:
        kind, params, options, stored = store(stack, tmp_path)
        broker, files, syncs = Broker(tmp_path).start(), tmp_path / "site", tmp_path / "syncs"
        stack.callback(broker.stop)
        mq = {"name": "mq", "connector_type": "mqtt", "params": {"host": "127.0.0.1", "port": broker.port}}
        files.mkdir()
        (files / "c.yaml").write_text(
            json.dumps({"connectors": [mq, {"name": "db", "connector_type": kind, "params": params}]})
        )
        (files / "p.vpl").write_text(
            'stream S = E.from(mq, topic: "in").partition_by(dev)'
            f".emit(total: (prev(total) ?? 0) + seq).to(db{options})\n"
        )
        stack.enter_context(RunProcess(tmp_path, files, "--workdir", tmp_path, env=slow_disk(0, syncs)))
        client = new_client("source")
        client.connect("127.0.0.1", broker.port)
        client.loop_start()
        stack.callback(client.loop_stop)

        def send(numbers):
            for seq in numbers:
                client.publish("in", json.dumps({"dev": "a", "seq": seq}))
                time.sleep(0.002)
            wait_until(lambda: len(stored()) >= numbers.stop, 60, "all rows")

        send(range(1))  # A single row needs no further input to end its group.
        syncs.touch()
        started = time.monotonic()
        send(range(1, ROWS))
        count, groups = len(syncs.read_text().split()), (time.monotonic() - started) / GROUP_S
        assert stored() == [seq * (seq + 1) // 2 for seq in range(ROWS)]
        assert count <= 2 * groups + 20
