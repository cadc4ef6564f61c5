"""A pipeline that is quarantined for crashes keeps reading, on a broker with Mosquitto's default queue limits."""
import json

import pytest

from tests.harness.cli import perun
from tests.harness.cluster import Cluster
from tests.harness.load import new_client
from tests.harness.logs import Record
from tests.harness.nats import JetStream
from tests.harness.preload import faulty_sin
from tests.harness.process import wait_until
from tests.harness.stateful import Results, placement_of, wait_in_sync, with_state_dirs

FAULTY = ".where(sin(x) >= 0)"
SUMS = ".window(100).aggregate(seq: last(seq), sum: sum(seq))"
SAMPLES = ".where(seq % 100 == 99).emit(seq)"
COUNT = 6000


class Scene:
    def __init__(self, cluster):
        self.cluster, self.api = cluster, cluster.api()
        self.results = Results(cluster.broker.port, qos=2)
        self.sent = self.quarantines = 0
        self.device = new_client("device")
        self.device.connect(cluster.broker.host, cluster.broker.port)
        self.device.loop_start()

    def deploy(self, operators, qos=2, origin='mq, topic: "in"', **fields):
        source = "fn fib(n): if n < 2 then n else fib(n - 1) + fib(n - 2)\n"
        source += f'stream S = E.from({origin}){operators}.to(mq, topic: "out/long", qos: {qos})'
        return self.api.put("pipeline-groups/g?wait=9", {"pipelines": [{"name": "p", "source": source, **fields}]})

    def event(self, x=0):
        self.sent += 1
        return {"seq": self.sent - 1, "x": x}

    def publish(self, *messages):
        for message in messages:
            self.device.publish("in", json.dumps(message), 1).wait_for_publish()

    def publish_until(self, count):
        self.publish(*(self.event() for _ in range(count - self.sent)))

    def placement(self):
        return self.api.get("pipelines/g/p").json

    def crash_twice(self, trigger):
        """Restarts the crashed workers, and waits for a paused primary with a standby."""
        self.quarantines += 1
        trigger()
        wait_until(lambda: len(self.cluster.events_of("placement_quarantined")) == self.quarantines, 60, "a quarantine")
        wait_until(lambda: sum(w.process.is_alive() for w in self.cluster.workers) == 1, what="two workers to exit")
        for worker in self.cluster.workers:
            if not worker.process.is_alive():
                worker.start()
        self.wait_only_quarantined()

    def wait_only_quarantined(self, epoch=0):
        def is_settled():
            p = self.placement()
            kinds = {c["type"] for c in p["conditions"] if c["severity"] != "info"}
            return p["epoch"] > epoch and kinds == {"quarantined"} and (p["standby"] or {}).get("in_sync")

        wait_until(is_settled, 60, "a paused primary with a standby")
        assert self.placement()["status"] == "Quarantined"

    def finish(self, expected):
        wait_until(lambda: len(self.results.results["out/long"]) >= len(expected), 60, "all results")
        self.results.wait_quiet()
        assert self.results.results["out/long"] == expected
        assert self.placement()["status"] == "Running"
        assert self.cluster.events_of("state_lost") == []
        assert len(self.cluster.events_of("placement_quarantined")) == self.quarantines
        assert all(worker.process.is_alive() for worker in self.cluster.workers)


@pytest.fixture
def scene(tmp_path):
    limits = "max_queued_messages 1000\nmax_inflight_messages 20"
    with with_state_dirs(
        Cluster(coordinators=1, workers=3, env=faulty_sin(), broker_extra=limits), tmp_path
    ) as cluster:
        cluster.add_mqtt_connector()
        scene = Scene(cluster)
        yield scene
        scene.device.loop_stop()
        scene.results.close()


def sums():
    return [{"seq": end - 1, "sum": sum(range(end - 100, end))} for end in range(100, COUNT + 1, 100)]


def test_an_update_processes_the_backlog_after_a_failover_a_drain_and_a_pause(scene):
    cluster = scene.cluster
    scene.deploy(FAULTY + SUMS).require_success()
    wait_in_sync(cluster)
    scene.publish_until(150)
    scene.results.wait_distinct(1)
    scene.crash_twice(lambda: scene.publish(scene.event(x=1)))
    scene.publish_until(2000)

    epoch, primary = scene.placement()["epoch"], cluster.worker(placement_of(cluster)[0])
    primary.kill()
    primary.start()
    scene.wait_only_quarantined(epoch)
    scene.publish_until(4000)

    epoch = scene.placement()["epoch"]
    scene.api.post(f"workers/{placement_of(cluster)[0]}/drain", {}).require_success()
    scene.wait_only_quarantined(epoch)
    assert scene.api.post("pipeline-groups/g/pause").json["status"] == "paused"
    assert scene.api.post("pipeline-groups/g/resume").json["status"] == "failed"
    scene.publish_until(COUNT)

    assert "Quarantined" in perun(cluster, "get", "pipelines").stdout
    assert 'perun_cluster_placements{status="Quarantined"} 1' in scene.api.get("/metrics").body.decode()
    assert "quarantined" in scene.api.post("pipeline-groups/g/inject", {"event_type": "E"}).json["error"]
    assert scene.api.delete("pipeline-groups/g").json["code"] == "confirmation_required"
    assert scene.deploy(".partition_by(x)" + SUMS, replicas=2, partition_key="x").json["code"] == "shards_busy"
    assert len(scene.results.results["out/long"]) == 1

    assert scene.deploy(".where(x >= 0)" + SUMS).json["status"] == "running"
    scene.finish(sums())


def test_a_release_processes_the_backlog_after_a_restart_of_all_workers(scene):
    cluster = scene.cluster
    scene.deploy(FAULTY + SUMS).require_success()
    wait_in_sync(cluster)
    scene.publish_until(150)
    scene.crash_twice(lambda: scene.publish(scene.event(x=1)))
    scene.publish_until(COUNT)
    queued = COUNT - 150  # The backlog can also have earlier inputs, if the crash interrupted their batch.
    wait_until(lambda: any(b["records"] >= queued for b in scene.placement().get("backlogs", [])), what="a backlog")
    epoch, cluster.env = scene.placement()["epoch"], None
    for worker in cluster.workers:
        worker.kill()
    for worker in cluster.workers:
        worker.start()
    scene.wait_only_quarantined(epoch)
    assert perun(cluster, "release", "g/p").returncode == 0
    scene.finish(sums())


def test_a_direct_pipeline_gets_an_input_backlog(scene):
    scene.deploy(FAULTY + SAMPLES, qos=1).require_success()
    assert scene.placement()["standby"] is None
    scene.crash_twice(lambda: scene.publish(scene.event(x=1)))
    scene.publish_until(COUNT)
    assert scene.deploy(SAMPLES, qos=1).json["status"] == "running"
    scene.finish([{"seq": n} for n in range(99, COUNT, 100)])


def test_the_rest_of_a_half_processed_array_waits_for_the_update(scene):
    """The first slices of the array are committed, so every copy contains the event that crashes."""
    scene.deploy(FAULTY + ".where(fib(if seq < 50 then 20 else 1) > 0)" + SUMS).require_success()
    wait_in_sync(scene.cluster)
    scene.crash_twice(lambda: scene.publish([scene.event(x=int(n == 45)) for n in range(50)]))
    scene.publish_until(COUNT)
    assert scene.deploy(".where(x >= 0).where(seq >= 0)" + SUMS).json["status"] == "running"
    scene.finish(sums())


def test_a_release_without_a_fix_loses_nothing(scene):
    scene.deploy(FAULTY + SUMS).require_success()
    wait_in_sync(scene.cluster)
    scene.crash_twice(lambda: scene.publish(scene.event(x=1)))
    scene.publish_until(COUNT)
    scene.crash_twice(lambda: scene.api.post("pipelines/g/p/release").require_success())
    assert scene.deploy(".where(x >= 0)" + SUMS).json["status"] == "running"
    scene.finish(sums())


def test_a_log_retains_the_records_of_a_quarantined_pipeline(scene, tmp_path):
    def produce(*events):
        log.produce("s", [Record(json.dumps(event).encode()) for event in events])

    with JetStream(tmp_path, settings="") as log:
        log.create("s")
        scene.api.post(
            "connectors", {"name": "log", "connector_type": "nats", "params": log.params()}
        ).require_success()
        origin = 'log, topic: "s.>"'
        scene.deploy(FAULTY + SUMS, origin=origin).require_success()
        wait_in_sync(scene.cluster)
        scene.crash_twice(lambda: produce(scene.event(x=1)))
        produce(*(scene.event() for _ in range(COUNT - 1)))
        assert scene.deploy(".where(x >= 0)" + SUMS, origin=origin).json["status"] == "running"
        scene.finish(sums())
