"""D-W05: Freeze a worker for 0.2 to 30 s and resume it. If its pipelines were taken over, it must stop publishing.

The resumed (zombie) worker still holds inputs that the new worker has processed. Any output from it therefore appears
in the ledger as a duplicate or out of order."""
import math

from tests.drills.filter_rig import FilterRig
from tests.drills.rig import HANG_S
from tests.harness.filters import INFLIGHT, WINDOW
from tests.harness.process import WaitTimeout, wait_until

ABOUT = {"id": "D-W05", "title": "Frozen worker resumes after failover", "n": 200, "quick": 2, "relaxed_timeouts": True}
FREEZE_S = (0.2, 30.0)
QUICK_FREEZE_S = (0.2, 2.5)
SILENT_MS = 50


def freeze_s(drill, rig):
    """Return a log-uniform freeze duration of at most 4 s. Longer freezes take more time but test nothing new."""
    low, high = QUICK_FREEZE_S if drill.is_quick else FREEZE_S
    return math.exp(rig.random.uniform(math.log(low), math.log(min(high, 4.0))))


def inject_fault(drill, rig, seconds=None):
    """Freeze and resume a worker. Return True if it was declared lost, which is guaranteed if `seconds` is given."""
    victim = rig.loaded_worker()
    moment, topics = rig.freeze(victim)
    rig.load.run_for(seconds or freeze_s(drill, rig))
    if seconds:
        rig.wait_log("worker_lost", moment, worker=victim.id)
    was_lost = rig.lines().first("worker_lost", moment, worker=victim.id) is not None
    thawed = rig.thaw(victim)
    rig.wait_healthy()
    if was_lost:
        drill.check_never(
            "zombies that did not stop their pipelines", not measure_zombie(drill, rig, victim, topics, thawed)
        )
    return was_lost


def run(drill):
    longest = (QUICK_FREEZE_S if drill.is_quick else FREEZE_S)[1]
    takeovers = 0
    with FilterRig(drill) as rig:
        for number in rig.repeat():
            takeovers += inject_fault(drill, rig, longest if number == 2 else None)
        # The freeze creates a backlog. See "Duplicates after a crash" in docs/reference/connectors/mqtt.md.
        result = rig.settle(duplicates_max=WINDOW + INFLIGHT)
    assert result["received"] > 0
    drill.confirm_fault("takeover", takeovers > 0)
    if "zombie_silent_ms" in drill.samples:
        drill.gate_samples("zombie_silent_ms", max=SILENT_MS)


def measure_zombie(drill, rig, victim, topics, thawed):
    """Record how long the resumed worker's old pipelines take to leave the running state. Return False on timeout."""

    def ended():
        log_lines = [
            s
            for s in rig.lines().all("pipeline_state", thawed)
            if s.process == victim.id and s.fields.get("state") != "running"
        ]
        firsts = [next((s for s in log_lines if s.fields["pipeline"] == rig.names[topic]), None) for topic in topics]
        return None not in firsts and firsts

    try:
        ends = wait_until(ended, HANG_S, "the resumed worker's old pipelines to stop")
    except WaitTimeout:
        return False
    drill.sample("zombie_silent_ms", max(0.0, (max(e.ns for e in ends) - thawed) / 1e6))
    return True
