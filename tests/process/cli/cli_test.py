"""Tests the output, exit codes and file handling of the CLI commands against a real cluster."""
import fcntl
import json
import os
import pty
import re
import socket
import struct
import subprocess
import termios
import threading

from tests.harness.cli import listed_commands, perun
from tests.harness.cluster import Cluster, binary
from tests.harness.filters import deploy_filters, filter_program
from tests.harness.load import Source
from tests.harness.process import ROOT, Process, free_port, wait_until


def write_specs(tmp_path, cluster):
    (tmp_path / "hot.vpl").write_text(filter_program("in/0", "out/0"))
    spec = {
        "connectors": [
            {"name": "mq", "connector_type": "mqtt", "params": {"host": "127.0.0.1", "port": str(cluster.broker.port)}}
        ],
        "groups": [{"name": "plant", "pipelines": [{"name": "hot", "source_file": "hot.vpl"}]}],
    }
    (tmp_path / "plant.json").write_text(json.dumps(spec))
    return tmp_path / "plant.json"


def test_apply_get_describe_migrate_drain_delete(cluster, tmp_path):
    spec = write_specs(tmp_path, cluster)
    result = perun(cluster, "apply", str(spec))
    assert (result.returncode, result.stdout) == (0, "connector mq: created\ngroup plant: created, running\n"), result
    result = perun(cluster, "apply", str(spec))
    assert (result.returncode, result.stdout) == (
        0,
        "connector mq: up to date\ngroup plant: up to date, running\n",
    ), result

    result = perun(cluster, "get", "pipelines")
    header, row = result.stdout.split("\n")[:2]
    assert header.split() == ["PIPELINE", "WORKER", "STATUS", "EPOCH", "STANDBY", "HEALTH", "REASON"]
    assert row.split()[0] == "plant/hot" and row.split()[2:6] == ["Running", "1", "-", "healthy"]
    source = row.split()[1]
    target = next(w.id for w in cluster.workers if w.id != source)
    result = perun(cluster, "migrate", "plant/hot", "--to", target)
    assert result.returncode == 0 and f"plant/hot: {source} -> {target} completed" in result.stdout, result
    back = perun(cluster, "migrate", "plant/hot", "--to", source, "-o", "json")
    assert json.loads(back.stdout)["pipeline"] == "hot" and "completed" in back.stderr, back
    assert perun(cluster, "migrate", "plant/hot", "--to", target).returncode == 0
    result = perun(cluster, "drain", target)
    assert result.returncode == 0 and result.stdout == f"worker {target}: drained, 1 pipelines moved\n", result
    assert cluster.worker_states()[target] == "draining"
    result = perun(cluster, "drain", target, "--undo")
    assert (result.returncode, result.stdout) == (0, f"worker {target}: ready\n"), result

    result = perun(cluster, "describe", "group", "plant")
    assert result.returncode == 0 and "group_created" in result.stdout and "placement_running" in result.stdout, result
    for kind in ["workers", "groups", "connectors", "migrations", "members", "events", "scaling"]:
        assert perun(cluster, "get", kind).returncode == 0, kind
        json.loads(perun(cluster, "get", kind, "-o", "json").stdout)
    assert perun(cluster, "describe", "pipeline", "plant/hot").stdout.startswith("pipeline plant/hot\n")
    assert "GROUP/hot" in perun(cluster, "describe", "pipeline", "hot").stderr
    assert perun(cluster, "top", "--once").returncode == 0
    for command in (["events"], ["get", "events"]):
        line = next(line for line in perun(cluster, *command).stdout.split("\n") if "migration_completed" in line)
        # The event names the pipeline instead of the migration's UUID.
        assert "pipeline plant/hot" in line and f"{source} -> {target}, manual, " in line, line

    result = perun(cluster, "delete", "connector", "mq")
    assert (
        result.returncode == 1 and "in use by plant (409 connector_in_use); change or delete" in result.stderr
    ), result
    assert perun(cluster, "delete", "group", "plant").returncode == 0
    assert perun(cluster, "delete", "connector", "mq").returncode == 0


def test_documented_commands_produce_the_documented_output(single, tmp_path):
    """Runs the commands in order in one directory, as a reader would. Only the broker port is changed."""
    docs = ROOT / "docs"
    pages = ["getting-started/language.md", "how-to/test-rules.md", "how-to/deploy-rules.md"]
    # backtest_test.py and recompute_test.py run the sections from this heading to the end of their page.
    guide = "".join((docs / page).read_text().split("## Run a rule on a CSV file")[0] for page in pages)
    blocks = re.findall(r"^```(\w+)\n(.*?)^```$", guide, re.M | re.S)
    first = {kind: text for kind, text in reversed(blocks)}
    (tmp_path / "rule.vpl").write_text(first["vpl"])
    (tmp_path / "rule.evt").write_text(first["events"])
    (tmp_path / "plant.json").write_text(first["json"].replace('"1883"', f'"{single.broker.port}"'))
    commands = [re.match(r"\$ perun (.*)\n", text) for kind, text in blocks if kind == "console"]
    assert len(commands) == 3
    for command in commands:
        result = subprocess.run(
            [binary(), *command[1].split()],
            env={"PERUN_SERVER": single.peer_urls[0], "PERUN_WAIT": "30"},
            cwd=tmp_path,
            capture_output=True,
            text=True,
            timeout=60,
        )
        assert (result.returncode, result.stdout) == (0, command.string[command.end() :]), result


def test_simulate_uses_the_state_of_a_running_pipeline_without_changing_it(single):
    """When the simulation starts, the window contains the events 3, 4, 5 and 6."""
    single.add_mqtt_connector()
    source = 'stream Fives = SensorReading.from(mq, topic: "in/0").where(seq > 2).window(5).aggregate(sum: sum(seq)).having(sum > 30).to(mq, topic: "out")\n'
    assert (
        perun(
            single,
            "apply",
            "-",
            stdin=json.dumps({"name": "why", "pipelines": [{"name": "p", "source": source}]}),
        ).returncode
        == 0
    )
    events = Source(single.broker.port, ["in/0"])
    events.publish(7).close()

    def inputs_processed():
        return sum(p["events_in"] for p in single.api().get("metrics").json["pipelines"] if p["pipeline_name"] == "p")

    wait_until(lambda: inputs_processed() == 7, 30, "the inputs to be processed")
    event_lines = '>in/0 {"event_type":"SensorReading","seq":1}\n>in/0 {"event_type":"SensorReading","seq":7}\n'
    for _ in range(2):
        result = perun(single, "simulate", "why/p", "-", stdin=event_lines)
        assert result.returncode == 0 and [
            line for line in result.stderr.splitlines() if line.startswith("event ")
        ] == [
            "event 1: filtered: seq > 2 is false (seq = 1)",
            "event 2: filtered: sum > 30 is false (sum = 25)",
        ], result
    result = perun(single, "simulate", "why/p", "-", stdin=event_lines.replace('"seq":7', '"seq":17'))
    assert json.loads(result.stdout)["sum"] == 35 and inputs_processed() == 7, result
    recorded = '{"tst":"2026-03-02T11:10:00.000000Z+0100","topic":"in/0","payloadlen":10,"payload":{"seq":17}}\n'
    for recording in ('in/0 {"seq":17}\n', recorded):
        assert '"sum":35' in perun(single, "simulate", "why/p", "-", stdin=recording).stdout
    pretty = json.dumps({"event_type": "SensorReading", "seq": 1}, indent=2)  # Pretty-printed JSON is also accepted.
    for end in ("", "\n"):
        result = perun(single, "simulate", "why/p", "-", stdin=pretty + end)
        assert (result.returncode, result.stdout, result.stderr) == (
            0,
            "",
            "event 1: filtered: seq > 2 is false (seq = 1)\n",
        ), result
    assert perun(single, "simulate", "why/p", "-", "--state", "saved.json", stdin=pretty).returncode == 2
    assert "why/p is not a file" in perun(None, "simulate", "why/p", "-", stdin=pretty).stderr
    assert perun(single, "simulate", "why/absent", "-", stdin="").returncode == 1
    for mistyped in ("rule.vlp", "why/p.vlp", "site/hall/rule"):
        assert f"{mistyped} is not a file" in perun(single, "simulate", mistyped, "-", stdin="").stderr
    assert perun(single, "delete", "group", "why").returncode == 0


def test_simulate_reports_the_outcome_for_each_replica(single, tmp_path):
    single.add_mqtt_connector()
    source = 'stream A = R.from(mq, topic: "in").where(v > 2).to(mq, topic: "out")'
    group = {"name": "g", "pipelines": [{"name": "p", "source": source, "replicas": 2, "partition_key": "id"}]}
    assert perun(single, "apply", "-", stdin=json.dumps(group)).returncode == 0
    event_lines = '>in {"id":3,"v":1}\n{"id":3,"v":1}\nR { id: 3, v: 1 }\n'
    (tmp_path / "asked").write_text(event_lines)
    other, own = (
        [f"event {n}: {outcome}" for n in (1, 2, 3)]
        for outcome in ("unmatched: handled by another replica", "filtered: v > 2 is false (v = 1)")
    )
    for events in "-", "/dev/stdin", str(tmp_path / "asked"):
        result = perun(single, "simulate", "g/p", events, stdin=event_lines)
        assert (result.returncode, result.stderr.splitlines()) == (0, ["g/p#0:", *other, "g/p#1:", *own]), result
    assert perun(single, "simulate", "g/p#0", "-", stdin=event_lines).stderr.splitlines() == other
    assert perun(single, "simulate", "g/p#0", "-", stdin="").stderr == "perun simulate: - contains no events\n"


def test_diff_does_not_report_a_rescale_as_a_migration(single):
    single.add_mqtt_connector()

    def group(replicas):
        return json.dumps(
            {
                "name": "g",
                "pipelines": [{"name": "p", "source": 'stream A = R.from(mq, topic: "in")', "replicas": replicas}],
            }
        )

    assert perun(single, "apply", "-", stdin=group(2)).returncode == 0
    diffs = [perun(single, "diff", "-", "-o", "wide", stdin=group(replicas)).stdout for replicas in (1, 3)]
    assert [diff.splitlines()[1] for diff in diffs] == [
        "  pipeline p: changed, will restart on w1",
        "  pipeline p: changed, will restart on w1, w1, w1",
    ]


def test_describe_does_not_blame_the_worker_for_a_broker_outage(single):
    single.add_mqtt_connector(url="mqtt://127.0.0.1:9")
    group = {"name": "g", "pipelines": [{"name": "p", "source": 'stream A = R.from(mq, topic: "in")'}]}
    assert perun(single, "apply", "-", "--wait", "0", stdin=json.dumps(group)).returncode == 0
    wait_until(lambda: single.api().get("pipelines/g/p").json["error"], 30, "the connection error")
    assert (
        "\noperator statistics are unavailable because the pipeline is not running\n"
        in perun(single, "describe", "pipeline", "g/p").stdout
    )


def test_describe_escapes_special_characters_in_group_names(single):
    for name in "a b", "圧力", "g?x=":
        result = perun(single, "describe", "pipeline", f"{name}/p")
        assert (result.returncode, f"There is no pipeline group '{name}'" in result.stderr) == (1, True), result


def test_apply_reports_the_result_of_an_update(single):
    single.add_mqtt_connector()
    single.add_mqtt_connector("locked", password="env:PERUN_SECRET_NOT_SET")

    def apply(source, *flags):
        spec = {"name": "g", "pipelines": [{"name": "p", "source": source}]}
        result = perun(single, "apply", "-", *flags, stdin=json.dumps(spec))
        return result.returncode, result.stdout, result.stderr

    assert apply(filter_program("a", "b")) == (0, "group g: created, running\n", "")
    assert apply(filter_program("a", "c")) == (0, "group g: updated, running\n", "")
    broken = filter_program("a", "c").replace("to(mq", "to(locked")
    code, output, reason = apply(broken)
    assert (code, output) == (1, "") and "PERUN_SECRET_NOT_SET" in reason, reason
    assert apply(filter_program("a", "c")) == (0, "group g: up to date, running\n", "")
    code, output, reason = apply(broken, "--skip-check")
    assert (code, output) == (1, "group g: updated, failed\n"), reason
    assert "PERUN_SECRET_NOT_SET" in reason and reason.endswith("undo it with: perun rollback g\n"), reason
    assert perun(single, "rollback", "g").stdout == "group g: restored version 2 as version 4, running\n"
    unplaceable = {
        "name": "h",
        "pipelines": [{"name": "p", "source": filter_program("d", "e"), "worker_selector": {"zone": "none"}}],
    }
    result = perun(single, "apply", "-", "--wait", "0.1", stdin=json.dumps(unplaceable))
    assert (result.returncode, result.stdout) == (4, "group h: created, deploying\n"), result
    assert (
        result.stderr
        == "perun: group h, pipeline p: Deploying: no ready worker has free capacity and the required labels\n"
    )
    rows = perun(single, "get", "pipelines", "-o", "wide").stdout.splitlines()
    row = next(line for line in rows if line.startswith("h/p "))
    assert row.split(maxsplit=5)[1:] == [
        "(unplaced)",
        "Deploying",
        "0",
        "-",
        "failing  not_running: no ready worker has free capacity and the required labels",
    ], row


def test_apply_reports_pipelines_that_fail_after_a_connector_update(single):
    single.add_mqtt_connector()
    spec = {"name": "g", "pipelines": [{"name": "p", "source": filter_program("a", "b")}]}
    assert perun(single, "apply", "-", stdin=json.dumps(spec)).returncode == 0

    def apply(*flags, **params):
        connector = {
            "name": "mq",
            "connector_type": "mqtt",
            "params": {"host": "127.0.0.1", "port": str(free_port()), **params},
        }
        result = perun(single, "apply", "-", "--skip-check", *flags, stdin=json.dumps({"connectors": [connector]}))
        return result.returncode, result.stdout, result.stderr

    code, output, reason = apply(password="env:PERUN_SECRET_NOT_SET")
    assert (code, output) == (1, "connector mq: updated\n") and "PERUN_SECRET_NOT_SET" in reason, reason
    assert reason.startswith("perun: connector mq, pipeline g/p: Failed: "), reason
    assert apply("--wait", "0")[0] == 0  # Without waiting, the command cannot see the failure.
    code, output, reason = apply("--wait", "0.5")
    assert (code, output) == (4, "connector mq: updated\n") and reason.startswith(
        "perun: connector mq, pipeline g/p: Deploying: "
    ), reason


def test_apply_reports_validation_errors_of_a_new_connector(single):
    result = perun(
        single,
        "apply",
        "-",
        stdin=json.dumps({"connectors": [{"name": "k", "connector_type": "redis", "params": {}}], "groups": []}),
    )
    assert (
        result.returncode == 1 and "400 connector_validation" in result.stderr and "not_found" not in result.stderr
    ), result


def test_duplicate_names_are_rejected_before_anything_is_applied(single, tmp_path):
    group = {"name": "g", "pipelines": [{"name": "p", "source": filter_program("a", "b")}]}
    spec = tmp_path / "twice.json"
    spec.write_text(
        json.dumps({"connectors": [{"name": "g", "connector_type": "console", "params": {}}], "groups": [group, group]})
    )
    result = perun(single, "apply", str(spec))
    assert (result.returncode, result.stdout, result.stderr) == (
        1,
        "",
        f"perun: {spec}: group g is already defined in this file; rename one of them\n",
    ), result
    assert single.api().get("connectors").json["total"] == 0


def test_apply_locates_each_error_and_continues_with_the_other_objects(single, tmp_path):
    single.add_mqtt_connector()
    (tmp_path / "good.vpl").write_text(filter_program("a", "b"))
    (tmp_path / "odd.vpl").write_text("stream Unused = Absent.where(x > 1)\n" + filter_program("c", "d"))
    (tmp_path / "bad.vpl").write_text("\nstream A = B.emt(x: 1)\n")
    groups = [
        {"name": "refused", "pipelines": [{"name": "p", "source_file": "bad.vpl"}]},
        {"name": "inline", "pipelines": [{"name": "p", "source": "stream = ("}]},
        {"name": "odd", "pipelines": [{"name": "p", "source_file": "odd.vpl"}]},
        {"name": "misspelt", "pipelines": [{"name": "p", "source_file": "good.vpl", "replica": 2}]},
        {"name": "good", "pipelines": [{"name": "p", "source_file": "good.vpl"}]},
    ]
    spec = tmp_path / "all.json"
    spec.write_text(
        json.dumps({"groups": groups, "connectors": [{"name": "x", "connector_type": "mqt", "params": {}}]})
    )
    result = perun(single, "apply", str(spec))
    assert (result.returncode, result.stdout) == (
        1,
        "group odd: created, running\ngroup good: created, running\n",
    ), result
    for part in (
        f"perun: {spec}: connector x: ",
        f"perun: {spec}: group refused: ",
        f"{tmp_path}/bad.vpl:2:14: error E021: ",
        "(did you mean `emit`?)",
        f"{spec}: group inline, source of p:1:",
        f"{tmp_path}/odd.vpl:1:17: warning W031: ",
        f"{spec}: group misspelt: pipelines[0].replica ",
        "(did you mean `replicas`?)",
    ):
        assert part in result.stderr, (part, result.stderr)


def test_get_lists_all_pages_as_table_and_json(single):
    api = single.api()
    for n in range(60):
        assert api.post("connectors", {"name": f"c{n}", "connector_type": "console", "params": {}}).status == 201
    names = {f"c{n}" for n in range(60)}
    listed = json.loads(perun(single, "get", "connectors", "-o", "json").stdout)
    assert {c["name"] for c in listed["connectors"]} == names and listed["total"] == 60
    assert {line.split()[0] for line in perun(single, "get", "connectors").stdout.split("\n")[1:-1]} == names
    for n in range(1000):
        assert (
            api.put(
                "connectors/c0", {"name": "c0", "connector_type": "console", "params": {}, "description": str(n)}
            ).status
            == 200
        )
    last = api.get("events?last=1").json["events"]
    assert json.loads(perun(single, "get", "events", "-o", "json").stdout)["events"][-1:] == last
    rows = perun(single, "get", "events").stdout.split("\n")[1:-1]
    assert len(rows) > 1060 and rows[-1].split()[0] == str(last[0]["index"])
    every = perun(single, "events").stdout.split("\n")[:-1]
    for count in (3, 1001, 99999):
        assert perun(single, "events", "--last", str(count)).stdout.split("\n")[:-1] == every[-count:]
    assert perun(single, "events", "--last", "0").stdout == ""


def on_terminal(columns, *argv, exit_code=0):
    master, slave = pty.openpty()
    fcntl.ioctl(slave, termios.TIOCSWINSZ, struct.pack("HHHH", 24, columns, 0, 0))
    command = subprocess.Popen([binary(), *argv], stdin=slave, stdout=slave, stderr=slave)
    os.close(slave)
    text = b""
    try:
        while piece := os.read(master, 65536):
            text += piece
    except OSError:  # Reading a pty fails with EIO after the other side has closed it.
        pass
    os.close(master)
    assert command.wait(20) == exit_code, text
    return text.decode().replace("\r\n", "\n")


def test_control_characters_are_escaped_on_a_terminal(single, tmp_path):
    """Ordinary non-ASCII text is not escaped. Events that `perun simulate` writes to a pipe are also unchanged."""
    words, controls, escaped = "炉 می\u200cخواهم ", "\u202e\u2066\u009b\U000e0041", r"\u202e\u2066\u009b\udb40\udc41"
    server = ["--server", single.peer_urls[0]]
    single.add_mqtt_connector()
    program = f'stream A = E.from(mq, topic: "in").to(mq, topic: "out")  # {words}{controls}\n'
    connector = {"name": "odd", "connector_type": "console", "description": f"{words}{controls}\x1b[2J"}
    for name, source in (("now", program), ("next", program.replace('"out"', '"other"'))):
        (tmp_path / name).write_text(
            json.dumps(
                {"connectors": [connector], "groups": [{"name": "g", "pipelines": [{"name": "p", "source": source}]}]}
            )
        )
    assert perun(single, "apply", str(tmp_path / "now")).returncode == 0
    # The event is larger than the output buffer, so a buffer boundary splits a UTF-8 character.
    event = f'{{"event_type":"E","text":"{(words + controls) * 5000}"}}'
    (tmp_path / "event").write_text(f">in {event}\n")
    simulate = ["simulate", "g/p", str(tmp_path / "event"), "--topic"]
    for argv, exit_code in (
        (["get", "connectors"], 0),
        (["describe", "connector", "odd"], 0),
        (["diff", str(tmp_path / "next")], 6),
        (simulate, 0),
        (["describe", "group", words + controls], 1),
        (["trace", "g", words + controls], 1),
    ):
        text = on_terminal(200, *argv, *server, exit_code=exit_code)
        assert words + escaped in text and not set(text) & set(controls + "\x1b"), (argv, text[:500])
    piped = perun(single, "describe", "connector", "odd").stdout
    assert words + escaped in piped and not set(piped) & set(controls + "\x1b")
    assert (
        on_terminal(200, *simulate, *server).count(words + escaped) == 5000
        and perun(single, *simulate).stdout == f"out\t{event}\n"
    )
    assert json.loads(on_terminal(200, "get", "connectors", "-o", "json", *server)) == json.loads(
        perun(single, "get", "connectors", "-o", "json").stdout
    )
    source = Source(single.broker.port, [])
    with subprocess.Popen([binary(), "trace", "g", "--once", "1", *server], stdout=subprocess.PIPE, text=True) as trace:
        trace.stdout.readline()
        source.client.publish("in", f'{{"text":"{words}{controls}"}}', qos=1).wait_for_publish(10)
        assert words + escaped in trace.stdout.read()
    source.close()
    single.api().delete("connectors/a%E2%80%AEb")
    single.coordinators[0].process.wait_line("object=a%E2%80%AEb")


def test_output_adapts_to_a_narrow_terminal(single):
    """Tables switch to one field per line, help text wraps, and wide characters count as two columns."""

    def shown(columns, *argv):
        return on_terminal(columns, *argv, "--server", single.peer_urls[0])

    mq = {"name": "mq", "connector_type": "mqtt", "params": {"host": "127.0.0.1", "port": "1"}}
    wide = [{**mq, "description": "炉子在大厅后面"}, {**mq, "name": "other", "description": "x"}]
    assert perun(single, "apply", "-", stdin=json.dumps({"connectors": wide})).returncode == 0
    assert (
        shown(40, "get", "connectors") == "CONNECTOR  TYPE  DESCRIPTION\nmq         mqtt  炉子在大厅后面\nother      mqtt  x\n"
    )
    assert shown(30, "get", "connectors").startswith(
        "CONNECTOR    mq\nTYPE         mqtt\nDESCRIPTION  炉子在大厅后面\n\nCONNECTOR    other\n"
    )
    assert shown(20, "get", "migrations").startswith("PIPELINE ")  # An empty table still prints its header.
    assert shown(80, "get", "workers").startswith("WORKER  STATUS ")
    assert "(PERUN_STRONG)" in shown(4, "trace", "--help")  # Wrapping must terminate even if no word fits on a line.
    for columns in (40, 80):
        text = shown(columns, "trace", "--help")
        assert all(len(line) <= columns for line in text.split("\n")) and " ".join(text.split()) == " ".join(
            perun(None, "trace", "--help").stdout.split()
        )
    for connector in wide:
        assert perun(single, "delete", "connector", connector["name"]).returncode == 0


def test_apply_reports_a_state_reset_and_drain_reports_remaining_pipelines(single, tmp_path):
    def apply(limit):
        source = f'stream W = SensorReading.from(mq, topic: "in/0").window({limit}).aggregate(n: count()).to(mq, topic: "out")'
        (tmp_path / "w.json").write_text(
            json.dumps({"groups": [{"name": "g", "pipelines": [{"name": "p", "source": source}]}]})
        )
        return perun(single, "apply", str(tmp_path / "w.json"), "--allow-state-reset")

    single.add_mqtt_connector()
    assert apply(50).returncode == 0
    Source(single.broker.port, ["in/0"]).publish(3).close()
    wait_until(
        lambda: single.api().get("pipeline-groups/g").json["placements"][0]["has_state"],
        30,
        "the pipeline to report state",
    )
    ending = " none: only one worker  healthy "
    wait_until(lambda: ending in perun(single, "get", "pipelines", "-o", "wide").stdout, 30, ending)
    result = apply(60)
    assert (result.returncode, result.stdout) == (
        0,
        "group g: updated, running\n",
    ) and "the update reset some operator state" in result.stderr, result
    result = perun(single, "drain", "w1", "--wait", "0.3")
    assert (result.returncode, result.stdout) == (4, "worker w1: draining, 1 pipelines left\n"), result


def test_client_suggests_https_if_the_server_closes_the_connection():
    with socket.create_server(("127.0.0.1", 0)) as server:

        def hang_up():
            peer = server.accept()[0]
            peer.recv(1)
            peer.shutdown(socket.SHUT_RDWR)

        thread = threading.Thread(target=hang_up)
        thread.start()
        result = subprocess.run(
            [binary(), "get", "workers", "--server", f"http://127.0.0.1:{server.getsockname()[1]}"],
            capture_output=True,
            text=True,
            timeout=60,
        )
        thread.join()
    assert result.returncode == 3 and "if the coordinator uses TLS, use an https:// URL" in result.stderr, result


def test_events_follow_accepts_a_server_url_with_a_trailing_slash(single, tmp_path):
    following = Process(
        "events", [binary(), "events", "--follow", "--server", single.peer_urls[0] + "/"], tmp_path
    ).start()
    following.wait_line("worker_registered")
    # Create several events, because the first may be read from the history instead of the live stream.
    for name in ("a", "b", "c"):
        single.add_mqtt_connector(name)
        assert following.wait_line(f"connector {name}").split()[1:] == ["connector_created", "connector", name]
    following.stop()


def test_check_uses_the_connectors_of_the_cluster(single, tmp_path):
    single.add_mqtt_connector()
    good, bad = tmp_path / "good.vpl", tmp_path / "bad.vpl"
    good.write_text(filter_program("a", "b"))
    bad.write_text('stream A = B.from(mqq, topic: "x")\n')
    assert perun(single, "validate", str(good)).returncode == 0
    result = perun(single, "validate", str(bad))
    assert result.returncode == 1 and ":1:" in result.stderr and "mqq" in result.stderr, result
    result = perun(single, "check", str(good))  # The check command ignores PERUN_SERVER.
    assert result.returncode == 0 and "warning W033" in result.stderr, result
    result = perun(None, "check", "--server", single.peer_urls[0], str(good))
    assert (result.returncode, result.stderr) == (0, ""), result
    result = perun(None, "check", "--server", single.peer_urls[0], str(bad))
    assert result.returncode == 1 and "error E030" in result.stderr, result


def test_exit_codes(single, tmp_path):
    assert perun(None, "get", "workers").returncode == 3
    assert perun(single, "get", "nonsense").returncode == 2
    assert perun(single, "nonsense").returncode == 2
    assert perun(single, "get", "workers", "--nonsense").returncode == 2
    assert perun(single, "describe", "worker", "absent").returncode == 1
    assert perun(single, "drain").returncode == 2
    assert perun(single, "--version").stdout.startswith("perun ")
    for command in ["coordinator", "server", "run", "check", "simulate", "apply", "get", "drain", "top", "events"]:
        result = perun(single, command, "--help")
        assert result.returncode == 0 and "--" in result.stdout, command
    for content, output in (
        ('{"name": ', "broken.json:1:"),
        ("[]", "broken.json:1:1: expected a group"),
        ('{"conectors":[]}', "broken.json: expected a group"),
        ('{"groups":{"name":"g"}}', "broken.json: expected a group"),
        ('{"pipelines":[]}', "broken.json: group without a name: "),
        (
            '{"name":"g","pipelines":[{"name":"p","source_file":"none.vpl"}]}',
            "broken.json: cannot read the source_file of pipeline p",
        ),
    ):
        (tmp_path / "broken.json").write_text(content)
        result = perun(single, "apply", str(tmp_path / "broken.json"))
        assert result.returncode == 1 and output in result.stderr, result


def test_config_file_sets_options_and_unknown_keys_are_rejected(single, tmp_path):
    config = tmp_path / "perun.json"
    config.write_text(
        json.dumps({"server": [f"http://127.0.0.1:{free_port()}", single.peer_urls[0]], "output": "json"})
    )
    result = subprocess.run(
        [binary(), "--config", str(config), "get", "workers"], capture_output=True, text=True, env={}, timeout=30
    )
    assert result.returncode == 0 and json.loads(result.stdout)["total"] == 1, result
    config.write_text(json.dumps({"sever": "x"}))
    result = subprocess.run(
        [binary(), "-c", str(config), "get", "workers"], capture_output=True, text=True, env={}, timeout=30
    )
    assert result.returncode == 2 and "sever" in result.stderr, result


def test_the_next_server_is_tried_when_one_is_down(cluster):
    cluster.coordinators[0].kill()
    wait_until(lambda: cluster.leader() is not None, 10, "a leader")
    assert perun(cluster, "get", "workers").returncode == 0
    wait_until(
        lambda: "Coordinators  1 UNREACHABLE" in perun(cluster, "top", "--once").stdout,
        10,
        "top to show the unreachable coordinator",
    )
    rows = [line.split()[:4] for line in perun(cluster, "get", "members").stdout.split("\n")[1:4]]
    assert rows[0] == ["1", "voter", "false", "UNREACHABLE"] and sorted(r[2] for r in rows) == [
        "false",
        "false",
        "true",
    ], rows


def test_the_manual_page_has_every_flag_of_every_command():
    page = subprocess.run(
        [ROOT / "deploy/manual", binary()],
        capture_output=True,
        text=True,
        check=True,
    ).stdout
    parts = dict(part.split("\n", 1) for part in page.replace("\\-", "-").split("\n.SS perun ")[1:])
    assert [name for name in parts if " " not in name] == listed_commands()
    assert "--allow-incomplete" in parts["backup save"] and "--spare" in parts["members add"]
    for command, part in parts.items():
        flags = re.findall(r"^  (--.*?)  ", perun(None, *command.split(), "--help").stdout, re.M)
        assert re.findall(r"^\.TP\n\.B (--.*)$", part, re.M) == flags and (
            flags or command in ("completion", "members", "backup")
        ), command


def test_help_version_and_completion(single):
    assert (
        perun(None, "help").stdout == perun(None, "--help").stdout
        and perun(None, "help", "apply").stdout == perun(None, "apply", "--help").stdout
    )
    assert perun(None, "version").stdout == perun(None, "--version").stdout
    assert "(did you mean `apply`?)" in perun(None, "aply").stderr
    deploy_filters(single)
    assert perun(single, "get", "worker").stdout == perun(single, "get", "workers").stdout != ""
    for line, expected in (
        ("perun dra", "drain"),
        ("perun get conn", "connectors"),
        ("perun apply --dry", "--dry-run"),
        ("perun backup ins", "inspect"),
        ("perun drain w", "w1"),
        ("perun describe worker w", "w1"),
        ("perun history fil", "filters"),
        ("perun trace filters/", "filters/p0 filters/p1 filters/p2 filters/p3"),
        ("perun simulate filters/p2", "filters/p2"),
        ("perun simulate /dev/nul", "/dev/null"),
        ("perun backup save --for", "--force"),
        ("perun describe pipeline filters/p1", "filters/p1"),
    ):
        script = f'export PERUN_SERVER={single.peer_urls[0]} PATH={os.path.dirname(binary())}:$PATH; source <(perun completion bash); COMP_WORDS=({line}); COMP_CWORD=$((${{#COMP_WORDS[@]}} - 1)); _perun; echo "${{COMPREPLY[@]}}"'
        result = subprocess.run(["bash", "-c", script], capture_output=True, text=True, check=True)
        assert result.stdout == expected + "\n", result
    assert perun(None, "completion", "fish").returncode == 2


def test_write_errors_are_reported_and_follow_exits_on_a_closed_pipe(single):
    server = single.coordinators[0].url
    result = subprocess.run(
        [binary(), "get", "events", "-o", "json", "--server", server],
        stdout=open("/dev/full", "w", encoding="utf-8"),
        stderr=subprocess.PIPE,
        text=True,
        timeout=60,
        check=False,
    )
    assert (result.returncode, result.stderr) == (1, "perun: cannot write the output: No space left on device\n")
    reader, writer = os.pipe()
    following = subprocess.Popen(
        [binary(), "events", "--follow", "--server", server], stdout=writer, stderr=subprocess.DEVNULL
    )
    os.close(writer)
    assert os.read(reader, 1)
    os.close(reader)
    single.api().post("connectors", {"name": "news", "connector_type": "console"})
    assert following.wait(60) == 1


def test_every_client_command_explains_connection_and_authorization_errors(tmp_path):
    (tmp_path / "keys").write_text('{"keys":[{"key":"boss","role":"admin"},{"key":"look","role":"viewer"}]}')
    with Cluster(
        coordinators=1, workers=2, key="boss", coordinator_flags=["--api-keys", str(tmp_path / "keys")]
    ) as cluster:
        deploy_filters(cluster, 1)
        group = {"name": "filters", "pipelines": [{"name": "p0", "source": filter_program("a", "b")}]}
        assert cluster.api().put("pipeline-groups/filters?wait=9", group).status == 200
        (tmp_path / "g.json").write_text(json.dumps(group))
        (tmp_path / "p.vpl").write_text(filter_program("a", "b"))
        read_only = [
            "diff g.json",
            "doctor",
            "get pipelines",
            "describe pipeline filters/p0",
            "history filters",
            "export",
            "members",
            "trace filters --for 0.1",
            "events",
            "top --interval 0.1",
        ]
        others = [
            "apply g.json",
            "rollback filters",
            "pause filters",
            "resume filters",
            "reset-state filters --yes",
            "discard-queue filters/p0 mq --yes",
            "delete group filters",
            "drain w1",
            "migrate filters/p0 --to w2",
            "release filters/p0",
            "probe mq",
            "acknowledge filters",
            "members remove 1",
            "leader transfer",
            "backup save copy",
            "simulate filters/p0 p.vpl",
            "tail filters",
            "state filters",
            "rebalance",
        ]
        local = {"run", "init", "invite", "check", "test", "coordinator", "worker", "completion", "salvage"}
        assert {line.split()[0] for line in read_only + others} == set(listed_commands()) - local
        for line in read_only + others:
            argv = [str(tmp_path / word) if word in ("g.json", "p.vpl", "copy") else word for word in line.split()]
            no_server, wrong, viewer = (
                perun(None, *argv),
                perun(cluster, *argv, "--api-key", "wrong"),
                perun(cluster, *argv, "--api-key", "look"),
            )
            assert (
                no_server.returncode == (2 if line == "doctor" else 3)
                and "--server or PERUN_SERVER" in no_server.stderr
            ), no_server
            assert (
                wrong.returncode == (2 if line == "doctor" else 1) and "--api-key or PERUN_API_KEY" in wrong.stderr
            ), wrong
            assert viewer.returncode == (line in others), viewer
            assert ("use a key with a higher role" in viewer.stderr) == (line in others), viewer
