"""Runs the perun command against a test cluster."""
import os
import subprocess

from .cluster import binary
from .process import free_port


def perun(cluster, *argv, stdin=None):
    env = {
        "PERUN_SERVER": ",".join(cluster.peer_urls) if cluster else f"http://127.0.0.1:{free_port()}",
        "PATH": "/usr/bin:/bin",
        "PERUN_TIMEOUT": "60",
        "PERUN_WAIT": "30",
    }
    return subprocess.run([binary(), *argv], env=env, input=stdin, capture_output=True, text=True, timeout=60)


def read_until(terminal, text, seen=b""):
    """Appends terminal output to `seen` until it contains `text`, and returns the result."""
    while text not in seen:
        seen += os.read(terminal, 65536)
    return seen
