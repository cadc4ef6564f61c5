"""The program under test, an independent implementation of it, and the comparison of their results.

An input has a key `k`, a kind `v` and a serial number `n`, which is also its event time in milliseconds."""
import collections
import copy
import json
import re

LATENESS_MS, TICK = 20, -1

# Text in «» occurs only in odd revisions. It changes the layout of the state, but must not change any result.
SUM = ".aggregate(k, «x: max(v), y: median(n), z: collect(v), »r: sum(n))"
STREAMS = {
    "Total": "In.partition_by(k).aggregate(k, «x: stddev(v), »r: [count(), sum(n + 0 * generation)])",
    "Tumbling": "A.partition_by(k).window(500ms)" + SUM,
    "Sliding": "A.partition_by(k).window(600ms, sliding: 300ms)" + SUM,
    "Session": "A.partition_by(k).window(session: 300ms)" + SUM,
    "Counted": "In.partition_by(k).window(8).aggregate(k, «x: median(v), »r: [count_distinct(v), median(n)])",
    "Recent": "B.partition_by(k).window(4, sliding: 2).aggregate(k, «x: collect(v), »r: collect(n))",
    "Run": "B.partition_by(k).window(while: n % 2)" + SUM,
    "Previous": "B.partition_by(k).emit(k, «x: prev(v), y: prev(n, 4), »r: prev(n, 2) ?? 0)",
    "Distinct": "B«.select(k, n)».partition_by(k).distinct(n % 100).emit(k, r: n)",
    "Limited": "B«.where(n > 0)».partition_by(k).limit(2).emit(k, r: n)",
    "Changed": "B.partition_by(k).changed(n % 2«, by: 1»).emit(k, r: n)",
    "Debounced": "A.partition_by(k).debounce(300ms).emit(k, r: n« + v»)",
    "Throttled": "A«.select(*, x: 1)».partition_by(k).throttle(400ms).emit(k, r: n)",
    "Joined": "join(A, B).on(A.k == B.k).window(400ms).emit(k: A.k, r: [A.n« + A.v», B.n« * B.v»])",
    "Found": "B.lookup(A, k).emit(k, r: (A.n« + A.v») ?? 0)",
    "Followed": "A as a -> B as b .partition_by(k).within(400ms).emit(k: a.k, r: [a.n« + a.v», b.n])",
    "Absent": "A as a .not(B).partition_by(k).within(400ms)«.where(a.v == 0)».emit(k: a.k, r: a.n)",
    "Tick": f"All.where(v == {TICK}).emit(k, r: n)",
}


def program(name, qos, revision, generation):
    """A new revision must preserve all state. A new generation redefines the sum in Total and renames all other
    streams, which must reset everything except the count in Total and the lookup table."""
    streams = {**STREAMS, f"Revision_{revision}": "In.where(v == 2).emit(k, r: n)"}
    source = (
        f"let generation = {generation}\n"
        f'stream All = Input.from(mq, topic: "in/{name}", time: n, allowed_lateness: {LATENESS_MS}ms)\n'
        f"stream In = All.where(v != {TICK})\nstream A = In.where(v == 0)\nstream B = In.where(v == 1)\n"
    )
    for stream, body in streams.items():
        source += f"stream {'' if stream == 'Total' else f'G{generation}'}{stream} = {body}"
        source += f'.to(mq, topic: "out/{name}", qos: {qos}, payload: ["{stream}", k, r])\n'
    return re.sub("«(.*?)»", r"\1" if revision % 2 else "", source)


class KeyModel:
    """Computes the results of one key from its history of inputs."""

    def __init__(self, key, oracle, count=0, row=0):
        self.key, self.oracle, self.count, self.row = key, oracle, count, row
        self.total = self.session = self.run = 0
        self.batch, self.a, self.b, self.unmatched, self.distinct = [], [], [], [], set()
        self.is_throttling = False

    def emit(self, stream, result):
        self.oracle.expect(stream, self.key, result)

    def at(self, time, *call):
        self.oracle.timers[time].append(call)

    def add(self, n, v):
        self.count += 1
        self.total += n
        self.emit("Total", [self.count, self.total])
        self.batch.append((n, v))
        if len(self.batch) == 8:
            numbers, kinds = zip(*self.batch)
            self.emit("Counted", [len(set(kinds)), (numbers[3] + numbers[4]) / 2])
            self.batch = []
        if v == 0:
            self.add_a(n)
        elif v == 1:
            self.add_b(n)
        elif v == 2:
            self.emit("Revision", n)
        if v < 2 and self.a and self.b and abs(self.a[-1] - self.b[-1]) <= 400:
            self.emit("Joined", [self.a[-1], self.b[-1]])

    def add_a(self, n):
        for stream, length, slide in ("Tumbling", 500, 500), ("Sliding", 600, 300):
            for end in range(n - n % slide + slide, n + length + 1, slide):
                if not self.a or self.a[-1] < end - length:
                    self.at(end, self.close_window, stream, len(self.a))
        self.a.append(n)
        self.row = n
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
                self.emit("Run", self.run)
            self.run = 0
        self.run += n
        self.b.append(n)
        if len(self.b) >= 4 and len(self.b) % 2 == 0:
            self.emit("Recent", self.b[-4:])
        if len(self.b) <= 2:
            self.emit("Limited", n)
        if n % 100 not in self.distinct:
            self.distinct.add(n % 100)
            self.emit("Distinct", n)
        self.emit("Previous", self.b[-3] if len(self.b) > 2 else 0)
        self.emit("Found", self.row)
        for first in self.unmatched:
            self.emit("Followed", [first, n])
        self.unmatched = []

    def close_window(self, stream, first):
        self.emit(stream, sum(self.a[first:]))

    def close_session(self, n):
        if self.a[-1] == n:
            self.emit("Session", self.session)
            self.emit("Debounced", n)
            self.session = 0

    def expire(self, n):
        if n in self.unmatched:
            self.unmatched.remove(n)
            self.emit("Absent", n)

    def throttle(self, now, passed):
        self.is_throttling = self.a[-1] != passed
        if self.is_throttling:
            self.emit("Throttled", self.a[-1])
            self.at(now + 400, self.throttle, now + 400, self.a[-1])


class Oracle:
    """Requires every result exactly once, in order for each stream and key. `error` is the first violation."""

    def __init__(self, qos):
        self.qos = qos
        self.inputs = self.results = self.duplicates = 0
        self.error = self.revision = None
        self.paused_after = None  # During a pause, the number of the last input that may have been processed.
        self.models, self.timers = {}, collections.defaultdict(list)
        self.pending = {}  # (stream, key) -> [(number of the input that caused the result, result)]
        self.payload_hashes = {}  # identity -> hash of the payload

    def add_input(self, key, kind):
        """Returns the payload to publish."""
        self.inputs += 1
        for function, *arguments in self.timers.pop(self.inputs, ()):
            function(*arguments)
        if key not in self.models:
            self.models[key] = KeyModel(key, self)
        self.models[key].add(self.inputs, kind)
        return b'{"n":%d,"k":%d,"v":%d}' % (self.inputs, key, kind)

    def add_ticks(self, keys):
        """Returns payloads that change no state. The first moves the watermark to the last input. The results of the
        others show that the replica of each key has processed the first."""
        ticks = [(self.inputs + LATENESS_MS, 0), *((1, key) for key in keys)]
        for n, key in ticks:
            self.expect("Tick", key, n)
        return [b'{"n":%d,"k":%d,"v":%d}' % (n, key, TICK) for n, key in ticks]

    def start_generation(self):
        self.models = {key: KeyModel(key, self, model.count, model.row) for key, model in self.models.items()}
        self.timers.clear()

    def checkpoint(self):
        return copy.deepcopy((self.inputs, self.models, self.timers), {id(self): self})

    def restore(self, checkpoint):
        self.inputs, self.models, self.timers = checkpoint

    def expect(self, stream, key, result):
        self.pending.setdefault((stream, key), []).append((self.inputs, result))

    def missing(self, last_input):
        """Describes a missing result of the inputs up to `last_input`. Returns None if all have arrived."""
        for (stream, key), results in self.pending.items():
            if results[0][0] <= last_input:
                return f"{stream} of key {key} lacks the result {results[0][1]} of input {results[0][0]}"
        return None

    def add_output(self, message):
        self.error = self.error or self._check(message.payload, message.identity)

    def _check(self, payload, identity):
        if identity is None and self.qos == 1:
            return f"{payload} has no perun-id"
        if identity in self.payload_hashes:
            self.duplicates += 1
            if self.payload_hashes[identity] != hash(payload):
                return f"{payload} has the perun-id {identity} of a different result"
            return f"{payload} was delivered twice at QoS 2" if self.qos == 2 else None
        if identity is not None:
            self.payload_hashes[identity] = hash(payload)
        name, key, result = json.loads(payload)
        stream, _, revision = name.partition("_")
        self.revision = revision or self.revision
        expected = self.pending.get((stream, key))
        if not expected or expected[0][1] != result:
            wanted = f"{expected[0][1]} for input {expected[0][0]}" if expected else "no result"
            return f"{stream} of key {key} is {result} (perun-id {identity}), expected {wanted}"
        if self.paused_after is not None and expected[0][0] > self.paused_after:
            return f"input {expected[0][0]} was processed during a pause"
        del expected[0]
        if not expected:
            del self.pending[stream, key]
        self.results += 1
        return None
