"""Tests `perun simulate` on CSV and NDJSON exports."""
import csv
import json
import random
import subprocess

import pytest

from tests.harness.cluster import binary
from tests.harness.process import ROOT
from tests.process.cli.local_commands_test import perun, summary
from tests.process.docs.docs_test import BLOCK

START_S = 1772323200  # 2026-03-01T00:00:00Z
SOURCE = 'connector mq = mqtt(host: "localhost")\nstream S = R.from(mq, topic: "m/+"%s)'
ECHO = ".emit(n, device: topic(1), at: to_int(now()))"


def backtest(tmp_path, name, content, *flags, parameters="", operators=ECHO):
    (tmp_path / "p.vpl").write_text(SOURCE % parameters + operators)
    if content is not None:
        (tmp_path / name).write_bytes(content.encode())
    return perun("simulate", tmp_path / "p.vpl", tmp_path / name, *flags)


def outputs(result, *fields):
    return [tuple(json.loads(line)[field] for field in fields) for line in result.stdout.splitlines()]


def test_the_guide_shows_the_real_output(tmp_path):
    section = (ROOT / "docs/how-to/test-rules.md").read_text().split("## Run a rule on a CSV file")[1]
    rows, rule, session = BLOCK.findall(section)[:3]
    (tmp_path / "meters.csv").write_text(rows)
    (tmp_path / "peak.vpl").write_text(rule)
    command, expected = session.split("\n", 1)
    assert subprocess.check_output([binary(), *command.split()[2:]], cwd=tmp_path, text=True) == expected


@pytest.mark.parametrize("parameters", ["", ', time: Time, time_unit: "s"'])
def test_a_spreadsheet_export_is_replayed_in_time_order(tmp_path, parameters):
    times = {
        "2026-03-01 01:00:03+01": 3000,
        '"2026-03-01T00:00:02.5Z"': 2500,
        f"{START_S},001": 1,
        "2026-03-01 00:01": 60000,
        "2026-03-01 00:00:04.000001 UTC": 4000,
        "2026-03-01": 0,
    }
    rows = "".join(f'{text};"m/{ms}";{ms},5\r\n' for text, ms in times.items())
    result = backtest(tmp_path, "e.CSV", "\ufeffTime;Topic;n\r\n" + rows, parameters=parameters)
    expected = [(ms + 0.5, str(ms), START_S * 1000 + ms) for ms in sorted(times.values())]
    assert (result.returncode, outputs(result, "n", "device", "at")) == (0, expected), result


@pytest.mark.parametrize(
    "times, flags",
    [
        (["2026-03-01 01:01:00", "2026-03-01T00:00:00Z"], []),
        (["01.03.2026 01:01", "01.03.2026 01:00"], ["--time-format", "%d.%m.%Y %H:%M"]),
    ],
)
def test_local_times_are_converted(tmp_path, times, flags):
    rows = "n,Zeit,note\n" + "".join(f"1,{time},\n" for time in times)
    result = backtest(tmp_path, "e.csv", rows, "--time", "Zeit", "--time-zone", "Europe/Berlin", *flags)
    assert outputs(result, "at") == [(START_S * 1000,), (START_S * 1000 + 60000,)], result


def test_a_broker_recording_is_unwrapped(tmp_path):
    rows = [
        {"tst": (START_S + 1) * 10**9, "topic": "m/b", "payload": '{"n":2}'},
        {"tst": "2026-03-01T01:00:00.000000+0100", "topic": "m/a", "payload": {"n": 1}},
    ]
    flags = "--time tst --topic-column topic --payload-column payload".split()
    result = backtest(tmp_path, "e.ndjson", "\ufeff" + "\r\n".join(map(json.dumps, rows)), *flags)
    assert outputs(result, "n", "device", "at") == [(1, "a", START_S * 1000), (2, "b", START_S * 1000 + 1000)], result


def test_a_file_that_exceeds_the_sort_buffer_is_sorted_stably(tmp_path):
    """The long column name makes each event large. Line breaks in cells make rows straddle the file's blocks."""
    rng = random.Random(1)
    times = [START_S + rng.randrange(3000) for _ in range(12000)]
    with open(tmp_path / "e.csv", "w", newline="") as file:
        writer = csv.writer(file)
        writer.writerow(["ts", "n", "x" * 2800])
        writer.writerows([time, n, "x\n" * (9 if n % 5000 else 100000)] for n, time in enumerate(times))
    result = backtest(tmp_path, "e.csv", None)
    assert outputs(result, "at", "n") == sorted((time * 1000, n) for n, time in enumerate(times))
    failed = subprocess.run(result.args, env={"TMPDIR": str(tmp_path / "none")}, capture_output=True, text=True)
    assert (failed.returncode, failed.stdout) == (1, "") and "set TMPDIR" in failed.stderr


@pytest.mark.parametrize(
    "content, flags, status, count, message",
    [
        ("ts,n\n1,1\n2,2,2\n3,3\n", [], 1, 2, "e.csv:3: the row has 3 cells, but the header has 2"),
        ('ts,n\n1,"1\n2,2\n', [], 1, 1, "e.csv:2: cell 2 has an unmatched quote"),
        ("ts,n\n1,LONG\n2,2\n", [], 1, 1, "e.csv:2: the row exceeds"),
        ("", [], 1, 0, "the file is empty"),
        ("at,n\n1,1\n", ["--time", "ts"], 1, 0, 'has no column "ts"; the header on line 1 is `at,n`'),
        ("at,n\n1,1\n", ["--time", "at", "--time-zone", "Berlin"], 1, 0, "unknown time zone"),
        ("at,n\n1,1\n", [], 0, 1, "no time column found"),
        ("ts,n\n1,1\nsoon,2\n", [], 0, 2, "no valid time in `ts`: 1, first at line 3"),
    ],
)
def test_bad_input_is_reported_and_loses_no_other_row(tmp_path, content, flags, status, count, message):
    result = backtest(tmp_path, "e.csv", content.replace("LONG", "x" * (5 << 20)), *flags)
    assert (result.returncode, len(outputs(result))) == (status, count) and message in result.stderr.decode(), result


@pytest.mark.parametrize("unit, scale", [("s", 1), ("ms", 10**3), ("us", 10**6), ("ns", 10**9)])
@pytest.mark.parametrize("is_explicit", [True, False])
def test_time_unit_applies_to_plain_and_quoted_numbers(tmp_path, unit, scale, is_explicit):
    lines = "".join(json.dumps({"ts": kind(START_S * scale), "n": 1}) + "\n" for kind in (int, float, str))
    result = backtest(tmp_path, "e.ndjson", lines, parameters=", time: ts" + f', time_unit: "{unit}"' * is_explicit)
    assert outputs(result, "at") == [(START_S * 1000,)] * 3 and b"event time" not in result.stderr


@pytest.mark.parametrize(
    "time, advice",
    [
        (START_S, 'set `time_unit: "s"`'),
        (START_S * 10**9, 'set `time_unit: "ns"`'),
        (5000, "clock is probably not set"),
        (START_S * 5000, "clock is probably wrong"),
        (None, "check the field name"),
        ("1.3.2026", "parse_time()"),
    ],
)
def test_a_bad_event_time_is_explained_once(tmp_path, time, advice):
    lines = f'>m/good {{"ts":{START_S}000}}\n>m/bad {json.dumps({"ts": time})}\n'
    result = backtest(
        tmp_path, "e.evt", lines, "--standby", "--restart-every", 1, parameters=', time: ts, time_unit: "ms"'
    )
    [line] = [line for line in result.stderr.decode().splitlines() if line.startswith("event time: ")]
    assert advice in line and line.endswith("(1 event, first on m/bad)")


def test_late_events_are_listed_in_file_order_and_absent_in_time_order(tmp_path):
    rows = f"ts,topic\n{START_S + 90},m/a\n{START_S},m/b\n"
    rule = {
        "parameters": ', time: ts, time_unit: "s", allowed_lateness: 0s, idle: null',
        "operators": ".window(1m).aggregate(n: count())",
    }
    result = backtest(tmp_path, "e.csv", rows, **rule)
    assert (len(outputs(result)), summary(result)["late"]) == (2, 0)
    result = backtest(tmp_path, "e.csv", rows, "--order", "file", "--late", tmp_path / "late", **rule)
    late = json.loads((tmp_path / "late").read_text())
    assert (late["line"], late["topic"], json.loads(late["payload"])) == (3, "m/b", {"ts": START_S})
    assert len(outputs(result)) == 1


def test_the_time_zone_applies_to_a_detected_column(tmp_path):
    result = backtest(tmp_path, "e.csv", "time\n2026-03-01 01:00:00\n", "--time-zone", "Europe/Berlin")
    assert outputs(result, "at") == [(START_S * 1000,)], result


@pytest.mark.parametrize("flags", [[], ["--time", "ts"]])
def test_an_export_without_arrival_times_is_reported(tmp_path, flags):
    result = backtest(tmp_path, "e.ndjson", '{"ts":1}\n', *flags, operators=".window(1h).aggregate(n: count())")
    assert (b"name it with --time" in result.stderr) == (not flags), result


@pytest.mark.parametrize(
    "name, content, flags",
    [("e.csv", "ts,v\n1,90\n2,10\n", []), ("e.ndjson", '{"ts":1,"v":90}\n{"ts":2,"v":10}\n', ["--time", "ts"])],
)
@pytest.mark.parametrize("key", ["topic(1)", "lower(topic())"])
def test_an_export_without_topics_does_not_mix_the_devices(tmp_path, name, content, flags, key):
    alarm = f".partition_by({key}).alarm(when: v > 80)"
    result = backtest(tmp_path, name, content, *flags, operators=alarm)
    assert result.returncode != 0 and not result.stdout and b"--topic-column NAME" in result.stderr, result
    result = backtest(tmp_path, name, content, *flags, "--topic-column=", operators=alarm)
    assert outputs(result, "transition") == [("raised",), ("cleared",)], result


def test_strings_before_the_first_number_are_reported(tmp_path):
    rows = "ts,v\n1,unknown\n2,unknown\n3,7\n4,8\n5,unknown\n"
    result = backtest(tmp_path, "e.csv", rows, operators=".window(1h).aggregate(v: max(v))")
    assert outputs(result, "v") == [(8,)] and b"values=3 " in result.stderr, result
