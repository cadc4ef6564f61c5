"""A filter with QoS 2 on a mosquitto as installed: its worker dies at any byte, and each event comes out once. DEATHS=1000 searches longer."""
import json
import os
import random
import select
import signal
import socket
import struct
import time

import pytest

from tests.harness.cluster import Broker, binary
from tests.harness.load import Sink, Source, compare
from tests.harness.process import Process

DEATHS = int(os.environ.get("DEATHS", "12"))
SEED = os.environ.get("SEED", "1")
ROUND = 60                               # events between two; mosquitto keeps 1,000 for a client that is away
BYTES_MAX = 4000                         # more than a worker writes for them
# mosquitto forgets that an input of QoS 2 was acknowledged if the next connection ends before it has said so there (docs/guarantees.md).
BYTES_MIN = {1: 1, 2: 300}
PAUSE_EVERY = 10                         # deaths: then everything comes out before the next, so that its queue is never full
PATIENCE_S = 300                         # only guards against hanging
QUOTA = 20                               # publications of QoS 2 that mosquitto takes from one client at a time


class Wire:
    """Between workers and the broker: passes bytes on, counts those to the broker, and ends all connections when told."""

    def __init__(self, broker):
        self.broker = broker
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.port = self.listener.getsockname()[1]
        self.other = {}                  # socket -> the one at the other end
        self.to_broker = set()           # sockets of workers

    def _accept(self):
        worker, broker = self.listener.accept()[0], socket.create_connection((self.broker.host, self.broker.port))
        for end in (worker, broker):
            end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.other.update({worker: broker, broker: worker})
        self.to_broker.add(worker)

    def _end(self, socket_of_pair):
        for end in (self.other.pop(socket_of_pair), socket_of_pair):
            self.other.pop(end, None)
            self.to_broker.discard(end)
            end.close()

    def run(self, is_over, bytes_left=1 << 40):
        """Until is_over(), or until so many bytes have reached the broker."""
        deadline = time.monotonic() + PATIENCE_S
        while bytes_left > 0 and not is_over():
            assert time.monotonic() < deadline, "not all events have come out"
            for end in select.select([self.listener, *self.other], [], [], 0.01)[0]:
                if end is self.listener:
                    self._accept()
                    continue
                if end not in self.other:                # its pair has just ended
                    continue
                data = end.recv(65536)
                if end in self.to_broker:
                    data = data[:bytes_left]
                    bytes_left -= len(data)
                if data:
                    self.other[end].sendall(data)
                else:
                    self._end(end)

    def cut(self, is_reset):
        """is_reset: what the broker has not read is lost, as when a killed process leaves unread bytes."""
        for end in list(self.to_broker):
            if is_reset:
                self.other[end].setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            self._end(end)


@pytest.mark.parametrize("version, inputs", [("3.1.1", 1), ("5", 2)])
def test_at_whatever_byte_a_worker_dies_nothing_is_lost_or_doubled(tmp_path, version, inputs):
    chance, outputs = random.Random(f"{SEED} {inputs}"), ["out/a", "out/b"]
    broker = Broker(tmp_path)
    broker.config.write_text(f"listener {broker.port} 127.0.0.1\nallow_anonymous true\nlog_dest stderr\n")
    broker.start()
    wire = Wire(broker)
    program = f'connector mq = mqtt(host: "127.0.0.1", port: {wire.port}, qos: 2, version: "{version}", client_id: "exact")\n'
    for number, topic in enumerate(outputs):                                    # one input, two outputs
        program += f'stream S{number} = SensorReading.from(mq, topic: "in").where(temperature > 50.0).to(mq, topic: "{topic}")\n'
    (tmp_path / "exact.vpl").write_text(program)
    worker = Process("perun", [binary(), "run", "-f", tmp_path / "exact.vpl"], tmp_path).start()
    wire.run(lambda: any("state=running" in line for line in worker.lines))
    sink, source = Sink(broker.port, outputs, qos=2), Source(broker.port, ["in"], qos=inputs)
    source.client.max_inflight_messages_set(QUOTA)

    def has_all():
        return sink.distinct() >= len(outputs) * len(source.expected("in"))
    for death in range(DEATHS):
        if death % PAUSE_EVERY == 0:
            wire.run(has_all)
        source.publish(ROUND)
        wire.run(has_all, chance.randint(BYTES_MIN[inputs], BYTES_MAX))
        worker.kill()
        wire.cut(is_reset=chance.random() < 0.5)
        worker.start()
    wire.run(has_all)
    wire.run(lambda: sink.wait_quiet(0.05))
    source.close()
    for topic in outputs:
        result = compare(source, sink, {"in": topic})
        assert result["received"] == result["expected"] == DEATHS * ROUND // 2 and result["lost"] + result["doubled"] == [], (topic, result)
    worker.kill()
    sink.close()
    broker.stop()


@pytest.mark.parametrize("operators", ["", ".window(1).aggregate(seq: last(seq), pad: last(pad))"],
                         ids=["stateless", "stateful"])
@pytest.mark.parametrize("fault, messages, batch, pad_bytes", [("kill", 11, 420, 0), ("restart", 40, 1, 60000)],
                         ids=["kill-4096-results", "broker-restart-1-MiB"])
def test_a_backlog_that_fills_the_outbox_during_recovery_is_delivered_once(tmp_path, operators, fault, messages, batch,
                                                                           pad_bytes):
    broker = Broker(tmp_path).start()
    program = (f'connector mq = mqtt(host: "127.0.0.1", port: {broker.port}, client_id: "backlog")\n'
               f'stream S = E.from(mq, topic: "in"){operators}.to(mq, topic: "out", qos: 2)\n')
    worker = Process("perun", [binary(), "run", "-c", program], tmp_path).start()
    worker.wait_line("state=running", PATIENCE_S)
    if fault == "kill":
        worker.kill()
    else:
        worker.signal(signal.SIGSTOP)
        broker.restart()
    sink, source, total = Sink(broker.port, ["out"]), Source(broker.port, ["in"]), messages * batch
    for first in range(0, total, batch):
        events = [{"seq": seq, "pad": "x" * pad_bytes} for seq in range(first, first + batch)]
        source.client.publish("in", json.dumps(events), qos=1).wait_for_publish(PATIENCE_S)
    if fault == "kill":
        worker.start()
    else:
        worker.signal(signal.SIGCONT)
    assert sink.wait_distinct(total), f"{sink.count} of {total} results arrived"
    sink.wait_quiet()
    assert (list(sink.arrivals["out"]), sink.count) == (list(range(total)), total)
    worker.kill()
    source.close()
    sink.close()
    broker.stop()
