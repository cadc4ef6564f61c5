"""Tests the reports about a broker that keeps closing a connection."""
import contextlib
import shutil
import socket
import time

import pytest

from tests.harness.broker import Bridge
from tests.harness.broker_emulator import PROFILES, Emulator
from tests.harness.cluster import Cluster
from tests.harness.process import wait_until
from tests.harness.run_process import RunProcess
from tests.harness.site import Site, rule

CLOSES = 4  # CLOSE_STREAK_MIN


@pytest.fixture
def site():
    with Cluster(coordinators=1, workers=2, worker_flags=["--no-broker-stats"]) as cluster, Site(cluster) as site:
        yield site


def conditions(site, kind):
    return [c for c in site.api.get("conditions").json["conditions"] if c["type"] == kind]


@pytest.mark.parametrize("names", ["ab", "a"], ids=["shared", "alone"])
def test_a_running_copy_warns_and_the_original_reports_a_loss(site, tmp_path, names):
    connector = f'connector mq = mqtt(host: "127.0.0.1", port: {site.cluster.broker.port})\n'
    (tmp_path / "site").mkdir()
    for name in names:
        (tmp_path / f"site/{name}.vpl").write_text(connector + rule(name))
    with RunProcess(tmp_path, "site") as original:
        assert original.terminate() == 0
    shutil.copytree(tmp_path / "site", tmp_path / "laptop/site")
    with original:
        with RunProcess(tmp_path / "laptop", "site") as copy:
            copy.wait_line("warning: this directory is a copy")
            wait_until(lambda: site.publish(1) or conditions(original, "inputs_lost"), 90, "the report", every=0.2)
        wait_until(lambda: not conditions(original, "connector_down"), 60, "the recovery")
        losses = conditions(original, "inputs_lost")
        assert sorted(loss["pipeline"] for loss in losses) == list(names)
        assert "may be lost" in losses[0]["problem"] and "copy" in losses[0]["cause"] and "proxy" in losses[0]["cause"]
        assert not [line for line in original.lines if "is a copy" in line]


def fail_over(site, _link):
    site.fail_over()


def restart_broker(site, _link):
    with site.resubscribing():
        site.cluster.broker.restart()


def cut(_site, link):
    """Closes the connections, but accepts new ones at once."""
    for client, _ in list(link.pairs):
        with contextlib.suppress(OSError):
            client.shutdown(socket.SHUT_RDWR)


@pytest.mark.parametrize(
    "fault, pause_s", [(fail_over, 0), (restart_broker, 0), (cut, 11)], ids=["failovers", "restarts", "cuts"]
)
def test_other_disconnects_report_no_loss(site, fault, pause_s):
    link = Bridge(site.cluster.broker.port).open()
    site.callback(link.cut)
    site.cluster.add_mqtt_connector(port=str(link.port if fault is cut else site.cluster.broker.port))
    site.deploy("a", "b")
    for count in range(CLOSES):
        time.sleep(pause_s if count else 0)
        fault(site, link)
        site.publish()
        site.check("a", "b")
    site.send("in/x", "invalid")  # A loss would be reported no later than this input.
    wait_until(lambda: conditions(site, "inputs_rejected"), what="a later report")
    assert conditions(site, "inputs_lost") == []


@pytest.mark.parametrize(
    "names, kind, field", [("ab", "sink_backlog", "fix"), ("a", "connector_down", "cause")], ids=["shared", "alone"]
)
def test_a_broker_that_keeps_closing_a_qos_2_sink_gets_the_advice_to_probe(site, names, kind, field):
    emulator = site.enter_context(Emulator(site.cluster.broker.port, PROFILES["aedes_0_51"]))
    site.cluster.add_mqtt_connector(port=str(emulator.port))
    site.deploy(*names)
    site.publish(5)
    site.check(*names)
    with site.traffic():
        site.fail_over()
        wait_until(lambda: any("perun probe" in c[field] for c in conditions(site, kind)), 60, "the advice")
    assert conditions(site, "inputs_lost") == []
