"""Counts the syncs of a worker in sync mode on a slow disk, and tests a lazy journal on a hung disk."""
import pytest

from tests.harness.cluster import Cluster
from tests.harness.preload import HungDisk, skipped_time, slow_disk
from tests.harness.process import wait_until
from tests.harness.site import Site

PATIENT = ["--ping-misses", "600"]  # A frozen worker stays connected.


@pytest.fixture
def site(tmp_path):
    """The disk of the only worker is slow while the file `syncs` exists."""
    flags = ["--state-dir", tmp_path / "state", "--state-sync", "--threads", 1, *PATIENT]
    cluster = Cluster(coordinators=1, workers=1, worker_flags=flags, coordinator_flags=PATIENT)
    environment = slow_disk(100, cluster.folder / "syncs")
    cluster.workers[0].prefix = ["env", *(f"{name}={value}" for name, value in environment.items())]
    with cluster, Site(cluster) as made:
        cluster.add_mqtt_connector()
        yield made
        (cluster.folder / "syncs").unlink()


def run_rules(site, topics, window):
    """Deploys one rule and one feed name per topic, and slows the disk. `n` is the size of a window."""
    rule = 'stream S = E.from(mq, topic: "{}").window({}).aggregate(n: count()).to(mq, topic: "out/{}")'
    specs = [{"source": rule.format(topic, window, i), "feed": topic} for i, topic in enumerate(topics)]
    site.cluster.deploy("g", {f"p{i}": spec for i, spec in enumerate(specs)})
    site.cluster.wait_running([f"g/p{i}" for i in range(len(topics))])
    (site.cluster.folder / "syncs").touch()


def wait_results(site, rules):
    wait_until(lambda: all(site.results[str(i)] for i in range(rules)), 60, "a result of every rule")


def syncs(site):
    """Returns the number of syncs in progress at the start of each sync."""
    return [int(line) for line in (site.cluster.folder / "syncs").read_text().split()]


def test_windows_that_close_together_share_a_sync(site):
    rules = 40
    run_rules(site, ["in"] * rules, "1s")
    site.send("in", {})
    wait_results(site, rules)
    assert len(syncs(site)) < rules / 2


def test_syncs_of_separate_feeds_overlap(site):
    topics = [f"in{i}" for i in range(12)]
    run_rules(site, topics, "1s")

    def overlap():
        for topic in topics:
            site.client.publish(topic, "{}", 1)
        return max(syncs(site), default=0) >= len(topics)

    wait_until(overlap, 60, "a sync of every journal at once", every=0.2)
    wait_results(site, len(topics))


def test_a_sync_covers_more_than_one_read(site):
    inputs, reads = 400, 100  # A read takes at most 64 KiB.
    run_rules(site, ["in"], inputs)
    site.cluster.workers[0].process.freeze()
    site.send("in", *[{"text": "x" * (reads * 65536 // inputs)}] * inputs)
    site.cluster.workers[0].process.thaw()
    wait_results(site, 1)
    assert {result["n"] for result in site.results["0"]} == {inputs}
    assert len(syncs(site)) < reads / 4


def test_a_hung_lazy_sync_is_only_reported(tmp_path):
    flags, later = ["--ping-misses", "1000"], tmp_path / "later"  # The workers stay connected when a minute is skipped.
    cluster = Cluster(coordinators=1, workers=2, worker_flags=[*flags, "--state-sync=false"], coordinator_flags=flags)
    disks = [HungDisk(worker, skipped_time(later, 58)) for worker in cluster.workers]
    cause = "a sync of the journal has not completed for over a minute"

    def causes():
        return [c["cause"] for c in site.placement("a")["conditions"] if c["type"] == "journal_failed"]

    def holders():
        placement = site.placement("a")
        return placement["worker_id"], placement["epoch"], placement["standby"]["worker_id"]

    with cluster, Site(cluster) as site:
        cluster.add_mqtt_connector()
        site.deploy("a")
        before = primary, _, standby = holders()
        for disk in disks:
            disk.hang()
            site.callback(disk.release)
        site.publish()
        site.check("a")
        wait_until(lambda: all(disk.blocked_syncs() for disk in disks), what="the syncs to hang")
        assert causes() == []
        later.touch()
        wait_until(lambda: causes() == [f"{cause} (worker {primary})"], 60, "the idle pipeline to report the hang")
        site.publish()
        site.check("a")
        cluster.worker(standby).process.wait_line(cause)
        for disk in disks:
            disk.release()
        wait_until(lambda: causes() == [], 60, "the condition to clear")
        assert holders() == before and site.placement("a")["standby"]["in_sync"]
