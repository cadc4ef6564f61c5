"""Tests the reason codes that can concern one output or all of them, and the QoS 2 rules of EMQX."""
import base64
import collections
import contextlib
import json
import threading
import time

import paho.mqtt.subscribe
import pytest

from tests.harness.broker import Broker
from tests.harness.cluster import Cluster
from tests.harness.load import Sink
from tests.harness.process import wait_until
from tests.harness.sink_scene import SinkScene
from tests.harness.strict_proxy import DISCONNECT, PUBACK, PUBLISH, PUBREC, StrictProxy, read_packets
from tests.process.mqtt.bad_link_test import shut_down

CONNECT, PUBREL, PINGREQ, PINGRESP, DUP = 1, 6, 12, 13, 8
RESET = -1  # Instead of a reason code.
UNSPECIFIED, NOT_WILLING, RECEIVE_MAXIMUM_EXCEEDED = 0x80, 0x83, 0x93


class Proxy(StrictProxy):
    """code_for(seq) returns the reason code for an output, or 0. Like EMQX, the proxy disconnects on any QoS 2 PUBLISH
    while `unreleased_max` are unreleased."""

    def __init__(self, target):
        super().__init__(target)
        self.code_for, self.unreleased_max, self.unreleased = lambda seq: 0, 100, set()
        self.attempts, self.exceeded, self.has_dup_at_qos_2 = collections.Counter(), 0, False
        self.refused_at, self.connects_after_refusal = [], 0
        self.holds_pings, self.held = False, b""

    def _respond(self, first, body, in_flight):
        qos = first >> 1 & 3
        self.connects_after_refusal += first >> 4 == CONNECT and bool(self.refused_at)
        if first >> 4 == PINGREQ and self.holds_pings and not self.refused_at:
            self.held += bytes([PINGRESP << 4, 0])
            return bytes([PUBACK << 4, 2, 0, 1])  # The client ignores it.
        if first >> 4 == PUBREL:  # It is always forwarded, because the broker may have missed an earlier one.
            (self.unknown_ids.discard if body[:2] in self.unreleased else self.unknown_ids.add)(body[:2])
            self.unreleased.discard(body[:2])
        if first >> 4 != PUBLISH or b'{"seq"' not in body:
            return None
        packet_id = body[2 + int.from_bytes(body[:2], "big") :][:2]
        self.has_dup_at_qos_2 |= qos == 2 and first & DUP != 0
        if qos == 2 and len(self.unreleased) >= self.unreleased_max:
            self.exceeded += 1
            return bytes([DISCONNECT << 4, 2, RECEIVE_MAXIMUM_EXCEEDED, 0])
        seq = json.loads(body[body.rindex(b'{"seq"') :])["seq"]
        self.attempts[seq] += 1
        if not (code := self.code_for(seq)):
            self.unreleased |= {packet_id} if qos == 2 else set()
            return None
        self.refused_at.append(time.monotonic())
        if code == RESET:
            raise ConnectionResetError
        if qos == 0 and not self.disconnects:
            return bytes([PUBACK << 4, 2, 0, 1])  # The output is dropped, and the client ignores this.
        if self.disconnects:
            held, self.held = self.held, b""
            return held + bytes([DISCONNECT << 4, 2, code, 0])
        return bytes([(PUBACK if qos == 1 else PUBREC) << 4, 3, *packet_id, code])


class AwkwardProxy(StrictProxy):
    """Resets the connection on output 100, directly after it has passed on a late PINGRESP. Like some brokers, it reuses
    one packet id, so only one input may be in flight. With `loses_input`, it resets instead of delivering the next."""

    def __init__(self, target):
        super().__init__(target)
        self.loses_input, self.delays_pings, self.acknowledged = False, False, 0
        self._is_testing, self._input_id = threading.Event(), b""

    def _forward(self, source, sink, is_to_target):
        with contextlib.suppress(OSError):
            for head, body in read_packets(source):
                kind = head[0] >> 4
                if is_to_target and kind == PUBLISH and b'{"seq":100' in body:
                    self._is_testing.set()
                    time.sleep(0.05)
                    break
                if kind == PINGRESP and self.delays_pings:
                    self._is_testing.clear()
                    self._is_testing.wait(1.2)
                if not is_to_target and kind == PUBLISH and head[0] & 6:
                    if self.loses_input:
                        self.loses_input = False
                        break
                    at = 2 + int.from_bytes(body[:2], "big")
                    self._input_id, body = body[at : at + 2], body[:at] + b"\0\7" + body[at + 2 :]
                if is_to_target and kind == PUBACK:
                    body = self._input_id + body[2:]
                sink.sendall(head + body)
                self.acknowledged += is_to_target and kind == PUBACK
        shut_down(source, sink)


class Scene(SinkScene):
    def __init__(self, cluster, proxy_class=Proxy):
        super().__init__(cluster)
        self.proxy, self.topic, self.received = proxy_class(cluster.broker.port).open(), f"{self.name}/out", []
        sink = Sink(cluster.broker.port, [self.topic], client_id=f"{self.name}-sink")
        sink.client.message_callback_add(
            self.topic, lambda _c, _d, m: self.received.append(json.loads(m.payload)["seq"])
        )
        self.callback(self.proxy.cut)
        self.callback(sink.close)

    def run(self, qos, client="native", disconnects=False, has_feed=False):
        """By default, the pipeline is direct unless the QoS is 2. Its inputs and outputs share a connection."""
        self.proxy.disconnects = disconnects
        self.settings = {"feed": "none"} if qos < 2 and not has_feed else {}
        params = {"host": "127.0.0.1", "port": self.proxy.port, "client": client, "inflight": 20}
        self.put_connector(self.name, "mqtt", params)
        self.deploy_program(
            f'stream S = E.from({self.name}, topic: "{self.name}"){".distinct(seq)" if has_feed else ""}.emit(seq)'
            f'.to({self.name}, topic: "{self.topic}", qos: {qos}, retain: true, payload: {{seq: seq}})'
        )

    def run_mixed(self, client, others):
        """Every tenth output has QoS 1. The others have the given parameters."""
        self.put_connector(self.name, "mqtt", {"host": "127.0.0.1", "port": self.proxy.port, "client": client})
        sink = f'.to({self.name}, topic: "{self.topic}", payload: {{seq: seq}}, '
        self.deploy_program(
            f'stream In = E.from({self.name}, topic: "{self.name}").distinct(seq)\n'
            f"stream Alarms = In.where(seq % 10 == 0){sink}qos: 1)\n"
            f"stream Others = In.where(seq % 10 != 0){sink}{others})"
        )

    def send(self, numbers):
        for seq in numbers:
            self.publish({"seq": seq}).wait_for_publish(30)

    def wait_received(self, numbers):
        wait_until(lambda: set(numbers) <= set(self.received), 60, "the outputs")

    def retained(self):
        return json.loads(paho.mqtt.subscribe.simple(self.topic, port=self.cluster.broker.port).payload)["seq"]


@pytest.fixture(scope="module")
def plant():
    cluster = Cluster(coordinators=1, workers=1)
    cluster.broker = Broker(cluster.folder, extra="max_inflight_messages 1000")
    with cluster:
        yield cluster


@pytest.fixture
def scene(plant):
    with Scene(plant) as started:
        yield started


@pytest.mark.parametrize(
    "qos, client, disconnects",
    [(1, "native", False), (2, "native", False), (0, "native", True), (2, "native", True), (1, "paho", False)],
)
def test_unwanted_outputs_among_good_ones_become_dead_letters(scene, qos, client, disconnects):
    unwanted = {0, 1, 2, 9, 19, 21, 38}
    scene.proxy.code_for = lambda seq: NOT_WILLING if seq in unwanted else 0
    scene.run(qos, client, disconnects)
    scene.send(range(40))
    wanted = sorted(set(range(40)) - unwanted)
    scene.wait_received(wanted)
    letters = scene.wait_letters(len(unwanted))
    assert [letter["cause"] for letter in letters] == ["implementation-specific error"] * len(unwanted)
    assert qos < 2 or scene.received == wanted


@pytest.mark.parametrize("qos, disconnects", [(1, True), (2, False)])
def test_nothing_is_discarded_while_the_broker_refuses_everything(scene, qos, disconnects):
    is_down = True

    def code_for(seq):
        """Recovers with a preview, which is the worst case for the order."""
        nonlocal is_down
        is_down &= seq != 3 or scene.proxy.attempts[0] < 3
        return UNSPECIFIED if is_down else 0

    scene.proxy.code_for = code_for
    scene.run(qos, disconnects=disconnects)
    scene.send(range(4))
    expected = [0, 1, 2, 3] if qos == 2 else [3, 0, 1, 2, 3]
    wait_until(lambda: len(scene.received) >= len(expected), 60, "the outputs")
    assert scene.received == expected
    assert scene.retained() == 3 and not scene.letters.events()


@pytest.mark.parametrize("client", ["native", "paho"])
@pytest.mark.parametrize("others", ["qos: 0", "qos: 1, expires: 1s"])
def test_a_scan_passes_outputs_that_get_no_response(scene, client, others):
    scene.proxy.code_for = lambda seq: NOT_WILLING if seq == 0 else 0
    scene.run_mixed(client, others)
    scene.send([0])
    wait_until(lambda: scene.proxy.attempts[0] > 1, 30, "the second refusal")
    scene.publish([{"seq": seq} for seq in range(1000) if seq % 10] + [{"seq": 1000}, {"seq": 1010}])
    wait_until(lambda: {1000, 1010} <= set(scene.received), 14, "the alarms, before a scout is due")
    scene.wait_letters(1)
    assert len(scene.received) == len(set(scene.received))


def test_a_written_qos_0_output_does_not_single_out_refused_ones(scene):
    scene.proxy.code_for = lambda seq: UNSPECIFIED
    scene.run_mixed("paho", "qos: 0")
    scene.send([0])
    wait_until(lambda: scene.proxy.attempts[0] > 1, 30, "the second refusal")
    scene.publish([{"seq": seq} for seq in range(1, 50)])
    wait_until(lambda: scene.letters.events() or scene.proxy.attempts[0] > 14, 60, "many refusals")
    scene.proxy.code_for = lambda seq: 0
    scene.wait_received(range(0, 50, 10))
    assert not scene.letters.events()


@pytest.mark.parametrize("qos, unwanted", [(0, [0, 1]), (1, [0, 50])])
def test_resets_cost_only_the_tested_outputs_of_an_input(scene, qos, unwanted):
    scene.proxy.code_for = lambda seq: RESET if seq in unwanted else 0
    scene.run(qos)
    scene.publish([{"seq": seq} for seq in range(60)])
    scene.wait_received(set(range(60)) - set(unwanted))
    assert [json.loads(base64.b64decode(letter["payload"]))["seq"] for letter in scene.wait_letters(2)] == unwanted


@pytest.mark.parametrize("qos", [0, 1])
def test_a_tested_output_becomes_a_dead_letter_and_costs_no_later_input(plant, qos):
    with Scene(plant, AwkwardProxy) as scene:
        scene.proxy.delays_pings = qos == 0
        scene.run(qos)
        scene.send([100])  # Its output is the longest, so the suspect remains.
        scene.wait_letters(1)
        scene.proxy.delays_pings = False
        if qos == 1:
            wait_until(lambda: scene.proxy.acknowledged == 1, 30, "the first acknowledgement")
            scene.publish({"seq": 1})
            wait_until(lambda: scene.proxy.acknowledged == 2, 30, "the second acknowledgement")
            scene.proxy.loses_input = True
            scene.publish({"seq": 1})
            wait_until(lambda: scene.received == [1, 1], 30, "both equal inputs")


def test_one_qos_2_output_passes_a_long_run_of_unwanted_ones(scene):
    run = 40  # Exceeds the window of packet ids.
    scene.proxy.code_for = lambda seq: NOT_WILLING if seq < run else 0
    scene.run(2)
    scene.publish([{"seq": seq} for seq in range(run + 1)])
    scene.wait_received([run])
    scene.send([run + 1])
    scene.wait_letters(run)
    scene.wait_received([run + 1])
    assert scene.received == [run, run + 1]


def test_reconnects_back_off_while_the_broker_disconnects_on_everything(scene):
    scene.proxy.code_for, times = lambda seq: UNSPECIFIED, scene.proxy.refused_at
    scene.run(1, disconnects=True)
    scene.send([0])
    wait_until(lambda: times and time.monotonic() - times[-1] > 2, 60, "a long pause")
    scene.proxy.code_for = lambda seq: 0
    scene.wait_received([0])


def test_a_disconnect_loses_only_the_first_qos_0_output(scene):
    """With a feed, the response to a ping can arrive between the output and the DISCONNECT."""
    scene.proxy.code_for = lambda seq: UNSPECIFIED if seq > 0 and scene.proxy.attempts[seq] == 1 else 0
    scene.run(0, disconnects=True, has_feed=True)
    scene.send([0])
    scene.wait_received([0])
    time.sleep(1.1)  # The next input then causes a ping.
    scene.proxy.holds_pings = True
    scene.send([1])
    wait_until(lambda: scene.proxy.connects_after_refusal, 30, "the next connection")
    scene.send([2])
    scene.wait_received([2])


def test_an_overtaken_output_does_not_replace_the_retained_value(scene):
    scene.proxy.code_for = lambda seq: UNSPECIFIED if seq == 0 and scene.proxy.attempts[0] == 1 else 0
    scene.run(1)
    scene.publish([{"seq": 0}, {"seq": 1}])
    scene.wait_received([0, 1])
    assert scene.retained() == 1


@pytest.mark.parametrize("unreleased_max", [100, 10])
def test_qos_2_stays_within_the_limit_of_unreleased_messages(scene, unreleased_max):
    scene.proxy.unreleased_max = unreleased_max
    scene.run(2)
    scene.publish([{"seq": seq} for seq in range(1000)])
    scene.wait_received(range(1000))
    assert scene.received == list(range(1000)) and not scene.proxy.has_dup_at_qos_2
    assert (scene.proxy.exceeded == 0) == (unreleased_max == 100)
