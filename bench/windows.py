"""Windows, patterns and joins from file to nowhere: processor time of an event, beside Flink SQL on the same file where that can be had."""
import os
import pathlib
import random
import subprocess

from bench.flink import peer

ROOT = pathlib.Path(__file__).resolve().parents[1]
OUT = ROOT / "build/bench"
PERUN = ROOT / "build/release/perun"
DEVICES = 1000
HEAD = 'connector Mq = mqtt(host: "localhost")\n'
SOURCE = 'Reading.from(Mq, topic: "in", time: ts)'
AGGREGATE = ".aggregate(a: avg(temperature), m: max(temperature), n: count())"

# The gates are ns per event on a core that takes FILTER_NS for the filter without event time: on a slower one they are as much higher.
FILTER = 'stream S = Reading.from(Mq, topic: "in").where(temperature > 50.0).emit(id, temperature)'
FILTER_NS = 120
# name -> program, gate
WORKLOADS = {
    "filter_timed": (f"stream S = {SOURCE}.where(temperature > 50.0).emit(id, temperature)", None),
    "tumbling": (f"stream S = {SOURCE}.partition_by(device).window(10s){AGGREGATE}", 200),
    "sliding": (f"stream S = {SOURCE}.partition_by(device).window(60s, sliding: 1s){AGGREGATE}", 400),
    "sliding_600s": (f"stream S = {SOURCE}.partition_by(device).window(600s, sliding: 1s){AGGREGATE}", 400),
    "rising": (f"stream R = {SOURCE}\nstream S = R as a where temperature > 50.0 -> R as b where temperature > a.temperature -> "
               "R as c where temperature > b.temperature .within(30s).partition_by(device).emit(a: a.id, b: b.id, c: c.id)", 300),
    "join": (f"stream R = {SOURCE}\nstream W = R.where(state == \"warn\")\nstream F = R.where(state == \"fail\")\n"
             "stream S = join(W, F).on(W.device == F.device).window(10s).emit(d: W.device, a: W.id, b: F.id)", 300),
}
FLINK_WINDOW = ("SELECT device, window_end, AVG(temperature) AS a, MAX(temperature) AS m, COUNT(*) AS n FROM TABLE(%s) "
                "GROUP BY device, window_start, window_end")
# name -> the same in Flink SQL; its join gives each pair within 10 s, ours the newest of each side
FLINK = {
    "filter_timed": "SELECT id, temperature FROM events WHERE temperature > 50.0",
    "tumbling": FLINK_WINDOW % "TUMBLE(TABLE events, DESCRIPTOR(t), INTERVAL '10' SECOND)",
    "sliding": FLINK_WINDOW % "HOP(TABLE events, DESCRIPTOR(t), INTERVAL '1' SECOND, INTERVAL '60' SECOND)",
    "rising": "SELECT * FROM events MATCH_RECOGNIZE (PARTITION BY device ORDER BY t MEASURES A.id AS a, B.id AS b, C.id AS c ONE ROW PER MATCH "
              "AFTER MATCH SKIP PAST LAST ROW PATTERN (A B C) WITHIN INTERVAL '30' SECOND DEFINE A AS A.temperature > 50.0, "
              "B AS B.temperature > A.temperature, C AS C.temperature > B.temperature)",
    "join": "SELECT w.device, w.id AS a, f.id AS b FROM events w JOIN events f ON w.device = f.device AND w.state = 'warn' AND f.state = 'fail' "
            "AND f.t BETWEEN w.t - INTERVAL '10' SECOND AND w.t + INTERVAL '10' SECOND",
}


def row(name, value, unit, n, gate=None):
    return {"name": name, "value": value, "unit": unit, "n": n, "gate": gate}


def write_events(count, devices=DEVICES):
    """One event a second of each device: first of one after the other, then in any order."""
    path = OUT / f"readings-{count}-{devices}.ndjson"
    rng, now = random.Random(7), 1767225600000
    with open(path, "w", encoding="utf-8") as file:
        for i in range(count):
            now += rng.randint(0, 2) if devices <= 1000 else i % (devices // 1000) == 0
            file.write('{"event_type":"Reading","device":%d,"id":%d,"temperature":%.2f,"state":"%s","ts":%d,"site":"plant-7","unit":"C","seq":%d}\n'
                       % (i if i < devices else rng.randrange(devices), i, rng.uniform(0, 100), rng.choice(("ok", "warn", "fail")), now, i))
    return path


def cost(program, events, rounds):
    """Processor seconds, the best of some rounds, and the most memory in bytes."""
    (OUT / "windows.vpl").write_text(HEAD + program + "\n")
    command = [str(PERUN), "simulate", "-q", "--end", "drop", "-p", str(OUT / "windows.vpl"), "-e", str(events)]
    used = []
    for _ in range(rounds):
        child = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        _, status, usage = os.wait4(child.pid, 0)
        child.returncode = os.waitstatus_to_exitcode(status)
        assert child.returncode == 0, command
        used.append(usage)
    return min(one.ru_utime + one.ru_stime for one in used), max(one.ru_maxrss for one in used) * 1024


def per_event(program, short, long, events, rounds):
    """Of the events that the long file has more: what starting and ending cost cancels out."""
    return (cost(program, long, rounds)[0] - cost(program, short, rounds)[0]) / events * 1e9


def partitions(rounds):
    """What an event costs, and a device, when a million devices have an open window."""
    program = f"stream S = {SOURCE}.partition_by(device).window(1h){AGGREGATE}"
    used = {}
    for devices in (1000, 1_000_000):
        short, long = (cost(program, write_events(count, devices), rounds) for count in (1_000_000, 3_000_000))
        used[devices] = (long[0] - short[0]) / 2e6 * 1e9, long[1]
    (few_ns, few_bytes), (many_ns, many_bytes) = used.values()
    return [row("partitions_1000.ns_per_event", few_ns, "ns", 2_000_000), row("partitions_1000000.ns_per_event", many_ns, "ns", 2_000_000),
            row("partitions_1000000.ratio", many_ns / few_ns, "x", 2_000_000, 2),
            row("partitions_1000000.bytes_per_partition", (many_bytes - few_bytes) / 999_000, "B", 999_000, 200)]


def flink(name, short, long, events):
    """None without the jars of Flink (bench/flink/peer.py)."""
    if name not in FLINK or "FLINK" not in os.environ:
        return None
    seconds = [peer.run(path, [(FLINK[name], peer.NOWHERE)]) for path in (short, long)]
    return (seconds[1] - seconds[0]) / events * 1e9


def run(quick):
    OUT.mkdir(parents=True, exist_ok=True)
    few, many = (100_000, 600_000) if quick else (500_000, 3_000_000)
    short, long = write_events(few), write_events(many)
    rounds = 2 if quick else 5
    plain = per_event(FILTER, short, long, many - few, rounds)
    rows = [row("filter.ns_per_event", plain, "ns", many - few)]
    for name, (program, gate) in WORKLOADS.items():
        ours = per_event(program, short, long, many - few, rounds)
        rows.append(row(f"{name}.ns_per_event", ours, "ns", many - few, gate and round(gate * max(1, plain / FILTER_NS))))
        theirs = flink(name, short, long, many - few)
        if theirs is not None:
            rows.append(row(f"{name}.flink_ns_per_event", theirs, "ns", many - few))
            rows.append(row(f"{name}.ratio_flink", theirs / ours, "x", many - few))
    return rows if quick else rows + partitions(5)
