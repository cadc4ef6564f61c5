"""Runs stateful pipelines under load and compares every result with its expected value.

One pipeline computes a running total, so a single lost or duplicated input changes all later results."""
import json
import random
import subprocess
import time

from tests.drills.rig import HANG_S, Rig
from tests.harness.cluster import binary
from tests.harness.load import Sink, Source
from tests.harness.process import wait_until

WINDOW = 5
TOTALS = f"""
stream In = Reading.from(mq, topic: "in/0")
stream Totals = In.window({WINDOW}).aggregate(first: first(seq), seq: last(seq), sum: sum(seq)).emit(first, seq, sum, total: (prev(total) ?? 0) + sum)
    .to(mq, topic: "out/totals")
"""
# These streams use event time, so `perun simulate` can compute their expected results regardless of faults. They use
# QoS 2, so each result must arrive exactly once.
PATTERNS = """
stream In = Reading.from(exact, topic: "in/0", time: ts, idle: null)
stream Low = In.where(kind == "low")
stream High = In.where(kind == "high")
stream Bursts = Low.partition_by(dev).window(session: 60ms).aggregate(first: first(seq), seq: last(seq), n: count()).to(exact, topic: "out/bursts")
stream Met = join(Low, High).on(Low.dev == High.dev).window(30ms).emit(low: Low.seq, seq: High.seq).to(exact, topic: "out/met")
stream Rise = Low as a -> High where dev == a.dev as b .within(60ms).emit(low: a.seq, seq: b.seq).to(exact, topic: "out/rise")
stream Silent = High as h .not(Low where dev == h.dev).within(40ms).emit(seq: h.seq).to(exact, topic: "out/silent")
"""
PATTERN_TOPICS = ["out/bursts", "out/met", "out/rise", "out/silent"]
KINDS = ["low", "high", "mid", "mid", "mid", "mid", "mid", "mid"]
QUEUE_SPARE = 500  # Broker queue slots reserved for inputs that are processed but not yet acknowledged.
END_MS = 10000  # The final event advances event time by this much, which fires all pending timers.


class Readings(Source):
    """Publishes readings to one topic. Event time advances by 1 ms every two events and never exceeds real time.

    Publishing pauses before the broker's queue would overflow, because such losses are not caused by perun. D-B04 tests
    queue overflow."""

    def __init__(self, broker, seed, results):
        super().__init__(broker.port, ["in/0"], client_id="readings")
        self.queue_max, self.results = broker.queue_max, results
        self.random = random.Random(seed)
        self.begin_ms = int(time.time() * 1000) - END_MS
        self.payloads = []

    def has_capacity(self):
        is_queue_full = (
            self.queue_max is not None and self.sent - self.results.inputs_done() >= self.queue_max - QUEUE_SPARE
        )
        return super().has_capacity() and not is_queue_full

    def publish_one(self, later_ms=0):
        seq = self.sent
        self.payloads.append(
            json.dumps(
                {
                    "event_type": "Reading",
                    "seq": seq,
                    "dev": self.random.randrange(7),
                    "kind": self.random.choice(KINDS),
                    "ts": self.begin_ms + seq // 2 + later_ms,
                }
            )
        )
        self.sent_at.append(time.monotonic())
        self.sent += 1
        self.client.publish("in/0", self.payloads[seq], qos=1)


class Results(Sink):
    """Stores result payloads in arrival order. A duplicate is recognized by its identical payload."""

    def __init__(self, port, topics):
        self.received = {topic: [] for topic in topics}
        self.newest = dict.fromkeys(topics, 0)  # For each topic, the highest input sequence number seen in a result.
        super().__init__(port, topics, client_id="results")

    def _on_message(self, client, data, message):
        self.received[message.topic].append(message.payload.decode())
        self.newest[message.topic] = max(self.newest[message.topic], json.loads(message.payload)["seq"])
        super()._on_message(client, data, message)

    def inputs_done(self):
        """Return a lower bound on the number of inputs that every pipeline has processed."""
        totals = self.newest["out/totals"]
        return min(totals, max(self.newest.get(topic, totals) for topic in PATTERN_TOPICS))

    def deduplicated(self, topic):
        return list(dict.fromkeys(self.received[topic]))

    def duplicate_count(self, topics=None):
        return sum(len(self.received[topic]) - len(set(self.received[topic])) for topic in topics or self.received)


def totals_of(count):
    """Return the expected (first, seq, sum, total) of each window for the inputs 0 to count - 1."""
    return [
        (end - WINDOW, end - 1, sum(range(end - WINDOW, end)), end * (end - 1) // 2)
        for end in range(WINDOW, count + 1, WINDOW)
    ]


def simulated(directory, payloads):
    """Run PATTERNS through `perun simulate`. Return topic -> expected results in order."""
    (directory / "patterns.vpl").write_text('connector exact = mqtt(host: "127.0.0.1", port: 1)\n' + PATTERNS)
    (directory / "readings").write_text("\n".join(payloads) + "\n")
    argv = [
        binary(),
        "simulate",
        directory / "patterns.vpl",
        directory / "readings",
        "--topic",
        "--end",
        "drop",
    ]
    lines = subprocess.run(argv, capture_output=True, text=True, check=True).stdout.splitlines()
    return {
        topic: [line.split("\t", 1)[1] for line in lines if line.startswith(topic + "\t")] for topic in PATTERN_TOPICS
    }


class StatefulRig(Rig):
    """Runs the given stateful programs under load on three workers, each program with a standby."""

    def __init__(self, drill, programs, **options):
        super().__init__(drill, with_firewall=drill.backend.can_partition_network(), workers=3, **options)
        self.programs = programs
        self.source = self.results = None
        self.losses = 0  # Number of state resets that are expected because of program updates.

    def start_load(self):
        self.cluster.add_mqtt_connector()
        self.cluster.add_mqtt_connector("exact", qos="2")
        self.cluster.deploy("state", self.programs)
        topics = ["out/totals", *(PATTERN_TOPICS if "patterns" in self.programs else [])]
        self.results = Results(self.cluster.broker.port, topics)
        self.source = Readings(self.cluster.broker, self.drill.seed, self.results)
        self.source.start(self.rate)
        self.callback(self.source.stop)
        self.wait_in_sync()

    def placements(self):
        return self.cluster.placements_of("state")

    def owner(self):
        return self.cluster.worker(self.placements()["totals"]["worker_id"])

    def pair(self):
        """Return the primary and standby workers of the `totals` pipeline."""
        placement = self.placements()["totals"]
        return self.cluster.worker(placement["worker_id"]), self.cluster.worker(placement["standby"]["worker_id"])

    def wait_in_sync(self):
        self.cluster.wait_recovered(HANG_S)
        self.cluster.wait_standbys("state", HANG_S)

    def pause(self):
        """Wait for a random number of results, to vary the timing of the next fault."""
        self.results.wait_distinct(self.results.distinct("out/totals") + self.random.randint(2, 40), topic="out/totals")

    def wait_results(self, moment=None, since=None):
        """Wait for the first result triggered by an input sent after `moment`, which defaults to now. Return the time
        in ms from `since`, which defaults to `moment`."""
        moment = moment or time.monotonic_ns()
        first = wait_until(
            lambda: self.results.first_sent_after("out/totals", self.source, moment / 1e9),
            HANG_S,
            "results to resume",
            every=0.002,
        )
        return first * 1000 - (since or moment) / 1e6

    def measure_recovery(self, name, moment, still_delivers=False):
        """Sample the time from the fault at `moment` until results resume. If the victim could still deliver after
        `moment`, only inputs sent from now on count."""
        self.drill.sample(name, self.wait_results(None if still_delivers else moment, since=moment))

    def finish(self):
        """Stop the load and wait for the remaining results. Return topic -> expected results of PATTERNS."""
        self.source.stop()
        self.source.publish_one(later_ms=END_MS)
        self.source.close()
        wanted = simulated(self.cluster.folder, self.source.payloads) if "patterns" in self.programs else {}
        self.results.wait_distinct(self.source.sent // WINDOW, topic="out/totals")
        for topic, results in wanted.items():
            self.results.wait_distinct(len({json.loads(result)["seq"] for result in results}), topic=topic)
        self.results.wait_quiet()
        self.results.close()
        self.drill.figure("inputs", self.source.sent, "")
        self.drill.figure("results", sum(len(received) for received in self.results.received.values()), "")
        self.drill.figure("duplicate results", self.results.duplicate_count(), "")
        return wanted

    def totals(self):
        received = map(json.loads, self.results.deduplicated("out/totals"))
        return [tuple(result[field] for field in ("first", "seq", "sum", "total")) for result in received]

    def compare(self, topic, received, wanted):
        """Add gates for results that are missing, unexpected or out of order compared with an uninterrupted run."""
        expected, arrived = set(wanted), set(received)
        missing, unexpected = [r for r in wanted if r not in arrived], [r for r in received if r not in expected]
        n = len(wanted)
        self.drill.gate(f"{topic}: missing", len(missing), 0, "", n=n, is_exact=True)
        self.drill.gate(f"{topic}: wrong", len(unexpected), 0, "", n=n, is_exact=True)
        self.drill.gate(
            f"{topic}: out of order",
            int(not missing and not unexpected and received != wanted),
            0,
            "",
            n=n,
            is_exact=True,
        )
        if missing or unexpected:
            self.drill.note(f"{topic}: first missing {missing[:2]}, first wrong {unexpected[:2]}")

    def gate_exactly_once(self):
        """Require exactly-once results. If the broker does not support QoS 2, require a log message instead."""
        if self.cluster.broker.has_qos_2:
            self.drill.gate(
                "duplicate results at QoS 2",
                self.results.duplicate_count(PATTERN_TOPICS),
                0,
                "",
                is_exact=True,
                n=self.results.count,
            )
            return
        is_logged = any(
            'unsupported="QoS 2"' in line for worker in self.cluster.workers for line in worker.process.lines
        )
        self.drill.check_never("missing QoS 2 support not logged", not is_logged)
