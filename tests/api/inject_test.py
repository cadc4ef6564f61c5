"""Tests event injection, in which a coordinator forwards events to a worker over HTTP."""
import threading

import pytest

from conftest import SOURCE, assert_error, spec
from tests.api.scripted_worker import EventPort


@pytest.fixture
def port():
    opened = []

    def make(**options):
        opened.append(EventPort(**options))
        return opened[-1]

    yield make
    for one in opened:
        one.close()


def test_one_event_goes_to_the_worker(fresh_cluster, add_worker, port):
    coordinator = fresh_cluster.coordinators[0]
    message = {"accepted": True, "output_events": [{"event_type": "Hot", "fields": {"x": 1}}]}
    target = port(response=message)
    add_worker(coordinator, "w-1", address=target.url)
    group = coordinator.api.post("pipeline-groups", spec("grp")).json
    response = coordinator.api.post(
        "pipeline-groups/grp/inject", {"event_type": "Reading", "fields": {"temperature": 60.5}}
    )
    assert response.status == 200 and response.json == {
        "routed_to": "px",
        "worker_id": "w-1",
        "worker_response": message,
    }
    pipeline_id = group["placements"][0]["pipeline_id"]
    assert target.requests == [
        (f"/api/v1/pipelines/{pipeline_id}/events", None, {"event_type": "Reading", "fields": {"temperature": 60.5}})
    ]
    coordinator.api.post(f"pipeline-groups/{group['id']}/inject", {"event_type": "Reading"})
    assert target.requests[1][2] == {"event_type": "Reading", "fields": {}}


def test_routes_steer_injected_events(fresh_cluster, add_worker, port):
    coordinator = fresh_cluster.coordinators[0]
    add_worker(coordinator, "w-1", address=port().url)
    body = spec("grp", ("first", "alarms", "rest"))
    body["routes"] = [
        {"from_pipeline": "_external", "to_pipeline": "alarms", "event_types": ["Alarm*", "Fire"]},
        {"from_pipeline": "_external", "to_pipeline": "rest", "event_types": ["Rest"]},
    ]
    assert coordinator.api.post("pipeline-groups", body).status == 201
    for kind, pipeline in (("AlarmX", "alarms"), ("Fire", "alarms"), ("Rest", "rest"), ("Other", "first")):
        assert coordinator.api.post("pipeline-groups/grp/inject", {"event_type": kind}).json["routed_to"] == pipeline


def test_replicas_are_chosen_by_key_or_round_robin(fresh_cluster, add_worker, port):
    coordinator = fresh_cluster.coordinators[0]
    add_worker(coordinator, "w-1", address=port().url)
    coordinator.api.post("pipeline-groups", spec("turn", replicas=2))
    turns = [
        coordinator.api.post("pipeline-groups/turn/inject", {"event_type": "A"}).json["routed_to"] for _ in range(4)
    ]
    assert sorted(turns) == ["px#0", "px#0", "px#1", "px#1"]
    coordinator.api.post("pipeline-groups", spec("keyed", replicas=4, partition_key="device"))
    for device in range(8):
        body = {"event_type": "A", "fields": {"device": f"d{device}"}}
        assert (
            len({coordinator.api.post("pipeline-groups/keyed/inject", body).json["routed_to"] for _ in range(3)}) == 1
        )
    spread = {
        coordinator.api.post("pipeline-groups/keyed/inject", {"event_type": "A", "fields": {"device": n}}).json[
            "routed_to"
        ]
        for n in range(64)
    }
    assert len(spread) == 4


def test_bad_events(fresh_cluster, add_worker):
    coordinator = fresh_cluster.coordinators[0]
    add_worker(coordinator, "w-1")
    coordinator.api.post("pipeline-groups", spec("grp"))
    for bad in (
        {"event_type": ""},
        {},
        {"event_type": 7},
        {"event_type": "A", "fields": []},
        {"event_type": "A", "feilds": {}},
    ):
        assert_error(coordinator.api.post("pipeline-groups/grp/inject", bad), 400, "invalid_request")
    assert_error(coordinator.api.post("pipeline-groups/none/inject", {"event_type": "A"}), 404, "group_not_found")
    assert_error(coordinator.api.post("pipeline-groups/none/inject-batch", {"events": []}), 404, "group_not_found")


def test_injection_waits_a_limited_time_for_the_pipeline_to_start(fresh_cluster, add_worker, port):
    coordinator = fresh_cluster.coordinators[0]
    worker = add_worker(coordinator, "w-1", address=port().url)
    worker.auto = False
    worker_group = coordinator.api.post("pipeline-groups?wait=0", spec("grp")).json
    assert_error(coordinator.api.post("pipeline-groups/grp/inject", {"event_type": "A"}), 502, "routing_failed")
    responses = []
    caller = threading.Thread(
        target=lambda: responses.append(coordinator.api.post("pipeline-groups/grp/inject", {"event_type": "A"}))
    )
    caller.start()
    worker.report(worker_group["placements"][0]["pipeline_id"], 1, "running")
    caller.join()
    assert responses[0].status == 200


def test_worker_error_returns_502(fresh_cluster, add_worker, port):
    coordinator = fresh_cluster.coordinators[0]
    add_worker(coordinator, "w-1", address=port(status=400).url)
    coordinator.api.post("pipeline-groups", spec("grp"))
    assert_error(coordinator.api.post("pipeline-groups/grp/inject", {"event_type": "A"}), 502, "routing_failed")
    assert_error(
        coordinator.api.post("pipeline-groups/grp/inject-batch", {"events": [{"event_type": "A"}]}),
        502,
        "routing_failed",
    )


def test_response_from_an_unexpected_server_is_not_relayed(fresh_cluster, add_worker, port):
    coordinator = fresh_cluster.coordinators[0]
    other = port(worker_id="w-2", response={"accepted": True, "output_events": [], "inside": "of the company"})
    add_worker(coordinator, "w-1", address=other.url)
    coordinator.api.post("pipeline-groups", spec("grp"))
    for path, body in (("inject", {"event_type": "A"}), ("inject-batch", {"events": [{"event_type": "A"}]})):
        response = coordinator.api.post(f"pipeline-groups/grp/{path}", body)
        assert_error(response, 502, "routing_failed")
        assert "company" not in response.body.decode()
    assert len(other.requests) == 2
    assert coordinator.api.get("pipelines/grp/px").json["operators"] is None
    assert_error(coordinator.api.post("pipelines/grp/px/checkpoint", {}), 502, "routing_failed")


def test_worker_key_cannot_smuggle_a_request(fresh_cluster, add_worker, port):
    coordinator = fresh_cluster.coordinators[0]
    other = port(worker_id="w-2")
    add_worker(
        coordinator,
        "w-1",
        address=other.url,
        key="k\r\n\r\n" + '{"event_type":"A","fields":{}}' + "POST /admin HTTP/1.1\r\ncontent-length: 2\r\n\r\n{}",
    )
    coordinator.api.post("pipeline-groups", spec("grp"))
    response = coordinator.api.post("pipeline-groups/grp/inject", {"event_type": "A"})
    assert_error(response, 502, "routing_failed")
    assert other.requests == []
    assert "line break" in response.body.decode()


def test_batches_as_list_and_as_text(fresh_cluster, add_worker, port):
    coordinator = fresh_cluster.coordinators[0]
    target = port()
    add_worker(coordinator, "w-1", address=target.url)
    body = {
        "name": "grp",
        "pipelines": [{"name": "px", "source": SOURCE}, {"name": "py", "source": SOURCE}],
        "routes": [{"from_pipeline": "_external", "to_pipeline": "py", "event_types": ["B"]}],
    }
    coordinator.api.post("pipeline-groups", body)
    response = coordinator.api.post(
        "pipeline-groups/grp/inject-batch", {"events": [{"event_type": "A", "fields": {"x": 1}}, {"event_type": "B"}]}
    ).json
    assert (response["events_sent"], response["events_failed"], response["errors"]) == (2, 0, []) and response[
        "processing_time_us"
    ] > 0
    assert sorted(response["output_events"], key=lambda e: e["event_type"]) == [
        {"event_type": "A", "x": 1},
        {"event_type": "B"},
    ]
    assert len(target.requests) == 2
    text = "A { x: 1 }\n# comment\n\nBATCH 100\n@5s A { x: 2 }\n"
    response = coordinator.api.post("pipeline-groups/grp/inject-batch", {"events_text": text}).json
    assert response["events_sent"] == 2 and response["output_events"] == [
        {"event_type": "A", "x": 1},
        {"event_type": "A", "x": 2},
    ]
    assert coordinator.api.post("pipeline-groups/grp/inject-batch", {"events": []}).json["events_sent"] == 0
    many = {"events": [{"event_type": "A", "fields": {"x": n}} for n in range(40000)]}
    assert coordinator.api.post("pipeline-groups/grp/inject-batch", many).json["events_sent"] == 40000


@pytest.mark.parametrize(
    "body, status, code",
    [
        ({}, 400, "invalid_request"),
        ({"events": 7}, 400, "invalid_request"),
        ({"events": [], "events_text": ""}, 400, "invalid_request"),
        ({"events": {}, "events_text": ""}, 400, "invalid_request"),
        ({"events": [], "events_text": 7}, 400, "invalid_request"),
        ({"events": [7]}, 422, "invalid_events"),
        ({"events": [{"fields": {}}]}, 422, "invalid_events"),
        ({"events": [{"event_type": "A", "fields": 7}]}, 422, "invalid_events"),
        ({"events": [{"event_type": "A", "data": {}}]}, 422, "invalid_events"),
        ({"events_text": "A { x: "}, 422, "invalid_events"),
        ({"events_text": '{"x":1}'}, 422, "invalid_events"),
    ],
)
def test_bad_batches(fresh_cluster, add_worker, body, status, code):
    add_worker(fresh_cluster.coordinators[0], "w-1")
    fresh_cluster.coordinators[0].api.post("pipeline-groups", spec("grp"))
    assert_error(fresh_cluster.coordinators[0].api.post("pipeline-groups/grp/inject-batch", body), status, code)
