"""Tests changes to the hash shards of a stateful pipeline on MQTT (see ADR 0014).

All results are compared exactly, because one lost or duplicated input would shift every later window of its key.
No test publishes while both the old and the new shards are subscribed."""
import json
import threading
from collections import Counter

import pytest

from tests.harness.cluster import Cluster
from tests.harness.load import Sink, Source
from tests.harness.process import wait_until
from tests.process.connectors.http_sink_test import Server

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


def wait_for_shards(cluster, count):
    def is_finished():
        found = cluster.api().get("pipeline-groups/g").json
        return found["status"] == "running" and len(found["placements"]) == count

    wait_until(is_finished, 60, f"{count} shards", every=0.05)


def rescale(cluster, replicas, source=PROGRAM, query=""):
    """Changes the number of replicas and returns the warnings about state resets."""
    response = cluster.api().put(f"pipeline-groups/g?wait=9&allow_duplicates=true{query}", group(replicas, source))
    response.require_success()
    wait_for_shards(cluster, replicas)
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


def wait_for_release_of_old_copies(cluster):
    current = {p["pipeline_id"] for p in instances(cluster)}
    wait_until(
        lambda: {path.stem for path in cluster.folder.glob("perun-state/*/*.journal")} == current,
        what="the old copies to be released",
    )


def reset_causes(cluster, count):
    wait_until(lambda: len(cluster.events_of("state_lost")) >= count, 30, "the replicas to report a state reset")
    return {e["why"] for e in cluster.events_of("state_lost")}


def test_every_key_keeps_its_state_and_needs_only_the_topics_of_the_rules():
    cluster = Cluster(coordinators=1, workers=3)
    (cluster.broker.folder / "acl").write_text("topic readwrite in/#\ntopic readwrite out/#\n")
    with cluster.broker.config.open("a") as config:
        config.write(f"acl_file {cluster.broker.folder}/acl\n")
    with cluster:
        sums, events = deploy(cluster, 2)
        for replicas in 5, 3, 1, 2:
            events.publish(3 * SENSORS + 11).wait_acked()
            assert rescale(cluster, replicas) == []
        check_exact(cluster, sums, events)
        wait_for_release_of_old_copies(cluster)


def test_change_is_refused_without_confirmation_and_during_a_pause():
    with Cluster(coordinators=1, workers=1) as cluster:
        sums, events = deploy(cluster, 2)
        api = cluster.api()
        assert api.post("explain", group(3, PROGRAM)).json["pipelines"][0]["may_duplicate"] is True
        response = api.put("pipeline-groups/g", group(3, PROGRAM))
        assert (response.status, response.json["code"]) == (409, "confirmation_required")
        api.post("pipeline-groups/g/pause?wait=9").require_success()
        response = api.put("pipeline-groups/g?allow_duplicates=true", group(3, PROGRAM))
        assert (response.status, response.json["code"]) == (409, "shards_busy")
        api.post("pipeline-groups/g/resume?wait=9").require_success()
        check_exact(cluster, sums, events)


def test_change_is_refused_for_a_source_that_acknowledges_on_receipt():
    with Cluster(coordinators=1, workers=1) as cluster:
        sums, events = deploy(cluster, 2, client="paho")
        response = cluster.api().put("pipeline-groups/g?allow_duplicates=true", group(3, PROGRAM))
        assert response.status == 422 and "paho" in response.json["error"]
        check_exact(cluster, sums, events)


@pytest.mark.parametrize("is_killed", [False, True], ids=["undisturbed", "killed"])
def test_new_shards_wait_for_the_backlog_of_a_slow_sink(is_killed):
    is_released = threading.Event()

    def respond_slowly(_seq, _number):
        is_released.wait(0.5)
        return 200

    server, source = Server(respond=respond_slowly), PROGRAM + "stream Hook = Sums.to(hook)\n"
    source = source.replace('"out/sums"', '"out/sums", qos: 2')
    with Cluster(coordinators=1, workers=2) as cluster:
        hook = {"name": "hook", "connector_type": "http", "params": {"url": f"http://127.0.0.1:{server.port}/"}}
        assert cluster.api().post("connectors", hook).status == 201
        sums, events = deploy(cluster, 1, source)
        wait_until(lambda: (instances(cluster)[0]["standby"] or {}).get("in_sync"), 30, "the standby")
        holder = cluster.worker(instances(cluster)[0]["worker_id"])
        events.publish(3 * LENGTH * SENSORS).wait_acked()
        cluster.api().put("pipeline-groups/g?wait=0&allow_duplicates=true", group(2, source)).require_success()
        wait_until(lambda: cluster.api().get("pipeline-groups/g").json["rollout"]["state"] == "done", what="step 2")
        assert len(instances(cluster)) == 3
        if is_killed:
            for process in holder, cluster.coordinators[0]:
                process.kill()
                process.start()
            cluster.wait_leader()
        is_released.set()
        wait_for_shards(cluster, 2)
        check_exact(cluster, sums, events)
        wait_until(lambda: set(server.accepted()) == {row[0] for row in sums.sums}, 60, "all requests")
    server.stop()


@pytest.mark.parametrize("has_disk", [False, True], ids=["in-memory", "lost-journal"])
def test_standby_provides_the_state_of_a_stopped_shard(has_disk):
    """One old shard waits for its sink. The other has stopped, and then its worker loses the state."""
    is_released = threading.Event()
    server = Server(respond=lambda _seq, _number: (is_released.wait(30), 200)[1])
    source = PROGRAM.replace('"out/sums"', '"out/sums", qos: 2')
    source += f"stream Hook = Sums.where(seq % {SENSORS} == 1).to(hook)\n"
    with Cluster(coordinators=1, workers=2, worker_flags=[] if has_disk else ["--state-dir", "off"]) as cluster:
        hook = {"name": "hook", "connector_type": "http", "params": {"url": f"http://127.0.0.1:{server.port}/"}}
        assert cluster.api().post("connectors", hook).status == 201
        sums, events = deploy(cluster, 2, source)
        wait_until(lambda: all((p["standby"] or {}).get("in_sync") for p in instances(cluster)), 30, "the standbys")
        holders = {p["pipeline_id"]: cluster.worker(p["worker_id"]) for p in instances(cluster)}
        events.publish(LENGTH * SENSORS).wait_acked()
        cluster.api().put("pipeline-groups/g?wait=0&allow_duplicates=true", group(3, source)).require_success()
        wait_until(lambda: any(p["status"] == "Stopped" for p in instances(cluster)), what="an old shard to stop")
        (stopped,) = [p["pipeline_id"] for p in instances(cluster) if p["status"] == "Stopped"]
        holder = holders[stopped]
        holder.kill()
        (cluster.folder / "perun-state" / holder.id / f"{stopped}.journal").unlink(missing_ok=not has_disk)
        holder.start()
        wait_until(lambda: holder.api.get("/readyz").status == 200, 30, "the worker to restart")
        is_released.set()
        wait_for_shards(cluster, 3)
        check_exact(cluster, sums, events)
    server.stop()


def test_standby_of_a_new_replica_has_its_partitions():
    source = PROGRAM.replace('"out/sums"', '"out/sums", qos: 2')
    with Cluster(coordinators=1, workers=3) as cluster:
        sums, events = deploy(cluster, 2, source)
        assert rescale(cluster, 3, source) == []
        events.start(RATE)
        wait_until(
            lambda: all((p["standby"] or {}).get("in_sync") for p in instances(cluster)),
            30,
            "all replicas to have an in-sync standby",
        )
        cluster.worker(instances(cluster)[2]["worker_id"]).kill()
        wait_for_progress(sums)
        check_exact(cluster, sums, events)


@pytest.mark.parametrize(
    "source, connector",
    [
        (PROGRAM + 'stream A = Other.from(mq, topic: "a/+")\nstream B = Other.from(mq, topic: "+/b")\n', {}),
        (PROGRAM.replace("partition_by(sensor)", "partition_by([sensor, 1])"), {}),
        (PROGRAM, {"clean": "true"}),
    ],
    ids=["several-connections", "composite-key", "clean"],
)
def test_state_is_kept_with_any_input(source, connector):
    with Cluster(coordinators=1, workers=1) as cluster:
        sums, events = deploy(cluster, 2, source, **connector)
        assert cluster.api().post("explain", group(3, source)).json["pipelines"][0]["keeps_state"] is True
        assert rescale(cluster, 3, source) == []
        check_exact(cluster, sums, events)


def test_unavoidable_state_reset_is_predicted_and_reported():
    source = PROGRAM.replace("partition_by(sensor)", "partition_by([[sensor], 1])")
    with Cluster(coordinators=1, workers=1) as cluster:
        sums, events = deploy(cluster, 2, source)
        assert cluster.api().post("explain", group(3, source)).json["pipelines"][0]["keeps_state"] is False
        assert rescale(cluster, 3, source, "&allow_state_reset=true") == [
            "the state of `Sums` is reset because its keys do not determine their new shard"
        ]
        assert reset_causes(cluster, 2) == {"the update changed the partitioning of Sums"}
        check_state_reset(sums, events)


def check_state_reset(sums, events):
    """Asserts that the two events per key from deploy() were lost, and that all later events were counted."""
    events.publish(LENGTH * SENSORS).close()
    assert sums.wait_distinct(SENSORS)
    sums.wait_quiet()
    sums.close()
    assert sorted(sums.sums) == [
        (seq + 2 * SENSORS, n, total + 2 * SENSORS * LENGTH) for seq, n, total in expected(LENGTH * SENSORS)
    ]


def test_timers_that_fire_while_shards_merge_do_not_expire():
    """The shards stop at different times, so their merge fires the timers in between."""
    delayed = PROGRAM + 'stream Late = In.partition_by(sensor).delay(5s).to(mq, topic: "out/late", expires: 1h)'
    with Cluster(coordinators=1, workers=2) as cluster:
        late = Sink(cluster.broker.port, ["out/late"], client_id="test-late")
        sums, events = deploy(cluster, 4, delayed)
        events.start(4 * RATE)
        assert late.wait_distinct(3 * SENSORS)
        events.stop()
        assert rescale(cluster, 1, delayed) == []
        assert late.wait_distinct(events.sent)
        for client in late, sums, events:
            client.close()
