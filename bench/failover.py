"""Measures failover and migration at 2,000 events per second while workers are killed, frozen or drained.

This module runs the drills, which account for every event, and converts their results to benchmark rows. Use
tests/drills/run to see all limits and a histogram."""
import importlib

from tests.drills import report
from tests.drills.drill import Drill, quantile
from tests.drills.runner import RUNNERS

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


def run(quick):
    rows = []
    for scenario, prefix, n, n_quick in SCENARIOS:
        module = importlib.import_module(f"tests.drills.scenarios.{scenario}")
        drill = Drill(module.ABOUT, n_quick if quick else n, seed=1, runner=RUNNERS["local"])
        print(f"  {module.ABOUT['title']}, n = {drill.n}", flush=True)
        module.run(drill)
        drill.close_counts()
        rows += rows_of(drill, prefix)
    return rows
