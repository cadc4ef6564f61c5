"""Tests that migrations under load neither lose nor duplicate events. PERUN_MOVES sets the number of migrations
(default 3)."""
import os
import time

from tests.harness.cluster import Cluster
from tests.harness.filters import deploy_filters
from tests.harness.load import Sink, Source, compare
from tests.harness.process import wait_until

MOVES = int(os.environ.get("PERUN_MOVES", "3"))
RATE = 1000


def placement_of(cluster, name="filters/p0"):
    return cluster.placements()[name]


def wait_moved(cluster, old):
    def is_elsewhere():
        worker, status = placement_of(cluster)
        return status == "Running" and worker != old

    wait_until(is_elsewhere, 10, f"the pipeline to leave {old}")


def drain(cluster):
    old = placement_of(cluster)[0]
    response = cluster.api().post(f"workers/{old}/drain", {})
    assert response.status in (200, 202), response
    wait_moved(cluster, old)
    return lambda: cluster.api().post(f"workers/{old}/undrain", {})


def migrate(cluster):
    old = placement_of(cluster)[0]
    target = next(w.id for w in cluster.workers if w.id != old)
    response = cluster.api().post("pipelines/filters/p0/migrate", {"target_worker_id": target})
    assert response.status in (200, 202), response
    wait_moved(cluster, old)
    return lambda: None


def gap_after(sink, topic, moment, until):
    times = sorted(t for arrived in sink.arrivals_on(topic).values() for t in arrived if moment - 0.1 <= t <= until)
    return max(b - a for a, b in zip(times, times[1:]))


def move_under_load(cluster, move):
    pairs = deploy_filters(cluster, count=1)
    sink = Sink(cluster.broker.port, list(pairs.values()))
    source = Source(cluster.broker.port, list(pairs)).start(RATE)
    sink.wait_distinct(RATE // 4)
    moments = []
    for _ in range(MOVES):
        started = time.monotonic()
        undo = move(cluster)
        # Let events flow between migrations, so that their output gaps do not overlap.
        sink.wait_distinct(sink.distinct() + RATE // 12)
        moments.append((started, time.monotonic()))
        undo()
    source.close()
    sink.wait_distinct(len(source.expected("in/0")))
    sink.wait_quiet()
    sink.close()
    result = compare(source, sink, pairs)
    gaps = sorted(gap_after(sink, "out/0", *moment) for moment in moments)
    print(
        f"\n{move.__name__}: {MOVES} moves, {result['published']} events, lost {len(result['lost'])}, duplicates {len(result['duplicates'])}, "
        f"gap p50 {gaps[len(gaps) // 2] * 1000:.0f} ms, p99 {gaps[min(len(gaps) - 1, len(gaps) * 99 // 100)] * 1000:.0f} ms"
    )
    assert result["lost"] == [] and result["duplicates"] == [] and result["unexpected"] == [], result


def test_drain_loses_and_duplicates_nothing(cluster):
    move_under_load(cluster, drain)


def test_migration_loses_and_duplicates_nothing(cluster):
    move_under_load(cluster, migrate)


def test_pipelines_are_rebalanced_to_a_recovered_worker():
    """Automatic rebalancing starts after one second and must not lose or duplicate events."""
    with Cluster(coordinators=3, workers=2, coordinator_flags=["--rebalance-after", "1"]) as cluster:
        pairs = deploy_filters(cluster, count=4)
        returning = cluster.workers[1]
        returning.kill()
        wait_until(lambda: {worker for worker, _ in cluster.placements().values()} == {"w1"}, 20, "the failover")
        sink = Sink(cluster.broker.port, list(pairs.values()))
        source = Source(cluster.broker.port, list(pairs)).start(RATE)
        returning.start()
        even = sorted([("w1", "Running")] * 2 + [("w2", "Running")] * 2)
        wait_until(lambda: sorted(cluster.placements().values()) == even, 60, "two pipelines to move to w2")
        sink.wait_distinct(sink.distinct() + RATE // 4)
        source.close()
        sink.wait_distinct(sum(len(source.expected(topic)) for topic in pairs))
        sink.wait_quiet()
        sink.close()
        result = compare(source, sink, pairs)
        assert result["lost"] == [] and result["duplicates"] == [] and result["unexpected"] == [], result
        moves = [m["reason"] for m in cluster.api().get("migrations").json["migrations"]]
        assert moves.count("rebalance") == 2, moves
