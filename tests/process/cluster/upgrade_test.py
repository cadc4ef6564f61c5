"""Tests that this version continues from the files of the supported releases. See tests/upgrade/README.md."""
import collections
import contextlib
import json
import re
import shutil

import pytest

from tests.harness.cluster import Broker
from tests.harness.grown_site import GrownSite
from tests.harness.process import ROOT, wait_until
from tests.upgrade import stopped_cluster
from tests.upgrade.checkpoints import results_by_stream, simulate
from tests.upgrade.stopped_cluster import BROKER_PORT, LOG_ALL, SITE_PORT, Client, FixedCluster
from tests.upgrade.stopped_cluster import check_outputs, check_sessions_continued, fixed_ports, perun
from tests.upgrade.stopped_cluster import restamp_votes, resume_paused_rule, site_api, unpack

CLUSTERS, SITES = (sorted(ROOT.glob(f"tests/upgrade/*/{kind}*.tar.xz")) for kind in ("cluster", "site"))
CONTROL_FORMAT = int(re.search(r"#define CONTROL_FORMAT (\d+)", (ROOT / "common/base/version.h").read_text())[1])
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


@pytest.mark.parametrize("program", CHECKPOINTS, ids=lambda path: f"{path.parts[-3]}-{path.stem}")
def test_a_sliding_ema_keeps_its_values_if_no_other_aggregate_buffers_any(program, tmp_path):
    start, events = program.with_suffix(".evt").read_text().removeprefix("# ").split("\n", 1)
    (tmp_path / "sites.csv").write_text(program.with_name("sites.csv").read_text())
    (tmp_path / "p.vpl").write_text(program.read_text().replace(", all: collect(mixed)", ""))
    found = simulate(tmp_path / "p.vpl", events, start, "--state", program.with_suffix(".checkpoint.json"))
    found, expected = results_by_stream(found), results_by_stream(program.with_suffix(".out").read_text().splitlines())
    assert "Sliding.all" not in found
    for stream in "Sliding", "CountSliding", "Trailing", "TrailingCount":
        assert found[f"{stream}.ema"] == expected[f"{stream}.ema"] != []


@pytest.mark.parametrize("release", ["0.5.1", "0.6.0"])
def test_a_simulation_from_a_checkpoint_has_the_current_results(release):
    """A message whose `type` is the name of a stream was dropped by these releases."""
    program = ROOT / f"tests/upgrade/{release}/checkpoints/processing_time.vpl"
    start, events = program.with_suffix(".evt").read_text().removeprefix("# ").split("\n", 1)
    events = events.replace(">in {", '>in {"type": "Running", ')
    found = simulate(program, events, start, "--state", program.with_suffix(".checkpoint.json"))
    assert by_stream(found)["Count"] == by_stream(program.with_suffix(".out").read_text().splitlines())["Count"] != []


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


def scenario_of(archive):
    return json.loads(archive.with_name(archive.name.replace(".tar.xz", ".json")).read_text())


def for_each(archives, having="expected"):
    """Runs a test with each archive whose scenario has the field `having`."""
    archives = [archive for archive in archives if having in scenario_of(archive)]
    assert archives
    return pytest.mark.parametrize("archive", archives, ids=lambda path: f"{path.parent.name}-{path.name[:-7]}")


def restore(backup, data_dirs):
    """Replaces the coordinators' directories. Only the first coordinator gets the backup."""
    for data_dir in data_dirs:
        shutil.rmtree(data_dir)
    perun("backup", "restore", backup, "--passphrase-file", backup.with_name("passphrase"), "--data-dir", data_dirs[0])


def check_opened_in_place(api, scenario, data_dirs, lines):
    """The coordinators must continue their own Raft logs, and raise their format."""
    assert not [line for line in lines if re.search("directory_(adopted|copied)", line)]
    if "cluster_id" in scenario:
        assert api.get("/health").json["cluster_id"] == scenario["cluster_id"]
    wait_format_raised(data_dirs)


def wait_format_raised(data_dirs):
    wait_until(lambda: all(int((d / "node").read_text().split()[-2]) >= CONTROL_FORMAT for d in data_dirs), 60)


def check_continues_from_backup(api, broker, scenario):
    """Compares the rules of plant.py, which receive the last inputs right after those in the backup."""
    expected, group = scenario["expected_from_backup"], scenario["paused_rule"].split("/")[0]

    def release():
        """Without a release, a pipeline waits 15 s for a newer copy of its state."""
        placements = api.get(f"pipeline-groups/{group}").json["placements"]
        waiting = [p["pipeline_name"] for p in placements if p["status"] not in ("Running", "Paused")]
        for name in waiting:
            api.post(f"pipelines/{group}/{name}/release")
        return not waiting

    client = Client([broker], retain=False)  # A rule that has lost its session may count retained messages again.
    wait_until(release, 60, "the restored pipelines")
    resume_paused_rule(api, client, scenario)
    client.publish(scenario["after"])
    client.wait_for(expected)
    check_outputs({topic: found for topic, found in client.close().items() if topic in expected}, expected)


def check_current_results(client):
    """The rules of plant.py have replayed their journals. A later `or` alarm clears, and a later spike is not growth."""
    last, used = max(client.outputs["out/counter"])
    changes = [(90, 1), (10, 2**32), (10, 3)]
    fields = [{"n": last + i, "k": "new", "a": a, "meter": 5000 + last + up} for i, (a, up) in enumerate(changes, 1)]
    expected = {
        "out/or_alarm": [[last + 1, "raised"], [last + 2, "cleared"]],
        "out/counter": [[last + 1, used + 1], [last + 2, used + 1], [last + 3, used + 3]],
    }
    client.outputs.clear()
    client.publish(stopped_cluster.encode(("plant", message) for message in fields))
    client.wait_for(expected)
    check_outputs({topic: found for topic, found in client.close().items() if topic in expected}, expected)


@for_each(CLUSTERS)
def test_a_cluster_continues_in_place(tmp_path, archive):
    sessions, scenario = unpack(archive, tmp_path), scenario_of(archive)
    assert list(tmp_path.glob("w*/*.queue/*"))
    restamp_votes(tmp_path)
    with fixed_ports(), FixedCluster(tmp_path) as cluster:

        def check_running():
            lines = [line for coordinator in cluster.coordinators for line in coordinator.process.lines]
            check_opened_in_place(cluster.api(), scenario, [c.data_dir for c in cluster.coordinators], lines)

        stopped_cluster.check_continues(cluster, scenario, sessions, check_running)


@for_each(CLUSTERS)
def test_a_cluster_continues_from_its_backup_and_its_workers(tmp_path, archive):
    sessions = unpack(archive, tmp_path)
    with fixed_ports(), FixedCluster(tmp_path) as cluster:
        data_dirs = [c.data_dir for c in cluster.coordinators]
        restore(tmp_path / "cluster.backup", data_dirs)
        stopped_cluster.check_continues(cluster, scenario_of(archive), sessions, lambda: wait_format_raised(data_dirs))


@for_each(CLUSTERS, having="expected_from_backup")
def test_a_cluster_continues_from_its_backup_alone(tmp_path, archive):
    unpack(archive, tmp_path)
    for lost in *tmp_path.glob("w?"), tmp_path / "broker":
        shutil.rmtree(lost)
    with fixed_ports(), FixedCluster(tmp_path) as cluster:
        restore(tmp_path / "cluster.backup", [c.data_dir for c in cluster.coordinators])
        check_continues_from_backup(cluster.start().api(), cluster.brokers[0], scenario_of(archive))


@contextlib.contextmanager
def stopped_site(folder):
    """Yields the site and its running broker."""
    with fixed_ports(), GrownSite(folder) as site:
        site.port, site.api = SITE_PORT, site_api(folder)
        broker = Broker(folder, BROKER_PORT, LOG_ALL).start()
        site.callback(broker.stop)
        yield site, broker


def check_site_continues(site, broker, scenario, sessions, check_running=lambda: None):
    client = Client([broker])
    client.publish(scenario["queued"])
    machine = site.run(1, "perun run site --log-level info")
    resume_paused_rule(site.api, client, scenario)
    client.publish(scenario["after"])
    client.wait_for(scenario["expected"])
    wait_until(lambda: site.api.get("conditions").json["conditions"] == [], what="a healthy site")
    assert not site.has_lost_state()
    check_running()
    assert machine.terminate() == 0
    check_outputs(client.close(), scenario["expected"])
    check_sessions_continued(sessions, broker.process.lines)


@for_each(SITES)
def test_a_site_continues_in_place(tmp_path, archive):
    sessions, scenario = unpack(archive, tmp_path), scenario_of(archive)
    restamp_votes(tmp_path)
    with stopped_site(tmp_path) as (site, broker):

        def check_running():
            check_opened_in_place(site.api, scenario, [tmp_path / "site/.perun/coordinator"], site.machines[1].lines)

        check_site_continues(site, broker, scenario, sessions, check_running)


@for_each(SITES, having="paused_rule")
def test_a_journal_repeats_no_result_and_later_inputs_get_the_current_results(tmp_path, archive):
    scenario = scenario_of(archive)
    expected = {topic: scenario["expected"][topic] for topic in ("out/or_alarm", "out/counter")}
    unpack(archive, tmp_path)
    restamp_votes(tmp_path)
    with stopped_site(tmp_path) as (site, broker):
        client = Client([broker])
        client.publish(scenario["queued"] + scenario["after"])
        site.run(1, "perun run site")
        client.wait_for(expected)
        check_outputs({topic: sorted(client.outputs[topic]) for topic in expected}, expected)
        check_current_results(client)


@for_each(SITES)
def test_a_site_continues_from_its_backup_and_its_worker(tmp_path, archive):
    sessions = unpack(archive, tmp_path)
    restore(tmp_path / "site.backup", [tmp_path / "site/.perun/coordinator"])
    with stopped_site(tmp_path) as (site, broker):
        check_site_continues(site, broker, scenario_of(archive), sessions)


@for_each(SITES, having="expected_from_backup")
def test_a_site_continues_from_its_backup_alone(tmp_path, archive):
    unpack(archive, tmp_path)
    for lost in "site/.perun/worker", "broker":
        shutil.rmtree(tmp_path / lost)
    restore(tmp_path / "site.backup", [tmp_path / "site/.perun/coordinator"])
    with stopped_site(tmp_path) as (site, broker):
        site.launch(1, "perun run site")
        check_continues_from_backup(site.api, broker, scenario_of(archive))


@for_each([archive for archive in SITES if archive.name == "site.tar.xz"])
def test_a_copy_of_a_site_continues_and_accepts_its_join_file(tmp_path, archive):
    sessions = unpack(archive, tmp_path)
    with stopped_site(tmp_path) as (site, broker):
        check_site_continues(
            site, broker, scenario_of(archive), sessions, lambda: site.start_joined(2).wait_line("two machines")
        )
