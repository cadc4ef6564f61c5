"""Shared fixtures and helpers for the process tests."""
import pathlib
import sys

import pytest

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[2]))
from tests.harness.cluster import Cluster  # noqa: E402
from tests.harness.guard import check_child_errors, pytest_runtest_call, pytest_runtest_protocol  # noqa: E402,F401

# Give workers 60 s to reconnect after their coordinator fails, because the other coordinators may still be starting.
GRACE = ["--reconnect-grace", "60"]


@pytest.fixture
def cluster():
    with Cluster(coordinators=3, workers=4, coordinator_flags=GRACE) as running:
        yield running


@pytest.fixture
def single():
    with Cluster(coordinators=1, workers=1, coordinator_flags=GRACE) as running:
        yield running
