"""Tests the payload formats in `perun simulate`, with payloads from independent encoders."""
import base64
import datetime
import decimal
import gzip
import json
import random
import re
import struct

import cbor2
import msgpack
import pytest

from tests.harness.cli import perun
from tests.harness.payloads import descriptor_set, message_type, protobuf, sparkplug

INT8, INT16, INT32, INT64, UINT32, UINT64, FLOAT, DOUBLE, BOOLEAN, STRING, TABLE, TEMPLATE = (
    1,
    2,
    3,
    4,
    7,
    8,
    9,
    10,
    11,
    12,
    16,
    19,
)
NOW = 1767225600000
SPARKPLUG = 'format: "sparkplug"'


def schema(message):
    return f'format: "protobuf", schema: "plant.desc", message: "plant.{message}"'


class Run:
    """Simulates a source with the given parameters. Each message is a payload or a (topic, payload) pair. The messages
    arrive a second apart, and a standby takes over from a snapshot after each one."""

    def __init__(self, folder, parameters, messages, *flags, rule=""):
        (folder / "plant.desc").write_bytes(descriptor_set())
        (folder / "p.vpl").write_text(
            f'stream S = R.from(mq, topic: "spBv1.0/#", dead_letter: "dead", {parameters}){rule}.to(mq, topic: "out")'
        )
        pairs = [m if isinstance(m, tuple) else ("spBv1.0/x", m) for m in messages]
        lines = "".join(f"@{i}s >{t} base64:{base64.b64encode(p).decode()}\n" for i, (t, p) in enumerate(pairs))
        flags += ("--topic", "-v", "--standby", "--restart-every", "1", "--start", "2026-01-01T01:00:00Z")
        result = perun(None, "simulate", folder / "p.vpl", "-", *flags, stdin=lines)
        self.log, self.status = result.stderr, result.returncode
        assert self.status == 0 or not messages, self.log
        self.outputs = [
            (topic, base64.b64decode(text[7:]) if text.startswith("base64:") else text.encode())
            for topic, _, text in (line.partition("\t") for line in result.stdout.split("\n")[:-1])
        ]
        self.events = [json.loads(payload) for topic, payload in self.outputs if topic == "out"]
        self.dead = [payload for topic, payload in self.outputs if topic == "dead"]
        self.causes = re.findall(r"^event \d+: rejected: (.*)", self.log, re.M)

    def pick(self, *fields, kind="metric"):
        return [tuple(event.get(field) for field in fields) for event in self.events if event["kind"] == kind]


def random_value(rng, depth=0):
    match rng.randrange(6 if depth < 3 else 4):
        case 0:
            return rng.choice([None, True, False, -(2**63), 2**64 - 1, 5e-324, 1e300])
        case 1:
            return rng.choice([1, -1]) * rng.getrandbits(rng.randrange(1, 64))
        case 2:
            return rng.random() * 10.0 ** rng.randrange(-300, 300)
        case 3:
            return "".join(rng.choices('ab"\\\n\0é😀', k=rng.choice([0, 3, 40, 300])))
        case 4:
            return [random_value(rng, depth + 1) for _ in range(rng.choice([0, 2, 17]))]
    return {f"k{i}": random_value(rng, depth + 1) for i in range(rng.choice([0, 2, 17]))}


@pytest.mark.parametrize("compression", ["none", "gzip"])
@pytest.mark.parametrize(
    "name,encode", [("cbor", cbor2.dumps), ("msgpack", msgpack.packb), ("json", lambda v: json.dumps(v).encode())]
)
def test_random_documents_round_trip(tmp_path, name, encode, compression):
    rng = random.Random(name + compression)
    events = [{"v": random_value(rng)} for _ in range(60)]
    payloads = [encode(value) for value in [*events[:50], events[50:], []]]
    if compression == "gzip":
        payloads = [gzip.compress(p[:3]) + gzip.compress(p[3:]) for p in payloads]
    assert Run(tmp_path, f'format: "{name}", compression: "{compression}"', payloads).events == events


def test_types_that_json_lacks(tmp_path):
    at, shown = datetime.datetime(2026, 1, 1, 0, 0, 0, 250000, datetime.timezone.utc), "2026-01-01T00:00:00.250Z"
    value = {1: b"\0\xff", -2: at, "nan": float("nan")}
    expected = {"1": [0, 255], "-2": shown, "nan": None}
    cbor = [value, 1.5, decimal.Decimal("-273.15"), 2**70, -(2**64), cbor2.CBORTag(55799, [1])]
    payloads = [cbor2.dumps(v, datetime_as_timestamp=True, canonical=True) for v in cbor]
    indefinite = bytes.fromhex("bf 7f 6161 6162 ff 9f 5f 4101 4102 ff f7 ff ff")
    assert Run(tmp_path, 'format: "cbor"', [*payloads, indefinite]).events == [
        expected,
        *({"value": v} for v in (1.5, -273.15, 2.0**70, -(2**64), [1])),
        {"ab": [[1, 2], None]},
    ]
    others = [msgpack.Timestamp(1), msgpack.Timestamp(-1), msgpack.ExtType(5, b"abc")]
    assert Run(tmp_path, 'format: "msgpack"', [msgpack.packb(v, datetime=True) for v in (value, others)]).events == [
        expected,
        {"value": ["1970-01-01T00:00:01.000Z", "1969-12-31T23:59:59.000Z", {"extension": 5, "bytes": [97, 98, 99]}]},
    ]


def test_a_32_bit_float_becomes_its_shortest_decimal(tmp_path):
    rng = random.Random(1)
    floats = [x for x in struct.unpack("3000f", rng.randbytes(12000)) if abs(x) < 1e38] + [21.3, 0.1, -1013.25]

    def shortest(x):
        decimals = (float(f"{x:.{digits}g}") for digits in range(1, 10))
        if x.is_integer() and abs(x) < 2**63:
            return x
        return next(d for d in decimals if struct.pack("f", d) == struct.pack("f", x))

    floats = [x for x in floats if abs(x) > 1.2e-38]
    run = Run(tmp_path, 'format: "msgpack"', [msgpack.packb(floats, use_single_float=True)])
    assert run.events[0]["value"] == [shortest(x) for x in floats]


def test_unpack_agrees_with_python(tmp_path):
    codes = {"u8": "B", "i8": "b", "u16": "H", "i16": "h", "u32": "I", "i32": "i", "i64": "q", "f64": "d"}
    types = {name + end: order + code for name, code in codes.items() for end, order in (("", ">"), ("le", "<"))}
    payloads = [random.Random(seed).randbytes(9) for seed in range(30)]
    rule = ".emit(v: [%s])" % ", ".join(f'unpack(value, 1, "{name}")' for name in types)
    assert [event["v"] for event in Run(tmp_path, 'format: "bytes"', payloads, rule=rule).events] == [
        [struct.unpack_from(code, payload, 1)[0] for code in types.values()] for payload in payloads
    ]


def test_protobuf_numbers_and_defaults(tmp_path):
    low = dict.fromkeys(["i32", "s32", "sf32"], -(2**31)) | dict.fromkeys(["i64", "s64", "sf64"], -(2**63))
    values = low | {"u32": 2**32 - 1, "f32": 2**32 - 1, "u64": 2**64 - 1, "f64": 2**64 - 1, "single": 21.3}
    run = Run(tmp_path, schema("Numbers"), [protobuf("plant.Numbers", **values), b""])
    assert run.events == [values, dict.fromkeys(values, 0)]


def test_protobuf_after_a_schema_registry_header(tmp_path):
    """The message indexes are [1], then [7, 0], which the local file lacks, and then [0] in its short form."""
    header, message = b"\0\0\0\0\7", protobuf("plant.Numbers", i32=5)
    refused = [header + b"\0" + message, header + b"\x03", header + b"\x02\x02\xff"]
    run = Run(tmp_path, schema("Numbers"), [header + b"\2\2" + message, header + b"\4\x0e\0" + message, *refused])
    assert [event["i32"] for event in run.events] == [5, 5] and run.dead == refused
    assert "select plant.Reading instead of plant.Numbers" in run.log and "Avro is not supported" in run.log
    assert [event["battery"] for event in Run(tmp_path, schema("Reading"), [header + b"\0\x18\x09"]).events] == [9]


def test_json_after_a_schema_registry_header_is_forwarded_without_it(tmp_path):
    run = Run(tmp_path, 'format: "json"', [b'\0\0\0\0\7{"a":1}', b'\0\0\0\0\7{"a":'])
    assert run.outputs == [("out", b'{"a":1}'), ("dead", b'\0\0\0\0\7{"a":')]


def test_protobuf_merges_repeated_records_and_skips_unknown_fields(tmp_path):
    extra = {"a": [1.5, None, {"b": "c"}], "d": False}
    first = message_type("plant.Machine")(
        mode=-1, samples=[-1, 2], name="x", last={"sensor": "s"}, labels={0: "", 7: "y"}
    )
    first.extra.update(extra)
    second = protobuf(
        "plant.Machine", serial=b"\1", speed=0, last={"battery": 5}, parts=[{"mode": 9}], at={"seconds": 1}, load={}
    )
    unpacked_sample, unknown_field = b"\x10\x06", b"\x78\x01"
    assert Run(
        tmp_path, schema("Machine"), [first.SerializeToString() + second + unpacked_sample + unknown_field]
    ).events == [
        {
            "mode": "FAULT",
            "samples": [-1, 2, 3],
            "parts": [{"mode": 9, "samples": [], "parts": [], "labels": {}}],
            "labels": {"0": "", "7": "y"},
            "serial": [1],
            "speed": 0,
            "last": {"sensor": "s", "value": 0, "battery": 5, "active": False, "timestamp": 0},
            "at": "1970-01-01T00:00:01.000Z",
            "extra": extra,
            "load": 0,
        }
    ]


def nest(*tags, depth):
    """Encodes Protobuf messages within each other, deeper than the Python library can."""
    data = b""
    for tag in tags * depth:
        data = tag + bytes([len(data) & 127 | 128, len(data) >> 7 & 127 | 128, len(data) >> 14]) + data
    return data


HOSTILE = {
    "cbor": (
        'format: "cbor"',
        b"\xa0",
        {
            b"\x9a\xff\xff\xff\xff": "truncated",
            b"\x7b" + b"\xff" * 8: "truncated",
            b"\x81" * 9999: "nested too deeply",
            b"\xd8\x63" * 9999: "nested too deeply",
            b"\xa0\0": "extra data at offset 1",
            b"\xa1\x80\0": "map key",
            b"\xff": "break",
            cbor2.dumps([1e-300] * 10001): "more than 10000 floats",
            cbor2.dumps([{}] * 10001): "more than 10000 events",
        },
    ),
    "msgpack": (
        'format: "msgpack"',
        b"\x80",
        {
            b"\xdd\xff\xff\xff\xff": "truncated",
            b"\x91" * 9999: "nested too deeply",
            b"\xc1": "invalid type",
            b"": "truncated",
        },
    ),
    "gzip": (
        'compression: "gzip"',
        gzip.compress(b"{}"),
        {
            gzip.compress(bytes(1 << 20)) * 100: "exceeds 1 MiB",
            gzip.compress(b"{}")[:-1]: "truncated",
            b"{}": "incorrect header",
            gzip.compress(b"{"): "invalid JSON",
        },
    ),
    "bytes": ('format: "bytes"', b"1" * 100 + b" " * 9900, {bytes(10001): "up to 10000 bytes"}),
    "protobuf": (
        schema("Machine"),
        b"",
        {
            nest(b"\x1a", depth=5000): "nested too deeply",
            b"\x1a\x7f": "truncated field",
            b"\x0a\0": '"mode" of plant.Machine has another type',
            b"\x1a\0" * 150000: "too large",
        },
    ),
}


@pytest.mark.parametrize("name", HOSTILE)
def test_a_bad_payload_is_one_unchanged_dead_letter(tmp_path, name):
    parameters, good, bad = HOSTILE[name]
    run = Run(tmp_path, parameters, [message for payload in bad for message in (payload, good)])
    assert run.dead == list(bad) and len(run.events) == len(bad)
    for expected, cause in zip(bad.values(), run.causes, strict=True):
        assert expected in cause


def test_the_dead_letter_of_an_event_without_a_time_omits_the_rest_of_its_batch(tmp_path):
    single = cbor2.dumps({"n": 1})
    run = Run(tmp_path, 'format: "cbor", time: t', [single, cbor2.dumps([{"t": NOW + 1}, {"n": 2}, {"t": NOW}])])
    assert (run.dead, run.events) == ([single, b'{"n":2}'], [{"t": NOW}, {"t": NOW + 1}])
    assert "no event contains" not in run.log


@pytest.mark.parametrize(
    "parameters,message",
    [
        (schema("Readng"), "does not define the message `plant.Readng`, but `plant.Reading`"),
        (schema("Reading").replace("plant.desc", "p.vpl"), "not a Protobuf descriptor set"),
        (schema("Reading").replace("plant.desc", "gone"), "schema file `gone`"),
        ('format: "protobuf"', "requires `schema` and `message`"),
        ('format: "gzip"', 'write `compression: "gzip"`'),
        ("rebirth: true", "does not apply to the format `json`"),
        (SPARKPLUG + ', share: "s"', "a shared subscription delivers only some messages"),
    ],
)
def test_invalid_parameters_are_explained(tmp_path, parameters, message):
    run = Run(tmp_path, parameters, [])
    assert run.status != 0 and message in run.log


# ---- Sparkplug B ----
def birth(path, name, alias=1, **fields):
    return sparkplug(path, {"name": name, "alias": alias, "datatype": INT16, "null": True}, **fields)


def data(path, value=5, **fields):
    return sparkplug(path, {"alias": 1, "int": value % 2**32}, **fields)


def session(path, number):
    return sparkplug(path, {"name": "bdSeq", "datatype": INT64, "long": number}, timestamp=NOW)


def test_sparkplug_takes_names_and_data_types_from_the_birth(tmp_path):
    table = {
        "columns": ["a", "b"],
        "types": [INT8, STRING],
        "rows": [{"cells": [{"int": 255}, {"text": "x"}]}, {"cells": [{}, {}]}],
    }
    cases = [
        (INT8, {"int": 251}, -5),
        (INT8, {"int": 2**32 - 5}, -5),
        (INT16, {"int": 2**15}, -(2**15)),
        (INT32, {"int": 2**32 - 1}, -1),
        (INT64, {"long": 2**63}, -(2**63)),
        (UINT32, {"int": 2**32 - 1}, 2**32 - 1),
        (UINT32, {"long": 2**31}, 2**31),
        (UINT64, {"long": 2**64 - 1}, 2**64 - 1),
        (FLOAT, {"single": 21.3}, 21.3),
        (DOUBLE, {"real": -0.1}, -0.1),
        (BOOLEAN, {"flag": False}, False),
        (STRING, {"text": 'a"\0é'}, 'a"\0é'),
        (INT32, {"null": True, "int": 0}, None),
        (13, {"long": NOW}, NOW),
        (17, {"raw": b"\0\xff"}, [0, 255]),
        (23, {"raw": struct.pack("<2h", -30000, 1)}, [-30000, 1]),
        (30, {"raw": struct.pack("<f", 1.23)}, [1.23]),
        (32, {"raw": b"\3\0\0\0\x60"}, [False, True, True]),
        (33, {"raw": b"ab\0\0"}, ["ab", ""]),
        (TABLE, {"table": table}, [{"a": -1, "b": "x"}, {"a": None, "b": None}]),
    ]
    run = Run(
        tmp_path,
        SPARKPLUG,
        [
            sparkplug(
                "DBIRTH/n/d",
                *({"name": f"m{i}", "alias": i, "datatype": c[0], **c[1]} for i, c in enumerate(cases)),
                timestamp=NOW,
            ),
            sparkplug(
                "DDATA/n/d", *({"alias": i, "timestamp": NOW + i, **c[1]} for i, c in enumerate(cases)), timestamp=1
            ),
            sparkplug("DDATA/n/d", *({"name": f"m{i}", **c[1]} for i, c in enumerate(cases))),
        ],
    )
    assert run.pick("device", "name", "value") == [("d", f"m{i}", c[2]) for i, c in enumerate(cases)] * 3
    assert [t - NOW for t, in run.pick("timestamp")] == [0] * len(cases) + list(range(len(cases))) + [3602000] * len(
        cases
    )


def test_sparkplug_templates_and_properties(tmp_path):
    members = [
        {"name": "rpm", "datatype": INT16, "int": 1},
        {"name": "fan", "datatype": TEMPLATE, "template": {"metrics": [{"name": "rpm", "datatype": INT8, "int": 2}]}},
    ]
    instance = {"ref": "Motor", "metrics": members, "parameters": [{"name": "offset", "type": INT8, "int": 254}]}
    update = {
        "metrics": [
            {"name": "rpm", "int": 255},
            {"name": "fan", "template": {"metrics": [{"name": "rpm", "int": 255}]}},
        ]
    }
    unit = {"keys": ["unit"], "values": [{"text": "1/min"}]}
    properties = {
        "keys": ["Quality", "a", "b", "c"],
        "values": [{"type": INT32, "int": 192}, {"null": True}, {"set": unit}, {"list": {"items": [unit]}}],
    }
    run = Run(
        tmp_path,
        SPARKPLUG,
        [
            sparkplug(
                "NBIRTH/n",
                {"name": "Motor", "template": {"definition": True, "metrics": members}},
                {"name": "m", "alias": 1, "datatype": TEMPLATE, "template": instance},
            ),
            sparkplug("NDATA/n", {"alias": 1, "template": update, "properties": properties, "historical": True}),
        ],
    )
    assert run.pick("name", kind="definition") == [("Motor",)]
    assert run.pick("value", "template", "parameters", "historical") == [
        ({"rpm": 1, "fan": {"rpm": 2}}, "Motor", {"offset": -2}, None),
        ({"rpm": 255, "fan": {"rpm": -1}}, None, None, True),
    ]
    assert run.events[-1]["properties"] == {"Quality": 192, "a": None, "b": {"unit": "1/min"}, "c": [{"unit": "1/min"}]}


def test_sparkplug_sessions(tmp_path):
    run = Run(
        tmp_path,
        SPARKPLUG,
        [
            session("NBIRTH/n", 0),
            birth("DBIRTH/n/a", "x"),
            birth("DBIRTH/n/b", "y"),
            session("NDEATH/n", 255),
            data("DDATA/n/a", 1),
            data("DDATA/n/b", 2),
            sparkplug("DDEATH/n/a", timestamp=NOW + 7),
            data("DDATA/n/a", 3),
            data("DCMD/n/b", 4),
            session("NDEATH/n", 0),
            data("DDATA/n/b", 5),
            session("NBIRTH/n", 1),
            birth("DBIRTH/n/b", "z"),
            data("DDATA/n/b", 6),
            session("NBIRTH/n", 2),
            data("DDATA/n/b", 7),
            ("spBv1.0/STATE/scada", b'{"online":true,"timestamp":5}'),
            ("spBv1.0/STATE/scada", b"OFFLINE"),
        ],
    )
    assert [row[1:] for row in run.pick("message", "name", "value") if row[0] == "DDATA"] == [
        ("x", 1),
        ("y", 2),
        ("z", 6),
    ]
    assert run.dead == [data("", n)[1] for n in (3, 5, 7)] and "set `rebirth: true`" in run.causes[0]
    assert run.pick("device", kind="birth") == [(None,), ("a",), ("b",), (None,), ("b",), (None,)]
    assert run.pick("device", "timestamp", kind="death") == [(device, NOW + 7) for device in ("a", None, "b")]
    assert run.pick("host", "online", "timestamp", kind="state") == [("scada", True, 5), ("scada", False, NOW + 7)]


def run_sessions(tmp_path, script, encode=lambda n: [{"name": "bdSeq", "datatype": INT64, "long": n}]):
    """In the script, `b3` is a birth of the node and a device with bdSeq 3, `d3` is a will, `r` is a reading, `gap` is a
    lost message, `miss` is a lost birth and `hour` is a pause.
    Returns the node's births and deaths and the readings as + - and r."""
    messages, seq = [], 0
    for step in script.split():
        seq += step in ("r", "gap")
        if step == "hour":
            messages += [sparkplug("NCMD/n")] * 3601
        elif step == "miss":
            seq = 1
        elif step == "r":
            messages.append(data("DDATA/n/a", seq=seq))
        elif step[0] == "b":
            bd_seq, seq = {"name": "bdSeq", "alias": 9, "datatype": INT64, "long": int(step[1:])}, 1
            messages += [sparkplug("NBIRTH/n", bd_seq, seq=0), birth("DBIRTH/n/a", "x", seq=1)]
        elif step[0] == "d":
            messages.append(sparkplug("NDEATH/n", *encode(int(step[1:]))))
    events = Run(tmp_path, SPARKPLUG, messages).events
    states = [e["online"] for e in events if "online" in e and e["device"] == "a"]
    signs = [
        "r" if e.get("value") == 5 else "-+"[e["online"]] if "online" in e and not e["device"] else "" for e in events
    ]
    assert not states or "".join("-+"[state] for state in states) == "".join(signs).replace("r", "")
    return "".join(signs)


@pytest.mark.parametrize(
    ("script", "expected"),
    [
        ("b3 b0 d3 r d0", "++r-"),  # The node has restarted its bdSeq.
        ("b1 b0 d1 r", "++r"),
        ("b0 d7 r", "+r"),
        ("b3 b0 gap r d3 r", "++rr"),
        ("b254 b255 b0 b1 d255 d254 d0 d0 r d1", "++++r-"),
        ("b3 b4 hour d3 r", "++r"),
        ("b3 d3 d3 r", "+-"),  # A repeated will.
        ("b3 d3 b0 d3 r", "+-+r"),
        ("b3 b4 d4 d3", "++-"),
        ("b0 d0 b0 d0", "+-+-"),
        ("b1 d1 b0 d1 r", "+-+r"),
        ("b3 d3 b0 r d3 r", "+-+rr"),
        ("b3 d3 b4 gap r d3 r", "+-+rr"),
        ("b1 b0 d1 d1 r", "++r"),
        ("b1 r b0 gap r d1 r r", "+r+rrr"),
        ("b1 r b0 gap r d1 gap r r", "+r+rrr"),
        ("b256 r b0 d256 r d0", "+r+r-"),
        ("b3 d3 r d3", "+-"),
        ("b3 b4 d4 r d3 d4", "++-"),
        ("d3 d3 d4 r d4", "--"),  # The births were missed.
        ("b0 d0 b1 d1 b2 d2 b0 r r r miss r r d2", "+-+-+-+rrrrr-"),
        ("b0 d0 b1 d1 b0 miss r r d1", "+-+-+rr-"),
        ("b0 d0 b1 d1 b2 d2 b0 hour miss d2", "+-+-+-+-"),
        ("b1 b0 d1 r miss r d1", "++rr-"),
        ("b3 r r d4 miss r", "+rr-"),
        ("b3 d3 d4", "+--"),
        ("b9 gap r d0", "+r-"),
        ("b1 hour d0 b1 d0", "+-+-"),  # The births of this node are ahead by one.
        ("b0 b0 d0 r r d0 d0", "++-+rr-"),  # Only the next reading shows that this was a restart.
        ("b0 r b0 d0 gap r r r", "+r+-+rrr"),
        ("b0 b0 d0" + " gap" * 16 + " r r", "++-"),
    ],
)
def test_sparkplug_counts_only_the_will_of_the_current_session(tmp_path, script, expected):
    assert run_sessions(tmp_path, script) == expected


@pytest.mark.parametrize(
    "encode",
    [
        lambda n: [{"alias": 9, "long": n}],
        lambda n: [{"alias": 8, "int": n}],
        lambda n: [{"name": "other", "int": 0}, {"alias": 9, "int": n}],
        lambda n: [{"name": "bdSeq", "datatype": INT8, "int": (n - 256) % 2**32 if n else 0}],
        lambda n: [{"name": "BDSEQ", "real": n}],
        lambda n: [{"name": "bdSeq", "single": n}],
        lambda n: [{"name": "bdSeq", "text": str(n)}],
    ],
)
def test_sparkplug_finds_the_session_of_a_will(tmp_path, encode):
    assert run_sessions(tmp_path, "b200 b0 d200 r d0 d0", encode) == "++r-"


def test_sparkplug_counts_a_will_without_a_session_once(tmp_path):
    assert run_sessions(tmp_path, "b3 d0 d0", lambda n: []) == "+-"


def test_sparkplug_requests_a_rebirth_at_a_limited_rate(tmp_path):
    unborn = [data("NDATA/n")] * 12
    in_order = [birth("NBIRTH/n", "x", seq=0), *(data("NDATA/n", seq=n % 256) for n in range(1, 260))]
    run = Run(tmp_path, SPARKPLUG + ", rebirth: true", [*unborn, *in_order, data("NDATA/n", seq=5)])
    requests = [message_type("edge.Payload").FromString(p) for topic, p in run.outputs if topic == "spBv1.0/g/NCMD/n"]
    assert [(r.timestamp - NOW) // 1000 - 3600 for r in requests] == [0, 10, 272]
    assert [(m.name, m.datatype, m.flag) for m in requests[0].metrics] == [("Node Control/Rebirth", BOOLEAN, True)]
    assert len(run.dead) == 12 and len(run.pick("name")) == 261


def test_sparkplug_delivers_the_good_metrics_of_a_bad_message(tmp_path):
    twins = sparkplug(
        "NBIRTH/n",
        *({"name": name, "alias": alias, "datatype": INT8} for name, alias in zip("abc", (1, 2, 2), strict=True)),
    )
    bad = [
        sparkplug("NDATA/n", {"alias": 2}, {"alias": 1, "int": 1}, {"alias": 3}),
        sparkplug("NDATA/n", {"name": "v", "datatype": 23, "raw": b"\1"}, {"alias": 1, "int": 2}),
        ("spBv1.0/g/NDATA/n", nest(b"\x0a\x01t\x92\x01", b"\x12", depth=5000)),
        ("spBv1.0/g/NDATA/n", b"\x12\0" * 300000),
        sparkplug("NDATA/n", uuid="SPBV1.0_COMPRESSED"),
        data("DDATA/n"),
        ("spBv1.0/g/NBIRTH/n", b"\xff"),
        data("NDATA/n"),
    ]
    causes = ["2 of 3", "truncated", "too deeply", "too large", "compress", "topic", "invalid", "unknown metric alias"]
    run = Run(tmp_path, SPARKPLUG, [twins, *bad])
    assert run.pick("name", "value")[3:] == [("a", 1), ("a", 2)] and run.dead == [payload for _, payload in bad]
    for expected, cause in zip(causes, run.causes, strict=True):
        assert expected in cause


def test_sparkplug_aliases_stay_within_the_state_budget(tmp_path):
    births = [birth(f"NBIRTH/n{i}", "x" * 200000) for i in range(3)]
    messages = [*births, data("NDATA/n1"), data("NDATA/n2"), sparkplug("NDEATH/n0"), births[2], data("NDATA/n2")]
    run = Run(
        tmp_path,
        SPARKPLUG + ", rebirth: true",
        messages,
        "--state-budget",
        "1MiB",
        rule=".where(value == 5).emit(node)",
    )
    assert [event["node"] for event in run.events] == ["n1", "n2"] and len(run.outputs) == 4
    assert ["raise the state budget" in cause for cause in run.causes] == [True, True]


def test_a_relayed_point_keeps_its_tags_and_types_when_it_is_marked(tmp_path):
    (tmp_path / "p.vpl").write_text(
        'stream S = E.from(mq, topic: "in", format: "influx").partition_by(host).window(1m)'
        '.to(mq, topic: "out", format: "influx")'
    )
    series = "m,long=" + "x" * 1100 + ",host=h"
    lines = "".join(f">in {series}{n} v=1i,host=2{',_incomplete=f' * (n % 2)} 7\n" for n in range(2000))
    done = perun(None, "simulate", tmp_path / "p.vpl", "-", "--state-budget", "1MiB", stdin=lines)
    marked = [line for line in done.stdout.splitlines() if "true" in line]
    assert marked and all(re.fullmatch(rf"{series}\d+ v=1i,host_field=2,_incomplete=true 7", line) for line in marked)
