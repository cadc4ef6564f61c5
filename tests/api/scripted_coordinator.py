"""A fake coordinator that lets a test script the control protocol messages sent to a real worker."""
import base64
import hashlib
import json
import socket
import struct
import threading

from tests.api.scripted_peer import ScriptedPeer
from tests.harness.process import TIMEOUT_S_MIN, free_port

MAGIC = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"
CLUSTER = "e0c40000-0000-4000-8000-000000000001"


def frame(payload, opcode=1, final=True):
    head = bytes([(0x80 if final else 0) | opcode])
    if len(payload) < 126:
        head += bytes([len(payload)])
    elif len(payload) < 65536:
        head += bytes([126]) + struct.pack(">H", len(payload))
    else:
        head += bytes([127]) + struct.pack(">Q", len(payload))
    return head + payload


class ScriptedCoordinator(ScriptedPeer):
    """Accepts control connections. `received` lists the worker messages from all connections."""

    def __init__(self, acknowledges=True):
        super().__init__()
        self.acknowledges = acknowledges
        self.sessions = 0
        self.connection = None
        self._send_lock = threading.Lock()
        # free_port() keeps the port reserved even while the listener is closed.
        self.listener = socket.create_server(("127.0.0.1", free_port()))
        self.url = f"http://127.0.0.1:{self.listener.getsockname()[1]}"
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self):
        while True:
            try:
                connection, _ = self.listener.accept()
            except OSError:
                return
            threading.Thread(target=self._serve, args=(connection,), daemon=True).start()

    def _serve(self, connection):
        try:
            stream = connection.makefile("rb")
            lines = []
            while line := stream.readline().strip():
                lines.append(line.decode())
            headers = {k.lower(): v for k, v in (one.split(": ", 1) for one in lines[1:])}
            if "sec-websocket-key" not in headers:
                connection.sendall(b"HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\nconnection: close\r\n\r\n")
                return
            accept = base64.b64encode(hashlib.sha1((headers["sec-websocket-key"] + MAGIC).encode()).digest()).decode()
            connection.sendall(
                f"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
                f"Sec-WebSocket-Accept: {accept}\r\n\r\n".encode()
            )
            with self._changed:
                self.connection = connection
            self._read(stream)
        except (OSError, ValueError, IndexError, struct.error):
            pass
        finally:
            connection.close()

    def _read(self, stream):
        while True:
            first, second = stream.read(2)
            length = second & 0x7F
            if length == 126:
                length = struct.unpack(">H", stream.read(2))[0]
            elif length == 127:
                length = struct.unpack(">Q", stream.read(8))[0]
            mask = stream.read(4)
            data = bytes(b ^ mask[i & 3] for i, b in enumerate(stream.read(length)))
            if first & 0x0F == 8:
                return
            if first & 0x0F == 1:
                self._handle_message(json.loads(data))

    def _handle_message(self, message):
        kind = message["type"]
        if kind == "Ping":
            self.send({"type": "Pong"})
        if kind == "Identify" and self.acknowledges:
            self.acknowledge()
        with self._changed:
            self.sessions += kind == "Identify"
            if kind not in ("Ping", "Pong"):
                self.received.append(message)
            self._changed.notify_all()

    def acknowledge(self):
        self.send(
            {
                "type": "IdentifyAck",
                "heartbeat_interval_secs": 1,
                "heartbeat_interval_ms": 200,
                "coordinators": [self.url],
                "desired_index": 1,
                "cluster_id": CLUSTER,
            }
        )
        self.send({"type": "Desired", "index": 1, "assignments": []})

    def send(self, message):
        self.send_raw(frame((message if isinstance(message, str) else json.dumps(message)).encode()))

    def send_raw(self, data):
        with self._send_lock:
            self.connection.sendall(data)

    def state(self):
        return f"{self.sessions} sessions"

    def wait_sessions(self, count, timeout=TIMEOUT_S_MIN):
        self._wait_for(lambda: self.sessions >= count, f"{count} sessions", timeout)

    def disconnect(self):
        """Drop the connection and stop accepting new ones."""
        self.listener.shutdown(socket.SHUT_RDWR)
        self.connection.shutdown(socket.SHUT_RDWR)

    def listen_again(self):
        """Listen again at the same address."""
        self.listener = socket.create_server(("127.0.0.1", int(self.url.rsplit(":", 1)[1])))
        threading.Thread(target=self._accept, daemon=True).start()

    def close(self):
        self.listener.close()
        if self.connection:
            self.connection.close()


def assignment(pipeline_id, epoch=1, source="stream Hot = Reading.where(temperature > 50.0)\n", **more):
    return {
        "pipeline_id": pipeline_id,
        "group": "grp",
        "name": "px",
        "replica": 0,
        "epoch": epoch,
        "source": source,
        "connectors": [],
        **more,
    }
