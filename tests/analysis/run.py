#!/usr/bin/env python3
"""Runs clang-tidy, tsc and mypy on the files that old_files.txt does not list. tests/lint calls this script.

usage: tests/analysis/run.py FILE...      C, JavaScript and Python files, relative to the project root
"""
import json
import os
import pathlib
import re
import shlex
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor

ROOT = pathlib.Path(__file__).resolve().parents[2]
OLD_FILES = "tests/analysis/old_files.txt"
C_SUFFIXES = (".c", ".h")
JS_SUFFIXES = (".js", ".mjs", ".cjs")
# Debian's nodejs package contains the declarations of Node's own modules.
NODE_TYPES = pathlib.Path("/usr/share/nodejs/@types/node/index.d.ts")

# A lower limit than the default of 225,000 keeps a large file below a few seconds.
ANALYZER_FLAGS = ["-Xclang", "-analyzer-config", "-Xclang", "max-nodes=20000"]
# The analyzer stops at a failed CHECK. Otherwise, it would report the early return as a leak.
ANALYZER_PRELUDE = "void test_fail(const char *, int, const char *, ...) __attribute__((analyzer_noreturn));\n"
HEADER_FLAGS = ["-Wno-unused-function", "-Wno-unused-const-variable", "-Wno-empty-translation-unit"]

CLANG_WARNING = re.compile(r"^(.+?):\d+:\d+: warning: ", re.M)
TSC_ERROR = re.compile(r"^(\S.*?)\(\d+,\d+\): error TS(\d+): ", re.M)
TSC_SYNTAX_ERRORS = range(1000, 2000)
# `sizeof *array` is correct for an array of pointers. No option of clang-tidy 14 allows it.
SIZEOF_POINTER = re.compile(r"'sizeof\(A\*\)'; pointer to aggregate|on an expression that results in a pointer")
# $() in web/dom.js accepts any element as its root, but tsc infers the type from the default value, `document`.
ELEMENT_AS_ROOT = re.compile(r"type '\w*(Element|ParentNode)' is not assignable to parameter of type 'Document'")


class Failure(Exception):
    """A tool could not complete its analysis."""


def old_files() -> set[str]:
    rows = [line.split() for line in (ROOT / OLD_FILES).read_text().splitlines() if not line.startswith("#")]
    return {row[0] + name for row in rows for name in row[1:]}


def is_test(name: str) -> bool:
    return name.startswith("tests/") or pathlib.Path(name).stem.endswith("_test")


def execute(*argv: str, **environment: str) -> tuple[int, str]:
    """Returns the exit status and the output of a command. Paths in the output are relative to the project root."""
    try:
        done = subprocess.run(
            argv, cwd=ROOT, env=os.environ | environment, capture_output=True, text=True, errors="replace", check=False
        )
    except OSError as error:
        raise Failure(f"cannot run {argv[0]}: {error.strerror}. Run `.ci/install lint`.") from error
    return done.returncode, (done.stderr + done.stdout).replace(f"{ROOT}/", "")


def split_diagnostics(first_line: re.Pattern[str], output: str) -> list[tuple[re.Match[str], str]]:
    """Returns the match of each diagnostic's first line, and the whole diagnostic with its notes."""
    matches = list(first_line.finditer(output))
    ends = [match.start() for match in matches[1:]] + [len(output)]
    return [(match, output[match.start() : end]) for match, end in zip(matches, ends)]


# ---- Tools. Each takes new files and an empty folder, and returns the findings by file. ----


def clang_tidy(names: list[str], scratch: pathlib.Path) -> dict[str, str]:
    status, output = execute("cmake", "--preset", "debug", "-B", str(scratch), "-DPERUN_WERROR=OFF")
    if status != 0:
        raise Failure(output)
    # For a header or a file without a target, clang-tidy takes the flags of a similar file. They may lack a library.
    commands = " ".join(entry["command"] for entry in json.loads((scratch / "compile_commands.json").read_text()))
    includes = {shlex.split(path)[0] for path in re.findall(r' -isystem ("[^"]+"|\S+)', commands)}
    prelude = scratch / "prelude.h"
    prelude.write_text(ANALYZER_PRELUDE)
    common_flags = [*ANALYZER_FLAGS, f"-include{prelude}", *(f"-isystem{path}" for path in sorted(includes))]

    def check(name: str) -> str:
        flags = common_flags + (HEADER_FLAGS if name.endswith(".h") else [])
        options = ["--quiet", "--config-file=tests/analysis/clang-tidy.yaml", *(f"--extra-arg={f}" for f in flags)]
        status, output = execute("clang-tidy", "-p", str(scratch), *options, str(ROOT / name))
        if status != 0:
            return f"{output}clang-tidy exited with status {status}\n"
        # --line-filter would also report a finding in an old header if one of its notes is in the new file.
        warnings = [text for match, text in split_diagnostics(CLANG_WARNING, output) if match[1] in names]
        return "".join(text for text in warnings if not SIZEOF_POINTER.search(text))

    with ThreadPoolExecutor(len(os.sched_getaffinity(0))) as pool:
        return dict(zip(names, pool.map(check, names)))


def tsc(names: list[str], scratch: pathlib.Path) -> dict[str, str]:
    projects: dict[tuple[bool, bool], list[str]] = {}
    for name in names:
        projects.setdefault((not is_test(name), not name.startswith("web/")), []).append(name)
    findings: dict[str, str] = {}
    for (is_strict, may_use_node), members in projects.items():
        files = [ROOT / name for name in [*members, "tests/analysis/browser.d.ts"]]
        if may_use_node and NODE_TYPES.exists():
            files.append(NODE_TYPES)
        project = scratch / "tsconfig.json"
        project.write_text(json.dumps({"extends": ROOT / "tests/analysis/tsconfig.json", "files": files}, default=str))
        status, output = execute("tsc", "--checkJs", "--strict", json.dumps(is_strict), "--project", str(project))
        errors = split_diagnostics(TSC_ERROR, output)
        if status not in ((1, 2) if errors else (0,)) or (errors and errors[0][0].start() > 0):
            raise Failure(f"{output}tsc exited with status {status}")
        for match, text in errors:
            # A syntax error in any file disables the type check of all files, and so does an error in the options.
            is_fatal = int(match[2]) in TSC_SYNTAX_ERRORS or match[1].endswith("tsconfig.json")
            if is_fatal or (match[1] in members and not ELEMENT_AS_ROOT.search(text)):
                findings[match[1]] = findings.get(match[1], "") + text
    return findings


def mypy(names: list[str], scratch: pathlib.Path) -> dict[str, str]:
    findings = {}
    # One run per file allows scripts with the same name, and lets each import the modules in its own folder.
    for name in names:
        options = ["--config-file=pyproject.toml", f"--cache-dir={scratch}"]
        status, output = execute("mypy", *options, f"./{name}", MYPYPATH=str((ROOT / name).parent))
        if status != 0:
            findings[name] = f"{output}mypy exited with status {status}\n"
    return findings


def main() -> int:
    old = old_files()
    failures = [
        f"FAILED: {name} no longer exists. Remove it from {OLD_FILES}."
        for name in sorted(old)
        if not (ROOT / name).is_file()
    ]
    new = sorted(set(sys.argv[1:]) - old)
    files_by_tool = {
        clang_tidy: [name for name in new if name.endswith(C_SUFFIXES)],
        tsc: [name for name in new if name.endswith(JS_SUFFIXES)],
        mypy: [name for name in new if not name.endswith((*C_SUFFIXES, *JS_SUFFIXES, ".cpp")) and not is_test(name)],
    }
    with tempfile.TemporaryDirectory(prefix="perun-analysis-") as scratch, ThreadPoolExecutor() as pool:
        results = {
            tool.__name__.replace("_", "-"): pool.submit(tool, names, pathlib.Path(tempfile.mkdtemp(dir=scratch)))
            for tool, names in files_by_tool.items()
            if names
        }
    for title, result in results.items():
        try:
            failures += [f"{text}FAILED: {title} on {name}" for name, text in result.result().items() if text]
        except Failure as failure:
            failures.append(f"{failure}\nFAILED: {title} did not complete")
    print(*failures, f"new files analyzed: {sum(map(len, files_by_tool.values()))}", sep="\n")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
