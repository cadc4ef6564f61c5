"""Runs filter pipelines under load, measures their failovers and accounts for every event."""
import json
import os
import time

from tests.drills.disk_probe import DiskProbe
from tests.drills.drill import CORRECTNESS, LIMIT, QUANTILES, quantile
from tests.drills.rig import HANG_S, Rig, wait_for_zero
from tests.drills.timeline import split
from tests.harness.filters import INFLIGHT, filter_program
from tests.harness.ledger import Load
from tests.harness.process import TIMEOUT_S_MIN, ROOT, Process, wait_until

FD_SLACK = 1.05
MIGRATION_S_MAX = 10
GROUP_PIPELINES = 100
LAST_EVENTS_S = 40
LOSSY_WAIT_S = 5.0  # How long to wait for missing outputs in drills that allow the broker to lose events.
MEAN_N_MIN = 20  # Minimum number of samples for enforcing the mean duplicate count in a quick run.
SLOW_MS = 100
WRITERS = ROOT / "tests/drills/writers.py"
WRITERS_COUNT = 10


def numbered_program(topic_in, topic_out):
    """Return a program that outputs every event and detects gaps in the input sequence numbers."""
    return f'stream All = SensorReading.from(mq, topic: "{topic_in}", sequence: "n").where(temperature > 0.0).to(mq, topic: "{topic_out}")\n'


class FilterRig(Rig):
    """Runs `pipelines` filter pipelines at a total of `rate` events per second. Pipeline N reads topic N.

    With `is_numbered`, the pipelines output every event and report inputs lost by the broker as gaps. `connector`
    contains further parameters for the MQTT connector."""

    def __init__(
        self, drill, pipelines=4, rate=None, group_settings=None, is_numbered=False, connector=None, **options
    ):
        super().__init__(drill, **options)
        self.is_numbered, self.group_settings, self.connector = is_numbered, group_settings or {}, connector or {}
        self.names = [f"drill{n // GROUP_PIPELINES or ''}/p{n % GROUP_PIPELINES}" for n in range(pipelines)]
        self.rate = rate or self.rate
        self.load = self.writers = self.disk = None
        self.slow = []  # (begin, end, parts, topics) of failovers that took longer than SLOW_MS
        self.fds_before = {}

    def start_load(self):
        cluster, groups = self.cluster, {}
        cluster.add_mqtt_connector(**self.connector)
        program = numbered_program if self.is_numbered else filter_program
        for n, (group, pipeline) in enumerate(name.split("/") for name in self.names):
            groups.setdefault(group, {})[pipeline] = program(f"in/{n}", f"out/{n}")
        for group, pipelines in groups.items():
            cluster.deploy(group, pipelines, **self.group_settings)
        self.load = Load(cluster.folder, cluster.broker.port, topics=len(self.names), host=cluster.broker.address)
        self.callback(self.load.stop)
        if self.is_numbered:
            self.load.is_hot = lambda _: True
        self.load.start().rate(self.rate).wait_after(range(len(self.names)), 0)
        self.disk = DiskProbe(cluster.folder)
        self.callback(self.disk.stop)
        self._start_writers()
        self.fds_before = self._fds()

    def repeat(self):
        """Yield the number of each repetition, after a pause."""
        for number in self.drill.repeat():
            self.pause()
            yield number

    def pause(self, low=0.05, high=0.3):
        """Let the load run for a random time, so that faults do not align with heartbeats and timers. The pause
        lasts at least until the backlog of the previous fault is drained."""
        end = time.monotonic() + self.random.uniform(low, high)
        self.wait_drained()
        self.load.run_for(max(0.0, end - time.monotonic()))

    def wait_drained(self):
        """Wait until the pipelines have processed their backlogs. Mosquitto 2.0.11 exceeds `inflight` while it delivers
        a backlog, so a fault at that time can repeat more inputs."""
        # The second round covers the inputs that were queued during the first.
        for _ in range(2):
            self.load.wait_after(range(len(self.names)), time.monotonic_ns())

    # ---- Control-plane load ----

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
        self.callback(self.writers.stop)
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
            kind=LIMIT,
        )
        drill.figure("slowest control-plane operation", found["slowest_ms"], "ms")
        if found["first"]:
            drill.note(f"control plane: {found['first']}")

    # ---- Placement ----

    def topics_of(self, worker_id):
        placements = self.cluster.placements()
        return [n for n, name in enumerate(self.names) if placements[name][0] == worker_id]

    def loaded_worker(self):
        """Return a random worker that runs at least one of the pipelines under load."""
        placements = self.cluster.placements()
        ids = sorted({placements[name][0] for name in self.names} - {""})
        return self.cluster.worker(self.random.choice(ids))

    def owners(self):
        """Return pipeline name -> worker id for the pipelines under load."""
        return {name: worker for name, (worker, _) in self.cluster.placements().items() if name in self.names}

    def wait_healthy(self, timeout=HANG_S):
        """Wait until there is a leader, all live workers are ready and all pipelines are running."""
        self.cluster.wait_recovered(timeout)
        self.cluster.wait_running(self.names, timeout=timeout)

    def wait_settled(self):
        """Wait until no migration is active and all pipelines are running."""
        self.cluster.wait_migrations(HANG_S)
        self.cluster.wait_running(self.names, timeout=HANG_S)

    # ---- Failovers ----

    def wait_running_lines(self, moment, victim, topics, timeout=HANG_S):
        """Wait until these pipelines run on another worker. Return the new worker's `running` log line for each."""
        wanted, found = [self.names[t] for t in topics], {}

        def all_logged():
            for line in self.lines().all("pipeline_state", moment, state="running"):
                if line.process != victim.id:
                    found.setdefault(line.fields["pipeline"], line)
            return found.keys() >= set(wanted)

        wait_until(all_logged, timeout, f"{wanted[:5]} to run on a worker other than {victim.id}", every=0.004)
        return [found[name] for name in wanted]

    def wait_running_elsewhere(self, moment, victim, topics, timeout=HANG_S):
        """Wait until these pipelines run on another worker and produce output."""
        self.wait_running_lines(moment, victim, topics, timeout)
        self.load.wait_after(topics, time.monotonic_ns())

    def measure_failover(self, moment, victim, topics, still_delivers=False):
        """Return the time in ms from the fault until all affected pipelines produce output on other workers. Record the
        failover phases in the drill. If the victim can still deliver, only events sent after the takeover count."""
        lines = self.wait_running_lines(moment, victim, topics)
        # A container may produce output for a moment after the recorded time of the fault.
        still_delivers = still_delivers or not self.drill.backend.is_local
        begins = [max(moment, line.ns if still_delivers else self.fault_effective_ns) for line in lines]
        resumed = max(self.load.wait_after([topic], begin)[topic] for topic, begin in zip(topics, begins))
        parts = split(self.timeline, moment, victim.id, lines, resumed)
        if parts:
            self.drill.parts.append(parts)
        if resumed - moment > SLOW_MS * 1e6:
            self.slow.append((moment, resumed, parts, topics))
        return (resumed - moment) / 1e6

    # ---- Delivery checks ----

    def settle(self, duplicates_max=INFLIGHT, duplicates_mean_max=1.0, lost_max=0, is_ordered=True):
        """Stop the load, compare outputs with inputs, and add gates for losses, duplicates, ordering and the
        invariants."""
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
        kind = LIMIT if duplicates_max > 0 else CORRECTNESS
        drill.gate(
            "duplicates per pipeline and fault, max",
            worst,
            duplicates_max,
            "events",
            is_exact=True,
            n=max(1, len(self.faults)),
            kind=kind,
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
            kind=kind,
        )
        drill.figure("duplicates", len(result["duplicates"]), "events")
        if result["lost"]:
            drill.note(
                f"lost (topic, seq, sent ns): {result['lost'][:20]}; faults near: {self._faults_near(result['lost'][0][2])}"
            )
        if result["disordered"]:
            drill.note(f"out of order (topic, seq, ns): {result['disordered'][:20]}")
        self._check_invariants()
        return result

    def _report_disk(self):
        """Report disk latency. For each slow failover, also report the output gap of unaffected pipelines, which
        reveals a stall of the whole machine."""
        self.disk.stop()
        values = [ms for _, ms in self.disk.samples]
        for label, q in QUANTILES:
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
        return sum(worker.metric(name) for worker in self.cluster.workers if worker.is_alive())

    def _faults_near(self, ns):
        return [
            (n, what, topics, round((at - ns) / 1e6))
            for n, (at, what, topics) in enumerate(self.faults)
            if abs(at - ns) < 2e9
        ]

    def _check_invariants(self):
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
        return {c.process: c.process.fd_count() for c in self.cluster.coordinators if c.is_alive()}

    def _fds_grown(self):
        """Count leaked descriptors on coordinators that were not restarted. Allow 5% growth, plus five for the drill's
        own connections."""
        after = self._fds()
        return sum(
            max(0, after[process] - int(count * FD_SLACK) - 5)
            for process, count in self.fds_before.items()
            if process in after
        )
