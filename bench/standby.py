"""Measures takeover time, added latency, CPU time and snapshot pauses for pipelines with a hot standby.

Each event updates a running total, and every second event produces a result. Every part also checks for lost
results."""
import contextlib
import ctypes
import json
import os
import pathlib
import time

from bench.cluster import quantile
from bench.relay import latencies
from tests.harness.ledger import Load
from tests.harness.cluster import Cluster
from tests.harness.load import Source
from tests.harness.process import wait_until
from tests.harness.webhook import Webhook

FULL = {
    "kills": 300,
    "freezes": 100,
    "seconds": 4.0,
    "rounds": 5,
    "snapshots": 10,
    "state_mb": 100,
    "backlog_kills": 15,
    "edits": 7,
    "pipelines": 1000,
    "mass_failover_rounds": 5,
}
QUICK = {
    "kills": 30,
    "freezes": 10,
    "seconds": 1.5,
    "rounds": 3,
    "snapshots": 3,
    "state_mb": 100,
    "backlog_kills": 7,
    "edits": 3,
    "pipelines": 1000,
    "mass_failover_rounds": 2,
}
RATE, LATENCY_RATE, CPU_RATE = 2000, 5000, 10000
PAD_BYTES = 100000
BACKLOG_MB = 500
EDIT_KEYS = 1000000
TIMEOUT_S = 120
RELAXED_TIMEOUTS = False  # Use the default failure detection timeouts where they affect the measurement.
FAULTS = [
    ("kill_primary", 0, "kills"),
    ("kill_standby", 1, "kills"),
    ("freeze_primary", 0, "freezes"),
    ("freeze_standby", 1, "freezes"),
]
TOTAL = (
    'stream Out = SensorReading.from(mq, topic: "in/0").emit(seq, temperature, total: (prev(total) ?? 0) + seq)'
    '.where(temperature > 50.0).to(mq, topic: "out/{number}")\n'
)
LARGE_WINDOW = 'stream Held = Big.from(mq, topic: "big").window(100000).select(size: len(pad)).to(mq, topic: "never")\n'
LARGE_OUTPUTS = 'connector hook = http(url: "{url}")\nstream Queued = Big.from(mq, topic: "big").to(hook)\n'
MANY_KEYS = (
    'stream Keyed = Ids.from(mq, topic: "ids").unnest(ids).select(id: value).partition_by(id)'
    '.aggregate(id, n: count(){call}).where(n > {threshold}).to(mq, topic: "never")\n'
)


def row(name, value, unit, n, gate=None):
    return {"name": name, "value": value, "unit": unit, "n": n, "gate": gate}


def quantiles(name, values, unit, **gates):
    return [
        row(f"{name}.{label}", quantile(values, q), unit, len(values), gates.get(label))
        for label, q in (("p50", 0.5), ("p99", 0.99))
    ]


def cpu_seconds(worker):
    return process_cpu_seconds(worker.process.pid)


def process_cpu_seconds(pid):
    """Returns the CPU time of the process with nanosecond resolution, including that of threads that have exited."""
    clock = ctypes.c_int()
    if error := ctypes.CDLL(None).clock_getcpuclockid(pid, ctypes.byref(clock)):
        raise OSError(error, os.strerror(error))
    return time.clock_gettime(clock.value)


class Bench:
    """A cluster with stateful pipelines and a load generator."""

    def __init__(self, cluster, sources, topics=None, load_options=(), **fields):
        self.cluster = cluster
        cluster.add_mqtt_connector()
        pipelines = [{"name": f"p{number}", "source": source, **fields} for number, source in enumerate(sources)]
        response = cluster.api().post("pipeline-groups", {"name": "g", "pipelines": pipelines})
        assert response.status == 201, response
        self.wait_in_sync()
        self.load = Load(
            cluster.folder, cluster.broker.port, topics=topics or len(sources), options=load_options
        ).start()

    def placements(self):
        return self.cluster.api().get("pipeline-groups/g").json["placements"]

    def wait_in_sync(self):
        """Waits until all pipelines are running and returns their placements. If several workers are alive, each
        pipeline must also have a standby in sync."""
        live_workers = {
            worker.id for worker in self.cluster.workers if worker.process.is_alive() and not worker.process.is_frozen
        }
        needs_standby = len(live_workers) > 1

        def is_ready(placement):
            standby = placement["standby"] or {}
            has_standby = standby.get("in_sync") and standby["worker_id"] in live_workers
            return (
                placement["status"].lower() == "running"
                and placement["worker_id"] in live_workers
                and (has_standby or not needs_standby)
            )

        def all_ready():
            placements = self.placements()
            return all(map(is_ready, placements)) and placements

        self.cluster.wait_workers_ready(TIMEOUT_S)
        return wait_until(all_ready, TIMEOUT_S, "all pipelines to run with their standbys in sync", every=0.05)

    def pair(self):
        placement = self.wait_in_sync()[0]
        return self.cluster.worker(placement["worker_id"]), self.cluster.worker(placement["standby"]["worker_id"])

    def has_role(self, worker):
        """Returns True if the worker is the primary or the in-sync standby of the first pipeline."""
        placement = self.placements()[0]
        standby = placement["standby"] or {}
        return worker.id in (placement["worker_id"], standby.get("in_sync") and standby["worker_id"])

    def results_after_ms(self, fault_time):
        """Returns the ms from `fault_time` until the first result of an event that was sent after the fault took
        effect."""
        return (self.load.wait_after([0], time.monotonic_ns())[0] - fault_time) / 1e6

    def fail(self, role, is_killed, new_id):
        """Kills or freezes the primary (role 0) or the standby (role 1), and replaces it. Returns the output pause in
        ms, starting just before the signal."""
        self.load.run_for(0.05)
        victim, start_time = self.pair()[role], time.monotonic_ns()
        (victim.process.kill if is_killed else victim.process.freeze)()
        pause_ms = self.results_after_ms(start_time)
        # The fault alone must cost the victim its role. The kill below would hide a freeze that had no effect.
        wait_until(lambda: not self.has_role(victim), TIMEOUT_S, f"{victim.id} to lose its role", every=0.05)
        victim.process.kill()
        victim.process.is_frozen = False
        self.wait_in_sync()
        victim.id = new_id  # A worker that crashes repeatedly receives no pipelines for several seconds.
        victim.start()
        return pause_ms

    def publish_large(self, count):
        source = Source(self.cluster.broker.port, [])
        event = json.dumps({"event_type": "Big", "pad": "x" * PAD_BYTES})
        for _ in range(count):
            source.client.publish("big", event, qos=1).wait_for_publish(TIMEOUT_S)
        source.close()

    def longest_latency_ms(self, begin):
        """Returns the highest latency of the events that were sent from `begin` until now."""
        self.load.wait_after([0], begin)  # Ensure that the interval contains at least one event.
        end, sent = time.monotonic_ns(), self.load.sent_times
        self.load.wait_after([0], end)
        return max(latencies(self.load, lambda seq: begin <= sent[seq] < end)) / 1000

    def operators(self, stream):
        return [o for o in self.cluster.api().get("pipelines/g/p0").json["operators"] or [] if o["stream"] == stream]

    def counts(self, name):
        result = self.load.finish()
        lost = sum(placement["states_lost"] for placement in self.placements())
        return [
            row(f"{name}.results_lost", len(result["lost"]), "events", result["expected"], 0),
            row(f"{name}.states_lost", lost, "", 1, 0),
        ]


@contextlib.contextmanager
def running(sources, workers, relaxed_timeouts=True, worker_flags=(), **fields):
    with Cluster(
        coordinators=3, workers=workers, relaxed_timeouts=relaxed_timeouts, worker_flags=worker_flags
    ) as cluster:
        bench = Bench(cluster, sources, **fields)
        try:
            yield bench
        finally:
            bench.load.stop()


@contextlib.contextmanager
def running_for_faults():
    """Runs the workload on which Bench.fail is timed. The drills S-01 to S-04 use it too."""
    with running([TOTAL.format(number=0)], 3, relaxed_timeouts=RELAXED_TIMEOUTS) as bench:
        bench.load.rate(RATE)
        yield bench


def faults(sizes):
    """Measures the output pause when the primary or standby is killed or frozen."""
    samples = {}
    with running_for_faults() as bench:
        for name, role, count in FAULTS:
            samples[name] = [bench.fail(role, count == "kills", f"{name}-{n}") for n in range(sizes[count])]
        counts = bench.counts("faults")
    gates = {
        "kill_primary": {"p50": 5, "p99": 25},
        "kill_standby": {"p99": 10},
        "freeze_primary": {"p99": 300},
        "freeze_standby": {"p99": 300},
    }
    return [
        result
        for name, values in samples.items()
        for result in quantiles(f"{name}.results_after_ms", values, "ms", **gates[name])
    ] + counts


def steady(bench, rate, seconds):
    """Runs a steady load. Returns the latencies and the workers' CPU time per event, both in microseconds."""
    load, workers = bench.load, [worker for worker in bench.cluster.workers if worker.process.is_alive()]
    load.rate(RATE).wait_after([0], time.monotonic_ns())  # Drain the backlog of the previous measurement.
    load.rate(rate).run_for(0.2)
    first, cpu = len(load.read().sent_times), sum(map(cpu_seconds, workers))
    time.sleep(seconds)  # Do not poll the ledger, which would take CPU time from the workers.
    cpu = sum(map(cpu_seconds, workers)) - cpu
    last = wait_until(
        lambda: len(load.read().sent_times) > first + 1 and len(load.sent_times),
        TIMEOUT_S,
        "the load generator to send events",
    )
    load.wait_after([0], time.monotonic_ns())
    load.rate(0)
    return latencies(load, lambda seq: first <= seq < last), cpu / (last - first) * 1e6


def costs(sizes):
    """Measures latency and CPU time with and without a standby. The two cases alternate, so that other load affects
    both equally."""
    latency, cpu = {"alone": [], "with_standby": []}, {"alone": [], "with_standby": []}
    with running([TOTAL.format(number=0)], 2) as bench:
        for _ in range(sizes["rounds"]):
            standby = bench.pair()[1]
            for name in ("with_standby", "alone"):
                latency[name] += steady(bench, LATENCY_RATE, sizes["seconds"])[0]
                cpu[name].append(steady(bench, CPU_RATE, sizes["seconds"])[1])
                standby.process.stop()
                wait_until(
                    lambda: bench.placements()[0]["standby"]["worker_id"] is None,
                    TIMEOUT_S,
                    "the standby to be removed",
                )
            standby.start()
        rows = bench.counts("costs")
    rows += [result for name, values in latency.items() for result in quantiles(f"latency.{name}_us", values, "us")]
    for label, q, gate in (("p50", 0.5, 50), ("p99", 0.99, 500)):
        rows.append(
            row(
                f"latency.added_us.{label}",
                quantile(latency["with_standby"], q) - quantile(latency["alone"], q),
                "us",
                len(latency["with_standby"]),
                gate,
            )
        )
    rows += [row(f"cpu.{name}_us_per_event", quantile(values, 0.5), "us", len(values)) for name, values in cpu.items()]
    return rows + [
        row(
            "cpu.both_to_alone",
            quantile([a / b for a, b in zip(cpu["with_standby"], cpu["alone"])], 0.5),
            "",
            sizes["rounds"],
            2,
        )
    ]


def snapshots(sizes):
    """Measures the highest output latency while a new standby starts and receives its initial snapshot."""
    pauses, sync_times, count = [], [], sizes["state_mb"] * 1000000 // PAD_BYTES
    with running([TOTAL.format(number=0) + LARGE_WINDOW], 2, relaxed_timeouts=RELAXED_TIMEOUTS) as bench:
        bench.publish_large(count)
        wait_until(
            lambda: any(o["state_bytes"] >= count * PAD_BYTES for o in bench.operators("Held")),
            TIMEOUT_S,
            "the window to buffer all events",
        )
        bench.load.rate(RATE)
        for _ in range(sizes["snapshots"]):
            standby = bench.pair()[1]
            standby.kill()
            bench.load.run_for(0.2)
            begin = time.monotonic_ns()
            standby.start()
            bench.wait_in_sync()
            sync_times.append((time.monotonic_ns() - begin) / 1e6)
            pauses.append(bench.longest_latency_ms(begin))
        counts = bench.counts("snapshot")
    name = f"snapshot_{sizes['state_mb']}_mb"
    return (
        quantiles(f"{name}.pause_ms", pauses, "ms", p50=5)
        + quantiles(f"{name}.in_sync_after_ms", sync_times, "ms")
        + counts
    )


def edits(sizes):
    """Measures the highest output latency during edits of a pipeline with many keys. Adding or removing an aggregate
    call converts the state of every key."""
    pauses = {"threshold": [], "conversion": []}

    def program(threshold, has_call):
        return TOTAL.format(number=0) + MANY_KEYS.format(threshold=threshold, call=", top: max(id)" * has_call)

    with running([program(1, False)], 2) as bench:
        with contextlib.closing(Source(bench.cluster.broker.port, [])) as source:
            for first in range(0, EDIT_KEYS, 1000):
                event = json.dumps({"event_type": "Ids", "ids": list(range(first, first + 1000))})
                source.client.publish("ids", event, qos=1).wait_for_publish(TIMEOUT_S)
        wait_until(lambda: any(o["partitions"] == EDIT_KEYS for o in bench.operators("Keyed")), TIMEOUT_S, "all keys")
        bench.load.rate(RATE)
        for n in range(sizes["edits"]):
            for kind, has_call in (("threshold", n % 2), ("conversion", 1 - n % 2)):
                bench.load.run_for(1)
                begin, pipelines = time.monotonic_ns(), [{"name": "p0", "source": program(2 + n, has_call)}]
                response = bench.cluster.api().put("pipeline-groups/g", {"pipelines": pipelines})
                assert response.status < 300, response
                bench.wait_in_sync()
                pauses[kind].append(bench.longest_latency_ms(begin))
        counts = bench.counts("edit")
    return [r for kind, values in pauses.items() for r in quantiles(f"edit.{kind}.pause_ms", values, "ms")] + counts


def peak_memory_mb(worker):
    status = pathlib.Path(f"/proc/{worker.process.pid}/status").read_text(encoding="ascii")
    return int(status.split("VmHWM:")[1].split()[0]) * 1024 / 1e6


def queued_mb(bench):
    return sum(queue["bytes"] for queue in bench.cluster.api().get("pipelines/g/p0").json.get("backlogs", [])) / 1e6


def backlog(sizes):
    """Compares takeover time and peak memory with and without a large backlog for a sink that is down. Two clusters
    alternate, so that other load affects both equally."""
    pauses, memory, kills = {}, {}, sizes["backlog_kills"]
    with Webhook(lambda _: 503) as hook:
        sources = [LARGE_OUTPUTS.format(url=hook.url) + TOTAL.format(number=0)]
        with running(sources, 3) as empty, running(sources, 3) as full:
            for filled_mb in range(50, BACKLOG_MB + 1, 50):  # The steps limit the broker's memory.
                full.publish_large(50 * 1000000 // PAD_BYTES)
                wait_until(lambda: queued_mb(full) >= filled_mb, TIMEOUT_S, "the outputs to be queued")
            for n in range(kills):
                for size_mb, bench in ((0, empty), (BACKLOG_MB, full)):
                    os.sync()  # The coordinators share the disk with the standby that has just copied the backlog.
                    bench.load.rate(RATE)
                    memory.setdefault(size_mb, []).append(max(map(peak_memory_mb, bench.pair())))
                    pauses.setdefault(size_mb, []).append(bench.fail(0, True, f"backlog-{size_mb}-{n}"))
                    bench.load.rate(0)
                    bench.wait_in_sync()
            wait_until(lambda: queued_mb(full) >= BACKLOG_MB, TIMEOUT_S, "the last primary to report the backlog")
            counts = full.counts("backlog")
    pause = {size_mb: quantile(values, 0.5) for size_mb, values in pauses.items()}
    rows = [row(f"backlog_{size_mb}_mb.results_after_ms.p50", ms, "ms", kills) for size_mb, ms in pause.items()]
    added_mb = [mb - quantile(memory[0], 0.5) for mb in memory[BACKLOG_MB]]
    return rows + [
        row("backlog.takeover_ratio", pause[BACKLOG_MB] / pause[0], "", kills, 2),
        *quantiles("backlog.added_memory_mb", added_mb, "MB", p99=64),
        *counts,
    ]


def mass_failover(sizes, qos=1):
    """Kills a worker that runs many pipelines, publishes one event to all of them, and times each pipeline's result."""
    count, samples, in_sync = sizes["pipelines"], [], []
    sources = [TOTAL.format(number=number).replace(")\n", f", qos: {qos})\n") for number in range(count)]
    with running(sources, 2, worker_flags=["--max-pipelines", 2 * count], worker_affinity="w1") as bench:
        source = Source(bench.cluster.broker.port, [])

        def results(seq):
            source.client.publish(
                "in/0", json.dumps({"event_type": "SensorReading", "seq": seq, "temperature": 75.5}), qos=1
            )

            def arrival_times():
                firsts = [
                    next((ns for ns, arrival_seq in arrivals if arrival_seq == seq), None)
                    for arrivals in bench.load.read().arrivals
                ]
                return None not in firsts and firsts

            return wait_until(arrival_times, TIMEOUT_S, "a result from each pipeline", every=0.25)

        for number in range(sizes["mass_failover_rounds"]):
            results(2 * number)
            victim, start_time = bench.pair()[0], time.monotonic_ns()
            victim.kill()
            samples += [(ns - start_time) / 1e6 for ns in results(2 * number + 1)]
            start_time = time.monotonic()
            victim.start()
            lost = sum(placement["states_lost"] for placement in bench.wait_in_sync())
            in_sync.append((time.monotonic() - start_time) * 1000)
        source.close()
    name = f"mass_failover_{count}" + ("" if qos == 1 else f"_qos_{qos}")
    return (
        quantiles(f"{name}.results_after_ms", samples, "ms", p99=100)
        + quantiles(f"{name}.in_sync_after_ms", in_sync, "ms")
        + [row(f"{name}.states_lost", lost, "", count, 0)]
    )


def mass_failover_qos_2(sizes):
    return mass_failover(sizes, 2)


def run_parts(functions, only, sizes):
    """Calls the functions that `only` names, or all of them, and returns their rows."""
    rows, parts = [], {part.__name__: part for part in functions}
    if unknown := set(only or ()) - set(parts):
        raise SystemExit(f"unknown part {', '.join(sorted(unknown))}; choose from {', '.join(parts)}")
    for name in only or parts:
        print(f"  {name}", flush=True)
        rows += parts[name](sizes)
    return rows


def run(quick, only=None):
    parts = faults, costs, snapshots, edits, backlog, mass_failover, mass_failover_qos_2
    return run_parts(parts, only, QUICK if quick else FULL)
