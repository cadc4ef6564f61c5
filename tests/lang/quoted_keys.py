#!/usr/bin/env python3
"""Metamorphic test: quoting some integer keys must not change the results of any keyed operator.

    tests/lang/quoted_keys.py path/to/perun [--seed N]

Each key is mapped to a name such as "key-7", which has only one spelling. The run with these names is the oracle for a
run in which every event chooses between 7 and "7". Similar strings, such as "07", must remain keys of their own.
"""
import argparse
import json
import random
import re
import subprocess
import sys
import tempfile

INTEGERS = [0, 7, -7, 12345678, 2**63 - 1, -(2**63), 2**64 - 1]
STRINGS = ["07", "-0", "+7", "7.0", " 7", "", "-", str(2**64), str(-(2**63) - 1)]
KEYS = INTEGERS + STRINGS
SOURCES = """stream In = E.from(mq, topic: "in/+"{time})
stream A = In.where(side == 0)
stream B = In.where(side == 1)
"""
IDS = ".aggregate(ids: collect(id))"
RULES = [
    f"In.partition_by(k).window(20s){IDS}",
    f"In.partition_by([k, j]).window(60s, sliding: 20s){IDS}",
    f"In.partition_by([side, {{a: [k], b: j}}]).window(60s){IDS}",
    f"In.window(20s).partition_by(k){IDS}",
    f"In.partition_by(j).window(session: 5s){IDS}",
    "In.partition_by(k).emit(id, before: prev(id))",
    "In.partition_by(k).delay(3s).partition_by(j).throttle(4s).emit(id)",
    "In.partition_by(j).distinct(k).emit(id)",
    "In.select(k, j).distinct().aggregate(n: count())",
    "In.partition_by(j).window(latest_by: k, keep: 30s).aggregate(n: count(), ids: sum(id))",
    "In.window(20s, sliding: 5s).aggregate(keys: count_distinct(k), pairs: count_distinct([j, k]))",
    "join(A, B).on(A.k == B.j).window(9s).emit(a: A.id, b: B.id)",
    "join(all A, B?).on(k and j).window(30s).emit(a: A.id, b: B.id)",
    "A as a -> B as b .within(9s).partition_by(k).emit(a: a.id, b: b.id)",
    "A as a -> B where k == a.j as b .within(9s).emit(a: a.id, b: b.id)",
    "A as a -> B where k == a.k and j == a.j as b .within(60s).emit(a: a.id, b: b.id)",
    "A as a -> B where k == a.j as b -> A where k == b.j as c .within(20s).emit(a: a.id, b: b.id, c: c.id)",
    "A.lookup(B, k).emit(id, row: B.id)",
    "A.lookup(B, k: topic(1), j).emit(id, row: B.id)",
    "In.partition_by(k).alarm(when: side == 1).emit(id, transition)",
    "A.lookup(B, k).partition_by(k).alarm(when: B.id > id).emit(id, transition)",
    "In.partition_by(topic(1)).alarm(absent: 9s, expect: B.k).emit(id, transition)",
]
# These show the key, which must have the spelling of its first event.
SPELLED = [
    "In.partition_by(k).window(1000).aggregate(k, first: first(k))",
    "In.partition_by(k).window(20s).aggregate(k, first: first(k))",
]


def simulate(binary, rules, seed, spell, time, *flags):
    """Returns the outputs of each rule. `spell(key)` returns the key's value in one event."""
    rng, lines = random.Random(seed), []
    for n in range(500):
        k, j, side = rng.choice(KEYS), rng.choice(KEYS[:3]), rng.randrange(2)
        fields = {
            "id": n,
            "k": spell(k),
            "j": spell(j),
            "side": side,
            "ts": 1772359200000 + 500 * n - rng.randrange(900),
        }
        lines.append(f"@{500 * n}ms >in/{spell(k) if k in INTEGERS else 'other'} {json.dumps(fields)}\n")
    with tempfile.NamedTemporaryFile("w", suffix=".vpl") as program:
        program.write(SOURCES.format(time=time) + "".join(f"stream S{i} = {rule}\n" for i, rule in enumerate(rules)))
        program.flush()
        command = [binary, "simulate", program.name, "-", "--start", "2026-03-01T10:00:00Z", *flags]
        done = subprocess.run(command, input="".join(lines), capture_output=True, text=True, timeout=600)
    assert done.returncode == 0, done.stderr
    outputs = {rule: [] for rule in rules}
    for output in map(json.loads, done.stdout.splitlines()):
        output.pop("_partition", None)
        if re.fullmatch(r"S\d+", output.get("event_type", "")):
            outputs[rules[int(output["event_type"][1:])]].append(output)
    return outputs


def check(binary, seed):
    rng = random.Random(seed)

    def mixed(key):
        return rng.choice([key, str(key)])

    for time in "", ", time: ts, allowed_lateness: 1s, idle: null":
        expected = simulate(binary, RULES, seed, lambda key: f"key-{key}", time)
        for flags in [], ["--standby", "--restart-every", "1"]:
            found = simulate(binary, RULES, seed, mixed, time, *flags)
            for rule in RULES:
                yield f"{time} {flags}: {rule}", expected[rule], found[rule]
    for rule, results in simulate(binary, SPELLED, seed, mixed, "", "--end", "flush").items():
        yield rule, [result["first"] for result in results], [result["k"] for result in results]


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("--seed", type=int, default=1)
    arguments = parser.parse_args()
    passed = failed = 0
    for title, expected, found in check(arguments.binary, arguments.seed):
        is_right = bool(expected) and expected == found
        passed, failed = passed + is_right, failed + (not is_right)
        if not is_right:
            first = next(
                (pair for pair in zip(expected + [None], found + [None]) if pair[0] != pair[1]), ("results", "none")
            )
            print("FAILED %s\n  expected %s\n  got      %s" % (title, *first))
    print(f"{passed} passed, {failed} failed")
    sys.exit(1 if failed else 0)


if __name__ == "__main__":
    main()
