"""Tests how running pipelines treat outages, clock steps and late events."""
import contextlib
import json
import re
import time

import paho.mqtt.client as mqtt
import pytest

from tests.harness.cluster import Cluster
from tests.harness.load import new_client
from tests.harness.postgres import Postgres
from tests.harness.preload import move_clock, rewindable_clock, set_clock
from tests.harness.process import wait_until
from tests.harness.stateful import placement_field, placement_of, wait_in_sync, wait_moved

ECHO = """stream In = R.from(mq, topic: "in"%s)
stream Echo = In.emit(n, at: to_int(now())).to(mq, topic: "out/echo", qos: 1)
"""
SILENCE_MS = 2500
SILENCE = ECHO % "" + f'stream Off = In.debounce({SILENCE_MS}ms).emit(n, at: to_int(now())).to(mq, topic: "out/off")'
COUNTS = 'stream N = In.window(200ms).aggregate(n: sum(n), at: to_int(window_end())).to(mq, topic: "out/n")\n'


def now_ms():
    return int(time.time() * 1000)


class Device:
    """Publishes inputs and collects the distinct outputs."""

    def __init__(self, broker):
        self.messages, subscriptions = [], []
        self.client = new_client("test-device", clean=None, protocol=mqtt.MQTTv5)
        self.client.on_message = lambda _client, _data, message: self.messages.append(message)
        self.client.on_subscribe = lambda *_: subscriptions.append(True)
        self.client.connect(broker.host, broker.port)
        self.client.subscribe("out/#", 1)
        self.client.loop_start()
        wait_until(lambda: subscriptions, 30, "the subscription")

    def outputs(self, name):
        return [json.loads(p) for p in dict.fromkeys(m.payload for m in self.messages if m.topic == f"out/{name}")]

    def wait(self, name, n):
        """Returns the time of the output with the number `n`."""
        return wait_until(lambda: [o["at"] for o in self.outputs(name) if o["n"] == n], 60, f"{name} {n}")[0]

    def send(self, n, **fields):
        """Returns the time that the pipeline assigned to the event."""
        self.client.publish("in", json.dumps({"n": n, **fields}), qos=1)
        return self.wait("echo", n)

    def close(self):
        self.client.disconnect()
        self.client.loop_stop()


@contextlib.contextmanager
def running(source, client="native", workers=1, env=None):
    with Cluster(coordinators=1, workers=workers, env=env) as cluster:
        cluster.add_mqtt_connector(client=client)
        cluster.add_mqtt_connector("other", client=client, keepalive="33")
        cluster.deploy("g", {"p": source})
        if workers > 1:
            wait_in_sync(cluster)
        with contextlib.closing(Device(cluster.broker)) as device:
            yield cluster, cluster.worker(placement_of(cluster)[0]), device


def metric(worker, name):
    return float(re.search(rf"^perun_pipeline_{name}{{.*}} (\S+)$", worker.api.get("/metrics").body.decode(), re.M)[1])


def assert_timer_was_paused(device, sent_ms, paused_ms, resumed_ms):
    """Compares the pipeline's own timestamps. On a stalled machine, the timer may be due before the outage."""
    due_ms, remaining_ms = device.wait("off", 1), sent_ms + SILENCE_MS - paused_ms
    assert remaining_ms <= 0 or due_ms >= resumed_ms + remaining_ms
    assert len(device.outputs("off")) == 1


@pytest.mark.parametrize("stop", ["kill", "terminate"])
def test_downtime_is_not_silence(stop):
    with running(SILENCE) as (_, worker, device):
        sent_ms = device.send(1)
        if stop == "kill":
            worker.kill()
        else:
            worker.process.terminate(60)
        paused_ms = now_ms()
        time.sleep(0.2)
        resumed_ms = now_ms()
        worker.start()
        assert_timer_was_paused(device, sent_ms, paused_ms, resumed_ms)


def test_a_hung_broker_is_not_silence_and_the_standby_agrees():
    with running(SILENCE, workers=2) as (cluster, worker, device):
        sent_ms = device.send(1)
        cluster.broker.process.freeze()
        paused_ms = now_ms() + 2000
        wait_until(lambda: metric(worker, "sources_not_listening") == 1, 30, "the pause")
        assert "connector=mq" in worker.process.wait_line("listening_paused")
        resumed_ms = now_ms()
        cluster.broker.process.thaw()
        assert_timer_was_paused(device, sent_ms, paused_ms, resumed_ms)
        device.send(2)  # This output waits until the standby has compared the previous one.
        assert metric(worker, "state_diverged_total") == 0
        worker.kill()
        device.wait("off", 2)
        assert [output["n"] for output in device.outputs("off")] == [1, 2]
        assert cluster.events_of("state_lost") == []


def test_clock_steps_keep_windows_and_timeouts_running_across_a_takeover(tmp_path):
    trigger, hour_ms = tmp_path / "ahead", 3_600_000
    source = ECHO % "" + COUNTS + 'stream Off = In.debounce(1h).to(mq, topic: "out/off")'
    with running(source, workers=2, env=rewindable_clock(trigger, -7200)) as (cluster, worker, device):

        def hours_ahead(n):
            return [round((at - now_ms()) / hour_ms) for at in (device.send(n), device.wait("n", n))]

        assert hours_ahead(1) == [0, 0]
        trigger.touch()
        assert hours_ahead(2) == [2, 2]
        trigger.unlink()
        assert hours_ahead(3) == [0, 0]
        trigger.touch()
        assert hours_ahead(4) == [2, 2]
        assert (metric(worker, "clock_steps_total"), metric(worker, "state_diverged_total")) == (3, 0)
        standby = cluster.worker(wait_in_sync(cluster))
        worker.process.freeze()
        trigger.unlink()
        worker.kill()
        wait_moved(cluster, worker.id)
        assert hours_ahead(5) == [0, 0]
        assert "by_ms=-7" in standby.process.wait_line("clock_stepped")
        assert device.outputs("off") == []


def schedule(name, topic=None):
    """Returns a rule that sends a command at 06:00. With `topic`, it also counts the inputs of each day."""
    source = f"""stream Daily = timer(1d, at: "06:00", zone: "UTC")
        .to(mq, topic: "out/{name}", payload: {{at: to_int(event_time())}}, expires: 10m)\n"""
    counts = f"""stream N = R.from(mq, topic: "{topic}").window(1d).aggregate(n: count(), at: to_int(window_end()))
        .emit(rule: "{name}", n, at).to(mq, topic: "out/n")\n"""
    return source + counts * bool(topic)


def test_rules_without_inputs_follow_clock_steps(tmp_path):
    trigger, day_s, lead_s = tmp_path / "clock", 86400, 5
    six_s = int(time.time()) // day_s * day_s + 6 * 3600
    rules = {"p": schedule("p"), "a": schedule("a", "in") + ECHO % "", "b": schedule("b", "in")}
    set_clock(trigger, six_s - 7200)
    with Cluster(coordinators=1, workers=2, env=rewindable_clock(trigger, 0)) as cluster:
        cluster.add_mqtt_connector()
        cluster.deploy("g", rules)
        cluster.wait_standbys("g")
        feeds = placement_field(cluster, "feed_id")
        assert feeds["a"] == feeds["b"] != feeds["p"]
        device, expected = Device(cluster.broker), []

        def step_before_six(day):
            set_clock(trigger, six_s + day * day_s - lead_s)
            expected.append({"at": (six_s + day * day_s) * 1000})
            wait_until(lambda: all(len(device.outputs(name)) >= len(expected) for name in rules), 30, "the commands")
            assert all(device.outputs(name) == expected for name in rules)

        def read_journals():
            return {path: path.read_bytes() for path in cluster.folder.rglob("*.journal")}

        def are_journals_idle():
            before = read_journals()
            time.sleep(2)  # The clock is checked twice meanwhile.
            return before and read_journals() == before

        with contextlib.closing(device):
            device.send(1)
            step_before_six(day=1)
            step_before_six(day=0)
            wait_until(are_journals_idle, 30, "the journals to stay unchanged")
            cluster.wait_standbys("g")
            primary = cluster.worker(placement_of(cluster)[0])
            assert (metric(primary, "clock_steps_total"), metric(primary, "state_diverged_total")) == (2, 0)
            set_clock(trigger, six_s + day_s + 7200)  # The command of that day has expired.
            primary.kill()
            wait_until(lambda: primary.id not in {w for w, _ in cluster.placements().values()}, 30, "the takeover")
            cluster.wait_running()
            step_before_six(day=2)
            assert sorted((o["rule"], o["n"]) for o in device.outputs("n")) == [("a", 1), ("b", 1)]


def test_a_step_over_a_schedule_sends_the_commands_that_have_not_expired(tmp_path):
    trigger, day_s = tmp_path / "clock", 86400
    six_s = int(time.time()) // day_s * day_s + 6 * 3600
    rule = "".join(
        f"""stream {name} = timer(1d, at: "{at}", zone: "UTC")
            .to(mq, topic: "out/p", payload: {{at: to_int(event_time())}}{expires})\n"""
        for name, at, expires in [("Late", "06:02", ", expires: null"), ("Fresh", "06:00", ", expires: 10m")]
    )
    set_clock(trigger, six_s - 7200)
    with Cluster(coordinators=1, workers=2, env=rewindable_clock(trigger, 0)) as cluster:
        cluster.add_mqtt_connector()
        cluster.deploy("g", {"p": rule})
        cluster.wait_standbys("g")
        expected = []
        with contextlib.closing(Device(cluster.broker)) as device:

            def expect(*added_s):
                expected.extend({"at": (six_s + at_s) * 1000} for at_s in added_s)
                wait_until(lambda: len(device.outputs("p")) >= len(expected), 30, "the commands")
                assert device.outputs("p") == expected

            set_clock(trigger, six_s + 180)
            expect(0, 120)
            set_clock(trigger, six_s + 3 * day_s + 7200)
            expect(3 * day_s + 120)
            primary = cluster.worker(placement_of(cluster)[0])
            assert metric(primary, "state_diverged_total") == 0
            primary.process.terminate()
            wait_until(lambda: placement_of(cluster)[0] != primary.id, 30, "the takeover")
            cluster.wait_running()
            set_clock(trigger, six_s + 4 * day_s + 180)
            expect(4 * day_s, 4 * day_s + 120)
            cluster.api().post("pipeline-groups/g/pause").require_success()
            set_clock(trigger, six_s + 5 * day_s + 180)
            cluster.api().post("pipeline-groups/g/resume").require_success()
            expect(5 * day_s, 5 * day_s + 120)


@contextlib.contextmanager
def running_schedule(trigger, source, start_s, workers=2):
    set_clock(trigger, start_s)
    with Cluster(coordinators=1, workers=workers, env=rewindable_clock(trigger, 0)) as cluster:
        cluster.add_mqtt_connector()
        cluster.deploy("g", {"p": source})
        if workers > 1:
            cluster.wait_standbys("g")
        with contextlib.closing(Device(cluster.broker)) as device:
            yield cluster, cluster.worker(placement_of(cluster)[0]), device


def step_clock(worker, trigger, to_s):
    """Waits until the worker has applied the step."""
    steps = metric(worker, "clock_steps_total")
    set_clock(trigger, to_s)
    wait_until(lambda: metric(worker, "clock_steps_total") > steps, 30, "the step")


def days_of(device, name, count, first_s):
    """Waits for `count` commands, and returns their days. Repeated commands are included."""

    def read():
        return [json.loads(m.payload)["at"] // 86_400_000 for m in device.messages if m.topic == f"out/{name}"]

    wait_until(lambda: len(read()) >= count, 30, f"{count} commands")
    return [day - first_s // 86400 for day in read()]


@pytest.mark.parametrize("wait", ["delay(3s)", "window(2s).aggregate(n: count())"])
def test_a_command_that_waits_after_a_missed_time_expires_by_the_corrected_clock(tmp_path, wait):
    trigger, day_s = tmp_path / "clock", 86400
    six_s = int(time.time()) // day_s * day_s + 6 * 3600
    rule = f"""stream Daily = timer(1d, at: "06:00", zone: "UTC").{wait}
        .to(mq, topic: "out/p", payload: {{at: to_int(now())}}, expires: 10m)
        stream Other = timer(1d, at: "06:00", zone: "UTC").to(mq, topic: "out/other", expires: null)"""
    with running_schedule(trigger, rule, six_s - 7200) as (_, worker, device):
        step_clock(worker, trigger, six_s + 6 * 3600)
        time.sleep(4)  # The late command would be sent meanwhile.
        step_clock(worker, trigger, six_s + day_s + 180)
        assert days_of(device, "p", 1, six_s) == [1]
        step_clock(worker, trigger, six_s + 2 * day_s + 180)
        assert days_of(device, "p", 2, six_s) == [1, 2]
        assert metric(worker, "state_diverged_total") == 0


def test_a_step_over_a_schedule_keeps_pending_delays_and_sends_no_burst(tmp_path):
    trigger, day_s = tmp_path / "clock", 86400
    six_s = int(time.time()) // day_s * day_s + 6 * 3600
    sink = '.to(mq, topic: "out/%s", payload: {at: to_int(event_time())}, expires: null)\n'
    rule = schedule("on") + "stream Off = Daily.delay(30m)" + sink % "off" + "stream Tick = timer(1h)" + sink % "tick"
    with running_schedule(trigger, rule, six_s - 7200) as (_, worker, device):
        step_clock(worker, trigger, six_s + 10)
        step_clock(worker, trigger, six_s + day_s + 5 * 3600 + 600)
        step_clock(worker, trigger, six_s + 2 * day_s + 180)
        assert days_of(device, "on", 2, six_s) == [0, 2]
        assert days_of(device, "tick", 3, six_s) == [0, 1, 2]
        assert device.outputs("off") == []
        assert metric(worker, "state_diverged_total") == 0


def test_missed_times_fire_in_order_beside_inputs_and_a_faster_timer(tmp_path):
    trigger = tmp_path / "clock"
    six_s = int(time.time()) // 86400 * 86400 + 6 * 3600
    rule = ECHO % "" + "".join(
        f"""stream {name} = timer({arguments}).to(mq, topic: "out/v", payload: "{name}", expires: {expires})\n"""
        for name, arguments, expires in [
            ("Off", '1d, at: "06:30", zone: "UTC"', "null"),
            ("Beat", "1h", "null"),
            ("Stale", '1d, at: "06:10", zone: "UTC"', "10m"),
            ("On", '1d, at: "06:00", zone: "UTC"', "3h"),
        ]
    )
    with running_schedule(trigger, rule, six_s - 600) as (_, worker, device):
        step_clock(worker, trigger, six_s + 7320)
        device.send(1)
        assert [m.payload for m in device.messages if m.topic == "out/v"] == [b"On", b"Off", b"Beat"]


def test_a_step_ages_only_the_outputs_of_missed_times(tmp_path):
    trigger = tmp_path / "clock"
    six_s = int(time.time()) // 86400 * 86400 + 6 * 3600
    rule = (
        ECHO % ""
        + """stream Count = In.window(1h).aggregate(n: count()).to(mq, topic: "out/n", expires: 1m)
        stream Hourly = timer(1h).delay(6s)
        stream Stale = Hourly.to(mq, topic: "out/stale", expires: 1m)
        stream Always = Hourly.emit(at: to_int(event_time())).to(mq, topic: "out/always")"""
    )
    with running_schedule(trigger, rule, six_s - 600, workers=1) as (_, worker, device):
        device.send(1)
        step_clock(worker, trigger, six_s + 3000)
        assert [output["n"] for output in wait_until(lambda: device.outputs("n"), 30, "the count")] == [1]
        step_clock(worker, trigger, six_s + 6600)
        assert days_of(device, "always", 2, six_s) == [0, 0]
        assert device.outputs("stale") == []


def test_steps_below_a_second_add_up(tmp_path):
    trigger = tmp_path / "clock"
    six_s = int(time.time()) // 86400 * 86400 + 6 * 3600
    with running_schedule(trigger, schedule("p").replace("10m", "4s"), six_s - 30, workers=1) as (_, _, device):
        for _ in range(8):
            move_clock(trigger, 0.8)
            time.sleep(1.2)
        assert days_of(device, "p", 1, six_s) == [0]


def test_a_missed_time_waits_for_the_lookup_table(tmp_path):
    trigger = tmp_path / "clock"
    six_s = int(time.time()) // 86400 * 86400 + 6 * 3600
    rule = """stream Plan = Row.from(db, query: "SELECT 1 AS id, 7 AS level FROM pg_sleep(3)")
        stream Daily = timer(1d, at: "06:00", zone: "UTC").emit(id: 1).lookup(Plan, id)
            .to(mq, topic: "out/p", payload: {level: Plan.level}, expires: null)"""
    set_clock(trigger, six_s - 7200)
    with Postgres() as db, Cluster(coordinators=1, workers=1, env=rewindable_clock(trigger, 0)) as cluster:
        cluster.add_mqtt_connector()
        connector = {"name": "db", "connector_type": "postgres", "params": db.params(sslmode="disable")}
        cluster.api().post("connectors", connector).require_success()
        with contextlib.closing(Device(cluster.broker)) as device:
            group = {"name": "g", "pipelines": [{"name": "p", "source": rule}]}
            cluster.api().post("pipeline-groups", group).require_success()
            sleeping = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'PgSleep'"
            wait_until(lambda: db.sql(sleeping), 30, "the query")
            set_clock(trigger, six_s + 60)
            assert wait_until(lambda: device.outputs("p"), 30, "the command") == [{"level": 7}]


@pytest.mark.parametrize("is_reboot", [False, True])
def test_a_clock_that_returns_does_not_repeat_a_command(tmp_path, is_reboot):
    trigger, day_s = tmp_path / "clock", 86400
    six_s = int(time.time()) // day_s * day_s + 6 * 3600
    with running_schedule(trigger, schedule("p"), six_s - 7200, workers=1) as (cluster, worker, device):
        step_clock(worker, trigger, six_s + 60)
        assert days_of(device, "p", 1, six_s) == [0]
        if is_reboot:
            worker.process.terminate(60)
            set_clock(trigger, six_s - 3600)
            worker.start()
            worker.process.wait_line("the state was written by a clock that was ahead")
            cluster.wait_running()
            wait_until(lambda: metric(worker, "clock_steps_total") > 0, 30, "the step at the start")
        else:
            step_clock(worker, trigger, six_s - 3600)
        step_clock(worker, trigger, six_s + 120)
        step_clock(worker, trigger, six_s + day_s + 60)
        assert days_of(device, "p", 2, six_s) == [0, 1]


@pytest.mark.parametrize("client", ["native", "paho"])
def test_idle_sources_close_windows_and_late_inputs_become_one_dead_letter(client):
    """The second connection never delivers anything, so only its pings let the watermark advance."""
    source = ECHO % ', time: ts, time_unit: "ms", allowed_lateness: 0s, idle: 100ms, dead_letter: "out/dead"' + COUNTS
    source += 'stream Again = In.window(1s).aggregate(n: count())\nstream Q = Rare.from(other, topic: "q", time: ts)'
    with running(source, client) as (_, worker, device):
        sent_ms = device.send(1, ts=now_ms())
        assert device.wait("n", 1) == sent_ms // 200 * 200 + 200
        device.send(2, ts=sent_ms // 1000)
        device.client.publish("in", "{}", qos=1)
        wait_until(lambda: {} in device.outputs("dead"), 30, "the dead letters")
        letters = [m for m in device.messages if m.topic == "out/dead"]
        assert [dict(m.properties.UserProperty)["perun-reason"] for m in letters] == ["late", "no_time"]
        assert letters[0].payload.decode() == json.dumps({"n": 2, "ts": sent_ms // 1000})
        assert "last_topic=in" in worker.process.wait_line("events_late")
        assert "time_unit" in worker.process.wait_line("event_time_invalid")


def test_a_worker_with_a_clock_in_the_past_loses_nothing_and_rows_may_come_early(tmp_path):
    trigger, day_ms = tmp_path / "behind", 86_400_000
    source = """stream Price = P.from(mq, topic: "price", time: ts, idle: null).to(mq, topic: "out/price")
stream In = R.from(mq, topic: "in", time: ts, allowed_lateness: 0s, idle: null)
stream Echo = In.emit(n, at: ts).to(mq, topic: "out/echo")
stream Cost = In.lookup(Price, n).to(mq, topic: "out/cost")
stream N = In.window(1ms).aggregate(n: sum(n), at: to_int(window_start())).to(mq, topic: "out/n")"""
    with running(source, workers=2, env=rewindable_clock(trigger, 30 * 86400)) as (cluster, worker, device):
        device.client.publish("price", json.dumps({"n": 0, "ts": now_ms() + day_ms}), qos=1)
        times = [device.send(1, ts=now_ms())]
        assert len(device.outputs("price")) == 1
        trigger.touch()
        times += [device.send(n, ts=times[0] + n) for n in (2, 3)]
        worker.kill()
        wait_moved(cluster, worker.id)
        times.append(device.send(4, ts=times[0] + 4))
        trigger.unlink()
        device.send(5, ts=now_ms())
        device.wait("n", 4)
        assert [(output["n"], output["at"]) for output in device.outputs("n")] == list(enumerate(times, 1))
        assert '"price"' not in worker.process.wait_line("event_time_invalid")
