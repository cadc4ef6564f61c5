"""Compares the time to decode an event with the engine's time to filter the same event as JSON."""
import gzip
import json
import random
import struct
import subprocess

import cbor2
import msgpack

from bench.engine import OUT, ROOT, measure, row, source
from tests.harness.payloads import descriptor_set, protobuf, sparkplug

RATIO_MAX = 5


def workloads(count):
    """Maps each name to (format, compression, messages). A number in the name is the number of events per message."""
    rng = random.Random(1)
    readings = [
        {
            "sensor": f"sensor-{rng.randrange(10000):04}",
            "value": round(rng.uniform(0, 100), 2),
            "battery": rng.randrange(101),
            "active": rng.random() < 0.5,
            "timestamp": 1767225600000 + n,
        }
        for n in range(count)
    ]
    metrics = [{"alias": r["battery"], "timestamp": r["timestamp"], "single": r["value"]} for r in readings]
    birth = sparkplug(
        "DBIRTH/n/d", *({"name": f"line/tag-{i}", "alias": i, "datatype": 9, "single": 0} for i in range(101))
    )

    def each(encode, items=readings):
        return [("in/1", encode(item)) for item in items]

    def batches(items, size):
        return [items[at : at + size] for at in range(0, count, size)]

    def compress(value):
        return gzip.compress(json.dumps(value, separators=(",", ":")).encode())

    def edge(size):
        return [birth, *(sparkplug("DDATA/n/d", *batch, timestamp=1, seq=1) for batch in batches(metrics, size))]

    return {
        "bytes": ("bytes", "none", each(lambda r: struct.pack(">fB?", r["value"], r["battery"], r["active"]))),
        "cbor": ("cbor", "none", each(cbor2.dumps)),
        "msgpack": ("msgpack", "none", each(msgpack.packb)),
        "protobuf": ("protobuf", "none", each(lambda r: protobuf("plant.Reading", **r))),
        "sparkplug_1": ("sparkplug", "none", edge(1)),
        "sparkplug_10": ("sparkplug", "none", edge(10)),
        "gzip_1": ("json", "gzip", each(compress)),
        "gzip_100": ("json", "gzip", each(compress, batches(readings, 100))),
    }


def decode(format_name, compression, messages, rounds):
    """Returns the decoded events and the nanoseconds per event."""
    schema = "hex:" + descriptor_set().hex()
    *events, ns = subprocess.check_output(
        [ROOT / "build/release/bench_codec", format_name, compression, schema, "plant.Reading", str(rounds)],
        input="".join(f"{topic} hex:{payload.hex()}\n" for topic, payload in messages),
        text=True,
    ).splitlines()
    return events, float(ns)


def run(quick):
    build = ["cmake", "--build", "build/release", "--target", "bench_codec", "bench_engine"]
    subprocess.run(build, cwd=ROOT, check=True, stdout=subprocess.DEVNULL)
    OUT.mkdir(parents=True, exist_ok=True)
    count, rounds = (3000, 15) if quick else (30000, 50)
    program, decoded, rows = OUT / "formats.vpl", OUT / "formats.ndjson", []
    for name, workload in workloads(count).items():
        events, ns = decode(*workload, rounds)
        decoded.write_text("\n".join(events) + "\n")
        program.write_text(source('unpack(value, 0, "f32") > 50.0' if name == "bytes" else "value > 50.0"))
        engine_ns = measure(program, decoded, len(events), rounds)["best"]
        rows += [
            row(f"{name}.decode_ns_per_event", ns, "ns", rounds),
            row(f"{name}.engine_json_ns_per_event", engine_ns, "ns", rounds),
            row(f"{name}.ratio", ns / engine_ns, "x", rounds, RATIO_MAX),
        ]
    return rows
