"""With --state-dir, state survives a graceful stop of workers and coordinators in any order."""
import signal

import pytest

from tests.harness.cluster import Cluster, binary
from tests.harness.load import Source
from tests.harness.process import Process, wait_until
from tests.harness.stateful import SUMS, Results, deploy, wait_in_sync, with_state_dirs

# Each order lists the groups of processes that stop together.
ORDERS = {
    "workers at once": lambda c: [c.workers],
    "workers in turn, then coordinators": lambda c: [[w] for w in c.workers] + [c.coordinators],
    "coordinators first": lambda c: [c.coordinators, c.workers],
    "everything at once": lambda c: [c.workers + c.coordinators],
}


@pytest.mark.parametrize(
    "workers, order, number", [(1, "workers at once", signal.SIGINT), *((3, order, signal.SIGTERM) for order in ORDERS)]
)
def test_state_survives_a_graceful_restart(tmp_path, workers, order, number):
    cluster = Cluster(coordinators=1, workers=workers, coordinator_flags=["--state-wait", "600"])
    with with_state_dirs(cluster, tmp_path):
        deploy(cluster, SUMS.replace('fives")', 'fives", qos: 2)'))
        results, source = Results(cluster.broker.port, qos=2), Source(cluster.broker.port, ["in/0"]).start(100)
        assert results.wait_distinct(5)
        if workers > 1:
            wait_in_sync(cluster)
        groups = ORDERS[order](cluster)
        for group in groups:
            for node in group:
                node.process.signal(number)
            assert [node.process.wait() for node in group] == [0] * len(group)
        for node in sum(groups, []):
            node.start()
        assert results.wait_distinct(source.sent + 5)
        source.close()
        assert results.wait_distinct(source.sent)
        results.close()
        assert results.results["out/fives"] == [{"seq": n, "sum": n * (n + 1) // 2} for n in range(source.sent)]
        assert cluster.events_of("state_lost") == []


def test_a_generated_worker_id_is_stored_with_the_state(tmp_path):
    with Cluster(coordinators=1, workers=0, broker=False) as cluster:
        argv = [
            binary(),
            "worker",
            "--port",
            0,
            "--state-dir",
            tmp_path / "state",
            "--coordinator",
            cluster.coordinators[0].url,
        ]
        for _ in range(2):
            worker = Process("unnamed", argv, tmp_path)
            worker.start()
            wait_until(lambda: "ready" in cluster.worker_states().values(), what="the worker to join")
            assert worker.terminate() == 0
            wait_until(lambda: "ready" not in cluster.worker_states().values(), what="the worker to leave")
        assert list(cluster.worker_states()) == [(tmp_path / "state/worker-id").read_text()]
