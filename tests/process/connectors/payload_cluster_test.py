"""Tests Sparkplug B and Protobuf sources in a cluster with a real broker."""
import base64
import collections
import gzip
import json
from concurrent.futures import ThreadPoolExecutor, wait

import pytest

from tests.harness.cli import perun
from tests.harness.cluster import Cluster
from tests.harness.load import new_client
from tests.harness.payloads import descriptor_set, protobuf, sparkplug
from tests.harness.process import wait_until
from tests.process.cli.trace_test import Tracing
from tests.process.connectors.payload_formats_test import INT16, TEMPLATE, birth, data, schema

NODES = [f"n{i}" for i in range(8)]
RULE = """stream S = Metric.from(mq, topic: "spBv1.0/#", format: "sparkplug", rebirth: true, dead_letter: "out/raw")
    .where(value != null)
    .to(mq, topic: "out/values", qos: 2, payload: [node, name, value])
"""


class Plant:
    def __init__(self, cluster):
        self.cluster, self.received = cluster, collections.defaultdict(list)
        self.client = new_client("plant")
        self.client.on_message = lambda _client, _data, message: self.received[message.topic].append(message.payload)
        self.client.connect("127.0.0.1", cluster.broker.port)
        self.client.loop_start()
        self.client.subscribe([("out/#", 1), ("spBv1.0/+/NCMD/+", 0)])

    def publish(self, *messages):
        for sent in [self.client.publish(topic, payload, 1) for topic, payload in messages]:
            sent.wait_for_publish()

    def take(self, topic, count):
        wait_until(lambda: len(self.received[topic]) >= count, 60, f"{count} messages on {topic}")
        return self.received.pop(topic)

    def deploy(self, source, **fields):
        pipeline = {"name": "p", "source": source, "partition_key": "node", **fields}
        spec = {"name": "g", "pipelines": [pipeline], "dead_letter": {"connector": "mq", "topic": "out/dead"}}
        self.cluster.api().put("pipeline-groups/g?wait=9&allow_duplicates=true", spec).require_success()

    def check_aliases(self, value):
        self.publish(*(data(f"NDATA/{node}", value) for node in NODES))
        assert sorted(map(json.loads, self.take("out/values", len(NODES)))) == [[n, f"{n}/level", value] for n in NODES]

    def wait_for_standbys(self, count):
        def placements():
            found = self.cluster.api().get("pipeline-groups/g").json["placements"]
            return len(found) == count and all((p["standby"] or {}).get("in_sync") for p in found) and found

        return wait_until(placements, 60, "the standbys")


@pytest.fixture(scope="module")
def plant():
    with Cluster(coordinators=1, workers=2) as cluster:
        cluster.add_mqtt_connector()
        plant = Plant(cluster)
        yield plant
        plant.client.loop_stop()


def test_apply_deploys_a_descriptor_set_and_trace_shows_the_decoded_event(plant, tmp_path):
    (tmp_path / "plant.desc").write_bytes(descriptor_set())
    source = f'stream S = R.from(mq, topic: "in", compression: "gzip", {schema("Reading")}).to(mq, topic: "out/json")'
    (tmp_path / "g.json").write_text(json.dumps({"name": "proto", "pipelines": [{"name": "p", "source": source}]}))
    result = perun(plant.cluster, "apply", tmp_path / "g.json")
    assert (result.returncode, result.stderr) == (0, "")
    assert perun(plant.cluster, "diff", tmp_path / "g.json").returncode == 0
    reading = {"sensor": "a", "value": 21.5, "battery": -1, "active": False, "timestamp": 7}
    payload = gzip.compress(protobuf("plant.Reading", **reading))
    with Tracing(plant.cluster, "proto", "p", "--output", "json") as trace:
        trace.events("running", 1)
        plant.publish(("in", payload))
        (traced,) = trace.events("input", 1)
    assert json.loads(traced["decoded"]) == json.loads(plant.take("out/json", 1)[0]) == reading
    assert traced["payload"] == "base64:" + base64.b64encode(payload).decode()
    assert '"battery":-1' in perun(plant.cluster, "simulate", "proto/p", "-", stdin=f">in {traced['payload']}\n").stdout


def test_trial_reads_headers_and_shows_binary_outputs(plant):
    source = 'stream S = F.from(mq, topic: "in", format: "bytes").where(header("a") == "1").to(mq, topic: "out")'
    events = [{"topic": "in", "payload": "hex:00ff", "headers": json.dumps({"a": a})} for a in "12"]
    results = plant.cluster.api().post("trial", {"source": source, "events": events}).json["after"]["results"]
    assert [result["payloads"] for result in results] == [["base64:AP8="], []]


def test_birth_with_12000_metrics_is_decoded_and_survives_a_failover(plant):
    names = {alias: f"Line {alias % 40}/Motor {alias}/Temperature" for alias in range(1, 12001)}
    source = """stream S = Metric.from(mq, topic: "large/spBv1.0/#", format: "sparkplug")
        .where(value != null).window(12000).aggregate(total: sum(value), name: last(name))
        .to(mq, topic: "out/large", qos: 2, payload: [total, name])"""
    plant.cluster.deploy("large", {"p": source})

    def check(path, metrics):
        topic, payload = sparkplug(path, *metrics)
        plant.publish((f"large/{topic}", payload))
        wanted = [sum(metric["int"] for metric in metrics), names[metrics[-1]["alias"]]]
        assert list(map(json.loads, plant.take("out/large", 1))) == [wanted]

    check("NBIRTH/n", [{"name": name, "alias": a, "datatype": INT16, "int": a} for a, name in names.items()])
    plant.cluster.wait_standbys("large")
    primary = plant.cluster.worker(plant.cluster.placements()["large/p"][0])
    primary.kill()
    check("NDATA/n", [{"alias": alias, "int": 2 * alias} for alias in reversed(names)])
    primary.start()
    plant.cluster.api().delete("pipeline-groups/large").require_success()
    plant.cluster.wait_workers_ready()


def test_sparkplug_aliases_survive_failover_edits_restarts_and_rescaling(plant):
    plant.deploy(RULE)
    with Tracing(plant.cluster, "g", "p", "--output", "json") as trace:
        trace.events("running", 1)
        plant.publish(data("NDATA/n0"))
        assert "alias 1" in trace.events("input", 1)[0]["text"]
    assert b"Node Control/Rebirth" in plant.take("spBv1.0/g/NCMD/n0", 1)[0]
    (letter,) = map(json.loads, plant.take("out/dead", 1))
    assert letter["reason"] == "unknown_alias" and "waiting for a rebirth" in letter["cause"]
    assert plant.take("out/raw", 1) == [base64.b64decode(letter["payload"])] == [data("")[1]]
    plant.publish(*(birth(f"NBIRTH/{node}", f"{node}/level") for node in NODES))
    plant.check_aliases(-1)

    primary = plant.cluster.worker(plant.wait_for_standbys(1)[0]["worker_id"])
    primary.kill()
    plant.check_aliases(-2)
    primary.start()
    edited = RULE.replace("stream S", "stream Renamed").replace("mq", "broker")
    plant.cluster.add_mqtt_connector("broker")
    plant.deploy(edited)
    plant.check_aliases(-3)

    for worker in plant.cluster.workers:
        worker.process.stop()
    for worker in plant.cluster.workers:
        worker.start()
    plant.check_aliases(-4)
    for replicas in (3, 2):
        plant.deploy(edited, replicas=replicas)
        plant.check_aliases(replicas)
        plant.wait_for_standbys(replicas)
    plant.publish(data("NDATA/new"))
    plant.check_aliases(-5)
    assert len(plant.take("spBv1.0/g/NCMD/new", 1)) == len(plant.take("out/dead", 1)) == 1
    wait_until(lambda: "NDATA/new" in str(plant.cluster.api().get("conditions").json), 60, "the next health report")
    assert "publish at QoS 0" not in str(plant.cluster.api().get("conditions").json)


def test_a_message_that_takes_several_slices_is_processed_once_in_each_format(plant):
    source = """stream S = Metric.from(mq, topic: "big/#", format: "sparkplug").where(len(range(5000)) > value)
    .window(600).aggregate(total: sum(value)).to(mq, topic: "out/total", payload: total)
stream B = Raw.from(mq, topic: "big/#", format: "bytes").to(mq, topic: "out/total", payload: len(value))"""
    spec = {"name": "big", "pipelines": [{"name": "p", "source": source}]}
    plant.cluster.api().put("pipeline-groups/big?wait=9", spec).require_success()
    topic, payload = sparkplug("NBIRTH/n", *({"name": str(i), "datatype": INT16, "int": i} for i in range(600)))
    plant.publish(("big/" + topic, payload))
    assert list(map(int, plant.take("out/total", 2))) == [sum(range(600)), len(payload)]


@pytest.mark.parametrize(
    "name, option, encode", [("plain", "", bytes), ("gzip", ', compression: "gzip"', gzip.compress)]
)
def test_live_trial_resolves_sparkplug_aliases(plant, name, option, encode):
    source = RULE.replace('"spBv1.0/#"', f'"{name}/spBv1.0/#"{option}').replace("out/", "tried/")
    api, request = plant.cluster.api(), {"source": source, "against": f"{name}/p"}
    api.put(f"pipeline-groups/{name}", {"pipelines": [{"name": "p", "source": source}]}).require_success()
    wait_until(lambda: api.get(f"pipeline-groups/{name}").json["status"] == "running", 60, "the group")

    def publish(path, level, motor, rpm):
        template = {"metrics": [{"alias": 3, "int": 65534, **rpm}]}
        topic, payload = sparkplug(
            path, {"alias": 1, "int": 65535, **level}, {"alias": 2, "template": template, **motor}
        )
        plant.publish((f"{name}/{topic}", encode(payload)))

    def capture():
        with ThreadPoolExecutor() as pool:
            trial = pool.submit(api.post, "trial", {**request, "events": "live"})
            while not wait([trial], 0.02).done:
                publish("DDATA/n/d", {}, {}, {})
        events = trial.result().json["live"]["events"]
        return {event["topic"] for event in events} == {f"{name}/spBv1.0/g/DDATA/n/d"} and trial.result().json

    publish("DBIRTH/n/d", *({"name": n, "datatype": t} for n, t in [("level", INT16), ("m", TEMPLATE), ("rpm", INT16)]))
    live = wait_until(capture, 60, "live inputs")
    events = live["live"]["events"]
    repeated = api.post("trial", {**request, "events": events}).json  # The dashboard does this after each edit.
    for run in live["after"], live["before"], repeated["after"]:
        assert [r["payloads"] for r in run["results"]] == [['["n","level",-1]'], ['["n","m",{"rpm":-2}]']] * len(events)
