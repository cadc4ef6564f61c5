"""Tests that nodes and data of another format are refused. upgrade_test.py covers the data of earlier releases."""
import re
import struct

import pytest

from tests.api.scripted_coordinator import ScriptedCoordinator
from tests.api.scripted_worker import ScriptedWorker
from tests.harness.cluster import Cluster, Worker
from tests.process.cluster.members_test import write
from tests.upgrade.stopped_cluster import crc32c

HEADER_BYTES = 56  # Header size of a log file.
RECORD_BYTES = 32  # Size of struct record in raft/log_files.c.
ADVICE = "install the same version on each"


def rewrite_log(folder, pattern, replacement):
    """The replacement must keep the length of a record."""
    for path in folder.glob("raft/log-*"):
        data, at = bytearray(path.read_bytes()), HEADER_BYTES
        seed = int.from_bytes(data[40:44], "little")
        while length := int.from_bytes(data[at + 4 : at + 8], "little"):
            end = at + RECORD_BYTES + length
            data[at:end] = re.sub(pattern, replacement, data[at:end])
            struct.pack_into("<I", data, at, crc32c(data[at + 4 : end], seed))
            at = end + -length % 8
        path.write_bytes(data)


def test_a_data_directory_of_a_newer_format_is_refused():
    with Cluster(coordinators=1, workers=0, broker=False) as cluster:
        coordinator = cluster.coordinators[0]
        write(cluster, "first")
        coordinator.kill()
        # Moves the first digit of the command's time in front of the format.
        rewrite_log(coordinator.data_dir, rb'("FORMAT_RAISED","at_ms":)(\d)(.*?"format":)', rb"\1\3\2")
        coordinator.start(wait=False).process.wait_line("the cluster uses a newer format than this coordinator")
        assert coordinator.process.wait() == 1


@pytest.mark.parametrize("version, age", [("0.2.0", "an older"), (1000, "a newer")])
def test_a_worker_of_another_format_is_refused(version, age):
    with Cluster(coordinators=1, workers=1, broker=False) as cluster:
        worker = ScriptedWorker(cluster.coordinators[0], "other")
        identity = {**worker.identify, "version": version}
        worker.send(identity)
        error, response = worker.wait("Error"), cluster.api().post("workers/register", identity)
        assert (response.status, response.json["code"], error["code"]) == (409, *["incompatible_version"] * 2)
        assert f"worker other runs {age} version" in error["message"] and ADVICE in error["message"]
        assert list(cluster.worker_states()) == ["w1"]
        # A worker that registered over REST before the coordinators were upgraded has to register again.
        heartbeat = {"events_processed": 0, "pipelines_running": 0}
        assert cluster.api().post("workers/w1/heartbeat", heartbeat).status == 404


def test_a_worker_explains_the_rejection_by_a_coordinator_of_0_2():
    coordinator = ScriptedCoordinator(acknowledges=False)
    with Cluster(coordinators=1, workers=0, broker=False) as cluster:
        cluster.workers.append(worker := Worker(cluster, "w1", coordinator, []).start())
        assert isinstance(coordinator.wait("Identify")["version"], int)  # This is what makes 0.2 reject the worker.
        message = "Invalid message: version must be a string"
        coordinator.send({"type": "Error", "code": "invalid_request", "message": message})
        assert ADVICE in worker.process.wait_line("the coordinator runs perun 0.2")
    coordinator.close()
