"""Tests the switch to a new format, and the refusal of nodes and data that lack the active format. upgrade_test.py
covers the data of earlier releases."""
import json
import re
import time

import pytest

from tests.api.scripted_worker import ScriptedWorker
from tests.harness import cli
from tests.harness.cluster import Cluster, Worker, binary, binary_with_version
from tests.harness.load import Source
from tests.harness.process import wait_until
from tests.harness.stateful import RATE, Results, deploy, differences, finish, pair, standby
from tests.upgrade.stopped_cluster import contents, crc32c, perun

KEYED = 'stream S = E.from(mq, topic: "in").partition_by(k).aggregate(n: count()).to(mq, topic: "out")'


def previous_release(folder, **options):
    """Returns a cluster whose nodes report the previous release, so it stays in that release's format."""
    cluster, previous = Cluster(**options), binary_with_version(folder, "0.6.0")
    for node in cluster.nodes():
        node.binary = previous
    return cluster


def upgrade(cluster, node):
    """Follows the steps of the upgrade guide."""
    if node.is_alive():
        assert node.process.terminate() == 0
    node.binary = binary()
    node.start().wait_responding("/readyz")
    cluster.wait_recovered()
    cluster.alive()[0].wait_responding("/readyz?standbys=true")


def stored_format(data_dir):
    return int((data_dir / "node").read_text().split()[-2])


def wait_older_nodes(cluster, names):
    def are_named():
        findings = json.loads(cli.perun(cluster, "doctor", "-o", "json").stdout)["findings"]
        return sorted(name for f in findings if f["kind"] == "upgrade_unfinished" for name in f["subjects"]) == names

    wait_until(are_named, 60, f"doctor to name {names}", every=0.2)


@pytest.mark.parametrize("returns", [True, False], ids=["upgraded", "removed"])
def test_a_member_that_is_down_throughout_holds_the_format_back(tmp_path, returns):
    with previous_release(tmp_path, coordinators=3, workers=2) as cluster:
        *others, absent = cluster.coordinators
        deploy(cluster, params={"qos": "2"})
        wait_older_nodes(cluster, [*(f"coordinator {n}" for n in (1, 2, 3)), "worker w1", "worker w2"])
        results, source = Results(cluster.broker.port, qos=2), Source(cluster.broker.port, ["in/0"]).start(RATE // 10)
        for node in others:
            upgrade(cluster, node)
        absent.kill()
        for node in cluster.workers:
            upgrade(cluster, node)
        wait_older_nodes(cluster, ["coordinator 3"])
        assert [stored_format(c.data_dir) for c in cluster.coordinators] == [10] * 3
        if returns:
            upgrade(cluster, absent)
        else:
            assert cli.perun(cluster, "members", "remove", "3").returncode == 0
        wait_until(lambda: {stored_format(c.data_dir) for c in cluster.alive()} == {11}, what="the new format")
        wait_older_nodes(cluster, [])
        assert cluster.api().get("members").json["format"] == 11
        expected = finish(source, results)
        assert differences(results.results, expected) == [] and cluster.events_of("state_lost") == []


def test_state_stays_on_the_only_new_worker_until_another_is_upgraded(tmp_path):
    with previous_release(tmp_path, coordinators=1, workers=2) as cluster:
        deploy(cluster, KEYED, partition_key="k")
        old, new = pair(cluster)
        for node in *cluster.coordinators, new:
            upgrade(cluster, node)
        assert cli.perun(cluster, "migrate", "g/p", "--to", new.id).returncode == 0
        wait_until(lambda: standby(cluster)["reason"] == "the other workers run an older version of perun")
        assert cluster.api().get("/readyz?standbys=true").status == 200 and standby(cluster)["worker_id"] is None
        assert "too old to read the state" in cli.perun(cluster, "migrate", "g/p", "--to", old.id).stderr
        edit = {
            "pipelines": [
                {"name": "p", "source": KEYED, "partition_key": "k", "replicas": 2, "worker_affinity": old.id}
            ]
        }
        refusal = cluster.api().put("pipeline-groups/g?allow_duplicates=true", edit)
        assert refusal.status == 409 and f"worker {old.id}, which runs an older version" in refusal.json["error"]
        upgrade(cluster, old)
        assert pair(cluster) == (new, old)


def test_a_backup_needs_the_new_version_once_a_worker_has_it(tmp_path):
    def restored_format(name):
        perun("backup", "save", tmp_path / name, "--server", coordinator.url)
        perun("backup", "restore", tmp_path / name, "--data-dir", tmp_path / f"{name}-data")
        described = json.loads(perun("backup", "inspect", tmp_path / name, "-o", "json"))["format"]
        assert stored_format(tmp_path / f"{name}-data") == described
        return described

    with previous_release(tmp_path, coordinators=1, workers=2, broker=False) as cluster:
        (coordinator,) = cluster.coordinators
        upgrade(cluster, coordinator)
        assert restored_format("before") == 10
        upgrade(cluster, cluster.workers[0])
        assert restored_format("after") == 11 and stored_format(coordinator.data_dir) == 10


def test_a_dead_worker_ends_its_hold_on_the_format_and_must_be_upgraded(tmp_path):
    """The dead worker is frozen, and still runs a timer that has moved."""
    flags = ["--worker-forget-after", "1", "--state-wait", "0", "--ping-misses", "20"]
    with previous_release(tmp_path, coordinators=1, workers=1, broker=False, coordinator_flags=flags) as cluster:
        (coordinator,), (worker,) = cluster.coordinators, cluster.workers
        cluster.deploy("g", {"p": "stream Beat = timer(1h)"})
        upgrade(cluster, coordinator)
        worker.process.freeze()
        cluster.wait_status(worker, "dead")
        assert stored_format(coordinator.data_dir) == 10
        cluster.workers.append(Worker(cluster, "w2", coordinator, worker.flags).start())
        wait_until(lambda: stored_format(coordinator.data_dir) == 11, 60, "the new format")
        wait_until(lambda: cluster.placements()["g/p"] == ("w2", "Running"), 60, "the failover")
        worker.process.thaw()
        worker.process.wait(60)
        worker.start().process.wait_line("worker w1 runs an older version of perun")
        assert "version differs" in cli.perun(cluster, "doctor").stdout
        upgrade(cluster, worker)


def test_a_marker_that_cannot_be_written_stops_nothing_and_is_written_later(tmp_path):
    with previous_release(tmp_path, coordinators=1, workers=0, broker=False) as cluster:
        (coordinator,) = cluster.coordinators
        (coordinator.data_dir / "node.new").mkdir()
        upgrade(cluster, coordinator)
        coordinator.process.wait_line("cannot write")
        cluster.add_connector("hook", "http", {"url": "http://127.0.0.1:9"})
        assert stored_format(coordinator.data_dir) == 10
        (coordinator.data_dir / "node.new").rmdir()
        wait_until(lambda: stored_format(coordinator.data_dir) == 11, what="the marker")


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
