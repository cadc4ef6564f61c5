"""The dashboard in a real browser, on a real cluster."""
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
from tests.harness.browser import Page
from tests.harness.cluster import Cluster
from tests.harness.load import Source
from tests.harness.process import ROOT, wait_until
from tests.process.conftest import deploy_filters, filter_program

# For each tile: the worker whose card it lies in, and whether that worker is gone.
TILES = "[...document.querySelectorAll('.tile')].map(t => { const card = t.closest('.worker'); return [t.textContent, card.classList.contains('gone')]; })"


@pytest.fixture
def page(tmp_path):
    with Page(tmp_path) as opened:
        yield opened


def test_a_killed_worker_is_a_sentence_and_its_pipelines_travel(cluster, page):
    pairs = deploy_filters(cluster)
    source = Source(cluster.broker.port, list(pairs))
    source.start(200)
    try:
        page.open(f"{cluster.coordinators[0].url}/ui")
        page.wait_text("All 4 pipelines run", "h1")
        assert page.run("location.pathname") == "/ui/"
        assert page.run("document.querySelectorAll('.tile').length") == 4
        victim = next(w for w in cluster.workers if w.id == cluster.placements()["filters/p0"][0])
        victim.kill()
        page.wait_text(f"{victim.id} was lost", ".verdict")
        page.wait_text("elsewhere after", ".verdict")
        wait_until(lambda: not any(is_gone for _, is_gone in page.run(TILES)), 30, "every tile on a living worker")
        wait_until(lambda: page.text(".figures div:nth-child(3)").split()[:2] == ["Lost", "0"], 60, "the counters, which come after the history")
        page.wait_text("after its last sign of life", "#side")
        cluster.wait_leader().kill()                              # whoever served the page: another coordinator answers it from now on
        page.wait_text("1 coordinator away", "h1")
    finally:
        source.close()
    ours = [c.url + "/" for c in cluster.coordinators]
    assert [url for url in page.requests if not url.startswith(tuple(ours))] == []
    assert [p for p in page.problems if p.get("entry", {}).get("source") != "network"] == []       # the killed one was heard of


def test_who_comes_after_a_large_loss_reads_the_whole_story(page):
    with Cluster(coordinators=1, workers=2, worker_flags=["--max-pipelines", "400"]) as cluster:
        assert cluster.api().post("workers/w2/drain").status in (200, 202)
        deploy_filters(cluster, 310)                                  # two events of each move: more than a page asks for at first
        assert cluster.api().post("workers/w2/undrain").status == 200
        wait_until(lambda: cluster.worker_states()["w2"] == "ready", 30, "w2 to take pipelines again")
        cluster.worker("w1").kill()
        wait_until(lambda: len(cluster.api().get("events?last=1000&kind=migration_completed").json["events"]) == 310, 60, "the moves")
        page.open(f"{cluster.coordinators[0].url}/ui")
        page.wait_text("its 310 pipelines ran elsewhere", ".verdict")
        page.wait_text("until all 310 pipelines ran again", "#side")
        assert "looks for a worker" not in page.text("#now")
        page.run("location.hash = '#/g/filters'")
        page.wait_text("and 280 more", "#difference")
        assert page.run("document.querySelector('[data-all]').click(); document.querySelectorAll('.facts a, #difference h3').length") == 620


def test_what_nobody_can_take_over_and_who_cannot_be_elected_is_said(cluster, page):
    deploy_filters(cluster, 1)
    page.open(f"{cluster.coordinators[0].url}/ui")
    page.wait_text("The pipeline runs", "h1")
    holder = cluster.placements()["filters/p0"][0]
    for worker in sorted(cluster.workers, key=lambda w: w.id == holder):                  # the one that has it last
        worker.kill()
        wait_until(lambda w=worker: cluster.worker_states()[w.id] == "unhealthy", 30, "the loss")
    page.wait_text("no other worker can take its pipeline", "body")
    for coordinator in cluster.coordinators[1:]:
        coordinator.kill()
    page.wait_text("1 of 3 answer", "#notice")
    page.wait_text("what runs is not known", "h1")


def test_inputs_that_a_broker_forgot_are_not_called_kept(single, page):
    deploy_filters(single, 2)
    page.open(f"{single.coordinators[0].url}/ui")
    page.wait_text("No input lost", ".verdict")
    single.broker.restart_empty()
    page.wait_text("Inputs may be lost", "h1")
    page.wait_text("of 2 pipelines", ".verdict")
    assert "No input lost" not in page.text(".verdict")
    page.wait_text("may have lost inputs", "#now")


def test_inputs_that_come_again_are_counted_as_doubled(single, page):
    single.add_mqtt_connector()
    numbered = filter_program("in/0", "out/0").replace('"in/0"', '"in/0", sequence: "seq"')
    assert single.api().post("pipeline-groups?wait=9", {"name": "g", "pipelines": [{"name": "p", "source": numbered}]}).json["status"] == "running"
    page.open(f"{single.coordinators[0].url}/ui")
    source = Source(single.broker.port, [])
    for seq in 5, 6, 6, 7, 5, 8:
        source.client.publish("in/0", json.dumps({"event_type": "SensorReading", "seq": seq}), qos=1).wait_for_publish(10)
    source.close()
    wait_until(lambda: single.api().get("summary").json["events_in"] == 6, 60, "all inputs to be counted")
    page.wait_text("Doubled\n2\n", ".figures")
    assert single.api().get("workers/w1").json["memory_used_bytes"] > 1 << 20


def test_a_page_leaves_a_coordinator_that_stands_still(cluster, page):
    home = next(c for c in cluster.coordinators if c is not cluster.wait_leader())
    page.open(f"{home.url}/ui/#/cluster")
    page.wait_text("one more may fail", "h1")
    home.process.freeze()
    page.wait_text("away", f"[data-key=m{home.id}]")
    wait_until(lambda: page.text("#link") in [c.url.removeprefix("http://") for c in cluster.alive()], 60, "the page to name another one")


def test_who_leads_how_many_may_fail_and_which_versions_run(page):
    with Cluster(coordinators=5, workers=1, broker=False) as cluster:
        page.open(f"{cluster.coordinators[0].url}/ui/#/cluster")
        page.wait_text("2 more may fail", "h1")
        page.wait_text("All run version", ".verdict")
        capacity = {"cpu_cores": 1, "pipelines_running": 0, "max_pipelines": 1}
        late = {"worker_id": "late", "address": "http://127.0.0.1:9", "api_key": "", "capacity": capacity, "version": "0.0.1"}
        assert cluster.api().post("workers/register", late).status == 201
        page.wait_text("2 versions run", ".verdict")
        page.wait_text("0.0.1 on late", ".verdict")
        lost = next(c for c in cluster.coordinators[1:] if c is not cluster.leader())
        lost.kill()
        page.wait_text("one more may fail", "h1")
        page.wait_text("away", f"[data-key=m{lost.id}]")
        page.wait_text(f"perun members remove {lost.id}", f"[data-key=m{lost.id}]")


WINDOW = 'stream W = SensorReading.from(mq, topic: "in/w").window(1000).aggregate(n: count()).to(mq, topic: "out/w")\n'
NOWHERE = 'stream N = SensorReading.from(mq, topic: "in/n").to(mq, topic: "out/${place}")\n'


def test_windows_that_died_and_outputs_that_nobody_has_are_lost(page):
    with Cluster(coordinators=1, workers=2) as cluster:
        cluster.add_mqtt_connector()
        pipelines = [{"name": name, "source": source} for name, source in {"w": WINDOW, "n": NOWHERE}.items()]
        assert cluster.api().post("pipeline-groups?wait=9", {"name": "g", "pipelines": pipelines}).json["status"] == "running"
        page.open(f"{cluster.coordinators[0].url}/ui")
        page.wait_text("No input lost", ".verdict")
        source = Source(cluster.broker.port, ["in/n"]).publish(3)
        page.wait_text("3 events lost", "h1")
        source.close()
        Source(cluster.broker.port, ["in/w"]).publish(3).close()
        heir = next(w for w in cluster.workers if w.id != cluster.placements()["g/w"][0])
        wait_until(lambda: any(p["has_state"] for p in cluster.api().get("pipeline-groups/g").json["placements"]), 30, "the window to be known")
        for worker in cluster.workers:                                    # with one alone its standby would go on
            worker.kill()
        heir.start()
        page.wait_text("1 pipeline began anew", ".verdict")
        page.wait_text("3 events lost", "h1")                             # also when the one that counted them is gone
        assert "No input lost" not in page.text(".verdict")
        assert page.wait_text("g/w began anew", "main").count("the worker that had it is gone") == 1


@pytest.mark.parametrize("screen, sees", [("pipelines", "filters/p3"), ("p/filters/p0", "where(temperature > 50.0)"), ("deploy/filters/p0", "same as what runs"),
                                          ("connectors", "mq"), ("events", "Group filters was created")])
def test_every_screen_shows_the_cluster(deployed, page, screen, sees):
    page.open(f"{deployed.coordinators[0].url}/ui/#/{screen}")
    page.wait_text(sees)
    assert page.problems == []


@pytest.fixture(scope="module")
def deployed():
    with Cluster(coordinators=1, workers=1) as running:
        deploy_filters(running)
        yield running


def test_connectors_are_known_before_the_history_is(deployed, page):
    page("Network.setBlockedURLs", urls=["*/events?last=*"])
    page.open(f"{deployed.coordinators[0].url}/ui/#/connectors")
    assert "mq" in page.wait_text("Brokers and services", "main")


def test_a_first_program_can_be_deployed_as_it_stands(deployed, page):
    page.open(f"{deployed.coordinators[0].url}/ui/#/deploy")
    page.wait_text("no problems", "#check")
    page.wait_text("goes to w1", "#place")
    page.run("document.querySelector('#deploy').click()")
    page.wait_text("Runs after", "#go")
    assert deployed.api().get("pipeline-groups/alerts").json["sources"]["hot"].startswith("# Keep what is hot")


def test_a_name_that_cannot_be_is_refused_in_words_and_a_link_leads_to_its_connector(deployed, page):
    page.open(f"{deployed.coordinators[0].url}/ui/#/deploy")
    page.wait_text("no problems", "#check")
    for name, selector, said in ("炉 <b>", "#go", "name must match [A-Za-z0-9]"), ("oven", "#place", "goes to w1"):
        page.run(f"(e => {{ e.value = '{name}'; e.dispatchEvent(new Event('input', {{bubbles: true}})); }})(document.querySelector('#group'))")
        page.wait_text(said, selector)
    assert "must match" not in page.text("#go")
    page.run("location.hash = '#/connectors/mq'")
    page.wait_text("mq", "main [aria-current]")


def change_source(page, old, new):
    page.run(f"""(() => {{ const s = document.querySelector('#source'); s.value = s.value.replace('{old}', '{new}');
        s.dispatchEvent(new Event('input', {{bubbles: true}})); }})()""")


def test_a_mistake_is_shown_in_its_line_and_mended_by_a_click(deployed, page):
    page.open(f"{deployed.coordinators[0].url}/ui/#/deploy/filters/p0")
    page.wait_text("same as what runs")
    change_source(page, ".where", ".wher")
    page.wait_text("no operator wher", "#check")
    assert page.run("document.querySelector('#deploy').disabled")
    page.run("document.querySelector('#check button').click()")
    page.wait_text("same as what runs")
    assert page.problems == []


def test_events_are_tried_before_a_change_is_deployed(deployed, page):
    page.open(f"{deployed.coordinators[0].url}/ui/#/deploy/filters/p1")
    page.wait_text("same as what runs")
    change_source(page, "50.0", "60.0")
    page.wait_text("Pipeline p1: changes, and starts anew on w1. 3 other pipelines are not touched", "#change")
    assert page.run("[...document.querySelectorAll('.diff mark')].map(m => m.textContent)") == ["50", "60"]
    source = Source(deployed.broker.port, [])

    def publish_until_taken():
        page.run("document.querySelector('#events').value || document.querySelector('#take').click()")
        source.client.publish("in/1", '{"event_type":"SensorReading","temperature":55.5,"note":"<script>alert(1)</script>"}', qos=1).wait_for_publish(10)
        return "otherwise than now" in page.text("#try")
    wait_until(publish_until_taken, 60, "live inputs to be tried")
    source.close()
    page.wait_text("no: temperature > 60.0 is false (temperature = 55.5)", "#try")
    page.wait_text("now: out: out/1", "#try")
    assert page.run("document.querySelectorAll('main script').length") == 0
    change_source(page, "60.0", "51.0")
    page.wait_text("as now", "#try")
    assert page.problems == []


def test_live_inputs_are_tried_as_they_came(single, page):
    """Blanks in a topic, and lines in a payload."""
    single.add_mqtt_connector()
    program = 'stream S = R.from(mq, topic: "hall 2/+").where(t > 50).to(mq, topic: "out")'
    assert single.api().put("pipeline-groups/blanks", {"pipelines": [{"name": "p", "source": program}]}).taken()
    page.open(f"{single.coordinators[0].url}/ui/#/deploy/blanks/p")
    page.wait_text("same as what runs")
    source = Source(single.broker.port, [])

    def publish_until_taken():
        page.run("document.querySelector('#events').value || document.querySelector('#take').click()")
        source.client.publish("hall 2/oven 1", '{\n "t": 7\n}\n', qos=1).wait_for_publish(10)
        return page.text(".tried")
    assert "no: t > 50 is false (t = 7)" in wait_until(publish_until_taken, 60, "live inputs to be tried")
    source.close()


def test_inputs_are_shown_with_what_stops_them(single, page):
    deploy_filters(single, 1)
    page.open(f"{single.coordinators[0].url}/ui/#/p/filters/p0")
    page.wait_text("Waiting for the first input", "#trace")
    source = Source(single.broker.port, [])
    for payload in ['{"event_type":"SensorReading","temperature":20.5,"note":"<img src=x onerror=alert(1)>"}', '{"event_type":"SensorReading","temperature":75.5}', "no JSON"]:
        source.client.publish("in/0", payload, qos=1).wait_for_publish(10)
    source.close()
    page.wait_text("no: temperature > 50.0 is false (temperature = 20.5)", "#trace")
    page.wait_text("rejected: no JSON", "#trace")
    page.wait_text("out: out/0", "#trace")
    page.wait_text("temperature was 20.5", "#reasons")
    page.wait_text("1 end here", "#program")
    page.wait_text("2 in, 1 out", "#program")
    page.wait_text(".where(temperature > 50.0)", "#program .code > :nth-child(2)")          # one line, and a row for each of its operators
    assert "1 end here" in page.text("#program .code > :nth-child(2)") and "2 in, 1 out" in page.text("#program .code > :nth-child(2)")
    assert page.run("document.querySelectorAll('#trace img').length") == 0 and page.run("document.querySelectorAll('#trace li').length") == 3
    for clicked, shown in (("[data-line]", 1), ("#line", 3), ("[data-fate=no]", 1)):
        assert page.run(f"document.querySelector('{clicked}').click(); document.querySelectorAll('#trace li').length") == shown, clicked
    assert page.problems == []


def test_the_counters_of_operators_change_while_the_screen_asks_for_nothing(single, page):
    deploy_filters(single, 2)
    page.open(f"{single.coordinators[0].url}/ui/")
    page.wait_text("No input lost", "main")
    source, sent = Source(single.broker.port, []), [0, 0]

    def is_quiet(n):
        before = len(page.requests)
        for _ in range(2):
            source.client.publish(f"in/{n}", '{"event_type":"SensorReading","temperature":75.5}', qos=1).wait_for_publish(10)
            sent[n] += 1
            page.wait_text(f"{sent[n]} in, {sent[n]} out", "#program")
        return len(page.requests) == before
    for n in 0, 1:                                                    # the stream goes along from screen to screen
        page.run(f"location.hash = '#/p/filters/p{n}'")
        page.wait_text(f"p{n}", "h1")
        page.wait_text("0 in, 0 out", "#program")
        wait_until(lambda n=n: is_quiet(n), 60, "two changes without a request")
    source.close()
    assert [url for url in page.requests if re.search(r"/pipelines/filters/p\d$", url)] == []
    assert page.problems == []


def test_a_trace_goes_along_with_its_pipeline_and_stands_still_under_the_pointer(page):
    with Cluster(coordinators=1, workers=2) as cluster:
        deploy_filters(cluster, 1)
        page.open(f"{cluster.coordinators[0].url}/ui/#/p/filters/p0")
        page.wait_text("Waiting for the first input", "#trace")
        victim, heir = sorted(cluster.workers, key=lambda w: w.id != cluster.placements()["filters/p0"][0])
        victim.kill()
        page.wait_text(f"{victim.id} was lost; runs on {heir.id}", "#trace")
        page.wait_text(f"runs on {heir.id}", "#head")                  # until then it says more, and the list stands lower
        box = page.run("document.querySelector('#trace').getBoundingClientRect().toJSON()")
        page("Input.dispatchMouseEvent", type="mouseMoved", x=box["x"] + box["width"] / 2, y=box["y"] + box["height"] / 2)
        wait_until(lambda: page.run("document.querySelector('#trace').matches(':hover')"), 30, "the pointer on the list")
        source = Source(cluster.broker.port, [])
        source.client.publish("in/0", '{"event_type":"Heartbeat"}', qos=1).wait_for_publish(10)
        source.close()
        page.wait_text("1 new", "#holding")
        page.wait_text("not taken", "#fates")
        assert page.run("document.querySelector('#trace').getBoundingClientRect().y") == box["y"]
        assert "Heartbeat" not in page.text("#trace")
        page("Input.dispatchMouseEvent", type="mouseMoved", x=1, y=1)
        page.wait_text("not taken: its type is Heartbeat, no stream names it", "#trace")


def test_a_group_shows_its_versions_and_goes_back_after_saying_what_will_happen(deployed, page):
    api, hot = deployed.api(), filter_program("in/g", "out/g")
    for source in hot, "# <img src=x onerror=alert(1)>\n" + hot.replace("50.0", "60.0"):
        pipelines = [{"name": "hot", "source": source}, {"name": "same", "source": hot.replace("/g", "/s")}]
        assert api.put("pipeline-groups/versions", {"name": "versions", "pipelines": pipelines}).taken()
        wait_until(lambda: api.get("pipeline-groups/versions").json["status"] == "running", 60, "the group to run")
    page.open(f"{deployed.coordinators[0].url}/ui/#/p/versions/hot")
    page.wait_text("version 2", ".facts")
    page.run("document.querySelector('.crumb a:last-child').click()")
    page.wait_text("update by anonymous", "#versions")
    page.wait_text("Pipeline hot: changes", "#difference")
    assert "- stream Hot" in page.text(".diff") and "+ # <img" in page.text(".diff") and page.run("document.querySelectorAll('main img').length") == 0
    page.run("document.querySelector('[data-version=\"1\"]').click()")
    page.wait_text("Go back to version 1", "#difference")
    page.run("document.querySelector('#back').click()")
    page.wait_text("Pipeline hot: changes, and starts anew on w1", "#confirm")
    assert "1 other pipeline is not touched" in page.text("#confirm")
    page.run("document.querySelector('#sure').click()")
    page.wait_text("Version 1 is back as version 3, running", "#head")
    page.wait_text("rollback by anonymous", "#versions")
    assert api.get("pipeline-groups/versions").json["sources"]["hot"] == hot
    page.run("location.hash = '#/events'")
    page.wait_text("Group versions went back to an earlier version", "main")
    assert page.problems == []


def test_replicas_are_one_row_and_a_screen_follows_an_update(deployed, page):
    def put(limit):
        program = filter_program("in/r", "out/r").replace("50.0", limit)
        assert deployed.api().put("pipeline-groups/shared?wait=9", {"pipelines": [{"name": "many", "source": program, "replicas": 3}]}).taken()
    put("51.0")
    page.open(f"{deployed.coordinators[0].url}/ui/#/pipelines/shared")
    wait_until(lambda: page.text("#rows .why") == "3 replicas", 60, "one row for all")
    assert page.run("[...document.querySelectorAll('#rows a')].map(a => a.textContent)") == ["shared/many"]
    page.run("document.querySelector('#rows a').click()")
    page.wait_text("many#2 on w1", "#replicas")
    page.wait_text("51.0", "#program")
    put("52.0")
    page.wait_text("52.0", "#program")
    assert page.problems == []


def test_a_program_with_a_password_is_edited_and_its_words_are_completed(deployed, page):
    program = f'connector own = mqtt(host: "127.0.0.1", port: {deployed.broker.port}, password: "s3cret")\nstream A = B.from(own, topic: "in/own")'
    assert deployed.api().put("pipeline-groups/own?wait=9", {"pipelines": [{"name": "p", "source": program}]}).taken()
    page.open(f"{deployed.coordinators[0].url}/ui/#/deploy/own/p")
    page.wait_text("same as what runs")
    page.run("(s => { s.focus(); s.selectionStart = s.value.length; })(document.querySelector('#source'))")
    for typed, offered in (".w", "where window within watermark"), ("x > 1).to(", "own mq"):
        page("Input.insertText", text=typed)
        assert page.text("#offers").startswith(offered.replace(" ", "\n"))
        page("Input.dispatchKeyEvent", type="keyDown", key="Tab", windowsVirtualKeyCode=9)
    page("Input.insertText", text=', topic: "out/own")')
    page.wait_text("Pipeline p: changes, and starts anew on w1", "#change")
    page.run("document.querySelector('#deploy').click()")
    page.wait_text("Runs after", "#go")
    edited = {"name": "own", "pipelines": [{"name": "p", "source": program + '.where(x > 1).to(own, topic: "out/own")'}]}
    assert deployed.api().post("explain", edited).json["changes"] is False
    built = re.findall(r'^X\(\w+, "(\w+)", \w+, true,', (ROOT / "common/vpl/operator_names.def").read_text(), re.M)
    assert sorted(page.run("import('./vpl.js').then(vpl => vpl.OPERATORS)")) == sorted([*built, "from"])
    assert page.problems == []


# Requests go out, and their answers wait until they are let in: as they came, or as a failure. What the page plans for later then is counted.
HOLD = """window.hold = (part, fails) => {
  const real = fetch, later = setTimeout, held = window.held = [], turn = () => new Promise(done => later(done));
  window.fetch = async (url, options) => {
    const response = await real(url, options);
    if (!url.includes(part)) return response;
    const body = await response.json();
    await new Promise(go => held.push(go));
    return fails ? { ok: false, status: 500, json: async () => ({ error: 'late' }) } : { ok: response.ok, status: response.status, json: async () => body };
  };
  window.letIn = async () => {
    const main = document.querySelector('main'), before = main.innerHTML, effects = [];
    window.fetch = url => effects.push(url) && new Promise(() => {});
    window.setTimeout = work => effects.push(`${work}`);
    for (const go of held) go();
    for (let i = 0; i < 1000; i++) await null;                     // all that follows from them, and nothing else: no other task runs meanwhile
    if (main.innerHTML !== before) effects.push('drawn');
    Object.assign(window, { fetch: real, setTimeout: later });
    await turn();
    return effects;
  };
}"""


@pytest.mark.parametrize("part, shown", [("/topology", "pipelines"), ("/connectors", "connectors")])
def test_a_list_that_was_overtaken_does_not_replace_the_newer_one(single, page, part, shown):
    def add(name):
        single.add_mqtt_connector(name)
        spec = {"name": name, "pipelines": [{"name": "p", "source": filter_program(f"in/{name}", f"out/{name}")}]}
        assert single.api().post("pipeline-groups?wait=9", spec).status == 201
    add("mq")
    page.open(f"{single.coordinators[0].url}/ui")
    page.wait_text("The pipeline runs", "h1")
    page.run("import('./store.js').then(store => { window.known = store.state; window.atOnce = fetch; })")
    wait_until(lambda: page.run("Boolean(known.health)"), 60, "the event stream, which is opened behind the first lists")
    page.run(f"{HOLD}; hold('{part}')")
    add("second")
    wait_until(lambda: page.run("held.length"), 60, "a list without the third")
    page.run("window.fetch = atOnce; null")
    add("third")
    wait_until(lambda: page.run(f"known.{shown}.length") == 3, 60, "the list with it")
    assert page.run(f"letIn().then(() => known.{shown}.length)") == 3


# The screen, the request whose answer is late, and what is clicked to make it.
LATE = [("deploy/filters/p0", "/history", None), ("deploy/filters/p0", "/validate", None), ("deploy/filters/p0", "/explain", None),
        ("p/filters/p0", "/operators", None), ("g/filters", "/history", None), ("pipelines/worker:w1", "drain", "[data-act]")]


def test_an_answer_that_comes_when_its_screen_was_left_does_nothing(page):
    with Cluster(coordinators=1, workers=0, broker=False, coordinator_flags=["--ping-misses", "1000", "--heartbeat-timeout", "600"]) as cluster, \
            contextlib.closing(ScriptedWorker(cluster.coordinators[0], "w1")) as worker:
        worker.join()
        cluster.add_mqtt_connector(url="mqtt://127.0.0.1:9")
        assert cluster.api().put("pipeline-groups/filters", {"pipelines": [{"name": "p0", "source": filter_program("in", "out")}]}).status == 201
        page.open(f"{cluster.coordinators[0].url}/ui/#/connectors")
        page.wait_text("mq", "main.screen-connectors")
        page.run(HOLD)
        for (screen, part, button), fails in itertools.product(LATE, ("false", "true")):
            page.run(f"hold('{part}', {fails}); location.hash = '#/{screen}'")
            if button:
                wait_until(lambda b=button: page.run(f"(b => (b?.click(), Boolean(b)))(document.querySelector('{b}'))"), 60, button)
            wait_until(lambda: page.run("held.length"), 60, f"the answer to {part}")
            page.run("location.hash = '#/connectors'")
            page.wait_text("mq", "main.screen-connectors")
            assert (page.run("letIn()"), page.problems) == ([], []), (screen, part, fails)


def test_text_of_events_and_names_is_never_markup(deployed, page):
    api = deployed.api()
    assert api.post("connectors", {"name": "odd", "connector_type": "mqtt", "params": {"host": "<img src=x onerror=alert(1)>"}, "description": "<b>bold</b>"}).status == 201
    page.open(f"{deployed.coordinators[0].url}/ui/#/connectors")
    page.wait_text("<b>bold</b>")
    assert page.run("document.querySelectorAll('main img, main b b').length") == 0
    program = filter_program("any/#", "out/any")
    assert api.put("pipeline-groups/odd", {"name": "odd", "pipelines": [{"name": "any", "source": program}]}).taken()
    page.run("location.hash = '#/p/odd/any'")
    page.wait_text("Waiting for the first input", "#trace")
    source, markup = Source(deployed.broker.port, []), "<script>alert(1)</script>"
    source.client.publish(f"any/{markup}", json.dumps({"event_type": markup, "temperature": markup}), qos=1).wait_for_publish(10)
    source.close()
    page.wait_text(f"any/{markup}", "#trace")
    assert page.run("document.querySelectorAll('main script').length") == 0
    assert page.problems == []


@pytest.mark.parametrize("file", ["deploy.js", "vpl.js"])          # the screen, and what it imports
def test_a_screen_that_cannot_be_loaded_says_so_and_comes_once_it_can(deployed, page, file):
    page.open(f"{deployed.coordinators[0].url}/ui/")
    page.wait_text("No input lost", "main")
    page("Network.setBlockedURLs", urls=[f"*/{file}"])
    page.run("location.hash = '#/deploy'")
    page.wait_text("This screen cannot be loaded", "main h1")
    page("Network.setBlockedURLs", urls=[])
    page.wait_text("New pipeline", "main h1")


def test_a_page_that_is_not_served_is_not_given_up_for_a_screen(deployed, page):
    url = f"{deployed.coordinators[0].url}/ui/"
    page.open(url)
    page.wait_text("No input lost", "main")
    page("Network.setBlockedURLs", urls=[url + "*"])
    page.run("window.isFirst = true; location.hash = '#/deploy'")
    wait_until(lambda: page.run("1") and page.requests.count(url) >= 3, 120, "it to be asked for twice more")
    assert page.run("window.isFirst") is True
    page.run("location.hash = '#/'")
    page.wait_text("No input lost", "main")


@pytest.mark.parametrize("screen", ["p", "g", "deploy", "pipelines"])
def test_a_name_in_the_address_is_never_markup(deployed, page, screen):
    page.open(f"{deployed.coordinators[0].url}/ui/#/{screen}/%3Cimg%20src=x%20onerror=alert(1)%3E/x")
    if screen == "pipelines":
        page.wait_text("No pipeline matches.", "main")
        assert "<img" in page.run("document.querySelector('#q').value")
    else:
        page.wait_text("<img src=x onerror=alert(1)>", "main")
    assert page.run("document.querySelectorAll('main img').length") == 0


def test_a_key_is_asked_for_and_stays_in_the_tab(page):
    with Cluster(coordinators=1, workers=0, broker=False, key="secret") as guarded:
        page.open(f"{guarded.coordinators[0].url}/ui/")
        page.wait_text("This cluster asks for a key")
        page.run("(() => { document.querySelector('form input').value = 'secret'; document.querySelector('form button').click(); })()")
        page.wait_text("No workers yet")
        assert page.run("[document.cookie, localStorage.length, location.search]") == ["", 0, ""]


def test_a_wrong_key_in_another_script_is_a_wrong_key_and_no_outage(page):
    with Cluster(coordinators=1, workers=0, broker=False, key="secret") as guarded:
        page.open(f"{guarded.coordinators[0].url}/ui/")
        page.wait_text("This cluster asks for a key")
        page.wait_text("key refused", "#link")                        # it comes with the next frame
        page.run("(() => { document.querySelector('form input').value = '鍵'; document.querySelector('form button').click(); })()")
        wait_until(lambda: "This key is not known here" in page.text("main") or page.text("#notice"), 120, "an answer")
        assert (page.text("#link").strip(), page.text("#notice")) == ("key refused", "")


def test_a_key_that_is_taken_away_is_said_and_a_viewer_sees_fates_but_no_payloads(page, tmp_path):
    keys = [{"key": "boss", "role": "admin", "name": "ann"}, {"key": "look", "role": "viewer", "name": "wall"}]
    path = tmp_path / "keys.json"
    path.write_text(json.dumps({"keys": keys}))
    with Cluster(coordinators=1, workers=1, key="boss", coordinator_flags=["--api-keys", str(path)]) as guarded:
        deploy_filters(guarded, 1)
        page.open(f"{guarded.coordinators[0].url}/ui/#/p/filters/p0")
        for key in "wrong", "look":
            page.wait_text("This cluster asks for a key")
            page.run(f"(() => {{ document.querySelector('form input').value = '{key}'; document.querySelector('form button').click(); }})()")
            page.wait_text({"wrong": "This key is not known here", "look": "Waiting for the first input"}[key], "main")
        Source(guarded.broker.port, ["in/0"]).publish(1).close()
        page.wait_text("in/0", "#trace")
        assert "SensorReading" not in page.text("#trace")
        page.run("location.hash = '#/deploy/filters/p0'")
        page.wait_text("stays on w1", "#place")
        page.run("document.querySelector('#take').click()")
        page.wait_text("This takes the key of an operator", "#try")
        page.run("""(e => { e.value = 'in/0 {"event_type":"SensorReading","temperature":1}'; e.dispatchEvent(new Event('input', {bubbles: true})); })
            (document.querySelector('#events'))""")
        page.wait_text("no: temperature > 50.0 is false (temperature = 1)", "#try")
        path.write_text(json.dumps({"keys": keys[:1]}))
        guarded.coordinators[0].process.signal(signal.SIGHUP)
        page.wait_text("The key of this tab is refused", "#notice")
        page.run("document.querySelector('#notice a').click()")
        page.wait_text("This key is not known here")


def test_an_address_that_somebody_typed_is_no_trouble(deployed, page):
    page.open(f"{deployed.coordinators[0].url}/ui/#/p/100%/x")
    page.wait_text("100%/x", "h1")
    page.run("document.querySelector('.jump').click()")
    assert page.run("[location.hash, document.activeElement.id]") == ["#/p/100%/x", "main"]


# ---- a plant: what a screen reader has of it, and the pictures of the documents ----
def rule(about, event, topic, condition, alarm):
    return f'# {about}\nstream Alarm = {event}.from(plant, topic: "{topic}")\n    .where({condition})\n    .to(plant, topic: "{alarm}")\n'


PLANT = {"ovens": {"hot": rule("Ovens above 80 degrees, with the door shut.", "Oven", "ovens/+/state", "celsius > 80 and door == false", "alerts/ovens"),
                   "cold": rule("Ovens that cool down.", "Oven", "ovens/+/state", "celsius < 60", "alerts/ovens")},
         "press": {"pressure": rule("Presses above 90 bar.", "Press", "press/+/state", "running == true and bar > 90", "alerts/press"),
                   "idle": rule("Presses that stand still.", "Press", "press/+/state", "running == false", "press/idle")},
         "packing": {"jam": rule("Belts that jam.", "Belt", "packing/+/belt", "speed < 0.1", "alerts/packing"),
                     "weight": rule("Boxes that are too light.", "Box", "packing/+/box", "grams < 480", "alerts/packing")},
         "audit": {"doors": rule("Doors that are open.", "Door", "doors/+", "open == true", "audit/doors").replace("from(plant", "from(gatehouse")}}


def machines(client, is_over):
    """What the machines of the plant say, until it is over."""
    dice = random.Random(7)
    while not is_over.wait(0.04):
        n = dice.randrange(1, 9)
        for topic, event in ((f"ovens/{n}/state", {"event_type": "Oven", "celsius": round(dice.gauss(73, 6), 1), "door": dice.random() < 0.1}),
                             (f"press/{n}/state", {"event_type": "Press", "bar": round(dice.gauss(84, 4), 1), "running": dice.random() < 0.9}),
                             (f"packing/{n}/belt", {"event_type": "Belt", "speed": round(dice.random(), 2)}),
                             (f"packing/{n}/box", {"event_type": "Box", "grams": dice.randrange(470, 530)})):
            if dice.random() < 0.6:
                client.publish(topic, json.dumps(event), qos=1)


@pytest.fixture
def plant():
    """In trouble: a worker was lost, and a broker cannot be reached."""
    cluster = Cluster(coordinators=3, workers=4)
    for worker, name in zip(cluster.workers, ("hall-a-1", "hall-a-2", "hall-b-1", "hall-b-2")):
        worker.id = name
    with cluster:
        cluster.add_mqtt_connector("plant")
        cluster.add_mqtt_connector("gatehouse", port="9")
        for group, sources in PLANT.items():
            pipelines = [{"name": name, "source": source} for name, source in sources.items()]
            assert cluster.api().post("pipeline-groups?wait=0", {"name": group, "pipelines": pipelines}).status == 201
        source, is_over = Source(cluster.broker.port, []), threading.Event()
        speaker = threading.Thread(target=machines, args=(source.client, is_over))
        speaker.start()
        try:
            yield cluster
        finally:
            is_over.set()
            speaker.join()
            source.close()


def spoken(page, screen):
    """(role, name, level of a heading or state of a switch) of all that a screen reader comes by, in its order. No control is without a name."""
    nodes = {node["nodeId"]: node for node in page("Accessibility.getFullAXTree")["nodes"]}

    def walk(node):
        properties = {p["name"]: p["value"].get("value") for p in node.get("properties", [])}
        own = [] if node.get("ignored") else [(node["role"]["value"], node.get("name", {}).get("value", ""), properties.get("level", properties.get("pressed")))]
        return sum((walk(nodes[child]) for child in node.get("childIds", []) if child in nodes), own)
    parts = walk(next(iter(nodes.values())))
    assert [part for part in parts if part[0] in CONTROLS and not re.search(r"\w", part[1])] == [], screen
    return parts


CONTROLS = {"button", "combobox", "DisclosureTriangle", "image", "link", "option", "searchbox", "textbox"}
PICTURES = os.environ.get("PERUN_PICTURES")
# The address of each screen, what it says when it is whole, and its picture in the documents with its size.
SCREENS = [("", "ran elsewhere after", ("overview", 1400, 760)), ("pipelines", "runs\n6", None), ("p/ovens/hot", "celsius was", ("inputs", 1200, 640)),
           ("p/audit/doors", "Connector gatehouse", None), ("g/ovens", "Pipeline hot: new", None), ("deploy/ovens/hot", "otherwise than now", ("change", 1200, 640)),
           ("deploy", "no problems", None), ("connectors", "connection refused", None), ("events", "was lost", None), ("cluster", "It comes back by itself", None)]


def test_a_screen_reader_finds_its_way_through_a_plant_in_trouble(plant, page):
    page.open(f"{plant.coordinators[0].url}/ui/")
    page.wait_text("6 of 7 pipelines run", "h1")
    plant.worker(plant.placements()["ovens/hot"][0]).kill()
    for screen, sight, picture in SCREENS:
        page.run(f"location.hash = '#/{screen}'")
        if screen == "deploy/ovens/hot":
            page.wait_text("same as what runs")
            change_source(page, "80 and", "70 and")
            wait_until(lambda s=sight: s in page.text("#try") or page.run("document.querySelector('#take').click()"), 120, "live inputs to be tried", every=0.5)
        page.wait_text(sight, "main")
        assert page.faint_texts() == [], screen
        assert page.run("[...document.querySelectorAll('[id]')].filter(e => document.getElementById(e.id) !== e).map(e => e.id)") == [], screen
        parts = spoken(page, screen)
        levels = [level for role, _, level in parts if role == "heading"]
        assert levels[0] == 1 and levels.count(1) == 1 and all(after <= before + 1 for before, after in zip(levels, levels[1:])), (screen, levels)
        assert [role for role, _, _ in parts if role in ("banner", "navigation", "main")] == ["banner", "navigation", "main"], screen
        if screen in ("", "pipelines"):
            assert any(role == "link" and name.startswith("ovens/cold") for role, name, _ in parts), screen
        if screen == "p/audit/doors":
            page.wait_text("Group audit was created", "#past")
        if screen == "p/ovens/hot":
            page.wait_text(" out", "#program .code > :nth-child(3) span.count")            # the line of its condition
        if screen == "pipelines":
            wanted = {("button", "all 7", "true"), ("button", "runs 6", "false"), ("columnheader", "Worker", None)}
            wait_until(lambda w=wanted: w <= set(spoken(page, "pipelines")), 60, "the list after the loss: it comes later than the history")
        page("Emulation.setDeviceMetricsOverride", width=360, height=700, deviceScaleFactor=1, mobile=False)
        wait_until(lambda: page.run("[innerWidth, document.documentElement.scrollWidth]") == [360, 360], 30, f"{screen!r} to fit on a phone")
        page("Emulation.clearDeviceMetricsOverride")
        if PICTURES and picture:
            page("Emulation.setDeviceMetricsOverride", width=picture[1], height=picture[2], deviceScaleFactor=1, mobile=False)
            page.run("new Promise(done => setTimeout(done, 9000))")               # until there are curves and inputs to see
            page.screenshot(ROOT / f"docs/pictures/{picture[0]}.png")
    page.run("document.querySelector('#find').click()")
    page.wait_text("choose", "#palette")
    assert "combobox" in {role for role, _, _ in spoken(page, "find")}
    assert [p for p in page.problems if p.get("entry", {}).get("source") != "network"] == []



def fetch(url, **headers):
    with urllib.request.urlopen(urllib.request.Request(url, headers={k.replace("_", "-"): v for k, v in headers.items()}), timeout=10) as answer:
        return answer.status, answer.headers, answer.read()


def test_files_are_served_packed_and_asked_for_again_only_when_they_change(deployed):
    url = deployed.coordinators[0].url + "/ui/main.js"
    status, headers, plain = fetch(url)
    assert (status, headers["content-type"], headers["cache-control"]) == (200, "text/javascript; charset=utf-8", "no-cache")
    assert (headers["x-content-type-options"], headers["referrer-policy"]) == ("nosniff", "no-referrer")
    assert len({fetch(coordinator.url + "/ui")[2] for coordinator in deployed.coordinators}) == 1
    policy = headers["content-security-policy"]
    assert "default-src 'none'" in policy and deployed.coordinators[0].url in policy
    _, headers, packed = fetch(url, accept_encoding="gzip, deflate")
    assert headers["content-encoding"] == "gzip" and gzip.decompress(packed) == plain
    with pytest.raises(urllib.error.HTTPError) as unchanged:
        fetch(url, if_none_match=headers["etag"])
    assert unchanged.value.code == 304
