"""Devices at their factory settings, which retain their state at QoS 0 and have a retained will at QoS 1."""
import contextlib
import json
import socket

from .broker_emulator import CONNACK, CONNECT, DISCONNECT, PINGREQ, PINGRESP, PUBLISH, SUBSCRIBE, Cursor, packet, string

CLEAN_SESSION, RETAINED_WILL = 0x02, 0x2C


class Device(contextlib.AbstractContextManager):
    """An MQTT 3.1.1 client with a clean session. Each method returns when the broker has handled its packets."""

    def __init__(self, port, client_id="", will=None):
        """`will` is a topic and a payload."""
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=60)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.file = self.socket.makefile("rb")
        flags = CLEAN_SESSION | (RETAINED_WILL if will else 0)
        fields = b"".join(map(string, [client_id, *(will or ())]))
        self.socket.sendall(packet(CONNECT << 4, string("MQTT") + bytes([4, flags, 0, 0]) + fields))
        assert self._read() == (CONNACK, b"\0\0")

    def __exit__(self, *_):
        self.socket.sendall(packet(DISCONNECT << 4, b""))
        self.power_off()

    def power_off(self):
        """Closes the connection without DISCONNECT, so that the broker publishes the will."""
        self.file.close()
        self.socket.close()

    def publish(self, messages, qos=0, retain=True):
        """Publishes pairs of a topic and a payload. A payload that is not a string is encoded as JSON."""
        packets = []
        for number, (topic, payload) in enumerate(messages):
            packet_id = (number % 65535 + 1).to_bytes(2, "big") if qos else b""
            text = payload if isinstance(payload, str) else json.dumps(payload)
            packets.append(packet(PUBLISH << 4 | qos << 1 | retain, string(topic) + packet_id + text.encode()))
        self._exchange(b"".join(packets))

    def read_retained(self, topic_filter):
        """Returns a map from topic to payload."""
        received = self._exchange(packet(SUBSCRIBE << 4 | 2, b"\0\1" + string(topic_filter) + b"\0"))
        messages = [Cursor(body) for kind, body in received if kind == PUBLISH]
        return {message.string(): message.body[message.at :].decode() for message in messages}

    def _exchange(self, data):
        """Sends the data and a ping, and returns the packets that precede the ping's response."""
        self.socket.sendall(data + packet(PINGREQ << 4, b""))
        return list(iter(self._read, (PINGRESP, b"")))

    def _read(self):
        first, byte = self.file.read(2)
        length, shift = byte & 127, 7
        while byte > 127:
            (byte,) = self.file.read(1)
            length, shift = length | (byte & 127) << shift, shift + 7
        return first >> 4, self.file.read(length)
