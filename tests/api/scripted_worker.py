"""A fake worker that speaks the control protocol but runs no pipelines.

By default it responds to pings, reports assigned pipelines as `running` and reports revoked pipelines as `stopped`.
Every edit passes its check."""
import contextlib
import functools
import http.server
import json
import socket
import threading

import websocket

from tests.api.scripted_peer import ScriptedPeer
from tests.harness.process import TIMEOUT_S_MIN


class ScriptedWorker(ScriptedPeer):
    def __init__(
        self,
        coordinator,
        worker_id,
        key="",
        address=None,
        incarnation=None,
        capacity=True,
        auto=True,
        labels=None,
        max_pipelines=100,
        **fields,
    ):
        super().__init__()
        self.id = worker_id
        self.auto = auto  # If true, assignments and revocations are confirmed automatically.
        self.is_silent = False  # If true, the worker sends no pings or pongs.
        self.assigned = {}
        self.closed = None
        self._send_lock = threading.Lock()
        self.port = default_port(worker_id)
        self.port.reset_checks()
        self.identify = {
            "type": "Identify",
            "worker_id": worker_id,
            "address": address or self.port.url,
            **fields,
        }
        if capacity:
            self.identify["capacity"] = {"cpu_cores": 4, "pipelines_running": 0, "max_pipelines": max_pipelines}
        if incarnation is not None:
            self.identify["incarnation"] = incarnation
        if labels is not None:
            self.identify["labels"] = labels
        header = [f"x-api-key: {key}"] if key else []
        url = coordinator.url.replace("http", "ws") + "/api/v1/cluster/ws"
        self.socket = websocket.create_connection(url, timeout=TIMEOUT_S_MIN, header=header, suppress_origin=True)
        threading.Thread(target=self._read, daemon=True).start()
        threading.Thread(target=self._send_pings, daemon=True).start()

    def connect(self):
        self.send(self.identify)
        self.wait("IdentifyAck")
        return self

    def join(self):
        """Send Identify and wait until the worker is registered."""
        self.connect()
        self.wait("Desired")
        return self

    def send(self, message):
        with self._send_lock:
            self.socket.send(message if isinstance(message, str) else json.dumps(message))

    def report(self, pipeline_id, epoch, state, **more):
        self.send({"type": "Report", "pipeline_id": pipeline_id, "epoch": epoch, "state": state, **more})

    def state(self):
        return f"{self.id} has close code {self.closed}"

    def wait_closed(self, timeout=TIMEOUT_S_MIN):
        self._wait_for(lambda: self.closed is not None, "the connection to close", timeout)
        return self.closed

    def disconnect(self, code):
        """Send a WebSocket close frame with this code."""
        self.auto, self.is_silent = False, True
        self.socket.send_close(code)

    def close(self):
        self.auto, self.is_silent = False, True
        try:
            self.socket.close(timeout=0)
        except (OSError, websocket.WebSocketException):
            pass

    def abort(self):
        """Drop the connection without a close frame, as if the process had been killed."""
        self.auto, self.is_silent = False, True
        connection = self.socket.sock  # None if the connection is already closed.
        assert (
            connection is not None
        ), f"cannot abort {self.id}: connection already closed ({self.closed}); last messages: {self.received[-8:]}"
        # close() would not take effect while the reader thread is blocked on the socket.
        connection.shutdown(socket.SHUT_RDWR)

    def _send_pings(self):
        """Send a Ping every 100 ms to keep the session alive."""
        pause = threading.Event()
        while self.closed is None:
            pause.wait(0.1)
            if self.is_silent:
                continue
            try:
                self.send({"type": "Ping"})
            except (OSError, websocket.WebSocketException):
                return

    def _read(self):
        code = 1006
        try:
            while True:
                frame = self.socket.recv_frame()  # recv_data() would lose a close frame if sending the reply failed.
                if frame.opcode == websocket.ABNF.OPCODE_CLOSE:
                    code = int.from_bytes(frame.data[:2], "big") if len(frame.data) >= 2 else 1005
                    self.socket.send_close()
                    break
                # Keep reading the remaining messages even if the coordinator has disconnected.
                with contextlib.suppress(ConnectionError):
                    self._handle_message(json.loads(frame.data))
        except (OSError, websocket.WebSocketException, ValueError):
            pass
        with self._changed:
            self.closed = code
            self._changed.notify_all()

    def _handle_message(self, message):
        """Handle the message before recording it, so that a waiting test resumes only after the worker has replied."""
        try:
            self._reply(message)
        finally:
            with self._changed:
                if message["type"] not in ("Pong", "Ping"):
                    self.received.append(message)
                self._changed.notify_all()

    def _reply(self, message):
        kind = message["type"]
        if kind == "Ping" and not self.is_silent:
            self.send({"type": "Pong"})
        if not self.auto:
            return
        if kind == "Desired":
            wanted = {a["pipeline_id"]: a for a in message["assignments"]}
            for pipeline_id in [p for p in self.assigned if p not in wanted]:
                self._stop(pipeline_id)
            for assignment in wanted.values():
                self._start(assignment)
        elif kind == "Assign":
            self._start(message["assignment"])
        elif kind == "Revoke":
            self._stop(message["pipeline_id"])

    def _start(self, assignment):
        self.assigned[assignment["pipeline_id"]] = assignment
        self.report(assignment["pipeline_id"], assignment["epoch"], "running")

    def _stop(self, pipeline_id):
        assignment = self.assigned.pop(pipeline_id, None)
        if assignment is not None:
            self.report(pipeline_id, assignment["epoch"], "stopped")


class EventPort:
    """A fake worker HTTP server that accepts injected events. `requests` lists (path, key, body) tuples.

    It also checks edits. `checks` lists those requests, and `on_check` returns the failures for one, or None
    to close the connection. With `only_checks`, all other requests close the connection."""

    def __init__(self, status=200, response=None, worker_id="w-1", only_checks=False):
        self.requests = []
        self.reset_checks()
        port = self

        class Handler(http.server.BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def do_POST(self):
                body = json.loads(self.rfile.read(int(self.headers["content-length"])))
                if self.path == "/api/v1/check":
                    port.checks.append(body)
                    if (failures := port.on_check(body)) is not None:
                        self.respond(200, {"complete": True, "failures": failures})
                        return
                if only_checks:
                    self.close_connection = True
                    return
                port.requests.append((self.path, self.headers.get("x-api-key"), body))
                if "events" in body:
                    message = {
                        "accepted": len(body["events"]),
                        "output_events": [{"event_type": e["event_type"], **e["fields"]} for e in body["events"]],
                        "processing_time_us": 1,
                    }
                else:
                    message = response or {"accepted": True, "output_events": []}
                self.respond(status, message)

            def respond(self, code, message):
                data = json.dumps(message).encode()
                self.send_response(code)
                self.send_header("content-type", "application/json")
                self.send_header("x-perun-node", worker_id)
                self.send_header("content-length", str(len(data)))
                self.end_headers()
                self.wfile.write(data)

            def log_message(self, *_):
                pass

        self.server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server.server_address[1]}"
        threading.Thread(target=self.server.serve_forever, daemon=True).start()

    def reset_checks(self):
        self.checks, self.on_check = [], lambda body: []

    def close(self):
        self.server.shutdown()
        self.server.server_close()


@functools.cache
def default_port(worker_id):
    """A worker keeps its address when it reconnects, so the port stays open for all tests."""
    return EventPort(worker_id=worker_id, only_checks=True)
