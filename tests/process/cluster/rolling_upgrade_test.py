"""Follows "Upgrade without downtime" in docs/operations/upgrade.md under traffic, between versions of one format."""
import os
import pathlib
import signal
import subprocess

from tests.harness.cluster import Broker, Cluster, binary_with_version
from tests.harness.grown_site import GrownSite
from tests.harness.load import Source
from tests.harness.process import wait_until
from tests.harness.stateful import PROGRAM, RATE, Results, deploy, differences, finish


def next_release(folder, version):
    """Returns a build that differs only in its version number, and that number."""
    number = "9" * (len(version) - 4) + ".9.9"
    return binary_with_version(folder, number), number


def test_a_rolling_upgrade_keeps_the_results_exact(tmp_path):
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
        expected = finish(source, results)
        assert differences(results.results, expected) == []
        assert cluster.events_of("state_lost") == [] and cluster.coordinators[0].health()["cluster_id"] == cluster_id
        assert cluster.are_running() and len(cluster.placements()) == 2


def test_the_machines_of_a_site_are_upgraded_one_at_a_time_and_shut_down_together(tmp_path):
    def versions():
        return {member["version"] for member in grown.api.get("members").json["members"]}

    def restart_command(number):
        return "perun run site --watch" if number == 1 else f"perun run --join m{number}.join"

    with GrownSite(tmp_path) as grown:
        broker = Broker(tmp_path).start()
        grown.callback(broker.stop)
        grown.shell(f"perun init site --broker 127.0.0.1:{broker.port}")
        (tmp_path / "site/windows.vpl").write_text(PROGRAM.replace("mq,", "plant,").replace('")\n', '", qos: 2)\n'))
        grown.start_first()
        results, source = Results(broker.port, qos=2), Source(broker.port, ["in/0"]).start(RATE // 10)
        grown.add_machines()
        # The leader can promote a member before that member has registered its version.
        wait_until(lambda: None not in versions(), what="the version of each member")
        (version,) = versions()
        grown.binary, upgraded = next_release(tmp_path, version)
        for number in 1, 2, 3:
            assert grown.machines[number].terminate() == 0
            grown.run(number, restart_command(number))
            grown.wait_redundant()
            assert results.wait_distinct(results.distinct() + 3)
        wait_until(lambda: versions() == {upgraded}, what="the new version")

        machines = list(grown.machines.values())
        children = [pathlib.Path(f"/proc/{m.pid}/task/{m.pid}/children").read_text() for m in machines]
        for pid in [*" ".join(children).split(), *(machine.pid for machine in machines)]:
            os.kill(int(pid), signal.SIGTERM)
        assert [machine.wait(60) for machine in machines] == [0] * 3
        for machine in [grown.launch(number, restart_command(number)) for number in (1, 2, 3)]:
            machine.wait_line("Press Ctrl-C to stop", 60)
        grown.wait_redundant()
        expected = finish(source, results)
        assert differences(results.results, expected) == []
        assert not grown.has_lost_state() and versions() == {upgraded}
        assert not [line for machine in grown.started for line in machine.lines if "restarting it" in line]
