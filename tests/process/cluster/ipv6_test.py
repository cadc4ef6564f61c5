"""Tests coordinators, a worker and a broker on IPv6, with percent-encoded credentials in the broker URL."""
import shutil
import socket
import subprocess

import pytest

from tests.harness.cluster import Broker, Cluster
from tests.harness.filters import filter_program
from tests.harness.http import Api
from tests.harness.process import free_port


def has_ipv6():
    try:
        with socket.socket(socket.AF_INET6) as probe:
            probe.bind(("::1", 0))
        return True
    except OSError:
        return False


def on_ipv6(cluster):
    cluster.peer_urls = [url.replace("127.0.0.1", "[::1]") for url in cluster.peer_urls]
    for coordinator in cluster.coordinators:
        coordinator.url = coordinator.url.replace("127.0.0.1", "[::1]")
        coordinator.api = Api(coordinator.url, cluster.key)
    for worker in cluster.workers:
        worker.api.host = "::1"
    return cluster


def guarded_broker(folder, port):
    """Returns a password-protected broker that listens on [::1]:`port` in addition to 127.0.0.1."""
    passwords = folder / "passwords"
    passwords.touch(0o600)
    subprocess.run(
        [shutil.which("mosquitto_passwd") or "/usr/bin/mosquitto_passwd", "-b", passwords, "us@er", "p:w"], check=True
    )
    return Broker(folder, extra=f"listener {port} ::1\nallow_anonymous false\npassword_file {passwords}\n")


@pytest.mark.skipif(not has_ipv6(), reason="IPv6 loopback is not available")
def test_coordinators_a_worker_and_a_broker_on_ipv6():
    cluster = on_ipv6(
        Cluster(coordinators=3, workers=1, coordinator_flags=["--bind", "::1"], worker_flags=["--bind", "::1"])
    )
    port = free_port()
    cluster.broker = guarded_broker(cluster.folder, port)
    with cluster:
        cluster.wait_leader().kill()
        cluster.wait_leader()
        spec = {"name": "mq", "connector_type": "mqtt", "params": {"url": f"mqtt://us%40er:p%3aw@[::1]:{port}/"}}
        shown = cluster.api().post("connectors", spec).json
        assert shown["params"]["url"] == f"mqtt://us%40er:***@[::1]:{port}/"
        # The mask "***" keeps the stored password.
        assert cluster.api().put("connectors/mq", shown).json["rolled_pipelines"] == []
        cluster.deploy("g", {"p": filter_program("in", "out")})
