"""Tests that read-only clients cannot stall a coordinator with expensive programs or request floods."""
import http.client
import re
import socket

import pytest

from conftest import assert_error, spec, without_sanitizers
from tests.harness.http import Api
from tests.harness.process import wait_until

WIDE = 'for i in 0..256:\n    stream S{i} = B.from(mq, topic: "in/{i}")'


def group(count, source):
    return {"name": "g", "pipelines": [{"name": f"p{n}", "source": source} for n in range(count)]}


def served_before_operator(coordinator, sockets, last_bytes):
    """Queue a request on each socket, followed by an operator request. Return how many requests the coordinator served
    before the operator's, according to its own metrics."""
    operator = http.client.HTTPConnection("127.0.0.1", coordinator.port, timeout=60)

    def send_request():
        operator.request("GET", "/api/v1/cluster/prometheus", headers={"x-api-key": "k-op"})

    def served():
        return sum(
            map(int, re.findall(rb"^perun_http_requests_total\{.*\} (\d+)$", operator.getresponse().read(), re.M))
        )

    send_request()  # This round trip ensures that all connections have been accepted.
    before = served() + 1
    coordinator.process.freeze()
    for one in sockets:
        one.sendall(last_bytes)
    send_request()
    coordinator.process.thaw()
    count = served() - before
    for one in (operator, *sockets):
        one.close()
    assert count >= 0
    return count


def post_with_retry(viewer, path, body):
    """POST as a viewer, retrying on 503. A viewer is throttled in proportion to the run time of the previous forked
    child, and is rejected if the delay is too long."""
    return wait_until(
        lambda: (response := viewer.post(path, body)).status != 503 and response,
        60,
        "the viewer's request to be accepted",
    )


@without_sanitizers
def test_viewer_programs_are_compiled_outside_the_event_loop(keyed_cluster):
    operator, viewer = (Api(keyed_cluster.coordinators[0].url, key) for key in ("k-op", "k-view"))
    keyed_cluster.add_mqtt_connector(url="mqtt://127.0.0.1:9")
    for path, body in (
        ("validate", {"source": "stream ("}),
        ("validate", {}),
        ("explain", spec("g")),
        ("explain", spec("g", source="stream (")),
    ):
        reported = [
            (a.status, {**a.json, "request_id": None, "compares_passwords": None})
            for a in (operator.post(path, body), post_with_retry(viewer, path, body))
        ]
        assert reported[0] == reported[1]
    stopped = assert_error(
        post_with_retry(viewer, "explain", group(500, WIDE + '.to(mq, topic: "out")' * 60 + "\n")), 422, "invalid_spec"
    )
    assert "Compiling was stopped" in stopped["error"]
    assert post_with_retry(viewer, "validate", {"source": "stream A = B"}).json["valid"]


@without_sanitizers
def test_cycle_detection_is_bounded(fresh_cluster):
    """Comparing each of 10,240 sinks with as many sources would exceed the compile limits."""
    api = fresh_cluster.coordinators[0].api
    fresh_cluster.add_mqtt_connector(url="mqtt://127.0.0.1:9")
    wanted = group(40, WIDE + '.to(mq, topic: "out")\n')
    wanted["pipelines"][:0] = [
        {"name": a, "source": f'stream S = B.from(mq, topic: "{a}").to(mq, topic: "{b}")'} for a, b in ("ab", "ba")
    ]
    assert [
        d["pipeline"] for d in api.post("explain", wanted, timeout=60).json["diagnostics"] if d["code"] == "W040"
    ] == ["a", "b"]


def test_cycle_detection_uses_the_current_connector_addresses(fresh_cluster):
    api = fresh_cluster.coordinators[0].api
    fresh_cluster.add_mqtt_connector(url="mqtt://127.0.0.1:9")
    fresh_cluster.add_mqtt_connector("out", url="mqtt://127.0.0.1:8")
    assert (
        api.put(
            "pipeline-groups/there?wait=0",
            group(1, 'stream S = B.from(mq, topic: "b").to(out, topic: "a")') | {"name": "there"},
        ).status
        == 201
    )

    def cycles():
        response = api.post("explain", group(1, 'stream S = B.from(mq, topic: "a").to(mq, topic: "b")'))
        return [
            d["message"].split(" through pipeline ")[1].split("/")[0]
            for d in response.json["diagnostics"]
            if d["code"] == "W040"
        ]

    assert cycles() == []
    assert api.put(
        "connectors/out?wait=0", {"name": "out", "connector_type": "mqtt", "params": {"url": "mqtt://127.0.0.1:9"}}
    ).status in (200, 202)
    assert cycles() == cycles() == ["there"]


# Each flood has its own coordinator, because the queued requests of one flood would count towards the next.
@pytest.mark.parametrize("path, key", [("pipeline-groups", "k-view"), ("prometheus", "")])
def test_read_flood_does_not_starve_other_clients(keyed_cluster, path, key):
    """If one loop iteration served the whole flood, it would delay other requests and heartbeats."""
    coordinator = keyed_cluster.coordinators[0]
    assert coordinator.api.put("pipeline-groups/g?wait=0", group(1000, "stream A = B")).status == 201
    sockets = [socket.create_connection(("127.0.0.1", coordinator.port), 60) for _ in range(200)]
    request = f"GET /api/v1/cluster/{path} HTTP/1.1\r\nhost: c\r\naccept-encoding: gzip\r\nx-api-key: {key}\r\n\r\n"
    assert served_before_operator(coordinator, sockets, request.encode()) < len(sockets)
    assert Api(coordinator.url, "k-view").get("summary").status == 200


def test_flood_of_large_bodies_does_not_starve_other_clients(keyed_cluster):
    """Parsing a body counts against the time budget for read-only clients."""
    coordinator, body = keyed_cluster.coordinators[0], b'{"source":"x","a":[' + b"1," * 200_000 + b"}"
    sockets = [socket.create_connection(("127.0.0.1", coordinator.port), 60) for _ in range(200)]
    for one in sockets:
        one.sendall(
            f"POST /api/v1/cluster/trial HTTP/1.1\r\nhost: c\r\nx-api-key: k-view\r\ncontent-type: application/json\r\n"
            f"content-length: {len(body) + 1}\r\n\r\n".encode() + body
        )
    for _ in range(20):  # Give the coordinator enough loop iterations to receive the bodies.
        assert coordinator.api.get("/livez").status == 200
    assert served_before_operator(coordinator, sockets, b"}") < len(sockets)
