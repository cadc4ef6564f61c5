"""Tests the command line and the reports of the drill runner."""
import json
import os
import re
import signal
import subprocess
import sys
import types

import pytest

from bench import standby
from tests.drills import readiness, report
from tests.drills.drill import LIMIT, LOAD_DURATION, Drill
from tests.drills.scenarios import state
from tests.harness.cluster import binary
from tests.harness.process import ROOT, Process

RUNNER = ROOT / "tests/drills/run"
ALL_DRILLS = " ".join(readiness.LEVELS.values()).split()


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
    assert len(ALL_DRILLS) == len(set(ALL_DRILLS)) and set(ALL_DRILLS) == listed


def test_readiness_page_is_up_to_date():
    written = readiness.PAGE.read_text()
    assert (
        readiness.rows_of(written) and readiness.render(readiness.rows_of(written)) == written
    ), "run tests/drills/run readiness"


def test_readme_quotes_the_takeover_times_of_the_readiness_page():
    rows = readiness.rows_of(readiness.PAGE.read_text())
    figures = re.compile(r"(?P<p50>[\d.]+) / (?P<p99>[\d.]+) / [\d.]+ ms \(limit: .*?\) \| (?P<n>\d+) ")
    kill, freeze = figures.search(rows["S-01"]), figures.search(rows["S-03"])
    quote = (
        f"{kill['p50']} ms if it is killed (p99 {kill['p99']} ms in {kill['n']} kills), "
        f"{freeze['p50']} ms if it freezes"
    )
    assert quote in (ROOT / "README.md").read_text(), f"README.md must state: {quote}"


class Publication:
    """A readiness page in a new Git repository. HEAD has a parent, and another branch has one further commit."""

    def __init__(self, folder):
        self.folder, self.page = folder, folder / "page.md"
        self.git("init")
        self.parent, self.head, self.unmerged = [self.commit(message) for message in ("parent", "head", "unmerged")]
        self.git("branch", "other")
        self.git("reset", self.head)

    def git(self, *words):
        settings = ["-c", "user.name=test", "-c", "user.email=test@example.com", "-c", "commit.gpgsign=false"]
        return subprocess.run(["git", *settings, *words], cwd=self.folder, capture_output=True, text=True, check=True)

    def commit(self, message):
        self.git("commit", "--allow-empty", "--message", message)
        return self.git("rev-parse", "--short", "HEAD").stdout.strip()

    def save_report(self, drills, version=None, name="r.json"):
        path = self.folder / name
        report.write(drills, path, 1.0)
        content = json.loads(path.read_text())
        content["machine"]["version"] = version or f"perun 0.2.0 ({self.head})"
        path.write_text(json.dumps(content))
        return path

    def add(self, *reports):
        scenario = types.SimpleNamespace(ABOUT={"title": "Crash detection", "n": 300})
        readiness.write(reports, dict.fromkeys(ALL_DRILLS, scenario), self.page, self.folder)
        return readiness.rows_of(self.page.read_text())


@pytest.fixture
def publication(tmp_path):
    return Publication(tmp_path)


def finished_drill(name="D-W01", lost=0, n=300, duplicates=0, problem=None):
    drill = Drill({"id": name, "title": "Crash detection"}, n, 7)
    drill.confirm_fault("SIGKILL", True)
    drill.gate("lost", lost, 0, "events", n=1000, is_exact=True)
    drill.gate("duplicates", duplicates, 40, "", is_exact=True, kind=LIMIT)
    drill.problem = problem
    drill.samples["elsewhere_ms"] = [1.0] * n
    drill.gate_samples("elsewhere_ms", p99=250)
    return drill


@pytest.mark.parametrize(
    "samples, shown",
    [([2, 30, 30], "30 / 30 / 30 ms ("), ([2, 2], "2.0 / 2.0 / 2.0 ms (n = 2, "), ([2], "2.0 ms (n = 1, ")],
)
def test_a_duration_shows_its_variant_its_number_of_samples_and_its_limits(publication, samples, shown):
    name = "elsewhere_ms, partitioned from broker"
    drill = Drill({"id": "D-N06", "title": "Partition"}, 3, 7)
    drill.confirm_fault("partition", True)
    drill.samples[name] = samples
    drill.gate_samples(name, p50=40, max=250)
    rows = publication.add(publication.save_report([drill]))
    assert f"| failover, partitioned from broker {shown}limit: p50 ≤ 40 ms and max ≤ 250 ms) | 3 |" in rows["D-N06"]


def test_a_permitted_loss_is_shown(publication):
    drill = Drill({"id": "D-B04", "title": "Broker queue full"}, 3, 7)
    drill.confirm_fault("queue overflow", True)
    drill.gate("lost", 1200, float("inf"), "events", n=5000, is_exact=True)
    rows = publication.add(publication.save_report([drill]))
    assert ", with expected loss | not checked | 1,200 of 5,000 events lost | 3 |" in rows["D-B04"]
    assert "| `D-B04` (expected loss), " in publication.page.read_text()


def test_the_notes_explain_each_expected_loss():
    explained = readiness.rows_of((ROOT / "docs/reference/readiness-notes.md").read_text())
    marked = {i for i, row in readiness.rows_of(readiness.PAGE.read_text()).items() if "expected loss" in row}
    assert set(explained) == marked == readiness.EXPECTED_LOSSES


def test_sustained_load_shows_its_duration_and_its_other_limits(publication):
    drill = Drill({"id": "D-L01", "title": "Sustained load"}, 300, 7)
    drill.confirm_fault("nothing", True)
    drill.figure(LOAD_DURATION, 5400.0, "s")
    drill.gate("wrong results", 0, 0, "", is_exact=True)
    drill.gate("leader changes", 0, 0, "")
    drill.gate("throughput", 1, 0.95, "", is_minimum=True)
    rows = publication.add(publication.save_report([drill]))
    assert "| correct | met | load for 5,400 s; limits: leader changes ≤ 0, throughput ≥ 0.95 |" in rows["D-L01"]


def test_a_drill_without_limits_does_not_count_as_meeting_them(publication):
    drill = Drill({"id": "D-W02", "title": "Worker crash"}, 300, 7)
    drill.confirm_fault("SIGKILL", True)
    rows = publication.add(publication.save_report([*map(finished_drill, ALL_DRILLS), drill]))
    assert "| correct | none | all counts correct |" in rows["D-W02"]
    assert "| 1: Single failures | 10 of 10 | 9 of 9 | **go** |" in publication.page.read_text()


def test_the_page_links_each_runbook_once():
    alerts = re.findall(r"^### (Perun\w+)", readiness.RUNBOOKS.read_text(), re.M)
    linked = re.findall(r"\(\.\./operations/runbooks\.md#(\w+)\)", readiness.PAGE.read_text())
    assert sorted(linked) == sorted(alert.lower() for alert in alerts)


def test_a_report_replaces_the_results_of_its_own_drills(publication):
    def run(**outcome):
        return publication.add(publication.save_report([finished_drill(**outcome)]))

    page = publication.page
    page.write_text("| `D-W02` Worker crash | correct | met | 0 of 5 events lost | 300 | load 1, perun 0.1.0 (abc) |\n")
    rows = run()
    assert (
        "| correct | met | 0 of 1,000 events lost; failover 1.0 / 1.0 / 1.0 ms (limit: p99 ≤ 250 ms) | 300 |"
        in rows["D-W01"]
        and "0 of 5 events lost" in rows["D-W02"]
    )
    assert "These results are from perun 0.1.0 and perun 0.2.0.\n" in page.read_text()
    assert "| correct (short run) | not checked |" in run(n=20)["D-W01"]
    assert (
        "| **wrong** | met | **lost: 3 events** (limit 0); 3 of 1,000 events lost" in run(lost=3)["D-W01"]
        and "**no-go**: D-W01" in page.read_text()
    )
    assert "| correct | **missed** | **duplicates: 41** (limit 40)" in run(duplicates=41)["D-W01"]
    summary = "| 2 of 10; 8 not run | 1 of 10; **missed**: D-W01; 8 not run | **limits missed**: D-W01 |"
    assert summary in page.read_text()
    assert "| **aborted** | not checked |" in run(problem="WaitTimeout")["D-W01"]
    assert readiness.rating(["D-W02"], rows) == "**go**" and readiness.rating(["D-W02", "D-W03"], rows) == "incomplete"


def test_a_run_that_meets_all_limits_mentions_no_missed_limit(publication):
    publication.add(publication.save_report([finished_drill(name, duplicates=41) for name in ALL_DRILLS]))
    rows = publication.add(publication.save_report([finished_drill(name) for name in ALL_DRILLS]))
    text = re.sub(r"\[[^\]]*\]\(\.\./operations/runbooks[^)]*\)", "", publication.page.read_text())
    assert list(rows) == ALL_DRILLS and not re.search(r"\bmiss", text)
    fixed = [line for line in text.splitlines() if line not in rows.values()]
    assert [line for line in fixed if re.search(r"\d (ms|s)\b|\b[0-9a-f]{7,}\b|\d{4}-\d\d", line)] == []


@pytest.mark.parametrize("version", ["perun 0.2.0 ({0.head})", "perun 0.2.0 ({0.parent})", "commit {0.parent}"])
def test_a_result_of_an_ancestor_is_added(publication, version):
    version = version.format(publication)
    assert publication.add(publication.save_report([finished_drill()], version))["D-W01"].endswith(f", {version} |")


@pytest.mark.parametrize(
    "version", ["perun 0.2.0 ({0.unmerged})", "perun 0.2.0 (0123abcd)", "perun 0.2.0 (unknown)", "commit HEAD"]
)
def test_a_result_of_another_commit_is_refused_and_changes_nothing(publication, version):
    version = version.format(publication)
    publication.add(publication.save_report([finished_drill()]))
    before = publication.page.read_text()
    valid = publication.save_report([finished_drill("D-W02")], name="valid.json")
    with pytest.raises(SystemExit, match=re.escape(f'r.json: the commit of "{version}" is not an ancestor')):
        publication.add(valid, publication.save_report([finished_drill("D-W03")], version))
    assert publication.page.read_text() == before


@pytest.mark.parametrize("content", [None, '{"drills": [', "{}", "[]", '{"drills": [{"id": "X", "outcome": "PASS"}]}'])
def test_a_bad_report_is_named_and_changes_nothing(publication, content):
    path = publication.folder / "bad.json"
    if content is not None:
        path.write_text(content)
    with pytest.raises(SystemExit, match="bad.json: (cannot read the report|unknown drill X)"):
        publication.add(publication.save_report([finished_drill()]), path)
    assert not publication.page.exists()


def test_a_survey_refuses_another_commit_before_anything_runs(tmp_path, monkeypatch):
    (tmp_path / "perun").write_text("#!/bin/sh\necho 'perun 0.2.0 (unknown)'\n")
    (tmp_path / "perun").chmod(0o755)
    monkeypatch.setenv("PERUN_BINARY", str(tmp_path / "perun"))
    code, out, errors = run_drills("survey")
    assert (code, out) == (1, "") and "is not an ancestor of HEAD" in errors


# Runs the real runner, in its namespaces if they are permitted, with drills that need no cluster.
INTERRUPTED_RUNNER = """
import runpy, sys, time, types

def run(drill):
    drill.confirm_fault("SIGKILL", True)
    if drill.id == "second":
        try:
            print("waiting", flush=True)
            time.sleep(600)
        finally:
            time.sleep(0.2)
            print("cleaned up", flush=True)
            assert {is_cleanup_successful}

found = {{i: types.SimpleNamespace(ABOUT=dict(id=i, title=i, n=1), run=run) for i in ("first", "second", "third")}}
main = runpy.run_path("{runner}")["main"]
main.__globals__.update(scenarios=lambda: found, build=lambda: None)
sys.exit(main())
"""


@pytest.mark.parametrize("is_cleanup_successful", [True, False])
@pytest.mark.parametrize("send", [os.kill, os.killpg])
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_an_interrupted_run_keeps_its_finished_results(tmp_path, send, number, is_cleanup_successful):
    script = tmp_path / "run.py"
    script.write_text(INTERRUPTED_RUNNER.format(runner=RUNNER, is_cleanup_successful=is_cleanup_successful))
    env = {"RESULTS": tmp_path, "PERUN_BINARY": binary()}
    runner = Process("runner", [sys.executable, script, "all"], tmp_path, env=env).start()
    try:
        runner.wait_line("waiting")
        send(runner.pid, number)
        assert runner.wait() == 128 + number
    finally:
        runner.stop()
    assert "cleaned up" in runner.lines and f"interrupted by {number.name}; not finished: second third" in runner.lines
    saved = json.loads((tmp_path / "report.json").read_text())["drills"]
    assert [(drill["id"], drill["outcome"]) for drill in saved] == [("first", "PASS")]


@pytest.mark.parametrize(
    "number, fault, name, p99_ms",
    [
        (0, "kill_primary", "recovery after primary crash", 25),
        (1, "kill_standby", "recovery after standby crash", 10),
        (2, "freeze_primary", "recovery after primary freeze", 300),
        (3, "freeze_standby", "recovery after standby freeze", 300),
    ],
)
def test_a_timed_drill_takes_its_times_only_from_the_benchmark(monkeypatch, number, fault, name, p99_ms):
    injected, pauses, fail = [], [], standby.Bench.fail

    def recorded_fail(bench, role, is_killed, new_id):
        injected.append((fault, role, "kills" if is_killed else "freezes"))
        pauses.append(fail(bench, role, is_killed, new_id))
        return pauses[-1]

    monkeypatch.setattr(standby.Bench, "fail", recorded_fail)
    monkeypatch.setattr(standby, "RATE", 200)
    monkeypatch.setattr(standby, "RELAXED_TIMEOUTS", True)
    scenario = state.DRILLS[number]
    drill = Drill(scenario.ABOUT, 1, 1, is_quick=True)
    scenario.run(drill)
    assert injected == [standby.FAULTS[number]] and drill.samples == {name: pauses}
    limits = {gate["name"]: gate["limit"] for gate in drill.gates}
    assert limits[f"{name}.p99"] == p99_ms
    assert limits["out/totals: missing"] == limits["timing.results_lost"] == 0 and drill.outcome() == "PASS"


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
