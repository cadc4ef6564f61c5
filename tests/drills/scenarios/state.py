"""S-01 to S-16: the faults of what remembers, one by one and by name (docs/guarantees.md). Most repeat one fault of D-M01, whose short form runs them
all, and add a gate for its time; the others repeat tests."""
import os
import re
import subprocess
import sys
import types

from tests.drills.scenarios import m01_nothing_forgotten as m01, m02_both_at_once as m02
from tests.harness.process import ROOT

ABOUT = {"local_only": m01.ABOUT["local_only"], "quick": 0}


def faults(*names, **gates):
    """With the silences of the defaults, for their times are judged."""
    return lambda drill: m01.run(drill, names, gates=gates, patience=m01.PATIENCE if drill.is_quick or not gates else [])


def tests(*names, times=None):
    """`times`: the variable by which they repeat their fault; without one they are run again."""
    def run(drill):
        for _ in [1] if times else drill.repeat():
            done = subprocess.run([sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", *names], cwd=ROOT, capture_output=True, text=True,
                                  env={**os.environ, **({times: str(drill.n)} if times else {})}, check=False)
            drill.gates_of("runs of the tests that failed", done.returncode != 0)
            drill.prove("of the tests", re.search(r"\d+ (passed|failed)", done.stdout))
            if done.returncode != 0:
                failures = [line[:500] for line in done.stdout.splitlines() if line.startswith("E ")]          # logs would push them out
                drill.note("\n".join([done.stdout[-4000:], *failures[:10]]))
    return run


STANDBY = "tests/process/standby_test.py::test_"
DRILLS = [types.SimpleNamespace(ABOUT={**ABOUT, "id": name, "title": title, "n": n}, run=run) for name, title, n, run in (
    ("S-01", "The primary is killed", 300, faults("kill-owner", p99=25)),
    ("S-02", "The standby is killed", 300, faults("kill-standby", p99=10)),
    ("S-03", "The primary is frozen, and wakes up", 100, faults("freeze-owner", p99=300)),
    ("S-04", "The standby is frozen", 100, faults("freeze-standby", p99=300)),
    ("S-05", "The link is cut, or the way to the coordinators", 20, faults("cut-link", "cut-from-coordinators")),
    ("S-06", "The primary is killed, then the next one", 50, faults("kill-one-after-the-other")),
    ("S-07", "Both are killed at once", 50, m02.run),
    ("S-08", "The primary connects after its standby took over", 20, tests("tests/api/follow_test.py::test_who_connects_after_its_standby_took_over_writes_nothing")),
    ("S-09", "No coordinator, and the standby is killed", 10, faults("lose-coordinators")),
    ("S-10", "Planned moves and drains", 50, faults("move")),
    ("S-11", "Updates: a comment, one more stream, another window", 17, faults("update")),
    ("S-12", "Replicas 2 -> 5 -> 3 under load: exact for each key", 20,
     tests("tests/process/cut_test.py::test_replicas_come_and_go_under_load_and_each_key_is_exact", times="PERUN_CUTS")),
    ("S-13", "All workers are killed; the power is cut", 20,
     tests(STANDBY + "all_workers_die_at_once_and_nothing_is_forgotten", STANDBY + "a_power_cut_costs_what_the_setting_says", times="PERUN_KILLS")),
    ("S-14", "The broker restarts, or is killed", 10, tests("tests/process/state_bad_input_test.py::test_windows_outlive_their_broker")),
    ("S-15", "Event time: the bytes of an engine that never stopped", 50, faults("kill-one-after-the-other")),
    ("S-16", "Sessions, joins, sequences and absence under kills", 50, faults("kill-owner", "kill-while-moving")),
)]
DRILLS[4].ABOUT["namespace"] = True
