"""Another number of replicas for a pipeline that remembers by its partition key (docs/adr/0014). Every result of every key is compared with ==: one input
lost or doubled would shift all windows behind it. PERUN_CUTS sets how often the replicas go 2 -> 5 -> 3 (1)."""
import json
import os
import pathlib
from collections import Counter

import pytest

from tests.harness.cluster import Cluster
from tests.harness.load import Sink, Source
from tests.harness.process import wait_until

CUTS = int(os.environ.get("PERUN_CUTS", "1"))
RATE = 500
SENSORS = 97                             # of a Source, in turn
LENGTH = 5
PROGRAM = f"""
stream In = SensorReading.from(mq, topic: "in/0")
stream Sums = In.partition_by(sensor).window({LENGTH}).aggregate(seq: last(seq), n: count(), sum: sum(seq)).to(mq, topic: "out/sums")
stream Seen = In.where(seq < {2 * SENSORS} and sensor is not null).emit(seq).to(mq, topic: "out/seen")
"""


class Sums(Sink):
    def __init__(self, port):
        self.sums = []
        super().__init__(port, ["out/sums"])

    def _on_message(self, client, data, message):
        fields = json.loads(message.payload)
        self.sums.append((fields["seq"], fields["n"], fields["sum"]))
        super()._on_message(client, data, message)


def expected(events):
    return [(seq, LENGTH, sum(seq - i * SENSORS for i in range(LENGTH))) for seq in range(events) if seq // SENSORS % LENGTH == LENGTH - 1]


def group(replicas, source):
    return {"name": "g", "pipelines": [{"name": "p", "source": source, "replicas": replicas, "partition_key": "sensor"}]}


def instances(cluster):
    return cluster.api().get("pipeline-groups/g").json["placements"]


def deploy(cluster, replicas, source=PROGRAM, **connector):
    """With something in the window of each key."""
    cluster.add_mqtt_connector(**connector)
    assert cluster.api().post("pipeline-groups?wait=9", group(replicas, source)).json["status"] == "running"
    sums, seen = Sums(cluster.broker.port), Sink(cluster.broker.port, ["out/seen"], client_id="test-seen")
    events = Source(cluster.broker.port, ["in/0"]).publish(2 * SENSORS)
    assert seen.wait_distinct(2 * SENSORS)
    seen.close()
    wait_until(lambda: all(p["has_state"] for p in instances(cluster)), 30, "the coordinators to know that all remember something")
    return sums, events


def change(cluster, replicas, source=PROGRAM):
    """Returns the warnings that something begins anew."""
    answer = cluster.api().put("pipeline-groups/g?wait=9", group(replicas, source))
    assert answer.json["status"] == "running", answer
    wait_until(lambda: len(instances(cluster)) == replicas, 30, "those that leave to be gone")
    return [d["message"] for d in answer.json["diagnostics"] if "begins anew" in d["message"]]


def go_on(sums):
    assert sums.wait_distinct(sums.distinct() + SENSORS)


def check_exact(cluster, sums, events):
    events.stop().publish(LENGTH * SENSORS).close()
    assert sums.wait_distinct(len(expected(events.sent))), cluster.events_of("state_lost")
    sums.wait_quiet()
    sums.close()
    assert cluster.events_of("state_lost") == []
    got, wanted = Counter(sums.sums), Counter(expected(events.sent))
    assert (sorted((got - wanted).elements())[:10], sorted((wanted - got).elements())[:10]) == ([], []), "the first that are too many, and that are missing"


def causes(cluster, count):
    wait_until(lambda: len(cluster.events_of("state_lost")) >= count, 30, "the replicas to say that they begin anew")
    return {e["why"] for e in cluster.events_of("state_lost")}


def test_replicas_come_and_go_under_load_and_each_key_is_exact():
    with Cluster(coordinators=1, workers=3) as cluster:
        sums, events = deploy(cluster, 2)
        events.start(RATE)
        for replicas in [5, 3, 2] * (CUTS - 1) + [5, 3]:
            assert change(cluster, replicas) == []
            go_on(sums)
        check_exact(cluster, sums, events)


def test_one_replica_becomes_several_and_one_again_and_no_wildcard_takes_the_marker():
    source = PROGRAM.replace('"in/0"', '"#", dead_letter: "$dead"').replace("In.partition_by", "In.where(sensor is not null).partition_by")
    with Cluster(coordinators=1, workers=1) as cluster:
        dead, letters = Sink(cluster.broker.port, ["$dead"], client_id="test-dead"), []
        dead.client.on_message = lambda _client, _data, message: letters.append(message.payload)
        sums, events = deploy(cluster, 1, source)
        events.start(RATE)
        for replicas in (3, 1):
            assert change(cluster, replicas, source) == []
            go_on(sums)
        check_exact(cluster, sums, events)
        dead.close()
        assert letters == []


def test_the_standby_of_a_new_replica_has_its_share():
    source = PROGRAM.replace('"out/sums"', '"out/sums", qos: 2')
    with Cluster(coordinators=1, workers=3) as cluster:
        sums, events = deploy(cluster, 2, source)
        events.start(RATE)
        assert change(cluster, 3, source) == []
        wait_until(lambda: all((p["standby"] or {}).get("in_sync") for p in instances(cluster)), 30, "all to have a standby again")
        cluster.worker(instances(cluster)[2]["worker_id"]).kill()
        go_on(sums)
        check_exact(cluster, sums, events)


def others(*topics, connector="mq", qos=1):
    return "".join(f'stream {connector}{n} = Other.from({connector}, topic: "{topic}", qos: {qos})\n' for n, topic in enumerate(topics))


@pytest.mark.parametrize("source", [
    PROGRAM + others("a/+/c", "a/b/+", "a/#"),
    PROGRAM + others("in/0", qos=0),
    PROGRAM + others("a", connector="twin"),
], ids=["crossing-inside-a-third", "qos-0-inside-qos-1", "connectors-of-one-connection"])
def test_what_comes_by_one_connection_is_kept_and_that_is_said(source):
    with Cluster(coordinators=1, workers=1) as cluster:
        cluster.add_mqtt_connector("twin", topic="a")
        sums, events = deploy(cluster, 2, source)
        assert cluster.api().post("explain", group(3, source)).json["pipelines"][0]["keeps_state"] is True
        assert change(cluster, 3, source) == []
        check_exact(cluster, sums, events.start(RATE))


@pytest.mark.parametrize("source, connector, cause", [
    (PROGRAM.replace("partition_by(sensor)", "partition_by([sensor, 1])"), {}, ""),
    (PROGRAM.replace('"in/0"', '"in/0", qos: 0'), {}, "; its inputs have `qos: 0`, or `clean: true`"),
    (PROGRAM, {"client": "paho"}, "; its connector has `client: paho`"),
    (PROGRAM, {"clean": "true"}, "; its inputs have `qos: 0`, or `clean: true`"),
    (PROGRAM + others("a/+", "+/b"), {}, "; its inputs come by several connections"),
], ids=["computed-key", "qos-0", "paho", "clean", "crossing"])
def test_what_cannot_be_kept_begins_anew_and_that_is_said_before_and_after(source, connector, cause):
    with Cluster(coordinators=1, workers=1) as cluster:
        sums, events = deploy(cluster, 2, source, **connector)
        assert cluster.api().post("explain", group(3, source)).json["pipelines"][0]["keeps_state"] is False
        assert change(cluster, 3, source) == ["`Sums` begins anew: it remembers nothing of before"]
        assert causes(cluster, 2) == {"the update changed how replicas share events out: Sums" + cause}
        check_anew(sums, events)


@pytest.mark.parametrize("source, connector", [(PROGRAM + others("a/+", "+/b"), {}), (PROGRAM, {"client_id": "old"})], ids=["crossing", "client-id"])
def test_nothing_is_promised_where_the_same_update_gives_up_a_session(source, connector):
    with Cluster(coordinators=1, workers=1) as cluster:
        cluster.add_mqtt_connector("plain")
        for client in deploy(cluster, 2, source, **connector):
            client.close()
        after = PROGRAM.replace("from(mq", "from(plain") if connector else PROGRAM
        plans = [cluster.api().post("explain", group(replicas, after)).json["pipelines"][0] for replicas in (2, 3)]
        assert [plan["keeps_state"] for plan in plans] == [True, False]


def check_anew(sums, events):
    """The first two events of each key are forgotten, and none after them."""
    events.publish(LENGTH * SENSORS).close()
    assert sums.wait_distinct(SENSORS)
    sums.wait_quiet()
    sums.close()
    assert sorted(sums.sums) == [(seq + 2 * SENSORS, n, total + 2 * SENSORS * LENGTH) for seq, n, total in expected(LENGTH * SENSORS)]


def without_markers(workers, allowed=""):
    cluster = Cluster(coordinators=1, workers=workers)
    (cluster.broker.folder / "acl").write_text("topic readwrite in/#\ntopic readwrite out/#\n" + allowed)
    with cluster.broker.config.open("a") as config:
        config.write(f"acl_file {cluster.broker.folder}/acl\n")
    return cluster


def test_a_broker_that_refuses_the_marker_stops_nothing():
    with without_markers(workers=1) as cluster:
        sums, events = deploy(cluster, 3)
        change(cluster, 2)
        assert causes(cluster, 3) == {"the number of replicas changed, and the marker did not come in time: "
                                      "let a backlog drain first, and allow $perun/cut/# at the broker"}
        check_anew(sums, events)


def test_a_broker_that_refuses_topics_with_a_dollar_gets_the_marker_without_and_it_is_no_event_for_others():
    """As ejabberd does."""
    other = 'stream All = Any.from(mq, topic: "perun/#", dead_letter: "out/other").to(mq, topic: "out/other")\n'
    with without_markers(workers=1, allowed="topic readwrite perun/#\n") as cluster:
        sums, events = deploy(cluster, 2)
        assert cluster.api().post("pipeline-groups?wait=9", {"name": "other", "pipelines": [{"name": "p", "source": other}]}).json["status"] == "running"
        passed = Sink(cluster.broker.port, ["out/other"], client_id="test-other")
        events.start(RATE)
        assert change(cluster, 3) == []
        check_exact(cluster, sums, events)
        passed.client.publish("perun/last", '{"seq": 1}', qos=1)
        assert passed.wait_distinct(1) and (passed.seen("out/other"), passed.count) == ({1}, 1)
        passed.close()
        assert [line for line in cluster.workers[0].process.lines if " output_refused " in line] == []


def with_subscriptions(*topics):
    cluster = Cluster(coordinators=1, workers=1)
    allowed = [{"acltype": "subscribePattern", "topic": topic, "allow": True} for topic in ("in/#", "out/#", *topics)]
    (cluster.broker.folder / "rules.json").write_text(json.dumps({
        "defaultACLAccess": {"publishClientSend": True, "publishClientReceive": True, "subscribe": False, "unsubscribe": True}, "clients": [],
        "roles": [{"rolename": "r", "acls": allowed}], "groups": [{"groupname": "all", "roles": [{"rolename": "r"}]}], "anonymousGroup": "all"}))
    with cluster.broker.config.open("a") as config:
        config.write(f"plugin {next(pathlib.Path('/usr/lib').glob('*/mosquitto_dynamic_security.so'))}\n"
                     f"plugin_opt_config_file {cluster.broker.folder}/rules.json\n")
    return cluster


def test_a_broker_need_not_allow_the_marker_without_a_dollar():
    with with_subscriptions("$perun/cut/#") as cluster:
        sums, events = deploy(cluster, 2)
        assert change(cluster, 3) == []
        check_exact(cluster, sums, events)


def test_a_broker_that_refuses_the_subscription_to_the_marker_stops_nothing():
    with with_subscriptions() as cluster:
        sums, events = deploy(cluster, 2)
        change(cluster, 3)
        assert causes(cluster, 3) == {"the number of replicas changed, and the broker refuses a subscription to $perun/cut/#: allow it"}
        check_anew(sums, events)


def test_a_death_in_the_middle_is_told_and_stops_nothing():
    """The broker holds the cut up: it refuses the marker."""
    with without_markers(workers=3) as cluster:
        sums, events = deploy(cluster, 2)
        assert cluster.api().put("pipeline-groups/g", group(3, PROGRAM)).status in (200, 202)
        wait_until(lambda: cluster.api().get("pipeline-groups/g").json["rollout"]["state"] == "done", 30, "the cut to be ordered")
        cluster.worker(instances(cluster)[1]["worker_id"]).kill()
        assert causes(cluster, 3)
        wait_until(lambda: cluster.api().get("pipeline-groups/g").json["status"] == "running", 60, "all to run")
        check_anew(sums, events)
