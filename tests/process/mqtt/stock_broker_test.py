"""Tests latency with Mosquitto's default settings, which enable Nagle's algorithm.

The broker does not send the next input until TCP has acknowledged its last PUBACK. A delayed ACK would therefore add 40
ms."""
import contextlib
import queue
import socket
import threading
import time

from tests.harness.broker import Broker
from tests.harness.load import new_client
from tests.harness.process import TIMEOUT_S_MIN
from tests.harness.run_process import start_program

PAIRS = 60
DELAYED_ACK_S = 0.03


@contextlib.contextmanager
def round_trips(folder, name, setting):
    """Starts perun and a broker with `setting`. Yields a function that returns the round-trip time of one event in
    seconds."""
    broker, arrived, subscribed = Broker(folder, name=name), queue.Queue(), threading.Event()
    broker.config.write_text(f"listener {broker.port} 127.0.0.1\nallow_anonymous true\nlog_dest stderr\n{setting}\n")
    broker.start()
    text = f'connector Mq = mqtt(host: "127.0.0.1", port: {broker.port})\nstream S = E.from(Mq, topic: "in").to(Mq, topic: "out")\n'
    running = start_program(folder, "-c", text, "--state-dir", f"state-{name}", name=f"run-{name}")
    running.wait_line("state=running")
    device = new_client("device")
    device.on_message, device.on_subscribe = lambda *_: arrived.put(time.monotonic()), lambda *_: subscribed.set()
    device.connect(broker.host, broker.port)
    device.socket().setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    device.subscribe("out")
    device.loop_start()
    assert subscribed.wait(TIMEOUT_S_MIN)

    def seconds():
        started = time.monotonic()
        device.publish("in", "{}")
        return arrived.get(timeout=TIMEOUT_S_MIN) - started

    yield seconds
    device.disconnect()
    device.loop_stop()
    running.stop()
    broker.stop()


def test_nagle_at_the_broker_adds_no_latency(tmp_path):
    """Compares two brokers instead of checking absolute times. Machine load affects both equally, but delayed ACKs
    affect only the default broker."""
    with round_trips(tmp_path, "stock", "") as stock, round_trips(tmp_path, "tuned", "set_tcp_nodelay true") as tuned:
        # Measure the second event, which directly follows a PUBACK.
        pairs = [[[through(), through()][1] for through in (stock, tuned)] for _ in range(PAIRS)]
    assert sum(slow - quick > DELAYED_ACK_S for slow, quick in pairs) < PAIRS * 3 // 4, pairs
