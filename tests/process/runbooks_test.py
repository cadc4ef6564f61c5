"""Every command of docs/runbooks.md, typed into one cluster in the trouble for which it is written. tests/package has those of systemctl."""
import json
import os
import re
import subprocess

from tests.api.scripted_worker import ScriptedWorker
from tests.harness.cluster import Cluster, Coordinator, binary
from tests.harness.load import Source
from tests.harness.process import ROOT, free_port, wait_until
from tests.process.conftest import GRACE, filter_program

WRITTEN = set(re.findall(r"`(perun [a-z][^`]*)`", " ".join((ROOT / "docs/runbooks.md").read_text().split())))
WINDOW = 'stream W = SensorReading.from(mq, topic: "in/w").window(1000).aggregate(n: count()).to(mq, topic: "out/w")\n'


class Operator:
    def __init__(self, cluster):
        self.cluster, self.typed = cluster, set()

    def start(self, command, **values):
        assert command in WRITTEN
        self.typed.add(command)
        env = {**os.environ, "PERUN_WAIT": "60", "PERUN_TIMEOUT": "70", "PERUN_SERVER": ",".join(c.url for c in self.cluster.alive())}
        words = [str(values.get(word, word)) for word in command.split()[1:]]
        return subprocess.Popen([binary(), *words], env=env, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, bufsize=1)

    def type(self, command, exit_code=0, **values):
        with self.start(command, **values) as process:
            said = process.communicate(timeout=120)[0]
        assert exit_code in (None, process.returncode), (command, process.returncode, said)
        return said

    def sees(self, command, pattern, **values):
        wait_until(lambda: re.search(pattern, self.type(command, None, **values), re.M), 60, f"{command} to say {pattern!r}", every=0.2)

    def apply(self, name, pipelines):
        file = self.cluster.folder / "group.json"
        file.write_text(json.dumps({"name": name, "pipelines": pipelines}))
        assert "running" in self.type("perun apply -f FILE", FILE=file)


def an_update_is_taken_back(cluster, operator):
    for limit in "50.0", "60.0":
        others = [{"name": f"p{n}", "source": filter_program(f"in/{n}", f"out/{n}")} for n in (1, 2)]
        operator.apply("g", [{"name": "hot", "source": filter_program("in/0", "out/0").replace("50.0", limit)}, {"name": "sums", "source": WINDOW}, *others])
    operator.type("perun rollback GROUP", GROUP="g")
    assert "50.0" in cluster.api().get("pipeline-groups/g?consistency=strong").json["sources"]["hot"]
    operator.sees("perun get pipelines", r"(?s)STANDBY.*Running.*Running")


def a_sender_of_nonsense_is_found(cluster, operator):
    source = Source(cluster.broker.port, [])
    with operator.start("perun trace GROUP PIPELINE --fate rejected", GROUP="g", PIPELINE="hot") as tracing:
        try:
            assert "g/hot runs on" in tracing.stdout.readline()
            for payload in '{"event_type":"SensorReading","temperature":20}', "nonsense":
                source.client.publish("in/0", payload, qos=1).wait_for_publish(60)
            said = tracing.stdout.readline()
            assert "rejected: " in said and "nonsense" in (said if "in/0" in said else tracing.stdout.readline())
        finally:
            tracing.kill()
            source.close()


def workers_are_emptied_lost_and_deleted(cluster, operator):
    first, second = cluster.workers
    operator.type("perun drain WORKER", WORKER=second.id)
    assert set(cluster.placements().values()) == {(first.id, "Running")}
    second.kill()
    operator.sees("perun get workers", rf"^{second.id} +unhealthy .*closed")
    operator.sees("perun describe worker NAME", "worker_lost", NAME=second.id)
    operator.sees("perun doctor", rf"worker is lost.*{second.id}|{second.id}.*worker is lost")
    operator.sees("perun get pipelines", "none: only one worker")
    second.start()
    cluster.wait_workers_ready()
    operator.type("perun rebalance")
    wait_until(lambda: set(cluster.placements().values()) == {(first.id, "Running"), (second.id, "Running")}, 60, "each to have its share")
    second.kill()
    operator.sees("perun get workers", rf"^{second.id} +unhealthy")
    operator.type("perun delete worker NAME", NAME=second.id)
    wait_until(lambda: list(cluster.worker_states()) == [first.id], 60, "it to be forgotten")


def a_pipeline_is_released(cluster, operator):
    """Its worker is scripted: it only says that its memory runs out."""
    def live(number):
        return ScriptedWorker(cluster.wait_leader(), "small", incarnation=number, labels={"size": "small"}).join()

    def status():
        return cluster.placements()["greedy/p"][1]
    worker = live(1)
    operator.apply("greedy", [{"name": "p", "source": "stream S = A.where(a > 1)\n", "worker_selector": {"size": "small"}}])
    for number in 2, 3, 4:
        wait_until(lambda: status() == "Running", 60, "it to run")
        worker.send({"type": "Heartbeat", "events_processed": 0, "pipelines_running": 1, "memory_used_bytes": 99, "memory_limit_bytes": 100})
        worker.wait("HeartbeatAck")
        worker.abort()
        wait_until(lambda: cluster.worker_states()["small"] == "unhealthy", 60, "the loss")
        worker = live(number)
    operator.sees("perun get pipelines", "Quarantined")
    operator.type("perun release GROUP PIPELINE", GROUP="greedy", PIPELINE="p")
    wait_until(lambda: status() == "Running", 60, "it to run again")
    worker.close()


def a_coordinator_is_replaced(cluster, operator):
    gone = cluster.wait_leader()
    gone.kill()
    operator.sees("perun get members", rf"^{gone.id} .*UNREACHABLE")
    operator.sees("perun events", "leader_changed")
    cluster.coordinators.append(Coordinator(cluster, 4, free_port(2), [*gone.flags, "--join", cluster.wait_leader().url]).start())
    operator.sees("perun get members", r"^4 +voter +\w+ +HEALTHY")
    assert "removed" in operator.type("perun members remove N", N=gone.id)


def the_last_coordinator_goes_on_alone(cluster, operator):
    left, *others = cluster.alive()
    for coordinator in others:
        coordinator.kill()
    operator.sees("perun get members", "no leader since")
    left.kill()
    assert "--accept-loss" in operator.type("perun coordinator recover --data-dir DIR", None, DIR=left.data_dir)
    operator.type("perun coordinator recover --data-dir DIR --accept-loss", DIR=left.data_dir)
    cluster.peer_urls = [left.url]
    left.start()
    operator.sees("perun get members", rf"^{left.id} +voter +true")
    operator.sees("perun get pipelines", r"\bhot\b.*Running")


def test_every_command_of_the_runbooks_does_what_they_say():
    with Cluster(coordinators=3, workers=2, coordinator_flags=[*GRACE, "--heartbeat-timeout", "600"]) as cluster:
        cluster.add_mqtt_connector()
        operator = Operator(cluster)
        for trouble in (an_update_is_taken_back, a_sender_of_nonsense_is_found, workers_are_emptied_lost_and_deleted, a_pipeline_is_released,
                        a_coordinator_is_replaced, the_last_coordinator_goes_on_alone):
            trouble(cluster, operator)
    assert operator.typed == WRITTEN
