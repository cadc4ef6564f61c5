"""Tests failovers with a wide window of QoS 2 outputs in flight. PERUN_KILLS sets the number of failovers."""
import json
import os
import random
import threading

import pytest

from tests.harness.broker import Bridge
from tests.harness.cluster import Cluster
from tests.harness.load import Source
from tests.harness.process import wait_until
from tests.harness.stateful import cut_power, placement_of, wait_in_sync, wait_moved
from tests.process.mqtt.headers_test import Outputs

KILLS = int(os.environ.get("PERUN_KILLS", "3"))
BATCH = 400
PUBREC = b"\x50\x02"
# Outputs of both QoS levels share the connection and its numbering.
PROGRAM = """stream Total = E.from(mq, topic: "in").emit(seq, total: (prev(total) ?? 0) + seq)
stream Exact = Total.where(seq % 200 < 150).to(mq, topic: "exact", qos: 2, payload: total)
stream Other = Total.where(seq % 200 >= 140).to(mq, topic: "other", qos: 1, payload: total)"""


class Stall:
    """A bridge hook that forwards `limit` bytes and discards the rest. Later connections are unaffected."""

    def __init__(self, limit):
        self.limit, self.seen, self.connections = limit, b"", threading.enumerate()

    def __call__(self, data):
        if threading.current_thread() not in self.connections:
            return data
        left = max(self.limit - len(self.seen), 0)
        self.seen += data
        return data[:left]


def test_results_are_exact_when_the_primary_dies_with_a_wide_window_in_flight():
    rng = random.Random(os.environ.get("SEED", "1"))
    with Cluster(coordinators=1, workers=2) as cluster:
        bridge = Bridge(cluster.broker.port).open()
        cluster.add_mqtt_connector(port=str(bridge.port), response_timeout_ms="60000")
        cluster.deploy("g", {"p": PROGRAM})
        outputs, device, expected = Outputs(cluster, "exact"), Source(cluster.broker.port, ["in"]), []
        for at in range(KILLS):
            wait_in_sync(cluster)
            primary, numbers = cluster.worker(placement_of(cluster)[0]), range(at * BATCH, (at + 1) * BATCH)
            # The first kill interrupts the widening. Before the second, the broker receives at most two outputs.
            bridge.to_target = stall = Stall(100 if at == 1 else rng.randint(1000, 18000))
            device.client.publish("in", json.dumps([{"seq": seq} for seq in numbers]), 1)
            expected += [seq * (seq + 1) // 2 for seq in numbers if seq % 200 < 150]
            wait_until(lambda s=stall: len(s.seen) >= s.limit, 30, "the stall")
            if at == 1:
                wait_until(lambda s=stall: s.seen.count(b"exact") >= 90, 30, "90 unacknowledged outputs")
            if at % 3 == 0:  # After a failed connection attempt, the successor recovers without a hint.
                bridge.cut()
            primary.process.kill()
            if at % 3 == 0:
                wait_until(lambda p=primary: placement_of(cluster)[0] != p.id, 30, "the failover")
                bridge.open()
            wait_moved(cluster, primary.id)
            primary.start()
            wait_until(lambda: expected[-1] in outputs.payloads, 30, "the last result of the batch")
        assert outputs.wait(len(expected)) == expected
        device.close()
        bridge.cut()


@pytest.mark.parametrize("before, unreleased, is_deleted", [(5, 20, True), (5, 20, False), (400, 90, False)])
def test_new_outputs_do_not_collide_with_unreleased_ones_after_a_loss_of_state(
    tmp_path, before, unreleased, is_deleted
):
    flags = {
        "worker_flags": ["--state-dir", tmp_path, "--state-sync=false"],
        "coordinator_flags": ["--state-wait", "1"],
    }
    with Cluster(coordinators=1, workers=1, **flags) as cluster:
        bridge, worker, responses = Bridge(cluster.broker.port).open(), cluster.workers[0], bytearray()
        cluster.add_mqtt_connector()
        cluster.add_mqtt_connector("far", port=str(bridge.port), response_timeout_ms="60000")
        program = 'stream S = E.from(mq, topic: "in", qos: 0).emit(seq, last: prev(seq))'
        cluster.deploy("g", {"p": program + '.to(far, topic: "exact", qos: 2, payload: seq)'})
        outputs, device = Outputs(cluster, "exact"), Source(cluster.broker.port, ["in"])

        def send(first, count):
            device.client.publish("in", json.dumps([{"seq": first + n} for n in range(count)]), 1)

        send(0, before)
        wait_until(lambda: len(outputs.payloads) == before, 30, "the first outputs")
        journal = next(tmp_path.rglob("*.journal"))
        synced = journal.read_bytes()
        bridge.from_target = lambda data: responses.extend(data) or b""
        send(before, unreleased)
        wait_until(lambda: responses.count(PUBREC) >= unreleased, 30, "the broker to store the outputs")
        worker.kill()
        journal.write_bytes(synced)
        (os.remove if is_deleted else cut_power)(journal)
        bridge.from_target = bytes
        worker.start()
        wait_until(
            lambda: device.client.publish("in", '{"seq":-1}') and -1 in outputs.payloads, 30, "an output", every=0.1
        )
        send(before + unreleased, BATCH)
        total = before + unreleased + BATCH
        wait_until(lambda: total - 1 in outputs.payloads, 30, "the last output")
        assert [seq for seq in outputs.wait(0) if seq >= 0] == list(range(total))
        device.close()
        bridge.cut()
