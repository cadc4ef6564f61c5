#!/usr/bin/env python3
"""Builds what is needed, runs every suite, or those named, side by side, and ends with one line: N passed, N failed.

usage: tests/run.py [--build release|debug|asan|tsan] [--jobs N] [SUITE | BUILD:SUITE ...]
suites: tidy models unit (with it the fuzz targets, in short form) sim lang api process drills (failures injected into a live cluster) demo
        e2e: containers, in short form; skipped where no Docker engine answers
        hostile: the part of api that attacks; named for the build with sanitizers, else part of api
        ci: what .ci/run asks for: each of them, some with sanitizers, some with and without
tsan has `unit`, of that the tests of worker/host and what it stands on, where the threads are, and `sim`. Of each command its seconds are printed, and those of a processor.
"""
import argparse
import os
import pathlib
import re
import signal
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

ROOT = pathlib.Path(__file__).resolve().parents[1]
PYTHON = "/usr/bin/python3"
COMMAND_SECONDS_MAX = 1200               # every test has a bound of its own; this one is for what stands around them
BUILDS = ["release", "debug", "asan", "tsan"]
THREADED = ["unit_worker_connector", "unit_worker_mqtt", "unit_worker_host"]      # what is built for tsan: everything else has one thread
RUN = ["perun", "net_echo_server", "bench_load", "sim"]               # what all suites but `unit` run: half of the compiler's work
SHORTER = {"asan": {"SIM_SEEDS": "6", "PERUN_WITH_SANITIZERS": "1"}, "tsan": {"SIM_SEEDS": "6"}}       # what takes many times as long with them; release has all
# Freed memory is watched until 32 MB more are freed, not 256: all of that would be pages that the kernel makes anew.
ASAN_OPTIONS = "detect_leaks=1:abort_on_error=1:quarantine_size_mb=32"
ORDER = ["e2e", "tidy", "drills", "process", "api", "unit", "demo", "sim", "lang", "models"]          # what takes long begins first
UNBUILT = ["tidy", "models"]             # needs nothing of ours that is built before
COMPUTING = ["tidy", "models", "unit", "sim", "lang"]  # keep a processor busy; all others wait most of the time
UNITS_THAT_WAIT = [*THREADED, "unit_raft", "unit_common_net"]         # for sockets and brokers: a minute in which a processor would do nothing
# Unit tests run with sanitizers only: in the release build, too, they would cost a minute of compiling and tell next to nothing new.
CI = ["release:" + suite for suite in ORDER if suite != "unit"] + ["tsan:unit", "asan:hostile", "asan:unit", "asan:sim", "asan:lang"]

PROGRESS = re.compile(r"(PASS|FAIL|SKIP|ERROR) +(phase|e2e|D-)|built |making ")
# Lines of a failed command that say why: of drills, phases, pytest, C tests, tidy, fuzz targets, sanitizers and our own invariants.
REASON = re.compile(r"(FAIL|FAILED|ERROR|SUMMARY)\b|[\w./-]+\.(c|h|py|def|md|txt|vpl)(:\d+)?: |"
                    r".*(broken invariant|runtime error:|(ERROR|WARNING): \w+Sanitizer)")
REASONS_MAX, REASON_CHARACTERS, LAST_LINES = 20, 500, 8


def pytest(files):
    """One lane for each file, the largest first: they take longest."""
    options = ["-q", *(["-x"] if os.environ.get("PERUN_FAIL_FAST") else []), "--tb=short", "-p", "no:cacheprovider", "--durations=5", "--durations-min=5"]
    return [[(f"{path.parent.name} {path.stem.removesuffix('_test')}", [PYTHON, "-m", "pytest", *options, path])]
            for path in sorted(files, key=lambda path: path.stat().st_size, reverse=True)]


def lanes(suite, build):
    """The commands of a suite, (title, argv): lanes run side by side, and what stands in one lane one after another."""
    folder = ROOT / "build" / build
    tests = ROOT / "tests"
    if suite == "unit":
        found = [*sorted(folder.glob("unit_*"), reverse=True), *sorted(folder.glob("fuzz_*"))]
        return [[(path.name, [path])] for path in found if path.is_file() and os.access(path, os.X_OK)]
    if suite in ("api", "process"):
        former = [("the release before", [PYTHON, tests / "harness/former.py"])]           # built for one file, and takes longest
        found = [former + lane if "versions" in lane[0][0] else lane for lane in pytest((tests / suite).glob("*_test.py"))]
        return sorted(found, key=len, reverse=True)
    if suite == "hostile":
        return pytest((tests / "api").glob("hostile_*_test.py"))
    if suite == "e2e":                    # the first that runs builds the images, the others find them; monitoring is e2e-compose's alone
        return [[("e2e-raft", [tests / "e2e-raft/run.sh", "--short"]), ("e2e-scaling", [tests / "e2e-scaling/run.sh", "--short", "--no-build"]),
                 ("e2e-compose", [tests / "e2e-compose/run.sh"]),
                 ("e2e-compose, the other Compose", ["env", "PERUN_COMPOSE=other", tests / "e2e-compose/run.sh", "--short"]),
                 ("the Debian package", [PYTHON, "-m", "pytest", "-q", "--tb=short", "-p", "no:cacheprovider", tests / "package"]),
                 ("chaos on containers", [tests / "drills/run", "--runner", "compose", "--no-build", "chaos", "--duration", "20"])]]
    if suite == "lang":
        scripts = tests / "lang"
        return [[("lang", [PYTHON, scripts / "run.py", folder / "perun"])], [("random programs", [PYTHON, scripts / "random_programs.py", folder / "perun"])]]
    alone = {"tidy": [PYTHON, tests / "tidy/run.py"], "models": [PYTHON, tests / "models/run.py"], "sim": [folder / "sim"],
             "drills": [tests / "drills/run", "quick"], "demo": [PYTHON, tests / "demo.py"]}
    return [[(suite, alone[suite])]]


def reasons(output):
    """The lines of a failed command that say what failed, without repetitions; its last lines if none does."""
    lines = list(dict.fromkeys(line.strip() for line in output.strip().split("\n") if line.strip()))
    said = [line for line in lines if REASON.match(line)]
    return [line[:REASON_CHARACTERS] for line in said[:REASONS_MAX] or lines[-LAST_LINES:]]


def counts(output, code):
    """passed, failed, skipped of a command by its closing line; a command without one counts as one test."""
    for line in reversed(output.strip().split("\n")):
        numbers = {word: int(n) for n, word in re.findall(r"(\d+) (passed|failed|skipped|errors?)\b", line)}
        if numbers:
            failed = numbers.get("failed", 0) + numbers.get("error", 0) + numbers.get("errors", 0)
            return numbers.get("passed", 0), max(failed, int(code != 0)), numbers.get("skipped", 0)
    return int(code == 0), int(code != 0), 0


def print_failures(failures):
    """Everything that failed in one block, directly before the closing line: (title, output) of the commands."""
    if failures:
        print("what failed:")
    for title, output in failures:
        print("\n".join(f"  {title}: {line}" for line in reasons(output)))


class Runner:
    """Runs commands, prints a row for each, and knows what failed."""

    def __init__(self):
        self.totals, self.failures = [0, 0, 0], []
        self.lock = threading.Lock()

    def watch(self, title, argv, environment):
        """Runs it; its output, exit code and seconds of a processor. Lines that say where a long suite is are shown as they come."""
        lines = []

        def give_up():
            lines.append(f"ended: it still ran after {COMMAND_SECONDS_MAX} s\n")
            os.kill(child.pid, signal.SIGTERM)
        with subprocess.Popen([str(a) for a in argv], cwd=ROOT, env=environment, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
                              text=True, errors="replace") as child:
            bound = threading.Timer(COMMAND_SECONDS_MAX, give_up)
            bound.daemon = True
            bound.start()
            for line in child.stdout:
                lines.append(line)
                if PROGRESS.match(line):
                    print(f"    {title}: {line.rstrip()}", flush=True)
            _, status, used = os.wait4(child.pid, 0)
            child.returncode = os.waitstatus_to_exitcode(status)
            bound.cancel()
        return "".join(lines), child.returncode, used.ru_utime + used.ru_stime

    def run(self, title, argv, environment):
        """True: nothing failed."""
        began = time.monotonic()
        output, code, used_s = self.watch(title, argv, environment)
        ended = counts(output, code)
        said = [f"  {'FAILED' if ended[1] else 'ok    '} {title:<34} {ended[0]:>5} passed {ended[1]:>3} failed {ended[2]:>3} skipped "
                f"{time.monotonic() - began:7.1f} s, {used_s:6.1f} s of a processor"]
        if ended[1]:
            said += [f"    ! {line}" for line in reasons(output)]
        if ended[1] or os.environ.get("PERUN_VERBOSE"):
            said += ["    | " + line for line in output.strip().split("\n")[-120:]]
        with self.lock:
            print("\n".join(said), flush=True)
            self.totals = [a + b for a, b in zip(self.totals, ended)]
            self.failures += [(title, output)] if ended[1] else []
        return ended[1] == 0

    def run_lane(self, lane, build):
        folder = ROOT / "build" / build
        images = {} if build in ("asan", "tsan") else {"PERUN_IMAGE_BINARIES": str(folder)}          # they have no libraries of sanitizers
        environment = {**images, **SHORTER.get(build, {}), **os.environ, "PERUN_BINARY": str(folder / "perun"),
                       "PYTHONDONTWRITEBYTECODE": "1", "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "COLUMNS": "200", "ASAN_OPTIONS": ASAN_OPTIONS,
                       "UBSAN_OPTIONS": "print_stacktrace=1:halt_on_error=1", "TSAN_OPTIONS": "halt_on_error=1"}
        for title, argv in lane:
            self.run(title if build == "release" else f"{build}: {title}", argv, environment)

    def make(self, build, suites):
        """True: it is built. Compilers let those go first who wait for an answer in time, but get their share of a machine that others keep busy."""
        folder = ROOT / "build" / build
        targets = ["all"] if "unit" in suites else RUN
        if build == "tsan":
            targets = THREADED * ("unit" in suites) + ["sim"] * ("sim" in suites)
        steps = [] if (folder / "build.ninja").exists() else [["cmake", "--preset", build]]
        for step in [*steps, ["nice", "-n", "5", "cmake", "--build", folder, "--target", *targets]]:
            began = time.monotonic()
            output, code, used_s = self.watch(build, step, os.environ)
            if code != 0:
                print("\n".join(output.split("\n")[-60:]), flush=True)
                self.totals[1] += 1
                self.failures.append((f"the build {build}", output))
                return False
        print(f"  built  {build:<72} {time.monotonic() - began:7.1f} s, {used_s:6.1f} s of a processor", flush=True)
        return True


def wanted(suites, build):
    """build -> its suites, in the order in which they begin."""
    found = {}
    for word in suites or ORDER:
        for one in CI if word == "ci" else [word]:
            named, _, suite = one.rpartition(":")
            if (named or build) not in BUILDS or suite not in [*ORDER, "hostile"]:
                raise SystemExit(f"no suite {one}: {' '.join(ORDER)} hostile ci")
            found.setdefault(named or build, []).append(suite)
    return {build: sorted(suites, key=[*ORDER, "hostile"].index) for build, suites in found.items()}


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--build", default="release", choices=BUILDS)
    processors = len(os.sched_getaffinity(0))
    parser.add_argument("--jobs", type=int, default=3 * processors, help="commands side by side that wait most of the time (three for each processor)")
    parser.add_argument("suites", nargs="*")
    options = parser.parse_args()
    runner = Runner()
    waiting, computing = ThreadPoolExecutor(options.jobs), ThreadPoolExecutor(processors)
    try:
        ahead = []
        for build, suites in wanted(options.suites, options.build).items():
            for is_built_before in (False, True):
                chosen = [suite for suite in suites if (suite not in UNBUILT) == is_built_before]
                if chosen and is_built_before and not runner.make(build, chosen):
                    break
                ahead += [(computing if suite in COMPUTING and lane[0][0] not in UNITS_THAT_WAIT else waiting).submit(runner.run_lane, lane, build)
                          for suite in chosen for lane in lanes(suite, build)]
        for lane in ahead:
            lane.result()
    finally:
        for pool in (waiting, computing):
            pool.shutdown(cancel_futures=True)         # interrupted: what has not begun does not begin
    print_failures(runner.failures)
    passed, failed, skipped = runner.totals
    print(f"{passed} passed, {failed} failed" + (f", {skipped} skipped" if skipped else ""))
    return 1 if failed or not passed else 0


if __name__ == "__main__":
    sys.exit(main())
