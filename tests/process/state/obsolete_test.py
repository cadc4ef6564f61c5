"""A deletion or a reset frees the memory of a rule, even if the worker can no longer start with that state."""
import pathlib
import re
import time

import pytest

from tests.harness.cluster import Cluster, binary
from tests.harness.process import fatal_errors, wait_until
from tests.harness.site import Site, rule
from tests.harness.stateful import with_state_dirs
from tests.harness.webhook import Webhook

pytestmark = pytest.mark.skipif("asan" in binary() or "tsan" in binary(), reason="sanitizers distort the memory use")

MIB = 1 << 20
PAD_BYTES = 32 << 10
# Keeps each part, and sends the alarms and a numbered result for each note to the webhook.
LARGE = """stream Parts = E.from(mq, topic: "parts").partition_by(id).emit(last: prev(pad)).where(last == "")
    .to(mq, topic: "unused")
stream Hot = E.from(mq, topic: "notes").partition_by(id).alarm(when: t > 80).emit(rule: "{0}", transition).to(web)
stream Notes = E.from(mq, topic: "notes").emit(rule: "{0}", n: (prev(n) ?? 0) + 1).to(web)"""


class Plant(Site):
    def __init__(self, cluster):
        super().__init__(cluster)
        self.worker, self.web_status = cluster.workers[0], 200
        self.web = self.enter_context(Webhook(lambda _: self.web_status))
        self.token = cluster.folder / "token"
        self.token.write_text(self.web.url)
        cluster.add_mqtt_connector()
        cluster.add_connector("web", "http", {"url": "file:token"})

    def memory(self, field="RssAnon"):
        status = pathlib.Path(f"/proc/{self.worker.process.pid}/status").read_text()
        return int(re.search(field + r":\s+(\d+)", status)[1]) << 10

    def send_aside(self, topic, *payloads):
        self.send(topic, *payloads)
        self.sent -= len(payloads)

    def grow(self, names, mib, others=None, **fields):
        """Gives each of these rules a state of this size, an active alarm and three results that wait for the webhook.
        Only the journal's records after the snapshot have the last two. The rule `a` keeps a running sum."""
        large = {name: {"source": LARGE.format(name), **fields} for name in names}
        self.cluster.deploy("g", {"a": rule("a"), **large, **(others or {})})
        wait_until(lambda: self.api.get("members").json["format"] >= 11, what="the format")
        self.idle_bytes = self.memory("VmData")
        for first in range(0, mib * MIB // PAD_BYTES, 128):
            self.send_aside("parts", *({"id": n, "pad": f"{n:x>{PAD_BYTES}}"} for n in range(first, first + 128)))
        wait_until(lambda: self.worker.metric("perun_pipeline_state_bytes") >= len(names) * mib * MIB, 60, "the state")
        self.worker.process.terminate(60)
        self.worker.start()
        self.cluster.wait_running()
        self.web_status = 503
        self.send_aside("notes", *[{"id": 1, "t": 90}] * 3)
        self.count()
        wait_until(lambda: {e["rule"] for r in self.web.requests for e in r.events} == set(names), what="the results")

    def count(self):
        self.publish()
        self.check("a")

    def shrink(self, spare_mib):
        """Kills the worker. Its next processes have only so much memory for states."""
        self.worker.kill()
        self.worker.prefix = ["prlimit", f"--data={self.idle_bytes + spare_mib * MIB}", "--core=0"]

    def supervise(self, condition, what):
        """Starts the worker whenever it is dead, until the condition holds. Returns the number of starts."""
        starts = []

        def holds():
            result = condition()
            if not result and not self.worker.is_alive():
                starts.append(self.worker.start())
            return result

        wait_until(holds, 90, what)
        fatal_errors[:] = [(process, at) for process, at in fatal_errors if "out of memory" not in process.lines[at]]
        return len(starts)

    def received(self, name):
        return [event.get("transition") or event["n"] for event in self.web.events() if event["rule"] == name]

    def expect_received(self, name, expected):
        self.web_status = 200
        wait_until(lambda: len(self.received(name)) >= len(expected), 60, f"the results of {name}")
        assert sorted(self.received(name), key=str) == sorted(expected, key=str)  # The requests run in parallel.

    def reset(self, name):
        response = self.api.post(f"pipeline-groups/g/reset-state?wait=0&pipeline={name}")
        assert response.status == 200 and not response.json.get("warning"), response

    def losses(self, name):
        return [c["type"] for c in self.placement(name)["conditions"] if c["type"].endswith("_lost")]


@pytest.fixture
def plant(tmp_path):
    cluster = Cluster(coordinators=1, workers=1)
    cluster.workers[0].flags += ["--secrets-dir", cluster.folder]
    with with_state_dirs(cluster, tmp_path), Plant(cluster) as made:
        yield made
        assert cluster.events_of("state_lost") == []
        assert not list(tmp_path.rglob("*.pass-*"))


def test_a_deletion_ends_the_quarantine_of_a_feed_whose_snapshot_exceeds_the_memory(plant):
    names = [f"r{n}" for n in range(8)]
    plant.grow(names, 16)
    plant.shrink(90)
    plant.supervise(lambda: plant.placement("a")["status"] == "Quarantined", "the quarantine")
    kept = {"a": rule("a"), "r7": LARGE.format("r7")}
    plant.put_group(kept, "wait=0&discard_backlog=true&allow_state_reset=true").require_success()
    assert plant.supervise(lambda: plant.placement("a")["status"] == "Running", "the release") <= 1
    plant.count()
    plant.send_aside("notes", {"id": 1, "t": 90})
    plant.expect_received("r7", ["raised", 1, 2, 3, 4])


@pytest.mark.parametrize("is_shared", [True, False], ids=["shared", "solo"])
def test_a_reset_without_a_worker_keeps_the_backlog_and_ends_the_alarms(plant, is_shared):
    names = [f"r{n}" for n in range(6)]
    solos = {} if is_shared else {name: {"source": LARGE.format(name), "feed": name} for name in names}
    plant.grow(names, 16, solos)
    plant.shrink(64)
    wait_until(lambda: plant.placement("r0")["status"] == "WaitingForState", what="the wait")
    for name in names:
        plant.reset(name)
    assert plant.supervise(lambda: plant.placement("a")["status"] == "Running", "the start") == 1
    plant.count()
    for name in names:
        plant.expect_received(name, ["raised", 1, 2, 3, "removed"])
    plant.send_aside("notes", {"id": 1, "t": 0})
    for name in names:
        plant.expect_received(name, ["raised", 1, 2, 3, "removed", 1])
        assert plant.losses(name) == []


def test_a_reset_state_that_alone_exceeds_the_memory_is_skipped_and_reported(plant):
    plant.grow(["big"], 64)
    plant.shrink(40)
    plant.reset("big")
    assert plant.supervise(lambda: plant.losses("big") == ["outputs_lost"], "the report") == 2
    plant.worker.process.wait_line("obsolete_state_skipped")
    plant.count()
    plant.send_aside("notes", {"id": 1, "t": 0})
    plant.expect_received("big", [1])


@pytest.mark.parametrize("fields", [{}, {"feed": "big"}], ids=["shared", "solo"])
def test_outputs_of_a_skipped_state_that_were_in_flight_are_released_before_their_ids_are_reused(plant, fields):
    exact = '\nstream Exact = E.from(mq, topic: "exact").delay(2s).to(mq, topic: "out/exact", qos: 2, payload: seq)'
    plant.grow(["big"], 64, {"big": {"source": LARGE.format("big") + exact, **fields}})
    plant.send_aside("exact", {"seq": 1}, {"seq": 2})
    plant.count()
    plant.cluster.broker.process.freeze()
    time.sleep(4)  # The broker will read the two outputs, but not their release.
    plant.shrink(40)
    plant.cluster.broker.process.thaw()
    plant.reset("big")
    plant.supervise(lambda: plant.losses("big") == ["outputs_lost"], "the report")
    plant.count()
    plant.send_aside("exact", *({"seq": seq} for seq in range(3, 7)))
    wait_until(lambda: 6 in plant.results["exact"], what="the last result")
    assert plant.results["exact"] == [1, 2, 3, 4, 5, 6]


def test_memory_is_freed_while_a_reset_rule_cannot_be_built_or_a_deleted_rule_cannot_deliver(plant):
    direct = {"source": 'stream D = E.from(mq, topic: "d").to(mq, topic: "e")', "feed": "direct"}
    plant.grow(["reset", "deleted"], 32, {"direct": direct})
    wait_until(lambda: plant.memory() < 96 * MIB, what="the end of the restart")
    before = plant.memory()
    plant.token.unlink()
    plant.reset("reset")
    wait_until(lambda: plant.placement("reset")["status"] == "Failed", what="the failure")
    wait_until(lambda: plant.memory() < before - 24 * MIB, what="the memory of the reset rule")
    plant.count()
    plant.token.write_text(plant.web.url)
    plant.expect_received("reset", ["raised", 1, 2, 3, "removed"])
    plant.expect_received("deleted", ["raised", 1, 2, 3])
    plant.cluster.wait_running()
    plant.web_status = 503
    wait_until(lambda: plant.api.delete("pipeline-groups/g?wait=0").status == 202, what="the deletion to start")
    wait_until(lambda: plant.memory() < before - 56 * MIB, what="the memory of the deleted rule")
    plant.expect_received("deleted", ["raised", 1, 2, 3, "removed"])
    wait_until(lambda: plant.api.get("pipeline-groups/g").status == 404, what="the deletion")


def test_a_crash_after_the_reset_of_a_large_rule_keeps_its_new_state_and_its_backlog(plant):
    plant.grow(["big", "paused"], 16)
    plant.api.post("pipeline-groups/g/pause?wait=0&pipeline=paused").require_success()
    plant.reset("big")
    wait_until(lambda: plant.worker.metric("perun_pipeline_state_bytes") < 24 * MIB, what="the reset")
    plant.send_aside("notes", {"id": 1, "t": 0})
    plant.count()
    plant.worker.kill()
    plant.worker.start()
    plant.api.post("pipeline-groups/g/resume?wait=0&pipeline=paused").require_success()
    plant.send_aside("notes", {"id": 1, "t": 0})
    plant.count()
    plant.expect_received("big", ["raised", 1, 2, 3, "removed", 1, 2])
    plant.expect_received("paused", ["raised", 1, 2, 3, "cleared", 4, 5])
