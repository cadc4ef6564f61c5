"""Tests the state of pipelines after a backup is restored, and after the workers' disks go back in time."""
import base64
import json
import re
import shutil
import signal
import time

import pytest

from tests.harness.broker import Bridge
from tests.harness.cluster import Cluster, Worker
from tests.harness.http import Api
from tests.harness.kafka import Kafka
from tests.harness.load import Source, new_client
from tests.harness.logs import LogScene
from tests.harness.nats import JetStream
from tests.harness.postgres import Postgres
from tests.harness.preload import PowerCut
from tests.harness.process import wait_until
from tests.harness.stateful import deploy, pair, placement_field, placement_of, with_state_dirs
from tests.harness.webhook import Webhook
from tests.process.cluster.backup_test import PASSPHRASE, SECRET, inspect_backup, perun
from tests.process.scaling import rescale_state_test as rescaling
from tests.process.state.state_copies_test import Sum, cli

SHORT_WAIT = ["--state-wait", "1"]
PERIOD = r"continues from the backup, so inputs from 20\S+ to 20\S+ may be missing"


def save(cluster, *flags, code=0):
    path = cluster.folder / "c.backup"
    return perun("backup", "save", path, "--server", cluster.coordinators[0].url, *flags, code=code)


def restore(cluster, killed_workers, *flags):
    coordinator = cluster.coordinators[0]
    for node in [coordinator, *killed_workers]:
        node.kill()
    shutil.rmtree(coordinator.data_dir)
    output = perun("backup", "restore", cluster.folder / "c.backup", "--data-dir", coordinator.data_dir, *flags)
    coordinator.start()
    cluster.wait_leader()
    return output


def losses(cluster, group="g", kind="state_lost"):
    """Returns the cause of the condition for each pipeline that has it."""
    found = cluster.placements_of(group).items()
    return {name: c["cause"] for name, p in found for c in p["conditions"] if c["type"] == kind}


def accept_empty_disks(cluster):
    def all_wait():
        found = cluster.placements_of("g").values()
        return all(p["status"] == "WaitingForState" and "empty state directory" in p["error"] for p in found)

    wait_until(all_wait, what="the pipelines to wait for the disks")
    for name in cluster.placements_of("g"):
        assert name in cli(cluster, "release", f"g/{name}")


def copy_disks(cluster):
    """Copies the workers' disks, and returns a function that makes them start from that copy."""
    disks, copy = cluster.folder / "perun-state", cluster.folder / "old-state"
    for worker in cluster.workers:
        worker.process.freeze()
    shutil.copytree(disks, copy)
    for worker in cluster.workers:
        worker.process.thaw()

    def go_back():
        for worker in cluster.workers:
            worker.kill()
        shutil.rmtree(disks)
        copy.rename(disks)
        for worker in cluster.workers:
            worker.start()

    return go_back


# ---- State in the backup ----


def test_a_site_continues_on_new_workers_after_the_loss_of_all_disks(tmp_path):
    """It has a shared feed, replicas, a sink queue and an input backlog. Both of these need several segment files."""
    keys = [{"key": role * 4, "role": role} for role in ("admin", "operator", "viewer")]
    (tmp_path / "keys").write_text(json.dumps({"keys": [*keys, {"key": "w" * 20, "role": "worker", "workers": "*"}]}))
    (tmp_path / "phrase").write_text(PASSPHRASE)
    admin, phrase = ["--api-key", "admin" * 4], ["--passphrase-file", tmp_path / "phrase"]
    flags = {
        "coordinator_flags": [*SHORT_WAIT, "--api-keys", tmp_path / "keys"],
        "worker_flags": ["--api-key", "w" * 20],
    }
    with Cluster(coordinators=1, workers=2, key="admin" * 4, **flags) as cluster, Webhook() as web:
        bridge, api = Bridge(web.port), cluster.api()
        cluster.add_mqtt_connector(username="u", password=SECRET)
        cluster.add_connector("web", "http", {"url": web.url, "batch": 1000})
        cluster.add_connector("down", "http", {"url": f"http://127.0.0.1:{bridge.port}/", "batch": 1000})
        perun("probe", "mq", "--server", cluster.coordinators[0].url, *admin)

        def rule(name, key="", sink="web"):
            return (
                f'stream S = Reading.from(mq, topic: "in", type: null){key}'
                f'.emit(rule: "{name}", seq, pad, sum: (prev(sum) ?? 0) + seq).to({sink})'
            )

        split = {"source": rule("split", ".partition_by(k)"), "replicas": 2, "partition_key": "k"}
        bridge.open()
        cluster.deploy("g", {"a": rule("a"), "queued": rule("queued", sink="down"), "split": split})
        cluster.deploy("paused", {"p": rule("paused")})
        bridge.cut()
        api.post("pipeline-groups/paused/pause?wait=9").require_success()
        assert len({placement_field(cluster, "feed_id")[name] for name in ("a", "queued")} - {None}) == 1
        publisher = new_client("publisher")
        publisher.connect("127.0.0.1", cluster.broker.port)
        publisher.loop_start()

        def publish(numbers):
            for seq in numbers:
                publisher.publish("in", json.dumps({"seq": seq, "k": seq % 5, "pad": "CANARY" * 2000}), qos=1)

        def sums(name):
            return sorted({(event["seq"], event["sum"]) for event in web.events() if event["rule"] == name})

        publish(range(150))
        wait_until(lambda: len(sums("a")) == len(sums("split")) == 150, 60, "the first results")
        wait_until(lambda: api.get("pipelines/paused/p").json["backlogs"][0]["records"] >= 150, 60, "the backlog")
        assert len({path.parent.name for path in cluster.folder.glob("perun-state/*/*.queue/*")}) >= 2
        assert "requires an admin key" in save(cluster, "--api-key", "operator" * 4, code=1)
        save(cluster, *admin)
        plain = (cluster.folder / "c.backup").read_bytes()
        assert b"CANARY" in plain and SECRET.encode() not in plain
        assert "states: 4 of 4" in save(cluster, *admin, *phrase, "--force")
        assert b"CANARY" not in (cluster.folder / "c.backup").read_bytes()

        assert "may be repeated" in restore(cluster, cluster.workers, *phrase)
        shutil.rmtree(cluster.folder / "perun-state")
        assert [
            c["broker"]["verified"] for c in api.get("connectors?brokers=true").json["connectors"] if "broker" in c
        ] == [True]
        path = f"backup/restored/{placement_field(cluster, 'pipeline_id')['split#0']}?part=0"
        assert Api(cluster.coordinators[0].url, "viewer" * 4).get(path).status == 403
        cluster.workers = [Worker(cluster, f"new-{old.id}", old.home, old.flags).start() for old in cluster.workers]
        bridge.open()
        publish(range(150, 160))
        api.post("pipeline-groups/paused/resume").require_success()
        for name in "a", "queued", "paused", "split":
            step = 5 if name == "split" else 1
            wait_until(lambda: len(sums(name)) >= 160, 60, f"the results of {name}")
            assert sums(name) == [(seq, sum(range(seq % step, seq + 1, step))) for seq in range(160)]
        publisher.loop_stop()
        bridge.cut()
        found = losses(cluster)
        assert set(found) == {"a", "queued", "split#0", "split#1"}
        assert all(re.search(PERIOD, cause) for cause in found.values()), found
        wait_until(lambda: not (cluster.coordinators[0].data_dir / "restored").exists(), 30, "the files to be deleted")
        perun("acknowledge", "g", "--server", cluster.coordinators[0].url, *admin)
        assert losses(cluster) == {}


def test_a_large_state_is_saved_exported_and_restored(tmp_path):
    rule = "stream S = E.partition_by(k).window(2).aggregate(k, text: first(text)).emit(k, n: len(text)).to(web)"
    with Cluster(coordinators=1, workers=1, coordinator_flags=SHORT_WAIT) as cluster, Webhook() as web:
        cluster.add_connector("web", "http", {"url": web.url, "batch": 1000})
        cluster.deploy("g", {"p": rule})

        def inject(text):
            for first in range(0, 1000, 500):
                events = [{"event_type": "E", "fields": {"k": k, "text": text(k)}} for k in range(first, first + 500)]
                cluster.post("pipeline-groups/g/inject-batch", {"events": events}).require_success()

        inject(lambda k: "x" * (12000 + k))
        (tmp_path / "in.jsonl").write_text('{"event_type": "E", "k": 999, "text": ""}')
        assert "12999" in perun("simulate", "g/p", tmp_path / "in.jsonl", "--server", cluster.coordinators[0].url)
        assert len(base64.b64decode(cluster.api().post("pipelines/g/p/checkpoint").json["checkpoint"]["state"])) > 12e6
        save(cluster)
        data = (cluster.folder / "c.backup").read_bytes()
        damaged = {
            "truncated": data[:-16],
            "truncated. Use": data[:9_000_000],
            "damaged": data.replace(b"x" * 99, b"y" * 99, 1),
        }
        for message, content in damaged.items():
            (tmp_path / "bad").write_bytes(content)
            assert message in perun("backup", "restore", tmp_path / "bad", "--data-dir", tmp_path / "never", code=1)
        assert not (tmp_path / "never").exists()
        restore(cluster, cluster.workers)
        shutil.rmtree(cluster.folder / "perun-state")
        cluster.workers[0].start()
        cluster.wait_running()
        inject(lambda k: "")
        wait_until(lambda: len(web.events()) >= 1000, 60, "all windows")
        assert sorted((e["k"], e["n"]) for e in web.events()) == [(k, 12000 + k) for k in range(1000)]


def test_unavailable_state_fails_the_save_and_keeps_the_older_file():
    with Cluster(coordinators=1, workers=1, worker_flags=["--label", "zone=a"]) as cluster:
        Sum(cluster, worker_selector={"zone": "a"})
        path = cluster.folder / "c.backup"
        save(cluster)
        before = path.read_bytes()
        cluster.workers[0].kill()
        assert "unavailable:\n  g/p: " in save(cluster, "--force", "--wait", "0", code=1)
        assert path.read_bytes() == before and list(cluster.folder.glob("c.backup*")) == [path]
        assert "states: 0 of 1" in save(cluster, "--force", "--wait", "0", "--allow-incomplete")
        assert "state of g/p: not included" in perun("backup", "inspect", path)
        # A pipeline that cannot start exports the journal on its worker.
        cluster.workers[0].flags = []
        cluster.workers[0].start()
        save(cluster, "--force", "--wait", "30")
        assert [state["included"] for state in inspect_backup(path)["states"]] == [True]
        assert placement_of(cluster)[1] != "Running"


def test_a_backup_wins_over_an_older_disk_and_is_not_dropped_if_its_files_are_missing():
    with Cluster(coordinators=1, workers=1, coordinator_flags=SHORT_WAIT) as cluster:
        total, go_back = Sum(cluster), copy_disks(cluster)
        total.feed()
        save(cluster)
        restore(cluster, cluster.workers)
        parts, hidden = cluster.coordinators[0].data_dir / "restored", cluster.folder / "hidden"
        parts.rename(hidden)
        go_back()
        wait_until(lambda: "cannot restore the state" in str(placement_field(cluster, "error")), 30, "the failure")
        hidden.rename(parts)
        total.feed()
        assert total.results.results["out/fives"][-1]["sum"] == sum(range(30))
        assert re.search(PERIOD, losses(cluster)["p"])


@pytest.mark.parametrize("source", ["disk", "backup", "nothing"])
def test_a_rule_that_is_missing_from_the_copy_of_its_feed_reports_one_loss(source):
    with Cluster(coordinators=1, workers=1, coordinator_flags=SHORT_WAIT) as cluster, Webhook() as web:
        cluster.add_mqtt_connector()
        cluster.add_connector("web", "http", {"url": web.url, "batch": 1000})
        names = ["kept", "deleted", "reset_before", "reset_after", "stateless"]
        api, worker, publisher = cluster.api(), cluster.workers[0], Source(cluster.broker.port, ["in/0"])

        def rule(name):
            step = "emit(seq, n: 0" if name == "stateless" else "aggregate(seq: last(seq), n: count()"
            return f'stream S = SensorReading.from(mq, topic: "in/0").{step}, rule: "{name}").to(web)'

        def next_counts():
            def counts():
                return {e["rule"]: e["n"] for e in web.events() if e["seq"] == publisher.sent - 1}

            cluster.wait_running()
            publisher.publish(1)
            wait_until(lambda: len(counts()) == len(names), 60, "a result of each rule")
            return [counts()[name] for name in names]

        cluster.deploy("g", {name: rule(name) for name in names})
        (feed_id,) = set(placement_field(cluster, "feed_id").values())
        assert feed_id is not None
        api.post("pipeline-groups/g/reset-state?wait=9&pipeline=reset_before").require_success()
        assert next_counts() == [1, 1, 1, 1, 0]
        save(cluster)
        assert losses(cluster) == {}
        if source == "nothing":
            worker.kill()
        else:
            spec = {"name": "g", "pipelines": [{"name": "kept", "source": rule("kept")}]}
            api.put("pipeline-groups/g?wait=9&allow_state_reset=true", spec).require_success()
            wait_until(lambda: list(cluster.placements_of("g")) == ["kept"], 60, "the deletions")
            # The start of a new rule is committed to the journal, after the removals.
            spec["pipelines"].append({"name": "new", "source": rule("new")})
            api.put("pipeline-groups/g?wait=9", spec).require_success()
            cluster.wait_running()
            assert losses(cluster) == {}
            restore(cluster, [worker])
        if source != "disk":
            shutil.rmtree(cluster.folder / "perun-state")
        api.post("pipeline-groups/g/reset-state?wait=0&pipeline=reset_after").require_success()
        worker.start()
        if source == "nothing":
            accept_empty_disks(cluster)
        counts, affected, cause = {
            "disk": ([2, 1, 1, 1, 0], ["deleted", "reset_before"], "shared feed lacks this pipeline"),
            "backup": ([2, 2, 2, 1, 0], names, PERIOD),
            "nothing": ([1, 1, 1, 1, 0], names, "restarts with empty state"),
        }[source]
        assert next_counts() == counts
        publisher.close()
        assert placement_field(cluster, "states_lost") == {name: int(name in affected) for name in names}
        found = losses(cluster)
        assert set(found) == set(affected) and all(re.search(cause, text) for text in found.values()), found


# ---- Gaps ----


@pytest.mark.parametrize("loss", ["none", "backup", "empty", "checkpoint"])
def test_windows_never_contradict_the_results_of_a_lost_state(loss):
    """The rules share a feed. Without a loss, they continue from the workers' directories, as in an upgrade."""
    with Cluster(coordinators=1, workers=2, coordinator_flags=SHORT_WAIT) as cluster, Webhook() as web:
        cluster.add_mqtt_connector()
        cluster.add_connector("web", "http", {"url": web.url, "batch": 1000})

        def rule(name, options=""):
            return f"""stream In = R.from(mq, topic: "in"{options})
stream Short = In.window(200ms, keep: 1d).aggregate(rule: "{name}", end: to_int(window_end()), kw: time_avg(kw)).to(web)
stream Long = In.window(last: 1h).aggregate(rule: "{name}-long", kw: last(kw)).to(web)
stream High = In.alarm(when: kw > 80, for: 1h).to(web)
stream Plain = Long.to(mq, topic: "plain", payload: kw)"""

        names = ["a", "b", "timed"]
        cluster.deploy(
            "g",
            {"a": rule("a"), "b": rule("b"), "timed": rule("timed", ", time: ts, allowed_lateness: 0s, idle: null")},
        )
        assert len(set(placement_field(cluster, "feed_id").values()) - {None}) == 1
        publisher = new_client("publisher")
        publisher.connect("127.0.0.1", cluster.broker.port)
        publisher.loop_start()

        def results(name, kw):
            return [e for e in web.events() if e["rule"] == name and e.get("kw") == kw]

        def report(kw):
            def has_results():
                publisher.publish("in", json.dumps({"kw": kw, "ts": int(time.time() * 1000)}), qos=1)
                time.sleep(0.1)
                return all(len(results(name, kw)) >= 3 for name in names)

            wait_until(has_results, 90, f"windows with {kw} kW")

        report(50)
        save(cluster)
        checkpoints = {name: cluster.api().post(f"pipelines/g/{name}/checkpoint").json["checkpoint"] for name in names}
        report(1)
        if loss == "checkpoint":
            for name, placement in cluster.placements_of("g").items():
                api, body = cluster.worker(placement["worker_id"]).api, {"checkpoint": checkpoints[name]}
                api.post(f"{placement['pipeline_id']}/restore", body).require_success()
        else:
            if loss == "empty":
                [worker.kill() for worker in cluster.workers]
            else:
                restore(cluster, cluster.workers)
            if loss != "none":
                shutil.rmtree(cluster.folder / "perun-state")
            [worker.start() for worker in cluster.workers]
            if loss == "empty":
                accept_empty_disks(cluster)
        cluster.wait_running()
        report(3)
        publisher.loop_stop()
        for name in names:
            # After a gap, a window has no value until the next input. That must contradict no result either.
            windows = {(e["end"], e.get("kw")) for e in web.events() if e["rule"] == name and "_incomplete" not in e}
            assert len(windows) == len(dict(windows)), name
            assert "_incomplete" not in results(name, 3)[-1]
            assert {"_incomplete" in e for e in results(f"{name}-long", 3)} == {loss != "none"}
        if loss != "none":
            causes = wait_until(lambda: losses(cluster, kind="outputs_lost"), 30, "withheld outputs")
            assert "budget" not in str(causes)


@pytest.mark.parametrize("kind", [JetStream, Kafka])
def test_a_log_repeats_what_a_backup_lacks_and_leaves_no_gap(tmp_path, kind):
    with Cluster(coordinators=1, workers=1, coordinator_flags=SHORT_WAIT) as cluster, kind(tmp_path) as log:
        with LogScene(cluster, log) as scene:
            window = ".window(last: 1h).aggregate(seq: last(seq), n: count()).to(web)"
            scene.deploy_program(scene.source(', start: "earliest"') + window)
            scene.send(9)
            scene.wait_events(9)
            save(cluster)
            scene.send(9)
            scene.wait_events(18)
            restore(cluster, cluster.workers)
            shutil.rmtree(cluster.folder / "perun-state")
            scene.configure()  # The backup omits the password.
            cluster.workers[0].start()
            scene.send(1)
            wait_until(lambda: any(event["n"] == 19 for event in scene.web.events()), 90, "all 19 inputs in the window")
            assert not any("_incomplete" in event for event in scene.web.events())


def test_an_outdated_spare_copy_has_a_gap():
    with Cluster(coordinators=1, workers=2, coordinator_flags=SHORT_WAIT) as cluster, Webhook() as web:
        cluster.add_connector("web", "http", {"url": web.url, "batch": 1000})
        window = ".window(last: 1h).aggregate(seq: last(seq), n: count()).to(web)"
        deploy(cluster, 'stream S = SensorReading.from(mq, topic: "in/0")' + window)
        source, (primary, standby) = Source(cluster.broker.port, ["in/0"]), pair(cluster)

        def next_result():
            source.publish(1)
            return wait_until(lambda: [e for e in web.events() if e["seq"] == source.sent - 1], 60, "a result")[0]

        next_result()
        standby.kill()
        assert "_incomplete" not in next_result()
        primary.process.terminate()
        standby.start()
        result = next_result()
        source.close()
        assert (result["n"], result["_incomplete"]) == (2, True)


@pytest.mark.parametrize("has_failed_over", [False, True], ids=["at once", "one after the other"])
def test_a_power_failure_of_both_workers_leaves_no_gap(tmp_path, has_failed_over):
    power = PowerCut(tmp_path / "power")
    flags = ["--state-sync-interval-ms", "60000"]  # No periodic sync records the takeover.
    cluster = with_state_dirs(Cluster(coordinators=1, workers=2, worker_flags=flags, env=power.env), tmp_path)
    with cluster, Webhook() as web:
        cluster.add_connector("web", "http", {"url": web.url, "batch": 1000})
        window = ".window(last: 1h).aggregate(seq: last(seq), n: count()).to(web)"
        deploy(cluster, 'stream S = SensorReading.from(mq, topic: "in/0")' + window)
        source, (primary, standby) = Source(cluster.broker.port, ["in/0"]), pair(cluster)

        def next_result():
            source.publish(1)
            return wait_until(lambda: [e for e in web.events() if e["seq"] == source.sent - 1], 60, "a result")[0]

        next_result()
        synced = power.synced_bytes(tmp_path / standby.id)
        if not has_failed_over:
            standby.process.signal(signal.SIGSTOP)
        primary.process.kill()
        if has_failed_over:
            next_result()
            wait_until(lambda: power.synced_bytes(tmp_path / standby.id) > synced, 30, "the takeover to be synced")
        standby.process.kill()
        for worker in cluster.workers:
            power.cut(tmp_path / worker.id, kept=0)
        for worker in cluster.workers:
            worker.start()
        cluster.wait_events("state_lost", 1)
        result = next_result()
        source.close()
        assert "_incomplete" not in result


# ---- Older disks ----


@pytest.mark.parametrize("kind", [JetStream, Kafka])
def test_a_committed_offset_reveals_an_older_disk(tmp_path, kind):
    with Cluster(coordinators=1, workers=1) as cluster, kind(tmp_path) as log, LogScene(cluster, log) as scene:
        scene.deploy_program(scene.source(', start: "earliest"') + ".emit(seq, n: (prev(n) ?? 0) + 1).to(web)")
        scene.send(9)
        scene.wait_events(9)
        go_back = copy_disks(cluster)
        scene.send(9)
        wait_until(lambda: len({event["seq"] for event in scene.web.events()}) == 18, 60, "all results")
        cluster.workers[0].process.terminate()  # A graceful stop commits the offsets.
        assert losses(cluster, scene.name) == {}
        go_back()
        assert "older than the committed offset" in scene.wait_condition("state_lost")["cause"]


def test_the_progress_in_a_database_reveals_an_older_disk():
    with Cluster(coordinators=1, workers=1) as cluster, Postgres() as db:
        db.admin("GRANT CREATE ON SCHEMA public TO perun")
        db.sql("CREATE TABLE t (seq int)")
        cluster.add_connector("db", "postgres", db.params(sslmode="disable"))
        deploy(cluster, 'stream S = SensorReading.from(mq, topic: "in/0").emit(seq).to(db, table: "t")')
        source = Source(cluster.broker.port, ["in/0"])

        def store():
            source.publish(10)
            db.wait_rows("SELECT FROM t", source.sent)

        for _ in range(3):  # The state has the position of a batch by the time that later ones are stored.
            store()
        go_back = copy_disks(cluster)
        store()
        assert losses(cluster) == {}
        go_back()
        assert "at least 10 later rows" in wait_until(lambda: losses(cluster), 30, "the condition")["p"]
        source.close()


# ---- State on the workers ----


def test_second_restore_of_a_backup_uses_new_epochs():
    with Cluster(coordinators=1, workers=1) as cluster:
        total, epochs = Sum(cluster), []
        save(cluster)
        for _ in range(2):
            restore(cluster, [])
            wait_until(lambda: placement_field(cluster, "status")["p"] == "Running", 30, "the pipeline to run")
            epochs.append(placement_field(cluster, "epoch")["p"])
        assert epochs[1] > epochs[0] + 10  # A retry after a rejected epoch would add only 1.
        total.check()


def test_pipeline_waits_for_a_worker_that_the_backup_does_not_list():
    with Cluster(coordinators=1, workers=1) as cluster:
        total, old = Sum(cluster), cluster.workers[0]
        save(cluster)
        new = Worker(cluster, "w2", old.home, old.flags).start()
        cluster.workers.append(new)
        pair(cluster)
        old.process.terminate()
        wait_until(lambda: placement_of(cluster)[0] == new.id, what="the takeover")
        old.start()
        assert pair(cluster) == (new, old)
        total.feed()
        restore(cluster, [new, old])
        old.start()
        wait_until(lambda: "after the backup" in str(placement_field(cluster, "error")), 30, "the pipeline to wait")
        new.start()
        total.check()


@pytest.mark.parametrize("counts, is_killed", [((2, 1, 3), True), ((3, 2), False)], ids=["up", "down"])
def test_pipeline_keeps_the_replicas_of_a_later_rescale(counts, is_killed):
    with Cluster(coordinators=1, workers=2) as cluster:
        sums, events = rescaling.deploy(cluster, counts[0])
        save(cluster)
        for replicas in counts[1:]:
            assert rescaling.rescale(cluster, replicas) == []
        wait_until(lambda: all(p["standby"]["in_sync"] for p in rescaling.instances(cluster)), 30, "the standbys")
        ids = placement_field(cluster, "pipeline_id")
        killed = cluster.workers if is_killed else []
        restore(cluster, killed)
        events.publish(rescaling.SENSORS)
        for worker in killed:
            worker.start()
        # Workers that keep running can deliver all results before the restored cluster has adopted their copies.
        wait_until(lambda: placement_field(cluster, "pipeline_id") == ids, 60, "the ids of the later replicas")
        rescaling.check_exact(cluster, sums, events)
