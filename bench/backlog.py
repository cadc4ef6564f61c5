"""Lets the backlogs of 1, 12 and 100 feeds outgrow a small disk, and copies large backlogs to a standby."""
import contextlib
import json
import pathlib
import tempfile
import time
from typing import Any

from bench.expiry import peak_mib
from bench.windows import row
from tests.harness.cluster import Cluster
from tests.harness.load import Sink, Source
from tests.harness.process import wait_until
from tests.harness.small_disk import MIB, SmallDisk
from tests.harness.stateful import with_state_dirs
from tests.harness.webhook import Webhook

DISK_MIB, RESULTS_MIB, RESULT_BYTES = 700, 1000, 2000
FEEDS, COPY_MIB = [1, 12, 100], [1024, 5120]
BATCH = 100  # Events per message. Only the last one is confirmed.
PROGRAM = f"""
stream In = E.from(mq, topic: "in")
stream Kept = In.emit(seq, pad: "{"x" * RESULT_BYTES}").to(hook)
stream Seen = In.where(seq % {BATCH} == {BATCH - 1}).emit(seq).to(mq, topic: "out/NAME")
"""


class Archives:
    """Groups that each send every input to a webhook, which is down at first."""

    def __init__(self, stack: contextlib.ExitStack, cluster: Cluster, count: int) -> None:
        self.cluster, self.count, self.is_up, self.sent = cluster, count, False, 0
        self.hook = stack.enter_context(Webhook(self.respond))
        cluster.add_mqtt_connector()
        cluster.add_connector("hook", "http", {"url": self.hook.url, "batch": "100"})
        for i in range(count):
            cluster.deploy(f"g{i}", {"p": {"source": PROGRAM.replace("NAME", f"g{i}")}})
        self.seen = stack.enter_context(contextlib.closing(Sink(cluster.broker.port, ["out/+"])))
        self.source = stack.enter_context(contextlib.closing(Source(cluster.broker.port, ["in"])))

    def respond(self, _request: Any) -> int:
        self.hook.requests.clear()
        self.hook.accepted.clear()
        return 200 if self.is_up else 503

    def queue(self, mib: int) -> None:
        while self.sent * self.count * RESULT_BYTES < mib * MIB:
            for _ in range(max(1, 50 // self.count)):
                events = [{"event_type": "E", "seq": self.sent + i} for i in range(BATCH)]
                self.source.client.publish("in", json.dumps(events), qos=1)
                self.sent += BATCH
            assert self.seen.wait_distinct(self.sent // BATCH * self.count, 120), "the inputs are not processed"

    def is_drained(self) -> bool:
        return not any(self.cluster.api().get(f"pipelines/g{i}/p").json.get("backlogs") for i in range(self.count))


def outage(folder: pathlib.Path, feeds: int) -> list[dict[str, Any]]:
    with contextlib.ExitStack() as stack:
        disk = stack.enter_context(SmallDisk(folder / f"disk{feeds}", DISK_MIB))
        cluster = Cluster(coordinators=1, workers=1)
        worker = cluster.workers[0]
        worker.prefix = [*disk.prefix, *worker.prefix]
        worker.flags += ["--state-dir", disk.folder / "state"]
        archives = Archives(stack, stack.enter_context(cluster), feeds)
        archives.queue(RESULTS_MIB)
        wait_until(lambda: not archives.is_drained(), what="the backlogs to be reported")
        archives.is_up, started = True, time.monotonic()
        wait_until(archives.is_drained, 600, "the backlogs to drain", every=0.2)
        drain_s = time.monotonic() - started
        memory_mib = peak_mib(worker.process)
    return [
        row(f"feeds_{feeds}.least_free", disk.least_free_mib, "MiB", 1),
        row(f"feeds_{feeds}.peak_memory", memory_mib, "MiB", 1),
        row(f"feeds_{feeds}.drain", drain_s, "s", 1),
    ]


def copy(folder: pathlib.Path, mib: int) -> dict[str, Any]:
    with contextlib.ExitStack() as stack:
        state = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory(dir=folder)))
        cluster = stack.enter_context(with_state_dirs(Cluster(coordinators=1, workers=2), state))
        cluster.workers[1].process.terminate()
        Archives(stack, cluster, 1).queue(mib)
        started = time.monotonic()
        cluster.workers[1].start()

        def is_in_sync() -> bool:
            return bool((cluster.placements_of("g0")["p"]["standby"] or {}).get("in_sync"))

        wait_until(is_in_sync, 1200, "the standby", every=0.1)
        copy_s = time.monotonic() - started
    return dict(row(f"copy_{mib}_mib", copy_s * 1024 / mib, "s/GiB", 1))


def run(quick: bool) -> list[dict[str, Any]]:
    with tempfile.TemporaryDirectory(dir="/var/tmp") as name:
        folder = pathlib.Path(name)
        rows = [each for feeds in FEEDS for each in outage(folder, feeds)]
        return rows + [copy(folder, mib // 8 if quick else mib) for mib in COPY_MIB]
