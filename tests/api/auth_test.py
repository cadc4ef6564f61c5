"""Tests API keys, roles and the rate limit."""
import http.client
import signal

import pytest

from conftest import FLAGS, assert_error, spec
from tests.api.scripted_worker import ScriptedWorker
from tests.harness.cluster import Cluster
from tests.harness.http import Api
from tests.harness.process import TIMEOUT_S_MIN, wait_until


def test_history_records_the_key_name_as_the_actor(keyed_cluster):
    api = Api(keyed_cluster.coordinators[0].url, "k-op")
    response = api.post("connectors", {"name": "named", "connector_type": "console"}, headers={"x-request-id": "r-77"})
    assert response.status == 201
    event = [e for e in api.get("events?kind=connector_created").json["events"] if e["subject"]["id"] == "named"][0]
    assert (event["actor"], event["request_id"], event["node"]) == ("ci", "r-77", 1)


def test_every_client_is_admin_when_no_key_is_configured(api):
    assert Api(api.url, "anything").get("workers").status == 200
    assert Api(api.url, "anything").delete("connectors/none").status == 404


def test_viewer_trace_excludes_payloads_and_closes_on_key_reload(keyed_cluster):
    coordinator = keyed_cluster.coordinators[0]
    group = {"pipelines": [{"name": "p", "source": "stream S = E.where(x > 1)"}]}
    assert Api(coordinator.url, "k-op").put("pipeline-groups/seen?wait=0", group).status == 201
    assert_error(Api(coordinator.url, "k-view").get("pipelines/seen/p/trace?payload=1"), 403, "forbidden")
    connection = http.client.HTTPConnection("127.0.0.1", coordinator.port, timeout=TIMEOUT_S_MIN)
    connection.request("GET", "/api/v1/cluster/pipelines/seen/p/trace", headers={"x-api-key": "k-view"})
    stream = connection.getresponse()
    assert stream.readline().startswith(b"event: ")
    coordinator.process.signal(signal.SIGHUP)
    # The stream closes without an `end` event, so that the client reconnects.
    assert not any(line == b"event: end\n" for line in stream)
    connection.close()


def test_viewer_cannot_read_event_data(keyed_cluster):
    api = Api(keyed_cluster.coordinators[0].url, "k-view")
    for path in ("pipelines/g/p/tail", "pipelines/g/p/state", "pipelines/g/p/inputs"):
        assert_error(api.get(path), 403, "forbidden")
    for path in ("connectors/test", "connectors/mq/sample"):
        assert_error(api.post(path, {}), 403, "forbidden")


def test_sighup_reloads_keys_and_ignores_an_invalid_file(keyed_cluster):
    coordinator = keyed_cluster.coordinators[0]
    assert (
        Api(coordinator.url, "k-view").delete("workers/none").json["error"]
        == "This request requires an admin key, but a viewer key was given"
    )
    connection = http.client.HTTPConnection("127.0.0.1", coordinator.port, timeout=TIMEOUT_S_MIN)
    connection.request("GET", "/api/v1/cluster/events/stream", headers={"x-api-key": "k-view"})
    stream = connection.getresponse()
    keyed_cluster.key_file.write_text('{"keys":[{"key":"new","role":"admin"}]}')
    coordinator.process.signal(signal.SIGHUP)
    wait_until(lambda: Api(coordinator.url, "new").get("workers").status == 200, 5, "the new key to be accepted")
    assert_error(Api(coordinator.url, "k-admin").get("workers"), 401, "invalid_api_key")
    assert stream.read() == b""  # The stream was closed because its key was removed.
    keyed_cluster.key_file.write_text('{"keys":[]}')
    coordinator.process.signal(signal.SIGHUP)
    coordinator.process.wait_line("check the configuration")
    assert Api(coordinator.url, "new").get("workers").status == 200


@pytest.mark.parametrize(
    "content",
    [
        "",
        "{}",
        '{"keys":[]}',
        '{"keys":[{"key":"a","role":"king"}]}',
        '{"keys":[{"key":"","role":"admin"}]}',
        '{"keys":[{"key":"a","role":"admin"},{"key":"a","role":"viewer"}]}',
    ],
)
def test_invalid_key_file_prevents_startup(tmp_path, content):
    path = tmp_path / "keys.json"
    path.write_text(content)
    cluster = Cluster(coordinators=1, workers=0, broker=False, coordinator_flags=["--api-keys", str(path)])
    try:
        process = cluster.coordinators[0].start(wait=False).process
        process.wait_line("cannot start")
        assert process.wait() == 2
    finally:
        cluster.stop()


def test_a_key_in_identify_does_not_replace_the_key_of_the_handshake(keyed_cluster):
    coordinator = keyed_cluster.coordinators[0]
    first = ScriptedWorker(coordinator, "w-admin", key="k-admin").join()
    second = ScriptedWorker(coordinator, "w-admin", key="k-op")
    second.send({**second.identify, "api_key": "k-admin"})
    assert second.wait("Error")["code"] == "forbidden"
    assert second.wait("Bye")["code"] == 1008
    second.wait_closed()
    first.close()


def test_a_wrong_key_in_the_handshake_is_refused_before_the_upgrade(keyed_cluster):
    headers = {
        "connection": "Upgrade",
        "upgrade": "websocket",
        "sec-websocket-version": "13",
        "sec-websocket-key": "AAAAAAAAAAAAAAAAAAAAAA==",
    }
    for key, status, code in (
        (None, 401, "invalid_api_key"),
        ("wrong", 401, "invalid_api_key"),
        ("k-view", 403, "forbidden"),
    ):
        assert_error(Api(keyed_cluster.coordinators[0].url, key).get("ws", headers=headers), status, code)


def test_a_401_names_the_header_for_the_key(keyed_cluster):
    for key in (None, "wrong"):
        response = Api(keyed_cluster.coordinators[0].url, key).get("workers")
        assert response.status == 401 and "x-api-key header" in response.json["error"]


def test_rate_limit_applies_to_writes_but_not_reads():
    with Cluster(coordinators=1, workers=0, broker=False, coordinator_flags=FLAGS + ["--rate-limit", "1"]) as cluster:
        api = cluster.coordinators[0].api
        responses = [api.delete("connectors/none") for _ in range(30)]
        assert {a.status for a in responses} == {404, 429} and [a.status for a in responses[:2]] == [404] * 2
        limited = [a for a in responses if a.status == 429][0]
        body = assert_error(limited, 429, "rate_limited")
        assert body["retry_after_seconds"] == int(limited.headers["retry-after"]) == 1
        assert all(api.get("workers").status == 200 for _ in range(30))
        assert api.post("workers/none/heartbeat", {"events_processed": 0, "pipelines_running": 0}).status == 404
        assert 429 in {api.post("pipeline-groups", spec("x")).status for _ in range(10)}
