"""Holds every command in commands.def to the same rules for files, names, durations and help."""
import json
import os
import re
import signal
import subprocess

import pytest

from tests.harness.cli import COMMANDS, listed_commands, perun
from tests.harness.cluster import Cluster, binary
from tests.harness.filters import filter_program
from tests.harness.process import wait_until

VISIBLE = [name for name, row in COMMANDS.items() if row.section]
SUBCOMMANDS = {
    name: re.findall(r"(?:^|\| )\[?([a-z]+)", row.arguments) for name, row in COMMANDS.items() if name != "completion"
}
WITH_FLAGS = [f"{name} {sub}".strip() for name in VISIBLE if name in SUBCOMMANDS for sub in SUBCOMMANDS[name] or [""]]

# A command with a new placeholder must add it here, and to the rules below if it is a file or a name.
FILES = {"PATH", "FILE", "PROGRAM", "EVENTS"}
NAMES = {"GROUP", "GROUP/PIPELINE", "GROUP[/PIPELINE]"}
OTHERS = {"ADDRESS", "CONNECTOR", "DIR", "DURATION", "KIND", "NAME", "NODE", "TEXT", "TIME", "URL", "VERSION", "WORKER"}

# A command line for each command that reads files, and whether its last file can be standard input.
FILE_COMMANDS = {
    "run": ("no_source.vpl", True),
    "check": ("p.vpl", True),
    "test": ("p.vpl", False),
    "apply": ("solo.json", True),
    "diff": ("solo.json", True),
    "simulate": ("p.vpl p.evt", True),
    "backup": ("inspect saved.backup", True),
    "validate": ("p.vpl", True),
}
# The rest of the command line for each command that takes a name, and a pattern for its output if it found the name.
NAME_COMMANDS = {
    "describe": ("", r"^pipeline {group}/p"),
    "tail": ("", "running, version"),
    "trace": ("", "running, version"),
    "state": ("", "no state is stored"),
    "simulate": ("p.evt", "SensorReading"),
    "history": ("", "^VERSION"),
    "export": ("", 'name: "?{group}'),
    "acknowledge": ("", "^{group}/p"),
    "pause": ("", ": paused"),
    "resume": ("", ": resumed"),
    "release": ("", ": Running"),
    "migrate": ("--to w1", "already on w1"),
    "reset-state": ("--yes", "state reset"),
    "discard-queue": ("mq --yes", "0 outputs discarded"),
    "rollback": ("", "group {group} has no previous version"),
    "delete": ("", "is the only pipeline of '{group}'"),
}
DESTRUCTIVE = {"reset-state", "discard-queue", "rollback", "delete"}
HIDDEN_FLAGS = {
    "coordinator": ["--raft", "--raft-data-dir=x"],
    "simulate": ["--program=x", "--events=x", "--immediate", "--preload", "--workers=2", "--partition-by=x"],
    "apply": ["--file=x"],
    "events": ["--since=1"],
}


def placeholders(name):
    return set(re.findall(r"GROUP(?:/PIPELINE|\[/PIPELINE\])?|[A-Z]+", COMMANDS[name].arguments))


def flags_of(command):
    """Returns the name, the placeholder and the description of each flag in the help."""
    result = perun(None, *command.split(), "--help")
    assert result.returncode == 0, result
    return re.findall(r"^  --([a-z-]+)(?:, -\w)? ?(\S*)  +(.*)$", result.stdout, re.M)


def group_spec(name, *pipelines, **settings):
    return {
        "name": name,
        "pipelines": [{"name": p, "source": filter_program(f"{name}/{p}", "out"), **settings} for p in pipelines],
    }


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """Provides a function that runs a command line in a folder with sample files, against three groups."""
    folder = tmp_path_factory.mktemp("site")
    (folder / "p.vpl").write_text(filter_program("solo/p", "out"))
    (folder / "no_source.vpl").write_text("stream A = B\n")
    (folder / "p.evt").write_text('{"event_type":"SensorReading","temperature":71}\n')
    (folder / "solo.json").write_text(json.dumps(group_spec("solo", "p")))
    (folder / "others.json").write_text(
        json.dumps({"groups": [group_spec("pair", "p", "q"), group_spec("wide", "p", replicas=2)]})
    )
    with Cluster(coordinators=1, workers=1) as cluster:

        def run(line, stdin=None, interrupt_after=None, **variables):
            env = {"PERUN_SERVER": cluster.peer_urls[0], "PERUN_WAIT": "1m", "PERUN_TIMEOUT": "70s", **variables}
            with open(folder / stdin if stdin else os.devnull, "rb") as source, subprocess.Popen(
                ["/usr/bin/timeout", "--foreground", "120", binary(), *line.split()],
                env=env,
                cwd=folder,
                stdin=source,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
            ) as process:
                output = ""
                for text in process.stdout:
                    if interrupt_after and interrupt_after in text and interrupt_after not in output:
                        process.send_signal(signal.SIGTERM)
                    output += text
            return subprocess.CompletedProcess(line, process.returncode, output)

        cluster.add_mqtt_connector()
        for line in "apply solo.json others.json", "backup save saved.backup", "test --update p.vpl":
            assert (result := run(line)).returncode == 0, result
        run.folder = folder
        yield run


def test_the_tables_cover_every_command():
    assert {word for name in COMMANDS for word in placeholders(name)} <= FILES | NAMES | OTHERS
    assert {name for name in VISIBLE if placeholders(name) & FILES} - {"init", "invite"} == set(FILE_COMMANDS) - {
        "validate"
    }
    assert {name for name in VISIBLE if placeholders(name) & NAMES} == set(NAME_COMMANDS)


@pytest.mark.parametrize("command", FILE_COMMANDS)
def test_files_are_positional_or_follow_f_or_come_from_stdin(site, command):
    arguments, reads_stdin = FILE_COMMANDS[command]
    last = arguments.split()[-1]
    lines = [(arguments, None), (re.sub(r"\S+\.\w+", r"-f \g<0>", arguments, count=1), None)]
    for line, stdin in lines + [(arguments.removesuffix(last) + "-", last)] * reads_stdin:
        assert (result := site(f"{command} {line}", stdin)).returncode == 0, result
    missing = site(f"{command} {arguments.removesuffix(last)}absent-{last}")
    assert missing.returncode == 1 and f"absent-{last}" in missing.stdout, missing


def test_check_reads_folders_and_continues_after_an_error(site):
    (site.folder / "rules/more").mkdir(parents=True)
    (site.folder / "rules/bad.vpl").write_text("stream = (\n")
    (site.folder / "rules/more/good.vpl").write_text("stream A = B\n")
    (site.folder / "rules/group.yaml").write_text("name: g\n")
    result = site("check rules no_source.vpl")
    lines = ["rules/bad.vpl: invalid", "rules/more/good.vpl: ok", "no_source.vpl: ok", "2 valid, 1 with errors"]
    assert result.returncode == 1 and [line for line in result.stdout.splitlines() if line in lines] == lines, result
    assert "Syntax OK" not in result.stdout
    reports = [json.loads(line) for line in site("check rules -o json").stdout.splitlines()]
    assert [(r["file"], r["valid"]) for r in reports] == [("rules/bad.vpl", False), ("rules/more/good.vpl", True)]


def test_the_help_of_a_subcommand_shows_its_arguments(site):
    for usage in "backup restore FILE", "backup save FILE", "members add URL":
        assert site(usage.rsplit(" ", 1)[0] + " --help").stdout.startswith(f"usage: perun {usage} [flags]\n")


def test_a_positional_file_overrides_the_configured_one(site):
    (site.folder / "config.yaml").write_text("file: absent.json\n")
    assert "absent.json" in site("-c config.yaml diff").stdout
    assert site("-c config.yaml diff solo.json").returncode == 0


@pytest.mark.parametrize("command", NAME_COMMANDS)
def test_names_from_get_pipelines_work_in_every_command(site, command):
    def wait_for_names():
        wait_until(lambda: site("get pipelines").stdout.count(" Running ") == 5, 60, "all pipelines to run")
        return [line.split()[0] for line in site("get pipelines").stdout.splitlines()[1:]]

    def expect(name, pattern):
        result = site(f"{command} {name} {rest}", interrupt_after="running" if command in ("tail", "trace") else None)
        if command == "pause":
            site(f"resume {name}")
        assert re.search(pattern, result.stdout, re.M | re.S), result
        wait_for_names()
        return result.returncode

    rest, found = NAME_COMMANDS[command]
    assert sorted(wait_for_names()) == ["pair/p", "pair/q", "solo/p", "wide/p#0", "wide/p#1"]
    assert expect("solo/absent", "absent") == 1
    takes_program = "PROGRAM" in placeholders(command)  # An absolute path, or a second word, is then a file.
    for malformed in ["solo/", "solo/p/x"] + ["/p"] * (not takes_program):
        assert expect(malformed, "is not a name of the form GROUP or GROUP/PIPELINE") == 2
    if command in DESTRUCTIVE:
        assert expect("wide/p#1", "changes all replicas") == 2
    else:
        assert expect("wide/p#1", found.format(group="wide")) == 0
    has_kind = "KIND" in placeholders(command)
    for name in ["solo/p", "pipeline solo/p"] if has_kind else ["solo/p", "solo"] + ["solo p"] * (not takes_program):
        assert expect(name, found.format(group="solo")) == (command in ("rollback", "delete"))


def test_a_name_is_never_widened_or_guessed(site):
    for line, message in (
        ("rollback pair/p", "changes all pipelines of a group, so name the group: pair"),
        ("tail pair", "name one of the group's pipelines: pair/p, pair/q"),
        ("delete pair", "expected GROUP/PIPELINE, or a kind and a name"),
    ):
        assert (result := site(line)).returncode == 2 and message in result.stdout, result
    assert site("get alarms --pipeline pair/q").returncode == 0
    assert site("get alarms --pipeline solo/q").returncode == 1


@pytest.mark.parametrize("command", WITH_FLAGS)
def test_every_time_is_a_duration(command, tmp_path):
    def error(*argv, env=None):
        result = subprocess.run([binary(), *argv], env=env or {}, capture_output=True, text=True, timeout=60)
        assert result.returncode == 2, result
        return result.stderr

    for flag, placeholder, description in flags_of(command):
        if placeholder in ("N", "NUMBER"):
            assert not re.search(r"(timeout|interval|wait|grace|-after|-ms|-secs|^for|^since)$", flag), flag
            assert not re.search(r"\b(milliseconds|seconds|minutes|hours|days)\b", description), flag
        if placeholder != "DURATION":
            continue
        valid = [f"--{flag}={value}" for value in ("5", "0.5", "250ms", "5s", "10m", "24h", "7d", "1h30m")]
        # The unknown flag stops the command after it has parsed the others.
        assert "unknown flag '--stop-here'" in error(*command.split(), *valid, "--stop-here")
        assert f"--{flag} takes a duration such as" in error(*command.split(), f"--{flag}=5x")
        variable = re.search(r"\((PERUN_\w+)\)$", description)[1]
        assert f"{variable} takes a duration such as" in error(*command.split(), env={variable: "soon"})
        (tmp_path / "config").write_text(f"{flag}: 5 weeks\n")
        assert f"'{flag}' in the config file takes a duration" in error("-c", tmp_path / "config", *command.split())


def test_the_help_is_short_and_omits_compatibility_spellings():
    text, script = perun(None, "--help").stdout, perun(None, "completion", "bash").stdout
    assert listed_commands() == VISIBLE and len(text.splitlines()) <= 24
    assert VISIBLE[: VISIBLE.index("apply")] == [name for name in ("run", "init", "check", "test") if name in COMMANDS]
    assert re.search(r'_perun_commands="help version (.*)"', script)[1].split() == VISIBLE
    for command in WITH_FLAGS:
        assert not [
            flag for flag, _, description in flags_of(command) if "compatibility" in description or flag == "file"
        ]
    for command, flags in HIDDEN_FLAGS.items():
        assert not {flag.split("=")[0][2:] for flag in flags} & {flag for flag, _, _ in flags_of(command)}
        assert "unknown flag '--stop-here'" in perun(None, command, *flags, "--stop-here").stderr
    for removed, replacement in {"deploy": "apply", "explain": "diff", "why": "simulate"}.items():
        result = perun(None, removed, "-f", "g.json")
        assert result.returncode == 2 and re.fullmatch(
            f".* replaced by 'perun {replacement} .*\n", result.stderr
        ), result
        assert not re.search(rf"\b{removed}\b", script)


def test_only_the_command_line_confirms_a_destructive_action(site):
    flags = [row for command in [*WITH_FLAGS, "coordinator recover"] for row in flags_of(command)]
    confirming = r"yes|force|prune|update|replace|skip-.*|accept-.*|discard-.*|allow-(?!host|origin).*"
    without_variable = {(flag, "(PERUN_" not in text) for flag, _, text in flags if flag not in ("port", "bind")}
    assert [flag for flag, lacks in without_variable if lacks != bool(re.fullmatch(confirming, flag))] == []

    (site.folder / "force.yaml").write_text("force: true\n")
    saved = (site.folder / "saved.backup").read_bytes()
    for result, origin in (
        (site("backup save saved.backup", PERUN_FORCE="true"), "PERUN_FORCE"),
        (site("-c force.yaml backup save saved.backup"), "'force' in the config file"),
    ):
        assert result.returncode == 1 and f"ignoring {origin}; --force" in result.stdout, result
    assert (site.folder / "saved.backup").read_bytes() == saved
    assert "ignoring" not in site("backup save saved.backup", PERUN_FORCE="false").stdout
    result = site("backup save saved.backup --force", PERUN_FORCE="true")
    assert result.returncode == 0 and "ignoring" not in result.stdout, result
