"""Tests the values that explain an alarm, its recent transitions and its replay, through the API and the CLI."""
import json
import random

import pytest

from tests.harness.alarms import publish, wait_total
from tests.harness.cli import perun
from tests.harness.cluster import Api, Cluster
from tests.harness.process import wait_until

FORMS = """\
const SLACK = 2
const TOKEN = "hunter2"
table Limits = csv("limits.csv")
connector unused = mqtt(host: "localhost", username: "u", password: TOKEN)
fn is_noisy():
    noise.db > 90
stream In = M.from(mq, topic: "forms").partition_by(id)
stream Nested = In.partition_by(id).alarm(when: motor.amps / 2 > SLACK # A comment.
    and token != TOKEN and token + TOKEN != "", clear: -1 > rpm[0]).to(mq, topic: "o")
stream Row = In.lookup(Limits, id).partition_by(id).alarm(when: t > Limits.top and door == "open").to(mq, topic: "o")
stream Parts = In.lookup(Limits, id).partition_by(id)
    .alarm(when: a + b > Limits.top and (c ?? 0) < Limits.top and rpm[0] > 1 and door == "open").to(mq, topic: "o")
stream Long = In.partition_by(id).alarm(when: len(note) > 1).to(mq, topic: "o")
stream Rise = In.lookup(Limits, id).partition_by(id).alarm(when: p - prev(p) > 5 and noise.db > Limits.top).to(mq, topic: "o")
stream Jump = In.partition_by(id).alarm(when: abs(p - prev(p)) > 5).select(p).to(mq, topic: "o").to(mq, topic: "o2")
stream Mean = In.where(v > 0).partition_by(id).window(2).aggregate(mean: avg(v)).alarm(when: mean > 1).to(mq, topic: "o")
stream Noisy = In.partition_by(id).alarm(when: is_noisy(), labels: {severity: "minor"}).to(mq, topic: "o")
stream Clock = In.lookup(Limits, id).partition_by(id)
    .alarm(when: Limits is not null and hour(now(), "UTC") * 0 == 0 and latest(z) == topic(0), for: wait * 1ms).to(mq, topic: "o")
stream Pair = In where p == 10 as a -> In where p == 17 as b
    .within(1h).partition_by(id).alarm(when: b.p - a.p > 5).to(mq, topic: "o")
stream Quiet = In.where(v > 0).partition_by(id).alarm(absent: 10ms).to(mq, topic: "o")
"""
MESSAGES = [
    {"motor": {"amps": 9}, "token": "Secret4711", "rpm": [700]},
    {"t": 81, "a": 50, "b": 40, "c": 500, "note": "n" * 600},
    {"door": "open", "a": 1},
    {"p": 10},
    {"p": 17},
    {"z": "forms", "wait": 0},
    {"v": 1},
    {"v": 2},
    {"noise": {"db": 95}},
]
VALUES = {
    "Nested": {
        "when": {"motor.amps": 9, "motor.amps / 2": 4.5, "SLACK": 2, "token": "Secret4711"},
        "clear": {"rpm[0]": 700},
    },
    "Row": {"when": {"t": 81, "Limits.top": 80, "door": "open"}},
    "Parts": {
        "when": {
            "a": 50,
            "b": 40,
            "a + b": 90,
            "c": None,
            "(c ?? 0)": 0,
            "rpm[0]": 700,
            "door": "open",
            "Limits.top": 80,
        }
    },
    "Long": {"when": {"note": "(too large to show)", "len(note)": 600}},
    "Rise": {"when": {"p": 17, "prev(p)": 10, "p - prev(p)": 7, "noise.db": 95, "Limits.top": 80}},
    "Jump": {"when": {"p": 17, "prev(p)": 10, "abs(p - prev(p))": 7}},
    "Mean": {"when": {"mean": 1.5}},
    "Noisy": {"when": {"noise.db": 95, "is_noisy()": True}},
    "Clock": {
        "when": {
            "Limits is not null": True,
            'hour(now(), "UTC") * 0': 0,
            "latest(z)": "forms",
            "topic(0)": "forms",
        },
        "for": {"wait": 0},
    },
    "Pair": {"when": {"b.p": 17, "a.p": 10, "b.p - a.p": 7}},
    "Quiet": {"absent": {}},
}
SAME_FEED = 'stream N = M.from(mq, topic: "forms").partition_by(id).window(1h).aggregate(n: count()).to(mq, topic: "o")'
OVENS = """\
stream Hot = Oven.from(mq, topic: "ovens", time: at).partition_by(id)
    .alarm(when: t > 80 and mode != "off", clear: t < 70).to(mq, topic: "o")
"""
START_MS = 1700000000000


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    keys = tmp_path_factory.mktemp("keys") / "keys"
    keys.write_text(json.dumps({"keys": [{"key": role, "role": role} for role in ("admin", "viewer")]}))
    with Cluster(coordinators=1, workers=1, key="admin", coordinator_flags=["--api-keys", str(keys)]) as cluster:
        cluster.add_mqtt_connector()
        forms = {"source": FORMS, "files": {"limits.csv": "id,top\na,80\n"}}
        ovens = {"source": OVENS, "replicas": 2, "partition_key": "id"}
        cluster.deploy("g", {"forms": forms, "same-feed": SAME_FEED, "ovens": ovens})
        publish(cluster, [{"id": "a", **message} for message in MESSAGES], "forms")
        wait_total(cluster, len(VALUES))
        yield cluster


def replay(cluster, pipeline, alarm, key, since="1h"):
    response = cluster.api().post(f"pipelines/g/{pipeline}/backtest", {"alarm": alarm, "key": key, "since": since})
    return json.loads(response.body.splitlines()[-2].removeprefix(b"data: "))


def series_of(report):
    return {s["name"]: [(t, s["states"][v] if s["states"] else v) for t, v in s["points"]] for s in report["series"]}


def test_operators_see_the_values_of_each_condition(cluster):
    alarms = wait_total(cluster, len(VALUES), "pipeline=forms")["alarms"]
    assert {a["alarm"]: {c["name"]: c["values"] for c in a["conditions"]} for a in alarms} == VALUES
    table = perun(cluster, "get", "alarms", "--alarm", "Jump", "--api-key", "admin").stdout
    assert "p=17, prev(p)=10, abs(p - prev(p))=7" in table
    for alarm, conditions in VALUES.items():
        raised = replay(cluster, "forms", alarm, "a")["transitions"][-1]
        assert raised["values"] == {name: value for values in conditions.values() for name, value in values.items()}
    listing = cluster.api().get("alarms").body
    assert b"hunter2" not in listing and b"> SLACK and token != TOKEN" in listing

    viewer = Api(cluster.api().url, "viewer")
    [jump] = viewer.get("alarms?alarm=Jump").json["alarms"]
    assert jump["conditions"] == [{"name": "when", "expression": "abs(p - prev(p)) > 5"}]
    assert b"4711" not in viewer.get("alarms").body + viewer.get("alarms?transitions=true").body
    assert viewer.post("pipelines/g/forms/backtest", {"alarm": "Jump", "key": "a", "since": "1h"}).status == 403
    assert replay(cluster, "forms", "In", "a") == {"error": "The rule has no alarm 'In'"}


def test_transitions_are_listed_once_and_in_order_whichever_fields_the_outputs_have(cluster):
    assert wait_total(cluster, 1, "transitions=true&search=MINOR")["alarms"][0]["alarm"] == "Noisy"
    publish(cluster, [{"id": 7, "p": p} for p in [0] + [10, 10, 0, 0] * 30 + [9]], "forms")
    [active] = wait_until(lambda: [a for a in cluster.api().get("alarms?key=7").json["alarms"] if a["event"]["p"] == 9])
    listed, cursor = [], ""
    while cursor is not None:
        page = (
            cluster.api().get(f"alarms?transitions=true&id={active['id']}&limit=7{cursor and '&cursor=' + cursor}").json
        )
        listed, cursor = listed + page["alarms"], page["next"]
    # Each transition has two outputs.
    assert [(t["key"], t["state"]) for t in listed] == [(7, "raised"), (7, "cleared")] * 25
    assert cluster.api().get("alarms?id=7").status == 400
    cluster.api().delete(f"alarms/{active['id']}").require_success()
    assert cluster.api().get("alarms?transitions=true&key=7").json["alarms"][0]["state"] == "removed"


def test_keys_that_json_cannot_represent_are_replayed(cluster):
    keys = {"Time": "timestamp(n)", "Span": "n * 1s", "Parts": "[timestamp(n), {d: n * 1s}, 1.0]"}
    source = 'stream In = M.from(mq, topic: "typed")\n' + "".join(
        f'stream {name} = In.partition_by({key}).alarm(when: n > 0).to(mq, topic: "o")\n' for name, key in keys.items()
    )
    cluster.api().put("pipelines/g/typed?wait=9", {"source": source}).require_success()
    wait_until(lambda: cluster.placements_of("g")["typed"]["status"] == "Running")
    publish(cluster, [{"n": n} for n in (1, 2, 1, 2)], "typed")
    for alarm in wait_total(cluster, 2 * len(keys), "pipeline=typed")["alarms"]:
        key = json.dumps(alarm["key"])
        report = wait_until(lambda: (r := replay(cluster, "typed", alarm["alarm"], key))["inputs"] == 4 and r)
        assert (report["events"], len(report["transitions"])) == (2, 1), key
    cluster.api().delete("pipelines/g/typed?wait=9").require_success()


def test_a_replay_of_one_key_keeps_its_spikes(cluster):
    rng = random.Random(1)
    own = [{"id": 5, "t": rng.randrange(4000, 6000) / 100, "mode": rng.choice("ab")} for _ in range(4500)]
    own[1000]["t"], own[2000]["t"], own[2500]["t"], own[3000]["mode"] = 99, -40, "n/a", "off"
    others = [{"id": key, "t": 75, "mode": "a"} for key in range(10, 1510)]
    readings = [reading | {"at": START_MS + n * 1000} for n, reading in enumerate(own)]
    for start in range(0, len(readings), 500):
        publish(cluster, readings[start : start + 500], "ovens")
    publish(cluster, [reading | {"at": START_MS + 10**7} for reading in others], "ovens")
    report = wait_until(lambda: (r := replay(cluster, "ovens", "Hot", "5"))["inputs"] == 6000 and r, 120)

    series = series_of(report)
    assert report["events"] == len(own) and report["notes"] == report["silences"] == []
    assert 500 < len(series["t"]) <= 2000 and set(series["t"]) <= {(r["at"], r["t"]) for r in readings}
    assert {(START_MS + 1000000, 99), (START_MS + 2000000, -40)} <= set(series["t"])
    assert (START_MS + 3000000, "off") in series["mode"]
    by_name = {s["name"]: s for s in report["series"]}
    assert by_name["t"]["omitted"] == 1
    assert by_name["t"]["axis"] == by_name["80"]["axis"] == by_name["70"]["axis"] != by_name["mode"]["axis"]
    assert [(t["transition"], t["values"]["t"]) for t in report["transitions"]] == [
        ("raised", 99),
        ("cleared", own[1001]["t"]),
    ]
    assert "without the earlier state" in replay(cluster, "ovens", "Hot", "5", since=report["to"])["notes"][0]
