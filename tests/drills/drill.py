"""Collects the results of one drill run for the report.

A gate is a measurement with a pass/fail limit. A figure is a measurement without a limit."""
import datetime
import pathlib
import shutil

from tests.harness.cluster import Processes


def quantile(values, q):
    """Return the q-quantile, using the nearest-rank method."""
    ordered = sorted(values)
    return ordered[min(len(ordered) - 1, max(0, int(-(-q * len(ordered) // 1)) - 1))]


QUANTILES = (("p50", 0.5), ("p99", 0.99), ("max", 1.0))
P99_N_MIN = 300  # A p99 from fewer samples is marked as indicative.
# The readiness page rates these kinds of gates separately. LIMIT covers times, rates, permitted duplicates and the
# unsaved events that a crashed broker loses.
CORRECTNESS, LIMIT = "correctness", "limit"
LOAD_DURATION = "duration of the load"  # A drill of sustained load reports this figure, in seconds.


class Drill:
    def __init__(
        self, about, n, seed, is_quick=False, logs=None, writes_s=0, backend=Processes(), duration=0.0, only=()
    ):
        self.about = about
        self.id = about["id"]
        self.n = n
        self.seed = seed
        self.is_quick = is_quick
        self.logs = logs
        self.writes_s = writes_s  # Background control-plane operations per second.
        self.backend = backend  # Where the nodes run.
        self.duration = duration  # Run time in seconds for time-based drills. 0 selects the drill's default.
        self.only = list(only)  # Names of the faults to inject. An empty list selects all faults.
        self.gates = []
        self.figures = []
        self.proofs = {}
        self.parts = []  # For each failover, the detect, decide, assign and resume times in ms.
        self.samples = {}  # name -> [ms]
        self.notes = []
        self.counted = {}  # name -> (violations, checks)
        self.skipped = None
        self.problem = None
        self.seconds = 0.0

    def repeat(self):
        for number in range(1, self.n + 1):
            yield number
            if self.n >= 40 and number % 20 == 0:
                shown = next(iter(self.samples.items()), None)
                print(
                    f"    {number}/{self.n}"
                    + (f"  {shown[0]} p50 {quantile(shown[1], 0.5):.1f} max {max(shown[1]):.1f} ms" if shown else ""),
                    flush=True,
                )

    def confirm_fault(self, what, took_effect):
        """Record an injected fault. If the fault had no effect, abort the drill with the outcome ERROR."""
        if not took_effect:
            raise AssertionError(f"the injected fault ({what}) had no effect")
        self.proofs[what] = self.proofs.get(what, 0) + 1

    def log(self, text):
        """Write a timestamped line to the terminal and to the drill's log file."""
        line = f"{datetime.datetime.now(datetime.timezone.utc):%H:%M:%S.%f}"[:-3] + f"  {text}"
        print("    " + line, flush=True)
        if self.logs is not None:
            pathlib.Path(self.logs).mkdir(parents=True, exist_ok=True)
            with open(pathlib.Path(self.logs) / f"{self.id}.log", "a", encoding="utf-8") as file:
                file.write(line + "\n")

    def note(self, text):
        self.notes.append(text)

    def figure(self, name, value, unit):
        self.figures.append({"name": name, "value": value, "unit": unit})

    def gate(self, name, value, limit, unit, n=1, is_exact=False, is_minimum=False, kind=None):
        """Require value <= limit, or value >= limit if `is_minimum` is set.

        Exact gates are always enforced. Other gates (times and rates) are not enforced in a quick run. With an infinite
        limit, the value is only reported.

        `kind` is CORRECTNESS or LIMIT. It defaults to CORRECTNESS for an exact gate, and to LIMIT for other gates."""
        if limit == float("inf"):
            self.figures.append({"name": name, "value": value, "unit": unit, "n": n})
            return
        is_met = value >= limit if is_minimum else value <= limit
        self.gates.append(
            {
                "name": name,
                "value": value,
                "limit": limit,
                "unit": unit,
                "n": n,
                "is_exact": is_exact,
                "kind": kind or (CORRECTNESS if is_exact else LIMIT),
                "relation": ">=" if is_minimum else "<=",
                "is_met": is_met,
            }
        )

    def check_never(self, name, is_wrong):
        """Record one check for a condition that must never occur. close_counts() turns the total into a gate."""
        wrong, checks = self.counted.get(name, (0, 0))
        self.counted[name] = (wrong + bool(is_wrong), checks + 1)

    def close_counts(self):
        for name, (wrong, checks) in self.counted.items():
            self.gate(name, wrong, 0, "", n=checks, is_exact=True)

    def sample(self, name, ms):
        self.samples.setdefault(name, []).append(ms)

    def gate_samples(self, name, **limits):
        """Report p50, p99 and max of the samples. The keyword arguments p50, p99 and max set limits in ms."""
        values = self.samples.get(name, [])
        assert values, f"no sample of {name}"
        for label, q in QUANTILES:
            if label in limits:
                self.gate(f"{name}.{label}", quantile(values, q), limits[label], "ms", n=len(values))
            else:
                self.figures.append(
                    {"name": f"{name}.{label}", "value": quantile(values, q), "unit": "ms", "n": len(values)}
                )

    def figure_samples(self, name, unit):
        """Replace the samples with their p50, p99 and max, which are reported without limits."""
        values = self.samples.pop(name)
        for label, q in QUANTILES:
            self.figures.append(
                {"name": f"{name}.{label}", "value": quantile(values, q), "unit": unit, "n": len(values)}
            )

    def is_indicative(self, gate):
        return not gate["is_exact"] and gate["name"].endswith(".p99") and gate["n"] < P99_N_MIN

    def missed(self):
        """Return the gates that fail the drill. Quick runs ignore timing gates, because they take few samples on a busy
        machine."""
        return [g for g in self.gates if not g["is_met"] and (g["is_exact"] or not self.is_quick)]

    def outcome(self):
        if self.skipped:
            return "SKIP"
        if self.problem:
            return "ERROR" if "had no effect" in self.problem else "FAIL"
        if not self.proofs:
            return "ERROR"
        return "FAIL" if self.missed() else "PASS"

    def keep_logs(self, directory, suffix=""):
        """Copy the process logs to the report directory, replacing the logs of the drill's previous run. A drill
        with a second cluster gives its folder a `suffix`."""
        if self.logs is None:
            return
        destination = pathlib.Path(self.logs) / (self.id + suffix)
        shutil.rmtree(destination, ignore_errors=True)
        destination.mkdir(parents=True)
        for file in pathlib.Path(directory).rglob("*.log"):
            shutil.copy(file, destination)

    def as_json(self):
        return {
            "id": self.id,
            "title": self.about["title"],
            "outcome": self.outcome(),
            "is_quick": self.is_quick,
            "n": self.n,
            "seed": self.seed,
            "seconds": round(self.seconds, 1),
            "problem": self.problem,
            "gates": [{**g, "is_indicative": self.is_indicative(g)} for g in self.gates],
            "figures": self.figures,
            "proofs": self.proofs,
            "samples_ms": {k: [round(v, 3) for v in vs] for k, vs in self.samples.items()},
            "failover_parts_ms": [{k: round(v, 3) for k, v in p.items()} for p in self.parts],
            "notes": self.notes,
        }
