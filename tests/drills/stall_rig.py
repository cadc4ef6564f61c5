"""Crashes the primary of stateful pipelines while another fault lasts."""
import time

from tests.drills.rig import HANG_S
from tests.drills.stateful_rig import PATTERNS, TOTALS, StatefulRig, totals_of
from tests.harness.process import wait_until

EVENTS_S = 100  # The broker must queue the inputs of a slow takeover.
TAKEOVER_MS_MAX = 30000
HOME_AVOID_S = 60  # A worker stays away this long from a home coordinator whose disk has stalled.


class StallRig(StatefulRig):
    def __init__(self, drill, **options):
        super().__init__(drill, {"totals": TOTALS, "patterns": PATTERNS}, **options)
        self.rate = EVENTS_S

    def share_coordinator_list(self):
        """Give all workers the same list of coordinators, as the cluster guide does. Call it before the start."""
        for worker in self.cluster.workers:
            worker.home = None
            worker.flags += ["--coordinator", ",".join(self.cluster.peer_urls)]

    def make_leader(self, coordinator):
        def is_leader():
            coordinator.api.post("leader", {"node_id": coordinator.id})
            return self.cluster.leader() is coordinator

        wait_until(is_leader, HANG_S, f"{coordinator.name} to lead", every=0.2)

    def wait_workers_at(self, coordinator):
        def have_returned():
            workers = coordinator.api.get("workers?consistency=strong").json["workers"]
            return all((w["status"], w["coordinator"]) == ("ready", coordinator.id) for w in workers)

        wait_until(have_returned, HOME_AVOID_S + HANG_S, f"all workers to connect to {coordinator.name}", every=0.1)

    def fail_over(self, primary=None):
        """Kill the primary. Wait for the takeover, for a new standby, and for the restarted worker to rejoin."""
        primary = primary or self.pair()[0]
        moment, _ = self.kill(primary)
        self.measure_recovery("takeover", moment, still_delivers=True)
        self.cluster.wait_standbys("state", HANG_S)
        self.drill.sample("new standby", (time.monotonic_ns() - moment) / 1e6)
        primary.start()
        self.wait_in_sync()

    def gate_results(self, takeover_ms_max=TAKEOVER_MS_MAX):
        self.drill.gate("state resets", len(self.cluster.events_of("state_lost")), 0, "", is_exact=True)
        for topic, wanted in self.finish().items():
            self.compare(topic, self.results.deduplicated(topic), wanted)
        self.compare("out/totals", self.totals(), totals_of(self.source.sent))
        self.drill.gate_samples("takeover", max=takeover_ms_max)
        self.drill.gate_samples("new standby")
        self.gate_exactly_once()
