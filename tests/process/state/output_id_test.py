"""Tests that each output of a stateful pipeline has a unique identity, which stays the same when it is repeated."""
import json

import paho.mqtt.client as mqtt
import pytest

from tests.harness.cluster import Cluster
from tests.harness.load import Source, new_client
from tests.harness.process import wait_until
from tests.harness.stateful import placement_of, wait_in_sync
from tests.process.connectors.http_sink_test import Server, deploy

COUNTER = 'stream C = SensorReading.from(mq, topic: "in/0").emit(seq, n: (prev(n) ?? 0) + 1)'


def identities(server):
    return {(seq, head["idempotency-key"]) for (seq, _), (_, head) in zip(server.bodies, server.heads)}


def test_identity_survives_a_takeover_and_an_update_and_is_not_reused_after_recreation():
    """The standby computes the pending output itself. The updated instance inherits it."""
    server = Server(respond=lambda seq, number: 200 if seq == 0 else 503)
    with Cluster(coordinators=1, workers=2) as cluster:
        deploy(cluster, server, COUNTER + ".to(hook)")
        standby = wait_in_sync(cluster)
        source = Source(cluster.broker.port, ["in/0"]).publish(2)
        wait_until(lambda: len(server.heads) >= 2, 30, "the failing request")
        cluster.worker(placement_of(cluster)[0]).kill()
        cluster.worker(standby).process.wait_line("503 Service Unavailable", 30)
        hook = {"name": "hook", "connector_type": "http", "params": {"url": f"http://127.0.0.1:{server.port}/new"}}
        assert cluster.api().put("connectors/hook?wait=0", hook).status == 200
        wait_until(lambda: server.heads[-1][0] == "/new", 30, "the update")
        server.respond = lambda seq, number: 200
        source.publish(1)
        wait_until(lambda: 2 in server.accepted(), 30, "the next output")
        assert cluster.api().discard_group("g").status < 300
        group = {"name": "g", "pipelines": [{"name": "p", "source": COUNTER + ".to(hook)"}]}
        assert cluster.api().post("pipeline-groups?wait=9", group).status == 201
        source.publish(1)
        wait_until(lambda: 3 in dict(identities(server)), 30, "an output of the new pipeline")
        assert sorted(seq for seq, _ in identities(server)) == [0, 1, 2, 3]
        assert len({key for _, key in identities(server)}) == 4
        source.close()
    server.stop()


@pytest.mark.parametrize("client", ["native", "paho"])
def test_mqtt_5_subscribers_receive_the_identity_of_stateful_outputs(client):
    with Cluster(coordinators=1, workers=1) as cluster:
        cluster.add_mqtt_connector(client=client)
        programs = {"a": COUNTER, "b": COUNTER, "stateless": 'stream S = SensorReading.from(mq, topic: "in/0")'}
        pipelines = [{"name": name, "source": f'{text}.to(mq, topic: "out/{name}")'} for name, text in programs.items()]
        pipelines[-1]["feed"] = "none"
        assert cluster.api().post("pipeline-groups?wait=9", {"name": "g", "pipelines": pipelines}).status == 201
        found, subscriptions = {}, []

        def on_message(_client, _data, message):
            properties = dict(getattr(message.properties, "UserProperty", []))
            found[message.topic, json.loads(message.payload)["seq"]] = properties.get("perun-id")

        subscriber = new_client("test-identities", clean=None, protocol=mqtt.MQTTv5)
        subscriber.on_message, subscriber.on_subscribe = on_message, lambda *_: subscriptions.append(True)
        subscriber.connect("127.0.0.1", cluster.broker.port)
        subscriber.subscribe("out/#", 1)
        subscriber.loop_start()
        wait_until(lambda: subscriptions, 20, "the subscription")
        source = Source(cluster.broker.port, ["in/0"]).publish(12)
        wait_until(lambda: len(found) == 36, 30, "all outputs")
        assert {topic for (topic, _), identity in found.items() if identity is None} == {"out/stateless"}
        assert len(set(found.values()) - {None}) == 24
        subscriber.disconnect()
        subscriber.loop_stop()
        source.close()
