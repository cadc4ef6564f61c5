"""The small or brief causes that must do no wide or lasting harm: a hostile device, a full disk and a broker that
returns with an older save."""
import json
import pathlib
import subprocess

from tests.operations import steps
from tests.operations.connectors import input_topic
from tests.operations.oracle import HOSTILE_KEYS
from tests.operations.pipeline import INPUT_KINDS, conditions_of
from tests.operations.steps import WORKERS, eligible_pipelines, requires

SMALL_BUDGET, SMALL_BUDGET_KEYS_MAX = "8MiB", 500  # The state of this many ordinary keys fits into that budget.
SMALL_DISK_MIB, SAFE_BACKLOG_MIB, FREE_MIB_MIN = 110, 24, 16
QUIET_S = 3  # Longer than the delays of alarms, acknowledgements and reconnections.


def send_hostile(test, group, random, **fields):
    """Publishes an event with a new key. Its time is that of the last input, so it does not move the watermark."""
    event = {"n": group.inputs, "k": HOSTILE_KEYS + next(test.serials), "v": random.randrange(INPUT_KINDS), **fields}
    test.cluster.publish(group.source, input_topic(group.rule, 0), json.dumps(event).encode())


def rejection_problem(test, pipeline):
    conditions = conditions_of(test.read(pipeline) or {"placements": []})
    return all(each["type"] != "inputs_rejected" for each in conditions) and f"{pipeline.name} rejected no input"


@requires(lambda pipeline: pipeline.group.source == "broker")
def hostile_device(test, random):
    """Sends text that exceeds a limit before partition_by, text that is expensive to decode, and large events with new
    keys. The results of all other keys must stay exact."""
    group = random.choice(eligible_pipelines(test, hostile_device)).group
    has_small_budget = test.has_settings and group.rule.keys <= SMALL_BUDGET_KEYS_MAX
    if has_small_budget:
        yield from steps.deploy_settings(test, group, state={"budget": SMALL_BUDGET})
    test.note(f"a hostile device publishes to {group.name}")
    group.excused |= {"inputs_rejected", "state_at_limit"}
    group.publish(50)
    send_hostile(test, group, random, device={"status": "X" * 70000})
    send_hostile(test, group, random, device={"log": "\n" * 450000, "status": "ok"})
    for pipeline in group.pipelines:
        yield from test.wait(lambda p=pipeline: rejection_problem(test, p))
    for size in random.choice([[60000] * 200, [500000] * 25]):
        send_hostile(test, group, random, padding="x" * size)
        yield 0.002
    if random.random() < 0.5:
        yield from test.crash_workers(random)
    yield from test.verify()
    if has_small_budget:
        yield from steps.deploy_settings(test, group)


def full_disk(test, random):
    """Fills disks for a few seconds. A later crash of all workers must lose nothing. Without standbys, that also holds
    for a crash while the disk is still full."""
    nodes = random.sample(WORKERS, random.randint(1, len(WORKERS))) if test.has_standbys else test.nodes
    test.set_disks_full(nodes, True)
    yield random.uniform(0, 4)
    crashes_while_full = not test.has_standbys and random.random() < 0.5
    if crashes_while_full:
        test.kill(nodes)
    test.set_disks_full(nodes, False)
    if crashes_while_full:
        test.start(nodes)
        return
    yield random.uniform(8, 15) if test.has_standbys else random.uniform(0, 8)
    yield from test.crash_workers(random)


def used_mib(*paths):
    """du fails if a file disappears meanwhile, but still prints the total."""
    return int(subprocess.run(["du", "-cm", "/dev/null", *paths], capture_output=True, check=False).stdout.split()[-2])


def count_lost(test, pipeline):
    conditions = conditions_of(test.read(pipeline) or {"placements": []})
    return sum(each["count"] for each in conditions if each["type"] == "outputs_lost")


@requires(lambda pipeline: steps.can_count_discards(pipeline) and pipeline.group.source == "broker")
def small_disk(test, random):
    """Lets a backlog outgrow the workers' disks. No result may be lost while they have room, and none uncounted."""
    assert not test.cluster.is_simulated, "the simulated workers share one disk"
    pipeline, server = steps.choose_sink_server(test, random, small_disk, steps.SINK_SERVERS)
    group, folders = pipeline.group, [test.cluster.state_dir(worker) for worker in WORKERS]
    losers = [p for p in group.pipelines if server in p.servers]
    lost_before = sum(count_lost(test, loser) for loser in losers)
    for folder in folders:
        with open(f"{folder}.size", "wb") as size:  # See tests/harness/full_disk.c.
            size.truncate(SMALL_DISK_MIB << 20)
    yield QUIET_S  # The histories give way.
    test.stop_server(server)
    test.note(f"fill disks of {SMALL_DISK_MIB} MiB with a backlog of {group.name}")
    while sum(count_lost(test, loser) for loser in losers) == lost_before:
        assert max(map(used_mib, folders)) <= SMALL_DISK_MIB - FREE_MIB_MIN, "a disk is full"
        if max(used_mib(*folder.glob("*.queue")) for folder in folders) > SAFE_BACKLOG_MIB:
            for loser in losers:
                loser.oracle.allow_discards()
        group.publish(steps.BURST)
        yield 0.3
    assert all(loser.oracle.may_discard for loser in losers), "results were discarded while the disk had room"
    yield from steps.recover_from_discards(test, random, group, server, losers)
    for folder in folders:
        pathlib.Path(f"{folder}.size").unlink()


def await_silence(test):
    """Returns when no message is in flight. The broker would lose or repeat such a message."""
    for group in test.groups:
        yield from test.quiesce(group.pipelines[0])
    yield QUIET_S


def change_feed_filter(test, random, group):
    """A feed subscribes to the widest filter of its rules, so this narrows all wide rules, or else widens one."""
    pipelines = [pipeline for pipeline in group.pipelines if steps.can_change_filter(pipeline)]
    for pipeline in [each for each in pipelines if each.rule.is_wide] or pipelines[:1]:
        yield from steps.change_filter(test, random, pipeline)


def older_broker_save(test, random):
    """The broker returns with the sessions from before a change of filters, possibly after a power cut that also stops
    perun. The later readings must count once."""
    yield from await_silence(test)
    test.stop_server("broker")
    saved = test.cluster.read_broker_save()
    test.start_server("broker")
    yield from test.wait(test.cluster_problem)
    for group in test.groups:
        yield from change_feed_filter(test, random, group)
    yield from await_silence(test)
    stopped = random.choice([[], test.nodes])
    test.kill(stopped)
    test.stop_server("broker")
    test.note("return the broker to its older save")
    test.cluster.write_broker_save(saved)
    test.start_server("broker")
    test.start(stopped)
    yield from test.wait(test.cluster_problem)
    yield QUIET_S  # Until perun has subscribed again, the broker does not queue the readings of a wider filter.
    for group in test.groups:
        group.is_idle = False


STEPS = [hostile_device, full_disk, older_broker_save]  # These never overlap with another action.
ON_REQUEST = [small_disk]  # These take minutes, so they run only if --only names them.
