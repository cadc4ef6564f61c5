#!/usr/bin/env python3
"""Tests two independent coordinators, or a Raft cluster of three with TOPOLOGY=raft3. Started by run.sh.

`plants-a` runs on worker-1 and worker-2, which connect to coordinator-1. `plants-b` runs on worker-3, which connects to
coordinator-2."""
import os
import pathlib
import sys
import time

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[2]))
from tests.harness import e2e  # noqa: E402
from tests.harness.filters import Traffic, exact_events  # noqa: E402
from tests.harness.phases import Suite, parse_options  # noqa: E402

TOPICS_A, TOPICS_B = ["a/0", "a/1"], ["b/0", "b/1"]
PAIRS_A, PAIRS_B = e2e.pairs_of(TOPICS_A), e2e.pairs_of(TOPICS_B)


class Run:
    """State shared by all phases, and helpers that work with both topologies."""

    def __init__(self, options):
        self.options = options
        self.is_raft = os.environ.get("TOPOLOGY") == "raft3"
        self.cluster = e2e.attach(coordinators=3 if self.is_raft else 2, workers=3)
        self.c1, self.c2 = self.cluster.coordinators[:2]

    def deploy(self):
        for coordinator, group, workers, topics in (
            (self.c1, "plants-a", {"p0": "worker-1", "p1": "worker-2"}, TOPICS_A),
            (self.c2, "plants-b", {"p0": "worker-3", "p1": "worker-3"}, TOPICS_B),
        ):
            self.cluster.add_mqtt_connector(api=coordinator.api)
            e2e.deploy(self.cluster, coordinator.api, group, workers, topics)

    def wait_ready(self):
        """Wait until every worker is ready on its coordinator and every pipeline is running."""
        for worker in self.cluster.workers:
            self.cluster.wait_status(worker, "ready", worker.home.api)
        for coordinator in self.c1, self.c2:
            self.cluster.wait_running(api=coordinator.api)

    def restore(self):
        e2e.start(self.cluster, self.cluster.nodes())
        self.wait_ready()
        e2e.wait_sockets(self.cluster, 2, 1)

    def sockets(self):
        return dict(zip(("coordinator-1", "coordinator-2"), e2e.sockets([self.c1, self.c2])))

    def observed_state(self):
        """Return the state of coordinator-2, for checking that a fault elsewhere did not affect it."""
        raft = self.c2.raft_metrics()
        placements = e2e.assignments(self.cluster, self.c2.api)
        return {
            "placements": {name: p for name, p in placements.items() if name.startswith("plants-b/")},
            "leader": self.is_raft or raft["current_leader"],
            "term": self.is_raft or raft["current_term"],
            "worker-3": self.cluster.worker_states(self.c2.api).get("worker-3"),
        }


def build(run):
    cluster, c1, c2 = run.cluster, run.c1, run.c2
    name = "e2e-scaling-raft3" if run.is_raft else "e2e-scaling"
    suite = Suite(name, os.environ["COMPOSE"], lambda: e2e.check_no_crash(cluster))

    @suite.phase(0, "setup: nodes are ready, groups are deployed and events flow")
    def _(note):
        note.equal("containers", len(e2e.running_containers(cluster)), 7 if run.is_raft else 6)
        e2e.start(cluster)
        note.figure("from compose up to ready", (time.time() - int(os.environ["BEGAN_MS"]) / 1000) * 1000)
        run.deploy()
        run.wait_ready()
        note.exact("warm-up through coordinator-1's workers", exact_events(cluster, PAIRS_A, 20, 1))
        note.exact("warm-up through coordinator-2's worker", exact_events(cluster, PAIRS_B, 20, 1))
        names = {c.name: sorted(cluster.worker_states(c.api)) for c in cluster.alive()}
        if run.is_raft:
            note.equal(
                "workers registered on coordinator-2", names["coordinator-2"], ["worker-1", "worker-2", "worker-3"]
            )
        else:
            note.equal(
                "registered workers", names, {"coordinator-1": ["worker-1", "worker-2"], "coordinator-2": ["worker-3"]}
            )

    @suite.phase(1, "baseline: 500 events, 250 match")
    def _(note):
        for qos in (0, 1):
            result = exact_events(cluster, PAIRS_A, 500, qos)
            note.equal(f"expected at QoS {qos}", result["expected"], 250)
            note.exact(f"QoS {qos}", result)

    @suite.phase(2, "WebSocket connections: 2 and 1")
    def _(note):
        e2e.wait_sockets(cluster, 2, 1)
        note.equal("sockets", run.sockets(), {"coordinator-1": 2, "coordinator-2": 1})
        for worker in cluster.workers:
            note.equal(f"transport of {worker.name}", worker.health()["transport"], "ws")
        for coordinator in c1, c2:
            coordinator.process.wait_line("identified via WebSocket")

    @suite.phase(3, "worker failover by WebSocket: worker-1 killed in the middle of traffic", "destructive")
    def _(note):
        victim = cluster.workers[0]
        topics = [
            f"a/{n.rsplit('p', 1)[1]}/hot"
            for n, w in e2e.owners(cluster, c1.api).items()
            if w == victim.name and n.startswith("plants-a/")
        ]
        assert topics, "worker-1 runs no pipeline"
        since = len(c1.process.lines)
        with Traffic(cluster, PAIRS_A, 400) as traffic:
            traffic.run_for(0.7)
            moment = time.monotonic()
            victim.kill()
            cluster.wait_status(victim, "unhealthy", c1.api)
            e2e.wait_sockets(cluster, 1)
            traffic.run_for(1)
        note.figure("worker failover", traffic.sink.gap_ms(topics, moment))
        note.exact("QoS 1 during the failover", traffic.result, e2e.IN_FLIGHT * len(topics))
        note.log("WebSocket connections of coordinator-1 dropped from 2 to 1")
        c1.process.wait_line("WebSocket disconnected", since=since)
        note.log("coordinator-1 logged: WebSocket disconnected")
        moved = [
            m
            for m in c1.api.get("migrations?limit=1000").json["migrations"]
            if m["reason"] == "failover" and m["status"] == "completed"
        ]
        note.equal("at least one failover migration completed", len(moved) >= 1, True)
        assert victim.name not in e2e.owners(cluster, c1.api).values()
        note.exact("QoS 0 after the failover", exact_events(cluster, PAIRS_A, 500, 0))

    @suite.phase(4, "cascading failure: worker-2 is also killed and coordinator-2 is unaffected", "destructive")
    def _(note):
        before = run.observed_state()
        for worker in cluster.workers[:2]:
            if worker.is_alive():
                worker.kill()
                cluster.wait_status(worker, "unhealthy", c1.api)
        e2e.wait_sockets(cluster, 0)
        note.equal("coordinator-2 unchanged", run.observed_state() == before, True)
        note.exact("QoS 0 through coordinator-2's worker", exact_events(cluster, PAIRS_B, 500, 0))
        if run.is_raft:
            cluster.wait_running(api=c1.api)
            note.equal("all pipelines on worker-3", set(e2e.owners(cluster, c1.api).values()), {"worker-3"})
            note.exact("QoS 0 through the migrated pipelines", exact_events(cluster, PAIRS_A, 500, 0))
        else:
            note.equal("plants-a without a worker", set(e2e.owners(cluster, c1.api).values()), {""})

    @suite.phase(5, "coordinator failover: coordinator-1 is killed and its workers keep running", "destructive")
    def _(note):
        e2e.start(cluster, cluster.workers)
        run.wait_ready()
        e2e.wait_sockets(cluster, 2)
        if run.is_raft:  # Move the pipelines back, so that the workers of coordinator-1 are not idle.
            e2e.move(cluster, "plants-a/p0", "worker-1")
            e2e.move(cluster, "plants-a/p1", "worker-2")
        before = run.observed_state()
        c1.kill()
        note.equal("coordinator-2 unchanged", run.observed_state() == before, True)
        note.exact("QoS 0 through coordinator-2's worker", exact_events(cluster, PAIRS_B, 200, 0))
        note.exact("QoS 0 through the workers of the dead coordinator", exact_events(cluster, PAIRS_A, 200, 0))
        note.exact("QoS 1 through the workers of the dead coordinator", exact_events(cluster, PAIRS_A, 200, 1))
        if not run.is_raft:
            note.equal(
                "/livez of worker-1 and worker-2 without a coordinator",
                [worker.api.get("/livez").status for worker in cluster.workers[:2]],
                [200, 200],
            )

    @suite.phase(6, "recovery: all nodes restart without redeployment", "destructive")
    def _(note):
        for node in [n for n in cluster.nodes() if n.is_alive()]:
            node.kill()
        moment = time.monotonic()
        run.restore()
        note.figure("time from restart until all nodes are ready", (time.monotonic() - moment) * 1000)
        for qos in (0, 1):
            note.exact(f"QoS {qos} through plants-a", exact_events(cluster, PAIRS_A, 500, qos))
            note.exact(f"QoS {qos} through plants-b", exact_events(cluster, PAIRS_B, 500, qos))
        note.equal("sockets", run.sockets(), {"coordinator-1": 2, "coordinator-2": 1})

    @suite.phase(7, "traffic during a coordinator kill: no losses or duplicates", "destructive")
    def _(note):
        run.restore()
        seconds = 8 if run.options.short else 25
        with Traffic(cluster, {**PAIRS_A, **PAIRS_B}, 100) as traffic:
            traffic.run_for(seconds * 0.3)
            c1.kill()
            traffic.run_for(seconds * 0.4)
            c1.start()
            traffic.run_for(seconds * 0.3)
        note.exact(f"QoS 1 at 100/s for {seconds} s", traffic.result)
        run.restore()
        note.log("the cluster has recovered")

    @suite.phase(8, "QoS 0 traffic during a coordinator kill: the data path is unaffected", "destructive")
    def _(note):
        run.restore()
        with Traffic(cluster, {**PAIRS_A, **PAIRS_B}, 100, qos=0) as traffic:
            traffic.run_for(1)
            c1.kill()
            traffic.run_for(3)
            c1.start()
            traffic.run_for(2)
        note.exact("QoS 0 at 100/s for 6 s", traffic.result)
        run.restore()

    return suite


if __name__ == "__main__":
    options = parse_options()
    sys.exit(build(Run(options)).run(options))
