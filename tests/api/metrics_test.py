"""Checks the name, type, labels and buckets of the Prometheus metrics on real coordinators and workers."""
import re

import pytest

from tests.harness.cluster import Cluster
from tests.harness.load import Source
from tests.harness.process import wait_until

A = [0.0001, 0.0005, 0.001, 0.005, 0.01, 0.05, 0.1, 0.5, 1]
B = [0.05, 0.1, 0.25, 0.5, 1, 2, 5, 10, 30, 60]
BOTH = """perun_build_info{version,commit,role} perun_http_requests_total{method,route,status} perun_http_request_duration_seconds{method,route}A
perun_http_connections process_resident_memory_bytes process_cpu_seconds_total process_open_fds process_max_fds process_start_time_seconds"""
COORDINATOR = (
    BOTH
    + """ perun_cluster_workers{status} perun_cluster_pipeline_groups{status} perun_cluster_placements{status} perun_cluster_connectors
perun_cluster_members{status} perun_cluster_ws_connections perun_cluster_workers_lost_total{cause} perun_cluster_sessions_lost_total perun_cluster_states_lost_total perun_cluster_failover_duration_seconds{}B
perun_cluster_health_sweep_duration_seconds{}A perun_cluster_migrations_total{reason,result} perun_cluster_migration_duration_seconds{reason,result}B
perun_cluster_deploy_duration_seconds{result}B perun_cluster_raft_role perun_cluster_raft_term perun_cluster_raft_commit_index
perun_cluster_raft_applied_index perun_cluster_raft_last_log_index perun_cluster_raft_snapshot_index perun_cluster_raft_is_damaged perun_cluster_raft_has_leader
perun_cluster_raft_leader_changes_total perun_cluster_raft_peer_lag_entries{peer} perun_cluster_raft_fsync_duration_seconds{}A
perun_cluster_raft_commit_duration_seconds{}A perun_cluster_raft_apply_duration_seconds{}A perun_cluster_proposals_total{result}
perun_cluster_forwarded_requests_total{result} perun_cluster_workers_flapping perun_cluster_standbys_missing perun_cluster_worker_sessions perun_cluster_reports_total{outcome} perun_cluster_reports_pending
perun_cluster_storage_bytes{kind} perun_cluster_problem{kind,worker}
perun_cluster_condition{type,severity,group,pipeline} perun_cluster_pipelines{health}"""
)
WORKER = (
    BOTH
    + """ perun_worker_connected{transport} perun_worker_coordinator_switches_total perun_worker_desired_index perun_worker_assignments{state}
perun_worker_fenced_total perun_worker_stale_commands_total perun_worker_early_commands_total perun_worker_reports_total{state} perun_worker_heartbeats_total{transport,result} perun_pipeline_up{group,pipeline}
perun_pipeline_epoch{group,pipeline} perun_pipeline_events_in_total{group,pipeline} perun_pipeline_events_out_total{group,pipeline}
perun_pipeline_events_filtered_total{group,pipeline} perun_pipeline_events_late_total{group,pipeline} perun_pipeline_events_in_flight{group,pipeline}
perun_pipeline_outputs_refused_total{group,pipeline} perun_pipeline_lost_total{group,pipeline}
perun_pipeline_events_unaccounted{group,pipeline} perun_pipeline_input_gap_total{group,pipeline}
perun_pipeline_invalid_times_total{group,pipeline} perun_pipeline_clock_steps_total{group,pipeline}
perun_pipeline_sources_not_listening{group,pipeline} perun_pipeline_listening_pauses_total{group,pipeline}
perun_pipeline_watermark_forced_total{group,pipeline} perun_pipeline_timer_periods_skipped_total{group,pipeline}
perun_pipeline_events_reduced_total{group,pipeline}
perun_pipeline_input_restarts_total{group,pipeline} perun_pipeline_input_unnumbered_total{group,pipeline} perun_pipeline_errors_total{group,pipeline,reason}
perun_pipeline_dead_lettered_total{group,pipeline,reason} perun_pipeline_processing_duration_seconds{group,pipeline}A
perun_pipeline_last_event_timestamp_seconds{group,pipeline} perun_worker_operators perun_worker_tap_series_omitted
perun_pipeline_backpressure_ratio{group,pipeline} perun_pipeline_output_age_seconds{group,pipeline}
perun_pipeline_lag_records{group,pipeline}
perun_pipeline_mqtt_connected{group,pipeline,connector}
perun_pipeline_mqtt_inflight_messages{group,pipeline,connector} perun_pipeline_mqtt_reconnects_total{group,pipeline,connector}
perun_pipeline_mqtt_session_takeovers_total{group,pipeline,connector} perun_pipeline_mqtt_sessions_lost_total{group,pipeline,connector}"""
)
# Allowed label values. Some series appear only after their first event, so a scrape may contain a subset.
VALUES = {
    ("perun_cluster_workers", "status"): {"registering", "ready", "draining", "unhealthy", "dead"},
    ("perun_cluster_workers_lost_total", "cause"): {
        "closed",
        "pong_timeout",
        "heartbeat_timeout",
        "coordinator_gone",
        "out_of_memory",
        "low_memory",
    },
    ("perun_cluster_proposals_total", "result"): {"applied", "refused", "unknown"},
    ("perun_cluster_forwarded_requests_total", "result"): {"ok", "no_leader", "unreachable", "timeout"},
    ("perun_cluster_storage_bytes", "kind"): {"log", "snapshot", "free"},
    ("perun_cluster_problem", "kind"): {
        "worker_unhealthy",
        "worker_flapping",
    },
    ("perun_worker_connected", "transport"): {"ws", "rest"},
    ("perun_pipeline_errors_total", "reason"): {"eval", "publish", "state"},
}


def expected(table):
    """Parse a metric table into a dict of name -> (labels, histogram buckets or None)."""
    found = {}
    for word in table.split():
        name, labels, buckets = re.match(r"([a-z_]+)(?:\{([a-z,]*)\})?([AB]?)$", word).groups()
        found[name] = (frozenset((labels or "").split(",")) - {""}, {"A": A, "B": B, "": None}[buckets])
    return found


class Scrape:
    def __init__(self, response):
        assert response.status == 200 and response.headers["content-type"].startswith("text/plain; version=0.0.4")
        self.types, self.series = {}, {}
        for line in response.body.decode().splitlines():
            if line.startswith("# TYPE "):
                _, _, name, kind = line.split(" ")
                assert name not in self.types, f"{name} is declared twice"
                self.types[name] = kind
            elif not line.startswith("#"):
                name, labels, value = re.match(r"([a-z_]+)(?:\{(.*)\})? (\S+)$", line).groups()
                pairs = dict(re.findall(r'([a-z_]+)="((?:[^"\\]|\\.)*)"', labels or ""))
                assert (name, tuple(sorted(pairs.items()))) not in self.series, f"{line} appears twice"
                self.series[name, tuple(sorted(pairs.items()))] = float(value)

    def of(self, name):
        return [dict(labels) for found, labels in self.series if found == name]


def check(scrapes, table):
    for name, (labels, buckets) in expected(table).items():
        kind = "histogram" if buckets else "counter" if name.endswith("_total") else "gauge"
        kinds = {s.types[name] for s in scrapes if name in s.types}
        assert kinds == {kind}, f"{name}: type is {kinds or 'missing'}, expected {kind}"
        samples = [one for s in scrapes for one in s.of(name + "_bucket" if buckets else name)]
        assert samples, f"{name} has no series"
        assert {frozenset(s) - {"le"} for s in samples} == {labels}, name
        if buckets:
            assert sorted({float(s["le"]) for s in samples}) == buckets + [float("inf")], name
    for (name, label), values in VALUES.items():
        if name in expected(table):
            seen = {s[label] for scrape in scrapes for s in scrape.of(name)}
            assert seen and seen <= values, f"{name}: {seen}"


@pytest.fixture(scope="module")
def busy():
    """A cluster with data in all metrics. It has seen a forwarded write, a deployment, a migration, a worker crash,
    valid events and a dead letter."""
    with Cluster(coordinators=3, workers=2, coordinator_flags=["--heartbeat-interval", "1"]) as cluster:
        follower = next(c for c in cluster.coordinators if c is not cluster.wait_leader())
        cluster.add_mqtt_connector(api=follower.api)
        source = 'stream Hot = SensorReading.from(mq, topic: "in/0").where(temperature > 50.0).to(mq, topic: "out/0")\n'
        group = {"name": "grp", "pipelines": [{"name": "px", "source": source}]}
        assert cluster.api().post("pipeline-groups", group).json["status"] == "running"
        target = next(w.id for w in cluster.workers if w.id != cluster.placements()["grp/px"][0])
        move = cluster.api().post("pipelines/grp/px/migrate", {"target_worker_id": target}).json["migration_id"]
        wait_until(
            lambda: cluster.api().get(f"migrations/{move}").json["status"] == "completed",
            10,
            "the migration to complete",
        )
        cluster.worker(target).kill()
        # Each coordinator updates its series only when it applies the log entry.
        for coordinator in cluster.coordinators:
            wait_until(
                lambda c=coordinator: c.api.get(f"workers/{target}").json["status"] == "unhealthy",
                10,
                f"{coordinator.name} to report the worker as unhealthy",
            )
        cluster.survivor = next(w for w in cluster.workers if w.id != target)
        events = Source(cluster.broker.port, ["in/0"]).publish(10)
        events.wait_acked()
        events.client.publish("in/0", b"no json", qos=1).wait_for_publish(5)
        events.close()

        def processed():  # events_in includes events that are still in flight.
            shown, own = Scrape(cluster.survivor.api.get("/metrics")).series, (("group", "grp"), ("pipeline", "px"))
            return shown["perun_pipeline_events_in_total", own] - shown["perun_pipeline_events_in_flight", own] == 11

        wait_until(processed, 5, "eleven events")
        wait_until(lambda: b"inputs_rejected" in cluster.api().get("/metrics").body, 60, "the dead letter's condition")
        wait_until(
            lambda: Scrape(cluster.survivor.api.get("/metrics")).of("perun_worker_heartbeats_total"), 5, "a heartbeat"
        )
        yield cluster


def test_coordinator_metrics(busy):
    check([Scrape(c.api.get("/metrics")) for c in busy.coordinators], COORDINATOR)


def test_prometheus_route_exposes_the_same_metrics(busy):
    one = busy.coordinators[0].api
    assert set(Scrape(one.get("prometheus")).types) == set(Scrape(one.get("/metrics")).types)


def test_worker_metrics(busy):
    shown = Scrape(busy.survivor.api.get("/metrics"))
    check([shown], WORKER)
    own = (("group", "grp"), ("pipeline", "px"))
    assert shown.series["perun_pipeline_up", own] == 1
    assert 0 < shown.series["process_cpu_seconds_total", ()] % 1  # CPU time must include fractions of a second.
    assert shown.series["perun_pipeline_events_in_total", own] == 11
    assert shown.series["perun_pipeline_events_in_total", own] == (
        shown.series["perun_pipeline_events_out_total", own]
        + shown.series["perun_pipeline_events_filtered_total", own]
        + 1
    )
    assert shown.series["perun_pipeline_dead_lettered_total", own + (("reason", "malformed_json"),)] == 1


def test_counters_are_monotonic_and_label_cardinality_is_bounded(busy):
    # This coordinator has no worker, so it receives telemetry from a peer. The first telemetry request creates a
    # series, which must exist before the comparison.
    api = busy.coordinators[2].api
    wait_until(
        lambda: any(
            s["route"] == "/internal/v1/telemetry" for s in Scrape(api.get("/metrics")).of("perun_http_requests_total")
        ),
        10,
        "a telemetry request",
    )

    def request_and_scrape(n):
        api.get(f"workers/none-{n}")
        api.get(f"/nowhere/{n}")
        return Scrape(api.get("/metrics"))

    request_and_scrape(0)
    before = request_and_scrape(1)
    for n in range(2, 50):
        after = request_and_scrape(n)
    assert set(after.series) == set(before.series)
    for key, value in before.series.items():
        if key[0].endswith(("_total", "_count", "_bucket")):
            assert after.series[key] >= value, key


def test_every_voter_records_the_fsync_duration_of_each_write(trio):
    name, written = "perun_cluster_raft_fsync_duration_seconds", 20

    def seen():
        return [Scrape(c.api.get("/metrics")).series[name + "_count", ()] for c in trio.coordinators]

    trio.wait_leader()
    # Wait after each write, because a lagging follower would batch several entries into one fsync.
    for n in range(written):
        before = seen()
        assert (
            trio.coordinators[0].api.post("connectors", {"name": f"timed_{n}", "connector_type": "console"}).status
            == 201
        )
        wait_until(
            lambda: all(after > start for after, start in zip(seen(), before)), 10, "another fsync on each coordinator"
        )
    shown = Scrape(trio.coordinators[0].api.get("/metrics")).series
    assert 0 < shown[name + "_sum", ()] < 3600
