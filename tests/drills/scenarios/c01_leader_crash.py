"""D-C01: Kill the Raft leader. A new leader must acknowledge writes promptly, and no pipeline may move."""
import time

from tests.drills.filter_rig import FilterRig
from tests.harness.writer import Writer

ABOUT = {"id": "D-C01", "title": "Leader crash", "n": 300, "quick": 5, "relaxed_timeouts": True}


def inject_fault(drill, rig):
    leader = rig.cluster.wait_leader()
    others = [c for c in rig.cluster.coordinators if c is not leader]
    before = rig.owners()
    with Writer(others) as writer:
        moment, _ = rig.kill(leader)
        rig.cluster.wait_leader(among=others)
        drill.sample("agreed_ms", (time.monotonic_ns() - moment) / 1e6)
        writer.wait_after(time.monotonic())
    drill.sample("write_gap_ms", writer.gap_ms(moment / 1e9))
    leader.start()
    rig.wait_healthy()
    drill.check_never("leader crashes that moved a pipeline", rig.owners() != before)


def run(drill):
    with FilterRig(drill) as rig:
        for _ in rig.repeat():
            inject_fault(drill, rig)
        rig.settle(duplicates_max=0, duplicates_mean_max=0)
    drill.gate_samples("write_gap_ms", p99=1000)
    drill.gate_samples("agreed_ms", p99=1500)
