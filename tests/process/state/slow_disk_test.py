"""Counts the syncs of a worker in sync mode on a slow disk."""
import json

import pytest

from tests.harness.cluster import Cluster
from tests.harness.load import Sink, new_client
from tests.harness.preload import slow_disk
from tests.harness.process import wait_until

PATIENT = ["--ping-misses", "600"]  # A frozen worker stays connected.


class Site(Cluster):
    """A cluster whose only worker has a disk that becomes slow after the deployment."""

    def __init__(self, folder):
        flags = ["--state-dir", folder / "state", "--state-sync", "--threads", 1, *PATIENT]
        super().__init__(coordinators=1, workers=1, worker_flags=flags, coordinator_flags=PATIENT)
        self.log = folder / "syncs"

    def __enter__(self):
        worker = self.workers.pop()
        super().__enter__()
        self.env = slow_disk(100, self.log)
        self.workers.append(worker.start())
        self.wait_workers_ready()
        self.add_mqtt_connector()
        self.client = new_client("device")
        self.client.connect("127.0.0.1", self.broker.port)
        self.client.loop_start()
        return self

    def run_rules(self, topics, window):
        """Deploys one rule and one feed name per topic. Returns a Sink whose `seq` is the size of a window."""
        rule = 'stream S = E.from(mq, topic: "{}").window({}).aggregate(seq: count()).to(mq, topic: "out/{}")'
        specs = [{"source": rule.format(topic, window, i), "feed": topic} for i, topic in enumerate(topics)]
        self.deploy("g", {f"p{i}": spec for i, spec in enumerate(specs)})
        self.wait_running([f"g/p{i}" for i in range(len(topics))])
        self.log.touch()
        return Sink(self.broker.port, ["out/#"])

    def publish(self, topics, event):
        [self.client.publish(topic, json.dumps(event), 1) for topic in topics][-1].wait_for_publish(60)

    def syncs(self):
        """Returns the number of syncs in progress at the start of each sync."""
        return [int(line) for line in self.log.read_text().split()]


@pytest.fixture
def site(tmp_path):
    with Site(tmp_path) as site:
        yield site
        site.log.unlink()
        site.client.loop_stop()


def test_windows_that_close_together_share_a_sync(site):
    rules = 40
    results = site.run_rules(["in"] * rules, "1s")
    site.publish(["in"], {})
    assert results.wait_distinct(rules)
    assert len(site.syncs()) < rules / 2
    results.close()


def test_syncs_of_separate_feeds_overlap(site):
    topics = [f"in{i}" for i in range(12)]
    results = site.run_rules(topics, "1s")

    def overlap():
        site.publish(topics, {})
        return max(site.syncs(), default=0) >= len(topics)

    wait_until(overlap, 60, "a sync of every journal at once", every=0.2)
    wait_until(lambda: all(results.distinct(f"out/{i}") for i in range(len(topics))), 60, "a result of every rule")
    results.close()


def test_a_sync_covers_more_than_one_read(site):
    inputs, reads = 400, 100  # A read takes at most 64 KiB.
    results = site.run_rules(["in"], inputs)
    site.workers[0].process.freeze()
    site.publish(["in"] * inputs, {"text": "x" * (reads * 65536 // inputs)})
    site.workers[0].process.thaw()
    assert results.wait_distinct(1) and results.seen("out/0") == {inputs}
    assert len(site.syncs()) < reads / 4
    results.close()
