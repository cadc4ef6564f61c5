"""Tests `perun test` on folders of chained rules."""
import json

import pytest

from tests.process.cli.local_commands_test import rules, run_tests

MEAN = """stream Mean = R.from(mq, topic: "in"%s).window(1m).aggregate(v: avg(v), ts: first(ts))
    .to(mq, topic: "mean", retain: true)"""
COPY = 'stream S = R.from(%s, topic: "%s").to(%s, topic: "%s")\n'


def outputs(folder, *fields):
    """Records site.out, checks that restarts and a standby reproduce it, and returns its topics and fields."""
    for flags in ["--update"], ["--simulate", "--restart-every 1"], ["--simulate", "--standby --restart-every 2"]:
        code, output, _ = run_tests(folder, "site.evt", *flags)
        assert code == 0, output
    lines = [line.split("\t") for line in (folder / "site.out").read_text().splitlines()]
    return [(topic, *(json.loads(payload).get(field) for field in fields)) for topic, payload in lines]


@pytest.mark.parametrize("end", ["", "@1h >other {}\n"])
def test_timers_of_all_rules_fire_on_one_clock(tmp_path, end):
    """The alarm is due 90 s after the last echo, which follows its window by 5 s."""
    folder = rules(
        tmp_path,
        mean__vpl=MEAN % "",
        echo__vpl='stream E = Mean.from(mq, topic: "mean").where(not is_retained()).delay(5s).emit(v).to(mq, topic: "echo")',
        absent__vpl='stream A = E.from(mq, topic: "echo").alarm(absent: 90s).to(mq, topic: "alarm")',
        site__evt='@1s >in {"v":1}\n@2s >in {"v":3}\n@70s >in {"v":5}\n' + end,
    )
    assert [(topic, v, at[14:19]) for topic, v, at in outputs(folder, "v", "timestamp")] == [
        ("mean", 2, "01:00"),
        ("echo", 2, "01:00"),
        ("mean", 5, "02:00"),
        ("echo", 5, "02:00"),
        ("alarm", 5, "03:35"),
    ]


def test_a_rule_on_event_time_waits_for_the_last_outputs_upstream(tmp_path):
    folder = rules(
        tmp_path,
        mean__vpl=MEAN % ", time: ts, allowed_lateness: 0s, idle: null",
        all__vpl='stream T = Mean.from(mq, topic: "mean", time: ts, allowed_lateness: 0s, idle: null).window(2m).aggregate(v: sum(v)).to(mq, topic: "sum")',
        site__evt='>in {"v":1,"ts":1800000000}\n>in {"v":2,"ts":1800000060}\n',
    )
    assert outputs(folder, "v") == [("mean", 1), ("mean", 2), ("sum", 3)]


def test_a_recording_starts_the_clock(tmp_path):
    line = '{"tst":"2026-03-02T10:%s.000000Z+0000","topic":"in","payloadlen":7,"payload":{"v":1}}\n'
    folder = rules(
        tmp_path,
        tick__vpl='stream R = timer(1m).emit(v: 2).to(mq, topic: "in")',
        sum__vpl='stream S = R.from(mq, topic: "in").aggregate(v: sum(v)).to(mq, topic: "sum")',
        site__evt=line % "00:30" + line % "01:40",
    )
    assert outputs(folder, "v") == [("sum", 1), ("in", 2), ("sum", 3), ("sum", 4)]


def test_outputs_and_dead_letters_feed_other_rules_and_imports_run_once(tmp_path):
    folder = rules(
        tmp_path,
        lib__vpl='stream Limit = C.from(mq, topic: "set", dead_letter: "bad").emit(max).to(mq, topic: "limit/a", retain: true)',
        limits__vpl='import "lib.vpl"\n',
        bad__vpl='stream B = X.from(mq, topic: "bad", format: "bytes").emit(v: 0).to(mq, topic: "seen")',
        over__vpl="""stream L = Limit.from(mq, topic: "limit/+")
stream O = R.from(mq, topic: "in/+").lookup(L, topic(1)).where(v > L.max).to(mq, topic: "over")""",
        site__evt='>in/a {"v":7}\n>set {"max":5}\n>in/a {"v":8}\n>in/a {"v":4}\n',
        site__bad__evt=">set oops\n",
    )
    assert outputs(folder, "v") == [("limit/a", None), ("over", 8)]
    assert run_tests(folder.parent, "--update")[0] == 0
    assert [line.split("\t")[0] for line in (folder / "site.bad.out").read_text().splitlines()] == ["bad", "seen"]
    (folder / "over.vpl").write_text((folder / "over.vpl").read_text().replace("v > ", "v > 9 + "))
    code, output, _ = run_tests(folder, "site.evt")
    assert code == 1 and '  - over\t{"v":8}\n' in output and "line 3: filtered" in output, output


def test_an_output_reaches_only_its_broker(tmp_path):
    hosts = {"edge": "a", "alias": "a", "cloud": "b"}
    connectors = [{"name": name, "connector_type": "mqtt", "params": {"host": host}} for name, host in hosts.items()]
    folder = rules(
        tmp_path,
        connectors__json=json.dumps({"connectors": connectors}),
        bridge__vpl=COPY % ("edge", "t", "cloud", "t") + COPY.replace("S", "T") % ("edge", "t", "edge", "u"),
        local__vpl=COPY % ("alias", "u", "alias", "local"),
        remote__vpl=COPY % ("cloud", "u", "cloud", "remote"),
        site__evt=">t {}\n",
    )
    assert outputs(folder) == [("t",), ("u",), ("local",)]
    (folder / "remote.vpl").write_text(COPY % ("cloud", "u", "could", "remote"))
    code, output, _ = run_tests(folder, "site.evt")
    assert code == 1 and 'no connector named "could"' in output, output


@pytest.mark.parametrize("operators", ["", '.to(mq, topic: "a")', ".delay(1s)"])
def test_a_loop_fails_and_writes_no_expected_output(tmp_path, operators):
    back = f'stream S = R.from(mq, topic: "b"){operators}.to(mq, topic: "a")'
    folder = rules(tmp_path, one__vpl=COPY % ("mq", "a", "mq", "b"), two__vpl=back, site__evt=">a {}\n")
    code, output, _ = run_tests(folder, "--update", "site.evt")
    assert code == 1 and "the rules form a loop" in output and not (folder / "site.out").exists(), output


def test_a_loop_that_ends_passes(tmp_path):
    rule = 'stream R = R.from(mq, topic: "n").where(n < 500).emit(n: n + 1).to(mq, topic: "n")'
    assert outputs(rules(tmp_path, count__vpl=rule, site__evt='>n {"n":0}\n'), "n") == [
        ("n", n + 1) for n in range(500)
    ]


def test_a_rule_named_site_keeps_its_own_test(tmp_path):
    folder = rules(
        tmp_path, site__vpl=COPY % ("mq", "a", "mq", "b"), next__vpl=COPY % ("mq", "b", "mq", "c"), site__evt=">a {}\n"
    )
    assert outputs(folder) == [("b",)]


@pytest.mark.parametrize("name", ["site", "rule"])
@pytest.mark.parametrize(
    "events, topics",
    [(">oven/1 {}\n>oven/2 {}\n", "oven/1, oven/2"), (">ovens/1 Other {}\n", "ovens/1"), ("oops\n", "none")],
)
def test_a_test_whose_messages_match_no_source_fails(tmp_path, name, events, topics):
    folder = rules(tmp_path, rule__vpl=COPY % ("mq", "ovens/+", "mq", "out"), **{f"{name}__evt": events})
    code, output, _ = run_tests(folder, "--update")
    assert code == 1 and f"  topics: {topics}\n  sources: ovens/+ (type R)\n" in output, output
