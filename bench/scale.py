"""Measures the broker's cost of 8 shards against 1, and the throughput at 20 ms from the broker.

Set MOSQUITTO to the path of Mosquitto 2.0.20 or later. Version 2.0.11 exceeds the in-flight window of its clients, which
hides the effect of the round trip."""
import asyncio
import contextlib
import re
import statistics
import subprocess
import time

from bench.standby import cpu_seconds
from tests.drills.ledger import Load
from tests.drills.proxy import Proxy
from tests.harness.broker import mosquitto_path
from tests.harness.cluster import Cluster
from tests.harness.process import wait_until

SHARDS, RATE, QOS_2_RATE, ROUND_TRIP_S = 8, 5000, 3000, 0.02
SPARSE = 100  # With one result per this many events, the inputs dominate the cost.
PROGRAM = """stream Out = SensorReading.from({connector}, topic: "in/+").partition_by(topic(1))
    .emit(seq, n: (prev(n) ?? 0) + 1).where(n % {every} == 0).to({connector}, topic: "out/0", qos: {qos})"""


class DistantBroker(Proxy):
    """Delays each direction by half a round trip, without limiting the bandwidth."""

    async def _serve(self, reader, writer):
        from_target, to = await asyncio.open_connection("127.0.0.1", self.target)
        await asyncio.gather(self.delay(reader, to), self.delay(from_target, writer))

    async def delay(self, reader, writer):
        with contextlib.suppress(OSError):
            while data := await reader.read(1 << 18):
                self._loop.call_later(ROUND_TRIP_S / 2, lambda data=data: writer.is_closing() or writer.write(data))
        self._loop.call_later(ROUND_TRIP_S / 2, writer.close)


@contextlib.contextmanager
def under_load(cluster, rate, source, **fields):
    """Runs a pipeline with its standbys at a steady input rate, and yields the load generator."""
    api, path = cluster.api(), "pipeline-groups/g"
    api.put(path, {"pipelines": [{"name": "p", "source": source, **fields}]}).require_success()
    wait_until(lambda: all((p["standby"] or {}).get("in_sync") for p in api.get(path).json["placements"]), 60, "sync")
    load = Load(cluster.folder, cluster.broker.port, topics=SHARDS, name=f"load-{time.monotonic_ns()}").start()
    try:
        load.rate(rate).run_for(1)
        yield load
    finally:
        load.rate(0)
        api.delete(path)
        time.sleep(1)  # The generator's session must not queue results for the next measurement.
        load.stop()


def egress_bytes(broker):
    sockets = subprocess.check_output(["ss", "-tinH", f"sport = :{broker.port}"], text=True)
    return sum(map(int, re.findall(r"bytes_acked:(\d+)", sockets)))


def settle(load):
    """Stops the load and waits for every result. Returns the number of events so far."""
    load.rate(0)
    time.sleep(0.3)

    def is_complete():
        sent = len(load.read().sent_times)
        return len(load.arrivals[0]) == sum(len(range(topic, sent, SHARDS)) // SPARSE for topic in range(SHARDS))

    wait_until(is_complete, 60, "all results", every=0.1)
    return len(load.sent_times)


def cost_per_event(cluster, seconds, shards):
    """Returns the broker's egress in bytes, its CPU time and the CPU time of the workers."""

    def totals():
        return egress_bytes(cluster.broker), cpu_seconds(cluster.broker), sum(map(cpu_seconds, cluster.workers))

    with under_load(cluster, RATE, PROGRAM.format(connector="mq", every=SPARSE, qos=1), shards=shards) as load:
        first, before = settle(load), totals()
        load.rate(RATE)
        time.sleep(seconds)
        events = settle(load) - first
        return [(end - start) / events for start, end in zip(before, totals())]


def share_carried(cluster, seconds, rate, every, qos):
    with under_load(cluster, rate, PROGRAM.format(connector="distant", every=every, qos=qos)) as load:
        start = time.monotonic_ns()
        time.sleep(seconds + 0.2)
        results = {seq for ns, seq in load.read().arrivals[0] if 0 <= ns - start < seconds * 1e9}
        return len(results) * every / (rate * seconds)


def row(name, values, **gate):
    return {"name": name, "value": statistics.median(values), "unit": "", "n": len(values), **gate}


def shard_rows(cluster, rounds, seconds):
    layouts = [f"in/{n}" for n in range(SHARDS)], ["in/+"]
    pairs = [[cost_per_event(cluster, seconds, shards) for shards in layouts] for _ in range(rounds)]
    return [
        row(f"8_shards_to_1.{name}", [many[i] / one[i] for many, one in pairs], gate=gate)
        for i, (name, gate) in enumerate((("egress", 1.05), ("broker_cpu", 1.3), ("worker_cpu", None)))
    ]


def distance_rows(cluster, rounds, seconds):
    cluster.add_mqtt_connector("distant", port=str(DistantBroker(cluster.broker.port).start().port))
    inputs = [share_carried(cluster, seconds, RATE, 20, 1) for _ in range(rounds)]
    outputs = [share_carried(cluster, seconds, QOS_2_RATE, 1, 2) for _ in range(rounds)]
    return [
        row(f"at_20_ms.share_of_{RATE}_inputs", inputs, gate_minimum=0.95),
        row(f"at_20_ms.share_of_{QOS_2_RATE}_qos_2_outputs", outputs, gate_minimum=0.9),
    ]


def run(quick):
    sizes = (1, 3) if quick else (5, 6)
    print(subprocess.run([mosquitto_path(), "-h"], capture_output=True, text=True, check=False).stdout.split("\n")[0])
    with Cluster(coordinators=1, workers=2) as cluster:
        cluster.add_mqtt_connector()
        return shard_rows(cluster, *sizes) + distance_rows(cluster, *sizes)
