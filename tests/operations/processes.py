"""The cluster as real processes with default options, and Mosquitto with the shipped configuration."""
import contextlib
import select
import signal
import socket
import time

from tests.drills.wall import Wall
from tests.harness.cluster import Cluster
from tests.harness.process import fatal_errors, wait_until
from tests.operations import mqtt
from tests.operations.steps import NODES, WORKERS


class ProcessCluster:
    def __init__(self, folder):
        self.cluster = Cluster(coordinators=3, workers=3, keep=folder, relaxed_timeouts=False)
        self.nodes = dict(zip(NODES, self.cluster.coordinators + self.cluster.workers))
        urls = self.cluster.peer_urls
        for i, worker in enumerate(self.cluster.workers):
            worker.home = None
            worker.flags += ["--coordinator", ",".join(urls[i:] + urls[:i]), "--state-dir", folder / worker.id]
        self.wall = Wall(self.cluster)
        self.cluster.start()
        self.broker_address = {"host": self.cluster.broker.host, "port": str(self.cluster.broker.port)}
        self.on_output = None
        self.session = mqtt.Session(lambda message: self.on_output(message))
        self.publish = self.session.publish
        self._connect()
        self.started = time.monotonic()

    def close(self):
        self.cluster.stop()

    def _connect(self):
        self.socket = socket.create_connection((self.cluster.broker.host, self.cluster.broker.port))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.buffer = bytearray()
        self.session.output = bytearray(mqtt.client_handshake("operations", "out/#"))

    def _disconnect(self):
        """Returns when the broker has read every PUBCOMP. After a restart, Mosquitto 2.0 would otherwise publish
        completed QoS 2 messages again if more than max_inflight_messages were in flight to this subscriber."""
        self.socket.sendall(self.session.take_output() + mqtt.packet(mqtt.DISCONNECT))
        self.socket.settimeout(60)
        while self.socket.recv(1 << 20):
            pass
        self.socket.close()
        self.socket = None

    def now(self):
        return time.monotonic() - self.started

    def run(self, seconds):
        end = self.now() + seconds
        while (left := end - self.now()) > 0:
            if self.socket:
                self.socket.sendall(self.session.take_output())
            if select.select([self.socket] if self.socket else [], [], [], left)[0]:
                data = self.socket.recv(1 << 20)
                assert data, "the broker closed the test's connection"
                self.buffer += data
                for received in mqtt.take_packets(self.buffer):
                    self.session.receive(*received)
        assert not fatal_errors, [f"{process.name}: {process.lines[at]}" for process, at in fatal_errors]

    def request(self, node, method, path, body):
        with contextlib.suppress(ConnectionError):
            response = self.nodes[node].api.request(method, path, body, timeout=60 if node in WORKERS else 2)
            return response.status, response.json
        return 0, None

    def is_alive(self, node):
        status = self.nodes[node].process.returncode
        assert status in (None, 0, -signal.SIGKILL, -signal.SIGTERM), f"{node} exited with status {status}"
        return status is None

    def start(self, node):
        self.nodes[node].process.start()

    def kill(self, node):
        self.nodes[node].kill()

    def terminate(self, node):
        self.nodes[node].process.signal(signal.SIGTERM)

    def pause(self, node):
        self.nodes[node].process.signal(signal.SIGSTOP)

    def resume(self, node):
        self.nodes[node].process.signal(signal.SIGCONT)

    def set_isolated(self, nodes):
        self.wall.isolate_only([self.nodes[node] for node in nodes])

    def stop_broker(self):
        """Waits until all inputs are acknowledged, because a retransmitted input could be counted twice."""

        def is_acknowledged():
            self.run(0.005)
            return not self.session.queue and not self.session.inflight

        wait_until(is_acknowledged, what="the broker to acknowledge all inputs", every=0)
        self._disconnect()
        self.cluster.broker.process.terminate()

    def start_broker(self):
        self.cluster.broker.start()
        self._connect()
