"""Starts child processes, captures their output and ensures that they are terminated. Also provides polling and port
allocation."""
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
# Command prefix that kills a child when its parent exits. A preexec_fn would force a full fork of the Python process
# for each of thousands of children.
DIES_WITH_PARENT = ["setpriv", "--pdeathsig", "KILL", "--"]
PORTS, PORT_BLOCK = range(10000, 30000), 100
# The sockets that reserve our port blocks, and the unused ports of the newest block.
_port_blocks, _ports, _ports_lock = [], [], threading.Lock()
# Output that indicates a sanitizer error or a failed invariant in a child process.
FATAL_MARKERS = ("ERROR: AddressSanitizer", "ERROR: LeakSanitizer", "runtime error:", "broken invariant")
DETECTS_LEAKS = "detect_leaks=1" in os.environ.get("ASAN_OPTIONS", "") and "asan" in os.environ.get("PERUN_BINARY", "")
# (process, line index) for each fatal error in a child's output. guard.py checks this list after every test.
fatal_errors = []


# Minimum timeout of every wait, long enough for a busy machine. It must stay below the 30 s keep-alive interval, or a
# keep-alive could hide a missed wakeup.
TIMEOUT_S_MIN = 20.0
PAUSE_S_MIN, PAUSE_S_MAX = 0.01, 0.05  # Bounds of the polling interval in wait_until().
os.environ.setdefault("PERUN_TIMEOUT", "60")  # CLI commands also need long timeouts on a busy machine.
os.environ.setdefault("PERUN_WAIT", "30")


class Skip(Exception):
    """Raised with a reason if a drill or phase cannot run in this environment."""


class WaitTimeout(AssertionError):
    """A wait timed out. The message contains the condition and the last observed value."""


class Interruption:
    """Turns the first SIGINT or SIGTERM into KeyboardInterrupt. Later signals do not disturb the cleanup."""

    def __init__(self):
        self.signal = None
        for number in signal.SIGINT, signal.SIGTERM:
            signal.signal(number, self._on_signal)

    def _on_signal(self, number, _frame):
        if self.signal is None:
            self.signal = signal.Signals(number)
            raise KeyboardInterrupt


def wait_until(condition, timeout=TIMEOUT_S_MIN, what="condition", every=None):
    """Polls condition() until it returns a true value, and returns that value.

    Retries after OSError, KeyError and ValueError. The timeout is at least TIMEOUT_S_MIN. The polling interval grows
    over time to save CPU. Pass `every` (seconds) to use a fixed interval for measurements."""
    timeout = max(timeout, TIMEOUT_S_MIN)
    started = time.monotonic()
    pause = threading.Event()
    last = None
    while True:
        try:
            last = condition()
            if last:
                return last
        except (OSError, ConnectionError, KeyError, ValueError) as error:
            last = error
        waited = time.monotonic() - started
        if waited > timeout:
            raise WaitTimeout(f"timed out after {timeout} s waiting for {what}; last seen: {last!r}")
        pause.wait(max(PAUSE_S_MIN, min(waited / 10, PAUSE_S_MAX)) if every is None else every)


def _port_block():
    """Reserves a block of ports for the lifetime of this process.

    The reservation is an abstract Unix socket, which only one process can bind and which the kernel releases on exit.
    tests/unit/test.c uses the same socket names."""
    blocks = list(range(PORTS.start, PORTS.stop, PORT_BLOCK))
    random.shuffle(blocks)
    for first in blocks:
        reservation = socket.socket(socket.AF_UNIX)
        try:
            reservation.bind(f"\0perun-test-ports-{first}")
            _port_blocks.append(reservation)
            return list(range(first, first + PORT_BLOCK))
        except OSError:
            reservation.close()
    raise RuntimeError("all port blocks are reserved by other tests")


def _is_free(port):
    if port == 10080:  # Browsers refuse to connect to this port.
        return False
    with socket.socket() as probe:
        try:
            probe.bind(("127.0.0.1", port))
            return True
        except OSError:
            return False


def free_port(count=1):
    """Reserves `count` consecutive free loopback ports below the ephemeral range, and returns the first port."""
    with _ports_lock:
        while True:
            if len(_ports) < count:
                _ports[:] = _port_block()
            ports = [_ports.pop(0) for _ in range(count)]
            if all(_is_free(port) for port in ports):
                return ports[0]


def on_small_disk(folder, mib=64):
    """Creates `folder` and returns a command prefix that mounts a private tmpfs on it."""
    folder.mkdir()
    namespace = ["unshare", "--mount", "--propagation", "private"] + (
        [] if os.geteuid() == 0 else ["--user", "--map-root-user"]
    )
    return [*namespace, "sh", "-c", f'mount -t tmpfs -o size={mib}m tmpfs {folder} && exec "$@"', "sh"]


class Process:
    """A child process. Its stdout and stderr are collected in `lines` and written to a log file."""

    has_stdin = False  # If True, stdin is a pipe instead of /dev/null.

    def __init__(self, name, argv, log_dir, env=None, cwd=None):
        self.name = name
        self.argv = [str(a) for a in argv]
        self.log_path = pathlib.Path(log_dir) / f"{name}.log"
        self.env = env
        self.cwd = cwd
        self.child = None
        self.is_frozen = False
        self._reader = None  # Thread that reads the child's output until EOF.
        self.lines = []
        self._changed = threading.Condition()

    def start(self):
        environment = {key: value for key, value in os.environ.items() if not key.startswith("PERUN_")}
        # Set the variables through env(1), so that LD_PRELOAD does not affect setpriv.
        env_prefix = ["env", *(f"{key}={value}" for key, value in self.env.items())] if self.env else []
        self.child = subprocess.Popen(
            [*DIES_WITH_PARENT, *env_prefix, *self.argv],
            stdin=subprocess.PIPE if self.has_stdin else subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            env=environment,
            cwd=self.cwd,
            process_group=0,
        )
        _children.append(self.child)
        self._reader = threading.Thread(target=self._read, args=(self.child,), daemon=True)
        self._reader.start()
        return self

    def _read(self, child):
        with open(self.log_path, "ab", buffering=0) as log:
            for raw in child.stdout:
                log.write(raw)
                self._add_line(raw)
        # Close the pipe now. A long run starts thousands of children, and select(2) cannot handle descriptors above
        # 1023.
        child.stdout.close()
        with self._changed:
            self._changed.notify_all()

    def _add_line(self, raw):
        line = raw.decode(errors="replace").rstrip("\n")
        with self._changed:
            self.lines.append(line)
            if any(word in line for word in FATAL_MARKERS):
                fatal_errors.append((self, len(self.lines) - 1))
            self._changed.notify_all()

    def wait_line(self, part, timeout=TIMEOUT_S_MIN, since=0):
        """Waits for an output line at index `since` or later that contains `part`, and returns the line."""
        timeout = max(timeout, TIMEOUT_S_MIN)
        deadline = time.monotonic() + timeout
        with self._changed:
            at = since
            while True:
                while at < len(self.lines):
                    if part in self.lines[at]:
                        return self.lines[at]
                    at += 1
                left = deadline - time.monotonic()
                # The pipe may still contain output after the child has exited.
                has_exited = not self.is_alive() and not self._reader.is_alive()
                if left <= 0 or (has_exited and at >= len(self.lines) and left < timeout - 1):
                    tail = "\n  ".join(self.lines[-15:])
                    raise WaitTimeout(
                        f"{self.name}: no line contains {part!r}; the process {'is running' if self.is_alive() else 'has exited'}; last lines:\n  {tail}"
                    )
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
        """Sends SIGKILL and waits for the child to exit."""
        self.child.kill()
        self.child.wait()

    def signal(self, number):
        self.child.send_signal(number)

    @property
    def returncode(self):
        """The exit code, or the negated signal number if the child was killed. None while the child is running."""
        return self.child.poll()

    def wait(self, timeout=TIMEOUT_S_MIN):
        """Waits for the child to exit and returns its exit code."""
        return self.child.wait(max(timeout, TIMEOUT_S_MIN))

    def terminate(self, timeout=TIMEOUT_S_MIN):
        """Sends SIGTERM, waits for the child to exit and returns its exit code."""
        if self.is_alive():
            self.child.terminate()
        return self.wait(timeout)

    def freeze(self):
        """Sends SIGSTOP and waits until the child has stopped."""
        self.signal(signal.SIGSTOP)
        wait_until(lambda: self._state() == "T", 5, f"{self.name} to be stopped", every=0.0005)
        self.is_frozen = True

    def thaw(self):
        self.signal(signal.SIGCONT)
        wait_until(lambda: self._state() != "T", 5, f"{self.name} to resume", every=0.0005)
        self.is_frozen = False

    def _state(self):
        with open(f"/proc/{self.pid}/stat", encoding="ascii") as file:
            return file.read().rsplit(")", 1)[1].split()[0]

    def stop(self):
        """Kills the child if it is still running. Used for cleanup at the end of a test."""
        if self.child is not None and self.child.poll() is None:
            self.child.send_signal(signal.SIGCONT)
            if DETECTS_LEAKS:  # LeakSanitizer reports leaks only on a normal exit.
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


def _kill_all():
    for child in _children:
        if child.poll() is None:
            child.kill()
            child.wait()


atexit.register(_kill_all)
