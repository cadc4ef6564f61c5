"""The small or brief causes that must do no wide or lasting harm: a hostile device, a full disk and a broker that
returns with an older save."""
import json

from tests.operations import steps
from tests.operations.connectors import input_topic
from tests.operations.oracle import HOSTILE_KEYS
from tests.operations.pipeline import INPUT_KINDS, conditions_of
from tests.operations.steps import WORKERS, eligible_pipelines, requires

SMALL_BUDGET, SMALL_BUDGET_KEYS_MAX = "8MiB", 500  # The state of this many ordinary keys fits into that budget.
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
