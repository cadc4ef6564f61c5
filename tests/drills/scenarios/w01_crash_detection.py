"""D-W01: Kill a random worker. The loss must be committed immediately and exactly once."""
from tests.drills.filter_rig import FilterRig
from tests.drills.rig import HANG_S
from tests.harness.process import wait_until

ABOUT = {"id": "D-W01", "title": "Crash detection", "n": 300, "quick": 8, "relaxed_timeouts": True}


def sockets(cluster):
    return sum(c.api.get("/health").json["ws_connections"] for c in cluster.coordinators)


def run(drill):
    with FilterRig(drill) as rig:
        events_off, gauge_off = 0, 0
        for _ in rig.repeat():
            victim = rig.random.choice(rig.cluster.workers)
            before = sockets(rig.cluster)
            moment, _ = rig.kill(victim)
            lost = rig.wait_log("worker_lost", moment, worker=victim.id)
            wait_until(lambda: sockets(rig.cluster) == before - 1, HANG_S, "ws_connections to decrease by one")
            gauge_off += sockets(rig.cluster) != before - 1
            drill.sample("detection_ms", max(0.0, (lost.ns - moment) / 1e6))
            victim.start()
            rig.wait_healthy()
            # Count distinct log indexes, because a new leader may log the same entry again.
            events_off += len({line.fields["index"] for line in rig.lines().all("worker_lost", moment)}) - 1
        rig.settle()
    drill.gate_samples("detection_ms", p99=20)
    drill.gate("extra worker_lost events", events_off, 0, "", n=drill.n, is_exact=True)
    drill.gate("kills with a wrong ws_connections count", gauge_off, 0, "", n=drill.n, is_exact=True)
