"""MQTT brokers for tests. Each broker has its own port and directory.

The default is Mosquitto. PERUN_BROKER selects another broker, which runs with the default settings of its package."""
import contextlib
import os
import pathlib
import shutil
import socket
import subprocess
import sys
import tempfile
import threading

from .process import ROOT, Process, free_port, wait_until

START_TIMEOUT_S = 30  # Generous, because the machine may be busy.
ERLANG_START_TIMEOUT_S = 180  # ejabberd and RabbitMQ need about 10 s of CPU time to start.
# Client credentials by broker type. RabbitMQ needs none, because it maps anonymous clients to the user "guest".
LOGINS = {"ejabberd": {"username": "perun", "password": "perun"}}


def kind():
    return os.environ.get("PERUN_BROKER", "mosquitto")


def mosquitto_path():
    """The environment variable MOSQUITTO selects another binary than the installed one."""
    return os.environ.get("MOSQUITTO") or shutil.which("mosquitto") or "/usr/sbin/mosquitto"


class Broker:
    """A Mosquitto broker with the settings from docker/mosquitto.conf. `is_stock` selects Mosquitto's defaults instead."""

    has_qos_2 = True
    saves_sessions = True  # Sessions survive a graceful restart.
    sends_one_at_a_time = starts_slowly = False
    queue_max = None  # Maximum number of queued messages per session. None if no test reaches the limit.

    def __init__(self, folder, port=None, extra="", name="broker", is_stock=False):
        self._init_location(folder, name, port)
        self.config, self.saved = self.folder / "mosquitto.conf", self.folder / "mosquitto.db"
        shipped = (ROOT / "docker/mosquitto.conf").read_text()
        settings = [
            l
            for l in shipped.split("\n")
            if not l.startswith(("listener", "persistence_location", "user ", "log_dest", "include_dir"))
        ]
        if is_stock:
            settings = ["allow_anonymous true", "persistence true"]
        user = "user root\n" if os.geteuid() == 0 else ""
        self.config.write_text(
            "\n".join(settings)
            + f"\nlistener {self.port} 127.0.0.1\npersistence_location {self.folder}/\nlog_dest stderr\n{user}{extra}\n"
        )
        self.process = Process(name, [mosquitto_path(), "-c", self.config], self.folder)

    def _init_location(self, folder, name, port=None):
        self.folder = pathlib.Path(folder) / name
        self.folder.mkdir(parents=True, exist_ok=True)
        self.saved = self.folder / "data"
        self.host = self.address = "127.0.0.1"
        self.port = port or free_port()

    def start(self):
        return self._start("running", START_TIMEOUT_S)

    def _start(self, ready_message, timeout):
        since = len(self.process.lines)
        self.process.start()
        self.process.wait_line(ready_message, timeout, since=since)
        wait_until(self.is_responding, timeout, f"a response from {self.process.name}")
        return self

    def is_responding(self):
        """Returns True if the broker responds to CONNECT. Mosquitto logs "running" before it enters its main loop, and
        can miss a SIGTERM in between."""
        with socket.create_connection((self.host, self.port), timeout=START_TIMEOUT_S) as connection:
            connection.sendall(b"\x10\x11\0\4MQTT\4\2\0\0\0\5ready")
            return connection.recv(1) == b"\x20"

    def restart(self):
        self.process.terminate()
        return self.start()

    def restart_empty(self):
        """Restarts the broker without its stored sessions and messages."""
        if self.process.is_alive():
            self.process.terminate()
        if self.saved.is_dir():
            shutil.rmtree(self.saved)
        else:
            self.saved.unlink()
        return self.start()

    def stop(self):
        self.process.stop()


class Ejabberd(Broker):
    """An ejabberd server that allows anonymous logins and runs only the MQTT module, with default settings."""

    saves_sessions = False
    sends_one_at_a_time = starts_slowly = True
    queue_max = 5000  # Above this limit, ejabberd discards the session and all of its queued messages.

    def __init__(self, folder, name="broker"):
        self._init_location(folder, name)
        config = self.folder / "ejabberd.yml"
        config.write_text(
            f"""hosts: [localhost]
auth_method: anonymous
anonymous_protocol: login_anon
listen:
  - {{port: {self.port}, ip: "127.0.0.1", module: mod_mqtt, backlog: 1000}}
modules:
  mod_mqtt: {{}}
"""
        )
        env = {
            "HOME": str(self.folder),
            "ERL_LIBS": ":".join(map(str, pathlib.Path("/usr/lib").glob("*-linux-gnu"))),
            "EJABBERD_CONFIG_PATH": str(config),
            "EJABBERD_LOG_PATH": str(self.folder / "ejabberd.log"),
        }
        self.process = Process(
            name, ["erl", "-noinput", "-mnesia", "dir", f'"{self.saved}"', "-s", "ejabberd"], self.folder, env=env
        )

    def start(self):
        return self._start("Start accepting TCP connections", ERLANG_START_TIMEOUT_S)


class RabbitMQ(Broker):
    """A RabbitMQ server with default settings and the MQTT plugin enabled."""

    has_qos_2 = False
    starts_slowly = True

    def __init__(self, folder, name="broker"):
        self._init_location(folder, name)
        epmd_port, node_port = free_port(), free_port()
        (self.folder / "rabbitmq.conf").write_text(
            f"listeners.tcp = none\nmqtt.listeners.tcp.1 = 127.0.0.1:{self.port}\nlog.console = true\nlog.file = false\n"
        )
        (self.folder / "plugins").write_text("[rabbitmq_mqtt].")
        env = {
            "HOME": str(self.folder),
            "ERL_EPMD_PORT": str(epmd_port),
            "ERL_EPMD_ADDRESS": "127.0.0.1",
            "RABBITMQ_NODENAME": "perun@localhost",
            "RABBITMQ_DIST_PORT": str(node_port),
            "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": "-kernel inet_dist_use_interface {127,0,0,1}",
            "RABBITMQ_CONFIG_FILE": str(self.folder / "rabbitmq"),
            "RABBITMQ_ENABLED_PLUGINS_FILE": str(self.folder / "plugins"),
            "RABBITMQ_MNESIA_BASE": str(self.saved),
            "RABBITMQ_LOG_BASE": str(self.folder),
            "detached": "yes",
        }  # Makes the start script exec the broker, so that the broker is our direct child.
        # Start epmd explicitly, or RabbitMQ would start an epmd daemon that outlives the test.
        self.epmd = Process(f"{name}-names", ["epmd"], self.folder, env=env)
        self.process = Process(name, [PACKAGES["rabbitmq"][1]], self.folder, env=env)

    def start(self):
        if not self.epmd.is_alive():
            self.epmd.start()
        return self._start("Server startup complete", ERLANG_START_TIMEOUT_S)

    def stop(self):
        super().stop()
        self.epmd.stop()


KINDS = {"mosquitto": Broker, "ejabberd": Ejabberd, "rabbitmq": RabbitMQ}
PACKAGES = {
    "ejabberd": ("ejabberd", "/usr/sbin/ejabberdctl"),
    # The environment variable RABBITMQ selects another installation, whose Erlang must be in PATH.
    "rabbitmq": ("rabbitmq-server", os.environ.get("RABBITMQ", "/usr/lib/rabbitmq/bin/rabbitmq-server")),
}


def new_broker(folder):
    return KINDS[kind()](folder)


class Bridge:
    """A TCP proxy to the port `target`. cut() closes all connections and refuses new ones."""

    def __init__(self, target, host="127.0.0.1", port=None):
        self.target, self.host = target, host
        self.port = port or free_port()
        self.pairs = []
        self.to_target = (
            self.from_target
        ) = bytes  # Hooks that transform each chunk sent to and received from the target.

    def open(self):
        self.listener = socket.create_server((self.host, self.port))
        self.acceptor = threading.Thread(target=self._accept, args=(self.listener,), daemon=True)
        self.acceptor.start()
        return self

    def cut(self):
        with contextlib.suppress(OSError):  # The bridge may already be cut.
            self.listener.shutdown(socket.SHUT_RDWR)
        self.acceptor.join()  # A connection that was just accepted may not be in `pairs` yet.
        self.listener.close()
        for end in [end for pair in self.pairs for end in pair]:
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)
        self.pairs = []

    def _accept(self, listener):
        with contextlib.suppress(OSError):
            while True:
                client, _ = listener.accept()  # Raises OSError when cut() closes the listener.
                upstream = socket.create_connection(("127.0.0.1", self.target))
                self.pairs.append((client, upstream))
                for ends in ((client, upstream, True), (upstream, client, False)):
                    threading.Thread(target=self._forward, args=ends, daemon=True).start()

    def _forward(self, source, sink, is_to_target):
        with contextlib.suppress(OSError):
            while data := source.recv(65536):
                data = (self.to_target if is_to_target else self.from_target)(data)
                # Ignore send errors, because data from the closed peer may still be in flight. The thread for the
                # opposite direction forwards that data and then closes both sockets.
                with contextlib.suppress(OSError):
                    sink.sendall(data)
        for end in (source, sink):
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)


def main(command):
    """Runs a command while a broker listens on PERUN_BROKER_PORT."""
    with tempfile.TemporaryDirectory() as folder:
        broker = new_broker(folder)
        try:
            return subprocess.call(command, env={**os.environ, "PERUN_BROKER_PORT": str(broker.start().port)})
        finally:
            broker.stop()


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
