"""Tests the list of active alarms and the removal of an alarm, through the API and the CLI."""
import json
import random

from tests.harness import stateful
from tests.harness.alarms import low_level, publish, set_levels, wait_total
from tests.harness.cli import perun
from tests.harness.cluster import Api, Cluster
from tests.harness.process import wait_until
from tests.harness.webhook import Webhook

PLAIN = '# This rule has no .alarm(when: true).\nstream Copy = Tank.from(mq, topic: "other").to(mq, topic: "out")'
ODD_KEYS = [7, "8", "", None, True, "true", 1.5, ["a", 1], ["a", "2"], "x" * 20000, 'q"\\/%#?\u00e9\x1b', 2**62 + 1]
START_MS = 1767225600000


def processed(api):
    return [max(op["in"] or 0 for op in api.get(f"pipelines/g/{name}/operators").json["operators"]) for name in "ab"]


def cli_alarms(cluster, *flags):
    result = perun(cluster, "get", "alarms", "-o", "json", *flags)
    assert (result.returncode, result.stderr) == (0, "")
    return json.loads(result.stdout)["alarms"]


def test_pages_list_each_alarm_of_all_shards_once_and_newest_first():
    with Cluster(coordinators=1, workers=2) as cluster:
        api = cluster.api()
        cluster.add_mqtt_connector()
        assert wait_total(cluster, 0)["counts"] == []
        sharded = {"source": low_level(arguments=", clear_for: 1h"), "replicas": 3, "partition_key": "id"}
        cluster.deploy("g", {"p": sharded, "plain": PLAIN})
        cluster.deploy("other", {"p": low_level().replace("tanks", "silos").replace("Low", "Empty")})
        set_levels(cluster, range(2500), 5)
        set_levels(cluster, range(2500, 2600), 50)
        set_levels(cluster, [3], 50)
        wait_total(cluster, 2500)
        wait_until(lambda: wait_total(cluster, 1, "key=3")["alarms"][0]["state"] == "clearing")
        publish(cluster, [{"id": "Silo-1", "level": 1, "zone": "South"}], "silos")
        page = wait_total(cluster, 2501)
        assert len(page["alarms"]) == 100 and sum(c["active"] for c in page["counts"]) == 2501
        assert sorted(c["pipeline"] for c in page["counts"]) == ["p", "p#0", "p#1", "p#2"]

        listed, cursor = [], ""
        while cursor is not None:
            page = api.get(f"alarms?group=g&limit=333{cursor and '&cursor=' + cursor}").json
            listed, cursor = listed + page["alarms"], page["next"]
        assert sorted(a["key"] for a in listed) == list(range(2500))
        assert [a["since"] for a in listed] == sorted((a["since"] for a in listed), reverse=True)
        assert [a["id"] for a in cli_alarms(cluster, "--group", "g")] == [a["id"] for a in listed]

        [silo] = cli_alarms(cluster, "--alarm", "Empty")
        assert silo | {"id": 0, "since": 0, "event_age_ms": 0} == {
            **{"id": 0, "since": 0, "event_age_ms": 0, "group": "other", "pipeline": "p", "alarm": "Empty", "line": 2},
            **{"key": "Silo-1", "state": "active", "labels": {"zone": "South"}, "topic": "silos"},
            "event": {"id": "Silo-1", "level": 1, "zone": "South"},
            "conditions": [
                {"name": "when", "expression": "level < 10", "values": {"level": 1}},
                {"name": "clear", "expression": "level > 20", "values": {"level": 1}},
            ],
        }
        assert api.get(f"alarms/{silo['id']}").json["key"] == "Silo-1"
        totals = {"search=silo": 1, "search=SOUTH": 1, "search=249": 13, "key=249": 1, "pipeline=plain": 0}
        assert {query: api.get(f"alarms?{query}").json["total"] for query in totals} == totals
        errors = {"?group=no": 404, "?pipeline=no": 404, "?limit=0": 400, "?cursor=1-2": 400, "/" + "0" * 16: 404}
        assert {query: api.get(f"alarms{query}").status for query in errors} == errors
        table = perun(cluster, "get", "alarms", "--limit", "1")
        assert table.stdout.splitlines()[1].split()[:5] == [silo["id"], "other/p", "Empty", "Silo-1", "active"]
        assert table.stderr == "showing the newest 1 of 2501 alarms\n"
        assert perun(cluster, "get", "workers", "--key", "1").returncode == 2

        rescaled = {"name": "g", "pipelines": [{"name": "p", **sharded, "replicas": 2}]}
        api.put("pipeline-groups/g?wait=9&allow_duplicates=true", rescaled).require_success()
        wait_until(lambda: len(wait_total(cluster, 2500, "group=g")["counts"]) == 2, 60, "the new shards")
        assert [a["id"] for a in cli_alarms(cluster, "--group", "g")] == [a["id"] for a in listed]


def test_each_page_shows_the_current_alarms_while_they_and_the_filters_change():
    rng, raised, count = random.Random(1), {}, 300
    with Cluster(coordinators=1, workers=1) as cluster:
        api = cluster.api()
        cluster.add_mqtt_connector()
        source = low_level().replace('"tanks"', '"tanks", time: ts, idle: null')
        cluster.deploy("g", {"a": source, "b": source})
        ids, cursors = {}, {"": None, "search=south": None, "key=7": None}
        for step in range(21):
            if step == 10:
                taken, saved = api.post("pipelines/g/a/checkpoint"), dict(raised)
            changes = []
            for key in rng.sample(range(count), count if step == 0 else 30):
                if raised.pop(key, None) is None:
                    raised[key] = step, rng.choice(["north", "south"])
                zone = raised.get(key, (0, ""))[1]
                changes.append({"id": key, "level": 5 if zone else 50, "zone": zone, "ts": START_MS + step * 1000})
            publish(cluster, changes)
            wait_until(lambda: processed(api) == [count + 30 * step] * 2, 60, "the inputs")
            if step == 0:
                ids = {(a["pipeline"], a["key"]): a["id"] for a in api.get("alarms?limit=1000").json["alarms"]}
            query = list(cursors)[step // 3 % 3]
            ranks = sorted(
                (-since, ids[pipeline, key], key, zone)
                for pipeline in "ab"
                for key, (since, zone) in raised.items()
                if query in ("", f"search={zone}", f"key={key}")
            )
            text, last = cursors[query] or ("", ())
            rest = [rank for rank in ranks if rank > last]
            page = api.get(f"alarms?limit=25&{query}{text}").json
            listed = [(a["id"], a["key"], a["labels"]["zone"]) for a in page["alarms"]]
            assert listed == [rank[1:] for rank in rest[:25]]
            assert (page["total"], page["next"] is not None) == (len(ranks), len(rest) > 25)
            assert [c["active"] for c in page["counts"]] == [len(raised)] * 2
            cursors[query] = page["next"] and (f"&cursor={page['next']}", (*rest[24][:2], count))
        wait_total(cluster, len(raised), "pipeline=a")
        cluster.workers[0].api.post(f"{taken.json['pipeline_id']}/restore", taken.body).require_success()
        assert sorted(a["key"] for a in cli_alarms(cluster, "--pipeline", "a")) == sorted(saved)


def test_blind_keys_are_listed_until_an_event_is_judged():
    def blind(query=""):
        return sorted(str(b["key"]) for b in cluster.api().get(f"alarms{query}").json["blind"])

    with Cluster(coordinators=1, workers=1) as cluster:
        cluster.add_mqtt_connector()
        cluster.deploy("g", {"p": {"source": low_level(), "replicas": 2, "partition_key": "id"}})
        publish(cluster, [{"id": key} for key in ["renamed", "x" * 20000, "\x1b"] * 10 + ["nine"] * 9])
        wait_until(lambda: blind() == ["\x1b", "(too large to show)", "renamed"], 60, "the blind keys")
        assert (blind("?key=renamed"), blind("?search=NAMED"), blind("?alarm=Other")) == (["renamed"], ["renamed"], [])
        for result in perun(cluster, "get", "alarms"), perun(cluster, "doctor"):
            assert result.returncode == 0 and "renamed" in result.stdout and "\x1b" not in result.stdout, result.stdout
        set_levels(cluster, ["renamed", "\x1b"], 50)
        wait_until(lambda: blind() == ["(too large to show)"], 60, "the judged keys to leave")
        for _ in range(10):
            publish(cluster, [{"id": key} for key in range(1600)])
        wait_until(lambda: len(json.loads(perun(cluster, "get", "alarms", "-o", "json").stdout)["blind"]) == 1000)


def test_only_missing_pipelines_with_alarms_are_named_and_viewers_see_no_events(tmp_path):
    keys = tmp_path / "keys"
    keys.write_text(json.dumps({"keys": [{"key": role, "role": role} for role in ("admin", "viewer")]}))
    flags = ["--api-keys", str(keys), "--ping-misses", "1000"]
    with Cluster(coordinators=1, workers=2, key="admin", coordinator_flags=flags) as cluster:
        cluster.add_mqtt_connector()
        cluster.deploy("g", {"p": low_level(), "plain": PLAIN})
        publish(cluster, [{"id": 1, "level": 1, "zone": "north", "patient": "Patient4711"}])
        [alarm] = wait_total(cluster, 1)["alarms"]
        viewer = Api(cluster.api().url, "viewer")
        assert alarm["event"]["patient"] == "Patient4711"
        for path in "alarms", f"alarms/{alarm['id']}":
            assert b"north" in viewer.get(path).body and b"Patient" not in viewer.get(path).body
        assert viewer.get("alarms?search=Patient").json["total"] == 0
        assert viewer.delete(f"alarms/{alarm['id']}").status == 403

        for worker in cluster.workers:
            worker.process.freeze()
        assert [(u["group"], u["pipeline"]) for u in viewer.get("alarms").json["unavailable"]] == [("g", "p")]
        for worker in cluster.workers:
            worker.kill()
        result = perun(cluster, "get", "alarms", "--api-key", "viewer")
        assert result.returncode == 1 and result.stderr.startswith("perun get: the alarms of g/p are missing: ")
        assert cluster.api().delete(f"alarms/{alarm['id']}").status == 502


def test_removal_of_any_key_survives_a_takeover_and_a_journal_replay(tmp_path):
    """The sink is down, so the standby and the replay must compute the `removed` outputs themselves."""
    status = [503]
    cluster = stateful.with_state_dirs(Cluster(coordinators=1, workers=2), tmp_path)
    with Webhook(lambda _: status[0]) as web, cluster:
        cluster.add_connector("web", "http", {"url": web.url})
        stateful.deploy(cluster, low_level("web"))
        primary, standby = stateful.pair(cluster)
        keys = [*ODD_KEYS, "stays"]
        set_levels(cluster, keys, 5, zone="nul\0")
        ids = {json.dumps(a["key"]): a["id"] for a in wait_total(cluster, len(keys))["alarms"]}
        assert ids.keys() == set(map(json.dumps, keys))
        assert [cluster.api().get(f"alarms/{ids[json.dumps(key)]}").json["key"] for key in keys] == keys

        def remove(some):
            for key in some:
                result = perun(cluster, "delete", "alarm", ids[json.dumps(key)])
                assert result.returncode == 0 and result.stdout.endswith("] of g/p: removed\n"), result

        remove(ODD_KEYS[::2])
        primary.kill()
        wait_total(cluster, len(ODD_KEYS[1::2]) + 1)
        stateful.wait_moved(cluster, primary.id)
        remove(ODD_KEYS[1::2])
        standby.kill()
        standby.start()
        assert [a["key"] for a in wait_total(cluster, 1)["alarms"]] == ["stays"]
        assert cluster.api().delete(f"alarms/{ids['7']}").json["code"] == "alarm_not_found"

        status[0] = 200
        expected = [(key, "raised") for key in keys] + [(key, "removed") for key in ODD_KEYS[::2] + ODD_KEYS[1::2]]
        wait_until(lambda: len(web.events()) >= len(expected), 60, "the outputs")

        def by_key(pairs):
            return sorted(((json.dumps(key), transition) for key, transition in pairs), key=lambda pair: pair[0])

        assert by_key((e.get("key"), e["transition"]) for e in web.events()) == by_key(expected)

        assert perun(cluster, "pause", "g").returncode == 0
        wait_total(cluster, 1)
        assert "paused" in perun(cluster, "delete", "alarm", ids['"stays"']).stderr
