"""Tests `perun export`, and the deployment of .vpl files without a spec."""
import json
import re
import subprocess

import pytest
import yaml

from tests.harness.cli import perun
from tests.harness.cluster import Cluster
from tests.harness.process import ROOT
from tests.process.state.pause_test import run

RULE = "stream Hot = Reading.where(t > 80)\n"


@pytest.fixture(scope="module")
def cluster():
    with Cluster(coordinators=3, workers=1) as running:
        running.add_mqtt_connector(username="no", password="s3cret-1")
        running.add_mqtt_connector("unused")
        yield running


def exported(cluster, *argv):
    return yaml.safe_load(run(cluster, "export", "--strong", *argv))


def write_rule_with_imports(folder, port):
    (folder / "lib").mkdir()
    (folder / "lib/assets.csv").write_bytes("id,site\r\n1,Köln\r\n".encode())
    (folder / "lib/broker.vpl").write_text(
        f'connector own = mqtt(host: "127.0.0.1", port: {port}, username: "u", password: "s3cret-2")'
    )
    (folder / "lib/assets.vpl").write_text('import "broker.vpl"\ntable Asset = csv("assets.csv")\n')
    (folder / "sites.vpl").write_text(
        '/*\nimport "missing.vpl" */\nimport "lib/assets.vpl"\nimport "lib/broker.vpl" as again\n'
        'stream Sites = R.from(mq, topic: "in").lookup(Asset, id).emit(site: Asset.site).to(own, topic: "out")\n'
        'stream Daily = Sites.window(1d, zone: "Europe/Berlin").aggregate(n: count())\n'
    )
    return folder / "sites.vpl"


def test_an_export_applies_without_a_change(cluster, tmp_path):
    rule = write_rule_with_imports(tmp_path, cluster.broker.port)
    assert run(cluster, "apply", rule) == "group sites: created, running\n"
    sources = [RULE + "\n\n", " \t" + RULE + "# \u0085 \u2028 \U0001f525 ", RULE.strip() + " # a: b", "\n " + RULE]
    settings = {"replicas": 2, "partition_key": "true", "state": {"disk": "off", "wait": 5}}
    spec = {
        "name": "123",
        "pipelines": [{"name": f"p{n}", "source": source, **settings} for n, source in enumerate(sources)],
        "routes": [{"from_pipeline": "_external", "to_pipeline": "p1", "event_types": ["*"]}],
        "dead_letter": {"connector": "mq", "topic": "dead"},
    }
    cluster.api().post("pipeline-groups", spec).require_success()
    assert exported(cluster, "123")["groups"] == [spec]
    assert list(exported(cluster, "sites")["groups"][0]["pipelines"][0]["files"]) == ["lib/assets.csv"]
    for group in ("123", "sites"):
        assert [connector["name"] for connector in exported(cluster, group)["connectors"]] == ["mq"]
    for flags in ([], ["-o", "json"]):
        manifest = run(cluster, "export", *flags)
        assert "s3cret" not in manifest and manifest.count("***") == 2 and "unused" in manifest
        for command in ("diff", "apply"):
            result = perun(cluster, command, "-", stdin=manifest)
            assert result.returncode == 0 and all("up to date" in line for line in result.stdout.splitlines()), result

    # The actual secrets are still stored after an edited export is applied.
    assert perun(cluster, "apply", "-", stdin=manifest.replace("n: count", "m: count")).returncode == 0
    rule.write_text(rule.read_text().replace("n: count", "m: count"))
    assert run(cluster, "apply", rule) == "group sites: up to date, running\n"
    connector = json.loads(manifest.replace("***", "s3cret-1"))["connectors"][0]
    assert cluster.api().post("connectors", connector).status == 200
    copy = perun(
        cluster, "apply", "-", stdin=manifest.replace('"sites"', '"copy"').replace('"name":"mq"', '"name":"mq2"')
    )
    assert copy.returncode == 1 and "no stored value to keep" in copy.stderr and "E034" in copy.stderr, copy
    assert "There is no pipeline group 'copy'" in perun(cluster, "export", "copy").stderr


def test_errors_are_located_in_the_original_files(cluster, tmp_path):
    (tmp_path / "lib.vpl").write_text("\n\n\nstream A = R.where(abz(x))")
    (tmp_path / "bad.vpl").write_text('#\nimport "lib.vpl"\nstream B = R.where(abz(y))\n')
    errors = perun(cluster, "apply", tmp_path / "bad.vpl").stderr
    assert re.findall(r"(\w+\.vpl:\d+:\d+): error", errors) == ["lib.vpl:4:20", "bad.vpl:3:20"], errors
    (tmp_path / "lib.vpl").unlink()
    assert "bad.vpl:2:1: cannot import `lib.vpl`" in perun(cluster, "apply", tmp_path / "bad.vpl").stderr


@pytest.mark.parametrize("client", ["perun", "curl"])
def test_a_program_replaces_only_the_program_of_its_group(cluster, tmp_path, client):
    follower = next(node for node in cluster.coordinators if node is not cluster.leader())
    curl = re.search("^curl .*", (ROOT / "docs/how-to/deploy-rules.md").read_text(), re.M)[0]

    def deploy(source):
        (tmp_path / "rule.vpl").write_text(source)
        if client == "perun":
            return perun(cluster, "apply", tmp_path / "rule.vpl").stderr
        command = curl.replace("http://127.0.0.1:9100", follower.url)
        return subprocess.run(command, shell=True, cwd=tmp_path, capture_output=True, text=True, check=True).stdout

    deploy(RULE)
    assert exported(cluster, "rule")["groups"][0]["pipelines"] == [{"name": "rule", "source": RULE}]
    pipeline = {"name": "p", "source": RULE, "replicas": 2}
    cluster.api().put("pipeline-groups/rule", {"pipelines": [pipeline]}).require_success()
    deploy(RULE + "# Edited")
    assert exported(cluster, "rule")["groups"][0]["pipelines"] == [pipeline | {"source": RULE + "# Edited"}]
    assert "did you mean `where`" in deploy(RULE.replace("where", "wher"))
    cluster.api().put("pipeline-groups/rule", {"pipelines": [pipeline, pipeline | {"name": "q"}]}).require_success()
    assert "has several pipelines" in deploy(RULE)
    if client == "curl":
        curl = curl.replace("pipeline-groups/rule", "pipelines/rule/q")
        deploy(RULE + "# Alone")
        edited = pipeline | {"name": "q", "source": RULE + "# Alone"}
        assert exported(cluster, "rule")["groups"][0]["pipelines"] == [pipeline, edited]
    assert cluster.api().delete("pipeline-groups/rule").status == 200
