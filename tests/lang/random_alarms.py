#!/usr/bin/python3
"""Compares `alarm` with an independent state machine on generated rules and histories.

    tests/lang/random_alarms.py path/to/perun [--count N] [--seed N]

Each history has gaps, ties, quoted numbers, nulls and mistyped values. It runs on arrival time, and on event time with
events out of order. Both runs are repeated with a restart from a snapshot after every event.
"""
import argparse
import dataclasses
import datetime
import json
import operator
import pathlib
import random
import subprocess
import sys
import tempfile

TIMEOUT_S = 600  # Only guards against hangs.
START_S = 1_800_000_000
LATENESS_S = 8
RULES_PER_PROGRAM, EVENTS = 12, 120
DEVICES, EXPECTED = ["a", "b", "7"], ["a", "7", "never"]
COMPARISONS = {">": operator.gt, "<": operator.lt, ">=": operator.ge, "==": operator.eq, "!=": operator.ne}
FUNCTIONS = "fn above(x, limit):\n    if x > limit:\n        return true\n    return false\n"


# ---- Conditions, as pairs of VPL text and a function that returns True, False or None ----
def number(value):
    if isinstance(value, str):
        return int(value) if value.isdigit() else None
    return None if isinstance(value, list) else value


def compare(test, a, b):
    a, b = number(a), number(b)
    return None if a is None or b is None else test(a, b)


def add(a, b):
    return compare(operator.add, a, b)


def negate(a):
    return None if a is None else not a


def either(a, b):
    return True if a or b else None if None in (a, b) else False


def simple_condition(rng):
    field, symbol, limit = rng.choice("tu"), rng.choice(list(COMPARISONS)), rng.randint(2, 7)
    test = COMPARISONS[symbol]
    return rng.choice(
        [
            (f"{field} {symbol} {limit}", lambda e: compare(test, e.get(field), limit)),
            (f"{field} > {limit}", lambda e: compare(operator.gt, e.get(field), limit)),
            (f"above({field}, {limit})", lambda e: compare(operator.gt, e.get(field), limit)),
            (f"t + u > {2 * limit}", lambda e: compare(operator.gt, add(e.get("t"), e.get("u")), 2 * limit)),
            (f"{field} in [1, 2, 3, 4]", lambda e: compare(lambda a, _: 1 <= a <= 4, e.get(field), 0)),
            (f"{field} == null", lambda e: e.get(field) is None),
            (f"({field} ?? 0) < {limit}", lambda e: compare(operator.lt, e.get(field) or 0, limit)),
        ]
    )


def condition(rng, depth=0):
    if depth == 2 or rng.random() < 0.55:
        return simple_condition(rng)
    (x, f), (y, g), (z, h) = (condition(rng, depth + 1) for _ in range(3))
    return rng.choice(
        [
            (f"not ({x})", lambda e: negate(f(e))),
            (f"({x}) or ({y})", lambda e: either(f(e), g(e))),
            (f"({x}) and ({y})", lambda e: negate(either(negate(f(e)), negate(g(e))))),
            (f"if {x} then ({y}) else ({z})", lambda e: None if f(e) is None else g(e) if f(e) else h(e)),
        ]
    )


# ---- Rules ----
@dataclasses.dataclass
class Rule:
    form: str
    text: str = ""
    when: object = None
    clear: object = None
    raise_s: int = 0
    clear_s: int = 0
    repeat_s: int = 0
    expects: bool = False


def random_rule(rng):
    rule = Rule(rng.choice(["condition", "condition", "absence", "occurrence"]), repeat_s=rng.choice([0, 0, 4, 15]))
    if rule.form == "condition":
        rule.raise_s, rule.clear_s = rng.choice([0, 3, 10]), rng.choice([0, 4, 10])
        (when, rule.when), (clear, test) = condition(rng), condition(rng)
        rule.text = f"when: {when}, for: {rule.raise_s}s, clear_for: {rule.clear_s}s"
        if rng.random() < 0.5 and clear != when:
            # `and true` hides overlapping thresholds from the compiler, which would refuse them.
            rule.text, rule.clear = f"{rule.text}, clear: ({clear}) and true", test
    elif rule.form == "absence":
        rule.raise_s, rule.expects = rng.choice([5, 12]), rng.random() < 0.5
        rule.text = f"absent: {rule.raise_s}s" + ", expect: Assets.id" * rule.expects
    else:
        rule.clear_s = rng.choice([5, 12])
        rule.text = f"clear_for: {rule.clear_s}s"
    rule.text += f", repeat: {rule.repeat_s}s" * bool(rule.repeat_s) + ", labels: {first: n}"
    return rule


class Machine:
    """The alarm of one key, stepped through every second."""

    def __init__(self, rule):
        self.rule, self.state, self.outputs = rule, "normal", []
        self.entered = self.since = self.last_output = self.label = self.stored = None

    def emit(self, now, transition):
        if transition == "raised":
            self.since, self.label = now, self.stored
        self.state = {"raised": "active", "cleared": "normal"}.get(transition, self.state)
        self.last_output = now
        self.outputs.append((now, transition, self.since, self.stored, self.label))

    def tick(self, now, reminds=True):
        if self.state == "pending" and now - self.entered >= self.rule.raise_s:
            self.emit(now, "raised")
        elif self.state == "clearing" and now - self.entered >= self.rule.clear_s:
            self.emit(now, "cleared")
        elif self.state in ("active", "clearing") and reminds and 0 < self.rule.repeat_s == now - self.last_output:
            self.emit(now, "repeated")

    def enter(self, state, now):
        self.state, self.entered = state, now

    def on_condition(self, now, event):
        when = self.rule.when(event)
        if self.state in ("normal", "pending"):
            test, resting, leaving = when, "normal", "pending"
        else:
            test = False if when else self.rule.clear(event) if self.rule.clear else negate(when)
            resting, leaving = "active", "clearing"
        if test is None:
            return
        self.stored = event["n"]
        if not test or self.state == resting:
            self.enter(leaving if test else resting, now)
        self.tick(now, reminds=False)

    def on_event(self, now, event):
        if self.rule.form == "condition":
            self.on_condition(now, event)
            return
        self.stored = event["n"]
        if (self.rule.form, self.state) in (("absence", "active"), ("occurrence", "normal")):
            self.emit(now, "cleared" if self.state == "active" else "raised")
        self.enter("pending" if self.rule.form == "absence" else "clearing", now)


def expected_outputs(rule, events, first_s):
    """Returns the outputs per key. Expected keys are watched from `first_s` on."""
    machines = {key: Machine(rule) for key in (EXPECTED if rule.expects else DEVICES)}
    for machine in machines.values() if rule.expects else ():
        machine.enter("pending", first_s)
    last_s = events[-1]["ts"]
    for now in range(first_s, last_s + 20):
        for machine in machines.values():
            machine.tick(now, reminds=now <= last_s)
        for event in events:
            if event["ts"] == now and event["id"] in machines:
                machines[event["id"]].on_event(now, event)
    return {key: machine.outputs for key, machine in machines.items() if machine.outputs}


# ---- Histories ----
def random_events(rng):
    events, now = [], START_S
    for n in range(EVENTS):
        event = {"id": rng.choice(DEVICES), "n": n, "ts": now}
        for field in "tu":
            value = rng.randint(0, 9)
            if rng.random() < 0.9:
                event[field] = rng.choice([value] * 7 + [str(value), None, rng.choice(["n/a", [1]])])
        events.append(event)
        now += rng.choice([0, 1, 1, 1, 2, 3, 5, 14])
    return events


def disorder(rng, events):
    """Delays events by less than the allowed lateness. The first event and those with equal times keep their order."""
    delays = {event["ts"]: rng.randrange(LATENESS_S) for event in events} | {START_S: 0}
    return sorted(events, key=lambda event: event["ts"] + delays[event["ts"]])


def seconds(text):
    return int(datetime.datetime.fromisoformat(text).timestamp())


def simulate(perun, folder, rules, events, is_event_time, flags):
    time = f', time: ts, time_unit: "s", allowed_lateness: {LATENESS_S}s' * is_event_time
    program = f'{FUNCTIONS}table Assets = csv("assets.csv")\nstream In = E.from(mq, topic: "d/+"{time})\n'
    for i, rule in enumerate(rules):
        program += f"stream A{i} = In.partition_by(topic(1)).alarm({rule.text})\n"
    (folder / "alarms.vpl").write_text(program)
    lines = [f"@{e['ts'] - START_S}s " * (not is_event_time) + f">d/{e['id']} {json.dumps(e)}\n" for e in events]
    start = datetime.datetime.fromtimestamp(START_S, datetime.timezone.utc).isoformat()
    command = [perun, "simulate", folder / "alarms.vpl", "-", "--start", start, *flags]
    done = subprocess.run(command, input="".join(lines), capture_output=True, text=True, timeout=TIMEOUT_S)
    assert done.returncode == 0, program + done.stderr
    found = [{} for _ in rules]
    for o in map(json.loads, done.stdout.splitlines()):
        assert o["active"] == (o["transition"] != "cleared") and o["alarm"] == o["event_type"], o
        output = (seconds(o["timestamp"]), o["transition"], seconds(o["since"]), o.get("n"), o["labels"].get("first"))
        found[int(o["alarm"][1:])].setdefault(o["key"], []).append(output)
    return found


def check(perun, folder, seed):
    """Yields a description of the difference, or None, for each rule in each kind of run."""
    rng = random.Random(seed)
    rules, events = [random_rule(rng) for _ in range(RULES_PER_PROGRAM)], random_events(rng)
    for is_event_time in (False, True):
        expected = [expected_outputs(rule, events, START_S - LATENESS_S * is_event_time) for rule in rules]
        sent = disorder(rng, events) if is_event_time else events
        for flags in ([], ["--restart-every", "1"]):
            for rule, want, got in zip(rules, expected, simulate(perun, folder, rules, sent, is_event_time, flags)):
                where = f"seed {seed}, event time {is_event_time}, {flags}, alarm({rule.text})"
                yield None if want == got else f"{where}\n  expected {want}\n  actual   {got}"


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("perun")
    parser.add_argument("--count", type=int, default=10, help="number of histories")
    parser.add_argument("--seed", type=int, default=1, help="seed of the first history")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as name:
        folder = pathlib.Path(name)
        (folder / "assets.csv").write_text("\n".join(["id", *EXPECTED, ""]))
        results = [r for i in range(options.count) for r in check(options.perun, folder, options.seed + i)]
    failures = [result for result in results if result is not None]
    for failure in failures[:3]:
        print(failure)
    print(f"{len(results) - len(failures)} passed, {len(failures)} failed")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
