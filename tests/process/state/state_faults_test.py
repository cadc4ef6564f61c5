"""Tests stateful pipelines with broker restarts, lost sessions, expired messages and state limits.

Either the results stay correct, or the log reports the loss and a fix. Faults of replication links, standbys and disks
are tested in tests/api/replication_test.py."""
import json
import subprocess

import pytest

from tests.harness.cluster import Cluster, binary
from tests.harness.load import Source
from tests.harness.process import wait_until
from tests.harness.stateful import (
    PROGRAM,
    Results,
    deduplicated_unless_exact,
    deploy,
    differences,
    finish,
    placement_of,
    wait_in_sync,
    wait_moved,
)

EXACT = PROGRAM.replace(")\n", ", qos: 2)\n")


def metric_sum(worker, name):
    return sum(
        float(line.rsplit(" ", 1)[1])
        for line in worker.api.get("/metrics").body.decode().splitlines()
        if line.startswith(name + "{")
    )


@pytest.mark.parametrize("is_killed", [False, True], ids=["graceful", "killed"])
def test_windows_survive_a_broker_restart(is_killed):
    """A killed broker loses the session and its packet ids. The test then kills the primary to check that the standby
    stayed consistent."""
    with Cluster(coordinators=1, workers=2) as cluster:
        deploy(cluster, EXACT)
        results, source = Results(cluster.broker.port, clean=False), Source(cluster.broker.port, ["in/0"])
        primary = cluster.worker(placement_of(cluster)[0])

        def publish(count):
            source.publish(count).wait_acked()
            assert results.wait_distinct(source.sent // 5)
            results.wait_acknowledged()

        publish(105)
        wait_in_sync(cluster)
        if is_killed:
            wait_until(cluster.broker.saved.exists, 30, "the broker to write its database")
            cluster.broker.process.kill()
            cluster.broker.restart_empty()
        else:
            cluster.broker.restart()
        is_session_lost = is_killed or not cluster.broker.saves_sessions
        if is_session_lost:
            wait_until(lambda: cluster.events_of("session_lost"), 30, "the session_lost event")
            logged = wait_until(
                lambda: [line for w in cluster.workers for line in w.process.lines if " session_lost " in line],
                30,
                "the session_lost log line",
            )
            assert "enable session persistence at the broker" in logged[0]

        # After a broker outage of 5 s, the pipeline may migrate. The new worker's first connection does not count as a
        # reconnect.
        def has_resumed():
            worker, status = placement_of(cluster)
            has_reconnected = sum(metric_sum(w, "perun_pipeline_mqtt_reconnects_total") for w in cluster.workers) > 0
            return status == "Running" and (has_reconnected or (cluster.broker.starts_slowly and worker != primary.id))

        wait_until(has_resumed, 30, "the pipeline to reconnect")
        source.wait_connected()
        results.wait_acknowledged()
        publish(103)
        wait_in_sync(cluster)
        primary = cluster.worker(placement_of(cluster)[0])
        primary.kill()
        publish(102)
        expected = finish(source, results)
        assert (
            differences(deduplicated_unless_exact(results.results, 2, cluster.broker), expected) == []
            and cluster.events_of("state_lost") == []
        )
        assert len(cluster.wait_events("session_lost", int(is_session_lost))) == is_session_lost


def test_expired_inputs_are_reported_as_a_sequence_gap():
    program = (
        'stream Fives = SensorReading.from(mq, topic: "in/0", sequence: "seq").window(5).aggregate(first: first(seq), seq: last(seq), sum: sum(seq))'
        '.to(mq, topic: "out/fives", qos: 2)\n'
    )
    with Cluster(coordinators=1, workers=1) as cluster:
        deploy(cluster, program, params={"inflight": "20"})
        results, source, worker = (
            Results(cluster.broker.port),
            Source(cluster.broker.port, ["in/0"]),
            cluster.workers[0],
        )
        source.publish(5)
        assert results.wait_distinct(1)

        def publish(topic, seq, *options):
            subprocess.run(
                [
                    "mosquitto_pub",
                    "-p",
                    str(cluster.broker.port),
                    "-V",
                    "5",
                    "-q",
                    "1",
                    "-t",
                    topic,
                    "-m",
                    json.dumps({"seq": seq}),
                    *options,
                ],
                check=True,
            )

        def has_expired():
            result = subprocess.run(
                ["mosquitto_sub", "-p", str(cluster.broker.port), "-t", "clock/a", "-t", "clock/b", "-C", "1"],
                capture_output=True,
                check=True,
            )
            return json.loads(result.stdout)["seq"] == 0

        worker.process.freeze()
        source.publish(20).wait_acked()  # Fill the in-flight window, so that later messages queue at the broker.
        for seq in (25, 26, 27):
            publish("in/0", seq, "-D", "publish", "message-expiry-interval", "1")
        # This retained message serves as a timer. It lasts 2 s because the broker tracks expiry in whole seconds.
        publish("clock/a", 1, "-r", "-D", "publish", "message-expiry-interval", "2")
        publish("clock/b", 0, "-r")
        wait_until(has_expired, 30, "the messages to expire at the broker", every=0.2)
        worker.process.thaw()
        source.close()
        for seq in range(28, 33):
            publish("in/0", seq)
        logged = worker.process.wait_line(" input_gap ")
        assert "missing=3 before=28" in logged and "expiry" in logged
        assert results.wait_distinct(6)
        results.close()
        assert [r["first"] for r in results.results["out/fives"]] == [0, 5, 10, 15, 20, 28]


def test_standby_rejects_the_same_keys_and_a_larger_budget_keeps_the_state():
    program = (
        'stream S = Big.from(mq, topic: "big/0").partition_by(dev)'
        '.aggregate(seq: last(seq), sum: count(), size: len(last(pad))).where(seq >= 100).to(mq, topic: "out/fives", qos: 2)'
    )
    with Cluster(coordinators=1, workers=2) as cluster:
        deploy(cluster, program, state={"budget": "171KiB"})
        results, source = Results(cluster.broker.port), Source(cluster.broker.port, [])
        wait_in_sync(cluster)
        primary = cluster.worker(placement_of(cluster)[0])

        def publish(dev, seq):
            source.client.publish(
                "big/0", json.dumps({"dev": dev, "seq": seq, "pad": "x" * 4000}), qos=1
            ).wait_for_publish(30)

        for dev in range(60):
            publish(dev, dev)

        def update(budget):
            pipelines = [{"name": "p", "source": program, "state": {"budget": budget}}]
            return cluster.api().put("pipeline-groups/g?wait=9", {"name": "g", "pipelines": pipelines})

        assert "budget_bytes=175104" in primary.process.wait_line(" state_budget_reached ")
        publish(0, 100)
        assert results.wait_distinct(1)
        wait_until(
            lambda: [p.get("state_rejected") for p in cluster.api().get("metrics").json["pipelines"]] == [22],
            30,
            "the rejections to be reported",
        )
        doctor = [binary(), "doctor", "--server", cluster.wait_leader().url]
        wait_until(
            lambda: "state budget" in subprocess.run(doctor, capture_output=True, text=True, timeout=60).stdout,
            30,
            "doctor to report the rejections",
        )
        primary.kill()
        wait_moved(cluster, primary.id)
        publish(38, 101)  # Only the devices 0 to 37 fit.
        publish(37, 102)
        assert results.wait_distinct(2)
        assert update("8 GB").status == 422 and update("8MiB").status == 200
        for dev, seq in ((38, 103), (0, 104), (60, 105)):
            publish(dev, seq)
        assert results.wait_distinct(5)
        results.close()
        source.client.disconnect()
        published = [(r["seq"], r["sum"], "_incomplete" in r) for r in results.results["out/fives"]]
        assert published == [(100, 2, False), (102, 2, False), (103, 1, True), (104, 3, False), (105, 1, False)]
        assert cluster.events_of("state_lost") == []
