"""Tests the dashboard in headless Chromium against a real cluster."""
import contextlib
import gzip
import itertools
import json
import os
import random
import re
import signal
import threading
import urllib.request

import pytest

from tests.api.scripted_worker import ScriptedWorker
from tests.harness import alarms, stateful
from tests.harness.browser import Page
from tests.harness.cluster import Cluster
from tests.harness.filters import deploy_filters, filter_program
from tests.harness.load import Source
from tests.harness.preload import HungDisk
from tests.harness.process import ROOT, wait_until
from tests.process.health.stalls_test import RARE_ELECTIONS, stall_a_follower

# JavaScript that returns, for each pipeline tile, its text and whether its worker is lost.
TILES = "[...document.querySelectorAll('.tile')].map(t => { const card = t.closest('.worker'); return [t.textContent, card.classList.contains('gone')]; })"


@pytest.fixture
def page(tmp_path):
    with Page(tmp_path) as opened:
        yield opened


def test_overview_shows_a_worker_failover(cluster, page):
    pairs = deploy_filters(cluster)
    source = Source(cluster.broker.port, list(pairs))
    source.start(200)
    try:
        page.open(f"{cluster.coordinators[0].url}/ui")
        page.wait_text("All 4 pipelines healthy", "h1")
        assert page.run("location.pathname") == "/ui/"
        assert page.run("document.querySelectorAll('.tile').length") == 4
        victim = next(w for w in cluster.workers if w.id == cluster.placements()["filters/p0"][0])
        victim.kill()
        page.wait_text(f"{victim.id} was lost", ".verdict")
        page.wait_text("failed over in", ".verdict")
        wait_until(
            lambda: not any(is_gone for _, is_gone in page.run(TILES)), 30, "all tiles to move to surviving workers"
        )
        page.wait_text("All 4 pipelines healthy", "h1")
        page.wait_text("after its last message", "#side")
        cluster.wait_leader().kill()  # If the leader served the page, the page must switch to another coordinator.
        page.wait_text("1 coordinator unreachable", "h1")
    finally:
        source.close()
    own_urls = [c.url + "/" for c in cluster.coordinators]
    assert [url for url in page.requests if not url.startswith(tuple(own_urls))] == []
    # Network errors are expected from the killed coordinator.
    assert [p for p in page.problems if p.get("entry", {}).get("source") != "network"] == []


def test_coordinator_with_a_hung_disk_is_named(page):
    cluster = Cluster(coordinators=3, workers=1, coordinator_flags=RARE_ELECTIONS)
    disks = {c: HungDisk(c) for c in cluster.coordinators}
    with cluster:
        page.open(f"{cluster.followers()[0].url}/ui")
        page.wait_text("Ready for the first pipeline", "h1")
        stalled = stall_a_follower(cluster, disks)
        page.wait_text(f"Coordinator {stalled.id} has a disk that does not complete writes")
        page.run("location.hash = '#/cluster'")
        page.wait_text("Check the disk of its data directory")
        page.open(f"{stalled.url}/ui")
        page.wait_text(f"The disk of coordinator {stalled.id} does not complete writes", "#notice")
        disks[stalled].release()


def test_outage_of_a_frozen_worker_counts_from_its_last_message(page):
    """The standby takes over before the worker is declared lost. Both events belong to one failover."""
    with Cluster(coordinators=1, workers=2, coordinator_flags=["--ping-misses", "25"]) as cluster:
        stateful.deploy(cluster)
        stateful.wait_in_sync(cluster)
        victim = cluster.worker(stateful.placement_of(cluster)[0])
        victim.process.freeze()
        kinds = ("worker_silent", "migration_completed", "worker_lost")
        silence, move, _ = (cluster.wait_events(kind)[0] for kind in kinds)
        outage_ms = silence["detail"]["silent_ms"] + move["detail"]["elapsed_ms"]
        page.open(f"{cluster.coordinators[0].url}/ui")
        page.wait_text("connection timed out", "#side")
        assert page.text("#side .loss b") == str(outage_ms) and "until g/p resumed" in page.text("#side")


def test_standbys_of_a_shared_feed_are_shown_through_a_failover(page):
    counter = 'stream S = R.from(mq, topic: "in").window(9).aggregate(n: count()).to(mq, topic: "out")'
    flags = ["--ping-misses", "1000", "--heartbeat-timeout", "600"]
    with Cluster(coordinators=1, workers=2, coordinator_flags=flags) as cluster:
        cluster.add_mqtt_connector()
        cluster.deploy("g", {f"p{n}": counter for n in range(16)})
        primary, standby = sorted(cluster.workers, key=lambda w: w.id != cluster.placements()["g/p0"][0])
        page.open(f"{cluster.coordinators[0].url}/ui")
        page.wait_text("Standbys in sync\n16 of 16", ".figures")
        assert page.wait_text("16 standbys, 16 in sync", ".worker:has(.standby)").startswith(standby.id)
        assert page.run("document.querySelector('.tiles:empty').checkVisibility()") is False
        assert page.texts(".standbys p a") == ["2 more"]
        page.review("standbys")
        page.click(".standbys p a")
        page.wait_text("16 standbys", "#standbys")
        assert page.texts(".standby") == [f"g/p{n} in sync" for n in range(16)]
        page.review("standbys-worker")
        page.click(".standby")
        page.wait_text(f"Standby on {standby.id}: in sync", "#standby")
        page.review("standbys-pipeline")

        primary.kill()
        page.wait_text("No standby (only one worker)", "#standby")
        page.click("a.brand")
        page.wait_text("Standbys in sync\n0 of 16", ".figures")
        assert page.texts(".standby") == []

        standby.process.freeze()  # The new primary cannot send its state.
        primary.start()
        assert page.wait_text("16 standbys, 0 in sync", ".worker:has(.standby)").startswith(primary.id)
        assert set(page.texts(".standby em")) == {"copying"}
        page.review("standbys-copying")
        standby.process.thaw()
        page.wait_text("Standbys in sync\n16 of 16", ".figures")
        cluster.coordinators[0].kill()
        page.wait_text("unknown", ".standby")


def test_page_opened_after_a_large_failover_shows_all_of_it(page):
    with Cluster(coordinators=1, workers=2, worker_flags=["--max-pipelines", "400"]) as cluster:
        assert cluster.api().post("workers/w2/drain").status in (200, 202)
        # Each migration adds two events, so the total exceeds the page's initial history request.
        deploy_filters(cluster, 310)
        assert cluster.api().post("workers/w2/undrain").status == 200
        wait_until(lambda: cluster.worker_states()["w2"] == "ready", 30, "w2 to accept pipelines again")
        cluster.worker("w1").kill()
        wait_until(
            lambda: len(cluster.api().get("events?last=1000&kind=migration_completed").json["events"]) == 310,
            60,
            "all migrations to complete",
        )
        page.open(f"{cluster.coordinators[0].url}/ui")
        page.wait_text("Its 310 pipelines failed over", ".verdict")
        page.wait_text("until all 310 pipelines resumed", "#side")
        assert "needs a worker" not in page.text("#now")
        page.run("location.hash = '#/g/filters'")
        page.wait_text("and 280 more", "#difference")
        assert (
            page.run(
                "document.querySelector('[data-all]').click(); document.querySelectorAll('.facts a, #difference h3').length"
            )
            == 620
        )


def test_page_reports_missing_failover_capacity_and_a_lost_majority(cluster, page):
    deploy_filters(cluster, 1)
    page.open(f"{cluster.coordinators[0].url}/ui")
    page.wait_text("1 pipeline healthy", "h1")
    holder = cluster.placements()["filters/p0"][0]
    for worker in sorted(cluster.workers, key=lambda w: w.id == holder):  # Kill the pipeline's worker last.
        worker.kill()
        wait_until(
            lambda w=worker: cluster.worker_states()[w.id] == "unhealthy", 30, "the worker to be marked unhealthy"
        )
    page.wait_text("No other worker could take over its pipeline", "body")
    for coordinator in cluster.coordinators[1:]:
        coordinator.kill()
    page.wait_text("1 of 3 reachable", "#notice")
    page.wait_text("pipeline status is unknown", "h1")


def test_page_that_cannot_fail_over_names_its_coordinator(cluster, page):
    host = f"127.0.0.1:{cluster.coordinators[0].port}"
    page("Network.setBlockedURLs", urls=[f"{other.url}/*" for other in cluster.coordinators[1:]])  # As with Compose.
    page.open(f"http://{host}/ui")
    page.wait_text("Ready for the first pipeline", "h1")
    cluster.coordinators[0].kill()
    page.wait_text(f"The coordinator at {host} has been unavailable", "#notice")
    error = page.run("import('./api.js').then(api => api.get('/workers')).catch(error => error.message)")
    assert error.startswith("No response from ") and host in error


def test_lost_broker_session_is_shown_everywhere_until_it_is_acknowledged(single, page):
    deploy_filters(single, 2)
    page.open(f"{single.coordinators[0].url}/ui")
    page.wait_text("healthy", "h1")
    single.broker.restart_empty()
    for name in "filters/p0", "filters/p1":
        page.wait_text(name, "[data-key=inputs_lost]")
    page.wait_text("2 of 2 pipelines degraded", "h1")
    page.wait_text("may have lost inputs", "#now")
    page.review("conditions")
    (condition, _) = (c for c in single.api().get("conditions").json["conditions"] if c["type"] == "inputs_lost")
    for screen in "pipelines", "graph", "g/filters", "p/filters/p0":
        page.run(f"location.hash = '#/{screen}'")
        for text in condition["problem"][1:], "degraded":
            page.wait_text(text, f"main.screen-{screen.split('/')[0]}")
    page.click("[data-acknowledge=inputs_lost]")
    page.wait_text("healthy", ".state")
    page.click(".brand")
    page.wait_text("1 of 2 pipelines degraded", "h1")
    page.click("[data-acknowledge=inputs_lost]")
    page.wait_text("All 2 pipelines healthy", "h1")


def test_broker_drops_of_several_pipelines_are_shown_once(page):
    with Cluster(coordinators=1, workers=1, coordinator_flags=["--ping-misses", "600"]) as cluster:
        settings = "max_queued_messages 1000\nsys_interval 1\nlog_type all\n"
        cluster.broker.config.write_text(
            re.sub("max_queued_messages .*", "", cluster.broker.config.read_text()) + settings
        )
        cluster.broker.restart()
        deploy_filters(cluster, 2, inflight="40")
        cluster.broker.process.wait_line("'$SYS/broker/publish/messages/dropped'")
        cluster.workers[0].process.freeze()
        source = Source(cluster.broker.port, ["in/0", "in/1"]).publish(6000)
        source.wait_acked()
        source.close()
        cluster.workers[0].process.thaw()
        page.open(f"{cluster.coordinators[0].url}/ui")
        page.wait_text("The broker of mq dropped messages", "h1")
        assert "filters/p0" not in page.wait_text("connector mq", "[data-key=broker_drops]")
        page.review("broker-drops")

        def is_acknowledged():
            page.run("document.querySelector('[data-acknowledge=broker_drops]')?.click()")
            return "broker_drops" not in str(cluster.api().get("conditions").json)

        wait_until(is_acknowledged, 30, "the acknowledgement", every=0.5)


def test_repeated_inputs_are_explained_on_the_pipeline_screen(single, page):
    single.add_mqtt_connector()
    numbered = filter_program("in/0", "out/0").replace('"in/0"', '"in/0", sequence: "seq"')
    single.deploy("g", {"p": numbered})
    page.open(f"{single.coordinators[0].url}/ui")
    source = Source(single.broker.port, [])
    for seq in 5, 6, 6, 7, 5, 8:
        source.client.publish("in/0", json.dumps({"event_type": "SensorReading", "seq": seq}), qos=1).wait_for_publish(
            10
        )
    source.close()
    wait_until(lambda: single.api().get("summary").json["events_in"] == 6, 60, "all inputs to be counted")
    page.click(".tile")
    page.wait_text("2 inputs arrived as a redelivery or with an old sequence number", "#repeated")
    page.review("repeated")
    assert single.api().get("workers/w1").json["memory_used_bytes"] > 1 << 20


def test_a_rule_shows_only_the_notes_that_apply_to_it(page):
    cluster = Cluster(coordinators=1, workers=1)
    cluster.broker.config.write_text(cluster.broker.config.read_text() + "sys_interval 0\n")
    with cluster:
        cluster.add_mqtt_connector()
        rule = 'stream S = E.from(mq, topic: "in")%s.to(mq, topic: "out")'
        cluster.deploy("d", {"direct": rule % ""})
        cluster.deploy("g", {"stateful": rule % ".aggregate(n: count())"})
        (worker,) = cluster.workers
        worker.process.freeze()
        alarms.publish(cluster, [{}] * 3, "in")
        worker.kill()
        worker.start()
        wait_until(lambda: "this is harmless" in str(cluster.api().get("conditions").json), 60, "the note on drops")
        page.open(f"{cluster.coordinators[0].url}/ui/#/p/d/direct")
        page.wait_text("3 inputs arrived as a redelivery", "#repeated")
        page.run("location.hash = '#/p/g/stateful'")
        page.wait_text("stateful", "h1")
        shown = page.wait_text("3 in, 3 out")
        assert "redelivery" not in shown and "cannot be detected" not in shown


def test_page_switches_away_from_a_frozen_coordinator(cluster, page):
    home = next(c for c in cluster.coordinators if c is not cluster.wait_leader())
    page.open(f"{home.url}/ui/#/cluster")
    page.wait_text("can tolerate 1 coordinator failure", "h1")
    home.process.freeze()
    page.wait_text("unreachable", f"[data-key=m{home.id}]")
    wait_until(
        lambda: page.text("#link") in [c.url.removeprefix("http://") for c in cluster.alive()],
        60,
        "the page to connect to another coordinator",
    )


def test_cluster_screen_shows_fault_tolerance_and_versions(page):
    with Cluster(coordinators=5, workers=1, broker=False) as cluster:
        page.open(f"{cluster.coordinators[0].url}/ui/#/cluster")
        page.wait_text("can tolerate 2 coordinator failures", "h1")
        page.wait_text("All nodes run version", ".verdict")
        capacity = {"cpu_cores": 1, "pipelines_running": 0, "max_pipelines": 1}
        late = {
            "worker_id": "late",
            "address": "http://127.0.0.1:9",
            "api_key": "",
            "capacity": capacity,
            "release": "0.0.1",
        }
        assert cluster.api().post("workers/register", late).status == 201
        page.wait_text("2 versions are running", ".verdict")
        page.wait_text("0.0.1 on late", ".verdict")
        lost = next(c for c in cluster.coordinators[1:] if c is not cluster.leader())
        lost.kill()
        page.wait_text("can tolerate 1 coordinator failure", "h1")
        page.wait_text("unreachable", f"[data-key=m{lost.id}]")
        page.wait_text(f"perun members remove {lost.id}", f"[data-key=m{lost.id}]")


WINDOW = 'stream W = SensorReading.from(mq, topic: "in/w").window(1000).aggregate(n: count()).to(mq, topic: "out/w")\n'
UNROUTABLE = 'stream N = SensorReading.from(mq, topic: "in/n").to(mq, topic: "out/${place}")\n'


def test_state_resets_and_dropped_outputs_are_shown_as_losses(page):
    with Cluster(
        coordinators=1, workers=2, coordinator_flags=["--state-wait", "0"], worker_flags=["--state-dir", "off"]
    ) as cluster:
        cluster.add_mqtt_connector()
        pipelines = [{"name": name, "source": source} for name, source in {"w": WINDOW, "n": UNROUTABLE}.items()]
        assert (
            cluster.api().post("pipeline-groups?wait=9", {"name": "g", "pipelines": pipelines}).json["status"]
            == "running"
        )
        page.open(f"{cluster.coordinators[0].url}/ui")
        page.wait_text("healthy", "h1")
        source = Source(cluster.broker.port, ["in/n"]).publish(3)
        page.wait_text("3 outputs", "[data-key=outputs_lost]")
        source.close()
        Source(cluster.broker.port, ["in/w"]).publish(3).close()
        survivor = next(w for w in cluster.workers if w.id != cluster.placements()["g/w"][0])
        wait_until(
            lambda: any(p["has_state"] for p in cluster.api().get("pipeline-groups/g").json["placements"]),
            30,
            "the pipeline to report state",
        )
        for worker in cluster.workers:  # Kill both workers, or the standby would take over with the state intact.
            worker.kill()
        survivor.start()
        page.wait_text("g/w", "[data-key=state_lost]")
        page.wait_text("3 outputs", "[data-key=outputs_lost]")  # The count must survive the loss of its worker.
        assert "healthy" not in page.text("h1")
        assert page.wait_text("g/w lost its state", "#now").count("may have the state did not return") == 1


@pytest.mark.parametrize(
    "screen, expected_text",
    [
        ("pipelines", "filters/p3"),
        ("p/filters/p0/inputs", "where(temperature > 50.0)"),
        ("deploy/filters/p0", "no changes"),
        ("connectors", "mq"),
        ("events", "Group filters was created"),
    ],
)
def test_every_screen_shows_the_cluster(deployed, page, screen, expected_text):
    page.open(f"{deployed.coordinators[0].url}/ui/#/{screen}")
    page.wait_text(expected_text)
    assert page.problems == []


@pytest.fixture(scope="module")
def deployed():
    with Cluster(coordinators=1, workers=1) as running:
        deploy_filters(running)
        yield running


def test_connectors_are_shown_before_the_history_has_loaded(deployed, page):
    page("Network.setBlockedURLs", urls=["*/events?last=*"])
    page.open(f"{deployed.coordinators[0].url}/ui/#/connectors")
    assert "mq" in page.wait_text("Brokers and services", "main")


def test_sample_program_deploys_unchanged(deployed, page):
    page.open(f"{deployed.coordinators[0].url}/ui/#/deploy")
    page.wait_text("no problems", "#check")
    page.wait_text("Pipeline hot: added", "#change")
    page.run("document.querySelector('#deploy').click()")
    page.wait_text("Deployed in", "#go")
    assert (
        deployed.api()
        .get("pipeline-groups/alerts")
        .json["sources"]["hot"]
        .startswith("# Forward readings above 50 degrees")
    )


def test_invalid_name_is_explained_and_a_connector_link_selects_its_row(deployed, page):
    page.open(f"{deployed.coordinators[0].url}/ui/#/deploy")
    page.wait_text("no problems", "#check")
    page.fill("#group", "炉 <b>")
    page.wait_text("name must match [A-Za-z0-9]", "#go")
    page.fill("#group", "oven")
    page.wait_text("This creates a new group", "#go")
    assert "must match" not in page.text("#go")
    page.run("location.hash = '#/connectors/mq'")
    page.wait_text("mq", "main [aria-current]")


def change_source(page, old, new):
    page.run(
        f"""(() => {{ const s = document.querySelector('#source'); s.value = s.value.replace('{old}', '{new}');
        s.dispatchEvent(new Event('input', {{bubbles: true}})); }})()"""
    )


def test_edit_and_rollback_ask_before_they_reset_state(single, page):
    api, source = single.api(), "stream Total = Pour.aggregate(s: sum(l), n: count())"
    api.post("pipeline-groups?wait=9", {"name": "g", "pipelines": [{"name": "p", "source": source}]})
    api.post("pipeline-groups/g/inject", {"event_type": "Pour", "fields": {"l": 3}})
    wait_until(lambda: api.get("pipeline-groups/g").json["placements"][0]["has_state"], 30, "state")
    page.open(f"{single.coordinators[0].url}/ui/#/deploy/g/p")
    page.wait_text("no changes")
    change_source(page, "sum(l)", "sum(ml)")
    page.wait_text("will be reset", "#change")
    for button, status, version in ("#stay", "Deploy changes", 1), ("#sure", "Deployed in", 2):
        page.run("document.querySelector('#deploy').click()")
        page.wait_text("the state of sum(l) in Total is reset", "dialog[open]")
        page.run(f"document.querySelector('{button}').click()")
        page.wait_text(status, "#go")
        assert api.get("pipeline-groups/g").json["version"] == version
    page.open(f"{single.coordinators[0].url}/ui/#/g/g")
    page.wait_text("create by anonymous", "#versions")
    page.run("document.querySelector('[data-version=\"1\"]').click()")
    page.wait_text("Roll back", "#back")
    page.run("document.querySelector('#back').click()")
    page.wait_text("the state of sum(ml) in Total is reset", "dialog[open]")
    page.run("document.querySelector('#sure').click()")
    page.wait_text("Version 1 restored as version 3", "#head")
    page.run("location.hash = '#/events'")
    page.wait_text("Group g was changed: p changed", "main")
    page.wait_text("earlier version: p changed", "main")


def test_rollback_asks_again_about_state_that_arises_during_its_question(single, page):
    def rules(stream):
        return [{"name": "p", "source": f"stream {stream} = Pour.aggregate(n: count())"}]

    api = single.api()
    for stream in "Old", "New":
        api.put("pipeline-groups/g?wait=9", {"pipelines": rules(stream)}).require_success()
    page.open(f"{single.coordinators[0].url}/ui/#/g/g")
    page.wait_text("create by anonymous", "#versions")
    page.run("document.querySelector('[data-version=\"1\"]').click()")
    for button, version in ("#stay", 2), ("#sure", 3):
        page.wait_text("Roll back", "#back")
        page.run("document.querySelector('#back').click()")
        page.wait_text("Roll back to version 1 of g?", "dialog[open]")
        assert "discards state" not in page.text("dialog[open]")
        api.post("pipeline-groups/g/inject", {"event_type": "Pour"}).require_success()
        wait_until(lambda: api.get("pipelines/g/p").json["has_state"], what="state")
        page.run("document.querySelector('#sure').click()")
        page.wait_text("the state of aggregate in New is discarded", "dialog[open]")
        page.run(f"document.querySelector('{button}').click()")
        wait_until(lambda: "Rolling back" not in page.text("#head"), what="the outcome")
        assert api.get("pipeline-groups/g").json["version"] == version
        api.post("pipeline-groups/g/reset-state?wait=9").require_success()


def test_editor_shows_why_an_edit_is_refused(single, page):
    single.add_mqtt_connector()
    single.add_mqtt_connector("down", port="1")
    single.deploy("g", {"p": 'stream S = E.from(mq, topic: "in").to(mq, topic: "out")'})
    page.open(f"{single.coordinators[0].url}/ui/#/deploy/g/p")
    page.wait_text("no changes")
    change_source(page, "to(mq", "to(down")
    wait_until(lambda: page.run("!document.querySelector('#deploy').disabled"), what="the button")
    page.run("document.querySelector('#deploy').click()")
    page.wait_text('connector "down": broker 127.0.0.1:1: connection refused', "#go")
    assert single.api().get("pipeline-groups/g").json["version"] == 1


def test_compile_error_is_shown_and_fixed_by_a_click(deployed, page):
    page.open(f"{deployed.coordinators[0].url}/ui/#/deploy/filters/p0")
    page.wait_text("no changes")
    change_source(page, ".where", ".wher")
    page.wait_text("unknown operator wher", "#check")
    assert page.run("document.querySelector('#deploy').disabled")
    page.run("document.querySelector('#check button').click()")
    page.wait_text("no changes")
    assert page.problems == []


def test_live_events_can_be_tested_before_deploying_a_change(deployed, page):
    page.open(f"{deployed.coordinators[0].url}/ui/#/deploy/filters/p1")
    page.wait_text("no changes")
    change_source(page, "50.0", "60.0")
    page.wait_text("Pipeline p1: changed and will restart. 3 other pipelines are not affected", "#change")
    assert page.run("[...document.querySelectorAll('.diff mark')].map(m => m.textContent)") == ["50", "60"]
    source = Source(deployed.broker.port, [])

    def publish_and_capture():
        page.run("document.querySelector('#events').value || document.querySelector('#take').click()")
        source.client.publish(
            "in/1", '{"event_type":"SensorReading","temperature":55.5,"note":"<script>alert(1)</script>"}', qos=1
        ).wait_for_publish(10)
        return "a different outcome" in page.text("#test")

    wait_until(publish_and_capture, 60, "live inputs to be tested")
    source.close()
    page.wait_text("filtered: temperature > 60.0 is false (temperature = 55.5)", "#test")
    page.wait_text("Deployed version: out: out/1", "#test")
    assert page.run("document.querySelectorAll('main script').length") == 0
    change_source(page, "60.0", "51.0")
    page.wait_text("outcomes unchanged", "#test")
    assert page.problems == []


def test_captured_inputs_are_tested_unchanged(single, page):
    """The input has spaces in its topic and line breaks in its payload."""
    single.add_mqtt_connector()
    program = 'stream S = R.from(mq, topic: "hall 2/+").where(t > 50).to(mq, topic: "out")'
    assert (
        single.api().put("pipeline-groups/blanks", {"pipelines": [{"name": "p", "source": program}]}).require_success()
    )
    page.open(f"{single.coordinators[0].url}/ui/#/deploy/blanks/p")
    page.wait_text("no changes")
    source = Source(single.broker.port, [])

    def publish_and_capture():
        page.run("document.querySelector('#events').value || document.querySelector('#take').click()")
        source.client.publish("hall 2/oven 1", '{\n "t": 7\n}\n', qos=1).wait_for_publish(10)
        return page.text(".tried")

    assert "filtered: t > 50 is false (t = 7)" in wait_until(publish_and_capture, 60, "live inputs to be tested")
    source.close()


def test_trace_shows_inputs_and_the_condition_that_filtered_them(single, page):
    deploy_filters(single, 1)
    page.open(f"{single.coordinators[0].url}/ui/#/p/filters/p0/inputs")
    page.wait_text("Waiting for the first input", "#trace")
    source = Source(single.broker.port, [])
    for payload in [
        '{"event_type":"SensorReading","temperature":20.5,"note":"<img src=x onerror=alert(1)>"}',
        '{"event_type":"SensorReading","temperature":75.5}',
        "no JSON",
    ]:
        source.client.publish("in/0", payload, qos=1).wait_for_publish(10)
    source.close()
    page.wait_text("filtered: temperature > 50.0 is false (temperature = 20.5)", "#trace")
    page.wait_text("rejected: invalid JSON", "#trace")
    page.wait_text("out: out/0", "#trace")
    page.wait_text("temperature was 20.5", "#reasons")
    page.wait_text("1 stopped here", "#program")
    page.wait_text("2 in, 1 out", "#program")
    # The one-line program is displayed with one row per operator.
    page.wait_text(".where(temperature > 50.0)", "#program .code > :nth-child(2)")
    assert "1 stopped here" in page.text("#program .code > :nth-child(2)") and "2 in, 1 out" in page.text(
        "#program .code > :nth-child(2)"
    )
    assert (
        page.run("document.querySelectorAll('#trace img').length") == 0
        and page.run("document.querySelectorAll('#trace li').length") == 3
    )
    for clicked, shown in (("[data-line]", 1), ("#line", 3), ("[data-outcome=filtered]", 1)):
        assert (
            page.run(f"document.querySelector('{clicked}').click(); document.querySelectorAll('#trace li').length")
            == shown
        ), clicked
    assert page.problems == []


def test_operator_counters_update_without_polling(single, page):
    deploy_filters(single, 2)
    page.open(f"{single.coordinators[0].url}/ui/")
    page.wait_text("healthy", "h1")
    source, sent = Source(single.broker.port, []), [0, 0]

    def is_quiet(n):
        before = len(page.requests)
        for _ in range(2):
            source.client.publish(
                f"in/{n}", '{"event_type":"SensorReading","temperature":75.5}', qos=1
            ).wait_for_publish(10)
            sent[n] += 1
            page.wait_text(f"{sent[n]} in, {sent[n]} out", "#program")
        return len(page.requests) == before

    for n in 0, 1:  # The event stream must follow the user from one pipeline's screen to the next.
        page.run(f"location.hash = '#/p/filters/p{n}/inputs'")
        page.wait_text(f"p{n}", "h1")
        page.wait_text("0 in, 0 out", "#program")
        wait_until(lambda n=n: is_quiet(n), 60, "two changes without a request")
    source.close()
    assert [url for url in page.requests if re.search(r"/pipelines/filters/p\d$", url)] == []
    assert page.problems == []


def test_trace_follows_a_failover_and_pauses_on_hover(page):
    with Cluster(coordinators=1, workers=2) as cluster:
        deploy_filters(cluster, 1)
        page.open(f"{cluster.coordinators[0].url}/ui/#/p/filters/p0/inputs")
        page.wait_text("Waiting for the first input", "#trace")
        victim, survivor = sorted(cluster.workers, key=lambda w: w.id != cluster.placements()["filters/p0"][0])
        victim.kill()
        page.wait_text(f"{victim.id} was lost. Resumed on {survivor.id}", "#trace")
        # Wait for the final layout. The header is taller until the pipeline is running.
        page.wait_text(f"healthy on {survivor.id}", "#head")
        # A pipeline without a valid input would also show the condition no_input there.
        source = Source(cluster.broker.port, [])
        source.client.publish("in/0", '{"temperature":61.25}', qos=1).wait_for_publish(10)
        page.wait_text("61.25", "#trace")
        page.wait_text("1 in, 1 out", "#head")
        wait_until(lambda: "no valid event" not in page.text("#head"), 60, "the condition to clear")
        box = page.run("document.querySelector('#trace').getBoundingClientRect().toJSON()")
        page(
            "Input.dispatchMouseEvent", type="mouseMoved", x=box["x"] + box["width"] / 2, y=box["y"] + box["height"] / 2
        )
        wait_until(
            lambda: page.run("document.querySelector('#trace').matches(':hover')"), 30, "the pointer on the list"
        )
        source.client.publish("in/0", '{"event_type":"Heartbeat"}', qos=1).wait_for_publish(10)
        source.close()
        page.wait_text("1 new", "#holding")
        page.wait_text("unmatched", "#outcomes")
        assert page.run("document.querySelector('#trace').getBoundingClientRect().y") == box["y"]
        assert "Heartbeat" not in page.text("#trace")
        page("Input.dispatchMouseEvent", type="mouseMoved", x=1, y=1)
        page.wait_text("unmatched: no stream reads event type Heartbeat", "#trace")


def test_group_screen_shows_versions_and_previews_a_rollback(deployed, page):
    api, hot = deployed.api(), filter_program("in/g", "out/g")
    for source in hot, "# <img src=x onerror=alert(1)>\n" + hot.replace("50.0", "60.0"):
        pipelines = [{"name": "hot", "source": source}, {"name": "same", "source": hot.replace("/g", "/s")}]
        assert api.put("pipeline-groups/versions", {"name": "versions", "pipelines": pipelines}).require_success()
        wait_until(lambda: api.get("pipeline-groups/versions").json["status"] == "running", 60, "the group to run")
    page.open(f"{deployed.coordinators[0].url}/ui/#/p/versions/hot")
    page.wait_text("version 2", ".facts")
    page.run("document.querySelector('.crumb a:last-child').click()")
    page.wait_text("update by anonymous", "#versions")
    page.wait_text("Pipeline hot: changed", "#difference")
    assert (
        "- stream Hot" in page.text(".diff")
        and "+ # <img" in page.text(".diff")
        and page.run("document.querySelectorAll('main img').length") == 0
    )
    page.run("document.querySelector('[data-version=\"1\"]').click()")
    page.wait_text("Roll back to version 1", "#difference")
    page.run("document.querySelector('#back').click()")
    page.wait_text("Pipeline hot: changed and will restart", "#confirm")
    assert "1 other pipeline is not affected" in page.text("#confirm")
    page.run("document.querySelector('#sure').click()")
    page.wait_text("Version 1 restored as version 3, running", "#head")
    page.wait_text("rollback by anonymous", "#versions")
    assert api.get("pipeline-groups/versions").json["sources"]["hot"] == hot
    page.run("location.hash = '#/events'")
    page.wait_text("Group versions was rolled back to an earlier version", "main")
    assert page.problems == []


def test_replicas_share_one_row_and_the_screen_follows_an_update(deployed, page):
    def put(limit):
        program = filter_program("in/r", "out/r").replace("50.0", limit)
        assert (
            deployed.api()
            .put("pipeline-groups/shared?wait=9", {"pipelines": [{"name": "many", "source": program, "replicas": 3}]})
            .require_success()
        )

    put("51.0")
    page.open(f"{deployed.coordinators[0].url}/ui/#/pipelines/shared")
    wait_until(lambda: page.text("#rows .why") == "3 replicas", 60, "one row for all replicas")
    assert page.run("[...document.querySelectorAll('#rows a')].map(a => a.textContent)") == ["shared/many"]
    page.run("document.querySelector('#rows a').click()")
    page.wait_text("many#2,", "#replicas")
    page.click(".tabs [href$=inputs]")
    page.wait_text("51.0", "#program")
    put("52.0")
    page.wait_text("52.0", "#program")
    assert page.problems == []


def test_editor_preserves_passwords_and_offers_completions(deployed, page):
    program = f'connector own = mqtt(host: "127.0.0.1", port: {deployed.broker.port}, password: "s3cret")\nstream A = B.from(own, topic: "in/own")'
    assert (
        deployed.api()
        .put("pipeline-groups/own?wait=9", {"pipelines": [{"name": "p", "source": program}]})
        .require_success()
    )
    page.open(f"{deployed.coordinators[0].url}/ui/#/deploy/own/p")
    page.wait_text("no changes")
    page.run("(s => { s.focus(); s.selectionStart = s.value.length; })(document.querySelector('#source'))")
    for typed, offered in (".w", "where window within"), ("x > 1).to(", "own mq"):
        page("Input.insertText", text=typed)
        assert page.text("#offers").startswith(offered.replace(" ", "\n"))
        page("Input.dispatchKeyEvent", type="keyDown", key="Tab", windowsVirtualKeyCode=9)
    page("Input.insertText", text=', topic: "out/own")')
    page.wait_text("Pipeline p: changed and will restart", "#change")
    page.run("document.querySelector('#deploy').click()")
    page.wait_text("Deployed in", "#go")
    edited = {
        "name": "own",
        "pipelines": [{"name": "p", "source": program + '.where(x > 1).to(own, topic: "out/own")'}],
    }
    assert deployed.api().post("explain", edited).json["changes"] is False
    built = re.findall(
        r'^X\(\w+, "(\w+)", \w+, true,', (ROOT / "common/vpl/syntax/operator_names.def").read_text(), re.M
    )
    standard = set(built) - {"filter", "having", "first", "watermark", "allowed_lateness", "context"}
    assert sorted(page.run("import('./vpl.js').then(vpl => vpl.OPERATORS)")) == sorted([*standard, "from"])
    assert page.problems == []


# JavaScript that simulates late responses. hold() delays the responses for matching URLs, and can turn them into
# errors. release() releases the responses and returns the requests, timers and redraws that they caused.
HOLD = """window.hold = (part, fails) => {
  const real = fetch, later = setTimeout, held = window.held = [], nextTask = () => new Promise(done => later(done));
  window.fetch = async (url, options) => {
    const response = await real(url, options);
    if (!url.includes(part)) return response;
    const body = await response.json();
    await new Promise(go => held.push(go));
    const { ok, status, headers } = response;
    return fails ? { ok: false, status: 500, headers, json: async () => ({ error: 'late' }) } : { ok, status, headers, json: async () => body };
  };
  window.release = async () => {
    const main = document.querySelector('main'), before = main.innerHTML, effects = [];
    window.fetch = url => effects.push(url) && new Promise(() => {});
    window.setTimeout = work => effects.push(`${work}`);
    for (const go of held) go();
    for (let i = 0; i < 1000; i++) await null;  // Run only microtasks, so that unrelated tasks cannot add effects.
    if (main.innerHTML !== before) effects.push('drawn');
    Object.assign(window, { fetch: real, setTimeout: later });
    await nextTask();
    return effects;
  };
}"""


@pytest.mark.parametrize("part, shown", [("/topology", "pipelines"), ("/connectors", "connectors")])
def test_stale_response_does_not_replace_a_newer_list(single, page, part, shown):
    def add(name):
        single.add_mqtt_connector(name)
        spec = {"name": name, "pipelines": [{"name": "p", "source": filter_program(f"in/{name}", f"out/{name}")}]}
        assert single.api().post("pipeline-groups?wait=9", spec).status == 201

    add("mq")
    page.open(f"{single.coordinators[0].url}/ui")
    page.wait_text("1 pipeline healthy", "h1")
    page.run("import('./store.js').then(store => { window.known = store.state; window.realFetch = fetch; })")
    wait_until(lambda: page.run("Boolean(known.connections)"), 60, "the event stream to open")
    page.run(f"{HOLD}; hold('{part}')")
    add("second")
    wait_until(lambda: page.run("held.length"), 60, "the response with two entries")
    page.run("window.fetch = realFetch; null")
    add("third")
    wait_until(lambda: page.run(f"known.{shown}.length") == 3, 60, "the list with three entries")
    assert page.run(f"release().then(() => known.{shown}.length)") == 3


# Each case lists the screen, the request whose response is delayed, and the button that sends the request.
LATE = [
    ("deploy/filters/p0", "/history", None),
    ("deploy/filters/p0", "/validate", None),
    ("deploy/filters/p0", "/explain", None),
    ("p/filters/p0", "/operators", None),
    ("g/filters", "/history", None),
    ("p/filters/p0/state", "/state", None),
    ("graph", "/graph", None),
    ("topics", "/connector-types", None),
    ("c/mq", "/connector-types", None),
    ("pipelines/worker:w1", "drain", "[data-act]"),
]


def test_response_is_ignored_after_leaving_its_screen(page):
    with Cluster(
        coordinators=1,
        workers=0,
        broker=False,
        coordinator_flags=["--ping-misses", "1000", "--heartbeat-timeout", "600"],
    ) as cluster, contextlib.closing(ScriptedWorker(cluster.coordinators[0], "w1")) as worker, contextlib.closing(
        ScriptedWorker(cluster.coordinators[0], "w2")
    ) as other:
        worker.join()
        other.join()
        cluster.add_mqtt_connector(url="mqtt://127.0.0.1:9")
        assert (
            cluster.api()
            .put("pipeline-groups/filters", {"pipelines": [{"name": "p0", "source": filter_program("in", "out")}]})
            .status
            == 201
        )
        page.open(f"{cluster.coordinators[0].url}/ui/#/connectors")
        page.wait_text("mq", "main.screen-connectors")
        page.run(HOLD)
        for (screen, part, button), fails in itertools.product(LATE, ("false", "true")):
            page.run(f"hold('{part}', {fails}); location.hash = '#/{screen}'")
            if button:
                wait_until(
                    lambda b=button: page.run(f"(b => (b?.click(), Boolean(b)))(document.querySelector('{b}'))"),
                    60,
                    button,
                )
                page.run("document.querySelector('#confirm[open] #sure')?.click()")
            wait_until(lambda: page.run("held.length"), 60, f"the response to {part}")
            page.run("location.hash = '#/connectors'")
            page.wait_text("mq", "main.screen-connectors")
            assert (page.run("release()"), page.problems) == ([], []), (screen, part, fails)


def test_event_data_and_names_are_html_escaped(deployed, page):
    api = deployed.api()
    assert (
        api.post(
            "connectors",
            {
                "name": "odd",
                "connector_type": "mqtt",
                "params": {"host": "<img src=x onerror=alert(1)>"},
                "description": "<b>bold</b>",
            },
        ).status
        == 201
    )
    page.open(f"{deployed.coordinators[0].url}/ui/#/connectors")
    page.wait_text("<b>bold</b>")
    assert page.run("document.querySelectorAll('main img, main b b').length") == 0
    program = filter_program("any/#", "out/any")
    assert api.put(
        "pipeline-groups/odd", {"name": "odd", "pipelines": [{"name": "any", "source": program}]}
    ).require_success()
    page.run("location.hash = '#/p/odd/any/inputs'")
    page.wait_text("Waiting for the first input", "#trace")
    source, markup = Source(deployed.broker.port, []), "<script>alert(1)</script>"
    source.client.publish(
        f"any/{markup}", json.dumps({"event_type": markup, "temperature": markup}), qos=1
    ).wait_for_publish(10)
    source.close()
    page.wait_text(f"any/{markup}", "#trace")
    assert page.run("document.querySelectorAll('main script').length") == 0
    assert page.problems == []


@pytest.mark.parametrize("file", ["deploy.js", "vpl.js"])  # The screen's module, and a module that it imports.
def test_screen_that_fails_to_load_shows_an_error_and_retries(deployed, page, file):
    page.open(f"{deployed.coordinators[0].url}/ui/")
    page.wait_text("Throughput", "main")
    page("Network.setBlockedURLs", urls=[f"*/{file}"])
    page.run("location.hash = '#/deploy'")
    page.wait_text("This screen cannot be loaded", "main h1")
    page("Network.setBlockedURLs", urls=[])
    page.wait_text("New pipeline", "main h1")


def test_page_does_not_reload_while_the_server_is_unavailable(deployed, page):
    url = f"{deployed.coordinators[0].url}/ui/"
    page.open(url)
    page.wait_text("Throughput", "main")
    page("Network.setBlockedURLs", urls=[url + "*"])
    page.run("window.isFirst = true; location.hash = '#/deploy'")
    wait_until(lambda: page.run("1") and page.requests.count(url) >= 3, 120, "two more requests for the page")
    assert page.run("window.isFirst") is True
    page.run("location.hash = '#/'")
    page.wait_text("Throughput", "main")


@pytest.mark.parametrize("screen", ["p", "g", "deploy", "pipelines"])
def test_names_in_the_url_are_html_escaped(deployed, page, screen):
    page.open(f"{deployed.coordinators[0].url}/ui/#/{screen}/%3Cimg%20src=x%20onerror=alert(1)%3E/x")
    if screen == "pipelines":
        page.wait_text("No pipeline matches.", "main")
        assert "<img" in page.run("document.querySelector('#q').value")
    else:
        page.wait_text("<img src=x onerror=alert(1)>", "main")
    assert page.run("document.querySelectorAll('main img').length") == 0


def test_api_key_is_requested_and_stored_only_in_the_tab(page):
    with Cluster(coordinators=1, workers=0, broker=False, key="secret") as guarded:
        page.open(f"{guarded.coordinators[0].url}/ui/")
        page.wait_text("This cluster requires an API key")
        page.wait_text("not signed in", "#link")
        assert page.run("(s => [s.opacity, s.filter])(getComputedStyle(document.querySelector('main')))") == [
            "1",
            "none",
        ]
        page.review("sign-in")
        page.run(
            "(() => { document.querySelector('form input').value = 'secret'; document.querySelector('form button').click(); })()"
        )
        page.wait_text("No workers yet")
        assert page.run("[document.cookie, localStorage.length, location.search]") == ["", 0, ""]


def test_non_ascii_key_is_reported_as_invalid_and_not_as_an_outage(page):
    with Cluster(coordinators=1, workers=0, broker=False, key="secret") as guarded:
        page.open(f"{guarded.coordinators[0].url}/ui/")
        page.wait_text("This cluster requires an API key")
        page.wait_text("not signed in", "#link")  # The status is rendered in the next animation frame.
        page.run(
            "(() => { document.querySelector('form input').value = '鍵'; document.querySelector('form button').click(); })()"
        )
        wait_until(lambda: "Invalid API key" in page.text("main") or page.text("#notice"), 120, "a response")
        page.wait_text("key rejected", "#link")
        assert page.text("#notice") == ""


def test_viewer_sees_outcomes_without_payloads_and_a_revoked_key_is_reported(page, tmp_path):
    keys = [{"key": "boss", "role": "admin", "name": "ann"}, {"key": "look", "role": "viewer", "name": "wall"}]
    path = tmp_path / "keys.json"
    path.write_text(json.dumps({"keys": keys}))
    with Cluster(coordinators=1, workers=1, key="boss", coordinator_flags=["--api-keys", str(path)]) as guarded:
        deploy_filters(guarded, 1)
        page.open(f"{guarded.coordinators[0].url}/ui/#/p/filters/p0/inputs")
        for key in "wrong", "look":
            page.wait_text("This cluster requires an API key")
            page.run(
                f"(() => {{ document.querySelector('form input').value = '{key}'; document.querySelector('form button').click(); }})()"
            )
            page.wait_text({"wrong": "Invalid API key", "look": "Waiting for the first input"}[key], "main")
        Source(guarded.broker.port, ["in/0"]).publish(1).close()
        page.wait_text("in/0", "#trace")
        assert "SensorReading" not in page.text("#trace")
        for tab, selector in ("results", "#results"), ("state", "#state"):
            page.click(f".tabs [href$={tab}]")
            page.wait_text("operator", selector)
        page.click("[data-operation=pause]")
        page.click("#sure")
        page.wait_text("Could not pause filters", "#toast")
        page.run("location.hash = '#/deploy/filters/p0'")
        page.wait_text("no problems", "#check")
        wait_until(
            lambda: "payloads and require an operator key" in page.text("#test") or page.click("#take"),
            120,
            "the capture to be refused",
            every=0.5,
        )
        page.run(
            """(e => { e.value = 'in/0 {"event_type":"SensorReading","temperature":1}'; e.dispatchEvent(new Event('input', {bubbles: true})); })
            (document.querySelector('#events'))"""
        )
        page.wait_text("filtered: temperature > 50.0 is false (temperature = 1)", "#test")
        path.write_text(json.dumps({"keys": keys[:1]}))
        guarded.coordinators[0].process.signal(signal.SIGHUP)
        page.wait_text("Your API key was rejected", "#notice")
        page.run("document.querySelector('#notice a').click()")
        page.wait_text("Invalid API key")


def test_malformed_url_is_handled(deployed, page):
    page.open(f"{deployed.coordinators[0].url}/ui/#/p/100%/x")
    page.wait_text("100%/x", "h1")
    page.run("document.querySelector('.jump').click()")
    assert page.run("[location.hash, document.activeElement.id]") == ["#/p/100%/x", "main"]


# A sample factory, used for accessibility checks and for the screenshots in the documentation
def rule(about, event, topic, condition, alarm):
    return f'# {about}\nstream Alarm = {event}.from(plant, topic: "{topic}")\n    .where({condition})\n    .to(plant, topic: "{alarm}")\n'


PLANT = {
    "ovens": {
        "hot": rule(
            "Ovens above 80 degrees, with the door shut.",
            "Oven",
            "ovens/+/state",
            "celsius > 80 and door == false",
            "alerts/ovens",
        ),
        "cold": rule("Ovens that cool down.", "Oven", "ovens/+/state", "celsius < 60", "alerts/ovens"),
        "average": """stream Average = Oven.from(plant, topic: "ovens/+/state").partition_by(topic(1)).window(1s)
            .aggregate(oven: topic(1), celsius: round(avg(celsius), 1)).to(plant, topic: "average/${oven}")""",
        "hourly": """stream Hourly = Average.from(plant, topic: "average/+").partition_by(oven).window(1h)
            .aggregate(oven, low: min(celsius), high: max(celsius), readings: count()).to(plant, topic: "hourly")""",
    },
    "press": {
        "pressure": rule(
            "Presses above 90 bar.", "Press", "press/+/state", "running == true and bar > 90", "alerts/press"
        ),
        "idle": rule("Presses that stand still.", "Press", "press/+/state", "running == false", "press/idle"),
    },
    "packing": {
        "jam": rule("Belts that jam.", "Belt", "packing/+/belt", "speed < 0.1", "alerts/packing"),
        "weight": rule("Boxes that are too light.", "Box", "packing/+/box", "grams < 480", "alerts/packing"),
    },
    "audit": {
        "doors": rule("Doors that are open.", "Door", "doors/+", "open == true", "audit/doors").replace(
            "from(plant", "from(gatehouse"
        )
    },
}


def publish_readings(client, stop_event):
    """Publishes simulated machine readings until the stop event is set."""
    rng = random.Random(7)
    while not stop_event.wait(0.04):
        n = rng.randrange(1, 9)
        for topic, event in (
            (
                f"ovens/{n}/state",
                {"event_type": "Oven", "celsius": round(rng.gauss(55 + 4 * n, 1), 1), "door": rng.random() < 0.1},
            ),
            (
                f"press/{n}/state",
                {"event_type": "Press", "bar": round(rng.gauss(84, 4), 1), "running": rng.random() < 0.9},
            ),
            (f"packing/{n}/belt", {"event_type": "Belt", "speed": round(rng.random(), 2)}),
            (f"packing/{n}/box", {"event_type": "Box", "grams": rng.randrange(470, 530)}),
        ):
            if rng.random() < 0.6:
                client.publish(topic, json.dumps(event), qos=1)


@pytest.fixture
def plant():
    """A cluster that runs the sample factory's rules under load. One of its brokers is unreachable."""
    cluster = Cluster(coordinators=3, workers=4)
    for worker, name in zip(cluster.workers, ("hall-a-1", "hall-a-2", "hall-b-1", "hall-b-2")):
        worker.id = name
    with cluster:
        cluster.add_mqtt_connector("plant")
        cluster.add_mqtt_connector("gatehouse", port="9")
        for group, sources in PLANT.items():
            pipelines = [{"name": name, "source": source} for name, source in sources.items()]
            assert cluster.api().post("pipeline-groups?wait=0", {"name": group, "pipelines": pipelines}).status == 201
        source, stop_event = Source(cluster.broker.port, []), threading.Event()
        publisher = threading.Thread(target=publish_readings, args=(source.client, stop_event))
        publisher.start()
        try:
            yield cluster
        finally:
            stop_event.set()
            publisher.join()
            source.close()


def accessibility_tree(page, screen):
    """Returns (role, name, heading level or pressed state) for each node of the accessibility tree, in reading order.
    Asserts that every control has a name."""
    nodes = {node["nodeId"]: node for node in page("Accessibility.getFullAXTree")["nodes"]}

    def walk(node):
        properties = {p["name"]: p["value"].get("value") for p in node.get("properties", [])}
        own = (
            []
            if node.get("ignored")
            else [
                (
                    node["role"]["value"],
                    node.get("name", {}).get("value", ""),
                    properties.get("level", properties.get("pressed")),
                )
            ]
        )
        return sum((walk(nodes[child]) for child in node.get("childIds", []) if child in nodes), own)

    parts = walk(next(iter(nodes.values())))
    assert [part for part in parts if part[0] in CONTROLS and not re.search(r"\w", part[1])] == [], screen
    return parts


CONTROLS = {"button", "combobox", "DisclosureTriangle", "image", "link", "option", "searchbox", "textbox"}
# JavaScript that lists the links that are next to other text and are not underlined.
PLAIN_LINKS = """[...document.querySelectorAll('main a:not(.button, .chip)')].filter(a =>
  [...a.parentNode.childNodes].some(n => n.nodeType === 3 && n.data.trim()) && !a.closest('h2')
  && getComputedStyle(a).textDecorationLine === 'none').map(a => a.outerHTML)"""
PICTURES = os.environ.get("PERUN_PICTURES")
# Each entry has a screen's route, text that appears once the screen has loaded, and an optional screenshot name and
# size.
SCREENS = [
    ("", "failed over in", ("overview", 1400, 900)),
    ("pipelines", "healthy\n8", None),
    ("p/ovens/hot/inputs", "celsius was", ("inputs", 1400, 700)),
    ("p/audit/doors/inputs", "Connector gatehouse", None),
    ("p/ovens/average", "Plot", ("results", 1400, 900)),
    ("p/ovens/hourly/state", "window, line", None),
    ("graph", "alerts/packing", ("graph", 1400, 800)),
    ("topics/plant/ovens%2F%23", "Create a rule", ("topics", 1400, 640)),
    ("c/plant", "Test connection", None),
    ("g/ovens", "Pipeline hot: added", None),
    ("deploy/ovens/hot", "a different outcome", ("change", 1200, 640)),
    ("deploy", "will run on hall-", None),
    ("connectors", "connection refused", None),
    ("events", "was lost", None),
    ("cluster", "rejoins automatically", None),
]


def test_every_screen_is_accessible_during_an_incident(plant, page):
    page.open(f"{plant.coordinators[0].url}/ui/")
    page.wait_text("1 of 9 pipelines failing", "h1")
    if PICTURES:
        page.run("new Promise(done => setTimeout(done, 50000))")  # Let the rate history fill up.
    plant.worker(plant.placements()["ovens/hot"][0]).kill()
    for screen, expected_text, picture in SCREENS:
        page.run(f"location.hash = '#/{screen}'")
        if screen == "deploy/ovens/hot":
            page.wait_text("no changes")
            change_source(page, "80 and", "70 and")
            wait_until(
                lambda s=expected_text: s in page.text("#test") or page.run("document.querySelector('#take').click()"),
                120,
                "live inputs to be tested",
                every=0.5,
            )
        page.wait_text(expected_text, "main")
        assert page.low_contrast_texts() == [], screen
        assert (
            page.run(
                "[...document.querySelectorAll('[id]')].filter(e => document.getElementById(e.id) !== e).map(e => e.id)"
            )
            == []
        ), screen
        assert "" not in page.texts("thead tr > *"), screen
        assert page.run(PLAIN_LINKS) == [], screen
        parts = accessibility_tree(page, screen)
        levels = [level for role, _, level in parts if role == "heading"]
        assert (
            levels[0] == 1
            and levels.count(1) == 1
            and all(after <= before + 1 for before, after in zip(levels, levels[1:]))
        ), (screen, levels)
        assert [role for role, _, _ in parts if role in ("banner", "navigation", "main")] == [
            "banner",
            "navigation",
            "main",
        ], screen
        if screen in ("", "pipelines"):
            assert any(role == "link" and name.startswith("ovens/cold") for role, name, _ in parts), screen
        if screen == "p/audit/doors/inputs":
            page.wait_text("Group audit was created", "#past")
        if screen == "p/ovens/hot/inputs":
            # The third line contains the condition.
            page.wait_text(" out", "#program .code > :nth-child(3) span.count")
        if screen == "pipelines":
            expected = {("button", "all 9", "true"), ("button", "healthy 8", "false"), ("columnheader", "Worker", None)}
            wait_until(
                lambda w=expected: w <= set(accessibility_tree(page, "pipelines")),
                60,
                "the pipeline list to reflect the failover",
            )
        page("Emulation.setDeviceMetricsOverride", width=360, height=700, deviceScaleFactor=1, mobile=False)
        wait_until(
            lambda: page.run("[innerWidth, document.documentElement.scrollWidth]") == [360, 360],
            30,
            f"{screen!r} to fit on a phone",
        )
        page("Emulation.clearDeviceMetricsOverride")
        if PICTURES and picture:
            page(
                "Emulation.setDeviceMetricsOverride",
                width=picture[1],
                height=picture[2],
                deviceScaleFactor=1,
                mobile=False,
            )
            page.run("new Promise(done => setTimeout(done, 9000))")  # Let the charts and the input list fill up.
            page.screenshot(ROOT / f"docs/pictures/{picture[0]}.png")
            page("Emulation.clearDeviceMetricsOverride")
        page.review(re.sub(r"%\w\w", "", screen).replace("/", "-") or "overview")
    page.run("document.querySelector('#find').click()")
    page.wait_text("select", "#palette")
    assert "combobox" in {role for role, _, _ in accessibility_tree(page, "find")}
    assert [p for p in page.problems if p.get("entry", {}).get("source") != "network"] == []


def fetch(url, **headers):
    with urllib.request.urlopen(
        urllib.request.Request(url, headers={k.replace("_", "-"): v for k, v in headers.items()}), timeout=10
    ) as response:
        return response.status, response.headers, response.read()


def test_static_files_support_gzip_and_etags(deployed):
    url = deployed.coordinators[0].url + "/ui/main.js"
    status, headers, plain = fetch(url)
    assert (status, headers["content-type"], headers["cache-control"]) == (
        200,
        "text/javascript; charset=utf-8",
        "no-cache",
    )
    assert (headers["x-content-type-options"], headers["referrer-policy"]) == ("nosniff", "no-referrer")
    assert len({fetch(coordinator.url + "/ui")[2] for coordinator in deployed.coordinators}) == 1
    policy = headers["content-security-policy"]
    assert "default-src 'none'" in policy and deployed.coordinators[0].url in policy
    _, headers, compressed = fetch(url, accept_encoding="gzip, deflate")
    assert headers["content-encoding"] == "gzip" and gzip.decompress(compressed) == plain
    with pytest.raises(urllib.error.HTTPError) as unchanged:
        fetch(url, if_none_match=headers["etag"])
    assert unchanged.value.code == 304
