"""Tests exactly-once delivery with QoS 2 on Mosquitto. The main test kills the worker at random byte offsets of its
MQTT traffic. Set DEATHS=1000 for a longer run."""
import json
import os
import random
import select
import signal
import socket
import struct
import time

import pytest

from tests.harness.cluster import Broker, Cluster
from tests.harness.load import Sink, Source
from tests.harness.run_process import start_program
from tests.harness.stateful import placement_of

DEATHS = int(os.environ.get("DEATHS", "12"))
SEED = os.environ.get("SEED", "1")
ROUND = 10  # Messages between two kills.
BATCH = 3  # Events per message.
BYTES_MAX = 4000  # About as many bytes as a worker sends in one round.
# Minimum bytes before a kill, by input QoS. Mosquitto loses the ack of a QoS 2 input if the next connection also closes
# before the handshake resumes (see the delivery guarantees in the documentation).
BYTES_MIN = {1: 1, 2: 300}
TIMEOUT_S = 300  # Generous, because the machine may be busy.


class CountingProxy:
    """A single-threaded TCP proxy between the worker and the broker that can stop after an exact number of bytes."""

    def __init__(self, broker):
        self.broker = broker
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.port = self.listener.getsockname()[1]
        self.other = {}  # Maps each socket to its counterpart.
        self.to_broker = set()  # Worker-side sockets, whose data is forwarded to the broker.

    def _accept(self):
        worker, broker = self.listener.accept()[0], socket.create_connection((self.broker.host, self.broker.port))
        for end in (worker, broker):
            end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.other.update({worker: broker, broker: worker})
        self.to_broker.add(worker)

    def _close_pair(self, socket_of_pair):
        for end in (self.other.pop(socket_of_pair), socket_of_pair):
            self.other.pop(end, None)
            self.to_broker.discard(end)
            end.close()

    def run(self, is_done, bytes_left=1 << 40):
        """Forwards traffic until is_done() is true or `bytes_left` bytes have been sent to the broker."""
        deadline = time.monotonic() + TIMEOUT_S
        while bytes_left > 0 and not is_done():
            assert time.monotonic() < deadline, "timed out waiting for all outputs"
            for end in select.select([self.listener, *self.other], [], [], 0.01)[0]:
                if end is self.listener:
                    self._accept()
                    continue
                if end not in self.other:  # The socket was just closed together with its counterpart.
                    continue
                data = end.recv(65536)
                if end in self.to_broker:
                    data = data[:bytes_left]
                    bytes_left -= len(data)
                if data:
                    self.other[end].sendall(data)
                else:
                    self._close_pair(end)

    def cut(self, is_reset):
        """Closes all connections. With is_reset, sends a TCP reset so that the broker loses unread data. This happens
        when a process is killed with data in its receive buffer."""
        for end in list(self.to_broker):
            if is_reset:
                self.other[end].setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            self._close_pair(end)


@pytest.mark.parametrize("version, inputs", [("3.1.1", 1), ("5", 2)])
def test_worker_crash_at_any_byte_loses_and_duplicates_nothing(tmp_path, version, inputs):
    """The rule is stateless, and each message produces several outputs."""
    rng, outputs = random.Random(f"{SEED} {inputs}"), ["out/a", "out/b"]
    with Cluster(coordinators=1, workers=1, worker_flags=["--state-dir", tmp_path]) as cluster:
        proxy, worker, sent = CountingProxy(cluster.broker), cluster.workers[0], 0
        cluster.add_mqtt_connector(port=str(proxy.port), qos="2", version=version)
        program = 'stream S = E.from(mq, topic: "in")' + "".join(f'.to(mq, topic: "{topic}")' for topic in outputs)
        spec = {"name": "g", "pipelines": [{"name": "p", "source": program}]}
        cluster.api().post("pipeline-groups?wait=0", spec).require_success()
        proxy.run(lambda: placement_of(cluster)[1] == "Running")
        sink, source = Sink(cluster.broker.port, outputs, qos=2), Source(cluster.broker.port, ["in"])

        def has_all():
            return sink.distinct() >= len(outputs) * sent

        for _ in range(DEATHS):
            for first in range(sent, sent + ROUND * BATCH, BATCH):
                source.client.publish("in", json.dumps([{"seq": first + n} for n in range(BATCH)]), inputs)
            sent += ROUND * BATCH
            proxy.run(has_all, rng.randint(BYTES_MIN[inputs], BYTES_MAX))
            worker.kill()
            proxy.cut(is_reset=rng.random() < 0.5)
            worker.start()
        proxy.run(has_all)
        proxy.run(lambda: sink.wait_quiet(0.05))
        assert [list(sink.arrivals[topic]) for topic in outputs] == [list(range(sent))] * len(outputs)
        assert sink.count == len(outputs) * sent
        source.close()
        sink.close()


@pytest.mark.parametrize(
    "fault, messages, batch, pad_bytes",
    [("kill", 11, 420, 0), ("restart", 40, 1, 60000)],
    ids=["kill-4096-results", "broker-restart-1-MiB"],
)
def test_a_backlog_that_fills_the_outbox_during_recovery_is_delivered_once(tmp_path, fault, messages, batch, pad_bytes):
    broker = Broker(tmp_path).start()
    program = (
        f'connector mq = mqtt(host: "127.0.0.1", port: {broker.port}, client_id: "backlog")\n'
        'stream S = E.from(mq, topic: "in").to(mq, topic: "out", qos: 2)\n'
    )
    worker = start_program(tmp_path, "-c", program)
    worker.wait_line("state=running", TIMEOUT_S)
    if fault == "kill":
        worker.kill()
    else:
        os.kill(worker.worker_pid, signal.SIGSTOP)
        broker.restart()
    sink, source, total = Sink(broker.port, ["out"]), Source(broker.port, ["in"]), messages * batch
    for first in range(0, total, batch):
        events = [{"seq": seq, "pad": "x" * pad_bytes} for seq in range(first, first + batch)]
        source.client.publish("in", json.dumps(events), qos=1).wait_for_publish(TIMEOUT_S)
    if fault == "kill":
        worker.start()
    else:
        os.kill(worker.worker_pid, signal.SIGCONT)
    assert sink.wait_distinct(total), f"{sink.count} of {total} results arrived"
    sink.wait_quiet()
    assert (list(sink.arrivals["out"]), sink.count) == (list(range(total)), total)
    worker.kill()
    source.close()
    sink.close()
    broker.stop()
