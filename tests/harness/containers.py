"""Support for end-to-end test drivers that run inside the cluster's Docker network. Nodes are addressed by service name
and controlled through the Docker API."""
import os
import socket

from . import engine
from .http import Api
from .load import Sink, Source, compare
from .process import WaitTimeout, wait_until
from .writer import Writer

BROKER = "mosquitto"


def filter_program(topic_in, topic_out):
    return f'stream Hot = SensorReading.from(mq, topic: "{topic_in}").where(temperature > 50.0).to(mq, topic: "{topic_out}")\n'


class Node:
    """A coordinator or worker container, with a client for its HTTP API."""

    def __init__(self, service, container, port):
        self.name = service
        self.container = container
        self.number = int(service.rsplit("-", 1)[1])
        self.port, self.raft_port = port, port + 1
        self.api = Api(f"http://{service}:{port}")
        self.is_up = False

    def kill(self):
        self.container.kill()
        self.is_up = False

    def start(self):
        self.container.start()
        self.is_up = True

    def stop(self):
        code = self.container.stop()
        self.is_up = False
        return code

    def health(self):
        return self.api.get("/health").json


class ContainerCluster:
    def __init__(self, project, homes):
        """`homes` maps each worker's service name to the service name of its home coordinator."""
        self.parts = engine.containers(project)
        self.coordinators = {s: Node(s, c, 9100) for s, c in sorted(self.parts.items()) if s.startswith("coordinator-")}
        self.workers = {s: Node(s, c, 9000) for s, c in sorted(self.parts.items()) if s.startswith("worker-")}
        self.broker = self.parts[BROKER]
        self.homes = homes
        for node in self.nodes():
            node.is_up = node.container.is_running()

    def nodes(self):
        return list(self.coordinators.values()) + list(self.workers.values())

    def up(self):
        return [c for c in self.coordinators.values() if c.is_up]

    def any(self):
        return self.up()[0]

    def wait_responsive(self):
        """Waits until every started node passes /readyz and the broker accepts connections."""

        def all_ready():
            assert all(
                part.is_running() for part in [self.broker, *(n.container for n in self.nodes() if n.is_up)]
            ), "a container has exited"
            socket.create_connection((BROKER, 1883), 3.0).close()
            not_ready = [n.name for n in self.nodes() if n.is_up and n.api.get("/readyz", timeout=3.0).status != 200]
            if not_ready:
                raise ValueError(f"not ready: {not_ready}")
            return True

        wait_until(all_ready, 300, "the cluster to respond")

    # Queries of the cluster status
    def worker_states(self, at=None):
        return {w["id"]: w["status"] for w in (at or self.any()).api.get("workers?limit=1000").json["workers"]}

    def placements(self, at=None):
        """Returns a map from "group/pipeline" to (worker, status, epoch)."""
        topology = (at or self.any()).api.get("topology").json
        return {
            f"{g['group_name']}/{p['name']}": (p["worker_id"], p["status"], p["epoch"])
            for g in topology["groups"]
            for p in g["pipelines"]
        }

    def raft(self, node):
        return node.api.get("/raft/metrics").json

    def leader(self, among=None):
        """Returns the leader if all coordinators in `among` (default: all running ones) agree on it, including the
        leader itself. Otherwise returns None."""
        metrics = {node.name: self.raft(node) for node in among or self.up()}
        leader_ids = {r["current_leader"] for r in metrics.values()}
        if len(leader_ids) != 1 or None in leader_ids:
            return None
        leader = self.coordinators[f"coordinator-{leader_ids.pop()}"]
        return leader if leader.is_up and leader.name in metrics and metrics[leader.name]["state"] == "Leader" else None

    def wait_leader(self, timeout=15.0, among=None):
        return wait_until(lambda: self.leader(among), timeout, "all coordinators to agree on a leader")

    def followers(self):
        leader = self.wait_leader()
        return [c for c in self.up() if c is not leader]

    def sockets(self):
        return {c.name: c.health()["ws_connections"] for c in self.up()}

    def wait_sockets(self, expected, timeout=20.0):
        return wait_until(
            lambda: {n: self.coordinators[n].health()["ws_connections"] for n in expected} == expected,
            timeout,
            f"worker sockets {expected}",
        )

    def wait_status(self, worker, status, at=None, timeout=15.0):
        return wait_until(
            lambda: self.worker_states(at).get(worker.name) == status, timeout, f"{worker.name} to be {status}"
        )

    def wait_ready(self, workers=None, at=None, timeout=30.0):
        names = [w.name for w in (self.workers.values() if workers is None else workers) if w.is_up]
        return wait_until(
            lambda: all(self.worker_states(at).get(n) == "ready" for n in names), timeout, f"{names} to be ready"
        )

    def wait_running(self, at=None, timeout=20.0):
        def all_running():
            placements = self.placements(at)
            return placements and all(status == "Running" and worker for worker, status, _ in placements.values())

        return wait_until(all_running, timeout, "every pipeline to run")

    # Operations that change the cluster
    def post(self, api, path, body):
        """Sends a POST request, and retries it with the same idempotency key while there is no leader."""
        headers = {"idempotency-key": f"e2e-{os.urandom(8).hex()}"}

        def attempt():
            response = api.post(path, body, headers=headers)
            return response if response.status not in (421, 503) else None

        return wait_until(attempt, 20, f"a response to POST {path}", every=0.05)

    def deploy(self, api, group, pipelines, topics, connector=True):
        """Deploys a group with one filter pipeline per topic. `pipelines` maps each pipeline name to its preferred
        worker. Returns a map from input topic to output topic."""
        if connector:
            response = self.post(
                api, "connectors", {"name": "mq", "connector_type": "mqtt", "params": {"host": BROKER, "port": "1883"}}
            )
            assert response.status in (200, 201), response
        pairs = {f"{t}/in": f"{t}/hot" for t in topics}
        specs = [
            {"name": name, "worker_affinity": worker, "source": filter_program(f"{t}/in", f"{t}/hot")}
            for (name, worker), t in zip(pipelines.items(), topics)
        ]
        response = self.post(api, "pipeline-groups", {"name": group, "pipelines": specs})
        assert response.status in (200, 201) and response.json["status"] == "running", response
        return pairs

    def move(self, pipeline, worker):
        """Migrates a pipeline to `worker` and waits until it is running there."""
        if self.placements()[pipeline][0] != worker:
            response = self.post(self.any().api, f"pipelines/{pipeline}/migrate", {"target_worker_id": worker})
            assert response.status in (200, 202), response
            wait_until(lambda: self.placements()[pipeline][:2] == (worker, "Running"), 10, f"{pipeline} on {worker}")

    def save_logs(self, folder):
        folder.mkdir(parents=True, exist_ok=True)
        for service, container in self.parts.items():
            (folder / f"{service}.log").write_text(container.logs())

    def restore(self):
        """Restarts stopped nodes and waits until the cluster has recovered. Does not redeploy anything."""
        for node in self.nodes():
            if not node.container.is_running() and (node.name in self.homes or node.name in self.homes.values()):
                node.start()
        # Check the nodes directly first, because a worker's status at the coordinator may predate its restart.
        self.wait_responsive()
        self.wait_leader(30)
        self.wait_ready([self.workers[n] for n in self.homes])
        self.wait_running()


class Traffic:
    """Context manager that publishes numbered events at `rate` per second. After the block, `result` holds the
    comparison of expected and received outputs."""

    number = 0

    def __init__(self, pairs, rate, qos=1, persistent_session=False):
        Traffic.number += 1
        self.pairs, self.rate, self.qos = pairs, rate, qos
        self.sink = Sink(
            1883,
            list(pairs.values()),
            qos=qos,
            client_id=f"sink-{Traffic.number}",
            host=BROKER,
            clean=not persistent_session,
        )
        self.source = Source(1883, list(pairs), qos=qos, client_id=f"source-{Traffic.number}", host=BROKER)
        self.result = None

    def __enter__(self):
        self.source.start(self.rate)
        return self

    def __exit__(self, kind, *_):
        if kind is None:
            self.finish()
        else:
            self.source.stop()
            self.source.client.loop_stop()
            self.sink.close()

    def run_for(self, seconds):
        target = self.source.sent + int(seconds * self.rate)
        wait_until(lambda: self.source.sent >= target, seconds * 2 + 10, "more events to be published")

    def finish(self):
        self.source.stop()
        self.source.wait_acked()
        self.source.close()
        self.sink.wait_distinct(sum(len(self.source.expected(t)) for t in self.pairs))
        self.sink.wait_quiet()
        self.sink.close()
        self.result = compare(self.source, self.sink, self.pairs)
        return self.result

    def gap_ms(self, topics, since, until=None):
        """Returns the longest interval between two outputs on any of `topics` after the monotonic time `since`. This is
        an upper bound on the outage."""
        longest = 0.0
        for topic in topics:
            with self.sink._changed:
                times = sorted(t for arrived in self.sink.arrivals.get(topic, {}).values() for t in arrived)
            before = [t for t in times if t <= since][-1:]
            after = [t for t in times if t > since and (until is None or t <= until)]
            both = before + after
            longest = max([longest] + [b - a for a, b in zip(both, both[1:])])
        return longest * 1000


def exact_events(pairs, count, qos):
    """Publishes `count` events in batches of 50, waits for the outputs and returns the result of compare()."""
    traffic = Traffic(pairs, 500, qos)
    for begin in range(0, count, 50):
        traffic.source.publish(min(50, count - begin))
        traffic.source.wait_acked()
    return traffic.finish()


__all__ = ["ContainerCluster", "Traffic", "Writer", "exact_events", "WaitTimeout", "wait_until"]
