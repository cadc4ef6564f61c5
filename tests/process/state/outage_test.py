"""One program stores readings in PostgreSQL and raises MQTT alarms, on a Mosquitto with its default limits. The database
is down during kills, an edit, a pause, a migration and restarts. No row or alarm may be lost, repeated or moved to
another window.

PERUN_READINGS sets the size of the backlog, and PERUN_RATE the readings per second during the operations. With
`pytest -s`, the test prints the longest interruption of the alarms and the workers' memory for each operation."""
import collections
import contextlib
import json
import os
import select
import socket
import threading
import time

from tests.harness.cluster import Cluster
from tests.harness.postgres import Postgres
from tests.harness.process import wait_until
from tests.harness.stateful import pair, placement_of, with_state_dirs
from tests.operations import mqtt

READINGS = int(os.environ.get("PERUN_READINGS", 20000))  # The default needs several segment files.
RATE = int(os.environ.get("PERUN_RATE", 200))  # While a worker takes over, the broker queues only 1,000 readings.
ALARM_EVERY = 20
AHEAD_MAX = 800  # Outside the operations, the devices publish as fast as the alarms return.
PAUSED_READINGS = 3000
PROGRAM = f"""
stream In = Reading.from(mq, topic: "in")
stream Rows = In.emit(seq, at: event_time()).to(db, table: "readings")
stream Alarms = In.where(seq % {ALARM_EVERY} == 0).emit(seq, revision: 1).to(mq, topic: "out/alarms", qos: 2)
stream Seconds = In.window(1s).aggregate(start: to_int(window_start()), n: count(), total: sum(seq))
    .to(mq, topic: "out/seconds", qos: 2)
    .to(db, table: "seconds")
"""
TABLES = "CREATE TABLE readings (seq bigint, at bigint); CREATE TABLE seconds (start bigint, n bigint, total bigint)"


def now_ms():
    return int(time.time() * 1000)


class Plant(threading.Thread):
    """Publishes numbered readings and receives the MQTT results. Paho would be too slow for a million readings."""

    def __init__(self, port):
        super().__init__(daemon=True)
        self.sent_ms, self.alarms, self.seconds = [], [], []
        self.rate, self.target, self.is_closed = 0, 0, False
        self.session = mqtt.Session(self._on_result)
        self.session.window = 20
        self.session.output += mqtt.client_handshake("plant", "out/#")
        self.socket = socket.create_connection(("127.0.0.1", port))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.start()

    def _on_result(self, message):
        result = json.loads(message.payload)
        if message.topic == "out/alarms":
            self.alarms.append((result["seq"], result["revision"], now_ms()))
        else:
            self.seconds.append((result["start"], result["n"], result["total"]))

    def run(self):
        received, due, before = bytearray(), 0, time.monotonic()
        while not self.is_closed:
            now = time.monotonic()
            due, before = due % 1 + min(now - before, 0.05) * self.rate, now
            limit = min(self.target, len(self.alarms) * ALARM_EVERY + AHEAD_MAX)
            for seq in range(self.sent, max(self.sent + int(due), limit)):
                self.sent_ms.append(now_ms())
                self.session.publish("in", b'{"seq":%d}' % seq)
            self.socket.sendall(self.session.take_output())
            if select.select([self.socket], [], [], 0.005)[0]:
                received += self.socket.recv(1 << 20)
                for packet in mqtt.take_packets(received):
                    self.session.receive(*packet)

    @property
    def sent(self):
        return len(self.sent_ms)

    def wait_alarm(self, seq):
        """Waits for the alarms of all readings before `seq`. Fails if they stop, or if one is missing or repeated."""
        while (count := len(self.alarms)) * ALARM_EVERY < seq:
            wait_until(lambda: len(self.alarms) > count, 60, f"the alarm of reading {count * ALARM_EVERY}", every=0.05)
            assert self.alarms[count][0] == count * ALARM_EVERY

    def fall_silent(self):
        """The last reading raises an alarm, which shows that all readings have been processed."""
        self.rate = 0
        self.target = self.sent - self.sent % ALARM_EVERY + AHEAD_MAX + 1
        self.wait_alarm(self.target)

    def close(self):
        self.is_closed = True
        self.join()
        self.socket.close()


class Scene:
    def __init__(self, stack, folder):
        self.db = stack.enter_context(Postgres())
        self.db.sql(TABLES)
        cluster = with_state_dirs(Cluster(coordinators=3, workers=3), folder)
        cluster.broker.config.write_text(f"listener {cluster.broker.port} 127.0.0.1\nallow_anonymous true\n")
        self.cluster = stack.enter_context(cluster)
        cluster.add_mqtt_connector()
        cluster.add_connector("db", "postgres", self.db.params())
        cluster.deploy("g", {"p": PROGRAM})
        self.plant = stack.enter_context(contextlib.closing(Plant(cluster.broker.port)))
        self.arrived_by = []  # (count, time): this many readings had reached the pipeline at that time.

    def post(self, path, body=None):
        response = self.cluster.post(path, body or {})
        assert response.status < 300, response

    def pipeline(self):
        return self.cluster.api().get("pipelines/g/p").json

    def perform(self, operation):
        """Runs an operation under load, with a standby in sync before it and afterwards."""
        plant = self.plant
        plant.rate, started_ms, first = RATE, now_ms(), len(plant.alarms)
        plant.wait_alarm(plant.sent + ALARM_EVERY)
        operation(self)
        plant.rate = RATE
        self.cluster.wait_standbys("g", 120)
        plant.wait_alarm(plant.sent + ALARM_EVERY)
        delay_ms = max(at_ms - plant.sent_ms[seq] for seq, _, at_ms in plant.alarms[first:])
        memory = ", ".join(f"{worker.id} {worker.process.rss_bytes() >> 20}" for worker in self.cluster.workers)
        print(
            f"{operation.__name__}: {now_ms() - started_ms} ms, {plant.sent} readings, "
            f"alarms up to {delay_ms} ms late, MiB: {memory}"
        )


def fill(scene):
    scene.plant.rate, scene.plant.target = 0, scene.plant.sent + READINGS
    scene.plant.wait_alarm(scene.plant.target)


def kill(scene, worker):
    worker.kill()
    wait_until(lambda: worker not in pair(scene.cluster), 120, "a new standby")
    worker.start().wait_responding("/readyz")


def kill_primary(scene):
    kill(scene, pair(scene.cluster)[0])


def kill_standby(scene):
    kill(scene, pair(scene.cluster)[1])


def edit(scene):
    spec = {"name": "p", "source": PROGRAM.replace("revision: 1", "revision: 2")}
    assert scene.cluster.api().put("pipeline-groups/g?wait=0", {"pipelines": [spec]}).status == 200
    wait_until(lambda: scene.plant.alarms[-1][1] == 2, 60, "an alarm of the edited program")


def pause(scene):
    """More readings arrive than the broker can queue. They must keep their arrival times."""
    plant = scene.plant
    scene.post("pipeline-groups/g/pause?wait=9")
    first, plant.rate = plant.sent, max(RATE, 1000)

    def queued():
        return sum(b["records"] for b in scene.pipeline().get("backlogs", []) if b["connector"] is None)

    wait_until(lambda: queued() > PAUSED_READINGS + 1000, 60, "the readings to be queued", every=0.2)
    assert plant.alarms[-1][0] < first
    scene.arrived_by.append((first + PAUSED_READINGS, now_ms()))
    plant.rate = RATE
    scene.post("pipeline-groups/g/resume?wait=0")


def migrate(scene):
    (target,) = set(scene.cluster.workers) - set(pair(scene.cluster))
    scene.post("pipelines/g/p/migrate", {"target_worker_id": target.id})
    wait_until(lambda: placement_of(scene.cluster)[0] == target.id, 120, "the migration")


def restart_all(scene, how="terminate"):
    scene.plant.fall_silent()
    nodes = scene.cluster.workers + scene.cluster.coordinators
    for node in nodes:
        getattr(node.process, how)()
    for node in nodes:
        node.start()
    scene.cluster.wait_recovered()
    # The coordinators can still show the placement from before the restart.
    wait_until(
        lambda: sum(w.metric("perun_pipeline_backlog_records") for w in scene.cluster.workers), 120, "the backlog"
    )


def kill_all(scene):
    restart_all(scene, "kill")


def restore_database(scene):
    scene.db.start()
    wait_until(lambda: scene.db.sql("SELECT 1 FROM readings OFFSET 5000 LIMIT 1"), 60, "the first rows", every=0.01)
    kill_primary(scene)
    wait_until(lambda: "backlogs" not in scene.pipeline(), 300, "the end of the backlog", every=0.5)


def test_database_outage_loses_nothing_and_does_not_stop_the_alarms(tmp_path):
    with contextlib.ExitStack() as stack:
        scene = Scene(stack, tmp_path)
        db, plant = scene.db, scene.plant
        scene.perform(lambda _: db.wait_rows("SELECT 1 FROM readings", 10))
        db.stop()
        for operation in (
            fill,
            kill_primary,
            kill_standby,
            edit,
            pause,
            migrate,
            restart_all,
            kill_all,
            restore_database,
        ):
            scene.perform(operation)
        plant.fall_silent()
        for query in "SELECT count(*) FROM readings", "SELECT coalesce(sum(n), 0) FROM seconds":
            wait_until(lambda q=query: db.sql(q)[0][0] >= plant.sent, 60, query, every=0.5)
        wait_until(lambda: sum(n for _, n, _ in plant.seconds) >= plant.sent, 60, "the last window")

        rows = db.sql("SELECT seq, at FROM readings ORDER BY seq")
        print(f"{plant.sent} readings, {len(rows)} rows, {len(plant.alarms)} alarms, {len(plant.seconds)} windows")
        assert [seq for seq, _ in rows] == list(range(plant.sent))
        assert [seq for seq, _, _ in plant.alarms] == list(range(0, plant.sent, ALARM_EVERY))
        assert plant.alarms[-1][1] == 2, "the edit is not in effect"

        windows = collections.defaultdict(list)
        for seq, at_ms in rows:
            assert plant.sent_ms[seq] <= at_ms <= plant.alarms[-(-seq // ALARM_EVERY)][2], seq
            windows[at_ms - at_ms % 1000].append(seq)
        assert all(rows[count - 1][1] <= at_ms for count, at_ms in scene.arrived_by)
        expected = [(start, len(seqs), sum(seqs)) for start, seqs in sorted(windows.items())]
        assert plant.seconds == expected == db.sql("SELECT * FROM seconds ORDER BY start")
        assert [c for c in scene.pipeline()["conditions"] if c["count"]] == []
