"""Runs Flink SQL on a file of events. bench/windows.py uses it to compare speed, and tests/lang/flink.py to compare
results.

Set FLINK to a directory with the Flink 2 jars (table API, planner, runtime, files, json and cep). The Python wheel
apache-flink-libraries contains them in pyflink/lib."""
import os
import pathlib
import subprocess
import tempfile

DISCARD_SINK = "'connector' = 'blackhole'"


def file(path):
    return f"'connector' = 'filesystem', 'format' = 'json', 'path' = '{path}'"


def run(events, queries, lateness_s=0, watermark_ms=200):
    """Runs the queries and returns their total run time in seconds.

    Each query is a pair of an SQL statement and its sink options. Statements read the table `events`, or `newest` for
    temporal joins. `watermark_ms` is the interval between watermarks, and 200 is Flink's default."""
    statements = [
        "CREATE TABLE events (device INT NOT NULL, id BIGINT, temperature DOUBLE, state STRING, ts BIGINT, side INT NOT NULL, "
        f"t AS TO_TIMESTAMP_LTZ(ts, 3), WATERMARK FOR t AS t - INTERVAL '{lateness_s}' SECOND) WITH ({file(events)})",
        "CREATE TABLE newest (PRIMARY KEY (device, side) NOT ENFORCED) LIKE events",
    ]
    statements += [f"CREATE TABLE results{i} WITH ({results}) AS {query}" for i, (query, results) in enumerate(queries)]
    jars = ":".join(map(str, pathlib.Path(os.environ["FLINK"]).glob("*.jar")))
    open_packages = [f"--add-opens=java.base/java.{package}=ALL-UNNAMED" for package in ("util", "lang")]
    with tempfile.TemporaryDirectory() as classes:
        subprocess.run(
            ["javac", "-cp", jars, "-d", classes, str(pathlib.Path(__file__).with_name("Peer.java"))], check=True
        )
        process = subprocess.run(
            ["java", *open_packages, "-Xmx4g", "-cp", f"{classes}:{jars}", "Peer", str(watermark_ms), *statements],
            check=True,
            text=True,
            stdout=subprocess.PIPE,
        )
    return float(process.stdout.split()[-1])
