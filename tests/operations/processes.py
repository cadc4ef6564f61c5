"""The cluster or `perun run` as real processes with default options, and the real servers that a deployment uses."""
import collections
import contextlib
import os
import signal
import subprocess
import time

from tests.harness.certificates import create_ca
from tests.harness.cluster import Cluster
from tests.harness.preload import PowerCut, faulty_sin, full_disk
from tests.harness.process import fatal_errors
from tests.harness.run_process import RunProcess
from tests.operations.connectors import servers_of
from tests.operations.servers import SERVERS, MqttServer
from tests.operations.steps import NODES, WORKERS


class ProcessCluster(contextlib.ExitStack):
    is_simulated, has_devices = False, True

    def __init__(self, folder, deployment):
        super().__init__()
        self.folder, self.deployment, self.on_output = folder, deployment, None
        self.started = time.monotonic()
        self.crashing = None  # The worker that a rule is about to crash.
        self.power, self.kills = {}, collections.Counter()  # By worker.

    def open(self):
        certificates = self.folder if self.deployment.has_tls else None
        if certificates:
            create_ca(certificates)
        self.broker = self.enter_context(MqttServer(self.folder, certificates))
        self.servers, self.tick_end_s = {"broker": self.broker}, 0
        for name, server_type in SERVERS.items():
            if any(name in servers_of(rule) for rule in self.deployment.rules):
                self.servers[name] = self.enter_context(server_type(self.folder))
        self.connectors = {name: spec for server in self.servers.values() for name, spec in server.connectors.items()}
        self.open_nodes(certificates)
        self.started = time.monotonic()

    def open_nodes(self, certificates):
        env = {"LD_PRELOAD": ":".join(fault()["LD_PRELOAD"] for fault in (faulty_sin, full_disk))}
        options = {"keep": self.folder, "relaxed_timeouts": False, "certificates": certificates, "env": env}
        cluster = Cluster(3, 3, broker=False, **options)
        self.callback(cluster.check_logs)
        self.callback(cluster.stop)
        self.nodes = dict(zip(NODES, cluster.nodes()))
        urls = cluster.peer_urls
        for i, worker in enumerate(cluster.workers):
            worker.home = None
            worker.flags += ["--coordinator", ",".join(urls[i:] + urls[:i]), "--state-dir", self.state_dir(worker.id)]
        self.wall = cluster.add_wall()
        for worker in cluster.workers:
            power = self.power[worker.id] = PowerCut(self.folder / f"{worker.id}-power")
            own = power.env | {"LD_PRELOAD": f"{env['LD_PRELOAD']}:{power.env['LD_PRELOAD']}"}
            worker.prefix = [*worker.prefix, "env", *(f"{name}={value}" for name, value in own.items())]
        cluster.start()

    def state_dir(self, node):
        return self.folder / node

    def now(self):
        return time.monotonic() - self.started

    def _poll(self, server):
        for message in server.poll():
            self.on_output(message)

    def run(self, seconds):
        self.tick_end_s = end = self.now() + seconds
        for server in self.servers.values():
            self._poll(server)
        self.broker.exchange(0)
        while (left := end - self.now()) > 0:
            self.broker.exchange(left)
        self._poll(self.broker)
        errors = [f"{process.name}: {process.lines[at]}" for process, at in fatal_errors]
        fatal_errors.clear()
        assert not errors, errors

    def publish(self, server, topic, payload, *options):
        self.servers[server].publish(topic, payload, *options)

    def is_test_behind(self):
        """True while inputs wait in the test's own MQTT connection, which all pipelines share. Also true after a tick
        that overran by seconds, during which the test neither published inputs nor read most sinks."""
        return len(self.broker.session.queue) > 1000 or self.now() > self.tick_end_s + 3

    def api(self, node):
        return self.nodes[node].api

    def process(self, node):
        return self.nodes[node].process

    def usage(self, node):
        """Describes the resources of a node. The process id shows whether the node has restarted."""
        process = self.process(node)
        folder = self.state_dir(node) if node in WORKERS else self.nodes[node].data_dir
        # du fails if a file disappears meanwhile, but still prints the total.
        disk_kib = int(subprocess.run(["du", "-sk", folder], capture_output=True, check=False).stdout.split()[0])
        return (
            f"pid {process.pid}  memory {process.rss_bytes() / 2**20:.1f} MiB  "
            f"descriptors {process.fd_count()}  disk {disk_kib / 1024:.1f} MiB"
        )

    def request(self, node, method, path, body):
        with contextlib.suppress(ConnectionError):
            response = self.api(node).request(method, path, body, timeout=60 if node in WORKERS else 2)
            return response.status, response.json
        return 0, None

    def is_alive(self, node):
        status = self.process(node).returncode
        is_expected = status in (None, 0, -signal.SIGKILL, -signal.SIGTERM) or node == self.crashing
        assert is_expected, f"{node} exited with status {status}"
        return status is None

    def start(self, node):
        self.process(node).start()

    def kill(self, node):
        """Every second kill of a worker is a power failure, which also loses its unsynced writes."""
        self.process(node).kill()
        self.kills[node] += 1
        if node in self.power and self.kills[node] % 2 == 1:
            self.power[node].cut(self.state_dir(node))

    def terminate(self, node):
        self.process(node).signal(signal.SIGTERM)

    def pause(self, node):
        self.process(node).signal(signal.SIGSTOP)

    def resume(self, node):
        self.process(node).signal(signal.SIGCONT)

    def set_isolated(self, nodes, links):
        self.wall.isolate_only([self.nodes[n] for n in nodes], [[self.nodes[n] for n in link] for link in links])

    def stop_server(self, server):
        self.servers[server].stop()

    def start_server(self, server):
        self.servers[server].start()

    def read_broker_save(self):
        return self.broker.broker.saved.read_bytes()

    def write_broker_save(self, saved):
        self.broker.broker.saved.write_bytes(saved)

    def set_password(self, server, password):
        self.servers[server].set_password(password)

    def set_slow(self, server, is_slow):
        self.servers[server].is_slow = is_slow


class ProcessSite(ProcessCluster):
    """`perun run --watch` on a folder that starts empty. Its only node is "run"."""

    has_devices = False

    def open_nodes(self, _certificates):
        self.files = self.folder / "site"
        self.files.mkdir()
        self.site = RunProcess(self.folder, self.files, "--watch", "--log-level", "info", env=full_disk())
        self.callback(self.site.stop)
        self.site.start()

    def state_dir(self, _node):
        return self.files / ".perun"

    def signal_child(self, name, number):
        """Does nothing while that child is not running."""
        with contextlib.suppress(OSError):
            for command, pid in self.site.children().items():
                if f"perun-{name}".startswith(command):  # The kernel truncates the command.
                    os.kill(pid, number)

    def api(self, _node):
        return self.site.api

    def process(self, _node):
        return self.site
