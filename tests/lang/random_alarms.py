#!/usr/bin/python3
"""Compares `alarm` with an independent state machine on generated rules and histories.

    tests/lang/random_alarms.py path/to/perun [--count N] [--seed N]

Each history has gaps, ties, quoted numbers, nulls and mistyped values. It runs on arrival time, and on event time with
events out of order. Both runs are repeated with a restart from a snapshot after every event.

A second model covers conditions and durations that read rows or the clock, and devices that are late. Two metamorphic
checks insert messages without readings, and delay the messages of one device. A third model keeps the last value of
each flag, and checks that an unknown condition never clears an alarm that those values justify.
"""
import argparse
import ast
import dataclasses
import datetime
import functools
import json
import math
import operator
import pathlib
import random
import re
import subprocess
import sys
import tempfile
from typing import Callable, Iterator, Optional

TIMEOUT_S = 600  # Only guards against hangs.
START_S = 1_800_000_000
LATENESS_S = 8
RULES_PER_PROGRAM, EVENTS = 12, 120
DEVICES, EXPECTED = ["a", "b", "7"], ["a", "7", "never"]
COMPARISONS = {">": operator.gt, "<": operator.lt, ">=": operator.ge, "==": operator.eq, "!=": operator.ne}
FUNCTIONS = "fn above(x, limit):\n    if x > limit:\n        return true\n    return false\n"
FUNCTIONS += "fn one_of(x, y):\n    x or y\nfn neither(x, y):\n    return not one_of(y, x)\n"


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


def both(a, b):
    return negate(either(negate(a), negate(b)))


@dataclasses.dataclass(eq=False)
class Condition:
    """A tree of `and` and `or` whose negations are in its leaves. `text` has the text of all leaves."""

    text: str
    test: Optional[Callable] = None
    is_or: bool = False
    operands: tuple["Condition", ...] = ()

    def __call__(self, *inputs: object) -> Optional[bool]:
        if self.test:
            return self.test(*inputs)
        return functools.reduce(either if self.is_or else both, [operand(*inputs) for operand in self.operands])

    def negated(self) -> "Condition":
        if self.test:
            return Condition(self.text, lambda *inputs: negate(self(*inputs)))
        return chain(not self.is_or, *(operand.negated() for operand in self.operands))

    def alternatives(self) -> tuple["Condition", ...]:
        return self.operands if self.is_or else ()

    def fields(self) -> list[str]:
        return re.findall(r"\b[tu]\b", self.text)

    def combines_fields(self) -> bool:
        return len(self.fields()) > 1 and bool(re.search(r"\b(if|and|or|above|one_of|neither)\b", self.text))

    def handles_null(self) -> bool:
        return "null" in self.text or "??" in self.text


def chain(is_or: bool, *operands: Condition) -> Condition:
    flat = [inner for o in operands for inner in (o.operands if o.operands and o.is_or == is_or else [o])]
    return Condition((" or " if is_or else " and ").join(o.text for o in flat), None, is_or, tuple(flat))


class Causes:
    """The operands of one `or` that were true for one key, and have not been false since."""

    def __init__(self, operands: tuple[Condition, ...], when_fields: Optional[set[str]] = None) -> None:
        self.operands, self.causes = operands, set()
        self.required = {o for o in operands if o.combines_fields()}
        if when_fields is not None:
            self.required |= {o for o in operands if not o.fields() or not when_fields.issuperset(o.fields())}

    def apply(self, truth: Optional[bool], inputs: tuple, may_end: bool = True) -> Optional[bool]:
        """Returns the result of the condition, given its plain result `truth`."""
        if truth is False:
            self.causes = set()
        if not (truth or self.causes):
            return truth
        truths = {o: o(*inputs) for o in self.operands}
        ended = {o for o in truths if truths[o] is False and not o.handles_null()}
        causes = self.causes - ended | {o for o in truths if truths[o]}
        if not causes and (truth or not may_end or any(truths[o] is None for o in self.required)):
            return truth
        self.causes = causes
        return truth if causes else False


class Tests:
    """Evaluates the conditions and the held parts of a rule for one key. `stays` is the negation of `clear`."""

    def __init__(self, rule: "Rule") -> None:
        def parts_of(condition: Condition) -> dict[str, Condition]:
            parts = {o.text: rule.parts.get(o.text) for o in condition.alternatives()}
            return {text: part for text, part in parts.items() if isinstance(part, Condition)}

        self.rule, self.when, self.stays = rule, Causes(rule.when.alternatives()), Causes(())
        self.parts = {text: Causes(part.alternatives()) for text, part in parts_of(rule.when).items()}
        operands = [o for causes in (self.when, *self.parts.values()) for o in causes.operands]
        if rule.clear and operands and not any(o.combines_fields() or o.handles_null() for o in operands):
            fields = {field for o in operands for field in o.fields()}
            stays = chain(False, rule.clear, Condition("true", lambda *_: True)).negated()
            self.stays = Causes(stays.alternatives(), fields)
            for text, part in parts_of(stays).items():
                if text in rule.clear_parts:
                    self.parts[text] = Causes(part.negated().alternatives(), fields)

    def read_part(self, text: str, event: dict) -> object:
        value = self.rule.parts[text](event)
        if text in self.parts and text in self.rule.clear_parts:
            return negate(self.parts[text].apply(negate(value), (event,)))
        return self.parts[text].apply(value, (event,)) if text in self.parts else value

    def leaves(self, is_active: bool, *inputs: object) -> Optional[bool]:
        """True if the condition holds that leads out of the key's state."""
        when = self.when.apply(self.rule.when(*inputs), inputs)
        stays = negate(self.rule.clear(*inputs)) if self.rule.clear and is_active and not when else when
        stays = self.stays.apply(stays, inputs, may_end=not self.when.causes)
        return negate(stays) if is_active else when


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
    if depth == 2 or rng.random() < 0.4 + 0.2 * depth:
        text, test = simple_condition(rng)
        return text, Condition(text, test)
    (x, f), (y, g), (z, h) = (condition(rng, depth + 1) for _ in range(3))
    choice = f"if {x} then ({y}) else ({z})"
    return rng.choice(
        [
            (f"not ({x})", f.negated()),
            (f"({x}) or ({y})", chain(True, f, g)),
            (f"({x}) or ({y}) or ({z})", chain(True, f, g, h)),
            (f"({x}) and ({y})", chain(False, f, g)),
            (f"not (({x}) and ({y}))", chain(False, f, g).negated()),
            (f"one_of({x}, {y})", chain(True, f, g)),
            (f"neither({x}, {y})", chain(True, f, g).negated()),
            (choice, Condition(choice, lambda e: None if f(e) is None else g(e) if f(e) else h(e))),
        ]
    )


def threshold(field: str, symbol: str, limit: int) -> Condition:
    return Condition(field, lambda e: compare(COMPARISONS[symbol], e.get(field), limit))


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
    parts: dict = dataclasses.field(default_factory=dict)  # The held parts, as functions of an event.
    clear_parts: set = dataclasses.field(default_factory=set)  # The parts that only `clear` has.


def random_rule(rng):
    rule = Rule(rng.choice(["condition", "condition", "absence", "occurrence"]), repeat_s=rng.choice([0, 0, 4, 15]))
    if rule.form == "condition":
        rule.raise_s, rule.clear_s = rng.choice([0, 3, 10]), rng.choice([0, 4, 10])
        (when, rule.when), (clear, test) = condition(rng), condition(rng)
        if rng.random() < 0.2:  # A deadband for each field.
            when, rule.when = "t > 6 or u > 6", chain(True, threshold("t", ">", 6), threshold("u", ">", 6))
            clear, test = "t < 4 and u < 4", chain(False, threshold("t", "<", 4), threshold("u", "<", 4))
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
        self.entered = self.since = self.last_output = self.label = self.stored = self.tests = None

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
        self.tests = self.tests or Tests(self.rule)
        is_active = self.state in ("active", "clearing")
        test = self.tests.leaves(is_active, event)
        resting, leaving = ("active", "clearing") if is_active else ("normal", "pending")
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
    events, now, present = [], START_S, rng.choice([0.9, 0.6])
    for n in range(EVENTS):
        event = {"id": rng.choice(DEVICES), "n": n, "ts": now}
        for field in "tu":
            value = rng.randint(0, 9)
            if rng.random() < present:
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
    time = f', time: ts, time_unit: "s", allowed_lateness: {LATENESS_S}s, idle: null' * is_event_time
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


# ---- Conditions on rows and the clock, and late devices. Times are seconds since START_S. ----
STEP_S, END_S, REJOIN_S = 20, 1800, 900
LATE_DEVICE = "a"
ARRIVALS = {  # The first three keep the results. In the others, a device that is offline looks like a steady one.
    "one late batch": lambda t: END_S,
    "late, one by one": lambda t: END_S + t // 40,
    "slow clock": lambda t: t + 300,
    "offline": lambda t: 1700 + (t - 300) // 40 if 300 <= t < 1740 else t,
    "batches": lambda t: t // 600 * 600 + 600,
    "first half hour late": lambda t: t + 1200 if t < 200 else max(t, 1400),
}
ROW_FUNCTIONS = """fn minute_of(time):
    return to_int(format_time(time, "%M"))
fn over(limit):
    return u > limit
fn is_shift():
    return minute_of(now()) % 6 < 3
"""


def above(a, b):
    return compare(operator.gt, a, b)


def row_condition(rng, parts):
    """Returns VPL text and a function of the held parts, the rows and the time. Adds the parts that it holds."""
    text, test = condition(rng, depth=1)
    part = Condition(text, lambda held, row, now: held.get(text))
    is_on = Condition("Row.on", lambda held, row, now: row.get("on"))

    def over(name: str, limit: Callable) -> Condition:
        return Condition(name, lambda held, row, now: above(held.get(name), limit(row, now)))

    highs = [over(field, lambda row, now: row.get("max")) for field in "tu"]
    options = [
        (f"({text}) and Row.on", [text], chain(False, part, is_on)),
        (f"Row.on or ({text})", [text], chain(True, is_on, part)),
        (
            f"({text}) and is_shift()",
            [text],
            chain(False, part, Condition("", lambda held, row, now: now // 60 % 6 < 3)),
        ),
        ("t > Row.max", "t", highs[0]),
        ("t > Row.max or u > Row.max", "tu", chain(True, *highs)),
        ("neither(t > Row.max, u > Row.max)", "tu", chain(True, *highs).negated()),
        ("above(t + 0, Row.max ?? 5)", ["t + 0"], over("t + 0", lambda row, now: row.get("max") or 5)),
        ("t > Row.max + Site.extra", "t", over("t", lambda row, now: add(row.get("max"), row.get("extra")))),
        ("t > minute_of(now()) % 10", "t", over("t", lambda row, now: now // 60 % 10)),
        ("over(Row.max)", ["any u"], over("any u", lambda row, now: row.get("max"))),
    ]
    whole, names, result = rng.choice(options)
    readers = {"t": lambda e: e.get("t"), "u": lambda e: e.get("u"), "t + 0": lambda e: number(e.get("t"))}
    readers["any u"] = readers["u"]  # A function's field is held even if it is not a number.
    for name in names:
        parts.setdefault(name, readers.get(name, test))
    return whole, result


def random_row_rule(rng):
    rule = Rule("condition", repeat_s=rng.choice([0, 0, 140]))
    if rng.random() < 0.25:
        when, rule.when = condition(rng)
        delays = [0, 100, 300]
    else:
        when, rule.when = row_condition(rng, rule.parts)
        delays = [0, 100, "Row.wait * 20s"]
    rule.raise_s, rule.clear_s = rng.choice(delays), rng.choice([0, *delays])
    raise_text, clear_text = (f"{d}s" if isinstance(d, int) else d for d in (rule.raise_s, rule.clear_s))
    rule.text = f"when: {when}, for: {raise_text}, clear_for: {clear_text}"
    if rule.parts and rng.random() < 0.3:
        when_parts = set(rule.parts)
        clear, rule.clear = row_condition(rng, rule.parts)
        rule.clear_parts = set(rule.parts) - when_parts
        rule.text += f", clear: ({clear}) and true"
    rule.text += f", repeat: {rule.repeat_s}s" * bool(rule.repeat_s)
    return rule


class Key:
    """One key of a condition alarm, with its own clock. `tables` maps (table, id) to {time: row}."""

    def __init__(self, rule, device, tables):
        self.rule, self.tables, self.outputs = rule, tables, []
        self.ids = {"Row": device}
        self.held, self.delays, self.row = {}, [None, None], {}
        self.is_active, self.start, self.stored = False, None, None
        self.clock = self.rejoin = self.last_output = -math.inf
        self.lag, self.tests = 0, Tests(rule)

    def versions(self):
        followed = [name for name in self.ids if name + "." in self.rule.text]
        return [self.tables.get((name, self.ids[name]), {}) for name in followed]

    def deadline(self):
        delay = self.delays[self.is_active]
        return math.inf if self.start is None or delay is None else self.start + delay

    def emit(self, transition):
        self.last_output = max(self.last_output, self.clock)
        self.outputs.append((self.last_output, transition, self.stored, self.row.get("n")))

    def fire(self):
        if self.deadline() <= self.clock:
            self.is_active, self.start = not self.is_active, None
            self.emit("raised" if self.is_active else "cleared")

    def test(self, values):
        self.row = {}
        for versions in self.versions():
            self.row |= versions.get(max((t for t in versions if t <= self.clock), default=None), {})
        for i, delay in enumerate((self.rule.raise_s, self.rule.clear_s)):
            if isinstance(delay, int) or self.row.get("wait") is not None:
                self.delays[i] = delay if isinstance(delay, int) else self.row["wait"] * 20
        leaves = self.tests.leaves(self.is_active, *((values, self.row, self.clock) if self.rule.parts else [values]))
        if leaves is not None:
            self.start = None if not leaves else self.clock if self.start is None else self.start
        return leaves

    def retest(self):
        self.test(self.held)
        self.fire()

    def run_to(self, end):
        while -math.inf < self.clock < end:
            changes = [t for versions in self.versions() for t in versions if t > self.clock]
            if "now()" in self.rule.text or "is_shift" in self.rule.text:
                changes.append(self.clock // 60 * 60 + 60)
            reminder = self.last_output + self.rule.repeat_s if self.is_active and self.rule.repeat_s else math.inf
            self.clock = min(end, self.deadline(), reminder, *changes)
            self.fire()
            if self.clock in changes:
                self.retest()
            if self.is_active and self.rule.repeat_s and self.clock == self.last_output + self.rule.repeat_s:
                self.emit("repeated")

    def on_watermark(self, watermark):
        self.lag = 0 if watermark > self.rejoin else self.lag
        self.run_to(watermark - self.lag)

    def on_event(self, watermark, event):
        self.run_to(event["ts"])
        self.clock = event["ts"]
        self.start = None if self.start is None else min(self.start, self.clock)
        if "site" in event:
            self.ids["Site"] = event["site"]
        known = {part: value for part in self.rule.parts if (value := self.tests.read_part(part, event)) is not None}
        for field in "tu":
            if number(known.get(field)) is None and number(self.held.get(field)) is not None:
                known.pop(field, None)
        self.held |= known
        leaves = self.test(self.held if self.rule.parts else event)
        if known or self.stored is None if self.rule.parts else leaves is not None:
            self.stored = event["n"]
        self.fire()
        self.lag, self.rejoin = watermark - self.clock, watermark + max(d or 0 for d in self.delays) + REJOIN_S


def random_messages(rng):
    """Returns (topic, payload) pairs in time order. An empty row is a deletion."""
    messages, values = [], {device: {} for device in DEVICES[:2]}
    for now in range(0, END_S, STEP_S):
        for device in values:
            if now == 0 or rng.random() < 0.06:
                row = {"on": rng.choice([True, True, False, None]), "max": rng.choice([3, 6])}
                messages.append(
                    (f"Row/{device}", {**row, "wait": rng.choice([2, 9, None]), "n": len(messages), "ts": now})
                )
        if rng.random() < 0.05:
            messages.append((f"Site/{rng.choice('xy')}", {"extra": rng.randint(-2, 2), "ts": now}))
        for device, last in values.items():
            if now % 600 > 0 and rng.random() < 0.65:
                continue
            for field in "tu":
                if field not in last or rng.random() < 0.3:
                    last[field] = rng.choice([rng.randint(0, 9)] * 8 + [str(rng.randint(0, 9)), "n/a"])
            event = {field: value for field, value in last.items() if rng.random() < 0.8}
            event |= {"site": rng.choice("xxxy")} if rng.random() < 0.3 else {}
            messages.append((f"d/{device}", {**event, "n": len(messages), "ts": now}))
    return messages


def with_repeats(rng, messages):
    """Sends rows again with the same values, but with a new time and a column that no rule reads."""
    result, rows = [], {}
    for topic, message in messages:
        if not topic.startswith("d/"):
            rows[topic] = message
        result += [
            (name, row | {"ts": message["ts"]} | ({"uptime": len(result)} if len(row) > 1 else {}))
            for name, row in rows.items()
            if name != topic and rng.random() < 0.1
        ]
        result.append((topic, message))
    return result


def deliveries(messages, device_arrival=lambda t: t, row_arrival=lambda t: t):
    """Returns (arrival, topic, payload) in order. Ticks keep the watermark at the arrival time."""
    timed = [
        (row_arrival(m["ts"]), 0, topic, m)
        if not topic.startswith("d/")
        else (device_arrival(m["ts"]) if topic == f"d/{LATE_DEVICE}" else m["ts"], 2, topic, m)
        for topic, m in messages
    ]
    times = {t[0] for t in timed} | set(range(0, 2 * END_S, 120))
    timed += [(now, 1, "tick", {"ts": now}) for now in times]
    return [(arrival, topic, m) for arrival, _, topic, m in sorted(timed, key=lambda t: t[:2])]


def model_outputs(rule, inputs, is_event_time):
    tables = {}
    keys = {device: Key(rule, device, tables) for device in DEVICES}
    for arrival, topic, payload in inputs:
        kind, _, name = topic.partition("/")
        for key in keys.values() if kind == "tick" or not is_event_time else ():
            key.on_watermark(arrival)
        if kind == "d":
            keys[name].on_event(arrival, payload)
        elif kind != "tick":
            versions = tables.setdefault((kind, name), {})
            versions[payload["ts"]] = payload if len(payload) > 1 else {}
            for key in keys.values():
                if payload["ts"] <= key.clock and any(v is versions for v in key.versions()):
                    key.retest()
    return {device: kept for device, key in keys.items() if (kept := [o for o in key.outputs if o[0] < END_S])}


def simulate_rows(perun, folder, rules, inputs, is_event_time, flags=()):
    time = ', time: ts, time_unit: "s", idle: null' * is_event_time
    sources = {"Row": "Row/+", "Sites": "Site/+", "In": "d/+", "Tick": "tick"}
    program = FUNCTIONS + ROW_FUNCTIONS
    program += "".join(f'stream {name} = {name}0.from(mq, topic: "{t}"{time})\n' for name, t in sources.items())
    program += "stream Ticks = Tick.where(ts < 0)\nstream Site = Sites.select(id: topic(1), extra)\n"
    lookups = ".lookup(Row, topic(1)).lookup(Site, id: site)"
    program += f"stream Joined = In{lookups}\n"
    for i, rule in enumerate(rules):
        row = "Row.n" if "Row." in rule.text else "null"
        program += f"stream A{i} = {'Joined' if i % 2 else 'In' + lookups}.partition_by(topic(1)).alarm({rule.text})"
        program += f".select(key, transition, n, row: {row})\n"
    (folder / "rows.vpl").write_text(program)
    lines = [
        f"@{arrival}s >{topic} " + json.dumps({**m, "ts": START_S + m["ts"]}) * (len(m) > 1 or topic == "tick") + "\n"
        for arrival, topic, m in inputs
    ]
    start = datetime.datetime.fromtimestamp(START_S, datetime.timezone.utc).isoformat()
    command = [perun, "simulate", folder / "rows.vpl", "-", "--start", start, *flags]
    done = subprocess.run(command, input="".join(lines), capture_output=True, text=True, timeout=TIMEOUT_S)
    assert done.returncode == 0, program + done.stderr
    found = [{} for _ in rules]
    for o in map(json.loads, done.stdout.splitlines()):
        output = (seconds(o["timestamp"]) - START_S, o["transition"], o.get("n"), o.get("row"))
        if output[0] < END_S:
            found[int(o["event_type"][1:])].setdefault(o["key"], []).append(output)
    return found


def differences(where, rules, expected, actual):
    for rule, want, got in zip(rules, expected, actual):
        if want is not None:
            yield None if want == got else f"{where}, alarm({rule.text})\n  expected {want}\n  actual   {got}"


def check_rows(perun, folder, seed):
    rng = random.Random(seed)
    rules, messages = [random_row_rule(rng) for _ in range(RULES_PER_PROGRAM)], random_messages(rng)
    with_deletions = [(t, {"ts": m["ts"]} if t[0] in "RS" and rng.random() < 0.2 else m) for t, m in messages]
    patterns = list(ARRIVALS)
    late = patterns[seed % len(patterns)]
    runs = {
        "arrival time": (deliveries(with_deletions), False),
        "event time": (deliveries(messages), True),
        "late rows": (deliveries(messages, ARRIVALS["slow clock"], lambda t: t + 200), True),
        late: (deliveries(messages, ARRIVALS[late]), True),
        "repeated rows": (deliveries(with_repeats(random.Random(seed), with_deletions)), False),
    }
    results = {}
    for name, (inputs, is_event_time) in runs.items():
        expected = [model_outputs(rule, inputs, is_event_time) for rule in rules]
        for flags in ([], ["--restart-every", "1"]):
            results[name] = simulate_rows(perun, folder, rules, inputs, is_event_time, flags)
            yield from differences(f"seed {seed}, {name}, {flags}", rules, expected, results[name])

    delay = patterns[seed % 3]
    delayed = simulate_rows(perun, folder, rules, deliveries(messages, ARRIVALS[delay]), True)
    yield from differences(f"seed {seed}, delayed as {delay}", rules, results["event time"], delayed)

    for name, history in (("arrival time", with_deletions), ("event time", messages)):
        noise = [(f"d/{rng.choice(DEVICES[:2])}", {"battery": 1, "ts": rng.randrange(END_S)}) for _ in range(60)]
        actual = simulate_rows(perun, folder, rules, deliveries(history + noise), name == "event time")
        # A test for null reads something from every message.
        neutral = [None if "null" in r.text or "?? 0" in r.text else want for r, want in zip(rules, results[name])]
        yield from differences(f"seed {seed}, {name} with other messages", rules, neutral, actual)


# ---- The last value of each flag ----
FLAGS, FLAG_KEYS, FLAG_EVENTS = "abcd", 150, 8
EXACT_SHAPES = ["a or b or c", "not (not a and not b) or (c or d)", "a or b or c, clear: not a and not b and not c"]
OTHER_SHAPES = [
    "a and (b or c)",
    "latest(a) and (b or c)",
    "(a and b) or c",
    "(a and b) or c or d",
    "(a or b) and (c or d)",
    "a or b or c, clear: not a and not b",
    "a or b or c, clear: not a and not b and d",
    "(a and b) or c or d, clear: not c and not d",
]


def flag_truth(node: ast.expr, event: dict, last: dict) -> Optional[bool]:
    """These conditions are also Python expressions. The only call is latest()."""
    if isinstance(node, ast.BoolOp):
        truths = [flag_truth(operand, event, last) for operand in node.values]
        return functools.reduce(either if isinstance(node.op, ast.Or) else both, truths)
    if isinstance(node, ast.UnaryOp):
        return negate(flag_truth(node.operand, event, last))
    return flag_truth(node.args[0], last, last) if isinstance(node, ast.Call) else event.get(node.id)


def flag_fault(shape: str, events: list[dict], outputs: list[tuple]) -> Optional[str]:
    """If `when` is true for the last known values, an alarm may clear only if it is false for the event."""
    when, _, clear = shape.partition(", clear: ")
    when, clear = (ast.parse(text, mode="eval").body for text in (when, clear or f"not ({when})"))
    transitions, last, is_active = {n: transition for _, transition, _, n, _ in outputs}, {}, False
    for i, event in enumerate(events):
        last |= event
        holds, transition = bool(flag_truth(when, last, last)), transitions.get(event["n"])
        is_active = is_active if transition is None else transition == "raised"
        is_false_clear = transition == "cleared" and holds and not flag_truth(clear, event, last)
        if is_false_clear or (shape in EXACT_SHAPES and is_active != holds):
            return f"alarm(when: {shape}) is {'active' if is_active else 'normal'} after {events[: i + 1]}"
    return None


def check_flags(perun: str, folder: pathlib.Path, seed: int) -> Iterator[Optional[str]]:
    rng, histories, shapes = random.Random(seed), {}, EXACT_SHAPES + OTHER_SHAPES
    for key in (f"k{i}" for i in range(FLAG_KEYS)):
        flags = rng.sample(FLAGS, rng.randint(1, len(FLAGS)))
        histories[key] = [
            {flag: rng.random() < 0.45 for flag in flags if rng.random() < 0.5} | {"id": key, "n": n, "ts": START_S + n}
            for n in range(FLAG_EVENTS)
        ]
    events = [history[n] for n in range(FLAG_EVENTS) for history in histories.values()]
    rules = [Rule("condition", f"when: {shape}, labels: {{first: n}}") for shape in shapes]
    for shape, found in zip(shapes, simulate(perun, folder, rules, events, False, [])):
        faults = (flag_fault(shape, history, found.get(key, [])) for key, history in histories.items())
        yield next((f"seed {seed}, {fault}" for fault in faults if fault), None)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("perun")
    parser.add_argument("--count", type=int, default=10, help="number of histories")
    parser.add_argument("--seed", type=int, default=1, help="seed of the first history")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as name:
        folder = pathlib.Path(name)
        (folder / "assets.csv").write_text("\n".join(["id", *EXPECTED, ""]))
        seeds = range(options.seed, options.seed + options.count)
        checks = (check, check_rows, check_flags)
        results = [r for seed in seeds for run in checks for r in run(options.perun, folder, seed)]
    failures = [result for result in results if result is not None]
    for failure in failures[:3]:
        print(failure)
    print(f"{len(results) - len(failures)} passed, {len(failures)} failed")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
