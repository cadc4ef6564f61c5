"""Tests the Alertmanager sink against a real Alertmanager."""
import datetime
import json
import re
import subprocess
import threading

from tests.harness import stateful
from tests.harness.alarms import low_level, publish, set_levels, wait_total
from tests.harness.alertmanager import Alertmanager
from tests.harness.cli import perun
from tests.harness.cluster import Cluster
from tests.harness.process import ROOT, wait_until
from tests.harness.webhook import Webhook


def wait_keys(server, keys):
    def are_firing():
        firing = sorted(alert["labels"].get("key", "") for alert in server.alerts())
        if firing != sorted(map(str, keys)):
            raise ValueError(len(firing), firing[:10])
        return True

    wait_until(are_firing, 120, "the alerts", every=0.5)


def test_each_key_is_one_alert_that_ends_with_its_alarm(single, tmp_path):
    with Webhook() as hook, Alertmanager(tmp_path, hook) as server:
        single.add_connector("pager", "alertmanager", {"url": server.url + "/", "resend_ms": "1000"})
        labels = "{zone, tags: [zone], floor: 3, none: null}"
        stateful.deploy(single, low_level("pager").replace("{zone}", labels))
        keys = [7, "07", "", None, True, "true", ["a", 1], '["a",1]']
        event = {"level": 5, "zone": "north", "ok": False, "nested": {"a": 1}, "a-b": 1, "note": 'a"\n', "timestamp": 9}
        publish(single, [{"id": key, **event} for key in keys])
        wait_keys(server, ["7", "07", "", "", "true", "true", '["a",1]', '["a",1]'])
        [alert] = [a for a in server.alerts() if a["labels"].get("key_type") == "number"]
        alarms = {json.dumps(a["key"]): a for a in wait_total(single, len(keys))["alarms"]}
        assert alert["labels"] == {
            **{"alertname": "Low", "group": "g", "pipeline": "p", "key": "7", "key_type": "number"},
            **{"zone": "north", "tags": '["north"]', "floor": "3"},
        }
        fields = {k: v for k, v in alert["annotations"].items() if k not in ("transition", "timestamp")}
        assert fields == {"id": "7", "level": "5", "zone": "north", "ok": "false", "note": 'a"\n'}
        start, end = (datetime.datetime.fromisoformat(alert[name]) for name in ("startsAt", "endsAt"))
        assert start == datetime.datetime.fromisoformat(alarms["7"]["since"]) and (end - start).days == 365

        def notified(status):
            alerts = [alert for notification in hook.events() for alert in notification["alerts"]]
            return [a for a in alerts if a["status"] == status]

        wait_until(lambda: len(notified("firing")) == len(keys), 60, "the notifications")
        edited = {"name": "g", "pipelines": [{"name": "p", "source": low_level("pager").replace("< 10", "< 9")}]}
        assert single.api().put("pipeline-groups/g?wait=9", edited).json["status"] == "running"
        set_levels(single, [7, None, True], 50, zone="moved")
        assert perun(single, "delete", "alarm", alarms['["a", 1]']["id"]).returncode == 0
        wait_keys(server, ["07", "", "true", '["a",1]'])
        assert {a["labels"].get("key_type") for a in server.alerts()} == {None, "string"}
        wait_until(lambda: len(notified("resolved")) == 4, 60, "the resolved notifications")
        assert sorted(a["annotations"]["transition"] for a in notified("resolved")) == ["cleared"] * 3 + ["removed"]
        assert len(notified("firing")) == len(keys)


def test_a_restarted_server_gets_ten_thousand_alarms_also_after_a_takeover(tmp_path):
    with Alertmanager(tmp_path) as server, Webhook() as web, Cluster(coordinators=1, workers=2) as cluster:
        cluster.add_connector("pager", "alertmanager", {"url": server.url, "resend_ms": "5000"})
        cluster.add_connector("web", "http", {"url": web.url, "batch": "1000"})
        other = 'stream Other = Tank.from(mq, topic: "tanks").partition_by(id).alarm(when: id == 1)\n'
        stateful.deploy(cluster, low_level("web") + other + "stream All = merge(Low).to(pager)")
        primary, standby = stateful.pair(cluster)
        set_levels(cluster, range(10100), 5)
        wait_keys(server, range(10100))
        server.process.kill()
        wait_keys(server.start(), range(10100))

        server.process.kill()
        set_levels(cluster, range(100), 50)
        wait_total(cluster, 10000, "alarm=Low")
        wait_until(lambda: len(web.events()) >= 10200, 60, "the transitions at the other sink")
        assert stateful.pair(cluster) == (primary, standby)
        primary.kill()
        stateful.wait_moved(cluster, primary.id)
        wait_keys(server.start(), range(100, 10100))
        assert {event["transition"] for event in web.events()} == {"raised", "cleared"}


def test_a_member_of_a_shared_feed_resends_its_alarms_also_after_a_takeover(tmp_path):
    with Alertmanager(tmp_path) as server, Cluster(coordinators=1, workers=2) as cluster:
        cluster.add_mqtt_connector()
        cluster.add_connector("pager", "alertmanager", {"url": server.url, "resend_ms": "1000"})
        cluster.deploy("g", {"p": low_level("pager"), "other": low_level('mq, topic: "low"')})
        assert cluster.placements_of("g")["p"]["feed_id"]
        primary, standby = stateful.pair(cluster)
        set_levels(cluster, range(20), 5)
        wait_keys(server, range(20))
        server.process.kill()
        wait_keys(server.start(), range(20))

        server.process.kill()
        set_levels(cluster, range(5), 50)
        wait_total(cluster, 15, "group=g&pipeline=p")
        assert stateful.pair(cluster) == (primary, standby)
        primary.kill()
        stateful.wait_moved(cluster, primary.id)
        wait_keys(server.start(), range(5, 20))


def test_a_busy_sink_gets_resends_in_order_with_the_transitions(single):
    """The server responds only after the next transition is queued, so the queue is never empty."""
    api, responses, is_done = single.api(), [], threading.Event()

    def inject(key, level):
        body = {"event_type": "Tank", "fields": {"id": key, "level": level}}
        api.post("pipeline-groups/g/inject", body).require_success()

    def respond(_):
        responses.append(None)
        if not is_done.wait(0.02):
            inject("busy", 50 if len(responses) % 2 else 5)
        return 200

    def transitions(key):
        return [a["annotations"]["transition"] for a in web.events() if a["labels"]["key"] == key]

    with Webhook(respond) as web:
        single.add_connector("pager", "alertmanager", {"url": web.url, "resend_ms": "1000"})
        stateful.deploy(single, low_level("pager"))
        inject("quiet", 5)
        wait_until(lambda: transitions("quiet").count("repeated") >= 3, 60, "three resends")
        is_done.set()
        history = " ".join(transitions("busy")) + " "
        assert re.fullmatch(r"(raised (repeated )*cleared cleared )+(raised (repeated )*)?", history)
        assert {request.path for request in web.requests} == {"/api/v2/alerts"}


def test_the_guide_inhibits_and_silences(single, tmp_path):
    config = (ROOT / "docker/monitoring/alertmanager.yml").read_text()
    guide = (ROOT / "docs/reference/connectors/alertmanager.md").read_text()
    assert [block in config for block in re.findall(r"```yaml\n(.*?)```", guide, re.S)] == [False, True, True]
    with Alertmanager(tmp_path, config=config) as server:
        single.add_mqtt_connector("plant")
        single.add_connector("pager", "alertmanager", {"url": server.url + "/api/v2/alerts"})
        assert perun(single, "apply", str(ROOT / "examples/alertmanager/group.yaml")).returncode == 0
        publish(single, [{"level": 20}], "water/north/tank/t1")
        publish(single, [{"level": 5}], "water/north/tank/t2")
        silence = re.search(r"^    (amtool silence add .*)", guide, re.M)[1]
        subprocess.run(f"{silence} --alertmanager.url={server.url}", shell=True, check=True, timeout=60)

        def states():
            return {
                (a["labels"]["alertname"], a["labels"]["key"], a["receivers"][0]["name"]): [
                    reason for reason in ("silencedBy", "inhibitedBy") if a["status"][reason]
                ]
                for a in server.alerts()
            }

        expected = {
            ("Low", "t1", "staff"): ["silencedBy"],
            ("Low", "t2", "staff"): ["inhibitedBy"],
            ("Empty", "t2", "on-call"): [],
        }
        wait_until(lambda: states() == expected, 60, "one alert that is not muted")
