"""Tests MQTT over WebSocket against Mosquitto. PERUN_KILLS sets the number of failovers."""
import os

import pytest

from tests.harness import certificates, stateful
from tests.harness.cluster import Cluster
from tests.harness.filters import filter_program
from tests.harness.load import Sink, Source
from tests.harness.process import free_port, wait_until
from tests.harness.stateful import standby, wait_in_sync

FAILOVERS = int(os.environ.get("PERUN_KILLS", "2"))


@pytest.fixture(scope="module")
def plant(tmp_path_factory):
    """A cluster whose broker has a listener for each scheme. `connectors` has the parameters to reach them."""
    folder, ws, wss = tmp_path_factory.mktemp("tls"), free_port(), free_port()
    key = "-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -keyout ca.key".split()
    certificates.openssl(folder, "req", "-x509", *key, "-out", "ca.crt", "-subj", "/CN=ca")
    certificates.sign(folder, "broker")
    cluster = Cluster(coordinators=1, workers=3)
    with open(cluster.broker.config, "a", encoding="utf-8") as config:
        config.write(f"listener {ws} 127.0.0.1\nprotocol websockets\nlistener {wss} 127.0.0.1\nprotocol websockets\n")
        config.write(f"certfile {folder}/broker.crt\nkeyfile {folder}/broker.key\n")
    cluster.connectors = {
        "ws": {"url": f"ws://127.0.0.1:{ws}"},
        "wss": {"url": f"wss://127.0.0.1:{wss}/mqtt?token=1", "ca_file": f"{folder}/ca.crt"},
    }
    with cluster:
        yield cluster


@pytest.fixture
def deploy(plant):
    def create(program, **params):
        plant.add_mqtt_connector(**params)
        plant.deploy("g", {"p": program})

    yield create
    plant.api().discard_group("g").require_success()
    plant.api().delete("connectors/mq").require_success()


def fail_over(cluster, is_freeze):
    wait_in_sync(cluster)
    primary = cluster.worker(stateful.placement_of(cluster)[0])
    (primary.process.freeze if is_freeze else primary.process.kill)()
    stateful.wait_moved(cluster, primary.id)
    (primary.process.thaw if is_freeze else primary.start)()


@pytest.mark.parametrize("scheme", ["ws", "wss"])
def test_results_are_exact_through_kills_freezes_and_a_lost_standby(plant, deploy, scheme):
    deploy(stateful.PROGRAM.replace(")\n", ", qos: 2)\n"), **plant.connectors[scheme])
    results = stateful.Results(plant.broker.port, qos=2)
    source = Source(plant.broker.port, ["in/0"]).start(stateful.RATE // 2)
    for at in range(FAILOVERS):
        results.wait_distinct(results.distinct() + 30)
        fail_over(plant, is_freeze=at % 2 == 1)
    victim = plant.worker(wait_in_sync(plant))
    victim.process.kill()
    wait_until(lambda: (standby(plant) or {}).get("worker_id") != victim.id, 30, "the standby to be replaced")
    victim.start()
    wait_until(lambda: source.sent > stateful.LONG, 30, "the long window to be full")
    traffic = Source(plant.broker.port, ["other"], qos=0, client_id="traffic").start(500)  # Keeps Mosquitto polling.
    assert stateful.differences(results.results, stateful.finish(source, results)) == []
    traffic.close()
    assert plant.events_of("state_lost") == []


def test_table_is_loaded_and_large_messages_span_frames(plant, deploy):
    sink, device = Sink(plant.broker.port, ["out"]), Source(plant.broker.port, ["in"])
    device.client.publish("rows/a", '{"offset":7}', 1, retain=True).wait_for_publish()
    program = """stream Rows = Row.from(mq, topic: "rows/+")
stream Out = E.from(mq, topic: "large/+").lookup(Rows, topic(1))
    .emit(seq: len(pad) + Rows.offset, pad).to(mq, topic: "out")"""
    deploy(program, **plant.connectors["wss"])
    device.start(500)  # Without TCP traffic, Debian's Mosquitto serves WebSocket clients only every 100 ms.
    sizes = [0, 126, 16384, 65536, 300_000]
    for size in sizes:
        device.client.publish("large/a", '{"pad":"%s"}' % ("x" * size), 1)
    assert sink.wait_distinct(len(sizes)) and sink.seen("out") == {size + 7 for size in sizes}
    sink.close()
    device.close()


def test_paho_connects_over_websocket(plant, deploy):
    deploy(filter_program("in/0", "out/0"), client="paho", **plant.connectors["ws"])
    sink, source = Sink(plant.broker.port, ["out/0"]), Source(plant.broker.port, ["in/0"])
    source.publish(20)
    assert sink.wait_distinct(10)
    source.close()
    sink.close()
