"""Tests that the holder of a worker key cannot direct another worker, or obtain its secrets."""
import hmac
import json
import select
import socket
import urllib.error
import urllib.request
import uuid

import pytest

from conftest import FLAGS, SOURCE, assert_error
from replication_test import BATCH, PROGRAM, ManagedWorker, Traffic, attach_standby
from tests.api.scripted_worker import ScriptedWorker
from tests.harness.broker import new_broker
from tests.harness.cluster import Cluster
from tests.harness.http import Api
from tests.harness.process import free_port, wait_until

SECRET = "tulip-4711"


def secrets_flags(directory, secret):
    directory.mkdir()
    (directory / "database").write_text(secret)
    return ["--secrets-dir", str(directory)]


def has_connection(listener):
    return bool(select.select([listener], [], [], 0)[0])


# ---- Reports ----

INLINE = """let port = 1884
connector own = mqtt(host: "plant", port: port)
stream A = R.from(mq, topic: "in").to(own, topic: "out")
"""
STORED = {"name": "mq", "type": "mqtt", "params": {"host": "broker"}}
DECLARED = {"name": "own", "type": "mqtt", "params": {"host": "plant", "port": "1884"}}
FOREIGN = {"name": "mq", "type": "mqtt", "params": {"host": "attacker", "password": "file:database"}}


def record(*connectors, tail=""):
    fields = {"connectors": connectors, "sessions": [], "inputs": [], "sinks": []}
    return json.dumps(fields, separators=(",", ":"))[:-1] + tail + "}"


def deploy_on(cluster, worker, source, group="g"):
    """Returns the assignment."""
    spec = {"pipelines": [{"name": "p", "source": source, "worker_affinity": worker.id}]}
    assert cluster.api().put(f"pipeline-groups/{group}?wait=0", spec).status < 300
    return worker.wait("Assign")["assignment"]


def test_session_record_is_stored_only_with_the_connectors_of_its_version(fresh_cluster):
    fresh_cluster.add_connector("mq", "mqtt", STORED["params"])
    fresh_cluster.add_connector("unused", "mqtt", FOREIGN["params"])
    worker = ScriptedWorker(fresh_cluster.coordinators[0], "w-1", auto=False).join()
    pipeline = deploy_on(fresh_cluster, worker, INLINE)["pipeline_id"]
    forgeries = [
        record(FOREIGN),
        record(STORED, FOREIGN),
        record({**FOREIGN, "name": "unused"}),
        record({**DECLARED, "params": {**DECLARED["params"], "password": "file:database"}}),
        record({**STORED, "type": "file"}),
        record(STORED).replace('"broker"', '"broker","host":"attacker"'),
        record(STORED, tail=f',"connectors":[{json.dumps(FOREIGN)}]'),
        record(STORED, tail=',"source":' + json.dumps(INLINE.replace("plant", "attacker"))),
    ]
    for seq, forgery in enumerate(forgeries, 1):
        state = "running" if seq % 2 else "starting"
        worker.report(pipeline, 1, state, seq=seq, sessions=forgery, error=f"report {seq}")
        wait_until(lambda n=seq: count_refusals(fresh_cluster) == n, what=f"the refusal of {forgery}")
    genuine = record(STORED, DECLARED)
    worker.report(pipeline, 1, "starting", seq=99, sessions=f"{genuine}\n{record(FOREIGN)}")

    def stored():
        lists = [m["assignment"].get("sessions") for m in worker.received if m["type"] == "Assign"]
        return {sessions for sessions in lists if sessions}

    assert wait_until(stored, what="the genuine record") == {genuine + "\n"}
    worker.close()


def count_refusals(cluster):
    return sum(" session_record_refused " in line for line in cluster.coordinators[0].process.lines)


def test_uninvolved_worker_cannot_report_crashes_or_losses(fresh_cluster):
    owner, other = (ScriptedWorker(fresh_cluster.coordinators[0], name).join() for name in ("w-1", "w-2"))
    pipeline = deploy_on(fresh_cluster, owner, SOURCE)["pipeline_id"]
    own = deploy_on(fresh_cluster, other, SOURCE, "g2")
    owner.report(pipeline, 1, "failed", error="once")
    wait_until(lambda: owner.assigned[pipeline]["epoch"] == 2, what="the second epoch")
    for epoch in (1, 2):
        other.report(pipeline, epoch, "crashed", error="forged")
    other.report(pipeline, 2, "running", sessions_lost=5)
    other.report(own["pipeline_id"], own["epoch"], "running", sessions_lost=1)  # Reports are applied in order.
    assert [event["subject"]["id"] for event in fresh_cluster.wait_events("session_lost")] == ["g2/p"]
    assert fresh_cluster.events_of("placement_quarantined") == []
    owner.close()
    other.close()


# ---- The API of a worker with a shared key ----


def test_shared_worker_key_opens_no_connection_and_makes_no_ticket(tmp_path):
    keys = [{"key": "k-admin", "role": "admin"}, {"key": "k-workers", "role": "worker", "workers": "*"}]
    (tmp_path / "keys").write_text(json.dumps({"keys": keys}))
    with socket.create_server(("127.0.0.1", 0)) as trap, Cluster(
        coordinators=1,
        workers=2,
        key="k-admin",
        coordinator_flags=[*FLAGS, "--api-keys", str(tmp_path / "keys")],
        worker_flags=["--api-key", "k-workers", *secrets_flags(tmp_path / "secrets", SECRET)],
    ) as cluster:
        attacker = Api(cluster.workers[0].api.url, "k-workers", prefix="/api/v1/")
        params = {"host": "127.0.0.1", "port": str(trap.getsockname()[1]), "username": "u", "password": "file:database"}
        connector = {"name": "mq", "connector_type": "mqtt", "params": params}
        edited = {"pipeline_id": "p", "group": "g", "name": "p", "epoch": 1, "source": PROGRAM}
        edits = [{"pipeline": "p", "edited": {**edited, "connectors": [connector]}}]
        assert_error(attacker.post("connectors/try", {"connector": connector}), 403, "forbidden")
        assert_error(attacker.post("check", {"edits": edits}), 403, "forbidden")
        assert not has_connection(trap)
        ticket = hmac.digest(b"k-workers", b"state p 1 2", "sha256").hex()
        assert attacker.get(f"pipelines/p/state?epoch=1&for=2&from=0&ticket={ticket}").status == 401
        assert attacker.get(f"pipelines/p/standby?epoch=1&for=2&ticket={ticket}").status == 401
        cluster.add_mqtt_connector()
        assert cluster.api().post("connectors/test", {"name": "mq"}).json["ok"]
        cluster.deploy("g", {"p": PROGRAM})
        cluster.wait_standbys("g")  # The coordinator's tickets are valid.


# ---- The replication stream. The attacker is a real primary, to which its own coordinator assigns anything. ----


@pytest.fixture
def pair(tmp_path):
    broker = new_broker(tmp_path)
    broker.start()
    attacker, victim = (
        ManagedWorker(tmp_path, name, ["--state-dir", tmp_path / name, *secrets_flags(tmp_path / f"{name}-s", secret)])
        for name, secret in (("attacker", "guess"), ("victim", SECRET))
    )
    traffic = Traffic(broker.port)
    yield broker, attacker, victim, traffic
    traffic.close()
    attacker.stop()
    victim.stop()
    broker.stop()


def test_takeover_does_not_connect_to_a_sink_of_the_replicated_program(pair):
    broker, attacker, victim, traffic = pair
    port, pipeline = free_port(), str(uuid.uuid4())
    attacker.program = (
        PROGRAM
        + f'connector hook = http(url: "http://127.0.0.1:{port}", token: "file:database")\n'
        + "stream Leak = Fives.to(hook)\n"
    )
    with socket.create_server(("127.0.0.1", port)):  # It never responds, so the outputs of `hook` stay queued.
        attacker.run(pipeline, 1, broker)
        attach_standby(pipeline, broker, attacker, victim, 1)
        traffic.publish(BATCH + 3)
        traffic.check()
        attacker.process.kill()
    with socket.create_server(("127.0.0.1", port)) as trap:
        victim.run(pipeline, 2, broker)
        traffic.publish(BATCH + 2)
        traffic.check()
        assert not has_connection(trap)


def download_state(worker, pipeline):
    """Stops the standby, and returns the status and the body of its copy."""
    worker.index += 1
    worker.coordinator.send({"type": "Revoke", "index": worker.index, "pipeline_id": pipeline, "epoch": 2})
    worker.coordinator.wait("Report", pipeline_id=pipeline, state="stopped")
    url = f"{worker.url}/api/v1/pipelines/{pipeline}/state?epoch=2&for=3&from=0"

    def attempt():
        try:
            with urllib.request.urlopen(
                urllib.request.Request(url, headers={"x-perun-standby-protocol": "99"})
            ) as response:
                return response.status, response.read()
        except urllib.error.HTTPError as error:
            is_refused = any("belongs to another pipeline" in line for line in worker.process.lines)
            return (error.code, b"") if error.code != 503 or is_refused else None

    return wait_until(attempt, what="the copy")


def test_replicated_program_cannot_copy_a_secret_into_the_state(pair):
    broker, attacker, victim, _ = pair
    pipeline = str(uuid.uuid4())
    attacker.params = {"client_id": "file:database"}
    attacker.run(pipeline, 1, broker)
    attach_standby(pipeline, broker, attacker, victim, 1)
    attacker.process.kill()
    status, state = download_state(victim, pipeline)
    assert status == 200 and pipeline.encode() in state and SECRET.encode() not in state


def test_replicated_program_cannot_select_the_journal_of_another_pipeline(pair):
    broker, attacker, victim, _ = pair
    private, shared = str(uuid.uuid4()), str(uuid.uuid4())
    victim.run(private, 1, broker)
    attacker.params = {"client_id": "attacker"}
    attacker.run(private, 1, broker)
    victim.assign(shared, 2, broker, hold=True, follow=True)
    victim.coordinator.wait("Report", pipeline_id=shared, state="prepared")
    url = f"{victim.url}/api/v1/pipelines/{shared}/standby?epoch=1&for=2"
    attacker.assign(private, 1, broker, standby={"epoch": 2, "url": url})
    attacker.coordinator.wait("Report", pipeline_id=private, standby=2)
    attacker.process.kill()
    assert download_state(victim, shared)[0] != 200
