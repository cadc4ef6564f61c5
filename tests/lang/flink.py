#!/usr/bin/python3
"""Checks that perun and Apache Flink SQL produce the same results for windows, joins and patterns.

    FLINK=jar-directory tests/lang/flink.py path/to/perun [--events N] [--keys 1,50,1000] [--seed S] [--only sliding]

The script generates one event file per key count, each with its own seed. Events are up to 4.5 s out of order. Many
share a timestamp or fall exactly on a window boundary. Temperatures are multiples of 0.25, so that Flink's
floating-point sums are exact like perun's.

The workloads allow for these differences in semantics:

- Events that are exactly one session gap apart form one session in Flink, but two in perun.
- WITHIN excludes its limit, whereas `.within` includes it.
- In perun, every event that matches the first step starts a partial match. This corresponds to AFTER MATCH SKIP TO
  NEXT ROW. A sequence that starts with `all` corresponds to SKIP PAST LAST ROW.
- MATCH_RECOGNIZE requires consecutive events. The queries use X* and Y* for the events that a VPL sequence skips.
  Conversely, the VPL programs use `.not` to require consecutive events.
- `join` uses the latest event of each side, like a temporal join in both directions. SQL does not define the order of
  events with the same timestamp.
- perun drops every event that is older than the watermark, but Flink accepts it while its window is open. The
  generated events are therefore never late.
- `first` and `last` of a time window are not compared, because Flink uses arrival order. `stddev` is not compared,
  because Flink rounds intermediate results.
"""
import argparse
import collections
import json
import os
import pathlib
import random
import subprocess
import sys
import tempfile

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[2]))
from bench.flink import peer  # noqa: E402

GRID_MS = 250
LATENESS_S = 5
SOURCE = f"""connector Mq = mqtt(host: "localhost")
stream R = Reading.from(Mq, topic: "in", time: ts, allowed_lateness: {LATENESS_S}s, idle: null)
"""
AGGREGATE = ".aggregate(device, since: min(ts), n: count(), s: sum(temperature), a: avg(temperature), hi: max(temperature), states: count_distinct(state))"
END = "DATE_FORMAT(window_end, 'yyyy-MM-dd''T''HH:mm:ss.SSS''Z''') AS `timestamp`, "


def window_query(window, end=END):
    return (
        f"SELECT {end}device, MIN(ts) AS since, COUNT(*) AS n, SUM(temperature) AS s, AVG(temperature) AS a, MAX(temperature) AS hi, "
        f"COUNT(DISTINCT state) AS states FROM TABLE({window}) GROUP BY device, window_start, window_end"
    )


def match_query(ids, skip, pattern, define):
    return (
        f"SELECT {ids} FROM events MATCH_RECOGNIZE (PARTITION BY device ORDER BY t MEASURES A.id AS a, B.id AS b, C.id AS c "
        f"ONE ROW PER MATCH AFTER MATCH SKIP {skip} PATTERN ({pattern}) WITHIN INTERVAL '5.001' SECOND DEFINE {define})"
    )


# Maps each workload name to its VPL program and the equivalent SQL query.
WORKLOADS = {
    "tumbling": (
        f"stream S = R.partition_by(device).window(10s){AGGREGATE}",
        window_query("TUMBLE(TABLE events, DESCRIPTOR(t), INTERVAL '10' SECOND)"),
    ),
    "sliding": (
        f"stream S = R.partition_by(device).window(10s, sliding: 2s){AGGREGATE}",
        window_query("HOP(TABLE events, DESCRIPTOR(t), INTERVAL '2' SECOND, INTERVAL '10' SECOND)"),
    ),
    "session": (
        f"stream S = R.partition_by(device).window(session: 3s){AGGREGATE}",
        window_query("SESSION(TABLE events PARTITION BY device, DESCRIPTOR(t), INTERVAL '2.999' SECOND)", end=""),
    ),
    "last_five": (
        "stream S = R.partition_by(device).window(5, sliding: 1).aggregate(id: last(id), since: min(ts), s: sum(temperature))",
        "SELECT id, since, s FROM (SELECT id, MIN(ts) OVER w AS since, SUM(temperature) OVER w AS s, COUNT(*) OVER w AS n FROM events "
        "WINDOW w AS (PARTITION BY device ORDER BY t ROWS BETWEEN 4 PRECEDING AND CURRENT ROW)) WHERE n = 5",
    ),
    "join_newest": (
        "stream Left = R.where(side == 0)\nstream Right = R.where(side == 1)\n"
        "stream S = join(Left, Right).on(Left.device == Right.device).window(2s).emit(l: Left.id, r: Right.id)",
        "SELECT IF(e.side = 0, e.id, o.id) AS l, IF(e.side = 0, o.id, e.id) AS r FROM events e "
        "JOIN newest FOR SYSTEM_TIME AS OF e.t AS o ON e.device = o.device AND o.side = 1 - e.side WHERE e.ts - o.ts <= 2000",
    ),
    "join_pairs": (
        "stream Even = R.where(id % 2 == 0)\nstream Odd = R.where(id % 2 == 1).select(id, before: id - 1)\n"
        "stream S = join(Even, Odd).on(Even.id == Odd.before).window(2s).emit(e: Even.id, o: Odd.id)",
        "SELECT e.id AS e, o.id AS o FROM (SELECT * FROM events WHERE MOD(id, 2) = 0) e JOIN (SELECT * FROM events WHERE MOD(id, 2) = 1) o "
        "ON e.id = o.id - 1 AND e.t BETWEEN o.t - INTERVAL '2' SECOND AND o.t + INTERVAL '2' SECOND",
    ),
    "relaxed": (
        "stream S = R where temperature > 50.0 as a -> R where temperature > a.temperature as b -> R where temperature > b.temperature as c "
        ".within(5s).partition_by(device).emit(a: a.id, b: b.id, c: c.id)",
        match_query(
            "a, b, c",
            "TO NEXT ROW",
            "A X* B Y* C",
            "A AS A.temperature > 50.0, X AS X.temperature <= A.temperature, "
            "B AS B.temperature > A.temperature, Y AS Y.temperature <= B.temperature, C AS C.temperature > B.temperature",
        ),
    ),
    "strict": (
        "stream S = R where temperature > 50.0 as a .not(R where temperature <= a.temperature) -> R where temperature > a.temperature as b "
        ".not(R where temperature <= b.temperature) -> R where temperature > b.temperature as c "
        ".within(5s).partition_by(device).emit(a: a.id, b: b.id, c: c.id)",
        match_query(
            "a, b, c",
            "TO NEXT ROW",
            "A B C",
            "A AS A.temperature > 50.0, B AS B.temperature > A.temperature, C AS C.temperature > B.temperature",
        ),
    ),
    "loop": (
        'stream S = all R where state == "fail" as a -> R where state == "ok" as c .within(5s).partition_by(device).emit(a: a[0].id, c: c.id)',
        match_query(
            "a, c", "PAST LAST ROW", "A B* C", "A AS A.state = 'fail', B AS B.state <> 'ok', C AS C.state = 'ok'"
        ),
    ),
}


def write_events(path, count, keys, seed):
    """Writes about one event per key every 1.5 s. `side` is derived from the timestamp, so events on different sides of
    a join never have the same time."""
    rng = random.Random(seed)
    with open(path, "w", encoding="utf-8") as file:
        for i in range(count):
            tick = (1767225600000 + i * 1500 // keys - rng.randrange(4500)) // GRID_MS
            file.write(
                '{"event_type":"Reading","device":%d,"id":%d,"temperature":%.2f,"state":"%s","ts":%d,"side":%d}\n'
                % (
                    rng.randrange(keys),
                    i,
                    rng.randrange(400) / 4,
                    rng.choice(("ok", "warn", "fail")),
                    tick * GRID_MS,
                    tick % 2,
                )
            )


def count_rows(paths, fields):
    """Counts how often each combination of values of `fields` occurs in the files."""
    rows = collections.Counter()
    for path in paths:
        with open(path, encoding="utf-8") as file:
            rows.update(tuple(map(json.loads(line).get, fields)) for line in file)
    return rows


def simulate(perun, program, events, results):
    """Runs `perun simulate` and returns its summary line."""
    source = results.with_suffix(".vpl")
    source.write_text(SOURCE + program + "\n", encoding="utf-8")
    with open(results, "w", encoding="utf-8") as file:
        process = subprocess.run(
            [perun, "simulate", str(source), str(events)],
            check=True,
            stdout=file,
            stderr=subprocess.PIPE,
            text=True,
        )
    return process.stderr.splitlines()[-1]


def compare(perun, directory, names, count, keys, seed):
    """Prints one summary line per workload and a sample of the rows that differ. Returns the number of differences."""
    events = directory / "events.ndjson"
    write_events(events, count, keys, seed)
    peer.run(
        events, [(WORKLOADS[name][1], peer.file(directory / name)) for name in names], LATENESS_S, watermark_ms=60_000
    )
    total = 0
    for name in names:
        summary = simulate(perun, WORKLOADS[name][0], events, directory / "ours")
        assert " rejected=0 late=0 " in summary, summary
        parts = list((directory / name).glob("part-*"))
        assert parts, f"{name}: no results; increase --events"
        with open(parts[0], encoding="utf-8") as file:
            fields = list(json.loads(file.readline()))
        flink_rows, perun_rows = count_rows(parts, fields), count_rows([directory / "ours"], fields)
        missing, surplus = flink_rows - perun_rows, perun_rows - flink_rows
        differences = missing.total() + surplus.total()
        print(f"{name:<12}{keys:>6}{seed:>6}{count:>10}{perun_rows.total():>10}{differences:>13}", flush=True)
        for system, rows in (("Flink", missing), ("perun", surplus)):
            for row in list(rows)[:3]:
                print(f"    only {system}: {json.dumps(dict(zip(fields, row)))}")
        total += differences
    return total


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("perun")
    parser.add_argument("--events", type=int, default=100_000, help="number of events for each key count")
    parser.add_argument("--keys", default="1,50,1000")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--only", default=",".join(WORKLOADS))
    options = parser.parse_args()
    if "FLINK" not in os.environ:
        parser.error("set FLINK to the directory that contains the Flink 2 jars")
    print(f"{'workload':<12}{'keys':>6}{'seed':>6}{'events':>10}{'results':>10}{'differences':>13}")
    differences = 0
    for i, keys in enumerate(map(int, options.keys.split(","))):
        with tempfile.TemporaryDirectory() as directory:
            differences += compare(
                options.perun, pathlib.Path(directory), options.only.split(","), options.events, keys, options.seed + i
            )
    sys.exit(1 if differences else 0)


if __name__ == "__main__":
    main()
