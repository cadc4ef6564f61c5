"""Shared fixtures and helpers for the process tests."""
import os
import pathlib
import sys

import pytest

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[2]))
from tests.harness.cluster import Cluster  # noqa: E402
from tests.harness.guard import check_child_errors, pytest_runtest_protocol  # noqa: E402,F401

GROUP_TOPICS = 4
# Give workers 60 s to reconnect after their coordinator fails, because the other coordinators may still be starting.
GRACE = ["--reconnect-grace", "60"]


def read_until(terminal, text, seen=b""):
    """Appends terminal output to `seen` until it contains `text`, and returns the result."""
    while text not in seen:
        seen += os.read(terminal, 65536)
    return seen


def filter_program(topic_in, topic_out):
    return f'stream Hot = SensorReading.from(mq, topic: "{topic_in}").where(temperature > 50.0).to(mq, topic: "{topic_out}")\n'


def deploy_filters(cluster, count=GROUP_TOPICS, api=None):
    """Deploys a group of `count` filter pipelines. Returns a map from input topic to output topic."""
    api = api or cluster.api()
    cluster.add_mqtt_connector(api=api)
    pairs = {f"in/{n}": f"out/{n}" for n in range(count)}
    spec = {
        "name": "filters",
        "pipelines": [{"name": f"p{n}", "source": filter_program(i, o)} for n, (i, o) in enumerate(pairs.items())],
    }
    response = api.post("pipeline-groups?wait=9", spec)
    assert response.status == 201, response
    assert response.json["status"] == "running", response
    return pairs


@pytest.fixture
def cluster():
    with Cluster(coordinators=3, workers=4, coordinator_flags=GRACE) as running:
        yield running


@pytest.fixture
def single():
    with Cluster(coordinators=1, workers=1, coordinator_flags=GRACE) as running:
        yield running
