#!/usr/bin/python3
"""Compares alarms on the counts of time windows with a second-by-second model, on generated rules and histories.

    tests/lang/random_counts.py path/to/perun [--count N] [--seed N]

Each history runs on arrival time and on event time, with and without restarts. The other readers of each window must
get the same results as without the alarm, also if the clock of one device is slow.
"""
import random
import sys

from histories import RESTARTS, START_S, main, seconds, simulate

DEVICES, RULES, EVENTS, LATENESS_S = "abc", 10, 70, 6
ITEMS = "id, n: count(), s: sum(v), name: last(id)"
# Each chain leads from the window to the alarm. `|` starts a new stream.
CHAINS = [
    "",
    "|.partition_by(id)",
    "|.partition_by(topic(1))",
    "|.partition_by(name)",
    ".where(n >= 0)|.select(dev: id, n, s)|.partition_by(dev)",
    ".lookup(Device, id)",
    "|.lookup(Device, id: name).emit(*, on: Device.on)|.partition_by(id)",
]


def results(events, length, slide):
    """Returns the (time, values) that an alarm receives from one key. A trailing window has no slide."""
    if slide is None:
        times = [t for t, _ in events]
        arrivals = [(t, [v for u, v in events[: i + 1] if u > t - length]) for i, t in enumerate(times)]
        departures = {t + length for t in times} - set(times)
        gone = [(t, [v for u, v in events if t - length < u <= t]) for t in departures]
        return sorted(arrivals + gone, key=lambda result: result[0])

    def window(end):
        return [v for t, v in events if end - length <= t < end]

    ends = range(0, events[-1][0] + 2 * length + 1, slide)
    return [(end, window(end)) for end in ends if window(end) or window(end - slide)]


def transitions(inputs, test):
    states = [(t, test(values)) for t, values in inputs]
    return [(t, state) for (t, state), (_, before) in zip(states, [(0, False), *states]) if state != before]


def random_rule(rng):
    length, limit = rng.choice([4, 10, 20]), rng.randint(1, 3)
    window, slide = rng.choice(
        [(f"{length}s", length), (f"{length}s, sliding: 2s", 2), (f"{length}s, keep: {length}s", length)]
        + [(f"last: {length}s", None)] * 2
    )
    when, test = rng.choice(
        [
            (f"n >= {limit}", lambda values: len(values) >= limit),
            (f"n < {limit}", lambda values: len(values) < limit),
            (f"s > {4 * limit}", lambda values: sum(values) > 4 * limit),
        ]
    )
    extra = rng.choice(["", ", m: median(v)", ", e: ema(v, 3)", ", i: increase(v)"])
    return f".window({window}).aggregate({ITEMS}{extra})", rng.choice(CHAINS), when, (length, slide), test


def program(rules, time, has_alarms):
    text = f'stream In = E.from(mq, topic: "d/+"{time})\nstream Device = D.from(mq, topic: "device/+"{time})\n'
    for i, (window, chain, when, _, _) in enumerate(rules):
        when += " and Device.on" * chain.endswith("Device, id)")
        first, *rest = (chain + f".alarm(when: {when})" * has_alarms).split("|")
        text += f"stream W{i}_0 = In.partition_by({'topic(1)' if 'topic' in chain else 'id'}){window}{first}\n"
        text += "".join(f"stream W{i}_{k + 1} = W{i}_{k}{part}\n" for k, part in enumerate(rest))
        text += f"stream Other{i} = W{i}_0.emit(*)\n" * bool(rest)
    return text


def check(perun, seed):
    rng = random.Random(seed)
    rules, events, now = [random_rule(rng) for _ in range(RULES)], [], 1
    rules = [(w.replace("(id,", "(id: topic(1),") if "topic" in c else w, c, *rest) for w, c, *rest in rules]
    for _ in range(EVENTS):
        events.append((now, rng.choice(DEVICES), rng.randint(1, 6)))
        now += rng.choice([0, 1, 1, 1, 2, 2, 4, 25])
    rows = [(0, f"device/{d}", {"id": d, "on": True, "ts": START_S - 60}) for d in DEVICES]

    def messages(delay):
        sent = [(t + delay(t, d), f"d/{d}", {"id": d, "v": v, "ts": START_S + t}) for t, d, v in events]
        return rows + sorted(sent, key=lambda message: message[0])

    def add_keys(outputs):
        """The results that `keep` adds repeat `last(id)` if it is the alarm's key."""
        for i, (window, chain, *_) in enumerate(rules):
            for output in outputs.get(f"Other{i}", []) if "keep" in window and "(name)" in chain else ():
                output["name"] = output["id"]
        return outputs

    def others(outputs):
        """The order of the keys within one time is not defined."""
        return {name: sorted(found, key=lambda o: o["id"]) for name, found in outputs.items() if "Other" in name}

    delays = {t: rng.randrange(LATENESS_S) for t, _, _ in events}
    timed = ', time: ts, time_unit: "s", idle: null'
    for time, sent in (
        ("", messages(lambda t, d: 0)),
        (f"{timed}, allowed_lateness: {LATENESS_S}s", messages(lambda t, d: delays[t])),
    ):
        alone = others(add_keys(simulate(perun, program(rules, time, False), sent, [])))
        for flags in RESTARTS:
            outputs = simulate(perun, program(rules, time, True), sent, flags)
            yield f"other readers{time} {flags}", alone, others(outputs)
            for i, (window, chain, when, shape, test) in enumerate(rules):
                found = outputs.get(f"W{i}_{chain.count('|')}", [])
                for d in DEVICES:
                    own = [(t, v) for t, device, v in events if device == d]
                    actual = [(seconds(o["timestamp"]), o["active"]) for o in found if o["key"] == d]
                    what = f"{window}{chain} {when}, key {d}{time} {flags}"
                    yield what, transitions(results(own, *shape), test), actual

    # Device a moves the watermark every second, and device b is always 1.5 s behind it.
    slow = [(t + 2, "d/b", {"id": "b", "v": v, "ts": START_S + t + 0.5}) for t, d, v in events if d == "b"]
    steady = [(t, "d/a", {"id": "a", "v": 1, "ts": START_S + t}) for t in range(now + 3)]
    sent = rows + sorted(steady + slow, key=lambda message: message[0])
    strict = f"{timed}, allowed_lateness: 0s"
    with_alarms, alone = (others(simulate(perun, program(rules, strict, a), sent, [])) for a in (True, False))
    yield "other readers of a slow device", add_keys(alone), with_alarms


if __name__ == "__main__":
    sys.exit(main(__doc__, check))
