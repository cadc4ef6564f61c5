"""A small HTTP client for the perun APIs. Keeps one persistent connection per thread and server."""
import gzip
import http.client
import json
import re
import threading
import time
import urllib.parse

from .process import TIMEOUT_S_MIN, WaitTimeout, wait_until

# Matches write requests for which the server waits until the change takes effect, with the default or a near-maximum
# timeout. That timeout is only a few seconds and can expire on a busy machine.
BLOCKING_WRITES = re.compile(
    r"(pipeline-groups(/[^/?]+(/rollback)?)?|(?P<worker>workers/[^/?]+)/drain)(\?wait=[89](&allow_state_reset=true)?)?"
)
WAIT_S_MIN = 5


class Response:
    def __init__(self, status, headers, body):
        self.status = status
        self.headers = headers
        self.body = body

    @property
    def json(self):
        return json.loads(gzip.decompress(self.body) if self.headers.get("content-encoding") == "gzip" else self.body)

    def require_success(self):
        """Returns True for status 200 or 201. Otherwise raises ValueError, so that wait_until() retries and shows the
        response on timeout."""
        if self.status not in (200, 201):
            raise ValueError(self)
        return True

    def __repr__(self):
        return f"<{self.status} {self.body[:300]!r}>"


def _is_deploying(group):
    return group["status"] == "deploying" or (group["rollout"] or {}).get("state") == "rolling"


class Api:
    """Client for one coordinator or worker. `prefix` is prepended to paths that do not start with a slash.
    `tls` is the ssl.SSLContext for an https URL."""

    on_response = None  # Optional callback(method, path, response). tests/api uses it to validate every response.

    def __init__(self, url, key=None, prefix="/api/v1/cluster/", tls=None):
        parts = urllib.parse.urlsplit(url)
        self.url = url
        self.host, self.port = parts.hostname, parts.port
        self.key = key
        self.prefix = prefix
        self.tls = tls
        self._local = threading.local()

    def request(self, method, path, body=None, headers=None, timeout=TIMEOUT_S_MIN):
        if not path.startswith("/"):
            path = self.prefix + path
        sent = dict(headers or {})
        if self.key is not None:
            sent.setdefault("x-api-key", self.key)
        data = None
        if body is not None:
            data = (
                body
                if isinstance(body, bytes)
                else body.encode()
                if isinstance(body, str)
                else json.dumps(body).encode()
            )
            sent.setdefault("content-type", "application/json")
        connection = getattr(self._local, "connection", None)
        for attempt in (1, 2):
            is_fresh = connection is None
            if is_fresh and self.tls:
                connection = http.client.HTTPSConnection(self.host, self.port, timeout=timeout, context=self.tls)
            elif is_fresh:
                connection = http.client.HTTPConnection(self.host, self.port, timeout=timeout)
            try:
                connection.timeout = timeout
                if connection.sock is not None:
                    connection.sock.settimeout(timeout)
                connection.request(method, path, body=data, headers=sent)
                response = connection.getresponse()
                content = response.read()
                break
            except (OSError, http.client.HTTPException) as error:
                connection.close()
                self._local.connection = connection = None
                if is_fresh or attempt == 2 or isinstance(error, TimeoutError):
                    raise ConnectionError(f"{method} {self.url}{path}: {error!r}") from error
        self._local.connection = None if response.will_close else connection
        if response.will_close:
            connection.close()
        received = Response(response.status, {k.lower(): v for k, v in response.getheaders()}, content)
        if self.on_response:
            self.on_response(method, path, received)
        return received

    def get(self, path, **kw):
        return self.request("GET", path, **kw)

    def post(self, path, body=None, **kw):
        return self._write("POST", path, body, **kw)

    def put(self, path, body=None, **kw):
        return self._write("PUT", path, body, **kw)

    def _write(self, method, path, body, **kw):
        """Sends a write request. If the coordinator's wait times out, polls until the change takes effect and returns
        an equivalent response. To observe a change in progress, pass a short ?wait."""
        started, waits = time.monotonic(), BLOCKING_WRITES.fullmatch(path)
        response = self.request(method, path, body, **kw)
        if not waits or response.status >= 300 or time.monotonic() - started < WAIT_S_MIN:
            return response

        def settled():
            group = self.get(f"pipeline-groups/{response.json['id']}")
            return not _is_deploying(group.json) and Response(response.status, group.headers, group.body)

        def drained():
            moved = response.json["pipelines_migrated"] + response.json["pipelines_left"]
            result = {"worker_id": response.json["worker_id"], "pipelines_migrated": moved, "status": "drained"}
            return self.get(waits["worker"]).json["assigned_pipelines"] == [] and Response(
                200, {}, json.dumps(result).encode()
            )

        is_in_progress = response.status == 202 if waits["worker"] else _is_deploying(response.json)
        try:
            return wait_until(drained if waits["worker"] else settled) if is_in_progress else response
        except WaitTimeout:
            return response

    def delete(self, path, **kw):
        return self.request("DELETE", path, **kw)

    def discard_group(self, name):
        """Deletes a pipeline group, even if it has a backlog."""
        return self.delete(f"pipeline-groups/{name}?discard_backlog=true")
