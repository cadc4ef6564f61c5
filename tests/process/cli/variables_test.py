"""Tests the environment variables in connector files."""
import itertools
import json

import pytest

from tests.harness.cli import perun
from tests.harness.cluster import Cluster
from tests.harness.process import wait_until
from tests.harness.run_process import RunProcess

CONNECTORS = """# ${UNSET} in a comment is ignored.
connectors:
  - name: plant
    connector_type: mqtt
    params:
      host: ${HOST:-127.0.0.1}
      port: ${PORT}
"""
RULE = 'stream S = E.from(plant, topic: "in").to(plant, topic: "out/${ID}")\n'


@pytest.fixture(scope="module")
def cluster():
    with Cluster(coordinators=1, workers=1) as running:
        yield running


def apply_descriptions(cluster, descriptions, **variables):
    """Applies one connector for each description. A description accepts any text."""
    connectors = [
        {"name": f"c{n}", "connector_type": "console", "params": {}, "description": description}
        for n, description in enumerate(descriptions)
    ]
    spec = json.dumps({"connectors": connectors})
    return perun(cluster, "apply", "--skip-check", "-", stdin=spec, variables=variables)


def stored(cluster, count):
    return [cluster.api().get(f"connectors/c{n}").json["description"] for n in range(count)]


def test_forms_are_expanded_once_and_exports_restore_them(cluster):
    hostile = '", "name": "x\\ #: ${A} $${'
    forms = {
        "${A}/${A_2}": "a/007",
        "<${EMPTY}>": "<>",
        "${UNSET:-d} ${EMPTY:-d} ${A:-d} <${UNSET:-}>": "d d a <>",
        "${UNSET:-${A}} ${A:-${UNSET}} ${UNSET:-t/${key}/u}}": "a a t/${key}/u}",
        "${key} ${Key} ${topic(1)} $A $SYS $$ ${": "${key} ${Key} ${topic(1)} $A $SYS $$ ${",
        "$${A} $${key} $$${A} $$$${A} $${A-": "${A} ${key} $a $${A} ${A-",
        "${HOSTILE}": hostile,
    }
    result = apply_descriptions(cluster, forms, A="a", A_2="007", EMPTY="", HOSTILE=hostile)
    assert result.returncode == 0 and stored(cluster, len(forms)) == list(forms.values()), result
    text = "|".join(map("".join, itertools.product(["$", "$$", "$$$"], ["{A}", "{a}", "{ A", "A"])))
    assert apply_descriptions(cluster, ["${TEXT}"], TEXT=text).returncode == 0
    for command in (["export"], ["export", "-o", "json"], ["get", "connectors", "-o", "json"]):
        result = perun(cluster, "diff", "-", stdin=perun(cluster, *command).stdout, variables={"A": "a"})
        assert result.returncode == 0, result


def test_errors_name_the_field_and_the_fix(cluster):
    malformed = "${A ${A-d} ${A:?d} ${A:-d ${A.b} ${#A} ${1A} ${A:-${B+}}".split() + ["${ A }", "${A:-" * 99 + "}" * 99]
    errors = {
        "${UNSET}": "the variable UNSET is not set. Set it, or write ${UNSET:-default}",
        "${PERUN_SECRET_X}": "PERUN_SECRET_X is a secret",
        "${LATIN}": "must be UTF-8",
        **dict.fromkeys(malformed, "must have the form ${NAME} or ${NAME:-default}"),
    }
    for form, message in errors.items():
        result = apply_descriptions(cluster, ["changed", form], A="a", PERUN_SECRET_X="s3cret", LATIN="\udce4")
        assert result.returncode == 1 and "connector c1, field description: " in result.stderr, (form, result)
        assert message in result.stderr and "s3cret" not in result.stderr and result.stdout == "", (form, result)
    for unquoted in ("connectors:\n- params: {port: ${PORT}}", '{"connectors": [{"params": {"port": ${PORT}}}]}'):
        assert "in quotes" in perun(cluster, "apply", "-", stdin=unquoted).stderr


def test_init_writes_its_broker_literally(cluster, tmp_path):
    url = "ws://127.0.0.1:1/${PATH}"
    assert perun(cluster, "init", tmp_path / "site", "--broker", url).returncode == 0
    spec = (tmp_path / "site/connectors.yaml").read_text().replace("plant", "literal")
    assert perun(cluster, "apply", "--skip-check", "-", stdin=spec).returncode == 0
    assert url in cluster.api().get("connectors/literal").json["params"].values()


@pytest.fixture
def folder(tmp_path):
    (tmp_path / "site").mkdir()
    (tmp_path / "site/connectors.yaml").write_text(CONNECTORS)
    (tmp_path / "site/rule.vpl").write_text(RULE)
    return tmp_path / "site"


def offline(command):
    return {} if command[0] in ("apply", "diff") else {"PERUN_SERVER": ""}


def test_every_command_expands_the_variables_or_fails(cluster, folder):
    port = {"PORT": str(cluster.broker.port)}
    (folder / "rule.evt").write_text('E { ID: "a" }\n')
    (folder / "group.yaml").write_text(json.dumps({"name": "inline", "pipelines": [{"name": "p", "source": RULE}]}))
    commands = [
        ["check", folder],
        ["simulate", folder / "rule.vpl", folder / "rule.evt", "--connectors", folder],
        ["test", folder, "--update", "--connectors", folder],
        ["apply", folder],
        ["diff", folder],
    ]
    for command in commands:
        result = perun(cluster, *command, variables=offline(command))
        assert result.returncode == 1 and "connectors.yaml: connector plant, field port" in result.stderr, result
    assert cluster.api().get("pipeline-groups").json["total"] == 0
    for command in commands:
        result = perun(cluster, *command, variables=port | offline(command))
        assert result.returncode == 0, result
    assert cluster.api().get("connectors/plant").json["params"] == {"host": "127.0.0.1", "port": port["PORT"]}


def test_a_site_without_its_variable_keeps_the_connector_and_prunes_nothing(cluster, folder):
    port = str(cluster.broker.port)
    (folder / "second.vpl").write_text(RULE.replace("out/", "second/"))
    with RunProcess(folder.parent, "site", env={"PORT": port}):
        pass
    (folder / "second.vpl").unlink()
    with RunProcess(folder.parent, "site", "--prune") as site:
        wait_until(lambda: "PORT is not set" in site.api.get("conditions").body.decode(), what="the condition")
        assert site.api.get("connectors/plant").json["params"]["port"] == port
        for name in ("rule", "second"):
            wait_until(lambda name=name: site.api.get(f"pipelines/site/{name}").json["status"] == "Running")
