"""D-W04: Freeze a worker. It must be declared lost at the ping timeout, not earlier, and its pipelines must fail
over."""
from tests.drills.filter_rig import FilterRig

ABOUT = {"id": "D-W04", "title": "Hung worker", "n": 300, "quick": 2, "relaxed_timeouts": True}


def run(drill):
    with FilterRig(drill) as rig:
        other_reasons = 0
        for _ in rig.repeat():
            victim = rig.loaded_worker()
            moment, topics = rig.freeze(victim)
            drill.sample("elsewhere_ms", rig.measure_failover(moment, victim, topics))
            lost = rig.wait_log("worker_lost", moment, worker=victim.id)
            drill.sample("detection_ms", (lost.ns - moment) / 1e6)
            other_reasons += lost.fields.get("cause") != "pong_timeout"
            victim.kill()
            victim.start()
            rig.wait_healthy()
        rig.settle()
    drill.gate("earliest detection", min(drill.samples["detection_ms"]), 900, "ms", n=drill.n, is_minimum=True)
    drill.gate("losses with a cause other than pong_timeout", other_reasons, 0, "", n=drill.n, is_exact=True)
    drill.gate_samples("elsewhere_ms", p99=1200)
    drill.gate_samples("detection_ms")
