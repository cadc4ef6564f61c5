"""Tests that workers check an edit before it is stored (ADR 20). See also tests/api/checkers_test.py."""
import json
import subprocess

import pytest

from tests.harness.broker import Bridge, Broker
from tests.harness.cli import perun
from tests.harness.cluster import Cluster
from tests.harness.postgres import PASSWORD, Postgres
from tests.harness.process import free_port, wait_until
from tests.harness.site import Site, rule
from tests.harness.strict_proxy import StrictProxy

SECRET = "a-password-from-the-environment"


@pytest.fixture
def site():
    """The workers have no API key, and still use their secrets in a check."""
    with Cluster(coordinators=1, workers=2, env={"PERUN_SECRET_MQ": SECRET}) as cluster, Site(cluster) as made:
        cluster.add_mqtt_connector()
        yield made


def failures(response):
    assert (response.status, response.json["code"]) == (422, "check_failed"), response
    assert SECRET not in response.body.decode() and PASSWORD not in response.body.decode()
    found = {failure["pipeline"]: failure["error"] for failure in response.json["failures"]}
    assert all(f"'{name}'" in response.json["error"] and text in response.json["error"] for name, text in found.items())
    return found


def put_connector(site, name, kind, query="", **params):
    spec = {"name": name, "connector_type": kind, "params": {key: str(value) for key, value in params.items()}}
    return site.api.put(f"connectors/{name}?allow_duplicates=true{query}", spec)


def put_group(site, programs, query="wait=0"):
    return site.put_group(programs, f"allow_duplicates=true&{query}")


def version(site):
    return site.api.get("pipeline-groups/g").json["version"]


def locked_broker(folder):
    passwords = folder / "passwords"
    subprocess.run(["mosquitto_passwd", "-b", "-c", passwords, "perun", SECRET], check=True)
    return Broker(folder, extra=f"allow_anonymous false\npassword_file {passwords}", name="locked")


def test_refused_edits_change_nothing(site, tmp_path):
    broker, proxy = locked_broker(tmp_path).start(), StrictProxy(site.cluster.broker.port).open()
    login = {"port": str(broker.port), "username": "perun"}
    proxy.forbidden = {"secret"}
    site.cluster.add_mqtt_connector("strict", port=str(proxy.port))
    site.cluster.add_mqtt_connector("down", port=str(free_port()))
    site.cluster.add_mqtt_connector("wrong", **login, password=PASSWORD)
    site.cluster.add_mqtt_connector("right", **login, password="env:PERUN_SECRET_MQ")
    site.cluster.add_mqtt_connector("unset", password="env:PERUN_SECRET_UNSET", username="perun")
    site.cluster.add_mqtt_connector("no_ca", ca_file=str(tmp_path / "missing.crt"))
    causes = {
        "down": "connection refused; correct the address",
        "wrong": "not authorized; correct the connector's settings",
        "unset": "PERUN_SECRET_UNSET is not set",
        "no_ca": "missing.crt",
        "filter": 'refuses the filter "secret"',
    }
    names = [*causes, "right"]
    site.deploy(**{name: rule(name, source="strict") for name in names})
    site.publish()
    site.check(*names)
    epochs = {name: site.placement(name)["epoch"] for name in names}

    edits = {name: f'stream Z = E.from(strict, topic: "in/x").to({name}, topic: "z")' for name in names}
    edits["filter"] = rule("filter", "secret", source="strict")
    found = failures(put_group(site, edits, "wait=0&allow_state_reset=true"))
    assert set(found) == set(causes) and all(cause in found[name] for name, cause in causes.items()), found
    response = site.put(
        "right", rule("right", source="strict"), "allow_duplicates=true", worker_selector={"zone": "nowhere"}
    )
    assert "matches the new worker_selector" in failures(response)["right"]
    found = failures(put_connector(site, "strict", "mqtt", host="127.0.0.1", port=free_port()))
    assert set(found) == {f"g/{name}" for name in names}

    assert version(site) == 1 and site.api.get("connectors/strict").json["params"]["port"] == str(proxy.port)
    assert epochs == {name: site.placement(name)["epoch"] for name in names}
    site.publish()
    site.check(*names)
    assert site.put("right", edits["right"], "wait=9&allow_state_reset=true").status == 200
    broker.stop()


def test_outage_at_an_unchanged_address_refuses_nothing(site, tmp_path):
    broker = locked_broker(tmp_path).start()
    login = {"host": "127.0.0.1", "port": broker.port, "username": "perun"}
    site.cluster.add_mqtt_connector("far", port=str(broker.port), username="perun", password=SECRET)
    site.deploy(a=rule("a", source="far"))
    assert "not authorized" in failures(put_connector(site, "far", "mqtt", **login, password=PASSWORD))["g/a"]
    broker.process.terminate()
    assert put_connector(site, "far", "mqtt", "&wait=0", **login, password="env:PERUN_SECRET_MQ").status == 200
    assert site.put("a", rule("a", "other/x", source="far"), "wait=0&allow_duplicates=true").status == 200
    broker.start()
    wait_until(lambda: (site.placement("a")["status"], site.placement("a")["version"]) == ("Running", 2))
    broker.stop()


def test_apply_and_rollback_report_a_refusal_and_can_skip_the_check(site, tmp_path):
    bridge = Bridge(site.cluster.broker.port).open()
    site.cluster.add_mqtt_connector("far", port=str(bridge.port))
    site.deploy(a=rule("a", sink="far"))
    site.add("a")
    bridge.cut()
    spec = tmp_path / "g.json"
    spec.write_text(json.dumps({"name": "g", "pipelines": [{"name": "a", "source": rule("a", sink="far")}]}))
    for command in (["rollback", "g"], ["apply", spec]):
        before = version(site)
        result = perun(site.cluster, *command)
        assert result.returncode == 1 and version(site) == before
        assert "Pipeline 'a': connector \"far\"" in result.stderr and "--skip-check" in result.stderr, result.stderr
    result = perun(site.cluster, "rollback", "g", "--skip-check", "--wait", "0")
    assert result.returncode == 0 and version(site) == 3, result.stderr


def test_tables_of_many_pipelines_are_checked_on_one_connection_per_worker(site):
    def programs(tables):
        return {
            f"p{n}": f'stream S = E.from(mq, topic: "in/x").emit(seq).to({sink})'
            for n, sink in enumerate(f'db, table: "{table}"' if table else 'mq, topic: "x"' for table in tables)
        }

    def sessions():
        return sum("application_name=perun" in line for line in db.process.lines)

    with Postgres(("fsync=off", "log_connections=on")) as db:
        db.sql("".join(f"CREATE TABLE t{n} (seq int);" for n in range(20)) + "CREATE TABLE other (sep int)")
        site.cluster.add_connector("db", "postgres", {key: str(value) for key, value in db.params().items()})
        site.deploy(**programs([None] * 20))
        tables = [f"t{n}" for n in range(20)]
        found = failures(put_group(site, programs(["absent", *tables[1:-1], "other"])))
        assert set(found) == {"p0", "p19"} and 'table "absent" does not exist; create it' in found["p0"]
        assert 'no writable column "seq"; did you mean "sep"?' in found["p19"]
        assert wait_until(sessions) <= len(site.cluster.workers)

        assert put_group(site, programs([*tables[:2], *[None] * 18]), "wait=9").status == 200
        site.cluster.wait_running()
        found = failures(put_connector(site, "db", "postgres", **db.params(password="wrong")))
        assert set(found) == {"g/p0", "g/p1"} and "FATAL:  password authentication failed" in found["g/p0"]
        found = failures(put_connector(site, "db", "postgres", **db.params(database="template1")))
        assert 'table "t1" does not exist' in found["g/p1"]
        # Neither a table that is already missing nor an outage blocks a new password.
        db.admin("DROP TABLE t0; ALTER USER perun PASSWORD 'second'")
        assert put_connector(site, "db", "postgres", "&wait=0", **db.params(password="second")).status == 200
        db.stop()
        assert put_connector(site, "db", "postgres", "&wait=0", **db.params(password="third")).status == 200


def test_worker_without_a_key_checks_only_for_its_cluster(site):
    worker = site.cluster.workers[0].api
    assert worker.post("/api/v1/check", {"edits": []}).status == 403
    assert worker.post("/api/v1/check", {"edits": [], "cluster_id": "other"}).status == 403
    cluster_id = site.api.get("/health").json["cluster_id"]
    assert worker.post("/api/v1/check", {"edits": [], "cluster_id": cluster_id}).json["complete"]
