"""Follows docs/operations/upgrade.md from the binary PERUN_PREVIOUS to this version and back. See README.md."""
import json
import os
import re
import subprocess
import time

import pytest

from tests.harness.cluster import Cluster, binary
from tests.harness.guard import check_child_errors  # noqa: F401 (pytest fixture)
from tests.harness.peer_call import peer_post
from tests.harness.process import wait_until
from tests.upgrade import novelties
from tests.upgrade.deployments import Deployment, SiteDeployment
from tests.upgrade.workload import RULES, Traffic, write_site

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
        "backup save other.backup --force --allow-incomplete",
    ),
]
FAULTS = re.compile(
    r" (state_diverged|state_lost|log_damaged|raft_fatal|internal_error|journal_\w+|field_history_failed|session_lost"
    r"|session_record_\w+|standby_refused|standby_diverged|pipeline_crashed) "
)


def settle(cluster, traffic, step):
    """Waits for the standbys that the guide requires, and compares the results."""

    def is_protected():
        return all((placement["standby"] or {}).get("in_sync") for placement in cluster.placements_of("site").values())

    print(time.strftime("%X"), step, f"after {traffic.count} inputs")
    wait_until(is_protected, 90, "the standbys", every=0.2)
    traffic.verify()


def change_version(cluster, traffic, node, version):
    cluster.stop_gracefully([node])
    traffic.verify()  # The rules continue without this node.
    cluster.start_with(version, [node])
    settle(cluster, traffic, f"{node.name} runs {version}")


def restart_all(cluster, traffic, version):
    """No pipeline is handed over, so all state comes from the workers' directories."""
    cluster.shut_down()
    cluster.start_with(version, cluster.nodes())
    settle(cluster, traffic, f"all nodes run {version}")


def hand_over(cluster, traffic, worker):
    for name in "alone", "sum", "neighbor":
        if cluster.placements_of("site")[name]["worker_id"] == worker.id:
            cluster.perun(NEW, f"migrate site/{name} --to {cluster.workers[1].id}")
        cluster.perun(NEW, f"migrate site/{name} --to {worker.id}")
    settle(cluster, traffic, f"handover to {worker.name}")
    assert {placement["worker_id"] for placement in cluster.placements_of("site").values()} == {worker.id}


def hand_over_and_kill(cluster, traffic, worker):
    """`worker` is the only one with its version, so each handover and failover changes the version."""
    hand_over(cluster, traffic, worker)
    worker.kill()
    traffic.verify()
    cluster.start_with(worker.binary, [worker])
    settle(cluster, traffic, f"failover from {worker.name}")


def check_commands(cluster, version):
    for command in COMMANDS:
        assert cluster.perun(version, command), command
    assert json.loads(cluster.perun(version, "doctor -o json", (0, 1, 2)))["findings"]


def check_log_is_readable(cluster):
    """A coordinator silently skips an entry that it cannot decode. The route for forwarded commands uses the same
    decoder and returns its result. It reports ERR_FORBIDDEN for a valid command that is never forwarded."""
    cluster.collect_log_entries()
    commands = sorted(cluster.log_entries)
    assert any('"CLUSTER_CREATED"' in c for c in commands), "the start of the log"
    assert any('"WORKER_LOST"' in c and '"cause":"drain"' in c for c in commands), "a graceful stop"
    assert all(any(text in c for c in commands) for text in ("skipped about", "position_reset")), "the new reports"
    unknown = next(c for c in commands if '"inputs_ignored"' in c).replace("inputs_ignored", "unknown")
    reader = Cluster(coordinators=1, workers=0, broker=False)
    node, secret, unreadable = reader.coordinators[0], "t" * 64, []
    (reader.folder / "secret").write_text(secret)
    node.binary, node.flags = OLD, ["--cluster-secret-file", reader.folder / "secret"]
    with reader:
        for batch in [unknown], *(commands[at : at + 100] for at in range(0, len(commands), 100)):
            reply = peer_post(node.port, secret, "/internal/v1/facts", {"commands": list(map(json.loads, batch))})
            results = zip(batch, reply["results"], strict=True)
            unreadable += [
                command for command, result in results if result["status"] not in ("ERR_OK", "ERR_FORBIDDEN")
            ]
    assert unreadable == [unknown]
    print(len(commands), "log entries are readable")


def check_restore(backup, traffic, counts):
    """The previous release continues from a backup of this version, also after this version has waited for workers.
    `counts` is the range of the number of inputs in the backup."""
    cluster = Cluster(coordinators=1, workers=1, broker=False)
    coordinator, worker = cluster.coordinators[0], cluster.workers.pop()
    subprocess.run(
        [OLD, "backup", "restore", backup, "--data-dir", coordinator.data_dir], check=True, stdout=subprocess.DEVNULL
    )
    with cluster:
        labels = {"type": "restoring", "severity": "degraded"}
        wait_until(lambda: coordinator.metric("perun_cluster_condition", **labels), 60, "the wait", every=1)
        assert coordinator.process.terminate() == 0
        coordinator.binary = worker.binary = OLD
        coordinator.flags += ["--state-wait", "1"]
        coordinator.start()
        cluster.workers.append(worker.start())
        cluster.wait_running([f"site/{name}" for name in RULES], timeout=60)
        traffic.results.clear()
        traffic.send("in/x", {"seq": 0})
        for name in "alone", "sum", "neighbor":
            wait_until(lambda: 0 in dict(traffic.results[name]), 60, f"the restored rule {name}")
            assert dict(traffic.results[name])[0] in [sum(range(count)) for count in counts]


@pytest.mark.parametrize("kind", [Deployment, SiteDeployment], ids=["cluster", "site"])
def test_results_are_exact_through_an_upgrade_and_a_rollback(tmp_path, kind):
    cluster = kind(tmp_path, OLD)
    write_site(tmp_path / "site", cluster.broker)
    with cluster:
        cluster.perun(OLD, "apply site")
        cluster.wait_standbys("site", 90)
        feeds = {name: placement["feed_id"] for name, placement in cluster.placements_of("site").items()}
        assert feeds["alone"] is None and len(set(feeds.values())) == 3
        with Traffic(cluster) as traffic:
            check_commands(cluster, NEW)
            for node in cluster.nodes():
                if node is cluster.workers[-1]:
                    hand_over_and_kill(cluster, traffic, node)
                change_version(cluster, traffic, node, NEW)
                if node is cluster.workers[0]:
                    hand_over_and_kill(cluster, traffic, node)

            novelties.prepare(cluster, traffic)
            novelties.provoke(cluster, traffic)
            check_commands(cluster, OLD)
            before = traffic.count
            traffic.verify()
            report = cluster.perun(NEW, "backup save new.backup --allow-incomplete")
            assert "the secrets of these programs (1): program new/loop" in report
            counts = range(before, traffic.count + 2)
            restart_all(cluster, traffic, OLD)
            restart_all(cluster, traffic, NEW)
            novelties.provoke(cluster, traffic)

            assert b"inputs_ignored" in max(cluster.coordinators[1].data_dir.glob("raft/snap-*[0-9]")).read_bytes()
            for node in cluster.nodes():
                change_version(cluster, traffic, node, OLD)
            novelties.check_after_rollback(cluster, traffic)
            traffic.finish()
            assert cluster.events_of("state_lost") == []
            cluster.shut_down()
            lines = [line for log in tmp_path.glob("*.log") for line in log.read_text().splitlines()]
            assert list(filter(FAULTS.search, lines)) == []
            check_log_is_readable(cluster)
            check_restore(tmp_path / "new.backup", traffic, counts)
