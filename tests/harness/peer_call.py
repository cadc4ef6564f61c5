"""An independent client for TLS with a pre-shared key, as coordinators use it. It runs `openssl s_client`."""
import contextlib
import hmac
import json
import subprocess

PROTOCOL = b"perun-peer-api/1"


@contextlib.contextmanager
def _call(port, secret, method, path, purpose="perun coordinator", body=""):
    """Makes a call without an API key, and yields the stream of the response.

    The key's name is part of a command line, so the secret must not yield a name with a zero byte."""
    key, name = (hmac.digest(secret.encode(), f"{purpose} {part}".encode(), "sha256") for part in ("key", "key name"))
    request = f"{method} {path} HTTP/1.1\r\nhost: peer\r\nx-perun-forwarded: 2\r\nconnection: close\r\n"
    request += f"content-type: application/json\r\ncontent-length: {len(body)}\r\n\r\n{body}" if body else "\r\n"
    command = ["openssl", "s_client", "-quiet", "-connect", f"127.0.0.1:{port}", "-psk", key.hex()]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.DEVNULL}
    with subprocess.Popen(["timeout", "30", *command, "-psk_identity", PROTOCOL + name[:8]], **pipes) as client:
        client.stdin.write(request.encode())
        client.stdin.flush()
        yield client.stdout
        client.terminate()  # The response may be an endless stream.


def peer_status(port, secret, method, path, purpose="perun coordinator"):
    """Returns the status of a call, or None if the handshake fails."""
    with _call(port, secret, method, path, purpose) as response:
        status_line = response.readline()
    return int(status_line.split()[1]) if status_line else None


def peer_post(port, secret, path, body):
    """Sends `body` as JSON, and returns the decoded response."""
    with _call(port, secret, "POST", path, body=json.dumps(body)) as response:
        return json.loads(response.read().partition(b"\r\n\r\n")[2])
