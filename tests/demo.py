#!/usr/bin/env python3
"""Runs a keyed window and a sequence rule on live MQTT traffic through a worker kill, a leader kill and a graceful
restart of the whole cluster. A webhook is down during all of that, and afterwards receives its backlog.

The expected results are computed in plain Python from the published readings, without any perun code. The exit status
is 0 only if every result arrives exactly once, with the expected values, and in order for its machine.
"""
import argparse
import collections
import contextlib
import json
import pathlib
import random
import signal
import sys
import textwrap
import threading
import time

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))
from tests.harness.cluster import Cluster, binary  # noqa: E402
from tests.harness.load import Sink, Source  # noqa: E402
from tests.harness.process import WaitTimeout, wait_until  # noqa: E402
from tests.harness.webhook import Webhook  # noqa: E402

PROGRAM = """\
stream Readings = Reading.from(mq, topic: "plant/readings", time: ts, allowed_lateness: 0s, idle: null)

stream Stats = Readings.partition_by(machine).window(1s)
    .aggregate(machine: last(machine), n: count(), energy: sum(energy), peak: max(temp))
    .to(mq, topic: "plant/stats", qos: 2)

stream Alarms = Readings where temp > 90 as hot
    -> Readings where machine == hot.machine and vibration > 90 as shaking .within(2s)
    .emit(machine: hot.machine, hot: hot.id, shaking: shaking.id)
    .to(mq, topic: "plant/alarms", qos: 2)
    .to(tickets)
"""
INPUT_TOPIC, STATS_TOPIC, ALARMS_TOPIC = "plant/readings", "plant/stats", "plant/alarms"
WINDOW_MS, SEQUENCE_MS, THRESHOLD = 1000, 2000, 90
MACHINE_COUNT = 50
STEP_S = 1.5  # duration of the traffic between two faults
QUIET_MS = 250  # longer than perun needs to log a delivery
TIMEOUT_S = 60
EXAMPLES_MAX = 3
ERROR_KINDS = ["missing", "duplicated", "wrong", "out of order"]

Reading = collections.namedtuple("Reading", "id ts machine energy temp vibration")
Stats = collections.namedtuple("Stats", "machine n energy peak")
Alarm = collections.namedtuple("Alarm", "machine hot shaking")
RESULT_TYPES = {STATS_TOPIC: Stats, ALARMS_TOPIC: Alarm}


# ---- The oracle ----


def by_machine(records):
    groups = collections.defaultdict(list)
    for record in records:
        groups[record.machine].append(record)
    return groups


def expected_stats(readings):
    """Returns one result per machine and second. The window of the last reading is still open and has no result."""
    windows = collections.defaultdict(list)
    for reading in readings:
        windows[reading.ts // WINDOW_MS, reading.machine].append(reading)
    return [
        Stats(machine, len(window), sum(r.energy for r in window), max(r.temp for r in window))
        for (second, machine), window in windows.items()
        if second < readings[-1].ts // WINDOW_MS
    ]


def expected_alarms(readings):
    """Pairs each hot reading with the machine's next strong vibration, if that follows soon enough."""
    alarms = []
    for machine, history in by_machine(readings).items():
        for index, hot in enumerate(history):
            if hot.temp > THRESHOLD:
                shaking = next((r for r in history[index + 1 :] if r.vibration > THRESHOLD), None)
                if shaking and shaking.ts - hot.ts <= SEQUENCE_MS:
                    alarms.append(Alarm(machine, hot.id, shaking.id))
    return alarms


def compare(expected, received):
    """Returns the results that belong to each row of the report."""
    wanted, actual = collections.Counter(expected), collections.Counter(received)
    surplus = list((actual - wanted).elements())
    # Check the order of the correct results only, so that a missing result is reported once.
    wanted_order, actual_order = (
        sorted((r for r in results if wanted[r] == actual[r]), key=lambda result: result.machine)
        for results in (expected, received)
    )
    return {
        "expected": expected,
        "received": received,
        "missing": list((wanted - actual).elements()),
        "duplicated": [result for result in surplus if result in wanted],
        "wrong": [result for result in surplus if result not in wanted],
        "out of order": [result for result, other in zip(actual_order, wanted_order) if result != other],
    }


# ---- The publisher and the receivers ----


class Publisher(Source):
    """Publishes pseudo-random readings and records them for the oracle."""

    def __init__(self, port, rate):
        super().__init__(port, [INPUT_TOPIC])
        self.rate = rate
        self.readings = []
        self._random = random.Random(1)
        self._start_ms = int(time.time()) * 1000

    def publish_one(self, offset_ms=0):
        draw = self._random.randint
        reading = Reading(
            id=self.sent,
            ts=self._start_ms + self.sent * 1000 // self.rate + offset_ms,
            machine=f"m{draw(1, MACHINE_COUNT)}",
            energy=draw(1, 1000),
            temp=draw(20, 100),
            vibration=draw(0, 100),
        )
        self.readings.append(reading)
        self.sent += 1
        self.client.publish(INPUT_TOPIC, json.dumps(reading._asdict()), qos=1)

    def finish(self):
        """Stops the traffic and publishes one later reading, which closes the open windows."""
        self.stop()
        self.publish_one(offset_ms=WINDOW_MS)
        self.close()


class Subscriber(Sink):
    """Records every result in order of arrival, including duplicates."""

    def __init__(self, port):
        self.results = {topic: [] for topic in RESULT_TYPES}
        super().__init__(port, list(RESULT_TYPES), qos=2)

    def _on_message(self, client, data, message):
        fields, result_type = json.loads(message.payload), RESULT_TYPES[message.topic]
        self.results[message.topic].append(result_type(*map(fields.get, result_type._fields)))
        super()._on_message(client, data, message)

    def finish(self, expected_count):
        """Waits for the outstanding results while any arrive, and then briefly for duplicates."""
        try:
            while (count := self.count) < expected_count:
                wait_until(lambda: self.count > count)
        except WaitTimeout:
            pass  # The report lists the missing results.
        self.wait_quiet(1.0)
        self.close()


class Tickets(Webhook):
    """The webhook for the alarms. It responds with 503 while it is down."""

    def __init__(self):
        self.is_up = True
        super().__init__(lambda _: 200 if self.is_up else 503)

    def alarms(self):
        return [Alarm(*map(event.get, Alarm._fields)) for event in self.events()]


# ---- The scenario ----


def placement(cluster):
    return cluster.api().get("pipeline-groups/plant?consistency=strong").json["placements"][0]


def wait_replicated(cluster):
    """Waits until the pipeline runs and its standby is in sync. Returns the ids of the primary and the standby."""

    def workers():
        current = placement(cluster)
        standby = current["standby"] or {}
        is_ready = current["status"] == "Running" and standby.get("in_sync")
        return is_ready and (current["worker_id"], standby["worker_id"])

    return wait_until(workers, TIMEOUT_S, "the pipeline to run with a standby")


class Demo:
    def __init__(self, cluster, tickets, rate):
        self.cluster = cluster
        self.tickets = tickets
        self.subscriber = Subscriber(cluster.broker.port)
        self.publisher = Publisher(cluster.broker.port, rate)
        self.start = time.monotonic()
        self.recovery_ms = {}

    def log(self, message):
        counts = f"{self.publisher.sent:>5} in {self.subscriber.count:>4} MQTT {len(self.tickets.accepted):>3} HTTP"
        print(f"[{time.monotonic() - self.start:5.1f} s {counts}] {message}", flush=True)

    def log_recovery(self, fault, since, message):
        self.recovery_ms[fault] = round((time.monotonic() - since) * 1000)
        self.log(f"  {message} after {self.recovery_ms[fault]} ms")

    def wait_fresh_result(self, skipped_readings=0):
        """Waits for an alarm that is caused by a reading which has not been published yet."""
        first_id, alarms = self.publisher.sent + skipped_readings, self.subscriber.results[ALARMS_TOPIC]
        wait_until(lambda: alarms and alarms[-1].shaking >= first_id, TIMEOUT_S, "new results")

    def run_traffic(self):
        self.wait_fresh_result(int(STEP_S * self.publisher.rate))

    def deploy(self):
        self.cluster.add_mqtt_connector()
        self.cluster.add_connector("tickets", "http", {"url": self.tickets.url})
        group = {"name": "plant", "pipelines": [{"name": "rules", "source": PROGRAM}]}
        response = self.cluster.api().post("pipeline-groups", group)
        assert response.status == 201, response
        primary, standby = wait_replicated(self.cluster)
        self.log(f"The rules run on worker {primary}, with a standby on {standby}")
        self.publisher.start(self.publisher.rate)

    def backlog(self):
        primary = self.cluster.worker(placement(self.cluster)["worker_id"])
        return primary.api.get("/api/v1/pipelines").json["pipelines"][0].get("backlogs", [None])[0]

    def stop_webhook(self):
        """Waits for a backlog, because HTTP is at least once and an earlier kill could repeat a delivery."""
        self.tickets.is_up = False
        self.log("The webhook goes down")
        wait_until(lambda: (self.backlog() or {}).get("age_ms", 0) >= QUIET_MS, TIMEOUT_S, "a backlog")

    def start_webhook(self):
        backlog = wait_until(self.backlog, TIMEOUT_S, "perun to report the backlog")
        self.log(f"The webhook returns; {backlog['records']} alarms are queued for it")
        since, alarm_count = time.monotonic(), len(self.subscriber.results[ALARMS_TOPIC])
        self.tickets.is_up = True
        wait_until(lambda: len(self.tickets.accepted) >= alarm_count, TIMEOUT_S, "the webhook to catch up")
        self.log_recovery("webhook outage", since, "The webhook has caught up")

    def kill_worker(self):
        worker = self.cluster.worker(wait_replicated(self.cluster)[0])
        self.log(f"kill -9 worker {worker.id}")
        since = time.monotonic()
        worker.kill()
        self.wait_fresh_result()
        self.log_recovery("worker kill", since, "The standby delivers results")
        worker.start()

    def kill_leader(self):
        leader = self.cluster.wait_leader()
        self.log(f"kill -9 coordinator {leader.name}, the Raft leader")
        since = time.monotonic()
        leader.kill()
        self.log_recovery("leader kill", since, f"Coordinator {self.cluster.wait_leader().name} is the leader")
        leader.start()

    def restart_cluster(self):
        wait_replicated(self.cluster)
        self.log("Stopping all coordinators and workers with SIGTERM; the machines keep publishing")
        processes = [node.process for node in self.cluster.coordinators + self.cluster.workers]
        for process in processes:
            process.signal(signal.SIGTERM)
        for process in processes:
            status = process.wait(TIMEOUT_S)
            assert status == 0, f"{process.name} exited with status {status}"
        self.log("Restarting the cluster from disk")
        since = time.monotonic()
        for coordinator in self.cluster.coordinators:
            coordinator.start(wait=False)
        for worker in self.cluster.workers:
            worker.start()
        self.wait_fresh_result()
        self.log_recovery("cluster restart", since, "The rules have caught up")

    def run(self):
        """Returns the comparison for each rule and for the webhook."""
        self.deploy()
        self.run_traffic()
        self.stop_webhook()
        for step in (self.kill_worker, self.kill_leader, self.restart_cluster, self.start_webhook):
            step()
            self.run_traffic()
        self.publisher.finish()
        stats, alarms = expected_stats(self.publisher.readings), expected_alarms(self.publisher.readings)
        self.subscriber.finish(len(stats) + len(alarms))
        with contextlib.suppress(WaitTimeout):  # The report lists the missing results.
            wait_until(lambda: len(self.tickets.accepted) >= len(alarms))
        return {
            "keyed window": compare(stats, self.subscriber.results[STATS_TOPIC]),
            "sequence": compare(alarms, self.subscriber.results[ALARMS_TOPIC]),
            "webhook": compare(alarms, self.tickets.alarms()),
        }


# ---- Command line ----


def print_report(comparisons, reading_count):
    """Returns True if the results are exact."""
    print("\n" + " " * 14 + "".join(f"{rule:>14}" for rule in comparisons))
    for row in ["expected", "received", *ERROR_KINDS]:
        print(f"  {row:<12}" + "".join(f"{len(comparison[row]):>14}" for comparison in comparisons.values()))
    errors = [
        f"FAILED: {rule}: {kind}: {result}"
        for rule, comparison in comparisons.items()
        for kind in ERROR_KINDS
        for result in comparison[kind][:EXAMPLES_MAX]
    ]
    print("\n" + ("\n".join(errors) or f"OK: all results of {reading_count} readings are correct and arrived once"))
    return not errors


def stay(cluster, rate):
    """Keeps the cluster and the traffic running until the user interrupts the demo."""
    interrupted = threading.Event()
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: interrupted.set())
    primary = cluster.worker(wait_replicated(cluster)[0])
    publisher = Publisher(cluster.broker.port, rate).start(rate)
    print(
        f"""
The cluster runs until you press Ctrl-C. Try these commands in another terminal:
  export PERUN_SERVER={",".join(cluster.peer_urls)}
  mosquitto_sub -p {cluster.broker.port} -t {ALARMS_TOPIC}
  {binary()} top
  {binary()} describe group plant
  {binary()} events --follow
  kill -9 {primary.process.pid}    # worker {primary.id}
Dashboard: {cluster.peer_urls[0]}/ui
Logs and data: {cluster.folder}""",
        flush=True,
    )
    interrupted.wait()
    publisher.close()


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--stay", action="store_true", help="keep the cluster and the traffic running afterwards")
    parser.add_argument("--rate", type=int, default=500, metavar="N", help="readings per second (%(default)s)")
    parser.add_argument("--json", type=pathlib.Path, metavar="FILE", help="write the counts and times to this file")
    options = parser.parse_args()
    if options.rate < MACHINE_COUNT:
        parser.error(f"--rate must be at least {MACHINE_COUNT}, one reading per machine and second")
    print(
        f"Starting mosquitto, 3 coordinators and 3 workers. {MACHINE_COUNT} machines publish a total of "
        f"{options.rate} readings/s to these rules:\n\n{textwrap.indent(PROGRAM, '  ')}",
        flush=True,
    )
    cluster = Cluster(coordinators=3, workers=3)
    for worker in cluster.workers:
        worker.flags += ["--state-dir", cluster.folder / f"{worker.id}-state"]
    with Tickets() as tickets, cluster:
        demo = Demo(cluster, tickets, options.rate)
        comparisons = demo.run()
        is_exact = print_report(comparisons, demo.publisher.sent)
        if not is_exact:
            cluster.print_last_lines()
        if options.json:
            counts = {rule: {row: len(results) for row, results in rows.items()} for rule, rows in comparisons.items()}
            figures = {"readings": demo.publisher.sent, "results": counts, "recovery_ms": demo.recovery_ms}
            options.json.write_text(json.dumps(figures) + "\n")
        if options.stay:
            stay(cluster, options.rate)
    return 0 if is_exact else 1


if __name__ == "__main__":
    sys.exit(main())
