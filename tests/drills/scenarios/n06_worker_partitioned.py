"""D-N06: Partition a worker from the coordinators, from the broker, or from both.

Its pipelines must fail over without loss and within the duplicate limit. Use `--only both --n 300` to measure the
worst-case failover time of a fully isolated worker."""
import time

from tests.drills.filter_rig import FilterRig

ABOUT = {
    "id": "D-N06",
    "title": "Worker partitioned from coordinators, broker or both",
    "n": 30,
    "quick": 0,
    "namespace": True,
}
LIMITS_MS = {"coordinators": 1500, "broker": 3000, "both": 1500}
SILENT_P99_MS = 1200
WAIT_S = 12.0


def run(drill):
    stayed, kinds = 0, drill.only or list(LIMITS_MS)
    with FilterRig(drill, with_firewall=True) as rig:
        for number in drill.repeat():
            kind = kinds[number % len(kinds)]
            rig.pause()
            victim = rig.loaded_worker()
            topics = rig.topics_of(victim.id)
            servers = {
                "coordinators": rig.cluster.coordinators,
                "broker": [rig.cluster.broker],
                "both": [*rig.cluster.coordinators, rig.cluster.broker],
            }
            moment = rig.cut([victim], servers[kind], f"partitioned from {kind}")
            if kind == "broker":
                stayed += not moved_from_broker(drill, rig, moment, victim, topics)
            else:
                drill.sample(
                    f"elsewhere_ms, partitioned from {kind}",
                    rig.measure_failover(moment, victim, topics, kind == "coordinators"),
                )
            rig.load.run_for(0.3)
            rig.heal(f"partitioned from {kind}")
            rig.load.wait_after(topics, time.monotonic_ns())
            rig.wait_healthy()
        rig.settle()
    drill.gate("broker partitions without a failover", stayed, 0, "", n=drill.n // len(kinds), is_exact=True)
    for kind, limit in LIMITS_MS.items():
        if f"elsewhere_ms, partitioned from {kind}" in drill.samples:
            drill.gate_samples(
                f"elsewhere_ms, partitioned from {kind}",
                max=limit,
                **({"p99": SILENT_P99_MS} if kind == "both" else {}),
            )


def moved_from_broker(drill, rig, moment, victim, topics):
    """Return True if these pipelines run on another worker within WAIT_S."""
    try:
        rig.wait_running_elsewhere(moment, victim, topics, WAIT_S)
    except AssertionError:
        drill.note(f"{victim.id} partitioned from the broker for {WAIT_S:.0f} s: {rig.cluster.placements()}")
        return False
    drill.sample("elsewhere_ms, partitioned from broker", (time.monotonic_ns() - moment) / 1e6)
    return True
