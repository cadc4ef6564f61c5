"""Tests that stateful pipelines keep their state when an older backup of the coordinators is restored."""
import shutil

import pytest

from tests.harness.cluster import Cluster, Worker
from tests.harness.process import wait_until
from tests.harness.stateful import pair, placement_field, placement_of
from tests.process.cluster.backup_test import perun
from tests.process.scaling import rescale_state_test as rescaling
from tests.process.state.state_copies_test import Sum


def save(cluster):
    perun("backup", "save", cluster.folder / "c.backup", "--server", cluster.coordinators[0].url)


def restore(cluster, killed_workers):
    coordinator = cluster.coordinators[0]
    for node in [coordinator, *killed_workers]:
        node.kill()
    shutil.rmtree(coordinator.data_dir)
    perun("restore", cluster.folder / "c.backup", "--data-dir", coordinator.data_dir)
    coordinator.start()
    cluster.wait_leader()


def test_second_restore_of_a_backup_uses_new_epochs():
    with Cluster(coordinators=1, workers=1) as cluster:
        total, epochs = Sum(cluster), []
        save(cluster)
        for _ in range(2):
            restore(cluster, [])
            wait_until(lambda: placement_field(cluster, "status")["p"] == "Running", 30, "the pipeline to run")
            epochs.append(placement_field(cluster, "epoch")["p"])
        assert epochs[1] > epochs[0] + 10  # A retry after a rejected epoch would add only 1.
        total.check()


def test_pipeline_waits_for_a_worker_that_the_backup_does_not_list():
    with Cluster(coordinators=1, workers=1) as cluster:
        total, old = Sum(cluster), cluster.workers[0]
        save(cluster)
        new = Worker(cluster, "w2", old.home, old.flags).start()
        cluster.workers.append(new)
        pair(cluster)
        old.process.terminate()
        wait_until(lambda: placement_of(cluster)[0] == new.id, what="the takeover")
        old.start()
        assert pair(cluster) == (new, old)
        total.feed()
        restore(cluster, [new, old])
        old.start()
        wait_until(lambda: "after the backup" in str(placement_field(cluster, "error")), 30, "the pipeline to wait")
        new.start()
        total.check()


@pytest.mark.parametrize("counts, is_killed", [((2, 1, 3), True), ((3, 2), False)], ids=["up", "down"])
def test_pipeline_keeps_the_replicas_of_a_later_rescale(counts, is_killed):
    with Cluster(coordinators=1, workers=2) as cluster:
        sums, events = rescaling.deploy(cluster, counts[0])
        save(cluster)
        for replicas in counts[1:]:
            assert rescaling.rescale(cluster, replicas) == []
        wait_until(lambda: all(p["standby"]["in_sync"] for p in rescaling.instances(cluster)), 30, "the standbys")
        ids = placement_field(cluster, "pipeline_id")
        killed = cluster.workers if is_killed else []
        restore(cluster, killed)
        events.publish(rescaling.SENSORS)
        for worker in killed:
            worker.start()
        rescaling.check_exact(cluster, sums, events)
        assert placement_field(cluster, "pipeline_id") == ids
