#!/usr/bin/python3
"""Compares sequences that keep hundreds of partial matches open for one key with a model that visits all of them.

    tests/lang/random_sequences.py path/to/perun [--count N] [--seed N]

The engine searches so many partial matches through an index, which the short inputs of random_programs.py never reach.
"""
import random
import sys
from types import SimpleNamespace

from histories import main, simulate

RULES, EVENTS = 5, 400
SOURCE = 'connector M = mqtt(host: "localhost")\nstream T = Reading.from(M, topic: "t")\n'
# These conditions are valid in VPL and in Python. `p` is the last captured event. Most events satisfy none of them.
CONDITIONS = (
    "v < 2; v < p.v - 12; v >= p.v + 12; p.v - 30 >= v; n < p.n; n <= p.n - 3; n == p.n; n == p.n + 90; s != p.s; "
    "s < p.s; on != p.on; abs(v - p.v) > 30; v > p.v + 9 and n > 99"
).split("; ")


def generate_rule(rng):
    """`steps` are the conditions of the steps after the first. The negations follow them and make an absence."""
    limit, steps = rng.choice([70, 100, 400]), rng.sample(CONDITIONS, rng.randrange(2))
    negations = rng.sample(CONDITIONS, rng.randrange(not steps, 3 - len(steps)))
    return SimpleNamespace(limit=limit, steps=steps, negations=negations, has_key=rng.random() < 0.5)


def source(rule):
    def where(condition, alias):
        return ("T where " + "k == p.k and " * rule.has_key + condition).replace("p.", alias + ".")

    text = "T as a"
    for condition in rule.steps:
        text += f" -> {where(condition, 'a')} as b"
    for condition in rule.negations:
        text += f" -> not {where(condition, 'b')}" if rule.steps else f" .not({where(condition, 'a')})"
    text += f" .within({rule.limit}s)" + ".partition_by()" * (not rule.has_key)
    return text + f".emit(a: a.i, b: {'b' if rule.steps else 'a'}.i)"


def model(rule, events):
    """Returns the numbers of the first and the last event of each match, in the order of the matches."""

    def predicate(conditions):
        key = "k == p.k and " * rule.has_key
        return eval(f"lambda p, k, v, n, s, on: {key}({' or '.join(conditions) or False})")

    advances, cancels = predicate(rule.steps), predicate(rule.negations)
    runs, matches = [], []
    for e in events:
        values, kept = (e.k, e.v, e.n, e.s, e.on), []
        for run in runs:
            is_complete = len(run) > len(rule.steps)
            if e.at > run[0].at + rule.limit:
                matches += [run] * is_complete
            elif not is_complete and advances(run[0], *values):
                (kept if rule.negations else matches).append([*run, e])
            elif not is_complete or not cancels(run[-1], *values):
                kept.append(run)
        runs = [*kept, [e]]
    matches += [run for run in runs if len(run) > len(rule.steps)]
    return [(run[0].i, run[-1].i) for run in matches]


def generate_events(rng):
    """The values drift slowly, with rare outliers and pauses."""
    at, level, n, s, on, rare = 0, 50, 0, "run", True, rng.choice([0.002, 0.006])
    for i in range(EVENTS):
        at += rng.choice([0, 1]) + 90 * (rng.random() < rare)
        level, n, on = level + rng.choice([-0.5, 0, 0.5]), n + rng.choice([1, 1, 1, 2]), on != (rng.random() < rare)
        s = rng.choice(["idle", "run", "the long name of a state"]) if rng.random() < rare else s
        v = rng.choice([0, 30, 90]) if rng.random() < rare else level + rng.randrange(10)
        back = rng.choice([5, 60]) * (rng.random() < 2 * rare)
        yield SimpleNamespace(at=at, i=i, k=int(rng.random() < 0.1), v=v, n=n - back, s=s, on=on)


def check_threshold(perun, rng):
    """Bursts make the number of partial matches cross the 64 from which the index is used, while some advance."""
    rule = 'T where s == "a" as a -> T where s == "b" and v > a.v as b -> T where s == "c" as c'
    rule += " .within(10s).partition_by().emit(a: a.i, b: b.i)"
    messages, runs, matches = [], [], []
    for at in range(200):
        kinds = "b" + "a" * rng.choice([2, 4, 8, 10]) + "c" * (rng.random() < 0.3)
        for s in kinds:
            e = SimpleNamespace(at=at, i=len(messages), s=s, v=rng.randrange(20 if s == "b" else 100))
            messages.append((at, "t", vars(e)))
            runs = [run for run in runs if at <= run[0].at + 10]
            matches += [(run[0].i, run[1].i) for run in runs if s == "c" and len(run) == 2]
            runs = [run for run in runs if s != "c" or len(run) == 1] + [[e]] * (s == "a")
            runs = [[*run, e] if s == "b" and len(run) == 1 and e.v > run[0].v else run for run in runs]
    outputs = simulate(perun, f"{SOURCE}stream S = {rule}\n", messages, [])
    return rule, matches, [(output["a"], output["b"]) for output in outputs.get("S", [])]


def check(perun, seed):
    rng = random.Random(seed)
    yield check_threshold(perun, random.Random(seed))
    rules, events = [generate_rule(rng) for _ in range(RULES)], list(generate_events(rng))
    program = SOURCE + "".join(f"stream S{i} = {source(rule)}\n" for i, rule in enumerate(rules))
    messages = [(e.at, "t", vars(e)) for e in events]
    outputs = simulate(perun, program, messages, ["--restart-every", "197"])
    for i, rule in enumerate(rules):
        yield source(rule), model(rule, events), [(output["a"], output["b"]) for output in outputs.get(f"S{i}", [])]


if __name__ == "__main__":
    sys.exit(main(__doc__, check))
