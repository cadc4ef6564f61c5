"""The real servers behind the connectors. Each can be stopped and started, and reads the outputs that it receives.

`connectors` maps the name of each connector to its type and parameters. poll() returns the new outputs as Messages.
A server that can be a source also has publish(), which queues inputs while the server is down.
set_password() requires a running server, and takes effect at the latest with its next start."""
import contextlib
import json
import select
import signal
import socket
import subprocess
import time

from tests.harness import nats
from tests.harness.broker import Broker
from tests.harness.postgres import Postgres
from tests.harness.process import free_port, wait_until
from tests.harness.webhook import Webhook
from tests.operations import mqtt
from tests.operations.connectors import LOGIN
from tests.operations.mqtt import Message


class MqttServer(contextlib.ExitStack):
    """Mosquitto with the shipped configuration. With `certificates`, the workers use a second listener with TLS.
    The workers log in, and the test is anonymous."""

    def __init__(self, folder, certificates, name="broker", connector="mq"):
        super().__init__()
        params, listener = dict(LOGIN), ""
        if certificates:
            params |= {"port": free_port(), "ca_file": str(certificates / "ca.crt")}
            listener = f"listener {params['port']} 127.0.0.1\n"
            listener += f"certfile {certificates}/server.crt\nkeyfile {certificates}/server.key"
        self.passwords = folder / f"{name}.passwords"
        self.set_password(LOGIN["password"])
        self.broker = Broker(folder, extra=f"password_file {self.passwords}\n{listener}", name=name)
        self.callback(self.broker.stop)
        self.connectors = {connector: ("mqtt", {"host": self.broker.host, "port": self.broker.port, **params})}
        self.received = []
        self.session = mqtt.Session(lambda message: self.received.append(message))
        self.publish = self.session.publish
        self.start()

    def set_password(self, password):
        subprocess.run(["mosquitto_passwd", "-b", "-c", self.passwords, LOGIN["username"], password], check=True)

    def start(self):
        self.broker.start()
        self.socket = socket.create_connection((self.broker.host, self.broker.port))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.buffer = bytearray()
        self.session.output = bytearray(mqtt.client_handshake("operations", "out/#"))

    def stop(self):
        """Waits until all inputs are acknowledged, because a retransmitted input could be counted twice."""

        def is_acknowledged():
            self.exchange(0.005)
            return not self.session.queue and not self.session.inflight

        wait_until(is_acknowledged, what="the broker to acknowledge all inputs", every=0)
        self._disconnect()
        self.broker.process.terminate()

    def _disconnect(self):
        """Returns when the broker has read every PUBACK, so that it redelivers only the results that were not read."""
        self.socket.sendall(self.session.take_output() + mqtt.packet(mqtt.DISCONNECT))
        self.socket.settimeout(60)
        while self.socket.recv(1 << 20):
            pass
        self.socket.close()
        self.socket = None

    def exchange(self, timeout_s):
        """Sends the pending packets, and waits for data from the broker."""
        if self.socket:
            self.socket.sendall(self.session.take_output())
        if select.select([self.socket] if self.socket else [], [], [], timeout_s)[0]:
            data = self.socket.recv(1 << 20)
            assert data, "the broker closed the test's connection"
            self.buffer += data
            for received in mqtt.take_packets(self.buffer):
                self.session.receive(*received)

    def poll(self):
        messages, self.received = self.received, []
        return messages


class RemoteBroker(MqttServer):
    """A second Mosquitto, which is only a sink. While it is slow, it runs for one poll in ten."""

    def __init__(self, folder):
        super().__init__(folder, None, "remote", "far")
        self.is_slow, self.polls = False, 0

    def poll(self):
        self.polls += 1
        if self.socket:
            self.broker.process.signal(signal.SIGSTOP if self.is_slow and self.polls % 10 else signal.SIGCONT)
        self.exchange(0)
        return super().poll()


class JetStreamServer(contextlib.ExitStack):
    """The stream `in` stores the inputs of all rules, and `out` stores their outputs. It stops gracefully."""

    def __init__(self, folder):
        super().__init__()
        self.log = self.enter_context(nats.JetStream(folder))
        self.log.create("in")
        self.log.create("out")
        self.connectors = {"js": ("nats", self.log.params())}
        self.inputs, self.last_sequence = [], 0
        self._connect()

    def _connect(self):
        self.client = self.enter_context(nats.Client(self.log.server.port))
        config = {"deliver_policy": "by_start_sequence", "opt_start_seq": self.last_sequence + 1}
        config |= {"ack_policy": "none", "inactive_threshold": 3600 * 10**9}
        self.consumer = self.client.api("CONSUMER.CREATE.out", stream_name="out", config=config)["name"]

    def start(self):
        self.log.server.start()
        wait_until(lambda: self.log.api("STREAM.INFO.in") and self.log.api("STREAM.INFO.out"), what="JetStream")
        self._connect()

    def stop(self):
        self.client.close()
        self.client = None
        self.log.server.process.terminate()

    def publish(self, subject, payload):
        self.inputs.append((subject, payload))

    def poll(self):
        if not self.client:
            return []
        self.client.request_all(self.inputs)
        self.inputs = []
        count = self.client.api("STREAM.INFO.out")["state"]["last_seq"] - self.last_sequence
        self.last_sequence += count
        records = self.client.fetch("out", self.consumer, count) if count else []
        return [Message(subject.replace(".", "/"), data, head.get("Nats-Msg-Id")) for subject, data, head in records]


class PostgresServer(contextlib.ExitStack):
    """All rules write to one table. The server stops as in a crash."""

    def __init__(self, _folder):
        super().__init__()
        self.db = self.enter_context(Postgres())
        self.db.sql("CREATE TABLE results (id bigserial, address text, result jsonb, _incomplete bool, perun_id text)")
        self.connectors = {"db": ("postgres", self.db.params())}
        self.start, self.stop = self.db.start, self.db.stop

    def set_password(self, password):
        self.db.admin(f"ALTER USER perun PASSWORD '{password}'")

    def poll(self):
        """Deletes the rows that it reads, because the transactions of different pipelines commit out of id order."""
        if self.db.connection.closed:
            return []
        payload = "json_build_object('result', result, '_incomplete', _incomplete)::text"
        rows = self.db.admin(f"DELETE FROM results RETURNING id, address, {payload}, perun_id")
        return [Message(*row[1:]) for row in sorted(rows)]


class WebServer(contextlib.ExitStack):
    """During an outage, the webhook closes each connection. In every second one, it responds with 400 instead."""

    def __init__(self, _folder):
        super().__init__()
        self.is_up, self.is_slow, self.webhook = True, False, self.enter_context(Webhook(self._respond))
        self.token, self.outages, self.refuses_until = LOGIN["password"], 0, 0
        params = {"url": self.webhook.url, "token": self.token}
        self.connectors = {"web": ("http", {**params, "parallel": 8}), "bulk": ("http", {**params, "batch": 100})}

    def set_password(self, password):
        self.token = password

    def _respond(self, request):
        # The 400s end only in a pause. A recovery during a preview would reorder results, which the oracle forbids.
        if self.outages % 2 and (not self.is_up or time.monotonic() < self.refuses_until):
            self.refuses_until = time.monotonic() + 0.1
            return 400
        if not self.is_up:
            raise ConnectionAbortedError
        if request.headers["Authorization"] != f"Bearer {self.token}":
            return 401
        if self.is_slow:
            time.sleep(0.2)
        return 200

    def start(self):
        self.is_up = True

    def stop(self):
        self.outages += 1
        self.is_up = False

    def poll(self):
        requests, messages = self.webhook.accepted[:], []
        del self.webhook.accepted[: len(requests)], self.webhook.requests[:]
        for request in requests:
            results = json.loads(request.body)
            results = results if request.path.endswith("_batch") else [results]
            identities = parse_identities(request.headers["Perun-Id"]) or [None] * len(results)
            for result, identity in zip(results, identities, strict=True):
                messages.append(Message(request.path[1:], json.dumps(result), identity))
        return messages


def parse_identities(header):
    """Expands a Perun-Id header such as `9f3c-5..7,12`."""
    identities, prefix = [], None
    for item in header.split(",") if header else []:
        new_prefix, _, numbers = item.strip().rpartition("-")
        prefix, bounds = new_prefix or prefix, numbers.split("..")
        identities += [f"{prefix}-{number}" for number in range(int(bounds[0]), int(bounds[-1]) + 1)]
    return identities


# The servers that run only if a deployment uses them.
SERVERS = {"remote": RemoteBroker, "jetstream": JetStreamServer, "postgres": PostgresServer, "webhook": WebServer}
