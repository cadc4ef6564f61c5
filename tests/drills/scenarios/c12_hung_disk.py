"""D-C12: Hang the disk of the coordinator that all workers use, and then kill a primary.

The coordinator is the leader in odd repetitions, and a follower in even ones. The failover must complete during the
hang. Afterwards, the coordinator must return to its duties without a restart."""
from tests.drills.stall_rig import StallRig
from tests.harness.preload import HungDisk

ABOUT = {
    "id": "D-C12",
    "title": "Failover while a coordinator's disk hangs",
    "n": 20,
    "quick": 2,
    "relaxed_timeouts": True,
    "local_only": "preloads a library into a coordinator",
}


def restart_workers(rig, home):
    """Saves the minute for which the workers would avoid their home coordinator."""
    home.wait_responding("/readyz")
    for worker in rig.cluster.workers:
        worker.process.terminate()
        worker.start()
        rig.wait_in_sync()


def run(drill):
    rig = StallRig(drill)
    cluster, victim = rig.cluster, rig.cluster.coordinators[0]
    disk = HungDisk(victim)
    rig.share_coordinator_list()
    with rig:
        rig.callback(disk.release)
        rig.wait_workers_at(victim)
        for number in drill.repeat():
            rig.make_leader(victim if number % 2 == 1 else cluster.coordinators[1])
            rig.wait_in_sync()
            rig.pause()
            disk.hang()
            victim.is_stalled = True
            rig.fail_over()
            drill.confirm_fault("hung disk", disk.blocked_syncs() > 0)
            disk.release()
            victim.is_stalled = False
            if drill.is_quick:
                restart_workers(rig, victim)
            rig.wait_workers_at(victim)
        rig.gate_results()
