"""D-C13: Kill the leader beside a follower whose syncs take 1 s, and then kill a primary.

The election needs the vote of the slow follower, which alternates between the two others. All workers use the leader,
so the takeover needs the new one. The disk stays slow until the standby has been replaced."""
from tests.drills.stall_rig import StallRig
from tests.harness.preload import slow_disk

ABOUT = {
    "id": "D-C13",
    "title": "Leader crash beside a follower whose syncs take 1 s",
    "n": 20,
    "quick": 1,
    "relaxed_timeouts": True,
    "local_only": "preloads a library into a coordinator",
}
SYNC_MS = 1000
TAKEOVER_MS_MAX = 45000


def run(drill):
    rig = StallRig(drill)
    cluster = rig.cluster
    leader, *followers = cluster.coordinators
    triggers = [cluster.folder / f"{follower.name}-disk-is-slow" for follower in followers]
    for follower, trigger in zip(followers, triggers):
        env = slow_disk(SYNC_MS, trigger)
        follower.prefix = [*follower.prefix, "env", *(f"{name}={value}" for name, value in env.items())]
    rig.share_coordinator_list()
    with rig:
        for number in drill.repeat():
            trigger = triggers[number % 2]
            rig.wait_workers_at(leader)
            rig.make_leader(leader)
            rig.wait_in_sync()
            rig.pause()
            primary, _ = rig.pair()
            trigger.touch()
            rig.kill(leader)
            rig.fail_over(primary)
            drill.confirm_fault("slow disk", trigger.stat().st_size > 0)
            trigger.unlink()
            leader.start()
        rig.gate_results(TAKEOVER_MS_MAX)
