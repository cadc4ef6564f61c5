"""Tests that a rule counts each result of another rule once, although the writer repeats results after a crash."""
import dataclasses
import threading
import time

import paho.mqtt.client as mqtt
import pytest
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

from tests.harness.broker import Bridge
from tests.harness.broker_emulator import Emulator
from tests.harness.cluster import Cluster
from tests.harness.load import new_client
from tests.harness.process import wait_until
from tests.harness.site import Site, rule
from tests.process.cluster.format_test import previous_release, upgrade

REPEATED_MAX = 4096
SERIES = "9f3c61d2a07be415"
FILTER = 'stream S = E.from(up, topic: "in/x").where(seq >= 0).to(up, topic: "out/mid")'
STATEFUL = 'stream S = E.from(up, topic: "in/x").emit(seq, n: (prev(n) ?? 0) + 1).to(up, topic: "out/mid")'
READER = rule("a", "out/mid").replace('"out/mid"', '"out/mid", type: null')
COUNTER = 'stream S = E.from(mq, topic: "mid/+").aggregate(n: count(), v: last(v)).to(mq, topic: "out/a", qos: 2, payload: [n, v])'


class Chain(Site):
    """The writer's connector `up` has another name and port than the reader's connector `mq`."""

    def __init__(self, cluster):
        super().__init__(cluster)
        self.emulator = self.enter_context(Emulator(cluster.broker.port))
        cluster.add_mqtt_connector()
        cluster.add_mqtt_connector("up", port=str(self.emulator.port), response_timeout_ms="60000")

    def set_pubacks(self, are_sent):
        self.emulator.rules = dataclasses.replace(self.emulator.rules, sends_pubacks=are_sent)

    def check_repeats(self, crash):
        """Crashes the writer while the broker has 20 results that it has not acknowledged."""
        self.set_pubacks(False)
        expected = len(self.results["mid"]) + 20
        self.publish(20)
        wait_until(lambda: len(self.results["mid"]) >= expected, what="the writer's results")
        self.check("a")
        self.set_pubacks(True)
        crash()
        wait_until(lambda: len(self.results["mid"]) >= expected + 20, what="the repeats")
        self.publish(1)
        self.check("a")

    def has_feed(self, group, name="p"):
        placement = self.cluster.placements_of(group)[name]
        return placement["status"] == "Running" and placement["standby"] is not None


@pytest.mark.parametrize("writer", [STATEFUL, FILTER], ids=["stateful", "filter"])
def test_a_reader_in_the_group_counts_each_result_once(writer):
    with Cluster(coordinators=1, workers=2) as cluster, Chain(cluster) as chain:
        chain.deploy(p=writer, a=READER)
        chain.check_repeats(lambda: chain.fail_over("p"))
        cluster.wait_standbys("g")
        chain.check_repeats(chain.restart_workers)


@pytest.mark.parametrize("first", ["filter", "reader"])
def test_a_filter_has_a_feed_while_another_group_counts_its_results(first):
    with Cluster(coordinators=1, workers=2) as cluster, Chain(cluster) as chain:
        groups = {"h": {"p": FILTER}, "g": {"a": READER}}
        cluster.deploy("other", {"p": FILTER.replace("out/mid", "out/unread")})
        for name in "hg" if first == "filter" else "gh":
            cluster.deploy(name, groups[name])
        cluster.wait_standbys("h")
        chain.check_repeats(chain.restart_workers)
        chain.put_group({"p": FILTER.replace(">= 0", "> -1")}, group="h").require_success()
        cluster.wait_standbys("h")
        assert not chain.has_feed("other")
        assert chain.api.discard_group("g").status < 300
        wait_until(lambda: cluster.are_running(["h/p"]) and not chain.has_feed("h"), what="a direct filter")


def test_running_filters_get_their_feeds_without_a_loss_or_a_repeat():
    with Cluster(coordinators=1, workers=2) as cluster, Chain(cluster) as chain:
        cluster.deploy("h", {"p": FILTER.replace("out/mid", "between")})
        cluster.deploy("i", {"p": FILTER.replace("in/x", "between")})
        with chain.traffic():
            wait_until(lambda: chain.results["mid"], what="the first result")
            chain.deploy(a=READER)
            cluster.wait_standbys("h")
            cluster.wait_standbys("i")
        chain.expect("mid", [{"seq": seq} for seq in range(chain.sent)])


def test_a_filter_of_the_previous_release_gets_its_feed_with_the_upgrade(tmp_path):
    with previous_release(tmp_path, coordinators=1, workers=2) as cluster, Chain(cluster) as chain:
        inline = f'connector own = mqtt(host: "localhost", port: {chain.emulator.port})\n'
        cluster.deploy("g", {"p": inline + FILTER.replace("(up,", "(own,"), "a": READER})
        assert not chain.has_feed("g")
        for node in cluster.nodes():
            upgrade(cluster, node)
        cluster.wait_standbys("g")
        chain.check_repeats(chain.restart_workers)


class Forger(Site):
    """Publishes messages with identities, and records those that the reader must count."""

    def __init__(self, cluster):
        super().__init__(cluster)
        self.counted, self.writer = [], new_client("writer", clean=None, protocol=mqtt.MQTTv5)
        self.writer.connect(cluster.broker.host, cluster.broker.port)
        self.writer.loop_start()
        self.callback(self.writer.loop_stop)
        self.callback(self.writer.disconnect)

    def write(self, identity, value, topic="mid/a", is_counted=True, retain=False):
        properties = Properties(PacketTypes.PUBLISH)
        properties.UserProperty = [("other", "x"), ("perun-id", identity)]
        self.writer.publish(topic, f'{{"v":{value}}}', 1, retain, properties).wait_for_publish()
        self.counted += [value] * is_counted

    def check_count(self):
        self.send("mid/end", {"v": -1})
        self.counted.append(-1)
        self.expect("a", [[n + 1, value] for n, value in enumerate(self.counted)])


@pytest.mark.parametrize("client", ["native", "paho"])
def test_only_the_same_identity_topic_and_payload_is_a_repeat(single, client):
    single.add_mqtt_connector(client=client)
    single.deploy("g", {"a": COUNTER})
    with Forger(single) as site:
        for is_counted in True, False:
            for count, value, topic in (9, 1, "mid/a"), (4, 1, "mid/a"), (4, 2, "mid/a"), (4, 2, "mid/b"):
                site.write(f"{SERIES}-{count}", value, topic, is_counted)
            site.write("0" * 16 + "-4", 2, is_counted=is_counted)
            site.write(f"{SERIES}-{2**64 - 1}", 3, is_counted=is_counted)
            for malformed in "", "x", f"{SERIES}-", f"{SERIES}-0", f"{SERIES}-04", f"{SERIES}-{2**64}", "-" * 5000:
                site.write(malformed, 2)
        site.check_count()


@pytest.mark.parametrize("neighbours", [{}, {"b": rule("b", "mid/+")}], ids=["unshared", "shared"])
def test_identities_survive_an_edit_a_failover_and_restarts_of_the_reader(neighbours):
    with Cluster(coordinators=1, workers=2) as cluster, Forger(cluster) as site:
        cluster.add_mqtt_connector()
        site.deploy(a=COUNTER, **neighbours)
        edit = lambda: site.add("a", COUNTER.replace(".aggregate", ".where(v > -9).aggregate"))
        for count, step in enumerate([edit, site.fail_over, site.restart_workers], 1):
            site.write(f"{SERIES}-{count}", count, retain=True)
            site.check_count()
            step()
            for earlier in range(1, count + 1):
                site.write(f"{SERIES}-{earlier}", earlier, is_counted=False, retain=True)
            site.check_count()
            cluster.wait_standbys("g")


def test_a_writer_sends_no_more_than_a_reader_can_recognize_until_its_standby_knows():
    source = STATEFUL.replace(".from(up", ".from(mq").replace('"out/mid"', '"out/mid", payload: seq')
    with Cluster(coordinators=1, workers=2) as cluster, Site(cluster) as site:
        bridge, is_open, total = Bridge(cluster.broker.port).open(), threading.Event(), REPEATED_MAX + 1000
        site.callback(bridge.cut)
        site.callback(is_open.set)
        cluster.add_mqtt_connector()
        cluster.add_mqtt_connector("up", port=str(bridge.port), response_timeout_ms="60000")
        site.deploy(p=source)
        bridge.from_target = lambda data: is_open.wait() and data
        site.send("in/x", [{"seq": seq} for seq in range(total)])
        wait_until(lambda: site.results["mid"], what="the first result")
        primary = cluster.worker(site.placement("p")["worker_id"])
        wait_until(lambda: primary.metric("perun_pipeline_events_out_total") == total, what="all results to be queued")
        others = [node.process for node in cluster.nodes() if node is not primary]
        for process in others:
            process.freeze()
            site.callback(process.thaw)
        is_open.set()
        wait_until(lambda: len(site.results["mid"]) >= REPEATED_MAX, what="a full window")
        time.sleep(0.3)
        assert len(site.results["mid"]) == REPEATED_MAX
        for process in others:
            process.thaw()
        wait_until(lambda: len(set(site.results["mid"])) == total, what="all results")
