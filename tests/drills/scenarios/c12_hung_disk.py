"""D-C12: Hang the disk of the coordinator that all workers use, and then kill a primary.

The coordinator is the leader in odd repetitions, and a follower in even ones. The failover must complete during the
hang. Afterwards, the coordinator must return to its duties without a restart."""
from tests.drills.rig import HANG_S
from tests.drills.stall_rig import StallRig
from tests.harness.preload import HungDisk
from tests.harness.process import wait_until

ABOUT = {
    "id": "D-C12",
    "title": "Failover while a coordinator's disk hangs",
    "n": 20,
    "quick": 2,
    "relaxed_timeouts": True,
    "local_only": "preloads a library into a coordinator",
}


def make_leader(cluster, coordinator):
    def is_leader():
        coordinator.api.post("leader", {"node_id": coordinator.id})
        return cluster.leader() is coordinator

    wait_until(is_leader, HANG_S, f"{coordinator.name} to lead", every=0.2)


def wait_workers_at(cluster, coordinator):
    def have_returned():
        workers = coordinator.api.get("workers?consistency=strong").json["workers"]
        return all((w["status"], w["coordinator"]) == ("ready", coordinator.id) for w in workers)

    wait_until(have_returned, HANG_S, f"all workers to connect to {coordinator.name}", every=0.1)


def run(drill):
    rig = StallRig(drill)
    cluster, victim = rig.cluster, rig.cluster.coordinators[0]
    disk = HungDisk(victim)
    rig.share_coordinator_list()
    with rig:
        rig.callback(disk.release)
        wait_workers_at(cluster, victim)
        for number in drill.repeat():
            make_leader(cluster, victim if number % 2 == 1 else cluster.coordinators[1])
            rig.wait_in_sync()
            rig.pause()
            disk.hang()
            victim.is_stalled = True
            rig.fail_over()
            drill.confirm_fault("hung disk", disk.blocked_syncs() > 0)
            disk.release()
            victim.is_stalled = False
            wait_workers_at(cluster, victim)
        rig.gate_results()
