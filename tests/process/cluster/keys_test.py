"""Tests changes of the key file on running clusters: reloads, expiry, revoked workers and the cluster secret."""
import datetime
import hashlib
import http.client
import json
import os
import signal
import subprocess

from tests.drills.proxy import behind_proxies
from tests.harness import stateful
from tests.harness.cluster import Cluster, binary
from tests.harness.grown_site import GrownSite
from tests.harness.http import Api
from tests.harness.load import Source
from tests.harness.preload import rewindable_clock
from tests.harness.process import TIMEOUT_S_MIN, free_port, wait_until

ADMIN = {"key": "boss", "role": "admin"}


def hashed(key, role, **fields):
    return {"sha256": hashlib.sha256(key.encode()).hexdigest(), "role": role, **fields}


def write(path, *keys):
    path.write_text(json.dumps({"keys": keys}))


def in_seconds(seconds):
    return (datetime.datetime.now(datetime.timezone.utc) + datetime.timedelta(seconds=seconds)).isoformat()


def keyed(path, coordinators=1, workers=0, **options):
    flags = ["--api-keys", path]
    return Cluster(coordinators, workers, key="boss", broker=workers > 0, coordinator_flags=flags, **options)


def wait_status(node, key, status):
    wait_until(lambda: Api(node.url, key).get("workers").status == status, what=f"status {status} for {key}")


def causes(node):
    return [c["cause"] for c in node.api.get("conditions").json["conditions"] if c["type"] == "keys_need_attention"]


def wait_cause(node, text, count=1):
    wait_until(lambda: sum(text in cause for cause in causes(node)) == count, what=f"{count} conditions with {text}")


def open_stream(node, key, path="events/stream"):
    connection = http.client.HTTPConnection("127.0.0.1", node.port, timeout=TIMEOUT_S_MIN)
    connection.request("GET", f"/api/v1/cluster/{path}", headers={"x-api-key": key})
    stream = connection.getresponse()
    assert stream.status == 200
    return stream


def join(cluster, *flags):
    """Returns the output of a coordinator that fails to join."""
    argv = [binary(), "coordinator", "--port", free_port(2), "--ephemeral", "--join", cluster.peer_urls[0], *flags]
    result = subprocess.run(list(map(str, argv)), capture_output=True, text=True, timeout=60, check=False)
    assert result.returncode != 0
    return result.stdout + result.stderr


def test_key_file_is_reloaded_however_it_is_replaced(tmp_path):
    path, ann = tmp_path / "keys", "o'neil+" + "n" * 109 + "@example.com"
    write(tmp_path / "v1", ADMIN, {"key": "one", "role": "viewer"})
    path.symlink_to("v1")
    with keyed(path) as cluster:
        node = cluster.coordinators[0]
        kept, revoked = open_stream(node, "boss"), open_stream(node, "one")
        before = path.stat()
        write(path, ADMIN, {"key": "two", "role": "viewer"})
        os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))
        wait_status(node, "two", 200)
        assert Api(node.url, "one").get("workers").status == 401 and revoked.read() == b""

        path.write_text(json.dumps({"keys": [ADMIN, {"key": "tulip", "rol": "viewer", "name": "wall"}]}))
        wait_cause(node, "entry 2 (wall)")
        assert "did you mean `role`" in causes(node)[0] and node.api.get("conditions").json["health"] == "degraded"
        assert node.metric("perun_cluster_condition", type="keys_need_attention") == 1
        path.unlink()
        wait_cause(node, "cannot be read")
        assert Api(node.url, "two").get("workers").status == 200

        write(tmp_path / "v2", ADMIN, hashed("tulip", "operator", name=ann, expiry="2001-01-01"))
        path.symlink_to("v2")
        wait_status(node, "tulip", 200)
        node.process.wait_line("did you mean `expires`")
        assert Api(node.url, "tulip").post("connectors", {"name": "c", "connector_type": "console"}).status == 201
        assert ann in next(line for line in kept if b"connector_created" in line and b"data:" in line).decode()
        assert "detail=operator" in node.process.wait_line("key_added object=o").replace('"', "")
        assert sum("keys_reload" in line and "entry 2 (wall)" in line for line in node.process.lines) == 1
        assert causes(node) == [] and not [line for line in node.process.lines if "tulip" in line]


def test_expired_keys_close_the_api_until_the_clock_is_corrected(tmp_path):
    write(tmp_path / "keys", ADMIN)
    with keyed(tmp_path / "keys", env=rewindable_clock(tmp_path / "rewind", 3600)) as cluster:
        node = cluster.coordinators[0]
        stream = open_stream(node, "boss")
        write(tmp_path / "keys", {**ADMIN, "name": "ann", "expires": in_seconds(2)})
        stream.read()
        assert "The API key 'ann' expired at" in node.api.get("workers").json["error"]
        assert Api(node.url).get("workers").status == 401
        (tmp_path / "rewind").touch()
        wait_status(node, "boss", 200)
        wait_cause(node, "key 'ann' expires at")
        write(tmp_path / "keys", {**ADMIN, "name": "ann", "expires": in_seconds(20 * 86400)})
        wait_until(lambda: node.api.get("conditions").json["health"] == "healthy", what="the warning to end")
        assert [c["type"] for c in node.api.get("conditions").json["conditions"]] == ["keys_expiring"]


def test_a_key_that_is_removed_from_one_machine_is_reported(tmp_path):
    """Machines 1 and 2 have the same keys in different forms."""
    ci = {"key": "c" * 32, "role": "operator"}
    with GrownSite(tmp_path) as grown:
        (tmp_path / "site").mkdir()
        files = [grown.home(number) / "keys" for number in (1, 2, 3)]
        write(files[0], ADMIN, ci)
        write(files[1], hashed(ci["key"], "operator", name="ci"), ADMIN)
        write(files[2], ADMIN, ci)
        grown.advertise += " --api-keys keys"
        grown.start_first()
        grown.shell(grown.invite)
        for number in 2, 3:
            grown.start_joined(number, " --api-keys keys")
        urls = [f"https://127.0.0.{number}:{grown.port}" for number in (1, 2, 3)]

        def reports():
            responses = [Api(url, "boss", tls=grown.api.tls).get("conditions").json for url in urls]
            return [[(c["type"], c["cause"]) for c in r["conditions"] if "keys" in c["type"]] for r in responses]

        write(files[2], ADMIN)
        cause = "the keys of coordinator 3 ({2}) differ from those of coordinator 1 ({0}) and coordinator 2 ({1})"
        wait_until(lambda: reports() == [[("keys_need_attention", cause.format(*urls))]] * 3, 120, "the difference")
        assert "the coordinators have different API keys" in grown.shell("perun doctor", status=1)

        write(files[0], ADMIN)
        write(files[1], {**ADMIN, "comment": "", "expirs": "2001-01-01"})
        owner = "entry 1 of the key file has an unknown field"
        cause = f'coordinator 2: {owner} "expirs" (did you mean `expires`?); {owner} "comment"'
        wait_until(lambda: reports() == [[("keys_field_unknown", cause)]] * 3, what="only the unknown fields")
        assert "did you mean `expires`" in grown.shell("perun doctor || true")


def test_revoked_workers_lose_their_pipelines_and_return_without_loss(tmp_path):
    path = tmp_path / "keys"
    keys = {name: hashed(f"key-{name}", "worker", workers=name) for name in ("w1", "w2", "w3")}
    write(path, ADMIN, *keys.values())
    cluster = stateful.with_state_dirs(keyed(path, workers=3), tmp_path)
    for worker in cluster.workers:
        worker.flags += ["--api-key", f"key-{worker.id}"]
    with cluster:
        stateful.deploy(cluster)
        results, source = stateful.Results(cluster.broker.port), Source(cluster.broker.port, ["in/0"])
        source.start(200)
        primary, _ = stateful.pair(cluster)
        write(path, ADMIN, *(key for name, key in keys.items() if name != primary.id))
        stateful.wait_moved(cluster, primary.id)
        cluster.wait_standbys("g")
        _, standby = stateful.pair(cluster)
        assert standby is not primary and cluster.worker_states()[primary.id] == "unhealthy"

        write(path, ADMIN, *{**keys, standby.id: {**keys[standby.id], "expires": "2001-01-01"}}.values())
        standby.process.wait_line("expired at 2001-01-01")
        standby.process.stop()
        since = len(standby.process.lines)
        standby.start().process.wait_line("expired at 2001-01-01", since=since)
        wait_until(lambda: stateful.wait_in_sync(cluster) == primary.id, what="the first worker to be the standby")

        write(path, ADMIN, hashed("rotated", "worker", workers="w*"))
        wait_until(lambda: "ready" not in cluster.worker_states().values(), what="all workers to be disconnected")
        for worker in cluster.workers:
            worker.process.signal(signal.SIGTERM)
        for worker in cluster.workers:
            assert worker.process.wait() == 0
            worker.flags[-1] = "rotated"
            worker.start()
        cluster.wait_standbys("g")
        wanted = stateful.finish(source, results)
        assert stateful.differences(stateful.deduplicated(results.results), wanted) == []


def test_rest_worker_is_lost_when_its_key_no_longer_fits(tmp_path):
    path, key = tmp_path / "keys", {"key": "press", "role": "worker", "workers": "w1"}
    write(path, ADMIN, key)
    cluster = keyed(path, workers=1, worker_flags=["--api-key", "press"])
    cluster.coordinators[0].flags += ["--heartbeat-timeout", "1h"]
    proxy = behind_proxies(cluster)[0]
    proxy.block_upgrades()
    with cluster:
        assert cluster.api().get("workers/w1").json["transport"] == "rest"
        write(path, ADMIN, {**key, "workers": "w2"})
        cluster.wait_status(cluster.workers[0], "unhealthy")
        write(path, ADMIN, key)
        cluster.wait_status(cluster.workers[0], "ready")
    proxy.stop()


def test_single_coordinator_accepts_no_peer_with_unsuitable_admin_keys(tmp_path):
    path = tmp_path / "keys"
    write(path, ADMIN, {"key": "former", "role": "admin"})
    with keyed(path) as cluster:
        node = cluster.coordinators[0]
        write(path, ADMIN)
        wait_status(node, "former", 401)
        assert "an admin key that was removed" in join(cluster, "--api-key", "former")
        assert causes(node) == []
        write(path, ADMIN, hashed("ann", "admin"))
        wait_status(node, "ann", 200)
        assert "requires --cluster-secret-file" in join(cluster, "--api-key", "boss")
        assert "require --cluster-secret-file" in join(cluster, "--api-keys", path)


def test_cluster_switches_from_a_derived_secret_to_a_file(tmp_path):
    path, secret, names = tmp_path / "keys", tmp_path / "secret", []

    def write_through_each_coordinator():
        cluster.wait_leader()
        for node in cluster.coordinators:
            names.append(f"c{len(names)}")
            cluster.add_connector(names[-1], "console", {}, node.api)

    write(path, {"key": "first", "role": "admin"})
    cluster = keyed(path, coordinators=3)
    for node in cluster.coordinators:
        node.api.key = "first"
    with cluster:
        founder = cluster.coordinators[0]
        for key, cause in ((ADMIN, "the admin keys have changed"), (hashed("boss", "admin"), "is refused without")):
            write(path, key)
            for node in cluster.coordinators:
                node.api.key = "boss"
                wait_status(node, "first", 401)
            wait_cause(founder, cause, 3)
            assert all("--cluster-secret-file" in cause for cause in causes(founder))
            write_through_each_coordinator()
        founder.process.signal(signal.SIGHUP)
        write_through_each_coordinator()

        founder.process.stop()
        argv = [
            binary(),
            "coordinator",
            "--port",
            str(founder.port),
            "--data-dir",
            founder.data_dir,
            "--api-keys",
            path,
        ]
        refused = subprocess.run(argv, capture_output=True, text=True, timeout=60, check=False)
        assert refused.returncode != 0 and "require --cluster-secret-file" in refused.stdout

        secret.write_text("n" * 64 + "\nfirst\n")
        for node in cluster.coordinators:
            node.process.stop()
            node.flags += ["--cluster-secret-file", secret]
            node.start().wait_responding("/readyz")
            write_through_each_coordinator()
        secret.write_text("n" * 64 + "\n")
        for node in cluster.coordinators:
            node.process.signal(signal.SIGHUP)
            write_through_each_coordinator()
        wait_cause(founder, "", 0)
        assert {c["name"] for c in founder.api.get("connectors?consistency=strong").json["connectors"]} == set(names)
        assert "different cluster secret" in join(cluster, "--api-key", "first")
