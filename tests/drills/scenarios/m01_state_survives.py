"""D-M01: Inject faults into the primary or standby of stateful pipelines. Results must match an uninterrupted run.

Use `--only FAULT --n 300` to repeat a single fault from FAULTS."""
import re
import threading
import time

from tests.drills.stateful_rig import PATTERN_TOPICS, PATTERNS, TOTALS, StatefulRig, totals_of
from tests.drills.rig import HANG_S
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


def kill(load, worker):
    moment = time.monotonic()
    worker.process.kill()
    load.drill.confirm_fault("SIGKILL", worker.process.returncode == -9)
    return moment


def wait_moved(load, primary):
    wait_until(
        lambda: load.placements()["totals"]["worker_id"] not in ("", None, primary.id),
        HANG_S,
        f"the pipeline to leave {primary.id}",
        every=0.005,
    )


def kill_owner(load):
    primary, successor = load.pair()
    load.drill.sample("recovery after primary crash", load.wait_results(kill(load, primary)))
    wait_moved(load, primary)
    load.drill.check_never("not taken over by the standby", load.owner() is not successor)
    primary.start()


def kill_standby(load):
    _, standby = load.pair()
    load.drill.sample("recovery after standby crash", load.wait_results(kill(load, standby)))
    standby.start()


def kill_one_after_the_other(load):
    """Kill the primary, then kill the new primary shortly after its own standby is in sync."""
    first, _ = load.pair()
    load.wait_results(kill(load, first))
    wait_moved(load, first)
    load.wait_in_sync()
    load.results.wait_distinct(load.results.distinct() + RESULTS_BETWEEN)
    second, _ = load.pair()
    load.wait_results(kill(load, second))
    first.start()
    second.start()


def freeze_owner(load):
    """Freeze the primary until the standby has taken over. The old primary must publish nothing when it resumes."""
    primary, moment = load.owner(), time.monotonic()
    primary.process.freeze()
    load.drill.confirm_fault("SIGSTOP", primary.process.is_frozen)
    load.drill.sample("recovery after primary freeze", load.wait_results(time.monotonic(), since=moment))
    wait_moved(load, primary)
    load.pause()
    primary.process.thaw()


def freeze_standby(load):
    _, standby = load.pair()
    moment = time.monotonic()
    standby.process.freeze()
    load.drill.confirm_fault("SIGSTOP", standby.process.is_frozen)
    load.drill.sample("recovery after standby freeze", load.wait_results(moment))
    standby.process.thaw()


def cut_link(load):
    """Partition the primary from its standby. The pipeline must stay on the primary."""
    primary, standby = load.pair()
    load.wall.cut([primary], [standby])
    load.drill.sample("recovery after replication link loss", load.wait_results(time.monotonic()))
    load.drill.check_never(
        "failovers caused by replication link loss", load.placements()["totals"]["worker_id"] != primary.id
    )
    load.drill.confirm_fault("partition from the standby", load.wall.heal() > 0)


def cut_from_coordinators(load):
    """Partition the primary from the coordinators. The primary and the standby can still reach the broker."""
    primary = load.owner()
    load.wall.cut([primary], load.cluster.coordinators)
    wait_moved(load, primary)
    load.pause()
    load.drill.confirm_fault("partition from the coordinators", load.wall.heal() > 0)


def lose_coordinators(load):
    """Kill all coordinators and then the standby.

    No coordinator can record the loss, so the primary stalls until the coordinators return."""
    _, standby = load.pair()
    load.pause()
    for coordinator in load.cluster.coordinators:
        coordinator.kill()
    kill(load, standby)
    for coordinator in load.cluster.coordinators:
        coordinator.start(wait=False)
    load.cluster.wait_leader(HANG_S)
    standby.start()


def move(load):
    """Migrate the pipeline, then drain its worker. Planned migrations must not produce duplicates."""
    repeated = load.results.duplicate_count()
    primary, target = load.pair()  # Target the standby, because another worker may be rejected as flapping.
    assert load.cluster.api().post("pipelines/state/totals/migrate", {"target_worker_id": target.id}).status in (
        200,
        202,
    )
    wait_moved(load, primary)
    load.wait_results(time.monotonic())
    load.wait_in_sync()
    primary = load.owner()
    assert load.cluster.api().post(f"workers/{primary.id}/drain?wait=9", {}).json["status"] == "drained"
    load.wait_results(time.monotonic())
    assert load.cluster.api().post(f"workers/{primary.id}/undrain", {}).status == 200
    load.drill.confirm_fault("drain", True)
    load.drill.check_never("planned migrations with duplicate results", load.results.duplicate_count() > repeated)


def kill_while_moving(load):
    """Kill the primary at a random point of a migration. The standby must have the full state at every point."""
    primary, target = load.pair()
    request = threading.Thread(
        target=lambda: load.cluster.api().post("pipelines/state/totals/migrate", {"target_worker_id": target.id})
    )
    request.start()
    time.sleep(load.random.random() / 100)
    moment = kill(load, primary)
    request.join()
    load.drill.sample("recovery after crash during migration", load.wait_results(moment))
    wait_moved(load, primary)
    primary.start()


def update(load):
    """Apply three updates, all of which must preserve the state of Totals. Only the stream whose window changes is
    reset, and the response must name that stream."""
    for more, expected_resets in (
        (f"# {load.source.sent}\n", []),
        (EXTRA.format(size=5000), []),
        (EXTRA.format(size=6000), ["Extra"]),
    ):
        programs = {**load.programs, "totals": TOTALS + more}
        spec = {"name": "state", "pipelines": [{"name": name, "source": source} for name, source in programs.items()]}
        response = load.cluster.api().put("pipeline-groups/state", spec)
        assert response.status == 200, response
        notes = [d["message"] for d in response.json["diagnostics"]]
        load.drill.check_never(
            "updates that reported the wrong state resets",
            re.findall(r"in `(\w+)` is reset because", "\n".join(notes)) != expected_resets,
        )
        wait_until(
            lambda: load.cluster.api().get("pipeline-groups/state").json["rollout"]["state"] == "done",
            HANG_S,
            "the rollout to finish",
        )
        load.wait_results(time.monotonic())
        load.wait_in_sync()
        wait_until(lambda: load.placements()["totals"]["has_state"], HANG_S, "the placement to report has_state")
        load.losses += len(expected_resets)
    load.drill.confirm_fault("update", True)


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


def gate_exactly_once(load):
    """Require exactly-once results. If the broker does not support QoS 2, require a log message about that instead."""
    if load.cluster.broker.has_qos_2:
        load.drill.gate(
            "duplicate results at QoS 2",
            load.results.duplicate_count(PATTERN_TOPICS),
            0,
            "",
            is_exact=True,
            n=load.results.count,
        )
        return
    is_logged = any('unsupported="QoS 2"' in line for worker in load.cluster.workers for line in worker.process.lines)
    load.drill.check_never("missing QoS 2 support not logged", not is_logged)


def run(drill, only=(), gates=None, ping_flags=RELAXED_PINGS):
    """Run the drill. `only` selects the faults, and `gates` holds the recovery time limits for gate_samples()."""
    names = (
        list(only)
        or drill.only
        or [name for name in FAULTS if drill.runner.can_partition_network() or name not in NEEDS_FIREWALL]
    )
    unknown = [name for name in names if name not in FAULTS]
    assert not unknown, f"unknown faults {unknown}; choose from {', '.join(FAULTS)}"
    programs = {"totals": TOTALS, "patterns": PATTERNS}
    flags = {"coordinator_flags": ping_flags, "worker_flags": ping_flags}
    with StatefulRig(drill, programs, workers=3, **flags) as load:
        for _ in drill.repeat():
            for name in load.random.sample(names, len(names)):
                started, repeated = time.monotonic(), load.results.duplicate_count()
                # Drain the backlog from the previous fault, so that it does not distort the next measurement.
                load.wait_results(time.monotonic())
                load.pause()
                load.wait_in_sync()  # On a busy machine, a standby may have fallen out of sync in the meantime.
                FAULTS[name](load)
                load.wait_in_sync()
                more = load.results.duplicate_count() - repeated
                drill.log(
                    f"{name:<26}{time.monotonic() - started:6.1f} s  {load.results.count} results, {more} duplicates"
                )
        # Use the placement counters, because the event history drops its oldest entries.
        lost = sum(p["states_lost"] for p in load.placements().values())
        patterns = load.finish()
        drill.gate("states lost", abs(lost - load.losses), 0, "", is_exact=True)
        gate_exactly_once(load)
        load.compare("out/totals", load.totals(), totals_of(load.source.sent))
        for topic, wanted in patterns.items():
            load.compare(topic, load.results.deduplicated(topic), wanted)
    for name in list(drill.samples):
        if gates:
            drill.gate_samples(name, **gates)
        else:
            drill.figure_samples(name, "ms")
