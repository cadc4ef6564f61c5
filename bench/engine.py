"""Measures the engine's time per event for filters on in-memory events, compared with cJSON and simdjson On-Demand."""
import json
import pathlib
import random
import re
import resource
import subprocess
import time

from bench import windows
from tests.harness.cluster import binary

ROOT = pathlib.Path(__file__).resolve().parents[1]
OUT = ROOT / "build/bench"
PEERS = OUT / "engine_peers.so"
HEAD = 'connector Mq = mqtt(host: "localhost")\n'


def flat_event(rng, n):
    return (
        '{"event_type":"SensorReading","sensor_id":"sensor-%04d","temperature":%.2f,"humidity":%.1f,"pressure":%.2f,"battery":%d,"active":%s,'
        '"timestamp":%d}'
        % (
            rng.randrange(10000),
            rng.uniform(0, 100),
            rng.uniform(20, 90),
            rng.uniform(950, 1050),
            rng.randrange(101),
            rng.choice(("true", "false")),
            1767225600000 + n,
        )
    )


def large_event(rng, n):
    fields = ",".join('"channel_%02d":%.2f' % (i, rng.uniform(0, 1000)) for i in range(36))
    note = "".join(rng.choice("abcdefghij klmnop") for _ in range(180))
    return (
        '{"event_type":"SensorReading","sensor_id":"sensor-%04d","note":"%s",%s,"temperature":%.2f,"timestamp":%d}'
        % (rng.randrange(10000), note, fields, rng.uniform(0, 100), 1767225600000 + n)
    )


def nested_event(rng, n):
    return (
        '{"event_type":"SensorReading","device":{"id":"sensor-%04d","site":"hall-%d"},"reading":{"temperature":%.2f,"humidity":%.1f},"timestamp":%d}'
        % (rng.randrange(10000), rng.randrange(10), rng.uniform(0, 100), rng.uniform(20, 90), 1767225600000 + n)
    )


def string_event(rng, n):
    return (
        '{"event_type":"SensorReading","sensor_id":"value-%05d","temperature":%.2f,"status":"%s","pressure":%.2f,"battery":%d,"active":true,'
        '"timestamp":%d}'
        % (
            rng.randrange(10),
            rng.uniform(0, 100),
            rng.choice(("active", "failed")),
            rng.uniform(950, 1050),
            rng.randrange(101),
            1767225600000 + n,
        )
    )


def source(condition, build=""):
    return HEAD + f'stream Hot = SensorReading.from(Mq, topic: "in/#").where({condition}){build}.to(Mq, topic: "hot")\n'


TEN_STREAMS = HEAD + "".join(
    f'stream S{i} = SensorReading.from(Mq, topic: "in/#").where({c}).to(Mq, topic: "hot/{i}")\n'
    for i, c in enumerate(
        (
            "temperature > 50.0",
            "temperature > 95.0",
            "humidity < 25.0",
            "pressure > 1040.0",
            "battery < 10",
            "temperature < 5.0 and active",
            "humidity > 88.0",
            "pressure < 955.0",
            "battery == 50",
            "temperature > 90.0 and humidity > 80.0",
        )
    )
)

# Maps each name to (event generator, program, limit in ns, equivalent filter for cJSON and simdjson).
WORKLOADS = {
    "F": (flat_event, source("temperature > 50.0"), 100, ("temperature", "above", "50")),
    "F-emit": (
        flat_event,
        source("temperature > 50.0", ".emit(sensor: sensor_id, temperature: temperature, pressure: pressure)"),
        250,
        None,
    ),
    "F-10": (flat_event, TEN_STREAMS, None, None),
    "F-1K": (large_event, source("temperature > 50.0"), 250, ("temperature", "above", "50")),
    "F-nested": (nested_event, source("reading.temperature > 50.0"), None, ("reading.temperature", "above", "50")),
    "F-string": (string_event, source('status == "active"'), None, ("status", "equal", "active")),
}


def row(name, value, unit, n, gate=None):
    return {"name": name, "value": value, "unit": unit, "n": n, "gate": gate}


def build():
    OUT.mkdir(parents=True, exist_ok=True)
    subprocess.run(
        ["cmake", "--build", "build/release", "--target", "bench_engine"],
        cwd=ROOT,
        check=True,
        stdout=subprocess.DEVNULL,
    )
    subprocess.run(
        [
            "g++",
            "-std=c++17",
            "-O3",
            "-shared",
            "-fPIC",
            str(ROOT / "bench/engine_peers.cpp"),
            "-o",
            str(PEERS),
            "-lsimdjson",
            "-lcjson",
        ],
        check=True,
    )


def write(name, count):
    """Writes the workload's program and deterministic events to files. Returns the events path and the program path."""
    make, program, _, _ = WORKLOADS[name]
    rng = random.Random(name)
    events, text = OUT / f"{name}.ndjson", OUT / f"{name}.vpl"
    with open(events, "w", encoding="utf-8") as file:
        for n in range(count):
            file.write(make(rng, n) + "\n")
    text.write_text(program)
    return events, text


def measure(program, events, count, rounds, *extra_args):
    """Runs bench_engine and returns its results. The `peers` argument adds results for simdjson and cJSON."""
    result = subprocess.run(
        [
            str(ROOT / "build/release/bench_engine"),
            str(program),
            str(events),
            str(count),
            str(rounds),
            *map(str, extra_args),
        ],
        capture_output=True,
        text=True,
        check=True,
    )
    ours, *peers = map(json.loads, result.stdout.splitlines())
    return {**ours, **{peer["name"]: peer for peer in peers}}


def instructions(program, events):
    """Returns the instruction count per event. Subtracting a shorter run cancels out the startup cost."""
    totals = []
    for count in (2000, 6000):
        result = subprocess.run(
            [
                "valgrind",
                "--tool=callgrind",
                "--callgrind-out-file=/dev/null",
                str(ROOT / "build/release/bench_engine"),
                str(program),
                str(events),
                str(count),
                "1",
            ],
            capture_output=True,
            text=True,
            check=True,
        )
        totals.append(int(re.search(r"Collected : (\d+)", result.stderr).group(1)))
    return (totals[1] - totals[0]) / 4000


def workload(name, count, rounds):
    events, program = write(name, count)
    _, _, gate, peer_filter = WORKLOADS[name]
    ours = measure(program, events, count, rounds, *(("peers", PEERS, *peer_filter) if peer_filter is not None else ()))
    rows = [
        row(f"{name}.ns_per_event", ours["best"], "ns", rounds, gate),
        row(f"{name}.ns_per_event_p50", ours["p50"], "ns", rounds),
        row(f"{name}.events_per_s", 1e9 / ours["best"], "1/s", rounds),
        row(f"{name}.peak_memory_kib", ours["peak_kib"], "KiB", 1),
        row(f"{name}.instructions_per_event", instructions(program, events), "", 4000),
    ]
    if peer_filter is None:
        return rows
    assert ours["simdjson"]["outputs"] == ours["cjson"]["outputs"] == ours["outputs"], (name, ours)
    for peer, ratio_max in (("simdjson", 1.5), ("cjson", 0.2)):
        peer_result = ours[peer]
        rows += [
            row(f"{name}.{peer}_ns_per_event", peer_result["best"], "ns", peer_result["slices"]),
            row(
                f"{name}.ratio_{peer}",
                peer_result["ratio"],
                "x",
                peer_result["slices"],
                ratio_max if name == "F" else None,
            ),
            row(f"{name}.ratio_{peer}_p90", peer_result["ratio_p90"], "x", peer_result["slices"]),
        ]
    return rows


def simulate(count, repetitions):
    """Measures the file-to-file throughput of `perun simulate` and its CPU time, which is less sensitive to other
    load."""
    rates, costs = [], []
    for _ in range(repetitions):
        started, used = time.monotonic(), resource.getrusage(resource.RUSAGE_CHILDREN)
        with open(OUT / "simulate.out", "wb") as out:
            subprocess.run(
                [binary(), "simulate", str(OUT / "F.vpl"), str(OUT / "F.ndjson")],
                stdout=out,
                stderr=subprocess.DEVNULL,
                check=True,
            )
        rates.append(count / (time.monotonic() - started) / 1e6)
        now = resource.getrusage(resource.RUSAGE_CHILDREN)
        costs.append((now.ru_utime - used.ru_utime + now.ru_stime - used.ru_stime) / count * 1e9)
    return [
        row("simulate.million_events_per_s_whole_process", max(rates), "M/s", repetitions),
        row("simulate.ns_per_event", 1000 / max(rates), "ns", repetitions),
        row("simulate.cpu_ns_per_event", min(costs), "ns", repetitions, 334),
    ]


def predicates(rounds):
    """Compares the time per event with 10,000 and with 100 filter streams on the same input."""
    rows = []
    for kind, events, condition in (("number", "F", "temperature > 1.5"), ("text", "F-string", 'sensor_id == "x"')):
        program = OUT / f"predicates_{kind}.vpl"
        program.write_text(source(condition))
        few = measure(program, OUT / f"{events}.ndjson", 20000, rounds, 100, kind)
        many = measure(program, OUT / f"{events}.ndjson", 20000, rounds, 10000, kind)
        assert few["outputs"] == many["outputs"], (few, many)
        rows += [
            row(f"predicates_{kind}.100_ns_per_event", few["best"], "ns", rounds),
            row(f"predicates_{kind}.10000_ns_per_event", many["best"], "ns", rounds),
            row(f"predicates_{kind}.ratio", many["best"] / few["best"], "x", rounds, 3),
        ]
    return rows


def run(quick):
    build()
    count, rounds = (100000, 5) if quick else (1000000, 9)
    rows = []
    for name in WORKLOADS:
        print(f"{name}", flush=True)
        rows += workload(name, count if name != "F-1K" else count // 4, rounds)
    by_name = {r["name"]: r["value"] for r in rows}
    rows.append(row("F-10.ratio_F", by_name["F-10.ns_per_event"] / by_name["F.ns_per_event"], "x", rounds, 2.5))
    print("simulate, predicates, windows", flush=True)
    return rows + simulate(count, 5 if quick else 15) + predicates(5) + windows.run(quick)
