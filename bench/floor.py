"""Compares the CPU time of a primary and its standby with that of a minimal subscriber, which only acknowledges events.

Both receive the same random arrivals. They alternate, so that other load on the machine affects both equally."""
import contextlib
import time
import types

from bench.cluster import quantile
from bench.relay import Relay, build_tool
from bench.scale import PROGRAM, SPARSE, deployed, row
from bench.standby import cpu_seconds
from tests.harness.ledger import Load
from tests.harness.cluster import Cluster
from tests.harness.process import wait_until

GATES = {500: 2.5, 5000: 1.3}  # The highest ratio for each number of events per second.
SECONDS = 3


@contextlib.contextmanager
def started(process):
    try:
        yield process.start()
    finally:
        process.stop()


def measure(cluster, readers, rate, seed, has_results):
    """Returns the CPU time of each reader per event, followed by the median latency, in microseconds."""
    name = f"load-{time.monotonic_ns()}"
    with started(Load(cluster.folder, cluster.broker.port, topics=1, name=name, options=["--seed", seed])) as load:
        before = [cpu_seconds(reader) for reader in readers]
        load.rate(rate)
        time.sleep(SECONDS)
        load.send_command("stop")
        count = int(load.wait_line("stopped published=", 60).split("=")[1])
        wait_until(lambda: len(load.read().arrivals[0]) == has_results * (count // SPARSE), 60, "all results")
        costs = [(cpu_seconds(reader) - start) / count * 1e6 for reader, start in zip(readers, before)]
        return *costs, quantile([(ns - load.sent_times[seq]) / 1000 for ns, seq in load.arrivals[0]] or [0], 0.5)


def run_round(cluster, rate, seed):
    subscriber = Relay("floor", [build_tool("bench_relay"), "relay", cluster.broker.port, 1, "in/0"], cluster.folder)
    with started(subscriber):
        subscriber.wait_ready()
        floor, _ = measure(cluster, [types.SimpleNamespace(process=subscriber)], rate, seed, False)
    with deployed(cluster, PROGRAM.format(connector="mq", topic="in/+", every=SPARSE, sink='topic: "out/0"')):
        return floor, *measure(cluster, cluster.workers, rate, seed, True)


def run(quick):
    rows = []
    with Cluster(coordinators=1, workers=2) as cluster:
        cluster.add_mqtt_connector()
        for rate, gate in GATES.items():
            samples = [run_round(cluster, rate, seed) for seed in range(1, 4 if quick else 8)]
            for name, values in zip(("subscriber_cpu", "primary_cpu", "standby_cpu", "latency_p50"), zip(*samples)):
                rows.append(row(f"at_{rate}.{name}", values, "us/event" if name.endswith("cpu") else "us"))
            ratios = sorted((primary + standby) / floor for floor, primary, standby, _ in samples)
            rows.append(row(f"at_{rate}.both_to_subscriber", ratios, gate=gate))
            rows.append({**row(f"at_{rate}.both_to_subscriber.range", [ratios[-1] - ratios[0]]), "n": len(ratios)})
    return rows
