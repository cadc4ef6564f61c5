"""Tests the CSV reports of file sinks, paths with fields, and text that a device could use to forge output."""
import base64
import contextlib
import csv
import io
import json
import os
import pathlib
import pty
import subprocess

import pytest

from tests.harness.cluster import Broker, binary
from tests.harness.process import free_port, wait_until
from tests.harness.run_process import RunProcess
from tests.process.cli.file_sinks_test import lines, reports, write

MARK = b"\xef\xbb\xbf"
SOURCE = 'E.from(plant, topic: "in")'


class Site:
    """Runs rules on a real broker, with the site's own folder as --workdir."""

    def __init__(self, folder, broker):
        self.root, self.folder, self.broker = folder, folder / "site", broker
        self.connectors(file={"path": "dead.ndjson"})

    def connectors(self, **files):
        plant = {"name": "plant", "connector_type": "mqtt", "params": {"host": "127.0.0.1", "port": self.broker.port}}
        others = [{"name": name, "connector_type": "file", "params": params} for name, params in files.items()]
        write(self.folder, {"connectors.json": json.dumps({"connectors": [plant, *others]})})

    def run(self, *flags, **rules):
        write(self.folder, {f"{name}.vpl": text for name, text in rules.items()})
        return RunProcess(self.root, "site", "--watch", *(flags or ["--workdir", "site"]))

    def send(self, *events):
        argv = ["mosquitto_pub", "-p", str(self.broker.port), "-q", "1", "-t", "in", "-l"]
        subprocess.run(argv, input="".join(json.dumps(e) + "\n" for e in events), text=True, check=True)

    def content(self, name):
        return (self.folder / name).read_bytes() if (self.folder / name).exists() else b""

    def expect(self, name, text):
        expected = MARK + text.replace("|\n", "\r\n").encode()
        with contextlib.suppress(AssertionError, TimeoutError):
            wait_until(lambda: self.content(name) == expected, 30, name)
        assert self.content(name) == expected

    def rows(self, name):
        return list(csv.DictReader(io.StringIO(self.content(name).decode("utf-8-sig"), newline="")))


@pytest.fixture
def site(tmp_path):
    broker = Broker(tmp_path).start()
    yield Site(tmp_path, broker)
    broker.stop()


def rule(path, operators="", params='format: "csv"', args=""):
    return f'connector f = file(path: "{path}", {params})\nstream S = {SOURCE}{operators}.to(f{args})\n'


def local(*argv, source=None):
    return subprocess.run([binary(), *map(str, argv)], input=source, capture_output=True, text=True, timeout=60)


def test_values_keep_their_meaning_with_both_delimiters(site):
    fields = ".emit(gap, v, at: @2026-03-02T10:00:00Z, wait: 2s, nan: sqrt(0.0 - n))"
    values = ["Kühl", "=1+1", "-5", " @x", "\tx", -1.5, 'a;"b",\nc', True, {"a": [1.5]}, "NULL", None]
    comma = ["Kühl", '"\'=1+1"', "'-5", "' @x", '"\'\tx"', "-1.5", '"a;""b"",\nc"', "true", '"{""a"":[1.5]}"']
    comma += ['"NULL"', ""]
    semicolon = rule("s.csv", fields, 'format: "json"', ', format: "csv", delimiter: ";"')
    with site.run(comma=rule("c.csv", fields), semicolon=semicolon):
        site.send(*({"v": v, "n": 1} for v in values))
        for name, d, cells in ("c.csv", ",", comma), ("s.csv", ";", [c.replace("-1.5", "-1,5") for c in comma]):
            rows = [
                ["gap", "v", "at", "wait", "nan"],
                *(["", c, "2026-03-02T10:00:00.000Z", "2000", ""] for c in cells),
            ]
            site.expect(name, "".join(d.join(row) + "|\n" for row in rows))


def test_the_order_of_the_columns_does_not_depend_on_nulls(tmp_path):
    write(tmp_path, {"a.vpl": rule("${a}.csv", ".emit(timestamp, z, a).emit(*, q: z)")})
    write(tmp_path, {"a.evt": '>in {"a": 1}\n>in {"a": 2, "z": 3}\n'})
    shown = local("simulate", tmp_path / "a.vpl", tmp_path / "a.evt", "--topic").stdout.splitlines()
    rows = [(path, list(json.loads(row))) for path, row in (line.split("\t") for line in shown)]
    assert rows == [(path, ["timestamp", "z", "a", "q"]) for path in ("1.csv", "2.csv")]


def test_columns_stay_under_their_header(site):
    path = site.folder / "r.csv"
    with site.run(a=rule("r.csv", ".emit(*)")) as run:
        site.send({"a": 1, "b": 'x\n"y'})
        site.expect("r.csv", 'a,b|\n1,"x\n""y"|\n')
        path.chmod(0o640)
        site.send({"=c": 3, "a": 2}, {"b": 4, "_incomplete": True})
        grown = 'a,b,"\'=c",_incomplete|\n1,"x\n""y",,|\n2,,3,|\n,4,,true|\n'
        site.expect("r.csv", grown)
        assert path.stat().st_mode & 0o777 == 0o640
        run.terminate()
    with site.run(a=rule("r.csv", ".emit(b, a)")) as run:
        since = len(run.lines)
        site.send({"a": 5, "b": 6})
        site.expect("r.csv", grown + "5,6,,|\n")
        saved = {
            b"": "b,a|\nü,1.5|\n",
            b"\r\n": "b,a|\nü,1.5|\n",
            MARK + b"b": "b,a|\nü,1.5|\n",
            b'"a";"note";"b"\n2,5;mine;x\n': '"a";"note";"b"|\n2,5;mine;x|\n1,5;;ü|\n',
            MARK + b"b,a\r\nx,1": "b,a|\nx,1|\nü,1.5|\n",
            MARK + b'b,a\r\n"torn\n': 'b,a|\n"torn\n",|\nü,1.5|\n',
            MARK + b'b\r\n3" pipe\r\n': 'b,a|\n3" pipe,|\nü,1.5|\n',
        }
        for before, after in saved.items():
            path.write_bytes(before)
            site.send({"a": 1.5, "b": "ü"})
            site.expect("r.csv", after)
        for remove in path.unlink, lambda: path.rename(site.folder / "old.csv"):
            remove()
            site.send({"a": 7})
            site.expect("r.csv", "b,a|\n,7|\n")
        path.write_bytes("b,a\r\n".encode("utf-16"))
        site.send({"a": 8})
        wait_until(lambda: reports(run, "its header cannot be read"), 60, "the condition")
        path.unlink()
        site.expect("r.csv", "b,a|\n,8|\n")
        assert not [line for line in run.lines[since:] if "updated" in line]


def test_two_rules_share_a_file_while_it_gains_columns(site):
    with site.run(a=rule("r.csv", ".emit(*)"), b=rule("r.csv", ".emit(other: n)")):
        site.send(*({"n": n, f"c{n // 20}": n} for n in range(600)))
        wait_until(lambda: len(site.rows("r.csv")) == 1200, 60, "all rows")
    rows = [{name: int(cell) for name, cell in row.items() if cell != ""} for row in site.rows("r.csv")]
    assert [row for row in rows if "n" in row] == [{"n": n, f"c{n // 20}": n} for n in range(600)]
    assert [row for row in rows if "n" not in row] == [{"other": n} for n in range(600)]


def test_no_value_leaves_the_workdir_or_blocks_the_sink(site):
    pipeline = {"name": "p", "source": rule("${levels(name)}", args=", payload: {n}")}
    group = {"name": "g", "dead_letter": {"connector": "file", "topic": "dead"}, "pipelines": [pipeline]}
    write(site.folder, {"g.json": json.dumps(group), "limits.csv": "id\n1\n", "../outside/keep": ""})
    write(site.folder, {"t.vpl": 'table T = csv("limits.csv")\ntable U = csv("later/u.csv")\n'})
    (site.folder / "link").symlink_to("../outside")
    refused = ["link/x", str(site.root / "x"), "", None, [1], "x" * 256, "a//b", "limits.csv", "later/u.csv"]
    refused += ["new.vpl", "sub/new.yaml", "dead.ndjson/x", "link"]
    encoded = {"../x": "%2E./x", ".perun/x": "%2Eperun/x", "a\0\n\\%": "a%00%0A%5C%25", "Küche/1 a": "Küche/1 a"}
    encoded |= {"a.vpl/x": "a.vpl/x", "b.yaml/x": "b.yaml/x"}
    with site.run() as run:
        site.send(*({"name": name, "n": 1} for name in [*refused, *encoded]))
        for path in encoded.values():
            site.expect(path, "n|\n1|\n")
        wait_until(lambda: len(lines(site.folder / "dead.ndjson")) == len(refused), what="the dead letters")
    letters = [json.loads(base64.b64decode(json.loads(line)["payload"])) for line in lines(site.folder / "dead.ndjson")]
    assert [letter["n"] for letter in letters] == [1] * len(refused)
    assert os.listdir(site.root / "outside") == ["keep"] and not (site.root / "x").exists()
    assert site.content("limits.csv") == b"id\n1\n" and not (site.folder / "later").exists()
    assert not [line for line in run.lines if "a.vpl" in line or "b.yaml" in line]


def test_queued_rows_keep_their_paths_and_open_files_are_bounded(site):
    site.connectors(out={"path": "${n % 100}/${n}.csv", "format": "csv", "delimiter": ";"})
    source = f'stream S = {SOURCE}.aggregate(n: count()).emit(n, x: 0.5).to(out).to(plant, topic: "n", retain: true)'

    def count():
        return len(list(site.root.glob("out/*/*.csv")))

    with site.run("--workdir", "out", a=source) as run:
        site.send({}, {})
        wait_until(lambda: reports(run, "No such file"), 60, "the condition")
        run.terminate()
    (site.root / "out").mkdir()
    with site.run("--workdir", "out") as run:
        for total in range(502, 2003, 500):
            site.send(*[{}] * 500)
            wait_until(lambda: count() == total, 60, "the files")
        assert len(list(pathlib.Path(f"/proc/{run.worker_pid}/fd").iterdir())) < 100
        for n in 1, 2, 2002:
            site.expect(f"../out/{n % 100}/{n}.csv", f"n;x|\n{n};0,5|\n")


def test_only_the_rule_can_put_a_line_break_into_text(site):
    payloads = {"one": 'format("{},1", id)', "two": 'format("{}\\n-", id)', "list": 'join([id, "x", "y"], "\\n")'}
    rules = {name: rule(name, params='format: "json"', args=f", payload: {text}") for name, text in payloads.items()}
    built = rule("built", '.emit(line: id + ",1")', 'format: "json"', ", payload: line")
    rules["row"] = rule("row", params='format: "json"', args=', payload: format("{}\\n", join([id, 1], ","))')
    rules["own"] = rule("own", '.emit(line: id + "\\n-")', 'format: "json"', ", payload: line")
    with site.run(built=built, **rules):
        site.send({"id": "a"}, {"id": "b\r\nc"})
        wait_until(lambda: site.content("one") == b"a,1\nb\\r\\nc,1\n", what="one line each")
        wait_until(lambda: site.content("built") == site.content("one"), what="a line that .emit has composed")
        wait_until(lambda: site.content("two") == b"a\n-\nb\\r\\nc\\n-\n", what="the rule's own line break")
        wait_until(lambda: site.content("list").startswith(b"a\nx\ny\n"), what="the joined lines")
        wait_until(lambda: site.content("row") == b"a,1\n\nb\\r\\nc,1\\n\n", what="the joined cells")
        wait_until(lambda: site.content("own").startswith(b"a\n-\n"), what="the line break of .emit")


def test_the_header_is_found_below_a_title_and_above_long_cells(site):
    write(site.folder, {"titled.csv": "Energy report,Week 10\r\nid,text\r\n"})
    texts = ["line\n" * 14000, "next"]
    with site.run(titled=rule("titled.csv", ".emit(id)"), long=rule("long.csv", ".emit(text)")):
        for i, text in enumerate(texts):
            site.send({"id": i, "text": text})
            wait_until(lambda: len(site.rows("long.csv")) == i + 1, what="the row")
        assert [row["text"] for row in site.rows("long.csv")] == texts
        site.expect("titled.csv", "Energy report,Week 10|\nid,text|\n0,|\n1,|\n")


@pytest.mark.parametrize("content, problem", [(b"plug,1.5\n", "names none"), (b"id\nK\xfcche\n", "save it as UTF-8")])
def test_rows_wait_while_their_file_has_other_content(site, content, problem):
    (site.folder / "r.csv").write_bytes(content)
    with site.run(r=rule("r.csv", ".emit(id)")) as run:
        site.send({"id": 1})
        wait_until(lambda: problem in json.dumps(run.api.get("conditions").json), 60, "the condition")
        assert site.content("r.csv") == content
        (site.folder / "r.csv").unlink()
        site.expect("r.csv", "id|\n1|\n")


def test_a_table_with_a_bad_cell_does_not_replace_the_deployed_one(site):
    write(site.folder, {"limits.csv": "id;max\na;80\n"})
    source = 'table T = csv("limits.csv")\n' + rule("r.csv", ".lookup(T, id).emit(over: v > T.max)")
    with site.run(r=source) as run:
        for table in ("id;max\na;1.250\n", "id;max\na;8%\n", "id;Max\na;1\n", "id;max\na;2\na;1\n"):
            write(site.folder, {"limits.csv": table})
            result = local("apply", site.folder, "--server", run.url)
            assert result.returncode == 1 and "E095" in result.stdout + result.stderr, result.stderr
        site.send({"id": "a", "v": 50})
        site.expect("r.csv", "over|\nfalse|\n")


@pytest.mark.parametrize("channel, expected", [(pty.openpty, b"<?[31m\\u009b>"), (os.pipe, b"<\x1b[31m\xc2\x9b>")])
def test_the_console_escapes_codes_only_on_a_terminal(tmp_path, channel, expected):
    source = 'connector c = console()\nstream S = timer(100ms).to(c, payload: "<\x1b[31m\x9b>")'
    write(tmp_path, {"rule.vpl": source})
    ours, theirs = channel()
    argv = [binary(), "run", tmp_path, "--port", str(free_port(2))]
    with subprocess.Popen(argv, stdout=theirs) as run, open(ours, "rb") as shown:
        os.close(theirs)
        line = shown.readline()
        run.terminate()
    assert line.rstrip() == expected


@pytest.mark.parametrize(
    "source, problem",
    [
        (rule("r/${week}.csv"), None),
        (f'stream S = {SOURCE}.to(unknown, path: "r/${{week}}.csv", format: "csv")', "W033"),
        (rule("r/${}.csv"), "E033"),
        (rule("r.csv", args=', path: "../${a}"'), "E033"),
        (rule("r.csv", args=', delimiter: "|"'), "E034"),
        (rule("r.csv", params='delimiter: ";"'), "applies only to the format `csv`"),
        (f'stream S = {SOURCE}.to(plant, topic: "x", format: "csv")', "cannot write the format `csv`"),
    ],
)
def test_check(source, problem):
    done = local("check", "-", source='connector plant = mqtt(host: "h")\n' + source)
    assert problem in done.stdout + done.stderr if problem else (done.returncode, done.stderr) == (0, "")
    assert "W032" not in done.stdout + done.stderr
