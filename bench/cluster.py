"""Measures failover time, deployment time and memory use of a local cluster with 3 coordinators and 4 workers."""
import contextlib
import multiprocessing
import os
import subprocess
import time

from tests.drills.drill import quantile
from tests.harness.cluster import Cluster, binary
from tests.harness.http import Api
from tests.harness.load import Sink, Source
from tests.harness.process import wait_until

KILLS_QUICK = 10


def stats(name, values, unit, gates=None):
    gates = gates or {}
    return [
        {
            "name": f"{name}.{label}",
            "value": quantile(values, q),
            "unit": unit,
            "n": len(values),
            "gate": gates.get(label),
        }
        for label, q in (("p50", 0.5), ("p99", 0.99), ("max", 1.0))
    ]


def program(topic_in, topic_out):
    return f'stream Hot = SensorReading.from(mq, topic: "{topic_in}").where(temperature > 50.0).to(mq, topic: "{topic_out}")\n'


def deploy(api, name, topic_in, topic_out, wait=9):
    body = {"name": name, "pipelines": [{"name": "p", "source": program(topic_in, topic_out)}]}
    response = api.post(f"pipeline-groups?wait={wait}", body)
    assert response.status == 201, response
    return response.json


def worker_failover(cluster, repetitions):
    """Kills a worker under load and measures the time in ms until its pipelines deliver newly published events."""
    cluster.add_mqtt_connector()
    for n in range(4):
        assert deploy(cluster.api(), f"f{n}", f"in/{n}", f"out/{n}")["status"] == "running"
    outputs = [f"out/{n}" for n in range(4)]
    sink = Sink(cluster.broker.port, outputs)
    source = Source(cluster.broker.port, [f"in/{n}" for n in range(4)]).start(2000)
    values, rss = [], []
    for n in range(repetitions):
        victim = cluster.worker(cluster.placements()["f0/p"][0])
        victim_outputs = [f"out/{i}" for i in range(4) if cluster.placements()[f"f{i}/p"][0] == victim.id]
        rss.append(victim.process.rss_bytes() / 2**20)
        killed_at = time.monotonic()
        victim.kill()
        wait_until(
            lambda: all(sink.first_sent_after(o, source, killed_at) for o in victim_outputs),
            15,
            "output from the new workers",
            every=0.005,
        )
        values.append(
            max(sink.first_sent_after(o, source, killed_at) for o in victim_outputs) * 1000 - killed_at * 1000
        )
        sink.arrivals.clear()
        victim.start()
        cluster.wait_workers_ready()
        wait_until(
            lambda: all(status == "Running" for _, status in cluster.placements().values()), 15, "all pipelines to run"
        )
        if n % 10 == 9:
            print(f"  worker kill {n + 1}/{repetitions}: p50 {quantile(values, 0.5):.1f} ms so far", flush=True)
    source.stop()
    source.close()
    sink.close()
    return stats("worker_failover_ms", values, "ms", {"p99": 250}) + stats("worker_rss_at_kill_mib", rss, "MiB")


def leader_failover(cluster, repetitions):
    """Kills the Raft leader and measures the time in ms until another coordinator accepts a write."""
    values = []
    for n in range(repetitions):
        leader = cluster.wait_leader()
        survivors = [c for c in cluster.coordinators if c is not leader]
        killed_at = time.monotonic()
        leader.kill()
        body = {"name": f"probe_{n}", "connector_type": "console", "params": {}}
        wait_until(
            lambda: any(c.api.post("connectors", body).status in (200, 201) for c in survivors),
            15,
            "a write to succeed",
            every=0.001,
        )
        values.append((time.monotonic() - killed_at) * 1000)
        leader.start()
        wait_until(
            lambda: all(c.raft()["leader_id"] for c in cluster.coordinators), 15, "all coordinators to have a leader"
        )
        cluster.wait_workers_ready()
        if n % 10 == 9:
            print(f"  leader kill {n + 1}/{repetitions}: p50 {quantile(values, 0.5):.1f} ms so far", flush=True)
    return stats("leader_failover_ms", values, "ms", {"p99": 1000})


def deploy_one(cluster, repetitions):
    """Measures the time in ms from deploying a single pipeline until the API reports it as running."""
    values = []
    for n in range(repetitions):
        started = time.monotonic()
        group = deploy(cluster.api(), f"d{n}", f"deploy/{n}", f"deployed/{n}")
        values.append((time.monotonic() - started) * 1000)
        assert group["status"] == "running", group
    for n in range(repetitions):
        cluster.api().delete(f"pipeline-groups/d{n}")
    return stats("deploy_one_ms", values, "ms", {"p50": 30})


def cli_latency(cluster, repetitions):
    """Measures the total run time of `perun get pipelines` in ms."""
    values = []
    for _ in range(repetitions):
        started = time.monotonic()
        subprocess.run(
            [binary(), "get", "pipelines", "--server", cluster.coordinators[0].url],
            check=True,
            stdout=subprocess.DEVNULL,
        )
        values.append((time.monotonic() - started) * 1000)
    return stats("perun_get_ms", values, "ms", {"p50": 50})


def probe_health(url, stop_event, results):
    """Measures the latency of /health every 10 ms until `stop_event` is set.

    The probe runs in a separate process with raised priority, if permitted, so that it measures only server delays."""
    with contextlib.suppress(PermissionError):
        os.setpriority(os.PRIO_PROCESS, 0, -15)
    api, values = Api(url), []
    while not stop_event.wait(0.01) or not values:
        started = time.monotonic()
        assert api.get("/health").status == 200
        values.append((time.monotonic() - started) * 1000)
    results.put(values)


class HealthProbe:
    """Context manager that probes a coordinator's /health. On exit, `values` holds the latencies in ms."""

    def __init__(self, coordinator):
        self.stop_event, self.results = multiprocessing.Event(), multiprocessing.Queue()
        self.prober = multiprocessing.Process(
            target=probe_health, args=(coordinator.url, self.stop_event, self.results), daemon=True
        )
        self.values = []

    def __enter__(self):
        self.prober.start()
        return self

    def __exit__(self, *_):
        self.stop_event.set()
        self.values = self.results.get(timeout=10)
        self.prober.join()


def deploy_groups(cluster, count, source_of):
    """Deploys `count` pipelines in 10 groups and returns the number of seconds until all are running."""
    started = time.monotonic()
    for g in range(10):
        pipelines = [{"name": f"p{n}", "source": source_of(g, n)} for n in range(count // 10)]
        response = cluster.api().post("pipeline-groups?wait=0", {"name": f"k{g}", "pipelines": pipelines})
        assert response.status == 201, response
    # Poll the small summary response. Polling all placements would keep a core busy.
    wait_until(
        lambda: cluster.api().get("summary").json["active_pipeline_groups"] == 10, 60, "all groups to run", every=0.02
    )
    return time.monotonic() - started


def assert_all_run(cluster, count):
    assert [status for _, status in cluster.placements().values()].count("Running") == count


def delete_groups(cluster):
    for g in range(10):
        assert cluster.api().delete(f"pipeline-groups/k{g}").status == 200
    wait_until(
        lambda: all(w.api.get("/metrics").body.count(b"perun_pipeline_up{") == 0 for w in cluster.workers),
        30,
        "all pipelines to stop",
    )


def deploy_many(cluster, idle, count, repetitions):
    """Deploys `count` pipelines repeatedly and measures the latency of /health during each deployment.

    Additional rounds probe the unrelated coordinator `idle`, which shows the delay caused by machine load alone. Only
    one probe runs at a time, because probes use CPU time too."""
    seconds, health, control = [], [], []
    for n in range(repetitions + max(1, repetitions // 4)):
        is_control = n >= repetitions
        with HealthProbe(idle if is_control else cluster.coordinators[-1]) as probe:
            seconds.append(deploy_groups(cluster, count, lambda g, p: program(f"k/{g}/{p}", f"ko/{g}/{p}")))
        assert_all_run(cluster, count)
        (control if is_control else health).extend(probe.values)
        delete_groups(cluster)
        print(f"  deploy {n + 1}: {seconds[-1]:.3f} s, {len(health)} /health responses so far", flush=True)
    return [
        {
            "name": f"deploy_{count}_s",
            "value": max(seconds),
            "unit": "s",
            "n": len(seconds),
            "gate": 10 if count == 1000 else None,
        },
        *stats("health_while_deploying_ms", health, "ms", {"p99": 5}),
        *stats("health_of_an_uninvolved_process_ms", control, "ms"),
    ]


def growth_kib(cluster, count, source_of):
    """Deploys `count` pipelines and returns the growth of the workers' resident memory in KiB per pipeline."""
    before = sum(w.process.rss_bytes() for w in cluster.workers)
    deploy_groups(cluster, count, source_of)
    assert_all_run(cluster, count)
    return (sum(w.process.rss_bytes() for w in cluster.workers) - before) / 1024 / count


def memory_of_pipelines(count):
    """Measures memory per pipeline with and without an MQTT connection. The difference is the cost of a connection."""
    with Cluster(coordinators=1, workers=4, worker_flags=["--max-pipelines", "1000"]) as cluster:
        cluster.add_mqtt_connector()
        connected = growth_kib(cluster, count, lambda g, p: program(f"k/{g}/{p}", f"ko/{g}/{p}"))
    with Cluster(coordinators=1, workers=4, worker_flags=["--max-pipelines", "1000"], broker=False) as cluster:
        standalone = growth_kib(cluster, count, lambda g, p: "stream Hot = SensorReading.where(temperature > 50.0)\n")
    return [
        {"name": "rss_per_pipeline_kib", "value": standalone, "unit": "KiB", "n": count, "gate": 16},
        {
            "name": "rss_per_mqtt_connection_kib",
            "value": connected - standalone,
            "unit": "KiB",
            "n": count,
            "gate": None,
        },
        {"name": "rss_per_pipeline_with_connection_kib", "value": connected, "unit": "KiB", "n": count, "gate": None},
    ]


def memory(cluster):
    """Measures the resident memory of idle coordinators and workers."""
    coordinators = [c.process.rss_bytes() / 2**20 for c in cluster.coordinators]
    workers = [w.process.rss_bytes() / 2**20 for w in cluster.workers]
    return [
        {
            "name": "idle_coordinator_rss_mib",
            "value": max(coordinators),
            "unit": "MiB",
            "n": len(coordinators),
            "gate": 32,
        },
        {"name": "idle_worker_rss_mib", "value": max(workers), "unit": "MiB", "n": len(workers), "gate": 16},
    ]


def run(quick):
    rows = []
    count, repetitions = (200, 2) if quick else (1000, 20)
    with Cluster(
        coordinators=3, workers=4, relaxed_timeouts=quick, worker_flags=["--max-pipelines", "1000"]
    ) as cluster:
        rows += memory(cluster)
        cluster.add_mqtt_connector()
        print("deploying one pipeline at a time", flush=True)
        rows += deploy_one(cluster, 20 if quick else 200)
        rows += cli_latency(cluster, 20 if quick else 200)
    print(f"deploying {count} pipelines", flush=True)
    rows += memory_of_pipelines(count)
    with Cluster(
        coordinators=3, workers=4, relaxed_timeouts=quick, worker_flags=["--max-pipelines", "1000"]
    ) as cluster, Cluster(coordinators=1, workers=0, relaxed_timeouts=quick, broker=False) as standalone:
        cluster.add_mqtt_connector()
        rows += deploy_many(cluster, standalone.coordinators[0], count, repetitions)
    with Cluster(coordinators=3, workers=4, relaxed_timeouts=quick) as cluster:
        print("killing workers", flush=True)
        rows += worker_failover(cluster, KILLS_QUICK if quick else 300)
    with Cluster(coordinators=3, workers=4, relaxed_timeouts=quick) as cluster:
        print("killing leaders", flush=True)
        rows += leader_failover(cluster, KILLS_QUICK if quick else 100)
    return rows
