"""D-W11: Deploy a pipeline that makes its worker run out of memory.

The pipeline publishes large events to a sink that never acknowledges them, so they accumulate until the kernel kills
the worker. The events come from a separate broker, because they would stall the main broker.

The worker's other pipelines must fail over immediately. Only the offending pipeline may be quarantined. This must
happen after two consecutive crashes and last until the pipeline is released.

A crash counts toward quarantine only if the worker has reported high memory use. A full run checks that this report
arrives in time. A quick run throttles the input to wait for it (see `Valve`)."""
import signal
import socket
import threading

import paho.mqtt.publish as publish

from tests.drills.filter_rig import FilterRig
from tests.drills.rig import HANG_S
from tests.harness.broker import Bridge
from tests.harness.cgroups import Limits, hierarchy
from tests.harness.cluster import Broker
from tests.harness.process import free_port, wait_until
from tests.harness.sockets import sockets

ABOUT = {"id": "D-W11", "title": "Worker out of memory", "n": 5, "quick": 1, "local_only": "needs to create cgroups"}
LIMIT_BYTES = 96 << 20
SHORT_BYTES = LIMIT_BYTES // 100 * 80  # A worker reports high memory use from this level on.
EVENT_BYTES = 1 << 20
# Bytes that the valve passes at a time. This must be far less than LIMIT_BYTES - SHORT_BYTES.
STEP_BYTES = 4 * EVENT_BYTES
EVENTS = 160  # Together, these events exceed the worker's memory limit.
WINDOW = 200
CRASHES_MAX = 2
# A long connector timeout ensures that the pipeline runs out of memory first, even on a slow machine.
LONG_TIMEOUT = {"response_timeout_ms": "600000"}
# A worker under memory pressure may stall. It must not time out before the kernel kills it.
FLAGS = ["--ping-misses", "100"]
# Suppress periodic heartbeats, so that only high memory use triggers a heartbeat.
RARE_HEARTBEATS = ["--heartbeat-interval", "600", "--heartbeat-timeout", "1800"]
CONNACK = {4: b"\x20\x02\x00\x00", 5: b"\x20\x03\x00\x00\x00"}


class SilentSink:
    """A fake MQTT broker that accepts connections but never acknowledges a PUBLISH."""

    def __init__(self):
        self.port = free_port()
        self.listener = socket.create_server(("127.0.0.1", self.port))
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self):
        while True:
            try:
                taken, _ = self.listener.accept()
            except OSError:
                return
            threading.Thread(target=self._take, args=(taken,), daemon=True).start()

    @staticmethod
    def _take(taken):
        with taken:
            try:
                head = taken.recv(65536)
                taken.sendall(CONNACK[head[head.index(b"MQTT") + 4]])
                while taken.recv(1 << 20):
                    pass
            except (OSError, ValueError, KeyError):
                pass

    def close(self):
        self.listener.close()


class Valve(Bridge):
    """Forwards large events a few at a time, and pauses until any high memory use has reached the coordinator."""

    def __init__(self, target, workers):
        super().__init__(target)
        self.workers = workers
        self.from_target = self._hold
        self.passed_bytes = 0
        # Maps reported values to a pid, because the API still shows the previous process's values after a restart.
        self.reported_by = {}

    def _hold(self, data):
        self.passed_bytes += len(data)
        if self.passed_bytes >= STEP_BYTES:
            self.passed_bytes = 0
            wait_until(self._is_all_read, HANG_S, "the worker to read the forwarded data")
            wait_until(
                lambda: all(map(self._has_reported, self.workers)), HANG_S, "the worker to report high memory use"
            )
        return data

    def _is_all_read(self):
        """Return True if the kernel queues of all connections on this port are empty."""
        ends = sockets(f"sport = :{self.port} or dport = :{self.port}")
        return all(one.unread_bytes == one.unsent_bytes == 0 for one in ends if one.state == "ESTAB")

    def _has_reported(self, worker):
        process = worker.process
        if not process.is_alive() or process.rss_bytes() < SHORT_BYTES:
            return True
        known = worker.home.api.get(f"workers/{worker.id}").json
        figures = worker.id, known["memory_used_bytes"], known["events_processed"]
        return (
            known["memory_used_bytes"] >= SHORT_BYTES
            and self.reported_by.setdefault(figures, process.pid) == process.pid
        )


def add_connectors(rig, source, sink):
    api = rig.cluster.api()
    params = {"host": "127.0.0.1", "port": str(sink.port), **LONG_TIMEOUT}
    assert api.post("connectors", {"name": "far", "connector_type": "mqtt", "params": params}).status in (200, 201)
    params = {"host": "127.0.0.1", "port": str(source.port), "inflight": str(WINDOW), **LONG_TIMEOUT}
    assert api.post("connectors", {"name": "wide", "connector_type": "mqtt", "params": params}).status in (200, 201)


def deploy_offender(rig):
    """Deploy the offending pipeline. It stays idle until feed() publishes the large events."""
    source = 'stream Fat = Fat.from(wide, topic: "fat").to(far, topic: "fat-out")\n'
    response = rig.cluster.api().post(
        "pipeline-groups", {"name": "guilty", "pipelines": [{"name": "fat", "source": source, "feed": "none"}]}
    )
    assert response.status == 201 and response.json["status"] == "running", response


def placement(rig):
    return rig.cluster.api().get("pipeline-groups/guilty").json["placements"][0]


def feed(source):
    payload = b'{"pad":"' + b"x" * (EVENT_BYTES - 100) + b'"}'
    publish.multiple([("fat", payload, 1, False)] * EVENTS, hostname="127.0.0.1", port=source.port)


def restart_dead_workers(rig, seen):
    """Restart dead workers as a supervisor would, and append their ids and exit codes to `seen`."""
    for worker in rig.cluster.workers:
        if not worker.process.is_alive():
            seen.append((worker.id, worker.process.child.wait(HANG_S)))
            worker.start()


def ran_on(rig, topic, line):
    """Return True if this pipeline ran on the lost worker at the time of the given worker_lost log line."""
    before = [s for s in rig.timeline.all("pipeline_state", 0, line.ns, pipeline=rig.names[topic], state="running")]
    return bool(before) and before[-1].process == line.fields["worker"]


def measure_others(drill, rig, line):
    """Record the time from a worker loss until all other pipelines of that worker produce output again."""
    others = [t for t in range(rig.load.topics) if ran_on(rig, t, line)]
    if others:
        delivered = rig.load.wait_after(others, line.ns)
        drill.sample("others_back_ms", (max(delivered.values()) - line.ns) / 1e6)


def run_once(drill, rig, limits, source):
    dead = []
    killed, everything = limits.killed(), list(range(rig.load.topics))
    deploy_offender(rig)
    begin = rig.fault("out of memory", everything)
    group = rig.cluster.api().get("pipeline-groups/guilty").json["id"]
    feed(source)
    wait_until(
        lambda: restart_dead_workers(rig, dead) or placement(rig)["status"] == "Quarantined",
        3 * HANG_S,
        "the offending pipeline to be quarantined",
    )
    # The cluster detects a crash when the connections close, which can be before the process has exited.
    wait_until(
        lambda: restart_dead_workers(rig, dead) or len(dead) >= limits.killed() - killed,
        HANG_S,
        "the killed workers to exit",
    )
    drill.confirm_fault("out of memory", limits.killed() - killed >= CRASHES_MAX)
    drill.check_never(f"quarantines after more than {CRASHES_MAX} crashes", len(dead) > CRASHES_MAX)
    for _, code in dead:
        drill.check_never("exits not caused by SIGKILL", code != -signal.SIGKILL)
    moves = [
        m
        for m in rig.cluster.api().get("migrations?limit=1000").json["migrations"]
        if m["pipeline_name"] == "fat" and m["group_id"] == group and m["reason"] == "failover"
    ]
    drill.check_never(f"offending pipelines placed more than {CRASHES_MAX} times", 1 + len(moves) > CRASHES_MAX)
    lost = rig.lines().all("worker_lost", begin)
    for line in lost:
        drill.check_never("losses with a cause other than out_of_memory", line.fields.get("cause") != "out_of_memory")
    rig.wait_healthy()
    for name, (_, status) in rig.cluster.placements().items():
        if name != "guilty/fat":
            drill.check_never("other pipelines in quarantine", status == "Quarantined")
    for line in lost:
        measure_others(drill, rig, line)
    rig.load.run_for(2)
    drill.check_never("crashes after the quarantine", not all(w.process.is_alive() for w in rig.cluster.workers))
    clean_up(drill, rig)


def clean_up(drill, rig):
    """Release the pipeline by updating its program, then delete it. The new program has no sink, so the backlog
    drains."""
    events = rig.cluster.api().get("events?kind=placement_quarantined&limit=1000").json["events"]
    drill.check_never("quarantine events for other pipelines", any(e["subject"]["id"] != "guilty/fat" for e in events))
    source = 'stream Fat = Fat.from(wide, topic: "fat").where(size > 1)\n'
    response = rig.cluster.api().put(
        "pipeline-groups/guilty", {"name": "guilty", "pipelines": [{"name": "fat", "source": source, "feed": "none"}]}
    )
    assert response.status == 200, response
    wait_until(lambda: placement(rig)["status"] == "Running", HANG_S, "the changed pipeline to run")
    rig.load.run_for(2)
    assert rig.cluster.api().discard_group("guilty").status == 200


def run(drill):
    hierarchy()
    rig = FilterRig(drill, rate=1000, coordinator_flags=FLAGS + RARE_HEARTBEATS, worker_flags=FLAGS)
    limits, sink, source = (
        Limits(rig.cluster, LIMIT_BYTES),
        SilentSink(),
        Broker(rig.cluster.folder, extra="persistence false\n", name="fat-broker"),
    )
    valve = Valve(source.port, rig.cluster.workers).open()
    try:
        with rig:
            source.start()
            add_connectors(rig, valve if drill.is_quick else source, sink)
            for _ in rig.repeat():
                run_once(drill, rig, limits, source)
                wait_until(
                    lambda: not any(w.get("flapping") for w in rig.cluster.api().get("workers").json["workers"]),
                    HANG_S,
                    "stable workers",
                )
            rig.settle()
    finally:
        valve.cut()
        source.stop()
        sink.close()
        limits.close()
    drill.gate_samples("others_back_ms", p99=250)
