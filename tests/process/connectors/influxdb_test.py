"""Tests the line protocol against a real InfluxDB, and runs the examples that use an HTTP connector."""
import base64
import json

import pytest
import yaml

from tests.harness.broker import Bridge
from tests.harness.cli import perun
from tests.harness.cluster import Cluster
from tests.harness.influxdb import InfluxDB
from tests.harness.process import ROOT, wait_until
from tests.harness.sink_scene import SinkScene
from tests.harness.webhook import Webhook

NS = 1_700_000_000_000_000_000
PASSWORD = "influx-password"


@pytest.fixture(scope="module")
def influx(tmp_path_factory):
    with InfluxDB(tmp_path_factory.mktemp("influx"), PASSWORD) as server:
        yield server


@pytest.fixture(scope="module")
def chat():
    with Webhook() as server:
        yield server


@pytest.fixture(scope="module")
def shared(chat):
    secrets = {"PERUN_SECRET_INFLUX": PASSWORD, "PERUN_SECRET_CHAT_URL": chat.url + "/services/T0/B0/secret"}
    with Cluster(coordinators=1, workers=2, env=secrets) as cluster:
        cluster.add_mqtt_connector()
        cluster.add_mqtt_connector("plant")
        yield cluster


@pytest.fixture
def scene(shared, influx):
    """Has the connectors of both examples, which their guides must show."""
    with SinkScene(shared) as opened:
        for example, guide in (("influxdb", "influxdb"), ("chat-alert", "http")):
            text = (ROOT / "examples" / example / "connector.yaml").read_text()
            assert text in (ROOT / f"docs/reference/connectors/{guide}.md").read_text()
            (spec,) = yaml.safe_load(text.replace(":8086", f":{influx.port}"))["connectors"]
            opened.put_connector(spec["name"], spec["connector_type"], spec["params"])
        yield opened


def run_example(scene, name):
    result = perun(scene.cluster, "apply", str(ROOT / "examples" / name / "group.yaml"))
    assert (result.stdout, result.stderr) == (f"group {name}: created, running\n", "")
    scene.callback(scene.api.discard_group, name)
    for line in (ROOT / "examples" / name / "rule.evt").read_text().splitlines():
        topic, payload = line.split(">", 1)[1].split(" ", 1)
        scene.publish(payload, topic)


def wait_rows(influx, measurement, count):
    """InfluxDB stores the fields of a point one at a time, so a query during a write can return partial rows."""
    query = f'SELECT * FROM "{measurement}"'
    return wait_until(
        lambda: len(rows := influx.query(query)) >= count and rows == influx.query(query) and rows,
        30,
        f"{count} rows",
        0.05,
    )


def test_influxdb_guide(scene, influx):
    run_example(scene, "influxdb")
    assert wait_rows(influx, "oven", 3) == [
        {"time": NS, "id": "1", "hall": "north wing", "celsius": 180, "batches": 4},
        {"time": NS + 10**10, "id": "1", "hall": "north wing", "celsius": 180.5, "batches": 5},
        {"time": NS + 2 * 10**10, "id": "2", "hall": "south", "celsius": 72.25},
    ]
    types = {row["fieldKey"]: row["fieldType"] for row in influx.query("SHOW FIELD KEYS FROM oven")}
    assert types == {"celsius": "float", "batches": "integer"}


def test_webhook_guide(scene, chat):
    run_example(scene, "chat-alert")
    wait_until(lambda: len(chat.requests) >= 4, 30, "four messages")
    assert sorted(chat.events(), key=lambda event: "channel" in event["text"]) == [
        {"text": f"Oven {oven}: alarm {change} °C"}
        for oven in ("1", "&lt;!channel&gt; (at)all")
        for change in ("raised at 262", "cleared at 230")
    ]
    assert {(r.path, r.headers["content-type"]) for r in chat.requests} == {
        ("/services/T0/B0/secret", "application/json")
    }


def test_event_data_is_stored_unchanged_or_becomes_a_dead_letter(scene, influx):
    good = ["a b", "a,b=c", 'say "hi', "C:\\dir", "a\\\\b", "é☃", "#", " x=1 5", "'"]
    bad = ["x\ninjected v=1", "end\\", "a\\,b=c", ["list"]]
    events = [{"ts": NS + n, "tag": tag, "text": f"{tag}\\", f"k{tag}": 1e21} for n, tag in enumerate(bad + good)]
    scene.deploy('.to(influx, format: "influx", measurement: "odd, name", tags: [tag], time: ts)')
    scene.publish(events)
    letters = scene.wait_letters(len(bad))
    assert [json.loads(base64.b64decode(letter["payload"])) for letter in letters] == events[: len(bad)]
    assert all("the tag `tag`" in letter["cause"] for letter in letters)
    assert wait_rows(influx, "odd, name", len(good)) == [{"time": e.pop("ts"), **e} for e in events[len(bad) :]]


def test_window_results_of_different_keys_are_different_points(scene, influx):
    scene.deploy_program(
        f'stream Out = Reading.from(mq, topic: "{scene.name}", time: ts, allowed_lateness: 0s, idle: null).partition_by(dev).window(1s)'
        '.aggregate(t: avg(t)).emit(t).to(influx, format: "influx", measurement: "means")'
    )
    devices = [*(f"d{n}" for n in range(20)), 7, "", None]
    scene.publish([{"dev": dev, "t": t, "ts": NS // 10**6} for t, dev in enumerate(devices)])
    scene.publish({"dev": "later", "t": 0, "ts": NS // 10**6 + 60000})
    rows = wait_rows(influx, "means", len(devices))
    assert {row["t"]: row.get("dev") for row in rows} == {t: str(dev) if dev else None for t, dev in enumerate(devices)}
    assert {row["time"] for row in rows if row.get("dev")} == {NS + 10**9}


def test_nested_numbers_and_numbers_after_a_nan_are_numeric_fields(scene, influx):
    scene.deploy('.to(influx, format: "influx", measurement: "plug", time: ts)')
    scene.publish([{"ts": NS + n, "t": t, "meter": {"watts": 40, "amps": [1, 2]}} for n, t in enumerate(["nan", 20])])
    meter = {"meter.watts": 40, "meter.amps.0": 1, "meter.amps.1": 2}
    assert wait_rows(influx, "plug", 2) == [{"time": NS, **meter}, {"time": NS + 1, "t": 20, **meter}]


def test_filtered_point_keeps_its_tags_types_and_time(scene, influx):
    scene.deploy_program(
        f'stream Out = Point.from(mq, topic: "{scene.name}", format: "influx").where(n > 0).to(influx, format: "influx")'
    )
    scene.publish("\n".join(f"relayed,host=h{n} n={n}i {NS}" for n in range(3)))
    assert wait_rows(influx, "relayed", 2) == [{"time": NS, "host": f"h{n}", "n": n} for n in (1, 2)]
    assert influx.query("SHOW FIELD KEYS FROM relayed") == [{"fieldKey": "n", "fieldType": "integer"}]


@pytest.mark.parametrize("operators", ["", ".window(300)"])
def test_points_that_arrive_together_are_all_stored(scene, influx, operators):
    scene.deploy(f'{operators}.to(influx, format: "influx", measurement: "{scene.name}")')
    for first in range(0, 900, 100):
        scene.publish([{"n": n} for n in range(first, first + 100)])
    assert [row["n"] for row in wait_rows(influx, scene.name, 900)] == list(range(900))


def test_points_with_equal_event_times_are_stored_once_through_takeovers(scene, influx):
    bridge = Bridge(influx.port).open()
    scene.callback(bridge.cut)
    text = (ROOT / "examples/influxdb/connector.yaml").read_text().replace(":8086", f":{bridge.port}")
    scene.put_connector("bridged", "http", yaml.safe_load(text)["connectors"][0]["params"])
    scene.deploy_program(
        f'stream Out = Reading.from(mq, topic: "{scene.name}", time: ts)'
        '.to(bridged, format: "influx", measurement: "equal")'
    )

    def store(first):
        scene.publish([{"n": n, "ts": NS // 10**6 + n % 2} for n in range(first, first + 10)])
        return wait_rows(influx, "equal", first + 10)

    for first in (0, 20):  # The second standby starts from a snapshot.
        store(first)
        scene.wait_in_sync()
        bridge.from_target = lambda data: b"" if len(influx.query("SELECT n FROM equal")) >= first + 20 else data
        store(first + 10)  # The response is lost, so the successor sends these points again.
        bridge.cut()
        scene.kill_primary()
        bridge.from_target = bytes
        bridge.open()
    store(40)
    wait_until(lambda: influx.query("SELECT n FROM equal WHERE n = 49"), 30, "the last point")
    rows = influx.query("SELECT * FROM equal")
    assert sorted(row["n"] for row in rows) == list(range(50))
    assert all(row["time"] // 10**6 == row["ts"] for row in rows)


def test_shards_share_a_millisecond_and_excess_points_become_dead_letters(scene, influx):
    scene.settings = {"shards": [f"{scene.name}/a", f"{scene.name}/b"]}
    scene.deploy_program(
        f'stream Out = Reading.from(mq, topic: "{scene.name}/+", time: ts)'
        '.to(influx, format: "influx", measurement: "shared")'
    )
    wait_until(lambda: scene.api.get(f"pipeline-groups/{scene.name}").json["status"] == "running", 60, "both shards")
    for shard, numbers in ("a", range(8000)), ("b", range(8000, 15002)):
        for at in range(0, len(numbers), 500):
            scene.publish([{"n": n, "ts": NS // 10**6} for n in numbers[at : at + 500]], f"{scene.name}/{shard}")
    assert [row["n"] for row in wait_rows(influx, "shared", 15000)] == list(range(15000))
    letters = scene.wait_letters(2)
    assert [json.loads(base64.b64decode(letter["payload"]))["n"] for letter in letters] == [15000, 15001]
    assert "add `tags`" in letters[0]["cause"]


def test_decoder_agrees_with_influxdb(scene, influx):
    good = [
        f'lines,t\\ k=a\\,b\\=c,p=C:\\d f\\=1=1,i=-9223372036854775808i,b=T,s="q\\"\\\\ ,=" {NS}',
        f'lines b=False,f=.5,g=-1.E+3,h=007,s="two\nlines"  {NS + 1}',
        f'  lines s="" {NS + 2}',
    ]
    bad = ["lines", "lines,t f=1", "lines f=", "lines f=1.5i", "lines f=NaN", "lines f=1 x", 'lines s="open']
    for line in bad:
        with pytest.raises(OSError, match="400"):
            influx.post("write", line)
    influx.post("write", "\n".join(good))
    hook = scene.enter_context(Webhook())
    scene.put_connector("hook", "http", {"url": hook.url})
    scene.deploy_program('stream Out = Point.from(mq, topic: "lines", format: "influx").to(hook)')
    scene.publish("\n".join(["# comment", good[0] + "\r", "", good[1], *bad, good[2]]), "lines")
    assert [base64.b64decode(letter["payload"]).decode() for letter in scene.wait_letters(len(bad))] == bad
    wait_until(lambda: len(hook.events()) >= len(good), 30, "the events")
    rows = wait_rows(influx, "lines", len(good))
    assert hook.events() == [{"_measurement": "lines", "_time": row.pop("time"), **row} for row in rows]
