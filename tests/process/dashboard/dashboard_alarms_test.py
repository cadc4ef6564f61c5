"""Tests the alarm pages in headless Chromium, with 10,000 active alarms, and the replay of an alarm."""
import itertools
import math
import os
import time

import pytest

from tests.harness.alarms import low_level, publish, set_levels, wait_total
from tests.harness.browser import Page
from tests.harness.cluster import Cluster
from tests.harness.process import ROOT, wait_until

KEYS = ".alarms tbody td:nth-child(2)"
HOSTILE = "<img src=x onerror=alert(1)>" + "w" * 5000
LARGE_ID = 2**62 + 1
OVERHEATED = (
    'stream Overheated = Pump.from(mq, topic: "pumps/+").partition_by(topic(1))\n'
    '    .alarm(when: celsius > 80, labels: {severity: "critical"})'
)
FREEZERS = """\
stream In = Freezer.from(mq, topic: "freezers", time: at, idle: null)
stream Warm = In.partition_by(id)
    .alarm(when: celsius > -15 and not defrosting and door != "ajar", clear: celsius < -17, labels: {severity, hall})
    .select(key).to(mq, topic: "alarms")
stream Silent = In.partition_by(id).alarm(absent: 10m, labels: {severity: "Warning"}).to(mq, topic: "alarms")
"""
OPEN = "open" if os.environ.get("PERUN_PICTURES") else "<b>open"
SEVERITIES = {"CRITICAL": "critical", "error": "major", "Minor": "warning", "info": "info", "7": "other"}
# JavaScript that returns, for each plot, where its first line is interrupted, in percent of the line's width.
BREAKS = """[...document.querySelectorAll('#plots .chart')].map(chart => {
  const canvas = chart.querySelector('canvas'), { width, height } = canvas, columns = new Set();
  const color = getComputedStyle(chart.querySelector('i')).backgroundColor.match(/\\d+/g);
  const { data } = canvas.getContext('2d').getImageData(0, 0, width, height);
  for (let i = 0; i < data.length; i += 4) if (color.every((c, k) => Math.abs(data[i + k] - c) < 40)) columns.add(i / 4 % width);
  const xs = [...columns].sort((a, b) => a - b), percent = x => 100 * (x - xs[0]) / (xs.at(-1) - xs[0]);
  return xs.flatMap((x, i) => (xs[i + 1] - x > 20 ? [percent(x), percent(xs[i + 1])] : []));
})"""


def review(page, name):
    assert page.low_contrast_texts() == [], name
    page.review(name)
    for width in 390, 1440:
        page("Emulation.setDeviceMetricsOverride", width=width, height=900, deviceScaleFactor=1, mobile=False)
        fits = f"innerWidth === {width} && document.documentElement.scrollWidth === {width}"
        wait_until(lambda fits=fits: page.run(fits), 30, f"{name} to fit into {width}")
        if width == 390:
            page.review(f"{name}-narrow")


def test_ten_thousand_alarms_are_counted_paged_searched_and_removed(tmp_path):
    with Cluster(coordinators=1, workers=2) as cluster, Page(tmp_path) as page:
        api = cluster.api()
        page.open(f"{api.url}/ui/#/alarms")
        page.wait_text("No rule has an alarm yet")
        cluster.add_mqtt_connector()
        cluster.deploy("water", {"tanks": low_level(), "pumps": OVERHEATED})
        page.click("a.brand")
        page.wait_text("No active alarms\nAll 2 pipelines healthy", "h1")

        set_levels(cluster, [HOSTILE, LARGE_ID], 5)
        wait_total(cluster, 2)
        set_levels(cluster, [f"tank-{n}" for n in range(9996)], 5)
        wait_total(cluster, 9998)
        for pump in "p1", "p2":
            publish(cluster, [{"celsius": 91.5, "rpm": 1480}], f"pumps/{pump}")
        page.wait_text("10\u202f000 active alarms", "h1")
        assert page.texts("#newest .chip") == ["Low 9\u202f998", "Overheated 2"] and len(page.texts(KEYS)) == 5
        tops = [page.run(f"document.querySelector('{s}').offsetTop") for s in ("#newest", "#workers", ".members")]
        assert tops[0] < min(tops[1:])
        review(page, "alarms-overview")

        page.click("#newest header a")
        newest = [alarm["key"] for alarm in api.get("alarms").json["alarms"]]
        wait_until(lambda: page.texts(KEYS) == newest[:50])
        review(page, "alarms")
        page.click("#alarms [name=next]")
        wait_until(lambda: page.texts(KEYS) == newest[50:], 60, "the second page")
        page.fill("#search", str(LARGE_ID))
        wait_until(lambda: page.texts(KEYS) == [str(LARGE_ID)], 60, "the exact id")
        page.fill("#search", "ONERROR")
        page.wait_text("<img src=x", KEYS)
        assert page.text("h1") == "1 matching alarm"
        page.click(".alarms tbody a")
        page.wait_text(HOSTILE, "#event")
        review(page, "alarm-long")

        page.click(".crumb a")
        page.click(".chips a[href$=Overheated]")
        wait_until(lambda: sorted(page.texts(KEYS)) == ["p1", "p2"], 60, "the alarms of one rule")
        page.click(".alarms tbody a")
        page.wait_text("celsius\t91.5", "#event")
        removed = page.text("h1").removeprefix("Overheated: ")
        assert page.text("#event header code") == f"pumps/{removed}"
        review(page, "alarm")
        page.click("#alarm .facts a")
        page.wait_text(".alarm(when: celsius > 80", ".code .marked")
        page.review("alarm-rule")
        page.run("history.back()")
        page.click("#remove")
        page.click("#sure")
        page.wait_text("9\u202f999 active alarms", "h1")
        assert api.get(f"alarms?key={removed}").json["total"] == 0

        for worker in cluster.workers:
            worker.kill()
        page.wait_text("Alarm status unknown", "h1")
        page.wait_text("The alarms of water/tanks are not included")
        page.click("a.brand")
        page.wait_text("Alarm status unknown", ".verdict h1")
        page.review("alarms-unknown")
        # A poll can reach the page of the removed alarm, which responds with 404.
        assert [p for p in page.problems if p.get("entry", {}).get("source") != "network"] == []


def freezer_readings():
    """Returns 50 minutes of readings. Freezer f1 is silent once and warm once. The others end warm."""
    start_ms = int(time.time() - 3000) * 1000
    common = {"hall": "north", "defrosting": False, "door": "shut"}
    readings = [common | {"id": "f9", "celsius": -20, "at": start_ms}]
    for n in *range(100), *range(140, 300):
        celsius = round(-19 + math.sin(n / 9) + 8 * math.exp(-(((n - 200) / 15) ** 2)), 1)
        state = {"defrosting": 50 < n < 70, "door": OPEN if 180 < n < 205 else "shut", "at": start_ms + n * 10000}
        readings.append(common | state | {"id": "f1", "celsius": celsius, "severity": "critical"})
    for n, severity in enumerate(SEVERITIES):
        readings.append(
            common | {"id": f"f{n + 2}", "celsius": -14 + n, "severity": severity, "at": start_ms + 3000000}
        )
    return readings


def drag(page, start, end, is_touch):
    """Drags across the first plot, between two fractions of its width."""
    box = page.run("(e => (e.scrollIntoView(false), e.getBoundingClientRect().toJSON()))(plots.querySelector('.plot'))")
    steps = ("touchStart", "mousePressed", start), ("touchMove", "mouseMoved", end), ("touchEnd", "mouseReleased", end)
    for touch, mouse, fraction in steps:
        point = {"x": box["x"] + fraction * box["width"], "y": box["y"] + box["height"] / 2}
        if is_touch:
            page("Input.dispatchTouchEvent", type=touch, touchPoints=[point])
        else:
            page("Input.dispatchMouseEvent", type=mouse, button="left", **point)


def test_an_alarm_shows_its_values_and_is_replayed_after_it_has_cleared(tmp_path):
    with Cluster(coordinators=1, workers=1) as cluster, Page(tmp_path) as page:
        cluster.add_mqtt_connector()
        cluster.deploy("plant", {"freezers": FREEZERS})
        publish(cluster, freezer_readings(), "freezers")
        page.open(f"{cluster.api().url}/ui/#/alarms")
        page.wait_text("6 active alarms", "h1")
        page.wait_text("celsius: -14 defrosting: false door: shut", "#alarms")
        for text, level in SEVERITIES.items():
            assert text in page.texts(f"#alarms .severity.{level}")
        wait_until(lambda: page.texts("#transitions .state") == ["raised"] * 5 + ["cleared", "raised", "raised"])
        review(page, "alarms-explained")
        if os.environ.get("PERUN_PICTURES"):
            page("Emulation.setDeviceMetricsOverride", width=1280, height=900, deviceScaleFactor=1, mobile=False)
            page.screenshot(ROOT / "docs/pictures/alarms.png")

        page.click("#transitions tr:has(.ic-run) a")
        page.wait_text("This alarm is no longer active.", "#summary")
        page.click("#alarm-replay [value='1h']")
        page.wait_text("with 260 events for this key", "#reach")
        assert "The history reaches back only" in page.text("#reach")
        wait_until(lambda: {"true", OPEN} <= set(page.texts("#plots .dygraph-axis-label")), 60, "the plots")
        assert page.texts("#plots .series span") == ["celsius", "limit", "limit", "defrosting", "door"]
        assert page.texts("#plots .chart:first-child .series em") == ["Raised", "Cleared"]
        review(page, "alarm-replay")
        if os.environ.get("PERUN_PICTURES"):
            page.screenshot(ROOT / "docs/pictures/alarm-replay.png")
        # The two states keep their values across the silence, and for longer periods that have events.
        silence = [pytest.approx([100 * 99 / 299, 100 * 140 / 299], abs=1)] * 3
        wait_until(lambda: page.run(BREAKS) == silence, 60, "one break in each line")
        for is_touch in False, True:
            drag(page, 0.55, 0.8, is_touch)
            page.wait_text("Reset zoom", "#zoom")
            assert page.run(BREAKS) == [[]] * 3
            page.review("alarm-zoom")
            page.click("#zoom button")
            assert page.run(BREAKS) == silence
        page.click("#replayed summary")
        first_warm = next(r["celsius"] for r in freezer_readings() if r["celsius"] > -15)
        page.wait_text(f"Raised\tcelsius: {first_warm:g},", "#replayed")

        page.click(".crumb a")
        page.click(".chips a[href$=Silent]")
        page.wait_text("1 matching alarm", "h1")
        page.click(".alarms tbody a")
        page.click("#alarm-replay [value='24h']")
        wait_until(lambda: page.texts("#plots .series span") == ["Time since the last event (s)", "absent (s)"])
        review(page, "alarm-absent")
        assert [p for p in page.problems if p.get("entry", {}).get("source") != "network"] == []


# For each rule of a cold store: its alarm, its devices, their field with its normal value, and the alarm's arguments.
COLD_STORE = {
    "doors": ("DoorOpen", "dock", "open_s", 0, 'when: open_s > 120, labels: {severity: "warning", hall}'),
    "compressors": ("HighPressure", "compressor", "bar", 14, 'when: bar > 18, labels: {severity: "major", hall}'),
    "freezers": (
        "TooWarm",
        "freezer",
        "celsius",
        -21,
        'when: celsius > -15, clear: celsius < -18, labels: {severity: "critical", hall}',
    ),
}
# The abnormal value of a device, and the number of minutes for which it has lasted.
FAULTS = {"freezer-7": (-12.4, 2), "dock-2": (435, 5), "compressor-3": (19.6, 18), "freezer-4": (-9.8, 26)}


def test_a_cold_store_shows_its_values(tmp_path):
    with Cluster(coordinators=1, workers=2) as cluster, Page(tmp_path) as page:
        cluster.add_mqtt_connector()
        rule = 'stream {} = R.from(mq, topic: "{}", time: at).partition_by(id).alarm({}).to(mq, topic: "alarms")'
        cluster.deploy("store", {name: rule.format(row[0], name, row[-1]) for name, row in COLD_STORE.items()})
        for name, (_, device, field, normal, _) in COLD_STORE.items():
            readings, now_ms = [], int(time.time() * 1000)
            for age, n in itertools.product(range(30, -1, -1), range(1, 9)):
                value, minutes = FAULTS.get(f"{device}-{n}", (normal, 0))
                reading = {"id": f"{device}-{n}", "hall": "AB"[n % 2], "at": now_ms - age * 60000}
                readings.append(reading | {field: value if age <= minutes else normal})
            publish(cluster, readings, name)
        page("Emulation.setDeviceMetricsOverride", width=1180, height=454, deviceScaleFactor=2, mobile=False)
        page.open(f"{cluster.api().url}/ui/")
        page.wait_text("4 active alarms\nAll 3 pipelines healthy", "h1")
        page.wait_text("celsius: -12.4", "#newest")
        if os.environ.get("PERUN_PICTURES"):
            page.screenshot(ROOT / "docs/pictures/cold-store.png")


def test_a_composite_key_is_readable_and_filters_use_the_exact_key(tmp_path):
    keys = {
        "lyon / LYO-02": ("lyon", "LYO-02"),
        '"a / b" / c': ("a / b", "c"),
        'a / "b / c"': ("a", "b / c"),
    }
    rule = 'stream Low = T.from(mq, topic: "tanks").partition_by([site, id]).alarm(when: level < 9).to(mq, topic: "o")'
    with Cluster(coordinators=1, workers=1) as cluster, Page(tmp_path) as page:
        cluster.add_mqtt_connector()
        cluster.deploy("g", {"p": rule})
        publish(cluster, [{"site": site, "id": tank, "level": 5} for site, tank in keys.values()])
        page.open(f"{cluster.api().url}/ui/#/p/g/p")
        for selector, key in itertools.product(["#outputs", "#plot .series"], keys):
            page.wait_text(key, selector)
        for screen, cells, field in ("p/g/p/state", "#state tbody th", "#key"), ("alarms", KEYS, "#search"):
            page.run(f"location.hash = '#/{screen}'")
            wait_until(lambda cells=cells: {text.strip() for text in page.texts(cells)} == set(keys), 60, "all keys")
            page.fill(field, '["lyon","LYO-02"]')
            wait_until(lambda cells=cells: len(page.texts(cells)) == 1, 60, "one key")
        page.click(".alarms tbody a")
        page.wait_text("Low: lyon / LYO-02", "h1")
