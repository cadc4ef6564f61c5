"""`perun simulate` reports when it needs the type of a connector that the program does not declare."""
import json
import subprocess

import pytest

from tests.harness.cluster import binary


@pytest.mark.parametrize(
    "topic, status, message",
    [
        ("plant.*", 1, 'error E030: connector `bus` is not declared, so the NATS wildcard in "plant.*"'),
        (">", 1, "or declare it: `connector bus = nats("),
        ("plant.oven", 0, "connector `bus` is simulated as MQTT"),
    ],
)
def test_nats_subjects_need_the_connector_type(tmp_path, topic, status, message):
    def run(*words):
        return subprocess.run(
            [binary(), *words], input=">plant.oven {}\n", cwd=tmp_path, capture_output=True, text=True
        )

    bus = {"name": "bus", "connector_type": "nats", "params": {"servers": "localhost"}}
    (tmp_path / "c.json").write_text(json.dumps({"connectors": [bus]}))
    (tmp_path / "p.vpl").write_text(f'stream S = E.from(bus, topic: "{topic}").to(bus, topic: "o", payload: topic(1))')
    assert run("check", "p.vpl").returncode == 0
    unknown = run("simulate", "p.vpl", "-")
    assert unknown.returncode == status and message in unknown.stderr
    known = run("simulate", "p.vpl", "-", "--connectors", "c.json")
    assert known.stdout == "oven\n" and "`bus`" not in known.stderr
