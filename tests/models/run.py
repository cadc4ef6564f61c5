#!/usr/bin/env python3
"""Looks through every order of events in the models of standbys and journals (docs/adr/0013) with Spin. Each model holds, and fails without any of its rules.

usage: tests/models/run.py [--long] [--show] [MODEL ...]        models: standby journal
--long: more deaths, cuts and outages at once, in minutes and with up to 1 GB. --show: the events that lead to each failure.
"""
import argparse
import os
import pathlib
import re
import resource
import subprocess
import sys
import tempfile
import time

HERE = pathlib.Path(__file__).resolve().parent
MEMORY_MB, SECONDS_MAX, DEPTH_MAX = 1000, 900, 100000
# What may happen in a run, and of which rules or assumptions none may be left out then. Their numbers stand in the model.
SHORT = {
    "standby": [("INPUTS=2 DEATHS=1", [0, 8]), ("INPUTS=1 DOUBTS=1", []), ("INPUTS=1 DEATHS=1", [1, 2, 3, 4, 7]),
                ("INPUTS=1 DOUBTS=1", [5, 6, 9, 10]), ("INPUTS=1 DEATHS=1 CUTS=1 OUTAGES=1", [11]),
                ("INPUTS=1 DOUBTS=1 UPDATES=1", [12]), ("INPUTS=1 DOUBTS=1 CUTS=1", [13]),
                ("INPUTS=1 DOUBTS=1 FENCES=2", [0, 14, 15, 17]), ("INPUTS=1 DEATHS=1 CUTS=1 FENCES=1", [19])],
    "journal": [("INPUTS=2 DEATHS=2", []), ("INPUTS=2 DEATHS=1", [1, 3]), ("INPUTS=2 DEATHS=2", [2, 4, 5]), ("INPUTS=2 DEATHS=2 IMPATIENCE=1", [6, 7, 21]),
                ("INPUTS=2 DEATHS=2 CUTS=1 OUTAGES=1", [20])],
}
LONG = {
    "standby": [("INPUTS=1 DEATHS=1 CUTS=1 OUTAGES=1", [20]), ("INPUTS=1 DOUBTS=1 OUTAGES=1", [21]), ("INPUTS=1 DOUBTS=1 CUTS=1", [0]),
                ("INPUTS=1 DEATHS=1 DOUBTS=1 CUTS=1 OUTAGES=1", []), ("INPUTS=2 DEATHS=1 CUTS=1", []), ("INPUTS=2 DOUBTS=1", []), ("INPUTS=1 DOUBTS=1 UPDATES=1", []),
                ("INPUTS=2 DEATHS=1 DOUBTS=1", []), ("INPUTS=2 DOUBTS=1 OUTAGES=1", []),
                ("INPUTS=1 DOUBTS=1 CUTS=1 FENCES=1", [0, 16, 18]), ("INPUTS=1 DEATHS=1 CUTS=1 OUTAGES=1 FENCES=1", []),
                ("INPUTS=1 DOUBTS=1 OUTAGES=1 FENCES=1", [])],
    "journal": [("INPUTS=2 DEATHS=3", []), ("INPUTS=2 DEATHS=3 CUTS=1 IMPATIENCE=1", []), ("INPUTS=2 DEATHS=2 CUTS=1 OUTAGES=1", [])],
}


def build(model, folder, is_long):
    """The verifier of a model. For seconds of work, half a minute of optimizing would be a loss."""
    (folder / model).write_text((HERE / model).read_text())
    subprocess.run(["spin", "-a", model], cwd=folder, check=True, stdout=subprocess.DEVNULL)
    subprocess.run(["gcc", *(["-O2", "-DCOLLAPSE"] if is_long else ["-O0"]), "-w", "-DSAFETY", "-DNOREDUCE", "-DVECTORSZ=1024", f"-DMEMLIM={MEMORY_MB}",
                    "-o", "pan", "pan.c"], cwd=folder, check=True)


def rules(model):
    """number -> name"""
    return {int(number): name for name, number in re.findall(r"#define (RULE_\w+|ASSUMED_\w+) +\(without != (\d+)\)", (HERE / model).read_text())}


def environment_of(events, without):
    return {**os.environ, **dict(event.split("=") for event in events.split()), "WITHOUT": str(without)}


def look(folder, events, without):
    """What the verifier says: whether the model holds (None: it was not seen to the end), and how many states there are."""
    for trail in folder.glob("*.trail"):
        trail.unlink()
    output = subprocess.run(["./pan", f"-m{DEPTH_MAX}", "-w20"], cwd=folder, env=environment_of(events, without), capture_output=True, text=True,
                            timeout=SECONDS_MAX, check=False).stdout
    states = re.search(r"(\d+) states, stored", output)
    is_whole = "errors: 0" in output and not re.search(r"Search not completed|max search depth too small", output)
    return True if is_whole else False if "assertion violated" in output else None, int(states[1]) if states else 0


def path_to_failure(folder, events, without):
    output = subprocess.run(["./pan", "-r", "-n"], cwd=folder, env=environment_of(events, without), capture_output=True, text=True, check=False).stdout
    return [f"      {line}" for line in output.split("pan:1:")[0].split("\n") if line.strip()]


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--long", action="store_true")
    parser.add_argument("--show", action="store_true")
    parser.add_argument("models", nargs="*", metavar="MODEL")
    options = parser.parse_args()
    failed = passed = 0
    for name, runs in (LONG if options.long else SHORT).items():
        if name not in (options.models or SHORT):
            continue
        with tempfile.TemporaryDirectory() as folder:
            build(f"{name}.pml", pathlib.Path(folder), options.long)
            names = rules(f"{name}.pml")
            for events, without in [(events, one) for events, left_out in runs for one in left_out or [0]]:
                began = time.monotonic()
                holds, states = look(pathlib.Path(folder), events, without)
                is_right = holds is (without == 0)
                passed, failed = passed + is_right, failed + (not is_right)
                said = {True: "holds", False: "fails", None: "not seen to its end"}[holds] + (f" without {names[without]}" if without else "")
                print(f"{'ok    ' if is_right else 'FAILED'} {name} {events:<45} {said:<32} {states:>9} states {time.monotonic() - began:6.1f} s", flush=True)
                if holds is False and (options.show or not is_right):
                    print("\n".join(path_to_failure(folder, events, without)))
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    print(f"{used.ru_utime + used.ru_stime:.0f} s of a processor")
    print(f"{passed} passed, {failed} failed")
    return 1 if failed or not passed else 0


if __name__ == "__main__":
    sys.exit(main())
