"""Tests the ordering and retries of the HTTP sink against a real HTTP server."""
import http.server
import json
import socket
import threading

import pytest

from tests.harness.broker import Broker
from tests.harness.cluster import Cluster
from tests.harness.load import Sink, Source
from tests.harness.process import free_port, wait_until

PROGRAM = 'stream Hot = SensorReading.from(mq, topic: "in/0").where(temperature > 50.0).to(hook)\n'


class Server:
    """An HTTP server that records requests. `respond(seq, request_index)` returns the status to send, or None to close
    the connection without a response."""

    def __init__(self, port=None, respond=lambda seq, number: 200, keeps_connections=True):
        self.bodies, self.heads, self.connections = [], [], 0
        self.respond = respond
        outer = self

        class Handler(http.server.BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1" if keeps_connections else "HTTP/1.0"
            # Send the headers and body in one packet. Otherwise, Nagle's algorithm delays each response by 40 ms.
            wbufsize = -1

            def setup(self):
                super().setup()
                outer.connections += 1

            def do_POST(self):
                body = self.rfile.read(int(self.headers["content-length"]))
                seq = json.loads(body)["seq"]
                status = outer.respond(seq, len(outer.bodies))
                outer.bodies.append((seq, status))
                outer.heads.append((self.path, dict(self.headers)))
                if status is None:
                    self.close_connection = True
                    return
                self.send_response(status)
                self.send_header("content-length", "2")
                self.end_headers()
                self.wfile.write(b"ok")

            do_PUT = do_POST

            def log_message(self, *_):
                pass

        self.server = http.server.ThreadingHTTPServer(("127.0.0.1", port or free_port()), Handler)
        self.server.daemon_threads = True
        self.port = self.server.server_address[1]
        self.thread = threading.Thread(target=self.server.serve_forever, args=(0.02,), daemon=True)
        self.thread.start()

    def accepted(self):
        return [seq for seq, status in self.bodies if status is not None and 200 <= status < 300]

    def stop(self):
        self.server.shutdown()
        self.server.server_close()


def deploy(cluster, server, program=PROGRAM, dead_letter=None, feed=None, **params):
    cluster.add_mqtt_connector()
    params = {"url": f"http://127.0.0.1:{server.port}/hook?a=1", **params}
    response = cluster.api().post("connectors", {"name": "hook", "connector_type": "http", "params": params})
    assert response.status == 201, response
    response = cluster.api().post(
        "pipeline-groups?wait=5",
        {"name": "g", "dead_letter": dead_letter, "pipelines": [{"name": "p", "source": program, "feed": feed}]},
    )
    assert response.status == 201, response
    return response.json


def metrics(worker):
    lines = worker.api.get("/metrics").body.decode().split("\n")
    return {
        line.split("{")[0]
        + ("/" + line.split('reason="')[1].split('"')[0] if 'reason="' in line else ""): float(line.rsplit(" ", 1)[1])
        for line in lines
        if line.startswith("perun_pipeline_") and "connector=" not in line and "le=" not in line
    }


def hot(source):
    return sorted(source.expected("in/0"))


def test_every_output_is_one_request_in_order_over_one_connection():
    server = Server()
    with Cluster(coordinators=1, workers=1) as cluster:
        assert deploy(cluster, server, token="s3cret", method="PUT")["status"] == "running"
        source = Source(cluster.broker.port, ["in/0"]).publish(400)
        source.wait_acked()
        wait_until(lambda: len(server.bodies) == 200, 20, "200 requests")
        assert server.accepted() == hot(source) and server.connections <= 2
        path, head = server.heads[0]
        assert (
            path == "/hook?a=1"
            and head["authorization"] == "Bearer s3cret"
            and head["content-type"] == "application/json"
        )
        assert "s3cret" not in "\n".join(cluster.workers[0].process.lines + cluster.coordinators[0].process.lines)
        source.close()
    server.stop()


def test_rejected_event_is_dropped_and_counted():
    server = Server(respond=lambda seq, number: 422 if number == 3 or (seq, 422) in server.bodies else 200)
    with Cluster(coordinators=1, workers=1) as cluster:
        deploy(cluster, server)
        source = Source(cluster.broker.port, ["in/0"]).publish(40)
        wait_until(lambda: len(server.accepted()) == 19, 30, "the other events")
        assert server.accepted() == hot(source)[:3] + hot(source)[4:]
        wait_until(
            lambda: metrics(cluster.workers[0])["perun_pipeline_errors_total/publish"] == 1,
            5,
            "the error to be counted",
        )
        source.close()
    server.stop()


def test_temporary_server_errors_are_retried():
    fault = {5: 503, 6: 503, 7: None, 9: 429}
    server = Server(respond=lambda seq, number: fault.get(number, 200))
    with Cluster(coordinators=1, workers=1) as cluster:
        deploy(cluster, server)
        source = Source(cluster.broker.port, ["in/0"]).publish(60)
        wait_until(lambda: len(server.accepted()) == 30, 30, "30 accepted events")
        assert server.accepted() == hot(source)
        assert f"http://127.0.0.1:{server.port}" in cluster.workers[0].process.wait_line("503 Service Unavailable")
        source.close()
    server.stop()


def test_server_without_keep_alive_receives_all_events():
    server = Server(keeps_connections=False)
    with Cluster(coordinators=1, workers=1) as cluster:
        deploy(cluster, server)
        source = Source(cluster.broker.port, ["in/0"]).publish(100)
        wait_until(lambda: len(server.accepted()) == 50, 20, "50 events")
        assert server.accepted() == hot(source) and server.connections >= 50
        source.close()
    server.stop()


def test_unreachable_server_causes_backpressure_without_loss():
    port = free_port()
    with Cluster(coordinators=1, workers=1) as cluster:
        absent = type("Absent", (), {"port": port})
        assert deploy(cluster, absent)["status"] == "deploying"
        worker = cluster.workers[0]
        pipeline_status = lambda: worker.api.get("/api/v1/pipelines").json["pipelines"][0]
        assert (
            wait_until(lambda: pipeline_status()["error"], 5, "the connection error")
            == f"http://127.0.0.1:{port}: connection refused"
        )
        params = {"url": f"https://127.0.0.1:{port}/"}
        assert (
            cluster.api()
            .put("connectors/hook?wait=0&skip_check=true", {"name": "hook", "connector_type": "http", "params": params})
            .status
            == 200
        )
        wait_until(
            lambda: pipeline_status()["error"] == f"https://127.0.0.1:{port}: connection refused",
            5,
            "the connection error for the new URL",
        )
        params = {"url": f"http://127.0.0.1:{port}/"}
        assert (
            cluster.api()
            .put("connectors/hook?wait=0&skip_check=true", {"name": "hook", "connector_type": "http", "params": params})
            .status
            == 200
        )
        server = Server(port)
        wait_until(
            lambda: pipeline_status()["status"] == "running" and pipeline_status()["error"] is None,
            20,
            "the pipeline to run",
        )
        source = Source(cluster.broker.port, ["in/0"]).publish(200)
        wait_until(lambda: len(server.accepted()) >= 50, 20, "the first half of the outputs")
        server.stop()
        source.publish(400)
        source.wait_acked()
        restarted = Server(port)
        wait_until(lambda: len(set(server.accepted() + restarted.accepted())) == 300, 30, "all outputs")
        assert sorted(set(server.accepted() + restarted.accepted())) == hot(source)
        restarted.stop()
        source.close()


def test_worker_crash_loses_no_http_outputs():
    server = Server()

    def publish_until(is_enough):
        """Publishes until is_enough() is true, with at most 16 inputs in flight. With a backlog, Mosquitto would exceed
        the worker's receive maximum and cause more duplicates."""

        def step():
            while source.sent - 2 * len(set(server.accepted())) < 16 and not is_enough():
                source.publish_one()
            return is_enough()

        wait_until(step, 60, "more outputs")

    with Cluster(coordinators=1, workers=2) as cluster:
        group = deploy(cluster, server)
        victim = cluster.worker(group["placements"][0]["worker_id"])
        source = Source(cluster.broker.port, ["in/0"])
        publish_until(lambda: len(server.accepted()) > 200)
        victim.kill()
        seen = len(server.accepted())
        publish_until(lambda: len(server.accepted()) > seen + 200)
        source.wait_acked()
        wait_until(lambda: len(set(server.accepted())) == len(hot(source)), 20, "all outputs")
        assert sorted(set(server.accepted())) == hot(source)
        assert len(server.accepted()) - len(hot(source)) <= 8  # Only the outputs of in-flight inputs may be duplicated.
        source.close()
    server.stop()


@pytest.mark.parametrize("status", [302, 404, 500])
def test_repeated_failures_discard_nothing_even_with_dead_letters(status):
    server = Server(respond=lambda seq, number: status if number in (5, 6) else 200)
    with Cluster(coordinators=1, workers=1) as cluster:
        deploy(cluster, server, dead_letter={"connector": "mq", "topic": "dead"})
        source = Source(cluster.broker.port, ["in/0"]).publish(80)
        wait_until(lambda: len(server.accepted()) == 40, 60, "all outputs")
        assert sorted(server.accepted()) == hot(source)
        source.close()
    server.stop()


COLD = 'stream Cold = SensorReading.from(mq, topic: "in/0").where(temperature <= 50.0).to(mq, topic: "out/0")\n'


def test_inputs_without_http_outputs_are_not_blocked_by_an_unreachable_server():
    port = free_port()
    with Cluster(coordinators=1, workers=1) as cluster:
        rare = PROGRAM.replace("temperature > 50.0", "seq == 0 or seq == 200") + COLD
        deploy(cluster, type("Absent", (), {"port": port}), rare)
        cold = Sink(cluster.broker.port, ["out/0"])
        source = Source(cluster.broker.port, ["in/0"]).publish(400)
        cold.wait_distinct(200)
        server = Server(port)
        wait_until(lambda: server.accepted() == [0, 200], 60, "the pending outputs")
        cold.close()
        source.close()
        server.stop()


def test_waiting_input_stalls_a_direct_pipeline_and_health_names_the_sink():
    """If later inputs were acknowledged, the broker would eventually reuse the packet id of the waiting one."""
    server = Server(respond=lambda seq, number: 503)
    with Cluster(coordinators=1, workers=1) as cluster:
        deploy(cluster, server, PROGRAM.replace("temperature > 50.0", "seq == 0 or seq == 99"), feed="none")
        source = Source(cluster.broker.port, ["in/0"]).publish(1)
        wait_until(lambda: len(server.bodies) >= 3, 30, "retries")
        source.publish(99).wait_acked()

        def stalls():
            return [c for c in cluster.api().get("conditions").json["conditions"] if c["type"] == "stalled"]

        assert "connector hook" in wait_until(stalls, 60, "the stall")[0]["cause"]
        assert sum(w["events_processed"] for w in cluster.api().get("workers").json["workers"]) == 20  # `inflight`
        server.respond = lambda seq, number: 200
        wait_until(lambda: server.accepted() == [0, 99], 60, "the pending outputs")
        source.close()
    server.stop()


@pytest.mark.parametrize("fault", ["unreachable", 500])
def test_other_streams_continue_while_the_server_fails(fault):
    port = free_port()
    server = Server(port, respond=lambda seq, number: 500) if fault == 500 else type("Absent", (), {"port": port})
    with Cluster(coordinators=1, workers=1) as cluster:
        deploy(cluster, server, PROGRAM + COLD)
        cold = Sink(cluster.broker.port, ["out/0"])
        source = Source(cluster.broker.port, ["in/0"]).publish(2100)
        source.wait_acked()
        assert cold.wait_distinct(1050)
        if fault == "unreachable":
            server = Server(port)
        server.respond = lambda seq, number: 200
        wait_until(lambda: len(server.accepted()) == 1050, 120, "the pending outputs")
        assert sorted(server.accepted()) == hot(source)
        for client in (cold, source):
            client.close()
        server.stop()


def test_invalid_token_is_reported():
    server = Server(respond=lambda seq, number: 401)
    with Cluster(coordinators=1, workers=1) as cluster:
        deploy(cluster, server, token="wrong")
        source = Source(cluster.broker.port, ["in/0"]).publish(2)
        pipeline_status = lambda: cluster.workers[0].api.get("/api/v1/pipelines").json["pipelines"][0]
        cause = wait_until(lambda: pipeline_status()["error"], 10, "the error")
        assert cause == f"http://127.0.0.1:{server.port}: the server returned 401 Unauthorized; restricted detail: ok"
        server.respond = lambda seq, number: 200
        wait_until(lambda: len(server.accepted()) == 1, 40, "the event")
        assert server.accepted() == hot(source)
        source.close()
    server.stop()


class RawServer:
    """A server that replies to request n with the raw bytes responses[n] and closes the connection. After the list
    ends, it replies with status 200."""

    def __init__(self, responses):
        self.responses, self.accepted = responses, []
        self.socket = socket.create_server(("127.0.0.1", 0))
        self.port = self.socket.getsockname()[1]
        threading.Thread(target=self._run, daemon=True).start()

    def _run(self):
        number = 0
        while True:
            try:
                peer, _ = self.socket.accept()
            except OSError:
                return
            with peer, peer.makefile("rb") as lines:
                length = 0
                while (line := lines.readline()) not in (b"\r\n", b""):
                    if line.lower().startswith(b"content-length:"):
                        length = int(line.split(b":")[1])
                if line == b"":
                    continue  # A connection without a request is a reachability probe.
                seq = json.loads(lines.read(length))["seq"]
                response = (
                    self.responses[number]
                    if number < len(self.responses)
                    else b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\nconnection: close\r\n\r\n"
                )
                number += 1
                if response.startswith((b"HTTP/1.1 2", b"HTTP/1.1 1")):
                    self.accepted.append(seq)
                peer.sendall(response)


def test_unusual_responses_are_parsed_and_invalid_ones_are_retried():
    responses = [
        b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n",
        b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 204 No Content\r\n\r\n",
        b"HTTP/1.1 200 OK\r\ncontent-length: 99999999\r\n\r\n",
        b"SSH-2.0-OpenSSH_9.2\r\n\r\n",
        b"\x16\x03\x01" * 30000,
        b"HTTP/1.1 101 Switching Protocols\r\n\r\n"[9:],
        b"HTTP/1.0 200 OK\r\n\r\nall that follows",
    ]
    server = RawServer(responses)
    with Cluster(coordinators=1, workers=1) as cluster:
        deploy(cluster, server)
        source = Source(cluster.broker.port, ["in/0"]).publish(20)
        wait_until(lambda: len(set(server.accepted)) == 9, 30, "the accepted events")
        wait_until(lambda: metrics(cluster.workers[0])["perun_pipeline_events_out_total"] == 10, 5, "ten outputs")
        cluster.workers[0].process.wait_line("the response is not HTTP")
        assert cluster.workers[0].process.is_alive()
        source.close()
    server.socket.close()


def test_server_errors_do_not_trigger_a_migration():
    """Any worker would get the same errors."""
    server = Server(respond=lambda seq, number: 503 if number < 7 else 200)
    with Cluster(coordinators=1, workers=2) as cluster:
        group = deploy(cluster, server)
        source = Source(cluster.broker.port, ["in/0"]).publish(80)
        wait_until(lambda: len(server.accepted()) == 40, 60, "all outputs")
        placement = cluster.api().get("pipeline-groups/g").json["placements"][0]
        assert (placement["epoch"], placement["worker_id"]) == (1, group["placements"][0]["worker_id"])
        source.close()
    server.stop()


def test_server_unreachable_from_all_workers_causes_no_migration_or_duplicates():
    """Other workers probe the server while the pipeline keeps running. Stopping the pipeline for each probe would
    redeliver all pending inputs."""
    absent = type("Absent", (), {"port": free_port()})
    with Cluster(coordinators=1, workers=2) as cluster:
        everything = 'stream All = SensorReading.from(mq, topic: "in/0").to(mq, topic: "out/0")\n'
        home = deploy(cluster, absent, PROGRAM + everything, feed="none")["placements"][0]["worker_id"]
        other = next(worker for worker in cluster.workers if worker.id != home)
        copies = Sink(cluster.broker.port, ["out/0"])
        source = Source(cluster.broker.port, ["in/0"]).publish(20)
        copies.wait_distinct(20)
        output = f'state=starting error="http://127.0.0.1:{absent.port}: connection refused"'
        probes = lambda: {line.split("epoch=")[1].split()[0] for line in other.process.lines if output in line}
        wait_until(lambda: len(probes()) >= 3, 60, "three probes")
        placement = cluster.api().get("pipeline-groups/g").json["placements"][0]
        assert (placement["worker_id"], placement["epoch"], copies.count) == (home, 1, 20)
        server = Server(absent.port)
        wait_until(lambda: sorted(set(server.accepted())) == hot(source), 60, "the pending outputs")
        copies.close()
        source.close()
        server.stop()


@pytest.mark.parametrize("failing", ["hook", 'locked, topic: "out"'])
def test_refused_sink_retries_without_migration_or_duplicates(failing, tmp_path):
    server, locked = Server(respond=lambda seq, number: 401), Broker(
        tmp_path, extra="allow_anonymous false\nlog_type all\n"
    )
    locked.start()
    with Cluster(coordinators=1, workers=2) as cluster:
        cluster.add_mqtt_connector("locked", port=str(locked.port))
        program = f'stream All = SensorReading.from(mq, topic: "in/0").to(mq, topic: "out/0").to({failing})'
        deploy(cluster, server, program, feed="none")
        copies = Sink(cluster.broker.port, ["out/0"])
        source = Source(cluster.broker.port, ["in/0"]).publish(1)
        copies.wait_distinct(1)
        attempts = lambda: len(server.bodies) + sum("not authorised" in line for line in locked.process.lines)
        wait_until(lambda: attempts() >= 3, 60, "three attempts")
        placement = cluster.api().get("pipeline-groups/g").json["placements"][0]
        assert (placement["epoch"], placement["status"], copies.count) == (1, "Deploying", 1)
        assert "authorized" in placement["error"]
        copies.close()
        source.close()
    locked.stop()
    server.stop()
