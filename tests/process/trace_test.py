"""perun trace: what it says of live inputs is what `perun simulate --why` says of the same ones, wherever the pipeline runs meanwhile."""
import json
import re
import signal
import subprocess
import time

import pytest

from tests.harness.cluster import Cluster, binary
from tests.harness.load import Sink, Source
from tests.harness.process import wait_until
from tests.process.cli_test import perun
from tests.process.state_test import deploy, place

PROGRAM = """stream Hot = Reading.from(mq, topic: "in/+")
    .where(celsius > 80 and ok)
    .to(mq, topic: "out/hot")
stream Sums = Reading.from(mq, topic: "in/+").window(3).aggregate(sum: sum(celsius)).to(mq, topic: "out/sums")
stream Jumps = Reading.from(mq, topic: "in/+").where(prev(celsius) == null or celsius > prev(celsius)).to(mq, topic: "out/jumps")
"""
FILTER = PROGRAM.split("stream Sums")[0]
INPUTS = ['{"celsius":81,"ok":true}', '{"celsius":72}', "no JSON", '{"event_type":"Other"}', '{"celsius":95,"ok":false}', '{"celsius":82,"ok":true}', '["list"]', "{}"]
FATE = re.compile(r"event \d+: (\w+)(?: (\w+))?(?:: (.*))?")


class Tracing:
    """`with Tracing(cluster, "g", "p") as trace:`; the pipeline is traced when it begins."""

    def __init__(self, cluster, *argv):
        self.child = subprocess.Popen([binary(), "trace", *argv, "--server", ",".join(cluster.peer_urls)], stdout=subprocess.PIPE, stderr=subprocess.PIPE,
                                      text=True, bufsize=1)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.child.kill()
        self.child.communicate()

    def lines(self, count):
        return [self.child.stdout.readline().rstrip("\n") for _ in range(count)]

    def line_with(self, *parts):
        line = ""
        while not any(part in line for part in parts):
            line = self.child.stdout.readline()
            assert line, "it has ended"
        return line

    def end(self):
        """What it still says after Ctrl-C."""
        self.child.send_signal(2)
        out, errors = self.child.communicate(timeout=30)
        assert self.child.returncode == 0, errors
        return out.splitlines()


def publish(source, payloads):
    """One after the other: more than 20 at once are not all explained."""
    for payload in payloads:
        source.client.publish("in/1", payload, qos=1).wait_for_publish(10)


def simulated(folder, program, payloads):
    """(fate, why, reasons) of each input."""
    (folder / "p.vpl").write_text('connector mq = mqtt(host: "127.0.0.1")\n' + program)
    (folder / "events").write_text("".join(f">in/1 {payload}\n" for payload in payloads))
    done = subprocess.run([binary(), "simulate", "--why", "--end", "drop", "-p", folder / "p.vpl", "-e", folder / "events"], capture_output=True, text=True, check=True)
    return [FATE.match(line).groups(default="") for line in done.stderr.splitlines() if FATE.match(line)]


@pytest.mark.parametrize("program", [FILTER, PROGRAM], ids=["filter", "memory"])
def test_live_inputs_end_as_simulated_ones_do(tmp_path, program):
    with Cluster(coordinators=1, workers=1) as cluster:
        deploy(cluster, program)
        source = Source(cluster.broker.port, [])
        with Tracing(cluster, "g", "p", "-o", "json") as trace:
            assert "g/p runs on w1" in trace.child.stderr.readline()
            publish(source, INPUTS)
            said = [json.loads(line) for line in trace.lines(len(INPUTS))]
            trace.end()
        source.close()
        assert [(s["pipeline"], s["worker_id"], s["input"]["topic"], s["input"]["payload"]) for s in said] == [("p", "w1", "in/1", i) for i in INPUTS]
        wanted = simulated(tmp_path, program, INPUTS)
        seen = [(s["input"]["fate"], s["input"]["why"] or "", "; ".join(f"{r['stream']}: {r['text']}" for r in s["input"]["reasons"])) for s in said]
        assert [(fate, "", why) if fate == "unrouted" else (fate, why, reasons) for fate, why, reasons in seen] == wanted
        assert said[0]["input"]["outputs"] == (["out/hot"] if program == FILTER else ["out/hot", "out/jumps"])
        assert "celsius > 80 is false (celsius = 72)" in said[1]["input"]["reasons"][0]["text"]
        assert [(s["input"]["reasons"][0].get("field"), s["input"]["reasons"][0].get("value")) for s in (said[1], said[4], said[7])] == [
            ("celsius", 72), (None, None), (None, None)]     # `ok` is no number, and the last one has no field


def test_it_goes_on_where_the_pipeline_does_and_sums_up():
    with Cluster(coordinators=1, workers=2) as cluster:
        deploy(cluster, FILTER)
        source = Source(cluster.broker.port, [])
        owner = cluster.worker(place(cluster)[0])
        with Tracing(cluster, "g") as trace:
            assert trace.lines(1) == [f"-- g/p runs on {owner.id}; Ctrl-C sums up --"]
            publish(source, ['{"celsius":70}', '{"celsius":99,"ok":true,"note":"\u009b31m"}'])
            first, second = trace.lines(2)
            assert re.match(r"\d\d:\d\d:\d\d\.\d{3}  filtered: Hot: celsius > 80 is false \(celsius = 70\) +in/1  \{\"celsius\":70\}$", first)
            assert re.match(r"\S+  passed: out/hot +in/1  ", second) and "\u009b" not in second
            owner.kill()
            trace.line_with("runs on")                       # before, perhaps, that it does not run
            publish(source, ['{"celsius":60}', '{"event_type":"Other"}', '{}'])
            assert "celsius = 60" in trace.lines(1)[0] and "  unrouted: no stream takes its type from this topic " in trace.lines(1)[0]
            assert "celsius missing" in trace.lines(1)[0]
            ended = trace.end()
        source.close()
        assert ended[0].endswith("5 shown: 1 passed or held, 4 filtered, 0 rejected, 0 failed") and ended[0].startswith("5 inputs in ")
        assert ended[1:] == ["      3  line 2  Hot: celsius > 80 is false; celsius was 60 to 70, or no number",
                             "      1  unrouted: no stream takes its type from this topic",
                             "its former worker did not answer: what came there last may be missing here"]


def test_what_comes_just_before_a_move_or_around_an_update_is_shown_and_counted():
    """The command stands still meanwhile, so it cannot have asked in between."""
    with Cluster(coordinators=1, workers=2) as cluster:
        deploy(cluster, FILTER)
        source, sink = Source(cluster.broker.port, []), Sink(cluster.broker.port, ["out/#"])

        def send(number):
            publish(source, [json.dumps({"celsius": 90 + number, "ok": True, "seq": number})])
            sink.wait_distinct(number + 1)

        def move():
            assert perun(cluster, "migrate", "g", "p", "--to", "w2" if place(cluster)[0] == "w1" else "w1").returncode == 0

        def update():
            spec = {"name": "g", "pipelines": [{"name": "p", "source": FILTER.replace("80", "81")}]}
            assert cluster.api().put("pipeline-groups/g?wait=9", spec).json["status"] == "running"
            send(2)
        with Tracing(cluster, "g") as trace, Tracing(cluster, "g"):          # the second one keeps the workers tracing, however long it takes
            trace.lines(1)
            for number, change in enumerate((move, update)):
                trace.child.send_signal(signal.SIGSTOP)
                send(number)
                change()
                trace.child.send_signal(signal.SIGCONT)
                assert f'"celsius": 9{number}' in trace.line_with("celsius")
                trace.line_with("runs on", "was started anew")
            assert '"celsius": 92' in trace.line_with("celsius")
            ended = trace.end()
        source.close()
        sink.close()
        assert len(ended) == 1 and re.fullmatch(r"3 inputs in \d+ s, 3 shown: 3 passed or held, 0 filtered, 0 rejected, 0 failed", ended[0]), ended


def test_an_input_counts_once_among_replicas_and_a_result_that_is_stopped_is_not_held():
    program = ('stream A = Reading.from(mq, topic: "in/+").partition_by(dev)\n  .window(2).aggregate(n: count())\n'
               '  .having(n > 5).to(mq, topic: "out/a")\n')
    with Cluster(coordinators=1, workers=1) as cluster:
        deploy(cluster, program, replicas=3, partition_key="dev")
        source = Source(cluster.broker.port, [])
        with Tracing(cluster, "g", "--operator", "3") as trace:
            trace.lines(3)
            publish(source, ['{"dev":1}', '{"dev":1}'])
            assert "  filtered: A: n > 5 is false (n = 2) " in trace.lines(1)[0]

            def counts():
                return sorted(cluster.api().get(f"pipelines/g/p%23{n}/trace").json["events_in"] for n in range(3))
            taken = re.compile(r'^perun_pipeline_events_in_total\{.*\} 2$', re.M)
            wait_until(lambda: len(taken.findall(cluster.workers[0].api.get("/metrics").body.decode())) == 3 and counts() == [0, 0, 2], 30,
                       "each replica to get both, and one to count them")
        source.close()


def test_it_takes_little_of_a_busy_pipeline_and_ends_by_itself():
    with Cluster(coordinators=1, workers=1) as cluster:
        deploy(cluster, FILTER)
        source = Source(cluster.broker.port, ["in/0"])
        with Tracing(cluster, "g", "p", "--count", "25") as trace:
            trace.lines(1)
            source.start(3000)                               # until it has ended: one input in 50 ms is shown when the first 20 were
            out, _ = trace.child.communicate(timeout=60)
            source.stop()
            assert trace.child.returncode == 0 and len([line for line in out.splitlines() if "in/0" in line]) == 25
        assert perun(cluster, "trace", "g", "p", "--for", "0.1").stdout.count("in/0") == 0           # what somebody else has seen
        source.close()


def test_what_remembers_too_much_is_not_copied_for_it():
    program = 'stream All = Reading.from(mq, topic: "in/+").window(100000).to(mq, topic: "out/all")\n'
    with Cluster(coordinators=1, workers=1) as cluster:
        deploy(cluster, program)
        source = Source(cluster.broker.port, [])
        for _ in range(12):
            source.client.publish("in/1", json.dumps({"text": "x" * 100000}), qos=1).wait_for_publish(10)
        taken = 'perun_pipeline_events_in_total{group="g",pipeline="p"} 12\n'
        wait_until(lambda: taken in cluster.workers[0].api.get("/metrics").body.decode(), 30, "all inputs to be taken")
        with Tracing(cluster, "g", "p") as trace:
            trace.lines(1)
            publish(source, ["{}"])
            assert "unknown: the pipeline remembers too much to be looked into while it runs; `perun why` can" in trace.lines(1)[0]
        source.close()


def test_what_cannot_be_traced_is_said(single):
    deploy(single, FILTER)
    for argv, code, said in [(["nothing"], 1, "'nothing'"), (["g", "q"], 1, "there is no pipeline 'q' in 'g', but p"), ([], 2, "name a group"),
                             (["g", "p", "--fate", "passed,gone"], 2, "--fate takes passed, held, filtered"), (["g", "p", "x"], 2, "name a group")]:
        done = perun(single, "trace", *argv)
        assert done.returncode == code and said in done.stderr, done
    answer = single.api().get("pipelines/g/p/trace?epoch=x")
    assert answer.status == 400 and answer.json["code"] == "invalid_parameter"
    began = time.monotonic()
    done = perun(single, "trace", "g", "--for", "0.5")
    assert done.returncode == 0 and time.monotonic() - began >= 0.5 and "\n0 inputs in " in done.stdout and "\nnothing came: " in done.stdout
    single.broker.stop()
    wait_until(lambda: place(single)[1] == "Deploying", 30, "the pipeline to miss its broker")
    done = perun(single, "trace", "g", "--for", "0.5")
    assert done.stdout.startswith("-- g/p Pipeline 'p' does not run now (502 routing_failed); 'perun get pipelines' says why --\n0 inputs in "), done
    assert "nothing came" not in done.stdout


def test_it_ends_when_the_group_is_gone_and_follows_other_replicas(tmp_path):
    program = 'stream A = Reading.from(mq, topic: "in/+").partition_by(dev).window(2).aggregate(n: count()).to(mq, topic: "out/a")\n'
    with Cluster(coordinators=1, workers=1, key="secret") as cluster:
        deploy(cluster, program, replicas=2, partition_key="dev")
        source = Source(cluster.broker.port, [])
        with Tracing(cluster, "g/p", "--api-key", "secret") as trace:
            assert sorted(line.split()[1] for line in trace.lines(2)) == ["g/p#0", "g/p#1"]
            publish(source, [json.dumps({"dev": n}) for n in range(6)])
            said = trace.lines(6)                            # each once, from the replica that has it
            assert sorted(re.search(r'"dev": (\d)', line)[1] for line in said) == list("012345") and all("  held: A: goes into `window`" in line for line in said)
            event = tmp_path / "event.evt"
            event.write_text('>in/1 {"dev":1}\n')
            whys = sorted(perun(cluster, "why", "g", f"p#{replica}", str(event), "--api-key", "secret").stderr for replica in (0, 1))
            assert whys == ["event 1: filtered: another replica takes it\n", "event 1: passed\n"], whys
            answer = cluster.api().put("pipeline-groups/g?wait=9", {"name": "g", "pipelines": [{"name": "p", "source": program}]})
            assert answer.json["status"] == "running"
            trace.line_with("g/p runs on")
            assert cluster.api().request("DELETE", "pipeline-groups/g").status in (200, 202, 204)
            out, errors = trace.child.communicate(timeout=30)
            assert trace.child.returncode == 1 and "'g'" in errors and "inputs in" in out
        with Tracing(cluster, "g", "--api-key", "wrong") as trace:
            assert trace.child.wait(30) == 1 and "Invalid API key" in trace.child.stderr.read()
        source.close()


def test_what_begins_a_sequence_or_waits_in_a_join_is_held():
    program = ('stream F = M.from(mq, topic: "in/+")\nstream T = F where k == "a" as a -> F where k == "b" as b .emit(x: a.x).to(mq, topic: "out/t")\n'
               'stream J = join(F, T).on(F.k == T.x).window(5m).emit(k: F.k).to(mq, topic: "out/j")\n')
    with Cluster(coordinators=1, workers=1) as cluster:
        deploy(cluster, program)
        source = Source(cluster.broker.port, [])
        with Tracing(cluster, "g") as trace:
            trace.lines(1)
            publish(source, ['{"k":"a","x":1}', '{"k":"b"}', '{"k":"c"}'])
            first, second, third = trace.lines(3)
            assert "held: T: goes into `sequence`; J: goes into `join`" in first and "passed: out/t" in second
            assert "held: T: no step of the sequence waits for it; J: goes into `join`" in third
        source.close()
