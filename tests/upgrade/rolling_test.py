"""Follows docs/operations/upgrade.md from the binary PERUN_PREVIOUS to this version. See README.md."""
import json
import os
import re
import time

import pytest

from tests.harness.cluster import binary
from tests.harness.guard import check_child_errors  # noqa: F401 (pytest fixture)
from tests.harness.process import wait_until
from tests.upgrade.deployments import Deployment, SiteDeployment
from tests.upgrade.workload import Traffic, write_site

OLD, NEW = os.path.abspath(os.environ["PERUN_PREVIOUS"]), binary()
COMMANDS = [
    *(
        f"get {kind}"
        for kind in "alarms workers groups pipelines conditions backlogs migrations members events".split()
    ),
    *("describe site/sum", "describe group site", "state site/table", "history site", "top --once", "export"),
    *(
        "diff site",
        "apply site",
        "pause site/sum",
        "resume site/sum",
    ),
]
FAULTS = re.compile(
    r" (state_diverged|state_lost|log_damaged|raft_fatal|internal_error|journal_\w+|field_history_failed|session_lost"
    r"|session_record_\w+|standby_diverged|pipeline_crashed) "
)


def settle(cluster, traffic, step):
    """Waits for the standbys that the guide requires, and compares the results."""
    upgraded = [worker.id for worker in cluster.workers if worker.binary == NEW]

    def is_protected():
        placements = cluster.placements_of("site").values()
        return all((p["standby"] or {}).get("in_sync") or [p["worker_id"]] == upgraded for p in placements)

    print(time.strftime("%X"), step, f"after {traffic.count} inputs")
    wait_until(is_protected, 90, "the standbys", every=0.2)
    if not cluster.is_site:
        cluster.coordinators[0].wait_responding("/readyz?standbys=true", 90)
    traffic.verify()


def upgrade(cluster, traffic, node, is_killed):
    if is_killed:
        node.kill()
    else:
        cluster.stop_gracefully([node])
    traffic.verify()  # The rules continue without this node.
    cluster.start_with(NEW, [node])
    settle(cluster, traffic, f"{node.name} is upgraded")


def hand_over(cluster, traffic, name, worker):
    """Moves the feed of the rule `name`."""
    if cluster.placements_of("site")[name]["worker_id"] != worker.id:
        cluster.perun(NEW, f"migrate site/{name} --to {worker.id}")
    settle(cluster, traffic, f"handover of {name} to {worker.name}")
    assert cluster.placements_of("site")[name]["worker_id"] == worker.id


def check_refused_move(cluster, traffic, name, worker):
    """The state of an upgraded worker stays there, whether the leader refuses the move or the target the state."""
    before = cluster.placements_of("site")[name]["worker_id"]
    cluster.perun(NEW, f"migrate site/{name} --to {worker.id}", (1,))
    settle(cluster, traffic, f"refused handover of {name} to {worker.name}")
    assert cluster.placements_of("site")[name]["worker_id"] == before


def stored_formats(cluster):
    return {int((node.data_dir / "node").read_text().split()[-2]) for node in cluster.coordinators}


def provoke_state_check(cluster):
    """The coordinators compare their state hashes after about 1,000 entries."""
    for number in range(1200):
        cluster.api().post(f"pipeline-groups/idle/{'resume' if number % 2 else 'pause'}?wait=0").require_success()


def check_commands(cluster, version):
    for command in COMMANDS:
        assert cluster.perun(version, command), command
    if version == NEW:  # The backup of an upgraded worker requires the new version.
        assert cluster.perun(version, "backup save other.backup --force --allow-incomplete")
    assert json.loads(cluster.perun(version, "doctor -o json", (0, 1, 2)))["findings"]


@pytest.mark.parametrize("kind", [Deployment, SiteDeployment], ids=["cluster", "site"])
def test_results_are_exact_through_an_upgrade(tmp_path, kind):
    cluster = kind(tmp_path, OLD)
    write_site(tmp_path / "site", cluster.broker)
    with cluster:
        cluster.perun(OLD, "apply site")
        cluster.deploy("idle", {"p": "stream Beat = timer(1h)"})
        cluster.wait_standbys("site", 90)
        feeds = {name: placement["feed_id"] for name, placement in cluster.placements_of("site").items()}
        assert feeds["alone"] is None and len(set(feeds.values())) == 3
        first, second, last = cluster.workers
        with Traffic(cluster) as traffic:
            check_commands(cluster, NEW)
            before = stored_formats(cluster)
            for node in cluster.nodes():
                assert stored_formats(cluster) == before
                if node is last:
                    check_commands(cluster, OLD)
                    hand_over(cluster, traffic, "sum", first)
                if node is second:  # An upgraded standby takes over from a killed primary of the previous release.
                    hand_over(cluster, traffic, "neighbor", second)
                upgrade(cluster, traffic, node, is_killed=node is second)
                if node in cluster.coordinators[:2]:
                    provoke_state_check(cluster)
                if node is first:
                    hand_over(cluster, traffic, "alone", first)
                    check_refused_move(cluster, traffic, "alone", last)
            wait_until(lambda: stored_formats(cluster) == {cluster.api().get("members").json["format"]} != before, 60)
            cluster.shut_down()  # No pipeline is handed over, so all state comes from the workers' directories.
            cluster.start_with(NEW, cluster.nodes())
            settle(cluster, traffic, "all nodes have restarted")
            traffic.finish()
            assert cluster.events_of("state_lost") == []
            cluster.shut_down()
            lines = [line for log in tmp_path.glob("*.log") for line in log.read_text().splitlines()]
            assert lines and list(filter(FAULTS.search, lines)) == []
