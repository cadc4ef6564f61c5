"""Deployed rules that this version refuses keep running, and their condition shows how to keep their results."""
import json
import re
import subprocess

import pytest

from tests.harness.cluster import Broker, binary
from tests.harness.process import wait_until
from tests.harness.run_process import RunProcess
from tests.upgrade.stopped_cluster import Client, edit_backup

OUT = '.to(mq, topic: "out/%s", qos: 2, payload: [x])\n'
MANY = "".join(f"stream T{i} = S.changed(v + {i})\n" for i in range(12))
# In <<A|B>>, an earlier version has stored A, and B corrects it. Each rule has the parts of its condition's fix.
RULES = {
    "key": (
        'stream S = R.from(mq, topic: "in/+")<<|.partition_by()>>.emit(x: v - (prev(v) ?? 0))' + OUT % "key",
        ["to keep the results, add `.partition_by()` before `emit` on line 1; this resets no state"],
    ),
    "several": (
        'stream S = R.from(mq, topic: "in/+", time: ts<<|, allowed_lateness: 0s, idle: null>>)\n'
        "    <<|.partition_by()>>.window(1m<<|, keep: 1d>>)\n"
        "    .aggregate(x: integral(v))\n"
        '    .where(hour(now()<<|, "UTC">>) < 24)' + OUT % "several",
        [
            "to keep the results, add `allowed_lateness: 0s, idle: null` to `from` on line 1, ",
            "`.partition_by()` before `window` on line 2",
            "`keep: 1d` to `window` (results without a value can differ) on line 2",
            '`"UTC"` to `hour` on line 4; this resets no state',
        ],
    ),
    "schedule": (
        'stream S = timer(1d, at: "06:00"<<|, zone: "UTC">>).to(mq, topic: "valve"<<|, expires: null>>)\n',
        ['`zone: "UTC"` to `timer` on line 1', "`expires: null` to `to` on line 1; this resets no state"],
    ),
    "pairs": (
        'stream A = R.from(mq, topic: "in/0")\nstream B = Q.from(mq, topic: "in/1")\n'
        "stream J = join(A, B).on(site)<<|.window(1m)>>.emit(x: A.v)\n",
        ["to keep the results, add `.window(1m)` to the join on line 3; this resets no state"],
    ),
    "mix": (
        'stream S = R.from(mq, topic: "in/0")<<|.partition_by()>>.window(100).partition_by(site)\n'
        "    .aggregate(x: sum(<<-v|(-v)>> ** 2))\n",
        ["to keep the results, add `.partition_by()` before `window` on line 1", "on line 2; this resets no state"],
    ),
    "types": (
        'stream S = R.from(mq, topic: "in/0").emit(v).to(mq, topic: "fan")\n'
        'stream T = Command.from(mq, topic: "fan"<<|, type: "event_type">>).limit(5)\n',
        ['to keep the results, add `type: "event_type"` to `from` on line 2; this resets no state'],
    ),
    "hours": (
        'stream S = R.from(mq, topic: "in/0").aggregate(x: max(hour(ts<<|, "UTC">>)), n: count())\n',
        ['add `"UTC"` to `hour` on line 1; the state of `max(hour(ts))` in `S` is reset'],
    ),
    "reset": (
        'stream S = R.from(mq, topic: "in/0")\n    .emit(x: if v > 99 then <<null|0>> else (prev(x) ?? 0) + 1)\n',
        ["the fix for E110 on line 2 can change the results: write `.emit(x: if v > 99 then 0 else", "is reset"],
    ),
    "many": (
        'stream S = R.from(mq, topic: "in/+")<<|.partition_by()>>\n' + MANY,
        ["before `changed` on line 2, ", "'perun apply' of the unchanged file shows the other fixes; this resets no"],
    ),
}
OTHER = 'stream S = R.from(mq, topic: "in/+").emit(x: %d)' + OUT % "other"


def stored(name):
    return re.sub(r"<<(.*?)\|.*?>>", r"\1", RULES[name][0])


def corrected(name):
    return re.sub(r"<<.*?\|(.*?)>>", r"\1", RULES[name][0])


def remove_fixes(lines):
    text = json.dumps(lines)
    for name in RULES:
        text = text.replace(json.dumps(corrected(name))[1:-1], json.dumps(stored(name))[1:-1])
    lines[:] = json.loads(text)


def perun(folder, *argv, site=None, code=0):
    environment = {"PERUN_TIMEOUT": "60", "PERUN_WAIT": "60", **({"PERUN_SERVER": site.url} if site else {})}
    result = subprocess.run([binary(), *argv], cwd=folder, env=environment, capture_output=True, text=True)
    assert result.returncode == code, result.stdout + result.stderr
    return result.stdout + result.stderr


def write_rules(folder, text_of, names=RULES):
    for name in names:
        (folder / f"site/{name}.vpl").write_text(text_of(name))


def wait_fixes(site, names):
    def found():
        conditions = [c for c in site.api.get("conditions").json["conditions"] if c["type"] == "program_outdated"]
        fixes = {c["pipeline"]: c["fix"] for c in conditions}
        return set(fixes) == set(names) and [fixes]

    return wait_until(found, 60, f"program_outdated for {list(names)}")[0]


@pytest.fixture
def broker(tmp_path):
    broker = Broker(tmp_path).start()
    connector = {"name": "mq", "connector_type": "mqtt", "params": {"url": f"mqtt://127.0.0.1:{broker.port}"}}
    (tmp_path / "site").mkdir()
    (tmp_path / "site/connectors.json").write_text(json.dumps({"connectors": [connector]}))
    (tmp_path / "site/other.vpl").write_text(OTHER % 1)
    yield broker
    broker.stop()


def test_the_printed_text_keeps_the_results_and_the_state(tmp_path, broker):
    def send(*readings):
        for seconds, value in readings:
            event = {"site": 1, "ts": 1713600000 + seconds, "v": value}
            client.publish([(f"in/{value % 2}", json.dumps(event).encode().hex())])

    write_rules(tmp_path, corrected)
    with RunProcess(tmp_path, "site") as site:
        perun(tmp_path, "backup", "save", "upgrade.backup", site=site)
        assert site.terminate() == 0

    # Only an earlier version could store the rules without their fixes, so the backup is edited.
    edit_backup(tmp_path / "upgrade.backup", remove_fixes)
    write_rules(tmp_path, stored)
    (tmp_path / "site/.perun/coordinator").rename(tmp_path / "coordinator.old")
    perun(tmp_path, "backup", "restore", "upgrade.backup", "--data-dir", "site/.perun/coordinator")
    report = perun(tmp_path, "check", "site", code=1)
    assert all(f"{name}.vpl:" in report for name in RULES)

    client = Client([broker])
    with RunProcess(tmp_path, "site") as site:
        fixes = wait_fixes(site, RULES)
        for name, (_, parts) in RULES.items():
            assert all(part in fixes[name] for part in parts), fixes[name]
        report = perun(tmp_path, "check", "site/schedule.vpl", "--server", site.url, code=1)
        assert "E133" in report
        send((0, 2), (30, 5))
        client.wait_for({"out/key": [[2], [3]], "out/other": [[1], [1]]})

        (tmp_path / "site/other.vpl").write_text(OTHER % 2)
        warnings = perun(tmp_path, "apply", "site", site=site)
        assert "many.vpl:13:" in warnings and "(to keep the results, add `keep: 1d` to `window`" in warnings
        assert "keep: 10m" not in warnings

        # Without --allow-state-reset, an edit that discards state is refused.
        write_rules(tmp_path, corrected, set(RULES) - {"hours", "reset"})
        perun(tmp_path, "apply", "site", site=site)
        wait_fixes(site, ["hours", "reset"])
        send((60, 9))
        expected = {"out/key": [[2], [3], [4]], "out/several": [[2 * 30 + 5 * 30]], "out/other": [[1], [1], [2]]}
        client.wait_for(expected)

        write_rules(tmp_path, corrected)
        plan = perun(tmp_path, "diff", "site", site=site, code=6)
        assert all(fixes[name].rpartition("; ")[2] in plan for name in ("hours", "reset")), plan
    assert client.close() == expected


def test_a_site_without_state_logs_that_a_refused_rule_is_not_running(tmp_path, broker):
    write_rules(tmp_path, stored, ["key"])
    client = Client([broker])
    with RunProcess(tmp_path, "site", "--watch") as site:
        site.wait_line("The rule key was not applied, so it is not running")
        client.publish([("in/0", b'{"v":1}'.hex())])
        client.wait_for({"out/other": [[1]]})
        assert not any("previous version" in line for line in site.lines)
        (tmp_path / "site/other.vpl").write_text(stored("key"))
        site.wait_line("The rule other was not applied, so it keeps its previous version", 60)
    assert client.close() == {"out/other": [[1]]}
