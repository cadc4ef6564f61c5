"""librdkafka's mock cluster. A proxy in front of each broker adds the features that the mock lacks: TLS, SASL PLAIN,
a size limit, offsets by time, new partitions and the deletion of groups."""
import collections
import contextlib
import ctypes
import re
import socket
import struct
import threading
from concurrent import futures

from .process import free_port

PRODUCE, FETCH, LIST_OFFSETS, METADATA, OFFSET_COMMIT, FIND_COORDINATOR = 0, 1, 2, 3, 8, 10
SASL_HANDSHAKE, API_VERSIONS, SASL_AUTHENTICATE = 17, 18, 36
MESSAGE_TOO_LARGE, UNSUPPORTED_SASL_MECHANISM, SASL_AUTHENTICATION_FAILED = 10, 33, 58
# The proxy parses these protocol versions, so it hides newer ones. A newer FETCH would need a newer METADATA.
VERSIONS_MAX = {PRODUCE: 7, FETCH: 11, LIST_OFFSETS: 2, METADATA: 2, FIND_COORDINATOR: 2}
HOST = "127.0.0.1"
GROUP = re.compile(rb"perun-([0-9a-f-]{36})")


class Handle(ctypes.c_void_p):
    """ctypes converts a plain c_void_p result to an int."""


library = ctypes.CDLL("librdkafka.so.1")
library.rd_kafka_conf_new.restype = library.rd_kafka_new.restype = library.rd_kafka_mock_cluster_new.restype = Handle
library.rd_kafka_mock_cluster_bootstraps.restype = ctypes.c_char_p


def string(text):
    return struct.pack(">h", len(text)) + text.encode()


def cut_string(data):
    end = 2 + max(0, struct.unpack_from(">h", data)[0])
    return data[2:end].decode(), data[end:]


def frame(data):
    return struct.pack(">i", len(data)) + data


def read_frame(stream):
    length = int.from_bytes(stream.read(4))
    if not 0 < length < 1 << 26 or len(data := stream.read(length)) < length:
        raise ConnectionError("closed, or not the Kafka protocol")
    return data


def crc32c(data):
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ 0x82F63B78 * (crc & 1)
    return crc ^ 0xFFFFFFFF


class MockCluster(contextlib.ExitStack):
    """Partition n starts on broker n % brokers. `tls` is an SSLContext. `password` belongs to the user "perun"."""

    def __init__(self, brokers=3, tls=None, password=None, request_bytes_max=1 << 22):
        super().__init__()
        self.tls, self.password, self.request_bytes_max = tls, password, request_bytes_max
        self.advertised_ports = self.ports = [free_port() for _ in range(brokers)]
        self.partitions, self.times, self.sockets = {}, collections.defaultdict(list), []
        self.deletions = {}  # Counts the deletions of the group of each pipeline id.
        conf = library.rd_kafka_conf_new()
        library.rd_kafka_conf_set_log_cb(conf, None)
        self.owner = library.rd_kafka_new(0, conf, None, ctypes.c_size_t(0))
        self.callback(library.rd_kafka_destroy, self.owner)
        self.replace()
        self.listen()
        self.callback(self.cut)

    def replace(self):
        """Starts an empty cluster for future connections."""
        self.handle = library.rd_kafka_mock_cluster_new(self.owner, len(self.ports))
        self.callback(library.rd_kafka_mock_cluster_destroy, self.handle)
        self.direct_address = library.rd_kafka_mock_cluster_bootstraps(self.handle).decode()
        self.direct_ports = [int(address.split(":")[1]) for address in self.direct_address.split(",")]

    def command(self, name, topic, *arguments):
        """The mock's thread can miss a command for a second, so new connections wake it."""
        with futures.ThreadPoolExecutor(1) as pool:
            call = pool.submit(getattr(library, f"rd_kafka_mock_{name}"), self.handle, topic.encode(), *arguments)
            while not futures.wait([call], 0.01).done:
                socket.create_connection((HOST, self.direct_ports[0])).close()
        return call.result()

    def create(self, name, partitions):
        """The proxy hides one spare partition until self.partitions[name] is incremented."""
        self.partitions[name] = partitions
        assert self.command("topic_create", name, partitions + 1, 1) == 0
        self.rotate_leaders(name, 0)

    def rotate_leaders(self, name, shift):
        for n in range(self.partitions[name]):
            self.command("partition_set_leader", name, n, (n + shift) % len(self.ports) + 1)

    def delete_groups(self):
        """The proxy gives each known group a new name."""
        for pipeline in list(self.deletions):
            self.deletions[pipeline] += 1

    def rename_group(self, match):
        count = self.deletions.setdefault(match[1], 0)
        return b"%05d-%s" % (count, match[1]) if count else match[0]

    def set_topic_error(self, name, code):
        self.command("topic_set_error", name, code)

    @contextlib.contextmanager
    def failing(self, api, code):
        codes = (ctypes.c_int * 1000)(*[code] * 1000)
        library.rd_kafka_mock_push_request_errors_array(self.handle, api, ctypes.c_size_t(len(codes)), codes)
        try:
            yield
        finally:
            library.rd_kafka_mock_clear_request_errors(self.handle, api)

    def append_batch(self, name, records, attributes=0):
        """Appends to partition 0. A record is a short (key, value), or None for an offset removed by compaction."""
        last = len(records) - 1
        body = struct.pack(">hiqqqhii", attributes, last, 1, 1, -1, -1, -1, len(records))
        for delta, record in enumerate(records):
            if record:
                fields = bytes([0, 0, 2 * delta]) + b"".join(bytes([2 * len(part)]) + part for part in record) + b"\0"
                body += bytes([2 * len(fields)]) + fields
        batch = bytes(8) + frame(struct.pack(">ibI", 0, 2, crc32c(body)) + body)
        request = struct.pack(">hhihhhii", PRODUCE, 3, 0, 0, -1, 1, 1000, 1) + string(name) + struct.pack(">ii", 1, 0)
        with socket.create_connection((HOST, self.direct_ports[0])) as link, link.makefile("rb") as stream:
            link.sendall(frame(request + frame(batch)))
            assert cut_string(read_frame(stream)[8:])[1][8:10] == bytes(2)

    # ---- The proxies ----

    def listen(self):
        for broker, port in enumerate(self.ports):
            self.sockets.append(listener := socket.create_server((HOST, port)))
            threading.Thread(target=self.accept, args=(listener, broker), daemon=True).start()

    def cut(self):
        while self.sockets:
            with contextlib.suppress(OSError):
                self.sockets.pop(0).shutdown(socket.SHUT_RDWR)

    @contextlib.contextmanager
    def outage(self):
        self.cut()
        try:
            yield
        finally:
            self.listen()

    def accept(self, listener, broker):
        with contextlib.suppress(OSError), listener:
            while True:
                self.sockets.append(client := listener.accept()[0])
                threading.Thread(target=self.serve, args=(client, broker), daemon=True).start()

    def serve(self, client, broker):
        with contextlib.suppress(OSError), contextlib.ExitStack() as stack:
            enter = stack.enter_context
            client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            client = enter(self.tls.wrap_socket(client, server_side=True) if self.tls else client)
            mock = enter(socket.create_connection((HOST, self.direct_ports[broker])))
            requests, responses = enter(client.makefile("rb")), enter(mock.makefile("rb"))
            is_allowed = self.password is None
            while True:
                request = read_frame(requests)
                api, body = int.from_bytes(request[:2]), cut_string(request[8:])[1]
                if api == SASL_HANDSHAKE:
                    error = 0 if body == string("PLAIN") else UNSUPPORTED_SASL_MECHANISM
                    response = struct.pack(">hi", error, 1) + string("PLAIN")
                elif api == SASL_AUTHENTICATE:
                    is_allowed = body[4:] == f"\0perun\0{self.password}".encode()
                    error = 0 if is_allowed else SASL_AUTHENTICATION_FAILED
                    response = struct.pack(">h", error) + string("Invalid username or password") + frame(b"")
                elif api != API_VERSIONS and not is_allowed:
                    return
                elif api == PRODUCE and len(body) > self.request_bytes_max:
                    name, rest = cut_string(body[12:])
                    result = struct.pack(">hqqqi", MESSAGE_TOO_LARGE, -1, -1, -1, 0)
                    response = body[8:12] + string(name) + rest[:8] + result
                else:
                    mock.sendall(frame(request if api == PRODUCE else GROUP.sub(self.rename_group, request)))
                    response = self.amend(api, body, read_frame(responses)[4:])
                client.sendall(frame(request[4:8] + response))

    def amend(self, api, request, response):
        if api == API_VERSIONS and response[:2] == bytes(2):
            end = 6 + 6 * int.from_bytes(response[2:6])
            offered = [(SASL_HANDSHAKE, 0, 1), (SASL_AUTHENTICATE, 0, 0), *struct.iter_unpack(">3h", response[6:end])]
            ranges = (
                struct.pack(">3h", key, low, min(high, VERSIONS_MAX.get(key, high))) for key, low, high in offered
            )
            return struct.pack(">hi", 0, len(offered)) + b"".join(ranges) + response[end:]
        if api == LIST_OFFSETS:
            partition, wanted = struct.unpack(">iq", request[-12:])
            if wanted >= 0:
                times = self.times[cut_string(request[9:])[0], partition]
                return response[:-8] + struct.pack(">q", next((offset for at, offset in times if at >= wanted), -1))
        if api in (METADATA, FIND_COORDINATOR):
            for direct, advertised in zip(self.direct_ports, self.advertised_ports):
                response = response.replace(string(HOST) + direct.to_bytes(4), string(HOST) + advertised.to_bytes(4))
        return self.hide_partitions(response) if api == METADATA else response

    def hide_partitions(self, metadata):
        for name, visible in self.partitions.copy().items():
            before, head, rest = metadata.partition(bytes(2) + string(name) + b"\0")
            if head:
                ends = [4]
                for _ in range(int.from_bytes(rest[:4])):
                    replicas = int.from_bytes(rest[ends[-1] + 10 :][:4])
                    ends.append(ends[-1] + 18 + 8 * replicas)
                metadata = before + head + visible.to_bytes(4) + rest[4 : ends[visible]] + rest[ends[-1] :]
        return metadata
