"""D-B04: Freeze a worker until its queue at the broker overflows. perun must report every dropped event as a gap."""
from tests.drills.filter_rig import FilterRig
from tests.drills.rig import EVENTS_S, HANG_S
from tests.harness.filters import INFLIGHT
from tests.harness.process import wait_until

ABOUT = {"id": "D-B04", "title": "Broker queue full", "n": 3, "quick": 1, "relaxed_timeouts": True}
QUEUE = 50
MISSED = 100  # Events per pipeline to publish beyond the queue's capacity.
REPORTED_S_MAX = 5


def run(drill):
    # Use the full event rate even in a quick run, so that the queue fills before the worker is declared lost.
    limits = {"broker_extra": f"max_queued_messages {QUEUE}\n", "connector": {"inflight": str(INFLIGHT)}}
    with FilterRig(drill, rate=EVENTS_S, is_numbered=True, **limits) as rig:
        for _ in drill.repeat():
            victim = rig.loaded_worker()
            rig.freeze(victim)
            enough = len(rig.load.read().acked) + rig.load.topics * (INFLIGHT + QUEUE + MISSED)
            wait_until(lambda: len(rig.load.read().acked) >= enough, HANG_S, "the broker queue to overflow")
            rig.thaw(victim)
            rig.wait_healthy()
            rig.load.run_for(1.0)
        result = rig.settle(lost_max=float("inf"))
        try:
            wait_until(
                lambda: rig.metric("perun_pipeline_input_gap_total") == len(result["lost"]),
                REPORTED_S_MAX,
                "every loss to be reported",
                every=0.1,
            )
        except AssertionError as problem:
            drill.note(str(problem))
        reported = rig.metric("perun_pipeline_input_gap_total")
    drill.confirm_fault("queue overflow", len(result["lost"]) > 0)
    drill.gate(
        "difference between lost events and reported gaps",
        abs(len(result["lost"]) - reported),
        0,
        "events",
        n=len(result["lost"]),
        is_exact=True,
    )
