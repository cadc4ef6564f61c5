"""The kinds of rules. Each has a VPL program and an independent implementation of it.

An input has a key `k`, a kind `v` and a serial number `n`, which is also its event time in milliseconds. An event
with a negative `v` is a marker. It changes no state, and every rule reports it."""
import collections
import json
import math
import re

from tests.operations.alarms import ABSENCE, DELAYED, HIGH, LEVELS, LOW, Alarm, RowAlarm
from tests.operations.connectors import SINKS, SOURCES, input_filter, input_topic

LATENESS_MS, RETAINED, RELAYED = 20, -1, 3

# Text in «» occurs only in odd revisions. It changes the layout of the state, but must not change any result.
# $ stands for the prefix of the streams of the current generation.
SUM = ".aggregate(k, «x: max(v), y: median(n), z: collect(v), »r: sum(n))"
TOTAL = {"Total": "In.partition_by(k).aggregate(k, «x: stddev(v), »r: [count(), sum(n + 0 * generation)])"}
# Each revision has another `brief`. It is at least a burst, and shorter than the pause between two bursts.
BURST_MS, PERIOD_MS = 300, 1200
# This stream fills a table, so it has no sinks. The operators of a sink can replace its fields.
UNIQUE = (
    f"A.where(n % {PERIOD_MS} < {BURST_MS}).partition_by(k).distinct(v, keep: brief)"
    f".emit(k, r: n, period: div(n, {PERIOD_MS}))"
)
OPERATORS = {
    **TOTAL,
    "Tumbling": "A.partition_by(k).window(500ms)" + SUM,
    "Sliding": "A.partition_by(k).window(600ms, sliding: 300ms)" + SUM,
    "Session": "A.partition_by(k).window(session: 300ms)" + SUM,
    "Counted": "In.partition_by(k).window(8).aggregate(k, «x: median(v), »r: [count_distinct(v), median(n)])",
    "Recent": "B.partition_by(k).window(4, sliding: 2).aggregate(k, «x: collect(v), »r: collect(n))",
    "Run": "B.partition_by(k).window(while: n % 2)" + SUM,
    "Previous": "B.partition_by(k).emit(k, «x: prev(v), y: prev(n, 4), »z: prev(k, 4), r: prev(n, 2) ?? 0)",
    "Distinct": "B«.select(k, n)».partition_by(k).distinct(n % 100).emit(k, r: n)",
    "Limited": "B«.where(n > 0)».partition_by(k).limit(2).emit(k, r: n)",
    "Changed": "B.partition_by(k).changed(n % 2«, by: 1»).emit(k, r: n)",
    "Debounced": "A.partition_by(k).debounce(300ms).emit(k, r: n« + v»)",
    "Throttled": "A«.select(*, x: 1)».partition_by(k).throttle(400ms).emit(k, r: n)",
    "Delayed": "A«.select(*, x: 1)».partition_by(k).delay(250ms).emit(k, r: n)",
    "Held": "A.partition_by(k).window(500ms, keep: 400ms)"
    ".aggregate(k, «x: increase(n), »r: [to_int(window_end()), to_int(duration_where(n >= 0))])",
    "Latest": "B.partition_by(k).window(latest_by: n % 3, keep: 300ms)"
    ".aggregate(k, «x: max(n), »r: [to_int(now()), sum(n)])",
    "Joined": "join(A, B).on(A.k == B.k).window(400ms).emit(k: A.k, r: [A.n« + A.v», B.n« * B.v»])",
    "Found": "B.lookup(A, k).emit(k, r: (A.n« + A.v») ?? 0)",
    "Fresh": "$Unique.emit(k, r)",
    "Expiring": f"B.lookup($Unique, k, period: div(n, {PERIOD_MS}), keep: 500ms).emit(k, r: [n, $Unique.r ?? 0])",
    "Followed": "A as a -> B as b .partition_by(k).within(400ms).emit(k: a.k, r: [a.n« + a.v», b.n])",
    "Absent": "A as a .not(B).partition_by(k).within(400ms)«.where(a.v == 0)».emit(k: a.k, r: a.n)",
}
MARKED_BY_EDITS = {"Tumbling", "Sliding", "Held", "Session", "Latest"}  # These operators get an advisory mark.
FILTER = {"Passed": "In.where(v % 4 != 2« and n > 0»).emit(k, r: [n, v])"}
UNNEST = {"Part": "In.select(k, n, «v, »parts: range(v % 4)).unnest(parts).emit(k, r: [n, value])"}
TABLE = {**TOTAL, "Row": "In.lookup(Rows, k).emit(k, r: [n« + 0 * v», Rows.x ?? 0])"}
# The windows depend on the arrival times, but each input is in exactly one of them.
ARRIVAL = {**TOTAL, "Held": "In.partition_by(k).window(200ms).aggregate(k, «x: max(v), »all: collect(n))"}
ARRIVAL["Held"] += ".unnest(all).emit(k, r: value)"

# An input's number selects these values. The delays are in milliseconds.
LOADS, LIMITS, DELAYS = [1, None, 1, 0, None, 1, None], [1, 5, 9, None, 5], [42, 70, None]
DELAY_MIN_MS = DELAYS[0]


def pick(values, n):
    return values[n % len(values)]


def picked(values):
    """Returns pick() as VPL."""
    return f"{json.dumps(values)}[n % {len(values)}]"


def alarm(arguments, source="In", fields="n, level"):
    levels = f"{source}.select(*, «x: v, »level: {json.dumps(LEVELS)}[v], load: {picked(LOADS)})"
    lookup = ".lookup(Limit, k)" * ("Limit." in arguments)
    return f"{levels}{lookup}.partition_by(k).alarm({arguments}).emit(k, r: [transition, {fields}])"


# The odd revisions have other thresholds, but no level is between the two values.
HYSTERESIS = f"when: level >= {HIGH}« - 1», clear: level <= {LOW}« + 1»"
ON_ROW, READINGS = "when: level >= Limit.high« - 0.5» and load > 0", "In.where(n % 4 != 0)"
ALARMS = {
    **TOTAL,
    "High": alarm(HYSTERESIS),
    DELAYED: alarm(f"{HYSTERESIS}, for: 400ms, clear_for: 400ms"),
    ABSENCE: alarm("absent: 1200ms«, repeat: 1d»"),
    "Over": alarm(ON_ROW, READINGS, "n, level, Limit.n"),
}
EVENT_ALARMS = {
    **TOTAL,
    "High": alarm(HYSTERESIS),
    "Lasting": alarm(f"{HYSTERESIS}, for: {picked(DELAYS)} * 1ms, clear_for: 50ms"),
    ABSENCE: alarm("absent: 120ms«, repeat: 365d»"),
    "Over": ALARMS["Over"],
    "StaysOver": alarm(f"{ON_ROW}, for: 46ms, clear_for: Limit.delay * 1ms", READINGS),
}
LIMIT = f"In.where(n % 4 == 0).select(k, n, high: {picked(LIMITS)}, delay: {picked(DELAYS)})"


def is_on_side_topic(n):
    """True if a group that may share publishes this input on the topic that only its wide rules read."""
    return n % 163 >= 143


def incomplete(result):
    """Stands for a result with the mark `_incomplete`."""
    return {"incomplete": result}


class Model:
    """Computes the results of one key from its history of inputs."""

    def __init__(self, key, oracle):
        self.key, self.oracle = key, oracle

    def emit(self, stream, result):
        self.oracle.expect(stream, self.key, result)

    def add(self, n, v):
        if v == 2:
            self.emit("Revision", n)
        if v == RELAYED and not is_on_side_topic(n):
            self.emit("Relayed", n)

    def restore(self, replaced, gap_end):
        """Called on the model of a checkpoint, which replaces another model. The gap ends at the input `gap_end`,
        which is None if the inputs are repeated."""


class FilterModel(Model):
    def add(self, n, v):
        super().add(n, v)
        if v % 4 != 2:
            self.emit("Passed", [n, v])


class UnnestModel(Model):
    def add(self, n, v):
        super().add(n, v)
        for part in range(v % 4):
            self.emit("Part", [n, part])


class TotalModel(Model):
    def __init__(self, key, oracle):
        super().__init__(key, oracle)
        self.count = self.total = 0

    def add(self, n, v):
        super().add(n, v)
        self.count += 1
        self.total += n
        self.emit("Total", [self.count, self.total])

    def next_generation(self):
        """Returns a model with the state that survives a resetting edit."""
        model = type(self)(self.key, self.oracle)
        model.count = self.count
        return model


class TableModel(TotalModel):
    def add(self, n, v):
        super().add(n, v)
        self.emit("Row", [n, self.oracle.rows.get(self.key, 0)])


class ArrivalModel(TotalModel):
    def add(self, n, v):
        super().add(n, v)
        self.emit("Held", n)


Row = collections.namedtuple("Row", "n high delay", defaults=[None] * 3)


class AlarmsModel(TotalModel):
    def __init__(self, key, oracle):
        super().__init__(key, oracle)
        forms = {"High": Alarm, "Lasting": Alarm, "Over": RowAlarm, "StaysOver": RowAlarm}
        self.alarms = {stream: form(stream, key, oracle) for stream, form in forms.items()}
        self.row = Row()

    def next_generation(self):
        model = super().next_generation()
        model.row = self.row
        return model

    def add(self, n, v):
        super().add(n, v)
        self.alarms["High"].test_level(n, LEVELS[v], (0, 0))
        if n % 4 == 0:
            self.row = Row(n, pick(LIMITS, n), pick(DELAYS, n))
        else:
            self.alarms["Over"].hold(n, LEVELS[v], pick(LOADS, n))
        self.alarms["Over"].test_row(n, self.row, (0, 0), is_reading=n % 4 != 0)

    def restore(self, replaced, gap_end):
        for stream, restored in self.alarms.items():
            if restored.is_active and not replaced.alarms[stream].is_active:
                self.emit(stream, ["raised"])
            if gap_end is not None:
                restored.restart(gap_end)


class EventAlarmsModel(AlarmsModel):
    def add(self, n, v):
        self.alarms["Lasting"].test_level(n, LEVELS[v], (pick(DELAYS, n), 50))
        super().add(n, v)
        delayed = self.alarms["StaysOver"]
        if n % 4 != 0:
            delayed.hold(n, LEVELS[v], pick(LOADS, n))
        delayed.test_row(n, self.row, (46, self.row.delay), is_reading=n % 4 != 0)


class OperatorsModel(TotalModel):
    def __init__(self, key, oracle):
        super().__init__(key, oracle)
        self.row = self.session = self.run = 0
        self.batch, self.a, self.b, self.unmatched, self.distinct = [], [], [], [], set()
        self.is_throttling, self.latest = False, {}
        self.held, self.held_ends = [], set()
        self.fresh = {}  # The first input of A in each burst.
        self.gap_end = -math.inf
        self.session_start = self.run_start = math.inf

    def next_generation(self):
        model = super().next_generation()
        model.row = self.row
        return model

    def restore(self, replaced, gap_end):
        if gap_end is None:
            return
        self.gap_end = gap_end
        if gap_end // 500 > self.oracle.inputs // 500:
            self.held, self.held_ends = [], set()

    def emit_since(self, start, stream, result):
        """Emits a result that is incomplete if an input after `start` may be missing."""
        is_edited = stream in MARKED_BY_EDITS and self.oracle.edited_at is not None and start <= self.oracle.edited_at
        self.emit(stream, incomplete(result) if is_edited or start < self.gap_end + LATENESS_MS else result)

    def at(self, time, *call):
        self.oracle.timers[time].append(call)

    def add(self, n, v):
        super().add(n, v)
        self.batch.append((n, v))
        if len(self.batch) == 8:
            numbers, kinds = zip(*self.batch)
            self.emit_since(numbers[0], "Counted", [len(set(kinds)), (numbers[3] + numbers[4]) / 2])
            self.batch = []
        if v == 0:
            self.add_a(n)
        elif v == 1:
            self.add_b(n)
        if v < 2 and self.a and self.b and abs(self.a[-1] - self.b[-1]) <= 400:
            self.emit_since(min(self.a[-1], self.b[-1]), "Joined", [self.a[-1], self.b[-1]])

    def add_a(self, n):
        for stream, length, slide in ("Tumbling", 500, 500), ("Sliding", 600, 300):
            for end in range(n - n % slide + slide, n + length + 1, slide):
                if not self.a or self.a[-1] < end - length:
                    self.at(end, self.close_window, stream, end - length, end, len(self.a))
        for end in range(n - n % 500 + 500, n + 900, 500):
            if end not in self.held_ends:
                self.held_ends.add(end)
                self.at(end, self.close_held, end)
        if n % PERIOD_MS < BURST_MS and self.fresh.setdefault(n // PERIOD_MS, n) == n:
            self.emit("Fresh", n)
        self.held.append(n)
        self.at(n + 250, self.emit, "Delayed", n)
        self.a.append(n)
        self.row = n
        self.session_start = self.session_start if self.session else n
        self.session += n
        self.at(n + 300, self.close_session, n)
        self.unmatched.append(n)
        self.at(n + 401, self.expire, n)
        if not self.is_throttling:
            self.throttle(n, None)

    def add_b(self, n):
        if not self.b or self.b[-1] % 2 != n % 2:
            self.emit("Changed", n)
            if self.b:
                self.emit_since(self.run_start, "Run", self.run)
            self.run, self.run_start = 0, self.b[-1] if self.b else n  # The value changed after the previous input.
        self.run += n
        self.b.append(n)
        self.latest[n % 3] = n
        self.emit_since(n - 300, "Latest", [n, sum(self.latest.values())])
        self.at(n + 300, self.depart, n)
        if len(self.b) >= 4 and len(self.b) % 2 == 0:
            self.emit_since(self.b[-4], "Recent", self.b[-4:])
        if len(self.b) <= 2:
            self.emit("Limited", n)
        if n % 100 not in self.distinct:
            self.distinct.add(n % 100)
            self.emit("Distinct", n)
        self.emit_since(self.b[-5:][0], "Previous", self.b[-3] if len(self.b) > 2 else 0)
        self.emit("Found", self.row)
        fresh = self.fresh.get(n // PERIOD_MS, 0)
        self.emit("Expiring", [n, fresh if n < fresh + 500 else 0])
        for first in self.unmatched:
            self.emit_since(first, "Followed", [first, n])
        self.unmatched = []

    def emit_window(self, stream, start, end, result):
        if end > self.gap_end:
            self.emit_since(start, stream, result)

    def close_window(self, stream, start, end, first):
        self.emit_window(stream, start, end, sum(self.a[first:]))

    def close_held(self, end):
        if end not in self.held_ends:
            return
        self.held_ends.remove(end)
        recent = [n for n in self.held[-900:] if n < end]
        spans = zip(recent, recent[1:] + [end])
        held_ms = sum(max(0, min(stop, n + 400) - max(n, end - 500)) for n, stop in spans)
        self.emit_window("Held", end - 500, end, [end, held_ms])

    def depart(self, n):
        if self.latest.get(n % 3) == n:
            del self.latest[n % 3]
            self.emit_since(n, "Latest", [n + 300, sum(self.latest.values())])

    def close_session(self, n):
        if self.a[-1] == n:
            self.emit_since(self.session_start - 300, "Session", self.session)
            if n + 300 > self.gap_end:
                self.emit_since(n, "Debounced", n)
            self.session = 0

    def expire(self, n):
        if n in self.unmatched:
            self.unmatched.remove(n)
            if n + 401 > self.gap_end:
                self.emit_since(n, "Absent", n)

    def throttle(self, now, passed):
        self.is_throttling = self.a[-1] != passed
        if self.is_throttling:
            self.emit("Throttled", self.a[-1])
            self.at(now + 400, self.throttle, now + 400, self.a[-1])


Kind = collections.namedtuple("Kind", "streams model has_state has_event_time", defaults=(False, False))
KINDS = {
    "operators": Kind(OPERATORS, OperatorsModel, has_state=True, has_event_time=True),
    "total": Kind(TOTAL, TotalModel, has_state=True),
    "filter": Kind(FILTER, FilterModel),
    "unnest": Kind(UNNEST, UnnestModel),
    "alarms": Kind(ALARMS, AlarmsModel, has_state=True),
    "event_alarms": Kind(EVENT_ALARMS, EventAlarmsModel, has_state=True, has_event_time=True),
    "table": Kind(TABLE, TableModel, has_state=True),
    "arrival": Kind(ARRIVAL, ArrivalModel, has_state=True),
}
NEIGHBOUR_KINDS = ["table", "arrival"]  # These need an MQTT source without filter shards.

# Rules that must not affect their neighbours, by the condition that each of them raises. They have no model.
FAULTY = {
    "state_at_limit": "All.select(n, parts: range(100)).unnest(parts).partition_by([n, value]).aggregate(r: count())",
    "inputs_rejected": "All.where(n % 50 == 0).emit(r: fib(40))",
    "quarantined": f"All.emit(r: sin(if v < {RETAINED} then 1 else 0))",  # See tests/harness/faulty_sin.c.
}


def streams_of(rule):
    """Returns the body of each stream that has sinks. A source with shards cannot fill a lookup table."""
    streams = {
        **KINDS[rule.kind].streams,
        "Marker": "All.where(v < 0).emit(k, r: v)",
        "Revision": "In.where(v == 2).emit(k, r: n)",
    }
    if rule.upstream:
        streams["Relayed"] = f"Upstream.where(n > {rule.start}).emit(k, r: n)"
    return {name: body for name, body in streams.items() if rule.shards == 1 or ".lookup(" not in body}


def program(rule, revision=0, generation=0):
    """A new revision must preserve all state. A new generation redefines the sum in Total and renames all other
    streams, which must reset everything except the count in Total and the lookup table."""
    time = f", time: n, allowed_lateness: {LATENESS_MS}ms, idle: null" if KINDS[rule.kind].has_event_time else ""
    source = (
        f"let generation = {generation}\n"
        f'stream All = Input.from({SOURCES[rule.source].connector}, topic: "{input_filter(rule)}"{time})\n'
        f'stream In = All.where(v >= 0 and n > {rule.start} and lower(device.status ?? "") != "test")\n'
        "stream A = In.where(v == 0)\nstream B = In.where(v == 1)\n"
    )
    if rule.kind == "table":
        source += f'stream Rows = TableRow.from(mq, topic: "rows/{rule.group}/+")\n'
    if "Fresh" in streams_of(rule):
        source += f"let brief = {BURST_MS + 50 * (revision % 2)}ms\nstream G{generation}Unique = {UNIQUE}\n"
    if "Over" in streams_of(rule):
        source += f"stream Limit = {LIMIT}\n"
    if rule.upstream:
        source += f'stream Upstream = Link.from(mq, topic: "relay/{rule.upstream}")\n'
    if rule.has_relay:
        qos = 1 if "qos1" in rule.sinks and KINDS[rule.kind].has_state else 2
        relay = f'.to(mq, topic: "relay/{rule.name}", qos: {qos}, payload: {{n: n, k: k}})'
        source += f'stream Relay = In.where(v == {RELAYED} and topic(2) == "0"){relay}\n'
    for stream, body in streams_of(rule).items():
        label = f"{stream}_{revision}" if stream == "Revision" else stream
        source += f"stream {'' if stream == 'Total' else f'G{generation}'}{label} = "
        source += body.replace("$", f"G{generation}")
        result = f'["{label}", k, r]'
        for sink in rule.sinks:
            source += SINKS[sink].operators.format(
                rule=rule.name, sink=sink, result=result, payload=f"{{result: {result}}}"
            )
        source += "\n"
    if rule.shards > 1:
        source = source.replace("partition_by(k)", "partition_by([topic(2), k])").replace(".on(", ".on(topic(2) and ")
    return re.sub("«(.*?)»", r"\1" if revision % 2 else "", source)


def faulty_program(rule, condition):
    """Each of these programs also has an endless feedback loop through the broker."""
    echo = f'topic: "echo/{rule.group}"'
    return (
        "fn fib(n): if n < 2 then n else fib(n - 1) + fib(n - 2)\n"
        f'stream All = Input.from(mq, topic: "{input_topic(rule, 0)}")\n'
        f'stream Faulty = {FAULTY[condition]}.where(r < 0).to(mq, topic: "unread")\n'
        f"stream Start = All.where(v == {RETAINED}).to(mq, {echo}, payload: {{n: n}})\n"
        f"stream Loop = Echo.from(mq, {echo}).where(n is not null).to(mq, {echo}, payload: {{n: n + 1}})\n"
    )
