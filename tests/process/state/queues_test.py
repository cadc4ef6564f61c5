"""Tests which pipelines get sink queues, and what happens to a queue that is full, removed, discarded or too old."""
import collections
import queue
import time

import paho.mqtt.client as mqtt
import pytest

from tests.harness.broker import Bridge, Broker
from tests.harness.cli import perun
from tests.harness.cluster import Cluster
from tests.harness.load import Sink, Source, new_client
from tests.harness.postgres import Postgres
from tests.harness.process import wait_until
from tests.harness.stateful import pair, placement_of, standby, wait_in_sync
from tests.harness.webhook import Webhook

READ = 'stream S = SensorReading.from(mq, topic: "in")'
PADDED = READ + f'.emit(seq: seq, padding: "{"x" * 400}")'
ECHO = '.to(mq, topic: "out")'


class Hook:
    """A webhook that is down until `is_up` is set."""

    def __init__(self, scene):
        self.is_up = False
        self.server = scene.enter(Webhook(lambda request: 200 if self.is_up else 503))
        scene.cluster.add_connector("slow", "http", self.params())
        self.to = ".to(slow)"

    def params(self):
        return {"url": self.server.url, "batch": "100"}

    def fail(self):
        self.is_up = False

    def recover(self):
        self.is_up = True

    def received(self):
        return [event["seq"] for event in self.server.events()]


class OtherBroker:
    """A second broker, which the workers reach only until fail() is called."""

    def __init__(self, scene, arguments="qos: 2", **params):
        self.broker = Broker(scene.cluster.folder, name="other").start()
        self.bridge = Bridge(self.broker.port).open()
        self.sink = Sink(self.broker.port, ["far"], qos=2)
        scene.cleanups += [self.broker.stop, self.sink.close]
        scene.cluster.add_mqtt_connector("slow", port=str(self.bridge.port), **params)
        self.to = f'.to(slow, topic: "far", {arguments})'
        self.fail, self.recover = self.bridge.cut, self.bridge.open

    def received(self):
        return [seq for seq, times in self.sink.arrivals_on("far").items() for _ in times]


class Database:
    def __init__(self, scene):
        self.server = scene.enter(Postgres())
        self.server.sql("CREATE TABLE readings (seq bigint, padding text)")
        self.bridge = Bridge(self.server.port).open()
        scene.cluster.add_connector("slow", "postgres", self.server.params(port=self.bridge.port))
        self.to = '.to(slow, table: "readings")'
        self.fail, self.recover = self.bridge.cut, self.bridge.open

    def received(self):
        return [seq for seq, in self.server.sql("SELECT seq FROM readings ORDER BY seq")]


class Scene:
    """A cluster whose pipeline g/p reads the topic "in" and echoes it to "out"."""

    def __init__(self, cluster):
        self.cluster, self.cleanups = cluster, []
        cluster.add_mqtt_connector()
        self.source, self.echo = Source(cluster.broker.port, ["in"]), Sink(cluster.broker.port, ["out"])
        self.cleanups += [self.source.close, self.echo.close]

    def enter(self, server):
        self.cleanups.append(lambda: server.__exit__(None, None, None))
        return server

    def put(self, program, wait=9, **fields):
        spec = {"pipelines": [{"name": "p", "source": program, **fields}]}
        return self.cluster.api().put(f"pipeline-groups/g?wait={wait}", spec)

    def deploy(self, program, **fields):
        response = self.put(program, **fields)
        assert response.status in (200, 201) and response.json["status"] == "running", response
        return response.json

    def publish(self, count):
        """Returns once the pipeline has processed the inputs. A burst would give the echo a backlog of its own."""
        for done in range(0, count, 500):
            self.source.publish(min(500, count - done))
            assert self.echo.wait_distinct(self.source.sent)

    def kill_primary(self):
        primary, _ = pair(self.cluster)
        primary.kill()
        wait_until(lambda: placement_of(self.cluster)[0] not in (None, primary.id), 30, "a takeover")

    def lost(self, kind="outputs_lost"):
        conditions = self.cluster.api().get("conditions").json["conditions"]
        return sum(c["count"] for c in conditions if c["type"] == kind)

    def metric(self, name):
        return sum(worker.metric(name) for worker in self.cluster.workers if worker.is_alive())


@pytest.fixture
def scene(request):
    with Cluster(coordinators=1, workers=getattr(request, "param", 3)) as cluster:
        made = Scene(cluster)
        yield made
        for cleanup in reversed(made.cleanups):
            cleanup()


def wait_received(sink, count):
    wait_until(lambda: len(set(sink.received())) >= count, 60, f"{count} outputs at the sink", every=0.1)
    return sink.received()


# ---- Direct pipelines and feeds ----


def test_only_a_pipeline_that_a_sink_could_hold_up_gets_a_feed(scene):
    hook = Hook(scene)
    scene.cluster.add_mqtt_connector("same")
    scene.cluster.add_mqtt_connector("other", username="other")
    direct = {
        "silent": READ,
        "echo": READ + ECHO,
        "same_connection": READ + '.to(same, topic: "out")',
        "declined": {"source": READ + ECHO + hook.to, "feed": "none"},
    }
    feeds = {
        "webhook": READ + hook.to,
        "other_connection": READ + '.to(other, topic: "out")',
        "two_sources": READ + ECHO + '\nstream T = B.from(other, topic: "b")' + ECHO,
    }
    for name, pipeline in {**direct, **feeds}.items():  # In one group, they would share a feed.
        scene.cluster.deploy(name, {"p": pipeline})
    scene.cluster.deploy("letters", {"p": READ + ECHO}, dead_letter={"connector": "other", "topic": "dead"})
    assert {name for name in {**direct, **feeds} if scene.cluster.placements_of(name)["p"]["standby"]} == set(feeds)
    assert scene.cluster.placements_of("letters")["p"]["standby"]


@pytest.mark.parametrize(
    "program, fields, error",
    [
        (READ + ".emit(n: prev(seq))" + ECHO, {"feed": "none"}, "because it has state. Remove `feed: none`"),
        ("stream T = timer(1s)" + ECHO, {"feed": "none"}, "because it has state"),
        (READ + '.to(mq, topic: "out", qos: 2)', {"feed": "none"}, "because a sink needs output identities"),
        (READ, {"feed": "no name"}, "pipelines[0].feed must be none or a name"),
        (READ, {"feed": "none", "buffer": "2MiB"}, "remove buffer and on_full"),
        (READ, {"buffer": "512KiB"}, "pipelines[0].buffer must be a size from 1MiB"),
        (READ, {"on_full": "wait"}, "pipelines[0].on_full must be discard or block"),
    ],
)
def test_invalid_settings_are_refused(program, fields, error):
    with Cluster(coordinators=1, workers=0) as cluster:
        cluster.add_mqtt_connector()
        response = cluster.api().put("pipeline-groups/g", {"pipelines": [{"name": "p", "source": program, **fields}]})
        assert response.status == 422 and error in response.json["error"], response


def test_direct_pipeline_becomes_a_feed_and_back_without_a_loss(scene):
    hook = Hook(scene)
    hook.recover()
    scene.deploy(READ + ECHO + hook.to, feed="none")
    scene.source.start(200)
    assert "gets a log and a standby" in str(scene.deploy(READ + ECHO + hook.to)["diagnostics"])
    wait_in_sync(scene.cluster)
    scene.deploy(READ + ECHO + hook.to, feed="none")
    scene.source.stop()
    assert set(wait_received(hook, scene.source.sent)) == set(range(scene.source.sent))
    assert scene.cluster.events_of("state_lost") == scene.cluster.events_of("session_lost") == []


def test_replicas_of_a_stateless_feed_deliver_their_queues_when_they_are_removed(scene):
    hook = Hook(scene)
    scene.deploy(READ + ECHO + hook.to, replicas=3)
    scene.publish(600)
    assert scene.put(READ + ECHO + hook.to, replicas=1).status == 200
    hook.recover()
    assert set(wait_received(hook, 600)) == set(range(600))
    wait_until(lambda: len(scene.cluster.placements()) == 1, 30, "the removed replicas to finish")
    assert scene.lost() == 0


def test_paho_source_loses_nothing_in_a_kill_behind_a_slow_sink(scene):
    hook = Hook(scene)
    scene.cluster.add_mqtt_connector("paho", client="paho")
    scene.deploy('stream S = SensorReading.from(paho, topic: "in")' + ECHO + hook.to)
    wait_in_sync(scene.cluster)
    scene.publish(200)
    scene.kill_primary()
    hook.recover()
    assert wait_received(hook, 200) == list(range(200))


# ---- A full buffer ----


@pytest.mark.parametrize("kind", [Hook, OtherBroker])
def test_full_buffer_counts_every_discarded_output_across_a_takeover(scene, kind):
    slow = kind(scene)
    scene.deploy(PADDED + ECHO + slow.to, buffer="1MiB")
    wait_in_sync(scene.cluster)
    slow.fail()
    scene.publish(4000)
    wait_until(lambda: scene.metric("perun_pipeline_lost_total"), 30, "a discard")
    scene.kill_primary()  # It has not reported its last discards yet.
    scene.publish(2000)
    slow.recover()
    wait_until(lambda: 5999 in slow.received(), 60, "the newest output", every=0.1)
    wait_until(lambda: len(slow.received()) + scene.lost() == 6000, 30, "delivered + discarded = produced", every=0.1)
    assert slow.received() == sorted(set(slow.received()))
    assert slow.received()[:1024] == list(range(1024))


def test_large_outputs_do_not_displace_small_ones(scene):
    hook = Hook(scene)
    wide = "if seq % 25 == 0 then range(10000) else null"  # About 48 KiB. The send window alone exceeds the buffer.
    scene.deploy(READ + f".emit(seq, wide: {wide})" + ECHO + hook.to, buffer="1MiB")
    wait_in_sync(scene.cluster)
    scene.publish(2000)
    # The metric also counts uncommitted discards, whose outputs the standby would still deliver.
    wait_until(scene.lost, 30, "a committed discard")
    scene.kill_primary()
    scene.publish(500)
    hook.recover()
    wait_until(lambda: len(hook.received()) + scene.lost() == 2500, 60, "delivered + discarded = produced", every=0.1)
    assert scene.lost() > 0 and [seq for seq in hook.received() if seq % 25] == [n for n in range(2500) if n % 25]


def test_burst_that_exceeds_the_buffer_costs_a_healthy_sink_nothing(scene):
    burst = f'.select(parts: range(2500)).unnest(parts).emit(seq: value, n: prev(value), padding: "{"x" * 2000}")'
    scene.deploy(READ + burst + ECHO, buffer="1MiB")
    scene.source.publish(1).wait_acked()
    wait_until(lambda: 2499 in scene.echo.seen("out"), 60, "the newest output", every=0.1)
    assert (scene.echo.distinct(), scene.lost()) == (2500, 0)


def test_takeover_of_a_shared_feed_during_a_burst_costs_a_healthy_sink_nothing(scene):
    def respond(_request):
        if primary.is_alive():
            primary.kill()
        return 200

    hook = scene.enter(Webhook(respond))
    scene.cluster.add_connector("hook", "http", {"url": hook.url, "batch": "500"})
    burst = f'.where(seq == 0).select(parts: range(2500)).unnest(parts).emit(seq: value, padding: "{"x" * 1000}")'
    sources = {"p": READ + burst + ".to(hook)", "q": READ + ".emit(seq, n: prev(seq))" + ECHO}
    scene.cluster.deploy("g", {name: {"source": source, "buffer": "1MiB"} for name, source in sources.items()})
    scene.cluster.wait_standbys("g")
    placements = scene.cluster.placements_of("g")
    assert placements["p"]["feed_id"] == placements["q"]["feed_id"] is not None
    primary = scene.cluster.worker(placements["p"]["worker_id"])
    scene.source.publish(1).wait_acked()
    wait_until(lambda: 2499 in (event["seq"] for event in hook.events()), 60, "the newest output", every=0.1)
    assert (len({event["seq"] for event in hook.events()}), scene.lost()) == (2500, 0)


def test_full_buffer_counts_every_discarded_input_across_a_takeover(scene):
    scene.deploy(READ + ".emit(seq, previous: prev(seq))" + ECHO, buffer="1MiB")
    assert scene.cluster.api().post("pipeline-groups/g/pause?wait=9", {}).json["status"] == "paused"
    scene.source.publish(12000).wait_acked()
    wait_until(lambda: scene.metric("perun_pipeline_lost_total"), 30, "a discard")
    scene.kill_primary()
    assert scene.cluster.api().post("pipeline-groups/g/resume", {}).status == 200
    wait_until(lambda: 11999 in scene.echo.seen("out"), 60, "the newest input", every=0.1)
    wait_until(lambda: scene.echo.distinct() + scene.lost("inputs_lost") == 12000, 30, "the count", every=0.1)
    assert scene.lost() == 0


def test_lower_buffer_applies_to_an_existing_backlog(scene):
    hook = Hook(scene)
    scene.deploy(PADDED + ECHO + hook.to)
    scene.publish(5000)
    assert scene.put(PADDED + ECHO + hook.to, buffer="1MiB").status == 200
    wait_until(scene.lost, 30, "a discard")
    hook.recover()
    wait_until(lambda: len(hook.received()) + scene.lost() == 5000, 60, "delivered + discarded = produced", every=0.1)


def test_blocking_buffer_loses_nothing(scene):
    hook = Hook(scene)
    scene.deploy(PADDED + ECHO + hook.to, buffer="1MiB", on_full="block")
    scene.source.publish(5000).wait_acked()
    assert scene.echo.wait_distinct(500) and scene.echo.wait_quiet(1) and scene.echo.distinct() < 5000
    scene.kill_primary()
    hook.recover()
    assert wait_received(hook, 5000) == list(range(5000))
    assert scene.echo.wait_distinct(5000) and scene.lost() == 0


# ---- Removed sinks ----


@pytest.mark.parametrize("kind", [Hook, OtherBroker, Database])
def test_queue_of_a_removed_sink_drains_after_a_takeover_and_another_edit(scene, kind):
    slow = kind(scene)
    scene.deploy(PADDED + ECHO + slow.to)
    slow.fail()
    scene.publish(1500)
    scene.deploy(PADDED + ECHO)
    scene.publish(10)
    scene.kill_primary()
    scene.deploy(PADDED + ".where(seq >= 0)" + ECHO)
    slow.recover()
    assert wait_received(slow, 1500) == list(range(1500))
    assert scene.lost() == 0


@pytest.mark.parametrize("kind", [Hook, OtherBroker, Database])
def test_takeover_during_the_drain_of_a_removed_sink_repeats_only_what_the_sink_allows(scene, kind):
    slow = kind(scene)
    scene.deploy(PADDED + ECHO + slow.to)
    slow.fail()
    scene.publish(6000)
    scene.deploy(PADDED + ECHO)
    primary, _ = pair(scene.cluster)
    slow.recover()
    wait_until(slow.received, 30, "the drain to start", every=0.001)
    primary.kill()
    received = collections.Counter(wait_received(slow, 6000))
    assert set(received) == set(range(6000)) and max(received.values()) <= (2 if kind is Hook else 1)


def test_queue_of_a_removed_broker_drains_together_with_its_session(scene):
    slow = OtherBroker(scene)
    scene.deploy(READ + ECHO + slow.to + '\nstream Far = B.from(slow, topic: "b")')
    slow.fail()
    scene.publish(1500)
    scene.deploy(READ + ECHO)
    scene.kill_primary()
    slow.recover()
    assert wait_received(slow, 1500) == list(range(1500))


def test_shards_of_a_stateless_feed_change_without_confirmation_once_the_queues_are_empty(scene):
    hook = Hook(scene)
    program = READ.replace('"in"', '"+"') + ECHO.replace("out", "far/out") + hook.to
    scene.deploy(program)
    scene.source.publish(300).wait_acked()
    wait_until(lambda: scene.metric("perun_pipeline_events_in_total") == 300, 30, "the inputs")
    program = program.removesuffix(hook.to)
    scene.deploy(program)
    response = scene.put(program, wait=0, shards=["in", "b"])
    assert response.status == 200 or response.json["code"] == "shards_busy", response
    hook.recover()
    assert wait_received(hook, 300) == list(range(300))
    wait_until(lambda: scene.put(program, shards=["in", "b"]).status == 200, 30, "the change", every=0.5)
    wait_until(lambda: len(scene.cluster.placements()) == 2 and scene.cluster.are_running(), 30, "the new shards")
    scene.deploy(program + hook.to, shards=["in", "b"])
    scene.deploy(program + hook.to)
    assert scene.lost() == 0 and scene.cluster.events_of("state_lost") == []


def test_rollback_gives_a_removed_sink_its_queue_back(scene):
    slow = OtherBroker(scene)
    scene.deploy(READ + ECHO + slow.to)
    scene.publish(100)
    wait_received(slow, 100)
    slow.fail()
    scene.publish(100)
    scene.deploy(READ + ECHO)
    slow.recover()
    assert scene.cluster.api().post("pipeline-groups/g/rollback?wait=9", {"version": 1}).json["status"] == "running"
    scene.publish(100)
    assert wait_received(slow, 300) == list(range(300))


def test_renamed_connector_keeps_its_queue_in_order(scene):
    hook = Hook(scene)
    scene.cluster.add_connector("renamed", "http", hook.params())
    scene.deploy(READ + ECHO + hook.to)
    scene.publish(500)
    assert scene.put(READ + ECHO + ".to(renamed)").status == 200
    scene.publish(500)
    hook.recover()
    assert wait_received(hook, 1000) == list(range(1000))


def test_discarded_queue_is_counted_and_stays_discarded(scene):
    hook = Hook(scene)
    scene.deploy(READ + ECHO + hook.to)
    scene.publish(1000)
    assert "pass --yes" in perun(scene.cluster, "discard-queue", "g/p", "slow").stderr
    assert "has no queue" in perun(scene.cluster, "discard-queue", "g/p", "typo", "--yes").stderr
    first = scene.cluster.api().post("pipelines/g/p/discard-queue", {"connector": "slow"}).json
    assert first["discarded"] > 0 and first["discarded"] + first["remaining"] == 1000
    wait_until(lambda: scene.lost() == first["discarded"], 30, "the count of discards")
    scene.deploy(READ + ECHO)
    wait_in_sync(scene.cluster)
    result = perun(scene.cluster, "discard-queue", "g/p", "slow", "--yes")
    assert result.stdout == f"connector slow: {first['remaining']} outputs discarded\n", result
    wait_until(lambda: scene.lost() == 1000, 30, "the count of discards")
    scene.kill_primary()
    hook.recover()
    scene.deploy(READ + ECHO + hook.to)
    scene.publish(1)
    assert wait_received(hook, 1) == [1000]


def test_pipeline_is_direct_again_once_its_removed_sink_has_drained(scene):
    hook = Hook(scene)
    scene.deploy(READ + ECHO + hook.to)
    scene.publish(10)
    scene.deploy(READ + ECHO)
    hook.recover()
    wait_received(hook, 10)
    scene.deploy(READ + ECHO + "\n")
    assert standby(scene.cluster) is None


def test_deleting_a_backlog_needs_confirmation(scene):
    hook, api = Hook(scene), scene.cluster.api()
    quiet = {"name": "quiet", "source": 'stream Q = B.from(mq, topic: "b")'}
    scene.cluster.deploy("g", {"p": READ + ECHO + hook.to, "quiet": quiet["source"]})
    scene.cluster.deploy("h", {"p": READ + hook.to})
    scene.publish(100)
    wait_until(lambda: api.get("metrics").body.count(b'"records":100,') == 2, 30, "both backlogs")
    refused = api.put("pipeline-groups/g", {"pipelines": [quiet]})
    assert refused.status == 409 and "Pipeline 'p' has a backlog of 100 records" in refused.json["error"]
    assert scene.put(READ + ECHO + hook.to).status == 200
    assert api.put("pipeline-groups/g?discard_backlog=true", {"pipelines": [quiet]}).status == 200
    assert "--discard-backlog" in perun(scene.cluster, "delete", "group", "h").stderr
    assert api.get("pipeline-groups/h").status == 200
    assert perun(scene.cluster, "delete", "group", "h", "--discard-backlog").returncode == 0


@pytest.mark.parametrize("scene", [2], indirect=True)
def test_deleting_a_backlog_needs_confirmation_without_a_recent_report(scene):
    hook, cluster, api = Hook(scene), scene.cluster, scene.cluster.api()
    cluster.deploy("g", {"p": READ + ECHO + hook.to})
    cluster.deploy("paused", {"p": READ + ".aggregate(n: count())"})
    api.post("pipeline-groups/paused/pause").require_success()
    scene.publish(100)
    wait_until(lambda: api.get("metrics").body.count(b'"records":100,') == 2, 30, "both backlogs")
    wait_until(lambda: b"100 outputs" in api.get("conditions").body, 30, "the condition")

    def expect_refusals(reason):
        for group in ("g", "paused"):
            response = cluster.api().delete(f"pipeline-groups/{group}")
            assert response.status == 409 and reason in response.json["error"], response

    cluster.coordinators[0].process.kill()
    cluster.coordinators[0].start()
    wait_until(lambda: cluster.api().get("pipeline-groups/g?consistency=strong").status == 200, 30, "a leader")
    expect_refusals("a backlog")
    wait_in_sync(cluster)
    scene.kill_primary()
    expect_refusals("a backlog")
    for worker in cluster.workers:
        if worker.is_alive():
            worker.kill()
    wait_until(lambda: b'"records":' not in cluster.api().get("metrics").body, 30, "the loss of the workers")
    expect_refusals("may have a backlog")


# ---- Expiry ----


@pytest.mark.parametrize("scene", [1], indirect=True)  # A move would reset the metric.
@pytest.mark.parametrize("client", ["http", "native", "paho"])
def test_expired_outputs_are_skipped_and_counted(scene, client):
    slow = Hook(scene) if client == "http" else OtherBroker(scene, "expires: 2s", client=client)
    to = ".to(slow, expires: 2s)" if client == "http" else slow.to
    scene.deploy(READ + ECHO + to + "\nstream Kept = S.where(seq == 700)" + to.replace("2s", "1h"))
    slow.fail()
    scene.publish(1500)
    time.sleep(2.1)
    slow.recover()
    wait_until(lambda: scene.metric("perun_pipeline_outputs_expired_total") == 1500, 60, "the outputs to expire")
    scene.publish(1)
    assert wait_received(slow, 2) == [700, 1500]
    assert scene.lost() == 0


@pytest.mark.parametrize("client", ["native", "paho"])
def test_mqtt_5_message_carries_the_remaining_time(scene, client):
    messages, subscriber = queue.Queue(), new_client("v5", None, mqtt.MQTTv5)
    subscriber.on_subscribe = lambda *_: messages.put(None)
    subscriber.on_message = lambda _client, _data, message: messages.put(message)
    subscriber.connect("127.0.0.1", scene.cluster.broker.port)
    subscriber.subscribe("out")
    subscriber.loop_start()
    scene.cleanups += [subscriber.loop_stop, subscriber.disconnect]
    messages.get(timeout=30)
    scene.cluster.add_mqtt_connector("v5", client=client)
    scene.deploy('stream S = SensorReading.from(v5, topic: "in").to(v5, topic: "out", expires: 1h)')
    scene.publish(1)
    assert 3000 < messages.get(timeout=30).properties.MessageExpiryInterval <= 3600
