"""Tests `perun diff`, `apply --dry-run` and `rollback`, and the parsing of spec files."""
import json
import os
import pty
import subprocess

import pytest

from tests.harness import stateful
from tests.harness.cli import perun
from tests.harness.cluster import Cluster, binary
from tests.harness.filters import filter_program
from tests.harness.load import Source
from tests.harness.process import wait_until
from tests.process.cli.cli_test import write_specs


def change(spec, **changed):
    """Edits a spec file. The optional callbacks `group` and `connector` modify its first group and first connector."""
    content = json.loads(spec.read_text())
    changed.get("group", lambda g: None)(content["groups"][0])
    changed.get("connector", lambda c: None)(content["connectors"][0])
    spec.write_text(json.dumps(content))


def test_diff_shows_changes_without_applying_them(single, tmp_path):
    spec = write_specs(tmp_path, single)
    result = perun(single, "diff", spec)
    assert (result.returncode, result.stdout) == (
        6,
        "connector mq: new\ngroup plant: new\n  pipeline hot: new\n",
    ), result
    assert "group plant cannot be checked until the new connectors exist" in result.stderr
    assert perun(single, "get", "groups", "-o", "json").stdout.count("plant") == 0
    content = spec.read_text()
    change(
        spec,
        group=lambda g: g.update(
            pipelines=[{"name": "broken", "source": 'stream A = B.from(mq, topic: "in").wher(t > 1)'}]
        ),
    )
    result = perun(single, "apply", "--dry-run", spec)
    # The program is checked even though its connector does not exist yet.
    assert result.returncode == 1 and "did you mean `where`" in result.stderr, result
    spec.write_text(content)

    assert perun(single, "apply", spec).returncode == 0
    result = perun(single, "diff", spec)
    assert (result.returncode, result.stdout, result.stderr) == (
        0,
        "connector mq: up to date\ngroup plant: up to date\n",
        "",
    ), result

    program = filter_program("in/0", "out/0")
    (tmp_path / "hot.vpl").write_text(
        "# Which ovens?\n" + program.replace("50.0", "60.0") + '\n\nstream Other = X.from(mq, topic: "in/9")\n'
    )
    change(spec, group=lambda g: g["pipelines"].append({"name": "more", "source": program, "replicas": 2}))
    change(
        spec,
        group=lambda g: g["pipelines"][0].update(worker_selector={"zone": "a"}),
        connector=lambda c: c["params"].update(keepalive="30"),
    )
    old, new = (text.rstrip("\n") for text in (program, program.replace("50.0", "60.0")))
    expected = f"""connector mq: changed
  keepalive: none -> 30
  pipeline plant/hot: will restart with the new settings and keep its state
group plant: changed
  pipeline hot: changed, will wait for an eligible worker
    - {old}
    + # Which ovens?
    + {new}
    + 
    + 
    + stream Other = X.from(mq, topic: "in/9")
    worker_selector: {{}} -> {{"zone":"a"}}
  pipeline more: new
plant/hot: cannot be placed: no worker is eligible
  WORKER  ELIGIBLE  REASON
  w1      no        labels do not match
"""
    for command, code in ((["diff"], 6), (["apply", "--dry-run"], 0)):
        result = perun(single, *command, spec)
        assert (result.returncode, result.stdout) == (code, expected), result
    assert json.loads(perun(single, "describe", "group", "plant", "-o", "json").stdout)["version"] == 1

    change(spec, group=lambda g: g.update(pipelines=[{"name": "broken", "source": "stream A = B.frm(mq)"}]))
    result = perun(single, "diff", spec)
    assert result.returncode == 1 and "did you mean `from`" in result.stderr, result


def test_diff_validates_a_connector_and_lists_all_affected_pipelines(single, tmp_path):
    spec = write_specs(tmp_path, single)
    change(spec, connector=lambda c: c["params"].update(pasword="x"))
    result = perun(single, "diff", spec)
    assert result.returncode == 1 and "did you mean" in result.stderr and "connector mq" not in result.stdout, result
    change(spec, connector=lambda c: c["params"].update(username="u", password=c["params"].pop("pasword")))
    assert perun(single, "apply", "--dry-run", spec).returncode == 0 and single.api().get("connectors/mq").status == 404
    assert perun(single, "apply", spec).returncode == 0
    pipelines = [
        {"name": "p", "source": filter_program("in/1", "out/1"), "replicas": 2},
        {"name": "apart", "source": "stream A = B.where(x > 1)"},
    ]
    assert single.api().post("pipeline-groups", {"name": "other", "pipelines": pipelines}).status == 201
    before = single.placements()

    change(spec, connector=lambda c: c["params"].update(password="an0ther"))
    users = "".join(
        f"  pipeline {name}: will restart with the new settings and keep its state\n"
        for name in ("other/p#0", "other/p#1", "plant/hot")
    )
    for _ in range(2):  # The second run shows that the first run changed nothing.
        result = perun(single, "diff", spec)
        assert (result.returncode, result.stdout) == (
            6,
            f"connector mq: changed\n  a password changed\n{users}" "group plant: up to date\n",
        ), result
    assert single.placements() == before
    change(spec, connector=lambda c: c["params"].update(keepalive="soon"))
    result = perun(single, "diff", spec)
    assert result.returncode == 1 and "keepalive" in result.stderr, result


def test_apply_and_rollback_require_confirmation_to_reset_state(single, tmp_path):
    path = tmp_path / "g.json"

    def apply(items, *flags, name="p"):
        source = f"stream Total = Pour.aggregate({items})"
        path.write_text(json.dumps({"name": "g", "pipelines": [{"name": name, "source": source}]}))
        return perun(single, "apply", path, *flags)

    def pour():
        response = single.api().post("pipeline-groups/g/inject", {"event_type": "Pour", "fields": {"l": 3}})
        wait_until(lambda: single.api().get("pipeline-groups/g").json["placements"][0]["has_state"], 30, "state")
        fields = response.json["worker_response"]["output_events"][0]["fields"]
        return fields["s"], fields.get("n")

    def roll_back_on_terminal(answer):
        keyboard, terminal = pty.openpty()
        with open(keyboard, "wb"), open(terminal, "wb"):
            os.write(keyboard, answer)
            argv = [binary(), "rollback", "g", "--server", single.coordinators[0].url]
            return subprocess.run(argv, stdin=terminal, stderr=terminal, timeout=60, check=False).returncode

    assert (apply("s: sum(l)").returncode, pour()) == (0, (3, None))
    result = apply("s: sum(l), n: count()")
    assert (result.returncode, pour()) == (0, (6, 1)) and "`count()` will start empty" in result.stderr
    result = apply("s: sum(l * 10), n: count()")
    assert (result.returncode, pour()) == (1, (9, 2))
    assert "pipeline p: the state of `sum(l)` in `Total` is reset" in result.stderr
    assert "pass --allow-state-reset" in result.stderr
    assert (apply("s: sum(l), n: count()", name="renamed").returncode, pour()) == (1, (12, 3))
    assert (apply("s: sum(l * 10), n: count()", "--allow-state-reset").returncode, pour()) == (0, (30, 4))
    assert (perun(single, "rollback", "g").returncode, pour()) == (1, (60, 5))
    assert (roll_back_on_terminal(b"\n"), pour()) == (1, (90, 6))
    assert (roll_back_on_terminal(b"y\n"), pour()) == (0, (3, 7))
    assert (perun(single, "rollback", "g", "--allow-state-reset").returncode, pour()) == (0, (30, 8))


def test_diff_hides_passwords_and_reports_state_resets(single, tmp_path):
    program = (
        'connector own = mqtt(host: "127.0.0.1", port: %d, password: "s3cret")\n' % single.broker.port
        + 'stream Sums = Reading.from(own, topic: "in/0").window(5).aggregate(sum: sum(n)).to(own, topic: "out/0")\n'
    )
    spec = {"name": "g", "pipelines": [{"name": "p", "source": program}]}
    path = tmp_path / "g.json"
    path.write_text(json.dumps(spec))
    assert perun(single, "apply", path).returncode == 0
    result = perun(single, "diff", path)
    assert (result.returncode, result.stdout) == (0, "group g: up to date\n"), result
    path.write_text(json.dumps(spec).replace("s3cret", "0ther"))
    result = perun(single, "diff", path)
    assert (result.returncode, result.stdout) == (
        6,
        "group g: changed\n  pipeline p: changed, will restart\n    a password changed\n",
    ), result
    spec["pipelines"][0]["source"] = program.replace("window(5)", "window(6)").replace('"127.0.0.1"', '"localhost"')
    path.write_text(json.dumps(spec))
    single.api().post("pipeline-groups/g/inject", {"event_type": "Reading", "fields": {"n": 1}})
    wait_until(
        lambda: single.api().get("pipeline-groups/g").json["placements"][0]["has_state"],
        30,
        "the pipeline to report state",
    )
    result = perun(single, "diff", path)
    assert (
        result.returncode == 6
        and "s3cret" not in result.stdout
        and 'host: "localhost"' in result.stdout
        and "the state of `window` in `Sums` is reset because its key or definition changed" in result.stderr
    ), result
    assert "state will be kept" not in result.stdout and "some of its state will be reset" in result.stdout
    path.write_text(json.dumps(spec).replace("Sums", "Renamed"))
    assert "some of its state will be reset" in perun(single, "diff", path).stdout


def test_update_matches_the_placement_and_state_that_diff_predicted(tmp_path):
    """A pipeline whose affinity is removed stays on its worker, even though the other worker has less load."""
    sums = 'stream Sums = Reading.from(mq, topic: "in/0").window(2).aggregate(sum: sum(n))\n'
    pipelines = [
        {"name": "sums", "source": sums, "worker_affinity": "w1"},
        *({"name": name, "source": filter_program(name, "out"), "worker_affinity": "w1"} for name in "ab"),
    ]
    path = tmp_path / "g.json"
    with Cluster(coordinators=1, workers=2) as cluster:

        def run(command):
            path.write_text(json.dumps({"name": "g", "pipelines": pipelines}))
            return perun(cluster, command, path, "--wait", "9")

        def inject(n):
            return cluster.api().post("pipeline-groups/g/inject", {"event_type": "Reading", "fields": {"n": n}}).json

        cluster.add_mqtt_connector()
        assert run("apply").returncode == 0
        inject(3)
        wait_until(
            lambda: cluster.api().get("pipeline-groups/g").json["placements"][0]["has_state"],
            30,
            "the pipeline to report state",
        )
        pipelines[0]["worker_affinity"], pipelines[1]["worker_affinity"] = "w2", None
        assert [line for line in run("diff").stdout.splitlines() if line.startswith("  pipeline")] == [
            "  pipeline sums: changed, will migrate from w1 to w2; its state will be kept",
            "  pipeline a: changed, will restart on w1",
        ]
        assert run("apply").returncode == 0
        assert {name: place[0] for name, place in cluster.placements().items()} == {
            "g/sums": "w2",
            "g/a": "w1",
            "g/b": "w1",
        }
        assert [event["fields"]["sum"] for event in inject(4)["worker_response"]["output_events"]] == [7]


def test_history_and_rollback(single, tmp_path):
    spec = write_specs(tmp_path, single)
    assert perun(single, "apply", spec).returncode == 0
    result = perun(single, "rollback", "plant")
    assert result.returncode == 1 and "has no previous version" in result.stderr, result
    (tmp_path / "hot.vpl").write_text(filter_program("in/0", "out/0").replace("50.0", "60.0"))
    assert perun(single, "apply", spec).returncode == 0
    result = perun(single, "rollback", "plant")
    assert (result.returncode, result.stdout) == (0, "group plant: restored version 1 as version 3, running\n"), result
    rows = [line.split()[:4] for line in perun(single, "history", "plant").stdout.splitlines()]
    assert rows == [
        ["VERSION", "ACTION", "STATE", "ACTOR"],
        ["3", "rollback", "active", "anonymous"],
        ["2", "update", "superseded", "anonymous"],
        ["1", "create", "superseded", "anonymous"],
    ]
    assert (
        perun(single, "rollback", "--to", "2", "plant").stdout
        == "group plant: restored version 2 as version 4, running\n"
    )
    assert "60.0" in single.api().get("pipeline-groups/plant").json["sources"]["hot"]


YAML = """# Pipelines for hall 7
connectors:
  - {name: plant, connector_type: mqtt, params: {host: 127.0.0.1, port: PORT}}
groups:
  - name: ovens
    pipelines:
      - name: hot
        source: |
          stream Hot = Reading.from(plant, topic: "ovens/+")
              .where(celsius > 80)
              .to(plant, topic: "alerts/hot")
"""
SECOND = """---
name: no
pipelines:
  - name: "true"
    source: 'stream A = B.from(plant, topic: "t").to(plant, topic: "u")'
---
"""


def test_directory_of_yaml_and_json_files_is_applied(single, tmp_path):
    (tmp_path / "a.yaml").write_text(YAML.replace("PORT", str(single.broker.port)) + SECOND)
    (tmp_path / "more").mkdir()
    (tmp_path / "more/b.json").write_text(
        json.dumps(
            {
                "name": "c",
                "pipelines": [{"name": "p", "source": filter_program("in/0", "out/0").replace("mq", "plant")}],
            }
        )
    )
    (tmp_path / "notes.txt").write_text("no spec")
    result = perun(single, "apply", tmp_path)
    assert (result.returncode, result.stdout) == (
        0,
        "connector plant: created\ngroup ovens: created, running\ngroup no: created, running\n"
        "group c: created, running\n",
    ), result
    assert (
        single.api().get("pipeline-groups/ovens").json["sources"]["hot"].endswith('.to(plant, topic: "alerts/hot")\n')
    )
    result = perun(single, "diff", tmp_path)
    assert (result.returncode, result.stdout.count("up to date")) == (0, 4), result
    assert (
        "the directory contains no .vpl, .json, .yaml or .yml files" in perun(single, "apply", "/proc/self/fd").stderr
    )
    assert "rule.vpl: No such file" in perun(single, "apply", "rule.vpl").stderr


@pytest.mark.parametrize(
    "text, output",
    [
        ("a: [1, 2", "2:1: did not find expected ',' or ']'"),
        ("a: &x 1\nb: *x", "2:4: anchors and aliases (& and *) are not supported"),
        ("? [a]\n: 1", "1:3: a key must be a string"),
        ("- 1", "expected a group"),
        ('{"name": ', "1:10: "),
    ],
)
def test_parse_errors_include_the_location(single, tmp_path, text, output):
    (tmp_path / "x.yml").write_text(text)
    result = perun(single, "diff", tmp_path / "x.yml")
    assert result.returncode == 1 and f"{tmp_path}/x.yml" in result.stderr and output in result.stderr, result


def test_diff_reports_only_effective_changes(single, tmp_path):
    """An equivalent spec is not a difference. Any change that would create a new version is a difference."""
    source, path = filter_program("in/0", "out/0"), tmp_path / "x.json"
    connector = {
        "name": "mq",
        "connector_type": "mqtt",
        "params": {"host": "127.0.0.1", "port": single.broker.port, "clean": False, "password": "s3cret"},
        "description": "",
    }
    group = {
        "name": "g",
        "pipelines": [
            {"name": "p", "source": source, "replicas": 0, "worker_selector": None},
            {"name": "q", "source": source},
        ],
        "routes": None,
        "dead_letter": {"topic": "dead", "connector": "mq"},
    }
    path.write_text(json.dumps({"connectors": [connector], "groups": [group]}))
    assert perun(single, "apply", path).returncode == 0
    result = perun(single, "diff", path)
    assert (result.returncode, result.stdout) == (
        0,
        "connector mq: up to date (passwords are not compared)\ngroup g: up to date\n",
    ), result
    for change, output in (
        (lambda: group["pipelines"].reverse(), "the order of the pipelines changed"),
        (lambda: group["pipelines"][0].update(source=source.rstrip()), "the final newline changed"),
        (lambda: connector.update(params={"url": "mqtt://u:S3CRET@localhost"}), "mqtt://"),
    ):
        change()
        path.write_text(json.dumps({"connectors": [connector], "groups": [group]}))
        result = perun(single, "diff", path)
        assert result.returncode == 6 and output in result.stdout and "s3cret" not in result.stdout.lower(), result


def test_diff_explains_placements(single, tmp_path):
    spec = write_specs(tmp_path, single)
    result = perun(single, "diff", spec, "--placement")
    assert result.returncode == 1 and "cannot be checked until the new connectors exist" in result.stderr, result
    assert perun(single, "apply", spec).returncode == 0
    assert perun(single, "pause", "plant").returncode == 0
    assert "WORKER" not in perun(single, "diff", spec).stdout
    assert perun(single, "resume", "plant").returncode == 0
    result = perun(single, "diff", spec, "--placement")
    assert result.returncode == 0 and (
        "\nplant/hot: on w1: stays on its current worker\n  WORKER  ELIGIBLE  REASON\n  w1      yes  " in result.stdout
    ), result
    change(spec, group=lambda g: g["pipelines"][0].update(worker_selector={"zone": "a"}))
    result = perun(single, "diff", spec, "--placement")
    assert result.returncode == 1 and "\nplant/hot: cannot be placed: no worker is eligible\n" in result.stdout, result
    result = perun(single, "diff", spec, "-o", "json")
    connector, group = map(json.loads, result.stdout.splitlines())
    assert (result.returncode, connector["name"], group["feasible"]) == (6, "mq", False), result


def test_the_paho_warning_follows_the_current_cluster_connector(single, tmp_path):
    spec, program = write_specs(tmp_path, single), tmp_path / "hot.vpl"

    def warnings(*arguments):
        result = perun(single, *arguments)
        assert result.returncode == 0, result
        return result.stderr.count("W036")

    for client, count in (("paho", 1), ("native", 0), ("paho", 1)):
        change(spec, connector=lambda c: c["params"].update(client=client))
        # The connector gets a warning, and so do the program's source and sink.
        assert warnings("apply", spec, "--allow-duplicates") == warnings("diff", spec) == 3 * count
        assert warnings("check", program, "--server", single.peer_urls[0]) == 2 * count
        assert warnings("check", program, "--connectors", spec) == 2 * count


def test_connector_update_keeps_state_and_a_viewer_gets_a_partial_diff(tmp_path):
    (tmp_path / "keys").write_text('{"keys":[{"key":"boss","role":"admin"},{"key":"look","role":"viewer"}]}')
    with Cluster(
        coordinators=1, workers=1, key="boss", coordinator_flags=["--api-keys", str(tmp_path / "keys")]
    ) as cluster:
        stateful.deploy(cluster)
        results, source = stateful.Results(cluster.broker.port), Source(cluster.broker.port, ["in/0"]).publish(7)
        assert results.wait_distinct(1)
        connector, path = cluster.api().get("connectors/mq").json, tmp_path / "x.json"
        connector["params"]["keepalive"] = "30"
        path.write_text(json.dumps({"connectors": [connector]}))
        result = perun(cluster, "diff", path, "--api-key", "look")
        assert (result.returncode, result.stdout) == (
            6,
            "connector mq: changed\n  keepalive: none -> 30\n",
        ) and "an operator key is required" in result.stderr, result
        assert (
            "g/p: will restart with the new settings and keep its state"
            in perun(cluster, "diff", path, "--api-key", "boss").stdout
        )
        assert perun(cluster, "apply", path, "--api-key", "boss").returncode == 0
        assert stateful.finish(source.publish(13), results) == results.results and cluster.events_of("state_lost") == []
