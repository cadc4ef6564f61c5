"""Generates docs/reference/readiness.md from drill reports.

The page also stores the earlier results, so an update replaces only the rows of the drills that were run. This file
contains no results. Explanations of results belong in docs/reference/readiness-notes.md."""
import json
import re
import subprocess
import textwrap

from tests.drills.drill import CORRECTNESS, LIMIT, LOAD_DURATION
from tests.harness.process import ROOT

PAGE, RUNBOOKS = ROOT / "docs/reference/readiness.md", ROOT / "docs/operations/runbooks.md"
# The drills that cause the failure of each alert. The other alerts have no drill.
EVIDENCE = {
    "PerunNoLeader": "D-C06 D-C01 D-N02",
    "PerunCoordinatorDown": "D-C01 D-C10 D-N01",
    "PerunLeaderChangesOften": "D-N07 D-C05",
    "PerunPeerFarBehind": "D-C10",
    "PerunSlowDisk": "D-C05 D-C13",
    "PerunWorkerUnhealthy": "D-W02 D-W04 D-W05 D-N06 D-M01",
    "PerunWorkerFlapping": "D-W08",
    "PerunPipelineQuarantined": "D-W11",
    "PerunWaitingForState": "D-M02",
    "PerunPipelineNotRunning": "D-B06 D-W12",
    "PerunBrokerUnreachable": "D-B01 D-B02 D-B03",
    "PerunDeadLetters": "D-B05",
    "PerunStandbyMissing": "D-M01 D-M02",
    "PerunStateLost": "D-M02",
    "PerunInputGaps": "D-B04 D-B02",
}
# These drills exceed the guarantees on purpose. The notes on the drills explain each loss.
EXPECTED_LOSSES = {"D-B02", "D-B04", "D-B07", "D-M02", "S-13"}
LEVELS = {
    "1: Single failures": "D-W01 D-W02 D-W03 D-W12 D-W14 D-C01 D-B01 D-M01 D-S01 D-S02",
    "2: Hangs, network partitions and resource exhaustion": "D-W04 D-W05 D-W06 D-W07 D-W08 "
    "D-W09 D-W10 D-W11 D-W13 "
    "D-C04 D-C05 D-C06 D-C12 D-N01 D-N02 D-N05 D-N06 D-N07 D-N08 "
    "D-B02 D-B03 D-B04 D-B05 D-B06 D-B07",
    "3: Combined failures and sustained load": "D-C02 D-C09 D-C10 D-C11 D-C13 "
    "D-M02 D-M03 D-S03 D-L01 campaign chaos",
    "4: Failures of stateful pipelines": "S-01 S-02 S-03 S-04 S-05 S-08 S-09 S-10 S-11 S-13 S-14 S-15",
}
# Display names for measurements whose own names are unclear outside their drill.
LABELS = {
    "agreed": "time to agree on a leader",
    "agreed after thaw": "time to agree on a leader after the old leader resumes",
    "all running": "time until the killed worker's pipelines run",
    "cause visible": "time to report the cause",
    "crash found": "crash detection",
    "delivered by survivors": "time from a coordinator's restart to the next outputs",
    "drain gap": "output pause during drain",
    "duplicates per pipeline and fault, max": "duplicates",
    "duplicates per pipeline and fault, mean": "mean duplicates",
    "elsewhere": "failover",
    "even": "time to rebalance",
    "finished": "time until outputs resume",
    "flow after listening": "outputs resume after the broker starts",
    "flow after return": "outputs resume after the partition",
    "flow after theft": "outputs resume after the other client leaves",
    "incident": "time to report the incident",
    "leader after return": "election after quorum returns",
    "move": "migration",
    "others back": "failover of the other pipelines",
    "recovery": "time from the restart to a healthy cluster",
    "refused": "time to refuse a write",
    "settled": "time to converge",
    "share of operations that succeeded": "API success rate",
    "sigterm gap": "output pause during shutdown",
    "silence": "longest output pause",
    "silent apart": "longest output pause during the partition, with a reachable broker",
    "stable after": "time until the worker counts as stable",
    "taken over": "time to replace the old worker",
    "usable": "time until the worker is usable",
    "write": "write latency",
    "write gap": "writes unavailable",
    "zombie silent": "time until the old pipelines stop",
}
# Display names for the counts of losses. The page shows these counts even if the drill permits the loss.
LOSSES = {"lost": "events lost", "inputs missing from the results": "inputs missing from the results"}
PROBLEM_CHARACTERS, DURATIONS_MAX, PAGE_COLUMNS = 160, 2, 120
RESULTS_COLUMN, LIMITS_COLUMN = 1, 2
HEAD = """# Production readiness

**perun has no production record.** This page shows only the results of failure drills, each of which ran on one
machine. `tests/drills/run readiness` generates it from the latest result of each drill.

A drill injects a failure into a running cluster and measures the effect. The [guarantees](../concepts/guarantees.md)
describe the expected behavior. To repeat a drill, run a command such as `tests/drills/run D-W14 --n 300`.
The [notes on the drills](readiness-notes.md) explain the methods. [Measurements](measurements.md) has the benchmarks,
and a run with [90 minutes of sustained load](measurements.md#sustained-load).

## Summary

These results are from {versions}.

A level is rated **go** when all of its drills have passed with the full number of repetitions.

Results are correct if the drill finds no loss, wrong result or duplicate that the guarantees forbid, and the cluster
behaves as specified. The limits apply to times, rates, the duplicates that at-least-once delivery permits, and the
unsaved events that a crashed broker loses. "Limits met" counts only the drills that have such limits. Some drills
exceed the guarantees on purpose, and cause an [expected loss](readiness-notes.md#expected-losses).

| Level | Correct results | Limits met | Rating |
|---|---|---|---|
"""
FAILURES = """
## Results by failure

Each failure links to its runbook.

| Failure | Drills | Result |
|---|---|---|
"""
RESULTS = """
## Results by drill

- Durations are given as median / 99th percentile / maximum, and n is the number of samples if it differs from the
  repetitions.
- A row shows at most two durations with their limits. If these have no limit, it shows the drill's other limits.
  Duplicates are counted per pipeline and fault.
- Some drills use longer failure detection timeouts than the defaults.
- A short run has fewer repetitions than the drill specifies, or uses quick mode. Its limits are not rated.
- "not proven" means that the drill could not trigger the failure. "aborted" means that it stopped with an error.
- Load is the machine's load average at the end of the run. If it exceeds the number of cores, the durations mainly
  reflect the overloaded machine.
- `S-01` to `S-04` take their [recovery times](readiness-notes.md#recovery-times) from the standby benchmark.

| Drill | Results | Limits | Measurements | Repetitions | Date, machine and version |
|---|---|---|---|---|---|
"""


def limit_of(gate, label):
    """Return a gate's limit, as in "p99 ≤ 250 ms"."""
    return f"{label} {'≥' if gate['relation'] == '>=' else '≤'} {gate['limit']:g} {gate['unit']}".rstrip()


def times(drill):
    """Yield the text of each measured duration, such as "failover 11 / 47 / 63 ms (limit: p99 ≤ 250 ms)", and whether
    the duration has a limit."""
    values = {f["name"]: f for f in drill["gates"] + drill["figures"]}
    for name in [name[:-4] for name in values if name.endswith(".p50")]:
        found = [values.get(f"{name}.{q}") for q in ("p50", "p99", "max")]
        if all(found) and found[0]["unit"] == "ms":
            n = found[0]["n"]
            distinct = found if n > 1 else found[:1]
            shown = " / ".join(f"{f['value']:.0f}" if f["value"] >= 10 else f"{f['value']:.1f}" for f in distinct)
            limits = " and ".join(limit_of(f, f["name"].rpartition(".")[2]) for f in found if "limit" in f)
            remarks = ([f"n = {n:,}"] if n != drill["n"] else []) + ([f"limit: {limits}"] if limits else [])
            suffix = f" ({', '.join(remarks)})" if remarks else ""
            # A variant can follow the unit, as in "elsewhere_ms, partitioned from broker".
            label, _, variant = name.replace("_", " ").partition(" ms")
            yield f"{LABELS.get(label, label)}{variant} {shown} ms{suffix}", bool(limits)


def limit_gates(drill):
    return [gate for gate in drill["gates"] if gate["kind"] == LIMIT]


def missed_gates(drill):
    return [g for g in drill["gates"] if not g["is_met"] and (g["is_exact"] or not drill["is_quick"])]


def measured(drill):
    losses = [count for count in drill["gates"] + drill["figures"] if count["name"] in LOSSES]
    counted = [f"{count['value']:,.0f} of {count['n']:,} {LOSSES[count['name']]}" for count in losses]
    missed = [
        f"**{g['name']}: {g['value']:.4g} {g['unit']}".rstrip() + f"** (limit {g['limit']:g})"
        for g in missed_gates(drill)
    ]
    problem = [" ".join(drill["problem"].split()).replace("|", "/")[:PROBLEM_CHARACTERS]] if drill["problem"] else []
    load = [f"load for {f['value']:,.0f} s" for f in drill["figures"] if f["name"] == LOAD_DURATION]
    durations = dict(list(times(drill))[:DURATIONS_MAX])
    text = "; ".join([*problem, *missed, *load, *counted, *durations]) or "all counts correct"
    limits = ", ".join(limit_of(gate, LABELS.get(gate["name"], gate["name"])) for gate in limit_gates(drill))
    return f"{text}; limits: {limits}" if limits and not any(durations.values()) else text


def verdicts(drill, about):
    """Return the drill's verdicts on its results and on its limits."""
    if drill["outcome"] == "ERROR":
        results, limits = "not proven", "not checked"
    elif drill["problem"]:
        results, limits = "**aborted**", "not checked"
    elif drill["is_quick"] or drill["n"] < about["n"]:
        results, limits = "correct (short run)", "not checked"
    else:
        results, limits = "correct", "met" if limit_gates(drill) else "none"
    if results.startswith("correct") and drill["id"] in EXPECTED_LOSSES:
        results += ", with expected loss"
    missed = {gate["kind"] for gate in missed_gates(drill)}
    return "**wrong**" if CORRECTNESS in missed else results, "**missed**" if LIMIT in missed else limits


def row(drill, about, report):
    """Return the drill's table row."""
    results, limits = verdicts(drill, about)
    machine = report["machine"]
    return (
        f"| `{drill['id']}` {about['title']} | {results} | {limits} | {measured(drill)} | {drill['n']} | "
        f"{report['at'][:10]}, {machine['cores']} cores, "
        f"load {machine['load']}, {machine['version']} |"
    )


def rows_of(page):
    return {match[1]: match[0] for match in re.finditer(r"^\| `([\w-]+)` .*\|$", page, re.M)}


def oldest_first():
    """Return the ids of all drills on the page, ordered by the date of their latest result."""
    rows = rows_of(PAGE.read_text(encoding="utf-8"))
    return sorted(" ".join(LEVELS.values()).split(), key=lambda i: re.findall(r"\d{4}-\d\d-\d\d", rows.get(i, "")))


def column(ids, rows, index):
    """Return drill id -> verdict for one column of the table of drills."""
    return {i: rows[i].split(" | ")[index] if i in rows else "not run" for i in ids}


def tally(cells, good):
    """Summarize a column, as in "7 of 10; **missed**: D-W01; 2 not checked". Bold verdicts are failures."""
    parts = [f"{sum(cell.startswith(good) for cell in cells.values())} of {len(cells)}"]
    for verdict in sorted({cell for cell in cells.values() if not cell.startswith(good)}):
        ids = [i for i, cell in cells.items() if cell == verdict]
        parts.append(f"{verdict}: {', '.join(ids)}" if verdict.startswith("**") else f"{len(ids)} {verdict}")
    return "; ".join(parts)


def rating(ids, rows):
    results, limits = column(ids, rows, RESULTS_COLUMN), column(ids, rows, LIMITS_COLUMN)
    if failed := [i for i in ids if results[i].startswith("**")]:
        return f"**no-go**: {', '.join(failed)}"
    if missed := [i for i in ids if limits[i] == "**missed**"]:
        return f"**limits missed**: {', '.join(missed)}"
    if not all(cell.startswith("correct") for cell in results.values()):
        return "incomplete"
    return "**go**" if set(limits.values()) <= {"met", "none"} else "passed with reduced repetitions"


def failures(rows):
    """Return the table of the alerts that have drills, and the list of the other alerts."""
    table, others = FAILURES, []
    for alert, what in re.findall(r"^### (Perun\w+)\n\n(.+?)(?: \(`\w+`\))?\.\s", RUNBOOKS.read_text("utf-8"), re.M):
        runbook, ids = f"../operations/runbooks.md#{alert.lower()}", EVIDENCE.get(alert, "").split()
        if ids:
            drills = ", ".join(f"`{i}`" + (" (expected loss)" if i in EXPECTED_LOSSES else "") for i in ids)
            table += f"| [{what}]({runbook}) | {drills} | {rating(ids, rows)} |\n"
        else:
            others.append(f"[{alert.removeprefix('Perun')}]({runbook})")
    listed = f"These alerts have no drill, and only the test suite covers them: {', '.join(others)}."
    return f"{table}\n{textwrap.fill(listed, PAGE_COLUMNS)}\n"


def render(rows):
    versions = sorted({re.search(r"load \d+, ([^(|]+) ", line)[1] for line in rows.values()})
    out = HEAD.format(versions=" and ".join(versions))
    for level, ids in LEVELS.items():
        results = tally(column(ids.split(), rows, RESULTS_COLUMN), "correct")
        cells = column(ids.split(), rows, LIMITS_COLUMN)
        limits = tally({i: cell for i, cell in cells.items() if cell != "none"}, "met")
        out += f"| {level} | {results} | {limits} | {rating(ids.split(), rows)} |\n"
    out += failures(rows)
    return out + RESULTS + "".join(rows[i] + "\n" for ids in LEVELS.values() for i in ids.split() if i in rows)


def require_ancestor(version, source, repository=ROOT):
    """Exit with an error unless the commit in this version is an ancestor of HEAD, so that readers can check it out.

    `source` is the report or the binary that has this version."""
    commit = re.search(r"\b[0-9a-f]{4,}\b(?=\)?$)", version)
    argv = ["git", "-C", repository, "merge-base", "--is-ancestor", commit and commit[0], "HEAD"]
    if commit is None or subprocess.run(argv, capture_output=True, check=False).returncode != 0:
        raise SystemExit(
            f'{source}: the commit of "{version}" is not an ancestor of HEAD in {repository}; '
            "run the drills with a build of a commit on this branch, or fetch the full history"
        )


def read_report(path, scenarios):
    """Return the version that a report has tested, and drill id -> row for the drills that were not skipped."""
    try:
        report = json.loads(path.read_text(encoding="utf-8"))
        drills = [drill for drill in report["drills"] if drill["outcome"] != "SKIP"]
        if unknown := [drill["id"] for drill in drills if drill["id"] not in scenarios]:
            raise SystemExit(f"{path}: unknown drill {', '.join(unknown)}; use the checkout that wrote this report")
        return report["machine"]["version"], {d["id"]: row(d, scenarios[d["id"]].ABOUT, report) for d in drills}
    except (OSError, ValueError, KeyError, TypeError) as error:
        raise SystemExit(f"{path}: cannot read the report ({error!r}); name a JSON report of tests/drills/run")


def write(reports, scenarios, page=PAGE, repository=ROOT):
    """Update the page from JSON report files. If several reports contain the same drill, the last one is used. If a
    report is refused, the page stays unchanged."""
    rows = rows_of(page.read_text(encoding="utf-8")) if page.exists() else {}
    for path in reports:
        version, added = read_report(path, scenarios)
        if added:
            require_ancestor(version, path, repository)
        print(f"{path}: {len(added)} results")
        rows |= added
    page.write_text(render(rows), encoding="utf-8")
