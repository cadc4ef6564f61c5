#!/usr/bin/env python3
"""Checks the project rules that standard tools do not cover, such as layering and banned calls.

usage: tests/tidy/run.py    exits with status 1 if there is a finding
"""
import pathlib
import re
import subprocess
import sys

import deployment
import mentions
import stored
import structure

ROOT = pathlib.Path(__file__).resolve().parents[2]
FUNCTION_LINES_MAX = 70
FILE_LINES_MAX = 1200
PAGE_COLUMNS_MAX = 120

# The folders that each folder may include, in addition to itself.
LAYERS = {
    "common/base": [],
    "common/catalog": ["common/json", "common/model", "common/base"],
    "common/json": ["common/base"],
    "common/model": ["common/json", "common/base"],
    "common/codec": ["common/json", "common/base"],
    "common/vpl": ["common/catalog", "common/codec", "common/json", "common/model", "common/base"],
    "common/engine": ["common/vpl", "common/catalog", "common/codec", "common/json", "common/model", "common/base"],
    "common/history": ["common/engine", "common/vpl", "common/catalog", "common/model", "common/base"],
    "common/wire": ["common/json", "common/model", "common/base"],
    "common/net": ["common/json", "common/base"],
    "raft": ["common/net", "common/base"],
    "coordinator/control": ["common/json", "common/catalog", "common/model", "common/base"],
    "coordinator/sessions": [
        "coordinator/control",
        "raft",
        "common/catalog",
        "common/vpl",
        "common/wire",
        "common/net",
        "common/json",
        "common/model",
        "common/base",
    ],
    "coordinator/api": [
        "common/history",
        "coordinator/control",
        "coordinator/sessions",
        "common/wire",
        "common/vpl",
        "common/net",
        "common/json",
        "common/catalog",
        "common/model",
        "common/base",
    ],
    "coordinator": [
        "common/history",
        "coordinator/api",
        "coordinator/sessions",
        "coordinator/control",
        "raft",
        "common/engine",
        "common/net",
        "common/wire",
        "common/json",
        "common/model",
        "common/base",
    ],
    "worker/agent": ["common/wire", "common/net", "common/json", "common/base"],
    "worker/connectors/api": ["common/net", "common/json", "common/catalog", "common/model", "common/base"],
    "worker/connectors/log": [
        "worker/connectors/api",
        "common/catalog",
        "common/net",
        "common/json",
        "common/model",
        "common/base",
    ],
    "worker/connectors/mqtt": ["worker/connectors/api", "common/catalog", "common/net", "common/json", "common/base"],
    "worker/connectors/paho": [
        "worker/connectors/mqtt",
        "worker/connectors/api",
        "common/catalog",
        "common/net",
        "common/json",
        "common/base",
    ],
    "worker/connectors/http": [
        "worker/connectors/api",
        "common/codec",
        "common/catalog",
        "common/net",
        "common/json",
        "common/base",
    ],
    "worker/connectors/kafka": ["worker/connectors/log", "worker/connectors/api", "common/base"],
    "worker/connectors/nats": [
        "worker/connectors/log",
        "worker/connectors/api",
        "common/catalog",
        "common/json",
        "common/base",
    ],
    "worker/connectors/postgres": ["worker/connectors/api", "common/json", "common/model", "common/base"],
    "worker/connectors/file": ["worker/connectors/api", "common/catalog", "common/net", "common/json", "common/base"],
    "worker/connectors": [
        "worker/connectors/file",
        "worker/connectors/kafka",
        "worker/connectors/nats",
        "worker/connectors/postgres",
        "worker/connectors/http",
        "worker/connectors/log",
        "worker/connectors/mqtt",
        "worker/connectors/api",
        "common/catalog",
        "common/base",
    ],
    "worker/buffer": ["common/base"],
    "worker/replication": [
        "worker/buffer",
        "worker/connectors/api",
        "common/net",
        "common/json",
        "common/model",
        "common/base",
    ],
    "worker/runtime": [
        "common/history",
        "worker/replication",
        "worker/buffer",
        "worker/connectors/log",
        "worker/connectors",
        "common/engine",
        "common/vpl",
        "worker/connectors/api",
        "common/catalog",
        "common/net",
        "common/json",
        "common/model",
        "common/base",
    ],
    "worker/host": [
        "common/history",
        "worker/runtime",
        "worker/replication",
        "worker/buffer",
        "worker/connectors",
        "worker/connectors/api",
        "common/engine",
        "common/vpl",
        "common/net",
        "common/json",
        "common/catalog",
        "common/model",
        "common/base",
    ],
    "worker/api": [
        "worker/host",
        "common/wire",
        "common/history",
        "common/engine",
        "common/vpl",
        "common/net",
        "common/json",
        "common/model",
        "common/base",
    ],
    "worker": [
        "worker/api",
        "worker/buffer",
        "worker/host",
        "worker/agent",
        "common/engine",
        "common/wire",
        "common/net",
        "common/vpl",
        "common/catalog",
        "common/json",
        "common/model",
        "common/base",
    ],
    "cli": [
        "common/history",
        "coordinator",
        "worker",
        "worker/host",
        "common/engine",
        "common/vpl",
        "common/net",
        "common/wire",
        "common/json",
        "common/catalog",
        "common/model",
        "common/base",
    ],
}
# The headers that the host may include. The other headers of the runtime define the data thread's structs.
RUNTIME_INTERFACE = {
    "worker/runtime/feed/feed.h",
    "worker/runtime/input/injection_keys.h",
    "worker/runtime/inspect/history.h",
    "worker/runtime/inspect/preview.h",
    "worker/runtime/inspect/tail.h",
    "worker/runtime/inspect/trace.h",
    "worker/runtime/state/obsolete.h",
    "worker/runtime/inspect/trace_delivery.h",
    "worker/runtime/report.h",
    "worker/runtime/results.h",
    "worker/runtime/runner.h",
    "worker/runtime/state/alarms.h",
    "worker/runtime/state/copy_program.h",
    "worker/runtime/state/queue_export.h",
    "worker/runtime/state/reshard.h",
    "worker/runtime/state/snapshot.h",
}
# (folder, dependency) -> the only files of the dependency that the folder may include.
ONLY_FILES = {
    ("cli", "coordinator"): {"coordinator/node.h", "coordinator/options.def", "coordinator/backup_archive.h"},
    ("cli", "worker"): {"worker/node.h", "worker/options.def"},
    ("cli", "worker/host"): {"worker/host/backfill.h", "worker/host/salvage.h"},
    ("coordinator/sessions", "raft"): {"raft/status.h"},
    ("coordinator", "common/engine"): {
        f"common/engine/diagnose/{name}.h" for name in ("alarm_plot", "comparison", "explanation")
    },
    ("worker/runtime", "worker/connectors/log"): {"worker/connectors/log/log_coverage.h"},
    ("worker/host", "worker/runtime"): RUNTIME_INTERFACE,
    ("worker/api", "worker/host"): {"worker/host/host.h", "worker/host/host_inspect.h"},
    ("common/engine", "common/vpl"): {
        "common/vpl/program/format_spec.h",
        "common/vpl/program/program.h",
        "common/vpl/program/program_alarm.h",
        "common/vpl/program/program_key.h",
        "common/vpl/program/program_time.h",
        "common/vpl/program/opcodes.def",
        "common/vpl/program/builtins.def",
        "common/vpl/program/operators.def",
        "common/vpl/program/aggregates.def",
        "common/vpl/program/builtin_aliases.def",
    },
}
# Library headers and the folders that may include them.
FOREIGN = {
    "uv.h": {
        "common/net",
        "raft",
        "worker/api",
        "worker/connectors/api",
        "worker/connectors/log",
        "worker/connectors/mqtt",
        "worker/connectors/paho",
        "worker/connectors/http",
        "worker/connectors/file",
        "worker/connectors/postgres",
        "worker/replication",
        "worker/buffer",
        "worker/runtime",
        "worker/host",
        "coordinator",
        "worker",
        "cli",
    },
    "libwebsockets.h": {"common/net"},
    "raft.h": {"raft"},
    "librdkafka/rdkafka.h": {"worker/connectors/kafka"},
    "nats/nats.h": {"worker/connectors/nats"},
    "libpq-fe.h": {"worker/connectors/postgres"},
    "MQTTAsync.h": {"worker/connectors/paho"},
    "MQTTClientPersistence.h": {"worker/connectors/paho"},
    "cjson/cJSON.h": {"common/json"},
    "pcre2.h": {"common/base"},
}
PURE = [
    "common/model",
    "common/history",
    "common/catalog",
    "common/codec",
    "common/json",
    "common/vpl",
    "common/wire",
    "coordinator/control",
    "common/engine",
]
PURE_FILES = {
    "cli/monitor/notices.c",
    "cli/monitor/notices.h",
    "common/net/audit_summary.c",
    "common/net/lookup_cache.c",
    "coordinator/sessions/peer_health.c",
    "raft/stall.c",
    "worker/agent/session.c",
    "worker/agent/session.h",
}
PURE_BANNED_INCLUDES = {
    "time.h",
    "pthread.h",
    "fcntl.h",
    "unistd.h",
    "sys/socket.h",
    "sys/stat.h",
    "dirent.h",
    "threads.h",
    "common/base/clock.h:now",
}
BANNED_CALLS = [
    "strcpy",
    "strcat",
    "sprintf",
    "vsprintf",
    "gets",
    "atoi",
    "atol",
    "atof",
    "rand",
    "srand",
    "strtok",
    "alloca",
    "system",
    "usleep",
    "sleep",
    "nanosleep",
    "tmpnam",
    "mktemp",
    "setjmp",
    "longjmp",
]
PURE_BANNED_CALLS = [
    "clock_monotonic_ns",
    "clock_monotonic_ms",
    "clock_wall_ms",
    "rng_seed_from_system",
    "fopen",
    "open",
    "read",
    "write",
    "time",
    "gettimeofday",
    "clock_gettime",
    "getenv",
    "printf",
    "pthread_create",
]
# These headers are included once per instruction set, so they have no include guard.
TEMPLATE_HEADERS = {"common/json/shape_walk.h"}
FOREIGN_PREFIXES = re.compile(r"^(raft_|uv_|lws_|MQTT|cJSON_)")
# The dispatch loop of the virtual machine cannot be split.
LONG_FUNCTIONS_ALLOWED = {("common/engine/vm/vm.c", "vm_run")}
# Spelled in parts, so that this file passes its own check.
MACHINE_PATHS = ["/" + "work" + "/", "/" + "farm" + "/", "." + "library"]
REGISTRY_HOSTS = [".".join(parts) for parts in (("deb", "debian", "org"), ("pypi", "org"), ("crates", "io"))]
FORBIDDEN_TEXT = re.compile("|".join(re.escape(text) for text in MACHINE_PATHS + REGISTRY_HOSTS), re.I)

findings = []


def find(path, line, what):
    findings.append(f"{path}:{line}: {what}")


def sources():
    for top in ["common", "raft", "coordinator", "worker", "cli", "tests", "bench"]:
        for path in sorted((ROOT / top).rglob("*")):
            if path.suffix in {".c", ".h", ".def"} and path.is_file():
                yield path.relative_to(ROOT).as_posix()


def folder_of(path):
    """Returns the component of a file. Some components include their subfolders."""
    for component in ("cli", "common/codec", "worker/runtime", *structure.SUBFOLDERS):
        if path.startswith(component + "/"):
            return component
    return path.rsplit("/", 1)[0] if "/" in path else ""


def strip_comments(text):
    """Replaces comments and string literals with spaces, keeping the line breaks."""

    def blank(match):
        return re.sub(r"[^\n]", " ", match.group(0))

    pattern = re.compile(r'/\*.*?\*/|//[^\n]*|"(?:\\.|[^"\\\n])*"|\'(?:\\.|[^\'\\\n])*\'', re.S)
    return pattern.sub(blank, text)


def check_includes(path, lines):
    folder = folder_of(path)
    for number, line in enumerate(lines, 1):
        match = re.match(r'\s*#\s*include\s+(["<])([^">]+)[">]', line)
        if not match:
            continue
        kind, name = match.groups()
        if kind == "<":
            allowed = FOREIGN.get(name)
            if allowed is not None and folder not in allowed and not folder.startswith(("tests/", "bench")):
                find(path, number, f"<{name}> may be included by {', '.join(sorted(allowed))} only")
            if is_pure(path) and name in PURE_BANNED_INCLUDES:
                find(path, number, f"<{name}> in a pure folder")
            continue
        if not (ROOT / name).exists():
            find(path, number, f'"{name}" does not start at the project root')
            continue
        target = folder_of(name)
        if path in RUNTIME_INTERFACE and target == folder and name not in RUNTIME_INTERFACE:
            find(path, number, f"the host includes this header, so it must not include {name}")
        if folder in LAYERS and target != folder:
            if target not in LAYERS[folder]:
                find(path, number, f"{folder} must not include {target} ({name})")
            only = ONLY_FILES.get((folder, target))
            if only is not None and name not in only:
                find(path, number, f"{folder} may include only these files of {target}: {', '.join(sorted(only))}")


def is_pure(path):
    return folder_of(path) in PURE or path in PURE_FILES


def check_calls(path, code):
    banned = BANNED_CALLS + (PURE_BANNED_CALLS if is_pure(path) else [])
    pattern = re.compile(r"(?<![\w.>])(" + "|".join(banned) + r")\s*\(")
    for match in pattern.finditer(code):
        if path.startswith(("tests/", "bench/")) and match.group(1) in ("sleep", "usleep", "nanosleep", "system"):
            find(path, code.count("\n", 0, match.start()) + 1, f"{match.group(1)}() in a test: wait for an event")
        elif not path.startswith("tests/"):
            find(path, code.count("\n", 0, match.start()) + 1, f"{match.group(1)}() is banned here")


def check_limits_in_apply(path, code):
    """Apply and restore must not depend on limits, which may differ between the versions in a Raft cluster."""
    if folder_of(path) != "coordinator/control" or re.search(r"/(plan\w*|spec|connector_spec)\.c$", path):
        return
    for match in re.finditer(r"\bLIMIT_(?!RAFT_NODES_MAX)\w+|spec_parse\((?!struct)", code):
        find(
            path,
            code.count("\n", 0, match.start()) + 1,
            f"{match.group()} in apply or restore: validate before proposing, or carry the limit in the command",
        )


def check_functions(path, code):
    """A function body starts with '{' in column 1 (house style) and ends with '}' in column 1."""
    lines = code.split("\n")
    start = None
    for number, line in enumerate(lines, 1):
        if line.startswith("{"):
            start = number
        elif line.startswith("}") and start is not None:
            if line.rstrip() == "}" and number - start - 1 > FUNCTION_LINES_MAX:
                name = function_name(lines, start)
                if (path, name) not in LONG_FUNCTIONS_ALLOWED:
                    find(path, start, f"{name}() has {number - start - 1} lines, at most {FUNCTION_LINES_MAX}")
            start = None


def function_name(lines, brace_line):
    head = " ".join(lines[max(0, brace_line - 6) : brace_line - 1])
    names = re.findall(r"(\w+)\s*\(", head)
    return names[-1] if names else "?"


def check_names(path, code):
    for match in re.finditer(r"^(?!\s|#|typedef|extern|return)[\w\s*]*?\b(\w+)\s*\([^;{]*\)\s*\n\{", code, re.M):
        if FOREIGN_PREFIXES.match(match.group(1)) and not path.startswith("tests/"):
            find(path, code.count("\n", 0, match.start()) + 1, f"{match.group(1)} uses a prefix that a library owns")


def check_globals(path, code):
    if not is_pure(path):
        return
    for match in re.finditer(
        r"^static (?!const|inline|_Thread_local const|struct \w+ \*?\w+\(|void|int \w+\(|bool \w+\()([\w\s*]+?)(\w+)(\[[^\]]*\])?\s*(=|;)",
        code,
        re.M,
    ):
        if "const" not in match.group(1):
            find(path, code.count("\n", 0, match.start()) + 1, f"mutable global {match.group(2)} in a pure folder")


def check_text(path, text, lines):
    if len(lines) > FILE_LINES_MAX:
        find(path, FILE_LINES_MAX, f"{len(lines)} lines, at most {FILE_LINES_MAX}: split it by topic")
    for number, line in enumerate(lines, 1):
        if re.search(r"\b(TODO|FIXME|XXX)\b", line):
            find(path, number, "unfinished work: finish it or file an issue")
        if re.match(r"\s*//\s*\w.*;\s*$", line):
            find(path, number, "commented-out code")
    if path.endswith(".h") and path not in TEMPLATE_HEADERS and "#pragma once" not in text and "#ifndef" not in text:
        find(path, 1, "no include guard")


def check_dead_headers(paths, texts):
    included = set()
    for text in texts.values():
        included.update(re.findall(r'#\s*include\s+"([^"]+)"', text))
    for path in paths:
        if path.endswith((".h", ".def")) and path not in included:
            find(path, 1, "this file is never included")
        if path.endswith(".c") and path.replace(".c", ".h") not in included and folder_of(path) in LAYERS:
            code = texts[path]
            if not re.search(r"\bint main\(|int cmd_\w+\(", code) and not re.search(
                r'#include "' + re.escape(folder_of(path)) + "/", code
            ):
                find(path, 1, "includes no header of its own folder")


def check_tags(texts):
    """No two headers define the same struct. A struct in a C file is local, like a static function."""
    headers = {}
    for path, text in texts.items():
        if not path.endswith(".h") or path.startswith(("tests/", "bench/")):
            continue
        for match in re.finditer(r"\bstruct (\w+) \{", strip_comments(text)):
            if headers.setdefault(match.group(1), path) != path:
                line = text.count("\n", 0, match.start()) + 1
                find(path, line, f"{headers[match.group(1)]} also defines {match.group(1)}; rename one of them")


def check_readmes():
    suites = [f"tests/{name}" for name in "unit sim lang fuzz drills harness process tidy e2e-scaling e2e-raft".split()]
    subfolders = {
        path.parent.relative_to(ROOT).as_posix()
        for component in ("coordinator/api", "worker/runtime")
        for path in ROOT.glob(f"{component}/*/*.c")
    }
    for folder in list(LAYERS) + ["tests", "bench", "docker", "docs", "web"] + suites + sorted(subfolders):
        path = ROOT / folder
        if not path.exists() or not any(path.iterdir()):
            continue
        readme = path / "README.md"
        if not readme.exists():
            find(folder + "/README.md", 1, "missing: describe the purpose, invariants and allowed includes")


def check_process_tests():
    """tests/run.py runs only the files that are one folder below tests/process."""
    for path in ROOT.glob("tests/process/**/*_test.py"):
        if path.parent.parent != ROOT / "tests/process":
            name = path.relative_to(ROOT).as_posix()
            find(name, 1, "move this file to one of the folders that tests/process/README.md lists")


def check_pages():
    """Checks the line width of the documentation. Tables are exempt."""
    documents = [p.relative_to(ROOT).as_posix() for p in ROOT.glob("docs/**/*.md")]
    for page in ["README.md", "docker/README.md", "deploy/README.md", "deploy/k8s/README.md", *documents]:
        text = (ROOT / page).read_text()
        for number, line in enumerate(text.split("\n"), 1):
            if len(line) > PAGE_COLUMNS_MAX and not line.startswith("|"):
                find(page, number, f"longer than {PAGE_COLUMNS_MAX} characters")


def check_generated_docs():
    done = subprocess.run([sys.executable, ROOT / "docs/tools/generate", "--check"], capture_output=True, text=True)
    findings.extend(done.stdout.split("\n")[:-1])
    if done.returncode != 0 and not done.stdout:
        find("docs/tools/generate", 1, done.stderr.strip())


def check_error_codes(texts):
    """Checks that each status and code in the sources is in api_errors.def, which generates the error reference."""
    listed = set(re.findall(r'\bX\(\s*(\d+),\s*"([a-z_]+)"', (ROOT / "common/net/api_errors.def").read_text()))
    for path, text in texts.items():
        if path.startswith(("tests/", "bench/")):
            continue
        for match in re.finditer(r'\b([45]\d\d),\s*"([a-z_]+)"', text):
            if match.groups() not in listed:
                find(
                    path,
                    text.count("\n", 0, match.start()) + 1,
                    f"{match.group(1)} {match.group(2)} is not in common/net/api_errors.def",
                )


def tracked_files():
    names = subprocess.run(["git", "ls-files"], cwd=ROOT, capture_output=True, text=True, check=True).stdout.split("\n")
    return [name for name in names if (ROOT / name).is_file()]


def check_machine_paths():
    for name in tracked_files():
        path = ROOT / name
        if path.stat().st_size > 1 << 20:
            continue
        for number, line in enumerate(path.read_text(errors="replace").split("\n"), 1):
            if FORBIDDEN_TEXT.search(line):
                find(name, number, "contains a machine-specific path or a package registry host")


def main():
    paths = list(sources())
    texts = {path: (ROOT / path).read_text() for path in paths}
    for path in paths:
        text = texts[path]
        lines = text.split("\n")
        code = strip_comments(text)
        check_includes(path, lines)
        check_text(path, text, lines)
        if path.endswith((".c", ".h")):
            check_calls(path, code)
            check_limits_in_apply(path, code)
            check_functions(path, code)
            check_names(path, code)
            check_globals(path, code)
    check_dead_headers(paths, texts)
    check_tags(texts)
    check_readmes()
    check_process_tests()
    check_pages()
    check_generated_docs()
    check_error_codes(texts)
    check_machine_paths()
    deployment.check(ROOT, find)
    structure.check(texts, strip_comments, find)
    stored.check(ROOT, find)
    mentions.check(ROOT, tracked_files(), FOREIGN, find)
    for finding in sorted(set(findings)):
        print(finding)
    checked = len(paths)
    print(f"{checked} files checked, {len(findings)} findings")
    print(
        f"{checked - min(checked, len({f.split(':')[0] for f in findings}))} passed, {len({f.split(':')[0] for f in findings})} failed"
    )
    return 1 if findings else 0


if __name__ == "__main__":
    sys.exit(main())
