"""Tests POST /trial, which runs a program on sample events without deploying it."""
import json
import threading

import pytest

from conftest import assert_error
from tests.harness.cluster import Cluster
from tests.harness.http import Api
from tests.harness.load import Source
from tests.harness.process import wait_until

PROGRAM = 'stream Hot = Reading.from(mq, topic: "in/+").where(t > {limit}).emit(t: t).to(mq, topic: "out")\n'
EXPENSIVE = "fn f(x):\n    for i in 10000:\n        for j in 10000: let r = format(x, 1)\n    1\n" + "".join(
    f'stream S{n} = Reading.from(mq, topic: "in/+").where(f(t) > 0).to(mq, topic: "out")\n' for n in range(100)
)


def event(t, topic="in/1"):
    return {"topic": topic, "payload": json.dumps({"event_type": "Reading", "t": t})}


@pytest.fixture(scope="module")
def api(shared_cluster):
    api = shared_cluster.coordinators[0].api
    assert (
        api.post(
            "connectors", {"name": "mq", "connector_type": "mqtt", "params": {"host": "127.0.0.1", "port": "9"}}
        ).status
        == 201
    )
    assert (
        api.put(
            "pipeline-groups/tried?wait=0", {"pipelines": [{"name": "hot", "source": PROGRAM.format(limit=50)}]}
        ).status
        == 201
    )
    return api


def test_trial_compares_outcomes_of_the_new_and_the_deployed_program(api):
    events = [event(20), event(55), event(70), event(70, "elsewhere"), {"topic": "in/1", "payload": "<script>"}]
    response = api.post("trial", {"source": PROGRAM.format(limit=60), "against": "tried/hot", "events": events})
    assert response.status == 200, response
    after, before = response.json["after"], response.json["before"]
    assert [r["outcome"] for r in after["results"]] == ["filtered", "filtered", "out", "skip", "rejected"]
    assert [r["outcome"] for r in before["results"]] == ["filtered", "out", "out", "skip", "rejected"]
    assert (after["results"][1]["text"], after["results"][1]["operator"]) == ("t > 60 is false (t = 55)", 1)
    assert (after["results"][2]["outputs"], json.loads(after["results"][2]["payloads"][0])["t"]) == (["out"], 70)
    assert after["results"][3]["text"] == "no source subscribes to this topic"
    assert [r["message"] for r in after["results"]] == [0, 1, 2, 3, 4] and after["omitted"] == 0
    assert response.json["differences"] == {"messages": [1], "timers": False}
    assert api.get("pipeline-groups").json["total"] == 1


def test_invalid_trials_report_errors(api):
    response = api.post("trial", {"source": "stream (", "events": [event(1)]}).json
    assert (
        response["after"]["valid"] is False
        and response["after"]["diagnostics"][0]["line"] == 1
        and response["before"] is None
    )
    assert_error(api.post("trial", {"source": "", "events": []}), 400, "invalid_request")
    assert_error(api.post("trial", {"source": "", "events": [event(1)] * 201}), 400, "invalid_request")
    assert_error(
        api.post("trial", {"source": "", "events": [event(1)], "against": "tried/cold"}), 404, "pipeline_not_found"
    )


def test_runaway_program_is_stopped_while_the_coordinator_stays_responsive(api):
    responses = []

    def try_greedy():  # The expensive trial can also get a 503 while a small trial is running.
        response = api.post("trial", {"source": EXPENSIVE, "events": [event(1)] * 200}, timeout=60)
        return response if response.status != 503 else None

    greedy = threading.Thread(
        target=lambda: responses.append(wait_until(try_greedy, 60, "the expensive trial to be accepted"))
    )
    greedy.start()
    small = {"source": PROGRAM.format(limit=1), "events": [event(2)]}
    busy = wait_until(
        lambda: next((a for a in [api.post("trial", small)] if a.status == 503 or responses), None),
        30,
        "a concurrent trial to be rejected",
    )
    assert_error(busy, 503, "overloaded")
    assert api.get("/health").status == 200
    greedy.join()
    assert_error(responses[0], 422, "invalid_events")
    assert api.post("trial", small).status == 200


def test_results_are_bounded_in_number_and_size(api):
    def after(source, events):
        return api.post("trial", {"source": source, "events": events}).json["after"]

    for count in 999, 1000, 1001:
        batch = {"topic": "in/1", "payload": json.dumps([{"event_type": "Reading", "t": 1}] * count)}
        tried = after(PROGRAM.format(limit=5), [batch])
        assert (len(tried["results"]), tried["omitted"]) == (min(count, 1000), max(count - 1000, 0))
    wordy = PROGRAM.format(limit=0).replace("t: t", 't: "' + "x" * 1900 + '"')
    tried = after(wordy, [batch])
    assert (
        len(tried["results"]) + tried["omitted"] == 1001
        and 512 << 10 < len(json.dumps(tried, separators=(",", ":"))) < 520 << 10
    )
    assert len(after(PROGRAM.format(limit=5), [event(1)] * 200)["results"]) == 200


def test_viewer_trials_do_not_leak_secrets(keyed_cluster):
    operator, viewer = (Api(keyed_cluster.coordinators[0].url, key) for key in ("k-op", "k-view"))
    keyed_cluster.add_mqtt_connector(url="mqtt://127.0.0.1:9")
    leaking = (
        'let pw = "s3cret"\nconnector own = mqtt(host: "127.0.0.1", password: pw)\n'
        'stream Tell = Reading.from(own, topic: "in/+").emit(word: pw, size: len(pw)).to(own, topic: "out")\n'
    )
    assert operator.put("pipeline-groups/g?wait=0", {"pipelines": [{"name": "p", "source": leaking}]}).status == 201
    shown = viewer.get("pipeline-groups/g").json["sources"]["p"]
    for api in viewer, viewer, operator:  # The second viewer request is throttled but must still succeed.
        response = api.post("trial", {"source": shown, "against": "g/p", "events": [event(1)]}).json
        reported = [json.loads(response[side]["results"][0]["payloads"][0]) for side in ("after", "before")]
        assert [(t["word"], t["size"]) for t in reported] == [("***", 3)] * 2
    assert_error(viewer.post("trial", {"source": shown, "against": "g/p", "events": "live"}), 403, "forbidden")
    assert (
        "it exceeded 1 s"
        in assert_error(viewer.post("trial", {"source": EXPENSIVE, "events": [event(1)] * 200}), 422, "invalid_events")[
            "error"
        ]
    )
    assert operator.post("trial", {"source": shown, "events": [event(1)]}).status == 200


def test_live_events_require_a_running_pipeline(api):
    assert_error(api.post("trial", {"source": "", "events": "live"}), 400, "invalid_request")
    assert_error(api.post("trial", {"source": "", "events": "all", "against": "tried/hot"}), 400, "invalid_request")
    assert_error(api.post("trial", {"source": "", "events": "live", "against": "tried/hot"}), 502, "routing_failed")


def test_live_events_are_the_next_inputs():
    with Cluster(coordinators=1, workers=1) as cluster:
        api, stop_event = cluster.api(), threading.Event()
        cluster.add_mqtt_connector()
        assert (
            api.put(
                "pipeline-groups/g?wait=9", {"pipelines": [{"name": "p", "source": PROGRAM.format(limit=50)}]}
            ).json["status"]
            == "running"
        )

        def live(is_enough):
            def attempt():  # Retry, because a slow machine may capture too few events before the time limit.
                response = api.post("trial", {"source": PROGRAM.format(limit=60), "against": "g/p", "events": "live"})
                return response.status == 200 and is_enough(response.json["live"]) and response.json

            return wait_until(attempt, 120, "live inputs")

        def publish():
            source, n = Source(cluster.broker.port, []), 0
            while not stop_event.wait(0.005):
                n += 1
                source.client.publish(
                    "in/1", json.dumps({"event_type": "Reading", "t": 55, "n": n, "note": "x" * 5000 * (n % 7 == 0)})
                )
            source.close()

        quiet = live(lambda _: True)
        assert (quiet["live"], quiet["after"]["results"]) == ({"events": [], "too_long": 0}, [])
        publisher = threading.Thread(target=publish)
        publisher.start()
        try:
            response = live(lambda taken: len(taken["events"]) >= 50 and taken["too_long"] > 0)
        finally:
            stop_event.set()
            publisher.join()
        numbers = [json.loads(e["payload"])["n"] for e in response["live"]["events"]]
        assert numbers == sorted(set(numbers))
        assert [[r["outcome"] for r in response[side]["results"]] for side in ("after", "before")] == [
            ["filtered"] * 50,
            ["out"] * 50,
        ]
