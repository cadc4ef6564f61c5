"""D-M01: Inject faults into the primary or standby of stateful pipelines. Results must match an uninterrupted run.

Use `--only FAULT --n 300` to repeat a single fault from FAULTS. The recovery from a crash or a freeze is not timed
here, because S-01 to S-04 measure it with a more precise load generator."""
import re
import threading
import time

from tests.drills.rig import HANG_S
from tests.drills.stateful_rig import PATTERNS, TOTALS, StatefulRig, totals_of
from tests.harness.process import wait_until

ABOUT = {
    "id": "D-M01",
    "title": "State survives single worker faults",
    "n": 20,
    "quick": 1,
    "local_only": "needs direct access to the primary and standby processes",
}
# Suspect a worker only after 1.5 s of silence, which is longer than a stall on a busy machine.
RELAXED_PINGS = ["--ping-misses", "22"]
EXTRA = 'stream Extra = In.window({size}s, sliding: 1000s).aggregate(n: count()).to(mq, topic: "out/extra")\n'
RESULTS_BETWEEN = 30  # Results to wait for between two consecutive kills.


def wait_moved(rig, primary):
    wait_until(
        lambda: rig.placements()["totals"]["worker_id"] not in ("", None, primary.id),
        HANG_S,
        f"the pipeline to leave {primary.id}",
        every=0.005,
    )


def kill_owner(rig):
    primary, successor = rig.pair()
    rig.wait_results(rig.kill(primary)[0])
    wait_moved(rig, primary)
    rig.drill.check_never("not taken over by the standby", rig.owner() is not successor)
    primary.start()


def kill_standby(rig):
    _, standby = rig.pair()
    rig.wait_results(rig.kill(standby)[0])
    standby.start()


def kill_one_after_the_other(rig):
    """Kill the primary, then kill the new primary shortly after its own standby is in sync."""
    first, _ = rig.pair()
    rig.wait_results(rig.kill(first)[0])
    wait_moved(rig, first)
    rig.wait_in_sync()
    rig.results.wait_distinct(rig.results.distinct() + RESULTS_BETWEEN)
    second, _ = rig.pair()
    rig.wait_results(rig.kill(second)[0])
    first.start()
    second.start()


def freeze_owner(rig):
    """Freeze the primary until the standby has taken over. The old primary must publish nothing when it resumes."""
    primary = rig.owner()
    rig.freeze(primary)
    rig.wait_results()
    wait_moved(rig, primary)
    rig.pause()
    rig.thaw(primary)


def freeze_standby(rig):
    _, standby = rig.pair()
    rig.wait_results(rig.freeze(standby)[0])
    rig.thaw(standby)


def cut_link(rig):
    """Partition the primary from its standby. The pipeline must stay on the primary."""
    primary, standby = rig.pair()
    rig.wall.cut([primary], [standby])
    rig.drill.sample("recovery after replication link loss", rig.wait_results())
    rig.drill.check_never(
        "failovers caused by replication link loss", rig.placements()["totals"]["worker_id"] != primary.id
    )
    rig.heal("partition from the standby")


def cut_from_coordinators(rig):
    """Partition the primary from the coordinators. The primary and the standby can still reach the broker."""
    primary = rig.owner()
    rig.wall.cut([primary], rig.cluster.coordinators)
    wait_moved(rig, primary)
    rig.pause()
    rig.heal("partition from the coordinators")


def lose_coordinators(rig):
    """Kill all coordinators and then the standby.

    No coordinator can record the loss, so the primary stalls until the coordinators return."""
    _, standby = rig.pair()
    rig.pause()
    for coordinator in rig.cluster.coordinators:
        coordinator.kill()
    rig.kill(standby)
    for coordinator in rig.cluster.coordinators:
        coordinator.start(wait=False)
    rig.cluster.wait_leader(HANG_S)
    standby.start()


def move(rig):
    """Migrate the pipeline, then drain its worker. Planned migrations must not produce duplicates."""
    repeated = rig.results.duplicate_count()
    primary, target = rig.pair()  # Target the standby, because another worker may be rejected as flapping.
    assert rig.cluster.api().post("pipelines/state/totals/migrate", {"target_worker_id": target.id}).status in (
        200,
        202,
    )
    wait_moved(rig, primary)
    rig.wait_results()
    rig.wait_in_sync()
    primary = rig.owner()
    assert rig.cluster.api().post(f"workers/{primary.id}/drain?wait=9", {}).json["status"] == "drained"
    rig.wait_results()
    assert rig.cluster.api().post(f"workers/{primary.id}/undrain", {}).status == 200
    rig.drill.confirm_fault("drain", True)
    rig.drill.check_never("planned migrations with duplicate results", rig.results.duplicate_count() > repeated)


def kill_while_moving(rig):
    """Kill the primary at a random point of a migration. The standby must have the full state at every point."""
    primary, target = rig.pair()
    request = threading.Thread(
        target=lambda: rig.cluster.api().post("pipelines/state/totals/migrate", {"target_worker_id": target.id})
    )
    request.start()
    time.sleep(rig.random.random() / 100)
    moment, _ = rig.kill(primary)
    request.join()
    rig.measure_recovery("recovery after crash during migration", moment)
    wait_moved(rig, primary)
    primary.start()


def update(rig):
    """Apply three updates, all of which must preserve the state of Totals. Only the stream whose window changes is
    reset, and the response must name that stream."""
    for more, expected_resets in (
        (f"# {rig.source.sent}\n", []),
        (EXTRA.format(size=5000), []),
        (EXTRA.format(size=6000), ["Extra"]),
    ):
        programs = {**rig.programs, "totals": TOTALS + more}
        spec = {"name": "state", "pipelines": [{"name": name, "source": source} for name, source in programs.items()]}
        response = rig.cluster.api().put(
            "pipeline-groups/state" + "?allow_state_reset=true" * bool(expected_resets), spec
        )
        assert response.status == 200, response
        notes = [d["message"] for d in response.json["diagnostics"]]
        rig.drill.check_never(
            "updates that reported the wrong state resets",
            re.findall(r"in `(\w+)` is reset because", "\n".join(notes)) != expected_resets,
        )
        wait_until(
            lambda: rig.cluster.api().get("pipeline-groups/state").json["rollout"]["state"] == "done",
            HANG_S,
            "the rollout to finish",
        )
        rig.wait_results()
        rig.wait_in_sync()
        wait_until(lambda: rig.placements()["totals"]["has_state"], HANG_S, "the placement to report has_state")
        rig.losses += len(expected_resets)
    rig.drill.confirm_fault("update", True)


FAULTS = {
    "kill-owner": kill_owner,
    "kill-standby": kill_standby,
    "kill-one-after-the-other": kill_one_after_the_other,
    "freeze-owner": freeze_owner,
    "freeze-standby": freeze_standby,
    "cut-link": cut_link,
    "cut-from-coordinators": cut_from_coordinators,
    "lose-coordinators": lose_coordinators,
    "move": move,
    "kill-while-moving": kill_while_moving,
    "update": update,
}
NEEDS_FIREWALL = ("cut-link", "cut-from-coordinators")


def run(drill, only=(), ping_flags=RELAXED_PINGS):
    """Run the drill. `only` selects the faults."""
    names = (
        list(only)
        or drill.only
        or [name for name in FAULTS if drill.backend.can_partition_network() or name not in NEEDS_FIREWALL]
    )
    unknown = [name for name in names if name not in FAULTS]
    assert not unknown, f"unknown faults {unknown}; choose from {', '.join(FAULTS)}"
    programs = {"totals": TOTALS, "patterns": PATTERNS}
    flags = {"coordinator_flags": ping_flags, "worker_flags": ping_flags}
    with StatefulRig(drill, programs, **flags) as rig:
        for _ in drill.repeat():
            for name in rig.random.sample(names, len(names)):
                started, repeated = time.monotonic(), rig.results.duplicate_count()
                # Drain the backlog from the previous fault, so that it does not affect the next one.
                rig.wait_results()
                rig.pause()
                rig.wait_in_sync()  # On a busy machine, a standby may have fallen out of sync in the meantime.
                FAULTS[name](rig)
                rig.wait_in_sync()
                more = rig.results.duplicate_count() - repeated
                drill.log(
                    f"{name:<26}{time.monotonic() - started:6.1f} s  {rig.results.count} results, {more} duplicates"
                )
        # Use the placement counters, because the event history drops its oldest entries.
        lost = sum(p["states_lost"] for p in rig.placements().values())
        patterns = rig.finish()
        drill.gate("states lost", abs(lost - rig.losses), 0, "", is_exact=True)
        rig.gate_exactly_once()
        rig.compare("out/totals", rig.totals(), totals_of(rig.source.sent))
        for topic, wanted in patterns.items():
            rig.compare(topic, rig.results.deduplicated(topic), wanted)
    for name in list(drill.samples):
        drill.figure_samples(name, "ms")
