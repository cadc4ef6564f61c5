"""Values of an unusable type are counted at the operator that received them."""
import re
import subprocess

import pytest

from tests.harness.cluster import binary
from tests.harness.process import wait_until

VALUES = ["1", '"9,5"', "null", "2.5", '"n/a"']
# A stream, and the operator that cannot use the two strings.
RULES = [
    ("In.where(v > 0)", "where"),
    ("In.where(0 + 1 <= v)", "where"),
    ("In.where(v != 7)", "where"),
    ("In.where(v in [7, 8])", "where"),
    ("In.emit(high: v > 2)", "emit"),
    ('In.to(mq, topic: "o", payload: v >= 2)', "to"),
    *[(f"In.emit(x: {e})", "emit") for e in ("v * 2", "v + 1", "-v", "1s / v", "round(v, 1)", "clamp(v, 0, 5)")],
    ("In.where(v - 1 > 0)", "where"),
    ("In.window(1m).aggregate(s: sum(v * 2))", "window"),
    ('In.where(v != "2.5").emit(x: v & 1)', "emit"),
    # String functions cannot use the two numbers.
    ("In.emit(x: upper(v))", "emit"),
    ('In.where(starts_with(v, "n"))', "where"),
    ('In.emit(a: v + v, b: "v" + v, c: to_float(v) / (t - t), d: 1s / (t - t), e: sqrt(-t), f: 1 << t)', None),
    ("In.changed(v < 2)", "changed"),
    # The strings are not flags.
    *[(f'In.where(v != "2.5" and {e})', "where") for e in ("v", "not v", "v == false", "(v ?? 0) != true")],
    ('In.where(v != "2.5").emit(x: if v then 1 else 0)', "emit"),
    ('In.where(v != "2.5").window(1m, keep: 1d).aggregate(d: duration_where(v))', "window"),
    ('In.where(v == "1" or v in [true, "n/a"])', None),
    # The two numbers become quoted numbers.
    ("In.where(is_int(v) or is_float(v)).select(q: [to_string(v)]).emit(x: q[0] + q[0])", None),
    ('In.where(to_string(v) < "5")', "where"),
    ("In.select(q: to_string(t), b: v is null).window(1m).aggregate(s: sum(q), m: max(q), n: sum(b))", None),
    ("merge(In.where(v > 2))", "merge"),
    ("In.window(1m, sliding: 10s).aggregate(s: sum(v), m: max(v))", "window"),
    ("In.window(last: 1m).aggregate(m: median(v))", "window"),
    ("In.window(1m).aggregate(m: max(v))", "window"),
    ("In.window(1m, keep: 1d).aggregate(m: time_avg(v))", "window"),
    ("In.window(1m).where(v > 0)", "where"),
    ("In as a -> In where v > 99 as b .within(1m)", "sequence"),
    ('In.where(v != "1").window(1m).aggregate(n: count(v), v: last(v), t: max(type_of(v)))', None),
    *[
        (f"E.where(v {op} {limit})", "where") for limit in range(10) for op in (">", "==")
    ],  # Enough conditions to be indexed.
]


@pytest.mark.parametrize(
    "time, flags", [("", []), ("", ["--why"]), (", time: t, allowed_lateness: 5s, idle: null", [])]
)
def test_simulate_counts_each_value_once_per_operator(tmp_path, time, flags):
    streams = "".join(f"stream S{i} = {rule}\n" for i, (rule, _) in enumerate(RULES))
    (tmp_path / "p.vpl").write_text(f'stream In = E.from(mq, topic: "in"{time})\n{streams}')
    events = "".join(f'>in {{"t":1772359200000,"v":{v}}}\n' for v in VALUES)
    done = subprocess.run(
        [binary(), "simulate", tmp_path / "p.vpl", "-", *flags],
        input=events,
        capture_output=True,
        text=True,
        timeout=60,
    )
    found = re.findall(r"^mistyped values: stream=(\w+) operator=(\w+) line=\d+ values=(\d+)", done.stderr, re.M)
    assert found == [(f"S{i}", operator, "2") for i, (_, operator) in enumerate(RULES) if operator], done.stderr


def test_a_worker_logs_and_reports_mistyped_values(single):
    def counts():
        operators = single.api().get("pipelines/g/p").json["operators"] or []
        return [(operator["operator"], operator["mistyped"]) for operator in operators]

    single.add_mqtt_connector()
    source = 'stream Hot = E.from(mq, topic: "in").where(v > 5).to(mq, topic: "out")'
    single.api().put("pipeline-groups/g?wait=9", {"pipelines": [{"name": "p", "source": source}]}).require_success()
    subprocess.run(
        ["mosquitto_pub", "-p", str(single.broker.port), "-q", "1", "-t", "in", "-m", '{"v":"n/a"}'], check=True
    )
    single.workers[0].process.wait_line('stream=Hot operator=where line=1 values=1 fix="the operands of a comparison')
    wait_until(lambda: counts() == [("from", 0), ("where", 1)], 60, "the statistics")
