"""A mosquitto as it comes has Nagle's algorithm on: it sends no input before TCP has acknowledged its last PUBACK, which a kernel puts off for 40 ms."""
import contextlib
import queue
import socket
import threading
import time

import pytest

from tests.harness.broker import Broker
from tests.harness.cluster import binary
from tests.harness.load import new_client
from tests.harness.process import PATIENCE_S, Process

PAIRS = 60
DELAYED_ACK_S = 0.03
LONG_ID = "i" * 300                       # paho cuts the lines of its trace, which tell its sockets


@contextlib.contextmanager
def round_trips(folder, name, setting, client):
    """A function that sends one event through a broker with this setting and perun, and returns the seconds until it is back."""
    broker, arrived, subscribed = Broker(folder, name=name), queue.Queue(), threading.Event()
    broker.config.write_text(f"listener {broker.port} 127.0.0.1\nallow_anonymous true\nlog_dest stderr\n{setting}\n")
    broker.start()
    text = f'connector Mq = mqtt(host: "127.0.0.1", port: {broker.port}, client: "{client}", client_id: "{LONG_ID}")\nstream S = E.from(Mq, topic: "in").to(Mq, topic: "out")\n'
    running = Process(f"run-{name}", [binary(), "run", "-c", text], folder).start()
    running.wait_line("state=running")
    device = new_client("device")
    device.on_message, device.on_subscribe = lambda *_: arrived.put(time.monotonic()), lambda *_: subscribed.set()
    device.connect(broker.host, broker.port)
    device.socket().setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    device.subscribe("out")
    device.loop_start()
    assert subscribed.wait(PATIENCE_S)

    def seconds():
        began = time.monotonic()
        device.publish("in", "{}")
        return arrived.get(timeout=PATIENCE_S) - began
    yield seconds
    device.disconnect()
    device.loop_stop()
    running.stop()
    broker.stop()


@pytest.mark.parametrize("client", ["native", "paho"])
def test_events_wait_no_longer_than_with_a_broker_that_sends_at_once(tmp_path, client):
    """No time is judged, only the two against each other: a busy machine holds up either as often, a delayed acknowledgement always the same one."""
    with round_trips(tmp_path, "stock", "", client) as stock, round_trips(tmp_path, "tuned", "set_tcp_nodelay true", client) as tuned:
        pairs = [[[through(), through()][1] for through in (stock, tuned)] for _ in range(PAIRS)]      # the one behind an answer
    assert sum(slow - quick > DELAYED_ACK_S for slow, quick in pairs) < PAIRS * 3 // 4, pairs
