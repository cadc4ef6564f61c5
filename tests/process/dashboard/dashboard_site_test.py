"""Tests the dashboard of a small site in headless Chromium: the topic tree, headlines, times, and names on a phone."""
import contextlib
import json
import re

import pytest

from tests.api.scripted_worker import ScriptedWorker
from tests.harness.browser import Page
from tests.harness.cli import perun
from tests.harness.cluster import Cluster
from tests.harness.load import Source
from tests.harness.process import ROOT, wait_until

SELECTED = "[role=tree] [aria-selected=true] b"
# Sets the browser's clock three days ahead.
WRONG_CLOCK = """Date = class extends Date {
  static now() { return super.now() + 3 * 86400e3; }
  constructor(...parts) { super(...(parts.length ? parts : [Date.now()])); }
}"""
# A JavaScript function that returns "readable" if the page shows a name, and shows no occurrence of it only in part.
CHECK_NAME = """(name => {
  const isInside = (a, b) => a.left > b.left - 2 && a.right < b.right + 2 && a.top > b.top - 2 && a.bottom < b.bottom + 2;
  const clips = e => e ? [...(/hidden|clip/.test(getComputedStyle(e).overflowX) ? [e] : []), ...clips(e.parentElement)] : [];
  const holders = [...document.querySelectorAll('main *')].filter(e => e.checkVisibility() && e.textContent.includes(name)
    && ![...e.children].some(child => child.textContent.includes(name)) && !e.closest('pre, select, textarea'));
  for (const e of holders) {
    const range = new Range();
    range.selectNodeContents(e);
    const box = range.getBoundingClientRect();
    if (box.right > innerWidth || clips(e).some(c => !isInside(box, c.getBoundingClientRect()))) return `clipped: ${e.outerHTML}`;
  }
  return document.documentElement.scrollWidth > innerWidth ? 'too wide' : holders.length ? 'readable' : 'missing';
})"""


@pytest.fixture
def site():
    flags = ["--heartbeat-interval", "0.5"]
    # By default, Mosquitto drops retained messages for a slow reader.
    with Cluster(
        coordinators=1, workers=1, coordinator_flags=flags, broker_extra="max_queued_messages 20000\n"
    ) as cluster:
        cluster.add_mqtt_connector("plant")
        yield cluster


@pytest.fixture
def page(tmp_path):
    with Page(tmp_path) as opened:
        yield opened
        assert [p for p in opened.problems if p.get("entry", {}).get("source") != "network"] == []


@pytest.fixture
def publish(site):
    with contextlib.closing(Source(site.broker.port, [])) as source:

        def send(topic, payload, retain=False, qos=1):
            sent = source.client.publish(topic, json.dumps(payload) if payload else b"", qos=qos, retain=retain)
            if qos:
                sent.wait_for_publish(60)

        yield send


def show(page, screen):
    page.run(f"location.hash = '#/{screen}'")


def test_tree_of_ten_thousand_topics_separates_retained_from_live_messages(site, page, publish):
    publish("gone", {"a": 1}, retain=True)
    page.open(f"{site.coordinators[0].url}/ui/#/topics")
    page.wait_text("retained", "[data-topic=gone]")
    publish("gone", None, retain=True)
    wait_until(lambda: page.texts("#topics .tag") == [], 120, "the retained message to disappear")
    page.open("about:blank")

    for n in range(10000):
        publish(f"water/zone{n // 1000}/meter{n % 1000}", {"liters": n}, retain=True, qos=0)
    publish("status", {"a": 1}, retain=True)

    def starts_collapsed():
        """A tree starts expanded if its first sample ends after a few topics."""
        page.open("about:blank")
        page.open(f"{site.coordinators[0].url}/ui/#/topics")
        page.wait_text("10\u202f001 topics", "#listed")
        return page.texts("[role=treeitem] b") == ["status", "water"] and page.text(SELECTED) == "status"

    wait_until(starts_collapsed, 180, "a collapsed tree")
    assert page.texts("[role=treeitem] small") == ["", ""]
    assert "No live message seen" in page.text("#topic")
    assert (page.texts("#topic .tag"), page.texts("#topic time")) == (["retained"], [])

    page.run("document.querySelector('#topics').focus()")
    for keys, name in (
        (["ArrowDown", "ArrowRight", "ArrowRight"], "zone0"),
        (["End", "Enter", "End"], "meter999"),
        (["ArrowLeft"], "zone9"),
        (["ArrowRight", "ArrowDown", "ArrowDown", "ArrowUp"], "meter1"),
    ):
        page.press(*keys)
        assert page.text(SELECTED) == name
    assert len(page.texts("[role=treeitem]")) < 50
    assert "liters\tnumber\t9001" in page.text("#topic")

    # A message that arrives between two samples is not seen.
    wait_until(
        lambda: publish("water/zone9/meter1", {"liters": 1}, retain=True) or page.texts("#topic time"),
        120,
        "a live message",
        every=1,
    )
    assert page.text(SELECTED) == "meter1" and page.texts("#topic .tag") == []
    *counts, summary = page.texts("[role=treeitem] small, #traffic-seen")
    assert set(counts) == {"", summary.split()[0]}
    page.review("topics")

    page.fill("#search", "zone3/meter77")
    page.wait_text("11 topics", "#listed")
    page.click("[data-key='/water/zone3']")
    assert page.text("#create") == "Create a rule for water/zone3/#"
    page.click("#create")
    page.wait_text("30 events, 30 outputs", "#test")


def test_headlines_and_last_messages_are_true(site, page, publish):
    def last_message(pipeline):
        show(page, f"p/g/{pipeline}")
        page.wait_text(pipeline, "h1")
        return page.wait_text("message", "#last")

    def inputs():
        return {p["pipeline_name"]: p["events_in"] for p in site.api().get("metrics").json["pipelines"]}

    site.add_mqtt_connector("cloud", keepalive="45")
    site.add_mqtt_connector("same")  # Shares the connections of "plant".
    publish("old/1", {"id": 1}, retain=True)
    count = '.window(1h).aggregate(n: count()).to(cloud, topic: "out")'
    site.deploy(
        "g",
        {
            "direct": {"source": 'stream S = R.from(plant, topic: "old/#").to(same, topic: "out")', "feed": "none"},
            "fed": f'stream S = R.from(plant, topic: "old/#"){count}',
            "never": f'stream S = R.from(plant, topic: "old/never"){count}',
        },
    )
    wait_until(lambda: inputs() == {"direct": 1, "fed": 1, "never": 0}, 60, "the retained message")
    page("Page.addScriptToEvaluateOnNewDocument", source=WRONG_CLOCK)
    page.open(f"{site.coordinators[0].url}/ui/#/g/g")
    assert re.fullmatch(r"\d+ (s|min) ago", page.wait_text("ago", "#versions time"))
    for pipeline in "direct", "fed", "never":
        assert re.fullmatch(r"No message in the last \d+ (s|min)", last_message(pipeline))
    show(page, "connectors")
    page.wait_text("No message in the last", "[data-key=plant]")
    assert page.text("[data-key=cloud] .why") == "Connected"
    assert page.text("[data-key=same] .why").startswith("Connected")

    publish("old/1", {"id": 2}, retain=True)
    page.wait_text("Last message", "[data-key=plant]")
    wait_until(lambda: inputs() == {"direct": 2, "fed": 2, "never": 0}, 60, "the live message")
    page.open(f"{site.coordinators[0].url}/ui/?reload")
    for pipeline in "direct", "fed":
        assert re.fullmatch(r"Last message (just now|\d+ (s|min) ago)", last_message(pipeline))
    assert last_message("never").startswith("No message")

    show(page, "cluster")
    page.wait_text("1 coordinator and 1 worker are up", "h1")
    site.workers[0].kill()
    page.wait_text("1 worker down", "h1")
    show(page, "connectors")
    page.wait_text("Not used by any running pipeline", "[data-key=plant]")
    site.api().discard_group("g")
    show(page, "")
    assert "0 workers and 1 coordinator are up" in page.wait_text("No worker is ready", ".verdict")

    site.workers[0].start()
    site.wait_workers_ready()
    site.deploy("h", {"p": 'stream S = R.from(plant, topic: "in")'})
    page.wait_text("1 pipeline healthy", "h1")
    site.api().post("pipeline-groups/h/pause").require_success()
    wait_until(lambda: re.search(r"(pipeline|degraded, 1) paused$", page.text("h1").strip()), 120, "the pause")
    site.coordinators[0].kill()
    page.wait_text("Not connected: pipeline status is unknown", "h1")
    page.review("disconnected")
    show(page, "cluster")
    page.wait_text("Not connected: cluster status is unknown", "h1")
    show(page, "connectors")
    page.wait_text("Unknown", "[data-key=plant]")


def test_one_machine_shows_no_cluster_details(site, page, publish):
    def cluster_words(screen, text):
        show(page, screen)
        shown = page.wait_text(text, f"main.screen-{screen.split('/')[0] or 'overview'}")
        page.review(re.sub(r"\W", "-", f"machine {text}"))
        assert not re.search(r"\+others|feed:", page.run("document.body.textContent")), screen
        return re.findall(r"(?i)epoch|\bterm\b|placement|standby|fail(?:ed)? ?over|leader|raft|move to|on w1", shown)

    counter = 'stream S = R.from(plant, topic: "in").window(9).aggregate(n: count()).to(plant, topic: "out")'
    site.deploy("g", {"p": counter, "q": counter})
    site.workers[0].kill()
    wait_until(lambda: site.worker_states()["w1"] == "unhealthy", 60, "the worker to be lost")
    page.open(f"{site.coordinators[0].url}/ui/")
    assert cluster_words("", "Its 2 pipelines were interrupted") == []
    assert cluster_words("events", "w1 was lost") == []
    site.workers[0].start()
    screens = {
        "": "All 2 pipelines healthy",
        "pipelines": "g/q",
        "p/g/p": "no valid event",
        "p/g/p/inputs": "Group g was created",
        "g/g": "Pipeline p: added",
        "graph": "g/q",
        "deploy/g/p": "no problems",
        "connectors": "Connected",
        "events": "w1 recovered",
        "cluster": "1 coordinator and 1 worker are up",
    }
    assert {screen: cluster_words(screen, text) for screen, text in screens.items()} == dict.fromkeys(screens, [])
    show(page, "p/g/p")
    assert "Advice" not in page.wait_text("no valid event", ".conditions .info")
    page.click(".conditions summary")
    page.wait_text("Advice", ".conditions .info")

    site.workers[0].process.terminate()
    site.workers[0].start()
    show(page, "events")
    wait_until(lambda: page.texts(".story b")[:2] == ["w1 recovered", "w1 was stopped"], 60, "an orderly restart")
    show(page, "cluster")

    # A second worker makes it a cluster, even while that worker is down.
    with contextlib.closing(ScriptedWorker(site.coordinators[0], "w2")) as second:
        second.join()
    page.wait_text("1 worker down", "h1")
    assert "Epoch" in cluster_words("pipelines", "Worker")
    assert "failover" in cluster_words("", "Coordinators")


def test_long_names_are_readable_on_a_phone(site, page, publish):
    group, rule, connector = "northern-pumping-station", "discharge-pressure-deviation", "pumping_station_edge_broker_1"
    alarm, device = "DischargePressureDeviation", "booster-pump-a81758fffe0523b4"
    site.add_mqtt_connector(connector)
    rules = [str(path) for path in (ROOT / "examples/water-utility").glob("*.vpl")]
    assert perun(site, "apply", "--group", "water-utility", *rules).returncode == 0
    source = f'R.from({connector}, topic: "station/+/bar").partition_by(topic(1)).alarm(when: bar > 1)'
    site.deploy(group, {rule: f"stream {alarm} = {source}"})
    publish(f"station/{device}/bar", {"bar": 4}, retain=True)
    page("Emulation.setDeviceMetricsOverride", width=360, height=1200, deviceScaleFactor=1, mobile=False)
    page.open(f"{site.coordinators[0].url}/ui/")
    for screen, names in {
        "": [group, rule, "unconfirmed-command", alarm, device],
        "alarms": [alarm, device, rule],
        "pipelines": [group, rule, "unconfirmed-command"],
        "graph": [rule, "unconfirmed-command", connector],
        "topics": [device],
        "connectors": [connector],
        f"c/{connector}": [connector],
        "events": ["water-utility"],
        f"g/{group}": [group, rule],
        f"p/{group}/{rule}/state": [group, rule, alarm, device],
        f"deploy/{group}/{rule}": [group, rule],
    }.items():
        show(page, screen)
        for name in names:
            page.wait_text(name, f"main.screen-{screen.split('/')[0] or 'overview'}")
            assert page.run(f"{CHECK_NAME}({json.dumps(name)})") == "readable", (screen, name)
        assert page.run("[...document.querySelectorAll('nav a')].every(a => a.offsetLeft + a.offsetWidth <= 360)")
        page.review(f"phone-{screen.split('/')[0] or 'overview'}")
