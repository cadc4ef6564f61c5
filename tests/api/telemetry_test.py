"""What workers count: told to all coordinators, and never in the way of what keeps them together."""
from conftest import spec, wait_status
from tests.harness.process import wait_until

ERROR = "e" * 4000
WORKERS = 20


def health(count):
    return [{"connector_name": f"c{n}", "connector_type": "mqtt", "connected": False, "last_error": ERROR, "messages_received": 1,
             "seconds_since_last_message": 1} for n in range(count)]


def told(worker, events, connectors=()):
    rows = [{"pipeline_name": a["name"], "group": a["group"], "events_in": events, "events_out": events, "connector_health": list(connectors)}
            for a in worker.assigned.values()]
    worker.send({"type": "Heartbeat", "events_processed": events, "pipelines_running": len(rows), "pipeline_metrics": rows})


def gossip_heard(coordinator):
    lines = coordinator.api.get("/metrics").body.decode().splitlines()
    return sum(float(line.split()[-1]) for line in lines if line.startswith("perun_http_requests_total") and 'route="/internal/v1/gossip"' in line)


def test_a_mass_of_metrics_makes_no_coordinator_look_dead(trio, joined):
    leader = trio.wait_leader()
    holder, other = [c for c in trio.coordinators if c is not leader]
    workers = [joined(holder, f"w-{n}", max_pipelines=1) for n in range(WORKERS)]
    assert leader.api.post("pipeline-groups", spec("grp", [f"p{n}" for n in range(WORKERS)])).json["status"] == "running"
    wait_until(lambda: holder.api.get("pipeline-groups/grp").json["status"] == "running", 10, "the holder to know it: it drops counts of what does not run")
    for worker in workers:
        told(worker, 7, health(240))                                                          # nearly 1 MB each
    heard = gossip_heard(leader)
    wait_until(lambda: gossip_heard(leader) >= heard + 8, 60, "signs of life for longer than any silence or grace")
    assert leader.api.get("events?kind=worker_unhealthy").json["events"] == []
    wait_until(lambda: sorted(len(p["connector_health"]) for p in other.api.get("metrics").json["pipelines"]) == [240] * WORKERS, 60, "all metrics elsewhere")


def test_a_pipeline_counts_once_after_its_worker_was_lost(trio, joined):
    def rows(coordinator):
        return [(p["pipeline_name"], p["worker_id"], p["events_in"]) for p in coordinator.api.get("metrics").json["pipelines"]]
    first = joined(trio.coordinators[0], "w-1")
    assert trio.api().post("pipeline-groups", spec("grp")).json["status"] == "running"
    second = joined(trio.coordinators[1], "w-2")
    told(first, 5)
    for coordinator in trio.coordinators:
        wait_until(lambda c=coordinator: rows(c) == [("px", "w-1", 5)], 10, "the first worker's count")
    first.abort()
    second.wait("Assign")
    wait_status(trio.coordinators[1].api, "w-1", "unhealthy")          # until it knows of the move, it drops what w-2 counts
    told(second, 3)
    for coordinator in trio.coordinators:
        wait_until(lambda c=coordinator: rows(c) == [("px", "w-2", 3)], 10, "the second worker's count alone")


def test_every_coordinator_knows_the_memory_of_a_worker_and_the_sums_of_all_counters(trio, joined):
    worker = joined(trio.coordinators[0], "w-1")
    assert trio.api().post("pipeline-groups", spec("grp", ["a", "b"])).json["status"] == "running"
    counts = {"events_in": 9, "events_out": 8, "events_filtered": 7, "errors": 6, "rejected": 5, "missing": 4, "unaccounted": 3, "repeated": 2, "lost": 1}
    worker.send({"type": "Heartbeat", "events_processed": 18, "pipelines_running": 2, "memory_used_bytes": 30, "memory_limit_bytes": 100,
                 "pipeline_metrics": [{"pipeline_name": name, "group": "grp", **counts} for name in "ab"]})
    for api in (coordinator.api for coordinator in trio.coordinators):
        wait_until(lambda a=api: a.get("summary").json.items() >= {(key, 2 * n) for key, n in counts.items()}, 30, "the sums")
        wait_until(lambda a=api: a.get("workers/w-1").json.items() >= {("memory_used_bytes", 30), ("memory_limit_bytes", 100)}, 30, "the memory")
