"""Writes the checkpoint fixtures: one program with every operator and aggregate, under both kinds of time."""
import collections
import datetime
import json
import random
import subprocess
import time

from tests.harness.cluster import Cluster, binary
from tests.harness.load import new_client
from tests.harness.process import wait_until

RUNNING = """n: count(), known: count(odd), sum: sum(v), avg: avg(v), min: min(v), max: max(v), stddev: stddev(v),
    variance: variance(v), first: first(s), last: last(early), ema: ema(v, 5), distinct: count_distinct(s),
    top: top(3, v), top_names: top(2, v, s), time_avg: time_avg(v), integral: integral(v), increase: increase(v),
    bounded: increase(v, max_per_hour: 900000), high: duration_where(v > 20), start: window_start()"""
WINDOWED = RUNNING + ", median: median(v), p90: percentile(v, 90), all: collect(mixed), end: window_end()"
WINDOWS = {
    "Tumbling": "1m, keep: 2m",
    "Sliding": "8s, sliding: 2s, keep: 10s",
    "FromFirst": '30s, align: "first", keep: 1m',
    "Calendar": '1d, zone: "UTC", keep: 1d',
    "Count": "9",
    "CountSliding": "10, sliding: 2",
    "Session": "session: 5s",
    "While": "while: n < 30",
    "Trailing": "last: 6s",
    "TrailingCount": "last: 10",
    "Early": "1m, early: 4s, keep: 10s",
}
# The identity of an aggregate is a hash of its argument, so `formula` uses every kind of statement and expression.
PROGRAM = """connector mq = mqtt(host: "127.0.0.1", port: {port})
table Sites = csv("sites.csv")
let offset = 3

fn formula(x):
    let parts = [x, 1.5, -x, ~1, 2 ** 2, 7 % 4, 1 << 2, 8 >> 1, 1 | 2, 1 ^ 2, 3 & 1, 6 / 2][0:3]
    var total = 0
    for i in 0..=3:
        if i == 1: continue
        if i >= 3: break
        total := total + parts[i] * 2 - 1
    while total <= 0: total := total + 100
    let others = {{"on": true, "name": "a", "none": null, "at": @2020-01-01, "long": 5s, "list": [1, 2], "r": 0..2}}
    if others?.none is null and not (others.name != "a"): return total + x + offset
    if x < 0 or x > 0 then others.none ?? 0 else 1

fn halves(x):
    emit Half(v: x / 2)
    emit Half(v: x - x / 2)

stream In = R.from(mq, topic: "in"{time}
stream Limits = Limit.from(mq, topic: "limits/+")
stream Arrivals = In.emit(n, at: to_int(now())).to(mq, topic: "arrivals")
stream A = In.where(kind == "a")
stream B = In.filter(kind == "b")
stream C = In.where(kind == "c")
{windows}
stream Running = In.partition_by(k).aggregate({running})
stream Grouped = In.window(1m).partition_by(k).aggregate(n: count(), sum: sum(v)).having(n > 0)
stream Whole = In.window(9).emit(n)
stream Formula = In.window(30).aggregate(sum: sum(formula(v)))
stream Keys = In.partition_by(mixed).aggregate(n: count())
stream Halves = In.process(halves(v)).window(20).aggregate(sum: sum(v))
stream Items = In.unnest(items).select(w).window(20).aggregate(sum: sum(w))
stream Logged = In.print(n).log(message: "seen").tap(counter: "seen_total").emit(before: prev(v), earlier: prev(s, 3))
stream Distinct = In.distinct(n % 30).emit(n)
stream Recent = In.distinct(n % 30, keep: 1h).emit(n)
stream Limited = In.limit(30).emit(n)
stream First = In.first().emit(n)
stream Changed = In.partition_by(k).changed(n, by: 9, every: 1m).emit(n)
stream Debounced = In.partition_by(n % 30).debounce(20s).emit(n, mixed)
stream Throttled = In.partition_by(k).throttle(3s).emit(n)
stream Delayed = In.delay(3s).emit(n)
stream Fleet = In.window(latest_by: n % 30, keep: 1m).aggregate(n: count(), sum: sum(v), max: max(v))
stream Raised = In.partition_by(k).alarm(when: v > 90, clear: n > 30, labels: {{k}})
stream Pending = In.partition_by(k).alarm(when: n > 20, for: 2s)
stream Silent = In.partition_by(n % 30).alarm(absent: 8s)
stream Occurred = In.where(v > 90).partition_by(k).alarm(clear_for: 3s)
stream Held = In.partition_by(k).alarm(when: latest(early) > 21 and n > 30)
stream Newest = In.emit(k, n)
stream Retested = In.limit(20).lookup(Newest, k).partition_by(k).alarm(when: Newest.n > n + 15)
stream Burst = In.limit(20).partition_by(k).window(3s).aggregate(n: count()).alarm(when: n > 2)
stream Few = In.partition_by(k).window(1m).aggregate(n: count()).alarm(when: n < 100)
stream Combined = Running.partition_by().aggregate(n: count())
stream Joined = join(A, B).on(k).window(5s).emit(a: A.n, b: B.n)
stream Outer = join(all A, C?).on(n).window(20s).emit(a: A.n, c: C.n)
stream Loaded = In.lookup(Limits, k).emit(limit: Limits.limit)
stream Latest = In.limit(20).emit(k, v)
stream Derived = In.lookup(Latest, k).emit(v: Latest.v)
stream Planned = In.limit(20).emit(k, v)
stream Expiring = In.lookup(Planned, k, keep: 1h).emit(v: Planned.v)
stream File = In.lookup(Sites, k).partition_by(Sites.site).aggregate(n: count())
stream Pair = A as a -> B where k == a.k as b .within(20s).emit(a: a.n, b: b.n, at: a.timestamp, whole: a)
stream Strict = B as b -> C as c -> A as a -> B as d .strict().once().within(20s).emit(b: b.n, d: d.n)
stream Repeated = A as a -> B+ as b -> C where n > 28 as c .within(20s).once()
    .emit(n: len(b), first: b[0].v, sum: sum(b.v), min: min(b.v), max: max(b.v), avg: avg(b.v), all: b)
stream Optional = A as a -> B? as b -> C* as c -> A where n > 26 as d .once().within(20s).emit(b: b.n, c: len(c))
stream Absent = A as a .not(B where n == a.n).within(20s).emit(n: a.n)
pattern Any = (A as a AND B where n > 26 as b) OR SEQ(C as c, C where n > 40 as d) within 20s partition by k
stream Pattern = Any.emit(a: a.n, b: b.n, c: c.n)
{rest}"""
TIMES = {
    "processing_time": (")", "stream Ticks = timer(2s).emit(before: prev(now()))\n"),
    "event_time": (
        ", time: ts, idle: null).allowed_lateness(1s)",
        "",
    ),
}
EVENTS, SPLIT, STEP_MS = 48, 24, 200
MIXED = [1, 2.5, "short", "a string that is not stored inline", True, [1, "x"], {"a": {"b": None}}]
LIMITS = [(f"limits/{k}", {"k": k, "limit": limit}) for k, limit in [("x", 10), ("y", 20)]]


def readings():
    """The extremes come before the checkpoint. Neighbors swap their event times, which fills the reorder buffers."""
    draw = random.Random(1)
    for n in range(EVENTS):
        yield "in", {
            "n": n,
            "ts": 1_600_000_020_000 + (n + (n % 4 == 1) - (n % 4 == 2)) * STEP_MS,
            "k": "xy"[n % 2],
            "kind": "abc"[n % 3],
            "v": {20: 5, 21: 7.25, 22: 95, 23: 90.5}.get(n, draw.randrange(10, 90)),
            "s": f"s{draw.randrange(30)}",
            "odd": n if n % 3 else None,
            "early": n if n < SPLIT else None,
            "mixed": MIXED[n % len(MIXED)],
            "items": [{"w": n}, {"w": 1}],
        }


def simulate(program, events, start, *flags):
    """Returns the output lines of `perun simulate`. `events` is the text of an event file."""
    command = [binary(), "simulate", "-p", program, "-e", "-", "--start", start, *flags]
    result = subprocess.run(command, input=events, capture_output=True, text=True, check=False)
    assert result.returncode == 0 and "was reset" not in result.stderr, result.stderr
    return result.stdout.splitlines()


def results_by_stream(lines):
    """Returns the values of each field of each stream, in order."""
    results = collections.defaultdict(list)
    for output in map(json.loads, lines):
        for name, value in output.items():
            results[f"{output['event_type']}.{name}"].append(value)
    return results


def run_until_checkpoint(cluster, source, sites, inputs):
    """Returns the checkpoint and the times at which the inputs were published."""
    pipeline = {"name": "p", "source": source, "files": {"sites.csv": sites}}
    cluster.api().post("pipeline-groups?wait=9", {"name": "g", "pipelines": [pipeline]}).require_success()
    client, arrivals, sent = new_client("fixture"), [], []
    client.on_message = lambda _client, _data, message: arrivals.append(json.loads(message.payload)["at"])
    client.connect("127.0.0.1", cluster.broker.port)
    client.loop_start()
    client.subscribe("arrivals", 1)
    time.sleep(60 - time.time() % 60 if time.time() % 60 > 40 else 0)  # Keeps all inputs within one minute.
    for topic, fields in inputs:
        time.sleep(STEP_MS / 1000)
        sent.append(int(time.time() * 1000))
        client.publish(topic, json.dumps(fields), 1).wait_for_publish()
    wait_until(lambda: len(arrivals) == SPLIT, what="the inputs")
    checkpoint = cluster.api().post("pipelines/g/p/checkpoint").json
    client.disconnect()
    return checkpoint, sent if "time: ts" in source else sent[: len(LIMITS)] + arrivals


def write_one(folder, name):
    """The expected results are those of an uninterrupted simulation with the arrival times of the real run."""
    inputs, split = LIMITS + list(readings()), len(LIMITS) + SPLIT
    windows = "\n".join(
        f"stream {n} = In.partition_by(k).window({w}).aggregate({WINDOWED})" for n, w in WINDOWS.items()
    )
    program, sites = folder / f"{name}.vpl", "k,site\nx,north\ny,south\n"
    (folder / "sites.csv").write_text(sites)
    with Cluster(coordinators=1, workers=1) as cluster:
        time_option, rest = TIMES[name]
        source = PROGRAM.format(port=cluster.broker.port, time=time_option, windows=windows, running=RUNNING, rest=rest)
        program.write_text(source)
        checkpoint, times = run_until_checkpoint(cluster, source, sites, inputs[:split])
    times += [times[-1] + STEP_MS * n for n in range(1, EVENTS - SPLIT + 1)]

    def events(first, end):
        lines = [f"@{t - times[first]}ms >{topic} {json.dumps(e)}\n" for t, (topic, e) in zip(times, inputs)]
        start = datetime.datetime.fromtimestamp(times[first] / 1000, datetime.timezone.utc)
        return "".join(lines[first:end]), start.isoformat(timespec="milliseconds")

    expected = simulate(program, *events(0, None))[len(simulate(program, *events(0, split), "--end", "drop")) :]
    rest, start = events(split, None)
    (folder / f"{name}.checkpoint.json").write_text(json.dumps(checkpoint) + "\n")
    (folder / f"{name}.evt").write_text(f"# {start}\n{rest}")
    (folder / f"{name}.out").write_text("".join(line + "\n" for line in expected))
    with_state, without = results_by_stream(expected), results_by_stream(simulate(program, rest, start))
    unaffected = [k for k in with_state if with_state[k] == without[k] and not k.endswith(("event_type", "timestamp"))]
    print(name, "results that do not depend on the checkpoint:", *unaffected)


def write(folder):
    folder.mkdir(parents=True, exist_ok=True)
    for name in TIMES:
        write_one(folder, name)
