"""Runs tests/lint in a small project with planted findings."""
import os
import pathlib
import re
import runpy
import shutil
import subprocess

import pytest

ROOT = pathlib.Path(__file__).resolve().parents[2]
COPIED = "tests/lint CMakePresets.json pyproject.toml .flake8 .gitignore".split()
SHEBANG = "#!/usr/bin/env python3\n"
NULL_DEREFERENCE = "static inline int broken(void) { int *p = 0; return *p; }\n"
UNTYPED_PYTHON = "def double(n):\n    return 2 * n\n"
UNTYPED_JS = "export const double = n => 2 * n;\n"

OLD = {
    "src/old.h": NULL_DEREFERENCE + "int length(const char *text);\n",
    "src/old.c": NULL_DEREFERENCE,
    "web/old.js": UNTYPED_JS + "export const $ = (s, root = document) => root.querySelector(s);\nMath.missing();\n",
    "tools/old.py": UNTYPED_PYTHON + '\n\nCOUNT: int = ""\n',
}
CLEAN = {
    ".clang-format": "DisableFormat: true\n",
    "CMakeLists.txt": "project(p C)\nset(CMAKE_EXPORT_COMPILE_COMMANDS ON)\nadd_library(old src/old.c)\n"
    "target_compile_options(old PRIVATE -Wall -iquote ${CMAKE_SOURCE_DIR})\n",
    "build/ignored.c": NULL_DEREFERENCE,
    "src/clean.c": '#include "src/old.h"\nint clean(void) { return length("") + broken(); }\n',
    "src/clean.h": "#pragma once\nstatic inline int one(void) { return 1; }\n",
    "web/clean.js": "import { $, double } from './old.js';\n$('p', document.body).append([double(1)].toSorted());\n",
    "tools/clean": SHEBANG + 'import old\nimport yaml\n\nprint(old.double(yaml.safe_load("1")))\n',
    "tests/clean_test.c": "#include <stdlib.h>\nvoid test_fail(const char *, int, const char *, ...);\n"
    'void f(int ok) { void *p = malloc(1); if (!ok) { test_fail("", 1, ""); return; } free(p); }\n',
    "tools/untyped_test.py": UNTYPED_PYTHON,
    "tests/untyped.py": UNTYPED_PYTHON,
}
# File -> its text and the expected finding.
PLANTED = {
    "src/with space.c": (NULL_DEREFERENCE, "core.NullDereference"),
    "src/alone.h": (NULL_DEREFERENCE, "core.NullDereference"),
    "src/misuse.c": ('#include "src/old.h"\nint f(void) { return length(); }\n', "too few arguments"),
    "tests/leak_test.c": ("#include <stdlib.h>\nint f(void) { return malloc(1) != 0; }\n", "unix.Malloc"),
    "bench/size.c": ("unsigned long f(void) { return sizeof(sizeof(int)); }\n", "bugprone-sizeof-expression"),
    "web/with space.js": (UNTYPED_JS, "TS7006"),
    "web/misuse.mjs": ("import { double } from './old.js';\ndouble(1, 2);\n", "TS2554"),
    "web/property.cjs": ("module.exports = Math.missing;\n", "TS2339"),
    "tools/with space.py": (UNTYPED_PYTHON, "no-untyped-def"),
    "tools/run": (SHEBANG + "import old\n\nold.double()\n", "call-arg"),
    "bench/run": (SHEBANG + 'COUNT: int = ""\n', "assignment"),
}


def write(root, files):
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)


def lint(root, *paths, **environment):
    done = subprocess.run(
        [root / "tests/lint", *paths], env=os.environ | environment, capture_output=True, text=True, timeout=300
    )
    return done.returncode, done.stdout + done.stderr


@pytest.fixture
def project(tmp_path):
    """A tree without a Git repository, in which only the old files have findings."""
    root = tmp_path / "a project"
    shutil.copytree(ROOT / "tests/analysis", root / "tests/analysis", ignore=shutil.ignore_patterns("*_test.py"))
    write(root, OLD | CLEAN | {name: (ROOT / name).read_text() for name in COPIED})
    write(root, {"tests/analysis/old_files.txt": "".join("{}/ {}\n".format(*os.path.split(name)) for name in OLD)})
    (root / "tests/lint").chmod(0o755)
    if (ROOT / "build/formatters").exists():
        (root / "build/formatters").symlink_to(ROOT / "build/formatters")
    return root


def test_clean_new_files_pass_although_they_use_old_files_with_findings(project):
    status, output = lint(project)
    assert status == 0, output


def test_each_planted_finding_fails(project):
    subprocess.run(["git", "init", "--quiet", project], check=True)
    write(project, {name: text for name, (text, _) in PLANTED.items()})
    status, output = lint(project, *PLANTED)
    assert status == 1 and sorted(re.findall(r"^FAILED: \S+ on (.+)", output, re.M)) == sorted(PLANTED), output
    for name, (_, finding) in PLANTED.items():
        assert re.search(rf"^{name}[:(]\d.*{finding}", output, re.M), output


def test_a_deleted_file_must_leave_the_list(project):
    (project / "tools/old.py").unlink()
    status, output = lint(project, "src/old.c")
    assert status == 1 and "tools/old.py no longer exists" in output, output


@pytest.mark.parametrize("script", ["#!/bin/sh\nkill -KILL $$\n", "#!/bin/sh\nexit 1\n"])
def test_a_tool_that_crashes_fails(project, tmp_path, script):
    tools = "clang-tidy", "tsc", "mypy"
    for tool in tools:
        (tmp_path / tool).write_text(script)
        (tmp_path / tool).chmod(0o755)
    status, output = lint(project, "src/clean.c", "web/clean.js", "tools/clean", PATH=f"{tmp_path}:{os.defpath}")
    assert status == 1 and all(f"FAILED: {tool} " in output for tool in tools), output


def test_the_list_only_shrinks():
    """Compares the list with its commit. A clone without that commit has nothing to compare."""
    listed = runpy.run_path(ROOT / "tests/analysis/run.py")["old_files"]()
    tree = subprocess.run("git ls-tree -r --name-only a3f4de02".split(), cwd=ROOT, capture_output=True, text=True)
    assert tree.returncode != 0 or listed - set(tree.stdout.splitlines()) == set()
