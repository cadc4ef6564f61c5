"""Tests the dead letters of a stateless pipeline whose outputs are refused on the connection of their inputs."""
import base64
import contextlib
import json
import threading

import pytest

from tests.harness.broker import Bridge
from tests.harness.cluster import Broker
from tests.harness.load import Sink
from tests.harness.process import wait_until
from tests.harness.run_process import start_program

QOS = [(1, 1), (1, 2), (2, 2)]  # Of inputs and outputs.
QUOTAS = pytest.mark.parametrize("scene", [1, 2, 20], indirect=True)  # The Receive Maximum of the broker.


class Results(Sink):
    def __init__(self, port):
        self.outputs, self.letters = [], []
        super().__init__(port, ["out/allowed", "letters"])

    def _on_message(self, client, data, message):
        event = json.loads(message.payload)
        if message.topic == "letters":
            self.letters.append(json.loads(base64.b64decode(event["payload"]))["seq"])
        else:
            self.outputs.append(event["seq"])


class Scene(contextlib.ExitStack):
    """The broker refuses the outputs of odd numbers."""

    def __init__(self, folder, quota):
        super().__init__()
        (folder / "acl").write_text("topic in\ntopic out/allowed\ntopic letters\n")
        self.folder, broker = (
            folder,
            Broker(folder, extra=f"acl_file {folder}/acl\nmax_inflight_messages {quota}").start(),
        )
        self.callback(broker.stop)
        self.bridge, self.results = Bridge(broker.port).open(), Results(broker.port)
        self.results.client.max_inflight_messages_set(quota)
        self.callback(self.bridge.cut)
        self.callback(self.results.close)

    def run(self, inputs, outputs, params='dead_letter_topic: "letters"', more=""):
        program = (
            f'connector mq = mqtt(host: "127.0.0.1", port: {self.bridge.port}, client_id: "refused", {params})\n'
            f'stream S = E.from(mq, topic: "in", qos: {inputs}).to(mq, topic: "out/${{to}}", qos: {outputs})\n{more}'
        )
        self.qos, self.worker = inputs, start_program(self.folder, "-c", program)
        self.callback(self.worker.kill)
        self.worker.wait_line("state=running", 60)

    def publish(self, numbers):
        for seq in numbers:
            event = {"seq": seq, "to": "denied" if seq % 2 else "allowed"}
            sent = self.results.client.publish("in", json.dumps(event), qos=self.qos)
        sent.wait_for_publish(60)

    def wait(self, count):
        """Waits for the results of the numbers below `count`, and returns the outputs and the dead letters."""
        results = self.results
        wait_until(lambda: len({*results.outputs, *results.letters}) == count, 20, f"{count} results")
        return results.outputs, results.letters


@pytest.fixture
def scene(tmp_path, request):
    with Scene(tmp_path, getattr(request, "param", 20)) as started:
        yield started


@pytest.mark.parametrize("inputs, outputs", QOS)
@QUOTAS
def test_dead_letter_survives_a_kill(scene, inputs, outputs):
    stalled = set()  # The bridge has one thread per connection and direction.

    def stall_at_the_letter(data):
        if threading.current_thread() in stalled:
            return b""
        if b"letters" in data:
            stalled.add(threading.current_thread())
        return data.split(b"letters")[0]

    scene.run(inputs, outputs)
    scene.bridge.to_target = stall_at_the_letter
    scene.publish(range(10))
    wait_until(lambda: stalled, 30, "the first dead letter")
    scene.worker.kill()
    scene.bridge.cut()
    scene.bridge.to_target = lambda data: b"" if threading.current_thread() in stalled else data
    scene.bridge.open()
    scene.worker.start()
    scene.publish([10])
    delivered, letters = scene.wait(11)
    # A queued output is sent again if the kill separates the record of its dead letter from that of its delivery.
    if outputs == 2:
        letters = list(dict.fromkeys(letters))
    assert letters == [1, 3, 5, 7, 9]
    assert sorted(set(delivered)) == [0, 2, 4, 6, 8, 10]


@pytest.mark.parametrize("inputs, outputs", QOS)
@QUOTAS
def test_refusals_do_not_stall_a_backlog_that_fills_the_brokers_quota(scene, inputs, outputs):
    scene.run(inputs, outputs)
    scene.worker.kill()
    scene.publish([1, *range(0, 200, 2), *range(3, 200, 2)])
    scene.worker.start()
    assert scene.wait(200) == (list(range(0, 200, 2)), list(range(1, 200, 2)))


@pytest.mark.parametrize("scene", [1], indirect=True)
@pytest.mark.parametrize("params", ["qos: 1", 'dead_letter_topic: "letters"'])
def test_input_that_fills_the_quota_does_not_block_its_other_output(scene, params):
    scene.run(1, 2, params, 'stream T = S.emit(seq: seq + 1).to(mq, topic: "out/allowed", qos: 1)')
    scene.publish(range(0, 20, 2))
    assert sorted(scene.wait(20)[0]) == list(range(20))


@QUOTAS
def test_two_source_connections_share_the_quota(scene):
    other = (
        f'connector other = mqtt(host: "127.0.0.1", port: {scene.bridge.port}, client_id: "other")\n'
        'stream T = F.from(other, topic: "in", qos: 1).emit(seq: seq + 100).to(mq, topic: "out/denied", qos: 1)'
    )
    scene.run(1, 2, more=other)
    scene.publish(range(100))
    delivered, letters = scene.wait(200)
    assert (delivered, sorted(letters)) == (list(range(0, 100, 2)), [*range(1, 100, 2), *range(100, 200)])


@pytest.mark.parametrize(
    "params, inflight",
    [("qos: 1", 32768), ('dead_letter_topic: "l"', 32768), ('dead_letter_topic: "l", inflight: 7', 7)],
)
def test_receive_maximum_is_wide_unless_inflight_is_set(scene, params, inflight):
    sent = []
    scene.bridge.to_target = lambda data: sent.append(data) or data
    scene.run(1, 1, params)
    assert bytes([0x21, *divmod(inflight, 256)]) in sent[0]
