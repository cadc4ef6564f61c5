"""Groups that grow, shrink, move and lose disks, on real processes."""
import shutil
import subprocess

from tests.harness.cluster import Cluster, Coordinator, binary
from tests.harness.http import Api
from tests.harness.process import free_port, wait_until

SPEC = {"connector_type": "mqtt", "params": {"host": "h"}}


def write(cluster, name):
    """Through any coordinator that takes it: the key makes repeating harmless."""
    def is_written():
        return any(c.api.post("connectors", {"name": name, **SPEC}, headers={"idempotency-key": name}).status in (200, 201) for c in cluster.alive())
    wait_until(is_written, 30, f"connector {name} to be written")


def names(coordinator):
    answer = coordinator.api.get("connectors?limit=1000")
    return {c["name"] for c in answer.json["connectors"]} if answer.status == 200 else set()


def voters(coordinator):
    answer = coordinator.api.get("members")
    return {m["node_id"] for m in answer.json["members"] if m["role"] == "voter"} if answer.status == 200 else None


def joining(cluster, number, *flags):
    coordinator = Coordinator(cluster, number, free_port(2), list(flags))
    cluster.coordinators.append(coordinator)
    return coordinator


def test_one_coordinator_becomes_three_and_two_while_it_is_written_to():
    """Its worker knows only the first of them by a flag."""
    with Cluster(coordinators=1, workers=1, broker=False) as cluster:
        first = cluster.coordinators[0]
        written = set()
        for number in (2, 3):
            joining(cluster, number, "--join", first.url).start()
            for n in range(10):
                written.add(f"c{number}{n}")
                write(cluster, f"c{number}{n}")
            wait_until(lambda: voters(first) == set(range(1, number + 1)), 30, f"{number} voters")
        for coordinator in cluster.coordinators:
            wait_until(lambda c=coordinator: names(c) == written, 30, f"everything on {coordinator.name}")
        done = subprocess.run([binary(), "members", "remove", "1", "--server", first.url], capture_output=True, text=True)
        assert done.returncode == 0 and "removed" in done.stdout, done
        rest = cluster.coordinators[1:]
        wait_until(lambda: all(voters(c) == {2, 3} for c in rest), 30, "two voters")
        first.process.wait_line("peer_refuses another coordinator does not talk to this one", 30)
        first.kill()
        write(cluster, "after")
        lines = cluster.workers[0].process.lines
        wait_until(lambda: any("agent_identified" in line and c.url in line for line in lines for c in rest), 30, "the worker to find another one")
        assert all(wait_until(lambda c=c: names(c) == written | {"after"}, 30, "the last write") for c in rest)


def test_a_member_is_added_by_command_and_refused_if_the_number_is_taken():
    with Cluster(coordinators=3, workers=0, broker=False) as cluster:
        fourth = joining(cluster, 4, "--raft-join")
        fourth.start()
        leader = cluster.wait_leader(among=cluster.coordinators[:3])
        taken = leader.api.post("members", {"node_id": 3, "address": fourth.url})
        assert (taken.status, taken.json["code"]) == (409, "member_exists"), taken
        done = subprocess.run([binary(), "members", "add", fourth.url, "--node-id", "4", "--server", leader.url], capture_output=True, text=True)
        assert done.returncode == 0 and "member 4" in done.stdout, done
        wait_until(lambda: voters(fourth) == {1, 2, 3, 4}, 30, "four voters")
        assert leader.api.delete("members/9").status == 404
        to = next(c for c in cluster.coordinators[:3] if c is not leader)
        done = subprocess.run([binary(), "leader", "transfer", str(to.id), "--server", leader.url], capture_output=True, text=True)
        assert (done.returncode, done.stdout) == (0, f"member {to.id} leads\n"), done
        wait_until(lambda: cluster.leader() is to, 30, f"{to.id} to lead")


def test_a_spare_has_everything_and_votes_when_it_is_promoted():
    with Cluster(coordinators=1, workers=0, broker=False) as cluster:
        first, spare = cluster.coordinators[0], joining(cluster, 2, "--raft-join")
        spare.start()
        added = subprocess.run([binary(), "members", "add", spare.url, "--spare", "--server", first.url], capture_output=True, text=True)
        assert added.returncode == 0 and "when it is promoted" in added.stdout, added
        write(cluster, "copied")
        wait_until(lambda: names(spare) == {"copied"}, 30, "the write on the spare")
        shown = wait_until(lambda: (m := first.api.get("members/2").json)["status"] == "HEALTHY" and m, 30, "a sound spare")
        assert shown["role"] == "spare" and voters(first) == {1}
        assert (spare.api.post("members", {"address": spare.url}).status, voters(first)) == (202, {1})         # as if its disk were new: no promotion
        spare.kill()
        write(cluster, "without_it")     # nothing waits for a spare
        spare.start()
        cluster.wait_leader()            # it is asked, and has to know who leads
        promoted = subprocess.run([binary(), "members", "promote", "2", "--server", spare.url], capture_output=True, text=True)
        assert promoted.returncode == 0, promoted
        wait_until(lambda: voters(first) == {1, 2} and names(spare) == {"copied", "without_it"}, 30, "two voters")
        assert first.api.post("members/2/promote").json["role"] == "voter"
        assert first.api.post("members/9/promote").status == 404


def test_a_coordinator_that_has_lost_its_disk_comes_back_by_itself_and_so_does_each_other():
    with Cluster(coordinators=3, workers=0, broker=False) as cluster:
        write(cluster, "kept")
        for coordinator in cluster.coordinators:         # until the third one votes, the first two cannot do without each other
            wait_until(lambda c=coordinator: voters(c) == {1, 2, 3}, 30, f"three voters on {coordinator.name}")
        for coordinator in cluster.coordinators:
            coordinator.kill()
            shutil.rmtree(coordinator.data_dir)
            write(cluster, f"without_{coordinator.id}")
            coordinator.start()
            wait_until(lambda c=coordinator: voters(c) == {1, 2, 3} and "kept" in names(c), 30, f"{coordinator.name} to be back")


def test_the_first_one_comes_back_too_although_it_was_started_alone():
    with Cluster(coordinators=1, workers=0, broker=False) as cluster:
        first = cluster.coordinators[0]
        for number in (2, 3):
            joining(cluster, number, "--join", first.url).start()
            wait_until(lambda: voters(first) == set(range(1, number + 1)), 30, f"{number} voters")
        write(cluster, "kept")
        first.kill()
        shutil.rmtree(first.data_dir)
        first.start()                    # as it was once: alone
        first.process.wait_line("start it with --join http://", 30)
        first.kill()
        shutil.rmtree(first.data_dir)
        first.flags += ["--join", cluster.coordinators[1].url]
        first.start()
        wait_until(lambda: voters(first) == {1, 2, 3} and names(first) == {"kept"}, 30, "the first to be back")


def test_all_coordinators_may_move_to_other_addresses():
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
        assert wait_until(lambda: all(names(c) == {"kept", "moved"} for c in cluster.coordinators), 30, "both writes")


def test_a_list_of_peers_that_is_not_that_of_the_members_is_not_passed_over_in_silence():
    with Cluster(coordinators=3, workers=0, broker=False) as cluster:
        first, urls = cluster.coordinators[0], cluster.peer_urls
        fourth = joining(cluster, 4)
        for cluster.peer_urls, words in ((urls[:2], "coordinator 3 is a member and not in --raft-peers"),
                                         ([*urls, fourth.url], "coordinator 4 of --raft-peers is no member yet")):
            first.kill()
            first.start().process.wait_line(words, 30)
        assert sum("--raft-peers" in line for line in first.process.lines) == 2 and voters(first) == {1, 2, 3}
        for coordinator in cluster.coordinators[1:3]:
            coordinator.kill()
            coordinator.start()
        fourth.start()
        wait_until(lambda: voters(first) == {1, 2, 3, 4}, 30, "the fourth to vote")


def test_who_makes_the_secret_says_the_command_that_joins_it(tmp_path):
    with Cluster(coordinators=1, workers=0, broker=False, coordinator_flags=["--cluster-secret-file", tmp_path / "secret"]) as cluster:
        first = cluster.coordinators[0]
        command = first.process.wait_line("secret_made", 30).split('"')[1].split()
        assert command[:2] == ["perun", "coordinator"] and command[-2:] == ["--data-dir", "DIR"]
        second = joining(cluster, 2, *command[2:-2]).start()
        wait_until(lambda: voters(first) == {1, 2}, 30, "two voters")
        assert not any("secret_made" in line for line in second.process.lines)


def test_one_of_three_goes_on_alone_when_a_person_says_so():
    with Cluster(coordinators=3, workers=0, broker=False) as cluster:
        write(cluster, "kept")
        wait_until(lambda: all(names(c) == {"kept"} for c in cluster.coordinators), 30, "the write")
        left, *gone = cluster.coordinators
        for coordinator in cluster.coordinators:
            coordinator.kill()
        command = [binary(), "coordinator", "recover", "--data-dir", left.data_dir]
        asked = subprocess.run(command, capture_output=True, text=True)
        assert asked.returncode == 2 and "--accept-loss" in asked.stdout, asked
        done = subprocess.run([*command, "--accept-loss"], capture_output=True, text=True)
        assert done.returncode == 0 and "group of its own" in done.stdout, done
        again = subprocess.run([*command, "--accept-loss"], capture_output=True, text=True)
        assert again.returncode == 0, again
        left.start()
        cluster.wait_leader()
        assert names(left) == {"kept"}
        gone[0].start()                  # not empty: it belongs to the group of before
        gone[0].process.wait_line("belongs to another group", 30)
        gone[0].kill()
        for coordinator in gone:
            shutil.rmtree(coordinator.data_dir)
            coordinator.start()
        wait_until(lambda: all(voters(c) == {1, 2, 3} and names(c) == {"kept"} for c in cluster.coordinators), 30, "three voters again")
