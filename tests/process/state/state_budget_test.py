"""Tests the state budget and large aggregates with `perun simulate`."""

import bisect
import collections
import json
import random
import subprocess

import pytest

from tests.harness.cluster import binary

SOURCES = {
    "arrival": "stream In = R\n",
    "event": 'connector Mq = mqtt(host: "h")\nstream In = R.from(Mq, topic: "in", time: ts, allowed_lateness: 0s, idle: null)\n',
}
KEYED = "stream S = In.partition_by(dev)"
SUMS = ".aggregate(dev, n: count(), s: sum(v))"
PROGRAMS = {
    "tumbling": KEYED + ".window(10s)" + SUMS,
    "sliding": KEYED + ".window(10s, sliding: 2s).aggregate(dev, m: median(v), d: count_distinct(v))",
    "trailing": KEYED + ".window(last: 5s)" + SUMS,
    "trailing-count": KEYED + ".window(last: 3)" + SUMS,
    "session": KEYED + ".window(session: 1500ms)" + SUMS,
    "groups": "stream S = In.window(10s).partition_by(dev)" + SUMS,
    "running": KEYED + SUMS,
    "weighted": KEYED + ".window(10s).aggregate(dev, up: increase(v, strict: true))",
    # The counter is reset while its readings are rejected.
    "counter": KEYED
    + ".window(1s).aggregate(dev, up: increase(if ts < 25000 then 1000 + ts / 1000 else ts / 1000 - 25))",
    "held": KEYED + ".window(10s, keep: 15s, early: 5s).aggregate(dev, a: integral(v))",
    "latest": KEYED + ".window(latest_by: dev, keep: 5s)" + SUMS,
    "prev": KEYED + ".emit(dev, d: v - prev(v, 2), odd: latest(if v % 2 == 1 then v else null))",
    "emit": KEYED + ".window(10s)" + SUMS + "\nstream T = S.where(n > 0).emit(dev, mean: s / n)",
    "rollup": KEYED + ".window(2s)" + SUMS + "\nstream T = S.partition_by().window(10s).aggregate(total: sum(s))",
    "absence": "pattern P = SEQ(In as a, NOT In where v > 990) within 4s partition by dev\n"
    "stream S = P.emit(dev: a.dev)",
    "sequence": "stream S = In as a -> In as b .partition_by(dev).within(4s).emit(dev: a.dev, d: b.v - a.v)",
    "join": "stream A = In.where(v % 2 == 0)\nstream B = In.where(v % 2 == 1)\n"
    "stream S = join(A, B).on(dev).window(3s).emit(a: A.v, b: B.v)",
    "lookup": "stream Rows = In.where(v % 3 == 0)\nstream S = In.lookup(Rows, dev: dev).emit(dev, row: Rows.v)",
}
# Fills the budget from 23 s to 25 s, and produces no output.
BALLAST = "\nstream Ballast = In.where(pad is not null).partition_by(pad).debounce(2s).where(v < 0)\n"


def simulate(directory, program, events, *flags):
    """Returns the outputs and the report. The field `ts` is also the arrival time."""
    (directory / "p.vpl").write_text(program)
    lines = "".join(f'@{e["ts"]}ms {json.dumps({"type": "R", **e})}\n' for e in events)
    command = [binary(), "simulate", directory / "p.vpl", "-", *flags]
    result = subprocess.run(command, input=lines, capture_output=True, text=True, timeout=120)
    assert result.returncode == 0, result.stderr
    return [json.loads(line) for line in result.stdout.splitlines()], result.stderr


def overload():
    """Device 0 reports from the start. Devices 1 to 3 first report while the budget is exhausted."""
    rng = random.Random(1)
    events = [{"ts": 1000 * s + dev + 1, "dev": dev} for dev in range(4) for s in range(24 if dev else 0, 80)]
    events += [{"ts": 23500, "dev": 99, "pad": f"{n:0200}"} for n in range(150)]
    return [{**e, "v": rng.randrange(1000)} for e in sorted(events, key=lambda e: e["ts"])]


@pytest.mark.parametrize("clock", SOURCES)
@pytest.mark.parametrize("name", PROGRAMS)
def test_results_are_exact_or_marked(tmp_path, name, clock):
    program = SOURCES[clock] + PROGRAMS[name] + BALLAST
    exact, _ = simulate(tmp_path, program, overload())
    limited, report = simulate(tmp_path, program, overload(), "--state-budget", "64KiB")
    unmarked = [r for r in limited if "_incomplete" not in r]
    assert "stream=S operator=" in report and limited != exact
    assert [r for r in unmarked if r not in exact] == []
    if name not in ("absence", "sequence", "groups"):
        assert [r for r in limited if r.get("dev") == 0] == [r for r in exact if r.get("dev") == 0]
    if name not in ("running", "session"):  # The other operators recover.
        assert limited[-2:] == exact[-2:]
    flags = ("--state-budget", "64KiB", "--standby", "--restart-every", "40")
    assert simulate(tmp_path, program, overload(), *flags)[0] == limited


# The state of device 0 must not expire during the overload, or that device would be rejected too.
REGROUPING = {
    "count": KEYED + ".window(7)" + SUMS,
    "count-sliding": KEYED + ".window(6, sliding: 3)" + SUMS,
    "count-downstream": KEYED + ".changed(ts).window(7)" + SUMS,
    "deadband": KEYED + ".changed(ts, by: 5000)",
    "first": KEYED + '.window(7s, align: "first")' + SUMS,
    "first-sliding": KEYED + '.window(6s, sliding: 3s, align: "first")' + SUMS,
    "throttle": KEYED + ".throttle(3500ms)",
    "once": "stream S = In{3} as a .partition_by(dev).within(4s).once().emit(s: sum(a.v))",
    "once-alternatives": "pattern P = SEQ(In where v < 0 as a, In as b, In) OR SEQ(In as a, In as b, In)"
    " within 4s partition by dev\nstream S = P.once().emit(v: a.v)",
}


@pytest.mark.parametrize("clock", SOURCES)
@pytest.mark.parametrize("name", REGROUPING)
def test_results_with_moved_boundaries_are_marked(tmp_path, name, clock):
    program = SOURCES[clock] + REGROUPING[name] + BALLAST
    events = overload() + [{"ts": 1000 * s, "dev": 1, "v": s} for s in range(120, 140)]
    exact, _ = simulate(tmp_path, program, events)
    limited, _ = simulate(tmp_path, program, events, "--state-budget", "64KiB")
    assert limited != exact and [r for r in limited if "_incomplete" not in r and r not in exact] == []
    assert [r for r in limited if r.get("dev") == 0] == [r for r in exact if r.get("dev") == 0]
    if not name.startswith(("count", "deadband")):  # The other operators recover while the key is idle.
        assert limited[-2:] == exact[-2:]
    flags = ("--state-budget", "64KiB", "--standby", "--restart-every", "40")
    assert simulate(tmp_path, program, events, *flags)[0] == limited


# slow(v, cost) returns v, or exceeds the step limit if cost is 30.
SLOW = "fn fib(n): if n < 2 then n else fib(n - 1) + fib(n - 2)\nfn slow(v, cost): v + 0 * fib(cost)\n"
TOTAL = "\nstream T = S.partition_by().window(10s).aggregate(n: count())"
INTERRUPTED = {
    "argument": KEYED + ".window(10s).aggregate(dev, s: sum(slow(v, cost)))",
    "count": KEYED + ".window(4).aggregate(dev, s: sum(slow(v, cost)))",
    "trailing": KEYED + ".window(last: 3).aggregate(dev, s: sum(slow(v, cost)))",
    "upstream": KEYED + ".select(dev, v, w: slow(v, cost)).window(10s)" + SUMS,
    "prev": KEYED + ".emit(p: prev(slow(v, cost)))",
    "runs": "stream S = In as a -> In where slow(v - a.v, cost) > 0 as b"
    " .partition_by(dev).within(4s).emit(dev: a.dev, d: b.v - a.v)",
    "absence": "stream S = In as a .not(In where slow(v, cost) > 0).partition_by(dev).within(1500ms).emit(v: a.v)",
    "join": "stream A = In.where(dev == 0)\nstream B = In.where(dev == 1)\n"
    "stream S = join(all A, all B).on(A.site == B.site and slow(A.v, B.cost) > 0).window(2s)" + TOTAL,
}


@pytest.mark.parametrize("clock", SOURCES)
@pytest.mark.parametrize("name", INTERRUPTED)
def test_results_of_an_interrupted_operator_are_marked(tmp_path, name, clock):
    program = SLOW + SOURCES[clock] + INTERRUPTED[name]
    events = [{"ts": 500 * n + 1, "site": 1, "dev": n % 2, "v": n + 1, "cost": 0} for n in range(100)]
    exact, _ = simulate(tmp_path, program, events)
    events[25]["cost"] = 30
    limited, _ = simulate(tmp_path, program, events)
    assert limited != exact and [r for r in limited if "_incomplete" not in r and r not in exact] == []
    assert [r for r in limited if r.get("dev") == 0] == [r for r in exact if r.get("dev") == 0]
    assert limited[-2:] == exact[-2:]
    assert simulate(tmp_path, program, events, "--standby", "--restart-every", "13")[0] == limited


def test_a_limit_downstream_of_an_operator_does_not_mark_its_state(tmp_path):
    program = SLOW + "stream S = R.aggregate(n: count(), cost: last(cost)).emit(n: slow(n, cost))"
    results, _ = simulate(tmp_path, program, [{"ts": 0, "cost": cost} for cost in (0, 30, 0)])
    assert [(r.get("n"), "_incomplete" in r) for r in results] == [(1, False), (None, False), (3, False)]


def test_outer_join_marks_an_event_whose_earlier_partner_was_rejected(tmp_path):
    program = SOURCES["arrival"] + "stream A = In.where(v == 1)\nstream B = In.where(v == 2)\n"
    program += "stream S = join(all A, B?).on(dev).window(10s).emit(dev: A.dev)" + BALLAST
    events = [{"ts": 0, "v": 0, "pad": f"{n:0200}"} for n in range(150)]
    events += [{"ts": ts, "dev": 1, "v": v} for ts, v in ((1000, 2), (11000, 1), (11001, 1))]
    results, _ = simulate(tmp_path, program, events, "--state-budget", "64KiB")
    assert ["_incomplete" in r for r in results] == [True, False]


def test_custom_payload_is_marked_or_withheld(tmp_path):
    program = SOURCES["event"] + PROGRAMS["tumbling"] + '.where(dev == 1).to(Mq, topic: "o", payload: %s)' + BALLAST
    objects, _ = simulate(tmp_path, program % '{"n": n}', overload(), "--state-budget", "64KiB")
    assert objects == [{"n": 4, "_incomplete": True}] + [{"n": 10}] * 5
    numbers, report = simulate(tmp_path, program % "n", overload(), "--state-budget", "64KiB")
    assert numbers == [10] * 5 and "outputs_withheld=1 " in report


def test_full_count_window_still_closes(tmp_path):
    events = [{"ts": n, "pad": "x" * (2000 if n < 100 else 1)} for n in range(200)]
    results, _ = simulate(tmp_path, "stream S = R.window(100)", events, "--state-budget", "64KiB")
    assert [r["ts"] for r in results if "_incomplete" not in r] == list(range(100, 200))
    assert 100 < len(results) < 200


def test_growing_strings_cannot_overdraw_the_budget(tmp_path):
    events = [{"ts": size, "dev": dev, "s": "x" * size} for size in (1, 10000) for dev in range(50)]
    program = "stream S = R.partition_by(dev).window(1h).aggregate(n: count(), size: len(last(s)))"
    results, report = simulate(tmp_path, program, events, "--state-budget", "64KiB")
    assert 0 < sum(r["size"] for r in results) <= 1.1 * 65536 and {r["n"] for r in results} == {2}
    assert f" rejected={50 - len(results)} " in report


def test_idle_rules_use_none_of_the_budget(tmp_path):
    program = SOURCES["arrival"] + PROGRAMS["tumbling"]
    idle = "\nfor i in 1..=200:\n    stream Idle{i} = Never.changed(v)\n"
    events = [{"ts": 0, "dev": dev, "v": 1} for dev in range(1000)]
    alone, beside = (simulate(tmp_path, p, events, "--state-budget", "64KiB")[0] for p in (program, program + idle))
    assert alone == beside and 200 < len(alone) < 1000


def test_distinct_count_stores_each_value_once(tmp_path):
    events = [{"ts": 10 * n, "dev": n % 200} for n in range(20000)]
    program = "stream S = R.window(200s, sliding: 2s).aggregate(n: count_distinct(dev))"
    results, report = simulate(tmp_path, program, events, "--state-budget", "32KiB")
    assert {r["n"] for r in results} == {200} and "reached limits" not in report


def test_large_windows_match_a_sorted_list(tmp_path):
    """The values drift, so that the leaves of the index split and become empty."""
    rng = random.Random(2)
    values = [n // 2 + rng.randrange(-2000, 0) for n in range(9000)]
    program = "stream S = R.window(%s).aggregate(m: median(v), top: percentile(v, 100), d: count_distinct(s))"
    events = [{"ts": n, "v": v, "s": str(v)} for n, v in enumerate(values)]
    window, counts, expected = [], collections.Counter(), []
    for n, value in enumerate(values):
        bisect.insort(window, value)
        counts[value] += 1
        if n >= 3000:
            old = window.pop(bisect.bisect_left(window, values[n - 3000]))
            counts[old] -= 1
            if counts[old] == 0:
                del counts[old]
        expected.append(((window[len(window) // 2] + window[(len(window) - 1) // 2]) / 2, window[-1], len(counts)))
    for shape, rows in (("last: 3s", expected), ("3s", expected[2999::3000])):
        results, _ = simulate(tmp_path, program % shape, events, "--restart-every", "1700")
        assert [(r["m"], r["top"], r["d"]) for r in results] == rows


# ---- One hostile device ----

ROLLUP = ".window(3).aggregate(d: last(dev), n: count(), s: sum(v))"
# Device 9 sends `s`, which lower() cannot process. Marks in the last operator would be permanent.
OVER_LIMIT = {
    "where": 'stream S = In.where(lower(s) != "x").partition_by(dev)' + ROLLUP,
    "select": "stream S = In.select(dev, v, t: lower(s)).partition_by(dev)" + ROLLUP,
    "steps": "stream S = In.where(slow(1, if dev == 9 then 30 else 0) == 1).partition_by(dev)" + ROLLUP,
    "key": "stream S = In.partition_by(lower(s))" + ROLLUP,
    "own-key": KEYED + '.where(lower(s) != "x")' + ROLLUP,
    "unpartitioned": 'stream S = In.where(lower(s) != "x")' + ROLLUP,
    "unnest": "stream S = In.unnest([{t: lower(s)}]).partition_by(dev)" + ROLLUP,
    "process": "fn f():\n    emit T(dev: dev, v: v, t: lower(s))\nstream S = In.process(f()).partition_by(dev)"
    + ROLLUP,
    "merge": 'stream S = merge(In.where(lower(s) != "x"), Never).partition_by(dev)' + ROLLUP,
    "lookup": "stream S = In.lookup(Rows, s: lower(s)).partition_by(dev)" + ROLLUP,
    "row": "stream Rows = In.select(dev, t: lower(s))\nstream S = In.lookup(Rows, dev: dev).where(Rows.t is not null)",
    "distinct": "stream S = In.distinct([lower(s), ts]).partition_by(dev)" + ROLLUP,
    "group": "stream S = In.window(3s).partition_by(lower(s)).aggregate(n: count())",
    "latest": "stream S = In.window(latest_by: lower(s), keep: 1h).aggregate(n: count())",
    "sequence": 'stream S = In where lower(s) != "x" as a -> In as b .partition_by(dev).emit(v: a.v + b.v)',
    "sequence-key": "stream S = In as a -> In as b .partition_by(lower(s)).emit(v: a.v + b.v)",
}
for name, first in {
    "stream": '.where(lower(s) != "x")',
    "argument": ".window(2).aggregate(dev, v: sum(len(lower(s))))",
    "while": ".window(while: [lower(s), v % 2]).aggregate(dev, v: count())",
    "prev": ".emit(dev, v, t: prev(lower(s)))",
    "changed": ".changed(lower(s), v)",
    "alarm": '.alarm(when: lower(s) != "x" and v % 2 == 0)',
}.items():
    OVER_LIMIT[name] = f"stream A = In.partition_by(dev){first}\nstream S = A.partition_by(dev)" + ROLLUP


@pytest.mark.parametrize("clock", SOURCES)
@pytest.mark.parametrize("name", OVER_LIMIT)
def test_an_input_at_a_limit_is_rejected_instead_of_marking_other_keys(tmp_path, name, clock):
    program = SLOW + SOURCES[clock] + OVER_LIMIT[name]
    events = [{"ts": 500 * n + 1, "dev": n % 3, "s": f"D{n % 3}", "v": n} for n in range(40)]
    exact, _ = simulate(tmp_path, program, events)
    events.insert(10, {"ts": 4600, "dev": 9, "s": "A" * 70000, "v": 0})
    results, report = simulate(tmp_path, program + "\nstream Other = In.where(dev == 9).emit(dev)", events, "--standby")
    assert exact and [r for r in results if r.get("event_type") != "Other"] == exact
    assert len(results) == len(exact) + 1 and "exceeded a limit" in report


@pytest.mark.parametrize("rule", (".where(range(v) is not null).window(1m)", ".window(1m)"))
def test_inputs_at_a_limit_with_many_new_keys_mark_no_other_key(tmp_path, rule):
    program = SOURCES["arrival"] + KEYED + rule
    events = [{"ts": n, "dev": -1 - n, "v": 99999} for n in range(2000)]
    events += [{"ts": 3000, "dev": n, "v": 1} for n in range(50)]
    results, _ = simulate(tmp_path, program + ".aggregate(dev, n: sum(len(range(v))))", events)
    assert [(r["dev"], "_incomplete" in r) for r in results if r["dev"] >= 0] == [(n, False) for n in range(50)]


def test_a_result_at_a_limit_continues_and_marks_no_other_key(tmp_path):
    program = SOURCES["arrival"] + "stream A = In.partition_by(dev).debounce(1s).emit(dev, t: lower(s))\n"
    program += "stream S = A.partition_by(dev).aggregate(dev, n: count(), named: count(t))"
    events = [{"ts": 0, "dev": 9, "s": "A" * 70000}, {"ts": 1, "dev": 1, "s": "a"}]
    results, report = simulate(tmp_path, program, events)
    assert [(r["dev"], r["n"], r["named"], "_incomplete" in r) for r in results] == [(9, 1, 0, False), (1, 1, 1, False)]
    assert "stream=A evaluations=1 " in report


STORING = {
    "alarm": KEYED + ".alarm(when: v > 0, clear: v < 0)",
    "debounce": KEYED + ".debounce(1m)",
    "delay": "stream S = In.delay(1m)",
    "events": KEYED + ".window(1m)",
    "last": KEYED + ".window(1m).aggregate(dev, pad: last(pad))",
    "collect": KEYED + ".window(1m, sliding: 30s).aggregate(dev, n: len(collect(pad)))",
    "prev": KEYED + ".emit(dev, same: prev(pad) == pad)",
    "changed": KEYED + ".changed()",
    "sequence": "stream S = In as a -> In as b .partition_by(dev).within(1m).emit(dev: a.dev)",
    "loop": "stream S = In+ as a -> In where v < 0 as b .partition_by(dev).within(1m).emit(dev: b.dev, all: a)",
    "join": "stream A = In.where(v > 0)\nstream B = In.where(v < 0)\nstream S = join(A, B).on(dev).window(1m)",
    "key": "stream S = In.partition_by(pad ?? dev).alarm(when: v > 0, clear: v < 0).emit(dev, transition)",
}


@pytest.mark.parametrize("size", (20000, 70000))
@pytest.mark.parametrize("name", STORING)
def test_large_events_with_new_keys_do_not_displace_other_devices(tmp_path, name, size):
    program = SOURCES["arrival"] + STORING[name]
    events = [{"ts": 1000 + 2 * dev + (v < 0), "dev": f"real{dev}", "v": v} for dev in range(30) for v in (1, -1)]
    exact, _ = simulate(tmp_path, program, events)
    flood = [{"ts": n, "dev": f"odd{n}", "v": 1, "pad": f"{n:0{size}}"} for n in range(1500000 // size)]
    results, report = simulate(tmp_path, program, flood + events, "--state-budget", "1MiB")
    assert exact and [r for r in results if "real" in json.dumps(r)] == exact and "reached limits" in report
    flags = ("--state-budget", "1MiB", "--standby", "--restart-every", "17")
    assert simulate(tmp_path, program, flood + events, *flags)[0] == results


def test_alarms_lose_their_largest_stored_events_first(tmp_path):
    sizes = random.Random(3).sample(range(2000, 3000), 22) + [10] * 20
    events = [{"ts": dev, "dev": dev, "pad": "x" * size} for dev, size in enumerate(sizes)]
    program = "stream S = R.partition_by(dev).alarm(clear_for: 1m).where(not active)"
    results, report = simulate(tmp_path, program, events, "--state-budget", "70KiB")
    lost = [sizes[r["dev"]] for r in results if "pad" not in r]
    assert len(results) == 42 and lost and sorted(lost) == sorted(sizes)[-len(lost) :]
    assert f" rejected={len(lost)} " in report and not any("_incomplete" in r for r in results)


@pytest.mark.parametrize("upstream", ("", ".emit(*)"))
def test_an_alarm_reduces_only_events_above_64_kib(tmp_path, upstream):
    fields = {"dev": 1, "unit": "C", "inner": {"t": 90, "other": 1}}
    events = [{"ts": 0, **fields, "dev": size, "pad": "x" * size} for size in (65400, 65537)]
    program = f"stream S = R{upstream}.partition_by(dev).alarm(when: inner.t > 80)"
    (whole, reduced), report = simulate(tmp_path, program, events)
    assert {name: whole[name] for name in events[0]} == events[0]
    assert {name: reduced.get(name) for name in fields} == {"dev": 65537, "unit": None, "inner": {"t": 90}}
    assert "pad" not in reduced and "events_reduced=1 " in report


def test_large_events_in_a_shared_window_leave_the_small_ones(tmp_path):
    events = [{"ts": n, "pad": "x" * (30000 if n % 2 else 10)} for n in range(100)]
    results, _ = simulate(tmp_path, "stream S = R.window(1m)", events, "--state-budget", "1MiB")
    assert [r["ts"] for r in results if r["ts"] % 2 == 0] == list(range(0, 100, 2))
    assert len(results) < 100 and all("_incomplete" in r for r in results)


def test_large_events_in_a_reorder_buffer_do_not_force_the_watermark(tmp_path):
    program = SOURCES["event"].replace("lateness: 0s", "lateness: 1m") + KEYED + ".window(1)" + SUMS
    events = [{"ts": n, "dev": n, "v": 1, "pad": "x" * 70000} for n in range(30)]
    results, report = simulate(tmp_path, program, events, "--state-budget", "1MiB", "--restart-every", "7")
    assert [(r["dev"], "_incomplete" in r) for r in results] == [(n, False) for n in range(30)]
    assert "watermark_forced" not in report


def test_large_events_in_a_backlog_do_not_displace_the_versions_of_a_row(tmp_path):
    program = SOURCES["event"].replace("lateness: 0s", "lateness: 1m")
    program += "stream Rows = In.where(v > 0)\n"
    program += "stream S = In.where(v <= 0).lookup(Rows, dev).where(v == 0).emit(v: Rows.v)"
    events = [{"ts": n, "dev": 0, "v": n % 2 * n} for n in range(1, 7)]
    events += [{"ts": n, "dev": n, "v": -1, "pad": "x" * 70000} for n in range(10, 40)]
    events = [{**event, "arrival": 1700000000000} for event in events]
    results, _ = simulate(tmp_path, program, events, "--state-budget", "1MiB", "--time", "arrival")
    assert [r.get("v") for r in results] == [1, 3, 5]


def test_many_evictions_from_a_running_aggregate_mark_no_other_key(tmp_path):
    events = [{"ts": n, "dev": -1 - n, "s": "x" * 5000} for n in range(3000)]
    events += [{"ts": 3000, "dev": n, "s": "ok"} for n in range(50)]
    program = SOURCES["arrival"] + KEYED + ".aggregate(dev, s: last(s)).where(dev >= 0)"
    results, _ = simulate(tmp_path, program, events, "--state-budget", "1MiB")
    assert [(r["dev"], "_incomplete" in r) for r in results] == [(n, False) for n in range(50)]


def test_only_outliers_are_evicted_from_a_reorder_buffer(tmp_path):
    program = SOURCES["event"].replace("lateness: 0s", "lateness: 1m") + KEYED + ".window(1)" + SUMS
    large = [{"ts": 100 + n, "dev": 99, "v": 1, "pad": "x" * 20000} for n in range(70)]
    small = [{"ts": ts, "dev": dev, "v": 1} for dev, ts in enumerate((1, 200))]
    flags = ("--state-budget", "1MiB", "--standby", "--restart-every", "17")
    results, report = simulate(tmp_path, program, small[:1] + large + small[1:], *flags)
    assert [(r["dev"], "_incomplete" in r) for r in results if r["dev"] != 99] == [(0, False), (1, False)]
    results, report = simulate(tmp_path, program, large, *flags)
    assert len(results) == len(large) and "watermark_forced" in report


def test_large_keys_do_not_force_the_watermark(tmp_path):
    program = SOURCES["event"].replace("lateness: 0s", "lateness: 1m") + KEYED + ".window(1s)" + SUMS
    events = [{"ts": n, "dev": f"{n:020000}", "v": 1} for n in range(70)] + [{"ts": 2000, "dev": 1, "v": 1}]
    results, report = simulate(tmp_path, program, events, "--state-budget", "1MiB")
    assert results[-1]["dev"] == 1 and "watermark_forced" not in report


def test_large_distinct_values_of_one_key_do_not_displace_other_keys(tmp_path):
    events = [{"ts": n, "dev": 99, "s": f"{n:020000}"} for n in range(70)] + [{"ts": 99, "dev": 1, "s": "a"}]
    program = SOURCES["arrival"] + KEYED + ".window(1m).aggregate(dev, n: count_distinct(s)).where(dev == 1)"
    results, _ = simulate(tmp_path, program, events, "--state-budget", "1MiB")
    assert [(r["n"], "_incomplete" in r) for r in results] == [(1, False)]


def test_an_input_at_a_limit_becomes_a_dead_letter(tmp_path):
    program = SOURCES["event"].replace("time: ts", 'time: ts, dead_letter: "dead"') + OVER_LIMIT["where"]
    event = {"ts": 1, "dev": 9, "s": "A" * 70000}
    assert simulate(tmp_path, program, [event])[0] == [{"type": "R", **event}]
