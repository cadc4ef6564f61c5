"""Tests `perun trace`. Its explanations must match `perun simulate --why`, and it must follow a pipeline across
workers."""
import fcntl
import json
import os
import pty
import re
import struct
import subprocess
import termios
import time
import urllib.request

import pytest

from tests.harness.cli import perun, read_until
from tests.harness.cluster import Cluster, binary
from tests.harness.filters import deploy_filters
from tests.harness.http import Api
from tests.harness.load import Sink, Source
from tests.harness.process import wait_until
from tests.harness.stateful import deploy, placement_field, placement_of
from tests.process.conftest import GRACE

PROGRAM = """stream Hot = Reading.from(mq, topic: "in/+")
    .where(celsius > 80 and ok)
    .to(mq, topic: "out/hot")
stream Sums = Reading.from(mq, topic: "in/+").window(3).aggregate(sum: sum(celsius)).to(mq, topic: "out/sums")
stream Jumps = Reading.from(mq, topic: "in/+").partition_by().where(prev(celsius) == null or celsius > prev(celsius)).to(mq, topic: "out/jumps")
"""
FILTER = PROGRAM.split("stream Sums")[0]
INPUTS = [
    '{"celsius":81,"ok":true}',
    '{"celsius":72}',
    "no JSON",
    '{"event_type":"Other"}',
    '{"celsius":95,"ok":false}',
    '{"celsius":82,"ok":true}',
    '["list"]',
    "{}",
]
OUTCOME = re.compile(r"event \d+: (.*)")
OPENING = r"g/p is running on (w\d), version 1, 0 inputs/s\. Press Ctrl-C for a summary\."


class Tracing:
    """Context manager that runs `perun trace` with the given arguments and reads its output."""

    def __init__(self, cluster, *argv):
        self.child = subprocess.Popen(
            [binary(), "trace", *argv, "--server", ",".join(cluster.peer_urls)],
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            bufsize=1,
        )

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.child.kill()
        self.child.communicate()

    def lines(self, count):
        return [self.child.stdout.readline().rstrip("\n") for _ in range(count)]

    def events(self, kind, count):
        """Reads `count` events of the given kind from the JSON output, skipping other kinds."""
        return [json.loads(self.line_with(f'{{"event":"{kind}"')) for _ in range(count)]

    def line_with(self, *parts):
        line = ""
        while not any(part in line for part in parts):
            line = self.child.stdout.readline()
            assert line, "perun trace exited unexpectedly"
        return line

    def end(self):
        """Sends SIGINT and returns the remaining output lines."""
        self.child.send_signal(2)
        out, errors = self.child.communicate(timeout=30)
        assert self.child.returncode == 0, errors
        return out.splitlines()


def publish(source, payloads):
    """Publishes the payloads one at a time. The trace explains only a sample of a burst of more than 20 inputs."""
    for payload in payloads:
        source.client.publish("in/1", payload, qos=1).wait_for_publish(10)


def wait_processed(worker, inputs):
    """Waits until the worker has received `inputs` inputs in total and has nothing in flight. events_in_total alone
    would not be enough, because it includes in-flight inputs."""

    def sums():
        text = worker.api.get("/metrics").body.decode()
        return [
            sum(map(int, re.findall(rf"^perun_pipeline_{name}\{{.*\}} (\d+)$", text, re.M)))
            for name in ("events_in_total", "events_in_flight", "mqtt_inflight_messages")
        ]

    wait_until(lambda: sums() == [inputs, 0, 0], 30, f"{worker.id} to finish {inputs} inputs")


def simulated(folder, program, payloads):
    """Returns the explanation of each payload from `perun simulate --why`."""
    (folder / "p.vpl").write_text('connector mq = mqtt(host: "127.0.0.1")\n' + program)
    (folder / "events").write_text("".join(f">in/1 {payload}\n" for payload in payloads))
    result = subprocess.run(
        [binary(), "simulate", "--why", "--end", "drop", folder / "p.vpl", folder / "events"],
        capture_output=True,
        text=True,
        check=True,
    )
    return [OUTCOME.match(line)[1] for line in result.stderr.splitlines() if OUTCOME.match(line)]


@pytest.mark.parametrize("program", [FILTER, PROGRAM], ids=["filter", "stateful"])
def test_trace_matches_simulate(tmp_path, program):
    with Cluster(coordinators=1, workers=1) as cluster:
        deploy(cluster, program)
        source = Source(cluster.broker.port, [])
        with Tracing(cluster, "g", "p", "-o", "json") as trace:
            assert trace.events("running", 1) == [
                {"event": "running", "group": "g", "pipeline": "p", "worker_id": "w1", "epoch": 1, "version": 1}
            ]
            publish(source, INPUTS)
            output = trace.events("input", len(INPUTS))
            trace.end()
        source.close()
        assert [(s["pipeline"], s["topic"], s["payload"]) for s in output] == [("p", "in/1", i) for i in INPUTS]
        extra_reasons = [[f"{r['stream']}: {r['text']}" for r in s["reasons"] if s["outcome"] == "out"] for s in output]
        assert [
            "; ".join([f"{s['outcome'].replace('skip', 'unmatched')}: {s['text']}", *more])
            for s, more in zip(output, extra_reasons)
        ] == simulated(tmp_path, program, INPUTS)
        assert output[0]["outputs"] == (["out/hot"] if program == FILTER else ["out/hot", "out/jumps"])
        assert "celsius > 80 is false (celsius = 72)" in output[1]["reasons"][0]["text"]
        assert [
            (s["reasons"][0].get("field"), s["reasons"][0].get("value")) for s in (output[1], output[4], output[7])
        ] == [
            # No value is reported for `ok`, which is not a number, or for the empty last input.
            ("celsius", 72),
            (None, None),
            (None, None),
        ]


def test_trace_follows_a_failover_and_prints_a_summary():
    with Cluster(coordinators=1, workers=2) as cluster:
        deploy(cluster, FILTER.replace('"in/+"', '"in/+", dead_letter: "dead/in"'))
        source = Source(cluster.broker.port, [])
        owner = cluster.worker(placement_of(cluster)[0])
        with Tracing(cluster, "g") as trace:
            assert re.fullmatch(OPENING, trace.lines(1)[0])[1] == owner.id
            publish(source, ['{"celsius":70}', '{"celsius":99,"ok":true,"note":"\u009b31m"}', '{"celsius": x'])
            first, second, third, third_payload = trace.lines(4)
            assert re.fullmatch(r"\d\d:\d\d:\d\d\.\d{3}", first[:12])
            assert first[12:] == '  filtered: celsius > 80 is false (celsius = 70)  in/1  {"celsius":70}'
            assert re.match(r"\S+  out: out/hot +in/1  ", second) and "\u009b" not in second
            assert third[12:] == "  rejected: invalid JSON at byte 13; sent to dead/in"
            assert third_payload[14:] == " " * 48 + 'in/1  {"celsius": x'
            wait_processed(owner, 3)  # Unfinished inputs would be redelivered after the kill.
            owner.kill()
            # Skip any earlier line that reports the pipeline as waiting.
            assert re.fullmatch(
                rf"\S+  -- {owner.id} was lost; running on w\d after \d+ ms --\n", trace.line_with("running on")
            )
            publish(source, ['{"celsius":60}', '{"event_type":"Heartbeat"}', "{}"])
            output = [line[14:] for line in trace.lines(5)]
            assert "celsius = 60" in output[0] and "celsius missing" in output[3]
            assert output[1:3] == [
                "unmatched: no stream reads event type Heartbeat",
                " " * 48 + 'in/1  {"event_type":"Heartbeat"}',
            ]
            summary = trace.end()
        source.close()
        assert re.fullmatch(r"6 inputs in \d+ s, 6 shown: 1 out, 3 filtered, 1 unmatched, 1 rejected", summary[0])
        assert summary[1:] == [
            "    2  line 2  celsius > 80 is false; celsius was 60 to 70",
            "    1          invalid JSON at byte 13; sent to dead/in",
            "    1          no stream reads event type Heartbeat",
            "    1  line 2  celsius > 80 is null",
            "a worker or coordinator stopped responding, so some inputs may be missing from this trace",
        ]


def test_trace_switches_to_another_coordinator():
    with Cluster(coordinators=3, workers=1, coordinator_flags=GRACE) as cluster:
        deploy(cluster, FILTER)
        source = Source(cluster.broker.port, [])
        wait_until(
            lambda: cluster.coordinators[0].api.get("pipelines/g/p").status == 200,
            30,
            "the first coordinator to list the pipeline",
        )
        with Tracing(cluster, "g", "--outcome", "filtered", "--once", "1") as trace:
            trace.line_with("Ctrl-C")
            cluster.coordinators[0].kill()
            trace.line_with("-- the coordinator is not responding; trying another coordinator --")
            trace.line_with("-- running on w1 --")
            publish(source, ['{"celsius":99,"ok":true}', '{"celsius":70}'])
            assert (
                "  filtered: celsius > 80 " in trace.lines(1)[0]
                and " 1 shown: " in trace.lines(1)[0]
                and trace.child.wait(30) == 0
            )
        source.close()


@pytest.mark.parametrize(
    "columns, colour, expected",
    [
        (80, {}, b"  \x1b[32mout: out/hot\x1b[0m" + b" " * 36 + b'in/1  {"celsius":>\r\n'),
        (40, {"NO_COLOR": "1"}, b"  out: out/hot\r\n"),
    ],
)
def test_trace_uses_color_and_truncates_columns_on_a_terminal(single, columns, colour, expected):
    deploy(single, FILTER)
    source = Source(single.broker.port, [])
    master, slave = pty.openpty()
    fcntl.ioctl(slave, termios.TIOCSWINSZ, struct.pack("HHHH", 24, columns, 0, 0))
    with subprocess.Popen(
        [binary(), "trace", "g", "--once", "2", "--for", "60", "--server", single.peer_urls[0]],
        stdout=slave,
        stderr=slave,
        env=colour,
    ):
        os.close(slave)
        read_until(master, b"for a summary")
        publish(source, ['{"celsius":99,"ok":true}', '{"celsius":70}'])
        seen = read_until(master, b"2 shown")
    assert expected in seen and b"  filtered: celsius > 80 is false (celsius = 70)" in seen, seen
    os.close(master)
    source.close()


def test_without_payloads_no_value_is_shown(single):
    deploy(single, FILTER)
    source = Source(single.broker.port, [])
    with urllib.request.urlopen(
        f"{single.peer_urls[0]}/api/v1/cluster/pipelines/g/p/trace?payload=0&outcome=filtered,skip&operator=2",
        timeout=60,
    ) as stream:

        def event(kind):
            next(line for line in stream if line == f"event: {kind}\n".encode())
            return json.loads(stream.readline()[len("data:") :])

        assert stream.headers["content-type"] == "text/event-stream" and event("running")["worker_id"] == "w1"
        publish(source, ['{"celsius":99,"ok":true}', '{"celsius":71.3}'])
        assert {**event("input"), "at": ""} == {
            "at": "",
            "topic": "in/1",
            "payload": None,
            "truncated": False,
            "outcome": "filtered",
            "operator": 2,
            "text": "celsius > 80 is false",
            "outputs": [],
            "reasons": [],
        }
        assert event("reasons")["reasons"] == [
            {"outcome": "filtered", "operator": 2, "text": "celsius > 80 is false", "count": 1}
        ]
    source.close()


def test_without_payloads_event_types_and_output_topics_are_hidden(single):
    deploy(single, FILTER)
    source = Source(single.broker.port, [])
    with urllib.request.urlopen(
        f"{single.peer_urls[0]}/api/v1/cluster/pipelines/g/p/trace?payload=0", timeout=60
    ) as stream:
        next(line for line in stream if line == b"event: running\n")
        publish(source, ['{"celsius":99,"ok":true}', '{"event_type":"Secret"}'])
        output = b""
        while output.count(b"no stream reads") < 2:  # The reason appears once for the input and once in the summary.
            output += next(stream)
    assert b'"outcome":"out"' in output and b"out/hot" not in output and b"Secret" not in output, output
    source.close()


def test_explanation_shows_when_a_window_closes(tmp_path):
    program = 'stream W = Reading.from(mq, topic: "in/+").window(1m).aggregate(n: count()).to(mq, topic: "out")\n'
    assert simulated(tmp_path, program, ["{}"]) == ["buffered: window until 00:01:00"]


def test_inputs_around_a_migration_or_an_update_are_traced():
    """The coordinator polls the worker four times per second, so it usually has not fetched the input when the pipeline
    stops."""
    with Cluster(coordinators=1, workers=2) as cluster:
        deploy(cluster, FILTER)
        source, sink = Source(cluster.broker.port, []), Sink(cluster.broker.port, ["out/#"])

        def send(number):
            publish(source, [json.dumps({"celsius": 90 + number, "ok": True, "seq": number})])
            sink.wait_distinct(number + 1)

        def move():
            assert (
                perun(cluster, "migrate", "g/p", "--to", "w2" if placement_of(cluster)[0] == "w1" else "w1").returncode
                == 0
            )

        def update():
            spec = {"name": "g", "pipelines": [{"name": "p", "source": FILTER.replace("80", "81")}]}
            assert cluster.api().put("pipeline-groups/g?wait=9", spec).json["status"] == "running"
            send(2)

        with Tracing(cluster, "g") as trace:
            trace.lines(1)
            for number, change in enumerate((move, update)):
                send(number)
                change()
                assert f'"celsius": 9{number}' in trace.line_with("celsius")
                trace.line_with(("-- moved from w", "-- restarted on ")[number])
            assert '"celsius": 92' in trace.line_with("celsius")
            summary = trace.end()
        source.close()
        sink.close()
        assert len(summary) == 1 and re.fullmatch(r"3 inputs in \d+ s, 3 shown: 3 out", summary[0]), summary


def test_input_counts_once_across_replicas_and_having_reports_it_as_filtered():
    program = (
        'stream A = Reading.from(mq, topic: "in/+").partition_by(dev)\n  .window(2).aggregate(n: count())\n'
        '  .having(n > 5).to(mq, topic: "out/a")\n'
    )
    with Cluster(coordinators=1, workers=1) as cluster:
        deploy(cluster, program, replicas=3, partition_key="dev")
        source = Source(cluster.broker.port, [])
        with Tracing(cluster, "g", "--operator", "3") as trace:
            trace.lines(3)
            publish(source, ['{"dev":1}', '{"dev":1}'])
            assert "  filtered: n > 5 is false (n = 2) " in trace.lines(1)[0]
            wait_processed(cluster.workers[0], 3 * 2)  # Each replica receives both inputs.

            def outcomes():
                ids = [cluster.api().get(f"pipelines/g/p%23{n}").json["pipeline_id"] for n in range(3)]
                return [
                    {
                        outcome: n
                        for outcome, n in cluster.workers[0].api.get(f"{each}/trace").json["outcomes"].items()
                        if n
                    }
                    for each in ids
                ]

            assert sorted(outcomes(), key=len) == [{}, {}, {"filtered": 1, "buffered": 1}]
        source.close()


def test_trace_warns_if_the_operator_filter_matches_nothing():
    with Cluster(coordinators=1, workers=1) as cluster:
        deploy(cluster, FILTER)
        with Tracing(cluster, "g", "p", "--operator", "99") as trace:
            trace.lines(1)
            summary = trace.end()
        assert (
            "no sampled input stopped or was buffered at line 99; check that an operator starts on that line" in summary
        ), summary


def test_trace_samples_a_busy_pipeline_and_exits_after_the_limit():
    with Cluster(coordinators=1, workers=1) as cluster:
        deploy(cluster, FILTER)
        source = Source(cluster.broker.port, ["in/0"])
        with Tracing(cluster, "g", "p", "--once", "25") as trace:
            trace.lines(1)
            # Publish until the trace exits. After the first 20 inputs, it shows one input every 50 ms.
            source.start(3000)
            out, _ = trace.child.communicate(timeout=60)
            source.stop()
            assert trace.child.returncode == 0 and len([line for line in out.splitlines() if "in/0" in line]) == 25
        wait_processed(cluster.workers[0], source.sent)
        # A new trace does not replay the inputs of an earlier trace.
        assert perun(cluster, "trace", "g/p", "--for", "0.1").stdout.count("in/0") == 0
        source.close()


def test_topic_filters_find_rare_devices_in_a_shared_feed_and_in_shards():
    count = 'stream S = SensorReading.from(mq, topic: "in/+").where(temperature > 0).partition_by(topic(1)).window(9)'
    with Cluster(coordinators=1, workers=1, broker_extra="max_queued_messages 9000\n") as cluster:
        cluster.add_mqtt_connector()
        cluster.deploy("g", {"p": count, "q": count})
        assert None not in placement_field(cluster, "feed_id").values()
        sharded = 'stream S = SensorReading.from(mq, topic: "in/+").where(temperature > 0)'
        cluster.deploy("h", {"p": {"source": sharded, "replicas": 2, "partition_key": "id"}})
        source = Source(cluster.broker.port, [f"in/{n}" for n in range(1000)])
        with Tracing(cluster, "g/p", "--topic", "in/rare") as rare, Tracing(
            cluster, "g/p", "--topic", "+/other"
        ) as other, Tracing(cluster, "g/p", "--topic", "in/#", "-o", "json") as wide, Tracing(
            cluster, "h", "--topic", "in/rare"
        ) as shards:
            rare.lines(1), other.lines(1), wide.events("running", 1), shards.lines(2)
            for n, topic in enumerate(["in/rare", "in/other", "in/rare", "in/rare"]):
                source.publish(500).wait_acked()
                source.client.publish(topic, json.dumps({"id": n, "temperature": -n}), qos=1).wait_for_publish(10)
            for trace, topic, inputs in (rare, "in/rare", 3), (other, "in/other", 1), (shards, "in/rare", 3):
                assert all(topic in trace.line_with(" in/") for _ in range(inputs))
                summary = next(line for line in trace.end() if " shown: " in line)
                noun = "input" if inputs == 1 else "inputs"
                assert re.fullmatch(rf"{inputs} {noun} in \d+ s, {inputs} shown: {inputs} filtered", summary)
            counted = 0  # A busy filter is sampled, but its inputs are counted exactly.
            while counted < 2004:
                counted += wide.events("reasons", 1)[0]["inputs"]
            assert counted == 2004
        source.close()
        path = f"{placement_field(cluster, 'pipeline_id')['q']}/trace?topic="
        wait_until(
            lambda: [cluster.workers[0].api.get(f"{path}{n}").status for n in range(17)] == [200] * 16 + [503],
            30,
            "the limit of topic filters",
        )


def test_large_state_is_not_copied_for_tracing():
    program = 'stream All = Reading.from(mq, topic: "in/+").window(100000).to(mq, topic: "out/all")\n'
    with Cluster(coordinators=1, workers=1) as cluster:
        deploy(cluster, program)
        source = Source(cluster.broker.port, [])
        for _ in range(12):
            source.client.publish("in/1", json.dumps({"text": "x" * 100000}), qos=1).wait_for_publish(10)
        metric_line = 'perun_pipeline_events_in_total{group="g",pipeline="p"} 12\n'
        wait_until(
            lambda: metric_line in cluster.workers[0].api.get("/metrics").body.decode(),
            30,
            "all inputs to be processed",
        )
        with Tracing(cluster, "g", "p") as trace:
            trace.lines(1)
            publish(source, ["{}"])
            assert (
                "unknown: the pipeline's state is too large for live tracing; use `perun simulate` instead"
                in trace.lines(1)[0]
            )
        source.close()


def test_trace_reports_invalid_arguments_and_idle_pipelines(single):
    deploy(single, FILTER)
    for argv, code, output in [
        (["nothing"], 1, "'nothing'"),
        (["g", "q"], 1, "pipeline 'q' not found in group 'g'; available pipelines: p"),
        ([], 2, "expected GROUP or GROUP/PIPELINE"),
        (["g", "p", "--outcome", "filtered,gone"], 2, "invalid --outcome; valid values are out, filtered, skip"),
        (["g", "--topic", "in/a#"], 2, "invalid --topic; use a topic filter"),
        (["g", "p", "x"], 2, "expected GROUP or GROUP/PIPELINE"),
    ]:
        result = perun(single, "trace", *argv)
        assert result.returncode == code and output in result.stderr, result
    for path, status, code in [
        ("p/trace?outcome=passed", 400, "invalid_parameter"),
        ("p/trace?for=x", 400, "invalid_parameter"),
        ("p/trace?topic=in/%23/a", 400, "invalid_parameter"),
        ("p/trace?topic=in/+", 400, "invalid_parameter"),  # The unencoded + is a space.
        ("q/trace", 404, "pipeline_not_found"),
    ]:
        response = single.api().get(f"pipelines/g/{path}")
        assert (response.status, response.json["code"]) == (status, code)
    started = time.monotonic()
    result = perun(single, "trace", "g", "--for", "0.5")
    assert result.returncode == 0 and time.monotonic() - started >= 0.5 and "0 inputs in " in result.stdout
    with Tracing(single, "g") as trace:
        trace.lines(1)
        assert trace.end()[1].startswith("no inputs were received; ")
    single.broker.stop()
    wait_until(lambda: placement_of(single)[1] == "Deploying", 30, "the pipeline to lose its broker connection")
    with Tracing(single, "g") as trace:
        assert re.fullmatch(r"\S+  -- not running: .*broker.* --", trace.lines(1)[0])
        assert re.fullmatch(r"0 inputs in \d+ s, 0 shown", "\n".join(trace.end()))


def test_trace_follows_a_rescale_and_exits_when_the_group_is_deleted(tmp_path):
    program = 'stream A = Reading.from(mq, topic: "in/+").partition_by(dev).window(2).aggregate(n: count()).to(mq, topic: "out/a")\n'
    with Cluster(coordinators=1, workers=1, key="secret") as cluster:
        deploy(cluster, program, replicas=2, partition_key="dev")
        source = Source(cluster.broker.port, [])
        with Tracing(cluster, "g/p", "--api-key", "secret") as trace:
            assert sorted(line.split()[0] for line in trace.lines(2)) == ["g/p#0", "g/p#1"]
            publish(source, [json.dumps({"dev": n}) for n in range(6)])
            output = trace.lines(6)  # Each input appears once, from the replica that owns its key.
            assert sorted(re.search(r'"dev": (\d)', line)[1] for line in output) == list("012345") and all(
                "  buffered: window is waiting for more events " in line for line in output
            )
            event = tmp_path / "event.evt"
            event.write_text('>in/1 {"dev":1}\n')
            whys = sorted(
                perun(cluster, "simulate", f"g/p#{replica}", str(event), "--api-key", "secret").stderr
                for replica in (0, 1)
            )
            assert whys == ["event 1: out: out/a\n", "event 1: unmatched: handled by another replica\n"], whys
            response = cluster.api().put(
                "pipeline-groups/g?wait=9&allow_duplicates=true", {"pipelines": [{"name": "p", "source": program}]}
            )
            assert response.json["status"] == "running"
            trace.line_with("g/p is running, version")
            assert cluster.api().request("DELETE", "pipeline-groups/g").status in (200, 202, 204)
            out, errors = trace.child.communicate(timeout=30)
            assert trace.child.returncode == 1 and "'g'" in errors and "inputs in" in out
        with Tracing(cluster, "g", "--api-key", "wrong") as trace:
            assert trace.child.wait(30) == 1 and "Invalid API key" in trace.child.stderr.read()
        source.close()


def test_inputs_in_a_sequence_or_join_are_shown_as_buffered():
    program = (
        'stream F = M.from(mq, topic: "in/+")\nstream T = F where k == "a" as a -> F where k == "b" as b .emit(x: a.x).to(mq, topic: "out/t")\n'
        'stream J = join(F, T).on(F.k == T.x).window(5m).emit(k: F.k).to(mq, topic: "out/j")\n'
    )
    with Cluster(coordinators=1, workers=1) as cluster:
        deploy(cluster, program)
        source = Source(cluster.broker.port, [])
        with Tracing(cluster, "g") as trace:
            trace.lines(1)
            publish(source, ['{"k":"a","x":1}', '{"k":"b"}', '{"k":"c"}'])
            first, _, second, third, _ = trace.lines(5)
            assert (
                "buffered: T: sequence is waiting for more events; J: join is waiting for more events" in first
                and "out: out/t" in second
            )
            assert (
                "buffered: T: the event does not start or advance the sequence; J: join is waiting for more events"
                in third
            )
        source.close()


def test_trace_of_a_large_group_names_the_traced_range(single):
    deploy_filters(single, 49)
    names = [p["pipeline_name"] for p in single.api().get("pipeline-groups/filters").json["placements"]]
    more = "only pipelines 1 to 48 of 49 are traced; use `--offset 48` for the next pipelines, or `perun trace filters/PIPELINE` for a specific one"
    for offset, output in (
        (0, more),
        (1, "only pipelines 2 to 49 of 49 are traced"),
        (48, "only pipelines 49 to 49 of 49 are traced"),
    ):
        with Tracing(single, "filters", "--offset", str(offset)) as trace:
            first, *others = trace.lines(1 + len(names[offset:][:48]))
            assert first == output and sorted(line.split()[0] for line in others) == sorted(
                f"filters/{name}" for name in names[offset:][:48]
            )
            assert trace.end()[-1] == output
    assert (
        "--offset skips all pipelines; it must be less than 49"
        in perun(single, "trace", "filters", "--offset", "49").stderr
    )
    assert perun(single, "trace", "filters/q").stderr.endswith(f"{names[19]} and 29 more (see 'perun get pipelines')\n")


def test_traces_on_one_thread_share_a_cpu_budget():
    """The cost estimate assumes that explaining a false condition evaluates it at least twice."""
    program = (
        "fn long(n):\n    var s = 0\n    for i in 0..100:\n        for k in 0..n:\n            s := s + k\n    s\n"
        'stream A = Reading.from(mq, topic: "in/+").where(long(n) < 0).to(mq, topic: "out")\n'
    )
    pipelines, inputs = 16, 10
    with Cluster(coordinators=1, workers=1) as cluster:
        cluster.add_mqtt_connector()
        group = {"name": "g", "pipelines": [{"name": f"p{n}", "source": program} for n in range(pipelines)]}
        ids = [p["pipeline_id"] for p in cluster.api().post("pipeline-groups?wait=9", group).json["placements"]]
        source, worker = Source(cluster.broker.port, []), cluster.workers[0]

        def traces():
            return [worker.api.get(f"{each}/trace").json for each in ids]

        def cpu_seconds():
            # This is the clock id that clock_getcpuclockid(3) returns on Linux.
            return time.clock_gettime(~worker.process.pid << 3 | 2)

        with Tracing(cluster, "g") as trace:
            trace.lines(pipelines)
            traces()  # Poll every trace once, so that each one accounts for the others in its budget.
            started, used = time.monotonic(), cpu_seconds()
            publish(source, ['{"n":300}'] * inputs)
            wait_until(
                lambda: all(each["outcomes"]["filtered"] == inputs and each["count"] > 0 for each in traces()),
                60,
                "all inputs to be processed and explained",
            )
            passed, used, explained = (
                time.monotonic() - started,
                cpu_seconds() - used,
                [each["count"] for each in traces()],
            )
        source.close()
    cost = 2 * used / (pipelines * inputs + 2 * sum(explained))
    # The budget allows a burst of one second.
    assert min(explained) > 0 and (sum(explained) - pipelines) * cost <= 0.03 * (passed + 1), (explained, cost, passed)


@pytest.mark.parametrize(
    "rest, payload, cause",
    [
        ('to(mq, topic: "out/${dev.id}")', {}, "a value in the output topic is missing or null: dev.id"),
        ('to(mq, topic: "out/${dev}")', {"dev": [1]}, "a value in the output topic is an array or a map: dev"),
        ('to(mq, topic: "out/${dev}/${dev}")', {"dev": "x" * 40000}, "output topic is invalid or too long"),
        ('emit(a: dev, b: dev).to(mq, topic: "out")', {"dev": "x" * 600000}, "output is too large"),
        ('where(deep(n) < 0).to(mq, topic: "out")', {"n": 99}, "function calls are nested too deeply; A: deep(n) < 0 "),
        ('where(wide(n) < 0).to(mq, topic: "out")', {"n": 25}, "evaluation exceeded the step limit; A: "),
    ],
    ids=["null", "array", "topic", "size", "calls", "steps"],
)
def test_failed_input_is_explained(tmp_path, rest, payload, cause):
    functions = (
        "fn deep(n): if n > 0 then deep(n - 1) + 1 else 0\nfn wide(n): if n > 0 then wide(n - 1) + wide(n - 1) else 1\n"
    )
    (output,) = simulated(
        tmp_path, f'{functions}stream A = Reading.from(mq, topic: "in/+").{rest}\n', [json.dumps(payload)]
    )
    assert output.startswith(f"failed: A: {cause}"), output


def test_viewer_sees_failure_causes_but_cannot_access_the_worker(tmp_path):
    (tmp_path / "keys").write_text('{"keys":[{"key":"secret","role":"admin"},{"key":"look","role":"viewer"}]}')
    with Cluster(
        coordinators=1, workers=1, key="secret", coordinator_flags=["--api-keys", str(tmp_path / "keys")]
    ) as cluster:
        deploy(cluster, FILTER.replace("out/hot", "out/${dev}"))
        source = Source(cluster.broker.port, [])
        cause = "Hot: a value in the output topic is missing or null: dev"
        with Tracing(cluster, "g", "--api-key", "look", "--once", "1") as trace:
            trace.lines(1)
            publish(source, ['{"celsius":99,"ok":true}'])
            shown, topic, _, summed = trace.lines(4)
            assert (shown[14:], topic.strip(), summed) == (f"failed: {cause}", "in/1", f"    1          {cause}")
        source.close()
        placement = Api(cluster.peer_urls[0], "look").get("pipelines/g/p")
        assert b"secret" not in placement.body + Api(cluster.peer_urls[0], "look").get("workers").body
        for route in ("logs", "trace"):
            assert (
                Api(cluster.workers[0].url, "look")
                .get(f"/api/v1/pipelines/{placement.json['pipeline_id']}/{route}")
                .status
                == 401
            )


def test_simulate_uses_the_pipeline_name_in_diagnostics(single):
    deploy(single, FILTER + "stream Lost = Nothing.where(x > 1)\n")
    output = perun(single, "simulate", "g/p", "-", stdin="").stderr
    assert output.startswith("g/p:4:15: warning W031"), output


def test_stream_limit_error_is_explained(single):
    deploy(single, FILTER)
    others = [
        urllib.request.urlopen(f"{single.peer_urls[0]}/api/v1/cluster/events/stream", timeout=60) for _ in range(64)
    ]
    for argv in (["trace", "g"], ["events", "--follow"]):
        result = perun(single, *argv)
        assert (
            result.returncode == 1 and "64 with key 'anonymous', 0 with other keys). Close a trace" in result.stderr
        ), result
    for other in others:
        other.close()
