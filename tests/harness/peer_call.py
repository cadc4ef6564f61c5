"""An independent client for TLS with a pre-shared key, as coordinators use it. It runs `openssl s_client`."""
import hmac
import subprocess

PROTOCOL = b"perun-peer-api/1"


def peer_status(port, secret, method, path, purpose="perun coordinator"):
    """Makes a call without an API key. Returns its status, or None if the handshake fails.

    The key's name is part of a command line, so the secret must not yield a name with a zero byte."""
    key, name = (hmac.digest(secret.encode(), f"{purpose} {part}".encode(), "sha256") for part in ("key", "key name"))
    request = f"{method} {path} HTTP/1.1\r\nhost: peer\r\nx-perun-forwarded: 2\r\nconnection: close\r\n\r\n"
    command = ["openssl", "s_client", "-quiet", "-connect", f"127.0.0.1:{port}", "-psk", key.hex()]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.DEVNULL}
    with subprocess.Popen(["timeout", "30", *command, "-psk_identity", PROTOCOL + name[:8]], **pipes) as client:
        client.stdin.write(request.encode())
        client.stdin.flush()
        status_line = client.stdout.readline()
        client.terminate()  # The response may be an endless stream.
    return int(status_line.split()[1]) if status_line else None
