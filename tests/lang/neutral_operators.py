#!/usr/bin/python3
"""Metamorphic test: an operator that passes every event unchanged must not change the results of a rule.

    tests/lang/neutral_operators.py path/to/perun [--only RULE] [--seed N]

Each neutral operator is inserted at each position of each rule, with arrival time and with event time. The outputs must
equal those of the original rule, including their times and their order. Every supported operator in
common/vpl/syntax/operator_names.def must be listed in NEUTRAL or in NEVER_NEUTRAL.

The rules and generated programs are also cut into two streams at every operator. A cut must keep the results, apart from
the names of the streams, or fail to compile. If it fails, the corrected line in the error must compile.
"""
import argparse
import collections
import json
import pathlib
import random
import re
import subprocess
import sys
import tempfile

import random_programs

OPERATOR_TABLE = pathlib.Path(__file__).resolve().parents[2] / "common/vpl/syntax/operator_names.def"
TIMEOUT_S = 600  # Only guards against hangs.
MINUTE_MS = 60000
START, START_MS = "2026-03-28T23:00:00Z", 1774738800000  # Midnight in Berlin, before a day of 23 hours.
VARIANTS_PER_RUN = 25  # Starting a process takes longer than running a variant. A program has at most 256 streams.

# ---- Rules ----
# Each line declares a stream, and the last one is the result. A space precedes each operator at which the chain can be
# interrupted. Events have only the fields `id`, `dev` and `v`, and the steps or sides `a`, `b` and `c`. Each operator that
# builds an event names all three fields, because the neutral operators read them.
SUM = ".aggregate(dev, id: max(id), v: sum(v))"
TOTAL = ".aggregate(id: max(id), dev: null, v: [count(), sum(v)])"
HOURS = f"Hour = R .partition_by(dev) .window(1h){SUM}\n"
PAIR = ".emit(dev: a.dev, id: [a.id, b.id], v: a.v + (b.v ?? 0))"
COUNT = ".aggregate(id: last(id), dev: null, v: count())"
BERLIN = 'zone: "Europe/Berlin"'
RULES = {
    "filter": "S = R .where(v > 3) .emit(id, dev: topic(1), v)",
    "rollup": f"{HOURS}Half = Hour .partition_by(dev) .window(12h){SUM}\nS = Half .partition_by() .window(1d){TOTAL}",
    "zones": f"{HOURS}Day = Hour .partition_by(dev) .window(1d, {BERLIN}){SUM}\n"
    f"S = Day .partition_by(dev) .window(months: 1, {BERLIN}).aggregate(id: null, dev, v: collect(v))",
    "sliding": f"Slide = R .partition_by(dev) .window(2h, sliding: 1h){SUM}\nS = Slide .partition_by() .window(6h, sliding: 3h){TOTAL}",
    "empty windows": f"Hour = R .partition_by(dev) .window(1h, keep: 3h){SUM}\nS = Hour .partition_by() .window(6h){TOTAL}",
    "groups": f"Hour = R .window(1h).partition_by(dev){SUM}\nS = Hour .partition_by() .window(4h, align: 1h){TOTAL}",
    "released events": f"Held = R .partition_by(dev) .window(2h)\nS = Held .partition_by() .window(4h){TOTAL}",
    "time-weighted": f"{HOURS}S = Hour .partition_by(dev) .window(6h, keep: 1d).aggregate(id: null, dev, v: time_avg(v))",
    "sessions": f"Visit = R .partition_by(dev) .window(session: 1h){SUM}\nS = Visit .partition_by() .window(6h){TOTAL}",
    "counts": f"{HOURS}Three = Hour .partition_by(dev) .window(3){SUM}\nS = Three .partition_by() .window(6h){TOTAL}",
    "trailing": f"{HOURS}Recent = Hour .partition_by(dev) .window(last: 3h){SUM}\nS = Recent .partition_by() .window(6h){TOTAL}",
    "running": f"Run = R .partition_by(dev) .window(while: v > 4){SUM}\nS = Run .partition_by(dev) {SUM}",
    "changes": "S = R .partition_by(dev) .emit(id, dev, v: v - prev(v)) .changed(v > 0) .throttle(2h) .debounce(1h)",
    "topics": "Hour = R .partition_by(topic(1)) .window(1h).aggregate(id: max(id), dev: null, v: null)\n"
    "S = Hour .partition_by(topic(1)) .window(6h).aggregate(id: null, dev: topic(1), v: count())",
    "merge": f"{HOURS}Both = merge(Hour, P) .where(v > 1)\nS = Both .partition_by() .window(3h){TOTAL}",
    "lookup": f"{HOURS}S = P .lookup(Hour, dev).emit(id, dev, v: Hour.v) .partition_by() .window(3h){TOTAL}",
    "join": f"S = join(stream a = R, stream b = P).on(dev).window(2h) .where(a.v > 1) {PAIR}",
    "outer join": f"J = join(stream a = R, stream b = P?).on(dev).window(1h) {PAIR}\nS = J .partition_by() .window(6h){COUNT}",
    "window join": f"{HOURS}Other = P .partition_by(dev) .window(1h){SUM}\n"
    f"J = join(stream a = Hour, stream b = Other?).on(dev) {PAIR}\nS = J .partition_by() .window(6h){COUNT}",
    "sequence": f"S = R as a -> P where dev == a.dev as b -> R where dev == a.dev as c.within(4h) {PAIR}",
    "repetition": "S = P as a -> R+ as b -> P as c.partition_by(dev).within(9h) .emit(dev, id: a.id, v: len(b))",
    "absence": f"Lost = R as a -> not P.partition_by(dev).within(2h) {PAIR}\nS = Lost .partition_by() .window(6h){COUNT}",
    "window sequence": f"{HOURS}Rise = Hour as a -> Hour where v > a.v as b.partition_by(dev).within(2h) {PAIR}\n"
    f"S = Rise .partition_by() .window(6h){COUNT}",
    "timer": f"Tick = timer(1h) .emit(id: now(), dev: null, v: 1)\nBoth = merge(Tick, R) .where(v > 0)\nS = Both .partition_by() .window(3h){COUNT}",
}

# ---- Neutral operators ----
# In `text`, KEY restores the partition key, and PARTS lists the ids of the steps or sides. `declares` is added to the
# program. `applies` selects the places.
Neutral = collections.namedtuple("Neutral", "text declares applies", defaults=("", lambda place: True))
Place = collections.namedtuple("Place", "rule clock before key")  # `before` is the stream up to this position.
UNIQUE = "[id, dev, event_time()PARTS]"
ROWS = 'stream Rows = Row.from(mq, topic: "rows/+")'
SPLIT = "\nstream REST = HEAD KEY"  # Continues the chain in a new stream.


def is_in_order(place):
    """With event time, an operator that depends on the order of events sorts them and drops the late ones."""
    return place.clock != "disordered" and not (place.clock == "event time" and place.rule == "released events")


def allows_sorting(place):
    """A lookup in rows with a time waits for the watermark. The order of these rules' results shows arrival order."""
    return place.clock != "disordered" or place.rule not in ("filter", "topics", "timer")


def allows_limit(place):
    """The compiler refuses a limit on the events of a window, because it would not restart with the window."""
    return (
        place.rule != "released events" or not re.search(r"^Held|\.window", place.before) or "aggregate" in place.before
    )


def follows(pattern):
    """Selects the position directly after the head of a stream, if the head matches."""
    return lambda place: re.search(pattern, place.before) and " ." not in place.before


def allows_element_times(place):
    """A message then moves the watermark after it is processed, which changes the order of timers and events."""
    return follows("time: ts")(place) and place.rule not in ("lookup", "timer")


NEUTRAL = {
    "where": [Neutral(".where(id == id or true)"), Neutral(" KEY.where(prev(id) == 0 or true)", applies=is_in_order)],
    "filter": [Neutral(".filter(true)")],
    "having": [Neutral(".having(true)")],
    "select": [Neutral(".select(*)")],
    "emit": [Neutral(".emit()"), Neutral(".emit(*, extra: 1).emit(*, extra: null)")],
    "to": [Neutral('.to(mq, topic: "side")')],
    "print": [Neutral(".print()")],
    "log": [Neutral(".log(message: id)")],
    "tap": [Neutral('.tap(counter: "seen_total", labels: [dev])')],
    "context": [Neutral(".context(other)")],
    "partition_by": [Neutral(".partition_by(id) KEY", applies=lambda place: place.key)],
    "window": [Neutral(".window(1)" + SPLIT, applies=lambda place: is_in_order(place) and place.rule == "filter")],
    "distinct": [Neutral(f" KEY.distinct({UNIQUE})")],
    "limit": [Neutral(" KEY.limit(1000000000)", applies=allows_limit)],
    "first": [Neutral(f".emit().partition_by({UNIQUE}).first()" + SPLIT)],
    "changed": [Neutral(f" KEY.changed({UNIQUE})", applies=is_in_order)],
    "lookup": [
        Neutral(".lookup(File, dev)", 'table File = csv("rows.csv")'),
        Neutral(".lookup(File, dev).emit(*, row: File.site).emit(*, row: null)", 'table File = json("rows.json")'),
        Neutral(".lookup(Rows, dev)", ROWS),
        Neutral(".lookup(Rows, dev).lookup(Rows, dev)", ROWS),  # The second lookup shares the table of the first.
        Neutral(".lookup(Seen, dev)", "stream Seen = Reading.distinct(dev)", applies=allows_sorting),
    ],
    "process": [
        Neutral(".process(same())", "fn same():\n    emit Same(id, dev, v, a, b, c)", lambda p: "->" not in p.before)
    ],
    "unnest": [Neutral(".unnest([{}])"), Neutral(".unnest([{}], time: event_time())", applies=allows_element_times)],
    "on": [Neutral(".on(true)", applies=follows(r"join\("))],
    "within": [Neutral(".within(1000d)", applies=follows("->"))],
    "not": [Neutral(".not(Never)", applies=follows("->"))],
    "allowed_lateness": [Neutral(".allowed_lateness(0s)", applies=follows(r"0s\)$"))],
    "watermark": [Neutral(".watermark(0s)", applies=follows(r"0s\)$"))],
    # These change the structure of the program instead of adding an operator.
    "stream": [Neutral(SPLIT)],
    "merge": [
        Neutral("\nstream Empty = HEAD.where(false)\nstream REST = merge(Empty, HEAD) KEY"),
        # A join pairs windows only if the compiler can tell that all its inputs are results of windows.
        Neutral("\nstream REST = merge(HEAD, Never) KEY", applies=lambda place: place.rule != "window join"),
    ],
}
NEVER_NEUTRAL = {
    "aggregate": "replaces the events",
    "alarm": "replaces the events",
    "delay": "delays events",
    "debounce": "delays events",
    "throttle": "delays events",
    "strict": "removes matches",
    "once": "removes matches",
}

# ---- Inputs ----
CLOCKS = {
    "arrival time": ")",
    "event time": ", time: ts, idle: null, allowed_lateness: 0s)",
    "disordered": ", time: ts, idle: null).allowed_lateness(40m)",
}


def write_events(path, seed, is_disordered):
    """Writes 30 hours of events. Many lie on a window boundary. Some of the disordered ones are late."""
    generator, events = random.Random(seed), []
    for number, minutes in enumerate(sorted(generator.sample(range(0, 30 * 60, 10), 90))):
        time_ms = START_MS + minutes * MINUTE_MS
        delay_ms = generator.choice([0, 0, 15, 35, 150]) * MINUTE_MS if is_disordered else 0
        fields = {"id": number, "dev": generator.choice("xy"), "v": generator.randrange(10), "ts": time_ms}
        events.append((time_ms + delay_ms, f"{generator.choice('rrp')}/{fields['dev']}", json.dumps(fields)))
    events.append((START_MS, "rows/x", '{"dev":"x","site":1}'))
    path.write_text("".join(f"@{ms - START_MS}ms >{topic} {payload}\n" for ms, topic, payload in sorted(events)))


# ---- Programs ----
def streams_of(rule, clock):
    """Returns each stream as a name and a list of its head and operators."""
    sources = [("R", "Reading", "r"), ("P", "Pulse", "p")]
    lines = [f'{name} = {kind}.from(mq, topic: "{level}/+"{CLOCKS[clock]}' for name, kind, level in sources]
    lines = lines[: 1 + bool(re.search(r"\bP\b", RULES[rule]))] + RULES[rule].splitlines()
    return [(name, re.split(r" (?=\.)", chain)) for name, chain in (line.split(" = ", 1) for line in lines)]


def without_fields(text):
    """The events of a timer have no fields, so a neutral operator reads their time instead."""
    text = text.replace(", dev)", ", dev: now())").replace("[dev]", '{dev: "none"}').replace("id, dev, ", "")
    return re.sub(r"\bid\b", "now()", text)


def variants_of(rule, clock):
    """Yields the operator's name and the declarations for each neutral operator at each position."""
    streams = streams_of(rule, clock)
    plain = [f"stream {name} = {''.join(chain)}" for name, chain in streams]
    yield "no operator", "\n".join(plain)
    for index, (name, chain) in enumerate(streams):
        for position in range(1, len(chain) + 1):
            before, after = " ".join(chain[:position]), "".join(chain[position:])
            key = "".join(re.findall(r"\.partition_by\((?:\w*|topic\(1\))\)", before)[-1:])
            parts = "" if ".emit" in before else "".join(f", {p}.id" for p in re.findall(r"\b[abc]\b(?!\.)", chain[0]))
            for operator, neutrals in NEUTRAL.items():
                for neutral in (n for n in neutrals if n.applies(Place(rule, clock, before, key))):
                    text = neutral.text.replace(" KEY", key or ".partition_by()").replace("PARTS", parts)
                    text = without_fields(text) if before == "timer(1h)" else text
                    text = text.replace("REST", name).replace("HEAD", "Head")
                    changed = f"stream {'Head' if 'HEAD' in neutral.text else name} = {before}{text}{after}"
                    yield operator, "\n".join([neutral.declares, *plain[:index], changed, *plain[index + 1 :]])


def simulate(perun, folder, clock, variants):
    """Runs the variants as one program, in which they share no declaration. Returns the results of each."""
    program = ['connector mq = mqtt(host: "broker")']
    for number, variant in enumerate(variants):
        variant += (
            f'\nstream Out = S.emit as Result(id, dev, v, at: event_time(), now: now()).to(mq, topic: "{number}")'
        )
        names = "|".join(re.findall(r"^(?:stream|table|fn) (\w+)", variant, re.MULTILINE))
        program.append(re.sub(rf"\b({names})\b", rf"\1_{number}", variant))
    (folder / "rule.vpl").write_text("\n".join(program) + "\n")
    command = [perun, "simulate", folder / "rule.vpl", folder / f"{clock}.evt", "--topic", "--start", START]
    process = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S)
    if process.returncode != 0:
        sys.exit("FAILED\n" + process.stderr)
    results = collections.defaultdict(list)
    for topic, _, payload in (line.partition("\t") for line in process.stdout.splitlines()):
        results[topic].append(payload)
    return [results[str(number)] for number in range(len(variants))]


def check_rule(perun, folder, rule, clock):
    """Yields the operator's name and the outcome for each variant of the rule."""
    (_, original), *variants = variants_of(rule, clock)
    (expected,) = simulate(perun, folder, clock, [original])
    if len(expected) < 2:
        sys.exit(f"FAILED {rule} with {clock} has too few results: {expected}")
    for start in range(0, len(variants), VARIANTS_PER_RUN):
        operators, texts = zip(*variants[start : start + VARIANTS_PER_RUN])
        for operator, text, actual in zip(operators, texts, simulate(perun, folder, clock, texts)):
            if actual != expected:
                pair = next(pair for pair in zip([*expected, None], [*actual, None]) if pair[0] != pair[1])
                print(f"FAILED {rule} with {clock} and {operator}\n{text}\n  expected {pair[0]}\n  actual   {pair[1]}")
            yield operator, actual == expected


# ---- Cuts ----
GENERATED_PROGRAMS = 60
CUT_RULES = [  # These have operators that the other programs lack.
    "S = R.partition_by(dev).window(2h).aggregate(v: avg(v)).where(v != 3).alarm(when: v > 4, for: 1h).throttle(3h)",
    "S = R.partition_by([dev, v > 4]).delay(1h).emit(*, w: v).alarm(absent: 3h).where(active).limit(2)",
    "S = R.partition_by(topic(1)).unnest([{w: 1}]).window(3).aggregate(v: sum(w + v)).partition_by().changed(v > 12)",
]
ARGUMENTS = r'\((?:[^()"]|"[^"]*"|%s)*\)'
OPERATOR = re.compile(r"\.(\w+)" + ARGUMENTS % (ARGUMENTS % (ARGUMENTS % (ARGUMENTS % (ARGUMENTS % "$^")))))
SOURCE_OPERATORS = {"from", "allowed_lateness", "on", "within", "not", "strict", "once"}


def cuts_of(program):
    """Yields the program with one stream cut before one operator, for all operators that are not part of a source."""
    lines = program.splitlines()
    for index, line in enumerate(lines):
        name, _, chain = line.removeprefix("stream ").partition(" = ")
        own = {"window"} if chain.startswith("join(") else {"partition_by"} if re.search(r" as a\b", chain) else set()
        operators = list(OPERATOR.finditer(chain)) if line.startswith("stream ") else []
        if (table := re.search(r"\.lookup\((\w)\b", chain)) and chain[0] in table[1] + "SE":
            continue  # The event is also a row of the table, so the result depends on the order of the streams.
        source_end = max((o.end() for o in operators if o[1] in SOURCE_OPERATORS | own), default=0)
        for at in (o.start() for o in operators if o.start() >= source_end):
            cut = [f"stream Head = {chain[:at]}", f"stream {name} = Head{chain[at:]}"]
            yield name, "\n".join([*lines[:index], *cut, *lines[index + 1 :]]) + "\n"


def corrected(program, error):
    """Applies the hint of the first error."""
    number, hint, line = re.search(r":(\d+):\d+: error E11[56]: (.*)write `(.*?)`[ ,)]", error).groups()
    lines = program.splitlines()
    lines[int(number) - 1] = line
    if moved := re.search(r"remove the window from line (\d+)", hint):
        at = int(moved[1]) - 1
        lines[at] = OPERATOR.sub(lambda o: o[0] * (o[1] != "window"), lines[at])
    return "\n".join(lines) + "\n"


def check_cuts(perun, program, events):
    """Yields what happened to each cut of the program, and whether that is correct."""

    def run(text):
        return random_programs.run(perun, text, events, "run-out", ("--start", START))

    expected = run(program)
    if expected.startswith("exit code"):
        sys.exit(f"FAILED\n{program}\n{expected}")
    for name, cut in cuts_of(program):
        actual, outcome = run(cut), "cut"
        is_correct = actual.replace('"Head"', f'"{name}"') == expected
        if actual.startswith("exit code 1\n"):
            outcome, is_correct = "refused cut", " error E" in actual
            if set(re.findall(r" error (E\d+)", actual)) <= {"E115", "E116"}:
                for _ in range(4):  # A correction can pass the key on to a further stream.
                    if re.search(r" error E11[56]", actual):
                        actual = run(cut := corrected(cut, actual))
                outcome, is_correct = "corrected cut", not actual.startswith("exit code")
        if not is_correct:
            print(f"FAILED {outcome}\n{cut}  expected\n{expected[:600]}\n  actual\n{actual[:600]}")
        yield outcome, is_correct


def check_all_cuts(perun, events, seed):
    sources = 'connector mq = mqtt(host: "h")\nstream R = Reading.from(mq, topic: "r/+")\n'
    for rule in [*RULES.values(), *CUT_RULES]:
        program = sources + 'stream P = Pulse.from(mq, topic: "p/+")\n' + re.sub(r"(?m)^", "stream ", rule) + "\n"
        yield from check_cuts(perun, program, events)
    kinds = [name[5:] for name in dir(random_programs.Generator) if name.startswith("make_")]
    for number in range(GENERATED_PROGRAMS):
        generator = random_programs.Generator(seed * GENERATED_PROGRAMS + number, kinds + ["window", "recall"] * 2)
        yield from check_cuts(perun, generator.program(), generator.events(40))


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("perun")
    parser.add_argument("--only", choices=[*RULES, "cuts"])
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    supported = set(re.findall(r'^X\(\w+, "(\w+)", \w+, true', OPERATOR_TABLE.read_text(), re.MULTILINE))
    if unclassified := supported ^ {*NEUTRAL, *NEVER_NEUTRAL} - {"stream", "merge"}:
        sys.exit(f"FAILED list these operators in NEUTRAL or NEVER_NEUTRAL, or remove them: {sorted(unclassified)}")
    outcomes = []
    with tempfile.TemporaryDirectory() as directory:
        folder = pathlib.Path(directory)
        (folder / "rows.csv").write_text("dev,site\nx,1\n")
        (folder / "rows.json").write_text('[{"dev":"x","site":1}]')
        for clock in CLOCKS:
            write_events(folder / f"{clock}.evt", options.seed, clock == "disordered")
            for rule in (rule for rule in RULES if options.only in (None, rule)):
                outcomes += check_rule(options.perun, folder, rule, clock)
        if options.only in (None, "cuts"):
            events = (folder / "arrival time.evt").read_text().splitlines()
            outcomes += check_all_cuts(options.perun, events, options.seed)
    if not options.only and (unused := {*NEUTRAL, "cut", "corrected cut"} - {operator for operator, _ in outcomes}):
        sys.exit(f"FAILED these operators apply nowhere: {sorted(unused)}")
    failed = sum(not is_equal for _, is_equal in outcomes)
    print(f"{len(outcomes) - failed} passed, {failed} failed")
    sys.exit(1 if failed else 0)


if __name__ == "__main__":
    main()
