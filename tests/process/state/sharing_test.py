"""Tests that each pipeline of a shared feed gets the results that it would get alone, whatever its neighbors do."""
import collections
import contextlib
import functools
import itertools
import json

import pytest

from tests.harness.broker import Bridge
from tests.harness.cli import perun
from tests.harness.cluster import Cluster
from tests.harness.preload import faulty_sin
from tests.harness.process import free_port, wait_until
from tests.harness.site import Site, rule, sums
from tests.harness.stateful import with_state_dirs
from tests.harness.strict_proxy import StrictProxy
from tests.harness.webhook import Webhook


def lost(site, name, kind="inputs_lost"):
    return sum(c["count"] for c in site.placement(name)["conditions"] if c["type"] == kind)


def lose_sessions(site):
    with site.resubscribing():
        site.cluster.broker.restart_empty()


@contextlib.contextmanager
def running(folder, **options):
    with with_state_dirs(Cluster(coordinators=1, **{"workers": 2, **options}), folder) as cluster:
        cluster.add_mqtt_connector()
        with Site(cluster) as site:
            yield site
        assert cluster.events_of("state_lost") == []
        assert not [line for worker in cluster.workers for line in worker.process.lines if "diverged" in line]


@pytest.fixture
def site(tmp_path):
    with running(tmp_path) as made:
        yield made


def indirect(site, proxy=Bridge):
    """Adds the connector "far", which reaches the broker through the returned proxy."""
    made = proxy(site.cluster.broker.port).open()
    site.cluster.add_mqtt_connector("far", port=str(made.port))
    return made


# ---- A rule fails alone ----


def test_refused_subscription_fails_one_rule_until_the_broker_allows_it(site):
    proxy = indirect(site, StrictProxy)
    proxy.forbidden = {"in/#", "secret"}
    secret = rule("secret", "secret", source="far") + '\nstream T = E.from(far, topic: "in/x")'
    programs = {"a": rule("a", source="far"), "b": rule("b", source="far"), "secret": secret}
    site.put_group(programs, "wait=0")
    wait_until(lambda: 'topic filter "secret"' in str(site.placement("secret")["error"]), what="the refusal")
    site.cluster.wait_running(["g/a", "g/b"])
    with site.traffic():
        proxy.forbidden.remove("secret")
        site.cluster.wait_running()
        assert site.put("wide", rule("wide", "in/#", source="far"), "wait=0").status == 200
        wait_until(lambda: 'topic filter "in/#"' in str(site.placement("wide")["error"]), what="the second refusal")
        proxy.forbidden.remove("in/#")
        site.cluster.wait_running()
    site.assert_shared()
    site.check("a", "b")


def test_narrower_rules_run_while_the_broker_refuses_the_widest_filter(site):
    def status(name):
        return site.placement(name)["status"]

    proxy = indirect(site, StrictProxy)
    site.deploy(a=rule("a", source="far"), wide=rule("wide", "in/#", source="far"))
    proxy.forbidden = {"in/#"}
    site.fail_over()
    wait_until(lambda: "in/#" in str(site.placement("wide")["error"]), what="the refusal")
    wait_until(lambda: (status("a"), status("wide")) == ("Running", "Failed"), what="the narrower subscription")
    with site.traffic():
        proxy.forbidden = set()
        site.cluster.wait_running()
    site.check("a")


def test_invalid_program_and_unreachable_sink_fail_one_rule(site):
    site.cluster.add_mqtt_connector("far", port=str(free_port()))
    site.deploy("a", "b")
    with site.traffic():
        assert "Pipeline 'bad' does not compile" in site.put("bad", "stream S = (").json["error"]
        site.put("bad", rule("bad", sink="far"), "wait=0").require_success()
        wait_until(lambda: "connection refused" in str(site.placement("bad")["error"]), what="the error")
        site.assert_shared()
    site.check("a", "b")
    assert site.placement("a")["health"] == "healthy"


@pytest.mark.parametrize("fault", [1, 3], ids=["crash", "loop"])
def test_first_crash_quarantines_one_rule(tmp_path, fault):
    with running(tmp_path, workers=3, env=faulty_sin(), worker_flags=["--watchdog-timeout", "3"]) as site:
        site.deploy("a", bad=rule("bad", operators=".where(sin(x ?? 0) >= 0)"), c=rule("c"))
        site.publish()
        site.publish(1, x=fault)
        site.publish()
        site.check("a", "c")
        assert site.placement("bad")["status"] == "Quarantined"
        site.add("bad", rule("bad", operators=".where(seq >= 0)"))
        site.check("bad")
        assert sum(worker.is_alive() for worker in site.cluster.workers) == 2


def test_full_buffer_discards_only_the_inputs_of_the_paused_rule(site):
    site.deploy("a", "b", fields={"buffer": "1MiB"})
    site.do("pause", "b")
    for step in range(6):
        site.publish(100, padding="x" * 4000)
        site.check("a")
        if step == 4:
            site.fail_over()
    site.do("resume", "b")
    wait_until(lambda: lost(site, "b") and len(site.results["b"]) + lost(site, "b") == site.sent, what="the count")
    site.check("b", since=lost(site, "b"))
    assert lost(site, "a") == 0


def burst(name, count):
    """Each message on big/NAME sends `count` results of 1 kB to the connector NAME."""
    return (
        f'stream S = E.from(mq, topic: "big/{name}").select(parts: range({count})).unnest(parts)'
        f'.emit(seq: value, name: "{name}", padding: "{"x" * 1000}").to({name})'
    )


@pytest.mark.parametrize("status", [200, 503], ids=["healthy_sink", "sink_down_and_restart"])
def test_burst_of_a_neighbor_costs_a_smaller_backlog_nothing(site, status):
    hook = site.enter_context(Webhook(lambda _: status))
    site.cluster.add_connector("a", "http", {"url": hook.url, "batch": "500"})
    site.deploy("b", a=burst("a", 6000), fields={"buffer": "4MiB", "feed": "f"})
    site.do("pause", "b")
    site.publish(150, padding="x" * 4000)
    site.client.publish("big/a", "{}", 1).wait_for_publish()
    wait_until(lambda: lost(site, "a", "outputs_lost") or len(hook.events()) == 6000, what="the burst", every=0.2)
    if status != 200:
        site.client.publish("big/a", "{}", 1).wait_for_publish()
        site.restart_workers()
    site.do("resume", "b")
    site.check("b")


def test_full_buffer_discards_the_outputs_of_a_rule_that_cannot_start(tmp_path):
    def is_counted(name, count):
        return len({e["seq"] for e in hook.events() if e["name"] == name}) + lost(site, name, "outputs_lost") == count

    is_up, token = False, tmp_path / "secrets" / "token"
    token.parent.mkdir()
    token.write_text("secret")
    with running(tmp_path, workers=1, worker_flags=["--secrets-dir", token.parent]) as site:
        hook = site.enter_context(Webhook(lambda _: 200 if is_up else 503))
        site.cluster.add_connector("a", "http", {"url": hook.url, "batch": "500"})
        site.cluster.add_connector("bad", "http", {"url": hook.url, "batch": "500", "token": "file:token"})
        programs = {"a": burst("a", 3000), "bad": burst("bad", 3400), "c": rule("c")}
        site.cluster.deploy("g", {name: {"source": s, "buffer": "4MiB", "feed": "f"} for name, s in programs.items()})
        site.client.publish("big/bad", "{}", 1)
        site.publish(1)
        site.check("c")
        token.unlink()
        site.restart_workers()
        wait_until(lambda: "token" in str(site.placement("bad")["error"]), what="the missing secret")
        site.client.publish("big/a", "{}", 1)
        site.cluster.workers[0].process.wait_line("will not reach their sink pipeline=g/bad")
        site.publish(1)
        site.check("c")
        is_up = True
        token.write_text("secret")
        wait_until(lambda: is_counted("bad", 3400) and is_counted("a", 3000), 60, "the counts", every=0.1)


# ---- Subscriptions ----


@pytest.mark.parametrize("version", ["5", "3.1.1"])
def test_each_rule_gets_a_retained_message_once(site, version):
    site.cluster.add_mqtt_connector("v", version=version)
    site.publish(1, "in/x", retain=True)
    site.publish(1, "in/y", retain=True)
    site.deploy(a=rule("a", source="v"), other=rule("other", source="v"))
    site.add("b", rule("b", source="v"))
    site.add("wide", rule("wide", "in/#", source="v"))
    site.fail_over()
    site.add("b", rule("b", "in/+", source="v"))
    site.restart_workers()
    site.publish(1, retain=True)
    site.expect("a", sums([0, 2]))
    site.check("b", "wide")
    site.assert_shared()


def test_paused_rule_gets_retained_messages_in_order_of_arrival(site):
    bridge = indirect(site)
    site.publish(1, retain=True)
    site.deploy(a=rule("a", source="far"), other=rule("other", source="far"))
    site.check("a")
    site.api.post("pipeline-groups/g/pause?wait=9", {}).require_success()
    site.add("b", rule("b", source="far"))
    site.do("pause", "b")
    site.api.post("pipeline-groups/g/resume?wait=9", {}).require_success()
    site.publish(3, retain=True)
    site.check("a")
    site.fail_over()
    site.cluster.wait_standbys("g")
    bridge.cut()
    lose_sessions(site)
    site.publish(1, retain=True)
    bridge.open()
    site.check("a")
    site.do("resume", "b")
    site.check("b")


def test_rule_that_is_down_when_the_session_is_lost_gets_retained_messages_after_a_takeover(site):
    proxy = indirect(site, StrictProxy)
    both = rule("b", "in/y", source="far") + '\nstream T = E.from(far, topic: "in/x")'
    site.deploy(a=rule("a", source="far"), b=both)
    proxy.cut()
    proxy.forbidden = {"in/y"}
    lose_sessions(site)
    site.publish(1, "in/y", retain=True)
    proxy.open()
    wait_until(lambda: "in/y" in str(site.placement("b")["error"]), what="the refusal")
    site.publish(1)
    site.check("a", since=1)
    site.fail_over()
    proxy.forbidden = set()
    site.expect("b", sums([0]))


@pytest.mark.parametrize("neighbors", [(), ("b",)], ids=["alone", "shared"])
def test_paused_rule_reloads_its_table_after_a_lost_session_and_a_takeover(site, neighbors):
    bridge = indirect(site)
    source = (
        'stream Limits = L.from(far, topic: "limit")\n'
        'stream S = E.from(far, topic: "in/x").lookup(Limits, k).emit(row: Limits.seq)'
        '.to(mq, topic: "out/a", qos: 2, payload: row)'
    )
    site.publish(1, "limit", retain=True, k=1)
    site.deploy(a=source, **{name: rule(name, source="far") for name in neighbors})
    site.publish(1, k=1)
    site.expect("a", [0])
    site.do("pause", "a")
    bridge.cut()
    lose_sessions(site)
    site.publish(1, "limit", retain=True, k=1)
    bridge.open()
    wait_until(lambda: site.cluster.events_of("session_lost"), what="the new session")
    wait_until(lambda: site.placement("a")["error"] is None, what="the subscription")
    site.fail_over()
    site.do("resume", "a")
    wait_until(lambda: site.placement("a")["status"] == "Running", what="the rule to run")
    site.publish(1, k=1)
    site.expect("a", [0, 2])


def test_each_rule_publishes_its_own_dead_letters(site):
    topics = {"a": "in/x", "b": "in/#"}
    site.deploy(**{n: f'stream S = E.from(mq, topic: "{t}", dead_letter: "out/{n}")' for n, t in topics.items()})
    site.client.publish("in/y", "1", 1)
    site.client.publish("in/x", "2", 1)
    site.expect("a", [2])
    site.expect("b", [1, 2])


MIXED_PAYLOADS = {  # The events of type E in each payload.
    b'{"a":1,"b":2,"o":{"a":3,"b":4,"o":{"a":5}},"c":6}': [
        {"a": 1, "b": 2, "o": {"a": 3, "b": 4, "o": {"a": 5}}, "c": 6}
    ],
    b'{"a":7,"b":8,"o":{"a":9,"b":1,"o":{"a":2}},"c":3}': [
        {"a": 7, "b": 8, "o": {"a": 9, "b": 1, "o": {"a": 2}}, "c": 3}
    ],
    b'{"a":1,"\\u0061":"x","o":{"a":1},"o":{"b":[2]}}': [{"a": "x", "o": {"b": [2]}}],
    b'[{"a":1,"o":{"b":2}},{"b":3}]': [{"a": 1, "o": {"b": 2}}, {"b": 3}],
    b'{"type":"E","data":{"a":4}}': [{"a": 4, "data": {"a": 4}}],
    b'{"type":"other","data":{"a":5}}': [{"data": {"a": 5}}],
    b'{"event_type": "Other", "a":6}': [],
    b'{"a":"\xff"}': [],
    b'{"a":1': [],
}


def test_rules_read_their_own_fields_from_one_scan(site):
    def program(name):
        source = f'stream S = E.from(mq, topic: "in/x").emit(v: {paths[name]}, n: (prev(n) ?? 0) + 1)'
        return f'{source}.to(mq, topic: "out/{name}", qos: 2, payload: [n, v])'

    def publish():
        for payload, events in MIXED_PAYLOADS.items():
            site.client.publish("in/x", payload, 1)
            for event, (name, path) in itertools.product(events, paths.items()):
                value = functools.reduce(lambda parent, key: (parent or {}).get(key), path.split("."), event)
                expected[name].append([len(expected[name]) + 1, value])

    def check():
        for name in paths:
            site.expect(name, expected[name])

    paths = dict(zip("abcdefghij", ["a", "b", "c", "o", "o.a", "o.b", "o.o.a", "data.a", "a", "missing"]))
    expected = collections.defaultdict(list)
    site.deploy(**{name: program(name) for name in paths})
    site.assert_shared()
    publish()
    site.do("pause", "a")
    publish()
    site.do("resume", "a")
    check()
    # The last payloads have no results, so their counts are published separately.
    worker, count = site.cluster.worker(site.placement("j")["worker_id"]), 2 * (len(MIXED_PAYLOADS) + 1)
    wait_until(lambda: worker.metric("perun_pipeline_events_in_total", pipeline="j") == count, what="the counters")
    paths["b"] = "o.o"
    site.add("b", program("b"))
    publish()
    check()
    site.fail_over()
    publish()
    check()


# ---- Rules on different topics ----


def test_rules_on_different_topics_get_only_their_own_messages_while_filters_change(site):
    def publish_all(*topics):
        for topic in topics:
            sent[topic] += range(site.sent, site.sent + 5)
            site.publish(5, f"own/{topic}", retain=True)

    sent = collections.defaultdict(list)
    publish_all("p", "q", "late", "moved")
    sent = collections.defaultdict(list, {topic: numbers[-1:] for topic, numbers in sent.items()})
    forward = '\nstream F = E.from(mq, topic: "in/x").to(mq, topic: "mid/a", qos: 2)'
    own = {name: rule(name, f"own/{name}") for name in ("p", "q", "gone")}
    site.deploy(a=rule("a") + forward, p=own["p"], next=rule("next", "mid/a"), q=own["q"], gone=own["gone"])
    placements = site.cluster.placements_of("g")
    assert len({p["feed_id"] for p in placements.values()} - {None}) == 2
    assert len({p["worker_id"] for p in placements.values()}) == 2
    assert placements["a"]["feed_id"] == placements["next"]["feed_id"]
    site.publish()
    publish_all("p", "q")
    site.add("late", rule("late", "own/late"))
    site.api.delete("pipelines/g/gone?wait=9").require_success()
    site.expect("q", sums(sent["q"]))
    site.add("q", rule("q", "own/moved"))
    site.expect("q", sums(sent["q"] + sent["moved"]))
    before = sent.pop("q")
    site.fail_over()
    site.publish()
    publish_all("p", "q", "late", "moved", "gone")
    own_numbers = {n for numbers in sent.values() for n in numbers} | set(before) | set(range(20))
    for name in ("a", "next"):
        site.expect(name, sums([n for n in range(site.sent) if n not in own_numbers]))
    for name in ("p", "late"):
        site.expect(name, sums(sent[name]))
    site.expect("q", sums(before + sent["moved"]))
    assert site.results["gone"] == []


@pytest.mark.parametrize("neighbors", ["", "b"], ids=["alone", "shared"])
def test_an_edit_drops_the_topics_of_a_paused_rule_only_with_consent(site, neighbors, tmp_path):
    site.deploy(*neighbors, a=rule("a", "in/+"))
    site.do("pause", "a")
    site.publish(5)
    site.send("in/y", {"seq": 100})
    assert site.put("a", rule("a", "in/#")).status == 200
    for refused in (
        site.put("a", rule("a")),
        site.put_group({name: rule(name) for name in neighbors + "a"}),
        site.api.post("pipeline-groups/g/rollback", {"version": 1}),
    ):
        assert refused.status == 409 and 'is paused, and the edit drops topics of "in/#"' in refused.json["error"]
    (tmp_path / "a.vpl").write_text(rule("a"))
    apply = site.cluster, "apply", tmp_path / "a.vpl", "--group", "g"
    assert "--discard-backlog" in perun(*apply).stderr
    assert site.api.get("pipeline-groups/g").json["version"] == 2
    assert perun(*apply, "--discard-backlog").returncode == 0
    site.do("resume", "a")
    site.send("in/x", {"seq": 5})
    site.expect("a", sums(range(6)))
    wait_until(lambda: site.skipped("a") == 1, what="the report of the skipped input")


def check_edit_without_workers(site, is_primary_last):
    primary = site.placement("a")["worker_id"]
    workers = sorted(site.cluster.workers, key=lambda worker: (worker.id == primary) == is_primary_last)
    for count, worker in enumerate(workers, 1):
        worker.kill()
        wait_until(lambda n=count: len(site.cluster.events_of("worker_lost")) >= n, what=f"the loss of {worker.id}")
    site.publish(5)
    refused = site.put("a", rule("a", "other"))
    assert refused.status == 409 and "has no worker" in refused.json["error"]
    for worker in workers:
        worker.start()


@pytest.mark.parametrize("is_primary_last", [False, True])
@pytest.mark.parametrize("neighbors", ["", "b"], ids=["alone", "shared"])
def test_an_edit_without_workers_does_not_drop_the_inputs_at_the_broker(site, neighbors, is_primary_last):
    site.deploy("a", *neighbors)
    check_edit_without_workers(site, is_primary_last)
    site.check("a", *neighbors)


def test_an_edit_without_workers_does_not_drop_the_inputs_of_a_direct_rule(site):
    site.cluster.deploy("g", {"a": 'stream S = E.from(mq, topic: "in/x").to(mq, topic: "out/a", payload: [seq])'})
    check_edit_without_workers(site, is_primary_last=True)
    site.expect("a", [[seq] for seq in range(5)])


def test_an_edit_after_a_power_cut_does_not_drop_the_inputs_at_the_broker(site):
    """The coordinator returns first, and its saved state shows a running rule."""
    site.deploy("a")
    for node in site.cluster.coordinators + site.cluster.workers:
        node.kill()
    site.publish(5)
    site.cluster.coordinators[0].start()
    site.cluster.wait_leader()
    refused = site.put("a", rule("a", "other"), "skip_check=true")
    assert refused.status == 409 and 'the edit drops topics of "in/x"' in refused.json["error"]
    for worker in site.cluster.workers:
        worker.start()
    site.check("a")


def test_undoing_a_refused_wider_filter_keeps_the_queued_inputs(site):
    indirect(site, StrictProxy).forbidden = {"in/#"}
    narrow = rule("a", source="far")
    site.deploy(a=narrow, b=rule("b", source="far"))
    site.put("a", rule("a", "in/#", source="far"), "wait=0&skip_check=true").require_success()
    wait_until(lambda: 'topic filter "in/#"' in str(site.placement("a")["error"]), what="the refusal")
    site.publish(5)
    wait_until(lambda: b'"records":5,' in site.api.get("metrics").body, what="the backlog")
    assert "topics that it still reads are kept" in site.put("a", narrow).json["error"]
    site.put("a", narrow, "wait=9&discard_backlog=true").require_success()
    site.check("a", "b")


def test_a_connector_drops_the_default_topic_of_a_paused_rule_only_with_consent(site, tmp_path):
    site.cluster.add_mqtt_connector("plant", topic="in/x")
    site.deploy(a=rule("a", source="plant").replace(', topic: "in/x"', ""))
    site.do("pause", "a")
    params = {**site.api.get("connectors/plant").json["params"], "topic": "in/y"}
    connector = {"name": "plant", "connector_type": "mqtt", "params": params}
    (tmp_path / "plant.json").write_text(json.dumps({"connectors": [connector]}))
    apply = site.cluster, "apply", tmp_path / "plant.json"
    assert 'is paused, and the edit drops topics of "in/x"' in perun(*apply).stderr
    assert perun(*apply, "--discard-backlog").returncode == 0
    assert site.api.get("connectors/plant").json["params"]["topic"] == "in/y"


@pytest.mark.parametrize("connector", [{}, {"version": "3.1.1"}, {"client": "paho"}], ids=["5", "3.1.1", "paho"])
def test_a_single_rule_gets_only_the_new_retained_messages_of_a_changed_filter(site, connector):
    def change(topic, *new):
        site.add("a", rule("a", topic, source="plant"))
        expected.extend(new)
        site.expect("a", sums(expected))
        expected.append(expected[-1] + 1)
        site.send("in/x", {"seq": expected[-1]}, retain=True)
        site.expect("a", sums(expected))

    site.cluster.add_mqtt_connector("plant", **connector)
    site.send("in/x", {"seq": 100}, retain=True)
    site.send("in/y/z", {"seq": 200}, retain=True)
    site.deploy(a=rule("a", "in/+", source="plant"))
    expected = []
    change("in/+", 100)
    change("in/#", 200)
    change("+/x")
    site.send("in/y/z", {"seq": 300}, retain=True)
    change("in/#", 300)


def test_paused_rule_queues_no_messages_of_other_topics(site):
    site.deploy("a", quiet=rule("quiet", "rare"), fields={"buffer": "1MiB", "feed": "all"})
    site.do("pause", "quiet")
    site.publish(1, "rare")
    for step in range(6):
        site.publish(100, padding="x" * 4000)
        site.check("a", since=1)
        if step == 4:
            site.fail_over()
    site.restart_workers()
    site.publish(1, "rare")
    site.do("resume", "quiet")
    site.expect("quiet", sums([0, 601]))
    assert lost(site, "quiet") == 0


# ---- A single rule gets a neighbor ----


def test_second_rule_neither_strands_nor_reorders_the_results_of_the_first(site):
    def backlog():
        return sum(entry["records"] for entry in site.api.get("pipelines/g/a").json.get("backlogs", []))

    def identity():
        return [site.placement("a")[field] for field in ("pipeline_id", "epoch", "feed_id")]

    with Webhook() as web:
        bridge = Bridge(web.port).open()
        site.cluster.add_connector("web", "http", {"url": f"http://127.0.0.1:{bridge.port}/"})
        site.deploy(a=rule("a") + "\nstream Copy = S.to(web)")
        bridge.cut()
        site.publish(100)
        wait_until(lambda: backlog() == 100, what="the backlog")
        before = identity()
        with site.traffic():
            site.add("b")
            site.add("c")
        assert identity() == before
        assert site.placement("b")["feed_id"] == site.placement("c")["feed_id"] != site.placement("a")["feed_id"]
        site.api.put(
            "connectors/web", {"name": "web", "connector_type": "http", "params": {"url": web.url}}
        ).require_success()
        site.publish()
        site.check("a")
        wait_until(lambda: len(web.events()) >= site.sent, what="the results at the corrected address")
        assert [[event["seq"], event["sum"]] for event in web.events()] == sums(range(site.sent))


def test_single_rule_that_gets_a_feed_name_moves_with_its_state(site):
    site.publish(1, retain=True)
    site.deploy("a")
    site.publish()
    site.check("a")
    assert site.put("a", rule("a"), feed="named").json["code"] == "confirmation_required"
    site.add("a", query="wait=9&allow_duplicates=true", feed="named")
    wait_until(lambda: len(site.api.get("pipeline-groups/g").json["placements"]) == 1, what="the move")
    site.add("b", rule("b", "in/y"), feed="named")
    site.assert_shared()
    site.fail_over()
    site.publish()
    site.check("a")


# ---- Operations on one rule ----


def test_reset_restore_and_move_affect_one_rule(site):
    site.deploy("a", "b", "c")
    site.publish(3)
    site.check("b")
    checkpoint = site.api.post("pipelines/g/b/checkpoint", {}).json
    site.do("reset-state", "b")
    site.publish(2)
    site.expect("b", sums(range(3)) + sums([3, 4]))
    placement = site.placement("b")
    worker = site.cluster.worker(placement["worker_id"])
    worker.api.post(f"{placement['pipeline_id']}/restore", {"checkpoint": checkpoint["checkpoint"]}).require_success()
    for name in "bc":
        site.add(name, query="wait=9&allow_duplicates=true", feed="other")
        wait_until(lambda: len(site.api.get("pipeline-groups/g").json["placements"]) == 3, what="the move")
    assert site.placement("a")["feed_id"] != site.placement("b")["feed_id"] == site.placement("c")["feed_id"]
    site.publish(1)
    site.expect("b", sums(range(3)) + sums([3, 4]) + [[5, 8]])
    site.check("a", "c")


def test_hundred_rules_fill_one_slot_and_survive_a_drain_and_a_restart(tmp_path):
    names = ["a", *(f"r{number}" for number in range(99))]
    with running(tmp_path, workers=3, worker_flags=["--max-pipelines", "1"]) as site:
        site.deploy(*names)
        site.assert_shared()
        site.publish(2)
        site.api.post(f"workers/{site.placement('a')['worker_id']}/drain", {}).require_success()
        site.publish(2)
        site.check(*names)
        site.cluster.wait_standbys("g")
        site.restart_workers()
        site.publish(2)
        site.check(*names)
