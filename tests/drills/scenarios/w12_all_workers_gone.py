"""D-W12: Kill all workers. The broker queues the events, and none may be lost when the first worker returns."""
import time

from tests.drills.filter_rig import FilterRig
from tests.drills.rig import HANG_S
from tests.harness.process import wait_until

ABOUT = {"id": "D-W12", "title": "All workers crash", "n": 20, "quick": 2, "relaxed_timeouts": True}
OUTAGE_S = 1.0


def run(drill):
    with FilterRig(drill) as rig:
        everything = list(range(rig.load.topics))
        for _ in rig.repeat():
            # A worker that is still draining a backlog has a full window in flight, all of which is redelivered.
            rig.wait_settled()
            rig.load.wait_after(everything, time.monotonic_ns())
            for worker in rig.cluster.workers:
                rig.kill(worker)
            wait_until(
                lambda: not any(status == "Running" for _, status in rig.cluster.placements().values()),
                HANG_S,
                "no pipeline to run",
            )
            rig.load.run_for(OUTAGE_S)
            first = rig.random.choice(rig.cluster.workers)
            begin = rig.fault("return", everything)
            first.start()
            registered = rig.wait_log("agent_registered", begin)
            delivered = rig.load.wait_after(everything, begin)
            drill.sample("running_after_registration_ms", (max(delivered.values()) - registered.ns) / 1e6)
            for worker in rig.cluster.workers:
                if worker is not first:
                    worker.start()
            rig.wait_healthy()
        rig.settle()
    drill.gate_samples("running_after_registration_ms", max=500)
