"""D-C05: Kill the Raft leader while its followers are still writing its entries to slow disks.

No other coordinator may crash, and no acknowledged write may be lost."""
from tests.drills.filter_rig import FilterRig
from tests.drills.rig import HANG_S
from tests.harness.preload import slow_disk
from tests.harness.process import wait_until

ABOUT = {
    "id": "D-C05",
    "title": "Leader crash with slow disks",
    "n": 500,
    "quick": 3,
    "relaxed_timeouts": True,
    "local_only": "uses a preloaded library to slow down disk writes",
}
WRITE_MS = 40


def inject_fault(drill, rig):
    leader = rig.cluster.wait_leader()
    others = [c for c in rig.cluster.coordinators if c is not leader]

    def has_ended():
        return not all(c.process.is_alive() for c in others)

    rig.kill(leader)
    wait_until(lambda: has_ended() or rig.cluster.leader(others), HANG_S, "another leader")
    rig.load.run_for(2 * WRITE_MS / 1000)  # Let the disk writes that were in progress at the crash complete.
    drill.check_never("leader crashes followed by a follower crash", has_ended())
    for coordinator in rig.cluster.coordinators:
        if not coordinator.process.is_alive():
            coordinator.start()
    rig.wait_healthy()


def mean_write_ms(coordinator):
    name = "perun_cluster_raft_fsync_duration_seconds"
    return coordinator.metric(f"{name}_sum") / coordinator.metric(f"{name}_count") * 1000


def run(drill):
    with FilterRig(drill, workers=1, pipelines=1, rate=100, env=slow_disk(WRITE_MS)) as rig:
        drill.gate(
            "mean log write time",
            mean_write_ms(rig.cluster.wait_leader()),
            WRITE_MS,
            "ms",
            n=1,
            is_minimum=True,
            is_exact=True,
        )
        for _ in rig.repeat():
            inject_fault(drill, rig)
        rig.settle()
