"""Compares the CPU time of reading a gateway's tags from nested objects with reading them from the top level.

Each workload runs `perun simulate` on both payloads, which must give the same results."""
import dataclasses
import json
import os
import random
import subprocess
from collections.abc import Callable
from typing import Any

from bench.engine import OUT, row
from tests.harness.cluster import binary

RATIO_MAX = 2
REPEATS = 20  # The event file repeats its messages, because Python generates them slowly.
ITEMS_MAX = 250  # An emit has at most 256 items.
FIELDS_MAX = 1000  # A flat payload has at most 1,024 fields.

Tags = dict[str, float]


@dataclasses.dataclass
class Workload:
    tags: int = 200
    share: float = 1  # The probability that a message has a tag.
    is_shuffled: bool = False  # Each message has its own order of tags.
    streams: int = 1
    rule: str = ".emit(%s)"
    item: str = "%s"
    path: str = "values.%s"
    wrap: Callable[[Tags], dict[str, Any]] = lambda tags: {"id": 1, "values": tags}


WORKLOADS = {
    "tags_10": Workload(tags=10),
    "tags_100": Workload(tags=100),
    "tags_200": Workload(),
    "tags_2000": Workload(tags=2000, streams=8),
    "changing_60": Workload(tags=60, share=0.7),
    "mostly_absent": Workload(share=0.1),
    "shuffled": Workload(is_shuffled=True),
    "streams_50": Workload(streams=50),
    "window": Workload(rule=".window(100).aggregate(%s)", item="max(%s)"),
    "two_levels": Workload(path="d.values.%s", wrap=lambda tags: {"d": {"values": tags}}),
    "object_per_tag": Workload(
        path="tags.%s.value", wrap=lambda tags: {"tags": {name: {"value": value} for name, value in tags.items()}}
    ),
    "quoted": Workload(path='values["%s"]'),  # An index expression decodes the whole object.
    "envelope": Workload(path="data.%s", wrap=lambda tags: {"data": tags}),
    "envelope_10": Workload(tags=10, path="data.%s", wrap=lambda tags: {"data": tags}),
}


def simulate(workload: Workload, path: str, payloads: list[dict[str, Any]], rounds: int) -> tuple[float, bytes]:
    """Returns the least CPU time of several runs, and the results."""
    names = [f"tag{i}" for i in range(workload.tags)]
    random.Random(2).shuffle(names)
    items = [f"{name}: {workload.item % (path % name)}" for name in names]
    rules = [workload.rule % ", ".join(items[i :: workload.streams]) for i in range(workload.streams)]
    program, events, results = OUT / "fields.vpl", OUT / "fields.ndjson", OUT / "fields.out"
    program.write_text("".join(f"stream S{i} = M{rule}\n" for i, rule in enumerate(rules)))
    lines = [json.dumps({"event_type": "M", **payload}, separators=(",", ":")) + "\n" for payload in payloads]
    events.write_text("".join(lines) * REPEATS)
    times = []
    for _ in range(rounds):
        with open(results, "wb") as out:
            command = [binary(), "simulate", program, events, "--start", "2026-03-01T10:00:00Z"]
            child = subprocess.Popen(command, stdout=out, stderr=subprocess.DEVNULL)
            _, child.returncode, usage = os.wait4(child.pid, 0)
        assert child.returncode == 0, f"perun simulate exited with status {child.returncode}"
        times.append(usage.ru_utime + usage.ru_stime)
    return min(times), results.read_bytes()


def readings(workload: Workload, count: int) -> list[Tags]:
    rng, names, messages = random.Random(1), [f"tag{i}" for i in range(workload.tags)], []
    for _ in range(count // workload.tags):
        if workload.is_shuffled:
            rng.shuffle(names)
        messages.append({name: rng.randrange(10000) / 100 for name in names if rng.random() < workload.share})
    return messages


def run(quick: bool) -> list[dict[str, Any]]:
    OUT.mkdir(parents=True, exist_ok=True)
    count, rounds = (100_000, 2) if quick else (300_000, 5)
    rows = []
    for name, workload in WORKLOADS.items():
        messages = readings(workload, count)
        nested, found = simulate(workload, workload.path, [workload.wrap(tags) for tags in messages], rounds)
        if workload.tags > FIELDS_MAX:  # Compare with the same number of tags in smaller messages.
            first = {
                key: value for line in found.splitlines()[: workload.streams] for key, value in json.loads(line).items()
            }
            assert messages[0].items() <= first.items(), f"{name}: wrong results"
            workload = dataclasses.replace(workload, tags=FIELDS_MAX, streams=FIELDS_MAX // ITEMS_MAX)
            flat, _ = simulate(workload, "%s", readings(workload, count), rounds)
        else:
            flat, expected = simulate(workload, "%s", messages, rounds)
            assert found == expected and b'"tag0"' in found, f"{name}: the results differ"
        rows += [
            row(f"{name}.ns_per_tag", nested / (count * REPEATS) * 1e9, "ns", rounds),
            row(f"{name}.ratio", nested / flat, "x", rounds, RATIO_MAX),
        ]
    return rows
