"""D-C04: Freeze the Raft leader and then resume it.

Another coordinator must take over, the old leader must rejoin, and no worker may be declared lost."""
import time

from tests.drills.filter_rig import FilterRig
from tests.harness.writer import Writer

ABOUT = {"id": "D-C04", "title": "Paused leader returns", "n": 100, "quick": 0}
PAUSE_S = (0.8, 4.0)


def inject_fault(drill, rig):
    leader = rig.cluster.wait_leader()
    others = [c for c in rig.cluster.coordinators if c is not leader]
    with Writer(others) as writer:
        moment, _ = rig.freeze(leader)
        try:
            rig.cluster.wait_leader(among=others)
            writer.wait_after(time.monotonic())
            rig.load.run_for(max(0.0, rig.random.uniform(*PAUSE_S) - (time.monotonic_ns() - moment) / 1e9))
        finally:
            thawed = rig.thaw(leader)
    drill.sample("write_gap_ms", writer.gap_ms(moment / 1e9))
    rig.cluster.wait_leader()
    drill.sample("agreed_after_thaw_ms", (time.monotonic_ns() - thawed) / 1e6)
    rig.wait_healthy()


def run(drill):
    with FilterRig(drill) as rig:
        begin = time.monotonic_ns()
        for _ in rig.repeat():
            inject_fault(drill, rig)
        lost = rig.lines().all("worker_lost", begin)
        rig.settle(duplicates_max=0, duplicates_mean_max=0)
    drill.gate("workers declared lost", len(lost), 0, "", is_exact=True)
    drill.gate_samples("write_gap_ms", p99=1200)
    drill.gate_samples("agreed_after_thaw_ms", p99=1500)
