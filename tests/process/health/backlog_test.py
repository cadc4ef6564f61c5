"""A backlog is visible everywhere as one condition, and survives or reports the faults of its disk."""
import contextlib
import json
import threading

import pytest

from tests.harness.browser import Page
from tests.harness.cli import perun
from tests.harness.cluster import Cluster
from tests.harness.load import Sink, Source
from tests.harness.preload import full_disk
from tests.harness.process import wait_until
from tests.harness.stateful import deploy, pair, wait_in_sync, with_state_dirs
from tests.harness.webhook import Webhook

PROGRAM = f"""
stream In = SensorReading.from(mq, topic: "in/0")
stream Sums = In.emit(seq, sum: (prev(sum) ?? 0) + seq).to(mq, topic: "out")
stream Padded = In.emit(seq, blob, pad: "{"x" * 2000}").to(hook)
"""
ON_DISK = 1200  # This many outputs need about ten segments.


class Scene:
    """A stateful pipeline with an MQTT sink and a webhook, which is up at first."""

    def __init__(self, stack, folder):
        self.folder, self.is_up, self.permits = folder, True, None
        self.hook = stack.enter_context(Webhook(self.respond))
        cluster = with_state_dirs(Cluster(coordinators=1, workers=2, env=full_disk()), folder)
        self.cluster = stack.enter_context(cluster)
        cluster.add_connector("hook", "http", {"url": self.hook.url, "timeout_ms": "120000"})
        deploy(cluster, PROGRAM)
        self.primary, self.standby = pair(cluster)
        self.results = stack.enter_context(contextlib.closing(Sink(cluster.broker.port, ["out"])))
        self.source = stack.enter_context(contextlib.closing(Source(cluster.broker.port, ["in/0"])))

    def respond(self, _request):
        if self.permits:
            self.permits.acquire(timeout=120)
        return 200 if self.is_up else (503, {}, "under maintenance")

    def unblock(self):
        permits, self.permits = self.permits, None
        permits.release(1000)

    def feed(self, count):
        for left in range(count, 0, -400):  # The broker's queue holds 1,000 messages.
            assert self.results.wait_distinct(self.source.publish(min(left, 400)).sent)

    def fail_sink(self, outputs):
        self.is_up = False
        self.feed(outputs)

    def pipeline(self):
        return self.cluster.api().get("pipelines/g/p").json

    def problems(self):
        return {c["type"]: c for c in self.pipeline()["conditions"] if c["severity"] != "info"}

    def wait_problem(self, kind, cause):
        def find():
            problems = self.problems()
            if cause not in (problems.get(kind, {}).get("cause") or ""):
                raise ValueError({kind: c["cause"] for kind, c in problems.items()})
            return problems[kind]

        return wait_until(find, 60, f"{kind} with {cause!r}", every=0.2)

    def wait_backlog(self, check):
        return wait_until(lambda: next(filter(check, self.pipeline().get("backlogs", [])), None), 60, "the backlog")

    def files(self, worker):
        return sorted((self.folder / worker.id).glob("*.queue/*"))

    def received(self):
        return sorted({event["seq"] for event in self.hook.events()})

    def recover(self, lost=0):
        self.is_up = True
        wait_until(lambda: len(self.hook.accepted) >= self.source.sent - lost, 120, "the queued outputs")
        wait_until(lambda: "backlogs" not in self.pipeline(), 60, "the end of the backlog")
        assert len(self.received()) == self.source.sent - lost
        assert all(worker.is_alive() for worker in self.cluster.workers)


@pytest.fixture
def scene(tmp_path):
    with contextlib.ExitStack() as stack:
        yield Scene(stack, tmp_path)


def test_outage_is_one_condition_and_is_visible_until_the_sink_has_caught_up(scene):
    scene.feed(10)
    wait_until(lambda: len(scene.hook.accepted) == 10, what="the first outputs")
    assert "backlogs" not in scene.pipeline()
    scene.fail_sink(200)
    scene.wait_problem("sink_backlog", "200 outputs")
    scene.feed(100)
    cause = scene.wait_problem("sink_backlog", "connector hook is down: 300 outputs")["cause"]
    assert "under maintenance" in cause and "the oldest for" in cause and "0% full and lasts about" in cause
    backlog = scene.wait_backlog(lambda b: b["age_ms"] > 10000)  # Outlasts the delays of the other conditions.
    assert (backlog["connector"], backlog["records"], backlog["caught_up_in_ms"]) == ("hook", 300, None)
    assert 300 * 2000 < backlog["bytes"] < 300 * 2300 and backlog["full_in_ms"] > 0
    assert (list(scene.problems()), scene.pipeline()["status"]) == (["sink_backlog"], "Running")
    assert scene.cluster.api().get("pipeline-groups/g").json["status"] == "running"
    assert scene.primary.metric("perun_pipeline_backlog_records", connector="hook") == 300
    for name in "bytes", "age_seconds", "full_in_seconds":
        assert scene.primary.metric(f"perun_pipeline_backlog_{name}", connector="hook") > 0
    assert scene.primary.api.get("/api/v1/pipelines").json["pipelines"][0]["backlogs"][0]["records"] == 300
    for command in "get backlogs", "get pipelines", "describe pipeline g/p", "doctor":
        assert "300 outputs" in perun(scene.cluster, *command.split()).stdout, command
    findings = json.loads(perun(scene.cluster, "doctor", "-o", "json").stdout)["findings"]
    assert [f["kind"] for f in findings if "g/p" in f["subjects"] and f["level"] != "info"] == ["sink_backlog"]

    with Page(scene.folder) as page:
        page.open(f"{scene.cluster.peer_urls[0]}/ui#/p/g/p")
        page.wait_text("300 outputs", ".backlog")
        page.review("backlog")
        scene.permits, scene.is_up = threading.Semaphore(50), True
        wait_until(lambda: len(scene.hook.accepted) == 60, 60, "the sink to return")
        scene.permits.release(100)
        page.wait_text("catching up, 50% done", ".backlog")
        assert scene.primary.metric("perun_pipeline_backlog_caught_up_in_seconds", connector="hook") > 0
        assert page.problems == []
    scene.wait_problem("sink_backlog", "connector hook is behind: 150 outputs")
    assert list(scene.problems()) == ["sink_backlog"]
    scene.unblock()
    scene.recover()
    wait_until(lambda: scene.pipeline()["health"] == "healthy", 60, "the condition to clear")
    assert "perun_pipeline_backlog" not in scene.primary.api.get("/metrics").body.decode()


def test_pipeline_takes_injections_and_shows_live_results_during_an_outage(scene):
    scene.fail_sink(1)
    scene.wait_problem("sink_backlog", "1 output")
    event = {"event_type": "SensorReading", "fields": {"seq": 4711}}
    with Page(scene.folder) as page:
        page.open(f"{scene.cluster.peer_urls[0]}/ui#/p/g/p")

        def is_shown():
            assert scene.cluster.api().post("pipeline-groups/g/inject", event).status == 200
            return "4711" in page.text("#tab").replace(",", "")

        wait_until(is_shown, 30, "a live result", every=0.5)


def test_sink_that_is_connected_but_slow_is_reported(scene):
    scene.permits = threading.Semaphore(5)
    scene.feed(100)
    scene.wait_problem("sink_backlog", "connector hook is behind: 95 outputs")
    assert list(scene.problems()) == ["sink_backlog"]
    scene.unblock()
    scene.recover()


def test_source_outage_during_a_sink_outage_is_not_shown_as_running(scene):
    scene.fail_sink(5)
    scene.wait_problem("sink_backlog", "5 outputs")
    scene.source.wait_acked()
    scene.cluster.broker.stop()
    wait_until(lambda: "connector_down" in scene.problems(), 30, "the outage of the source")
    assert "sink_backlog" not in scene.problems() and scene.pipeline()["status"] != "Running"


def test_queued_inputs_of_a_paused_pipeline_are_a_backlog_but_no_problem(scene):
    assert scene.cluster.api().post("pipeline-groups/g/pause", {}).status == 200
    scene.source.publish(200)
    backlog = scene.wait_backlog(lambda b: b["records"] >= 200 and b["age_ms"] > 10000)
    assert backlog["connector"] is None and " inputs (" in backlog["summary"] and not scene.problems()
    assert scene.cluster.api().post("pipeline-groups/g/resume", {}).status == 200
    scene.recover()


@pytest.mark.parametrize("role, space", [("primary", "low"), ("primary", "full"), ("standby", "full")])
def test_full_disk_is_reported_and_loses_nothing(scene, role, space):
    worker = getattr(scene, role)
    trigger = scene.folder / f"{worker.id}.{space}"
    trigger.touch()
    scene.fail_sink(ON_DISK)
    problem = scene.wait_problem("journal_failed" if role == "primary" else "standby_missing", worker.id)
    assert "No space left" in problem["cause"] and not scene.files(worker)
    assert "space" in problem["fix"]
    scene.recover()
    assert not {"outputs_lost", "state_lost"} & set(scene.problems())


def test_standby_that_cannot_hold_the_backlog_is_reported_and_causes_no_discard(scene):
    (scene.folder / f"{scene.standby.id}.low").touch()
    scene.is_up = False
    for _ in range(700):  # These outputs exceed the 96 MiB that the standby may keep in memory.
        event = {"event_type": "SensorReading", "seq": scene.source.sent, "blob": "x" * 160000}
        scene.source.sent += 1
        scene.source.client.publish("in/0", json.dumps(event), qos=1)
    scene.wait_problem("standby_missing", f"worker {scene.standby.id} cannot hold the backlog")
    scene.recover()
    assert "outputs_lost" not in scene.problems()


def test_full_buffer_without_a_journal_or_standby_does_not_stop_the_inputs():
    """The alarms are rare, because each delivery would also resume the source."""
    program = f"""
stream In = SensorReading.from(mq, topic: "in/0")
stream Alarms = In.window(400).aggregate(seq: last(seq)).to(mq, topic: "out")
stream Padded = In.emit(pad: "{"x" * 7500}").emit(a: pad, b: pad, c: pad, d: pad).to(hook)
"""
    with contextlib.ExitStack() as stack:
        hook = stack.enter_context(Webhook(lambda _request: 503))
        cluster = stack.enter_context(Cluster(coordinators=1, workers=1))
        cluster.add_connector("hook", "http", {"url": hook.url})
        deploy(cluster, program, state={"disk": "off"})
        alarms = stack.enter_context(contextlib.closing(Sink(cluster.broker.port, ["out"])))
        source = stack.enter_context(contextlib.closing(Source(cluster.broker.port, ["in/0"])))
        for count in range(1, 9):  # About 2,200 outputs fill the 64 MiB of memory.
            source.publish(400)
            assert alarms.wait_distinct(count)
        assert cluster.api().get("pipelines/g/p").json["status"] == "Running"


def damage(path, how):
    if how == "missing":
        path.unlink()
        return
    content = bytearray(path.read_bytes())
    content[len(content) // 2] ^= 1
    path.write_bytes(content)


@pytest.mark.parametrize("how", ["missing", "damaged"])
def test_bad_segment_of_a_running_primary_is_counted_exactly(scene, how):
    scene.fail_sink(2 * ON_DISK)
    newest = max(scene.files(scene.primary), key=lambda path: path.stat().st_mtime_ns)  # It is not in flight yet.
    lost = newest.read_bytes().count(b'"seq":')
    damage(newest, how)
    scene.recover(lost)
    problem = scene.wait_problem("outputs_lost", "missing or damaged")
    assert problem["count"] == lost > 0 and "check the disk" in problem["fix"]


def test_takeover_keeps_the_backlog_although_the_old_primary_lost_its_segments(scene):
    scene.fail_sink(ON_DISK)
    scene.primary.kill()
    for path in scene.files(scene.primary):
        path.unlink()
    scene.primary.start()
    wait_until(lambda: wait_in_sync(scene.cluster) == scene.primary.id, 60, "the old primary to become the standby")
    scene.wait_problem("sink_backlog", f"connector hook is down: {ON_DISK} outputs")
    assert scene.pipeline()["status"] == "Running"
    scene.recover()


@pytest.mark.parametrize("how", ["missing", "damaged"])
def test_restart_without_an_intact_copy_reports_a_bad_segment_and_delivers_the_rest(scene, how):
    scene.standby.kill()
    scene.fail_sink(2 * ON_DISK)
    scene.primary.process.terminate()
    path = scene.files(scene.primary)[0]
    lost = path.read_bytes().count(b'"seq":')
    damage(path, how)
    scene.primary.start()
    scene.wait_problem("waiting_for_state", scene.standby.id)
    scene.standby.start()  # Its copy is older than the backlog.
    scene.wait_problem("state_lost", "damaged")
    scene.recover(lost)
    assert scene.wait_problem("outputs_lost", "missing or damaged")["count"] == lost
