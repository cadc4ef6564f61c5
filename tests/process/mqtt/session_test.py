"""Tests the lifetime of a pipeline's broker session. The session must survive migrations. It must be deleted with the
pipeline, or messages would accumulate at the broker."""
import socket
import struct

import pytest

from tests.drills.proxy import behind_proxies
from tests.harness.cluster import Broker, Cluster
from tests.harness.filters import filter_program
from tests.harness.load import Sink, Source
from tests.harness.process import TIMEOUT_S_MIN, wait_until

FAST_HEARTBEAT = ["--heartbeat-interval", "1"]


def has_session(port, client_id):
    """Connects as `client_id` and returns the Session Present flag. No other client may be connected with that id."""
    name = client_id.encode()
    body = b"\x00\x04MQTT\x04\x00\x00\x3c" + struct.pack(">H", len(name)) + name
    with socket.create_connection(("127.0.0.1", port), TIMEOUT_S_MIN) as connection:
        connection.sendall(b"\x10" + bytes([len(body)]) + body)
        response = connection.recv(4, socket.MSG_WAITALL)
        connection.sendall(b"\xe0\x00")
    assert response[:2] == b"\x20\x02" and response[3] == 0, response
    return response[2] == 1


def deploy(cluster, **connector):
    """Deploys a group with one pipeline and returns the pipeline's MQTT client id."""
    cluster.add_mqtt_connector(**connector)
    response = cluster.deploy("g", {"p": filter_program("in/0", "out/0")})
    return f"perun-{response.json['placements'][0]['pipeline_id']}"


def wait_stopped(cluster, since=0):
    for worker in cluster.workers:
        worker.process.wait_line("state=stopped", 10, since)


@pytest.mark.parametrize("version", ["5", "3.1.1"])
@pytest.mark.parametrize("client", ["native", "paho"])
def test_deleting_a_migrated_pipeline_deletes_its_session(client, version):
    with Cluster(coordinators=1, workers=2) as cluster:
        client_id = deploy(cluster, client=client, version=version)
        home = cluster.api().get("pipeline-groups/g").json["placements"][0]["worker_id"]
        assert cluster.api().post(f"workers/{home}/drain").json["status"] == "drained"
        assert cluster.api().delete("pipeline-groups/g").status == 200
        wait_stopped(cluster)
        assert not has_session(cluster.broker.port, client_id)


def test_session_is_deleted_when_a_frozen_worker_resumes():
    with Cluster(coordinators=1, workers=1) as cluster:
        client_id = deploy(cluster)
        worker = cluster.workers[0]
        worker.process.freeze()
        wait_until(lambda: cluster.worker_states()["w1"] != "ready", 10, "the worker to be lost")
        assert cluster.api().delete("pipeline-groups/g").status == 200
        worker.process.thaw()
        wait_stopped(cluster)
        assert not has_session(cluster.broker.port, client_id)


def test_session_is_deleted_by_a_worker_on_the_rest_transport():
    cluster = Cluster(coordinators=1, workers=1, coordinator_flags=FAST_HEARTBEAT)
    proxies = behind_proxies(cluster)
    proxies[0].block_upgrades()
    with cluster:
        client_id = deploy(cluster)
        assert cluster.api().get("workers/w1").json["transport"] == "rest"
        assert cluster.api().delete("pipeline-groups/g").status == 200
        wait_stopped(cluster)
        assert not has_session(cluster.broker.port, client_id)
    proxies[0].stop()


@pytest.mark.parametrize("client", ["native", "paho"])
def test_retained_message_is_processed_once_across_migrations(client):
    with Cluster(coordinators=1, workers=2) as cluster:
        sink, source = Sink(cluster.broker.port, ["out/0"]), Source(cluster.broker.port, ["in/0"])
        source.client.publish(
            "in/0", '{"event_type":"SensorReading","temperature":60.0,"seq":"kept"}', qos=1, retain=True
        ).wait_for_publish(10)
        deploy(cluster, client=client)
        sink.wait_distinct(1)
        for worker in ("w2", "w1"):
            assert cluster.api().post("pipelines/g/p/migrate", {"target_worker_id": worker}).status == 202
            wait_until(lambda w=worker: cluster.placements()["g/p"] == (w, "Running"), 10, "the migration to complete")
        source.client.publish("in/0", '{"event_type":"SensorReading","temperature":60.0,"seq":"last"}', qos=1)
        sink.wait_distinct(2)
        assert {seq: len(times) for seq, times in sink.arrivals["out/0"].items()} == {"kept": 1, "last": 1}
        source.close()
        sink.close()


@pytest.mark.parametrize("client, qos", [("paho", 1), ("native", 0)])
def test_lost_outputs_of_inputs_that_are_not_redelivered_are_logged(client, qos):
    with Cluster(coordinators=1, workers=1) as cluster:
        sink_broker, source = Broker(cluster.folder, name="away").start(), Source(cluster.broker.port, ["in/0"])
        cluster.add_mqtt_connector(client=client)
        cluster.add_mqtt_connector("away", port=str(sink_broker.port))
        program = 'stream A = Ev.from(mq, topic: "in/0").to(away, topic: "out")'
        cluster.deploy("g", {"p": program})
        sink_broker.process.kill()
        for _ in range(5):
            source.client.publish("in/0", "{}", qos=qos)
        worker = cluster.workers[0]
        wait_until(
            lambda: 'perun_pipeline_events_in_total{group="g",pipeline="p"} 5\n'
            in worker.api.get("/metrics").body.decode(),
            10,
            "all inputs",
        )
        assert cluster.api().delete("pipeline-groups/g").status == 200
        assert "pipeline=g/p inputs=0 outputs=5" in worker.process.wait_line("inflight_lost")
        source.close()
        sink_broker.stop()


def sessions_lost(cluster):
    return [event["subject"]["id"] for event in cluster.api().get("events?kind=session_lost").json["events"]]


def wait_running(cluster, worker_id):
    wait_until(
        lambda: set(cluster.placements().values()) == {(worker_id, "Running")},
        30,
        f"all pipelines to run on {worker_id}",
    )


PERSISTENT = 'stream A = Ev.from(mq, topic: "in/a/+").to(mq, topic: "out")\n'
OVERLAPPING = PERSISTENT + 'stream B = Ev.from(mq, topic: "in/+/b").to(mq, topic: "out")\n'
PROGRAMS = {
    "keeps": PERSISTENT,
    "forgets": 'stream A = Ev.from(mq, topic: "in/0", qos: 0).to(mq, topic: "out", qos: 1)\n',
    "clean": 'stream A = Ev.from(clean, topic: "in/1").to(mq, topic: "out")\n',
}


def put(cluster, wait=9, **changed):
    spec = {
        "name": "g",
        "pipelines": [{"name": name, "source": source} for name, source in {**PROGRAMS, **changed}.items()],
    }
    return cluster.api().put(f"pipeline-groups/g?wait={wait}", spec).json["status"]


def test_session_lost_while_the_worker_was_down_is_reported():
    with Cluster(coordinators=3, workers=1, coordinator_flags=FAST_HEARTBEAT) as cluster:
        worker = cluster.workers[0]
        cluster.add_mqtt_connector()
        cluster.add_mqtt_connector("clean", clean="true")
        cluster.broker.process.terminate()
        assert put(cluster, wait=1) == "deploying"
        worker.process.kill()  # No pipeline has connected yet, so a missing session in the next epoch is not a loss.
        worker.start()
        cluster.broker.start()
        wait_running(cluster, "w1")
        worker.process.kill()
        cluster.broker.restart_empty()
        worker.start()
        wait_running(cluster, "w1")
        assert wait_until(lambda: sessions_lost(cluster), 10, "the session loss to be reported") == ["g/keeps"]
        assert "pipeline=g/keeps connector=mq" in worker.process.wait_line("session_lost")
        assert (
            'perun_pipeline_mqtt_sessions_lost_total{group="g",pipeline="keeps",connector="mq"} 1\n'
            in worker.api.get("/metrics").body.decode()
        )
        wait_until(
            lambda: "perun_cluster_sessions_lost_total 1\n" in cluster.wait_leader().api.get("/metrics").body.decode(),
            what="the metric",
        )
        for coordinator in cluster.coordinators:
            wait_until(
                lambda c=coordinator: {
                    p["pipeline_name"]: p["sessions_lost"] for p in c.api.get("metrics").json["pipelines"]
                }
                == {"keeps": 1, "forgets": 0, "clean": 0},
                10,
                f"{coordinator.name} to count the lost session",
            )
        # Neither an update that needs additional sessions nor reverting that update counts as a session loss.
        assert put(cluster, keeps=OVERLAPPING) == "running" and put(cluster) == "running"
        assert sessions_lost(cluster) == ["g/keeps"]


def test_session_lost_before_a_failover_or_an_update_is_reported():
    with Cluster(coordinators=1, workers=2) as cluster:
        deploy(cluster)
        cluster.broker.process.terminate()
        home = cluster.placements()["g/p"][0]
        cluster.worker(home).process.kill()
        other = next(worker.id for worker in cluster.workers if worker.id != home)
        wait_until(lambda: cluster.placements()["g/p"][0] == other, 30, "the pipeline to be moved")
        cluster.broker.restart_empty()
        wait_running(cluster, other)
        assert wait_until(lambda: sessions_lost(cluster), 10, "the session loss to be reported") == ["g/p"]
        cluster.broker.process.terminate()
        changed = {"name": "g", "pipelines": [{"name": "p", "source": filter_program("in/+", "out/0")}]}
        assert cluster.api().put("pipeline-groups/g?wait=0.1", changed).json["status"] == "deploying"
        cluster.broker.restart_empty()
        wait_running(cluster, other)
        assert (
            wait_until(lambda: len(sessions_lost(cluster)) > 1, 10, "the second session loss to be reported")
            and sessions_lost(cluster) == ["g/p"] * 2
        )
