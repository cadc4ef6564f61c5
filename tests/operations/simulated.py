"""The cluster in the deterministic simulator (sim_server.c), with two model brokers."""
import collections
import contextlib
import copy
import json
import pathlib
import shutil
import subprocess

from tests.harness.cluster import binary
from tests.harness.preload import full_disk
from tests.harness.process import DIES_WITH_PARENT
from tests.operations import mqtt
from tests.operations.connectors import LOGIN, SERVER_OF
from tests.operations.steps import NODES, WORKERS

OPERATOR, HOSTS = "w5", {"broker": "w4", "remote": "w6"}
SLOW_BYTES_S = 50000


class RemoteBroker(mqtt.Broker):
    """Reads at a limited rate while it is slow."""

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.is_slow, self.busy_until_s = False, 0
        self.unread = collections.deque()

    def receive(self, stream, data):
        self.unread.extend((stream, data[at : at + 1000]) for at in range(0, len(data), 1000))

    def read(self, now_s):
        while self.unread and not (self.is_slow and self.busy_until_s > now_s):
            stream, data = self.unread.popleft()
            self.busy_until_s = max(self.busy_until_s, now_s - 0.05) + self.is_slow * len(data) / SLOW_BYTES_S
            super().receive(stream, data)


class SimulatedCluster(contextlib.ExitStack):
    is_simulated, has_devices = True, False
    connectors = {name: ("mqtt", {"host": HOSTS[SERVER_OF[name]], "port": 1883, **LOGIN}) for name in ("mq", "far")}

    def __init__(self, folder, deployment):
        super().__init__()
        self.folder, self.seed, self.on_output = folder, deployment.seed, None
        self.time_s, self.response, self.alive = 0, None, set(NODES)
        callbacks = (
            lambda stream, data: self._command("send", stream, data.hex()),
            lambda stream: self._command("close", stream),
            lambda message: self.on_output(message),
        )
        self.broker, self.remote = (kind(*callbacks, LOGIN["password"]) for kind in (mqtt.Broker, RemoteBroker))
        self.broker_on = {HOSTS["broker"]: self.broker, HOSTS["remote"]: self.remote}
        self.broker_of = {}  # stream -> broker

    def open(self):
        with open(self.folder / "cluster.log", "wb") as log:
            argv = [*DIES_WITH_PARENT, "env", f"LD_PRELOAD={full_disk()['LD_PRELOAD']}"]
            argv += [pathlib.Path(binary()).with_name("sim_server"), str(self.seed)]
            pipe = subprocess.PIPE
            self.server = subprocess.Popen(argv, cwd=self.folder, stdin=pipe, stdout=pipe, stderr=log, text=True)
        self.callback(self.server.wait)
        self.callback(self.server.kill)

    def _command(self, *words):
        self.server.stdin.write(" ".join(words) + "\n")

    def _run(self, ms):
        self.broker.flush()
        self.remote.read(self.time_s)
        self.remote.flush()
        self._command("run", str(ms))
        self.server.stdin.flush()
        for line in self.server.stdout:
            event, subject, data = line.split(" ")
            if event == "now":
                self.time_s = int(subject) / 1000
                return
            if event == "accepted":
                self.broker_of[subject] = self.broker_on[bytes.fromhex(data).decode()]
            elif event == "data":
                self.broker_of[subject].receive(subject, bytes.fromhex(data))
            elif event == "closed":
                self.broker_of[subject].disconnect(subject)
            elif event == "exited":
                self.alive.discard(subject)
            else:
                self.response = int(subject), json.loads(bytes.fromhex(data) or "null")
        raise AssertionError(f"the simulator exited with status {self.server.wait()}")

    def state_dir(self, node):
        return self.folder / node

    def now(self):
        return self.time_s

    def run(self, seconds):
        end = self.time_s + seconds
        while self.time_s < end:
            self._run(max(1, round((end - self.time_s) * 1000)))

    def is_test_behind(self):
        return False  # Sending and receiving take no simulated time.

    def request(self, node, method, path, body):
        self.response = None
        base = "9000/api/v1/pipelines" if node in WORKERS else "9100/api/v1/cluster"
        self._command(method, f"http://{node}:{base}/{path}", *([json.dumps(body)] if body else []))
        while self.response is None:
            self._run(100)
        return self.response

    def publish(self, _server, topic, payload, is_retained=False):
        self.broker.route(mqtt.Message(topic, payload, None), is_retained)

    def is_alive(self, node):
        return node in self.alive

    def start(self, node):
        self._command("start", node)
        self.alive.add(node)

    def kill(self, node):
        """The simulator closes a killed worker to free it, so the disk is restored to its content before the kill."""
        disk, saved = self.state_dir(node), self.folder / "saved"
        if node in WORKERS:
            self._run(0)
            shutil.copytree(disk, saved)
        self._command("kill", node)
        self.alive.discard(node)
        if node in WORKERS:
            self._run(0)
            shutil.rmtree(disk)
            saved.rename(disk)

    def terminate(self, node):
        self._command("terminate", node)

    def pause(self, node):
        self._command("pause", node)

    def resume(self, node):
        self._command("resume", node)

    def set_isolated(self, nodes, links):
        self._command("heal")
        for node in nodes:
            for other in [*NODES, *HOSTS.values(), OPERATOR]:
                if other != node and (node, other) not in links and (other, node) not in links:
                    self._command("partition", node, other)

    def stop_server(self, server):
        self.remote.read(self.time_s)
        broker = self.broker_on[HOSTS[server]]
        for stream in list(broker.connected):
            broker.disconnect(stream)
        self._command("kill", HOSTS[server])

    def start_server(self, server):
        self._command("start", HOSTS[server])

    def read_broker_save(self):
        return copy.deepcopy(self.broker.sessions, {id(self.broker): self.broker})

    def write_broker_save(self, saved):
        self.broker.sessions = saved

    def set_password(self, server, password):
        self.broker_on[HOSTS[server]].password = password

    def set_slow(self, _server, is_slow):
        self.remote.is_slow = is_slow
