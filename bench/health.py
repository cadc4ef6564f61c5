"""Measures the CPU time of health checks, and the time until a stall is visible in the API."""
import pathlib
import socket
import time

from bench.cluster import program
from bench.sizing import row
from tests.harness.cluster import Cluster
from tests.harness.load import Source
from tests.harness.process import wait_until

PIPELINES, RATE = 100, 1000  # Each pipeline gets only 10 events per second, which makes the checks relatively costly.


def cpu_s(worker):
    """Returns the CPU time of each thread."""
    tasks = pathlib.Path(f"/proc/{worker.process.pid}/task").iterdir()
    return {int(task.name): int((task / "schedstat").read_text().split()[0]) / 1e9 for task in tasks}


def cpu_during(worker, seconds):
    before = cpu_s(worker)
    time.sleep(seconds)
    return {thread: end - before.get(thread, 0) for thread, end in cpu_s(worker).items()}


def cost(seconds):
    """A check costs the same at any event rate, so the CPU time of the idle data thread is an upper bound."""
    with Cluster(coordinators=1, workers=1, worker_flags=["--threads", "1"]) as cluster:
        cluster.add_mqtt_connector(keepalive="600", response_timeout_ms="120000")  # No pings while idle.
        pipelines = [{"name": f"p{n}", "source": program(f"in/{n}", "out")} for n in range(PIPELINES)]
        assert cluster.api().put("pipeline-groups/g?wait=9", {"pipelines": pipelines}).json["status"] == "running"
        source = Source(cluster.broker.port, [f"in/{n}" for n in range(PIPELINES)])
        source.start(RATE)
        loaded = cpu_during(cluster.workers[0], seconds)
        data_thread = max(loaded, key=loaded.get)
        source.stop()
        source.close()
        time.sleep(2)
        checks = cpu_during(cluster.workers[0], seconds)[data_thread]
    return [
        row("check_us_per_pipeline_second", checks / seconds / PIPELINES * 1e6, "us", PIPELINES),
        row("share_of_worker_cpu", 100 * checks / sum(loaded.values()), "%", RATE * seconds, gate=2),
    ]


def detection():
    with Cluster(coordinators=3, workers=1) as cluster, socket.create_server(("127.0.0.1", 0)) as silent:
        cluster.add_mqtt_connector()
        web = f'connector web = http(url: "http://127.0.0.1:{silent.getsockname()[1]}/", timeout_ms: 60000)\n'
        program = web + 'stream S = SensorReading.from(mq, topic: "in").to(web)'
        cluster.deploy("g", {"p": {"source": program, "feed": "none"}})
        started = time.monotonic()
        source = Source(cluster.broker.port, ["in"]).publish(1)
        wait_until(lambda: cluster.api().get("conditions").json["health"] == "failing", what="the stall", every=0.1)
        elapsed = time.monotonic() - started
        source.close()
    return [row("stall_visible", elapsed, "s", 1, gate=15)]


def run(quick):
    return cost(9 if quick else 60) + detection()
