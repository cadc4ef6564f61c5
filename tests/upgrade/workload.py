"""The rules of the rolling upgrade, their continuous traffic and their oracle."""
import json
import threading

from tests.harness.process import wait_until
from tests.harness.site import Site, rule, sums

HOUR_MS = 3_600_000
START_MS = 1_609_461_000_000  # 00:30 UTC. Each input is one hour later, and eight inputs are a shift.
HOURS_WITHOUT_ID = (3, 4)
FACTORS = [3, 5, 7]


def timed(name, connector, operators, payload):
    source = f'stream S = E.from({connector}, topic: "in/x", time: ts)'
    return f'{source}{operators}.to({connector}, topic: "out/{name}", qos: 2, payload: {payload})'


# The rules of each connector share a feed.
RULES = {
    "alone": rule("alone", source="alone", sink="alone"),
    "sum": rule("sum"),
    "table": 'stream Rows = Row.from(mq, topic: "row/+")\nstream S = E.from(mq, topic: "in/x").lookup(Rows, id: seq % 3)'
    '.to(mq, topic: "out/table", qos: 2, payload: seq * Rows.factor)',
    "meter": timed("meter", "mq", ".window(8h).aggregate(used: increase(seq * seq))", "used"),
    "dip": timed(
        "dip", "mq", ".where(seq % 16 < 12).window(8h).aggregate(n: count()).alarm(when: n < 6)", "[transition, n]"
    ),
    # The previous release never clears this alarm. A standby that did would diverge from such a primary.
    "either": 'stream S = E.from(second, topic: "in/x").alarm(when: seq % 2 == 0 or smoke)'
    '.to(second, topic: "out/either", qos: 2, payload: seq)',
    "neighbor": rule("neighbor", source="second", sink="second"),
    "null_ids": timed(
        "null_ids",
        "second",
        ".partition_by(shift).distinct(id, keep: 1d).window(8h).aggregate(shift, n: count())",
        "[shift, n]",
    ),
}


def write_site(folder, broker):
    folder.mkdir()
    params = {"url": f"mqtt://127.0.0.1:{broker.port}"}
    connectors = [{"name": name, "connector_type": "mqtt", "params": params} for name in ("mq", "alone", "second")]
    (folder / "connectors.json").write_text(json.dumps({"connectors": connectors}))
    for name, source in RULES.items():
        (folder / f"{name}.vpl").write_text(source + "\n")


def oracle(count):
    """Returns the results of the first `count` inputs."""
    shifts = range((count - 1) // 8)
    return {
        **{name: sums(range(count)) for name in ("alone", "sum", "neighbor")},
        "table": [seq * FACTORS[seq % 3] for seq in range(count)],
        "meter": [(8 * shift + 7) ** 2 - max(8 * shift - 1, 0) ** 2 for shift in shifts],
        "dip": [["raised", 4] if shift % 2 else ["cleared", 8] for shift in shifts[1:]],
        "null_ids": [[shift, 8] for shift in shifts],
    }


class Traffic(Site):
    """Publishes about 20 inputs per second. `count` is their number."""

    def __init__(self, cluster):
        super().__init__(cluster)
        self.count = 0
        for number, factor in enumerate(FACTORS):  # The rows are not retained, so they exist only in the state.
            self.send(f"row/{number}", {"id": number, "factor": factor})
        self._stopped, self._thread = threading.Event(), threading.Thread(target=self._run)
        self._thread.start()
        self.callback(self.stop)

    def _run(self):
        while not self._stopped.wait(0.05):
            shift, hour = divmod(self.count, 8)
            fields = {"shift": shift, "id": None if hour in HOURS_WITHOUT_ID else hour}
            self.send("in/x", {"seq": self.count, "ts": START_MS + self.count * HOUR_MS, **fields})
            self.count += 1

    def stop(self):
        self._stopped.set()
        self._thread.join()

    def first_results(self, name, count):
        wait_until(lambda: len(self.results[name]) >= count, 120, f"{count} results of {name}")
        return self.results[name][:count]

    def verify(self):
        """Compares all results so far."""
        self.first_results("neighbor", self.count + 1)
        for name, expected in oracle(self.count + 1).items():
            assert self.first_results(name, len(expected)) == expected, name

    def finish(self):
        self.stop()
        for name, expected in oracle(self.count).items():
            self.expect(name, expected)
        wait_until(lambda: self.results["either"][-1] == self.count - 1, what="the last transition")
        first, upgraded, *_ = self.results["either"]
        assert self.results["either"] == [first, *range(upgraded, self.count)] and first == 0 and upgraded > 1
