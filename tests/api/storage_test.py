"""Tests that a coordinator rejects writes before its disk is full, and accepts them again once space is freed."""
import os

import pytest
from conftest import assert_error
from tests.harness.cluster import Cluster, binary
from tests.harness.http import Api
from tests.harness.process import Process, free_port, on_small_disk, wait_until

MIB = 2**20


@pytest.fixture
def small_disk(tmp_path):
    """A coordinator whose data directory is on a private 64 MiB file system."""
    port, directory = free_port(2), tmp_path / "data"
    process = Process(
        "c1", [*on_small_disk(directory), binary(), "coordinator", "--port", port, "--data-dir", directory], tmp_path
    )
    process.start()
    process.disk = f"/proc/{process.pid}/root{directory}"
    process.api = Api(f"http://127.0.0.1:{port}")
    wait_until(lambda: process.api.get("/raft/metrics").json["state"] == "Leader", 10, "a leader")
    yield process
    process.stop()


def put(api, name):
    return api.post("connectors", {"name": name, "connector_type": "console"})


def storage(api):
    response = api.get("/readyz")
    return response.status, {c["name"]: c["ok"] for c in response.json["checks"]}["storage"]


def test_writes_are_refused_while_the_disk_is_nearly_full(small_disk):
    api = small_disk.api
    wait_until(lambda: put(api, "before").require_success(), 10, "a write to succeed")
    wait_until(lambda: storage(api) == (200, True), 5, "ready")
    disk = os.statvfs(small_disk.disk)
    left = disk.f_bavail * disk.f_frsize
    assert left > 20 * MIB
    with open(f"{small_disk.disk}/filler", "wb") as filler:
        filler.write(bytes(left - 10 * MIB))
    wait_until(lambda: storage(api) == (503, False), 10, "the storage check to fail")
    assert_error(put(api, "refused"), 503, "storage_full")
    assert "retry-after" in put(api, "refused").headers
    assert [c["name"] for c in api.get("connectors").json["connectors"]] == ["before"]
    small_disk.wait_line("storage_full")
    os.unlink(f"{small_disk.disk}/filler")
    wait_until(lambda: storage(api) == (200, True), 10, "the storage check to pass again")
    assert put(api, "after").status == 201
    small_disk.wait_line("storage_free")
    assert small_disk.terminate() == 0


def test_uninitialized_memory_is_not_written_to_disk():
    """With malloc.perturb=90, glibc fills newly allocated memory with 0xa5."""
    with Cluster(
        coordinators=3,
        workers=0,
        broker=False,
        env={"GLIBC_TUNABLES": "glibc.malloc.perturb=90:glibc.malloc.tcache_count=0"},
    ) as cluster:
        assert cluster.api().get("workers?consistency=strong").status == 200
        assert put(cluster.api(), "c").status == 201
        logs = [path for coordinator in cluster.coordinators for path in coordinator.data_dir.rglob("log-*")]
        assert logs and [path for path in logs if b"\xa5" * 5 in path.read_bytes()] == []
