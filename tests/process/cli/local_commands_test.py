"""Tests `perun check`, `simulate`, `run` and `test` with real files, pipes, terminals and signals."""
import errno
import gzip
import http.server
import json
import os
import pty
import random
import re
import signal
import subprocess
import threading
import time
import xml.etree.ElementTree

import pytest

from tests.harness.cluster import Broker, binary
from tests.harness.load import new_client
from tests.harness.process import free_port, wait_until
from tests.harness.run_process import RunProcess, start_program

PROGRAM = "stream Hot = E.where(x > 1)\n"
SLOW = "fn busy(x):\n    var n = 0\n    for i in 10000: n := n + 1\n    n\nstream S = E.where(busy(x) > x)\n"
INTERRUPTED = "perun simulate: interrupted before the end of -"


def perun(*argv, stdin=None, timeout=60):
    """Runs perun and captures its output as raw bytes."""
    return subprocess.run(
        [binary(), *map(str, argv)], env={}, input=stdin, capture_output=True, timeout=timeout, check=False
    )


def simulate(tmp_path, events, *flags, program=PROGRAM):
    path = tmp_path / "p.vpl"
    path.write_bytes(program if isinstance(program, bytes) else program.encode())
    return perun("simulate", path, "-", *flags, stdin=events)


def summary(result):
    """Parses the summary line of `perun simulate` into a dictionary of numbers."""
    name, *pairs = result.stderr.decode().strip().split("\n")[-1].split(" ")
    assert name == "simulate:", result
    return {key: float(value) for key, value in (pair.split("=") for pair in pairs)}


def event(x):
    return b'{"type":"E","x":%d}\n' % x


# perun check
def test_check_shows_each_error_with_its_line_and_a_caret(tmp_path):
    path = tmp_path / "bad.vpl"
    path.write_text(
        'connector Broker = mqtt(host: "localhost")\nstream A = E.from(Brokr, topic: "in")\n\tstream B = A.whree(x > "漢字")\nlet c = 5x\n'
    )
    result = perun("check", path)
    assert (result.returncode, result.stdout) == (1, b""), result
    assert result.stderr.decode() == (
        f"{path}:2:19: warning W033: connector `Brokr` is not declared in this program, so the cluster must provide it (did you mean `Broker`?)\n"
        '  stream A = E.from(Brokr, topic: "in")\n'
        "                    ^\n"
        f"{path}:3:15: error E021: unknown operator `whree` (did you mean `where`?)\n"
        '  \tstream B = A.whree(x > "漢字")\n'
        "  \t             ^\n"
        f"{path}:4:9: error E016: invalid number `5x` (add a space or an operator after the number, "
        "or write a duration as an integer with the unit ns, us, ms, s, m, h or d)\n"
        "  let c = 5x\n"
        "          ^\n"
    )


def test_check_and_simulate_read_connectors_from_a_file(tmp_path):
    (tmp_path / "other").mkdir()
    program, known = tmp_path / "p.vpl", tmp_path / "other/known.json"
    program.write_text('stream A = E.from(plant, topic: "in/+").to(plant)\n')
    known.write_text(
        '{"connectors":[{"name":"plant","connector_type":"mqtt","params":{"host":"b1","port":1883,"topic":"out"}}]}'
    )
    assert b"warning W033" in perun("check", program).stderr
    assert perun("check", "--connectors", known, program).stderr == b""
    result = perun("simulate", program, "-", "--topic", "--connectors", known, stdin=b'>in/1 {"x":1}\n')
    assert (result.returncode, result.stdout) == (0, b'out\t{"x":1}\n'), result
    # The spec file format of `perun apply` is also accepted.
    known.write_text(
        "connectors:\n  - {name: plant, connector_type: mqtt, params: {host: b1, port: 1883, topic: out}}\n---\nname: g\npipelines: []\n"
    )
    assert perun("check", "--connectors", known, program).stderr == b""
    known.write_text('{"connectors":[]}')
    result = perun("check", "--connectors", known, program)
    assert result.returncode == 1 and b'error E030: no connector named "plant"' in result.stderr, result
    known.write_text("[]")
    result = perun("check", "--connectors", known, program)
    assert result.returncode == 1 and b'expected {"connectors":[...]}' in result.stderr, result


def test_check_reads_the_connectors_of_a_folder(tmp_path):
    (tmp_path / "p.vpl").write_text('stream A = E.from(plant, topic: "in").to(office, topic: "out")\n')
    (tmp_path / "rows.json").write_text('{"x":1}\n{"x":2}\n')
    spec = "connectors: [{name: %s, connector_type: mqtt, params: {host: b1}}]\n"
    (tmp_path / "plant.yaml").write_text(spec % "plant")
    assert b"W033: connector `office` is not declared" in perun("check", tmp_path).stderr
    (tmp_path / "office.yaml").write_text(spec % "office")
    program = tmp_path / "p.vpl"
    for argv in [tmp_path], [program], [program, program], [program, "--connectors", tmp_path]:
        result = perun("check", "-o", "json", *argv)
        assert result.stderr == b"" and b'"sink":"office:out","guarantee":"at least once"' in result.stdout, result
    for wrong, message in [
        ("hots: b1", b"params.hots is not a parameter of mqtt connectors (did you mean `host`?)"),
        ("host: b1, port: x", b"params.port must be a port"),
        ('host: b1, username: u, password: "***"', None),  # As in the output of `perun export`.
    ]:
        (tmp_path / "office.yaml").write_text((spec % "office").replace("host: b1", wrong))
        result = perun("check", tmp_path)
        assert result.returncode == (1 if message else 0), result
        assert not message or b"office.yaml: connector office: " + message in result.stderr, result
    (tmp_path / "office.yaml").write_text(spec % "[office")
    result = perun("check", tmp_path)
    assert result.returncode == 1 and b"office.yaml:" in result.stderr, result


def test_check_prints_json_diagnostics(tmp_path):
    path = tmp_path / "p.vpl"
    path.write_text("stream A = E.whree(x > 1)\n")
    result = perun("check", "-o", "json", path)
    assert result.returncode == 1 and result.stderr == b"", result
    response = json.loads(result.stdout)
    assert response == {
        "valid": False,
        "streams": 0,
        "statements": 0,
        "more": 0,
        "diagnostics": [
            {
                "code": "W031",
                "severity": "warning",
                "line": 1,
                "column": 12,
                "end_column": 13,
                "message": "event type `E` has no source",
                "hint": "add a stream with `E.from(...)`",
            },
            {
                "code": "E021",
                "severity": "error",
                "line": 1,
                "column": 14,
                "end_column": 19,
                "message": "unknown operator `whree`",
                "hint": "did you mean `where`?",
                "fix": {"from": 14, "to": 19, "text": "where"},
            },
        ],
    }
    path.write_text(PROGRAM)
    result = perun("check", "--output", "json", path)
    response = json.loads(result.stdout)
    assert result.returncode == 0 and (response["valid"], response["streams"], response["statements"]) == (
        True,
        1,
        1,
    ), result


def test_errors_in_imports_name_the_imported_file(tmp_path):
    (tmp_path / "lib").mkdir()
    main, lib = tmp_path / "p.vpl", tmp_path / "lib/rules.vpl"
    main.write_text('# none\nlet a = sqrt(4)\nimport "lib/rules.vpl"\n')
    lib.write_text("let b = sqrt(a)\n  let c = sqrt(0 - b)\n")
    shown = f"{lib}:2:11: error E042: `c` has no value (`sqrt` at 2:11 evaluates to null)\n    let c = sqrt(0 - b)\n            ^\n"
    assert perun("check", main).stderr.decode() == shown
    assert perun("simulate", main, "-", stdin=b"").stderr.decode() == shown
    assert [(d["file"], d["line"]) for d in json.loads(perun("check", "-o", "json", main).stdout)["diagnostics"]] == [
        (str(lib), 2)
    ]
    assert b"p.vpl:3:1: error E035" in perun("check", "--for", "deploy", main).stderr


def test_failed_imports_report_the_file_and_the_reason(tmp_path):
    for n in range(10):
        (tmp_path / f"{n}.vpl").write_text(f'import "{n + 1}.vpl"\nlet a{n} = 1\n')
    (tmp_path / "10.vpl").write_text("")
    (tmp_path / "large.vpl").write_bytes(b"#" * 65537)
    assert perun("check", tmp_path / "2.vpl").returncode == 0
    result = perun("check", tmp_path / "1.vpl")
    assert (
        result.returncode == 1
        and b"/9.vpl:1:1: error E093: cannot import `10.vpl`: imports are nested more than 8 levels deep\n"
        in result.stderr
    ), result
    result = perun("check", "-", stdin=b'import "none.vpl"\nimport "/"\nimport "%s"\n' % bytes(tmp_path / "large.vpl"))
    reasons = [line.rsplit(b": ", 1)[1] for line in result.stderr.split(b"\n") if b"error E093" in line]
    assert reasons == [
        b"No such file or directory",
        b"it is a directory, not a regular file",
        b"the file is larger than 64 KiB",
    ], result


def test_check_reads_stdin_and_counts_omitted_diagnostics():
    result = perun("check", "-", stdin=b"let a = 1\nstream A = E.where(x == 1)\n")
    assert result.returncode == 0 and result.stdout == b"ok: 1 streams\nSyntax OK\nStatements: 2\n", result
    result = perun("check", "-", stdin=b"".join(b"let a%d = $ 1\n" % n for n in range(25)))
    assert (
        result.returncode == 1
        and result.stderr.endswith(b"\n-: 5 more not shown\n")
        and result.stderr.count(b"error E014") == 20
    ), result


@pytest.mark.parametrize(
    "use, codes", [("any", ["W032"]), ("simulate", ["W032"]), ("run", ["E032"]), ("deploy", ["E032"])]
)
def test_check_severity_depends_on_the_intended_use(tmp_path, use, codes):
    path = tmp_path / "p.vpl"
    path.write_text('connector Old = redis(x: 1)\nstream A = E.from(Old, topic: "x")\n')
    result = perun("check", "--for", use, "-o", "json", path)
    assert [d["code"] for d in json.loads(result.stdout)["diagnostics"]] == codes, result
    assert result.returncode == (0 if codes == ["W032"] else 1), result


@pytest.mark.parametrize(
    "argv",
    [
        ["check"],
        ["check", "-o", "xml", "a"],
        ["check", "--for", "fun", "a"],
        ["run"],
        ["run", "-c", "", "-f", "x"],
        ["run", "-c", "", "x"],
        ["run", "-c", "", "--watch"],
        ["simulate", "-p", "x"],
        ["simulate", "-e", "x"],
        ["simulate", "-", "-"],
        ["simulate", "x", "x", "y"],
        ["simulate", "x", "x", "--end", "never"],
        ["simulate", "x", "x", "--start", "noon"],
        ["simulate", "x", "x", "-w", "many"],
    ],
)
def test_usage_error_exits_with_2(argv):
    result = perun(*argv)
    assert result.returncode == 2 and b"--help" in result.stderr, result


@pytest.mark.parametrize(
    "program",
    [b"let a = 1\0\nlet b = ", b"\0", b"\xff\xfe", b'let a = "\0"', b"\xef\xbb\xbflet a = 1", bytes(range(256)) * 16],
)
def test_check_handles_arbitrary_bytes(tmp_path, program):
    path = tmp_path / "p.vpl"
    path.write_bytes(program)
    result = perun("check", "-o", "json", path)
    assert result.returncode in (0, 1) and isinstance(json.loads(result.stdout)["diagnostics"], list), result
    assert (result.returncode == 0) == (program in (b'let a = "\0"', b"\xef\xbb\xbflet a = 1")), result
    assert perun("check", path).returncode == result.returncode


def test_unreadable_files_are_reported(tmp_path):
    for path in (tmp_path, tmp_path / "none"):
        for argv in (["check", path], ["run", "-f", path], ["simulate", path, "-"]):
            result = perun(*argv)
            assert result.returncode == 1 and str(path).encode() in result.stderr, result
    (tmp_path / "p.vpl").write_text(PROGRAM)
    result = perun("simulate", tmp_path / "p.vpl", tmp_path / "none")
    assert result.returncode == 1 and b"none: No such file" in result.stderr, result
    (tmp_path / "large").write_bytes(b"#" * 65537)
    assert b"E019" in perun("check", tmp_path / "large").stderr
    result = perun("check", "/dev/zero")
    assert result.returncode == 1 and b"/dev/zero: larger than 64 MiB" in result.stderr, result


# perun simulate: input handling
def test_pipes_and_files_give_the_same_output_in_both_formats(tmp_path):
    lines = {
        "e.evt": b"# comment\n@1s E { x: 2 }\nE(3)\n\n// another\nBATCH 500\nE { x: 4 }\n",
        "e.jsonl": b'@1s {"event_type":"E","x":2}\n{"event_type":"E","field_0":3}\n{"event_type":"E","x":4}',
    }
    (tmp_path / "p.vpl").write_text("stream S = E.emit(x: x ?? field_0)\n")
    expected = b"".join(b'{"event_type":"S","timestamp":"1970-01-01T00:00:01.000Z","x":%d}\n' % x for x in (2, 3, 4))
    for name, content in lines.items():
        (tmp_path / name).write_bytes(content)
        from_file = perun("simulate", tmp_path / "p.vpl", tmp_path / name)
        from_pipe = perun("simulate", tmp_path / "p.vpl", "-", stdin=content)
        for result in (from_file, from_pipe):
            assert (result.returncode, result.stdout) == (0, expected), result
            assert (
                summary(result)["events"],
                summary(result)["outputs"],
                summary(result)["rejected"],
                summary(result)["late"],
            ) == (3, 3, 0, 0)


def test_lines_may_cross_read_buffer_boundaries(tmp_path):
    """Uses line lengths around the read buffer size. The last line has no newline."""
    sizes = [40, 262144 - 40, 262143, 262144, 262145, 524288, 1, 1048576, 100]
    lines = [b'{"type":"E","x":2,"pad":"%s"}' % (b"x" * size) for size in sizes]
    result = simulate(tmp_path, b"\n".join(lines))
    accepted = [line for line in lines if len(line) <= 1048576]
    assert result.returncode == 0 and result.stdout == b"".join(line + b"\n" for line in accepted), summary(result)
    assert (summary(result)["events"], summary(result)["rejected"]) == (len(lines), len(lines) - len(accepted))


def test_oversized_line_is_rejected_and_reading_continues(tmp_path):
    result = simulate(tmp_path, event(2) + b"x" * (20 << 20) + b"\n" + event(3) + b"y" * (9 << 20), "-v")
    assert result.returncode == 0 and result.stdout == event(2) + event(3), summary(result)
    assert result.stderr.count(b": rejected: too large\n") == 2 and summary(result)["events"] == 4


def test_malformed_events_are_rejected_individually(tmp_path):
    bad = [
        (b'{"type":"E","x":"\0"}', "invalid JSON at byte 18"),
        (b"\0", "invalid JSON at byte 1"),
        (b'{"type":"E","x":"\xff"}', "invalid UTF-8"),
        (b"[2]", "not a JSON object"),
        (b'{"x":' + b"[" * 64 + b"]" * 64 + b"}", "nested too deeply"),
        (b"{", "invalid JSON at byte 2"),
    ]
    result = simulate(tmp_path, b"".join(line + b"\n" + event(2) for line, _ in bad), "-v")
    assert result.returncode == 0 and result.stdout == event(2) * len(bad), result
    outcomes = [line.split(": ", 1)[1] for line in result.stderr.decode().split("\n") if line.startswith("event ")]
    assert outcomes[::2] == [f"rejected: {reason}" for _, reason in bad] and set(outcomes[1::2]) == {"out: Hot"}
    assert summary(result)["rejected"] == len(bad)


def test_invalid_line_fails_the_run_but_other_lines_are_processed(tmp_path):
    result = simulate(tmp_path, event(2) + b"@soon {}\n" + event(3) + b"BATCH x\n> {}\n")
    assert result.returncode == 1 and result.stdout == event(2) + event(3), result
    for line in (2, 4, 5):
        assert f"perun simulate: -:{line}: expected".encode() in result.stderr, result


# perun simulate: options
def test_options_do_not_affect_output_order(tmp_path):
    events = b"".join(event(n % 5) for n in range(500))
    expected = b"".join(event(n % 5) for n in range(500) if n % 5 > 1)
    for flags in (
        [],
        ["--immediate"],
        ["--preload"],
        ["--workers", "8"],
        ["-w", "3", "--partition-by", "x"],
        ["--end", "flush"],
        ["--end", "drop"],
        ["--end", "run-out"],
    ):
        result = simulate(tmp_path, events, *flags)
        assert (result.returncode, result.stdout) == (0, expected), flags
        assert [line.split(b":")[0] for line in result.stderr.split(b"\n")[-5:-1]] == [
            b"Events processed",
            b"Output events emitted",
            b"Event rate",
            b"simulate",
        ]
    result = simulate(tmp_path, events, "-q")
    assert (
        result.stdout.startswith(b"Events processed: 500\nOutput events emitted: 300\nEvent rate: ")
        and summary(result)["outputs"] == 300
    ), result


def test_topics_and_outcomes_are_shown_on_request(tmp_path):
    program = (
        'connector Mq = mqtt(host: "x")\nstream A = E.from(Mq, topic: "in", dead_letter: "dead").to(Mq, topic: "out")\n'
    )
    result = simulate(
        tmp_path,
        b">in " + event(1) + b">in " + event(2) + b">no " + event(3) + b">in oops\n",
        "--topic",
        "-v",
        program=program,
    )
    assert result.returncode == 0, result
    assert result.stdout == b"out\t" + event(1) + b"out\t" + event(2) + b"dead\toops\n"
    quiet = simulate(tmp_path, b">in " + event(1) + b">no " + event(3) + b">in oops\n>no {}\n", program=program)
    assert quiet.stderr.startswith(
        b"rejected: 1, first at event 3: invalid JSON at byte 1; sent to dead (use -v to list all)\nunmatched: 2, first at event 2: no source subscribes to this topic (use -v to list all)\n"
    ), quiet
    assert (
        b"program: 1 streams\nevent 1: out: out\nevent 2: out: out\nevent 3: unmatched: no source subscribes to this topic\nevent 4: rejected: invalid JSON at byte 1; sent to dead\n"
        in result.stderr
    )


def test_rejections_are_identical_after_restoring_a_snapshot(tmp_path):
    """Replacing a long string leaves spare capacity that a restored snapshot does not have, which must not count."""
    program = "stream S = E.partition_by(k).emit(k, n: len(prev(t)))\n"
    lengths = [(0, 2000, 900), (0, 2000, 900), (0, 2000, 300), (0, 2000, 300), (2000, 5000, 900), (0, 4000, 100)]
    events = b"".join(
        b'{"event_type":"E","k":%d,"t":"%s"}\n' % (k, b"a" * length)
        for first, end, length in lengths
        for k in range(first, end)
    )
    uninterrupted, restored = simulate(tmp_path, events, "--state-budget=4MiB", program=program), simulate(
        tmp_path, events, "--state-budget=4MiB", "--restart-every", "8000", program=program
    )
    assert b"--state-budget" in uninterrupted.stderr and b"--state-budget" in restored.stderr, uninterrupted.stderr
    assert uninterrupted.stdout == restored.stdout


def test_simulate_reports_reached_limits(tmp_path):
    """Limits are also reported with -q."""
    program = """connector Mq = mqtt(host: "x")
fn forever(x):
    while true: let y = x
stream C = E.from(Mq, topic: "in", time: ts, allowed_lateness: 0s, idle: null).window(1h).aggregate(c: count_distinct(ts), m: median(ts))
stream Loop = E.where(ts == 7).emit(never: forever(ts)).to(Mq, topic: "loop/${never}")
"""
    events = b"".join(b'>in {"type":"E","ts":%d}\n' % n for n in [*range(10), 3600000, 3])
    for flags in ([], ["-q"]):
        result = simulate(tmp_path, events, *flags, program=program)
        assert result.returncode == 0, result.stderr
        assert result.stderr.decode().split("\nEvents processed: ")[0].split("\nsimulate: ")[0].split("\n") == [
            "late: 1, first at event 12: its window had closed, or its key had already reached a later time (use -v to list all)",
            "the program reached limits: stream=Loop evaluations=1 (too many steps, iterations, calls or values, so the result was null or omitted)",
            "the program reached limits: outputs_without_topic=1 (dropped because the topic was invalid or contained a null or nested value)",
        ], flags
    assert b"reached limits" not in simulate(tmp_path, event(2)).stderr


def test_simulate_warns_about_fields_that_no_event_contains(tmp_path):
    program = """connector Mq = mqtt(host: "x")
stream Mean = E.from(Mq, topic: "in").partition_by(devcie).window(1h).aggregate(c: avg(celsius), n: count(unit))
stream Warm = E.where(celsius > 20).emit(celsius, state: stat)
stream Pair = E as a -> E as b .within(1m).emit(first: a.celsius, second: b.celcius)
stream Loop = E{2} as r .within(1m).emit(total: sum(r.celsius), oldest: r[0].celsius)
"""
    events = b'{"event_type":"E","device":1,"celsius":21,"text":"units"}\nE { device: 2, celsius: 22 }\n'
    report = simulate(tmp_path, events, program=program).stderr.decode()
    assert set(re.search("no event contains (.*); check", report)[1].split(", ")) == {
        "`devcie`",
        "`unit`",
        "`stat`",
        "`celcius`",
    }
    assert (
        b"no event contains"
        not in simulate(
            tmp_path, events + b'{"event_type":"E","devcie":1,"unit":1,"stat":1,"celcius":1}\n', program=program
        ).stderr
    )


@pytest.mark.parametrize(
    "source, operators, payload, missing",
    [
        ("", '.unnest(values).where(key != "x")', b'{"values": {"a": 1}}', []),
        ("", '.unnest(values).where(key != "x")', b'{"values": {}}', []),
        ("", '.unnest(values).where(kye != "x")', b'{"values": {"a": 1}}', ["`kye`"]),
        ("", '.unnest(values).where(key != "x")', b'{"values": [1]}', ["`key`"]),
        ("", '.where(key != "x")', b'{"values": {"a": 1}}', ["`key`"]),
        ("", ".unnest([{level: t}]).where(level > 0 or levle > 0)", b'{"t": 1}', ["`levle`"]),
        ("", ".where(level > 0)", b"hex:" + b'{"level": 1}'.hex().encode(), []),
        (
            ', format: "value", compression: "gzip"',
            ".unnest(value).where(level > 0)",
            b"hex:" + gzip.compress(b'[{"level": 1}]', mtime=0).hex().encode(),
            [],
        ),
    ],
)
def test_simulate_knows_the_fields_that_the_input_text_does_not_show(tmp_path, source, operators, payload, missing):
    program = f'connector mq = mqtt(host: "x")\nstream S = E.from(mq, topic: "in"{source}){operators}\n'
    for flags in [], ["--restart-every", "1"]:
        result = simulate(tmp_path, b">in " + payload + b"\n", *flags, program=program)
        assert summary(result)["events"] == 1
        assert re.findall("no event contains (.*); check", result.stderr.decode()) == missing


def test_simulate_does_not_expect_the_columns_of_a_file_in_events(tmp_path):
    (tmp_path / "assets.csv").write_text("id,hall\na,north\n")
    program = """table Assets = csv("assets.csv")
stream S = E.partition_by(dev).alarm(absent: 5m, expect: Assets.id, labels: {hall: Assets.hall})
"""
    report = simulate(tmp_path, b'{"type":"E","dev":"a"}\n', program=program).stderr.decode()
    assert "outputs=1" in report and "no event contains" not in report


@pytest.mark.parametrize("rows", ['from(mq, topic: "limits")', 'from(db, query: "SELECT * FROM limits")'])
def test_simulate_does_not_call_the_columns_of_a_table_without_rows_typos(tmp_path, rows):
    program = f"""connector mq = mqtt(host: "x")
connector db = postgres(host: "x", database: "plant")
stream Limits = L.{rows}
stream S = E.from(mq, topic: "in").lookup(Limits, serial: dev).where(valeu > Limits.ceiling).to(mq, topic: "out")
"""
    event = b'{"event_type":"E","dev":"a","value":1}\n'
    assert "no event contains `valeu`; check" in simulate(tmp_path, event, program=program).stderr.decode()
    row = b'{"event_type":"L","serial":"a","floor":1}\n'
    assert "`ceiling`" in simulate(tmp_path, row + event, program=program).stderr.decode()


@pytest.mark.parametrize(
    "operators, columns",
    [
        (".lookup(Plan, key: parcel)", ["the key column `key`"]),
        (".lookup(Plan, id: parcel).lookup(Plan, parcel)", ["the key column `parcel`"]),
        (".lookup(Plan, id: parcel, at.site)", ["all of the key columns `at.site`, `id`"]),
        (".partition_by(parcel).alarm(absent: 1h, expect: Plan.parcel)", ["the key column `parcel`"]),
        (".lookup(Plan, id: parcel, keep: 1s)", []),
        (".lookup(Other, parcel)", []),
    ],
)
def test_simulate_names_the_key_columns_that_no_row_had(tmp_path, operators, columns):
    events = b'{"type":"Plan","id":1}\n{"type":"Plan"}\n@1m {"type":"Drop","parcel":1}\n'
    result = simulate(tmp_path, events, program="stream S = Drop" + operators)
    assert summary(result)["events"] == 3
    assert re.findall(r"table `\w+` is empty, because no row had (.*);", result.stderr.decode()) == columns


def test_simulate_counts_unknown_inputs_and_knows_the_fields_of_an_alarm(tmp_path):
    program = 'stream S = E.alarm(when: t > 80, labels: {zone}).where(transition == "raised" and active)\n'
    events = b'{"type":"E","t":90}\n{"type":"E"}\n{"type":"E","t":"n/a"}\n'
    report = simulate(tmp_path, events, program=program).stderr.decode()
    assert "no event contains `zone`; check" in report
    assert "unknown inputs: stream=S operator=alarm line=1 events=2 " in report
    assert "mistyped values: stream=S operator=alarm line=1 values=1 " in report


def test_the_clock_is_virtual(tmp_path):
    program = "stream S = E.emit(t: now())\n"
    stamp = b'{"event_type":"S","timestamp":"%s","t":"%s"}\n'
    result = simulate(
        tmp_path,
        b'{"type":"E"}\n@1h {"type":"E"}\n@5s {"type":"E"}\n',
        "--start",
        "2026-03-01T10:00:00Z",
        program=program,
    )
    assert result.stdout == b"".join(
        stamp % (t, t) for t in (b"2026-03-01T10:00:00.000Z", b"2026-03-01T11:00:00.000Z", b"2026-03-01T11:00:00.000Z")
    ), result
    lines = b'{"type":"E","at":{"ms":1500}}\n{"type":"E","at":{"ms":"1970-01-01T00:00:02Z"}}\n{"type":"E","at":{"ms":1}}\n{"type":"E","data":{"at":{"ms":2500.9}}}\n{"type":"E"}\n'
    result = simulate(tmp_path, lines, "--time", "at.ms", program=program)
    assert result.stdout == b"".join(
        stamp % (t, t) for t in [b"1970-01-01T00:00:0%s00Z" % s for s in (b"1.5", b"2.0", b"2.0", b"2.5", b"2.5")]
    ), result


# perun simulate: pipes, terminals and signals
class Simulation:
    """A `perun simulate` process that reads events from a pipe as the test writes them."""

    def __init__(self, tmp_path, program=PROGRAM, flags=(), **streams):
        (tmp_path / "p.vpl").write_text(program)
        streams = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, **streams}
        self.child = subprocess.Popen(
            [binary(), "simulate", str(tmp_path / "p.vpl"), "-", *flags],
            env={},
            stdin=subprocess.PIPE,
            **streams,
        )

    def write(self, data):
        self.child.stdin.write(data)
        self.child.stdin.flush()

    def end(self):
        """Closes the input, waits for the exit and returns (stdout, stderr, exit code)."""
        stdout, stderr = self.child.communicate(timeout=60)
        return stdout or b"", stderr or b"", self.child.returncode


def test_outputs_are_flushed_before_the_input_ends(tmp_path):
    running = Simulation(tmp_path)
    for x in (2, 3, 4):
        running.write(event(1) + event(x))
        assert running.child.stdout.readline() == event(x)
    stdout, stderr, code = running.end()
    assert (stdout, code) == (b"", 0) and b"events=6 outputs=3" in stderr


def memory(process, what):
    """Returns a field of /proc/PID/status in KiB, such as VmRSS (current memory) or VmHWM (peak memory)."""
    with open(f"/proc/{process.pid}/status", encoding="utf-8") as file:
        return next(int(line.split()[1]) for line in file if line.startswith(what + ":"))


def test_memory_is_released_when_partitions_expire_in_random_order(tmp_path):
    """With a random order, the longest-lived allocations are spread over all pages."""
    keys = list(range(100_000))
    running = Simulation(
        tmp_path, "stream W = E.partition_by(x).debounce(1m).where(x < 0)\nstream Now = E.where(x == -2)\n"
    )
    running.write(b"@0s " + event(-2))
    assert b"-2" in running.child.stdout.readline()
    before = memory(running.child, "VmRSS")
    running.write(b"".join(event(x) for x in keys))
    random.Random(1).shuffle(keys)
    running.write(
        b"".join(b"@%dms " % (1 + at // 10) + event(x) for at, x in enumerate(keys))
        + b"@59s "
        + event(-1)
        + b"@80s "
        + event(-2)
    )
    # The first debounced event and the final event both have x = -2.
    assert all(b"-2" in running.child.stdout.readline() for _ in range(2))
    grown, left = memory(running.child, "VmHWM") - before, memory(running.child, "VmRSS") - before
    running.end()
    assert grown > 100 * len(keys) / 1024 and left < grown / 2, (grown, left)


def test_memory_of_expired_partitions_is_released(tmp_path):
    keys = 100_000
    running = Simulation(
        tmp_path, "stream W = E.partition_by(x).window(1m).aggregate(x, n: count()).where(x >= %d)\n" % (keys - 1)
    )
    running.write(b"@0s " + event(keys) + b"@61s " + event(-1))
    assert b'"x":%d,' % keys in running.child.stdout.readline()
    before = memory(running.child, "VmRSS")
    running.write(b"@61s " + b"".join(event(x) for x in range(keys)) + b"@122s " + event(-1))
    assert b'"x":%d,' % (keys - 1) in running.child.stdout.readline()  # Wait for the result of the last partition.
    grown, left = memory(running.child, "VmHWM") - before, memory(running.child, "VmRSS") - before
    running.end()
    assert grown > 100 * keys / 1024 and left < grown / 4, (grown, left)


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_signal_stops_simulate_and_the_summary_is_printed_last(tmp_path, number):
    running = Simulation(tmp_path)
    running.write(event(2))
    assert running.child.stdout.readline() == event(2)
    running.child.send_signal(number)
    _, stderr, code = running.end()
    lines = stderr.decode().strip().split("\n")
    assert code == 1 and INTERRUPTED in lines and lines[-1].startswith("simulate: events=1 outputs=1 "), lines


def test_signal_interrupts_a_long_input_file(tmp_path):
    (tmp_path / "events").write_bytes(event(1) * 2_000_000)
    (tmp_path / "p.vpl").write_text(SLOW)
    child = subprocess.Popen(
        [binary(), "simulate", str(tmp_path / "p.vpl"), str(tmp_path / "events")],
        env={},
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
    )
    assert child.stdout.readline() == event(1)
    child.send_signal(signal.SIGINT)
    _, stderr = child.communicate(timeout=60)
    assert (
        child.returncode == 1 and b"interrupted before the end of" in stderr and b"\nsimulate: events=" in stderr
    ), stderr


def test_outputs_that_cannot_be_written_are_an_error(tmp_path):
    events = event(2) * 100_000
    with open("/dev/full", "wb", buffering=0) as full:
        running = Simulation(tmp_path, stdout=full)
        with pytest.raises(BrokenPipeError):
            for _ in range(100):
                running.write(events)
        running.child.stdin = None
        _, stderr, code = running.end()
    assert (
        code == 1
        and b"cannot write the outputs: No space left on device" in stderr
        and b"\nsimulate: events=" in stderr
    ), stderr
    running = Simulation(tmp_path)
    running.child.stdout.close()
    running.child.stdout = None
    with pytest.raises(BrokenPipeError):
        for _ in range(100):
            running.write(events)
    running.child.stdin = None
    _, stderr, code = running.end()
    assert code == 1 and b"cannot write the outputs" in stderr, stderr


class Terminal:
    """A pseudo-terminal that records all output."""

    def __init__(self):
        self.master, self.slave = pty.openpty()
        self.seen = b""
        self.reader = threading.Thread(target=self.read, daemon=True)
        self.reader.start()

    def read(self):
        try:
            while data := os.read(self.master, 65536):
                self.seen += data
        except OSError as error:
            assert error.errno == errno.EIO  # The slave side was closed.

    def close(self):
        os.close(self.slave)
        self.reader.join(10)
        os.close(self.master)
        return self.seen


def test_progress_is_shown_on_a_terminal_and_cleared_at_the_end(tmp_path):
    terminal = Terminal()
    running = Simulation(tmp_path, flags=["-q"], stderr=terminal.slave)

    def is_shown():
        running.write(event(1) * 2048)
        return b" events, " in terminal.seen

    wait_until(is_shown, 60, "the event counter")
    stdout, _, code = running.end()
    seen = terminal.close()
    assert code == 0 and stdout.startswith(b"Events processed: ")
    assert seen.rindex(b"\r\x1b[K") > seen.rindex(b" events, "), seen
    assert seen.strip().split(b"\r\x1b[K")[-1].startswith(b"simulate: events="), seen


def test_progress_bar_shows_a_percentage_for_files(tmp_path):
    (tmp_path / "p.vpl").write_text(SLOW)
    (tmp_path / "events").write_bytes(event(1) * 40_000)
    terminal = Terminal()
    child = subprocess.Popen(
        [binary(), "simulate", str(tmp_path / "p.vpl"), str(tmp_path / "events")],
        env={},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        stderr=terminal.slave,
    )
    wait_until(lambda: b"=" in terminal.seen and b"%  " in terminal.seen, 60, "the progress bar")
    child.send_signal(signal.SIGINT)
    assert child.wait(60) == 1
    seen = terminal.close()
    percents = [int(part.rsplit(b" ", 1)[-1]) for part in seen.split(b"%  ")[:-1]]
    assert percents == sorted(percents) and 0 <= percents[0] and percents[-1] <= 100, percents


def test_progress_is_hidden_without_a_terminal_or_when_outputs_go_to_it(tmp_path):
    (tmp_path / "events").write_bytes(event(1) * 2000)
    (tmp_path / "p.vpl").write_text(SLOW)
    argv = [binary(), "simulate", str(tmp_path / "p.vpl"), str(tmp_path / "events")]
    result = subprocess.run(argv, env={}, capture_output=True, timeout=120, check=True)
    assert b"\r" not in result.stderr and b"\x1b" not in result.stderr, result.stderr
    terminal = Terminal()
    subprocess.run(
        argv, env={}, stdin=subprocess.DEVNULL, stdout=terminal.slave, stderr=terminal.slave, timeout=120, check=True
    )
    assert b"\x1b" not in terminal.close()


def test_explanations_escape_control_characters_from_events(tmp_path):
    (tmp_path / "p.vpl").write_text("stream S = E.where(c > 80)\n")
    events = '{"event_type":"E","c":"\u009b2J"}\n{"event_type":"\u009b2J"}\n'
    for flags, count in (["--why"], 2), ([], 1):
        output = subprocess.run(
            [binary(), "simulate", *flags, tmp_path / "p.vpl", "-"],
            input=events.encode(),
            capture_output=True,
            check=True,
        ).stderr
        assert output.count(rb"\u009b2J") == count and b"\xc2\x9b" not in output, output


# perun run
class Listener:
    """An MQTT client that records the messages on the given topics."""

    def __init__(self, broker, topics):
        self.got, ready = [], threading.Event()
        self.client = new_client("listener")
        self.client.on_message = lambda _c, _d, message: self.got.append(
            (message.topic, message.payload, message.qos, message.retain)
        )
        self.client.on_subscribe = lambda *_: ready.set()
        self.client.connect("127.0.0.1", broker.port)
        self.client.subscribe([(topic, 1) for topic in topics])
        self.client.loop_start()
        assert ready.wait(30)

    def close(self):
        self.client.disconnect()
        self.client.loop_stop()


@pytest.fixture
def broker(tmp_path):
    instance = Broker(tmp_path)
    yield instance
    instance.stop()


RUN = """connector Mq = mqtt(host: "127.0.0.1", port: PORT)
event Reading: value: float room: str
stream Hot = Reading.from(Mq, topic: "in/+", dead_letter: "dead").where(value > 28).to(Mq, topic: "hot/${room}")
stream Log = Hot.emit(room: room)
stream Raw = Reading.where(value > 100).filter(room is null)
stream Low = Reading.where(value < 0).print("cold", value).to(Mq, topic: "low", qos: 0)
"""


def test_run_logs_reached_limits(tmp_path, broker):
    """A stream that exceeds the step limit is logged and does not affect other streams."""
    broker.start()
    program = (
        RUN.splitlines()[0].replace("PORT", str(broker.port))
        + """
fn forever(x):
    for i in 10000:
        for j in 10000: let r = trim(x)
    1
stream Loop = E.from(Mq, topic: "in/+").emit(never: forever(x)).to(Mq, topic: "loop/${never}")
stream Next = E.emit(x: x).to(Mq, topic: "next")
"""
    )
    (tmp_path / "p.vpl").write_text(program)
    listener = Listener(broker, ["#"])
    running = start_program(tmp_path, "-f", str(tmp_path / "p.vpl"))
    running.wait_line("state=running", 20)
    listener.client.publish("in/x", b'{"x":"a"}', qos=1).wait_for_publish(10)
    assert "evaluations=1 outputs_without_topic=1 outputs_too_large=0" in running.wait_line(
        "the program exceeded a runtime limit", 60
    )
    wait_until(
        lambda: [json.loads(payload)["x"] for topic, payload, *_ in listener.got if topic == "next"] == ["a"],
        60,
        "the other stream's output",
    )
    running.signal(signal.SIGINT)
    assert running.wait(20) == 0
    listener.close()


@pytest.mark.parametrize("client", ["native", "paho"])
def test_every_sink_publishes_the_exact_payload(tmp_path, broker, client):
    requests = []

    class Hook(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            requests.append((self.rfile.read(int(self.headers["content-length"])), self.headers["content-type"]))
            self.send_response(204)
            self.end_headers()

    broker.start()
    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Hook)
    threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
    program = f"""connector Mq = mqtt(host: "127.0.0.1", port: {broker.port}, client: "{client}")
connector Hook = http(url: "http://127.0.0.1:{server.server_port}/")
connector File = file(path: "out.txt")
connector Out = console()
stream S = E.from(Mq, topic: "in/+").to(Mq, topic: "set/${{topic(1)}}", payload: v)
    .to(Hook, payload: v).to(File, payload: v).to(Out, payload: v)"""
    listener = Listener(broker, ["set/#"])
    running = start_program(tmp_path, "--workdir", str(tmp_path), "-c", program)
    running.wait_line("state=running", 60)
    for value in "", "ON", "too hot\nin hall 2", {"open": True}, 31:
        listener.client.publish("in/fan", json.dumps({"v": value}), qos=1).wait_for_publish(10)
    wait_until(lambda: len(listener.got) == len(requests) == 5, 60, "five outputs at each sink")
    running.wait_line("in hall 2", 60)
    running.signal(signal.SIGINT)
    assert running.wait(20) == 0
    listener.close()
    server.shutdown()
    server.server_close()
    expected = [b"", b"ON", b"too hot\nin hall 2", b'{"open":true}', b"31"]
    assert [message[:2] for message in listener.got] == [("set/fan", payload) for payload in expected]
    assert requests == list(zip(expected, ["text/plain; charset=utf-8"] * 3 + ["application/json"] * 2))
    assert (tmp_path / "out.txt").read_bytes() == b"\n".join(expected) + b"\n"


def test_run_logs_late_events_and_rejects_future_events(tmp_path, broker):
    broker.start()
    (tmp_path / "p.vpl").write_text(
        RUN.splitlines()[0].replace("PORT", str(broker.port))
        + """
stream Next = E.from(Mq, topic: "in", time: ts, dead_letter: "dead").changed(x).emit(x: x).to(Mq, topic: "next")
"""
    )
    listener = Listener(broker, ["next", "dead"])
    running = start_program(tmp_path, "-f", str(tmp_path / "p.vpl"))
    running.wait_line("state=running", 20)
    now_ms = int(time.time() * 1000)
    # Event 2 exceeds max_ahead, and event 4 is late.
    for x, ahead_ms in ((1, -31_000), (2, 8 * 86_400_000), (3, -1_000), (4, -30_000), (5, 0)):
        listener.client.publish("in", json.dumps({"x": x, "ts": now_ms + ahead_ms}), qos=1).wait_for_publish(10)
        wait_until(lambda: len(listener.got) == x, 60, "an output or a dead letter")
    assert [json.loads(payload)["x"] for topic, payload, *_ in listener.got if topic == "dead"] == [2, 4]
    assert "increase max_ahead" in running.wait_line("event_time_invalid", 60)
    assert [json.loads(payload)["x"] for topic, payload, *_ in listener.got if topic == "next"] == [1, 3, 5]
    assert "events=1 last_late_by_ms=29000" in running.wait_line("events_late", 60)
    running.signal(signal.SIGINT)
    assert running.wait(20) == 0
    listener.close()


def test_read_ahead_with_many_partitions_counts_each_event_once(tmp_path, broker):
    """With many partitions, the engine scans each batch of messages twice to prefetch state. The batch here includes
    invalid messages."""
    broker.start()
    (tmp_path / "p.vpl").write_text(
        RUN.splitlines()[0].replace("PORT", str(broker.port))
        + """
stream Again = E.from(Mq, topic: "in").partition_by(k).aggregate(k, n: count()).where(n > 1).to(Mq, topic: "again", qos: 1)
"""
    )
    listener = Listener(broker, ["again"])
    running = start_program(tmp_path, "-f", str(tmp_path / "p.vpl"))
    running.wait_line("state=running", 20)
    for first in range(0, 110_000, 10_000):
        listener.client.publish(
            "in", json.dumps([{"k": k} for k in range(first, first + 10_000)]), qos=1
        ).wait_for_publish(60)
    listener.client.publish("in", '{"k":0}', qos=1)
    wait_until(lambda: listener.got, 60, "all partitions")
    os.kill(running.worker_pid, signal.SIGSTOP)
    for k in range(1, 101):
        for payload in (
            b'{"k":',
            b"",
            b'{"k":[%d]}' % k,
            b'{"k":"0%d","fill":"so that it has a shape"}' % k,
            b'{"k":%d}' % k,
        ):
            sent = listener.client.publish("in", payload, qos=1)
    sent.wait_for_publish(60)
    os.kill(running.worker_pid, signal.SIGCONT)
    wait_until(lambda: len(listener.got) > 100, 60, "the results")
    assert [(one["k"], one["n"]) for one in (json.loads(payload) for _, payload, *_ in listener.got)] == [
        (k, 2) for k in range(101)
    ]
    running.signal(signal.SIGINT)
    assert running.wait(20) == 0
    listener.close()


def test_run_writes_to_file_and_console_sinks(tmp_path, broker):
    broker.start()
    (tmp_path / "p.vpl").write_text(
        f"""connector Mq = mqtt(host: "127.0.0.1", port: {broker.port})
connector File = file(path: "out.ndjson")
connector Con = console()
stream Hot = Reading.from(Mq, topic: "in").to(File).to(Con)
"""
    )
    client = new_client("source")
    client.connect("127.0.0.1", broker.port)
    client.loop_start()
    running = start_program(tmp_path, "-f", tmp_path / "p.vpl", "--workdir", tmp_path)
    running.wait_line("state=running", 20)
    client.publish("in", b'{"value":30}', qos=1).wait_for_publish(10)
    running.wait_line('{"value":30}', 20)
    running.signal(signal.SIGINT)
    assert running.wait(20) == 0 and (tmp_path / "out.ndjson").read_text() == '{"value":30}\n'
    client.loop_stop()


@pytest.mark.parametrize(
    "program",
    ["connector Con = console()\nstream Beat = timer(50ms).to(Con)", 'stream Beat = timer(50ms).print("beat")'],
)
def test_run_fires_timers_without_input(tmp_path, program):
    running = start_program(tmp_path, "-c", program)
    wait_until(lambda: sum("Beat" in line for line in running.lines) >= 3, 20, "three timer events")
    running.signal(signal.SIGINT)
    assert running.wait(20) == 0


def test_run_warns_of_a_webhook_that_is_down(tmp_path, broker):
    broker.start()
    (tmp_path / "p.vpl").write_text(
        f"""connector Mq = mqtt(host: "127.0.0.1", port: {broker.port})
connector Hook = http(url: "http://127.0.0.1:{free_port()}/")
stream Hot = Reading.from(Mq, topic: "in").to(Hook)
"""
    )
    running = RunProcess(tmp_path, "-f", tmp_path / "p.vpl").start()
    assert "connection refused" in running.wait_line("connector Hook is down", 60)
    running.signal(signal.SIGINT)
    assert running.wait(20) == 0


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_run_works_against_a_broker_without_any_cluster(tmp_path, broker, number):
    broker.start()
    connector, streams = RUN.replace("PORT", str(broker.port)).split("\n", 1)
    (tmp_path / "mq.vpl").write_text(connector)
    (tmp_path / "p.vpl").write_text('import "mq.vpl"\n' + streams)
    listener = Listener(broker, ["hot/#", "low", "dead"])
    running = start_program(tmp_path, "-f", str(tmp_path / "p.vpl"))
    running.wait_line("state=running", 20)
    payloads = [
        b'{"value":30, "room":"a"}',
        b'{"value":28,"room":"b"}',
        b'{"value":-1}',
        b"no json",
        b'{"event_type":"Other","value":99}',
        b'{"value":31,"room":"c"}',
    ]
    for payload in payloads:
        listener.client.publish("in/x", payload, qos=1).wait_for_publish(10)
    wait_until(lambda: len(listener.got) == 4, 20, "four messages")
    assert sorted(listener.got) == sorted(
        [
            ("hot/a", payloads[0], 1, 0),
            ("low", payloads[2], 0, 0),
            ("dead", payloads[3], 1, 0),
            ("hot/c", payloads[5], 1, 0),
        ]
    )
    for room in ("a", "c"):
        assert json.loads(running.wait_line(f'"room":"{room}"')).keys() == {"event_type", "timestamp", "room"}
    assert "cold -1" in running.wait_line("print Low")
    listener.client.publish("in/x", b'{"value":\n 101 ,"s":"a \\n b"}', qos=1).wait_for_publish(10)
    # Each event is printed on one line, even if its payload contains line breaks.
    assert running.wait_line('"value": 101') == '{"value": 101 ,"s":"a \\n b"}'
    running.signal(number)
    assert running.wait(20) == 0
    listener.close()


def test_run_waits_for_the_broker_and_reconnects(tmp_path, broker):
    text = RUN.replace("PORT", str(broker.port))
    running = start_program(tmp_path, "-c", text)
    running.wait_line("connected=false", 20)
    broker.start()
    running.wait_line("state=running", 30)
    for attempt in range(2):
        listener = Listener(broker, ["hot/#"])

        def comes_through():
            listener.client.publish("in/x", b'{"value":30,"room":"%d"}' % attempt, qos=1).wait_for_publish(10)
            return any(topic == f"hot/{attempt}" for topic, *_ in listener.got)

        wait_until(comes_through, 30, "an event through the new connection", every=0.1)
        listener.close()
        if attempt == 0:
            broker.restart()
    running.signal(signal.SIGINT)
    assert running.wait(20) == 0


def test_run_exits_with_an_error_if_the_broker_denies_access(tmp_path):
    broker = Broker(tmp_path)
    broker.config.write_text(f"listener {broker.port} 127.0.0.1\nallow_anonymous false\nlog_dest stderr\n")
    broker.process.start()
    broker.process.wait_line("running", 20)
    text = RUN.replace("PORT", str(broker.port)).replace(")", ', password: "wrong", username: "u")', 1)
    running = RunProcess(tmp_path, "-c", text).start()
    running.wait_line(f"broker 127.0.0.1:{broker.port}: not authorized")
    assert running.wait(60) == 1
    broker.stop()


@pytest.mark.parametrize("client", ["native", "paho"])
def test_run_logs_a_downgraded_subscription_qos(tmp_path, client):
    broker = Broker(tmp_path, extra="max_qos 0").start()
    text = f'connector Mq = mqtt(host: "127.0.0.1", port: {broker.port}, client: "{client}")\nstream S = E.from(Mq, topic: "in").where(value > 0)\n'
    running = start_program(tmp_path, "-c", text)
    assert "connector=Mq" in running.wait_line("input_downgraded", 20)
    running.signal(signal.SIGINT)
    assert running.wait(20) == 0
    broker.stop()


@pytest.mark.parametrize("version", ["5", "3.1.1"])
def test_run_falls_back_from_qos_2_to_qos_1(tmp_path, version):
    broker = Broker(tmp_path, extra="max_qos 1").start()
    text = (
        f'connector Mq = mqtt(host: "127.0.0.1", port: {broker.port}, qos: 2, version: "{version}")\n'
        'stream S = E.from(Mq, topic: "in").where(value > 0).to(Mq, topic: "out")\n'
    )
    running = start_program(tmp_path, "-c", text)
    assert "connector=Mq requested=2 granted=1" in running.wait_line("input_downgraded", 20)
    running.wait_line("state=running", 20)
    listener = Listener(broker, ["out"])
    listener.client.publish("in", b'{"value":1}', qos=1).wait_for_publish(10)
    assert 'topic=out unsupported="QoS 2" fix="enable the feature at the broker' in running.wait_line(
        "output_downgraded", 20
    )
    wait_until(lambda: [topic for topic, *_ in listener.got] == ["out"], 20, "the output")
    running.signal(signal.SIGINT)
    assert running.wait(20) == 0
    listener.close()
    broker.stop()


def test_run_logs_output_write_errors(tmp_path, broker):
    broker.start()
    text = f'connector Mq = mqtt(host: "127.0.0.1", port: {broker.port})\nstream S = E.from(Mq, topic: "in").where(value > 0)\n'
    running = RunProcess(tmp_path, "-c", text, "--log-level", "info")
    running.argv = ["/bin/sh", "-c", 'exec "$@" >/dev/full', "sh", *running.argv]
    running.start()
    running.wait_line("state=running", 20)
    listener = Listener(broker, ["none"])
    listener.client.publish("in", b'{"value":1}', qos=1).wait_for_publish(10)
    assert "stream=stdout total=1" in running.wait_line("No space left on device", 20)
    running.signal(signal.SIGINT)
    assert running.wait(20) == 0
    listener.close()


def test_run_rejects_invalid_programs_and_options(tmp_path):
    for text, code in [
        ("stream = (", "E013"),
        ('connector C = redis()\nstream A = E.from(C, topic: "x")\n', "E032"),
        ("let a = sqrt(0 - 1)\n", "E042"),
    ]:
        result = perun("run", "-c", text)
        assert result.returncode == 1 and code.encode() in result.stderr, result
    result = perun("run", "-c", PROGRAM)
    assert result.returncode == 0 and b"the program would receive no events" in result.stdout, result
    result = perun("run", "-c", PROGRAM, "--log-level", "loud")
    assert (result.returncode, result.stdout) == (
        2,
        b"",
    ) and b"--log-level must be error, warn, info or debug" in result.stderr, result


def test_simulate_prints_the_first_invalid_lines_and_counts_the_rest(tmp_path):
    result = simulate(tmp_path, event(2) + b"@soon\n" * 300 + event(3))
    output = result.stderr.decode().split("\n")
    assert result.returncode == 1 and summary(result)["events"] == 2
    assert [line for line in output if line.startswith("perun simulate: -:")] == [
        *[f"perun simulate: -:{n}: expected a duration such as @5s" for n in range(2, 22)],
        "perun simulate: -: 280 more lines are not valid events",
    ]


def test_simulate_why_explains_filtered_events(tmp_path):
    """The explanation quotes the first failing part of the condition with its values. --why must not change the
    outputs."""
    program = """
stream Hot = Oven.where(celsius > 80 and (state != "off" or
    id == 3) and hall.nr is null)
stream Mean = Oven.where(celsius > 10).window(2).aggregate(c: avg(celsius)).having(c > 90)
stream Once = Oven.limit(1)
"""
    events = (
        b'Oven { celsius: 72 }\nOven { celsius: 85, state: "off", id: 4 }\nOven { celsius: 85, state: "on", hall: { nr: "'
        + b"x" * 99
        + b'" } }\nOther {}\n'
    )
    result = simulate(tmp_path, events, "--why", program=program)
    assert [line for line in result.stderr.decode().splitlines() if line.startswith("event ")] == [
        "event 1: out: Once; Hot: celsius > 80 is false (celsius = 72); Mean: window is waiting for more events",
        'event 2: filtered: Hot: (state != "off" or id == 3) is false (state = "off", id = 4); Mean: c > 90 is false (c = 78.5); '
        "Once: dropped by `limit`",
        'event 3: buffered: Hot: hall.nr is null is false (hall.nr = "'
        + "x" * 59
        + "...); Mean: window is waiting for more events; Once: dropped by `limit`",
        "event 4: unmatched: no stream reads event type Other",
    ]
    assert result.stdout == simulate(tmp_path, events, program=program).stdout


@pytest.mark.parametrize(
    "program, events, reasons",
    [
        (
            "merge(Oven.where(on and c > 80), Oven.where(c < 5), Press.where(bar > 9))",
            "Oven { on: true, c: 72 }",
            "S: c > 80 is false (c = 72); S: c < 5 is false (c = 72)",
        ),
        (
            "Oven.where(c > prev(c) + 5 and c > 0)",
            "Oven { c: 70 }\nOven { c: 72 }",
            "c > prev(c) + 5 is false (c = 72, prev(c) = 70)",
        ),
        (
            "Oven.where(prev(c, 2) == 1 or prev(c, 2) == 2)",
            "Oven { c: 70 }",
            "prev(c, 2) == 1 or prev(c, 2) == 2 is null (prev(c, 2) = null)",
        ),
        (
            "Oven.lookup(Limit, id).where(c > Limit.most)",
            "Limit { id: 1, most: 80 }\nOven { id: 1, c: 72 }",
            "c > Limit.most is false (c = 72, Limit.most = 80)",
        ),
        ("Oven.lookup(Limit, id).where(Limit is null)", "Limit { id: 1 }\nOven { id: 1 }", "Limit is null is false"),
    ],
    ids=["merge", "prev", "no-prev", "lookup", "row"],
)
def test_explanation_shows_all_values_of_the_condition(tmp_path, program, events, reasons):
    result = simulate(tmp_path, events.encode() + b"\n", "--why", program=f"stream S = {program}\n")
    assert [line for line in result.stderr.decode().splitlines() if line.startswith("event ")][-1].split(": ", 1)[
        1
    ] == f"filtered: {reasons}", result


# perun test
HOT = 'stream Hot = Reading.from(plant, topic: "in/+").where(celsius > 80).to(plant, topic: "alerts/hot")\n'


def rules(tmp_path, **files):
    """Creates files in rules/ovens and returns that directory. In the keyword names, "__" stands for a dot."""
    folder = tmp_path / "rules/ovens"
    folder.mkdir(parents=True)
    for name, text in files.items():
        (folder / name.replace("__", ".")).write_text(text)
    return folder


def run_tests(folder, *argv):
    result = subprocess.run(
        [binary(), "test", *map(str, argv)], env={}, cwd=folder, capture_output=True, text=True, timeout=60, check=False
    )
    return result.returncode, result.stdout, result.stderr


def test_rule_tests_pass_until_the_output_changes(tmp_path):
    folder = rules(
        tmp_path,
        hot__vpl=HOT,
        hot__evt='>in/1 {"celsius":81}\n>in/1 {"celsius":82}\n>in/1 {"celsius":9}\n',
        hot__night__evt=">in/1 {}\n",
        other__vpl=PROGRAM,
    )
    missing = (
        "  ovens/hot.night.out is missing; use --update to create it from the actual output\n",
        "  ovens/hot.out is missing; use --update to create it from the actual output\n",
    )
    rest = "ok   ovens/other.vpl (compiled only, no events file)\n"
    code, output, _ = run_tests(tmp_path / "rules")
    assert (code, output) == (
        1,
        f"FAIL ovens/hot.evt\n{missing[1]}FAIL ovens/hot.night.evt\n{missing[0]}{rest}1 passed, 2 failed\n",
    ), output
    assert run_tests(folder, "-u", "hot.vpl")[0] == 0
    assert ((folder / "hot.out").read_text(), (folder / "hot.night.out").read_text()) == (
        'alerts/hot\t{"celsius":81}\nalerts/hot\t{"celsius":82}\n',
        "",
    )
    assert run_tests(tmp_path, "rules", "--simulate", "--restart-every 1") == (
        0,
        f"ok   rules/ovens/hot.evt\nok   rules/ovens/hot.night.evt\n{rest.replace('ovens', 'rules/ovens')}3 passed, 0 failed\n",
        "",
    )
    (folder / "hot.vpl").write_text(HOT.replace("80", "81"))
    code, output, _ = run_tests(folder, "hot.evt")
    assert code == 1 and output.startswith(
        'FAIL hot.evt\n  hot.out:1: output differs (- expected, + actual)\n  - alerts/hot\t{"celsius":81}\n'
    ), output
    assert output.endswith("\n0 passed, 1 failed\n")


def test_rule_tests_support_flags_and_junit_output(tmp_path):
    """Event data must be escaped in the XML report."""
    folder = rules(
        tmp_path,
        clock__vpl="stream A = E.emit(at: now(), x)\n",
        bad__vpl="stream A = E.whree(x > 1)\n",
        clock__evt='# simulate: --start 2026-03-02T06:00:00Z\nE { x: "<script>]]>&" }\n',
        clock__out="-\tnothing\n",
    )
    code, output, _ = run_tests(folder, "--junit", "results.xml")
    assert (
        code == 1
        and "bad.vpl:1:14: error E021: unknown operator `whree`" in output
        and '"at":"2026-03-02T06:00:00.000Z"' in output
    ), output
    suite = xml.etree.ElementTree.parse(folder / "results.xml").getroot()
    assert (suite.get("tests"), suite.get("failures")) == ("2", "2")
    assert [(case.get("classname"), case.get("name")) for case in suite] == [
        ("bad.vpl", "bad.vpl"),
        ("clock.vpl", "clock.evt"),
    ]
    assert "<script>]]>&" in suite[1].find("failure").text


def test_missing_or_invalid_test_files_are_reported(tmp_path):
    folder = rules(tmp_path, notes__txt="", lonely__evt="")
    assert run_tests(folder) == (1, "", "perun test: no programs (*.vpl) found\n")
    for name, why in [
        ("gone.vpl", "No such file or directory"),
        ("notes.txt", "expected a .vpl file"),
        ("lonely.evt", "expected a .vpl file"),
    ]:
        code, output, said = run_tests(folder, name)
        assert (code, output) == (1, "") and f"perun test: {name}: {why}" in said, said
