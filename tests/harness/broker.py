"""The broker of a test, on a port and a folder of its own: a mosquitto, or what PERUN_BROKER names, with the settings that its package is installed with."""
import contextlib
import os
import pathlib
import shutil
import socket
import threading

from .process import ROOT, Process, free_port, wait_until

START_TIMEOUT_S = 30                     # guards against hanging; the machine may be busy
ERLANG_START_TIMEOUT_S = 180             # ejabberd and RabbitMQ take ten seconds of a processor
# What clients say who they are. One of RabbitMQ that says nothing is its user guest.
LOGINS = {"ejabberd": {"username": "perun", "password": "perun"}}


def kind():
    return os.environ.get("PERUN_BROKER", "mosquitto")


class Broker:
    """mosquitto with the shipped configuration's settings, on a port and a folder of its own."""
    has_qos_2 = True
    has_fence = True                     # it tells whether a session held a subscription
    saves_sessions = True                # when it stops in order
    sends_one_at_a_time = starts_slowly = False
    queue_max = None                     # messages that may wait in a session; None: more than any test leaves there

    def __init__(self, folder, port=None, extra="", name="broker"):
        self._place(folder, name, port)
        self.config, self.saved = self.folder / "mosquitto.conf", self.folder / "mosquitto.db"
        shipped = (ROOT / "docker/mosquitto.conf").read_text()
        kept = [l for l in shipped.split("\n") if not l.startswith(("listener", "persistence_location", "user ", "log_dest", "include_dir"))]
        user = "user root\n" if os.geteuid() == 0 else ""
        self.config.write_text("\n".join(kept) + f"\nlistener {self.port} 127.0.0.1\npersistence_location {self.folder}/\nlog_dest stderr\n{user}{extra}\n")
        path = shutil.which("mosquitto") or "/usr/sbin/mosquitto"
        self.process = Process(name, [path, "-c", self.config], self.folder)

    def _place(self, folder, name, port=None):
        self.folder = pathlib.Path(folder) / name
        self.folder.mkdir(parents=True, exist_ok=True)
        self.saved = self.folder / "data"
        self.host = self.address = "127.0.0.1"
        self.port = port or free_port()

    def start(self):
        return self._start("running", START_TIMEOUT_S)

    def _start(self, last_words, timeout):
        since = len(self.process.lines)
        self.process.start()
        self.process.wait_line(last_words, timeout, since=since)
        wait_until(self.answers, timeout, f"an answer of {self.process.name}")
        return self

    def answers(self):
        """Whether it is in its loop: before, mosquitto says that it runs, but may still miss a SIGTERM."""
        with socket.create_connection((self.host, self.port), timeout=START_TIMEOUT_S) as connection:
            connection.sendall(b"\x10\x11\0\4MQTT\4\2\0\0\0\5ready")
            return connection.recv(1) == b"\x20"

    def restart(self):
        self.process.terminate()
        return self.start()

    def restart_empty(self):
        """Without the sessions and messages that it had stored."""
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
    """Everybody may log in, and there is nothing but MQTT; what that does is as installed."""
    has_fence = saves_sessions = False
    sends_one_at_a_time = starts_slowly = True
    queue_max = 5000                     # one more, and it ends the session with all of them

    def __init__(self, folder, name="broker"):
        self._place(folder, name)
        config = self.folder / "ejabberd.yml"
        config.write_text(f"""hosts: [localhost]
auth_method: anonymous
anonymous_protocol: login_anon
listen:
  - {{port: {self.port}, ip: "127.0.0.1", module: mod_mqtt, backlog: 1000}}
modules:
  mod_mqtt: {{}}
""")
        env = {"HOME": str(self.folder), "ERL_LIBS": ":".join(map(str, pathlib.Path("/usr/lib").glob("*-linux-gnu"))),
               "EJABBERD_CONFIG_PATH": str(config), "EJABBERD_LOG_PATH": str(self.folder / "ejabberd.log")}
        self.process = Process(name, ["erl", "-noinput", "-mnesia", "dir", f'"{self.saved}"', "-s", "ejabberd"], self.folder, env=env)

    def start(self):
        return self._start("Start accepting TCP connections", ERLANG_START_TIMEOUT_S)


class RabbitMQ(Broker):
    """Only the plugin for MQTT is added to what is installed."""
    has_qos_2 = has_fence = False
    starts_slowly = True

    def __init__(self, folder, name="broker"):
        self._place(folder, name)
        names_port, node_port = free_port(), free_port()
        (self.folder / "rabbitmq.conf").write_text(f"listeners.tcp = none\nmqtt.listeners.tcp.1 = 127.0.0.1:{self.port}\nlog.console = true\nlog.file = false\n")
        (self.folder / "plugins").write_text("[rabbitmq_mqtt].")
        env = {"HOME": str(self.folder), "ERL_EPMD_PORT": str(names_port), "ERL_EPMD_ADDRESS": "127.0.0.1",
               "RABBITMQ_NODENAME": "perun@localhost", "RABBITMQ_DIST_PORT": str(node_port),
               "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": "-kernel inet_dist_use_interface {127,0,0,1}",
               "RABBITMQ_CONFIG_FILE": str(self.folder / "rabbitmq"), "RABBITMQ_ENABLED_PLUGINS_FILE": str(self.folder / "plugins"),
               "RABBITMQ_MNESIA_BASE": str(self.saved), "RABBITMQ_LOG_BASE": str(self.folder),
               "detached": "yes"}        # its script becomes the broker, so that the broker is our child
        self.names = Process(f"{name}-names", ["epmd"], self.folder, env=env)        # else it starts one that stays
        self.process = Process(name, [PACKAGES["rabbitmq"][1]], self.folder, env=env)

    def start(self):
        if not self.names.is_alive():
            self.names.start()
        return self._start("Server startup complete", ERLANG_START_TIMEOUT_S)

    def stop(self):
        super().stop()
        self.names.stop()


KINDS = {"mosquitto": Broker, "ejabberd": Ejabberd, "rabbitmq": RabbitMQ}
PACKAGES = {"ejabberd": ("ejabberd", "/usr/sbin/ejabberdctl"), "rabbitmq": ("rabbitmq-server", "/usr/lib/rabbitmq/bin/rabbitmq-server")}


def new_broker(folder):
    return KINDS[kind()](folder)


class Bridge:
    """A port that leads to the broker until it is cut: connections end, new ones are refused."""

    def __init__(self, target):
        self.target = target
        self.port = free_port()
        self.pairs = []
        self.forth = self.back = bytes   # what becomes of each piece on its way to the target, and from it

    def open(self):
        self.listener = socket.create_server(("127.0.0.1", self.port))
        threading.Thread(target=self._accept, args=(self.listener,), daemon=True).start()
        return self

    def cut(self):
        self.listener.shutdown(socket.SHUT_RDWR)
        self.listener.close()
        for end in [end for pair in self.pairs for end in pair]:
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)
        self.pairs = []

    def _accept(self, listener):
        with contextlib.suppress(OSError):
            while True:
                here, _ = listener.accept()      # ends with the listener
                there = socket.create_connection(("127.0.0.1", self.target))
                self.pairs.append((here, there))
                for ends in ((here, there, True), (there, here, False)):
                    threading.Thread(target=self._pass, args=ends, daemon=True).start()

    def _pass(self, source, sink, is_forth):
        with contextlib.suppress(OSError):
            while data := source.recv(65536):
                data = (self.forth if is_forth else self.back)(data)
                with contextlib.suppress(OSError):       # its last words may be under way: the other direction ends both, behind them
                    sink.sendall(data)
        for end in (source, sink):
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)
