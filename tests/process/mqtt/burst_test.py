"""Tests that a filter loses no burst on a broker with default limits, which queues 1,000 messages per client.

Mosquitto 2.0.11 obeys the Receive Maximum only until the first acknowledgement, so these tests hold those back."""
import threading

import pytest

from tests.harness.broker import Bridge, Broker
from tests.harness.cluster import Cluster
from tests.harness.process import wait_until
from tests.harness.site import Site

BURST = 3000
UNACKED_MAX = 40  # The inputs that a direct pipeline with several connections processes ahead.
FILTER = 'stream S = E.from(mq, topic: "in/x").where(seq % 50 == 0).to({sink}, topic: "out/f", payload: seq)'


@pytest.fixture
def site():
    cluster = Cluster(coordinators=1, workers=1)
    cluster.broker = Broker(cluster.folder, is_stock=True)
    with cluster, Site(cluster) as opened:
        opened.bridge = Bridge(cluster.broker.port).open()
        opened.callback(opened.bridge.cut)
        yield opened


@pytest.mark.parametrize(
    "params, sink, fields",
    [
        ({}, "mq", {}),
        ({"client": "paho"}, "mq", {}),
        ({"dead_letter_topic": "letters"}, "mq", {}),
        ({}, "mq", {"replicas": 2}),
        ({}, "far", {"feed": "none"}),
    ],
    ids=["plain", "paho", "dead_letters", "replicas", "other_connection"],
)
def test_a_filter_loses_no_burst(site, params, sink, fields):
    is_open = threading.Event()
    site.callback(is_open.set)
    site.cluster.add_mqtt_connector(port=str(site.bridge.port), response_timeout_ms="60000", **params)
    site.cluster.add_mqtt_connector("far")
    site.cluster.deploy("g", {"p": {"source": FILTER.format(sink=sink), **fields}})
    site.bridge.to_target = lambda data: is_open.wait() and data
    site.publish(BURST)
    is_open.set()
    wait_until(lambda: sorted(site.results["f"]) == list(range(0, BURST, 50)), what="all results")


def test_a_filter_beside_a_dead_sink_keeps_the_burst_and_repeats_few_results(site):
    source = FILTER.format(sink="mq").replace(".where(seq % 50", '.to(far, topic: "copy").where(seq % 5')
    site.cluster.add_mqtt_connector()
    site.cluster.add_mqtt_connector("far", port=str(site.bridge.port))
    site.cluster.deploy("g", {"p": {"source": source, "feed": "none"}})
    site.bridge.cut()
    site.publish(BURST)
    wait_until(lambda: len(site.results["f"]) >= UNACKED_MAX // 5, what="the first results")
    site.restart_workers()
    site.bridge.open()
    wait_until(lambda: len(set(site.results["f"])) == BURST // 5, 60, "all results")
    assert len(site.results["f"]) <= (BURST + UNACKED_MAX) // 5
