"""Writes drill results as terminal output, as JSON, and as an HTML page with a failover histogram."""
import html
import json
import os
import pathlib
import platform
import subprocess
import time

from tests.drills.drill import quantile
from tests.harness.cluster import binary

PARTS = ("detect", "decide", "assign", "resume")
COLOURS = {"detect": "#c0504d", "decide": "#e0a030", "assign": "#4f81bd", "resume": "#6aa84f"}
NOTES_MAX, NOTE_LINES, NOTE_CHARACTERS = 4, 4, 400  # Limits for the failure summary at the end of a run.
BUCKETS_MS = [1, 2, 5, 10, 15, 20, 30, 50, 75, 100, 150, 250, 500, 1000, 1500, 5000]
STYLE = """body{font:14px/1.4 sans-serif;margin:2em;max-width:75em}table{border-collapse:collapse}td,th{padding:.2em .8em;text-align:left;
border-bottom:1px solid #ccc}td.n{text-align:right}.PASS{color:#2a7a2a}.FAIL,.ERROR{color:#b00}.bar{display:inline-block;height:1em}pre{background:#f4f4f4;padding:.6em}"""


def version():
    """Return the version under test, as "perun VERSION (COMMIT)". The driver's container has only the commit."""
    if not os.path.exists(binary()):
        return f"commit {os.environ.get('PERUN_COMMIT') or 'unknown'}"
    return subprocess.check_output([binary(), "--version"], text=True).strip()


def machine():
    lines = pathlib.Path("/proc/cpuinfo").read_text(encoding="utf-8").split("\n")
    model = next(
        (line.split(":", 1)[1].strip() for line in lines if line.startswith("model name")), "unknown processor"
    )
    cores = sum(line.startswith("processor") for line in lines)
    return {
        "cpu": model,
        "cores": cores,
        "kernel": platform.release(),
        "load": round(os.getloadavg()[0]),
        "version": version(),
        "profile": "defaults: raft heartbeat 30 ms, election 300 ms, pre-vote; ping 100 ms, 10 misses",
    }


def gate_line(drill, gate):
    word = "ok" if gate["is_met"] else "MISSED"
    if not gate["is_met"] and gate not in drill.missed():
        word = "MISSED (not enforced in a quick run)"
    elif drill.is_indicative(gate):
        word += " (indicative)"
    return f"{gate['name']:<42}{gate['value']:>12.4g} {gate['unit']:<8}{gate['relation']} {gate['limit']:<8g} n {gate['n']:<8} {word}"


def parts_summary(parts):
    return (
        {
            name: {
                "p50": quantile([p[name] for p in parts], 0.5),
                "p99": quantile([p[name] for p in parts], 0.99),
                "max": max(p[name] for p in parts),
            }
            for name in PARTS
        }
        if parts
        else {}
    )


def reason(drill):
    """Return one line with the drill's missed gates and its exception. The line is empty if there are none."""
    missed = [] if drill.skipped else drill.missed()
    parts = [
        f"{g['name']}: {g['value']:.4g} {g['unit']}".rstrip() + f", wanted {g['relation']} {g['limit']:g}, n {g['n']}"
        for g in missed
    ]
    return "; ".join(
        parts
        + ([" | ".join(line.strip() for line in drill.problem.splitlines() if line.strip())] if drill.problem else [])
    )


def print_drill(drill):
    missed = drill.missed()
    for gate in missed + [g for g in drill.gates if g not in missed]:
        print("    " + gate_line(drill, gate))
    for figure in drill.figures:
        print(
            f"    {figure['name']:<42}{figure['value']:>12.6g} {figure['unit']}"
            + (f"  n {figure['n']}" if "n" in figure else "")
        )
    for name, values in parts_summary(drill.parts).items():
        print(
            f"    {'failover: ' + name:<42}p50 {values['p50']:.1f}  p99 {values['p99']:.1f}  max {values['max']:.1f} ms  n {len(drill.parts)}"
        )
    print(f"    injected: {', '.join(f'{what} {count}' for what, count in drill.proofs.items()) or 'nothing'}")
    for note in drill.notes:
        print("    " + note.replace("\n", "\n      "))
    why = drill.skipped or reason(drill)
    summary = f"{drill.outcome():<5} {drill.id} {drill.about['title']}  {drill.seconds:.1f} s"
    print(f"{summary}  ({why})" if why else summary, flush=True)


def print_failures(drills):
    """Print a short summary of each failed drill. This is printed last, so that it survives log truncation."""
    for drill in drills:
        if drill.outcome() not in ("FAIL", "ERROR"):
            continue
        print(f"FAILED {drill.id} seed {drill.seed}: {reason(drill) or 'nothing was injected'}")
        for note in drill.notes[:NOTES_MAX]:
            print(f"FAILED {drill.id}     {' | '.join(note.splitlines()[-NOTE_LINES:])[:NOTE_CHARACTERS]}")


def write(drills, path, seconds):
    path = pathlib.Path(path)
    path.parent.mkdir(parents=True, exist_ok=True)
    about = machine()
    content = {
        "machine": about,
        "at": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()),
        "seconds": round(seconds, 1),
        "passed": sum(d.outcome() == "PASS" for d in drills),
        "failed": sum(d.outcome() in ("FAIL", "ERROR") for d in drills),
        "drills": [d.as_json() for d in drills],
    }
    # Replace the report atomically, so that an interruption cannot destroy the earlier results.
    temporary = path.with_name(path.name + ".tmp")
    temporary.write_text(json.dumps(content, indent=1) + "\n")
    temporary.replace(path)
    path.with_suffix(".html").write_text(page(drills, about, seconds))


def page(drills, about, seconds):
    rows = "".join(
        f"<tr><td><a href='#{d.id}'>{d.id}</a></td><td>{html.escape(d.about['title'])}</td><td class='{d.outcome()}'>{d.outcome()}</td>"
        f"<td class=n>{d.n}</td><td class=n>{d.seconds:.1f}</td></tr>"
        for d in drills
    )
    facts = "".join(f"<li>{k}: {html.escape(str(v))}</li>" for k, v in about.items())
    return (
        f"<!doctype html><meta charset=utf-8><title>Drills</title><style>{STYLE}</style><h1>Failure drills</h1><ul>{facts}<li>seconds: {seconds:.0f}</li></ul>"
        f"<table><tr><th>Drill<th>Scenario<th>Result<th>n<th>s</tr>{rows}</table>"
        + "".join(section(d) for d in drills)
        + "\n"
    )


def section(drill):
    rows = ""
    for g in drill.gates:
        word = ("met" if g["is_met"] else "missed") + (" (indicative)" if drill.is_indicative(g) else "")
        rows += (
            f"<tr><td>{html.escape(g['name'])}</td><td class=n>{g['value']:.4g} {g['unit']}</td><td>{html.escape(g['relation'])} {g['limit']:g}</td>"
            f"<td class=n>{g['n']}</td><td class={'PASS' if g['is_met'] else 'FAIL'}>{word}</td></tr>"
        )
    for f in drill.figures:
        rows += f"<tr><td>{html.escape(f['name'])}</td><td class=n>{f['value']:.6g} {f['unit']}</td><td></td><td class=n>{f.get('n', '')}</td><td></td></tr>"
    notes = (
        f"<pre>{html.escape(chr(10).join(drill.notes + ([drill.problem] if drill.problem else [])))}</pre>"
        if drill.notes or drill.problem
        else ""
    )
    proofs = ", ".join(f"{what}: {count}" for what, count in drill.proofs.items()) or "nothing"
    outcome = drill.outcome()
    return (
        f"<h2 id='{drill.id}'>{drill.id} <span class={outcome}>{outcome}</span> {html.escape(drill.about['title'])}</h2>"
        f"<p>n {drill.n}, seed {drill.seed}; injected faults: {html.escape(proofs)}</p>"
        f"<table><tr><th>Gate or figure<th>Value<th>Limit<th>n<th></tr>{rows}</table>{histogram(drill.parts)}{notes}"
    )


def histogram(parts):
    """Return an HTML histogram of failover times. Each bar shows the relative duration of the four phases."""
    if not parts:
        return ""
    totals = [sum(p.values()) for p in parts]
    rows, low = "", 0
    for high in BUCKETS_MS + [float("inf")]:
        inside = [p for p, total in zip(parts, totals) if low < total <= high or (low == 0 and total == 0)]
        if inside:
            width = 600 * len(inside) / len(parts)
            whole = sum(sum(p.values()) for p in inside) or 1
            shares = {name: width * sum(p[name] for p in inside) / whole for name in PARTS}
            bars = "".join(
                f"<span class=bar style='width:{share:.0f}px;background:{COLOURS[name]}'></span>"
                for name, share in shares.items()
            )
            rows += f"<tr><td class=n>{low}&ndash;{high} ms</td><td class=n>{len(inside)}</td><td>{bars}</td></tr>"
        low = high
    summary = "".join(
        f"<tr><td><span class=bar style='width:1em;background:{COLOURS[name]}'></span> {name}</td><td class=n>{v['p50']:.1f}</td>"
        f"<td class=n>{v['p99']:.1f}</td><td class=n>{v['max']:.1f}</td></tr>"
        for name, v in parts_summary(parts).items()
    )
    return (
        f"<h3>Failover, {len(parts)} times</h3><table><tr><th>ms<th>n<th>share of detect, decide, assign, resume</tr>{rows}</table>"
        f"<table><tr><th>part<th>p50<th>p99<th>max ms</tr>{summary}</table>"
    )
