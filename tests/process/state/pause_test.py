"""Tests `perun pause`, `resume` and `reset-state`. tests/operations combines pauses with other faults under load."""
import concurrent.futures
import time

import pytest

from tests.harness.cli import perun
from tests.harness.cluster import Cluster
from tests.harness.load import Sink, Source
from tests.harness.process import free_port, wait_until
from tests.harness.stateful import Results, placement_of, wait_in_sync, with_state_dirs

INPUT = 'stream In = SensorReading.from(mq, topic: "in/0")\n'
FIB = "fn fib(n): if n < 2 then n else fib(n - 1) + fib(n - 2)\n"
SUMS = INPUT + 'stream Sums = In.emit(seq, sum: (prev(sum) ?? 0) + seq).to(mq, topic: "out/fives", qos: 2)\n'


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    with with_state_dirs(Cluster(coordinators=1, workers=2), tmp_path_factory.mktemp("state")) as cluster:
        cluster.add_mqtt_connector()
        yield cluster


@pytest.fixture
def rig(shared):
    results, source = Results(shared.broker.port, qos=2), Source(shared.broker.port, ["in/0"])
    yield shared, source, results
    source.close()
    results.close()
    assert shared.api().discard_group("g").status == 200
    # Workers stop a deleted pipeline after the response, so its last outputs could reach the next test.
    wait_until(
        lambda: not any(w.api.get("/api/v1/pipelines").json["total"] for w in shared.workers), what="no pipeline"
    )
    assert shared.events_of("state_lost") == []


def deploy(cluster, **sources):
    pipelines = [{"name": name, "source": source} for name, source in sources.items()]
    return cluster.api().put("pipeline-groups/g?wait=9&allow_duplicates=true", {"pipelines": pipelines}).json["status"]


def run(cluster, *argv):
    result = perun(cluster, *argv)
    assert result.returncode == 0, result
    return result.stdout


def sums(first, end):
    return [{"seq": n, "sum": sum(range(first, n + 1))} for n in range(first, end)]


def restart(cluster, nodes, stop):
    """Restarts nodes, including the primary of g/p, and waits until the pipeline has a new primary and standby."""
    epoch = cluster.api().get("pipelines/g/p").json["epoch"]
    for node in nodes:
        stop(node.process)
    for node in nodes:
        node.start()
    wait_until(lambda: cluster.api().get("pipelines/g/p").json.get("epoch", 0) > epoch, what="a new epoch")
    wait_in_sync(cluster)


def test_a_pause_waits_for_the_running_pipelines_if_another_has_failed(rig):
    cluster, api = rig[0], rig[0].api()
    relay = INPUT + 'stream Out = In.to(mq, topic: "out/fives")'
    pipelines = [{"name": "p", "source": relay}, {"name": "q", "source": relay.replace("mq", "broken")}]
    cluster.add_mqtt_connector("broken", username="u", password="env:PERUN_SECRET_MISSING")
    api.put("pipeline-groups/g?wait=0", {"pipelines": pipelines}).require_success()
    wait_until(lambda: api.get("pipeline-groups/g").json["status"] == "partially_running", what="one pipeline")
    worker = cluster.worker(placement_of(cluster)[0]).process
    with concurrent.futures.ThreadPoolExecutor() as pool:
        worker.freeze()
        pause = pool.submit(api.post, "pipeline-groups/g/pause")
        has_returned = concurrent.futures.wait([pause], 0.5).done
        worker.thaw()
    assert not has_returned and pause.result().status == 200


def test_a_pause_survives_a_crash_a_drain_a_restart_and_an_edit(rig):
    cluster, source, results = rig
    copy = INPUT + 'stream Copy = In.to(mq, topic: "out/long", qos: 1)'
    assert deploy(cluster, p=SUMS, stateless=copy) == "running"
    source.publish(10)
    assert results.wait_distinct(20)
    wait_in_sync(cluster)
    output = run(cluster, "pause", "g")
    assert output.startswith("group g: paused\n  pipeline p, connector mq, topic in/0: the messages wait"), output
    assert cluster.api().post("pipeline-groups/g/inject", {"event_type": "E"}).json["code"] == "group_paused"

    source.publish(400)
    restart(cluster, [cluster.worker(placement_of(cluster)[0])], lambda process: process.kill())
    source.publish(400)
    drained = placement_of(cluster)[0]
    run(cluster, "drain", drained)
    cluster.api().post(f"workers/{drained}/undrain").require_success()
    source.publish(400)
    restart(cluster, cluster.coordinators + cluster.workers, lambda process: process.terminate())
    assert deploy(cluster, p=SUMS, stateless=copy.replace("In.to", "In.emit(seq, sum: 0).to")) == "paused"
    assert results.distinct() == 20

    assert run(cluster, "resume", "g") == "group g: resumed\n"
    assert results.wait_distinct(2 * source.sent)
    assert results.results["out/fives"] == sums(0, source.sent)
    assert results.results["out/long"][10:] == [{"seq": n, "sum": 0} for n in range(10, source.sent)]


def test_the_backlog_of_a_paused_group_follows_an_update_that_replaces_its_session(rig):
    cluster, source, results = rig
    program = f'connector mq = mqtt(host: "127.0.0.1", port: {cluster.broker.port}, client_id: "old")\n{SUMS}'
    assert deploy(cluster, p=program) == "running"
    source.publish(10)
    assert results.wait_distinct(10)
    run(cluster, "pause", "g")
    source.publish(10)
    assert deploy(cluster, p=program.replace("old", "new")) == "paused"
    assert cluster.api().get("pipelines/g/p").json["version"] == 2
    wait_in_sync(cluster)
    source.publish(10)
    restart(cluster, [cluster.worker(placement_of(cluster)[0])], lambda process: process.kill())
    run(cluster, "resume", "g")
    assert results.wait_distinct(30)
    results.wait_quiet()
    assert results.results["out/fives"] == sums(0, 30)


def test_a_paused_pipeline_has_the_results_of_one_that_kept_running(rig):
    """Windows, timers and silence all use the time of arrival. The reference runs in another group."""
    cluster, source, results = rig
    program = (
        INPUT
        + """
stream Gaps = In.window(session: 700ms).aggregate(first: first(seq), seq: last(seq)).to(mq, topic: "out/TOPIC", qos: 2)
stream Ticks = timer(1ms).window(1s).aggregate(sum: count()).to(mq, topic: "out/TOPIC", qos: 2)"""
    )
    cluster.deploy("reference", {"p": program.replace("TOPIC", "long")})
    assert deploy(cluster, p=program.replace("TOPIC", "fives")) == "running"
    wait_in_sync(cluster)
    run(cluster, "pause", "g")

    def sessions(topic):
        return [result for result in results.results[topic] if "first" in result]

    for burst in range(3):
        source.publish(100)
        wait_until(lambda: len(sessions("out/long")) > burst, what="the end of the session")
    time.sleep(1.5)
    assert sessions("out/fives") == []
    run(cluster, "resume", "g")
    wait_until(lambda: len(sessions("out/fives")) == 3, what="the backlog")
    assert sessions("out/fives") == sessions("out/long") == [{"first": n, "seq": n + 99} for n in (0, 100, 200)]
    ticks = lambda: [result["sum"] for result in results.results["out/fives"] if "sum" in result]
    wait_until(lambda: len(ticks()) >= 3, what="the timer's windows")
    assert set(ticks()[1:]) == {1000}
    cluster.api().discard_group("reference").require_success()


def test_a_busy_pipeline_keeps_reading_when_it_is_paused(rig):
    """Only the first input has a result, because the sink's responses would also resume the source."""
    cluster, source, results = rig
    busy = SUMS.replace("In.emit", "In.where(fib(20 + seq % 2) > 0).where(seq == 0).emit")
    assert deploy(cluster, p=FIB + busy) == "running"
    wait_in_sync(cluster)
    source.publish(450)
    assert results.wait_distinct(1)
    run(cluster, "pause", "g")
    source.publish(450)
    backlogs = lambda: cluster.api().get("pipelines/g/p").json.get("backlogs", [])
    wait_until(lambda: any(backlog["records"] >= 450 for backlog in backlogs()), what="the queued inputs")


def test_an_oversized_input_from_paho_can_be_queued_and_replicated(rig):
    cluster, source, results = rig
    program = f'connector mq = mqtt(host: "127.0.0.1", port: {cluster.broker.port}, client: "paho")\n{SUMS}'
    assert deploy(cluster, p=program) == "running"
    standby = cluster.worker(wait_in_sync(cluster)).process
    first_line = len(standby.lines)
    run(cluster, "pause", "g")
    source.client.publish("in/0", b"x" * (17 << 20), qos=1)
    source.publish(10)
    run(cluster, "resume", "g")
    assert results.wait_distinct(10)
    assert not [line for line in standby.lines[first_line:] if "standby_refused" in line]


def test_a_takeover_while_timers_catch_up_skips_no_period(rig):
    """A tick takes longer than its period, so the pipeline never catches up."""
    cluster, _, results = rig
    ticks = 'stream T = timer(1ms).where(fib(22) > 0).window(20ms).aggregate(sum: count()).to(mq, topic: "out/long", qos: 2)'
    assert deploy(cluster, p=FIB + SUMS + ticks) == "running"
    wait_in_sync(cluster)
    run(cluster, "pause", "g")
    time.sleep(1)
    run(cluster, "resume", "g")
    windows = results.results["out/long"]
    wait_until(lambda: {"sum": 20} in windows, what="the first window of the pause")
    run(cluster, "pause", "g")
    restart(cluster, [cluster.worker(placement_of(cluster)[0])], lambda process: process.kill())
    end = len(windows) + 3
    run(cluster, "resume", "g")
    wait_until(lambda: len(windows) >= end, 60, "further windows")
    assert all(window == {"sum": 20} for window in windows[windows.index({"sum": 20}) : end])


def test_a_pause_does_not_count_as_silence(rig):
    cluster, source, results = rig
    absences = """
stream Idle = In.debounce(2s).emit(seq).to(mq, topic: "out/long")
stream Missing = In as a -> not In .within(2s).emit(seq: a.seq).to(mq, topic: "out/long")"""
    assert deploy(cluster, p=SUMS + absences) == "running"
    source.start(50)
    assert results.wait_distinct(3)
    run(cluster, "pause", "g")
    time.sleep(2.2)
    source.stop()
    run(cluster, "resume", "g")
    wait_until(lambda: len(results.results["out/long"]) >= 2, what="the alarms after the last input")
    assert results.results["out/long"] == [{"seq": source.sent - 1}] * 2


def test_a_pause_stops_timers(rig):
    cluster, _, _ = rig
    ticks = Sink(cluster.broker.port, ["ticks"], client_id="ticks")
    timer = 'stream T = timer(50ms).emit(seq: (prev(seq) ?? 0) + 1).to(mq, topic: "ticks")'
    assert deploy(cluster, p=INPUT.replace('")', '", qos: 0)') + timer) == "running"
    run(cluster, "pause", "g")
    ticks.wait_quiet()
    count = ticks.distinct()
    time.sleep(0.3)
    assert ticks.distinct() == count
    run(cluster, "resume", "g")
    assert ticks.wait_distinct(count + 1)
    ticks.close()


def test_a_group_with_an_unreachable_sink_can_be_paused(rig):
    cluster, _, _ = rig
    program = f'connector down = mqtt(host: "127.0.0.1", port: {free_port()})\n' + SUMS.replace("to(mq", "to(down")
    cluster.api().put("pipeline-groups/g?wait=0", {"pipelines": [{"name": "p", "source": program}]}).require_success()
    wait_until(lambda: cluster.api().get("pipelines/g/p").json["error"], what="the sink's error")
    assert run(cluster, "pause", "g").startswith("group g: paused\n")


def test_a_reset_clears_one_pipeline_once_and_loses_no_input(rig):
    cluster, source, results = rig
    assert deploy(cluster, p=SUMS, other=SUMS.replace("fives", "long")) == "running"
    source.start(200)
    assert results.wait_distinct(20, topic="out/fives")
    assert "pass --yes" in perun(cluster, "reset-state", "g").stderr
    assert "has no pipeline 'q'" in perun(cluster, "reset-state", "g/q", "--yes").stderr
    assert run(cluster, "reset-state", "g/p", "--yes") == "pipeline g/p: state reset\n"
    assert results.wait_distinct(source.sent + 20, topic="out/fives")
    restart(cluster, cluster.workers, lambda process: process.kill())
    source.stop()
    assert results.wait_distinct(2 * source.sent)
    first = next(row["seq"] for row in results.results["out/fives"][2:] if row["sum"] == row["seq"])
    assert results.results == {"out/fives": sums(0, first) + sums(first, source.sent), "out/long": sums(0, source.sent)}
    assert [event["subject"]["id"] for event in cluster.wait_events("state_reset")] == ["g/p"]


def test_a_reset_applies_to_workers_that_are_down(rig):
    cluster, source, results = rig
    assert deploy(cluster, p=SUMS) == "running"
    source.publish(10)
    assert results.wait_distinct(10)
    run(cluster, "pause", "g")
    source.publish(10)
    wait_in_sync(cluster)
    for worker in cluster.workers:
        worker.process.freeze()
    run(cluster, "reset-state", "g", "--yes", "--wait", "0")
    restart(cluster, cluster.workers, lambda process: process.kill())
    run(cluster, "resume", "g")
    assert results.wait_distinct(20)
    assert results.results["out/fives"] == sums(0, 10) + sums(10, 20)


def test_one_pipeline_is_paused_while_its_neighbour_runs(rig):
    cluster, source, results = rig
    copy = INPUT + 'stream Copy = In.to(mq, topic: "copy")\n'
    copies = Sink(cluster.broker.port, ["copy"], client_id="copies")
    deploy(cluster, p=SUMS, neighbour=copy)
    wait_in_sync(cluster)
    epoch = cluster.api().get("pipelines/g/neighbour").json["epoch"]
    output = run(cluster, "pause", "g/p")
    assert output.startswith("pipeline g/p: paused\n  pipeline p,") and "neighbour" not in output, output
    assert cluster.api().get("pipelines/g/neighbour").json["epoch"] == epoch
    assert [line.split()[0] for line in run(cluster, "get", "pipelines").splitlines() if "Paused" in line] == ["g/p"]
    assert "it is paused" in cluster.api().post("pipeline-groups/g/inject", {"event_type": "E"}).json["error"]

    run(cluster, "pause", "g")
    assert cluster.api().post("pipeline-groups/g/resume?pipeline=p").json["code"] == "group_paused"
    assert "pipeline p stays paused; run 'perun resume g/p'" in run(cluster, "resume", "g")
    source.publish(1500)  # More than the broker's queue.
    assert copies.wait_distinct(1500)
    restart(cluster, cluster.coordinators + cluster.workers, lambda process: process.terminate())
    assert deploy(cluster, p=SUMS + "# edited", neighbour=copy) == "running"
    assert results.distinct() == 0
    assert run(cluster, "resume", "g/p") == "pipeline g/p: resumed\n"
    assert results.wait_distinct(1500)
    copies.close()


def test_pause_ends_with_its_pipeline(rig):
    cluster, source, results = rig
    deploy(cluster, p=SUMS, neighbour=INPUT)
    run(cluster, "pause", "g/p")
    assert cluster.api().post("pipeline-groups/g/pause?pipeline=typo").json["code"] == "pipeline_not_found"
    run(cluster, "delete", "pipeline", "g/p", "--discard-backlog", "--yes")
    assert deploy(cluster, p=SUMS, neighbour=INPUT) == "running"
    source.publish(5)
    assert results.wait_distinct(5)


def test_pause_of_one_pipeline_depends_only_on_its_workers(rig):
    cluster, api = rig[0], rig[0].api()
    cluster.add_connector("down", "mqtt", {"host": "127.0.0.1", "port": str(free_port())})
    pipelines = [{"name": "p", "source": SUMS}, {"name": "waiting", "source": SUMS.replace("mq", "down")}]
    api.put("pipeline-groups/g?wait=0", {"pipelines": pipelines}).require_success()
    wait_until(lambda: api.get("pipelines/g/waiting").json["error"], what="the outage")
    wait_in_sync(cluster)
    for name in ("p", "waiting"):
        assert run(cluster, "pause", "g", name, "--wait", "9").startswith(f"pipeline g/{name}: paused\n")
        assert run(cluster, "resume", "g", name, "--wait", "9") == f"pipeline g/{name}: resumed\n"
    worker = cluster.worker(placement_of(cluster)[0]).process
    worker.freeze()
    result = perun(cluster, "pause", "g/p", "--wait", "0.2")
    worker.thaw()
    assert result.returncode != 0 and "not yet confirmed" in result.stdout, result
