"""Tests tables and rules on a broker that pauses after its first retained messages, as EMQX does."""
import contextlib
import json
import re

import pytest

from tests.harness.broker_emulator import Emulator, Rules
from tests.harness.e2e import move
from tests.harness.process import wait_until
from tests.process.state.sharing_test import lose_sessions, running
from tests.process.state.tables_test import loads

ROWS, BATCH = 30, 10
LIMITS = 'stream Limits = Limit.from(paced, topic: "limit/+")\n'
TABLE = (
    LIMITS + 'stream Over = Level.from(paced, topic: "level").lookup(Limits, tank)'
    '.to(mq, topic: "out/table", qos: 2, payload: Limits.high ?? "null")'
)
STATELESS = LIMITS + 'stream Copy = Limits.to(mq, topic: "out/a", qos: 1, payload: [tank, high])'
DIRECT = STATELESS.replace(".to(mq", ".to(paced")  # A sink on another connection requires a feed.
OTHER_FILTER = '\nstream Other = E.from(paced, topic: "other")'


def counter(name):
    return (
        LIMITS + f'stream Count = Limits.emit(tank, high, n: (prev(n) ?? 0) + 1).to(mq, topic: "out/{name}", qos: 2,'
        " payload: [tank, high])"
    )


@contextlib.contextmanager
def paced_site(folder, rows=ROWS, batch=BATCH, **connector):
    with running(folder) as site, Emulator(site.cluster.broker.port, Rules(retained_batch=batch)) as proxy:
        site.cluster.add_mqtt_connector("paced", port=proxy.port, **connector)
        for tank in range(rows):
            site.client.publish(f"limit/{tank}", json.dumps({"tank": tank, "high": 1}), 0, True)
        send(site, "sync", {})
        yield site, proxy


def send(site, topic, payload, retain=False):
    site.client.publish(topic, "" if payload is None else json.dumps(payload), 1, retain).wait_for_publish()


def look_up(site):
    site.results["table"].clear()
    for tank in range(ROWS):
        send(site, "level", {"tank": tank})
    wait_until(lambda: len(site.results["table"]) >= ROWS, what="the lookups")
    return list(site.results["table"])


def interrupt(site, proxy, how, name):
    if how == "failover":
        site.fail_over(name)
    elif how == "restart":
        site.restart_workers()
    elif how == "disconnect":
        proxy.mute()
        proxy.cut()


def expect_once(site, names, expected):
    wait_until(lambda: all(len(site.results[name]) >= len(expected) for name in names), what="the results")
    send(site, "limit/end", {"tank": ROWS, "high": 0})
    for name in names:
        wait_until(lambda: [ROWS, 0] in site.results[name], what=f"the last result of {name}")
        assert sorted(site.results[name]) == [*sorted(expected), [ROWS, 0]]


@pytest.mark.parametrize("how, connector", [("edit", {}), ("failover", {"version": "3.1.1"}), ("disconnect", {})])
def test_a_shared_feed_gets_the_rest_once_and_keeps_newer_values(tmp_path, how, connector):
    with paced_site(tmp_path, client_id="site", **connector) as (site, proxy):
        site.deploy(table=TABLE, a=counter("a"), b=counter("b"))
        site.assert_shared()
        updated, moved, deleted = [tank for tank, high in enumerate(look_up(site)) if high is None][:3]
        send(site, f"limit/{updated}", {"tank": updated, "high": 2})
        send(site, "limit/other", {"tank": moved, "high": 3})
        send(site, f"limit/{deleted}", None)
        wait_until(lambda: [moved, 3] in site.results["a"], what="the updates")
        assert len({name for name, _ in proxy.connects if name.endswith("-load")}) == 1
        assert all(name.startswith("site-") for name, _ in proxy.connects)

        interrupt(site, proxy, how, "a")
        if how == "edit":
            site.add("table", TABLE.replace("Over", "Renamed"))
            site.add("a", counter("a") + OTHER_FILTER)
        proxy.send_retained()
        rows = [{updated: 2, moved: 3, deleted: None}.get(tank, 1) for tank in range(ROWS)]
        wait_until(lambda: look_up(site) == rows, what="the remaining rows")
        stored = [[tank, 1] for tank in range(ROWS) if tank not in (updated, deleted)]
        expect_once(site, "ab", [*stored, [updated, 2], [moved, 3]])


@pytest.mark.parametrize(
    "how, client, rule",
    [
        ("none", "paho", counter("a")),
        ("restart", "native", counter("a")),
        ("edit", "native", counter("a")),
        ("edit", "native", STATELESS),
        ("edit", "native", DIRECT),
    ],
    ids=["paho", "restart", "edit", "stateless edit", "direct edit"],
)
def test_a_single_rule_gets_the_rest_once_and_keeps_newer_values(tmp_path, how, client, rule):
    with paced_site(tmp_path, client=client) as (site, proxy):
        site.cluster.deploy("g", {"a": rule})
        if rule != DIRECT:
            site.cluster.wait_standbys("g")
        wait_until(lambda: len(site.results["a"]) == BATCH, what="the first batch")
        updated = min(set(range(ROWS)) - {tank for tank, _ in site.results["a"]})
        send(site, f"limit/{updated}", {"tank": updated, "high": 2})
        wait_until(lambda: [updated, 2] in site.results["a"], what="the update")
        interrupt(site, proxy, how, "a")
        if how == "edit":
            site.add("a", rule + OTHER_FILTER)
        proxy.send_retained()
        expect_once(site, "a", [[tank, 2 if tank == updated else 1] for tank in range(ROWS)])


def test_a_single_rule_gets_the_rest_once_if_its_filter_is_widened_between_batches(tmp_path):
    with paced_site(tmp_path) as (site, proxy):
        site.deploy(a=counter("a"))
        wait_until(lambda: len(site.results["a"]) == BATCH, what="the first batch")
        site.add("a", counter("a").replace("limit/+", "limit/#"))
        proxy.send_retained()
        expect_once(site, "a", [[tank, 1] for tank in range(ROWS)])


def test_a_single_rule_counts_the_first_batch_once_after_a_failover_with_mqtt_3(tmp_path):
    with paced_site(tmp_path, version="3.1.1") as (site, proxy):
        site.deploy(a=counter("a"))
        wait_until(lambda: len(site.results["a"]) == BATCH, what="the first batch")
        site.fail_over("a")
        proxy.send_retained()
        expect_once(site, "a", [[tank, 1] for tank in range(ROWS)])


def load_marks(site):
    """Returns the load mark of each session record in the Raft log. It is empty if the record has none."""
    log = b"".join(path.read_bytes() for path in sorted(site.cluster.coordinators[0].data_dir.glob("raft/log-*")))
    return re.findall(rb'[0-9a-f]{32}(![0-9a-f]{16})?\{\\"connectors', log)


def relocate(site, how):
    """Makes the other worker run the direct pipeline "a"."""
    owner = site.cluster.worker(site.placement("a")["worker_id"])
    (other,) = (worker.id for worker in site.cluster.workers if worker is not owner)
    if how == "move":
        move(site.cluster, "g/a", other)
        return
    site.cluster.wait_workers_ready()
    owner.kill()
    wait_until(lambda: site.cluster.placements()["g/a"] == (other, "Running"), what="a takeover")
    owner.start()


def expect_end(site):
    send(site, "limit/end", {"tank": -1, "high": 0})
    wait_until(lambda: [-1, 0] in site.results["a"], what="the last result")


@pytest.mark.parametrize(
    "how, connector",
    [("crash", {}), ("move", {}), ("crash", {"version": "3.1.1"}), ("crash", {"client": "paho"})],
    ids=["crash", "move", "mqtt 3", "paho"],
)
def test_the_successors_of_a_direct_pipeline_repeat_only_the_unfinished_filter(tmp_path, how, connector):
    button = 'stream Press = E.from(paced, topic: "button").to(paced, topic: "out/b", qos: 1, payload: n)\n'
    with paced_site(tmp_path, rows=300, batch=101, **connector) as (site, proxy):
        send(site, "button", {"n": 1}, retain=True)
        site.cluster.deploy("g", {"a": button})
        site.expect("b", [1])
        relocate(site, how)  # The next worker has no information about the earlier load.
        site.add("a", button + DIRECT)
        wait_until(lambda: any(load_marks(site)), what="the load mark")
        relocate(site, how)
        relocate(site, how)
        proxy.send_retained()
        wait_until(lambda: len({tank for tank, _ in site.results["a"]}) == 300, what="the remaining messages")
        expect_end(site)
        assert site.results["b"] == [1]


@pytest.mark.parametrize("rows", [99, 100])
def test_the_successor_of_a_direct_pipeline_repeats_no_small_or_finished_load(tmp_path, rows):
    """Takes 17 s with 100 messages, because the load waits 16 s for further ones."""
    with paced_site(tmp_path, rows=rows, batch=0) as (site, _):
        site.cluster.deploy("g", {"a": DIRECT})
        wait_until(lambda: len(site.results["a"]) == rows, what="the retained messages")
        if rows == 100:
            wait_until(lambda: any(load_marks(site)), what="the load mark")
            wait_until(lambda: not load_marks(site)[-1], 60, "the end of the load", every=0.5)
        relocate(site, "crash")
        expect_end(site)
        assert len(site.results["a"]) == rows + 1


def test_a_brief_outage_resets_the_failures_of_a_load(tmp_path):
    """An attempt starts at a poll, so the outage that follows it usually ends before the next poll."""

    def cut(is_loader):
        def links():
            return {link for link in list(proxy.links) if link.client_id and bool(link.retained) == is_loader}

        before = wait_until(links, what="the connection")
        for link in before:
            proxy.loop.call_soon_threadsafe(link.close)
        wait_until(lambda: ids(links() - before) & ids(before), what="a reconnect", every=0.005)

    def ids(links):
        return {link.client_id for link in links}

    with paced_site(tmp_path) as (site, proxy):
        site.deploy(a=counter("a"), b=counter("b"))
        # Three failures of the loader are reported, unless the pipelines' own connections also fail between them.
        cut(is_loader=True)
        cut(is_loader=False)
        cut(is_loader=True)
        cut(is_loader=True)
        proxy.send_retained()
        expect_once(site, "ab", [[tank, 1] for tank in range(ROWS)])
        site.send("limit/0", "invalid")  # A loss would be reported no later than this input.
        wait_until(lambda: "inputs_rejected" in str(site.placement("a")["conditions"]), what="a later report")
        assert "inputs_lost" not in str(site.placement("a")["conditions"])


def test_a_refresh_keeps_the_rows_that_have_not_arrived_yet(tmp_path):
    with paced_site(tmp_path, clean=True) as (site, proxy):
        proxy.rules = Rules()
        site.deploy(table=TABLE)
        assert look_up(site) == [1] * ROWS
        proxy.rules = Rules(retained_batch=BATCH)
        interrupt(site, proxy, "disconnect", "table")
        wait_until(lambda: len(loads(site.cluster)) == 2, what="the first batch of the refresh")
        assert look_up(site) == [1] * ROWS


def test_a_load_without_rows_is_repeated_and_keeps_newer_values(tmp_path):
    """Takes 22 s, because the first load waits 16 s for a message."""
    with paced_site(tmp_path) as (site, proxy):
        proxy.rules = Rules(retained_for_wildcards=False)
        site.deploy(table=TABLE)
        wait_until(lambda: loads(site.cluster), what="the first load")
        send(site, "limit/0", {"tank": 0, "high": 2})
        send(site, "limit/1", None)
        proxy.rules = Rules()
        assert look_up(site) == [2] + [None] * (ROWS - 1)
        wait_until(lambda: sum(name.endswith("-load") for name, _ in proxy.connects) == 2, 60, "the repetition")
        wait_until(lambda: look_up(site) == [2, None] + [1] * (ROWS - 2), what="the rows")
        assert site.placement("table")["health"] == "healthy"


def test_a_repetition_for_another_table_revives_no_expired_row(tmp_path):
    """Takes 22 s, because the first load waits 16 s for further messages."""
    rule = (
        'stream Permit = P.from(paced, topic: "permit")\n'
        + LIMITS
        + 'stream Over = Level.from(paced, topic: "level").lookup(Permit, site: 1, keep: 5s)'
        '.lookup(Limits, tank, keep: 1h).to(mq, topic: "out/table", qos: 2, payload: [Permit.site, Limits.high])'
    )
    with paced_site(tmp_path) as (site, proxy):
        proxy.rules = Rules(retained_for_wildcards=False)
        send(site, "permit", {"site": 1}, retain=True)
        site.deploy(table=rule)
        wait_until(lambda: any("table=Permit rows=1" in line for line in loads(site.cluster)), what="the first load")
        proxy.rules = Rules()
        wait_until(lambda: sum(name.endswith("-load") for name, _ in proxy.connects) == 2, 60, "the repetition")
        wait_until(lambda: all(high for _, high in look_up(site)), what="the rows")
        assert look_up(site) == [[None, 1]] * ROWS


def test_an_alarm_drops_the_keys_that_an_empty_table_does_not_expect(tmp_path):
    """Takes 18 s, because the load waits 16 s for a message."""

    def alarm(expect):
        return (
            'stream Assets = Asset.from(mq, topic: "asset/+")\n'
            f'stream Silent = E.from(mq, topic: "in").partition_by(id).alarm(absent: 1s{expect})'
            '.to(mq, topic: "out/a", qos: 2, payload: [key, transition])'
        )

    with running(tmp_path) as site:
        site.deploy(a=alarm(""))
        send(site, "in", {"id": "old"})
        site.expect("a", [["old", "raised"]])
        site.add("a", alarm(", expect: Assets.id"))
        wait_until(lambda: len(site.results["a"]) > 1, 60, "the end of the load")
        send(site, "asset/new", {"id": "new"})
        site.expect("a", [["old", "raised"], ["old", "removed"], ["new", "raised"]])
        assert len(loads(site.cluster)) == 1


def test_a_successor_deletes_missing_rows_although_another_table_is_empty(tmp_path):
    """Takes 40 s, because each of the two loads waits 16 s for further messages."""
    program = 'stream Empty = Note.from(paced, topic: "note/+")\n' + TABLE
    with paced_site(tmp_path) as (site, proxy):
        proxy.rules = Rules()
        site.deploy(table=program.replace(".lookup(", ".lookup(Empty, tank).lookup("))
        wait_until(lambda: sum(name.endswith("-load") for name, _ in proxy.connects) == 2, 60, "the repetition")
        site.do("pause", "table")
        lose_sessions(site)
        wait_until(lambda: "inputs_lost" in str(site.placement("table")["conditions"]), 60, "the new session")
        send(site, "limit/0", {"tank": 0, "high": 1}, retain=True)
        site.fail_over("table")
        site.do("resume", "table")
        wait_until(lambda: look_up(site)[:2] == [1, None], 60, "the deletion", every=1)
