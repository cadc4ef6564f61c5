"""Starts a cluster from the files that a release left behind, and checks that it continues."""
import collections
import contextlib
import hashlib
import json
import socket
import struct
import subprocess
import tarfile
import time
import zlib

from paho.mqtt.client import MQTTv5
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

from tests.harness import nats
from tests.harness.broker import Bridge, Broker
from tests.harness.cluster import Cluster, Coordinator, Worker, binary
from tests.harness.load import new_client
from tests.harness.process import wait_until

# The data directories contain these ports. They lie between those of free_port() and the ephemeral range.
BROKER_PORT, SINK_PORT, NATS_PORT, BRIDGE_PORT, SITE_PORT = 31200, 31201, 31202, 31203, 31250
COORDINATOR_PORTS, WORKER_PORTS = (31210, 31220, 31230), (31241, 31242, 31243)
CLIENT_CHUNK = 6  # The type of a session in mosquitto.db.


def perun(*arguments):
    result = subprocess.run([binary(), *map(str, arguments)], capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr
    return result.stdout


def refusal(folder, *arguments):
    """Runs a command that must fail, and returns its error."""
    argv = [binary(), *map(str, arguments)]
    result = subprocess.run(argv, cwd=folder, capture_output=True, text=True, timeout=60, check=False)
    assert result.returncode == 1, result
    return result.stderr


def contents(folder):
    return {path: (path.stat().st_mtime_ns, path.is_file() and path.read_bytes()) for path in folder.rglob("*")}


@contextlib.contextmanager
def fixed_ports():
    """Waits until no other test on this machine uses the ports."""
    with socket.socket(socket.AF_UNIX) as lock:
        wait_until(lambda: lock.bind("\0perun-test-ports-upgrade") or True, 600, "the ports of the upgrade tests")
        yield


class FixedCluster(Cluster):
    """Three coordinators, three workers, two brokers and a NATS server on fixed ports. Creating it starts nothing."""

    def __init__(self, folder):
        super().__init__(coordinators=0, workers=0, broker=False, keep=folder, key="upgrade")
        pings = ["--ping-misses", "50"]
        flags = [*pings, "--state-wait", "600", "--reconnect-grace", "60", "--raft-snapshot-entries", "64"]
        self.brokers = [
            Broker(folder, port, "connection_messages true\nlog_type all\n", name)
            for name, port in (("broker", BROKER_PORT), ("sink", SINK_PORT))
        ]
        self.bridge = Bridge(BROKER_PORT)
        self.bridge.port = BRIDGE_PORT
        self.nats = nats.Server(folder, settings="", port=NATS_PORT)
        self.coordinators = [Coordinator(self, n + 1, port, flags) for n, port in enumerate(COORDINATOR_PORTS)]
        self.peer_urls = [c.url for c in self.coordinators]
        for number, (home, port) in enumerate(zip(self.coordinators, WORKER_PORTS), 1):
            self.workers.append(Worker(self, f"w{number}", home, [*pings, "--state-dir", folder / f"w{number}"], port))

    def __enter__(self):
        for server in *self.brokers, self.nats:
            server.start()
        self.bridge.open()
        return self

    def stop(self):
        super().stop()
        self.bridge.cut()
        for server in *self.brokers, self.nats:
            server.stop()

    def shut_down(self):
        """Stops the coordinators first, so that no pipeline moves."""
        for nodes in self.coordinators, self.workers:
            for node in nodes:
                node.process.child.terminate()
            assert [node.process.wait(60) for node in nodes] == [0] * len(nodes)

    def export(self):
        return json.loads(perun("export", "-o", "json", "--server", self.peer_urls[0], "--api-key", self.key))


def decode(payload):
    """Replaces each long string by its checksum, which keeps cluster.json small."""
    output = json.loads(payload)
    return [zlib.crc32(item.encode()) if isinstance(item, str) and len(item) > 100 else item for item in output]


class Client:
    """Publishes inputs and collects the outputs of all brokers."""

    def __init__(self, brokers):
        self.outputs, self.clients, subscribed = collections.defaultdict(list), [], []
        for broker in brokers:
            client = new_client("")
            client.on_message = lambda _client, _data, m: self.outputs[m.topic].append(decode(m.payload))
            client.on_subscribe = lambda *_: subscribed.append(True)
            client.connect(broker.host, broker.port)
            client.loop_start()
            client.subscribe("out/#", 2)
            self.clients.append(client)
        wait_until(lambda: len(subscribed) == len(brokers), what="the subscriptions")

    def publish(self, messages):
        for topic, payload in messages:
            if topic.startswith("log."):
                with nats.Client(NATS_PORT) as log:
                    log.request_all([(topic, bytes.fromhex(payload))])
            else:
                self.clients[0].publish(topic, bytes.fromhex(payload), 2).wait_for_publish()

    def wait_for(self, expected):
        def missing():
            return [topic for topic, outputs in expected.items() if len(self.outputs[topic]) < len(outputs)]

        with contextlib.suppress(AssertionError):
            wait_until(lambda: not missing(), 60)
        assert not missing(), {topic: self.outputs[topic] for topic in missing()}

    def close(self):
        """Returns the sorted outputs, including all that the brokers have received so far."""
        for client in self.clients:
            client.publish("out/end", "[]", 2)
        self.wait_for({"out/end": self.clients})
        for client in self.clients:
            client.disconnect()
            client.loop_stop()
        return {topic: sorted(outputs) for topic, outputs in self.outputs.items() if outputs and topic != "out/end"}


def renew_sessions(database):
    """Moves the expiry of every session in a mosquitto.db into the future. Returns the client ids."""
    data, at, client_ids = bytearray(database.read_bytes()), 23, set()
    while at < len(data):
        kind, length = struct.unpack_from(">II", data, at)
        at += 8
        if kind == CLIENT_CHUNK:
            struct.pack_into("=q", data, at, int(time.time()) + 3600)
            client_ids.add(data[at + 24 : at + 24 + struct.unpack_from(">H", data, at + 14)[0]].decode())
        at += length
    database.write_bytes(data)
    return client_ids


def crc32c(data, crc=0):
    crc ^= 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ (0x82F63B78 if crc & 1 else 0)
    return crc ^ 0xFFFFFFFF


def unpack(path, folder):
    """Returns the client ids of the stored broker sessions."""
    with tarfile.open(path) as archive:
        archive.extractall(folder)
    return set().union(*map(renew_sessions, folder.glob("*/mosquitto.db")))


def edit_backup(path, edit):
    """Reduces an unencrypted backup to its configuration, and calls `edit` with the lines of the snapshot."""
    data = path.read_bytes()
    header, rest = data[data.index(b'{"t":"backup"') :].split(b"\n", 1)
    header = json.loads(header)
    *lines, end = map(json.loads, rest[: header["bytes"]].splitlines())
    edit(lines)

    def dump(*objects):
        return "".join(json.dumps(item, separators=(",", ":")) + "\n" for item in objects).encode()

    fnv = 0xCBF29CE484222325
    for byte in dump(*lines):
        fnv = (fnv ^ byte) * 0x100000001B3 % 2**64
    snapshot = dump(*lines, {**end, "hash": f"{fnv:016x}"})
    data = dump({**header, "bytes": len(snapshot)}) + snapshot
    path.write_bytes(data + hashlib.sha256(data).hexdigest().encode() + b"\n")


def restore_shared_subscriptions(subscriptions):
    """Mosquitto 2.0 saves a session without its shared subscriptions."""
    expiry = Properties(PacketTypes.CONNECT)
    expiry.SessionExpiryInterval = 3600
    for client_id, qos, topic_filter in subscriptions:
        client = new_client(client_id, None, MQTTv5)
        client.on_subscribe = lambda client, *_: client.disconnect()
        client.connect("127.0.0.1", BROKER_PORT, clean_start=False, properties=expiry)
        client.subscribe(topic_filter, int(qos))
        client.loop_forever()


def contains(actual, expected):
    """A later version may export further fields."""
    if isinstance(expected, dict):
        return all(key in actual and contains(actual[key], value) for key, value in expected.items())
    if isinstance(expected, list):
        return len(actual) == len(expected) and all(map(contains, actual, expected))
    return actual == expected


def check_continues(cluster, scenario, sessions):
    """`cluster` is stopped, and its brokers are running. `scenario` is the content of cluster.json."""
    client, since = Client(cluster.brokers), [len(broker.process.lines) for broker in cluster.brokers]
    client.publish(scenario["queued"])
    cluster.start()
    assert contains(cluster.export(), scenario["export"])
    wait_until(lambda: cluster.api().get("pipeline-groups/paused").json["status"] == "paused", what="the paused group")
    client.wait_for(scenario["expected_while_paused"])
    assert not client.outputs["out/paused"] and not client.outputs["out/backlog"]
    cluster.api().post("pipeline-groups/paused/resume").require_success()
    client.publish(scenario["after"])
    client.wait_for(scenario["expected"])
    wait_until(lambda: {status for _, status in cluster.placements().values()} == {"Running"}, what="all pipelines")
    assert cluster.events_of("state_lost") == []
    events, migrations = (json.dumps(cluster.api().get(f"{path}?limit=1000").json) for path in ("events", "migrations"))
    assert '"running/window"' in events and "+others" not in events + migrations
    assert not [line for node in cluster.coordinators for line in node.process.lines if " config_warning " in line]
    cluster.shut_down()
    outputs = client.close()
    assert outputs == scenario["expected"], {t: o for t, o in outputs.items() if o != scenario["expected"].get(t)}
    log = "\n".join(line for broker, at in zip(cluster.brokers, since) for line in broker.process.lines[at:])
    orphaned = {client_id for client_id in sessions if f"Sending CONNACK to {client_id} (1, 0)" not in log}
    assert sessions and not orphaned
