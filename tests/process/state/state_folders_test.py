"""A worker with the wrong state directory resets nothing, and one that returns too late keeps its results."""
import base64
import json
import re
import shutil
import subprocess

import pytest

from tests.harness.cluster import Cluster, binary
from tests.harness.load import Sink, Source
from tests.harness.process import Process, free_port, on_small_disk, wait_until
from tests.harness.stateful import cut_power, pair, placement_field, placement_of, wait_in_sync
from tests.harness.webhook import Webhook
from tests.process.scaling import rescale_state_test as rescaling
from tests.process.state.state_copies_test import PROGRAM, Sum, cli, wait_for_doctor

NO_WAIT = ["--state-wait", "0"]
WRONG = "another or an empty state directory"
FILTER = 'stream F = SensorReading.from(mq, topic: "other").to(mq, topic: "passed", qos: 2)'


def restart(worker, *flags):
    """Kills the worker, and starts it with these flags instead of those of the last call."""
    worker.kill()
    worker.usual_flags = getattr(worker, "usual_flags", worker.flags)
    worker.flags = [*worker.usual_flags, *flags]
    worker.start()


def wait_for_advice(cluster, name="p"):
    def has_advice():
        found = cluster.placements_of("g")[name]
        return found["status"] == "WaitingForState" and WRONG in found["error"] and found["error"]

    return wait_until(has_advice, what="the pipeline to wait for the directory")


def set_aside(cluster):
    return sorted(path for path in cluster.folder.glob("**/*.aside-*") if path.is_file())


def salvage(*words):
    done = subprocess.run([binary(), "salvage", *words], capture_output=True, text=True, check=False, cwd="/")
    return done.returncode, [json.loads(line) for line in done.stdout.splitlines()], done.stderr


def contents(folder):
    return {path: path.read_bytes() for path in folder.glob("**/*") if path.is_file() and "aside" in str(path)}


# ---- Another or an empty directory ----


def test_state_waits_for_its_directory_and_a_filter_does_not(tmp_path):
    with Cluster(coordinators=1, workers=1, coordinator_flags=NO_WAIT) as cluster:
        total, (worker,) = Sum(cluster), cluster.workers
        cluster.deploy("f", {"p": {"source": FILTER}})
        assert len(list(cluster.folder.glob("perun-state/w1/*.journal"))) == 2
        for directory in tmp_path / "empty", "off":
            restart(worker, "--state-dir", directory)
            wait_until(lambda: worker.api.get("/readyz").status == 200, what="the worker to join")
            assert wait_for_advice(cluster).endswith("perun release g/p")
            wait_until(lambda: cluster.placements()["f/p"][1] == "Running", what="the filter to run")
            total.source.publish(10).wait_acked()
        assert "perun release g/p" in worker.process.wait_line(" state_dir_wrong ")
        wait_for_doctor(cluster, WRONG)
        passed = Sink(cluster.broker.port, ["passed"], client_id="test-passed")
        other = Source(cluster.broker.port, ["other"], client_id="test-other").publish(3)
        assert passed.wait_distinct(3)
        passed.close(), other.close()
        restart(worker)
        total.feed()
        assert total.results.results["out/fives"][-1]["sum"] == sum(range(total.source.sent))
        assert cluster.placements_of("g")["p"]["states_lost"] == 0
        total.source.close(), total.results.close()


def test_replaced_disk_needs_one_release_and_the_old_disk_is_kept():
    with Cluster(coordinators=1, workers=1) as cluster:
        total, (worker,), folder = Sum(cluster), cluster.workers, cluster.folder / "perun-state" / "w1"
        worker.kill()
        folder.rename(folder.with_name("old"))
        worker.start()
        cli(cluster, *wait_for_advice(cluster).split("perun ")[-1].split())
        total.feed()
        restart(worker)
        total.check(missing=range(10))
        restart(worker, "--state-dir", folder.with_name("old"))
        wait_for_advice(cluster)
        cli(cluster, "release", "g")
        assert wait_until(lambda: set_aside(cluster))[0].parent.name == "old"


def test_a_current_copy_of_the_directory_runs_and_an_older_one_waits(tmp_path):
    with Cluster(coordinators=1, workers=1, coordinator_flags=NO_WAIT) as cluster:
        (worker,), folder = cluster.workers, cluster.folder / "perun-state" / "w1"
        shutil.copytree(folder, tmp_path / "before the rule")
        total = Sum(cluster)
        worker.process.terminate()
        shutil.copytree(folder, tmp_path / "moved")
        restart(worker, "--state-dir", tmp_path / "moved")
        total.feed()
        for outdated in folder, tmp_path / "before the rule":
            restart(worker, "--state-dir", outdated)
            wait_until(lambda: worker.api.get("/readyz").status == 200, what="the worker to join")
            wait_for_advice(cluster)
        restart(worker, "--state-dir", tmp_path / "moved")
        total.check()


def test_previous_primary_continues_if_the_promoted_standby_returns_empty(tmp_path):
    flags = ["--ping-misses", "600"]  # The frozen standby stays connected, and is promoted.
    with Cluster(coordinators=1, workers=2, coordinator_flags=flags, worker_flags=flags) as cluster:
        total, (primary, standby) = Sum(cluster), pair(cluster)
        standby.process.freeze()
        primary.kill()
        cluster.coordinators[0].process.wait_line("triggering failover")
        restart(standby, "--state-dir", tmp_path / "empty")
        primary.start()
        total.feed()
        assert total.results.results["out/fives"][-1]["sum"] == sum(range(total.source.sent))
        total.source.close(), total.results.close()


def test_a_known_worker_at_the_address_of_the_promoted_standby_does_not_replace_it():
    flags = ["--ping-misses", "600"]  # The frozen standby stays connected, and is promoted.
    with Cluster(coordinators=1, workers=3, coordinator_flags=flags, worker_flags=flags) as cluster:
        total, (primary, standby) = Sum(cluster), pair(cluster)
        (other,) = (worker for worker in cluster.workers if worker not in (primary, standby))
        other.kill()
        standby.process.freeze()
        primary.kill()
        cluster.coordinators[0].process.wait_line("triggering failover")
        standby.kill()
        other.port, standby.port = standby.port, other.port  # As when containers start in another order.
        other.start(), primary.start()
        wait_until(lambda: "at the same address" in (cluster.placements_of("g")["p"]["error"] or ""), what="the wait")
        standby.start()
        total.check()
        assert cluster.placements_of("g")["p"]["states_lost"] == 0


def test_swapped_directories_do_not_run_an_outdated_copy():
    with Cluster(coordinators=1, workers=2, coordinator_flags=NO_WAIT) as cluster:
        total, (primary, standby) = Sum(cluster), pair(cluster)
        standby.kill()
        total.feed()
        restart(primary, "--state-dir", cluster.folder / "perun-state" / standby.id)
        wait_for_advice(cluster)
        primary.kill()  # The wait must not expire while the worker restarts.
        restart(standby)
        wait_until(lambda: standby.api.get("/readyz").status == 200, what="the standby to join")
        restart(primary)
        total.check()


@pytest.mark.parametrize("stops_coordinator", [False, True])
def test_unnamed_worker_is_recognized_by_its_address(tmp_path, stops_coordinator):
    with Cluster(coordinators=1, workers=0, coordinator_flags=NO_WAIT) as cluster:
        argv = [binary(), "worker", "--port", free_port(), "--coordinator", cluster.coordinators[0].url, "--workdir"]
        right, wrong = (Process(name, [*argv, tmp_path / name], tmp_path) for name in ("right", "wrong"))
        (tmp_path / "right").mkdir(), (tmp_path / "wrong").mkdir()
        try:
            right.start().wait_line("Registered with coordinator")
            total = Sum(cluster)
            if stops_coordinator:  # The new worker then joins before the previous one is known to be lost.
                cluster.coordinators[0].kill()
            right.terminate()
            if stops_coordinator:
                cluster.coordinators[0].start()
            wrong.start()
            assert "at the same address" in wait_for_advice(cluster)
            total.source.publish(10).wait_acked()
            wrong.terminate()
            right.start()
            total.check()
        finally:
            right.kill(), wrong.kill()


def test_shards_and_a_shared_feed_wait_for_their_directory(tmp_path):
    with Cluster(coordinators=1, workers=1, coordinator_flags=NO_WAIT) as cluster:
        sums, events = rescaling.deploy(cluster, 2)
        rules = {name: {"source": PROGRAM.replace("out/fives", name), "feed": "one"} for name in ("a", "b")}
        cluster.deploy("shared", rules)
        restart(cluster.workers[0], "--state-dir", tmp_path / "empty")
        assert wait_for_advice(cluster, "p#1").endswith("perun release g/p#1")
        wait_for_doctor(cluster, "perun release shared/a")
        restart(cluster.workers[0])
        rescaling.check_exact(cluster, sums, events)
        wait_until(lambda: {status for _, status in cluster.placements().values()} == {"Running"})
        assert cluster.events_of("state_lost") == []
        restart(cluster.workers[0], "--state-dir", tmp_path / "replaced")
        for name in "p#0", "p#1":
            cli(cluster, *wait_for_advice(cluster, name).split("perun ")[-1].split())
        wait_for_doctor(cluster, "perun release shared/a")
        cli(cluster, "release", "shared/a")
        cluster.wait_running()


@pytest.mark.parametrize("is_released", [False, True])
def test_new_shards_wait_for_the_directory_of_a_replaced_one(tmp_path, is_released):
    unreachable = ["--advertise-address", f"http://127.0.0.1:{free_port()}"]
    with Cluster(coordinators=1, workers=1, worker_flags=unreachable, coordinator_flags=NO_WAIT) as cluster:
        (sums, events), (worker,) = rescaling.deploy(cluster, 1), cluster.workers
        spec = rescaling.group(2, rescaling.PROGRAM)
        cluster.api().put("pipeline-groups/g?wait=0&allow_duplicates=true&skip_check=true", spec).require_success()
        wait_until(lambda: set(placement_field(cluster, "status").values()) == {"Failed", "Stopped"})
        del worker.flags[-2:]
        restart(worker, "--state-dir", tmp_path / "empty")
        advice = wait_for_advice(cluster, "p#1")
        if is_released:
            cli(cluster, *advice.split("perun ")[-1].split())
            rescaling.wait_for_shards(cluster, 2)
            sums.close(), events.close()
        restart(worker)
        if is_released:
            wait_until(lambda: set_aside(cluster), what="the journal of the replaced shard to be set aside")
        else:
            rescaling.check_exact(cluster, sums, events)


def test_empty_worker_joins_while_its_standby_has_the_state():
    with Cluster(coordinators=1, workers=2) as cluster:
        total, (primary, standby) = Sum(cluster), pair(cluster)
        primary.kill(), standby.kill()
        shutil.rmtree(cluster.folder / "perun-state" / primary.id)
        primary.start(), standby.start()
        total.check()
        wait_in_sync(cluster)


def test_worker_on_a_tmpfs_joins_by_itself(tmp_path):
    with Cluster(coordinators=1, workers=1) as cluster:
        (worker,) = cluster.workers
        worker.prefix = on_small_disk(tmp_path / "disk")
        restart(worker, "--state-dir", tmp_path / "disk" / "state")
        wait_until(lambda: worker.api.get("/readyz").status == 200, what="the worker to join")
        total = Sum(cluster)
        worker.kill()
        worker.start()
        total.check(missing=range(10))


def test_worker_does_not_start_without_a_writable_directory(tmp_path):
    argv = [binary(), "worker", "--port", "0", "--coordinator", f"http://127.0.0.1:{free_port()}", "--workdir"]
    done = subprocess.run([*argv, tmp_path / "missing"], capture_output=True, text=True, timeout=30, check=False)
    assert done.returncode == 1 and "--state-dir off" in done.stdout


# ---- Returning too late ----

PAD = "x" * 1000
QUEUED = f"""
connector hook = http(url: "file:url", token: "file:token")
stream In = SensorReading.from(mq, topic: "in/0")
stream Count = In.partition_by(sensor).aggregate(n: count())
stream Echo = In.to(mq, topic: "out/fives", qos: 2)
stream Text = In.emit(seq, pad: "{PAD}").to(hook)
stream Binary = In.where(seq == 12).to(hook, format: "bytes", payload: [255, 0, 10])
"""


@pytest.mark.parametrize("ending", ["standby", "rescaled", "shared"])
def test_late_worker_keeps_its_undelivered_results(tmp_path, ending):
    """The worker becomes the standby, or its copy is released because other shards have replaced the instance."""
    flags = ["--secrets-dir", tmp_path]
    with Webhook() as hook, Cluster(
        coordinators=1, workers=2, worker_flags=flags, coordinator_flags=NO_WAIT
    ) as cluster:
        (tmp_path / "url").write_text(hook.url), (tmp_path / "token").write_text("secret")
        rules = {"p": {"source": QUEUED, "partition_key": "sensor"}}
        if ending == "shared":
            rules = {
                "p": {"source": QUEUED, "feed": "one"},
                "q": {"source": PROGRAM.replace("out/", ""), "feed": "one"},
            }
        cluster.add_mqtt_connector()
        cluster.deploy("g", rules)
        echo, source = Sink(cluster.broker.port, ["out/fives"]), Source(cluster.broker.port, ["in/0"])
        late, other = pair(cluster)
        other.kill()
        hook.respond = lambda _: 503
        for _ in range(3):
            assert echo.wait_distinct(source.publish(500).sent)
        cli(cluster, "pause", "g")
        wait_until(lambda: placement_field(cluster, "paused")["p"], what="the pause")
        source.publish(7).close(), echo.close()
        wait_until(
            lambda: b'"seq":1506' in next(cluster.folder.glob(f"*/{late.id}/*.journal")).read_bytes().replace(b" ", b"")
        )
        late.process.terminate() if ending == "shared" else late.kill()
        other.start()
        cluster.wait_events("state_lost", 1)
        hook.respond = lambda _: 200
        cli(cluster, "resume", "g")
        if ending == "rescaled":
            wait_until(lambda: placement_of(cluster)[1] == "Running")
            path, spec = "pipeline-groups/g?wait=9&allow_duplicates=true", rescaling.group(2, QUEUED)
            wait_until(lambda: cluster.api().put(path, spec).status == 200, what="the backlog to end", every=0.2)
            rescaling.wait_for_shards(cluster, 2)
        late.start()
        (file,) = wait_until(lambda: set_aside(cluster), what="the journal to be set aside")
        restart(late)
        wait_for_doctor(cluster, f"worker {late.id}: a journal was set aside: {file}")
        command = re.search(r"`perun salvage (.*?)`", cli(cluster, "doctor"))[1]

        before = contents(file.parent)
        status, results, summary = salvage(command)
        assert status == 0 and "Unprocessed inputs: 7" in summary and contents(file.parent) == before
        assert salvage(file.parent)[1] == results
        queued = [r for r in results if r["connector"] == "hook"]
        assert [json.loads(r["payload"])["seq"] for r in queued if "payload" in r] == list(range(1500))
        assert [base64.b64decode(r["payload_base64"]) for r in queued if "payload" not in r] == [b"\xff\0\n"]
        assert {(r["group"], r["pipeline"]) for r in queued} == {("g", "p")}
        assert [json.loads(r["payload"])["seq"] for r in salvage("--inputs", command)[1]] == list(range(1500, 1507))

        if ending == "shared":  # After a graceful stop, a replay cannot regenerate any segment.
            next(file.parent.glob("*.aside-1.queue/*")).unlink()
            status, readable, summary = salvage(command)
            assert status == 1 and 0 < len(readable) < len(results) and "cannot be read" in summary
        file.unlink()
        assert "set aside" not in cli(cluster, "doctor")


def test_failovers_a_power_cut_a_reset_and_a_deletion_set_nothing_aside():
    """After the power cut, the pipeline continues from the newer copy, which includes the other one."""
    with Cluster(coordinators=1, workers=2, worker_flags=["--state-sync=false"]) as cluster:
        total = Sum(cluster)
        restart(pair(cluster)[0])
        total.feed()
        for worker in pair(cluster):
            worker.process.freeze()
        for worker in cluster.workers:
            worker.kill()
            cut_power(next(cluster.folder.glob(f"perun-state/{worker.id}/*.journal")))
        for worker in cluster.workers:
            worker.start()
        cluster.wait_events("state_lost", 1)
        total.feed()
        total.source.close(), total.results.close()
        standby = pair(cluster)[1]
        standby.kill()
        cli(cluster, "reset-state", "g/p", "--yes")
        standby.start()
        wait_in_sync(cluster)
        assert cluster.api().discard_group("g").status < 300
        wait_until(lambda: not list(cluster.folder.glob("perun-state/*/*.journal")), what="the release")
        assert set_aside(cluster) == []


def test_salvage_refuses_other_files(tmp_path):
    (tmp_path / "text").write_text("not a journal")
    assert [salvage(*words)[:2] for words in ([], [tmp_path / "text"], [tmp_path / "missing"], [tmp_path])] == [
        (2, []),
        (1, []),
        (1, []),
        (1, []),
    ]
