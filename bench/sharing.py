"""Compares rules that are separate pipelines of one group with the same rules in one program.

Each layout has its own cluster. The measurements alternate, so that other load on the machine affects both equally. A
run fails unless every result is correct and arrives exactly once. TMPDIR must be on a disk."""
import contextlib
import json
import pathlib
import statistics
import time

from bench.scale import row, totals
from bench.standby import TIMEOUT_S, Bench
from tests.harness.cluster import Cluster
from tests.harness.load import Source
from tests.harness.process import wait_until

FULL = {"rounds": 7, "seconds": 3, "kills": 9, "site_seconds": 64}
QUICK = {"rounds": 3, "seconds": 1.5, "kills": 3, "site_seconds": 32}
RULES, RATE, TAKEOVER_RATE = [30, 100], 2000, 200
SITE_RULES, SITE_RATE = 30, 10
GATES = {"egress": 1.2, "disk": 1.2, "worker_cpu": 3, "worker_cpu_2kb": 3, "site_gb_per_day": 3}
LARGE_PAYLOADS = ["--fields", 150]  # About 2 KB.
SENSORS = 97  # The load generator's sensors take turns.
EVERY = 1009  # Each rule reports one of this many events.
PROBE = 10**9  # The results of probes are numbered from here.
# The rule recomputes `seq` from its count per sensor, so a lost or duplicated input gives a wrong result.
COUNT = """stream R{number} = SensorReading.from(mq, topic: "in/+").partition_by(sensor)
    .emit(seq, n: (prev(n) ?? 0) + 1).where(seq % {every} == {phase} or seq >= {probe})
    .emit(seq: if seq >= {probe} then {probe} + n else (n - 1) * {sensors} + seq % {sensors})
    .to(mq, topic: "out/{number}", qos: {qos})
"""
HOURLY = """stream R{number} = SensorReading.from(mq, topic: "in/+").partition_by(sensor).window(1h)
    .aggregate(mean: avg(temperature)).to(mq, topic: "out/{number}")
"""


def phase_of(number):
    return number * 37 % EVERY


def counting_rules(count, qos):
    fields = {"every": EVERY, "probe": PROBE, "sensors": SENSORS, "qos": qos}
    return [COUNT.format(number=n, phase=phase_of(n), **fields) for n in range(count)]


def disk_bytes(worker):
    """Returns the size of the file pages that the worker has dirtied, which excludes the file system's metadata."""
    io = dict(line.split(": ") for line in pathlib.Path(f"/proc/{worker.process.pid}/io").read_text().splitlines())
    return int(io["write_bytes"]) - int(io["cancelled_write_bytes"])


class Layout(Bench):
    """Runs the rules as one program or as separate pipelines. Rule N publishes to `out/N`."""

    def __init__(self, cluster, rules, is_separate, **fields):
        super().__init__(cluster, rules if is_separate else ["".join(rules)], topics=len(rules), **fields)
        self.prober, self.probes = Source(cluster.broker.port, []), 0

    def close(self):
        self.prober.client.disconnect()
        self.prober.client.loop_stop()
        self.load.stop()

    def wrong_rules(self):
        sent, probes = len(self.load.read().sent_times), range(PROBE + 1, PROBE + 1 + self.probes)
        return [
            number
            for number, arrivals in enumerate(self.load.arrivals)
            if sorted(seq for _, seq in arrivals) != [*range(phase_of(number), sent, EVERY), *probes]
        ]

    def finish(self):
        self.load.send_command("stop")
        self.load.wait_line("stopped published=", TIMEOUT_S)
        self.results_after_ms(0)  # No earlier result can follow those of the probe.
        assert not self.wrong_rules(), f"the rules {self.wrong_rules()} have wrong results"

    def usage(self):
        egress, _, *cpu = totals(self.cluster, self.cluster.broker)
        return egress, sum(map(disk_bytes, self.cluster.workers)), sum(cpu), len(self.load.read().sent_times)

    def cost(self, seconds):
        """Returns the broker's egress, and the disk writes and CPU time of both workers, per event."""
        before = self.usage()
        self.load.rate(RATE)
        time.sleep(seconds)
        self.load.rate(0)
        wait_until(lambda: not self.wrong_rules(), TIMEOUT_S, "the correct results", every=0.02)
        *used, events = (end - start for start, end in zip(before, self.usage()))
        return [amount / events for amount in used]

    def results_after_ms(self, fault_time):
        """Sends a probe, for which every rule has a result. Returns the ms from `fault_time` until the last one."""
        self.probes += 1
        self.prober.client.publish("in/probe", json.dumps({"sensor": "probe", "seq": PROBE}), qos=1)

        def last_arrival():
            times = [ns for topic in self.load.read().arrivals for ns, seq in topic if seq == PROBE + self.probes]
            return len(times) >= self.load.topics and max(times)

        return (wait_until(last_arrival, TIMEOUT_S, "a result of every rule", every=0.05) - fault_time) / 1e6

    def takeover_ms(self):
        self.wait_in_sync()
        self.load.rate(TAKEOVER_RATE).run_for(0.2)
        pause_ms = self.fail(0, True, f"successor-{self.probes}")
        self.load.rate(0)
        self.wait_in_sync()
        return pause_ms


def both_layouts(stack, rules, workers=2, **fields):
    """Returns the program's layout and the group's. The ExitStack stops them."""
    layouts = []
    for is_separate in False, True:
        cluster = stack.enter_context(Cluster(coordinators=1, workers=workers))
        layouts.append(stack.enter_context(contextlib.closing(Layout(cluster, rules, is_separate, **fields))))
    return layouts


def alternate(rules, rounds, measure, **fields):
    """Returns a pair of measurements for each round: that of the program and that of the group."""
    with contextlib.ExitStack() as stack:
        layouts = both_layouts(stack, rules, **fields)
        pairs = [[measure(layout) for layout in layouts] for _ in range(rounds)]
        for layout in layouts:
            layout.finish()
    return pairs


def comparison(count, name, unit, pairs):
    program, group = zip(*pairs)
    ratio = statistics.median(group) / statistics.median(program)
    return [
        row(f"{count}_rules.{name}.program", program, unit),
        row(f"{count}_rules.{name}.group", group, unit),
        {**row(f"{count}_rules.{name}.ratio", [ratio], gate=GATES.get(name)), "n": len(pairs)},
    ]


def rule_rows(count, sizes):
    def measure_costs(**fields):
        return alternate(
            counting_rules(count, qos=1), sizes["rounds"], lambda layout: layout.cost(sizes["seconds"]), **fields
        )

    costs, rows = measure_costs(), []
    for i, (name, unit) in enumerate([("egress", "B/event"), ("disk", "B/event"), ("worker_cpu", "us/event")]):
        rows += comparison(count, name, unit, [(program[i], group[i]) for program, group in costs])
    costs = measure_costs(load_options=LARGE_PAYLOADS)
    rows += comparison(count, "worker_cpu_2kb", "us/event", [(program[-1], group[-1]) for program, group in costs])
    # At QoS 1, a takeover may repeat results.
    takeovers = alternate(counting_rules(count, qos=2), sizes["kills"], Layout.takeover_ms)
    return rows + comparison(count, "takeover", "ms", takeovers)


def check_inputs(layout):
    """The hourly windows stay open, so this checks that each pipeline has counted every event."""
    layout.load.send_command("stop")
    count = int(layout.load.wait_line("stopped published=", TIMEOUT_S).split("=")[1])
    worker, names = layout.cluster.workers[0], [placement["pipeline_name"] for placement in layout.placements()]
    wait_until(
        lambda: all(worker.metric("perun_pipeline_events_in_total", pipeline=name) == count for name in names),
        TIMEOUT_S,
        f"each pipeline to count {count} events",
    )


def site_rows(seconds):
    """Extrapolates one worker's daily writes. The load is so low that all layouts can run at the same time."""
    rules, layouts = [HOURLY.format(number=n) for n in range(SITE_RULES)], {}
    with contextlib.ExitStack() as stack:
        for setting, fields in ("default", {}), ("sync", {"state": {"disk": "sync"}}):
            layouts[f"{setting}.program"], layouts[f"{setting}.group"] = both_layouts(stack, rules, 1, **fields)
        for layout in layouts.values():
            layout.load.rate(SITE_RATE)
        before = {name: disk_bytes(layout.cluster.workers[0]) for name, layout in layouts.items()}
        time.sleep(seconds)
        written = {name: disk_bytes(layout.cluster.workers[0]) - before[name] for name, layout in layouts.items()}
        for layout in layouts.values():
            check_inputs(layout)
    gates = {"default.group": GATES["site_gb_per_day"]}
    return [
        row(f"site.{name}", [amount / seconds * 86400 / 1e9], "GB/day", gate=gates.get(name))
        for name, amount in written.items()
    ]


def run(quick):
    sizes = QUICK if quick else FULL
    return [result for count in RULES for result in rule_rows(count, sizes)] + site_rows(sizes["site_seconds"])
