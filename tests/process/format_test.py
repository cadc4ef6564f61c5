"""Tests data directories written by older and newer versions, by rewriting the format numbers in a real coordinator's
files."""
import re
import struct

import pytest

from tests.harness.cluster import Cluster
from tests.harness.process import wait_until
from tests.process.backup_test import inspect_backup, perun
from tests.process.members_test import connector_names, write
from tests.upgrade.stopped_cluster import crc32c

HEADER_BYTES = 56  # Header size of log files and snapshot files.
RECORD_BYTES = 32  # Size of struct record in raft/log_files.c.
OLD, NEW = 7, 9


def set_formats(data, negotiated, announced):
    data = re.sub(rb'(?<="format":)[1-9]', b"%d" % announced, data)
    return re.sub(rb'("(?:FORMAT_RAISED|control)".*?"format":)\d', rb"\g<1>%d" % negotiated, data)


def rewrite_log(folder, *formats):
    for path in folder.glob("raft/log-*"):
        data, at = bytearray(path.read_bytes()), HEADER_BYTES
        seed = int.from_bytes(data[40:44], "little")
        while length := int.from_bytes(data[at + 4 : at + 8], "little"):
            end = at + RECORD_BYTES + length
            data[at:end] = set_formats(data[at:end], *formats)
            struct.pack_into("<I", data, at, crc32c(data[at + 4 : end], seed))
            at = end + -length % 8
        path.write_bytes(data)


def rewrite_snapshots(folder, *formats):
    for path in folder.glob("raft/snap-*"):
        data = bytearray(set_formats(path.read_bytes(), *formats))
        struct.pack_into("<I", data, 48, crc32c(data[HEADER_BYTES:]))
        struct.pack_into("<I", data, 52, crc32c(data[:52]))
        path.write_bytes(data)


def wait_negotiated(cluster):
    """Waits until the cluster has negotiated its format, and returns the current log index."""
    path = cluster.folder / "backup"

    def index():
        perun("backup", "save", path, "--force", "--server", cluster.coordinators[0].url)
        backup = inspect_backup(path)
        return backup["format"] > OLD and backup["index"]

    return wait_until(index, what="a negotiated format")


@pytest.fixture
def stopped(request):
    """A killed coordinator that stores the connector `first`. With the parameter "snapshot" it has a snapshot, too."""
    flags = ["--raft-snapshot-entries", "16"] if getattr(request, "param", None) == "snapshot" else []
    with Cluster(coordinators=1, workers=0, broker=False, coordinator_flags=flags) as cluster:
        coordinator = cluster.coordinators[0]
        index = wait_negotiated(cluster)
        write(cluster, "first")
        if flags:
            for number in range(16):
                write(cluster, f"n{number}")
            wait_until(lambda: any(int(p.name[5:]) >= index for p in coordinator.data_dir.glob("raft/snap-*")))
        coordinator.kill()
        yield coordinator


def contents(folder):
    return {path: (path.stat().st_mtime_ns, path.is_file() and path.read_bytes()) for path in folder.rglob("*")}


def assert_rejected_and_unchanged(coordinator, detail):
    folder = coordinator.data_dir
    (folder / "lock").unlink()
    before = contents(folder)
    message = f"data directory {folder} was written by an older perun ({detail}"
    coordinator.start(wait=False).process.wait_line(message)
    assert coordinator.process.wait() == 1
    for flags in [], ["--accept-loss"]:
        assert message in perun("coordinator", "recover", "--data-dir", folder, *flags, code=1)
    perun("backup", "restore", coordinator.cluster.folder / "backup", "--data-dir", folder, code=1)
    assert contents(folder) == before


def test_an_older_disk_layout_is_rejected(stopped):
    (stopped.data_dir / "raft").rename(stopped.data_dir / "log")
    assert_rejected_and_unchanged(stopped, "unsupported disk layout")


@pytest.mark.parametrize("negotiated", [OLD, 0])
@pytest.mark.parametrize("stopped", ["log", "snapshot"], indirect=True)
def test_an_older_control_format_is_rejected(stopped, negotiated):
    rewrite_log(stopped.data_dir, negotiated, OLD)
    rewrite_snapshots(stopped.data_dir, negotiated, OLD)
    # A normal start would delete the first file and rename the second.
    (stopped.data_dir / "raft/log-000000000099").write_bytes(bytes(100))
    (stopped.data_dir / f"raft/snap-{999:020}").write_bytes(b"damaged")
    assert_rejected_and_unchanged(stopped, f"format {OLD},")


@pytest.mark.parametrize("stopped", ["snapshot"], indirect=True)
def test_older_entries_before_a_current_snapshot_are_ignored(stopped):
    rewrite_log(stopped.data_dir, OLD, OLD)
    stopped.start()
    wait_until(lambda: len(connector_names(stopped)) == 17, what="all connectors")


def test_a_downgrade_works_before_the_format_is_raised(stopped):
    rewrite_log(stopped.data_dir, 0, NEW)
    stopped.start()
    wait_until(lambda: connector_names(stopped) == {"first"}, what="the connector")
    wait_negotiated(stopped.cluster)


def test_a_downgrade_fails_after_the_format_is_raised(stopped):
    rewrite_log(stopped.data_dir, NEW, NEW)
    stopped.start(wait=False).process.wait_line("the cluster uses a newer format than this coordinator supports")
    assert stopped.process.wait() == 1
