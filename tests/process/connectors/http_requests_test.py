"""Tests the requests of the HTTP sink: headers, paths, batches, parallelism and identities."""
import base64
import itertools
import json
import os
import random
import ssl
import threading
import time
import urllib.parse

import pytest

from tests.harness.certificates import create_ca, sign
from tests.harness.cluster import Cluster
from tests.harness.process import wait_until
from tests.harness.sink_scene import SinkScene
from tests.harness.webhook import Webhook

COUNTER = ".emit(seq, n: (prev(n) ?? 0) + 1)"


@pytest.fixture(scope="module")
def secrets(tmp_path_factory):
    return tmp_path_factory.mktemp("secrets")


@pytest.fixture(scope="module")
def shared(secrets):
    with Cluster(coordinators=1, workers=2, worker_flags=["--secrets-dir", secrets]) as cluster:
        cluster.add_mqtt_connector()
        yield cluster


@pytest.fixture
def scene(shared):
    with SinkScene(shared) as opened:
        yield opened


def start(scene, operators=".to(hook)", respond=lambda request: 200, path="", tls=None, **params):
    server = scene.enter_context(Webhook(respond, tls))
    scene.put_connector("hook", "http", {"url": server.url + path, **params})
    scene.deploy(operators)
    return server


def numbered(count):
    return [{"seq": seq} for seq in range(count)]


def wait_events(server, count):
    wait_until(lambda: len(server.events()) >= count, 60, f"{count} events", every=0.05)
    return server.events()


def basic(credentials):
    return "Basic " + base64.b64encode(credentials).decode()


def test_headers_and_credentials_pass_through_a_proxy(scene):
    proxy = scene.enter_context(Webhook())
    params = {"proxy": proxy.url, "proxy_username": "p", "proxy_password": "q", "username": "u", "password": "a:b"}
    start(scene, url="http://plant.invalid/a", headers="X-Key: k\nX-Site: n:1", content_type="text/x", **params)
    scene.publish({"seq": 0})
    wait_events(proxy, 1)
    path, headers, _ = proxy.requests[0]
    assert path == "http://plant.invalid/a"
    assert (headers["authorization"], headers["proxy-authorization"]) == (basic(b"u:a:b"), basic(b"p:q"))
    assert (headers["x-key"], headers["x-site"], headers.get_all("content-type")) == ("k", "n:1", ["text/x"])
    shown = scene.api.get("connectors/hook").json["params"]
    assert shown["headers"] == shown["password"] == shown["proxy_password"] == "***"


def test_tls_verifies_the_server_and_presents_the_client_certificate(scene, tmp_path):
    create_ca(tmp_path)
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=tmp_path / "ca.crt")
    tls.load_cert_chain(tmp_path / "server.crt", tmp_path / "server.key")
    tls.verify_mode = ssl.CERT_REQUIRED
    client = {"cert_file": tmp_path / "client.crt", "key_file": tmp_path / "client.key"}
    server = start(scene, tls=tls, ca_file=tmp_path / "ca.crt", **client)
    scene.publish(numbered(3))
    assert wait_events(server, 3) == numbered(3)
    scene.put_connector("hook", "http", {"url": server.url, **client})
    scene.wait_error("certificate")


def test_each_connection_checks_the_current_files_and_results_wait_for_them(scene, tmp_path):
    create_ca(tmp_path)
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=tmp_path / "ca.crt")
    tls.load_cert_chain(tmp_path / "server.crt", tmp_path / "server.key")
    tls.verify_mode = ssl.CERT_REQUIRED
    files = {"ca_file": tmp_path / "ca.crt", "cert_file": tmp_path / "client.crt", "key_file": tmp_path / "client.key"}
    server = start(scene, COUNTER + ".to(hook)", lambda request: (200, {"connection": "close"}, ""), tls=tls, **files)
    scene.publish({"seq": 0})
    wait_events(server, 1)
    os.mkfifo(tmp_path / "fifo")
    os.replace(tmp_path / "fifo", tmp_path / "client.key")
    scene.publish({"seq": 1})
    scene.wait_error("key_file: cannot read the file: it is a pipe")
    os.unlink(tmp_path / "client.key")
    scene.publish({"seq": 2})
    scene.wait_error("key_file: cannot read the file: No such file")
    sign(tmp_path, "client")
    assert [(event["seq"], event["n"]) for event in wait_events(server, 3)] == [(0, 1), (1, 2), (2, 3)]
    (tmp_path / "ca.crt").write_text((tmp_path / "client.crt").read_text())
    wait_until(lambda: scene.publish({"seq": 3}) and "certificate" in (scene.placement()["error"] or ""), 30, every=0.3)


def test_event_data_stays_inside_its_part_of_the_url(scene):
    names = ["a/b", "x?y=1&z#f", "é \r\nHost: evil", "@evil.example", "%2e%2e", "...", "\0"]
    server = start(
        scene,
        '.to(hook, path: "/d/${name}/state?n=${name}")',
        lambda request: 404 if "unknown" in request.path else 200,
        path="/api/?k=1",
        batch=10,
        parallel=1,
    )
    scene.publish([{"name": name} for name in ["..", "../admin", "", "unknown", *names]])
    wait_events(server, len(names))
    quoted = [urllib.parse.quote(name, safe="") for name in names]
    assert [request.path for request in server.accepted] == [f"/api/d/{name}/state?k=1&n={name}" for name in quoted]
    rejected = [json.loads(base64.b64decode(letter["payload"]))["name"] for letter in scene.wait_letters(4)]
    assert rejected == ["..", "../admin", "", "unknown"]


@pytest.mark.parametrize("form, content_type", [("array", "application/json"), ("lines", "application/x-ndjson")])
def test_batches_keep_their_order_and_are_split_when_too_large(scene, form, content_type):
    server = start(scene, respond=lambda request: 413 if len(request.events) > 20 else 200, batch=64, batch_format=form)
    scene.publish(json.dumps(numbered(200), indent=1))
    assert wait_events(server, 200) == numbered(200)
    assert max(len(request.events) for request in server.requests) == 64
    assert {(r.headers["content-type"], r.body[:1] == b"[") for r in server.requests} == {
        (content_type, form == "array")
    }
    assert len({request.headers["idempotency-key"] for request in server.requests}) == len(server.requests)


def test_line_break_in_a_value_adds_no_line_to_a_batch(scene):
    server = start(scene, '.to(hook, payload: format("v,{}", v))', batch=100)
    scene.publish([{"v": v} for v in ["a\nb", "a\r\nb", "a\rb", "a\u2028\x85b", "ü\t\\", "end\r\n"]])
    wait_until(lambda: any(b"v,end" in request.body for request in server.accepted), what="the last output")
    body = b"".join(request.body for request in server.accepted).decode()
    assert body == "v,a\\nb\nv,a\\r\\nb\nv,a\\rb\nv,a\\u2028\\u0085b\nv,ü\t\\\nv,end\n"


def test_text_without_a_batch_keeps_its_lines(scene):
    server = start(scene, ".to(hook, payload: v)")
    scene.publish({"v": "a\r\nb\n"})
    wait_until(lambda: server.accepted, what="the request")
    assert server.accepted[0].body == b"a\r\nb\n"


def test_line_protocol_escapes_line_breaks_once(scene):
    server = start(scene, '.to(hook, format: "influx", measurement: "m", fields: [v])', batch=100)
    scene.publish({"v": "a\r\nm v=1"})
    wait_until(lambda: server.accepted, what="the request")
    assert server.accepted[0].body.rsplit(b" ", 1)[0] == rb'm v="a\r\nm v=1"'


def test_parallel_requests_exceed_the_default_input_window(scene):
    all_in_flight = threading.Barrier(32)
    server = start(scene, respond=lambda request: all_in_flight.wait(30) * 0 + 200, parallel=32, timeout_ms=60000)
    for event in numbered(32):
        scene.publish(event)
    wait_events(server, 32)


@pytest.mark.parametrize(
    "operators, batch",
    [
        (".to(hook, key: id)", 5),
        ('.to(hook, path: "/${id}")', 5),
        (".partition_by(id).emit(id, seq, before: prev(seq)).to(hook)", 1),
    ],
)
def test_parallel_requests_keep_each_key_in_order_through_failures(scene, operators, batch):
    chance = random.Random(1)
    events = [{"id": min(chance.randrange(12), chance.randrange(12)), "seq": seq} for seq in range(300)]

    def respond(_):
        time.sleep(chance.random() / 300)
        return 503 if chance.random() < 0.1 else 200

    server = start(scene, operators, respond, parallel=8, batch=batch, timeout_ms=60000)
    scene.publish([{**event, "id": chance.choice([int, str])(event["id"])} for event in events])
    by_key = sorted(wait_events(server, len(events)), key=lambda event: int(event["id"]))
    assert [(int(e["id"]), e["seq"]) for e in by_key] == sorted((e["id"], e["seq"]) for e in events)


def by_key(events):
    return sorted(((event["id"], event["seq"]) for event in events), key=lambda pair: pair[0])


@pytest.mark.parametrize(
    "operators",
    [
        ".to(hook, key: id)",
        '.partition_by(id)\nstream Next = Out.emit(seq).delay(1ms).to(hook, path: "/${seq % 2}")',
    ],
)
def test_different_keys_are_sent_in_parallel_by_default(scene, operators):
    all_in_flight = threading.Barrier(16)
    server = start(scene, operators, lambda request: all_in_flight.wait(30) * 0 + 200, timeout_ms=60000)
    scene.publish([{"id": seq % 16, "seq": seq} for seq in range(32)])
    assert sorted(event["seq"] for event in wait_events(server, 32)[:16]) == list(range(16))


def test_backlog_of_few_keys_is_sent_in_parallel_batches(scene):
    events = [{"id": seq % 8, "seq": seq} for seq in range(2000)]
    in_flight, totals = {}, []

    def respond(request):
        in_flight[request.body] = len(request.events)
        totals.append(sum(in_flight.copy().values()))
        time.sleep(0.02)
        del in_flight[request.body]
        return 200

    server = start(scene, ".to(hook, key: id)", respond, batch=20, stable_ids="true")
    scene.publish(events)
    assert by_key(wait_events(server, len(events))) == by_key(events)
    assert max(totals) >= 3 * 20


@pytest.mark.parametrize("operators", [".to(hook)", '.to(hook, path: "?n=${seq}")', '.to(hook, path: "/${seq % 2}")'])
def test_outputs_without_a_key_are_sent_serially(scene, operators):
    alone = threading.Lock()

    def respond(_):
        if not alone.acquire(blocking=False):
            return 400
        time.sleep(0.005)
        alone.release()
        return 200

    server = start(scene, operators, respond)
    scene.publish(numbered(40))
    wait_until(lambda: len(server.requests) >= 40, 30, "all requests")
    assert wait_events(server, 40) == numbered(40)


def test_each_key_stays_in_order_through_a_takeover(scene):
    # Key 0 blocks at output 100. Only one of its outputs waits ahead of other keys, because slow responses on a busy
    # machine shrink the sink's lookahead.
    keys = [seq % 20 for seq in range(140)] + [1 + seq % 19 for seq in range(250)] + [0] * 10
    events = [{"id": key, "seq": seq} for seq, key in enumerate(keys)]
    is_blocked, is_released = threading.Event(), threading.Event()
    scene.callback(is_released.set)

    def respond(request):
        if request.events[0]["seq"] != 100 or is_released.is_set():
            return 200
        is_blocked.set()
        is_released.wait()
        return 503

    server = start(scene, ".to(hook, key: id)", respond, timeout_ms=60000)
    scene.wait_in_sync()
    scene.publish(events[:389])
    wait_events(server, 387)
    assert is_blocked.wait(30)
    # The primary has now logged the first 100 deliveries. It sends the output of a later input only after the standby
    # has acknowledged that input, and thus all earlier records.
    scene.publish(events[389:])
    before = wait_events(server, 388)
    server.respond = lambda request: 200
    scene.kill_primary()
    after = wait_events(server, 388 + 300)[388:]
    assert by_key(before) == by_key(e for e in events if e["id"] != 0 or e["seq"] < 100)
    assert by_key(after) == by_key(events[100:])


def forbid_left(request):
    return 403 if any(event["id"] == "left" for event in request.events) else 200


def letter_numbers(scene, count):
    return [json.loads(base64.b64decode(letter["payload"]))["seq"] for letter in scene.wait_letters(count)]


@pytest.mark.parametrize("operators, blocked, batch", [(".to(hook, key: id)", 400, 8), (".to(hook)", 1, 1)])
def test_forbidden_recipient_does_not_block_the_others(scene, operators, blocked, batch):
    events = [{"id": "left" if seq < blocked else "abc"[seq % 3], "seq": seq} for seq in range(blocked + 30)]
    server = start(scene, operators, forbid_left, batch=batch)
    scene.publish(events)
    assert by_key(wait_events(server, 30)) == by_key(events[blocked:])
    assert letter_numbers(scene, blocked) == list(range(blocked))


def test_nothing_is_discarded_while_every_request_is_forbidden(scene):
    events = [{"id": seq % 5, "seq": seq} for seq in range(200)]
    budget = iter(range(50))
    server = start(scene, ".to(hook, key: id)", lambda request: 403 if next(budget, None) is None else 200)
    scene.publish(events)
    scene.wait_error("403")
    wait_until(lambda: len(server.requests) >= 50 + 7 * 5, 30, "more attempts than a dead letter needs")
    server.respond = lambda request: 200
    assert by_key(wait_events(server, 200)) == by_key(events) and not scene.letters.requests


def test_nothing_is_discarded_when_the_server_recovers_only_briefly(scene):
    """The server accepts one output that it has refused, while it has also refused all earlier ones."""
    events = [{"id": seq, "seq": seq} for seq in range(3)]
    refused, accepted_at = set(), []

    def respond(request):
        seq = request.events[0]["seq"]
        if seq == 2 and refused == {0, 1, 2} and not accepted_at:
            accepted_at.append(len(server.requests))
            return 200
        refused.add(seq)
        return 403

    server = start(scene, ".to(hook, key: id)", respond)
    scene.publish(events)
    wait_until(
        lambda: accepted_at and len(server.requests) >= accepted_at[0] + 2 * 5,
        30,
        "the attempts that a dead letter needs",
    )
    server.respond = lambda request: 200
    assert by_key(wait_events(server, 3)) == by_key(events) and not scene.letters.requests


def test_retry_after_delays_an_identical_request(scene):
    times = []

    def respond(_):
        times.append(time.monotonic())
        return (429, {"retry-after": 1}, "") if len(times) == 1 else 200

    server = start(scene, respond=respond, batch=10)
    scene.publish(numbered(3))
    wait_until(lambda: times)
    scene.publish({"seq": 3})
    assert wait_events(server, 4) == numbered(4)
    first, retry, later = [(request.headers["idempotency-key"], request.body) for request in server.requests]
    assert first == retry and later[0] != first[0]
    assert times[1] - times[0] > 0.5  # The ordinary backoff is 0.1 s, and a busy machine only adds to the delay.


def test_expired_token_discards_nothing_and_its_file_is_read_again(scene, secrets):
    (secrets / "token").write_text("expiring-token\n")

    def respond(request):
        token = request.headers["authorization"]
        return 200 if len(server.requests) < 5 or token == "Bearer renewed" else (401, {}, f"{token} has expired")

    server = start(scene, respond=respond, token="file:token")
    scene.publish(numbered(50))
    assert scene.wait_error("401").endswith("401 Unauthorized; restricted detail: Bearer ************** has expired")
    (secrets / "token").write_text("renewed\n")
    assert wait_events(server, 50) == numbered(50) and not scene.letters.requests


def test_basic_credentials_in_a_response_are_masked(scene):
    start(scene, respond=lambda request: (400, {}, request.headers["authorization"]), username="ann", password="12345")
    scene.publish({})
    assert scene.wait_error("400").endswith("Basic ************")


def test_conflict_with_a_timed_out_attempt_is_retried(scene):
    statuses = iter([504, 409, 200, 409])
    server = start(scene, respond=lambda request: next(statuses), reject_status="409")
    scene.publish(numbered(2))
    assert json.loads(base64.b64decode(scene.wait_letters(1)[0]["payload"])) == {"seq": 1}
    assert server.events() == numbered(1)


def test_only_the_listed_statuses_discard_an_event(scene):
    statuses = itertools.chain([500, 400, 502, 503, 504], itertools.repeat(200))
    server = start(scene, respond=lambda request: next(statuses), reject_status="500")
    scene.publish(numbered(3))
    assert wait_events(server, 2) == numbered(3)[1:]
    assert [letter["cause"] for letter in scene.wait_letters(1)] == ["the server returned 500 Internal Server Error"]


def identities(request):
    series, ranges = request.headers["perun-id"].split("-")
    bounds = [[int(number) for number in part.split("..")] for part in ranges.split(",")]
    return [(series, count) for part in bounds for count in range(part[0], part[-1] + 1)]


def test_batched_outputs_keep_their_identities_when_a_successor_regroups_them(scene):
    operators = '.to(hook, key: seq % 3).where(seq % 5 == 0).to(mq, topic: "leaves/gaps")'
    server = start(scene, operators, lambda _: 503, batch=7, parallel=2, stable_ids="true")
    scene.wait_in_sync()
    scene.publish(numbered(2))
    scene.wait_error("503")
    scene.publish(numbered(40)[2:]).wait_for_publish()
    scene.kill_primary()
    server.respond = lambda request: 200
    wait_events(server, 40)
    pairs = {(i, e["seq"]) for r in server.requests for i, e in zip(identities(r), r.events, strict=True)}
    assert len(pairs) == len(dict(pairs)) == len({seq for _, seq in pairs}) == 40
    keys = {(request.headers["idempotency-key"], request.body) for request in server.requests}
    assert len(keys) == len(dict(keys)) == len({body for _, body in keys})


@pytest.mark.parametrize("change", ["kill", "update"])
def test_undelivered_dead_letters_survive(scene, change):
    scene.letters.respond = lambda request: 503
    server = start(scene, COUNTER + ".to(hook)", lambda request: 400 if request.events[0]["seq"] < 3 else 200)
    scene.wait_in_sync()
    scene.publish(numbered(6))
    wait_events(server, 3)
    scene.wait_error("503")
    if change == "kill":
        scene.kill_primary()
    else:
        scene.put_connector("letters", "http", {"url": scene.letters.url + "/new"})
        wait_until(lambda: scene.letters.requests[-1].path == "/new", 30, "the updated pipeline")
    scene.letters.respond = lambda request: 200
    assert [json.loads(base64.b64decode(letter["payload"]))["seq"] for letter in scene.wait_letters(3)] == [0, 1, 2]
