"""Inject faults from the other scenarios in random order under continuous load. The cluster must recover from each."""
import time

from tests.drills.drill import LOAD_DURATION
from tests.drills.filter_rig import FilterRig
from tests.drills.scenarios import (
    b01_graceful_broker_restart,
    c01_leader_crash,
    c02_random_node_crash,
    c04_paused_leader,
    c09_cascade,
    l01_sustained_load,
    n02_leader_partitioned,
    n07_slow_network,
    w02_crash_under_load,
    w05_zombie_returns,
)
from tests.harness.filters import INFLIGHT

ABOUT = {"id": "chaos", "title": "Chaos", "n": 1, "quick": 0}
FAILURES = {
    "random-node": c02_random_node_crash,
    "leader": c01_leader_crash,
    "worker": w02_crash_under_load,
    "cascading": c09_cascade,
    "partition": n02_leader_partitioned,
    "delay": n07_slow_network,
    "pause": w05_zombie_returns,
    "pause-leader": c04_paused_leader,
    "broker-restart": b01_graceful_broker_restart,
    "sustained-load": l01_sustained_load,
}
DURATION_S = 60.0


def possible(drill):
    """Return the faults selected with --only, or else all faults that the runner supports."""
    names = [
        n
        for n, scenario in FAILURES.items()
        if drill.backend.can_partition_network() or not scenario.ABOUT.get("namespace")
    ]
    missing = [n for n in drill.only if n not in names]
    assert not missing, f"faults {missing} are not available; choose from {', '.join(names)}"
    return drill.only or names


def health(rig):
    """Return a one-line summary of the leader, workers, pipelines and event counts."""
    leader = rig.cluster.wait_leader()
    ready = sum(status == "ready" for status in rig.cluster.worker_states().values())
    running = sum(status == "Running" for _, status in rig.cluster.placements().values())
    rig.load.read()
    return (
        f"leader {leader.name} term {leader.raft()['term']}, workers ready {ready}/{len(rig.cluster.workers)}, "
        f"pipelines running {running}/{len(rig.names)}, sent {len(rig.load.sent_times)}, received {sum(map(len, rig.load.arrivals))}"
    )


def failures(rig, names):
    """Yield the fault names indefinitely, in a new random order for each round."""
    while True:
        yield from rig.random.sample(names, len(names))


def run(drill):
    names = possible(drill)
    with FilterRig(drill, with_firewall=drill.backend.can_partition_network()) as rig:
        drill.log(f"chaos for {drill.duration or DURATION_S:.0f} s, seed {drill.seed}: {health(rig)}")
        deadline = time.monotonic() + (drill.duration or DURATION_S)
        for name in failures(rig, names):
            rig.wait_drained()
            started = time.monotonic()
            try:
                FAILURES[name].inject_fault(drill, rig)
            except Exception as problem:
                drill.log(f"{name}: {type(problem).__name__}: {problem}")
                raise
            drill.log(f"{name:<15}{time.monotonic() - started:6.1f} s  {health(rig)}")
            drill.sample(f"recovery time in ms after {name}", (time.monotonic() - started) * 1000)
            if time.monotonic() > deadline:
                break
        result = rig.settle(duplicates_mean_max=INFLIGHT)
        drill.log(
            f"expected {result['expected']}, received {result['received']}, lost {len(result['lost'])}, duplicates {len(result['duplicates'])}"
        )
    drill.figure(LOAD_DURATION, drill.duration or DURATION_S, "s")
    for name, values in drill.samples.items():
        drill.figure(f"{name}, worst of {len(values)}", max(values), "")
