"""Tests the audit log of coordinators and workers. A node logs its last counts when it stops."""
import collections
import contextlib
import http.client
import json
import re
import socket
import ssl

from tests.harness.alarms import low_level, set_levels, wait_total
from tests.harness.browser import Page
from tests.harness.certificates import client_context, create_ca
from tests.harness.cluster import Cluster, Worker
from tests.harness.e2e import post_once
from tests.harness.process import ROOT, free_port, wait_until

API = "/api/v1/cluster/"
ROUNDS = 100
KEYS = {"ann@example.com": "admin", "olga": "operator", "wall": "viewer", "press": "worker"}
ADMIN, OPERATOR, VIEWER, WORKER = (f"s3cret-{role}-0123456789abcdef" for role in KEYS.values())
# The routes that are not audited although they need an operator key or are not a GET. They store nothing for a user,
# and return no payloads.
EXEMPT = {
    "coordinator": "worker_heartbeat explain validate internal_facts internal_gossip internal_telemetry "
    "internal_members_list internal_member_get",
    "worker": "check",
}


def keyed_cluster(folder, *flags, **options):
    keys = [
        {"name": name, "role": role, "key": key, **({"workers": "w*"} if role == "worker" else {})}
        for (name, role), key in zip(KEYS.items(), (ADMIN, OPERATOR, VIEWER, WORKER))
    ]
    (folder / "keys").write_text(json.dumps({"keys": keys}))
    return Cluster(
        key=ADMIN,
        coordinator_flags=["--api-keys", folder / "keys", *flags],
        worker_flags=["--api-key", WORKER, *flags],
        **options,
    )


def send(node, key, method, path, body=None, source="127.0.0.1", headers=None):
    """Returns the status without reading the response, which can be a stream."""
    connection = http.client.HTTPConnection("127.0.0.1", node.port, timeout=30, source_address=(source, 0))
    with contextlib.closing(connection):
        text = None if body is None else json.dumps(body)
        connection.request(method, path if path[0] == "/" else API + path, text, {"x-api-key": key, **(headers or {})})
        return connection.getresponse().status


def records(*nodes, **wanted):
    found = []
    for line in [line for node in nodes for line in node.process.lines]:
        if line.startswith("{") and json.loads(line)["event"] == "audit":
            pairs = json.loads(line, object_pairs_hook=list)
        elif line.split(" ")[3:4] == ["audit"]:
            pairs = re.findall(r' (\w+)=("(?:[^"\\]|\\.)*"|\S+)', line)
        else:
            continue
        assert len(pairs) == len(dict(pairs)), line
        found.append(dict(pairs))
    return [record for record in found if wanted.items() <= record.items()]


def total(*nodes, **wanted):
    return sum(int(record.get("count", 1)) for record in records(*nodes, **wanted))


def stop(*nodes):
    for node in nodes:
        node.process.terminate()
        node.process.stop()


def start_intruder(cluster):
    """Starts a worker whose id does not match its key."""
    cluster.workers.append(Worker(cluster, "b1", cluster.coordinators[0], ["--api-key", WORKER]).start())
    wanted = {"action": "worker_identify", "object": "b1", "actor": "press", "result": "forbidden"}
    wait_until(lambda: records(*cluster.coordinators, **wanted))


def routes(daemon):
    for row in re.findall(r"^X\((.*?)\)$", (ROOT / daemon / "api/routes.def").read_text(), re.M | re.S):
        cells = [cell.strip() for cell in row.split(",")]
        if daemon == "worker":
            cells.insert(4, cells.pop(0).removeprefix("worker_api_"))
        path = re.sub(r"\{\w+\}", "7", cells[1].replace('CLUSTER "/', API).strip('"'))
        yield cells[0], path, cells[2], cells[3], cells[4], cells[-1]


def test_each_route_is_logged_as_its_table_states(tmp_path):
    with keyed_cluster(tmp_path, "--log-format", "json", "--log-level", "warn", coordinators=1, workers=1) as cluster:
        for node, key in (cluster.workers[0], WORKER), (cluster.coordinators[0], ADMIN):
            expected, exempt, refusals = {}, [], 0
            for method, path, role, flags, name, audit in routes(node.role):
                if audit == "NONE" and (method != "GET" or role in ("OPERATOR", "ADMIN")):
                    exempt.append(name)
                assert "ROUTE_WRITE" not in flags or audit.endswith("WRITE"), name
                # Only a client's first failures have their own line, and the rest are counted.
                body = None if method in ("GET", "DELETE") else {"events": "live"}
                status = send(node, key, method, path, body, "127.0.0.2", {"x-request-id": name})
                if status in (401, 403):
                    refusals += 1
                elif audit != "NONE":
                    expected[name] = audit.removeprefix("FREQUENT_").lower()
            stop(node)
            assert sorted(exempt) == sorted(EXEMPT[node.role].split())
            counts = {category: total(node, address="127.0.0.2", category=category) for category in ("read", "write")}
            assert counts == collections.Counter(expected.values())
            assert total(node, address="127.0.0.2", category="refusal") == refusals
            for record in records(node, address="127.0.0.2"):
                if record["category"] != "refusal" and "count" not in record:
                    assert expected[record["request_id"]] == record["category"]
                    assert record["action"] == record["request_id"]


def test_each_request_is_logged_once_with_its_real_client(tmp_path):
    with keyed_cluster(tmp_path, coordinators=3, workers=1) as cluster:
        follower, leader, nodes = cluster.followers()[0], cluster.wait_leader(), cluster.coordinators
        cluster.add_mqtt_connector()
        cluster.deploy("water", {"tanks": low_level()})
        forged = {"x-perun-client": "10.9.9.9", "x-perun-forwarded": "2", "x-forwarded-for": "10.9.9.9"}
        connector = {"name": "db", "connector_type": "http", "params": {"url": "http://127.0.0.1:1/s3cret"}}
        event = {"event_type": "Tank", "fields": {"level": "s3cret"}}
        hostile = "x%20result=ok%0A%22WebSocket%20disconnected%09"
        requests = [
            (follower, OPERATOR, "POST", "connectors", connector, "write connector_create db olga ok"),
            (leader, OPERATOR, "PUT", "connectors/db?dry_run=true", connector, None),
            (leader, ADMIN, "DELETE", "connectors/db", None, "write connector_delete db ann@example.com ok"),
            (leader, OPERATOR, "PUT", "connectors/db", " " * (1 << 20), "write connector_put db olga body_too_large"),
            (follower, VIEWER, "POST", "validate", {"source": "s3cret"}, None),
            (follower, VIEWER, "POST", "trial", {"source": "s3cret", "events": []}, None),
            (follower, ADMIN, "GET", "backup", None, "read backup - ann@example.com ok"),
            (follower, OPERATOR, "GET", "pipelines/water/tanks/tail", None, "read pipeline_tail water/tanks olga ok"),
            (
                follower,
                OPERATOR,
                "GET",
                "pipelines/water/tanks/state?key=s3cret",
                None,
                "read pipeline_state water/tanks olga ok",
            ),
            (follower, OPERATOR, "POST", "pipeline-groups/water/inject", event, "write group_inject water olga ok"),
            (
                follower,
                OPERATOR,
                "POST",
                "pipeline-groups/water/pause?pipeline=tanks",
                None,
                "write group_pause water/tanks olga ok",
            ),
            (follower, VIEWER, "DELETE", "workers/w1", None, "refusal worker_delete w1 wall forbidden"),
            (
                follower,
                "s3cret-guess",
                "GET",
                f"workers/{hostile}",
                None,
                f"refusal worker_get {hostile.replace('=', '%3D')} anonymous invalid_api_key",
            ),
        ]
        for number, (node, key, method, path, body, _) in enumerate(requests):
            send(node, key, method, path, body, f"127.0.1.{number + 1}", forged)

        # The client leaves while the write waits for a quorum.
        for node in cluster.followers():
            node.process.freeze()
        with socket.create_connection(("127.0.0.1", leader.port), source_address=("127.0.0.3", 0)) as client:
            client.sendall(
                f"DELETE {API}pipeline-groups/water HTTP/1.1\r\nhost: c\r\nx-api-key: {ADMIN}\r\n\r\n".encode()
            )
            assert leader.api.get("/health").status == 200
        for node in nodes:
            if node is not leader:
                node.process.thaw()
        wait_until(lambda: records(*nodes, address="127.0.0.3", action="group_delete", object="water"))

        start_intruder(cluster)
        stop(cluster.workers[0], *nodes)
        for number, (*_, path, _, line) in enumerate(requests):
            found = records(*nodes, address=f"127.0.1.{number + 1}")
            fields = "category", "action", "object", "actor", "result"
            assert [" ".join(record[field] for field in fields) for record in found] == [line] * bool(line), path
        assert records(*cluster.workers, action="pipeline_event", actor="coordinator", result="ok")
        assert not [
            line for node in cluster.nodes() for line in node.process.lines if re.search("s3cret|10.9.9.9", line)
        ]


def test_refused_certificates_peers_origins_and_rates_are_logged(tmp_path):
    create_ca(tmp_path)
    with Cluster(coordinators=1, workers=0, broker=False, certificates=tmp_path) as cluster:
        node = cluster.coordinators[0]
        socket.create_connection(("127.0.0.1", node.port), source_address=("127.0.0.4", 0)).close()  # A TCP probe.
        with contextlib.suppress(ssl.SSLError, ConnectionError):
            http.client.HTTPSConnection(
                "127.0.0.1", node.port, context=client_context(tmp_path), source_address=("127.0.0.5", 0)
            ).connect()
        wait_until(lambda: records(node, category="refusal", action="tls_handshake", address="127.0.0.5"))
        assert records(node, address="127.0.0.4") == []
    with Cluster(coordinators=2, workers=0, broker=False, coordinator_flags=["--rate-limit", "1"]) as cluster:
        node = cluster.coordinators[0]
        with socket.create_connection(("127.0.0.1", node.raft_port), source_address=("127.0.0.6", 0)) as peer:
            peer.sendall(b"GET / HTTP/1.1\r\n\r\n")
            wait_until(lambda: records(node, category="refusal", action="raft_handshake", address="127.0.0.6"))
        assert send(node, "", "POST", "rebalance", {}, "127.0.0.7", {"origin": "http://evil.example"}) == 403
        wait_until(lambda: records(node, action="rebalance", address="127.0.0.7", result="forbidden"))
        wait_until(lambda: send(node, "", "POST", "validate", {}, "127.0.0.8") == 429)
        wait_until(lambda: records(node, action="validate", address="127.0.0.8", result="rate_limited"))


def test_floods_are_counted_exactly_and_leave_a_disconnect_among_the_last_100_lines(tmp_path):
    with keyed_cluster(tmp_path, coordinators=1, workers=2) as cluster, Page(tmp_path) as page:
        node = cluster.coordinators[0]
        cluster.workers[0].kill()
        node.process.wait_line("marked unhealthy")
        cluster.add_mqtt_connector()
        cluster.deploy("water", {"tanks": low_level()})
        start_intruder(cluster)
        page("Page.addScriptToEvaluateOnNewDocument", source=f"sessionStorage['perun key'] = '{OPERATOR}'")
        page.open(f"{node.url}/ui/")
        wait_until(lambda: records(node, action="alarms_list", actor="olga"), 60, "the dashboard to poll")
        event = {"event_type": "Tank", "fields": {"level": 50}}
        for n in range(ROUNDS):
            for k in range(5):
                assert send(node, f"guess{n}", "DELETE", f"workers/x{n}-{k}", None, f"127.1.{k}.{n + 1}") == 401
            assert send(node, VIEWER, "DELETE", f"connectors/x{n}", None, f"127.2.0.{n + 1}") == 403
            assert post_once(cluster, "pipeline-groups/water/inject", event).status == 200
            assert [node.api.get(path).status for path in ("/health", "workers", "topology")] == [200] * 3
            if n == ROUNDS // 2:
                assert send(node, OPERATOR, "GET", "backup") == 403
                assert send(node, OPERATOR, "POST", "rebalance", {}) == 200
        wait_until(lambda: records(node, actor="olga", action="backup") and records(node, action="rebalance"))
        page.open("about:blank")
        stop(node)
        assert total(node, actor="anonymous", status="401") == 5 * ROUNDS
        assert total(node, actor="wall") == total(node, action="group_inject") == ROUNDS
        lines = node.process.lines
        after = len(lines) - next(i for i, line in enumerate(lines) if "WebSocket disconnected" in line)
        assert after <= 70  # The floods gain 10 more lines in a whole minute, and a failover needs some too.


def test_writes_without_an_effect_are_summarized_and_changes_are_not(tmp_path):
    with keyed_cluster(tmp_path, coordinators=1, workers=1) as cluster:
        node, worker = cluster.coordinators[0], cluster.workers[0]
        connector = {"name": "db", "connector_type": "http", "params": {"url": "http://127.0.0.1:1"}}
        assert send(node, ADMIN, "POST", "connectors", connector) == 201
        for n in range(ROUNDS):
            headers = {"x-request-id": f"r{n}", "idempotency-key": f"k{n}"}
            assert send(node, OPERATOR, "DELETE", f"pipelines/g{n}/p", None, f"127.3.0.{n + 1}", headers) == 404
            assert send(node, OPERATOR, "POST", "connectors", {"name": f"c{n}"}, headers=headers) == 400
            assert send(node, OPERATOR, "PUT", "connectors/db", connector) == 200
            assert send(worker, WORKER, "POST", f"/api/v1/pipelines/p{n}/restore", {}) >= 400
        for n in range(20):
            assert send(node, OPERATOR, "PUT", "connectors/db", {**connector, "description": str(n)}) == 200
        stop(worker, node)
        for status, count, lines in ("404", ROUNDS, 9), ("400", ROUNDS, 9), ("200", ROUNDS + 20, 22):
            wanted = {"actor": "olga", "status": status, "category": "write"}
            assert total(node, **wanted) == count
            assert lines <= len(records(node, **wanted)) <= lines + 9  # A period may end during the test.
        assert total(worker, action="pipeline_restore") == ROUNDS > 2 * len(records(worker, action="pipeline_restore"))


def test_the_addresses_of_tests_and_refused_edits_are_logged_without_secrets(tmp_path):
    with keyed_cluster(tmp_path, "--log-format", "json", coordinators=1, workers=1) as cluster:
        node, port, expected = cluster.coordinators[0], free_port(), []
        address = f"127.0.0.1:{port}"

        def inline(url):
            source = f'connector m = mqtt(url: "{url}")\nstream S = E.from(m, topic: "in").to(mq, topic: "out")\n'
            return {"source": source}

        cluster.add_mqtt_connector()
        cluster.deploy("g", {"p": inline(f"mqtt://127.0.0.1:{cluster.broker.port}")["source"]})
        hosts = [f"127.0.{n}.1:{port}" for n in range(100)]
        for kind, params, destinations in [
            ("http", {"url": f"http://{address}/s3cret?t=s3cret"}, [f"http://{address}"]),
            (
                "http",
                {"url": f"https://{address}?s3cret", "proxy": "http://[::1]:1"},
                [f"https://{address}", "http://[::1]:1"],
            ),
            ("mqtt", {"url": f"ws://s3cret:s3@cret,@{address}/x?s3cret"}, [f"ws://{address}"]),
            ("mqtt", {"host": 'a b="\n', "port": "1", "password": "s3cret", "username": "u"}, ["a%20b%3D%22:1"]),
            ("postgres", {"host": "127.0.0.1, ::1", "port": str(port)}, [address, f"[::1]:{port}"]),
            ("nats", {"servers": f"nats://{address}", "token": "s3cret"}, [f"nats://{address}"]),
            ("kafka", {"brokers": ",".join(hosts), "timeout_ms": "1000"}, hosts),
        ]:
            body = {"name": "t", "connector_type": kind, "params": params}
            expected.append(("POST", "connectors/test", body, 200, destinations))
        params = {"host": "127.0.0.1", "port": str(port), "username": "s3cret", "password": "s3cret"}
        edit = {"name": "mq", "connector_type": "mqtt", "params": params}
        expected += [("PUT", "connectors/mq", edit, 422, [address])] * 12
        expected.append(("PUT", "pipelines/g/p", inline(f"mqtt://u:s3cret@{address}"), 422, [f"mqtt://{address}"]))
        # An address is also new if its connector was stored or declared earlier, but not used.
        expected.append(("POST", "connectors", {**edit, "name": "idle"}, 201, [address]))
        expected.append(("PUT", "connectors/idle", {**edit, "name": "idle", "description": "d"}, 200, [address]))
        stream = 'stream S = E.from(mq, topic: "in").to({}, topic: "out")\n'
        declared = f'connector m = mqtt(url: "mqtt://{address}")\n{stream}'
        cluster.deploy("h", {"p": declared.format("mq")})
        expected += [("PUT", "pipelines/h/p", {"source": stream.format("idle")}, 422, [address])] * 2
        expected += [("PUT", "pipelines/h/p", {"source": declared.format("m")}, 422, [f"mqtt://{address}"])] * 2
        for n, (method, path, body, status, _) in enumerate(expected):
            assert send(node, OPERATOR, method, path, body, headers={"x-request-id": f"r{n}"}) == status, body
        stop(node)
        for n, (*_, destinations) in enumerate(expected):
            assert ",".join(r["destination"] for r in records(node, request_id=f"r{n}")) == ",".join(destinations)
        assert "cret" not in json.dumps(records(node))


def test_an_operator_key_has_an_allowance_of_lines(tmp_path):
    with keyed_cluster(tmp_path, coordinators=1, workers=1) as cluster:
        node = cluster.coordinators[0]
        # Each address fills a third of a line. The invalid certificate ends the test before a connection.
        hosts = ",".join(f"{n}{'%' * 70}" for n in range(50))
        params = {"host": hosts, "ca_file": "/nonexistent"}
        body = {"name": "t", "connector_type": "postgres", "params": params}
        statuses = (send(node, OPERATOR, "POST", "connectors/test", body) for _ in range(2000))
        assert next(status for status in statuses if status != 200) == 429
        assert send(node, ADMIN, "POST", "connectors/test", body) == 200
        stop(node)
        assert sum(r["destination"].count(",") + 1 for r in records(node, actor="olga", result="ok")) >= 5000


def test_the_removal_of_an_alarm_is_logged_with_its_rule_and_key(tmp_path):
    keys = {"hall/1": "hall/1", 7: "7", 'x result=ok\n"\x1b': "x%20result%3Dok%0A%22%1B"}
    with keyed_cluster(tmp_path, coordinators=1, workers=1) as cluster:
        node = cluster.coordinators[0]
        cluster.add_mqtt_connector()
        cluster.deploy("water", {"tanks": low_level()})
        set_levels(cluster, keys, 1)
        alarms = wait_total(cluster, len(keys))["alarms"]
        for alarm in alarms:
            assert send(node, OPERATOR, "DELETE", f"alarms/{alarm['id']}") == 200
        stop(node)
        found = [(r["object"], r["rule"], r["alarm"], r["key"]) for r in records(node, action="alarm_delete")]
        assert found == [(alarm["id"], "water/tanks", "Low", keys[alarm["key"]]) for alarm in alarms]
