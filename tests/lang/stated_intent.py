#!/usr/bin/python3
"""Checks the errors that require a rule to state a key, a time limit or a zone, on many spellings.

    tests/lang/stated_intent.py path/to/perun

Each wrong rule must be refused with one code, and must compile once its suggested lines are applied. Each right rule
must compile as it is. Each line that is suggested for a target with a calendar must notice a line that never starts.
"""
import json
import re
import subprocess
import sys
import tempfile

from histories import TIMEOUT_S

HEAD = """connector mq = mqtt(host: "h")
connector bus = nats(servers: "h")
connector log = kafka(brokers: "h")
connector web = http(base_url: "http://h")
const NEVER = null
const OVENS = "ovens/+"
const FIRST = "a"
const LEVEL = 1
fn oven():
    topic(1)
fn is_night(time):
    hour(time) >= 22
fn is_quiet(time):
    return is_night(time) or false
fn is_workday(time):
    weekday(time) <= 5
fn is_low(amount, target):
    amount < target
fn decode():
    emit Heat(t: raw / 10)
"""


def source(topic, options="", connector="mq"):
    return f'stream S = R.from({connector}, topic: "{topic}"{options})'


ALL, ONE, TIMED = source("ovens/+"), source("oven"), source("oven", ", time: ts")
OTHER = '\nstream B = Q.from(mq, topic: "other")'
HOT = ".alarm(when: t > 80)"
DAILY = 'stream S = timer(1d, at: "06:00", zone: "UTC")'
OPEN = '.to(mq, topic: "valve")'
BERLIN = ONE + '.window(1d, zone: "Europe/Berlin")'
DAYS = ONE + ".window(1d).aggregate(n: count(), good: count(ok), day: weekday(window_start()))"
PLAN = '\nstream Plan = P.from(mq, topic: "plan/+")'
SHIFT = 'n: count(), h: hour(window_start(), "UTC")'
LOW = ".alarm(when: n < 10 and h >= 6 and h < 22)"
LIVE = source("oven", ", time: ts, idle: 1m")
TIMED_OTHER = '\nstream B = Q.from(mq, topic: "other", time: ts)'
# The number of paths doubles with each level, which uses up the work that the compiler allows for its searches.
DIAMONDS = (
    'stream D0 = D.from(mq, topic: "d")\n'
    + "".join(
        f"stream L{i} = D{i}.where(t > {i})\nstream M{i} = D{i}.where(h > {i})\nstream D{i + 1} = merge(L{i}, M{i})\n"
        for i in range(20)
    )
    + "stream Deep = D20.alarm(when: t > 80)\n"
)

CALENDARS = [
    ONE + f".window(1h).aggregate({SHIFT}, kw: time_avg(kw))" + LOW,
    ONE + f".window(1h, keep: 2h).aggregate({SHIFT})" + LOW,
    ONE + f".window(1h, keep: 10m).aggregate({SHIFT})" + LOW,
    ONE + f".window(\n1h,\nkeep: 2h,\n).aggregate({SHIFT})" + LOW,
    ONE + f".partition_by(id).window(1h).aggregate({SHIFT}, site: last(site))\nstream T = S.partition_by(site)" + LOW,
    ONE + f".window(1h).aggregate({SHIFT}).changed(n, h)" + LOW,
    ONE + f".window(1h).aggregate({SHIFT}).alarm(when: if h >= 6 and h < 22 then n < 10 else false)",
    ONE + f".window(1h).aggregate({SHIFT}).alarm(when: if h < 6 or h >= 22 then false else n < 10)",
    ONE + '.window(1h).aggregate(n: count()).alarm(when: n < 10 and hour(timestamp, "UTC") in (7..=22))',
]
REFUSED = {
    "E115": [
        ALL + HOT,
        DIAMONDS + ALL + HOT,
        ALL + ".alarm(absent: 5m)",
        ALL + ".emit(d: t - prev(t))",
        ALL + ".where(latest(door) == 1)",
        ALL + ".changed(t)",
        ALL + ".changed()",
        ALL + ".changed(every: 10m)",
        ALL + ".window(while: state).aggregate(n: count())",
        ALL + ".window(1h).aggregate(used: 2 * increase(kwh))",
        ALL + ".aggregate(used: increase(kwh))",
        ALL + ".window(1h, keep: 1h).aggregate(mean: time_avg(t))",
        ALL + "\n    .window(1h)\n    .aggregate(used: increase(kwh))",
        ALL + "\n    .where(t > 0)  # A comment.\n    .alarm(\n        when: t > 80,\n    )",
        ALL + ".window(3).changed(t)",
        ALL + ".process(decode())" + HOT,
        ALL + ".unnest(values)" + HOT,
        ALL + ".emit(f: t * 2, d: 1 + prev(f))",
        ALL + ".emit(s: 0.9 * (prev(s) ?? t) + 0.1 * t)",
        ALL + ".emit(known: t ?? prev(known))",
        ALL + ".emit(n: if t > 80 then (prev(n) ?? 0) + 1 else 0)",
        ALL + '.emit(a: latest(if topic(1) == "a" then t else null), d: t - prev(t))',
        ALL + '.where(topic(1) != "a")' + HOT,
        ALL + '.where(topic(1) in ["a", "b"])' + HOT,
        ALL + '.where(topic(1) == "a" or t > 0)' + HOT,
        ALL + '.alarm(when: t > 80 and topic(1) == "a")',
        ALL + ".emit(t)\nstream T = S.where(t > 0)\nstream U = T" + HOT,
        ALL + "\nstream T = R" + HOT,
        ALL + OTHER + "\nstream T = merge(B, S)" + HOT,
        "stream S = R.from(mq, topic: OVENS)" + HOT,
        source("#") + HOT,
        source("ovens/#") + '.where(topic(2) == "t")' + HOT,
        source("ovens/+/+") + '.where(topic(-1) == "t")' + HOT,
        source("ovens/+", ', share: "g"') + HOT,
        source("ovens.*", connector="bus") + HOT,
        source("ovens.>", connector="bus") + HOT,
        source("ovens/+", connector="undeclared") + HOT,
        source("ovens.*", connector="undeclared") + HOT,
        'connector all = mqtt(host: "h", topic: "ovens/+")\nstream S = R.from(all)' + HOT,
    ],
    "E118": [DIAMONDS + ALL + ".partition_by(topic(0))" + HOT],
    "E128": [
        DAYS + ".alarm(when: n < 40 and day <= 5)",
        DAYS + ".alarm(when: day <= 5 and 40 > n)",
        DAYS + ".alarm(when: day <= 5 and n == 0)",
        DAYS + ".alarm(when: day <= 5 and not (n >= 40))",
        DAYS + ".alarm(when: day <= 5 and 400 - n > 50)",
        DAYS + ".alarm(when: day <= 5 and n / 400 < 0.9)",
        DAYS + ".alarm(when: day <= 5 and (n < 40 or n > 900))",
        DAYS + ".alarm(when: day <= 5 and is_low(n, 40))",
        DAYS + ".emit(day, low: n < 40).alarm(when: low and day <= 5)",
        DAYS + ".where(day <= 5)\nstream T = S.alarm(when: n < 40)",
        DAYS + "\nstream T = S where day <= 5 .alarm(when: n < 40)",
        DAYS + ".lookup(Plan, day).alarm(when: n < Plan.target)" + PLAN,
        ONE + ".window(1d).aggregate(n: sum(parts)).alarm(when: n < 40 and weekday(event_time()) <= 5)",
        ONE + ".window(1d).aggregate(n: count(), start: window_start()).alarm(when: n < 40 and is_workday(start))",
        ONE + "\n.window(\n1d,\n)\n.aggregate(n: increase(c), d: weekday(window_end())).alarm(when: n < 4 and d < 6)",
    ],
    "E131": [
        TIMED + ".window(1m).aggregate(n: count())",
        TIMED + ".window(session: 1m).aggregate(n: count())",
        TIMED + ".window(latest_by: id, keep: 1h).aggregate(n: count())",
        TIMED + ".alarm(when: t > 80, for: 5m)",
        TIMED + ".alarm(absent: 5m)",
        TIMED + ".alarm(clear_for: 5m)",
        TIMED + ".debounce(1m)",
        TIMED + ".throttle(1m)",
        TIMED + ".delay(1m)",
        TIMED + "\nstream T = timer(1m)",
        TIMED + "\nstream T = S.emit(t)\nstream U = T.window(1m, sliding: 10s).aggregate(n: count())",
        TIMED + "\nstream T = S as a -> not S where t > a.t .within(1m)",
        TIMED + ".watermark(5s).window(1m).aggregate(n: count())",
        source("oven", ", time: ts, idle: 1m") + ".window(1m).aggregate(n: count())",
        source("oven", ", time: (ts + 1),") + ".delay(1m)",
        source("oven", ", time: ts", "log") + ".delay(1m)",
        'stream S = R.from(\n    mq,\n    topic: "oven",  # A comment.\n    time: ts,\n).delay(1m)',
        'stream S = R.from(mq, topic: "oven",\n    time: ts).delay(1m)',
        TIMED + TIMED_OTHER + "\nstream J = join(S, B).on(id).window(5m)",
        TIMED + TIMED_OTHER + "\nstream T = S as a -> B where id == a.id .within(5m)",
        TIMED + TIMED_OTHER + "\nstream M = merge(R, Q)\nstream T = M as a -> M where id == a.id .within(5m)",
        LIVE + '\nstream B = Q.from(mq, topic: "other", time: ts, idle: null)',
        'stream B = Q.from(mq, topic: "other", time: ts,\n    idle: NEVER)\n' + LIVE + ".delay(1m)",
    ],
    "E132": [
        ONE + ".window(1h).aggregate(kwh: integral(kw) / 3600)",
        ONE + ".window(1h,).aggregate(on: duration_where(on))",
        ONE + ".window(1ms).aggregate(mean: time_avg(t))",
        ONE + '.window(months: 1,\n    zone: "UTC").aggregate(mean: time_avg(t))',
        ONE + ".window(latest_by: id).aggregate(n: count())",
    ],
    "E133": [
        DAILY + OPEN,
        'connector valve = mqtt(host: "h", topic: "valve")\n' + DAILY + ".to(valve)",
        DAILY + '.to(mq, topic: "valve", qos: 2)',
        DAILY + '.to(mq, topic: "valve", retain: true,)',
        DAILY + '.to(mq, topic: "valve", payload: {\n    on: true\n})',
        DAILY + '\n    .to(\n        mq,\n        topic: "valve"\n    )',
        DAILY + '.to(mq, topic: "valve", expires: 1m).delay(30m)' + OPEN,
        DAILY + ".emit(on: true)\nstream T = S" + OPEN,
        DAILY + OTHER + "\nstream T = merge(B, S)" + OPEN,
        DAILY + '.to(undeclared, topic: "valves/a")',
        DAILY + '.to(undeclared, topic: "valve", qos: 1)',
    ],
    "E134": [
        ONE + OTHER + "\nstream J = join(S, B).on(id)",
        ONE + OTHER + "\nstream J = join(R, Q).on(id)",
        ONE + OTHER + "\nstream J = join(S,\n    B)\n    .on(id)",
        ONE + OTHER + "\nfor i in 0..2:\n    stream J{i} = join(S,\n        B).on(id)",
        ONE + OTHER + "\nstream J = join(S, B?)\n    .on(id)\n    .emit(t: S.t)",
        ONE + OTHER + "\nstream J = join(S, B).emit(t: S.t).on(id)",
        ONE + "\nstream A = S.where(k == 1)\nstream B = S.where(k == 2)\nstream J = join(A, B).on(id)",
        ONE + "\nstream A = S.window(1h).aggregate(id: 1, n: count())\nstream J = join(S, A).on(id)",
        ONE + ".aggregate(id: 1, n: count())" + OTHER + ".aggregate(id: 1, n: count())\nstream J = join(S, B).on(id)",
    ],
    "E135": [
        'stream S = timer(1d, at: "06:00")',
        'stream S = timer(\n    8h,\n    at: "06:00",\n)',
        ONE + ".where(hour(event_time()) >= 22)",
        ONE + ".where(22 <= hour((ts)))",
        ONE + ".emit(h: hour(now()))",
        ONE + ".where(hour(\n    now()\n) >= 22)",
        ONE + ".where(hour(now()\n    + 1h) >= 22)",
        ONE + '.to(mq, topic: "out/${is_night(ts)}")',
        'stream S = timer(1d, at:\n    "06:00")',
        ONE + ".where(is_quiet(ts)).emit(night: is_night(ts))",
        ONE + ".partition_by(hour(ts) < 6).aggregate(n: count())",
        ONE + ".lookup(Plan, hour: hour(ts))" + PLAN,
        ONE + '.where(format_time(ts, "%H:%M") >= "22:00")',
        ONE + "\nstream T = S where hour(ts) > 21",
        ONE + "\nstream T = S as a -> S where hour(ts) > 21 and id == a.id .within(1h)",
        ONE + "\npattern P = SEQ(S as a, S where hour(ts) > 21 as b) within 1h partition by id\nstream T = P",
        ONE + '.to(mq, topic: "out", payload: {h: hour(ts)})',
        BERLIN + ".aggregate(day: date(window_start()))",
        BERLIN + '.aggregate(month: format_time(window_start(), "%Y-%m"))',
        BERLIN + ".aggregate(start: window_start())\nstream T = S.where(is_workday(start))",
        'stream S = timer(1d, at: "00:30", zone: "Europe/Berlin").where(weekday(now()) == 1)',
    ],
}
HINTS = [  # The rule, and the parts of the hint of its only error.
    (DAILY + OPEN, ["ON that must not come late, write", "expires: 10m)`; for an OFF", "expires: null)`"]),
    (DAILY + '.to(mq, topic: "valve", retain: true)', ["expires: 10m)`; for an OFF", "expires: null)`"]),
    (DAILY + '.to(mq, topic: "valve", qos: 2)', ["use `qos: 1` and `expires: 10m`; for an OFF", "expires: null)`"]),
    (ONE + ".window(15m).aggregate(e: integral(kw))", ["choose", "every 5 minutes, write", "keep: 10m)", "keep: 30d)"]),
    (ONE + ".where(hour(timestamp(Time)) >= 22)", ['"UTC", which is right for a local time string without an offset']),
    (BERLIN + '.aggregate(s: window_start()).to(mq, topic: "out/${date(s)}")', [r"`\"Europe/Berlin\"`"]),
    (ONE + '.to(mq, topic: "out/${hour(now())}")', [r"`\"Europe/Berlin\"`"]),
]
RIGHT = [
    BERLIN + r""".aggregate(s: window_start()).to(mq, topic: "out/${date(s, \"Europe/Berlin\")}")""",
    ONE + '.to(mq, topic: "out/${date(now())}")',
    ONE + f".window(1h, keep: 1d).aggregate({SHIFT}, kw: time_avg(kw))" + LOW,
    DAYS + ".alarm(when: if day <= 5 then n > 400 else false)",
    DAYS + ".alarm(when: day <= 5 and (if n > 0 then good / n else 1) < 0.9)",
    TIMED + TIMED_OTHER + "\nstream T = merge(S, B).where(t > 0)",
    TIMED + TIMED_OTHER + "\nstream T = S as a -> S where id == a.id .within(1m)",
    LIVE + '\nstream B = Q.from(mq, topic: "other", time: ts, idle: 5m)',
    ONE + HOT,
    source("ovens", connector="log") + HOT,
    source("ovens.a", connector="bus") + HOT,
    ALL + ".partition_by()" + HOT,
    ALL + ".partition_by()\nstream T = S" + HOT,
    ALL + ".partition_by(id)" + HOT,
    ALL + ".alarm(clear_for: 5m)",
    ALL + ".window(1m).aggregate(t: max(t))" + HOT,
    ALL + ".window(1h).partition_by(topic(1)).aggregate(n: count())",
    ALL + '.where("a" == topic(1) and t > 0)' + HOT,
    ALL + ".where(topic(LEVEL) == FIRST)" + HOT,
    ALL + '.where(topic() == "ovens/a")' + HOT,
    ALL + '.where(topic(-1) in ["a"])' + HOT,
    ALL + '.where(lower(oven()) == "a")' + HOT,
    ALL + '.emit(t, id: topic(1))\nstream T = S.where(id == "a")' + HOT,
    ALL + '\nstream T = S where topic(1) == "a" ' + HOT,
    source("+/+") + '.where(topic(0) == "a")\nstream T = S.where(topic(1) == "t")' + HOT,
    ALL + ".changed(topic(1), t)",
    ALL + ".emit(id: oven()).changed(id)",
    ALL + ".changed(true, every: 1h)",
    ALL + ".where(prev(topic()) == topic() and t > prev(t))",
    ALL + '.alarm(when: latest(if oven() == "in" then t else null) > latest(if oven() == "out" then t else null))',
    ALL + ".emit(n: 1 + (prev(n) ?? 0), stock: (prev(stock) ?? 100) - used, top: max(prev(top) ?? t, t))",
    ALL + ".emit(n: coalesce(prev(n), 0) + 1, twice: 2 * n)",
    ONE + ".lookup(Plan, id).alarm(when: t > Plan.limit)" + PLAN,
    DAYS + ".alarm(when: n > 400 and day <= 5)",
    DAYS + ".alarm(when: n > 0 and n < 400 and day <= 5)",
    DAYS + ".alarm(when: 400 - n < 0 and day <= 5)",
    DAYS + ".alarm(when: good / n < 0.9 and day <= 5)",
    DAYS + ".alarm(when: good < n and day <= 5)",
    DAYS + ".alarm(when: not is_low(n, 400) and day <= 5)",
    DAYS + ".alarm(when: n < 40)",
    TIMED + ".where(t > prev(t)).changed(t)" + HOT,
    TIMED + ".window(10).aggregate(n: count())",
    TIMED + ".window(last: 5m).aggregate(n: count())",
    TIMED + ".distinct(id, keep: 1h)",
    TIMED + "\nstream T = S as a -> S where id == a.id .within(1m)",
    source("oven", ", time: ts, idle: NEVER, allowed_lateness: 0s") + ".window(1m).aggregate(n: count())",
    source("oven", ", time: ts, idle: null") + ".watermark(5s).window(1m).aggregate(n: count())",
    ONE + ".window(1h).aggregate(used: increase(kwh))",
    ONE + ".window(session: 1h).aggregate(mean: time_avg(t))",
    "stream S = timer(1m)" + OPEN,
    DAILY + '.to(mq, topic: "valve", qos: 2, expires: NEVER)',
    DAILY + ".lookup(Plan, id: 1).alarm(clear_for: 1h)" + OPEN + PLAN,
    DAILY + '.to(log, topic: "reports").to(bus, topic: "reports").to(web, path: "/a").to(undeclared, topic: "a.b")',
    source("in", connector="bus") + '.emit(t).to(bus, topic: "out.a")\nstream T = Q.from(bus, topic: "out.*")',
    "stream J = join(A, B).on(id)",
    ONE + OTHER + "\nstream J = join(S, B).window(1h).on(id)",
    ONE + "\nstream A = R.aggregate(id: 1, n: count())\nstream B = S.window(5).aggregate(id: 1, n: count())"
    "\nstream J = join(A, B).on(id)",
    'stream S = timer(15m, at: "00:05")',
    DAILY + ".emit(h: hour(now()))",
    ONE + '.where(hour(ts, "UTC") > 6 and is_workday(ts)).emit(day: date(ts), at: format_time(ts, "%H:%M"))',
    ONE + ".partition_by(hour(ts)).aggregate(h: hour(ts), n: count())",
    ONE + ".where(hour(ts) != prev(hour(ts)))",
    ONE + ".window(1d).aggregate(hours: count_distinct(hour(ts)))",
    ONE + ".window(1h).aggregate(start: window_start())\nstream T = S.emit(h: hour(start))",
    BERLIN + '.aggregate(start: format_time(window_start(), "%Y-%m-%dT%H:%M:%SZ"))',
]


def errors_of(perun, rule, head=HEAD):
    with tempfile.NamedTemporaryFile("w", suffix=".vpl") as file:
        file.write(head + rule + "\n")
        file.flush()
        done = subprocess.run([perun, "check", "-o", "json", file.name], capture_output=True, timeout=TIMEOUT_S)
    return [found for found in json.loads(done.stdout)["diagnostics"] if found["severity"] == "error"]


def corrections(rule, error):
    """Returns the rules that result from each line that the error suggests."""
    lines = rule.split("\n")
    at = error["line"] - 1
    suggested = re.findall(r"write `([^`]*)`", error["hint"]) or ["no corrected line"]
    return ["\n".join([*lines[:at], re.match(" *", lines[at])[0] + line, *lines[at + 1 :]]) for line in suggested]


def check_refusal(perun, code, rule):
    errors = errors_of(perun, rule)
    if [error["code"] for error in errors] != [code]:
        return [f"expected one {code}, got {errors}"]
    return [error for fixed in corrections(HEAD + rule, errors[0]) for error in errors_of(perun, fixed, head="")]


def check_hint(perun, rule, parts):
    hints = [error["hint"] for error in errors_of(perun, rule)]
    return [f"{hints} lacks {part}" for part in parts if len(hints) != 1 or part not in hints[0]]


def check_calendar(perun, rule, edits_left=2):
    """The line works from 06:00 to 22:00 on the first day only, so the alarm is due at 07:00 on the second."""
    if errors := errors_of(perun, rule, head=""):
        if edits_left == 0:
            return errors
        return [
            found for fixed in corrections(rule, errors[0]) for found in check_calendar(perun, fixed, edits_left - 1)
        ]
    events = (
        "".join(f'@{m}m >oven {{"id":1,"site":1,"kw":2}}\n' for m in range(6 * 60, 22 * 60, 5)) + "@32h >other {}\n"
    )
    with tempfile.NamedTemporaryFile("w", suffix=".vpl") as file, tempfile.NamedTemporaryFile(
        "w", suffix=".evt"
    ) as inputs:
        print(rule, file=file, flush=True)
        print(events, file=inputs, flush=True)
        done = subprocess.run(
            [perun, "simulate", file.name, inputs.name, "--end", "drop"], capture_output=True, timeout=TIMEOUT_S
        )
    raised = [
        out["timestamp"] for out in map(json.loads, done.stdout.splitlines()) if out.get("transition") == "raised"
    ]
    return [] if raised == ["1970-01-02T07:00:00.000Z"] else [f"{rule.removeprefix(HEAD)} raises at {raised}"]


def main():
    perun = sys.argv[1]
    results = [(rule, check_refusal(perun, code, rule)) for code, rules in REFUSED.items() for rule in rules]
    results += [(rule, check_hint(perun, rule, parts)) for rule, parts in HINTS]
    results += [(rule, check_calendar(perun, HEAD + rule)) for rule in CALENDARS]
    results += [(rule, errors_of(perun, rule)) for rule in RIGHT]
    failed = [(rule, failures) for rule, failures in results if failures]
    for rule, failures in failed:
        print(f"FAIL {rule}\n    {failures}")
    print(f"{len(results) - len(failed)} of {len(results)} rules passed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
