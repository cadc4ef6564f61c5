"""Checks that docker/monitoring refers only to existing metrics, labels, data sources and targets, and that the Grafana
dashboard is well formed."""
import json
import re
import subprocess

import pytest

from tests.api.metrics_test import COORDINATOR, WORKER, expected
from tests.drills.readiness import EVIDENCE
from tests.harness.process import ROOT

MONITORING = ROOT / "docker/monitoring"
TARGET_LABELS = {"instance", "job"}  # Prometheus adds these labels to every series.
FUNCTIONS = {
    "sum",
    "max",
    "min",
    "rate",
    "increase",
    "histogram_quantile",
    "by",
    "without",
    "and",
    "or",
    "unless",
    "on",
    "time",
}
KINDS = {"stat", "timeseries", "gauge", "bargauge", "table"}
GRID_WIDTH = 24


def rules():
    """Return (name, expression) for each Prometheus rule. The names of recording rules contain colons."""
    text = (MONITORING / "rules.yml").read_text()
    return re.findall(r"- (?:record|alert): (\S+)\n\s+expr: (.+)\n", text)


def dashboard():
    return json.loads((MONITORING / "grafana/dashboards/perun.json").read_text())


def expressions():
    panels = [(f"panel {p['title']}", t["expr"]) for p in dashboard()["panels"] for t in p["targets"]]
    return panels + [(f"rule {name}", expression) for name, expression in rules()]


def known():
    """Map each series name that a query may use to its labels."""
    # The certificate metric is checked in tests/process/cluster/tls_test.py.
    found = {"up": set(), "perun_certificate_expiry_timestamp_seconds": {"use"}}
    # The backlog metrics exist only during a backlog, as in tests/process/health/backlog_test.py.
    for name in "bytes", "age_seconds", "full_in_seconds", "caught_up_in_seconds":
        found[f"perun_pipeline_backlog_{name}"] = {"group", "pipeline", "connector"}
    for name, (labels, buckets) in {**expected(COORDINATOR), **expected(WORKER)}.items():
        if buckets is None:
            found[name] = set(labels)
        else:
            found.update({f"{name}_bucket": {*labels, "le"}, f"{name}_sum": set(labels), f"{name}_count": set(labels)})
    found["perun_cluster_condition"].add("connector")  # See tests/process/health/health_test.py.
    found["perun_cluster_condition"].add("file")  # See tests/process/cli/run_test.py.
    for name, expression in rules():
        if ":" in name:
            found[name] = set(re.findall(r"\w+", re.search(r"by \(([^)]*)\)", expression)[1])) - {"le"}
    return found


@pytest.mark.parametrize("where, expression", expressions(), ids=lambda v: v if " " in v and len(v) < 60 else "")
def test_expression_uses_existing_metrics_and_labels(where, expression):
    names = known()
    assert expression.count("(") == expression.count(")") and expression.count("{") == expression.count("}")
    matched = set(re.findall(r"(\w+)\s*[=!]~?\"", expression))
    grouped = set(re.findall(r"\w+", " ".join(re.findall(r"\b(?:by|without) \(([^)]*)\)", expression))))
    bare = re.sub(r"\{[^}]*\}|\[[^\]]*\]|\b(?:by|without) \([^)]*\)|\"[^\"]*\"", " ", expression)
    used = set(re.findall(r"[a-zA-Z_][\w:]*", bare)) - FUNCTIONS
    assert used and used <= set(names), f"{where} uses unknown metrics {sorted(used - set(names))}"
    labels = set.union(TARGET_LABELS, *(names[n] for n in used))
    assert (
        matched | grouped <= labels
    ), f"{where}: {sorted(used)} do not have the labels {sorted((matched | grouped) - labels)}"


def test_all_rules_are_parsed():
    """The regular expression in rules() must not skip any rule."""
    assert len(rules()) == len(re.findall(r"^\s+- (?:record|alert):", (MONITORING / "rules.yml").read_text(), re.M)) > 5


def test_each_alert_has_a_runbook_in_the_standard_format():
    """Each runbook must also belong to an alert, and the drills and tests that prove it must exist."""
    text = (MONITORING / "rules.yml").read_text()
    linked = dict(
        re.findall(r"- alert: (\w+)\n(?:(?!\s+- ).*\n)*?\s+runbook: docs/operations/runbooks\.md#(\w+)\n", text)
    )
    alerts = re.findall(r"- alert: (\w+)", text)
    sections = dict(
        re.findall(r"^### (Perun\w+)\n(.*?)(?=^##|\Z)", (ROOT / "docs/operations/runbooks.md").read_text(), re.M | re.S)
    )
    assert {name: name.lower() for name in alerts} == linked and set(alerts) == set(sections)
    listed = subprocess.run([ROOT / "tests/drills/run", "list"], capture_output=True, text=True, check=True).stdout
    drills = set(re.findall(r"^(\S+) +n +\d", listed, re.M))
    for name, section in sections.items():
        assert re.findall(r"^- \*\*(.+?):\*\* \S", section, re.M) == ["Impact", "First step", "Follow-up"], name
    for name, evidence in EVIDENCE.items():
        assert name in sections and set(evidence.split()) <= drills, name


def test_alert_summary_includes_the_grouping_labels():
    text = (MONITORING / "rules.yml").read_text()
    for expression, summary in re.findall(
        r"- alert: \w+\n\s+expr: (.+)\n(?:(?!\s+- ).*\n)*?\s+summary: \"(.+)\"", text
    ):
        for label in re.findall(r"\w+", "".join(re.findall(r"\bby \(([^)]*)\)", expression))):
            assert label == "le" or f"$labels.{label} " in summary, (label, summary)


def test_grafana_dashboard_is_well_formed():
    board = dashboard()
    source = re.search(r"uid: ([\w-]+)", (MONITORING / "grafana/provisioning/datasources/prometheus.yml").read_text())[
        1
    ]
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
            assert cell not in taken, f"{panel['title']} overlaps {taken[cell]}"
            taken[cell] = panel["title"]


def test_provisioning_matches_the_compose_file():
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
    nodes = {(s, "9100") for s in services if s.startswith("coordinator-") and "-data" not in s} | {
        (s, "9000") for s in services if s.startswith("worker-")
    }
    assert targets == nodes and len(nodes) == 7
