"""A worker whose every message a test decides: the control protocol of section 5 of docs/api.md and nothing behind it. By default it
does what a good worker does: answers pings, reports `running` for what it is assigned and `stopped` for what is revoked."""
import contextlib
import http.server
import json
import socket
import threading

import websocket

from tests.api.scripted_peer import ScriptedPeer
from tests.harness.process import PATIENCE_S


class ScriptedWorker(ScriptedPeer):
    def __init__(self, coordinator, worker_id, key="", address=None, incarnation=None, capacity=True, header_key=None, auto=True, labels=None,
                 max_pipelines=100):
        super().__init__()
        self.id = worker_id
        self.auto = auto                  # reports by itself
        self.is_silent = False            # says nothing at all, not even pings
        self.assigned = {}
        self.closed = None
        self._send_lock = threading.Lock()
        self.identify = {"type": "Identify", "worker_id": worker_id, "api_key": key, "address": address or "http://127.0.0.1:1"}
        if capacity:
            self.identify["capacity"] = {"cpu_cores": 4, "pipelines_running": 0, "max_pipelines": max_pipelines}
        if incarnation is not None:
            self.identify["incarnation"] = incarnation
        if labels is not None:
            self.identify["labels"] = labels
        header = [f"x-api-key: {header_key}"] if header_key is not None else []
        url = coordinator.url.replace("http", "ws") + "/api/v1/cluster/ws"
        self.socket = websocket.create_connection(url, timeout=PATIENCE_S, header=header, suppress_origin=True)
        threading.Thread(target=self._read, daemon=True).start()
        threading.Thread(target=self._beat, daemon=True).start()

    def connect(self):
        self.send(self.identify)
        self.wait("IdentifyAck")
        return self

    def join(self):
        """Identifies and waits until the cluster counts it in."""
        self.connect()
        self.wait("Desired")
        return self

    def send(self, message):
        with self._send_lock:
            self.socket.send(message if isinstance(message, str) else json.dumps(message))

    def report(self, pipeline_id, epoch, state, **more):
        self.send({"type": "Report", "pipeline_id": pipeline_id, "epoch": epoch, "state": state, **more})

    def state(self):
        return f"{self.id} closed {self.closed}"

    def wait_closed(self, timeout=PATIENCE_S):
        self._wait_for(lambda: self.closed is not None, "its connection to close", timeout)
        return self.closed

    def leave(self, code):
        """Says with a close frame why it goes."""
        self.auto, self.is_silent = False, True
        self.socket.send_close(code)

    def close(self):
        self.auto, self.is_silent = False, True
        try:
            self.socket.close(timeout=0)
        except (OSError, websocket.WebSocketException):
            pass

    def abort(self):
        """As the kernel does for a killed process."""
        self.auto, self.is_silent = False, True
        connection = self.socket.sock                    # None: closed already
        assert connection is not None, f"{self.id} is to break its connection, but that has ended ({self.closed}); got {self.received[-8:]}"
        connection.shutdown(socket.SHUT_RDWR)            # a close alone would wait for the reading thread

    def _beat(self):
        """Something every 250 ms, as both sides owe each other."""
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
                frame = self.socket.recv_frame()         # recv_data() loses a close that it cannot answer
                if frame.opcode == websocket.ABNF.OPCODE_CLOSE:
                    code = int.from_bytes(frame.data[:2], "big") if len(frame.data) >= 2 else 1005
                    self.socket.send_close()
                    break
                with contextlib.suppress(ConnectionError):       # the coordinator has hung up: its last words are still to be read
                    self._take(json.loads(frame.data))
        except (OSError, websocket.WebSocketException, ValueError):
            pass
        with self._changed:
            self.closed = code
            self._changed.notify_all()

    def _take(self, message):
        """Who waits for a message goes on when the worker has done its part."""
        try:
            self._act(message)
        finally:
            with self._changed:
                if message["type"] not in ("Pong", "Ping"):
                    self.received.append(message)
                self._changed.notify_all()

    def _act(self, message):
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
    """The HTTP port of a worker as far as injection needs it. `requests` holds (path, key, body)."""

    def __init__(self, status=200, answer=None, worker_id="w-1"):
        self.requests = []
        port = self

        class Handler(http.server.BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def do_POST(self):
                body = json.loads(self.rfile.read(int(self.headers["content-length"])))
                port.requests.append((self.path, self.headers.get("x-api-key"), body))
                if "events" in body:
                    said = {"accepted": len(body["events"]), "output_events": [{"event_type": e["event_type"], **e["fields"]} for e in body["events"]],
                            "processing_time_us": 1}
                else:
                    said = answer or {"accepted": True, "output_events": []}
                data = json.dumps(said).encode()
                self.send_response(status)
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

    def close(self):
        self.server.shutdown()
        self.server.server_close()
