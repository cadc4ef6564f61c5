"""Runs the perun command against a test cluster."""
import collections
import os
import re
import subprocess

from .cluster import binary
from .process import ROOT, free_port

Command = collections.namedtuple("Command", "section arguments")
COMMANDS = {
    name: Command(section, arguments)
    for name, section, arguments in re.findall(
        r'^X\("([a-z-]+)",\s+"\w*",\s+\w+,\s+"([^"]*)",\s+"([^"]*)"', (ROOT / "cli/core/commands.def").read_text(), re.M
    )
}


def perun(cluster, *argv, stdin=None, variables=None):
    env = {
        "PERUN_SERVER": ",".join(cluster.peer_urls) if cluster else f"http://127.0.0.1:{free_port()}",
        "PATH": "/usr/bin:/bin",
        "PERUN_TIMEOUT": "60",
        "PERUN_WAIT": "30",
        **(variables or {}),
    }
    return subprocess.run([binary(), *argv], env=env, input=stdin, capture_output=True, text=True, timeout=60)


def listed_commands():
    """Returns the names of the commands in `perun --help`."""
    lines = re.findall(r"^  (?:([a-z-]+)  .*|[A-Z].*  (.*))$", perun(None, "--help").stdout, re.M)
    return [name for described, others in lines for name in (described or others).split(", ")]


def read_until(terminal, text, seen=b""):
    """Appends terminal output to `seen` until it contains `text`, and returns the result."""
    while text not in seen:
        seen += os.read(terminal, 65536)
    return seen
