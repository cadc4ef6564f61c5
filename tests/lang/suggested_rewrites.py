#!/usr/bin/python3
"""Checks the warnings about idioms of other languages, and the results of the rewrites that they suggest.

    tests/lang/suggested_rewrites.py path/to/perun

The input is one reading every 20 minutes for two hours. Its field `x` counts from 0 to 5, and its `id` alternates.
"""
import json
import re
import subprocess
import sys
import tempfile

from histories import TIMEOUT_S

HEAD = 'connector mq = mqtt(host: "h")\nconst P = 0.5\nconst D = 1d\nstream S = R.from(mq, topic: "in")'
EVENTS = "".join(f"@{20 * x}m >in {json.dumps({'site': 1, 'id': x % 2, 'x': x})}\n" for x in range(6))
COUNT = ".aggregate(x: count())"
ALL = [0, 1, 2, 3, 4, 5]

# The mistake, its rewrite, and the resulting values of `x`. {0} and {1} are the code fragments in the hint.
MISTAKES = [
    (".window(1d).aggregate(x: percentile(x, 0.95))", ".window(1d).aggregate(x: percentile(x, {0}))", [4.75]),
    (".window(6).aggregate(x: 2 * percentile(x, P))", ".window(6).aggregate(x: 2 * percentile(x, {0}))", [5]),
    (".window(1h).distinct(id)", "{0}", [0, 1, 3, 4]),
    (".window(1h).distinct(id, keep: 1h)", "{0}", [0, 1, 3, 4]),
    (".window(3).distinct(id)", "{0}", [[0, 1], [1, 0]]),
    (".window(session: 30m).distinct(id)", "{0}", [[0, 1]]),
    ('.window(1h, align: "first").distinct(id)', "{0}", [[0, 1], [1, 0]]),
    (".window(1h).distinct()", "{0}", ALL),
    (".partition_by(id).window(1h).distinct(site)", ".partition_by(id){0}", [0, 1, 3, 4]),
    (".partition_by(id).window(1h).first()", ".partition_by(id){0}", [0, 1, 3, 4]),
    (".window(1h).first()", "{0}", [0, 3]),
    (".window(1h)\nstream T = S.first()", "\nstream T = S{0}", [0, 3]),
    (".window(2).emit(x).limit(1)", ".emit(x){0}", [0, 2, 4]),
    (".window(1h).emit(x, k: id).distinct(k)", ".emit(x, k: id){0}", [0, 1, 3, 4]),
    (".window(session: 5m).first()", "{0}", ALL),
    (".window(1h).limit(2)", "{0}", [[0, 1], [3, 4]]),
    (COUNT + ".window(1h)", "{0}", [3, 3]),
    (COUNT + "\nstream T = S.window(1h)", "{0}", [3, 3]),
    (COUNT + ".where(x > 0).window(2)", "{0}", [2, 2, 2]),
    (".changed(x / 4, 0.5)", ".changed(x / 4, {0})", [0, 2, 4]),
    (".changed(x / 4, P, every: D)", ".changed(x / 4, {0}, every: D)", [0, 2, 4]),
    ('.changed("x")', ".changed({0})", ALL),
    (".changed(site, 2 * 5m)", ".changed(site, {1})", ALL),
    (".aggregate(x: count(), keep: 1d)", "{0}" + COUNT, [0] * 23 + [3, 3]),
    (".window(1h).aggregate(x: count(), keep: D)", "{0}" + COUNT, [0] * 23 + [3, 3]),
    (".window(1h).aggregate(x: count(), sliding: 2 * 5m)", "{0}" + COUNT, [1] * 4 + [2] * 4 + [3] * 8),
    (".window(1d).aggregate(x: count(), align: 6h)", "{0}" + COUNT, [6]),
    (".window(1d).aggregate(x: count(), early: 1h)", "{0}" + COUNT, [3] + [6] * 23),
    (".aggregate(x: count(), session: 5m)", "{0}" + COUNT, [1] * 6),
    (".aggregate(x: count(), last: 5m)", "{0}" + COUNT, [1] * 6),
]
CORRECT = [
    ".window(1h).aggregate(a: percentile(x, 0), b: percentile(x, 1.0), c: percentile(x, 99.9))",
    ".distinct(id).first().limit(2).window(1h)",
    ".window(1h).aggregate(x: count()).distinct(x).first()",
    ".window(10s).distinct(id, keep: 1h)",
    ".window(1h).distinct([id, date(event_time()), hour(event_time())])",
    ".partition_by(date(now())).window(1d).first()",
    "\nstream B = S\nstream T = join(S, B).on(id).window(1h).partition_by().first()",
    COUNT + "\nstream T = S.window(1h).aggregate(x: max(x))",
    COUNT + "\nstream T = S.window(1h).aggregate(x: max(x))\nstream U = T.window(1d)",
    COUNT + ".alarm(when: x > 2)\nstream T = S.window(1m)",
    ".changed(x > P, topic(), hour(now()), by: P, every: D)",
    ".changed(true, every: 1h)",
    '.window(1h).aggregate(period: 1h, zone: "north", keep: true, last: last(x), session: count() * 1m)',
    ".window(1h, keep: D).aggregate(x: count(), keep: D)",
]


def simulate(perun, operators):
    """Returns the diagnostics and the outputs."""
    with tempfile.NamedTemporaryFile("w", suffix=".vpl") as file:
        print(HEAD + operators, file=file, flush=True)
        options = {"input": EVENTS, "capture_output": True, "text": True, "timeout": TIMEOUT_S}
        checked = subprocess.run([perun, "check", file.name, "-o", "json"], **options)
        done = subprocess.run([perun, "simulate", file.name, "-"], **options)
    return json.loads(checked.stdout)["diagnostics"], [json.loads(line) for line in done.stdout.splitlines()]


def check(perun):
    """Yields (rule, expected, actual)."""
    for mistake, template, expected in MISTAKES:
        warnings, _ = simulate(perun, mistake)
        yield mistake, ["W035"], [warning["code"] for warning in warnings]
        for warning in warnings:
            rewrite = template.format(*re.findall("`(.*?)`", warning["hint"])).replace(".aggregate(...)", COUNT)
            remaining, outputs = simulate(perun, rewrite)
            yield rewrite, ([], expected), (remaining, sorted(output["x"] for output in outputs))
    for rule in CORRECT:
        yield rule, [], simulate(perun, rule)[0]


if __name__ == "__main__":
    results = list(check(sys.argv[1]))
    failures = [result for result in results if result[1] != result[2]]
    for failure in failures:
        print("{}\n  expected {}\n  actual   {}".format(*failure))
    print(f"{len(results) - len(failures)} passed, {len(failures)} failed")
    sys.exit(1 if failures else 0)
