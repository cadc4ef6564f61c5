"""Tests CSV tables and event files in the forms that spreadsheets save."""

import datetime
import json
import subprocess

import pytest

from tests.harness.cluster import binary

BROKER = 'connector mq = mqtt(host: "localhost")\n'
TABLE = 'table T = csv("t.csv")\n'
SOURCE = 'stream S = R.from(mq, topic: "s/+")'
LOOKUP = SOURCE + ".lookup(T, id: topic(1))"


def run(tmp_path, files, *args, **options):
    for name, content in files.items():
        (tmp_path / name).write_bytes(content.encode())
    return subprocess.run([binary(), *args], cwd=tmp_path, capture_output=True, text=True, timeout=60, **options)


def values(result, field="x"):
    assert result.returncode == 0, result.stderr
    return [json.loads(line).get(field) for line in result.stdout.splitlines()]


def with_table(tmp_path, table, rule, events):
    files = {"t.csv": table, "r.vpl": BROKER + TABLE + rule, "r.evt": events}
    return run(tmp_path, files, "simulate", "r.vpl", "r.evt")


def column(delimiter, cells):
    return f"id{delimiter}v\n" + "".join(f"r{i}{delimiter}{cell}\n" for i, cell in enumerate(cells))


def each_row(count):
    return "".join(f">s/r{i} {{}}\n" for i in range(count))


NUMBERS = [
    (";", ["1.250", "65,5"], [1250, 65.5]),
    (";", ["1.250", "65.5"], [1.25, 65.5]),
    (";", ["1,250", "3"], [1.25, 3]),
    (";", ["1.250,75", "-2.000", "1.000.000"], [1250.75, -2000, 1000000]),
    (";", ["1\u202f250,5", "2\u00a0000", "3 000"], [1250.5, 2000, 3000]),
    (";", ["1'250.5", "2\u2019000"], [1250.5, 2000]),
    (";", ["1,5E-03", "1,250E+03"], [0.0015, 1250]),
    (";", ["65,5", "1.5"], [65.5, 1.5]),
    ("\t", ["65,5", "1.250", "1,250"], [65.5, 1250, 1.25]),
    ("\t", ["0.125", "1.250"], [0.125, 1.25]),
    (",", ['"65,5"', "1.250"], [65.5, 1250]),
    (",", ['"1,250"', "65.5", '"1,000,000.5"'], [1250, 65.5, 1000000.5]),
    (",", ["1.250", "21.375"], [1.25, 21.375]),
    (",", ["21.5", "22.10", "23", "21.0", "21"], [21.5, 22.1, 23, 21, 21]),
]


@pytest.mark.parametrize("delimiter, cells, expected", NUMBERS)
@pytest.mark.parametrize("item", ["%s", "%s * 1"])
def test_a_column_decides_its_decimal_mark(tmp_path, delimiter, cells, expected, item):
    table = column(delimiter, cells)
    assert values(with_table(tmp_path, table, LOOKUP + f".emit(x: {item % 'T.v'})", each_row(len(cells)))) == expected
    files = {"r.vpl": BROKER + SOURCE + f".emit(x: {item % 'v'})"}
    assert values(run(tmp_path, files, "simulate", "r.vpl", "t.csv")) == expected


def test_other_columns_show_that_a_file_has_decimal_commas(tmp_path):
    result = with_table(tmp_path, "id;low;v\n1.100;0,5;1.250\n", LOOKUP + ".emit(x: T.v * 1)", ">s/1.100 {}\n")
    assert values(result) == [1250]


@pytest.mark.parametrize(
    "cells",
    [["1.1", "1.10"], ["17", "A3", "007"], ["1.250", "900"], ["10.100.100.101", "10.100.100.102"], ["1,2", "1,2,3"]],
)
def test_a_text_column_keeps_its_spelling(tmp_path, cells):
    assert values(with_table(tmp_path, column(";", cells), LOOKUP + ".emit(x: T.v)", each_row(len(cells)))) == cells


@pytest.mark.parametrize(
    "keys, unknown",
    [
        (["1.1", "1.10", "1.100"], "1.1000"),
        (["1.10"], "1.1"),
        (["1.2", "1.10", "7", "A"], "1.1"),
        (["1,1", "1,10"], "1.1"),
    ],
)
def test_ids_that_look_like_equal_numbers_are_different_keys(tmp_path, keys, unknown):
    table = "id;n\n" + "".join(f"{key};{i}\n" for i, key in enumerate(keys))
    events = "".join(f">s/{key} {{}}\n" for key in [*keys, unknown])
    assert values(with_table(tmp_path, table, LOOKUP + ".emit(x: T.n)", events)) == [*range(len(keys)), None]
    rule = SOURCE + ".partition_by(topic(1)).alarm(absent: 1m, expect: T.id).emit(x: key)"
    assert sorted(values(with_table(tmp_path, table, rule, "@0s >s/x {}\n@2m >s/x {}\n"))) == sorted(keys)
    rule = BROKER + SOURCE + ".partition_by(id).window(1h).aggregate(x: id)"
    if len(keys) > 1:
        assert sorted(map(str, values(run(tmp_path, {"r.vpl": rule}, "simulate", "r.vpl", "t.csv")))) == sorted(keys)


def test_a_key_with_a_number_format_matches_numbers(tmp_path):
    rule, events = (
        SOURCE + ".lookup(T, size).emit(x: T.n)",
        '>s/a {"size":1.5}\n>s/a {"size":"1.50"}\n>s/a {"size":2}\n',
    )
    assert values(with_table(tmp_path, "size,n\n1.50,1\n2.00,2\n", rule, events)) == [1, 1, 2]


CALCULATIONS = [
    LOOKUP + ".where(w > T.v)",
    LOOKUP + '.where(w > (T["v"] ?? 0))',
    LOOKUP + ".emit(x: round(T.v))",
    LOOKUP + ".where(w > to_float(T.v))",
    LOOKUP + ".emit(limit: T.v, over: w > limit)",
    LOOKUP + ".emit(w, limit: T.v)\nstream Over = S.where(w > limit)",
    LOOKUP + ".partition_by(topic(1)).window(1h).aggregate(x: sum(T.v))",
    LOOKUP + ".partition_by(topic(1)).window(1h).aggregate(w: max(w), limit: last(T.v)).where(w > limit)",
    LOOKUP + ".partition_by(topic(1)).alarm(when: w > T.v)",
    "fn over(row): w > row.v\n" + LOOKUP + ".where(over(T))",
    "fn cap(a, b): if a > b then b else a\n" + LOOKUP + ".emit(x: cap(w, T.v))",
    "fn total():\n    var t = 0\n    for row in T:\n        let a = row.v\n        t := t + a\n    t\n"
    + SOURCE
    + ".emit(x: total())",
    SOURCE + ".unnest(T).where(w > v)",
    SOURCE + ".unnest(T)\nstream Over = S.where(w > v)",
]


@pytest.mark.parametrize("rule", CALCULATIONS)
def test_every_calculation_refuses_a_doubtful_cell(tmp_path, rule):
    for cell in ("80%", "1.250"):
        result = with_table(tmp_path, column(";", ["70", cell]), rule, "")
        assert result.returncode != 0 and f"`t.csv`, line 3: the cell `{cell}`" in result.stderr, result.stderr
    assert values(with_table(tmp_path, column(";", ["70", "80,5", ""]), rule, "")) == []


@pytest.mark.parametrize(
    "delimiter, cells, condition, line",
    [
        (";", ["n/a", "70"], "w > T.v", 2),
        (";", ["80 %", "90 %"], "w > T.v", 2),
        (",", ["$5"], "w > T.v", 2),
        ("\t", ["7", "1,250"], "w > T.v", 3),
        (",", ["7", '"1,250"'], "w > T.v", 3),
        (";", ["1,5", "1.5", "1.250"], "w > T.v", 4),
        (";", ["2026-03-05", "05.03.2026"], 'date(now(), "UTC") > T.v', 3),
        (",", ["3/5/2026"], 'date(now(), "UTC") == T.v', 2),
        (",", ["5-Mar-26"], 'date(now(), "UTC") > T.v', 2),
        (",", ["46086"], "now() > timestamp(T.v)", 2),
        (",", ["46086"], 'date(now(), "UTC") > T.v', 2),
        (",", ["17:00", "8:00"], 'format_time(now(), "%H:%M", "UTC") > T.v', 3),
        (",", ["17:00", "08:00"], 'format_time(now(), "%H:%M", "UTC") > T.v', None),
        (",", ["2026-03-05", "2026-03-06 00:00:00"], 'date(now(), "UTC") >= T.v', 3),
        (",", ["2026-03-05", "2026-03-05 10:00"], "now() > timestamp(T.v)", None),
        (",", ["05.03.2026"], 'now() > parse_time(T.v, "%d.%m.%Y", "UTC")', None),
        (",", ['"Monday, March 30, 2026"'], "w > T.v", 2),
        (",", ["2026-03-05", "tbd"], "w > T.v", 3),
        (",", ["03-30"], 'date(now(), "UTC") > T.v', 2),
        (",", ["\u22125"], "w > T.v", 2),
        (";", ["1.250"], "w == to_float(T.v)", 2),
        (",", ["17", "A3"], "w == to_int(T.v)", None),
        (",", ["007", "12"], "w > to_int(T.v)", None),
        (",", ["north", "south"], "w > T.v", None),
        (",", ["17", "A3"], 'w == T.v or "a" + T.v == w', None),
        (",", ["17", "n/a"], "w > (to_float(T.v) ?? 0)", None),
        (",", ["17", "A3"], "v > 5 and T.v == w", None),
    ],
)
def test_only_cells_that_would_be_misread_are_refused(tmp_path, delimiter, cells, condition, line):
    result = with_table(tmp_path, column(delimiter, cells), LOOKUP + f".where({condition})", "")
    assert (result.returncode == 0) == (line is None), result.stderr
    assert line is None or f"line {line}: the cell `%s`" % cells[line - 2].strip('"') in result.stderr


@pytest.mark.parametrize(
    "above",
    [
        "Oven limits,\n,\n",
        "Oven limits\n",
        ",,\n\n,Oven limits,\n",
        "Limits; hall 2; north\n",
        "Limits, hall 2\nAs of,2026-03-05\n\n",
        "#TYPE System.Management.Automation.PSCustomObject\r\n",
        '"Oven\nlimits",\n',
    ],
)
def test_titles_above_the_header_change_nothing(tmp_path, above):
    assert values(with_table(tmp_path, above + "id,v\na,5\n", LOOKUP + ".emit(x: T.v)", ">s/a {}\n")) == [5]
    assert values(run(tmp_path, {"r.vpl": BROKER + SOURCE + ".emit(x: v)"}, "simulate", "r.vpl", "t.csv")) == [5]
    rule = 'stream S = timer(1m).unnest(T).to(mq, topic: "cmnd/${device}", payload: "ON", expires: 1m)'
    result = with_table(tmp_path, above + "device\nplug\n", rule, "@0s >a {}\n@61s >a {}\n")
    assert (result.returncode, result.stdout.count("ON")) == (0, 1), result.stderr


@pytest.mark.parametrize(
    "rule", [LOOKUP, SOURCE + ".lookup(T, Limit: 1).emit(x: T.id)", "stream S = timer(1m).unnest(T).emit(id)"]
)
def test_a_missing_column_is_shown_with_the_header(tmp_path, rule):
    message = with_table(tmp_path, "Ovens;\nID;Limit\na;5\n", rule, "").stderr
    assert "`ID` differs only in letter case, and the header on line 2 is `ID;Limit`" in message


def test_events_keep_their_numbers_beside_text(tmp_path):
    files = {"r.vpl": BROKER + SOURCE + ".where(v > 0 or true).emit(x: v, w)"}
    result = run(
        tmp_path, {**files, "e.csv": "v;W\n21,5;\nunavailable;\n21,50;\n1.250;\n"}, "simulate", "r.vpl", "e.csv"
    )
    assert values(result) == [21.5, "unavailable", 21.5, 1250]
    assert "the rule reads `w`, but the column is called `W`" in result.stderr
    result = run(tmp_path, {"e.csv": "v;w\n900;\n1.250;\n"}, "simulate", "r.vpl", "e.csv")
    assert values(result) == [900, 1.25] and "`1.250` at line 3" in result.stderr


@pytest.mark.parametrize("flags", [["e.csv"], ["e.csv", "--order", "file"], ["-", "--format", "csv"]])
def test_the_last_row_of_a_large_file_decides_the_first(tmp_path, flags):
    rows = "ts;v\n" + "".join(f"{1772323200 + i};1.250\n" for i in range(30000)) + "1772423200;0,5\n"
    files = {"r.vpl": BROKER + SOURCE + ".emit(x: v)", "e.csv": rows}
    assert values(run(tmp_path, files, "simulate", "r.vpl", *flags, input=rows)) == [1250] * 30000 + [0.5]


def test_a_live_pipe_is_typed_by_the_rows_so_far(tmp_path):
    rows = "n;v\n" + "1;7\n" * 50000 + "1;0.5\n1;1.250\n"
    flags = ["-", "--format", "csv", "--order", "file"]
    result = run(tmp_path, {"r.vpl": BROKER + SOURCE + ".emit(x: v)"}, "simulate", "r.vpl", *flags, input=rows)
    assert values(result) == [7] * 50000 + [0.5, 1.25]


@pytest.mark.parametrize(
    "times, source, flags, line",
    [
        (["46086.25", "46087.5"], "", [], 2),
        (["2026-03-05 06:00", "46087"], "", [], 3),
        (["46086,25"], ", time: time, allowed_lateness: 0s, idle: null", [], 2),
        (["46086,25"], "", ["--time-unit", "s"], 2),
        (["46086"], "", ["--time-unit", "s"], None),
        (["0", "30000", "60000"], "", [], None),
    ],
)
def test_serial_numbers_are_no_times(tmp_path, times, source, flags, line):
    files = {"r.vpl": BROKER + SOURCE[:-1] + source + ").emit(x: v)", "e.csv": "time;v\n" + ";1\n".join(times + [""])}
    result = run(tmp_path, files, "simulate", "r.vpl", "e.csv", *flags)
    if line is None:
        assert values(result) == [1] * len(times)
    else:
        assert (result.returncode, result.stdout) == (1, "") and f"e.csv:{line}: " in result.stderr
        assert "serial number" in result.stderr


def test_a_long_calendar_serves_every_result_of_a_window(tmp_path):
    days = [datetime.date(1969, 12, 31) - datetime.timedelta(i) for i in range(3000)]
    table = "from,to\n" + "".join(f"{day},{day}\n" for day in days) + "1970-01-01,1970-01-02\n"
    rule = """fn is_holiday(day):
    for row in T:
        if row.from <= day and day <= row.to:
            return true
    false
"""
    rule += SOURCE + '.partition_by(topic(1)).window(1h).aggregate(day: date(window_start(), "UTC"))'
    rule += ".emit(x: [is_holiday(day), len(T)])"
    assert values(with_table(tmp_path, table, rule, each_row(200))) == [[True, 3001]] * 200


def test_a_timer_sends_a_command_to_each_row_of_the_largest_table(tmp_path):
    ids = [f"p{i}" for i in range(100000)]
    result = with_table(
        tmp_path, "id\n" + "\n".join(ids), "stream S = timer(1m).unnest(T).emit(x: id)", "@0s >a {}\n@61s >a {}\n"
    )
    assert values(result) == ids


def test_a_stateful_rule_fails_on_local_dates(tmp_path):
    files = {
        "r.vpl": BROKER + SOURCE + ".partition_by().window(1h).aggregate(x: sum(v))",
        "e.csv": "time;v\n05.03.2026 06:00;1\n",
    }
    result = run(tmp_path, files, "simulate", "r.vpl", "e.csv")
    assert result.returncode == 1 and "--time-format" in result.stderr


def test_a_local_date_in_a_date_function_is_named_and_counted(tmp_path):
    table = column(";", ["05.03.1969", "1969-03-05"])
    result = with_table(tmp_path, table, LOOKUP + ".emit(x: now() > timestamp(T.v))", each_row(2))
    assert values(result) == [None, True]
    assert "line 2: the cell `05.03.1969`" in result.stderr and "mistyped" in result.stderr


def test_data_with_the_names_of_fields_is_no_header(tmp_path):
    rule = SOURCE + ".lookup(T, id: topic(1)).where(temperature > humidity).emit(x: T)"
    result = with_table(tmp_path, "id,a,b\nd,temperature,humidity\n", rule, '>s/d {"temperature":2,"humidity":1}\n')
    assert values(result) == [{"id": "d", "a": "temperature", "b": "humidity"}]


@pytest.mark.parametrize("others, text", [([], "192.168.178.101"), ([21.5], "192.168.178.101"), ([21.5], "1.100.200")])
def test_an_address_or_a_version_changes_no_number(tmp_path, others, text):
    cells = [1.254, *others, text]
    files = {"r.vpl": BROKER + SOURCE + ".where(v > 0 or true).emit(x: v)", "e.csv": column(",", cells)}
    assert values(run(tmp_path, files, "simulate", "r.vpl", "e.csv")) == cells


@pytest.mark.parametrize("ids", [["1.10", "1.20"], ["1.5E3"]])
def test_a_topic_has_the_spelling_of_the_cell(tmp_path, ids):
    rule = 'stream S = timer(1m).unnest(T).to(mq, topic: "cmnd/${device}", payload: "ON", expires: 1m)'
    result = with_table(tmp_path, "Device\ndevice\n" + "\n".join(ids), rule, "@0s >a {}\n@61s >a {}\n")
    assert result.stdout.split() == ["ON"] * len(ids)
    result = run(tmp_path, {}, "simulate", "r.vpl", "r.evt", "--topic")
    assert result.stdout.split()[::2] == [f"cmnd/{name}" for name in ids]


def test_other_uses_of_a_name_do_not_refuse_a_table(tmp_path):
    rule = "fn twice(p): p.v * 2\n" + LOOKUP + '.emit(x: [twice(body), T.v, split(T.list, ",")])'
    result = with_table(tmp_path, 'id,v,list\na,3,"1,2"\nb,high,\n', rule, '>s/a {"body":{"v":4}}\n')
    assert values(result) == [[8, "3", ["1", "2"]]]


def test_a_column_in_another_letter_case_is_named_after_unnest(tmp_path):
    result = with_table(tmp_path, "Device\na\n", SOURCE + ".unnest(T).emit(device)", "")
    assert "`Device` differs only in letter case" in result.stderr
