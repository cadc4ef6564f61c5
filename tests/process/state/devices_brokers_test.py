"""Tests the fetch of retained messages on slow, restrictive and unreliable brokers."""
import time

import pytest

from tests.harness.broker_emulator import Rules
from tests.harness.device_site import RULES, STATES, device_site, kill, lost_session
from tests.harness.process import free_port, wait_until

BATCH = 100  # The stored messages that a slow broker sends at once.
KEYS = [f"k{number}" for number in range(150)]


@pytest.fixture
def site(tmp_path):
    with device_site(tmp_path) as made:
        yield made


def wait_first_batch(site):
    """Returns a key that no rule has received yet."""

    def received(rule):
        return set(KEYS) & set(site.unchecked(rule))

    wait_until(lambda: all(len(received(rule)) >= BATCH - 10 for rule in site.rules), what="the first batch")
    site.sync()
    return max(set(KEYS).difference(*map(received, site.rules)), key=KEYS.index)


def test_late_stored_messages_take_effect_once_unless_they_are_outdated(site):
    site.proxy.rules = slow = Rules(stored_batch=BATCH, stores_like_emqx=True)
    site.report_all(KEYS, 1)
    site.start_rules()
    overtaken = wait_first_batch(site)
    site.report(overtaken, 2)
    site.sync()
    site.proxy.send_stored()
    site.check({key: [2 if key == overtaken else 1] for key in KEYS})
    for rule in RULES:
        assert sorted(site.stored[rule]) == sorted(set(KEYS) - {overtaken}), f"is_retained() in {rule}"

    for plug in "back", "dead":
        site.offline(plug)
    site.check({"back": ["raised"], "dead": ["raised"]})
    with site.outage(kill):
        site.proxy.rules = slow
        site.report_all(KEYS, 3)
        for plug in "back", "dead":
            site.online(plug)
    overtaken = wait_first_batch(site)
    site.report(overtaken, 4)
    site.offline("dead")
    site.sync()
    site.proxy.send_stored()
    wait_until(lambda: all(site.unchecked(rule)["back"] for rule in RULES), what="the cleared alarm")
    for rule in RULES:  # The broker may have put the state of this plug into the first batch.
        assert site.unchecked(rule).pop("dead", []) in ([], ["cleared", "raised"]), rule
    site.check({"back": ["cleared"]} | {key: [4 if key == overtaken else 3] for key in KEYS})


def test_a_refused_fetch_is_reported_only_for_feeds_that_depend_on_it(site):
    def is_weakened(group):
        placements = site.cluster.placements_of(group).values()
        return [any(c["type"] == "guarantee_weakened" for c in each["conditions"]) for each in placements]

    steady = {"alone": ["a"], "together": ["b", "c"]}  # These groups have only inputs at QoS 1.
    for group, names in steady.items():
        source = STATES.replace("state/+", "steady/+")
        site.cluster.deploy(group, {name: source.replace("NAME", name) for name in names})
        site.cluster.wait_standbys(group)
    site.start_rules()
    site.transmit("steady/x", {"n": 1}, qos=1)
    site.online("plug")
    site.offline("plug")
    site.check({"plug": ["raised"]})
    site.wait_loads()  # A refused first load is reported in any case.
    assert is_weakened("g") == [False] * 3

    with site.outage(kill):
        site.proxy.rules = Rules(refused_suffix="-load")
        site.online("plug")
        site.transmit("steady/x", {"n": 2}, qos=1)
    wait_until(lambda: is_weakened("g") == [True] * 3, 60, "the conditions")
    site.sync()
    for name in "abc":
        site.expect(name, [["x", 1, False], ["x", 2, False]])
    assert [is_weakened(group) for group in steady] == [[False], [False, False]]

    site.proxy.rules = Rules()
    wait_until(lambda: is_weakened("g") == [False] * 3, 60, "the end of the conditions")
    site.check({"plug": ["cleared"]})


def test_a_lone_rule_stays_connected_if_the_broker_replaces_its_client_id(tmp_path):
    """Any second connection with the same user name takes over the rule's session."""
    port, quiet_s = free_port(), 5
    listener = f"listener {port} 127.0.0.1\nuse_username_as_clientid true"
    options = {"broker_extra": listener, "port": port, "worker_flags": ["--no-broker-stats"]}
    with device_site(tmp_path, **options, username="perun") as site:
        site.start_rules(STATES, RULES[:1])
        site.report("a", 1)
        site.check({"a": [1]})
        with kill(site):
            site.report("queued", 1, qos=1)
            before = len(site.proxy.connects)
        site.check({"queued": [1]})

        def is_stable():
            count = len(site.proxy.connects)
            time.sleep(quiet_s)
            return len(site.proxy.connects) == count

        wait_until(is_stable, what=f"{quiet_s} s without a new connection")
        assert sum(name.endswith("-load") for name, _ in site.proxy.connects[before:]) <= 1
        site.report("a", 2)
        site.check({"a": [2]})


def test_a_connect_that_races_with_the_start_of_the_broker_repeats_and_misses_nothing(site):
    """A proxy in front of a starting broker closes the first connection, as an MQTT 3.1.1 broker would."""

    def close_once(link):
        if link.client_id not in closed:
            closed.add(link.client_id)
            link.end("starting", b"")

    site.start_rules()
    site.report("same", 1)
    site.check({"same": [1]})
    closed = set()
    with site.outage(lost_session):
        site.proxy.is_busy = close_once
    site.check()


def test_a_link_that_resets_every_second_neither_repeats_nor_starves_inputs(site):
    def is_flowing():
        site.proxy.disconnect_all()
        resets.append(len(queued))
        return len(resets) > 6 and all(len(site.unchecked(rule)["queued"]) >= resets[5] for rule in RULES)

    site.report_all(KEYS, 1)
    site.start_rules()
    site.check({key: [1] for key in KEYS})
    resets = []  # The number of inputs at each reset.
    with site.readings("queued", qos=1) as queued, site.readings("volatile") as volatile:
        wait_until(is_flowing, what="progress between the resets", every=1)
    site.wait_values("volatile", lambda values: volatile[-1] in values)
    for rule in RULES:
        values = site.unchecked(rule).pop("volatile")
        assert values == sorted(set(values)), rule
    site.check({"queued": queued})


def test_steady_traffic_on_a_link_with_latency_does_not_starve_the_recovery(site):
    """Some inputs at QoS 1 are in flight at every moment."""
    site.start_rules()
    site.offline("plug")
    site.check({"plug": ["raised"]})
    with site.flow(lambda device, _: device.publish([("will/flow", "Online")], qos=1), "flow", interval_s=0.005):
        with site.outage(lost_session):
            site.proxy.rules = Rules(latency_s=0.06)
            site.online("plug")
        site.check({"plug": ["cleared"]})
