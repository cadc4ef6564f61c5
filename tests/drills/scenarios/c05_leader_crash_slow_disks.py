"""D-C05: the leader is killed while the others still write what it sent, on slow disks: nobody else ends, nothing acknowledged is lost."""
import re

from tests.drills.rig import HANG_S, Rig
from tests.harness.process import wait_until
from tests.harness.preload import slow_disk

ABOUT = {"id": "D-C05", "title": "Leader crash with slow disks", "n": 500, "quick": 3, "is_patient": True,
         "local_only": "a library in front of the process slows its disk down"}
WRITE_MS = 40


def strike(drill, rig):
    leader = rig.cluster.wait_leader()
    others = [c for c in rig.cluster.coordinators if c is not leader]

    def has_ended():
        return not all(c.process.is_alive() for c in others)
    rig.kill(leader)
    wait_until(lambda: has_ended() or rig.cluster.leader(others), HANG_S, "another leader")
    rig.load.wait_some(2 * WRITE_MS / 1000)                      # what was being written when it died is on disk
    drill.gates_of("leaders that took another coordinator with them", has_ended())
    for coordinator in rig.cluster.coordinators:
        if not coordinator.process.is_alive():
            coordinator.start()
    rig.wait_whole()


def mean_write_ms(coordinator):
    text = coordinator.api.get("/metrics").body.decode()
    seconds, count = (float(re.search(rf"^perun_cluster_raft_fsync_duration_seconds_{part}\S* (\S+)$", text, re.M)[1]) for part in ("sum", "count"))
    return seconds / count * 1000


def run(drill):
    with Rig(drill, workers=1, pipelines=1, rate=100, env=slow_disk(WRITE_MS)) as rig:
        drill.gate("a write to the log, mean", mean_write_ms(rig.cluster.wait_leader()), WRITE_MS, "ms", n=1, is_minimum=True, is_exact=True)
        for _ in drill.repeat():
            rig.pause()
            strike(drill, rig)
        rig.settle()
        rig.check_after()
