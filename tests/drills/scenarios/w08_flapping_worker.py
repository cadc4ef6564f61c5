"""D-W08: Repeatedly kill a worker 300 ms after it registers.

The worker must get no new pipelines until it is stable, and other workers must be unaffected."""
import time

from tests.drills.filter_rig import FilterRig
from tests.drills.rig import HANG_S
from tests.harness.filters import filter_program
from tests.harness.process import wait_until

ABOUT = {"id": "D-W08", "title": "Flapping worker", "n": 200, "quick": 8, "relaxed_timeouts": True}
PERIOD_S = 0.3
MOVES_MAX = 3
NEWCOMERS = 8
STABLE_MS = 5000


def is_flapping(rig, worker):
    return rig.cluster.api().get(f"workers/{worker.id}").json.get("flapping", False)


def cluster_events(rig, kind):
    return [e for e in rig.cluster.api().get(f"events?limit=1000&kind={kind}").json["events"]]


def check_new_placements(drill, rig, victim):
    """Check that new pipelines avoid the flapping worker and that /explain gives the reason."""
    spec = {
        "name": "newcomers",
        "pipelines": [{"name": f"n{n}", "source": filter_program(f"no/{n}", f"out-no/{n}")} for n in range(NEWCOMERS)],
    }
    explained = rig.cluster.api().post("explain", spec).json["placements"]
    reasons = {c["reason"] for p in explained for c in p["candidates"] if c["worker_id"] == victim.id}
    response = rig.cluster.api().post("pipeline-groups", spec)
    there = [p["pipeline_name"] for p in response.json["placements"] if p["worker_id"] == victim.id]
    drill.gate("new pipelines on the flapping worker", len(there), 0, "", n=NEWCOMERS, is_exact=True)
    drill.gate(
        "unexpected /explain reasons for the flapping worker",
        len(reasons - {"flapping", "unhealthy", "draining"}),
        0,
        "",
        n=len(explained),
        is_exact=True,
    )


def run(drill):
    with FilterRig(drill) as rig:
        victim = rig.loaded_worker()
        others = [w for w in rig.cluster.workers if w is not victim]
        before = [w.process for w in others]
        begin = time.monotonic_ns()
        for number in drill.repeat():
            moment, _ = rig.kill(victim)
            victim.start()
            # A kill counts as a loss only if the worker had registered.
            last = rig.wait_log("agent_registered", moment)
            rig.load.run_for(PERIOD_S)
            if number == drill.n - 1:
                drill.confirm_fault("flapping", is_flapping(rig, victim))
                check_new_placements(drill, rig, victim)
        rig.wait_healthy()
        moves = {
            name: len(
                {
                    s.fields.get("epoch")
                    for s in rig.lines().all("pipeline_state", begin, pipeline=name, state="running")
                }
            )
            for name in rig.names
        }
        wait_until(lambda: not is_flapping(rig, victim), HANG_S, "the worker to be stable")
        drill.sample("stable_after_ms", (time.monotonic_ns() - last.ns) / 1e6)
        drill.gate("worker_flapping events", len(cluster_events(rig, "worker_flapping")), 1, "", is_exact=True)
        drill.gate(
            "worker_stable events", len(cluster_events(rig, "worker_stable")), 1, "", is_exact=True, is_minimum=True
        )
        rig.settle()
        drill.gate(
            "other workers restarted",
            sum(w.process is not p or not p.is_alive() for w, p in zip(others, before)),
            0,
            "",
            n=len(others),
            is_exact=True,
        )
    drill.gate("migrations per pipeline, max", max(moves.values()), MOVES_MAX, "", n=len(moves), is_exact=True)
    drill.gate(
        "shortest time until stable", min(drill.samples["stable_after_ms"]), STABLE_MS - 100, "ms", is_minimum=True
    )
    drill.gate_samples("stable_after_ms", max=STABLE_MS + 2000)
