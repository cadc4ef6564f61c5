"""The contract of every sink, tested with a real cluster. A TCP bridge in front of the receiver injects the faults.

To add a sink, subclass Target and list the class in TARGETS."""
import base64
import contextlib
import json
import subprocess
import threading

import pytest

from tests.harness.broker import Bridge, Broker
from tests.harness.cluster import Cluster
from tests.harness.influxdb import InfluxDB
from tests.harness.kafka import MockKafka
from tests.harness.load import Sink, Source
from tests.harness.nats import JetStream
from tests.harness.postgres import Postgres
from tests.harness.process import free_port, wait_until
from tests.harness.sink_scene import SinkScene
from tests.harness.webhook import Webhook

PASSWORD = "correct-password"


class Target(contextlib.ExitStack):
    """A receiver of events with the fields `seq`, `total` and `value`. It rejects an event whose `value` is "bad"
    instead of a number. The constructor takes a folder and starts the server on `self.port`."""

    kind = None  # The connector type.
    arguments = ""  # The rest of `.to(sink`.
    is_exactly_once = False
    rejection = refusal = None  # Parts of the messages for a bad record and for wrong credentials.

    def params(self, port, password):
        """Returns the connector's parameters, including a response timeout of about a second."""
        raise NotImplementedError

    def rows(self):
        """Returns (seq, total) for each stored event, including duplicates."""
        raise NotImplementedError

    def clear(self):
        raise NotImplementedError


class Http(Target):
    kind, arguments, rejection, refusal = "http", ", key: seq % 7", "422", "401"

    def __init__(self, _folder):
        super().__init__()
        self.server = self.enter_context(Webhook(self.respond))
        self.port = self.server.port

    @staticmethod
    def respond(request):
        if request.headers["authorization"] != f"Bearer {PASSWORD}":
            return 401
        return 422 if any(event["value"] == "bad" for event in request.events) else 200

    def params(self, port, password):
        return {"url": f"http://127.0.0.1:{port}", "token": password, "timeout_ms": 1000, "batch": 8, "parallel": 4}

    def rows(self):
        return [(event["seq"], event["total"]) for event in self.server.events()]

    def clear(self):
        self.server.accepted.clear()


class MqttOverWebSocket(Target):
    """A Mosquitto broker whose ACL forbids the topic of a bad event."""

    kind, arguments, is_exactly_once = "mqtt", ', topic: "rows/${value}", qos: 2', True
    rejection = refusal = "not authorized"

    def __init__(self, folder):
        super().__init__()
        self.port, self.events = free_port(), []
        subprocess.run(["mosquitto_passwd", "-b", "-c", folder / "passwords", "perun", PASSWORD], check=True)
        (folder / "acl").write_text("topic #\nuser perun\ntopic rows/1.5\n")
        access = f"password_file {folder}/passwords\nacl_file {folder}/acl\n"
        broker = Broker(folder, extra=f"{access}listener {self.port} 127.0.0.1\nprotocol websockets").start()
        self.callback(broker.stop)
        subscriber = self.enter_context(contextlib.closing(Sink(broker.port, ["rows/#"])))
        subscriber.client.on_message = lambda _client, _data, message: self.events.append(json.loads(message.payload))
        # Without TCP traffic, Debian's Mosquitto serves WebSocket clients only every 100 ms.
        self.callback(Source(broker.port, ["traffic"], qos=0).start(100).close)

    def params(self, port, password):
        return {"url": f"ws://127.0.0.1:{port}", "username": "perun", "password": password, "response_timeout_ms": 1000}

    def rows(self):
        return [(event["seq"], event["total"]) for event in self.events]

    def clear(self):
        self.events.clear()


class Influx(Target):
    kind, is_exactly_once, rejection, refusal = "http", True, "field type conflict", "authorization failed"

    def __init__(self, folder):
        super().__init__()
        self.server = self.enter_context(InfluxDB(folder, PASSWORD))
        self.port, self.number = self.server.port, 0

    def params(self, port, password):
        url = f"http://127.0.0.1:{port}/write?db=plant"
        # InfluxDB hashes a wrong password for every request, which is slow on a busy machine.
        timeout_ms = 1000 if password == PASSWORD else 30000
        return {"url": url, "username": "perun", "password": password, "timeout_ms": timeout_ms, "batch": 5000}

    def rows(self):
        return [(int(row["seq"]), row["total"]) for row in self.server.query(f"SELECT * FROM m{self.number}")]

    def clear(self):
        self.number += 1
        self.arguments = f', format: "influx", measurement: "m{self.number}"'


class PostgreSQL(Target):
    kind, arguments, is_exactly_once = "postgres", ', table: "totals"', True
    rejection, refusal = "invalid input syntax", "password authentication failed"

    def __init__(self, _folder):
        super().__init__()
        self.server = self.enter_context(Postgres())
        self.port = self.server.port
        self.server.sql("CREATE TABLE totals (seq int, total bigint, value float8)")

    def params(self, port, password):
        return self.server.params(port=port, password=password, timeout_ms=1000)

    def rows(self):
        return self.server.sql("SELECT seq, total FROM totals")

    def clear(self):
        self.server.sql("DELETE FROM totals")


class Nats(Target):
    """A stream whose size limit a header of the bad event exceeds."""

    kind, is_exactly_once, rejection, refusal = "nats", True, "max_msg_size", "Authorization Violation"

    def __init__(self, folder):
        super().__init__()
        self.log = self.enter_context(JetStream(folder))
        self.port, self.number = self.log.server.port, 0

    def params(self, port, password):
        return {"servers": f"127.0.0.1:{port}", "username": "perun", "password": password, "timeout_ms": 1000}

    def rows(self):
        events = [json.loads(record.value) for record in self.log.consume(f"s{self.number}")]
        return [(event["seq"], event["total"]) for event in events]

    def clear(self):
        self.number += 1
        self.log.create(f"s{self.number}", max_msg_size=500)
        padding = f'if value == "bad" then "{"x" * 500}" else null'
        self.arguments = f', topic: "s{self.number}.rows", headers: {{padding: {padding}}}'


class Kafka(Target):
    """A broker whose size limit is exceeded by a header of the bad event, and by a full batch of good events."""

    kind, rejection, refusal = "kafka", "max.message.bytes", "Invalid username or password"

    def __init__(self, folder):
        super().__init__()
        self.log = self.enter_context(MockKafka(folder, brokers=1, password=PASSWORD, request_bytes_max=2000))
        self.port, self.number = self.log.mock.ports[0], 0

    def params(self, port, password):
        self.log.mock.advertised_ports = [port]
        return {"brokers": f"127.0.0.1:{port}", "username": "perun", "password": password, "timeout_ms": 1500}

    def rows(self):
        events = (json.loads(record.value) for record in self.log.consume(f"t{self.number}"))
        rows = list(dict.fromkeys((event["seq"], event["total"]) for event in events))
        assert rows == sorted(rows), "retries must keep the order of a partition"
        return rows

    def clear(self):
        self.number += 1
        self.log.create(f"t{self.number}", partitions=1)
        self.arguments = f', topic: "t{self.number}", headers: {{x: if value == "bad" then "{"x" * 2000}" else null}}'


TARGETS = [
    Kafka,
    Nats,
    MqttOverWebSocket,
    PostgreSQL,
    Http,
    Influx,
]


class Contract(SinkScene):
    """A running total whose first results have reached the target."""

    def start(self, target):
        self.target, self.sent, self.expected = target, 0, []
        self.bridge = Bridge(target.port).open()
        self.callback(self.bridge.cut)
        target.clear()
        self.set_password(PASSWORD)
        self.deploy(f".emit(seq, value, total: (prev(total) ?? 0) + seq).to(sink{target.arguments})")
        self.wait_in_sync()
        self.send()
        self.check()

    def set_password(self, password):
        self.put_connector("sink", self.target.kind, self.target.params(self.bridge.port, password))

    def send(self, bad=()):
        numbers = range(self.sent, self.sent + 50)
        self.sent = numbers.stop
        self.publish([{"seq": seq, "value": "bad" if seq in bad else 1.5} for seq in numbers])
        self.expected += [(seq, seq * (seq + 1) // 2) for seq in numbers if seq not in bad]

    def send_without_response(self):
        """Returns when the target has responded to some outputs. The bridge discards all responses."""
        has_responded = threading.Event()
        self.bridge.from_target = lambda _: has_responded.set() or b""
        self.send()
        assert has_responded.wait(30)

    def check(self, dead_letters=0):
        wait_until(lambda: len(set(self.target.rows())) >= len(self.expected), 60, "all rows", every=0.05)
        rows = self.target.rows()
        assert sorted(rows if self.target.is_exactly_once else set(rows)) == self.expected
        assert len(self.wait_letters(dead_letters)) == dead_letters


@pytest.fixture(scope="module")
def shared():
    with Cluster(coordinators=1, workers=2) as cluster:
        cluster.add_mqtt_connector()
        yield cluster


@pytest.fixture(scope="module", params=TARGETS)
def target(request, tmp_path_factory):
    with request.param(tmp_path_factory.mktemp("target")) as started:
        yield started


@pytest.fixture
def scene(shared, target):
    with Contract(shared) as contract:
        contract.start(target)
        yield contract


def test_kill_with_outputs_in_flight_loses_nothing(scene):
    scene.send_without_response()
    scene.kill_primary()
    scene.bridge.from_target = bytes
    scene.send()
    scene.check()


def test_outage_is_reported_and_loses_nothing(scene):
    scene.bridge.cut()
    scene.send()
    scene.wait_error("refused")
    scene.send()
    scene.bridge.open()
    scene.check()


def test_stalled_response_is_reported_and_loses_nothing(scene):
    scene.send_without_response()
    scene.wait_error()
    scene.bridge.from_target = bytes
    scene.send()
    scene.check()


def test_bad_record_becomes_one_dead_letter_and_its_batch_is_delivered(scene):
    scene.send(bad={50, 71, 72, 99})
    scene.send()
    scene.check(dead_letters=4)
    letters = scene.letters.events()
    assert len({letter["payload"] for letter in letters}) == 4
    for letter in letters:
        assert (letter["reason"], letter["connector"]) == ("output_refused", "sink")
        assert scene.target.rejection in letter["cause"] and b'"bad"' in base64.b64decode(letter["payload"])


def test_undelivered_dead_letters_survive_two_failovers(scene):
    """The second standby joins after the refusals, so it receives the dead letters in a snapshot."""
    scene.letters.respond = lambda request: 503
    scene.send(bad={50, 71})
    scene.check()
    for _ in range(2):
        scene.wait_in_sync()
        scene.kill_primary()
    scene.letters.respond = lambda request: 200
    wait_until(lambda: len({letter["payload"] for letter in scene.letters.events()}) == 2, 30, "both dead letters")


def test_wrong_credentials_are_reported_and_lose_nothing(scene):
    epoch = scene.placement()["epoch"]
    scene.set_password("wrong-password")
    wait_until(
        lambda: (now := scene.placement())["error"] or (now["epoch"] > epoch and now["status"] == "Running"),
        30,
        "the update",
    )
    scene.send()
    assert "wrong-password" not in scene.wait_error(scene.target.refusal)
    scene.set_password(PASSWORD)
    scene.send()
    scene.check()
