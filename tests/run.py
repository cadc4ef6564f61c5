#!/usr/bin/env python3
"""Builds and runs the test suites. The last line of the output is `N passed, N failed`.

sets:
  core     the default: tidy, unit, lang, demo, the simulated ops test and the main api and process tests
  all      every suite, including the runs with sanitizers
  rest     all without lint and core

suites (BUILD:SUITE selects a build, as in asan:unit):
  lint     formatters and linters; static analysis and type checks of new files
  tidy     layering and other project rules
  unit     C unit tests; with tsan, only those of multithreaded code
  fuzz     a short run of each fuzz target
  lang     VPL programs and their expected outputs
  sim      cluster simulation on virtual time
  models   model checks of the replication protocols
  api      the HTTP API of real coordinators and workers
  process  clusters of real processes with a real broker
  drills   fault injection under load
  ops      random operations and faults, simulated, on real processes and with `perun run`;
           with asan, only on real processes
  demo     the demo of ./demo.sh
  e2e      clusters of containers; requires Docker

A run has four stages that never overlap: builds, CPU-bound tests, exclusive tests and cluster tests. Clusters run on
real time and miss their deadlines if they compete with a compiler for the CPU or the disk. Exclusive tests run alone.
"""
import argparse
import dataclasses
import os
import pathlib
import re
import signal
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor

ROOT = pathlib.Path(__file__).resolve().parents[1]
TESTS = ROOT / "tests"
PYTHON = "/usr/bin/python3"
CPU_COUNT = len(os.sched_getaffinity(0))
# Each test has its own timeout. This one catches a command that hangs outside its tests.
COMMAND_TIMEOUT_S = 1200

BUILDS = ["release", "debug", "asan", "tsan", "coverage"]
# Jobs start in this order, so that the longest ones do not delay the end of their stage.
SUITES = [
    "e2e",
    "drills",
    "ops",
    "process",
    "sim",
    "unit",
    "api",
    "lang",
    "lint",
    "tidy",
    "models",
    "fuzz",
    "demo",
]
ALL_SUITES = [
    *(suite for suite in SUITES if suite != "fuzz"),
    "asan:api",
    "asan:ops",
    "asan:unit",
    "asan:fuzz",
    "asan:sim",
    "asan:lang",
    "tsan:unit",
]
CORE_SUITES = ["tidy", "unit", "lang", "demo"]
CORE_FILES = {
    "api": ["auth", "connectors", "forwarding", "groups", "openapi", "roles", "workers"],
    "process": [
        "cli/cli",
        "cli/run",
        "cli/uniform",
        "cluster/cluster",
        "cluster/migration",
        "cluster/upgrade",
        "mqtt/exactly_once",
        "state/restart",
        "state/standby",
        "state/state",
    ],
}
# These scripts take long, so each runs with only one build.
LANG_SCRIPT_BUILDS = {"equivalent_rules.py": "release", "neutral_operators.py": "release", "hostile/run.py": "asan"}
THREADED_UNITS = ["unit_worker_host", "unit_worker_connectors", "unit_worker_connectors_mqtt"]
NETWORK_UNITS = [*THREADED_UNITS, "unit_worker_agent", "unit_worker_api", "unit_raft", "unit_common_net"]
# These drills have enough faults to enforce the mean number of QoS 1 duplicates. That number grows with the latency of
# acknowledgements, and so with the load of other tests.
EXCLUSIVE_DRILLS = ["D-W02", "D-W12"]

# Sanitizers are slow, so their builds run fewer repetitions.
BUILD_ENVIRONMENT = {"asan": {"SIM_SEEDS": "6", "PERUN_WITH_SANITIZERS": "1"}, "tsan": {"SIM_SEEDS": "6"}}
TEST_ENVIRONMENT = {
    "PYTHONDONTWRITEBYTECODE": "1",
    "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
    "COLUMNS": "200",
    "TSAN_OPTIONS": "halt_on_error=1",
}

PROGRESS_LINE = re.compile(r"(PASS|FAIL|SKIP|ERROR) +(phase|e2e|D-)|built |making ")
SKIP_LINE = re.compile(r"^SKIP(?:PED)? +(.+)", re.MULTILINE)
FAILURE_LINE = re.compile(
    r"(FAIL|FAILED|ERROR|SUMMARY)\b|[\w./-]+\.(c|h|py|def|md|txt|vpl)(:\d+)?: |"
    r".*(broken invariant|runtime error:|(ERROR|WARNING): \w+Sanitizer)"
)
SANITIZER_ERROR = re.compile(r"ERROR: |runtime error:|CHECK failed")
FAILURE_LINES_MAX = 20
FAILURE_LINE_LENGTH_MAX = 500
FALLBACK_LINES = 8
OUTPUT_LINES_MAX = 120


# ---- Selecting jobs ----


@dataclasses.dataclass
class Job:
    """The unit of scheduling: commands that run one after another."""

    suite: str = dataclasses.field(compare=False)
    build: str
    commands: dict  # title -> argv
    targets: list  # CMake targets that the commands require
    is_cpu_bound: bool = False
    is_exclusive: bool = False


def pytest_command(path):
    fail_fast = ["-x"] if os.environ.get("PERUN_FAIL_FAST") else []
    return [
        PYTHON,
        "-m",
        "pytest",
        "-q",
        "-rfEs",
        "--tb=short",
        "-p",
        "no:cacheprovider",
        "--durations=5",
        "--durations-min=5",
        *fail_fast,
        path,
    ]


def pytest_jobs(suite, build, paths):
    """Returns one job per file. The largest file comes first, because it usually takes longest."""
    return [
        Job(
            suite,
            build,
            {str(path.relative_to(TESTS)).removesuffix("_test.py"): pytest_command(path)},
            ["perun", "net_echo_server", "bench_load"],
        )
        for path in sorted(paths, key=lambda path: (-path.stat().st_size, path))
    ]


def cmake_names(function):
    """Returns the first argument of each call of a function in CMakeLists.txt."""
    return re.findall(rf"^ *{function}\(([\w/]+)", (TESTS / "CMakeLists.txt").read_text(), re.MULTILINE)


def container_commands():
    """These commands share a Docker engine that each may start and stop, so they must not run in parallel."""
    return {
        "e2e-raft": [TESTS / "e2e-raft/run.sh", "--short", "--no-build"],
        "e2e-scaling": [TESTS / "e2e-scaling/run.sh", "--short", "--no-build"],
        "e2e-compose": [TESTS / "e2e-compose/run.sh", "--no-build"],
        "e2e-compose, other Compose version": [
            "env",
            "PERUN_COMPOSE=other",
            TESTS / "e2e-compose/run.sh",
            "--short",
            "--no-build",
        ],
        "package and archive": pytest_command(TESTS / "package"),
        "chaos on containers": [TESTS / "drills/run", "--runner", "compose", "--no-build", "chaos", "--duration", "20"],
    }


def suite_jobs(suite, build):
    folder = ROOT / "build" / build

    def cpu_job(title, argv, *targets):
        return Job(suite, build, {title: argv}, list(targets), is_cpu_bound=True)

    def executable_jobs(names):
        return [Job(suite, build, {name: [folder / name]}, [name], name not in NETWORK_UNITS) for name in names]

    match suite:
        case "lint":
            # The second command uses the formatters that the first one may download.
            commands = {suite: [TESTS / "lint"], "lint, planted findings": pytest_command(TESTS / "analysis")}
            return [Job(suite, build, commands, [], is_cpu_bound=True)]
        case "tidy" | "models":
            return [cpu_job(suite, [PYTHON, TESTS / suite / "run.py"])]
        case "unit" if build == "tsan":
            return executable_jobs(THREADED_UNITS)
        case "unit":
            return executable_jobs("unit_" + name.replace("/", "_") for name in cmake_names("perun_unit_test"))
        case "fuzz":
            return executable_jobs("fuzz_" + name for name in cmake_names("perun_fuzz_target"))
        case "sim":
            return executable_jobs(["sim"])
        case "lang":
            return [
                cpu_job(title, [PYTHON, TESTS / "lang" / script, folder / "perun"], "perun")
                for title, script in (
                    ("lang", "run.py"),
                    ("hostile programs", "hostile/run.py"),
                    ("random programs", "random_programs.py"),
                    ("quoted numbers", "quoted_numbers.py"),
                    ("random alarms", "random_alarms.py"),
                    ("random sequences", "random_sequences.py"),
                    ("random counts", "random_counts.py"),
                    ("random rows", "random_rows.py"),
                    ("random expiry", "random_expiry.py"),
                    ("equivalent rules", "equivalent_rules.py"),
                    ("neutral operators", "neutral_operators.py"),
                    ("independent streams", "independent_streams.py"),
                    ("spliced programs", "spliced_programs.py"),
                    ("local time", "local_time.py"),
                    ("meters", "meters.py"),
                    ("quoted keys", "quoted_keys.py"),
                    ("nested fields", "nested_fields.py"),
                    ("suggested rewrites", "suggested_rewrites.py"),
                    ("stated intent", "stated_intent.py"),
                    ("SQL pairs", "from_sql.py"),
                )
                if LANG_SCRIPT_BUILDS.get(script, build) == build
            ]
        case "api":
            return pytest_jobs(suite, build, TESTS.glob("api/*_test.py"))
        case "process":
            return pytest_jobs(suite, build, TESTS.glob("process/*/*_test.py"))
        case "drills":
            quick, targets = [TESTS / "drills/run", "quick"], ["perun", "bench_load"]
            exclusive = [*quick, *EXCLUSIVE_DRILLS, "--json", ROOT / "build/drills-report/exclusive.json"]
            return [
                Job(suite, build, {"drills, exclusive": exclusive}, targets, is_exclusive=True),
                Job(suite, build, {suite: [*quick, "--without", *EXCLUSIVE_DRILLS]}, targets),
            ]
        case "ops":
            run = TESTS / "operations/run"
            # Together, the seeds 2, 3 and 6 draw every step of damage.py, and all of changes.py but mistype_connector.
            simulated = [run, "sim", "--steps", "15", "--keys", "100", "500"]
            # The deployment of this seed has every source and sink.
            real = [run, "processes", *"--seed 531 --fanout 3 --tls on --duration 30 --keys 500 --outage 5".split()]
            # Its load and its oracle need more than one core, so it cannot keep up beside other clusters.
            processes = Job(suite, build, {"operations, processes": real}, ["perun"], is_exclusive=True)
            # `perun run` forks while its console threads start, and its children then inherit a lock of ASan.
            if build == "asan":
                return [processes]
            site = [run, "site", *"--seed 52 --steps 4 --rules 2 --keys 100 --sinks remote_qos2 --only".split()]
            site += "rename_file break_file rollback save_mistyped_sink kill_site kill_child".split()
            targets = "perun", "sim_server"
            return [
                cpu_job("operations, simulated 1", [*simulated, "--seed", "2", "--deployments", "2"], *targets),
                cpu_job("operations, simulated 2", [*simulated, "--seed", "6"], *targets),
                processes,
                Job(suite, build, {"operations, perun run": site}, ["perun"]),
            ]
        case "demo":
            return [Job(suite, build, {suite: [PYTHON, TESTS / "demo.py"]}, ["perun"])]
        case "e2e":
            return [
                cpu_job("container images", [TESTS / "harness/images.sh"], "perun", "bench_load"),
                Job(suite, build, container_commands(), ["perun", "bench_load"]),
            ]
    raise SystemExit(f'unknown suite "{suite}": use one of core, all, rest, {", ".join(SUITES)}')


def named_jobs(name, build):
    """Returns the jobs of a set or a suite."""
    match name:
        case "core":
            jobs = select_jobs(CORE_SUITES, build) + [job for job in suite_jobs("ops", build) if job.is_cpu_bound]
            for suite, stems in CORE_FILES.items():
                jobs += pytest_jobs(suite, build, [TESTS / suite / f"{stem}_test.py" for stem in stems])
            return jobs
        case "all":
            return select_jobs(ALL_SUITES, build)
        case "rest":
            earlier = select_jobs(["lint", "core"], build)
            return [job for job in named_jobs("all", build) if job not in earlier]
    return suite_jobs(name, build)


def select_jobs(arguments, default_build):
    """Returns the jobs for arguments of the form [BUILD:]NAME, in starting order and without duplicates."""
    jobs = []
    for argument in arguments:
        build, _, name = argument.rpartition(":")
        if build and build not in BUILDS:
            raise SystemExit(f'unknown build "{build}": use one of {", ".join(BUILDS)}')
        jobs += [job for job in named_jobs(name, build or default_build) if job not in jobs]
    return sorted(jobs, key=lambda job: SUITES.index(job.suite))


# ---- Running jobs ----


def execute(title, argv, environment):
    """Runs a command and prints its progress lines. Returns its output, its exit status and its formatted times."""
    lines, start = [], time.monotonic()

    def on_timeout():
        lines.append(f"ERROR: timed out after {COMMAND_TIMEOUT_S} s\n")
        os.kill(child.pid, signal.SIGTERM)

    with subprocess.Popen(
        argv,
        cwd=ROOT,
        env=environment,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        errors="replace",
    ) as child:
        timer = threading.Timer(COMMAND_TIMEOUT_S, on_timeout)
        timer.daemon = True
        timer.start()
        for line in child.stdout:
            lines.append(line)
            if PROGRESS_LINE.match(line):
                print(f"    {title}: {line.rstrip()}", flush=True)
        _, status, usage = os.wait4(child.pid, 0)
        child.returncode = os.waitstatus_to_exitcode(status)
        timer.cancel()
    times = f"{time.monotonic() - start:7.1f} s, CPU {usage.ru_utime + usage.ru_stime:6.1f} s"
    return "".join(lines), child.returncode, times


def parse_counts(output, status):
    """Returns (passed, failed, skipped) from a command's summary line. A command without one counts as one test."""
    for line in reversed(output.splitlines()):
        counts = {word: int(count) for count, word in re.findall(r"(\d+) (passed|failed|skipped|error)s?\b", line)}
        if counts:
            failed = counts.get("failed", 0) + counts.get("error", 0)
            return counts.get("passed", 0), max(failed, int(status != 0)), counts.get("skipped", 0)
    return int(status == 0), int(status != 0), 0


def failure_reasons(output):
    """Returns the distinct lines that describe a failure, or the last lines if none is recognized."""
    lines = list(dict.fromkeys(line.strip() for line in output.splitlines() if line.strip()))
    reasons = [line for line in lines if FAILURE_LINE.match(line)][:FAILURE_LINES_MAX] or lines[-FALLBACK_LINES:]
    return [line[:FAILURE_LINE_LENGTH_MAX] for line in reasons] or ["the command printed nothing"]


def quote_output(output):
    return [f"    | {line}" for line in output.strip().splitlines()[-OUTPUT_LINES_MAX:]]


def job_environment(build):
    folder = ROOT / "build" / build
    # Container images have no sanitizer libraries, so they can reuse only the binaries of the other builds.
    defaults = BUILD_ENVIRONMENT.get(build, {"PERUN_IMAGE_BINARIES": str(folder)})
    return {**defaults, **os.environ, **TEST_ENVIRONMENT, "PERUN_BINARY": str(folder / "perun")}


def execute_with_reports(title, argv, environment, detects_leaks):
    """Like execute(), but an ASan or UBSan report of any descendant fails the command. The reports go to files, because
    a process may have closed its standard error, or a test may expect it to die."""
    with tempfile.TemporaryDirectory(prefix="perun-sanitizers-") as folder:
        log = f"log_path={folder}/report"
        options = {
            # The default quarantine of 256 MB spends too much time on page faults.
            "ASAN_OPTIONS": f"detect_leaks={int(detects_leaks)}:abort_on_error=1:quarantine_size_mb=32:{log}",
            "UBSAN_OPTIONS": f"print_stacktrace=1:halt_on_error=1:{log}",
        }
        output, status, times = execute(title, argv, environment | options)
        logs = [path.read_text(errors="replace") for path in sorted(pathlib.Path(folder).iterdir())]
    # tests/harness/faulty_sin.c crashes a worker on purpose.
    reports = [log.split("Shadow bytes")[0] for log in logs if SANITIZER_ERROR.search(log) and "faulty_sin" not in log]
    return "\n".join([output, *reports]), status or len(reports), times


class Runner:
    """Runs builds and tests, prints one row for each, and collects the results."""

    def __init__(self):
        self.passed = self.failed = self.skipped = 0
        self.failures = []  # (title, reason)
        self.skips = []  # (title, reason)
        self._lock = threading.Lock()

    def build(self, build, targets):
        """Returns True if the targets were built."""
        folder = ROOT / "build" / build
        print(f"building {build}", flush=True)
        configure = [] if (folder / "build.ninja").exists() else [["cmake", "--preset", build]]
        for argv in [*configure, ["cmake", "--build", folder, "--parallel", str(CPU_COUNT), "--target", *targets]]:
            output, status, times = execute(build, argv, os.environ)
            if status != 0:
                print(*quote_output(output), sep="\n", flush=True)
                self.failed += 1
                self.failures += [(f"{build} build", reason) for reason in failure_reasons(output)]
                self.skips.append((f"tests of the {build} build", "the build failed"))
                return False
        print(f"  built  {build:<72} {times}", flush=True)
        return True

    def run(self, title, argv, environment, detects_leaks=True):
        """Runs a test command. Returns True if no test failed."""
        output, status, times = execute_with_reports(title, argv, environment, detects_leaks)
        passed, failed, skipped = parse_counts(output, status)
        outcome = "FAILED" if failed else "skip" if skipped and not passed else "ok"
        row = f"  {outcome:<6} {title:<36} {passed:>5} passed {failed:>3} failed {skipped:>3} skipped {times}"
        details = quote_output(output) if failed or os.environ.get("PERUN_TEST_VERBOSE") else []
        with self._lock:
            print("\n".join([row, *details]), flush=True)
            self.passed += passed
            self.failed += failed
            self.skipped += skipped
            if failed:
                self.failures += [(title, reason) for reason in failure_reasons(output)]
            if skipped:
                self.skips += [(title, reason) for reason in SKIP_LINE.findall(output) or ["no reason was printed"]]
        return failed == 0

    def run_job(self, job):
        for title, argv in job.commands.items():
            # Leak detection requires a graceful stop of every process, which is slow.
            detects_leaks = job.suite not in ("api", "ops") or title.startswith("api/hostile_")
            label = title if job.build == "release" else f"{job.build}: {title}"
            self.run(label, argv, job_environment(job.build), detects_leaks)

    def run_stage(self, name, jobs, parallelism):
        if not jobs:
            return
        print(f"running {name}, {parallelism} at a time", flush=True)
        with ThreadPoolExecutor(parallelism) as pool:
            # On Ctrl-C, map() cancels the jobs that have not started.
            list(pool.map(self.run_job, jobs))

    def run_stages(self, jobs, cluster_parallelism):
        for build in BUILDS:
            targets = sorted({target for job in jobs if job.build == build for target in job.targets})
            if targets and not self.build(build, targets):
                jobs = [job for job in jobs if job.build != build or not job.targets]
        self.run_stage("CPU-bound tests", [job for job in jobs if job.is_cpu_bound], CPU_COUNT)
        self.run_stage("exclusive tests", [job for job in jobs if job.is_exclusive], 1)
        others = [job for job in jobs if not job.is_cpu_bound and not job.is_exclusive]
        self.run_stage("cluster tests", others, cluster_parallelism)

    def print_reasons(self):
        """Lists the skips and failures at the end of the run, where a truncated log still shows them."""
        for heading, entries in (("skipped:", self.skips), ("failures:", self.failures)):
            if entries:
                print(heading, *(f"  {title}: {reason}" for title, reason in entries), sep="\n")


# ---- Command line ----


def omitted_suites(jobs, build):
    """Returns the names of the suites in `all` that the jobs do not cover completely."""
    names = []
    for name in ALL_SUITES:
        covered = [job in jobs for job in select_jobs([name], build)]
        if not all(covered):
            names.append(f"part of {name}" if any(covered) else name)
    return names


def package_set(jobs):
    """Returns the smallest package set of .ci/install that the jobs require."""
    for name in ("lint", "core"):
        if all(job in named_jobs(name, job.build) for job in jobs):
            return name
    return "test"


def install_packages(jobs):
    if subprocess.run([ROOT / ".ci/install", package_set(jobs)], check=False).returncode != 0:
        raise SystemExit("cannot install the packages that the tests require")


def parse_options():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--build", default="release", choices=BUILDS, help="the default build (%(default)s)")
    parser.add_argument(
        "--jobs",
        type=int,
        default=2 * CPU_COUNT + 1,
        metavar="N",
        help="number of cluster tests that run in parallel (2 per CPU + 1, because they mostly wait)",
    )
    parser.add_argument("--install", action="store_true", help="install missing Debian packages, as ./test.sh does")
    parser.add_argument("names", nargs="*", default=["core"], metavar="SET|SUITE")
    options = parser.parse_args()
    if options.jobs < 1:
        parser.error("--jobs must be at least 1")
    return options


def main():
    start = time.monotonic()
    options = parse_options()
    jobs = select_jobs(options.names, options.build)
    if options.install:
        install_packages(jobs)
    runner = Runner()
    runner.run_stages(jobs, options.jobs)
    if "core" in options.names:
        runner.skips += [
            (name, "not in the core set; run ./test.sh all") for name in omitted_suites(jobs, options.build)
        ]
    used = os.times()
    cpu_s = used.user + used.system + used.children_user + used.children_system
    print(
        f"total: {(time.monotonic() - start) / 60:.1f} min, CPU {cpu_s / 60:.1f} min "
        "(including builds, excluding containers and browsers)"
    )
    runner.print_reasons()
    print(f"{runner.passed} passed, {runner.failed} failed" + (f", {runner.skipped} skipped" if runner.skipped else ""))
    return 1 if runner.failed or not runner.passed else 0


if __name__ == "__main__":
    sys.exit(main())
