"""D-C11: one call to the system fails, the first, the second and so on, while a coordinator starts, takes a worker in, deploys to it, writes snapshots and
starts again: it goes on, or ends and says why; what it has acknowledged is there when it starts the next time, and runs. When memory is refused only the
latter counts: libraries may crash then. With fewer repetitions than calls those that fail are spread over all of them."""
import random
import shutil

from tests.harness.cluster import Cluster
from tests.harness.preload import failing_call
from tests.harness.process import wait_until

ABOUT = {"id": "D-C11", "title": "Failing calls", "n": 1000, "quick": 10, "local_only": "it stands between the process and the system"}
WRITES = 6
KINDS = ("write", "sync", "open", "send", "allocate")
SAYS_WHY = (" error ", "broken invariant", "perun: ")


def is_up(node):
    return not node.process.is_alive() or node.api.get("/ready").status == 200


def write(node, number):
    """(path, its content), if that was acknowledged."""
    name = f"n{number}"
    connector = {"name": name, "connector_type": "console", "params": {}, "description": name}
    group = {"name": name, "pipelines": [{"name": "p", "source": f"stream A = B.where(x > {number})"}]}
    try:
        if number % 2:
            return node.api.put(f"pipeline-groups/{name}?wait=0", group, timeout=5).status in (200, 201) and f"pipeline-groups/{name}"
        return node.api.post("connectors", connector, timeout=5).status in (200, 201) and f"connectors/{name}"
    except ConnectionError:
        return None


def all_run(node):
    return all(status == "Running" for _, status in node.cluster.placements().values())


def run_failing(drill, node, numbers, where):
    """From its start to its end; what was acknowledged."""
    since = len(node.process.lines) if node.process else 0
    node.start(wait=False)
    wait_until(lambda: is_up(node), 30, f"{where}: the coordinator to be ready, or to have ended")
    wait_until(lambda: not node.process.is_alive() or node.cluster.worker_states() == {"w1": "ready"}, 30, f"{where}: its worker")
    written = [path for path in (write(node, n) for n in numbers if node.process.is_alive()) if path]
    wait_until(lambda: not node.process.is_alive() or all_run(node), 30, f"{where}: the pipelines to run")
    code = node.process.terminate()
    node.process.stop()                  # its last words have been read then
    said = node.process.lines[since:]
    is_silent = code != 0 and (code != 1 or not any(word in line for line in said for word in SAYS_WHY))
    if not where.startswith("allocate"):
        drill.gates_of("crashes and silent ends", is_silent and drill.note(f"{where}: exit code {code}; {said[-3:]}") is None)
    if any("a call fails" in line for line in said):
        drill.prove("failed call", True)
    return written


def try_call(drill, cluster, kind, at):
    """From an empty folder on."""
    node, worker, where = cluster.coordinators[0], cluster.workers[0], f"{kind} {at}"
    cluster.env = None
    worker.start()
    cluster.env = failing_call(kind, at)
    written = run_failing(drill, node, range(WRITES), where) + run_failing(drill, node, range(WRITES, 2 * WRITES), where + ", second start")
    cluster.env = None
    node.start(wait=False)
    wait_until(lambda: is_up(node) and node.process.is_alive(), 30, f"{where}: a start afterwards")
    lost = [path for path in written if node.api.get(path).status != 200]
    drill.gates_of("acknowledged writes lost", lost and drill.note(f"{where}: {lost}") is None)
    wait_until(lambda: all_run(node), 30, f"{where}: the pipelines to run afterwards")
    if at == 0:
        drill.prove("snapshot", any(node.data_dir.glob("raft/snap-*")))
    node.process.terminate()
    worker.process.stop()
    shutil.rmtree(node.data_dir)


def count_calls(drill, cluster, kind):
    try_call(drill, cluster, kind, 0)
    return max([int(line.split()[-1]) for line in cluster.coordinators[0].process.lines if "calls counted: " in line][-2:])


def run(drill):
    cluster = Cluster(coordinators=1, workers=1, broker=False, coordinator_flags=["--raft-snapshot-entries", "4"])
    try:
        calls = {kind: count_calls(drill, cluster, kind) for kind in KINDS}
        drill.note(f"calls from a start to the end: {calls}")
        rounds, offset = -(-drill.n // len(KINDS)), random.Random(drill.seed).random()
        for number in drill.repeat():
            round_, kind = divmod(number - 1, len(KINDS))
            try_call(drill, cluster, KINDS[kind], 1 + int((round_ + offset) * calls[KINDS[kind]] / rounds))
    finally:
        drill.keep_logs(cluster.folder)
        cluster.stop()
