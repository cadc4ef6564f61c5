#!/usr/bin/python3
"""Checks the diagnostics for rules that cannot work, the results of their rewrites, and similar rules that work.

    tests/lang/suggested_rewrites.py path/to/perun

The input is one reading every 20 minutes for two hours. Its field `x` counts from 0 to 5, and its `id` alternates.
"""
import json
import pathlib
import re
import subprocess
import sys
import tempfile

from histories import TIMEOUT_S

HEAD = 'connector mq = mqtt(host: "h")\nconst P = 0.5\nconst D = 1d\nstream S = R.from(mq, topic: "in")'
EVENTS = "".join(f"@{20 * x}m >in {json.dumps({'site': 1, 'id': x % 2, 'x': x})}\n" for x in range(6))
COUNT = ".aggregate(x: count())"
ALL = [0, 1, 2, 3, 4, 5]

FILES = {
    "limits.csv": "id,limit\n0,3\n1,2\n",
    "limits.json": '[{"id": 0, "limit": 3}, {"id": 1, "limit": 2}]',
    "devices.csv": "site,device,region\n1,a,7\n1,b,7\n",
    "late.csv": "id,limit\n,1\n0,3\n0,3\n0,4\n",
}
HELD = ".window(20m, keep: 1d).aggregate(x: time_avg(site))"
STEPS = "\nstream A = S.where(id == 0)\nstream B = S.where(id == 1)\nstream T = "
CLEARED = '.where(transition == "cleared")'
NIGHT = 'hour(event_time(), "UTC") < 1'
YEAR = ".window(months: {}, align: {}).aggregate(x: date(window_start()))"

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
]
# These mistakes are only probable, so they cause warning W035.
SUSPECTS = [
    (".where((x & 4) and id)", ".where({0} and id)", [5]),
    (".aggregate(x: count(), keep: 1d)", "{0}" + COUNT, [0] * 23 + [3, 3]),
    (".window(1h).aggregate(x: count(), keep: D)", "{0}" + COUNT, [0] * 23 + [3, 3]),
    (".window(1h).aggregate(x: count(), sliding: 2 * 5m)", "{0}" + COUNT, [1] * 4 + [2] * 4 + [3] * 8),
    (".window(1d).aggregate(x: count(), align: 6h)", "{0}" + COUNT, [6]),
    (".window(1d).aggregate(x: count(), early: 1h)", "{0}" + COUNT, [3] + [6] * 23),
    (".aggregate(x: count(), session: 5m)", "{0}" + COUNT, [1] * 6),
    (".aggregate(x: count(), last: 5m)", "{0}" + COUNT, [1] * 6),
]
# A refused rule, its code, and the values of `x` for each complete line that the hint prints.
CORRECTED = [
    (".window(3).partition_by(id)" + COUNT, "E136", [3, 3], [1, 1, 2, 2]),
    (".window(session: 30m).partition_by(id)" + COUNT, "E136", [1] * 6, [3, 3]),
    (".window(while: x < 3).partition_by(id)" + COUNT, "E136", [1, 2], [1, 2]),
    ("\n .window(3)\n .partition_by(id)\n " + COUNT, "E136", [3, 3], [1, 1, 2, 2]),
    (".window(1d).aggregate(x: count(x > 1))", "E136", [4]),
    (".window(1d).aggregate(x: 30 * count(x > 3) / count())", "E136", [10]),
    (".window(1d).aggregate(x: count(if x > 1 then 1 else 0))", "E136", [4]),
    (".window(1d).aggregate(x: count(if x > 1 then 0 else 1))", "E136", [2]),
    ('.window(1d).aggregate(x: count(if x > 1 then "hot" else "ok"))', "E136", [4]),
    (".window(1d).aggregate(x: count(contains([1], x)))", "E136", [1]),
    (".window(1d).aggregate(x: count(f(x)))\nfn f(v): v > 1", "E136", [4]),
    (".emit(hot: x > 1).window(1d).aggregate(x: count(hot))", "E136", [4]),
    (YEAR.format(12, "181d"), "E136", ["1969-07-01"]),
    (YEAR.format(12, "59d"), "E136", ["1969-03-01"]),
    (YEAR.format(12, "-334d"), "E136", ["1969-02-01"]),
    (YEAR.format(12, "4350h"), "E136", ["1969-07-01"]),
    (YEAR.format(12, '261030m, zone: "UTC"'), "E136", ["1969-07-01"]),
    (YEAR.format(12, "JULY") + "\nconst JULY = 181d", "E136", ["1969-07-01"]),
    (".where(x == 3).emit(x: -x ** 2)", "E136", [-9], [9]),
    (".limit(1).emit(x: -2 ** 2)", "E136", [-4], [4]),
    (".where(x == 3).emit(x: 2 * -x ** 2 + 1)", "E136", [-17], [19]),
    (".where(x == 3).emit(x: 1 - -abs(x) ** 2)", "E136", [10], [-8]),
    (".where(x == 3).emit(x: -(x + 1) ** x)", "E136", [-64], [-64]),
    (".where(x == 1).emit(x: 2 ** -x ** 2)", "E136", [0.5], [2]),
    (".where(x == 2).emit(x: -x ** 3 ** 0)", "E136", [-2], [-2]),
    (".where(-4 == -x ** 2 and true).emit(x)", "E136", [2], []),
    (".where(x == 3).emit(x: f(x))\nfn f(v): -v ** 2", "E136", [-9], [9]),
    *(
        (f".emit(n: {item}).emit(x: n)\n{functions}", "E110", [0, 1, 1, 2, 2, 3])
        for item, functions in [
            ("f(x != 2, prev(n))", "fn f(on, was): if on then (was ?? 0) + 1 else null"),
            ("1 * f(x != 2, prev(n) ?? 0)", "fn f(on, was): if on then was + 1 else null"),
            ("if site == 1 then f(x != 2, prev(n)) else 0", "fn f(on, was): if on then (was ?? 0) + 1 else null"),
            ("g(x, prev(n))", "fn g(v, old): f(v != 2, old)\nfn f(on, was): if on then (was ?? 0) + 1 else null"),
            ("f(x != 2, prev(n))", "fn f(on, was):\n if not on: return null\n return (was ?? 0) + 1"),
            ("f(x, prev(n))", "fn f(v, was):\n if v is null: return null\n if v != 2 then (was ?? 0) + 1 else null"),
            ("f(x != 2, prev(n))", "fn f(on, was):\n if on:\n  (was ?? 0) + 1\n else:\n  null"),
            ("f(x != 2, prev(n))", "fn f(on, was):\n let r = if on then (was ?? 0) + 1 else null\n r"),
            ("f(x != 2, (prev(n) ?? 0) + 1, null)", "fn f(on, a, b): if on then a else b"),
        ]
    ),
]
# A refused rule, a part of its diagnostic, a similar rule that works, and its values of `x`.
LOOK_ALIKES = [
    ('.distinct("id")', "string literal", '.distinct(["oven", id])', [0, 1]),
    ('.distinct("device.id")', "string literal", '.partition_by("total").limit(1)', [0]),
    ('.partition_by(["site", "id"]).limit(1)', "string literal", '.emit(x).partition_by("id").limit(1)', [0]),
    (
        ".window(6).aggregate(x: count(not id))",
        "sum(not id) ?? 0",
        ".window(6).aggregate(x: count(if id then x else null))",
        [3],
    ),
    (".window(6).emit(x: avg(x))", "array", ".emit(a: [x, 0]).window(6).emit(x: max(a))", ALL),
    (".window(6).alarm(when: avg(x) > 2)", "array", ".window(6).alarm(when: max(x, id) > 2)", [3]),
    ('.window(6).to(mq, topic: "o", payload: {m: avg(x)})', "array", ".window(6).emit(x: avg([x, x]))", ALL),
    ('.partition_by("topic(0)").limit(1)', "string literal", ".partition_by(topic(0)).limit(1)", [0]),
    (".emit(x: clamp(x, max: 3, min: 2))", "lower limit", ".emit(x: clamp(x, min: 2, max: 3))", [2, 2, 2, 3, 3, 3]),
    (
        ".window(6).aggregate(x: count(x > 2), y: sum(x > 1))",
        "sum(x > 2)",
        ".window(6).aggregate(x: sum(x > 2) / count(x > 2))",
        [0.5],
    ),
    (
        ".emit(h: x > 2).window(6).aggregate(x: count(h))",
        "sum(h)",
        ".emit(h: x > 2).window(6).aggregate(n: count(h), x: sum(h) / n)",
        [0.5],
    ),
    ('.emit(x: name or "none")', "`??`", '.limit(1).emit(x: name ?? "none")', ["none"]),
    (".window(6)" + COUNT + ".where(_incomplete is null)", "published message", ".where(_incomplete is null)", ALL),
    (
        '.to(mq, topic: "in", payload: {y: x})',
        "feedback loop",
        '.to(mq, topic: "in", payload: y * 2)\nstream T = S.emit(x)',
        ALL,
    ),
    (
        '.emit(y: x).to(mq, topic: "set")\nstream T = Q.from(mq, topic: "set").emit(x)',
        '`type: "event_type"`',
        '.emit(y: x).to(mq, topic: "set")\nstream T = Q.from(mq, topic: "set", type: "event_type")\nstream U = merge(T, R).emit(x)',
        ALL,
    ),
    (".window(6).emit(x: avg(x * 2))", "array", ".window(6).emit(x: x * max(A))\nconst A = [1]", ALL),
    (".window(6).where(max(R.x) > 1)", "array", ".window(6).emit(x: avg(x))\nfn avg(v): v", ALL),
    (
        ".window(6)\nstream T = S.emit(x: avg(x))",
        "array",
        ".window(6).emit(a: f(x))\nstream T = S.emit(x: max(a))\nfn f(v): [v]",
        ALL,
    ),
    (
        STEPS + "join(A, B).on(site).window(30m).partition_by()" + COUNT,
        "never reset",
        STEPS + "join(A, B).on(site).window(30m)\nstream U = T.partition_by()" + COUNT,
        [1, 2, 3, 4, 5],
    ),
    (".window(1d)" + COUNT + ".emit(x: topic())", "always null", ".window(6)" + COUNT + ".emit(x: topic())", ["in"]),
    (
        ".window(1d)" + COUNT + "\nstream T = S.emit(x: topic(0))",
        "always null",
        ".partition_by(topic(0)).window(1d)" + COUNT + "\nstream T = S.emit(x: topic(0))",
        ["in"],
    ),
    (".emit(x: f(b: 1, x))\nfn f(a, b): a * b", "argument 2", ".emit(x: f(a: x, b: 1))\nfn f(a, b): a * b", ALL),
    (".emit(y: x).emit(x)\nevent R: x: int", "no field `x`", ".emit(*, y: 1).emit(x)\nevent R: id: int", ALL),
    (
        ".emit(y: x)\nstream B = R.emit(z: x)\nstream T = merge(S, B).emit(x)",
        "no field `x`",
        ".emit(y: x)\nstream T = merge(S, R).where(x >= 0)",
        ALL,
    ),
    *(
        (
            f".lookup(L, id).where(x > L.limt)\n{table}",
            "`limit`",
            f".lookup(L, id).where(x > {limit})\n{table}",
            [3, 4, 5],
        )
        for table, limit in [
            ('table L = csv("limits.csv")', "(L.limit2 ?? L.limit)"),
            ('table L = json("limits.json")', "coalesce(L.limit2, L.limit)"),
            ('table L = json("limits.json")', "L.limit or L.muted"),
        ]
    ),
    (
        '.lookup(L, site).emit(x: L.device)\ntable L = csv("devices.csv")',
        "replaces the row",
        '.lookup(L, site).emit(x: L.region)\ntable L = csv("devices.csv")',
        [7] * 6,
    ),
    (
        '.lookup(L, id).emit(x: f(L))\nfn f(row): row.limit\ntable L = csv("late.csv")',
        "line 5",
        '.lookup(L, id).where(L is not null)\ntable L = csv("late.csv")',
        [0, 2, 4],
    ),
    (".where(now() - R.x > 5m)", "timestamp(", ".where(now() - R.timestamp < 5m)", ALL),
    (
        "\nstream B = S\nstream T = merge(S, B).where(x < now())",
        "timestamp(",
        "\nstream B = S.emit(x, at: now())\nstream M = merge(S, B)\nstream T = M.where(now() - at < 5m)",
        ALL,
    ),
    (".where(x == 0 or 1)", "in [", ".where(x == 0 or DEBUG)\nconst DEBUG = 0", [0]),
    ('.where(x == 0 or M)\nconst M = "b"', "in [", '.where(x == 0 and ON)\nconst ON = "true"', [0]),
    *(
        (fault + CLEARED, "would clear the alarm", rule + CLEARED, values)
        for fault, rule, values in [
            (".where(x < 3).alarm(when: x < 3)", ".where(x < 4).alarm(when: x < 3)", [3]),
            (".where(3 > R.x).alarm(when: x <= 3)", ".where(x <= 3).alarm(when: x < 3)", [3]),
            (
                ".where(x < 3).alarm(when: x < 1, clear: x >= 3)",
                ".where(x <= 3).alarm(when: x < 1, clear: x >= 3)",
                [3],
            ),
            (".where(id == true).alarm(when: id)", ".where(site == true).alarm(when: id)", [2, 4]),
            (
                '.emit(x, s: to_string(id)).where(s == "1").alarm(when: s != "0")',
                '.emit(x, s: to_string(id)).where(s != "2").alarm(when: s != "0")',
                [2, 4],
            ),
            (".where(x < 3).alarm(when: x < 3 or id)", ".where(x < 3).alarm(when: x < 3 and id)", [2]),
            (".where(x < 3).alarm(when: not (x >= 3))", ".where(x < 3).alarm(when: x < 1, clear: x > 3 or id)", [1]),
            (
                ".where(x >= id).emit(x, id).alarm(when: x >= id)",
                ".where(x >= id).emit(x, id: 2 * id).alarm(when: x >= id)",
                [1],
            ),
            (
                ".where(x < 3)\nstream B = R.where(x < 2)\nstream T = merge(S, B).alarm(when: x < 3)",
                ".where(x < 3)\nstream B = R.where(x > 3)\nstream T = merge(S, B).alarm(when: x < 3)",
                [4],
            ),
            (
                ".where(x < 3).emit(x, rows: [{x: 2 * x}]).alarm(when: x < 3)",
                ".where(x < 3).emit(x, rows: [{x: 2 * x}]).unnest(rows).alarm(when: x < 3)",
                [4],
            ),
        ]
    ),
    (HELD + ".alarm(absent: 30m)", "silent key", HELD + ".changed(x).alarm(absent: 30m)", [1]),
    (
        ".window(20m, keep: 1d).aggregate(x: avg(site)).alarm(absent: 30m)",
        "silent key",
        ".window(20m, keep: 1d).aggregate(x: avg(site)).where(x > 0).alarm(absent: 30m)",
        [1],
    ),
    (
        f".where(site == 1 and {NIGHT}).window(months: 1).aggregate(x: increase(x))",
        "growth at other times",
        '.where(hour(event_time(), "UTC") == 0).window(months: 1).aggregate(x: increase(x))',
        [2],
    ),
    (
        f".where({NIGHT}).window(1d).aggregate(x: increase(x))",
        "growth at other times",
        f".where({NIGHT}).aggregate(total: sum(x))\nstream T = S.window(1d).aggregate(x: increase(total))",
        [3],
    ),
    (
        f".window(1d).aggregate(x: increase(if {NIGHT} then x else null))",
        "growth at other times",
        f".emit(n: (prev(n) ?? 0) + (if {NIGHT} then x else 0)).window(1d).aggregate(x: increase(n))",
        [3],
    ),
    (
        ".window(7d)" + COUNT + "\nstream T = S.window(months: 1).aggregate(x: sum(x))",
        "straddle",
        ".window(7d)" + COUNT + "\nstream T = S.window(months: 1).aggregate(x: max(x))",
        [6],
    ),
    (
        ".window(1h)" + COUNT + '\nstream T = S.window(1d, zone: "Asia/Kolkata").aggregate(x: avg(x))',
        "straddle",
        ".window(1h)" + COUNT + '\nstream T = S.window(1d, zone: "Asia/Kolkata")',
        [3, 3],
    ),
    *(
        (
            f'\nstream T = Q.from(mq, topic: "{topic}")',
            "`+` for `*`",
            '.emit(x)\nstream T = Q.from(mq, topic: "a->b")',
            ALL,
        )
        for topic in ["plant/*/x", "plant.>"]
    ),
    (
        "\nstream T = timer(1h).emit(x)",
        "no field `x`",
        "\nstream C = timer(1h)\nstream T = merge(C, S).where(x >= 0)",
        ALL,
    ),
    (".changed(id, P)", "`by: 0.5`", '.changed(site, PLANT)\nconst PLANT = "north"', [0]),
    (
        "\nstream T = S as a -> S where id == 1 as b .not(S where id == 1).partition_by().within(1d)",
        "never match",
        STEPS + "A as a -> S? where x == 3 -> B as c .not(S where x == 3).partition_by().within(30m).emit(x: c.x)",
        [1, 3, 5],
    ),
    (
        STEPS + "A as a -> B where site == a.site as b .within(1d).once().emit(x: b.x)",
        "partition_by",
        STEPS + "A as a -> B where site == a.site as b .partition_by().within(1d).once().emit(x: b.x)",
        [1, 3, 5],
    ),
    (
        ".window(6).aggregate(x: percentile(x, 0.5), y: percentile(x, 1))",
        "`50`",
        ".window(6).aggregate(x: round(percentile(x, 0.5), 3), y: percentile(x, 99.5))",
        [0.025],
    ),
    (YEAR.format(1, "28d"), "varying days", YEAR.format(1, "27d"), ["1969-12-28"]),
    (YEAR.format(1, "-29d"), "varying days", YEAR.format(1, "-1d"), ["1969-12-31"]),
    (YEAR.format(12, "-320d"), "align: 45d", YEAR.format(12, "-307d"), ["1969-02-28"]),
    (YEAR.format(3, "31d"), "varying days", YEAR.format(6, "31d"), ["1969-08-01"]),
    (
        '.to(mq, topic: "o/${-x ** 2}")',
        "`-(t ** 2)`",
        ".where(x == 2).emit(x: -x ** 3 + 2 ** -x + 1 - x ** 2)",
        [-10.75],
    ),
    (
        ".emit(n: f(x != 2, prev(n)))\nfn f(on, was):\n if on: return (was ?? 5) + 1",
        "return `5`",
        ".emit(n: f(if x != 2 then x else null, prev(n))).where(n > 0).emit(x: n)"
        "\nfn f(v, was):\n if v is null: return null\n (was ?? 0) + v",
        [1, 4, 8, 13],
    ),
    (
        ".emit(n: f(x != 2, prev(n), x))\nfn f(on, was, t):\n if not on: return\n was ?? t",
        '`if prev(n) == "reset" then null else prev(n)`',
        '.emit(n: f(x != 2, if prev(n) == "reset" then null else prev(n), x), v: x).where(v != 2).emit(x: n)'
        '\nfn f(on, was, t):\n if not on: return "reset"\n was ?? t',
        [0, 0, 3, 3, 3],
    ),
    (
        ".emit(n: 0 + f(x, prev(n)))\nfn f(v, was): if v == 2 then null else (was ?? 0) + v",
        "resets nothing",
        ".emit(n: (prev(n) ?? 0) + f(x)).where(n > 0).emit(x: n)\nfn f(v): if v == 2 then null else v",
        [1, 4, 8, 13],
    ),
    (
        ".emit(n: f(x != 2, prev(n), x))\nfn f(on, was, t): if on then was ?? t else null",
        'return "reset"',
        ".emit(n: f(if x != 2 then x else null, prev(n))).where(n > 0).emit(x: n)"
        "\nfn f(v, was): if v is null then null else (was ?? 0) + v",
        [1, 4, 8, 13],
    ),
    *(
        (
            ".emit(n: f(x, id, prev(n)))\nfn f(a, b, was):\n if a is null or a == 2: return null\n (was ?? 0) + a",
            "to skip the event, return `was`",
            f".emit(n: f(if x != 2 then x else null, id, prev(n))).where(n > 0).emit(x: n)\nfn f(a, b, was):{body}",
            values,
        )
        for body, values in [
            ("\n if a is null or a == 2: return was\n (was ?? 0) + a", [1, 1, 4, 8, 13]),
            ("\n if a is null or b is null: return null\n (was ?? 0) + a", [1, 4, 8, 13]),
            ("\n if a == null: return\n (was ?? 0) + a", [1, 4, 8, 13]),
            ("\n if not is_null(a): return (was ?? 0) + a\n return null", [1, 4, 8, 13]),
            (" if a != null and b is not null then (was ?? 0) + a else null", [1, 4, 8, 13]),
        ]
    ),
]
CORRECT = [
    ".where((x & 1) and id or (1 & x >> 1) == true).where(x & 1)",
    ".partition_by().window(100).partition_by(id)" + COUNT,
    ".partition_by(site).window(100).partition_by(id)" + COUNT,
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


def simulate(perun, source):
    """Returns the diagnostics and the sorted values of `x` in the outputs."""
    with tempfile.TemporaryDirectory() as folder:
        for name, content in {"rule.vpl": source + "\n", **FILES}.items():
            pathlib.Path(folder, name).write_text(content)
        rule = pathlib.Path(folder, "rule.vpl")
        options = {"input": EVENTS, "capture_output": True, "text": True, "timeout": TIMEOUT_S}
        checked = subprocess.run([perun, "check", rule, "-o", "json"], **options)
        done = subprocess.run([perun, "simulate", rule, "-"], **options)
    outputs = [json.loads(line) for line in done.stdout.splitlines()]
    return json.loads(checked.stdout)["diagnostics"], sorted(output["x"] for output in outputs if "x" in output)


def check_rewrites(perun, mistakes, code):
    for mistake, template, expected in mistakes:
        diagnostics, _ = simulate(perun, HEAD + mistake)
        yield mistake, [code], [diagnostic["code"] for diagnostic in diagnostics]
        for diagnostic in diagnostics:
            rewrite = template.format(*re.findall("`(.*?)`", diagnostic["hint"])).replace(".aggregate(...)", COUNT)
            yield rewrite, ([], expected), simulate(perun, HEAD + rewrite)


def check_corrected_lines(perun):
    for mistake, code, *results in CORRECTED:
        diagnostics, _ = simulate(perun, HEAD + mistake)
        printed = [(d["line"], line) for d in diagnostics for line in re.findall("write `(.*?)`", d["hint"])]
        yield mistake, ([code], len(results)), ([d["code"] for d in diagnostics], len(printed))
        for (number, line), expected in zip(printed, results):
            lines = (HEAD + mistake).split("\n")
            lines[number - 1] = re.match(" *", lines[number - 1])[0] + line
            yield line, ([], expected), simulate(perun, "\n".join(lines))


def check_look_alikes(perun):
    for mistake, text, rule, expected in LOOK_ALIKES:
        errors = [d for d in simulate(perun, HEAD + mistake)[0] if d["severity"] == "error"]
        found = [text if d["code"] in ("E110", "E136") and text in d["message"] + d["hint"] else d for d in errors]
        yield mistake, [text], found
        diagnostics, values = simulate(perun, HEAD + rule)
        yield rule, ([], expected), ([d for d in diagnostics if d["severity"] == "error"], values)


def check(perun):
    """Yields (rule, expected, actual)."""
    yield from check_rewrites(perun, MISTAKES, "E136")
    yield from check_rewrites(perun, SUSPECTS, "W035")
    yield from check_corrected_lines(perun)
    yield from check_look_alikes(perun)
    for rule in CORRECT:
        yield rule, [], simulate(perun, HEAD + rule)[0]


if __name__ == "__main__":
    results = list(check(sys.argv[1]))
    failures = [result for result in results if result[1] != result[2]]
    for failure in failures:
        print("{}\n  expected {}\n  actual   {}".format(*failure))
    print(f"{len(results) - len(failures)} passed, {len(failures)} failed")
    sys.exit(1 if failures else 0)
