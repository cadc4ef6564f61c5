"""The rules that the cluster and the site of a fixture have in common, with their inputs and their oracle.

The EARLY inputs and the clock step depend on details that a later release may define differently. The release that
writes the fixture has sent their results, so a replay of its journal must keep their meaning. All later inputs have
the same results in every release."""
import collections
import json
import struct

from tests.harness.preload import _build_library, rewindable_clock, set_clock
from tests.harness.process import ROOT, wait_until
from tests.upgrade.stopped_cluster import encode, without

EARLY, FLOWING, QUEUED, AFTER = range(0, 14), range(14, 114), range(114, 120), range(120, 128)
# The inputs that lack a field, have a spike, follow the pause of a rule, trigger the stop, and clear the alarm.
UNKNOWN, SPIKE, PAUSED, STOPPED, CLEARED = 2, 3, 10, 50, 124
SPIKE_HEIGHT = 1_000_000
# The nodes run in 2024, and their clock steps over two ticks of the timers. The rules ignore the ticks after LAST_TICK,
# so the results are the same on every later date. A tick is a number of periods since 1970.
PERIOD_S, FIRST_TICK, STEPPED_TICK, LAST_TICK = 30 * 86400, 660, 662, 665
INPUT_CLOCK_STEP = 16

FILES = {"rates.csv": "id;rate\nwhole;2\ncomma;2,5\n1.10;1.250\n"}
RATES = {"whole": 2, "comma": 2.5, "1.10": 1250}
READINGS = 'R.from(mq, topic: "plant", qos: 2)'
TICKS = f"stream Ticks = timer(30d).emit(tick: to_int(event_time()) / {PERIOD_S * 1000})\n"
COUNT_TICKS = f".where(tick <= {LAST_TICK}).aggregate(tick: last(tick), n: count())"
TOTAL = ".aggregate(n: last(n), total: sum(n))"
COSTS = (
    'table Rates = csv("rates.csv")\n',
    READINGS + ".lookup(Rates, id).aggregate(n: last(n), cost: sum(Rates.rate))",
    "[n, cost]",
)
RULES = {
    name: f'{head}stream S = {stream}.to(mq, topic: "out/{name}", qos: 2, payload: {payload})\n'
    for name, head, stream, payload in [
        ("timer", TICKS, "Ticks" + COUNT_TICKS, "[tick, n]"),
        (
            "timer_with_input",
            TICKS + 'stream Button = Press.from(mq, topic: "button", qos: 2)\n',
            "merge(Ticks, Button)" + COUNT_TICKS,
            "[tick, n]",
        ),
        ("or_alarm", "", READINGS + ".partition_by(k).alarm(when: a > 80 or b > 80)", "[n, transition]"),
        ("counter", "", READINGS + ".aggregate(n: last(n), used: increase(meter))", "[n, used]"),
        ("csv", *COSTS),
        ("same_csv", *COSTS),  # The group stores the file once.
        (
            "relay",
            f'stream Relay = {READINGS}.emit(n).to(mq, topic: "relayed", qos: 1)\n',
            "Relay" + TOTAL,
            "[n, total]",
        ),
        # After a crash, `relay` repeats results. This rule recognizes them by the identities in its journal.
        ("chained", "", 'Relay.from(mq, topic: "relayed", qos: 2)' + TOTAL, "[n, total]"),
        # The stop interrupts this window. Its result must have the mark for a possible loss at QoS 0.
        ("lossy", "", 'R.from(mq, topic: "lossy", qos: 0).window(30d).aggregate(n: count())', "{n: n}"),
        ("retained", "", 'State.from(mq, topic: "retained/+", qos: 2).partition_by(topic(1))' + TOTAL, "[n, total]"),
        ("waiting", "", READINGS + TOTAL, "[n, total]"),
    ]
}
STORED = [(f"retained/{device}", {"n": 1000 + device}) for device in range(3)]  # Published before the deployment.


def reading(n):
    """The alarm of key 0 is active until CLEARED, and that of key 1 changes with each of its inputs."""
    fields = {"n": n, "k": n % 2, "meter": 5000 + (SPIKE_HEIGHT if n == SPIKE else n)}
    fields["id"] = list(RATES)[n % 3] if n in EARLY else "whole"
    fields["a"] = 90 if n % 2 == 0 and n != UNKNOWN and n < CLEARED else 10
    return fields if n == UNKNOWN else {**fields, "b": 90 if n % 4 == 1 else 10}


def messages(numbers):
    for n in numbers:
        yield "plant", reading(n)
        if n % 4 == 0:
            yield f"retained/{n % 3}", {"n": n}


def inputs(numbers):
    return encode(messages(numbers))


def outputs(numbers, is_restarted=True):
    """The oracle. Returns all outputs by topic, or only those that are sent before the stop."""
    out, totals, active = collections.defaultdict(list), collections.Counter(), collections.defaultdict(bool)

    def add(name, n, amount, key=None):
        totals[name, key] += amount
        out[f"out/{name}"].append([n, totals[name, key]])

    for tick in range(STEPPED_TICK, (LAST_TICK if is_restarted else STEPPED_TICK) + 1):  # The step fires one tick.
        add("timer", tick, 1)
        add("timer_with_input", tick, 1)
    if is_restarted:
        out["out/lossy"].append([["n", 1], ["_incomplete", True]])
    for topic, fields in [*STORED, *messages(numbers)]:
        n = fields["n"]
        if topic != "plant":
            add("retained", n, n, topic)
            continue
        is_high = fields["a"] > 80 or fields.get("b", 0) > 80
        if is_high != active[fields["k"]]:  # Only `a` has raised the alarm that lacks `b`, so `a` also clears it.
            active[fields["k"]] = is_high
            out["out/or_alarm"].append([n, "raised" if is_high else "cleared"])
        out["out/counter"].append([n, n - 1 if n == SPIKE else n])
        for name in "csv", "same_csv":
            add(name, n, RATES[fields["id"]])
        for name in "relay", "chained":
            add(name, n, n)
        if is_restarted or n < PAUSED:
            add("waiting", n, n)
    return out


def clock(folder):
    """Returns the environment that starts a node an hour after FIRST_TICK."""
    set_clock(folder / "clock", FIRST_TICK * PERIOD_S + 3600)
    env = rewindable_clock(folder / "clock", 0)
    env["LD_PRELOAD"] += " " + _build_library(ROOT / "tests/upgrade/timed_wait.c")
    return env


def replayed_records(journal):
    """Returns the kind and the bytes of each record that follows the snapshot of a journal."""
    data, at, blocks, records = journal.read_bytes(), 64, [], []
    while at < len(data) and (length := struct.unpack_from("<I", data, at)[0]):
        blocks.append(data[at + 8 : at + 8 + length])
        at += 8 + length
    for block in blocks[4::2]:  # The status, the program and the snapshot come first. A trailer precedes each block.
        while block:
            topic_bytes, payload_bytes, kind = struct.unpack_from("<II6xB", block, 16)
            size = 32 + topic_bytes + payload_bytes + 4
            records.append((kind, block[:size]))
            block = block[size:]
    return records


def journals(folder, name):
    found = [path for path in folder.rglob("*.journal") if f'"out/{name}"'.encode() in path.read_bytes()]
    assert found, name
    return found


def have_stepped(folder):
    return all(INPUT_CLOCK_STEP in dict(replayed_records(path)) for name in RULES for path in journals(folder, name))


def run_early(folder, client, deploy, pause):
    """Deploys the rules, steps the clock, and leaves the rule `waiting` paused with a backlog."""
    client.publish(encode(STORED))
    deploy()
    client.wait_for({"out/retained": STORED})
    client.publish(inputs(EARLY[:PAUSED]))
    client.wait_for({"out/waiting": EARLY[:PAUSED]})
    set_clock(folder / "clock", STEPPED_TICK * PERIOD_S + 3600)
    wait_until(lambda: have_stepped(folder), what="the clock step")
    pause()
    client.publish(encode([("lossy", {"n": 0})]) + inputs(EARLY[PAUSED:]))
    client.wait_for(outputs(EARLY, is_restarted=False))


def stop_under_traffic(folder, client, stop):
    """Calls `stop` as soon as a journal has the input STOPPED. Returns all outputs that were sent before the stop."""
    journal, payload = journals(folder, "counter")[0], json.dumps(reading(STOPPED)).encode()
    client.publish(inputs(range(FLOWING.start, STOPPED - 10)))
    in_flight = [client.send(*message) for message in inputs(range(STOPPED - 10, FLOWING.stop))]
    wait_until(lambda: payload in journal.read_bytes(), what="the input", every=0)
    stop()
    for message in in_flight:
        message.wait_for_publish()
    return client.close()


def check_must_replay(folder, received):
    """After a kill, the journals must have the clock step, the EARLY inputs, and inputs whose results are unsent."""
    assert have_stepped(folder)
    unsent = json.dumps(reading(len(received["out/counter"]))).encode()
    assert any(unsent in path.read_bytes() for path in journals(folder, "counter")), "killed too late; try again"
    for name in "or_alarm", "counter", "csv", "retained":
        wanted = [m for m in [*STORED, *messages(EARLY)] if (m[0] == "plant") != (name == "retained")]
        # The first snapshot of a standby can already contain the STORED messages.
        contents = [b"".join(record for _, record in replayed_records(path)) for path in journals(folder, name)]
        assert any(all(json.dumps(fields).encode() in content for _, fields in wanted) for content in contents), name


def extend(scenario, group, received):
    """Adds the remaining inputs and results to a scenario. `received` has the outputs from before the stop."""
    received = {topic: found for topic, found in received.items() if topic[4:] in RULES}
    from_backup = without(outputs([*EARLY, *AFTER]), outputs(EARLY, is_restarted=False))
    del from_backup["out/lossy"]  # The window ends in the gap of a restore.
    return scenario | {
        "queued": scenario["queued"] + inputs(QUEUED),
        "after": scenario["after"] + inputs(AFTER),
        "expected": scenario["expected"] | without(outputs(range(AFTER.stop)), received),
        "paused_rule": f"{group}/waiting",
        "expected_from_backup": from_backup,
    }
