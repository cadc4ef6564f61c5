"""Tests that nodes and data of another format are refused. upgrade_test.py covers the data of earlier releases."""
import re
import time

import pytest

from tests.api.scripted_worker import ScriptedWorker
from tests.harness.cluster import Cluster, Worker
from tests.upgrade.stopped_cluster import contents, crc32c, perun


def test_a_data_directory_of_a_newer_format_is_refused():
    with Cluster(coordinators=1, workers=0, broker=False) as cluster:
        coordinator = cluster.coordinators[0]
        coordinator.kill()
        marker = coordinator.data_dir / "node"
        line = re.sub(r"used .*\n", "used 1000 ", marker.read_text())
        marker.write_text(f"{line}{crc32c(line.encode())}\n")
        before = contents(coordinator.data_dir)
        coordinator.start(wait=False).process.wait_line("was written by a newer version of perun")
        assert coordinator.process.wait() == 1 and contents(coordinator.data_dir) == before


@pytest.mark.parametrize("version, age", [(9, "an older"), (1000, "a newer")])
def test_a_worker_of_another_format_is_refused(version, age):
    with Cluster(coordinators=1, workers=1, broker=False) as cluster:
        worker = ScriptedWorker(cluster.coordinators[0], "other")
        identity = {**worker.identify, "version": version}
        worker.send(identity)
        error, response = worker.wait("Error"), cluster.api().post("workers/register", identity)
        assert (response.status, response.json["code"], error["code"]) == (409, *["incompatible_version"] * 2)
        assert f"worker other runs {age} version" in error["message"] and "upgrade.md" in error["message"]
        assert list(cluster.worker_states()) == ["w1"]
        # A worker that registered over REST before the coordinators were upgraded has to register again.
        heartbeat = {"events_processed": 0, "pipelines_running": 0}
        assert cluster.api().post("workers/w1/heartbeat", heartbeat).status == 404


def test_pipelines_of_a_restored_cluster_wait_for_a_worker_of_another_format(tmp_path):
    """The restored cluster has no record of that worker, which may still be running the pipeline."""
    with Cluster(coordinators=1, workers=1, coordinator_flags=["--state-wait", "1"]) as cluster:
        coordinator, (old,) = cluster.coordinators[0], cluster.workers
        cluster.add_mqtt_connector()
        cluster.deploy("g", {"p": 'stream S = E.from(mq, topic: "in").aggregate(n: count()).to(mq, topic: "out")'})
        perun("backup", "save", tmp_path / "backup", "--server", coordinator.url)
        coordinator.kill()
        old.kill()
        coordinator.data_dir = tmp_path / "restored"
        perun("backup", "restore", tmp_path / "backup", "--data-dir", coordinator.data_dir)
        coordinator.start()
        cluster.wait_leader()
        rejected = ScriptedWorker(coordinator, old.id)
        rejected.send({**rejected.identify, "version": 9})
        assert rejected.wait("Error")["code"] == "incompatible_version"
        cluster.workers = [Worker(cluster, "w2", coordinator, old.flags).start()]
        cluster.wait_workers_ready()
        time.sleep(3)
        assert cluster.placements()["g/p"][1] == "WaitingForState"
