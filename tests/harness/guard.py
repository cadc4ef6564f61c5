"""pytest hooks that fail a test if it times out, or if a child process reports a sanitizer error or a broken invariant.
Imported by the conftest files."""
import signal

import pytest

from .cluster import running_clusters
from .process import WaitTimeout, fatal_errors

TEST_SECONDS_MAX = 600  # Time limit for one test, including its fixtures.


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_protocol(item):
    def on_alarm(*_):
        raise WaitTimeout(f"{item.nodeid} timed out after {TEST_SECONDS_MAX} s")

    before = signal.signal(signal.SIGALRM, on_alarm)
    signal.alarm(TEST_SECONDS_MAX)
    yield
    signal.alarm(0)
    signal.signal(signal.SIGALRM, before)


@pytest.hookimpl(hookwrapper=True, trylast=True)
def pytest_runtest_call():
    """Adds the logs of the fixtures' clusters to the report of a failure, because a fixture never sees the exception."""
    outcome = yield
    if outcome.excinfo is not None:
        for cluster in running_clusters:
            cluster.print_last_lines()


@pytest.fixture(autouse=True)
def check_child_errors():
    yield
    reports = ["\n  ".join([process.name, *process.lines[at : at + 40]]) for process, at in fatal_errors[:3]]
    fatal_errors.clear()
    assert not reports, "\n".join(reports)
