"""A minimal client for the Docker Engine API. It uses only the standard library, so tests do not depend on the version
or output format of the Docker CLI."""
import http.client
import json
import os
import socket
import struct
import urllib.parse


HELPER_LABEL = "perun.helper-of"
HELPER_IMAGE = f"perun-driver:{os.environ.get('PERUN_IMAGE_TAG', 'local')}"
SOCKET = os.environ.get("DOCKER_SOCKET", "/var/run/docker.sock")


class _UnixConnection(http.client.HTTPConnection):
    def connect(self):
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.settimeout(self.timeout)
        self.sock.connect(SOCKET)


class EngineError(Exception):
    """A Docker API request or a helper container failed."""


def call(method, path, body=None, timeout=60.0, **query):
    """Sends a request. Returns the parsed JSON response (None if empty), or bytes if the response is not JSON."""
    connection = _UnixConnection("engine", timeout=timeout)
    params = {k: json.dumps(v) if isinstance(v, (dict, list)) else str(v) for k, v in query.items()}
    target = path + ("?" + urllib.parse.urlencode(params) if params else "")
    try:
        connection.request(
            method,
            target,
            body=json.dumps(body) if body is not None else None,
            headers={"content-type": "application/json"},
        )
        response = connection.getresponse()
        content = response.read()
    finally:
        connection.close()
    if response.status >= 400:
        raise EngineError(f"{method} {path}: {response.status} {content[:300]!r}")
    if "json" in (response.getheader("content-type") or ""):
        return json.loads(content) if content.strip() else None
    return content


def _stream(path, **query):
    """Yields the payload of each frame of a streaming response until Docker closes the stream."""
    connection = _UnixConnection("engine", timeout=None)
    try:
        connection.request("GET", path + "?" + urllib.parse.urlencode(query))
        response = connection.getresponse()
        if response.status >= 400:
            raise EngineError(f"GET {path}: {response.status} {response.read()[:300]!r}")
        while len(head := response.read(8)) == 8:
            yield response.read(struct.unpack(">I", head[4:])[0])
    finally:
        connection.close()


def _unframe(raw):
    """Decodes Docker's multiplexed output. Each frame header has a 1-byte stream id, 3 bytes of padding and a 4-byte
    length."""
    lines, at = [], 0
    while at + 8 <= len(raw):
        length = struct.unpack(">I", raw[at + 4 : at + 8])[0]
        lines.append(raw[at + 8 : at + 8 + length])
        at += 8 + length
    return b"".join(lines).decode(errors="replace")


class Container:
    """The container of one service in a Compose project."""

    def __init__(self, service, container_id):
        self.service = service
        self.id = container_id

    def inspect(self):
        return call("GET", f"/containers/{self.id}/json")

    def is_running(self):
        return self.inspect()["State"]["Running"]

    def kill(self, signal="SIGKILL"):
        call("POST", f"/containers/{self.id}/kill", signal=signal)

    def start(self):
        call("POST", f"/containers/{self.id}/start")

    def stop(self, grace_s=10):
        """Sends SIGTERM, then SIGKILL after grace_s seconds."""
        call("POST", f"/containers/{self.id}/stop", t=grace_s)

    def wait(self, timeout=60.0):
        """Waits until the container has stopped and returns its exit code."""
        return call("POST", f"/containers/{self.id}/wait", timeout=timeout, condition="not-running")["StatusCode"]

    def pause(self):
        call("POST", f"/containers/{self.id}/pause")

    def unpause(self):
        call("POST", f"/containers/{self.id}/unpause")

    def logs(self, tail="all"):
        return _unframe(call("GET", f"/containers/{self.id}/logs", stdout=1, stderr=1, tail=tail))

    def follow(self, since_ns):
        """Yields chunks of output from the wall-clock time since_ns until the container exits."""
        return _stream(
            f"/containers/{self.id}/logs",
            stdout=1,
            stderr=1,
            follow=1,
            since=f"{since_ns // 10**9}.{since_ns % 10**9:09}",
        )

    def address(self):
        """Returns the container's IP address in the project network."""
        return next(iter(self.inspect()["NetworkSettings"]["Networks"].values()))["IPAddress"]

    def volumes(self):
        return [m["Name"] for m in self.inspect()["Mounts"] if m["Type"] == "volume"]

    def remove(self):
        call("DELETE", f"/containers/{self.id}", force=1)

    def run(self, *argv):
        """Runs a command in the container and returns its standard output. Also works during a network partition."""
        created = call("POST", f"/containers/{self.id}/exec", {"AttachStdout": True, "Cmd": list(argv)})
        return _unframe(call("POST", f"/exec/{created['Id']}/start", {"Detach": False, "Tty": False}))

    def disconnect(self):
        """Disconnects the container from its network. Pass the return value to connect() to reconnect it."""
        settings = next(iter(self.inspect()["NetworkSettings"]["Networks"].values()))
        call("POST", f"/networks/{settings['NetworkID']}/disconnect", {"Container": self.id, "Force": True})
        return settings["NetworkID"]

    def connect(self, network):
        settings = {"Aliases": [self.service]}
        call("POST", f"/networks/{network}/connect", {"Container": self.id, "EndpointConfig": settings})


def helper(project, argv, **host_config):
    """Starts a helper container, which the caller must remove. The container is labeled so that the project cleanup
    finds it."""
    body = {
        "Image": HELPER_IMAGE,
        "Entrypoint": argv[:1],
        "Cmd": argv[1:],
        "User": "0:0",
        "Labels": {HELPER_LABEL: project},
        "HostConfig": {
            "NetworkMode": "none",
            "CapDrop": ["ALL"],
            "ReadonlyRootfs": True,
            "Tmpfs": {"/run": ""},
            **host_config,
        },
    }
    created = Container("helper", call("POST", "/containers/create", body)["Id"])
    try:
        created.start()
    except EngineError:
        created.remove()
        raise
    return created


def run_helper(project, argv, **host_config):
    """Runs a command in a helper container, waits for it to finish and returns its output."""
    created = helper(project, argv, **host_config)
    try:
        code, output = created.wait(), created.logs()
    finally:
        created.remove()
    if code != 0:
        raise EngineError(f"{argv[:3]} exited with status {code}: {output[-500:]}")
    return output


def containers(project):
    """Returns a map from service name to Container for the Compose project, including stopped containers."""
    found = call("GET", "/containers/json", all=1, filters={"label": [f"com.docker.compose.project={project}"]})
    return {
        c["Labels"]["com.docker.compose.service"]: Container(c["Labels"]["com.docker.compose.service"], c["Id"])
        for c in found
    }
