"""Runs a food plant whose rules are all correct, and reads what its operator reads."""
import json
import re
import shutil
import subprocess
import time

from tests.harness.cluster import Broker, binary
from tests.harness.load import new_client
from tests.harness.process import wait_until
from tests.harness.run_process import RunProcess

PACKS = 'Pack.from(plant, topic: "line/+")'
RULES = {
    "weight": f"stream Weight = {PACKS}.partition_by(topic(1)).window(1h).aggregate(grams: avg(grams))",
    "metal": 'stream Metal = MetalFound.from(plant, topic: "line/+").aggregate(n: count())',  # A rare event.
    "alive": 'stream Alive = Heartbeat.from(plant, topic: "line/+").aggregate(n: count())',
    "recall": f'stream Lots = Lot.from(plant, topic: "lots/+")\nstream Hit = {PACKS}.lookup(Lots, lot).where(Lots.bad)',
    "fault": f"stream Fault = {PACKS}.where(fault > 0)",  # The field is optional, and resembles `faults`.
    "orders": f"stream Orders = {PACKS}.partition_by(order).window(1h).aggregate(n: count())",  # So is this key.
    "door": 'stream Door = Door.from(plant, topic: "doors/+").partition_by(topic(1)).alarm(when: open)',
}
WARM = 'stream Warm = Temp.from(plant, topic: "cold/+", time: ts).partition_by(topic(1)).alarm(when: t > -18)'
WARNED = "config mqtt { port: 1883 }\nstream Beat = timer(1h)\n"
CLUSTER_TERMS = re.compile(r"epoch|\bterm\b|placement|standby|fail(ed )?over|leader|feed_id|[+]others", re.I)


def perun(site, *argv, check=True):
    argv = [binary(), *argv, "--server", site.url, "--timeout", "60"]
    return subprocess.run(argv, capture_output=True, text=True, timeout=90, check=check).stdout


def conditions(site):
    return {(c["pipeline"], c["type"]) for c in site.api.get("conditions").json["conditions"]}


def problems(site):
    return [line for line in site.lines if re.search(r"warning|error|fail|audit|[+]others", line, re.I)]


def write_site(folder, broker, rules=RULES, sink=""):
    folder.mkdir()
    params = {"host": "127.0.0.1", "port": broker.port, "username": "perun", "password": "a secret"}
    connector = {"name": "plant", "connector_type": "mqtt", "params": params}
    (folder / "connectors.json").write_text(json.dumps({"connectors": [connector]}))
    for name, source in rules.items():
        (folder / f"{name}.vpl").write_text(f'{source}.to(plant, topic: "out/{name}"{sink})\n')


def check_correct_rules(site, device):
    for event_type in ["Pack", "Heartbeat"] * 20:
        device.publish("line/1", json.dumps({"event_type": event_type, "grams": 500, "lot": 7, "faults": 0}), 1)
    guesses = {
        ("metal", "inputs_unrouted"),
        ("recall", "table_empty"),
        ("fault", "field_misspelled"),
        ("orders", "key_missing"),
        ("door", "no_input"),
    }
    wait_until(lambda: guesses <= conditions(site), 60, "the guesses", every=0.5)
    assert site.api.get("conditions").json["health"] == "healthy" and problems(site) == []
    for view in "doctor", "get pipelines", "get events", "describe site/door", "describe group site", "top --once":
        assert not CLUSTER_TERMS.search(perun(site, *view.split())), view
    group = perun(site, "describe", "group", "site")
    assert "type: no_input" in group and re.search(r"pipeline_running +pipeline site/door", group), group
    assert "EPOCH" in perun(site, "get", "pipelines", "-o", "wide")
    assert "+others" not in perun(site, "events", "-o", "json")


def check_warnings_are_printed_once(site, folder, device):
    def count(text):
        return len([line for line in site.lines if text in line])

    def has_rejected(total):
        device.publish("doors/1", "offline", 1)
        found = site.api.get("conditions").json["conditions"]
        return any(c["type"] == "inputs_rejected" and c["count"] >= total for c in found)

    for saves in 1, 2:
        (folder / "beat.vpl").write_text(f"stream Other{saves} = timer(2h)\n" * (saves - 1) + WARNED)
        wait_until(lambda: count("pipeline beat: ") == saves, 60, "the edit")
    wait_until(lambda: has_rejected(25), 60, "rejections for longer than the log's rate limit", every=0.5)
    site.wait_line("input rejected")
    assert (count("W023"), count("input rejected")) == (1, 1)
    (folder / "beat.vpl").write_text("stream Beat = timer(1h)\n")
    wait_until(lambda: count("pipeline beat: ") == 3, 60, "the edit")


def test_correct_rules_and_a_restore_report_no_problem(tmp_path):
    broker, folder, backup = Broker(tmp_path).start(), tmp_path / "site", tmp_path / "site.backup"
    write_site(folder, broker)
    device = new_client("device")
    device.connect("127.0.0.1", broker.port)
    device.loop_start()
    try:
        with RunProcess(tmp_path, "site", "--watch", "--allow-state-reset") as site:
            check_correct_rules(site, device)
            check_warnings_are_printed_once(site, folder, device)
            perun(site, "backup", "save", backup)
        shutil.rmtree(folder / ".perun")
        restore = [binary(), "backup", "restore", backup, "--data-dir", folder / ".perun/coordinator"]
        subprocess.run(restore, capture_output=True, check=True)
        with RunProcess(tmp_path, "site", env={"PERUN_WAIT": 1}) as site:
            wait_until(lambda: ("weight", "restoring") in conditions(site), 60, "the wait for state")
            assert site.api.get("conditions").json["pipelines"]["failing"] == 0
            wait_until(lambda: site.api.get("pipeline-groups/site").json["status"] == "running", 60, "the start")
            site.wait_line("continues from the backup")
            assert problems(site) == [] and "+others" not in perun(site, "events")
            wait_until(lambda: "clear  perun acknowledge site\n" in perun(site, "doctor", check=False), 60, "the fix")
    finally:
        device.loop_stop()
        broker.stop()


def test_a_fault_of_a_dozen_rules_is_printed_once_and_a_restart_is_no_loss(tmp_path):
    broker, folder, names = Broker(tmp_path).start(), tmp_path / "site", [f"r{i}" for i in range(12)]
    write_site(folder, broker, {name: WARM.replace("Warm", f"Warm_{name}") for name in names}, ", qos: 2")
    device = new_client("device")
    device.connect("127.0.0.1", broker.port)
    device.loop_start()

    def reporters(text):
        lines = [line for line in site.lines if text in line]
        return len(lines), sorted(re.findall(r"site/(r\d+)", " ".join(lines)))

    try:
        with RunProcess(tmp_path, "site", "--watch") as site:
            for name in "r0", "r1":
                (folder / f"{name}.vpl").write_text((folder / f"{name}.vpl").read_text().replace("-18", "-17"))
                site.wait_line(f"pipeline {name}: updated")
            now = time.time()
            events = [{"ts": now - 20, "t": "n/a"}, {"ts": now, "t": -22}, {"ts": "1970-01-01T00:00:12Z", "t": -22}]
            for payload in "{", *map(json.dumps, events), '{"t": -22}':
                device.publish("cold/1", payload, 1).wait_for_publish(60)
            expected = {(name, kind) for name in names for kind in ("inputs_rejected", "field_mismatch")}
            wait_until(lambda: expected <= conditions(site), 60, "the conditions", every=0.5)
            assert site.api.get("conditions").json["pipelines"]["healthy"] == 12
            assert "perun trace" in perun(site, "doctor")
            assert site.terminate() == 0
        wait_until(lambda: "Stopped." in site.lines[-1], 60, "the end of the output")
        assert reporters("input rejected") == reporters("because of their type") == (1, sorted(names))
        assert reporters("clock is probably not set") == (1, sorted(names))
        assert len(problems(site)) == 4 and reporters("is not verified")[0] == 1

        with site:
            events = perun(site, "get", "events")
            assert "worker_stopped" in events and not re.search("lost|failed", events)
            assert not re.search(r"w1 (was )?lost", perun(site, "top", "--once")) and problems(site) == []
            broker.stop()
            wait_until(lambda: perun(site, "get", "pipelines").count(" Waiting ") == 12, 60, "the outage", every=0.5)
            for view in "get groups", "describe group site", "describe site/r0":
                assert not re.search("(?i)deploying", perun(site, *view.split())), view
    finally:
        device.loop_stop()
        broker.stop()
