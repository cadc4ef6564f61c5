"""Tests connections whose name lookups are slow or never end."""
import json
import os
import subprocess

import pytest

from tests.harness.cluster import Cluster, Processes, Worker, binary
from tests.harness.load import new_client
from tests.harness.preload import HungDisk, slow_lookup
from tests.harness.process import wait_until
from tests.harness.site import Site, rule

TIMED_OUT = "the DNS lookup of the host name timed out"
NEVER = "1000"
POOL_THREADS = 4  # The size of libuv's thread pool in a worker.


@pytest.fixture
def delay(tmp_path):
    """The file with the duration of a lookup in seconds."""
    return tmp_path / "delay"


@pytest.fixture
def site(delay):
    with Cluster(coordinators=1, workers=1, env=slow_lookup(delay)) as cluster, Site(cluster) as made:
        cluster.add_mqtt_connector()
        yield made
        delay.unlink()


def run_cli(cluster, *words):
    return subprocess.run([binary(), *words], env=os.environ | cluster.env, capture_output=True, text=True, timeout=60)


def test_timeouts_name_the_lookup(site, delay):
    cluster = site.cluster
    cluster.add_mqtt_connector("named", host="broker.test", response_timeout_ms="1500")
    cluster.add_connector("web", "http", {"url": "http://web.test/", "timeout_ms": "500"})
    delay.write_text(NEVER)
    site.put_group({"a": rule("a", source="named")}, "wait=0").require_success()
    site.put_group({"b": 'stream S = E.from(mq, topic: "in/x").to(web)'}, "wait=0", "h").require_success()
    stranded = Worker(cluster, "w2", None, ["--coordinator", "http://c1.test:9100"]).start()
    cluster.workers.append(stranded)

    def are_reported():
        site.publish(1)
        findings = json.loads(run_cli(cluster, "doctor", "--server", cluster.coordinators[0].url, "-o", "json").stdout)
        return {s for f in findings["findings"] if TIMED_OUT in str(f) for s in f["subjects"]} >= {"g/a", "h/b"}

    wait_until(are_reported, 60, "doctor to name the lookups", every=0.5)
    cluster.workers[0].process.wait_line(f"broker.test:{cluster.broker.port}: {TIMED_OUT}")
    stranded.process.wait_line(TIMED_OUT)
    assert TIMED_OUT in cluster.api().post("connectors/named/sample", {"seconds": 1}).json["error"]
    delay.write_text("1")
    errors = run_cli(cluster, "get", "workers", "--server", "http://c1.test:9100", "--timeout", "0.1").stderr
    assert TIMED_OUT in errors and "--tls" not in errors


def test_an_edit_can_add_a_broker_while_lookups_take_5_s(site, delay):
    site.cluster.deploy("g", {"a": rule("a")})
    site.cluster.add_mqtt_connector("named", host="broker.test")
    delay.write_text("5")
    site.put("a", rule("a", sink="named"), "wait=0").require_success()
    site.wait_group()  # Two connectors do not share one order of results.
    site.publish()
    site.check("a")


def test_paho_loads_a_table_while_lookups_take_5_s(site, delay):
    site.cluster.add_mqtt_connector("named", host="broker.test", client="paho")
    site.client.publish("limit/1", '{"tank": 1, "high": 9}', 1, True).wait_for_publish()
    delay.write_text("5")
    source = """stream Limits = Limit.from(named, topic: "limit/+")
        stream S = E.from(mq, topic: "level").lookup(Limits, tank).to(mq, topic: "out/a", payload: Limits.high ?? 0)"""
    site.put_group({"a": source}, "wait=0").require_success()

    def look_up():
        site.client.publish("level", '{"tank": 1}', 1)
        return site.results["a"]

    assert wait_until(look_up, 90, "a result", every=0.5)[0] == 9


def test_an_isolated_worker_detects_a_takeover_despite_a_slow_lookup(site, delay):
    cluster, worker = site.cluster, site.cluster.workers[0]
    cluster.add_mqtt_connector("named", host="broker.test")
    cluster.deploy("g", {"a": 'stream S = E.from(named, topic: "in/x").to(named, topic: "out/a")'})
    pipeline_id = site.placement("a")["pipeline_id"]
    cluster.coordinators[0].kill()
    worker.process.wait_line("no coordinator responds")
    delay.write_text("2")
    successor = new_client(f"perun-{pipeline_id}", clean=False)
    successor.connect(cluster.broker.host, cluster.broker.port)
    wait_until(lambda: b"another worker may own" in worker.api.get(pipeline_id).body, what="the worker to wait")


def test_hung_journal_syncs_do_not_block_the_lookup_of_a_reconnect(delay):
    cluster, names = Cluster(coordinators=1, workers=1), [f"r{n}" for n in range(8)]
    disk = HungDisk(cluster.workers[0], slow_lookup(delay))
    with cluster, Site(cluster) as site:
        site.callback(disk.release)
        cluster.add_mqtt_connector(host="broker.test")
        cluster.deploy("g", {name: {"source": rule(name, f"in/{name}"), "feed": name} for name in names})
        disk.hang()
        for name in names:
            site.send(f"in/{name}", {"seq": 1})
            site.expect(name, [[1, 1]])
        wait_until(lambda: disk.blocked_syncs() >= POOL_THREADS, what="the syncs to fill the thread pool")
        with site.resubscribing():
            cluster.broker.restart()
        for name in names:
            site.send(f"in/{name}", {"seq": 2})
            site.expect(name, [[1, 1], [2, 3]])


class TwoHosts(Processes):
    def host_of(self, name):
        return "localhost" if name == "c2" else "127.0.0.1"


def test_doctor_waits_for_silent_name_servers_only_once(delay):
    with Cluster(coordinators=2, workers=1, env=slow_lookup(delay), backend=TwoHosts()) as cluster:
        for name in "abc":
            cluster.add_mqtt_connector(name, host=f"{name}.dead.test")
        cluster.add_mqtt_connector("local")
        delay.write_text("3")
        doctor = run_cli(cluster, "doctor", "-o", "json", "--server", cluster.peer_urls[0])
        delay.unlink()
        assert doctor.stderr.count("no response for") == 1 and "not all connectors were checked" in doctor.stderr
        findings = json.loads(doctor.stdout)["findings"]
        assert [f["subjects"] for f in findings if f["kind"] == "server_on_member"] == [["local"]]

        # Without DNS, it is unknown whether the workers share a machine.
        cluster.deploy("g", {"p": rule("p", source="local", sink="local")})
        far = Worker(cluster, "w2", cluster.coordinators[0], ["--advertise-address", "http://w2.dead.test:9"]).start()
        cluster.workers.append(far)
        wait_until(lambda: "w2" in cluster.worker_states(), what="the second worker")
        delay.write_text("3")
        doctor = run_cli(cluster, "doctor", "-o", "json", "--server", cluster.peer_urls[0])
        delay.unlink()
    assert doctor.stderr.count("no response for") == 1 and "loopback_server" not in doctor.stdout
    assert "loopback addresses, because name lookups are slow" in json.loads(doctor.stdout)["skipped"]


@pytest.mark.parametrize("kind, address", [("nats", "servers"), ("kafka", "brokers")])
def test_advice_includes_dns_if_a_library_hides_the_lookup(site, delay, kind, address):
    site.cluster.add_connector("log", kind, {address: "log.test:1", "timeout_ms": "200"})
    delay.write_text("1")
    site.put_group({"a": 'stream S = E.from(log, topic: "in").to(mq, topic: "out/a")'}, "wait=0").require_success()
    site.cluster.workers[0].process.wait_line(" DNS", 60)
