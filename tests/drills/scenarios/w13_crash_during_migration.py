"""D-W13: Kill the source, the target or both during a migration. Each epoch must run on only one worker.

A migration takes only a few milliseconds, so the kill comes at a random time 0 to 12 ms after the request."""
import threading
import time

from tests.drills.filter_rig import FilterRig
from tests.drills.rig import HANG_S

ABOUT = {"id": "D-W13", "title": "Crash during migration", "n": 160, "quick": 6, "relaxed_timeouts": True}
MOMENT_S_MAX = 0.012
FINISHED_MS_MAX = 2000


def choose(rig):
    placements = rig.cluster.placements()
    topic = rig.random.randrange(rig.load.topics)
    source = rig.cluster.worker(placements[rig.names[topic]][0])
    target = rig.random.choice([w for w in rig.cluster.workers if w is not source])
    return topic, source, target


def migrate(rig, topic, target):
    rig.cluster.api().post(f"pipelines/drill/p{topic}/migrate", {"target_worker_id": target.id})


def run(drill):
    clock = threading.Event()
    with FilterRig(drill) as rig:
        for number in rig.repeat():
            topic, source, target = choose(rig)
            victims = [[target], [source], [source, target]][number % 3]
            moves = threading.Thread(target=migrate, args=(rig, topic, target), daemon=True)
            moves.start()
            clock.wait(rig.random.uniform(0, MOMENT_S_MAX))
            for victim in victims:
                moment, _ = rig.kill(victim)
            rig.cluster.wait_running(timeout=HANG_S)
            rig.load.wait_after([topic], time.monotonic_ns())
            drill.sample("finished_ms", (time.monotonic_ns() - moment) / 1e6)
            moves.join()
            for victim in victims:
                victim.start()
            rig.wait_healthy()
            rig.cluster.wait_migrations(HANG_S)
        owners = {}
        for line in rig.lines().all("pipeline_state", 0, state="running"):
            owners.setdefault((line.fields["pipeline"], line.fields["epoch"]), set()).add(line.process)
        rig.settle()
    drill.gate(
        "epochs with more than one owner", sum(len(o) > 1 for o in owners.values()), 0, "", n=len(owners), is_exact=True
    )
    drill.gate_samples("finished_ms", max=FINISHED_MS_MAX)
