"""Compares the CPU time of CLI commands on a large site with that on a site of a tenth of its size.

The CPU time is that of the command, the coordinator and the worker. Each command's result is checked."""
import contextlib
import json
import pathlib
import resource
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator

from bench.standby import TIMEOUT_S, process_cpu_seconds, row
from tests.harness.broker import Broker
from tests.harness.cluster import binary
from tests.harness.process import wait_until
from tests.harness.run_process import RunProcess

RULE = """import "limits.vpl"
stream Hot{number} = Reading.from(mq, topic: "in/{topic}").partition_by(device)
    .alarm(when: t > LIMIT + {number}).to(mq, topic: "out/{number}")
"""
ALARM = 'stream Hot = Reading.from(mq, topic: "in/{number}").partition_by(device).alarm(when: t > 80)\n'
BATCH = 500
SETTLE_S = 1.5  # The site compares its files with the cluster within this time after a change.


class Site:
    """A running site whose folder `rules` is applied only by commands."""

    def __init__(self, process: RunProcess, rules: pathlib.Path, broker_port: int) -> None:
        self.process, self.rules, self.broker_port = process, rules, broker_port

    def cpu_seconds(self) -> float:
        commands = resource.getrusage(resource.RUSAGE_CHILDREN)
        children = self.process.children()
        daemons = sum(process_cpu_seconds(pid) for name, pid in children.items() if name != "perun-apply")
        return float(commands.ru_utime + commands.ru_stime + daemons)

    def perun(self, *arguments: object) -> str:
        argv = [binary(), *arguments, "--server", self.process.url, "--timeout", TIMEOUT_S, "--wait", TIMEOUT_S]
        return subprocess.run(list(map(str, argv)), check=True, stdout=subprocess.PIPE, text=True).stdout


@contextlib.contextmanager
def running(files: dict[str, str]) -> Iterator[Site]:
    with tempfile.TemporaryDirectory(prefix="perun-") as name, contextlib.ExitStack() as stack:
        folder = pathlib.Path(name)
        broker = Broker(folder, name="broker")
        stack.callback(broker.stop)
        broker.start()
        connector = {"name": "mq", "connector_type": "mqtt", "params": {"host": "127.0.0.1", "port": broker.port}}
        (folder / "connectors.yaml").write_text(json.dumps({"connectors": [connector]}))
        (folder / "rules").mkdir()
        for file, text in files.items():
            (folder / "rules" / file).write_text(text)
        process = stack.enter_context(RunProcess(folder, "connectors.yaml", "--state-dir", folder / "state"))
        site = Site(process, folder / "rules", broker.port)
        site.perun("apply", site.rules)
        yield site


def edit_seconds(count: int, topics: int, rounds: int) -> float:
    files = {f"r{n}.vpl": RULE.format(number=n, topic=n % topics) for n in range(count)}
    samples = []
    with running({**files, "limits.vpl": "const LIMIT = 0\n"}) as site:
        for limit in range(1, rounds + 1):
            (site.rules / "limits.vpl").write_text(f"const LIMIT = {limit}\n")
            time.sleep(SETTLE_S)
            before = site.cpu_seconds()
            output = site.perun("apply", site.rules)
            time.sleep(SETTLE_S)
            samples.append(site.cpu_seconds() - before)
            assert output.startswith("group rules: updated, running") and output.count(": updated") == count + 1, output
    return statistics.median(samples)


def listing_seconds(count: int, pipelines: int, rounds: int, *filters: str) -> float:
    samples = []
    with running({f"r{n}.vpl": ALARM.format(number=n) for n in range(pipelines)}) as site:
        for number in range(pipelines):
            events = [{"device": f"d{device}", "t": 90} for device in range(number, count, pipelines)]
            lines = "".join(json.dumps(events[at : at + BATCH]) + "\n" for at in range(0, len(events), BATCH))
            argv = ["mosquitto_pub", "-p", str(site.broker_port), "-q", "1", "-t", f"in/{number}", "-l"]
            subprocess.run(argv, input=lines, text=True, check=True)
        wait_until(lambda: site.process.api.get("alarms?limit=1").json["total"] == count, TIMEOUT_S, "all alarms")
        time.sleep(SETTLE_S)
        for _ in range(rounds):
            before = site.cpu_seconds()
            output = site.perun("get", "alarms", "-o", "json", *filters)
            samples.append(site.cpu_seconds() - before)
            alarms = json.loads(output)["alarms"]
            assert sorted(alarm["key"] for alarm in alarms) == sorted(f"d{device}" for device in range(count))
            assert alarms == sorted(sorted(alarms, key=lambda a: a["id"]), key=lambda a: a["since"], reverse=True)
    return statistics.median(samples)


def compare(name: str, seconds: Callable[[int], float], size: int, gate: int, rounds: int) -> list[dict[str, object]]:
    print(f"  {name}", flush=True)
    small, large = seconds(size // 10), seconds(size)
    return [
        row(f"{name}.{size // 10}.cpu", small, "s", rounds),
        row(f"{name}.{size}.cpu", large, "s", rounds),
        row(f"{name}.cpu_ratio", large / small, "x", rounds, gate),
    ]


def run(quick: bool) -> list[dict[str, object]]:
    n = 1 if quick else 5
    rows = compare("edit_import", lambda size: edit_seconds(size, 1, n), 1000, 15, n)
    rows += compare("get_alarms", lambda size: listing_seconds(size, 1, n), 100_000, 12, n)
    if not quick:
        rows += compare("edit_import_own_topics", lambda size: edit_seconds(size, size, n), 1000, 15, n)
        rows += compare("get_alarms_100_rules", lambda size: listing_seconds(size, 100, n), 100_000, 12, n)
        rows += compare("search_alarms", lambda size: listing_seconds(size, 1, n, "--search", "d"), 100_000, 12, n)
    return rows
