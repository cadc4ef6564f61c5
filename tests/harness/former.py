#!/usr/bin/python3
"""The release before this one, built from the history: versions run together. As a program it builds all of it: tests/run.py does so before the
tests, whose time is bounded."""
import fcntl
import os
import pathlib
import subprocess

import pytest

ROOT = pathlib.Path(__file__).resolve().parents[2]

# The last release that speaks the present Raft transport. Each release puts its own commit here when it is out.
COMMIT = "98ebb98585c2852c9201b78c160f4476c7fe0fcf"
OPTIONS = ["-G", "Ninja", "-DPERUN_TESTS=OFF", "-DCMAKE_BUILD_TYPE=None", "-DCMAKE_C_FLAGS=-O0 -g0 -w"]


def _run(*argv, **options):
    done = subprocess.run([str(a) for a in argv], capture_output=True, **options)
    assert done.returncode == 0, f"{argv}: {(done.stdout + done.stderr).decode(errors='replace')[-2000:]}"
    return done.stdout


def is_in_history(commit=COMMIT):
    return subprocess.run(["git", "cat-file", "-e", commit + "^{commit}"], cwd=ROOT, capture_output=True).returncode == 0


def build_former(target, commit=COMMIT, options=OPTIONS):
    """Builds what is not built yet, and returns the folder. Skips the test where the history does not reach back."""
    folder = ROOT / "build/former" / commit[:12]
    if not is_in_history(commit):
        pytest.skip(f"this clone does not have the release before: git fetch --unshallow, or git fetch origin {commit}")
    folder.mkdir(parents=True, exist_ok=True)
    with open(folder / "lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (folder / "build.ninja").exists():
            (folder / "source").mkdir(exist_ok=True)
            _run("tar", "-x", "-C", folder / "source", input=_run("git", "archive", commit, cwd=ROOT))
            named = {**os.environ, "GIT_DIR": os.devnull, "PERUN_COMMIT": commit[:7]}          # it lies in a tree of another commit
            _run("cmake", "-S", folder / "source", "-B", folder, *options, env=named)
        _run("cmake", "--build", folder, "--target", target)
    return folder


def former_binary():
    return build_former("perun") / "perun"


def histories(folder):
    """A program that gives random histories to the replicated state of both versions (tests/unit/coordinator/control/test_histories.c), and its environment."""
    both, archives = folder / "histories", [f"lib{name}.a" for name in ("coordinator_control", "common_json", "common_base")]
    sources = [ROOT / "tests/unit" / name for name in ("coordinator/control/test_histories.c", "coordinator/control/world.c", "test.c")]
    before, library = build_former("coordinator_control"), folder / "libcontrol.so"
    _run("gcc", "-shared", "-o", library, "-Wl,-Bsymbolic", "-Wl,--whole-archive", *[before / name for name in archives], "-Wl,--no-whole-archive", "-lcjson", "-lm")
    _run("gcc", "-std=c11", "-D_GNU_SOURCE", "-iquote", ROOT, "-o", both, *sources, *[ROOT / "build/release" / name for name in archives], "-lcjson", "-lm")
    return both, {**os.environ, "FORMER": str(library)}


if __name__ == "__main__" and is_in_history():
    build_former("perun")
