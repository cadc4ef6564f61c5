"""Tests `perun diff --since` and the editor's backtest on the history of a real cluster, against a model in Python."""
import contextlib
import http.client
import json
import os
import pathlib
import pty
import random
import signal
import subprocess
import time
from collections import Counter, defaultdict
from datetime import datetime

import pytest

from tests.harness.browser import Page
from tests.harness.cli import perun, read_until
from tests.harness.cluster import Cluster, binary
from tests.harness.load import Source
from tests.harness.process import wait_until

RULE = """\
stream In = Reading.from(mq, topic: "ovens/+", time: at)
stream Hot = In.where(t > {hot} and n % 10 != {skipped}).emit(n, t: min(t, {cap}), seen: now()).to(mq, topic: "hot")
stream Peak = In.partition_by(oven).window(5).aggregate(t: {peak}(t)).to(mq, topic: "peak")
stream Overheat = In.partition_by(oven).alarm(when: t > {limit}, clear: t < 50).select(key, transition)
    .to(mq, topic: "alarms")
"""
OLD = {"hot": 80, "skipped": 1, "cap": 100, "peak": "max", "limit": 90}
NEW = {"hot": 70, "skipped": 2, "cap": 95, "peak": "min", "limit": 97}
LOOP = "fn f(x):\n    for i in 10000:\n        for j in 10000: let r = format(x, 1)\n    1\n" + "".join(
    f'stream S{n} = Reading.from(mq, topic: "ovens/+").where(f(t) > 0).to(mq, topic: "hot")\n' for n in range(20)
)
RANDOM = random.Random(7)
START_S = 1700000000
READINGS = [{"n": n, "oven": RANDOM.choice("abc"), "t": RANDOM.randrange(101), "at": START_S + n} for n in range(3000)]
MARKUP = "<img src=x onerror=alert(1)>"


def model(hot, skipped, cap, peak, limit):
    """Returns the results of RULE for each row of the report, by the number of the reading that causes them."""
    rows, windows, active = defaultdict(dict), defaultdict(list), set()
    for n, oven, t, _ in (reading.values() for reading in READINGS):
        if t > hot and n % 10 != skipped:
            rows["Hot"][n] = min(t, cap)
        windows[oven].append(t)
        if len(windows[oven]) == 5:
            rows["Peak"][n] = {"max": max, "min": min}[peak](windows.pop(oven))
        if t < 50 if oven in active else t > limit:
            active ^= {oven}
            transition = "raised" if oven in active else "cleared"
            rows["Overheat"][n] = rows[transition][n] = transition
    return rows


def expected(row):
    old, new = model(**OLD)[row], model(**NEW)[row]
    return Counter(
        "only_new" if n not in old else "only_old" if n not in new else "same" if old[n] == new[n] else "changed"
        for n in old | new
    )


def counts(report):
    return {
        row.get("transition", row["stream"]): +Counter(
            {k: row.get(k, 0) for k in ("same", "only_old", "only_new", "changed")}
        )
        for row in report["streams"] + report["alarms"]
    }


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    keys = tmp_path_factory.mktemp("keys") / "keys"
    roles = {"boss": "admin", "work": "operator", "look": "viewer"}
    keys.write_text(json.dumps({"keys": [{"key": key, "role": role} for key, role in roles.items()]}))
    with Cluster(coordinators=1, workers=1, key="boss", coordinator_flags=["--api-keys", str(keys)]) as cluster:
        cluster.add_mqtt_connector()
        cluster.deploy(
            "plant", {"ovens": RULE.format(**OLD), "direct": 'stream D = R.from(mq, topic: "d").to(mq, topic: "e")'}
        )
        with contextlib.closing(Source(cluster.broker.port, [])) as source:
            source.client.publish("ovens/a", "not JSON", qos=1)
            for reading in READINGS:
                sent = source.client.publish(f"ovens/{reading['oven']}", json.dumps(reading), qos=1)
                if reading["n"] % 100 == 99:
                    sent.wait_for_publish(30)
            wait_until(lambda: report_of(cluster, keys.parent, RULE.format(**NEW))["inputs"] > len(READINGS), 60)
        yield cluster


def diff(site, folder, rule, *flags, name="ovens", key="work", since="24h"):
    (folder / f"{name}.vpl").write_text(rule)
    return perun(site, "diff", folder / f"{name}.vpl", "--group", "plant", "--since", since, "--api-key", key, *flags)


def report_of(site, folder, rule):
    result = diff(site, folder, rule, "-o", "json")
    assert result.stdout, result
    report = json.loads(result.stdout)
    assert result.returncode == (6 if report["differs"] else 0), result
    return report


def test_counts_and_examples_match_the_model(site, tmp_path):
    report = report_of(site, tmp_path, RULE.format(**NEW))
    assert counts(report) == {row: expected(row) for row in ("Hot", "Peak", "Overheat", "raised", "cleared")}
    assert (report["inputs"], report["gaps"], report["missing_sources"]) == (len(READINGS) + 1, [], [])
    hot = next(row for row in report["streams"] if row["stream"] == "Hot")
    old, new = model(**OLD)["Hot"], model(**NEW)["Hot"]
    changed = [n for n in old if new.get(n, old[n]) != old[n]]
    assert hot["fields"] == [{"name": "t", "changed": len(changed)}]
    examples = defaultdict(list)
    for example in hot["examples"]:
        n = json.loads(example["payload"])["n"]
        assert datetime.fromisoformat(example["time"]).timestamp() == START_S + n
        examples[example["kind"]].append((n, example.get("fields")))
    assert examples == {
        "only_old": [(n, None) for n in old if n not in new][:3],
        "only_new": [(n, None) for n in new if n not in old][:3],
        "changed": [(n, [{"name": "t", "old": str(old[n]), "new": "95"}]) for n in changed[:3]],
    }
    text = diff(site, tmp_path, RULE.format(**NEW)).stdout
    row = ["Hot", "mq", *(str(hot[k]) for k in ("same", "only_old", "only_new", "changed"))]
    assert row in [line.split() for line in text.splitlines()]
    for part in (
        "pipeline ovens: changed",
        "start with empty state",
        f"t: {old[changed[0]]} -> 95",
        "Rejected inputs: 1 ",
    ):
        assert part in text


def test_an_unchanged_rule_is_not_compared(site, tmp_path):
    result = diff(site, tmp_path, RULE.format(**OLD))
    assert result.returncode == 0 and "backtest plant: nothing to compare" in result.stdout, result


def test_an_equivalent_rule_has_no_differences_and_missing_topics_are_named(site, tmp_path):
    rule = (
        RULE.format(**OLD).replace("t > 80", "80 < t")
        + 'stream Door = D.from(mq, topic: "doors/#", time: at).to(mq, topic: "d")'
    )
    report = report_of(site, tmp_path, rule)
    assert not report["differs"] and counts(report)["Hot"] == {"same": len(model(**OLD)["Hot"])}
    assert report["missing_sources"] == [{"connector": "mq", "reads": "doors/#"}]
    assert 'reads "doors/#" from mq, which the history lacks' in diff(site, tmp_path, rule).stdout


def test_refusals_name_their_cause(site, tmp_path):
    rule = RULE.format(**NEW)
    for result, cause in [
        (diff(site, tmp_path, rule, key="look"), "403 forbidden"),
        (diff(site, tmp_path, rule, since="2099-01-01T00:00:00Z"), "outside_history"),
        (diff(site, tmp_path, rule, since="yesterday"), "such as 24h"),
        (diff(site, tmp_path, rule.replace("where", "wher"), "-o", "json"), "did you mean `where`"),
        (diff(site, tmp_path, 'stream D = R.from(mq, topic: "d").to(mq, topic: "f")', name="direct"), "no_history"),
    ]:
        assert result.returncode == 1 and cause in result.stderr, result
    assert "has no history" in diff(site, tmp_path, rule, name="added").stderr
    response = site.api().post("pipelines/plant/ovens/backtest", {"source": "stream", "since": "1h"})
    assert b'event: error\ndata: {"error":"The new rule has an error in line 1' in response.body


def backtest_pids(site):
    """Returns the process ids of backtests, which read the history from a socket. The editor's checks of a rule also
    run in child processes, and are omitted. Raises OSError if a child exits meanwhile, which wait_until() retries."""
    pid = site.coordinators[0].process.pid
    children = pathlib.Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
    return [int(child) for child in children if os.readlink(f"/proc/{child}/fd/0").startswith("socket:")]


@contextlib.contextmanager
def endless_backtest(site, folder):
    """Runs `perun diff` on a terminal, and waits for its progress bar."""
    (folder / "ovens.vpl").write_text(LOOP)
    terminal, tty = pty.openpty()
    argv = [binary(), "diff", folder / "ovens.vpl", "--group", "plant", "--since", "1h", "--api-key", "work"]
    env = {"PERUN_SERVER": site.peer_urls[0], "PERUN_TIMEOUT": "60"}
    with subprocess.Popen(argv, env=env, stdout=subprocess.DEVNULL, stderr=tty) as command:
        os.close(tty)
        try:
            read_until(terminal, b" inputs, ")
            yield command, terminal
        finally:
            command.kill()
            os.close(terminal)


@pytest.mark.parametrize("end, error", [(signal.SIGSEGV, b"perun crashed"), (signal.SIGKILL, b"exceeded its limit")])
def test_a_looping_or_crashing_rule_ends_only_its_backtest(site, tmp_path, end, error):
    with endless_backtest(site, tmp_path) as (command, terminal):
        assert "busy with another backtest" in diff(site, tmp_path, RULE.format(**NEW)).stderr
        (sandbox,) = wait_until(lambda: len(found := backtest_pids(site)) == 1 and found)
        os.kill(sandbox, end)
        read_until(terminal, error)
        assert command.wait(30) == 1
    with endless_backtest(site, tmp_path):
        pass
    wait_until(lambda: not backtest_pids(site), 30, "the sandbox to end with its client")
    assert report_of(site, tmp_path, RULE.format(**NEW))["differs"] and site.are_running()


def test_a_backtest_that_is_canceled_before_its_history_arrives_frees_its_slot(site):
    def start():
        connection = http.client.HTTPConnection(site.peer_urls[0].removeprefix("http://"), timeout=3)
        body = json.dumps({"source": RULE.format(**NEW), "since": "1h"})
        headers = {"x-api-key": "work", "content-type": "application/json"}
        connection.request("POST", "/api/v1/cluster/pipelines/plant/ovens/backtest", body, headers)
        return contextlib.closing(connection)

    site.workers[0].process.freeze()
    try:
        with start():
            time.sleep(0.3)
        with start() as second, pytest.raises(TimeoutError):  # It waits for the worker, and is not refused.
            second.getresponse()
    finally:
        site.workers[0].process.thaw()
    with start() as third:
        third.sock.settimeout(60)
        assert b"event: report" in third.getresponse().read()


def test_the_editor_shows_progress_and_the_report(site, tmp_path):
    with Page(tmp_path, height=1500) as page:
        page.open(site.coordinators[0].url)
        page.run("sessionStorage['perun key'] = 'work'; location.hash = '#/deploy/plant/ovens'; location.reload()")
        page.wait_text("compare on past inputs", "#backtest")
        page.fill("#source", LOOP)
        page.click("#replay")
        wait_until(lambda: page.run("document.querySelector('#backtest progress') !== null") and backtest_pids(site))
        page.review("backtest-progress")
        page.click("#stop")
        wait_until(lambda: not backtest_pids(site), 30, "the sandbox to end")

        page.fill(
            "#source", RULE.format(**NEW) + f'stream Door = D.from(mq, topic: "{MARKUP}", time: at).to(mq, topic: "d")'
        )
        page.click("#replay")
        text = page.wait_text("start with empty state", "#backtest")
        assert f'reads "{MARKUP}" from mq, which the history lacks' in text
        cells = page.texts("#backtest .counts td")
        for name, row in ("Hot to mq", "Hot"), ("Peak to mq", "Peak"), ("Overheat raised", "raised"):
            at = cells.index(name)
            assert cells[at + 1 : at + 4] == [str(expected(row)[k]) for k in ("same", "only_old", "only_new")]
        page.run("document.querySelectorAll('#backtest details').forEach((d, i) => (d.open = i % 2 === 0))")
        page.review("backtest")
        assert page.low_contrast_texts() == []
        page("Emulation.setDeviceMetricsOverride", width=360, height=3000, deviceScaleFactor=1, mobile=False)
        page.review("backtest-phone")
        assert page.run("document.documentElement.scrollWidth <= innerWidth")

        page.fill("#source", RULE.format(**OLD))
        assert "start with empty state" not in page.wait_text("compare on past inputs", "#backtest")
        page.run("sessionStorage['perun key'] = 'look'")
        page.click("#replay")
        page.wait_text("operator", "#backtest [role=alert]")


def test_a_restart_of_the_worker_is_reported_as_a_gap(site, tmp_path):
    site.workers[0].process.terminate()
    down_s = datetime.now().timestamp()
    site.workers[0].start()
    wait_until(lambda: diff(site, tmp_path, RULE.format(**NEW)).stdout.count("Gap: ") == 1, 60)
    report = report_of(site, tmp_path, RULE.format(**NEW))
    start_s, end_s = (datetime.fromisoformat(report["gaps"][0][k]).timestamp() for k in ("from", "to"))
    assert start_s <= down_s <= end_s + 0.001 and counts(report)["Hot"] == expected("Hot")
