#!/usr/bin/python3
"""Runs each pair of docs/reference/from-sql.md in SQLite and in `perun simulate`.

    tests/lang/from_sql.py path/to/perun

On the page's sample data, both sides must return the table that the page shows. On random data, they must return the
same rows. The order of the rows is ignored.
"""
import collections
import json
import pathlib
import random
import re
import sqlite3
import subprocess
import sys
import tempfile

PAGE = pathlib.Path(__file__).resolve().parents[2] / "docs/reference/from-sql.md"
TABLE = r"((?:\|[^\n]*\n)+)"
SAMPLE = re.compile(r"^`(\w+)` [^\n]*:\n\n" + TABLE, re.M)
PAIR = re.compile(r"^```sql\n([^`]*)```\n\n```vpl\n([^`]*)```\n\n" + TABLE, re.M)
ENVELOPE = ("event_type", "timestamp")
TIMEOUT_S = 600


def parse_cell(text):
    try:
        return json.loads(text or "null")
    except ValueError:
        return text


def parse_table(text):
    header, _, *rows = [[cell.strip() for cell in line.split("|")[1:-1]] for line in text.splitlines()]
    return [dict(zip(header, map(parse_cell, row))) for row in rows]


def random_tables():
    """No two events have the same time, because SQL would not define their order."""
    rng = random.Random(1)
    tables = {
        "Device": [{"dev": dev, "site": rng.choice(["north", "south"])} for dev in "abc"],
        "Reading": [],
        "Alarm": [],
    }
    for ts in sorted(rng.sample(range(1, 4000), 600)):
        row = {"ts": ts, "dev": rng.choice("abcde")}
        if rng.random() < 0.8:
            tables["Reading"].append({**row, "temp": rng.randrange(50, 100, 5)})
        else:
            message = rng.choice(["E17 overheat", "door open", "E4 fan", "see E9"])
            tables["Alarm"].append({**row, "msg": message, "zones": rng.sample(range(5), rng.randrange(3))})
    return tables


def regexp_extract(text, pattern, group):
    match = re.search(pattern, text)
    return match and match[group]


def run_sql(query, tables):
    database = sqlite3.connect(":memory:")
    database.row_factory = sqlite3.Row
    database.create_function("regexp_extract", 3, regexp_extract)
    database.create_function("regexp_like", 2, lambda text, pattern: re.search(pattern, text) is not None)
    database.execute("PRAGMA case_sensitive_like = ON")
    for name, rows in tables.items():
        database.execute(f"CREATE TABLE {name} ({', '.join(rows[0])})")
        values = [[json.dumps(v) if isinstance(v, list) else v for v in row.values()] for row in rows]
        database.executemany(f"INSERT INTO {name} VALUES ({', '.join('?' * len(rows[0]))})", values)
    return [dict(row) for row in database.execute(query)]


def run_vpl(perun, program, tables):
    events = [{"event_type": name, **row} for name, rows in tables.items() for row in rows]
    events.sort(key=lambda event: event.get("ts", 0))
    lines = "".join(f"@{event.get('ts', 0)}s {json.dumps(event)}\n" for event in events)
    with tempfile.NamedTemporaryFile("w", suffix=".vpl") as file:
        print(program, file=file, flush=True)
        command = [perun, "simulate", file.name, "-"]
        process = subprocess.run(command, input=lines, capture_output=True, text=True, timeout=TIMEOUT_S)
    # W031 reports the missing `.from`, which the page omits on purpose.
    if process.returncode != 0 or re.search(r": warning (?!W031)", process.stderr):
        return [{"stderr": process.stderr}]
    return [json.loads(line) for line in process.stdout.splitlines()]


def as_multiset(rows):
    """perun omits null fields, so a NULL column counts as absent."""
    return collections.Counter(
        tuple((name, value) for name, value in row.items() if value is not None and name not in ENVELOPE)
        for row in rows
    )


def compare(what, expected, actual):
    expected, actual = as_multiset(expected), as_multiset(actual)
    if expected and expected == actual:
        return True
    print(f"FAILED {what}  missing    {list(expected - actual)[:5]}\n  unexpected {list(actual - expected)[:5]}")
    return False


def main():
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    perun, page = sys.argv[1], PAGE.read_text(encoding="utf-8")
    sample, generated = {name: parse_table(table) for name, table in SAMPLE.findall(page)}, random_tables()
    pairs, results = PAIR.findall(page), []
    assert 0 < len(pairs) == page.count("```sql") == page.count("```vpl"), "each pair needs SQL, VPL and a result table"
    for query, program, table in pairs:
        results += [
            compare(query, parse_table(table), run_sql(query, sample)),
            compare(program, parse_table(table), run_vpl(perun, program, sample)),
            compare("on random data: " + program, run_sql(query, generated), run_vpl(perun, program, generated)),
        ]
    print(f"{sum(results)} passed, {results.count(False)} failed")
    sys.exit(0 if all(results) else 1)


if __name__ == "__main__":
    main()
