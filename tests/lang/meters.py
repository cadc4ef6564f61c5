#!/usr/bin/env python3
"""Compares counters, held values, early results, long windows, `latest_by` and `delay` with oracles.

    tests/lang/meters.py path/to/perun [--count N] [--seed N]

The histories have gaps, disorder, late events, glitches and unusable values. Each runs with arrival time and with event
time, both without interruption and with a restart after every event. Times are whole seconds. The oracles keep the whole
history and compute every result from scratch.
"""
import argparse
import collections
import functools
import json
import math
import random
import subprocess
import sys
import tempfile
from datetime import datetime
from fractions import Fraction

START_S = 1772359200
LATENESS_S = 4
HOUR_S = 3600
DAY_S = 86400
KEYS = 3

# `known` is the watermark at which an operator takes the event. An event ahead of the watermark waits for it.
Event = collections.namedtuple("Event", "fields time known")


# ---- Histories ----
def generate(rng):
    """Returns messages in arrival order. `s` is the time of the reading, and `at` that of its arrival."""
    at, totals, messages = START_S, [rng.choice([0, 20000, 2**63 - 500]) for _ in range(KEYS)], []
    for number in range(90):
        at, key = at + rng.choice([0, 1, 1, 2, 3, 5, 33]), rng.randrange(KEYS)
        if rng.random() < 0.06:
            totals[key] = rng.choice([0, 0, totals[key] // 3])
        totals[key] += rng.choice([0, 1, 3, 40])
        total = totals[key]
        glitches = [0, -1, -0.5, total - 1, total // 4, total + 2**32, None, "n/a", str(total)]
        message = {
            "id": number,
            "at": at,
            "s": at - rng.choice([0, 0, 0, 0, 1, 3, 6, 14, 45]) * (number > 0),
            "k": key,
            "v": rng.choice([None, "n/a", "2.5", 0, rng.randrange(10), rng.randrange(80) / 8]),
            "on": rng.choice([None, True, False]),
            "n": rng.choice(glitches) if rng.random() < 0.25 else total,
        }
        messages.append({name: value for name, value in message.items() if value is not None})
    return messages


def in_processing_order(messages, is_event_time):
    events, watermark = [], 0
    for message in messages:
        time = message["s" if is_event_time else "at"]
        watermark = max(watermark, time - LATENESS_S * is_event_time)
        events.append(Event(message, time, max(time, watermark)))
    return sorted(events, key=lambda event: event.known)


def number(value):
    try:
        return None if value is None else Fraction(value)
    except ValueError:
        return None


# ---- Counters ----
def growths(readings, max_per_hour=math.inf):
    """Yields the growth of each (time, value), by the rules of the VPL reference."""

    def is_possible(start, end):
        return 0 <= end[1] - start[1] <= max_per_hour * max(Fraction(end[0] - start[0], HOUR_S), 1)

    def is_jump(rise: Fraction, step: Fraction) -> bool:
        fastest = max(speeds, default=0)
        return max_per_hour == math.inf and 0 < 100 * step < rise and rise / seconds > 100 * fastest

    def add(growth, duration):
        is_backlog = 0 < 100 * max(usual) < growth and growth / duration <= 100 * max(speeds)
        usual.append(0 if is_backlog else growth)
        added.append(growth)
        speeds.append(growth / duration)

    def after_return(v):
        """Returns the mark and the old mark after the reading."""
        if old_mark is None or v < old_mark:
            return mark, old_mark
        regrowth = sum(added[level_start:])
        is_glitch = v - mark[1] > 10 * max(regrowth, v - old_mark)
        return (mark[0], min(v, old_mark + regrowth)) if is_glitch else mark, None

    mark = old_mark = jump = previous_time = None
    run, rises, added, usual, speeds, level_start = [], 0, [], [0], [], 0
    for index, (time, v) in enumerate(readings):
        mark, first = mark or (time, v), len(added)
        seconds, previous_time = max(time - (previous_time or time), 1), time
        is_coarse = mark[1] <= 1000 * min(filter(None, added), default=0)
        if is_coarse and run and run[0][1] == 0 and time - run[-1][0] >= 3 * HOUR_S and run[-1][1] < mark[1]:
            add(run[-1][1], max(run[-1][0] - mark[0], 1))
            old_mark, level_start, mark, run, jump = mark[1], first, run[-1], [], None
        if jump is not None and v >= mark[1]:
            base = mark[1] if old_mark is None or old_mark > jump else old_mark
            if jump > mark[1] and v - base > (jump - base) / 2:
                mark, old_mark = after_return(jump)
                add(jump - mark[1], seconds)
                mark, run = mark if jump == mark[1] else (time, jump), []
            jump = None
        largest, level = max(usual), after_return(v)[0][1]
        if is_jump(v - level, largest or Fraction(max(level, 100) if level > 0 else 65534, 100) * (index > 1)):
            jump = v
            yield sum(added[first:])
            continue
        mark, old_mark = after_return(v)
        if not run or not is_possible(run[-1], (time, v)):
            run, rises = [(time, v)], 0
        elif v > run[-1][1]:
            rises += rises < 2 or not is_jump(v - run[-1][1], max(largest, run[-1][1] - run[0][1]))
            run.append((time, v))
        if is_possible(mark, (time, v)):
            growth = v - mark[1]
        elif v < mark[1] <= 10 * min(filter(None, added), default=0):
            growth = v
        elif rises == 3:
            growth = v if run[0][1] <= 10 * (v - run[0][1]) else v - run[0][1]
            old_mark, level_start = mark[1], len(added)
        else:
            yield sum(added[first:])
            continue
        mark, run, jump = mark if v == mark[1] else (time, v), [], None
        add(growth, seconds)
        yield sum(added[first:])


def total_of(growth):
    """Above 2**53, each growth is rounded to a float before the exact sum."""
    return int(sum(growth)) if sum(growth) <= 2**53 else math.fsum(map(float, growth))


def generate_meters(rng):
    """Returns days of readings in time order, with spikes, jumps, corrections, resets and replayed readings."""
    at, totals, messages = START_S, [[rng.choice([0, 20000, 2**63 - 10**7])] for _ in range(KEYS)], []
    for index in range(400):
        at, key = at + rng.choice([1, 300, 300, 900, HOUR_S, 3 * HOUR_S]), rng.randrange(KEYS)
        total = totals[key][-1] + rng.choice([0, 1, 3, 3, 40, 41])
        if rng.random() < 0.08:
            total = rng.choice([0, 0, total // 3, max(total - 90, 0), total + 900, total + 10**5, *totals[key][-9:]])
        totals[key].append(total)
        glitches = [0, -1, total + 500, total + 2**32, total + 10**6, 9000, total // 4, str(total)]
        reading = rng.choice(glitches) if rng.random() < 0.12 else total
        messages.append({"id": index, "at": at, "s": at, "k": key, "n": reading})
    return messages


def counter_rule(window, covers):
    """`covers(events, now)` is the number of a key's last events that are in the window whose result is due `now`."""
    text = f"In.where(n >= 0).partition_by(k){window}.aggregate(k, last: max(id), "
    text += "used: increase(n), limited: increase(n, max_per_hour: 40))"

    def results(messages, found):
        events = [m for m in messages if counter_reading(m) is not None]
        own = [[m for m in events if m["k"] == key] for key in range(KEYS)]
        for field, maximum in ("used", math.inf), ("limited", 40):
            grown = [list(growths([(m["s"], counter_reading(m)) for m in each], maximum)) for each in own]
            for result in found:
                mine = own[result["k"]]
                end = mine.index(messages[result["last"]]) + 1
                yield field, result, total_of(grown[result["k"]][end - covers(mine[:end], result["s"]) : end])

    return text, results


def newer_than(seconds):
    return lambda events, now: sum(event["s"] >= now - seconds for event in events)


def last_session(events, _now):
    gaps = [i for i in range(1, len(events)) if events[i]["s"] - events[i - 1]["s"] >= 2 * HOUR_S + 150]
    return len(events) - max(gaps, default=0)


COUNTER_RULES = dict(
    [
        counter_rule("", lambda events, _: len(events)),
        counter_rule(".window(6h)", newer_than(6 * HOUR_S)),
        counter_rule(".window(6h, sliding: 2h)", newer_than(6 * HOUR_S)),
        counter_rule(".window(last: 6h)", newer_than(6 * HOUR_S - 1)),
        counter_rule(".window(5)", lambda events, _: (len(events) - 1) % 5 + 1),
        counter_rule(".window(session: 7350s)", last_session),
    ]
)


# ---- Held values ----
def place(events, slide):
    """Yields each event of one key, the time from which it applies, and whether it is late."""
    newest = 0
    for event in events:
        boundary = event.known // slide * slide
        is_late = event.time < max(newest, boundary)
        newest = newest if is_late else event.time
        yield event, max(newest, boundary), is_late


def newer_readings(placed, read):
    """Returns the value that each event supplies, or None if it has none or an earlier event had a newer one."""
    values, newest = [], 0
    for event, _, _ in placed:
        values.append(read(event.fields) if event.time >= newest else None)
        newest = newest if values[-1] is None else event.time
    return values


def held_seconds(placed, read, keep, start, end):
    """Returns the value of each second of the window in which one applies."""
    changes, value, expiry = [], None, 0
    for (event, position, _), new in zip(placed, newer_readings(placed, read)):
        value = new if new is not None else None if position > expiry else value
        expiry = max(expiry, event.time + keep)
        changes.append((position, value, expiry))
    seconds = []
    for second in range(start, end):
        _, value, expiry = next((change for change in reversed(changes) if change[0] <= second), (0, None, 0))
        seconds += [value] * (value is not None and second < expiry)
    return seconds


def is_high(fields):
    value = number(fields.get("v"))
    return None if value is None else value > 4


def counter_reading(fields):
    reading = number(fields.get("n"))
    return None if reading is None or reading < 0 else reading


def window_result(placed, keep, start, now):
    """Returns the fields of a result, or None if the window has no input up to `now`."""
    inside = [event for event, position, is_late in placed if position >= start and not is_late]
    values = held_seconds(placed, lambda fields: number(fields.get("v")), keep, start, now)
    flags = held_seconds(placed, lambda fields: fields.get("on"), keep, start, now)
    highs = held_seconds(placed, is_high, keep, start, now)
    usable = [(item, v) for item, v in zip(placed, newer_readings(placed, counter_reading)) if v is not None]
    readings, positions = [(item[0].time, v) for item, v in usable], [item[1] for item, _ in usable]
    grown = [growth for at, growth in zip(positions, growths(readings)) if at >= start]
    if not (inside or values or flags or grown):
        return None
    result = {"n": len(inside)}
    if inside:
        result["ids"] = sum(event.fields["id"] for event in inside)
    if values:
        result |= {"mean": float(sum(values) / len(values)), "area": float(sum(values))}
    if highs:
        result["high"] = 1000 * sum(highs)
    if flags:
        result |= {"ms": 1000 * sum(flags), "duty": sum(flags) / len(flags)}
    limited = [growth for at, growth in zip(positions, growths(readings, 40)) if at >= start]
    if grown or (inside and readings):
        result |= {"used": total_of(grown), "limited": total_of(limited)}
    return result


def held_results(events, length, keep, slide=None, early=None):
    slide, results = slide or length, []
    for key in range(KEYS):
        placed = list(place([event for event in events if event.fields["k"] == key], slide))
        for end in range(START_S - 60, events[-1].known + keep + 2 * length, slide):
            for now in [*range(end - length, end, early or length)[1:], end]:
                known = [item for item in placed if item[0].known < now]
                result = window_result(known, keep, end - length, now)
                is_kept = keep >= length and any(end - e.time <= keep for e, _, is_late in known if not is_late)
                if result or is_kept:
                    results.append({"s": now, "k": key} | (result or {"n": 0}))
    return results


def held_rule(length, keep, slide=None, early=None, more=""):
    args = f"{length}s, keep: {keep}s" + f", sliding: {slide}s" * bool(slide) + f", early: {early}s" * bool(early)
    items = (
        "k, n: count(), ids: sum(id), mean: time_avg(v), area: integral(v), ms: duration_where(on), duty: time_avg(on),"
        f" high: duration_where(v > 4), used: increase(n), limited: increase(n, max_per_hour: 40){more}"
    )
    text = f"In.partition_by(k).window({args}).aggregate({items}).emit(*, extra: null)"
    return text, lambda events: held_results(events, length, keep, slide, early)


# ---- latest_by ----
def latest_results(events, keep):
    ids, results = {}, []

    def report(now):
        values = [value for _, value in ids.values() if value is not None]
        results.append({"s": now, "n": len(ids), "known": len(values), "total": float(sum(values))})
        if values:
            results[-1] |= {"mean": float(sum(values) / len(values)), "lo": min(values), "hi": max(values)}

    def depart(until):
        for key in sorted(ids, key=lambda key: ids[key][0]):
            if ids[key][0] + keep <= until:
                report(ids.pop(key)[0] + keep)

    for event in events:
        depart(event.known)
        key, value = event.fields["id"] % 11, number(event.fields.get("v"))
        newest, old_value = ids.get(key, (0, None))
        if event.time >= newest and event.time + keep > event.known:
            ids[key] = event.time, old_value if value is None else value
            report(event.known)
    depart(float("inf"))
    return results


def latest_rule(keep):
    """`changed` is an ordered operator, so it would drop a result whose time went backwards."""
    items = "n: count(), known: count(v), total: sum(v), mean: avg(v), lo: min(v), hi: max(v)"
    text = f"In.window(latest_by: id % 11, keep: {keep}s).aggregate({items})"
    return f"{text}.emit(*, i: (prev(i) ?? 0) + 1).changed(i).emit(*, i: null)", lambda e: latest_results(e, keep)


# ---- delay ----
def delay_rule(delay):
    def results(events):
        by_arrival = sorted(events, key=lambda event: event.fields["id"])
        rows = [{"s": e.time, "id": e.fields["id"], "due": max(e.time + delay, e.known) * 1000} for e in by_arrival]
        return sorted(rows, key=lambda row: row["due"])

    return f"In.partition_by(k).delay({delay}s).emit(id, due: to_int(now()))", results


RULES = dict(
    [
        held_rule(10, 4),
        held_rule(10, 10),
        held_rule(10, 27, more=", extra: collect(v)"),
        held_rule(20, 7, slide=5),
        held_rule(10, 26, slide=5, more=", extra: median(v)"),
        held_rule(20, 13, early=3),
        held_rule(20, 45, early=5, more=", extra: collect(v)"),
        latest_rule(12),
        latest_rule(DAY_S),
        delay_rule(7),
    ]
)
# The last result of each window must not depend on `early`. The first list needs no order, and the second one does.
FINAL_ITEMS = [
    "k, n: count(), a: first(v), z: last(v), sum: sum(v), m: median(v), all: collect(id)",
    "k, n: count(), e: ema(v, 3), up: increase(n, strict: true)",
    "k, n: count(), a: first(v), hi: max(id)",
]
FINAL_PAIRS = [
    [
        f"In.partition_by(k).window(20s{early}).aggregate({items}, end: window_end()).where(now() == end)"
        for early in pair
    ]
    for items in FINAL_ITEMS
    for pair in [("", ", early: 3s")]
]


# ---- Long windows ----
def generate_long(rng):
    """Returns one key's messages. They fill several leaves of a sorted list, and many checkpoints of an `ema`."""
    at, messages = START_S, []
    for index in range(1500):
        at += 700 if index == 1300 else rng.choice([0, 1])
        noise = [rng.uniform(-50, 50), rng.uniform(0, 1e9), rng.randrange(9), "2.5", "n/a", None]
        value = None if 300 < index < 400 else 0.1 if 700 < index < 900 else rng.choice(noise)
        messages.append({"at": at, "s": at - rng.choice([0, 0, 0, 0, 1, 3, 45]) * (index > 0), "k": 0, "v": value})
    return messages


def floats(events):
    return [float(event.fields["v"]) for event in events if event.fields["v"] not in (None, "n/a")]


def percentiles(events):
    values = sorted(floats(events))

    def percentile(p):
        rank = p * (len(values) - 1) / 100
        low, high, fraction = values[math.floor(rank)], values[math.ceil(rank)], rank % 1
        return (low + high) / 2 if fraction == 0.5 else low + fraction * (high - low)

    return {"n": len(events)} | ({"m": percentile(50), "p": percentile(95)} if values else {})


def averages(events):
    values = floats(events)

    def ema(n):
        return functools.reduce(lambda y, x: y + 2 / (n + 1) * (x - y), values)

    return {"n": len(events)} | ({"fast": ema(2), "slow": ema(9)} if values else {})


def early_percentiles(events):
    for now in range(START_S, events[-1].known + 620, 20):
        start = (now - 1) // 600 * 600
        if inside := [event for event in events if event.time >= start and event.known < now]:
            yield {"s": now} | percentiles(inside)


def sliding_averages(events):
    timely = [event for event, _, is_late in place(events, 5) if not is_late]
    for now in range(START_S, events[-1].known + 205, 5):
        if inside := [event for event in timely if now - 200 <= event.time < now]:
            yield {"s": now} | averages(inside)


def trailing_averages(events):
    timely = [event for event, _, is_late in place(events, START_S) if not is_late]
    for end, event in enumerate(timely, 1):
        yield {"s": event.time} | averages(timely[max(end - 250, 0) : end])


PERCENTILES, AVERAGES = "n: count(), m: median(v), p: percentile(v, 95)", "n: count(), fast: ema(v, 2), slow: ema(v, 9)"
LONG_RULES = {
    f"In.window(10m, early: 20s).aggregate({PERCENTILES})": early_percentiles,
    f"In.window(10m, early: 20s).aggregate({PERCENTILES}, c: collect(k)).emit(*, c: null)": early_percentiles,
    f"In.window(200s, sliding: 5s).aggregate({AVERAGES})": sliding_averages,
    f"In.window(last: 250).aggregate({AVERAGES})": trailing_averages,
}


# ---- Comparison ----
def simulate(binary, streams, messages, is_event_time, flags):
    """Returns the outputs of each stream."""
    time = f", time: s * 1000, allowed_lateness: {LATENESS_S}s, idle: null" if is_event_time else ""
    with tempfile.NamedTemporaryFile("w", suffix=".vpl") as program:
        program.write(f'stream In = E.from(mq, topic: "t"{time})\n')
        program.writelines(f"stream S{i} = {text}\n" for i, text in enumerate(streams))
        program.flush()
        start = datetime.utcfromtimestamp(START_S).isoformat() + "Z"
        done = subprocess.run(
            [binary, "simulate", program.name, "-", "--start", start, *flags],
            input="".join(f"@{m['at'] - START_S}s >t {json.dumps(m)}\n" for m in messages),
            capture_output=True,
            text=True,
            timeout=600,
        )
    assert done.returncode == 0, done.stderr
    outputs = {text: [] for text in streams}
    for output in map(json.loads, done.stdout.splitlines()):
        output["s"] = int(datetime.fromisoformat(output.pop("timestamp")).timestamp())
        outputs[streams[int(output.pop("event_type")[1:])]].append(output)
    return outputs


def by_key(results):
    """The order of simultaneous results of different keys is not compared. An int `used` must stay an int."""
    return [r | {"type": type(r.get("used"))} for r in sorted(results, key=lambda result: result.get("k", 0))]


def check(binary, seed):
    messages, meters = generate(random.Random(seed)), generate_meters(random.Random(seed))
    streams = [*RULES, *(text for pair in FINAL_PAIRS for text in pair)]
    for is_event_time in (False, True):
        title = f"seed {seed}, {'event' if is_event_time else 'arrival'} time"
        found = simulate(binary, streams, messages, is_event_time, [])
        events = in_processing_order(messages, is_event_time)
        for text, oracle in RULES.items():
            yield f"{title}: {text}", by_key(oracle(events)), by_key(found[text])
        for without, with_early in FINAL_PAIRS:
            yield f"{title}: {with_early}", by_key(found[without]), by_key(found[with_early])
        restarted = simulate(binary, streams, messages, is_event_time, ["--standby", "--restart-every", "1"])
        for text in streams:
            yield f"{title}, with restarts: {text}", found[text], restarted[text]
        for flags in [], ["--standby", "--restart-every", "1"]:
            for text, results in simulate(binary, [*COUNTER_RULES], meters, is_event_time, flags).items():
                expected = [result | {field: total} for field, result, total in COUNTER_RULES[text](meters, results)]
                yield f"{title}, {flags}: {text}", by_key(expected), by_key(2 * results)


def check_long(binary, seed):
    messages = generate_long(random.Random(seed))
    for is_event_time in (False, True):
        events = in_processing_order(messages, is_event_time)
        expected = {text: list(oracle(events)) for text, oracle in LONG_RULES.items()}
        for flags in [], ["--standby", "--restart-every", "37"]:
            for text, found in simulate(binary, [*LONG_RULES], messages, is_event_time, flags).items():
                yield f"seed {seed}, event time {is_event_time}, {flags}: {text}", expected[text], found


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("--count", type=int, default=4, help="the number of histories")
    parser.add_argument("--seed", type=int, default=1, help="the seed of the first history")
    arguments = parser.parse_args()
    passed = failed = 0
    for seed in range(arguments.seed, arguments.seed + arguments.count):
        long = check_long(arguments.binary, seed) if (seed - arguments.seed) % 4 == 0 else []
        for title, expected, found in [*check(arguments.binary, seed), *long]:
            is_right = bool(expected) and expected == found
            passed, failed = passed + is_right, failed + (not is_right)
            if not is_right:
                pairs = zip(expected + [None], found + [None])
                first = next((pair for pair in pairs if pair[0] != pair[1]), ("results", "none"))
                print("FAILED %s\n  expected %s\n  got      %s" % (title, *first))
    print(f"{passed} passed, {failed} failed")
    sys.exit(1 if failed else 0)


if __name__ == "__main__":
    main()
