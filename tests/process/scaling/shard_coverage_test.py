"""JetStream records that match no shard are reported, and the shard that the fix names reads them."""
import json

import pytest

from tests.harness.cli import perun
from tests.harness.cluster import Cluster
from tests.harness.logs import LogScene, Record
from tests.harness.nats import JetStream
from tests.harness.process import wait_until


class Scene(LogScene):
    def set_shards(self, *filters):
        self.settings = {"shards": [f"{self.name}.{shard}" for shard in filters]} if filters else {}
        self.apply()

    def apply(self):
        def is_settled():
            found = self.api.get(f"pipeline-groups/{self.name}").json["placements"]
            return [(p.get("shard"), p["status"]) for p in found] == [(shard, "Running") for shard in shards]

        shards = self.settings.get("shards", [None])
        self.update(self.source() + ".where(seq >= 0).to(web)")
        wait_until(is_settled, 60, "the shards", every=0.05)

    def wait_missing(self, subject):
        def find():
            return (found := self.conditions().get("shard_missing")) and f'.{subject}"' in found["cause"] and found

        return wait_until(find, 60, f"a report of {subject}", every=0.1)

    def follow_fix(self, subject):
        self.settings["shards"].append(shard := self.wait_missing(subject)["fix"].split('"')[1])
        self.apply()
        return shard.removeprefix(f"{self.name}.")


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    with Cluster(coordinators=1, workers=1) as cluster, JetStream(tmp_path_factory.mktemp("nats")) as log:
        yield cluster, log


@pytest.fixture
def scene(shared):
    with Scene(*shared) as started:
        yield started
        started.api.discard_group(started.name)


def test_added_shards_read_the_records_since_the_deployment(scene):
    """Subjects are checked in sorted order. A changed list of shards causes an immediate check."""
    scene.log.produce(scene.name, [Record(b'{"seq": 99}', "0-obsolete")])
    scene.send(3)
    scene.set_shards("0.>")
    scene.send(6)
    scene.set_shards("0.>", "9.>")
    assert [scene.follow_fix("1.k1"), scene.follow_fix("2.k2")] == ["1.>", "2.>"]
    scene.expect(range(3, 9))
    wait_until(lambda: "shard_missing" not in scene.conditions(), 30, "the condition to end")


@pytest.mark.parametrize(
    "first, last, subjects", [(["0.*"], ["*.*"], 2), (["0.*", "1.*"], [], 300), (["*.*"], ["*.*"], 2)]
)
def test_wider_filter_reads_the_waiting_records(scene, first, last, subjects):
    scene.send(3)
    scene.set_shards(*first)
    scene.send(6)
    scene.set_shards("0.*")
    scene.log.produce(scene.name, [Record(b'{"seq": %d}' % (9 + n), 5, n) for n in range(subjects)])
    scene.sent += subjects
    scene.send(6)
    wait_until(lambda: any(event["seq"] >= scene.sent - 3 for event in scene.web.events()), 30, "the shard's records")
    scene.set_shards(*last)
    scene.send(3)
    scene.expect(range(3, scene.sent))


def test_removal_of_a_waiting_record_is_a_loss(scene):
    scene.set_shards("0.*")
    scene.send(2)
    scene.set_shards("0.*", "9.*")
    scene.wait_missing("1.k1")
    scene.log.api(f"STREAM.MSG.DELETE.{scene.name}", seq=2)
    assert "had no shard" in scene.wait_condition("inputs_lost")["cause"]


def test_wider_filter_reads_the_waiting_records_although_the_program_changes(scene):
    scene.set_shards("0.*")
    scene.send(2)
    scene.set_shards("0.*", "9.*")
    scene.wait_missing("1.k1")
    pipeline = {"name": "p", "source": scene.source() + ".to(web)", "shards": [f"{scene.name}.*.*"]}
    spec = json.dumps({"name": scene.name, "pipelines": [pipeline]})
    assert perun(scene.cluster, "apply", "-", stdin=spec).returncode == 0
    scene.send(4)
    scene.expect(range(6))


def test_records_that_a_removed_shard_has_read_are_neither_reported_nor_repeated(scene):
    scene.set_shards()
    scene.set_shards("0.*", "1.*", "2.*")
    scene.send(6)
    scene.expect(range(6))
    scene.set_shards("2.*")
    scene.log.produce(scene.name, [Record(b'{"seq": 6}', 1, "new")])
    scene.set_shards("9.*", "2.*")
    assert scene.follow_fix("1.new") == "1.*"
    scene.expect(range(7))


def test_expired_commit_of_a_removed_instance_does_not_stop_an_added_shard(scene):
    scene.set_shards()
    scene.set_shards("9.*")
    scene.send(3)
    scene.log.expire(scene.name)
    scene.send(3)
    scene.set_shards("9.*", "1.*")
    scene.expect([4])


def test_subject_on_the_second_page_is_found(scene):
    for first in range(0, 105_000, 5000):
        scene.log.produce(scene.name, [Record(b"", 0, key) for key in range(first, first + 5000)])
    scene.set_shards("8.*", "0.*")
    scene.send(2)
    scene.set_shards("8.*", "0.*", "9.*")
    scene.wait_missing("1.k1")
