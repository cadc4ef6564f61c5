"""Compares the results and CPU time of `perun simulate` with single-threaded DuckDB on the Nexmark queries."""
import contextlib
import importlib.util
import os
import pathlib
import resource
import statistics
import subprocess
import sys
import textwrap
import time

from bench.nexmark import generate
from bench.nexmark.queries import QUERIES, SQL_SOURCES, VPL_SOURCES
from bench.windows import row
from tests.harness.cluster import binary

ROOT = pathlib.Path(__file__).resolve().parents[2]
OUT = ROOT / "build/bench/nexmark"
PACKAGES = ROOT / "build/bench/python"
PERUN = binary()
DUCKDB_VERSION = "2.0.1"
RELATIVE_TOLERANCE = 1e-9
SPEEDUP_MIN = 2


def connect():
    """Opens an in-memory database. Installs DuckDB into the build directory if it is missing."""
    sys.path.append(str(PACKAGES))
    if importlib.util.find_spec("duckdb") is None:
        pip = [sys.executable, "-m", "pip", "install", "--quiet", "--target", PACKAGES]
        subprocess.run([*pip, f"duckdb=={DUCKDB_VERSION}"], check=True)
        importlib.invalidate_caches()
    duckdb = importlib.import_module("duckdb")
    print(f"DuckDB {duckdb.__version__}", flush=True)
    db = duckdb.connect(config={"threads": 1})
    db.execute("SET enable_progress_bar = false;" + SQL_SOURCES)
    return db


def write_program(name):
    rules = textwrap.dedent(QUERIES[name].vpl)
    sources = "".join(f"stream {stream} = {source}\n" for stream, source in VPL_SOURCES.items() if stream in rules)
    (OUT / f"{name}.vpl").write_text(f'connector mq = mqtt(host: "localhost")\n{sources}{rules}\n')


def children_cpu_s():
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def run_perun(name):
    """Writes the results to perun.ndjson. Returns the CPU time in seconds, including the start of the process."""
    command = [PERUN, "simulate", f"{name}.vpl", "events.ndjson"]
    if QUERIES[name].uses_arrival_time:
        command += ["--time", "dateTime", "--order", "file"]
    started = children_cpu_s()
    with open("perun.ndjson", "wb") as out:
        result = subprocess.run(command, stdout=out, stderr=subprocess.PIPE, text=True, check=False)
    if result.returncode != 0:
        sys.exit(f"{name}: perun exited with status {result.returncode}\n{result.stderr}")
    return children_cpu_s() - started


def run_duckdb(db, name):
    """Writes the results to duckdb.ndjson. Returns the CPU time of the statement in seconds."""
    with contextlib.suppress(FileNotFoundError):
        os.remove("duckdb.ndjson")
    started = time.process_time()
    db.execute(f"COPY ({QUERIES[name].sql}) TO 'duckdb.ndjson' (FORMAT json)")
    return time.process_time() - started


def compare(db, name):
    """Returns the number of results. Exits unless both output files have the same rows, in any order."""
    # Only floats are read as numbers, so that no conversion hides a difference. They come last in the sort order.
    described = db.execute(f"DESCRIBE {QUERIES[name].sql}").fetchall()
    exact = [column for column, kind, *_ in described if kind != "DOUBLE"] + ["_incomplete"]
    floats = [column for column, kind, *_ in described if kind == "DOUBLE"]
    columns = dict.fromkeys(exact, "JSON") | dict.fromkeys(floats, "DOUBLE")
    checks = [f"p.{column} IS NOT DISTINCT FROM d.{column}" for column in exact]
    checks += [f"abs(p.{column} - d.{column}) <= {RELATIVE_TOLERANCE} * abs(d.{column})" for column in floats]
    ours, theirs = (
        db.execute(
            f"CREATE OR REPLACE TABLE {system} AS FROM read_ndjson('{system}.ndjson', columns = {columns}) ORDER BY ALL"
        ).fetchone()[0]
        for system in ("perun", "duckdb")
    )
    difference = db.execute(
        f"SELECT p, d FROM perun p POSITIONAL JOIN duckdb d WHERE ({' AND '.join(checks)}) IS NOT TRUE LIMIT 1"
    ).fetchone()
    if difference is not None or ours != theirs or theirs == 0:
        sys.exit(f"{name}: perun has {ours} results and DuckDB {theirs} in {OUT}. First difference: {difference}")
    return ours


def measure(db, name, rounds):
    """Alternates between the systems. Returns the median CPU times of perun and DuckDB in seconds."""
    write_program(name)
    times = [(run_perun(name), run_duckdb(db, name)) for _ in range(rounds)]
    print(f"{name} ({QUERIES[name].title}): {compare(db, name):,} equal results", flush=True)
    return [statistics.median(samples) for samples in zip(*times)]


def run(quick, only=QUERIES):
    if unknown := set(only) - set(QUERIES):
        sys.exit(f"unknown query {min(unknown)}: use q0 to q22")
    count, rounds = (100_000, 3) if quick else (1_000_000, 5)
    OUT.mkdir(parents=True, exist_ok=True)
    generate.write_events(OUT / "events.ndjson", count)
    generate.write_side_input(OUT / "side_input.csv")
    with contextlib.chdir(OUT), connect() as db:
        times = {name: measure(db, name, rounds) for name in only}
    rows = []
    for name, (ours, theirs) in times.items():
        rows += [
            row(f"{name}.cpu_ns_per_event", ours / count * 1e9, "ns", rounds),
            row(f"{name}.duckdb_cpu_ns_per_event", theirs / count * 1e9, "ns", rounds),
            row(f"{name}.speedup", theirs / ours, "x", rounds),
        ]
    speedup = statistics.geometric_mean(theirs / ours for ours, theirs in times.values())
    return [*rows, {**row("speedup_geometric_mean", speedup, "x", len(times)), "gate_minimum": SPEEDUP_MIN}]
