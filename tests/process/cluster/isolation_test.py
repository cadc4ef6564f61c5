"""One pipeline cannot take down others by crashing, hanging, computing or receiving a large backlog."""
import json
import pathlib
import re
import signal

import pytest

from tests.harness.cluster import Cluster
from tests.harness.load import new_client
from tests.harness.preload import faulty_sin, slow_snapshot
from tests.harness.process import wait_until
from tests.harness.stateful import Results, wait_in_sync, with_state_dirs

RELAY = 'stream S = E.from(mq, topic: "relay").to(mq, topic: "out/long")'
FIB = "fn fib(n): if n < 2 then n else fib(n - 1) + fib(n - 2)\n"
EXPENSIVE = ".where(fib(20 + seq % 2) > 0)"
PAIRS = ".window(2).aggregate(seq: sum(seq))"
EVENTS = [{"seq": n} for n in range(200)]


def program(operators):
    return FIB + f'stream S = E.from(mq, topic: "in"){operators}.to(mq, topic: "out/long", qos: 2)'


def deploy(cluster, **sources):
    cluster.add_mqtt_connector()
    cluster.deploy("g", sources)
    return Results(cluster.broker.port, qos=2)


def publish(cluster, topic, *messages, qos=1):
    device = new_client("device")
    device.connect(cluster.broker.host, cluster.broker.port)
    device.loop_start()
    for message in messages:
        device.publish(topic, json.dumps(message), qos)
    # Closing a socket with unread data discards its unsent data. This acknowledgement confirms the QoS 0 messages too.
    device.publish("end", "", 1).wait_for_publish()
    device.disconnect()
    device.loop_stop()


def received(results, count):
    wait_until(lambda: len(results.results["out/long"]) >= count, 60, f"{count} results")
    return [event["seq"] for event in results.results["out/long"]]


def wait_status(cluster, status):
    wait_until(lambda: cluster.placements()["g/p"][1] == status, 60, f"p to be {status}")


@pytest.mark.parametrize("fault, cause", [(1, "segmentation fault"), (2, "internal error"), (3, "blocked its data")])
def test_the_second_crash_quarantines_only_the_faulty_pipeline(fault, cause):
    with Cluster(coordinators=1, workers=3, env=faulty_sin(), worker_flags=["--watchdog-timeout", "3"]) as cluster:
        results = deploy(cluster, p=program(".where(sin(x) > 0)"), a=RELAY, b=RELAY, c=RELAY)
        wait_in_sync(cluster)
        publish(cluster, "in", {"x": fault})
        wait_status(cluster, "Quarantined")
        wait_until(lambda: sum(w.process.is_alive() for w in cluster.workers) == 1, what="two workers to exit")
        publish(cluster, "relay", {"seq": 7})
        assert received(results, 3) == [7] * 3
        assert [cause in event["why"] for event in cluster.events_of("placement_quarantined")] == [True]
        results.close()


def test_signals_from_other_processes_are_not_attributed():
    with Cluster(coordinators=1, workers=1, env=faulty_sin(), worker_flags=["--watchdog-timeout", "0"]) as cluster:
        deploy(cluster, p=program(".where(sin(x) > 0)")).close()
        worker = cluster.workers[0]
        publish(cluster, "in", {"x": 3})
        assert "g/p" in worker.process.wait_line(" thread_stuck ")
        assert worker.api.get("/readyz").status == 503
        worker.process.signal(signal.SIGABRT)
        assert worker.process.wait() == -signal.SIGABRT
        assert not any(" pipeline_crashed " in line for line in worker.process.lines)


@pytest.mark.parametrize("wakeups", [50, 0], ids=["slow", "hung"])
def test_a_snapshot_trips_the_watchdog_only_without_progress(wakeups):
    flags = ["--watchdog-timeout", "3"]
    with Cluster(coordinators=1, workers=1, env=slow_snapshot(wakeups), worker_flags=flags) as cluster:
        process = cluster.workers[0].process
        cluster.add_mqtt_connector()
        cluster.api().put("pipeline-groups/g?wait=0", {"pipelines": [{"name": "p", "source": program(PAIRS)}]})
        if wakeups:
            wait_status(cluster, "Running")
            process.kill()
        else:
            process.wait_line(" thread_stuck ")
            assert process.wait() == -signal.SIGABRT
        assert not any(" pipeline_crashed " in line for line in process.lines)


@pytest.mark.parametrize(
    "operators, messages",
    [("", [EVENTS]), ("", EVENTS), (".partition_by(seq).window(100ms).aggregate(seq: max(seq))", [EVENTS])],
    ids=["array", "messages", "timers"],
)
def test_an_expensive_rule_lets_its_neighbor_run(operators, messages):
    """An event for the neighbor must overtake the remaining results of the expensive rule."""
    with Cluster(coordinators=1, workers=1) as cluster:
        results = deploy(cluster, p=program(operators + EXPENSIVE).replace("qos: 2", "qos: 0"), a=RELAY)
        publish(cluster, "in", *messages, qos=0)
        received(results, 2)
        publish(cluster, "relay", {"seq": -1})
        order = received(results, len(EVENTS) + 1)
        assert sorted(order) == list(range(-1, len(EVENTS))) and order[-1] != -1
        results.close()


def test_an_overloaded_rule_keeps_reading_until_it_is_fixed(tmp_path):
    count = 10_000
    with with_state_dirs(Cluster(coordinators=1, workers=2), tmp_path) as cluster:
        results = deploy(cluster, p=program(EXPENSIVE))
        wait_in_sync(cluster)
        publish(cluster, "in", *({"seq": n} for n in range(count)))
        wait_until(lambda: cluster.api().get("pipelines/g/p").json.get("backlogs"), what="the input backlog")
        primary = cluster.worker(cluster.placements()["g/p"][0])
        primary.kill()
        primary.start()
        wait_in_sync(cluster)
        cluster.api().put("pipeline-groups/g", {"pipelines": [{"name": "p", "source": program("")}]}).require_success()
        assert received(results, count) == list(range(count))
        results.close()


def test_an_expensive_injection_returns_all_outputs():
    with Cluster(coordinators=1, workers=1) as cluster:
        results = deploy(cluster, p=program(EXPENSIVE))
        pipeline = cluster.api().get("pipeline-groups/g").json["placements"][0]["pipeline_id"]
        events = [{"event_type": "E", "fields": event} for event in EVENTS[:30]]
        response = cluster.workers[0].api.post(f"{pipeline}/events-batch", {"events": events}).json
        assert response["accepted"] == len(response["output_events"]) == 30
        assert received(results, 30) == list(range(30))
        results.close()


@pytest.mark.parametrize(
    "operators, workers, stop",
    [(PAIRS, 2, "kill"), (PAIRS, 2, "terminate"), (PAIRS, 1, "kill"), (PAIRS, 1, "terminate"), ("", 1, "terminate")],
)
def test_a_half_processed_array_is_finished_exactly_once(tmp_path, operators, workers, stop):
    events = EVENTS if operators else EVENTS[:20]
    expected = list(range(1, 2 * len(events), 4) if operators else range(len(events)))
    with with_state_dirs(Cluster(coordinators=1, workers=workers), tmp_path) as cluster:
        results = deploy(cluster, p=program(EXPENSIVE + operators))
        if workers > 1:
            wait_in_sync(cluster)
        primary = cluster.worker(cluster.placements()["g/p"][0])
        publish(cluster, "in", events)
        received(results, 3)
        getattr(primary.process, stop)()
        primary.start()
        publish(cluster, "in", [{"seq": 0}] * (2 if operators else 1))
        assert received(results, len(expected) + 1) == expected + [0]
        assert not any(" standby_diverged " in line for w in cluster.workers for line in w.process.lines)
        results.close()


@pytest.mark.parametrize(
    "operators, workers, has_disk",
    [(".emit(seq)", 1, True), (".emit(seq)", 1, False), (".window(1).aggregate(seq: max(seq))", 3, True)],
)
def test_a_backlog_is_not_held_in_memory(operators, workers, has_disk):
    count, size = 1500, 100_000
    with Cluster(coordinators=1, workers=workers) as cluster:
        results = deploy(cluster, p=program(operators))
        if workers > 1:
            wait_in_sync(cluster)
        primary = cluster.worker(cluster.placements()["g/p"][0])
        primary.process.freeze()
        publish(cluster, "in", *({"seq": n, "pad": "x" * size} for n in range(count)))
        primary.kill()
        primary.prefix = [] if has_disk else ["prlimit", "--fsize=1000000"]
        primary.start()
        assert received(results, count) == list(range(count))
        for worker in cluster.workers:
            status = pathlib.Path(f"/proc/{worker.process.pid}/status").read_text()
            assert int(re.search(r"VmHWM:\s*(\d+)", status)[1]) * 1024 < count * size * 0.8
        results.close()


def test_state_survives_a_quarantine(tmp_path):
    with with_state_dirs(Cluster(coordinators=1, workers=2, env=faulty_sin()), tmp_path) as cluster:
        results = deploy(cluster, p=program(".where(sin(x) >= 0)" + PAIRS))
        wait_in_sync(cluster)
        publish(cluster, "in", [{"x": 0, "seq": n} for n in (1, 2, 3)])
        received(results, 1)
        publish(cluster, "in", {"x": 1, "seq": 4})
        wait_status(cluster, "Quarantined")
        cluster.env = None
        for worker in cluster.workers:
            assert worker.process.wait() == -signal.SIGSEGV
            worker.start()
            wait_until(lambda w=worker: w.api.get("/readyz").status == 200, what="the worker to return")
        assert cluster.api().post("pipelines/g/p/release").status == 200
        assert received(results, 2) == [3, 7]
        results.close()
