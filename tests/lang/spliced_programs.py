#!/usr/bin/env python3
"""Checks that no combination of operators and arguments crashes the compiler.

The compiler continues after an error, so its later checks see combinations that no valid program has. Each program here
is a stream of a script or an example, with operators and arguments from other streams. A fuzzer that changes bytes
rarely builds such programs.
"""
import argparse
import collections
import pathlib
import random
import re
import subprocess
import sys
import tempfile

ROOT = pathlib.Path(__file__).resolve().parents[2]
BATCH = 500  # Programs per process.
TIMEOUT_S = 600  # Only guards against hangs.
DECLARATION = re.compile(r"^(\w+) (\w+).*(?:\n +.*)*", re.MULTILINE)
NESTED = r"\((?:[^()]|\((?:[^()]|\([^()]*\))*\))*\)"
OPERATOR = re.compile(rf"\.(\w+)({NESTED})")
ARGUMENT = re.compile(rf'(?:"[^"]*"|\[[^\]]*\]|\{{[^}}]*\}}|{NESTED}|[^,])+')
VALUES = '0 -1 0s -1s 1ms 1d 99999999999d 9223372036854775807 1.5 null true "" "first" x [] prev(x) count()'.split()
MODES = [[], ["--for", "deploy"], ["--for", "run"], ["--replicas", "2", "--partition-key", "dev"]]


def read_streams():
    """Returns each stream as a program that also has the declarations which it needs."""
    programs = []
    for path in sorted([*ROOT.glob("tests/lang/**/*.vpl"), *ROOT.glob("examples/**/*.vpl")]):
        needs = {}
        for found in DECLARATION.finditer(re.sub(r"(?m)^ *#.*", "", path.read_text(errors="replace"))):
            used = [text for word in re.findall(r"\w+", found[0]) for text in needs.get(word, [])]
            needs[found[2]] = [*dict.fromkeys(used), found[0]]
            if found[1] == "stream" and OPERATOR.search(found[0]):
                programs.append("\n".join(needs[found[2]]))
    return programs


def splice(rng, program, calls):
    """Changes one operator. `calls` maps each operator's name to its known argument lists."""
    found = rng.choice([*OPERATOR.finditer(program)] or [None])
    if found is None or found[1] not in calls:
        return program
    name, arguments = found[1], ARGUMENT.findall(found[2][1:-1])
    before, after = program[: found.start()], program[found.end() :]
    match rng.choice(["insert", "step", "repeat", "remove", "mix", "value"]):
        case "insert":
            other = rng.choices(list(calls), [len(lists) ** 0.5 for lists in calls.values()])[0]
            return f"{before}{found[0]}.{other}{rng.choice(calls[other])}{after}"
        case "step":
            return f"{before}{found[0]} -> {rng.choice(['B', 'B as b', 'all B as b', 'not B .within(1m)'])} {after}"
        case "repeat":
            return f"{program}.{name}{rng.choice(calls[name])}"
        case "remove":
            return before + after
        case "mix":
            arguments = [a for a in arguments + ARGUMENT.findall(rng.choice(calls[name])[1:-1]) if rng.random() < 0.7]
        case "value" if arguments:
            at = rng.randrange(len(arguments))
            arguments[at] = re.match(r"(\s*\w+:)?", arguments[at])[0] + rng.choice(VALUES)
    return f"{before}.{name}({','.join(arguments)}){after}"


def crashes(command, paths):
    done = subprocess.run([*command, *paths], capture_output=True, timeout=TIMEOUT_S)
    return done.returncode not in (0, 1) or b"Sanitizer" in done.stderr or b"runtime error:" in done.stderr


def find_crash(command, paths):
    """Returns one of the paths that crash the command."""
    while len(paths) > 1:
        half = len(paths) // 2
        paths = paths[:half] if crashes(command, paths[:half]) else paths[half:]
    return paths[0]


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("perun")
    parser.add_argument("--count", type=int, default=20, help=f"the number of batches of {BATCH} programs")
    parser.add_argument("--seed", type=int, default=0, help="the seed of the first batch")
    args = parser.parse_args()
    programs, calls, failed = read_streams(), collections.defaultdict(list), 0
    for name, arguments in sorted(set(OPERATOR.findall("\n".join(programs)))):
        calls[name].append(arguments)
    with tempfile.TemporaryDirectory() as folder:
        paths = [pathlib.Path(folder, f"p{n}.vpl") for n in range(BATCH)]
        for seed in range(args.seed, args.seed + args.count):
            rng, command = random.Random(seed), [args.perun, "check", *MODES[seed % len(MODES)]]
            for path in paths:
                program = rng.choice(programs)
                for _ in range(rng.randint(1, 3)):
                    program = splice(rng, program, calls)
                path.unlink(missing_ok=True)
                path.write_text(program + "\n")
            if crashes(command, paths):
                failed += 1
                print(f"FAIL seed {seed}: {' '.join(command)} crashed on:\n{find_crash(command, paths).read_text()}")
    print(f"{args.count - failed} passed, {failed} failed")
    return failed > 0


if __name__ == "__main__":
    sys.exit(main())
