"""D-W14: Kill workers that run filters at QoS 2. Every output must be delivered exactly once.

The broker allows 20 messages in flight, which is mosquitto's default."""
from tests.drills.filter_rig import FilterRig

ABOUT = {"id": "D-W14", "title": "Exactly once across worker crashes", "n": 300, "quick": 10, "relaxed_timeouts": True}


def run(drill):
    with FilterRig(drill, workers=2, broker_extra="max_inflight_messages 20", connector={"qos": "2"}) as rig:
        for _ in rig.repeat():
            victim = rig.loaded_worker()
            rig.kill(victim)
            victim.start()
            rig.wait_healthy()
        rig.settle(duplicates_max=0, duplicates_mean_max=0)
