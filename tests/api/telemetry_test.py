"""Tests that worker counters reach all coordinators without delaying the liveness gossip between coordinators."""
from conftest import spec, wait_status
from tests.harness.process import wait_until

ERROR = "e" * 4000
WORKERS = 20


def health(count):
    return [
        {
            "connector_name": f"c{n}",
            "connector_type": "mqtt",
            "connected": False,
            "last_error": ERROR,
            "messages_received": 1,
            "seconds_since_last_message": 1,
        }
        for n in range(count)
    ]


def send_counters(worker, events, connectors=()):
    rows = [
        {
            "pipeline_name": a["name"],
            "group": a["group"],
            "events_in": events,
            "events_out": events,
            "connector_health": list(connectors),
        }
        for a in worker.assigned.copy().values()
    ]
    worker.send(
        {"type": "Heartbeat", "events_processed": events, "pipelines_running": len(rows), "pipeline_metrics": rows}
    )


def gossip_count(coordinator):
    lines = coordinator.api.get("/metrics").body.decode().splitlines()
    return sum(
        float(line.split()[-1])
        for line in lines
        if line.startswith("perun_http_requests_total") and 'route="/internal/v1/gossip"' in line
    )


def test_large_telemetry_does_not_trigger_failure_detection(trio, add_worker):
    leader = trio.wait_leader()
    holder, other = [c for c in trio.coordinators if c is not leader]
    workers = [add_worker(holder, f"w-{n}", max_pipelines=1) for n in range(WORKERS)]
    assert (
        leader.api.post("pipeline-groups", spec("grp", [f"p{n}" for n in range(WORKERS)])).json["status"] == "running"
    )
    wait_until(
        lambda: holder.api.get("pipeline-groups/grp").json["status"] == "running",
        10,
        "the workers' coordinator to see the group running, so that it accepts its counters",
    )
    for worker in workers:
        send_counters(worker, 7, health(240))  # Each heartbeat is nearly 1 MB.
    count_before = gossip_count(leader)
    wait_until(
        lambda: gossip_count(leader) >= count_before + 8, 60, "gossip to continue beyond the failure detection timeouts"
    )
    assert leader.api.get("events?kind=worker_unhealthy").json["events"] == []
    wait_until(
        lambda: sorted(len(p["connector_health"]) for p in other.api.get("metrics").json["pipelines"])
        == [240] * WORKERS,
        60,
        "all metrics to reach the other coordinator",
    )


def test_pipeline_is_counted_once_after_failover(trio, add_worker):
    def rows(coordinator):
        return [
            (p["pipeline_name"], p["worker_id"], p["events_in"])
            for p in coordinator.api.get("metrics").json["pipelines"]
        ]

    first = add_worker(trio.coordinators[0], "w-1")
    assert trio.api().post("pipeline-groups", spec("grp")).json["status"] == "running"
    second = add_worker(trio.coordinators[1], "w-2")
    send_counters(first, 5)
    for coordinator in trio.coordinators:
        wait_until(lambda c=coordinator: rows(c) == [("px", "w-1", 5)], 10, "the first worker's count")
    first.abort()
    second.wait("Assign")
    # The coordinator drops the counters from w-2 until it has applied the failover.
    wait_status(trio.coordinators[1].api, "w-1", "unhealthy")
    send_counters(second, 3)
    for coordinator in trio.coordinators:
        wait_until(lambda c=coordinator: rows(c) == [("px", "w-2", 3)], 10, "only the second worker's count")


def test_every_coordinator_reports_worker_memory_and_counter_totals(trio, add_worker):
    worker = add_worker(trio.coordinators[0], "w-1")
    assert trio.api().post("pipeline-groups", spec("grp", ["a", "b"])).json["status"] == "running"
    counts = {
        "events_in": 9,
        "events_out": 8,
        "events_filtered": 7,
        "errors": 6,
        "rejected": 5,
        "missing": 4,
        "unaccounted": 3,
        "repeated": 2,
        "lost": 1,
    }
    worker.send(
        {
            "type": "Heartbeat",
            "events_processed": 18,
            "pipelines_running": 2,
            "memory_used_bytes": 30,
            "memory_limit_bytes": 100,
            "pipeline_metrics": [{"pipeline_name": name, "group": "grp", **counts} for name in "ab"],
        }
    )
    for api in (coordinator.api for coordinator in trio.coordinators):
        wait_until(
            lambda a=api: a.get("summary").json.items() >= {(key, 2 * n) for key, n in counts.items()},
            30,
            "the counter totals",
        )
        wait_until(
            lambda a=api: a.get("workers/w-1").json.items() >= {("memory_used_bytes", 30), ("memory_limit_bytes", 100)},
            30,
            "the worker's memory usage",
        )
