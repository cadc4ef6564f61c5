"""Tests the dashboard with 1,000 pipelines, using a real coordinator and scripted workers.

No assertion depends on the speed of the machine. `bench/run dashboard` measures the timings."""
import contextlib
import random

import pytest

from tests.api.scripted_worker import ScriptedWorker
from tests.harness.browser import FILES_KIB_MAX, Page
from tests.harness.cluster import Cluster
from tests.harness.process import wait_until

WORKERS, GROUPS, PER_GROUP = (0, 1, 2, 3, 4, 7, 10, 11), 10, 100
SOURCE = '# Warn above 80 bar.\nstream High = Press.from(plant, topic: "press/+")\n    .where(running == true)\n    .where(pressure > 80)\n    .to(plant, topic: "high")\n'
SCREENS = {
    "": "Rejected",
    "pipelines": "hall-0/press-3",
    "graph": "Showing 40 of",
    "p/hall-0/press-3/inputs": "pressure > 80",
    "g/hall-0": "Pipeline press-0: added",
    "deploy/hall-0/press-3": "no problems",
    "connectors": "plant",
    "events": "hall-0 was created",
    "cluster": "edge-7",
}


@pytest.fixture(scope="module")
def workers():
    with Cluster(
        coordinators=1,
        workers=0,
        broker=False,
        coordinator_flags=["--ping-misses", "1000", "--heartbeat-timeout", "600"],
    ) as cluster, contextlib.ExitStack() as stack:
        scripted = [
            stack.enter_context(
                contextlib.closing(ScriptedWorker(cluster.coordinators[0], f"edge-{n}", max_pipelines=200))
            ).join()
            for n in WORKERS
        ]
        cluster.add_mqtt_connector("plant", url="mqtt://127.0.0.1:9")
        for n in range(GROUPS):
            pipelines = [
                {"name": f"press-{n * PER_GROUP + i}", "source": SOURCE, "feed": "none"} for i in range(PER_GROUP)
            ]
            assert (
                cluster.api().post("pipeline-groups?wait=0", {"name": f"hall-{n}", "pipelines": pipelines}).status
                == 201
            )
        wait_until(
            lambda: [status for _, status in cluster.placements().values()] == ["Running"] * GROUPS * PER_GROUP,
            120,
            "all pipelines to run",
            every=0.2,
        )
        for worker in scripted:
            send_counters(worker)
        yield cluster.coordinators[0].url, scripted


def send_counters(worker):
    rng = random.Random(worker.id)
    rows = [
        {
            "pipeline_name": a["name"],
            "group": a["group"],
            "events_in": rng.randrange(10**7),
            "events_out": rng.randrange(1000),
            "rejected": 1234,
        }
        for a in list(worker.assigned.values())
    ]
    worker.send({"type": "Heartbeat", "events_processed": 0, "pipelines_running": len(rows), "pipeline_metrics": rows})


@pytest.fixture(scope="module")
def page(workers, tmp_path_factory):
    """A page shared by all tests, so that the size and memory budgets cover every screen."""
    with Page(tmp_path_factory.mktemp("page")) as opened:
        opened.open(f"{workers[0]}/ui/")
        opened.wait_text("1234k", ".figures")
        yield opened


def show(page, screen):
    page.run(f"location.hash = '#/{screen}'")
    page.wait_text(SCREENS[screen], f"main.screen-{screen.split('/')[0] or 'overview'}")
    if screen == "":
        wait_until(
            lambda: page.run("document.querySelectorAll('.tile').length") == GROUPS * PER_GROUP,
            60,
            "all tiles to be rendered",
        )


def test_keyboard_navigation(page):
    def focus(what="title"):
        return page.run(f"document.activeElement.{what}")

    show(page, "")
    page.run("document.querySelector('.tile').focus()")
    names = page.run("[...document.querySelector('.tiles').children].map(tile => tile.title)")
    for key, name in ("ArrowRight", names[1]), ("End", names[-1]), ("ArrowLeft", names[-2]):
        page.press(key)
        assert focus() == name
    assert page.run("(s => [s.outlineStyle, s.outlineWidth])(getComputedStyle(document.activeElement))") == [
        "solid",
        "2px",
    ]
    page.press("Tab")
    assert focus("textContent") == "edge-1"  # All tiles of a worker share one tab stop.
    for digit, screen in enumerate(
        ("alarms", "pipelines", "graph", "topics", "deploy", "connectors", "events", "cluster"), 2
    ):
        page.press(str(digit))
        wait_until(lambda s=screen: page.run("document.querySelector('main').className") == f"screen-{s}", 60, screen)
    page.press("/", *"press-77", "ArrowDown", "Enter")
    page.wait_text("press-770", "h1")
    show(page, "deploy/hall-0/press-3")
    page.run("document.querySelector('#source').focus()")
    page.press("Escape")
    assert "Escape leaves the editor" in focus("innerText")
    page.press("Tab")
    assert focus("id") != "source" and page.run("document.querySelector('#source').value") == SOURCE


def test_every_screen_is_readable_in_both_themes_and_at_three_widths(page):
    for screen in SCREENS:
        show(page, screen)
        assert page.low_contrast_texts() == [], screen
        for width in 800, 390, 1440:
            page("Emulation.setDeviceMetricsOverride", width=width, height=900, deviceScaleFactor=1, mobile=False)
            wait_until(
                lambda w=width: page.run("[innerWidth, document.documentElement.scrollWidth]") == [w, w],
                30,
                f"{screen!r} to fit into {width}",
            )


def test_list_renders_only_visible_rows(page):
    show(page, "pipelines")
    page.run("scrollTo(0, 1e6)")
    page.wait_text("hall-9/press-999", "#rows")
    assert page.run("document.querySelectorAll('#rows tr').length") < 50


def test_worker_filter_lists_the_busiest_pipelines_first(workers, page):
    page.run("location.hash = '#/pipelines/worker:edge-1'")
    page.wait_text(f"all\n{len(workers[1][1].assigned)}", "#chips")
    assert page.text("[aria-sort=descending]") == "In /s ↓"
    page.run("document.querySelector('[data-sort=path]').click()")


def test_tiles_are_reused_across_two_failovers_within_the_size_budgets(workers, page):
    url, (*_, first, second) = workers
    for screen in reversed(SCREENS):
        show(page, screen)
    page.run("document.querySelectorAll('.tile').forEach(tile => { tile.isOld = true; })")
    for worker in first, second:
        assigned = len(worker.assigned)
        worker.abort()
        page.wait_text(f"Its {assigned} pipelines failed over", ".verdict")
    surviving_tiles = "[...document.querySelectorAll('.worker:not(.gone) .tile.run')].filter(tile => tile.isOld).length"
    wait_until(
        lambda: page.run(surviving_tiles) == GROUPS * PER_GROUP, 60, "the same tiles to appear on the surviving workers"
    )
    assert page.low_contrast_texts() == []
    show(page, "events")
    wait_until(
        lambda: " moved" in page.run("document.querySelector('.story.bad pre').textContent"),
        60,
        "the last event of the failover",
    )
    page("HeapProfiler.collectGarbage")
    assert page("Runtime.getHeapUsage")["usedSize"] < 50e6
    assert 0 < page.file_bytes() <= FILES_KIB_MAX * 1024
    assert [request for request in page.requests if not request.startswith(url + "/")] == []
    # Network errors are expected, because scripted workers have no HTTP API.
    assert [p for p in page.problems if p.get("entry", {}).get("source") != "network"] == []


def test_idle_page_sends_no_requests(page):
    """Member status and counters arrive through the event stream."""
    show(page, "cluster")
    updates = "import('./store.js').then(store => new Promise(done => { let n = 4; const stop = store.watch(() => --n || done(stop())); }))"

    def is_quiet():
        before = len(page.requests)
        page.run(updates)
        return len(page.requests) == before

    wait_until(is_quiet, 60, "four updates without a request")
