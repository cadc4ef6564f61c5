"""Name servers for the system's resolver. Use them only in private network and mount namespaces."""
import contextlib
import socket
import socketserver
import struct
import subprocess
import tempfile
import threading

HEADER_BYTES, TYPE_A, CLASS_IN, RESPONSE_FLAGS, TTL_S = 12, 1, 1, 0x8180, 60
QUESTION_NAME = 0xC000 | HEADER_BYTES  # A compression pointer (RFC 1035, section 4.1.4).
RECORD = struct.pack(">3HIH", QUESTION_NAME, TYPE_A, CLASS_IN, TTL_S, 4) + socket.inet_aton("127.0.0.1")


class NameServer(socketserver.UDPServer):
    """Resolves every name to 127.0.0.1. While `is_dead` is set, it only counts the queries in `dropped`."""

    def __init__(self, address):
        super().__init__((address, 53), None)
        self.is_dead, self.dropped = False, 0
        threading.Thread(target=self.serve_forever, args=(0.1,), daemon=True).start()

    def finish_request(self, request, client_address):
        if self.is_dead:
            self.dropped += 1
            return
        query = request[0]
        name_end = query.index(0, HEADER_BYTES) + 1
        count = int(struct.unpack_from(">H", query, name_end)[0] == TYPE_A)
        header = query[:2] + struct.pack(">5H", RESPONSE_FLAGS, 1, count, 0, 0)
        self.socket.sendto(header + query[HEADER_BYTES : name_end + 4] + RECORD * count, client_address)

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()


@contextlib.contextmanager
def name_servers():
    """Yields two name servers, which replace those in /etc/resolv.conf until the block ends."""
    with NameServer("127.0.0.61") as first, NameServer("127.0.0.62") as second:
        with tempfile.NamedTemporaryFile("w") as file:
            file.writelines(f"nameserver {server.server_address[0]}\n" for server in (first, second))
            file.flush()
            subprocess.run(["mount", "--bind", file.name, "/etc/resolv.conf"], check=True)
            try:
                yield first, second
            finally:
                subprocess.run(["umount", "--lazy", "/etc/resolv.conf"], check=True)
