"""The operations and faults. Each is a generator that yields the seconds to wait, so that two can be interleaved.

Every outage is shorter than the default state wait, and no disk is lost. An in-sync copy therefore always returns. The
inputs of an outage always fit into the broker's queue."""
from urllib.parse import quote

from tests.operations.rules import KINDS

COORDINATORS, WORKERS = ["c1", "c2", "c3"], ["w1", "w2", "w3"]
NODES = COORDINATORS + WORKERS
MACHINES = list(zip(COORDINATORS, WORKERS))
BURST = 2500  # Exceeds the in-flight windows of the broker and the workers.
BACKLOG = 15000  # This many records need several segment files, and more than the smallest buffer.
SINK_SERVERS = {"remote", "postgres", "webhook"}  # These are never sources.
SLOW_SERVERS = {"remote", "webhook"}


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
    version = pipeline.group["version"]
    pipeline.revision += 1
    yield from test.deploy(pipeline)
    yield random.uniform(0, random.choice([0.1, 3]))
    test.note(f"roll {pipeline.name} back to version {version}")
    yield from test.call("POST", f"{pipeline.path}/rollback?wait=0", {"version": version})


def await_reset(test, pipeline):
    """Requires one reported reset per replica or shard, and resumes the load."""
    pipeline.expected_resets = pipeline.instances
    yield from test.wait(lambda: test.cluster_problem() or (pipeline.expected_resets and "a reset was not reported"))
    pipeline.oracle.start_generation()
    pipeline.is_idle = False


@requires(lambda pipeline: pipeline.has_state)
def resetting_edit(test, random):
    """Deploys an edit that resets state. A rollback may follow, which must not bring the old state back."""
    pipeline = random.choice(eligible_pipelines(test, resetting_edit))
    version = pipeline.group["version"]
    yield from test.quiesce(pipeline)
    pipeline.generation += 1
    yield from test.deploy(pipeline)
    yield from await_reset(test, pipeline)
    if random.random() < 0.5:
        pipeline.publish(500)
        yield from test.quiesce(pipeline)
        test.note(f"roll {pipeline.name} back to version {version}")
        pipeline.generation -= 1
        yield from test.call("POST", f"{pipeline.path}/rollback?wait=0", {"version": version})
        yield from await_reset(test, pipeline)


@requires(lambda pipeline: pipeline.has_state)
def restore(test, random):
    """Takes a checkpoint of every replica and restores it later, possibly after an edit and before a crash."""
    pipeline = random.choice(eligible_pipelines(test, restore))
    yield from test.quiesce(pipeline)
    test.note(f"take a checkpoint of {pipeline.name}")
    saved = []
    for replica in range(len(pipeline.group["placements"])):
        saved.append((yield from test.call_primary(pipeline, replica, "checkpoint"))["checkpoint"])
    expected, pipeline.is_idle = pipeline.oracle.checkpoint(), False
    pipeline.publish(500)
    if random.random() < 0.5:
        pipeline.revision += 1
        yield from test.deploy(pipeline)
    yield from test.quiesce(pipeline)
    test.note(f"restore the checkpoint of {pipeline.name}")
    for replica, checkpoint in enumerate(saved):
        yield from test.call_primary(pipeline, replica, "restore", {"checkpoint": checkpoint})
    pipeline.oracle.restore(expected)
    yield from test.quiesce(pipeline)
    pipeline.is_idle = False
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
    placement = random.choice(pipeline.group["placements"])
    target = random.choice([worker for worker in WORKERS if worker != placement["worker_id"]])
    name = placement["pipeline_name"]
    test.note(f"migrate {pipeline.name}/{name} to {target}")
    # The target may be flapping, and a concurrent step may have moved or removed the replica.
    path = f"pipelines/{pipeline.name}/{quote(name, safe='')}/migrate"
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
    return filters + [(False, count) for count in ((1, 2, 3) if pipeline.source == "broker" else (1,))]


def can_reshard(pipeline):
    return len(divisions(pipeline)) > 1


@requires(can_reshard)
def reshard(test, random, disturb=None):
    """Changes the shards. The load of a stateful MQTT pipeline pauses, because it would be processed twice."""
    pipeline = random.choice(eligible_pipelines(test, reshard))
    if pipeline.source == "broker" and pipeline.is_stateful:
        yield from test.quiesce(pipeline)
    now = pipeline.has_filters, pipeline.instances
    pipeline.has_filters, pipeline.instances = random.choice([other for other in divisions(pipeline) if other != now])
    yield from test.deploy(pipeline, "&allow_duplicates=true")
    if disturb:
        yield from disturb(test, random, pipeline)
    yield from test.wait(test.cluster_problem)
    pipeline.is_idle = False


def disturb_handover(test, random, pipeline):
    """Injects a fault once the new shards have subscribed. The handover is too short for random timing."""
    for _ in range(1000):
        group = test.get(f"{pipeline.path}?consistency=strong")
        if group and group["rollout"]["state"] != "rolling":
            break
        yield 0.005
    yield random.uniform(0, random.choice([0.002, 0.02, 0.1]))
    disturbances = [kill, kill, pause, isolate, kill_machine, restart, restart_broker, drain, edit, pause_group]
    yield from random.choice(disturbances)(test, random)


@requires(can_reshard)
def interrupted_reshard(test, random):
    yield from reshard(test, random, disturb_handover)


def request_pause(test, random, pipeline):
    """Pauses the pipeline or its group. Returns a step that resumes it."""
    query = random.choice(["wait=0", "wait=0&pipeline=p"])
    test.note(f"pause {pipeline.name} with {query}")
    yield from test.call("POST", f"{pipeline.path}/pause?{query}")

    def resume():
        test.note(f"resume {pipeline.name}")
        pipeline.oracle.paused_after = None
        yield from test.call("POST", f"{pipeline.path}/resume?{query}")

    return resume()


def pause_group(test, random):
    """Pauses a pipeline. No input that is published after the pause is confirmed may be processed before the resume."""
    pipeline = random.choice(test.pipelines)
    resume = yield from request_pause(test, random, pipeline)
    if random.random() < 0.7:
        yield from test.wait(lambda: test.pause_problem(pipeline))
        pipeline.oracle.paused_after = pipeline.oracle.inputs
    yield outage_s(random)
    yield from resume


def disturb_backlog(test, random, find_problem, counts=(1, 2, 3), extra=()):
    """Performs a few actions in turn, and waits for the recovery from each."""
    actions = [kill, kill, pause, isolate, kill_machine, restart, staggered_boot, edit, rollback, drain, migrate]
    actions += [action for action in extra if eligible_pipelines(test, action)]
    for action in random.choices(actions, k=random.choice(counts)):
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
            pipeline.publish(BURST)
            yield 0.2


def choose_sink_server(test, random, step, servers):
    pipeline = random.choice(eligible_pipelines(test, step))
    return pipeline, random.choice(sorted(pipeline.servers & servers))


def can_queue_outputs(pipeline):
    return pipeline.is_stateful and pipeline.servers & SINK_SERVERS


@requires(can_queue_outputs)
def long_outage(test, random):
    """Keeps a sink down, with a backlog on disk, during other actions. The other sinks must continue."""
    pipeline, server = choose_sink_server(test, random, long_outage, SINK_SERVERS)
    test.stop_server(server)
    yield from publish_backlog(test, pipeline)
    yield from disturb_backlog(test, random, test.cluster_problem, extra=[resetting_edit, restore, pause_group])
    yield from test.wait_results(pipeline, pipeline.oracle.inputs)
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
    yield from test.wait(lambda: test.pause_problem(pipeline))
    pipeline.oracle.paused_after = pipeline.oracle.inputs
    pipeline.publish(BACKLOG)
    yield random.uniform(0, 2)
    yield from disturb_backlog(test, random, test.node_problem)
    yield from resume
    yield from disturb_catching_up(test, random)


def deploy_settings(test, pipeline, **settings):
    test.note(f"change the settings of {pipeline.name} to {settings}")
    pipeline.settings = settings
    yield from test.deploy(pipeline)
    yield from test.wait(test.cluster_problem)


@requires(can_queue_outputs)
def full_buffer(test, random):
    """Overflows the smallest buffer during an outage. The results that never arrive must be counted exactly."""
    pipeline, server = choose_sink_server(test, random, full_buffer, SINK_SERVERS)
    oracle, on_full = pipeline.oracle, random.choice(["discard", "discard", "block"])
    yield from deploy_settings(test, pipeline, buffer="1MiB", on_full=on_full)
    oracle.may_discard = on_full == "discard" and pipeline.source == "broker"
    test.stop_server(server)
    yield from publish_backlog(test, pipeline)
    yield from disturb_backlog(test, random, test.cluster_problem)
    test.start_server(server)
    yield from disturb_catching_up(test, random)
    if oracle.may_discard:
        pipeline.stop_load()
        yield from test.wait(lambda: not oracle.error and test.condition_problem(pipeline))
        pipeline.discarded, pipeline.is_idle = oracle.count_undelivered(), False
        oracle.end_discards()
    yield from deploy_settings(test, pipeline)


FAULTS = [kill, pause, isolate, server_outage]  # These are drawn twice as often, and can overlap with themselves.
# These never overlap with another action.
EXCLUSIVE = [resetting_edit, restore, reshard, interrupted_reshard, long_outage, slow_sink, long_pause, full_buffer]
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
