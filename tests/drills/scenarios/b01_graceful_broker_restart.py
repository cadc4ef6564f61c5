"""D-B01: Shut the broker down gracefully and restart it after 2 s. Sessions must resume without event loss."""
import threading
import time

from tests.drills.filter_rig import FilterRig

ABOUT = {"id": "D-B01", "title": "Graceful broker restart", "n": 20, "quick": 2, "relaxed_timeouts": True}
OUTAGE_S = 2.0
FLOW_MS_MAX = 2000


def inject_fault(drill, rig):
    everything = list(range(rig.load.topics))
    rig.fault("broker SIGTERM", everything)
    drill.confirm_fault("broker SIGTERM", rig.cluster.broker.process.terminate() == 0)
    threading.Event().wait(OUTAGE_S)
    rig.cluster.broker.start()
    listening = time.monotonic_ns()
    delivered = rig.load.wait_after(everything, listening)
    drill.sample("flow_after_listening_ms", (max(delivered.values()) - listening) / 1e6)
    rig.wait_healthy()


def run(drill):
    with FilterRig(drill) as rig:
        for _ in rig.repeat():
            inject_fault(drill, rig)
        rig.settle()
    drill.gate_samples("flow_after_listening_ms", max=FLOW_MS_MAX)
