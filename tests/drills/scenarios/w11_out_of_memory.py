"""D-W11: one pipeline makes every worker run out of memory: its output goes to a broker that never acknowledges, so that its window of
large events stays in memory. They come from a broker of their own: one that hands out, and keeps on its disk, so much has no time for others. The kernel kills the worker for it. The others go on elsewhere at once; the guilty one is quarantined
after three deaths in a row, is not placed any more until it is released, and nobody else is.
A death counts if the worker has said that it is short of memory. The full run shows that it does so in time; the quick one waits for it (`Valve`)."""
import os
import pathlib
import signal
import socket
import threading
import time

import paho.mqtt.publish as publish

from tests.drills.rig import HANG_S, Rig
from tests.drills.sockets import sockets
from tests.harness.broker import Bridge
from tests.harness.cluster import Broker
from tests.harness.phases import Skip
from tests.harness.process import free_port, wait_until

ABOUT = {"id": "D-W11", "title": "Worker out of memory", "n": 5, "quick": 1, "local_only": "needs control groups of its own"}
LIMIT_BYTES = 96 << 20
SHORT_BYTES = LIMIT_BYTES // 100 * 80    # from here on a worker says so
EVENT_BYTES = 1 << 20
STEP_BYTES = 4 * EVENT_BYTES             # of the valve: far less than from SHORT_BYTES to the limit
EVENTS = 160                             # of 1 MiB: more than a worker may have
WINDOW = 200
DEATHS_MAX = 3
ROOT_V2 = pathlib.Path("/sys/fs/cgroup")
ROOT_V1 = ROOT_V2 / "memory"
PATIENCE = {"answer_ms": "600000"}       # of the guilty one: on a slow machine too its window fills, and its death is the only end
FLAGS = ["--ping-misses", "100"]         # a process that is short of memory stands still at times; here the kernel ends it
RARE_HEARTBEATS = ["--heartbeat-interval", "600", "--heartbeat-timeout", "1800"]      # none is due: what a worker says, it says because of its memory
CONNACK = {4: b"\x20\x02\x00\x00", 5: b"\x20\x03\x00\x00\x00"}


class SilentSink:
    """Takes connections of MQTT clients and all that they publish, and acknowledges nothing."""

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
    """Lets the large events through a few at a time, and none while a worker is short of memory and its coordinator does not know it yet."""

    def __init__(self, target, workers):
        super().__init__(target)
        self.workers = workers
        self.back = self._hold
        self.passed_bytes = 0
        self.said_by = {}                    # figures -> process id: after a restart the API still has those of the one before

    def _hold(self, data):
        self.passed_bytes += len(data)
        if self.passed_bytes >= STEP_BYTES:
            self.passed_bytes = 0
            wait_until(self._is_all_read, HANG_S, "the worker to read what was let through")
            wait_until(lambda: all(map(self._has_said, self.workers)), HANG_S, "the worker to say that it is short of memory")
        return data

    def _is_all_read(self):
        """Of the connections of this port, neither end has bytes in the kernel's queues."""
        ends = sockets(f"sport = :{self.port} or dport = :{self.port}")
        return all(one.unread_bytes == one.unsent_bytes == 0 for one in ends if one.state == "ESTAB")

    def _has_said(self, worker):
        process = worker.process
        if not process.is_alive() or process.rss_bytes() < SHORT_BYTES:
            return True
        known = worker.home.api.get(f"workers/{worker.id}").json
        figures = worker.id, known["memory_used_bytes"], known["events_processed"]
        return known["memory_used_bytes"] >= SHORT_BYTES and self.said_by.setdefault(figures, process.pid) == process.pid


def hierarchy():
    """The control groups of this machine that limit memory: where they are made, the file of the limit, that of the account."""
    if (ROOT_V2 / "cgroup.controllers").exists():
        found = ROOT_V2, "memory.max", "memory.events"
        if "memory" not in (ROOT_V2 / "cgroup.subtree_control").read_text().split():
            raise Skip(f"needs control groups that limit memory: {ROOT_V2} (version 2) does not hand the memory controller down")
    else:
        found = ROOT_V1, "memory.limit_in_bytes", "memory.oom_control"
    if not os.access(found[0], os.W_OK):
        raise Skip(f"needs control groups that limit memory: none may be made in {found[0]}")
    return found


class Limits:
    """A control group for each worker, with a limit and an account of what the kernel killed in it."""

    def __init__(self, cluster):
        self.root, limit, self.account = hierarchy()
        run_id = os.urandom(4).hex()         # process ids begin anew in each namespace, and a run that was killed leaves its groups
        self.folders = [self.root / f"perun-drill-{run_id}-{w.id}" for w in cluster.workers]
        for worker, folder in zip(cluster.workers, self.folders):
            folder.mkdir()
            (folder / limit).write_text(str(LIMIT_BYTES))
            if (folder / "memory.swap.max").exists():        # version 2: else what is too much goes to the disk
                (folder / "memory.swap.max").write_text("0")
            worker.prefix = ["sh", "-c", f'echo $$ > {folder}/cgroup.procs && exec "$@"', "sh"]

    def killed(self):
        return sum(int(line.split()[1]) for f in self.folders for line in (f / self.account).read_text().split("\n") if line.startswith("oom_kill "))

    def close(self):
        for folder in self.folders:
            wait_until(lambda f=folder: f.rmdir() is None, HANG_S, "the control group to be empty")


def add_connectors(rig, source, sink):
    api = rig.cluster.api()
    params = {"host": "127.0.0.1", "port": str(sink.port), **PATIENCE}
    assert api.post("connectors", {"name": "far", "connector_type": "mqtt", "params": params}).status in (200, 201)
    params = {"host": "127.0.0.1", "port": str(source.port), "inflight": str(WINDOW), **PATIENCE}
    assert api.post("connectors", {"name": "wide", "connector_type": "mqtt", "params": params}).status in (200, 201)


def deploy_guilty(rig):
    """Nothing comes yet; the large events follow."""
    source = 'stream Fat = Fat.from(wide, topic: "fat").to(far, topic: "fat-out")\n'
    answer = rig.cluster.api().post("pipeline-groups", {"name": "guilty", "pipelines": [{"name": "fat", "source": source}]})
    assert answer.status == 201 and answer.json["status"] == "running", answer


def placement(rig):
    return rig.cluster.api().get("pipeline-groups/guilty").json["placements"][0]


def feed(source):
    payload = b'{"pad":"' + b"x" * (EVENT_BYTES - 100) + b'"}'
    publish.multiple([("fat", payload, 1, False)] * EVENTS, hostname="127.0.0.1", port=source.port)


def revive(rig, seen):
    """A supervisor: what was killed is started again."""
    for worker in rig.cluster.workers:
        if not worker.process.is_alive():
            seen.append((worker.id, worker.process.child.wait(HANG_S)))
            worker.start()


def ran_on(rig, topic, said):
    """Whether this pipeline ran on the worker that `said` calls lost when it was."""
    before = [s for s in rig.timeline.all("pipeline_state", 0, said.ns, pipeline=rig.names[topic], state="running")]
    return bool(before) and before[-1].process == said.fields["worker"]


def measure_others(drill, rig, said):
    """ms from a loss until the last of the pipelines that shared the worker with the guilty one delivers again."""
    others = [t for t in range(rig.load.topics) if ran_on(rig, t, said)]
    if others:
        delivered = rig.load.wait_after(others, said.ns)
        drill.sample("others_back_ms", (max(delivered.values()) - said.ns) / 1e6)


def one_culprit(drill, rig, limits, source):
    dead = []
    killed, everything = limits.killed(), list(range(rig.load.topics))
    deploy_guilty(rig)
    begin = rig.fault("out of memory", everything)
    group = rig.cluster.api().get("pipeline-groups/guilty").json["id"]
    feed(source)
    wait_until(lambda: revive(rig, dead) or placement(rig)["status"] == "Quarantined", 3 * HANG_S, "the guilty pipeline to be quarantined")
    # The last of them has closed its connections before it is gone: that is what the cluster goes by.
    wait_until(lambda: revive(rig, dead) or len(dead) >= limits.killed() - killed, HANG_S, "the killed workers to be gone")
    drill.prove("out of memory", limits.killed() - killed >= DEATHS_MAX)
    drill.gates_of(f"quarantines after more than {DEATHS_MAX} deaths", len(dead) > DEATHS_MAX)
    for _, code in dead:
        drill.gates_of("deaths of another kind than SIGKILL", code != -signal.SIGKILL)
    moves = [m for m in rig.cluster.api().get("migrations?limit=1000").json["migrations"] if m["pipeline_name"] == "fat" and m["group_id"] == group and
             m["reason"] == "failover"]
    drill.gates_of(f"culprits placed more than {DEATHS_MAX} times", 1 + len(moves) > DEATHS_MAX)
    lost = rig.lines().all("worker_lost", begin)
    for said in lost:
        drill.gates_of("deaths without the reason out_of_memory", said.fields.get("cause") != "out_of_memory")
    rig.wait_whole()
    for name, (_, status) in rig.cluster.placements().items():
        if name != "guilty/fat":
            drill.gates_of("others in quarantine", status == "Quarantined")
    for said in lost:
        measure_others(drill, rig, said)
    rig.load.wait_some(2)
    drill.gates_of("deaths after the quarantine", not all(w.process.is_alive() for w in rig.cluster.workers))
    clean_up(drill, rig)


def clean_up(drill, rig):
    """A new program releases it: without the output that nobody acknowledges the backlog drains."""
    events = rig.cluster.api().get("events?kind=placement_quarantined&limit=1000").json["events"]
    drill.gates_of("quarantine of others told", any(e["subject"]["id"] != "guilty/fat" for e in events))
    source = 'stream Fat = Fat.from(wide, topic: "fat").where(size > 1)\n'
    answer = rig.cluster.api().put("pipeline-groups/guilty", {"name": "guilty", "pipelines": [{"name": "fat", "source": source}]})
    assert answer.status == 200, answer
    wait_until(lambda: placement(rig)["status"] == "Running", HANG_S, "the changed pipeline to run")
    rig.load.wait_some(2)
    assert rig.cluster.api().delete("pipeline-groups/guilty").status == 200


def run(drill):
    hierarchy()
    rig = Rig(drill, rate=1000, coordinator_flags=FLAGS + RARE_HEARTBEATS, worker_flags=FLAGS)
    limits, sink, source = Limits(rig.cluster), SilentSink(), Broker(rig.cluster.folder, extra="persistence false\n", name="fat-broker")
    valve = Valve(source.port, rig.cluster.workers).open()
    try:
        with rig:
            source.start()
            add_connectors(rig, valve if drill.is_quick else source, sink)
            for _ in drill.repeat():
                rig.pause()
                one_culprit(drill, rig, limits, source)
                wait_until(lambda: not any(w.get("flapping") for w in rig.cluster.api().get("workers").json["workers"]), HANG_S, "stable workers")
            rig.settle()
            rig.check_after()
    finally:
        valve.cut()
        source.stop()
        sink.close()
        limits.close()
    drill.gate_samples("others_back_ms", p99=250)
