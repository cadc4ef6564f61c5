"""Tests that this version continues from the files of every release. See tests/upgrade/README.md."""
import collections
import contextlib
import json
import re
import shutil

import pytest

from tests.harness.cluster import Broker
from tests.harness.http import Api
from tests.harness.process import ROOT, wait_until
from tests.harness.site import Site
from tests.upgrade import stopped_cluster
from tests.upgrade.checkpoints import simulate
from tests.upgrade.stopped_cluster import FixedCluster, fixed_ports, perun, unpack

RELEASES = sorted(path.parent for path in ROOT.glob("tests/upgrade/*/cluster.json"))
CHECKPOINTS = sorted(ROOT.glob("tests/upgrade/*/checkpoints/*.vpl"))
# The aggregates, operators and window kinds that no release has yet. Empty this set when you add a release's fixtures.
UNRELEASED = set()
# How a program spells the constructs that have no name of their own.
SPELLINGS = {
    "match": r" -> ",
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


def resume(program, edited):
    start, events = program.with_suffix(".evt").read_text().removeprefix("# ").split("\n", 1)
    return simulate(edited, events, start, "--state", program.with_suffix(".checkpoint.json"))


@pytest.mark.parametrize("program", CHECKPOINTS[2:], ids=lambda path: f"{path.parts[-3]}-{path.stem}")
def test_a_checkpoint_gives_the_results_of_an_uninterrupted_run(program):
    assert by_stream(resume(program, program)) == by_stream(program.with_suffix(".out").read_text().splitlines())


@pytest.mark.parametrize("is_strict", [False, True], ids=["unchanged", "strict"])
@pytest.mark.parametrize("program", CHECKPOINTS[:2], ids=lambda path: path.stem)
def test_a_checkpoint_of_0_2_0_gives_its_results_except_for_two_changes(tmp_path, program, is_strict):
    """Only a strict `increase` treats each drop as a reset. A held value causes further results without events, in
    which totals are null."""
    edited = shutil.copytree(program.parent, tmp_path / "copy") / program.name
    if is_strict:
        edited.write_text(program.read_text().replace("increase(v)", "increase(v, strict: true)"))
    found = by_stream(resume(program, edited))
    expected = by_stream(program.with_suffix(".out").read_text().splitlines())
    for stream, outputs in expected.items():
        if "time_avg" in outputs[0]:
            assert all(output["n"] == 0 for output in found[stream][len(outputs) :])
            del found[stream][len(outputs) :]
        for old, new in zip(outputs, found[stream]):
            if "time_avg" in old and old["n"] == 0:
                del old["sum"], old["increase"]
            elif "increase" in old and not is_strict:
                del old["increase"], new["increase"]
    assert found == expected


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


@pytest.mark.parametrize("start_from", ["data directories", "backup"])
@pytest.mark.parametrize("release", RELEASES, ids=lambda path: path.name)
def test_a_stopped_cluster_continues(tmp_path, release, start_from):
    sessions, scenario = unpack(release, tmp_path), json.loads((release / "cluster.json").read_text())
    with fixed_ports(), FixedCluster(tmp_path) as cluster:
        if start_from == "backup":
            for coordinator in cluster.coordinators:
                shutil.rmtree(coordinator.data_dir)
            perun("backup", "restore", release / "cluster.backup", "--data-dir", cluster.coordinators[0].data_dir)
        stopped_cluster.restore_shared_subscriptions(scenario["shared_subscriptions"])
        stopped_cluster.check_continues(cluster, scenario, sessions)


def test_a_standby_of_0_2_0_waits_for_its_primary(tmp_path):
    """A primary of 0.2.0 could continue alone before the coordinators recorded it, so its standby may be outdated."""
    release = ROOT / "tests/upgrade/0.2.0"
    unpack(release, tmp_path)
    with fixed_ports(), FixedCluster(tmp_path) as cluster:
        for coordinator in cluster.coordinators:
            coordinator.flags = [*coordinator.flags, "--reconnect-grace", "1"]
            coordinator.start(wait=False)
        cluster.wait_leader()
        cluster.workers[0].start()

        def statuses():
            return {status for _, status in cluster.placements().values()}

        wait_until(
            lambda: any("standby of perun 0.2.0" in event["why"] for event in cluster.events_of("standby_failed")),
            30,
            "the standby to decline",
        )
        wait_until(lambda: "WaitingForState" in statuses(), what="the wait for the primary")
        for worker in cluster.workers[1:]:
            worker.start()
        cluster.api().post("pipeline-groups/paused/resume").require_success()
        wait_until(lambda: statuses() == {"Running"}, 60, "all pipelines")
        assert cluster.events_of("state_lost") == []


def test_a_checkpoint_of_a_standalone_worker_continues_in_a_site(tmp_path):
    """Follows "Standalone workers" in docs/operations/upgrade.md."""
    program = ROOT / "tests/upgrade/0.2.0/checkpoints/event_time.vpl"
    checkpoint = json.loads(program.with_suffix(".checkpoint.json").read_text())
    with contextlib.ExitStack() as stack:
        broker = Broker(tmp_path).start()
        stack.callback(broker.stop)
        (tmp_path / "site").mkdir()
        shutil.copy(program.parent / "sites.csv", tmp_path / "site")
        (tmp_path / "site/p.vpl").write_text(re.sub(r"port: \d+", f"port: {broker.port}", program.read_text()))
        with Site(tmp_path, "site") as site:
            (placement,) = site.api.get("pipeline-groups/site").json["placements"]
            worker = Api(placement["worker_address"])
            route = f"/api/v1/pipelines/{placement['pipeline_id']}/restore"
            assert worker.post(route, {"checkpoint": {"version": 99}}).json["code"] == "invalid_checkpoint"
            assert worker.post(route, checkpoint).json["restored"]
            state = site.api.get("pipelines/site/p/state?stream=Running").json
            assert {entry["key"] for entry in state["entries"]} >= {"x", "y"}
