"""D-W06: Start a second worker with an id that is in use.

The first process must keep the id while it is alive. The second process must log the conflict, keep retrying, and
register after the first process is killed."""
import time

from tests.drills.filter_rig import FilterRig
from tests.drills.rig import HANG_S
from tests.harness.cluster import Worker

ABOUT = {
    "id": "D-W06",
    "title": "Two workers, one id",
    "n": 20,
    "quick": 2,
    "relaxed_timeouts": True,
    "local_only": "needs a second process with the same worker id",
}


def run(drill):
    with FilterRig(drill) as rig:
        for n, _ in enumerate(rig.repeat()):
            first, owners = rig.loaded_worker(), rig.owners()
            disk = rig.cluster.folder / f"machine-{n}"
            second = Worker(rig.cluster, first.id, first.home, [*first.flags, "--state-dir", disk])
            second.start()
            second.process.wait_line(f"is in use by a running process at {first.url}", HANG_S)
            drill.confirm_fault("second process", first.process.is_alive())
            drill.check_never(
                "duplicate workers accepted while the original was alive",
                rig.owners() != owners or "identified via" in "".join(second.process.lines),
            )
            moment, topics = rig.kill(first)
            second.process.wait_line("identified via WebSocket", HANG_S)
            drill.sample("taken_over_ms", (time.monotonic_ns() - moment) / 1e6)
            second.process.lines[:0] = first.process.lines
            rig.cluster.workers[rig.cluster.workers.index(first)] = second
            rig.wait_healthy()
            rig.load.wait_after(topics, time.monotonic_ns())
        rig.settle()
    drill.gate_samples("taken_over_ms", max=5000)
