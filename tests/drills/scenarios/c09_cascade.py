"""D-C09: Kill a worker, its coordinator and the leader within a second. Output must resume when quorum returns."""
import time

from tests.drills.filter_rig import FilterRig

ABOUT = {"id": "D-C09", "title": "Cascading failure", "n": 30, "quick": 1, "relaxed_timeouts": True}
BETWEEN_S_MAX = 0.4
WITHOUT_MAJORITY_S = (0.3, 1.5)


def inject_fault(drill, rig):
    worker = rig.loaded_worker()
    leader = rig.cluster.wait_leader()
    followers = [c for c in rig.cluster.coordinators if c is not leader]
    home = worker.home if worker.home is not leader else rig.random.choice(followers)
    _, topics = rig.kill(worker)
    for node in (home, leader):
        rig.load.run_for(rig.random.uniform(0, BETWEEN_S_MAX))
        rig.kill(node)
    rig.load.run_for(rig.random.uniform(*WITHOUT_MAJORITY_S))
    begin = time.monotonic_ns()
    home.start(wait=False)
    rig.load.wait_after(topics, begin)
    drill.sample("delivered_by_survivors_ms", (time.monotonic_ns() - begin) / 1e6)
    leader.start()
    worker.start()
    rig.wait_healthy()


def run(drill):
    with FilterRig(drill) as rig:
        for _ in rig.repeat():
            inject_fault(drill, rig)
        rig.settle()
    drill.gate_samples("delivered_by_survivors_ms", p99=2500)
