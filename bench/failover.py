"""Measures failover and migration at 2,000 events per second while workers are killed, frozen or drained.

This module runs the drills, which account for every event, and converts their results to benchmark rows. Use
tests/drills/run to see all limits and a histogram. It also measures the loss of a whole machine."""
import importlib
import time

from bench import standby
from tests.drills import report
from tests.drills.drill import Drill, quantile
from tests.harness.process import wait_until

SCENARIOS = (
    ("campaign", "w_kill", 300, 20),
    ("w04_hung_worker", "w_frozen", 300, 4),
    ("w03_graceful_shutdown", "w_drain", 100, 10),
)
SAMPLES = {"elsewhere_ms": "elsewhere_ms", "drain_gap_ms": "gap_ms", "sigterm_gap_ms": "sigterm_gap_ms"}
GATES = {
    "w_kill.elsewhere_ms.p50": 15,
    "w_kill.elsewhere_ms.p99": 100,
    "w_frozen.elsewhere_ms.p99": 1200,
    "w_drain.gap_ms.p99": 100,
    "w_drain.sigterm_gap_ms.p99": 100,
}
COUNTS = (
    "lost",
    "duplicates per kill, mean",
    "duplicates per pipeline and fault, mean",
    "duplicates per pipeline and fault, max",
)
# The signal, the role of the machine's worker, the gate in ms, and the repetitions of a full and a quick run.
MACHINE_FAULTS = (
    ("kill", "primary", 300, 40, 4),
    ("kill", "standby", 300, 40, 4),
    ("freeze", "primary", 1500, 20, 4),
    ("freeze", "standby", 1500, 20, 4),
)


def rows_of(drill, prefix):
    rows = []
    for sample, name in SAMPLES.items():
        for label, q in (("p50", 0.5), ("p99", 0.99), ("max", 1.0)):
            if drill.samples.get(sample):
                full = f"{prefix}.{name}.{label}"
                rows.append(
                    {
                        "name": full,
                        "value": quantile(drill.samples[sample], q),
                        "unit": "ms",
                        "n": len(drill.samples[sample]),
                        "gate": GATES.get(full),
                    }
                )
    for part, values in report.parts_summary(drill.parts).items():
        rows += [
            {
                "name": f"{prefix}.{part}_ms.{label}",
                "value": values[label],
                "unit": "ms",
                "n": len(drill.parts),
                "gate": None,
            }
            for label in ("p50", "p99")
        ]
    for gate in drill.gates:
        if gate["name"] in COUNTS:
            rows.append(
                {
                    "name": f"{prefix}.{gate['name']}",
                    "value": gate["value"],
                    "unit": "events",
                    "n": gate["n"],
                    "gate": gate["limit"],
                }
            )
    rows += [
        {"name": f"{prefix}.{f['name']}", "value": f["value"], "unit": f["unit"], "n": f.get("n", 1), "gate": None}
        for f in drill.figures
        if f["name"].startswith(("worker_rss", "published"))
    ]
    return rows


def drills(quick):
    rows = []
    for scenario, prefix, n, n_quick in SCENARIOS:
        module = importlib.import_module(f"tests.drills.scenarios.{scenario}")
        drill = Drill(module.ABOUT, n_quick if quick else n, seed=1)
        print(f"  {module.ABOUT['title']}, n = {drill.n}", flush=True)
        module.run(drill)
        drill.close_counts()
        rows += rows_of(drill, prefix)
    return rows


def lose_machine(bench, signal, role, has_leader):
    """Kills or freezes a worker and its coordinator, and then replaces both. Returns the output pause in ms."""
    cluster = bench.cluster
    worker = bench.pair()[role == "standby"]
    coordinator = cluster.coordinators[cluster.api().get(f"workers/{worker.id}").json["coordinator"] - 1]
    leader = coordinator if has_leader else next(c for c in cluster.coordinators if c != coordinator)

    def has_transferred():
        leader.api.post("leader", {"node_id": leader.id})
        return cluster.leader() == leader

    wait_until(lambda: cluster.leader() == leader or has_transferred(), standby.TIMEOUT_S, "the leadership transfer")
    bench.load.run_for(0.2)
    start_time = time.monotonic_ns()
    for node in (coordinator, worker):
        node.process.freeze()  # Neither process may notice the end of the other.
    for node in (coordinator, worker):
        getattr(node.process, signal)()
    pause_ms = bench.results_after_ms(start_time)
    worker.id = f"w{start_time}"  # A worker that crashes repeatedly receives no pipelines for several seconds.
    for node in (coordinator, worker):
        node.process.kill()
        node.start()
    cluster.wait_leader()
    return pause_ms


def machines(quick):
    """Measures the output pause of a stateful pipeline. Every second machine that is lost runs the Raft leader."""
    rows = []
    with standby.running([standby.TOTAL.format(number=0)], 3, relaxed_timeouts=standby.RELAXED_TIMEOUTS) as bench:
        bench.load.rate(standby.RATE)
        for signal, role, gate, n, n_quick in MACHINE_FAULTS:
            pauses = [lose_machine(bench, signal, role, at % 2 == 0) for at in range(n_quick if quick else n)]
            rows += standby.quantiles(f"machine.{signal}_{role}.results_after_ms", pauses, "ms", p99=gate)
        return rows + bench.counts("machine")


def run(quick, only=None):
    parts = {"drills": drills, "machines": machines}
    if unknown := set(only or ()) - set(parts):
        raise SystemExit(f"failover: unknown part {', '.join(sorted(unknown))}; choose from {', '.join(parts)}")
    return [row for name in only or parts for row in parts[name](quick)]
