"""Tests that this version continues from the files of every release. See tests/upgrade/README.md."""
import collections
import datetime
import json
import re
import shutil
import subprocess

import pytest

from tests.harness.cluster import Broker, binary
from tests.harness.grown_site import GrownSite
from tests.harness.process import ROOT, wait_until
from tests.harness.run_process import RunProcess
from tests.upgrade import stopped_cluster
from tests.upgrade.checkpoints import simulate
from tests.upgrade.counters import update_increase
from tests.upgrade.stopped_cluster import BROKER_PORT, Client, FixedCluster
from tests.upgrade.stopped_cluster import contents, fixed_ports, refusal, unpack

RELEASE_0_3 = ROOT / "tests/upgrade/0.3.0"
RECENT = [ROOT / "tests/upgrade" / version for version in ("0.4.0", "0.4.1", "0.5.0", "0.5.1")]
CHECKPOINTS = sorted(ROOT.glob("tests/upgrade/*/checkpoints/*.vpl"))
# The aggregates, operators and window kinds that no release has yet. Empty this set when you add a release's fixtures.
UNRELEASED = set()
# How a program spells the constructs that have no name of their own.
SPELLINGS = {
    "match": r" -> ",
    "reorder": r"\.lookup\(Newest,",  # Under event time, this lookup waits for the watermark.
    ".watermark": r"\.allowed_lateness\(",
    ".context": "",  # This operator has no effect.
    "PROGRAM_WINDOW_ALL": r"In\.partition_by\(k\)\.aggregate\(",
    "PROGRAM_WINDOW_TIME": r"\.window\(\d+[sm]\b",
    "PROGRAM_WINDOW_COUNT": r"\.window\(\d+\)",
    "PROGRAM_WINDOW_SESSION": r"\.window\(session:",
    "PROGRAM_WINDOW_WHILE": r"\.window\(while:",
    "PROGRAM_WINDOW_LATEST": r"\.window\(latest_by:",
    "PROGRAM_WINDOW_TRAILING": r"\.window\(last: \d+s",
}


def by_stream(lines):
    streams = collections.defaultdict(list)
    for output in map(json.loads, lines):
        streams[output["event_type"]].append(output)
    return streams


@pytest.mark.parametrize("program", CHECKPOINTS, ids=lambda path: f"{path.parts[-3]}-{path.stem}")
def test_a_checkpoint_gives_the_results_of_an_uninterrupted_run(program):
    start, events = program.with_suffix(".evt").read_text().removeprefix("# ").split("\n", 1)
    found = simulate(program, events, start, "--state", program.with_suffix(".checkpoint.json"))
    expected = by_stream(program.with_suffix(".out").read_text().splitlines())
    if RELEASE_0_3 in program.parents:
        update_increase(expected, program.stem == "event_time")
        # A lookup in rows with a time now waits for the watermark, so the same results come in time order.
        expected["Derived"].sort(key=lambda output: output["timestamp"])
    if program.parts[-3] == "0.4.1":
        # That release skipped the first window of a key, with its 24 events, and raised the alarm a minute later.
        for output in [output for output in expected["Few"] if output["n"] == 0]:
            end = datetime.datetime.fromisoformat(output["since"]) - datetime.timedelta(minutes=1)
            output.update(n=24, timestamp=f"{end:%FT%T}.000Z", since=f"{end:%FT%T}.000Z")
    assert by_stream(found) == expected


def test_two_spellings_of_a_key_keep_an_active_alarm_or_else_the_newer_state():
    program = ROOT / "tests/upgrade/quoted_keys.vpl"
    events = [{"ts": 1_600_000_020 + s, "k": k, "v": v} for s, k, v in [(15, 7, 100), (16, 8, 20), (17, 9, 30)]]
    done = subprocess.run(
        [binary(), "simulate", program, "-", "--state", program.with_suffix(".checkpoint.json"), "--end", "flush"],
        input="".join(f">in {json.dumps(event)}\n" for event in events),
        capture_output=True,
        text=True,
        check=True,
    )
    found = {
        name: [[*r.values()][2:] for r in results] for name, results in by_stream(done.stdout.splitlines()).items()
    }
    assert found == {
        "Sum": [[7, 1 + 100], ["8", 2 + 5 + 6 + 20], ["9", 4 + 7 + 30]],
        "Hot": [["8", "raised"], ["7", "cleared"], ["9", "raised"]],
        "Latest": [[3, 1 + 6 + 7], [3, 100 + 6 + 7], [3, 100 + 20 + 7], [3, 100 + 20 + 30]],
        "Keys": [[3, 3]],
        "Sliding": [[3]],
        "Before": [[7, 4], [100, 1], [20, 6], [30, 7]],
    }
    assert re.search(r"the state of 8 keys .*: Sum .*, Hot .*, Latest .*, Before ", done.stderr)


def test_a_site_reports_the_keys_with_two_spellings_in_its_journals(tmp_path):
    unpack(ROOT / "tests/upgrade/quoted_keys.tar.xz", tmp_path)

    def causes():
        conditions = site.api.get("conditions").json["conditions"]
        return [condition["cause"] for condition in conditions if condition["type"] == "state_lost"]

    with fixed_ports():
        broker = Broker(tmp_path, BROKER_PORT).start()
        try:
            with RunProcess(tmp_path, "site") as site:
                (cause,) = wait_until(causes, 60, "the condition state_lost")
        finally:
            broker.stop()
    assert "with and without quotes" in cause and "site/count: Count (line 1)" in cause


def test_the_checkpoints_cover_every_aggregate_operator_and_window_kind():
    def find(pattern, name):
        found = re.findall(pattern, (ROOT / "common/vpl" / name).read_text(), re.MULTILINE)
        assert found, name
        return found

    programs = "".join(path.read_text() for path in CHECKPOINTS)
    patterns = {name: rf"\w: {name}\(" for name in find(r'^X\(\w+,[^"]*"(\w+)"', "program/aggregates.def")}
    patterns |= {name: rf"\b{name}\(" for name in find(r'^X\(\w+, "(\w+)"', "program/operators.def")}
    patterns |= {
        f".{name}": rf"\.{name}\(" for name in find(r'^X\(\w+, "(\w+)", \w+, true', "syntax/operator_names.def")
    }
    patterns |= {name: name for name in find(r"^    (PROGRAM_WINDOW_\w+)", "program/program.h")}
    assert {name for name, pattern in (patterns | SPELLINGS).items() if not re.search(pattern, programs)} == UNRELEASED


def follow_steps(folder, error, programs):
    """Runs the commands in the error that start with one of `programs`. The fixture has the backup of the first step."""
    commands = re.findall(rf"^ +((?:{'|'.join(programs)}) .*)$", error, re.MULTILINE)
    assert len(commands) == len(programs) and "perun backup save upgrade.backup" in error, error
    # Only 0.4.1 restores a real backup of 0.3.0. The fixture's backup is newer, so this version can replace it here.
    assert "With perun 0.4.1, restore" in error and "this version" not in error.split("Once all")[0], error
    for command in commands:
        subprocess.run(re.sub("^perun", binary(), command).split(), cwd=folder, check=True, capture_output=True)


def remove_format(data_dir):
    """A marker without a format counts as older, so the directory is refused."""
    marker = data_dir / "node"
    marker.write_text(re.sub(" used .*", " used", marker.read_text()))


def test_a_cluster_continues_from_the_state_of_0_3_that_was_never_rewritten(tmp_path):
    sessions = unpack(RELEASE_0_3 / "cluster.tar.xz", tmp_path)
    scenario = json.loads((RELEASE_0_3 / "cluster.json").read_text())
    with fixed_ports(), FixedCluster(tmp_path) as cluster:
        # The unpacked directory is a copy, which only a single coordinator accepts.
        del cluster.coordinators[1:], cluster.peer_urls[1:]
        for worker in cluster.workers:
            worker.home = cluster.coordinators[0]
        stopped_cluster.restore_shared_subscriptions(scenario["shared_subscriptions"])
        stopped_cluster.check_continues(cluster, scenario, sessions)


def test_a_site_of_an_older_format_continues_from_its_backup_and_its_worker(tmp_path):
    unpack(RECENT[-1] / "site.tar.xz", tmp_path)
    (tmp_path / "site.backup").rename(tmp_path / "upgrade.backup")
    (tmp_path / "passphrase").rename(tmp_path / "FILE")
    shutil.rmtree(tmp_path / "site/.perun/cluster")  # A grown site prints the steps of a cluster.
    remove_format(tmp_path / "site/.perun/coordinator")
    scenario, before = json.loads((RECENT[-1] / "site.json").read_text()), contents(tmp_path / "site")
    error = refusal(tmp_path, "run", "site", "--port", 0)
    assert "Start the site with the previous version" in error and contents(tmp_path / "site") == before
    follow_steps(tmp_path, error, ["mv", "perun backup restore"])
    with fixed_ports():
        broker = Broker(tmp_path, BROKER_PORT).start()
        try:
            client = Client([broker])
            client.publish(scenario["queued"])
            with RunProcess(tmp_path, "site") as site:
                client.publish(scenario["after"])
                client.wait_for(scenario["expected"])
                assert site.api.get("conditions").json["conditions"] == []
                assert site.terminate() == 0
            assert client.close() == scenario["expected"]
        finally:
            broker.stop()


@pytest.mark.parametrize("release", RECENT, ids=lambda path: path.name)
def test_a_cluster_of_a_recent_release_continues_from_its_backup_and_its_workers(tmp_path, release):
    sessions = unpack(release / "cluster.tar.xz", tmp_path)
    (tmp_path / "cluster.backup").rename(tmp_path / "upgrade.backup")
    (tmp_path / "passphrase").rename(tmp_path / "FILE")
    scenario = json.loads((release / "cluster.json").read_text())
    assert list(tmp_path.glob("w*/*.queue/*"))
    with fixed_ports(), FixedCluster(tmp_path) as cluster:
        for coordinator in cluster.coordinators:
            remove_format(coordinator.data_dir)
            before = contents(coordinator.data_dir)
            error = refusal(tmp_path, *coordinator.argv()[1:])
            recovery = refusal(tmp_path, "coordinator", "recover", "--data-dir", coordinator.data_dir)
            assert "older version" in error and "older version" in recovery and contents(coordinator.data_dir) == before
            follow_steps(tmp_path, error, ["mv", "perun backup restore"] if coordinator.id == 1 else ["mv"])
        stopped_cluster.restore_shared_subscriptions(scenario["shared_subscriptions"])
        stopped_cluster.check_continues(cluster, scenario, sessions)


@pytest.mark.parametrize("release", RECENT, ids=lambda path: path.name)
def test_a_site_of_a_recent_release_continues_and_accepts_its_join_file(tmp_path, release):
    unpack(release / "site.tar.xz", tmp_path)
    scenario = json.loads((release / "site.json").read_text())
    with fixed_ports(), GrownSite(tmp_path) as site:
        site.port = stopped_cluster.SITE_PORT
        broker = Broker(tmp_path, BROKER_PORT).start()
        site.callback(broker.stop)
        client = Client([broker])
        client.publish(scenario["queued"])
        site.run(1, "perun run site")
        client.publish(scenario["after"])
        client.wait_for(scenario["expected"])
        assert client.close() == scenario["expected"]
        assert "site/second" in site.shell("perun backup inspect site.backup --passphrase-file passphrase")
        site.start_joined(2).wait_line("two machines")
        assert not site.has_lost_state()
