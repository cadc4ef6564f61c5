"""An edit, a reset or a deletion that ends an active alarm sends `removed` to the old version's sinks, exactly once."""
import contextlib
import time

import pytest

from tests.harness import stateful
from tests.harness.alarms import publish, set_levels, wait_total
from tests.harness.cli import perun
from tests.harness.cluster import Cluster, Worker
from tests.harness.process import wait_until
from tests.harness.site import Site
from tests.harness.webhook import Webhook

KEYS = list(range(20))
SOURCE = 'Tank.from(mq, topic: "tanks")'
NEIGHBOR = f"stream Count = {SOURCE}.aggregate(n: count())" + '.to(mq, topic: "count", qos: 2)'
STATELESS = f'stream Copy = {SOURCE}.to(mq, topic: "copy")'
both_feeds = pytest.mark.parametrize("is_shared", [False, True], ids=["solo", "shared"])


def alarm(name, limit=10, sink=None, then=""):
    sink = sink or f'mq, topic: "alarms/{name}", qos: 2'
    return f"stream {name} = {SOURCE}.partition_by(id).alarm(when: level < {limit}){then}.to({sink})\n"


class AlarmSite(Site):
    """Runs the pipeline g/p, and compares its transitions with those that the test expects."""

    def __init__(self, cluster, is_shared):
        super().__init__(cluster, "alarms/+")
        self.is_shared, self.expected, self.web_status = is_shared, {}, 200
        self.web = self.enter_context(Webhook(lambda _: self.web_status))
        cluster.add_mqtt_connector()
        cluster.add_connector("web", "http", {"url": self.web.url})

    def edit(self, source, wait=9, **settings):
        other = NEIGHBOR if self.is_shared else {"source": NEIGHBOR.replace("tanks", "silos"), "feed": "other"}
        pipelines = {"p": {"source": source, **settings}, "other": other}
        self.put_group(pipelines, f"wait={wait}&allow_duplicates=true&allow_state_reset=true").require_success()

    def run(self, source):
        self.edit(source)
        assert bool(self.placement("p").get("feed_id")) == self.is_shared

    def transitions(self):
        found = {}
        for event in sum((self.results[name] for name in "ABCD"), []) + self.web.events():
            found.setdefault((event["alarm"], event["key"]), []).append(event["transition"])
        return found

    def expect_all(self, names, transition, keys=KEYS, wait=True):
        for name in names:
            for key in keys:
                self.expected.setdefault((name, key), []).append(transition)
        if wait:
            total = sum(map(len, self.expected.values()))
            wait_until(lambda: sum(map(len, self.transitions().values())) >= total, 60, f"{transition} of {names}")
            assert self.transitions() == self.expected

    def raise_all(self, names):
        set_levels(self.cluster, KEYS, 5)
        self.expect_all(names, "raised")

    def delete_group(self, *flags):
        self.cluster.wait_running()  # Outputs can arrive before the coordinator has recorded a takeover.
        result = perun(self.cluster, "delete", "group", "g", *flags)
        assert (result.returncode, result.stderr) == (0, "")


@pytest.fixture
def new_site(tmp_path):
    def make(is_shared, workers=2):
        cluster = stack.enter_context(stateful.with_state_dirs(Cluster(coordinators=1, workers=workers), tmp_path))
        return stack.enter_context(AlarmSite(cluster, is_shared))

    with contextlib.ExitStack() as stack:
        yield make


@both_feeds
def test_edits_resets_and_deletions_with_a_standby_in_sync(new_site, is_shared):
    site = new_site(is_shared)
    site.run(alarm("A") + alarm("B"))
    pair = stateful.pair(site.cluster)
    site.raise_all("AB")
    site.edit(alarm("A", limit=9) + alarm("C"))
    site.expect_all("B", "removed")
    site.raise_all("C")

    assert perun(site.cluster, "reset-state", "g", "--yes").returncode == 0
    site.expect_all("AC", "removed")
    site.raise_all("AC")
    [single] = wait_total(site.cluster, 1, "alarm=A&key=7")["alarms"]
    assert perun(site.cluster, "delete", "alarm", single["id"]).returncode == 0
    site.expect_all("A", "removed", [7])
    set_levels(site.cluster, [7], 5)
    site.expect_all("A", "raised", [7])
    assert stateful.pair(site.cluster) == pair
    assert len(site.cluster.events_of("standby_in_sync")) == 2  # One for each pipeline.

    pair[0].kill()
    stateful.wait_moved(site.cluster, pair[0].id)
    set_levels(site.cluster, KEYS[:5], 50)
    site.expect_all("AC", "cleared", KEYS[:5])
    result = perun(site.cluster, "delete", "pipeline", "g/p", "--yes")
    assert (result.returncode, result.stderr) == (0, "")
    site.expect_all("AC", "removed", KEYS[5:])


@both_feeds
def test_deleting_a_group_releases_only_the_delay_after_an_alarm(new_site, is_shared):
    site = new_site(is_shared)
    unrelated = (
        f'stream Later = {SOURCE}.emit(alarm: "C", key: id, transition: "x").delay(1h).to(mq, topic: "alarms/C")'
    )
    site.run(alarm("A") + alarm("B", then=".delay(1h)") + unrelated)
    stateful.pair(site.cluster)
    site.raise_all("A")
    site.delete_group()
    site.expect_all("B", "raised", wait=False)
    site.expect_all("AB", "removed")


@both_feeds
@pytest.mark.parametrize("workers", [1, 2], ids=["replay", "takeover"])
def test_removal_by_an_edit_survives_a_crash(new_site, is_shared, workers):
    """The removed sink is down, so the standby or the replay must compute the outputs itself."""
    site = new_site(is_shared, workers)
    site.run(alarm("A", sink="web"))
    if workers == 2:
        stateful.pair(site.cluster)
    site.raise_all("A")
    site.web_status = 503
    site.edit(alarm("B"))
    site.raise_all("B")
    primary = site.cluster.worker(stateful.placement_of(site.cluster)[0])
    primary.kill()
    site.web_status = 200
    if workers == 1:
        primary.start()
    site.expect_all("A", "removed")
    site.api.discard_group("g")  # The last heartbeat may still list the outputs that were just delivered.
    site.expect_all("B", "removed")


@both_feeds
def test_an_edit_and_a_reset_while_the_worker_is_down(new_site, is_shared):
    site = new_site(is_shared, workers=1)
    [worker] = site.cluster.workers
    site.run(alarm("A", sink="web") + alarm("B"))
    site.raise_all("AB")
    worker.process.terminate()
    site.edit(alarm("B") + alarm("C"), wait=0)
    worker.start()
    site.expect_all("A", "removed")
    site.raise_all("C")
    worker.process.freeze()  # A reset after the loss of the worker would abandon its copy.
    site.api.post("pipeline-groups/g/reset-state?wait=0", {}).require_success()
    worker.kill()
    worker.start()
    site.expect_all("BC", "removed")
    site.raise_all("BC")


@both_feeds
def test_edits_that_change_the_shards_or_end_the_state(new_site, is_shared):
    site = new_site(is_shared)
    site.run(alarm("A") + alarm("B"))
    site.raise_all("AB")
    site.edit(alarm("A"), replicas=2, partition_key="id")
    site.expect_all("B", "removed")
    wait_total(site.cluster, len(KEYS))
    site.edit(STATELESS, replicas=2, partition_key="id")
    site.expect_all("A", "removed")


def test_a_forced_deletion_waits_for_a_slow_sink_and_logs_what_a_failed_one_misses(new_site):
    site = new_site(is_shared=False, workers=1)
    delay = [0]
    site.web = site.enter_context(Webhook(lambda _: time.sleep(delay[0]) or site.web_status))
    site.cluster.add_connector("slow", "http", {"url": site.web.url})
    site.run(alarm("A", sink="slow"))
    site.raise_all("A")
    delay[0] = 0.35
    site.delete_group("--discard-backlog")
    site.expect_all("A", "removed")

    delay[0] = 0
    site.run(alarm("A", sink="slow"))
    site.raise_all("A")
    site.web_status = 503
    site.delete_group("--discard-backlog")
    assert site.cluster.workers[0].process.wait_line("inflight_lost").split()[-1] == f"outputs={len(KEYS)}"


@both_feeds
@pytest.mark.parametrize("target", [("pipeline", "g/p", "--yes"), ("group", "g")], ids=["pipeline", "group"])
def test_an_accepted_deletion_outlasts_an_outage_and_a_crash(new_site, is_shared, target):
    """The outage of a webhook is unknown until the first `removed` is sent."""
    site = new_site(is_shared, workers=1 + is_shared)
    api, program = site.api, alarm("A", sink="web")
    site.run(program)
    if is_shared:
        stateful.pair(site.cluster)
    site.raise_all("A")
    site.web_status = 503
    result = perun(site.cluster, "delete", *target, "--wait", "1")
    assert result.returncode == 0 and "will be deleted when its sinks" in result.stdout, result
    assert "deleting" in [condition["type"] for condition in site.placement("p")["conditions"]]
    assert api.put("pipelines/g/p", {"source": program}).json["code"] == "deletion_pending"
    assert "--discard-backlog" in perun(site.cluster, "delete", *target).stderr
    if target[0] == "pipeline":
        api.put("pipelines/g/added?wait=0", {"source": STATELESS}).require_success()
    set_levels(site.cluster, KEYS, 5)
    primary = site.cluster.worker(stateful.placement_of(site.cluster)[0])
    for process in primary, site.cluster.coordinators[0]:
        process.kill()
        process.start()
    site.web_status = 200
    site.expect_all("A", "removed")
    wait_until(lambda: "g/p" not in site.cluster.placements(), 30, "the end of the deletion")
    assert (api.get("pipeline-groups/g").status == 404) == (target[0] == "group")
    site.run(program)
    site.raise_all("A")

    site.web_status = 503
    assert perun(site.cluster, "delete", *target, "--wait", "1").returncode == 0
    assert perun(site.cluster, "delete", *target, "--discard-backlog").returncode == 0
    assert "g/p" not in site.cluster.placements()


def test_a_deletion_is_refused_while_active_alarms_cannot_be_ended(new_site):
    site = new_site(is_shared=False, workers=1)
    api, calm = site.api, alarm("B", limit=0)
    site.cluster.deploy("g", {"plain": STATELESS})
    pipelines = [{"name": name, "source": source} for name, source in [("p", alarm("A")), ("calm", calm)]]
    api.put("pipeline-groups/g?wait=9", {"pipelines": [{"name": "plain", "source": STATELESS}, *pipelines]})
    site.raise_all("A")
    site.cluster.broker.stop()
    wait_until(lambda: site.placement("p")["error"], 30, "the outage")
    for response in [
        api.delete("pipelines/g/p"),
        api.delete("pipeline-groups/g"),
        api.post("pipeline-groups/g/rollback", {"version": 1}),
        api.put("pipeline-groups/g", {"pipelines": pipelines[1:]}),
    ]:
        assert response.json["code"] == "confirmation_required", response
        assert response.json["error"].startswith("Pipeline 'p' has active alarms")
    wait_total(site.cluster, len(KEYS))
    api.delete("pipelines/g/calm?wait=0").require_success()
    wait_until(lambda: "g/calm" not in site.cluster.placements(), 30, "the deletion of a rule without active alarms")

    site.cluster.workers[0].kill()
    wait_until(lambda: stateful.placement_of(site.cluster)[1] == "WaitingForState", 30, "the loss of the worker")
    assert "may have active alarms" in perun(site.cluster, "delete", "group", "g").stderr
    result = perun(site.cluster, "delete", "group", "g", "--discard-backlog")
    assert result.returncode == 0 and result.stderr.startswith("warning: Pipeline 'p' may be unable to deliver"), result


@both_feeds
def test_a_paused_pipeline_has_a_backlog_only_of_its_own_messages(new_site, is_shared):
    site = new_site(is_shared, workers=1)
    api, wide = site.api, NEIGHBOR.replace('"tanks"', '"+"').replace('"count"', '"out/count"')
    site.cluster.deploy("g", {"p": alarm("A"), "other": {"source": wide, **({} if is_shared else {"feed": "own"})}})
    assert bool(site.placement("p").get("feed_id")) == is_shared
    site.raise_all("A")
    for name in site.cluster.placements_of("g"):
        assert perun(site.cluster, "pause", f"g/{name}").returncode == 0

    def backlog(name):
        return sum(entry["records"] for entry in api.get(f"pipelines/g/{name}").json.get("backlogs", []))

    publish(site.cluster, [{"id": n} for n in range(7)], topic="silos")
    wait_until(lambda: backlog("other") == 7, 30, "the backlog")
    site.cluster.workers[0].process.terminate()
    site.cluster.workers[0].start()
    publish(site.cluster, [{"id": n} for n in range(2)], topic="silos")
    wait_until(lambda: backlog("other") == 9, 30, "the backlog after a restart")
    assert "has a backlog of 9 records" in api.delete("pipelines/g/other").json["error"]
    api.delete("pipelines/g/p").require_success()
    site.expect_all("A", "removed")


@both_feeds
def test_resetting_a_pipeline_that_waits_for_its_state_warns(new_site, is_shared):
    site = new_site(is_shared, workers=1)
    site.run(alarm("A"))
    site.raise_all("A")
    site.cluster.workers[0].kill()
    wait_until(lambda: stateful.placement_of(site.cluster)[1] == "WaitingForState", 30, "the loss of the worker")
    assert "warning" not in site.api.post("pipeline-groups/g/reset-state?wait=0", {}).json  # No worker could start.
    site.cluster.workers.append(Worker(site.cluster, "w2", site.cluster.coordinators[0], []).start())
    site.cluster.wait_status(site.cluster.workers[1], "ready")
    wait_until(lambda: stateful.placement_of(site.cluster)[1] == "WaitingForState", 30, "the wait to continue")
    assert "warning" not in site.api.post("pipeline-groups/g/reset-state?wait=0&pipeline=other", {}).json
    result = perun(site.cluster, "reset-state", "g", "--yes", "--wait", "0")
    assert result.stderr.startswith("warning: Pipeline 'p' may be unable to deliver"), result


@both_feeds
def test_a_reset_during_a_takeover_removes_the_alarms(new_site, is_shared):
    site = new_site(is_shared)
    site.run(alarm("A"))
    site.raise_all("A")
    site.cluster.wait_standbys("g")
    before = site.placement("p")
    standby = site.cluster.worker(before["standby"]["worker_id"])
    standby.process.freeze()
    site.cluster.worker(before["worker_id"]).kill()
    wait_until(lambda: site.placement("p")["status"] != "Running", what="the takeover to start")
    site.api.post("pipeline-groups/g/reset-state?wait=0&pipeline=p", {}).require_success()
    standby.process.thaw()
    site.expect_all("A", "removed")
    site.raise_all("A")
    assert site.cluster.events_of("state_lost") == []


def test_a_restore_replaces_only_the_alarms_whose_labels_differ(new_site):
    site = new_site(is_shared=False, workers=1)
    site.run(alarm("A", limit="10, labels: {zone}"))
    site.raise_all("A")
    set_levels(site.cluster, [1], 5, zone="moved")
    set_levels(site.cluster, [2], 50)
    site.expect_all("A", "cleared", [2])
    checkpoint = site.api.post("pipelines/g/p/checkpoint", {}).json["checkpoint"]
    set_levels(site.cluster, [0, 1], 50)
    site.expect_all("A", "cleared", [0, 1])
    set_levels(site.cluster, [0], 5)
    set_levels(site.cluster, [1], 5, zone="south")
    site.expect_all("A", "raised", [0, 1])
    path = f"{site.placement('p')['pipeline_id']}/restore"
    site.cluster.workers[0].api.post(path, {"checkpoint": checkpoint}).require_success()
    site.expect_all("A", "removed", [1], wait=False)
    site.expect_all("A", "raised", [1])
    assert [event["labels"]["zone"] for event in site.results["A"][-2:]] == ["south", "north"]
