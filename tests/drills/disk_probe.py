"""Samples the latency of a synced 4 KiB write during a drill, to show whether the disk caused a slow commit."""
import os
import pathlib
import threading
import time

PERIOD_S = 0.1


class DiskProbe:
    def __init__(self, directory):
        self.path = pathlib.Path(directory) / "disk-probe"
        self.samples = []  # (start time in ns, duration in ms)
        self._is_over = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def _run(self):
        fd = os.open(self.path, os.O_WRONLY | os.O_CREAT, 0o600)
        try:
            while True:  # Take at least one sample, even in a very short drill.
                started = time.monotonic_ns()
                os.pwrite(fd, b"x" * 4096, 0)
                os.fdatasync(fd)
                self.samples.append((started, (time.monotonic_ns() - started) / 1e6))
                if self._is_over.wait(PERIOD_S):
                    break
        finally:
            os.close(fd)

    def worst_ms(self, begin_ns, end_ns):
        """Return the duration of the slowest write that overlaps this interval."""
        return max((ms for at, ms in self.samples if at < end_ns and at + ms * 1e6 > begin_ns), default=0.0)

    def stop(self):
        self._is_over.set()
        self._thread.join(30)
