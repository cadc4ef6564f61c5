"""Tests the statuses that can mean a malformed output, but also a server that refuses everything."""
import base64
import re
import time

import pytest

from tests.harness.cluster import Cluster
from tests.harness.process import wait_until
from tests.harness.sink_scene import SinkScene
from tests.harness.webhook import Webhook


@pytest.fixture(scope="module")
def shared():
    with Cluster(coordinators=1, workers=1) as cluster:
        cluster.add_mqtt_connector()
        yield cluster


@pytest.fixture
def scene(shared):
    with SinkScene(shared) as opened:
        yield opened


def refuse_bad(request):
    return 400 if any(event.get("bad") for event in request.events) else 200


def start(scene, operators, respond=refuse_bad, **params):
    server = scene.enter_context(Webhook(respond))
    scene.put_connector("hook", "http", {"url": server.url, **params})
    scene.deploy(operators)
    return server


def edit(scene, operators):
    source = f'stream Out = Reading.from(mq, topic: "{scene.name}"){operators}'
    spec = {"pipelines": [{"name": "p", "source": source}], "dead_letter": {"connector": "letters"}}
    scene.api.put(f"pipeline-groups/{scene.name}?wait=9", spec).require_success()


def make_events(count, keys=1, is_bad=lambda seq: False, first=0):
    return [{"id": seq % keys, "seq": seq, "bad": is_bad(seq)} for seq in range(first, first + count)]


def by_key(events):
    return sorted(events, key=lambda event: event["id"])


def letters(scene, count):
    wait_until(lambda: len(scene.letters.events()) >= count, 90, f"{count} dead letters", every=0.2)
    payloads = (base64.b64decode(letter["payload"]) for letter in scene.letters.events())  # They can be truncated.
    return sorted(int(re.search(rb'"seq": ?(\d+)', payload)[1]) for payload in payloads)


def queued(scene):
    return sum(backlog["records"] for backlog in scene.api.get(f"pipelines/{scene.name}/p").json.get("backlogs", []))


def check(scene, server, events):
    """The good events arrive once and in the order of their key, and the others become dead letters."""
    good, bad = [e for e in events if not e["bad"]], [e["seq"] for e in events if e["bad"]]
    wait_until(lambda: len(server.events()) >= len(good), 60, "the good events", every=0.1)
    assert letters(scene, len(bad)) == bad and by_key(server.events()) == by_key(good)


@pytest.mark.parametrize(
    "status, operators, keys, batch",
    [(400, ".to(hook)", 1, 1), (422, ".to(hook, key: id)", 3, 10), (404, '.to(hook, path: "/${id}", key: id)', 3, 1)],
)
def test_outputs_wait_while_the_server_refuses_everything(scene, status, operators, keys, batch):
    events, is_repaired, has_recovered = make_events(30, keys), [], []

    def respond(request):
        """Recovers at the start of an attempt. The next test recovers during a preview."""
        if is_repaired and request.events[0]["seq"] < keys:
            has_recovered.append(True)
        return 200 if has_recovered else status

    server = start(scene, operators, respond, batch=batch)
    scene.publish(events)
    scene.wait_error(str(status))
    began, before = time.monotonic(), len(server.requests)
    time.sleep(6)  # Longer than a dead letter takes.
    assert len(server.requests) - before < 20 * (time.monotonic() - began), "the retries back off"
    is_repaired.append(True)
    check(scene, server, events)
    wait_until(lambda: scene.placement()["error"] is None, 30, "the error to clear")


def test_preview_is_repeated_in_its_turn_if_the_server_recovers_during_it(scene):
    events = make_events(3)
    server = start(scene, ".to(hook, key: id)", lambda r: 200 if server.accepted or r.events[0]["seq"] > 0 else 400)
    scene.publish(events)
    wait_until(lambda: len(server.accepted) == 4, 30, "all events")
    assert [event["seq"] for event in server.events()] == [1, 0, 1, 2] and not scene.letters.requests
    assert server.accepted[0].headers["idempotency-key"] == server.accepted[2].headers["idempotency-key"]


def test_single_acceptance_after_an_edit_does_not_discard_the_backlog(scene):
    def respond(request):
        if request.events[0]["seq"] == 100 and not server.accepted:
            return 200
        attempts.extend(server.accepted and [request.events[0]["seq"]])
        return 200 if attempts.count(0) > 5 else 400

    attempts, server = [], start(scene, ".to(hook)", respond)
    scene.publish(make_events(100))
    wait_until(lambda: queued(scene) == 100, 30, "the backlog")
    edit(scene, ".where(seq >= 0).to(hook)")
    scene.publish(make_events(1, first=100))
    wait_until(lambda: len(server.accepted) == 102, 60, "the backlog")
    assert [event["seq"] for event in server.events()] == [100, *range(101)] and not scene.letters.requests


def test_outage_after_a_dead_letter_discards_nothing_else(scene):
    def respond(request):
        seq = request.events[0]["seq"]
        is_down = seq > 1 and sum(r.events[0]["seq"] == 2 for r in server.requests) < 8
        return 400 if is_down and seq < 30 else refuse_bad(request)

    events = [*make_events(30, 1, lambda seq: seq == 0), {"id": 1, "seq": 30, "bad": False}]
    server = start(scene, ".to(hook, key: id)", respond)
    scene.publish(events)
    check(scene, server, events)


def test_many_malformed_outputs_in_a_row_keep_the_order_of_the_others(scene):
    events = make_events(30, 1, lambda seq: 2 <= seq < 14)
    server = start(scene, ".to(hook, key: id)")
    scene.publish(events)
    check(scene, server, events)


@pytest.mark.parametrize(
    "operators, keys, params",
    [
        (".to(hook)", 1, {}),
        (".to(hook, key: id)", 1, {"batch": 20}),
        (".to(hook, key: id)", 50, {}),
        (".to(hook)", 1000, {"parallel": 8}),
    ],
)
def test_regular_malformed_outputs_do_not_hold_up_the_others(scene, operators, keys, params):
    """A pause of a second for each would exceed the timeout."""
    events = make_events(1000, keys, lambda seq: seq % 20 in (3, 4, 11) and seq < 800)
    server = start(scene, operators, **params)
    scene.publish(events)
    check(scene, server, events)


@pytest.mark.parametrize("keys, padding", [(100, 0), (1, 64000)])
def test_corrected_rule_passes_its_malformed_backlog(scene, keys, padding):
    """The sink itself holds only 16 MiB of outputs, so it must find the corrected one in the pipeline's queue."""
    count = 300
    server = start(scene, ".emit(id, seq, bad: true, padding).to(hook, key: id)")
    for event in make_events(count, keys):
        scene.publish({**event, "padding": "x" * padding}).wait_for_publish(30)
    scene.wait_error("400")
    wait_until(lambda: queued(scene) == count, 30, "the backlog")
    edit(scene, ".emit(id, seq, bad: false).to(hook, key: id)")
    assert not scene.letters.requests
    scene.publish(make_events(2, 1, first=count))
    assert letters(scene, count) == list(range(count))
    wait_until(lambda: queued(scene) == 0, 30, "an empty queue")
    delivered = [event["seq"] for event in server.events()]
    assert delivered[-2:] == [count, count + 1] and (len(delivered) == 2 or padding > 0)


@pytest.mark.parametrize("second", ["partial", "expired"])
def test_scan_passes_an_output_that_cannot_be_a_preview(scene, second):
    def respond(request):
        return (400, {}, "partial write") if request.events[0]["seq"] == 1 else refuse_bad(request)

    server = scene.enter_context(Webhook(respond))
    scene.put_connector("hook", "http", {"url": server.url})
    expires = ", expires: 1s" if second == "expired" else ""
    scene.deploy_program(
        f'stream In = Reading.from(mq, topic: "{scene.name}")\n'
        f"stream Second = In.where(seq == 1).to(hook{expires})\n"
        "stream Others = In.where(seq != 1).to(hook)"
    )
    scene.publish(make_events(5, 1, lambda seq: seq == 0))
    wait_until(lambda: len(server.events()) >= 3, 30, "the good events")
    assert [event["seq"] for event in server.events()] == [2, 3, 4] and letters(scene, 1)[0] == 0


def test_partial_write_of_influxdb_needs_no_later_output(scene):
    start(scene, ".to(hook)", lambda request: (400, {}, '{"error":"partial write: field type conflict dropped=1"}'))
    scene.publish(make_events(1))
    assert letters(scene, 1) == [0]
