"""Sends API writes continuously to measure the longest gap between two acknowledged writes."""
import threading
import time

from .process import wait_until

REQUEST_TIMEOUT_S = 1.0


def connector_spec(number):
    return {"name": "write_probe", "connector_type": "console", "description": str(number)}


class Writer:
    """Sends writes round-robin to the given coordinators from a thread. Each request times out after one second."""

    def __init__(self, nodes):
        self.nodes = nodes
        self.acknowledged = []  # Monotonic time of each acknowledged write, in seconds.
        self._stop = threading.Event()
        wait_until(
            lambda: nodes[0].api.post("connectors", connector_spec(0)).status in (200, 201, 409),
            15,
            "the write_probe connector to be created",
        )
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def __enter__(self):
        self.wait_after(time.monotonic())
        return self

    def __exit__(self, *_):
        self.stop()

    def _run(self):
        number = 0
        while not self._stop.is_set():
            number += 1
            api = self.nodes[number % len(self.nodes)].api
            try:
                if api.put(
                    "connectors/write_probe?wait=0", connector_spec(number), timeout=REQUEST_TIMEOUT_S
                ).status in (200, 201):
                    self.acknowledged.append(time.monotonic())
                    continue
            except (ConnectionError, OSError, ValueError):
                pass
            self._stop.wait(0.005)

    def wait_after(self, moment, timeout=20.0):
        return wait_until(
            lambda: self.acknowledged and self.acknowledged[-1] > moment, timeout, "an acknowledged write", every=0.002
        )

    def stop(self):
        self._stop.set()
        self._thread.join()

    def gap_ms(self, since):
        times = [t for t in self.acknowledged if t >= since - 1.0]
        return max((b - a for a, b in zip(times, times[1:]) if b > since), default=float("inf")) * 1000
