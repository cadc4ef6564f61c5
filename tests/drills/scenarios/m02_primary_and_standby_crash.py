"""D-M02: Kill the primary and the standby at the same time, without disks.

The state must be reset exactly once and the loss must be reported. Later results must come from complete windows."""
from tests.drills.drill import LIMIT
from tests.drills.rig import HANG_S
from tests.drills.stateful_rig import TOTALS, WINDOW, StatefulRig
from tests.harness.filters import INFLIGHT
from tests.harness.process import wait_until

ABOUT = {
    "id": "D-M02",
    "title": "Primary and standby crash together",
    "n": 50,
    "quick": 1,
    "relaxed_timeouts": True,
    "local_only": "needs direct access to the primary and standby processes",
}


def result_of(first, total):
    """Return the expected (last, sum, total) of the window that starts at `first`."""
    return first + WINDOW - 1, sum(range(first, first + WINDOW)), total


def inject_fault(rig):
    victims, lost = rig.pair(), len(rig.cluster.events_of("state_lost"))
    # Freeze both workers first, or the standby could take over and replicate its state between the two kills.
    for victim in victims:
        rig.freeze(victim)
    for victim in victims:
        rig.kill(victim)
    wait_until(lambda: len(rig.cluster.events_of("state_lost")) > lost, HANG_S, "the state_lost event")
    rig.pause()
    for victim in victims:
        victim.start()
    rig.wait_in_sync()


def run(drill):
    with StatefulRig(
        drill,
        {"totals": TOTALS},
        worker_flags=["--state-dir", "off"],
        coordinator_flags=["--state-wait", "0"],
    ) as rig:
        for _ in drill.repeat():
            rig.pause()
            rig.wait_in_sync()
            inject_fault(rig)
        lost = rig.cluster.events_of("state_lost")
        rig.finish()
        received = rig.totals()
    begins = wrong = missing = again = next_first = total = 0
    for first, last, numbers, so_far in received:
        is_first = so_far == numbers
        total = numbers if is_first else total + numbers
        begins += is_first
        missing += max(0, first - next_first)
        again += max(0, next_first - first)
        wrong += (first != next_first and not is_first) or (last, numbers, so_far) != result_of(first, total)
        next_first = last + 1
    drill.gate("missing or extra state_lost events", abs(len(lost) - drill.n), 0, "", is_exact=True, n=drill.n)
    drill.gate("wrong results", wrong, 0, "", is_exact=True, n=len(received))
    drill.gate("missing or extra resets of the total", abs(begins - 1 - drill.n), 0, "", is_exact=True, n=drill.n)
    drill.gate("inputs missing from the results", missing, drill.n * (WINDOW - 1), "", is_exact=True, n=rig.source.sent)
    drill.gate(
        "inputs counted twice after a lost ack",
        again,
        drill.n * INFLIGHT,
        "",
        is_exact=True,
        n=rig.source.sent,
        kind=LIMIT,
    )
