"""D-W03: Shut workers down gracefully, alternating between a drain and SIGTERM.

No event may be lost or duplicated, and output gaps must be short."""
import signal
import time

from tests.drills.filter_rig import FilterRig
from tests.drills.rig import HANG_S

ABOUT = {"id": "D-W03", "title": "Drain and graceful shutdown", "n": 100, "quick": 5, "relaxed_timeouts": True}


def drain(drill, rig, victim, topics):
    """Drain the worker through the API and then stop it. Return the start time."""
    moment = rig.fault("drain", topics)
    response = rig.cluster.api().post(f"workers/{victim.id}/drain?wait=9", {"timeout_secs": 30})
    assert response.status == 200 and response.json["status"] == "drained", response
    drill.confirm_fault("drain", response.json["pipelines_migrated"] == len(topics))
    drill.confirm_fault("exit after drain", victim.process.terminate() == 0)
    return moment


def undrain(rig, victim):
    response = rig.cluster.api().post(f"workers/{victim.id}/undrain")
    assert response.status == 200, response


def stop(drill, rig, victim, topics):
    """Send SIGTERM to a worker that is running pipelines. Return the start time."""
    moment = rig.fault("SIGTERM", topics)
    victim.process.signal(signal.SIGTERM)
    code = victim.process.wait(HANG_S)
    drill.sample("exit_ms", (time.monotonic_ns() - moment) / 1e6)
    drill.confirm_fault("SIGTERM", code != -signal.SIGKILL)
    drill.check_never("exit codes other than 0", code != 0)
    return moment


def run(drill):
    with FilterRig(drill) as rig:
        gaps = []
        for number in rig.repeat():
            victim = rig.loaded_worker()
            topics = rig.topics_of(victim.id)
            is_drain = number % 2 == 0
            moment = (drain if is_drain else stop)(drill, rig, victim, topics)
            rig.wait_running_elsewhere(moment, victim, topics)
            rig.load.run_for(0.15)
            gaps.append((is_drain, moment, time.monotonic_ns(), topics))
            victim.start()
            if is_drain:
                undrain(rig, victim)
            rig.wait_healthy()
        result = rig.settle(duplicates_max=0, duplicates_mean_max=0)
        for is_drain, begin, end, topics in gaps:
            drill.sample(
                "drain_gap_ms" if is_drain else "sigterm_gap_ms",
                max(rig.load.largest_gap_ms(t, begin, end) for t in topics),
            )
    assert result["published"] > 0
    drill.gate_samples("sigterm_gap_ms", p99=100)
    if drill.n > 1:
        drill.gate_samples("drain_gap_ms", p99=100)
    drill.gate_samples("exit_ms", max=5000)
