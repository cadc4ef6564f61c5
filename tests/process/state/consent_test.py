"""No edit discards state without consent, and the history names the rules that an edit has changed."""
import contextlib
import json
import os
import pty
import subprocess

import pytest

from tests.harness.broker import Bridge
from tests.harness.cli import perun, read_until
from tests.harness.cluster import Cluster, binary, pipeline_specs
from tests.harness.process import wait_until
from tests.harness.site import Site

CONSENT = "allow_state_reset=true"


def total(name, stream="S", limit=0):
    return (
        f'stream {stream} = E.from(mq, topic: "in/{name}").aggregate(n: count()).where(n > {limit})'
        f'.to(mq, topic: "out/{name}", payload: n)'
    )


def relay(name, stream="S"):
    return f'stream {stream} = E.from(mq, topic: "in/{name}").to(mq, topic: "out/{name}")'


@pytest.fixture(scope="module")
def running():
    with Cluster(coordinators=1, workers=2) as cluster:
        cluster.add_mqtt_connector()
        yield cluster


@pytest.fixture
def site(running):
    with Site(running) as made:
        yield made
        made.api.discard_group("g").require_success()


def count(site, name):
    """Sends an input to a rule of total(), waits until its state is reported, and returns its count."""
    known = len(site.results[name])
    site.send(f"in/{name}", {})
    wait_until(lambda: len(site.results[name]) > known, what=f"a result of {name}")
    own = lambda: [p for p in site.cluster.placements_of("g").values() if p["pipeline_name"].split("#")[0] == name]
    wait_until(lambda: any(p["has_state"] for p in own()), what=f"the state of {name}")
    return site.results[name][-1]


def deploy(site, rules, query=""):
    site.put_group(rules, f"wait=9{query}").require_success()
    site.wait_group()


def version(site):
    return site.api.get("pipeline-groups/g").json["version"]


def losses(body):
    return {
        p["name"]: (p.get("change") == "gone", p["state_losses"]) for p in body["pipelines"] if p.get("state_losses")
    }


@contextlib.contextmanager
def on_terminal(site, *argv):
    """Yields the process, and a function that waits for the next question and returns the text before it."""

    def question():
        return read_until(keyboard, b"[y/N] ").decode()

    keyboard, terminal = pty.openpty()
    argv = [binary(), *map(str, argv), "--server", site.api.url, "--wait", "30", "--timeout", "60"]
    with open(keyboard, "wb", 0) as keys, subprocess.Popen(argv, stdin=terminal, stderr=terminal) as process:
        os.close(terminal)
        try:
            yield process, question, keys.write
        finally:
            process.kill()


def test_every_route_lists_all_losses_and_needs_the_parameter(site):
    deploy(site, {"a": total("a", "Old")})
    rules = {name: total(name) for name in ("a", "b", "kept", "empty")} | {"plain": relay("plain")}
    deploy(site, rules)
    assert [count(site, name) for name in ("a", "b", "kept")] == [1, 1, 1]
    edited = {"pipelines": pipeline_specs({"kept": rules["kept"], "a": total("a", "New")})}
    program = {"content-type": "text/x-vpl"}
    for method, path, body, headers, expected in [
        ("PUT", "pipeline-groups/g", edited, None, {"a": False, "b": True}),
        ("PUT", "pipelines/g/a", {"source": total("a", "New")}, None, {"a": False}),
        ("PUT", "pipelines/g/a", relay("a"), program, {"a": False}),
        ("POST", "pipeline-groups/g/rollback", {"version": 1}, None, {"a": False, "b": True, "kept": True}),
    ]:
        plan = site.api.request(method, f"{path}?dry_run=true", body, headers).json
        for query in "", "?allow_state_reset=false", "?allow_duplicates=true&discard_backlog=true&skip_check=true":
            refusal = site.api.request(method, path + query, body, headers)
            assert (refusal.status, refusal.json["code"]) == (409, "confirmation_required"), refusal
            assert refusal.json["requires"] == "allow_state_reset" and CONSENT in refusal.json["error"]
            assert losses(refusal.json) == losses(plan)
        assert {name: is_gone for name, (is_gone, _) in losses(plan).items()} == expected
        assert site.api.request(method, f"{path}?allow_state_reset=maybe", body, headers).status == 400
    assert (version(site), count(site, "a"), count(site, "b")) == (2, 2, 2)

    deploy(site, {"a": total("a", limit=1), "b": rules["b"], "kept": rules["kept"], "empty": total("empty", "New")})
    assert count(site, "a") == 3
    site.add("a", total("a", "New"), query=f"wait=9&{CONSENT}")
    site.api.delete("pipelines/g/b?wait=9").require_success()
    assert (count(site, "a"), count(site, "kept")) == (1, 2)
    site.api.post(f"pipeline-groups/g/rollback?wait=9&{CONSENT}", {"version": 1}).require_success()
    assert count(site, "a") == 1 and list(site.api.get("pipeline-groups/g").json["sources"]) == ["a"]


def test_state_is_protected_while_it_moves_to_new_shards(site):
    keyed = total("a").replace(".aggregate", ".partition_by(k).aggregate")
    shards = {"replicas": 2, "partition_key": "k"}
    deploy(site, {"plain": {"source": relay("plain"), "feed": "none"}, "a": {"source": keyed, "feed": "a"}})
    site.send("in/a", {"k": 1})
    wait_until(lambda: site.placement("a")["has_state"], what="the state")
    site.put("a", keyed, "wait=0&allow_duplicates=true", **shards).require_success()

    def is_done():
        for refusal in (
            site.put("a", keyed.replace("stream S", "stream T"), "wait=0&allow_duplicates=true", **shards),
            site.put_group({"plain": {"source": relay("plain"), "feed": "none"}}, "wait=0&discard_backlog=true"),
        ):
            assert refusal.status == 409, refusal
        return sorted(site.cluster.placements_of("g")) == ["a#0", "a#1", "plain"] and site.cluster.are_running()

    wait_until(is_done, 60, "the new shards", every=0)
    assert is_done() and version(site) == 2


def test_the_consent_to_prune_covers_no_reset(site, tmp_path):
    (folder := tmp_path / "g").mkdir()
    for name in "abc":
        (folder / f"{name}.vpl").write_text(total(name))
    assert perun(site.cluster, "apply", folder).returncode == 0
    assert (count(site, "b"), count(site, "c")) == (1, 1)
    (folder / "a.vpl").write_text(total("a", "New"))
    (folder / "b.vpl").unlink()
    with on_terminal(site, "apply", folder, "--prune") as (process, question, reply):
        assert "pipeline b, with its state" in question()
        assert count(site, "a") == 1  # The dry run has not seen this state.
        reply(b"y\n")
        assert "pipeline a: the state" in (text := question()) and "pipeline b" not in text
    assert version(site) == 1
    result = perun(site.cluster, "apply", folder, "--prune", "--yes")
    assert result.returncode == 1 and "pass --allow-state-reset" in result.stderr
    assert (count(site, "a"), sorted(site.api.get("pipeline-groups/g").json["sources"])) == (2, ["a", "c"])


def test_an_answer_covers_only_the_losses_that_were_shown(site):
    deploy(site, {name: total(name, "Old") for name in "ab"})
    deploy(site, {name: total(name) for name in "ab"})
    count(site, "a")
    with on_terminal(site, "rollback", "g") as (process, question, reply):
        assert "pipeline b" not in question()
        count(site, "b")
        reply(b"y\n")
        assert "pipeline b" in question() and version(site) == 2
        reply(b"y\n")
        assert process.wait(60) == 0
    assert (count(site, "a"), count(site, "b")) == (1, 1)


def test_a_coordinator_that_rejects_the_parameter_gets_it_only_on_demand(site, tmp_path):
    """The bridge turns the parameter into an unknown one, as it is for a coordinator of 0.6.0."""

    def apply(stream, *servers):
        (path := tmp_path / "g.json").write_text(
            json.dumps({"name": "g", "pipelines": pipeline_specs({"a": total("a", stream)})})
        )
        return perun(site.cluster, "apply", path, "--allow-state-reset", variables={"PERUN_SERVER": ",".join(servers)})

    site.callback((bridge := Bridge(site.api.port).open()).cut)
    bridge.to_target = lambda data: data.replace(b"allow_state_reset", b"allow_state_rezet")
    older = f"http://127.0.0.1:{bridge.port}"
    assert [apply(stream, older).returncode for stream in "ST"] == [0, 0]
    count(site, "a")
    assert (apply("U", older).returncode, count(site, "a")) == (1, 2)
    assert (apply("U", older, site.api.url).returncode, count(site, "a")) == (0, 1)


def test_delete_asks_only_about_a_pipeline_with_state(site):
    deploy(site, {name: total(name) for name in ("a", "b", "empty", "last")} | {"plain": relay("plain")})
    assert [count(site, name) for name in "ab"] == [1, 1]
    result = perun(site.cluster, "delete", "g/a", "--discard-backlog", stdin="y\n")
    assert result.returncode == 1 and "pass --yes" in result.stderr
    for answer, status, expected_version in (b"n\n", 1, 1), (b"y\n", 0, 2):
        with on_terminal(site, "delete", "pipeline", "g/a") as (process, question, reply):
            assert "g/a discards its state" in question()
            reply(answer)
            assert (process.wait(60), version(site)) == (status, expected_version)
    for argv in ["g/b", "--yes"], ["g/empty"], ["g/plain"]:
        assert perun(site.cluster, "delete", "pipeline", *argv, stdin="").returncode == 0
    assert list(site.api.get("pipeline-groups/g").json["sources"]) == ["last"]
    assert count(site, "last") == 1
    for answer, status, found in (b"n\n", 1, 200), (b"y\n", 0, 404):
        with on_terminal(site, "delete", "group", "g") as (process, question, reply):
            assert "group g discards the state" in question()
            reply(answer)
            assert (process.wait(60), site.api.get("pipeline-groups/g").status) == (status, found)
    deploy(site, {"plain": relay("plain")})  # The fixture deletes the group.


def test_history_and_events_name_the_changed_rules(site):
    wait_until(lambda: site.api.get("members").json["format"] >= 11, what="the format")
    rules = {name: relay(name) for name in "abcdefg"}
    deploy(site, rules)
    deploy(site, rules | {"b": relay("b", "T")})
    deploy(site, {"b": relay("b", "T"), "new": relay("new")})
    site.api.post("pipeline-groups/g/rollback?wait=9", {"version": 2}).require_success()
    site.put_group(rules | {"b": relay("b", "T")}, dead_letter={"connector": "mq", "topic": "dead"}).require_success()
    versions = site.api.get("pipeline-groups/g/history").json["versions"]
    assert [v["changes_count"] for v in versions] == [len(v["changes"]) for v in versions] == [0, 7, 7, 1, 7]
    assert versions[3]["changes"] == [{"pipeline": "b", "change": "changed"}]
    expected = [
        "group settings",
        "a added, c added, d added, e added, f added and 2 more",
        "new added, a removed, c removed, d removed, e removed and 2 more",
        "b changed",
    ]
    assert [line.split(None, 5)[5] for line in perun(site.cluster, "history", "g").stdout.splitlines()[1:5]] == expected
    events = perun(site.cluster, "events").stdout
    assert all(text in events for text in expected[1:]), events


def test_the_status_of_a_reset_depends_only_on_its_rule(site):
    site.cluster.add_mqtt_connector("down", port="1")
    own = {"source": total("a"), "feed": "a", "worker_affinity": "w1"}
    rules = {"a": own, "waits": relay("waits").replace("mq", "down")}
    rules["unplaced"] = {"source": relay("unplaced"), "worker_selector": {"zone": "none"}}
    site.put_group(rules, "wait=0").require_success()
    site.cluster.wait_running(["g/a"])
    count(site, "a")
    result = perun(site.cluster, "reset-state", "g/a", "--yes")
    assert (result.returncode, result.stdout, result.stderr, count(site, "a")) == (
        0,
        "pipeline g/a: state reset\n",
        "",
        1,
    )
    for name in "waits", "unplaced":
        for _ in range(20):  # Every second, `waits` is busy for a moment while it tries another worker.
            result = perun(site.cluster, "reset-state", f"g/{name}", "--yes", "--wait", "0.3")
            if "group_busy" not in result.stderr:
                break
        assert result.returncode == 4 and result.stderr.count("pipeline") == 1 and name in result.stderr, result


def test_a_rule_can_be_reset_during_the_update_of_another(site):
    site.callback((bridge := Bridge(site.cluster.broker.port).open()).cut)
    site.cluster.add_mqtt_connector("silent", port=str(bridge.port))
    deploy(site, {"a": {"source": total("a"), "feed": "a"}})
    count(site, "a")
    wait_until(lambda: site.api.get("members").json["format"] >= 11, what="the format")
    bridge.to_target = lambda data: b""
    site.put("b", relay("b").replace("mq", "silent"), "wait=0").require_success()
    site.api.post("pipeline-groups/g/reset-state?wait=9&pipeline=a").require_success()
    assert count(site, "a") == 1
