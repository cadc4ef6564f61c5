"""D-W10: Delay (up to 2 s), duplicate and reorder control messages during migrations and leader changes.

All pipeline state transitions must be legal, every migration must finish, buffers must stay bounded, and out-of-order
messages must be counted."""
import time

from tests.drills.filter_rig import FilterRig
from tests.drills.proxy import Shuffler, behind_proxies

ABOUT = {
    "id": "D-W10",
    "title": "Delayed, duplicated and reordered messages",
    "n": 20,
    "quick": 1,
    "local_only": "needs local proxies in front of the coordinators",
}
# Raise the ping timeout to 6 s, so that a delay of 2 s in each direction does not trigger it.
FLAGS = ["--ping-misses", "60", "--reconnect-grace", "8"]
MOVE_MS_MAX = 10_000
PENDING_MAX = 1000
# Legal state transitions within one epoch of a pipeline, as logged by its worker.
LEGAL = {
    None: {"starting", "prepared", "running", "failed", "stopped"},
    "starting": {"starting", "prepared", "running", "failed", "stopped", "fenced"},
    "prepared": {"prepared", "starting", "running", "failed", "stopped"},
    "running": {"running", "starting", "failed", "stopped", "fenced"},
    "failed": {"starting", "running", "stopped", "failed"},
    "fenced": {"stopped", "fenced", "starting"},
    "stopped": {"stopped"},
}


def coordinator_metric(rig, name, **labels):
    return [c.metric(name, **labels) for c in rig.cluster.alive()]


def check_trace(drill, rig):
    """Check that placement epochs never decrease and that workers log only legal state transitions."""
    epochs, last = {}, {}
    for event in rig.cluster.api().get("events?limit=1000").json["events"]:
        if event["kind"] in ("placement_running", "placement_assigned"):
            name, epoch = event["subject"]["id"], event["detail"]["epoch"]
            drill.check_never("decreasing epochs", epoch < epochs.get(name, 0))
            epochs[name] = max(epoch, epochs.get(name, 0))
    for line in rig.lines().all("pipeline_state", 0):
        key = line.process, line.fields["id"], line.fields["epoch"]
        drill.check_never("illegal pipeline state transitions", line.fields["state"] not in LEGAL[last.get(key)])
        last[key] = line.fields["state"]


def change_cluster(drill, rig, number):
    """Migrate a pipeline, drain a worker or transfer leadership, depending on `number`."""
    api, kind = rig.cluster.api(), number % 3
    if kind == 0:
        name = rig.random.choice(rig.names)
        here = rig.cluster.placements()[name][0]
        target = rig.random.choice([w.id for w in rig.cluster.workers if w.id != here])
        response = api.post(f"pipelines/{name}/migrate", {"target_worker_id": target})
        assert response.status in (200, 202), response
    elif kind == 1:
        victim = rig.loaded_worker()
        assert api.post(f"workers/{victim.id}/drain?wait=0").status in (200, 202)
        assert api.post(f"workers/{victim.id}/undrain").status == 200
    else:
        rig.cluster.wait_leader()
        assert api.post("leader", {"node_id": None}).status == 200
        drill.confirm_fault("leader changed", True)


def run(drill):
    rig = FilterRig(drill, coordinator_flags=FLAGS, worker_flags=["--ping-misses", "60"])
    proxies = behind_proxies(rig.cluster, Shuffler)
    pending = []
    with rig:
        for proxy in proxies:
            proxy.is_on = True
        started = rig.fault("shuffled", list(range(rig.load.topics)))
        for number in drill.repeat():
            for step in range(3):
                change_cluster(drill, rig, step)
                rig.load.run_for(0.3)
                pending += coordinator_metric(rig, "perun_cluster_reports_pending")
            moment = time.monotonic_ns()
            rig.wait_settled()
            drill.sample("settled_ms", (time.monotonic_ns() - moment) / 1e6)
            rig.load.wait_after(range(rig.load.topics), time.monotonic_ns())
        moves = rig.cluster.api().get("migrations?limit=1000").json["migrations"]
        counts = {k: sum(p.counts[k] for p in proxies) for k in proxies[0].counts}
        stale = sum(coordinator_metric(rig, "perun_cluster_reports_total")) + rig.metric(
            "perun_worker_stale_commands_total"
        )
        for proxy in proxies:
            proxy.is_on = False
        for what in ("delayed", "duplicated", "reordered"):
            drill.confirm_fault(what, counts[what] > 0)
            drill.figure(f"messages {what}", counts[what], "")
        check_trace(drill, rig)
        rig.wait_healthy()
        rig.settle(is_ordered=True)
    for proxy in proxies:
        proxy.stop()
    assert started > 0
    for move in moves:
        drill.sample("move_ms", move["elapsed_ms"])
    drill.gate_samples("move_ms", max=MOVE_MS_MAX)
    drill.gate("pending reports on a coordinator", max(pending), PENDING_MAX, "messages", n=len(pending), is_exact=True)
    drill.gate("out-of-order messages counted", stale, 1, "", is_exact=True, is_minimum=True)
    drill.figure("messages queued in a proxy, max", max(p.queued_max for p in proxies), "")
    drill.gate_samples("settled_ms", max=MOVE_MS_MAX)
