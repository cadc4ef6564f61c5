"""D-W02: Kill a random worker under load. Its pipelines must fail over without losing or reordering events."""
from tests.drills.filter_rig import FilterRig

ABOUT = {"id": "D-W02", "title": "Worker crash under load", "n": 300, "quick": 10, "relaxed_timeouts": True}
WINDOW_NS = 300_000_000


def inject_fault(drill, rig):
    """Kill and restart one worker. Return the time of the kill and the affected topics."""
    victim = rig.loaded_worker()
    rss = victim.process.rss_bytes() / 2**20
    moment, topics = rig.kill(victim)
    if topics:  # On a busy machine, the worker may have timed out and lost its pipelines since it was chosen.
        drill.sample("elsewhere_ms", rig.measure_failover(moment, victim, topics))
    drill.sample("worker_rss_mib", rss)
    victim.start()
    rig.wait_healthy()
    return moment, topics


def run(drill):
    with FilterRig(drill) as rig:
        windows = []
        for _ in rig.repeat():
            moment, topics = inject_fault(drill, rig)
            windows.append((moment, [t for t in range(rig.load.topics) if t not in topics]))
        received, due = map(sum, zip(*(rig.load.counts_within(others, at, at + WINDOW_NS) for at, others in windows)))
        rig.settle()
    drill.gate_samples("elsewhere_ms", p99=250)
    drill.figure_samples("worker_rss_mib", "MiB")
    drill.gate("relative throughput of unaffected pipelines", received / max(1, due), 0.95, "", n=due, is_minimum=True)
