"""D-N05: Partition a worker from the leader and block the worker's own port.

Deployments must still succeed, because commands use the connection that the worker opened to a follower."""
import time

from tests.drills.filter_rig import FilterRig
from tests.harness.filters import filter_program

ABOUT = {
    "id": "D-N05",
    "title": "Worker reachable through a follower only",
    "n": 30,
    "quick": 3,
    "namespace": True,
    "relaxed_timeouts": True,
}


def run(drill):
    with FilterRig(drill, with_firewall=True) as rig:
        leader = rig.cluster.wait_leader()
        worker = next(w for w in rig.cluster.workers if w.home is not leader)
        begin = rig.cut([worker], [leader], "partition from the leader")
        rig.wall.cut_server(worker)
        failed = 0
        for number in drill.repeat():
            started = time.monotonic()
            body = {
                "name": f"via{number}",
                "pipelines": [
                    {"name": "p", "source": filter_program(f"v/{number}", f"vo/{number}"), "worker_affinity": worker.id}
                ],
            }
            response = leader.api.post("pipeline-groups", body)
            drill.sample("deploy_ms", (time.monotonic() - started) * 1000)
            failed += (
                response.status != 201
                or response.json["status"] != "running"
                or response.json["placements"][0]["worker_id"] != worker.id
            )
        response = leader.api.post(
            "pipeline-groups/via1/inject", {"event_type": "SensorReading", "fields": {"temperature": 60.0}}
        )
        drill.figure("HTTP status of an event injection", response.status, "")
        lost = rig.lines().all("worker_lost", begin)
        rig.heal("partition")
        rig.settle(duplicates_max=0, duplicates_mean_max=0)
    drill.gate("failed deployments", failed, 0, "", n=drill.n, is_exact=True)
    drill.gate("workers declared lost", len(lost), 0, "", is_exact=True)
    drill.gate_samples("deploy_ms", max=500)
