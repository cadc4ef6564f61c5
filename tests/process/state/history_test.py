"""Tests that workers keep past inputs, and that `perun simulate --since` reproduces the live results from them."""
import collections
import datetime
import io
import json
import re
import socket
import struct
import time
import urllib.request

import pytest

from tests.harness.cli import perun
from tests.harness.cluster import Cluster
from tests.harness.kafka import Kafka
from tests.harness.load import new_client
from tests.harness.logs import PARTITIONS, LogScene
from tests.harness.nats import JetStream
from tests.harness.postgres import Postgres
from tests.harness.preload import slow_disk
from tests.harness.process import wait_until
from tests.harness.stateful import pair, placement_of, wait_in_sync, with_state_dirs

BEGIN, END, ERROR, GAP, MESSAGE = range(5)
DOWNTIME, MISSING, DAMAGED = range(3)
HEAD = struct.Struct("<QQIIIHBB")
Record = collections.namedtuple("Record", "kind detail time number connector topic headers payload")

LOOKUP = """stream Limits = Limit.from(mq, topic: "limit/+")
stream In = Level.from(mq, topic: "level/+")
stream Each = In.lookup(Limits, tank).emit(seq, high: Limits.high).to(mq, topic: "out/each", qos: 2)
"""
TIMED = """stream Sums = In.window(200ms).aggregate(n: count(), sum: sum(seq)).to(mq, topic: "out/sums", qos: 2)
stream Total = In.emit(seq, total: (prev(total) ?? 0) + seq).to(mq, topic: "out/total", qos: 2)
stream Quiet = In.partition_by(tank).debounce(150ms).emit(seq).to(mq, topic: "out/quiet", qos: 2)
"""
ECHO = 'stream Echo = Level.from(mq, topic: "level/+").emit(seq).to(mq, topic: "out/each")\n'
NEIGHBOUR = 'stream Wide = Any.from(mq, topic: "%s").where(seq < 0).partition_by().emit(seq, before: prev(seq))'


class Plant:
    """A cluster with state directories, and a client that publishes inputs and records the outputs of g/p."""

    def __init__(self, cluster, folder):
        self.cluster, self.folder, self.sent, self.outputs = cluster, folder, 0, []
        cluster.add_mqtt_connector()
        self.client = new_client("plant")
        self.client.on_message = lambda _c, _d, m: self.outputs.append(f"{m.topic}\t{m.payload.decode()}")
        self.client.max_inflight_messages_set(200)
        self.client.connect("127.0.0.1", cluster.broker.port)
        self.client.loop_start()
        self.client.subscribe("out/#", 2)
        self.publish("sync", {})

    def put(self, source, others=(), **fields):
        pipelines = [{"name": "p", "source": source, **fields}, *others]
        return self.cluster.api().put("pipeline-groups/g?wait=9", {"pipelines": pipelines})

    def deploy(self, source, others=(), **fields):
        self.put(source, others, **fields).require_success()
        self.cluster.wait_running()

    def publish(self, topic, fields, retain=False):
        self.client.publish(topic, json.dumps(fields), 1, retain).wait_for_publish()

    def send(self, count, padding=0):
        for self.sent in range(self.sent + 1, self.sent + count + 1):
            tank = self.sent % 3
            fields = {"tank": tank, "seq": self.sent, "at": int(time.time() * 1000), "padding": "x" * padding}
            self.publish(f"level/{tank}", fields)

    def live(self, topic="out/each"):
        return [json.loads(line.split("\t")[1]) for line in list(self.outputs) if line.startswith(topic + "\t")]

    def settle(self):
        wait_until(
            lambda: {output["seq"] for output in self.live()} >= {self.sent, *range(1, self.sent)}, 60, "all outputs"
        )

    def simulate(self, *argv):
        result = perun(self.cluster, "simulate", "--topic", *argv)
        assert result.returncode == 0, result.stderr
        return result.stdout.splitlines(), result.stderr

    def inputs(self, query=""):
        time.sleep(0.002)  # The period excludes the current millisecond, in which the last input may have arrived.
        api = self.cluster.api()
        with urllib.request.urlopen(f"{api.url}{api.prefix}pipelines/g/p/inputs{query}", timeout=60) as response:
            return list(parse(response.read()))

    def files(self):
        return sorted(self.folder.glob("*/*.history/*"))

    def fill_files(self, count):
        """Publishes until the journal has been replaced `count` times."""
        for _ in range(count):
            before = set(self.files())
            wait_until(lambda: self.send(4, padding=20_000) or set(self.files()) - before, 60, "a compaction", 0.03)
        self.settle()


def parse(content):
    stream = io.BytesIO(content)
    while head := stream.read(HEAD.size):
        time_ms, number, payload, headers, topic, connector, kind, detail = HEAD.unpack(head)
        yield Record(kind, detail, time_ms, number, *map(stream.read, (connector, topic, headers, payload)))


def sequence(records):
    return [json.loads(r.payload)["seq"] for r in records if r.kind == MESSAGE and r.topic.startswith(b"level/")]


def gaps(records):
    return [record.detail for record in records if record.kind == GAP]


def without_times(lines):
    """Two sessions receive the same message at slightly different times."""
    return sorted(re.sub(r'"timestamp":"[^"]*"', "", line) for line in lines)


def now():
    time.sleep(0.002)  # Arrival times have a resolution of 1 ms.
    return datetime.datetime.now(datetime.UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")


@pytest.fixture
def plant(request, tmp_path):
    cluster = Cluster(
        coordinators=1,
        workers=getattr(request, "param", 1),
        worker_flags=["--state-sync-interval-ms", "100"],
        env=slow_disk(2),  # Separates the time of a snapshot from the time at which it is stored.
    )
    with with_state_dirs(cluster, tmp_path):
        made = Plant(cluster, tmp_path)
        yield made
        made.client.loop_stop()


@pytest.mark.parametrize("plant", [2], indirect=True)
@pytest.mark.parametrize("is_shared", [False, True], ids=["alone", "shared"])
def test_a_replay_equals_the_live_results(plant, is_shared):
    cluster = plant.cluster
    others = [{"name": "wide", "source": NEIGHBOUR % "level/#" + "\n" + NEIGHBOUR.replace("Wide", "W") % "limit/#"}]
    others = others if is_shared else []
    for tank in range(3):
        plant.publish(f"limit/{tank}", {"tank": tank, "high": tank}, retain=True)
    plant.publish("level/0", {"tank": 0, "seq": 0}, retain=True)
    plant.deploy(LOOKUP + TIMED, others)
    assert len(list(plant.folder.glob(f"{placement_of(cluster)[0]}/*.journal"))) == 1
    primary, _ = pair(cluster)
    plant.settle()
    since = now()  # The standby has the inputs from here on.
    plant.send(40)
    plant.publish("level/0/for-the-neighbour", {"tank": 0, "seq": 10**6})
    plant.client.publish("level/0", b"\xff not JSON", 1).wait_for_publish()
    plant.publish("limit/1", {"tank": 1, "high": 11}, retain=True)
    plant.fill_files(2)
    assert perun(cluster, "pause", "g").returncode == 0
    plant.send(20)
    plant.put("# An edit\n" + LOOKUP + TIMED, others).require_success()
    plant.send(20)
    assert perun(cluster, "resume", "g").returncode == 0
    plant.settle()
    wait_until(lambda: sum(output["n"] for output in plant.live("out/sums")) == plant.sent + 1, 60, "all windows")
    wait_until(lambda: len([o for o in plant.live("out/quiet") if o["seq"] > plant.sent - 3]) == 3, 60, "all timers")

    outputs, log = plant.simulate("g/p", "--since", "1h")
    assert sorted(outputs) == sorted(plant.outputs)
    assert {output["high"] for output in plant.live()} == {0, 1, 2, 11} and " rejected=1 " in log
    records = plant.inputs()
    assert sequence(r for r in records if r.payload[:1] == b"{") == list(range(plant.sent + 1))
    assert (records[0].kind, records[-1].kind, gaps(records)) == (BEGIN, END, [])
    assert {record.connector for record in records if record.kind == MESSAGE} == {b"mq"}

    wait_in_sync(cluster)
    primary.kill()
    plant.send(20)
    plant.settle()
    cluster.wait_running()  # The outputs can arrive before the coordinator has recorded the start.
    outputs, log = plant.simulate("g/p", "--since", since)
    replayed = [json.loads(line.split("\t")[1]) for line in outputs if line.startswith("out/each")]
    assert replayed == plant.live()[1:] and "idle or down" in log


@pytest.mark.parametrize("clock", ["", ", time: at, allowed_lateness: 50ms, idle: 300ms"], ids=["arrival", "event"])
@pytest.mark.parametrize("is_shared", [False, True], ids=["alone", "shared"])
def test_timers_are_replayed_across_a_restart(plant, clock, is_shared):
    rule = f"""stream In = Level.from(mq, topic: "level/+"{clock})
stream Each = In.emit(seq).to(mq, topic: "out/each", qos: 2)
stream Sums = In.window(100ms).aggregate(n: count()).to(mq, topic: "out/sums", qos: 2)
stream Silent = In.partition_by(tank).alarm(absent: 250ms).to(mq, topic: "out/silent", qos: 2)
"""
    others = [{"name": "wide", "source": NEIGHBOUR % "level/#"}] if is_shared else []
    plant.deploy(rule + ('stream Tick = timer(130ms).to(mq, topic: "out/tick", qos: 2)' if not clock else ""), others)
    plant.send(30)
    plant.settle()
    plant.cluster.workers[0].kill()
    plant.send(30)
    plant.cluster.workers[0].start()
    plant.cluster.wait_recovered()
    plant.send(30)
    plant.settle()
    wait_until(lambda: [o["transition"] for o in plant.live("out/silent")[-3:]] == ["raised"] * 3, 60, "the alarms")
    count = len(plant.outputs)
    outputs, _ = plant.simulate("g/p", "--since", "1h")
    if outputs[0].startswith("out/tick") and outputs[0] not in plant.outputs:
        del outputs[0]  # The history begins a moment before the rule starts, and a period can end in between.
    wait_until(lambda: len(plant.outputs) >= len(outputs), 60, "the live outputs of the same period")
    assert len(outputs) >= count and outputs == plant.outputs[: len(outputs)]


def test_a_corrected_rule_finds_rows_that_are_older_than_the_history(plant, tmp_path):
    with Postgres() as db:
        db.sql("CREATE TABLE names AS SELECT n AS tank, 'tank ' || n AS name FROM generate_series(0, 2) n")
        plant.cluster.add_connector("db", "postgres", db.params())
        plant.publish("limit/0", {"tank": 0, "high": 5}, retain=True)
        rule = 'stream Names = Row.from(db, query: "SELECT * FROM names")\n'
        rule += LOOKUP.replace(".emit(seq,", ".lookup(Names, tank).emit(seq, name: Names.name,")
        plant.deploy(rule, buffer="1MiB")
        plant.send(3)
        plant.settle()
    assert sorted(plant.simulate("g/p", "--since", "1h")[0]) == sorted(plant.outputs)
    first = plant.files()[0]
    plant.send(12, padding=150_000)
    plant.fill_files(1)
    wait_until(lambda: sum(file.stat().st_size for file in plant.files()[:-1]) <= 1 << 20, 30, "the eviction")
    records = plant.inputs()
    assert not first.exists() and gaps(records) == []
    assert 3 < sequence(records)[0] and sequence(records) == list(range(sequence(records)[0], plant.sent + 1))

    plant.publish("limit/1", {"tank": 1, "high": 6})
    plant.send(3)
    plant.settle()
    since, start = now(), plant.sent
    plant.send(3)
    plant.settle()
    until = now()
    plant.send(3)
    plant.settle()
    (path := tmp_path / "g" / "p.vpl").parent.mkdir()
    path.write_text(rule.replace("high: Limits.high", "high: Limits.high * 10"))
    for names in ([path], ["g/p", path]):
        outputs, _ = plant.simulate(*names, "--since", since, "--until", until)
        found = [(o["seq"], o["name"], o.get("high")) for o in (json.loads(line.split("\t")[1]) for line in outputs)]
        assert found == [(n, f"tank {n % 3}", [50, 60, None][n % 3]) for n in range(start + 1, start + 4)]
    path.write_text(rule.replace("SELECT *", "SELECT tank, upper(name) AS name"))
    assert "the lookup table Names was not loaded" in plant.simulate("g/p", path, "--since", since)[1]


@pytest.mark.parametrize(
    "settings",
    [{"replicas": 3, "partition_key": "tank"}, {"shards": ["level/0", "level/1", "level/2"]}],
    ids=["hash", "filter"],
)
def test_shards_are_merged_by_time_without_duplicates(plant, settings):
    plant.deploy(ECHO, history="1h", **settings)
    plant.send(60, padding=40_000)
    plant.settle()
    records = wait_until(lambda: len(sequence(found := plant.inputs())) >= 60 and found, 30, "the slowest shard")
    times = [record.time for record in records if record.kind == MESSAGE]
    assert sorted(sequence(records)) == list(range(1, 61)) and times == sorted(times) and gaps(records) == []
    assert without_times(plant.simulate("g/p", "--since", "1h")[0]) == without_times(plant.outputs)
    shards = [line for shard in range(3) for line in plant.simulate(f"g/p#{shard}", "--since", "1h")[0]]
    assert sorted(shards) == sorted(plant.outputs)


def test_overlapping_filters_deliver_each_message_once(plant):
    plant.deploy(ECHO + 'stream Zero = Other.from(mq, topic: "+/0").emit(seq).to(mq, topic: "out/zero")', history="1h")
    plant.send(9)
    plant.settle()
    wait_until(lambda: len(plant.live("out/zero")) == 3, 30, "the second stream")
    assert without_times(plant.simulate("g/p", "--since", "1h")[0]) == without_times(plant.outputs)


def test_restarts_missing_files_and_damage_are_named_as_gaps(plant):
    worker = plant.cluster.workers[0]
    plant.deploy(ECHO, history="1h")
    for stop in (lambda: worker.process.terminate(), worker.kill):
        plant.fill_files(1)
        stop()
        worker.start()
        plant.cluster.wait_recovered()
    plant.fill_files(3)
    missing = plant.sent
    plant.fill_files(3)
    records = plant.inputs()
    assert sequence(records) == list(range(1, plant.sent + 1)) and gaps(records) == [DOWNTIME, DOWNTIME]

    files = plant.files()
    # The inputs that arrive during a compaction are in two files, so the loss of one file need not leave a gap.
    for file in files:
        if b'"seq": %d,' % missing in file.read_bytes():
            file.unlink()
    content = bytearray(files[0].read_bytes())
    content[content.index(b'"seq": 3,')] ^= 1
    files[0].write_bytes(content)
    records = plant.inputs()
    assert gaps(records) == [DAMAGED, DOWNTIME, DOWNTIME, MISSING]
    assert {3, missing}.isdisjoint(sequence(records)) and sequence(records) == sorted(set(sequence(records)))
    log = plant.simulate("g/p", "--since", "1h")[1]
    assert "is damaged" in log and "evicted, or not stored" in log


@pytest.mark.parametrize("plant", [3], indirect=True)
@pytest.mark.parametrize("is_shared", [False, True], ids=["alone", "shared"])
def test_history_survives_a_rolling_restart_until_its_limits_or_a_deletion_end_it(plant, is_shared):
    cluster = plant.cluster
    others = [{"name": "wide", "source": NEIGHBOUR % "level/#", "history": "1h"}] if is_shared else []
    plant.deploy(ECHO, others, history="1h")
    primary, standby = pair(cluster)
    (idle,) = set(cluster.workers) - {primary, standby}
    for worker in (idle, standby, primary, idle, standby):
        plant.send(10)
        plant.settle()
        worker.process.terminate()
        plant.send(10)
        pair(cluster)
        worker.start()
        cluster.wait_workers_ready()
        cluster.wait_recovered()
    plant.fill_files(1)
    records = plant.inputs()
    assert sequence(records) == list(range(1, plant.sent + 1)) and set(gaps(records)) <= {DOWNTIME}

    (idle,) = set(cluster.workers) - set(pair(cluster))
    wait_until(lambda: not list((plant.folder / idle.id).glob("*.journal")), 30, "the release of the copy")
    idle.kill()
    assert list((plant.folder / idle.id).glob("*.history/*"))
    if is_shared:
        cluster.api().discard_group("g")
    else:
        plant.deploy(ECHO, history="1s")
    idle.start()
    wait_until(lambda: not list((plant.folder / idle.id).glob("*.history/*")), 30, "the removal of the history")


@pytest.mark.parametrize("plant", [2], indirect=True)
@pytest.mark.parametrize("is_shared", [False, True], ids=["alone", "shared"])
def test_inputs_that_a_frozen_primary_stores_after_its_replacement_appear_once(plant, is_shared):
    cluster = plant.cluster
    others = [{"name": "wide", "source": NEIGHBOUR % "level/#", "history": "1h"}] if is_shared else []
    plant.deploy(ECHO, others, history="1h")
    plant.send(10)
    plant.settle()
    primary, _ = pair(cluster)
    primary.process.freeze()
    plant.send(10)  # The broker sends these to the frozen primary, and later to its successor.
    plant.settle()
    since, first = now(), plant.sent + 1
    primary.process.thaw()
    cluster.wait_workers_ready()
    wait_until(lambda: pair(cluster)[1] is primary, 60, "the first primary to be the standby")
    plant.send(10)
    plant.settle()
    assert perun(cluster, "migrate", "g/p", "--to", primary.id).returncode == 0
    plant.send(10)
    plant.settle()
    records = plant.inputs()
    assert sequence(records) == list(range(1, plant.sent + 1)) and set(gaps(records)) <= {DOWNTIME}
    assert sequence(plant.inputs(f"?since={since}")) == list(range(first, plant.sent + 1))


def test_errors_name_the_cause_and_the_fix(plant):
    def refusal(*argv):
        result = perun(plant.cluster, "simulate", *argv)
        assert result.returncode != 0 and result.stdout == "", result
        return result.stderr

    plant.deploy(ECHO)
    assert "give it the setting `history: 24h`" in refusal("g/p", "--since", "1h")
    assert "must be a duration such as 24h, or off" in plant.put(ECHO, history="soon").json["error"]
    assert "remove `feed: none`" in plant.put(ECHO, history="1h", feed="none").json["error"]
    plant.deploy(ECHO, history="1h")
    plant.send(1)
    plant.settle()
    start = datetime.datetime.fromtimestamp(plant.inputs()[0].time / 1000, datetime.UTC)
    for period in (["--since", "3h", "--until", "2h"], ["--since", "2999-01-01T00:00:00Z"]):
        assert f"which is available from {start.isoformat(timespec='milliseconds')[:-6]}Z to" in refusal("g/p", *period)
    assert "--since must be an age" in refusal("g/p", "--since", "yesterday")
    assert plant.cluster.api().get("pipelines/g/p/inputs?until=x").status == 400
    assert "nope" in refusal("g/nope", "--since", "1h")
    assert "nope" in refusal("nope", "--since", "1h")
    report = plant.simulate("g", "--since", "1h")[1]
    assert f"history: g/p from {start.isoformat(timespec='milliseconds')[:-6]}Z" in report
    assert "starts later than --since 1h" in report
    assert "starts later" not in plant.simulate("g", "--since", "1ms")[1]

    plant.deploy(LOOKUP, history="off")
    assert "`history: off`" in refusal("g/p", "--since", "1h")
    wait_until(lambda: not plant.files(), 30, "the removal of the history")
    plant.deploy(LOOKUP)
    wait_until(plant.files, 30, "a new history")
    plant.cluster.api().discard_group("g")
    wait_until(lambda: not list(plant.folder.glob("*/*.history")), 30, "the removal with the pipeline")


def test_a_slow_client_gets_backpressure_and_learns_of_a_lost_worker(plant):
    plant.deploy(ECHO, history="1h")
    plant.send(100, padding=400_000)
    plant.settle()
    coordinator = plant.cluster.coordinators[0]
    with socket.create_connection(("127.0.0.1", coordinator.port), 60) as client:
        client.sendall(b"GET /api/v1/cluster/pipelines/g/p/inputs HTTP/1.0\r\nhost: 127.0.0.1\r\n\r\n")
        stream = client.makefile("rb")
        while stream.readline() != b"\r\n":
            pass
        assert len(sequence(plant.inputs())) == 100  # A coordinator without backpressure has both downloads by now.
        plant.cluster.workers[0].kill()
        records = list(parse(stream.read()))
    assert records[-1].kind == ERROR and b"worker" in records[-1].payload and len(sequence(records)) < 100


@pytest.mark.parametrize("kind", [JetStream, Kafka])
def test_a_partitioned_log_has_a_history(plant, kind, tmp_path):
    with kind(tmp_path) as log, LogScene(plant.cluster, log) as scene:
        scene.deploy_program(scene.source() + ".emit(seq, n: (prev(n) ?? 0) + 1).to(web)")
        scene.send(10 * PARTITIONS)
        live = scene.wait_events(10 * PARTITIONS)
        outputs, _ = plant.simulate(f"{scene.name}/p", "--since", "1h")
    assert [json.loads(line.split("\t")[1]) for line in outputs] == live
