"""The backend that runs the nodes of a Cluster as containers of a Compose project.

The test runs inside the project's network. It addresses nodes by service name and controls them through the Docker
API."""
import os
import signal
import socket
import threading
import time

from . import engine
from .compose_wall import ContainerWall
from .process import TIMEOUT_S_MIN, Process, Skip, wait_until

BROKER = "mosquitto"
EXIT_BY_SIGNAL = 128


class ContainerProcess(Process):
    """One run of a container's main process, from start to exit."""

    def __init__(self, container, log_dir):
        super().__init__(container.service, [], log_dir)
        self.container = container
        self.was_stopped = False  # True if the test has ended this run.

    def start(self):
        """Starts the container. If Compose has already started it, reads its output from the beginning."""
        since_ns = 0 if self.container.is_running() else time.time_ns()
        self.container.start()
        self.was_stopped = False
        self._reader = threading.Thread(target=self._follow, args=(since_ns,), daemon=True)
        self._reader.start()
        return self

    def _follow(self, since_ns):
        rest = b""
        with open(self.log_path, "ab", buffering=0) as log:
            for chunk in self.container.follow(since_ns):
                log.write(chunk)
                *complete_lines, rest = (rest + chunk).split(b"\n")
                for line in complete_lines:
                    self._add_line(line)

    @property
    def pid(self):
        raise Skip("requires a process id, which is not available for containers")

    def is_alive(self):
        return self.container.is_running()

    def kill(self):
        self.was_stopped = True
        self.container.kill()
        self.wait(60)

    def signal(self, number):
        self.container.kill(signal.Signals(number).name)

    @property
    def returncode(self):
        state = self.container.inspect()["State"]
        return None if state["Running"] else self._code(state["ExitCode"])

    @staticmethod
    def _code(exit_code):
        """Converts Docker's exit code for a killed process (128 + signal) to Python's convention (-signal)."""
        return EXIT_BY_SIGNAL - exit_code if exit_code > EXIT_BY_SIGNAL else exit_code

    def wait(self, timeout=TIMEOUT_S_MIN):
        code = self._code(self.container.wait(timeout))
        self._reader.join(5)
        return code

    def terminate(self, timeout=TIMEOUT_S_MIN):
        self.was_stopped = True
        self.container.stop(int(timeout))
        return self.wait(60)

    def freeze(self):
        self.container.pause()
        self.is_frozen = True

    def thaw(self):
        self.container.unpause()
        self.is_frozen = False

    def stop(self):
        if self._reader is not None:
            if self.is_alive():
                self.kill()
            self._reader.join(5)

    def rss_bytes(self):
        return int(self.container.run("cat", "/proc/1/statm").split()[1]) * os.sysconf("SC_PAGESIZE")

    def fd_count(self):
        return len(self.container.run("ls", "/proc/1/fd").split())


class ContainerBroker:
    def __init__(self, container, folder):
        self.host, self.port = BROKER, 1883
        self.process = ContainerProcess(container, folder)
        # The IP address must stay the same across restarts. Load generators connect by address, because resolving the
        # name of a stopped container takes seconds.
        self.address = None

    def start(self):
        since = len(self.process.lines)
        self.process.start()
        self.process.wait_line("running", 20, since=since)
        wait_until(lambda: socket.create_connection((self.host, self.port), 3).close() or True, what="the broker")
        now = self.process.container.address()
        assert self.address in (None, now), f"the broker's address changed from {self.address} to {now}"
        self.address = now
        return self

    def stop(self):
        self.process.stop()


class Containers:
    """Uses the project in the environment variable PROJECT, which e2e.sh creates. See cluster.Processes."""

    is_local = False

    def __init__(self):
        self.project = os.environ["PROJECT"]
        self.containers = engine.containers(self.project)

    def name_of(self, role, number):
        if f"{role}-{number}" not in self.containers:
            raise Skip(f"the Compose file has no {role}-{number}")
        return f"{role}-{number}"

    def host_of(self, name):
        return name

    def new_port(self, role):
        return 9100 if role == "coordinator" else 9000

    def home_of(self, number, coordinators):
        command = self.containers[self.name_of("worker", number)].inspect()["Config"]["Cmd"]
        return next(c for c in coordinators if c.url == command[command.index("--coordinator") + 1])

    def new_process(self, node):
        return ContainerProcess(self.containers[node.name], node.cluster.folder)

    def new_broker(self, folder):
        return ContainerBroker(self.containers[BROKER], folder)

    def prepare(self):
        """Empties the volumes, which the previous cluster has used."""
        volumes = sorted({v for container in self.containers.values() for v in container.volumes()})
        binds = [f"{v}:/volumes/{n}" for n, v in enumerate(volumes)]
        engine.run_helper(self.project, ["sh", "-c", "rm -rf /volumes/*/*"], Binds=binds, CapAdd=["DAC_OVERRIDE"])

    def can_partition_network(self):
        return True

    def new_wall(self, _cluster):
        return ContainerWall(self.project)
