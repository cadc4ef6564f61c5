"""Runs a suite of sequential test phases. Reports the results as console text, JSON, JUnit XML and Markdown."""
import argparse
import json
import os
import pathlib
import time
import traceback
import xml.sax.saxutils as xml

from .process import Skip

# A slow phase takes too long for a short run. A destructive phase kills or disconnects containers.
MARKS = ("slow", "destructive")


def parse_options():
    """Parses the flags that run.sh passes to a driver."""
    parser = argparse.ArgumentParser()
    parser.add_argument("--phase", type=int, action="append", default=[])
    parser.add_argument("--short", action="store_true")
    parser.add_argument("--skip", action="append", choices=MARKS, default=[])
    parser.add_argument("--kills", type=int, default=20)
    return parser.parse_args()


class Phase:
    def __init__(self, number, title, function, marks=()):
        self.number, self.title, self.function, self.marks = number, title, function, set(marks)
        assert self.marks <= set(MARKS), marks
        self.state, self.seconds, self.notes, self.problem, self.figures = "NOT RUN", 0.0, [], None, {}


class PhaseLog:
    """Records the log lines, measurements and checks of a running phase."""

    def __init__(self, phase):
        self.phase = phase

    def log(self, text):
        self.phase.notes.append(text)
        print(f"      {text}", flush=True)

    def figure(self, name, value, unit="ms"):
        self.phase.figures[name] = round(value, 1)
        self.log(f"{name}: {value:.0f} {unit}")

    def equal(self, what, actual, expected):
        assert actual == expected, f"{what}: {actual!r}, expected {expected!r}"
        self.log(f"{what}: {actual}")

    def exact(self, what, result, duplicates_max=0):
        """Asserts that exactly the expected outputs arrived. A limited number of duplicates can be allowed, because QoS
        1 redelivers the in-flight messages of a killed worker."""
        received = result["expected"] - len(result["lost"])
        line = f"{what}: {received}/{result['expected']} of {result['published']} published, duplicates {len(result['duplicates'])}"
        assert received == result["expected"], f"{line}; lost {result['lost'][:10]}"
        assert result["unexpected"] == [], f"{line}; unexpected {result['unexpected'][:10]}"
        assert len(result["duplicates"]) <= duplicates_max, f"{line}; at most {duplicates_max} allowed"
        self.log(line)


class Suite:
    """Writes its reports to the folder in the environment variable RESULTS. `check` is called after each phase."""

    def __init__(self, name, compose_version, check=lambda: None):
        self.name, self.check = name, check
        self.results = pathlib.Path(os.environ["RESULTS"])
        self.phases = []
        self.facts = {
            "kernel": os.uname().release,
            "processors": os.cpu_count(),
            "compose": compose_version,
            "load at start": round(os.getloadavg()[0], 1),
        }

    def phase(self, number, title, *marks):
        def register(function):
            self.phases.append(Phase(number, title, function, marks))
            return function

        return register

    def run(self, options):
        """Runs phase 0 and the selected phases. Stops if phase 0 does not pass, because all other phases depend on
        it. Returns the exit status."""
        only, skip_marks = options.phase, options.skip + (["slow"] if options.short else [])
        started = time.monotonic()
        unknown = sorted(set(only) - {p.number for p in self.phases})
        if unknown:
            raise SystemExit(f"{self.name} has no phase {unknown[0]}; valid phases are 0 to {self.phases[-1].number}")
        for phase in self.phases:
            if phase.number != 0 and only and phase.number not in only:
                continue
            if phase.marks & set(skip_marks) and phase.number not in only:
                continue
            self._run_one(phase)
            if phase.number == 0 and phase.state != "PASS":
                break
        self.seconds = time.monotonic() - started
        self.report()
        return 1 if self.count("FAIL") else 0

    def _run_one(self, phase):
        print(f"--- phase {phase.number}: {phase.title}", flush=True)
        started = time.monotonic()
        try:
            phase.function(PhaseLog(phase))
            self.check()
            phase.state = "PASS"
        except Skip as why:
            phase.state, phase.problem = "SKIP", str(why)
        except Exception as problem:  # An exception fails only this phase. The remaining phases still run.
            phase.state, phase.problem = "FAIL", f"{type(problem).__name__}: {problem}"
            phase.notes.append(traceback.format_exc())
        phase.seconds = time.monotonic() - started
        print(
            f"{phase.state}  phase {phase.number}: {phase.title}  {phase.seconds:.1f} s"
            + (f"  ({phase.problem})" if phase.problem else ""),
            flush=True,
        )

    # Report generation
    def count(self, state):
        return sum(p.state == state for p in self.phases)

    def ran(self):
        return [p for p in self.phases if p.state != "NOT RUN"]

    def report(self):
        self.results.mkdir(parents=True, exist_ok=True)
        self._print_summary()
        (self.results / "report.json").write_text(json.dumps(self._as_json(), indent=1) + "\n")
        (self.results / "junit.xml").write_text(self._as_junit())
        (self.results / "report.md").write_text(self._as_markdown())
        (self.results / "counts").write_text(f"{self.count('PASS')} {self.count('FAIL')} {self.count('SKIP')}\n")

    def _print_summary(self):
        rows = [f"{p.state:<5} {p.number:>2}  {p.title:<72.72} {p.seconds:6.1f} s" for p in self.ran()]
        total = f"{self.name}: {self.count('PASS')} passed, {self.count('FAIL')} failed, {self.count('SKIP')} skipped in {self.seconds:.1f} s"
        width = max(map(len, rows + [total])) + 2
        print("+" + "-" * width + "+")
        for row in rows + [total]:
            print(f"| {row:<{width - 1}}|")
        print("+" + "-" * width + "+", flush=True)

    def _as_json(self):
        return {
            "suite": self.name,
            "seconds": round(self.seconds, 1),
            "facts": self.facts,
            "passed": self.count("PASS"),
            "failed": self.count("FAIL"),
            "skipped": self.count("SKIP"),
            "phases": [
                {
                    "number": p.number,
                    "title": p.title,
                    "marks": sorted(p.marks),
                    "state": p.state,
                    "seconds": round(p.seconds, 2),
                    "figures": p.figures,
                    "problem": p.problem,
                    "notes": p.notes,
                }
                for p in self.ran()
            ],
        }

    def _as_junit(self):
        cases = []
        for p in self.ran():
            inner = ""
            if p.state == "FAIL":
                inner = f"<failure message={xml.quoteattr(p.problem)}>{xml.escape(chr(10).join(p.notes))}</failure>"
            elif p.state == "SKIP":
                inner = f"<skipped message={xml.quoteattr(p.problem)}/>"
            else:
                inner = f"<system-out>{xml.escape(chr(10).join(p.notes))}</system-out>"
            title = xml.quoteattr(f"phase {p.number}: {p.title}")
            cases.append(f'  <testcase classname="{self.name}" name={title} time="{p.seconds:.3f}">{inner}</testcase>')
        return (
            f'<?xml version="1.0" encoding="UTF-8"?>\n<testsuite name="{self.name}" tests="{len(cases)}" failures="{self.count("FAIL")}" '
            f'skipped="{self.count("SKIP")}" time="{self.seconds:.3f}">\n' + "\n".join(cases) + "\n</testsuite>\n"
        )

    def _as_markdown(self):
        lines = [
            f"# {self.name}",
            "",
            f"{self.count('PASS')} passed, {self.count('FAIL')} failed, {self.count('SKIP')} skipped in {self.seconds:.1f} s",
            "",
        ]
        lines += [f"- {name}: {value}" for name, value in self.facts.items()]
        lines += ["", "| Phase | | Marks | Result | Seconds | Figures |", "|---|---|---|---|---|---|"]
        for p in self.ran():
            figures = ", ".join(f"{name} {value:g}" for name, value in p.figures.items())
            lines.append(
                f"| {p.number} | {p.title} | {', '.join(sorted(p.marks))} | {p.state} | {p.seconds:.1f} | {figures} |"
            )
        for p in self.ran():
            lines += ["", f"## Phase {p.number}: {p.title}", ""] + ([f"**{p.problem}**", ""] if p.problem else [])
            lines += ["```"] + p.notes + ["```"]
        return "\n".join(lines) + "\n"
