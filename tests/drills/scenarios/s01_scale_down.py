"""D-S01: Drain two of four workers under load. Pipelines must spread evenly, without losses or duplicates."""
import time

from tests.drills.filter_rig import FilterRig

ABOUT = {"id": "D-S01", "title": "Scale down 4 to 2 under load", "n": 10, "quick": 1, "relaxed_timeouts": True}
PIPELINES = 8


def spread(rig, workers):
    counts = [len(rig.topics_of(w.id)) for w in workers]
    return max(counts) - min(counts)


def run(drill):
    with FilterRig(drill, pipelines=PIPELINES) as rig:
        api = rig.cluster.api()
        for _ in drill.repeat():
            leaving = rig.random.sample(rig.cluster.workers, 2)
            staying = [w for w in rig.cluster.workers if w not in leaving]
            for worker in leaving:
                topics = rig.topics_of(worker.id)
                moment = rig.fault("drain", topics)
                response = api.post(f"workers/{worker.id}/drain?wait=9", {"timeout_secs": 30})
                drill.sample("drain_ms", (time.monotonic_ns() - moment) / 1e6)
                drill.confirm_fault(
                    "drain", response.status == 200 and response.json["pipelines_migrated"] == len(topics)
                )
            drill.check_never("uneven placements after scaling down", spread(rig, staying) > 1)
            rig.load.run_for(0.3)
            for worker in leaving:
                assert api.post(f"workers/{worker.id}/undrain").status == 200
            rig.cluster.wait_workers_ready()
            assert api.post("rebalance").status == 200
            rig.wait_settled()
        failures = rig.lines().all("pipeline_state", 0, state="failed")
        rig.settle(duplicates_max=0, duplicates_mean_max=0)
    drill.gate("failed pipelines", len(failures), 0, "", is_exact=True)
    drill.gate_samples("drain_ms", max=5000)
