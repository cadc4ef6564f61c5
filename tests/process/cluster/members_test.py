"""Tests Raft membership changes, address changes and recovery from disk loss with real coordinators."""
import shutil
import subprocess

from tests.harness.cluster import Cluster, Coordinator, binary
from tests.harness.http import Api
from tests.harness.peer_call import peer_post
from tests.harness.process import free_port, wait_until

SECRET = "a secret of more than sixteen characters"
SPEC = {"connector_type": "mqtt", "params": {"host": "h"}}


def write(cluster, name):
    """Creates a connector through any running coordinator. The idempotency key makes retries safe."""

    def is_written():
        return any(
            c.api.post("connectors", {"name": name, **SPEC}, headers={"idempotency-key": name}).status in (200, 201)
            for c in cluster.alive()
        )

    wait_until(is_written, 30, f"connector {name} to be written")


def connector_names(coordinator):
    response = coordinator.api.get("connectors?limit=1000")
    return {c["name"] for c in response.json["connectors"]} if response.status == 200 else set()


def voters(coordinator):
    response = coordinator.api.get("members")
    return {m["node_id"] for m in response.json["members"] if m["role"] == "voter"} if response.status == 200 else None


def add_coordinator(cluster, number, *flags):
    coordinator = Coordinator(cluster, number, free_port(2), list(flags))
    cluster.coordinators.append(coordinator)
    return coordinator


def test_cluster_grows_and_shrinks_during_writes():
    """The worker is configured with only the first coordinator and must discover the others."""
    with Cluster(coordinators=1, workers=1, broker=False) as cluster:
        first = cluster.coordinators[0]
        written = set()
        for number in (2, 3):
            add_coordinator(cluster, number, "--join", first.url).start()
            for n in range(10):
                written.add(f"c{number}{n}")
                write(cluster, f"c{number}{n}")
            wait_until(lambda: voters(first) == set(range(1, number + 1)), 30, f"{number} voters")
        for coordinator in cluster.coordinators:
            wait_until(lambda c=coordinator: connector_names(c) == written, 30, f"all writes on {coordinator.name}")
        result = subprocess.run(
            [binary(), "members", "remove", "1", "--server", first.url], capture_output=True, text=True
        )
        assert result.returncode == 0 and "removed" in result.stdout, result
        rest = cluster.coordinators[1:]
        wait_until(lambda: all(voters(c) == {2, 3} for c in rest), 30, "two voters")
        first.process.wait_line("peer_rejected another coordinator rejected the connection", 30)
        first.kill()
        write(cluster, "after")
        lines = cluster.workers[0].process.lines
        wait_until(
            lambda: any("agent_identified" in line and c.url in line for line in lines for c in rest),
            30,
            "the worker to connect to another coordinator",
        )
        assert all(
            wait_until(lambda c=c: connector_names(c) == written | {"after"}, 30, "the last write") for c in rest
        )


def test_members_add_works_and_rejects_a_duplicate_node_id():
    with Cluster(coordinators=3, workers=0, broker=False) as cluster:
        fourth = add_coordinator(cluster, 4, "--raft-join")
        fourth.start()
        leader = cluster.wait_leader(among=cluster.coordinators[:3])
        conflict = leader.api.post("members", {"node_id": 3, "address": fourth.url})
        assert (conflict.status, conflict.json["code"]) == (409, "member_exists"), conflict
        result = subprocess.run(
            [binary(), "members", "add", fourth.url, "--node-id", "4", "--server", leader.url],
            capture_output=True,
            text=True,
        )
        assert result.returncode == 0 and "member 4" in result.stdout, result
        wait_until(lambda: voters(fourth) == {1, 2, 3, 4}, 30, "four voters")
        assert leader.api.delete("members/9").status == 404
        to = next(c for c in cluster.coordinators[:3] if c is not leader)
        result = subprocess.run(
            [binary(), "leader", "transfer", str(to.id), "--server", leader.url], capture_output=True, text=True
        )
        assert (result.returncode, result.stdout) == (0, f"member {to.id} is now the leader\n"), result
        wait_until(lambda: cluster.leader() is to, 30, f"coordinator {to.id} to become the leader")


def test_spare_replicates_the_log_and_votes_after_promotion():
    with Cluster(coordinators=1, workers=0, broker=False) as cluster:
        first, spare = cluster.coordinators[0], add_coordinator(cluster, 2, "--raft-join")
        spare.start()
        added = subprocess.run(
            [binary(), "members", "add", spare.url, "--spare", "--server", first.url], capture_output=True, text=True
        )
        assert added.returncode == 0 and "when it is promoted" in added.stdout, added
        write(cluster, "copied")
        wait_until(lambda: connector_names(spare) == {"copied"}, 30, "the write on the spare")
        shown = wait_until(
            lambda: (m := first.api.get("members/2").json)["status"] == "HEALTHY" and m, 30, "the spare to be healthy"
        )
        assert shown["role"] == "spare" and voters(first) == {1}
        # Rejoining, as after a disk loss, must not promote the spare.
        assert (spare.api.post("members", {"address": spare.url}).status, voters(first)) == (202, {1})
        spare.kill()
        write(cluster, "without_it")  # Commits do not wait for a spare.
        spare.start()
        cluster.wait_leader()  # The spare receives the next request and must be able to forward it to the leader.
        promoted = subprocess.run(
            [binary(), "members", "promote", "2", "--server", spare.url], capture_output=True, text=True
        )
        assert promoted.returncode == 0, promoted
        wait_until(
            lambda: voters(first) == {1, 2} and connector_names(spare) == {"copied", "without_it"}, 30, "two voters"
        )
        assert first.api.post("members/2/promote").json["role"] == "voter"
        assert first.api.post("members/9/promote").status == 404


def test_each_coordinator_rejoins_after_losing_its_disk():
    with Cluster(coordinators=3, workers=0, broker=False) as cluster:
        write(cluster, "kept")
        # The cluster cannot survive a failure until the third coordinator is a voter.
        for coordinator in cluster.coordinators:
            wait_until(lambda c=coordinator: voters(c) == {1, 2, 3}, 30, f"three voters on {coordinator.name}")
        for coordinator in cluster.coordinators:
            coordinator.kill()
            shutil.rmtree(coordinator.data_dir)
            write(cluster, f"without_{coordinator.id}")
            coordinator.start()
            wait_until(
                lambda c=coordinator: voters(c) == {1, 2, 3} and "kept" in connector_names(c),
                30,
                f"{coordinator.name} to rejoin",
            )


def test_founding_coordinator_is_advised_to_rejoin_only_after_losing_its_disk(tmp_path):
    (tmp_path / "secret").write_text(SECRET)
    flags = ["--cluster-secret-file", tmp_path / "secret"]
    with Cluster(coordinators=1, workers=0, broker=False, coordinator_flags=flags) as cluster:
        first = cluster.coordinators[0]
        first.process.terminate()  # Its snapshot now has one member.
        first.start()
        for number in (2, 3):
            add_coordinator(cluster, number, "--join", first.url, *flags).start()
            wait_until(lambda: voters(first) == set(range(1, number + 1)), 30, f"{number} voters")
        write(cluster, "kept")

        # Without the others, the restarted coordinator cannot apply its log before the gossip arrives.
        for coordinator in cluster.coordinators:
            coordinator.kill()
        first.start()
        assert peer_post(first.port, SECRET, "/internal/v1/gossip", {"node": 2}) == {}
        for coordinator in cluster.coordinators[1:]:
            coordinator.start()
        wait_until(lambda: connector_names(first) == {"kept"}, 30, "the first coordinator to catch up")
        first.kill()
        assert not [line for line in first.process.lines if "move its data directory away" in line]

        shutil.rmtree(first.data_dir)
        first.start()  # With its original flags, the coordinator forms a new single-node cluster.
        first.process.wait_line("start it with --join http://", 30)
        first.kill()
        shutil.rmtree(first.data_dir)
        first.flags += ["--join", cluster.coordinators[1].url]
        first.start()
        wait_until(
            lambda: voters(first) == {1, 2, 3} and connector_names(first) == {"kept"},
            30,
            "the first coordinator to rejoin",
        )


def test_all_coordinators_can_change_their_addresses():
    with Cluster(coordinators=3, workers=0, broker=False) as cluster:
        write(cluster, "kept")
        for coordinator in cluster.coordinators:
            coordinator.kill()
        for coordinator in cluster.coordinators:
            coordinator.port = free_port()
            coordinator.raft_port = free_port()
            coordinator.url = f"http://127.0.0.1:{coordinator.port}"
            coordinator.api = Api(coordinator.url)
        cluster.peer_urls = [f"{c.url}#{c.raft_port}" for c in cluster.coordinators]
        for coordinator in cluster.coordinators:
            coordinator.start(wait=False)
        cluster.wait_leader()
        write(cluster, "moved")
        assert wait_until(
            lambda: all(connector_names(c) == {"kept", "moved"} for c in cluster.coordinators), 30, "both writes"
        )


def test_mismatch_between_raft_peers_and_members_is_logged():
    with Cluster(coordinators=3, workers=0, broker=False) as cluster:
        first, urls = cluster.coordinators[0], cluster.peer_urls
        fourth = add_coordinator(cluster, 4)
        for cluster.peer_urls, message in (
            (urls[:2], "coordinator 3 is a member but is not in --raft-peers"),
            ([*urls, fourth.url], "coordinator 4 is in --raft-peers but is not a member yet"),
        ):
            first.kill()
            first.start().process.wait_line(message, 30)
        assert sum("--raft-peers" in line for line in first.process.lines) == 2 and voters(first) == {1, 2, 3}
        for coordinator in cluster.coordinators[1:3]:
            coordinator.kill()
            coordinator.start()
        fourth.start()
        wait_until(lambda: voters(first) == {1, 2, 3, 4}, 30, "coordinator 4 to become a voter")


def test_coordinator_that_generates_the_secret_logs_a_working_join_command(tmp_path):
    with Cluster(
        coordinators=1, workers=0, broker=False, coordinator_flags=["--cluster-secret-file", tmp_path / "secret"]
    ) as cluster:
        first = cluster.coordinators[0]
        command = first.process.wait_line("secret_generated", 30).split('"')[1].split()
        assert command[:2] == ["perun", "coordinator"] and command[-2:] == ["--data-dir", "DIR"]
        second = add_coordinator(cluster, 2, *command[2:-2]).start()
        wait_until(lambda: voters(first) == {1, 2}, 30, "two voters")
        assert not any("secret_generated" in line for line in second.process.lines)


def test_recover_turns_a_survivor_into_a_single_node_cluster():
    with Cluster(coordinators=3, workers=0, broker=False) as cluster:
        write(cluster, "kept")
        wait_until(lambda: all(connector_names(c) == {"kept"} for c in cluster.coordinators), 30, "the write")
        survivor, *lost = cluster.coordinators
        for coordinator in cluster.coordinators:
            coordinator.kill()
        command = [binary(), "coordinator", "recover", "--data-dir", survivor.data_dir]
        dry_run = subprocess.run(command, capture_output=True, text=True)
        assert dry_run.returncode == 2 and "--accept-loss" in dry_run.stdout, dry_run
        result = subprocess.run([*command, "--accept-loss"], capture_output=True, text=True)
        assert result.returncode == 0 and "now forms a single-node cluster" in result.stdout, result
        again = subprocess.run([*command, "--accept-loss"], capture_output=True, text=True)
        assert again.returncode == 0, again
        survivor.start()
        cluster.wait_leader()
        assert connector_names(survivor) == {"kept"}
        lost[0].start()  # This coordinator still has the data directory of the old cluster.
        lost[0].process.wait_line("belongs to another cluster", 30)
        lost[0].kill()
        for coordinator in lost:
            shutil.rmtree(coordinator.data_dir)
            coordinator.start()
        wait_until(
            lambda: all(voters(c) == {1, 2, 3} and connector_names(c) == {"kept"} for c in cluster.coordinators),
            30,
            "three voters again",
        )
