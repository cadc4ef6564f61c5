"""Tests a sole coordinator whose files are damaged. The rules must continue with exact counts."""
import json
import os
import pathlib
import subprocess

import pytest

from tests.harness.cluster import Broker, Cluster, binary
from tests.harness.load import new_client
from tests.harness.process import wait_until
from tests.harness.run_process import RunProcess


def counter(name, topic="in", function="count()"):
    return f'stream S = E.from(mq, topic: "{topic}").aggregate(n: {function}).to(mq, topic: "out/{name}", qos: 2)\n'


class Meter:
    """Publishes readings, and collects the results of each rule."""

    def __init__(self, broker):
        self.results, subscribed = {}, []
        self.client = new_client("meter")
        self.client.on_message = lambda _c, _d, m: self.results.setdefault(m.topic[4:], []).append(
            json.loads(m.payload)
        )
        self.client.on_subscribe = lambda *_: subscribed.append(True)
        self.client.connect(broker.host, broker.port)
        self.client.subscribe("out/#", 2)
        self.client.loop_start()
        wait_until(lambda: subscribed, what="the subscription")

    def send(self, *topics):
        for topic in topics:
            self.client.publish(topic, '{"v": 10}', 1).wait_for_publish()

    def expect(self, **expected):
        def found():
            return {name: [result["n"] for result in results] for name, results in self.results.copy().items()}

        wait_until(lambda: all(len(found().get(name, [])) >= len(n) for name, n in expected.items()), 60, "results")
        assert found() == expected
        self.results.clear()


def flip(data, at):
    return data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :]


def garble(data, at):
    return data[:at] + b"????" + data[at + 4 :]


def zero_tail(data, at):
    return data[:at] + bytes(len(data) - at)


def find_next_entry(data, text):
    """After the creation of a group, this entry precedes the start of its pipelines."""
    return data.index(b'\0{"', data.index(text)) + 1


def damage(data_dir, folders, change, text, find=bytes.index):
    """Damages the record with this text, and returns the new content of the file."""
    for folder in folders:
        path = next(path for path in sorted(data_dir.glob(f"{folder}/log-*")) if text in path.read_bytes())
        path.write_bytes(change(path.read_bytes(), find(path.read_bytes(), text)))
    return path.read_bytes()


def is_kept(data_dir, content):
    return any(path.read_bytes() == content for path in data_dir.glob("raft.old-*/log-*"))


def follow_advice(process, folder):
    """Runs the command in the error of a process that has failed to start, and returns its output."""
    command = process.wait_line("  perun coordinator recover ", 30)
    assert process.wait() == 1 and not any("majority" in line or "other coord" in line for line in process.lines)
    environment = {"PATH": f"{pathlib.Path(binary()).parent}:{os.environ['PATH']}"}
    return subprocess.run(command, shell=True, cwd=folder, env=environment, check=True, capture_output=True).stdout


@pytest.fixture
def broker(tmp_path):
    started = Broker(tmp_path).start()
    yield started
    started.stop()


def write_site(folder, broker, **rules):
    folder.mkdir(exist_ok=True)
    connector = {"name": "mq", "connector_type": "mqtt", "params": {"host": broker.host, "port": broker.port}}
    (folder / "connectors.json").write_text(json.dumps({"connectors": [connector]}))
    for name, source in rules.items():
        (folder / f"{name}.vpl").write_text(source)


def test_a_site_repairs_its_log_and_continues_the_rules_that_changed_after_the_damage(tmp_path, broker):
    meter, site, data_dir = Meter(broker), RunProcess(tmp_path, "site"), tmp_path / "site/.perun/coordinator"
    write_site(tmp_path / "site", broker, a=counter("a"), b=counter("b"))
    with site:
        site.kill()
    write_site(tmp_path / "site", broker, b=counter("b", "later", "sum(v)"), c=counter("c"))
    with RunProcess(tmp_path, "site", "--allow-state-reset") as edited:
        assert not any("damage" in line for line in edited.lines)
        meter.send("in", "later")
        meter.expect(a=[1], b=[10], c=[1])
    for number, change in enumerate([flip, zero_tail], 2):
        content = damage(data_dir, ["raft"], change, b"out/a")
        meter.send("in", "later")
        with site:
            site.wait_line("the Raft log is corrupt")
            meter.expect(a=[number], b=[10 * number], c=[number])
        assert is_kept(data_dir, content)


def test_the_advice_recovers_a_site_whose_log_and_mirror_are_damaged(tmp_path, broker):
    meter, folder, data_dir = Meter(broker), tmp_path / "site", tmp_path / "it's here/coordinator"
    site = RunProcess(tmp_path, "site", "--state-dir", "it's here")
    write_site(folder, broker, a=counter("a"), b=counter("b"))
    with site:
        meter.send("in")
        meter.expect(a=[1], b=[1])
    write_site(folder, broker, b=counter("b", "later", "sum(v)"), c=counter("c"))
    with RunProcess(tmp_path, "site", "--state-dir", "it's here", "--allow-state-reset"):
        meter.send("in", "later")
        meter.expect(a=[2], b=[10], c=[1])
    meter.send("in", "later")
    damage(data_dir, ["raft", "mirror"], garble, b"out/a")
    content = damage(data_dir, ["raft", "mirror"], flip, b"connector_type")  # All rules need this entry.
    site.lines = []
    report = follow_advice(site.start(), tmp_path)
    assert b"Lost entries: 1 of" in report and b"): a b c\n" in report and is_kept(data_dir, content)
    with site:
        meter.expect(a=[3], b=[20], c=[2])
        assert site.api.get("conditions").json["health"] == "healthy"


def test_the_advice_recovers_a_coordinator_and_keeps_the_journals_of_lost_pipelines(tmp_path):
    with Cluster(coordinators=1, workers=1, worker_flags=["--state-dir", tmp_path]) as cluster:
        meter, coordinator = Meter(cluster.broker), cluster.coordinators[0]
        cluster.add_mqtt_connector()
        cluster.deploy("early", {"a": counter("a")})
        cluster.deploy("late", {"b": counter("b")})
        meter.send("in")
        meter.expect(a=[1], b=[1])
        journals = set(tmp_path.glob("*.journal"))
        coordinator.kill()
        damage(coordinator.data_dir, ["raft", "mirror"], zero_tail, b"out/a", find_next_entry)
        report = follow_advice(coordinator.start(wait=False).process, tmp_path)
        assert b"early (version 1): a\n" in report and b"late (" not in report
        coordinator.start()
        cluster.wait_running()
        meter.send("in")
        meter.expect(a=[2])
        cluster.deploy("late", {"b": counter("b")})

        coordinator.kill()
        (coordinator.data_dir / "node").write_bytes(flip((coordinator.data_dir / "node").read_bytes(), 20))
        coordinator.process.lines.clear()
        assert b"No entry" in follow_advice(coordinator.start(wait=False).process, tmp_path)
        coordinator.start()
        cluster.wait_running()
        meter.send("in")
        meter.expect(a=[3], b=[1])
        assert len(journals) == 2 and journals < set(tmp_path.glob("*.journal")) and not cluster.events_of("state_lost")
