"""Tests pipelines whose input is divided into shards by topic filters."""
import collections
import contextlib
import json
import threading

import pytest

from tests.harness.cli import perun
from tests.harness.cluster import Cluster
from tests.harness.load import new_client
from tests.harness.process import ROOT, wait_until

INPUT = 'stream In = Reading.from(mq, topic: "plant/+/+")\n'
TOTALS = f"""{INPUT}stream Factor = Row.from(mq, topic: "factors/+")
stream Totals = In.lookup(Factor, kind).partition_by([topic(1), topic(2)])
    .emit(site: topic(1), seq, total: (prev(total) ?? 0) + seq * Factor.factor).to(mq, topic: "out", qos: 2)
"""
FACTORS, DEVICES = (3, 5), 7


def spec(sites, source=TOTALS):
    shards = {"shards": [f"plant/{site}/#" for site in sites]} if sites else {}
    return {"name": "g", "pipelines": [{"name": "p", "source": source, **shards}]}


class Plant:
    """Publishes readings, and computes the results that TOTALS must produce for each site."""

    def __init__(self, cluster):
        self.cluster, self.api, self.seq, self.totals = cluster, cluster.api(), 0, collections.Counter()
        self.expected, self.received = collections.defaultdict(list), collections.defaultdict(list)
        self.client = new_client("plant")
        self.client.on_message = self.on_message
        self.client.connect("127.0.0.1", cluster.broker.port)
        self.client.subscribe("out", 2)
        self.client.loop_start()
        for kind, factor in enumerate(FACTORS):
            row = json.dumps({"kind": kind, "factor": factor})
            self.client.publish(f"factors/{kind}", row, qos=1, retain=True).wait_for_publish(30)

    def on_message(self, _client, _data, message):
        result = json.loads(message.payload)
        self.received[result["site"]].append((result["seq"], result["total"]))

    def publish(self, sites, rounds=2 * DEVICES):
        for self.seq in range(self.seq + 1, self.seq + 1 + rounds):
            device, kind = self.seq % DEVICES, self.seq % len(FACTORS)
            for site in sites:
                self.totals[site, device] += self.seq * FACTORS[kind]
                self.expected[site].append((self.seq, self.totals[site, device]))
                self.client.publish(f"plant/{site}/{device}", json.dumps({"seq": self.seq, "kind": kind}), qos=1)

    @contextlib.contextmanager
    def publishing(self, sites):
        stop = threading.Event()

        def run():
            while not stop.wait(0.02):
                self.publish(sites, 1)

        thread = threading.Thread(target=run)
        thread.start()
        try:
            yield
        finally:
            stop.set()
            thread.join()

    def check(self, sites):
        self.publish(sites)
        wait_until(lambda: all(self.seq in dict(self.received[site]) for site in sites), 60, "the last results")
        assert self.received == self.expected

    def check_each_device(self, sites):
        """Like check(), but devices of one site may belong to different shards."""
        self.publish(sites)
        for site in sites:
            wait_until(lambda: len(self.received[site]) >= len(self.expected[site]), 60, "the last results")
            got, wanted = (
                sorted(r[site], key=lambda result: result[0] % DEVICES) for r in (self.received, self.expected)
            )
            assert got == wanted

    def settled(self, count):
        """Waits for `count` instances with standbys on live workers. Returns their placements by shard."""

        def placements():
            alive = {worker.id for worker in self.cluster.workers if worker.process.is_alive()}
            found = self.api.get("pipeline-groups/g").json["placements"]
            ready = [p for p in found if p["status"] == "Running" and (p["standby"] or {}).get("in_sync")]
            ready = [p for p in ready if {p["worker_id"], p["standby"]["worker_id"]} <= alive]
            return len(found) == len(ready) == count and {p.get("shard"): p for p in found}

        return wait_until(placements, 60, f"{count} instances with standbys", every=0.05)

    def deploy(self, sites, source=TOTALS, query=""):
        self.api.put(f"pipeline-groups/g?wait=9&allow_duplicates=true{query}", spec(sites, source)).require_success()
        return self.settled(len(sites) or 1)

    def run(self, *argv, stdin=None):
        result = perun(self.cluster, *argv, stdin=stdin)
        return result.stdout + result.stderr

    def diff(self, sites):
        return self.run("diff", "-", stdin=json.dumps(spec(sites)))

    def findings(self, kind):
        return [f for f in json.loads(self.run("doctor", "-o", "json"))["findings"] if kind in f.values()]


@pytest.fixture(scope="module")
def cluster():
    with Cluster(coordinators=1, workers=3) as running:
        running.add_mqtt_connector()
        yield running


@pytest.fixture
def plant(cluster):
    made = Plant(cluster)
    yield made
    made.client.disconnect()
    made.client.loop_stop()
    made.api.discard_group("g")
    assert cluster.events_of("state_lost") == []


def test_results_are_exact_through_kills_scaling_and_an_edit(cluster, plant):
    def workers():
        return collections.Counter(p["worker_id"] for p in plant.settled(6).values())

    plant.deploy("abcdef")
    assert list(workers().values()) == [2, 2, 2]
    with plant.publishing("abcdef"):
        for number in range(2):
            victim = cluster.worker(workers().most_common(1)[0][0])
            victim.kill()
            assert victim.id not in workers()
            victim.id = f"added-{number}"
            victim.start()
            cluster.wait_workers_ready()
        plant.run("rebalance")
        wait_until(lambda: victim.id in workers(), 60, "a shard on the added worker")
        plant.run("drain", victim.id)
        assert victim.id not in workers()
        plant.run("drain", victim.id, "--undo")
        plant.deploy("abcdef", TOTALS + 'stream Never = In.where(seq < 0).to(mq, topic: "never")')
    plant.check("abcdef")


def test_unchanged_shards_keep_running_when_others_change(cluster, plant):
    def identities(placements):
        return [[placements[f"plant/{s}/#"][key] for key in ("pipeline_name", "pipeline_id")] for s in "bc"]

    first = identities(plant.deploy("abc"))
    plant.check("abc")
    assert "will keep running" in (added := plant.diff("dcba")) and "discarded" not in added
    assert '"plant/a/#" is removed and no longer read, and its state is discarded' in plant.diff("dcb")
    with plant.publishing("bc"):
        assert identities(plant.deploy("dcb", query="&allow_state_reset=true")) == first
    plant.publish("a")
    del plant.expected["a"][-2 * DEVICES :]
    plant.check("bcd")

    cluster.coordinators[0].kill()
    cluster.coordinators[0].start()
    cluster.wait_leader()
    cluster.wait_workers_ready()
    assert perun(cluster, "diff", "-", stdin=plant.run("export")).returncode == 0
    assert "g/p#3:" in (why := plant.run("simulate", "g/p", "-", stdin='>plant/d/1 {"seq":1,"kind":0}\n'))
    assert why.count('"site":"d"') == 1, why

    assert "group g was not changed" in plant.run("rollback", "g")
    assert perun(cluster, "rollback", "g", "--allow-state-reset").returncode == 0
    assert identities(plant.settled(3)) == first
    for device in range(DEVICES):
        del plant.totals["a", device]
    plant.check("abc")


def test_state_follows_its_keys_through_splits_and_merges(plant):
    plant.deploy("")
    for sites in "ab", ["a"] + [f"b/{device}" for device in range(DEVICES)], "ab", "":
        plant.check_each_device("ab")
        assert "twice" in (diff := plant.diff(sites)) and "discarded" not in diff
        assert "--allow-duplicates" in plant.run("apply", "-", stdin=json.dumps(spec(sites)))
        plant.deploy(sites)
    plant.check_each_device("ab")


def test_doctor_finds_topics_without_a_shard(plant):
    assert "match no shard are not read" in plant.diff("ab")
    plant.deploy("ab")
    with plant.publishing("abz"):
        (finding,) = wait_until(lambda: plant.findings("topic_without_shard"), 60, "doctor to sample the topic")
        assert "plant/z/" in finding["cause"]
        plant.deploy("abz")
        assert plant.findings("topic_without_shard") == []


def test_doctor_lists_only_the_pipelines_that_could_share_a_subscription(plant):
    def deploy(group, **pipelines):
        pipelines = [{"name": name, "source": INPUT, **fields} for name, fields in pipelines.items()]
        plant.api.put(f"pipeline-groups/{group}", {"pipelines": pipelines}).require_success()

    def subjects(kind):
        return [sorted(finding["subjects"]) for finding in plant.findings(kind)]

    deploy("g", all={}, part={"source": INPUT.replace("+/+", "a/1")}, split={"feed": "own"})
    assert subjects("same_topics") == subjects("not_shared") == []
    deploy("h", same={})
    deploy("x", a={"source": INPUT.replace("plant", "x")}, b={"source": INPUT.replace("plant", "x"), "buffer": "2MiB"})
    assert subjects("same_topics") == [["g/all", "g/part", "h/same"]]
    assert subjects("not_shared") == [["x/a", "x/b"]]


def test_pipelines_that_share_a_subscription_count_once_and_show_only_their_own_names():
    names = [f"rule{n}" for n in range(5)]
    with Cluster(coordinators=1, workers=2, worker_flags=["--max-pipelines", "3"]) as cluster:
        cluster.add_mqtt_connector()
        cluster.deploy("g", dict.fromkeys(names, INPUT))
        workers = cluster.api().get("workers").json["workers"]
        assert sorted((w["capacity_used"], w["assigned_pipelines"]) for w in workers) == [(0, []), (1, names)]
        kinds = {finding["kind"] for finding in json.loads(perun(cluster, "doctor", "-o", "json").stdout)["findings"]}
        assert "one_coordinator" in kinds and not kinds & {"worker_full", "no_failover_capacity"}
        for command in ("top", "get pipelines", "get conditions", "describe group g"):
            result = perun(cluster, *command.split())
            assert result.stdout and "+others" not in result.stdout, (command, result.stderr)


def test_the_example_runs_as_the_guide_describes(cluster, plant):
    cluster.add_mqtt_connector("plant")
    assert "W047" in plant.run("apply", str(ROOT / "examples/scale-out"))
    row = plant.run("get", "shards").splitlines()[2].split()
    assert row[:2] == ["scale-out/meters#1", "plant/oslo/#"] and "Running" in row
    plant.api.discard_group("scale-out").require_success()


COUNT = ".window(5).aggregate(n: count())"
SITES, LINES = ["plant/a/#", "plant/b/#"], ["plant/a/1", "plant/a/2", "plant/b/#"]
OTHER = '\nstream Other = Alarm.from(mq, topic: "plant/+/+/alarm")'


@pytest.mark.parametrize(
    "shards, rule, error",
    [
        (SITES, "In.where(v > 1)", None),
        (SITES, f"In.partition_by(topic()){COUNT}", None),
        (SITES, f"In.partition_by(topic(-2)){COUNT}", None),
        (SITES, f"In.partition_by([topic(1), dev]){COUNT}\nstream T = S.partition_by(topic(1)){COUNT}", None),
        (SITES, f"In.partition_by([topic(1), dev]){COUNT}\nstream T = S.partition_by(dev){COUNT}", "lacks `topic(1)`"),
        (SITES, f"In.emit(site: topic(1)).partition_by(site){COUNT}", None),
        (SITES, f"In.partition_by(_partition){COUNT}", "lacks `topic(1)`"),
        (SITES, f"In{COUNT}", "lacks `topic(1)`"),
        (SITES, f"In.partition_by(topic(2)){COUNT}", 'could span the shards "plant/a/#" and "plant/b/#"'),
        (LINES, f"In.partition_by(topic(1)){COUNT}", "lacks `topic(2)`"),
        (SITES, "In.distinct()", "lacks `topic(1)`"),
        (SITES, "In.partition_by().where(prev(v) > v)", "lacks `topic(1)`"),
        (SITES, "In as a -> In as b .within(1s)", "lacks `topic(1)`"),
        (SITES, f"join(In, Other).on(topic(1)).window(1s){OTHER}", None),
        (SITES, f"join(In, Other).on(In.dev == Other.dev).window(1s){OTHER}", "lacks `topic(1)`"),
        (SITES, f"In.lookup(T, n)\nstream T = In.partition_by(topic(1)){COUNT}", "`lookup` is stateful"),
        (SITES, "In.lookup(In, dev)", "also fills a lookup table"),
        (SITES, "timer(1s)", "once in every shard"),
        (["plant/a/#", "plant/+/1"], "In", "overlap"),
        (["plant/a/#", "plnt/b/#"], "In", "matches no topic"),
        (["plant/#/a"], "In", 'shard "plant/#/a":'),
        (["plant/a/*"], "In", "not wildcards in MQTT"),
        (["plant.a.>"], "In", "not wildcards in MQTT"),
        (SITES * 2, "In", "twice"),
        ([], "In", "1 to 64"),
        (4, "In", "no numbered partitions"),
    ],
)
def test_only_divisible_rules_are_accepted(cluster, shards, rule, error):
    pipeline = {"name": "p", "source": f"{INPUT}stream S = {rule}", "shards": shards}
    response = cluster.api().put("pipeline-groups/h?dry_run=true", {"pipelines": [pipeline]})
    assert response.status == (422 if error else 200), response
    assert not error or error in response.json["error"]
