"""D-N01: Partition one coordinator and its workers from the rest of the cluster.

In every second repetition, these workers also lose the broker. The majority must reassign their pipelines. Each broker
session may be taken over only once, and must not move back when the partition heals."""
import time

from tests.drills.filter_rig import FilterRig

ABOUT = {
    "id": "D-N01",
    "title": "Minority partition with workers",
    "n": 10,
    "quick": 1,
    "namespace": True,
    "relaxed_timeouts": True,
}
PARTITION_S = 6.0  # How long the partition lasts after the failover.
AFTER_S = 5.0
SILENT_MS_MAX = 500


def takeovers(rig, since):
    """Count the session takeovers in the broker log, starting at line `since`. Ignore the separate connections that
    read the broker's statistics."""
    lines = rig.cluster.broker.process.lines[since:]
    return sum("already connected" in line and "-stats " not in line for line in lines)


def inject_fault(drill, rig, reaches_broker):
    # Never isolate the first coordinator, because the harness queries it.
    isolated = rig.random.choice(rig.cluster.coordinators[1:])
    others = [c for c in rig.cluster.coordinators if c is not isolated]
    minority_workers = [w for w in rig.cluster.workers if w.home is isolated]
    majority_workers = [w for w in rig.cluster.workers if w.home is not isolated]
    topics = [t for w in minority_workers for t in rig.topics_of(w.id)]
    since = len(rig.cluster.broker.process.lines)
    moment = rig.cut([isolated, *minority_workers], others, "partition")
    rig.wall.cut([*others, *majority_workers], [isolated])
    rig.wall.cut_peers(isolated, others)
    if not reaches_broker:
        rig.wall.cut(minority_workers, [rig.cluster.broker])
    rig.wait_running_elsewhere(moment, minority_workers[0], topics)
    drill.sample("elsewhere_ms", (time.monotonic_ns() - moment) / 1e6)
    rig.load.run_for(PARTITION_S)
    apart = takeovers(rig, since)
    healed = rig.heal("partition")
    rig.load.run_for(AFTER_S)
    end = time.monotonic_ns()
    rig.load.wait_after(topics, end)
    for topic in topics:
        if reaches_broker:  # Without the broker, an output gap is unavoidable until the reconnect grace period expires.
            drill.sample("silent_apart_ms", rig.load.largest_gap_ms(topic, moment, healed))
        drill.sample("silent_after_healing_ms", rig.load.largest_gap_ms(topic, healed, end))
    bystander = next(topic for topic in range(rig.load.topics) if topic not in topics)
    drill.sample("bystander_silent_after_healing_ms", rig.load.largest_gap_ms(bystander, healed, end))
    drill.sample("takeovers_apart", apart / len(topics))
    drill.sample("takeovers_after_healing", (takeovers(rig, since) - apart) / len(topics))
    rig.wait_healthy()
    rig.cluster.api().post("rebalance")
    rig.wait_settled()


def run(drill):
    with FilterRig(drill, with_firewall=True) as rig:
        for number in rig.repeat():
            inject_fault(drill, rig, reaches_broker=number % 2 == 1)
        rig.settle()
    drill.gate(
        "takeovers per session during the partition",
        max(drill.samples["takeovers_apart"]),
        1,
        "",
        n=drill.n,
        is_exact=True,
    )
    drill.gate(
        "takeovers per session after healing",
        max(drill.samples["takeovers_after_healing"]),
        0,
        "",
        n=drill.n,
        is_exact=True,
    )
    for name in ("takeovers_apart", "takeovers_after_healing"):
        drill.figure_samples(name, "")
    drill.gate_samples("elsewhere_ms")
    drill.gate_samples("silent_apart_ms", max=SILENT_MS_MAX)
    drill.gate_samples("silent_after_healing_ms", max=SILENT_MS_MAX)
    drill.gate_samples("bystander_silent_after_healing_ms")
