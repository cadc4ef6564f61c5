"""Tests that this version continues from the files of the supported releases. See tests/upgrade/README.md."""
import collections
import json
import re
import shutil
import subprocess

import pytest

from tests.harness.cluster import Broker, binary
from tests.harness.grown_site import GrownSite
from tests.harness.process import ROOT
from tests.harness.run_process import RunProcess
from tests.upgrade import stopped_cluster
from tests.upgrade.checkpoints import simulate
from tests.upgrade.stopped_cluster import BROKER_PORT, Client, FixedCluster
from tests.upgrade.stopped_cluster import contents, fixed_ports, refusal, unpack

RELEASES = [ROOT / "tests/upgrade" / version for version in ("0.5.1", "0.6.0")]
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
    assert by_stream(found) == expected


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


def follow_guide(folder, section, programs, data_dir=None):
    """Runs the commands of a section of the upgrade guide that start with one of `programs`. `data_dir` replaces the
    directory of a separate coordinator."""
    guide = (ROOT / "docs/operations/upgrade.md").read_text().split(f"\n## {section}\n")[1].split("\n#")[0]
    commands = re.findall(rf"^ *((?:{'|'.join(programs)}) .*)$", guide, re.MULTILINE)
    assert len(commands) == len(programs), guide
    for command in commands:
        command = re.sub("^perun", binary(), command.replace("/var/lib/perun/coordinator", str(data_dir)))
        subprocess.run(command.split(), cwd=folder, check=True, capture_output=True)


def remove_format(data_dir):
    """A marker without a format counts as older, so the directory is refused."""
    marker = data_dir / "node"
    marker.write_text(re.sub(" used .*", " used", marker.read_text()))


def test_a_site_of_an_older_format_continues_from_its_backup_and_its_worker(tmp_path):
    unpack(RELEASES[-1] / "site.tar.xz", tmp_path)
    (tmp_path / "site.backup").rename(tmp_path / "upgrade.backup")
    shutil.rmtree(tmp_path / "site/.perun/cluster")  # The section is for a site that has not grown.
    remove_format(tmp_path / "site/.perun/coordinator")
    scenario, before = json.loads((RELEASES[-1] / "site.json").read_text()), contents(tmp_path / "site")
    error = refusal(tmp_path, "run", "site", "--port", 0)
    assert "older version" in error and "upgrade.md" in error and contents(tmp_path / "site") == before
    follow_guide(tmp_path, "Upgrade a site", ["mv", "perun backup restore"])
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


@pytest.mark.parametrize("release", RELEASES, ids=lambda path: path.name)
def test_a_cluster_of_a_release_continues_from_its_backup_and_its_workers(tmp_path, release):
    sessions = unpack(release / "cluster.tar.xz", tmp_path)
    (tmp_path / "cluster.backup").rename(tmp_path / "upgrade.backup")
    scenario = json.loads((release / "cluster.json").read_text())
    assert list(tmp_path.glob("w*/*.queue/*"))
    with fixed_ports(), FixedCluster(tmp_path) as cluster:
        for coordinator in cluster.coordinators:
            remove_format(coordinator.data_dir)
            before = contents(coordinator.data_dir)
            error = refusal(tmp_path, *coordinator.argv()[1:])
            recovery = refusal(tmp_path, "coordinator", "recover", "--data-dir", coordinator.data_dir)
            assert "older version" in error and "older version" in recovery and contents(coordinator.data_dir) == before
            programs = ["mv", "perun backup restore"] if coordinator.id == 1 else ["mv"]
            follow_guide(tmp_path, "Upgrade a cluster", programs, coordinator.data_dir)
        stopped_cluster.restore_shared_subscriptions(scenario["shared_subscriptions"])
        stopped_cluster.check_continues(cluster, scenario, sessions)


@pytest.mark.parametrize("release", RELEASES, ids=lambda path: path.name)
def test_a_site_of_a_release_continues_and_accepts_its_join_file(tmp_path, release):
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
