"""Measures the cost of 8 shards against 1 on MQTT and JetStream, and the throughput at 20 ms from the broker.

Set MOSQUITTO to the path of Mosquitto 2.0.20 or later. Version 2.0.11 exceeds the in-flight window of its clients, which
hides the effect of the round trip."""
import asyncio
import contextlib
import functools
import json
import math
import re
import statistics
import subprocess
import time

from bench.standby import cpu_seconds
from tests.harness.ledger import Load
from tests.drills.proxy import Proxy
from tests.harness.broker import mosquitto_path
from tests.harness.cluster import Cluster
from tests.harness.nats import Client, JetStream
from tests.harness.process import wait_until

SHARDS, RATE, QOS_2_RATE, ROUND_TRIP_S = 8, 5000, 3000, 0.02
PIPELINES, PIPELINES_RATE = 10, 500  # Pipelines that subscribe separately, and their events per second.
BULK_EVENTS, BULK_BATCH = 100000, 1000
SPARSE = 100  # With one result per this many events, the inputs dominate the cost.
PROGRAM = """stream Out = SensorReading.from({connector}, topic: "{topic}").partition_by(topic(1))
    .emit(seq, n: (prev(n) ?? 0) + 1).where(n % {every} == 0).to({connector}, {sink})"""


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
def deployed(cluster, source, copies=1, **fields):
    """Runs copies of a pipeline, each with its own feed. All primaries are on the first worker, and all standbys on
    the second."""
    api, path = cluster.api(), "pipeline-groups/g"
    pipelines = [{"name": f"p{n}", "source": source, "worker_affinity": "w1", **fields} for n in range(copies)]
    if copies > 1:
        pipelines = [{**pipeline, "feed": pipeline["name"]} for pipeline in pipelines]
    api.put(path, {"pipelines": pipelines}).require_success()

    def is_ready(placement):
        return placement["worker_id"] == "w1" and (placement["standby"] or {}).get("in_sync")

    wait_until(lambda: all(map(is_ready, api.get(path).json["placements"])), 60, "the standbys", every=0.05)
    yield
    api.delete(path)


@contextlib.contextmanager
def generator(cluster):
    load = Load(cluster.folder, cluster.broker.port, topics=SHARDS, name=f"load-{time.monotonic_ns()}").start()
    try:
        yield load
    finally:
        load.stop()


def totals(cluster, server):
    """Returns the server's egress in bytes, and the CPU time of server, primaries and standbys in microseconds."""
    sockets = subprocess.check_output(["ss", "-tinH", f"sport = :{server.port}"], text=True)
    egress = sum(map(int, re.findall(r"bytes_acked:(\d+)", sockets)))
    return [egress, *(cpu_seconds(node) * 1e6 for node in (server, *cluster.workers))]


def results_of(events):
    return sum(len(range(topic, events, SHARDS)) // SPARSE for topic in range(SHARDS))


def mqtt_cost(cluster, seconds, is_sharded=False, copies=1, rate=RATE):
    source = PROGRAM.format(connector="mq", topic="in/+", every=SPARSE, sink='topic: "out/0"')
    shards = [f"in/{n}" for n in range(SHARDS)] if is_sharded else None
    with generator(cluster) as load, deployed(cluster, source, copies, shards=shards):
        before = totals(cluster, cluster.broker)
        load.rate(rate)
        time.sleep(seconds)
        load.send_command("stop")
        load.wait_line("stopped published=", 60)
        wait_until(lambda: len(load.read().arrivals[0]) == copies * results_of(len(load.sent_times)), 60, "results")
        return [(end - start) / len(load.sent_times) for start, end in zip(before, totals(cluster, cluster.broker))]


def jetstream_cost(cluster, log, count, is_sharded=False, batch=SHARDS, rate=RATE):
    source = PROGRAM.format(connector="log", topic="in.*", every=SPARSE, sink='topic: "out.0"')
    shards = [f"in.{n}" for n in range(SHARDS)] if is_sharded else None
    events = [(f"in.{n % SHARDS}", json.dumps({"seq": n, "pad": "x" * 70}).encode()) for n in range(count)]
    log.api("STREAM.PURGE.out")
    with deployed(cluster, source, shards=shards), Client(log.server.port) as client:
        before, started = totals(cluster, log.server), time.monotonic()
        for at in range(0, len(events), batch):
            time.sleep(max(0, started + at / rate - time.monotonic()))
            client.request_all(events[at : at + batch])
        expected = results_of(len(events))
        wait_until(lambda: client.api("STREAM.INFO.out")["state"]["messages"] == expected, 60, "results", every=0.1)
        return [(end - start) / len(events) for start, end in zip(before, totals(cluster, log.server))]


def share_carried(cluster, seconds, rate, every, qos):
    source = PROGRAM.format(connector="distant", topic="in/+", every=every, sink=f'topic: "out/0", qos: {qos}')
    with generator(cluster) as load, deployed(cluster, source):
        load.rate(rate).run_for(0.7)
        start = time.monotonic_ns()
        time.sleep(seconds + 0.2)
        results = {seq for ns, seq in load.read().arrivals[0] if 0 <= ns - start < seconds * 1e9}
        return len(results) * every / (rate * seconds)


def row(name, values, unit="", **gate):
    return {"name": name, "value": statistics.median(values), "unit": unit, "n": len(values), **gate}


def cost_rows(prefix, samples):
    return [
        row(f"{prefix}.{name}", [sample[i] for sample in samples], "us/event" if i else "B/event")
        for i, name in enumerate(("egress", "broker_cpu", "primary_cpu", "standby_cpu"))
    ]


def shard_rows(kind, rounds, measure, **gates):
    """The two layouts alternate, so that other load on the machine affects both equally."""
    pairs = [(measure(False), measure(True)) for _ in range(rounds)]
    rows = cost_rows(f"{kind}.1_shard", [one for one, _ in pairs])
    rows += cost_rows(f"{kind}.8_shards", [many for _, many in pairs])
    for name, part in ("egress", slice(0, 1)), ("broker_cpu", slice(1, 2)), ("all_cpu", slice(1, 4)):
        ratios = [sum(many[part]) / sum(one[part]) for one, many in pairs]
        rows.append(row(f"{kind}.8_shards_to_1.{name}", ratios, gate=gates.get(name)))
    return rows


def distance_rows(cluster, rounds, seconds):
    cluster.add_mqtt_connector("distant", port=str(DistantBroker(cluster.broker.port).start().port))
    inputs = [share_carried(cluster, seconds, RATE, 20, 1) for _ in range(rounds)]
    outputs = [share_carried(cluster, seconds, QOS_2_RATE, 1, 2) for _ in range(rounds)]
    return [
        row(f"at_20_ms.share_of_{RATE}_inputs", inputs, gate_minimum=0.95),
        row(f"at_20_ms.share_of_{QOS_2_RATE}_qos_2_outputs", outputs, gate_minimum=0.9),
    ]


def run(quick):
    rounds, seconds = 1 if quick else 5, 3
    print(subprocess.run([mosquitto_path(), "-h"], capture_output=True, text=True, check=False).stdout.split("\n")[0])
    with Cluster(coordinators=1, workers=2) as cluster, JetStream(cluster.folder) as log:
        cluster.add_mqtt_connector()
        connector = {"name": "log", "connector_type": "nats", "params": log.params()}
        cluster.api().post("connectors", connector).require_success()
        log.create("in")
        log.create("out")
        mqtt = functools.partial(mqtt_cost, cluster, seconds)
        jetstream = functools.partial(jetstream_cost, cluster, log, RATE * seconds)
        shared = functools.partial(mqtt, copies=PIPELINES, rate=PIPELINES_RATE)
        bulk = functools.partial(jetstream_cost, cluster, log, BULK_EVENTS, batch=BULK_BATCH, rate=math.inf)
        return [
            *shard_rows("mqtt", rounds, mqtt, egress=1.05, broker_cpu=1.3),
            *cost_rows(f"mqtt.{PIPELINES}_pipelines", [shared() for _ in range(rounds)]),
            *shard_rows("jetstream", rounds, jetstream, egress=1.05, all_cpu=2),
            *cost_rows("jetstream.bulk", [bulk() for _ in range(rounds)]),
            *distance_rows(cluster, rounds, seconds),
        ]
