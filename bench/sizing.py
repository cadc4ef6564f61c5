"""Measures the memory, CPU and disk costs listed in docs/reference/measurements.md."""
import json
import pathlib
import tempfile

from bench.cluster import memory, memory_of_pipelines, program
from tests.harness.cluster import Cluster
from tests.harness.load import INFLIGHT_MAX, Source
from tests.harness.process import wait_until

WINDOW = (
    'stream Means = SensorReading.from(mq, topic: "in").partition_by(sensor).window(1h).aggregate(mean: avg(temperature), n: count())'
    '.to(mq, topic: "out")\n'
)
QUICK = 1000, 20000, 20000, 200  # Numbers of pipelines, events, devices and deployments.


def row(name, value, unit, n, gate=None):
    return {"name": name, "value": value, "unit": unit, "n": n, "gate": gate}


def metric(node, prefix):
    """Returns the sum of the node's metrics whose names start with `prefix`."""
    return sum(
        float(line.rsplit(" ", 1)[1])
        for line in node.api.get("/metrics").body.decode().splitlines()
        if line.startswith(prefix)
    )


def written_bytes(node):
    """Returns the number of bytes that the process has written to files and sockets."""
    lines = pathlib.Path(f"/proc/{node.process.pid}/io").read_text(encoding="ascii").splitlines()
    # Use wchar, because write_bytes counts whole page cache folios, which can be 256 KiB.
    return int(next(line for line in lines if line.startswith("wchar: ")).split()[1])


def cost_of_events(source, count, make_payload, worker_flags=()):
    """Sends `count` events through one pipeline. Returns the worker's CPU seconds, memory growth in bytes and bytes
    written."""
    with Cluster(coordinators=1, workers=1, worker_flags=worker_flags) as cluster:
        cluster.add_mqtt_connector()
        cluster.deploy("g", {"p": source})
        worker = cluster.workers[0]
        events = Source(cluster.broker.port, ["in"])

        def send(numbers):
            before = metric(worker, "perun_pipeline_events_in_total")
            for n in numbers:
                message = events.client.publish("in", make_payload(n), qos=1)
                if n % INFLIGHT_MAX == 0:  # Paho discards messages when it runs out of packet ids.
                    message.wait_for_publish(60)
            wait_until(
                lambda: metric(worker, "perun_pipeline_events_in_total") == before + len(numbers),
                300,
                "all events to be handled",
                every=0.05,
            )

        send(range(100))  # Warm up to exclude one-time costs.
        cpu, rss, disk = metric(worker, "process_cpu_seconds_total"), worker.process.rss_bytes(), written_bytes(worker)
        send(range(100, 100 + count))
        costs = (
            metric(worker, "process_cpu_seconds_total") - cpu,
            worker.process.rss_bytes() - rss,
            written_bytes(worker) - disk,
        )
        events.client.disconnect()
        events.client.loop_stop()
        return costs


def reading(n, sensors):
    return json.dumps(
        {
            "event_type": "SensorReading",
            "seq": n,
            "sensor": f"s{n % sensors}",
            "temperature": 20.5 + n % 60,
            "site": "plant-7",
            "unit": "C",
        }
    )


def disk_of_changes(count):
    """Measures a coordinator's writes per deployment. Also counts the Raft entries caused by events, which should be
    zero."""
    with Cluster(coordinators=1, workers=1, worker_flags=["--max-pipelines", "1000"]) as cluster:
        cluster.add_mqtt_connector()
        coordinator = cluster.coordinators[0]
        before = written_bytes(coordinator)
        for n in range(count):
            cluster.deploy(f"d{n}", {"p": program(f"in/{n}", f"out/{n}")})
            # A pipeline without any input would commit the condition no_input.
            first = Source(cluster.broker.port, [f"in/{n}"]).publish(1)
            first.wait_acked()
            first.close()
        deployed, index = written_bytes(coordinator) - before, coordinator.raft()["commit_index"]
        events = Source(cluster.broker.port, ["in/0"]).publish(10000)
        events.close()
        wait_until(
            lambda: metric(cluster.workers[0], "perun_pipeline_events_in_total") == count + 10000,
            300,
            "all events to be handled",
            every=0.05,
        )
        return [
            row("disk_kib_per_deployment", deployed / count / 1024, "KiB", count),
            row("log_entries_for_events", coordinator.raft()["commit_index"] - index, "", 10000, gate=0),
        ]


def run(quick):
    pipelines, events, devices, deployments = QUICK if quick else (1000, 200000, 100000, 200)
    with Cluster(coordinators=3, workers=2) as cluster:
        rows = memory(cluster)
    rows += memory_of_pipelines(pipelines)
    cpu, _, _ = cost_of_events(program("in", "out"), events, lambda n: reading(n, 1000))
    rows.append(row("filter_us_per_event", cpu / events * 1e6, "us", events))
    with tempfile.TemporaryDirectory() as directory:
        cpu, _, written = cost_of_events(WINDOW, events, lambda n: reading(n, 1000), ["--state-dir", directory])
    _, rss, sent = cost_of_events(WINDOW, devices, lambda n: reading(n, devices + 100), ["--state-dir", "off"])
    rows.append(row("window_us_per_event", cpu / events * 1e6, "us", events))
    rows.append(row("device_with_window_bytes", rss / devices, "B", devices))
    rows.append(row("state_dir_bytes_per_event", written / events - sent / devices, "B", events))
    rows.append(row("payload_bytes", len(reading(events, 1000)), "B", 1))
    return rows + disk_of_changes(deployments)
