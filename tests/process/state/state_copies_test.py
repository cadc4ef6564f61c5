"""A pipeline continues from a complete copy of its state, waits for one, or reports the loss (ADR 16)."""
import contextlib
import shutil
import subprocess
import threading

import pytest

from tests.harness.broker import Broker
from tests.harness.cluster import Cluster, binary
from tests.harness.load import Source
from tests.harness.process import Process, free_port, on_small_disk, wait_until
from tests.harness.stateful import SUMS, Results, deploy, pair, placement_field, placement_of, wait_in_sync
from tests.harness.webhook import Webhook
from tests.process.scaling import rescale_state_test as rescaling
from tests.upgrade.stopped_cluster import crc32c

PROGRAM = SUMS.replace('fives")', 'fives", qos: 2)')


class Sum:
    """Deploys a running sum and feeds it ten events at a time."""

    def __init__(self, cluster, source=PROGRAM, **fields):
        deploy(cluster, source, **fields)
        self.cluster = cluster
        self.results, self.source = Results(cluster.broker.port, qos=2), Source(cluster.broker.port, ["in/0"])
        self.feed()

    def feed(self):
        self.source.publish(10)
        assert self.results.wait_distinct(self.source.sent)

    def check(self, missing=()):
        self.feed()
        self.source.close()
        self.results.close()
        assert self.results.results["out/fives"][-1]["sum"] == sum(range(self.source.sent)) - sum(missing)
        losses = 1 if missing else 0
        assert len(self.cluster.wait_events("state_lost", losses)) == losses
        if missing:
            self.cluster.coordinators[0].process.wait_line(" state_lost ")


def wait_for_state_of(cluster, worker, name="p"):
    wait_until(
        lambda: placement_field(cluster, "status").get(name) == "WaitingForState"
        and placement_field(cluster, "error")[name].endswith(f": {worker.id}"),
        what=f"the pipeline to wait for {worker.id}",
    )


UNCHECKED = "&skip_check=true&allow_duplicates=true"


def update(cluster, source=PROGRAM, query="", **fields):
    spec = {"pipelines": [{"name": "p", "source": source, **fields}]}
    assert cluster.api().put(f"pipeline-groups/g?wait=0{query}", spec).status == 200


def cli(cluster, *words):
    argv = [binary(), *words, "--server", cluster.coordinators[0].url]
    return subprocess.run(argv, capture_output=True, text=True, check=False).stdout


def kill_all(cluster):
    for node in [*cluster.coordinators, *cluster.workers]:
        node.kill()


def journals(cluster):
    return sorted(path.parent.name for path in cluster.folder.glob("perun-state/*/*.journal"))


@pytest.mark.parametrize("returning", [0, 1], ids=["primary", "standby"])
def test_either_copy_suffices_after_everything_crashed(returning):
    with Cluster(coordinators=1, workers=2) as cluster:
        total, workers = Sum(cluster), pair(cluster)
        kill_all(cluster)
        cluster.coordinators[0].start()
        workers[returning].start()
        total.check()


def test_standby_is_complete_after_it_failed_together_with_the_coordinators():
    """The primary acknowledges no further input, so the broker redelivers them to the standby."""
    with Cluster(coordinators=1, workers=2) as cluster:
        total, (primary, standby) = Sum(cluster), pair(cluster)
        cluster.coordinators[0].kill()
        standby.kill()
        total.source.publish(10).wait_acked()
        primary.process.wait_line(" standby_lost ")
        primary.kill()
        cluster.coordinators[0].start()
        standby.start()
        total.check()


def test_diskless_workers_keep_their_state_while_they_are_lost():
    with Cluster(coordinators=1, workers=2, worker_flags=["--state-dir", "off"], relaxed_timeouts=False) as cluster:
        total, workers = Sum(cluster), pair(cluster)
        for worker in workers:
            worker.process.freeze()
        wait_until(lambda: placement_of(cluster)[1] == "WaitingForState", what="the pipeline to wait")
        for worker in workers:
            worker.process.thaw()
        wait_in_sync(cluster)
        total.check()


@pytest.mark.parametrize("ending", ["release", "delete", "wait"])
def test_ending_the_wait_continues_from_the_newest_spare(ending):
    with Cluster(coordinators=1, workers=2, coordinator_flags=["--state-wait", "0"]) as cluster:
        total, (primary, standby) = Sum(cluster, state={"wait": "forever"}), pair(cluster)
        standby.kill()
        total.feed()
        primary.process.terminate()
        standby.start()
        wait_for_state_of(cluster, primary)
        assert "perun release g/p" in cli(cluster, "doctor")
        if ending == "release":
            cli(cluster, "release", "g/p")
        elif ending == "delete":
            assert cluster.api().delete(f"workers/{primary.id}").status < 300
        else:
            update(cluster, state={"wait": 0})
        total.feed()
        wait_for_doctor(cluster, f"the copy on {standby.id}")
        primary.start()
        assert wait_in_sync(cluster) == primary.id
        total.check(missing=range(10, 20))


def test_journal_is_replayed_with_its_own_program_and_has_no_secrets():
    with Cluster(coordinators=1, workers=1) as cluster:
        cluster.add_mqtt_connector("other", username="u", password="swordfish")
        params = {"url": f"{cluster.coordinators[0].url}/swordfish?key=swordfish", "token": "swordfish"}
        cluster.api().post("connectors", {"name": "hook", "connector_type": "http", "params": params}).require_success()
        source = PROGRAM.replace(".to(mq", ".to(other") + "stream Never = Sums.where(seq < 0).to(hook)"
        total = Sum(cluster, source)
        cluster.workers[0].kill()
        assert b"swordfish" not in next(cluster.folder.glob("perun-state/w1/*.journal")).read_bytes()
        wait_until(lambda: not placement_of(cluster)[0], what="the pipeline to lose its worker")
        update(cluster, source + '\nstream Other = SensorReading.where(seq < 0).to(mq, topic: "other")')
        cluster.workers[0].start()
        total.check()


def with_unknown_record(content):
    """Changes the kind of the first record in the journal's last block, as if a later release had written it."""
    data, at = bytearray(content), 128 + int.from_bytes(content[120:124], "little")
    while length := int.from_bytes(data[at : at + 4], "little"):
        last, end = at, at + 8 + length
        at = end + 56  # A trailer follows each block.
    data[last + 8 + 30] = 200
    data[last + 4 : last + 8] = crc32c(data[last : last + 4] + data[last + 8 : end]).to_bytes(4, "little")
    return data


def block(cluster, worker, fault):
    """Makes the stopped worker's journal unreadable, even for root. Returns the path and a function that undoes it."""
    journal = next(cluster.folder.glob(f"perun-state/{worker.id}/*.journal"))
    content = journal.read_bytes()
    journal.unlink()
    if fault == "directory":  # Opening succeeds, and reading fails.
        journal.mkdir()
    elif fault == "loop":  # Opening fails.
        journal.symlink_to(journal.name)
    elif fault == "record":
        journal.write_bytes(with_unknown_record(content))
    else:
        journal.write_bytes(content[:8] + b"\x63" + content[9:])

    def undo():
        """Never leaves the name unused, which would mean that the journal was removed."""
        worker.process.freeze()
        (journal.rmdir if fault == "directory" else journal.unlink)()
        journal.write_bytes(content)
        worker.process.thaw()

    return journal, undo


@pytest.mark.parametrize(
    "fault, reason",
    [
        ("directory", "Is a directory"),
        ("format", "the journal was written by an"),
        ("record", "the replay failed (it has a record of a newer version of perun)"),
    ],
)
def test_pipeline_waits_until_its_journal_is_readable(fault, reason):
    with Cluster(coordinators=1, workers=1, coordinator_flags=["--state-wait", "0"]) as cluster:
        total, (worker,) = Sum(cluster), cluster.workers
        worker.process.terminate()
        journal, undo = block(cluster, worker, fault)
        before = journal.is_file() and journal.read_bytes()
        worker.start()
        wait_for_doctor(cluster, f"worker w1 cannot read {journal}: {reason}")
        assert (journal.is_file() and journal.read_bytes()) == before
        undo()
        total.check()
        assert list(journal.parent.glob("*.aside-*")) == []


def test_release_sets_unreadable_journals_aside():
    with Cluster(coordinators=1, workers=1) as cluster:
        total, (worker,), contents = Sum(cluster), cluster.workers, []
        for losses in (1, 2):
            worker.process.terminate()
            journal, _ = block(cluster, worker, "format")
            contents.append(journal.read_bytes())
            worker.start()
            wait_until(lambda: "cannot read" in (placement_field(cluster, "error")["p"] or ""), what="the wait")
            wait_until(lambda: placement_of(cluster)[1] == "WaitingForState", what="the wait")
            cli(cluster, "release", "g/p")
            total.feed()
            assert len(cluster.wait_events("state_lost", losses)) == losses
        total.source.close()
        total.results.close()
        assert total.results.results["out/fives"][-1]["sum"] == sum(range(20, 30))
        assert [path.read_bytes() for path in sorted(journal.parent.glob("*.aside-*"))] == contents


@pytest.mark.parametrize("blocked", [0, 1], ids=["primary", "standby"])
def test_other_copy_replaces_an_unreadable_journal(blocked):
    with Cluster(coordinators=1, workers=2) as cluster:
        total, workers = Sum(cluster), pair(cluster)
        kill_all(cluster)
        journal, _ = block(cluster, workers[blocked], "loop")
        cluster.coordinators[0].start()
        workers[blocked].start()
        wait_for_doctor(cluster, f"cannot read {journal}")
        workers[1 - blocked].start()
        total.check()
        assert wait_in_sync(cluster) == workers[blocked].id
        assert f"{journal}.aside-1" in workers[blocked].process.wait_line(" journal_set_aside ")


def test_journal_has_no_secrets_of_an_earlier_versions_sessions():
    with Cluster(coordinators=1, workers=1) as cluster:
        cluster.add_mqtt_connector("old", username="u", password="swordfish")
        total = Sum(cluster, PROGRAM + 'stream Old = Other.from(old, topic: "earlier").to(mq, topic: "other")\n')
        cluster.api().put("pipeline-groups/g?wait=9", {"pipelines": [{"name": "p", "source": PROGRAM}]})
        total.check()
        journal = next(cluster.folder.glob("perun-state/w1/*.journal")).read_bytes()
        assert b"earlier" in journal and b"swordfish" not in journal


def test_standbys_journal_is_replayed_without_the_secrets_of_its_program(tmp_path):
    with Cluster(coordinators=1, workers=2, worker_flags=["--secrets-dir", tmp_path]) as cluster:
        url = f"mqtt://127.0.0.1:{cluster.broker.port}"
        for name, secret in {"url": url, "user": "u", "password": "p"}.items():
            (tmp_path / name).write_text(secret)
        inline = 'connector own = mqtt(url: "file:url", username: "file:user", password: "file:password")\n'
        total = Sum(cluster, inline + PROGRAM.replace("(mq,", "(own,"))
        _, standby = pair(cluster)
        total.feed()
        kill_all(cluster)
        for name in ("url", "user", "password"):
            (tmp_path / name).rename(tmp_path / f"new-{name}")
        cluster.coordinators[0].start()
        wait_until(lambda: placement_of(cluster)[1] == "WaitingForState", what="the pipeline to wait")
        update(cluster, inline.replace("file:", "file:new-") + PROGRAM.replace("(mq,", "(own,"))
        standby.start()
        total.check()


def test_update_moves_the_state_to_the_only_worker_that_has_its_secrets(tmp_path):
    with Cluster(coordinators=1, workers=2) as cluster:
        _, target = cluster.workers
        target.process.terminate()
        total = Sum(cluster, PROGRAM + 'stream Dropped = SensorReading.from(mq, topic: "in/+").limit(1)\n')
        (tmp_path / "url").write_text(f"mqtt://127.0.0.1:{cluster.broker.port}")
        target.flags += ["--label", "site=b", "--secrets-dir", tmp_path]
        target.start()
        pair(cluster)
        program = 'connector own = mqtt(url: "file:url")\n' + PROGRAM.replace("(mq,", "(own,")
        update(cluster, program, "&allow_state_reset=true", worker_selector={"site": "b"})
        total.feed()
        wait_until(lambda: placement_of(cluster)[:2] == (target.id, "Running"), what="the pipeline to move")
        total.check()


def test_rollback_finds_the_state_after_a_stateless_version_moved(tmp_path):
    (tmp_path / "passwords").touch(0o600)
    strict = Broker(tmp_path, extra=f"password_file {tmp_path}/passwords\n").start()
    with Cluster(coordinators=1, workers=2) as cluster:
        cluster.add_mqtt_connector("refusing", port=str(strict.port), username="u", password="wrong")
        total, (_, standby) = Sum(cluster), pair(cluster)
        reset = "&allow_state_reset=true"
        relay = 'stream R = SensorReading.from({}, topic: "other").to({}, topic: "other/out")\n'
        update(cluster, relay.format("refusing", "refusing"), UNCHECKED + reset, worker_affinity=standby.id)
        wait_until(lambda: "authorized" in str(cluster.placements_of("g")["p"]["error"]), what="the refusal")
        cluster.api().post("pipeline-groups/g/rollback?wait=9" + UNCHECKED, {"version": 1}).require_success()
        total.check()
        update(cluster, relay.format("mq", "mq"), reset, worker_affinity=pair(cluster)[1].id)
        wait_until(lambda: journals(cluster) == [], what="all copies to be released")
    strict.stop()


def test_worker_does_not_start_without_its_default_state_directory():
    with Cluster(coordinators=1, workers=1) as cluster:
        (worker,), folder = cluster.workers, cluster.folder / "perun-state" / "w1"
        worker.process.terminate()
        shutil.rmtree(folder)
        folder.touch()
        assert f"{folder}" in worker.process.start().wait_line("read and write the directory")
        assert worker.process.wait() == 1


def test_holder_that_may_not_run_the_pipeline_passes_on_its_journal():
    with Cluster(coordinators=1, workers=2, worker_flags=["--label", "site=a"]) as cluster:
        holder, other = cluster.workers
        other.process.terminate()
        total = Sum(cluster, worker_selector={"site": "a"})
        holder.kill()
        other.start()
        holder.flags[-1] = "site=b"
        holder.start()
        total.check()
        assert placement_of(cluster)[0] == other.id and journals(cluster) == ["w1", "w2"]
        assert cluster.api().discard_group("g").status < 300
        wait_until(lambda: journals(cluster) == [], what="all copies to be released")


@pytest.mark.parametrize("is_paused", [False, True], ids=["outputs", "inputs"])
def test_stopped_copy_is_served_with_its_queue_files(is_paused):
    program = SUMS.replace(').to(mq, topic: "out/fives")', f', pad: "{"x" * 1000}").to(hook)')
    flags = ["--label", "site=a"]
    with Webhook(lambda _: 503) as hook, Cluster(coordinators=1, workers=2, worker_flags=flags) as cluster:
        holder, target = cluster.workers
        target.process.terminate()
        cluster.add_connector("hook", "http", {"url": hook.url, "batch": "200"})
        deploy(cluster, program, worker_selector={"site": "a"})
        if is_paused:
            cli(cluster, "pause", "g")
        source = Source(cluster.broker.port, ["in/0"]).publish(15000 if is_paused else 3000)
        wait_until(lambda: len(list(cluster.folder.glob("perun-state/w1/*.queue/*"))) >= 2, what="segment files")
        holder.kill()
        holder.flags[-1] = "site=b"
        holder.start()
        target.start()
        hook.respond = lambda _: 200
        wait_until(lambda: list(cluster.folder.glob("perun-state/w2/*.journal")), what="the target's copy")
        cli(cluster, "resume", "g")
        source.close()
        wait_until(lambda: len({e["seq"] for e in hook.events()}) == source.sent, 60, "all outputs", every=0.2)
        assert {(e["seq"], e["sum"]) for e in hook.events()} == {(n, n * (n + 1) // 2) for n in range(source.sent)}
        assert placement_of(cluster)[0] == target.id


def test_reset_continues_from_a_spare_that_may_not_run_the_pipeline():
    with Cluster(coordinators=1, workers=2, worker_flags=["--label", "site=a"]) as cluster:
        total, (primary, standby) = Sum(cluster, worker_selector={"site": "a"}), pair(cluster)
        standby.kill()
        total.feed()
        primary.process.terminate()
        standby.flags[-1] = "site=b"
        standby.start()
        wait_for_state_of(cluster, primary)
        standby.process.freeze()  # The release arrives before the standby has listed its copy again.
        shutil.rmtree(cluster.folder / "perun-state" / primary.id)
        primary.start()
        wait_until(lambda: "another or an empty" in str(placement_field(cluster, "error")), what="the wrong directory")
        threading.Timer(0.5, standby.process.thaw).start()
        cli(cluster, "release", "g/p")
        total.feed()
        primary.kill()  # The journal of the new generation must be accepted.
        primary.start()
        total.check(missing=range(10, 20))


def test_source_keeps_its_journal_if_the_target_cannot_write_one(tmp_path):
    with Cluster(coordinators=1, workers=2, worker_flags=["--label", "site=a"]) as cluster:
        source, target = cluster.workers
        target.process.terminate()
        total = Sum(cluster, worker_selector={"site": "a"})
        source.process.terminate()
        restart_with_full_disk(target, tmp_path / "disk")
        source.flags[-1] = "site=b"
        source.start()
        target.process.wait_line("this copy is kept only in memory")
        total.feed()
        target.process.terminate()
        (tmp_path / "disk").rmdir()
        restart_with_full_disk(target, tmp_path / "disk")  # The tmpfs comes back empty.
        total.check(missing=range(10, 20))
        assert journals(cluster) == [source.id]


def test_pipeline_that_never_connected_does_not_wait():
    with Cluster(coordinators=1, workers=2) as cluster:
        cluster.add_mqtt_connector(port=free_port())
        cluster.api().post("pipeline-groups?wait=0", {"name": "g", "pipelines": [{"name": "p", "source": PROGRAM}]})
        wait_until(lambda: placement_field(cluster, "error")["p"], what="a connection error")
        first = placement_of(cluster)[0]
        cluster.worker(first).kill()
        wait_until(lambda: placement_of(cluster)[0] not in (first, ""), what="a failover")
        assert cluster.events_of("state_lost") == []


def test_replica_waits_for_its_share_of_a_rescale():
    unreachable = ["--advertise-address", f"http://127.0.0.1:{free_port()}"]
    with Cluster(coordinators=1, workers=2, worker_flags=unreachable) as cluster:
        sums, events = rescaling.deploy(cluster, 1)
        holder = cluster.worker(placement_of(cluster)[0])
        cluster.api().put(
            "pipeline-groups/g?wait=0&allow_duplicates=true&skip_check=true", rescaling.group(2, rescaling.PROGRAM)
        )
        wait_until(
            lambda: set(placement_field(cluster, "status").values()) == {"Failed", "Stopped"}, what="failed downloads"
        )
        holder.kill()
        wait_for_state_of(cluster, holder, "p#1")
        for worker in cluster.workers:
            worker.kill()
            del worker.flags[-2:]
            worker.start()
        rescaling.check_exact(cluster, sums, events)
        rescaling.wait_for_release_of_old_copies(cluster)


def restart_with_full_disk(worker, disk):
    worker.process.terminate()
    fill = f'mkdir {disk}/state; cat /dev/zero >{disk}/ballast 2>/dev/null; exec "$@"'
    worker.prefix = [*on_small_disk(disk), "sh", "-c", fill, "sh"]
    worker.flags = [*worker.flags, "--state-dir", disk / "state"]
    worker.start()
    wait_until(lambda: worker.api.get("/readyz").status == 200, what="the worker to rejoin")


def wait_for_doctor(cluster, text):
    wait_until(lambda: text in " ".join(cli(cluster, "doctor").split()), 30, f"doctor to report: {text}")


def test_doctor_reports_a_primary_with_a_full_disk(tmp_path):
    with Cluster(coordinators=1, workers=1) as cluster:
        restart_with_full_disk(cluster.workers[0], tmp_path / "disk")
        wait_until(lambda: "ready" in cluster.worker_states().values(), what="the worker to join")
        total = Sum(cluster)
        wait_for_doctor(cluster, "state cannot be written to disk: No space left on device (worker w1)")
        total.check()


def test_standby_with_a_full_disk_is_reported_and_replaced(tmp_path):
    with Cluster(coordinators=1, workers=3) as cluster:
        primary, full, healthy = cluster.workers
        full.process.terminate()
        healthy.process.terminate()
        total = Sum(cluster)
        restart_with_full_disk(full, tmp_path / "disk")
        wait_for_doctor(cluster, f"worker {full.id} cannot write to its state directory: No space left on device")
        healthy.start()
        assert wait_in_sync(cluster) == healthy.id
        primary.kill()
        total.check()


def test_unnamed_workers_in_one_directory_keep_their_ids(tmp_path):
    with Cluster(coordinators=1, workers=0, broker=False) as cluster, contextlib.ExitStack() as cleanup:

        def ready():
            return {name for name, status in cluster.worker_states().items() if status == "ready"}

        def start(port):
            others = ready()
            flags = ["--port", port, "--workdir", tmp_path, "--coordinator", cluster.coordinators[0].url]
            worker = Process(f"unnamed-{port}", [binary(), "worker", *flags], tmp_path)
            worker.start()
            cleanup.callback(worker.terminate)
            return wait_until(lambda: ready() - others, what="the worker to join")

        ports = [free_port(), free_port()]
        first, second = start(ports[0]), start(ports[1])
        cleanup.close()
        wait_until(lambda: not ready(), what="the workers to leave")
        assert start(ports[1]) == second
        assert start(free_port()) == first


def test_doctor_reports_a_standby_whose_disk_fills_up(tmp_path):
    with Cluster(coordinators=1, workers=2) as cluster:
        total, standby, disk = Sum(cluster), pair(cluster)[1], tmp_path / "disk"
        standby.process.terminate()
        wait_until(lambda: not placement_field(cluster, "standby")["p"]["in_sync"], what="the standby to stop")
        standby.prefix, standby.flags = on_small_disk(disk), [*standby.flags, "--state-dir", disk / "state"]
        standby.start()
        pair(cluster)
        subprocess.run(["cp", "/dev/zero", f"/proc/{standby.process.pid}/root{disk}/ballast"], check=False)
        total.source.publish(1000)
        wait_for_doctor(cluster, f"worker {standby.id} cannot write to its state directory: No space left on device")
        total.check()
