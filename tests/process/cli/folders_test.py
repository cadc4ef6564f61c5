"""Tests `perun apply` and `perun diff` on folders of rules, and on single files of such folders."""
import contextlib
import json
import os
import pty
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.harness.cli import perun
from tests.harness.cluster import Cluster, binary
from tests.harness.filters import assert_exact, exact_events, filter_program
from tests.harness.process import free_port, wait_until

BROKEN = 'stream S = R.from(mq, topic: "in").wher(level > 1)\n'


@pytest.fixture(scope="module")
def running():
    with Cluster(coordinators=3, workers=1) as cluster:
        cluster.add_mqtt_connector()
        yield cluster


@pytest.fixture
def cluster(running):
    yield running
    for group in deployed(running):
        running.api().discard_group(group)


@pytest.fixture
def site(tmp_path):
    return write(tmp_path / "site", {"low.vpl": rule("low"), "high.vpl": rule("high")})


def rule(output, limit=1):
    return f'stream S = R.from(mq, topic: "in").where(level > {limit}).to(mq, topic: "out/{output}")\n'


def write(folder, files):
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text if isinstance(text, str) else json.dumps(text))
    return folder


def groups(cluster):
    return cluster.api().get("pipeline-groups?consistency=strong").json["pipeline_groups"]


def deployed(cluster):
    return {group["name"]: group["sources"] for group in groups(cluster)}


def names(cluster):
    return {group: sorted(sources) for group, sources in deployed(cluster).items()}


def epochs(cluster):
    return {p["pipeline_name"]: (p["pipeline_id"], p["epoch"]) for g in groups(cluster) for p in g["placements"]}


def run(cluster, command, path, *flags, status=0):
    result = perun(cluster, command, path, *flags)
    assert result.returncode == status, result
    return result


def apply(cluster, path, *flags, status=0):
    return run(cluster, "apply", path, *flags, status=status)


def test_a_folder_deploys_its_connectors_and_rules(single, tmp_path):
    connector = {"name": "mq", "connector_type": "mqtt", "params": {"host": "127.0.0.1", "port": single.broker.port}}
    pairs = {"in/0": "out/0", "in/1": "out/1"}
    files = {f"p{n}.vpl": filter_program(*pair) for n, pair in enumerate(pairs.items())}
    site = write(tmp_path / "site", files | {"z.json": {"connectors": [connector]}, "typo.vpl": BROKEN})
    result = run(single, "diff", site, status=1)
    assert result.stdout == "connector mq: new\ngroup site: new\n  pipeline p0: new\n  pipeline p1: new\n"
    assert "did you mean `where`" in result.stderr
    (site / "typo.vpl").unlink()
    run(single, "diff", site, status=6)
    assert apply(single, site).stdout == (
        "connector mq: created\ngroup site: created, running\n  pipeline p0: created\n  pipeline p1: created\n"
    )
    assert_exact(exact_events(single, pairs, 20))
    run(single, "diff", site)
    assert apply(single, site).stdout == "connector mq: up to date\ngroup site: up to date, running\n"


def test_only_rules_become_pipelines(cluster, site):
    uses = 'import "lib/first.vpl"\ntable Limits = json("limits.json")\n' + rule("uses")
    files = {
        "uses.vpl": uses,
        "limits.json": [{"id": 1, "max": 2}],
        "lib/first.vpl": 'import "second.vpl"\n',
        "lib/second.vpl": 'stream Shared = Other.from(mq, topic: "other")\n',
        "lib/unused.vpl": "const LIMIT = 3\n",
        "listed.vpl": rule("listed"),
        "special.yaml": {"name": "special", "pipelines": [{"name": "p", "source_file": "listed.vpl"}]},
        "hall/low.vpl": rule("hall"),
    }
    ignored = [".hidden.vpl", ".git/x.vpl", "low.vpl~", "#low.vpl#", "low.vpl.orig", "low.evt", "low.out", "README.md"]
    write(site, files | dict.fromkeys(ignored, BROKEN))
    (site / "loop").symlink_to(".")
    errors = apply(cluster, f"{site}//", site / "low.vpl").stderr
    assert names(cluster) == {"site": ["high", "low", "uses"], "special": ["p"], "hall": ["low"]}
    assert "unused.vpl: skipped, because it has no stream" in errors and "loop: skipped" in errors

    write(site, {"listed.vpl": rule("elsewhere")})
    assert apply(cluster, site / "listed.vpl").stdout == "group special: updated, running\n  pipeline p: updated\n"
    assert "the folder instead" in apply(cluster, write(site, import_of("part")) / "part.vpl", status=1).stderr


def import_of(name):
    return {"low.vpl": f'import "{name}.vpl"\n' + rule("low"), f"{name}.vpl": rule(name).replace("S =", "Part =")}


def test_rules_join_the_group_of_a_spec_file_with_the_same_name(cluster, site):
    listed = {"name": "low", "source_file": "low.vpl", "replicas": 2}
    write(
        site, {"site.json": {"name": "site", "pipelines": [listed], "dead_letter": {"connector": "mq", "topic": "d"}}}
    )
    apply(cluster, site)
    assert sorted(epochs(cluster)) == ["high", "low#0", "low#1"] and "dead_letter" in perun(cluster, "export").stdout
    run(cluster, "diff", site)


def test_group_names(cluster, site, tmp_path):
    with contextlib.chdir(site):
        apply(cluster, ".")
        write(site, {"low.vpl": rule("low", 2)})
        apply(cluster, "low.vpl")
    assert deployed(cluster) == {"site": {"high": rule("high"), "low": rule("low", 2)}}

    odd = write(tmp_path / "my rules", {"a.vpl": rule("a"), "sub/b.vpl": rule("b"), "a copy.vpl": rule("c")})
    errors = apply(cluster, odd, "--group", "plant", status=1).stderr
    assert "a copy.vpl: 'a copy' is not a valid pipeline name; rename the file" in errors
    assert names(cluster) == {"site": ["high", "low"], "plant": ["a", "b"]}
    assert "'my rules' is not a valid group name; rename the folder" in apply(cluster, odd, status=1).stderr

    write(odd, {"a.vpl": rule("a", 2), "sub/a.vpl": rule("d")})
    assert "plant/a is already defined in" in apply(cluster, odd, "--group", "plant", status=1).stderr
    twins = write(tmp_path / "twins", {"x/rules/e.vpl": rule("e"), "y/rules/f.vpl": rule("f")})
    assert "group rules is already defined in" in apply(cluster, twins, status=1).stderr
    assert deployed(cluster)["plant"] == {"a": rule("a"), "b": rule("b")} and len(deployed(cluster)) == 2


@pytest.mark.parametrize(
    "text, message",
    [
        (BROKEN, "low.vpl:1:36: error"),
        ("", "the program has no stream"),
        ('import "missing.vpl"\nimport "part.vpl"\n', "low.vpl:1:1: cannot import"),
        (rule("low") + "#" * 70000, "exceeds 64 KiB"),
        (None, "low.vpl: No such file"),
    ],
    ids=["syntax", "empty", "import", "size", "dangling link"],
)
def test_a_bad_rule_fails_alone_and_is_not_pruned(cluster, site, text, message):
    apply(cluster, site)
    before = epochs(cluster)["low"]
    (site / "low.vpl").unlink()
    if text is None:
        (site / "low.vpl").symlink_to("nowhere")
    else:
        write(site, {"low.vpl": text} | ({"part.vpl": rule("part")} if "part" in text else {}))
    write(site, {"high.vpl": rule("high", 2), "new.vpl": rule("new"), "worse.vpl": BROKEN})
    assert "pipeline low" not in run(cluster, "diff", site, "--prune", status=1).stdout
    errors = apply(cluster, site, "--prune", "--yes", status=1).stderr
    assert message in errors and "low.vpl" in errors and "worse.vpl:1:36: error" in errors
    assert deployed(cluster) == {"site": {"high": rule("high", 2), "low": rule("low"), "new": rule("new")}}
    assert epochs(cluster)["low"] == before


@pytest.mark.parametrize("text", [BROKEN, 'import "missing.vpl"\n'], ids=["rejected", "unreadable"])
def test_nothing_is_pruned_while_a_rule_fails(cluster, site, text):
    apply(cluster, site)
    (site / "low.vpl").unlink()
    write(site, {"renamed.vpl": text, "high.vpl": rule("high", 2)})
    assert "pipeline low" not in run(cluster, "diff", site, "--prune", status=1).stdout
    errors = apply(cluster, site, "--prune", "--yes", status=1).stderr
    assert "site/low has no rule in" in errors and "--prune deletes nothing" in errors
    assert deployed(cluster) == {"site": {"high": rule("high", 2), "low": rule("low")}}

    write(site, {"lower.vpl": 'import "low.vpl"\n', "low.vpl": rule("low")})
    assert_refused(cluster, site, "--prune", fix="a rule would run twice")
    (site / "renamed.vpl").unlink()
    apply(cluster, site, "--prune", "--yes")
    assert names(cluster) == {"site": ["high", "lower"]}


@pytest.mark.parametrize("broken", ["hall/low.vpl", "hall/other.vpl", "special.yaml"])
def test_nothing_is_pruned_while_a_file_of_another_group_fails(cluster, site, broken):
    apply(cluster, site)
    (site / "low.vpl").unlink()
    assert "--prune deletes nothing" in apply(cluster, write(site, {broken: BROKEN}), "--prune", "-y", status=1).stderr
    assert names(cluster) == {"site": ["high", "low"]}


@pytest.mark.parametrize("is_listed", [False, True], ids=["rules", "spec"])
def test_each_kind_of_refusal_leaves_out_only_its_pipeline(cluster, site, is_listed):
    total = "stream Total = Pour.aggregate(s: sum(l))"
    before = {"a-sum": total, "high": rule("high"), "low": rule("low"), "typo": rule("typo")}
    write(site, {f"{name}.vpl": text for name, text in before.items()})
    if is_listed:
        write(
            site, {"site.json": {"name": "site", "pipelines": [{"name": n, "source_file": f"{n}.vpl"} for n in before]}}
        )
    apply(cluster, site)
    cluster.api().post("pipeline-groups/site/inject", {"event_type": "Pour", "fields": {"l": 3}}).require_success()
    for node in cluster.coordinators:
        wait_until(lambda: any(p["has_state"] for p in node.api.get("pipeline-groups/site").json["placements"]), 30)
    unreachable = f'connector own = mqtt(host: "127.0.0.1", port: {free_port()})\n' + rule("low").replace("mq", "own")
    edits = {
        "low.vpl": unreachable,
        "high.vpl": rule("high", 2),
        "a-sum.vpl": total.replace("(l)", "(m)"),
        "typo.vpl": BROKEN,
    }
    result = apply(cluster, write(site, edits), "--allow-duplicates", status=1)
    for message in "low.vpl: pipeline site/low was not changed", "typo.vpl:1:36: error", "pass --allow-state-reset":
        assert message in result.stderr, result
    assert result.stdout.endswith("  pipeline high: updated\n"), result
    assert deployed(cluster) == {"site": before | {"high": rule("high", 2)}}


def test_a_refusal_that_names_no_pipeline_does_not_block_the_others(cluster, site):
    listed = {"name": "site", "pipelines": [{"name": "low", "source_file": "low.vpl"}]}
    apply(cluster, write(site, {"site.json": listed}))
    write(site, {"site.json": listed | {"dead_leter": {}}, "low.vpl": rule("low", 2), "high.vpl": rule("high", 2)})
    assert "dead_leter" in apply(cluster, site, status=1).stderr
    assert deployed(cluster) == {"site": {"high": rule("high", 2), "low": rule("low", 2)}}


def test_a_pipeline_that_a_spec_renames_stays_until_its_successor_compiles(cluster, tmp_path):
    def spec(**sources):
        return {"g.json": {"name": "g", "pipelines": [{"name": n, "source": s} for n, s in sources.items()]}}

    apply(cluster, write(tmp_path, spec(a=rule("a"), old=rule("b"))))
    apply(cluster, write(tmp_path, spec(a=rule("a", 2), new=BROKEN)), status=1)
    assert deployed(cluster) == {"g": {"a": rule("a", 2), "old": rule("b")}}
    apply(cluster, write(tmp_path, spec(a=rule("a", 2), new=rule("b"))))
    assert names(cluster) == {"g": ["a", "new"]}


@pytest.mark.parametrize(
    "files, message",
    [
        ({"special.yaml": "pipelines: [{source_file: listed.vpl", "listed.vpl": rule("listed")}, "special.yaml:"),
        ({"out.json": '{"x":1}\n{"x":2}\n'}, "out.json is not a spec file, move it out of the folder"),
        ({"a.vpl": 'import "b.vpl"\n', "b.vpl": 'import "a.vpl"\n'}, "cycle of imports"),
    ],
)
def test_a_file_that_cannot_be_read_does_not_block_the_rules(cluster, site, files, message):
    assert message in apply(cluster, write(site, files), status=1).stderr
    assert names(cluster) == {"site": ["high", "low"]}


def test_prune_needs_confirmation(cluster, site):
    def prune_on_terminal(answer):
        keyboard, terminal = pty.openpty()
        with open(keyboard, "wb"), open(terminal, "wb"):
            os.write(keyboard, answer)
            argv = [binary(), "apply", site, "--prune", "--server", cluster.peer_urls[0], "--wait", "30"]
            return subprocess.run(argv, stdin=terminal, stderr=terminal, timeout=60, check=False).returncode

    apply(cluster, write(site, {"a-total.vpl": "stream Total = Pour.aggregate(s: sum(l))"}))
    cluster.api().post("pipeline-groups/site/inject", {"event_type": "Pour", "fields": {"l": 3}}).require_success()
    for node in cluster.coordinators:
        wait_until(lambda: node.api.get("pipeline-groups/site").json["placements"][0]["has_state"], 30, "state")
    (site / "a-total.vpl").unlink()
    for command in "diff", "apply":
        assert "site/a-total has no rule in" in run(cluster, command, site).stderr
    assert "a-total: removed; its state will be discarded" in run(cluster, "diff", site, "--prune", status=6).stdout
    errors = apply(cluster, site, "--prune", "--allow-state-reset", status=1).stderr
    assert "pipeline a-total, with its state" in errors and "pass --yes" in errors
    spec = {"name": "site", "pipelines": [{"name": "low", "source": rule("low")}]}
    assert "--allow-state-reset" in perun(cluster, "apply", "-", "--yes", stdin=json.dumps(spec)).stderr
    assert (prune_on_terminal(b"\n"), names(cluster)) == (1, {"site": ["a-total", "high", "low"]})
    assert (prune_on_terminal(b"y\n"), names(cluster)) == (0, {"site": ["high", "low"]})

    assert "--prune needs a folder" in apply(cluster, site / "low.vpl", "--prune", "--yes", status=2).stderr
    shutil.rmtree(site)
    write(site, {"connectors.yaml": {"connectors": []}})
    assert "perun delete group" in apply(cluster, site, "--prune", "--yes", status=2).stderr
    assert names(cluster) == {"site": ["high", "low"]}


def test_one_file_changes_only_its_pipeline(cluster, site):
    secret = f'connector own = mqtt(host: "127.0.0.1", port: {cluster.broker.port}, username: "u", password: "s3")\n'
    daily = 'stream D = S.window(1d, zone: "Europe/Berlin").aggregate(n: count())\n'
    apply(cluster, write(site, {"high.vpl": secret + rule("high").replace("mq", "own") + daily}))
    cluster.api().put("pipelines/site/low?wait=9", {"source": rule("low"), "buffer": "2MiB"}).require_success()
    before, high = epochs(cluster)["high"], (site / "high.vpl").read_text()
    write(site, {"low.vpl": rule("low", 2), "high.vpl": BROKEN, "site.vpl": rule("new")})
    assert run(cluster, "diff", site / "low.vpl", "--strong", status=6).stdout.count("pipeline") == 1
    assert apply(cluster, site / "low.vpl").stdout == "group site: updated, running\n  pipeline low: updated\n"
    assert apply(cluster, site / "site.vpl").stdout == "group site: updated, running\n  pipeline site: created\n"
    apply(cluster, write(site, {"high.vpl": high, "low.vpl": rule("low", 3)}))
    assert epochs(cluster)["high"] == before and names(cluster) == {"site": ["high", "low", "site"]}
    assert "2MiB" in perun(cluster, "export", "site").stdout

    assert perun(cluster, "delete", "pipeline", "site/low").stdout == "pipeline site/low: deleted\n"
    assert perun(cluster, "delete", "pipeline", "site/low").returncode == 1
    assert perun(cluster, "delete", "pipeline", "site").returncode == 2
    assert epochs(cluster)["high"] == before and names(cluster) == {"site": ["high", "site"]}


def assert_refused(cluster, path, *flags, fix):
    before = deployed(cluster)
    for command in "diff", "apply":
        assert fix in run(cluster, command, path, *flags, status=1).stderr
    assert deployed(cluster) == before


def test_a_folder_does_not_duplicate_a_deployed_file(cluster, site):
    apply(cluster, site / "low.vpl")
    assert "perun delete group low" in apply(cluster, write(site, {"low.vpl": rule("edited")}), status=1).stderr
    assert deployed(cluster) == {"low": {"low": rule("low")}, "site": {"high": rule("high")}}
    assert perun(cluster, "delete", "group", "low").returncode == 0
    apply(cluster, site)
    assert_refused(cluster, write(site, {"low.vpl": rule("again")}) / "low.vpl", "--group", "g", fix="--group site")


def test_a_forgotten_group_flag_does_not_duplicate_a_rule(cluster, site, tmp_path):
    apply(cluster, site, "--group", "plant")
    write(site, {"low.vpl": rule("low", 2), "high.vpl": rule("high", 2)})
    for path in site, site / "low.vpl":
        assert_refused(cluster, path, fix="--group plant")
    assert_refused(cluster, site, fix="put the file in a folder named plant")
    apply(cluster, site / "low.vpl", "--group", "plant")
    apply(cluster, write(tmp_path / "other", {"low.vpl": rule("other")}))  # The same name, but other topics.
    assert deployed(cluster) == {
        "plant": {"low": rule("low", 2), "high": rule("high")},
        "other": {"low": rule("other")},
    }


def test_a_renamed_or_moved_rule_keeps_its_pipeline(cluster, site, tmp_path):
    def move(old, new, *flags, path=site):
        (site / new).parent.mkdir(exist_ok=True)
        (site / old).rename(site / new)
        before = epochs(cluster)
        assert "pipeline" not in apply(cluster, path, *flags).stdout and epochs(cluster) == before

    def edit(file, limit, path=site):
        write(site, {file: rule("low", limit)})
        apply(cluster, path)
        assert deployed(cluster)["site"]["low"] == rule("low", limit)

    apply(cluster, site)
    move("low.vpl", "lower.vpl", path=site / "lower.vpl")
    edit("lower.vpl", 2, path=site / "lower.vpl")
    assert perun(cluster, "rollback", "site", "--to", "1").returncode == 0
    cluster.api().put("pipelines/site/low?wait=9", {"source": rule("low", 9)}).require_success()
    edit("lower.vpl", 3)
    move("lower.vpl", "hall/lowest.vpl", "--prune", "--yes")
    edit("hall/lowest.vpl", 4, path=site / "hall")
    assert names(cluster) == {"site": ["high", "low"]}

    apply(cluster, write(site, {"low.vpl": rule("another"), "yard/gate.vpl": rule("gate")}))
    move("yard", "court")
    apply(cluster, write(site, {"low.vpl": rule("another", 2), "court/gate.vpl": rule("gate", 2)}), "--prune", "--yes")
    assert deployed(cluster) == {
        "site": {"high": rule("high"), "low": rule("low", 4), "low-2": rule("another", 2)},
        "yard": {"gate": rule("gate", 2)},
    }
    run(cluster, "diff", site)
    assert_refused(
        cluster, shutil.copytree(site, tmp_path / "copy", ignore=lambda *_: ["hall", "court"]), fix="already runs"
    )
    (site / "hall/lowest.vpl").unlink()
    apply(cluster, site, "--prune", "--yes")
    assert names(cluster) == {"site": ["high", "low-2"], "yard": ["gate"]}


def test_a_copy_does_not_take_the_pipeline_of_an_edited_rule(cluster, site):
    apply(cluster, site)
    apply(cluster, write(site, {"backup.vpl": rule("low"), "low.vpl": rule("low", 2)}))
    assert deployed(cluster) == {"site": {"high": rule("high"), "low": rule("low", 2), "backup": rule("low")}}


def test_renaming_the_only_rule_of_a_folder_keeps_it_in_that_folder(cluster, site):
    (site / "high.vpl").unlink()
    apply(cluster, site)
    apply(cluster, write(site, {"low.vpl": rule("low", 2)}))
    apply(cluster, (site / "low.vpl").rename(site / "lower.vpl"))
    assert perun(cluster, "rollback", "site").returncode == 0  # It undoes the edit, and not the rename.
    assert deployed(cluster) == {"site": {"low": rule("low")}}
    apply(cluster, write(site, {"lower.vpl": rule("low", 3)}))
    assert deployed(cluster) == {"site": {"low": rule("low", 3)}}


def test_rules_with_the_same_topics_keep_their_pipelines(cluster, tmp_path):
    def programs(**limits):
        return {name: rule("alarm", limit) for name, limit in limits.items()}

    def apply_only(**limits):
        shutil.rmtree(tmp_path / "site", ignore_errors=True)
        files = {f"{name}.vpl": text for name, text in programs(**limits).items()}
        apply(cluster, write(tmp_path / "site", files), "--prune", "--yes")
        return deployed(cluster)["site"]

    assert apply_only(a=1, b=2, c=3) == programs(a=1, b=2, c=3)
    assert apply_only(a=2, b=3, c=4) == programs(a=2, b=3, c=4)  # Three edits.
    assert apply_only(b=2, c=3, d=4) == programs(a=2, b=3, c=4)  # Three renames.
    assert apply_only(c=2, b=3, d=4) == programs(a=2, b=3, c=4)  # Two files swap their names.


def test_a_rule_that_is_now_listed_or_imported_does_not_run_twice(cluster, site):
    apply(cluster, site)
    write(site, {"g.json": {"name": "g", "pipelines": [{"name": "p", "source_file": "low.vpl"}]}})
    assert_refused(cluster, site, fix="perun delete pipeline site/low")
    (site / "g.json").unlink()
    assert_refused(cluster, write(site, {"all.vpl": 'import "low.vpl"\n'}), fix="perun delete pipeline site/low")
    apply(cluster, site, "--prune", "--yes")
    assert names(cluster) == {"site": ["all", "high"]}


@pytest.mark.parametrize("form", ["folder", "file"])
def test_concurrent_applies_keep_all_rules(cluster, tmp_path, form):
    def apply_copy(n):
        folder = write(tmp_path / str(n) / "site", {f"r{n}.vpl": rule(n)})
        path = folder if form == "folder" else folder / f"r{n}.vpl"
        apply(cluster, path, "--group", "site", "--server", cluster.peer_urls[n % 3])

    with ThreadPoolExecutor(8) as pool:
        list(pool.map(apply_copy, range(8)))
    assert deployed(cluster) == {"site": {f"r{n}": rule(n) for n in range(8)}}
