"""Each spelling in the compatibility table compiles and gives the results of its standard form."""

import re
import subprocess

from tests.harness.cluster import binary
from tests.harness.process import ROOT

PAGE = ROOT / "docs/reference/vpl/compatibility.md"
EVENTS = """\
@1s A { id: 1, v: 1, s: "Ab", m: {k: 3}, ts: 1800000010 }
@2s A { id: 2, v: 2, x: 5, ts: 1800000061 }
@3s A { id: 2, v: 2, ts: 1800000058 }
@4s B { id: 1, v: 2, w: 7 }
"""
VALUE = "stream S = A.emit(r: %s)"
READER = "%s\nstream S = A.emit(v)"
# The first pattern that matches a spelling selects the program in which it and its standard form are placed.
PROGRAMS = {
    r"\.having": "stream S = A.partition_by(id).window(1m).aggregate(n: count())%s",
    r"\.from": "stream S = A%s.emit(ts, before: prev(ts))",
    r"\.window": "stream S = A%s.aggregate(id, n: count())",
    r"\.": "stream S = A%s.emit(v)",
    r"count": "stream S = A.window(1m).aggregate(n: %s)",
    r"sequence": "stream S = %s .within(1m).emit(a: a.v, b: b.v)",
    r"join": "stream S = %s.window(1m).emit(a: A.v, b: B.v)",
    r"event": "event A: id: int, v: int\n%s\nstream S = B.emit(v, w)",
    r"var": "%s\nstream S = A.where(v > limit)",
    r"config|context|type": READER,
    r"for": "%s",
    r"": VALUE,
}
UNROLLED = "stream S1 = A.where(id == 1)\nstream S2 = A.where(id == 2)"


def outputs(folder, program):
    (folder / "rule.vpl").write_text(program + "\n")
    command = [binary(), "simulate", folder / "rule.vpl", "-", "--start", "2027-01-15T08:00:00Z"]
    done = subprocess.run(command, input=EVENTS, text=True, capture_output=True)
    assert done.returncode == 0 and done.stdout, (program, done.stderr)
    return done.stdout


def test_each_spelling_gives_the_results_of_its_standard_form(tmp_path):
    rows = re.findall(r"^\| (`.*?) \| (.*?) \|", PAGE.read_text().split("\n## ")[0], re.M)
    assert len(rows) == 20
    for spellings, cell in rows:
        for spelling in re.findall(r"`(.*?)`", spellings):
            program = next(program for start, program in PROGRAMS.items() if re.match(start, spelling))
            standard = "" if cell == "None" else cell.strip("`")
            if spelling.startswith("for "):
                spelling, standard = spelling.replace(": ", ":\n    "), UNROLLED
            assert outputs(tmp_path, program % spelling) == outputs(tmp_path, program % standard), spelling
