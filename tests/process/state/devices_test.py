"""Tests that rules follow the retained state of devices at QoS 0 through outages, and count each message once.

The tests share one site. Each uses its own keys, and fails if a message of an earlier test takes effect again."""
import pytest

from tests.harness.broker_emulator import Rules
from tests.harness.device_site import (
    ALARMS,
    STATES,
    broker_restart,
    device_site,
    disconnect,
    empty_broker,
    failover,
    kill,
    lost_session,
    output,
    restart,
)
from tests.harness.process import wait_until

FAULTS = [restart, kill, failover, broker_restart, lost_session, empty_broker]
LOOKUP = (
    'stream Limits = Limit.from(plant, topic: "limit/+")\n'
    'stream Plans = Plan.from(plant, topic: "plan")\n'
    'stream Found = Probe.from(plant, topic: "probe").lookup(Limits, id).lookup(Plans, id, keep: 2s)'
    + output('"found"', "Limits.high ?? Plans.high")
)
METER = (
    'stream Used = Meter.from(plant, topic: "meter").aggregate(used: increase(n), strict: increase(n, strict: true))'
    ".where(used > 0)" + output('"used"', "[used, strict]")
)
DELTAS = (
    'stream Summed = Meter.from(plant, topic: "meter").emit(delta: n - prev(n)).aggregate(total: sum(delta))'
    ".where(total > 0)" + output('"summed"', "total")
)
SILENT = 'stream Silent = Beat.from(plant, topic: "beat").alarm(absent: 1s)' + output('"silent"', "transition")
LAMP_ALARMS = {
    "Debounced": ".debounce(100ms).alarm(when: lit)",
    "Last": ".aggregate(lit: last(lit)).alarm(when: lit)",
    "Counted": ".aggregate(lit: last(lit), n: count()).alarm(when: lit)",
    "Latest": ".alarm(when: latest(lit))",
    "Delayed": ".alarm(when: lit).delay(100ms)",
}
LAMP = (
    'stream Lamp = Light.from(plant, topic: "lamp")\n'
    + "".join(f"stream {name} = Lamp{form}" + output(f'"{name}"', "transition") for name, form in LAMP_ALARMS.items())
    + ("stream Changed = Lamp.changed(lit)" + output('"changed"', "lit"))
    + ("stream Pressed = Lamp.debounce(100ms).where(lit)" + output('"pressed"', "lit"))
    + ("stream Count = Lamp.aggregate(lit: last(lit), n: count()).where(not is_retained())" + output('"count"', "n"))
)
PROGRAM = STATES + ALARMS + LOOKUP + METER + DELTAS + SILENT + LAMP


def lamp_results(is_lit):
    return dict.fromkeys(LAMP_ALARMS, ["raised" if is_lit else "cleared"]) | {"changed": [is_lit]}


def switch_lamp(site, is_lit, count):
    site.transmit("lamp", {"lit": is_lit})
    site.check(lamp_results(is_lit) | {"pressed": [True] * is_lit, "count": [count]})


def set_limit(site, key, high):
    site.transmit(f"limit/{key}", {"id": key, "high": high})


def look_up(site, key):
    """Returns the limit that each rule finds."""
    site.transmit("probe", {"id": key}, qos=1, retain=False)
    site.wait_values("found")
    return [value for rule in site.rules for value in site.unchecked(rule).pop("found")]


def wait_limit(site, key, high):
    wait_until(lambda: look_up(site, key) == [high] * len(site.rules), 90, f"the limit {high}", every=0.2)


def start_rules(site, stored=None):
    set_limit(site, "fixed", 1)
    site.transmit("plan", {"id": "planned", "high": 1})
    site.start_rules(PROGRAM)
    site.check(stored)


@pytest.fixture(scope="module")
def shared_site(tmp_path_factory):
    with device_site(tmp_path_factory.mktemp("devices")) as site:
        start_rules(site)
        site.wait_loads()  # A first load that is still open would also deliver missed messages.
        yield site


@pytest.fixture
def site(shared_site):
    yield shared_site
    shared_site.proxy.rules = Rules()


def check_outage(site, fault):
    same, changed, busy, new, button, leftover, back, dead, stale = (
        f"{fault.__name__}-{kind}" for kind in "same changed busy new button leftover back dead stale".split()
    )
    set_limit(site, changed, 1)
    for key in same, changed, button, leftover:
        site.report(key, 1)
    site.report(busy, *range(200))
    site.online(dead)
    site.online(back)
    site.offline(back)
    site.offline(stale)
    site.check(
        {same: [1], changed: [1], button: [1], leftover: [1], busy: [*range(200)], back: ["raised"], stale: ["raised"]}
    )
    # These devices stop retaining just before the outage.
    site.report(leftover, 2, retain=False)
    site.online(stale, retain=False)
    site.check({leftover: [2], stale: ["cleared"]})

    with site.outage(fault):
        site.report(same, 1)
        site.report(changed, 2)
        site.report(busy, 200)
        site.report(new, 1)
        site.online(back)
        site.offline(dead)
        set_limit(site, "fixed", 1)
        set_limit(site, changed, 2)
    site.check({changed: [2], busy: [200], new: [1], back: ["cleared"], dead: ["raised"]})
    wait_limit(site, changed, 2)


def check_nothing_repeats(site, fault):
    with site.outage(fault):
        pass
    site.check()


def test_an_older_save_of_the_broker_changes_alarms_but_books_no_reset(site):
    site.transmit("meter", {"n": 3}, {"n": 4})
    site.report("button", 1)
    site.offline("saved", qos=0)
    site.check({"used": [[1, 1]], "summed": [1], "button": [1], "saved": ["raised"]})
    switch_lamp(site, True, count=1)
    with site.outage(broker_restart):
        saved = site.broker.saved.read_bytes()
    site.check()
    site.transmit("meter", {"n": 5}, {"n": 6})
    site.report("button", 2)
    site.online("saved")
    site.check({"used": [[2, 2], [3, 3]], "summed": [2, 3], "button": [2], "saved": ["cleared"]})
    switch_lamp(site, False, count=2)

    with site.outage(disconnect):
        site.broker.process.kill()
        site.broker.saved.write_bytes(saved)
        site.broker.start()
    site.check({"saved": ["raised"]} | lamp_results(True))
    site.transmit("meter", {"n": 7})
    site.check({"used": [[4, 4]], "summed": [4]})

    with site.outage(restart):  # The device itself returns to an earlier state.
        site.transmit("lamp", {"lit": False})
    site.check(lamp_results(False))
    switch_lamp(site, True, count=3)


def test_a_restart_of_a_busy_site_clears_alarms_but_revives_no_silent_device_or_expired_row(site):
    site.transmit("beat", {"n": 1})
    site.transmit("plan", {"id": "planned", "high": 2})
    site.offline("busy")
    site.check({"silent": ["raised"], "busy": ["raised"]})
    wait_limit(site, "planned", None)
    with site.flow(lambda device, _: device.publish([("will/flow", "Online")], qos=1), "flow", interval_s=0.003):
        with site.outage(restart):
            site.online("busy")
        site.check({"busy": ["cleared"]})
    assert look_up(site, "planned") == [None] * len(site.rules)


def test_a_queued_will_never_follows_the_newer_state_behind_a_slow_backlog(site):
    """The backlog takes 6 s to arrive."""
    site.online("queued")
    site.offline("queued-qos-1")
    site.check({"queued-qos-1": ["raised"]})
    with site.outage(restart):
        site.proxy.rules = Rules(delivery_delay_s=0.02)
        site.report("backlog", *range(300), qos=1)
        for key, qos in ("queued", 0), ("queued-qos-1", 1):
            site.offline(key)
            site.online(key, qos=qos)
    site.check({"backlog": [*range(300)], "queued": ["raised", "cleared"], "queued-qos-1": ["cleared"]})


@pytest.mark.parametrize("moment", ["before", "during"])
def test_a_live_message_outdates_a_state_that_was_retained_during_the_outage(site, moment):
    """The live message is not retained, and arrives before or during the fetch of the retained messages."""
    state, plug, backlog = f"{moment}-state", f"{moment}-plug", f"{moment}-backlog"
    site.report(state, 1)
    site.online(plug)
    site.check({state: [1]})
    with site.outage(disconnect):
        site.proxy.rules = Rules(stored_batch=0, delivery_delay_s=0.02 if moment == "before" else 0)
        site.report(backlog, *range(50), qos=1, retain=False)
        site.report(state, 2)
        site.offline(plug, qos=0)
    site.wait_values(backlog)
    if moment == "during":
        wait_until(lambda: sum(bool(link.late) for link in site.loaders()) >= 2, what="the fetch of both feeds")
    site.report(state, 3, retain=False)
    site.online(plug, retain=False)
    site.sync()
    site.proxy.send_stored()
    site.check({backlog: [*range(50)], state: [3]})
    check_nothing_repeats(site, kill)


def test_a_message_that_was_deleted_during_the_outage_deletes_only_its_row(site):
    """Takes 17 s, because a load waits 16 s for late messages."""
    set_limit(site, "deleted", 1)
    site.report("deleted", 1)
    site.check({"deleted": [1]})
    with site.outage(disconnect):
        site.transmit("limit/deleted", "")
        site.transmit("state/deleted", "")
    site.check()
    assert look_up(site, "fixed") == [1] * len(site.rules)
    wait_limit(site, "deleted", None)
    assert look_up(site, "fixed") == [1] * len(site.rules)
    site.check()


def test_a_lost_session_does_not_replace_a_row_with_an_outdated_retained_message(site):
    set_limit(site, "outdated", 1)
    site.transmit("limit/outdated", {"id": "outdated", "high": 2}, retain=False)
    wait_limit(site, "outdated", 2)
    with site.outage(lost_session):
        set_limit(site, "reloaded", 1)
    site.check()
    wait_limit(site, "reloaded", 1)
    assert look_up(site, "outdated") == [2] * len(site.rules)


@pytest.mark.parametrize("fault", FAULTS, ids=lambda fault: fault.__name__)
def test_a_changed_state_takes_effect_once_and_no_other_message_repeats(site, fault):
    check_outage(site, fault)
    check_nothing_repeats(site, disconnect)


@pytest.mark.parametrize("first", [kill, lost_session], ids=lambda fault: fault.__name__)
def test_outages_during_the_first_load_miss_and_repeat_nothing(tmp_path, first):
    with device_site(tmp_path) as site:
        site.report("stored", 1)
        start_rules(site, {"stored": [1]})
        for fault in first, failover, broker_restart, disconnect:
            check_outage(site, fault)
        check_nothing_repeats(site, disconnect)
