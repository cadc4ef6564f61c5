"""Tests the findings, suggested fixes and exit codes of `perun doctor` on clusters with real faults."""
import json
import os
import re
import subprocess

from tests.harness.certificates import create_ca, openssl
from tests.harness.cluster import Cluster, binary
from tests.harness.filters import deploy_filters, filter_program
from tests.harness.load import Source
from tests.harness.preload import rewindable_clock, slow_lookup
from tests.harness.process import TIMEOUT_S_MIN, ROOT, Process, free_port, on_small_disk, wait_until
from tests.harness.site import rule
from tests.process.cluster.audit_test import VIEWER, keyed_cluster
from tests.process.cluster.tls_test import folder  # noqa: F401 (pytest fixture)

WINDOW = 'stream W = SensorReading.from(mq, topic: "in/0").window(50).aggregate(n: count()).to(mq, topic: "out")\n'


def doctor(urls, *flags, key=None, env=None):
    env = {
        **(env or {}),
        "PERUN_SERVER": ",".join(urls),
        "PATH": "/usr/bin:/bin",
        "PERUN_TIMEOUT": "60",
        **({"PERUN_API_KEY": key} if key else {}),
    }
    return subprocess.run(
        [binary(), "doctor", *flags], env=env, capture_output=True, text=True, timeout=120, check=False
    )


def findings(urls, *flags, **more):
    """Returns the exit code, the last finding of each kind, and the skipped checks."""
    result = doctor(urls, "-o", "json", *flags, **more)
    report = json.loads(result.stdout)
    return result.returncode, {f["kind"]: f for f in report["findings"]}, report["skipped"]


def wait_for(urls, *kinds, flags=(), **more):
    """Runs doctor until it reports at least the given kinds of findings. Polling is needed because workers report their
    counters only once per second."""
    last = []

    def are_found():
        last[:] = findings(urls, *flags, **more)
        return set(kinds) <= set(last[1])

    try:
        wait_until(are_found, 60, f"{kinds} to be found", every=0.1)
    except AssertionError:
        raise AssertionError(f"found {last}, expected {kinds}") from None
    return last


def test_host_with_a_worker_and_the_quorum_is_reported():
    with Cluster(coordinators=1, workers=2, broker=False) as cluster:
        assert "standby_with_quorum" not in findings(cluster.peer_urls)[1]
        moved = cluster.workers[1]
        moved.process.terminate()
        moved.flags = [*moved.flags, "--advertise-address", f"http://localhost:{moved.port}"]
        moved.start()
        assert wait_for(cluster.peer_urls, "standby_with_quorum")[1]["standby_with_quorum"]["subjects"] == ["w1"]


def test_loopback_connectors_are_reported_if_their_rules_can_move(tmp_path):
    delay = tmp_path / "delay"
    with keyed_cluster(tmp_path, coordinators=1, workers=3, env=slow_lookup(delay)) as cluster:
        first, second, third = cluster.workers

        def move(worker, host, *labels):
            worker.process.terminate()
            worker.flags = [*worker.flags, "--advertise-address", f"http://{host}:{worker.port}", *labels]
            worker.start()
            wait_until(lambda: host in cluster.api().get(f"workers/{worker.id}").json["address"], what="the address")

        def examine():
            """Returns the reported connectors with their rules, the number of requested specs, and the warnings."""
            route = {"route": "/api/v1/cluster/pipeline-groups/{id}/history"}
            before = cluster.coordinators[0].metric("perun_http_requests_total", **route)
            result = doctor(cluster.peer_urls, "-o", "json", key=VIEWER, env=cluster.env)
            found = [f for f in json.loads(result.stdout)["findings"] if f["kind"] == "loopback_server"]
            assert all(f["level"] == "warning" for f in found)
            requests = cluster.coordinators[0].metric("perun_http_requests_total", **route) - before
            return {name: f["cause"] for f in found for name in f["subjects"]}, requests, result.stderr

        def declared(name, url):
            return f'connector {name} = http(url: "{url}")\nstream T = timer(1h).to({name})'

        for name in "mq", "line1", "pinned", "spread", "unused", "shadowed":
            cluster.add_mqtt_connector(name)
        cluster.add_mqtt_connector("remote", host="broker.test")
        pipelines = {
            "a": {"source": rule("a", sink="remote")},
            "hook": {"source": 'connector idle = http(url: "http://localhost/")\n' + declared("hook", "http://[::1]/")},
            "loop": {"source": 'for n in 1..2:\n    stream T{n} = timer(1h).to(line{n}, topic: "t")\n'},
            "own": {"source": declared("shadowed", "http://web.test/")},
            "pinned": {"source": rule("p", source="pinned", sink="pinned"), "worker_selector": {"hall": "1"}},
            "spread": {"source": rule("s", source="remote", sink="spread"), "worker_selector": {"site": "x"}},
        }
        for group, members in ("g", pipelines), ("h", {"b": {"source": rule("b")}}):
            spec = {"pipelines": [{"name": name, **fields} for name, fields in members.items()]}
            cluster.api().put(f"pipeline-groups/{group}?wait=0&skip_check=true", spec).require_success()

        move(first, "localhost", "--label", "hall=1", "--label", "site=x")
        move(second, "alias.test", "--label", "hall=1")
        assert examine() == ({}, 0, "")

        move(third, "far.dead.test", "--label", "site=x")
        expected = {
            "mq": "used by g/a",
            "hook": "used by g/hook",
            "line1": "used by g/loop",
            "spread": "used by g/spread",
        }
        assert examine()[:2] == (expected, 1)

        # The warning is most needed when the rules have already moved.
        first.kill()
        second.kill()
        wait_until(
            lambda: "ready" not in map(cluster.worker_states().get, ("w1", "w2")), what="the loss of the workers"
        )
        assert examine()[0] == expected


def test_healthy_cluster_has_no_findings_and_each_node_failure_adds_one():
    with Cluster(coordinators=3, workers=2) as cluster:
        deploy_filters(cluster, 2)
        events = Source(cluster.broker.port, ["in/0", "in/1"]).publish(2)
        events.wait_acked()
        events.close()
        healthy = 0, "no problems found (coordinators 3, workers 2, pipelines 2)\n"
        wait_until(
            lambda: (result := doctor(cluster.peer_urls)) and (result.returncode, result.stdout) == healthy,
            30,
            "doctor to report no problems",
        )
        cluster.workers[1].kill()
        # Doctor reads the history before the worker list, so an earlier run could see the loss without its cause.
        wait_until(lambda: cluster.worker_states()["w2"] == "unhealthy", 30, "w2 to be marked unhealthy")
        code, found, _ = wait_for(cluster.peer_urls, "worker_lost", "one_worker")
        assert (code, found["worker_lost"]["subjects"], found["worker_lost"]["alert"]) == (
            1,
            ["w2"],
            "PerunWorkerUnhealthy",
        )
        assert (
            found["worker_lost"]["fix"].endswith("perun delete worker w2")
            and found["worker_lost"]["cause"] == "connection closed by peer"
        )
        cluster.coordinators[1].kill()
        cluster.wait_leader()
        _, found, _ = wait_for(cluster.peer_urls, "coordinator_down")
        assert (
            found["coordinator_down"]["subjects"] == ["2"]
            and found["coordinator_down"]["cause"] == cluster.peer_urls[1]
        )
        cluster.coordinators[0].kill()
        code, found, _ = wait_for(cluster.peer_urls, "no_leader")
        assert (code, found["no_leader"]["level"]) == (1, "critical")
        assert "perun coordinator recover" in found["no_leader"]["fix"].split("; only if ")[1]
        cluster.coordinators[2].kill()
        result = doctor(cluster.peer_urls)
        assert (
            (result.returncode, result.stdout) == (2, "")
            and "no coordinator reachable" in result.stderr
            and "set the coordinator URLs with --server or PERUN_SERVER" in result.stderr
        )


def test_pipeline_problems_are_reported_with_a_fix():
    with Cluster(coordinators=1, workers=1, worker_flags=["--max-pipelines", "4"]) as cluster:
        api, url = cluster.api(), cluster.peer_urls
        assert set(findings(url)[1]) == {"one_coordinator", "one_worker"}
        cluster.add_mqtt_connector()
        cluster.add_mqtt_connector("away", host="127.0.0.1", port=str(free_port()))
        cluster.add_mqtt_connector("locked", password="env:PERUN_SECRET_NOT_SET")
        sources = {
            "hot": filter_program("in/0", "out/0"),
            "avg": WINDOW,
            "waits": filter_program("a", "b").replace("from(mq", "from(away"),
            "fails": filter_program("c", "d").replace("from(mq", "from(locked"),
        }
        spec = {"name": "g", "pipelines": [{"name": name, "source": source} for name, source in sources.items()]}
        spec["pipelines"][0]["feed"] = "none"  # It stays direct, although "avg" reads the same topic.
        assert api.post("pipeline-groups?wait=1", spec).status == 201
        unplaceable = {
            "name": "h",
            "pipelines": [{"name": "p", "source": filter_program("a", "b"), "worker_selector": {"zone": "none"}}],
        }
        assert api.put("pipeline-groups/h?wait=0", unplaceable).status == 201
        wait_until(
            lambda: all(cluster.placements()[name][1] == "Running" for name in ("g/hot", "g/avg")),
            30,
            "both pipelines on in/0 to run",
        )
        events = Source(cluster.broker.port, ["in/0"]).publish(3)
        events.client.publish("in/0", b"no json", qos=1).wait_for_publish(30)
        events.close()
        code, found, skipped = wait_for(
            url,
            "connector_down",
            "inputs_rejected",
            "worker_full",
            "not_running",
        )
        assert (code, skipped) == (1, [])
        assert (
            found["connector_down"]["subjects"] == ["g/waits"]
            and "connection refused" in found["connector_down"]["cause"]
        )

        def find_stopped():
            listed = json.loads(doctor(url, "-o", "json").stdout)["findings"]
            stopped = {" ".join(f["subjects"]): f for f in listed if f["kind"] == "not_running"}
            return set(stopped) == {"g/fails", "h/p"} and stopped

        stopped = wait_until(find_stopped, 30, "both pipelines that do not run")
        assert "PERUN_SECRET_NOT_SET" in stopped["g/fails"]["cause"]
        assert "no ready worker has free capacity and the required labels" in stopped["h/p"]["cause"]
        assert "standby_missing" not in found
        assert re.search("perun trace g/(hot|avg) --outcome rejected", found["inputs_rejected"]["fix"])
        assert found["worker_full"]["cause"] == "4 pipelines"
        wait_until(
            lambda: findings(url)[1]["inputs_rejected"]["count"] == 2,
            30,
            "one finding that covers both pipelines",
        )
        assert stopped["g/fails"]["fix"].endswith("perun rollback g")
        report = doctor(url).stdout
        assert re.search(
            r"^critical  h/p: pipeline is not assigned to a worker: no ready worker .*\n  impact  .*\n     fix  .*\n   since  .*\n     see  PerunPipelineNotRunning in ",
            report,
            re.M,
        ), report
        assert report.index("critical") < report.index("warning") and report.splitlines()[-1].endswith(
            " (coordinators 1, workers 1, pipelines 5)"
        )


def test_paused_pipelines_are_information():
    with Cluster(coordinators=1, workers=1) as cluster:
        deploy_filters(cluster, 2)
        cluster.api().post("pipeline-groups/filters/pause?pipeline=p1").require_success()
        code, found, _ = wait_for(cluster.peer_urls, "paused")
        assert (code, found["paused"]["subjects"]) == (0, ["filters/p1"])
        assert found["paused"]["fix"].endswith("perun resume filters/p1")


def test_broker_without_qos_2_is_reported():
    with Cluster(coordinators=1, workers=1) as cluster:
        cluster.broker.config.write_text(cluster.broker.config.read_text() + "max_qos 1\n")
        cluster.broker.restart()
        cluster.add_mqtt_connector()
        source = 'stream S = SensorReading.from(mq, topic: "in/0").to(mq, topic: "out", qos: 2)\n'
        assert (
            cluster.api().post("pipeline-groups", {"name": "g", "pipelines": [{"name": "p", "source": source}]}).status
            == 201
        )
        wait_until(lambda: cluster.placements()["g/p"][1] == "Running", 30, "the pipeline to run")
        events = Source(cluster.broker.port, ["in/0"]).publish(1)
        events.wait_acked()
        events.close()
        found = wait_for(cluster.peer_urls, "guarantee_weakened")[1]["guarantee_weakened"]
        assert (found["subjects"], found["cause"]) == (["g/p"], "connector mq: QoS 2")


def test_two_coordinators_and_an_older_rest_worker_are_reported():
    with Cluster(coordinators=2, workers=1, broker=False) as cluster:
        old_worker = {
            "worker_id": "former",
            "address": f"http://127.0.0.1:{free_port()}",
            "api_key": "",
            "release": "0.0.1",
            "capacity": {"cpu_cores": 1, "pipelines_running": 0, "max_pipelines": 9},
        }
        assert cluster.api().post("workers/register", old_worker).status == 201
        code, found, skipped = wait_for(cluster.peer_urls, "two_coordinators", "versions_differ", "worker_no_websocket")
        assert (
            code == 1
            and found["versions_differ"]["subjects"] == ["worker former"]
            and found["versions_differ"]["cause"] == "0.0.1"
        )
        assert len(skipped) == 1 and "worker former" in skipped[0] and "coordinator cannot query" in skipped[0]


def test_doctor_requires_at_least_a_viewer_key(tmp_path):
    keys = tmp_path / "keys.json"
    keys.write_text(
        json.dumps(
            {
                "keys": [
                    {"key": "boss", "role": "admin"},
                    {"key": "wall", "role": "viewer"},
                    {"key": "press", "role": "worker", "workers": "*"},
                ]
            }
        )
    )
    with Cluster(coordinators=1, workers=1, key="boss", coordinator_flags=["--api-keys", str(keys)]) as cluster:
        code, found, skipped = findings(cluster.peer_urls, key="wall")
        assert (code, set(found), skipped) == (0, {"one_coordinator", "one_worker", "short_key"}, [])
        assert set(found["short_key"]["subjects"]) == {"viewer", "(name requires an admin key)"}
        assert set(findings(cluster.peer_urls, key="boss")[1]["short_key"]["subjects"]) == {"admin", "viewer", "worker"}
        for key, output in (
            ("guess", "set the key with --api-key or PERUN_API_KEY"),
            (None, "set the key with --api-key or PERUN_API_KEY"),
            ("press", "a higher role"),
        ):
            result = doctor(cluster.peer_urls, key=key)
            assert (result.returncode, result.stdout) == (2, "") and output in result.stderr, result


def test_open_api_is_reported_and_the_advertised_address_is_not_needed():
    with Cluster(
        coordinators=1,
        workers=0,
        broker=False,
        coordinator_flags=["--advertise-address", "http://coordinator.invalid:9100"],
    ) as cluster:
        code, found, skipped = wait_for(cluster.peer_urls, "open_api", "no_worker")
        assert code == 1 and found["open_api"]["cause"] == "http://coordinator.invalid:9100"
        assert skipped == []
        # A new process with the id of a lost worker would reset the state of its pipelines.
        assert "--worker-id NEW_ID " in found["no_worker"]["fix"]


def test_expiring_certificate_is_reported(folder):  # noqa: F811
    port = free_port(2)
    process = Process(
        "c1",
        [
            binary(),
            "coordinator",
            "--port",
            port,
            "--data-dir",
            "d",
            "--tls-cert",
            "server.crt",
            "--tls-key",
            "server.key",
            *("--tls-ca-cert", "ca.crt", "--tls-client-auth", "none"),
        ],
        folder,
        cwd=folder,
    )
    process.start()
    process.wait_line("leader_changed")
    url = [f"https://127.0.0.1:{port}"]
    # Poll, because the coordinator becomes the leader before it appears in the member list.
    found = wait_for(url, "certificate_expiring", flags=["--tls-ca-cert", str(folder / "ca.crt")])[1]
    assert (
        found["certificate_expiring"]["subjects"] == ["coordinator 1"]
        and found["certificate_expiring"]["alert"] == "PerunCertificateExpires"
    )
    tls = ["--tls-cert", "server.crt", "--tls-key", "server.key", "--tls-ca-cert", "ca.crt"]
    argv = [binary(), "worker", "--worker-id", "w1", "--port", free_port(), "--coordinator", url[0], *tls]
    worker = Process("w1", argv, folder, cwd=folder).start()
    found = wait_for(url, "one_worker", flags=["--tls-ca-cert", str(folder / "ca.crt")])[1]
    assert set(found["certificate_expiring"]["subjects"]) == {"coordinator 1", "worker w1"}
    worker.stop()
    process.stop()


def test_expiring_client_certificate_is_reported_to_a_viewer_until_it_is_renewed(tmp_path):
    def issue(days):
        openssl(tmp_path, "x509", "-in", "client.crt", "-signkey", "client.key", "-days", days, "-out", "new.crt")
        (tmp_path / "new.crt").rename(tmp_path / "client.crt")

    create_ca(tmp_path)
    with keyed_cluster(tmp_path, coordinators=1, workers=1) as cluster:
        files = {"cert_file": str(tmp_path / "client.crt"), "key_file": str(tmp_path / "client.key")}
        cluster.add_connector("hook", "http", {"url": "https://127.0.0.1:9/secret-path", **files})
        spec = {"pipelines": [{"name": "p", "source": "stream S = timer(1h).emit(n: 1).to(hook)"}]}
        cluster.api().put("pipeline-groups/g?wait=0&skip_check=true", spec).require_success()
        found = wait_for(cluster.peer_urls, "client_certificate_expiring", key=VIEWER)[1]["client_certificate_expiring"]
        assert (found["level"], found["subjects"]) == ("warning", ["worker w1"]) and "connector hook" in found["cause"]
        assert str(tmp_path) not in cluster.workers[0].api.get("/health").body.decode() + str(found)
        issue(90)
        wait_until(
            lambda: "client_cert" not in str(findings(cluster.peer_urls, key=VIEWER)), 60, "the renewal", every=1
        )
        issue(0)
        wait_for(cluster.peer_urls, "client_certificate_expired", key=VIEWER)


def test_low_disk_space_is_reported(tmp_path):
    port, data = free_port(2), tmp_path / "data"
    process = Process(
        "c1", [*on_small_disk(data), binary(), "coordinator", "--port", port, "--data-dir", data], tmp_path
    )
    process.start()
    process.wait_line("leader_changed")
    assert wait_for([f"http://127.0.0.1:{port}"], "disk_low")[1]["disk_low"]["subjects"] == ["coordinator 1"]
    with open(f"/proc/{process.pid}/root{data}/filler", "wb") as filler:
        disk = os.statvfs(filler.name)
        filler.write(bytes(disk.f_bavail * disk.f_frsize - 10 * 2**20))
    assert wait_for([f"http://127.0.0.1:{port}"], "disk_full")[1]["disk_full"]["level"] == "critical"
    process.stop()


def test_clock_skew_is_reported(tmp_path):
    trigger = tmp_path / "back"
    with Cluster(coordinators=3, workers=0, broker=False) as cluster:
        cluster.env = rewindable_clock(trigger, 7200)
        cluster.coordinators[0].kill()
        cluster.coordinators[0].start()
        cluster.wait_leader()
        assert "clock_skew" not in findings(cluster.peer_urls)[1]
        trigger.touch()
        _, found, _ = wait_for(cluster.peer_urls, "clock_skew")
        ahead = re.fullmatch(r"coordinator [23] is (\d+) s ahead of coordinator 1", found["clock_skew"]["cause"])
        # Doctor reports a lower bound, because it subtracts the response times.
        assert ahead and 7200 - TIMEOUT_S_MIN < int(ahead[1]) <= 7200, found


def alerts():
    return set(re.findall(r"- alert: (\w+)", (ROOT / "docker/monitoring/rules.yml").read_text()))


def test_findings_refer_to_existing_alerts():
    rows = re.findall(r'^X\((\w+), (\w+), [A-Z]+, "(\w*)",', (ROOT / "cli/monitor/findings.def").read_text(), re.M)
    assert len(rows) >= 20 and all(
        kind.lower() == name and (alert == "" or alert in alerts()) for kind, name, alert in rows
    ), rows
