"""D-B05: Make one event in a hundred invalid.

Each invalid event must produce exactly one dead letter with the right reason. Valid events must be unaffected."""
import base64
import json
import threading

from tests.drills.filter_rig import FilterRig
from tests.harness import load as harness_load

ABOUT = {"id": "D-B05", "title": "Poison events", "n": 400, "quick": 60, "relaxed_timeouts": True}
DEAD = "dead/drill"
HUGE_BYTES = 2 << 20


def poison(number):
    """Return a unique invalid payload and its expected dead-letter reason."""
    kinds = [
        (f'{{"seq":{number}'.encode(), "malformed_json"),
        (f"[{number}]".encode(), "not_an_object"),
        (b'{"a":"\xff\xfe"' + f',"n":{number}}}'.encode(), "invalid_utf8"),
        (b"[" * 70 + str(number).encode() + b"]" * 70, "too_deep"),
        (f'{{"n":NaN,"i":{number}}}'.encode(), "malformed_json"),
        (f"{number} words".encode(), "malformed_json"),
    ]
    if number % 50 == 0:
        return f'{{"i":{number},"x":"'.encode() + b"x" * HUGE_BYTES + b'"}', "too_large"
    return kinds[number % len(kinds)]


class DeadLetters:
    """An MQTT client that publishes the invalid events and collects the dead letters."""

    def __init__(self, broker):
        self.client = harness_load.new_client("drill-poison")
        self.letters = []
        self.changed = threading.Condition()
        self.subscribed = threading.Event()
        self.client.on_connect = lambda c, *_: c.subscribe(DEAD, 1)
        self.client.on_subscribe = lambda *_: self.subscribed.set()
        self.client.on_message = self._on_message
        self.client.connect(broker.host, broker.port)
        self.client.loop_start()
        assert self.subscribed.wait(30), "timed out subscribing to the dead-letter topic"

    def _on_message(self, _client, _data, message):
        with self.changed:
            self.letters.append(json.loads(message.payload))
            self.changed.notify_all()

    def wait(self, count, timeout=20):
        with self.changed:
            self.changed.wait_for(lambda: len(self.letters) >= count, timeout)
            self.changed.wait(0.5)

    def close(self):
        self.client.disconnect()
        self.client.loop_stop()


def key(payload):
    return payload[:200]


def run(drill):
    with FilterRig(drill, rate=2000, group_settings={"dead_letter": {"connector": "mq", "topic": DEAD}}) as rig:
        dead = DeadLetters(rig.cluster.broker)
        sent = {}
        for number in drill.repeat():
            payload, reason = poison(number)
            sent[key(payload)] = reason
            dead.client.publish(f"in/{number % rig.load.topics}", payload, qos=1)
            rig.load.run_for(100 / rig.rate)
        dead.wait(len(sent))
        dead.close()
        drill.confirm_fault("poison", len(sent) == drill.n)
        got = {}
        for letter in dead.letters:
            got.setdefault(key(base64.b64decode(letter["payload"])), []).append(letter["reason"])
        rig.settle(duplicates_max=0, duplicates_mean_max=0)
    wrong = [(k, sent[k], got[k]) for k in sent if k in got and set(got[k]) != {sent[k]}]
    drill.gate(
        "invalid events without a dead letter", sum(k not in got for k in sent), 0, "events", n=len(sent), is_exact=True
    )
    drill.gate(
        "invalid events with several dead letters",
        sum(len(v) > 1 for v in got.values()),
        0,
        "events",
        n=len(sent),
        is_exact=True,
    )
    drill.gate("dead letters with the wrong reason", len(wrong), 0, "events", n=len(sent), is_exact=True)
    drill.gate(
        "dead letters for valid events", sum(k not in sent for k in got), 0, "events", n=len(sent), is_exact=True
    )
    if wrong:
        drill.note(f"first wrong reasons (payload, expected, got): {wrong[:5]}")
