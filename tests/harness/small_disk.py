"""A real file system of a fixed size that outlives the processes on it."""
import os
import pathlib
import shutil
import subprocess
import threading

from tests.harness.process import DIES_WITH_PARENT, on_small_disk

MIB = 1 << 20


class SmallDisk:
    """A tmpfs at `folder`, in a mount namespace that commands enter through `prefix`. The test sees it at `view`."""

    def __init__(self, folder: pathlib.Path, mib: int) -> None:
        self.folder = folder
        argv = [*DIES_WITH_PARENT, *on_small_disk(folder, mib), "sh", "-c", "echo; exec cat"]
        self.holder = subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert self.holder.stdout and self.holder.stdout.readline(), "the tmpfs was not mounted"
        user = [] if os.geteuid() == 0 else ["--user", "--preserve-credentials"]
        self.prefix = ["nsenter", "--target", str(self.holder.pid), "--mount", *user]
        self.view = pathlib.Path(f"/proc/{self.holder.pid}/root{folder}")
        self.least_free_mib, self.is_closed = mib, threading.Event()
        self.watcher = threading.Thread(target=self._watch, daemon=True)
        self.watcher.start()

    def _watch(self) -> None:
        while not self.is_closed.wait(0.01):
            self.least_free_mib = min(self.least_free_mib, self.free_mib())

    def free_mib(self) -> int:
        return shutil.disk_usage(self.view).free // MIB

    def fill(self) -> None:
        """Takes all of the free space, as another program would."""
        with open(self.view / "ballast", "ab", 0) as ballast:
            try:
                while True:
                    ballast.write(bytes(MIB))
            except OSError:
                pass

    def free(self) -> None:
        (self.view / "ballast").unlink()

    def __enter__(self) -> "SmallDisk":
        return self

    def __exit__(self, *_: object) -> None:
        self.is_closed.set()
        self.watcher.join()
        self.holder.communicate()
