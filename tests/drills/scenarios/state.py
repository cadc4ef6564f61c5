"""The S drills: recovery times of stateful pipelines, and specific faults that tests/operations does not target.

Most drills repeat a fault from D-M01, and four of them then time it with the standby benchmark. The others repeat
pytest tests. The quick suite covers the faults through D-M01."""
import os
import re
import subprocess
import sys
import types

from tests.drills.scenarios import m01_state_survives as m01
from tests.harness.process import ROOT

ABOUT = {"local_only": m01.ABOUT["local_only"], "quick": 0}
PRIMARY, STANDBY = 0, 1  # The roles of Bench.fail.


def faults(*names):
    """Return a drill that repeats these D-M01 faults."""
    return lambda drill: m01.run(drill, names)


def time_recoveries(drill, role, is_killed, p99_ms):
    """Repeat a fault on the cluster of the standby benchmark, whose load generator is written in C."""
    from bench import standby  # The driver's container has no bench/, and must still be able to list the drills.

    name = f"recovery after {'primary' if role == PRIMARY else 'standby'} {'crash' if is_killed else 'freeze'}"
    with standby.running_for_faults() as bench:
        try:
            for number in drill.repeat():
                drill.sample(name, bench.fail(role, is_killed, f"replacement-{number}"))
            counts = bench.counts("timing")
        finally:
            drill.keep_logs(bench.cluster.folder, "-timing")
    for count in counts:
        drill.gate(count["name"], count["value"], count["gate"], count["unit"], n=count["n"], is_exact=True)
    drill.gate_samples(name, p99=p99_ms)


def timed_fault(name, role, is_killed, p99_ms):
    """Return a drill that checks the results of a D-M01 fault with the default timeouts, and then times that fault."""

    def run(drill):
        m01.run(drill, [name], ping_flags=m01.RELAXED_PINGS if drill.is_quick else [])
        time_recoveries(drill, role, is_killed, p99_ms)

    return run


def tests(*names, times=None):
    """Return a drill that runs these pytest tests. `times` names the environment variable that sets their repetition
    count. Without it, pytest is run once per repetition."""

    def run(drill):
        for _ in [1] if times else drill.repeat():
            done = subprocess.run(
                [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", *names],
                cwd=ROOT,
                capture_output=True,
                text=True,
                env={**os.environ, **({times: str(drill.n)} if times else {})},
                check=False,
            )
            drill.check_never("failed test runs", done.returncode != 0)
            drill.confirm_fault("test run", re.search(r"\d+ (passed|failed)", done.stdout))
            if done.returncode != 0:
                # Repeat the assertion lines, because captured logs may push them out of the output tail.
                failures = [line[:500] for line in done.stdout.splitlines() if line.startswith("E ")]
                drill.note("\n".join([done.stdout[-4000:], *failures[:10]]))

    return run


STANDBY_TEST = "tests/process/state/standby_test.py::test_"
DRILLS = [
    types.SimpleNamespace(ABOUT={**ABOUT, "id": name, "title": title, "n": n}, run=run)
    for name, title, n, run in (
        ("S-01", "The primary is killed", 300, timed_fault("kill-owner", PRIMARY, is_killed=True, p99_ms=25)),
        ("S-02", "The standby is killed", 300, timed_fault("kill-standby", STANDBY, is_killed=True, p99_ms=10)),
        (
            "S-03",
            "The primary is frozen and resumes",
            100,
            timed_fault("freeze-owner", PRIMARY, is_killed=False, p99_ms=300),
        ),
        ("S-04", "The standby is frozen", 100, timed_fault("freeze-standby", STANDBY, is_killed=False, p99_ms=300)),
        (
            "S-05",
            "The primary is partitioned from its standby or the coordinators",
            20,
            faults("cut-link", "cut-from-coordinators"),
        ),
        (
            "S-08",
            "The primary connects after its standby took over",
            20,
            tests("tests/api/replication_test.py::test_primary_that_reconnects_after_a_takeover_publishes_nothing"),
        ),
        ("S-09", "The standby is killed while all coordinators are down", 10, faults("lose-coordinators")),
        ("S-10", "Planned migrations and drains", 50, faults("move")),
        ("S-11", "Updates that change a comment, add a stream or resize a window", 17, faults("update")),
        (
            "S-13",
            "All workers are killed or lose power",
            20,
            tests(
                STANDBY_TEST + "state_survives_a_simultaneous_crash_of_all_workers",
                STANDBY_TEST + "power_failure_loses_state_only_without_sync",
                times="PERUN_KILLS",
            ),
        ),
        (
            "S-14",
            "The broker restarts or is killed",
            10,
            tests("tests/process/state/state_faults_test.py::test_windows_survive_a_broker_restart"),
        ),
        (
            "S-15",
            "A primary that writes to PostgreSQL is killed or frozen",
            100,
            tests("tests/process/connectors/postgres_test.py", "-k", "campaign or stall", times="POSTGRES_KILLS"),
        ),
    )
]
DRILLS[4].ABOUT["namespace"] = True
