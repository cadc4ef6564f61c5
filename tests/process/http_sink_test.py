"""Outputs to an HTTP server, a real one: every event arrives, in order, whatever the server or the worker does meanwhile."""
import base64
import http.server
import json
import socket
import threading

import pytest

from tests.harness.cluster import Cluster
from tests.harness.load import Sink, Source
from tests.harness.process import free_port, wait_until

PROGRAM = 'stream Hot = SensorReading.from(mq, topic: "in/0").where(temperature > 50.0).to(hook)\n'


class Server:
    """Answers each request with `answer(seq, number of requests before)`: a status, or None to hang up without a word."""

    def __init__(self, port=None, answer=lambda seq, number: 200, keeps_connections=True):
        self.bodies, self.heads, self.connections = [], [], 0
        self.answer = answer
        outer = self

        class Handler(http.server.BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1" if keeps_connections else "HTTP/1.0"
            wbufsize = -1                    # head and body in one packet: else Nagle makes each answer 40 ms

            def setup(self):
                super().setup()
                outer.connections += 1

            def do_POST(self):
                body = self.rfile.read(int(self.headers["content-length"]))
                seq = json.loads(body)["seq"]
                status = outer.answer(seq, len(outer.bodies))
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

    def taken(self):
        return [seq for seq, status in self.bodies if status is not None and 200 <= status < 300]

    def stop(self):
        self.server.shutdown()
        self.server.server_close()


def deploy(cluster, server, program=PROGRAM, dead_letter=None, **params):
    cluster.add_mqtt_connector()
    params = {"url": f"http://127.0.0.1:{server.port}/hook?a=1", **params}
    answer = cluster.api().post("connectors", {"name": "hook", "connector_type": "http", "params": params})
    assert answer.status == 201, answer
    answer = cluster.api().post("pipeline-groups?wait=5", {"name": "g", "dead_letter": dead_letter, "pipelines": [{"name": "p", "source": program}]})
    assert answer.status == 201, answer
    return answer.json


def metrics(worker):
    lines = worker.api.get("/metrics").body.decode().split("\n")
    return {line.split("{")[0] + ("/" + line.split('reason="')[1].split('"')[0] if 'reason="' in line else ""): float(line.rsplit(" ", 1)[1])
            for line in lines if line.startswith("perun_pipeline_") and "connector=" not in line and "le=" not in line}


def hot(source):
    return sorted(source.expected("in/0"))


def test_every_output_is_one_request_in_order_over_one_connection():
    server = Server()
    with Cluster(coordinators=1, workers=1) as cluster:
        assert deploy(cluster, server, token="s3cret", method="PUT")["status"] == "running"
        source = Source(cluster.broker.port, ["in/0"]).publish(400)
        source.wait_acked()
        wait_until(lambda: len(server.bodies) == 200, 20, "200 requests")
        assert server.taken() == hot(source) and server.connections <= 2
        path, head = server.heads[0]
        assert path == "/hook?a=1" and head["authorization"] == "Bearer s3cret" and head["content-type"] == "application/json"
        assert "s3cret" not in "\n".join(cluster.workers[0].process.lines + cluster.coordinators[0].process.lines)
        source.close()
    server.stop()


def test_a_server_that_refuses_an_event_costs_that_event_only_and_it_is_counted():
    server = Server(answer=lambda seq, number: 422 if number == 3 else 200)
    with Cluster(coordinators=1, workers=1) as cluster:
        deploy(cluster, server)
        source = Source(cluster.broker.port, ["in/0"]).publish(40)
        wait_until(lambda: len(server.bodies) == 20, 20, "20 requests")
        assert len(server.taken()) == 19 and [s for s, _ in server.bodies] == hot(source)
        wait_until(lambda: metrics(cluster.workers[0])["perun_pipeline_errors_total/publish"] == 1, 5, "the error to be counted")
        source.close()
    server.stop()


def test_a_server_in_trouble_is_waited_for_and_gets_the_same_event_again():
    trouble = {5: 503, 6: None, 9: 429}
    published = threading.Event()        # inputs are acknowledged out of order in trouble, and then mosquitto lets new ones overtake those that wait
    server = Server(answer=lambda seq, number: published.wait() and trouble.get(number, 200))
    with Cluster(coordinators=1, workers=1) as cluster:
        deploy(cluster, server)
        source = Source(cluster.broker.port, ["in/0"]).publish(60)
        source.wait_acked()
        published.set()
        wait_until(lambda: len(server.taken()) == 30, 30, "30 events taken")
        assert server.taken() == hot(source)
        assert f"http://127.0.0.1:{server.port}" in cluster.workers[0].process.wait_line("503 Service Unavailable")
        source.close()
    server.stop()


def test_a_server_that_hangs_up_after_each_answer_gets_everything():
    server = Server(keeps_connections=False)
    with Cluster(coordinators=1, workers=1) as cluster:
        deploy(cluster, server)
        source = Source(cluster.broker.port, ["in/0"]).publish(100)
        wait_until(lambda: len(server.taken()) == 50, 20, "50 events")
        assert server.taken() == hot(source) and server.connections >= 50
        source.close()
    server.stop()


def test_a_server_that_is_not_there_holds_the_inputs_back_and_nothing_is_lost():
    port = free_port()
    with Cluster(coordinators=1, workers=1) as cluster:
        absent = type("Absent", (), {"port": port})
        assert deploy(cluster, absent)["status"] == "deploying"
        worker = cluster.workers[0]
        shown = lambda: worker.api.get("/api/v1/pipelines").json["pipelines"][0]
        assert wait_until(lambda: shown()["error"], 5, "the cause") == f"http://127.0.0.1:{port}: connection refused"
        params = {"url": f"https://127.0.0.1:{port}/"}
        assert cluster.api().put("connectors/hook?wait=0", {"name": "hook", "connector_type": "http", "params": params}).status == 200
        wait_until(lambda: shown()["error"] == f"https://127.0.0.1:{port}: connection refused", 5, "the cause of the other address")
        params = {"url": f"http://127.0.0.1:{port}/"}
        assert cluster.api().put("connectors/hook?wait=0", {"name": "hook", "connector_type": "http", "params": params}).status == 200
        server = Server(port)
        wait_until(lambda: shown()["status"] == "running" and shown()["error"] is None, 20, "the pipeline to run")
        source = Source(cluster.broker.port, ["in/0"]).publish(200)
        wait_until(lambda: len(server.taken()) >= 50, 20, "the first half")
        server.stop()
        source.publish(400)
        source.wait_acked()
        again = Server(port)
        wait_until(lambda: len(set(server.taken() + again.taken())) == 300, 30, "everything")
        assert sorted(set(server.taken() + again.taken())) == hot(source)
        again.stop()
        source.close()


def test_inputs_are_acknowledged_after_the_server_has_answered_so_a_killed_worker_loses_nothing():
    server = Server()

    def flows_until(is_enough):
        """Never more than 16 inputs on their way: a mosquitto that has a queue sends more than the worker asked for, and then as many again."""
        def step():
            while source.sent - 2 * len(set(server.taken())) < 16 and not is_enough():
                source.publish_one()
            return is_enough()
        wait_until(step, 60, "the stream to flow")

    with Cluster(coordinators=1, workers=2) as cluster:
        group = deploy(cluster, server)
        victim = cluster.worker(group["placements"][0]["worker_id"])
        source = Source(cluster.broker.port, ["in/0"])
        flows_until(lambda: len(server.taken()) > 200)
        victim.kill()
        seen = len(server.taken())
        flows_until(lambda: len(server.taken()) > seen + 200)
        source.wait_acked()
        wait_until(lambda: len(set(server.taken())) == len(hot(source)), 20, "everything")
        assert sorted(set(server.taken())) == hot(source)
        assert len(server.taken()) - len(hot(source)) <= 8           # the outputs of what was on its way
        source.close()
    server.stop()


def letters_of(cluster):
    """Dead letters as they come: (cause, seq of the event)."""
    found = []
    sink = Sink(cluster.broker.port, ["dead"], client_id="test-letters")     # waits for the subscription

    def on_letter(_client, _data, message):
        letter = json.loads(message.payload)
        assert (letter["reason"], letter["connector"], letter["pipeline"]) == ("output_refused", "hook", "g/p")
        found.append((letter["cause"], json.loads(base64.b64decode(letter["payload"]))["seq"]))
    sink.client.message_callback_add("dead", on_letter)
    return sink, found


def test_one_event_that_is_always_answered_500_is_given_up_alone():
    server = Server(answer=lambda seq, number: 500 if seq == 20 else 200)
    with Cluster(coordinators=1, workers=1) as cluster:
        deploy(cluster, server, tries="3")
        source = Source(cluster.broker.port, ["in/0"]).publish(80)
        expected = hot(source)
        assert 20 in expected and len(expected) == 40
        wait_until(lambda: len(server.taken()) == 39, 60, "all others")
        # Sorted: while it is still published to, mosquitto 2.0 lets new messages overtake those that wait for room in a client's window.
        assert sorted(server.taken()) == [seq for seq in expected if seq != 20] and [seq for seq, _ in server.bodies].count(20) >= 3
        assert "500 Internal Server Error" in cluster.workers[0].process.wait_line("output refused")
        source.close()
    server.stop()


@pytest.mark.parametrize("status", [302, 401, 404, 429, 503])
@pytest.mark.parametrize("dead_letter", [None, {"connector": "mq", "topic": "dead"}])
def test_an_event_that_alone_is_not_taken_costs_no_other(status, dead_letter):
    server = Server(answer=lambda seq, number: status if seq == 20 else 200)
    with Cluster(coordinators=1, workers=1) as cluster:
        deploy(cluster, server, dead_letter=dead_letter, tries="3")
        letter_sink, letters = letters_of(cluster)
        source = Source(cluster.broker.port, ["in/0"]).publish(80)
        wait_until(lambda: len(server.taken()) == 39, 60, "all others")
        assert sorted(server.taken()) == [seq for seq in hot(source) if seq != 20]
        assert [seq for seq, _ in server.bodies].count(20) >= (3 if status in (429, 503) else 2)
        if dead_letter is not None:
            wait_until(lambda: letters, 20, "the dead letter")
            assert letters[0][0].startswith(f"the server answers {status} ") and [seq for _, seq in letters] == [20]
        wait_until(lambda: metrics(cluster.workers[0])["perun_pipeline_errors_total/publish"] == 1, 10, "it to be counted")
        letter_sink.close()
        source.close()
    server.stop()


def test_a_server_that_takes_nothing_for_a_while_loses_nothing():
    server = Server(answer=lambda seq, number: 200 if number < 5 else 404)
    with Cluster(coordinators=1, workers=1) as cluster:
        deploy(cluster, server, tries="2")
        source = Source(cluster.broker.port, ["in/0"]).publish(80)
        wait_until(lambda: len(server.bodies) > 60, 60, "several rounds of refusals")
        server.answer = lambda seq, number: 200
        wait_until(lambda: len(server.taken()) == 40, 60, "everything")
        assert sorted(server.taken()) == hot(source)
        source.close()
    server.stop()


COLD = 'stream Cold = SensorReading.from(mq, topic: "in/0").where(temperature <= 50.0).to(mq, topic: "out/0")\n'


def test_a_server_that_is_away_does_not_stop_other_streams_and_its_events_become_dead_letters():
    port = free_port()
    with Cluster(coordinators=1, workers=1) as cluster:
        deploy(cluster, type("Absent", (), {"port": port}), PROGRAM + COLD, {"connector": "mq", "topic": "dead"}, tries="2")
        (letter_sink, letters), cold = letters_of(cluster), Sink(cluster.broker.port, ["out/0"])
        source = Source(cluster.broker.port, ["in/0"]).publish(400)
        cold.wait_distinct(200)
        wait_until(lambda: len(letters) >= 196, 60, "all but the few that are held")
        assert {cause for cause, _ in letters} == {"connection refused"}
        server = Server(port)
        wait_until(lambda: len({seq for _, seq in letters} | set(server.taken())) == 200, 60, "everything here or there")
        assert sorted({seq for _, seq in letters} | set(server.taken())) == hot(source)
        wait_until(lambda: metrics(cluster.workers[0])["perun_pipeline_errors_total/publish"] == len(letters), 10, "them to be counted")
        for end in (letter_sink, cold, source):
            end.close()
        server.stop()


def test_inputs_without_events_for_a_server_that_is_away_do_not_wait_for_those_with():
    port = free_port()
    with Cluster(coordinators=1, workers=1) as cluster:
        rare = PROGRAM.replace("temperature > 50.0", "seq == 0 or seq == 200") + COLD
        deploy(cluster, type("Absent", (), {"port": port}), rare)
        cold = Sink(cluster.broker.port, ["out/0"])
        source = Source(cluster.broker.port, ["in/0"]).publish(400)
        cold.wait_distinct(200)
        server = Server(port)
        wait_until(lambda: server.taken() == [0, 200], 60, "what has waited")
        cold.close()
        source.close()
        server.stop()


@pytest.mark.parametrize("trouble", ["away", 500])
def test_other_streams_go_on_while_a_thousand_inputs_wait_for_a_server(trouble):
    """Nothing is given up, for there are no dead letters. Behind the thousand all wait, at the broker."""
    port = free_port()
    server = Server(port, answer=lambda seq, number: 500) if trouble == 500 else type("Absent", (), {"port": port})
    with Cluster(coordinators=1, workers=1) as cluster:
        deploy(cluster, server, PROGRAM + COLD)
        cold = Sink(cluster.broker.port, ["out/0"])
        source = Source(cluster.broker.port, ["in/0"]).publish(2100)
        source.wait_acked()
        cold.wait_distinct(999)
        cold.wait_quiet()
        assert cold.distinct() in (999, 1000)                # the broker's bound, or the sink's if it sends beyond that
        if trouble == "away":
            server = Server(port)
        server.answer = lambda seq, number: 200
        wait_until(lambda: len(server.taken()) == 1050, 120, "what has waited")
        cold.wait_distinct(1050)
        assert sorted(server.taken()) == hot(source)
        for end in (cold, source):
            end.close()
        server.stop()


def test_a_wrong_token_says_so():
    server = Server(answer=lambda seq, number: 401)
    with Cluster(coordinators=1, workers=1) as cluster:
        deploy(cluster, server, token="wrong")
        source = Source(cluster.broker.port, ["in/0"]).publish(2)
        shown = lambda: cluster.workers[0].api.get("/api/v1/pipelines").json["pipelines"][0]
        cause = wait_until(lambda: shown()["error"], 10, "the cause")
        assert cause == f"http://127.0.0.1:{server.port}: the server answers 401 Unauthorized"
        server.answer = lambda seq, number: 200
        wait_until(lambda: len(server.taken()) == 1, 40, "the event")
        assert server.taken() == hot(source)
        source.close()
    server.stop()


class RawServer:
    """Answers the n-th request with `answers[n]`, bytes as they are, and hangs up; from the last on with a plain 200."""

    def __init__(self, answers):
        self.answers, self.taken = answers, []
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
                    continue                 # connected to see whether somebody is there
                seq = json.loads(lines.read(length))["seq"]
                answer = self.answers[number] if number < len(self.answers) else b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\nconnection: close\r\n\r\n"
                number += 1
                if answer.startswith((b"HTTP/1.1 2", b"HTTP/1.1 1")):
                    self.taken.append(seq)
                peer.sendall(answer)


def test_strange_answers_are_understood_or_named_and_the_event_is_sent_again():
    answers = [b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n",
               b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 204 No Content\r\n\r\n",
               b"HTTP/1.1 200 OK\r\ncontent-length: 99999999\r\n\r\n",
               b"SSH-2.0-OpenSSH_9.2\r\n\r\n",
               b"\x16\x03\x01" * 30000,
               b"HTTP/1.1 101 Switching Protocols\r\n\r\n"[9:],
               b"HTTP/1.0 200 OK\r\n\r\nall that follows"]
    server = RawServer(answers)
    with Cluster(coordinators=1, workers=1) as cluster:
        deploy(cluster, server)
        source = Source(cluster.broker.port, ["in/0"]).publish(20)
        wait_until(lambda: len(set(server.taken)) == 9, 30, "the events that are told as taken")
        wait_until(lambda: metrics(cluster.workers[0])["perun_pipeline_events_out_total"] == 10, 5, "ten outputs")
        cluster.workers[0].process.wait_line("the answer is not HTTP/1.1")
        assert cluster.workers[0].process.is_alive()
        source.close()
    server.socket.close()


def test_a_server_in_trouble_is_no_reason_to_move_so_its_tries_are_counted_in_one_place():
    """Any worker would hear the same, and a move would begin the count anew: the other streams would wait for it again."""
    server = Server(answer=lambda seq, number: 503)
    with Cluster(coordinators=1, workers=2) as cluster:
        group = deploy(cluster, server, dead_letter={"connector": "mq", "topic": "dead"}, tries="6")
        letters, found = letters_of(cluster)
        source = Source(cluster.broker.port, ["in/0"]).publish(80)
        wait_until(lambda: len({seq for _, seq in found}) == 40, 60, "a letter of each event")
        placement = cluster.api().get("pipeline-groups/g").json["placements"][0]
        assert (placement["epoch"], placement["worker_id"]) == (1, group["placements"][0]["worker_id"])
        assert len(found) == 40
        letters.close()
        source.close()
    server.stop()


def test_a_server_that_no_worker_reaches_moves_nothing_and_repeats_nothing():
    """Other workers are asked whether they reach it. To stop the pipeline for that would bring all its waiting inputs again, each time."""
    absent = type("Absent", (), {"port": free_port()})
    with Cluster(coordinators=1, workers=2) as cluster:
        everything = 'stream All = SensorReading.from(mq, topic: "in/0").to(mq, topic: "out/0")\n'
        home = deploy(cluster, absent, PROGRAM + everything)["placements"][0]["worker_id"]
        other = next(worker for worker in cluster.workers if worker.id != home)
        copies = Sink(cluster.broker.port, ["out/0"])
        source = Source(cluster.broker.port, ["in/0"]).publish(20)
        copies.wait_distinct(20)
        said = f'state=starting error="http://127.0.0.1:{absent.port}: connection refused"'
        trials = lambda: {line.split("epoch=")[1].split()[0] for line in other.process.lines if said in line}
        wait_until(lambda: len(trials()) >= 3, 60, "three trials")
        placement = cluster.api().get("pipeline-groups/g").json["placements"][0]
        assert (placement["worker_id"], placement["epoch"], copies.count) == (home, 1, 20)
        server = Server(absent.port)
        wait_until(lambda: sorted(set(server.taken())) == hot(source), 60, "what has waited")
        copies.close()
        source.close()
        server.stop()
