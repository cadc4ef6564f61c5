"""D-C06: Kill two of three coordinators.

Events must keep flowing, and writes must fail instead of hanging. When quorum returns, no pipeline may have moved."""
import threading
import time

from tests.drills.filter_rig import FilterRig
from tests.drills.rig import HANG_S
from tests.harness.process import wait_until

ABOUT = {"id": "D-C06", "title": "Quorum lost", "n": 20, "quick": 1, "relaxed_timeouts": True}
OUTAGE_S = 5.0
REFUSED_MS_MAX = 9500  # The API must respond to every request within this time.


def inject_fault(drill, rig):
    survivor = rig.random.choice(rig.cluster.coordinators)
    others = [c for c in rig.cluster.coordinators if c is not survivor]
    before = rig.owners()
    for coordinator in others:
        rig.kill(coordinator)
    wait_until(lambda: survivor.raft()["leader_id"] is None, HANG_S, "the remaining coordinator to report no leader")
    sent_ns = time.monotonic_ns()
    response = survivor.api.post("connectors", {"name": "refused", "connector_type": "console", "params": {}})
    drill.sample("refused_ms", (time.monotonic_ns() - sent_ns) / 1e6)
    drill.check_never("writes accepted without a quorum", response.status not in (421, 503))
    threading.Event().wait(OUTAGE_S)
    rig.load.wait_after(range(rig.load.topics), time.monotonic_ns())
    others[0].start()
    back = time.monotonic_ns()
    rig.cluster.wait_leader()
    drill.sample("leader_after_return_ms", (time.monotonic_ns() - back) / 1e6)
    others[1].start()
    rig.wait_healthy()
    drill.check_never("quorum losses that moved a pipeline", rig.owners() != before)


def run(drill):
    drill.writes_s = 0  # Disable the background writers, which would count the expected rejections as failures.
    with FilterRig(drill) as rig:
        for _ in rig.repeat():
            inject_fault(drill, rig)
        rig.settle(duplicates_max=0, duplicates_mean_max=0)
    drill.gate_samples("refused_ms", max=REFUSED_MS_MAX)
    drill.gate_samples("leader_after_return_ms", max=3000)
