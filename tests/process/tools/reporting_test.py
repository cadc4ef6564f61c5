"""Tests the failure reports of the test runners. Reasons are repeated at the end of the output, so that a truncated log
still contains them."""
import os
import subprocess

import pytest

import tests.run as suites
from tests import demo
from tests.drills import report
from tests.drills.drill import Drill

REASON = "lost: 3 events, wanted <= 0, n 9"


def failed_drill():
    drill = Drill({"id": "D-X01", "title": "Example"}, 2, 7, is_quick=True)
    drill.confirm_fault("kill", True)
    drill.gate("slow_ms.max", 9, 1, "ms")  # Quick runs show timing gates but do not enforce them.
    drill.gate("fine", 0, 0, "", is_exact=True)
    drill.gate("lost", 3, 0, "events", n=9, is_exact=True)
    drill.note("lost (topic, seq): [(1, 5)]\nnear: a kill")
    return drill


def test_drill_prints_failed_gates_first_and_last(capsys):
    drill = failed_drill()
    report.print_drill(drill)
    lines = capsys.readouterr().out.splitlines()
    assert [line.split()[0] for line in lines[:3]] == ["lost", "slow_ms.max", "fine"]
    assert lines[-1] == f"FAIL  D-X01 Example  0.0 s  ({REASON})"
    drill.problem = "WaitTimeout: in vain; last lines:\n  one\n"
    report.print_failures([drill])
    assert capsys.readouterr().out.splitlines() == [
        f"FAILED D-X01 seed 7: {REASON}; WaitTimeout: in vain; last lines: | one",
        "FAILED D-X01     lost (topic, seq): [(1, 5)] | near: a kill",
    ]


def test_passing_drill_prints_no_reason(capsys):
    drill = Drill({"id": "D-X02", "title": "Example"}, 1, 7)
    drill.confirm_fault("kill", True)
    report.print_drill(drill)
    report.print_failures([drill])
    assert capsys.readouterr().out.splitlines()[-1] == "PASS  D-X02 Example  0.0 s"


def end_of_run(capsys, *outputs):
    """Runs commands that print the given outputs and fail. Returns the lines of the runner's final summary."""
    runner = suites.Runner()
    for title, output in outputs:
        assert not runner.run(title, ["sh", "-c", 'printf "%s\\n" "$1"; exit 1', "sh", output], os.environ)
    capsys.readouterr()
    runner.print_reasons()
    return capsys.readouterr().out.splitlines()


@pytest.mark.parametrize(
    "fault, report_text", [("free(p); return *p;", "heap-use-after-free"), ("return 1 << 40 * n;", "runtime error")]
)
def test_a_sanitizer_report_fails_a_command_that_ignores_its_child(tmp_path, fault, report_text):
    source = f"#include <stdlib.h>\nint main(int n, char **v) {{ char *p = malloc(1); {fault} }}"
    flags = "-fsanitize=address,undefined -static-libasan -static-libubsan -no-pie -w -xc -".split()
    subprocess.run(["cc", *flags, "-o", tmp_path / "child"], input=source, text=True, check=True)
    runner = suites.Runner()
    assert not runner.run("test", ["sh", "-c", f"{tmp_path}/child 2>&-; echo 1 passed"], os.environ)
    assert report_text in runner.failures[0][1]


def test_summary_repeats_the_failure_lines(capsys):
    noise = "\n".join(f"    ok {n}" for n in range(300))
    assert end_of_run(
        capsys,
        ("drills", f"FAIL  D-X01 Example  1.0 s  (lost: 3)\n{noise}\n0 passed, 1 failed"),
        (
            "api",
            f"{noise}\ntests/api/a_test.py:7: in test_a\nFAILED tests/api/a_test.py::test_a - assert 1 == 2\n1 failed in 2.0s",
        ),
        ("unit", f"tests/unit/a.c:9: 1 is not 2\nFAILED a_test (tests/unit/a.c)\n{noise}\n1 passed, 1 failed"),
        (
            "sim",
            f"==7==ERROR: AddressSanitizer: heap-use-after-free\n{noise}\nSUMMARY: AddressSanitizer: heap-use-after-free a.c:3",
        ),
    ) == [
        "failures:",
        "  drills: FAIL  D-X01 Example  1.0 s  (lost: 3)",
        "  api: tests/api/a_test.py:7: in test_a",
        "  api: FAILED tests/api/a_test.py::test_a - assert 1 == 2",
        "  unit: tests/unit/a.c:9: 1 is not 2",
        "  unit: FAILED a_test (tests/unit/a.c)",
        "  sim: ==7==ERROR: AddressSanitizer: heap-use-after-free",
        "  sim: SUMMARY: AddressSanitizer: heap-use-after-free a.c:3",
    ]


def test_summary_falls_back_to_the_last_lines_of_output(capsys):
    assert end_of_run(capsys, ("e2e", "\n".join(f"step {n}" for n in range(20)))) == ["failures:"] + [
        f"  e2e: step {n}" for n in range(12, 20)
    ]


def test_summary_is_empty_without_failures(capsys):
    assert end_of_run(capsys) == []


def test_every_skip_is_listed_with_its_reason(capsys, tmp_path):
    drill = Drill({"id": "D-X03", "title": "Example"}, 1, 7)
    drill.skipped = "no cgroups"
    report.print_drill(drill)
    (tmp_path / "a_test.py").write_text("import pytest\ndef test_a():\n    pytest.skip('no broker')\n")
    runner = suites.Runner()
    assert runner.run("drills", ["echo", capsys.readouterr().out + "0 passed, 0 failed, 1 skipped"], os.environ)
    assert runner.run("process", suites.pytest_command(tmp_path / "a_test.py"), os.environ)
    capsys.readouterr()
    runner.print_reasons()
    heading, from_drill, from_pytest = capsys.readouterr().out.splitlines()
    assert (heading, from_drill) == ("skipped:", "  drills: D-X03 Example  0.0 s  (no cgroups)")
    assert from_pytest.endswith("a_test.py:3: no broker")


def test_lint_core_and_rest_together_run_every_command_once():
    lint, core, rest, everything = (
        [(job.build, title) for job in suites.select_jobs([name], "release") for title in job.commands]
        for name in ("lint", "core", "rest", "all")
    )
    assert sorted(lint + core + rest) == sorted(set(everything))


def test_each_part_of_ci_installs_only_its_own_packages():
    parts = [suites.select_jobs([name], "release") for name in ("lint", "core", "rest")]
    assert [suites.package_set(jobs) for jobs in parts] == ["lint", "core", "test"]


def test_the_demo_reports_each_kind_of_error():
    a, b, c, d, e = (demo.Alarm("m1", n, n + 1) for n in range(5))
    comparison = demo.compare([a, b, c, d], [b, a, c, c, e])
    assert {kind: comparison[kind] for kind in demo.ERROR_KINDS} == {
        "missing": [d],
        "duplicated": [c],
        "wrong": [e],
        "out of order": [b, a],
    }
    assert not demo.print_report({"sequence": comparison}, 5)
