#!/usr/bin/python3
"""Writes the fixtures of a release to tests/upgrade/VERSION. Usage: generate.py RELEASED_BINARY"""
import collections
import json
import os
import pathlib
import re
import sys
import tarfile
import tempfile

HERE = pathlib.Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parents[1]))
from tests.harness import nats  # noqa: E402
from tests.harness.payloads import sparkplug  # noqa: E402
from tests.harness.process import wait_until  # noqa: E402
from tests.upgrade import checkpoints  # noqa: E402
from tests.upgrade.stopped_cluster import Client, FixedCluster, fixed_ports, perun  # noqa: E402

KEYS, FACTOR, INT32 = 6, 7, 3
BEFORE, QUEUED, AFTER = range(0, 15), range(15, 30), range(30, 48)


def rule(name, operators, payload, topic="in/+", source="mq", sink="mq", qos=2):
    head = f'R.from({source}, topic: "{topic}", qos: {qos})'
    return f'stream S = {head}{operators}.to({sink}, topic: "out/{name}", qos: {qos}, payload: {payload})\n'


TOTAL = ".aggregate(n: last(n), total: sum(n))"
PIPELINES = {
    "window": {"source": rule("window", ".window(4).aggregate(n: last(n), min: min(v), max: max(v))", "[n, min, max]")},
    "table": {
        "source": 'stream Factors = Row.from(mq, topic: "factors")\n'
        + rule("table", ".lookup(Factors, id: 1)", "[n, n * Factors.factor]")
    },
    "stateless": {"source": rule("stateless", "", "[n]", qos=1)},
    "stateless_qos2": {"source": rule("stateless_qos2", ".unnest(items)", "[n, item]")},
    "keyed": {"source": rule("keyed", ".partition_by(k)" + TOTAL, "[n, total]"), "replicas": 2, "partition_key": "k"},
    "sharded": {"source": rule("sharded", ".partition_by(topic(1))" + TOTAL, "[n, total]"), "shards": ["in/0", "in/1"]},
    "shared": {"source": rule("shared", "", "[n]", qos=1), "replicas": 2},
    "pending": {"source": rule("pending", TOTAL, "[n, total]", sink="sink")},
    "redelivered": {"source": rule("redelivered", TOTAL, "[n, total]", source="bridge", qos=1)},
    "log": {
        "source": f'stream S = R.from(log, topic: "log.>"){TOTAL}.to(mq, topic: "out/log", qos: 2, payload: [n, total])\n'
    },
    "sparkplug": {
        "source": 'stream S = Metric.from(mq, topic: "spBv1.0/#", format: "sparkplug").where(value != null)'
        '.to(mq, topic: "out/sparkplug", qos: 2, payload: [value, name])\n'
    },
}
PAUSED = {"source": rule("paused", TOTAL, "[n, total]")}


def value(n):
    return [50, 10, 90, 60][n % 4] + n


def encode(messages):
    return [(topic, (p if isinstance(p, bytes) else json.dumps(p).encode()).hex()) for topic, p in messages]


def inputs(numbers):
    messages = []
    for n in numbers:
        messages.append(
            (f"in/{n % 2}", {"n": n, "k": f"k{n % KEYS}", "v": value(n), "items": [{"item": 1}, {"item": 2}]})
        )
        messages.append(("log.a", {"n": n}))
        messages.append(sparkplug("NDATA/node", {"alias": 1, "int": n}))
    return encode(messages)


def outputs(numbers):
    """The oracle. Returns the outputs of the inputs `numbers` by topic, given that all earlier inputs were processed."""
    out = collections.defaultdict(list)
    for n in numbers:
        if n % 4 == 3:
            values = [value(i) for i in range(n - 3, n + 1)]
            out["out/window"].append([n, min(values), max(values)])
        out["out/table"].append([n, n * FACTOR])
        out["out/stateless"].append([n])
        out["out/stateless_qos2"] += [[n, 1], [n, 2]]
        out["out/keyed"].append([n, sum(range(n % KEYS, n + 1, KEYS))])
        out["out/sharded"].append([n, sum(range(n % 2, n + 1, 2))])
        out["out/shared"].append([n])
        out["out/sparkplug"].append([n, "level"])
        for name in "pending", "redelivered", "log", "paused":
            out[f"out/{name}"].append([n, sum(range(n + 1))])
    return out


def run_and_stop(cluster, backup):
    """Leaves the cluster stopped with its brokers running. Returns the content of cluster.json."""
    api = cluster.start().api()
    for name, server in zip(("mq", "sink", "bridge"), [*cluster.brokers, cluster.bridge]):
        cluster.add_mqtt_connector(name, url=f"mqtt://127.0.0.1:{server.port}")
    with nats.Client(cluster.nats.port) as log:
        log.api("STREAM.CREATE.log", name="log", subjects=["log.>"])
    params = {"servers": f"nats://127.0.0.1:{cluster.nats.port}"}
    api.post("connectors", {"name": "log", "connector_type": "nats", "params": params}).require_success()
    for group, pipelines in ("running", PIPELINES), ("paused", {"paused": PAUSED}):
        spec = {"name": group, "pipelines": [{"name": name, **fields} for name, fields in pipelines.items()]}
        api.post("pipeline-groups?wait=9", spec).require_success()
    client = Client(cluster.brokers)
    birth = sparkplug("NBIRTH/node", {"name": "level", "alias": 1, "datatype": INT32, "null": True})
    client.publish(encode([("factors", {"id": 1, "factor": FACTOR}), birth]) + inputs(BEFORE[:-3]))
    client.wait_for(outputs(BEFORE[:-3]))

    def standbys_are_in_sync():
        placements = api.get("pipeline-groups/running").json["placements"]
        return all(p["standby"]["in_sync"] for p in placements if p["standby"])

    wait_until(standbys_are_in_sync, 60, "the standbys")
    api.post("pipeline-groups/paused/pause").require_success()
    # The last inputs stay queued for the paused group. Their outputs for the stopped sink stay pending, and the
    # acks that pass the bridge are lost.
    cluster.bridge.to_target = lambda _: b""
    client.clients.pop().disconnect()
    cluster.brokers[1].process.terminate()
    client.publish(inputs(BEFORE[-3:]))
    late = {topic: outputs(BEFORE[-3:])[topic] for topic in ("out/pending", "out/paused")}
    client.wait_for({topic: found for topic, found in outputs(BEFORE).items() if topic not in late})
    export = cluster.export()
    perun("backup", "save", backup, "--force", "--server", cluster.peer_urls[0], "--api-key", cluster.key)
    cluster.shut_down()
    client.close()
    cluster.bridge.to_target = bytes
    cluster.brokers[1].start()
    pending = json.dumps(late["out/pending"][-1], separators=(",", ":")).encode()
    assert any(pending in journal.read_bytes() for journal in cluster.folder.glob("*/*.journal"))

    def expected(end):
        return {topic: late.get(topic, []) + found for topic, found in outputs(range(QUEUED.start, end)).items()}

    return {
        "export": export,
        "shared_subscriptions": re.findall(r": (\S+) (\d) (\$share/\S+)", "\n".join(cluster.brokers[0].process.lines)),
        "queued": inputs(QUEUED),
        "expected_while_paused": {t: found for t, found in expected(QUEUED.stop).items() if t != "out/paused"},
        "after": inputs(AFTER),
        "expected": expected(AFTER.stop),
    }


def write_cluster(release):
    with tempfile.TemporaryDirectory() as name, fixed_ports(), FixedCluster(pathlib.Path(name)) as cluster:
        scenario = run_and_stop(cluster, release / "cluster.backup")
        for server in *cluster.brokers, cluster.nats:
            server.process.terminate()
        folders = [c.data_dir for c in cluster.coordinators] + [cluster.folder / w.id for w in cluster.workers]
        with tarfile.open(release / "cluster.tar.xz", "w:xz") as archive:
            for path in folders + [cluster.folder / "nats-store"] + [broker.saved for broker in cluster.brokers]:
                archive.add(path, path.relative_to(cluster.folder))
    lines = [f"{json.dumps(key)}: {json.dumps(part)}" for key, part in scenario.items()]
    (release / "cluster.json").write_text("{\n" + ",\n".join(lines) + "\n}\n")


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    os.environ["PERUN_BINARY"] = sys.argv[1]
    release = HERE / perun("--version").split()[1]
    checkpoints.write(release / "checkpoints")
    write_cluster(release)
