"""Tests the command line and the reports of the drill runner."""
import json
import re
import runpy
import subprocess
import types

import pytest

from tests.drills import readiness, report
from tests.drills.drill import LIMIT, Drill
from tests.drills.stateful_rig import control_delays_ms
from tests.harness.process import ROOT

RUNNER = ROOT / "tests/drills/run"


def run_drills(*arguments):
    result = subprocess.run([RUNNER, *arguments], capture_output=True, text=True, check=False, timeout=60)
    return result.returncode, result.stdout, result.stderr


def test_run_subcommand_is_optional():
    assert run_drills("run", "list") == run_drills("list")
    code, out, _ = run_drills("list")
    listed = [line.split()[0] for line in out.splitlines()]
    expected = (
        [f"D-W{n:02}" for n in range(1, 15)]
        + ["D-N05", "D-N06"]
        + [f"D-B{n:02}" for n in range(1, 8)]
        + ["D-S01", "D-S02", "D-S03", "campaign", "S-01", "S-14"]
    )
    assert code == 0 and [i for i in expected if i not in listed] == []


def test_each_drill_has_exactly_one_readiness_level():
    listed = {line.split()[0] for line in run_drills("list")[1].splitlines() if " n " in line}
    levels = " ".join(readiness.LEVELS.values()).split()
    assert len(levels) == len(set(levels)) and set(levels) == listed


def test_readiness_page_is_up_to_date():
    written = readiness.PAGE.read_text()
    assert (
        readiness.rows_of(written) and readiness.render(readiness.rows_of(written)) == written
    ), "run tests/drills/run readiness"


def test_a_report_replaces_the_results_of_its_own_drills(tmp_path):
    def run(lost, n, duplicates=0, problem=None):
        drill = Drill({"id": "D-W01", "title": "Crash detection"}, n, 7)
        drill.confirm_fault("SIGKILL", True)
        drill.gate("lost", lost, 0, "events", n=1000, is_exact=True)
        drill.gate("duplicates", duplicates, 40, "", is_exact=True, kind=LIMIT)
        drill.problem = problem
        drill.samples["elsewhere_ms"] = [1.0] * n
        drill.gate_samples("elsewhere_ms", p99=250)
        report.write([drill], tmp_path / "r.json", 1.0)
        readiness.write(
            [tmp_path / "r.json"],
            {"D-W01": type("Scenario", (), {"ABOUT": {"title": "Crash detection", "n": 300}})},
            page,
        )
        return readiness.rows_of(page.read_text())

    page = tmp_path / "page.md"
    page.write_text("| `D-W02` Worker crash | correct | met | 0 of 5 events lost | 300 | load 1, perun 0.1.0 (abc) |\n")
    rows = run(lost=0, n=300)
    assert (
        "| correct | met | 0 of 1,000 events lost; elsewhere 1.0 / 1.0 / 1.0 ms | 300 |" in rows["D-W01"]
        and "0 of 5 events lost" in rows["D-W02"]
    )
    assert re.search(r"These results are from perun 0\.1\.0 and perun [\d.]+\.\n", page.read_text())
    assert "| correct (short run) | not checked |" in run(lost=0, n=20)["D-W01"]
    assert (
        "| **wrong** | met | **lost: 3 events** (limit 0); 3 of 1,000 events lost" in run(lost=3, n=300)["D-W01"]
        and "**no-go**: D-W01" in page.read_text()
    )
    assert "| correct | **missed** | **duplicates: 41** (limit 40)" in run(lost=0, n=300, duplicates=41)["D-W01"]
    summary = "| 2 of 10; 8 not run | 1 of 10; **missed**: D-W01; 8 not run | **limits missed**: D-W01 |"
    assert summary in page.read_text()
    assert "| **aborted** | not checked |" in run(lost=0, n=300, problem="WaitTimeout")["D-W01"]
    assert readiness.rating(["D-W02"], rows) == "**go**" and readiness.rating(["D-W02", "D-W03"], rows) == "incomplete"


def test_an_interrupted_run_keeps_its_finished_results(tmp_path, monkeypatch):
    def run(drill):
        if drill.id == "second":
            raise KeyboardInterrupt
        drill.confirm_fault("SIGKILL", True)

    found = {i: types.SimpleNamespace(ABOUT={"id": i, "title": i, "n": 1}, run=run) for i in ("first", "second")}
    main = runpy.run_path(str(RUNNER))["main"]
    main.__globals__.update(scenarios=lambda: found, build=lambda: None, enter_namespaces=lambda: None)
    monkeypatch.setattr("sys.argv", ["run", "all", "--json", str(tmp_path / "r.json")])
    with pytest.raises(KeyboardInterrupt):
        main()
    saved = json.loads((tmp_path / "r.json").read_text())["drills"]
    assert [(drill["id"], drill["outcome"]) for drill in saved] == [("first", "PASS")]


@pytest.mark.parametrize(
    "arguments", [["run"], ["D-W01", "--n", "0"], ["run", "D-W01", "--n", "-1"], ["campaign", "--kills", "0"], []]
)
def test_usage_error_exits_with_2_and_runs_nothing(arguments):
    code, out, errors = run_drills(*arguments)
    assert (code, out) == (2, "") and "error: " in errors


def test_unknown_drill_is_rejected_before_anything_runs(monkeypatch):
    monkeypatch.setenv("PERUN_BINARY", "/nowhere")
    code, out, errors = run_drills("run", "D-X99")
    assert (code, out, errors) == (1, "", "unknown drill D-X99; see tests/drills/run list\n")


def test_control_delays_cover_only_the_recovery():
    sent_at, received_at = [0, 10, 11, 14, 30], {0: 9, 1: 11, 2: 13, 3: 25}
    assert control_delays_ms(sent_at, received_at, 9, 15) == (3000, 2000)
    assert control_delays_ms(sent_at, received_at, 15, 20) == (5000, 0)
    assert control_delays_ms(sent_at, received_at, 29, 31) == (1000, 1000)


def test_the_report_splits_each_failover_into_its_four_parts(tmp_path):
    drill = Drill({"id": "D-X01", "title": "Example"}, 2, 7)
    drill.confirm_fault("SIGKILL", True)
    drill.parts = [
        {"detect": 1.0, "decide": 2.0, "assign": 3.0, "resume": 1.0},
        {"detect": 1000.0, "decide": 2.0, "assign": 3.0, "resume": 1.0},
    ]
    report.write([drill], tmp_path / "r.json", 1.0)
    written = json.loads((tmp_path / "r.json").read_text())
    assert (written["passed"], written["failed"], written["drills"][0]["seed"]) == (1, 0, 7)
    assert written["drills"][0]["failover_parts_ms"] == drill.parts and written["machine"]["version"]
    page = (tmp_path / "r.html").read_text()
    assert "Failover, 2 times" in page and "5&ndash;10 ms" in page and "1000&ndash;1500 ms" in page
    assert all(f"</span> {part}</td>" in page for part in report.PARTS)
