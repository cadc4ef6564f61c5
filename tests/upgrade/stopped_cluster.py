"""Starts a cluster from the files that a release left behind, and checks that it continues."""
import collections
import contextlib
import hashlib
import json
import pathlib
import re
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
from tests.harness.certificates import client_context
from tests.harness.cluster import Cluster, Coordinator, Worker, binary
from tests.harness.http import Api
from tests.harness.load import new_client
from tests.harness.process import wait_until

# The data directories contain these ports. They lie between those of free_port() and the ephemeral range.
BROKER_PORT, SINK_PORT, NATS_PORT, BRIDGE_PORT, SITE_PORT = 31200, 31201, 31202, 31203, 31250
COORDINATOR_PORTS, WORKER_PORTS = (31210, 31220, 31230), (31241, 31242, 31243)
CLIENT_CHUNK = 6  # The type of a session in mosquitto.db.
JOURNAL_BOOT_ID_AT = 16
LOG_ALL = "connection_messages true\nlog_type all\n"  # Makes Mosquitto log whether a session continues.


def perun(*arguments):
    result = subprocess.run([binary(), *map(str, arguments)], capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr
    return result.stdout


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
            Broker(folder, port, LOG_ALL, name) for name, port in (("broker", BROKER_PORT), ("sink", SINK_PORT))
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

    def kill(self):
        """Kills the coordinators first, so that no pipeline moves."""
        for node in self.nodes():
            node.process.child.kill()
        for node in self.nodes():
            node.process.wait()

    def command(self, *arguments):
        return perun(*arguments, "--server", self.peer_urls[0], "--api-key", self.key)

    def export(self):
        return json.loads(self.command("export", "-o", "json"))


def site_api(folder):
    identity = folder / "site/.perun/cluster"
    key = (identity / "admin.key").read_text().strip()
    return Api(f"https://127.0.0.1:{SITE_PORT}", key, tls=client_context(identity))


def encode(messages):
    return [(topic, (p if isinstance(p, bytes) else json.dumps(p).encode()).hex()) for topic, p in messages]


def without(outputs, received):
    """Returns the sorted outputs that are still missing. Fails if a received output is wrong or repeated."""
    missing = {topic: sorted(found) for topic, found in outputs.items()}
    for topic, found in received.items():
        for output in found:
            assert output in missing[topic], (topic, output)
            missing[topic].remove(output)
    return missing


def decode(payload):
    """Replaces each long string by its checksum, which keeps cluster.json small. An object becomes a list of pairs."""
    output = json.loads(payload, object_pairs_hook=lambda pairs: [*map(list, pairs)])
    return [zlib.crc32(item.encode()) if isinstance(item, str) and len(item) > 100 else item for item in output]


class Client:
    """Publishes inputs and collects the outputs of all brokers. Inputs below `retained/` get the flag `retain`."""

    def __init__(self, brokers, retain=True):
        self.retain = retain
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
                self.send(topic, payload).wait_for_publish()

    def send(self, topic, payload):
        return self.clients[0].publish(topic, bytes.fromhex(payload), 2, self.retain and topic.startswith("retained/"))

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


def overwrite(path, at, data):
    with open(path, "r+b") as file:
        file.seek(at)
        file.write(data)


def restamp_votes(folder):
    """A vote file records its inode and its birth time. Unless they match, its directory counts as a copy."""
    for vote in folder.rglob("vote"):
        inode, born = subprocess.check_output(["stat", "-c", "%i %.9W", vote], text=True).split()
        for page in 0, 4096:
            record = bytearray(vote.read_bytes()[page : page + 60])
            struct.pack_into("<QQ", record, 24, int(inode), int(re.sub(r"\D", "", born)))
            overwrite(vote, page, record + struct.pack("<I", crc32c(record)))


def unpack(path, folder):
    """Returns the client ids of the stored broker sessions."""
    with tarfile.open(path) as archive:
        archive.extractall(folder)
    # The journal of a killed worker may lack inputs if the machine has rebooted since, unless the worker syncs every
    # write, as that of a site does.
    for journal in folder.glob("w*/*.journal"):
        overwrite(journal, JOURNAL_BOOT_ID_AT, pathlib.Path("/proc/sys/kernel/random/boot_id").read_bytes())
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


def resume_paused_rule(api, client, scenario):
    if "paused_rule" in scenario:
        group, name = scenario["paused_rule"].split("/")
        assert not client.outputs[f"out/{name}"]
        api.post(f"pipeline-groups/{group}/resume?pipeline={name}").require_success()


def check_outputs(outputs, expected):
    assert outputs == expected, {topic: found for topic, found in outputs.items() if found != expected.get(topic)}


def check_sessions_continued(sessions, broker_lines):
    log = "\n".join(broker_lines)
    orphaned = {client_id for client_id in sessions if f"Sending CONNACK to {client_id} (1, 0)" not in log}
    assert sessions and not orphaned


def check_continues(cluster, scenario, sessions, check_running=lambda: None):
    """`cluster` is stopped, and its brokers are running. `scenario` is the content of cluster.json."""
    restore_shared_subscriptions(scenario["shared_subscriptions"])
    client, since = Client(cluster.brokers), [len(broker.process.lines) for broker in cluster.brokers]
    client.publish(scenario["queued"])
    cluster.start()
    assert contains(cluster.export(), scenario["export"])
    wait_until(lambda: cluster.api().get("pipeline-groups/paused").json["status"] == "paused", what="the paused group")
    client.wait_for(scenario["expected_while_paused"])
    assert not client.outputs["out/paused"] and not client.outputs["out/backlog"]
    cluster.api().post("pipeline-groups/paused/resume").require_success()
    resume_paused_rule(cluster.api(), client, scenario)
    client.publish(scenario["after"])
    client.wait_for(scenario["expected"])
    wait_until(lambda: {status for _, status in cluster.placements().values()} == {"Running"}, what="all pipelines")
    assert cluster.events_of("state_lost") == []
    events, migrations = (json.dumps(cluster.api().get(f"{path}?limit=1000").json) for path in ("events", "migrations"))
    assert '"running/window"' in events and "+others" not in events + migrations
    assert not [line for node in cluster.coordinators for line in node.process.lines if " config_warning " in line]
    check_running()
    cluster.shut_down()
    check_outputs(client.close(), scenario["expected"])
    check_sessions_continued(sessions, [line for b, at in zip(cluster.brokers, since) for line in b.process.lines[at:]])
