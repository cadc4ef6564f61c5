"""Error messages can quote event data, which only operators may see."""
import json
import re
import time
import urllib.request

from tests.harness.cli import perun
from tests.harness.cluster import Api, Cluster
from tests.harness.nats import JetStream
from tests.harness.payloads import sparkplug
from tests.harness.postgres import Postgres
from tests.harness.process import ROOT, wait_until
from tests.harness.sink_scene import SinkScene
from tests.harness.webhook import Webhook

DATA, HIDDEN = "Patient4711", "the details require an operator key"
FROM = 'stream S = E.from(mq, topic: "in")'
RULES = {
    "rejected": FROM + '.to(web, path: "/400")',
    "retried": FROM + '.to(web, path: "/503")',
    "direct": FROM + '.to(web, path: "/503")',
    "row": FROM + '.emit(n: name).to(db, table: "numbers")',
    "query": f'stream T = Row.from(db, query: "SELECT name::int FROM names")\n{FROM}.lookup(T, name)',
    "subject": FROM + '.to(log, topic: "nowhere.${name}")',
    "point": FROM + '.to(mq, topic: "out", format: "influx", measurement: "#" + name)',
    "codec": 'stream S = E.from(mq, topic: "spBv1.0/#", format: "sparkplug")',
}
SETTINGS = {"direct": {"feed": "none"}}


def read_stream(api, path, until):
    request, text = urllib.request.Request(api.url + api.prefix + path, headers={"x-api-key": api.key}), ""
    deadline = time.monotonic() + 60
    with urllib.request.urlopen(request, timeout=60) as stream:
        while until not in text or not text.endswith("\n\n"):
            assert time.monotonic() < deadline, f"{path} has not sent {until}"
            text += next(stream).decode()
    return text


def test_only_operators_see_the_event_data_in_errors(tmp_path):
    keys = tmp_path / "keys"
    keys.write_text(json.dumps({"keys": [{"key": role, "role": role} for role in ("admin", "operator", "viewer")]}))
    cluster = Cluster(coordinators=1, workers=1, key="admin", coordinator_flags=["--api-keys", str(keys)])
    web = Webhook(lambda request: (int(request.path[1:]), {}, request.body.decode() + "\\"))
    with web, Postgres() as db, JetStream(tmp_path) as log, cluster, SinkScene(cluster) as scene:
        operator, viewer = (Api(scene.api.url, key) for key in ("operator", "viewer"))
        db.admin("GRANT CREATE ON SCHEMA public TO perun")
        db.sql(f"CREATE TABLE numbers (n int); CREATE TABLE names AS SELECT '{DATA}' AS name")
        cluster.add_mqtt_connector()
        scene.put_connector("web", "http", {"url": web.url, "reject_status": "400"})
        scene.put_connector("db", "postgres", db.params(sslmode="disable"))
        scene.put_connector("log", "nats", log.params())
        pipelines = [{"name": name, "source": source, **SETTINGS.get(name, {})} for name, source in RULES.items()]
        operator.put("pipeline-groups/g?wait=0", {"pipelines": pipelines}).require_success()

        def pipelines_with(api, text):
            return {c["pipeline"] for c in api.get("conditions").json["conditions"] if text in str(c)}

        def provoke():
            scene.publish({"quote": '"\\', "name": DATA}, "in")
            scene.client.publish(*sparkplug("NDATA/n", {"name": DATA, "int": 1}), qos=1)
            if missing := set(RULES) - pipelines_with(operator, DATA):
                raise ValueError(missing)
            return DATA in str(operator.get("events?limit=1000").json)

        wait_until(provoke, 60, "the errors", every=0.5)
        routes = re.findall(
            r'GET, CLUSTER "/(.*)", VIEWER, (?!ROUTE_LOCAL)', (ROOT / "coordinator/api/routes.def").read_text()
        )
        names = {"group": "g", "name": "web", "node_id": 1}
        paths = {route.format(id=i, pipeline=p, **names) for route in routes for i in ("g", "w1") for p in RULES}
        seen = {path: str(viewer.get(path).json) for path in paths}
        seen["stream"] = read_stream(viewer, "events/stream?since=0&counters=true", "event: counters")
        seen["trace"] = read_stream(viewer, "pipelines/g/direct/trace", "event: waiting")
        seen["doctor"] = perun(cluster, "doctor", "--api-key", "viewer").stdout
        for url in viewer.url, cluster.workers[0].api.url:
            seen.update({url + path: Api(url).get(path).body.decode() for path in ("/metrics", "/health", "/readyz")})
        assert [path for path, text in seen.items() if DATA in text] == []
        assert [path for path in ("events", "stream", "trace", "doctor") if HIDDEN not in seen[path]] == []
        assert pipelines_with(viewer, f"400 Bad Request; {HIDDEN}") == {"rejected"}
        assert pipelines_with(viewer, f"SQLSTATE 22P02; {HIDDEN}") == {"row", "query"}
