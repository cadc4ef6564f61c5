#!/usr/bin/env python3
"""Tests two independent coordinators, or a Raft cluster of three with TOPOLOGY=raft3. Started by run.sh.

`plants-a` runs on worker-1 and worker-2, which connect to coordinator-1. `plants-b` runs on worker-3, which connects to
coordinator-2."""
import argparse
import os
import pathlib
import sys
import time

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[2]))
from tests.harness.containers import ContainerCluster, Traffic, exact_events  # noqa: E402
from tests.harness.phases import MARKS, Suite  # noqa: E402

HOMES = {"worker-1": "coordinator-1", "worker-2": "coordinator-1", "worker-3": "coordinator-2"}
TOPICS_A, TOPICS_B = ["a/0", "a/1"], ["b/0", "b/1"]
PAIRS_A = {f"{t}/in": f"{t}/hot" for t in TOPICS_A}
PAIRS_B = {f"{t}/in": f"{t}/hot" for t in TOPICS_B}
IN_FLIGHT = 20  # The in-flight limit, which bounds the duplicates per pipeline after a worker crash.


class Run:
    """State shared by all phases, and helpers that work with both topologies."""

    def __init__(self, options):
        self.options = options
        self.is_raft = os.environ.get("TOPOLOGY") == "raft3"
        self.cluster = ContainerCluster(os.environ["PROJECT"], HOMES)
        self.c1 = self.cluster.coordinators["coordinator-1"]
        self.c2 = self.cluster.coordinators["coordinator-2"]
        self.is_deployed = False
        self.size = 2 if not self.is_raft else 3

    def groups(self):
        """Return the running coordinators, grouped by Raft cluster."""
        return [self.cluster.up()] if self.is_raft else [[c] for c in self.cluster.up()]

    def deploy(self):
        if self.is_deployed:
            return
        self.cluster.deploy(self.c1.api, "plants-a", {"p0": "worker-1", "p1": "worker-2"}, TOPICS_A)
        self.cluster.deploy(self.c2.api, "plants-b", {"p0": "worker-3", "p1": "worker-3"}, TOPICS_B)
        self.is_deployed = True

    def wait_ready(self, timeout=30):
        """Wait until every live worker is ready on its coordinator and every pipeline is running."""
        for worker, home in HOMES.items():
            if self.cluster.workers[worker].is_up:
                at = self.cluster.coordinators[home]
                at = at if at.is_up else self.cluster.any()
                if self.is_raft or at.name == home:
                    self.cluster.wait_status(self.cluster.workers[worker], "ready", at, timeout)
        for group in self.groups():
            if self.cluster.placements(group[0]):
                self.cluster.wait_running(group[0])

    def restore(self):
        for node in self.cluster.nodes():
            if not node.is_up and (node.name in HOMES or node.number <= self.size):
                node.start()
        # Check the processes directly first, because a coordinator may still show a worker's status from before the
        # restart.
        self.cluster.wait_responsive()
        self.wait_ready()
        self.cluster.wait_sockets({"coordinator-1": 2, "coordinator-2": 1})

    def observed_state(self, node=None):
        """Return the state of coordinator-2, for checking that a fault elsewhere did not affect it."""
        node = node or self.c2
        raft = self.cluster.raft(node)
        placements = {n: p for n, p in self.cluster.placements(node).items() if n.startswith("plants-b/")}
        return {
            "placements": placements,
            "leader": self.is_raft or raft["current_leader"],
            "term": self.is_raft or raft["current_term"],
            "worker-3": self.cluster.worker_states(node).get("worker-3"),
        }


def build(run):
    cluster, c1, c2 = run.cluster, run.c1, run.c2
    suite = Suite("e2e-scaling" + ("-raft3" if run.is_raft else ""), run.options.results)

    @suite.phase(0, "setup: nodes are ready, groups are deployed and events flow")
    def _(note):
        started = [cluster.broker] + [n.container for n in cluster.nodes() if n.is_up]
        note.equal("containers", len(started), 7 if run.is_raft else 6)
        cluster.wait_responsive()
        note.figure("from compose up to ready", (time.time() - int(os.environ["BEGAN_MS"]) / 1000) * 1000)
        run.deploy()
        run.wait_ready()
        note.exact("warm-up through coordinator-1's workers", exact_events(PAIRS_A, 20, 1))
        note.exact("warm-up through coordinator-2's worker", exact_events(PAIRS_B, 20, 1))
        names = {c.name: sorted(cluster.worker_states(c)) for c in cluster.up()}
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
            result = exact_events(PAIRS_A, 500, qos)
            note.equal(f"expected at QoS {qos}", result["expected"], 250)
            note.exact(f"QoS {qos}", result)

    @suite.phase(2, "WebSocket connections: 2 and 1")
    def _(note):
        cluster.wait_sockets({"coordinator-1": 2, "coordinator-2": 1})
        note.equal(
            "sockets",
            {n: s for n, s in cluster.sockets().items() if n != "coordinator-3"},
            {"coordinator-1": 2, "coordinator-2": 1},
        )
        for name in HOMES:
            note.equal(f"transport of {name}", cluster.workers[name].health()["transport"], "ws")
        assert "identified via WebSocket" in c1.container.logs() and "identified via WebSocket" in c2.container.logs()

    @suite.phase(3, "worker failover by WebSocket: worker-1 killed in the middle of traffic", "destructive")
    def _(note):
        victim = cluster.workers["worker-1"]
        topics = [
            f"a/{n.rsplit('p', 1)[1]}/hot"
            for n, (w, _, _) in cluster.placements(c1).items()
            if w == victim.name and n.startswith("plants-a/")
        ]
        assert topics, "worker-1 runs no pipeline"
        with Traffic(PAIRS_A, 400) as traffic:
            traffic.run_for(0.7)
            moment = time.monotonic()
            victim.kill()
            cluster.wait_status(victim, "unhealthy", c1)
            cluster.wait_sockets({"coordinator-1": 1})
            traffic.run_for(1)
        note.figure("worker failover", traffic.gap_ms(topics, moment))
        note.exact("QoS 1 during the failover", traffic.result, IN_FLIGHT * len(topics))
        note.log("WebSocket connections of coordinator-1 dropped from 2 to 1")
        assert "WebSocket disconnected" in c1.container.logs(tail=100), "coordinator-1 did not log the disconnect"
        note.log("coordinator-1 logged: WebSocket disconnected")
        moved = [
            m
            for m in c1.api.get("migrations?limit=1000").json["migrations"]
            if m["reason"] == "failover" and m["status"] == "completed"
        ]
        note.equal("at least one failover migration completed", len(moved) >= 1, True)
        assert victim.name not in {w for w, _, _ in cluster.placements(c1).values()}
        note.exact("QoS 0 after the failover", exact_events(PAIRS_A, 500, 0))

    @suite.phase(4, "cascading failure: worker-2 is also killed and coordinator-2 is unaffected", "destructive")
    def _(note):
        before = run.observed_state()
        for name in ("worker-1", "worker-2"):
            if cluster.workers[name].is_up:
                cluster.workers[name].kill()
                cluster.wait_status(cluster.workers[name], "unhealthy", c1)
        cluster.wait_sockets({"coordinator-1": 0})
        note.equal("coordinator-2 unchanged", run.observed_state() == before, True)
        note.exact("QoS 0 through coordinator-2's worker", exact_events(PAIRS_B, 500, 0))
        if run.is_raft:
            cluster.wait_running(c1)
            note.equal("all pipelines on worker-3", {w for w, _, _ in cluster.placements(c1).values()}, {"worker-3"})
            note.exact("QoS 0 through the migrated pipelines", exact_events(PAIRS_A, 500, 0))
        else:
            note.equal("plants-a without a worker", {w for w, _, _ in cluster.placements(c1).values()}, {""})

    @suite.phase(5, "coordinator failover: coordinator-1 is killed and its workers keep running", "destructive")
    def _(note):
        for name in ("worker-1", "worker-2"):
            if not cluster.workers[name].is_up:
                cluster.workers[name].start()
        run.wait_ready()
        cluster.wait_sockets({"coordinator-1": 2})
        if run.is_raft:  # Move the pipelines back, so that the workers of coordinator-1 are not idle.
            cluster.move("plants-a/p0", "worker-1")
            cluster.move("plants-a/p1", "worker-2")
        before = run.observed_state()
        c1.kill()
        note.equal("coordinator-2 unchanged", run.observed_state() == before, True)
        note.exact("QoS 0 through coordinator-2's worker", exact_events(PAIRS_B, 200, 0))
        note.exact("QoS 0 through the workers of the dead coordinator", exact_events(PAIRS_A, 200, 0))
        note.exact("QoS 1 through the workers of the dead coordinator", exact_events(PAIRS_A, 200, 1))
        if not run.is_raft:
            note.equal(
                "/livez of worker-1 and worker-2 without a coordinator",
                [cluster.workers[n].api.get("/livez").status for n in ("worker-1", "worker-2")],
                [200, 200],
            )

    @suite.phase(6, "recovery: all nodes restart without redeployment", "destructive")
    def _(note):
        c1.is_up = c1.container.is_running()
        for node in [n for n in cluster.nodes() if n.is_up]:
            node.kill()
        moment = time.monotonic()
        run.restore()
        note.figure("time from restart until all nodes are ready", (time.monotonic() - moment) * 1000)
        for qos in (0, 1):
            note.exact(f"QoS {qos} through plants-a", exact_events(PAIRS_A, 500, qos))
            note.exact(f"QoS {qos} through plants-b", exact_events(PAIRS_B, 500, qos))
        note.equal(
            "sockets",
            {n: s for n, s in cluster.sockets().items() if n != "coordinator-3"},
            {"coordinator-1": 2, "coordinator-2": 1},
        )

    @suite.phase(7, "traffic during a coordinator kill: no losses or duplicates", "destructive")
    def _(note):
        run.restore()
        seconds = 8 if run.options.short else 25
        with Traffic({**PAIRS_A, **PAIRS_B}, 100) as traffic:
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
        with Traffic({**PAIRS_A, **PAIRS_B}, 100, qos=0) as traffic:
            traffic.run_for(1)
            c1.kill()
            traffic.run_for(3)
            c1.start()
            traffic.run_for(2)
        note.exact("QoS 0 at 100/s for 6 s", traffic.result)
        run.restore()

    return suite


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--results", required=True)
    parser.add_argument("--phase", type=int, action="append", default=[])
    parser.add_argument("--short", action="store_true")
    parser.add_argument("--skip", action="append", choices=MARKS, default=[])
    options = parser.parse_args()
    run = Run(options)
    suite = build(run)
    suite.facts = {
        "kernel": os.uname().release,
        "processors": os.cpu_count(),
        "compose": os.environ["COMPOSE"],
        "load at start": round(os.getloadavg()[0], 1),
    }
    is_passed = suite.run(options.phase, options.skip + (["slow"] if options.short else []))
    run.cluster.save_logs(pathlib.Path(options.results) / "logs")
    return 0 if is_passed else 1


if __name__ == "__main__":
    sys.exit(main())
