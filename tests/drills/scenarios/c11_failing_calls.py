"""D-C11: Make one system call or allocation fail in a coordinator, a different one in each repetition.

The coordinator starts, registers a worker, deploys pipelines, writes snapshots and restarts. It must either continue or
exit with an error message. Only a failed allocation may cause a crash, because libraries may not handle it. In every
case, acknowledged writes must survive and their pipelines must run after the next start.

If there are fewer repetitions than calls, the failures are spread evenly over the calls."""
import random
import shutil

from tests.harness.cluster import Cluster
from tests.harness.preload import failing_call
from tests.harness.process import wait_until

ABOUT = {
    "id": "D-C11",
    "title": "Failing system calls",
    "n": 1000,
    "quick": 10,
    "local_only": "uses a preloaded library to intercept system calls",
}
WRITES = 6
KINDS = ("write", "sync", "open", "send", "allocate")
ERROR_MARKERS = (" error ", "broken invariant", "perun: ")


def is_up(node):
    return not node.process.is_alive() or node.api.get("/ready").status == 200


def write(node, number):
    """Create a group or a connector. Return its path if the write was acknowledged, and a false value otherwise."""
    name = f"n{number}"
    connector = {"name": name, "connector_type": "console", "params": {}, "description": name}
    group = {"name": name, "pipelines": [{"name": "p", "source": f"stream A = B.where(x > {number})"}]}
    try:
        if number % 2:
            return (
                node.api.put(f"pipeline-groups/{name}?wait=0", group, timeout=5).status in (200, 201)
                and f"pipeline-groups/{name}"
            )
        return node.api.post("connectors", connector, timeout=5).status in (200, 201) and f"connectors/{name}"
    except ConnectionError:
        return None


def all_run(node):
    return all(status == "Running" for _, status in node.cluster.placements().values())


def run_failing(drill, node, numbers, where):
    """Start the coordinator, send writes and stop it. Return the paths of the acknowledged writes."""
    since = len(node.process.lines) if node.process else 0
    node.start(wait=False)
    wait_until(lambda: is_up(node), 30, f"{where}: the coordinator to become ready or exit")
    wait_until(
        lambda: not node.process.is_alive() or node.cluster.worker_states() == {"w1": "ready"},
        30,
        f"{where}: the worker to become ready",
    )
    written = [path for path in (write(node, n) for n in numbers if node.process.is_alive()) if path]
    wait_until(lambda: not node.process.is_alive() or all_run(node), 30, f"{where}: the pipelines to run")
    code = node.process.terminate()
    node.process.stop()  # stop() also waits until all log output has been read.
    log_lines = node.process.lines[since:]
    is_silent = code != 0 and (code != 1 or not any(word in line for line in log_lines for word in ERROR_MARKERS))
    if not where.startswith("allocate"):
        drill.check_never(
            "crashes and exits without an error message",
            is_silent and drill.note(f"{where}: exit code {code}; {log_lines[-3:]}") is None,
        )
    if any("a call fails" in line for line in log_lines):
        drill.confirm_fault("failed call", True)
    return written


def try_call(drill, cluster, kind, at):
    """Run the scenario on an empty data directory, failing call number `at` of this kind (0 fails no call)."""
    node, worker, where = cluster.coordinators[0], cluster.workers[0], f"{kind} {at}"
    cluster.env = None
    worker.start()
    cluster.env = failing_call(kind, at)
    written = run_failing(drill, node, range(WRITES), where) + run_failing(
        drill, node, range(WRITES, 2 * WRITES), where + ", second start"
    )
    cluster.env = None
    node.start(wait=False)
    wait_until(
        lambda: is_up(node) and node.process.is_alive(), 30, f"{where}: the coordinator to restart without faults"
    )
    lost = [path for path in written if node.api.get(path).status != 200]
    drill.check_never("acknowledged writes lost", lost and drill.note(f"{where}: {lost}") is None)
    wait_until(lambda: all_run(node), 30, f"{where}: the pipelines to run afterwards")
    if at == 0:
        drill.confirm_fault("snapshot", any(node.data_dir.glob("raft/snap-*")))
    node.process.terminate()
    worker.process.stop()
    shutil.rmtree(node.data_dir)


def count_calls(drill, cluster, kind):
    try_call(drill, cluster, kind, 0)
    return max(
        [int(line.split()[-1]) for line in cluster.coordinators[0].process.lines if "calls counted: " in line][-2:]
    )


def run(drill):
    cluster = Cluster(coordinators=1, workers=1, broker=False, coordinator_flags=["--raft-snapshot-entries", "4"])
    try:
        calls = {kind: count_calls(drill, cluster, kind) for kind in KINDS}
        drill.note(f"calls per coordinator run: {calls}")
        rounds, offset = -(-drill.n // len(KINDS)), random.Random(drill.seed).random()
        for number in drill.repeat():
            round_, kind = divmod(number - 1, len(KINDS))
            try_call(drill, cluster, KINDS[kind], 1 + int((round_ + offset) * calls[KINDS[kind]] / rounds))
    finally:
        drill.keep_logs(cluster.folder)
        cluster.stop()
