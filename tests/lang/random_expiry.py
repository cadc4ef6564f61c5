#!/usr/bin/python3
"""Compares `distinct` and `lookup` with `keep` with a model, on generated histories.

    tests/lang/random_expiry.py path/to/perun [--count N] [--seed N]

Ids repeat around their deadlines and after long pauses. Rows with a time arrive in advance, late and before the first
watermark, and rows without one are also deleted. Events arrive out of order, and some behind the watermark. Each history
runs on arrival time and on event time, once without interruption and once with a takeover after every event.
"""
import math
import random
import sys

from histories import START_S, main, simulate

IDS, STEPS = 5, 200
MODES = ([], ["--restart-every", "1", "--standby"])
TIME = ', time: ts, time_unit: "s"'
PROGRAM = """stream Plan = P.from(mq, topic: "plan/+"{row_time})
stream In = M.from(mq, topic: "in"{time})
stream New = In.distinct(id, keep: {keep}s).emit(n)
stream NewOnLine = In.partition_by(line).distinct(id, keep: {keep}s).emit(n)
stream Found = In.lookup(Plan, id, keep: {keep}s).emit(n, row: Plan.n)
stream Again = In.lookup(Plan, keep: {keep}s, id).emit(n, row: Plan.n)
"""


def random_messages(rng, has_deletions):
    messages, now = [], 0
    for n in range(STEPS):
        now += 60 if rng.random() < 0.02 else rng.choice([0, 1, 1, 2])
        key, kind = rng.randrange(IDS), rng.random()
        fields = {"id": rng.choice([key, str(key)]), "line": rng.randrange(2), "n": n}
        if kind < 0.65 and n > 2:
            messages.append((now, "in", {**fields, "ts": START_S + now - rng.choice([0, 0, 0, 1, 3, 40])}))
        elif kind < 0.95 or not has_deletions:
            messages.append((now, f"plan/{key}", {**fields, "ts": START_S + now + rng.choice([0, 0, 0, -2, -50, 15])}))
        else:
            messages.append((now, f"plan/{key}", None))
    return messages


class Model:
    """Has no timers. It records when each id was last renewed, and compares that time with the clock at each use."""

    def __init__(self, keep):
        self.keep, self.clock, self.first_clock = keep, -math.inf, math.inf
        self.renewed, self.versions, self.waiting = {}, {}, []
        self.results = {"New": [], "NewOnLine": [], "Found": []}

    def is_known(self, name):
        return name in self.renewed and self.clock < max(self.renewed[name], self.first_clock) + self.keep

    def renew(self, name, t):
        self.renewed[name] = max(self.renewed.get(name, t), t, self.clock)

    def advance(self, to):
        self.first_clock = min(self.first_clock, to)
        self.waiting.sort()
        while self.waiting and self.waiting[0][0] <= to:
            t, n, key = self.waiting.pop(0)
            self.clock = max(self.clock, t)
            versions = self.versions.get(key, {}) if self.is_known(key) else {}
            start = max((start for start in versions if start <= t), default=None)
            self.results["Found"].append((n, versions.get(start)))
        self.clock = max(self.clock, to)

    def write_row(self, key, t, n):
        if not self.is_known(key):
            self.versions.pop(key, None)
        self.versions.setdefault(key, {})[t] = n
        self.renew(key, t)

    def add_event(self, key, t, n, line):
        for name in ("New", key), ("NewOnLine", key, line):
            if not self.is_known(name):
                self.results[name[0]].append((n, None))
            self.renew(name, t)
        self.waiting.append((t, n, key))
        self.advance(self.clock)


def expected(messages, keep, has_row_time, lateness):
    """`lateness` is None on arrival time."""
    model = Model(keep)
    for now, topic, fields in messages:
        has_time = lateness is not None if topic == "in" else has_row_time
        t = fields["ts"] - START_S if has_time else now
        if lateness is None:
            model.advance(now)
        elif topic == "in":
            model.advance(max(model.clock, t - lateness))
        if topic == "in":
            model.add_event(int(fields["id"]), t, fields["n"], fields["line"])
        elif fields:
            model.write_row(int(fields["id"]), t, fields["n"])
        else:
            model.versions.pop(int(topic[-1]), None)
    model.advance(math.inf)
    return {**model.results, "Again": model.results["Found"]}


def check(perun, seed):
    rng = random.Random(seed)
    for has_row_time, lateness in (False, None), (True, None), (True, 0), (True, 6):
        keep, messages = rng.choice([1, 4, 10, 25]), random_messages(rng, has_deletions=not has_row_time)
        time = "" if lateness is None else TIME + ", idle: null" + f", allowed_lateness: {lateness}s" * (lateness > 0)
        program = PROGRAM.format(row_time=TIME * has_row_time, time=time, keep=keep)
        for flags in MODES:
            outputs = simulate(perun, program, messages, flags)
            for name, results in expected(messages, keep, has_row_time, lateness).items():
                found = sorted((o["n"], o.get("row")) for o in outputs[name])
                yield f"{name} {flags} of\n{program}", sorted(results), found


if __name__ == "__main__":
    sys.exit(main(__doc__, check))
