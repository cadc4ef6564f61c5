"""D-B07: Repeatedly connect another client with a pipeline's client id.

The worker must limit its reconnect rate, count the session takeovers, and resume output afterwards."""
import threading
import time

from tests.drills.drill import LIMIT
from tests.drills.filter_rig import FilterRig
from tests.harness import load as harness_load

ABOUT = {"id": "D-B07", "title": "Another client takes over the MQTT session", "n": 1, "quick": 0}
STEALING_S = 10.0
PERIOD_S = 0.25
RECONNECTS_PER_S_MAX = 1.0


def run(drill):
    clock = threading.Event()
    with FilterRig(drill) as rig:
        group = rig.cluster.api().get("pipeline-groups/drill").json
        client_id = f"perun-{group['placements'][0]['pipeline_id']}"
        broker = rig.cluster.broker.process
        since = len(broker.lines)
        stolen = rig.fault("session takeover", [0])
        for _ in range(int(STEALING_S / PERIOD_S)):
            intruder = harness_load.new_client(client_id, clean=False)
            intruder.connect(rig.cluster.broker.host, rig.cluster.broker.port)
            intruder.loop_start()
            clock.wait(PERIOD_S)
            intruder.loop_stop()
            intruder.disconnect()
        takeovers = [line for line in broker.lines[since:] if client_id in line and "already connected" in line]
        drill.confirm_fault("session takeover", len(takeovers) > 0)
        connects = [line for line in broker.lines[since:] if f"as {client_id} " in line and "p5" in line]
        log_line = rig.wait_log("session_taken_over", stolen)
        drill.sample("incident_ms", (log_line.ns - stolen) / 1e6)
        shown = [
            e
            for e in rig.cluster.api().get("events?kind=placement_waiting&limit=1000").json["events"]
            if f"another client uses the client id {client_id}" in e["why"]
        ]
        moment = time.monotonic_ns()
        flowing = rig.load.wait_after([0], moment, 30)
        drill.sample("flow_after_theft_ms", (flowing[0] - moment) / 1e6)
        counted = rig.metric("perun_pipeline_mqtt_session_takeovers_total")
        # Events that the other client acknowledged are lost. Events that it only received are redelivered later.
        rig.settle(
            lost_max=float("inf"), duplicates_max=float("inf"), duplicates_mean_max=float("inf"), is_ordered=False
        )
    drill.gate(
        "reconnects per second", len(connects) / STEALING_S, RECONNECTS_PER_S_MAX, "1/s", is_exact=True, kind=LIMIT
    )
    drill.gate("cluster events that report the takeover", len(shown), 1, "", is_exact=True, is_minimum=True)
    drill.gate_samples("incident_ms", max=2000)
    drill.gate("takeovers counted by the worker", counted, 1, "", is_exact=True, is_minimum=True)
    drill.gate_samples("flow_after_theft_ms", max=5000)
