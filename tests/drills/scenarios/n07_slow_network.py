"""D-N07: Delay every packet between coordinators by 30 to 70 ms.

Writes become slower, but there must be no election and no lost or duplicated event."""
from tests.drills.filter_rig import FilterRig
from tests.harness.writer import Writer

ABOUT = {
    "id": "D-N07",
    "title": "Slow network between coordinators",
    "n": 10,
    "quick": 1,
    "namespace": True,
    "relaxed_timeouts": True,
}
DELAY_MS, JITTER_MS = 50, 20
SLOW_S = 3.0


def term(rig):
    return rig.cluster.wait_leader().raft()["term"]


def inject_fault(drill, rig):
    before = term(rig)
    rig.delay(DELAY_MS, JITTER_MS, "delay")
    with Writer(rig.cluster.coordinators) as writer:
        begin, count = writer.acknowledged[-1], len(writer.acknowledged)
        rig.load.run_for(SLOW_S)
        writer.wait_after(begin + SLOW_S / 2)
    times = writer.acknowledged[count - 1 :]
    drill.sample("write_ms", (times[-1] - times[0]) / (len(times) - 1) * 1000)
    rig.heal("delay")
    drill.sample("elections", term(rig) - before)
    rig.wait_healthy()


def run(drill):
    with FilterRig(drill, with_firewall=True) as rig:
        for _ in rig.repeat():
            inject_fault(drill, rig)
        rig.settle(duplicates_max=0, duplicates_mean_max=0)
    drill.gate("elections", sum(drill.samples.pop("elections")), 0, "", n=drill.n)
    drill.gate(
        "fastest write",
        min(drill.samples["write_ms"]),
        2 * (DELAY_MS - JITTER_MS),
        "ms",
        n=drill.n,
        is_exact=True,
        is_minimum=True,
    )
    drill.gate_samples("write_ms")
