#!/usr/bin/env python3
"""Compares reads of nested fields with Python's `json` on random payloads.

    tests/lang/nested_fields.py path/to/perun [--seed N] [--count N]

Objects have up to 300 fields in any order. Keys are absent, repeated or escaped, and a field is sometimes a scalar where
the rule expects an object. Layouts recur with other values, so both the shape cache and the strict parser are used.
"""
import argparse
import json
import random
import subprocess
import sys
import tempfile

SCALARS = ["1", "-20", "2.5", "1.50", "1e2", "true", "null", '"a"', '"b,}"', '"\\u00e9\\""', '[1,{"t0":2}]', "{}"]
# Each rule passes the event to `emit` in another form: as scanned, as stored text and as a built event.
SOURCES = ["E", "E.delay(1ms)", "E.emit(*)"]
# The text around the fields, and the prefix that a rule needs.
FRAMES = [
    ('{"type":"E","id":1,%s}', ""),
    ('{"type":"E","timestamp":5,"data":{%s}}', ""),
    ('{"type":"E","data":{%s}}', "data."),
]


def members(layout, rng, names, depth):
    """Returns the text of an object's fields. `layout` chooses the keys and the nesting, and `rng` the scalars."""
    fields = []
    for name in layout.choices(names, k=layout.randint(1, 2 * len(names) if depth == 1 else 4)):
        key = f"\\u{ord(name[0]):04x}{name[1:]}" if layout.random() < 0.1 else name
        if depth < 3 and layout.random() < (0.9 if name in names[:2] else 0.1):
            value = "{%s}" % members(layout, rng, names if depth == 0 else names[:3], depth + 1)
        else:
            value = rng.choice(SCALARS[:5]) if layout.random() < 0.7 else layout.choice(SCALARS)
        fields.append(layout.choice(['"%s":%s', '"%s":%s', ' "%s" : %s ']) % (key, value))
    return ",".join(fields)


def follow(value, path):
    for name in path:
        value = value.get(name) if isinstance(value, dict) else None
    return value


def spell(rng, path):
    return path[0] + "".join(f'["{name}"]' if " " in name or rng.random() < 0.2 else f".{name}" for name in path[1:])


def check(binary, seed):
    rng = random.Random(seed)
    frame, prefix = FRAMES[seed % len(FRAMES)]
    names = ["t0", "t1", "a b", *(f"n{'x' * (i % 20)}{i}" for i in range(rng.choice([0, 9, 150])))]
    paths = [
        [rng.choice(names[:2]), rng.choice(names), *rng.choices(names[:3], k=rng.choice([0, 0, 1, 2]))]
        for _ in range(rng.choice([2, 20, 200]))
    ]
    items = ", ".join(f"f{i}: {prefix}{spell(rng, path)}" for i, path in enumerate(paths))
    bodies = []
    for _ in range(60):
        layout = random.Random(rng.randrange(5) if rng.random() < 0.7 else rng.random())
        values = [(layout.choice(names[:2]), members(layout, rng, names, 1)) for _ in range(layout.randint(1, 3))]
        bodies.append(",".join([*('"%s":{%s}' % value for value in values), members(layout, rng, names[:3], 0)]))
    with tempfile.NamedTemporaryFile("w", suffix=".vpl") as program:
        program.write("".join(f"stream S{i} = {source}.emit({items})\n" for i, source in enumerate(SOURCES)))
        program.flush()
        events = "".join(f"@{n}s {frame % body}\n" for n, body in enumerate(bodies)) + '@99s {"type":"End"}\n'
        command = [binary, "simulate", program.name, "-"]
        done = subprocess.run(command, input=events, capture_output=True, text=True, timeout=600)
    assert done.returncode == 0, done.stderr
    outputs = [json.loads(line) for line in done.stdout.splitlines()]
    expected = [[follow(json.loads("{%s}" % body), path) for path in paths] for body in bodies]
    for n, source in enumerate(SOURCES):
        found = [[out.get(f"f{i}") for i in range(len(paths))] for out in outputs if out["event_type"] == f"S{n}"]
        yield f"seed {seed}: {source}", expected == found


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--count", type=int, default=18)
    arguments = parser.parse_args()
    seeds = range(arguments.seed, arguments.seed + arguments.count)
    results = [result for seed in seeds for result in check(arguments.binary, seed)]
    failed = [title for title, is_right in results if not is_right]
    for title in failed:
        print(f"FAILED {title}")
    print(f"{len(results) - len(failed)} passed, {len(failed)} failed")
    sys.exit(1 if failed else 0)


if __name__ == "__main__":
    main()
