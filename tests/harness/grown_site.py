"""Runs the commands of docs/operations/grow.md. Loopback addresses stand for the three machines."""
import contextlib
import os
import re
import subprocess

from .certificates import client_context
from .cluster import RELAXED_PINGS, binary
from .http import Api
from .process import ROOT, Process, free_port, wait_until


class GrownSite(contextlib.ExitStack):
    """`folder` contains the folder `site`. The scripts `prepare`, `move` and `check` are those of the guide."""

    def __init__(self, folder):
        super().__init__()
        self.folder, self.port, self.machines, self.api = folder, free_port(3), {}, None
        guide = (ROOT / "docs/operations/grow.md").read_text().replace("10.0.0.", "127.0.0.")
        guide = re.sub(r"\b(9100|9000)\b", lambda found: str(self.port + (found[0] == "9000") * 2), guide)
        self.prepare, self.move, self.daemons, self.check = re.findall(r"```sh\n(.*?)```", guide, re.S)

    def shell(self, script):
        path = f"{os.path.dirname(binary())}:{os.environ['PATH']}"
        environment = {"PATH": path, "PERUN_TIMEOUT": "60", "PERUN_WAIT": "60"}
        done = subprocess.run(
            ["bash", "-ec", script], cwd=self.folder, env=environment, capture_output=True, text=True, timeout=180
        )
        assert done.returncode == 0, done
        return done.stdout

    def client(self, script):
        """Runs client commands with the guide's variables."""
        return self.shell("".join(re.findall(r"^export .*\n", self.check, re.M)) + script)

    def start(self):
        """Starts all machines, and waits until the cluster can lose one."""
        for number in 1, 2, 3:
            self.machines[number] = []
            for line in self.daemons.splitlines():
                argv = [binary(), *line.split()[1:], *RELAXED_PINGS]
                daemon = Process(f"{argv[3]}{number}", argv, self.folder, cwd=self.folder / f"m{number}").start()
                self.callback(daemon.stop)
                self.machines[number].append(daemon)
        key = (self.folder / "admin.key").read_text().strip()
        self.api = Api(f"https://127.0.0.2:{self.port}", key, tls=client_context(self.folder))
        self.wait_redundant()

    def wait_redundant(self):
        def is_redundant():
            voters = [member["role"] for member in self.api.get("members").json["members"]].count("voter")
            placements = self.api.get("pipeline-groups/site").json["placements"]
            return voters == 3 and all((p["standby"] or {}).get("in_sync") for p in placements)

        wait_until(is_redundant, 90, "three voters and the standbys")

    def kill(self, *numbers):
        for number in numbers:
            for daemon in self.machines[number]:
                daemon.kill()

    def has_backlog(self):
        """Returns True also if the row of a pipeline is missing from the metrics."""
        rows = self.api.get("metrics").json["pipelines"]
        placements = self.api.get("pipeline-groups/site").json["placements"]
        return len(rows) < len(placements) or any("backlogs" in row for row in rows)

    def has_lost_state(self):
        return any(" state_lost " in line for daemons in self.machines.values() for d in daemons for line in d.lines)
