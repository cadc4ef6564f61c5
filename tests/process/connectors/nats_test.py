"""The behavior that only JetStream has. log_test.py and sink_contract_test.py cover the rest."""
import subprocess
import time

import pytest

from tests.harness.cluster import Cluster
from tests.harness.logs import LogScene, Record
from tests.harness.nats import PASSWORD, JetStream, Server
from tests.harness.process import wait_until

COUNTER = ".emit(seq, n: (prev(n) ?? 0) + 1).to(web)"
USERS = f"""authorization {{ users: [
    {{user: perun, password: "{PASSWORD}"}},
    {{user: limited, password: "{PASSWORD}", permissions: {{publish: "$JS.API.>"}}}}] }}"""


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    return tmp_path_factory.mktemp("nats")


@pytest.fixture(scope="module")
def shared(folder):
    with Cluster(coordinators=1, workers=1, key="k" * 32, worker_flags=["--secrets-dir", folder]) as cluster:
        with JetStream(folder, USERS) as log:
            yield cluster, log


@pytest.fixture
def scene(shared):
    with LogScene(*shared) as started:
        yield started


def test_tls_verifies_both_sides(scene, folder):
    for name in "own", "other":
        command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=test"
        command += f" -addext subjectAltName=DNS:localhost -keyout {name}.key -out {name}.pem"
        subprocess.run(command.split(), cwd=folder, check=True, capture_output=True)
    settings = "tls { cert_file: own.pem, key_file: own.key, ca_file: own.pem, verify: true, timeout: 30 }"
    server = Server(folder, "secure", settings + "\nauthorization { token: secret }").start()
    scene.callback(server.stop)
    valid = {"servers": f"tls://localhost:{server.port}", "token": "secret", "ca_file": "file:own.pem"}
    valid |= {"cert_file": "file:own.pem", "key_file": "file:own.key"}

    def error(**changes):
        params = {name: value for name, value in (valid | changes).items() if value}
        scene.put_connector("secure", "nats", params)
        return scene.api.post("connectors/test", {"name": "secure"}).json["error"]

    assert error() is None
    assert error(servers=f"127.0.0.1:{server.port}", server_name="localhost") is None
    assert "server_name" in error(servers=f"127.0.0.1:{server.port}")
    assert "ca_file" in error(ca_file="file:other.pem")
    assert "ca_file" in error(ca_file=None)
    assert "token" in error(token="wrong")
    assert error(cert_file=None, key_file=None)
    assert "tls" in error(servers=f"localhost:{scene.log.server.port}")


@pytest.mark.parametrize(
    "params, config, message",
    [
        ({"password": "wrong"}, {}, "check username and password"),
        ({"username": "limited", "timeout_ms": 500}, {}, "$KV.perun_positions"),
        ({}, None, "nats stream add"),
        ({}, {"retention": "workqueue"}, 'use retention "limits"'),
    ],
    ids=["password", "permission", "no stream", "work queue"],
)
def test_misconfiguration_is_a_condition_with_its_fix(scene, params, config, message):
    scene.log.api(f"STREAM.DELETE.{scene.name}")
    if config is not None:
        scene.log.create(scene.name, **config)
    scene.configure(**params)
    pipelines = [{"name": "p", "source": scene.source() + ".to(web)"}]
    scene.api.post("pipeline-groups?wait=0", {"name": scene.name, "pipelines": pipelines}).require_success()
    scene.callback(scene.api.discard_group, scene.name)
    wait_until(lambda: any(message in (c["cause"] or "") for c in scene.conditions().values()), 30, message)


def test_wider_filter_continues_where_the_narrow_ones_stopped(scene):
    narrow = [f'stream S{n} = Reading.from(log, topic: "{scene.name}.{n}.*")\n' for n in range(3)]
    scene.deploy_program("".join(narrow) + "stream Out = merge(S0, S1, S2)" + COUNTER)
    scene.send(30)
    scene.expect(range(30))
    scene.act("pause")
    scene.send(30)
    scene.update(scene.source() + COUNTER)
    scene.act("resume")
    scene.expect(range(60))


def test_retention_of_other_subjects_is_not_a_loss(scene):
    scene.deploy_program(f'stream Out = Reading.from(log, topic: "{scene.name}.0.*")' + COUNTER)
    scene.log.produce(scene.name, [Record(b"{}", partition=1)] * 20)
    wait_commit(scene, 21)
    scene.log.expire(scene.name)
    with scene.log.outage():
        pass
    scene.send(1)
    scene.expect([0])


def test_retention_that_overtakes_a_connected_reader_is_detected(scene):
    scene.deploy_program(scene.source() + COUNTER)
    worker = scene.cluster.workers[0].process
    worker.freeze()
    scene.send(13000)  # Exceeds the open pull requests.
    scene.log.expire(scene.name)
    scene.send(1)
    worker.thaw()
    scene.wait_condition("position_lost")
    assert all(event["n"] == event["seq"] + 1 for event in scene.web.events())


def pause_with_backlog(scene, subjects):
    """A source that connects during a pause prefetches nothing."""
    scene.deploy_program(f'stream Out = Reading.from(log, topic: "{scene.name}.{subjects}")' + COUNTER)
    scene.act("pause")
    scene.reconnect()
    records = [(1, "other")] * 5 + [(0, "a"), *[(0, "b")] * 3, (1, "other"), (0, "c")]
    scene.log.produce(scene.name, [Record(b'{"seq": %d}' % n, *at) for n, at in enumerate(records)])
    scene.wait_lag(11 if subjects == ">" else 5)


def shard(scene, subjects="0.*", arguments=""):
    return f'stream Out = Reading.from(log, topic: "{scene.name}.{subjects}"{arguments})'


def purge(scene, subjects, **options):
    scene.log.api(f"STREAM.PURGE.{scene.name}", filter=f"{scene.name}.{subjects}", **options)


def wait_commit(scene, sequence):
    commit = f'{{"filter":"{scene.name}.0.*","next_sequence":{sequence},'.encode()
    wait_until(lambda: any(commit in r.value for r in scene.log.consume("KV_perun_positions")), 30, every=0.1)


@pytest.mark.parametrize(
    "subjects, verb, before, after", [(">", "has", range(6), [8, 9, 10]), ("0.*", "may have", [5], [8, 10])]
)
def test_purge_by_subject_stops_the_source_until_the_loss_is_accepted(scene, subjects, verb, before, after):
    pause_with_backlog(scene, subjects)
    purge(scene, "0.b", keep=1)
    scene.act("resume")
    assert f"{verb} removed" in scene.wait_condition("position_lost")["cause"]
    scene.expect(before)
    with scene.log.outage():
        scene.wait_error("NATS at")
    wait_until(lambda: "NATS at" not in (scene.placement()["error"] or ""), 30, "a new connection")
    scene.wait_condition("position_lost")
    scene.expect(before)
    scene.configure(on_data_loss="continue")
    scene.expect([*before, *after])
    assert scene.wait_condition("inputs_lost")["count"] == 2


@pytest.mark.parametrize("subjects, before", [(">", range(11)), ("0.*", [5, 6, 7, 8, 10])])
def test_last_record_that_is_deleted_at_once_is_a_loss(scene, subjects, before):
    pause_with_backlog(scene, subjects)
    scene.send(1)
    scene.log.api(f"STREAM.MSG.DELETE.{scene.name}", seq=12)
    scene.act("resume")
    scene.wait_condition("position_lost")
    scene.expect(before)


def test_purges_do_not_stop_a_shard_without_lag(scene):
    scene.deploy_program(shard(scene) + COUNTER)
    scene.send(3)
    wait_commit(scene, 4)
    for subjects in "1.*", "0.*", ">", "2.*":
        scene.send(30)
        scene.expect(range(0, scene.sent, 3))
        purge(scene, subjects)
    wait_commit(scene, scene.sent + 1)
    assert not {"position_lost", "inputs_lost"} & set(scene.conditions())


@pytest.mark.parametrize("history", [1, 100])
def test_limit_per_subject_that_removes_old_records_is_not_a_loss(scene, history):
    scene.log.api(f"STREAM.DELETE.{scene.name}")
    scene.log.create(scene.name, max_msgs_per_subject=history)
    scene.log.produce(scene.name, [Record(b"{}", 1, "oldest")])
    scene.send(6 * history)
    scene.deploy_program(shard(scene, arguments=', start: "earliest"') + COUNTER)
    for _ in range(2):
        wait_commit(scene, scene.sent + 2)
        scene.send(3 * history)
    scene.expect(range(3 * history, scene.sent, 3))


def test_shard_notices_a_jump_that_is_shorter_than_its_usual_gaps(scene):
    scene.deploy_program(shard(scene) + COUNTER)
    scene.act("pause")
    scene.update(shard(scene) + ".where(true)" + COUNTER)
    scene.log.produce(scene.name, [Record(b'{"seq": 0}'), *[Record(b"{}", 1)] * 50, Record(b'{"seq": 1}')])
    scene.act("resume")
    scene.expect([0, 1])
    worker = scene.cluster.workers[0].process
    worker.freeze()
    time.sleep(2.2)  # The open pull requests expire.
    scene.log.produce(scene.name, [Record(b'{"seq": 2}')])
    purge(scene, "0.unused")
    scene.log.produce(scene.name, [Record(b'{"seq": 3}')])
    worker.thaw()
    scene.expect(range(4))


def test_shard_reads_a_single_record_that_its_consumer_jumps_over(scene):
    """nats-server 2.9 moves the consumer to the first record of the purged subject."""
    pause_with_backlog(scene, "0.*")
    purge(scene, "0.b", keep=3)
    scene.act("resume")
    scene.expect([5, 6, 7, 8, 10])


@pytest.mark.parametrize("subjects, first, count", [(">", 0, 0), ("0.*", 5, 1)])
def test_purge_of_an_unused_subject_skips_nothing(scene, subjects, first, count):
    """nats-server 2.9 moves the consumer to the end of the stream."""
    pause_with_backlog(scene, subjects)
    purge(scene, "0.unused")
    scene.log.produce(scene.name, [Record(b'{"seq": 9}')] * count)
    scene.act("resume")
    scene.expect(range(first, 11))


def test_purge_before_the_first_fetch_is_counted(scene):
    scene.send(30)
    scene.deploy_program("stream Out = Reading.to(web)")
    scene.act("pause")
    scene.update(scene.source(', start: "earliest"') + ".to(web)")
    scene.log.expire(scene.name)
    assert scene.wait_condition("inputs_lost")["count"] == 30


def test_edited_stream_is_not_taken_for_a_recreated_one(scene):
    scene.send(2)
    scene.deploy_program(scene.source(', start: "earliest"') + COUNTER)
    for limit in 1000, 2000:
        scene.log.api(f"STREAM.UPDATE.{scene.name}", name=scene.name, subjects=[f"{scene.name}.>"], max_msgs=limit)
        with scene.log.outage():
            pass
    scene.send(1)
    scene.expect(range(3))


@pytest.mark.parametrize("subjects, step", [(">", 1), ("0.*", 3)])
def test_record_that_resembles_a_server_status_does_not_block_the_stream(scene, subjects, step):
    scene.deploy_program(shard(scene, subjects) + COUNTER)
    scene.log.produce(scene.name, [Record(b"", partition, headers={"Status": "503"}) for partition in (1, 0, 0)])
    scene.send(6)
    scene.expect(range(0, 6, step))
