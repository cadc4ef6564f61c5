"""Tests authentication and connectivity between coordinators, and API responses when no leader is available."""
import json
import signal
import socket
import struct
import subprocess

from tests.harness.cluster import Cluster, binary
from tests.harness.preload import slow_disk
from tests.harness.process import free_port, wait_until
from tests.harness.site import Site, rule

# Long Raft timeouts prevent spurious elections on a busy machine.
SLOW_ELECTIONS = ["--raft-heartbeat-ms", "200", "--raft-election-ms", "20000"]
PEER_HTTP_FAILED = "peer_http_failed another coordinator is running but cannot be reached over HTTP"


def peer_http_errors(coordinator):
    return [line for line in coordinator.process.lines if " peer_http_failed " in line]


def test_mismatched_secrets_are_logged_and_a_shared_secret_file_fixes_them(tmp_path):
    secret = tmp_path / "secret"
    cluster = Cluster(coordinators=3, workers=0, broker=False)
    for coordinator in cluster.coordinators:
        coordinator.api.key = f"key-{coordinator.id}"
        coordinator.flags += ["--api-key", coordinator.api.key]
    try:
        for coordinator in cluster.coordinators:
            coordinator.start(wait=False)
        for coordinator in cluster.coordinators:
            for peer in {1, 2, 3} - {coordinator.id}:
                line = coordinator.process.wait_line(
                    f" peer_rejected another coordinator rejected the connection peer={peer}", 30
                )
                assert "--cluster-secret-file" in line
        for coordinator in cluster.coordinators:
            coordinator.kill()
            coordinator.flags += ["--cluster-secret-file", secret]
        for coordinator in cluster.coordinators:
            coordinator.start(wait=False)  # The first coordinator to start creates the secret file.
        cluster.wait_leader()
        follower = next(c for c in cluster.coordinators if c is not cluster.leader())
        assert follower.api.get("connectors").status == 200
        assert secret.stat().st_mode & 0o777 == 0o600 and len(secret.read_text()) == 65
        assert [len(peer_http_errors(c)) for c in cluster.coordinators] == [0, 0, 0]
    finally:
        cluster.stop()


def test_cluster_secret_can_be_rotated_without_downtime(tmp_path):
    cluster = Cluster(coordinators=3, workers=0, broker=False)
    files = {c: tmp_path / c.name for c in cluster.coordinators}
    old, new = "o" * 40, "n" * 40
    for coordinator, file in files.items():
        file.write_text(old)
        coordinator.flags += ["--cluster-secret-file", file]
    with cluster:
        leader = cluster.wait_leader()
        for number in range(len(cluster.coordinators)):
            assert (
                cluster.api().post("connectors", {"name": f"c{number}", "connector_type": "console"}).require_success()
            )
        order = [*(c for c in cluster.coordinators if c is not leader), leader]
        for secrets in (f"{new}\n{old}", new):
            for coordinator in order:
                files[coordinator].write_text(secrets)
                coordinator.process.signal(signal.SIGHUP)
                # Write through every coordinator, because followers need the secret to forward requests to the leader.
                for number, target in enumerate(cluster.coordinators):
                    spec = {
                        "name": f"c{number}",
                        "connector_type": "console",
                        "description": f"{secrets} {coordinator.id}",
                    }
                    wait_until(
                        lambda a=target, s=spec: a.api.put(f"connectors/{s['name']}", s).require_success(),
                        30,
                        "a write",
                    )
        assert [len(peer_http_errors(c)) for c in cluster.coordinators] == [0, 0, 0]


def test_unauthenticated_traffic_on_the_raft_port_is_ignored():
    """The first packet is a regression case. libraft's built-in transport accepted it as a Raft message, which left the
    cluster without a leader."""
    words = (1, 1, 24), (1, 40, 2**64 - 1, 0, 0, 0, 0)
    old = struct.pack("<3Q", *words[0]) + b"127.0.0.1:1!1".ljust(24, b"\0") + struct.pack("<7Q", *words[1])
    with Cluster(coordinators=3, workers=0, broker=False, coordinator_flags=SLOW_ELECTIONS) as cluster:
        before = [c.raft()["term"] for c in cluster.coordinators]
        for coordinator in cluster.coordinators:
            for packet in (old, b"GET / HTTP/1.1\r\n\r\n", bytes(range(256)) * 20):
                with socket.create_connection(("127.0.0.1", coordinator.raft_port), timeout=30) as connection:
                    connection.sendall(packet)
                    while connection.recv(4096):
                        pass
        assert [c.raft()["term"] for c in cluster.coordinators] == before
        assert (
            cluster.api()
            .post("connectors", {"name": "mq", "connector_type": "mqtt", "params": {"host": "h"}})
            .require_success()
        )


def test_unreachable_advertise_address_is_logged_by_the_peers():
    """The test misconfigures a follower. Addresses are announced to the leader over HTTP, so the leader must stay
    reachable."""
    with Cluster(coordinators=3, workers=0, broker=False, coordinator_flags=SLOW_ELECTIONS) as cluster:
        misconfigured = next(c for c in cluster.coordinators if c is not cluster.leader())
        others = [c for c in cluster.coordinators if c is not misconfigured]
        term = cluster.leader().raft()["term"]
        misconfigured.kill()
        misconfigured.flags = [*misconfigured.flags, "--advertise-address", f"http://127.0.0.1:{free_port()}"]
        misconfigured.start()
        for coordinator in others:
            line = coordinator.process.wait_line(f"{PEER_HTTP_FAILED} peer={misconfigured.id}", 30)
            assert 'cause="no connection can be opened"' in line and "fix=" in line
        assert misconfigured.api.get("connectors").status == 200
        assert [len(peer_http_errors(c)) for c in others] == [1, 1] and peer_http_errors(misconfigured) == []
        assert [c.raft()["term"] for c in others] == [term] * 2


def test_restarted_coordinator_serves_no_state_until_it_has_caught_up():
    with Cluster(coordinators=3, workers=0, broker=False) as cluster:
        spec = {"name": "mq", "connector_type": "mqtt", "params": {"host": "h"}}
        wait_until(lambda: cluster.api().post("connectors", spec).require_success(), 30, "the connector")
        for coordinator in cluster.coordinators:
            coordinator.kill()
        first, second, _ = cluster.coordinators
        first.start()
        for path in ("connectors", "connectors/mq", "workers", "topology", "members", "summary"):
            response = first.api.get(path)
            assert (response.status, response.json["code"]) == (503, "not_ready"), response
        assert (first.api.get("/ready").status, first.api.get("/ready").json["status"]) == (503, "not_ready")
        health = first.api.get("/health")
        assert (health.status, health.json["status"]) == (200, "not_ready")
        assert [n["id"] for n in first.raft()["nodes"]] == [1, 2, 3]
        second.start()
        cluster.wait_leader()
        for coordinator in (first, second):
            names = [c["name"] for c in coordinator.api.get("connectors").json["connectors"]]
            assert names == ["mq"] and coordinator.api.get("/ready").status == 200


def test_leader_is_elected_when_fsync_is_slower_than_the_election_timeout():
    cluster = Cluster(
        coordinators=3,
        workers=0,
        broker=False,
        env=slow_disk(sync_ms=200),
        coordinator_flags=["--raft-heartbeat-ms", "20", "--raft-election-ms", "150"],
    )
    with cluster:  # Starting the cluster waits for a leader.
        spec = {"name": "mq", "connector_type": "mqtt", "params": {"host": "h"}}
        wait_until(lambda: cluster.api().post("connectors", spec).require_success(), 30, "a write")


def test_reads_without_a_leader_are_marked_stale():
    """Worker failures cannot be recorded without a leader, so no response may appear to be current."""

    def perun(*argv):
        return subprocess.run([binary(), *argv, "--server", survivor.url], capture_output=True, text=True, timeout=60)

    with Cluster(coordinators=3, workers=1, broker=False) as cluster:
        survivor = cluster.coordinators[0]
        assert "stale_since" not in survivor.api.get("workers").json and perun("get", "workers").returncode == 0
        for other in cluster.coordinators[1:]:
            other.kill()
        wait_until(lambda: survivor.api.get("/readyz").status == 503, 30, "the leader to be gone")
        cluster.workers[0].kill()
        since = survivor.api.get("workers").json["stale_since"]
        for path in ("workers/w1", "topology", "summary", "members", "pipeline-groups", "migrations", "events"):
            assert survivor.api.get(path).json["stale_since"] == since, path
        assert survivor.api.get("/health").json["status"] == "no_leader"
        for command in (
            ["get", "workers"],
            ["get", "pipelines"],
            ["top", "--once"],
            ["events"],
            ["describe", "worker", "w1"],
        ):
            result = perun(*command)
            assert result.returncode == 4 and result.stderr.startswith(f"perun: no leader since {since}, "), result
        assert f"no leader since {since}" in perun("top", "--once").stdout
        assert json.loads(perun("get", "workers", "-o", "json").stdout)["stale_since"] == since
        survivor.process.wait_line(" warn c1 leader_missing no Raft leader; ", 30)
        cluster.coordinators[1].start()
        cluster.wait_leader()
        assert perun("get", "workers").returncode == 0 and "stale_since" not in survivor.api.get("workers").json


def test_counters_reach_the_other_coordinators_while_one_does_not_respond():
    """If each round waited for the frozen coordinator, these updates would take two minutes."""
    with Cluster(coordinators=3, workers=1) as cluster, Site(cluster) as site:
        cluster.add_mqtt_connector()
        cluster.deploy("g", {"a": rule("a")})
        frozen, observer = sorted(cluster.coordinators[1:], key=lambda c: c is cluster.leader())
        seen = set()

        def has_seen_updates():
            site.publish(1)
            seen.update(row["events_in"] for row in observer.api.get("metrics").json["pipelines"])
            return len(seen) > 6

        frozen.process.freeze()
        wait_until(has_seen_updates, 60, "six updates of the counter", every=0.2)
        frozen.process.thaw()
