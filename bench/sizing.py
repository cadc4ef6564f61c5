"""The constants that docs/operating.md sizes a cluster with: memory of a process, a pipeline and a device, processor time of an event, disk of a change."""
import json
import pathlib
import tempfile

from bench.cluster import memory, memory_of_pipelines, program
from tests.harness.cluster import Cluster
from tests.harness.load import Source
from tests.harness.process import wait_until

WINDOW = ('stream Means = SensorReading.from(mq, topic: "in").partition_by(sensor).window(1h).aggregate(mean: avg(temperature), n: count())'
          '.to(mq, topic: "out")\n')
QUICK = 1000, 20000, 20000, 200              # pipelines, events, devices, deployments


def row(name, value, unit, n, gate=None):
    return {"name": name, "value": value, "unit": unit, "n": n, "gate": gate}


def metric(node, start):
    """The sum of what begins so in the metrics of a process."""
    return sum(float(line.rsplit(" ", 1)[1]) for line in node.api.get("/metrics").body.decode().splitlines() if line.startswith(start))


def deploy(cluster, source):
    answer = cluster.api().post("pipeline-groups?wait=9", {"name": "g", "pipelines": [{"name": "p", "source": source}]})
    assert answer.json["status"] == "running", answer


def written_bytes(node):
    """To files and sockets."""
    lines = pathlib.Path(f"/proc/{node.process.pid}/io").read_text(encoding="ascii").splitlines()
    return int(next(line for line in lines if line.startswith("wchar: ")).split()[1])      # write_bytes counts whole folios, of 256 KiB here


def cost_of_events(source, count, make_payload, worker_flags=()):
    """One worker, one pipeline: what `count` events take of the processor (s), of memory, and what is written for them (bytes)."""
    with Cluster(coordinators=1, workers=1, worker_flags=worker_flags) as cluster:
        cluster.add_mqtt_connector()
        deploy(cluster, source)
        worker = cluster.workers[0]
        events = Source(cluster.broker.port, ["in"])

        def send(numbers):
            before = metric(worker, "perun_pipeline_events_in_total")
            for n in numbers:
                events.client.publish("in", make_payload(n), qos=1)
            wait_until(lambda: metric(worker, "perun_pipeline_events_in_total") == before + len(numbers), 300, "all events to be handled", every=0.05)
        send(range(100))                     # what the first ones need is no part of it
        cpu, rss, disk = metric(worker, "process_cpu_seconds_total"), worker.process.rss_bytes(), written_bytes(worker)
        send(range(100, 100 + count))
        taken = metric(worker, "process_cpu_seconds_total") - cpu, worker.process.rss_bytes() - rss, written_bytes(worker) - disk
        events.client.disconnect()
        events.client.loop_stop()
        return taken


def reading(n, sensors):
    return json.dumps({"event_type": "SensorReading", "seq": n, "sensor": f"s{n % sensors}", "temperature": 20.5 + n % 60, "site": "plant-7", "unit": "C"})


def disk_of_changes(count):
    """What a coordinator writes for one deployment, and for traffic: nothing."""
    with Cluster(coordinators=1, workers=1, worker_flags=["--max-pipelines", "1000"]) as cluster:
        cluster.add_mqtt_connector()
        coordinator = cluster.coordinators[0]
        before = written_bytes(coordinator)
        for n in range(count):
            answer = cluster.api().post("pipeline-groups?wait=9", {"name": f"d{n}", "pipelines": [{"name": "p", "source": program(f"in/{n}", f"out/{n}")}]})
            assert answer.json["status"] == "running", answer
        deployed, index = written_bytes(coordinator) - before, coordinator.raft()["commit_index"]
        events = Source(cluster.broker.port, ["in/0"]).publish(10000)
        events.close()
        wait_until(lambda: metric(cluster.workers[0], "perun_pipeline_events_in_total") == 10000, 300, "all events to be handled", every=0.05)
        return [row("disk_kib_per_deployment", deployed / count / 1024, "KiB", count),
                row("log_entries_for_events", coordinator.raft()["commit_index"] - index, "", 10000, gate=0)]


def run(quick):
    pipelines, events, devices, deployments = QUICK if quick else (1000, 200000, 100000, 200)
    with Cluster(coordinators=3, workers=2) as cluster:
        rows = memory(cluster)
    rows += memory_of_pipelines(pipelines)
    cpu, _, _ = cost_of_events(program("in", "out"), events, lambda n: reading(n, 1000))
    rows.append(row("filter_us_per_event", cpu / events * 1e6, "us", events))
    with tempfile.TemporaryDirectory() as folder:
        cpu, _, kept = cost_of_events(WINDOW, events, lambda n: reading(n, 1000), ["--state-dir", folder])
    _, rss, sent = cost_of_events(WINDOW, devices, lambda n: reading(n, devices + 100))
    rows.append(row("window_us_per_event", cpu / events * 1e6, "us", events))
    rows.append(row("device_with_window_bytes", rss / devices, "B", devices))
    rows.append(row("state_dir_bytes_per_event", kept / events - sent / devices, "B", events))
    rows.append(row("payload_bytes", len(reading(events, 1000)), "B", 1))
    return rows + disk_of_changes(deployments)
