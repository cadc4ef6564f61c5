"""Tests user properties and the retain flag with a real broker. mosquitto_pub encodes the messages."""
import json
import subprocess

import pytest

from tests.harness.cli import perun
from tests.harness.cluster import Cluster
from tests.harness.load import Sink
from tests.harness.process import wait_until
from tests.harness.stateful import placement_of, wait_in_sync, wait_moved, with_state_dirs
from tests.process.cli.trace_test import Tracing
from tests.process.docs.examples_test import EXAMPLES


class Outputs(Sink):
    def __init__(self, cluster, topic):
        self.payloads = []
        super().__init__(cluster.broker.port, [topic], qos=2, client_id=f"outputs-{id(self)}")

    def _on_message(self, _client, _data, message):
        self.payloads.append(json.loads(message.payload))

    def wait(self, count):
        wait_until(lambda: len(self.payloads) >= count, 60, f"{count} outputs")
        self.close()
        return self.payloads


@pytest.fixture(scope="module")
def plant(tmp_path_factory):
    cluster = Cluster(coordinators=1, workers=2, coordinator_flags=["--state-wait", "600"])
    with with_state_dirs(cluster, tmp_path_factory.mktemp("state")):
        cluster.add_mqtt_connector("plant")
        yield cluster


def publish(cluster, topic, *headers, payload="{}", retain=False):
    argv = ["mosquitto_pub", "-V", "5", "-p", str(cluster.broker.port), "-q", "1", "-t", topic, "-m", payload]
    argv += ["-D", "publish", "content-type", "application/json"] + ["-r"] * retain
    for header in headers:
        argv += ["-D", "publish", "user-property", *header]
    subprocess.run(argv, check=True, timeout=60)


@pytest.mark.parametrize("client", ["native", "paho"])
def test_rules_and_trace_read_headers_and_the_retain_flag(plant, client):
    plant.add_mqtt_connector(client, client=client)
    outputs = Outputs(plant, "out")
    publish(plant, client, ("a", "1"), ('"é', "\\"), ("a", "2"), ("empty", ""), retain=True)
    sink = f'to({client}, topic: "out", payload: [header("a"), headers(), is_retained()])'
    source = f'stream S = E.from({client}, topic: "{client}").where(header("a") != "skip" or v == 1).{sink}'
    plant.deploy(client, {"p": source})
    publish(plant, client, payload='{"v":1}', retain=True)
    assert outputs.wait(2) == [["2", {"a": "2", '"é': "\\", "empty": ""}, True], [None, {}, False]]
    with Tracing(plant, f"{client}/p") as trace:
        trace.line_with("is running")
        publish(plant, client, ("a", "3"))
        assert " out: out " in trace.line_with('+headers{"a":"3"}')


def test_home_assistant_finds_the_sensor_and_its_state_after_a_restart(plant):
    """Each subscriber connects after the reading was sent, and follows the announcement as Home Assistant does."""
    publish(plant, "climate/hall", payload='{"celsius":5}', retain=True)
    assert perun(plant, "apply", str(EXAMPLES / "home-assistant")).returncode == 0
    publish(plant, "climate/hall", payload='{"celsius":20.5}', retain=True)
    for _ in range(2):
        [config] = Outputs(plant, "homeassistant/sensor/+/+/config").wait(1)
        assert Outputs(plant, config["state_topic"]).wait(1) == [20.5]


def test_standby_and_journal_keep_the_metadata_of_buffered_events_and_table_rows(plant):
    publish(plant, "rows/1", ("id", "a"), ("site", "north"), retain=True)
    outputs, seen = Outputs(plant, "buffered"), Outputs(plant, "seen")
    publish(plant, "in", ("id", "a"), ("n", "0"), retain=True)
    program = """stream Rows = Row.from(plant, topic: "rows/+").emit(site: header("site"))
stream In = E.from(plant, topic: "in").to(plant, topic: "seen", qos: 2)
stream Out = In.window(4).lookup(Rows, header("id"))
    .to(plant, topic: "buffered", qos: 2, payload: [header("n"), Rows.site, is_retained()])"""
    plant.deploy("g", {"p": program})
    wait_in_sync(plant)
    publish(plant, "in", ("id", "a"), ("n", "1"))
    seen.wait(2)
    primary = plant.worker(placement_of(plant)[0])
    primary.process.kill()
    wait_moved(plant, primary.id)
    seen = Outputs(plant, "seen")
    publish(plant, "in", ("id", "a"), ("n", "2"))
    seen.wait(1)
    survivor = plant.worker(placement_of(plant)[0])
    survivor.process.kill()
    survivor.start()
    publish(plant, "in", ("id", "a"), ("n", "3"))
    assert outputs.wait(4) == [[str(n), "north", n == 0] for n in range(4)]
