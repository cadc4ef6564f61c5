"""A connector cannot send perun's own keys, even if they are in --secrets-dir."""
import json
import os
import shutil

import pytest

from tests.harness.certificates import create_ca
from tests.harness.cluster import Broker, Cluster
from tests.harness.grown_site import GrownSite
from tests.harness.http import Api
from tests.harness.load import new_client
from tests.harness.process import wait_until
from tests.harness.run_process import RunProcess
from tests.harness.webhook import Webhook

KEY = "admin"
REASON = "it contains perun's own keys or settings"


@pytest.fixture
def broker(tmp_path):
    """Also writes an ordinary password, which contains the short key."""
    (tmp_path / "password").write_text(f"{KEY}123\n")
    (tmp_path / "site").mkdir()
    (tmp_path / "site/beat.vpl").write_text("stream Beat = timer(1h)")
    running = Broker(tmp_path).start()
    yield running
    running.stop()


def try_connector(api, broker, **params):
    params = {"host": "127.0.0.1", "port": broker.port, "username": "u", **params}
    connector = {"name": "tried", "connector_type": "mqtt", "params": params}
    api.delete("connectors/tried")
    assert api.post("connectors", connector).status == 201
    return api.post("connectors/test", connector).json


def check_files(api, broker, *refused):
    assert try_connector(api, broker, password="file:password")["ok"]
    for name in refused:
        for parameter in "password", "username":
            error = try_connector(api, broker, **{parameter: f"file:{name}"})["error"]
            assert REASON in str(error) and f"parameter {parameter}" in error, name


def test_a_site_refuses_its_files_under_any_name(tmp_path, broker):
    keys = tmp_path / "keys.json"
    keys.write_text(json.dumps({"keys": [{"key": KEY, "role": "admin"}]}))
    (tmp_path / "config.yaml").write_text("state-sync: false\n")
    (tmp_path / "symlink").symlink_to(keys)
    os.link(keys, tmp_path / "link")
    shutil.copy(keys, tmp_path / "copy")
    (tmp_path / "keys.json~").write_text(json.dumps({"keys": [{"key": KEY, "role": "admin", "name": "earlier"}]}))
    (tmp_path / "admin-key").write_text(KEY + "\n")
    env = {"PERUN_CLUSTER_SECRET_FILE": "created-later"}
    site = RunProcess(tmp_path, "site", "--api-keys", keys, "--secrets-dir", ".", env=env)
    site.argv[1:1] = ["--config", "config.yaml"]
    with site:
        api = Api(site.url, KEY)
        check_files(api, broker, "keys.json", keys, "site/../keys.json", "symlink", "link", "copy")
        check_files(api, broker, "config.yaml", "created-later", "keys.json~", "admin-key")
        error = try_connector(api, broker, tls="true", ca_file="file:keys.json")["error"]
        assert REASON in error and "ca_file" in error
        added = [{"key": "second", "role": "admin"}, {"key": "third", "role": "worker", "workers": "*"}]
        added.append({"key": f"{KEY}123", "role": "viewer"})  # An operator gains nothing from this key.
        (tmp_path / "new").write_text(json.dumps({"keys": [{"key": KEY, "role": "admin", "name": "new"}, *added]}))
        (tmp_path / "new").rename(keys)
        for entry in added[:2]:
            (tmp_path / entry["key"]).write_text(entry["key"])
        (tmp_path / "keys.json~").write_text(json.dumps({"keys": added}))
        check_files(api, broker, "keys.json", "link", "second", "third", "keys.json~")


def test_a_grown_site_refuses_its_identity_and_its_join_files(tmp_path, broker):
    with GrownSite(tmp_path) as site:
        site.start_first(PERUN_SECRETS_DIR=tmp_path)
        site.shell(site.invite)
        site.start_joined(2, PERUN_SECRETS_DIR=tmp_path)
        names = "ca.key", "cluster-secret", "admin.key", "worker.key", "apply.key"
        check_files(site.api, broker, "m2.join", "m3.join", *(f"site/.perun/cluster/{name}" for name in names))


def test_a_worker_refuses_its_keys_but_shares_its_certificate(tmp_path, broker):
    create_ca(tmp_path)
    (tmp_path / "key").write_text(KEY + "\n")
    (tmp_path / "keys.json").write_text(json.dumps({"keys": [{"key": KEY, "role": "admin"}]}))
    with Cluster(1, 1, KEY, broker=False, certificates=tmp_path, worker_flags=["--secrets-dir", tmp_path]) as cluster:
        check_files(cluster.api(), broker, "key", "keys.json", "server.key", "client.key")
        tls = {"tls": "true", "cert_file": "file:client.crt", "key_file": "file:client.key"}
        assert REASON not in try_connector(cluster.api(), broker, **tls)["error"]


def test_a_refused_secret_keeps_the_queued_results(tmp_path, broker):
    with Webhook(lambda request: 503) as sink:
        (tmp_path / "site/count.vpl").write_text(
            f'connector plant = mqtt(host: "127.0.0.1", port: {broker.port})\n'
            f'connector hook = http(url: "{sink.url}", token: "file:password")\n'
            'stream Count = E.from(plant, topic: "in").aggregate(n: count()).to(hook)'
        )
        site = RunProcess(tmp_path, "site", "--api-key", KEY, "--secrets-dir", ".")
        with site:
            device = new_client("device")
            device.connect("127.0.0.1", broker.port)
            for _ in range(5):
                device.publish("in", "{}", 1)
            wait_until(lambda: sink.requests, what="a refused request")
            assert site.terminate() == 0
        (tmp_path / "password").write_text(KEY)
        sink.respond = lambda request: 200
        with site:
            wait_until(lambda: REASON in str(Api(site.url, KEY).get("conditions").json), 60, "the refusal")
            assert sink.accepted == []
            (tmp_path / "new").write_text("another")
            (tmp_path / "new").rename(tmp_path / "password")
            wait_until(lambda: len(sink.events()) >= 5, 90, "the queued results")
        assert [event["n"] for event in sink.events()] == [1, 2, 3, 4, 5]
