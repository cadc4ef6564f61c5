"""Builds the LD_PRELOAD libraries for fault injection and provides the environment variables that enable them."""
import pathlib
import random
import shutil
import subprocess
import tempfile
import time

FOLDER = pathlib.Path(__file__).parent
SECTOR_BYTES = 512


def _build_library(name):
    source = FOLDER / name
    library = pathlib.Path(tempfile.gettempdir()) / f"perun-{source.stem}-{source.stat().st_mtime_ns}.so"
    if not library.exists():
        temp_file = pathlib.Path(tempfile.mkstemp(prefix=library.name)[1])
        subprocess.run(["cc", "-shared", "-fPIC", "-O1", "-D_GNU_SOURCE", "-o", temp_file, source, "-ldl"], check=True)
        temp_file.rename(library)  # The rename is atomic, so concurrent tests never load a partial file.
    return str(library)


def slow_disk(sync_ms, log=None):
    """Returns an environment that delays every fsync by `sync_ms` milliseconds. With `log`, syncs are slow only
    while that file exists, and each sync appends a line with the number of syncs in progress."""
    env = {"LD_PRELOAD": _build_library("slow_disk.c"), "SLOW_SYNC_MS": str(sync_ms)}
    return env if log is None else env | {"SLOW_SYNC_LOG": str(log)}


def hung_disk(trigger):
    """Returns an environment in which all syncs block while the file `trigger` exists."""
    return {"LD_PRELOAD": _build_library("hung_disk.c"), "HUNG_DISK": str(trigger)}


class HungDisk:
    """Blocks all syncs of one node between hang() and release(). Create it before the node starts, and after
    Cluster.add_wall(). `env` can name further libraries to preload."""

    def __init__(self, node, env=None):
        self.trigger = node.cluster.folder / f"{node.name}-disk-hangs"
        others = env or {}
        env = others | hung_disk(self.trigger)
        env["LD_PRELOAD"] += f" {others.get('LD_PRELOAD', '')}"
        node.prefix = [*node.prefix, "env", *(f"{name}={value}" for name, value in env.items())]

    def hang(self):
        self.trigger.touch()

    def blocked_syncs(self):
        """Returns the number of syncs that the current hang has blocked."""
        return self.trigger.stat().st_size

    def release(self):
        self.trigger.unlink(missing_ok=True)


def slow_snapshot(wakeups):
    """Returns an environment in which syncing a new journal takes 5 s, or hangs if `wakeups` is 0."""
    return {"LD_PRELOAD": _build_library("slow_snapshot.c"), "SNAPSHOT_WAKEUPS": str(wakeups)}


def failing_call(kind, at):
    """Returns an environment in which call number `at` of the category `kind` fails. The categories are write, sync,
    send, open and allocate. With at=0, calls are only counted."""
    return {"LD_PRELOAD": _build_library("failing_call.c"), "FAIL_CALL": kind, "FAIL_AT": str(at)}


def failing_sync(folder):
    """Returns an environment in which fsync or fdatasync fails while a file of that name exists in `folder`."""
    return {"LD_PRELOAD": _build_library("failing_sync.c"), "FAILING_SYNC": str(folder)}


def full_disk():
    """Returns an environment in which a directory has almost no free space while the file DIRECTORY.low exists, and
    none while DIRECTORY.full exists."""
    return {"LD_PRELOAD": _build_library("full_disk.c")}


def small_machine(meminfo, mib):
    """Returns an environment in which the machine has this much memory. A further call changes the size."""
    staged = meminfo.with_suffix(".new")
    staged.write_text(f"MemTotal: {mib << 10} kB\nMemAvailable: {mib << 10} kB\n")
    staged.rename(meminfo)
    return {"LD_PRELOAD": _build_library("small_machine.c"), "MEMINFO": str(meminfo)}


class PowerCut:
    """Simulates power failures for a worker that is started with the environment `env`."""

    def __init__(self, folder):
        self.folder = folder
        (folder / "synced").mkdir(parents=True)
        self.boots = 0
        self._boot()
        self.env = {
            "LD_PRELOAD": _build_library("power_cut.c"),
            "SYNCED": str(folder / "synced"),
            "BOOT_ID": str(folder / "boot"),
        }

    def _boot(self):
        self.boots += 1
        (self.folder / "boot").write_text(f"{self.boots:08d}-0000-4000-8000-000000000000\n")

    def _synced_sizes(self, path):
        """Returns the end of the data and the size of the padded file at the last sync."""
        record = self.folder / "synced" / str(path.stat().st_ino)
        lines = record.read_text().splitlines() if record.exists() else []
        return max((tuple(map(int, line.split())) for line in lines), default=(0, 0))

    def synced_bytes(self, state_dir):
        return sum(self._synced_sizes(path)[0] for path in state_dir.glob("*.journal"))

    def has_synced(self, state_dir):
        return self.synced_bytes(state_dir) > 0

    def cut(self, state_dir, kept=0.5):
        """Changes the boot id, and keeps each unsynced sector and file size of the journals with the probability
        `kept`. The worker must already have been killed."""
        rng = random.Random(self.boots)
        for path in state_dir.glob("*.journal"):
            content, (end, size) = bytearray(path.read_bytes()), self._synced_sizes(path)
            for sector in range(end - end % SECTOR_BYTES, len(content), SECTOR_BYTES):
                lost = slice(max(sector, end), sector + SECTOR_BYTES)
                if rng.random() >= kept:
                    content[lost] = bytes(len(content[lost]))
            path.write_bytes(content if rng.random() < kept else content[:size])
        self._boot()


class ResultsDisk:
    """Simulates the disk of the new folder `results`, for a site that is started with the environment `env`. `others`
    is the environment of another library."""

    def __init__(self, results, others):
        self.results, self.durable = results, results.with_name("durable")
        self.hang, self.error = self.durable / "hang", self.durable / "error"
        self._reset()
        self.env = others | {"RESULTS": str(results), "DURABLE": str(self.durable)}
        self.env["LD_PRELOAD"] = f"{_build_library('results_disk.c')} {others['LD_PRELOAD']}"

    def _reset(self):
        for folder in self.results, self.durable:
            shutil.rmtree(folder, ignore_errors=True)
            folder.mkdir()
        (self.durable / "syncs").touch()

    def syncs(self):
        return (self.durable / "syncs").stat().st_size

    def fail(self, errno):
        self.error.with_suffix(".new").write_bytes(bytes(errno))
        self.error.with_suffix(".new").rename(self.error)

    def _read(self, key):
        return (self.durable / key).read_bytes() if (self.durable / key).exists() else b""

    def synced_files(self, key="root", prefix=""):
        """Maps the path of each file that would survive a power failure to its content."""
        files = {}
        for child, kind, name in (line.split(" ", 2) for line in self._read(key).decode().splitlines()):
            is_folder = kind == "folder"
            files |= self.synced_files(child, f"{prefix}{name}/") if is_folder else {prefix + name: self._read(child)}
        return files

    def cut(self):
        """Discards everything that was not synced. The site must already have been killed."""
        files = self.synced_files()
        self._reset()
        for name, content in files.items():
            (self.results / name).parent.mkdir(parents=True, exist_ok=True)
            (self.results / name).write_bytes(content)


def rewindable_clock(trigger, seconds):
    """Returns an environment in which the wall clock jumps back by `seconds` when the file `trigger` is created."""
    return {
        "LD_PRELOAD": _build_library("clock_back.c"),
        "CLOCK_BACK_TRIGGER": str(trigger),
        "CLOCK_BACK_S": str(seconds),
    }


def set_clock(trigger, unix_s):
    """Steps the wall clock of a rewindable_clock() environment into the second `unix_s`."""
    _set_lag(trigger, int(time.time()) - unix_s)


def move_clock(trigger, by_s):
    """Steps a clock that set_clock() has set by a number of seconds, which can have a fraction."""
    _set_lag(trigger, float(str(trigger.readlink())) - by_s)


def _set_lag(trigger, seconds):
    draft = trigger.with_suffix(".new")
    draft.symlink_to(str(seconds))
    draft.rename(trigger)


def skipped_time(trigger, seconds):
    """Returns an environment in which the monotonic clock jumps ahead when the file `trigger` is created."""
    return rewindable_clock(trigger, -seconds) | {"CLOCK_BACK_MONOTONIC": "1"}


def fast_waits(process_name, trigger):
    """Returns an environment in which each wait of an idle process takes 50 ms while the file `trigger` exists."""
    return {
        "LD_PRELOAD": _build_library("fast_waits.c"),
        "FAST_WAITS_PROCESS": process_name,
        "FAST_WAITS_TRIGGER": str(trigger),
    }


def slow_console(process_name):
    """Returns an environment in which the process with this name takes 50 ms for each write to standard error."""
    return {"LD_PRELOAD": _build_library("slow_console.c"), "SLOW_CONSOLE_PROCESS": process_name}


def slow_lookup(delay):
    """Returns an environment in which names that end in .test resolve to 127.0.0.1, after the number of seconds in the
    file `delay`. Names that end in .dead.test fail after that time."""
    return {"LD_PRELOAD": _build_library("slow_lookup.c"), "SLOW_LOOKUP": str(delay)}


def no_netlink():
    """Returns an environment that hides network interface changes from Chromium. Otherwise, starting or stopping a
    container can abort a page load."""
    return {"LD_PRELOAD": _build_library("no_netlink.c")}


def hung_child(lock=None):
    """Returns an environment in which every child that is forked for a snapshot or a compilation hangs. With `lock`, it
    hangs only while that file has an exclusive flock."""
    env = {"LD_PRELOAD": _build_library("hung_child.c")}
    return env if lock is None else env | {"HUNG_CHILD_LOCK": str(lock)}


def faulty_sin():
    """Returns an environment in which sin(1) crashes, sin(2) aborts and sin(3) hangs."""
    return {"LD_PRELOAD": _build_library("faulty_sin.c")}
