"""Compares the CPU time of operators that have long windows or limits with that of a control on the same events."""
import os
import pathlib
import random
import subprocess
import tempfile

from bench import growth_patterns, growth_tables
from tests.harness.cluster import binary

RATIO_MAX = 2
SOURCES = {
    "arrival": 'stream In = M.from(mq, topic: "in")\n',
    "event": 'stream In = M.from(mq, topic: "in", time: ts, allowed_lateness: 5s, idle: null)\n',
}
PERCENTILES = "m: median(v), p95: percentile(v, 95), p99: percentile(v, 99)"


def readings(seconds: int, keys: int) -> str:
    """Returns one reading per key and second. Each arrives up to 3 s after it was taken."""
    rng = random.Random(7)
    return "".join(
        f'@{s}s >in {{"k":{k},"v":{rng.uniform(0, 100):.2f},"ts":{1000 * max(s - rng.choice((0, 0, 0, 3)), 0)}}}\n'
        for s in range(seconds)
        for k in range(keys)
    )


def jobs(quick: bool) -> list[tuple[str, str, str, str]]:
    """Returns the name, the expensive program, the control program and the event file of each job."""
    day, fleet = readings(86_400, 1), readings(3600, 30 if quick else 300)
    windows = [
        ("early_1m", "arrival", "1d, early: 1m", "1d, sliding: 1m", "p: percentile(v, 95)", day),
        ("early_1s", "arrival", "1d, early: 1s", "last: 1d", PERCENTILES, day),
        ("early_fleet", "event", "1h, early: 1m", "1h, sliding: 1m", PERCENTILES, fleet),
        ("early_distinct_top", "event", "1d, early: 1m", "1d, sliding: 1m", "d: count_distinct(v), t: top(5, v)", day),
        ("ema_sliding", "event", "1d, sliding: 10s", "1m, sliding: 10s", "e: ema(v, 12)", day),
        ("ema_trailing", "arrival", "last: 1d", "last: 5m", "e: ema(v, 12)", day),
        ("ema_absent_field", "arrival", "last: 1d", "last: 5m", "e: ema(w, 12)", day),
        ("top_sliding", "event", "1d, sliding: 10s", "1m, sliding: 10s", "t: top(10, v)", day),
        ("top_trailing", "arrival", "last: 1d", "last: 5m", "t: top(10, v)", day),
    ]

    def program(time: str, window: str, items: str) -> str:
        return f"{SOURCES[time]}stream S = In.partition_by(k).window({window}).aggregate({items})\n"

    return [
        (name, program(time, expensive, items), program(time, control, items), events)
        for name, time, expensive, control, items, events in windows
    ]


def cpu_seconds(folder: pathlib.Path, program: str) -> float:
    """Runs a program on the folder's events. Timers that are pending at the end do not fire, because a long window
    would then have more results than its control."""
    (folder / "program.vpl").write_text(program)
    with open(folder / "out", "wb") as out, open(folder / "err", "wb") as err:
        command = [binary(), "simulate", "--end", "drop", "program.vpl", "events.evt"]
        child = subprocess.Popen(command, cwd=folder, stdout=out, stderr=err)
        _, child.returncode, usage = os.wait4(child.pid, 0)
    assert child.returncode == 0, (folder / "err").read_text()
    assert (folder / "out").stat().st_size > 0, f"no outputs from:\n{program}"
    return usage.ru_utime + usage.ru_stime


def run(quick: bool) -> list[dict[str, object]]:
    rows: list[dict[str, object]] = []
    rounds = 2 if quick else 7
    with tempfile.TemporaryDirectory() as path:
        folder = pathlib.Path(path)
        for name, expensive, control, events in [
            *jobs(quick),
            *growth_patterns.jobs(quick),
            *growth_tables.jobs(quick),
        ]:
            (folder / "events.evt").write_text(events)
            times = [(cpu_seconds(folder, expensive), cpu_seconds(folder, control)) for _ in range(rounds)]
            seconds, control_seconds = min(pair[0] for pair in times), min(pair[1] for pair in times)
            rows += [
                {"name": f"{name}.cpu", "value": 1000 * seconds, "unit": "ms", "n": rounds},
                {
                    "name": f"{name}.ratio",
                    "value": seconds / control_seconds,
                    "unit": "x",
                    "n": rounds,
                    "gate": RATIO_MAX,
                },
            ]
    return rows
