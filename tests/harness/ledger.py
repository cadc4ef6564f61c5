"""Runs bench/load.c and reads its ledger, which records when each event was sent, acknowledged and received.

Use it for high rates and for time measurements. load.py is slower, but can send and inspect any payload."""
import os
import pathlib
import struct
import subprocess
import threading
import time

from .cluster import binary
from .process import TIMEOUT_S_MIN, ROOT, Process, wait_until

RECORD = struct.Struct("=QIHBB")
RECEIVED, SENT, ACKED, SENT_AGAIN = range(4)
REPEATED_WINDOW = 2000  # Number of recent arrivals that are searched to recognize a broker redelivery.


def load_binary():
    """Return the path of bench_load, next to the perun binary under test or else in the release build. Build it if it
    is missing or outdated."""
    path = pathlib.Path(binary()).with_name("bench_load")
    if not path.exists() and not path.with_name("CMakeCache.txt").exists():
        path = ROOT / "build/release/bench_load"
    source = ROOT / "bench/load.c"
    if not path.exists() or (source.exists() and path.stat().st_mtime < source.stat().st_mtime):
        subprocess.run(
            ["cmake", "--build", str(path.parent), "--target", "bench_load"], check=True, capture_output=True
        )
    return path


class Load(Process):
    """Publishes numbered events to the topics `{into}N` and records the outputs from `{out}N`.

    Every second event is "hot", which means that it passes the pipeline's temperature filter."""

    has_stdin = True

    def __init__(
        self, directory, port, topics=4, into="in/", out="out/", window=1000, host="127.0.0.1", name="load", options=()
    ):
        self.ledger_path = pathlib.Path(directory) / f"{name}.ledger"
        self.topics = topics
        argv = [
            load_binary(),
            "--port",
            port,
            "--host",
            host,
            "--ledger",
            self.ledger_path,
            "--topics",
            topics,
            "--in",
            into,
            "--out",
            out,
            "--window",
            window,
            *options,
        ]
        super().__init__(name, argv, directory)
        self.sent_times = []  # Send time in ns, indexed by sequence number.
        self.sent_again = set()
        self.acked = set()
        self.arrivals = [[] for _ in range(topics)]  # topic -> [(ns, seq)] in order of arrival
        self.repeated_to_sink = 0
        self.strays = []  # Outputs that arrived on unknown topics.
        self._offset = 0
        self._pause = threading.Event()

    def start(self):
        super().start()
        self.wait_line("ready", 15)
        return self

    def is_hot(self, seq):
        return (seq // self.topics + seq % self.topics) % 2 == 0

    def send_command(self, command):
        os.write(self.stdin_fd, f"{command}\n".encode())

    def rate(self, events_s):
        self.send_command(f"rate {events_s}")
        return self

    def read(self):
        """Load the records that were appended to the ledger since the last call."""
        with open(self.ledger_path, "rb") as file:
            file.seek(self._offset)
            appended = file.read()
        appended = appended[: len(appended) - len(appended) % RECORD.size]
        self._offset += len(appended)
        for ns, seq, topic, kind, flags in RECORD.iter_unpack(appended):
            if kind == RECEIVED:
                if flags and topic < self.topics and any(s == seq for _, s in self.arrivals[topic][-REPEATED_WINDOW:]):
                    # The broker redelivered this output because the load generator's ack was lost. perun did not
                    # duplicate it.
                    self.repeated_to_sink += 1
                elif topic < self.topics:
                    self.arrivals[topic].append((ns, seq))
                else:
                    self.strays.append((ns, seq))
            elif kind == SENT:
                self.sent_times.append(ns)
            elif kind == ACKED:
                self.acked.add(seq)
            else:
                self.sent_again.add(seq)
        return self

    def first_sent_after(self, topic, ns):
        """Return the first arrival time on `topic` of an event sent at or after `ns`, or None. Such an arrival proves
        that the pipeline was running after `ns`."""
        self.read()
        found = None
        for when, seq in reversed(self.arrivals[topic]):
            if when < ns:
                break
            if seq < len(self.sent_times) and self.sent_times[seq] >= ns:
                found = when
        return found

    def wait_after(self, topics, ns, timeout=60.0):
        """Wait until each topic has delivered an event sent at or after `ns`. Return topic -> arrival time in ns."""

        def arrivals():
            firsts = {t: self.first_sent_after(t, ns) for t in topics}
            if None in firsts.values():
                raise ValueError(f"no output on {[t for t, first in firsts.items() if first is None]}")
            return [firsts]  # The list is true even without topics.

        return wait_until(arrivals, timeout, "output on every topic", every=0.004)[0]

    def wait_arrival(self, topic, ns, timeout):
        """Wait for the first arrival on `topic` at or after `ns`, regardless of send time. Return the arrival time."""
        return wait_until(
            lambda: next((when for when, _ in self.read().arrivals[topic] if when >= ns), None),
            timeout,
            f"output on topic {topic}",
            every=0.004,
        )

    def wait_sent(self, count, timeout):
        wait_until(lambda: len(self.read().sent_times) >= count, timeout, f"{count} events to be sent", every=0.02)

    def run_for(self, seconds):
        """Wait until the load generator has been sending for another `seconds`."""
        moment = time.monotonic_ns() + int(seconds * 1e9)
        wait_until(
            lambda: self.read().sent_times and self.sent_times[-1] >= moment,
            seconds * 3 + 15,
            "the load generator to send more events",
            every=0.02,
        )

    def finish(self, silent_s=TIMEOUT_S_MIN, quiet_s=0.5):
        """Stop sending, wait for the remaining outputs, and return compare().

        The wait ends after `quiet_s` without output if nothing is missing, and after `silent_s` otherwise."""
        since = len(self.lines)
        self.send_command("stop")
        self.wait_line("stopped published=", 30, since=since)
        quiet_since, count = time.monotonic(), -1
        while True:
            self.read()
            now = sum(map(len, self.arrivals))
            if now != count:
                quiet_since, count = time.monotonic(), now
            quiet = time.monotonic() - quiet_since
            if quiet >= quiet_s and (quiet >= silent_s or not self.compare()["lost"]):
                return self.compare()
            self._pause.wait(0.05)

    def compare(self):
        """Compare the outputs with the inputs. Return the event counts, and lists of (topic, seq, ns) for lost,
        duplicate, unexpected and out-of-order events."""
        lost, duplicates, unexpected, disordered, expected, received = [], [], [], [], 0, 0
        for topic in range(self.topics):
            wanted = {s for s in range(topic, len(self.sent_times), self.topics) if self.is_hot(s)}
            seen, highest = set(), -1
            for ns, seq in self.arrivals[topic]:
                if seq in seen and seq not in self.sent_again:
                    duplicates.append((topic, seq, ns))
                elif seq in seen:
                    continue  # The load generator itself sent this event twice.
                elif seq < highest:
                    disordered.append((topic, seq, ns))
                if seq not in wanted:
                    unexpected.append((topic, seq, ns))
                seen.add(seq)
                highest = max(highest, seq)
            expected += len(wanted)
            received += len(self.arrivals[topic])
            lost += [(topic, seq, self.sent_times[seq]) for seq in sorted(wanted - seen)]
        unexpected += [(-1, seq, ns) for ns, seq in self.strays]
        return {
            "published": len(self.sent_times),
            "expected": expected,
            "received": received,
            "lost": lost,
            "duplicates": duplicates,
            "unexpected": unexpected,
            "disordered": disordered,
            "sent_again": len(self.sent_again),
            "repeated_to_sink": self.repeated_to_sink,
        }

    def largest_gap_ms(self, topic, begin_ns, end_ns):
        """Return the longest gap between outputs on a topic. The ends of the interval count as outputs."""
        times = [begin_ns] + [ns for ns, _ in self.arrivals[topic] if begin_ns < ns < end_ns] + [end_ns]
        return max(b - a for a, b in zip(times, times[1:])) / 1e6

    def counts_within(self, topics, begin_ns, end_ns):
        """Return the numbers of outputs received and of hot events sent on these topics during the interval."""
        received = sum(1 for t in topics for ns, _ in self.arrivals[t] if begin_ns <= ns < end_ns)
        sent = sum(
            1
            for seq, ns in enumerate(self.sent_times)
            if begin_ns <= ns < end_ns and seq % self.topics in topics and self.is_hot(seq)
        )
        return received, sent
