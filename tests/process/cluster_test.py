"""A whole cluster as processes: every count is exact, every wait is on an event."""
import re
import signal
import subprocess
import time

from tests.harness.cluster import Cluster
from tests.harness.load import Sink, Source, compare
from tests.harness.process import ROOT, wait_until
from tests.process.conftest import deploy_filters, filter_program

INFLIGHT = 20                  # unacknowledged inputs of a pipeline: what a kill may repeat


def drive(cluster, pairs, events, during=None, rate=1000):
    """Publishes numbered events at `rate`: half of `events`, as many as during() takes, the other half; returns the comparison."""
    sink = Sink(cluster.broker.port, list(pairs.values()))
    source = Source(cluster.broker.port, list(pairs))
    source.start(rate)
    wait_until(lambda: source.sent >= events // 2, 60, "half of the events")
    if during:
        during(sink)
    last = source.sent + events // 2
    wait_until(lambda: source.sent >= last, 60, "all events")
    source.close()
    sink.wait_distinct(sum(len(source.expected(t)) for t in pairs))
    sink.wait_quiet()
    sink.close()
    return compare(source, sink, pairs)


def assert_exact(result):
    assert result["lost"] == [] and result["doubled"] == [] and result["foreign"] == [], {k: v if isinstance(v, int) else v[:20] for k, v in result.items()}
    assert result["received"] == result["expected"]


def test_without_failures_each_matching_event_comes_out_once(cluster):
    pairs = deploy_filters(cluster)
    assert_exact(drive(cluster, pairs, 2000))


def test_every_coordinator_shows_the_same_cluster(cluster):
    deploy_filters(cluster, api=cluster.coordinators[2].api)
    wait_until(lambda: len({str(sorted(c.api.get("topology").json["groups"], key=str)) for c in cluster.coordinators}) == 1, 5, "equal topologies")
    names = {c.api.get("connectors").json["connectors"][0]["name"] for c in cluster.coordinators}
    assert names == {"mq"}
    workers = [sorted((w["id"], w["status"]) for w in c.api.get("workers").json["workers"]) for c in cluster.coordinators]
    assert workers[0] == workers[1] == workers[2]


def test_a_killed_worker_is_replaced_nothing_is_lost_and_at_most_its_window_is_repeated(cluster):
    pairs = deploy_filters(cluster)
    victim = cluster.worker(cluster.placements()["filters/p0"][0])

    def kill(_):
        victim.kill()
        wait_until(lambda: cluster.worker_states()[victim.id] == "unhealthy", 10, "the worker to be unhealthy")
        assert all(where != victim.id and status == "Running" for where, status in cluster.placements().values())
    result = drive(cluster, pairs, 2000, kill)
    assert result["foreign"] == [] and result["lost"] == [], result
    assert len(result["doubled"]) <= INFLIGHT
    survivors = [p for n, p in enumerate(pairs) if cluster.placements()[f"filters/p{n}"][0] != victim.id]
    assert len(survivors) == len(pairs)
    victim.start()
    cluster.wait_workers_ready()
    assert_exact(drive(cluster, pairs, 2000))


def test_a_dead_leader_costs_no_event_and_writes_go_on(cluster):
    pairs = deploy_filters(cluster)

    def kill(_):
        leader = cluster.wait_leader()
        leader.kill()
        body = {"name": "probe", "connector_type": "console", "params": {}}
        wait_until(lambda: cluster.api().post("connectors", body).taken(), 10, "a write under a new leader")
        cluster.wait_workers_ready()
        leader.start()
    assert_exact(drive(cluster, pairs, 2000, kill))
    cluster.wait_leader()
    assert [c["name"] for c in cluster.api().get("connectors").json["connectors"]] == ["mq", "probe"]


def test_the_whole_control_plane_can_go_and_come_back(cluster):
    pairs = deploy_filters(cluster)
    before = cluster.placements()

    def restart(_):
        for coordinator in cluster.coordinators:
            coordinator.kill()
        for coordinator in cluster.coordinators:
            coordinator.start(wait=False)
        cluster.wait_leader()
        cluster.wait_workers_ready()
    assert_exact(drive(cluster, pairs, 2000, restart))
    assert cluster.placements() == before


def test_without_a_majority_pipelines_come_back_from_each_restart_of_their_broker(cluster):
    pairs = deploy_filters(cluster)
    before = cluster.placements()
    for coordinator in cluster.coordinators[1:]:
        coordinator.kill()
    for worker in cluster.workers:
        worker.process.wait_line('cause="no coordinator that answers has a leader"')
    for _ in range(2):
        assert cluster.broker.answers()  # so it has read the acknowledgement behind the last output: else that input would come again
        cluster.broker.restart()
        assert_exact(drive(cluster, pairs, 1000))
    for coordinator in cluster.coordinators[1:]:
        coordinator.start(wait=False)
    cluster.wait_leader()
    cluster.wait_workers_ready()
    assert cluster.placements() == before


def test_a_restarted_single_coordinator_has_forgotten_nothing(single):
    pairs = deploy_filters(single)
    single.coordinators[0].kill()
    single.coordinators[0].start()
    single.wait_leader()
    single.wait_workers_ready()
    assert single.api().get("pipeline-groups/filters").json["status"] == "running"
    assert_exact(drive(single, pairs, 1000))


def test_an_orderly_broker_restart_loses_nothing(cluster):
    pairs = deploy_filters(cluster)
    sink = Sink(cluster.broker.port, list(pairs.values()))
    source = Source(cluster.broker.port, list(pairs)).publish(400)
    source.wait_acked()
    assert sink.wait_distinct(200)
    sink.wait_acknowledged()             # a broker that stands still is quiet, too
    sink.wait_quiet()                    # an input that is not acknowledged yet would come again, among those of the next source
    source.close()
    sink.close()
    cluster.broker.restart()
    wait_until(lambda: all(status == "Running" for _, status in cluster.placements().values()), 20, "pipelines running again")
    assert_exact(drive(cluster, pairs, 2000))


def test_a_frozen_worker_is_found_by_its_silence(cluster):
    pairs = deploy_filters(cluster)
    victim = cluster.worker(cluster.placements()["filters/p0"][0])
    victim.process.signal(signal.SIGSTOP)
    wait_until(lambda: cluster.placements()["filters/p0"][0] not in (victim.id, ""), 14, "the pipeline elsewhere")       # before the heartbeat timeout
    assert cluster.api().get(f"workers/{victim.id}").json["status_reason"] == "pong_timeout"
    victim.process.signal(signal.SIGCONT)
    wait_until(lambda: cluster.worker_states()[victim.id] == "ready", 10, "the thawed worker to be ready")
    wait_until(lambda: victim.api.get("/api/v1/pipelines").json["pipelines"] == [], 10, "it to let go of the broker's session")
    assert_exact(drive(cluster, pairs, 2000))


def test_workers_of_a_dead_coordinator_find_another_and_are_not_failed_over(cluster):
    pairs = deploy_filters(cluster)
    before = cluster.placements()
    leader = cluster.wait_leader()
    victim = next(c for c in cluster.coordinators if c is not leader)

    def kill(_):
        victim.kill()
        wait_until(lambda: all(w["coordinator"] not in (None, victim.id) and w["status"] == "ready" for w in cluster.api().get("workers").json["workers"]),
                   10, "workers at other coordinators")
    assert_exact(drive(cluster, pairs, 2000, kill))
    assert cluster.placements() == before
    victim.start()
    homes = {w.id: w.home.id for w in cluster.workers}
    wait_until(lambda: {w["id"]: w["coordinator"] for w in cluster.api().get("workers").json["workers"]} == homes, 20, "workers back at home")


def test_a_coordinator_that_stood_still_does_not_take_its_workers_for_dead():
    """Its workers gave it up meanwhile, and their connections ended. They live, and say so before they go."""
    with Cluster(coordinators=1, workers=2, coordinator_flags=["--reconnect-grace", "15"]) as cluster:
        deploy_filters(cluster)
        coordinator, before = cluster.coordinators[0], cluster.placements()
        coordinator.process.freeze()
        for worker in cluster.workers:
            worker.process.wait_line("cause=silent")
        coordinator.process.thaw()
        for worker in cluster.workers:
            coordinator.process.wait_line(f"worker={worker.id} cause=moved")
        cluster.wait_workers_ready(20)
        assert cluster.placements() == before
        told = [line for line in coordinator.process.lines if " worker_lost " in line]
        assert told == []


def test_a_group_is_deleted_and_its_topics_fall_silent(single):
    pairs = deploy_filters(single, 1)
    assert single.api().delete("pipeline-groups/filters").json == {"torn_down": True}
    wait_until(lambda: single.workers[0].api.get("/api/v1/pipelines").json["pipelines"] == [], 5, "the worker to stop it")
    single.workers[0].process.wait_line(" state=stopped ")       # the list leaves out what still closes
    sink = Sink(single.broker.port, list(pairs.values()))
    source = Source(single.broker.port, list(pairs)).publish(10)
    source.close()
    sink.wait_quiet()
    assert sink.count == 0
    sink.close()


def test_pipelines_wait_for_a_broker_that_is_not_there_yet():
    with Cluster(coordinators=1, workers=1) as cluster:
        cluster.broker.process.terminate()
        cluster.add_mqtt_connector()
        source = 'stream Hot = SensorReading.from(mq, topic: "in/0").where(temperature > 50.0).to(mq, topic: "out/0")'
        answer = cluster.api().post("pipeline-groups?wait=1", {"name": "early", "pipelines": [{"name": "p", "source": source}]})
        assert answer.status == 201 and answer.json["status"] == "deploying", answer
        cluster.broker.start()
        wait_until(lambda: cluster.api().get("pipeline-groups/early").json["status"] == "running", 10, "the pipeline to run")
        assert_exact(drive(cluster, {"in/0": "out/0"}, 400))


def test_a_stopped_worker_says_goodbye_and_exits_with_zero(cluster):
    deploy_filters(cluster)
    worker = cluster.workers[0]
    assert worker.process.terminate() == 0
    wait_until(lambda: cluster.worker_states()[worker.id] == "unhealthy", 10, "the worker to be unhealthy")
    assert all(where != worker.id and status == "Running" for where, status in cluster.placements().values())


def test_stopped_coordinators_exit_with_zero_and_hand_over(cluster):
    leader = cluster.wait_leader()
    assert leader.process.terminate() == 0
    wait_until(lambda: cluster.leader() not in (None, leader), 5, "another leader")


def test_the_generator_of_the_compose_file_counts_what_it_publishes():
    """docker/load.py, outside of its container: its count is what the profile load is for."""
    with Cluster(coordinators=1, workers=1) as cluster:
        argv = ["/usr/bin/python3", ROOT / "docker/load.py", "--coordinators", cluster.coordinators[0].url, "--broker", "127.0.0.1",
                "--broker-port", cluster.broker.port, "--rate", 200, "--seconds", 1]
        done = subprocess.run([str(a) for a in argv], capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    expected, received, lost, doubled = map(int, re.search(r"expected (\d+)  received (\d+)  lost (\d+)  doubled (\d+)", done.stdout).groups())
    assert expected > 0 and (received, lost, doubled) == (expected, 0, 0), done.stdout


def gossip_heard(coordinator):
    """How often the others told it who is connected to them."""
    lines = coordinator.api.get("/metrics").body.decode().splitlines()
    return sum(float(line.split()[-1]) for line in lines if line.startswith("perun_http_requests_total") and 'route="/internal/v1/gossip"' in line)


def test_what_workers_report_makes_no_gossip(cluster):
    """Coordinators tell each other about sessions each second and when one comes or goes; reports take another way."""
    cluster.add_mqtt_connector()
    began, before = time.monotonic(), [gossip_heard(c) for c in cluster.coordinators]
    for n in range(30):
        spec = {"name": f"g{n}", "pipelines": [{"name": "p", "source": filter_program(f"in/{n}", f"out/{n}")}]}
        assert cluster.api().post("pipeline-groups?wait=9", spec).json["status"] == "running"
    heard = [gossip_heard(c) - b for c, b in zip(cluster.coordinators, before)]
    came = len(cluster.workers)                                                   # they may have come just before
    assert max(heard) <= 2 * (time.monotonic() - began + 1) + came, heard
