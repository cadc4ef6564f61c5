"""Tests event injection, in which a coordinator forwards events to a worker over HTTP."""
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from conftest import SOURCE, assert_error, spec
from tests.api.scripted_worker import EventPort
from tests.harness.cluster import Cluster
from tests.harness.process import wait_until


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
        api_key="k\r\n\r\n" + '{"event_type":"A","fields":{}}' + "POST /admin HTTP/1.1\r\ncontent-length: 2\r\n\r\n{}",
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


# ---- Retries, with real workers ----

TOTALS = "stream S = Sale.partition_by(shop).aggregate(shop, total: sum(amount))"
SHOPS = range(8)


def sale(shop, amount):
    return {"event_type": "Sale", "fields": {"shop": shop, "amount": amount}}


class Sales:
    """The group `g`, whose pipelines add up the sales of each shop."""

    def __init__(self, cluster):
        self.cluster, self.api = cluster, cluster.api()

    def put(self, source=TOTALS, names=("p",), routes=(), **settings):
        pipelines = [{"name": name, "source": source, **settings} for name in names]
        body = {"name": "g", "pipelines": pipelines, "routes": list(routes)}
        self.api.put("pipeline-groups/g?wait=9&allow_duplicates=true", body).require_success()
        self.wait_in_sync()

    def placements(self):
        return self.api.get("pipeline-groups/g").json["placements"]

    def wait_in_sync(self):
        def is_in_sync(placement):
            return placement["status"] == "Running" and (placement["standby"] or {}).get("in_sync")

        wait_until(lambda: all(map(is_in_sync, self.placements())), 60, "in-sync standbys")

    def post(self, body, key=None, **headers):
        path = "pipeline-groups/g/" + ("inject-batch" if "events" in body else "inject")
        return self.api.post(path, body, headers={**({"idempotency-key": key} if key else {}), **headers})

    def retry(self, body, key):
        """Repeats the request until it has reached all its instances."""

        def attempt():
            response = self.post(body, key)
            return response if response.status < 500 and not response.json.get("events_failed") else None

        return wait_until(attempt, 60, "a final response")

    def totals(self):
        outputs = self.post({"events": [sale(shop, 0) for shop in SHOPS]}).json["output_events"]
        return [output["total"] for output in sorted(outputs, key=lambda output: output["shop"])]


@pytest.fixture
def sales(tmp_path):
    keys = tmp_path / "keys.json"
    keys.write_text(
        '{"keys":[{"key":"k-admin","role":"admin","name":"root"},'
        '{"key":"k-other","role":"operator","name":"other"}]}'
    )
    cluster = Cluster(coordinators=1, workers=2, broker=False, key="k-admin", coordinator_flags=["--api-keys", keys])
    for worker in cluster.workers:
        worker.flags += ["--state-dir", tmp_path / worker.id]
    with cluster:
        yield Sales(cluster)


def outputs_of(response):
    assert response.status == 200, response
    return sorted(map(str, response.json.get("worker_response", response.json)["output_events"]))


def test_retries_count_once_through_every_change(sales):
    workers = sales.cluster.workers

    def take_over():
        primary = sales.cluster.worker(sales.placements()[0]["worker_id"])
        primary.kill()
        wait_until(lambda: sales.placements()[0]["worker_id"] not in (primary.id, None), 30, "the takeover")
        primary.start()

    def move():
        target = next(w.id for w in workers if w.id != sales.placements()[0]["worker_id"])
        assert sales.api.post("pipelines/g/p/migrate", {"target_worker_id": target}).status == 202
        wait_until(lambda: sales.placements()[0]["worker_id"] == target, 30, "the move")

    def restart():
        for worker in workers:
            worker.kill()
        for worker in workers:
            worker.start()

    changes = [
        lambda: sales.put(partition_key="shop"),
        take_over,
        move,
        lambda: sales.put(TOTALS + ".where(total >= 0)", partition_key="shop"),
        lambda: sales.put(partition_key="shop", replicas=2),
        lambda: sales.put(partition_key="shop", replicas=3),
        restart,
        lambda: sales.put(partition_key="shop"),
    ]
    requests = {}
    for done, change in enumerate(changes, 1):
        change()
        for key, (body, outputs) in requests.items():
            response = sales.retry(body, key)
            assert outputs_of(response) == outputs and response.headers["idempotency-replayed"] == "true"
        sales.wait_in_sync()
        bodies = {f"one-{done}-{shop}": sale(shop, 1) for shop in SHOPS}
        for key, body in {**bodies, f"all-{done}": {"events": [sale(shop, 100) for shop in SHOPS]}}.items():
            response = sales.retry(body, key)
            assert "idempotency-replayed" not in response.headers
            requests[key] = body, outputs_of(response)
        for shop in SHOPS[1:]:
            assert_error(sales.post(sale(shop, 1), f"one-{done}-0"), 409, "idempotency_mismatch")
        other_batch = {"events": [sale(shop, 1) for shop in SHOPS]}
        assert_error(sales.post(other_batch, f"one-{done}-0"), 409, "idempotency_mismatch")
        assert sales.totals() == [101 * done] * len(SHOPS)


def test_retry_finds_its_pipeline_and_replica_and_keys_belong_to_their_caller(sales):
    """Events without a partition key are distributed round robin."""
    count = "stream S = Sale.partition_by(till).aggregate(n: count())"
    sales.put(count, names=("p", "q"), partition_key="till", replicas=2)
    batch = {"events": [sale(0, 1)] * 3}
    with ThreadPoolExecutor(6) as pool:
        responses = list(pool.map(lambda _: sales.post(batch, "batch"), range(6)))
    assert len({tuple(outputs_of(response)) for response in responses}) == 1
    first = sales.post(sale(0, 1), "one")
    assert sales.post(sale(0, 1), "one").json == first.json
    assert "idempotency-replayed" not in sales.post(sale(0, 2), "one", **{"x-api-key": "k-other"}).headers
    assert_error(sales.post(sale(0, 1), "a b"), 400, "invalid_parameter")
    assert sum(output["n"] for output in sales.post({"events": [sale(0, 1)] * 2}).json["output_events"]) == 3 + 2 + 2

    routes = [{"from_pipeline": "_external", "to_pipeline": "q", "event_types": ["Sale"]}]
    sales.put(count, names=("p", "q"), routes=routes, partition_key="till", replicas=2)
    assert sales.post(sale(0, 1), "one").json == first.json
    assert outputs_of(sales.post(batch, "batch")) == outputs_of(responses[0])
    assert [output["n"] for output in sales.post({"events": [sale(0, 1)] * 2}).json["output_events"]] == [1, 1]


def test_retry_continues_a_batch_that_a_crash_interrupted(sales):
    fib = "fn fib(n): if n < 2 then n else fib(n - 1) + fib(n - 2)\n"
    sales.put(fib + TOTALS.replace("Sale", "Sale.where(fib(21 * amount) >= 0)"))
    placement, batch = sales.placements()[0], {"events": [sale(shop, 1) for shop in SHOPS] * 25}
    primary = sales.cluster.worker(placement["worker_id"])

    def events_in(worker):
        return worker.api.get(f"{placement['pipeline_id']}/metrics").json["events_processed"]

    with ThreadPoolExecutor(1) as pool:
        interrupted = pool.submit(sales.post, batch, "batch")
        wait_until(lambda: events_in(primary) >= 40, 30, "a part of the batch", every=0.01)
        primary.kill()
        assert_error(interrupted.result(), 502, "routing_failed")
    response = sales.retry(batch, "batch")
    assert response.json["events_sent"] == len(response.json["output_events"]) == 200
    assert 0 < events_in(sales.cluster.worker(placement["standby"]["worker_id"])) < 200
    assert sales.totals() == [25] * len(SHOPS)
