"""D-B03: Partition all workers from the broker for a minute.

Pipelines must report the outage, coordinators must stay ready, and the reconnect rate must stay low."""
import time

from tests.drills.drill import LIMIT
from tests.drills.filter_rig import FilterRig
from tests.harness.filters import filter_program
from tests.harness.process import wait_until

ABOUT = {"id": "D-B03", "title": "Broker unreachable for a minute", "n": 1, "quick": 0, "namespace": True}
OUTAGE_S = 60.0
CONNECTS_PER_S_MAX = 20
FLOW_MS_MAX = 2000


def disconnected(rig):
    metrics = rig.cluster.api().get("metrics").json["pipelines"]
    return sum(1 for p in metrics for h in p["connector_health"] if not h["connected"])


def run(drill):
    with FilterRig(drill, with_firewall=True) as rig:
        everything = list(range(rig.load.topics))
        for _ in drill.repeat():
            moment = rig.cut(rig.cluster.workers, [rig.cluster.broker], "partition from the broker")
            try:
                wait_until(
                    lambda: disconnected(rig) == len(everything),
                    OUTAGE_S / 2,
                    "every pipeline to report the broker as disconnected",
                    every=0.2,
                )
                drill.sample("cause_visible_ms", (time.monotonic_ns() - moment) / 1e6)
            except AssertionError as problem:
                drill.note(str(problem))
            spec = {"name": "meanwhile", "pipelines": [{"name": "p", "source": filter_program("m/in", "m/out")}]}
            drill.check_never(
                "deployments rejected during the outage",
                rig.cluster.api().post("pipeline-groups?wait=0", spec).status not in (200, 201),
            )
            left = OUTAGE_S - (time.monotonic_ns() - moment) / 1e9
            rig.load.run_for(max(0.1, left))
            drill.check_never(
                "coordinators not ready during the outage",
                any(c.api.get("/readyz").status != 200 for c in rig.cluster.coordinators),
            )
            drill.gate(
                "connection attempts per second",
                rig.wall.counted("syns") / OUTAGE_S,
                CONNECTS_PER_S_MAX,
                "1/s",
                n=1,
                is_exact=True,
                kind=LIMIT,
            )
            healed = rig.heal("partition")
            flowing = [rig.load.wait_arrival(topic, healed, 30) for topic in everything]
            drill.sample("flow_after_return_ms", (max(flowing) - healed) / 1e6)
            caught_up = rig.load.wait_after(everything, healed, 120)
            drill.figure("time to drain the backlog", (max(caught_up.values()) - healed) / 1e6, "ms")
            rig.wait_healthy(60)
        rig.settle()
    drill.gate(
        "outages shown with their cause",
        len(drill.samples.get("cause_visible_ms", [])),
        drill.n,
        "",
        is_exact=True,
        is_minimum=True,
    )
    drill.gate_samples("flow_after_return_ms", max=FLOW_MS_MAX)
