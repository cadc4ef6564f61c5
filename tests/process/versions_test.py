"""The release before this one and this one run together, while one takes the place of the other."""
import subprocess
from concurrent.futures import ThreadPoolExecutor

from tests.harness.cluster import Cluster, binary
from tests.harness.former import former_binary, histories
from tests.harness.load import Sink, Source, compare
from tests.harness.process import wait_until
from tests.process.conftest import deploy_filters, filter_program

COMPARED_ENTRIES = 1100                  # among so many entries of the log all members compare their states (node_state_check.c)
WRITERS = 20


def replace(coordinator, path):
    coordinator.process.terminate()
    coordinator.binary = path
    coordinator.start(wait=False)


def write_past_a_comparison(cluster):
    leader = cluster.wait_leader()

    def write(writer):
        new = {"name": f"c{writer}", "connector_type": "console"}
        wait_until(lambda: cluster.api().post("connectors", new).status in (200, 201, 409), 30, "a connector")
        for number in range(COMPARED_ENTRIES // WRITERS):
            spec = {"name": f"c{writer}", "connector_type": "console", "description": f"{leader.id} {number}"}
            wait_until(lambda: cluster.api().put(f"connectors/c{writer}", spec).taken(), 30, "a write")
    with ThreadPoolExecutor(WRITERS) as pool:
        list(pool.map(write, range(WRITERS)))


def compare_states(cluster):
    """All members go on, and say `state_diverged` if they differ: that fails the test when its cluster ends."""
    write_past_a_comparison(cluster)
    stored = cluster.api().get("connectors?limit=1000").json["connectors"]
    for coordinator in cluster.coordinators:
        wait_until(lambda c=coordinator: c.api.get("connectors?limit=1000").json["connectors"] == stored, 30, f"the last write on {coordinator.name}")


def test_members_of_both_versions_come_to_the_same_states_whatever_happens(tmp_path):
    program, environment = histories(tmp_path)
    done = subprocess.run([program, "after_any_history_workers"], env={"HISTORIES": "50", **environment}, capture_output=True, text=True)
    assert done.returncode == 0 and "1 passed" in done.stdout, done.stdout + done.stderr[-5000:]


def test_a_group_is_upgraded_under_load_and_may_go_back_until_all_are():
    old, new = former_binary(), binary()
    cluster = Cluster(coordinators=3, workers=2)
    for part in [*cluster.coordinators, cluster.workers[0]]:
        part.binary = old
    with cluster:
        pairs = deploy_filters(cluster, 2)
        sink, source = Sink(cluster.broker.port, list(pairs.values())), Source(cluster.broker.port, list(pairs)).start(200)
        first, second, third = cluster.coordinators
        unknown_to_old = {"address": "http://127.0.0.1:1", "spare": True}
        for coordinator, path in (first, new), (first, old), (first, new), (second, new), (third, new):
            replace(coordinator, path)
            compare_states(cluster)
            if coordinator is not third:
                assert cluster.api().post("members", unknown_to_old).json["code"] in ("older_members", "invalid_request")
            updated = {"name": "filters", "pipelines": [{"name": f"p{n}", "source": f"# {coordinator.id} {path}\n" + filter_program(*pair)}
                                                        for n, pair in enumerate(pairs.items())]}
            wait_until(lambda: cluster.api().put("pipeline-groups/filters?wait=9", updated).taken(), 60, "an update")
        source.close()
        sink.wait_distinct(sum(len(source.expected(t)) for t in pairs))
        sink.wait_quiet()
        sink.close()
        result = compare(source, sink, pairs)
        assert result["lost"] == [] and result["foreign"] == [], result
        replace(first, old)
        first.process.wait_line("the group is newer than this coordinator: update it", 30)
        first.process.wait()
        replace(first, new)
        compare_states(cluster)
