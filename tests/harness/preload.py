"""Libraries that stand between a process and the system: disks that take their time, clocks that are set back, a network that never changes."""
import pathlib
import subprocess
import tempfile

FOLDER = pathlib.Path(__file__).parent


def _built(name):
    source = FOLDER / name
    library = pathlib.Path(tempfile.gettempdir()) / f"perun-{source.stem}-{source.stat().st_mtime_ns}.so"
    if not library.exists():
        made = pathlib.Path(tempfile.mkstemp(prefix=library.name)[1])
        subprocess.run(["cc", "-shared", "-fPIC", "-O1", "-D_GNU_SOURCE", "-o", made, source, "-ldl"], check=True)
        made.rename(library)             # complete, whoever else makes it now
    return str(library)


def slow_disk(sync_ms):
    """The environment of coordinators in which every fsync takes `sync_ms`."""
    return {"LD_PRELOAD": _built("slow_disk.c"), "SLOW_SYNC_MS": str(sync_ms)}


def failing_call(kind, at):
    """The environment of a process in which one call fails: the at-th that does `write` (a file), `sync`, `send`, `open` or `allocate`. 0: they
    are only counted."""
    return {"LD_PRELOAD": _built("failing_call.c"), "FAIL_CALL": kind, "FAIL_AT": str(at)}


class PowerCut:
    """The environment of a worker whose machine can lose its power: `cut` takes away what its disk did not have yet."""

    def __init__(self, folder):
        self.folder = folder
        (folder / "synced").mkdir(parents=True)
        self.boots = 0
        self._boot()
        self.env = {"LD_PRELOAD": _built("power_cut.c"), "SYNCED": str(folder / "synced"), "BOOT_ID": str(folder / "boot")}

    def _boot(self):
        self.boots += 1
        (self.folder / "boot").write_text(f"{self.boots:08d}-0000-4000-8000-000000000000\n")

    def _on_disk(self, path):
        known = self.folder / "synced" / str(path.stat().st_ino)
        return int(known.read_text()) if known.exists() else 0

    def has_synced(self, state_dir):
        return any(self._on_disk(path) > 0 for path in state_dir.glob("*.journal"))

    def cut(self, state_dir):
        """The process is dead."""
        for path in state_dir.glob("*.journal"):
            with open(path, "r+b") as file:
                file.truncate(self._on_disk(path))
        self._boot()


def clock_that_can_go_back(sign, seconds):
    """The environment of a process whose wall clock is set back by `seconds` when the file `sign` appears."""
    return {"LD_PRELOAD": _built("clock_back.c"), "CLOCK_BACK_SIGN": str(sign), "CLOCK_BACK_S": str(seconds)}


def still_network():
    """The environment of a browser that loads on while containers of this machine start and end."""
    return {"LD_PRELOAD": _built("still_network.c")}
