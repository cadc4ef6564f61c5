"""Standbys (docs/adr/0013) from the workers' side: two real workers and a real broker, under coordinators that a test scripts."""
import json
import pathlib
import threading
import uuid

import pytest

from scripted_coordinator import ScriptedCoordinator, assignment
from tests.harness.broker import LOGINS, Bridge, kind, new_broker
from tests.harness.cluster import PATIENT, binary
from tests.harness.http import Api
from tests.harness.load import Sink
from tests.harness.process import Process, free_port, on_small_disk, wait_until
from tests.process.tls_test import authority

PROGRAM = """stream Fives = Reading.from(mq, topic: "in/#")
    .window(5)
    .aggregate(first: first(seq), seq: last(seq), sum: sum(seq))
    .to(mq, topic: "out")
"""
BATCH = 100                              # inputs


class Managed:
    """A worker, and the coordinator that it alone listens to."""
    program = PROGRAM
    params = {}                          # more of its connector
    standby = {}                         # more that is said of its standby

    def __init__(self, folder, name, flags=(), prefix=()):
        self.boss = ScriptedCoordinator()
        self.port = port = free_port()
        self.url = f"http://127.0.0.1:{port}"
        self.process = Process(name, [*prefix, binary(), "server", "--port", port, "--worker-id", name, "--workdir", folder, "--coordinator", self.boss.url,
                                      "--ping-interval-ms", "100", *PATIENT, *flags], folder)
        self.process.start()
        self.boss.wait("Identify")
        self.index = 1

    def assign(self, pipeline, epoch, broker, **more):
        self.index += 1
        connector = {"name": "mq", "connector_type": "mqtt", "params": {"host": "127.0.0.1", "port": str(broker.port), **LOGINS.get(kind(), {}), **self.params}}
        self.boss.send({"type": "Assign", "index": self.index, "assignment": assignment(pipeline, epoch, self.program, connectors=[connector], **more)})

    def run(self, pipeline, epoch, broker):
        self.assign(pipeline, epoch, broker)
        self.boss.wait("Report", pipeline_id=pipeline, epoch=epoch, state="running")

    def stop(self):
        self.process.stop()
        self.boss.close()


class Line(Sink):
    """One source, one sink. `results` has every output as it came."""

    def __init__(self, port):
        self.sent, self.results = 0, []
        super().__init__(port, ["out"], client_id="line")

    def _on_message(self, client, data, message):
        result = json.loads(message.payload)
        self.results.append((result["first"], result["seq"], result["sum"]))
        super()._on_message(client, data, message)

    def publish(self, count=BATCH):
        for _ in range(count):
            self.sent += 1
            self.client.publish("in/a", json.dumps({"seq": self.sent}), qos=1)

    def check(self):
        """Each result once or more, the first time in order, and not one that an engine which never died would not have given."""
        assert self.wait_distinct(self.sent // 5), f"{self.distinct()} results of {self.sent} inputs"
        distinct = list(dict.fromkeys(self.results))
        assert distinct == [(i - 4, i, 5 * i - 10) for i in range(5, self.sent + 1, 5)], distinct


@pytest.fixture
def world(tmp_path):
    broker = new_broker(tmp_path)
    broker.start()
    workers = [Managed(tmp_path, f"w-{i}") for i in (1, 2)]
    line = Line(broker.port)
    yield broker, workers, line
    line.close()
    for worker in workers:
        worker.stop()
    broker.stop()


def name_standby(pipeline, broker, runs, follows, epoch, url=None):
    follows.assign(pipeline, epoch + 1, broker, hold=True, follow=True)
    follows.boss.wait("Report", pipeline_id=pipeline, epoch=epoch + 1, state="prepared")
    url = f"{url or follows.url}/api/v1/pipelines/{pipeline}/standby?epoch={epoch}&for={epoch + 1}"
    runs.assign(pipeline, epoch, broker, standby={"epoch": epoch + 1, "url": url, **runs.standby})


def follow(pipeline, broker, runs, follows, epoch, url=None):
    """`follows` becomes the standby of what `runs` at `epoch`; it is reached at `url`, if that is another one than its own."""
    name_standby(pipeline, broker, runs, follows, epoch, url)
    runs.boss.wait("Report", pipeline_id=pipeline, epoch=epoch, standby=epoch + 1)


def test_a_standby_goes_on_with_what_was_remembered(world):
    broker, (one, two), line = world
    pipeline = str(uuid.uuid4())
    one.run(pipeline, 1, broker)
    line.publish(BATCH + 3)                                       # three are in an open window
    follow(pipeline, broker, one, two, 1)
    line.publish()
    line.publish()
    one.process.kill()
    two.run(pipeline, 2, broker)
    line.publish(BATCH + 2)
    line.check()


def running_pair(broker, workers):
    pipeline = str(uuid.uuid4())
    workers[0].run(pipeline, 1, broker)
    follow(pipeline, broker, *workers, 1)
    return pipeline


@pytest.mark.parametrize("end", ["kill", "freeze"])
def test_without_its_standby_nothing_leaves_until_a_coordinator_knows(world, end):
    broker, (one, two), line = world
    pipeline = running_pair(broker, (one, two))
    line.publish()
    line.check()
    getattr(two.process, end)()
    line.publish()
    one.boss.wait("Report", pipeline_id=pipeline, epoch=1, standby_lost=2)
    assert max(line.seen("out")) == BATCH                          # the pipeline might have been given to that standby
    one.assign(pipeline, 1, broker)
    line.check()


def test_inputs_that_come_again_do_not_wait_for_a_standby_that_was_told_nothing(world):
    """Their acknowledgements were held when the connection ended. The standby knows them all: no answer of it would let them go."""
    broker, (one, two), line = world
    bridge = Bridge(broker.port).open()
    one.program = two.program = PROGRAM.replace("window(5)", "window(50)")
    pipeline = running_pair(bridge, (one, two))
    two.process.freeze()
    line.publish(40)                                              # no result, and more than the broker has under way
    api = Api(one.url, prefix="/api/v1/pipelines/")
    wait_until(lambda: api.get(f"{pipeline}/metrics").json["events_processed"] >= 20, 20, "the broker to wait for acknowledgements")
    since = len(one.boss.received)                                # a slow first connection has made it say so before
    bridge.cut()
    bridge.open()
    two.process.thaw()
    one.boss.wait("Report", since=since, pipeline_id=pipeline, epoch=1, state="starting")
    url = f"{two.url}/api/v1/pipelines/{pipeline}/standby?epoch=1&for=2"
    one.assign(pipeline, 1, bridge, standby={"epoch": 2, "url": url})
    line.publish(200)
    assert line.wait_distinct(4) and line.results[3] == (151, 200, 8775)
    bridge.cut()


def test_without_any_coordinator_it_goes_on_alone(world):
    broker, (one, two), line = world
    running_pair(broker, (one, two))
    one.boss.leave()
    one.process.wait_line("agent_unreachable")
    two.process.kill()
    line.publish()
    one.process.wait_line("standby_missed")
    line.check()


def test_coordinators_that_come_back_hear_that_their_standby_is_none(world):
    """They still count on it, and say so; its copy is of the time before they left, and would be given the pipeline."""
    broker, (one, two), line = world
    pipeline = running_pair(broker, (one, two))
    one.boss.leave()
    one.process.wait_line("agent_unreachable")
    two.process.freeze()
    line.publish()
    one.process.wait_line("standby_missed")
    two.process.thaw()
    one.boss.come_back()
    one.boss.wait_sessions(2)
    since = len(one.boss.received)
    url = f"{two.url}/api/v1/pipelines/{pipeline}/standby?epoch=1&for=2"
    one.assign(pipeline, 1, broker, standby={"epoch": 2, "url": url})
    one.boss.leave()
    one.boss.come_back()
    one.boss.wait_sessions(3)
    known = [r for m in one.boss.received[since:] if m["type"] == "Identify" for r in m["running"]]
    assert [r.get("standby_lost") for r in known] == [2]
    line.publish()
    line.check()


def test_who_wakes_up_after_its_standby_took_over_says_nothing(world):
    broker, (one, two), line = world
    pipeline = running_pair(broker, (one, two))
    line.publish()
    assert line.wait_distinct(1)
    one.process.freeze()
    line.publish()
    two.run(pipeline, 2, broker)
    one.process.thaw()
    one.boss.wait("Report", pipeline_id=pipeline, epoch=1, state="starting")          # it asks whether the pipeline is still its own
    line.publish()
    line.check()


def test_who_connects_after_its_standby_took_over_writes_nothing(world):
    """It was allowed to connect before, and has results that it has not seen arrive."""
    broker, (one, two), line = world
    bridge, pipeline = Bridge(broker.port).open(), str(uuid.uuid4())
    one.run(pipeline, 1, bridge)
    follow(pipeline, broker, one, two, 1)
    is_deaf = not broker.sends_one_at_a_time             # else the next input waits for an acknowledgement

    def lose(data):
        nonlocal is_deaf
        is_deaf = is_deaf or b"Fives" in data
        return b"" if is_deaf else data
    bridge.forth = lose
    line.publish(10)
    wait_until(lambda: series(one, "mqtt_inflight_messages") == [1 if broker.sends_one_at_a_time else 2], 20, "results to be under way")
    since = len(one.boss.received)                       # a broker without MQTT 5 has made it say so before
    bridge.cut()
    one.boss.wait("Report", since=since, pipeline_id=pipeline, epoch=1, state="starting")
    one.assign(pipeline, 1, bridge, standby={"epoch": 2, "url": two.url})
    two.run(pipeline, 2, broker)
    line.check()
    written = []
    bridge.forth = lambda data: written.append(data) or data
    bridge.open()
    wait_until(lambda: series(one, "mqtt_connected") == [1], 20, "it to have subscribed")
    assert b"Fives" not in b"".join(written)
    bridge.cut()


def test_what_was_injected_is_answered_when_the_standby_has_it(world):
    broker, (one, two), line = world
    pipeline = running_pair(broker, (one, two))
    api = Api(one.url)
    for seq in range(1, 8):
        answer = api.post(f"/api/v1/pipelines/{pipeline}/events", {"event_type": "Reading", "fields": {"seq": seq}})
        assert answer.status == 200, answer
    one.process.kill()
    two.run(pipeline, 2, broker)
    line.sent = 7
    line.publish(BATCH - 7)
    line.check()


def series(worker, name):
    lines = Api(worker.url).get("/metrics").body.decode().splitlines()
    return [float(line.rsplit(" ", 1)[1]) for line in lines if line.startswith(f"perun_pipeline_{name}{{")]


def test_what_lives_twice_shows_in_the_metrics(world):
    broker, (one, two), line = world
    pipeline = running_pair(broker, (one, two))
    line.publish(BATCH + 3)
    line.check()
    wait_until(lambda: series(one, "state_bytes")[0] > 0, 20, "an open window")
    assert series(one, "standby_in_sync") == [1] and series(one, "state_lost_total") == series(one, "state_diverged_total") == [0]
    assert series(one, "standby_ack_seconds_count")[0] > 0 and series(one, "log_bytes_total")[0] > BATCH * len('{"seq": 1}')
    two.process.kill()
    one.boss.wait("Report", pipeline_id=pipeline, epoch=1, standby_lost=2)
    assert series(one, "standby_in_sync") == [0]


def test_the_link_is_encrypted_if_the_api_of_the_standby_is(world, tmp_path):
    broker, workers, line = world
    authority(tmp_path)
    one = Managed(tmp_path, "w-3", ["--tls-ca-cert", tmp_path / "ca.crt"])
    two = Managed(tmp_path, "w-4", ["--tls-cert", tmp_path / "server.crt", "--tls-key", tmp_path / "server.key"])
    workers += [one, two]
    pipeline = str(uuid.uuid4())
    one.run(pipeline, 1, broker)
    follow(pipeline, broker, one, two, 1, f"https://127.0.0.1:{two.port}")
    line.publish(BATCH + 3)
    line.check()
    one.process.kill()
    two.run(pipeline, 2, broker)
    line.publish(BATCH - 3)
    line.check()


def test_a_large_state_is_on_the_disk_of_the_standby_before_that_answers(world, tmp_path):
    """It is read and written by another thread."""
    broker, workers, line = world
    one, two = workers[0], Managed(tmp_path, "w-3", ["--state-dir", tmp_path / "state"])
    workers.append(two)
    one.program = two.program = PROGRAM + 'stream Held = Big.from(mq, topic: "big").window(1000).select(size: len(pad)).to(mq, topic: "never")\n'
    pipeline = str(uuid.uuid4())
    one.run(pipeline, 1, broker)
    for _ in range(30):
        line.client.publish("big", json.dumps({"event_type": "Big", "pad": "x" * 100000}), qos=1)
    line.publish(BATCH + 3)
    line.check()
    follow(pipeline, broker, one, two, 1)
    assert (tmp_path / "state" / f"{pipeline}.journal").stat().st_size > 30 * 100000
    line.publish()
    line.check()
    for worker in (one, two):
        worker.process.kill()
    three = Managed(tmp_path, "w-3", ["--state-dir", tmp_path / "state"])
    workers.append(three)
    three.program = two.program
    three.assign(pipeline, 3, broker, origin={"epoch": 2, "has_state": True})
    line.publish(BATCH - 3)
    line.check()


# ---- the fence ---------------------------------------------------------------------------------------------------------------
def fenced_pair(broker, one, two, line, url=None):
    """Results that went by both show that the standby knows of the fence."""
    one.standby, pipeline = {"fence": True}, str(uuid.uuid4())
    one.run(pipeline, 1, broker)
    follow(pipeline, broker, one, two, 1, url)
    for count in (BATCH, BATCH + 3):
        line.publish(count)
        line.check()
    return pipeline


def test_behind_its_fence_it_goes_on_without_the_word_of_a_coordinator(world):
    broker, (one, two), line = world
    pipeline = fenced_pair(broker, one, two, line)
    two.process.kill()
    line.publish(BATCH - 3)
    line.check()
    one.process.wait_line(" standby_fenced ")
    one.boss.wait("Report", pipeline_id=pipeline, epoch=1, standby_lost=2)


@pytest.mark.parametrize("is_restarted", [False, True], ids=["from its memory", "from its disk"])
def test_a_standby_that_finds_a_fence_says_so_and_publishes_nothing(world, tmp_path, is_restarted):
    broker, workers, line = world
    workers.append(Managed(tmp_path, "w-3", ["--state-dir", tmp_path / "state"]))
    one, two, link = workers[0], workers[2], Bridge(workers[2].port).open()
    pipeline = fenced_pair(broker, one, two, line, f"http://127.0.0.1:{link.port}")
    link.cut()
    line.publish()
    line.check()
    one.process.freeze()
    line.publish()
    if is_restarted:
        two.process.kill()
        workers.append(two := Managed(tmp_path, "w-3", ["--state-dir", tmp_path / "state"]))
    epoch, origin = (3, {"origin": {"epoch": 2, "has_state": True}}) if is_restarted else (2, {})
    two.assign(pipeline, epoch, broker, **origin)
    two.boss.wait("Report", pipeline_id=pipeline, epoch=epoch, state="stale")
    assert "its fence is at the broker" in two.process.wait_line(" standby_stale ")
    assert series(two, "events_out_total") == [0] and list((tmp_path / "state").glob("*.journal")) == []
    one.process.thaw()
    one.assign(pipeline, 4, broker, origin={"epoch": 1, "has_state": True})
    line.publish(BATCH - 3)
    line.check()


@pytest.mark.parametrize("is_fenced", [False, True])
def test_after_a_broker_restart_the_standby_finds_only_a_real_fence(world, is_fenced):
    broker, (one, two), line = world
    if not broker.saves_sessions:
        pytest.skip("this broker does not persist sessions")
    link = Bridge(two.port).open()
    pipeline = fenced_pair(broker, one, two, line, f"http://127.0.0.1:{link.port}")
    if is_fenced:
        link.cut()
        one.process.wait_line(" standby_fenced ")
    one.process.kill()
    broker.restart()
    two.assign(pipeline, 2, broker)
    if is_fenced:
        assert "its fence is at the broker" in two.process.wait_line(" standby_stale ")
    else:
        two.boss.wait("Report", pipeline_id=pipeline, epoch=2, state="running")
        line.publish(2)
        line.check()
        link.cut()


@pytest.mark.parametrize("is_fetched", [False, True])
def test_the_source_of_an_interrupted_move_resumes_from_its_journal(world, tmp_path, is_fetched):
    broker, workers, line = world
    pipeline, target, flags = str(uuid.uuid4()), workers[0], ["--state-dir", tmp_path / "state"]
    workers.append(source := Managed(tmp_path, "w-3", flags))
    source.run(pipeline, 1, broker)
    line.publish(BATCH + 3)
    line.check()
    source.boss.send({"type": "Revoke", "index": 9, "pipeline_id": pipeline, "epoch": 1})
    source.boss.wait("Report", pipeline_id=pipeline, epoch=1, state="stopped")
    url = f"{source.url}/api/v1/pipelines/{pipeline}/state?epoch=1&for=2"
    if not is_fetched:
        source.process.terminate()
    target.assign(pipeline, 2, broker, origin={"epoch": 1, "has_state": True, "url": url, "on_other_disk": True})
    target.boss.wait("Report", pipeline_id=pipeline, epoch=2, state="running" if is_fetched else "stale")
    target.process.kill()
    source.process.stop()
    workers.append(source := Managed(tmp_path, "w-3", flags))
    source.assign(pipeline, 3, broker, origin={"epoch": 1, "has_state": True})
    if is_fetched:
        assert "interrupted move" in source.process.wait_line(" state_lost ")
    else:
        line.publish(2)
        line.check()


def test_a_standby_that_takes_over_from_who_lives_gives_no_cause_for_a_fence(world):
    """Its way to the broker is slow: the other one would be there first."""
    broker, (one, two), line = world
    slow, is_open = Bridge(broker.port).open(), threading.Event()
    slow.forth = lambda data: is_open.wait() and data
    two.params = {"port": str(slow.port)}
    pipeline = fenced_pair(broker, one, two, line)
    two.assign(pipeline, 2, broker)
    wait_until(lambda: slow.pairs, 20, "the standby to dial")
    line.publish(BATCH - 3)
    is_open.set()
    two.boss.wait("Report", pipeline_id=pipeline, epoch=2, state="running")
    line.check()
    assert [said for said in one.process.lines if " standby_fenced " in said] == []
    slow.cut()


@pytest.mark.parametrize("lack, remedy", [("version", "a broker and a connector of MQTT 5"), ("right", "let the pipeline subscribe to $perun/alone/+"),
                                          ("session", "neither clean nor another client")])
def test_without_a_fence_it_waits_for_a_coordinator_and_says_what_to_do(world, lack, remedy):
    broker, (one, two), line = world
    bridge = Bridge(broker.port).open()
    one.params = two.params = {"version": {"version": "3.1.1"}, "session": {"clean": "true"}, "right": {}}[lack]
    if lack == "right":
        bridge.back = lambda data: data.replace(b"\x90\4\3\xeb\0\0", b"\x90\4\3\xeb\0\x87")          # SUBACK: not authorized
    pipeline = fenced_pair(bridge, one, two, line)
    assert remedy in one.process.wait_line(" fence_refused ")
    two.process.kill()
    line.publish(BATCH - 3)
    one.boss.wait("Report", pipeline_id=pipeline, epoch=1, standby_lost=2)
    assert max(line.seen("out")) == 2 * BATCH
    one.assign(pipeline, 1, bridge)
    line.check()
    assert [said for said in one.process.lines if " standby_fenced " in said] == []
    bridge.cut()


# ---- bad input ---------------------------------------------------------------------------------------------------------------
@pytest.fixture
def tampered(world):
    """A pipeline that runs, and a way to its standby on which bytes can be changed."""
    broker, (one, two), _ = world
    link, pipeline = Bridge(two.port).open(), str(uuid.uuid4())
    one.run(pipeline, 1, broker)
    yield pipeline, link, f"http://127.0.0.1:{link.port}"
    link.cut()


def test_a_standby_of_another_version_is_none_and_the_pipeline_goes_on(world, tampered):
    (broker, (one, two), line), (pipeline, link, url) = world, tampered
    link.forth = lambda data: data.replace(b"perun-standby-", b"perun-standby-0")
    name_standby(pipeline, broker, one, two, 1, url)
    said = one.process.wait_line(" standby_refused ")
    assert "give all workers one version" in said and "the workers are of different versions" in said
    line.publish()
    line.check()
    assert series(one, "standby_in_sync") == [0]


def test_half_a_record_counts_for_nothing(world, tampered):
    (broker, (one, two), line), (pipeline, link, url) = world, tampered
    follow(pipeline, broker, one, two, 1, url)
    line.publish(BATCH + 4)
    line.check()
    last = b'{"seq": %d}' % (BATCH + 5)

    def half(data):
        if last in data:
            link.forth = lambda _: b""
        return data[:data.index(last) + 5] if last in data else data
    link.forth = half
    line.publish(1)
    one.boss.wait("Report", pipeline_id=pipeline, epoch=1, standby_lost=2)
    assert "nothing is to be done" in two.process.wait_line(" standby_cut ")
    assert max(line.seen("out")) == BATCH
    one.process.kill()
    two.run(pipeline, 2, broker)
    line.publish(BATCH - 5)
    line.check()


@pytest.mark.parametrize("lie, cause", [("state", "it has come to other results"), ("answer", "it answers what it was not told")])
def test_a_standby_that_lies_about_its_state_is_given_up(world, tampered, lie, cause):
    (broker, (one, two), line), (pipeline, link, url) = world, tampered
    follow(pipeline, broker, one, two, 1, url)
    if lie == "state":
        link.forth = lambda data: data.replace(b'{"seq": 7}', b'{"seq": 8}')
    else:
        link.back = lambda data: b"\x7f" * len(data)
    line.publish()
    said = one.process.wait_line(" standby_diverged ")
    assert cause in said and "a new copy is made" in said
    one.boss.wait("Report", pipeline_id=pipeline, epoch=1, standby_lost=2)
    assert series(one, "state_diverged_total") == [1]
    if lie == "answer":
        one.assign(pipeline, 1, broker)
        line.check()
    else:                                                          # the coordinators were faster: that is not kept quiet either
        two.assign(pipeline, 2, broker)
        two.boss.wait("Report", pipeline_id=pipeline, epoch=2, state_lost="its standby had come to other results")


def test_a_disk_that_is_asked_for_and_missing_is_told(world):
    broker, (one, _), line = world
    pipeline = str(uuid.uuid4())
    one.assign(pipeline, 1, broker, state_disk="sync")
    one.boss.wait("Report", pipeline_id=pipeline, epoch=1, state="running")
    assert "start it with --state-dir" in one.process.wait_line(" state_no_disk ")


def test_a_full_disk_stops_nothing_and_is_told(world, tmp_path):
    broker, workers, line = world
    disk = tmp_path / "small"
    one = Managed(tmp_path, "w-3", ["--state-dir", disk / "state"], on_small_disk(disk))
    workers.append(one)
    pipeline, inside = str(uuid.uuid4()), pathlib.Path(f"/proc/{one.process.pid}/root{disk}")
    one.run(pipeline, 1, broker)
    line.publish()
    line.check()
    with open(inside / "ballast", "wb", buffering=0) as ballast, pytest.raises(OSError, match="No space left"):
        while True:
            ballast.write(bytes(1 << 20))
    line.publish(3 * BATCH)
    said = one.process.wait_line(" journal_failed ")
    assert "No space left on device" in said and "make room there" in said
    line.check()
    assert list((inside / "state").glob("*.journal")) == []        # it would be a state of the past


def test_a_standby_that_is_kept_off_the_disk_leaves_no_journal_of_the_one_before(world, tmp_path):
    """The one before has not stopped: the order for the next one has overtaken that."""
    broker, workers, _ = world
    workers.append(Managed(tmp_path, "w-3", ["--state-dir", tmp_path / "state"]))
    one, two = workers[0], workers[2]
    pipeline = running_pair(broker, (one, two))
    assert len(list((tmp_path / "state").glob("*.journal"))) == 1
    two.assign(pipeline, 3, broker, hold=True, follow=True, state_disk="off")
    two.boss.wait("Report", pipeline_id=pipeline, epoch=3, state="prepared")
    one.assign(pipeline, 1, broker, standby={"epoch": 3, "url": f"{two.url}/api/v1/pipelines/{pipeline}/standby?epoch=1&for=3"})
    one.boss.wait("Report", pipeline_id=pipeline, epoch=1, standby=3)
    assert list((tmp_path / "state").glob("*.journal")) == []
