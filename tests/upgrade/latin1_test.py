"""Upgrades a site whose state the binary PERUN_PREVIOUS wrote but cannot read. See README.md."""
import contextlib
import os

import pytest

from tests.harness.broker import Broker
from tests.harness.cluster import binary
from tests.harness.load import Sink
from tests.harness.process import wait_until
from tests.harness.run_process import RunProcess

OLD, NEW = os.path.abspath(os.environ["PERUN_PREVIOUS"]), binary()
# The rule forwards the lines, so its alarm stores the line that raised it.
RULE = """connector mq = mqtt(url: "mqtt://127.0.0.1:{port}")
stream In = Point.from(mq, topic: "in", format: "influx")
stream Store = In.to(mq, topic: "influx", format: "influx")
stream Hot = In.partition_by(id).alarm(when: t > 80).to(mq, topic: "alarm", qos: 2, payload: {{seq: transition}})
stream Total = In.aggregate(seq: count()).to(mq, topic: "total", qos: 2)
"""


@pytest.fixture
def sink(tmp_path):
    broker = Broker(tmp_path).start()
    (tmp_path / "site").mkdir()
    (tmp_path / "site/oven.vpl").write_text(RULE.format(port=broker.port))
    with contextlib.closing(Sink(broker.port, ["alarm", "total"], qos=2)) as subscriber:
        yield subscriber
    broker.stop()


@contextlib.contextmanager
def running(folder, version):
    site = RunProcess(folder, "site", env={"PERUN_WAIT": 5})
    site.argv[0] = version
    with site:
        yield site
        assert site.terminate() == 0


def send(sink, line):
    sink.client.publish("in", line.encode("latin-1"), qos=1).wait_for_publish(60)


def expect(sink, topic, values):
    assert sink.wait_distinct(len(values), topic=topic)
    assert [value for value, times in sink.arrivals_on(topic).items() for _ in times] == values


def test_an_upgrade_continues_a_rule_that_a_latin1_line_has_stopped(tmp_path, sink):
    with running(tmp_path, OLD):
        send(sink, "oven,id=a t=20")
        send(sink, 'oven,id=b t=90,unit="°C"')
        expect(sink, "total", [1, 2])
    with running(tmp_path, OLD) as site:
        send(sink, "oven,id=b t=95")
        wait_until(lambda: "waiting_for_state" in str(site.api.get("conditions").json), 60, "the refusal of the state")
    expect(sink, "total", [1, 2])

    with running(tmp_path, NEW) as site:
        expect(sink, "total", [1, 2, 3])
        wait_until(lambda: site.api.get("conditions").json["conditions"] == [], 60, "a healthy site")
    with running(tmp_path, OLD):  # The previous release reads the repaired state.
        send(sink, "oven,id=b t=20")
        expect(sink, "total", [1, 2, 3, 4])
        expect(sink, "alarm", ["raised", "cleared"])
