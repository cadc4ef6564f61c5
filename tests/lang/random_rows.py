#!/usr/bin/python3
"""Compares lookups in a table whose rows have `time:` with a model, on generated histories.

    tests/lang/random_rows.py path/to/perun [--count N] [--seed N]

Rows arrive in advance, late, repeatedly and as deletions. Events arrive out of order, and some behind the watermark.
Each history runs on event time and on arrival time, with and without restarts.

A second model covers an alarm on rows without a time, whose events wait for the watermark or arrive behind it.
"""
import random
import sys

from histories import RESTARTS, START_S, main, seconds, simulate

KEYS, STEPS, LATENESS_S, WINDOW_S = "abc", 160, 6, 10
PROGRAM = """stream Price = P.from(mq, topic: "price/+", time: ts, time_unit: "s")
stream In = M.from(mq, topic: "meter"{time})
stream Each = In.lookup(Price, id).emit(n, price: Price.n)
stream Again = In.where(n % 2 == 0).lookup(Price, id).emit(n, price: Price.n)
stream Total = In.partition_by(id).window({window}s).aggregate(id).lookup(Price, id).emit(id, price: Price.n)
"""


class Row:
    def __init__(self):
        self.versions = {}  # A deletion is None.
        self.deleted_at = {}  # The arrival time of each deletion.

    def at(self, t, arrival=float("inf")):
        """An event does not see a deletion that arrived after it."""
        start = max((start for start in self.versions if start <= t), default=None)
        if start is not None and self.versions[start] is None and self.deleted_at[start] > arrival:
            return self.at(start - 0.001)
        return self.versions.get(start)

    def write(self, t, value):
        """A row undoes a deletion that is not before it, and then replaces at least the deleted version."""
        newest = max(self.versions, default=t)
        if t < newest and self.versions[newest] is None:
            del self.versions[newest]
            t = max([t, *self.versions])
        self.versions[t] = value

    def delete(self, t, arrival):
        while self.versions and max(self.versions) > t and self.versions[max(self.versions)] is not None:
            del self.versions[max(self.versions)]
        if self.versions and self.versions[max(self.versions)] is not None:
            self.versions[t], self.deleted_at[t] = None, arrival


def random_messages(rng):
    messages, rows = [], []
    for n in range(STEPS):
        now, key, kind = 2 * n, rng.choice(KEYS), rng.random()
        if kind < 0.6:
            messages.append((now, "meter", {"id": key, "n": n, "ts": START_S + now - rng.choice([0, 0, 2, 4, 30])}))
        elif kind < 0.88:
            start = rng.choice([now + rng.choice([-21, -3, 1, 9, 61]), now // WINDOW_S * WINDOW_S + WINDOW_S])
            rows.append((f"price/{key}", {"id": key, "n": n, "ts": START_S + start}))
            messages.append((now, *rows[-1]))
        elif kind < 0.95 and rows:
            messages.append((now, *rng.choice(rows[-3:])))
        else:
            messages.append((now, f"price/{key}", None))
    return messages


def expected(messages, is_event_time):
    """Returns the price of each event by its number, and of each window by its key and end."""
    rows, each, totals = {key: Row() for key in KEYS}, {}, {}
    waiting, windows, newest, watermark = [], set(), -START_S, -START_S

    def advance(to):
        for t, key, n in [event for event in waiting if event[0] <= to]:
            waiting.remove((t, key, n))
            each[n] = rows[key].at(t, arrival=2 * n)
        for key, end in [window for window in windows if window[1] <= to]:
            windows.remove((key, end))
            totals[key, end] = rows[key].at(end - 0.001)

    for now, topic, fields in messages:
        t = fields["ts"] - START_S if fields else None
        if topic == "meter" or not is_event_time:
            newest = max(newest, t if is_event_time else now)
            watermark = newest - LATENESS_S * is_event_time
            advance(watermark)
        if topic == "meter":
            t = t if is_event_time else now
            end = t // WINDOW_S * WINDOW_S + WINDOW_S
            windows |= {(fields["id"], end)} if end > watermark else set()
            waiting.append((t, fields["id"], fields["n"]))
            advance(watermark)
        elif fields:
            rows[topic[-1]].write(t, fields["n"])
        else:
            rows[topic[-1]].delete(newest, now)
    advance(float("inf"))
    return each, totals


ALARM = f"""stream Limit = L.from(mq, topic: "limit/+")
stream Over = M.from(mq, topic: "meter", time: ts, time_unit: "s", allowed_lateness: {LATENESS_S}s)
    .lookup(Limit, id).partition_by(id).alarm(when: v > (Limit.max ?? 5)).select(key, transition)
"""


def random_alarm_messages(rng):
    """The clock of the key `c` is behind the watermark. An event of the key `a` separates the rows in time."""
    messages = [(0, "meter", {"id": "a", "v": 0, "ts": START_S})]
    for now in range(1, STEPS):
        for key in KEYS:
            reading = {"id": key, "v": rng.randrange(10), "ts": START_S + now - 30 * (key == "c")}
            messages += [(now, "meter", reading)] * (key == "a" or rng.random() < 0.3)
        for key in rng.sample(KEYS, rng.choice([0, 0, 1, 2])):
            messages.append(
                (now, f"limit/{key}", {"id": key, "max": rng.randrange(10)} if rng.random() < 0.8 else None)
            )
    return messages


def expected_transitions(messages):
    """The keys `a` and `b` get the transitions of arrival order. For `c`, each event has the row of its arrival."""
    limits, readings, transitions = {}, {}, {key: [] for key in KEYS}
    delayed = []  # The changes of the row of `c` that the watermark has not reached.

    def test(key, limit, t):
        if key in readings and (readings[key] > limit) != len(transitions[key]) % 2:
            transitions[key].append(("raised" if readings[key] > limit else "cleared", None if key == "c" else t))

    for now, topic, fields in [*messages, (STEPS + LATENESS_S, "end", None)]:
        while delayed and delayed[0][0] <= now - LATENESS_S:
            test("c", delayed.pop(0)[1], None)
        key = fields["id"] if fields else topic[-1]
        if topic == "meter":
            readings[key] = fields["v"]
            delayed = [] if key == "c" else delayed
        else:
            limits[key] = fields["max"] if fields else 5
        if key == "c" and topic != "meter":
            delayed.append((now, limits[key]))
        else:
            test(key, limits.get(key, 5), now)
    return transitions


def check(perun, seed):
    messages = random_alarm_messages(random.Random(seed))
    for flags in RESTARTS:
        found = {key: [] for key in KEYS}
        for o in simulate(perun, ALARM, messages, flags)["Over"]:
            found[o["key"]].append((o["transition"], None if o["key"] == "c" else seconds(o["timestamp"])))
        for key, transitions in expected_transitions(messages).items():
            yield f"Over {key} {flags}", transitions, found[key]
    messages = random_messages(random.Random(seed))
    for time in ("", f', time: ts, time_unit: "s", allowed_lateness: {LATENESS_S}s, idle: null'):
        each, totals = expected(messages, bool(time))
        for flags in RESTARTS:
            outputs = simulate(perun, PROGRAM.format(time=time, window=WINDOW_S), messages, flags)
            for name, step in (("Each", 1), ("Again", 2)):
                found = sorted((o["n"], o.get("price")) for o in outputs[name])
                yield f"{name}{time} {flags}", sorted(item for item in each.items() if item[0] % step == 0), found
            found = {(o["id"], seconds(o["timestamp"])): o.get("price") for o in outputs["Total"]}
            yield f"Total{time} {flags}", sorted(totals.items()), sorted(found.items())


if __name__ == "__main__":
    sys.exit(main(__doc__, check))
