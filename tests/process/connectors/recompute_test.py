"""Tests `perun simulate --deliver` and its guide with a running cluster, PostgreSQL and InfluxDB."""
import collections
import datetime
import itertools
import json
import os
import pathlib
import re
import subprocess
import threading
import time

import pytest

from tests.harness.broker import Bridge
from tests.harness.cli import perun, read_until
from tests.harness.cluster import Cluster, binary
from tests.harness.influxdb import InfluxDB
from tests.harness.postgres import PASSWORD, Postgres
from tests.harness.process import ROOT, wait_until
from tests.harness.site import Site

GUIDE = (ROOT / "docs/how-to/test-rules.md").read_text()
CORRECT, REPLACE, REPUBLISH = re.findall(r"^```sh\n(.*?)^```$", GUIDE, re.M | re.S)
AHEAD_MS = 200
BACKLOG_REFUSAL = "backlog would overwrite the corrected rows"
# The rule of the guide with short windows, and a second stream for InfluxDB.
RULE = (
    re.search(r"^```vpl\n(.*?)^```$", GUIDE, re.M | re.S)[1]
    .replace("1h", "500ms")
    .replace("allowed_lateness: 1m, idle: 5m", f"allowed_lateness: 0s, idle: null, max_ahead: {AHEAD_MS}ms")
    + 'stream Points = Hourly.emit(meter, kwh).to(influx, format: "influx", tags: [meter], time: event_time())\n'
)
WINDOW_MS = 500
ROWS = "SELECT meter, (extract(epoch FROM hour) * 1000)::bigint, kwh FROM hourly"


def now_ms():
    return time.time_ns() // 1_000_000


def iso(ms):
    return datetime.datetime.fromtimestamp(ms / 1000, datetime.timezone.utc).isoformat(timespec="milliseconds")


def report(done):
    return tuple(map(int, re.search(r"delivered=(\d+) skipped=(\d+) rejected=(\d+)", done.stderr).groups()))


class DatabaseSite(Site):
    """Adds the databases, and a shell for the commands of the guide. `folder` is its working directory."""

    def __init__(self, cluster, folder, db, influx):
        super().__init__(cluster)
        self.folder, self.db, self.influx = folder, db, influx
        influx = {"url": f"{self.influx.url}/write?db=plant", "username": "perun", "password": PASSWORD, "batch": 100}
        self.connectors = [
            {"name": name, "connector_type": kind, "params": {key: str(value) for key, value in params.items()}}
            for name, kind, params in [
                ("plant", "mqtt", {"host": "127.0.0.1", "port": self.cluster.broker.port}),
                ("db", "postgres", self.db.params()),
                ("referenced", "postgres", self.db.params(password="env:PERUN_SECRET_DB")),
                ("influx", "http", influx),
            ]
        ]
        (folder / "connectors.yaml").write_text(json.dumps({"connectors": self.connectors}))
        (folder / "plant").mkdir()
        assert self.shell("perun apply connectors.yaml").returncode == 0

    def environment(self):
        login = {"PGHOST": "127.0.0.1", "PGPORT": str(self.db.port), "PGUSER": "perun", "PGPASSWORD": PASSWORD}
        path = f"{pathlib.Path(binary()).parent}:/usr/bin:/bin"
        return {
            "PATH": path,
            "PERUN_SERVER": self.cluster.peer_urls[0],
            "PERUN_WAIT": "30",
            "PGDATABASE": "postgres",
            **login,
        }

    def shell(self, script):
        """Repeats a delivery that is refused for a backlog. A slow commit in the database is enough to cause one."""
        return wait_until(
            lambda: BACKLOG_REFUSAL not in (done := self.shell_once(script)).stderr and done, 60, "an empty backlog"
        )

    def shell_once(self, script):
        options = {"stdin": subprocess.DEVNULL, "capture_output": True, "text": True, "timeout": 120}
        return subprocess.run(["sh", "-ec", script], cwd=self.folder, env=self.environment(), check=False, **options)

    def restart_worker(self, is_running=True):
        """Each start of a pipeline begins a new file of its history."""
        epochs = self.cluster.placements(fields=("epoch",))
        self.cluster.workers[0].kill()
        self.cluster.workers[0].start()
        wait_until(lambda: not epochs.items() & self.cluster.placements(fields=("epoch",)).items(), 60, "new epochs")
        if is_running:
            self.cluster.wait_running()

    def run(self, group, source, pipeline=(), others=(), **settings):
        """Deploys the pipeline p with a history. `pipeline` has further fields, and `others` further pipelines."""
        pipelines = {"p": {"source": source, "history": "1h", **dict(pipeline)}, **dict(others)}
        self.put_group(pipelines, "wait=0&allow_duplicates=true", group, **settings).require_success()
        self.wait_group(group)


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    folder, env = tmp_path_factory.mktemp("recompute"), {"PERUN_SECRET_DB": PASSWORD}
    with Postgres() as db, InfluxDB(folder, PASSWORD) as influx, Cluster(coordinators=1, workers=1, env=env) as cluster:
        with DatabaseSite(cluster, folder, db, influx) as opened:
            yield opened


class Meters(threading.Thread):
    """Publishes the readings of three meters within a `with` block. `sent` lists them as (meter, time, value)."""

    def __init__(self, site):
        super().__init__()
        self.site, self.sent, self.is_done = site, [], threading.Event()

    def run(self):
        for n in itertools.count():
            reading = ("abc"[n % 3], now_ms(), 1 + n * 37 % 101)
            self.sent.append(reading)
            self.site.send(f"meters/{reading[0]}", dict(zip(("meter", "ts", "wh"), reading)))
            if self.is_done.wait(0.01):
                return

    def __enter__(self):
        self.start()
        return self

    def __exit__(self, *_):
        self.is_done.set()
        self.join()

    def totals(self):
        totals = collections.Counter()
        for meter, ms, value in self.sent:
            totals[meter, ms - ms % WINDOW_MS] += value
        return totals


def test_guide_replaces_exactly_the_complete_windows_while_the_pipeline_runs(site):
    def rows():
        return {(meter, ms): kwh for meter, ms, kwh in site.db.sql(ROWS)}

    def points():
        stored = site.influx.query("SELECT * FROM Points")
        return {(p["meter"], p["time"] // 10**6 - WINDOW_MS): p.get("kwh") for p in stored}

    def wait_windows(count):
        start = now_ms()
        wait_until(
            lambda: len({ms for _, ms in rows().keys() & points().keys() if ms > start}) >= count,
            60,
            f"{count} windows",
        )

    site.db.sql("CREATE TABLE hourly (meter text, hour timestamptz, kwh float8, PRIMARY KEY (meter, hour))")
    (site.folder / "plant/hourly.vpl").write_text(RULE.replace("1000", "100"))
    assert site.shell("perun apply plant").returncode == 0
    with Meters(site) as meters:
        wait_windows(1)
        since = now_ms()
        wait_windows(4)
        wrong = rows()
        (site.folder / "plant/hourly.vpl").write_text(RULE)
        done = site.shell(CORRECT)
        assert done.returncode == 0 and '"kwh":' in done.stdout, done.stderr
        wait_windows(1)

        command = REPLACE.strip().replace("24h", iso(since))
        done = site.shell(command)
        assert done.returncode == 1 and "nothing was delivered; pass --yes" in done.stderr
        assert wrong.items() <= rows().items()
        to_db = site.shell(f"{command} --yes")
        to_influx = site.shell(f"{command} --yes".replace("--deliver db", "--deliver influx"))
        assert (to_db.returncode, to_influx.returncode) == (0, 0), to_db.stderr + to_influx.stderr
        assert "were not deleted" in to_db.stderr
        wait_windows(1)
    totals = meters.totals()
    last = []  # These two readings close all windows but their last one.
    for _ in range(2):
        wait_until(lambda: now_ms() > max(last, default=0) + WINDOW_MS)
        last.append(now_ms())
        site.send("meters/z", {"meter": "z", "ts": last[-1], "wh": 0})
    closed = {*totals, ("z", last[0] - last[0] % WINDOW_MS)}
    wait_until(lambda: closed == rows().keys() == points().keys(), 60, "the last windows")

    # An input that arrived before `since` may have a time up to AHEAD_MS after it.
    expected = {key: wh / (100 if key[1] < since + AHEAD_MS else 1000) for key, wh in totals.items()}
    assert sum(ms >= since + AHEAD_MS for _, ms in wrong) >= 3
    for stored in rows(), points():
        assert {key: kwh for key, kwh in stored.items() if key[0] != "z"} == pytest.approx(expected)

    done = site.shell(f"{REPLACE.strip()} --yes")
    start = datetime.datetime.fromisoformat(re.search(r"history: .* from (\S+) to", done.stderr)[1]).timestamp() * 1000
    windows = [ms for _, ms in totals] + [ms - ms % WINDOW_MS for ms in last]
    complete = [ms for ms in windows[:-1] if ms >= round(start) + AHEAD_MS]
    assert report(done) == (len(complete), len(windows) - len(complete), 0)

    assert "outputs_lost" not in site.shell("perun get conditions").stdout
    wait_until(
        lambda: site.db.sql("SELECT sum(stored_rows) FROM perun_progress") == [(len(rows()),)], 30, "the progress"
    )
    assert site.db.sql("SELECT count(DISTINCT writer) FROM perun_progress") == [(1,)]


def test_windows_around_a_damaged_part_of_the_history_keep_their_rows(site):
    def rows():
        return {(meter, ms): kwh for meter, ms, kwh in site.db.sql(ROWS.replace("hourly", "gaps"))}

    def wait_windows(count):
        start = now_ms()
        wait_until(lambda: len({ms for _, ms in rows() if ms > start}) >= count, 60, f"{count} windows")

    rule = RULE[: RULE.index("stream Points")].replace('"hourly"', '"gaps"')
    site.db.sql("CREATE TABLE gaps (meter text, hour timestamptz, kwh float8, PRIMARY KEY (meter, hour))")
    site.run("gaps", rule.replace("1000", "100"))
    with Meters(site) as meters:
        wait_windows(2)
        site.send("meters/a", "the damaged message")
        damaged = now_ms()
        wait_windows(1)
        site.restart_worker()
        restarted = now_ms()
        wait_windows(3)
    totals = meters.totals()
    closed = {key for key in totals if key[1] <= meters.sent[-1][1] - WINDOW_MS}
    wait_until(lambda: closed == rows().keys(), 60, "the last windows")
    for path in site.cluster.folder.rglob("*.history/*"):
        if b"the damaged message" in (content := path.read_bytes()):
            path.write_bytes(content.replace(b"the damaged message", b"THE DAMAGED MESSAGE"))
    (site.folder / "gaps.vpl").write_text(rule)
    done = site.shell("perun simulate gaps/p gaps.vpl --since 1h --deliver db --connectors connectors.yaml --yes")
    assert done.returncode == 0 and "damaged" in done.stderr, done.stderr
    divisors = {key: totals[key] / kwh for key, kwh in rows().items()}
    corrected = {key for key, divisor in divisors.items() if divisor == pytest.approx(1000)}
    assert [divisors[key] for key in divisors.keys() - corrected] == pytest.approx(
        [100] * (len(divisors) - len(corrected))
    )
    assert len(corrected) == report(done)[0]
    starts = {ms for _, ms in corrected}
    assert min(starts) < damaged < restarted < max(starts) and damaged - damaged % WINDOW_MS not in starts


READINGS = 'stream Out = R.from(plant, topic: "{0}/+").emit(n, v: n * {1}).to(referenced, table: "{0}", upsert: "n")'


@pytest.fixture(scope="module")
def readings(site):
    """A pipeline that has stored 12,000 wrong rows. Returns the command that corrects them."""
    site.db.sql("CREATE TABLE readings (n int PRIMARY KEY, v int)")
    site.run("readings", READINGS.format("readings", 1))
    for start in range(0, 12000, 1000):
        site.send("readings/a", [{"n": n, "filler": "x" * 200} for n in range(start, start + 1000)])
    site.db.wait_rows("SELECT FROM readings", 12000)
    (site.folder / "fixed.vpl").write_text(READINGS.format("readings", 2))
    return "perun simulate readings/p fixed.vpl --since 1h --quiet --deliver referenced"


def count_corrected(site):
    return site.db.sql("SELECT count(*) FROM readings WHERE v = 2 * n AND n > 0")[0][0]


def test_truncated_history_delivers_nothing(site, readings):
    bridge, sizes = Bridge(site.cluster.coordinators[0].port).open(), []

    def truncate(data):
        sizes.append(len(data))
        if sum(sizes) < 1_500_000:
            return data
        bridge.cut()
        return b""

    bridge.from_target = truncate
    done = site.shell(f"PERUN_SERVER=http://127.0.0.1:{bridge.port} PERUN_SECRET_DB={PASSWORD} {readings} --yes")
    bridge.cut()
    assert sum(sizes) >= 1_500_000 and done.returncode != 0 and "deliver:" not in done.stderr, done.stderr
    assert count_corrected(site) == 0


def test_problems_name_their_fix_and_change_nothing(site, readings):
    secret = f"PERUN_SECRET_DB={PASSWORD}"
    rule = READINGS.format("readings", 2)
    for environment, source, message in [
        ("", rule, "PERUN_SECRET_DB is not set; this command connects to the sink itself"),
        ("PERUN_SECRET_DB=wrong", rule, '12000 rows unconfirmed: connector "referenced": '),
        (secret, rule.replace(', upsert: "n"', ""), "inserts rows, so they would be stored twice; add `upsert:`"),
        (
            secret,
            rule.replace("emit(n, v: n * 2)", "emit(v: n, n: n % 10)"),
            "the rows of readings(n) overwrite each other",
        ),
        (secret, rule.replace("readings/+", "readings/#"), "the history lacks the inputs from readings/#"),
        ("", rule.replace("referenced", "db"), "does not reveal the parameter password; pass --connectors"),
    ]:
        (site.folder / "other.vpl").write_text(source)
        command = readings.replace("fixed", "other").replace("referenced", re.search(r"to\((\w+)", source)[1])
        done = site.shell(f"{environment} {command} --yes")
        assert done.returncode == 1 and message in done.stderr, done.stderr
    assert site.db.sql("SELECT count(*) FROM readings WHERE v = n") == [(12000,)]
    assert perun(site.cluster, "simulate", "a.vpl", "a.evt", "--deliver", "db").returncode == 2


def test_backlog_of_the_pipeline_is_refused(site):
    site.db.sql("CREATE TABLE queued (n int PRIMARY KEY, v int)")
    site.run("queued", READINGS.format("queued", 1))
    site.db.sql("ALTER TABLE queued RENAME TO hidden")
    site.send("queued/a", {"n": 1})
    wait_until(lambda: "queued/p" in site.shell("perun get backlogs").stdout, 60, "the backlog", every=0.3)
    done = site.shell_once(f"PERUN_SECRET_DB={PASSWORD} perun simulate queued/p --since 1h --deliver referenced --yes")
    site.cluster.api().discard_group("queued")
    assert done.returncode == 1 and BACKLOG_REFUSAL in done.stderr, done.stderr


def test_confirmed_delivery_counts_rejected_rows_and_survives_a_lost_connection(site, readings):
    site.db.sql("ALTER TABLE readings ADD CONSTRAINT plausible CHECK (v NOT IN (20000, 22000))")
    bridge = Bridge(site.db.port).open()
    connector = {**site.connectors[1], "name": "referenced"}
    connector["params"] = {**connector["params"], "port": str(bridge.port), "sslmode": "disable", "timeout_ms": "2000"}
    (site.folder / "bridged.json").write_text(json.dumps({"connectors": [connector]}))
    is_lost = threading.Event()
    bridge.from_target = (
        lambda data: data if is_lost.is_set() or b"INSERT 0 5" not in data else is_lost.set() or b"garbage!"
    )
    terminal, child_end = os.openpty()
    argv = [*readings.split(), "--connectors", "bridged.json"]
    with subprocess.Popen(
        argv, cwd=site.folder, env=site.environment(), stdin=child_end, stdout=child_end, stderr=child_end
    ) as child:
        os.close(child_end)
        seen = read_until(terminal, b"[y/N]")
        assert b"12000 rows from" in seen and count_corrected(site) == 0
        os.write(terminal, b"y\n")
        seen = read_until(terminal, b"not deleted")
    os.close(terminal)
    bridge.cut()
    assert b"delivered=11998 skipped=0 rejected=2" in seen and seen.count(b'constraint "plausible"') == 2
    assert (child.returncode, is_lost.is_set(), count_corrected(site)) == (1, True, 11997)
    site.db.sql("ALTER TABLE readings DROP CONSTRAINT plausible; UPDATE readings SET v = n")


def test_lookups_use_the_rows_of_that_time(site):
    rule = """stream Prices = Price.from(plant, topic: "prices/+")
stream Out = Use.from(plant, topic: "use").lookup(Prices, id).emit(n, v: Prices.eur * 1).to(db, table: "costs", upsert: "n")"""
    site.db.sql("CREATE TABLE costs (n int PRIMARY KEY, v int)")
    site.send("prices/a", {"id": "a", "code": "a", "eur": 3}, retain=True)
    site.run("costs", rule)
    site.send("use", {"n": 1, "id": "a"})
    site.db.wait_rows("SELECT FROM costs", 1)
    site.restart_worker()  # The history then starts from a snapshot of the table.
    since = now_ms() + 1
    wait_until(lambda: now_ms() > since)
    site.send("use", {"n": 2, "id": "a"})
    site.send("prices/a", {"id": "a", "code": "a", "eur": 5}, retain=True)
    site.send("use", {"n": 3, "id": "a"})
    site.db.wait_rows("SELECT FROM costs", 3)
    command = f"perun simulate costs/p costs.vpl --since {iso(since)} --deliver db --connectors connectors.yaml --yes"
    (site.folder / "costs.vpl").write_text(rule.replace("* 1", "* 10"))
    done = site.shell(command)
    assert done.returncode == 0, done.stderr
    assert site.db.sql("SELECT n, v FROM costs ORDER BY n") == [(1, 3), (2, 30), (3, 50)]
    (site.folder / "costs.vpl").write_text(rule.replace('"prices/+")', '"prices/+").emit(id: code, eur)'))
    done = site.shell(command)
    assert done.returncode == 1 and "`lookup` needs the rows of the table Prices" in done.stderr, done.stderr


@pytest.mark.parametrize("layout", ["alone", "shared", "hashed"])
def test_totals_continue_from_the_deployment_or_a_snapshot(site, layout):
    """The state of the first 6,000 keys fills several pages of the history."""
    rule = f"""stream Out = R.from(plant, topic: "{layout}/+").partition_by(k).aggregate(n: last(n), total: sum(v))
    .emit(n, v: total * 1).to(db, table: "{layout}", upsert: "n")"""
    fields, others = {}, {}
    if layout == "shared":
        other = 'stream N = R.from(plant, topic: "shared/+").aggregate(n: count()).where(n < 0).to(plant, topic: "n")'
        fields, others = {"feed": "all"}, {"q": {"source": other, "history": "1h", "feed": "all"}}
    if layout == "hashed":
        fields.update(replicas=2, partition_key="k")
    site.db.sql(f"CREATE TABLE {layout} (n int PRIMARY KEY, v int)")
    site.run(layout, rule, fields, others)
    readings = [{"n": n, "k": f"{n % 6000:0100}", "v": 1 + n % 7} for n in range(6100)]
    totals = {r["n"]: r["v"] + (readings[r["n"] - 6000]["v"] if r["n"] >= 6000 else 0) for r in readings}
    for start in range(0, 6000, 1000):
        site.send(f"{layout}/a", readings[start : start + 1000])
    site.db.wait_rows(f"SELECT FROM {layout}", 6000)
    site.restart_worker()
    since = now_ms() + 1
    wait_until(lambda: now_ms() > since)
    site.send(f"{layout}/a", readings[6000:])
    site.db.wait_rows(f"SELECT FROM {layout}", 6100)

    def deliver(source, start, *flags, shards=("#0", "#1") if layout == "hashed" else ("",)):
        (site.folder / "totals.vpl").write_text(source)
        options = f"--since {start} -q --deliver db --connectors connectors.yaml --yes {' '.join(flags)}"
        return site.shell("\n".join(f"perun simulate {layout}/p{shard} totals.vpl {options}" for shard in shards))

    def check(done, expected):
        assert done.returncode == 0, done.stderr
        assert dict(site.db.sql(f"SELECT n, v FROM {layout}")) == expected

    if layout == "hashed":
        done = deliver(rule.replace("* 1", "* 10"), iso(since), shards=[""])
        assert report(done) == (0, 100, 0) and "deliver each shard by itself, as in hashed/p#" in done.stderr
    recent = {n: v * (10 if n >= 6000 else 1) for n, v in totals.items()}
    check(deliver(rule.replace("* 1", "* 10"), iso(since)), recent)
    doubled = rule.replace("sum(v)", "sum(2 * v)")
    done = deliver(doubled, iso(since))
    assert done.returncode == 1 and "the update changed Out; pass --allow-state-reset" in done.stderr, done.stderr
    restarted = {**totals, **{r["n"]: 2 * r["v"] for r in readings[6000:]}}
    check(deliver(doubled, iso(since), "--allow-state-reset"), restarted)
    check(deliver(doubled, "1h"), {n: 2 * v for n, v in totals.items()})
    site.cluster.api().discard_group(layout)


def test_snapshot_with_an_input_backlog_is_not_the_start(site):
    rule = 'stream Out = R.from(plant, topic: "paused").aggregate(n: last(n), v: count()).to(db, table: "paused", upsert: "n")'
    site.db.sql("CREATE TABLE paused (n int PRIMARY KEY, v int)")
    site.run("paused", rule)
    assert site.shell("perun pause paused/p").returncode == 0
    site.send("paused", {"n": 1})
    wait_until(lambda: "paused/p" in site.shell("perun get backlogs").stdout, 60, "the backlog", every=0.3)
    site.restart_worker(is_running=False)
    assert site.shell("perun resume paused/p").returncode == 0
    site.db.wait_rows("SELECT FROM paused", 1)
    since = now_ms() + 1
    wait_until(lambda: now_ms() > since)
    site.send("paused", {"n": 2})
    site.db.wait_rows("SELECT FROM paused", 2)
    site.db.sql("DELETE FROM paused")
    done = site.shell(REPLACE.strip().replace("plant/hourly", "paused/p").replace("24h", iso(since)) + " --yes")
    assert report(done) == (1, 0, 0) and site.db.sql("SELECT * FROM paused") == [(2, 2)], done.stderr


def test_query_under_another_stream_name_is_refused(site):
    """The history has the rows of a query under the name of its stream, so a renamed stream would miss them."""
    rule = """stream Rates = Rate.from(db, query: "SELECT 'a' AS id, 3 AS eur")
stream Out = Use.from(plant, topic: "rated").lookup(Rates, id).emit(n, v: Rates.eur).to(db, table: "rated", upsert: "n")"""
    site.db.sql("CREATE TABLE rated (n int PRIMARY KEY, v int)")
    site.run("rated", rule, {"state": {"wait": "1h30m"}})
    (site.folder / "rated.vpl").write_text(rule.replace("Rates", "Tariffs"))
    done = site.shell("perun simulate rated/p rated.vpl --since 1h --deliver db --connectors connectors.yaml --yes")
    assert done.returncode == 1 and "the history lacks the inputs from Tariffs" in done.stderr, done.stderr


def test_shards_whose_clocks_differ_are_delivered_one_at_a_time(site):
    rule = """stream Out = R.from(plant, topic: "halls/+", time: ts, max_ahead: 1ms, allowed_lateness: 0s, idle: null).partition_by(topic(1)).window(100ms)
    .aggregate(hall: topic(1), start: window_start(), n: count() * 1).to(db, table: "halls", upsert: ["hall", "start"])"""
    site.db.sql("CREATE TABLE halls (hall text, start bigint, n int, PRIMARY KEY (hall, start))")
    site.run("halls", rule, pipeline={"shards": ["halls/a", "halls/b"]})
    start = now_ms() // 100 * 100 + 200
    wait_until(lambda: now_ms() > start + 100)
    site.send("halls/b", {"ts": start})
    site.send("halls/a", [{"ts": start}, {"ts": start + 100}])
    site.db.wait_rows("SELECT FROM halls", 1)
    site.send("halls/b", [{"ts": start + 1}, {"ts": start + 100}])
    site.db.wait_rows("SELECT FROM halls", 2)
    (site.folder / "halls.vpl").write_text(rule.replace("* 1", "* 10"))
    command = "perun simulate halls/p{} halls.vpl --since 1h --deliver db --connectors connectors.yaml --yes"
    done = site.shell(command.format(""))
    assert done.returncode == 1 and "deliver each shard by itself, as in halls/p#" in done.stderr, done.stderr
    assert [report(site.shell(command.format(f"#{shard}"))) for shard in (0, 1)] == [(1, 1, 0)] * 2
    assert site.db.sql("SELECT hall, n FROM halls ORDER BY hall") == [("a", 10), ("b", 20)]


def test_guide_reprocesses_dead_letters(site):
    rule = 'stream Out = R.from(plant, topic: "dirty/+", time: ts).emit(n, id: topic(1)).to(db, table: "dirty", upsert: "n")'
    reference = (ROOT / "docs/reference/connectors/postgresql.md").read_text()
    site.db.sql(re.search(r"CREATE TABLE dead_letters.*?;", reference, re.S)[0])
    site.db.sql("CREATE TABLE dirty (n int PRIMARY KEY, id text)")
    letters = {"connector": "db", "topic": "dead_letters"}
    site.run("dirty", rule, dead_letter=letters)
    for n in range(3):
        site.send("dirty/a b", {"n": n, "when": now_ms(), "filler": "x" * 100})
    site.db.wait_rows("SELECT FROM dead_letters", 3)
    site.run("dirty", rule.replace("ts)", "ts ?? when)"), dead_letter=letters)
    expected = [(n, "a b") for n in range(3)]
    done = site.shell(REPLACE.strip().replace("plant/hourly", "dirty/p") + " --yes")
    assert report(done) == (3, 0, 0) and site.db.sql("SELECT * FROM dirty ORDER BY n") == expected
    site.db.sql("DELETE FROM dirty")
    broker = f"-h 127.0.0.1 -p {site.cluster.broker.port}"
    assert site.shell(REPUBLISH.replace("plant/hourly", "dirty/p").replace("-h broker", broker)).returncode == 0
    assert site.db.wait_rows("SELECT * FROM dirty ORDER BY n", 3) == expected
