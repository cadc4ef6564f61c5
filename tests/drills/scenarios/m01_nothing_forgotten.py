"""D-M01: whatever one worker does that runs or follows a pipeline with a memory, every result is that of one worker that never stopped.

`--only FAULT --n 300` repeats one of the faults below."""
import re
import threading
import time

from tests.drills.remembering import PATTERN_TOPICS, PATTERNS, TOTALS, Remembering, totals_of
from tests.drills.rig import HANG_S
from tests.harness.process import wait_until

ABOUT = {"id": "D-M01", "title": "Nothing remembered is forgotten", "n": 20, "quick": 1, "local_only": "it finds who follows whom by their processes"}
PATIENCE = ["--ping-misses", "22"]       # suspected after 1.5 s of silence: a busy machine stands still for less
EXTRA = 'stream Extra = In.window({size}s, sliding: 1000s).aggregate(n: count()).to(mq, topic: "out/extra")\n'
RESULTS_BETWEEN = 30                     # two deaths


def kill(load, worker):
    moment = time.monotonic()
    worker.process.kill()
    load.drill.prove("SIGKILL", worker.process.returncode == -9)
    return moment


def wait_moved(load, owner):
    wait_until(lambda: load.placements()["totals"]["worker_id"] not in ("", None, owner.id), HANG_S, f"the pipeline to leave {owner.id}", every=0.005)


def kill_owner(load):
    owner, heir = load.pair()
    load.drill.sample("results elsewhere after a death", load.wait_results(kill(load, owner)))
    wait_moved(load, owner)
    load.drill.gates_of("not taken over by the standby", load.owner() is not heir)
    owner.start()


def kill_standby(load):
    _, standby = load.pair()
    load.drill.sample("results go on after the death of a standby", load.wait_results(kill(load, standby)))
    standby.start()


def kill_one_after_the_other(load):
    """The next owner dies as soon as it has a standby of its own."""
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
    """It wakes up when another one has its pipelines, and may say nothing any more."""
    owner, moment = load.owner(), time.monotonic()
    owner.process.freeze()
    load.drill.prove("SIGSTOP", owner.process.is_frozen)
    load.drill.sample("results elsewhere after a freeze", load.wait_results(time.monotonic(), since=moment))
    wait_moved(load, owner)
    load.pause()
    owner.process.thaw()


def freeze_standby(load):
    _, standby = load.pair()
    moment = time.monotonic()
    standby.process.freeze()
    load.drill.prove("SIGSTOP", standby.process.is_frozen)
    load.drill.sample("results go on beside a silent standby", load.wait_results(moment))
    standby.process.thaw()


def cut_link(load):
    """Only what the owner and its standby say to each other: the owner stays."""
    owner, standby = load.pair()
    load.wall.cut([owner], [standby])
    load.drill.sample("results go on without the link", load.wait_results(time.monotonic()))
    load.drill.gates_of("moved although only the link was cut", load.placements()["totals"]["worker_id"] != owner.id)
    load.drill.prove("cut of the link", load.wall.heal() > 0)


def cut_from_coordinators(load):
    """The broker still reaches both."""
    owner = load.owner()
    load.wall.cut([owner], load.cluster.coordinators)
    wait_moved(load, owner)
    load.pause()
    load.drill.prove("cut from the coordinators", load.wall.heal() > 0)


def lose_coordinators(load):
    """Then the standby dies, and nobody can say that it is none any more: the owner goes on behind its fence, where the broker keeps one."""
    owner, standby = load.pair()
    load.pause()
    since = len(owner.process.lines)
    for coordinator in load.cluster.coordinators:
        coordinator.kill()
    load.drill.sample("results go on without coordinators and standby", load.wait_results(kill(load, standby)))
    said = wait_until(lambda: [line for line in owner.process.lines[since:] if re.search(" standby_(fenced|missed) .*state/totals", line)], HANG_S,
                      "the owner to say how it went on")
    if load.cluster.broker.has_fence:
        load.drill.gates_of("went on without a fence", " standby_missed " in said[-1])
    for coordinator in load.cluster.coordinators:
        coordinator.start(wait=False)
    load.cluster.wait_leader(HANG_S)
    standby.start()


def move(load):
    """Planned: nothing comes twice."""
    repeated = load.results.repeated()
    owner, target = load.pair()          # one that has just died several times would be refused
    assert load.cluster.api().post("pipelines/state/totals/migrate", {"target_worker_id": target.id}).status in (200, 202)
    wait_moved(load, owner)
    load.wait_results(time.monotonic())
    load.wait_in_sync()
    owner = load.owner()
    assert load.cluster.api().post(f"workers/{owner.id}/drain?wait=9", {}).json["status"] == "drained"
    load.wait_results(time.monotonic())
    assert load.cluster.api().post(f"workers/{owner.id}/undrain", {}).status == 200
    load.drill.prove("drain", True)
    load.drill.gates_of("planned moves that repeated a result", load.results.repeated() > repeated)


def kill_while_moving(load):
    """It was told to stop, or is about to be: the other one has everything at any moment."""
    owner, target = load.pair()
    asking = threading.Thread(target=lambda: load.cluster.api().post("pipelines/state/totals/migrate", {"target_worker_id": target.id}))
    asking.start()
    time.sleep(load.random.random() / 100)
    moment = kill(load, owner)
    asking.join()
    load.drill.sample("results elsewhere after a death while it moved", load.wait_results(moment))
    wait_moved(load, owner)
    owner.start()


def update(load):
    """Totals goes on through all three. Only the stream whose window changes begins anew, and the answer names it."""
    for more, anew in ((f"# {load.source.sent}\n", []), (EXTRA.format(size=5000), []), (EXTRA.format(size=6000), ["Extra"])):
        programs = {**load.programs, "totals": TOTALS + more}
        spec = {"name": "state", "pipelines": [{"name": name, "source": source} for name, source in programs.items()]}
        answer = load.cluster.api().put("pipeline-groups/state", spec)
        assert answer.status == 200, answer
        notes = [d["message"] for d in answer.json["diagnostics"]]
        load.drill.gates_of("updates that named other streams than begin anew", [note.split("`")[1] for note in notes if "begins anew" in note] != anew)
        wait_until(lambda: load.cluster.api().get("pipeline-groups/state").json["rollout"]["state"] == "done", HANG_S, "the update to run")
        load.wait_results(time.monotonic())
        load.wait_in_sync()
        wait_until(lambda: load.placements()["totals"]["has_state"], HANG_S, "the coordinators to know that it remembers something")
        load.losses += len(anew)
    load.drill.prove("update", True)


FAULTS = {"kill-owner": kill_owner, "kill-standby": kill_standby, "kill-one-after-the-other": kill_one_after_the_other, "freeze-owner": freeze_owner,
          "freeze-standby": freeze_standby, "cut-link": cut_link, "cut-from-coordinators": cut_from_coordinators, "lose-coordinators": lose_coordinators,
          "move": move, "kill-while-moving": kill_while_moving, "update": update}
NEEDS_WALL = ("cut-link", "cut-from-coordinators")


def gate_once(load):
    """A broker without QoS 2 may get a result twice, with the same bytes, and the log must say so."""
    if load.cluster.broker.has_qos_2:
        load.drill.gate("results repeated at QoS 2", load.results.repeated(PATTERN_TOPICS), 0, "", is_exact=True, n=load.results.count)
        return
    is_said = any('lack="QoS 2"' in line for worker in load.cluster.workers for line in worker.process.lines)
    load.drill.gates_of("no QoS 2, and nobody said so", not is_said)


def run(drill, only=(), inputs_each=0, gates=None, patience=PATIENCE):
    """`only`: these faults; `inputs_each`: for each repetition so many inputs at least; `gates`: of their times, as for gate_samples."""
    names = list(only) or drill.only or [name for name in FAULTS if drill.runner.can_cut() or name not in NEEDS_WALL]
    unknown = [name for name in names if name not in FAULTS]
    assert not unknown, f"no fault {unknown}; there are {', '.join(FAULTS)}"
    programs = {"totals": TOTALS, "patterns": PATTERNS}
    flags = {"coordinator_flags": patience, "worker_flags": patience}
    with Remembering(drill, programs, workers=3, **flags) as load:
        rounds = 0
        for _ in drill.repeat():
            for name in load.random.sample(names, len(names)):
                began, repeated = time.monotonic(), load.results.repeated()
                load.wait_results(time.monotonic())      # what the last fault left waiting is no part of the next one's figure
                load.pause()
                load.wait_in_sync()                      # a busy machine may have lost one since
                FAULTS[name](load)
                load.wait_in_sync()
                more = load.results.repeated() - repeated
                drill.log(f"{name:<26}{time.monotonic() - began:6.1f} s  {load.results.count} results, {more} repeated")
            rounds += 1
            wait_until(lambda: load.source.sent >= rounds * inputs_each, HANG_S, "the inputs of this round")
        lost = sum(p["states_lost"] for p in load.placements().values())         # the history forgets its oldest events
        patterns = load.finish()
        drill.gate("states lost", abs(lost - load.losses), 0, "", is_exact=True)
        gate_once(load)
        load.compare("out/totals", load.totals(), totals_of(load.source.sent))
        for topic, wanted in patterns.items():
            load.compare(topic, load.results.once(topic), wanted)
    for name in list(drill.samples):
        if gates:
            drill.gate_samples(name, **gates)
        else:
            drill.figure_samples(name, "ms")
