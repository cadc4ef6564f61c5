"""D-C02: Kill a random coordinator or worker and restart it after 0 to 3 s. No event may be lost."""
import time

from tests.drills.filter_rig import FilterRig

ABOUT = {"id": "D-C02", "title": "Random node crash", "n": 200, "quick": 3, "relaxed_timeouts": True}
OUTAGE_S_MAX = 3.0


def inject_fault(drill, rig):
    victim = rig.random.choice([*rig.cluster.coordinators, *rig.cluster.workers])
    moment, topics = rig.kill(victim)
    if topics:
        drill.sample("elsewhere_ms", rig.measure_failover(moment, victim, topics))
    rig.load.run_for(rig.random.uniform(0, OUTAGE_S_MAX))
    begin = time.monotonic_ns()
    victim.start()
    rig.wait_healthy()
    drill.sample("recovery_ms", (time.monotonic_ns() - begin) / 1e6)


def run(drill):
    with FilterRig(drill) as rig:
        for _ in rig.repeat():
            inject_fault(drill, rig)
        rig.settle()
    drill.gate_samples("recovery_ms", p99=3000)
    if "elsewhere_ms" in drill.samples:
        drill.gate_samples("elsewhere_ms", p99=250)
