"""Smoke tests for the benchmarks that use the test harness and the drills. Performance is not checked here."""
import shutil
import subprocess
import sys

import pytest

from bench import cluster, control, dashboard, failover, sharing, sizing, standby
from tests.harness.process import ROOT


def test_scripts_that_ci_does_not_run_can_be_imported():
    folders = "bench", "tests/drills", "tests/fleet", "tests/operations"
    paths = [path.relative_to(ROOT) for folder in folders for path in sorted((ROOT / folder).rglob("*.py"))]
    script = "\n".join("import " + ".".join(path.with_suffix("").parts) for path in paths)
    result = subprocess.run([sys.executable, "-Bc", script], cwd=ROOT, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr


def test_failover_benchmark_runs(monkeypatch):
    monkeypatch.setattr(
        failover, "SCENARIOS", [(scenario, prefix, n, 1) for scenario, prefix, n, _ in failover.SCENARIOS]
    )
    monkeypatch.setattr(failover, "MACHINE_FAULTS", [("kill", "primary", 300, 2, 2)])
    monkeypatch.setattr(standby, "RATE", 200)
    monkeypatch.setattr(standby, "RELAXED_TIMEOUTS", True)
    rows = {row["name"]: row for row in failover.run(quick=True)}
    assert rows["machine.kill_primary.results_after_ms.p99"]["n"] == 2 and rows["machine.results_lost"]["value"] == 0
    for prefix in ("w_kill", "w_frozen", "w_drain"):
        assert rows[f"{prefix}.published"]["value"] > 0 and rows[f"{prefix}.lost"]["value"] == 0


def test_cluster_benchmark_runs(monkeypatch):
    monkeypatch.setattr(cluster, "KILLS_QUICK", 2)
    rows = {row["name"]: row for row in cluster.run(quick=True)}
    assert (
        rows["deploy_200_s"]["n"] == 3
        and rows["worker_failover_ms.p50"]["n"] == rows["leader_failover_ms.p50"]["n"] == 2
    )


def test_standby_benchmark_runs(monkeypatch):
    monkeypatch.setattr(
        standby,
        "QUICK",
        {
            "kills": 1,
            "freezes": 1,
            "seconds": 0.1,
            "rounds": 1,
            "snapshots": 1,
            "state_mb": 2,
            "edits": 1,
            "backlog_kills": 1,
            "pipelines": 3,
            "mass_failover_rounds": 1,
        },
    )
    for rate in ("RATE", "LATENCY_RATE", "CPU_RATE"):
        monkeypatch.setattr(standby, rate, 200)
    monkeypatch.setattr(standby, "RELAXED_TIMEOUTS", True)
    monkeypatch.setattr(standby, "EDIT_KEYS", 2000)
    monkeypatch.setattr(standby, "BACKLOG_MB", 50)
    monkeypatch.setattr(standby, "FAULTS", standby.FAULTS[:2])
    rows = {row["name"]: row for row in standby.run(quick=True)}
    assert [row["value"] for name, row in rows.items() if name.endswith("_lost")] == [0] * 12
    assert rows["mass_failover_3.results_after_ms.p99"]["n"] == 3 and rows["cpu.both_to_alone"]["value"] > 0


def test_sharing_benchmark_runs(monkeypatch):
    monkeypatch.setattr(sharing, "QUICK", {"rounds": 1, "seconds": 0.5, "kills": 1, "site_seconds": 0.5})
    monkeypatch.setattr(sharing, "RULES", [3])
    monkeypatch.setattr(sharing, "SITE_RULES", 3)
    monkeypatch.setattr(sharing, "RATE", 200)
    rows = {row["name"]: row["value"] for row in sharing.run(quick=True)}
    assert 0 < rows["3_rules.egress.ratio"] < 2 and rows["3_rules.takeover.ratio"] > 0
    assert "site.sync.group" in rows


def test_sizing_benchmark_runs(monkeypatch):
    monkeypatch.setattr(sizing, "QUICK", (20, 1000, 1000, 5))
    rows = {row["name"]: row["value"] for row in sizing.run(quick=True)}
    assert (
        rows["filter_us_per_event"] > 0
        and rows["state_dir_bytes_per_event"] > rows["payload_bytes"]
        and rows["log_entries_for_events"] == 0
    )


def test_dashboard_benchmark_runs(monkeypatch):
    monkeypatch.setattr(dashboard, "QUICK", (8, 1, 1))
    monkeypatch.setattr(dashboard, "SCREENS", ["pipelines"])
    rows = {row["name"]: row["value"] for row in dashboard.run(quick=True)}
    assert rows["longest_task_ms.loss"] > 0 and rows["all_screens_unpacked_kib"] > 0


@pytest.mark.skipif(
    not shutil.which("etcd") or not shutil.which("wrk"),
    reason="requires etcd and wrk; install them with .ci/install bench",
)
def test_control_plane_benchmark_runs(monkeypatch):
    monkeypatch.setattr(control, "QUICK", {"rounds": 1, "kills": 1, "restarts": 1, "minutes": 0.02, "commands_s": 1})
    monkeypatch.setattr(control, "ENTRIES", 100)
    for costly in ("commands", "memory"):
        monkeypatch.setattr(control, costly, lambda *_: [])
    rows = {row["name"]: row for row in control.run(quick=True)}
    assert rows["commit_us.p50.ratio"]["value"] > 0 and rows["steady_0.02_min.perun.writes_s"]["n"] > 0
