"""What remembers, beside a broker that restarts, forgets or lets messages expire, and above its limit: results stay right, or the log says what is
missing and what to do. Bad links, standbys and disks: tests/api/follow_test.py."""
import json
import subprocess

import pytest

from tests.harness.cluster import Cluster
from tests.harness.load import Source
from tests.harness.process import wait_until
from tests.process.standby_test import wait_in_sync
from tests.process.state_test import PROGRAM, Results, as_promised, deploy, differences, finish, place, wait_elsewhere

EXACT = PROGRAM.replace(")\n", ", qos: 2)\n")


def series(worker, name):
    return sum(float(line.rsplit(" ", 1)[1]) for line in worker.api.get("/metrics").body.decode().splitlines() if line.startswith(name + "{"))


@pytest.mark.parametrize("forgets", [False, True], ids=["in order", "killed"])
def test_windows_outlive_their_broker(forgets):
    """One that is killed forgets the session, and the packet ids in it. Then the owner dies: its standby has followed all of that."""
    with Cluster(coordinators=1, workers=2) as cluster:
        deploy(cluster, EXACT)
        results, source = Results(cluster.broker.port, clean=False), Source(cluster.broker.port, ["in/0"])
        owner = cluster.worker(place(cluster)[0])

        def publish(count):
            source.publish(count).wait_acked()
            assert results.wait_distinct(source.sent // 5)
            results.wait_acknowledged()
        publish(105)
        wait_in_sync(cluster)
        if forgets:
            wait_until(cluster.broker.saved.exists, 30, "the broker to have saved something")
            cluster.broker.process.kill()
            cluster.broker.restart_empty()
        else:
            cluster.broker.restart()
        is_session_lost = forgets or not cluster.broker.saves_sessions
        if is_session_lost:
            wait_until(lambda: cluster.events_of("session_lost"), 30, "the history to tell it")
            said = wait_until(lambda: [line for w in cluster.workers for line in w.process.lines if " session_lost " in line], 30, "the log to tell it")
            assert "let the broker save its sessions" in said[0]

        def is_back():                   # one whose broker is away for 5 s is moved, and its successor connects for the first time
            worker, status = place(cluster)
            has_reconnected = sum(series(w, "perun_pipeline_mqtt_reconnects_total") for w in cluster.workers) > 0
            return status == "Running" and (has_reconnected or (cluster.broker.starts_slowly and worker != owner.id))
        wait_until(is_back, 30, "the pipeline to be back")
        source.wait_connected()
        results.wait_acknowledged()
        publish(103)
        wait_in_sync(cluster)
        owner = cluster.worker(place(cluster)[0])
        owner.kill()
        publish(102)
        wanted = finish(source, results)
        assert differences(as_promised(results.results, 2, cluster.broker), wanted) == [] and cluster.events_of("state_lost") == []
        assert len(cluster.events_of("session_lost")) == is_session_lost


def test_inputs_that_expire_at_the_broker_are_told_by_their_numbers():
    program = ('stream Fives = SensorReading.from(mq, topic: "in/0", sequence: "seq").window(5).aggregate(first: first(seq), seq: last(seq), sum: sum(seq))'
               '.to(mq, topic: "out/fives", qos: 2)\n')
    with Cluster(coordinators=1, workers=1) as cluster:
        deploy(cluster, program)
        results, source, worker = Results(cluster.broker.port), Source(cluster.broker.port, ["in/0"]), cluster.workers[0]
        source.publish(5)
        assert results.wait_distinct(1)

        def publish(topic, seq, *options):
            subprocess.run(["mosquitto_pub", "-p", str(cluster.broker.port), "-V", "5", "-q", "1", "-t", topic, "-m", json.dumps({"seq": seq}), *options], check=True)

        def has_expired():
            asked = subprocess.run(["mosquitto_sub", "-p", str(cluster.broker.port), "-t", "clock/a", "-t", "clock/b", "-C", "1"], capture_output=True, check=True)
            return json.loads(asked.stdout)["seq"] == 0
        worker.process.freeze()
        source.publish(20).wait_acked()                  # as many as the broker has under way: what follows waits there
        for seq in (25, 26, 27):
            publish("in/0", seq, "-D", "publish", "message-expiry-interval", "1")
        publish("clock/a", 1, "-r", "-D", "publish", "message-expiry-interval", "2")      # it counts whole seconds
        publish("clock/b", 0, "-r")
        wait_until(has_expired, 30, "that time to pass at the broker", every=0.2)
        worker.process.thaw()
        source.close()
        for seq in range(28, 33):
            publish("in/0", seq)
        said = worker.process.wait_line(" input_gap ")
        assert "missing=3 before=28" in said and "expiry" in said
        assert results.wait_distinct(6)
        results.close()
        assert [r["first"] for r in results.results["out/fives"]] == [0, 5, 10, 15, 20, 28]


def test_a_state_above_its_limit_is_cut_alike_on_both_workers_and_that_is_told():
    """Each of 64 operators has 4 MiB."""
    held = "".join(f'stream Held{n} = Big.from(mq, topic: "big/{n}").partition_by(dev).window(2).select(seq, size: len(pad)).to(mq, topic: "out/fives", qos: 2)\n'
                   for n in range(64))
    with Cluster(coordinators=1, workers=2) as cluster:
        deploy(cluster, held)
        results, source = Results(cluster.broker.port), Source(cluster.broker.port, [])
        wait_in_sync(cluster)
        owner = cluster.worker(place(cluster)[0])

        def publish(dev, seq):
            source.client.publish("big/0", json.dumps({"dev": dev, "seq": seq, "pad": "x" * 100000}), qos=1).wait_for_publish(30)
        for dev in range(60):
            publish(dev, dev)
        said = owner.process.wait_line(" pipeline_error ")
        assert "forgotten=0" not in said and "more replicas" in said
        publish(59, 100)
        assert results.wait_distinct(2)
        owner.kill()
        wait_elsewhere(cluster, owner.id)
        for dev, seq in ((0, 101), (58, 102)):           # the oldest was forgotten, a recent one was not
            publish(dev, seq)
        assert results.wait_distinct(4)
        results.close()
        source.client.disconnect()
        assert [r["seq"] for r in results.results["out/fives"]] == [59, 100, 58, 102] and cluster.events_of("state_lost") == []
