"""Tests rescaling a partitioned stateful pipeline (see ADR 0014).

All results are compared exactly, because one lost or duplicated input would shift every later window of its key.
PERUN_CUTS sets how often the replica count cycles through 2, 5 and 3 (default 1)."""
import json
import os
import pathlib
import threading
import time
from collections import Counter

import pytest

from tests.harness.broker import Bridge
from tests.harness.cluster import Cluster
from tests.harness.load import Sink, Source
from tests.harness.process import wait_until
from tests.process.http_sink_test import Server

RESCALES = int(os.environ.get("PERUN_CUTS", "1"))
RATE = 500
SENSORS = 97  # Number of sensor ids that Source cycles through.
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
    return [
        (seq, LENGTH, sum(seq - i * SENSORS for i in range(LENGTH)))
        for seq in range(events)
        if seq // SENSORS % LENGTH == LENGTH - 1
    ]


def group(replicas, source):
    return {
        "name": "g",
        "pipelines": [{"name": "p", "source": source, "replicas": replicas, "partition_key": "sensor"}],
    }


def instances(cluster):
    return cluster.api().get("pipeline-groups/g").json["placements"]


def deploy(cluster, replicas, source=PROGRAM, **connector):
    """Deploys the pipeline and puts two events into the window of each key. Returns the sink and the source."""
    cluster.add_mqtt_connector(**connector)
    assert cluster.api().post("pipeline-groups?wait=9", group(replicas, source)).json["status"] == "running"
    sums, seen = Sums(cluster.broker.port), Sink(cluster.broker.port, ["out/seen"], client_id="test-seen")
    events = Source(cluster.broker.port, ["in/0"]).publish(2 * SENSORS)
    assert seen.wait_distinct(2 * SENSORS)
    seen.close()
    wait_until(lambda: all(p["has_state"] for p in instances(cluster)), 30, "all replicas to report state")
    return sums, events


def rescale(cluster, replicas, source=PROGRAM):
    """Changes the number of replicas and returns the warnings about state resets."""
    response = cluster.api().put("pipeline-groups/g?wait=9", group(replicas, source))
    assert response.json["status"] == "running", response
    wait_until(lambda: len(instances(cluster)) == replicas, 30, "the removed replicas to stop")
    return [d["message"] for d in response.json["diagnostics"] if "is reset" in d["message"]]


def wait_for_progress(sums):
    assert sums.wait_distinct(sums.distinct() + SENSORS)


def check_exact(cluster, sums, events):
    events.stop().publish(LENGTH * SENSORS).close()
    assert sums.wait_distinct(len(expected(events.sent))), cluster.events_of("state_lost")
    sums.wait_quiet()
    sums.close()
    assert cluster.events_of("state_lost") == []
    got, wanted = Counter(sums.sums), Counter(expected(events.sent))
    assert (sorted((got - wanted).elements())[:10], sorted((wanted - got).elements())[:10]) == (
        [],
        [],
    ), "the first unexpected results and the first missing results"


def reset_causes(cluster, count):
    wait_until(lambda: len(cluster.events_of("state_lost")) >= count, 30, "the replicas to report a state reset")
    return {e["why"] for e in cluster.events_of("state_lost")}


def test_rescaling_under_load_keeps_the_state_of_every_key():
    with Cluster(coordinators=1, workers=3) as cluster:
        sums, events = deploy(cluster, 2)
        events.start(RATE)
        for replicas in [5, 3, 2] * (RESCALES - 1) + [5, 3]:
            assert rescale(cluster, replicas) == []
            wait_for_progress(sums)
        check_exact(cluster, sums, events)


def rescale_until_marker(cluster):
    """Starts a rescale and disconnects the broker when the first marker is published."""
    bridge, is_down = Bridge(cluster.broker.port).open(), threading.Event()

    def cut_at_marker(data):
        if b"$perun/cut/" in data and b"[]" in data and not is_down.is_set():
            bridge.cut()
            is_down.set()
        return data

    bridge.to_target = cut_at_marker
    sums, events = deploy(cluster, 2, port=str(bridge.port))
    assert cluster.api().put("pipeline-groups/g?wait=0", group(3, PROGRAM)).status < 300
    assert is_down.wait(30)
    events.publish(SENSORS)
    return sums, events, bridge


def test_rescale_waits_for_a_broker_that_goes_down_before_the_marker():
    with Cluster(coordinators=1, workers=2) as cluster:
        sums, events, bridge = rescale_until_marker(cluster)
        time.sleep(5.5)  # Longer than a connected replica waits for the marker.
        bridge.open()
        wait_until(lambda: {p["status"] for p in instances(cluster)} == {"Running"}, 30, "the rescale to finish")
        check_exact(cluster, sums, events)
        bridge.cut()


def test_rescale_resumes_after_all_workers_are_killed_before_the_marker():
    with Cluster(coordinators=1, workers=2) as cluster:
        sums, events, bridge = rescale_until_marker(cluster)
        for worker in cluster.workers:
            worker.kill()
        bridge.open()
        for worker in cluster.workers:
            worker.start()
        check_exact(cluster, sums, events)
        bridge.cut()


def test_rescale_waits_for_the_backlog_of_a_slow_sink():
    is_released = threading.Event()

    def respond_slowly(_seq, _number):
        is_released.wait(0.5)
        return 200

    server, source = Server(respond=respond_slowly), PROGRAM + "stream Hook = Sums.to(hook)\n"
    with Cluster(coordinators=1, workers=1) as cluster:
        hook = {"name": "hook", "connector_type": "http", "params": {"url": f"http://127.0.0.1:{server.port}/"}}
        assert cluster.api().post("connectors", hook).status == 201
        sums, events = deploy(cluster, 1, source)
        events.publish(3 * LENGTH * SENSORS).wait_acked()
        assert cluster.api().put("pipeline-groups/g?wait=0", group(2, source)).status < 300
        cluster.workers[0].process.wait_line("backlog", 60)
        is_released.set()
        wait_until(lambda: {p["status"] for p in instances(cluster)} == {"Running"}, 60, "the rescale to finish")
        check_exact(cluster, sums, events)
        wait_until(lambda: set(server.accepted()) == {row[0] for row in sums.sums}, 60, "all requests")
    server.stop()


def test_rescaling_from_and_to_one_replica_hides_the_barrier_from_wildcards():
    source = PROGRAM.replace('"in/0"', '"#", dead_letter: "$dead"').replace(
        "In.partition_by", "In.where(sensor is not null).partition_by"
    )
    with Cluster(coordinators=1, workers=1) as cluster:
        dead, letters = Sink(cluster.broker.port, ["$dead"], client_id="test-dead"), []
        dead.client.on_message = lambda _client, _data, message: letters.append(message.payload)
        sums, events = deploy(cluster, 1, source)
        events.start(RATE)
        for replicas in (3, 1):
            assert rescale(cluster, replicas, source) == []
            wait_for_progress(sums)
        check_exact(cluster, sums, events)
        dead.close()
        assert letters == []


def test_standby_of_a_new_replica_has_its_partitions():
    source = PROGRAM.replace('"out/sums"', '"out/sums", qos: 2')
    with Cluster(coordinators=1, workers=3) as cluster:
        sums, events = deploy(cluster, 2, source)
        events.start(RATE)
        assert rescale(cluster, 3, source) == []
        wait_until(
            lambda: all((p["standby"] or {}).get("in_sync") for p in instances(cluster)),
            30,
            "all replicas to have an in-sync standby",
        )
        cluster.worker(instances(cluster)[2]["worker_id"]).kill()
        wait_for_progress(sums)
        check_exact(cluster, sums, events)


def extra_sources(*topics, connector="mq", qos=1):
    return "".join(
        f'stream {connector}{n} = Other.from({connector}, topic: "{topic}", qos: {qos})\n'
        for n, topic in enumerate(topics)
    )


@pytest.mark.parametrize(
    "source",
    [
        PROGRAM + extra_sources("a/+/c", "a/b/+", "a/#"),
        PROGRAM + extra_sources("in/0", qos=0),
        PROGRAM + extra_sources("a", connector="twin"),
        PROGRAM.replace("partition_by(sensor)", "partition_by([sensor, 1])"),
    ],
    ids=["overlapping-inside-a-third", "qos-0-inside-qos-1", "connectors-of-one-connection", "composite-key"],
)
def test_state_is_kept_if_all_inputs_share_one_connection(source):
    with Cluster(coordinators=1, workers=1) as cluster:
        cluster.add_mqtt_connector("twin", topic="a")
        sums, events = deploy(cluster, 2, source)
        assert cluster.api().post("explain", group(3, source)).json["pipelines"][0]["keeps_state"] is True
        assert rescale(cluster, 3, source) == []
        check_exact(cluster, sums, events.start(RATE))


@pytest.mark.parametrize(
    "source, connector, cause",
    [
        (PROGRAM.replace("partition_by(sensor)", "partition_by([[sensor], 1])"), {}, ""),
        (PROGRAM.replace('"in/0"', '"in/0", qos: 0'), {}, "; an input uses `qos: 0` or `clean: true`"),
        (PROGRAM, {"client": "paho"}, "; the input connector uses `client: paho`"),
        (PROGRAM, {"clean": "true"}, "; an input uses `qos: 0` or `clean: true`"),
        (PROGRAM + extra_sources("a/+", "+/b"), {}, "; the pipeline reads from more than one connection"),
    ],
    ids=["computed-key", "qos-0", "paho", "clean", "overlapping"],
)
def test_unavoidable_state_reset_is_predicted_and_reported(source, connector, cause):
    with Cluster(coordinators=1, workers=1) as cluster:
        sums, events = deploy(cluster, 2, source, **connector)
        assert cluster.api().post("explain", group(3, source)).json["pipelines"][0]["keeps_state"] is False
        assert rescale(cluster, 3, source) == [
            "the state of `Sums` is reset because its partitioning across replicas changes"
        ]
        assert reset_causes(cluster, 2) == {"the update changed the partitioning of Sums" + cause}
        check_state_reset(sums, events)


@pytest.mark.parametrize(
    "source, connector",
    [(PROGRAM + extra_sources("a/+", "+/b"), {}), (PROGRAM, {"client_id": "old"})],
    ids=["overlapping", "client-id"],
)
def test_explain_predicts_a_state_reset_if_the_rescale_also_drops_a_session(source, connector):
    with Cluster(coordinators=1, workers=1) as cluster:
        cluster.add_mqtt_connector("plain")
        for client in deploy(cluster, 2, source, **connector):
            client.close()
        after = PROGRAM.replace("from(mq", "from(plain") if connector else PROGRAM
        plans = [cluster.api().post("explain", group(replicas, after)).json["pipelines"][0] for replicas in (2, 3)]
        assert [plan["keeps_state"] for plan in plans] == [True, False]


def check_state_reset(sums, events):
    """Asserts that the two events per key from deploy() were lost, and that all later events were counted."""
    events.publish(LENGTH * SENSORS).close()
    assert sums.wait_distinct(SENSORS)
    sums.wait_quiet()
    sums.close()
    assert sorted(sums.sums) == [
        (seq + 2 * SENSORS, n, total + 2 * SENSORS * LENGTH) for seq, n, total in expected(LENGTH * SENSORS)
    ]


def cluster_rejecting_barriers(workers, allowed=""):
    cluster = Cluster(coordinators=1, workers=workers, coordinator_flags=["--state-wait", "0"])
    (cluster.broker.folder / "acl").write_text("topic readwrite in/#\ntopic readwrite out/#\n" + allowed)
    with cluster.broker.config.open("a") as config:
        config.write(f"acl_file {cluster.broker.folder}/acl\n")
    return cluster


def test_pipeline_continues_if_the_broker_rejects_the_barrier():
    with cluster_rejecting_barriers(workers=1) as cluster:
        sums, events = deploy(cluster, 3)
        rescale(cluster, 2)
        assert reset_causes(cluster, 3) == {
            "the number of replicas changed, and the rescale marker did not arrive in time; "
            "let any backlog drain first, and allow $perun/cut/# at the broker"
        }
        check_state_reset(sums, events)


def test_barrier_falls_back_to_a_topic_without_a_dollar_that_other_pipelines_ignore():
    """ejabberd is an example of a broker that rejects topics starting with $."""
    other = 'stream All = Any.from(mq, topic: "perun/#", dead_letter: "out/other").to(mq, topic: "out/other")\n'
    with cluster_rejecting_barriers(workers=1, allowed="topic readwrite perun/#\n") as cluster:
        sums, events = deploy(cluster, 2)
        assert (
            cluster.api()
            .post("pipeline-groups?wait=9", {"name": "other", "pipelines": [{"name": "p", "source": other}]})
            .json["status"]
            == "running"
        )
        passed = Sink(cluster.broker.port, ["out/other"], client_id="test-other")
        events.start(RATE)
        assert rescale(cluster, 3) == []
        check_exact(cluster, sums, events)
        passed.client.publish("perun/last", '{"seq": 1}', qos=1)
        assert passed.wait_distinct(1) and (passed.seen("out/other"), passed.count) == ({1}, 1)
        passed.close()
        assert [line for line in cluster.workers[0].process.lines if " output_refused " in line] == []


def with_subscriptions(*topics):
    cluster = Cluster(coordinators=1, workers=1)
    allowed = [{"acltype": "subscribePattern", "topic": topic, "allow": True} for topic in ("in/#", "out/#", *topics)]
    (cluster.broker.folder / "rules.json").write_text(
        json.dumps(
            {
                "defaultACLAccess": {
                    "publishClientSend": True,
                    "publishClientReceive": True,
                    "subscribe": False,
                    "unsubscribe": True,
                },
                "clients": [],
                "roles": [{"rolename": "r", "acls": allowed}],
                "groups": [{"groupname": "all", "roles": [{"rolename": "r"}]}],
                "anonymousGroup": "all",
            }
        )
    )
    with cluster.broker.config.open("a") as config:
        config.write(
            f"plugin {next(pathlib.Path('/usr/lib').glob('*/mosquitto_dynamic_security.so'))}\n"
            f"plugin_opt_config_file {cluster.broker.folder}/rules.json\n"
        )
    return cluster


def test_broker_need_not_allow_the_fallback_barrier_topic():
    with with_subscriptions("$perun/cut/#") as cluster:
        sums, events = deploy(cluster, 2)
        assert rescale(cluster, 3) == []
        check_exact(cluster, sums, events)


def test_pipeline_continues_if_the_broker_rejects_the_barrier_subscription():
    with with_subscriptions() as cluster:
        sums, events = deploy(cluster, 2)
        rescale(cluster, 3)
        assert reset_causes(cluster, 3) == {
            "the number of replicas changed, and the broker refused a subscription to $perun/cut/#; allow it in the broker's ACL"
        }
        check_state_reset(sums, events)


def test_worker_crash_during_a_rescale_is_reported_and_the_pipeline_continues():
    """The broker rejects the barrier message, which keeps the rescale in progress until the worker is killed."""
    with cluster_rejecting_barriers(workers=3) as cluster:
        sums, events = deploy(cluster, 2)
        assert cluster.api().put("pipeline-groups/g", group(3, PROGRAM)).status in (200, 202)
        wait_until(
            lambda: cluster.api().get("pipeline-groups/g").json["rollout"]["state"] == "done",
            30,
            "the rescale to start",
        )
        cluster.worker(instances(cluster)[1]["worker_id"]).kill()
        assert reset_causes(cluster, 3)
        wait_until(
            lambda: cluster.api().get("pipeline-groups/g").json["status"] == "running", 60, "all replicas to run"
        )
        check_state_reset(sums, events)
