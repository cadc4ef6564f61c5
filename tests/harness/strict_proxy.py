"""An MQTT 5 proxy that adds the limits of stricter brokers to Mosquitto."""
import contextlib
import socket
import threading
import time

from .broker import Bridge

PUBLISH, PUBACK, PUBREC, PUBCOMP, SUBSCRIBE, SUBACK, DISCONNECT = 3, 4, 5, 7, 8, 9, 14
NOT_AUTHORIZED, ID_NOT_FOUND, QUOTA_EXCEEDED = 0x87, 0x92, 0x97


def read_packets(source):
    """Yields the fixed header and the body of each packet."""
    with source.makefile("rb") as stream:
        while len(head := stream.read(2)) == 2:
            while head[-1] > 127 and (more := stream.read(1)):
                head += more
            yield head, stream.read(sum((byte & 127) << 7 * at for at, byte in enumerate(head[1:])))


def rate_limit(per_second):
    """Returns a function for StrictProxy.refuse that implements a token bucket with a burst of 10."""
    free_at = 0

    def refuse():
        nonlocal free_at
        now = time.monotonic()
        if free_at > now + 10 / per_second:
            return QUOTA_EXCEEDED
        free_at = max(free_at, now) + 1 / per_second
        return 0

    return refuse


class StrictProxy(Bridge):
    """refuse() returns the reason code for the next publication, or 0 to forward it. With `disconnects`, the code is
    sent in a DISCONNECT. `most_in_flight` counts QoS 1 and QoS 2 together, as Receive Maximum does. Subscriptions
    to the filters in `forbidden` are refused."""

    def __init__(self, target):
        super().__init__(target)
        self.refuse, self.disconnects, self.refusals = lambda: 0, False, 0
        self.subscribe_codes = []  # The reason codes for the next subscriptions.
        self.forbidden, self._refused = set(), {}
        self.unknown_ids = set()  # The next PUBCOMP for each of these packet ids reports that it was not found.
        self.most_in_flight, self._in_flight, self._lock = 0, {}, threading.Lock()

    def _forward(self, source, sink, is_to_target):
        client = source if is_to_target else sink
        sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        in_flight = self._in_flight.setdefault(client, set())
        with contextlib.suppress(OSError):
            for head, body in read_packets(source):
                with self._lock:
                    if head[0] >> 4 == SUBSCRIBE:
                        body = self._hide_forbidden(client, bytearray(body))
                    elif head[0] >> 4 == SUBACK:
                        refused = self._refused.pop((client, body[:2]), ())
                        body = bytes(NOT_AUTHORIZED if at - 3 in refused else byte for at, byte in enumerate(body))
                    elif head[0] >> 4 == PUBCOMP and not is_to_target and body[:2] in self.unknown_ids:
                        self.unknown_ids.discard(body[:2])
                        head, body = bytes([head[0], 3]), bytes([*body[:2], ID_NOT_FOUND])
                    response = self._respond(head[0], body, in_flight) if is_to_target else None
                    if not is_to_target and head[0] >> 4 in (PUBACK, PUBCOMP):
                        in_flight.discard(body[:2])
                    (client if response else sink).sendall(response or head + body)
                if response and response[0] >> 4 == DISCONNECT:
                    break
        for end in (source, sink):
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)

    def _hide_forbidden(self, client, body):
        """Replaces the forbidden filters of a SUBSCRIBE with unused ones, and records their positions."""
        at, position, refused = 3 + body[2], 0, self._refused.setdefault((client, bytes(body[:2])), [])
        while at < len(body):
            end = at + 2 + int.from_bytes(body[at : at + 2], "big")
            if body[at + 2 : end].decode() in self.forbidden:
                body[at + 2] = ord("!")
                refused.append(position)
            at, position = end + 1, position + 1
        return bytes(body)

    def _respond(self, first, body, in_flight):
        """Returns the refusal of a client's packet, or None."""
        if first >> 4 == SUBSCRIBE and self.subscribe_codes:
            return bytes([SUBACK << 4, 4, *body[:2], 0, self.subscribe_codes.pop(0)])
        qos = first >> 1 & 3
        if first >> 4 != PUBLISH or qos == 0:
            return None
        packet_id = body[2 + int.from_bytes(body[:2], "big") :][:2]
        if code := self.refuse():
            self.refusals += 1
            if self.disconnects:
                return bytes([DISCONNECT << 4, 2, code, 0])
            return bytes([(PUBACK if qos == 1 else PUBREC) << 4, 3, *packet_id, code])
        in_flight.add(packet_id)
        self.most_in_flight = max(self.most_in_flight, len(in_flight))
        return None
