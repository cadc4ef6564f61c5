"""The backlogs of a worker share its disk, never fill it, and can be discarded when something else has."""
import contextlib
import json
import re
import shlex

import pytest

from tests.harness.cli import perun
from tests.harness.cluster import Cluster
from tests.harness.load import Sink, Source
from tests.harness.process import wait_until
from tests.harness.site import Site as Rules, rule
from tests.harness.small_disk import MIB, SmallDisk
from tests.harness.webhook import Webhook

PAD_BYTES = 16000
PIECE = json.dumps("x" * 2000)  # A longer string literal does not compile.
PER_MIB = MIB // PAD_BYTES
SEND_WINDOW = 1024


def archive(name):
    """Each input has a small result, and a large one that waits for the webhook."""
    return f"""
stream In = SensorReading.from(mq, topic: "in/{name}")
stream Counts = In.emit(seq, count: (prev(count) ?? 0) + 1).to(mq, topic: "out/{name}")
stream Kept = In.emit(seq, name: "{name}", pad: [{", ".join([PIECE] * (PAD_BYTES // 2000))}]).to(hook)
"""


class Site:
    """One disk for each worker. The webhook is down at first."""

    def __init__(self, stack, folder, *sizes_mib, has_coordinator=False):
        self.stack, self.is_up, self.received, self.sources, self.results = stack, False, {}, {}, {}
        self.disks = [stack.enter_context(SmallDisk(folder / f"disk{i}", mib)) for i, mib in enumerate(sizes_mib)]
        self.disk = self.disks[0]
        self.hook = stack.enter_context(Webhook(self.respond))
        cluster = Cluster(coordinators=1, workers=len(sizes_mib))
        for worker, disk in zip(cluster.workers, self.disks):
            worker.prefix = [*disk.prefix, *worker.prefix]
            worker.flags += ["--state-dir", disk.folder / "state"]
        if has_coordinator:
            node = cluster.coordinators[0]
            node.prefix, node.data_dir = [*self.disk.prefix, *node.prefix], self.disk.folder / "coordinator"
        self.cluster = stack.enter_context(cluster)
        cluster.add_mqtt_connector()
        cluster.add_connector("hook", "http", {"url": self.hook.url, "batch": "50"})

    def respond(self, request):
        for seq, name in re.findall(rb'"seq":(\d+),"name":"(\w+)"', request.body) if self.is_up else []:
            self.received[name.decode()].add(int(seq))
        self.hook.requests.clear()
        self.hook.accepted.clear()
        return 200 if self.is_up else 503

    def deploy(self, *names, worker="w1", **fields):
        port = self.cluster.broker.port
        for name in names:
            self.cluster.deploy(name, {"p": {"source": archive(name), "worker_affinity": worker, **fields}})
            self.results[name] = self.stack.enter_context(
                contextlib.closing(Sink(port, [f"out/{name}"], client_id=f"sink-{name}"))
            )
            self.sources[name] = self.stack.enter_context(
                contextlib.closing(Source(port, [f"in/{name}"], client_id=f"source-{name}"))
            )
            self.received[name] = set()

    def queue(self, mib, *names):
        for left in range(mib * PER_MIB, 0, -400):  # The broker's queue holds 1,000 messages.
            for name in names:
                self.sources[name].publish(min(left, 400))
            for name in names:
                assert self.results[name].wait_distinct(self.sources[name].sent, 60)

    def conditions(self, name):
        return {c["type"]: c for c in self.cluster.api().get(f"pipelines/{name}/p").json["conditions"]}

    def backlogs(self, name):
        return self.cluster.api().get(f"pipelines/{name}/p").json.get("backlogs", [])

    def wait_budget(self, name):
        """A backlog that is larger at the worker's first measurement of the disk keeps its size."""
        wait_until(lambda: any(each["buffer_percent"] for each in self.backlogs(name)), what="the disk budget")

    def count_waiting(self, name):
        return sum(each["records"] for each in self.backlogs(name))

    def drain(self, name):
        """Returns the numbers of the results that never arrived, after checking that they were counted."""
        self.is_up, sent = True, self.sources[name].sent
        wait_until(lambda: sent - 1 in self.received[name], 90, "the newest result")

        def is_counted():
            return self.conditions(name).get("outputs_lost", {}).get("count", 0) == sent - len(self.received[name])

        wait_until(is_counted, 60, "the count of the lost results", every=0.2)
        return sorted(set(range(sent)) - self.received[name])


@pytest.fixture
def site(tmp_path):
    with contextlib.ExitStack() as stack:
        yield lambda *sizes_mib, **options: Site(stack, tmp_path, *sizes_mib, **options)


def is_oldest_run(lost):
    return lost == list(range(lost[0], lost[-1] + 1)) and lost[0] < SEND_WINDOW + PER_MIB


def test_largest_backlogs_lose_their_oldest_results_and_leave_the_reserve(site):
    site = site(440)
    site.deploy("small", "idle", "busy")
    site.queue(25, "small")
    site.wait_budget("small")
    site.queue(100, "idle")
    assert not any("outputs_lost" in site.conditions(name) for name in site.sources)
    site.queue(150, "busy")
    wait_until(lambda: "outputs_lost" in site.conditions("idle"), what="the health check of the idle rule")
    site.cluster.workers[0].kill()
    site.cluster.workers[0].start()
    site.queue(100, "busy")
    assert site.drain("small") == []
    assert is_oldest_run(site.drain("idle")) and is_oldest_run(site.drain("busy"))
    assert len(site.received["busy"]) > 50 * PER_MIB and site.disk.least_free_mib >= 96


def test_inputs_of_a_paused_rule_leave_the_reserve_at_full_speed(site):
    site = site(400)
    site.cluster.deploy("g", {"p": {"source": 'stream S = E.from(mq, topic: "in").emit(seq).to(mq, topic: "out")'}})
    assert site.cluster.api().post("pipeline-groups/g/pause", {}).status == 200
    wait_until(lambda: site.cluster.api().get("pipeline-groups/g").json["status"] == "paused", what="the pause")
    with contextlib.closing(Source(site.cluster.broker.port, ["in"])) as source:
        for seq in range(900):  # All of them fit into the broker's queue.
            event = {"event_type": "E", "seq": seq, "blob": "x" * 600000}
            source.client.publish("in", json.dumps(event), qos=1)
            if seq == 10:
                site.wait_budget("g")

        def count_lost():
            return site.conditions("g").get("inputs_lost", {}).get("count", 0)

        def count_handled():
            return count_lost() + site.count_waiting("g")

        # The test's client limits the rate on a busy machine, so the deadline applies to each advance.
        while (handled := count_handled()) != 900:
            wait_until(lambda: count_handled() != handled, 90, f"progress after {handled} inputs", every=0.5)
    assert count_lost() > 600
    assert site.disk.least_free_mib >= 96


def test_standby_with_a_smaller_disk_is_reported_and_costs_no_backlog(site):
    site = site(900, 340)
    site.deploy("big")
    wait_until(lambda: "standby_missing" not in site.conditions("big"), what="the standby")
    site.queue(260, "big")

    def is_reported():
        return "w2 cannot hold the backlog" in (site.conditions("big").get("standby_missing", {}).get("cause") or "")

    wait_until(is_reported, 60, "the refusal", every=0.2)
    assert site.drain("big") == [] and site.disks[1].least_free_mib >= 64


def test_idle_standby_gives_its_space_to_the_backlog_of_a_primary(site):
    site = site(700, 480)
    site.deploy("idle")
    site.queue(170, "idle")
    site.deploy("own", worker="w2")
    site.queue(180, "own")
    site.cluster.workers[1].process.wait_line("cannot hold the backlog", 60)
    assert site.drain("own") == []


def test_backup_of_a_full_backlog_leaves_the_reserve(site, tmp_path):
    site = site(400)
    site.deploy("a")
    site.queue(130, "a")
    assert perun(site.cluster, "backup", "save", str(tmp_path / "backup")).returncode == 0
    site.queue(300, "a")
    assert site.disk.least_free_mib >= 64 and is_oldest_run(site.drain("a"))


def run_printed_command(site):
    command = re.search(r"run: perun (discard-queue .*?--yes)", " ".join(perun(site.cluster, "doctor").stdout.split()))
    assert perun(site.cluster, *shlex.split(command[1])).returncode == 0


def stall(site, name):
    """Restarts the worker on a full disk, so that its journal cannot be replaced. Returns the advice."""
    site.cluster.workers[0].process.terminate()
    site.disk.fill()
    site.cluster.workers[0].start()
    return wait_until(lambda: site.conditions(name).get("journal_failed"), 60, "journal_failed", every=0.2)["fix"]


def test_printed_command_heals_a_journal_that_is_stalled_by_a_full_disk(site):
    site = site(400)
    site.deploy("a", state={"disk": "sync"})
    site.queue(80, "a")
    assert re.match(r"free \d+ MiB", stall(site, "a")) and "outputs_lost" not in site.conditions("a")
    run_printed_command(site)
    site.queue(1, "a")
    lost = site.drain("a")
    assert is_oldest_run(lost) and len(lost) < 35 * PER_MIB and "state_lost" not in site.conditions("a")


def test_printed_command_heals_a_disk_that_is_full_of_waiting_inputs(site):
    site = site(400)
    site.deploy("a", state={"disk": "sync"})
    assert perun(site.cluster, "pause", "a").returncode == 0
    for seq in range(600):
        event = {"event_type": "SensorReading", "seq": seq, "blob": "x" * 100000}
        site.sources["a"].client.publish("in/a", json.dumps(event), qos=1)
    wait_until(lambda: site.count_waiting("a") == 600, 60, "the inputs to be queued", every=0.2)
    stall(site, "a")
    run_printed_command(site)
    wait_until(lambda: "journal_failed" not in site.conditions("a"), 60, "a new journal", every=0.2)
    lost = wait_until(lambda: site.conditions("a").get("inputs_lost"), what="the count")["count"]
    assert perun(site.cluster, "resume", "a").returncode == 0
    assert site.results["a"].wait_distinct(600 - lost)
    assert 0 < lost < 400 and sorted(site.results["a"].arrivals_on("out/a")) == list(range(lost, 600))


def test_discard_on_a_full_disk_keeps_the_inputs_that_the_replay_of_another_rule_needs(site):
    site = site(400)
    cluster, worker = site.cluster, site.cluster.workers[0]
    with Rules(cluster) as rules:
        cluster.deploy(
            "g", {name: {"source": rule(name), "state": {"disk": "sync"}, "history": "off"} for name in "pq"}
        )
        rules.assert_shared()
        assert all(perun(cluster, "pause", name).returncode == 0 for name in ("g/p", "g/q"))
        rules.publish(40, blob="x" * 100000)
        wait_until(lambda: site.count_waiting("g") == 40, 60, "the inputs to be queued", every=0.2)
        worker.process.terminate()
        worker.start()
        wait_until(lambda: worker.metric("perun_pipeline_backlog_records") >= 40, what="the restart")
        assert perun(cluster, "resume", "g/p").returncode == 0
        rules.check("p")
        worker.kill()
        site.disk.fill()
        worker.start()
        wait_until(lambda: "journal_failed" in site.conditions("g"), 60, "journal_failed", every=0.2)
        assert perun(cluster, "discard-queue", "g/q", "@inputs", "--yes").returncode == 0
        assert sum(file.stat().st_size for file in site.disk.view.glob("state/*.queue/*")) > 3 * MIB
        worker.kill()
        site.disk.free()
        worker.start()
        rules.publish()
        rules.check("p")


def test_deleting_one_rule_of_a_stalled_feed_frees_its_backlog(site):
    site = site(400)
    site.deploy("a", state={"disk": "sync"})
    second = {"source": archive("a"), "worker_affinity": "w1", "state": {"disk": "sync"}}
    assert site.cluster.api().put("pipelines/a/q", second).json["status"] == "running"
    site.queue(30, "a")
    stall(site, "a")
    assert perun(site.cluster, "delete", "pipeline", "a/q", "--discard-backlog", "--yes").returncode == 0
    site.queue(1, "a")
    assert site.drain("a") == []


def test_delivery_frees_a_full_disk(site):
    site = site(400)
    site.deploy("a")
    site.queue(40, "a")
    stall(site, "a")
    assert site.drain("a") == []
    wait_until(lambda: "journal_failed" not in site.conditions("a"), 60, "a new journal", every=0.2)


def test_delete_frees_a_full_disk_that_the_coordinator_shares(site):
    site = site(400, has_coordinator=True)
    site.deploy("a", state={"disk": "sync"})
    site.queue(40, "a")
    stall(site, "a")
    site.cluster.coordinators[0].process.wait_line("storage_full")
    result = perun(site.cluster, "delete", "group", "a", "--discard-backlog", "--yes")
    assert result.returncode == 0, result
    wait_until(lambda: not list(site.disk.view.glob("state/*.queue")), 60, "the files to be deleted")
