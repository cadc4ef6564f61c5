"""What docker/monitoring shows and alerts on exists: names, labels, data source and targets; and the dashboard is one that Grafana takes."""
import json
import re
import subprocess

import pytest

from tests.api.metrics_test import COORDINATOR, WORKER, expected
from tests.harness.process import ROOT

MONITORING = ROOT / "docker/monitoring"
OF_TARGETS = {"instance", "job"}         # labels that Prometheus adds to every series
FUNCTIONS = {"sum", "max", "min", "rate", "increase", "histogram_quantile", "by", "without", "and", "or", "unless", "on", "time"}
KINDS = {"stat", "timeseries", "gauge", "bargauge", "table"}
GRID_WIDTH = 24


def rules():
    """(name, expression) of the rules; a record's name has colons."""
    text = (MONITORING / "rules.yml").read_text()
    return re.findall(r"- (?:record|alert): (\S+)\n\s+expr: (.+)\n", text)


def dashboard():
    return json.loads((MONITORING / "grafana/dashboards/perun.json").read_text())


def expressions():
    panels = [(f"panel {p['title']}", t["expr"]) for p in dashboard()["panels"] for t in p["targets"]]
    return panels + [(f"rule {name}", expression) for name, expression in rules()]


def known():
    """name as it is asked for -> labels."""
    found = {"up": set(), "perun_certificate_expiry_timestamp_seconds": {"use"}}         # the latter: tests/process/tls_test.py
    for name, (labels, buckets) in {**expected(COORDINATOR), **expected(WORKER)}.items():
        if buckets is None:
            found[name] = set(labels)
        else:
            found.update({f"{name}_bucket": {*labels, "le"}, f"{name}_sum": set(labels), f"{name}_count": set(labels)})
    for name, expression in rules():
        if ":" in name:
            found[name] = set(re.findall(r"\w+", re.search(r"by \(([^)]*)\)", expression)[1])) - {"le"}
    return found


@pytest.mark.parametrize("where, expression", expressions(), ids=lambda v: v if " " in v and len(v) < 60 else "")
def test_an_expression_asks_for_what_is_there(where, expression):
    names = known()
    assert expression.count("(") == expression.count(")") and expression.count("{") == expression.count("}")
    matched = set(re.findall(r"(\w+)\s*[=!]~?\"", expression))
    grouped = set(re.findall(r"\w+", " ".join(re.findall(r"\b(?:by|without) \(([^)]*)\)", expression))))
    bare = re.sub(r"\{[^}]*\}|\[[^\]]*\]|\b(?:by|without) \([^)]*\)|\"[^\"]*\"", " ", expression)
    asked = set(re.findall(r"[a-zA-Z_][\w:]*", bare)) - FUNCTIONS
    assert asked and asked <= set(names), f"{where} asks for {sorted(asked - set(names))}"
    labels = set.union(OF_TARGETS, *(names[n] for n in asked))
    assert matched | grouped <= labels, f"{where}: {sorted((matched | grouped) - labels)} is no label of {sorted(asked)}"


def test_the_rules_are_all_read():
    """The expression above finds each of them."""
    assert len(rules()) == len(re.findall(r"^\s+- (?:record|alert):", (MONITORING / "rules.yml").read_text(), re.M)) > 5


RUNBOOK = ["Users", "Seen by", "First", "Then", "Never", "Drill"]


def test_each_alert_has_its_runbook_in_the_one_form():
    """And it names what proves it, which exists; there is no runbook without an alert."""
    text = (MONITORING / "rules.yml").read_text()
    linked = dict(re.findall(r"- alert: (\w+)\n(?:(?!\s+- ).*\n)*?\s+runbook: docs/runbooks\.md#(\w+)\n", text))
    alerts = re.findall(r"- alert: (\w+)", text)
    sections = dict(re.findall(r"^## (\w+)\n(.*?)(?=^## )", (ROOT / "docs/runbooks.md").read_text(), re.M | re.S))
    assert {name: name.lower() for name in alerts} == linked and set(alerts) == set(sections)
    listed = subprocess.run([ROOT / "tests/drills/run", "list"], capture_output=True, text=True, check=True).stdout
    drills = set(re.findall(r"^(\S+) +n +\d", listed, re.M))
    for name, section in sections.items():
        assert re.findall(r"^- \*\*(.+?):\*\* \S", section, re.M) == RUNBOOK, name
        proofs = re.findall(r"`(.+?)`", section.rsplit("**Drill:**", 1)[1])
        assert proofs and all(proof in drills or (ROOT / proof).exists() for proof in proofs), (name, proofs)


def test_an_alert_on_one_of_many_says_which():
    text = (MONITORING / "rules.yml").read_text()
    for expression, summary in re.findall(r"- alert: \w+\n\s+expr: (.+)\n(?:(?!\s+- ).*\n)*?\s+summary: \"(.+)\"", text):
        for label in re.findall(r"\w+", "".join(re.findall(r"\bby \(([^)]*)\)", expression))):
            assert label == "le" or f"$labels.{label} " in summary, (label, summary)


def test_the_dashboard_is_one_that_grafana_takes():
    board = dashboard()
    source = re.search(r"uid: ([\w-]+)", (MONITORING / "grafana/provisioning/datasources/prometheus.yml").read_text())[1]
    assert board["uid"] and board["title"] and isinstance(board["schemaVersion"], int)
    ids = [p["id"] for p in board["panels"]]
    assert len(ids) == len(set(ids)) > 0
    taken = {}
    for panel in board["panels"]:
        assert panel["type"] in KINDS and panel["title"] and panel["targets"], panel["title"]
        assert {panel["datasource"]["uid"], *(t["datasource"]["uid"] for t in panel["targets"])} == {source}
        assert len({t["refId"] for t in panel["targets"]}) == len(panel["targets"]), panel["title"]
        at = panel["gridPos"]
        assert at["w"] > 0 and at["h"] > 0 and at["x"] >= 0 and at["x"] + at["w"] <= GRID_WIDTH, panel["title"]
        for cell in [(x, y) for x in range(at["x"], at["x"] + at["w"]) for y in range(at["y"], at["y"] + at["h"])]:
            assert cell not in taken, f"{panel['title']} lies on {taken[cell]}"
            taken[cell] = panel["title"]


def test_what_is_provisioned_is_what_the_compose_file_mounts():
    compose = (ROOT / "docker/docker-compose.yml").read_text()
    provider = (MONITORING / "grafana/provisioning/dashboards/perun.yml").read_text()
    path = re.search(r"path: (\S+)", provider)[1]
    assert f"./monitoring/grafana/dashboards:{path}:ro" in compose
    assert "./monitoring/grafana/provisioning:/etc/grafana/provisioning:ro" in compose
    source = (MONITORING / "grafana/provisioning/datasources/prometheus.yml").read_text()
    host = re.search(r"url: \"http://([\w-]+):9090\"", source)[1]
    services = set(re.findall(r"^  ([\w-]+):$", compose, re.M))
    assert host in services
    targets = set(re.findall(r"\"([\w-]+):(\d+)\"", (MONITORING / "prometheus.yml").read_text()))
    nodes = {(s, "9100") for s in services if s.startswith("coordinator-") and "-data" not in s} | {(s, "9000") for s in services if s.startswith("worker-")}
    assert targets == nodes and len(nodes) == 7
