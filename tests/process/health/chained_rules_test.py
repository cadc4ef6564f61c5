"""A source that ignores another rule's output because of its event type is reported, together with the fix."""
import subprocess

import pytest

from tests.harness.cluster import binary
from tests.harness.load import Source
from tests.harness.process import wait_until

PRODUCER = 'stream Metric = SensorReading.from(mq, topic: "raw").emit(seq).to(mq, topic: "metric")'
READER = 'stream Hot = Reading.from(mq, topic: "metric"%s).to(mq, topic: "hot")'
FIX = "in `Hot`, write `Metric.from(...)`, or set `type: null` in `.from` to accept every type"
METRIC = '>metric {"event_type":"Metric","ts":1}\n'


def deploy(cluster, group, **sources):
    """Returns the warnings as (code, pipeline, message, hint)."""
    pipelines = [{"name": name, "source": source} for name, source in sources.items()]
    response = cluster.api().put(f"pipeline-groups/{group}?wait=9", {"name": group, "pipelines": pipelines})
    assert response.status in (200, 201, 202), response
    return [(d["code"], d["pipeline"], d["message"], d["hint"]) for d in response.json["diagnostics"]]


def test_a_deployment_warns_whichever_rule_comes_first(single):
    def warning(pipeline, reader="", producer=""):
        message = f"`Hot`{reader} ignores the output of `Metric`{producer}: its event_type is `Metric`, not `Reading`"
        return [("W042", pipeline, message, FIX)]

    single.add_mqtt_connector()
    assert deploy(single, "b", r=READER % "") == []
    assert deploy(single, "a", p=PRODUCER) == warning("p", reader=" in pipeline b/r")
    assert deploy(single, "c", r=READER % "") == warning("r", producer=" in pipeline a/p")
    assert deploy(single, "d", r=READER % ", type: null") == []
    pair = {"p": PRODUCER.replace("metric", "m"), "r": READER.replace("metric", "m") % ""}
    assert deploy(single, "e", **pair) == warning("r", producer=" in pipeline p")
    # Within one program, only a wildcard makes it a warning instead of an error.
    both = PRODUCER.replace("metric", "n/1") + "\n" + READER.replace("metric", "n/+") % ""
    assert deploy(single, "f", both=both) == warning("both")


def test_a_worker_logs_a_source_that_accepts_nothing_once(single):
    single.add_mqtt_connector()
    deploy(single, "g", p=PRODUCER, r=READER % "" + '\nstream All = Any.from(mq, topic: "metric", type: null).print()')
    wait_until(lambda: single.api().get("pipeline-groups/g").json["status"] == "running", 60, "the group to run")
    source, worker = Source(single.broker.port, ["raw"]), single.workers[0].process
    for count in 1, 2, 3:
        source.publish(1)
        wait_until(lambda: sum("print All" in line for line in worker.lines) == count, 60, "the message to arrive")
    source.close()
    (line,) = [line for line in worker.lines if "type_mismatch" in line]
    assert f'stream=Hot topic=metric expected=Reading received=Metric fix="{FIX}"' in line


@pytest.mark.parametrize(
    "program, events, count",
    [
        (READER % "", METRIC * 2, 1),
        (READER % "" + "\n" + PRODUCER.replace("metric", "other"), METRIC, 1),
        (READER % ", time: ts, allowed_lateness: 1s", METRIC, 1),
        (READER % ', type: "kind"', '>metric {"kind":"Metric"}\n', 1),
        (READER % "", METRIC + ">metric {}\n", 0),
        (READER % "" + '\nstream M = Metric.from(mq, topic: "metric")', METRIC * 99, 0),
        (READER % "" + '\nstream M = Metric.from(mq, topic: "metric")', METRIC * 100, 1),
    ],
    ids=["unknown", "stream_name", "event_time", "type_field", "accepted", "routed", "routed_100"],
)
def test_simulate_reports_a_source_that_accepts_nothing(tmp_path, program, events, count):
    (tmp_path / "p.vpl").write_text(program)
    result = subprocess.run(
        [binary(), "simulate", tmp_path / "p.vpl", "-"],
        input=events,
        text=True,
        capture_output=True,
        timeout=60,
        check=True,
    )
    expected = f"`Hot` accepted no message: it expects the type `Reading` and received `Metric` ({FIX})"
    assert [line for line in result.stderr.splitlines() if "accepted no message" in line] == [expected] * count
