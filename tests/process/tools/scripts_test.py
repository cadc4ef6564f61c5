"""Tests what the build and test scripts do on a system that lacks something."""
import os
import shutil
import subprocess

import pytest

from tests.harness.process import ROOT


def run(*argv, **env):
    return subprocess.run(argv, env={**os.environ, **env}, capture_output=True, text=True, timeout=120, check=False)


@pytest.fixture
def bare_path(tmp_path):
    """A PATH without apt and Docker."""
    for tool in "bash", "dirname", "grep", "cksum", "cut":
        (tmp_path / tool).symlink_to(shutil.which(tool))
    return str(tmp_path)


@pytest.mark.parametrize("script", ["demo.sh", "test.sh"])
def test_without_apt_a_script_names_its_needs_and_compose(bare_path, script):
    done = run(ROOT / script, PATH=bare_path)
    assert done.returncode == 1 and all(word in done.stderr for word in ("Debian 12", "libuv1-dev", "Compose")), done


def test_the_demo_shows_the_errors_of_the_compiler(tmp_path):
    for name in "demo.sh", "CMakePresets.json":
        shutil.copy(ROOT / name, tmp_path)
    (tmp_path / ".ci").mkdir()
    (tmp_path / ".ci/install").symlink_to(shutil.which("true"))
    (tmp_path / "CMakeLists.txt").write_text("project(perun C)\nadd_executable(perun main.c)\n")
    (tmp_path / "main.c").write_text("#error the cause\n")
    done = run(tmp_path / "demo.sh")
    assert done.returncode == 1 and "#error the cause" in done.stderr, done


def test_libraft_refuses_another_archive_and_then_tries_the_upstream_release(tmp_path):
    offline = ["unshare", "--map-root-user", "--net"]
    if run(*offline, "true").returncode != 0:
        pytest.skip("network namespaces are not available")
    archive = tmp_path / "pool/main/r/raft/raft_0.22.1.orig.tar.gz"
    archive.parent.mkdir(parents=True)
    subprocess.run(["tar", "-czf", archive, "-C", ROOT, ".ci"], check=True)
    done = run(*offline, ROOT / ".ci/libraft", tmp_path / "source", DEBIAN_MIRROR=f"copy://{tmp_path}", LC_ALL="C")
    assert done.returncode == 1 and not (tmp_path / "source").exists()
    assert all(word in done.stderr for word in ("Hash Sum mismatch", "cowsql/raft", "DEBIAN_MIRROR", "Compose")), done


@pytest.mark.parametrize("required, status, summary", [("", 0, "0 failed, 1 skipped"), ("1", 1, "1 failed, 0 skipped")])
def test_a_missing_engine_fails_only_if_it_is_required(bare_path, required, status, summary):
    script = f". '{ROOT}/tests/harness/engine.sh'; find_engine"
    done = run("bash", "-c", script, PATH=bare_path, PERUN_REQUIRE_DOCKER=required)
    assert done.returncode == status and summary in done.stdout, done
