"""Tests how pipelines handle broker outages, rejected outputs and invalid inputs."""
import base64
import json
import re
import socket
import threading
import time

import pytest

from tests.harness.broker import Bridge
from tests.harness.cluster import STABLE_LEADER, Cluster
from tests.harness.filters import INFLIGHT, exact_events, filter_program
from tests.harness.load import Sink, Source, compare, new_client
from tests.harness.process import wait_until

FAST_HEARTBEAT = ["--heartbeat-interval", "1"]


def worker_view(cluster):
    """Returns the status of pipeline p from the worker API."""
    return {p["name"]: p for p in cluster.workers[0].api.get("/api/v1/pipelines").json["pipelines"]}["p"]


def health(cluster):
    return cluster.api().get("metrics").json["pipelines"][0]["connector_health"][0]


def assert_all_delivered(cluster, count=200):
    result = exact_events(cluster, {"in/0": "out/0"}, count)
    assert (result["lost"], result["duplicates"], result["received"]) == ([], [], count // 2)


def test_pipeline_reports_a_broker_outage_and_recovers():
    with Cluster(coordinators=1, workers=1, coordinator_flags=FAST_HEARTBEAT) as cluster:
        cluster.broker.process.terminate()
        cluster.add_mqtt_connector()
        spec = {"name": "g", "pipelines": [{"name": "p", "source": filter_program("in/0", "out/0")}]}
        response = cluster.api().post("pipeline-groups?wait=0.2", spec)
        assert response.status == 201 and response.json["status"] == "deploying"
        refused = f"broker 127.0.0.1:{cluster.broker.port}: connection refused"
        assert (
            wait_until(lambda: worker_view(cluster)["error"], 5, "the worker to report the error") == refused
            and worker_view(cluster)["status"] == "starting"
        )
        failing_connectors = lambda: [
            h for p in cluster.api().get("metrics").json["pipelines"] for h in p["connector_health"] if h["last_error"]
        ]
        # The first heartbeat may have been sent before the first connection attempt.
        seen = wait_until(failing_connectors, 5, "the coordinator to report the error")[0]
        assert (seen["connector_name"], seen["connected"], seen["last_error"]) == ("mq", False, refused)
        assert "connected=false" in cluster.workers[0].process.wait_line("connector state changed")
        metrics = cluster.workers[0].api.get("/metrics").body.decode()
        assert 'perun_pipeline_up{group="g",pipeline="p"} 0' in metrics
        assert 'perun_pipeline_mqtt_connected{group="g",pipeline="p",connector="mq"} 0' in metrics
        cluster.broker.start()
        wait_until(
            lambda: cluster.api().get("pipeline-groups/g").json["status"] == "running", 10, "the pipeline to run"
        )
        assert worker_view(cluster)["error"] is None
        assert_all_delivered(cluster)
        cluster.broker.process.terminate()  # Repeat the outage while the pipeline is running.
        wait_until(
            lambda: worker_view(cluster)["error"] is not None and not health(cluster)["connected"],
            5,
            "the outage to be reported",
        )
        placement = cluster.api().get("pipeline-groups/g").json["placements"][0]
        assert (placement["worker_id"], placement["epoch"]) == ("w1", 1)  # The outage does not trigger a migration.
        cluster.broker.start()
        wait_until(
            lambda: health(cluster)["connected"] and worker_view(cluster)["status"] == "running",
            10,
            "the pipeline to reconnect",
        )
        assert_all_delivered(cluster)


def coordinator_view(coordinator):
    """Returns the status of group g, followed by two lists of (worker, status, error) for its pipelines. The first list
    comes from the group API and the second from the topology API."""
    group = coordinator.api.get("pipeline-groups/g").json
    seen = [
        [(p["worker_id"], p["status"], p["error"]) for p in placements]
        for placements in (group["placements"], coordinator.api.get("topology").json["groups"][0]["pipelines"])
    ]
    return [group["status"], *seen]


def expected(status, placement_status, error):
    rows = [(w, placement_status, error) for w in ("w1", "w2", "w1", "w2")]
    return [status, rows, rows]


def test_every_coordinator_reports_a_broker_outage_and_the_recovery():
    with Cluster(coordinators=3, workers=2, coordinator_flags=STABLE_LEADER) as cluster:
        cluster.add_mqtt_connector()
        spec = {
            "name": "g",
            "pipelines": [{"name": f"p{n}", "source": filter_program(f"in/{n}", f"out/{n}")} for n in range(4)],
        }
        assert cluster.api().post("pipeline-groups", spec).json["status"] == "running"
        running = expected("running", "Running", None)
        for coordinator in cluster.coordinators:
            wait_until(
                lambda c=coordinator: coordinator_view(c) == running, 10, "all pipelines to be reported as running"
            )
        since = cluster.api().get("events?limit=1000").json["last_index"]
        for _ in range(2):
            cluster.broker.process.terminate()
            refused = f"broker 127.0.0.1:{cluster.broker.port}: connection refused"
            during_outage = expected("deploying", "Deploying", refused)
            for coordinator in cluster.coordinators:
                wait_until(
                    lambda c=coordinator: coordinator_view(c) == during_outage,
                    10,
                    f"{coordinator.name} to report the broker outage",
                )
                assert coordinator.api.get("summary").json["active_pipeline_groups"] == 0
                metrics = coordinator.api.get("/metrics").body.decode()
                assert (
                    'perun_cluster_placements{status="Deploying"} 4' in metrics
                    and 'perun_cluster_pipeline_groups{status="deploying"} 1' in metrics
                )
                wait_until(
                    lambda c=coordinator: all(
                        h["last_error"] == refused and not h["connected"]
                        for p in c.api.get("metrics").json["pipelines"]
                        for h in p["connector_health"]
                    ),
                    10,
                    f"{coordinator.name} to report the error for every connector",
                )
            cluster.broker.start()
            for coordinator in cluster.coordinators:
                wait_until(
                    lambda c=coordinator: coordinator_view(c) == running,
                    20,
                    f"{coordinator.name} to report the recovery",
                )
        events = cluster.api().get(f"events?since={since}&limit=1000").json["events"]
        kinds = [(e["kind"], e["subject"]["id"]) for e in events]
        for n in range(4):
            assert (
                kinds.count(("placement_waiting", f"g/p{n}")) == 2
                and kinds.count(("placement_running", f"g/p{n}")) == 2
            ), kinds
        assert {kind for kind, _ in kinds} == {"placement_waiting", "placement_running"}  # No pipeline was migrated.
        assert all(e["why"] for e in events if e["kind"] == "placement_waiting")
        assert cluster.api().get("migrations").json["migrations"] == []
        assert any(
            "pipelines are waiting for a connector or for state" in line
            for c in cluster.coordinators
            for line in c.process.lines
        )


def desired_index(worker):
    """Returns the Raft index of the latest assignments that the worker has applied."""
    return next(
        float(line.split()[1])
        for line in worker.api.get("/metrics").body.decode().split("\n")
        if line.startswith("perun_worker_desired_index ")
    )


def test_secret_files_are_read_only_from_the_secrets_directory(tmp_path):
    (tmp_path / "secrets").mkdir()
    (tmp_path / "outside").write_text("mqtt://127.0.0.1:1")
    with Cluster(coordinators=1, workers=1, worker_flags=["--secrets-dir", str(tmp_path / "secrets")]) as cluster:
        (tmp_path / "secrets" / "url").write_text(f"mqtt://127.0.0.1:{cluster.broker.port}\n")
        group = {"name": "g", "pipelines": [{"name": "p", "source": filter_program("in", "out")}]}
        cluster.add_mqtt_connector(url="file:url")
        assert cluster.api().post("pipeline-groups", group).json["status"] == "running"
        params = {"url": f"file:{tmp_path}/outside"}
        response = cluster.api().put("connectors/mq", {"connector_type": "mqtt", "params": params}).json
        assert "there is no file" in response["failures"][0]["error"], response


def test_pipelines_migrate_away_from_a_worker_that_cannot_reach_the_broker():
    cluster = Cluster(coordinators=3, workers=2, coordinator_flags=STABLE_LEADER)
    bridge = Bridge(cluster.broker.port).open()
    for worker, port in zip(cluster.workers, (bridge.port, cluster.broker.port)):
        worker.prefix = ["env", f"PERUN_SECRET_URL=mqtt://127.0.0.1:{port}"]
    with cluster:
        cluster.add_mqtt_connector(url="env:PERUN_SECRET_URL")
        pipelines = [{"name": f"p{n}", "source": filter_program(f"in/{n}", f"out/{n}")} for n in range(4)]
        assert cluster.api().post("pipeline-groups", {"name": "g", "pipelines": pipelines}).json["status"] == "running"
        assert [p[0] for p in coordinator_view(cluster.coordinators[0])[1]] == ["w1", "w2", "w1", "w2"]
        sink, source = Sink(cluster.broker.port, [f"out/{n}" for n in range(4)]), Source(
            cluster.broker.port, [f"in/{n}" for n in range(4)]
        )
        source.publish(400)
        bridge.cut()
        moved = ["running", *2 * [[("w2", "Running", None)] * 4]]
        for coordinator in cluster.coordinators:
            wait_until(
                lambda c=coordinator: coordinator_view(c) == moved,
                20,
                f"{coordinator.name} to report all pipelines on w2",
            )
        source.publish(400)
        source.wait_acked()
        sink.wait_distinct(400)
        sink.wait_quiet()
        result = compare(source, sink, {f"in/{n}": f"out/{n}" for n in range(4)})
        assert (result["lost"], result["unexpected"], result["expected"]) == ([], [], 400)
        # Inputs that were unacknowledged at the disconnect are redelivered.
        assert len(result["duplicates"]) <= 2 * INFLIGHT, result
        source.close()
        sink.close()
        records = cluster.api().get("migrations").json["migrations"]
        assert sorted(
            (m["pipeline_name"], m["source_worker"], m["target_worker"], m["reason"], m["status"]) for m in records
        ) == [(name, "w1", "w2", "connector_failure", "completed") for name in ("p0", "p2")]
        assert cluster.api().get("workers/w1").json["status"] == "ready"
        since, index_before = cluster.api().get("events?last=1").json["last_index"], desired_index(cluster.workers[0])
        # Now no worker can reach the broker. The idle worker w1 probes it, but no pipeline may move.
        cluster.broker.process.terminate()
        wait_until(lambda: coordinator_view(cluster.coordinators[0])[0] == "deploying", 20, "the outage to be reported")
        wait_until(lambda: desired_index(cluster.workers[0]) > index_before, 30, "w1 to probe the broker")
        cluster.broker.start()
        wait_until(
            lambda: coordinator_view(cluster.coordinators[0]) == moved, 30, "all pipelines to resume on the same worker"
        )
        # Failed probes are not recorded as migrations.
        assert len(cluster.api().get("migrations").json["migrations"]) == 2
        kinds = [
            (e["kind"], e["subject"]["id"])
            for e in cluster.api().get(f"events?since={since}&limit=1000").json["events"]
        ]
        assert sorted(kinds) == [
            (kind, f"g/p{n}") for kind in ("placement_running", "placement_waiting") for n in range(4)
        ], kinds


def test_probe_that_fails_after_the_tcp_connect_does_not_move_the_pipeline():
    cluster = Cluster(coordinators=1, workers=2)
    bridge = Bridge(cluster.broker.port).open()
    for worker, port, scheme in zip(cluster.workers, (bridge.port, cluster.broker.port), ("mqtt", "mqtts")):
        # The second worker uses TLS on a plaintext port, so its handshake fails.
        worker.prefix = ["env", f"PERUN_SECRET_URL={scheme}://127.0.0.1:{port}"]
    with cluster:
        cluster.add_mqtt_connector(url="env:PERUN_SECRET_URL")
        pipelines = [
            {"name": f"p{n}", "source": filter_program(f"in/{n}", f"out/{n}"), "worker_affinity": "w1"}
            for n in range(3)
        ]
        assert cluster.api().post("pipeline-groups", {"name": "g", "pipelines": pipelines}).json["status"] == "running"
        bridge.cut()
        placements = lambda: cluster.api().get("pipeline-groups/g").json["placements"]
        probes = lambda: set(
            re.findall(r"pipeline=g/(p\d) \S+ (epoch=\d+) state=starting", "\n".join(cluster.workers[1].process.lines))
        )
        wait_until(lambda: len(probes()) >= 3, 30, "three probes")
        # Only one pipeline probes the broker, and its backoff applies to the other pipelines too.
        assert len({name for name, _ in probes()}) == 1, probes()
        assert {p["epoch"] for p in placements()} == {1}, placements()
        assert {(p["worker_id"], p["status"]) for p in placements()} == {("w1", "Deploying")}
        events = cluster.api().get("events?limit=1000").json["events"]
        assert len([e for e in events if e["kind"] == "placement_waiting"]) == 3, events
        assert [e["kind"] for e in events if e["kind"].startswith("migration")] == [], events
        explained = (
            cluster.api()
            .post("explain", {"name": "x", "pipelines": [pipelines[0]]})
            .json["placements"][0]["candidates"]
        )
        first, second = ({u["connector"]: u["error"] for u in c["unreachable_connectors"]} for c in explained)
        assert first == {"mq": f"broker 127.0.0.1:{bridge.port}: connection refused"} and set(second) <= {
            "mq"
        }, explained
        assert (
            "connector mq unreachable from this worker since 20" in explained[0]["reason"]
            and first["mq"] in explained[0]["reason"]
        )
        bridge.open()
        recovered = ["running", *2 * [[("w1", "Running", None)] * 3]]
        wait_until(
            lambda: coordinator_view(cluster.coordinators[0]) == recovered,
            30,
            "all pipelines to resume on the same worker",
        )
        bridge.cut()


class DisconnectingServer:
    """A TCP server that records the time of each connection and closes it immediately."""

    def __init__(self):
        self.times = []
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.port = self.listener.getsockname()[1]
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self):
        while True:
            try:
                connection, _ = self.listener.accept()
            except OSError:
                return
            self.times.append(time.monotonic())
            connection.close()

    def gaps(self):
        return [b - a for a, b in zip(self.times, self.times[1:])]


def test_reconnects_use_backoff_with_jitter():
    with Cluster(coordinators=1, workers=1, broker=False) as cluster:
        ports = [DisconnectingServer(), DisconnectingServer()]
        for n, port in enumerate(ports):
            params = {"host": "127.0.0.1", "port": str(port.port)}
            assert (
                cluster.api().post("connectors", {"name": f"mq{n}", "connector_type": "mqtt", "params": params}).status
                == 201
            )
        pipelines = [{"name": f"p{n}", "source": filter_program("a", "b").replace("mq,", f"mq{n},")} for n in range(2)]
        started = time.monotonic()
        assert cluster.api().post("pipeline-groups?wait=0", {"name": "g", "pipelines": pipelines}).status == 201
        # Each attempt opens two connections, first with MQTT 5 and then with MQTT 3.1.1.
        wait_until(lambda: all(len(p.times) >= 11 for p in ports), what="six attempts each")
        for port in ports:  # The delays are 50% to 100% of 0.1, 0.2, 0.4, 0.8 and 1 s.
            assert port.times[10] - started >= sum(min(0.1 * 2**n, 1.0) / 2 for n in range(5)), port.gaps()
        assert [round(g, 3) for g in ports[0].gaps()] != [round(g, 3) for g in ports[1].gaps()]
        for port in ports:
            port.listener.close()


def test_output_rejected_by_the_broker_is_logged_and_counted(tmp_path):
    (tmp_path / "acl").write_text("topic readwrite in/#\ntopic readwrite out/#\n")
    tmp_path.chmod(0o755)
    for client in ("native", "paho"):
        cluster = Cluster(coordinators=1, workers=1)
        with open(cluster.broker.config, "a", encoding="utf-8") as config:
            config.write(f"acl_file {tmp_path}/acl\n")
        with cluster:
            cluster.add_mqtt_connector(client=client)
            cluster.deploy("g", {"p": filter_program("in/0", "kept/out"), "q": filter_program("in/0", "out/0")})
            assert_all_delivered(cluster)
            worker = cluster.workers[0]
            worker.process.wait_line(
                'output refused pipeline=g/p connector=mq topic=kept/out reason="not authorized" suppressed='
            )
            wait_until(
                lambda: 'perun_pipeline_errors_total{group="g",pipeline="p",reason="publish"} 100\n'
                in worker.api.get("/metrics").body.decode(),
                5,
                "all publish errors to be counted",
            )
            # The message is rate-limited to one per second.
            assert len([line for line in worker.process.lines if "output refused" in line]) < 50
            assert (
                'perun_pipeline_events_unaccounted{group="g",pipeline="p"} 0\n'
                in worker.api.get("/metrics").body.decode()
            )


@pytest.mark.parametrize("qos", [0, 1])
def test_input_overflow_does_not_block_output_acks(qos):
    """The broker sends 50 MB of inputs before its first PUBACK. No QoS 1 input may be lost. Dropped QoS 0 inputs must
    be counted and logged."""
    count, payload = 500, json.dumps({"x": "x" * 100_000})
    ping_flags = ["--ping-misses", "600"]  # The worker must not time out while it is frozen during publishing.
    with Cluster(
        coordinators=1,
        workers=1,
        coordinator_flags=["--heartbeat-timeout", "600", *ping_flags],
        worker_flags=ping_flags,
        relaxed_timeouts=False,
    ) as cluster:
        cluster.add_mqtt_connector(inflight="1000", window="2", response_timeout_ms="60000")
        source = f'stream S = E.from(mq, topic: "in", qos: {qos}).emit(n: 1).to(mq, topic: "out", qos: 1)'
        cluster.deploy("g", {"p": source})
        worker, arrived, device = cluster.workers[0], [], new_client("device")
        device.on_message = lambda *_: arrived.append(1)
        device.connect(cluster.broker.host, cluster.broker.port)
        device.subscribe("out", 1)
        device.loop_start()
        worker.process.freeze()
        [device.publish("in", payload, 1) for _ in range(count)][-1].wait_for_publish()
        worker.process.thaw()

        def dropped():
            return int(
                re.search(
                    r'^perun_pipeline_errors_total.*reason="state"} (\d+)',
                    worker.api.get("/metrics").body.decode(),
                    re.M,
                )[1]
            )

        wait_until(lambda: len(arrived) + dropped() == count, 60, "every input to be processed or counted as dropped")
        assert (dropped() > 0) == (qos == 0)
        if qos == 0:
            worker.process.wait_line("inputs_dropped")
        device.disconnect()
        device.loop_stop()


def test_output_that_makes_the_broker_disconnect_is_dropped_without_a_migration():
    for client in ("native", "paho"):
        cluster = Cluster(coordinators=1, workers=2)
        with open(cluster.broker.config, "a", encoding="utf-8") as config:
            config.write("max_packet_size 2000\n")
        with cluster:
            cluster.add_mqtt_connector(client=client, version="3.1.1")
            twice = 'stream Twice = SensorReading.from(mq, topic: "in/0").where(x != null).emit(a: x, b: x).to(mq, topic: "twice")\n'
            spec = {"name": "g", "pipelines": [{"name": "p", "source": filter_program("in/0", "out/0") + "\n" + twice}]}
            response = cluster.api().post("pipeline-groups?wait=8", spec)
            home = response.json["placements"][0]
            source = Source(cluster.broker.port, ["in/0"])
            source.client.publish("in/0", json.dumps({"event_type": "SensorReading", "x": "x" * 1200}), qos=1)
            worker = next(worker for worker in cluster.workers if worker.id == home["worker_id"])
            worker.process.wait_line('topic=twice reason="the broker disconnects on this output', 60)
            source.close()
            assert_all_delivered(cluster)
            assert cluster.api().get("pipeline-groups/g").json["placements"][0]["epoch"] == home["epoch"]


@pytest.mark.parametrize(
    "params, value, middle",
    [
        ({}, "\x85\uffff", ["a/__", "b/__"]),
        ({"version": "3.1.1"}, "x" * 1200, None),
        ({"window": "1"}, "v", ["a/v", "b/v"]),
    ],
    ids=["invalid_characters", "broker_disconnects", "small_window"],
)
def test_qos_2_outputs_of_one_input_do_not_block_each_other(params, value, middle):
    cluster = Cluster(coordinators=1, workers=1)
    with open(cluster.broker.config, "a", encoding="utf-8") as config:
        config.write("max_packet_size 2000\n")
    with cluster:
        cluster.add_mqtt_connector(**params)
        program = """stream S = E.from(mq, topic: "in")
            .to(mq, topic: "a/${v}", qos: 2, payload: "small").to(mq, topic: "b/${v}", qos: 2)"""
        cluster.api().post("pipeline-groups?wait=8", {"name": "g", "pipelines": [{"name": "p", "source": program}]})
        topics = []
        sink = Sink(cluster.broker.port, ["a/#", "b/#"])
        sink.client.message_callback_add("#", lambda _c, _d, message: topics.append(message.topic))
        for v in ("first", value, "last"):
            sink.client.publish("in", json.dumps({"v": v}), qos=1)
        wait_until(lambda: "b/last" in topics, 40, "the outputs of the last input")
        sink.close()
        assert topics == ["a/first", "b/first", *(middle or ["a/" + value]), "a/last", "b/last"]


def test_injected_events_produce_the_same_outputs_as_mqtt_events():
    """Numbers keep their type and precision through the coordinator and worker APIs, both for single events and for
    batches."""
    with Cluster(coordinators=1, workers=1, coordinator_flags=FAST_HEARTBEAT) as cluster:
        cluster.add_mqtt_connector()
        program = 'stream S = E.from(mq, topic: "in").emit(half: x * 0.5, sum: x + 1, kind: type_of(x), big: big + 1, d: d).to(mq, topic: "out")\n'
        cluster.deploy("g", {"p": program})
        outputs = []
        sink = Sink(cluster.broker.port, ["out"])
        sink.client.message_callback_add(
            "out", lambda _c, _d, message: outputs.append(re.sub(rb'"timestamp":"[^"]*",', b"", message.payload))
        )
        fields = '{"x":7.0,"big":9007199254740993,"d":{"a":[1e2,-0,2.50]}}'
        one = '{"event_type":"E","fields":%s}' % fields
        api = cluster.api()
        responses = [
            api.post("pipeline-groups/g/inject", one),
            api.post("pipeline-groups/g/inject-batch", '{"events":[%s]}' % one),
            api.post("pipeline-groups/g/inject-batch", {"events_text": '{"event_type":"E",%s' % fields[1:]}),
            api.post(
                "pipeline-groups/g/inject-batch",
                {"events_text": "E { x: 7.0, big: 9007199254740993, d: { a: [1e2, -0, 2.50] } }"},
            ),
        ]
        worker, pipeline_id = cluster.workers[0].api, worker_view(cluster)["id"]
        responses += [
            worker.post(f"{pipeline_id}/events", one),
            worker.post(f"{pipeline_id}/events-batch", '{"events":[%s]}' % one),
        ]
        source = Source(cluster.broker.port, ["in"])
        source.client.publish("in", fields, qos=1)
        expected = '"half":3.5,"sum":8.0,"kind":"float","big":9007199254740994,"d":{"a":[1e2,-0,2.50]}}'
        wait_until(lambda: len(outputs) == 7, 20, "seven outputs")
        assert outputs == [b'{"event_type":"S",' + expected.encode()] * 7
        for response in responses:
            assert expected in response.body.decode(), response.body
        source.close()
        sink.close()


def test_undecodable_inputs_become_dead_letters_and_the_pipeline_continues():
    with Cluster(coordinators=1, workers=1, coordinator_flags=FAST_HEARTBEAT) as cluster:
        cluster.add_mqtt_connector(dead_letter_topic="dead/default")
        cluster.deploy("g", {"p": filter_program("in/0", "out/0")})
        cluster.deploy("h", {"q": filter_program("in/1", "out/1")}, dead_letter={"connector": "mq", "topic": "dead/h"})
        letters = []
        sink = Sink(cluster.broker.port, ["dead/#"])  # The constructor waits for the SUBACK.
        sink.client.message_callback_add(
            "dead/#", lambda _c, _d, message: letters.append((message.topic, json.loads(message.payload)))
        )
        bad = [
            ("malformed_json", b"no json"),
            ("malformed_json", b""),
            ("not_an_object", b"[1]"),
            ("invalid_utf8", b'{"event_type":"SensorReading","x":"\xff"}'),
            ("too_deep", b'{"a":' + b"[" * 70 + b"]" * 70 + b"}"),
        ]
        source = Source(cluster.broker.port, ["in/0"])
        for topic in ("in/0", "in/1"):
            for _, payload in bad:
                source.client.publish(topic, payload, qos=1)
        wait_until(lambda: len(letters) == 2 * len(bad), 10, "all dead letters")
        for expected, pipeline, topic in (("dead/default", "g/p", "in/0"), ("dead/h", "h/q", "in/1")):
            found = [letter for where, letter in letters if where == expected]
            assert sorted((one["reason"], base64.b64decode(one["payload"])) for one in found) == sorted(bad)
            assert {(one["topic"], one["pipeline"], one["worker"], one["truncated"]) for one in found} == {
                (topic, pipeline, "w1", False)
            }
        large = b'{"event_type":"SensorReading","temperature":60,"x":"%s"}' % (b"x" * (1 << 20))
        source.client.publish("in/0", large, qos=1)
        wait_until(lambda: len(letters) == 2 * len(bad) + 1, 20, "the dead letter for the oversized input")
        assert (letters[-1][0], letters[-1][1]["reason"], letters[-1][1]["truncated"]) == (
            "dead/default",
            "too_large",
            True,
        )
        assert base64.b64decode(letters[-1][1]["payload"]) == large[:65536]
        source.close()
        sink.close()
        assert_all_delivered(cluster)
        metrics = cluster.workers[0].api.get("/metrics").body.decode()
        for reason, count in {
            "malformed_json": 2,
            "not_an_object": 1,
            "invalid_utf8": 1,
            "too_deep": 1,
            "too_large": 1,
        }.items():
            assert (
                f'perun_pipeline_dead_lettered_total{{group="g",pipeline="p",reason="{reason}"}} {count}\n' in metrics
            )
        assert "no json" in cluster.workers[0].process.wait_line("input rejected")
        refused = {
            "name": "loop",
            "dead_letter": {"connector": "mq", "topic": "in/0"},
            "pipelines": [{"name": "p", "source": filter_program("in/+", "o")}],
        }
        response = cluster.api().post("pipeline-groups", refused)
        assert (response.status, response.json["code"]) == (422, "invalid_spec")


STATEFUL_PROGRAM = """stream In = SensorReading.from(mq, topic: "in/0")
stream Count = In.emit(n: (prev(n) ?? -1) + 1).emit(seq: n).to(mq, topic: "out/count")
stream First = In.distinct(seq).emit(seq).to(mq, topic: "out/first")
"""


def test_inputs_redelivered_after_a_disconnect_count_once():
    cluster = Cluster(coordinators=1, workers=2)
    bridge = Bridge(cluster.broker.port).open()
    with cluster:
        cluster.add_mqtt_connector(port=str(bridge.port))
        cluster.deploy("g", {"p": STATEFUL_PROGRAM})
        sink, source = Sink(cluster.broker.port, ["out/count", "out/first"]), Source(
            cluster.broker.port, ["in/0"]
        ).start(2000)
        for iteration in range(12):
            sink.wait_distinct(sink.distinct() + 300)
            bridge.cut()
            bridge.open()
            if iteration % 4 == 3:  # A migration must also transfer the deduplication window.
                old = cluster.placements()["g/p"][0]
                assert cluster.api().post(f"workers/{old}/drain?wait=9", {}).json["status"] == "drained"
                assert cluster.api().post(f"workers/{old}/undrain", {}).status == 200
        source.close()
        sink.wait_distinct(2 * source.sent)
        sink.wait_quiet()
        assert sink.seen("out/count") == sink.seen("out/first") == set(range(source.sent))
        sink.close()
