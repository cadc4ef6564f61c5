"""Measures a reconnect with 50,000 retained topics: its duration, its memory, and the longest wait of a live input.

The rule has an alarm for each topic. It runs alone, and twice in a shared feed. A proxy interrupts its connection."""
import contextlib
import json
import pathlib
import re
import tempfile
import threading
import time
from collections.abc import Iterator
from typing import Any

from bench.sizing import row
from tests.harness.broker import Bridge
from tests.harness.cluster import Cluster
from tests.harness.devices import Device
from tests.harness.load import new_client
from tests.harness.process import wait_until
from tests.harness.stateful import with_state_dirs

TOPICS, QUICK_TOPICS = 50_000, 5_000
PADDING = "x" * 200  # Gives a payload the size of a typical state of Zigbee2MQTT.
PROBE_INTERVAL_S = 0.01
LIVE_WAIT_GATE_MS = 2000
PROGRAM = """stream States = State.from(plant, topic: "state/+")
stream Hot = States.partition_by(topic(1)).alarm(when: level < 0).to(mq, topic: "alarms", qos: 1)
stream Last = States.where(is_last == true).to(mq, topic: "out/last", qos: 1, payload: level)
stream Live = Probe.from(plant, topic: "probe").to(mq, topic: "out/live", qos: 1, payload: sent_s)
"""


class Scene:
    """A worker with its rules, and a client that receives their results."""

    def __init__(self, cluster: Cluster, topics: int, rules: int) -> None:
        self.cluster, self.topics, self.rules = cluster, topics, rules
        self.worker: Any = cluster.workers[0]
        self.waits_s: list[float] = []
        self.finished_s: dict[int, list[float]] = {}  # For each level, when the rules processed the last topic.
        self.bridge = Bridge(cluster.broker.port).open()
        self.client = new_client("bench")
        self.client.on_message = self.on_message
        self.client.connect(cluster.broker.host, cluster.broker.port)
        self.client.subscribe("out/+")
        self.client.loop_start()
        cluster.add_mqtt_connector()
        cluster.add_mqtt_connector("plant", port=str(self.bridge.port))

    def close(self) -> None:
        self.client.disconnect()
        self.client.loop_stop()
        self.bridge.cut()

    def on_message(self, _client: Any, _data: Any, message: Any) -> None:
        value, now_s = json.loads(message.payload), time.monotonic()
        if message.topic == "out/live":
            self.waits_s.append(now_s - value)
        else:
            self.finished_s.setdefault(value, []).append(now_s)

    def publish(self, level: int, changed: int) -> None:
        """Changes this many topics. Mosquitto sends stored messages in the order in which their topics appeared."""
        with Device(self.cluster.broker.port) as device:
            device.publish(
                (f"state/d{number}", {"level": level, "is_last": number == self.topics - 1, "padding": PADDING})
                for number in range(self.topics - changed, self.topics)
            )

    def wait_finished(self, level: int) -> float:
        wait_until(lambda: len(self.finished_s[level]) >= self.rules, 300, "the last topic")
        return max(self.finished_s[level])

    def wait_loads(self) -> None:
        """Waits until the broker has closed each connection that fetches retained messages."""

        def is_loading() -> bool:
            events = {}
            for line in self.cluster.broker.process.lines[:]:
                if client_id := re.search(r"\S+-load\b", line):
                    events[client_id[0]] = line
            return any("New client" in line for line in events.values())

        wait_until(lambda: not is_loading(), 300, "the end of the loads", every=0.2)

    def memory_mib(self, field: str) -> float:
        status = pathlib.Path(f"/proc/{self.worker.process.pid}/status").read_text(encoding="ascii")
        return int(re.findall(rf"{field}:\s*(\d+)", status)[0]) / 1024

    @contextlib.contextmanager
    def probing(self) -> Iterator[None]:
        """Sends live inputs until the block ends, and then waits for their results."""

        def run() -> None:
            with Device(self.cluster.broker.port) as device:
                while not stopped.wait(PROBE_INTERVAL_S):
                    sent_s.append(time.monotonic())
                    device.publish([("probe", {"sent_s": sent_s[-1]})], qos=1, retain=False)

        sent_s: list[float] = []
        self.waits_s, stopped, thread = [], threading.Event(), threading.Thread(target=run)
        thread.start()
        try:
            yield
        finally:
            stopped.set()
            thread.join()
        wait_until(lambda: len(self.waits_s) >= self.rules * len(sent_s), 60, "the live inputs")

    def reconnect(self, name: str, level: int, changed: int) -> list[dict[str, Any]]:
        self.bridge.cut()
        self.publish(level, changed)
        pathlib.Path(f"/proc/{self.worker.process.pid}/clear_refs").write_text("5", encoding="ascii")  # Resets VmHWM.
        self.bridge.open()
        wait_until(lambda: self.bridge.pairs, 60, "the connection", every=0.001)
        connected_s = time.monotonic()
        with self.probing():
            duration_s = self.wait_finished(level) - connected_s
            self.wait_loads()
        return [
            row(f"{name}.duration", duration_s, "s", 1),
            row(f"{name}.peak_memory", self.memory_mib("VmHWM"), "MiB", 1),
            row(f"{name}.live_wait.max", max(self.waits_s) * 1000, "ms", len(self.waits_s), LIVE_WAIT_GATE_MS),
        ]


def measure(name: str, topics: int, rules: int) -> list[dict[str, Any]]:
    with (
        tempfile.TemporaryDirectory() as folder,
        with_state_dirs(Cluster(coordinators=1, workers=1), pathlib.Path(folder)) as cluster,
        contextlib.closing(Scene(cluster, topics, rules)) as scene,
    ):
        scene.publish(1, topics)
        cluster.deploy("g", {f"r{number}": PROGRAM for number in range(rules)})
        scene.wait_finished(1)
        scene.wait_loads()
        return [
            row(f"{name}.memory", scene.memory_mib("VmRSS"), "MiB", 1),
            row(f"{name}.state", scene.worker.metric("perun_pipeline_state_bytes") / 2**20, "MiB", 1),
            *scene.reconnect(f"{name}.unchanged", 2, changed=1),  # The last topic marks the end of the comparison.
            *scene.reconnect(f"{name}.changed", 3, changed=topics),
        ]


def run(quick: bool) -> list[dict[str, Any]]:
    topics = QUICK_TOPICS if quick else TOPICS
    return measure("lone", topics, rules=1) + measure("shared", topics, rules=2)
