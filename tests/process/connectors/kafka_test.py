"""The behavior that only Kafka has. log_test.py and sink_contract_test.py cover the rest."""
import base64
import json
import ssl
import subprocess
import time

import confluent_kafka
import pytest

from tests.harness import kafka_mock
from tests.harness.cluster import Cluster
from tests.harness.kafka import Kafka, MockKafka
from tests.harness.logs import LogScene, Record
from tests.harness.process import wait_until

COUNTER = ".emit(seq, n: (prev(n) ?? 0) + 1).to(web)"
Error = confluent_kafka.KafkaError
needs_mock = pytest.mark.skipif(Kafka is not MockKafka, reason="injects faults into the mock cluster")


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    folder = tmp_path_factory.mktemp("kafka")
    cluster = Cluster(coordinators=1, workers=1, key="k" * 32, worker_flags=["--secrets-dir", folder])
    with Kafka(folder) as log, cluster:
        yield cluster, log, folder


@pytest.fixture
def scene(shared):
    with LogScene(*shared[:2]) as started:
        yield started


def wait_cause(scene, part):
    wait_until(lambda: any(part in (c["cause"] or "") for c in scene.conditions().values()), 30, part, every=0.1)


def wait_records(log, topic, count):
    return wait_until(lambda: len(found := log.consume(topic)) >= count and found, 30, f"{count} records", every=0.2)


def murmur2(data):
    """The hash of the Java client's default partitioner."""

    def mix(number):
        return number * 0x5BD1E995 & 0xFFFFFFFF

    state = 0x9747B28C ^ len(data)
    for at in range(0, len(data), 4):
        word = int.from_bytes(data[at : at + 4], "little")
        state = mix(state) ^ mix(mix(word) ^ mix(word) >> 24) if at + 4 <= len(data) else mix(state ^ word)
    state = mix(state ^ state >> 13)
    return (state ^ state >> 15) & 0x7FFFFFFF


def test_keys_and_headers_pass_unchanged_and_use_the_java_partitioner(scene):
    keys = [b"", b"base64:AAAA", 'Köln "1"'.encode(), *(n.to_bytes(8) for n in range(120, 140)), None]
    out, brokers = f"{scene.name}-out", json.dumps(scene.log.params()["brokers"].split(","))
    scene.log.create(out, partitions=7)
    scene.deploy_program(
        f'connector Own = kafka (brokers: {brokers}, group_id: "plant", topic: "{out}", compression: "zstd")\n'
        f'stream Out = Reading.from(Own, topic: "{scene.name}").to(Own, key: message_key(), headers: headers())'
    )
    scene.log.produce(
        scene.name, [Record(b'{"seq": %d}' % n, key=key, headers={"copy": key}) for n, key in enumerate(keys)]
    )
    records = sorted(wait_records(scene.log, out, len(keys)), key=lambda record: json.loads(record.value)["seq"])
    assert records.pop()[2:] == (None, {})
    for key, record in zip(keys[:-1], records, strict=True):
        text = key.decode(errors="surrogateescape")
        assert record[1:] == (murmur2(key) % 7, text, {"copy": text})


def test_tombstones_delete_the_rows_of_their_key(scene):
    table = f"{scene.name}-table"
    scene.log.create(table)
    rows = [Record(b'{"id": %d}' % n, key=bytes([200 + n])) for n in range(3)]
    scene.log.produce(table, [*rows, rows[0]._replace(value=None)])
    scene.deploy_program(
        f'stream Rows = Row.from(log, topic: "{table}")\n{scene.source()}.lookup(Rows, id).emit(row: Rows.id).to(web)'
    )

    def find(number):
        scene.send(1, id=number)
        return scene.wait_events(scene.sent)[-1].get("row")

    assert [find(n) for n in range(3)] == [None, 1, 2]
    scene.log.produce(table, [rows[1]._replace(value=None)])
    wait_until(lambda: find(1) is None, 30, "the deletion")
    assert find(2) == 2


def test_empty_output_is_a_tombstone_and_a_stream_does_not_reject_one(scene):
    scene.log.create(out := f"{scene.name}-out")
    scene.deploy_program(f'{scene.source()}.to(log, topic: "{out}", key: seq, payload: "")')
    scene.log.produce(scene.name, [Record(None), Record(b"{")])
    scene.send(1)
    assert [(record.key, record.value) for record in wait_records(scene.log, out, 1)] == [("0", None)]
    assert [letter["payload"] for letter in scene.wait_letters(1)] == ["ew=="]


@needs_mock
def test_offset_gaps_are_neither_losses_nor_lag(scene):
    """The trailing marker must not make the other partitions wait."""
    marker = {"records": [(b"\0\0\0\1", bytes(6))], "attributes": 0x30}
    scene.deploy_program(scene.source() + COUNTER)
    scene.log.mock.append_batch(scene.name, **marker)
    scene.log.mock.append_batch(scene.name, [None, (b"k", b'{"seq": 0}'), None, (b"k", b'{"seq": 1}'), None])
    scene.log.mock.append_batch(scene.name, **marker)
    scene.expect(range(2))
    scene.update(scene.source() + ".where(seq >= 0)" + COUNTER)
    scene.log.produce(scene.name, [Record(b'{"seq": 2}', partition=1)])
    scene.expect(range(3))
    scene.wait_lag(0)
    assert not {"position_lost", "inputs_lost", "inputs_rejected"} & set(scene.conditions())


@pytest.mark.skipif(Kafka is MockKafka, reason="the mock cluster does not implement transactions")
def test_aborted_records_are_not_read(scene):
    scene.deploy_program(scene.source() + COUNTER)
    producer = confluent_kafka.Producer({**scene.log.config, "transactional.id": scene.name})
    producer.init_transactions(60)
    for seq, end in enumerate([producer.commit_transaction, producer.abort_transaction] * 2):
        producer.begin_transaction()
        producer.produce(scene.name, json.dumps({"seq": seq}), partition=0)
        producer.flush()
        end(60)
    scene.expect([0, 2])
    scene.wait_lag(0)


@needs_mock
def test_leader_changes_neither_repeat_nor_skip(scene):
    scene.log.create(out := f"{scene.name}-out")
    scene.deploy_program(f'{scene.source()}.to(log, topic: "{out}", key: seq)')
    for shift in 0, 1:
        for topic in scene.name, out:
            scene.log.mock.rotate_leaders(topic, shift)
        scene.send(300)
        assert sorted(int(r.key) for r in wait_records(scene.log, out, scene.sent)) == list(range(scene.sent))


def test_shards_read_each_record_once_even_from_an_added_partition(scene):
    scene.settings = {"shards": 3}
    scene.send(300)
    scene.deploy_program(scene.source(', start: "earliest"') + ".partition_by(message_key())" + COUNTER)
    assert len(scene.api.get(f"pipeline-groups/{scene.name}").json["placements"]) == 3
    assert all(event["n"] == event["seq"] // 3 + 1 for event in scene.wait_events(300))
    scene.log.add_partition(scene.name)
    scene.log.produce(scene.name, [Record(b'{"seq": 300}', partition=3)])
    scene.expect(range(301))
    assert f"reset-state {scene.name}" in scene.wait_condition("state_split")["fix"]


def test_added_partition_is_no_problem_for_one_shard(scene):
    scene.deploy_program(scene.source() + ".partition_by(message_key())" + COUNTER)
    scene.log.add_partition(scene.name)
    scene.log.produce(scene.name, [Record(b"not JSON", partition=3)])
    scene.wait_condition("inputs_rejected")  # This is detected after the new partition.
    assert "state_split" not in scene.conditions()


@pytest.mark.parametrize("clock", ["", ", time: at"], ids=["arrival", "event"])
def test_merge_needs_confirmation_only_on_event_time(scene, clock):
    def losses(shards):
        pipelines = [{"name": "p", "source": source, "shards": shards}]
        plan = scene.api.put(f"pipeline-groups/{scene.name}?dry_run=true", {"pipelines": pipelines})
        return plan.json["pipelines"][0].get("state_losses", [])

    source = scene.source(f', start: "earliest"{clock}') + ".partition_by(message_key())" + COUNTER
    scene.settings = {"shards": 3}
    scene.deploy_program(source)
    scene.send(3, at=1_700_000_000)
    wait_until(lambda: losses(2), 30, "state that a split would reset", every=0.1)
    assert ["latest of their watermarks" in loss for loss in losses(1)] == ([True] if clock else [])


@needs_mock
def test_fixes_for_a_topic_with_fewer_partitions_skip_no_record(scene):
    def wait_causes(*parts):
        def is_reported():
            found = scene.api.get(f"pipeline-groups/{scene.name}").json["placements"]
            return len(found) == len(parts) and all(part in str(p["conditions"]) for part, p in zip(parts, found))

        wait_until(is_reported, 60, str(parts), every=0.1)

    scene.settings, source = {"shards": 3}, scene.source() + ".to(web)"
    scene.update(source)
    scene.callback(scene.api.discard_group, scene.name)
    wait_until(lambda: scene.api.get(f"pipeline-groups/{scene.name}").json["status"] == "running", 60, "the shards")
    scene.send(3)
    scene.expect(range(3))
    scene.log.recreate(scene.name, partitions=2)
    scene.send(2)
    wait_causes("recreated", "recreated", "set shards to 2")
    scene.settings = {"shards": 2}
    scene.update(source, "?allow_state_reset=true")  # The position is lost, so the change may skip records.
    wait_causes("recreated", "recreated")
    scene.configure(on_data_loss="continue")
    scene.expect(range(5))


def test_an_update_without_shards_keeps_them_and_their_state(scene):
    def plan(**fields):
        pipelines = [{"name": "p", "source": source, **fields}]
        return scene.api.put(f"pipeline-groups/{scene.name}?dry_run=true", {"pipelines": pipelines}).json

    source = scene.source(', start: "earliest"') + ".partition_by(message_key())" + COUNTER
    assert [placement["pipeline_name"] for placement in plan()["placements"]] == ["p"]
    scene.settings = {"shards": 3}
    scene.deploy_program(source)
    scene.settings = {}
    scene.update(source)
    scene.send(30)
    scene.expect(range(30))
    scene.update(f"{source}\nstream Never = Out.where(n < 0).to(web)")
    scene.send(30)
    scene.expect(range(60))
    assert all(event["n"] == event["seq"] // 3 + 1 for event in scene.web.events())
    assert [placement["pipeline_name"] for placement in plan()["placements"]] == ["p#0", "p#1", "p#2"]
    assert "is reset" in plan(shards=2)["diagnostics"][0]["message"]
    assert "replicas cannot divide a log" in plan(replicas=2, source=scene.source())["error"]


def test_partition_becomes_idle_but_not_during_a_pause(scene):
    """Partition 2 receives only records that are not events."""

    def send(second, partition):
        scene.log.produce(scene.name, [Record(b'{"at": %d}' % (1_700_000_000 + second), partition)])

    def counts():
        scene.log.produce(scene.name, [Record(None, 2)])
        return [event["n"] for event in scene.web.events() if "n" in event]

    scene.settings = {}
    source = scene.source(", time: at, allowed_lateness: 0s, idle: 4s")
    scene.deploy_program(f"{source}.to(web)\nstream Count = Out.window(1s).aggregate(n: count()).to(web)")
    send(0, 0)
    send(0, 1)
    scene.wait_events(2)
    for outputs, seconds in (3, 1.5), (4, 5):  # The first check after an event never counts.
        scene.act("pause")
        time.sleep(seconds)
        scene.act("resume")
        send(100 + outputs, 0)
        scene.wait_events(outputs)
    send(0, 1)
    assert wait_until(counts, 60, "the first window", every=0.1)[0] == 3


def test_schema_registry_headers_are_skipped_and_avro_is_explained(scene):
    header, avro = b"\0\0\0\1\xf4", [b"\x02\x06abc", b"\0\0\0\0\0\0", b"{\x01", b"8", b""]
    table = f"{scene.name}-table"
    scene.log.create(table)
    scene.log.produce(table, [Record(header + b'{"seq": 1, "label": "one"}')])
    scene.deploy_program(
        f'stream Rows = Row.from(log, topic: "{table}")\n'
        f"{scene.source()}.lookup(Rows, seq).emit(seq, label: Rows.label).to(web)"
    )
    values = [*avro, b'{"seq": 0}', b'[{"seq": 1}, {"seq": 2}]']
    scene.log.produce(scene.name, [Record(header + value) for value in values])
    assert [(event["seq"], event.get("label")) for event in scene.wait_events(3)] == [(0, None), (1, "one"), (2, None)]
    letters = scene.wait_letters(len(avro))
    assert [base64.b64decode(letter["payload"]) for letter in letters] == [header + value for value in avro]
    assert all("Avro is not supported" in letter["cause"] for letter in letters)


@needs_mock
@pytest.mark.parametrize("rule", [".to(web)", COUNTER], ids=["stateless", "stateful"])
def test_deleted_group_neither_stops_a_running_pipeline_nor_repeats_records(scene, rule):
    scene.send(3)
    scene.configure(on_data_loss="continue" if rule == COUNTER else "stop")
    scene.deploy_program(scene.source() + rule)
    for _ in range(2):
        scene.log.delete_commits(scene.name)
        scene.send(4)
        scene.expect(range(3, scene.sent))
    assert not {"position_lost", "inputs_lost"} & set(scene.conditions())


def test_recreated_topic_is_noticed_before_the_first_input(scene):
    scene.send(3)
    scene.deploy_program(scene.source() + COUNTER)
    time.sleep(1)  # The source reads the record before its start, which has no visible effect.
    worker = scene.cluster.workers[0].process
    worker.freeze()
    scene.log.recreate(scene.name)
    scene.send(30)
    worker.thaw()
    assert "recreated" in scene.wait_condition("position_lost")["cause"]


def test_recreated_topic_stays_lost_after_it_has_grown_past_the_position(scene):
    scene.deploy_program(scene.source() + COUNTER)
    scene.send(3)
    scene.expect(range(3))
    scene.log.recreate(scene.name)
    scene.send(30)
    assert "recreated" in scene.wait_condition("position_lost")["cause"]
    scene.configure(on_data_loss="continue")
    scene.expect(range(33))


def test_direct_pipeline_continues_once_its_missing_offsets_are_set(scene):
    scene.deploy_program(scene.source() + ".to(web)")
    scene.send(3)
    scene.expect(range(3))
    scene.configure(group_id="empty")
    group = scene.wait_condition("position_lost")["fix"].split("--group ")[1].split(";")[0]
    scene.send(3)
    consumer = confluent_kafka.Consumer({**scene.log.config, "group.id": group})
    scene.callback(consumer.close)
    consumer.commit(offsets=[confluent_kafka.TopicPartition(scene.name, n, 1) for n in range(3)], asynchronous=False)
    scene.expect(range(6))


@needs_mock
def test_refusals_are_conditions_with_their_fix(scene):
    mock, out = scene.log.mock, f"{scene.name}-out"
    scene.log.create(out)
    mock.set_topic_error(out, Error.UNKNOWN_TOPIC_OR_PART)
    scene.deploy_program(f'{scene.source()}.emit(seq, before: prev(seq)).to(log, topic: "{out}")')
    scene.send(3)
    wait_cause(scene, f'"{out}": Broker: Unknown topic or partition; create the topic')
    with mock.failing(kafka_mock.PRODUCE, Error.TOPIC_AUTHORIZATION_FAILED):
        mock.set_topic_error(out, 0)
        wait_cause(scene, "Write on sink topics")
    with mock.failing(kafka_mock.OFFSET_COMMIT, Error.GROUP_AUTHORIZATION_FAILED):
        scene.wait_error("set group_id")
    scene.send(3)
    assert sorted(json.loads(record.value)["seq"] for record in wait_records(scene.log, out, 6)) == list(range(6))


def test_shard_for_an_added_partition_reads_it_from_the_beginning(scene):
    topic = f"{scene.name}-grown"
    scene.log.create(topic, partitions=1)
    source = f'stream Out = Reading.from(log, topic: "{topic}").to(web)'
    scene.deploy_program(source)
    scene.log.add_partition(topic)
    scene.log.produce(topic, [Record(b'{"seq": 0}', partition=1)])
    scene.settings = {"shards": 2}
    scene.update(source)
    scene.expect([0])


def test_tls_and_sasl_verify_both_sides(scene, shared):
    folder = shared[2]
    for name in "own", "other":
        command = f"openssl req -x509 -newkey ed25519 -nodes -subj /CN=127.0.0.1 -keyout {name}.key -out {name}.pem"
        subprocess.run([*command.split(), "-addext", "subjectAltName=IP:127.0.0.1"], cwd=folder, check=True)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=folder / "own.pem")
    context.load_cert_chain(folder / "own.pem", folder / "own.key")
    context.verify_mode = ssl.CERT_REQUIRED
    scene.log = scene.enter_context(MockKafka(folder, brokers=1, tls=context, password="secret"))
    valid = {"ca_file": "file:own.pem", "cert_file": "file:own.pem", "key_file": "file:own.key"}
    valid |= {"brokers": scene.log.params()["brokers"], "username": "perun", "password": "secret"}
    for changes, message in [
        ({"ca_file": "file:other.pem"}, "certificate verify failed"),
        ({"ca_file": None}, "certificate verify failed"),
        ({"brokers": valid["brokers"].replace("127.0.0.1", "localhost")}, "certificate verify failed"),
        ({"key_file": "file:other.key"}, "check the connector's parameters and files"),
        ({"cert_file": None, "key_file": None}, "tls"),
        ({"password": "wrong"}, "check username, password"),
        ({"sasl_mechanism": "SCRAM-SHA-512"}, "supported mechanisms: PLAIN"),
    ]:
        scene.put_connector("tried", "kafka", {name: value for name, value in (valid | changes).items() if value})
        error = scene.api.post("connectors/test", {"name": "tried"}).json["error"]
        assert message in error, changes
        needs_newer_library = "sasl_mechanism" in changes and confluent_kafka.libversion()[1] < 0x02060100
        assert ("Kafka 4 needs librdkafka 2.6.1" in error) == needs_newer_library, error
    scene.log.create(scene.name)
    scene.configure(**valid)
    scene.deploy_program(scene.source() + COUNTER)
    scene.send(9)
    scene.expect(range(9))
