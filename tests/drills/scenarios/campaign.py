"""Kill many random workers under load and account for every event. A fault-free baseline runs first."""
from tests.drills.drill import LIMIT
from tests.drills.filter_rig import FilterRig

ABOUT = {"id": "campaign", "title": "Worker kill campaign", "n": 200, "quick": 0}
EVENTS_PER_KILL = 1000
BASELINE_S = 5.0


def baseline(drill, rig):
    """Run the load without faults to measure the noise from the load generator and the machine."""
    begin = rig.fault("none", [])
    rig.load.run_for(BASELINE_S)
    end = rig.load.sent_times[-1]
    drill.figure(
        "baseline: longest output gap",
        max(rig.load.largest_gap_ms(t, begin, end) for t in range(rig.load.topics)),
        "ms",
    )
    drill.gate(
        "baseline: duplicates",
        len(rig.load.compare()["duplicates"]),
        0,
        "events",
        n=len(rig.load.sent_times),
        is_exact=True,
    )
    rig.faults.clear()


def run(drill):
    with FilterRig(drill) as rig:
        baseline(drill, rig)
        before = len(rig.load.sent_times)
        for number in rig.repeat():
            victim = rig.loaded_worker()
            drill.sample("worker_rss_mib", victim.process.rss_bytes() / 2**20)
            moment, topics = rig.kill(victim)
            drill.sample("elsewhere_ms", rig.measure_failover(moment, victim, topics))
            victim.start()
            rig.wait_healthy()
            rig.load.wait_sent(before + number * EVENTS_PER_KILL, 30)
        result = rig.settle()
    drill.gate(
        "duplicates per kill, mean",
        len(result["duplicates"]) / drill.n,
        1,
        "events",
        n=drill.n,
        is_exact=True,
        kind=LIMIT,
    )
    drill.gate(
        "events published",
        result["published"],
        drill.n * EVENTS_PER_KILL,
        "events",
        n=1,
        is_exact=True,
        is_minimum=True,
    )
    drill.gate_samples("elsewhere_ms", p50=15, p99=100)
    drill.figure_samples("worker_rss_mib", "MiB")
