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
from tests.process.cluster.members_test import connector_names, write

# Enough log entries to trigger one state comparison between the coordinators (see node_state_check.c).
COMPARED_ENTRIES = 1100
WRITERS = 20
WRITTEN = [f"n{number}" for number in range(20)]


def newest_log(folder):
    return next(path for path in sorted(folder.glob("raft/log-*"), reverse=True) if b'"n19"' in path.read_bytes())


def change(path, transform):
    path.write_bytes(transform(path.read_bytes()))


def bit_flipped(folder, _):
    change(newest_log(folder), lambda data: data.replace(b'"n5"', b'"n4"', 1))


def truncated(folder, _):
    change(newest_log(folder), lambda data: data[: data.index(b'"n5"')])


def zeroed(folder, _):
    change(newest_log(folder), lambda data: bytes(len(data)))


def deleted(folder, _):
    newest_log(folder).unlink()


def trailing_garbage(folder, _):
    change(newest_log(folder), lambda data: data.rstrip(b"\0") + bytes(64) + b"garbage" * 100)


def older_file_missing(folder, _):
    min(folder.glob("raft/log-*")).unlink()


def vote_changed(folder, _):
    change(folder / "raft/vote", lambda data: bytes(byte ^ (at in (48, 4096 + 48)) for at, byte in enumerate(data)))


def emptied(folder, _):
    shutil.rmtree(folder)


def replaced_by_old_copy(folder, older):
    shutil.rmtree(folder)
    shutil.copytree(older, folder)


def overwritten_by_old_copy(folder, older):
    # Like cp -a, this overwrites the files in place and keeps their inodes.
    shutil.copytree(older, folder, dirs_exist_ok=True)


NON_VOTING, EXITS = "votes=false", "start_failed"
DAMAGES = [
    (bit_flipped, NON_VOTING, "log-0"),
    (truncated, NON_VOTING, "log-0"),
    (zeroed, NON_VOTING, "log-0"),
    (deleted, NON_VOTING, "log-0"),
    (older_file_missing, NON_VOTING, "before log-0"),
    (trailing_garbage, None, None),
    (emptied, None, None),
    (vote_changed, EXITS, "the file vote"),
    (replaced_by_old_copy, EXITS, "is a copy"),
    (overwritten_by_old_copy, EXITS, "is a copy"),
]


@pytest.mark.parametrize("damage, outcome, message", DAMAGES, ids=[row[0].__name__ for row in DAMAGES])
def test_disk_corruption_loses_no_acknowledged_write(damage, outcome, message):
    with Cluster(coordinators=3, workers=0, broker=False) as cluster:
        corrupted, intact, lagging = cluster.coordinators
        older = cluster.folder / "older"
        write(cluster, "first")
        wait_until(
            lambda: all(connector_names(c) == {"first"} for c in cluster.coordinators),
            30,
            "all coordinators to apply the membership changes and the first write",
        )
        corrupted.kill()
        shutil.copytree(corrupted.data_dir, older)
        lagging.kill()
        corrupted.start()
        for name in WRITTEN:
            write(cluster, name)
        corrupted.kill()
        intact.kill()
        damage(corrupted.data_dir, older)
        lagging.start()
        corrupted.start(wait=False)
        if outcome:
            reports = wait_until(
                lambda: [line for line in corrupted.process.lines if outcome in line], 30, f"a line with {outcome}"
            )
            assert len(reports) == 1 and message in reports[0], reports
        if outcome == EXITS:
            corrupted.process.wait_line("move the data directory away")
            assert corrupted.process.wait() == 1
            shutil.rmtree(corrupted.data_dir)
            corrupted.start(wait=False)
        intact.start()
        for coordinator in cluster.coordinators:
            wait_until(
                lambda c=coordinator: connector_names(c) == {"first", *WRITTEN}, 60, f"all writes on {coordinator.name}"
            )


def patch_memory(process, old, new):
    """Replaces every occurrence of `old` with `new` in the heap of a stopped process."""
    areas = [line.split() for line in pathlib.Path(f"/proc/{process.pid}/maps").read_text().splitlines()]
    with open(f"/proc/{process.pid}/mem", "r+b", buffering=0) as memory:
        for begin, end in (
            [int(at, 16) for at in area[0].split("-")]
            for area in areas
            if area[1] == "rw-p" and area[5:] in ([], ["[heap]"])
        ):
            for found in re.finditer(old, os.pread(memory.fileno(), min(end - begin, 2**24), begin)):
                os.pwrite(memory.fileno(), new, begin + found.start())


def write_past_a_comparison(cluster):
    leader = cluster.wait_leader()

    def write(writer):
        new = {"name": f"c{writer}", "connector_type": "console"}
        wait_until(lambda: cluster.api().post("connectors", new).status in (200, 201, 409), 30, "a connector")
        for number in range(COMPARED_ENTRIES // WRITERS):
            spec = {"name": f"c{writer}", "connector_type": "console", "description": f"{leader.id} {number}"}
            wait_until(lambda: cluster.api().put(f"connectors/c{writer}", spec).require_success(), 30, "a write")

    with ThreadPoolExecutor(WRITERS) as pool:
        list(pool.map(write, range(WRITERS)))


def test_coordinator_logs_diverged_state():
    with Cluster(coordinators=3, workers=0, broker=False) as cluster:
        spec = {"name": "turned", "connector_type": "console", "description": "as it was written"}
        wait_until(lambda: cluster.api().post("connectors", spec).require_success(), 30, "a connector")
        wait_until(
            lambda: all(connector_names(c) == {"turned"} for c in cluster.coordinators),
            30,
            "the connector on all coordinators",
        )
        leader = cluster.wait_leader()
        corrupted = next(c for c in cluster.coordinators if c is not leader)
        corrupted.process.freeze()  # Prevent the process from freeing memory while it is being patched.
        patch_memory(corrupted.process, b"as it was written", b"as a bug makes it")
        corrupted.process.thaw()

        def diverged_nodes():
            return [c for c in cluster.coordinators if any(" state_diverged " in line for line in c.process.lines)]

        write_past_a_comparison(cluster)
        reports = wait_until(diverged_nodes, 30, "state_diverged")
        # If the corrupted coordinator became the leader, the other coordinators report the divergence instead.
        assert reports == [corrupted] or cluster.leader() is not leader
        for coordinator in cluster.coordinators:
            coordinator.process.stop()
            coordinator.process.lines.clear()  # Cluster.__exit__ would fail the test if it found a state_diverged line.
