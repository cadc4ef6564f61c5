"""Runs the commands of docs/operations/grow.md. Loopback addresses stand for the machines."""
import contextlib
import os
import re
import shutil
import subprocess

from .certificates import client_context
from .cluster import RELAXED_PINGS, binary
from .http import Api
from .process import ROOT, Process, free_port, wait_until


class GrownSite(contextlib.ExitStack):
    """`folder` contains the folder `site`, and is the home directory of machine 1. Machine N has the subfolder mN."""

    def __init__(self, folder):
        super().__init__()
        self.folder, self.port, self.machines, self.started, self.api = folder, free_port(3), {}, [], None
        self.binary = binary()
        guide = (ROOT / "docs/operations/grow.md").read_text().replace("10.0.0.", "127.0.0.")
        blocks = re.findall(r"```sh\n(.*?)```", guide, re.S)
        self.advertise, self.invite, self.join, self.check, self.replace, self.rejoin, self.apply, self.rekey = blocks

    def home(self, number):
        home = self.folder if number == 1 else self.folder / f"m{number}"
        home.mkdir(exist_ok=True)
        return home

    def environment(self, number):
        patient = {"PERUN_TIMEOUT": "60", "PERUN_WAIT": "60", "PERUN_PING_MISSES": str(RELAXED_PINGS[1])}
        path = f"{os.path.dirname(self.binary)}:{os.environ['PATH']}"
        return {"PATH": path, "HOME": str(self.home(number)), "XDG_CONFIG_HOME": "", **patient}

    def shell(self, script, on=1, status=0):
        """Returns the standard output, followed by the standard error."""
        argv, env = ["bash", "-ec", script], self.environment(on)
        done = subprocess.run(argv, cwd=self.home(on), env=env, capture_output=True, text=True, timeout=90)
        assert done.returncode == status, done
        return done.stdout + done.stderr

    def launch(self, number, command, **env):
        argv, name = [self.binary, *command.split()[1:]], f"machine{number}-{len(self.started)}"
        machine = Process(
            name, argv, self.folder, env={**self.environment(number), **env}, cwd=self.home(number)
        ).start()
        self.callback(machine.stop)
        self.machines[number] = machine
        self.started.append(machine)
        return machine

    def run(self, number, command, **env):
        """Starts a machine, and waits until it is ready."""
        self.launch(number, command, **env).wait_line("Press Ctrl-C to stop", 60)
        return self.machines[number]

    def start_first(self, **env):
        """A new site first runs once without --advertise."""
        if not (self.folder / "site/.perun/coordinator").exists():
            alone = re.sub(r"--advertise \S+", "--port 0", self.advertise)
            assert self.run(1, alone, **env).terminate() == 0
        return self.run(1, f"{self.advertise} --port {self.port}", **env)

    def start_joined(self, number, flags="", **env):
        shutil.copy(self.folder / f"m{number}.join", self.home(number))
        machine = self.run(number, self.join.replace("m2", f"m{number}") + flags, **env)
        identity = self.home(2) / ".perun/m2.join/cluster"
        key = (identity / "admin.key").read_text().strip()
        self.api = Api(f"https://127.0.0.2:{self.port}", key, tls=client_context(identity))
        return machine

    def add_machines(self):
        """Adds two machines to the first, and waits until the cluster can lose one."""
        self.shell(self.invite)
        self.start_joined(2)
        self.start_joined(3)
        self.wait_redundant()

    def wait_redundant(self):
        def is_redundant():
            voters = [member["role"] for member in self.api.get("members").json["members"]].count("voter")
            placements = self.api.get("pipeline-groups/site").json["placements"]
            return voters == 3 and all((p["standby"] or {}).get("in_sync") for p in placements)

        wait_until(is_redundant, 90, "three voters and the standbys")

    def kill(self, *numbers):
        for number in numbers:
            self.machines[number].kill()

    def has_backlog(self):
        """Returns True also if the row of a pipeline is missing from the metrics."""
        rows = self.api.get("metrics").json["pipelines"]
        placements = self.api.get("pipeline-groups/site").json["placements"]
        return len(rows) < len(placements) or any("backlogs" in row for row in rows)

    def has_lost_state(self):
        return any(p["states_lost"] for p in self.api.get("pipeline-groups/site").json["placements"])
