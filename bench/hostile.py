"""Counts the engine's instructions for hostile messages of 1 MiB and of a quarter of that size.

Linear cost gives the same number of instructions per byte at both sizes, and quadratic cost gives four times as many."""
import base64
import gzip
import itertools
import json
import re
import subprocess
import tempfile

import cbor2
import msgpack

from bench.engine import HEAD, row
from tests.harness.cluster import binary
from tests.harness.payloads import descriptor_set, protobuf, sparkplug

SIZE = (1 << 20) - 4096
GROWTH_MAX = 1.5
TO = '.to(Mq, topic: "out")'
NESTED = ".select(id: topic(1), v: up.data.v, a: up.data.a).partition_by(id).alarm(when: v > 250)" + TO
COPY = ".emit(*, x: 1)" + TO
POINT = '.to(Mq, topic: "out", format: "influx")'
MACHINE = ', format: "protobuf", schema: "schema.desc", message: "plant.Machine"'
EDGE = ', format: "sparkplug"'


def nested(text):
    return '{"up":{"data":{"v":230,"x":%s}}}' % text


def repeat(item, size):
    return ",".join([item] * (size // (len(item) + 1)))


def fields(size):
    return ",".join('"%06x":1' % i for i in range(size // 11))


def colliding_fields(size):
    """Returns fields whose names fall into the first eighth of the engine's hash table for duplicate keys."""
    count, found = size // 12, []
    mask = (1 << (2 * count - 1).bit_length()) - 1
    for i in itertools.count():
        value = 0xCBF29CE484222325
        for byte in b"%07x" % i:
            value = (value ^ byte) * 0x100000001B3 % (1 << 64)
        if (value ^ value >> 32) & mask < mask // 8:
            found.append('"%07x":1' % i)
        if len(found) == count:
            return ",".join(found)


def inherited(size, value='"%s"'):
    return '{"log":%s,"r":[%s]}' % (value % ("x" * (size // 2)), repeat('{"v":1,"name":"%s"}' % ("n" * 32), size // 2))


def deep_parts(size):
    message = {"name": "x" * size}
    for _ in range(25):
        message = {"parts": [message]}
    return protobuf("plant.Machine", **message)


def aliases(size):
    numbers = range(size // 40)
    birth = sparkplug("NBIRTH/n", *({"name": f"tag/{i}", "alias": i, "datatype": 3, "int": 0} for i in numbers))
    return [birth, sparkplug("NDATA/n", *({"alias": i, "int": 1} for i in numbers))]


def templates(size):
    metric = {"name": "x", "text": "x" * size}
    for _ in range(15):
        metric = {"name": "x", "template": {"metrics": [metric]}}
    return [sparkplug("NBIRTH/n", metric)]


def table(size):
    count = size // 1500
    content = {"columns": ["c" * 50] * 10, "types": [12] * 10, "rows": [{"cells": [{"text": "x" * 90}] * 10}] * count}
    return [sparkplug("NDATA/n", {"name": "t", "datatype": 16, "table": content})]


# Maps each name to the arguments of `.from`, the operators, and a function from a size to a payload or to messages.
SHAPES = {
    "json.plain": ("", NESTED, lambda n: nested('"%s"' % ("x" * n))),
    "json.escapes": ("", NESTED, lambda n: nested('"%s"' % ("\\n" * (n // 2)))),
    "json.backslashes": ("", NESTED, lambda n: nested('"%s"' % ("\\\\" * (n // 2)))),
    "json.quotes": ("", NESTED, lambda n: nested('"%s"' % ('\\"' * (n // 2)))),
    "json.escaped_key": ("", NESTED, lambda n: '{"up":{"%s":1}}' % ("\\u0041" * (n // 6))),
    "json.envelope": ("", COPY, lambda n: '{"type":"R","data":{"x":"%s"}}' % ("\\n" * (n // 2))),
    "json.long_number": ("", ".where(v > 1)" + TO, lambda n: '{"v":0.%s}' % ("3" * n)),
    "json.tiny_numbers": ("", ".where(sum(v) > 1)" + TO, lambda n: '{"v":[%s]}' % repeat("1.2345678e-300", n)),
    "json.deep": (
        "",
        '.to(Mq, topic: "out", payload: v)',
        lambda n: '{"v":%s}' % ("[" * 60 + repeat("1", n) + "]" * 60),
    ),
    "json.many_keys": ("", ".where(len(v) > 1)" + COPY, lambda n: '{"v":{%s}}' % fields(n)),
    "json.duplicate_keys": ("", ".where(len(v) > 1)" + COPY, lambda n: '{"v":{%s}}' % repeat('"a":1', n)),
    "json.colliding_keys": ("", ".where(len(v) > 1)" + TO, lambda n: '{"v":{%s}}' % colliding_fields(n)),
    "json.map_as_key": ("", ".distinct(v)" + TO, lambda n: '{"v":{%s}}' % fields(n)),
    "json.stored": ("", ".delay(1s)" + COPY, lambda n: nested('"%s"' % ("\\n" * (n // 2)))),
    "json.malformed": (', dead_letter: "dead"', TO, lambda n: '{"v":"%s' % ("\\n" * (n // 2))),
    "json.table_row": ("", None, lambda n: '{"id":1,"v":{"x":"%s"}}' % ("\\n" * (n // 2))),
    "json.events": (
        ", time: t, allowed_lateness: 0s, idle: null",
        ".window(1s).aggregate(n: count())" + TO,
        lambda n: json.dumps([{"t": 1767225600000 - i, "x": "\n" * 36} for i in range(n // 110)]),
    ),
    "json.long_topic": (
        "",
        '.to(Mq, topic: "out/${topic(1)}")',
        lambda n: [("in/" + "x" * (n // 16), "[%s]" % repeat('{"x":"%s"}' % ("x" * 96), n - n // 16))],
    ),
    "unnest.output": ("", ".unnest(r)" + TO, inherited),
    "unnest.state": ("", ".unnest(r).window(3).aggregate(x: last(log)).select(n: 1).limit(1)" + TO, inherited),
    "unnest.search": ("", '.unnest(r).where(log.x == "y" or "y" in log.x)' + TO, lambda n: inherited(n, '{"x":"%s"}')),
    "unnest.unread": ("", ".unnest(r).select(v)" + TO, inherited),
    "to_influx.long_key": (
        "",
        ".partition_by(id)" + POINT,
        lambda n: '{"id":"%s","v":{%s}}' % ('\\"' * (n // 64), fields(n // 2)),
    ),
    "to_influx.deep": ("", POINT, lambda n: '{"a":' * 60 + '"%s"' % ("\\n" * (n // 4)) + "}" * 60),
    "value.text": (', format: "value"', COPY, lambda n: "a\n" * (n // 3)),
    "gzip.members": (', compression: "gzip"', TO, lambda n: gzip.compress(b" ") * (n // 21) + gzip.compress(b"{}")),
    "cbor.escapes": (', format: "cbor"', NESTED, lambda n: cbor2.dumps({"up": {"x": "\n" * (n // 2)}})),
    "cbor.chunks": (', format: "cbor"', COPY, lambda n: b"\x7f" + b"\x61x" * (n // 2) + b"\xff"),
    "cbor.bignum": (', format: "cbor"', COPY, lambda n: cbor2.dumps(cbor2.CBORTag(2, b"\1" * n))),
    "cbor.events": (', format: "cbor"', COPY, lambda n: cbor2.dumps([{"x": '"' * 100}] * (n // 106))),
    "msgpack.many_keys": (
        ', format: "msgpack"',
        NESTED,
        lambda n: msgpack.packb({"up": dict.fromkeys(range(n // 14))}),
    ),
    "msgpack.bytes": (', format: "msgpack"', COPY, lambda n: msgpack.packb(b"\xff" * n)),
    "protobuf.merged": (MACHINE, COPY, lambda n: protobuf("plant.Machine", last={"battery": 1}) * (n // 4)),
    "protobuf.absent_fields": (
        MACHINE,
        COPY,
        lambda n: protobuf("plant.Machine", parts=[{"name": "x" * 9}]) * (n // 13),
    ),
    "protobuf.deep": (MACHINE, COPY, deep_parts),
    "sparkplug.aliases": (EDGE, ".where(value > 1)" + TO, aliases),
    "sparkplug.one_alias": (
        EDGE,
        ".where(value > 1)" + TO,
        lambda n: [sparkplug("NBIRTH/n", *[{"name": "x" * 30, "alias": 1}] * (n // 36))],
    ),
    "sparkplug.unknown_aliases": (EDGE, TO, lambda n: [sparkplug("NDATA/n", *[{"alias": 1 << 60}] * (n // 12))]),
    "sparkplug.templates": (EDGE, COPY, templates),
    "sparkplug.data_set": (EDGE, COPY, table),
    "influx.escapes": (', format: "influx"', COPY, lambda n: 'm v="%s"' % ('\\"' * (n // 2))),
    "influx.open_quotes": (
        ', format: "influx", dead_letter: "dead"',
        TO,
        lambda n: ('m v="%s\n' % ("x" * 100)) * (n // 106),
    ),
    "influx.many_fields": (', format: "influx"', TO, lambda n: "m " + repeat("v=1", n)),
}


def program(arguments, operators):
    source = f'{HEAD}stream S = R.from(Mq, topic: "+/+/#"{arguments})'
    return source + (operators or '\nstream L = E.from(Mq, topic: "other").lookup(S, on: id)' + TO)


def instructions(folder, messages):
    """Returns the instructions that the engine spends on the messages."""
    with open(f"{folder}/events.evt", "w") as events:
        for topic, payload in messages if isinstance(messages, list) else [("in/1", messages)]:
            data = payload.encode() if isinstance(payload, str) else payload
            assert len(data) <= 1 << 20, len(data)
            print(f">{topic} base64:{base64.b64encode(data).decode()}", file=events)
    counted = [f"--toggle-collect={name}" for name in ("pipeline_input", "pipeline_next", "pipeline_advance")]
    valgrind = ["valgrind", "--tool=callgrind", "--callgrind-out-file=/dev/null", *counted]
    run = subprocess.run(
        [*valgrind, binary(), "simulate", "-q", "rule.vpl", "events.evt"], cwd=folder, capture_output=True
    )
    assert run.returncode == 0, run.stderr.decode()
    return int(re.search(rb"Collected : (\d+)", run.stderr)[1])


def run(quick, only=None):
    size, rows = SIZE // 4 if quick else SIZE, []
    with tempfile.TemporaryDirectory() as folder:
        with open(f"{folder}/schema.desc", "wb") as schema:
            schema.write(descriptor_set())
        for name, (arguments, operators, make) in SHAPES.items():
            if only and name not in only and name.split(".")[0] not in only:
                continue
            with open(f"{folder}/rule.vpl", "w") as rule:
                rule.write(program(arguments, operators))
            small, large = (instructions(folder, make(n)) / n for n in (size // 4, size))
            rows += [
                row(f"{name}.per_byte", large, "instr", 1),
                row(f"{name}.growth", large / small, "x", 1, GROWTH_MAX),
            ]
    return rows
