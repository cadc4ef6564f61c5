"""A minimal MQTT 5 client and model broker without I/O. They share no code with perun."""
import collections
import struct

CONNECT, CONNACK, PUBLISH, PUBACK, PUBREC, PUBREL, PUBCOMP = range(1, 8)
SUBSCRIBE, SUBACK, UNSUBSCRIBE, UNSUBACK, PINGREQ, PINGRESP, DISCONNECT = range(8, 15)
SUBSCRIPTION_ID, SESSION_EXPIRY, RECEIVE_MAXIMUM, USER_PROPERTY = 0x0B, 0x11, 0x21, 0x26
INTEGER_PROPERTY_BYTES = {0x01: 1, 0x02: 4, SESSION_EXPIRY: 4, 0x17: 1, RECEIVE_MAXIMUM: 2, 0x22: 2, 0x27: 4}
NO_SUBSCRIPTION, BAD_PASSWORD, BAD_PASSWORD_V3, SESSION_TAKEN_OVER = 0x11, 0x86, 4, 0x8E
CLEAN_START, RETAIN, QOS_1, DUPLICATE = 2, 1, 2, 8
RETAIN_AS_PUBLISHED, SEND_RETAINED, SEND_RETAINED_IF_NEW = 8, 0, 1
INFLIGHT_MAX = 1000  # As in docker/mosquitto.conf.

Message = collections.namedtuple("Message", "topic payload identity")
u16 = struct.Struct(">H").pack


def varint(number):
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def string(text):
    return u16(len(text)) + text.encode()


def packet(kind, body=b"", flags=0):
    return bytes([kind << 4 | flags]) + varint(len(body)) + body


class Reader:
    def __init__(self, data):
        self.data, self.at = data, 0

    def has_more(self):
        return self.at < len(self.data)

    def take(self, count):
        self.at += count
        if self.at > len(self.data):
            raise EOFError
        return self.data[self.at - count : self.at]

    def integer(self, size):
        return int.from_bytes(self.take(size), "big")

    def varint(self):
        byte = self.take(1)[0]
        return byte if byte < 128 else byte - 128 + (self.varint() << 7)

    def string(self):
        return self.take(self.integer(2)).decode()

    def properties(self):
        """Returns the properties by number, and user properties by name."""
        found, end = {}, self.varint() + self.at
        while self.at < end:
            key = self.varint()
            if key == USER_PROPERTY:
                name = self.string()
                found[name] = self.string()
            else:
                found[key] = self.varint() if key == SUBSCRIPTION_ID else self.integer(INTEGER_PROPERTY_BYTES[key])
        return found


def publish_properties(subscription_id, identity):
    properties = bytes([SUBSCRIPTION_ID]) + varint(subscription_id) if subscription_id else b""
    if identity:
        properties += bytes([USER_PROPERTY]) + string("perun-id") + string(identity)
    return varint(len(properties)) + properties


def filters_of(topic):
    return topic, topic.rpartition("/")[0] + "/+"


def take_packets(buffer):
    """Removes the complete packets from a bytearray. Returns (type, flags, reader of the body) for each."""
    reader, packets, end = Reader(bytes(buffer)), [], 0
    try:
        while True:
            first = reader.take(1)[0]
            packets.append((first >> 4, first & 15, Reader(reader.take(reader.varint()))))
            end = reader.at
    except EOFError:
        del buffer[:end]
    return packets


class Session:
    """One side of an MQTT session. Sends at QoS 1 and receives at QoS 1 or 2. The owner transmits `output`."""

    def __init__(self, deliver):
        self.deliver = deliver
        self.output = bytearray()
        self.queue, self.inflight, self.unreleased = collections.deque(), {}, {}
        self.last_id, self.window = 0, INFLIGHT_MAX

    def publish(self, topic, payload, is_retained=False, subscription_id=None, identity=None):
        properties = publish_properties(subscription_id, identity)
        self.queue.append((string(topic), properties + payload, QOS_1 | is_retained * RETAIN))

    def take_output(self):
        while self.queue and len(self.inflight) < self.window:
            self.last_id = self.last_id % 65535 + 1
            packet_id = u16(self.last_id)
            if packet_id not in self.inflight:
                topic, rest, flags = self.queue.popleft()
                self.inflight[packet_id] = topic + packet_id + rest, flags
                self.output += packet(PUBLISH, *self.inflight[packet_id])
        output, self.output = self.output, bytearray()
        return output

    def receive(self, kind, flags, body):
        if kind == PUBLISH:
            topic, packet_id, identity = body.string(), body.take(2), body.properties().get("perun-id")
            message = Message(topic, body.data[body.at :], identity)
            self.output += packet(PUBACK if flags & QOS_1 else PUBREC, packet_id)
            if flags & QOS_1:
                self.deliver(message)
            else:
                self.unreleased.setdefault(packet_id, message)
        elif kind == PUBREL:
            packet_id = body.take(2)
            self.output += packet(PUBCOMP, packet_id)
            if packet_id in self.unreleased:
                self.deliver(self.unreleased.pop(packet_id))
        elif kind == PUBACK:
            self.inflight.pop(body.take(2), None)
        else:
            assert kind in (CONNACK, SUBACK), f"unexpected MQTT packet type {kind}"


def client_handshake(client_id, topic_filter):
    """Returns the packets that resume a persistent session and subscribe at QoS 1.

    QoS 1 adds no duplicates if the client acknowledges every delivered message before it disconnects. At QoS 2,
    Mosquitto 2.0 searches all unfinished handshakes for each PUBREC, so a backlog takes quadratic time to drain."""
    properties = struct.pack(">BBIBH", 8, SESSION_EXPIRY, 86400, RECEIVE_MAXIMUM, 65535)
    connect = packet(CONNECT, string("MQTT") + b"\5\0\0\0" + properties + string(client_id))
    return connect + packet(SUBSCRIBE, b"\xff\xff\0" + string(topic_filter) + b"\1", QOS_1)


class BrokerSession(Session):
    def __init__(self, deliver, client_id):
        super().__init__(deliver)
        self.client_id, self.expiry_s = client_id, 0
        self.subscriptions = {}  # filter -> (options, subscription identifier or None)

    def forward(self, topic_filter, message, is_retained):
        options, subscription_id = self.subscriptions[topic_filter]
        if options & 3:
            self.publish(message.topic, message.payload, is_retained, subscription_id, message.identity)
        else:
            body = string(message.topic) + publish_properties(subscription_id, message.identity) + message.payload
            self.output += packet(PUBLISH, body, is_retained * RETAIN)


class Broker:
    """A broker with persistent sessions. The only wildcard is a final `+`. Messages on out/... go to `on_output`.

    The group of a shared subscription must have only one member."""

    def __init__(self, send, close, on_output, password):
        self.send, self.close, self.on_output, self.password = send, close, on_output, password
        self.sessions = {}  # client id -> session
        self.connected = {}  # stream -> session
        self.retained = {}  # topic -> message
        self.buffers, self.closed = collections.defaultdict(bytearray), set()

    def route(self, message, is_retained=False):
        if message.topic.startswith("out/"):
            self.on_output(message)
            return
        if is_retained:
            self.retained[message.topic] = message
        filters = filters_of(message.topic)
        for session in self.sessions.values():
            for name, (options, _) in session.subscriptions.items():
                if (name.split("/", 2)[2] if name.startswith("$share/") else name) in filters:
                    session.forward(name, message, is_retained and options & RETAIN_AS_PUBLISHED != 0)

    def flush(self):
        for stream, session in self.connected.items():
            if output := session.take_output():
                self.send(stream, output)

    def disconnect(self, stream):
        session = self.connected.pop(stream, None)
        if session:
            self.send(stream, session.output)
            if session.expiry_s == 0:
                del self.sessions[session.client_id]
        self.buffers.pop(stream, None)
        self.closed.add(stream)
        self.close(stream)

    def receive(self, stream, data):
        self.buffers[stream] += data
        for kind, flags, body in take_packets(self.buffers[stream]):
            if stream in self.closed:
                return
            session = self.connected.get(stream)
            if kind == CONNECT:
                self._connect(stream, body)
            elif kind in (SUBSCRIBE, UNSUBSCRIBE):
                self._change_subscriptions(session, kind, body)
            elif kind == PINGREQ:
                session.output += packet(PINGRESP)
            elif kind == DISCONNECT:
                if len(body.data) > 1:
                    session.expiry_s = Reader(body.data[1:]).properties().get(SESSION_EXPIRY, session.expiry_s)
                self.disconnect(stream)
            else:
                session.receive(kind, flags, body)

    def _end_handshake(self, stream, response):
        self.send(stream, packet(CONNACK, bytes(response)))
        self.disconnect(stream)

    def _connect(self, stream, body):
        _, version, flags, _ = body.string(), body.integer(1), body.integer(1), body.integer(2)
        properties = body.properties() if version == 5 else None
        client_id, _, password = body.string(), body.string(), body.string()
        if version != 5:
            # A worker probes both versions if MQTT 5 gets no response, as during a partition.
            assert "-probe" in client_id, "a worker fell back to MQTT 3.1.1 although the broker supports MQTT 5"
            self._end_handshake(stream, [0, 0 if password == self.password else BAD_PASSWORD_V3])
            return
        if password != self.password:
            self._end_handshake(stream, [0, BAD_PASSWORD, 0])
            return
        for other, session in list(self.connected.items()):
            if session.client_id == client_id:
                session.output += packet(DISCONNECT, bytes([SESSION_TAKEN_OVER]))
                self.disconnect(other)
        is_resumed = client_id in self.sessions and not flags & CLEAN_START
        if not is_resumed:
            self.sessions[client_id] = BrokerSession(self.route, client_id)
        session = self.connected[stream] = self.sessions[client_id]
        session.expiry_s = properties.get(SESSION_EXPIRY, 0)
        session.window = properties.get(RECEIVE_MAXIMUM, INFLIGHT_MAX)
        session.output = bytearray(packet(CONNACK, bytes([is_resumed, 0, 3, RECEIVE_MAXIMUM]) + u16(INFLIGHT_MAX)))
        for unacknowledged, publish_flags in session.inflight.values():
            session.output += packet(PUBLISH, unacknowledged, publish_flags | DUPLICATE)

    def _change_subscriptions(self, session, kind, body):
        packet_id, properties, codes = body.take(2), body.properties(), []
        while body.has_more():
            topic = body.string()
            if kind == SUBSCRIBE:
                options, is_new = body.integer(1), topic not in session.subscriptions
                codes.append(options & 3)
                session.subscriptions[topic] = options, properties.get(SUBSCRIPTION_ID)
                if options >> 4 == SEND_RETAINED or (options >> 4 == SEND_RETAINED_IF_NEW and is_new):
                    for message in self.retained.values():
                        if topic in filters_of(message.topic):
                            session.forward(topic, message, True)
            else:
                codes.append(0 if topic in session.subscriptions else NO_SUBSCRIPTION)
                session.subscriptions.pop(topic, None)
        session.output += packet(SUBACK if kind == SUBSCRIBE else UNSUBACK, packet_id + b"\0" + bytes(codes))
