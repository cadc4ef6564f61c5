"""D-L01: Run at full load without faults, as a baseline for the other drills.

The leader must not change, no pipeline may move and no descriptors may leak. Memory use is reported."""
from tests.drills.drill import LOAD_DURATION
from tests.drills.filter_rig import FilterRig

ABOUT = {"id": "D-L01", "title": "Sustained load", "n": 60, "quick": 0}
PERIOD_S = 2.0


def inject_fault(drill, rig):
    leader, before = rig.cluster.wait_leader(), rig.owners()
    begin = rig.fault("none", [])
    rig.load.run_for(PERIOD_S)
    end = rig.load.sent_times[-1]
    drill.sample("silence_ms", max(rig.load.largest_gap_ms(t, begin, end) for t in range(rig.load.topics)))
    drill.sample("worker_rss_mib", max(w.process.rss_bytes() for w in rig.cluster.workers) / 2**20)
    drill.sample("leader_changes", rig.cluster.wait_leader() is not leader)
    drill.check_never("periods in which a pipeline moved", rig.owners() != before)
    drill.confirm_fault(
        "nothing", all(node.process.is_alive() for node in [*rig.cluster.workers, *rig.cluster.coordinators])
    )


def run(drill):
    with FilterRig(drill) as rig:
        for _ in drill.repeat():
            inject_fault(drill, rig)
        rig.settle(duplicates_max=0, duplicates_mean_max=0)
    drill.figure(LOAD_DURATION, drill.n * PERIOD_S, "s")
    drill.gate("leader changes", sum(drill.samples.pop("leader_changes")), 0, "", n=drill.n)
    drill.gate_samples("silence_ms")
    drill.figure_samples("worker_rss_mib", "MiB")
