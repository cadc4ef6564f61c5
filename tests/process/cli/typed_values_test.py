"""Tests that times mean the same in flags and rules, and that printed commands can be pasted into a shell."""
import json
import shlex
import subprocess

import pytest

from tests.harness.cli import perun
from tests.harness.cluster import binary

SOURCE = 'connector mq = mqtt(host: "h")\nstream S = R.from(mq, topic: "in"'


def simulate(folder, operators, value, *flags):
    (folder / "rule.vpl").write_text(SOURCE + operators)
    done = perun(None, "simulate", folder / "rule.vpl", "-", *flags, stdin=f">in {json.dumps({'s': value})}\n")
    assert done.returncode == 0, done
    return done


@pytest.mark.parametrize(
    "typed, meant",
    [
        ("2026-03-05", "2026-03-05T00:00:00.000Z"),
        ("2026-03-05 10:00", "2026-03-05T10:00:00.000Z"),
        ("2026-03-05T10:00 UTC", "2026-03-05T10:00:00.000Z"),
        ("2026-03-05 10:00:03+01", "2026-03-05T09:00:03.000Z"),
    ],
)
def test_start_and_rules_read_the_same_times(tmp_path, typed, meant):
    function = json.loads(simulate(tmp_path, ").emit(a: now(), b: timestamp(s))", typed, "--start", typed).stdout)
    source = json.loads(simulate(tmp_path, ", time: s).emit(a: event_time())", typed).stdout)
    assert (function["a"], function["b"], source["a"]) == (meant, meant, meant)


@pytest.mark.parametrize("value, is_counted", [("05.03.2026", True), ("2026-03-05", False), (None, False)])
@pytest.mark.parametrize("call", ["timestamp(s)", 'date(s, "UTC")'])
def test_string_that_is_no_time_is_mistyped(tmp_path, call, value, is_counted):
    assert ("values=1 (a string is not a time" in simulate(tmp_path, f").emit(a: {call})", value).stderr) == is_counted


@pytest.mark.parametrize("name", ["My Rules", "it's", "$HOME;*"])
def test_init_prints_commands_that_a_shell_accepts(tmp_path, name):
    folder = str(tmp_path / name / "site")
    (tmp_path / name).mkdir()
    test, run = (
        line.split("perun ", 1)[1] for line in perun(None, "init", folder).stdout.splitlines() if " perun " in line
    )
    assert shlex.split(run) == ["run", folder, "--watch"]
    assert subprocess.run(f"{shlex.quote(binary())} {test}", shell=True, capture_output=True).returncode == 0


@pytest.mark.parametrize("typed, is_time", [("2026-03-05", True), ("2026-03-05 10:00", True), ("05.03.2026", False)])
@pytest.mark.parametrize("flags", [["--since"], ["--since", "1h", "--until"]])
def test_history_flags_read_the_same_times(flags, typed, is_time):
    done = perun(None, "simulate", "group/pipeline", *flags, typed)
    assert ("no coordinator reachable" if is_time else "must be an age") in done.stderr
