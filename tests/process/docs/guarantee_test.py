"""Compares the delivery guarantees that `perun check` prints with docs/concepts/guarantees.md."""
import json

import pytest

from tests.harness.cli import perun

CONNECTORS = """
connector mq = mqtt(host: "a")
connector same = mqtt(host: "a", qos: 2)
connector other = mqtt(host: "b", qos: 2)
connector paho = mqtt(host: "a", client: "paho")
connector clean = mqtt(host: "a", clean: true)
connector hook = http(url: "http://a/")
connector db = postgres(host: "a")
connector log = nats(servers: "a")
connector stable = nats(servers: "a", stable_ids: true)
connector disk = file(path: "out")
"""
IN, COUNT, EXACT = 'R.from(mq, topic: "in")', ".aggregate(n: count())", '.to(mq, topic: "out", qos: 2)'
ROWS = '.to(db, table: "t")'


def check(source, *flags):
    result = perun(None, "check", *flags, "-", stdin=CONNECTORS + source)
    assert result.returncode == 0, result
    return result.stdout


@pytest.mark.parametrize(
    "stream, guarantee, reason",
    [
        (IN + EXACT, "exactly once", None),
        (IN + '.to(same, topic: "out")', "exactly once", None),
        (IN + '.to(mq, topic: "out")', "at least once", "sink uses qos: 1"),
        (IN + '.to(mq, topic: "out", qos: 0)', "best effort", "sink uses qos: 0"),
        ('R.from(mq, topic: "in", qos: 0)' + ROWS, "best effort", "source uses qos: 0"),
        ('R.from(mq, topic: "spBv1.0/#", format: "sparkplug")' + ROWS, "best effort", "with QoS 0"),
        (IN.replace("mq", "paho") + ROWS, "best effort", "before they are processed"),
        (IN.replace("mq", "clean") + EXACT, "best effort", "source uses clean"),
        (IN + COUNT + EXACT.replace("mq", "paho"), "at least once", "publishes with QoS 1"),
        (IN + COUNT + EXACT.replace("mq", "clean"), "at least once", "sink uses clean"),
        (IN + '.to(other, topic: "out")', "exactly once", None),
        (IN + COUNT + '.to(other, topic: "out")', "exactly once", None),
        (IN + EXACT + ".to(hook)", "exactly once", None),
        (IN + EXACT + ROWS, "exactly once", None),
        (IN + ".unnest(items)" + EXACT, "exactly once", None),
        (IN.replace("mq", "log") + EXACT, "exactly once", None),
        (IN.replace('"in"', '"in", share: "g"') + EXACT, "exactly once", "same client"),
        (IN + EXACT + ".to(disk)", "exactly once", None),
        (IN + COUNT + ".to(hook)", "at least once", "unconfirmed"),
        (IN + ROWS, "exactly once", None),
        (IN.replace("mq", "log") + ROWS, "exactly once", None),
        (IN.replace("mq", "log") + '.to(log, topic: "out")', "at least once", "last commit"),
        (IN + '.to(log, topic: "out")', "exactly once", "duplicate window"),
        (IN.replace("mq", "log") + '.to(log, topic: "out").to(hook)', "exactly once", "duplicate window"),
        (IN + '.to(stable, topic: "out")', "exactly once", "duplicate window"),
        (IN + ".to(disk)", "at least once", "unconfirmed"),
        (IN + COUNT + ".to(disk)", "at least once", "unconfirmed"),
        (IN + '.to(elsewhere, topic: "out")', "unknown", "--connectors"),
    ],
)
def test_guarantee_of_the_first_path(stream, guarantee, reason):
    path = json.loads(check(f"stream S = {stream}", "-o", "json"))["paths"][0]
    assert path["guarantee"] == guarantee and (reason in path["reason"] if reason else not path["reason"]), path


def test_each_source_has_its_own_path():
    source = """
stream A = R.from(mq, topic: "a/+")
stream B = Q.from(mq, topic: "b", qos: 0)
stream Rows = Row.from(mq, topic: "rows")
stream All = merge(A, Q).lookup(Rows, id).to(same, topic: "out/${id}")
stream Tick = timer(1s).to(hook)"""
    assert sorted(check(source).splitlines()[4:]) == [
        "  mq:a/+ -> All -> same:out/${...}: exactly once",
        "  mq:b -> All -> same:out/${...}: best effort (the source uses qos: 0)",
        "  timer -> Tick -> hook: at least once (the sink repeats unconfirmed outputs)",
    ]
