"""POST /trial: what a program would do, without a worker, a broker, or any effect on the coordinator."""
import json
import threading

import pytest

from conftest import is_error
from tests.harness.process import wait_until

PROGRAM = 'stream Hot = Reading.from(mq, topic: "in/+").where(t > {limit}).emit(t: t).to(mq, topic: "out")\n'
GREEDY = "fn f(x):\n    for i in 10000:\n        for j in 10000: let r = format(x, 1)\n    1\n" + "".join(
    f'stream S{n} = Reading.from(mq, topic: "in/+").where(f(t) > 0).to(mq, topic: "out")\n' for n in range(100))


def event(t, topic="in/1"):
    return {"topic": topic, "payload": json.dumps({"event_type": "Reading", "t": t})}


@pytest.fixture(scope="module")
def api(alone):
    api = alone.coordinators[0].api
    assert api.post("connectors", {"name": "mq", "connector_type": "mqtt", "params": {"host": "127.0.0.1", "port": "9"}}).status == 201
    assert api.put("pipeline-groups/tried?wait=0", {"pipelines": [{"name": "hot", "source": PROGRAM.format(limit=50)}]}).status == 201
    return api


def test_events_end_in_the_new_program_and_in_the_present_one(api):
    events = [event(20), event(55), event(70), event(70, "elsewhere"), {"topic": "in/1", "payload": "<script>"}]
    answer = api.post("trial", {"source": PROGRAM.format(limit=60), "against": "tried/hot", "events": events})
    assert answer.status == 200, answer
    after, before = answer.json["after"], answer.json["before"]
    assert [r["fate"] for r in after["results"]] == ["no", "no", "out", "skip", "rejected"]
    assert [r["fate"] for r in before["results"]] == ["no", "out", "out", "skip", "rejected"]
    assert (after["results"][1]["text"], after["results"][1]["operator"]) == ("t > 60 is false (t = 55)", 1)
    assert (after["results"][2]["outputs"], json.loads(after["results"][2]["payloads"][0])["t"]) == (["out"], 70)
    assert after["results"][3]["text"] == "the program has no source with this topic"
    assert [r["message"] for r in after["results"]] == [0, 1, 2, 3, 4] and after["left_out"] == 0
    assert api.get("pipeline-groups").json["total"] == 1


def test_what_is_wrong_is_said(api):
    answer = api.post("trial", {"source": "stream (", "events": [event(1)]}).json
    assert answer["after"]["valid"] is False and answer["after"]["diagnostics"][0]["line"] == 1 and answer["before"] is None
    is_error(api.post("trial", {"source": "", "events": []}), 400, "invalid_request")
    is_error(api.post("trial", {"source": "", "events": [event(1)] * 201}), 400, "invalid_request")
    is_error(api.post("trial", {"source": "", "events": [event(1)], "against": "tried/cold"}), 404, "pipeline_not_found")


def test_a_program_that_never_ends_is_stopped_and_the_coordinator_goes_on(api):
    answers = []

    def try_greedy():                    # it may meet a small one, too
        answer = api.post("trial", {"source": GREEDY, "events": [event(1)] * 200}, timeout=60)
        return answer if answer.status != 503 else None
    greedy = threading.Thread(target=lambda: answers.append(wait_until(try_greedy, 60, "the greedy one to have its turn")))
    greedy.start()
    small = {"source": PROGRAM.format(limit=1), "events": [event(2)]}
    busy = wait_until(lambda: next((a for a in [api.post("trial", small)] if a.status == 503 or answers), None), 30, "a second one to be refused")
    is_error(busy, 503, "overloaded")
    assert api.get("/health").status == 200
    greedy.join()
    is_error(answers[0], 422, "invalid_events")
    assert api.post("trial", small).status == 200
