"""Child processes: their output line by line, waits on lines and on conditions, and an end that is always reached."""
import atexit
import os
import pathlib
import random
import signal
import socket
import subprocess
import threading
import time

ROOT = pathlib.Path(__file__).resolve().parents[2]
_children = []
# No child outlives who started it. By a command, since for a preexec_fn Python would copy all of itself: thousands of times in a run.
DIES_WITH_PARENT = ["setpriv", "--pdeathsig", "KILL", "--"]
PORTS, PORT_BLOCK = range(10000, 30000), 100
_port_blocks, _ports, _ports_lock = [], [], threading.Lock()        # sockets that hold our blocks; what is left of the last one
# What a child of perun never says: the words of the sanitizers and of our own invariants.
BROKEN_WORDS = ("ERROR: AddressSanitizer", "ERROR: LeakSanitizer", "runtime error:", "broken invariant")
IS_LEAK_HUNT = "detect_leaks=1" in os.environ.get("ASAN_OPTIONS", "") and "asan" in os.environ.get("PERUN_BINARY", "")
broken = []                              # (process, index of such a line); tests/harness/guard.py looks after each test


# How long a test waits for what must happen, at least: it only guards against hanging, so that a busy machine is no failure. It is below the half
# minute after which a quiet connection asks by itself: nothing that waits may be saved by that.
PATIENCE_S = 20.0
PAUSE_S_MIN, PAUSE_S_MAX = 0.01, 0.05         # between two looks of who waits
os.environ.setdefault("PERUN_TIMEOUT", "60")     # of commands that ask coordinators, for the same reason
os.environ.setdefault("PERUN_WAIT", "30")


class WaitTimeout(AssertionError):
    """A condition did not come true in time; the text says which and what was last seen."""


def wait_until(condition, timeout=PATIENCE_S, what="condition", every=None):
    """Calls condition() until it returns something true and returns that. Errors of a connection count as not yet. A timeout below PATIENCE_S is PATIENCE_S.
    It asks every `every` seconds, for who measures. Without that less often the longer it has waited: six tests that ask all the time keep a processor busy."""
    timeout = max(timeout, PATIENCE_S)
    began = time.monotonic()
    pause = threading.Event()
    last = None
    while True:
        try:
            last = condition()
            if last:
                return last
        except (OSError, ConnectionError, KeyError, ValueError) as error:
            last = error
        waited = time.monotonic() - began
        if waited > timeout:
            raise WaitTimeout(f"waited {timeout} s in vain for {what}; last seen: {last!r}")
        pause.wait(max(PAUSE_S_MIN, min(waited / 10, PAUSE_S_MAX)) if every is None else every)


def _port_block():
    """Ports that no other test on this machine is given while this process lives: a block is the name of an abstract socket, which can be
    bound once and is free again when its owner has ended. tests/unit/test.c takes its ports by the same names."""
    blocks = list(range(PORTS.start, PORTS.stop, PORT_BLOCK))
    random.shuffle(blocks)
    for first in blocks:
        owned = socket.socket(socket.AF_UNIX)
        try:
            owned.bind(f"\0perun-test-ports-{first}")
            _port_blocks.append(owned)
            return list(range(first, first + PORT_BLOCK))
        except OSError:
            owned.close()
    raise RuntimeError("other tests have all ports of loopback")


def _is_free(port):
    with socket.socket() as probe:
        try:
            probe.bind(("127.0.0.1", port))
            return True
        except OSError:
            return False


def free_port(count=1):
    """The first of `count` neighbouring loopback ports that are free and that nobody else is given, below the range the kernel picks from by itself."""
    with _ports_lock:
        while True:
            if len(_ports) < count:
                _ports[:] = _port_block()
            given = [_ports.pop(0) for _ in range(count)]
            if all(_is_free(port) for port in given):
                return given[0]


def on_small_disk(folder):
    """What stands before a command for which `folder`, a new one, is a file system of 64 MiB that nobody else sees."""
    folder.mkdir()
    namespace = ["unshare", "--mount", "--propagation", "private"] + ([] if os.geteuid() == 0 else ["--user", "--map-root-user"])
    return [*namespace, "sh", "-c", f'mount -t tmpfs -o size=64m tmpfs {folder} && exec "$@"', "sh"]


class Process:
    """One child. Its standard output and error go to `lines` and to a log file."""
    has_stdin = False                    # True: a pipe, else nothing to read

    def __init__(self, name, argv, log_dir, env=None, cwd=None):
        self.name = name
        self.argv = [str(a) for a in argv]
        self.log_path = pathlib.Path(log_dir) / f"{name}.log"
        self.env = env
        self.cwd = cwd
        self.child = None
        self.is_frozen = False
        self._reader = None              # thread; it ends when everything was read
        self.lines = []
        self._changed = threading.Condition()

    def start(self):
        environment = {key: value for key, value in os.environ.items() if not key.startswith("PERUN_")}
        own = ["env", *(f"{key}={value}" for key, value in self.env.items())] if self.env else []       # what is preloaded is not meant for setpriv
        self.child = subprocess.Popen([*DIES_WITH_PARENT, *own, *self.argv], stdin=subprocess.PIPE if self.has_stdin else subprocess.DEVNULL,
                                      stdout=subprocess.PIPE, stderr=subprocess.STDOUT, env=environment, cwd=self.cwd, process_group=0)
        _children.append(self.child)
        self._reader = threading.Thread(target=self._read, args=(self.child,), daemon=True)
        self._reader.start()
        return self

    def _read(self, child):
        with open(self.log_path, "ab", buffering=0) as log:
            for raw in child.stdout:
                log.write(raw)
                line = raw.decode(errors="replace").rstrip("\n")
                with self._changed:
                    self.lines.append(line)
                    if any(word in line for word in BROKEN_WORDS):
                        broken.append((self, len(self.lines) - 1))
                    self._changed.notify_all()
        child.stdout.close()             # a long run starts thousands, and select(2) takes no descriptor above 1023
        with self._changed:
            self._changed.notify_all()

    def wait_line(self, part, timeout=PATIENCE_S, since=0):
        """The first line at or after position `since` that contains `part`."""
        timeout = max(timeout, PATIENCE_S)
        deadline = time.monotonic() + timeout
        with self._changed:
            at = since
            while True:
                while at < len(self.lines):
                    if part in self.lines[at]:
                        return self.lines[at]
                    at += 1
                left = deadline - time.monotonic()
                is_over = not self.is_alive() and not self._reader.is_alive()      # its last words may still be in the pipe
                if left <= 0 or (is_over and at >= len(self.lines) and left < timeout - 1):
                    tail = "\n  ".join(self.lines[-15:])
                    raise WaitTimeout(f"{self.name}: no line with {part!r}; it {'runs' if self.is_alive() else 'has ended'}; last lines:\n  {tail}")
                self._changed.wait(min(left, 0.2))

    @property
    def pid(self):
        return self.child.pid

    @property
    def stdin_fd(self):
        return self.child.stdin.fileno()

    def is_alive(self):
        return self.child is not None and self.child.poll() is None

    def kill(self):
        """SIGKILL, and waits until the kernel has reaped it."""
        self.child.kill()
        self.child.wait()

    def signal(self, number):
        self.child.send_signal(number)

    @property
    def returncode(self):
        """Exit code, or minus the signal that ended it; None while it runs."""
        return self.child.poll()

    def wait(self, timeout=PATIENCE_S):
        """Waits for the end; returns the exit code."""
        return self.child.wait(max(timeout, PATIENCE_S))

    def terminate(self, timeout=PATIENCE_S):
        """SIGTERM; returns the exit code."""
        if self.is_alive():
            self.child.terminate()
        return self.wait(timeout)

    def freeze(self):
        """SIGSTOP; returns when the kernel says that it is stopped."""
        self.signal(signal.SIGSTOP)
        wait_until(lambda: self._state() == "T", 5, f"{self.name} to be stopped", every=0.0005)
        self.is_frozen = True

    def thaw(self):
        self.signal(signal.SIGCONT)
        wait_until(lambda: self._state() != "T", 5, f"{self.name} to go on", every=0.0005)
        self.is_frozen = False

    def _state(self):
        with open(f"/proc/{self.pid}/stat", encoding="ascii") as file:
            return file.read().rsplit(")", 1)[1].split()[0]

    def stop(self):
        """For the end of a test: whatever is left ends."""
        if self.child is not None and self.child.poll() is None:
            self.child.send_signal(signal.SIGCONT)
            if IS_LEAK_HUNT:             # only who ends by itself tells of leaks
                try:
                    self.terminate(8)
                except subprocess.TimeoutExpired:
                    pass
            self.child.kill()
            self.child.wait()
        if self._reader is not None:
            self._reader.join(2)

    def rss_bytes(self):
        with open(f"/proc/{self.pid}/statm", encoding="ascii") as file:
            return int(file.read().split()[1]) * os.sysconf("SC_PAGESIZE")

    def fd_count(self):
        return len(os.listdir(f"/proc/{self.pid}/fd"))


def _end_all():
    for child in _children:
        if child.poll() is None:
            child.kill()
            child.wait()


atexit.register(_end_all)
