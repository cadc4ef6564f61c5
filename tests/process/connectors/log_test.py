"""The contract of every partitioned log, tested with a real cluster. To add a log, list its class in LOGS."""
import concurrent.futures
import datetime
import json
import threading
import time

import pytest

from tests.harness.cluster import Cluster
from tests.harness.kafka import Kafka, MockKafka
from tests.harness.logs import PARTITIONS, LogScene, Record
from tests.harness.nats import JetStream
from tests.harness.process import free_port, wait_until

LOGS = [
    JetStream,
    Kafka,
]
RELAY = ".to(web)"
COUNTER = ".emit(seq, n: (prev(n) ?? 0) + 1).to(web)"
BOTH = pytest.mark.parametrize("rule", [RELAY, COUNTER], ids=["stateless", "stateful"])


@pytest.fixture(scope="module")
def cluster():
    with Cluster(coordinators=1, workers=2) as started:
        yield started


@pytest.fixture(scope="module", params=LOGS)
def log(request, tmp_path_factory):
    with request.param(tmp_path_factory.mktemp("log")) as started:
        yield started


@pytest.fixture
def scene(cluster, log):
    with LogScene(cluster, log) as started:
        yield started


@pytest.mark.parametrize("start, first", [(None, 20), ("earliest", 0), ("time", 10)])
def test_start_position(scene, start, first):
    scene.send(10)
    time.sleep(0.01)
    if start == "time":
        start = datetime.datetime.now(datetime.UTC).isoformat(timespec="milliseconds")
    scene.send(10)
    scene.deploy_program(scene.source(f', start: "{start}"' if start else "") + RELAY)
    scene.send(10)
    scene.expect(range(first, 30))


def split_of(scene):
    return {"shards": PARTITIONS if scene.log.kind == "kafka" else [f"{scene.name}.{n}.*" for n in range(PARTITIONS)]}


def keyed(scene, rule):
    return f"{scene.source()}.partition_by({scene.log.key if scene.log.kind == 'kafka' else 'topic()'}){rule}"


def consent(scene):
    """A split of Kafka partitions resets the state, because a key does not determine its partition."""
    return f"allow_state_reset={str(scene.log.kind == 'kafka').lower()}"


def statuses(scene):
    return [placement["status"] for placement in scene.api.get(f"pipeline-groups/{scene.name}").json["placements"]]


def wait_for_instances(scene, count):
    wait_until(lambda: statuses(scene) == ["Running"] * count, 60, f"{count} instances", every=0.05)


@BOTH
def test_changed_shards_continue_at_the_commits(scene, log, rule):
    scene.send(9)
    scene.deploy_program(keyed(scene, rule))
    for scene.settings, count in (split_of(scene), PARTITIONS), (log.single_shard, 1):
        scene.send(30)
        scene.update(keyed(scene, rule), f"?{consent(scene)}")
        wait_for_instances(scene, count)
        scene.expect(range(9, scene.sent))


@BOTH
def test_split_and_merge_under_load_process_each_record_once(scene, log, rule):
    def change_shards():
        for scene.settings, count in [(split_of(scene), PARTITIONS), (log.single_shard, 1)] * 2:
            scene.update(keyed(scene, rule), f"?{consent(scene)}")
            wait_for_instances(scene, count)

    scene.deploy_program(keyed(scene, rule))
    with concurrent.futures.ThreadPoolExecutor() as pool:
        changes = pool.submit(change_shards)
        while concurrent.futures.wait([changes], 0.01).not_done:
            scene.send(7)
        changes.result()
    scene.send(3)
    scene.expect(range(scene.sent))
    if rule == COUNTER and log.kind != "kafka":  # A key does not determine its Kafka partition.
        counts = [(event["seq"], event["n"]) for request in scene.web.requests for event in request.events]
        assert [(seq, n) for seq, n in counts if n != seq // PARTITIONS + 1] == []


def test_edit_with_a_mistyped_topic_is_refused(scene):
    if isinstance(scene.log, MockKafka):
        pytest.skip("the mock creates every topic that a client asks for")
    scene.deploy_program(scene.source() + ".to(web)")
    mistyped = f'stream Out = Reading.from(log, topic: "{scene.log.filter("absent")}").to(web)'
    with pytest.raises(ValueError, match="422 .*absent"):
        scene.update(mistyped)
    assert scene.api.get(f"pipeline-groups/{scene.name}").json["version"] == 1
    scene.send(3)
    scene.expect(range(3))


def fail_after_update(scene, is_accepted):
    """A failing sink would block the update, so the other requests hang until the returned event is set."""
    is_updated = threading.Event()
    scene.web.respond = lambda request: 200 if is_accepted(request) else (is_updated.wait(30), 503)[1]
    return is_updated


def test_merge_waits_for_undelivered_outputs_and_survives_a_failover(scene, log):
    """One shard stops far behind the others, because its sink fails."""
    scene.settings = split_of(scene)
    scene.deploy_program(scene.source() + RELAY)
    wait_for_instances(scene, PARTITIONS)
    is_updated = fail_after_update(scene, lambda request: all(event["seq"] % PARTITIONS for event in request.events))
    scene.send(3000)
    scene.wait_events(2000)
    scene.settings = log.single_shard
    scene.update(scene.source() + RELAY, "?wait=0")
    is_updated.set()
    wait_until(lambda: statuses(scene).count("Stopped") == PARTITIONS - 1, 60, "the other shards to stop")
    scene.act("pause")
    scene.web.respond = lambda _: 200
    wait_for_instances(scene, 1)
    scene.kill_primary()
    scene.act("resume")
    scene.send(3)
    scene.expect(range(scene.sent))


@pytest.mark.parametrize("log", [JetStream], indirect=True)  # A running Kafka source would restore its commits.
def test_shard_without_its_commits_does_not_return_to_those_of_its_predecessor(scene, log):
    scene.deploy_program(scene.source() + RELAY)
    scene.settings = split_of(scene)
    scene.update(scene.source() + RELAY)
    scene.send(3)
    scene.expect(range(3))
    scene.act("pause")
    scene.update(scene.source() + ".where(seq >= 0)" + RELAY)  # Leaves nothing to commit.
    log.api("STREAM.PURGE.KV_perun_positions", filter=f"$KV.perun_positions.perun-{scene.placement()['pipeline_id']}.*")
    scene.kill_primary()
    assert "deleted" in scene.wait_condition("position_lost")["cause"]


def test_shards_replace_an_instance_that_reads_but_is_not_yet_running(scene):
    scene.put_connector("down", "http", {"url": f"http://127.0.0.1:{free_port()}"})
    relay = scene.source(', start: "earliest"') + RELAY
    pipeline = {"name": "p", "source": relay + "\nstream Never = Out.where(seq < 0).to(down)", **scene.settings}
    scene.api.post("pipeline-groups?wait=0", {"name": scene.name, "pipelines": [pipeline]}).require_success()
    scene.callback(scene.api.discard_group, scene.name)
    scene.send(9)
    scene.expect(range(9))
    scene.settings = split_of(scene)
    scene.update(relay)
    wait_for_instances(scene, PARTITIONS)
    scene.send(3)
    scene.expect(range(12))


def split_with_failing_sink(scene, rule):
    is_updated = fail_after_update(scene, lambda request: request.path == "/repaired")
    scene.deploy_program(keyed(scene, rule))
    scene.send(9)
    wait_until(lambda: scene.web.requests, 30, "a request")
    scene.settings = split_of(scene)
    scene.update(keyed(scene, rule), f"?wait=0&{consent(scene)}")
    is_updated.set()
    wait_for_rollout(scene)


def wait_for_rollout(scene):
    path = f"pipeline-groups/{scene.name}"
    wait_until(lambda: scene.api.get(path).json["rollout"]["state"] == "done", 60, "the rollout", every=0.05)


@pytest.mark.parametrize("log", [JetStream], indirect=True)
def test_corrected_connector_unblocks_a_replaced_shard(scene):
    split_with_failing_sink(scene, COUNTER)
    scene.put_connector("web", "http", {"url": scene.web.url + "/repaired"})
    wait_for_instances(scene, PARTITIONS)
    scene.send(3)
    scene.expect(range(12))


def test_replaced_shard_commits_after_an_outage_of_the_log(scene, log):
    split_with_failing_sink(scene, COUNTER)
    with log.outage():
        scene.web.respond = lambda _: 200
        scene.wait_events(1)
    wait_for_instances(scene, PARTITIONS)
    scene.send(3)
    scene.expect(range(12))


@pytest.mark.parametrize("log", [JetStream], indirect=True)
def test_replaced_shard_delivers_the_outputs_of_its_previous_version(scene, log):
    out = f"{scene.name}-out"
    rule = COUNTER.replace("web", f"log, {log.destination(out, 'seq')}")
    log.create(out)
    scene.deploy_program(keyed(scene, rule))
    log.api(f"STREAM.DELETE.{out}")
    scene.send(1)
    scene.wait_condition("sink_backlog")
    for scene.settings in log.single_shard, split_of(scene):
        scene.update(keyed(scene, ".where(seq >= 0)" + rule))
    time.sleep(3)  # Outlasts the attempts of a closing sink.
    log.create(out)
    wait_for_instances(scene, PARTITIONS)
    assert [json.loads(record.value)["seq"] for record in log.consume(out)] == [0]


@pytest.mark.parametrize("log", [JetStream], indirect=True)
@BOTH
def test_graceful_restart_repeats_no_output_of_a_slow_sink(scene, rule):
    scene.put_connector("web", "http", {"url": scene.web.url})
    scene.web.respond = lambda _: time.sleep(0.2) or 200
    scene.deploy_program(scene.source() + rule)
    if rule == COUNTER:
        scene.wait_in_sync()
    scene.send(2)
    scene.wait_events(2)
    scene.send(38)
    scene.wait_events(3)
    worker = scene.cluster.worker(scene.placement()["worker_id"])
    worker.process.terminate()
    scene.web.respond = lambda _: 200
    worker.start()
    scene.cluster.wait_workers_ready()
    scene.expect(range(40))


def test_deposed_owner_stops_reading_without_a_coordinator(log):
    with Cluster(coordinators=1, workers=2) as cluster, LogScene(cluster, log) as scene:
        scene.deploy_program(scene.source() + RELAY)
        deposed = cluster.worker(scene.placement()["worker_id"])
        deposed.process.freeze()
        wait_until(lambda: scene.placement()["worker_id"] not in (deposed.id, None), 60, "the failover", every=0.1)
        wait_for_instances(scene, 1)
        cluster.coordinators[0].process.freeze()
        scene.callback(cluster.coordinators[0].process.thaw)
        deposed.process.thaw()
        deposed.process.wait_line("another worker has taken over")
        for _ in range(3):
            scene.send(30)
            scene.expect(range(scene.sent))


def test_failover_keeps_counts_keys_and_headers(scene, log):
    out = f"{scene.name}-out"
    log.create(out)
    scene.deploy_program(
        f"{scene.source()}.partition_by({log.key}).emit(seq, device: {log.key}, n: (prev(n) ?? 0) + 1)"
        f".to(log, {log.destination(out, 'device')}, headers: {{n: n, absent: null}})"
    )
    for _ in range(2):
        scene.wait_in_sync()
        scene.send(1500)
        scene.kill_primary()
    scene.send(30)
    wait_until(lambda: len({r.headers[log.id_header] for r in log.consume(out)}) >= 3030, 60, "all outputs", every=0.3)
    records = log.consume(out)
    if not log.is_exactly_once:
        records = {r.headers[log.id_header]: r for r in records}.values()
    assert sorted((json.loads(r.value)["seq"], r.key, r.headers["n"], len(r.headers)) for r in records) == [
        (seq, f"k{seq % PARTITIONS}", str(seq // PARTITIONS + 1), 2) for seq in range(3030)
    ]


def test_stateless_successor_rereads_inputs_whose_outputs_were_not_delivered(scene):
    scene.deploy_program(scene.source() + RELAY)
    respond, scene.web.respond = scene.web.respond, lambda _: 503
    scene.send(50)
    scene.wait_error("503")
    time.sleep(1.2)  # Includes a commit.
    scene.kill_primary()
    scene.web.respond = respond
    scene.expect(range(50))


@BOTH
def test_update_neither_repeats_nor_skips(scene, rule):
    scene.deploy_program(scene.source(', start: "earliest"') + rule)
    scene.send(2000)
    scene.update(scene.source(', start: "earliest"') + ".where(seq >= 0)" + rule)
    scene.send(10)
    scene.expect(range(2010))


def test_outage_is_reported_and_loses_nothing(scene, log):
    scene.deploy_program(scene.source() + COUNTER)
    scene.send(100)
    with log.outage():
        scene.wait_error()
    scene.send(100)
    scene.expect(range(200))
    assert max(event["n"] for event in scene.web.events()) == 200


def test_replay_of_uneven_partitions_makes_no_event_late(scene, log):
    """Partition 0 needs several fetches, while the others fit into one."""
    for minute in range(12):
        value = json.dumps({"at": 1_700_000_040_000 + minute * 60_000, "padding": "x" * 300}).encode()
        log.produce(scene.name, [Record(value, partition) for partition in [0] * 900 + [1, 2]])
        time.sleep(0.003)
    sources = [
        f'stream S{n} = Reading.from(log, topic: "{topic}", start: "earliest", time: at, allowed_lateness: 1s, idle: null)\n'
        for n, topic in enumerate(log.partition_filters(scene.name))
    ]
    merged = "S0" if len(sources) == 1 else "merge(S0, S1, S2)"
    scene.deploy_program("".join(sources) + f"stream Out = {merged}.window(1m).aggregate(n: count()).to(web)")
    assert [event["n"] for event in scene.wait_events(10)] == [902] * 10


@pytest.mark.parametrize("log", [Kafka], indirect=True)
def test_slower_partition_is_not_late_across_an_edit_a_failover_and_a_deleted_group(scene, log):
    def outputs(field):
        """The HTTP sink can repeat outputs after the failover."""
        return sorted({(event["at"], event[field]) for event in scene.web.events() if field in event})

    def counts():
        return [count for _, count in outputs("n")]

    def send(second, partitions):
        values = {n: json.dumps({"at": 1_700_000_000 + second, "partition": n}).encode() for n in partitions}
        log.produce(scene.name, [Record(value, n) for n, value in values.items()])
        scene.sent += len(partitions)
        wait_until(lambda: len(outputs("partition")) == scene.sent, 60, "the events")

    program = scene.source(", time: at, allowed_lateness: 0s, idle: null") + ".to(web)\n"
    program += "stream Count = Out.window(1s).aggregate(at: min(at), n: count()).to(web)"
    scene.deploy_program(program)
    scene.wait_in_sync()
    for second in range(5):
        send(second, [0, 1])
    faults = [
        lambda: scene.update(f"{program}\nstream Never = Count.where(n < 0).to(web)"),
        lambda: (log.delete_commits(scene.name) if Kafka is MockKafka else None, scene.kill_primary()),
        lambda: None,
    ]
    for second, fault in enumerate(faults):
        send(second, [2])
        fault()
    wait_until(lambda: len(counts()) >= 2, 60, "the windows that the slowest partition has passed")
    for second in 3, 4:
        send(second, [2])
    send(9, range(PARTITIONS))
    wait_until(lambda: len(counts()) >= 5, 60, "all windows")
    assert counts() == [3] * 5 and "inputs_rejected" not in scene.conditions()


def test_lag_counts_unprocessed_records(scene):
    scene.deploy_program(scene.source() + ".where(seq % 1000 == 0)" + RELAY)
    scene.act("pause")
    scene.send(10000)
    scene.wait_lag(10000)
    scene.act("resume")
    scene.expect(range(0, 10000, 1000))
    scene.wait_lag(0)


def test_table_is_loaded_from_the_oldest_record_and_follows_updates(scene, log):
    table = f"{scene.name}-table"
    log.create(table)

    def put(numbers, label):
        rows = [Record(json.dumps({"seq": n, "label": label}).encode(), n % PARTITIONS, f"r{n}") for n in numbers]
        log.produce(table, rows)

    put(range(5000), "old")
    put([1], "replaced")
    scene.deploy_program(
        f'stream Labels = Label.from(log, topic: "{log.filter(table)}")\n'
        f"{scene.source()}.lookup(Labels, seq).emit(seq, label: Labels.label).to(web)"
    )
    scene.send(2)
    assert {event["seq"]: event["label"] for event in scene.wait_events(2)} == {0: "old", 1: "replaced"}
    put(range(2, 500), "live")
    wait_until(lambda: scene.send(1) or scene.wait_events(scene.sent)[-1]["label"] == "live", 30, every=0.1)


def test_headers_are_read_and_bad_records_become_dead_letters(scene, log):
    scene.deploy_program(scene.source() + '.emit(seq, site: header("site")).to(web)')
    oversized = json.dumps({"seq": 0, "padding": "x" * 1_100_000}).encode()
    log.produce(scene.name, [Record(oversized), Record(b"{"), Record(b'{"seq": 1}', headers={"site": "Köln"})])
    assert [(event["seq"], event["site"]) for event in scene.wait_events(1)] == [(1, "Köln")]
    assert sorted(letter["reason"] for letter in scene.wait_letters(2)) == ["malformed_json", "too_large"]


def test_oversized_input_names_the_limit(scene):
    scene.deploy_program(scene.source() + RELAY)
    scene.send(1, padding="x" * 1_100_000)
    assert "1 MiB" in scene.wait_condition("inputs_rejected")["fix"]


@pytest.mark.parametrize(
    "damage, cause, rule",
    [("expire", "retention", RELAY), ("recreate", "recreated", COUNTER)],
    ids=["expire", "recreate"],
)
def test_lost_position_stops_the_source_until_the_loss_is_accepted(scene, log, damage, cause, rule):
    scene.deploy_program(scene.source() + ".where(seq >= 0)" + rule)
    scene.send(30)
    scene.expect(range(30))
    scene.act("pause")
    scene.send(30)
    getattr(log, damage)(scene.name)
    scene.send(6)
    scene.reconnect()
    scene.act("resume")
    condition = scene.wait_condition("position_lost")
    assert cause in condition["cause"] and "on_data_loss" in condition["fix"]
    scene.expect(range(30))
    scene.configure(on_data_loss="continue")
    scene.expect([*range(30), *range(60, 66)])
    assert cause in scene.wait_condition("inputs_lost")["cause"]
    wait_until(lambda: "position_lost" not in scene.conditions(), 30, "the condition to end")


def test_stateless_pipeline_without_its_commits_does_not_begin_at_start(scene, log):
    scene.deploy_program(scene.source() + RELAY)
    scene.act("pause")
    scene.cluster.worker(scene.placement()["worker_id"]).process.freeze()  # It could restore the commits.
    log.delete_commits(scene.name)
    scene.send(6)
    scene.kill_primary()
    scene.update(scene.source() + ".where(seq >= 0)" + RELAY)
    scene.act("resume")
    assert "deleted" in scene.wait_condition("position_lost")["cause"]
    scene.configure(on_data_loss="continue")
    scene.expect(range(6))
    scene.wait_condition("inputs_lost")
    scene.configure()
    wait_until(lambda: "position_lost" not in scene.conditions(), 30, "the condition to end")
    assert scene.conditions()["inputs_lost"]["count"] == 1


def test_new_topic_and_recreated_group_begin_at_start(scene, log):
    log.create(other := f"{scene.name}-other")
    scene.send(3)
    scene.deploy_program(scene.source().replace(scene.name, other) + RELAY)
    scene.update(scene.source() + RELAY)
    scene.send(3)
    scene.expect(range(3, 6))
    scene.api.discard_group(scene.name).require_success()
    scene.deploy_program(scene.source(', start: "earliest"') + ".where(seq < 3)" + RELAY)
    scene.expect(range(6))


def test_connector_can_be_tested_and_sampled(scene, log):
    scene.send(5)
    assert scene.api.post("connectors/test", {"name": "log"}).json["ok"]
    sample = scene.api.post("connectors/log/sample", {"topic": log.filter(scene.name), "seconds": 1}).json
    assert sorted(json.loads(message["payload"])["seq"] for message in sample["messages"]) == list(range(5)), sample
    assert "topic is missing or invalid" in scene.api.post("connectors/log/sample", {}).json["error"]
