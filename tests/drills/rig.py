"""The test rig for drills. It runs a cluster under load, injects faults and checks invariants afterwards."""
import json
import os
import random
import signal
import threading
import time

from tests.drills.disk_probe import DiskProbe
from tests.drills.drill import quantile
from tests.drills.ledger import Load
from tests.drills.timeline import Timeline, split
from tests.harness.process import TIMEOUT_S_MIN, ROOT, Process, WaitTimeout, wait_until

INFLIGHT = 40  # The default in-flight limit, which bounds the duplicates per pipeline and failover.
FD_SLACK = 1.05
MIGRATION_S_MAX = 10
HANG_S = 60.0  # Timeout for steps that normally take a few seconds at most.
GROUP_PIPELINES = 100
# Quick runs use a lower event rate because the load accounts for half of their cost.
EVENTS_S, EVENTS_S_QUICK = 2000, 500
LAST_EVENTS_S = 40
LOSSY_WAIT_S = 5.0  # How long to wait for missing outputs in drills that allow the broker to lose events.
MEAN_N_MIN = 20  # Minimum number of samples for enforcing the mean duplicate count in a quick run.
QUIET_S = 10
SLOW_MS = 100
WRITERS = ROOT / "tests/drills/writers.py"
WRITERS_COUNT = 10


def filter_program(topic_in, topic_out):
    return f'stream Hot = SensorReading.from(mq, topic: "{topic_in}").where(temperature > 50.0).to(mq, topic: "{topic_out}")\n'


def numbered_program(topic_in, topic_out):
    """Return a program that outputs every event and detects gaps in the input sequence numbers."""
    return f'stream All = SensorReading.from(mq, topic: "{topic_in}", sequence: "n").where(temperature > 0.0).to(mq, topic: "{topic_out}")\n'


def wait_current(cluster, timeout=HANG_S):
    """Wait until `cluster.api()` reflects the currently running processes.

    A coordinator shows a killed worker as "ready" until it has applied the log entry for the loss."""
    for worker in cluster.workers:
        if worker.process.is_alive():
            wait_until(lambda w=worker: w.api.get("/readyz").status == 200, timeout, f"/readyz of {worker.id}")
    wait_until(
        lambda: cluster.api().get("workers?consistency=strong").require_success(),
        timeout,
        "the queried coordinator to catch up with the leader",
    )


def wait_for_zero(wrong):
    """Poll `wrong()` until it returns 0, so that transient differences are ignored. On timeout, return its value."""
    try:
        wait_until(lambda: wrong() == 0, QUIET_S, "the cluster to converge", every=0.05)
        return 0
    except WaitTimeout:
        return wrong()


class Rig:
    """Context manager for a cluster that runs `pipelines` filter pipelines at a total of `rate` events per second."""

    def __init__(
        self,
        drill,
        coordinators=3,
        workers=4,
        pipelines=4,
        rate=None,
        broker_extra="",
        with_firewall=False,
        group_settings=None,
        is_numbered=False,
        connector=None,
        **cluster_options,
    ):
        self.drill = drill
        # If true, the pipelines output every event and report inputs lost by the broker as gaps.
        self.is_numbered = is_numbered
        self.random = random.Random(drill.seed)
        options = {**cluster_options, **({"broker_extra": broker_extra} if broker_extra else {})}
        # Quick runs share the machine with other tests, so processes may stall for a second.
        relaxed_timeouts = drill.is_quick and drill.about.get("relaxed_timeouts", False)
        self.cluster = drill.runner.cluster(
            coordinators=coordinators, workers=workers, relaxed_timeouts=relaxed_timeouts, **options
        )
        self.group_settings = group_settings or {}
        self.connector = connector or {}  # Additional parameters for the MQTT connector.
        self.wall = drill.runner.wall(self.cluster) if with_firewall else None
        self.names = [f"{self._group(n)}/p{n % GROUP_PIPELINES}" for n in range(pipelines)]
        self.rate = rate or (EVENTS_S_QUICK if drill.is_quick else EVENTS_S)
        self.load = None
        self.writers = None
        self.disk = None
        self.slow = []  # (begin, end, parts, topics) of failovers that took longer than SLOW_MS
        self.timeline = Timeline()
        # Time at which the last freeze or partition took effect. The affected worker may have produced output until
        # then.
        self.fault_effective_ns = 0
        self.faults = []  # (ns, name, topics) of each fault, for attributing duplicates and losses.
        self.fds_before = {}
        self._tick = threading.Event()

    def __enter__(self):
        try:
            self.cluster.start()
            self.cluster.add_mqtt_connector(**self.connector)
            for first in range(0, len(self.names), GROUP_PIPELINES):
                numbers = range(first, min(first + GROUP_PIPELINES, len(self.names)))
                self.deploy(self._group(first), [(f"in/{n}", f"out/{n}") for n in numbers], **self.group_settings)
            self.load = Load(
                self.cluster.folder, self.cluster.broker.port, topics=len(self.names), host=self.cluster.broker.address
            )
            if self.is_numbered:
                self.load.is_hot = lambda _: True
            self.load.start()
            self.load.rate(self.rate)
            self.load.wait_after(range(len(self.names)), 0)
            self.disk = DiskProbe(self.cluster.folder)
            self._start_writers()
            self.fds_before = self._fds()
            return self
        except BaseException:
            self.__exit__(None, None, None)
            raise

    def __exit__(self, kind, *_):
        self.drill.keep_logs(self.cluster.folder)
        for process in (self.load, self.writers, self.disk):
            if process:
                process.stop()
        self.cluster.stop()
        if self.wall:
            self.wall.close()

    # Control-plane load.
    def _start_writers(self):
        if self.drill.writes_s == 0:
            return
        argv = [
            "/usr/bin/python3",
            WRITERS,
            WRITERS_COUNT,
            self.drill.writes_s,
            self.drill.seed,
            *self.cluster.peer_urls,
        ]
        self.writers = Process("writers", argv, self.cluster.folder)
        self.writers.has_stdin = True
        self.writers.start()
        # A short drill could otherwise finish before the writers have started.
        self.writers.wait_line("writing", HANG_S)

    def _settle_writers(self):
        """Stop the control-plane clients and check that every coordinator has all acknowledged writes."""
        if self.writers is None:
            return
        os.write(self.writers.stdin_fd, b"\n")
        found = json.loads(self.writers.wait_line("writers {", 60).split(" ", 1)[1])
        drill, n = self.drill, found["operations"]
        drill.gate("acknowledged writes lost or undone", found["lost"], 0, "", n=n, is_exact=True)
        drill.gate("incorrect strong reads", found["wrong_reads"], 0, "", n=n, is_exact=True)
        drill.gate(
            "share of operations that succeeded",
            1 - found["failed"] / max(1, n),
            0.999,
            "",
            n=n,
            is_minimum=True,
            is_exact=True,
        )
        drill.figure("slowest control-plane operation", found["slowest_ms"], "ms")
        if found["first"]:
            drill.note(f"control plane: {found['first']}")

    @staticmethod
    def _group(number):
        return f"drill{number // GROUP_PIPELINES or ''}"

    def deploy(self, group, topics, **settings):
        program = numbered_program if self.is_numbered else filter_program
        spec = {
            "name": group,
            "pipelines": [{"name": f"p{n}", "source": program(i, o)} for n, (i, o) in enumerate(topics)],
            **settings,
        }
        api = self.cluster.api()
        wait_until(
            lambda: api.post("pipeline-groups", spec).require_success(), HANG_S, f"the group {group} to be created"
        )
        wait_until(
            lambda: api.get(f"pipeline-groups/{group}").json["status"] == "running", HANG_S, f"the group {group} to run"
        )

    # Placement and cluster status.
    def topics_of(self, worker_id):
        placements = self.cluster.placements()
        return [n for n, name in enumerate(self.names) if placements[name][0] == worker_id]

    def loaded_worker(self):
        """Return a random worker that runs at least one of the pipelines under load."""
        placements = self.cluster.placements()
        ids = sorted({placements[name][0] for name in self.names} - {""})
        return self.cluster.worker(self.random.choice(ids))

    def all_running(self):
        placements = self.cluster.placements()
        return all(placements[name][1] == "Running" and placements[name][0] for name in self.names)

    def owners(self):
        """Return pipeline name -> worker id for the pipelines under load."""
        return {name: worker for name, (worker, _) in self.cluster.placements().items() if name in self.names}

    def wait_healthy(self, timeout=HANG_S):
        """Wait until there is a leader, all live workers are ready and all pipelines are running."""
        self.cluster.wait_leader(timeout)
        wait_current(self.cluster, timeout)
        self.cluster.wait_workers_ready(timeout)
        wait_until(self.all_running, timeout, "all pipelines to run", every=0.01)

    def pause(self, low=0.05, high=0.3):
        """Let the load run for a random time, so that faults do not align with heartbeats and timers."""
        self.load.run_for(self.random.uniform(low, high))

    # Fault injection. All returned times are monotonic nanoseconds.
    def fault(self, what, topics, moment=None):
        self.faults.append((moment or time.monotonic_ns(), what, topics))
        return self.faults[-1][0]

    def kill(self, node):
        """Kill a worker or coordinator with SIGKILL. Return the time and the topics of its pipelines."""
        topics = self.topics_of(node.id)
        moment = self.fault("SIGKILL", topics)
        node.process.kill()
        self.drill.confirm_fault("SIGKILL", node.process.returncode == -signal.SIGKILL)
        return moment, topics

    kill_worker = kill

    def freeze(self, node):
        """Suspend a worker or coordinator. Return the time and the topics of its pipelines."""
        topics = self.topics_of(node.id)
        moment = self.fault("freeze", topics)
        node.process.freeze()
        self.fault_effective_ns = time.monotonic_ns()
        self.drill.confirm_fault("freeze", node.process.is_frozen)
        return moment, topics

    freeze_worker = freeze

    def thaw(self, node):
        moment = time.monotonic_ns()
        node.process.thaw()
        self.drill.confirm_fault("thaw", not node.process.is_frozen)
        return moment

    thaw_worker = thaw

    def cut(self, workers, servers, what):
        """Drop all packets between the workers and the servers (coordinators or brokers). Return the time."""
        topics = sorted(t for w in workers for t in self.topics_of(w.id))
        moment = self.wall.cut(workers, servers)
        self.fault_effective_ns = time.monotonic_ns()
        return self.fault(what, topics, moment)

    def cut_peers(self, coordinator, what):
        """Drop Raft traffic between this coordinator and its peers. Clients and workers are unaffected. Return the
        time."""
        others = [c for c in self.cluster.coordinators if c is not coordinator]
        return self.fault(what, [], self.wall.cut_peers(coordinator, others))

    def delay(self, delay_ms, jitter_ms, what):
        """Delay packets between coordinators in both directions until heal() is called."""
        moment = self.fault(what, [])
        self.wall.delay(self.cluster.coordinators, delay_ms, jitter_ms)
        return moment

    def heal(self, what):
        self.drill.confirm_fault(what, self.wall.heal() > 0)
        return time.monotonic_ns()

    # Observing recovery.
    def lines(self):
        processes = [c.process for c in self.cluster.coordinators] + [w.process for w in self.cluster.workers]
        return self.timeline.read(processes)

    def wait_elsewhere(self, moment, victim, topics, still_delivers=False, timeout=HANG_S):
        """Wait until each pipeline runs on another worker and has delivered an event sent after the fault.

        If the victim can still deliver, only events sent after the takeover count. Return topic -> (delivery time in
        ns, the new worker's `running` log line)."""
        deadline = time.monotonic() + timeout
        while True:
            self.lines()
            running = {t: self._running_elsewhere(moment, victim, t) for t in topics}
            if None not in running.values():
                break
            if time.monotonic() > deadline:
                raise WaitTimeout(
                    f"pipelines {[self.names[t] for t, r in running.items() if r is None]} did not fail over within {timeout} s"
                )
            self._tick.wait(0.004)
        left = deadline - time.monotonic() + 1
        still_delivers = still_delivers or not self.drill.runner.is_instant
        begins = {t: max(moment, running[t].ns if still_delivers else self.fault_effective_ns) for t in topics}
        return {t: (self.load.wait_after([t], begins[t], left)[t], running[t]) for t in topics}

    def wait_running_elsewhere(self, moment, victim, topics, timeout=HANG_S):
        """Wait until these pipelines run on another worker and produce output."""
        self.wait_running_lines(moment, victim, topics, timeout)
        self.load.wait_after(topics, time.monotonic_ns())

    def wait_running_lines(self, moment, victim, topics, timeout=HANG_S):
        wanted = {self.names[t] for t in topics}

        def all_logged():
            line = self.lines().all("pipeline_state", moment, state="running")
            return wanted <= {s.fields["pipeline"] for s in line if s.process != victim.id}

        wait_until(
            all_logged, timeout, f"{sorted(wanted)[:5]}... to run on a worker other than {victim.id}", every=0.004
        )

    def wait_settled(self):
        """Wait until no migration is active and all pipelines are running."""
        wait_until(
            lambda: not self.cluster.api().get("migrations?active=true").json["migrations"] and self.all_running(),
            HANG_S,
            "migrations to finish",
        )

    def wait_log(self, event, since, timeout=HANG_S, **fields):
        """Wait for the first log line with this event and these fields at or after `since`, and return it."""
        return wait_until(
            lambda: self.lines().first(event, since, **fields), timeout, f"the log event {event} {fields}", every=0.002
        )

    def _running_elsewhere(self, moment, victim, topic):
        found = self.timeline.all("pipeline_state", moment, pipeline=self.names[topic], state="running")
        return next((line for line in found if line.process != victim.id), None)

    def measure_failover(self, moment, victim, topics, still_delivers=False):
        """Return the time in ms from the fault until all affected pipelines produce output on other workers. Record the
        failover phases in the drill."""
        delivered = self.wait_elsewhere(moment, victim, topics, still_delivers)
        resumed = max(ns for ns, _ in delivered.values())
        parts = split(self.timeline, moment, victim.id, [line for _, line in delivered.values()], resumed)
        if parts:
            self.drill.parts.append(parts)
        if resumed - moment > SLOW_MS * 1e6:
            self.slow.append((moment, resumed, parts, topics))
        return (resumed - moment) / 1e6

    # Delivery checks.
    def settle(self, duplicates_max=INFLIGHT, duplicates_mean_max=1.0, lost_max=0, is_ordered=True):
        """Stop the load, compare outputs with inputs, and add gates for losses, duplicates and ordering."""
        self._settle_writers()
        self._report_disk()
        # A gap is detected only when a later event arrives. Send the last events slowly so that no queue drops them.
        if self.is_numbered:
            self.load.rate(LAST_EVENTS_S).wait_after(range(len(self.names)), time.monotonic_ns())
        result = self.load.finish(TIMEOUT_S_MIN if lost_max == 0 else LOSSY_WAIT_S)
        drill, per_fault = self.drill, self.duplicates_per_fault(result)
        worst = max(per_fault.values(), default=0)
        drill.figure("published", result["published"], "events")
        drill.figure("expected", result["expected"], "events")
        drill.figure("received", result["received"], "events")
        drill.gate("lost", len(result["lost"]), lost_max, "events", is_exact=True, n=result["expected"])
        drill.gate("unexpected outputs", len(result["unexpected"]), 0, "events", is_exact=True, n=result["expected"])
        if is_ordered:
            drill.gate("out of order", len(result["disordered"]), 0, "events", is_exact=True, n=result["expected"])
        if result["sent_again"] or result["repeated_to_sink"]:
            drill.figure(
                "duplicates caused by load generator reconnects",
                result["sent_again"] + result["repeated_to_sink"],
                "events",
            )
        hit = sum(max(1, len(topics)) for _, _, topics in self.faults)  # Count each fault once per affected pipeline.
        mean = len(result["duplicates"]) / max(1, hit)
        drill.gate(
            "duplicates per pipeline and fault, max",
            worst,
            duplicates_max,
            "events",
            is_exact=True,
            n=max(1, len(self.faults)),
        )
        # The number of events in flight at a fault is random. Quick runs therefore enforce the mean only if there are
        # enough samples or no duplicates are allowed.
        drill.gate(
            "duplicates per pipeline and fault, mean",
            mean,
            duplicates_mean_max,
            "events",
            is_exact=duplicates_mean_max == 0 or hit >= MEAN_N_MIN,
            n=max(1, hit),
        )
        drill.figure("duplicates", len(result["duplicates"]), "events")
        if result["lost"]:
            drill.note(
                f"lost (topic, seq, sent ns): {result['lost'][:20]}; faults near: {self._faults_near(result['lost'][0][2])}"
            )
        if result["disordered"]:
            drill.note(f"out of order (topic, seq, ns): {result['disordered'][:20]}")
        return result

    def _report_disk(self):
        """Report disk latency. For each slow failover, also report the output gap of unaffected pipelines, which
        reveals a stall of the whole machine."""
        self.disk.stop()
        values = [ms for _, ms in self.disk.samples]
        for label, q in (("p50", 0.5), ("p99", 0.99), ("max", 1.0)):
            self.drill.figure(f"disk: 4 KiB synced write, {label}", quantile(values, q), "ms")
        for begin, end, parts, topics in self.slow:
            rounded = {k: round(v, 1) for k, v in (parts or {}).items()}
            gap_ms = max(
                (self.load.largest_gap_ms(t, begin, end) for t in range(self.load.topics) if t not in topics),
                default=0.0,
            )
            self.drill.note(
                f"slow failover {(end - begin) / 1e6:.0f} ms {rounded}: the slowest concurrent disk write took {self.disk.worst_ms(begin, end):.0f} ms,"
                f" and an unaffected pipeline paused for {gap_ms:.0f} ms"
            )

    def duplicates_per_fault(self, result):
        """Return (number of the preceding fault, topic) -> duplicate count."""
        per_fault = {}
        for topic, _, ns in result["duplicates"]:
            number = sum(1 for fault in self.faults if fault[0] <= ns)
            per_fault[number, topic] = per_fault.get((number, topic), 0) + 1
        return per_fault

    def lost_per_fault(self, result):
        """Return the number of lost events per fault. An event belongs to the latest fault that occurred by its send
        time plus 0.5 s."""
        per_fault = {}
        for _, _, ns in result["lost"]:
            number = sum(1 for fault in self.faults if fault[0] <= ns + 500_000_000)
            per_fault[number] = per_fault.get(number, 0) + 1
        return per_fault

    def metric(self, name):
        """Return the sum of a metric over all series and all live workers."""
        total = 0.0
        for worker in self.cluster.workers:
            if worker.process.is_alive():
                text = worker.api.get("/metrics").body.decode()
                total += sum(
                    float(line.rsplit(" ", 1)[1])
                    for line in text.split("\n")
                    if line.startswith((name + "{", name + " "))
                )
        return total

    def _faults_near(self, ns):
        return [
            (n, what, topics, round((at - ns) / 1e6))
            for n, (at, what, topics) in enumerate(self.faults)
            if abs(at - ns) < 2e9
        ]

    def check_invariants(self):
        """Check that the coordinators agree, no migration is stuck, all inputs are accounted for and no descriptors
        leaked."""
        drill, cluster = self.drill, self.cluster
        wait_until(
            lambda: len({c.raft()["commit_index"] for c in cluster.alive()}) == 1, HANG_S, "equal commit indexes"
        )
        drill.gate(
            "diverging cluster views",
            wait_for_zero(lambda: self._distinct_views() - 1),
            0,
            "",
            is_exact=True,
            n=len(cluster.alive()),
        )
        active = cluster.api().get("migrations?active=true&limit=1000").json["migrations"]
        old = [m for m in active if m.get("elapsed_ms", 0) > MIGRATION_S_MAX * 1000]
        drill.gate("migrations older than 10 s", len(old), 0, "", is_exact=True, n=1)
        drill.gate(
            "inputs that workers cannot account for",
            wait_for_zero(self._unaccounted),
            0,
            "",
            is_exact=True,
            n=len(self.names),
        )
        drill.gate(
            "coordinator descriptors leaked",
            wait_for_zero(self._fds_grown),
            0,
            "",
            is_exact=True,
            n=len(self.fds_before),
        )

    def _unaccounted(self):
        return abs(self.metric("perun_pipeline_events_unaccounted"))

    def _distinct_views(self):
        return len({str(sorted(c.api.get("topology").json["groups"], key=str)) for c in self.cluster.alive()})

    def _fds(self):
        return {
            c.process: c.process.fd_count() for c in self.cluster.coordinators if c.process and c.process.is_alive()
        }

    def _fds_grown(self):
        """Count leaked descriptors on coordinators that were not restarted. Allow 5% growth, plus five for the drill's
        own connections."""
        after = self._fds()
        return sum(
            max(0, after[process] - int(count * FD_SLACK) - 5)
            for process, count in self.fds_before.items()
            if process in after
        )
