"""An HTTP server that records the requests of the HTTP sink and of notifications."""
import collections
import contextlib
import http.server
import json
import threading

from .process import free_port


class Request(collections.namedtuple("Request", "path headers body")):
    @property
    def events(self):
        """The JSON objects in the body, which may be one object, an array or JSON lines."""
        values = [json.loads(line) for line in self.body.splitlines()]
        return values[0] if isinstance(values[0], list) else values


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self):
        with contextlib.suppress(OSError):
            super().handle()

    def do_POST(self):
        length = int(self.headers.get("content-length", 0))
        request = Request(self.path, self.headers, self.rfile.read(length))
        if len(request.body) < length:
            return
        self.server.requests.append(request)
        response = self.server.respond(request)
        status, headers, body = response if isinstance(response, tuple) else (response, {}, "")
        if status < 300:
            self.server.accepted.append(request)
        self.send_response(status)
        for name, value in {**headers, "content-length": len(body)}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body.encode())

    do_GET = do_POST

    def log_message(self, *_):
        pass


class Webhook(http.server.ThreadingHTTPServer):
    """`respond(request)` returns a status, or (status, headers, body). `tls` is an ssl.SSLContext."""

    request_queue_size = 128

    def __init__(self, respond=lambda request: 200, tls=None):
        self.port = free_port()
        super().__init__(("127.0.0.1", self.port), Handler)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{self.port}"
        self.respond, self.requests, self.accepted = respond, [], []
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def events(self):
        return [event for request in self.accepted for event in request.events]

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()
