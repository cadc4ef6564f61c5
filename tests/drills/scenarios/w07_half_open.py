"""D-W07: Drop all packets between a worker and the coordinators, without FIN or RST.

Both sides must detect the failure and release the connection. The drill also connects a worker that sends but never
reads. The coordinator must buffer only a bounded amount for that worker and then disconnect it."""
import threading
import time

from tests.drills.deaf_worker import DeafWorker
from tests.drills.filter_rig import FilterRig
from tests.drills.rig import HANG_S
from tests.harness.process import wait_until

ABOUT = {"id": "D-W07", "title": "Half-open TCP", "n": 20, "quick": 1, "namespace": True, "relaxed_timeouts": True}
NOTICED_MS_MAX = 1500
QUEUED_BYTES_MAX = 256 << 10
SOURCE_BYTES = 60 << 10
GROUPS = 6
GONE_MS_MAX = 5000


def noticed_by(rig, moment, worker):
    return next((s for s in rig.lines().all("agent_disconnected", moment) if s.process == worker.id), None)


def cut(drill, rig):
    ports = {c.port for c in rig.cluster.coordinators}
    rig.pause()
    victim = rig.loaded_worker()
    topics = rig.topics_of(victim.id)
    held = {ends for ends in rig.wall.connections_of(victim) if ends[1] in ports}
    moment = rig.cut([victim], rig.cluster.coordinators, "partition from the coordinators")
    drill.sample("elsewhere_ms", rig.measure_failover(moment, victim, topics, still_delivers=True))
    coordinator = rig.wait_log("worker_disconnected", moment, worker=victim.id)
    worker = wait_until(lambda: noticed_by(rig, moment, victim), HANG_S, "the worker to detect the disconnect")
    drill.sample("noticed_by_coordinator_ms", (coordinator.ns - moment) / 1e6)
    drill.sample("noticed_by_worker_ms", (worker.ns - moment) / 1e6)
    noticed = time.monotonic_ns()
    wait_until(
        lambda: not held & rig.wall.connections_of(victim), HANG_S, "the connections from before the partition to close"
    )
    drill.sample("connections_gone_ms", (time.monotonic_ns() - noticed) / 1e6)
    rig.heal("partition")
    rig.wait_healthy()


def fill(rig, label):
    """Assign enough large programs to the worker with this label to fill its TCP window and socket buffers."""
    padding = "# " + "x" * SOURCE_BYTES + "\n"
    for number in range(GROUPS):
        spec = {
            "name": f"{label}-{number}",
            "pipelines": [
                {
                    "name": "p",
                    "source": padding + 'stream A = B.from(mq, topic: "none")\n',
                    "worker_selector": {"zone": label},
                }
            ],
        }
        # PUT stores the group even if the worker has already been declared lost.
        response = rig.cluster.api().put(f"pipeline-groups/{label}-{number}?wait=0", spec)
        assert response.status == 201, response


def zero_window(drill, rig, number):
    label = f"deaf{number}"
    worker = DeafWorker(rig.random.choice(rig.cluster.coordinators), label, label)
    begin = time.monotonic_ns()
    threading.Thread(target=fill, args=(rig, label), daemon=True).start()
    full = wait_until(
        lambda: worker.sample() and worker.waiting_bytes[-1] > 0 and time.monotonic_ns(),
        HANG_S,
        "the TCP window to close",
        every=0.005,
    )
    drill.confirm_fault("zero window", full > begin)
    wait_until(lambda: not worker.sample() or worker.refused_ns, HANG_S, "the connection to be closed", every=0.02)
    line = rig.wait_log("worker_disconnected", begin, worker=label)
    wait_until(lambda: worker.refused_ns, HANG_S, "the non-reading worker's pings to fail")
    drill.sample("closed_after_window_ms", (line.ns - full) / 1e6)
    drill.sample("refused_after_window_ms", (worker.refused_ns - full) / 1e6)
    drill.gate(
        f"bytes in the kernel send queue, peer {number}",
        max(worker.waiting_bytes),
        QUEUED_BYTES_MAX,
        "B",
        n=len(worker.waiting_bytes),
        is_exact=True,
    )
    refused = time.monotonic_ns()
    wait_until(lambda: not worker.is_held(), HANG_S, "the coordinator to close the descriptor")
    drill.sample("descriptor_gone_ms", (time.monotonic_ns() - refused) / 1e6)
    worker.close()
    wait_until(
        lambda: len(rig.cluster.api().get("pipeline-groups?limit=100").json["pipeline_groups"]) == GROUPS + 1,
        HANG_S,
        "all groups to be stored",
    )
    for group in range(GROUPS):
        assert rig.cluster.api().discard_group(f"{label}-{group}").status == 200
    assert rig.cluster.api().delete(f"workers/{label}?force=true").status == 200


def run(drill):
    with FilterRig(drill, with_firewall=True) as rig:
        for number in drill.repeat():
            cut(drill, rig)
            # The fake worker and `ss` must run in the coordinators' network namespace.
            if drill.backend.is_local:
                zero_window(drill, rig, number)
        rig.settle()
    for side in (
        "noticed_by_coordinator_ms",
        "noticed_by_worker_ms",
        "closed_after_window_ms",
        "refused_after_window_ms",
    ):
        if side in drill.samples:
            drill.gate_samples(side, max=NOTICED_MS_MAX)
    for what in ("connections_gone_ms", "descriptor_gone_ms"):
        if what in drill.samples:
            drill.gate_samples(what, max=GONE_MS_MAX)
    drill.gate_samples("elsewhere_ms", p99=1200)
