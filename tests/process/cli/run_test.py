"""Tests `perun init` and the site that `perun run` supervises: its state, its files and its processes."""
import contextlib
import fcntl
import hashlib
import json
import os
import pathlib
import re
import shutil
import signal
import socket
import ssl
import subprocess
import time
import urllib.request

import pytest

from tests.api.scripted_worker import ScriptedWorker
from tests.harness.certificates import NEW_KEY, client_context, create_ca, openssl
from tests.harness.cluster import RELAXED_PINGS, Broker, binary
from tests.harness.http import Api
from tests.harness.load import Source, new_client
from tests.harness.preload import faulty_sin, slow_console
from tests.harness.process import Process, free_port, wait_until
from tests.harness.run_process import RunProcess
from tests.harness.stateful import PROGRAM, RATE, Results, cut_power, differences, finish

TOTAL = 'stream Total = E.from(plant, topic: "in").aggregate(n: sum(v)).to(plant, topic: "out", qos: 2)\n'


def perun(folder, *argv):
    environment = {"PERUN_TIMEOUT": "60", "PERUN_WAIT": "30"}
    argv = [binary(), *map(str, argv)]
    return subprocess.run(argv, cwd=folder, env=environment, capture_output=True, text=True, timeout=90, check=False)


def contents(folder):
    return {path: path.is_file() and path.read_bytes() for path in folder.rglob("*") if path.suffix != ".log"}


def is_gone(pid):
    stat = pathlib.Path(f"/proc/{pid}/stat")
    return not stat.exists() or stat.read_text().rsplit(")", 1)[1].split()[0] == "Z"


def crash(site):
    children = wait_until(lambda: len(found := site.children()) == 3 and found, what="all children")
    site.kill()
    wait_until(lambda: all(map(is_gone, children.values())), what="the children to die with their parent")


class Plant:
    """A broker, a device and a starter folder `site` that also has the rule `total`."""

    def __init__(self, folder):
        self.broker, self.outputs, self.site = Broker(folder).start(), [], folder / "site"
        assert perun(folder, "init", "site", "--broker", f"127.0.0.1:{self.broker.port}").returncode == 0
        (self.site / "total.vpl").write_text(TOTAL)
        subscribed = []
        self.device = new_client("device")
        self.device.on_message = lambda _c, _d, message: self.outputs.append(json.loads(message.payload))
        self.device.on_subscribe = lambda *_: subscribed.append(True)
        self.device.connect("127.0.0.1", self.broker.port)
        self.device.subscribe([("out", 2), ("alarms/#", 2)])
        self.device.loop_start()
        wait_until(lambda: subscribed, what="the subscription")

    def exchange(self, topic="in", **event):
        """Publishes an event and returns the next output."""
        count = len(self.outputs)
        self.device.publish(topic, json.dumps(event), 1)
        return wait_until(lambda: self.outputs[count:], 60, "an output")[0]

    def add_one(self):
        return self.exchange(v=1)["n"]


@pytest.fixture
def plant(tmp_path):
    started = Plant(tmp_path)
    yield started
    started.device.loop_stop()
    started.broker.stop()


def save(site, path, text, reaction):
    """Saves a file as an editor does, or deletes it, and waits for a line of the site."""
    since = len(site.lines)
    if text is None:
        path.unlink()
    else:
        path.with_name(".swap").write_text(text)
        path.with_name(".swap").replace(path)
    return site.wait_line(reaction, 60, since)


def test_starter_folder_passes_its_test_and_raises_an_alarm(tmp_path, plant):
    assert "ok   site/too-hot.evt" in perun(tmp_path, "test", "site").stdout
    with RunProcess(tmp_path, "site", env=slow_console("perun-apply")) as site:
        assert [line for line in site.lines if " info: " not in line] == [
            f"Dashboard: {site.url}",
            f"For other commands: export PERUN_SERVER={site.url}",
            "Notifications: off; to get a message when the site needs attention, add --notify URL",
            "State: site/.perun (new and empty)",
            "connector plant: created",
            "group site: created, running",
            "  pipeline too-hot: created",
            "  pipeline total: created",
            "Press Ctrl-C to stop.",
        ]
        assert plant.exchange("sensors/oven1", temperature=85)["transition"] == "raised"
        assert "oven1" in perun(tmp_path, "get", "alarms", "--server", site.url).stdout
        assert b"<html" in urllib.request.urlopen(site.url, timeout=60).read()
        os.killpg(site.pid, signal.SIGINT)  # As a terminal does.
        assert site.wait() == 0 and site.wait_line("Stopped") == "Stopped. The state is in site/.perun."
        assert not [line for line in site.lines if "waiting" in line or "disconnected" in line]
    assert (plant.site / ".gitignore").read_text() == ".perun/\n"


def test_site_with_a_key_file_and_mtls_needs_no_key_or_certificate_for_itself(tmp_path, plant):
    def write_key(key, **fields):
        entry = {"sha256": hashlib.sha256(key.encode()).hexdigest(), "role": "operator", **fields}
        (tmp_path / "keys").write_text(json.dumps({"keys": [entry]}))

    def self_sign():
        purpose = ["-addext", "subjectAltName=DNS:plant.example", "-addext", "extendedKeyUsage=serverAuth"]
        openssl(tmp_path, "req", "-x509", *NEW_KEY, "-keyout", "s.key", "-out", "s.crt", "-subj", "/CN=s", *purpose)

    def api(key, issuer=tmp_path):
        context = client_context(tmp_path, issuer)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        return Api(site.url, key, tls=context)

    create_ca(tmp_path)
    self_sign()
    flags = ["--api-keys", "keys", "--tls-cert", "s.crt", "--tls-key", "s.key", "--tls-ca-cert", "ca.crt"]
    (tmp_path / "keys").write_text('{"keys": [{"key": "a", "role": "king"}]}')
    refused = perun(tmp_path, "run", "site", *flags)
    assert refused.returncode == 2 and "entry 1" in refused.stderr and not (plant.site / ".perun").exists()
    write_key("first")
    with RunProcess(tmp_path, "site", "--watch", "--workdir", ".", "--bind", "0.0.0.0", *flags) as site:
        assert f"Dashboard: https://plant.example:{site.port}" in site.lines and plant.add_one() == 1
        assert api("first").get("pipelines/site/total/state").status == 200 and api(None).get("workers").status == 401
        with pytest.raises(ConnectionError):
            api("first", issuer=None).get("workers")
        sink = 'connector f = file(path: "keys")\nstream S = E.from(plant, topic: "x").to(f)'
        refused = api("first").put("pipeline-groups/g", {"pipelines": [{"name": "p", "source": sink}]})
        assert "belongs to the site's keys" in refused.json["error"]
        write_key("second", expires="2001-01-01")
        self_sign()
        site.signal(signal.SIGHUP)
        site.wait_line("expired at")
        assert "expired at" in api("second").get("workers").json["error"]
        os.kill(site.worker_pid, signal.SIGKILL)
        assert plant.add_one() == 2
        save(site, plant.site / "more.vpl", TOTAL.replace('"in"', '"more"'), "pipeline more: created")
        assert plant.exchange("more", v=7)["n"] == 7
    with RunProcess(tmp_path, "site") as site:
        assert site.api.get("pipelines/site/total/state").status == 200 and plant.add_one() == 3


def test_site_runs_more_than_a_hundred_rules_that_share_no_feed(tmp_path, plant):
    for n in range(101):
        (plant.site / f"r{n}.vpl").write_text(f'stream S = E.from(plant, topic: "m/{n}").to(plant, topic: "out")')
    with RunProcess(tmp_path, "site") as site:
        assert "group site: created, running" in site.lines
        assert [plant.exchange(f"m/{n}", v=n)["v"] for n in range(101)] == list(range(101))


def test_init_never_overwrites(tmp_path):
    (tmp_path / "a").mkdir()
    (tmp_path / "a/too-hot.out").write_text("mine")
    before = contents(tmp_path)
    assert "a/too-hot.out already exists" in perun(tmp_path, "init", "a").stderr
    assert [perun(tmp_path, "init", *argv).returncode for argv in (["a"], ["b c"], ["b", "--broker=h:x"])] == [1, 2, 2]
    assert contents(tmp_path) == before
    (tmp_path / "a/too-hot.out").rename(tmp_path / "a/.gitignore")
    assert "add this line to it: .perun/" in perun(tmp_path / "a", "init").stdout
    assert (tmp_path / "a/.gitignore").read_text() == "mine"


def test_results_are_exact_across_crashes_and_a_power_failure(tmp_path, plant):
    connector = f'connector mq = mqtt(host: "127.0.0.1", port: {plant.broker.port}, qos: 2)'
    (tmp_path / "p.vpl").write_text(connector + PROGRAM)
    results, site = Results(plant.broker.port, qos=2), RunProcess(tmp_path, "-f", "p.vpl")
    with site:
        source = Source(plant.broker.port, ["in/0"]).start(RATE // 10)
        for name in "perun-worker", "perun-coordinat":
            assert results.wait_distinct(results.distinct() + 3)
            os.kill(site.children()[name], signal.SIGKILL)
        site.wait_line("the worker was killed by signal 9; restarting it")
        site.wait_line("the coordinator was killed by signal 9; restarting it")
        assert results.wait_distinct(results.distinct() + 3)
        crash(site)
    cut_power(next(tmp_path.glob(".perun/p.vpl/worker/*.journal")))
    with site:
        assert "State: .perun/p.vpl (resumed)" in site.lines and "group p: up to date, running" in site.lines
        expected = finish(source, results)
        assert differences(results.results, expected) == []
        assert not [line for line in site.lines if "state reset" in line]


def test_watch_applies_edits_and_keeps_state_through_bad_ones(tmp_path, plant):
    rule, library = plant.site / "total.vpl", tmp_path / "library.vpl"
    library.write_text("fn scaled(x): x\n")
    scaled = 'import "../library.vpl"\n' + TOTAL.replace(".to(", ".emit(n: scaled(n)).to(")
    with RunProcess(tmp_path, "site", "--watch") as site:
        assert plant.add_one() == 1
        save(site, rule, scaled, "pipeline total: updated")
        save(site, library, "fn scaled(x): x * 10\n", "pipeline total: updated")
        assert plant.add_one() == 20
        save(site, rule, scaled + "stream = (", "keeps its previous version")
        assert "site/total.vpl:3:" in site.wait_line("error E013") and plant.add_one() == 30
        save(site, rule, TOTAL.replace("sum(v)", "count()"), "pass --allow-state-reset")
        assert plant.add_one() == 40
        save(site, rule, None, "site/total has no rule in site and is kept")
        assert plant.add_one() == 50
        (plant.site / "more").mkdir()
        save(site, plant.site / "more/beat.vpl", "stream Beat = timer(1h)\n", "group more: created")
        save(site, plant.site / "more/beat.vpl", None, "group more has no files in site and is kept")


def test_an_edited_import_of_many_rules_keeps_every_result(tmp_path, plant):
    (plant.site / "total.vpl").unlink()
    (plant.site / "version.vpl").write_text("const VERSION = 1\n")
    for number in range(40):
        rule = TOTAL.replace(".to(", f".emit(n, rule: {number}, version: VERSION).to(")
        (plant.site / f"r{number}.vpl").write_text('import "version.vpl"\n' + rule)
    with RunProcess(tmp_path, "site", "--watch"):
        sent = 0

        def is_updated():
            nonlocal sent
            sent += 1
            plant.device.publish("in", '{"v": 1}', 1)
            wait_until(lambda: len(plant.outputs) >= 40 * sent, 60, "the results")
            return all(output["version"] == 2 for output in plant.outputs[-40:])

        assert not is_updated()
        (plant.site / "version.vpl").write_text("const VERSION = 2\n")
        wait_until(is_updated, 120, "the new version of all rules")
    for number in range(40):
        outputs = [output for output in plant.outputs if output["rule"] == number]
        assert [output["n"] for output in outputs] == list(range(1, sent + 1))
        assert outputs == sorted(outputs, key=lambda output: output["version"])


def test_a_site_that_has_been_idle_notices_every_kind_of_change(tmp_path):
    def rewrite(folder):  # Keeps the inode, the size and the modification time.
        before = (folder / "limit.vpl").stat()
        (folder / "limit.vpl").write_text("const LIMIT = 2\n")
        os.utime(folder / "limit.vpl", ns=(before.st_atime_ns, before.st_mtime_ns))

    def relink(folder):
        (folder / "other.vpl").write_text("const LIMIT = 2\n")
        (folder / "new").symlink_to("other.vpl")
        (folder / "new").replace(folder / "link.vpl")

    rule = 'import "../link.vpl"\nstream S = E.where(v > LIMIT)\n'
    changes = [
        (rewrite, "pipeline r: updated"),
        (relink, "pipeline r: updated"),
        (lambda folder: (folder / "site/empty/new.vpl").write_text("stream N = E\n"), "group empty: created"),
        (lambda folder: (folder / "missing.vpl").write_text("const LIMIT = 1\n"), "pipeline broken: created"),
        (lambda folder: (folder / "site/r.vpl").unlink(), "site/r has no rule in site and is kept"),
    ]
    with contextlib.ExitStack() as stack:
        sites = []
        for folder in (tmp_path / str(number) for number in range(len(changes) + 1)):
            (folder / "site/empty").mkdir(parents=True)
            (folder / "limit.vpl").write_text("const LIMIT = 1\n")
            (folder / "link.vpl").symlink_to("limit.vpl")
            (folder / "site/r.vpl").write_text(rule)
            (folder / "site/kept.vpl").write_text("stream K = E\n")
            (folder / "site/broken.vpl").write_text(rule.replace("link", "missing").replace(">", "<"))
            sites.append(stack.enter_context(RunProcess(folder, "site", "--watch")))
        time.sleep(4.5)  # The sites then read only the metadata of their files.
        counts = [len(site.lines) for site in sites]
        for number, (change, _) in enumerate(changes):
            change(tmp_path / str(number))
        sites[-1].api.delete("pipelines/site/kept").require_success()
        for site, since, reaction in zip(sites, counts, [*(line for _, line in changes), "site/kept was deleted"]):
            site.wait_line(reaction, 60, since)


def test_a_full_audit_file_replaces_the_previous_one(tmp_path, plant):
    current, previous, limit = plant.site / ".perun/audit.log", plant.site / ".perun/audit.log.1", 64 << 20
    with RunProcess(tmp_path, "site") as site:
        wait_until(lambda: "action=group_put" in current.read_text(), what="the events of the start")
        previous.write_text("oldest\n")
        os.truncate(current, limit)
        assert site.api.post("pipeline-groups/site/pause", {}).status == 200
        assert site.terminate() == 0
    assert previous.stat().st_size == limit and b"action=group_put" in previous.read_bytes()
    assert current.read_text().count("action=group_pause") == 1 and current.stat().st_mode & 0o777 == 0o600


def test_the_audit_file_has_one_line_for_each_edit_and_read(tmp_path, plant):
    with RunProcess(tmp_path, "site", "--watch") as site:
        save(site, plant.site / "total.vpl", scaled(10), "pipeline total: updated")
        save(site, plant.site / "notes.vpl", "stream = (", "is not running")  # Sends the group unchanged.
        for _ in range(20):
            assert site.api.get("pipelines/site/total/state").status == 200
        assert site.api.post("pipeline-groups/site/pause", {}, headers={"x-api-key": "0" * 64}).status == 200
        assert site.terminate() == 0
    who = "actor=anonymous address=127.0.0.1"
    assert not [line for line in site.lines if "audit" in line]
    lines = (plant.site / ".perun/audit.log").read_text().splitlines()
    by_clients = [line for line in lines if " actor=coordinator " not in line]
    assert [line.split(" security event ")[1].split(" method=")[0] for line in by_clients] == [
        f"category=write action=connector_create object=plant {who} via=files result=ok status=201",
        f"category=write action=group_put object=site {who} via=files result=ok status=201",
        f"category=write action=group_put object=site {who} via=files result=ok status=200",
        f"category=read action=pipeline_state object=site/total {who} result=ok status=200",
        f"category=write action=group_pause object=site {who} result=ok status=200",
        f"category=read action=pipeline_state object=site/total {who} result=ok status=200 count=19",
    ]


@pytest.mark.parametrize("is_journal", [True, False])
def test_audit_events_are_also_printed_if_stderr_is_the_journal(tmp_path, plant, is_journal):
    site = RunProcess(tmp_path, "site")
    stream = "/proc/$$/fd/2" if is_journal else "/dev/null"
    site.argv = ["sh", "-c", f'JOURNAL_STREAM=$(stat -L -c %d:%i {stream}) exec "$@"', "sh", *site.argv]
    with site:
        assert site.api.post("pipeline-groups/site/pause", {}).status == 200
        assert site.terminate() == 0
    assert "\n".join(site.lines).count("action=group_pause") == is_journal
    assert (plant.site / ".perun/audit.log").read_text().count("action=group_pause") == 1


def test_changes_while_stopped_destroy_state_only_on_request(tmp_path, plant):
    def run(*flags):
        with RunProcess(tmp_path, "site", *flags) as site:
            total = plant.add_one()
            return total, "\n".join(site.lines), sorted(site.api.get("pipeline-groups/site").json["sources"])

    with RunProcess(tmp_path, "site") as site:
        assert plant.add_one() == 1
        assert site.terminate() == 0
    (plant.site / "total.vpl").write_text(TOTAL.replace("sum(v)", "sum(v * 10)"))
    (plant.site / "too-hot.vpl").unlink()
    total, output, pipelines = run()
    assert (total, pipelines) == (2, ["too-hot", "total"]) and "pass --allow-state-reset" in output
    assert run("--allow-state-reset", "--prune")[::2] == (10, ["total"])


def file_conditions(site):
    conditions = site.api.get("conditions").json["conditions"]
    return sorted((c["file"], c["type"]) for c in conditions if "file" in c)


def expect_files(site, *expected):
    wait_until(lambda: file_conditions(site) == sorted(expected), 60, f"the conditions {expected}")


def scaled(factor):
    return TOTAL.replace(".to(", f".emit(n: n * {factor}).to(")


def test_watch_retries_a_refused_file_and_names_each_file_that_is_not_in_effect(tmp_path, plant):
    (tmp_path / "late").mkdir()
    late, rule, hot = Broker(tmp_path / "late"), plant.site / "total.vpl", plant.site / "too-hot.vpl"
    copy = f'connector late = mqtt(host: "127.0.0.1", port: {late.port})\nstream Copy = Total.to(late, topic: "copy")\n'
    with RunProcess(tmp_path, "site", "--watch") as site:
        assert plant.add_one() == 1
        save(site, plant.site / "extra.yaml", "connectors: [", "extra.yaml:")
        save(site, hot, "stream = (", "error E013")
        save(site, rule, scaled(10) + copy, "pipeline site/total was not changed")
        save(site, plant.site / "beat.vpl", "stream Beat = timer(1h)\n", "pipeline beat: created")
        files = ["site/extra.yaml", "site/too-hot.vpl", "site/total.vpl"]
        expect_files(site, *((file, "file_not_applied") for file in files))
        assert site.api.get("conditions").json["health"] == "degraded" and plant.add_one() == 2
        doctor = perun(tmp_path, "doctor", "--server", site.url)
        assert doctor.returncode == 1 and all(f"{file}: a file of" in doctor.stdout for file in files), doctor
        assert 'file="site/total.vpl"' in urllib.request.urlopen(f"{site.url}/metrics", timeout=60).read().decode()
        try:
            late.start()
            expect_files(site, *((file, "file_not_applied") for file in files[:2]))
            assert plant.add_one() == 30
        finally:
            late.stop()


def test_other_changes_stay_until_the_file_changes_or_is_applied(tmp_path, plant):
    def cli(*argv):
        result = perun(tmp_path, *argv, "--server", site.url)
        assert result.returncode == 0, result

    def pipelines():
        return sorted(site.api.get("pipeline-groups/site").json["sources"])

    rule, site = plant.site / "total.vpl", RunProcess(tmp_path, "site", "--prune")
    overridden = [(f"site/{file}", "file_overridden") for file in ("connectors.yaml", "too-hot.vpl", "total.vpl")]
    with site:
        rule.write_text(scaled(10))
        expect_files(site, ("site/total.vpl", "file_not_applied"))
        applier = site.children()["perun-apply"]
        os.kill(applier, signal.SIGSTOP)  # The site never sees the edit in effect.
        cli("apply", "site")
        cli("rollback", "site")
        cli("delete", "pipeline", "site/too-hot", "--yes")
        site.api.put("pipelines/site/extra", {"source": "stream Beat = timer(1h)"}).require_success()
        site.api.put("connectors/plant", site.api.get("connectors/plant").json | {"description": "x"}).require_success()
        site.kill()
    for has_record in True, False:
        if not has_record:  # As after a restore from a backup.
            (plant.site / ".perun/coordinator/files.json").unlink()
        with site:
            assert file_conditions(site) == sorted([("site", "file_overridden"), *overridden])
            assert pipelines() == ["extra", "total"] and site.api.get("connectors/plant").json["description"] == "x"
            assert plant.add_one() == 2 - has_record
    with RunProcess(tmp_path, "site", "--watch") as site:
        rule = rule.rename(plant.site / "sum.vpl")
        (plant.site / "too-hot.vpl").rename(plant.site / "hot.vpl")
        renamed = [("site/sum.vpl", "file_overridden"), ("site/hot.vpl", "file_overridden")]
        expect_files(site, ("site", "file_overridden"), overridden[0], *renamed)
        assert plant.add_one() == 3 and pipelines() == ["extra", "total"]
    rule.write_text(scaled(100))
    with site:
        assert plant.add_one() == 400 and pipelines() == ["extra", "total"]
        cli("apply", "site", "--prune", "--yes")
        expect_files(site)
        assert pipelines() == ["hot", "total"]


def test_the_advice_for_a_refused_file_keeps_the_changes_to_other_rules(tmp_path, plant):
    with RunProcess(tmp_path, "site", "--watch") as site:
        edited = (plant.site / "too-hot.vpl").read_text() + "# edited\n"
        site.api.put("pipelines/site/too-hot?wait=9", {"source": edited}).require_success()
        assert plant.add_one() == 1
        counter = TOTAL.replace("sum(v)", "count()")
        advice = save(site, plant.site / "total.vpl", counter, "If a flag is suggested")
        command = re.search("'perun (.*)'", advice)[1].split()
        assert perun(tmp_path, *command, "--allow-state-reset", "--server", site.url).returncode == 0
        assert site.api.get("pipeline-groups/site").json["sources"] == {"too-hot": edited, "total": counter}


@pytest.mark.parametrize(
    "group, program, advised",
    [("site", "total.vpl", "site/total.vpl"), ("own", "lib/total.vpl", "site/group.json"), ("site", None, "site")],
    ids=["beside-its-spec", "in-another-folder", "inline-beside-rules"],
)
def test_the_advice_for_a_pipeline_of_a_spec_adds_and_deletes_no_rule(tmp_path, plant, group, program, advised):
    def pipelines():
        return {name: site.api.get(f"pipeline-groups/{name}").json["sources"] for name in ("site", group)}

    (plant.site / "total.vpl").unlink()
    pipeline = {"name": "listed"} | ({"source_file": program} if program else {"source": TOTAL})
    (plant.site / "group.json").write_text(json.dumps({"name": group, "pipelines": [pipeline]}))
    file = plant.site / (program or "group.json")
    if program:
        file.parent.mkdir(exist_ok=True)
        file.write_text(TOTAL)
    with RunProcess(tmp_path, "site", "--watch") as site:
        assert plant.add_one() == 1
        expected = pipelines()
        expected[group]["listed"] = TOTAL.replace("sum(v)", "count()")
        advice = save(site, file, file.read_text().replace("sum(v)", "count()"), "If a flag is suggested")
        path = re.search("'perun apply (.*)'", advice)[1]
        applied = perun(tmp_path, "apply", path, "--allow-state-reset", "--server", site.url)
        assert applied.returncode == 0 and pipelines() == expected, applied
        assert path == advised


@pytest.mark.parametrize("file", ["site/total.vpl", "site/hall/total.vpl"])
def test_doctor_warns_about_a_rule_whose_file_is_gone(tmp_path, plant, file):
    rule, never_had_a_file = tmp_path / file, ("site", "file_overridden")
    rule.parent.mkdir(exist_ok=True)
    (plant.site / "total.vpl").rename(rule)
    with RunProcess(tmp_path, "site", "--watch") as site:
        site.api.put("pipelines/site/extra?wait=9", {"source": "stream Beat = timer(1h)"}).require_success()
        rule.unlink()
        expect_files(site, never_had_a_file, (file, "file_not_applied"))
        rule.write_text(TOTAL)
        expect_files(site, never_had_a_file)
        assert site.api.get("conditions").json["health"] == "healthy"
        rule.unlink()
        save(site, plant.site / "sum.vpl", TOTAL.replace("Total", "Sum"), "pipeline sum: created")
    with site:
        doctor = perun(tmp_path, "doctor", "--server", site.url)
        assert doctor.returncode == 1 and f"{file}: a rule is still deployed" in doctor.stdout, doctor
        command = re.search(r"restore its file.*? perun (delete \w+ \S+)", " ".join(doctor.stdout.split()))[1].split()
        assert perun(tmp_path, *command, "--server", site.url).returncode == 0
        expect_files(site, never_had_a_file)


def test_a_start_refreshes_the_time_zones_of_the_files_that_are_in_effect(tmp_path, plant):
    def rule(topic):
        return (
            f'stream Z = E.from(plant, topic: "{topic}").aggregate(n: count())'
            '.emit(n, zone: format_time(@2026-07-01, "%Z", "Plant")).to(plant, topic: "out", qos: 2)\n'
        )

    def results():
        return [(output["n"], output["zone"]) for output in map(plant.exchange, ("rule", "listed", "edited"))]

    listed = {"name": "hall", "pipelines": [{"name": "p", "source": rule("listed")}]}
    (plant.site / "hall.json").write_text(json.dumps(listed))
    (plant.site / "zone.vpl").write_text(rule("rule"))
    (plant.site / "edited.vpl").write_text(rule("edited"))
    shutil.copy("/usr/share/zoneinfo/Europe/Berlin", tmp_path / "Plant")
    site = RunProcess(tmp_path, "site", env={"TZDIR": str(tmp_path)})
    with site:
        site.api.put("pipelines/site/edited?wait=9", {"source": rule("edited") + "# edited\n"}).require_success()
        assert results() == [(1, "CEST")] * 3
    shutil.copy("/usr/share/zoneinfo/Asia/Tokyo", tmp_path / "Plant")
    with site:
        assert results() == [(2, "JST"), (2, "JST"), (2, "CEST")]
        assert [
            condition["file"] for condition in site.api.get("conditions").json["conditions"] if "file" in condition
        ] == ["site/edited.vpl"]
        site.api.post("pipeline-groups/site/pause?wait=9&pipeline=total", {}).require_success()
    # This edit is refused, so the files of its group are applied one by one.
    (plant.site / "total.vpl").write_text(TOTAL.replace('"in"', '"other"'))
    shutil.copy("/usr/share/zoneinfo/Asia/Seoul", tmp_path / "Plant")
    with site:
        site.wait_line("the edit drops topics")
        assert results() == [(3, "KST"), (3, "KST"), (3, "CEST")]


def test_a_file_that_is_reverted_after_a_crash_during_its_save_is_applied(tmp_path, plant):
    with RunProcess(tmp_path, "site", "--watch") as site:
        assert plant.add_one() == 1
        plant.broker.stop()  # The site then waits for the edit to run before it records the outcome.
        wait_until(lambda: site.api.get("conditions").json["health"] != "healthy", 60, "the outage")
        (plant.site / "total.vpl").write_text(scaled(10))
        wait_until(lambda: site.api.get("pipeline-groups/site").json["version"] == 2, 60, "the stored edit")
        site.kill()
    (plant.site / "total.vpl").write_text(TOTAL)
    plant.broker.start()
    with site:
        assert site.api.get("pipeline-groups/site").json["sources"]["total"] == TOTAL


def test_a_file_that_is_moved_changes_nothing(tmp_path, plant):
    connectors, rule = plant.site / "connectors.yaml", plant.site / "total.vpl"
    with RunProcess(tmp_path, "site", "--watch") as site:
        site.api.put("connectors/plant", site.api.get("connectors/plant").json | {"description": "x"}).require_success()
        save(site, rule, TOTAL.replace("sum", "total"), "does not compile")
        expect_files(site, ("site/connectors.yaml", "file_overridden"), ("site/total.vpl", "file_not_applied"))
        connectors.rename(tmp_path / "away")
        rule.rename(plant.site / "sum.vpl")
        expect_files(site, ("site/sum.vpl", "file_not_applied"))
        (tmp_path / "away").rename(connectors)
        expect_files(site, ("site/connectors.yaml", "file_overridden"), ("site/sum.vpl", "file_not_applied"))
        assert sorted(site.api.get("pipeline-groups/site").json["sources"]) == ["too-hot", "total"]
        save(site, plant.site / "sum.vpl", scaled(10), "pipeline total: updated")
        assert perun(tmp_path, "delete", "pipeline", "site/total", "--yes", "--server", site.url).returncode == 0
        expect_files(site, ("site/connectors.yaml", "file_overridden"), ("site/sum.vpl", "file_overridden"))
        assert list(site.api.get("pipeline-groups/site").json["sources"]) == ["too-hot"]


def test_a_rule_that_crashes_the_worker_is_quarantined(tmp_path, plant):
    (plant.site / "bad.vpl").write_text(
        'stream S = E.from(plant, topic: "bad").where(sin(x) > 0).to(plant, topic: "o")'
    )
    with RunProcess(tmp_path, "site", env=faulty_sin()) as site:
        assert plant.add_one() == 1
        plant.device.publish("bad", '{"x":1}', 1)
        assert "site/bad" in site.wait_line("pipeline quarantined", 60)
        assert plant.add_one() == 2


def freeze_worker(site, stack):
    """Stops the site's worker until `stack` closes."""
    os.kill(site.worker_pid, signal.SIGSTOP)
    stack.callback(os.kill, site.worker_pid, signal.SIGCONT)
    tasks = pathlib.Path(f"/proc/{site.worker_pid}/task")
    wait_until(lambda: all("State:\tT" in f.read_text() for f in tasks.glob("*/status")), what="the worker to stop")


def test_a_standby_that_joins_a_site_takes_over_from_its_frozen_worker(tmp_path, plant):
    with RunProcess(tmp_path, "site") as site, contextlib.ExitStack() as stack:
        assert plant.add_one() == 1
        argv = [binary(), "worker", "--coordinator", site.url, "--worker-id", "w2", "--port", 0, *RELAXED_PINGS]
        stack.callback(Process("w2", argv, tmp_path).start().stop)

        def has_standbys():
            return all(
                (p["standby"] or {}).get("in_sync") for p in site.api.get("pipeline-groups/site").json["placements"]
            )

        wait_until(has_standbys, what="the standbys")
        freeze_worker(site, stack)
        assert plant.add_one() == 2


def test_a_site_announces_slow_pings_only_while_it_has_one_worker(tmp_path):
    def factors(worker):
        return [message.get("ping_factor", 1) for message in worker.received if message["type"] == "IdentifyAck"]

    def wait_factor(worker, factor):
        wait_until(lambda: factors(worker)[-1] == factor, what=f"the ping factor {factor}")

    (tmp_path / "site").mkdir()
    with RunProcess(tmp_path, "site", "--watch") as site, contextlib.ExitStack() as stack:
        wait_until(lambda: site.api.get("workers/w1").status == 200, what="the worker to register")
        freeze_worker(site, stack)  # Scripted workers take its place.
        assert site.api.delete("workers/w1?force=true").status < 300
        first = ScriptedWorker(site, "first").join()
        stack.callback(first.close)
        wait_factor(first, 10)
        second = ScriptedWorker(site, "second").join()
        assert factors(second)[0] == 1
        wait_factor(first, 1)
        second.close()
        wait_factor(first, 10)


def test_a_taken_port_or_state_directory_changes_nothing(tmp_path, plant):
    with socket.create_server(("127.0.0.1", free_port())) as taken:
        before, port = contents(plant.site), taken.getsockname()[1]
        result = perun(tmp_path, "run", "site", "--port", port)
        assert result.returncode == 1 and f"port {port}: Address already in use" in result.stderr
    result = perun(tmp_path, "run", "site", "--bind", "0.0.0.0")
    assert result.returncode == 2 and "--bind requires --api-key" in result.stderr
    assert contents(plant.site) == before
    with RunProcess(tmp_path, "site") as site:
        assert plant.add_one() == 1
        (plant.site / "other.vpl").write_text("stream Beat = timer(1h)\n")
        result = perun(tmp_path, "run", "site", "--port", 0)
        assert result.returncode == 1 and result.stderr.startswith("perun run: another perun run is using site/.perun")
        assert plant.add_one() == 2 and "other" not in site.api.get("pipeline-groups/site").json["sources"]


def test_text_has_imports_files_a_budget_and_a_key_and_stdout_has_only_results(tmp_path):
    (tmp_path / "names.csv").write_text("id,name\n1,one\n")
    (tmp_path / "lib.vpl").write_text('table Names = csv("names.csv")\n')
    text = 'import "lib.vpl"\nstream S = timer(50ms).emit(id: 1).lookup(Names, id).emit(name: Names.name)'
    site = RunProcess(tmp_path, "-c", text, "--state-budget", "1MiB", "--api-key", "k")
    site.argv = ["sh", "-c", 'exec "$@" >stdout', "sh", *site.argv]
    with site:
        assert site.api.get("workers").status == 401
        assert "1MiB" in perun(tmp_path, "export", "--server", site.url, "--api-key", "k").stdout
        wait_until((tmp_path / "stdout").read_text, what="a result")
    assert {json.loads(line)["name"] for line in (tmp_path / "stdout").read_text().splitlines()} == {"one"}


def test_a_blocked_pipe_stops_no_rule_and_every_line_is_printed_or_counted(plant, tmp_path):
    """The pipe is both standard output and standard error, and is full before the site starts."""
    source, count = 'stream S = E.from(plant, topic: "in").where(pad != null)', 120
    (plant.site / "printer.vpl").write_text(f"{source}.emit(printed: pad)")
    (plant.site / "sink.vpl").write_text(f"connector tty = console()\n{source}.emit(sunk: i).print(sunk).to(tty)")
    os.mkfifo(tmp_path / "pipe")
    pipe, received = os.open(tmp_path / "pipe", os.O_RDWR | os.O_NONBLOCK), bytearray()
    os.write(pipe, b"\n" * fcntl.fcntl(pipe, fcntl.F_GETPIPE_SZ))
    site = RunProcess(tmp_path, "site", "--watch")
    site.argv = ["sh", "-c", 'exec "$@" >pipe 2>&1', "sh", *site.argv]

    def has_all_lines():
        with contextlib.suppress(BlockingIOError):
            while True:
                received.extend(os.read(pipe, 1 << 20))
        totals = re.findall(rb"stream=stdout total=(\d+)", received)
        is_counted = totals and received.count(b'"printed"') + int(totals[-1]) == count
        return is_counted and b'"sunk":%d}' % (count - 1) in received

    try:
        site.start()
        wait_until(lambda: site.api.get("pipeline-groups/site").json["status"] == "running", what="the rules")
        os.kill(site.worker_pid, signal.SIGKILL)  # The supervisor prints a warning, and must restart the worker.
        for i in range(count):
            assert plant.exchange(v=1, i=i, pad="x" * 50000)["n"] == i + 1
        (plant.site / "total.vpl").write_text(TOTAL.replace(".to(", ".emit(n: -n).to("))
        wait_until(lambda: plant.exchange(v=0)["n"] == -count, what="the saved file to be applied")
        wait_until(has_all_lines, what="the lines and their count")
        assert re.findall(rb'"sunk":(\d+)', received) == [b"%d" % i for i in range(count)]
        assert received.count(b'"printed"') < count and b"the worker was killed by signal 9" in received
    finally:
        site.stop()
        os.close(pipe)


def test_a_site_without_a_rule_exits(tmp_path):
    result = perun(tmp_path, "run", ".", "--port", 0)
    assert result.returncode == 1 and "contains no .vpl" in result.stderr


def test_a_worker_without_a_coordinator_suggests_perun_run(tmp_path):
    assert "use 'perun run'" in perun(tmp_path, "server").stderr
