"""D-B02: the broker is killed: it may lose what it has not saved, and every gap in the stream must be reported.

The shipped broker saves once a second; the first crash comes when the sessions of the pipelines have been saved. A session younger
than that is lost with the broker, and so is what arrives before its pipeline has subscribed again. How much that is depends on the machine, so
a quick run only shows it; that each lost event is reported is exact. Outputs go on to the sink at once, however many it has not acknowledged:
what waits for it in the broker is lost with the broker, and no pipeline can know."""
import time

from tests.drills.rig import Rig
from tests.drills.sockets import connections, sockets
from tests.harness.process import wait_until

ABOUT = {"id": "D-B02", "title": "Broker crash", "n": 50, "quick": 3, "is_patient": True}
RATE = 1000
LOST_PER_CRASH_MAX = 5
SAVED_S = 3.0
BETWEEN_S = (2.0, 4.0)


def crash(broker, load):
    """SIGKILL, with all that the broker has written to the load delivered. A socket that is closed with bytes unread is reset, and what it had not sent
    is thrown away (RFC 2525, section 2.17): outputs that the broker has acknowledged."""
    def unsent_bytes():
        return sum(one.unsent_bytes for one in sockets(f"sport = :{broker.port}") if one.peer_port in ports)
    ports = {local for local, _ in connections(load.pid)}
    broker.process.freeze()
    wait_until(lambda: unsent_bytes() == 0, what="the load to have all that the broker wrote")
    broker.process.kill()


def run(drill):
    settings = "max_inflight_messages 0\nautosave_interval 1\n"
    with Rig(drill, rate=RATE, is_numbered=True, broker_extra=settings) as rig:
        everything = list(range(rig.load.topics))
        rig.load.wait_some(SAVED_S)
        for _ in drill.repeat():
            rig.pause(*BETWEEN_S)
            rig.fault("broker SIGKILL", everything)
            crash(rig.cluster.broker, rig.load)
            drill.prove("broker SIGKILL", not rig.cluster.broker.process.is_alive())
            rig.cluster.broker.start()
            listening = time.monotonic_ns()
            delivered = rig.load.wait_after(everything, listening)
            drill.sample("flow_after_listening_ms", (max(delivered.values()) - listening) / 1e6)
            rig.wait_whole()
        result = rig.settle(doubled_max=float("inf"), doubled_mean_max=float("inf"), lost_max=float("inf"), is_ordered=False)
        reported = rig.metric("perun_pipeline_input_gap_total")
        rig.check_after()
    drill.gate("lost in the worst crash", max(rig.lost_per_fault(result).values(), default=0), LOST_PER_CRASH_MAX, "events", n=drill.n)
    drill.figure("lost by the broker", len(result["lost"]), "events")
    drill.gate("lost and not reported as a gap, or the other way round", abs(len(result["lost"]) - reported), 0, "events", n=drill.n, is_exact=True)
    drill.gate_samples("flow_after_listening_ms")
