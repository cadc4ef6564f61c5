"""Tests the metrics that rules define with `.tap`."""
import collections
import json
import re
import urllib.request

from tests.harness.cluster import Cluster
from tests.harness.load import Source
from tests.harness.process import wait_until
from tests.harness.stateful import deploy, placement_of, wait_in_sync, wait_moved
from tests.process.state.state_budget_test import BALLAST, overload, simulate

OWNER = 'group="g",pipeline="p"'


def samples(text):
    return {series: float(value) for series, value in re.findall(r"^(\w+(?:\{.*\})?) ([-+.\de]+)$", text, re.M)}


def scrape(worker):
    with urllib.request.urlopen(worker.url + "/metrics", timeout=60) as response:
        return samples(response.read().decode())


def test_values_and_labels(tmp_path):
    program = """
const NAME = "seen"
stream A = R.tap(counter: NAME, labels: [at.site]).tap(counter: "kwh_total", value: v).tap(gauge: "level", value: v)
    .tap(gauge: "gap_seconds", value: event_time() - prev(event_time()), labels: {before: prev(at.site)})
stream B = R.where(ts == 1).tap(counter: "seen_total", labels: {site: lower("NORTH")})
    .where(ts == 0).tap(counter: "never")
"""
    events = [
        {"ts": 1, "at": {"site": "north"}, "v": 2.5},
        {"ts": 501, "at": {"site": 7}, "v": True},
        {"ts": 2501, "v": -4},
        {"ts": 2751, "at": {"site": '"\\\n\0é'}, "v": "9,5"},
    ]
    outputs, report = simulate(tmp_path, program, events)
    assert outputs == [{"type": "R", **event} for event in events]
    assert samples(report) == {
        'seen_total{site="north"}': 2,
        'seen_total{site="7"}': 1,
        'seen_total{site=""}': 1,
        'seen_total{site="\\"\\\\\\n\ufffdé"}': 1,
        "kwh_total": 3.5,
        "level": -4,
        'gap_seconds{before="north"}': 0.5,
        'gap_seconds{before="7"}': 0.25,
        "never_total": 0,
    }
    assert "# TYPE level gauge\n" in report and "# TYPE kwh_total counter\n" in report
    assert re.findall(r"mistyped values: stream=A operator=tap line=3 values=(\d)", report) == ["2", "1"]


def test_existing_series_and_the_sum_stay_exact_at_the_limits(tmp_path):
    devices = ["x" * 129, "x" * 128, *range(10_000)]
    events = [{"ts": ts, "dev": dev} for ts in (1, 2) for dev in devices]
    program = 'stream S = R.tap(counter: "n", labels: [dev]).tap(gauge: "g", value: ts, labels: [dev])'
    outputs, report = simulate(tmp_path, program, events)
    expected = {f"{name}{{dev={json.dumps(str(dev))}}}": 2 for name in ("n_total", "g") for dev in devices[1:1001]}
    assert len(outputs) == len(events) and samples(report) == {**expected, 'n_total{overflow="true"}': 18_004}
    assert "metric=n_total overflow=18004" in report and "metric=g overflow=18004" in report


def test_incomplete_results_have_their_own_series(tmp_path):
    program = 'stream In = R\nstream S = In.partition_by(dev).window(10s).aggregate(n: count()).tap(counter: "n")'
    outputs, report = simulate(tmp_path, program + BALLAST, overload(), "--state-budget", "64KiB")
    counts = collections.Counter("_incomplete" in output for output in outputs)
    assert samples(report) == {"n_total": counts[False], 'n_total{incomplete="true"}': counts[True]}


def test_only_the_worker_that_runs_the_pipeline_exports_its_metrics():
    program = """stream S = SensorReading.from(mq, topic: "in/0")
    .tap(counter: "readings", labels: {hot: temperature > 50}).tap(counter: "wide", labels: [seq])
    .aggregate(n: count()).tap(gauge: "so_far", value: n)"""
    hot, so_far = f'readings_total{{{OWNER},hot="true"}}', f"so_far{{{OWNER}}}"

    def publish(count, worker, total):
        source = Source(cluster.broker.port, ["in/0"])
        for _ in range(count):
            source.publish_one()
        source.close()
        wait_until(lambda: scrape(worker).get(so_far) == total, 60, "the last event")
        return scrape(worker)

    with Cluster(coordinators=1, workers=2) as cluster:
        deploy(cluster, program)
        standby, primary = cluster.worker(wait_in_sync(cluster)), cluster.worker(placement_of(cluster)[0])
        found = publish(1100, primary, 1100)
        assert found[hot] == 550 and found[f'perun_tap_overflow_total{{{OWNER},metric="wide_total"}}'] == 100
        primary.process.wait_line("tap_overflow")
        assert hot not in scrape(standby)

        wait_in_sync(cluster)
        primary.kill()
        wait_moved(cluster, primary.id)
        assert 5 <= publish(10, standby, 1110)[hot] < 555

        assert cluster.api().delete("pipeline-groups/g").status in (200, 202, 204)
        wait_until(lambda: not any(OWNER in series for series in scrape(standby)), 60, "the series to disappear")
