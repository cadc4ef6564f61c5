"""Tests subscription requests whose responses are late while inputs arrive."""
import contextlib
import socket
import time

import pytest

from tests.harness.broker import Bridge
from tests.harness.cluster import Cluster
from tests.harness.load import Source
from tests.harness.process import wait_until
from tests.harness.site import Site, rule
from tests.harness.stateful import SUMS, Results, deploy, pair, wait_in_sync, with_state_dirs
from tests.harness.strict_proxy import PUBLISH, SUBACK, read_packets

TIMED_OUT = "the subscription request timed out"
CATCHING_UP = "still receiving the queued inputs"
DIRECT = 'stream S = E.from(mq, topic: "in/x").to(mq, topic: "out/a", payload: [seq])'
CONNECTS_MAX = 16  # DATA_THREAD_CONNECTS_MAX


class SlowLink(Bridge):
    """Delays each input, and loses the next `lost_subacks` SUBACKs."""

    delay_s, lost_subacks = 0, 0

    def _forward(self, source, sink, is_to_target):
        if is_to_target:
            super()._forward(source, sink, is_to_target)
            return
        with contextlib.suppress(OSError):
            for head, body in read_packets(source):
                if head[0] >> 4 == PUBLISH:
                    time.sleep(self.delay_s)
                if head[0] >> 4 == SUBACK and self.lost_subacks > 0:
                    self.lost_subacks -= 1
                else:
                    sink.sendall(head + body)
            sink.shutdown(socket.SHUT_RDWR)


@pytest.fixture
def rig(tmp_path):
    """A running sum with a standby."""
    with with_state_dirs(Cluster(coordinators=1, workers=2, worker_flags=["--no-broker-stats"]), tmp_path) as cluster:
        link = SlowLink(cluster.broker.port).open()
        deploy(cluster, SUMS.replace('fives")', 'fives", qos: 2)'), {"port": str(link.port)})
        results, source = Results(cluster.broker.port, qos=2), Source(cluster.broker.port, ["in/0"])
        yield cluster, link, source, results
        source.close()
        results.close()
        link.cut()


def check_sums(source, results):
    assert results.wait_distinct(source.sent, silent_s=60)
    assert results.results["out/fives"] == [{"seq": n, "sum": n * (n + 1) // 2} for n in range(source.sent)]


def count_lines(cluster, *texts):
    return sum(all(text in line for text in texts) for worker in cluster.workers for line in worker.process.lines)


def queue_inputs(link, source, count, delay_s):
    link.cut()
    source.publish(count).wait_acked()
    link.delay_s = delay_s
    link.open()


def test_a_backlog_ahead_of_the_suback_causes_no_timeout_and_no_move(rig):
    """The backlog takes three response timeouts."""
    cluster, link, source, results = rig
    workers = pair(cluster)
    queue_inputs(link, source, 150, 0.1)
    check_sums(source, results)
    assert count_lines(cluster, TIMED_OUT) == 0 and pair(cluster) == workers


@pytest.fixture(params=[("a", 0.2), ("ab", 0.2), ("a", 1.5)], ids=["alone", "shared", "late-first-input"])
def restarted(request, tmp_path):
    """Rules whose workers have restarted. The backlog lasts for minutes, unless the test removes the link's delay."""
    names, delay_s = request.param
    cluster = with_state_dirs(Cluster(coordinators=1, workers=2, worker_flags=["--no-broker-stats"]), tmp_path)
    with cluster, Site(cluster) as site:
        link = SlowLink(cluster.broker.port).open()
        site.callback(link.cut)
        cluster.add_mqtt_connector(port=str(link.port))
        site.deploy(*names)
        link.delay_s = delay_s
        site.publish(600)
        site.restart_workers()
        yield site, link, names


def test_a_rule_that_starts_with_a_backlog_gets_a_standby(restarted):
    site, link, names = restarted
    wait_until(lambda: CATCHING_UP in str(site.placement("a")["error"]), what="the catch-up")
    wait_in_sync(site.cluster, "a")
    site.cluster.worker(site.placement("a")["worker_id"]).kill()
    link.delay_s = 0
    site.check(*names)


def test_an_edit_does_not_drop_the_backlog_of_a_rule_that_starts(restarted):
    """Repeats the edit, as `perun run --watch` does."""

    def refusal():
        refused = site.put("a", rule("a", "other"), "wait=0&skip_check=true")
        assert refused.status == 409
        return refused.json["error"]

    site, link, names = restarted
    wait_until(lambda: site.placement("a")["status"] != "Running", what="the loss of the primary")
    wait_until(lambda: "lags behind its broker" in refusal(), what="the catch-up")
    link.delay_s = 0
    site.check(*names)


@pytest.fixture
def direct():
    with Cluster(coordinators=1, workers=1, worker_flags=["--no-broker-stats"]) as cluster, Site(cluster) as site:
        link = SlowLink(cluster.broker.port).open()
        site.callback(link.cut)
        cluster.add_mqtt_connector(port=str(link.port))
        cluster.deploy("g", {"a": DIRECT})
        yield site, link


def drop_topic(site):
    return site.put("a", DIRECT.replace("in/x", "other"), "wait=0&skip_check=true")


def test_an_edit_lets_a_direct_rule_catch_up_after_its_start(direct):
    site, link = direct
    site.cluster.workers[0].kill()
    wait_until(lambda: site.cluster.events_of("worker_lost"), what="the loss of the worker")
    site.publish(100)
    link.delay_s = 0.005
    site.cluster.workers[0].start()
    wait_until(lambda: drop_topic(site).status == 200, what="the edit")
    wait_until(lambda: {seq for [seq] in site.results["a"]} == set(range(100)), what="all results")


def make_lag(site, link):
    def lags():
        return {"stalled", "falling_behind"} & {condition["type"] for condition in site.placement("a")["conditions"]}

    link.delay_s = 1
    site.publish(200)
    wait_until(lags, 60, "the lag")


def test_a_direct_rule_that_lags_accepts_only_a_narrower_filter(direct):
    def program(*topics):
        return "\n".join(DIRECT.replace("in/x", topic).replace("S =", f"S{i} =") for i, topic in enumerate(topics))

    site, link = direct
    site.add("a", program("in/+", "side"))
    make_lag(site, link)
    for topics in ["in/y"], ["side"], ["in/y", "side", "new"]:
        assert "lags behind its broker" in site.put("a", program(*topics), "wait=0&skip_check=true").json["error"]
    site.put("a", program("in/y", "side"), "wait=0&skip_check=true").require_success()
    wait_until(lambda: site.skipped("a"), 60, "the report")
    link.delay_s = 0
    site.send("in/y", {"seq": -1})
    wait_until(lambda: [-1] in site.results["a"], what="a result of the narrower filter")


@pytest.mark.parametrize("neighbor", [None, "in/x", "side"], ids=["direct", "shared-topic", "own-topic"])
def test_an_edit_during_an_outage_reports_the_skipped_inputs(direct, neighbor):
    site, link = direct
    program, feed = (rule("a"), "shared") if neighbor else (DIRECT, None)
    if neighbor:
        site.api.delete("pipeline-groups/g").require_success()
        programs = {"a": program, "b": rule("b", neighbor)}
        site.cluster.deploy("g", {name: {"source": source, "feed": feed} for name, source in programs.items()})
    link.cut()
    wait_until(lambda: "refused" in str(site.placement("a")["error"]), what="the outage")
    site.publish(100)
    for topic in "typo", "other":
        epoch = site.placement("a")["epoch"]
        site.put("a", program.replace("in/x", topic), "wait=0&skip_check=true", feed=feed).require_success()
        wait_until(lambda e=epoch: (p := site.placement("a"))["epoch"] > e and p["error"], what="the edit")
    link.open()
    site.wait_group()
    site.publish(7)  # These were never queued for the rule.
    wait_until(lambda: site.skipped("a") == 100, what="the report")
    assert site.results["a"] == [] and not (neighbor and site.skipped("b"))


def test_an_unreachable_source_does_not_hide_the_catch_up_of_another(direct):
    site, link = direct
    far = Bridge(site.cluster.broker.port).open()
    site.callback(far.cut)
    site.cluster.add_mqtt_connector("far", port=str(far.port), client_id="far")
    first = 'stream F = F0.from(far, topic: "far").to(mq, topic: "out/far")\n'
    site.add("b", first + rule("b"))
    far.cut()
    link.cut()
    site.publish(600)
    link.delay_s = 0.2
    link.open()
    wait_until(lambda: CATCHING_UP in str(site.placement("b")["error"]), what="the catch-up")
    refused = site.put("b", first + rule("b", "other"), "wait=0&skip_check=true")
    assert refused.status == 409 and "lags behind its broker" in refused.json["error"]
    link.delay_s = 0
    site.check("b")


def test_an_edit_does_not_drop_the_backlog_of_a_direct_rule_that_lags(direct):
    site, link = direct
    make_lag(site, link)
    refused = drop_topic(site)
    assert refused.status == 409 and "lags behind its broker" in refused.json["error"]
    site.cluster.workers[0].kill()  # The next assignment never reports the end of the condition.
    link.delay_s = 0
    site.cluster.workers[0].start()
    wait_until(lambda: drop_topic(site).status == 200, 60, "the edit")
    wait_until(lambda: {seq for [seq] in site.results["a"]} == set(range(200)), what="all results")


def test_a_lost_suback_times_out_although_inputs_arrive(rig):
    cluster, link, source, results = rig
    wait_in_sync(cluster)
    link.lost_subacks = 1
    queue_inputs(link, source, 1, 0)
    source.start(20)
    wait_until(lambda: count_lines(cluster, TIMED_OUT), 60, "a timeout")
    source.stop()
    check_sums(source, results)


@pytest.mark.parametrize("delay_s", [0.2, 1.5])  # The first input arrives before or after the check for slow attempts.
def test_backlogs_do_not_block_other_connection_attempts(delay_s):
    with Cluster(coordinators=1, workers=1, worker_flags=["--no-broker-stats", "--threads", "1"]) as cluster:
        link, source = SlowLink(cluster.broker.port).open(), Source(cluster.broker.port, ["in/0"])
        cluster.add_mqtt_connector(port=str(link.port))
        for i in range(CONNECTS_MAX + 1):
            cluster.deploy(f"g{i}", {"p": SUMS})
        queue_inputs(link, source, 1000, delay_s)
        wait_until(lambda: count_lines(cluster, "connector_state", CATCHING_UP) > CONNECTS_MAX, 60, "every pipeline")
        source.close()
        link.cut()
