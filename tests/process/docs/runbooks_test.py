"""Runs every perun command in the runbooks against a cluster with the matching failure.

The systemctl commands are tested in tests/package.
"""
import json
import os
import re
import subprocess

from tests.api.scripted_worker import ScriptedWorker
from tests.harness.cluster import Cluster, Coordinator, binary
from tests.harness.filters import filter_program
from tests.harness.load import Source
from tests.harness.process import ROOT, free_port, wait_until
from tests.process.conftest import GRACE

RUNBOOKS = (ROOT / "docs/operations/runbooks.md").read_text()
QUORUM_RECOVERY = (ROOT / "docs/operations/cluster.md").read_text().split("## Recover from a loss of quorum")[1]
DOCUMENTED_COMMANDS = set(re.findall(r"`(perun [a-z][^`]*)`", " ".join((RUNBOOKS + QUORUM_RECOVERY).split())))
WINDOW = 'stream W = SensorReading.from(mq, topic: "in/w").window(1000).aggregate(n: count()).to(mq, topic: "out/w")\n'


class Operator:
    def __init__(self, cluster):
        self.cluster, self.executed = cluster, set()

    def start(self, command, **values):
        assert command in DOCUMENTED_COMMANDS
        self.executed.add(command)
        env = {
            **os.environ,
            "PERUN_WAIT": "60",
            "PERUN_TIMEOUT": "70",
            "PERUN_SERVER": ",".join(c.url for c in self.cluster.alive()),
        }
        words = ["/".join(str(values.get(part, part)) for part in word.split("/")) for word in command.split()[1:]]
        return subprocess.Popen(
            [binary(), *words], env=env, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, bufsize=1
        )

    def run(self, command, exit_code=0, **values):
        with self.start(command, **values) as process:
            output = process.communicate(timeout=120)[0]
        assert exit_code in (None, process.returncode), (command, process.returncode, output)
        return output

    def wait_for_output(self, command, pattern, **values):
        wait_until(
            lambda: re.search(pattern, self.run(command, None, **values), re.M),
            60,
            f"{command} to print {pattern!r}",
            every=0.2,
        )

    def apply(self, name, pipelines):
        file = self.cluster.folder / "group.json"
        file.write_text(json.dumps({"name": name, "pipelines": pipelines}))
        assert "running" in self.run("perun apply FILE", FILE=file)


def roll_back_update(cluster, operator):
    for limit in "50.0", "60.0":
        others = [{"name": f"p{n}", "source": filter_program(f"in/{n}", f"out/{n}")} for n in (1, 2)]
        operator.apply(
            "g",
            [
                {"name": "hot", "source": filter_program("in/0", "out/0").replace("50.0", limit)},
                {"name": "sums", "source": WINDOW},
                *others,
            ],
        )
    operator.run("perun backup save FILE", FILE=cluster.folder / "saved.backup")
    operator.run("perun rollback GROUP", GROUP="g")
    assert "50.0" in cluster.api().get("pipeline-groups/g?consistency=strong").json["sources"]["hot"]
    operator.wait_for_output("perun get pipelines", r"(?s)STANDBY.*Running.*Running")


def trace_invalid_message(cluster, operator):
    source = Source(cluster.broker.port, [])
    with operator.start("perun trace GROUP/PIPELINE --outcome rejected", GROUP="g", PIPELINE="hot") as tracing:
        try:
            assert "g/hot is running on" in tracing.stdout.readline()
            for payload in '{"event_type":"SensorReading","temperature":20}', "nonsense":
                source.client.publish("in/0", payload, qos=1).wait_for_publish(60)
            output = tracing.stdout.readline()
            assert "rejected: " in output and "nonsense" in (output if "in/0" in output else tracing.stdout.readline())
        finally:
            tracing.kill()
            source.close()
    operator.wait_for_output("perun get conditions", r"hot +inputs_rejected")
    operator.run("perun get backlogs")
    for expected in "g/hot: cleared inputs_rejected (1)\ng/hot: healthy\n", "g/hot: healthy\nnothing to clear\n":
        assert operator.run("perun acknowledge GROUP/PIPELINE", GROUP="g", PIPELINE="hot") == expected
    assert "operators:" in operator.run("perun describe pipeline GROUP/PIPELINE", GROUP="g", PIPELINE="hot")
    for command in "perun trace GROUP/PIPELINE", "perun trace GROUP/PIPELINE --outcome failed,rejected":
        with operator.start(command, GROUP="g", PIPELINE="hot") as tracing:
            first_line = tracing.stdout.readline()
            tracing.kill()
        assert "g/hot is running on" in first_line
    # Without a terminal, the command cannot ask for confirmation. pause_test.py covers the reset itself.
    assert "pass --yes" in operator.run("perun reset-state GROUP", None, GROUP="g")
    assert "pass --yes" in operator.run("perun reset-state GROUP/PIPELINE", None, GROUP="g", PIPELINE="hot")


def drain_kill_and_delete_worker(cluster, operator):
    first, second = cluster.workers
    operator.run("perun drain WORKER", WORKER=second.id)
    assert set(cluster.placements().values()) == {(first.id, "Running")}
    second.kill()
    operator.wait_for_output("perun get workers", rf"^{second.id} +unhealthy .*closed")
    operator.wait_for_output("perun describe worker NAME", "worker_lost", NAME=second.id)
    operator.wait_for_output("perun doctor", rf"worker is unreachable.*{second.id}|{second.id}.*worker is unreachable")
    operator.wait_for_output("perun get pipelines", "none: only one worker")
    second.start()
    cluster.wait_workers_ready()
    operator.run("perun rebalance")
    wait_until(
        lambda: set(cluster.placements().values()) == {(first.id, "Running"), (second.id, "Running")},
        60,
        "both workers to run pipelines",
    )
    second.kill()
    operator.wait_for_output("perun get workers", rf"^{second.id} +unhealthy")
    operator.run("perun delete worker NAME", NAME=second.id)
    wait_until(lambda: list(cluster.worker_states()) == [first.id], 60, "the worker to be deleted")


def release_quarantined_pipeline(cluster, operator):
    """Uses a scripted worker that reports high memory usage and then disconnects."""

    def start_worker(number):
        return ScriptedWorker(cluster.wait_leader(), "small", incarnation=number, labels={"size": "small"}).join()

    def status():
        return cluster.placements()["greedy/p"][1]

    worker = start_worker(1)
    operator.apply(
        "greedy", [{"name": "p", "source": "stream S = A.where(a > 1)\n", "worker_selector": {"size": "small"}}]
    )
    for number in 2, 3:
        wait_until(lambda: status() == "Running", 60, "the pipeline to run")
        worker.send(
            {
                "type": "Heartbeat",
                "events_processed": 0,
                "pipelines_running": 1,
                "memory_used_bytes": 99,
                "memory_limit_bytes": 100,
            }
        )
        worker.wait("HeartbeatAck")
        worker.abort()
        wait_until(lambda: cluster.worker_states()["small"] == "unhealthy", 60, "the worker to become unhealthy")
        worker = start_worker(number)
    operator.wait_for_output("perun get pipelines", "Quarantined")
    operator.run("perun release GROUP/PIPELINE", GROUP="greedy", PIPELINE="p")
    wait_until(lambda: status() == "Running", 60, "the pipeline to run again")
    worker.close()


def replace_coordinator(cluster, operator):
    failed = cluster.wait_leader()
    failed.kill()
    operator.wait_for_output("perun get members", rf"^{failed.id} .*UNREACHABLE")
    operator.wait_for_output("perun events", "leader_changed")
    cluster.coordinators.append(
        Coordinator(cluster, 4, free_port(2), [*failed.flags, "--join", cluster.wait_leader().url]).start()
    )
    operator.wait_for_output("perun get members", r"^4 +voter +\w+ +HEALTHY")
    assert "removed" in operator.run("perun members remove N", N=failed.id)


def recover_from_quorum_loss(cluster, operator):
    survivor, *others = cluster.alive()
    for coordinator in others:
        coordinator.kill()
    operator.wait_for_output("perun get members", "no leader since")
    survivor.kill()
    assert "--accept-loss" in operator.run("perun coordinator recover --data-dir DIR", None, DIR=survivor.data_dir)
    operator.run("perun coordinator recover --data-dir DIR --accept-loss", DIR=survivor.data_dir)
    cluster.peer_urls = [survivor.url]
    survivor.start()
    operator.wait_for_output("perun get members", rf"^{survivor.id} +voter +true")
    operator.wait_for_output("perun get pipelines", r"\bhot\b.*Running")


def delete_pipeline(cluster, operator):
    operator.apply("renamed", [{"name": name, "source": filter_program("in/r", "out/r")} for name in ("old", "new")])
    operator.run("perun delete pipeline GROUP/PIPELINE", GROUP="renamed", PIPELINE="old")
    assert list(cluster.api().get("pipeline-groups/renamed?consistency=strong").json["sources"]) == ["new"]


def test_runbook_commands_work_as_documented():
    with Cluster(coordinators=3, workers=2, coordinator_flags=[*GRACE, "--heartbeat-timeout", "600"]) as cluster:
        cluster.add_mqtt_connector()
        operator = Operator(cluster)
        for scenario in (
            roll_back_update,
            trace_invalid_message,
            drain_kill_and_delete_worker,
            release_quarantined_pipeline,
            replace_coordinator,
            recover_from_quorum_loss,
            delete_pipeline,
        ):
            scenario(cluster, operator)
    assert operator.executed == DOCUMENTED_COMMANDS
