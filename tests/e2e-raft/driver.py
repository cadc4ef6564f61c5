#!/usr/bin/env python3
"""Tests failover, partitions, restarts and scaling with three coordinators and four workers. Started by run.sh."""
import json
import os
import pathlib
import sys
import time

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[2]))
from tests.harness import e2e  # noqa: E402
from tests.harness.filters import Traffic, exact_events  # noqa: E402
from tests.harness.phases import Suite, parse_options  # noqa: E402
from tests.harness.process import wait_until  # noqa: E402
from tests.harness.writer import Writer  # noqa: E402

TOPICS = ["plant/0", "plant/1", "plant/2", "plant/3"]
PAIRS = e2e.pairs_of(TOPICS)
WORKER_GATE_MS, LEADER_GATE_MS = 250, 1000


class Run:
    """State shared by all phases."""

    def __init__(self, options):
        self.options = options
        self.cluster = e2e.attach(coordinators=5, workers=5)
        # The other nodes run only during the phases that add them.
        self.coordinators, self.workers = self.cluster.coordinators[:3], self.cluster.workers[:4]
        self.is_deployed = False

    def seconds(self, full):
        return min(full, 8) if self.options.short else full

    def deployed(self):
        """Deploy the pipelines on the first call only, so that any phase can run alone."""
        if not self.is_deployed:
            cluster, (c1, c2, c3) = self.cluster, self.coordinators
            cluster.add_mqtt_connector(api=c1.api)
            e2e.deploy(cluster, c1.api, "plants-a", {"p0": "worker-1", "p1": "worker-2"}, TOPICS[:2])
            e2e.deploy(cluster, c3.api, "plants-b", {"p2": "worker-3", "p3": "worker-4"}, TOPICS[2:])
            cluster.add_connector("probe", "mqtt", {"host": "mosquitto"}, c2.api)
            self.is_deployed = True

    def restore(self):
        """Restart stopped nodes and wait until the cluster has recovered without a redeployment."""
        self.deployed()
        e2e.start(self.cluster, self.coordinators + self.workers)
        self.cluster.wait_recovered()
        self.cluster.wait_running()

    def topics_of(self, worker):
        """Return the output topics of the pipelines that run on this worker."""
        return [f"plant/{name[-1]}/hot" for name, owner in e2e.owners(self.cluster).items() if owner == worker.name]

    def spread(self):
        """Migrate one pipeline to each worker, so that every worker kill causes a failover."""
        for n, worker in enumerate(self.workers):
            e2e.move(self.cluster, f"plants-{'ab'[n // 2]}/p{n}", worker.name)


def percentile(values, share):
    ordered = sorted(values)
    return ordered[min(len(ordered) - 1, int(share * len(ordered)))]


def add_member(cluster, node):
    """Start an empty coordinator, add it to the Raft cluster and wait until it is a voter."""
    node.start()
    response = e2e.post_once(cluster, "members", {"node_id": node.id, "address": node.url})
    assert response.status == 202, response

    def votes():
        return any(
            m["node_id"] == node.id and m["role"] == "voter" for m in cluster.api().get("members").json["members"]
        )

    wait_until(votes, 20, f"{node.name} to become a voter")


def cut_from_peers(run, leader):
    """Block only the leader's Raft traffic. Return a function that heals the partition."""
    wall = run.cluster.add_wall()
    wall.cut_peers(leader, run.cluster.followers())

    def heal():
        assert wall.heal() > 0, "the partition dropped no packets"

    return heal


def disconnect_from_network(run, leader):
    """Disconnect the leader from the network. Return a function that reconnects it."""
    network = leader.process.container.disconnect()
    return lambda: leader.process.container.connect(network)


def partition(run, note, traffic, what, cut):
    """Partition the leader and heal the partition. The leader must step down, be replaced, and then catch up."""
    cluster, leader, others = run.cluster, run.cluster.wait_leader(), run.cluster.followers()
    term = leader.raft_metrics()["current_term"]
    with Writer(others) as writer:
        moment = time.monotonic()
        heal = cut(run, leader)

        def stepped_down():
            output = leader.process.container.run("curl", "-s", "-m", "1", "http://127.0.0.1:9100/raft/metrics")
            return output and "Leader" not in json.loads(output)["state"]

        wait_until(stepped_down, 10, "the isolated leader to step down")
        note.figure(
            f"partition {what}: time until the leader steps down (upper bound)", (time.monotonic() - moment) * 1000
        )
        successor = cluster.wait_leader(20, others)
        writer.wait_after(time.monotonic())
        note.figure(f"partition {what}: gap between acknowledged writes", writer.gap_ms(moment))
        cluster.wait_workers_ready(api=successor.api)
        traffic.run_for(3)
        heal()
        healed = time.monotonic()
        cluster.wait_leader(20)
        wait_until(
            lambda: leader.raft_metrics()["last_applied"]["index"]
            >= successor.raft_metrics()["last_applied"]["index"] - 50,
            15,
            "the old leader to catch up",
        )
        note.figure(
            f"partition {what}: time from healing until the old leader has caught up",
            (time.monotonic() - healed) * 1000,
        )
        traffic.run_for(1)
    assert cluster.wait_leader().raft_metrics()["current_term"] > term


def build(run):
    cluster = run.cluster
    suite = Suite("e2e-raft", os.environ["COMPOSE"], lambda: e2e.check_no_crash(cluster))

    @suite.phase(0, "formation: eight containers are ready, a leader is elected and workers are connected")
    def _(note):
        assert len(e2e.running_containers(cluster)) == 8, e2e.running_containers(cluster)
        e2e.start(cluster)
        note.figure("from compose up to ready", (time.time() - int(os.environ["BEGAN_MS"]) / 1000) * 1000)
        # Coordinators are promoted to voters one at a time.
        wait_until(
            lambda: all(c.raft_metrics()["state"] != "Learner" for c in cluster.alive()),
            30,
            "all coordinators to become voters",
        )
        leader = cluster.wait_leader()
        states = sorted(c.raft_metrics()["state"] for c in cluster.alive())
        note.equal("states", states, ["Follower", "Follower", "Leader"])
        assert len({c.raft_metrics()["current_term"] for c in cluster.alive()}) == 1
        for c in cluster.alive():
            cluster.wait_workers_ready(api=c.api)
        e2e.wait_sockets(cluster, 2, 1, 1)
        for c in cluster.alive():
            note.equal(f"healthy workers reported by {c.name}", c.health()["workers"]["healthy"], 4)
        note.log(f"leader {leader.name}, term {leader.raft_metrics()['current_term']}")
        for node in cluster.nodes():
            settings = cluster.backend.containers[node.name].inspect()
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
            seen = {c.name: json.dumps(pick(c.api.get(path).json), sort_keys=True) for c in cluster.alive()}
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
            sorted(g["name"] for g in cluster.coordinators[1].api.get("pipeline-groups").json["pipeline_groups"]),
            ["plants-a", "plants-b"],
        )
        note.equal(
            "connectors at coordinator-3",
            sorted(c["name"] for c in cluster.coordinators[2].api.get("connectors").json["connectors"]),
            ["mq", "probe"],
        )
        note.equal(
            "pipelines by worker",
            sorted(e2e.owners(cluster).values()),
            ["worker-1", "worker-2", "worker-3", "worker-4"],
        )

    @suite.phase(2, "baseline: 500 events, 250 match, QoS 0 and QoS 1")
    def _(note):
        run.deployed()
        for qos in (0, 1):
            result = exact_events(cluster, PAIRS, 500, qos)
            note.equal(f"expected at QoS {qos}", result["expected"], 250)
            note.exact(f"QoS {qos}", result)

    @suite.phase(3, "worker failover: worker-1 killed in the middle of QoS 1 traffic", "destructive")
    def _(note):
        run.deployed()
        victim = cluster.workers[0]
        topics = run.topics_of(victim)
        since = len(victim.home.process.lines)
        with Traffic(cluster, PAIRS, 400) as traffic:
            traffic.run_for(1.0)
            moment = time.monotonic()
            victim.kill()
            cluster.wait_status(victim, "unhealthy")
            e2e.wait_sockets(cluster, 1)
            assert victim.name not in e2e.owners(cluster).values()
            traffic.run_for(1.5)
        note.figure("worker failover", traffic.sink.gap_ms(topics, moment))
        note.exact("QoS 1 during the failover", traffic.result, e2e.IN_FLIGHT * max(1, len(topics)))
        victim.home.process.wait_line("WebSocket disconnected", since=since)
        note.log("coordinator-1 logged the disconnect, and its WebSocket connections dropped from 2 to 1")
        note.exact("QoS 0 after the failover", exact_events(cluster, PAIRS, 500, 0))

    @suite.phase(4, "migration across coordinators: coordinator-1 loses all its workers", "destructive")
    def _(note):
        run.deployed()
        victims = [w for w in run.workers[:2] if w.is_alive()]
        moment = time.monotonic()
        for victim in victims:
            victim.kill()
        for victim in victims:
            cluster.wait_status(victim, "unhealthy")
        note.figure("time from the first kill until the workers are unhealthy", (time.monotonic() - moment) * 1000)
        e2e.wait_sockets(cluster, 0)
        # A worker is marked unhealthy after at most 5 s, even if its pipelines are not yet running elsewhere.
        cluster.wait_running()
        owners = {w for w, status in cluster.placements().values() if status == "Running"}
        assert owners and owners <= {"worker-3", "worker-4"}, owners
        note.equal(
            "pipelines running on the other coordinators' workers",
            len([1 for w, s in cluster.placements().values() if w in owners and s == "Running"]),
            4,
        )
        note.exact("QoS 0 to all four inputs", exact_events(cluster, PAIRS, 500, 0))

    @suite.phase(5, "leader failover: a new leader accepts writes", "destructive")
    def _(note):
        run.deployed()
        leader = cluster.wait_leader()
        before = e2e.assignments(cluster, cluster.followers()[0].api)
        with Writer(cluster.followers()) as writer:
            moment = time.monotonic()
            leader.kill()
            writer.wait_after(moment + 0.5)
            successor = cluster.wait_leader()
        note.figure("leader failover, gap between acknowledged writes", writer.gap_ms(moment))
        note.log(f"{leader.name} -> {successor.name}, term {successor.raft_metrics()['current_term']}")
        cluster.wait_workers_ready()
        note.equal("placements unchanged", e2e.assignments(cluster) == before, True)
        note.exact("QoS 0 without the old leader", exact_events(cluster, PAIRS, 500, 0))

    @suite.phase(6, "recovery: all nodes return without redeployment", "destructive")
    def _(note):
        run.deployed()
        if all(n.is_alive() for n in run.coordinators + run.workers):
            cluster.workers[0].kill()
            cluster.wait_leader().kill()
        moment = time.monotonic()
        run.restore()
        note.figure("time from restart until the cluster is healthy", (time.monotonic() - moment) * 1000)
        e2e.wait_sockets(cluster, 2, 1, 1)
        for qos in (0, 1):
            note.exact(f"QoS {qos}", exact_events(cluster, PAIRS, 500, qos))

    @suite.phase(7, "traffic during a leader kill: no losses or duplicates", "destructive")
    def _(note):
        run.restore()
        seconds = run.seconds(25)
        with Traffic(cluster, PAIRS, 100) as traffic:
            traffic.run_for(seconds * 0.3)
            leader = cluster.wait_leader()
            leader.kill()
            traffic.run_for(seconds * 0.4)
            leader.start()
            traffic.run_for(seconds * 0.3)
        note.exact(f"QoS 1 at 100/s for {seconds} s", traffic.result)
        run.restore()

    @suite.phase(8, "partition: the leader is isolated from its peers, then from the network", "slow", "destructive")
    def _(note):
        for what, cut in (("from its peers", cut_from_peers), ("from the network", disconnect_from_network)):
            run.restore()
            before = e2e.owners(cluster)
            with Traffic(cluster, PAIRS, 100) as traffic:
                partition(run, note, traffic, what, cut)
            cluster.wait_workers_ready()
            note.exact(f"QoS 1 during the partition {what}", traffic.result)
            note.equal("placements unchanged", e2e.owners(cluster), before)

    @suite.phase(9, "rolling restart of every container under traffic", "slow")
    def _(note):
        run.restore()
        run.spread()
        with Traffic(cluster, PAIRS, 100, persistent_session=True) as traffic:
            for node in run.workers + cluster.followers() + [cluster.wait_leader()]:
                code = node.process.terminate()
                assert code == 0, f"{node.name} exited with status {code}"
                node.start()
                cluster.wait_leader(20)
                cluster.wait_workers_ready()
                cluster.wait_running()
            traffic.run_for(0.5)
        note.exact("QoS 1 during seven graceful restarts", traffic.result, e2e.IN_FLIGHT * len(run.workers))
        note.log("every node exited with status 0")
        with Traffic(cluster, PAIRS, 100, persistent_session=True) as traffic:
            traffic.run_for(1)
            cluster.broker.process.terminate()
            cluster.broker.start()
            e2e.start(cluster)
            cluster.wait_running()
            traffic.run_for(1)
        note.exact("QoS 1 during a graceful broker restart", traffic.result, traffic.result["published"])

    @suite.phase(10, "scale 4 -> 2 -> 5 workers under traffic", "slow")
    def _(note):
        run.restore()
        run.spread()
        with Traffic(cluster, PAIRS, 200) as traffic:
            traffic.run_for(0.5)
            for worker in run.workers[2:]:
                response = cluster.api().post(f"workers/{worker.id}/drain?wait=9", {"timeout_secs": 60})
                assert response.status == 200 and response.json["status"] == "drained", response
                assert worker.id not in e2e.owners(cluster).values()
                worker.process.terminate()
            traffic.run_for(1)
            for worker in cluster.workers[2:]:
                worker.start()
            for worker in cluster.workers:
                e2e.wait_stable(cluster, worker.name)
            response = cluster.api().post("rebalance")
            assert response.status == 200, response
            cluster.wait_migrations()
            cluster.wait_running()
            traffic.run_for(1)
        note.exact("QoS 1 during scaling", traffic.result)
        note.equal("workers ready", len([s for s in cluster.worker_states().values() if s == "ready"]), 5)
        note.equal(
            "maximum pipelines per worker",
            max(len(run.topics_of(w)) for w in cluster.workers),
            1,
        )
        spare = cluster.workers[4]
        spare.process.terminate()
        cluster.wait_status(spare, "unhealthy")

    @suite.phase(11, "the whole control plane down for 20 s", "slow", "destructive")
    def _(note):
        run.restore()
        before = e2e.assignments(cluster)
        nodes = cluster.alive()
        with Traffic(cluster, PAIRS, 100) as traffic:
            traffic.run_for(0.5)
            for node in nodes:
                node.kill()
            traffic.run_for(20)
            moment = time.monotonic()
            for node in nodes:
                node.start(wait=False)
            cluster.wait_leader(30)
            note.figure("time from restart until a leader is elected", (time.monotonic() - moment) * 1000)
            cluster.wait_workers_ready()
            traffic.run_for(1)
        note.exact("QoS 1 without coordinators", traffic.result)
        note.equal("placements and epochs unchanged", e2e.assignments(cluster) == before, True)

    @suite.phase(12, "membership 3 -> 5 -> 3 under traffic", "slow")
    def _(note):
        run.restore()
        added = cluster.coordinators[3:]
        try:
            with Traffic(cluster, PAIRS, 100) as traffic:
                for node in added:
                    add_member(cluster, node)
                note.equal("members", cluster.api().get("members").json["total"], 5)
                note.equal("failures tolerated", cluster.api().get("members").json["failures_tolerated"], 2)
                for node in added:
                    wait_until(
                        lambda n=node: cluster.api().delete(f"members/{n.id}").status == 200,
                        20,
                        f"{node.name} to be removed",
                    )
                    node.process.terminate()
                note.equal("members", cluster.api().get("members").json["total"], 3)
        finally:
            for node in added:
                if node.is_alive():
                    node.process.terminate()
        note.exact("QoS 1 during the membership changes", traffic.result)

    @suite.phase(13, "failover times: repeated worker and leader kills", "slow", "destructive")
    def _(note):
        run.restore()
        run.spread()
        worker_ms, leader_ms = [], []
        duplicates = 0
        for n in range(run.options.kills):
            victim = run.workers[n % 4]
            if not run.topics_of(victim):
                run.spread()
            topics = run.topics_of(victim)
            with Traffic(cluster, PAIRS, 1000) as traffic:
                traffic.run_for(0.3)
                moment = time.monotonic()
                victim.kill()
                wait_until(
                    lambda: all(traffic.sink.first_after(t, moment + 0.3) for t in topics), 10, "output to resume"
                )
                cluster.wait_status(victim, "unhealthy")
            worker_ms.append(traffic.sink.gap_ms(topics, moment))
            assert traffic.result["lost"] == [], f"kill {n + 1}: lost {traffic.result['lost'][:10]}"
            duplicates += len(traffic.result["duplicates"])
            victim.start()
            cluster.wait_workers_ready()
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


if __name__ == "__main__":
    options = parse_options()
    sys.exit(build(Run(options)).run(options))
