"""Compares a Raft cluster of three coordinators with a three-member etcd cluster.

Both use default settings and the same machine, disk and clients. Measurements alternate between them. A write updates a
connector in perun, or a key through the HTTP API of etcd."""
import asyncio
import concurrent.futures
import contextlib
import json
import os
import pathlib
import re
import signal
import subprocess
import tempfile
import time
import urllib.parse

from bench.cluster import assert_all_run, deploy_groups, quantile, stats
from tests.harness.cluster import Cluster
from tests.harness.http import Api
from tests.harness.process import ROOT, Process, free_port, wait_until

ENTRIES = 100_000
COUNTS = {"rounds": 9, "kills": 100, "restarts": 9, "minutes": 30, "commands_s": 30}
QUICK = {"rounds": 3, "kills": 10, "restarts": 3, "minutes": 3, "commands_s": 5}
SLICE_S = 2
CONNECTIONS = 128  # Number of concurrent writers in the throughput test.
WRITES_S, PENDING_MAX = 500, 200
# etcd holds a write for 7 s if it has forwarded it to a dead leader. Such writes must not fill all pending slots.
FAILOVER_TIMEOUT_S = 0.75 * PENDING_MAX / WRITES_S
NAME = "bench"
ETCD_EVERY = 5  # Measure etcd failover only in every Nth round, because its elections take at least a second.

# Lua script for wrk. The eight-digit value is also valid base64, as etcd requires.
WRK = """
local n, method, path, before, after = 0
function init(args) method, path, before, after = args[1], args[2], args[3], args[4] end
function request() n = n + 1; return wrk.format(method, path, nil, before .. string.format("%08d", n) .. after) end
function done(summary, latency)
    io.write(string.format('{"p50":%d,"p99":%d,"n":%d,"us":%d,"failed":%d}\\n', latency:percentile(50), latency:percentile(99), summary.requests,
                           summary.duration, summary.errors.status + summary.errors.timeout + summary.errors.read))
end
"""


class Perun:
    name = "perun"
    write = (
        "PUT",
        f"/api/v1/cluster/connectors/{NAME}?wait=0",
        f'{{"name":"{NAME}","connector_type":"console","params":{{}},"description":"',
        '"}',
    )

    def __init__(self):
        # Suppress the log line for each write, because reading it would use CPU time. etcd does not log writes either.
        self.cluster = Cluster(
            coordinators=3, workers=0, broker=False, relaxed_timeouts=False, coordinator_flags=["--log-level", "warn"]
        )
        self.members, self.folder = self.cluster.coordinators, self.cluster.folder

    def start(self):
        self.cluster.start()
        wait_until(
            lambda: self.members[0]
            .api.post("connectors", {"name": NAME, "connector_type": "console", "params": {}})
            .require_success(),
            30,
            "the connector to be created",
        )

    def leader(self):
        return self.cluster.wait_leader()

    def term(self):
        return self.leader().raft()["term"]

    def stop(self):
        self.cluster.stop()

    @staticmethod
    def is_ready(member):
        return member.api.get("/ready").status == 200


class EtcdMember:
    def __init__(self, number, directory):
        self.name = f"e{number}"
        self.port, self.peer = free_port(), free_port()
        self.url, self.peer_url = f"http://127.0.0.1:{self.port}", f"http://127.0.0.1:{self.peer}"
        self.api = Api(self.url)
        self.data = pathlib.Path(directory) / self.name
        self.process = None

    def start(self, group=None):
        if group:
            self.group = ",".join(f"{m.name}={m.peer_url}" for m in group)
        argv = [
            "etcd",
            "--name",
            self.name,
            "--data-dir",
            self.data,
            "--listen-client-urls",
            self.url,
            "--advertise-client-urls",
            self.url,
            "--listen-peer-urls",
            self.peer_url,
            "--initial-advertise-peer-urls",
            self.peer_url,
            "--initial-cluster",
            self.group,
        ]
        self.process = Process(self.name, argv, self.data.parent).start()

    def status(self):
        return self.api.post("/v3/maintenance/status", {}, timeout=1).json


class Etcd:
    name = "etcd"
    write = ("POST", "/v3/kv/put", '{"key":"YmVuY2gx","value":"', '"}')

    def __init__(self):
        self.home = tempfile.TemporaryDirectory(prefix="perun-etcd-")
        self.folder = self.home.name
        self.members = [EtcdMember(n + 1, self.folder) for n in range(3)]

    def start(self):
        for member in self.members:
            member.start(self.members)
        self.leader()

    def leader(self):
        """Waits until all members agree on a leader and returns that leader."""

        def agreed_leader():
            statuses = {s["header"]["member_id"]: (m, s.get("leader")) for m in self.members for s in [m.status()]}
            leaders = {leader for _, leader in statuses.values()}
            return len(leaders) == 1 and statuses.get(leaders.pop())

        return wait_until(agreed_leader, 30, "etcd to elect a leader")[0]

    def term(self):
        return int(self.leader().status()["raftTerm"])

    def stop(self):
        for member in self.members:
            if member.process:
                member.process.stop()
        self.home.cleanup()

    @staticmethod
    def is_ready(member):
        return b'"true"' in member.api.get("/health").body


def sync_us(directory, name="probe", count=200):
    """Returns the times in microseconds to write and sync 4 KiB. This is the lower bound for a commit."""
    values = []
    with open(pathlib.Path(directory) / name, "wb") as file:
        for _ in range(count):
            started = time.monotonic()
            os.pwrite(file.fileno(), b"x" * 4096, 0)
            os.fdatasync(file.fileno())
            values.append((time.monotonic() - started) * 1e6)
    return values


def concurrent_sync_us(directory):
    """Measures sync times with three concurrent writers, because all three members share one disk."""
    with concurrent.futures.ThreadPoolExecutor(3) as pool:
        return sum(pool.map(lambda n: sync_us(directory, f"probe{n}"), range(3)), [])


def cpu_seconds(group):
    ticks = 0
    for member in group.members:
        ticks += sum(
            map(int, pathlib.Path(f"/proc/{member.process.pid}/stat").read_text().rsplit(")", 1)[1].split()[11:13])
        )
    return ticks / os.sysconf("SC_CLK_TCK")


def write_for(group, connections, seconds):
    """Writes to the leader with wrk, one request at a time per connection. Returns wrk's statistics and the members'
    CPU time per write."""
    script = pathlib.Path(group.folder) / "write.lua"
    script.write_text(WRK)
    before = cpu_seconds(group)
    argv = ["wrk", "-t1", f"-c{connections}", f"-d{seconds}s", "-s", script, group.leader().url, "--", *group.write]
    results = json.loads(
        subprocess.run(argv, capture_output=True, text=True, check=True).stdout.strip().split("\n")[-1]
    )
    assert results["failed"] == 0, f"{group.name}: {results}"
    return {**results, "processor_us": (cpu_seconds(group) - before) * 1e6 / results["n"]}


def commands(directory, seconds):
    """Measures the Raft log without the HTTP API, using 256-byte commands with 1,024 in flight and then with one."""
    subprocess.run(
        ["cmake", "--build", "build/release", "--target", "bench_raft"], cwd=ROOT, check=True, stdout=subprocess.DEVNULL
    )
    results = pathlib.Path(directory) / "commands.json"

    def per_second(in_flight):
        subprocess.run(
            [
                ROOT / "build/release/bench_raft",
                "--pipelined",
                str(in_flight),
                "--rounds",
                str(seconds),
                "--json",
                results,
            ],
            check=True,
        )
        return json.loads(results.read_text())

    many, one = per_second(1024), per_second(1)
    return [
        {"name": "log_commands_s.p50", "value": many["p50"], "unit": "1/s", "n": many["n"], "gate_minimum": 20000},
        {"name": "log_commit_us.mean", "value": 1e6 / one["p50"], "unit": "us", "n": one["n"]},
    ]


def comparison_rows(name, ours, theirs, unit, gate=None, **extra):
    """Returns result rows with the medians for perun and etcd, and the median of the per-round ratios."""
    ratio = quantile([a / b for a, b in zip(ours, theirs)], 0.5)
    return [
        {"name": name, "value": quantile(ours, 0.5), "unit": unit, "n": len(ours), "gate": gate, **extra},
        {"name": f"{name}.etcd", "value": quantile(theirs, 0.5), "unit": unit, "n": len(theirs)},
        {"name": f"{name}.ratio", "value": ratio, "unit": "", "n": len(ours)},
    ]


def commits(clusters, rounds):
    sequential, parallel, syncs = {g: [] for g in clusters}, {g: [] for g in clusters}, []
    for number in range(rounds):
        syncs.append(sync_us(clusters[0].folder))
        for cluster in clusters:
            sequential[cluster].append(write_for(cluster, 1, SLICE_S))
            parallel[cluster].append(write_for(cluster, CONNECTIONS, SLICE_S))
        print(
            f"  round {number + 1}: fdatasync {quantile(syncs[-1], 0.5):.0f} us, commit "
            + ", ".join(f"{g.name} {sequential[g][-1]['p50']}" for g in clusters)
            + " us; concurrent "
            + ", ".join(f"{g.name} {parallel[g][-1]['n'] / parallel[g][-1]['us'] * 1e6:.0f}" for g in clusters)
            + "/s",
            flush=True,
        )
    perun, etcd = clusters
    sync = quantile([quantile(v, 0.5) for v in syncs], 0.5)
    rows = [
        {
            "name": f"fdatasync_us.{label}",
            "value": quantile([us for v in syncs for us in v], q),
            "unit": "us",
            "n": sum(map(len, syncs)),
        }
        for label, q in (("p50", 0.5), ("p99", 0.99))
    ]
    shared = concurrent_sync_us(perun.folder)
    rows.append(
        {"name": "fdatasync_of_three_at_once_us.p50", "value": quantile(shared, 0.5), "unit": "us", "n": len(shared)}
    )

    def column(found, key):
        return [[r[key] for r in found[g]] for g in clusters]

    rows += comparison_rows("commit_us.p50", *column(sequential, "p50"), "us", gate=2 * sync + 500)
    rows += comparison_rows("commit_us.p99", *column(sequential, "p99"), "us")
    rates = [[r["n"] / r["us"] * 1e6 for r in parallel[g]] for g in clusters]
    rows += comparison_rows("writes_together_s", *rates, "1/s")
    return rows + comparison_rows("processor_us_per_write", *column(parallel, "processor_us"), "us")


class WriteLoad:
    """Open-loop load generator. Starts a write every 2 ms, round-robin across members, and records the acknowledgement
    times. Abandons a write that has no response after `timeout_s`."""

    def __init__(self, urls, request, timeout_s=None):
        self.method, self.path, self.before, self.after = request
        self.urls, self.idle = [urllib.parse.urlsplit(url) for url in urls], {}
        self.started_count, self.timeout_s = 0, timeout_s
        self.acknowledged = []  # (start, end) pairs in monotonic seconds, ordered by end.

    async def _write(self, url):
        began = time.monotonic()
        idle = self.idle.setdefault(url, [])
        try:
            reader, writer = idle.pop() if idle else await asyncio.open_connection(url.hostname, url.port)
        except OSError:
            return
        try:
            body = f"{self.before}{self.started_count:08d}{self.after}"
            writer.write(
                f"{self.method} {self.path} HTTP/1.1\r\nhost: x\r\ncontent-type: application/json\r\n"
                f"content-length: {len(body)}\r\n\r\n{body}".encode()
            )
            head = (await asyncio.wait_for(reader.readuntil(b"\r\n\r\n"), self.timeout_s)).lower()
            if not head.startswith(b"http/1.1 200"):
                writer.close()
                return
            await reader.readexactly(int(re.search(rb"content-length: (\d+)", head)[1]))
            self.acknowledged.append((began, time.monotonic()))
            idle.append((reader, writer))
        except (OSError, asyncio.IncompleteReadError, asyncio.TimeoutError):
            writer.close()

    async def _run(self, is_done):
        pending, due = set(), time.monotonic()
        while not is_done():
            if len(pending) < PENDING_MAX:
                pending.add(asyncio.create_task(self._write(self.urls[self.started_count % len(self.urls)])))
                self.started_count += 1
            due = max(due + 1 / WRITES_S, time.monotonic() - 1)
            await asyncio.sleep(max(0.0, due - time.monotonic()))
            pending = {task for task in pending if not task.done()}
        for task in pending:
            task.cancel()
        await asyncio.gather(*pending, return_exceptions=True)
        for _, writer in sum(self.idle.values(), []):
            writer.close()
        self.idle.clear()

    def run(self, is_done):
        """Sends writes until is_done() returns true. The condition is checked between writes."""
        asyncio.run(self._run(is_done))


def gap_ms(group, signal_number):
    """Signals the leader and returns the longest gap in ms between acknowledged writes during the failover."""
    leader = group.leader()
    writes = WriteLoad([m.url for m in group.members if m is not leader], group.write, FAILOVER_TIMEOUT_S)
    times = {}  # When the signal was sent and when the process exited.

    def is_done():
        now = time.monotonic()
        if "signal" not in times:
            if len(writes.acknowledged) > 20:
                leader.process.signal(signal_number)
                times["signal"] = now
        elif "end" not in times:
            if not leader.process.is_alive():
                times["end"] = now
        return "end" in times and writes.acknowledged[-1][0] > times["end"]

    writes.run(is_done)
    ends = [times["signal"], *(end for _, end in writes.acknowledged if end > times["signal"])]
    leader.start()
    wait_until(lambda: group.is_ready(leader), 30, "the member to restart")
    return max(b - a for a, b in zip(ends, ends[1:])) * 1000


def leader_failover(clusters, repetitions):
    rows = []
    for signal_number, name, gates in (
        (signal.SIGKILL, "leader_killed_ms", {"p50": 30, "p99": 150}),
        (signal.SIGTERM, "leader_stopped_ms", {"p99": 50}),
    ):
        results = {g: [] for g in clusters}
        for number in range(repetitions):
            for cluster in clusters if number % ETCD_EVERY == 0 else clusters[:1]:
                results[cluster].append(gap_ms(cluster, signal_number))
        perun, etcd = clusters
        rows += [*stats(name, results[perun], "ms", gates), *stats(f"{name}.etcd", results[etcd], "ms")]
        print(f"  {name}: " + ", ".join(f"{g.name} p50 {quantile(v, 0.5):.1f}" for g, v in results.items()), flush=True)
    return rows


def restarts(clusters, repetitions):
    """Measures the seconds that a restarted follower needs to become ready after ENTRIES writes."""
    results = {g: [] for g in clusters}
    for cluster in clusters:
        written = 0
        while written < ENTRIES:
            written += write_for(cluster, CONNECTIONS, SLICE_S)["n"]
    for _ in range(repetitions):
        for cluster in clusters:
            leader = cluster.leader()
            follower = next(m for m in cluster.members if m is not leader)
            follower.process.kill()
            started = time.monotonic()
            follower.start()
            wait_until(lambda g=cluster, m=follower: g.is_ready(m), 30, "the member to be ready", every=0.002)
            results[cluster].append(time.monotonic() - started)
    return comparison_rows(f"restart_after_{ENTRIES}_entries_s", *(results[g] for g in clusters), "s", gate=1)


def steady(group, minutes):
    """Sends 500 writes per second while all CPUs are busy. The load must not trigger a leader election."""
    cpu_hogs = [
        Process(f"busy{n}", ["sh", "-c", "while :; do :; done"], group.folder).start() for n in range(os.cpu_count())
    ]
    before, until = group.term(), time.monotonic() + minutes * 60
    writes = WriteLoad([m.url for m in group.members], group.write)
    writes.run(lambda: time.monotonic() > until)
    for hog in cpu_hogs:
        hog.stop()
    latencies_ms = [(end - begin) * 1000 for begin, end in writes.acknowledged]
    return [
        {
            "name": f"steady_{minutes:g}_min.{group.name}.leader_changes",
            "value": group.term() - before,
            "unit": "",
            "n": 1,
            "gate": 0 if group.name == "perun" else None,
        },
        {
            "name": f"steady_{minutes:g}_min.{group.name}.writes_s",
            "value": len(latencies_ms) / minutes / 60,
            "unit": "1/s",
            "n": len(latencies_ms),
        },
        {
            "name": f"steady_{minutes:g}_min.{group.name}.commit_ms.p99",
            "value": quantile(latencies_ms, 0.99),
            "unit": "ms",
            "n": len(latencies_ms),
        },
    ]


def memory(count=10_000, workers=100):
    """Measures the resident memory of a coordinator that manages `count` pipelines."""
    with Cluster(coordinators=1, workers=workers, broker=False) as cluster:
        deploy_groups(cluster, count, lambda g, p: "stream Hot = SensorReading.where(temperature > 50.0)\n")
        assert_all_run(cluster, count)
        return [
            {
                "name": "coordinator_rss_mib",
                "value": cluster.coordinators[0].process.rss_bytes() / 2**20,
                "unit": "MiB",
                "n": count,
                "gate": 128,
            }
        ]


def run(quick, minutes=None, only=None):
    clusters, counts = (Perun(), Etcd()), QUICK if quick else COUNTS
    parts = {
        "log": lambda: commands(clusters[0].folder, counts["commands_s"]),
        "commits": lambda: commits(clusters, counts["rounds"]),
        "failover": lambda: leader_failover(clusters, counts["kills"]),
        "restart": lambda: restarts(clusters, counts["restarts"]),
        "steady": lambda: [row for cluster in clusters for row in steady(cluster, minutes or counts["minutes"])],
        "memory": memory,
    }
    if unknown := set(only or ()) - set(parts):
        raise SystemExit(f"control: unknown part {', '.join(sorted(unknown))}; choose from {', '.join(parts)}")

    def measure(*names):
        return [row for name in names if not only or name in only for row in parts[name]()]

    with contextlib.ExitStack() as stack:
        for cluster in clusters:
            stack.callback(cluster.stop)
        rows = measure("log")
        for cluster in clusters:
            cluster.start()
        rows += measure("commits", "failover", "restart", "steady")
    return rows + measure("memory")
