#!/usr/bin/env python3
"""Verifies the standby and copies protocol models with Spin. Each model must pass, and must fail when any one of its
rules is disabled.

usage: tests/models/run.py [--long] [--show] [standby] [copies]

--long combines more faults, which takes minutes and up to 1 GB of memory.
--show prints the sequence of events that leads to each failure."""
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
# Each entry gives the model's parameters and the numbers of the rules to disable, one per run. The model defines these
# numbers. An empty list or the number 0 runs the model with all rules enabled.
SHORT = {
    "standby": [
        ("INPUTS=2 CRASHES=1", [0, 8]),
        ("INPUTS=1 SUSPICIONS=1", []),
        ("INPUTS=1 CRASHES=1", [1, 2, 3, 4, 7]),
        ("INPUTS=1 SUSPICIONS=1", [5, 6, 9, 10]),
        ("INPUTS=1 SUSPICIONS=1 UPDATES=1", [12]),
        ("INPUTS=1 SUSPICIONS=1 DISCONNECTS=1", [13]),
    ],
    "copies": [
        ("INPUTS=1 FAULTS=1 ASSIGNMENTS=1 DISKS=7 EXPIRE=1", []),
        ("INPUTS=1 ASSIGNMENTS=2 DISKS=7", [1, 20]),
        ("INPUTS=1 ASSIGNMENTS=1 DISKS=7", [3, 12, 15]),
        ("INPUTS=1 FAULTS=1 ASSIGNMENTS=1 DISKS=7", [6, 11, 14]),
        ("INPUTS=1 FAULTS=2 ASSIGNMENTS=2 DISKS=7", [7]),
        ("INPUTS=1 FAULTS=2 ASSIGNMENTS=1 DISKS=7", [8]),
        ("INPUTS=1 FAULTS=1 ASSIGNMENTS=1", [9]),
        ("INPUTS=1 ASSIGNMENTS=3 DISKS=7", [5, 10, 19]),
        ("INPUTS=1 FAULTS=1 ASSIGNMENTS=2 DISKS=7", [13, 16]),
        ("INPUTS=1 ASSIGNMENTS=2 DISKS=7", [17]),
        ("INPUTS=1 ASSIGNMENTS=2 DISKS=1", [18]),
        ("INPUTS=1 ASSIGNMENTS=2 DISKS=7 EXPIRE=1", [22]),
    ],
}
LONG = {
    "standby": [
        ("INPUTS=1 SUSPICIONS=1 DISCONNECTS=1", [0]),
        ("INPUTS=1 CRASHES=1 SUSPICIONS=1 DISCONNECTS=1 OUTAGES=1", []),
        ("INPUTS=2 CRASHES=1 DISCONNECTS=1", []),
        ("INPUTS=2 SUSPICIONS=1", []),
        ("INPUTS=1 SUSPICIONS=1 UPDATES=1", []),
        ("INPUTS=2 CRASHES=1 SUSPICIONS=1", []),
        ("INPUTS=2 SUSPICIONS=1 OUTAGES=1", []),
    ],
    "copies": [
        ("INPUTS=1 FAULTS=1 ASSIGNMENTS=2 DISKS=7 EXPIRE=1", []),
        ("INPUTS=1 ASSIGNMENTS=3 DISKS=7 EXPIRE=1", []),
        ("INPUTS=1 FAULTS=2 ASSIGNMENTS=2 EXPIRE=1", []),
        ("INPUTS=1 FAULTS=1 ASSIGNMENTS=2 DISKS=1 EXPIRE=1", []),
        ("INPUTS=1 FAULTS=2 ASSIGNMENTS=2 DISKS=7 EXPIRE=1", []),
    ],
}


def build(model, directory, is_long):
    """Compiles the model's verifier. Optimization takes half a minute, so it is used only for long runs."""
    (directory / model).write_text((HERE / model).read_text())
    subprocess.run(
        ["spin", *(["-o2"] if model == "copies.pml" else []), "-a", model],
        cwd=directory,
        check=True,
        stdout=subprocess.DEVNULL,
    )
    subprocess.run(
        [
            "gcc",
            *(["-O2", "-DCOLLAPSE"] if is_long else ["-O0"]),
            "-w",
            "-DSAFETY",
            "-DNOREDUCE",
            "-DVECTORSZ=1024",
            f"-DMEMLIM={MEMORY_MB}",
            "-o",
            "pan",
            "pan.c",
        ],
        cwd=directory,
        check=True,
    )


def rules(model):
    """Returns the names of the model's rules and assumptions, by number."""
    return {
        int(number): name
        for name, number in re.findall(
            r"#define (RULE_\w+|ASSUMED_\w+) +\(without != (\d+)\)", (HERE / model).read_text()
        )
    }


def environment_of(events, disabled_rule):
    return {**os.environ, **dict(parameter.split("=") for parameter in events.split()), "WITHOUT": str(disabled_rule)}


def verify(directory, events, disabled_rule):
    """Runs the verifier. Returns whether the model holds (None if the search was incomplete) and the number of
    states."""
    for trail in directory.glob("*.trail"):
        trail.unlink()
    output = subprocess.run(
        ["./pan", f"-m{DEPTH_MAX}", "-w20"],
        cwd=directory,
        env=environment_of(events, disabled_rule),
        capture_output=True,
        text=True,
        timeout=SECONDS_MAX,
        check=False,
    ).stdout
    states = re.search(r"(\d+) states, stored", output)
    is_verified = "errors: 0" in output and not re.search(r"Search not completed|max search depth too small", output)
    return True if is_verified else False if "assertion violated" in output else None, int(states[1]) if states else 0


def counterexample(directory, events, disabled_rule):
    output = subprocess.run(
        ["./pan", "-r", "-n"],
        cwd=directory,
        env=environment_of(events, disabled_rule),
        capture_output=True,
        text=True,
        check=False,
    ).stdout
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
        with tempfile.TemporaryDirectory() as directory:
            build(f"{name}.pml", pathlib.Path(directory), options.long)
            names = rules(f"{name}.pml")
            for parameters, disabled_rule in [
                (parameters, rule) for parameters, disabled_rules in runs for rule in disabled_rules or [0]
            ]:
                started = time.monotonic()
                holds, states = verify(pathlib.Path(directory), parameters, disabled_rule)
                is_expected = holds is (disabled_rule == 0)
                passed, failed = passed + is_expected, failed + (not is_expected)
                verdict = {True: "holds", False: "fails", None: "search incomplete"}[holds] + (
                    f" without {names[disabled_rule]}" if disabled_rule else ""
                )
                print(
                    f"{'ok    ' if is_expected else 'FAILED'} {name} {parameters:<56} {verdict:<38} {states:>9} states {time.monotonic() - started:6.1f} s",
                    flush=True,
                )
                if holds is False and (options.show or not is_expected):
                    print("\n".join(counterexample(directory, parameters, disabled_rule)))
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    print(f"{used.ru_utime + used.ru_stime:.0f} s of CPU time")
    print(f"{passed} passed, {failed} failed")
    return 1 if failed or not passed else 0


if __name__ == "__main__":
    sys.exit(main())
