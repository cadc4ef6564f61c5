"""D-B06: Deploy pipelines with misconfigured connectors.

The cause must be visible within 2 s, retries must use almost no CPU, and other pipelines must be unaffected."""
import pathlib
import time

from tests.drills.filter_rig import FilterRig
from tests.drills.rig import HANG_S
from tests.harness.cluster import Broker
from tests.harness.process import free_port, wait_until

ABOUT = {
    "id": "D-B06",
    "title": "Bad connector",
    "n": 1,
    "quick": 1,
    "local_only": "needs a second broker that requires a password",
    "relaxed_timeouts": True,
}
VISIBLE_MS_MAX = 2000
CPU_SHARE_MAX = 0.01
SETTLE_S = 3.0  # Time for the last events to drain and for the connectors to be probed from other workers.
IDLE_S = 5.0


def cpu_seconds(pid):
    """Return the CPU time from schedstat. /proc/PID/stat is too coarse, because one tick is a fifth of the limit."""
    return (
        sum(
            int(path.read_text(encoding="ascii").split()[0])
            for path in pathlib.Path(f"/proc/{pid}/task").glob("*/schedstat")
        )
        / 1e9
    )


def idle(seconds):
    started = time.monotonic()
    wait_until(lambda: time.monotonic() - started > seconds, seconds + 1, "time to pass", every=0.1)


def bad_connectors(rig, guarded):
    return {
        "wrong_password": {"host": "127.0.0.1", "port": str(guarded.port), "username": "u", "password": "wrong"},
        "unknown_host": {"host": "no-such-host.invalid", "port": "1883"},
        "closed_port": {"host": "127.0.0.1", "port": str(free_port())},
        "tls_mismatch": {"host": "127.0.0.1", "port": str(rig.cluster.broker.port), "tls": "true"},
    }


def cause_of(rig, name):
    """Return the placement's error, or else the last error of its disconnected connector."""
    placement = rig.cluster.api().get(f"pipeline-groups/{name}").json["placements"][0]
    health = [
        h
        for p in rig.cluster.api().get("metrics").json["pipelines"]
        if p["group"] == name
        for h in p["connector_health"]
    ]
    return placement["error"] or next((h.get("last_error") for h in health if not h["connected"]), None)


def run(drill):
    with FilterRig(drill, workers=2) as rig:
        names = []
        guarded = Broker(rig.cluster.folder, name="guarded")
        guarded.config.write_text(guarded.config.read_text().replace("allow_anonymous true", "allow_anonymous false"))
        guarded.start()
        for number in drill.repeat():
            for kind, params in bad_connectors(rig, guarded).items():
                name = f"{kind}_{number}"
                names.append(name)
                moment = rig.fault(name, [])
                response = rig.cluster.api().post(
                    "connectors", {"name": name, "connector_type": "mqtt", "params": params}
                )
                assert response.status in (200, 201), response
                source = f'stream Hot = E.from({name}, topic: "bad/in").where(x > 1).to({name}, topic: "bad/out")\n'
                rig.cluster.api().post(
                    "pipeline-groups?wait=0", {"name": name, "pipelines": [{"name": "p", "source": source}]}
                )
                try:
                    cause = wait_until(
                        lambda n=name: cause_of(rig, n), HANG_S, f"an error to be reported for {name}", every=0.01
                    )
                    drill.sample("cause_visible_ms", (time.monotonic_ns() - moment) / 1e6)
                    drill.note(f"{name}: {cause}")
                except AssertionError as problem:
                    drill.note(f"{name}: {problem}")
                drill.confirm_fault(name, True)
        rig.load.rate(0)
        idle(SETTLE_S)
        before, started = [cpu_seconds(w.process.pid) for w in rig.cluster.workers], time.monotonic()
        idle(IDLE_S)
        shares = [
            (cpu_seconds(w.process.pid) - b) / (time.monotonic() - started) for w, b in zip(rig.cluster.workers, before)
        ]
        # Delete the failing groups, because their retries would keep changing the cluster views that are compared
        # below.
        for name in names:
            response = rig.cluster.api().discard_group(name)
            assert response.status == 200, response
        guarded.stop()
        rig.settle(duplicates_max=0, duplicates_mean_max=0)
    drill.gate(
        "bad connectors with a visible cause",
        len(drill.samples.get("cause_visible_ms", [])),
        4 * drill.n,
        "",
        is_exact=True,
        is_minimum=True,
    )
    drill.gate_samples("cause_visible_ms", max=VISIBLE_MS_MAX)
    drill.gate("CPU share used by retries", max(shares), CPU_SHARE_MAX, "", n=len(shares))
