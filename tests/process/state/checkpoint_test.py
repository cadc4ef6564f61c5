"""Tests that the largest checkpoint can be restored, and that the restored state survives crashes."""
import base64
import socket

from tests.harness.cluster import Cluster
from tests.harness.process import wait_until
from tests.harness.stateful import deploy, pair, wait_moved, with_state_dirs
from tests.process.cli.run_test import perun

MIB = 1 << 20
STATE_BYTES_MAX, BODY_BYTES_MAX = 45 * MIB, 64 * MIB
# With an alarm, the journal and the standby receive the checkpoint itself in addition to the restored state.
PROGRAM = """stream Count = E.partition_by(k).aggregate(k, n: count(), text: last(text)).emit(n).to(mq, topic: "out")
stream Hot = F.alarm(when: v > 1).to(mq, topic: "alarms")
"""


def request_head(path, body_bytes):
    return f"POST /api/v1/pipelines/{path} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {body_bytes}\r\n\r\n".encode()


def test_the_largest_checkpoint_is_restored_and_survives_crashes(tmp_path):
    with with_state_dirs(Cluster(coordinators=1, workers=2), tmp_path) as cluster:

        def inject(keys, text):
            events = [{"event_type": "E", "fields": {"k": k, "text": text}} for k in keys]
            response = cluster.post("pipeline-groups/g/inject-batch", {"events": events})
            assert response.status == 200, response
            return response.json

        def count():
            return inject([0], "")["output_events"][0]["n"]

        deploy(cluster, PROGRAM)
        pair(cluster)
        for first in range(1, 901, 100):
            inject(range(first, first + 100), "x" * 52000)
        assert count() == 1
        taken = wait_until(lambda: (r := cluster.api().post("pipelines/g/p/checkpoint")).require_success() and r)
        path, checkpoint = f"{taken.json['pipeline_id']}/restore", taken.json["checkpoint"]
        assert STATE_BYTES_MAX - MIB < len(base64.b64decode(checkpoint["state"])) <= STATE_BYTES_MAX
        assert count() == 2

        (tmp_path / "p.vpl").write_text(PROGRAM)
        (tmp_path / "checkpoint.json").write_bytes(taken.body)
        (tmp_path / "in.jsonl").write_text('{"event_type": "E", "k": 0, "text": ""}')
        simulated = perun(tmp_path, "simulate", "p.vpl", "in.jsonl", "--state", "checkpoint.json")
        assert '"n":2' in simulated.stdout, simulated

        primary, _ = pair(cluster)
        wait_until(lambda: primary.api.post(path, taken.body).require_success(), 60, "the restore")
        primary, standby = pair(cluster)
        primary.kill()
        wait_moved(cluster, primary.id)
        assert count() == 2
        standby.kill()
        standby.start()
        cluster.wait_recovered()
        cluster.wait_running()
        assert count() == 3
        faults = (" standby_refused ", " state_lost ", " journal_unreadable ")
        assert not [line for node in cluster.nodes() for line in node.process.lines if any(f in line for f in faults)]

        too_large = checkpoint | {"state": base64.b64encode(bytes(STATE_BYTES_MAX + 1)).decode()}
        refused = standby.api.post(path, {"checkpoint": too_large})
        assert refused.status == 413 and "perun backup restore" in refused.json["error"], refused
        with socket.create_connection(("127.0.0.1", standby.port), 60) as client:  # The head alone is refused.
            client.sendall(request_head(path, BODY_BYTES_MAX + 1))
            assert client.recv(4096).startswith(b"HTTP/1.1 413 ")
        bodies = [b"", b"{", b"[]", {"checkpoint": {}}, {"checkpoint": checkpoint | {"state": "AAAA"}}]
        assert [standby.api.post(path, body).status for body in bodies] == [400, 400, 400, 422, 422]
        assert count() == 4

        with socket.create_connection(("127.0.0.1", standby.port), 60) as client:  # A stop interrupts the decoding.
            client.sendall(request_head(path, len(taken.body)) + taken.body)
            standby.process.terminate()
        assert standby.process.child.returncode == 0

    # With the default timeouts, a restore that stalls the primary causes a takeover, which undoes it each time.
    with Cluster(coordinators=1, workers=2, relaxed_timeouts=False) as cluster:

        def restores_with_its_standby():
            primary, _ = pair(cluster)
            seen = len(primary.process.lines)
            path = f"{cluster.placements_of('g')['p']['pipeline_id']}/restore"
            primary.api.post(path, taken.body).require_success()
            primary.process.wait_line("action=pipeline_restore", since=seen)
            return not any(" standby_lost " in line for line in primary.process.lines[seen:])

        deploy(cluster, PROGRAM)
        wait_until(restores_with_its_standby, 120, "a restore without a failover")
