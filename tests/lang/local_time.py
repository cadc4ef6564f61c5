#!/usr/bin/env python3
"""Compares time zones with Python's zoneinfo, and time-weighted aggregates with a second-by-second replay.
meters.py covers those aggregates in tumbling and sliding windows.

    tests/lang/local_time.py path/to/perun [--all-zones]
"""
import bisect
import json
import random
import subprocess
import sys
import tempfile
from collections import Counter
from datetime import datetime, timedelta, timezone
from fractions import Fraction
from zoneinfo import ZoneInfo, available_timezones

# Years after 2037 use the recurring rule at the end of a zone file.
CASES = [
    ("Europe/Berlin", 2026),
    ("America/New_York", 2060),
    ("Australia/Lord_Howe", 2044),  # The clock changes by 30 minutes, in the southern hemisphere.
    ("America/Havana", 2026),  # Midnight is skipped and repeated.
    ("Pacific/Apia", 2011),  # December 30 was skipped.
    ("Europe/Dublin", 2040),  # Daylight saving time is negative.
    ("America/Nuuk", 2050),  # The change has a negative time of day.
    ("Asia/Kathmandu", 2026),
]
TICK_S = 900  # All offsets and changes since 1980 are multiples of this.
PATTERN = "%Y %y %m %b %B %d %e %j %a %A %u %w %H %I %p %M %S %f %z %Z %F %T %R %D %G %V %%"
LOCAL_PATTERN = "%a %e %B %Y, %I:%M:%S.%f %p"
# Maps the arguments of a window to a function that names the window of a local time.
WINDOWS = {
    "2h": lambda t: (t.date(), t.hour // 2),
    "1d": lambda t: t.date(),
    "8h, align: 6h": lambda t: ((t - timedelta(hours=6)).date(), (t.hour - 6) % 24 // 8),
    "1d, align: 150m": lambda t: (t - timedelta(minutes=150)).date(),
    "7d, align: 4d": lambda t: t.isocalendar()[:2],
    "months: 1": lambda t: (t.year, t.month),
    "months: 3": lambda t: (t.year, (t.month - 1) // 3),
}


def simulate(streams, events, is_event_time, *options):
    """Runs one stream per entry on events that have their time in `s`. Returns the outputs of each stream."""
    time = ", time: s * 1000, allowed_lateness: 0s, idle: null" if is_event_time else ""
    source = f'stream In = E.from(mq, topic: "t"{time})\n'
    start = datetime.fromtimestamp(events[0]["s"], timezone.utc).isoformat()
    with tempfile.NamedTemporaryFile("w", suffix=".vpl") as program:
        program.write(source + "".join(f"stream S{i} = {text}\n" for i, text in enumerate(streams)))
        program.flush()
        done = subprocess.run(
            [sys.argv[1], "simulate", program.name, "-", "--start", start, *options],
            input="".join(f"@{e['s'] - events[0]['s']}s >t {json.dumps(e)}\n" for e in events),
            capture_output=True,
            text=True,
            timeout=300,
        )
    assert done.returncode == 0, done.stderr
    outputs = [[] for _ in streams]
    for output in map(json.loads, done.stdout.splitlines()):
        output["s"] = int(datetime.fromisoformat(output.pop("timestamp")).timestamp())
        outputs[int(output.pop("event_type")[1:])].append(output)
    return outputs


class LocalClock:
    """Reads a zone's clock at every tick of a year and the surrounding months."""

    def __init__(self, name, year):
        self.zone, self.start = ZoneInfo(name), int(datetime(year, 1, 1, tzinfo=timezone.utc).timestamp())
        self.instants, self.readings, self.changes, previous = [], [], [], None
        for s in range(self.start - 5 * 86400, self.start + 465 * 86400, TICK_S):
            local = datetime.fromtimestamp(s, self.zone).replace(tzinfo=None)
            if previous and (local - previous).total_seconds() != TICK_S and 0 < s - self.start < 366 * 86400:
                self.changes.append(s)
            if not previous or local > self.readings[-1]:  # Only the first occurrence of a local time counts.
                self.instants.append(s)
                self.readings.append(local)
            previous = local

    def boundaries(self, window_of):
        """Returns the instants at which the name of the window changes. Names ascend with the local time."""
        found, i = [], 0
        while (i := bisect.bisect_right(self.readings, window_of(self.readings[i]), i, key=window_of)) < len(
            self.readings
        ):
            found.append(self.instants[i])
        return found

    def repeating_boundaries(self, length, times):
        """Returns the instants near `times` at which the clock shows or skips a multiple of `length` seconds."""

        def local(s):
            return s + datetime.fromtimestamp(s, self.zone).utcoffset().total_seconds()

        ticks = sorted({(s // TICK_S + i) * TICK_S for s in times for i in range(20)})
        return [s for s in ticks if local(s) % length == 0 or local(s) // length > local(s - 1) // length]

    def instant(self, local):
        return self.instants[bisect.bisect_left(self.readings, local)]


def counts(times, boundaries, panes=1):
    ends = Counter(boundaries[bisect.bisect_right(boundaries, s) + i] for s in times for i in range(panes))
    return [{"s": end, "n": n} for end, n in sorted(ends.items())]


def check_zone(name, year):
    clock, rng = LocalClock(name, year), random.Random(name)
    times = [clock.start + rng.randrange(365 * 86400) for _ in range(60)]
    times = sorted(times + [s + i * TICK_S - early for s in clock.changes for i in range(-9, 9) for early in (0, 1)])
    events, calls = [], []
    for s in times:
        local = datetime.fromtimestamp(s, clock.zone)
        # Half an hour later on the clock face, which can be a time that is skipped or repeated.
        written = local.replace(tzinfo=None, minute=local.minute // 15 * 15, second=0) + timedelta(minutes=30)
        events.append({"s": s, "iso": written.isoformat(), "text": written.strftime(LOCAL_PATTERN)})
        calls.append(
            {
                "s": s,
                "r": [local.strftime(PATTERN), local.hour, local.isoweekday(), str(local.date())]
                + [clock.instant(written) * 1000] * 2,
            }
        )
    days, z = clock.boundaries(WINDOWS["1d"]), json.dumps(name)
    expected = {
        f"In.window({args}, zone: {z}).aggregate(n: count())": counts(times, clock.boundaries(window_of))
        for args, window_of in WINDOWS.items()
    }
    for length, panes in ((3600, 1), (900, 4), (2700, 2)):
        args = f"{length * panes}s" + (f", sliding: {length}s" if panes > 1 else "")
        boundaries = clock.repeating_boundaries(length, times)
        expected[f"In.window({args}, zone: {z}).aggregate(n: count())"] = counts(times, boundaries, panes)
    expected[f"timer(1d, zone: {z})"] = [{"s": s} for s in days if times[0] < s <= times[-1]]
    # Most zones skip or repeat one of these times when daylight saving time starts or ends.
    for at in ("00:30", "01:30", "02:30"):
        first = datetime.fromisoformat(f"{year}-01-01T{at}")
        due = sorted({clock.instant(first + timedelta(days=day)) for day in range(-2, 368)})
        expected[f'timer(1d, at: "{at}", zone: {z})'] = [{"s": s} for s in due if times[0] < s <= times[-1]]
    functions = (
        f'In.emit(r: [format_time(now(), "{PATTERN}", {z}), hour(now(), {z}), weekday(now(), {z}), date(now(), {z}),'
        f' to_int(timestamp(iso, {z})), to_int(parse_time(text, "{LOCAL_PATTERN}", {z}))])'
    )
    expected[functions] = calls
    if (name, year) != ("Pacific/Apia", 2011):  # counts() assumes that every pane exists.
        expected[f"In.window(3d, sliding: 1d, zone: {z}).aggregate(n: count())"] = counts(times, days, 3)
    for is_event_time in (False, True):
        yield from zip(expected, expected.values(), simulate(expected, events, is_event_time, "--restart-every", "3"))


def weighted(events, inside, start, end):
    """Computes the result of the window from `start` to `end`, which contains the events `inside`."""
    samples = [e for e in events if "v" in e and (e["s"] < end or e in inside)]
    times = [e["s"] for e in samples]
    if not samples:
        return {"s": end}
    seconds = [Fraction(samples[bisect.bisect_right(times, s) - 1]["v"]) for s in range(max(start, times[0]), end)]
    rises = [b["v"] - a["v"] if b["v"] >= a["v"] else b["v"] for a, b in zip(samples, samples[1:]) if b in inside]
    mean = float(sum(seconds) / len(seconds)) if seconds else samples[-1]["v"]
    return {"s": end, "r": [mean, float(sum(seconds)), 1000 * sum(v > 5 for v in seconds), sum(rises)]}


def count_windows(events, length, slide):
    for i in range(0, len(events) - length + 1, slide):
        yield events[i : i + length], events[max(i - 1, 0)]["s"], events[i + length - 1]["s"]


def sessions(events, gap):
    starts = [i for i, e in enumerate(events) if i == 0 or e["s"] - events[i - 1]["s"] >= gap]
    for first, end in zip(starts, starts[1:] + [len(events)]):
        yield events[first:end], events[first]["s"], events[end - 1]["s"] + gap


WEIGHTED_WINDOWS = {
    ".window(3)": lambda events: count_windows(events, 3, 3),
    ".window(4, sliding: 2)": lambda events: count_windows(events, 4, 2),
    ".window(last: 9s)": lambda events: (
        ([x for x in events if 0 <= e["s"] - x["s"] < 9], e["s"] - 9, e["s"]) for e in events
    ),
    ".window(session: 8s)": lambda events: sessions(events, 8),
    "": lambda events: ((events[: i + 1], 0, e["s"]) for i, e in enumerate(events)),
}


def check_weighted(seed):
    rng, s, events = random.Random(seed), 1772359200, []
    for _ in range(60):
        s, v = s + rng.choice([1, 1, 2, 3, 5, 40]), rng.choice([None, rng.randrange(10), rng.randrange(80) / 8])
        events.append({"s": s, "k": rng.randrange(2)} | ({} if v is None else {"v": v, "high": v > 5}))
    calls = "time_avg(v), integral(v), duration_where(high), increase(v, strict: true)"
    items = f"k, r: if time_avg(v) is null then null else [{calls}]"
    streams = [f"In.partition_by(k){window}.aggregate({items})" for window in WEIGHTED_WINDOWS]
    outputs = simulate(streams, events, seed % 2, "--standby", "--restart-every", "1")
    for (window, windows_of), found in zip(WEIGHTED_WINDOWS.items(), outputs):
        for key in range(2):
            own = [e for e in events if e["k"] == key]
            expected = [weighted(own, *bounds) | {"k": key} for bounds in windows_of(own)]
            yield f"seed {seed}: {window}", expected, [output for output in found if output["k"] == key]


def main():
    names = sorted(available_timezones() - {"localtime", "Factory"}) if "--all-zones" in sys.argv else []
    checks = [check_zone(*case) for case in CASES + [(name, 2026 + 20 * (i % 2)) for i, name in enumerate(names)]]
    passed = failed = 0
    for check in checks + [check_weighted(seed) for seed in range(4)]:
        for title, expected, found in check:
            passed, failed = passed + (expected == found), failed + (expected != found)
            if expected != found:
                first = next(pair for pair in zip(expected + [None], found + [None]) if pair[0] != pair[1])
                print("FAILED %s\n  expected %s\n  got      %s" % (title, *first))
    print(f"{passed} passed, {failed} failed")
    sys.exit(1 if failed else 0)


if __name__ == "__main__":
    main()
