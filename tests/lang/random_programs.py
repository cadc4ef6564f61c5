#!/usr/bin/python3
"""Compares `perun simulate` with reference.py on random programs and events.

    tests/lang/random_programs.py path/to/perun [--count N] [--seed S] [--events N] [--only window,join,...]

The outputs must match byte for byte, both in a normal run and when a standby takes over after every event. If they
differ, the script minimizes the list of events and prints the failing case.
"""
import argparse
import multiprocessing
import pathlib
import random
import re
import subprocess
import sys
import tempfile

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parent))
import reference  # noqa: E402

TIMEOUT_S = 600  # Timeout per program. It only guards against hangs, so it allows for a busy machine.
TYPES = ["A", "B", "C"]
# The compiler refuses to read a field that an upstream operator has dropped, so a stream with readers keeps these.
FIELDS, LAST_FIELDS = "k, s, v, w, ts", "k: last(k), s: last(s), v: last(v), w: last(w), ts: last(ts)"
DERIVED_STREAMS = {  # Derived streams that deliver an input a second time, either immediately or after a delay.
    "High": "A.where(w > 50)",
    "Low": "A.where(w < 70)",
    "Named": "B.where(k is not null).emit(k, s, v, w, ts, n: 1)",
    "Sums": "A.window(2).aggregate(k: last(k), s: last(s), v: last(v), w: avg(w), ts: last(ts))",
    "Held": "B.debounce(2s)",
    "EachA": "A.partition_by(k).window(5s).aggregate(k, s: last(s), v: last(v), w: avg(w), ts: last(ts))",
    "EachB": "B.partition_by(k).window(5s).aggregate(k, s: first(s), v: first(v), w: sum(w)).where(w > 10)",
}


class Generator:
    """Generates one program and its events deterministically from a seed."""

    def __init__(self, seed, only):
        self.random = random.Random(seed)
        self.only = only
        self.has_sources = False
        self.reads_window = False  # The current stream may read the events of a window.
        self.is_rollup = False  # It may read the results of a time window, whose boundaries it must not straddle.
        self.lateness_ms = None
        self.delay_ms_max = 15000
        self.omits_idle = False  # No operator may wait for a time, and a silence releases the waiting events.

    def pick(self, *choices):
        return self.random.choice(choices)

    def maybe(self, text, chance=0.5):
        return text if self.random.random() < chance else ""

    def condition(self):
        return self.pick(
            "v > %d" % self.random.randrange(8),
            "k == %d" % self.random.randrange(3),
            "v is not null",
            's != "x"',
            "(v ?? 0) %% 2 == %d" % self.pick(0, 1),
            "not (v > 3 %s k != 1)" % self.pick("and", "or"),
            "v != %s" % self.pick("k", "1", '"a"', '"1"', "true"),
            "not (v in [%s])" % self.pick("1, 10", '"a", "10"', "k, w"),
            "(if v > 3 then w > 30 else k == 1)",
        )

    # ---- Aggregates ----
    def top(self, rank):
        """Returns a `top` call. A size of 200 makes the engine buffer all values instead of keeping a short list."""
        return "top(%d, %s%s)" % (self.pick(1, 2, 3, 4, 5, 200), rank, self.pick("", ", s", ", w", ", v"))

    def aggregate(self, has_window, fields=()):
        x = self.pick(
            "v",
            "w",
            "s",
            "v + w",
            "v * 0.1",
            "event_time()",
            "event_time() - timestamp(ts)",
            "v ?? (event_time() - timestamp(ts))",
        )
        calls = [
            "count()",
            "count(%s)" % x,
            "sum(%s)" % x,
            "avg(%s)" % x,
            "min(%s)" % x,
            "max(%s)" % x,
            "first(%s)" % x,
            "last(%s)" % x,
            "stddev(w)",
            "variance(%s)" % x,
            "ema(w, %d)" % self.pick(1, 3, 12),
            "max(w) - min(w)",
            "[window_start(), window_end()]",
            "round(avg(w) * 10) / 10",
        ]
        calls += ["count_distinct(%s)" % x, self.top(x), self.top("v"), *fields]
        if has_window:
            calls += [
                "median(%s)" % x,
                "percentile(w, %d)" % self.pick(0, 33, 90, 100),
                "collect(%s)" % x,
            ]
        items = ["r%d: %s" % (i, self.random.choice(calls)) for i in range(self.random.randrange(1, 5))]
        return ".aggregate(%s%s)" % (", ".join(items), self.maybe(", " + LAST_FIELDS, 0.4))

    def window(self):
        n, d = self.random.randrange(1, 6), self.pick(1, 10, 30, *[2, 5] * (not self.is_rollup))
        return self.pick(
            ".window(%d)" % n,
            ".window(%d, sliding: %d)" % (n, self.random.randrange(1, 7)),
            ".window(%ds)" % d,
            ".window(%ds, sliding: %ds)" % (d * self.random.randrange(1, 7), d),
            ".window(session: %ds)" % d,
            ".window(while: %s)" % self.pick("s", "k"),
            '.window(%ds, align: "first")' % d,
            ".window(%ds, align: %dms)" % (d, 0 if self.is_rollup else self.random.randrange(2000)),
            ".window(%ds, keep: %ds)" % (d, d * self.random.randrange(1, 4)),
        )

    def windowed(self, has_key=False):
        if self.random.random() < 0.15 and not self.reads_window:
            return self.aggregate(False)
        if self.random.random() < 0.2:
            size = self.pick("1", "2", "7", "1ms", "1s", "5s", "1m")
            return ".window(last: %s)" % size + self.aggregate(True, ["w", "w - avg(w)", "v ?? last(s)"])
        if self.random.random() < 0.2:
            window = self.window()
            return window if "keep" not in window else ".window(30s)"
        return (
            self.window()
            + self.maybe(".partition_by(%s)" % self.pick("k", "s"), 0.15)
            + self.aggregate(True)
            + self.maybe(".having(r0 is not null)", 0.2)
        )

    def chain(self):
        text = self.maybe(".where(%s)" % self.condition(), 0.3) + self.maybe(
            ".partition_by(%s)" % self.pick("k", "s", "[k, s]", "v"), 0.5
        )
        return text + self.pick(
            self.windowed(),
            self.windowed(),
            ".distinct(%s)" % self.pick("", "k", "v"),
            ".limit(%d)" % self.random.randrange(1, 9),
            ".first()",
        )

    def sources(self):
        """Gives half of the programs MQTT sources for A and B. Most of those programs use event time."""
        if self.random.random() < 0.5:
            return []
        self.has_sources = True
        self.lateness_ms = self.pick(None, None, 0, 1000, 10000)
        self.omits_idle = bool(self.lateness_ms) and "recall" in self.only and self.random.random() < 0.3
        time = "" if self.lateness_ms is None else ", time: ts, allowed_lateness: %dms" % self.lateness_ms
        time += ", idle: null" * (time != "" and not self.omits_idle)
        # Each source gets a reader, because a source that feeds only lookup tables does not move the watermark.
        return ['connector Mq = mqtt(host: "h")'] + [
            'stream From%s = %s.from(Mq, topic: "t"%s).where(w < 0)' % (t, t, time) for t in TYPES[:2]
        ]

    def program(self):
        streams, readable = self.sources(), []
        for i in range(self.random.randrange(1, 4)):
            kind = "recall" if self.omits_idle else self.random.choice(self.only)
            # The reference does not decide which events are late for a join or sequence. late_events.vpl covers that.
            if kind not in ("window", "recall", "lookup") and self.lateness_ms is not None:
                self.delay_ms_max = self.lateness_ms
            source = self.pick(*TYPES[:2] * 2, "High" if self.omits_idle else "EachA", *readable)
            self.reads_window = source[0] == "S" and any(".window" in s and ".aggregate" not in s for s in streams)
            self.is_rollup = source not in TYPES
            source += ".partition_by()" * self.is_rollup
            text = getattr(self, "make_" + kind)(source)
            if kind != "join" and ".partition_by" not in text.split(".window")[0]:  # The keys share the window.
                text = re.sub(r"(?=\.window\([^)]*\)\.partition_by)", ".partition_by()", text)
            streams.append("stream S%d = %s" % (i, text))
            last_built = re.split(r"\.(?:select|emit|aggregate)(?=\()", text)[1:][-1:]
            if all(FIELDS in items or LAST_FIELDS in items for items in last_built) and not re.search(
                r"align: [1-9]", text
            ):
                readable.append("S%d" % i)
        # Declare each derived stream at a random position, before or after its readers.
        for name, definition in DERIVED_STREAMS.items():
            if re.search(r"\b%s\b" % name, "\n".join(streams)):
                streams.insert(self.random.randrange(len(streams) + 1), "stream %s = %s" % (name, definition))
        return "\n".join(streams) + "\n"

    def make_window(self, source):
        return source + self.chain()

    # ---- Change detection ----
    def previous(self):
        if self.random.random() < 0.3:
            return "latest(%s)" % self.pick("v", "k", "v * 2")
        return "prev(%s%s)" % (
            self.pick("v", "w", "w * 2", "k", "s"),
            self.maybe(", %d" % self.random.randrange(1, 4), 0.3),
        )

    def make_recall(self, source):
        d = self.pick("1s", "3s", "10s")
        steps = [
            ".select(%s, d: w - prev(w))" % FIELDS,
            ".select(%s, n: (prev(n) ?? 0) + 1)" % FIELDS,
            ".select(%s, total: (prev(total) ?? 0) + v)" % FIELDS,
            ".where(w > (%s ?? 0))" % self.previous(),
            ".emit(%s, d: v - %s, p: %s)" % (FIELDS, self.previous(), self.previous()),
            ".emit(%s, p: %s, q: %s)" % (FIELDS, self.previous(), self.previous()),
            ".changed(%s)" % self.pick("", "v", "k, s", "v > 3"),
            ".changed(%s)" % self.pick("w, by: 5", "w, by: 0.5", "v, by: 0.1", "v, by: 1.3"),
        ]
        whole_event = ".select(v, k).changed(%s)" % self.pick("", "by: 2")
        if not self.omits_idle:
            steps += [".changed(s, every: %s)" % d, ".debounce(%s)" % d, ".throttle(%s)" % d]
        return (
            source
            + "".join(
                self.maybe(".partition_by(%s)" % self.pick("k", "s", ""), 0.4) + self.random.choice(steps)
                for _ in range(self.random.randrange(1, 4))
            )
            + (self.maybe(self.windowed(), 0 if self.omits_idle else 0.3) or self.maybe(whole_event, 0.2))
        )

    # ---- Joins and lookups ----
    def make_join(self, _):
        sides = self.random.sample(self.pick(TYPES, TYPES, ["EachA", "EachB", "C"]), self.pick(2, 2, 3))
        names = ["l%d" % i if self.random.random() < 0.3 else side for i, side in enumerate(sides)]
        keys = self.random.sample(["k", "s", "v"], self.pick(1, 1, 2, 0))
        conditions = ["%s.%s == %s.%s" % (names[0], key, name, key) for key in keys for name in names[1:]] + [
            "%s.w < %s.w" % tuple(names[:2])
        ] * self.pick(0, 0, 1)
        self.random.shuffle(conditions)
        sides = [
            self.maybe("stream %s = " % name, name != side) + self.maybe("all ", 0.3) + side
            for name, side in zip(names, sides)
        ]
        text = "join(%s%s)" % (", ".join(sides), self.maybe("?", 0.4 if len(sides) == 2 else 0))
        text += ".on(%s)" % " and ".join(conditions) if conditions else ""
        window = self.maybe(".window(%ds)" % self.pick(1, 5, 20))
        window = window or ".window(1m)" * (self.has_sources and any(side.split()[-1] in TYPES for side in sides))
        text += window
        part = self.random.choice(names)
        return text + self.pick(
            "",
            self.maybe(".where(v is not null)") + ".emit(k, w, v: %s.v, t: %s.timestamp)" % (part, part),
            ".emit(k, s, w, d: %s.w - %s.w)" % tuple(names[:2]),
            ".select(a: %s, k)" % part,
            '.where(%s.s == "x")' % part,
            ".partition_by().debounce(3s).emit(w: %s.w, s)" % part,
            ".partition_by(k)" + self.aggregate(False) if not window else "",
        )

    def make_lookup(self, source):
        table = self.random.choice(TYPES)
        key = self.pick("k", "k: k", "s: s", "k: k, s: s", "v: w")
        steps = [".where(%s is not null)" % table, ".where(%s.w > w)" % table, ".debounce(2s)"]
        result = ".emit(k, w, v: %s.v, all: %s, n: %s is null)" % (table, table, table)
        return (
            source
            + ".lookup(%s, %s)" % (table, key)
            + "".join(self.random.choice(steps) for _ in range(self.random.randrange(3)))
            + self.pick("", result, ".window(3)" + result, ".partition_by(%s.k)" % table + self.windowed())
        )

    # ---- Sequences ----
    def step_source(self):
        return self.pick("A", "B", "C", self.pick(*DERIVED_STREAMS))

    def step(self, name, before, can_loop):
        condition = self.pick(
            "",
            " where w > 20",
            " where k == %s.k" % before if before else "",
            " where w > %s.w" % before if before else "",
        )
        return self.maybe("all ", 0.25 if can_loop else 0) + self.step_source() + condition + " as " + name

    def make_match(self, source):
        names = ["a", "b", "c", "d"][: self.random.randrange(2, 4)]
        steps = [self.step(name, names[i - 1] if i else None, i > 0) for i, name in enumerate(names)]
        text = (
            " -> ".join(steps)
            + self.maybe(" .not(%s where w < %d)" % (self.step_source(), self.pick(30, 60)), 0.3)
            + " .within(%ds)" % self.pick(2, 10, 60)
        )
        text += self.maybe(".partition_by(%s)" % self.pick("k", "s"), 0.3)
        return text + self.pick(
            "", ".emit(%s)" % ", ".join("%s: %s.w" % (name, name) for name in names), ".emit(k: a.k, w, t: b.timestamp)"
        )

    def loop_value(self, name):
        aggregate = self.pick("count", "sum", "avg", "min", "max", "first", "last", "stddev", "variance", "collect")
        call = "%s(%s)" % (aggregate, self.pick("@.w", "@.v", "@.s", "@.w * 2 + @.k"))
        return self.pick(call, call, call, "len(@)", "@[0].w", "@[1].s", "@[-2].w", "@[len(@) - 1].w", "@").replace(
            "@", name
        )

    def correlation(self, earlier, loops, key):
        """Returns conditions on earlier steps. Most of them include the equality `key`, in which @ is a step."""
        conditions = [self.maybe("w > 20", 0.3)]
        if earlier:
            other = self.pick("w > @.w + 10", "@.w * 0.5 >= w", "w - 5 < @.w", "s != @.s", "v == @.k", "w - @.w > 0")
            conditions += [
                self.maybe(text, chance).replace("@", self.pick(*earlier))
                for text, chance in ((key, 0.8), (other, 0.3))
            ]
        if loops:
            own = self.pick("w < (@.w ?? 70)", "len(@) < 3", "sum(@.w) < 120", "w > (avg(@.w) ?? 0)", "w > @[0].w")
            conditions.append(self.maybe(own.replace("@", self.pick(*loops)), 0.3))
        return self.maybe(" where ", any(conditions)) + " and ".join(filter(None, conditions))

    def negation(self, sources: list[str], correlation: str) -> str:
        """A negation of a step's source must let some events pass, or the sequence could never match."""
        source = self.pick(*TYPES)
        return source + correlation + (" and w < 50" if correlation else " where w < 50") * (source in sources)

    def make_pattern(self, _source):
        """Generates a sequence with inferred keys, counted steps, aggregates over loops, `.strict()` and `.once()`."""
        names, loops, steps = "abcd"[: self.pick(1, 2, 2, 3, 3, 4)], [], []
        sources = self.pick(["A"], ["A", "B"], TYPES, ["A", "High", "Low"])
        key = self.pick("", "k == @.k", "@.s == s", "k == @.k and s == @.s", "k % 2 == @.k % 2")
        for i, name in enumerate(names):
            counts = (
                ["{2}", "{1,3}", "{2,}"] + ["", "", "", "", "+", "+"] * (len(names) > 1) + ["*", "?", "{0,2}"] * (i > 0)
            )
            count = self.pick(*counts)
            loops += [name] * (count not in ("", "?"))
            condition = self.correlation(names[: i + (name in loops)], loops, key)
            steps.append("%s%s%s as %s" % (self.pick(*sources), count, condition, name))
            if i + 1 < len(names) and self.random.random() < 0.15:
                steps.append("not " + self.negation(sources, self.correlation(names[: i + 1], loops, key)))
        negation = self.negation(sources, self.correlation(names, [], key))
        text = " -> ".join(steps) + self.maybe(self.pick(" .not(%s)", " -> not %s") % negation, 0.25 * (len(names) > 1))
        modifiers = self.maybe(".strict()", 0.25) + self.maybe(".once()", 0.25)
        partition = self.maybe(".partition_by(%s)" % self.pick("s", ""), 1 if modifiers and "==" in text else 0.4)
        text += " .within(%ds)" % self.pick(10, 30, 90) + partition + modifiers
        if loops:
            text += self.maybe(".where(sum(%s.w) > 40)" % self.pick(*loops), 0.2) + self.maybe(".debounce(1s)", 0.1)
        values = [name + ".w" for name in names] + [self.loop_value(name) for name in loops * 2]
        return text + self.maybe(".emit(%s)" % ", ".join("r%d: %s" % item for item in enumerate(values)), 0.85)

    def make_absence(self, _source):
        condition = self.pick("", " where k == a.k", " where w > a.w")
        return "%s as a .not(%s%s).within(%ds)%s%s" % (
            self.step_source(),
            self.step_source(),
            condition,
            self.pick(1, 5, 30),
            self.maybe(".partition_by(%s)" % self.pick("k", "s"), 0.4),
            self.pick("", ".emit(k: a.k, w: a.w)"),
        )

    # ---- Events ----
    def value(self):
        return self.pick(
            str(self.random.randrange(-3, 12)),
            "%.1f" % (self.random.random() * 10),
            "%d.0" % self.random.randrange(5),
            "null",
            '"%s"' % self.pick("a", "b", "long text that needs room", "1", "4.5", "10", "007"),
            "1e%d" % self.random.randrange(-9, 20),
            "true",
        )

    def events(self, count):
        lines, now = [], 0
        for _ in range(count):
            now += self.pick(0, 0, 1, 300, 1000, 1000, 2500, self.random.randrange(20000))
            fields = ['"event_type":"%s"' % self.random.choice(TYPES)]
            if self.random.random() < 0.9:
                fields.append('"k":%s' % self.pick("0", "1", "2", "1.0", "null"))
            if self.random.random() < 0.9:
                fields.append('"v":%s' % self.value())
            fields.append(
                '"w":%s' % self.pick("%.2f" % (self.random.random() * 100), str(self.random.randrange(100)), "0.1")
            )
            if self.random.random() < 0.9:
                fields.append('"s":"%s"' % self.pick("x", "y", "a longer word"))
            delay = min(self.delay_ms_max, self.pick(0, 0, 0, 500, 1500, self.random.randrange(15000)))
            fields.append('"ts":%d' % (20000 + max(0, now - delay)))
            lines.append("@%dms %s{%s}" % (now, self.maybe(">t ") if self.has_sources else "", ",".join(fields)))
        return lines


def expected(program, events, end):
    return "".join(line + "\n" for line in reference.simulate(program, "\n".join(events) + "\n", end=end).lines)


def run(perun, program, events, end, extra_flags=()):
    with tempfile.NamedTemporaryFile("w", suffix=".vpl") as file:
        file.write(program)
        file.flush()
        process = subprocess.run(
            [perun, "simulate", file.name, "-", "--end", end, *extra_flags],
            text=True,
            timeout=TIMEOUT_S,
            input="\n".join(events) + "\n",
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
        )
    return process.stdout if process.returncode == 0 else "exit code %d\n%s" % (process.returncode, process.stderr)


def differs(perun, program, events, end):
    expected_output = expected(program, events, end)
    for extra_flags in ((), ("--standby", "--restart-every", "1")):
        actual_output = run(perun, program, events, end, extra_flags)
        if actual_output != expected_output:
            return expected_output, actual_output, extra_flags
    return None


def shrink(perun, program, events, end):
    """Minimizes a failing input by removing ever smaller groups of events while the outputs still differ."""
    size = len(events) // 2
    while size > 0:
        at = 0
        while at < len(events):
            candidate = events[:at] + events[at + size :]
            if candidate and differs(perun, program, candidate, end):
                events = candidate
            else:
                at += size
        size //= 2
    return events


def check(job):
    perun, seed, count, only = job
    generator = Generator(seed, only)
    program, events, end = (
        generator.program(),
        generator.events(count),
        generator.pick("run-out", "run-out", "flush", "drop"),
    )
    if differs(perun, program, events, end) is None:
        return None
    events = shrink(perun, program, events, end)
    expected_output, actual_output, extra_flags = differs(perun, program, events, end)
    return "seed %d --end %s %s\n%s\n%s\n  expected\n%s  got\n%s" % (
        seed,
        end,
        " ".join(extra_flags),
        program,
        "\n".join(events),
        expected_output,
        actual_output,
    )


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("perun")
    parser.add_argument("--count", type=int, default=200, help="number of programs")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--events", type=int, default=40, help="number of events per program")
    parser.add_argument(
        "--only", default=",".join(sorted(name[5:] for name in dir(Generator) if name.startswith("make_")))
    )
    options = parser.parse_args()
    jobs = [(options.perun, options.seed + i, options.events, options.only.split(",")) for i in range(options.count)]
    failures = []
    with multiprocessing.Pool() as pool:
        for failure in pool.imap_unordered(check, jobs):
            if failure is not None:
                failures.append(failure)
                print("FAILED " + failure, flush=True)
            if len(failures) == 5:
                break
    print("%d passed, %d failed" % (len(jobs) - len(failures), len(failures)))
    sys.exit(1 if failures else 0)


if __name__ == "__main__":
    main()
