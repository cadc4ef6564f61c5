"""Tests that a client of `perun run` cannot use a rule to write or read the files of the site's owner."""
import itertools
import json
import os
import pathlib


from tests.harness.cluster import Broker
from tests.harness.load import new_client
from tests.harness.process import on_small_disk, wait_until
from tests.harness.run_process import RunProcess

IDLE = "stream S = timer(1h).emit(x: 1)\n"
numbers = itertools.count()


def sink(path):
    return f'connector f = file(path: "{path}")\nstream A = E.to(f, payload: text)\n'


def deploy(site, source):
    return site.api.post(
        "pipeline-groups", {"name": f"g{next(numbers)}", "pipelines": [{"name": "p", "source": source}]}
    )


def write(folder, files):
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)


def lines(path):
    return path.read_text().splitlines() if path.exists() else []


def reports(site, text):
    return text in json.dumps(site.api.get("conditions").json)


class Writer:
    """A deployed rule that appends injected text to a file."""

    def __init__(self, site, path):
        response = deploy(site, sink(path))
        assert response.status == 201, response
        self.site, self.group = site, response.json["name"]

    def send(self, text):
        event = {"event_type": "E", "fields": {"text": text}}
        wait_until(lambda: self.site.api.post(f"pipeline-groups/{self.group}/inject", event).require_success())


def assert_refused(site, reasons):
    for reason, paths in reasons.items():
        for path in paths:
            response = deploy(site, sink(path))
            assert response.status == 422 and reason in response.body.decode(), (path, response)


def test_a_sink_writes_only_ordinary_files_in_the_workdir(tmp_path):
    work = tmp_path / "work"
    pipelines = [{"name": "a", "source_file": "../lib/listed"}, {"name": "b", "source": 'table T = csv("inline")'}]
    files = {
        "site/idle.vpl": IDLE,
        "site/idle.evt": "",
        "site/imports.vpl": 'import "../lib/outer"\nimport "../lib/absent"\n',
        "site/loop.vpl": 'for i in 0..2:\n    table T{i} = csv("row{i}.csv")\n',
        "site/proto.vpl": 'const D = "d.desc"\nconnector m = mqtt(host: "h", ca_file: "trust")\n'
        'stream S = E.from(m, topic: "t", format: "protobuf", schema: D, message: "M")\n',
        "site/group.yaml": json.dumps({"name": "spec", "pipelines": pipelines}),
        "site/web.json": '{"name": "w", "connector_type": "http", "params": {"url": "https://h", "ca_file": "web-ca"}}',
        "site/set.yaml": 'connectors: [{name: v, connector_type: http, params: {url: "https://h", ca_file: "${CA}"}}]',
        "site/unset.yaml": 'connectors: [{name: u, params: {url: "${UNSET}", ca_file: other-ca}}]',
        "site/hall/keep": "",
        "lib/outer": 'table T = csv("inner.csv")\n',
        "lib/shared": 'table T = csv("limits.csv")\n',
        "secrets/password": "",
        "data/keep": "",
        "config": "{}",
        "keys": '{"keys": [{"key": "0123456789abcdef0123456789abcdef", "role": "admin", "name": "ann"}]}',
        "../private": "",
    }
    write(work, files)
    links = {
        "out": "../private",
        "dangling": "../new",
        "up": "..",
        "alias": "site",
        "current": "data",
        "shy": ".profile",
        "site/future.vpl": "../lib/future",
        "site/shared.vpl": "../lib/shared",
        "site/hall/shared.vpl": "../../lib/shared",
        "../link": "work",
    }
    for name, target in links.items():
        (work / name).symlink_to(target)
    os.link(tmp_path / "private", work / "hard")
    os.mkfifo(work / "fifo")
    flags = ["--watch", "--workdir", "../link", "--state-dir", "state", "--secrets-dir", "secrets"]
    site = RunProcess(
        work, "site", *flags, "--api-keys", "keys", env={"PERUN_CLUSTER_SECRET_FILE": "cluster", "CA": "ca"}
    )
    site.api.key = json.loads(files["keys"])["keys"][0]["key"]
    site.argv[1:1] = ["--config", "config"]
    loaded = "lib/outer lib/absent lib/inner.csv lib/listed lib/future lib/shared site/inline site/row1.csv site/d.desc"
    with site:
        refusals = {
            "without `..`": ["../private", tmp_path / "private"],
            "leads out of --workdir": ["out", "dangling", "up/new"],
            "hard links": ["hard"],
            "not a regular file": ["fifo", "data"],
            "hidden file": ["./.rc", "shy", ".git/config"],
            "suffix is that of": ["site/new.vpl", "lib/new.VPL", "site/idle.evt", "site/idle.out", "ca.pem"],
            "as a spec file": ["site/new.json", "alias/hall/new.yaml", "site/new.yml"],
            "loads this file": [*loaded.split(), "site/limits.csv", "site/hall/limits.csv", "trust", "web-ca"],
            "state directory": ["state/new", "state/coordinator/files.json"],
            "keys, secrets": ["secrets/password", "secrets/new", "cluster", "config", "keys"],
        }
        assert_refused(site, refusals)
        assert_refused(site, {"loads this file": ["ca", "other-ca"]})
        write(work, {"site/group.yaml": "{"})
        assert_refused(site, {"loads this file": ["lib/listed"]})
        for path in "results.json", "site/results.csv", "site/results.out", "current/results":
            Writer(site, path).send(path)
            wait_until(lambda: lines(work / path) == [path], what=path)
    assert lines(tmp_path / "private") == [] and not (tmp_path / "new").exists()


def test_a_sink_compacts_only_valid_json(tmp_path):
    write(tmp_path, {"rule": IDLE})
    unchanged = [b"\xff\r \t\nA", b"A\r \tB", b"[" * 70 + b"\n x", b"[1,\n 2]"]
    with RunProcess(tmp_path, "rule", "--workdir", ".") as site:
        binary = deploy(site, 'connector f = file(path: "binary")\nstream A = E.to(f, format: "bytes", payload: b)')
        for data in unchanged:
            event = {"event_type": "E", "fields": {"b": list(data)}}
            site.api.post(f"pipeline-groups/{binary.json['name']}/inject", event).require_success()
        writer = Writer(site, "text")
        for text in unchanged[1:]:
            writer.send(text.decode())
        for name, results in ("binary", unchanged), ("text", [*unchanged[1:-1], b"[1,2]"]):
            path, expected = tmp_path / name, b"\n".join(results) + b"\n"
            wait_until(lambda: path.exists() and path.read_bytes() == expected, what=name)


def test_a_sink_leaves_disk_space_for_the_state_and_then_catches_up(tmp_path):
    write(tmp_path, {"rule": IDLE})
    site = RunProcess(tmp_path, "rule", "--workdir", "disk", "--state-dir", "disk/state")
    site.argv[:0] = on_small_disk(tmp_path / "disk", 300)
    with site:
        disk = pathlib.Path(f"/proc/{site.pid}/root{tmp_path}/disk")
        writer = Writer(site, "results")
        writer.send("before")
        wait_until(lambda: lines(disk / "results") == ["before"], what="the first result")
        (disk / "other").write_bytes(bytes(50 << 20))
        writer.send("during")
        wait_until(lambda: reports(site, "reserved for the site's state"), 30, "the condition")
        assert lines(disk / "results") == ["before"]
        (disk / "other").unlink()
        wait_until(lambda: lines(disk / "results") == ["before", "during"], 60, "the queued result")


def test_a_running_sink_notices_what_becomes_of_its_file(tmp_path):
    work, rows = tmp_path / "work", tmp_path / "work/rows.csv"
    write(work, {"rule": IDLE})
    with RunProcess(work, "rule", "--workdir", ".", "--state-dir", ".") as site:
        assert_refused(
            site, {"loads this file": ["rule"], "state directory": ["worker/new", "audit.log", "AUDIT.log.1"]}
        )
        writer, sent = Writer(site, "rows.csv"), []

        def send():
            sent.append(f"line{len(sent)}")
            writer.send(sent[-1])
            return True

        wait_until(lambda: send() and rows.exists(), what="the file")
        rows.rename(work / "rotated")
        wait_until(lambda: send() and rows.exists(), what="a new file after the rotation")
        (work / "link").symlink_to("../stolen")
        os.link(rows, work / "second")
        (work / "link").replace(rows)
        wait_until(lambda: send() and reports(site, "leads out of --workdir"), what="the refusal of the link")
        (work / "rule").write_text('table T = csv("rows.csv")\n' + IDLE)
        wait_until(lambda: deploy(site, sink("rows.csv")).status == 422)
        rows.unlink()
        wait_until(lambda: reports(site, "the site loads this file"), 60, "the refusal of the table")
        assert not rows.exists() and not (tmp_path / "stolen").exists()
        (work / "rule").write_text(IDLE)
        wait_until(lambda: lines(work / "rotated") + lines(work / "second") + lines(rows) == sent, 60, "each line")


def test_results_wait_for_the_workdir(tmp_path):
    source = 'stream S = E.from(plant, topic: "in")'
    broker, received = Broker(tmp_path).start(), []
    connectors = [
        {"name": "plant", "connector_type": "mqtt", "params": {"host": "127.0.0.1", "port": broker.port}},
        {"name": "dead", "connector_type": "file", "params": {"path": "dead"}},
    ]
    direct = f'connector f = file(path: "direct")\n{source}.to(f, payload: v)'
    groups = [
        {"name": "direct", "pipelines": [{"name": "p", "source": direct, "feed": "none"}]},
        {
            "name": "letters",
            "dead_letter": {"connector": "dead", "topic": "dead"},
            "pipelines": [{"name": "p", "source": 'stream S = E.from(plant, topic: "bad").to(plant, topic: "x")'}],
        },
    ]
    total = f'connector f = file(path: "total")\n{source}.aggregate(n: sum(v))'
    total += '.to(f, payload: n).to(plant, topic: "out", payload: n, qos: 2)\n'
    write(tmp_path, {"site/site.json": json.dumps({"connectors": connectors, "groups": groups}), "site/t.vpl": total})
    device = new_client("device")
    device.on_message = lambda _c, _d, message: received.append(message.payload.decode())
    device.connect("127.0.0.1", broker.port)
    device.subscribe("out", 2)
    device.loop_start()

    def add_one():
        count = len(received)
        device.publish("bad", "{", 1)
        device.publish("in", '{"v": 1}', 1)
        wait_until(lambda: received[count:], 60, "the result at the other sink")

    def counts():
        return [len(lines(tmp_path / name)) for name in ("total", "dead", "direct")]

    def waiting_groups():
        return {c["group"] for c in site.api.get("conditions").json["conditions"] if "--workdir" in json.dumps(c)}

    try:
        with RunProcess(tmp_path, "site", "--workdir", ".") as site:
            add_one()
            wait_until(lambda: counts() == [1, 1, 1], what="the first results")
            site.terminate()
        with RunProcess(tmp_path, "site", "--watch", env={"PERUN_WAIT": 1}) as site:
            add_one()
            wait_until(lambda: waiting_groups() == {"site", "letters", "direct"}, 60, "the conditions")
            wait_until(lambda: site.api.get("pipeline-groups/direct").json["status"] == "running", what="feed: none")
            since = len(site.lines)
            write(
                tmp_path,
                {"site/new.vpl": sink("new"), "site/t.vpl": total.replace(".aggregate", ".where(v > 0).aggregate")},
            )
            site.wait_line("file sinks require --workdir", 60, since)
            site.wait_line("pipeline t: updated", 60, since)
            assert_refused(site, {"require --workdir": ["total"]})
            add_one()
            site.terminate()
        assert counts() == [1, 1, 1] and not (tmp_path / "new").exists()
        with RunProcess(tmp_path, "site", "--workdir", ".") as site:
            add_one()
            wait_until(lambda: counts() == [4, 4, 4], what="the queued results")
            site.terminate()
        assert counts() == [4, 4, 4] and lines(tmp_path / "total") == received
        assert [float(n) for n in received] == [1, 2, 3, 4]
    finally:
        device.loop_stop()
        broker.stop()
