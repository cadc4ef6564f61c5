"""Runs Debian's nats-server, and speaks enough of its protocol to manage, fill and read streams."""
import contextlib
import itertools
import json
import socket

from .logs import PARTITIONS, Log, Record
from .process import Process, free_port, wait_until

PASSWORD = "correct-password"
USERS = f'authorization {{ users: [{{user: perun, password: "{PASSWORD}"}}] }}'


class Server:
    def __init__(self, folder, name="nats", settings=USERS, port=None, limits=""):
        self.folder, self.name, self.port = folder, name, port or free_port()
        (folder / f"{name}.conf").write_text(
            f"server_name: {name}\nlisten: 127.0.0.1:{self.port}\nmax_payload: 2MB\n"
            f'jetstream {{ store_dir: "{name}-store", limits {{ {limits} }} }}\n{settings}\n'
        )

    def start(self):
        argv = ["nats-server", "-c", f"{self.name}.conf"]
        self.process = Process(self.name, argv, self.folder, cwd=self.folder).start()
        self.process.wait_line("Server is ready", 60)
        return self

    def stop(self):
        self.process.stop()


class Client(contextlib.ExitStack):
    """Raises OSError if the server does not respond, and ValueError if it responds with an error."""

    def __init__(self, port, timeout=30):
        super().__init__()
        self.socket = self.enter_context(socket.create_connection(("127.0.0.1", port), timeout))
        self.lines = self.enter_context(self.socket.makefile("rb"))
        self.inbox = f"_INBOX.test{self.socket.getsockname()[1]}"
        login = {"user": "perun", "pass": PASSWORD, "verbose": False, "headers": True, "no_responders": True}
        self.socket.sendall(f"CONNECT {json.dumps(login)}\r\nSUB {self.inbox} 1\r\n".encode())

    def encode(self, subject, payload, headers=None):
        if not headers:
            return f"PUB {subject} {self.inbox} {len(payload)}\r\n".encode() + payload + b"\r\n"
        head = ("NATS/1.0\r\n" + "".join(f"{name}: {value}\r\n" for name, value in headers.items()) + "\r\n").encode()
        sizes = f"{len(head)} {len(head) + len(payload)}"
        return f"HPUB {subject} {self.inbox} {sizes}\r\n".encode() + head + payload + b"\r\n"

    def receive(self):
        """Returns (subject, payload, headers)."""
        for line in self.lines:
            verb, *fields = line.decode().split()
            if verb == "PING":
                self.socket.sendall(b"PONG\r\n")
            elif verb in ("MSG", "HMSG"):
                data, split = self.lines.read(int(fields[-1]) + 2)[:-2], int(fields[-2]) if verb == "HMSG" else 0
                headers = dict(pair.split(": ", 1) for pair in data[:split].decode().split("\r\n")[1:] if pair)
                return fields[0], data[split:], headers
        raise ConnectionError("the server closed the connection")

    def request_all(self, messages):
        self.socket.sendall(b"".join(itertools.starmap(self.encode, messages)))
        responses = [json.loads(self.receive()[1]) for _ in messages]
        if errors := [response for response in responses if "error" in response]:
            raise ValueError(errors[0])
        return responses

    def api(self, subject, **body):
        return self.request_all([(f"$JS.API.{subject}", json.dumps(body).encode() if body else b"")])[0]

    def read(self, stream):
        consumer = self.api(f"CONSUMER.CREATE.{stream}", stream_name=stream, config={"ack_policy": "none"})
        return self.fetch(stream, consumer["name"], consumer["num_pending"])

    def fetch(self, stream, consumer, count):
        self.socket.sendall(self.encode(f"$JS.API.CONSUMER.MSG.NEXT.{stream}.{consumer}", b"%d" % count))
        return [self.receive() for _ in range(count)]


class JetStream(Log):
    """A topic is a stream with the subjects NAME.PARTITION.KEY."""

    kind, key, id_header, is_exactly_once = "nats", "topic(2)", "Nats-Msg-Id", True

    def __init__(self, folder, settings=USERS, limits=""):
        super().__init__()
        self.server = Server(folder, settings=settings, limits=limits).start()
        self.callback(self.server.stop)

    def api(self, subject, **body):
        with Client(self.server.port) as client:
            return client.api(subject, **body)

    def params(self):
        return {"servers": f"nats://127.0.0.1:{self.server.port}", "username": "perun", "password": PASSWORD}

    def create(self, name, **config):
        self.api(f"STREAM.CREATE.{name}", name=name, subjects=[f"{name}.>"], **config)

    def filter(self, name):
        return f"{name}.>"

    def partition_filters(self, name):
        return [f"{name}.{partition}.*" for partition in range(PARTITIONS)]

    def destination(self, name, key):
        return f'topic: "{name}.0.${{{key}}}"'

    def produce(self, name, records):
        with Client(self.server.port) as client:
            client.request_all([(f"{name}.{r.partition}.{r.key}", r.value, r.headers) for r in records])

    def consume(self, name):
        with Client(self.server.port) as client:
            return [Record(value, 0, subject.split(".")[-1], headers) for subject, value, headers in client.read(name)]

    def expire(self, name):
        self.api(f"STREAM.PURGE.{name}")

    def recreate(self, name):
        self.api(f"STREAM.DELETE.{name}")
        self.create(name)

    def delete_commits(self, name):
        self.expire("KV_perun_positions")

    @contextlib.contextmanager
    def outage(self):
        self.server.process.terminate()
        try:
            yield
        finally:
            self.server.start()
            wait_until(lambda: self.api("INFO"), 30, "JetStream")
