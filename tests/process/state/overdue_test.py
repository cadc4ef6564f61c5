"""Tests `expires` on the outputs of timers that fire late. A second sink without `expires` receives every output."""
import contextlib
import time

import pytest

from tests.harness.broker import Bridge
from tests.harness.cli import perun
from tests.harness.preload import rewindable_clock
from tests.harness.process import wait_until
from tests.harness.stateful import pair, placement_of, wait_in_sync, wait_moved
from tests.process.state.clock_test import ECHO, metric, now_ms, running

TIMER_MS, EXPIRES_MS = 3000, 5000
OVERDUE = {
    "timer": f"timer({TIMER_MS}ms)",
    "delay": f"In.delay({TIMER_MS}ms)",
    "window": f'In.window({TIMER_MS}ms, align: "first").aggregate(c: count())',
}
POSTPONED = {"debounce": f"In.debounce({TIMER_MS}ms)", "alarm": f"In.alarm(when: n > 0, for: {TIMER_MS}ms)"}


def program(timers, connector="mq", source=""):
    return ECHO % source + "".join(
        f'stream {name.title()} = {timer}.emit(n: "{name}", at: to_int(now())).to(mq, topic: "out/all")\n'
        f'    .to({connector}, topic: "out/fresh", expires: {EXPIRES_MS}ms)\n'
        for name, timer in timers.items()
    )


def outlast_timers():
    """Returns the due times in this wait whose outputs have expired by its end."""
    from_ms = now_ms()
    time.sleep((TIMER_MS + EXPIRES_MS) / 1000 + 0.1)
    return range(from_ms, now_ms() - EXPIRES_MS)


def check_outputs(device, worker, stale):
    for name in OVERDUE:
        device.wait("all", name)
    resumed_ms = now_ms()
    wait_until(lambda: any(o["at"] > resumed_ms for o in device.outputs("fresh")), 60, "a new output")
    assert any(o["at"] in stale for o in device.outputs("all"))
    assert [o for o in device.outputs("fresh") if o["at"] in stale] == []

    def count_skipped():
        return len(device.outputs("all")) - len(device.outputs("fresh"))

    # An output that arrived just before a crash can also expire, because its delivery was not yet logged.
    wait_until(lambda: metric(worker, "outputs_expired_total") >= count_skipped() > 0, 30, "the count")


@pytest.mark.parametrize("fault", ["stop", "crash", "pause"])
def test_overdue_outputs_expire_and_postponed_ones_do_not(fault):
    with running(program(OVERDUE | POSTPONED)) as (cluster, worker, device):
        interrupt, resume = {
            "stop": (lambda: worker.process.terminate(60), worker.start),
            "crash": (worker.kill, worker.start),
            "pause": (lambda: perun(cluster, "pause", "g"), lambda: perun(cluster, "resume", "g")),
        }[fault]
        device.send(1)
        interrupt()
        stale = outlast_timers()
        resume()
        check_outputs(device, worker, stale)
        # A paused pipeline keeps listening, so a pause postpones nothing.
        for name in POSTPONED:
            device.wait("all" if fault == "pause" else "fresh", name)


def test_the_alarm_of_an_overdue_result_does_not_expire():
    alarms = {"hot": 'Window.alarm(when: n == "window")', "late": 'Delay.alarm(when: n == "delay")'}
    # The stream Copy receives the window's result after the alarm, and its output must still expire.
    with running(program(OVERDUE | alarms | {"copy": "Window"})) as (_, worker, device):
        device.send(1)
        worker.process.terminate(60)
        stale = outlast_timers()
        worker.start()
        for name in alarms:
            device.wait("fresh", name)
        resumed_ms = now_ms()
        wait_until(lambda: any(o["at"] > resumed_ms for o in device.outputs("fresh")), 60, "a new output")
        assert {o["n"] for o in device.outputs("fresh") if o["at"] in stale} <= set(alarms)


def test_a_standby_computes_the_same_deadlines():
    with running(program({"delay": OVERDUE["delay"]}), workers=2) as (
        cluster,
        _,
        device,
    ), contextlib.ExitStack() as stack:
        link = Bridge(cluster.broker.port).open()
        stack.callback(link.cut)
        cluster.add_mqtt_connector("far", port=str(link.port))
        spec = {"pipelines": [{"name": "p", "source": program(OVERDUE, "far")}]}
        assert cluster.api().put("pipeline-groups/g?wait=9", spec).status == 200
        wait_in_sync(cluster)
        link.cut()
        device.send(1)
        nodes = [*cluster.coordinators, *cluster.workers]
        for node in nodes:
            node.process.freeze()
        stale = outlast_timers()
        for node in reversed(nodes):
            node.process.thaw()
        device.wait("all", "delay")
        primary, _ = pair(cluster)
        primary.kill()
        link.open()
        wait_moved(cluster, primary.id)
        check_outputs(device, cluster.worker(placement_of(cluster)[0]), stale)


@pytest.mark.parametrize("step_s", [-2 * 86400, 2 * 86400])
def test_a_window_that_a_clock_step_closes_is_not_overdue(tmp_path, step_s):
    trigger, rule = tmp_path / "step", program({"window": "In.window(1d).aggregate(c: count())"})
    with running(rule, env=rewindable_clock(trigger, step_s)) as (_, _, device):
        device.send(1)
        trigger.touch()
        device.send(2)
        device.wait("fresh", "window")


def test_a_timer_that_was_due_by_the_old_clock_expires_by_the_new_one(tmp_path):
    trigger, step_ms = tmp_path / "step", 7_200_000
    with running(program({"timer": "timer(200ms)"}), env=rewindable_clock(trigger, -step_ms // 1000)) as made:
        _, worker, device = made
        device.wait("fresh", "timer")
        worker.process.freeze()
        trigger.touch()
        stale = range(now_ms() + 200, now_ms() + step_ms // 2)
        time.sleep(2)
        worker.process.thaw()
        wait_until(lambda: any(o["at"] >= stale.stop for o in device.outputs("fresh")), 60, "a new output")
        assert any(o["at"] in stale for o in device.outputs("all"))
        assert [o for o in device.outputs("fresh") if o["at"] in stale] == []


def test_a_jump_of_the_watermark_expires_nothing():
    with running(
        program(
            {"window": "In.window(1m).aggregate(c: count())"}, source=", time: ts, allowed_lateness: 0s, idle: null"
        )
    ) as (_, _, device):
        device.send(1, ts=now_ms() - 3_600_000)
        device.send(2, ts=now_ms())
        device.wait("fresh", "window")
