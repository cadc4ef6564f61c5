"""Tests retained messages at QoS 0 through edits and resets, and the memory that they need."""
import pytest

from tests.harness.broker_emulator import Rules
from tests.harness.device_site import (
    ALARMS,
    FIRST,
    LONE,
    RULES,
    SECOND,
    STATES,
    device_site,
    disconnect,
    kill,
    lost_session,
    output,
)
from tests.harness.process import wait_until

EXTRA = 'stream Extra = Other.from(plant, topic: "FILTER").where(topic(1) != "flow")' + output("topic(1)", "n")
LIVE = 'stream Live = Other.from(plant, topic: "FILTER").where(not is_retained())' + output("topic(1)", "n")


@pytest.fixture
def site(tmp_path):
    with device_site(tmp_path) as made:
        yield made


def edit(site, name, program, **fields):
    site.put(name, program.replace("NAME", name), **fields).require_success()
    site.wait_group()


def test_only_stored_messages_are_retained_and_a_reset_delivers_them_again(site):
    site.report("stored", 1)
    site.offline("dead")
    site.online("fine")
    site.start_rules()
    site.check({"stored": [1], "dead": ["raised"]})
    for qos in 0, 1:
        site.report(f"live-{qos}", 1, qos=qos)
    site.check({"live-0": [1], "live-1": [1]})
    with site.outage(kill):
        site.report("live-1", 2, qos=1)
    witness = site.witnesses[:]
    site.check({"live-1": [2]})
    site.report("live-0", 2)
    site.check({"live-0": [2]})
    for rule in RULES:
        assert [key for key in site.stored.pop(rule) if key != "witness"] == ["stored"], rule

    for rule in LONE, FIRST:
        site.do("reset-state", rule)
    states = {"stored": [1], "live-0": [2], "live-1": [2], "witness": witness}
    site.check(states | {"dead": ["removed", "raised"]}, second={})
    assert [sorted(site.stored[rule]) for rule in RULES] == [sorted(states), sorted(states), []]
    with site.outage(kill):
        pass
    site.check()


def test_a_reset_of_a_paused_rule_counts_a_retained_message_in_its_backlog_once(site):
    site.report("stored", 1)
    site.start_rules(STATES)
    site.check({"stored": [1]})
    for rule in LONE, FIRST:
        site.do("pause", rule)
    site.report("queued", 1)
    wait_until(lambda: site.unchecked(SECOND)["queued"], what="the result of the running rule")
    for action in "reset-state", "resume":
        for rule in LONE, FIRST:
            site.do(action, rule)
    site.check({"stored": [1], "queued": [1]}, second={"queued": [1]})


def test_a_reset_during_an_outage_counts_a_changed_state_once(site):
    """The latency delays the feed's comparison until the reset rule has fetched the same message."""
    site.start_rules()
    site.report("changed", 1)
    site.offline("dead")
    site.check({"changed": [1], "dead": ["raised"]})
    with site.outage(disconnect):
        site.proxy.rules = Rules(latency_s=0.3)
        site.report("changed", 2)
        site.api.post(f"pipeline-groups/g/reset-state?wait=0&pipeline={FIRST}", {}).require_success()
        wait_until(lambda: site.unchecked(FIRST)["dead"], what="the removal of the alarm")
    site.check({"changed": [2]}, first={"changed": [2], "dead": ["removed", "raised"]})


def test_edits_of_a_shared_feed_count_no_retained_message_twice(site):
    site.report("stored", 1)
    site.transmit("other/old", {"n": 1})
    site.start_rules()
    site.report("live", 1)
    site.check({"stored": [1], "live": [1]})

    edit(site, SECOND, STATES + ALARMS + EXTRA.replace("FILTER", "other/+"))
    site.check(second={"old": [1]})
    edit(site, SECOND, STATES.replace("state/+", "state/#") + ALARMS + EXTRA.replace("FILTER", "other/#"))
    site.check()
    edit(site, "third", STATES)
    site.rules += ("third",)
    site.check(third={"stored": [1], "live": [1]})
    assert site.placement("third")["feed_id"] == site.placement(FIRST)["feed_id"]
    with site.outage(kill):
        pass
    site.check()


def test_widening_a_filter_loses_and_repeats_no_qos_0_input_of_a_neighbor(site):
    def send(device, number):
        """Two equal messages look like the copies that overlapping filters cause."""
        device.publish([("in/flow", {"n": number})] * 2, retain=number % 2 == 0)

    def program(topic_filter):
        return STATES + EXTRA.replace("FILTER", topic_filter)

    site.start_rules(program("in/flow").replace("!=", "=="))
    edit(site, SECOND, program("in/flow"))
    site.proxy.rules = Rules(request_delay_s=0.02)  # Inputs then arrive between the steps of a filter exchange.
    with site.flow(send, "flow", interval_s=0.005) as sent:
        for topic_filter in ["in/+", "in/flow"] * 3:
            edit(site, SECOND, program(topic_filter))
            site.sync()
    site.check({"flow": sorted(sent * 2)}, second={})


def test_a_retained_message_between_the_requests_of_an_edit_is_live(site):
    def send(*_):
        site.transmit("in/same", {"n": 1}, qos=1)
        sent.append(1)

    sent = []
    site.start_rules(STATES + LIVE.replace("FILTER", "in/same"), [LONE])
    send()
    with site.on_requests(send):
        for topic_filter in "in/+", "in/#", "in/same":
            edit(site, LONE, STATES + LIVE.replace("FILTER", topic_filter))
            site.sync()
    site.sync()
    assert len(sent) > 3
    site.check({"same": sent})


def test_a_stored_message_is_not_live_if_a_filter_is_widened_after_a_lost_session(site):
    site.report("button", 1)
    site.start_rules(STATES.replace("state/+", "state/sync"), [LONE])
    with lost_session(site):
        pass
    site.report("sync", 0)  # A retained message also reaches the new session if it precedes the subscription.
    site.wait_values("sync")
    edit(site, LONE, STATES)
    site.check({"button": [1]})
    assert "button" in site.stored[LONE]


def test_retained_topics_count_towards_the_state_until_they_are_cleared(site):
    def sizes():
        """Returns the state of the lone rule and of the shared feed."""
        total, lone = (
            sum(worker.metric("perun_pipeline_state_bytes", **labels) for worker in site.cluster.workers)
            for labels in ({}, {"pipeline": LONE})
        )
        return lone, total - lone

    def publish(payload):
        with site.device() as device:
            device.publish((f"many/{number}", payload) for number in range(count))
        site.check()

    count, budget = 10000, 512 * 1024
    program = STATES + 'stream Low = Many.from(plant, topic: "many/+").where(n < 0)' + output("topic(1)", "n")
    site.start_rules(program)
    edit(site, LONE, program, state={"budget": "512KiB"})
    publish({"n": 1})
    # The topics do not fit into the budget of the lone rule.
    wait_until(lambda: budget // 8 < sizes()[0] < budget < sizes()[1], what="the topics in the state")
    full = sizes()
    publish("")
    wait_until(lambda: all(now < before / 10 for now, before in zip(sizes(), full)), what="the release of the memory")
