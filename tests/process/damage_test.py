"""Tests corruption of a coordinator's disk and memory.

In the disk tests, twenty writes are stored on two of three coordinators, and one of the two copies is then corrupted.
The corrupted coordinator restarts together with the coordinator that missed the writes. These two must not elect a
leader, because that would lose the writes."""
import os
import pathlib
import re
import shutil
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.harness.cluster import Cluster
from tests.harness.process import wait_until
from tests.process.members_test import names, write

# Enough log entries to trigger one state comparison between the coordinators (see node_state_check.c).
COMPARED_ENTRIES = 1100
WRITERS = 20
WRITTEN = [f"n{number}" for number in range(20)]


def newest_log(folder):
    return next(path for path in sorted(folder.glob("raft/log-*"), reverse=True) if b'"n19"' in path.read_bytes())


def change(path, how):
    path.write_bytes(how(path.read_bytes()))


def one_bit(folder, _):
    change(newest_log(folder), lambda data: data.replace(b'"n5"', b'"n4"', 1))


def cut(folder, _):
    change(newest_log(folder), lambda data: data[:data.index(b'"n5"')])


def zeroed(folder, _):
    change(newest_log(folder), lambda data: bytes(len(data)))


def deleted(folder, _):
    newest_log(folder).unlink()


def garbage_behind(folder, _):
    change(newest_log(folder), lambda data: data.rstrip(b"\0") + bytes(64) + b"garbage" * 100)


def older_file_missing(folder, _):
    min(folder.glob("raft/log-*")).unlink()


def vote_changed(folder, _):
    change(folder / "raft/vote", lambda data: bytes(byte ^ (at in (48, 4096 + 48)) for at, byte in enumerate(data)))


def emptied(folder, _):
    shutil.rmtree(folder)


def older_copy_instead(folder, older):
    shutil.rmtree(folder)
    shutil.copytree(older, folder)


def older_copy_over_it(folder, older):
    # Like cp -a, this overwrites the files in place and keeps their inodes.
    shutil.copytree(older, folder, dirs_exist_ok=True)


FOLLOWS, ENDS = "votes=false", "start_failed"
DAMAGES = [(one_bit, FOLLOWS, "log-0"), (cut, FOLLOWS, "log-0"), (zeroed, FOLLOWS, "log-0"), (deleted, FOLLOWS, "log-0"),
           (older_file_missing, FOLLOWS, "before log-0"), (garbage_behind, None, None), (emptied, None, None), (vote_changed, ENDS, "the file vote"),
           (older_copy_instead, ENDS, "is a copy"), (older_copy_over_it, ENDS, "is a copy")]


@pytest.mark.parametrize("damage, outcome, words", DAMAGES, ids=[row[0].__name__ for row in DAMAGES])
def test_disk_corruption_loses_no_acknowledged_write(damage, outcome, words):
    with Cluster(coordinators=3, workers=0, broker=False) as cluster:
        hurt, sound, away = cluster.coordinators
        older = cluster.folder / "older"
        write(cluster, "first")
        wait_until(lambda: all(names(c) == {"first"} for c in cluster.coordinators), 30, "all coordinators to apply the membership changes and the first write")
        hurt.kill()
        shutil.copytree(hurt.data_dir, older)
        away.kill()
        hurt.start()
        for name in WRITTEN:
            write(cluster, name)
        hurt.kill()
        sound.kill()
        damage(hurt.data_dir, older)
        away.start()
        hurt.start(wait=False)
        if outcome:
            said = wait_until(lambda: [line for line in hurt.process.lines if outcome in line], 30, f"a line with {outcome}")
            assert len(said) == 1 and words in said[0], said
        if outcome == ENDS:
            assert "empty" in said[0] and hurt.process.wait() == 1
            shutil.rmtree(hurt.data_dir)
            hurt.start(wait=False)
        sound.start()
        for coordinator in cluster.coordinators:
            wait_until(lambda c=coordinator: names(c) == {"first", *WRITTEN}, 60, f"all writes on {coordinator.name}")


def turn_memory(process, old, new):
    """Replaces every occurrence of `old` with `new` in the heap of a stopped process."""
    areas = [line.split() for line in pathlib.Path(f"/proc/{process.pid}/maps").read_text().splitlines()]
    with open(f"/proc/{process.pid}/mem", "r+b", buffering=0) as memory:
        for begin, end in ([int(at, 16) for at in area[0].split("-")] for area in areas if area[1] == "rw-p" and area[5:] in ([], ["[heap]"])):
            for found in re.finditer(old, os.pread(memory.fileno(), min(end - begin, 2**24), begin)):
                os.pwrite(memory.fileno(), new, begin + found.start())


def write_past_a_comparison(cluster):
    leader = cluster.wait_leader()

    def write(writer):
        new = {"name": f"c{writer}", "connector_type": "console"}
        wait_until(lambda: cluster.api().post("connectors", new).status in (200, 201, 409), 30, "a connector")
        for number in range(COMPARED_ENTRIES // WRITERS):
            spec = {"name": f"c{writer}", "connector_type": "console", "description": f"{leader.id} {number}"}
            wait_until(lambda: cluster.api().put(f"connectors/c{writer}", spec).taken(), 30, "a write")
    with ThreadPoolExecutor(WRITERS) as pool:
        list(pool.map(write, range(WRITERS)))


def test_coordinator_logs_diverged_state():
    with Cluster(coordinators=3, workers=0, broker=False) as cluster:
        spec = {"name": "turned", "connector_type": "console", "description": "as it was written"}
        wait_until(lambda: cluster.api().post("connectors", spec).taken(), 30, "a connector")
        wait_until(lambda: all(names(c) == {"turned"} for c in cluster.coordinators), 30, "the connector on all coordinators")
        leader = cluster.wait_leader()
        hurt = next(c for c in cluster.coordinators if c is not leader)
        hurt.process.freeze()  # Prevent the process from freeing memory while it is being patched.
        turn_memory(hurt.process, b"as it was written", b"as a bug makes it")
        hurt.process.thaw()

        def is_said():
            return [c for c in cluster.coordinators if any(" state_diverged " in line for line in c.process.lines)]
        write_past_a_comparison(cluster)
        said = wait_until(is_said, 30, "state_diverged")
        # If the corrupted coordinator became the leader, the other coordinators report the divergence instead.
        assert said == [hurt] or cluster.leader() is not leader
        for coordinator in cluster.coordinators:
            coordinator.process.stop()
            coordinator.process.lines.clear()  # Cluster.__exit__ would fail the test if it found a state_diverged line.
