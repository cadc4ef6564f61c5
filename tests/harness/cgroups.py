"""Runs workers under real memory limits."""
import os
import pathlib

from .process import Skip, wait_until

ROOT_V2 = pathlib.Path("/sys/fs/cgroup")
ROOT_V1 = ROOT_V2 / "memory"


def hierarchy():
    """Return the memory cgroup root, the name of the limit file and the name of the file that counts OOM kills."""
    if (ROOT_V2 / "cgroup.controllers").exists():
        found = ROOT_V2, "memory.max", "memory.events"
        if "memory" not in (ROOT_V2 / "cgroup.subtree_control").read_text().split():
            raise Skip(
                f"needs memory cgroups, but the memory controller is not enabled in {ROOT_V2}/cgroup.subtree_control"
            )
    else:
        found = ROOT_V1, "memory.limit_in_bytes", "memory.oom_control"
    if not os.access(found[0], os.W_OK):
        raise Skip(f"needs memory cgroups, but {found[0]} is not writable")
    return found


class Limits:
    """Creates a cgroup with a memory limit for each worker, and counts the OOM kills."""

    def __init__(self, cluster, limit_bytes):
        self.root, self.limit, self.account = hierarchy()
        # Use a random name, because pids repeat across namespaces and a killed run leaves its cgroups behind.
        run_id = os.urandom(4).hex()
        self.folders = [self.root / f"perun-test-{run_id}-{w.id}" for w in cluster.workers]
        for worker, directory in zip(cluster.workers, self.folders):
            directory.mkdir()
            # With cgroup v2, disable swap so that exceeding the limit causes an OOM kill.
            if (directory / "memory.swap.max").exists():
                (directory / "memory.swap.max").write_text("0")
            worker.prefix = ["sh", "-c", f'echo $$ > {directory}/cgroup.procs && exec "$@"', "sh"]
        self.set(limit_bytes)

    def set(self, limit_bytes):
        for directory in self.folders:
            (directory / self.limit).write_text(str(limit_bytes))

    def killed(self):
        return sum(
            int(line.split()[1])
            for f in self.folders
            for line in (f / self.account).read_text().split("\n")
            if line.startswith("oom_kill ")
        )

    def close(self):
        for directory in self.folders:
            wait_until(lambda f=directory: f.rmdir() is None, 60, "the cgroup to be empty")
