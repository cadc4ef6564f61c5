"""Generates programs from grammar.txt, and repairs the parts that do not compile."""
import pathlib
import re

import traffic
import vocabulary

PRELUDE = """\
# Multibyte characters make byte offsets differ from columns: ☕é𝄞
connector mq = mqtt(host: "broker")
connector web = http(url: "http://h")
connector pager = alertmanager(url: "http://h")
connector db = postgres(host: "h", database: "d", username: "u")
connector bus = nats(servers: "n")
connector log = kafka(brokers: "b")
connector disk = file(path: "out.txt")
connector out = console()
let limit = 50
fn twice(x): x * 2
fn digits(n):
    var text = ""
    for i in n % 300:
        text := text + to_string(i)
    text
fn nest(x, depth):
    var nested = x
    for i in depth % 100:
        nested := [nested]
    nested
fn parts(list):
    for x in list:
        emit Part(id: x.id ?? id, v: x.v ?? x, site, s, arr: list, w: x.w, obj: x)
"""
TABLES = {"File": 'table File = csv("t.csv")', "Rows": 'stream Rows = Row.from(db, query: "SELECT 1", refresh: 5m)'}
TABLE_FILE = b"id,site,v,w\n0,n,5,1\n1,s,50,\n2,n,,3\na,s,7.5,x\n"
PROBE = f'stream Probes = Probe.from(mq, topic: "{traffic.PROBE_TOPIC}", dead_letter: "{traffic.PROBE_DEAD_LETTERS}"'

TIME_FIELDS = {"sparkplug": "timestamp", "value": "value.ts", "bytes": f"{traffic.START_MS} + len(value)"}
# The short and the long durations of a program. Each long one is a multiple of each short one.
TIME_SCALES = [(["1s", "2s"], ["4s", "10s"]), (["5s", "10s"], ["30s", "1m"]), (["1m", "5m"], ["10m", "1h"])]
SIZES = [3, 8, 9, 16, 17, 31, 32, 33, 63, 64, 65, 129, 255, 256, 257, 1025]  # Around the compiler's limits.
EXPRESSION_DEPTH_MAX = 3
ONCE_PER_STREAM = [".window(", ".aggregate("]
PLACEHOLDER = re.compile(r"<(=?)([a-z_]+)(\?*)>")
CHANCES = {"": 1, "?": 0.4, "??": 0.15}

# repair() adds these texts where the compiler requires them.
REQUIRED_ARGUMENTS = {"E131": ["allowed_lateness: 0s", "idle: null"], "E132": ["keep: 1d"], "E133": ["expires: null"]}
SHARED_KEY = ".partition_by()"
BUILDER = re.compile(r"    \.(aggregate|select|emit( as \w+ )?)\([^*)]")  # An operator that drops the other fields.


def read_grammar():
    """Returns the alternatives of each rule. An alternative is repeated according to its weight."""
    rules = {}
    text = pathlib.Path(__file__).with_name("grammar.txt").read_text()
    for name, body in re.findall(r"(?m)^([a-z_ ]+):\n((?: .*\n)+)", text):
        assert name not in rules, f"grammar.txt defines {name} twice"
        rules[name] = []
        for alternative in re.split(r" ; |\n +", body.strip()):
            weight, template = re.fullmatch(r"(?:(\d+)x )?(.*)", alternative).groups()
            rules[name] += [template] * int(weight or 1)
    return rules


RULES = read_grammar() | {
    "operator_name": vocabulary.operators(),
    "function_name": vocabulary.functions(),
    "parameter_name": sorted({name for names in vocabulary.parameters().values() for name in names}),
}


class Generator:
    """Generates one program. A method `make_NAME` implements a rule that depends on the context."""

    def __init__(self, rng, routes):
        self.rng = rng
        self.routes = routes
        self.wildness = rng.choice([0, 0, 0, 0.05, 0.15, 0.4])
        self.has_event_time = rng.random() < 0.5
        short, long = rng.choice(TIME_SCALES)
        self.rules = RULES | {"short": short, "long": long}
        self.fixed = {}  # The expansions of <=name>.
        self.declarations = []
        self.streams = []
        self.parts = []  # The steps, sides and tables that an expression of the current stream can read.
        self.depth = 0
        self.serial = 0

    def program(self):
        self.declarations.append(self.expand("<event_declaration??>"))
        for route in self.routes:
            self.add_input(route)
        for _ in range(self.rng.randint(1, 9)):
            self.add_stream()
        if self.rng.random() < 0.7:
            self.declarations.append(PROBE + (", time: ts)" if self.has_event_time else ")"))
        body = "\n".join(self.declarations)
        tables = [declaration for name, declaration in TABLES.items() if name in body]
        return PRELUDE + "\n".join([*tables, body]) + "\n"

    def add_input(self, route):
        arguments = f'{route.connector}, topic: "{route.filter()}", format: "{route.format}"'
        arguments += {"protobuf": ', schema: "t.desc", message: "t.M"', "sparkplug": "<rebirth?>"}.get(route.format, "")
        if route.is_gzip:
            arguments += ', compression: "gzip"'
        if self.has_event_time:
            arguments += f", time: {TIME_FIELDS.get(route.format, 'ts')}<time_options>"
        arguments += "<input_options>" if route.connector == "mq" else "<log_options>"
        lateness = "<lateness_operator??>" if self.has_event_time else ""
        self.declare_stream(route.name, self.expand(f"Raw{route.name}.from({arguments}) {lateness}"))

    def add_stream(self):
        self.parts = []
        chain = self.expand("<source> <partition>" if self.rng.random() < 0.7 else "<source>")
        for _ in range(self.rng.choice([1, 1, 1, 2, 2, 3, 5])):
            operator = self.expand("<operator>")
            if not self.wildness and any(name in chain and name in operator for name in ONCE_PER_STREAM):
                self.declare_stream(self.stream_name(), chain)
                chain = self.streams[-1] + self.expand(" <partition>")
            chain += " " + operator
            if re.search(r"\.(emit|select|process|aggregate)\b", operator):
                self.parts = []
        self.declare_stream(self.stream_name(), chain + self.expand(" <sink?>"))

    def stream_name(self):
        padding = "x" * self.rng.choice(SIZES) if self.rng.random() < self.wildness / 25 else ""
        return f"S{self.make_serial()}{padding}"

    def declare_stream(self, name, chain):
        """Puts each operator on its own line, so that the line of an error identifies the operator."""
        self.declarations.append(f"stream {name} = " + re.sub(r" +(?=\.[a-z]|->)", "\n    ", chain.strip()))
        self.streams.append(name)

    def expand(self, template):
        return PLACEHOLDER.sub(self.expand_placeholder, template)

    def expand_placeholder(self, found):
        is_fixed, name, marks = found.groups()
        if not is_fixed:
            return self.expand_rule(name) if self.rng.random() < CHANCES[marks] else ""
        if name not in self.fixed:
            self.fixed[name] = self.expand(f"<{name}{marks}>")
        return self.fixed[name]

    def expand_rule(self, name):
        if name not in self.rules:
            return getattr(self, f"make_{name}")()
        is_expression = f"leaf {name}" in self.rules
        if is_expression and self.depth >= EXPRESSION_DEPTH_MAX:
            name = f"leaf {name}"
        elif f"wild {name}" in self.rules and self.rng.random() < self.wildness:
            name = f"wild {name}"
        self.depth += is_expression
        text = self.expand(self.rng.choice(self.rules[name]))
        self.depth -= is_expression
        return text

    def make_serial(self):
        self.serial += 1
        return str(self.serial)

    def make_upstream(self):
        """Prefers the inputs, because few events reach the end of a long chain of streams."""
        return self.rng.choice(self.streams if self.rng.random() < 0.5 else self.streams[: len(self.routes)])

    def make_side(self):
        self.parts.append(self.rng.choice([name for name in self.streams if name not in self.parts] or self.streams))
        return self.parts[-1]

    def make_alias(self):
        self.parts.append(chr(ord("a") + len(self.parts)))
        return self.parts[-1]

    def make_part(self):
        return self.rng.choice(self.parts or ["obj"])

    def make_prefix(self):
        return self.make_part() + "." if self.parts and self.rng.random() < 0.6 else ""

    def make_named_pattern(self):
        name = f"P{self.make_serial()}"
        self.declarations.append(self.expand(f"pattern {name} = <pattern> within <duration> <pattern_key?>"))
        return name

    def make_operator_with_stray_argument(self):
        return self.expand("<operator>").removesuffix(")") + self.expand(", <stray_argument>)")

    def make_repeated_operator(self):
        return self.expand("<operator>").replace(" .", ".") * self.rng.choice(SIZES[:8])

    def make_oversized(self):
        """Returns a long or deeply nested expression."""
        size = self.rng.choice(SIZES)
        if self.rng.random() < 0.5:
            before, after = self.expand("<wrapper>").split("@")
            return before * size + self.expand("<field>") + after * size
        terms = [self.rng.choice(["v", f"f{i}", f"obj.f{i}"]) for i in range(size)]
        return self.rng.choice([f"[{', '.join(terms)}]", " + ".join(terms), " or ".join(terms)])


def add_argument(line: str, argument: str) -> str:
    return line.removesuffix(")") + f", {argument})"


def has_item(line: str, name: str) -> bool:
    """Ignores the arguments of calls and the elements of arrays and maps."""
    items, count = line.partition("(")[2], 1
    while count:
        items, count = re.subn(r'"[^"]*"|[(\[{][^()\[\]{}"]*[)\]}]', "", items)
    return re.search(rf"(^|, ){name}[,:)]", items) is not None


def missing_texts(lines: list[str], at: int, code: str, message: str) -> set[tuple[int, str]]:
    """Returns the texts that the error on `lines[at]` requires, each with the index of its line."""
    if code == "E115" and "mix the devices" in message:
        return {(at - (lines[at].startswith("    .aggregate") and lines[at - 1].startswith("    .window")), SHARED_KEY)}
    if field := re.search(r"has no field `(\w+)`", message):
        return {
            (i, f"{field[1]}: null") for i in range(at) if BUILDER.match(lines[i]) and not has_item(lines[i], field[1])
        }
    return {(at, text) for text in REQUIRED_ARGUMENTS.get(code, []) if f"`{text.partition(':')[0]}`" in message}


def repair(program: str, errors: list[dict]) -> str:
    """Adds missing arguments, keys and fields, and removes the other lines with errors.

    Removing the first line of a declaration removes the whole declaration.
    """
    lines, added, removed = program.splitlines(), set(), set()
    for error in errors:
        texts = missing_texts(lines, error["line"] - 1, error["code"], error["message"])
        added |= texts
        removed |= set() if texts else {error["line"] - 1}
    for at, text in sorted(added):
        lines[at] = f"    {text}\n{lines[at]}" if text == SHARED_KEY else add_argument(lines[at], text)
    remaining, declaration = [], None
    for at, line in enumerate(lines):
        if not line.startswith(" "):
            declaration = at
        if at not in removed and declaration not in removed:
            remaining.append(line + "\n")
    return "".join(remaining)
