"""D-M02: who runs a pipeline and who follows it die at once. What it remembered is lost, once, and said; results begin anew with whole windows."""
from tests.drills.remembering import TOTALS, WINDOW, Remembering
from tests.drills.rig import HANG_S, INFLIGHT
from tests.harness.process import wait_until

ABOUT = {"id": "D-M02", "title": "Owner and standby die at once", "n": 50, "quick": 1, "is_patient": True, "local_only": "it finds who follows whom by their processes"}


def result_of(first, total):
    """last, sum and total of the window that begins there."""
    return first + WINDOW - 1, sum(range(first, first + WINDOW)), total


def strike(load):
    victims, lost = load.pair(), len(load.cluster.events_of("state_lost"))
    for victim in victims:               # else the second may take over, and get a standby of its own, between the two kills
        victim.process.freeze()
    for victim in victims:
        victim.process.child.kill()
    for victim in victims:
        load.drill.prove("SIGKILL", victim.process.wait() == -9)
    wait_until(lambda: len(load.cluster.events_of("state_lost")) > lost, HANG_S, "the loss to be said")
    load.pause()
    for victim in victims:
        victim.start()
    load.wait_in_sync()


def run(drill):
    with Remembering(drill, {"totals": TOTALS}, workers=3, is_patient=drill.is_quick) as load:
        for _ in drill.repeat():
            load.pause()
            load.wait_in_sync()
            strike(load)
        lost = load.cluster.events_of("state_lost")
        load.finish()
        came = load.totals()
    begins = wrong = missing = again = next_first = total = 0
    for first, last, numbers, so_far in came:
        is_first = so_far == numbers
        total = numbers if is_first else total + numbers
        begins += is_first
        missing += max(0, first - next_first)
        again += max(0, next_first - first)
        wrong += (first != next_first and not is_first) or (last, numbers, so_far) != result_of(first, total)
        next_first = last + 1
    drill.gate("states lost beside one for both", abs(len(lost) - drill.n), 0, "", is_exact=True, n=drill.n)
    drill.gate("wrong results", wrong, 0, "", is_exact=True, n=len(came))
    drill.gate("totals that begin anew beside one for both", abs(begins - 1 - drill.n), 0, "", is_exact=True, n=drill.n)
    drill.gate("inputs in no result", missing, drill.n * (WINDOW - 1), "", is_exact=True, n=load.source.sent)
    drill.gate("inputs in two results, whose acknowledgement died with the owner", again, drill.n * INFLIGHT, "", is_exact=True, n=load.source.sent)
