"""Runs a worker in a real cgroup, where the kernel kills it if a snapshot or a restart needs too much memory."""
import json

from tests.harness.cgroups import Limits, hierarchy
from tests.harness.cluster import Cluster
from tests.harness.load import Sink, new_client
from tests.harness.process import wait_until

LIMIT_BYTES = 96 << 20
KEYS, KEYS_PER_MESSAGE = 60000, 100  # The two large rules would need 1.5 times the limit.
SERIALS = 'stream S = E.from(mq, topic: "parts").partition_by(serial).aggregate(seq: last(n), times: count())'
COUNTER = 'stream S = E.from(mq, topic: "parts").where(is_probe == true).aggregate(seq: count()).to(mq, topic: "small")'


def part(n, **fields):
    return {"serial": str(n).rjust(600, "s"), "n": n, **fields}


def test_growing_rules_are_held_in_time_for_a_restart_and_continue_with_more_memory(request):
    def held():
        found = cluster.api().get("conditions").json["conditions"]
        return {c["pipeline"] for c in found if c["type"] == "memory_hold"}

    def probe(number):
        """The small rule shares its feed with the large ones."""
        device.publish("parts", json.dumps(part(KEYS - number, is_probe=True)), 1)
        wait_until(lambda: number in sink.seen("small"), 60, "the small rule")

    hierarchy()
    cluster = Cluster(coordinators=1, workers=1, broker_extra="max_queued_messages 0\n")
    limits, worker = Limits(cluster, LIMIT_BYTES), cluster.workers[0]
    request.addfinalizer(limits.close)
    with cluster:
        cluster.add_mqtt_connector()
        large = {name: f'{SERIALS}.where(times > 1).to(mq, topic: "{name}")' for name in "ab"}
        cluster.deploy("g", {**large, "small": COUNTER})
        sink, device = Sink(cluster.broker.port, ["a", "b", "small"]), new_client("device")
        device.connect("127.0.0.1", cluster.broker.port)
        device.loop_start()
        for first in range(0, KEYS, KEYS_PER_MESSAGE):
            device.publish("parts", json.dumps([part(n) for n in range(first, first + KEYS_PER_MESSAGE)]), 1)
        probe(1)
        wait_until(lambda: held() == {"a", "b"}, 60, "the hold")
        assert worker.process.rss_bytes() >= LIMIT_BYTES // 2

        for number, stop in enumerate((lambda: worker.process.terminate(60), worker.kill), 2):
            stop()
            since = len(worker.process.lines)
            worker.start()
            probe(number)
            worker.process.wait_line("type=memory_hold", 60, since)
        assert limits.killed() == 0 and sink.distinct("a") == sink.distinct("b") == 0

        limits.set(5 * LIMIT_BYTES)
        device.publish("parts", json.dumps(part(0)), 1)
        wait_until(lambda: sink.seen("a") == sink.seen("b") == {0, KEYS - 1, KEYS - 2, KEYS - 3}, 60, "the results")
        wait_until(lambda: not held(), 60, "the end of the hold")
        sink.close()
        device.loop_stop()
