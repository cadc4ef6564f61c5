"""Runs examples/water-utility on its simulator through the life of a site, and compares all results with a calculation
in plain Python."""
import collections
import datetime
import decimal
import itertools
import json
import math
import runpy
import shutil
import subprocess
import sys
import threading

from tests.harness.cluster import Broker
from tests.harness.grown_site import GrownSite
from tests.harness.load import new_client
from tests.harness.postgres import Postgres
from tests.harness.process import ROOT, wait_until
from tests.harness.run_process import RunProcess

FOLDER = ROOT / "examples/water-utility"
START = "2026-03-02T00:00:00+01:00"
START_S = int(datetime.datetime.fromisoformat(START).timestamp())
DAY_S = 86400
# The simulator continues after the day, so that all its windows close. No alarm or command is due in that time.
HOURS = 24.25
TANKS = {"t1": (30, 90, "p1"), "t2": (20, 80, "p2")}
SOUTH = {"t2", "t3", "p2"}
ROWS = "SELECT low, mean, high FROM pressure ORDER BY time"


def read_devices():
    """Returns the message times and the usable (time, value) pairs of each device, in seconds since the start."""
    times, values = collections.defaultdict(list), collections.defaultdict(list)
    for topic, payload in runpy.run_path(FOLDER / "simulator.py")["messages"](START_S):
        at, device = payload.pop("ts") - START_S, topic.split("/")[3]
        if at >= HOURS * 3600:
            return times, values
        times[device].append(at)
        values[device] += [
            (at, json.loads(v) if isinstance(v, str) else v) for v in payload.values() if v not in (None, "n/a")
        ]


def condition(tests, raise_s=0, clear_s=0):
    """Returns the times of alternating raises and clears, for a list of (time, should raise, should clear)."""
    changes, due = [], None
    for at, *holds in tests:
        if due is not None and due <= at:
            changes, due = [*changes, due], None
        state = len(changes) % 2
        if not holds[state]:
            due = None
        elif due is None:
            due = at + (raise_s, clear_s)[state]
    return changes


def bursts(times, quiet_s):
    """Returns the start of each burst, and the time at which it has been over for quiet_s."""
    changes = []
    for at in times:
        changes = [*changes[:-1], at + quiet_s] if changes and at < changes[-1] else [*changes, at, at + quiet_s]
    return changes


def growth(readings):
    """Yields (time, liters). Uses knowledge of the simulator's faults instead of the rules of `increase`."""
    total = readings[0][1]
    for at, value in readings:
        is_restart = 0 < value < total / 2
        if is_restart or total < value < 2**32 - 1:
            yield at, value if is_restart else value - total
            total = value


def anomalies(readings):
    mean, spread = readings[0][1], 0.01
    for n, (at, bar) in enumerate(readings):
        is_far = n >= 30 and abs(bar - mean) > 5 * math.sqrt(spread)
        yield at, is_far, not is_far
        if not is_far:
            mean = 0.95 * mean + 0.05 * bar
            spread = 0.95 * spread + 0.05 * (bar - mean) ** 2


def leaks(values):
    used = {meter: list(growth(values[meter])) for meter in ("m1", "m2", "m3")}
    for end in range(900, DAY_S + 1, 900):
        inflow, *outflows = (sum(n for at, n in rises if end - 900 <= at < end) for rises in used.values())
        is_leaking = sum(outflows) < 0.85 * inflow
        yield end, is_leaking, not is_leaking


def rounded_mean(values):
    """Uses decimal arithmetic, so that a tie such as 4.0075 is rounded up."""
    mean = sum(decimal.Decimal(str(value)) for value in values) / len(values)
    return float(mean.quantize(decimal.Decimal("0.001"), decimal.ROUND_HALF_UP))


def expected_results():
    """Maps each topic to its results, in the form of summarize()."""
    times, values = read_devices()
    results, alarms = {}, {("t3", "Offline"): [300]}
    for device, seen in times.items():
        alarms[device, "Offline"] = [at for a, b in itertools.pairwise(seen) if b - a >= 300 for at in (a + 300, b)]
    for tank, (low, high, pump) in TANKS.items():
        states = values[pump]
        alarms[tank, "LowLevel"] = condition([(at, v < low, v > low + 6) for at, v in values[tank]], 120, 120)
        demands = [(at, v < low + 10) for at, v in values[tank] if not low + 10 <= v <= high - 10]
        commands = [next(same) for _, same in itertools.groupby(demands, lambda demand: demand[1])]
        results[f"commands/{pump}"] = [{"run": run} for _, run in commands]
        missed = [at for at, run in commands if not any(at < t <= at + 180 and on == run for t, on in states)]
        alarms[pump, "Unconfirmed"] = bursts([at + 180.001 for at in missed], 600)
        starts = [at for (_, was_on), (at, on) in itertools.pairwise(states) if on and not was_on]
        changes = sorted({*starts, *(at + 3600 for at in starts)})
        counts = [(at, sum(at - 3600 < start <= at for start in starts)) for at in changes]
        alarms[pump, "ShortCycling"] = condition([(at, n > 7, n <= 7) for at, n in counts])
        run_s = sum(min(b, DAY_S) - a for (a, on), (b, _) in itertools.pairwise(states) if on and a < DAY_S)
        results[f"reports/{pump}/hours"] = [{"hours": round(run_s / 3600, 2)}]
    repeats = [(at, a == b, a != b) for (_, a), (at, b) in itertools.pairwise(values["c1"])]
    alarms["c1", "Stuck"] = condition(repeats, 1800)
    alarms["s1", "Anomaly"] = condition(anomalies(values["s1"]))
    alarms["north", "Leak"] = condition(leaks(values), 1200)
    for meter in ("m1", "m2", "m3"):
        results[f"reports/{meter}/consumption"] = [{"liters": sum(n for at, n in growth(values[meter]) if at < DAY_S)}]
    hours = [[bar for at, bar in values["s1"] if at // 3600 == hour] for hour in range(24)]
    results["reports/s1/pressure"] = [
        {"low": min(bars), "mean": rounded_mean(bars), "high": max(bars)} for bars in hours
    ]
    for (key, alarm), changes in alarms.items():
        for at, transition in zip(changes, itertools.cycle(["raised", "cleared"])):
            results.setdefault(f"alarms/{key}/{alarm}", []).append((transition, round(at, 3)))
            zone = "south" if key in SOUTH else "north"
            results.setdefault(f"chat/{zone} {alarm} {key}", []).append(transition)
    return results


def summarize(topic, payload):
    """Returns a name for an ordered series of results, and the part of this result that is compared."""
    if topic.startswith("chat/"):
        subject, transition = payload.decode().split(": ")
        return f"{topic} {subject}", transition
    fields = json.loads(payload)
    if topic.startswith("alarms/"):
        at = datetime.datetime.fromisoformat(fields["timestamp"]).timestamp() - START_S
        return topic, (fields["transition"], round(at, 3))
    return topic, {name: value for name, value in fields.items() if name not in ("event_type", "timestamp", "id")}


class Utility:
    """Publishes the simulator's messages and collects the results."""

    def __init__(self, port):
        self.port, self.hour, self.received = port, 0, []
        self.client, subscribed = new_client("operator"), threading.Event()
        self.client.on_subscribe = lambda *_: subscribed.set()
        self.client.on_message = lambda _client, _data, message: self.received.append((message.topic, message.payload))
        self.client.connect("127.0.0.1", port)
        self.client.subscribe([(f"{root}/#", 2) for root in ("alarms", "chat", "commands", "reports")])
        self.client.loop_start()
        assert subscribed.wait(60)

    def close(self):
        self.client.disconnect()
        self.client.loop_stop()

    def publish_until(self, hour):
        """Continues the day."""
        options = ["--port", self.port, "--start", START, "--skip-hours", self.hour, "--hours", hour]
        subprocess.run([sys.executable, FOLDER / "simulator.py", *map(str, options)], check=True, timeout=180)
        self.hour = hour

    def results(self):
        results = {}
        for series, result in itertools.starmap(summarize, list(self.received)):
            results.setdefault(series, []).append(result)
        return results

    def wait_for_hour(self, hour):
        wait_until(lambda: len(self.results()["reports/s1/pressure"]) >= hour, 60, f"the report of hour {hour}")


def write_site(site, broker, database):
    """Adds a rule that stores the hourly pressure with a wrong average. Returns the corrected rule."""
    shutil.copytree(FOLDER, site, ignore=shutil.ignore_patterns(".*"))
    connectors = site / "connectors.yaml"
    connectors.write_text(connectors.read_text().replace("1883", f"{broker.port}, qos: 2"))
    db = {"name": "db", "connector_type": "postgres", "params": database.params()}
    (site / "database.json").write_text(json.dumps({"connectors": [db]}))
    database.sql("CREATE TABLE pressure (time timestamptz PRIMARY KEY, id text, low float8, mean float8, high float8)")
    database.sql("ALTER TABLE pressure ADD _incomplete boolean")
    rule = (FOLDER / "hourly-pressure.vpl").read_text().split(".to(")[0] + '.to(db, table: "pressure", upsert: "time")'
    (site / "rows.vpl").write_text(rule.replace("avg(bar), 3", "avg(bar), 0"))
    return rule


def test_a_day_with_faults_gives_the_calculated_results(tmp_path):
    expected = expected_results()
    rows = [tuple(report.values()) for report in expected["reports/s1/pressure"]]
    assert len({topic.split("/")[2] for topic in expected if topic.startswith("alarms/")}) == 7
    with GrownSite(tmp_path) as cluster:
        broker, database = Broker(tmp_path).start(), cluster.enter_context(Postgres())
        cluster.callback(broker.stop)
        corrected, utility = write_site(tmp_path / "site", broker, database), Utility(broker.port)
        cluster.callback(utility.close)

        # The site starts on one machine, and grows to three while a pump has failed.
        with RunProcess(tmp_path, "site") as site:
            utility.publish_until(5.5)
            utility.wait_for_hour(5)
            problems = {c["type"] for c in site.api.get("conditions").json["conditions"] if c["severity"] != "info"}
            assert problems <= {"field_mismatch"}  # The simulator sends some readings as "n/a".
            assert site.terminate() == 0
        utility.publish_until(6.5)
        cluster.start_first()
        cluster.add_machines()

        # Alarms and reports continue while the database is down.
        database.stop()
        utility.publish_until(12.5)
        utility.wait_for_hour(12)
        database.start()
        assert database.wait_rows(ROWS, 12) == [(low, round(mean), high) for low, mean, high in rows[:12]]

        # The corrected rule replaces the wrong rows. The readings start within the first hour, which is skipped.
        rows[0] = database.sql(ROWS)[0]
        (tmp_path / "site/rows.vpl").write_text(corrected)
        cluster.shell("perun apply site")
        wait_until(lambda: not cluster.has_backlog(), 60, "the report that the backlog is gone")
        cluster.shell("perun simulate site/rows --since 1h --deliver db --connectors site/database.json --yes")
        assert database.sql(ROWS) == rows[:12]

        # The first machine is lost under load.
        cluster.wait_redundant()
        publisher = threading.Thread(target=utility.publish_until, args=[18.5])
        publisher.start()
        utility.wait_for_hour(14)
        cluster.kill(1)
        publisher.join()
        utility.wait_for_hour(18)
        cluster.wait_redundant()
        assert not cluster.has_lost_state()

        # All disks are lost. The restore marks the reports that were open at the backup.
        for series, reports in expected.items():
            if series.startswith("reports/"):
                reports[18 if series.endswith("/pressure") else 0]["_incomplete"] = True
        database.wait_rows(ROWS, 18)
        cluster.shell("echo correct-horse-battery > phrase; perun backup save site.backup --passphrase-file phrase")
        cluster.kill(2, 3)
        cluster.shell("rm -r site/.perun m?/.perun; mkdir site/.perun")
        cluster.shell("perun backup restore site.backup --passphrase-file phrase --data-dir site/.perun/coordinator")
        cluster.start_first(PERUN_STATE_WAIT="1")
        cluster.shell("for id in $(perun get workers | grep -o '^w-[^ ]*'); do perun delete worker $id --force; done")
        cluster.add_machines()
        utility.publish_until(HOURS)
        wait_until(lambda: len(utility.received) >= sum(map(len, expected.values())), 60, "all results")
        assert utility.results() == expected
        assert database.wait_rows(ROWS, 24) == rows
