"""Publishes numbered events and records the outputs, so that tests can detect every lost or duplicated event."""
import bisect
import json
import threading
import time

import paho.mqtt.client as mqtt

from .broker import LOGINS, kind


INFLIGHT_MAX = 1000  # Maximum number of unacknowledged messages, including those queued in Paho.
WINDOW = 200  # Paho's in-flight window. It is small because Paho scans the whole window on every ack.
STALL_TIMEOUT_S = (
    20.0  # A wait fails after this long without progress. A busy machine is slow but still makes progress.
)


def _wait_while_progressing(changed, is_done, progress, silent_s):
    """Waits until is_done() is true. Returns False if progress() does not change for silent_s seconds. The caller must
    hold the lock of the condition variable `changed`."""
    while not is_done():
        before = progress()
        if not changed.wait_for(lambda: progress() != before or is_done(), silent_s):
            return False
    return True


def new_client(client_id, clean=True, protocol=mqtt.MQTTv311):
    version = [mqtt.CallbackAPIVersion.VERSION1] if hasattr(mqtt, "CallbackAPIVersion") else []
    client = mqtt.Client(*version, client_id=client_id, clean_session=clean, protocol=protocol)
    # Cap the backoff, so that clients reconnect promptly after a long broker outage.
    client.reconnect_delay_set(max_delay=1)
    if kind() in LOGINS:
        client.username_pw_set(**LOGINS[kind()])
    return client


class Sink:
    """Subscribes to output topics and records the arrival times of each sequence number.

    Pass clean=False if the test restarts the broker. Otherwise, the sink misses outputs published before it
    resubscribes."""

    def __init__(self, port, topics, qos=1, client_id="test-sink", host="127.0.0.1", clean=True):
        self.arrivals = {}  # topic -> {seq: [monotonic times]}. Use arrivals_on() while messages can arrive.
        self.count = 0
        self._changed = threading.Condition()
        self._subscribed = threading.Event()
        self._topics = topics
        self._qos = qos
        self.client = new_client(client_id, clean)
        self.client.max_inflight_messages_set(65535)
        self.client.on_connect = lambda c, *_: c.subscribe([(t, qos) for t in topics])
        self.client.on_subscribe = lambda *_: self._subscribed.set()
        self.client.on_message = self._on_message
        self.client.connect(host, port, keepalive=60)
        self.client.loop_start()
        assert self._subscribed.wait(30), "the sink's subscription was not acknowledged"

    def _on_message(self, _client_, _data, message):
        now = time.monotonic()
        seq = json.loads(message.payload).get("seq")
        with self._changed:
            self.arrivals.setdefault(message.topic, {}).setdefault(seq, []).append(now)
            self.count += 1
            self._changed.notify_all()

    def arrivals_on(self, topic):
        """Returns a copy of the topic's arrivals, which the client's thread does not change."""
        with self._changed:
            return {seq: list(times) for seq, times in self.arrivals.get(topic, {}).items()}

    def distinct(self, topic=None):
        with self._changed:
            return sum(len(seqs) for t, seqs in self.arrivals.items() if topic in (None, t))

    def seen(self, topic):
        with self._changed:
            return set(self.arrivals.get(topic, {}))

    def wait_distinct(self, count, silent_s=STALL_TIMEOUT_S, topic=None):
        """Waits until `count` distinct events have arrived. Returns False if nothing arrives for silent_s seconds."""
        with self._changed:
            return _wait_while_progressing(
                self._changed,
                lambda: sum(len(s) for t, s in self.arrivals.items() if topic in (None, t)) >= count,
                lambda: self.count,
                silent_s,
            )

    def wait_quiet(self, quiet_s=0.3, timeout=20.0):
        """Waits until no message has arrived for quiet_s seconds. Returns False on timeout."""
        deadline = time.monotonic() + timeout
        with self._changed:
            while time.monotonic() < deadline:
                before = self.count
                self._changed.wait_for(lambda: self.count != before, quiet_s)
                if self.count == before:
                    return True
        return False

    def wait_acknowledged(self):
        """Waits until the broker has processed the acks of all received messages. This takes two SUBSCRIBE round trips.
        The first ensures that the acks were sent, and the second that the broker has read them."""
        for _ in range(2):
            self._subscribed.clear()
            self.client.subscribe([(topic, self._qos) for topic in self._topics])
            assert self._subscribed.wait(30), "the sink's subscription was not acknowledged"

    def first_sent_after(self, topic, source, moment):
        """Returns the first arrival time on `topic` of an event published after `moment`, or None. Such an output
        cannot come from a worker that was killed at `moment`."""
        # Tests poll this method, and scanning all arrivals would starve the publisher thread.
        first = bisect.bisect_right(source.sent_at, moment)
        with self._changed:
            arrived = self.arrivals.get(topic, {})
            times = [t for seq in range(first, source.sent) for t in arrived.get(seq, ())]
        return min(times) if times else None

    def first_after(self, topic, moment):
        """Returns the first arrival time on `topic` after the monotonic time `moment`, or None."""
        with self._changed:
            times = [t for arrived in self.arrivals.get(topic, {}).values() for t in arrived if t > moment]
        return min(times) if times else None

    def gap_ms(self, topics, since, until=float("inf")):
        """Returns the longest interval between two outputs on any of `topics` that ends between the monotonic times
        `since` and `until`. This is an upper bound on the outage."""
        longest = 0.0
        for topic in topics:
            with self._changed:
                times = sorted(t for arrived in self.arrivals.get(topic, {}).values() for t in arrived)
            longest = max([longest] + [b - a for a, b in zip(times, times[1:]) if since < b <= until])
        return longest * 1000

    def close(self):
        self.client.disconnect()
        self.client.loop_stop()


class Source:
    """Publishes numbered SensorReading events round-robin to `topics`. Every second event on a topic is hot
    (temperature > 50).

    `published[topic]` lists (seq, is_hot) for each published event. close() waits until the broker has acknowledged all
    events."""

    def __init__(self, port, topics, qos=1, client_id="test-source", host="127.0.0.1"):
        self.topics = topics
        self.qos = qos
        self.published = {t: [] for t in topics}
        self.sent = 0
        self.sent_at = []  # Monotonic publish times, indexed by sequence number.
        self._acked = 0
        self._changed = threading.Condition()
        self._connected = threading.Semaphore(0)
        self._stop = threading.Event()
        self._thread = None
        self.client = new_client(client_id)
        self.client.max_inflight_messages_set(WINDOW)
        self.client.max_queued_messages_set(0)
        self.client.on_connect = lambda *_: self._connected.release()
        self.client.on_publish = self._on_publish
        self.client.connect(host, port, keepalive=60)
        self.client.loop_start()
        self.wait_connected()

    def wait_connected(self):
        """Waits for the next successful connection. Paho's is_connected() is not suitable, because it stays true until
        Paho tries to reconnect. Messages published during that time can be reordered."""
        assert self._connected.acquire(timeout=30), "the source did not connect"

    def _on_publish(self, *_):
        with self._changed:
            self._acked += 1
            self._changed.notify_all()

    def publish_one(self):
        seq = self.sent
        topic = self.topics[seq % len(self.topics)]
        # Adjacent topics start in opposite phases, so that 500 events contain 250 hot ones.
        is_hot = (seq // len(self.topics) + seq % len(self.topics)) % 2 == 0
        payload = json.dumps(
            {
                "event_type": "SensorReading",
                "seq": seq,
                "sensor": f"s{seq % 97}",
                "temperature": 75.5 if is_hot else 20.5,
            }
        )
        self.published[topic].append((seq, is_hot))
        self.sent_at.append(time.monotonic())
        self.sent += 1
        self.client.publish(topic, payload, qos=self.qos)

    def publish(self, count):
        for _ in range(count):
            self.publish_one()
        return self

    def has_capacity(self):
        return self.sent - self._acked < INFLIGHT_MAX

    def start(self, rate):
        """Publishes `rate` events per second from a thread until stop() is called. Slows down if acks lag behind,
        because a long queue makes Paho even slower."""

        def run():
            started, sent = time.monotonic(), 0
            while not self._stop.wait(0.005):
                due = int((time.monotonic() - started) * rate)
                while sent < due and self.has_capacity():
                    self.publish_one()
                    sent += 1

        self._stop.clear()
        self._thread = threading.Thread(target=run, daemon=True)
        self._thread.start()
        return self

    def stop(self):
        self._stop.set()
        if self._thread:
            self._thread.join()
            self._thread = None
        return self

    def wait_acked(self, silent_s=STALL_TIMEOUT_S):
        with self._changed:
            is_acked = _wait_while_progressing(
                self._changed, lambda: self._acked >= self.sent, lambda: self._acked, silent_s
            )
            assert (
                is_acked
            ), f"the broker acknowledged only {self._acked} of {self.sent} messages and then stalled for {silent_s} s"

    def expected(self, topic):
        return {seq for seq, is_hot in self.published[topic] if is_hot}

    def close(self):
        self.stop()
        if self.qos > 0:
            self.wait_acked()
        self.client.disconnect()
        self.client.loop_stop()


def compare(source, sink, pairs):
    """Compares the received outputs with the expected ones. `pairs` maps input topics to output topics. Returns the
    counts, and lists of the lost, duplicated and unexpected sequence numbers."""
    lost, duplicates, expected, received, unexpected = [], [], 0, 0, []
    for topic_in, topic_out in pairs.items():
        wanted = source.expected(topic_in)
        arrived = sink.arrivals_on(topic_out)
        expected += len(wanted)
        received += sum(len(times) for times in arrived.values())
        lost += sorted(wanted - set(arrived))
        unexpected += sorted(set(arrived) - wanted)
        duplicates += sorted(seq for seq, times in arrived.items() for _ in times[1:])
    return {
        "published": source.sent,
        "expected": expected,
        "received": received,
        "lost": lost,
        "duplicates": duplicates,
        "unexpected": unexpected,
    }


def settle(source, sink, pairs):
    """Stops publishing, waits for the remaining outputs, closes both clients and returns the result of compare()."""
    source.close()
    sink.wait_distinct(sum(len(source.expected(topic)) for topic in pairs))
    sink.wait_quiet()
    sink.close()
    return compare(source, sink, pairs)
