"""Compiles and simulates the programs of one seed, and checks the results."""
import collections
import dataclasses
import json
import os
import pathlib
import random
import re
import resource
import shlex
import shutil
import signal
import subprocess
import tempfile

import encoders
import programs
import traffic
import vocabulary

PROGRAMS_PER_SEED = 10  # They share an event file and each process of `perun check`, which saves most of the time.
REPAIRS_MAX = 16
# A valid program can exceed these limits. For example, a short window has millions of results after a jump in time.
CPU_SECONDS_MAX = {"check": 120, "simulate": 5}
OUTPUT_BYTES_MAX = 3 << 20

DATA_FILES = {"t.csv": programs.TABLE_FILE, "t.desc": encoders.descriptor_set()}
EVENT_FILE = "events.evt"
CHECK_MODES = ["--for deploy", "--for run", "--shards in/+/n/#,in/+/s/#", "--replicas 2 --partition-key id"]
STATE_BUDGETS = ["1KiB", "4KiB", "16KiB", "64KiB", "512KiB"]
SIMULATE_MODES = [f"--restart-every {n} --standby" for n in (2, 7)] + [f"--restart-every {n}" for n in (1, 3, 11)]
SIMULATE_MODES += ["--standby", "--why"]
FAULT = re.compile(
    r"(?m)broken invariant.*|SUMMARY: \w+Sanitizer.*|^\S+ runtime error: .*|the standby (has|produced).*"
)
ADDRESS_OR_VALUE = re.compile(r"0x\w+|(?<= )-?\d[\d.e+]*")  # These differ between reports of one fault.
# Sanitizer reports go to standard error, so that each is attributed to its program.
ENVIRONMENT = os.environ | {
    name: os.environ.get(name, default) + ":log_path=stderr"
    for name, default in [("ASAN_OPTIONS", "quarantine_size_mb=32"), ("UBSAN_OPTIONS", "print_stacktrace=1")]
}


class Slow(Exception):
    """A command reached the limit on CPU time or output."""


class Failed(Exception):
    """The message describes the fault. Failures with equal messages form a group."""


@dataclasses.dataclass
class Result:
    counts: collections.Counter = dataclasses.field(default_factory=collections.Counter)
    terms: set = dataclasses.field(default_factory=set)  # The vocabulary of the programs that compiled.
    failures: list = dataclasses.field(default_factory=list)  # Pairs of a fault and a shell command that repeats it.


class Trial:
    def __init__(self, options, seed, folder):
        self.options = options
        self.seed = seed
        self.folder = folder
        self.result = Result()
        self.last_command = []

    def execute(self, *arguments, binary=None):
        """Runs perun, and returns its exit status, output and log. Raises Failed if it crashes, or Slow."""
        self.last_command = [binary or self.options.perun, *arguments]

        def set_limits():
            seconds = CPU_SECONDS_MAX[arguments[0]]
            resource.setrlimit(resource.RLIMIT_CPU, (seconds, seconds + 10))
            resource.setrlimit(resource.RLIMIT_FSIZE, (OUTPUT_BYTES_MAX, OUTPUT_BYTES_MAX))
            resource.setrlimit(resource.RLIMIT_CORE, (0, 0))

        with tempfile.TemporaryFile() as stdout, tempfile.TemporaryFile() as stderr:
            status = subprocess.call(
                self.last_command, cwd=self.folder, env=ENVIRONMENT, stdout=stdout, stderr=stderr, preexec_fn=set_limits
            )
            stdout.seek(0)
            stderr.seek(0)
            output, log = stdout.read(), stderr.read()
        is_truncated = OUTPUT_BYTES_MAX in (len(output), len(log))
        log = log.decode(errors="replace")
        if fault := FAULT.search(log):
            raise Failed(fault[0] if "invariant" in fault[0] else ADDRESS_OR_VALUE.sub("N", fault[0]))
        if status == -signal.SIGXCPU or is_truncated:
            raise Slow("slow: too much output" if is_truncated else "slow: too much CPU time")
        if status not in (0, 1):
            raise Failed(f"perun {arguments[0]} exited with status {status}")
        return status, output, log

    def record(self, name, problem):
        """Counts a slow or failed program, and saves its files with the last command."""
        saved = self.options.out / f"{self.seed}-{name.removesuffix('.vpl')}"
        saved.mkdir(parents=True, exist_ok=True)
        for file in [name, EVENT_FILE, *DATA_FILES]:
            shutil.copy(self.folder / file, saved)
        command = shlex.join(self.last_command)
        (saved / "command").write_text(f"# {problem}\n{command}\n")
        if isinstance(problem, Slow):
            self.result.counts["slow"] += 1
        else:
            self.result.counts["failed"] += 1
            self.result.failures.append((str(problem), f"cd {shlex.quote(str(saved))} && {command}"))

    def check(self, names, flags=()):
        """Returns the report of `perun check` for each program that does not crash it."""
        if not names:
            return {}
        try:
            _, output, _ = self.execute("check", "-o", "json", *flags, *names)
            return dict(zip(names, parse_reports(output, len(names))))
        except (Failed, Slow) as problem:
            if len(names) == 1:
                self.record(names[0], problem)
                return {}
        return {name: report for single in names for name, report in self.check([single], flags).items()}

    def compile(self, names):
        """Repairs the programs until they compile. Returns the names of those that do."""
        valid = []
        for _ in range(REPAIRS_MAX):
            reports, names = self.check(names), []
            for name, report in reports.items():
                if report["valid"]:
                    valid += [name] if report["streams"] else []
                elif errors := [d for d in report["diagnostics"] if d["code"][0] == "E" and d.get("line")]:
                    path = self.folder / name
                    repaired = programs.repair(path.read_text(), errors)
                    path.unlink()  # Overwriting a file makes some file systems flush it.
                    path.write_text(repaired)
                    names.append(name)
        return sorted(valid)

    def simulate(self, name, messages):
        """Runs a program plainly and in a random mode, which must not change the outputs."""
        rng = random.Random(f"{self.seed} {name} mode")
        command = ["simulate", name, EVENT_FILE, "--topic", "--end", rng.choice(["run-out", "flush", "drop"])]
        if messages.start_ms == traffic.START_MS and rng.random() < 0.85:
            command += ["--start", traffic.START]
        if rng.random() < 0.4:
            command += ["--state-budget", rng.choice(STATE_BUDGETS)]
        status, output, log = self.execute(*command, binary=self.options.reference)
        summary = re.search(r"simulate: events=(\d+) outputs=(\d+)", log)
        if not summary or (status != 0 and "no event has a valid time" not in log):
            raise Failed("perun simulate fails although perun check accepts the program")
        if programs.PROBE in (self.folder / name).read_text():
            dead_letters = re.findall(rb"(?m)^%b\t(.*)" % traffic.PROBE_DEAD_LETTERS.encode(), output)
            # An injected event matches every source, so its dead letter can have any source's topic.
            if [letter for letter in dead_letters if b'"event_type"' not in letter] != messages.invalid_probes:
                raise Failed(f"the dead letters on {traffic.PROBE_DEAD_LETTERS} differ from the invalid probes")
        if self.execute(*command, *rng.choice(SIMULATE_MODES).split())[:2] != (status, output):
            raise Failed("the outputs differ from those of a run without --restart-every, --standby and --why")
        self.result.counts.update(passed=1, events=int(summary[1]), outputs=int(summary[2]))

    def run(self):
        rng = random.Random(self.seed)
        routes = traffic.random_routes(rng, self.seed)
        messages = traffic.Traffic(rng, routes)
        for name, content in (DATA_FILES | {EVENT_FILE: messages.event_file()}).items():
            (self.folder / name).write_bytes(content)
        names = [f"p{number}.vpl" for number in range(PROGRAMS_PER_SEED)]
        for name in names:
            (self.folder / name).write_text(programs.Generator(random.Random(f"{self.seed} {name}"), routes).program())
        # The checks for a deployment run on the programs before and after their repair. They must only not crash.
        flags = rng.choice(CHECK_MODES).split()
        valid = self.compile(list(self.check(names, flags)))
        self.result.counts.update(generated=len(names), compiled=len(valid))
        for name in self.check(valid, flags):
            self.result.terms |= vocabulary.program_terms((self.folder / name).read_text())
            try:
                self.simulate(name, messages)
            except (Failed, Slow) as problem:
                self.record(name, problem)
        return self.result


def parse_reports(output, count):
    try:
        reports = [json.loads(line) for line in output.splitlines()]
    except ValueError:
        raise Failed("perun check printed invalid JSON") from None
    if len(reports) != count:
        raise Failed("perun check did not print one report for each program")
    return reports


def run_seed(options, seed):
    with tempfile.TemporaryDirectory(prefix="perun-hostile-") as folder:
        return Trial(options, seed, pathlib.Path(folder)).run()
