"""The operations and faults. Each is a generator that yields the seconds to wait, so that two can be interleaved.

No two workers are down together for as long as the default state wait, and no disk is lost. An in-sync copy therefore
always returns. The inputs of an outage always fit into the broker's queue."""
import dataclasses
import math
from urllib.parse import quote

from tests.operations.connectors import server_of
from tests.operations.pipeline import SIDE, conditions_of
from tests.operations.rules import KINDS, LATENESS_MS, RETAINED, faulty_program

ALLOW_RESET = "&allow_state_reset=true"
COORDINATORS, WORKERS = ["c1", "c2", "c3"], ["w1", "w2", "w3"]
NODES = COORDINATORS + WORKERS
MACHINES = list(zip(COORDINATORS, WORKERS))
BURST = 2500  # Exceeds the in-flight windows of the broker and the workers.
BACKLOG = 15000  # This many records need several segment files, and more than the smallest buffer.
SINK_SERVERS = {"remote", "postgres", "webhook"}  # These are never sources.
SLOW_SERVERS = {"remote", "webhook"}
GROUP_RULES_MAX = 5
UNFINISHED_INPUTS = 100  # The results of this many inputs can depend on later inputs.
DEPLOYMENT_INPUTS_MAX = 100000  # A group receives fewer inputs than this while a rule is being added.


def outage_s(random):
    """Returns a duration on either side of the timeouts for suspicion and loss."""
    return random.uniform(*random.choice([(0, 0.3), (0.2, 1.2), (1, 3), (1, 3), (4, 8), (8, 20)]))


def requires(is_eligible):
    """Restricts a step to some pipelines. The step is not drawn if the deployment has none of them."""

    def decorate(step):
        step.is_eligible = is_eligible
        return step

    return decorate


def eligible_pipelines(test, step):
    return [pipeline for pipeline in test.pipelines if not hasattr(step, "is_eligible") or step.is_eligible(pipeline)]


def choose_workers(test, random):
    """Returns the primary of a replica, and its standby or else another worker."""
    primary, *standby = random.choice(random.choice(test.pipelines).workers())
    return primary, random.choice(standby or [worker for worker in WORKERS if worker != primary])


def choose_nodes(test, random):
    """Chooses one, two or all nodes. Nodes with a role are preferred."""
    primary, standby = choose_workers(test, random)
    one, other = random.sample(NODES, 2)
    single = [[primary], [primary], [standby], [test.leader], [one]]
    double = [[primary, standby], [primary, test.leader], [standby, test.leader], [one, other]]
    return random.choice([*single, *double, WORKERS, COORDINATORS, NODES])


def choose_machine(test, random):
    node = random.choice([*choose_workers(test, random), test.leader])
    return next(machine for machine in MACHINES if node in machine)


def kill(test, random, choose=choose_nodes):
    nodes = choose(test, random)
    test.kill(nodes)
    yield outage_s(random)
    test.start(nodes)


def pause(test, random, choose=choose_nodes):
    nodes = choose(test, random)
    test.pause(nodes)
    yield outage_s(random)
    test.resume(nodes)


def isolate(test, random):
    islands = [(node,) for node in choose_nodes(test, random)]
    test.isolate(islands)
    yield outage_s(random)
    test.heal(islands)


def kill_machine(test, random):
    yield from kill(test, random, choose_machine)


def pause_machine(test, random):
    yield from pause(test, random, choose_machine)


def isolate_machine(test, random):
    """The coordinator and the worker of the machine still reach each other."""
    islands = [choose_machine(test, random)]
    test.isolate(islands)
    yield outage_s(random)
    test.heal(islands)


def restart(test, random):
    nodes = choose_nodes(test, random)
    yield from test.shut_down(nodes)
    yield outage_s(random)
    test.start(nodes)


def rolling_restart(test, random):
    for node in random.sample(NODES, len(NODES)):
        yield from test.shut_down([node])
        test.start([node])
        yield random.uniform(0, 1.5)


def staggered_boot(test, random):
    """Stops three machines, each with a coordinator and a worker, and boots them up to 20 s apart."""
    if random.random() < 0.5:
        test.kill(NODES)
    else:
        yield from test.shut_down(NODES)
    for machine in random.sample(MACHINES, 3):
        yield random.uniform(0, random.choice([2, 20]))
        test.start(machine)


def interrupt_server(test, random, server):
    test.stop_server(server)
    yield outage_s(random)
    test.start_server(server)


def restart_broker(test, random):
    yield from interrupt_server(test, random, "broker")


@requires(lambda pipeline: pipeline.servers != {"broker"})
def server_outage(test, random):
    """Stops JetStream, PostgreSQL, the remote broker or the webhook."""
    pipeline = random.choice(eligible_pipelines(test, server_outage))
    yield from interrupt_server(test, random, random.choice(sorted(pipeline.servers - {"broker"})))


def edit(test, random):
    pipeline = random.choice(test.pipelines)
    pipeline.revision += 1
    yield from test.deploy(pipeline)


def rollback(test, random):
    """Deploys an edit and reverts it, possibly before its rollout has finished."""
    pipeline = random.choice(test.pipelines)
    before = pipeline.view
    pipeline.revision += 1
    yield from test.deploy(pipeline)
    yield random.uniform(0, random.choice([0.1, 3]))
    yield from test.roll_back(pipeline.group, before)


def prepare_reset(test, pipeline):
    """Precedes an operation that replaces the state, and thereby removes alarms."""
    yield from test.quiesce(pipeline)
    pipeline.oracle.allow_removals(pipeline.group.inputs)


def await_reset(test, pipeline, is_disturbed=False):
    """Requires one reported reset per replica or shard, and resumes the load. A primary that fails right after the
    edit may not have sent its report."""
    pipeline.expected_resets = pipeline.instances
    if not is_disturbed:
        yield from test.wait(lambda: test.cluster_problem() or (pipeline.expected_resets and "no reset was reported"))
    yield from test.wait(test.cluster_problem)
    yield 0.3  # An arrival-time window that overlaps the edit would be marked as incomplete.
    pipeline.oracle.start_generation()
    pipeline.group.is_idle = False


@requires(lambda pipeline: pipeline.has_state)
def resetting_edit(test, random, disturb=None):
    """Deploys an edit that resets state. A rollback may follow, which must not bring the old state back."""
    pipeline = random.choice(eligible_pipelines(test, resetting_edit))
    before = pipeline.view
    yield from prepare_reset(test, pipeline)
    pipeline.generation += 1
    if any(placement["has_state"] for placement in pipeline.view["placements"]):
        refusal = yield from test.deploy(pipeline, refusals=["confirmation_required"])
        assert refusal and [p["name"] for p in refusal["pipelines"]] == [pipeline.name], "state was discarded unasked"
    yield from test.deploy(pipeline, ALLOW_RESET)
    if disturb:
        yield from disturb(test, random)
    yield from await_reset(test, pipeline, disturb is not None)
    if random.random() < 0.5:
        pipeline.group.publish(500)
        yield from prepare_reset(test, pipeline)
        pipeline.generation -= 1
        yield from test.roll_back(pipeline.group, before, ALLOW_RESET)
        yield from await_reset(test, pipeline)


@requires(lambda pipeline: pipeline.has_state)
def reset_state(test, random, disturb=None):
    pipeline = random.choice(eligible_pipelines(test, reset_state))
    yield from prepare_reset(test, pipeline)
    test.note(f"reset the state of {pipeline.name}")
    pipeline.expect_retained()
    yield from test.call("POST", f"{pipeline.group.path}/reset-state?wait=0&pipeline={pipeline.name}")
    if disturb:
        yield from disturb(test, random)
    yield from test.wait(test.cluster_problem)
    pipeline.oracle.reset()
    pipeline.group.is_idle = False


def disturb_reset(test, random):
    yield random.uniform(0, random.choice([0.005, 0.02, 0.1]))
    yield from random.choice([kill, kill, pause, isolate, restart, restart_broker])(test, random)


@requires(lambda pipeline: pipeline.has_alarms)
def interrupted_reset(test, random):
    yield from random.choice([resetting_edit, reset_state])(test, random, disturb_reset)


@requires(lambda pipeline: pipeline.has_state)
def restore(test, random):
    """Takes a checkpoint of every replica and restores it later, possibly after an edit and before a crash."""
    pipeline = random.choice(eligible_pipelines(test, restore))
    yield from test.quiesce(pipeline)
    test.note(f"take a checkpoint of {pipeline.name}")
    saved, saved_at = [], pipeline.group.inputs
    for placement in pipeline.view["placements"]:
        name = placement["pipeline_name"].replace("#", "%23")
        saved.append((yield from test.call("POST", f"pipelines/{pipeline.group.name}/{name}/checkpoint"))["checkpoint"])
    expected, pipeline.group.is_idle = pipeline.oracle.checkpoint(), False
    pipeline.group.publish(500)
    if random.random() < 0.5:
        pipeline.revision += 1
        yield from test.deploy(pipeline)
    yield from prepare_reset(test, pipeline)
    test.note(f"restore the checkpoint of {pipeline.name}")
    # Repeated inputs would be late for a neighbour, and older than reloaded rows. The gap ends after the last marker.
    may_repeat = len(pipeline.group.pipelines) == 1 and not pipeline.oracle.reloads_table
    resumed_at = saved_at if may_repeat else pipeline.group.inputs
    gap_end = resumed_at + LATENESS_MS + random.choice([2, 200, 1000])
    pipeline.oracle.restore(expected, gap_end if gap_end > pipeline.group.inputs else None)
    for replica, checkpoint in enumerate(saved):
        yield from test.call_primary(pipeline, replica, "restore", {"checkpoint": checkpoint})
    pipeline.group.end_gap(gap_end)
    yield 0.3  # An arrival-time window that overlaps the gap would be marked as incomplete.
    pipeline.group.is_idle = False
    pipeline.group.publish(100)
    yield from test.quiesce(pipeline)
    pipeline.group.is_idle = False
    if random.random() < 0.5:
        yield from kill(test, random)


def drain(test, random):
    worker = random.choice(choose_workers(test, random))
    test.note(f"drain {worker}")
    # A concurrent step may have stopped the worker, which the API reports as 404 or 409.
    refusals = (404, 409) if len(test.actions) > 1 else ()
    yield from test.call("POST", f"workers/{worker}/drain?wait=0", refusals=refusals)
    yield outage_s(random)
    test.note(f"undrain {worker}")
    yield from test.call("POST", f"workers/{worker}/undrain", refusals=refusals)


def migrate(test, random):
    """Moves a replica to its standby or to the third worker, possibly with a fault during the move."""
    pipeline = random.choice(test.pipelines)
    placement = random.choice(pipeline.view["placements"])
    target = random.choice([worker for worker in WORKERS if worker != placement["worker_id"]])
    name = placement["pipeline_name"]
    test.note(f"migrate {pipeline.name}/{name} to {target}")
    # The target may be flapping, and a concurrent step may have moved or removed the replica.
    path = f"pipelines/{pipeline.group.name}/{quote(name, safe='')}/migrate"
    yield from test.call("POST", path, {"target_worker_id": target}, refusals=(404, 409))
    if random.random() < 0.5:
        yield random.uniform(0, random.choice([0.02, 0.2]))
        yield from random.choice([kill, pause, isolate])(test, random)


def rebalance(test, random):
    test.note("rebalance")
    yield from test.call("POST", "rebalance")


def divisions(pipeline):
    """Returns the possible values of (has_filters, instances). Only MQTT supports hash shards."""
    rule = pipeline.rule
    filters = [(True, rule.shards)] if rule.shards > 1 else []
    if filters and KINDS[rule.kind].has_event_time:
        return filters  # The load is in time order only within each filter, so a merge would make events late.
    return filters + [(False, count) for count in ((1, 2, 3) if pipeline.group.source == "broker" else (1,))]


def can_reshard(pipeline):
    return len(divisions(pipeline)) > 1


@requires(can_reshard)
def reshard(test, random, disturb=None):
    """Changes the shards. The load of a stateful MQTT pipeline pauses, because it would be processed twice."""
    pipeline = random.choice(eligible_pipelines(test, reshard))
    if pipeline.group.source == "broker" and (pipeline.has_feed or pipeline.feed_id()):
        yield from test.quiesce(pipeline)
    pipeline.feed = pipeline.name
    now = pipeline.has_filters, pipeline.instances
    pipeline.has_filters, pipeline.instances = random.choice([other for other in divisions(pipeline) if other != now])
    yield from hand_over(test, random, pipeline, disturb)


def hand_over(test, random, pipeline, disturb):
    """Repeats the change if a condition reports that it was abandoned."""
    pipeline.allows_duplicates = True
    yield from test.deploy(pipeline)
    if disturb:
        yield from disturb(test, random, pipeline)
    yield from test.wait(test.cluster_problem)
    if any(found["type"] == "update_blocked" and found["count"] for found in conditions_of(pipeline.view)):
        test.note(f"repeat the abandoned change of {pipeline.name}")
        yield from test.call("POST", f"{pipeline.group.path}/acknowledge?type=update_blocked")
        yield from hand_over(test, random, pipeline, None)
    pipeline.allows_duplicates = pipeline.group.is_idle = False


def await_handover(test, random, pipeline):
    """Returns once the new shards have subscribed. The handover is too short for random timing."""
    for _ in range(1000):
        group = test.read(pipeline)
        if group and group["rollout"]["state"] != "rolling":
            break
        yield 0.005
    yield random.uniform(0, random.choice([0.002, 0.02, 0.1]))


def disturb_handover(test, random, pipeline):
    yield from await_handover(test, random, pipeline)
    disturbances = [kill, kill, pause, isolate, kill_machine, restart, restart_broker, drain, edit, pause_group]
    yield from random.choice(disturbances)(test, random)


@requires(can_reshard)
def interrupted_reshard(test, random):
    yield from reshard(test, random, disturb_handover)


def paused_with(pipeline):
    return pipeline.group.pipelines if pipeline.group.is_paused else [pipeline]


def request_pause(test, random, pipeline):
    """Pauses the pipeline or its group. Returns a step that resumes it."""
    group, was_needed = pipeline.group, pipeline.is_needed
    group.is_paused, pipeline.is_needed = random.random() < 0.4, True
    query = "wait=0" if group.is_paused else f"wait=0&pipeline={pipeline.name}"
    test.note(f"pause {group.name} with {query}")
    yield from test.call("POST", f"{group.path}/pause?{query}")

    def resume():
        test.note(f"resume {group.name} with {query}")
        for paused in paused_with(pipeline):
            paused.oracle.paused_after = None
        group.is_paused, pipeline.is_needed = False, was_needed
        yield from test.call("POST", f"{group.path}/resume?{query}")

    return resume()


def await_pause(test, pipeline):
    for paused in paused_with(pipeline):
        yield from test.wait(lambda p=paused: test.pause_problem(p))
        paused.oracle.paused_after = pipeline.group.inputs


def pause_group(test, random):
    """Pauses a pipeline. No input that is published after the pause is confirmed may be processed before the resume."""
    pipeline = random.choice(test.pipelines)
    resume = yield from request_pause(test, random, pipeline)
    if random.random() < 0.7:
        yield from await_pause(test, pipeline)
    yield outage_s(random)
    yield from resume


@requires(lambda pipeline: pipeline.rule.may_share and pipeline.instances == 1 and len(pipeline.group.pipelines) > 1)
def change_feed(test, random):
    """Moves a rule with its state to a new or existing feed. A rule that is alone never merges into the unnamed one."""
    pipeline = random.choice(eligible_pipelines(test, change_feed))
    may_return = len(pipeline.group.sharing(pipeline.feed)) > 1
    yield from test.quiesce(pipeline)
    pipeline.feed = random.choice([feed for feed in ["a", "a", "b"] + [None] * may_return if feed != pipeline.feed])
    test.note(f"move {pipeline.name} to the feed {pipeline.feed}")
    yield from hand_over(test, random, pipeline, random.choice([None, disturb_handover]))


def can_change_filter(pipeline):
    """A narrower filter would also delete the rows that a lookup table has from the side topic."""
    has_side_rows = pipeline.rule.is_wide and {"Found", "Over"} & set(pipeline.oracle.streams)
    return pipeline.feed_id() and pipeline.has_feed and not has_side_rows


@requires(can_change_filter)
def change_filter(test, random, pipeline=None):
    """Widens or narrows the filter of a rule in a shared feed. Only that rule gets the new topic's retained message."""
    pipeline = pipeline or random.choice(eligible_pipelines(test, change_filter))
    yield from test.quiesce(pipeline)
    pipeline.rule.is_wide = not pipeline.rule.is_wide
    pipeline.has_dropped_topic |= not pipeline.rule.is_wide
    if pipeline.rule.is_wide:
        pipeline.oracle.expect("Marker", SIDE, RETAINED)
    test.note(f"{'widen' if pipeline.rule.is_wide else 'narrow'} the filter of {pipeline.name}")
    yield from test.deploy(pipeline)
    yield from test.wait(test.cluster_problem)
    pipeline.group.is_idle = False


def change_neighbours(test, random, group, request, await_end):
    """Sends a request that adds or removes a rule. Unless a fault follows, the feed must keep its standby. Returns
    the fault, or None."""
    has_standby = any(pipeline.view["placements"][0]["standby"] for pipeline in group.sharing())
    synced = test.last_standby_sync()
    yield from test.call(*request)
    faults = [kill, kill, pause, isolate, restart, restart_broker, drain, migrate, edit]
    fault = random.choice(faults) if random.random() < 0.6 else None
    if fault:
        yield random.uniform(0, random.choice([0.02, 0.2, 1]))
        yield from fault(test, random)
    yield from await_end
    yield from test.wait(test.cluster_problem)
    if has_standby and fault in (None, edit) and test.cluster.is_simulated:
        assert test.last_standby_sync() == synced, "a change of neighbours replaced the standby"
    return fault


def can_add_neighbour(pipeline):
    return pipeline.rule.may_share and len(pipeline.group.pipelines) < GROUP_RULES_MAX and not pipeline.group.is_paused


def draw_neighbour(test, group, servers):
    rule = test.deployment.draw_neighbour([pipeline.rule for pipeline in group.pipelines], group.added)
    sinks = [sink for sink in rule.sinks if server_of(sink) in servers] or ["qos2"]
    return test.add_pipeline(group, dataclasses.replace(rule, sinks=sinks, start=group.inputs + DEPLOYMENT_INPUTS_MAX))


def skip_to_start(pipeline):
    """The first input of a rule that is added under load is unknown, so the input numbers skip once it runs."""
    assert pipeline.group.inputs <= pipeline.rule.start
    pipeline.group.inputs = pipeline.rule.start


@requires(can_add_neighbour)
def add_neighbour(test, random):
    group = random.choice(eligible_pipelines(test, add_neighbour)).group
    yield from test.wait(test.cluster_problem)
    pipeline = draw_neighbour(test, group, test.servers - test.stopped_servers)
    request = "PUT", f"{pipeline.path}?wait=0", pipeline.spec()
    yield from change_neighbours(test, random, group, request, test.await_start(pipeline))
    skip_to_start(pipeline)


@requires(can_add_neighbour)
def abandon_neighbour(test, random):
    """Adds a rule, whose sink may be down, and rolls the group back, possibly before that rule runs."""
    group = random.choice(eligible_pipelines(test, abandon_neighbour)).group
    yield from test.wait(test.cluster_problem)
    version = group.pipelines[0].view["version"]
    pipeline = draw_neighbour(test, group, test.servers)
    yield from test.deploy(pipeline)
    yield random.uniform(0, random.choice([0.01, 0.05, 1]))
    request = "POST", f"{group.path}/rollback?wait=0&discard_backlog=true{ALLOW_RESET}", {"version": version}
    yield from change_neighbours(test, random, group, request, await_removal(test, group, pipeline.name))
    group.pipelines.remove(pipeline)


def await_removal(test, group, name):
    def problem():
        view = test.get(f"{group.path}?consistency=strong")
        return (not view or any(p["pipeline_name"] == name for p in view["placements"])) and f"{name} still exists"

    return test.wait(problem)


def remove(test, random, group, name):
    test.note(f"remove {name}")
    yield from test.wait(test.cluster_problem)
    request = "DELETE", f"pipelines/{group.name}/{name}?wait=0&discard_backlog=true", None, (404,)
    return (yield from change_neighbours(test, random, group, request, await_removal(test, group, name)))


def can_remove(pipeline):
    others = [other for other in pipeline.group.pipelines if other is not pipeline]
    return others and not pipeline.is_needed and all(other.rule.upstream != pipeline.name for other in others)


@requires(can_remove)
def remove_neighbour(test, random):
    """Removes a rule under load. Its alarms must end, unless a fault follows."""
    pipeline = random.choice(eligible_pipelines(test, remove_neighbour))
    pipeline.is_checked = False
    pipeline.oracle.allow_removals(math.inf)
    fault = yield from remove(test, random, pipeline.group, pipeline.name)
    if pipeline.has_alarms and fault in (None, edit):
        yield from test.wait(lambda: test.alarm_problem(pipeline))
    pipeline.group.pipelines.remove(pipeline)


@requires(lambda pipeline: pipeline in pipeline.group.sharing())
def faulty_neighbour(test, random):
    """Adds a rule that loops, and also exceeds a limit or crashes its worker. The other rules must continue."""
    pipeline = random.choice(eligible_pipelines(test, faulty_neighbour))
    group, name = pipeline.group, f"faulty{test.step}"
    crashes = not test.cluster.is_simulated and random.random() < 0.6
    condition = "quarantined" if crashes else random.choice(["state_at_limit", "inputs_rejected"])

    def problem(is_expected):
        placement = test.get(f"pipelines/{group.name}/{name}?consistency=strong")
        return not (placement and is_expected(placement)) and f"{name} is {placement}"

    def is_expected_condition(found):
        return found["type"] == condition and (crashes or found["count"] > 0)

    def await_condition():
        return test.wait(lambda: problem(lambda found: any(is_expected_condition(c) for c in found["conditions"])))

    test.note(f"add {name} to {group.name}, which must raise {condition}")
    spec = {"source": faulty_program(group.rule, condition), "state": {"budget": "1MiB"}}
    start = test.wait(lambda: problem(lambda found: (found["status"], found["feed_id"] is None) == ("Running", False)))
    yield from change_neighbours(test, random, group, ("PUT", f"pipelines/{group.name}/{name}?wait=0", spec), start)
    assert not problem(lambda found: found["feed_id"] == pipeline.feed_id()), f"{name} does not share the feed"
    if crashes:
        yield from test.crash(pipeline.workers()[0][0], lambda: group.send_marker(1, 0))
    group.publish(500)
    yield from await_condition()
    yield from disturb_backlog(test, random, test.cluster_problem, counts=(0, 1))
    yield from test.verify()
    yield from remove(test, random, group, name)


NEIGHBOURS = [add_neighbour, add_neighbour, abandon_neighbour, remove_neighbour, remove_neighbour]


def disturb_backlog(test, random, find_problem, counts=(1, 2, 3), extra=()):
    """Performs a few actions in turn, and waits for the recovery from each."""
    actions = [kill, kill, pause, isolate, kill_machine, restart, staggered_boot, edit, rollback, drain, migrate]
    for _ in range(random.choice(counts)):
        action = random.choice(actions + [action for action in extra if eligible_pipelines(test, action)])
        yield from action(test, random)
        yield from test.wait(find_problem)


def disturb_catching_up(test, random):
    test.is_draining = True
    yield random.uniform(0, random.choice([0.05, 1.5]))
    yield from disturb_backlog(test, random, test.cluster_problem, counts=(0, 1))


def publish_backlog(test, pipeline):
    """Publishes bursts until a sink of each instance lacks about BACKLOG results."""
    test.note(f"publish a backlog to {pipeline.name}")
    for _ in range(2 * pipeline.instances * BACKLOG // BURST):
        if max(ledger.count_pending() for ledger in pipeline.oracle.ledgers.values()) < pipeline.instances * BACKLOG:
            pipeline.group.publish(BURST)
            yield 0.2


def choose_sink_server(test, random, step, servers):
    pipeline = random.choice(eligible_pipelines(test, step))
    return pipeline, random.choice(sorted(pipeline.servers & servers))


def can_queue_outputs(pipeline):
    return pipeline.has_feed and pipeline.servers & SINK_SERVERS


@requires(can_queue_outputs)
def long_outage(test, random):
    """Keeps a sink down, with a backlog on disk, during other actions. The other sinks must continue."""
    pipeline, server = choose_sink_server(test, random, long_outage, SINK_SERVERS)
    extra = [resetting_edit, reset_state, restore, pause_group, *NEIGHBOURS]
    pipeline.is_needed = True
    test.stop_server(server)
    yield from publish_backlog(test, pipeline)
    yield from disturb_backlog(test, random, test.cluster_problem, extra=extra)
    yield from test.wait_results(pipeline, pipeline.group.inputs)
    pipeline.is_needed = False
    test.start_server(server)
    yield from disturb_catching_up(test, random)


@requires(lambda pipeline: pipeline.servers & SLOW_SERVERS)
def slow_sink(test, random):
    """Lets a sink fall behind while it stays connected, so that its send window is full during other actions."""
    pipeline, server = choose_sink_server(test, random, slow_sink, SLOW_SERVERS)
    test.set_slow(server, True)
    test.is_draining = True
    yield from publish_backlog(test, pipeline)
    yield from disturb_backlog(test, random, test.node_problem)
    test.set_slow(server, False)


def long_pause(test, random):
    """Keeps a pipeline paused, with its inputs on disk, during other actions."""
    pipeline = random.choice(test.pipelines)
    resume = yield from request_pause(test, random, pipeline)
    yield from await_pause(test, pipeline)
    pipeline.group.publish(BACKLOG)
    yield random.uniform(0, 2)
    yield from disturb_backlog(test, random, test.node_problem, extra=NEIGHBOURS)
    for neighbour in pipeline.group.pipelines:
        if neighbour not in paused_with(pipeline) and not neighbour.rule.upstream:
            yield from test.wait_results(neighbour, pipeline.group.inputs - UNFINISHED_INPUTS)
    yield from resume
    yield from disturb_catching_up(test, random)


def deploy_settings(test, group, **settings):
    """Changes all rules in one update, so that their feed changes with them."""
    test.note(f"change the settings of {group.name} to {settings}")
    group.settings = settings
    yield from test.deploy_group(group)
    yield from test.wait(test.cluster_problem)


def can_count_discards(pipeline):
    return can_queue_outputs(pipeline) and not any(p.has_alarms for p in pipeline.group.pipelines)


def recover_from_discards(test, random, group, server, losers):
    """Ends an outage after other actions, and checks that the missing results are counted."""
    yield from disturb_backlog(test, random, test.cluster_problem)
    test.start_server(server)
    yield from disturb_catching_up(test, random)
    if losers:
        group.stop_load()
    for loser in losers:
        yield from test.wait_drained(lambda p=loser: not p.oracle.error and test.condition_problem(p))
        loser.discarded = loser.oracle.count_undelivered()
        loser.oracle.end_discards()
    group.is_idle = False


@requires(can_count_discards)
def full_buffer(test, random):
    """Overflows the smallest buffer during an outage. The results that never arrive must be counted exactly. A rule
    whose sinks keep up must lose none. A real server can be slow enough to have the largest backlog of the feed."""
    pipeline, server = choose_sink_server(test, random, full_buffer, SINK_SERVERS)
    group, on_full = pipeline.group, random.choice(["discard", "discard", "block"])
    yield from deploy_settings(test, group, buffer="1MiB", on_full=on_full)
    behind = {server} if test.cluster.is_simulated else set(SINK_SERVERS)
    losers = [p for p in group.pipelines if behind & p.servers and on_full == "discard" and group.source == "broker"]
    for loser in losers:
        loser.oracle.allow_discards()
    test.stop_server(server)
    yield from publish_backlog(test, pipeline)
    yield from recover_from_discards(test, random, group, server, losers)
    yield from deploy_settings(test, group)


FAULTS = [kill, pause, isolate, server_outage]  # These are drawn twice as often, and can overlap with themselves.
# These never overlap with another action.
EXCLUSIVE = [resetting_edit, restore, reshard, interrupted_reshard, long_outage, slow_sink, long_pause, full_buffer]
EXCLUSIVE += [
    reset_state,
    interrupted_reset,
    change_filter,
    change_feed,
    add_neighbour,
    abandon_neighbour,
    remove_neighbour,
    faulty_neighbour,
]
STEPS = [
    *FAULTS,
    kill_machine,
    pause_machine,
    isolate_machine,
    restart,
    rolling_restart,
    staggered_boot,
    restart_broker,
    edit,
    rollback,
    drain,
    migrate,
    rebalance,
    pause_group,
    *EXCLUSIVE,
]
