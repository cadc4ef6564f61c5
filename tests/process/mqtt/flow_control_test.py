"""Tests the send quota, and the retries of outputs that the broker refuses temporarily."""
import contextlib
import itertools
import json

import paho.mqtt.publish
import pytest

from tests.harness.broker import Bridge, Broker
from tests.harness.cluster import Cluster
from tests.harness.load import Sink
from tests.harness.process import wait_until
from tests.harness.sink_scene import SinkScene
from tests.harness.strict_proxy import QUOTA_EXCEEDED, StrictProxy, rate_limit

RECEIVE_MAXIMUM = 10


class Scene(SinkScene):
    """Runs a pipeline whose connector reaches the broker through a StrictProxy."""

    def __init__(self, cluster):
        super().__init__(cluster)
        self.proxy, self.sent = StrictProxy(cluster.broker.port).open(), 0
        self.sink = Sink(cluster.broker.port, [f"{self.name}/+"], client_id=f"{self.name}-sink")
        self.callback(self.proxy.cut)
        self.callback(self.sink.close)

    def run(self, *levels, **params):
        """Deploys a stateless rule with one sink for each QoS level. The group has no dead letter topic."""
        self.levels = levels
        self.put_connector(self.name, "mqtt", {"host": "127.0.0.1", "port": self.proxy.port, **params})
        self.api.post("pipeline-groups?wait=0", self.spec()).require_success()
        self.callback(self.api.discard_group, self.name)
        wait_until(lambda: self.placement()["status"] == "Running", 30, "the pipeline to run")

    def spec(self):
        sinks = "".join(f'.to({self.name}, topic: "{self.name}/{qos}", qos: {qos})' for qos in self.levels)
        source = f'stream S = E.from({self.name}, topic: "{self.name}"){sinks}'
        return {"name": self.name, "pipelines": [{"name": "p", "source": source}]}

    def send(self, messages, batch=1):
        for _ in range(messages):
            self.publish(json.dumps([{"seq": self.sent + n} for n in range(batch)])).wait_for_publish(30)
            self.sent += batch

    def wait_all(self):
        """Returns the number of duplicates for each QoS level."""
        assert self.sink.wait_distinct(self.sent * len(self.levels)), f"{self.sink.distinct()} results arrived"
        self.sink.wait_quiet()
        return {qos: sum(map(len, self.arrivals(qos).values())) - self.sent for qos in self.levels}

    def arrivals(self, qos):
        return self.sink.arrivals_on(f"{self.name}/{qos}")

    def wait_condition(self, kind):
        def find():
            conditions = self.api.get("conditions").json["conditions"]
            return [c for c in conditions if (c.get("group"), c["type"]) == (self.name, kind)]

        return wait_until(find, 30, kind)[0]

    def update(self):
        spec = self.spec()
        spec["pipelines"][0]["source"] = spec["pipelines"][0]["source"].replace(".to(", ".where(seq >= 0).to(", 1)
        self.api.put(f"pipeline-groups/{self.name}?wait=9", spec).require_success()

    def migrate(self):
        old = self.placement()["worker_id"]
        target = next(worker.id for worker in self.cluster.workers if worker.id != old)
        assert self.api.post(f"pipelines/{self.name}/p/migrate", {"target_worker_id": target}).status == 202
        wait_until(lambda: (p := self.placement())["worker_id"] == target and p["status"] == "Running", 30, "the move")


@pytest.fixture(scope="module")
def plant():
    cluster = Cluster(coordinators=1, workers=2)
    cluster.broker = Broker(cluster.folder, extra=f"max_inflight_messages {RECEIVE_MAXIMUM}")
    with cluster:
        yield cluster


@pytest.fixture
def scene(plant):
    with Scene(plant) as started:
        yield started


def test_both_qos_levels_share_the_receive_maximum_across_a_takeover(scene):
    scene.run(2, 1)
    scene.wait_in_sync()
    scene.send(20, batch=100)
    assert scene.sink.wait_distinct(200)
    scene.kill_primary()
    assert scene.wait_all()[2] == 0
    assert scene.proxy.most_in_flight <= RECEIVE_MAXIMUM


@pytest.mark.parametrize("client", ["native", "paho"])
@pytest.mark.parametrize("qos", [1, 2])
def test_temporary_refusals_are_retried_in_order(scene, client, qos):
    codes = itertools.chain([0x97] * RECEIVE_MAXIMUM, [0, 0x80, 0, 0x83, 0x89, 0, 0, 0x97], itertools.repeat(0))
    scene.proxy.refuse = lambda: next(codes)
    scene.run(qos, client=client)
    scene.send(1, batch=30)
    assert scene.wait_all() == {qos: 0}
    assert list(scene.arrivals(qos)) == list(range(30)) and scene.proxy.refusals == RECEIVE_MAXIMUM + 4


@pytest.mark.parametrize("code", [0x80, 0x96])
def test_temporary_disconnects_discard_nothing(scene, code):
    codes = itertools.chain([code] * 3, itertools.repeat(0))
    scene.proxy.refuse, scene.proxy.disconnects = lambda: next(codes), True
    scene.run(1)
    scene.send(5)
    assert scene.wait_all() == {1: 0}


def test_temporarily_refused_subscription_does_not_fail_the_pipeline(scene):
    scene.proxy.subscribe_codes = [QUOTA_EXCEEDED] * 2
    scene.run(1)
    assert not scene.proxy.subscribe_codes
    assert f"{scene.name}/p" not in [event["subject"]["id"] for event in scene.cluster.events_of("placement_failed")]


@pytest.mark.parametrize("qos", [1, 2])
def test_takeover_during_lasting_throttling_loses_nothing(scene, qos):
    scene.run(qos)
    if qos == 2:
        scene.wait_in_sync()
    scene.proxy.refuse = rate_limit(20)
    scene.send(600)
    assert "quota exceeded" in scene.wait_condition("sink_backlog" if qos == 2 else "falling_behind")["cause"]
    scene.proxy.refuse = rate_limit(300)
    scene.kill_primary()
    duplicates = scene.wait_all()[qos]
    assert qos == 1 or (duplicates, list(scene.arrivals(2))) == (0, list(range(600)))


def test_migration_hands_over_the_outputs_that_were_accepted_after_a_refused_one(scene):
    codes = itertools.chain([QUOTA_EXCEEDED], [0] * (RECEIVE_MAXIMUM - 1), itertools.repeat(QUOTA_EXCEEDED))
    scene.proxy.refuse = lambda: next(codes)
    scene.run(2)
    scene.send(1, batch=100)
    wait_until(lambda: scene.proxy.refusals > 1, 30, "a retry")
    scene.migrate()
    scene.proxy.refuse = lambda: 0
    assert scene.wait_all() == {2: 0} and list(scene.arrivals(2)) == list(range(100))


@pytest.mark.parametrize("stop", ["migrate", "update", "kill_primary"])
def test_stateless_pipeline_loses_no_output_that_the_broker_refused_before_it_stopped(scene, stop):
    scene.proxy.refuse = lambda: QUOTA_EXCEEDED
    scene.run(1)
    scene.send(30)
    wait_until(lambda: scene.proxy.refusals > RECEIVE_MAXIMUM, 30, "a retry")
    getattr(scene, stop)()
    assert stop != "migrate" or "quota exceeded" in scene.wait_condition("sink_failing")["cause"]
    scene.proxy.refuse = lambda: 0
    assert scene.wait_all() == {1: 0}


def test_update_to_qos_1_releases_the_last_qos_2_outputs(scene):
    scene.run(2)
    scene.wait_in_sync()
    scene.proxy.refuse = rate_limit(20)
    scene.send(1, batch=25)
    wait_until(lambda: scene.proxy.refusals > 0, 30, "outputs that wait")
    scene.levels = [1]
    scene.api.put(f"pipeline-groups/{scene.name}?wait=9", scene.spec()).require_success()
    scene.levels = [2]
    assert scene.wait_all() == {2: 0}


def test_backpressure_ends_when_large_outputs_are_written_without_an_acknowledgement():
    inputs, pads = 16, ", ".join(["pad"] * 300)  # Each output has 600 KB.
    program = f'stream S = E.from(mq, topic: "in").emit(seq, pads: [{pads}]).to(far, topic: "out")'
    with Cluster(coordinators=1, workers=1) as cluster, contextlib.ExitStack() as stack:
        port = cluster.broker.port
        bridge, sink = Bridge(port).open(), Sink(port, ["out"])
        stack.callback(bridge.cut)
        stack.callback(sink.close)
        cluster.add_mqtt_connector()
        cluster.add_mqtt_connector("far", port=str(bridge.port), response_timeout_ms="600000")
        cluster.deploy("g", {"p": {"source": program, "feed": "none"}})
        bridge.from_target = lambda _: b""
        messages = [("in", json.dumps({"seq": seq, "pad": "x" * 2000}), 1) for seq in range(inputs)]
        paho.mqtt.publish.multiple(messages, hostname="127.0.0.1", port=port)
        assert sink.wait_distinct(inputs), sink.distinct()
