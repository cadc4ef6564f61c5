#!/usr/bin/python3
"""Writes the fixtures of a release to tests/upgrade/VERSION. Usage: generate.py RELEASED_BINARY [COMMIT]

Pass COMMIT if an earlier build has the same version. The folder is then VERSION-COMMIT, and has no checkpoints."""
import collections
import json
import os
import pathlib
import re
import select
import sys
import tarfile
import tempfile
import zlib

HERE = pathlib.Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parents[1]))
from tests.harness import nats  # noqa: E402
from tests.harness.broker import Broker  # noqa: E402
from tests.harness.grown_site import GrownSite  # noqa: E402
from tests.harness.payloads import sparkplug  # noqa: E402
from tests.harness.process import wait_until  # noqa: E402
from tests.upgrade import checkpoints, plant  # noqa: E402
from tests.upgrade.stopped_cluster import BROKER_PORT, SITE_PORT  # noqa: E402
from tests.upgrade.stopped_cluster import Client, FixedCluster, encode, fixed_ports, perun, site_api  # noqa: E402

KEYS, FACTOR, INT32 = 6, 7, 3
BEFORE, QUEUED, AFTER = range(0, 15), range(15, 30), range(30, 48)
JOINED = 6  # The rules that are deployed later start with this input.
BULK = [{"n": n, "pad": f"{n:02}" * 30000} for n in range(24)]  # Large enough for segment files.


def rule(name, operators, payload, topic="in/+", source="mq", sink="mq", qos=2):
    head = f'R.from({source}, topic: "{topic}", qos: {qos})'
    return f'stream S = {head}{operators}.to({sink}, topic: "out/{name}", qos: {qos}, payload: {payload})\n'


TOTAL = plant.TOTAL
SECRET = f'connector login = mqtt(host: "127.0.0.1", port: {BROKER_PORT}, username: "perun", password: "secret")\n'
RAISED, CLEARED = 8, 40
PIPELINES = {
    "window": {"source": rule("window", ".window(4).aggregate(n: last(n), min: min(v), max: max(v))", "[n, min, max]")},
    "table": {
        "source": 'stream Factors = Row.from(mq, topic: "factors")\n'
        + rule("table", ".lookup(Factors, id: 1)", "[n, n * Factors.factor]")
    },
    "alarm": {
        "source": rule("alarm", f".partition_by().alarm(when: n >= {RAISED} and n < {CLEARED})", "[n, transition]")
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


def totals(*names, **options):
    return {name: rule(name, TOTAL, "[n, total]", **options) for name in names}


GROUPS = {
    "running": PIPELINES,
    "paused": {**totals("paused"), "backlog": rule("backlog", "", "[n, pad]", topic="bulk")},
    "spilled": {"spilled": rule("spilled", "", "[n, pad]", topic="bulk", sink="sink")},
    "grown": totals("first"),
    "secret": {"secret": SECRET + totals("secret", sink="login")["secret"]},
}


def value(n):
    return [50, 10, 90, 60][n % 4] + n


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
        if n in (RAISED, CLEARED):
            out["out/alarm"].append([n, "raised" if n == RAISED else "cleared"])
        out["out/table"].append([n, n * FACTOR])
        out["out/stateless"].append([n])
        out["out/stateless_qos2"] += [[n, 1], [n, 2]]
        out["out/keyed"].append([n, sum(range(n % KEYS, n + 1, KEYS))])
        out["out/sharded"].append([n, sum(range(n % 2, n + 1, 2))])
        out["out/shared"].append([n])
        out["out/sparkplug"].append([n, "level"])
        for name in "pending", "redelivered", "log", "paused", "first", "secret":
            out[f"out/{name}"].append([n, sum(range(n + 1))])
        if n >= JOINED:
            out["out/second"].append([n, sum(range(JOINED, n + 1))])
    return out


def add_second_rule(cluster):
    """The journal of the group's feed then records how a member has joined it."""
    pipelines = [{"name": name, "source": source} for name, source in totals("first", "second").items()]
    cluster.api().put("pipeline-groups/grown", {"name": "grown", "pipelines": pipelines}).require_success()
    wait_until(lambda: cluster.api().get("pipeline-groups/grown").json["rollout"]["state"] == "done", 60, "the edit")
    cluster.wait_running(timeout=60)


def deploy_plant(cluster):
    """The rules with topics of their own run unshared here, but in a shared feed on a site."""
    pipelines = {name: {"source": source} for name, source in plant.RULES.items()}
    pipelines["csv"]["files"] = pipelines["same_csv"]["files"] = plant.FILES
    cluster.deploy("plant", pipelines)
    cluster.wait_standbys("plant")


def check_entries_follow_snapshot(data_dir, commit_index):
    assert commit_index > max(int(path.name[5:]) for path in data_dir.glob("raft/snap-*"))


def run_and_stop(cluster, is_killed):
    """Leaves the cluster stopped with its brokers running. Returns the content of cluster.json."""
    cluster.env = plant.clock(cluster.folder)
    api = cluster.start().api()
    for name, server in zip(("mq", "sink", "bridge"), [*cluster.brokers, cluster.bridge]):
        cluster.add_mqtt_connector(name, url=f"mqtt://127.0.0.1:{server.port}")
    with nats.Client(cluster.nats.port) as log:
        log.api("STREAM.CREATE.log", name="log", subjects=["log.>"])
    params = {"servers": f"nats://127.0.0.1:{cluster.nats.port}"}
    api.post("connectors", {"name": "log", "connector_type": "nats", "params": params}).require_success()
    for group, pipelines in GROUPS.items():
        cluster.deploy(group, pipelines)
    client = Client(cluster.brokers)
    birth = sparkplug("NBIRTH/node", {"name": "level", "alias": 1, "datatype": INT32, "null": True})
    client.publish(encode([("factors", {"id": 1, "factor": FACTOR}), birth]) + inputs(BEFORE[:JOINED]))
    client.wait_for(outputs(BEFORE[:JOINED]))
    add_second_rule(cluster)
    client.publish(inputs(BEFORE[JOINED:-3]))
    client.wait_for(outputs(BEFORE[:-3]))
    plant.run_early(
        cluster.folder, client, lambda: deploy_plant(cluster), lambda: cluster.command("pause", "plant/waiting")
    )

    def standbys_are_in_sync():
        placements = [p for group in GROUPS for p in cluster.placements_of(group).values()]
        return all(p["standby"]["in_sync"] for p in placements if p["standby"])

    wait_until(standbys_are_in_sync, 60, "the standbys")
    api.post("pipeline-groups/paused/pause").require_success()
    client.clients.pop().disconnect()
    cluster.brokers[1].process.terminate()
    export, cluster_id = cluster.export(), api.get("/health").json["cluster_id"]
    (cluster.folder / "passphrase").write_text("the passphrase of the cluster")
    save = ["backup", "save", cluster.folder / "cluster.backup", "--passphrase-file", cluster.folder / "passphrase"]
    cluster.command(*save)
    # The large inputs follow the backup, because an encrypted copy of them cannot be compressed.
    client.publish(encode(("bulk", message) for message in BULK))
    wait_until(lambda: len({p.parent.name for p in cluster.folder.glob("w*/*.queue/*")}) == 2, what="segment files")
    # Only the workers' directories have the last inputs. They stay queued for the paused group. Their outputs for the
    # stopped sink stay pending, and the acks that pass the bridge are lost.
    cluster.bridge.to_target = lambda _: b""
    client.publish(inputs(BEFORE[-3:]))
    late = {topic: outputs(BEFORE[-3:])[topic] for topic in ("out/pending", "out/paused")}
    client.wait_for({topic: found for topic, found in outputs(BEFORE).items() if topic not in late})
    commit_indexes = [coordinator.raft()["commit_index"] for coordinator in cluster.coordinators]
    received = plant.stop_under_traffic(cluster.folder, client, cluster.kill if is_killed else cluster.shut_down)
    if is_killed:
        for coordinator, commit_index in zip(cluster.coordinators, commit_indexes):
            check_entries_follow_snapshot(coordinator.data_dir, commit_index)
        plant.check_must_replay(cluster.folder, received)
    cluster.bridge.to_target = bytes
    cluster.brokers[1].start()
    pending = json.dumps(late["out/pending"][-1], separators=(",", ":")).encode()
    assert is_killed or any(pending in journal.read_bytes() for journal in cluster.folder.glob("*/*.journal"))

    def expected(end):
        bulk = [[message["n"], zlib.crc32(message["pad"].encode())] for message in BULK]
        later = {topic: late.get(topic, []) + found for topic, found in outputs(range(QUEUED.start, end)).items()}
        return {**later, "out/spilled": bulk, "out/backlog": bulk}

    scenario = {
        "cluster_id": cluster_id,
        "export": export,
        "shared_subscriptions": re.findall(r": (\S+) (\d) (\$share/\S+)", "\n".join(cluster.brokers[0].process.lines)),
        "queued": inputs(QUEUED),
        "expected_while_paused": {
            t: found for t, found in expected(QUEUED.stop).items() if t[4:] not in GROUPS["paused"]
        },
        "after": inputs(AFTER),
        "expected": expected(AFTER.stop),
    }
    return plant.extend(scenario, "plant", received)


def write_files(release, name, folder, paths, scenario):
    with tarfile.open(release / f"{name}.tar.xz", "w:xz") as archive:
        for path in paths:
            archive.add(folder / path, (folder / path).relative_to(folder))
    lines = [f"{json.dumps(key)}: {json.dumps(part)}" for key, part in scenario.items()]
    (release / f"{name}.json").write_text("{\n" + ",\n".join(lines) + "\n}\n")


def write_cluster(release, name, is_killed):
    with tempfile.TemporaryDirectory() as path, fixed_ports(), FixedCluster(pathlib.Path(path)) as cluster:
        scenario = run_and_stop(cluster, is_killed)
        for server in *cluster.brokers, cluster.nats:
            server.process.terminate()
        folders = [c.data_dir for c in cluster.coordinators] + [w.id for w in cluster.workers]
        stores = ["nats-store", *(broker.saved for broker in cluster.brokers)]
        write_files(release, name, cluster.folder, ["cluster.backup", "passphrase", *folders, *stores], scenario)


def kill_site(machine):
    """The kernel kills the coordinator and the worker together with their parent."""
    children = pathlib.Path(f"/proc/{machine.pid}/task/{machine.pid}/children").read_text().split()
    exits = [os.pidfd_open(int(pid)) for pid in children]
    machine.kill()
    for child in exits:
        assert select.select([child], [], [], 60)[0]


def stop_site(machine):
    assert machine.terminate() == 0


def write_site(release, name, is_killed):
    """The site has the identity of a first machine. It starts with one rule, and gets the others while it runs."""

    def site_inputs(numbers):
        return encode((f"in/{n % 2}", {"n": n}) for n in numbers)

    def site_outputs(numbers):
        return {topic: outputs(numbers)[topic] for topic in ("out/first", "out/second")}

    with tempfile.TemporaryDirectory() as path, fixed_ports():
        folder = pathlib.Path(path)
        broker = Broker(folder, BROKER_PORT).start()
        params = {"url": f"mqtt://127.0.0.1:{BROKER_PORT}", "username": "perun", "password": "secret"}
        connectors = {"connectors": [{"name": "mq", "connector_type": "mqtt", "params": params}]}
        (folder / "site").mkdir()
        (folder / "site/connectors.json").write_text(json.dumps(connectors))
        (folder / "site/first.vpl").write_text(totals("first")["first"])
        client = Client([broker])
        with GrownSite(folder) as site:
            site.port = SITE_PORT
            machine = site.start_first(**plant.clock(folder), PERUN_RAFT_SNAPSHOT_ENTRIES="24")
            client.publish(site_inputs(BEFORE[:JOINED]))
            client.wait_for(site_outputs(BEFORE[:JOINED]))
            (folder / "site/second.vpl").write_text(totals("second")["second"])
            site.shell("perun apply site; perun invite site 127.0.0.2 >m2.join")
            client.publish(site_inputs(BEFORE[JOINED:-3]))
            client.wait_for(site_outputs(BEFORE[:-3]))
            files = {f"{rule}.vpl": source for rule, source in plant.RULES.items()} | plant.FILES
            for file, content in files.items():
                (folder / "site" / file).write_text(content)
            plant.run_early(
                folder, client, lambda: site.shell("perun apply site"), lambda: site.shell("perun pause site/waiting")
            )
            (folder / "passphrase").write_text("the passphrase of the site")
            site.shell("perun backup save site.backup --passphrase-file passphrase")
            client.publish(site_inputs(BEFORE[-3:]))
            client.wait_for(site_outputs(BEFORE))
            api = site_api(folder)
            cluster_id, commit_index = api.get("/health").json["cluster_id"], api.get("raft").json["commit_index"]
            stop = kill_site if is_killed else stop_site
            received = plant.stop_under_traffic(folder, client, lambda: stop(machine))
        assert {topic: received[topic] for topic in site_outputs(BEFORE)} == site_outputs(BEFORE)
        if is_killed:
            check_entries_follow_snapshot(folder / "site/.perun/coordinator", commit_index)
            plant.check_must_replay(folder, received)
        broker.process.terminate()
        scenario = {
            "cluster_id": cluster_id,
            "queued": site_inputs(QUEUED),
            "after": site_inputs(AFTER),
            "expected": site_outputs([*QUEUED, *AFTER]),
        }
        paths = ["site", "site.backup", "passphrase", "m2.join", broker.saved]
        write_files(release, name, folder, paths, plant.extend(scenario, "site", received))


if __name__ == "__main__":
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    os.environ["PERUN_BINARY"] = sys.argv[1]
    release = HERE / "-".join([perun("--version").split()[1], *sys.argv[2:]])
    release.mkdir()
    if len(sys.argv) == 2:
        checkpoints.write(release / "checkpoints")
    for suffix, is_killed in ("", False), ("-killed", True):
        write_cluster(release, "cluster" + suffix, is_killed)
        write_site(release, "site" + suffix, is_killed)
