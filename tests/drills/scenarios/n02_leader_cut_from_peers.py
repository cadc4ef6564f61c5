"""D-N02: the leader is cut from its peers, on the Raft port only; clients and workers still reach it: it gives up, another leads, no write is lost."""
import time

from tests.drills.rig import HANG_S, Rig
from tests.harness.process import wait_until
from tests.harness.writer import Writer

ABOUT = {"id": "D-N02", "title": "Leader cut from its peers", "n": 100, "quick": 2, "namespace": True, "is_patient": True}
CUT_S = (1.0, 4.0)


def state(coordinator):
    return coordinator.api.get("/raft/metrics").json["state"]


def is_refused(coordinator, number):
    """Whether a write that only this coordinator can take is refused: without a leader there is nobody to acknowledge it."""
    body = {"name": f"cut_{number}", "connector_type": "console", "params": {}}
    return coordinator.api.post("connectors", body).status not in (200, 201)


def strike(drill, rig):
    old = rig.cluster.wait_leader()
    others = [c for c in rig.cluster.coordinators if c is not old]
    before = rig.owners()
    with Writer(others) as writer:
        moment = rig.cut_peers(old, "cut from peers")
        wait_until(lambda: "Leader" not in state(old), HANG_S, "the cut-off leader to give up", every=0.002)
        drill.sample("gave_up_ms", max(0.0, (time.monotonic_ns() - moment) / 1e6))
        rig.cluster.wait_leader(among=others)
        writer.wait_after(time.monotonic())
        drill.gates_of("writes acknowledged by a cut-off leader", not is_refused(old, len(rig.faults)))
        rig.load.wait_some(max(0.0, rig.random.uniform(*CUT_S) - (time.monotonic_ns() - moment) / 1e9))
        healed = rig.heal("cut from peers")
        rig.cluster.wait_leader()
        drill.sample("agreed_after_healing_ms", (time.monotonic_ns() - healed) / 1e6)
    drill.sample("write_gap_ms", writer.gap_ms(moment / 1e9))
    rig.wait_whole()
    drill.gates_of("cuts between coordinators that moved a pipeline", rig.owners() != before)


def run(drill):
    with Rig(drill, is_walled=True) as rig:
        for _ in drill.repeat():
            rig.pause()
            strike(drill, rig)
        rig.settle(doubled_max=0, doubled_mean_max=0)
        rig.check_after()
    drill.gate_samples("write_gap_ms", p99=1200)
    drill.gate_samples("gave_up_ms")
    drill.gate_samples("agreed_after_healing_ms", p99=2000)
