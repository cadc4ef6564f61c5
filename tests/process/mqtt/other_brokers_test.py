"""Tests worker failover on ejabberd, RabbitMQ and nats-server. PERUN_KILLS sets the number of kills (default 3)."""
import os
import pathlib
import shutil

import pytest

from tests.harness.broker import PACKAGES
from tests.harness.cluster import Cluster
from tests.harness.load import Sink, Source, compare
from tests.harness.process import Process, free_port, wait_until
from tests.harness.stateful import PROGRAM, Results, deduplicated, expected, standby, wait_in_sync
from tests.process.health.doctor_test import wait_for

KILLS = int(os.environ.get("PERUN_KILLS", "3"))
# Events published before each kill. The burst is small because ejabberd delivers one message at a time and discards a
# session with more than 5,000 queued messages.
BURST = 200
FILTER = (
    'stream Hot = SensorReading.from(mq, topic: "in/0").where(temperature > 50.0).to(mq, topic: "out/hot", qos: 2)\n'
)
PIPELINES = {"state": PROGRAM.replace(")\n", ", qos: 2)\n"), "filter": FILTER}


@pytest.fixture(params=list(PACKAGES))
def broker(request, monkeypatch):
    package, program = PACKAGES[request.param]
    if not pathlib.Path(program).exists():
        pytest.skip(f"{package} is not installed; see tests/README.md")
    monkeypatch.setenv("PERUN_BROKER", request.param)
    return request.param


def kill_owner(cluster, name):
    victim = cluster.worker(cluster.placements()[f"g/{name}"][0])
    victim.kill()
    wait_until(
        lambda: all(at != victim.id and status == "Running" for at, status in cluster.placements().values()),
        30,
        f"all pipelines to fail over from {victim.id}",
    )
    wait_until(
        lambda: (standby(cluster, "state") or {}).get("worker_id") not in (None, victim.id), 30, "another standby"
    )
    victim.start()


def test_every_event_counts_once_across_worker_crashes(broker):
    with Cluster(coordinators=1, workers=3) as cluster:
        cluster.add_mqtt_connector()
        spec = {"name": "g", "pipelines": [{"name": name, "source": source} for name, source in PIPELINES.items()]}
        assert cluster.api().post("pipeline-groups?wait=9", spec).json["status"] == "running"
        results, hot = Results(cluster.broker.port, qos=2), Sink(
            cluster.broker.port, ["out/hot"], qos=2, client_id="hot"
        )
        # Give the pipeline some state before waiting for its standby.
        source = Source(cluster.broker.port, ["in/0"]).publish(5)
        for at in range(KILLS):
            wait_in_sync(cluster, "state")
            source.publish(BURST)
            assert results.wait_distinct(results.distinct() + 1) and hot.wait_distinct(hot.distinct() + 1)
            kill_owner(cluster, list(PIPELINES)[at % 2])
            wanted = expected(source.sent)
            results.wait_distinct(sum(map(len, wanted.values())))
            hot.wait_distinct(len(source.expected("in/0")))
        source.close()
        results.wait_quiet()
        hot.wait_quiet()
        filtered = compare(source, hot, {"in/0": "out/hot"})
        assert filtered["lost"] + filtered["unexpected"] == [] and cluster.events_of("state_lost") == []
        # With RabbitMQ, results may be duplicated, and redelivered inputs may arrive after newer ones.
        if broker == "rabbitmq":
            fives = deduplicated(results.results)["out/fives"]
            assert (len(fives), sum(five["sum"] for five in fives)) == (source.sent // 5, sum(range(source.sent)))
            assert any('unsupported="QoS 2"' in line for worker in cluster.workers for line in worker.process.lines)
        else:
            assert filtered["duplicates"] == [] and results.results == wanted
        results.close()
        hot.close()


@pytest.mark.skipif(shutil.which("nats-server") is None, reason="nats-server is not installed; see tests/README.md")
def test_late_redelivery_by_nats_server_is_reported(tmp_path):
    port = free_port()
    (tmp_path / "nats.conf").write_text(
        f'server_name: n\nlisten: 127.0.0.1:{free_port()}\njetstream {{ store_dir: "store" }}\n'
        f'mqtt {{ listen: 127.0.0.1:{port}, ack_wait: "8s" }}\n'
    )
    nats = Process("nats", ["nats-server", "-c", "nats.conf"], tmp_path, cwd=tmp_path).start()
    try:
        nats.wait_line("Server is ready")
        with Cluster(coordinators=1, workers=2) as cluster:
            cluster.add_mqtt_connector(port=str(port))
            cluster.deploy("g", {"state": PROGRAM})
            source = Source(port, ["in/0"]).publish(5)
            wait_in_sync(cluster, "state")
            victim = cluster.worker(cluster.placements()["g/state"][0])
            victim.process.freeze()
            source.publish(5).wait_acked()
            victim.kill()
            (survivor,) = (worker.process for worker in cluster.workers if worker is not victim)

            def is_logged():
                source.publish(1)
                return any(" late_redelivery " in line for line in survivor.lines)

            wait_until(is_logged, 60, "a late redelivery")
            source.close()
            found = wait_for(cluster.peer_urls, "guarantee_weakened")[1]["guarantee_weakened"]
            assert found["subjects"] == ["g/state"] and "redelivered" in found["problem"]
    finally:
        nats.stop()
