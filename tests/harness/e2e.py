"""Steps that the drivers of e2e-raft and e2e-scaling share. They run on a Cluster that Compose has started."""
import os
import pathlib

from .cluster import Cluster
from .compose import Containers
from .filters import filter_program
from .process import wait_until

IN_FLIGHT = 20  # The in-flight limit, which bounds the duplicates per pipeline after a worker crash.


def attach(coordinators, workers):
    """Returns the cluster of the Compose project. Its logs are written to the results folder."""
    cluster = Cluster(coordinators, workers, backend=Containers(), keep=pathlib.Path(os.environ["RESULTS"]) / "logs")
    cluster.broker.start()
    for node in cluster.nodes():
        if cluster.backend.containers[node.name].is_running():
            node.start()
    return cluster


def running_containers(cluster):
    return [name for name, container in cluster.backend.containers.items() if container.is_running()]


def check_no_crash(cluster):
    processes = [part.process for part in (cluster.broker, *cluster.nodes()) if part.process]
    exited = [process.name for process in processes if not process.was_stopped and not process.is_alive()]
    assert not exited, f"{exited} exited unexpectedly"
    cluster.check_logs()


def start(cluster, nodes=()):
    """Starts those of `nodes` that are stopped, and waits until all running nodes pass /readyz."""
    check_no_crash(cluster)
    for node in nodes:
        if not node.is_alive():
            node.start()
    for node in cluster.nodes():
        if node.is_alive():
            node.wait_responding("/readyz", 300)


def sockets(coordinators):
    return [c.health()["ws_connections"] for c in coordinators]


def wait_sockets(cluster, *counts):
    """Waits until the first coordinators have these numbers of WebSocket connections."""
    wait_until(lambda: sockets(cluster.coordinators[: len(counts)]) == list(counts), what=f"worker sockets {counts}")


def assignments(cluster, api=None):
    return cluster.placements(api, ("worker_id", "status", "epoch"))


def owners(cluster, api=None):
    """Returns the worker of each pipeline."""
    return {name: worker for name, (worker, _) in cluster.placements(api).items()}


def pairs_of(topics):
    return {f"{topic}/in": f"{topic}/hot" for topic in topics}


def deploy(cluster, api, group, workers, topics):
    """Deploys one filter pipeline per topic. `workers` maps each pipeline name to its preferred worker."""
    pipelines = {
        name: {"worker_affinity": worker, "source": filter_program(*pair)}
        for (name, worker), pair in zip(workers.items(), pairs_of(topics).items())
    }
    cluster.deploy(group, pipelines, api)


def post_once(cluster, path, body):
    """Sends a request that takes effect only once, even if it must be repeated."""
    return cluster.post(path, body, headers={"idempotency-key": f"e2e-{os.urandom(8).hex()}"})


def wait_stable(cluster, worker):
    """Waits until the worker with this name is ready and not flapping. After three short connections in a row, a worker
    is refused as the target of a migration until it has stayed connected for 5 s."""

    def is_stable():
        state = cluster.api().get(f"workers/{worker}").json
        return state["status"] == "ready" and not state["flapping"]

    wait_until(is_stable, what=f"{worker} to be stable")


def move(cluster, pipeline, worker):
    """Migrates a pipeline to `worker` and waits until it is running there."""
    if owners(cluster)[pipeline] != worker:
        wait_stable(cluster, worker)
        response = post_once(cluster, f"pipelines/{pipeline}/migrate", {"target_worker_id": worker})
        assert response.status in (200, 202), response
        wait_until(lambda: cluster.placements()[pipeline] == (worker, "Running"), what=f"{pipeline} on {worker}")
