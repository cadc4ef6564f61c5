"""Encodes values in the payload formats, including values that a library would refuse to encode.

A string represents each byte that is not valid UTF-8 as a surrogate, like Python's `surrogateescape` error handler.
"""
import json
import re
import struct


class RawJson(str):
    """JSON text that is written unchanged. Other formats encode it as a string."""


def to_bytes(text):
    return text.encode(errors="surrogateescape")


def json_text(value):
    match value:
        case RawJson():
            return value
        case list():
            return "[" + ",".join(map(json_text, value)) + "]"
        case dict():
            return "{" + ",".join(f'"{name}":{json_text(item)}' for name, item in value.items()) + "}"
        case str():
            return json.dumps(value, ensure_ascii=len(value) % 2 == 0)  # Both spellings of a character occur.
    return json.dumps(value)


def to_json(value):
    return to_bytes(json_text(value))


def to_cbor(value):
    match value:
        case None | bool():
            return {None: b"\xf6", False: b"\xf4", True: b"\xf5"}[value]
        case int() if 0 <= value < 2**64:
            return struct.pack(">BQ", 0x1B, value)
        case int() if -(2**64) <= value < 0:
            return struct.pack(">BQ", 0x3B, -1 - value)
        case int() | float():
            return struct.pack(">Bd", 0xFB, value)
        case str():
            return struct.pack(">BI", 0x7A, len(to_bytes(value))) + to_bytes(value)
        case list():
            return struct.pack(">BI", 0x9A, len(value)) + b"".join(map(to_cbor, value))
    return struct.pack(">BI", 0xBA, len(value)) + b"".join(to_cbor(x) for pair in value.items() for x in pair)


def to_msgpack(value):
    match value:
        case None | bool():
            return {None: b"\xc0", False: b"\xc2", True: b"\xc3"}[value]
        case int() if 0 <= value < 2**64:
            return struct.pack(">BQ", 0xCF, value)
        case int() if -(2**63) <= value < 0:
            return struct.pack(">Bq", 0xD3, value)
        case int() | float():
            return struct.pack(">Bd", 0xCB, value)
        case str():
            return struct.pack(">BI", 0xDB, len(to_bytes(value))) + to_bytes(value)
        case list():
            return struct.pack(">BI", 0xDD, len(value)) + b"".join(map(to_msgpack, value))
    return struct.pack(">BI", 0xDF, len(value)) + b"".join(to_msgpack(x) for pair in value.items() for x in pair)


# ---- InfluxDB line protocol ----


def influx_value(value):
    if type(value) is int:
        return f"{value}i"
    return json.dumps(json_text(value) if isinstance(value, (list, dict)) else value, ensure_ascii=False)


def influx_name(value):
    return re.sub(r"[ ,=]", r"\\\g<0>", str(value))


def to_influx(value):
    """Encodes an event or a list of events. The field `site` is also the measurement, and `id` is a tag."""
    if isinstance(value, list):
        return b"\n".join(map(to_influx, value))
    fields = [f"{name}={influx_value(item)}" for name, item in value.items() if item is not None and name != "id"]
    time = value["ts"] if type(value.get("ts")) is int else ""
    return to_bytes(f"{influx_name(value.get('site'))},id={influx_name(value.get('id'))} {','.join(fields)} {time}")


# ---- Protobuf ----

DOUBLE, INT64, BOOL, STRING, MESSAGE = 1, 3, 8, 9, 11
OPTIONAL, REPEATED = 1, 3
# The fields of the recursive message type t.M, numbered from 1.
SCHEMA = dict(id=STRING, site=STRING, v=DOUBLE, w=INT64, on=BOOL, ts=INT64, s=STRING, arr=MESSAGE, obj=MESSAGE)


def varint(number):
    number %= 2**64
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def field(number, value):
    """Encodes a Protobuf field. The type of the value selects the wire type."""
    match value:
        case int():
            return varint(number << 3) + varint(value)
        case float():
            return varint(number << 3 | 1) + struct.pack("<d", value)
        case bytes():
            return varint(number << 3 | 2) + varint(len(value)) + value
        case str():
            return field(number, to_bytes(value))
    return field(number, to_json(value))


def descriptor_set():
    """Returns SCHEMA as a FileDescriptorSet."""
    message = field(1, "M")
    for number, (name, kind) in enumerate(SCHEMA.items(), 1):
        label = REPEATED if name == "arr" else OPTIONAL
        type_name = field(6, ".t.M") if kind == MESSAGE else b""
        message += field(2, field(1, name) + field(3, number) + field(4, label) + field(5, kind) + type_name)
    return field(1, field(1, "t.proto") + field(2, "t") + field(4, message) + field(12, "proto3"))


def to_protobuf(event):
    """Omits the values that do not fit SCHEMA."""
    data = b""
    for number, (name, kind) in enumerate(SCHEMA.items(), 1):
        value = event.get(name)
        if kind == MESSAGE:
            items = value if isinstance(value, list) else [value]
            data += b"".join(field(number, to_protobuf(item)) for item in items if isinstance(item, dict))
        elif kind == STRING and value is not None:
            data += field(number, value if isinstance(value, str) else json_text(value))
        elif isinstance(value, (int, float)) and abs(value) < 2**64:
            data += field(number, float(value) if kind == DOUBLE else int(value))
    return data
