"""Applies the problem matchers of editors/vpl to the output of `perun check`."""
import json
import re
import shutil
import subprocess

import pytest

from tests.harness.cluster import binary
from tests.harness.process import ROOT

EXTENSION = ROOT / "editors/vpl"
CONTRIBUTED = json.loads((EXTENSION / "package.json").read_text())["contributes"]["problemMatchers"]
(TASK,) = json.loads((EXTENSION / "README.md").read_text().split("```json")[1].split("```")[0])["tasks"]
MATCHERS = [{f"${matcher['name']}": matcher for matcher in CONTRIBUTED}[name] for name in TASK["problemMatcher"]]
FIELDS = ("file", "line", "column", "severity", "code", "message")


def run(folder, *arguments):
    return subprocess.run([binary(), *arguments], cwd=folder, env={}, capture_output=True, text=True, timeout=120)


def problems(folder, *arguments):
    """Returns the FIELDS of each problem. The patterns use only syntax that means the same in Python and JavaScript."""
    done, found = run(folder, *arguments), []
    for line in (done.stdout + done.stderr).split("\n"):
        for matcher in MATCHERS:
            pattern = matcher["pattern"]
            if match := re.search(pattern["regexp"], line, re.ASCII):
                found.append(
                    tuple(field in pattern and match[pattern[field]] or matcher.get(field) for field in FIELDS)
                )
    return found


def test_matched_diagnostics_equal_the_json_output():
    scripts = [path.name for kind in ("errors", "warnings") for path in ROOT.glob(f"tests/lang/{kind}_*.vpl")]
    expected = [
        (
            d.get("file") or report["file"],
            *(str(d[field]) for field in FIELDS[1:-1]),
            d["message"] + (f" ({d['hint']})" if d["hint"] else ""),
        )
        for report in map(json.loads, run(ROOT / "tests/lang", "check", "-o", "json", *scripts).stdout.splitlines())
        for d in report["diagnostics"]
    ]
    assert len(expected) > 200 and problems(ROOT / "tests/lang", "check", *scripts) == expected


@pytest.mark.parametrize(
    ("name", "content", "expected"),
    [
        ("my rule.vpl", 'stream S = R.from(plant, topic: "a:1:2: b").wher(x)\n', ("1", "45", "error", "E021")),
        ("c.yaml", "connectors:\n  - connector_type: [mqtt\n", ("3", "1", "error", None)),
        ("c.json", '{"connector_type" 1}', ("1", "19", "error", None)),
        ("c.yml", 'connectors: [{connector_type: "${UNSET}"}]', (None, None, "error", None)),
        ("broken-link.vpl", None, (None, None, "error", None)),
    ],
)
def test_each_kind_of_problem_names_its_file(tmp_path, name, content, expected):
    shutil.copy(ROOT / "examples/plant.yaml", tmp_path)
    path = tmp_path / name
    if content is None:
        path.symlink_to("missing")
    else:
        path.write_text(content)
    for arguments in (TASK["args"], ["check", tmp_path], ["check", name, "--connectors", tmp_path]):
        ((file, *fields, message),) = problems(tmp_path, *arguments)
        assert (tmp_path / file, tuple(fields)) == (path, expected) and message
