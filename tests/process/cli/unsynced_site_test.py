"""Tests `perun run --state-sync=false` through power failures. It needs PostgreSQL, so it is not a core test."""
import itertools
import json

from tests.harness.postgres import Postgres
from tests.harness.preload import PowerCut
from tests.harness.process import wait_until
from tests.harness.run_process import RunProcess
from tests.process.cli import run_test
from tests.process.cli.run_test import crash

plant = run_test.plant


def test_site_without_state_sync_reports_a_power_failure_and_has_no_gap(tmp_path, plant):
    """The rules `count` and `rows` share a feed, and `alone` has its own journal. No periodic sync takes place."""
    count = (
        'stream S = E.from(plant, topic: "a", qos: {}).window(last: 1h).aggregate(rule: "{}", id: last(id), n: count())'
    )
    rules = {name: count.format(qos, name) for name, qos in [("count", 1), ("rows", 1), ("alone", 2)]}
    power, worker = PowerCut(tmp_path / "power"), plant.site / ".perun/worker"
    env, ids = {**power.env, "PERUN_STATE_SYNC_INTERVAL_MS": "1m"}, itertools.count()

    def write_rule(name, comment=""):
        sink = 'db, table: "counts"' if name == "rows" else 'plant, topic: "out", qos: 2'
        (plant.site / f"{name}.vpl").write_text(f"{rules[name]}.to({sink}){comment}")

    def next_counts():
        """Sends an event, and returns the count of each rule."""
        sent = next(ids)
        plant.device.publish("a", json.dumps({"id": sent}), 2)
        rows = database.wait_rows(f"SELECT n FROM counts WHERE id = {sent}", 1)
        outputs = wait_until(lambda: len(found := [o for o in plant.outputs if o["id"] == sent]) == 2 and found, 60)
        assert not any("_incomplete" in output for output in outputs)
        return {"rows": rows[0][0]} | {output["rule"]: output["n"] for output in outputs}

    def losses(site):
        return [c for c in site.api.get("conditions").json["conditions"] if c["type"] == "state_lost"]

    with Postgres() as database:
        database.sql("CREATE TABLE counts (rule text, id int, n int)")
        connector = {"name": "db", "connector_type": "postgres", "params": database.params()}
        (plant.site / "db.json").write_text(json.dumps({"connectors": [connector]}))
        for name in rules:
            write_rule(name)
        # Switching the mode in either direction loses nothing, and the synced mode survives a power failure.
        for number, (flags, is_cut) in enumerate([(["--state-sync=false"], False), ([], True)], 1):
            with RunProcess(tmp_path, "site", *flags, env=env) as site:
                assert next_counts() == dict.fromkeys(rules, number)
                crash(site)
            if is_cut:
                power.cut(worker, kept=0)
        for name in "count", "alone":
            write_rule(name, " # An edit starts a new epoch.")
        with RunProcess(tmp_path, "site", "--state-sync=false", env=env) as site:
            assert [next_counts() for _ in range(5)] == [dict.fromkeys(rules, n) for n in range(3, 8)]
            assert losses(site) == [] and len(list(worker.glob("*.journal"))) == 2
            crash(site)
        for _ in range(2):
            power.cut(worker, kept=0)
            with RunProcess(
                tmp_path, "site", env={**env, "PERUN_STATE_SYNC": "false", "PERUN_STATE_WAIT": "1h"}
            ) as site:
                # The broker redelivers an input whose acknowledgement was still in flight.
                first = next_counts()
                assert all(3 <= n < 8 for n in first.values())
                assert next_counts() == {name: n + 1 for name, n in first.items()}
                assert "the machine restarted" in wait_until(lambda: losses(site), 30, "the loss")[0]["cause"]
                crash(site)
