"""Measures the single-core time per event of windows, patterns and joins, compared with Flink SQL if available.

Events are read from a file, and outputs are discarded."""
import bisect
import os
import pathlib
import random
import re
import subprocess
import time

from bench.flink import peer
from tests.harness.cluster import binary

ROOT = pathlib.Path(__file__).resolve().parents[1]
OUT = ROOT / "build/bench"
SIMULATE = (binary(), "simulate", "--end", "drop")
DEVICES = 1000
SLICE = 20_000  # Events per timed slice.
HEAD = 'connector Mq = mqtt(host: "localhost")\n'
SOURCE = 'Reading.from(Mq, topic: "in", time: ts, allowed_lateness: 0s, idle: null)'
AGGREGATE = ".aggregate(a: avg(temperature), m: max(temperature), n: count())"

# Maps each name to (program, limit in ns per event). The limits apply to an idle core of an AMD EPYC (Zen 4).
WORKLOADS = {
    "filter": ('stream S = Reading.from(Mq, topic: "in").where(temperature > 50.0).emit(id, temperature)', 120),
    "filter_timed": (f"stream S = {SOURCE}.where(temperature > 50.0).emit(id, temperature)", None),
    "tumbling": (f"stream S = {SOURCE}.partition_by(device).window(10s){AGGREGATE}", 200),
    "sliding": (f"stream S = {SOURCE}.partition_by(device).window(60s, sliding: 1s){AGGREGATE}", 400),
    "sliding_600s": (f"stream S = {SOURCE}.partition_by(device).window(600s, sliding: 1s){AGGREGATE}", 400),
    "rising": (
        f"stream R = {SOURCE}\nstream S = R as a where temperature > 50.0 -> R as b where temperature > a.temperature -> "
        "R as c where temperature > b.temperature .within(30s).partition_by(device).emit(a: a.id, b: b.id, c: c.id)",
        300,
    ),
    "join": (
        f'stream R = {SOURCE}\nstream W = R.where(state == "warn")\nstream F = R.where(state == "fail")\n'
        "stream S = join(W, F).on(W.device == F.device).window(10s).emit(d: W.device, a: W.id, b: F.id)",
        300,
    ),
}
FLINK_WINDOW = (
    "SELECT device, window_end, AVG(temperature) AS a, MAX(temperature) AS m, COUNT(*) AS n FROM TABLE(%s) "
    "GROUP BY device, window_start, window_end"
)
# Equivalent Flink SQL queries. The Flink join emits every pair within 10 s, whereas perun joins the latest event of
# each side.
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
    """Writes about one event per device per second. Each device first appears once in order, and then at random."""
    path = OUT / f"readings-{count}-{devices}.ndjson"
    rng, now = random.Random(7), 1767225600000
    with open(path, "w", encoding="utf-8") as file:
        for i in range(count):
            now += rng.randint(0, 2) if devices <= 1000 else i % (devices // 1000) == 0
            file.write(
                '{"event_type":"Reading","device":%d,"id":%d,"temperature":%.2f,"state":"%s","ts":%d,"site":"plant-7","unit":"C","seq":%d}\n'
                % (
                    i if i < devices else rng.randrange(devices),
                    i,
                    rng.uniform(0, 100),
                    rng.choice(("ok", "warn", "fail")),
                    now,
                    i,
                )
            )
    return path


def peak_rss_bytes(pid):
    """Returns the peak resident memory of a process, or 0 if it has exited. The peak reported by wait() is unsuitable
    because it includes the memory inherited before exec."""
    match = re.search(r"VmHWM:\s+(\d+)", pathlib.Path(f"/proc/{pid}/status").read_text())
    return int(match[1]) * 1024 if match else 0


def time_slices(program, events, first, count):
    """Runs a program once. Returns the ns for each slice after the `first` events, and the peak memory in bytes.

    Progress is read from the file offset, which the child shares with this process. The times are wall-clock times,
    because the child's CPU time is updated only once per tick."""
    (OUT / "windows.vpl").write_text(HEAD + program + "\n")
    command = [*SIMULATE, "-q", OUT / "windows.vpl", "-"]
    offsets, times, size, memory = [0], [time.monotonic_ns()], events.stat().st_size, 0
    with open(events, "rb", buffering=0) as file:
        child = subprocess.Popen(command, stdin=file, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        while offsets[-1] < size and os.waitid(os.P_PID, child.pid, os.WEXITED | os.WNOHANG | os.WNOWAIT) is None:
            time.sleep(0.002)
            offset, now = file.tell(), time.monotonic_ns()
            if offset == file.tell():  # Discard the sample if the offset changed while the clock was read.
                offsets.append(offset)
                times.append(now)
            if len(offsets) % 16 == 0:
                memory = max(memory, peak_rss_bytes(child.pid))
    assert child.wait() == 0, command

    def time_at(event):
        offset = size * event / count
        i = min(bisect.bisect(offsets, offset), len(offsets) - 1)
        return times[i - 1] + (times[i] - times[i - 1]) * (offset - offsets[i - 1]) / (offsets[i] - offsets[i - 1])

    boundaries = [time_at(event) for event in range(first, count, SLICE)]
    return [end - begin for begin, end in zip(boundaries, boundaries[1:])], memory


def measure(jobs, first, count, rounds):
    """Runs the jobs in alternation. `jobs` maps a name to (program, events file).

    In each job's result, `best` is the ns per event using the fastest time of each slice, `p50` is the ns per event of
    the median round, and `bytes` is the peak memory."""
    runs = {name: [] for name in jobs}
    for _ in range(rounds):
        for name, (program, events) in jobs.items():
            runs[name].append(time_slices(program, events, first, count))
    events = count - first - SLICE
    return {
        name: {
            "best": sum(map(min, zip(*(ns for ns, _ in results)))) / events,
            "p50": sorted(sum(ns) for ns, _ in results)[rounds // 2] / events,
            "bytes": max(memory for _, memory in results),
            "n": events,
        }
        for name, results in runs.items()
    }


def partitions(rounds):
    """Measures the time per event and the memory per device when a million devices have an open window."""
    program = f"stream S = {SOURCE}.partition_by(device).window(1h){AGGREGATE}"
    few, many = measure(
        {devices: (program, write_events(3_000_000, devices)) for devices in (1000, 1_000_000)},
        1_100_000,
        3_000_000,
        rounds,
    ).values()
    return [
        row("partitions_1000.ns_per_event", few["best"], "ns", few["n"]),
        row("partitions_1000000.ns_per_event", many["best"], "ns", many["n"]),
        row("partitions_1000000.ratio", many["best"] / few["best"], "x", many["n"], 2),
        row("partitions_1000000.bytes_per_partition", (many["bytes"] - few["bytes"]) / 999_000, "B", 999_000, 200),
    ]


def flink(name, short, long, events):
    """Returns Flink's ns per event, or None if the workload has no query or the FLINK environment variable is not
    set."""
    if name not in FLINK or "FLINK" not in os.environ:
        return None
    seconds = [peer.run(path, [(FLINK[name], peer.DISCARD_SINK)]) for path in (short, long)]
    return (seconds[1] - seconds[0]) / events * 1e9


def run(quick):
    OUT.mkdir(parents=True, exist_ok=True)
    # The first `few` events are a warm-up. In a full run, they fill the longest window.
    few, many = (100_000, 600_000) if quick else (700_000, 3_000_000)
    short, long = write_events(few), write_events(many)
    jobs = {name: (program, long) for name, (program, _) in WORKLOADS.items()}
    ours = measure(jobs, few, many, 3 if quick else 15)
    rows = []
    for name, (_, gate) in WORKLOADS.items():
        rows += [
            row(f"{name}.ns_per_event", ours[name]["best"], "ns", ours[name]["n"], gate),
            row(f"{name}.ns_per_event_p50", ours[name]["p50"], "ns", ours[name]["n"]),
        ]
        flink_ns = flink(name, short, long, many - few)
        if flink_ns is not None:
            rows += [
                row(f"{name}.flink_ns_per_event", flink_ns, "ns", many - few),
                row(f"{name}.ratio_flink", flink_ns / ours[name]["p50"], "x", many - few),
            ]
    return rows if quick else rows + partitions(7)
