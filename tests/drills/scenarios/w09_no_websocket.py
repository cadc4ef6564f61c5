"""D-W09: Block WebSocket upgrades with a proxy.

Workers must fall back to REST, crashes must still be detected, and workers must return to WebSocket afterwards."""
import signal
import time

from tests.drills.filter_rig import FilterRig
from tests.drills.proxy import behind_proxies
from tests.drills.rig import HANG_S
from tests.harness.process import wait_until

ABOUT = {
    "id": "D-W09",
    "title": "WebSocket unavailable",
    "n": 20,
    "quick": 1,
    "relaxed_timeouts": True,
    "local_only": "needs local proxies in front of the coordinators",
}
FLAGS = ["--heartbeat-interval", "1", "--heartbeat-timeout", "3"]
USABLE_MS, FOUND_MS, RETURNED_MS = 2000, 4000, 5000


def transports(rig):
    return {w["id"]: w["transport"] for w in rig.cluster.api().get("workers").json["workers"] if w["status"] == "ready"}


def wait_transport(rig, worker_ids, transport, timeout=HANG_S):
    wait_until(
        lambda: all(transports(rig).get(i) == transport for i in worker_ids),
        timeout,
        f"{worker_ids} to connect over {transport}",
        every=0.005,
    )


def start_over_rest(drill, rig, victim):
    """Start a worker while upgrades are blocked, and measure the time until it is ready over REST."""
    begin = time.monotonic_ns()
    victim.start()
    wait_transport(rig, [victim.id], "rest")
    drill.sample("usable_ms", (time.monotonic_ns() - begin) / 1e6)
    wait_until(
        lambda: 'perun_worker_connected{transport="rest"} 1' in victim.api.get("/metrics").body.decode(),
        HANG_S,
        "the worker's metrics to show the REST transport",
    )


def crash_over_rest(drill, rig, victim, topics):
    moment = rig.fault("SIGKILL over REST", topics)
    victim.process.kill()
    drill.confirm_fault("SIGKILL over REST", victim.process.child.returncode == -signal.SIGKILL)
    lost = rig.wait_log("worker_lost", moment, worker=victim.id)
    drill.sample("crash_found_ms", (lost.ns - moment) / 1e6)
    drill.check_never(
        "losses with a cause other than heartbeat_timeout", lost.fields.get("cause") != "heartbeat_timeout"
    )
    rig.wait_running_elsewhere(moment, victim, topics)


def run(drill):
    rig = FilterRig(drill, coordinator_flags=FLAGS)
    proxies = behind_proxies(rig.cluster)
    with rig:
        ids = [w.id for w in rig.cluster.workers]
        for _ in rig.repeat():
            for proxy in proxies:
                proxy.block_upgrades()
            started = rig.fault("upgrade blocked", list(range(rig.load.topics)))
            wait_transport(rig, ids, "rest")
            drill.sample("all_by_rest_ms", (time.monotonic_ns() - started) / 1e6)
            rig.load.wait_after(range(rig.load.topics), time.monotonic_ns())
            # Some workers are declared lost before they reconnect over REST, which triggers failovers.
            rig.wait_settled()
            rig.wait_drained()
            victim = rig.loaded_worker()
            crash_over_rest(drill, rig, victim, rig.topics_of(victim.id))
            start_over_rest(drill, rig, victim)
            drill.confirm_fault("upgrade blocked", sum(p.refused for p in proxies) > 0)
            for proxy in proxies:
                proxy.allow_upgrades()
            healed = time.monotonic_ns()
            wait_transport(rig, ids, "ws")
            drill.sample("returned_ms", (time.monotonic_ns() - healed) / 1e6)
            rig.wait_healthy()
        rig.settle()
    for proxy in proxies:
        proxy.stop()
    drill.gate_samples("usable_ms", max=USABLE_MS)
    drill.gate_samples("crash_found_ms", max=FOUND_MS)
    drill.gate_samples("returned_ms", max=RETURNED_MS)
    drill.gate_samples("all_by_rest_ms")
