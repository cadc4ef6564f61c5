"""Starts `perun run` and finds its child processes."""
import pathlib

from .cluster import RELAXED_PINGS, binary
from .http import Api
from .process import Process, free_port


class RunProcess(Process):
    """A `perun run` process on a free port. `folder` is its working directory."""

    def __init__(self, folder, *argv, env=None, name="run"):
        self.port = free_port(2)
        self.url = f"http://127.0.0.1:{self.port}"
        self.api = Api(self.url)
        patient = {"PERUN_WAIT": 30, "PERUN_TIMEOUT": 60, "PERUN_PING_MISSES": RELAXED_PINGS[1], **(env or {})}
        super().__init__(name, [binary(), "run", "--port", self.port, *argv], folder, env=patient, cwd=folder)

    def __enter__(self):
        """Starts the site and waits until it has applied its files."""
        self.lines = []
        self.start().wait_line("Press Ctrl-C to stop", 60)
        return self

    def __exit__(self, *_):
        self.stop()

    def children(self):
        """Maps the names of the child processes, such as "perun-worker", to their process ids."""
        pids = pathlib.Path(f"/proc/{self.pid}/task/{self.pid}/children").read_text().split()
        return {pathlib.Path(f"/proc/{pid}/comm").read_text().strip(): int(pid) for pid in pids}

    @property
    def worker_pid(self):
        return self.children()["perun-worker"]


def start_program(folder, *argv, name="run"):
    """Starts a site that prints the complete log of its daemons."""
    return RunProcess(folder, "--log-level", "info", *argv, name=name).start()
