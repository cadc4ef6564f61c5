"""Merges coordinator and worker logs into one timeline on the monotonic clock, which the ledger also uses.

Log lines have wall-clock timestamps in milliseconds. The offset between the clocks is measured once per drill."""
import bisect
import datetime
import itertools
import re
import time

LINE = re.compile(r"^(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3})Z (\w+) (\S+) (\w+) (.*)$")
FIELD = re.compile(r'(\w+)=("(?:[^"\\]|\\.)*"|\S*)')
LOG_RESOLUTION_NS = 1_000_000


class LogLine:
    """A parsed log line. `ns` is its timestamp on the monotonic clock, with millisecond resolution."""

    def __init__(self, ns, process, event, text):
        self.ns, self.process, self.event, self.text = ns, process, event, text
        self.fields = {k: v.strip('"') for k, v in FIELD.findall(text)}


class Timeline:
    def __init__(self):
        self.offset_ns = time.time_ns() - time.monotonic_ns()
        self._lines_read = {}
        self.lines = []

    def read(self, processes):
        """Add the new log lines of these processes. Processes are tracked by name, which is stable across restarts."""
        new_lines = []
        for process in processes:
            if process is None:
                continue
            begin = self._lines_read.get(process.name, 0)
            lines = process.lines[begin:]
            self._lines_read[process.name] = begin + len(lines)
            for line in lines:
                match = LINE.match(line)
                if match:
                    at = datetime.datetime.fromisoformat(match[1]).replace(tzinfo=datetime.timezone.utc)
                    wall_ns = round(at.timestamp() * 1000) * 1_000_000
                    new_lines.append(LogLine(wall_ns - self.offset_ns, process.name, match[4], match[5]))
        self.lines += new_lines
        self.lines.sort(key=lambda s: s.ns)
        return self

    def all(self, event, since_ns, until_ns=None, **fields):
        """Return the lines with this event and these fields from `since_ns` on, including that same millisecond."""
        # Use binary search because a long campaign logs many lines.
        begin = bisect.bisect_right(self.lines, since_ns - LOG_RESOLUTION_NS, key=lambda s: s.ns)
        return [
            s
            for s in itertools.islice(self.lines, begin, None)
            if s.event == event
            and (until_ns is None or s.ns < until_ns)
            and all(s.fields.get(k) == v for k, v in fields.items())
        ]

    def first(self, event, since_ns, until_ns=None, **fields):
        found = self.all(event, since_ns, until_ns, **fields)
        return found[0] if found else None


def split(timeline, fault_ns, victim, running, resumed_ns):
    """Split one failover into phases. Return their durations in ms, or None if a log line is missing.

    `running` contains the log lines in which the new workers report the pipelines as running. The phases are:
    - detect: from the fault until the worker's coordinator logs the disconnect.
    - decide: until the leader commits the loss.
    - assign: until the last pipeline has subscribed on its new worker.
    - resume: until output resumes. This is often 0, because a broker that resumes a session delivers messages before it
      confirms the subscription."""
    noticed = timeline.first("worker_disconnected", fault_ns, resumed_ns, worker=victim)
    decided = timeline.first("worker_lost", fault_ns, resumed_ns, worker=victim)
    if noticed is None or decided is None:
        return None
    marks = [fault_ns, noticed.ns, decided.ns, min(resumed_ns, max(r.ns for r in running)), resumed_ns]
    for i in range(1, len(marks)):
        marks[i] = max(marks[i], marks[i - 1])
    return dict(zip(("detect", "decide", "assign", "resume"), ((b - a) / 1e6 for a, b in zip(marks, marks[1:]))))
