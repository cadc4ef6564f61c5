"""D-N02: Block the leader's Raft traffic while clients and workers can still reach it.

The leader must step down, another coordinator must take over, and no write may be lost."""
import time

from tests.drills.filter_rig import FilterRig
from tests.drills.rig import HANG_S
from tests.harness.process import wait_until
from tests.harness.writer import Writer

ABOUT = {
    "id": "D-N02",
    "title": "Leader partitioned from its peers",
    "n": 100,
    "quick": 2,
    "namespace": True,
    "relaxed_timeouts": True,
}
CUT_S = (1.0, 4.0)


def is_refused(coordinator, number):
    """Send a write to the isolated coordinator and return True if it is rejected."""
    body = {"name": f"cut_{number}", "connector_type": "console", "params": {}}
    return coordinator.api.post("connectors", body).status not in (200, 201)


def inject_fault(drill, rig):
    old = rig.cluster.wait_leader()
    others = [c for c in rig.cluster.coordinators if c is not old]
    before = rig.owners()
    with Writer(others) as writer:
        moment = rig.cut_peers(old, "partition from peers")
        wait_until(
            lambda: "Leader" not in old.raft_metrics()["state"], HANG_S, "the isolated leader to step down", every=0.002
        )
        drill.sample("step_down_ms", max(0.0, (time.monotonic_ns() - moment) / 1e6))
        rig.cluster.wait_leader(among=others)
        writer.wait_after(time.monotonic())
        drill.check_never("writes acknowledged by an isolated leader", not is_refused(old, len(rig.faults)))
        rig.load.run_for(max(0.0, rig.random.uniform(*CUT_S) - (time.monotonic_ns() - moment) / 1e9))
        healed = rig.heal("partition from peers")
        rig.cluster.wait_leader()
        drill.sample("agreed_after_healing_ms", (time.monotonic_ns() - healed) / 1e6)
    drill.sample("write_gap_ms", writer.gap_ms(moment / 1e9))
    rig.wait_healthy()
    drill.check_never("Raft partitions that moved a pipeline", rig.owners() != before)


def run(drill):
    with FilterRig(drill, with_firewall=True) as rig:
        for _ in rig.repeat():
            inject_fault(drill, rig)
        rig.settle(duplicates_max=0, duplicates_mean_max=0)
    drill.gate_samples("write_gap_ms", p99=1200)
    drill.gate_samples("step_down_ms")
    drill.gate_samples("agreed_after_healing_ms", p99=2000)
