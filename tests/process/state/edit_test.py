"""An edit is a record in the log. The broker connection and the standby stay, and every copy follows the edit."""
import contextlib
import json

import pytest

from tests.harness.broker import Broker
from tests.harness.cluster import Cluster
from tests.harness.load import Sink, Source
from tests.harness.process import wait_until
from tests.harness.stateful import RATE, pair, placement_of, wait_moved, with_state_dirs

PROGRAM = """
stream In = SensorReading.from(mq, topic: "in/0")
stream Sums = In.aggregate(seq: last(seq), sum: sum(seq)).emit(seq, sum, revision: 0).to(mq, topic: "out", qos: 2)
"""
KEYS = 150000  # Enough for a conversion on the thread pool.
KEYED = """
stream Keyed = Ids.from(mq, topic: "ids").unnest(ids).select(id: value).partition_by(id).aggregate(id, n: count())
    .where(n > 1).to(mq, topic: "twice", qos: 2)
"""


def revision(number, program=PROGRAM):
    return program.replace("revision: 0", f"revision: {number}")


class Sums(Sink):
    def __init__(self, port):
        self.results = []
        super().__init__(port, ["out"], qos=2, clean=False)

    def _on_message(self, client, data, message):
        self.results.append(json.loads(message.payload))
        super()._on_message(client, data, message)


class Scene:
    """Runs a running sum under load. Each result names the revision of the program that produced it."""

    def __init__(self, stack, folder, program=PROGRAM):
        self.cluster = stack.enter_context(with_state_dirs(Cluster(coordinators=3, workers=3), folder))
        self.cluster.add_mqtt_connector()
        self.cluster.deploy("g", {"p": program})
        self.pair = pair(self.cluster)
        self.sums = stack.enter_context(contextlib.closing(Sums(self.cluster.broker.port)))
        self.source = stack.enter_context(contextlib.closing(Source(self.cluster.broker.port, ["in/0"]).start(RATE)))
        self.wait_revision(0)

    def put(self, source, wait=9, query=""):
        response = self.cluster.api().put(
            f"pipeline-groups/g?wait={wait}{query}", {"pipelines": [{"name": "p", "source": source}]}
        )
        assert response.status < 300, response
        return response

    def edit(self, number, program=PROGRAM, query=""):
        self.put(revision(number, program), query=query)
        self.wait_revision(number)

    def wait_revision(self, number):
        count = len(self.sums.results) + 20
        wait_until(
            lambda: len(self.sums.results) > count and self.sums.results[-1]["revision"] == number,
            60,
            f"results of revision {number}",
        )

    def connections(self):
        """Returns how often the pipeline's session has connected to the broker."""
        pipeline_id = self.cluster.placements_of("g")["p"]["pipeline_id"]
        lines = self.cluster.broker.process.lines
        return sum("New client connected" in line and f" as perun-{pipeline_id} " in line for line in lines)

    def assert_same_pair(self):
        assert pair(self.cluster) == self.pair
        assert len({event["index"] for event in self.cluster.events_of("standby_in_sync")}) == 1

    def kill_primary(self):
        primary, standby = pair(self.cluster)
        primary.kill()
        wait_moved(self.cluster, primary.id)
        assert placement_of(self.cluster)[0] == standby.id

    def assert_exact(self):
        self.source.stop().wait_acked()
        assert self.sums.wait_distinct(self.source.sent)
        results = self.sums.results
        assert [(r["seq"], r["sum"]) for r in results] == [(n, n * (n + 1) // 2) for n in range(self.source.sent)]
        assert [r["revision"] for r in results] == sorted(r["revision"] for r in results)
        assert self.cluster.placements_of("g")["p"]["states_lost"] == 0


@pytest.fixture
def stack():
    with contextlib.ExitStack() as exit_stack:
        yield exit_stack


def add_far_broker(stack, scene, folder):
    broker = Broker(folder).start()
    stack.callback(broker.stop)
    scene.cluster.add_connector("far", "mqtt", {"host": broker.host, "port": str(broker.port)})
    return broker


def test_edits_keep_the_connection_and_the_standby(stack, tmp_path):
    scene = Scene(stack, tmp_path)
    other = add_far_broker(stack, scene, tmp_path)
    copies = stack.enter_context(contextlib.closing(Sink(other.port, ["copy"])))
    scene.edit(1)
    scene.edit(2, PROGRAM + 'stream Copy = In.emit(seq).to(far, topic: "copy")\n')
    scene.edit(3, PROGRAM + 'stream Extra = Note.from(mq, topic: "notes").to(far, topic: "copy")\n')
    scene.source.client.publish("notes", '{"seq": -1}', qos=1)
    wait_until(lambda: -1 in copies.seen("copy"), 30, "a message of the added subscription")
    scene.edit(4)
    assert scene.connections() == 1
    scene.assert_same_pair()
    scene.kill_primary()
    scene.wait_revision(4)
    scene.assert_exact()
    assert copies.seen("copy") - {-1} == {r["seq"] for r in scene.sums.results if r["revision"] == 2}


def test_edit_reopens_a_connection_whose_settings_change(stack, tmp_path):
    scene = Scene(stack, tmp_path)
    params = {"host": "127.0.0.1", "port": str(scene.cluster.broker.port), "inflight": "50"}
    connector = {"name": "mq", "connector_type": "mqtt", "params": params}
    scene.cluster.api().put("connectors/mq?wait=9", connector).require_success()
    scene.wait_revision(0)
    assert scene.connections() == 2
    scene.assert_same_pair()
    scene.kill_primary()
    scene.assert_exact()


def test_results_continue_while_an_edit_closes_a_frozen_sink(stack, tmp_path):
    scene = Scene(stack, tmp_path)
    other = add_far_broker(stack, scene, tmp_path)
    copies = stack.enter_context(contextlib.closing(Sink(other.port, ["copy"], qos=2)))
    scene.edit(1, PROGRAM + 'stream Copy = In.emit(seq).to(far, topic: "copy", qos: 2)\n')
    wait_until(lambda: copies.count, 30, "a copy")
    other.process.freeze()
    stack.callback(other.process.thaw)
    scene.wait_revision(1)
    sent = scene.source.sent
    scene.put(revision(2), wait=0)
    scene.wait_revision(2)
    other.process.thaw()
    scene.assert_exact()
    copied = {r["seq"] for r in scene.sums.results if r["revision"] == 1}
    assert max(copied) > sent + RATE // 2, "the previous version must run until its sink has closed"
    assert copies.wait_distinct(len(copied)) and (copies.seen("copy"), copies.count) == (copied, len(copied))


def test_slow_reconnect_does_not_count_as_silence(stack, tmp_path):
    """Reading headers requires new connections. The frozen broker delays that for longer than the debounce."""
    scene = Scene(stack, tmp_path)
    other = add_far_broker(stack, scene, tmp_path)
    alarms = stack.enter_context(contextlib.closing(Sink(scene.cluster.broker.port, ["silent"], client_id="alarms")))
    program = f"""{PROGRAM}
stream Silent = In.debounce(3s).to(mq, topic: "silent")
stream Copy = In.emit(seq).to(far, topic: "copy")
stream Notes = Note.from(far, topic: "notes")
"""
    scene.edit(1, program)
    other.process.freeze()
    stack.callback(other.process.thaw)
    scene.wait_revision(1)
    scene.put(revision(2, program + 'stream Marked = In.where(header("mark") == "x")\n'), wait=0)
    scene.wait_revision(2)
    assert scene.connections() == 2 and alarms.count == 0


def test_journals_replay_the_edits(stack, tmp_path):
    scene = Scene(stack, tmp_path)
    for number in 1, 2:
        scene.edit(number, PROGRAM + KEYED * (number % 2), "&allow_state_reset=true")
    primary, standby = scene.pair
    for worker in scene.cluster.workers:
        worker.kill()
    standby.start()
    wait_moved(scene.cluster, primary.id)
    primary.start()
    scene.cluster.wait_standbys("g")
    scene.edit(3)
    new_primary = pair(scene.cluster)[0]
    primary.kill()
    standby.kill()
    new_primary.start()
    scene.wait_revision(3)
    scene.assert_exact()


def test_unchecked_edit_that_no_worker_can_build_keeps_the_state_for_its_correction(stack, tmp_path):
    scene = Scene(stack, tmp_path)
    hook = 'connector hook = http(url: "http://127.0.0.1:1/", token: "env:PERUN_SECRET_MISSING")\n'
    scene.put(hook + revision(1) + "stream Posted = In.to(hook)\n", wait=0, query="&skip_check=true")
    wait_until(lambda: scene.cluster.placements_of("g")["p"]["status"] == "Failed", what="the failure")
    scene.edit(2)
    scene.kill_primary()
    scene.assert_exact()


@pytest.mark.parametrize("outage", ["source", "added sink"])
def test_disconnected_pipeline_keeps_and_replaces_its_standby_after_an_edit(stack, tmp_path, outage):
    scene = Scene(stack, tmp_path)
    away = Broker(scene.cluster.folder, name="away")
    stack.callback(away.stop)
    scene.cluster.add_mqtt_connector("away", port=str(away.port))
    if outage == "source":
        scene.source.stop().wait_acked()
        assert scene.sums.wait_distinct(scene.source.sent)
        scene.sums.wait_acknowledged()
        scene.cluster.broker.process.terminate()  # Saves the sessions, so the test's subscriber misses nothing.
        scene.put(revision(1), wait=0)
    else:
        scene.put(revision(1) + 'stream Copy = In.where(seq < 0).to(away, topic: "copy")', 0, "&skip_check=true")

    def placement():
        return scene.cluster.placements_of("g")["p"]

    def wait_standby_other_than(worker_id):
        def standby():
            now = placement()["standby"]
            return now["in_sync"] and now["worker_id"] != worker_id and now["worker_id"]

        return wait_until(standby, what="a standby in sync")

    wait_until(lambda: placement()["version"] == 2 and placement()["error"], what="the edit to wait")
    assert wait_standby_other_than(None) == scene.pair[1].id
    scene.pair[1].kill()
    replacement = wait_standby_other_than(scene.pair[1].id)
    scene.pair[0].kill()
    (scene.cluster.broker if outage == "source" else away).start()
    wait_until(lambda: (placement()["worker_id"], placement()["error"]) == (replacement, None), what="the takeover")
    if outage == "source":
        scene.source.publish(30)
    scene.assert_exact()
    assert scene.sums.results[-1]["revision"] == 1


def test_standby_stays_in_sync_while_its_primary_shuts_down_during_an_update(stack, tmp_path):
    """The frozen broker keeps the new version connecting. A move to the third worker would replace the standby
    with a new copy of the state."""
    scene = Scene(stack, tmp_path)
    primary, standby = scene.pair
    other = add_far_broker(stack, scene, tmp_path)
    other.process.freeze()
    stack.callback(other.process.thaw)
    scene.put(revision(1, PROGRAM + 'stream Copy = In.emit(seq).to(far, topic: "copy")\n'), 0, "&skip_check=true")
    assert primary.process.terminate() == 0
    other.process.thaw()
    scene.wait_revision(1)
    assert placement_of(scene.cluster)[0] == standby.id
    assert len(scene.cluster.events_of("migration_started")) == 1
    scene.assert_exact()


def test_reset_keeps_the_standby_which_then_has_the_empty_state(stack, tmp_path):
    scene = Scene(stack, tmp_path)
    assert scene.cluster.post("pipeline-groups/g/reset-state?wait=9", {}).status < 300
    first = wait_until(lambda: [r["seq"] for r in scene.sums.results[1:] if r["sum"] == r["seq"] > 1], 30, "the reset")
    scene.assert_same_pair()
    scene.kill_primary()
    scene.wait_revision(0)
    scene.source.stop().wait_acked()
    assert scene.sums.wait_distinct(scene.source.sent)
    assert [r["sum"] for r in scene.sums.results] == [
        sum(range(first[0] if seq >= first[0] else 0, seq + 1)) for seq in range(scene.source.sent)
    ]


def test_standby_stays_while_a_removed_session_drains(stack, tmp_path):
    """The messages that the removed session had queued must reach the same streams on both workers."""
    scene = Scene(stack, tmp_path, PROGRAM + 'stream Wide = Any.from(mq, topic: "in/#").aggregate(n: count())\n')
    scene.edit(1, query="&allow_state_reset=true")
    wait_until(lambda: len(scene.cluster.events_of("placement_running")) == 2, 30, "the end of the update")
    scene.assert_same_pair()
    scene.kill_primary()
    scene.wait_revision(1)
    scene.assert_exact()


@pytest.mark.parametrize("interruption", [None, "crash", "shutdown"])
def test_inputs_are_queued_while_a_large_state_is_converted(stack, tmp_path, interruption):
    scene = Scene(stack, tmp_path, PROGRAM + KEYED)
    twice = stack.enter_context(contextlib.closing(Sink(scene.cluster.broker.port, ["twice"], 2, "twice")))

    def send(ids):
        scene.source.client.publish("ids", json.dumps({"ids": list(ids)}), qos=1).wait_for_publish()

    for first in range(0, KEYS, 1000):
        send(range(first, first + 1000))
    send([0])
    wait_until(lambda: twice.count == 1, 120, "all keys")
    scene.put(revision(1, PROGRAM + KEYED.replace("n: count()", "n: count(), top: max(id)")), wait=0)
    if interruption:
        wait_until(lambda: scene.pair[0].metric("perun_pipeline_events_in_total") < KEYS // 1000, 60, "the edit", 0.001)
    if interruption == "crash":
        scene.kill_primary()
    elif interruption == "shutdown":
        assert scene.pair[0].process.terminate() == 0

    listings = []

    def list_until_converted():
        listings.append(scene.cluster.api().get("pipelines/g/p/state?stream=Keyed&limit=1"))
        return scene.sums.results[-1]["revision"] == 1

    wait_until(list_until_converted, 60, "the conversion", 0.01)
    assert all(
        r.status >= 500 or r.json["unavailable"] or r.json["entries"] for r in listings
    ), "the state looked empty"
    scene.wait_revision(1)
    if not interruption:
        assert scene.connections() == 1
        scene.assert_same_pair()
        scene.kill_primary()
    send(range(1, KEYS, KEYS // 100))
    wait_until(lambda: twice.count == 101, 60, "the keys from before the edit")
    scene.assert_exact()
