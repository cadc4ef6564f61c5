"""Tests how a coordinator that is alive but stuck is reported. The simulator and the drills test the failover."""
from tests.harness.cluster import Cluster
from tests.harness.grown_site import GrownSite
from tests.harness.preload import HungDisk, hung_disk, slow_lookup
from tests.harness.process import free_port, wait_until
from tests.process.health.doctor_test import doctor, findings, wait_for

# An election would block the whole process on the hung disk.
RARE_ELECTIONS = ["--raft-election-ms", "2000"]


def count_events(node, event):
    return sum(f" {event} " in line for line in node.process.lines)


def stall_a_follower(cluster, disks):
    stalled = cluster.followers()[0]
    disks[stalled].hang()
    cluster.add_connector("mq", "mqtt", {"host": "h"}, api=cluster.leader().api)
    stalled.process.wait_line(" log_stalled ", 60)
    return stalled


def test_hung_disk_is_named_until_it_recovers():
    cluster = Cluster(coordinators=3, workers=3, broker=False, coordinator_flags=RARE_ELECTIONS)
    disks = {c: HungDisk(c) for c in cluster.coordinators}
    with cluster:
        stalled = stall_a_follower(cluster, disks)
        leader = cluster.wait_leader(among=[c for c in cluster.coordinators if c is not stalled])
        for response in [
            *map(stalled.api.get, ["/ready", "/readyz", "conditions"]),
            stalled.api.delete("connectors/mq"),
        ]:
            assert response.status == 503 and "does not complete writes" in str(response.json)
        assert stalled.health()["status"] == "not_ready"
        assert f"The disk of coordinator {stalled.id} " in doctor([stalled.url]).stderr
        wait_until(lambda: leader.api.get("members").json["failures_tolerated"] == 0, 60, "the withdrawal")
        code, found, _ = wait_for([stalled.url, leader.url], "disk_stalled")
        assert code == 1 and found["disk_stalled"]["subjects"] == [f"coordinator {stalled.id}"]
        assert "coordinator_down" not in found
        assert "disk does not complete writes" in stalled.process.wait_line(" workers_released ", 60)

        disks[stalled].release()
        stalled.wait_responding("/readyz")
        wait_until(lambda: stalled.api.get("connectors/mq").status == 200, 60, "the missed entry")
        wait_until(lambda: findings([stalled.url])[0] == 0, 60, "doctor to report no problem")
        events = "log_stalled", "workers_released", "log_resumed", "leader_missing"
        assert [count_events(stalled, event) for event in events] == [1, 1, 1, 0]


def test_release_of_rest_workers_is_logged_once():
    capacity = {"cpu_cores": 1, "pipelines_running": 0, "max_pipelines": 1}
    worker = {"worker_id": "w", "address": "http://127.0.0.1:1", "api_key": "", "capacity": capacity}
    with Cluster(coordinators=3, workers=0, broker=False, coordinator_flags=["--heartbeat-timeout", "600"]) as cluster:
        survivor, *others = cluster.coordinators
        assert [survivor.api.post("workers/register", worker).status for _ in range(2)] == [201, 201]
        assert survivor.metric("perun_cluster_worker_sessions") == 1
        for coordinator in others:
            coordinator.kill()
        survivor.process.wait_line(" workers_released ", 60)
        assert survivor.api.post("workers/register", worker).status == 421  # Waits for a leader, with many attempts.
        assert count_events(survivor, "workers_released") == 1


def test_terminal_of_a_site_names_the_hung_disk_of_another_machine(tmp_path):
    trigger, env = tmp_path / "disk-hangs", {"PERUN_RAFT_ELECTION_MS": RARE_ELECTIONS[1]}
    (tmp_path / "site").mkdir()
    (tmp_path / "site/total.vpl").write_text("stream Total = Reading.aggregate(n: count()).emit(n)\n")
    with GrownSite(tmp_path) as site:
        first = site.start_first(**env)
        site.shell(site.invite)
        site.start_joined(2, **env)
        site.start_joined(3, **env, **hung_disk(trigger))
        site.wait_redundant()
        trigger.touch()
        site.callback(trigger.unlink)
        assert site.api.post("connectors", {"name": "out", "connector_type": "console", "params": {}}).status == 201
        assert f"https://127.0.0.3:{site.port}" in first.wait_line("disk does not complete writes", 60)


def test_failing_http_path_is_named_with_its_direction():
    with Cluster(coordinators=3, workers=0, broker=False, coordinator_flags=RARE_ELECTIONS) as cluster:
        leader, blocked = cluster.leader(), cluster.followers()[0]
        blocked.kill()
        blocked.flags = [*blocked.flags, "--advertise-address", f"http://127.0.0.1:{free_port()}"]
        blocked.start()
        finding = wait_for([blocked.url, leader.url], "peer_http_failed")[1]["peer_http_failed"]
        assert finding["subjects"] == [f"coordinator {blocked.id}"]
        assert finding["cause"].startswith(f"requests from coordinator {leader.id} to coordinator {blocked.id} fail: ")


def test_slow_lookups_are_reported_also_while_their_answers_are_cached(tmp_path):
    delay = tmp_path / "delay"
    cluster = Cluster(coordinators=1, workers=1, broker=False, env=slow_lookup(delay))
    worker = cluster.workers[0]
    worker.flags += ["--allow-host", "w1.test", "--advertise-address", f"http://w1.test:{worker.port}"]
    with cluster:
        delay.write_text("1000")
        code, found, skipped = findings(cluster.peer_urls)
        assert (code, "slow_lookups" in found, skipped) == (1, True, [])
        assert [node.get("error_code") for node in cluster.api().get("nodes").json["nodes"]] == [None, "lookup_timeout"]
        delay.write_text("2")
        wait_until(lambda: cluster.api().get("nodes").json.get("slow_lookups"), 60, "a cached answer")
        wait_for(cluster.peer_urls, "slow_lookups")
