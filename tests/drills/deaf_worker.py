"""A fake worker that keeps sending pings but stops reading, so that its TCP receive window closes."""
import json
import socket
import threading
import time

import websocket

from tests.harness.sockets import sockets

PING_S = 0.1
RECEIVE_BYTES = 4096


class DeafWorker:
    def __init__(self, coordinator, worker_id, label):
        self.port = coordinator.port
        self.socket = websocket.create_connection(
            coordinator.url.replace("http", "ws") + "/api/v1/cluster/ws",
            timeout=10,
            suppress_origin=True,
            sockopt=[(socket.SOL_SOCKET, socket.SO_RCVBUF, RECEIVE_BYTES)],
        )
        self.local_port = self.socket.sock.getsockname()[1]
        self.refused_ns = None  # Time at which sending a Ping first failed.
        self.waiting_bytes = []  # Samples of the coordinator's kernel send queue for this connection.
        self.socket.send(
            json.dumps(
                {
                    "type": "Identify",
                    "worker_id": worker_id,
                    "api_key": "",
                    "address": "http://127.0.0.1:1",
                    "labels": {"zone": label},
                    "capacity": {"cpu_cores": 4, "pipelines_running": 0, "max_pipelines": 1000},
                }
            )
        )
        while json.loads(self.socket.recv())["type"] != "Desired":
            pass
        threading.Thread(target=self._send_pings, daemon=True).start()

    def _send_pings(self):
        pause = threading.Event()
        try:
            while True:
                self.socket.send(json.dumps({"type": "Ping"}))
                pause.wait(PING_S)
        except (OSError, websocket.WebSocketException):
            self.refused_ns = time.monotonic_ns()

    def _coordinator_socket(self):
        """Return the coordinator's socket for this connection in a list, or [] if the socket no longer exists."""
        return sockets("-p", f"sport = :{self.port} and dport = :{self.local_port}")

    def sample(self):
        found = self._coordinator_socket()
        self.waiting_bytes += [one.unsent_bytes for one in found]
        return found

    def is_held(self):
        """Return True if a process still has a file descriptor for the coordinator's socket."""
        return any(one.pids for one in self._coordinator_socket())

    def close(self):
        self.socket.sock.close()
