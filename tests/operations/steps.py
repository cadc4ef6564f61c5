"""The operations and faults. Each is a generator that yields the seconds to wait, so that two can be interleaved.

Every outage is shorter than the default state wait, and no disk is lost. An in-sync copy therefore always returns."""
COORDINATORS, WORKERS = ["c1", "c2", "c3"], ["w1", "w2", "w3"]
NODES = COORDINATORS + WORKERS


def outage_s(random):
    """Returns a duration on either side of the timeouts for suspicion and loss."""
    return random.uniform(*random.choice([(0, 0.3), (0.2, 1.2), (1, 3), (1, 3), (4, 8), (8, 20)]))


def choose_nodes(test, random):
    """Chooses one, two or all nodes. Nodes with a role are preferred."""
    primary, standby = random.choice(test.pipelines).pair(random.random())
    one, other = random.sample(NODES, 2)
    single = [[primary], [primary], [standby], [test.leader], [one]]
    double = [[primary, standby], [primary, test.leader], [standby, test.leader], [one, other]]
    return random.choice([*single, *double, WORKERS, COORDINATORS, NODES])


def kill(test, random):
    nodes = choose_nodes(test, random)
    test.kill(nodes)
    yield outage_s(random)
    test.start(nodes)


def pause(test, random):
    nodes = choose_nodes(test, random)
    test.pause(nodes)
    yield outage_s(random)
    test.resume(nodes)


def isolate(test, random):
    nodes = choose_nodes(test, random)
    test.set_isolated(test.isolated | set(nodes))
    yield outage_s(random)
    test.set_isolated(test.isolated - set(nodes))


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
    for machine in random.sample(list(zip(COORDINATORS, WORKERS)), 3):
        yield random.uniform(0, random.choice([2, 20]))
        test.start(machine)


def restart_broker(test, random):
    test.note("stop the broker")
    test.cluster.stop_broker()
    yield outage_s(random)
    test.note("start the broker")
    test.cluster.start_broker()


def edit(test, random):
    pipeline = random.choice(test.pipelines)
    pipeline.revision += 1
    yield from test.deploy(pipeline)


def rollback(test, random):
    """Deploys an edit and reverts it, possibly before its rollout has finished."""
    pipeline = random.choice(test.pipelines)
    version, replicas = pipeline.group["version"], len(pipeline.group["placements"])
    pipeline.revision += 1
    yield from test.deploy(pipeline)
    yield random.uniform(0, random.choice([0.1, 3]))
    test.note(f"roll {pipeline.name} back to version {version}")
    yield from test.call("POST", f"{pipeline.path}/rollback?wait=0", {"version": version})
    pipeline.replicas = pipeline.deployed_replicas = replicas


def await_reset(test, pipeline):
    """Requires one reported reset per replica, and resumes the load."""
    pipeline.expected_resets = pipeline.replicas
    yield from test.wait(lambda: test.cluster_problem() or (pipeline.expected_resets and "a reset was not reported"))
    pipeline.oracle.start_generation()
    pipeline.is_idle = False


def resetting_edit(test, random):
    """Deploys an edit that resets state. A rollback may follow, which must not bring the old state back."""
    pipeline = random.choice(test.pipelines)
    version = pipeline.group["version"]
    yield from test.quiesce(pipeline)
    pipeline.generation += 1
    yield from test.deploy(pipeline)
    yield from await_reset(test, pipeline)
    if random.random() < 0.5:
        test.publish(pipeline, 500)
        yield from test.quiesce(pipeline)
        test.note(f"roll {pipeline.name} back to version {version}")
        pipeline.generation -= 1
        yield from test.call("POST", f"{pipeline.path}/rollback?wait=0", {"version": version})
        yield from await_reset(test, pipeline)


def restore(test, random):
    """Takes a checkpoint of every replica and restores it later, possibly after an edit and before a crash."""
    pipeline = random.choice(test.pipelines)
    yield from test.quiesce(pipeline)
    test.note(f"take a checkpoint of {pipeline.name}")
    saved = []
    for replica in range(len(pipeline.group["placements"])):
        saved.append((yield from test.call_primary(pipeline, replica, "checkpoint"))["checkpoint"])
    expected, pipeline.is_idle = pipeline.oracle.checkpoint(), False
    test.publish(pipeline, 500)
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
    worker = random.choice(random.choice(test.pipelines).pair(random.random()))
    test.note(f"drain {worker}")
    # A concurrent step may have stopped the worker, which the API reports as 404 or 409.
    refusals = (404, 409) if len(test.actions) > 1 else ()
    yield from test.call("POST", f"workers/{worker}/drain?wait=0", refusals=refusals)
    yield outage_s(random)
    test.note(f"undrain {worker}")
    yield from test.call("POST", f"workers/{worker}/undrain", refusals=refusals)


def rescale(test, random):
    pipeline = random.choice(test.pipelines)
    pipeline.replicas = random.choice([count for count in (1, 2, 3) if count != pipeline.replicas])
    yield from test.deploy(pipeline)
    return pipeline


def interrupted_rescale(test, random):
    """Injects a fault around the switch to the new replica count. That phase is too short for random timing."""
    pipeline = yield from rescale(test, random)
    for _ in range(1000):
        group = test.get(f"{pipeline.path}?consistency=strong")
        if group and group["rollout"]["state"] != "rolling":
            break
        yield 0.005
    test.publish(pipeline, random.choice([0, 200]))
    yield random.uniform(0, random.choice([0.002, 0.02, 0.1]))
    yield from random.choice([kill, kill, pause, isolate, restart, restart_broker, drain, edit, pause_group])(
        test, random
    )


def pause_group(test, random):
    """Pauses a pipeline. No input that is published after the pause is confirmed may be processed before the resume."""
    pipeline = random.choice(test.pipelines)
    test.note(f"pause the group {pipeline.name}")
    yield from test.call("POST", f"{pipeline.path}/pause?wait=0")
    if random.random() < 0.7:
        yield from test.wait(lambda: test.pause_problem(pipeline))
        pipeline.oracle.paused_after = pipeline.oracle.inputs
    yield outage_s(random)
    test.note(f"resume the group {pipeline.name}")
    pipeline.oracle.paused_after = None
    yield from test.call("POST", f"{pipeline.path}/resume?wait=0")


FAULTS = [kill, pause, isolate]
EXCLUSIVE = [resetting_edit, restore, interrupted_rescale]  # These never overlap with another action.
OPERATIONS = [
    restart,
    rolling_restart,
    staggered_boot,
    restart_broker,
    edit,
    rollback,
    drain,
    rescale,
    pause_group,
    *EXCLUSIVE,
]
