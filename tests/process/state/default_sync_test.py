"""Tests --state-sync=auto on disks that become slow, hang, fill up and lose power."""
import time

import pytest

from tests.harness.broker_emulator import Emulator, Rules
from tests.harness.cluster import Cluster
from tests.harness.preload import HungDisk, PowerCut, full_disk, slow_disk
from tests.harness.process import wait_until
from tests.harness.site import Site, rule
from tests.harness.stateful import with_state_dirs

UNSYNCED = "inputs no longer wait for the disk"


def causes(site):
    return " | ".join(c["cause"] or "" for c in site.placement("a")["conditions"])


def has_format_11(cluster):
    return cluster.api().get("members").json["format"] >= 11


def with_environment(worker, *environments):
    merged = {name: value for env in environments for name, value in env.items()}
    merged["LD_PRELOAD"] = " ".join(env["LD_PRELOAD"] for env in environments)
    worker.prefix = ["env", *(f"{name}={value}" for name, value in merged.items())]


def losses(cluster):
    return [event["why"] for event in cluster.events_of("state_lost")]


def restart(site, worker):
    epoch = site.placement("a")["epoch"]
    worker.start()
    wait_until(
        lambda: site.placement("a")["epoch"] > epoch and site.placement("a")["status"] == "Running", 30, "a start"
    )


@pytest.mark.parametrize("fault", ["power cut", "power cut and late mount", "crash and power cut", "crash"])
def test_rule_goes_on_while_syncs_hang_and_only_a_power_cut_is_a_loss(tmp_path, fault):
    """The disk keeps the header that claims a complete journal, so only the coordinators know of the fallback."""
    power, cluster = PowerCut(tmp_path / "power"), with_state_dirs(Cluster(coordinators=1, workers=1), tmp_path)
    worker = cluster.workers[0]
    disk = HungDisk(worker, power.env)
    with cluster, Site(cluster) as site:
        site.callback(disk.release)
        cluster.add_mqtt_connector()
        cluster.deploy("g", {"a": rule("a")})
        wait_until(lambda: has_format_11(cluster), what="the current format")
        site.publish()
        site.check("a")
        disk.hang()
        journal = next(tmp_path.glob("*/*.journal"))
        on_disk = journal.read_bytes()
        site.publish()
        site.check("a")
        worker.kill()  # Before the next health check.
        if fault == "crash and power cut":
            since = len(cluster.coordinators[0].process.lines)
            worker.start()
            cluster.coordinators[0].process.wait_line("the worker restarted", since=since)
            worker.kill()
        disk.release()
        if fault != "crash":
            journal.write_bytes(on_disk)
            power.cut(tmp_path / "power")
        if "late mount" in fault:
            unmounted = journal.parent.rename(tmp_path / "unmounted")
            worker.start()
            wait_until(lambda: "empty state directory" in causes(site), what="the wait for the disk")
            worker.kill()
            journal.parent.rename(tmp_path / "mount point")
            unmounted.rename(journal.parent)
        restart(site, worker)
        if fault != "crash":
            assert ["did not complete syncs" in why for why in losses(cluster)] == [True]
            site.send("in/x", {"seq": 1})
            wait_until(lambda: site.results["a"][-1] == [1, sum(range(20)) + 1], what="the sum of the synced inputs")
        else:
            site.publish()
            site.check("a")
            assert losses(cluster) == []


def test_syncs_resume_after_a_hang_and_then_survive_a_power_cut(tmp_path):
    power, cluster = PowerCut(tmp_path / "power"), with_state_dirs(Cluster(coordinators=1, workers=2), tmp_path)
    disks = {worker.id: HungDisk(worker, power.env) for worker in cluster.workers}
    with cluster, Site(cluster) as site:
        cluster.add_mqtt_connector()
        site.deploy("a")
        primary, standby = site.placement("a")["worker_id"], site.placement("a")["standby"]["worker_id"]
        for worker, cause in (standby, "the standby's disk does not keep up"), (primary, UNSYNCED):
            disks[worker].hang()
            site.callback(disks[worker].release)
            site.publish()
            site.check("a")
            wait_until(lambda: cause in causes(site), what=cause)
        for disk in disks.values():
            disk.release()
        wait_until(lambda: "disk" not in causes(site), 60, "the idle journals to be synced again")
        site.publish()
        site.check("a")
        for worker in cluster.workers:
            worker.process.freeze()
        for worker in cluster.workers:
            worker.kill()
        for journal in tmp_path.glob("*/*.journal"):
            power.cut(journal.parent, kept=0)
        restart(site, cluster.worker(standby))
        site.publish()
        site.check("a")
        assert losses(cluster) == []


@pytest.mark.parametrize("slow, window", [("worker_id", 20), ("standby", 20), ("worker_id", 10)])
def test_syncs_end_when_they_limit_the_brokers_window(tmp_path, slow, window):
    """With MQTT 3.1.1, a current Mosquitto sends 20 inputs at a time. Syncs would allow 200 per second."""
    cluster = Cluster(coordinators=1, workers=2)
    for worker in cluster.workers:
        with_environment(worker, slow_disk(100, tmp_path / worker.id))
    with cluster, Site(cluster) as site, Emulator(cluster.broker.port, Rules(delivery_window=window)) as broker:
        cluster.add_mqtt_connector(port=str(broker.port), version="3.1.1")
        site.deploy(a=rule("a").replace("qos: 2", "qos: 1"))
        placement = site.placement("a")
        (tmp_path / (placement["standby"]["worker_id"] if slow == "standby" else placement["worker_id"])).touch()
        cause = "the standby's disk" if slow == "standby" else f"syncs limit the rate of the inputs, so {UNSYNCED}"
        site.publish(600)
        wait_until(lambda: cause in causes(site), what=cause)
        site.check("a")
        if window == 10:
            wait_until(lambda: cause not in causes(site), what="syncs to resume after the burst")


def test_syncs_end_when_exactly_once_results_fall_behind(tmp_path):
    cluster = Cluster(coordinators=1, workers=1, broker_extra="max_inflight_messages 20\n")
    with_environment(cluster.workers[0], slow_disk(200, tmp_path / "syncs"))
    with cluster, Site(cluster) as site:
        cluster.add_mqtt_connector()
        cluster.deploy("g", {"a": rule("a")})
        (tmp_path / "syncs").touch()
        with site.traffic():
            wait_until(lambda: UNSYNCED in causes(site), what="the condition")
        site.check("a")


def test_a_burst_is_read_while_a_slow_sync_continues(tmp_path):
    """A current Mosquitto drops the packets for a client that does not read."""
    cluster = Cluster(coordinators=1, workers=1)
    with_environment(cluster.workers[0], slow_disk(400, tmp_path / "syncs"))
    with cluster, Site(cluster) as site:
        cluster.add_mqtt_connector()
        cluster.deploy("g", {"a": rule("a")})
        (tmp_path / "syncs").touch()
        site.publish(1)
        wait_until(lambda: (tmp_path / "syncs").read_text(), what="a sync to start", every=0.001)
        site.publish(15, text="x" * 100000)
        wait_until(lambda: "syncs limit the rate" in causes(site), what="the condition")
        site.check("a")


def test_slow_syncs_that_keep_up_continue(tmp_path):
    cluster = Cluster(coordinators=1, workers=1)
    with_environment(cluster.workers[0], slow_disk(50, tmp_path / "syncs"))
    with cluster, Site(cluster) as site:
        cluster.add_mqtt_connector()
        cluster.deploy("g", {"a": rule("a")})
        (tmp_path / "syncs").touch()
        for _ in range(6):  # Like a gateway that polls its devices.
            site.publish(40)
            site.check("a")
            time.sleep(0.25)
        assert not [line for line in cluster.workers[0].process.lines if UNSYNCED in line]


def test_rule_goes_on_with_a_full_disk_and_reports_a_power_cut(tmp_path):
    power, state = PowerCut(tmp_path / "power"), tmp_path / "state"
    cluster = Cluster(coordinators=1, workers=1, worker_flags=["--state-dir", state])
    worker = cluster.workers[0]
    with_environment(worker, full_disk(), power.env)
    with cluster, Site(cluster) as site:
        cluster.add_mqtt_connector()
        cluster.deploy("g", {"a": rule("a")})
        (tmp_path / "state.full").touch()
        site.publish(text="x" * 10000)
        site.check("a")
        wait_until(lambda: "No space left" in causes(site), what="the condition")
        worker.kill()
        power.cut(state)
        (tmp_path / "state.full").unlink()
        restart(site, worker)
        assert ["could not be written" in why for why in losses(cluster)] == [True]
