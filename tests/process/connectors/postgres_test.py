"""Tests the PostgreSQL connector with a real server and cluster. See also sink_contract_test.py."""
import base64
import datetime
import json
import os
import random
import socket
import subprocess
import threading
import time

import psycopg2
import pytest

from tests.drills.scenarios.m01_state_survives import RELAXED_PINGS
from tests.harness.broker import Bridge
from tests.harness.cli import perun
from tests.harness.cluster import Cluster
from tests.harness.load import Source
from tests.harness.postgres import PASSWORD, Postgres, program
from tests.harness.process import ROOT, free_port, wait_until
from tests.harness.sink_scene import SinkScene

KEY = "postgres-test-key-0123456789"
SYNC = b"S\0\0\0\4"
INSERTED = b"INSERT 0"
KILLS = int(os.environ.get("POSTGRES_KILLS", "2"))
TOTALS = '.emit(seq, total: (prev(total) ?? 0) + seq).to(db, table: "t")'


class Scene(SinkScene):
    """The connector `db` leads through `bridge` to a database without tables."""

    def __init__(self, cluster, db):
        super().__init__(cluster)
        self.db, self.bridge = db, Bridge(db.port).open()
        self.callback(lambda: self.bridge.cut())
        self.callback(self.api.discard_group, self.name)
        db.admin("DROP OWNED BY perun CASCADE; GRANT CREATE ON SCHEMA public TO perun")
        self.connect()

    def connect(self, **changes):
        self.put_connector(
            "db", "postgres", self.db.params(**{"port": self.bridge.port, "sslmode": "disable", **changes})
        )

    def put(self, operators, wait=9, dead_letter=None, refusal=None, params="", **settings):
        """Creates or updates the pipeline. More streams may follow the operators. With `refusal`, the check must fail
        with that message."""
        source = f'stream Out = Reading.from(mq, topic: "{self.name}", type: null{params}){operators}'
        pipelines = [{"name": "p", "source": source, **settings}]
        spec = {"name": self.name, "pipelines": pipelines, "dead_letter": dead_letter or {"connector": "letters"}}
        response = self.api.put(f"pipeline-groups/{self.name}?wait={wait}&allow_duplicates=true", spec)
        if refusal:
            assert response.status == 422 and refusal in response.json["failures"][0]["error"], response
            return
        response.require_success()
        if wait:
            self.wait_running()

    def wait_running(self):
        wait_until(lambda: self.api.get(f"pipeline-groups/{self.name}").json["status"] == "running", 60, "the group")

    def send(self, numbers):
        self.publish([{"seq": seq} for seq in numbers]).wait_for_publish()

    def check(self, count):
        assert self.db.wait_rows("SELECT seq FROM t ORDER BY seq", count) == [(seq,) for seq in range(count)]

    def lose_next_commit(self):
        """Discards the response to the next commit, and returns an event that is set at that moment."""
        is_lost = threading.Event()
        self.bridge.from_target = (
            lambda data: data if is_lost.is_set() or INSERTED not in data else is_lost.set() or b""
        )
        return is_lost

    def wait_lost(self, count):
        def lost():
            return sum(c["count"] for c in self.placement()["conditions"] if c["type"] == "outputs_lost")

        wait_until(lambda: lost() >= count, 30, f"{count} lost rows")
        assert lost() == count

    def wait_condition(self, kind):
        return wait_until(lambda: [c for c in self.placement()["conditions"] if c["type"] == kind], 30, kind)[0]


@pytest.fixture(scope="module")
def db():
    with Postgres() as server:
        yield server


@pytest.fixture(scope="module")
def secrets(tmp_path_factory):
    return tmp_path_factory.mktemp("secrets")


@pytest.fixture(scope="module")
def shared(secrets):
    flags = ["--secrets-dir", secrets]
    with Cluster(coordinators=1, workers=2, key=KEY, worker_flags=flags, env={"PGPASSWORD": PASSWORD}) as cluster:
        cluster.add_mqtt_connector()
        yield cluster


@pytest.fixture
def scene(shared, db):
    with Scene(shared, db) as started:
        yield started


# ---- Rows ----


def test_fields_fill_columns_and_omitted_columns_get_defaults(scene, db):
    db.sql(
        """CREATE TABLE t (id int GENERATED ALWAYS AS IDENTITY, deviceid text, "Odd ""name" text, n int, ms bigint,
           unit text NOT NULL DEFAULT 'C', note text DEFAULT 'none', time timestamptz, plain timestamp, day date,
           took interval, tags text[], extra jsonb, ok bool, exact numeric, raw bytea, frames bytea[], epoch float8,
           counts int[], times timestamp[])"""
    )
    attack = "'); DROP TABLE t; -- \\ \" $1 \n é😀"
    cases = [
        ({"deviceId": attack, "id": 99, attack: 1}, {"deviceid": attack}),
        ({'Odd "name': "x", "n": 20.0}, {'Odd "name': "x", "n": 20}),
        ({"unit": None, "note": None, "ok": False}, {"note": None, "ok": False}),
        ({"timestamp": 1500, "day": 86400000}, {"time": "1970-01-01T00:00:01.5+00:00", "day": "1970-01-02"}),
        ({"timestamp": 0, "time": "2026-03-01 10:00"}, {"time": "2026-03-01T10:00:00+00:00"}),
        ({"plain": "2026-03-01T10:00:00.123456+02:00"}, {"plain": "2026-03-01T08:00:00.123456"}),
        ({"took": 90000, "ms": "1970-01-01T00:00:02.000Z"}, {"took": "00:01:30", "ms": 2000}),
        ({"tags": ["a", "b,"], "extra": {"a": [1]}, "exact": 2**70},) * 2,
        ({"raw": [1, 255], "frames": [[], [2]]}, {"raw": "\\x01ff", "frames": ["\\x", "\\x02"]}),
        ({"epoch": "1970-01-01T00:00:02.000Z", "counts": [[1.0, None]]}, {"epoch": 2000, "counts": [[1, None]]}),
        ({"times": [0, "1970-01-01T02:00+02"]}, {"times": ["1970-01-01T00:00:00"] * 2}),
        ({"event_type": "Reading", "data": {"n": 7}}, {"n": 7}),
    ]
    scene.put('.to(db, table: "public.t")')
    scene.publish([event for event, _ in cases])
    rows = db.wait_rows("SELECT to_json(t) FROM t ORDER BY id", len(cases))
    for number, ((row,), (_, expected)) in enumerate(zip(rows, cases, strict=True), 1):
        if "time" not in expected:
            assert abs(datetime.datetime.fromisoformat(row.pop("time")).timestamp() - time.time()) < 600
        assert row == {**dict.fromkeys(row), "id": number, "unit": "C", "note": "none", **expected}


def test_upsert_keeps_the_last_value_of_10000_keys_beside_a_second_table(scene, db):
    db.sql(
        """CREATE TABLE latest (site int, dev int, v int, note text, PRIMARY KEY (site, dev));
           CREATE TABLE t (seq int, site int, dev int, FOREIGN KEY (site, dev) REFERENCES latest);
           INSERT INTO latest VALUES (0, 0, 5, 'kept')"""
    )
    scene.put(
        '\nstream Latest = Out.emit(site, dev, v).to(db, table: "latest", upsert: ["site", "dev"])'
        '\nstream All = Out.emit(seq, site, dev).to(db, table: "t")'
    )
    keys = [*range(10000), *[1, 2, 1] * 100, 0]
    events = [{"seq": seq, "site": key % 2, "dev": key // 2, "v": seq if key else None} for seq, key in enumerate(keys)]
    scene.publish(events[:6000])
    scene.publish(events[6000:])
    scene.check(len(events))
    stored = {(site, dev): v for site, dev, v in db.sql("SELECT site, dev, v FROM latest")}
    assert stored == {(event["site"], event["dev"]): event["v"] for event in events}
    assert db.sql("SELECT note FROM latest WHERE note IS NOT NULL") == [("kept",)]


def test_each_bad_row_becomes_one_row_of_the_dead_letter_table(scene, db):
    db.sql(
        """CREATE TABLE t (seq int NOT NULL CHECK (seq >= 0) UNIQUE DEFERRABLE INITIALLY DEFERRED, s varchar(2),
           at timestamptz, words tsvector, raw bytea);
           ALTER TABLE t ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
           CREATE POLICY own ON t USING (seq IS DISTINCT FROM 96);
           CREATE FUNCTION veto() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN RAISE SQLSTATE 'U0001'; END$$;
           CREATE TRIGGER veto BEFORE INSERT ON t FOR EACH ROW WHEN (new.seq = 97) EXECUTE FUNCTION veto();
           CREATE TABLE dead (perun_id text UNIQUE, at timestamptz, reason text, cause text, payload text)"""
    )
    bad = [
        ({"seq": -1}, "check constraint"),
        ({"seq": 0}, "duplicate key"),
        ({"s": "a"}, "not-null"),
        ({"seq": 90.5}, "invalid input syntax"),
        ({"seq": 91, "s": "abc"}, "too long"),
        ({"seq": 92, "s": "\0"}, "Unicode"),
        ({"seq": 93, "s": "\ud800"}, "json"),
        ({"seq": 94, "at": 1e18}, "timestamp"),
        ({"seq": 89, "at": 1772359200}, 'column "at" needs milliseconds'),
        ({"seq": 95, "_incomplete": True}, "incomplete"),
        ({"seq": 96}, "row-level security"),
        ({"seq": 97}, "U0001"),
        ({"seq": 98, "words": "'a"}, "tsvector"),
        ({"seq": 99, "raw": [256]}, "hexadecimal"),
        ({"other": 1}, "no field"),
    ]
    scene.put('.to(db, table: "t")', dead_letter={"connector": "db", "topic": "dead"})
    scene.publish("{")
    scene.publish([event for seq, (row, _) in enumerate(bad) for event in ({"seq": seq}, row)])
    first, *letters = db.wait_rows("SELECT reason, cause, payload FROM dead ORDER BY ctid", len(bad) + 1)
    assert first[0] == "malformed_json"
    for (reason, cause, payload), (row, expected) in zip(letters, bad, strict=True):
        assert (reason, json.loads(base64.b64decode(payload))) == ("output_refused", row) and expected in cause
    scene.check(len(bad))


@pytest.mark.parametrize("encoding", ["SQL_ASCII", "LATIN1", "UTF8"])
def test_escaped_text_is_stored_and_read_back_in_each_encoding(scene, db, encoding):
    name, text = encoding.lower(), '\x80°C \\u00b0 \\é "\n' + ("" if encoding == "LATIN1" else "€\ud7ff😀")
    db.admin(f"CREATE DATABASE {name} OWNER perun ENCODING '{encoding}' TEMPLATE template0")
    other = psycopg2.connect(host=db.folder, port=db.port, user="postgres", dbname=name, client_encoding="UTF8")
    other.autocommit = True
    scene.callback(other.close)
    cursor = other.cursor()
    cursor.execute('SET ROLE perun; CREATE TABLE t (seq int, "größe" text, j json, b jsonb, a text[])')
    scene.connect(database=name)
    scene.put('.to(db, table: "t")')
    row = {"seq": 1, "größe": text, "j": {text: [text]}, "b": [{text: text}], "a": [text]}
    scene.publish([row])
    rows = wait_until(lambda: cursor.execute("SELECT * FROM t") or cursor.fetchall(), 30, "the row")
    assert rows == [tuple(row.values())]
    scene.put(
        '.lookup(T, seq).emit(row: T).to(letters)\nstream T = Row.from(db, query: "SELECT * FROM t", refresh: 1s)'
    )
    scene.send([1])
    assert scene.wait_letters(1)[0]["row"] == row


def test_bad_rows_share_the_transaction_of_their_batch(scene, db):
    db.sql("CREATE TABLE t (seq int, v real, tx bigint DEFAULT txid_current())")
    scene.put('.to(db, table: "t")')
    scene.publish([{"seq": seq, "v": "n/a" if seq % 20 == 10 else 1} for seq in range(400)])
    rows = db.wait_rows("SELECT seq, tx FROM t ORDER BY ctid", 380)
    assert [seq for seq, _ in rows] == [seq for seq in range(400) if seq % 20 != 10]
    assert len({tx for _, tx in rows}) < 10  # A slow search commits early. One per bad row would be 20.
    assert [json.loads(base64.b64decode(e["payload"]))["seq"] for e in scene.wait_letters(20)] == [*range(10, 400, 20)]
    assert db.sql("SELECT stored_rows, (SELECT count(*) FROM perun_rejected) FROM perun_progress") == [(380, 20)]


def test_queued_rows_keep_their_time_and_local_date_through_a_takeover(scene, db):
    db.sql(
        "CREATE TABLE t (time timestamptz, seq int); CREATE TABLE days (site text, day date, time date, at timestamp)"
    )
    zones = {"Berlin": ', zone: "Europe/Berlin"', "Lima": ', zone: "America/Lima"', "Utc": ""}
    days = "".join(
        f'stream {site} = In.window(1d{zone}).aggregate(site: "{site}", day: window_start(), at: window_start())\n'
        for site, zone in zones.items()
    )
    scene.deploy_program(
        f'stream In = Reading.from(mq, topic: "{scene.name}", time: timestamp, time_unit: "s", allowed_lateness: 0s, idle: null)\n{days}'
        'stream Rows = In.where(seq < 2).to(db, table: "t")\nstream Days = merge(Berlin, Lima, Utc).to(db, table: "days")\n'
        "stream Marks = In.where(seq == 2).to(letters)"
    )
    scene.wait_in_sync()
    scene.bridge.cut()
    noon = datetime.datetime(2025, 3, 30, 12, tzinfo=datetime.timezone.utc)  # Berlin changes its offset on that day.
    times = [noon + datetime.timedelta(days=day) for day in (0, 1, 9)]
    scene.publish([{"seq": seq, "timestamp": int(at.timestamp())} for seq, at in enumerate(times)])
    scene.wait_letters(1)
    scene.kill_primary()
    scene.bridge.open()
    assert db.wait_rows("SELECT time FROM t ORDER BY seq", 2) == [(at,) for at in times[:2]]
    assert db.wait_rows("SELECT site, day::text, time::text, at::text FROM days ORDER BY 1, 2", 6) == [
        ("Berlin", "2025-03-30", "2025-03-30", "2025-03-30 00:00:00"),
        ("Berlin", "2025-03-31", "2025-03-31", "2025-03-31 00:00:00"),
        ("Lima", "2025-03-30", "2025-03-30", "2025-03-30 00:00:00"),
        ("Lima", "2025-03-31", "2025-03-31", "2025-03-31 00:00:00"),
        ("Utc", "2025-03-30", "2025-03-30", "2025-03-30 00:00:00"),
        ("Utc", "2025-03-31", "2025-03-31", "2025-03-31 00:00:00"),
    ]


# ---- Deployment ----


def test_host_list_follows_the_writable_server(scene, db):
    servers = {"127.0.0.2": db, "127.0.0.3": scene.enter_context(Postgres())}
    port = free_port()
    scene.enter_context(socket.create_server(("127.0.0.4", port)))  # It never responds.

    def make_writable(host):
        for name, server in servers.items():
            server.admin(f"ALTER USER perun SET default_transaction_read_only = {name != host}")
            server.admin("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'perun'")

    for host, server in servers.items():
        server.sql("CREATE TABLE t (seq int)")
        scene.callback(Bridge(server.port, port=port, host=host).open().cut)
    scene.callback(make_writable, "127.0.0.2")
    make_writable("127.0.0.3")
    scene.connect(host="127.0.0.4,127.0.0.2, 127.0.0.3", port=port, timeout_ms=500)
    scene.put('.emit(seq).to(db, table: "t")')
    for seq, host in enumerate(["127.0.0.3", "127.0.0.2"]):
        make_writable(host)
        scene.send([seq])
        assert servers[host].wait_rows("SELECT seq FROM t", 1) == [(seq,)]
    for hosts in ("a,,b", "a,", " ,a", "a:1,b:2"):
        response = scene.api.post("connectors", {"name": "x", "connector_type": "postgres", "params": {"host": hosts}})
        assert response.status == 400 and "without empty entries" in response.json["error"]


def test_wrong_targets_are_reported_and_the_running_version_continues(scene, db):
    db.sql("CREATE TABLE t (seq int NOT NULL, kwh real)")
    db.admin(
        """CREATE TABLE private (seq int); CREATE TABLE numbered (id serial, seq int); CREATE TABLE secured (seq int);
           CREATE TABLE keyed (seq int UNIQUE);
           ALTER TABLE secured ENABLE ROW LEVEL SECURITY; GRANT INSERT ON keyed, numbered, secured TO perun"""
    )
    good = '.emit(seq).to(db, table: "t")'
    scene.put('.emit(seq).to(db, table: "typo")', wait=0)
    scene.wait_error('connector "db": table "typo" does not exist')
    scene.send([0])
    scene.put(good)
    scene.check(1)
    mistakes = {
        '.emit(seq, kwhh).to(db, table: "t")': 'no writable column "kwhh"; did you mean "kwh"?',
        '.emit(kwh).to(db, table: "t")': 'column "seq" of table "t" needs a value',
        '.to(db, table: "t", upsert: "seq")': "CREATE UNIQUE INDEX ON t(seq)",
        '.to(db, table: "private")': "grant INSERT",
        '.to(db, table: "numbered")': "grant USAGE",
        '.to(db, table: "keyed", upsert: "seq")': "SELECT and UPDATE",
        '.to(db, table: "secured")': "create a policy",
        f'.lookup(A, seq){good}\nstream A = Row.from(db, query: "SELECT 1 / seq AS seq FROM t")': "division by zero",
        f'.lookup(A, seq){good}\nstream A = Row.from(db, query: "SELECT nope FROM t")': '"nope" does not exist',
    }
    for seq, (operators, message) in enumerate(mistakes.items(), 1):
        scene.put(operators, refusal=message)
        scene.send([seq])
        scene.check(seq + 1)


def test_rows_wait_for_a_table_that_disappears(scene, db):
    db.sql("CREATE TABLE t (seq int, total bigint)")
    scene.put(TOTALS)
    db.sql("ALTER TABLE t RENAME total TO renamed")
    scene.send(range(10))
    scene.wait_error('no writable column "total"')
    db.sql("ALTER TABLE t RENAME renamed TO total")
    scene.check(10)


@pytest.mark.parametrize("discards", [False, True], ids=["view", "discard"])
def test_correcting_a_table_name_loses_queued_rows_only_with_consent(scene, db, discards):
    def put(operators, query=""):
        source = f'stream Out = Reading.from(mq, topic: "{scene.name}", type: null){operators}'
        return scene.api.put(f"pipelines/{scene.name}/p?wait=9{query}", {"source": source})

    db.sql("CREATE TABLE old (seq int, total bigint)")
    scene.put(TOTALS.replace('"t"', '"old"'))
    db.sql("ALTER TABLE old RENAME TO t")
    scene.send(range(10))
    scene.wait_error("correct table; only if they are unwanted, drop them with 'perun apply --discard-backlog'")
    wait_until(lambda: b'"records":10,' in scene.api.get("metrics").body, what="the backlog")
    refused = put(TOTALS)
    assert refused.status == 409 and 'drops the table "old"' in refused.json["error"]
    assert scene.api.get(f"pipeline-groups/{scene.name}").json["version"] == 1
    if discards:
        assert put(TOTALS, "&discard_backlog=true").status == 200
        assert len(scene.wait_letters(10)) == 10
    else:
        db.sql("CREATE VIEW old AS SELECT * FROM t")
        wait_until(lambda: put(TOTALS).status == 200, 60, "the correction")
    scene.send([10])
    expected = [(seq, sum(range(seq + 1))) for seq in range(10 if discards else 0, 11)]
    assert db.wait_rows("SELECT seq, total FROM t ORDER BY seq", len(expected)) == expected


def test_update_is_refused_without_access_to_the_progress_tables(scene, db):
    db.sql("CREATE TABLE t (seq int, total bigint)")
    db.admin(f"CREATE USER other PASSWORD '{PASSWORD}'; GRANT INSERT ON t TO other")
    scene.put(TOTALS)
    scene.put_connector("other", "postgres", db.params(username="other"))
    scene.put(TOTALS.replace("db", "other"), refusal="DELETE on perun_progress")
    scene.send([0])
    scene.check(1)


def test_changed_columns_apply_to_the_next_row(scene, db):
    db.sql("CREATE TABLE t (seq int, v int)")
    scene.put('.to(db, table: "t")')
    changes = [("ALTER v TYPE numeric(5, 1)", 1.5), ("ALTER v TYPE real", 1.25), ("DROP v, ADD w int", None)]
    for seq, (change, value) in enumerate([*changes, ("ADD v text", "a")]):
        db.sql(f"ALTER TABLE t {change}")
        scene.publish({"seq": seq, "v": value})
        assert db.wait_rows(f"SELECT to_json(t) -> 'v' FROM t WHERE seq = {seq}", 1) == [(value,)]


def test_rows_wait_for_a_missing_policy_and_a_broken_trigger(scene, db):
    db.sql("CREATE TABLE t (seq int, total bigint)")
    scene.put(TOTALS)
    db.sql("ALTER TABLE t ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY")
    scene.send(range(10))
    scene.wait_error("create a policy")
    db.sql(
        """CREATE FUNCTION broken() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN EXECUTE 'typo'; END$$;
           CREATE TRIGGER broken BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION broken();
           CREATE POLICY open ON t USING (true)"""
    )
    scene.wait_error("typo")
    db.sql("DROP TRIGGER broken ON t")
    scene.check(10)


def test_tls_verifies_the_server_and_presents_a_client_certificate(scene, db, secrets):
    for name in ("localhost", "certified"):
        command = (
            f"req -x509 -newkey ec -pkeyopt group:P-256 -nodes -subj /CN={name} -keyout {name}.key -out {name}.crt"
        )
        subprocess.run(["openssl", *command.split()], cwd=secrets, check=True, capture_output=True)
    for name, source in {"server.crt": "localhost.crt", "server.key": "localhost.key", "ca": "certified.crt"}.items():
        db.write_private(name, (secrets / source).read_bytes())

    def error_with(**changes):
        scene.put_connector("probe", "postgres", {name: value for name, value in db.params(**changes).items() if value})
        return scene.api.post("connectors/test", {"name": "probe"}).json["error"]

    assert "does not support SSL" in error_with(ca_file="file:localhost.crt")
    assert "no password supplied" in error_with(password=None), "PGPASSWORD must not reach a server"
    db.write_private("postgresql.auto.conf", b"ssl=on\nssl_ca_file=ca\n")
    db.admin("CREATE USER certified IN ROLE perun; ALTER USER certified SET role = perun; SELECT pg_reload_conf()")
    wait_until(lambda: error_with(sslmode="require") is None, 30, "TLS")
    assert "does not match host name" in error_with(ca_file="file:localhost.crt")
    assert "certificate verify failed" in error_with(host="localhost", ca_file="file:certified.crt")
    files = {"ca_file": "file:localhost.crt", "cert_file": "file:certified.crt", "key_file": "file:certified.key"}
    db.sql("CREATE TABLE t (seq int, total bigint)")
    scene.connect(host="localhost", sslmode="verify-full", username="certified", **files)
    scene.put(TOTALS)
    scene.send(range(5000))
    scene.check(5000)


# ---- Operations and faults ----


def test_retries_for_a_missing_table_keep_their_connection(scene, db):
    db.sql("CREATE TABLE t (seq int)")
    scene.connect()
    scene.put('.emit(seq).to(db, table: "t")')
    scene.send([0])
    db.wait_rows("SELECT seq FROM t", 1)
    db.sql("ALTER TABLE t RENAME TO gone")
    scene.send([1])
    scene.wait_error("does not exist")
    backends, attempts = set(), set()

    def observe():
        rows = db.sql("SELECT pid, query_start FROM pg_stat_activity WHERE application_name = 'perun'")
        backends.update(pid for pid, _ in rows)
        attempts.update(rows)
        return len(attempts) >= 4

    wait_until(observe, 60, "several attempts", every=0.2)
    assert len(backends) == 1
    db.sql("ALTER TABLE gone RENAME TO t")
    assert db.wait_rows("SELECT seq FROM t ORDER BY seq", 2) == [(0,), (1,)]


def test_rows_stay_exact_through_edits_rescales_resets_and_redeployment(scene, db):
    db.sql("CREATE TABLE t (seq int, n int)")
    counts = '.partition_by(seq).aggregate(seq, n: count()).to(db, table: "t")'

    def restore():
        placement = scene.placement()
        worker, name = scene.cluster.worker(placement["worker_id"]), placement["pipeline_id"]
        saved = scene.cluster.api().post(f"pipelines/{scene.name}/{placement['pipeline_name']}/checkpoint").json
        worker.api.post(f"{name}/restore", {"checkpoint": saved["checkpoint"]}).require_success()

    def rescale(operators, replicas):
        """The load pauses, because both the old and the new shards would receive it."""
        source.stop().wait_acked()
        scene.put(operators, partition_key="seq", replicas=replicas)
        source.start(300)

    operations = [
        lambda: scene.put('.emit(seq, n: 2).to(db, table: "t")', partition_key="seq"),
        lambda: rescale('.emit(seq, n: 2).to(db, table: "t")', 2),
        lambda: scene.put(counts, partition_key="seq", replicas=2),
        lambda: rescale(counts, 1),
        restore,
        lambda: scene.api.post(f"pipeline-groups/{scene.name}/reset-state?wait=9").require_success(),
    ]
    scene.put('.emit(seq).to(db, table: "t")', partition_key="seq")
    scene.bridge.from_target = lambda data: time.sleep(0.02 * (INSERTED in data)) or data
    source = Source(scene.cluster.broker.port, [scene.name]).start(300)
    scene.callback(source.stop)
    for operation in operations:
        operation()
        db.wait_rows(f"SELECT FROM t WHERE seq > {source.sent}", 1)
    source.stop()
    source.close()
    scene.check(source.sent)
    scene.api.discard_group(scene.name).require_success()
    scene.put(counts)
    scene.send([source.sent])
    scene.check(source.sent + 1)


@pytest.mark.parametrize("operation", ["edit", "reset"])
def test_operation_during_an_outage_keeps_the_waiting_rows(scene, db, operation):
    db.sql("CREATE TABLE t (seq int, n int)")
    counts = '.partition_by(seq).aggregate(seq, n: count()).to(db, table: "t")'
    scene.put(counts)
    is_lost = scene.lose_next_commit()
    scene.send(range(20))
    assert is_lost.wait(30)
    scene.bridge.cut()
    scene.send(range(20, 40))
    scene.wait_error("refused")
    epoch = scene.placement()["epoch"]
    if operation == "reset":
        scene.api.post(f"pipeline-groups/{scene.name}/reset-state?wait=0").require_success()
    else:
        scene.put(counts + ".where(n > 0)", wait=0)
    wait_until(lambda: (now := scene.placement())["epoch"] > epoch and now["error"], 30, "the operation")
    scene.bridge.open()
    scene.wait_running()
    scene.send(range(40, 60))
    scene.check(60)


def test_successor_publishes_the_dead_letter_of_a_row_that_its_predecessor_rejected(scene, db):
    db.sql("CREATE TABLE t (seq int CHECK (seq >= 0))")
    scene.put('.to(db, table: "t")')
    scene.wait_in_sync()
    scene.bridge.from_target = lambda data: b"" if data.count(INSERTED) == 2 else data
    scene.send([-1, 0, 1])
    db.wait_rows("SELECT FROM perun_rejected", 1)
    db.sql("ALTER TABLE t DROP CONSTRAINT t_seq_check")
    scene.kill_primary()
    scene.bridge.from_target = bytes
    scene.bridge.cut()
    scene.bridge.open()
    scene.check(2)
    assert ["t_seq_check" in letter["cause"] for letter in scene.wait_letters(1)] == [True]


def test_successor_ends_a_backend_that_waits_for_the_rest_of_a_batch(scene, db):
    db.sql("CREATE TABLE t (seq int, total bigint)")
    scene.put(TOTALS)
    scene.wait_in_sync()
    has_ended = threading.Event()
    scene.callback(has_ended.set)

    def withhold_sync(data):
        if b"INSERT INTO perun_progress" in data:
            scene.bridge.to_target = bytes
            scene.bridge.pairs[-1][1].sendall(data.removesuffix(SYNC))
            has_ended.wait()
        return data

    scene.bridge.to_target = withhold_sync
    scene.send(range(10))
    db.wait_rows("SELECT FROM pg_locks WHERE relation = 't'::regclass AND mode = 'RowExclusiveLock'", 1)
    scene.kill_primary()
    scene.check(10)


def test_database_that_went_back_is_reported_and_old_progress_is_deleted(scene, db):
    db.sql("CREATE TABLE t (seq int, total bigint)")
    scene.put(TOTALS)
    for count in (10, 20):
        scene.send(range(count - 10, count))
        scene.check(count)
    db.sql(
        """UPDATE perun_progress SET count = count - 3, stored_rows = stored_rows - 3;
           INSERT INTO perun_progress SELECT 'old', connector, 1, 1, writer, '2000-01-01' FROM perun_progress"""
    )
    db.stop()
    db.start()
    scene.send(range(20, 30))
    scene.check(30)
    assert db.sql("SELECT stored_rows FROM perun_progress") == [(27,)]
    assert scene.wait_condition("outputs_lost")["count"] == 3
    db.sql("TRUNCATE t, perun_progress CASCADE")  # Restores a dump that predates the pipeline, without a reconnect.
    scene.send([0])
    scene.check(1)
    wait_until(lambda: scene.wait_condition("outputs_lost")["count"] == 30, 30, "the second loss")


def back_up(db):
    """Returns the statements that restore the current rows."""
    db.sql("CREATE TABLE t_backup AS TABLE t; CREATE TABLE progress_backup AS TABLE perun_progress")
    return """TRUNCATE t, perun_progress CASCADE; INSERT INTO t TABLE t_backup;
              INSERT INTO perun_progress TABLE progress_backup; DROP TABLE t_backup, progress_backup"""


def test_lost_rows_of_several_series_are_reported_once_by_an_idle_successor(scene, db):
    db.sql("CREATE TABLE t (seq int CHECK (seq >= 0))")
    store = '.emit(seq).to(db, table: "t")'
    scene.put(store, partition_key="seq")
    scene.send(range(10))
    scene.check(10)
    restore = back_up(db)
    operations = [
        lambda: scene.put(store, partition_key="seq", replicas=2),
        lambda: scene.put(store, partition_key="seq"),
        lambda: scene.put(store + ".where(seq > 0)", partition_key="seq"),
        lambda: scene.api.post(f"pipeline-groups/{scene.name}/reset-state?wait=9").require_success(),
    ]
    for done, operation in enumerate(operations, 1):
        scene.send([-1, *range(10 * done, 10 * done + 10)])
        scene.check(10 * done + 10)
        operation()
        scene.wait_running()
    scene.send(range(50, 60))
    scene.check(60)
    scene.wait_in_sync()
    scene.send([-1])  # The standby has the position once it has this later dead letter.
    scene.wait_letters(5)
    scene.bridge.cut()
    db.sql(restore)
    scene.kill_primary()
    scene.bridge.open()
    scene.wait_lost(50)

    scene.wait_in_sync()
    scene.kill_primary()
    restore = back_up(db)
    scene.send([10, -1])
    scene.check(11)
    scene.wait_letters(6)
    db.sql(restore)
    scene.wait_lost(51)


def test_only_a_copy_of_the_database_is_expected_to_have_its_rows(scene, db):
    def store(server, seq):
        scene.send([seq])
        server.wait_rows(f"SELECT FROM t WHERE seq = {seq}", 1)

    def switch(**params):
        epoch = scene.placement()["epoch"]
        scene.connect(**params)
        wait_until(lambda: scene.placement()["epoch"] > epoch, 30, "the update")
        scene.wait_running()

    other = scene.enter_context(Postgres())
    for server in (db, other):
        server.sql("CREATE TABLE t (seq int)")
    scene.put('.emit(seq).to(db, table: "t")')
    store(db, 0)
    db.stop()
    db.start()
    store(db, 1)
    switch(port=other.port)
    store(other, 2)
    switch()
    store(db, 3)

    # The same server at another address, restored to a time before the pipeline.
    scene.put('.emit(seq).to(db, table: "t").where(seq > 0)')
    scene.bridge.cut()
    db.sql("TRUNCATE t; DROP TABLE perun_progress, perun_rejected")
    switch(port=db.port)
    scene.wait_lost(3)

    # A third database, restored from a dump that lacks one row.
    store(db, 4)
    store(db, 5)
    db.admin("CREATE DATABASE restored OWNER perun")
    scene.callback(db.admin, "DROP DATABASE restored WITH (FORCE)")
    login = ["-h", db.folder, "-p", str(db.port), "-U", "postgres"]
    dump = subprocess.check_output([*program("pg_dump"), *login, "postgres"], cwd="/")
    store(db, 6)
    subprocess.run([*program("psql"), *login, "-q", "restored"], input=dump, check=True, cwd="/")
    switch(database="restored", port=db.port)
    scene.wait_lost(4)


def run_campaign(scene, faults):
    """Injects one fault at a time under load. Returns the stored rows and the expected rows."""
    db, rng = scene.db, random.Random(len(faults))
    source = Source(scene.cluster.broker.port, [scene.name]).start(500)
    scene.callback(source.stop)
    for number, fault in enumerate(faults):
        scene.wait_in_sync()
        db.wait_rows(f"SELECT FROM t WHERE seq > {source.sent + rng.randrange(20)}", 1)
        if number % 2 == 0:  # The other faults strike at a random point.
            assert scene.lose_next_commit().wait(30)
        if fault == "kill":
            scene.kill_primary()
            continue
        worker = scene.cluster.worker(scene.placement()["worker_id"])
        worker.process.freeze()
        db.wait_rows(f"SELECT FROM t WHERE seq > {source.sent}", 1)
        worker.process.thaw()
    source.stop()
    source.publish(1)
    source.close()
    db.wait_rows(f"SELECT FROM t WHERE seq = {source.sent - 1}", 1)
    print(f"{faults.count('kill')} kills, {faults.count('freeze')} freezes, {source.sent} rows")
    return db.sql("SELECT seq, total FROM t ORDER BY seq"), [(n, n * (n + 1) // 2) for n in range(source.sent)]


def test_campaign_of_kills_and_freezes_stores_exact_rows(db):
    faults = ["kill"] * KILLS + ["freeze"] * max(1, KILLS * 3 // 10)
    random.Random(1).shuffle(faults)
    with Cluster(
        coordinators=1, workers=3, coordinator_flags=RELAXED_PINGS, worker_flags=RELAXED_PINGS, relaxed_timeouts=False
    ) as cluster:
        cluster.add_mqtt_connector()
        with Scene(cluster, db) as scene:
            db.sql("CREATE TABLE t (seq int, total bigint); CREATE INDEX ON t (seq)")
            scene.put(TOTALS)
            stored, expected = run_campaign(scene, faults)
    assert stored == expected


def test_campaign_finds_duplicates_if_the_database_discards_the_progress(scene, db):
    db.sql("CREATE TABLE t (seq int, total bigint)")
    scene.put(TOTALS)
    db.sql(
        """CREATE FUNCTION discard() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
           CREATE TRIGGER discard BEFORE INSERT ON perun_progress FOR EACH ROW EXECUTE FUNCTION discard()"""
    )
    stored, expected = run_campaign(scene, ["kill"])
    assert len(stored) > len(expected) and set(stored) == set(expected)


# ---- Shared connections ----


class Rules(Scene):
    """Many pipelines on one worker. The server enforces a connection limit and logs each refusal."""

    def __init__(self, cluster, db, limit):
        super().__init__(cluster, db)
        self.callback(self.limit, -1)
        self.limit(limit)

    def limit(self, count):
        self.db.admin(f"ALTER USER perun CONNECTION LIMIT {count}")
        self.db.admin("SELECT pg_terminate_backend(pid, 30000) FROM pg_stat_activity WHERE usename = 'perun'")
        self.log_start = len(self.db.process.lines)

    def logged(self, part):
        return sum(part in line for line in self.db.process.lines[self.log_start :])

    def put_all(self, **programs):
        source = f'stream Out = Reading.from(mq, topic: "{self.name}", type: null)'
        pipelines = [{"name": name, "source": source + operators} for name, operators in programs.items()]
        self.api.put(
            f"pipeline-groups/{self.name}?wait=0", {"name": self.name, "pipelines": pipelines}
        ).require_success()
        wait_until(lambda: len(self.placements()) == len(programs), 30, "the placements")

    def placements(self):
        return self.api.get(f"pipeline-groups/{self.name}").json["placements"]

    def epochs(self):
        return {(p["pipeline_name"], p["epoch"]) for p in self.placements()}

    def errors(self):
        return {p["pipeline_name"]: p["error"] or "" for p in self.placements()}

    def wait_errors(self, part, names):
        wait_until(lambda: {name for name, e in self.errors().items() if part in e} == set(names), 30, part, every=0.1)

    def lock(self, statement):
        """Returns a function that releases the statement's locks."""
        connection = self.db.connect()
        self.callback(connection.close)
        connection.cursor().execute(f"BEGIN; {statement}")
        return connection.close

    def check_all(self, table, rules, count):
        expected = [(rule, seq) for rule in range(rules) for seq in range(count)]
        assert self.db.wait_rows(f"SELECT rule, seq FROM {table} ORDER BY 1, 2", len(expected)) == expected


@pytest.fixture(scope="module")
def alone():
    with Cluster(coordinators=1, workers=1) as cluster:
        cluster.add_mqtt_connector()
        yield cluster


def test_rules_share_eight_connections_despite_locks_slow_queries_and_edits(alone, db):
    writers = {f"w{n}": f'.emit(rule: {n}, seq).to(db, table: "locked")' for n in range(10)}
    upserts = {f"u{n}": f'.emit(rule: {n}, seq).to(db, table: "latest", upsert: "rule")' for n in range(10)}
    query = (
        '.lookup(L, seq).to(letters)\nstream L = Row.from(db, query: "SELECT * FROM delays, pg_sleep(s)", refresh: 1s)'
    )
    readers = {f"q{n}": query for n in range(10)}
    with Rules(alone, db, limit=8) as scene:
        db.sql(
            """CREATE TABLE t (seq int, total bigint); CREATE TABLE locked (rule int, seq int);
               CREATE TABLE latest (rule int UNIQUE, seq int); CREATE TABLE delays AS SELECT 0 AS seq, 0 AS s"""
        )
        scene.connect(port=db.port, timeout_ms=600000)
        scene.put_all(p=TOTALS, **writers, **upserts, **readers)
        scene.wait_running()
        scene.send([0])
        scene.check_all("latest", 10, 1)
        scene.check_all("locked", 10, 1)
        scene.wait_letters(10)

        unlock = scene.lock("LOCK locked; SELECT FROM latest FOR UPDATE")
        db.sql("UPDATE delays SET s = 600")
        sleepers = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'PgSleep'"
        old_sleepers = set(db.wait_rows(sleepers, 3))
        scene.send([1])
        scene.wait_errors("holds a lock", [*writers, *upserts])
        scene.send([2])
        scene.check(3)
        assert scene.api.post("connectors/test", {"name": "db"}).json["error"] is None

        # The edit cancels the queries. Their backends count together with those of the new address.
        unlock()
        epochs = scene.epochs()
        scene.connect(host="localhost", port=db.port)
        wait_until(lambda: not scene.epochs() & epochs, 60, "the edit", every=0.1)
        wait_until(lambda: not old_sleepers & set(db.sql(sleepers)), 30, "the cancelled queries to end", every=0.1)
        db.sql("UPDATE delays SET s = 0")
        scene.send([3])
        scene.check(4)
        scene.check_all("locked", 10, 4)
        db.wait_rows("SELECT FROM latest WHERE seq = 3", 10)
        assert scene.logged("too many connections") == 0


def test_rules_that_upsert_the_same_row_take_turns(alone, db):
    upserts = {f"u{n}": '.emit(id: 0, seq).to(db, table: "latest", upsert: "id")' for n in range(10)}
    with Rules(alone, db, limit=8) as scene:
        db.sql(
            """CREATE TABLE latest (id int UNIQUE, seq int); CREATE TABLE commits (id bigint UNIQUE);
               CREATE FUNCTION delay_commit() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
                   INSERT INTO commits VALUES (txid_current()) ON CONFLICT DO NOTHING;
                   IF FOUND THEN PERFORM pg_sleep(0.05); END IF; RETURN NULL; END $$;
               CREATE TRIGGER slow AFTER INSERT ON latest EXECUTE FUNCTION delay_commit()"""
        )
        scene.put_all(**upserts)
        scene.wait_running()
        wait_until(lambda: scene.send([0]) or len(db.sql("TABLE commits")) >= 60, 60, "60 commits", every=0.1)
        assert scene.logged("lock timeout") < len(db.sql("TABLE commits"))


def test_rows_wait_for_a_free_connection_and_then_share_it(alone, db):
    writers = {f"w{n}": f'.emit(rule: {n}, seq).to(db, table: "t")' for n in range(10)}
    query = (
        "stream L = Row.from(db, query: \"SELECT 0 AS seq, pg_advisory_lock(7), set_config('search_path', '', false)\")"
    )
    with Rules(alone, db, limit=0) as scene:
        db.sql("CREATE TABLE t (rule int, seq int)")
        scene.put_all(q=f".lookup(L, seq).to(letters)\n{query}", **writers)
        scene.wait_errors("too many connections", ["q", *writers])
        scene.send([0])
        scene.limit(1)
        scene.check_all("t", 10, 1)
        scene.wait_letters(1)
        scene.send([1])
        scene.check_all("t", 10, 2)
        assert db.sql("SELECT FROM pg_locks WHERE locktype = 'advisory'") == []
        assert scene.api.post("connectors/test", {"name": "db"}).json["error"] is None


def test_eviction_spares_the_transaction_of_another_rule(alone, db):
    with Rules(alone, db, limit=8) as scene:
        db.sql("CREATE TABLE t (seq int, total bigint); CREATE TABLE locked (rule int, seq int)")
        scene.put_all(p=TOTALS, w='.emit(rule: 0, seq).to(db, table: "locked")')
        scene.wait_running()
        is_paused, may_commit = threading.Event(), threading.Event()
        scene.callback(may_commit.set)

        def pause(data):
            """Withholds a response during the search for a bad row, so that the backend waits for its client."""
            if b"RELEASE" in data:
                is_paused.set()
                may_commit.wait()
            return data

        scene.bridge.from_target = pause
        db.sql("ALTER TABLE t ADD CHECK (seq < 1)")
        unlock = scene.lock("LOCK locked")
        scene.send([0, 1])
        waiting = "SELECT pid FROM pg_stat_activity WHERE state = 'idle in transaction' AND usename = 'perun'"
        assert is_paused.wait(60)
        backend = db.wait_rows(waiting, 1)
        timeouts = scene.logged("lock timeout")
        wait_until(lambda: scene.logged("lock timeout") > timeouts + 1, 30, "two retries, which evict")
        assert db.sql(waiting) == backend
        may_commit.set()
        unlock()
        scene.check(1)
        scene.check_all("locked", 1, 2)


# ---- Lookup tables ----


def test_query_table_is_refreshed_and_survives_a_takeover_without_the_database(scene, db):
    db.sql("CREATE TABLE assets AS SELECT id, 'a' || id AS name, 'Reading' AS type FROM generate_series(1, 10000) id")
    scene.put(
        ".lookup(Assets, id).emit(id, token, name: Assets.name).to(letters)\n"
        'stream Assets = Asset.from(db, query: "SELECT * FROM assets;", refresh: 1s)'
    )

    def names(*ids):
        token = random.random()
        scene.publish([{"id": key, "token": token} for key in ids])
        found = lambda: {e["id"]: e.get("name") for e in scene.letters.events() if e["token"] == token}
        wait_until(lambda: len(found()) == len(ids), 30, "the lookups")
        return [found()[key] for key in ids]

    assert names(1, 10000, 10001) == ["a1", "a10000", None]
    assert db.sql("SELECT to_regclass('perun_progress')") == [(None,)]
    scene.wait_in_sync()
    db.sql("DELETE FROM assets WHERE id > 2; UPDATE assets SET name = 'new' WHERE id = 1")
    wait_until(lambda: names(1, 2, 3) != ["a1", "a2", "a3"], 30, "the refresh", every=0.1)
    scene.bridge.cut()
    assert "database" in scene.wait_condition("table_incomplete")["fix"]
    assert names(1, 2, 3) == ["new", "a2", None]
    scene.wait_in_sync()
    scene.kill_primary()
    assert names(1, 2, 3) == ["new", "a2", None]
    db.sql("DELETE FROM assets")
    scene.bridge.open()
    wait_until(lambda: names(1, 2) == [None, None], 30, "the empty result", every=0.1)


def test_refreshes_keep_the_versions_of_timed_rows_and_reach_an_alarm(scene, db):
    db.sql("CREATE TABLE plans (id int, start timestamptz, max int)")
    db.sql("INSERT INTO plans VALUES (1, '2020-01-01', 10), (1, '2020-01-02', 20), (1, '2020-01-20', 1)")
    scene.put(
        """.lookup(Plan, id: 1)
        stream Plan = Row.from(db, query: "SELECT * FROM plans ORDER BY start DESC", refresh: 1s, time: start)
        stream Found = Out.emit(token, max: Plan.max).to(letters)
        stream Over = Out.where(v > 0).alarm(when: v > Plan.max).select(transition, max: Plan.max).to(letters)""",
        params=", time: ts",
    )

    def limits(*days, **fields):
        token = random.random()
        scene.publish([{"ts": f"2020-01-{day:02}T12:00:00Z", "token": token, **fields} for day in days])
        found = lambda: [e.get("max") for e in scene.letters.events() if e.get("token") == token]
        wait_until(lambda: len(found()) == len(days), 30, "the lookups")
        return found()

    def transitions():
        return [(e["transition"], e["timestamp"][8:13], e["max"]) for e in scene.letters.events() if "transition" in e]

    assert limits(1, 2, 3, v=15) == [10, 20, 20]
    assert "table_incomplete" not in str(scene.placement()["conditions"])  # Versions are not duplicates.

    # A correction applies to the alarm at once. A future version is withdrawn, and a past one stays.
    db.sql(
        "UPDATE plans SET max = 12 WHERE max = 20; DELETE FROM plans WHERE max IN (1, 10);"
        "INSERT INTO plans VALUES (1, '2020-01-10', 30)"
    )
    wait_until(lambda: len(transitions()) == 3, 30, "the corrected row")
    assert limits(1, 2) == [10, 12]
    scene.wait_in_sync()
    scene.kill_primary()
    assert limits(21) == [30]

    # An empty result ends the row, and late events still find its versions.
    db.sql("DELETE FROM plans")
    wait_until(lambda: limits(21) == [None], 30, "the empty result", every=0.1)
    assert limits(1, 2, 20) == [10, 12, 30]
    expected = [("raised", "01T12", 10), ("cleared", "02T00", 20), ("raised", "03T12", 12), ("cleared", "10T00", 30)]
    assert list(dict.fromkeys(transitions())) == expected  # The takeover may repeat an output.


def test_duplicate_keys_of_a_query_are_reported_until_they_are_gone(scene, db):
    db.sql("CREATE TABLE duty AS SELECT 1 AS seq, who FROM generate_series(1, 3) who")
    scene.put('.lookup(D, seq).to(letters)\nstream D = Row.from(db, query: "SELECT * FROM duty", refresh: 1s)')
    assert "duplicate keys, so 2 of its rows" in scene.wait_condition("table_incomplete")["cause"]
    db.sql("DELETE FROM duty WHERE who > 1")
    wait_until(lambda: "table_incomplete" not in str(scene.placement()["conditions"]), 30, "the condition to end")


def test_inputs_wait_until_the_query_first_succeeds(scene, db):
    db.sql("CREATE TABLE limits AS SELECT 0 AS seq, 'high' AS v")
    query = 'stream L = Row.from(db, query: "SELECT seq, v::int FROM limits", refresh: 1s)'
    scene.put(f".lookup(L, seq).emit(v: L.v).to(letters)\n{query}", wait=0)
    scene.wait_condition("table_incomplete")
    scene.send([0])
    wait_until(lambda: sum('integer: "high"' in line for line in db.process.lines) > 3, 30, "four attempts")
    db.sql("UPDATE limits SET v = '7'")
    assert scene.wait_letters(1)[0]["v"] == 7


# ---- The guide ----


def test_grafana_guide_stores_rows_that_its_dashboard_can_read(scene, db, tmp_path):
    guide = (ROOT / "docs/reference/connectors/postgresql.md").read_text()
    schema, connectors = ((ROOT / "docker/postgres" / name).read_text() for name in ("schema.sql", "connectors.yaml"))
    dashboard = json.loads((ROOT / "docker/monitoring/grafana/dashboards/ovens.json").read_text())
    query = dashboard["panels"][0]["targets"][0]["rawSql"]
    assert schema in guide and connectors in guide and query in guide
    db.admin(schema)
    scene.callback(db.admin, "DROP OWNED BY rules")
    scene.callback(scene.api.discard_group, "postgres-grafana")
    for host, port in {"mosquitto": scene.cluster.broker.port, "postgres": db.port}.items():
        connectors = connectors.replace(f"host: {host}", f'host: localhost, port: "{port}"')
    (tmp_path / "connectors.yaml").write_text(connectors)
    for path in (ROOT / "examples/postgres-grafana").iterdir():
        (tmp_path / path.name).write_text(path.read_text().replace("window(1m)", "window(100ms)"))
    result = perun(scene.cluster, "apply", tmp_path, "--api-key", KEY)
    assert result.returncode == 0 and ["is not verified" in line for line in result.stderr.splitlines()] == [
        True
    ], result
    scene.publish([{"oven": 1, "celsius": 70}, {"oven": 1, "celsius": 75}], "ovens/1")
    query = "SET LOCAL ROLE grafana; " + query.replace(
        "$__timeFilter(time)", "time BETWEEN now() - '1h'::interval AND now()"
    )
    assert [row[1:] for row in db.wait_rows(query, 1)] == [("1", 72.5)]
