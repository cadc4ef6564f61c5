"""Keys, roles and the rate limit."""
import http.client
import signal

import pytest

from conftest import FLAGS, is_error, spec
from tests.api.scripted_worker import ScriptedWorker
from tests.harness.cluster import Cluster
from tests.harness.http import Api
from tests.harness.process import PATIENCE_S, wait_until


def test_the_actor_of_the_history_is_the_name_of_the_key(keyed):
    api = Api(keyed.coordinators[0].url, "k-op")
    answer = api.post("connectors", {"name": "named", "connector_type": "console"}, headers={"x-request-id": "r-77"})
    assert answer.status == 201
    event = [e for e in api.get("events?kind=connector_created").json["events"] if e["subject"]["id"] == "named"][0]
    assert (event["actor"], event["request_id"], event["node"]) == ("ci", "r-77", 1)


def test_without_a_key_everybody_is_admin_whatever_key_is_sent(api):
    assert Api(api.url, "anything").get("workers").status == 200
    assert Api(api.url, "anything").delete("connectors/none").status == 404


def test_a_viewer_traces_without_payloads_and_only_as_long_as_the_key_is_there(keyed):
    coordinator = keyed.coordinators[0]
    group = {"pipelines": [{"name": "p", "source": "stream S = E.where(x > 1)"}]}
    assert Api(coordinator.url, "k-op").put("pipeline-groups/seen?wait=0", group).status == 201
    is_error(Api(coordinator.url, "k-view").get("pipelines/seen/p/trace?payload=1"), 403, "forbidden")
    connection = http.client.HTTPConnection("127.0.0.1", coordinator.port, timeout=PATIENCE_S)
    connection.request("GET", "/api/v1/cluster/pipelines/seen/p/trace", headers={"x-api-key": "k-view"})
    stream = connection.getresponse()
    assert stream.readline().startswith(b"event: ")
    coordinator.process.signal(signal.SIGHUP)
    assert not any(line == b"event: end\n" for line in stream)          # it closes, and is to be opened again
    connection.close()


def test_keys_are_reloaded_on_sighup_and_a_broken_file_changes_nothing(keyed):
    coordinator = keyed.coordinators[0]
    assert Api(coordinator.url, "k-view").delete("workers/none").json["error"] == "This takes the key of an admin, not of a viewer"
    connection = http.client.HTTPConnection("127.0.0.1", coordinator.port, timeout=PATIENCE_S)
    connection.request("GET", "/api/v1/cluster/events/stream", headers={"x-api-key": "k-view"})
    stream = connection.getresponse()
    keyed.key_file.write_text('{"keys":[{"key":"new","role":"admin"}]}')
    coordinator.process.signal(signal.SIGHUP)
    wait_until(lambda: Api(coordinator.url, "new").get("workers").status == 200, 5, "the new key")
    is_error(Api(coordinator.url, "k-admin").get("workers"), 401, "invalid_api_key")
    assert stream.read() == b""                           # it has ended: its key is gone
    keyed.key_file.write_text('{"keys":[]}')
    coordinator.process.signal(signal.SIGHUP)
    coordinator.process.wait_line("check the configuration")
    assert Api(coordinator.url, "new").get("workers").status == 200


@pytest.mark.parametrize("content", ["", "{}", '{"keys":[]}', '{"keys":[{"key":"a","role":"king"}]}', '{"keys":[{"key":"","role":"admin"}]}',
                                     '{"keys":[{"key":"a","role":"admin"},{"key":"a","role":"viewer"}]}'])
def test_a_bad_key_file_stops_the_start(tmp_path, content):
    path = tmp_path / "keys.json"
    path.write_text(content)
    cluster = Cluster(coordinators=1, workers=0, broker=False, coordinator_flags=["--api-keys", str(path)])
    try:
        process = cluster.coordinators[0].start(wait=False).process
        process.wait_line("cannot start")
        assert process.wait() == 2
    finally:
        cluster.stop()


def test_the_key_of_a_worker_comes_in_the_header_or_in_identify(keyed):
    coordinator = keyed.coordinators[0]
    ScriptedWorker(coordinator, "w-body", key="k-op").join().close()
    ScriptedWorker(coordinator, "w-head", header_key="k-op").join().close()
    for key, code in (("wrong", "invalid_api_key"), ("", "invalid_api_key"), ("k-view", "forbidden")):
        worker = ScriptedWorker(coordinator, "w-bad", key=key)
        worker.send(worker.identify)
        assert worker.wait("Error")["code"] == code
        assert worker.wait("Bye")["code"] == 1008
        worker.wait_closed()


def test_a_wrong_key_in_the_handshake_is_refused_before_the_upgrade(keyed):
    headers = {"connection": "Upgrade", "upgrade": "websocket", "sec-websocket-version": "13", "sec-websocket-key": "AAAAAAAAAAAAAAAAAAAAAA=="}
    for key, status, code in (("wrong", 401, "invalid_api_key"), ("k-view", 403, "forbidden")):
        is_error(Api(keyed.coordinators[0].url, key).get("ws", headers=headers), status, code)


def test_writes_are_limited_per_second_and_reads_are_not():
    with Cluster(coordinators=1, workers=0, broker=False, coordinator_flags=FLAGS + ["--rate-limit", "1"]) as cluster:
        api = cluster.coordinators[0].api
        answers = [api.delete("connectors/none") for _ in range(30)]
        assert {a.status for a in answers} == {404, 429} and [a.status for a in answers[:2]] == [404] * 2
        limited = [a for a in answers if a.status == 429][0]
        body = is_error(limited, 429, "rate_limited")
        assert body["retry_after_seconds"] == int(limited.headers["retry-after"]) == 1
        assert all(api.get("workers").status == 200 for _ in range(30))
        assert api.post("workers/none/heartbeat", {"events_processed": 0, "pipelines_running": 0}).status == 404
        assert 429 in {api.post("pipeline-groups", spec("x")).status for _ in range(10)}
