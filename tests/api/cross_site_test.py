"""CORS and the Origin and Host checks, on coordinators and workers."""
import subprocess

import pytest

from conftest import assert_error
from tests.harness.cluster import Cluster, binary

APP, FOREIGN = "https://app.example", "http://site.example"
ALLOWED = ["--allow-origin", APP, "--allow-host", "perun.example"]
HANDSHAKE = {
    "connection": "upgrade",
    "upgrade": "websocket",
    "sec-websocket-version": "13",
    "sec-websocket-key": "A" * 22 + "==",
}


@pytest.fixture(scope="module")
def keyless():
    with Cluster(
        coordinators=2,
        workers=1,
        broker=False,
        coordinator_flags=ALLOWED,
        worker_flags=[*ALLOWED, "--advertise-address", "http://w1.example:9000"],
    ) as cluster:
        yield cluster


@pytest.fixture(params=["coordinators", "workers"])
def server(request, keyless):
    return getattr(keyless, request.param)[0].api


def cors(response):
    return {name: value for name, value in response.headers.items() if name.startswith("access-control-")}


def test_foreign_origins_are_refused(server):
    for origin in (FOREIGN, "null", "", "\xff", "http://127.0.0.1:1", "http://app.example", APP + ".site.example"):
        for method, extra in (("GET", {}), ("POST", {}), ("OPTIONS", {}), ("GET", HANDSHAKE)):
            response = server.request(method, "/api/v1/cluster/ws", headers={"origin": origin, **extra})
            assert_error(response, 403, "forbidden")
            assert "--allow-origin" in response.json["error"] and cors(response) == {}


def test_foreign_hosts_are_refused(server):
    for host in ("site.example", "site.example.:80", "127.0.0.1.site.example", "x.perun.example", "1.2.3.de"):
        response = server.get("/health", headers={"host": host})
        assert_error(response, 403, "forbidden")
        assert "--allow-host" in response.json["error"]


def test_own_pages_are_served_under_local_and_configured_names(server):
    for host in ("10.1.2.3:81", "[::1]:81", "localhost:81", "coordinator-1:9100", "my_service", "Perun.Example"):
        response = server.get("/health", headers={"host": host, "origin": f"http://{host}"})
        assert (response.status, cors(response)) == (200, {}), host


def test_an_advertised_name_is_served(keyless):
    assert keyless.workers[0].api.get("/health", headers={"host": "w1.example:9000"}).status == 200


def test_a_configured_origin_gets_cors_headers(server):
    preflight = server.request("OPTIONS", "/health", headers={"origin": APP})
    assert preflight.status == 204 and "PUT" in cors(preflight)["access-control-allow-methods"]
    assert "x-api-key" in cors(preflight)["access-control-allow-headers"]
    too_large = server.request("POST", "/health", headers={"origin": APP, "content-length": "99999999"})
    for response in (preflight, too_large, server.get("/health", headers={"origin": APP})):
        assert cors(response)["access-control-allow-origin"] == APP
        assert "x-request-id" in cors(response)["access-control-expose-headers"]


def test_the_dashboard_of_one_coordinator_may_call_another(keyless):
    first, second = keyless.coordinators
    for origin in (first.url, f"http://localhost:{first.port}"):
        assert cors(second.api.get("workers", headers={"origin": origin}))["access-control-allow-origin"] == origin


@pytest.fixture(scope="module")
def keyed():
    allowed = ["--allow-origin", APP]
    with Cluster(
        coordinators=2, workers=1, broker=False, key="k", coordinator_flags=allowed, worker_flags=allowed
    ) as cluster:
        yield cluster


def test_with_keys_reads_are_served_for_any_host_and_origin_without_cors(keyed):
    for node in keyed.nodes():
        for method, status in (("GET", 200), ("OPTIONS", 204)):
            response = node.api.request(method, "/health", headers={"host": "perun.plant.svc", "origin": FOREIGN})
            assert (response.status, cors(response)) == (status, {})


def test_with_keys_other_sites_cannot_cause_effects(keyed):
    coordinator, worker = keyed.coordinators[0].api, keyed.workers[0].api
    form = {"content-type": "application/x-www-form-urlencoded"}
    for api, method, path, extra in (
        (coordinator, "POST", "rebalance", {}),
        (coordinator, "POST", "rebalance", form),
        (coordinator, "DELETE", "workers/w1", {}),
        (coordinator, "GET", "ws", HANDSHAKE),
        (coordinator, "GET", "backup", {}),
        (coordinator, "GET", "pipelines/g/p/trace", {}),
        (worker, "POST", "/api/v1/pipelines/p/events", form),
        (worker, "GET", "/api/v1/pipelines/p/export", {}),
    ):
        other_scheme = {"origin": "http://a.example", "sec-fetch-site": "cross-site"}
        for page in ({"origin": FOREIGN}, {"origin": "null"}, other_scheme):
            response = api.request(method, path, headers={"host": "a.example", **page, **extra})
            assert "--allow-origin" in assert_error(response, 403, "forbidden")["error"], (path, page)
        assert_error(api.request(method, path, headers={"sec-fetch-site": "same-site", **extra}), 403, "forbidden")
    assert coordinator.get("/ui/", headers={"sec-fetch-site": "cross-site"}).status == 200


def test_with_keys_own_and_configured_pages_can_write_through_any_coordinator(keyed):
    proxy = "https://perun.plant.example"
    for node, other in (keyed.coordinators, keyed.coordinators[::-1]):
        for page in (
            {"origin": proxy, "host": "perun.plant.example"},
            {"origin": proxy, "sec-fetch-site": "same-origin"},
            {"origin": other.url, "sec-fetch-site": "same-site"},
            {"origin": APP, "sec-fetch-site": "cross-site"},
        ):
            assert node.api.post("rebalance", headers=page).status == 200, page


@pytest.mark.parametrize("role", ["coordinator", "server"])
@pytest.mark.parametrize("flag, value", [("--allow-origin", "app.example"), ("--allow-host", "a.example:80")])
def test_a_value_that_can_never_match_is_a_usage_error(role, flag, value, tmp_path):
    done = subprocess.run([binary(), role, flag, value], capture_output=True, text=True, timeout=20, cwd=tmp_path)
    assert done.returncode == 2 and value in done.stdout + done.stderr
