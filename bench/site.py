"""Measures `perun run`: device writes, CPU time, idle cost, a slow disk and takeovers.

A run fails unless every result is correct and arrives exactly once. TMPDIR must be on a disk."""
import collections
import contextlib
import functools
import json
import os
import pathlib
import re
import statistics
import subprocess
import tempfile
import time

from bench.relay import latencies, stock_broker
from bench.sharing import COUNT, EVERY, PROBE, SENSORS, counting_rules, phase_of
from bench.standby import TIMEOUT_S, process_cpu_seconds, row, run_parts
from tests.harness.broker import Broker
from tests.harness.cluster import binary
from tests.harness.ledger import Load
from tests.harness.load import Source
from tests.harness.preload import slow_disk
from tests.harness.process import Process, free_port, wait_until
from tests.harness.run_process import RunProcess

FULL = {"steady_rounds": 5, "rounds": 3, "idle_seconds": 4, "slides": 3, "kills": 21, "small_seconds": 243}
QUICK = {"steady_rounds": 2, "rounds": 1, "idle_seconds": 2, "slides": 2, "kills": 5, "small_seconds": 30}
RATE, SMALL_RATE, BURST_RATE, ALARM_RATE, PAYLOAD_BYTES = 1000, 10, 50000, 10, 105
READINGS = 25  # Per average.
SYNC_MS, WINDOW_RULES, SLIDE_S = 50, 80, 10

# The load generator's readings only alternate, so the rules derive their values from `seq`. Each result carries the
# `seq` of the event that caused it. The average computes that number, so a wrong average gives a wrong result.
INPUT = 'SensorReading.from(mq, topic: "in/+")'
THREE_RULES = [
    f'stream Filtered = {INPUT}.where(seq % 50 == 0).to(mq, topic: "out/0")',
    f"""stream Average = {INPUT}.partition_by(sensor).window({READINGS}).aggregate(sensor, mean: avg(seq))
    .emit(sensor, seq: mean + {SENSORS * (READINGS // 2)}).to(mq, topic: "out/1")""",
    f"""stream High = {INPUT}.partition_by(sensor)
    .alarm(when: seq * 33 % 200 > 150, clear: seq * 33 % 200 < 50).to(mq, topic: "out/2")""",
]
EVERY_EVENT_ALARM = (
    'stream Hot = SensorReading.from(mq, topic: "in/0")'
    '.alarm(when: temperature > 50, clear: temperature < 30).to(mq, topic: "out/0")'
)
# A single input gives a result at every slide. Its `seq` encodes the end of the window and the number of the rule.
WINDOW = """stream W{number} = Meter.from(mq, topic: "{topic}").window(10m, sliding: {slide}s)
    .aggregate(n: count(), end: to_int(window_end()) / 1000)
    .emit(seq: end % 1000000 * 100 + n * {number}).to(mq, topic: "out/{number}")"""


def three_rules_results(events):
    """Returns the `seq` of each result of THREE_RULES, by rule."""
    transitions, is_raised = [], [False] * SENSORS
    for seq in range(events):
        level = seq * 33 % 200  # A sensor's level rises by 1 per reading.
        if level < 50 if is_raised[seq % SENSORS] else level > 150:
            is_raised[seq % SENSORS] ^= True
            transitions.append(seq)
    return [range(0, events, 50), [s for s in range(events) if s // SENSORS % READINGS == READINGS - 1], transitions]


def on_loop_device(folder):
    """Returns a command prefix that mounts a new ext4 file system on `folder`. The mount ends with the command."""
    image = folder.with_suffix(".img")
    script = (
        f"mkfs.ext4 -q -E lazy_itable_init=0,lazy_journal_init=0 {image} 4G >/dev/null"
        f' && mkdir {folder} && mount -o loop {image} {folder} && exec "$@"'
    )
    return ["unshare", "--mount", "--propagation", "private", "sh", "-c", script, "sh"]


@functools.cache
def has_loop_devices():
    with tempfile.TemporaryDirectory() as folder:
        probe = subprocess.run([*on_loop_device(pathlib.Path(folder) / "probe"), "true"], check=False)
    if probe.returncode != 0:
        print("  skipping the device writes: they require root, mkfs.ext4 and a free loop device", flush=True)
    return probe.returncode == 0


class Rig(contextlib.ExitStack):
    """A broker, a site and a load generator. Rule N publishes to `out/N`, and `oracle(events)` lists its results."""

    def start(self, rules, oracle, new_broker=Broker, env=None, topics=None, has_device=False):
        self.oracle = oracle
        self.folder = pathlib.Path(self.enter_context(tempfile.TemporaryDirectory(prefix="perun-")))
        self.broker = self.started(new_broker(self.folder, name="broker"))
        files, self.state_dir = self.folder / "site", self.folder / "disk"
        files.mkdir()
        connector = {"name": "mq", "connector_type": "mqtt", "params": {"host": "127.0.0.1", "port": self.broker.port}}
        (files / "connectors.yaml").write_text(json.dumps({"connectors": [connector]}))
        for number, rule in enumerate(rules):
            (files / f"p{number}.vpl").write_text(rule + "\n")
        self.site = RunProcess(self.folder, files, "--state-dir", self.state_dir / "state", env=env)
        if has_device:
            self.site.argv[:0] = on_loop_device(self.state_dir)
        del self.site.env["PERUN_PING_MISSES"]  # Measure the default detection times.
        self.started(self.site).wait_line("Press Ctrl-C to stop", TIMEOUT_S)
        self.wait_placements(lambda placement: placement["status"] == "Running", "all rules to run")
        options = ["--payload", PAYLOAD_BYTES]
        self.load = self.started(Load(self.folder, self.broker.port, topics or len(rules), options=options))

    def started(self, process):
        self.callback(process.stop)
        return process.start()

    def wait_placements(self, is_ready, what):
        def are_ready():
            return all(map(is_ready, self.site.api.get("pipeline-groups/site").json["placements"]))

        wait_until(are_ready, TIMEOUT_S, what)

    def wait_results(self):
        """Stops the load, and waits until the results are exactly those of the oracle."""

        def are_correct():
            expected = self.oracle(len(self.load.read().sent_times))
            for number, arrivals in enumerate(self.load.arrivals):
                if (actual := sorted(seq for _, seq in arrivals)) != list(expected[number]):
                    wrong = sorted(set(actual) ^ set(expected[number]))[:10]
                    raise ValueError(f"rule {number}: {len(actual)} of {len(expected[number])} results, wrong: {wrong}")
            return True

        self.load.rate(0)
        time.sleep(0.05)  # The load generator must have recorded its last event.
        wait_until(are_correct, 60, "the correct results")

    def send(self, rate, seconds):
        """Sends events and checks their results. Returns the range of their numbers."""
        first = len(self.load.read().sent_times)
        self.load.rate(rate)
        time.sleep(seconds)  # Do not poll the ledger, which would take CPU time from the site.
        self.wait_results()
        return range(first, len(self.load.sent_times))

    def pids(self):
        return [self.site.pid, *self.site.children().values()]

    def cpu_seconds(self):
        return sum(map(process_cpu_seconds, self.pids()))

    def status_total(self, field, path="status"):
        """Adds up a field of the files that match /proc/PID/`path`, for all processes of the site."""
        files = [file for pid in self.pids() for file in pathlib.Path(f"/proc/{pid}").glob(path)]
        return sum(int(re.search(rf"^{field}:\s+(\d+)", file.read_text(), re.M)[1]) for file in files)

    def device_bytes(self):
        """Flushes the site's file system. Returns the bytes that have been written to its device."""
        path = f"/proc/{self.site.pid}/root{self.state_dir}"
        subprocess.run(["sync", "--file-system", path], check=True)
        device = os.stat(path).st_dev
        return 512 * int(
            pathlib.Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat").read_text().split()[6]
        )


@contextlib.contextmanager
def running(*arguments, **options):
    with Rig() as rig:
        rig.start(*arguments, **options)
        yield rig


def summary(prefix, samples, **gates):
    """`samples` has a map from (name, unit) to a value for each round. `gates` limit the values by name."""
    rows = []
    for name, unit in samples[0]:
        # A median would leave out the rounds in which a journal grows or is compacted.
        average = statistics.mean if name == "device_writes" else statistics.median
        value = average(sample[name, unit] for sample in samples)
        rows.append(row(f"{prefix}.{name}", value, unit, len(samples), gates.get(name)))
    return rows


def steady_cost(rig):
    """Each round lasts for two averages per sensor, so that all rounds have the same number of results."""
    written, cpu = has_loop_devices() and rig.device_bytes(), rig.cpu_seconds()
    sent = rig.send(RATE, 2 * READINGS * SENSORS / RATE)
    arrivals = [arrival for rule in rig.load.arrivals for arrival in rule]
    cost = {
        ("cpu", "us/event"): (rig.cpu_seconds() - cpu) / len(sent) * 1e6,
        ("delay", "ms"): statistics.median(ns - rig.load.sent_times[seq] for ns, seq in arrivals if seq in sent) / 1e6,
        ("memory", "MB"): rig.status_total("VmRSS") * 1024 / 1e6,
        ("pss", "MB"): rig.status_total("Pss", "smaps_rollup") * 1024 / 1e6,
    }
    if has_loop_devices():
        cost["device_writes", "GB/day"] = (rig.device_bytes() - written) / len(sent) * RATE * 86400 / 1e9
    return cost


def steady_samples(rounds, env=None):
    with running(THREE_RULES, three_rules_results, stock_broker, env, has_device=has_loop_devices()) as rig:
        rig.send(RATE, 1)  # Exclude one-time costs.
        return [steady_cost(rig) for _ in range(rounds)]


def steady(sizes):
    return summary("steady", steady_samples(sizes["steady_rounds"]))


def unsynced(sizes):
    """The variable has the effect of --state-sync=false."""
    return summary("unsynced", steady_samples(sizes["rounds"], {"PERUN_STATE_SYNC": "false"}))


def auto(sizes: dict[str, float]) -> list[dict[str, object]]:
    """The variable selects the default of `perun worker`."""
    return summary("auto", steady_samples(sizes["rounds"], {"PERUN_STATE_SYNC": "auto"}))


def small(sizes):
    """A full run lasts for one average per sensor."""
    if not has_loop_devices():
        return []
    with running(THREE_RULES, three_rules_results, stock_broker, has_device=True) as rig:
        rig.send(RATE, 1)  # Exclude one-time costs.
        written = rig.device_bytes()
        events = len(rig.send(SMALL_RATE, sizes["small_seconds"]))
        daily_gb = (rig.device_bytes() - written) / events * SMALL_RATE * 86400 / 1e9
    return [row("small.device_writes", daily_gb, "GB/day", events)]


def idle_cost(rig, seconds):
    def usage():
        return time.monotonic(), rig.status_total("voluntary_ctxt_switches", "task/*/status"), rig.cpu_seconds()

    before = usage()
    time.sleep(seconds)
    elapsed, wakeups, cpu = (end - start for start, end in zip(before, usage()))
    return {("wakeups", "1/s"): wakeups / elapsed, ("cpu", "% core"): cpu / elapsed * 100}


def idle(sizes):
    rows, cpu = [], []
    many = counting_rules(150, qos=1), lambda events: [range(phase_of(n), events, EVERY) for n in range(150)]
    for rules, oracle in (THREE_RULES, three_rules_results), many:
        with running(rules, oracle) as rig:
            rig.send(RATE, 0.5)
            time.sleep(5)  # Let the timers of the last inputs and of the new files expire.
            samples = [idle_cost(rig, sizes["idle_seconds"]) for _ in range(sizes["rounds"])]
            rows += summary(f"idle_{len(rules)}_rules", samples, wakeups=50)
            cpu.append(rows[-1]["value"])
            rig.send(RATE, 0.6)
    return [*rows, row("idle.cpu_ratio", cpu[1] / cpu[0], "x", sizes["rounds"], 2)]


def window_results(rig):
    """Counts the results of the window rules by `seq`. The load generator lists them as strays."""
    return collections.Counter(seq for _, seq in rig.load.read().strays)


def longest_alarm_delay(rig, topics, slides):
    with contextlib.closing(Source(rig.broker.port, [])) as source:
        messages = [source.client.publish(topic, '{"event_type":"Meter"}', qos=1) for topic in set(topics)]
        messages[-1].wait_for_publish(TIMEOUT_S)
    wait_until(lambda: len({seq % 100 for seq in window_results(rig)}) == len(topics), TIMEOUT_S, "all windows")
    # The windows must end between two alarms. An input at that moment would close them all in one commit.
    time.sleep((-2.75 / ALARM_RATE - time.time()) % SLIDE_S)
    ends = [(round(time.time() / SLIDE_S) + n) * SLIDE_S for n in range(slides)]
    rig.load.rate(ALARM_RATE)
    time.sleep((slides - 0.5) * SLIDE_S)
    rig.load.rate(0)
    expected = collections.Counter(end % 1000000 * 100 + n + 1 for end in ends for n in range(len(topics)))
    rig.wait_results()
    wait_until(lambda: window_results(rig) >= expected, 60, "the results of all windows")
    assert max(window_results(rig).values()) == 1, "a window has more than one result"
    return {("alarm_delay", "ms"): max(latencies(rig.load, lambda _: True)) / 1000}


def slow_alarms(sizes):
    rows, numbers = [], range(1, WINDOW_RULES + 1)
    for name, topics in ("one_topic", ["in/0"] * WINDOW_RULES), ("own_topics", [f"meters/{n}" for n in numbers]):
        windows = [WINDOW.format(number=n, topic=topic, slide=SLIDE_S) for n, topic in zip(numbers, topics)]
        rules = [EVERY_EVENT_ALARM, *windows]
        with running(rules, lambda events: [range(events)], env=slow_disk(SYNC_MS), topics=1) as rig:
            rows += summary(f"slow.{name}", [longest_alarm_delay(rig, topics, sizes["slides"])])
    return rows


def input_rate(rig):
    sent = rig.send(BURST_RATE, 0.6)
    last_ns, last_seq = rig.load.arrivals[0][-1]
    return {("input_rate", "events/s"): (last_seq - sent[0]) / (last_ns - rig.load.sent_times[sent[0]]) * 1e9}


def slow_input(sizes):
    with running(THREE_RULES, three_rules_results, env=slow_disk(SYNC_MS)) as rig:
        return summary("slow", [input_rate(rig) for _ in range(sizes["rounds"])])


def takeover_pause(rig, signal):
    """Follows the tutorial: a second worker joins, becomes the primary and fails."""
    port = free_port()
    name = f"w{port}"  # A worker that crashes repeatedly receives no pipelines for several seconds.
    argv = [binary(), "worker", "--coordinator", rig.site.url, "--worker-id", name, "--port", port]
    worker = rig.started(Process(name, argv, rig.folder, cwd=rig.folder))

    def wait_pair(*pair):
        def is_ready(p):
            return (p["worker_id"], p["standby"]["worker_id"]) == pair and p["standby"]["in_sync"]

        rig.wait_placements(is_ready, f"the primary and standby {pair}")

    wait_pair("w1", name)
    response = rig.site.api.post("pipelines/site/p0/migrate", {"target_worker_id": name})
    assert response.status == 202, response
    wait_pair(name, "w1")
    rig.load.rate(RATE).run_for(0.2)
    start_ns = time.monotonic_ns()
    signal(worker)
    end_ns = rig.load.wait_after([0], time.monotonic_ns())[0]
    worker.stop()
    rig.wait_results()
    return {("takeover", "ms"): (end_ns - start_ns) / 1e6}


def takeover(sizes):
    rule = COUNT.format(number=0, every=1, phase=0, probe=PROBE, sensors=SENSORS, qos=2)  # QoS 1 may repeat results.
    rows = []
    with running([rule], lambda events: [range(events)]) as rig:
        for name, signal, rounds in ("kill", Process.kill, sizes["kills"]), ("freeze", Process.freeze, sizes["rounds"]):
            rows += summary(name, [takeover_pause(rig, signal) for _ in range(rounds)])
    return rows


def run(quick, only=None):
    return run_parts(
        [steady, unsynced, auto, small, idle, slow_alarms, slow_input, takeover], only, QUICK if quick else FULL
    )
