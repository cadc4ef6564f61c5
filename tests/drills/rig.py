"""The part that all drills share: a cluster, faults whose effect is verified, and the merged log."""
import contextlib
import random
import signal
import time

from tests.drills.timeline import Timeline
from tests.harness.broker import kind
from tests.harness.cluster import Cluster
from tests.harness.process import WaitTimeout, wait_until

HANG_S = 60.0  # Timeout for steps that normally take a few seconds at most.
# Quick runs use a lower event rate because the load accounts for half of their cost.
EVENTS_S, EVENTS_S_QUICK = 2000, 500
QUIET_S = 10
# mosquitto serves no client while it saves its database, which takes seconds on a busy disk. That is a fault that the
# drill did not inject, and it duplicates outputs during a planned move. mosquitto still saves when it shuts down.
NO_AUTOSAVE = "autosave_interval 0\n"


def wait_for_zero(wrong):
    """Poll `wrong()` until it returns 0, so that transient differences are ignored. On timeout, return its value."""
    try:
        wait_until(lambda: wrong() == 0, QUIET_S, "the cluster to converge", every=0.05)
        return 0
    except WaitTimeout:
        return wrong()


class Rig(contextlib.ExitStack):
    """Context manager for the cluster of a drill. A subclass adds a workload by implementing start_load().

    Times are monotonic nanoseconds. `options` are passed to Cluster."""

    def __init__(self, drill, with_firewall=False, broker_extra="", **options):
        super().__init__()
        self.drill, self.random = drill, random.Random(drill.seed)
        # Quick runs share the machine with other tests, so processes may stall for a second.
        is_relaxed = drill.is_quick and drill.about.get("relaxed_timeouts", False)
        if is_relaxed and drill.backend.is_local and options.get("broker", True) and kind() == "mosquitto":
            broker_extra = NO_AUTOSAVE + broker_extra
        self.cluster = Cluster(relaxed_timeouts=is_relaxed, broker_extra=broker_extra, backend=drill.backend, **options)
        self.wall = self.cluster.add_wall() if with_firewall else None
        self.rate = EVENTS_S_QUICK if drill.is_quick else EVENTS_S
        self.timeline = Timeline()
        self.faults = []  # (ns, name, topics) of each fault, for attributing duplicates and losses.
        # Time at which the last freeze or partition took effect. The affected worker may have produced output until
        # then.
        self.fault_effective_ns = 0

    def __enter__(self):
        self.callback(self.cluster.check_logs)
        self.callback(self.cluster.stop)
        self.callback(self.drill.keep_logs, self.cluster.folder)
        try:
            self.cluster.start()
            self.start_load()
        except BaseException:
            self.close()
            raise
        return self

    def start_load(self):
        """Deploy the pipelines and start publishing."""

    def topics_of(self, _worker_id):
        """Return the numbers of the topics that the worker processes, if the workload counts events per topic."""
        return []

    # ---- Faults ----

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

    def freeze(self, node):
        """Suspend a worker or coordinator. Return the time and the topics of its pipelines."""
        topics = self.topics_of(node.id)
        moment = self.fault("freeze", topics)
        node.process.freeze()
        self.fault_effective_ns = time.monotonic_ns()
        self.drill.confirm_fault("freeze", node.process.is_frozen)
        return moment, topics

    def thaw(self, node):
        moment = time.monotonic_ns()
        node.process.thaw()
        self.drill.confirm_fault("thaw", not node.process.is_frozen)
        return moment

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

    # ---- Logs ----

    def lines(self):
        return self.timeline.read([node.process for node in self.cluster.nodes()])

    def wait_log(self, event, since, timeout=HANG_S, **fields):
        """Wait for the first log line with this event and these fields at or after `since`, and return it."""
        return wait_until(
            lambda: self.lines().first(event, since, **fields), timeout, f"the log event {event} {fields}", every=0.002
        )
