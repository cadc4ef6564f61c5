"""An edit that replaces a broker session needs the confirmation for duplicates, and other edits do not."""
import json

import pytest

from tests.harness.cli import perun
from tests.harness.cluster import Cluster
from tests.harness.load import Sink, Source

COUNT = '.emit(seq: (prev(n) ?? 0), n: (prev(n) ?? 0) + 1).to(mq, topic: "out/{}", qos: 2)\n'


@pytest.fixture
def cluster():
    with Cluster(coordinators=1, workers=1) as started:
        started.add_mqtt_connector()
        yield started


def reads(*sources):
    return "".join(f"stream S{i} = E.from({source})\n" for i, source in enumerate(sources))


def test_edits_of_a_program(cluster):
    def own(params="", name="own", host="127.0.0.1"):
        declaration = f'connector {name} = mqtt(host: "{host}", port: {cluster.broker.port}{params})\n'
        return declaration + reads(f'{name}, topic: "in/+"')

    cluster.add_mqtt_connector("twin")
    cluster.add_mqtt_connector("user", username="second")
    cluster.add_mqtt_connector("hall", client_id="hall")
    plain, two = reads('mq, topic: "in/+"'), reads('mq, topic: "a/+"', 'mq, topic: "b/1"')
    edits = [
        (own(), own(', client_id: "hall"'), True),
        (own(), own(', client_id: "hall"', name="renamed"), True),
        (own(), own(", clean: true"), True),
        (own(), own(', version: "3.1.1"'), True),
        (own(), own(', client: "paho"'), True),
        (own(), own(', client_id: "perun"'), False),
        (own(), own(', username: "u", password: "p"', name="renamed", host="localhost"), False),
        (plain, plain.replace("mq", "hall"), True),
        (plain, plain.replace("mq", "twin"), False),
        (plain, plain.replace("mq", "user"), False),
        (plain, reads('mq, topic: "in/+", share: "g"'), True),
        (plain, reads('mq, topic: "in/#"'), False),
        (plain, reads('hall, topic: "other"'), False),
        (plain, reads('mq, topic: "in/+"', 'hall, topic: "in/+"'), False),
        (two, reads('mq, topic: "a/+"', 'mq, topic: "+/1"'), True),
        (two, reads('mq, topic: "a/+"', 'user, topic: "b/1"'), True),
        (two, reads('mq, topic: "a/+"', 'mq, topic: "b/1"', 'mq, topic: "+/2"'), False),
    ]
    for number, before in enumerate(dict.fromkeys(edit[0] for edit in edits)):
        path = f"pipeline-groups/g{number}"
        cluster.deploy(f"g{number}", {"p": before})
        for after, needs_confirmation in [edit[1:] for edit in edits if edit[0] == before]:
            spec = {"pipelines": [{"name": "p", "source": after}]}
            [plan] = cluster.api().put(f"{path}?dry_run=true", spec).json["pipelines"]
            assert plan["may_duplicate"] == needs_confirmation, after
            if needs_confirmation:
                assert cluster.api().put(path, spec).json["code"] == "confirmation_required"
        assert cluster.api().get(path).json["version"] == 1


@pytest.mark.parametrize("kind", ["solo", "member", "shards"])
def test_edits_of_a_connector(cluster, kind):
    def run(command, *flags, **params):
        params = {"host": "localhost", "port": cluster.broker.port, **params}
        spec = {"connectors": [{"name": "mq", "connector_type": "mqtt", "params": params}]}
        return perun(cluster, command, "-", *flags, stdin=json.dumps(spec))

    source = 'stream C = SensorReading.from(mq, topic: "in/+").partition_by(topic(1))' + COUNT
    pipelines = {"p": {"source": source.format("p"), **({"shards": ["in/0", "in/1"]} if kind == "shards" else {})}}
    cluster.deploy("g", {**pipelines, **({"q": source.format("q")} if kind == "member" else {})})
    sink, devices = Sink(cluster.broker.port, ["out/p"], qos=2), Source(cluster.broker.port, ["in/0"]).start(300)
    assert run("apply", username="u", password="new").returncode == 0
    assert "--allow-duplicates" in run("diff", client_id="hall").stdout
    refused = run("apply", client_id="hall")
    assert refused.returncode == 1 and "pipeline 'g/" in refused.stderr and "--allow-duplicates" in refused.stderr
    assert "client_id" not in cluster.api().get("connectors/mq").json["params"]
    devices.close()
    assert sink.wait_distinct(devices.sent)
    sink.wait_quiet()
    sink.close()
    assert sink.count == sink.distinct() == devices.sent
    assert run("apply", "--allow-duplicates", client_id="hall").returncode == 0
    assert cluster.api().get("connectors/mq").json["params"]["client_id"] == "hall"


def test_an_edit_that_divides_the_session_of_two_equal_connectors(cluster):
    cluster.add_mqtt_connector("twin")
    cluster.add_mqtt_connector("sink")
    cluster.deploy("g", {"p": reads('mq, topic: "a"', 'twin, topic: "b"') + 'stream Out = S0.to(sink, topic: "c")'})
    edit = {"connector_type": "mqtt", "params": {"host": "localhost", "port": cluster.broker.port}}
    assert cluster.api().put("connectors/twin", edit).json["code"] == "confirmation_required"
    assert cluster.api().put("connectors/sink", edit).status == 200


def test_edits_of_a_connector_that_all_members_of_a_feed_declare(cluster):
    def spec(host, params=""):
        declaration = f'connector mq = mqtt(host: "{host}", port: {cluster.broker.port}{params})\n'
        source = declaration + 'stream C = SensorReading.from(mq, topic: "in/+").partition_by()' + COUNT
        return {"pipelines": [{"name": name, "source": source.format(name)} for name in "pq"]}

    path, login = "pipeline-groups/g?wait=9", ', username: "u", password: "new"'
    assert cluster.api().put(path, spec("127.0.0.1")).json["placements"][0]["feed_id"]
    sink, devices = Sink(cluster.broker.port, ["out/p"], qos=2), Source(cluster.broker.port, ["in/0"]).start(300)
    assert sink.wait_distinct(20)
    assert cluster.api().put(path, spec("localhost", login)).json["status"] == "running"
    refused = cluster.api().put(path, spec("localhost", login + ', client_id: "hall"'))
    assert refused.json["code"] == "confirmation_required"
    devices.close()
    assert sink.wait_distinct(devices.sent)
    sink.wait_quiet()
    sink.close()
    assert sink.count == sink.distinct() == devices.sent
