"""Tests state replication to a standby (ADR 0013) with real workers, a real broker and scripted coordinators."""
import json
import pathlib
import re
import shutil
import socket
import ssl
import threading
import uuid

import pytest

from scripted_coordinator import ScriptedCoordinator, assignment
from tests.harness.broker import LOGINS, Bridge, kind, new_broker
from tests.harness.certificates import create_ca
from tests.harness.cluster import RELAXED_PINGS, binary
from tests.harness.http import Api
from tests.harness.load import Sink
from tests.harness.preload import failing_sync
from tests.harness.process import ROOT, Process, free_port, on_small_disk, wait_until
from tests.upgrade.stopped_cluster import crc32c

PROGRAM = """stream Fives = Reading.from(mq, topic: "in/#")
    .window(5)
    .aggregate(first: first(seq), seq: last(seq), sum: sum(seq))
    .to(mq, topic: "out")
"""
BATCH = 100  # Default number of input events per publish() call.


def own_copy(epoch=1):
    """Returns the origin that names the assigned worker as the primary."""
    return {"epoch": epoch, "generation": 1, "local": True}


class ManagedWorker:
    """A worker with its own scripted coordinator."""

    program = PROGRAM
    params = {}  # Additional connector parameters.
    connectors = []  # Additional connectors.

    def __init__(self, directory, name, flags=(), prefix=()):
        self.coordinator = ScriptedCoordinator()
        self.port = port = free_port()
        self.url = f"http://127.0.0.1:{port}"
        self.process = Process(
            name,
            [
                *prefix,
                binary(),
                "server",
                "--port",
                port,
                "--worker-id",
                name,
                "--workdir",
                directory,
                "--coordinator",
                self.coordinator.url,
                "--ping-interval-ms",
                "100",
                *RELAXED_PINGS,
                *flags,
            ],
            directory,
        )
        self.process.start()
        self.coordinator.wait("Identify")
        self.index = 1

    def assign(self, pipeline, epoch, broker, **more):
        more.setdefault("origin", own_copy())
        self.index += 1
        connector = {
            "name": "mq",
            "connector_type": "mqtt",
            "params": {"host": "127.0.0.1", "port": str(broker.port), **LOGINS.get(kind(), {}), **self.params},
        }
        self.coordinator.send(
            {
                "type": "Assign",
                "index": self.index,
                "assignment": assignment(
                    pipeline, epoch, self.program, connectors=[connector, *self.connectors], **more
                ),
            }
        )

    def run(self, pipeline, epoch, broker):
        self.assign(pipeline, epoch, broker, origin=own_copy() if epoch > 1 else None)
        self.coordinator.wait("Report", pipeline_id=pipeline, epoch=epoch, state="running")
        self.assign(pipeline, epoch, broker)  # Confirms the claim of a first start.

    def stop(self):
        self.process.stop()
        self.coordinator.close()


class Traffic(Sink):
    """Publishes inputs and collects outputs. `results` lists all outputs in arrival order, including duplicates."""

    def __init__(self, port):
        self.sent, self.results = 0, []
        super().__init__(port, ["out"], client_id="line")

    def _on_message(self, client, data, message):
        result = json.loads(message.payload)
        self.results.append((result["first"], result["seq"], result["sum"]))
        super()._on_message(client, data, message)

    def publish(self, count=BATCH):
        for _ in range(count):
            self.sent += 1
            self.client.publish("in/a", json.dumps({"seq": self.sent}), qos=1)

    def check(self):
        """Assert that the outputs, ignoring duplicates, equal those of an uninterrupted run and are in the same
        order."""
        assert self.wait_distinct(self.sent // 5), f"received only {self.distinct()} results for {self.sent} inputs"
        distinct = list(dict.fromkeys(self.results))
        assert distinct == [(i - 4, i, 5 * i - 10) for i in range(5, self.sent + 1, 5)], distinct


@pytest.fixture
def rig(tmp_path):
    broker = new_broker(tmp_path)
    broker.start()
    workers = [ManagedWorker(tmp_path, f"w-{i}", ["--state-dir", "off"]) for i in (1, 2)]
    traffic = Traffic(broker.port)
    yield broker, workers, traffic
    traffic.close()
    for worker in workers:
        worker.stop()
    broker.stop()


def assign_standby(pipeline, broker, primary, standby, epoch, url=None):
    standby.assign(pipeline, epoch + 1, broker, hold=True, follow=True)
    standby.coordinator.wait("Report", pipeline_id=pipeline, epoch=epoch + 1, state="prepared")
    url = f"{url or standby.url}/api/v1/pipelines/{pipeline}/standby?epoch={epoch}&for={epoch + 1}"
    primary.assign(pipeline, epoch, broker, standby={"epoch": epoch + 1, "url": url})


def attach_standby(pipeline, broker, primary, standby, epoch, url=None):
    """Attach `standby` to the pipeline that `primary` runs at `epoch`, and wait until it is in sync. `url` overrides
    the address of the standby."""
    assign_standby(pipeline, broker, primary, standby, epoch, url)
    primary.coordinator.wait("Report", pipeline_id=pipeline, epoch=epoch, standby=epoch + 1)


def test_standby_takes_over_without_losing_state(rig):
    broker, (one, two), traffic = rig
    pipeline = str(uuid.uuid4())
    one.run(pipeline, 1, broker)
    traffic.publish(BATCH + 3)  # Leave three events in an open window.
    attach_standby(pipeline, broker, one, two, 1)
    traffic.publish()
    traffic.publish()
    one.process.kill()
    two.run(pipeline, 2, broker)
    traffic.publish(BATCH + 2)
    traffic.check()


def running_pair(broker, workers):
    pipeline = str(uuid.uuid4())
    workers[0].run(pipeline, 1, broker)
    attach_standby(pipeline, broker, *workers, 1)
    return pipeline


@pytest.mark.parametrize("end", ["kill", "freeze"])
def test_outputs_are_deferred_until_a_coordinator_confirms_the_standby_loss(rig, end):
    broker, (one, two), traffic = rig
    pipeline = running_pair(broker, (one, two))
    traffic.publish()
    traffic.check()
    getattr(two.process, end)()
    traffic.publish()
    one.coordinator.wait("Report", pipeline_id=pipeline, epoch=1, standby_lost=2)
    assert max(traffic.seen("out")) == BATCH  # Outputs are deferred because the standby might have been promoted.
    one.assign(pipeline, 1, broker)
    traffic.check()


def test_synced_standby_acknowledges_no_record_before_its_sync(rig, tmp_path):
    broker, workers, traffic = rig
    prefix = ["env", *(f"{name}={value}" for name, value in failing_sync(tmp_path).items())]
    workers.append(standby := ManagedWorker(tmp_path, "w-3", ["--state-dir", tmp_path / "w3", "--state-sync"], prefix))
    pipeline = running_pair(broker, (workers[0], standby))
    traffic.publish(4)
    wait_until(lambda: b'"seq": 4' in (tmp_path / "w3" / f"{pipeline}.journal").read_bytes(), what="the records")
    (tmp_path / "fdatasync").touch()
    traffic.publish(1)
    workers[0].coordinator.wait("Report", pipeline_id=pipeline, epoch=1, standby_lost=2)
    traffic.wait_quiet()
    assert traffic.results == []


def test_redelivered_inputs_do_not_wait_for_a_standby_ack(rig):
    """The broker connection drops while acks are deferred. The standby already has the redelivered inputs, so it will
    send no further ack that could release them."""
    broker, (one, two), traffic = rig
    bridge = Bridge(broker.port).open()
    one.program = two.program = PROGRAM.replace("window(5)", "window(50)")
    pipeline = running_pair(bridge, (one, two))
    two.process.freeze()
    traffic.publish(40)  # Enough to fill the broker's in-flight limit, but too few to close the window.
    api = Api(one.url, prefix="/api/v1/pipelines/")
    wait_until(
        lambda: api.get(f"{pipeline}/metrics").json["events_processed"] >= 20,
        20,
        "the broker to wait for acknowledgements",
    )
    since = len(one.coordinator.received)  # Skip earlier `starting` reports, which a slow first connection can cause.
    bridge.cut()
    bridge.open()
    two.process.thaw()
    one.coordinator.wait("Report", since=since, pipeline_id=pipeline, epoch=1, state="starting")
    url = f"{two.url}/api/v1/pipelines/{pipeline}/standby?epoch=1&for=2"
    one.assign(pipeline, 1, bridge, standby={"epoch": 2, "url": url})
    traffic.publish(200)
    assert traffic.wait_distinct(4) and traffic.results[3] == (151, 200, 8775)
    bridge.cut()


def test_standby_loss_is_reported_when_the_coordinators_return(rig):
    """The primary stalls until the coordinators have removed the standby."""
    broker, (one, two), traffic = rig
    pipeline = running_pair(broker, (one, two))
    one.coordinator.disconnect()
    one.process.wait_line("agent_unreachable")
    two.process.freeze()
    traffic.publish()
    one.process.wait_line(" standby_lost ")
    two.process.thaw()
    one.coordinator.listen_again()
    one.coordinator.wait_sessions(2)
    since = len(one.coordinator.received)
    url = f"{two.url}/api/v1/pipelines/{pipeline}/standby?epoch=1&for=2"
    one.assign(pipeline, 1, broker, standby={"epoch": 2, "url": url})
    one.coordinator.disconnect()
    one.coordinator.listen_again()
    one.coordinator.wait_sessions(3)
    known = [r for m in one.coordinator.received[since:] if m["type"] == "Identify" for r in m["running"]]
    assert [r.get("standby_lost") for r in known] == [2] and traffic.results == []
    one.assign(pipeline, 1, broker)
    traffic.publish()
    traffic.check()


def test_primary_that_resumes_after_a_takeover_publishes_no_stale_output(rig):
    broker, (one, two), traffic = rig
    pipeline = running_pair(broker, (one, two))
    traffic.publish()
    assert traffic.wait_distinct(1)
    one.process.freeze()
    traffic.publish()
    two.run(pipeline, 2, broker)
    one.process.thaw()
    # With this report, the old primary checks whether it still owns the pipeline.
    one.coordinator.wait("Report", pipeline_id=pipeline, epoch=1, state="starting")
    traffic.publish()
    traffic.check()


def test_primary_that_reconnects_after_a_takeover_publishes_nothing(rig):
    """The primary got permission to reconnect before the takeover, and it still has unacknowledged outputs."""
    broker, (one, two), traffic = rig
    bridge, pipeline = Bridge(broker.port).open(), str(uuid.uuid4())
    one.run(pipeline, 1, bridge)
    attach_standby(pipeline, broker, one, two, 1)
    # A broker that sends one message at a time needs the input acks, so start dropping only at the first output.
    is_dropping = not broker.sends_one_at_a_time

    def lose(data):
        nonlocal is_dropping
        is_dropping = is_dropping or b"Fives" in data
        return b"" if is_dropping else data

    bridge.to_target = lose
    traffic.publish(10)
    wait_until(
        lambda: series(one, "mqtt_inflight_messages") == [1 if broker.sends_one_at_a_time else 2],
        20,
        "outputs to be in flight",
    )
    since = len(one.coordinator.received)  # Skip earlier `starting` reports, which a broker without MQTT 5 causes.
    bridge.cut()
    one.coordinator.wait("Report", since=since, pipeline_id=pipeline, epoch=1, state="starting")
    one.assign(pipeline, 1, bridge, standby={"epoch": 2, "url": two.url})
    two.run(pipeline, 2, broker)
    traffic.check()
    written = []
    bridge.to_target = lambda data: written.append(data) or data
    bridge.open()
    wait_until(lambda: series(one, "mqtt_connected") == [1], 20, "the old primary to subscribe")
    assert b"Fives" not in b"".join(written)
    bridge.cut()


def test_injected_event_is_replicated_before_the_response(rig):
    broker, (one, two), traffic = rig
    pipeline = running_pair(broker, (one, two))
    api = Api(one.url)
    for seq in range(1, 8):
        response = api.post(f"/api/v1/pipelines/{pipeline}/events", {"event_type": "Reading", "fields": {"seq": seq}})
        assert response.status == 200, response
    one.process.kill()
    two.run(pipeline, 2, broker)
    traffic.sent = 7
    traffic.publish(BATCH - 7)
    traffic.check()


def series(worker, name):
    lines = Api(worker.url).get("/metrics").body.decode().splitlines()
    return [float(traffic.rsplit(" ", 1)[1]) for traffic in lines if traffic.startswith(f"perun_pipeline_{name}{{")]


def test_replication_metrics(rig):
    broker, (one, two), traffic = rig
    pipeline = running_pair(broker, (one, two))
    traffic.publish(BATCH + 3)
    traffic.check()
    wait_until(lambda: series(one, "state_bytes")[0] > 0, 20, "an open window")
    assert series(one, "standby_in_sync") == [1] and series(one, "state_lost_total") == series(
        one, "state_diverged_total"
    ) == [0]
    assert series(one, "standby_ack_seconds_count")[0] > 0 and series(one, "log_bytes_total")[0] > BATCH * len(
        '{"seq": 1}'
    )
    two.process.kill()
    one.coordinator.wait("Report", pipeline_id=pipeline, epoch=1, standby_lost=2)
    assert series(one, "standby_in_sync") == [0]


def test_replication_uses_tls_if_the_standby_api_does(rig, tmp_path):
    broker, workers, traffic = rig
    create_ca(tmp_path)
    one = ManagedWorker(tmp_path, "w-3", ["--tls-ca-cert", tmp_path / "ca.crt"])
    two = ManagedWorker(tmp_path, "w-4", ["--tls-cert", tmp_path / "server.crt", "--tls-key", tmp_path / "server.key"])
    workers += [one, two]
    pipeline = str(uuid.uuid4())
    one.run(pipeline, 1, broker)
    attach_standby(pipeline, broker, one, two, 1, f"https://127.0.0.1:{two.port}")
    traffic.publish(BATCH + 3)
    traffic.check()
    one.process.kill()
    two.run(pipeline, 2, broker)
    traffic.publish(BATCH - 3)
    traffic.check()


def test_tunnel_opens_if_the_request_arrives_with_the_tls_handshake(rig, tmp_path):
    """The standby has not yet sent its session tickets when it detaches the socket."""
    broker, workers, _ = rig
    create_ca(tmp_path)
    two = ManagedWorker(tmp_path, "w-4", ["--tls-cert", tmp_path / "server.crt", "--tls-key", tmp_path / "server.key"])
    workers.append(two)
    pipeline = str(uuid.uuid4())
    assign_standby(pipeline, broker, workers[0], two, 1, f"https://127.0.0.1:{free_port()}")
    protocol = re.search(r'REPLICATION_PROTOCOL "(.*)"', (ROOT / "worker/replication/input_log.h").read_text())[1]
    received, unsent = ssl.MemoryBIO(), ssl.MemoryBIO()
    tls = ssl.create_default_context(cafile=tmp_path / "ca.crt").wrap_bio(received, unsent, server_hostname="127.0.0.1")

    def complete(operation):
        while True:
            try:
                return operation()
            except ssl.SSLWantReadError:
                connection.sendall(unsent.read())
                assert received.write(connection.recv(65536)), "the standby closed the connection"

    with socket.create_connection(("127.0.0.1", two.port), timeout=60) as connection:
        complete(tls.do_handshake)  # The last handshake message stays in `unsent`.
        tls.write(
            f"GET /api/v1/pipelines/{pipeline}/standby?epoch=1&for=2 HTTP/1.1\r\n"
            f"host: 127.0.0.1\r\nupgrade: {protocol}\r\nconnection: Upgrade\r\n\r\n".encode()
        )
        assert complete(tls.read).startswith(b"HTTP/1.1 101 ")


def test_standby_writes_a_large_snapshot_to_disk_before_acknowledging(rig, tmp_path):
    """Large snapshots are loaded and written by a separate thread."""
    broker, workers, traffic = rig
    one, two = workers[0], ManagedWorker(tmp_path, "w-3", ["--state-dir", tmp_path / "state"])
    workers.append(two)
    one.program = two.program = (
        PROGRAM
        + 'stream Held = Big.from(mq, topic: "big").window(1000).select(size: len(pad)).to(mq, topic: "never")\n'
    )
    pipeline = str(uuid.uuid4())
    one.run(pipeline, 1, broker)
    for _ in range(30):
        traffic.client.publish("big", json.dumps({"event_type": "Big", "pad": "x" * 100000}), qos=1)
    traffic.publish(BATCH + 3)
    traffic.check()
    attach_standby(pipeline, broker, one, two, 1)
    assert (tmp_path / "state" / f"{pipeline}.journal").stat().st_size > 30 * 100000
    traffic.publish()
    traffic.check()
    for worker in (one, two):
        worker.process.kill()
    three = ManagedWorker(tmp_path, "w-3", ["--state-dir", tmp_path / "state"])
    workers.append(three)
    three.program = two.program
    three.assign(pipeline, 3, broker, origin=own_copy(2))
    traffic.publish(BATCH - 3)
    traffic.check()


@pytest.mark.parametrize("is_promoted", [False, True])
def test_stopped_copy_is_served_and_remains_usable(rig, tmp_path, is_promoted):
    broker, workers, traffic = rig
    pipeline, target, flags = str(uuid.uuid4()), workers[0], ["--state-dir", tmp_path / "state"]
    workers.append(source := ManagedWorker(tmp_path, "w-3", flags))
    source.run(pipeline, 1, broker)
    traffic.publish(BATCH + 3)
    traffic.check()
    source.coordinator.send({"type": "Revoke", "index": 9, "pipeline_id": pipeline, "epoch": 1})
    source.coordinator.wait("Report", pipeline_id=pipeline, epoch=1, state="stopped")
    target.assign(pipeline, 2, broker, hold=True, follow=True, origin={"epoch": 1, "generation": 1})
    url = f"{target.url}/api/v1/pipelines/{pipeline}/standby?epoch=2&for=2"
    source.index = 9
    source.assign(pipeline, 2, broker, hold=True, target={"epoch": 2, "url": url})
    source.coordinator.wait("Report", pipeline_id=pipeline, epoch=2, standby=2)
    source.process.kill()
    if is_promoted:
        target.assign(pipeline, 2, broker, origin=own_copy(2))
    else:
        target.process.kill()
        workers.append(source := ManagedWorker(tmp_path, "w-3", flags))
        source.assign(pipeline, 3, broker, origin=own_copy(1))
    traffic.publish(2)
    traffic.check()


# Corrupt replication streams and disk failures.
@pytest.fixture
def tampered(rig):
    """A running pipeline, and a proxy through which a test can modify the traffic to its standby."""
    broker, (one, two), _ = rig
    link, pipeline = Bridge(two.port).open(), str(uuid.uuid4())
    one.run(pipeline, 1, broker)
    yield pipeline, link, f"http://127.0.0.1:{link.port}"
    link.cut()


def test_pipeline_keeps_running_when_the_standby_has_an_incompatible_version(rig, tampered):
    (broker, (one, two), traffic), (pipeline, link, url) = rig, tampered
    link.to_target = lambda data: data.replace(b"perun-standby-", b"perun-standby-0")
    assign_standby(pipeline, broker, one, two, 1, url)
    log_line = one.process.wait_line(" standby_refused ")
    assert "run the same version on all workers" in log_line and "the workers run incompatible versions" in log_line
    traffic.publish()
    traffic.check()
    assert series(one, "standby_in_sync") == [0]


def test_standby_follows_a_primary_of_the_previous_release(rig, tampered):
    (broker, (one, two), traffic), (pipeline, link, url) = rig, tampered
    responses = []
    link.to_target = lambda data: re.sub(rb"perun-standby-\d+", b"perun-standby-10", data)
    link.from_target = lambda data: responses.append(data) or data
    assign_standby(pipeline, broker, one, two, 1, url)
    one.coordinator.wait("Report", pipeline_id=pipeline, standby=2)
    assert b"upgrade: perun-standby-10\r\n" in b"".join(responses)
    traffic.publish()
    traffic.check()


def test_state_of_a_replaced_shard_is_withheld_from_an_older_worker(rig):
    """That worker retries after status 503. After any other error, it would continue without the state."""
    broker, (one, _), traffic = rig
    pipeline = str(uuid.uuid4())
    one.run(pipeline, 1, broker)
    one.coordinator.send({"type": "Revoke", "index": 9, "pipeline_id": pipeline, "epoch": 1})
    one.coordinator.wait("Report", pipeline_id=pipeline, epoch=1, state="stopped")
    api, path = Api(one.url), f"/api/v1/pipelines/{pipeline}/state?epoch=1&for=2&from=0"
    wait_until(lambda: api.get(path, headers={"x-perun-standby-protocol": "11"}).status == 200, what="the state")
    for headers in {}, {"x-perun-standby-protocol": "10"}:
        response = api.get(path, headers=headers)
        assert response.status == 503 and "older version" in response.json["error"]


def test_distant_standby_gets_in_sync_while_inputs_keep_arriving(rig, tampered):
    (broker, (one, two), traffic), (pipeline, link, url) = rig, tampered
    is_in_sync = threading.Event()

    def publish():
        while not is_in_sync.wait(0.05):
            traffic.publish()

    def delay(acks):
        is_in_sync.wait(0.5)  # About 1,000 records stay unacknowledged.
        return acks

    link.from_target = delay
    publisher = threading.Thread(target=publish)
    publisher.start()
    try:
        attach_standby(pipeline, broker, one, two, 1, url)
    finally:
        is_in_sync.set()
        publisher.join()
    one.process.kill()
    two.assign(pipeline, 2, broker)
    traffic.check()


def test_truncated_record_is_discarded(rig, tampered):
    (broker, (one, two), traffic), (pipeline, link, url) = rig, tampered
    attach_standby(pipeline, broker, one, two, 1, url)
    traffic.publish(BATCH + 4)
    traffic.check()
    last = b'{"seq": %d}' % (BATCH + 5)

    def half(data):
        if last in data:
            link.to_target = lambda _: b""
        return data[: data.index(last) + 5] if last in data else data

    link.to_target = half
    traffic.publish(1)
    one.coordinator.wait("Report", pipeline_id=pipeline, epoch=1, standby_lost=2)
    assert "no action is needed" in two.process.wait_line(" standby_record_truncated ")
    assert max(traffic.seen("out")) == BATCH
    one.process.kill()
    two.run(pipeline, 2, broker)
    traffic.publish(BATCH - 5)
    traffic.check()


def test_standby_refuses_a_corrupt_record_and_keeps_the_state_before_it(rig, tampered):
    (broker, (one, two), traffic), (pipeline, link, url) = rig, tampered
    attach_standby(pipeline, broker, one, two, 1, url)
    link.to_target = lambda data: data.replace(b'{"seq": 7}', b'{"seq": 8}')
    traffic.publish()
    assert "invalid replication record" in two.process.wait_line(" standby_refused ")
    one.process.kill()
    two.run(pipeline, 2, broker)
    traffic.check()


def forge(data, old, new):
    """Replace a record's payload with another of the same length, and correct the checksum that follows it."""
    before, found, after = data.partition(old)
    crc = int.from_bytes(after[:4], "little") ^ crc32c(old) ^ crc32c(new)
    return before + new + crc.to_bytes(4, "little") + after[4:] if found else data


@pytest.mark.parametrize(
    "corruption, cause",
    [
        ("state", "the standby's outputs differ from the primary's"),
        ("ack", "the standby sent an invalid acknowledgement"),
    ],
)
def test_diverged_standby_is_dropped(rig, tampered, corruption, cause):
    (broker, (one, two), traffic), (pipeline, link, url) = rig, tampered
    attach_standby(pipeline, broker, one, two, 1, url)
    if corruption == "state":
        link.to_target = lambda data: forge(data, b'{"seq": 7}', b'{"seq": 8}')
    else:
        link.from_target = lambda data: b"\x7f" * len(data)
    traffic.publish()
    log_line = one.process.wait_line(" standby_diverged ")
    assert cause in log_line and "is being resynchronized" in log_line
    one.coordinator.wait("Report", pipeline_id=pipeline, epoch=1, standby_lost=2)
    assert series(one, "state_diverged_total") == [1]
    if corruption == "ack":
        one.assign(pipeline, 1, broker)
        traffic.check()
    else:  # If the coordinators promote the diverged standby first, it must decline.
        two.assign(pipeline, 2, broker)
        two.coordinator.wait(
            "Report", pipeline_id=pipeline, epoch=2, state="stale", error="the standby had diverged from the primary"
        )


def test_missing_state_directory_is_logged(rig):
    broker, (one, _), traffic = rig
    pipeline = str(uuid.uuid4())
    one.assign(pipeline, 1, broker, state_disk="sync", origin=None)
    one.coordinator.wait("Report", pipeline_id=pipeline, epoch=1, state="running")
    assert "start it with --state-dir" in one.process.wait_line(" state_dir_missing ")


def test_full_disk_is_logged_and_does_not_stop_the_pipeline(rig, tmp_path):
    broker, workers, traffic = rig
    disk = tmp_path / "small"
    one = ManagedWorker(tmp_path, "w-3", ["--state-dir", disk / "state"], on_small_disk(disk))
    workers.append(one)
    pipeline, inside = str(uuid.uuid4()), pathlib.Path(f"/proc/{one.process.pid}/root{disk}")
    one.run(pipeline, 1, broker)
    traffic.publish()
    traffic.check()
    with open(inside / "ballast", "wb", buffering=0) as ballast, pytest.raises(OSError, match="No space left"):
        while True:
            ballast.write(bytes(1 << 20))

    def has_failed():  # The journal first fills the blocks that it has allocated ahead.
        traffic.publish(3 * BATCH)
        traffic.check()
        return any(" journal_failed " in line for line in one.process.lines)

    wait_until(has_failed, 60, "a failed write")
    log_line = one.process.wait_line(" journal_failed ")
    assert "No space left on device" in log_line and "free disk space" in log_line
    traffic.publish()
    traffic.check()
    # The journal remains as a last resort, but it must not pass for complete.
    shutil.copytree(inside / "state", tmp_path / "state")
    one.process.kill()
    workers.append(one := ManagedWorker(tmp_path, "w-3", ["--state-dir", tmp_path / "state"]))
    one.assign(pipeline, 2, broker, origin=own_copy(1))
    assert "the journal could not be written" in one.coordinator.wait("Report", epoch=2, state="stale")["error"]


def test_standby_with_disk_off_removes_the_previous_journal(rig, tmp_path):
    """The new assignment arrives while the previous standby instance is still running."""
    broker, workers, _ = rig
    workers.append(ManagedWorker(tmp_path, "w-3", ["--state-dir", tmp_path / "state"]))
    one, two = workers[0], workers[2]
    pipeline = running_pair(broker, (one, two))
    assert len(list((tmp_path / "state").glob("*.journal"))) == 1
    two.assign(pipeline, 3, broker, hold=True, follow=True, state_disk="off")
    two.coordinator.wait("Report", pipeline_id=pipeline, epoch=3, state="prepared")
    one.assign(
        pipeline, 1, broker, standby={"epoch": 3, "url": f"{two.url}/api/v1/pipelines/{pipeline}/standby?epoch=1&for=3"}
    )
    one.coordinator.wait("Report", pipeline_id=pipeline, epoch=1, standby=3)
    assert list((tmp_path / "state").glob("*.journal")) == []
