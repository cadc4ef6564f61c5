"""Tests `perun tail`, `perun state`, traced deliveries, and the testing and sampling of connectors."""
import base64
import contextlib
import http.server
import itertools
import json
import queue
import re
import subprocess
import threading

import pytest

from tests.harness.broker import Broker
from tests.harness.cli import perun
from tests.harness.cluster import Cluster, binary
from tests.harness.load import new_client
from tests.harness.process import TIMEOUT_S_MIN, free_port, wait_until

SOURCE = 'stream In = E.from(mq, topic: "in")\n'


@pytest.fixture(scope="module")
def cluster():
    with Cluster(coordinators=1, workers=3, key="admin-key", env={"PERUN_SECRET_X": "hidden"}) as running:
        running.add_mqtt_connector()
        running.publisher = new_client("publisher")
        running.publisher.connect(running.broker.host, running.broker.port)
        running.publisher.loop_start()
        yield running
        running.publisher.disconnect()


@pytest.fixture(autouse=True)
def delete_group(cluster):
    yield
    cluster.api().discard_group("g")


def deploy(cluster, source, **fields):
    response = cluster.api().put("pipeline-groups/g?wait=9", {"pipelines": [{"name": "p", "source": source, **fields}]})
    assert response.json.get("status") == "running", response


def publish(cluster, events, topic="in"):
    for at in range(0, len(events), 1000):
        cluster.publisher.publish(topic, json.dumps(events[at : at + 1000]), qos=1).wait_for_publish()


def run(cluster, *argv):
    return perun(cluster, *argv, "--api-key", cluster.key)


def state(cluster, *argv):
    done = run(cluster, "state", "g", "--limit", "0", "--output", "json", *argv)
    assert done.returncode == 0, done.stderr
    return [json.loads(line) for line in done.stdout.splitlines()]


@contextlib.contextmanager
def following(cluster, *argv):
    """Runs a command, and yields a function that returns its next lines up to the first that contains a string."""
    argv = [binary(), *argv, "--server", cluster.peer_urls[0], "--api-key", cluster.key]
    lines = queue.Queue()

    def read_until(part):
        read = [lines.get(timeout=TIMEOUT_S_MIN)]
        while part not in read[-1]:
            read.append(lines.get(timeout=TIMEOUT_S_MIN))
        return read

    with subprocess.Popen(argv, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as child:
        reader = threading.Thread(target=lambda: [lines.put(line) for line in child.stdout])
        reader.start()
        try:
            yield read_until
        finally:
            child.kill()
            reader.join()


def test_state_shows_each_kind_of_operator(cluster):
    deploy(
        cluster,
        SOURCE
        + """stream Other = F.from(mq, topic: "other")
stream Count = In.partition_by(k).window(9).aggregate(total: sum(v), middle: median(v), seen: collect(v))
stream Slide = In.partition_by(k).window(2h, sliding: 1h).aggregate(twice: 2 * sum(v))
stream Group = In.partition_by().window(9).partition_by(k).aggregate(k, n: count())
stream Raw = In.partition_by([k, "x"]).window(9)
stream Looked = Other.lookup(In, k).emit(v: In.v)
stream Seq = In as a -> Other as b .partition_by(k).within(1h).emit(v: a.v)
stream Joined = join(In, Other).on(In.k == Other.k).window(1h).emit(v: In.v)
stream Prev = In.partition_by(k).where(v > prev(v, 2))
stream Quiet = In.partition_by(k).debounce(1h)
stream Later = In.partition_by(k).delay(1h)
stream Fleet = In.partition_by(k).window(latest_by: v % 4, keep: 1d).aggregate(total: sum(v))
stream SoFar = In.partition_by(k).window(36500d, early: 3650d).aggregate(up: increase(v))
stream Once = In.partition_by(k).distinct(k)
stream First = In.partition_by(k).limit(2)
stream Change = In.partition_by(k).changed(v)
""",
    )
    events = [{"k": "a", "v": v} for v in (1, 5, 3)]
    publish(cluster, [*events, {"k": "b", "v": 7}])
    wait_until(lambda: state(cluster, "--key", "b"))
    rows = {}
    for entry in state(cluster, "--key", "a"):
        rows.setdefault(entry["stream"], []).extend(entry["rows"])
    values = {stream: [row.get("values", row) for row in found] for stream, found in rows.items()}
    assert [row["matched"] for row in values.pop("Seq")] == [[{"step": 1, "name": "a", "values": e}] for e in events]
    assert values == {
        "Count": [{"_partition": "a", "total": 9, "middle": 3, "seen": [1, 5, 3]}],
        "Slide": [{"_partition": "a", "twice": 18}],
        "Group": [{"k": "a", "n": 3}],
        "Raw": events,
        "Looked": events[-1:],
        "Joined": events[-1:],
        "Prev": [{"previous": [3, 5]}],
        "Quiet": events[-1:],
        "Later": events,
        "Fleet": [{"_partition": "a", "total": 8}, {"id": 1}, {"id": 3}],
        "SoFar": [{"_partition": "a", "up": 7}],
        "Once": [{"value": "a"}],
        "First": [{"forwarded": 2}],
        "Change": [{"value": 3}],
    }
    assert re.search(r'\nSlide +window +4 +b +\S+Z +\{.*"twice":14.*\} start=', run(cluster, "state", "g").stdout)
    for command in ("state", "tail"):
        done = run(cluster, command, "g", "--stream", "Cont")
        assert done.returncode == 1 and "has no stream 'Cont'; its streams are In, Other, Count" in done.stderr


def test_state_shows_all_open_event_time_windows(cluster):
    source = 'E.from(mq, topic: "in", time: t, time_unit: "s", allowed_lateness: 1h, idle: null)'
    deploy(cluster, f"stream W = {source}.window(1m).aggregate(n: count())")
    publish(cluster, [{"t": 1700000040 + t} for t in (0, 1, 300, 2, 301, 61)])
    wait_until(lambda: state(cluster))
    rows = state(cluster)[0]["rows"]
    assert [(row["start"][11:16], row["values"]["n"]) for row in rows] == [("22:14", 3), ("22:15", 1), ("22:19", 2)]


def test_state_pages_through_replicas_and_tail_accounts_for_every_output(cluster):
    keys = 10000
    source = 'stream W = E.from(mq, topic: "in").partition_by(k).window(2).aggregate(s: sum(v)).to(mq, topic: "out")'
    deploy(cluster, source, replicas=2, partition_key="k")
    events = [{"k": f"d{k}", "v": k} for k in range(keys)]
    publish(cluster, events)
    wait_until(lambda: cluster.api().get("pipelines/g/p/state?limit=1").json["operators"][0]["keys"] == keys)
    listed = sorted((entry["rows"][0]["values"]["s"], entry["key"]) for entry in state(cluster))
    assert listed == [(k, f"d{k}") for k in range(keys)]
    assert [entry["key"] for entry in state(cluster, "--key", "d9999")] == ["d9999"]
    assert cluster.api().get("pipelines/g/p/state?cursor=0-99999-5").status == 409

    with following(cluster, "tail", "g", "--rate", "10", "--output", "json") as read_all:
        with following(cluster, "tail", "g", "--rate", "1", "--key", "d9999") as read_one:
            for read in (read_all, read_one) * 2:
                read("running on")
            publish(cluster, events)
            assert re.fullmatch(r'\S+  W\[d9999\] -> mq out  \{.*"s":19998.*\}\n', read_one("")[0])
        outputs, skipped = [], 0
        while len(outputs) + skipped < keys:
            line = read_all("")[0]
            if line.startswith("{"):
                outputs.append(json.loads(line))
            else:
                skipped += int(re.search(r"(\d+) outputs are not shown", line)[1])
    assert len(outputs) + skipped == keys and {output["replica"] for output in outputs} == {0, 1}
    assert all(output["fields"]["s"] == 2 * int(output["key"][1:]) for output in outputs)


@pytest.mark.parametrize(
    "operators", ["", ".partition_by(k).window(1).aggregate(k, n: last(n))"], ids=["direct", "feed"]
)
def test_recent_outputs_meet_live_outputs_without_a_gap_or_a_duplicate(cluster, operators):
    deploy(cluster, SOURCE + f'stream Out = In{operators}.to(mq, topic: "out")')
    numbers, is_done = itertools.count(), threading.Event()

    def publish_steadily():
        while not is_done.wait(0.002):
            publish(cluster, [{"k": "a", "n": next(numbers)}])

    publish(cluster, [{"k": "a", "n": next(numbers)} for _ in range(150)])
    with following(cluster, "tail", "g", "--recent", "--output", "json") as tail:
        tail('"n":149')
    with following(cluster, "tail", "g", "--recent", "--output", "json") as tail:
        shown = [json.loads(line) for line in tail('"n":149') if line.startswith("{")]
        assert [output["fields"]["n"] for output in shown] == list(range(50, 150))
    publisher = threading.Thread(target=publish_steadily)
    publisher.start()
    try:
        for _ in range(5):
            done = run(cluster, "tail", "g", "--recent", "--once", "150", "--rate", "10000", "--output", "json")
            seen = [json.loads(line)["fields"]["n"] for line in done.stdout.splitlines()]
            assert seen == list(range(seen[0], seen[0] + 150))
    finally:
        is_done.set()
        publisher.join()


def test_recent_outputs_are_filtered_and_truncated_while_paused(cluster):
    deploy(cluster, SOURCE + 'stream Out = In.partition_by([k, 7]).emit(v).to(mq, topic: "out", payload: v)')
    publish(cluster, [{"k": "a", "v": 1.5}, {"k": "b", "v": 2}, {"k": "a", "v": "x" + "é" * 3000}])
    assert run(cluster, "tail", "g", "--recent", "--once", "3").returncode == 0
    assert run(cluster, "pause", "g").returncode == 0
    done = run(cluster, "tail", "g", "--recent", "--key", "a", "--once", "2", "--output", "json")
    small, large = map(json.loads, done.stdout.splitlines())
    assert (small["key"], small["payload"], small["fields"], small["connector"]) == (["a", 7], "1.5", {"v": 1.5}, "mq")
    assert (large["payload"], large["bytes"], large["truncated"]) == ("x" + "é" * 1023, 6001, True)
    assert (large["fields"], large["number"]) == (None, 3)


def test_recent_outputs_of_replicas_have_their_partition_key(cluster):
    deploy(cluster, SOURCE + 'stream Out = In.to(mq, topic: "out")', replicas=2, partition_key="k")
    keys = ['a"b', 1.5, *range(10)]
    publish(cluster, [{"k": key} for key in keys])
    done = run(cluster, "tail", "g", "--recent", "--once", str(len(keys)), "--output", "json")
    outputs = [json.loads(line) for line in done.stdout.splitlines()]
    assert sorted((output["key"] for output in outputs), key=str) == sorted(keys, key=str)
    assert {output["replica"] for output in outputs} == {0, 1}


def test_replicated_table_is_listed_once_and_binary_outputs_have_fields(cluster):
    source = """stream Limit = L.from(mq, topic: "limits")
stream Out = E.from(mq, topic: "in").lookup(Limit, k).emit(k, raw, max: Limit.max).to(mq, topic: "out", payload: raw)"""
    cluster.publisher.publish("limits", '{"k":"a","max":4}', qos=1, retain=True).wait_for_publish()
    deploy(cluster, source, replicas=2, partition_key="k")
    with following(cluster, "tail", "g", "--key", "a") as tail:
        tail("running on")
        tail("running on")
        publish(cluster, [{"k": k, "raw": "\1\2"} for k in "ba"])
        assert re.fullmatch(r'\S+  Out\[a\] -> mq out  base64:AQI=  \{"k":"a",.*"max":4\}\n', tail("")[0])
    wait_until(lambda: state(cluster))
    assert [entry["rows"] for entry in state(cluster)] == [[{"values": {"k": "a", "max": 4}}]]


def test_trace_follows_window_results_to_the_response(cluster):
    is_up = threading.Event()

    class Hook(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            body = self.rfile.read(int(self.headers["content-length"]))
            self.send_response(503 if not is_up.is_set() else 400 if b"bad" in body else 200)
            self.send_header("content-length", "0")
            self.end_headers()

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Hook) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        params = {"url": f"http://127.0.0.1:{server.server_port}/", "reject_status": "400"}
        hook = {"name": "hook", "connector_type": "http", "params": params}
        assert cluster.api().post("connectors/test", hook).json["ok"]
        cluster.api().post("connectors", hook)
        deploy(cluster, SOURCE + "stream W = In.partition_by(k).window(100ms).aggregate(k, n: count()).to(hook)")
        with following(cluster, "trace", "g") as trace, following(cluster, "tail", "g") as tail:
            trace("running on")
            tail("running on")
            publish(cluster, [{"k": "good"}])
            assert re.search(r"503 Service.* W\[good\] -> hook", trace("pending after")[-1])
            is_up.set()
            assert "W[good] -> hook" in trace("delivered after")[-1]
            publish(cluster, [{"k": "bad"}])
            assert re.search(r"refused: .*400.* W\[bad\] -> hook", trace("W[bad]")[-1])
            assert "400" in tail("hook refused an output")[-1]
        server.shutdown()


def test_connector_test_reports_failures_and_protects_secrets(cluster):
    def attempt(name="new", path="connectors/test", **params):
        params = {"host": "127.0.0.1", "port": cluster.broker.port, **params}
        return cluster.api().post(path, {"name": name, "connector_type": "mqtt", "params": params})

    assert cluster.api().post("connectors/test", {"name": "mq"}).json["ok"]
    assert cluster.api().post("connectors/test", {"name": "none"}).status == 404
    assert "refused" in attempt(port=free_port()).json["error"]
    locked = Broker(cluster.folder, extra="allow_anonymous false", name="locked").start()
    try:
        assert "authorized" in attempt(port=locked.port).json["error"]
    finally:
        locked.process.stop()
    assert attempt(username="u", password="env:PERUN_SECRET_X").status == 400
    for name, saved, shown in (("plain", "hidden", "***"), ("by_name", "env:PERUN_SECRET_X", "env:PERUN_SECRET_X")):
        assert attempt(name, "connectors", username="u", password=saved).status == 201
        assert attempt(name, username="u", password=shown).json["ok"]
        assert attempt(name, username="u", password=shown, port=1).status == 400


def test_sample_returns_retained_and_live_messages(cluster):
    def sample(**body):
        return cluster.api().post("connectors/mq/sample", {"seconds": 1, **body}).json

    deploy(cluster, 'stream T = timer(20ms).emit(v: 1).to(mq, topic: "s/live")')
    cluster.publisher.publish("s/kept", b"\xff\0\1", qos=1, retain=True).wait_for_publish()
    found = sample(topic="s/#", limit=2)
    kept, live = found["messages"]
    assert (base64.b64decode(kept["payload"]), kept["encoding"], kept["retained"]) == (b"\xff\0\1", "base64", True)
    assert json.loads(live["payload"])["v"] == 1 and not live["retained"]
    assert kept["at"] is None and live["at"]
    topics = {t["topic"]: (t["count"], t["has_retained"], bool(t["at"])) for t in found["topics"]}
    assert topics == {"s/kept": (0, True, False), "s/live": (found["received"] - 1, False, True)}
    assert "shared subscription" in sample(topic="$share/perun-g-p/in")["error"]
    assert "not a valid topic filter" in sample(topic="a/#/b")["error"]


def test_tail_continues_over_an_update_a_migration_and_a_failover(cluster):
    def placement():
        return cluster.api().get("pipelines/g/p").json

    def next_output():
        lines = tail("running on")
        publish(cluster, [{}])
        return "".join(lines + tail("-> mq out"))

    source = SOURCE + 'stream N = In.aggregate(n: count()).to(mq, topic: "out")'
    deploy(cluster, source)
    with following(cluster, "tail", "g") as tail:
        assert '"n":1' in next_output()
        deploy(cluster, source.replace('"out"', '"out2"'))
        shown = next_output()
        target = next(worker for worker in cluster.workers if worker.id != placement()["worker_id"])
        assert run(cluster, "migrate", "g/p", "--to", target.id).returncode == 0
        shown += next_output()
        assert re.findall(r'"n":(\d)', shown) == ["2", "3"] and "shown" not in shown
        wait_until(lambda: placement()["standby"]["in_sync"])
        target.kill()
        shown = next_output()
        assert '"n":4' in shown and f"some outputs of {target.id} may not be shown" in shown
