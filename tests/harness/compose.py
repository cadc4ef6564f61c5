"""A cluster of containers with the same interface as cluster.Cluster, so that fault drills can run on either."""
import concurrent.futures
import os
import pathlib
import shutil
import signal
import tempfile
import threading
import time

from . import engine
from .cluster import Cluster, Coordinator, Worker
from .http import Api
from .phases import Skip
from .process import FATAL_MARKERS, TIMEOUT_S_MIN, Process, fatal_errors, wait_until

BROKER = "mosquitto"
TOOLS_IMAGE = f"perun-driver:{os.environ.get('PERUN_IMAGE_TAG', 'local')}"
EXIT_BY_SIGNAL = 128


class ContainerProcess(Process):
    """One run of a container's main process, from start to exit."""

    def __init__(self, container, log_dir, lines=()):
        super().__init__(container.service, [], log_dir)
        self.container = container
        self.lines = list(lines)

    def start(self):
        since_ns = time.time_ns()
        self.container.start()
        self._reader = threading.Thread(target=self._follow, args=(since_ns,), daemon=True)
        self._reader.start()
        return self

    def _follow(self, since_ns):
        rest = b""
        with open(self.log_path, "ab", buffering=0) as log:
            for chunk in self.container.follow(since_ns):
                log.write(chunk)
                *complete_lines, rest = (rest + chunk).split(b"\n")
                with self._changed:
                    for line in complete_lines:
                        self.lines.append(line.decode(errors="replace"))
                        if any(word in self.lines[-1] for word in FATAL_MARKERS):
                            fatal_errors.append((self, len(self.lines) - 1))
                    self._changed.notify_all()

    @property
    def pid(self):
        raise Skip("requires a process id, which is not available for containers")

    def is_alive(self):
        return self.container.is_running()

    def kill(self):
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


class ContainerCoordinator(Coordinator):
    def __init__(self, cluster, container):
        self.cluster, self.container = cluster, container
        self.name = container.service
        self.id = int(self.name.rsplit("-", 1)[1])
        self.port, self.raft_port = 9100, 9101
        self.url = f"http://{self.name}:{self.port}"
        self.api = Api(self.url)
        self.process = None

    def start(self, wait=True):
        self.process = ContainerProcess(
            self.container, self.cluster.folder, self.process.lines if self.process else ()
        ).start()
        if wait:
            wait_until(lambda: self.api.get("/health").status == 200, 20, f"/health of {self.name}")
        return self


class ContainerWorker(Worker):
    def __init__(self, cluster, container, home):
        self.cluster, self.container, self.home = cluster, container, home
        self.id = container.service
        self.port = 9000
        self.url = f"http://{self.id}:{self.port}"
        self.api = Api(self.url, prefix="/api/v1/pipelines/")
        self.process = None

    def start(self):
        self.process = ContainerProcess(
            self.container, self.cluster.folder, self.process.lines if self.process else ()
        ).start()
        return self


class ContainerBroker:
    def __init__(self, cluster, container):
        self.host, self.port, self.container = BROKER, 1883, container
        self.process = ContainerProcess(container, cluster.folder)
        # The IP address must stay the same across restarts. Load generators connect by address, because resolving the
        # name of a stopped container takes seconds.
        self.address = None

    def start(self):
        since = len(self.process.lines)
        self.process.start()
        self.process.wait_line("running", 20, since=since)
        now = self.container.address()
        assert self.address in (
            None,
            now,
        ), f"the broker's address changed from {self.address} to {now} during the restart"
        self.address = now
        return self

    def stop(self):
        self.process.stop()


class ComposeCluster(Cluster):
    """Context manager for containers of the Compose project named by the PROJECT environment variable. The containers
    start with empty volumes and are killed on exit."""

    def __init__(self, coordinators=3, workers=4, **options):
        if options:
            raise Skip(f"the container runner does not support the options {', '.join(sorted(options))}")
        self.project = os.environ["PROJECT"]
        self.parts = engine.containers(self.project)
        self.folder = pathlib.Path(tempfile.mkdtemp(prefix="perun-"))
        self.keep_files, self.key = False, None
        names = [f"coordinator-{n + 1}" for n in range(coordinators)], [f"worker-{n + 1}" for n in range(workers)]
        missing = [n for n in sum(names, []) if n not in self.parts]
        if missing:
            raise Skip(f"the compose file has no {', '.join(missing)}")
        self.broker = ContainerBroker(self, self.parts[BROKER])
        self.coordinators = [ContainerCoordinator(self, self.parts[n]) for n in names[0]]
        self.peer_urls = [c.url for c in self.coordinators]
        self.workers = [ContainerWorker(self, self.parts[n], self._home(n)) for n in names[1]]

    def _home(self, worker):
        """Returns the coordinator that the worker's --coordinator flag refers to."""
        command = self.parts[worker].inspect()["Config"]["Cmd"]
        return next(c for c in self.coordinators if c.url == command[command.index("--coordinator") + 1])

    def start(self):
        self._kill_all()
        self._empty_volumes()
        with concurrent.futures.ThreadPoolExecutor(max_workers=4) as pool:
            list(pool.map(lambda part: part.start(), [self.broker]))
            list(pool.map(lambda c: c.start(wait=False), self.coordinators))
        for coordinator in self.coordinators:
            wait_until(lambda c=coordinator: c.api.get("/health").status == 200, 30, f"/health of {coordinator.name}")
        self.wait_leader(30)
        with concurrent.futures.ThreadPoolExecutor(max_workers=4) as pool:
            list(pool.map(lambda w: w.start(), self.workers))
        self.wait_workers_ready(30)
        return self

    def stop(self):
        self._kill_all()
        for part in [*self.workers, *self.coordinators, self.broker]:
            if part.process:
                part.process.stop()
        shutil.rmtree(self.folder, ignore_errors=True)

    def _kill_all(self):
        def kill(container):
            if container.is_running():
                container.kill()
                container.wait()

        with concurrent.futures.ThreadPoolExecutor(max_workers=4) as pool:
            list(pool.map(kill, self.parts.values()))

    def _empty_volumes(self):
        volumes = sorted({v for container in self.parts.values() for v in container.volumes()})
        argv = ["sh", "-c", "rm -rf /volumes/*/*"]
        engine.run_helper(
            self.project,
            TOOLS_IMAGE,
            argv,
            Binds=[f"{v}:/volumes/{n}" for n, v in enumerate(volumes)],
            CapAdd=["DAC_OVERRIDE"],
        )
