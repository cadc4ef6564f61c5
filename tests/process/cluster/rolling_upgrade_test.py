"""Follows "Upgrade without downtime" in docs/operations/upgrade.md under traffic, and then rolls the upgrade back."""
import pathlib
import subprocess

from tests.harness.cluster import Cluster, binary
from tests.harness.load import Source
from tests.harness.process import wait_until
from tests.harness.stateful import RATE, Results, deploy, differences, finish


def next_release(folder, version):
    """Returns a build that differs only in its version number, and that number. Patching it needs no compiler."""
    number, path = "9" * (len(version) - 4) + ".9.9", folder / "perun-next"
    path.write_bytes(pathlib.Path(binary()).read_bytes().replace(f"{version}\0".encode(), f"{number}\0".encode()))
    path.chmod(0o755)
    return str(path), number


def test_a_rolling_upgrade_and_its_rollback_keep_the_results_exact(tmp_path):
    def doctor(program):
        argv = [program, "doctor", "--server", cluster.coordinators[0].url, "--timeout", "60"]
        return subprocess.run(argv, capture_output=True, text=True, check=False).stdout

    def roll(nodes, program, version):
        for node in nodes:
            assert node.process.terminate() == 0
            node.binary = program
            node.start().wait_responding("/readyz")
            cluster.coordinators[0].wait_responding("/readyz?standbys=true")
            assert node.health()["version"] == version and results.wait_distinct(results.distinct() + 3)
            if node is nodes[0]:
                wait_until(lambda: "version differs" in doctor(program), what="doctor to show the mixed versions")
                cluster.deploy(f"during-{version}", {"p": "stream Beat = timer(1h)"})
        wait_until(lambda: "version differs" not in doctor(program), what="doctor to show one version")

    cluster = Cluster(coordinators=3, workers=3)
    for worker in cluster.workers:
        worker.home, worker.flags = None, [*worker.flags, "--coordinator", ",".join(cluster.peer_urls)]
    with cluster:
        version, cluster_id = (cluster.coordinators[0].health()[field] for field in ("version", "cluster_id"))
        deploy(cluster, params={"qos": "2"})
        cluster.wait_standbys("g")
        results, source = Results(cluster.broker.port, qos=2), Source(cluster.broker.port, ["in/0"]).start(RATE // 5)
        roll(cluster.nodes(), *next_release(tmp_path, version))
        roll(cluster.nodes()[::-1], binary(), version)
        expected = finish(source, results)
        assert differences(results.results, expected) == []
        assert cluster.events_of("state_lost") == [] and cluster.coordinators[0].health()["cluster_id"] == cluster_id
        assert cluster.are_running() and len(cluster.placements()) == 3
