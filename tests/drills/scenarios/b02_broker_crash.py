"""D-B02: Kill the broker. It may lose unsaved events, but perun must report every lost event as a gap.

The broker saves once per second, as in the shipped configuration. The first crash waits until the pipeline sessions
have been saved. Otherwise the broker would lose them, along with all events that arrive before the pipelines
resubscribe. The number of lost events depends on the machine, so a quick run does not limit it.

The broker's in-flight limit is disabled so that outputs never queue for the sink. A crash would lose queued outputs,
and no pipeline could detect that."""
import time

from tests.drills.filter_rig import FilterRig
from tests.harness.process import wait_until
from tests.harness.sockets import connections, sockets

ABOUT = {"id": "D-B02", "title": "Broker crash", "n": 50, "quick": 3, "relaxed_timeouts": True}
RATE = 1000
LOST_PER_CRASH_MAX = 5
SAVED_S = 3.0
BETWEEN_S = (2.0, 4.0)


def crash(broker, load):
    """Kill the broker after its socket buffers to the load generator have drained.

    Closing a socket with unread data resets it and discards unsent data (RFC 2525, section 2.17). That would lose
    outputs that the broker has already acknowledged."""

    def unsent_bytes():
        return sum(one.unsent_bytes for one in sockets(f"sport = :{broker.port}") if one.peer_port in ports)

    ports = {local for local, _ in connections(load.pid)}
    broker.process.freeze()
    wait_until(lambda: unsent_bytes() == 0, what="the broker's send buffers to drain")
    broker.process.kill()


def run(drill):
    settings = "max_inflight_messages 0\nautosave_interval 1\n"
    with FilterRig(drill, rate=RATE, is_numbered=True, broker_extra=settings) as rig:
        everything = list(range(rig.load.topics))
        rig.load.run_for(SAVED_S)
        for _ in drill.repeat():
            rig.pause(*BETWEEN_S)
            rig.fault("broker SIGKILL", everything)
            crash(rig.cluster.broker, rig.load)
            drill.confirm_fault("broker SIGKILL", not rig.cluster.broker.process.is_alive())
            rig.cluster.broker.start()
            listening = time.monotonic_ns()
            delivered = rig.load.wait_after(everything, listening)
            drill.sample("flow_after_listening_ms", (max(delivered.values()) - listening) / 1e6)
            rig.wait_healthy()
        result = rig.settle(
            duplicates_max=float("inf"), duplicates_mean_max=float("inf"), lost_max=float("inf"), is_ordered=False
        )
        reported = rig.metric("perun_pipeline_input_gap_total")
    drill.gate(
        "lost in the worst crash",
        max(rig.lost_per_fault(result).values(), default=0),
        LOST_PER_CRASH_MAX,
        "events",
        n=drill.n,
    )
    drill.figure("lost by the broker", len(result["lost"]), "events")
    drill.gate(
        "difference between lost events and reported gaps",
        abs(len(result["lost"]) - reported),
        0,
        "events",
        n=drill.n,
        is_exact=True,
    )
    drill.gate_samples("flow_after_listening_ms")
