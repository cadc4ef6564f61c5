"""Provides the binary of release 0.3.0, which benchmarks run beside the current build."""
import functools
import os
import subprocess
import sys

from tests.harness.process import ROOT

# Another release also needs a new RELEASE_FILTER_NS in windows.py.
VERSION, COMMIT = "0.3.0", "0a619da4b28e3728647ade347f4a2510ab9e00f6"


@functools.cache
def baseline_binary():
    """Returns the path in PERUN_BASELINE, or builds the release from the Git history."""
    if path := os.environ.get("PERUN_BASELINE"):
        return os.path.abspath(path)
    source = ROOT / "build/bench" / COMMIT[:12]
    archive = subprocess.run(["git", "archive", COMMIT], cwd=ROOT, capture_output=True, check=False)
    if archive.returncode != 0:
        raise SystemExit(f"this clone lacks release {VERSION} (commit {COMMIT[:8]}): run git fetch --unshallow")
    source.mkdir(parents=True, exist_ok=True)
    subprocess.run(["tar", "-x", "-C", source], input=archive.stdout, check=True)
    env = {**os.environ, "GIT_DIR": os.devnull, "PERUN_COMMIT": COMMIT[:7]}
    for arguments in (
        ["-B", "build", "-G", "Ninja", "-DPERUN_TESTS=OFF", "-DCMAKE_BUILD_TYPE=Release"],
        ["--build", "build", "--target", "perun"],
    ):
        subprocess.run(["cmake", *arguments], cwd=source, env=env, stdout=sys.stderr, check=True)
    return source / "build/perun"
