"""Sends ten million ids that never repeat through `distinct` and `lookup` with `keep`, and measures the memory.

One id arrives per millisecond, and is used again just before it expires."""
import os
import pathlib
import re
import subprocess

from bench.windows import HEAD, OUT, SIMULATE, row

KEEP_MS, CHUNK = 100_000, 10_000
# Each program has exactly one output per id.
PROGRAMS = {
    "distinct": f'stream S = E.from(Mq, topic: "+").distinct(id, keep: {KEEP_MS}ms)',
    "lookup": 'stream Plan = P.from(Mq, topic: "first")\n'
    f'stream S = E.from(Mq, topic: "again").lookup(Plan, id, keep: {KEEP_MS}ms).where(Plan.id == id)',
}


def peak_mib(process):
    return int(re.search(r"VmHWM:\s*(\d+)", pathlib.Path(f"/proc/{process.pid}/status").read_text())[1]) / 1024


def lines(start_ms, count):
    for now_ms in range(start_ms, start_ms + CHUNK):
        if now_ms < count:
            yield f'@{now_ms}ms >first {{"id":"parcel-{now_ms:08}"}}\n'
        if 0 <= (earlier := now_ms - KEEP_MS + 1) < count:
            yield f'@{now_ms}ms >again {{"id":"parcel-{earlier:08}"}}\n'


def measure(name, count):
    path = OUT / f"expiry-{name}.vpl"
    path.write_text(f"{HEAD}{PROGRAMS[name]}\n")
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    peaks, cpu_before_s = [], sum(os.times()[2:4])
    with subprocess.Popen([*SIMULATE, "-q", path, "-"], text=True, **pipes) as process:
        for start_ms in range(0, count + KEEP_MS, CHUNK):
            process.stdin.write("".join(lines(start_ms, count)))
            peaks.append(peak_mib(process))
        report = process.communicate()[0]
    assert f" outputs={count} rejected=0 " in report and "reached limits" not in report, report
    early_mib = peaks[1_000_000 // CHUNK]
    return [
        row(f"{name}.memory_after_a_million", early_mib, "MiB", 1),
        row(f"{name}.memory_at_the_end", peaks[-1], "MiB", 1),
        row(f"{name}.memory_ratio", peaks[-1] / early_mib, "x", 1, 1.05),
        row(f"{name}.ns_per_event", (sum(os.times()[2:4]) - cpu_before_s) * 1e9 / (2 * count), "ns", 1),
    ]


def run(quick):
    OUT.mkdir(parents=True, exist_ok=True)
    return [result for name in PROGRAMS for result in measure(name, 2_000_000 if quick else 10_000_000)]
