"""D-S02: Scale from two to five workers under load. Rebalancing must even out the load with the fewest migrations."""
import time

from tests.drills.filter_rig import FilterRig
from tests.drills.rig import HANG_S
from tests.harness.process import wait_until

ABOUT = {"id": "D-S02", "title": "Scale up 2 to 5 under load", "n": 10, "quick": 1, "relaxed_timeouts": True}
PIPELINES = 10
SPREAD_MS_MAX = 10000


def spread(rig):
    counts = [len(rig.topics_of(w.id)) for w in rig.cluster.workers if w.process.is_alive()]
    return max(counts) - min(counts)


def runs_on(rig, workers):
    """Return True if all pipelines run on exactly these workers. The status alone is not enough, because it stays
    Running for a moment after a kill."""
    return rig.cluster.are_running(rig.names) and set(rig.owners().values()) == {w.id for w in workers}


def are_stable(rig, workers):
    """Return True if none of these workers is flapping. Repeated kills mark a worker as flapping, which excludes it
    from placement for a while."""
    return not any(rig.cluster.api().get(f"workers/{w.id}").json["flapping"] for w in workers)


def run(drill):
    with FilterRig(drill, workers=5, pipelines=PIPELINES) as rig:
        for _ in drill.repeat():
            staying, extra = rig.cluster.workers[:2], rig.cluster.workers[2:]
            for worker in extra:
                rig.kill(worker)
            wait_until(lambda: runs_on(rig, staying), HANG_S, "all pipelines on two workers")
            needed = PIPELINES - 2 * (PIPELINES // 5)
            for worker in extra:
                worker.start()
            rig.cluster.wait_workers_ready()
            wait_until(lambda: are_stable(rig, extra), 15, "the new workers to be stable")
            moment = rig.fault("rebalance", list(range(PIPELINES)))
            response = rig.cluster.api().post("rebalance")
            drill.confirm_fault("rebalance", response.status == 200)
            drill.check_never("rebalances with unnecessary migrations", response.json["migrations_started"] > needed)
            wait_until(lambda: spread(rig) <= 1 and rig.cluster.are_running(rig.names), HANG_S, "an even spread")
            drill.sample("even_ms", (time.monotonic_ns() - moment) / 1e6)
            rig.wait_settled()
        rig.settle()
    drill.gate_samples("even_ms", max=SPREAD_MS_MAX)
