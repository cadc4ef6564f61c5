"""docs/readiness.md: what the drills measured last. Its table of results is also where they are kept: a run replaces the rows of its own drills."""
import json
import re

from tests.harness.process import ROOT

PAGE, RUNBOOKS = ROOT / "docs/readiness.md", ROOT / "docs/runbooks.md"
LEVELS = {
    "1: one thing fails": "D-W01 D-W02 D-W03 D-W12 D-W14 D-C01 D-B01 D-M01 D-S01 D-S02",
    "2: it hangs, comes back, is cut off or full": "D-W04 D-W05 D-W06 D-W07 D-W08 D-W09 D-W10 D-W11 D-W13 D-C04 D-C05 D-C06 D-N01 D-N02 D-N05 D-N06 D-N07 "
                                                   "D-B02 D-B03 D-B04 D-B05 D-B06 D-B07",
    "3: much at once, and for long": "D-C02 D-C09 D-C10 D-C11 D-M02 D-S03 D-L01 campaign campaign-state chaos",
    "4: what remembers, fault by fault": " ".join(f"S-{number:02}" for number in range(1, 17)),
}
PROBLEM_CHARACTERS = 160
HEAD = """# Readiness

Is perun ready for your plant? This page is written by `tests/drills/run readiness` from what the drills measured.
What to do when something fails stands in the [runbooks](runbooks.md); what becomes of events in
[guarantees.md](guarantees.md).

## Go or no-go

Go: each drill of the level has passed, with all its repetitions. Each level needs those above it.

| Level | Passed | Result |
|---|---|---|
"""
FAILURES = """
## What can fail

How one notices, what users see, what to do first, how to recover and what never to do: behind each link.

| Failure | Drill or test | Result |
|---|---|---|
"""
RESULTS = """
## Results

Three times are p50 / p99 / slowest. Load: how many processes wanted a core at the end; above the number of cores
times tell of the machine, not of perun. Few: fewer repetitions than the drill is meant to have, or a quick run, in
which counts are judged and times are not. Not proven: the failure did not come about.

| Drill | Result | Measured | n | When, where |
|---|---|---|---|---|
"""


def times(drill):
    """"elsewhere 11 / 47 / 63 ms" for each sample that was taken."""
    values = {f["name"]: f for f in drill["gates"] + drill["figures"]}
    for name in [name[:-4] for name in values if name.endswith(".p50")]:
        found = [values.get(f"{name}.{q}") for q in ("p50", "p99", "max")]
        if all(found) and found[0]["unit"] == "ms":
            shown = " / ".join(f"{f['value']:.0f}" if f["value"] >= 10 else f"{f['value']:.1f}" for f in found)
            yield f"{name.removesuffix('_ms').replace('_', ' ')} {shown} ms"


def measured(drill):
    counted = [f"{g['value']:.0f} of {g['n']:,} events lost" for g in drill["gates"] if g["name"] == "lost"]
    missed = [f"**{g['name']}: {g['value']:.4g} {g['unit']}**" for g in drill["gates"] if not g["is_met"] and (g["is_exact"] or not drill["is_quick"])]
    problem = [" ".join(drill["problem"].split()).replace("|", "/")[:PROBLEM_CHARACTERS]] if drill["problem"] else []
    return "; ".join([*problem, *missed, *counted, *list(times(drill))[:2]]) or "all counts as they must be"


def row(drill, about, report):
    """None: it says nothing (skipped)."""
    if drill["outcome"] == "SKIP":
        return None
    is_whole = drill["n"] >= about["n"] and not drill["is_quick"]
    word = {"PASS": "passed" if is_whole else "passed, few", "ERROR": "not proven"}.get(drill["outcome"], "**failed**")
    machine = report["machine"]
    return (f"| `{drill['id']}` {about['title']} | {word} | {measured(drill)} | {drill['n']} | {report['at'][:10]}, {machine['cores']} cores, "
            f"load {machine['load']}, {machine['commit']} |")


def rows_of(page):
    return {match[1]: match[0] for match in re.finditer(r"^\| `([\w-]+)` .*\|$", page, re.M)}


def result(ids, rows):
    passed = sum("| passed" in rows.get(i, "") for i in ids)
    few = any("| passed, few |" in rows.get(i, "") for i in ids)
    failed = [i for i in ids if "| **failed** |" in rows.get(i, "")]
    word = f"**no-go**: {', '.join(failed)}" if failed else "not all measured" if passed < len(ids) else "no failure yet, few repetitions" if few else "**go**"
    return passed, word


def render(rows):
    out = HEAD
    for level, ids in LEVELS.items():
        passed, word = result(ids.split(), rows)
        out += f"| {level} | {passed} of {len(ids.split())} | {word} |\n"
    out += FAILURES
    for alert, what, drills in re.findall(r"^## (\w+)\n\n(.+?)[.:](?:\s).*?^- \*\*Drill:\*\* ([^\n]+)$", RUNBOOKS.read_text(encoding="utf-8"), re.M | re.S):
        ids = re.findall(r"`([\w-]+)`", drills)
        out += f"| [{' '.join(what.split())}](runbooks.md#{alert.lower()}) | {drills} | {result(ids, rows)[1] if ids else 'with every change'} |\n"
    return out + RESULTS + "".join(rows[i] + "\n" for ids in LEVELS.values() for i in ids.split() if i in rows)


def write(reports, scenarios, page=PAGE):
    """Reports are files of report.write; the later one wins."""
    rows = rows_of(page.read_text(encoding="utf-8")) if page.exists() else {}
    for path in reports:
        report = json.loads(path.read_text(encoding="utf-8"))
        for drill in report["drills"]:
            rows[drill["id"]] = row(drill, scenarios[drill["id"]].ABOUT, report) or rows.get(drill["id"])
    page.write_text(render({i: line for i, line in rows.items() if line}), encoding="utf-8")
