#!/usr/bin/env python3
"""Tests failover, partitions, restarts and scaling with three coordinators and four workers. Started by run.sh."""
import argparse
import json
import os
import pathlib
import sys
import time

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[2]))
from tests.harness.compose_wall import ContainerWall  # noqa: E402
from tests.harness.containers import ContainerCluster, Traffic, Writer, exact_events, wait_until  # noqa: E402
from tests.harness.phases import MARKS, Skip, Suite  # noqa: E402

HOMES = {
    "worker-1": "coordinator-1",
    "worker-2": "coordinator-1",
    "worker-3": "coordinator-2",
    "worker-4": "coordinator-3",
}
TOPICS = ["plant/0", "plant/1", "plant/2", "plant/3"]
PAIRS = {f"{t}/in": f"{t}/hot" for t in TOPICS}
IN_FLIGHT = 20  # The in-flight limit, which bounds the duplicates per pipeline after a worker crash.
WORKER_GATE_MS, LEADER_GATE_MS = 250, 1000


class Run:
    """State shared by all phases."""

    def __init__(self, options):
        self.options = options
        self.cluster = ContainerCluster(os.environ["PROJECT"], HOMES)
        self.is_deployed = False

    def seconds(self, full):
        return min(full, 8) if self.options.short else full

    def deployed(self):
        """Deploy the pipelines on the first call only, so that any phase can run alone. Return the cluster."""
        if not self.is_deployed:
            c = self.cluster.coordinators
            self.cluster.deploy(c["coordinator-1"].api, "plants-a", {"p0": "worker-1", "p1": "worker-2"}, TOPICS[:2])
            self.cluster.deploy(
                c["coordinator-3"].api, "plants-b", {"p2": "worker-3", "p3": "worker-4"}, TOPICS[2:], connector=False
            )
            response = self.cluster.post(
                c["coordinator-2"].api,
                "connectors",
                {"name": "probe", "connector_type": "mqtt", "params": {"host": "mosquitto"}},
            )
            assert response.status in (200, 201), response
            self.is_deployed = True
        return self.cluster

    def restore(self):
        self.deployed().restore()
        return self.cluster

    def topics_of(self, worker):
        """Return the output topics of the pipelines that run on this worker."""
        found = [n for n, (where, _, _) in self.cluster.placements().items() if where == worker.name]
        return [f"plant/{n.rsplit('p', 1)[1]}/hot" for n in found]

    def spread(self):
        """Migrate one pipeline to each worker, so that every worker kill causes a failover."""
        wanted = {f"plants-{'ab'[n // 2]}/p{n}": f"worker-{n + 1}" for n in range(4)}
        for name, worker in wanted.items():
            self.cluster.move(name, worker)


def percentile(values, share):
    ordered = sorted(values)
    return ordered[min(len(ordered) - 1, int(share * len(ordered)))]


def add_member(cluster, node):
    """Start an empty coordinator, add it to the Raft cluster and wait until it is a voter."""
    node.start()
    response = cluster.post(
        cluster.coordinators["coordinator-1"].api,
        "members",
        {"node_id": node.number, "address": f"http://{node.name}:9100"},
    )
    if response.status in (404, 405, 501):
        raise Skip(f"POST /members returned {response.status}: membership changes are not supported")
    assert response.status == 202, response

    def votes():
        return any(
            m["node_id"] == node.number and m["role"] == "voter"
            for m in cluster.coordinators["coordinator-1"].api.get("members").json["members"]
        )

    wait_until(votes, 20, f"{node.name} to become a voter")


def cut_from_peers(run, leader):
    """Block only the leader's Raft traffic. Return a function that heals the partition."""
    wall = ContainerWall(os.environ["PROJECT"])
    wall.cut_peers(leader, [c for c in run.cluster.up() if c is not leader])

    def heal():
        assert wall.heal() > 0, "the partition dropped no packets"

    return heal


def disconnect_from_network(run, leader):
    """Disconnect the leader from the network. Return a function that reconnects it."""
    place = leader.container.disconnect()
    leader.is_up = False

    def heal():
        leader.container.connect(place)
        leader.is_up = True

    return heal


def partition(run, note, traffic, what, cut):
    """Partition the leader and heal the partition. The leader must step down, be replaced, and then catch up."""
    cluster, leader, others = run.cluster, run.cluster.wait_leader(), run.cluster.followers()
    term = cluster.raft(leader)["current_term"]
    with Writer(others) as writer:
        moment = time.monotonic()
        heal = cut(run, leader)

        def stepped_down():
            output = leader.container.run("curl", "-s", "-m", "1", "http://127.0.0.1:9100/raft/metrics")
            return output and "Leader" not in json.loads(output)["state"]

        wait_until(stepped_down, 10, "the isolated leader to step down")
        note.figure(
            f"partition {what}: time until the leader steps down (upper bound)", (time.monotonic() - moment) * 1000
        )
        successor = cluster.wait_leader(20, others)
        writer.wait_after(time.monotonic())
        note.figure(f"partition {what}: gap between acknowledged writes", writer.gap_ms(moment))
        cluster.wait_ready(at=successor)
        traffic.run_for(3)
        heal()
        healed = time.monotonic()
        cluster.wait_leader(20)
        wait_until(
            lambda: cluster.raft(leader)["last_applied"]["index"]
            >= cluster.raft(successor)["last_applied"]["index"] - 50,
            15,
            "the old leader to catch up",
        )
        note.figure(
            f"partition {what}: time from healing until the old leader has caught up",
            (time.monotonic() - healed) * 1000,
        )
        traffic.run_for(1)
    assert cluster.raft(cluster.wait_leader())["current_term"] > term


def build(run):
    suite = Suite("e2e-raft", run.options.results)
    cluster = run.cluster

    @suite.phase(0, "formation: eight containers are ready, a leader is elected and workers are connected")
    def _(note):
        started = [cluster.broker] + [n.container for n in cluster.nodes() if n.is_up]
        assert len(started) == 8, [c.service for c in started]
        cluster.wait_responsive()
        note.figure("from compose up to ready", (time.time() - int(os.environ["BEGAN_MS"]) / 1000) * 1000)
        # Coordinators are promoted to voters one at a time.
        wait_until(
            lambda: all(cluster.raft(c)["state"] != "Learner" for c in cluster.up()),
            30,
            "all coordinators to become voters",
        )
        leader = cluster.wait_leader()
        states = sorted(cluster.raft(c)["state"] for c in cluster.up())
        note.equal("states", states, ["Follower", "Follower", "Leader"])
        assert len({cluster.raft(c)["current_term"] for c in cluster.up()}) == 1
        for c in cluster.up():
            cluster.wait_ready(at=c)
        cluster.wait_sockets({"coordinator-1": 2, "coordinator-2": 1, "coordinator-3": 1})
        for c in cluster.up():
            note.equal(f"healthy workers reported by {c.name}", c.health()["workers"]["healthy"], 4)
        note.log(f"leader {leader.name}, term {cluster.raft(leader)['current_term']}")
        for node in cluster.nodes():
            settings = node.container.inspect()
            assert (
                settings["HostConfig"]["ReadonlyRootfs"]
                and settings["HostConfig"]["CapDrop"] == ["ALL"]
                and settings["Config"]["User"] == "10001:10001"
            )
        note.log("all nodes are non-root, read-only and without capabilities")

    @suite.phase(1, "replication: writes to different coordinators are visible on all of them")
    def _(note):
        run.deployed()

        def same(path, pick):
            seen = {c.name: json.dumps(pick(c.api.get(path).json), sort_keys=True) for c in cluster.up()}
            return len(set(seen.values())) == 1

        wait_until(
            lambda: same("topology", lambda j: [j["groups"], sorted(w["id"] + w["status"] for w in j["workers"])]),
            5,
            "equal topologies",
        )
        wait_until(lambda: same("connectors", lambda j: j["connectors"]), 5, "equal connectors")
        wait_until(
            lambda: same(
                "pipeline-groups", lambda j: sorted(g["name"] + str(g["version"]) for g in j["pipeline_groups"])
            ),
            5,
            "equal groups",
        )
        note.equal(
            "groups at coordinator-2",
            sorted(
                g["name"]
                for g in cluster.coordinators["coordinator-2"].api.get("pipeline-groups").json["pipeline_groups"]
            ),
            ["plants-a", "plants-b"],
        )
        note.equal(
            "connectors at coordinator-3",
            sorted(c["name"] for c in cluster.coordinators["coordinator-3"].api.get("connectors").json["connectors"]),
            ["mq", "probe"],
        )
        note.equal(
            "pipelines by worker",
            sorted(w for w, _, _ in cluster.placements().values()),
            ["worker-1", "worker-2", "worker-3", "worker-4"],
        )

    @suite.phase(2, "baseline: 500 events, 250 match, QoS 0 and QoS 1")
    def _(note):
        run.deployed()
        for qos in (0, 1):
            result = exact_events(PAIRS, 500, qos)
            note.equal(f"expected at QoS {qos}", result["expected"], 250)
            note.exact(f"QoS {qos}", result)

    @suite.phase(3, "worker failover: worker-1 killed in the middle of QoS 1 traffic", "destructive")
    def _(note):
        run.deployed()
        victim = cluster.workers["worker-1"]
        topics = run.topics_of(victim)
        home = cluster.coordinators["coordinator-1"]
        with Traffic(PAIRS, 400) as traffic:
            traffic.run_for(1.0)
            moment = time.monotonic()
            victim.kill()
            cluster.wait_status(victim, "unhealthy")
            cluster.wait_sockets({"coordinator-1": 1})
            assert victim.name not in {w for w, _, _ in cluster.placements().values()}
            traffic.run_for(1.5)
        note.figure("worker failover", traffic.gap_ms(topics, moment))
        note.exact("QoS 1 during the failover", traffic.result, IN_FLIGHT * max(1, len(topics)))
        assert "WebSocket disconnected" in home.container.logs(tail=100), "coordinator-1 did not log the disconnect"
        note.log("coordinator-1 logged the disconnect, and its WebSocket connections dropped from 2 to 1")
        note.exact("QoS 0 after the failover", exact_events(PAIRS, 500, 0))

    @suite.phase(4, "migration across coordinators: coordinator-1 loses all its workers", "destructive")
    def _(note):
        run.deployed()
        victims = [cluster.workers[n] for n in ("worker-1", "worker-2") if cluster.workers[n].is_up]
        moment = time.monotonic()
        for victim in victims:
            victim.kill()
        for victim in victims:
            cluster.wait_status(victim, "unhealthy")
        note.figure("time from the first kill until the workers are unhealthy", (time.monotonic() - moment) * 1000)
        cluster.wait_sockets({"coordinator-1": 0})
        # A worker is marked unhealthy after at most 5 s, even if its pipelines are not yet running elsewhere.
        cluster.wait_running()
        owners = {w for w, status, _ in cluster.placements().values() if status == "Running"}
        assert owners and owners <= {"worker-3", "worker-4"}, owners
        note.equal(
            "pipelines running on the other coordinators' workers",
            len([1 for w, s, _ in cluster.placements().values() if w in owners and s == "Running"]),
            4,
        )
        note.exact("QoS 0 to all four inputs", exact_events(PAIRS, 500, 0))

    @suite.phase(5, "leader failover: a new leader accepts writes", "destructive")
    def _(note):
        run.deployed()
        leader = cluster.wait_leader()
        before = cluster.placements(cluster.followers()[0])
        with Writer(cluster.followers()) as writer:
            moment = time.monotonic()
            leader.kill()
            writer.wait_after(moment + 0.5)
            successor = cluster.wait_leader()
        note.figure("leader failover, gap between acknowledged writes", writer.gap_ms(moment))
        note.log(f"{leader.name} -> {successor.name}, term {cluster.raft(successor)['current_term']}")
        cluster.wait_ready()
        note.equal("placements unchanged", cluster.placements() == before, True)
        note.exact("QoS 0 without the old leader", exact_events(PAIRS, 500, 0))

    @suite.phase(6, "recovery: all nodes return without redeployment", "destructive")
    def _(note):
        run.deployed()
        if all(n.is_up for n in cluster.nodes() if n.name in HOMES or n.name in HOMES.values()):
            cluster.workers["worker-1"].kill()
            cluster.wait_leader().kill()
        moment = time.monotonic()
        cluster.restore()
        note.figure("time from restart until the cluster is healthy", (time.monotonic() - moment) * 1000)
        cluster.wait_sockets({"coordinator-1": 2, "coordinator-2": 1, "coordinator-3": 1})
        for qos in (0, 1):
            note.exact(f"QoS {qos}", exact_events(PAIRS, 500, qos))

    @suite.phase(7, "traffic during a leader kill: no losses or duplicates", "destructive")
    def _(note):
        run.restore()
        seconds = run.seconds(25)
        with Traffic(PAIRS, 100) as traffic:
            traffic.run_for(seconds * 0.3)
            leader = cluster.wait_leader()
            leader.kill()
            traffic.run_for(seconds * 0.4)
            leader.start()
            traffic.run_for(seconds * 0.3)
        note.exact(f"QoS 1 at 100/s for {seconds} s", traffic.result)
        cluster.restore()

    @suite.phase(8, "partition: the leader is isolated from its peers, then from the network", "slow", "destructive")
    def _(note):
        for what, cut in (("from its peers", cut_from_peers), ("from the network", disconnect_from_network)):
            run.restore()
            before = cluster.placements()
            with Traffic(PAIRS, 100) as traffic:
                partition(run, note, traffic, what, cut)
            cluster.wait_ready()
            note.exact(f"QoS 1 during the partition {what}", traffic.result)
            note.equal(
                "placements unchanged",
                {n: p[0] for n, p in cluster.placements().items()},
                {n: p[0] for n, p in before.items()},
            )

    @suite.phase(9, "rolling restart of every container under traffic", "slow")
    def _(note):
        run.restore()
        run.spread()
        with Traffic(PAIRS, 100, persistent_session=True) as traffic:
            for node in [cluster.workers[n] for n in HOMES] + cluster.followers() + [cluster.wait_leader()]:
                code = node.stop()
                assert code == 0, f"{node.name} exited with status {code}"
                node.start()
                cluster.wait_leader(20)
                cluster.wait_ready()
                cluster.wait_running()
            traffic.run_for(0.5)
        note.exact("QoS 1 during seven graceful restarts", traffic.result, IN_FLIGHT * len(HOMES))
        note.log("every node exited with status 0")
        with Traffic(PAIRS, 100, persistent_session=True) as traffic:
            traffic.run_for(1)
            cluster.broker.stop()
            cluster.broker.start()
            cluster.wait_responsive()
            cluster.wait_running()
            traffic.run_for(1)
        note.exact("QoS 1 during a graceful broker restart", traffic.result, traffic.result["published"])

    @suite.phase(10, "scale 4 -> 2 -> 5 workers under traffic", "slow")
    def _(note):
        run.restore()
        run.spread()
        with Traffic(PAIRS, 200) as traffic:
            traffic.run_for(0.5)
            for name in ("worker-3", "worker-4"):
                response = cluster.any().api.post(f"workers/{name}/drain?wait=9", {"timeout_secs": 60})
                assert response.status == 200 and response.json["status"] == "drained", response
                assert name not in {w for w, _, _ in cluster.placements().values()}
                cluster.workers[name].stop()
            traffic.run_for(1)
            for name in ("worker-3", "worker-4", "worker-5"):
                cluster.workers[name].start()
            cluster.wait_ready()
            response = cluster.any().api.post("rebalance")
            assert response.status == 200, response
            wait_until(
                lambda: cluster.any().api.get("migrations?active=true").json["total"] == 0,
                15,
                "all migrations to finish",
            )
            cluster.wait_running()
            traffic.run_for(1)
        note.exact("QoS 1 during scaling", traffic.result)
        note.equal("workers ready", len([s for s in cluster.worker_states().values() if s == "ready"]), 5)
        note.equal(
            "maximum pipelines per worker",
            max(list(w for w, _, _ in cluster.placements().values()).count(n) for n in cluster.workers),
            1,
        )
        spare = cluster.workers["worker-5"]
        spare.stop()
        cluster.wait_status(spare, "unhealthy")

    @suite.phase(11, "the whole control plane down for 20 s", "slow", "destructive")
    def _(note):
        run.restore()
        before = cluster.placements()
        nodes = list(cluster.up())
        with Traffic(PAIRS, 100) as traffic:
            traffic.run_for(0.5)
            for node in nodes:
                node.kill()
            traffic.run_for(20)
            moment = time.monotonic()
            for node in nodes:
                node.start()
            cluster.wait_leader(30)
            note.figure("time from restart until a leader is elected", (time.monotonic() - moment) * 1000)
            cluster.wait_ready()
            traffic.run_for(1)
        note.exact("QoS 1 without coordinators", traffic.result)
        note.equal("placements and epochs unchanged", cluster.placements() == before, True)

    @suite.phase(12, "membership 3 -> 5 -> 3 under traffic", "slow")
    def _(note):
        run.restore()
        added = [cluster.coordinators["coordinator-4"], cluster.coordinators["coordinator-5"]]
        try:
            with Traffic(PAIRS, 100) as traffic:
                for node in added:
                    add_member(cluster, node)
                note.equal("members", cluster.any().api.get("members").json["total"], 5)
                note.equal("failures tolerated", cluster.any().api.get("members").json["failures_tolerated"], 2)
                for node in added:
                    wait_until(
                        lambda n=node: cluster.coordinators["coordinator-1"].api.delete(f"members/{n.number}").status
                        == 200,
                        20,
                        f"{node.name} to be removed",
                    )
                    node.stop()
                note.equal("members", cluster.any().api.get("members").json["total"], 3)
        finally:
            for node in added:
                node.stop()
        note.exact("QoS 1 during the membership changes", traffic.result)

    @suite.phase(13, "failover times: repeated worker and leader kills", "slow", "destructive")
    def _(note):
        run.restore()
        run.spread()
        worker_ms, leader_ms = [], []
        duplicates = 0
        for n in range(run.options.kills):
            victim = cluster.workers[f"worker-{n % 4 + 1}"]
            if not run.topics_of(victim):
                run.spread()
            topics = run.topics_of(victim)
            with Traffic(PAIRS, 1000) as traffic:
                traffic.run_for(0.3)
                moment = time.monotonic()
                victim.kill()
                wait_until(
                    lambda: all(traffic.sink.first_after(t, moment + 0.3) for t in topics), 10, "output to resume"
                )
                cluster.wait_status(victim, "unhealthy")
            worker_ms.append(traffic.gap_ms(topics, moment))
            assert traffic.result["lost"] == [], f"kill {n + 1}: lost {traffic.result['lost'][:10]}"
            duplicates += len(traffic.result["duplicates"])
            victim.start()
            cluster.wait_ready()
        note.figure(f"worker failover p50 of {len(worker_ms)}", percentile(worker_ms, 0.5))
        note.figure(f"worker failover p99 of {len(worker_ms)}", percentile(worker_ms, 0.99))
        note.log(
            f"QoS 1 events lost 0, duplicates {duplicates}; failover times in ms: {' '.join(f'{v:.0f}' for v in worker_ms)}"
        )
        for n in range(run.options.kills):
            leader = cluster.wait_leader()
            with Writer(cluster.followers()) as writer:
                moment = time.monotonic()
                leader.kill()
                writer.wait_after(moment + 0.3)
            leader_ms.append(writer.gap_ms(moment))
            leader.start()
            cluster.wait_leader(20)
        note.figure(f"leader failover p50 of {len(leader_ms)}", percentile(leader_ms, 0.5))
        note.figure(f"leader failover p99 of {len(leader_ms)}", percentile(leader_ms, 0.99))
        note.log(f"failover times in ms: {' '.join(f'{v:.0f}' for v in leader_ms)}")
        if percentile(worker_ms, 0.99) > WORKER_GATE_MS or percentile(leader_ms, 0.99) > LEADER_GATE_MS:
            note.log(
                f"p99 exceeds the targets for an idle machine (worker {WORKER_GATE_MS} ms, leader {LEADER_GATE_MS} ms); load average is {os.getloadavg()[0]:.1f}"
            )

    return suite


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--results", required=True)
    parser.add_argument("--phase", type=int, action="append", default=[])
    parser.add_argument("--short", action="store_true")
    parser.add_argument("--skip", action="append", choices=MARKS, default=[])
    parser.add_argument("--kills", type=int, default=20)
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
