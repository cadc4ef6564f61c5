#!/usr/bin/python3
"""Metamorphic tests: equivalent spellings of a rule must give equal results at a realistic size.

    tests/lang/equivalent_rules.py path/to/perun [--keys N] [--events N] [--only NAME]

The spellings of each rule use different optimizations or operators. The number of results is also computed in Python,
so that all spellings cannot lose the same results unnoticed.
"""
import argparse
import collections
import itertools
import pathlib
import random
import subprocess
import sys
import tempfile

TIMEOUT_S = 600  # Only guards against hangs.
Event = collections.namedtuple("Event", "ms type v")


def readings(events):
    return [e.v for e in events if e.type == "R"]


def count_rises(events):
    values = readings(events)
    higher = lambda i: next((k for k in range(i + 1, len(values)) if values[k] > values[i] + 30), len(values))
    return sum(higher(higher(i)) < len(values) for i in range(len(values)))


def count_streaks(events):
    return sum(len(list(run)) // 3 for is_high, run in itertools.groupby(readings(events), lambda v: v > 50) if is_high)


def count_batches(events):
    types = "".join(e.type for e in events)
    return sum(kind == "P" and "RP" in types[i:] for i, kind in enumerate(types))


def count_pairs(events):
    return sum(a.type != b.type and b.ms - a.ms <= 10000 for a, b in itertools.combinations(events, 2))


def count_minutes(events):
    return len({e.ms // 60000 for e in events if e.type == "R"})


RISE = " .within(1h).emit(dev: a.dev, v: [a.v, b.v, c.v])"
STREAK = " .partition_by(dev).within(1h).once()"
BATCH = "P as a -> R+ where dev == a.dev as b -> P where dev == b.dev as c .within(1h)"
PAIR = ".emit(dev: R.dev, r: R.v, p: P.v)"
# Maps a name to the number of results for the events of one key, followed by the spellings.
RULES = {
    "rise": (
        count_rises,
        "R as a -> R where v > a.v + 30 as b -> R where v > b.v + 30 as c .partition_by(dev)" + RISE,
        "R as a -> R where dev == a.dev and v - a.v > 30 as b -> R where b.dev == dev and v - 30 > b.v as c" + RISE,
        "R as a -> R where at.site == a.at.site and at.unit == a.at.unit and v > a.v + 30 as b"
        " -> R where at.unit == b.at.unit and at.site == a.at.site and v > b.v + 30 as c .not(Closing)" + RISE,
        "R as a -> R where dev == a.dev and v > a.v + 30 as b -> R where -dev == -b.dev and v > b.v + 30 as c" + RISE,
        "sequence(a: R, b: R where -dev == -a.dev and v > a.v + 30, c: R where -dev == -b.dev and v > b.v + 30)"
        ".not(R where v < 0)" + RISE,
    ),
    "streak": (
        count_streaks,
        "R{3} where v > 50 as h .strict()" + STREAK + ".emit(dev, v: collect(h.v))",
        "R{3,} where v > 50 as h .strict()" + STREAK + ".emit(dev, v: [h[0].v, h[-2].v, h.v])",
        "R where v > 50 as a -> R as b -> R as c .not(R where v <= 50)" + STREAK + ".emit(dev, v: [a.v, b.v, c.v])",
    ),
    "batch": (
        count_batches,
        BATCH + ".emit(dev, n: count(b.v), first: first(b.v), total: sum(b.v))",
        BATCH + ".emit(dev, n: len(b), first: b[0].v, total: sum(collect(b.v)))",
        BATCH + ".emit(*, total: sum(b.v)).emit(dev, n: len(b), first: b[-len(b)].v, total)",
    ),
    "pairs": (
        count_pairs,
        "join(all R, all P).on(dev).window(10s)" + PAIR,
        "join(all P, all R?).on(R.at.site == P.at.site and P.at.unit == R.at.unit).window(10s).where(R.v >= 0)" + PAIR,
        "join(all R, all P).on(R.dev == P.dev and abs(to_int(R.timestamp - P.timestamp)) <= 10000).window(1h)" + PAIR,
    ),
    "minutes": (
        count_minutes,
        "R.partition_by(dev).window(1m).aggregate(dev, n: count(), high: max(v))",
        "R.window(1m).partition_by(dev).aggregate(dev, n: sum(1), high: -min(-v))",
        "R.partition_by(dev).window(1m, sliding: 1m).aggregate(dev, n: len(collect(v)), high: top(1, v)[0])",
    ),
}


def write_events(path, keys, count):
    """Writes one event per millisecond, and returns the events of each key."""
    generator, by_key = random.Random(1), collections.defaultdict(list)
    line = '@%dms {"event_type":"%s","v":%d,"dev":%d,"at":{"site":"s%d","unit":%d}}\n'
    with open(path, "w") as file:
        for ms in range(count):
            dev = ms if ms < keys else generator.randrange(keys)
            event = Event(ms, generator.choice("RRRP"), generator.randrange(100))
            by_key[dev].append(event)
            file.write(line % (*event, dev, *divmod(dev, 100)))
    return by_key.values()


def simulate(perun, folder, rule):
    (folder / "rule.vpl").write_text("stream S = %s\n" % rule)
    command = [perun, "simulate", folder / "rule.vpl", folder / "input.evt"]
    process = subprocess.run(command, capture_output=True, timeout=TIMEOUT_S)
    if process.returncode != 0:
        sys.exit("FAILED %s\n%s" % (rule, process.stderr.decode()))
    return sorted(process.stdout.splitlines())


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("perun")
    parser.add_argument("--keys", type=int, default=20000)
    parser.add_argument("--events", type=int, default=200000)
    parser.add_argument("--only", choices=RULES)
    options = parser.parse_args()
    outcomes = []
    with tempfile.TemporaryDirectory() as directory:
        folder = pathlib.Path(directory)
        histories = write_events(folder / "input.evt", options.keys, options.events)
        for count_results, *spellings in [RULES[options.only]] if options.only else RULES.values():
            expected = sum(map(count_results, histories))
            results = [simulate(options.perun, folder, rule) for rule in spellings]
            for rule, lines in zip(spellings, results):
                outcomes.append(len(lines) == expected > 0 and lines == results[0])
                if not outcomes[-1]:
                    different = sorted(set(lines) ^ set(results[0]))[:4]
                    print(
                        "FAILED %s\n  %d results, expected %d, differences: %s"
                        % (rule, len(lines), expected, different)
                    )
    print("%d passed, %d failed" % (outcomes.count(True), outcomes.count(False)))
    sys.exit(0 if all(outcomes) else 1)


if __name__ == "__main__":
    main()
