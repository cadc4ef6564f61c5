"""Tests what a service manager and an administrator do to a site: signals, copies, moves and a change of the format."""
import os
import pathlib
import shutil
import signal
import subprocess

import pytest

from tests.harness.certificates import client_context
from tests.harness.cluster import Cluster, binary
from tests.harness.http import Api
from tests.harness.load import Source
from tests.harness.process import free_port, on_small_disk, wait_until
from tests.harness.run_process import RunProcess
from tests.harness.stateful import PROGRAM, RATE, Results, cut_power, deploy, differences, finish, pair, with_state_dirs
from tests.process.cli import run_test
from tests.process.cli.run_test import contents, crash, perun

plant = run_test.plant
COPY_WARNING = "this directory is a copy"


def conditions(api, kind):
    return [c for c in api.get("conditions").json["conditions"] if c["type"] == kind]


def problems(site):
    lines = [line for line in site.lines if COPY_WARNING not in line]
    return [line for line in lines if "warning" in line.lower() or "error" in line]


def test_a_site_is_exact_across_sigterm_to_every_process_and_copies(tmp_path, plant):
    def copy_state(command):
        """Leaves a copy as another machine would find it."""
        subprocess.run(f"mv state original && {command} && rm -r original", shell=True, cwd=tmp_path, check=True)
        for journal in tmp_path.glob("state/worker/*.journal"):
            cut_power(journal)

    def make_progress():
        assert results.wait_distinct(results.distinct() + 3)
        assert conditions(site.api, "state_lost") == [] and problems(site) == []

    connector = f'connector mq = mqtt(host: "127.0.0.1", port: {plant.broker.port}, qos: 2)'
    (tmp_path / "p.vpl").write_text(connector + PROGRAM)
    results = Results(plant.broker.port, qos=2)
    # Only the seal of a graceful stop keeps an unsynced journal intact on another machine.
    site = RunProcess(tmp_path, "p.vpl", "--state-dir", "state", "--state-sync=false")
    with site:
        source = Source(plant.broker.port, ["in/0"]).start(RATE // 10)
        make_progress()
        children = site.children()
        for pid in children.values():
            os.kill(pid, signal.SIGTERM)
        make_progress()
        assert site.children() == children
        for number in signal.SIGHUP, signal.SIGTERM:
            site.signal(number)
        assert site.wait() == 0 and site.wait_line("Stopped.") and problems(site) == []
    copy_state("cp -r original state")
    site = RunProcess(tmp_path, "p.vpl", "--state-dir", "state")
    with site:
        site.wait_line(COPY_WARNING)
        make_progress()
        crash(site)
    copy_state("mkdir state && tar -C original -c . | tar -C state -x")
    with site:
        expected = finish(source, results)
        assert differences(results.results, expected) == []
        assert conditions(site.api, "state_lost") == [] and problems(site) == []


@pytest.mark.parametrize("loses_last_disk", [False, True])
def test_a_copied_coordinator_continues_from_a_primary_that_had_no_standby(tmp_path, loses_last_disk):
    """The workers stop one after another, so only the last one has the newest state."""
    with with_state_dirs(Cluster(coordinators=1, workers=2), tmp_path) as cluster:
        coordinator = cluster.coordinators[0]
        deploy(cluster, params={"qos": "2"})
        first, last = pair(cluster)
        results, source = Results(cluster.broker.port, qos=2), Source(cluster.broker.port, ["in/0"]).start(RATE // 10)
        for node in first, last:
            assert results.wait_distinct(results.distinct() + 3) and node.process.terminate() == 0
        assert coordinator.process.terminate() == 0
        coordinator.data_dir = shutil.copytree(coordinator.data_dir, tmp_path / "copy")
        if loses_last_disk:
            shutil.rmtree(tmp_path / last.id)
            coordinator.flags += ["--state-wait", "1"]
        for node in coordinator, first, last:
            node.start()
        cluster.wait_standbys("g")
        assert bool(cluster.events_of("state_lost")) == loses_last_disk
        if loses_last_disk:
            source.close(), results.close()
        else:
            assert differences(results.results, finish(source, results)) == []


def test_a_copy_from_before_the_cluster_grew_is_refused():
    with Cluster(coordinators=1, workers=0, broker=False, key="k" * 32) as cluster:
        first, older = cluster.coordinators[0], cluster.folder / "older"
        assert first.process.terminate() == 0
        shutil.copytree(first.data_dir, older)
        first.start()
        second = type(first)(cluster, 2, cluster.backend.new_port("coordinator"), ["--join", first.url])
        cluster.coordinators.append(second.start())
        cluster.wait_voters()
        first.kill()
        first.data_dir, before = older, contents(older)
        first.start(wait=False).process.wait_line("another coordinator is connecting")
        assert first.process.wait() == 1 and contents(older) == before


@pytest.mark.parametrize("part", [".", "coordinator", "worker"])
def test_a_replaced_state_directory_is_failing_until_it_returns(tmp_path, plant, part):
    def health():
        return site.api.get("conditions").json["health"]

    path, away = (plant.site / ".perun" / part).resolve(), tmp_path / "away"
    with RunProcess(tmp_path, "site", "--watch") as site:
        assert plant.add_one() == 1
        path.rename(away)
        shutil.copytree(away, path)
        before = contents(path)
        wait_until(lambda: health() == "failing", what="the failing health")
        assert f"was moved to {away}" in conditions(site.api, "directory_moved")[0]["cause"]
        assert plant.add_one() == 2
        # A new pipeline, and a restart of the worker, would write journals.
        worker = {".": away / "worker", "worker": away}.get(part, plant.site / ".perun/worker")
        journals = set(worker.glob("*.journal"))
        spec = {"pipelines": [{"name": "p", "source": "stream N = timer(1h).aggregate(n: count())"}]}
        assert site.api.put("pipeline-groups/new?wait=9", spec).json["status"] == "running"
        wait_until(lambda: set(worker.glob("*.journal")) > journals, what="the new journal")
        (plant.site / "beat.vpl").write_text("stream Beat = timer(1h)\n")
        os.kill(site.worker_pid, signal.SIGKILL)
        site.wait_line("restarting it" if part == "coordinator" else "the worker cannot restart until")
        assert contents(path) == before
        shutil.rmtree(path)
        away.rename(path)
        site.wait_line("pipeline beat: created")
        assert plant.add_one() == 3
        wait_until(lambda: health() != "failing", what="the recovery")
        assert conditions(site.api, "state_lost") == []


def test_a_backup_saves_the_state_of_a_deleted_directory(tmp_path, plant):
    with RunProcess(tmp_path, "site") as site:
        assert plant.add_one() == 1
        shutil.rmtree(plant.site / ".perun")
        assert plant.add_one() == 2
        assert "was deleted" in wait_until(lambda: conditions(site.api, "directory_moved"))[0]["cause"]
        assert perun(tmp_path, "backup", "save", "saved", "--server", site.url).returncode == 0
        assert site.terminate() == 1 and site.wait_line("worker was deleted; move it back or restore a backup")
    assert not (plant.site / ".perun").exists()
    assert perun(tmp_path, "backup", "restore", "saved", "--data-dir", "restored").returncode == 0
    shutil.copytree(tmp_path / "restored", plant.site / ".perun/coordinator")
    with RunProcess(tmp_path, "site", env={"PERUN_STATE_WAIT": "1"}) as site:
        assert "restored from a backup" in site.wait_line("State:") and plant.add_one() == 3


def test_disk_that_fills_while_the_journal_grows_damages_no_record(tmp_path, plant):
    connector = f'connector mq = mqtt(host: "127.0.0.1", port: {plant.broker.port}, qos: 2)'
    (tmp_path / "p.vpl").write_text(connector + PROGRAM)
    results, site = Results(plant.broker.port, qos=2), RunProcess(tmp_path, "p.vpl", "--state-dir", "state")
    (tmp_path / "state").mkdir()
    site.argv[:0] = on_small_disk(tmp_path / "state/worker")
    with site:
        source = Source(plant.broker.port, ["in/0"]).publish(5)
        assert results.wait_distinct(1)
        disk = pathlib.Path(f"/proc/{site.pid}/root{tmp_path}/state/worker")
        # The free space ends within the zeros of the journal's second extent.
        (disk / "ballast").write_bytes(bytes(shutil.disk_usage(disk).free - 20480))
        source.publish(900).wait_acked()
        site.wait_line("No space left on device")
        since = len(site.lines)
        os.kill(site.worker_pid, signal.SIGKILL)
        site.wait_line("No space left on device", 60, site.lines.index(site.wait_line("restarting it", 60, since)))
        (disk / "ballast").unlink()
        expected = finish(source, results)
        assert differences(results.results, expected) == []
        assert not list(disk.glob("*.aside-*")) and not any("state reset" in line for line in site.lines)


def test_only_a_lone_site_without_another_key_uses_the_key_of_the_service(tmp_path):
    def statuses(*flags):
        """Returns the responses to a request without a key, and to one with the key of the service."""
        with RunProcess(tmp_path, "site", "--watch", *flags, env=env) as site:
            url = site.wait_line("Dashboard: ").split()[-1]
            tls = client_context(tmp_path / "site/.perun/cluster") if "--advertise" in flags else None
            assert bool(problems(site)) != key_file.exists() and not any(key in line for line in site.lines)
            return [Api(url, presented, tls=tls).get("workers").status for presented in (None, key)]

    def refusal():
        argv = [binary(), "run", "site", "--port", "0"]
        result = subprocess.run(argv, cwd=tmp_path, env=env, capture_output=True, text=True, timeout=60)
        assert result.returncode == 1 and f"cannot use the key in {key_file}" in result.stderr
        return result.stderr

    key, key_file = "s" * 64, tmp_path / "site.key"
    env = {"PERUN_SITE_KEY_FILE": str(key_file), "PERUN_API_KEY": ""}
    (tmp_path / "site").mkdir()
    assert statuses() == [200, 200]
    key_file.symlink_to("missing")
    refusal()
    key_file.unlink()
    for content in "\n", f"{key}\n{key}\n":
        key_file.write_text(content)
        assert "one line with a key" in refusal()
    key_file.write_text(key + "\n")
    assert statuses() == [401, 200]
    assert statuses("--api-key", "another") == [401, 401]
    assert statuses("--advertise", "127.0.0.1", "--port", free_port(3)) == [401, 401]
