"""Replays the output of mosquitto_sub."""
import datetime
import json
import os
import subprocess
import time

import pytest

from tests.harness.broker import Broker
from tests.process.cli.local_commands_test import perun, run_tests

ECHO = """stream S = R.from(mq, topic: "%s", format: "bytes")
    .emit(topic: topic(), payload: to_hex(value), retained: is_retained(), at: to_int(now()))
"""
# Each message is a topic and a payload. The first one is retained.
MESSAGES = [
    ("m/old", '{"t":1}'),
    ("m/empty", ""),
    ("m/Living Room", '{"t":2}'),
    ("m/pretty", '{\n  "t": 3,\n"u": [\n1]\n}'),
    ("m/quoted", '"on"'),
    ("m/null", "null"),
    ("m/text", "21.5 °C or so"),
    ("m/lines", "one\ntwo\n"),
    ("m/notation", "hex:00"),
    ("single", "Reading { t: 1 }"),
]
FLAGS = "--time tst --topic-column topic --payload-column payload".split()
LINE = '{"tst":"%s","topic":"m/a","qos":0,"retain":0,"payloadlen":%d,"payload":%s}\n'


def replay(folder, content, *flags, program=ECHO % "#"):
    (folder / "p.vpl").write_text(program)
    (folder / "p.evt").write_bytes(content if isinstance(content, bytes) else content.encode())
    return perun("simulate", folder / "p.vpl", folder / "p.evt", *flags)


def messages(result):
    assert result.returncode == 0, result.stderr
    rows = [json.loads(line) for line in result.stdout.splitlines()]
    return [(row["topic"], bytes.fromhex(row["payload"]).decode(errors="surrogateescape")) for row in rows], rows


@pytest.fixture(scope="module")
def recordings(tmp_path_factory):
    """Returns the output of the real client in each format, and the period in which it was recorded."""
    broker = Broker(tmp_path_factory.mktemp("broker")).start()
    try:
        address, start = ["-p", str(broker.port)], time.time()

        def publish(topic, payload, *flags):
            subprocess.run(["mosquitto_pub", *address, "-q", "1", "-t", topic, "-m", payload, *flags], check=True)

        publish(*MESSAGES[0], "-r")
        clients, first = {}, {}
        for name, flags in {"v": ["-v"], "j": ["-F", "%j"], "J": ["-F", "%J"]}.items():
            command = ["mosquitto_sub", *address, "-t", "#", "-C", str(len(MESSAGES)), "-W", "60", *flags]
            environment = {**os.environ, "TZ": "IST-5:30"}
            clients[name] = subprocess.Popen(command, stdout=subprocess.PIPE, env=environment)
            first[name] = clients[name].stdout.readline()
        for message in MESSAGES[1:]:
            publish(*message)
        texts = {name: first[name] + client.communicate()[0] for name, client in clients.items()}
        return texts, (start, time.time())
    finally:
        broker.process.terminate()


@pytest.mark.parametrize("flags", [[], FLAGS, ["--standby", "--restart-every", "1"]])
def test_a_json_recording_keeps_payloads_times_and_the_retain_flag(tmp_path, recordings, flags):
    texts, (start, end) = recordings
    replayed, rows = messages(replay(tmp_path, texts["j"], *flags))
    assert replayed == MESSAGES
    assert [row["retained"] for row in rows] == [True] + [False] * (len(MESSAGES) - 1)
    assert all(start - 0.001 <= row["at"] / 1000 <= end for row in rows), rows


def test_a_recording_of_embedded_json_keeps_what_the_client_printed(tmp_path, recordings):
    replayed = dict(messages(replay(tmp_path, recordings[0]["J"]))[0])
    assert json.loads(replayed.pop("m/pretty")) == {"t": 3, "u": [1]}
    assert dict([*MESSAGES[:3], *MESSAGES[4:6]]).items() <= replayed.items()


def test_a_verbose_recording_keeps_topics_and_payloads(tmp_path, recordings):
    assert messages(replay(tmp_path, recordings[0]["v"]))[0] == MESSAGES


@pytest.mark.parametrize("name", "vj")
def test_a_recording_is_a_test(tmp_path, recordings, name):
    (tmp_path / "p.vpl").write_text('stream S = R.from(mq, topic: "m/+").where(t > 1).to(mq, topic: "o", payload: t)')
    (tmp_path / "p.evt").write_bytes(b"# simulate: --end drop\n" + recordings[0][name])
    (tmp_path / "p.out").write_text("o\t2\no\t3\n")
    assert run_tests(tmp_path)[:2] == (0, "ok   p.evt\n1 passed, 0 failed\n")


@pytest.mark.parametrize(
    "tst", ["2026-03-02T11:10:00.000000+0100", "2026-03-02T06:40:00.000000Z-0330", "2026-03-02T10:10:00Z"]
)
def test_the_formats_of_other_versions_are_read(tmp_path, tst):
    """Builds without a JSON library print the payload of %J as it is, and do not check strings for UTF-8."""
    written = [(2, "ON"), (0, ""), (0, '""'), (3, r'"\u0022q\u0022"'), (3, '"\\u0000\udcff\\n"')]
    text = "".join(LINE % (tst, *payload) for payload in written)
    replayed, rows = messages(replay(tmp_path, text.encode(errors="surrogateescape")))
    assert [payload for _, payload in replayed] == ["ON", "", "", '"q"', "\0\udcff\n"]
    assert {row["at"] for row in rows} == {datetime.datetime.fromisoformat("2026-03-02T10:10Z").timestamp() * 1000}


def test_damaged_lines_are_reported_and_lose_no_other_message(tmp_path):
    lines = [LINE % ("2026-03-02T10:10:00Z", *payload) for payload in [(1, '"a"'), (9, '"cut"'), (1, '"b"')]]
    result = replay(tmp_path, "".join(lines) + lines[0][:-9])
    assert (result.returncode, len(result.stdout.splitlines())) == (1, 2)
    assert b"p.evt:2: the payload is shorter" in result.stderr and b"p.evt:4: expected an object" in result.stderr


def test_a_truncated_payload_that_no_rule_reads_is_no_error(tmp_path):
    lines = [LINE % ("2026-03-02T10:10:00Z", *payload) for payload in [(9, '"cut"'), (1, '"a"')]]
    result = replay(tmp_path, lines[0].replace("m/a", "camera/a") + lines[1], program=ECHO % "m/+")
    assert (result.returncode, len(result.stdout.splitlines())) == (0, 1)


@pytest.mark.parametrize(
    "filter, line, topic",
    [
        ("+/temp", "Living Room/temp 21 C", "Living Room/temp"),
        ("log/app", 'log/app failed {"code":1}', "log/app"),
        ("m/+", "m/Living Room (null)", "m/Living Room"),
        ("temp", 'temp {"t":1}', "temp"),
    ],
)
def test_the_filters_decide_where_a_topic_ends(tmp_path, filter, line, topic):
    assert [found for found, _ in messages(replay(tmp_path, line + "\n", program=ECHO % filter))[0]] == [topic]


def test_multi_line_payloads_survive_the_boundaries_of_blocks(tmp_path):
    sent = [(f"m/{n}", json.dumps({"n": n, "list": [n] * (n % 40)}, indent=1)) for n in range(2000)]
    text = "".join(f"{topic} {payload}\n" for topic, payload in sent)
    assert messages(replay(tmp_path, text))[0] == sent
    assert messages(perun("simulate", tmp_path / "p.vpl", "-", stdin=text.encode()))[0] == sent


def test_arrival_times_limit_event_time_without_flags(tmp_path):
    payload = '{"ts":"2030-01-01T00:00:00Z"}'
    text = LINE % ("2026-03-02T10:10:00Z", len(payload), payload)
    result = replay(tmp_path, text, program='stream S = R.from(mq, topic: "m/+", time: ts).emit(ts)')
    assert result.stdout == b"" and b"rejected=1" in result.stderr


@pytest.mark.parametrize(
    "text, flags, parameters, message",
    [
        (LINE % ("noon", 2, "{}"), [], "", "no valid time in `tst` in any event"),
        ("m/a {}\n", ["--time", "tst"], "", "no valid time in `tst` in any event"),
        ('{"t":1}\n', ["--time", "at"], "", "no valid time in `at` in any event"),
        ('m/a {"t":1}\n', [], ", time: ts", "no event has a valid time"),
    ],
)
def test_a_recording_without_the_requested_time_is_an_error(tmp_path, text, flags, parameters, message):
    result = replay(tmp_path, text, *flags, program=f'stream S = R.from(mq, topic: "m/+"{parameters}).emit(t)')
    assert result.returncode == 1 and message in result.stderr.decode(), result


@pytest.mark.parametrize("flags", [[], ["--standby", "--restart-every", "1"]])
def test_an_event_file_with_a_start_and_arrival_times_rejects_a_reading_from_2099(tmp_path, flags):
    def run(header, arrival, *start):
        times = ["2099-01-01T00:00:00Z", "2026-03-02T06:01:00Z", "2026-03-02T06:02:00Z"]
        lines = [f'{arrival.format(i)}>m {{"ts":"{ts}"}}\n' for i, ts in enumerate(times)]
        program = 'stream S = R.from(mq, topic: "m", time: ts, allowed_lateness: 0s, idle: null).window(1h).aggregate(n: count())'
        result = replay(tmp_path, header + "".join(lines), *flags, *start, program=program)
        return [(row["timestamp"][:4], row["n"]) for row in map(json.loads, result.stdout.splitlines())]

    header = "# simulate: --start 2026-03-02T06:00:00Z\n"
    assert run(header, "@{}m ") == run("", "@{}m ", *header.split()[2:]) == [("2026", 2)]
    assert run(header, "") == run("", "@{}m ") == [("2099", 1)]
