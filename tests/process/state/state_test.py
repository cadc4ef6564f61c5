"""Tests operator state across migrations, updates and crashes.

All results are compared exactly, because one lost or duplicated input would shift every later window. PERUN_MOVES sets
the number of migrations (default 12)."""
import datetime
import json
import os
import resource
import signal
import subprocess
import time

import pytest

from tests.harness.cluster import Broker, Cluster, binary
from tests.harness.load import Sink, Source
from tests.harness.preload import failing_sync, full_disk, slow_disk
from tests.harness.process import Process, free_port, wait_until
from tests.harness.stateful import (
    LONG,
    PROGRAM,
    RATE,
    Results,
    cut_power,
    deduplicated,
    deploy,
    differences,
    finish,
    pair,
    placement_field,
    placement_of,
    wait_moved,
    with_state_dirs,
)

MOVES = int(os.environ.get("PERUN_MOVES", "12"))


def drain(cluster):
    old = placement_of(cluster)[0]
    assert cluster.api().post(f"workers/{old}/drain", {}).status in (200, 202)
    wait_moved(cluster, old)
    assert cluster.api().post(f"workers/{old}/undrain", {}).status == 200


def migrate(cluster):
    old = placement_of(cluster)[0]
    target = next(w.id for w in cluster.workers if w.id != old)
    assert cluster.api().post("pipelines/g/p/migrate", {"target_worker_id": target}).status in (200, 202)
    wait_moved(cluster, old)


def update(cluster):
    """Restarts the pipeline with an update that changes only a comment."""
    version = cluster.api().get("pipeline-groups/g").json["version"]
    spec = {"name": "g", "pipelines": [{"name": "p", "source": PROGRAM + f"# version {version + 1}\n"}]}
    response = cluster.api().put("pipeline-groups/g?wait=9", spec)
    assert response.json["status"] == "running" and response.json["version"] == version + 1, response


def test_drains_migrations_and_updates_preserve_state():
    with Cluster(coordinators=3, workers=3, key="secret") as cluster:
        deploy(cluster)
        results = Results(cluster.broker.port)
        source = Source(cluster.broker.port, ["in/0"]).start(RATE)
        for at in range(MOVES):
            results.wait_distinct(results.distinct() + RATE // 20)
            (drain, migrate, update)[at % 3](cluster)
        expected = finish(source, results)
        assert source.sent > LONG and differences(results.results, expected) == []
        assert cluster.events_of("state_lost") == []


class Single(Cluster):
    """A cluster whose only worker runs the stateful workload. Only the worker gets `env`."""

    def __init__(self, folder, env=None, flags=()):
        flags = ["--state-dir", folder / "state", *flags]
        super().__init__(coordinators=1, workers=1, worker_flags=flags)
        self.worker_env, self.worker_api = env, self.workers[0].api

    def __enter__(self):
        node = self.workers.pop()
        super().__enter__()
        self.env = self.worker_env
        self.workers.append(node.start())
        self.wait_workers_ready()
        deploy(self)
        return self

    @property
    def process(self):
        return self.workers[0].process

    def state_losses(self):
        return [line for node in self.nodes() for line in node.process.lines if " state_lost " in line]

    def wait_running(self):
        wait_until(
            lambda: [p["status"] for p in self.worker_api.get("/api/v1/pipelines").json["pipelines"]] == ["running"],
            30,
            "the pipeline to run",
        )

    def wait_settled(self):
        def inflight():
            lines = self.worker_api.get("/metrics").body.decode().splitlines()
            return [
                float(line.rsplit(" ", 1)[1])
                for line in lines
                if line.startswith("perun_pipeline_mqtt_inflight_messages{")
            ]

        wait_until(lambda: inflight() == [0.0], 20, "the broker to acknowledge all results")
        # The response to an injection follows the commit of all earlier records. No stream reads this event.
        pipeline_id = self.worker_api.get("/api/v1/pipelines").json["pipelines"][0]["id"]
        assert self.worker_api.post(f"{pipeline_id}/events", {"event_type": "Unused", "fields": {}}).status == 200

    def stop_worker(self, is_killed=True):
        if is_killed:
            self.process.kill()
        else:
            assert self.process.terminate() == 0

    def start_worker(self):
        """Starts a new worker process, which resumes from the state directory."""
        self.workers[0].start()
        self.wait_running()


def test_acknowledged_result_is_not_republished_after_a_crash(tmp_path):
    with Single(tmp_path) as single:
        results, source = Results(single.broker.port), Source(single.broker.port, ["in/0"])
        for number in range(1, 4):
            source.publish(5)
            assert results.wait_distinct(number)
            single.wait_settled()
            single.stop_worker()
            single.start_worker()
        expected = finish(source, results)
        assert differences(results.results, expected) == []


def test_result_is_published_only_after_its_input_is_synced(tmp_path):
    sync_ms = 300
    with Single(tmp_path, slow_disk(sync_ms)) as single:
        results, source = Results(single.broker.port), Source(single.broker.port, ["in/0"])
        for number in range(1, 4):
            source.publish(4).wait_acked()
            single.wait_settled()  # Otherwise the sync of these inputs would delay the result.
            source.publish(1)
            assert results.wait_distinct(number)
        finish(source, results)
        delays = [times[0] - source.sent_at[seq] for seq, times in results.arrivals["out/fives"].items()]
        assert len(delays) == 3 and min(delays) >= sync_ms / 1000


def test_journal_is_synced_at_the_configured_interval(tmp_path):
    with Single(tmp_path, failing_sync(tmp_path), ["--state-sync-interval-ms", 4000]) as single:
        (tmp_path / "fdatasync").touch()
        Source(single.broker.port, ["in/0"]).publish(1).close()
        lines = [single.process.wait_line(event) for event in (" started ", " journal_failed ")]
        started, synced = (datetime.datetime.fromisoformat(line.split()[0]) for line in lines)
        assert (synced - started).total_seconds() >= 3.9


def test_small_synced_journal_is_compacted_at_most_every_10_s(tmp_path):
    with Single(tmp_path, flags=["--state-sync", "--state-sync-interval-ms", 1]) as single:
        results, source = Results(single.broker.port), Source(single.broker.port, ["in/0"]).publish(5)
        assert results.wait_distinct(1)
        journal, started = next((tmp_path / "state").glob("*.journal")), time.monotonic()
        inodes = [journal.stat().st_ino]
        for number in range(2, 12):
            # No stream reads this event, whose size alone makes a compaction worthwhile.
            source.client.publish("in/0", json.dumps({"event_type": "Unused", "text": "x" * 300000}))
            source.publish(5)
            assert results.wait_distinct(number)
            inodes.append(journal.stat().st_ino)
        compactions = sum(old != new for old, new in zip(inodes, inodes[1:]))
        assert compactions <= 1 + (time.monotonic() - started) / 10
        source.client.disconnect()
        results.close()


def corrupt(journal):
    """Flips a bit in a journal record after the snapshot."""
    content = bytearray(journal.read_bytes())
    content[content.index(b'"seq": 7')] ^= 1
    journal.write_bytes(content)


@pytest.mark.parametrize(
    "damage, why",
    [
        (corrupt, "the journal or a file of its queues is damaged, so some inputs or outputs are missing"),
        (cut_power, "the machine restarted; the inputs since the last sync may be missing"),
    ],
)
def test_journal_damage_is_logged(tmp_path, damage, why):
    with Single(tmp_path, flags=["--state-sync=false"]) as single:
        results, source = Results(single.broker.port), Source(single.broker.port, ["in/0"])
        source.publish(10).close()
        assert results.wait_distinct(2)
        single.stop_worker()
        journal = next((tmp_path / "state").glob("*.journal"))
        damage(journal)
        kept = [journal.read_bytes()] if damage is corrupt else []
        single.start_worker()
        assert [path.read_bytes() for path in journal.parent.glob("*.aside-*")] == kept
        assert why in wait_until(single.state_losses, what="the loss")[0]
        results.close()


@pytest.mark.parametrize("flags", [[], ["--state-sync=false"]])
def test_zeroed_tail_is_reported_and_set_aside_after_a_power_cut(tmp_path, flags):
    with Single(tmp_path, flags=flags) as single:
        Source(single.broker.port, ["in/0"]).publish(10).close()
        journal = next((tmp_path / "state").glob("*.journal"))

        def has_synced():
            content = journal.read_bytes()
            return 0 < content.find(b'"seq": 9') < int.from_bytes(content[56:64], "little")

        wait_until(has_synced, what="the periodic sync")
        single.stop_worker()
        cut_power(journal)
        content = journal.read_bytes()
        content = content[: content.index(b'"seq": 7')].ljust(len(content), b"\0")
        journal.write_bytes(content)
        single.start_worker()
        wait_until(
            lambda: any(" c1 " in line and "is damaged" in line for line in single.state_losses()), what="the loss"
        )
        assert [path.read_bytes() for path in journal.parent.glob("*.aside-*")] == [content]


@pytest.mark.parametrize(
    "replace, error",
    [
        (lambda path: path.symlink_to("unmounted"), "No such file"),
        (os.mkfifo, "Invalid argument"),
        (lambda path: path.symlink_to(path.name), "Too many levels"),
    ],
)
def test_only_worker_waits_until_its_journal_is_readable(tmp_path, replace, error):
    with Single(tmp_path) as single:
        results, source = Results(single.broker.port), Source(single.broker.port, ["in/0"]).publish(13)
        assert results.wait_distinct(2)
        single.stop_worker(is_killed=False)
        journal = next((tmp_path / "state").glob("*.journal"))
        journal.rename(tmp_path / "original")
        replace(journal)
        single.workers[0].start()
        assert error in single.process.wait_line(" journal_unreadable ")
        (tmp_path / "original").replace(journal)
        single.wait_running()
        expected = finish(source, results)
        assert differences(results.results, expected) == []
        assert single.state_losses() == []


def test_journal_of_a_graceful_stop_is_intact_after_a_reboot(tmp_path):
    with Single(tmp_path) as single:
        results, source = Results(single.broker.port), Source(single.broker.port, ["in/0"]).publish(13)
        assert results.wait_distinct(2)
        single.stop_worker(is_killed=False)
        journal = next((tmp_path / "state").glob("*.journal"))
        assert b'"SensorReading"' not in journal.read_bytes()  # A snapshot has replaced the inputs.
        cut_power(journal)
        single.start_worker()
        expected = finish(source, results)
        assert differences(results.results, expected) == []
        assert single.state_losses() == []


def test_journal_size_follows_the_state_size(tmp_path):
    with Single(tmp_path) as single:
        results, source = Results(single.broker.port), Source(single.broker.port, ["in/0"])
        for seq in range(200):
            event = {"event_type": "SensorReading", "seq": seq, "pad": "x" * 100000}
            source.client.publish("in/0", json.dumps(event), qos=1)
            source.sent += 1
        assert results.wait_distinct(40)
        journal = next((tmp_path / "state").glob("*.journal"))
        wait_until(lambda: journal.stat().st_size <= 320 << 10, 30, "the journal to be compacted")
        single.wait_settled()
        single.stop_worker()
        single.start_worker()
        expected = finish(source.publish(5), results)
        assert differences(results.results, expected) == []


@pytest.mark.parametrize("can_mark", [True, False])
def test_failed_background_sync_marks_the_journal_or_stalls_the_pipeline(tmp_path, can_mark):
    with Single(tmp_path, failing_sync(tmp_path)) as single:
        results, source = Results(single.broker.port), Source(single.broker.port, ["in/0"])
        for call in ["fdatasync"] if can_mark else ["fsync", "fdatasync"]:
            (tmp_path / call).touch()
        source.publish(3)
        assert "Input/output error" in single.process.wait_line(" journal_failed ")
        source.publish(2)
        if not can_mark:
            single.process.wait_line("the pipeline stalls")
            results.wait_quiet()
            assert results.distinct() == 0
            (tmp_path / "fsync").unlink()
        assert results.wait_distinct(1)
        single.stop_worker()
        single.start_worker()
        assert "the journal could not be written" in wait_until(single.state_losses, what="the loss")[0]
        source.close()
        results.close()


@pytest.mark.parametrize("fault", ["state.full", "fdatasync"])
def test_synced_pipeline_stalls_and_keeps_its_journal_while_the_disk_fails(tmp_path, fault):
    env = full_disk() if fault == "state.full" else failing_sync(tmp_path)
    with Single(tmp_path, env, ["--state-sync"]) as single:
        results, source = Results(single.broker.port), Source(single.broker.port, ["in/0"]).publish(13)
        assert results.wait_distinct(2)
        for stops in ([], [False, True, True]):
            single.wait_settled()
            before, since = results.distinct(), len(single.process.lines)
            (tmp_path / fault).touch()
            source.publish(10)
            single.process.wait_line("the pipeline stalls", since=since)
            for is_killed in stops:
                single.stop_worker(is_killed)
                since = len(single.process.lines)
                single.workers[0].start()
                single.process.wait_line("the pipeline stalls", since=since)
                single.wait_running()
            results.wait_quiet()
            assert results.distinct() == before
            (tmp_path / fault).unlink()
            assert results.wait_distinct(before + 2)
        single.wait_settled()
        single.stop_worker()
        single.start_worker()
        expected = finish(source.publish(7), results)
        assert differences(results.results, expected) == [] and single.state_losses() == []


def test_synced_pipeline_loses_nothing_if_all_disks_are_full_and_all_workers_crash(tmp_path):
    (tmp_path / "disk").mkdir()
    with with_state_dirs(Cluster(coordinators=1, workers=2, env=full_disk()), tmp_path / "disk") as cluster:
        deploy(cluster, PROGRAM.replace(")\n", ", qos: 2)\n"), state={"disk": "sync"})
        primary, _ = pair(cluster)
        results, source = Results(cluster.broker.port, qos=2), Source(cluster.broker.port, ["in/0"]).publish(13)
        assert results.wait_distinct(2)
        (tmp_path / "disk.full").touch()
        source.publish(20)
        primary.process.wait_line("the pipeline stalls")
        wait_until(lambda: "is stalled" in cluster.api().get("conditions").body.decode(), 30, "the condition")
        assert results.distinct() == 2
        for worker in cluster.workers:
            worker.kill()
        (tmp_path / "disk.full").unlink()
        for worker in cluster.workers:
            worker.start()
        expected = finish(source.publish(7), results)
        assert differences(results.results, expected) == [] and cluster.events_of("state_lost") == []


def test_crash_before_the_first_journal_is_no_loss(tmp_path):
    (tmp_path / "disk").mkdir()
    with with_state_dirs(Cluster(coordinators=1, workers=1, env=full_disk()), tmp_path / "disk") as cluster:
        (tmp_path / "disk.full").touch()
        deploy(cluster, PROGRAM.replace(")\n", ", qos: 2)\n"), state={"disk": "sync"})
        results, source = Results(cluster.broker.port, qos=2), Source(cluster.broker.port, ["in/0"]).publish(13)
        wait_until(lambda: "is stalled" in cluster.api().get("conditions").body.decode(), 30, "the condition")
        cluster.workers[0].kill()
        (tmp_path / "disk.full").unlink()
        cluster.workers[0].start()
        expected = finish(source.publish(7), results)
        assert differences(results.results, expected) == [] and cluster.events_of("state_lost") == []


def limit_file_size(worker, limit):
    """With a limit of 0, the kernel refuses every write of the worker to a file."""
    resource.prlimit(worker.process.pid, resource.RLIMIT_FSIZE, (limit, resource.RLIM_INFINITY))


@pytest.mark.parametrize("remedy", ["repair", "restart", "update", "another worker"])
def test_unwritable_journal_stalls_only_its_pipeline_and_loses_nothing(remedy):
    exact = PROGRAM.replace(")\n", ", qos: 2)\n")
    with Cluster(coordinators=1, workers=2) as cluster:
        worker, spare = cluster.workers
        spare.process.terminate()
        deploy(cluster, exact)
        direct = 'stream S = SensorReading.from(mq, topic: "in/0").emit(seq).to(mq, topic: "direct")'
        cluster.deploy("other", {"p": {"source": direct, "worker_affinity": worker.id}})
        results = Results(cluster.broker.port, qos=2)
        neighbor = Sink(cluster.broker.port, ["direct"], client_id="neighbor")
        source = Source(cluster.broker.port, ["in/0"]).publish(13)
        assert results.wait_distinct(2)
        limit_file_size(worker, 0)
        source.publish(20)
        assert "File too large" in worker.process.wait_line("the pipeline stalls")
        if remedy == "update":  # The next instance inherits outputs that were never committed.
            spec = {"name": "g", "pipelines": [{"name": "p", "source": exact + "# edited\n"}]}
            assert cluster.api().put("pipeline-groups/g?wait=9", spec).json["status"] == "running"
        assert neighbor.wait_distinct(source.publish(20).sent)
        neighbor.close()

        def causes():
            return {c["type"]: c["cause"] for c in cluster.api().get("pipelines/g/p").json["conditions"]}

        wait_until(lambda: "journal" in causes()["stalled"] and causes()["journal_failed"], 60, "the conditions")
        assert results.distinct() == 2
        if remedy in ("repair", "update"):
            limit_file_size(worker, resource.RLIM_INFINITY)
        elif remedy == "another worker":
            spare.start()
        else:
            worker.kill()
            worker.start()
        assert results.wait_distinct(10, 90)
        expected = finish(source.publish(7), results)
        assert differences(results.results, expected) == [] and cluster.events_of("state_lost") == []


def test_standby_takes_over_from_a_primary_with_an_unwritable_journal():
    with Cluster(coordinators=1, workers=2) as cluster:
        deploy(cluster, PROGRAM.replace(")\n", ", qos: 2)\n"))
        primary, standby = pair(cluster)
        results, source = Results(cluster.broker.port, qos=2), Source(cluster.broker.port, ["in/0"]).publish(13)
        assert results.wait_distinct(2)
        limit_file_size(primary, 0)
        assert differences(results.results, finish(source.publish(47), results)) == []
        assert placement_of(cluster)[0] == standby.id and cluster.events_of("state_lost") == []
        assert primary.api.get("/livez").status == 200


def test_standby_with_an_unwritable_journal_is_dropped_and_keeps_running():
    with Cluster(coordinators=1, workers=2) as cluster:
        deploy(cluster)
        primary, standby = pair(cluster)
        limit_file_size(standby, 0)
        results, source = Results(cluster.broker.port), Source(cluster.broker.port, ["in/0"]).publish(20)
        assert differences(results.results, finish(source, results)) == []
        primary.process.wait_line(" standby_lost ")
        assert standby.api.get("/livez").status == 200


def test_state_directory_cannot_be_shared(tmp_path):
    with Single(tmp_path) as single:
        second = Process("second", [*single.process.argv[:3], free_port(), *single.process.argv[4:]], tmp_path)
        second.start()
        assert second.wait() != 0
        assert "the directory is in use by another worker; stop that process" in second.wait_line("cannot")


@pytest.mark.parametrize("is_killed", [False, True])
def test_only_worker_resumes_after_a_restart(tmp_path, is_killed):
    with Single(tmp_path) as single:
        results = Results(single.broker.port)
        source = Source(single.broker.port, ["in/0"]).start(RATE)
        for _ in range(4):
            results.wait_distinct(results.distinct() + RATE // 5)
            single.stop_worker(is_killed)
            single.start_worker()
        expected = finish(source, results)
        assert (
            source.sent > LONG
            and differences(deduplicated(results.results) if is_killed else results.results, expected) == []
        )


@pytest.mark.parametrize("qos", [1, 2])
def test_state_survives_a_crash_of_the_only_worker(tmp_path, qos):
    with Cluster(coordinators=1, workers=1, worker_flags=["--state-dir", tmp_path / "state"]) as cluster:
        deploy(cluster, PROGRAM.replace(")\n", f", qos: {qos})\n"))
        results = Results(cluster.broker.port, qos=qos)
        source = Source(cluster.broker.port, ["in/0"]).start(RATE)
        for _ in range(MOVES // 3):
            results.wait_distinct(results.distinct() + RATE // 10)
            cluster.workers[0].kill()
            cluster.workers[0].start()
        expected = finish(source, results)
        assert (
            source.sent > LONG
            and differences(results.results if qos == 2 else deduplicated(results.results), expected) == []
        )
        assert cluster.events_of("state_lost") == []


BEAT = 'stream Beat = timer(100ms).emit(seq: (prev(seq) ?? 0) + 1, first: to_int(event_time())).to(mq, topic: "out/fives")\n'


def test_timer_continues_across_migrations():
    with Cluster(coordinators=1, workers=2) as cluster:
        cluster.add_mqtt_connector()
        results = Results(cluster.broker.port)
        deploy(cluster, BEAT)
        for _ in range(3):
            assert results.wait_distinct(results.distinct() + 3)
            drain(cluster)
        assert results.wait_distinct(results.distinct() + 3)
        beats = list(results.results["out/fives"])
        results.close()
        first = beats[0]["first"]
        assert first % 100 == 0 and beats == [{"seq": n + 1, "first": first + n * 100} for n in range(len(beats))]
        assert cluster.events_of("state_lost") == []


REMOTE_SINK = 'stream Fives = SensorReading.from(mq, topic: "in/0").window(5).aggregate(first: first(seq), seq: last(seq), sum: sum(seq)).to(away, topic: "out/fives")\n'


def test_pending_outputs_are_transferred_in_a_migration(tmp_path):
    """The inputs are already acknowledged and part of the state, so the pending outputs could not be recomputed."""
    sink = Broker(tmp_path, name="sink").start()
    with Cluster(coordinators=1, workers=2) as cluster:
        cluster.add_mqtt_connector("away", port=str(sink.port))
        deploy(cluster, REMOTE_SINK)
        results = Results(sink.port, clean=False)
        source = Source(cluster.broker.port, ["in/0"]).publish(5)
        assert results.wait_distinct(1)
        results.wait_acknowledged()  # Otherwise, the broker would redeliver the result after its restart.
        sink.process.terminate()
        source.publish(23)
        wait_until(
            lambda: sum(p["events_in"] for p in cluster.api().get("metrics").json["pipelines"]) == 28,
            30,
            "the inputs to be processed",
        )
        old = placement_of(cluster)[0]
        assert cluster.api().post(f"workers/{old}/drain?wait=9", {}).json["status"] == "drained"
        sink.start()
        source.publish(2).close()
        assert results.wait_distinct(6)
        results.wait_quiet()
        results.close()
        assert results.results["out/fives"] == [
            {"first": at, "seq": at + 4, "sum": 5 * at + 10} for at in range(0, 30, 5)
        ]
        assert cluster.events_of("state_lost") == []
    sink.stop()


IDLE = 'stream Idle = Absent.from(mq, topic: "in/none").window(5).aggregate(n: count()).to(mq, topic: "out/none")\n'
STATELESS = 'stream Hot = SensorReading.from(mq, topic: "in/0").where(temperature > 50.0).to(mq, topic: "out/hot")\n'


def test_crash_without_a_standby_reports_one_state_reset():
    """The pipeline restarts with empty windows. A stateless pipeline must not report a loss."""
    with Cluster(coordinators=3, workers=2, coordinator_flags=["--state-wait", "0"]) as cluster:
        cluster.add_mqtt_connector()
        home = cluster.workers[0].id
        cluster.workers[1].kill()
        unshared = {"p": {}, "silent": {"buffer": "2MiB"}, "stateless": {"feed": "none"}}
        pipelines = [
            {"name": name, "source": source, "worker_affinity": home, **unshared[name]}
            for name, source in {"p": PROGRAM, "silent": IDLE, "stateless": STATELESS}.items()
        ]
        assert (
            cluster.api().post("pipeline-groups?wait=9", {"name": "g", "pipelines": pipelines}).json["status"]
            == "running"
        )
        results = Results(cluster.broker.port)
        source = Source(cluster.broker.port, ["in/0"]).publish(13)
        metric_line = 'perun_pipeline_events_in_total{group="g",pipeline="p"} 13\n'
        wait_until(
            lambda: metric_line in cluster.worker(home).api.get("/metrics").body.decode(),
            30,
            "all inputs to be processed",
        )
        wait_until(lambda: placement_field(cluster, "has_state")["p"], 30, "the pipeline to report state")
        assert results.wait_distinct(2)
        cluster.worker(home).kill()
        cluster.workers[1].start()
        wait_until(
            lambda: all(where == (cluster.workers[1].id, "Running") for where in cluster.placements().values()),
            30,
            "the failover",
        )
        source.publish(12).close()
        wait_until(lambda: max(results.seen("out/fives")) >= 20, 30, "the last window")
        results.wait_quiet()
        results.close()
        fives = results.results["out/fives"]
        # The first new window can start early, because the broker redelivers inputs whose acks were lost in the crash.
        first_seq = fives[2]["first"]
        assert 5 <= first_seq <= 13 and fives == [
            {"first": at, "seq": at + 4, "sum": 5 * at + 10} for at in (0, 5, *range(first_seq, 21, 5))
        ]
        lost = cluster.wait_events("state_lost", 2)
        # The coordinators cannot know that the silent pipeline received no input just before the crash.
        assert sorted(e["subject"]["id"] for e in lost) == ["g/p", "g/silent"]
        assert all(f"did not return ({home})" in e["why"] for e in lost)
        assert placement_field(cluster, "states_lost") == {"p": 1, "silent": 1, "stateless": 0}
        wait_until(
            lambda: "perun_cluster_states_lost_total 2\n" in cluster.wait_leader().api.get("/metrics").body.decode(),
            what="the metric",
        )


KEYED = """
stream In = Reading.from(mq, topic: "in/keyed")
stream Fives = In.partition_by(dev).window(5).aggregate(first: first(n), seq: last(n), sum: sum(n)).to(mq, topic: "out/fives")
"""


def test_stateful_replicas_must_use_the_partition_key():
    with Cluster(coordinators=1, workers=3) as cluster:
        cluster.add_mqtt_connector()
        api, pipeline = cluster.api(), {"name": "p", "replicas": 3, "partition_key": "dev"}
        refused = api.post(
            "pipeline-groups",
            {"name": "g", "pipelines": [{**pipeline, "source": KEYED.replace("partition_by(dev).", "")}]},
        )
        assert refused.status == 422 and refused.json["code"] == "invalid_vpl", refused
        assert [(d["code"], d["line"], d["column"], d["hint"]) for d in refused.json["diagnostics"]] == [
            ("E101", 3, 19, "use `.partition_by(dev)` or `.partition_by([dev, ...])`")
        ]
        assert (
            api.post("pipeline-groups?wait=9", {"name": "g", "pipelines": [{**pipeline, "source": KEYED}]}).json[
                "status"
            ]
            == "running"
        )
        results = Results(cluster.broker.port)
        source = Source(cluster.broker.port, ["in/keyed"])
        devices, rounds = 40, 12
        for n in range(rounds):
            for dev in range(devices):
                source.client.publish(
                    "in/keyed", json.dumps({"event_type": "Reading", "dev": f"d{dev}", "n": n * devices + dev}), qos=1
                )
            if n % 4 == 3:
                for worker in cluster.workers[:2]:
                    assert api.post(f"workers/{worker.id}/drain?wait=9", {}).json["status"] == "drained"
                    assert api.post(f"workers/{worker.id}/undrain", {}).status == 200
        assert results.wait_distinct(devices * (rounds // 5))
        results.wait_quiet()
        results.close()
        source.close()
        firsts = [dev + half * 5 * devices for dev in range(devices) for half in range(rounds // 5)]
        expected = [{"first": at, "seq": at + 4 * devices, "sum": 5 * at + 10 * devices} for at in sorted(firsts)]
        assert sorted(results.results["out/fives"], key=lambda r: r["first"]) == expected
        assert cluster.events_of("state_lost") == []


def test_update_keeps_the_state_of_unchanged_streams():
    with Cluster(coordinators=1, workers=1) as cluster:
        deploy(cluster)
        results = Results(cluster.broker.port)
        source = Source(cluster.broker.port, ["in/0"]).publish(8)
        assert results.wait_distinct(1)
        wait_until(lambda: placement_field(cluster, "has_state")["p"], 30, "the pipeline to report state")
        changed = (
            PROGRAM.replace("sliding: 5", "sliding: 10")
            + 'stream More = In.window(3).aggregate(n: count()).to(mq, topic: "out/more")\n'
        )
        response = cluster.api().put(
            "pipeline-groups/g?wait=9&allow_state_reset=true",
            {"name": "g", "pipelines": [{"name": "p", "source": changed}]},
        )
        assert response.json["status"] == "running"
        notes = [d for d in response.json["diagnostics"] if "state" in d["message"]]
        assert [(d["severity"], d["pipeline"], d["message"]) for d in notes] == [
            ("warning", "p", "the state of `window` in `Long` is reset because its key or definition changed")
        ]
        source.publish(2).close()
        assert results.wait_distinct(2)
        results.close()
        assert results.results["out/fives"] == [{"first": 0, "seq": 4, "sum": 10}, {"first": 5, "seq": 9, "sum": 35}]
        assert [e["why"] for e in cluster.wait_events("state_lost")] == ["the update changed Long"]


def test_operator_statistics_include_state_size():
    with Cluster(coordinators=1, workers=1) as cluster:
        deploy(cluster)
        Source(cluster.broker.port, ["in/0"]).publish(12).close()

        def window_of_fives():  # The state size is measured at the end of a batch, so it can lag behind the counters.
            operators = cluster.api().get("pipelines/g/p").json["operators"] or []
            counted = (
                o
                for o in operators
                if o["stream"] == "Fives" and (o["events_in"], o["events_out"], o["partitions"]) == (12, 2, 1)
            )
            return next((o for o in counted if o["state_bytes"] > 0), None)

        shown = wait_until(window_of_fives, 10, "the operator statistics")
        assert shown.pop("state_bytes") > 0
        assert shown == {
            "stream": "Fives",
            "operator": "window",
            "position": 1,
            "line": 3,
            "events_in": 12,
            "events_out": 2,
            "partitions": 1,
            "rejected": 0,
            "late": 0,
            "mistyped": 0,
            "unknown": 0,
            "counter_drops": 0,
            "expired": 0,
            "impossible_rises": 0,
        }
        metrics = cluster.workers[0].api.get("/metrics").body.decode()
        assert (
            'perun_operator_events_out_total{group="g",pipeline="p",stream="Fives",operator="1 window"} 2\n' in metrics
        )
        assert f"perun_worker_operators {cluster.api().get('pipelines/g/p').json['operators_total']}\n" in metrics
        assert cluster.api().get("pipelines/g/none").status == 404
        described = subprocess.run(
            [binary(), "describe", "pipeline", "g/p", "--server", cluster.coordinators[0].url],
            capture_output=True,
            text=True,
            timeout=30,
        )
        heads = described.stdout[described.stdout.index("operators:\n") :].splitlines()[1]
        assert described.returncode == 0 and heads.split() == [
            "STREAM",
            "OPERATOR",
            "IN",
            "OUT",
            "PARTITIONS",
            "STATE_BYTES",
        ], described


def test_describe_shows_the_number_of_late_events():
    with Cluster(coordinators=1, workers=1) as cluster:
        deploy(
            cluster,
            'stream In = Reading.from(mq, topic: "in/0", time: ts).changed(ts).emit(seq: ts).to(mq, topic: "out/in")\n'
            'stream Other = Other.from(mq, topic: "in/other", time: ts).to(mq, topic: "out/all")\n',
        )
        source = Source(cluster.broker.port, [])
        sink = Sink(cluster.broker.port, ["out/in"])
        begin_ms = int(time.time() * 1000) - 6000
        for topic, ms in (("in/0", 5000), ("in/0", 4000), ("in/other", 5500), ("in/0", 3000), ("in/0", 6000)):
            event = {"event_type": "Other" if topic == "in/other" else "Reading", "ts": begin_ms + ms}
            source.client.publish(topic, json.dumps(event), qos=1).wait_for_publish(20)
            assert sink.wait_distinct(1)
        sink.close()

        def counted():  # Operator counters are updated immediately, but pipeline counters only at the end of a batch.
            pipeline = cluster.api().get("pipelines/g/p").json
            return pipeline["events_late"], [
                (o["stream"], o["operator"], o["events_in"], o["events_out"], o["late"])
                for o in pipeline["operators"] or []
            ]

        expected = 2, [("In", "from", 4, 4, 0), ("In", "changed", 4, 2, 2), ("Other", "from", 1, 1, 0)]
        wait_until(lambda: counted() == expected, 10, f"the counts {expected}")
        described = subprocess.run(
            [binary(), "describe", "pipeline", "g/p", "--server", cluster.coordinators[0].url],
            capture_output=True,
            text=True,
            timeout=30,
        )
        assert described.returncode == 0 and "\n  events_late: 2\n" in described.stdout, described
        source.close()


@pytest.mark.parametrize("is_update", [False, True])
def test_large_state_moves_to_another_worker(is_update):
    """The window holds 15 MB of events. An update stops the source before the state is copied."""
    program = 'stream Held = Big.from(mq, topic: "in/0").window(150).select(seq, size: len(pad))'
    program += '.to(mq, topic: "out/fives")\n'
    with Cluster(coordinators=1, workers=2) as cluster:
        deploy(cluster, program)
        results = Results(cluster.broker.port)
        source = Source(cluster.broker.port, ["in/0"])

        def publish(numbers):
            for n in numbers:
                source.client.publish(
                    "in/0", json.dumps({"event_type": "Big", "seq": n, "pad": chr(65 + n % 26) * 100000}), qos=1
                )

        publish(range(149))
        wait_until(
            lambda: {o["events_in"] for o in cluster.api().get("pipelines/g/p").json["operators"] or []} == {149},
            30,
            "all events to be in the window",
        )
        if is_update:
            source_id = placement_of(cluster)[0]
            other = next(worker.id for worker in cluster.workers if worker.id != source_id)
            spec = {"pipelines": [{"name": "p", "source": program, "worker_affinity": other}]}
            cluster.api().put("pipeline-groups/g", spec).require_success()
            wait_moved(cluster, source_id)
        else:
            migrate(cluster)
        publish([149])
        assert results.wait_distinct(150)
        results.wait_quiet()
        results.close()
        source.close()
        assert [r["seq"] for r in results.results["out/fives"]] == list(range(150))
        assert cluster.events_of("state_lost") == []


TIMED = """stream In = Reading.from(mq, topic: "in/0", time: ts, allowed_lateness: 5s, idle: null)
stream Dev = Device.from(mq, topic: "in/dev", time: ts, allowed_lateness: 5s)
stream All = In.changed(seq).emit(seq).to(mq, topic: "out/all")
stream Fives = In.lookup(Dev, id: dev).emit(seq, most: Dev.max).window(5).aggregate(seq: last(seq), sum: sum(most)).to(mq, topic: "out/fives")
stream Other = In.where(seq > %d).emit(seq)
"""


def test_update_keeps_event_time_buffers_and_lookup_tables():
    """Events that wait for the watermark are already acknowledged, so they must survive an update of another stream."""
    with Cluster(coordinators=1, workers=1) as cluster:
        deploy(cluster, TIMED % 1)
        sink = Sink(cluster.broker.port, ["out/all", "out/fives"])
        source = Source(cluster.broker.port, []).client

        def publish(topic, **fields):
            source.publish(topic, json.dumps(fields), qos=1).wait_for_publish(20)

        begin_ms = int(time.time() * 1000) - 60000
        publish("in/dev", event_type="Device", id=7, max=3, ts=begin_ms)
        for seq in range(20):
            publish("in/0", event_type="Reading", seq=seq, dev=7, ts=begin_ms + 1000 * seq)
            if seq == 9:
                spec = {"name": "g", "pipelines": [{"name": "p", "source": TIMED % 2}]}
                assert cluster.api().put("pipeline-groups/g?wait=9", spec).json["status"] == "running"
        assert sink.wait_distinct(15 + 3)
        sink.wait_quiet()
        assert sink.seen("out/all") == set(range(15)) and sink.seen("out/fives") == {4, 9, 14}
        assert cluster.events_of("state_lost") == []
        sink.close()
        source.disconnect()


def test_buffered_events_survive_a_new_source_and_a_scale_down():
    """The update inserts a source and removes a replica. The events in its reorder buffer must not be lost."""
    waiting = 'stream In = Reading.from(mq, topic: "in/0", time: ts, allowed_lateness: 5s, idle: null).partition_by(seq).changed(ts).emit(seq).to(mq, topic: "out/all")\n'
    with Cluster(coordinators=1, workers=2) as cluster:
        deploy(cluster, waiting, replicas=2, partition_key="seq")
        sink = Sink(cluster.broker.port, ["out/all"])
        source = Source(cluster.broker.port, []).client

        def publish(seq, ts):
            source.publish("in/0", json.dumps({"event_type": "Reading", "seq": seq, "ts": ts}), qos=1).wait_for_publish(
                20
            )

        begin_ms = int(time.time() * 1000) - 60000
        for seq in range(20):
            publish(seq, begin_ms + seq)
        other = 'stream Other = Door.from(mq, topic: "doors", time: ts, allowed_lateness: 5s)\n'
        spec = {
            "name": "g",
            "pipelines": [{"name": "p", "source": other + waiting, "replicas": 1, "partition_key": "seq"}],
        }
        assert cluster.api().put("pipeline-groups/g?wait=9&allow_duplicates=true", spec).json["status"] == "running"
        wait_until(lambda: len(cluster.placements()) == 1, 30, "the replica to be removed")
        publish(20, begin_ms + 30000)
        assert sink.wait_distinct(20)
        sink.wait_quiet()
        assert sink.seen("out/all") == set(range(20))
        assert cluster.events_of("state_lost") == []
        sink.close()
        source.disconnect()


def test_worker_hands_over_its_state_on_sigterm():
    """The handover must work regardless of which coordinator the worker is connected to."""
    with Cluster(coordinators=3, workers=3) as cluster:
        deploy(cluster)
        results = Results(cluster.broker.port)
        source = Source(cluster.broker.port, ["in/0"]).start(RATE)
        for _ in range(3):
            results.wait_distinct(results.distinct() + RATE // 20)
            worker = next(w for w in cluster.workers if w.id == placement_of(cluster)[0])
            worker.process.signal(signal.SIGTERM)
            assert worker.process.wait(30) == 0
            wait_moved(cluster, worker.id)
            worker.start()
        expected = finish(source, results)
        assert [e["detail"]["reason"] for e in cluster.wait_events("migration_completed", 3)] == ["drain"] * 3
        assert differences(results.results, expected) == []
        assert cluster.events_of("state_lost") == []
