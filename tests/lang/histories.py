"""Helpers for the tests that run generated histories through `perun simulate`."""
import argparse
import datetime
import json
import pathlib
import subprocess
import tempfile

TIMEOUT_S = 600  # Only guards against hangs.
START_S = 1_800_000_000
RESTARTS = ([], ["--restart-every", "1"])


def seconds(text):
    """Converts a timestamp to seconds since START_S."""
    return datetime.datetime.fromisoformat(text).timestamp() - START_S


def simulate(perun, program, messages, flags):
    """Returns the outputs by event type. A message is (arrival in seconds, topic, fields or None for no payload)."""
    lines = [f"@{at}s >{topic} {'' if fields is None else json.dumps(fields)}\n" for at, topic, fields in messages]
    start = datetime.datetime.fromtimestamp(START_S, datetime.timezone.utc).isoformat()
    with tempfile.TemporaryDirectory() as folder:
        path = pathlib.Path(folder, "rule.vpl")
        path.write_text(program)
        command = [perun, "simulate", path, "-", "--start", start, *flags]
        done = subprocess.run(command, input="".join(lines), capture_output=True, text=True, timeout=TIMEOUT_S)
    assert done.returncode == 0, program + done.stderr
    outputs = {}
    for output in map(json.loads, done.stdout.splitlines()):
        outputs.setdefault(output["event_type"], []).append(output)
    return outputs


def main(description, check):
    """`check(perun, seed)` yields (what, expected, actual). Returns the exit status."""
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("perun")
    parser.add_argument("--count", type=int, default=8, help="number of histories")
    parser.add_argument("--seed", type=int, default=1, help="seed of the first history")
    options = parser.parse_args()
    results = [(s, *r) for s in range(options.seed, options.seed + options.count) for r in check(options.perun, s)]
    failures = [result for result in results if result[2] != result[3]]
    for failure in failures[:3]:
        print("seed {}, {}\n  expected {}\n  actual   {}".format(*failure))
    print(f"{len(results) - len(failures)} passed, {len(failures)} failed")
    return 1 if failures else 0
