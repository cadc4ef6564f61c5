"""Measures the dashboard in a browser while a cluster runs 1,000 pipelines under load and loses workers."""
import statistics
import tempfile
import time

from bench.sizing import row
from tests.harness.browser import FILES_KIB_MAX, Page
from tests.harness.cluster import Cluster
from tests.harness.filters import filter_program
from tests.harness.load import Source
from tests.harness.process import wait_until

QUICK = 1000, 3, 1  # Numbers of pipelines, page loads and killed workers.
SCREENS = ["pipelines", "events", "connectors", "cluster", "g/g", "p/g/p0", "p/g/p0/inputs", "graph", "deploy", ""]
PAINTED = "performance.getEntriesByName('painted')[0]?.startTime"
LOSS_SHOWN = """new Promise(done => new MutationObserver(() => document.querySelector('.verdict').textContent.includes('%s was lost')
  && requestAnimationFrame(() => done(Date.now()))).observe(document.body, { subtree: true, childList: true, characterData: true }))"""


class ProfiledPage(Page):
    """A browser page that collects profiler events."""

    events, is_complete = [], False

    def _record_event(self, message):
        self.is_complete |= message["method"] == "Tracing.tracingComplete"
        if message["method"] == "Tracing.dataCollected":
            self.events += message["params"]["value"]

    def longest_task_ms(self, work):
        """Runs work() and returns the CPU time of the longest task on the rendering thread. Using CPU time excludes
        other load on the machine."""
        self.events, self.is_complete = [], False
        self("Tracing.start", categories="disabled-by-default-devtools.timeline,devtools.timeline")
        work()
        self("Tracing.end")
        wait_until(lambda: self.run("1") and self.is_complete, 120, "the profile")
        threads = {(e["pid"], e["tid"]) for e in self.events if e["name"] == "FireAnimationFrame"}
        return (
            max(e.get("tdur", 0) for e in self.events if e["name"] == "RunTask" and (e["pid"], e["tid"]) in threads)
            / 1000
        )


def deploy(cluster, count):
    cluster.add_mqtt_connector()
    pipelines = [{"name": f"p{n}", "source": filter_program(f"in/{n}", f"out/{n}")} for n in range(count)]
    assert cluster.api().post("pipeline-groups?wait=9", {"name": "g", "pipelines": pipelines}).status == 201
    wait_running(cluster)


def wait_running(cluster):
    wait_until(
        lambda: all(placement[1] == "Running" for placement in cluster.placements().values()),
        120,
        "all pipelines to run",
        every=0.5,
    )


def wait_for_updates(page, frames=3):
    """Waits until the page has been updated `frames` times."""
    page.run(
        f"import('./store.js').then(store => new Promise(done => {{ let n = {frames}; const stop = store.watch(() => --n || done(stop())); }}))"
    )


def kill_worker(page, cluster, worker, shown_ms):
    page.run(f"window.seen = {LOSS_SHOWN % worker.id}; 0")
    killed_ms = time.time() * 1000
    worker.kill()
    shown_ms.append(page.run("seen") - killed_ms)
    wait_running(cluster)
    wait_for_updates(page)


def visit_screens(page):
    for screen in SCREENS:
        page.run(f"location.hash = '#/{screen}'")
        wait_for_updates(page)
        page.run("scrollBy(0, 5000)")


def run(quick):
    pipelines, loads, kills = QUICK if quick else (1000, 8, 2)
    timeout_flags = ["--ping-misses", "100"]
    with Cluster(
        coordinators=1,
        workers=4,
        worker_flags=["--max-pipelines", "1000", *timeout_flags],
        coordinator_flags=timeout_flags,
    ) as cluster, tempfile.TemporaryDirectory() as directory, ProfiledPage(directory) as page:
        deploy(cluster, pipelines)
        source = Source(cluster.broker.port, [f"in/{n}" for n in range(pipelines)])
        source.start(200)
        page("Network.setCacheDisabled", cacheDisabled=True)
        painted, shown_ms = [], []
        for n in range(loads):
            page.open(f"{cluster.coordinators[0].url}/ui/?{n}")
            painted.append(
                wait_until(
                    lambda n=n: page.run(f"location.search === '?{n}' && {PAINTED}"), 120, "the first paint", every=0.2
                )
            )
        steady = page.longest_task_ms(lambda: wait_for_updates(page, 8))
        losses = [
            page.longest_task_ms(lambda worker=worker: kill_worker(page, cluster, worker, shown_ms))
            for worker in cluster.workers[:kills]
        ]
        screens = page.longest_task_ms(lambda: visit_screens(page))
        size = page.file_bytes()
        source.close()
    return [
        row("first_paint_ms.p50", statistics.median(painted), "ms", loads, 1000),
        row("all_screens_unpacked_kib", size / 1024, "KiB", 1, FILES_KIB_MAX),
        row("loss_shown_ms.max", max(shown_ms), "ms", kills, 1000),
        row("longest_task_ms.steady", steady, "ms", pipelines, 50),
        row("longest_task_ms.loss", max(losses), "ms", pipelines, 50),
        row("longest_task_ms.other_screens", screens, "ms", pipelines, 50),
    ]
