"""Generates event files. Most messages are ordinary readings of a few devices, so that the operators build up state."""
import base64
import dataclasses
import gzip
import math
import re

from encoders import RawJson, field, to_bytes, to_cbor, to_influx, to_json, to_msgpack, to_protobuf

START, START_MS = "2026-03-28T22:00:00Z", 1774735200000  # Three hours before a change to daylight saving time.
YEAR_1_MS, YEAR_10000_MS, DAY_MS = -62135596800000, 253402300800000, 86400000
PROBE_TOPIC, PROBE_DEAD_LETTERS = "probe", "dead/probe"

FORMATS = ["json", "influx", "cbor", "msgpack", "protobuf", "value", "bytes", "sparkplug"]
BATCH_ENCODERS = {"json": to_json, "cbor": to_cbor, "msgpack": to_msgpack, "influx": to_influx}
SCHEMA_REGISTRY_HEADER = b"\0\0\0\0\1"

ODD_NUMBERS = [0, -1, 2**31, 2**53 + 1, 2**63 - 1, 2**63, -(2**63), 2**64 - 1, 2**64, 10**30]
ODD_NUMBERS += [1e308, 1.7e308, -1e308, 5e-324, -0.0, 1.0, 2.0, 0.1, 1e16, 2.0**63, 1e-300, 2.5e11]
ODD_STRINGS = ["", "1", "1.0", "n/a", "true", "-0", "1e400", "\0", "a/b+#", "é☕𝄞", "\\", '"', "%s%n", "ff38"]
ODD_STRINGS += ["9999-12-31T23:59:59Z", "0001-01-01T00:00:00+23:59", '{"v":[1]}', '"\\ud800"', "a b,c=d\n"]
ODD_JSON = ["1e400", "-0", "1.000", "1E2", '"\\ud800"', '"\\u0031"', "0." + "3" * 400, "[ ]", '{"v":1,"v":2}']
ODD_NAMES = ["type", "event_type", "timestamp", "key", "_partition", "_time", "data", "A", "value", "labels", "", "é"]
ODD_LEVELS = ["", "x" * 5000, "é", "1.0", "%B0", "\\", "a/b", "\udcff" * 3000]
# Latin-1, a truncated character, a surrogate, an overlong encoding and a code point above U+10FFFF.
INVALID_UTF8 = [b"\xb0C ", b"ab\xf0", b"\xed\xa0\x80", b"a\xc0\x80", b"\xf4\x90\x80\x80"]
STRING_SIZES = [7, 15, 16, 23, 24, 250, 256, 1025, 4097]
LARGE_STRING_SIZES = [20000, 65500, 65536, 70000]
DEPTHS = [30, 60, 61, 62, 63, 64, 64]  # Values can have 64 levels.


@dataclasses.dataclass
class Route:
    """An input stream, on which the programs and the traffic of a seed agree."""

    name: str
    connector: str
    format: str
    is_gzip: bool

    def filter(self):
        if self.format == "sparkplug":
            return f"spBv1.0/{self.name}/#"
        return self.topic(">" if self.connector == "bus" else "#")

    def topic(self, *levels):
        if self.connector == "log":
            return f"in-{self.name}"
        return ("." if self.connector == "bus" else "/").join(["in", self.name, *levels])


def random_route(rng, name, payload_format):
    connector = "mq" if payload_format == "sparkplug" else rng.choice(["mq"] * 8 + ["bus", "log"])
    return Route(name, connector, payload_format, is_gzip=rng.random() < 0.1)


def random_routes(rng, seed):
    """The last route cycles through the formats, so that a few consecutive seeds cover them all."""
    formats = [*rng.choices(FORMATS + ["json"] * 12 + ["influx"], k=2), FORMATS[seed % len(FORMATS)]]
    return [random_route(rng, name, payload_format) for name, payload_format in zip("ABC", formats)]


class Traffic:
    """Generates one event file. Each file has its own mix of faults, so that rare values meet in one state."""

    def __init__(self, rng, routes):
        self.rng = rng
        self.routes = routes
        self.devices = rng.choice([1, 3, 3, 8, 200])
        self.step_ms = rng.choice([5, 300, 1000, 5000, 60000])
        self.padding = rng.choice([0, 0, 0, 30, 300, 5000])
        self.start_ms = rng.choice([START_MS] * 12 + [0, YEAR_10000_MS - 40 * self.step_ms])
        self.odd_share = rng.choice([0, 0.01, 0.05, 0.15])
        self.disorder_share = rng.choice([0, 0.1, 0.5])
        self.extreme_share = rng.choice([0, 0, 0, 0.3, 0.9])
        self.deep_share = rng.choice([0, 0, 0.4])
        self.invalid_share = rng.choice([0, 0.02, 0.1])
        self.elapsed_ms = 0
        self.sparkplug_sequence = 0
        self.invalid_probes = []  # The payloads that must become dead letters.

    def chance(self, share):
        return self.rng.random() < share

    # ---- Values ----

    def text(self, usual):
        """Returns the usual text, or sometimes one that is not valid UTF-8."""
        if self.chance(self.invalid_share):
            return self.rng.choice(INVALID_UTF8).decode(errors="surrogateescape")
        return usual

    def deep_value(self):
        value, map_share = 1, self.rng.choice([0, 0.5, 1])
        for _ in range(self.rng.choice(DEPTHS)):
            value = {"obj": value} if self.chance(map_share) else [value]
        return value

    def odd_value(self, depth=0):
        rng = self.rng
        containers = ["array", "array", "map", "deep", "wide"] if depth < 2 else []
        match rng.choice(["constant", "number", "number", "string", "json", "long", *containers]):
            case "constant":
                return rng.choice([None, None, None, True, False, math.inf, math.nan])
            case "number":
                return rng.choice(ODD_NUMBERS)
            case "string":
                return self.text(rng.choice(ODD_STRINGS))
            case "json":
                return RawJson(rng.choice(ODD_JSON))
            case "long":
                return rng.choice("xyé1") * rng.choice(STRING_SIZES + ([] if depth else LARGE_STRING_SIZES))
            case "array":
                return [self.odd_value(depth + 1) for _ in range(rng.choice([0, 1, 2, 2, 5]))]
            case "map":
                return {name: self.odd_value(depth + 1) for name in rng.sample(["id", "v", "ts", *ODD_NAMES], 3)}
            case "deep":
                return self.deep_value()
            case "wide":
                size = rng.choice([9, 33, 65] + ([] if depth else [300, 1100]))
                return rng.choice([list(range(size)), [1.0] * size, {f"k{i}": i for i in range(size)}])

    def time(self):
        ms = self.start_ms + self.elapsed_ms
        if self.chance(self.odd_share / 2):
            extreme = [0, -1, 1, 2**63 - 1, YEAR_1_MS, YEAR_10000_MS - 1]
            wrong = [ms * 1000, ms // 1000, ms + 0.5, str(ms), ms + 61000, ms + 6 * DAY_MS, ms - 40 * DAY_MS]
            return self.rng.choice(extreme + wrong)
        return ms + self.rng.randint(-20, 4) * self.step_ms if self.chance(self.disorder_share) else ms

    def number(self, usual):
        return self.rng.choice(ODD_NUMBERS) if self.chance(self.extreme_share) else usual

    def event(self, depth=0):
        rng = self.rng
        device = rng.randrange(self.devices)
        event = {
            "id": rng.choice([device] * 6 + [str(device), float(device)]),
            "site": rng.choice("nns"),
            "v": self.number(rng.randrange(100)),
            "w": self.number(rng.choice([rng.randrange(3), rng.random() * 9])),
            "on": self.chance(0.6),
            "ts": self.time(),
            "s": rng.choice(["run", "stop", "e=17;", "İßǆ☕𝄞", "p" * rng.randint(0, self.padding)]),
        }
        if self.chance(0.7 - depth / 2):
            event["arr"] = [self.event(depth + 1) if self.chance(0.7) else i for i in range(rng.randrange(4))]
            event["obj"] = self.event(2)
        if depth == 0:
            name = rng.choice(["id", "site", "s"])
            event[name] = self.text(event[name])
            if self.chance(self.deep_share):
                event["s"] = to_json(self.deep_value()).decode()
            if self.chance(self.deep_share / 2):
                event["obj"] = self.deep_value()
        for name in [*event, self.text(rng.choice(ODD_NAMES))]:
            if self.chance(self.odd_share):
                event[name] = self.odd_value(depth)
            elif self.chance(self.odd_share / 2):
                event.pop(name, None)
        return event

    # ---- Sparkplug B. The numbers are those of the specification's Protobuf schema. ----

    def sparkplug_value(self, is_birth):
        """Returns a data type and the encoded value of a metric."""
        rng = self.rng
        match rng.choice(["int", "double", "string", "array", "data set", "template", "mismatch"]):
            case "int":
                return rng.randint(1, 7), field(10, rng.randrange(2**32))
            case "double":
                return 10, field(13, rng.choice([rng.random() * 99] * 9 + [math.nan, math.inf]))
            case "string":
                return 12, field(15, self.text(rng.choice(ODD_STRINGS)))
            case "array":
                return rng.randint(22, 34), field(16, rng.randbytes(rng.choice([8, 9])))
            case "data set":
                row = field(1, field(1, 5)) * rng.randrange(3)
                return 16, field(17, field(2, self.text("column")) + field(3, 3) + field(4, row))
            case "template":
                return 19, field(18, field(2, self.sparkplug_metric(is_birth)))
            case "mismatch":
                return rng.randrange(40), field(rng.choice([11, 14]), rng.randrange(2**64))

    def sparkplug_metric(self, is_birth):
        alias, name = self.rng.choice(list(enumerate(["v", "w", "bdSeq", "s"])))
        datatype, value = self.sparkplug_value(is_birth)
        definition = field(1, self.text(name)) + field(4, datatype) if is_birth or self.chance(0.2) else b""
        return definition + field(2, alias) + value

    def sparkplug_message(self, route):
        kind = self.rng.choice(["NBIRTH", "DBIRTH", "NDATA", "DDATA", "DDATA", "DDATA", "NDEATH", "DDEATH"])
        self.sparkplug_sequence = 0 if kind == "NBIRTH" else (self.sparkplug_sequence + 1) % 256
        topic = f"spBv1.0/{route.name}/{kind}/{self.level(2)}" + (f"/{self.level(2)}" if kind[0] == "D" else "")
        metrics = b"".join(field(2, self.sparkplug_metric("BIRTH" in kind)) for _ in range(self.rng.randrange(4)))
        return topic, field(1, self.time()) + metrics + field(3, self.sparkplug_sequence)

    # ---- Messages ----

    def level(self, devices):
        if self.chance(self.odd_share):
            return self.rng.choice(ODD_LEVELS)
        return self.text(str(self.rng.randrange(devices))).strip()

    def message(self, route):
        """Returns a topic and a payload."""
        if route.format == "sparkplug":
            return self.sparkplug_message(route)
        topic = route.topic(self.rng.choice("nns"), self.level(self.devices))
        if route.format == "protobuf":
            return topic, to_protobuf(self.event())
        if route.format in ("value", "bytes"):
            return topic, to_json(self.rng.choice([self.event(), self.rng.randrange(99), self.odd_value()]))
        encode = BATCH_ENCODERS[route.format]
        if self.chance(0.08):
            return topic, encode([self.event(1) for _ in range(self.rng.choice([0, 2, 5, 30]))])
        return topic, encode(self.event())

    def damage(self, payload):
        """Returns the payload, or sometimes a damaged copy."""
        rng = self.rng
        if not self.chance(self.odd_share):
            return payload
        if self.chance(0.2):
            return SCHEMA_REGISTRY_HEADER + payload
        at = rng.randint(0, len(payload))
        replacement = rng.choice([b"", rng.randbytes(1), rng.choice(INVALID_UTF8), payload[:at][-9:]])
        return payload[:at] + replacement + payload[at + rng.choice([0, 1, 1, 4, len(payload)]) :]

    def attributes(self):
        text = "+retained " if self.chance(0.05) else ""
        if self.chance(0.4):
            value = self.rng.choice(["a", "b", "1", "", "h" * 300, "\\n", "\ufffd", 'é\\"'])
            text += f'+headers{{"{self.rng.choice(["h", "h", ":key"])}": "{value}"}} '
        return text

    def line(self, topic, payload, attributes=""):
        if not re.fullmatch(rb"[{\[][ -~]*[}\]]", payload):
            payload = b"base64:" + base64.b64encode(payload)
        return to_bytes(f"@{self.elapsed_ms}ms >{topic} {attributes}") + payload + b"\n"

    def message_line(self):
        route = self.rng.choice(self.routes)
        topic, payload = self.message(route)
        payload = self.damage(payload)
        if route.is_gzip:
            payload = self.damage(gzip.compress(payload, compresslevel=0, mtime=0))
        # An empty payload deletes the row of a table.
        return self.line(topic, b"" if self.chance(0.04) else payload, self.attributes())

    def injected_line(self):
        """Returns an event without a topic, like those of the API or the rows of a database."""
        event = self.event(1) | {"event_type": self.rng.choice(["Row", "Row", "RawA", "B", "E"])}
        return b"@%dms %b\n" % (self.elapsed_ms, to_json(event))

    def probe_line(self):
        """Returns a message whose outcome does not depend on the generated streams, because they do not read it."""
        if self.chance(0.8):
            return self.line(PROBE_TOPIC, to_json({"ts": START_MS + self.elapsed_ms}))
        self.invalid_probes.append(b'{"probe":%d,}' % len(self.invalid_probes))
        return self.line(PROBE_TOPIC, self.invalid_probes[-1])

    def event_file(self):
        lines = []
        for _ in range(self.rng.choice([30, 60, 60, 120])):
            self.elapsed_ms += self.rng.choice([0, 1, 1, 1, 2, 3]) * self.step_ms
            has_paused = self.chance(0.03)
            if has_paused:
                self.elapsed_ms += self.rng.choice([61000, 3600000])
            # A probe is the first input after the timers that this step of the clock fires.
            if has_paused or self.chance(0.15):
                lines.append(self.probe_line())
            lines.append(self.injected_line() if lines and self.chance(0.05) else self.message_line())
        return b"".join(lines)
