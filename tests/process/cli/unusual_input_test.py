"""Unusual programs and bytes neither crash perun, nor blame another message, nor make a snapshot unreadable."""
import base64
import json
import subprocess

import pytest

from tests.harness.cluster import binary

START = ["--start", "2026-03-28T22:00:00Z"]
START_MS = 1774735200000
LAST_MOMENT = "9999-12-31T23:59:59.999Z"
LATIN_LINE = b"oven,id=caf\xe9 t=90 1600000000000000000"
IN = 'stream In = R.from(mq, topic: "in")\n'


def message(topic, at_s=0, **fields):
    """Returns a line of an event file. The topic is encoded in Latin-1."""
    return f"@{at_s}s >{topic} {json.dumps(fields) if fields else ''}".encode("latin-1")


def printed(payload):
    return "base64:" + base64.b64encode(payload).decode()


@pytest.fixture
def simulate(tmp_path):
    """Returns the outputs as "TOPIC PAYLOAD". They must be the same with restarts and a standby."""

    def run(source, messages, *flags):
        (tmp_path / "rule.vpl").write_text(source)
        outputs = set()
        for mode in [], ["--restart-every", "1"], ["--restart-every", "2", "--standby"]:
            command = [binary(), "simulate", tmp_path / "rule.vpl", "-", "--topic", *flags, *mode]
            done = subprocess.run(command, input=b"\n".join(messages) + b"\n", capture_output=True)
            assert done.returncode == 0, done.stderr.decode(errors="replace")
            outputs.add(done.stdout.decode())
        assert len(outputs) == 1
        return outputs.pop().replace("\t", " ").splitlines()

    return run


# ---- Bytes that are not UTF-8 ----


def test_devices_with_invalid_bytes_in_their_topics_stay_distinct(simulate):
    source = """stream S = R.from(mq, topic: "in/+").delay(1s).partition_by(topic(1)).window(1m).aggregate(n: count())
        .to(mq, topic: "out/${topic(1)}", payload: n)"""
    messages = [message(topic, v=1) for topic in ("in/\xe9", "in/\xe8", "in/\xe9", "in/\xc3\xa9\xc3")]
    assert simulate(source, messages) == ["out/%E9 2", "out/%E8 1", "out/é%C3 1"]


def test_an_empty_payload_deletes_the_row_of_an_invalid_topic(simulate):
    source = """stream Row = D.from(mq, topic: "row/+")
stream S = R.from(mq, topic: "in").lookup(Row, id).to(mq, topic: "out", payload: Row.v ?? 0)"""
    messages = [message("row/\xe9", id=1, v=1), message("row/\xe8", id=2, v=2), message("row/\xe9")]
    assert simulate(source, [*messages, message("in", id=1), message("in", id=2)]) == ["out 0", "out 2"]


@pytest.mark.parametrize("operator", ["", ".delay(1m)", ".debounce(1m)", ".window(1m)"])
def test_an_invalid_line_is_forwarded_unchanged(simulate, operator):
    source = f'stream S = P.from(mq, topic: "in", format: "influx"){operator}.to(mq, topic: "out", format: "influx")'
    assert simulate(source, [b">in " + LATIN_LINE]) == ["out " + printed(LATIN_LINE)]


def test_an_invalid_topic_is_escaped_in_computed_strings_and_composite_keys(simulate):
    source = """stream S = R.from(mq, topic: "in/+").partition_by([topic(1), id]).window(2)
        .aggregate(sites: collect("ü" + topic(1))).to(mq, topic: "out", payload: sites)"""
    messages = [message(topic, id=1) for topic in ("in/caf\xe9", "in/caf\xe8", "in/caf\xe9")]
    assert simulate(source, messages, "--end", "drop") == ['out ["ücaf%E9","ücaf%E9"]']


# ---- The memory limit of an evaluation ----


def test_an_injected_event_is_stored_after_earlier_streams_have_used_all_temporary_memory(simulate):
    """The chained streams fill the arena with ever shorter strings. `.print` passes the event on after a fault."""
    source = """fn fill(s):
    var joined = ""
    for i in 0..10000: joined := s + s
    return 0
stream S0 = R.from(mq, topic: "in")
"""
    for n, field in enumerate(["long"] * 5 + ["medium", "short"]):
        source += f"stream S{n + 1} = S{n}.print(fill({field}))\n"
    source += 'stream Delayed = S7.delay(1s).to(mq, topic: "out", payload: id)'
    event = b'R { id: 7, long: "%s", medium: "%s", short: "x" }' % (b"x" * 30000, b"x" * 100)
    assert simulate(source, [event]) == ["out 7"]


# ---- Values that are too deep ----


@pytest.mark.parametrize(
    "stream, prefix, depth_max",
    [
        ("Deep.alarm(when: v > 1, for: 1m)", "", 63),
        ("Deep.delay(1m)", "", 63),
        ("Deep.window(1m)", "", 63),
        ("Next.lookup(Deep, id)", "Deep.", 63),
        ("Next.lookup(Deep, id).delay(1m)", "Deep.", 62),
        ("Deep as a -> Next as b .within(1m).delay(1m)", "a.", 62),
        ("Deep+ as a -> Next as b .within(1m).delay(1m)", "a.", 61),
        ("join(Deep, Next).on(id).window(1m).delay(1m)", "Deep.", 62),
    ],
)
def test_only_the_field_that_is_too_deep_is_stored_as_null(simulate, stream, prefix, depth_max):
    source = f"""{IN}stream Deep = In.emit(id, v, x: parse(x))
stream Next = N.from(mq, topic: "next")
stream S = {stream}.to(mq, topic: "out", payload: [{prefix}v, {prefix}x is null])"""
    for depth in range(depth_max, 65):
        messages = [message("in", id=1, v=5, x="[" * depth + "]" * depth), message("next", id=1)]
        assert simulate(source, messages) == [f"out [5,{json.dumps(depth > depth_max)}]"], depth


@pytest.mark.parametrize("operator", ["distinct", "changed"])
def test_a_deep_field_does_not_hide_the_other_fields_from_a_comparison(simulate, operator):
    source = f'{IN}stream S = In.emit(v, x: parse(x)).{operator}().to(mq, topic: "out", payload: v)'
    assert simulate(source, [message("in", v=v, x="[" * 64 + "]" * 64) for v in (1, 1, 2)]) == ["out 1", "out 2"]


def test_a_deep_value_does_not_remove_the_others_from_top(simulate):
    source = f'{IN}stream S = In.window(2).aggregate(xs: top(2, v, parse(x))).to(mq, topic: "out", payload: xs)'
    assert simulate(source, [message("in", v=1, x="[" * 64 + "]" * 64), message("in", v=2, x="7")]) == ["out [7,null]"]


# ---- Timers and dead letters ----


@pytest.mark.parametrize("element_time", ["n/a", START_MS - 3600000], ids=["invalid", "late"])
@pytest.mark.parametrize("is_valid", [True, False])
def test_a_delayed_element_does_not_blame_the_next_message(simulate, element_time, is_valid):
    source = """stream In = R.from(mq, topic: "in", time: ts, allowed_lateness: 0s, idle: 1m, dead_letter: "dead")
stream S = In.delay(5m).unnest(parts, time: at).window(1m).aggregate(n: count()).to(mq, topic: "out")"""
    second = {"ts": START_MS + 3600000} if is_valid else {"n": 2}
    messages = [message("in", ts=START_MS, parts=[{"at": element_time}]), message("in", 3600, **second)]
    assert simulate(source, messages, *START) == ([] if is_valid else ['dead {"n": 2}'])


def test_a_delayed_result_does_not_postpone_the_watermark_of_the_next_message(simulate):
    source = """stream In = R.from(mq, topic: "in", time: ts, allowed_lateness: 0s, idle: 5s).to(mq, topic: "copy", payload: v)
stream S = In.window(1m).aggregate(n: count()).delay(20s).to(mq, topic: "out", payload: n)"""
    # The unmatched message lets the window close between two inputs.
    messages = [message("in", 30, ts=START_MS, v=1), message("other", 95, v=0)]
    messages.append(message("in", 95, ts=START_MS + 95000, v=2))
    assert simulate(source, messages, *START) == ["copy 1", "out 1", "copy 2", "out 1"]


# ---- Unusual programs ----


@pytest.mark.parametrize("time", ["", ", time: ts"])
def test_a_deployed_window_after_an_aggregate_delays_its_results(simulate, single, tmp_path, time):
    """Such a rule is refused unless it is already deployed, so each simulation starts from a checkpoint."""
    source = f"""stream S = R.from(mq, topic: "in"{time}).aggregate(kw: time_avg(kw))%s
        .to(mq, topic: "out", payload: kw ?? 0)"""
    single.add_mqtt_connector()
    single.deploy("g", {"p": source % ""})
    checkpoint = single.api().post("pipelines/g/p/checkpoint")
    checkpoint.require_success()
    (tmp_path / "state.json").write_bytes(checkpoint.body)
    flags = ["--state", tmp_path / "state.json", "--start", "2100-01-01T00:00:00Z"]
    messages = [message("in", s, ts=4102444800000 + 1000 * s, kw=s) for s in (1, 2)]
    undelayed = simulate(source % "", messages, *flags)
    assert len(undelayed) == 2
    for window, copies in ("1m", 1), ("1m, keep: 5m", 1), ("1m, sliding: 30s", 2), ("1m, early: 30s", 2):
        assert simulate(source % f".window({window})", messages, *flags) == undelayed * copies, window


@pytest.mark.parametrize("key", ["key", "[id, key]"])
def test_a_partition_key_named_key_is_expanded_once(simulate, key):
    source = f'event R: id: int\n{IN}stream S = In.emit(*, x: 1).partition_by({key}).to(mq, topic: "out/${{key}}")'
    assert simulate(source, [message("in", id=1)]) == []


@pytest.mark.parametrize("kind", ["http", "alertmanager"])
def test_a_sink_as_a_source_gets_a_warning(simulate, kind):
    source = f"""connector web = {kind}(url: "http://localhost")
stream S = R.from(web, topic: "in/+").to(mq, topic: "out", payload: v)"""
    done = subprocess.run([binary(), "check", "-"], input=source, capture_output=True, text=True, check=True)
    assert "W032" in done.stdout + done.stderr
    assert simulate(source, [message("in/a", v=1)]) == ["out 1"]


@pytest.mark.parametrize("sink", ["", ', format: "influx"'])
def test_the_unused_clock_of_a_standby_is_not_compared(simulate, sink):
    source = f'stream S = R.from(mq, topic: "in", time: ts, idle: 2m).to(mq, topic: "out"{sink})'
    messages = [message("in", at_s, ts=START_MS + n) for n, at_s in enumerate([0, 60, 3600])]
    assert len(simulate(source, messages, *START)) == 3


# ---- Times after the year 9999 ----


def test_a_row_is_deleted_after_the_budget_has_forced_the_watermark_to_the_last_valid_time(simulate):
    source = """stream Row = D.from(mq, topic: "row", time: ts)
stream S = R.from(mq, topic: "in", time: ts, idle: 1m, allowed_lateness: 10s).lookup(Row, id)
    .to(mq, topic: "out", payload: id)"""
    messages = [message("row", id=1, ts=START_MS), *[message("in", id=1, ts=LAST_MOMENT)] * 20, message("row")]
    assert simulate(source, messages, "--state-budget", "1KiB") == ["out 1"] * 20


def test_the_virtual_clock_can_pass_the_last_valid_time(simulate):
    source = f'{IN}stream S = In.aggregate(n: count()).to(mq, topic: "out", payload: n)'
    assert simulate(source, [message("in", s, v=1) for s in (0, 1)], "--start", LAST_MOMENT) == ["out 1", "out 2"]
