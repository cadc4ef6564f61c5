"""Provokes every condition of common/model/conditions.def, finds it in the API, the metrics and `perun doctor`, and sees
it clear. Many conditions take 10 s to appear, so the scenarios run concurrently."""
import contextlib
import http.server
import json
import re
import signal
import subprocess
import threading
import time
import traceback
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.harness.cluster import Broker, Cluster, Worker, binary
from tests.harness.kafka import MockKafka
from tests.harness.load import new_client
from tests.harness.logs import Record
from tests.harness.nats import JetStream
from tests.harness.payloads import sparkplug
from tests.harness.preload import failing_sync, faulty_sin, rewindable_clock, skipped_time, slow_disk, small_machine
from tests.harness.process import ROOT, Process, free_port, wait_until

TABLE, TEXT = (ROOT / "common/model/conditions.def").read_text(), r'\s+"([^"]*)"'
CONDITIONS = re.findall(rf"^X\(\w+,{TEXT}, (\w+), \w+,{TEXT},{TEXT},{TEXT}", TABLE, re.M)
SEVERITIES = {name: severity for name, severity, *_ in CONDITIONS}
# Scenarios refer to the rows of the table. Users see the name of the condition and the problem of the row.
ROWS = {name: (name, problem) for name, *_, problem in CONDITIONS} | {
    key: (condition.lower(), problem)
    for key, condition, _, problem in re.findall(rf"^CAUSE\(\w+,{TEXT}, (\w+), \w+,{TEXT},{TEXT}", TABLE, re.M)
}
INVALID_INPUTS = {"inputs_rejected", "inputs_late", "inputs_ahead", "inputs_mistyped"}  # A few are information.
LEVELS = {"FAILING": "critical", "DEGRADED": "warning", "INFO": "info"}
FROM, TO = 'stream S = E.from(mq, topic: "@/in")', '.to(mq, topic: "@/out")'
TIMED = (
    'stream S = E.from(mq, topic: "@/in", time: ts, allowed_lateness: 0s, idle: null).window(1s).aggregate(n: count())'
    + TO
)
COUNTS = FROM + ".window(1000).aggregate(n: count())" + TO
LOOKUP = f'stream Limits = Limit.from(mq, topic: "@/limit")\n{FROM}.lookup(Limits, k){TO}'
PATIENT = ["--ping-misses", "600"]  # A frozen worker stays connected.
SCENARIOS = []


def scenario(function):
    SCENARIOS.append(function)
    return function


class Rule(contextlib.ExitStack):
    """The pipeline of one scenario, and the servers that the scenario starts."""

    instance = "p"

    def __init__(self, cluster, name):
        super().__init__()
        self.cluster, self.name, self.path = cluster, name, f"pipeline-groups/{name}"
        self.port, self.client, self.declarations = cluster.broker.port, None, ""
        self.folder = cluster.folder / name
        self.folder.mkdir()
        self.raised, self.cleared, self.started = set(), set(), time.monotonic()

    def own_cluster(self, coordinators=1, **options):
        self.cluster = self.enter_context(Cluster(coordinators=coordinators, broker=False, **options))
        return self.cluster

    def add_worker(self, name, env):
        self.cluster.env = env
        flags = ["--ping-misses", "1000"]  # The worker stays connected when its clock skips a minute.
        worker = Worker(self.cluster, name, self.cluster.coordinators[0], flags)
        self.cluster.workers.append(worker.start())
        wait_until(lambda: worker.api.get("/readyz").status == 200, 60, "the worker")

    def own_broker(self, extra=""):
        broker = Broker(self.folder, extra=extra).start()
        self.callback(broker.stop)
        self.port = broker.port
        return broker

    def web_server(self, respond, params=""):
        """Declares the connector `web`. respond() returns the status of each response."""

        class Handler(http.server.BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def do_POST(self):
                self.rfile.read(int(self.headers["content-length"]))
                self.wfile.write(b"HTTP/1.1 %d X\r\ncontent-length: 9\r\n\r\nno bucket" % respond())

        server = self.enter_context(http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler))
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.callback(server.shutdown)
        url = f"http://127.0.0.1:{server.server_port}/"
        self.declarations = f'connector web = http(url: "{url}", timeout_ms: 120000{params})\n'

    def deploy(self, source, params="", runs=True, query="", **spec):
        connector = f'connector mq = mqtt(host: "127.0.0.1", port: {self.port}{params})\n'
        pipeline = {"name": "p", "source": connector + self.declarations + source.replace("@", self.name), **spec}
        response = self.cluster.api().put(f"{self.path}?wait=0&skip_check=true{query}", {"pipelines": [pipeline]})
        assert response.status < 300, response
        if runs:
            self.wait(lambda p: (p["status"], p["version"]) == ("Running", response.json["version"]), "the start")
        self.started = time.monotonic()

    def publish(self, *events, topic="in", qos=1):
        if not self.client:
            self.client = new_client(f"device-{self.name}")
            self.client.connect("127.0.0.1", self.port)
            self.client.loop_start()
            self.callback(self.client.loop_stop)
            self.callback(self.client.disconnect)
        payloads = [event if isinstance(event, (str, bytes)) else json.dumps(event) for event in events]
        [self.client.publish(f"{self.name}/{topic}", payload, qos) for payload in payloads][-1].wait_for_publish(60)

    def cli(self, *words):
        argv = [binary(), *words, "--server", self.cluster.alive()[0].url, "--timeout", "60"]
        return subprocess.run(argv, capture_output=True, text=True, timeout=120).stdout

    def placement(self):
        return self.cluster.api().get(self.path).json["placements"][0]

    def primary(self):
        return self.cluster.worker(self.placement()["worker_id"])

    def wait(self, check, what, meanwhile=lambda: None, timeout_s=60):
        def poll():
            meanwhile()
            placement = self.placement()
            if not check(placement):
                raise ValueError(
                    placement["status"], [(c["type"], c["count"], c["cause"]) for c in placement["conditions"]]
                )
            return placement

        return wait_until(poll, timeout_s, what, every=0.5)

    def wait_in_sync(self):
        self.wait(lambda p: p["status"] == "Running" and p["standby"]["in_sync"], "a standby")

    def expect(self, kind, cause="", count=None, severity=None, **options):
        name, problem = ROWS[kind]
        severity = severity or ("INFO" if kind in INVALID_INPUTS else SEVERITIES[name])

        def matches(c):
            is_same = (c["type"], c["problem"], c["severity"]) == (name, problem, severity.lower())
            return is_same and cause in (c["cause"] or "") and count in (None, c["count"])

        health = self.wait(lambda p: any(map(matches, p["conditions"])), kind, **options)["health"]
        print(f"{self.name}: {kind} {time.monotonic() - self.started:.1f} s after the deployment")
        assert severity == "INFO" or health in (severity.lower(), "failing")
        labels = f'type="{name}",severity="{severity.lower()}",group="{self.name}",pipeline="{self.instance}"'
        series = f"perun_cluster_condition{{{labels}}} 1"
        self.wait(lambda _: series in self.cluster.api().get("/metrics").body.decode(), series, **options)
        self.wait(lambda _: (name, problem, LEVELS[severity]) in self.findings(), f"doctor to report {kind}", **options)
        self.raised.add(kind)

    def findings(self):
        found = json.loads(self.cli("doctor", "-o", "json"))["findings"]
        subject = f"{self.name}/{self.instance}"
        return [(f["kind"], f["problem"], f["level"]) for f in found if subject in f["subjects"] and f["fix"]]

    def expect_cleared(self, *kinds, **options):
        def is_cleared(placement):
            return not {(c["type"], c["problem"]) for c in placement["conditions"]} & {ROWS[kind] for kind in kinds}

        self.wait(is_cleared, f"{kinds} to clear", **options)
        self.cleared |= self.raised & set(kinds)

    def acknowledge(self, kind):
        self.expect_cleared(kind, meanwhile=lambda: self.cli("acknowledge", self.name, "p", "--type", ROWS[kind][0]))

    def connector_conditions(self, kind):
        found = self.cluster.api().get("conditions").json["conditions"]
        return [c for c in found if c["type"] == kind and c["pipeline"] is None]

    def expect_drops(self, broker, count):
        """The drops belong to the connector, although it has only one pipeline."""

        def reported():
            return [(c["cause"], c["count"]) for c in self.connector_conditions("broker_drops")]

        wait_until(lambda: reported() == [(f"connector mq: 127.0.0.1:{broker.port}", count)], 60, "drops", every=0.5)
        assert "broker_drops" not in str(self.placement()) and not self.has_logged("type=broker_drops")

    def has_logged(self, text):
        lines = [line for worker in self.cluster.workers for line in worker.process.lines]
        return [line for line in lines if text in line and f"{self.name}/p" in line]

    def outlast_delays(self):
        """Waits for longer than any condition takes to appear."""
        with Rule(self.cluster, f"{self.name}_clock") as clock:
            for source in FROM + TO, FROM.replace("/in", "/other") + TO:
                clock.deploy(source)
                clock.expect("no_input")

    def assert_never_unhealthy(self):
        assert self.has_logged(" condition_raised ") == []
        assert self.placement()["health"] == "healthy"


@scenario
def quiet(rule):
    """A window stays open, a filter passes nothing, and a second source stays silent."""
    rule.deploy(f'{TIMED}\nstream Rare = F.from(mq, topic: "@/rare", time: ts).where(k > 1){TO}')
    rule.publish({"ts": 1700000000000})
    rule.expect("no_input", "quiet/rare")
    rule.publish({"ts": 1700000000000, "k": 0}, topic="rare")
    rule.expect_cleared("no_input")
    rule.assert_never_unhealthy()


@scenario
def paused(rule):
    rule.deploy(TIMED)
    assert rule.cluster.api().post(f"{rule.path}/pause").status == 200
    rule.publish(*[{"ts": 1700000000000}] * 50)
    rule.outlast_delays()
    rule.assert_never_unhealthy()


@scenario
def invalid(rule):
    rule.deploy(FROM + TO)
    rule.publish("{", "{", "{")
    rule.expect("inputs_rejected", "malformed_json on topic invalid/in", 3)
    rule.expect("no_input")  # It takes as long to appear as unusable inputs.
    rule.assert_never_unhealthy()
    rule.expect("inputs_unusable", meanwhile=lambda: rule.publish(*["{"] * 7))
    assert rule.cluster.api().post(f"{rule.path}/acknowledge?type=inputs_unusable").status == 400
    assert rule.cluster.api().post(f"{rule.path}/acknowledge?pipeline=other").status == 404
    rule.publish({})
    rule.expect_cleared("inputs_rejected", "inputs_unusable")


@scenario
def burst_of_wills(rule):
    """Devices that report only changes lose power together, and the broker publishes their wills."""
    rule.deploy(FROM + TO)
    rule.publish(*["offline"] * 12)
    rule.expect("inputs_rejected", count=12)
    rule.outlast_delays()
    rule.assert_never_unhealthy()


@scenario
def lasting_invalid(rule):
    rule.deploy(FROM + TO)
    rule.publish(*["{", {}] * 20)
    rule.expect("inputs_rejected")
    rule.assert_never_unhealthy()
    rule.expect("inputs_rejected", severity="DEGRADED", meanwhile=lambda: rule.publish("{", {}), timeout_s=180)
    rule.wait(lambda _: rule.has_logged("type=inputs_rejected"), "the warning", lambda: rule.publish("{", {}))


@scenario
def rejected_at_a_limit(rule):
    """Invalid inputs before and after the loss do not hide it."""
    rule.deploy(FROM + TO)
    rule.publish("{", {f"f{i}": i for i in range(1100)})
    rule.expect("inputs_rejected", "too_large", 2, severity="DEGRADED")
    rule.publish("{")
    rule.expect("inputs_rejected", "too_large", 3, severity="DEGRADED")


@scenario
def unrouted(rule):
    rule.deploy(FROM + TO)
    rule.publish({"event_type": "Other"})
    rule.expect("inputs_ignored", "type Other", severity="DEGRADED")
    worst = rule.placement()["conditions"][0]
    assert (worst["severity"], worst["alert"]) == ("degraded", "PerunInputsUnrouted")
    assert "type: null" in worst["fix"] and 'type: "event_type"' in worst["fix"]
    rule.deploy(FROM.replace(")", ', type: "event_type")') + TO)
    rule.expect_cleared("inputs_ignored")
    rule.publish({"event_type": "Other"})
    rule.expect("inputs_unrouted", "but received Other")
    rule.assert_never_unhealthy()
    rule.publish({"event_type": "E"})
    rule.expect_cleared("inputs_unrouted")


@scenario
def rare_type_and_optional_fields(rule):
    """The rare type and the optional fields resemble mistakes, but the rules are correct."""
    optional = "relay2 or accel_y > 1 or battery_low or error.code > 0 or (temp ?? temperature) > 9"
    rule.deploy(f'{FROM}.where({optional}){TO}\nstream Rare = Alarm.from(mq, topic: "@/in"){TO}')
    event = {"event_type": "E", "relay1": True, "accel_x": 0, "battery": 9, "status": {"code": 0}, "temperature": 1}
    rule.publish(*[event] * 120)
    rule.expect("field_missing", "stream S reads `relay2`")
    rule.expect("no_input", "stream Rare")
    rule.assert_never_unhealthy()
    complete = dict(event, relay2=False, accel_y=0, battery_low=False, error={"code": 0}, temp=1)
    rule.expect_cleared("field_missing", meanwhile=lambda: rule.publish(complete))


@scenario
def misspelled(rule):
    rule.deploy(f"{FROM}\nstream Hot = S.where(temprature > 30).window(9).aggregate(peak: max(power)){TO}")
    rule.publish(*[{"temperature": 40, "ENERGY": {"Power": 1}}] * 3)
    rule.expect("field_misspelled", "stream Hot reads `temprature`, but the events have `temperature`")
    rule.publish({"temprature": 40})
    rule.expect("field_misspelled", "`ENERGY.Power`")
    rule.publish({"power": 1})
    rule.expect_cleared("field_misspelled")
    rule.assert_never_unhealthy()


@scenario
def renamed_field(rule):
    rule.deploy(FROM + ".where(level < 20)" + TO)
    rule.publish(*[{"level": 50}] * 200, "{")
    rule.wait(lambda p: "inputs_rejected" in str(p["conditions"]), "a health check to see the inputs")
    cause = "stream S reads `level`, but the events have `Level`"
    rule.expect("field_mismatch", cause, meanwhile=lambda: rule.publish({"Level": 50}), timeout_s=180)
    rule.publish({"level": 50})
    rule.expect_cleared("field_mismatch")


@scenario
def renamed_during_a_crash(rule):
    """The rule is also edited afterwards. A damaged file is set aside, and deleting the rule removes the file."""
    cluster = rule.own_cluster(workers=1)
    worker = cluster.workers[0]
    file = cluster.folder / "perun-state" / worker.id / "field-history"
    worker.kill()
    file.write_bytes(b"damaged")
    worker.start()
    worker.process.wait_line("field_history_failed")
    rule.deploy(f"{FROM}.alarm(when: level < 20){TO}")
    assert file.with_suffix(".unreadable").read_bytes() == b"damaged"
    # The worker writes the file when the field appears, and again when it has become steady.
    rule.publish({"level": 50})
    first = wait_until(file.read_bytes, 60, "the field history", every=0.5)
    wait_until(lambda: rule.publish(*[{"level": 50}] * 64) or file.read_bytes() != first, 60, "its update", every=0.5)
    worker.kill()
    worker.start()
    rule.deploy(f"{FROM}.alarm(when: level < 30){TO}")
    rule.expect("field_mismatch", "stream S reads `level`", meanwhile=lambda: rule.publish({"depth": 5}), timeout_s=180)
    rule.deploy(f"{FROM}.alarm(when: depth < 30){TO}")
    rule.expect_cleared("field_mismatch")
    cluster.api().delete(rule.path).require_success()
    wait_until(lambda: not file.exists(), 60, "the removal of the field history", every=0.5)


@scenario
def stuck_alarm(rule):
    rule.deploy(f"{FROM}.partition_by(id).alarm(when: leak or smoke){TO}")
    for end in "removal", "edit":
        rule.publish({"id": 1, "smoke": True}, *[{"id": 1, "leak": False}] * 10)
        rule.expect("field_mismatch", "`when` is unknown for events without `smoke`")
        assert "?? false" in rule.placement()["conditions"][0]["fix"]
        if end == "removal":
            (alarm,) = rule.cluster.api().get(f"alarms?group={rule.name}").json["alarms"]
            rule.cluster.api().delete(f"alarms/{alarm['id']}").require_success()
        else:
            rule.deploy(f"{FROM}.partition_by(id).alarm(when: leak or (smoke ?? false)){TO}")
        rule.expect_cleared("field_mismatch")


@scenario
def silent_source(rule):
    rule.deploy(FROM + TO)
    for _ in range(40):  # A source is steady after 14 health checks with events.
        rule.publish({})
        time.sleep(0.5)
    rule.expect("source_silent", "silent_source/in", timeout_s=180)
    rule.publish({})
    rule.expect_cleared("source_silent")
    rule.assert_never_unhealthy()


@scenario
def one_machine(rule):
    """The rule is stateful, tests an empty table for null, and receives QoS 0 messages."""
    cluster = rule.own_cluster(workers=1)
    rule.deploy(LOOKUP.replace(TO, ".where(Limits is null).window(9).aggregate(n: count())" + TO))
    rule.publish({"k": 1}, qos=0)
    rule.wait(lambda _: "mq: devices publish at QoS 0" in rule.cli("doctor"), "the note")
    rule.expect("no_input", "stream Limits")  # It takes as long to appear as an empty table.
    rule.assert_never_unhealthy()
    assert cluster.api().get("conditions").json["health"] == "healthy"
    assert {f["level"] for f in json.loads(rule.cli("doctor", "-o", "json"))["findings"]} == {"info"}


@scenario
def no_key(rule):
    rule.deploy(FROM + ".partition_by(k).window(9).aggregate(n: count())" + TO)
    rule.publish(*[{"v": 50}] * 10)
    rule.expect("key_missing", "`k`")
    rule.publish({"v": "1", "k": 1})
    rule.expect_cleared("key_missing")
    rule.assert_never_unhealthy()


@scenario
def seconds_as_milliseconds(rule):
    rule.deploy(TIMED.replace("1s", "1h").replace("time: ts", 'time: ts, time_unit: "ms"'))
    rule.expect("watermark_stalled", "unit is probably wrong", meanwhile=lambda: rule.publish({"ts": int(time.time())}))


@scenario
def sloppy(rule):
    rule.own_broker()  # All pipelines of a broker share the note about QoS 0.
    rule.deploy(f"fn depth(n): if n < 1 then 0 else 1 + depth(n - 1)\n{FROM}.where(k > 1 and depth(k) > 0){TO}")
    rule.publish({"k": "hot"}, qos=0)  # Each condition lasts until another input succeeds.
    rule.expect("inputs_mistyped", "stream S, where", 2)  # An unknown operand does not end `and`.
    rule.publish({"k": 100000}, qos=0)
    rule.expect("evaluation_failed", count=1)
    rule.wait(lambda _: "sloppy/in" in str(rule.connector_conditions("loss_undetectable")), "the note about QoS 0")
    rule.publish({"k": 2})
    rule.expect_cleared("inputs_mistyped", "evaluation_failed")
    rule.wait(lambda _: "sloppy/in" not in str(rule.connector_conditions("loss_undetectable")), "the note to clear")
    rule.cleared.add("inputs_at_most_once")


@scenario
def stuck_clock(rule):
    rule.deploy(TIMED)
    rule.expect("watermark_stalled", "2023-11-14", meanwhile=lambda: rule.publish({"ts": 1700000000000}))
    rule.publish({"ts": 1700000100000}, {"ts": 1600000000000})
    rule.expect("inputs_late", "stuck_clock/in", 1)
    rule.publish({"ts": 1700000200000})
    rule.expect_cleared("watermark_stalled", "inputs_late")


@scenario
def delayed_elements(rule):
    """No input is late, but the window drops the element that a timer releases."""
    rule.deploy(TIMED.replace(".window", ".delay(1m).unnest(parts, time: at).window"))
    rule.publish({"ts": 1700000000000, "parts": [{"at": 1700000000000}]}, {"ts": 1700000100000})
    rule.expect("inputs_late", ".delay released them", 1)


@scenario
def wrong_clocks(rule):
    trigger = rule.folder / "ahead"
    trigger.touch()
    rule.own_cluster(workers=1, env=rewindable_clock(trigger, -7200))
    rule.deploy(TIMED)
    rule.publish({"ts": int(time.time()) + 4 * 3600})
    rule.expect("inputs_ahead", "wrong_clocks/in", 1)
    rule.publish({"ts": int(time.time()) + 3600})
    rule.expect_cleared("inputs_ahead")
    trigger.unlink()
    rule.expect("watermark_ahead", "the watermark is")
    rule.cli("reset-state", f"{rule.name}/p", "--yes")
    rule.expect_cleared("watermark_ahead")


@scenario
def rejecting_sink(rule):
    status = 400
    rule.web_server(lambda: status, ', reject_status: "400"')
    rule.deploy(FROM + ".to(web)")
    rule.publish({}, {})
    rule.expect("outputs_rejected", "400", 2)
    rule.expect("sink_failing", "400")
    status = 200
    rule.publish({})
    rule.expect_cleared("outputs_rejected", "sink_failing")
    rule.expect("outputs_lost", "400", 2)
    rule.acknowledge("outputs_lost")


def delay_responses(rule, seconds, kind):
    is_fast = threading.Event()

    def respond():
        is_fast.wait(seconds)
        return 200

    rule.web_server(respond)
    rule.callback(is_fast.set)
    rule.deploy(FROM + ".to(web)", feed="none")
    rule.publish(*[{}] * 200)
    rule.expect(kind, "connector web")
    is_fast.set()
    rule.expect_cleared("stalled", "falling_behind")


@scenario
def slow_sink(rule):
    delay_responses(rule, 0.3, "falling_behind")


@scenario
def hung_sink(rule):
    delay_responses(rule, None, "stalled")


@scenario
def unavailable_sink(rule):
    status = 503
    rule.web_server(lambda: status)
    rule.deploy(FROM + ".to(web)", feed="none")
    rule.publish({})
    rule.expect("sink_failing", "no bucket")
    status = 200
    rule.wait(lambda p: p["health"] == "healthy", "the recovery")


@scenario
def filling_buffer(rule):
    """Without a disk, the buffer has 64 MiB. At this rate it lasts less than the 15 minutes that raise buffer_full."""
    status = 503
    rule.web_server(lambda: status)
    rule.deploy(FROM + ".emit(pad, n: (prev(n) ?? 0) + 1).to(web)", state={"disk": "off"})
    rule.publish({})
    rule.expect("sink_backlog", "connector web is down: 1 output")
    rule.expect("buffer_full", "no bucket", meanwhile=lambda: rule.publish(*[{"pad": "x" * 100000}] * 4))
    assert "sink_backlog" not in [c["type"] for c in rule.placement()["conditions"]]
    status = 200
    rule.expect_cleared("sink_backlog", "buffer_full")


@scenario
def full_state(rule):
    source = FROM + ".partition_by(k).window(2).aggregate(pad: last(pad))" + TO
    rule.deploy(source, state={"budget": "1MiB"})
    rule.publish(*[{"k": k, "pad": "x" * 4000} for k in range(300)])
    rule.expect("state_at_limit")
    rule.expect("state_overflow")
    rule.deploy(source.replace("window(2)", "window(1h)"), query="&allow_state_reset=true")
    rule.expect_cleared("state_at_limit")
    rule.expect("state_changed", "the update changed S", 1)
    rule.acknowledge("state_changed")
    rule.expect("state_overflow")
    rule.acknowledge("state_overflow")


@scenario
def small_memory(rule):
    """The rule has its own feed, and its machine has no other limit than its memory."""

    def add_keys(first, count):
        rule.publish(*[{"k": k, "pad": "x" * 40000} for k in range(first, first + count)])

    meminfo = rule.folder / "meminfo"
    rule.own_cluster(workers=0)
    rule.add_worker("w1", small_machine(meminfo, 40))
    rule.deploy(FROM + ".partition_by(k).window(2).aggregate(pad: last(pad))" + TO)
    add_keys(0, 140)
    rule.expect("memory_low", "of its 40 MiB")
    add_keys(140, 200)
    rule.expect("memory_hold", "worker w1")
    small_machine(meminfo, 400)
    rule.expect_cleared("memory_low", "memory_hold")


@scenario
def keys_in_two_spellings(rule):
    """Each key reaches the replicas in both spellings, so the single instance that follows them gets some keys twice."""
    source = FROM + ".partition_by(k).aggregate(n: count())" + TO
    rule.deploy(source, replicas=2, partition_key="k")
    wait_until(
        lambda: all(p["status"] == "Running" for p in rule.cluster.placements_of(rule.name).values()),
        what="both replicas to subscribe",
    )
    rule.publish([{"k": spell(k)} for k in range(20) for spell in (int, str)])
    rule.deploy(source, query="&allow_duplicates=true")
    rule.expect("keys_collided", "S (line 2)")
    rule.acknowledge("keys_collided")


@scenario
def marked_keys(rule):
    """A key is rejected at the budget, so the running count of the next stream marks all of its keys."""
    source = FROM + ".partition_by(k).debounce(1s)\nstream T = S.partition_by(site).aggregate(n: count())" + TO
    rule.deploy(source, state={"budget": "64KiB"})
    rule.publish([{"k": k, "site": 1} for k in range(500)])
    rule.expect("results_incomplete", "stream T, aggregate: all keys are marked until the state is reset")
    rule.cli("reset-state", f"{rule.name}/p", "--yes")
    rule.expect_cleared("results_incomplete")


@scenario
def wrong_key_column(rule):
    """Neither an earlier table without rows nor a default for the row hides the mistake."""
    tables = 'stream Idle = I.from(mq, topic: "@/idle")\nstream Plan = P.from(mq, topic: "@/plan")\n'
    rule.deploy(f"{tables}{FROM}.lookup(Idle, k).lookup(Plan, key: k).where(Plan is null){TO}")
    rule.publish({"k": 1}, topic="plan")
    rule.expect("table_empty", "table `Plan` is empty, because no row had the key column `key`")
    assert "add `key` to the rows" in rule.cli("doctor", "-o", "json")
    rule.publish({"k": 1}, topic="idle")
    rule.publish({"key": 1}, topic="plan")
    rule.expect_cleared("table_empty")
    rule.assert_never_unhealthy()


@scenario
def empty_table(rule):
    rule.deploy(LOOKUP)
    rule.expect("table_empty", "Limits")
    rule.publish({"k": 1}, topic="limit")
    rule.expect_cleared("table_empty")
    rule.assert_never_unhealthy()


@scenario
def refused_load(rule):
    limited = free_port()
    rule.own_broker(f"listener {limited} 127.0.0.1\nmax_connections 2")
    rule.port, other = limited, new_client("other")
    other.connect("127.0.0.1", limited)
    rule.deploy(LOOKUP)
    rule.expect("table_incomplete", "connector mq")
    other.disconnect()
    rule.expect_cleared("table_incomplete")


@scenario
def no_worker(rule):
    rule.deploy(FROM + TO, runs=False, worker_selector={"zone": "none"})
    rule.expect("unplaced", "labels")
    rule.deploy(FROM + TO)
    rule.expect_cleared("unplaced")


@scenario
def misconfigured(rule):
    rule.deploy(FROM + TO, ', password: "env:PERUN_SECRET_UNSET"', runs=False)
    rule.expect("not_running", "PERUN_SECRET_UNSET")
    rule.deploy(FROM + TO)
    rule.expect_cleared("not_running")
    rule.deploy(FROM + TO, runs=False, worker_selector={"zone": "none"})
    rule.expect("update_blocked", "labels")
    rule.deploy(FROM + TO, runs=False)
    rule.expect_cleared("update_blocked")


@scenario
def abandoned_change(rule):
    rule.deploy(COUNTS)
    rule.deploy(COUNTS, ', password: "env:PERUN_SECRET_UNSET"', runs=False, query="&allow_duplicates=true", feed="f")
    rule.expect("reshard_abandoned", "PERUN_SECRET_UNSET", timeout_s=90)
    assert rule.placement()["status"] == "Running"
    rule.acknowledge("reshard_abandoned")


@scenario
def missing_secret(rule):
    cluster = Cluster(coordinators=1, workers=2, broker=False)
    for worker in cluster.workers:
        (rule.folder / worker.id).mkdir()
        (rule.folder / worker.id / "password").write_text("secret")
        worker.flags += ["--secrets-dir", rule.folder / worker.id]
    rule.cluster = rule.enter_context(cluster)
    rule.deploy(COUNTS, ', username: "u", password: "file:password"')
    rule.wait_in_sync()
    secret = rule.folder / rule.placement()["standby"]["worker_id"] / "password"
    secret.unlink()
    rule.expect("standby_blocked", "no file password")
    secret.write_text("secret")
    rule.expect_cleared("standby_blocked")


@scenario
def pending_deletion(rule):
    status, sent = [200], []
    rule.web_server(lambda: sent.append(status[0]) or sent[-1])
    rule.deploy(FROM + ".alarm(when: level < 10).to(web)")
    rule.publish({"level": 1})
    wait_until(lambda: sent, 60, "the alarm")
    status[0] = 503
    assert rule.cluster.api().delete(f"{rule.path}?wait=0").status < 300
    rule.expect("deleting")
    status[0] = 200
    wait_until(lambda: rule.cluster.api().get(rule.path).status == 404, 60, "the end of the deletion")
    rule.cleared.add("deleting")


@scenario
def split_state(rule):
    rule.instance, spec = "p#0", {"replicas": 2, "partition_key": "id"}
    counts = ".partition_by(id).window(1000).aggregate(n: count())" + TO
    rule.deploy(FROM + ".unnest(items)" + counts, **spec)
    rule.wait(lambda _: rule.cluster.api().get(rule.path).json["status"] == "running", "both replicas")
    rule.publish(*({"id": n, "items": [{"id": k} for k in range(8)]} for n in range(8)))
    rule.expect("state_split", "overrides the partition key `id`")
    rule.deploy(FROM + counts, query="&allow_state_reset=true", **spec)
    rule.expect_cleared("state_split")


@scenario
def replaced_broker(rule):
    broker = rule.own_broker("max_qos 1")
    rule.deploy(FROM.replace('in"', 'in", qos: 2') + TO)
    rule.expect("guarantee_weakened", "granted at-least-once")
    broker.process.terminate()
    rule.expect("connector_down", "refused")
    broker.config.write_text(broker.config.read_text().replace("max_qos 1", ""))
    broker.restart_empty()
    rule.expect("session_lost", count=1)
    rule.acknowledge("session_lost")
    rule.expect_cleared("connector_down", "guarantee_weakened")


@scenario
def frozen_broker(rule):
    broker = rule.own_broker()
    rule.deploy(TIMED, ", response_timeout_ms: 120000")
    rule.wait_in_sync()
    broker.process.freeze()
    rule.expect("listening_paused", "connector mq")
    broker.process.thaw()
    rule.expect_cleared("listening_paused")


@scenario
def small_queue(rule):
    (worker,) = rule.own_cluster(workers=1, coordinator_flags=PATIENT).workers
    broker = rule.own_broker("max_queued_messages 1000\nsys_interval 1\nlog_type all")
    rule.deploy(FROM + TO, ", inflight: 20")
    broker.process.wait_line("'$SYS/broker/publish/messages/dropped'")
    worker.process.freeze()
    rule.publish(*[{}] * 1100)
    worker.process.thaw()
    rule.expect_drops(broker, 1100 - 20 - 1000)
    rule.cluster.add_connector("mq", "mqtt", {"host": "127.0.0.1", "port": broker.port})
    assert "type: broker_drops" in rule.cli("describe", "connector", "mq")


@scenario
def drops_before_the_first_reading(rule):
    """Mosquitto's retained counter expires after a minute. Enabling the statistics late has the same effect."""
    (worker,) = rule.own_cluster(workers=1, coordinator_flags=PATIENT).workers
    broker = rule.own_broker("max_queued_messages 1000\nsys_interval 0")
    rule.deploy(FROM + TO, ", inflight: 20")
    rule.wait(lambda _: rule.connector_conditions("loss_undetectable"), "the note")
    worker.process.freeze()
    rule.publish(*[{}] * 1100)
    broker.config.write_text(broker.config.read_text().replace("sys_interval 0", "sys_interval 1"))
    broker.process.signal(signal.SIGHUP)
    worker.process.thaw()
    rule.expect_drops(broker, 1100 - 20 - 1000)


@scenario
def drops_of_several_pipelines(rule):
    other = Rule(rule.cluster, "second")
    cluster = other.cluster = rule.own_cluster(workers=1, coordinator_flags=PATIENT)
    broker = rule.own_broker("max_queued_messages 1000\nsys_interval 1\nlog_type all")
    other.port = broker.port
    for each in rule, other:
        each.deploy(FROM.replace("@", rule.name) + TO, ", inflight: 20")
    broker.process.wait_line("'$SYS/broker/publish/messages/dropped'")
    cluster.workers[0].process.freeze()
    rule.publish(*[{}] * 1100)
    cluster.workers[0].process.thaw()

    def reported():
        return [(c["connector"], c["count"], len(c["affected"])) for c in rule.connector_conditions("broker_drops")]

    wait_until(lambda: reported() == [("mq", 2 * (1100 - 20 - 1000), 2)], 60, "the connector's drops", every=0.5)
    assert cluster.api().get("conditions").json["health"] != "healthy"
    assert "broker_drops" not in str(rule.placement()["conditions"] + other.placement()["conditions"])
    assert 'type="broker_drops",severity="degraded",connector="mq"} 1' in cluster.api().get("/metrics").body.decode()
    assert rule.cli("doctor").count("mq: the broker dropped messages") == 1
    assert re.search(r"^- +broker_drops ", rule.cli("get", "conditions"), re.M)
    rule.wait(lambda _: not reported(), "the acknowledgement", meanwhile=lambda: other.cli("acknowledge", other.name))
    assert "broker_drops" not in str(cluster.api().get("conditions").json)
    rule.cleared.add("broker_drops")


@scenario
def broker_without_statistics(rule):
    rule.own_cluster(workers=1)
    rule.own_broker("sys_interval 0")
    rule.deploy(FROM + TO)
    rule.wait(lambda _: "mq: messages that the broker drops cannot be detected" in rule.cli("doctor"), "the note")
    assert rule.cluster.api().get("conditions").json["health"] == "healthy"
    rule.own_broker("sys_interval 1")
    rule.deploy(FROM + TO)
    rule.wait(lambda _: not rule.connector_conditions("loss_undetectable"), "the note to clear")
    rule.cleared.add("loss_undetectable")


@scenario
def mosquitto_without_recent_drops(rule):
    """Mosquitto's counter expires after a minute, but its version does not. The ACL has that effect at once."""
    (rule.folder / "acl").write_text("topic readwrite #\ntopic read $SYS/broker/version\n")
    rule.own_broker(f"acl_file {rule.folder}/acl")
    rule.deploy(FROM + TO)
    rule.outlast_delays()
    assert f"'group': '{rule.name}'" not in str(rule.connector_conditions("loss_undetectable"))


@scenario
def drops_without_a_worker(rule):
    """The second outage must not count the drops of the first one again."""
    (worker,) = rule.own_cluster(workers=1).workers
    broker = rule.own_broker("max_queued_messages 1000\nsys_interval 1")
    rule.deploy(FROM + ".where(k > 0)" + TO)
    counter = ["mosquitto_sub", "-p", str(broker.port), "-t", "$SYS/broker/publish/messages/dropped", "-C", "1"]
    for total in 70, 140:
        worker.kill()
        rule.wait(lambda p: p["health"] == "failing", "the loss of the worker")
        rule.publish(*[{"k": 0}] * 1070)
        wait_until(lambda: int(subprocess.check_output(counter)) == total, 60, "the broker's statistics", every=0.5)
        worker.start()
        rule.expect_drops(broker, total)


@scenario
def slow_redelivery(rule):
    """nats-server redelivers on a timer."""
    rule.port = free_port()
    (rule.folder / "nats.conf").write_text(
        f'server_name: n\nlisten: 127.0.0.1:{free_port()}\njetstream {{ store_dir: "store" }}\n'
        f'mqtt {{ listen: 127.0.0.1:{rule.port}, ack_wait: "1s" }}\n'
    )
    nats = Process("nats", ["nats-server", "-c", "nats.conf"], rule.folder, cwd=rule.folder).start()
    rule.callback(nats.stop)
    nats.wait_line("Server is ready")
    (worker,) = rule.own_cluster(workers=1, coordinator_flags=PATIENT).workers
    rule.deploy(COUNTS)
    worker.process.freeze()
    rule.publish({})
    time.sleep(3)  # Outlasts ack_wait.
    worker.process.thaw()
    rule.expect("late_redelivery")
    rule.acknowledge("late_redelivery")


@scenario
def slow_log_reader(rule):
    """The worker is frozen most of the time, so that the backlog costs little CPU."""
    log, cluster = rule.enter_context(JetStream(rule.folder)), rule.own_cluster(workers=1, coordinator_flags=PATIENT)

    def deploy(steps, on_data_loss="stop"):
        params = {**log.params(), "on_data_loss": on_data_loss, "timeout_ms": 60000}
        arguments = ", ".join(f'{name}: "{value}"' for name, value in params.items())
        rule.declarations = f"connector log = nats({arguments})\n"
        rule.declarations += f"fn spin(k):\n    var n = k\n    while n < {steps}:\n        n := n + 1\n    return n\n"
        rule.deploy(f'stream S = E.from(log, topic: "s.>").where(spin(k) < 0){TO}')

    def throttle(should_stop):
        while not should_stop.wait(0.03):
            cluster.workers[0].process.freeze()
            should_stop.wait(0.3)
            cluster.workers[0].process.thaw()

    log.create("s")
    deploy(20000)
    cluster.api().put("pipeline-groups/other", {"pipelines": [{"name": "p", "source": "stream S = E"}]})
    policy = {"min_workers": 1, "max_workers": 4, "up_threshold": 50, "down_threshold": 1, "cooldown_secs": 60}
    cluster.api().put("scaling-policy", policy).require_success()
    log.produce("s", [Record(b'{"k": 1}')] * 30000)
    with ThreadPoolExecutor() as pool, contextlib.ExitStack() as throttling:
        pool.submit(throttle, should_stop := threading.Event())
        throttling.callback(should_stop.set)
        rule.expect("consumer_lag", "records are unread")
        advice = cluster.api().get("scaling").json
    assert (advice["action"], advice["target_workers"], advice["lagging_pipelines"]) == ("scale_up", 2, 1)
    log.recreate("s")
    rule.expect("position_lost", "recreated")
    deploy(2, "continue")
    rule.expect_cleared("consumer_lag", "position_lost")
    rule.expect("position_reset", "recreated")
    rule.acknowledge("position_reset")


@scenario
def sparkplug_gap(rule):
    """Only the node `a` has a gap, uses aliases and is read completely. Its gap spans a failover."""

    def send(kind, node, seq, group="g", **metric):
        if kind == "NBIRTH":
            metric = {"name": "level", "alias": 1, "datatype": 3}
        _, payload = sparkplug("", {"int": 5, **metric}, seq=seq)
        rule.publish(payload, topic=f"spBv1.0/{group}/{kind}/{node}")

    rule.own_broker()
    rule.own_cluster(workers=2)
    rule.deploy(
        f'stream S = E.from(mq, topic: "@/spBv1.0/g/#", format: "sparkplug"){TO}\n'
        f'stream T = F.from(mq, topic: "@/spBv1.0/narrow/+/+", format: "sparkplug"){TO}'
    )
    rule.wait_in_sync()
    for group, node, seq, metric in (
        ("g", "by_name", 7, {"name": "level"}),
        ("g", "in_order", 1, {"alias": 1}),
        ("narrow", "n", 7, {"alias": 1}),
        ("g", "a", 1, {"alias": 1}),
    ):
        send("NBIRTH", node, 0, group)
        send("NDATA", node, seq, group, **metric)
    primary = rule.primary()
    primary.kill()
    send("NDATA", "a", 7, alias=1)
    rule.expect("aliases_unconfirmed", "node g/a have a gap")
    (found,) = [c for c in rule.placement()["conditions"] if c["type"] == "aliases_unconfirmed"]
    assert found["cause"].endswith("have a gap") and "set `rebirth: true`" in found["fix"]
    send("NBIRTH", "a", 0)
    rule.expect_cleared("aliases_unconfirmed")
    _, payload = sparkplug("", {"name": "bdSeq", "long": 0}, {"name": "level", "alias": 1, "datatype": 3}, seq=0)
    rule.publish(payload, topic="spBv1.0/g/NBIRTH/a")
    rule.publish(sparkplug("")[1], topic="spBv1.0/g/NDEATH/a")
    send("NDATA", "a", 1, alias=1)
    rule.expect("aliases_unconfirmed", "node g/a continue after an NDEATH")


@scenario
def added_partition(rule):
    log = rule.enter_context(MockKafka(rule.folder, brokers=1))
    log.create("s", partitions=2)
    rule.declarations = f'connector log = kafka(brokers: "{log.params()["brokers"]}")\n'
    counts = ".partition_by(message_key()).window(1000).aggregate(n: count())"
    rule.instance = "p#0"
    rule.deploy(f'stream S = E.from(log, topic: "s"){counts}{TO}', shards=2)
    log.add_partition("s")
    rule.expect("partitions_changed", "now has 3 partitions")
    rule.acknowledge("partitions_changed")


@scenario
def subject_without_shard(rule):
    log = rule.enter_context(JetStream(rule.folder, settings=""))
    log.create("s")
    rule.declarations = f'connector log = nats(servers: "{log.params()["servers"]}")\n'
    rule.deploy(source := f'stream S = E.from(log, topic: "s.>"){TO}', shards=["s.0.*"])
    log.produce("s", [Record(b"{}", partition=1)])
    rule.instance = "p#0"
    rule.expect("shard_missing", '"s.1.k"')
    rule.deploy(source, runs=False, shards=["s.0.*", "s.1.*"])
    rule.expect_cleared("shard_missing")


@scenario
def crash(rule):
    rule.own_cluster(workers=3, env=faulty_sin())
    rule.deploy(FROM + ".where(sin(x) > 0)" + TO)
    rule.publish({"x": 1})
    rule.expect("quarantined", "segmentation fault")
    rule.deploy(FROM + TO)
    rule.expect_cleared("quarantined")


@scenario
def lost_workers(rule):
    cluster = rule.own_cluster(workers=2, coordinator_flags=PATIENT, worker_flags=PATIENT)
    for worker in cluster.workers:
        worker.process.freeze()
    rule.deploy(COUNTS, runs=False)
    rule.expect("starting")
    primary = rule.primary()
    (standby,) = set(cluster.workers) - {primary}
    primary.process.thaw()
    rule.expect("standby_copying")
    standby.kill()
    rule.expect("standby_missing", "only one worker")
    rule.publish({})
    rule.wait(lambda p: p["has_state"], "state")
    primary.kill()
    standby.start()
    rule.expect("waiting_for_state", primary.id)
    rule.cli("release", rule.name, "p")
    primary.start()
    rule.wait_in_sync()
    rule.expect_cleared("starting", "standby_copying", "standby_missing", "waiting_for_state")
    rule.expect("state_lost", "empty state", 1)
    rule.acknowledge("state_lost")


@scenario
def broken_disk(rule):
    rule.own_cluster(workers=1)
    worker = rule.cluster.workers[0]
    worker.kill()
    rule.cluster.env = failing_sync(rule.folder)
    worker.start()
    wait_until(lambda: worker.api.get("/readyz").status == 200, what="the worker to restart")
    faults = [rule.folder / "fsync", rule.folder / "fdatasync"]
    for fault in faults:
        fault.touch()
    rule.deploy(COUNTS)
    rule.expect("journal_failed", "worker w1")
    for fault in faults:
        fault.unlink()
    rule.expect("no_input")
    rule.expect_cleared("journal_failed")


@scenario
def slow_syncs(rule):
    rule.own_cluster(workers=1, worker_flags=["--state-sync"])
    worker, log = rule.cluster.workers[0], rule.folder / "syncs"
    worker.kill()
    rule.cluster.env = slow_disk(1200, log)
    worker.start()
    wait_until(lambda: worker.api.get("/readyz").status == 200, what="the worker to restart")
    rule.deploy(COUNTS)
    log.touch()
    rule.expect("disk_slow", " s (worker w1)", meanwhile=lambda: rule.publish({}))
    log.unlink()
    rule.expect_cleared("disk_slow")


@scenario
def durable_loss(rule):
    """A loss and its acknowledgement survive a failover and a restart of all coordinators."""
    cluster = rule.own_cluster(coordinators=3, workers=2)

    def losses(coordinator):
        found = coordinator.api.get("conditions").json["conditions"]
        return [c for c in found if c["type"] == "inputs_lost"]

    def restart_and_expect(expected):
        for coordinator in cluster.coordinators:
            coordinator.kill()
        for coordinator in cluster.coordinators:
            coordinator.start()
        cluster.wait_leader()
        wait_until(lambda: [losses(c) for c in cluster.coordinators] == [expected] * 3, what="the same losses")

    rule.deploy(FROM.replace('in"', 'in", sequence: "n"') + TO)
    rule.publish({"n": 1}, {"n": 5})
    rule.expect("inputs_lost", "durable_loss/in", 3)
    before, primary = losses(cluster.coordinators[0]), rule.primary()
    primary.kill()
    rule.wait(lambda p: p["worker_id"] != primary.id and p["status"] == "Running", "the failover")
    restart_and_expect(before)
    rule.publish({"n": 6}, {"n": 9})
    rule.expect("inputs_lost", count=5)
    rule.acknowledge("inputs_lost")
    restart_and_expect([])
    rule.publish({"n": 11})
    rule.expect("inputs_lost", count=1)
    assert [event["why"] for event in cluster.events_of("conditions_acknowledged")] == ["inputs_lost (5)"]


def test_every_condition_appears_and_clears():
    def run(function):
        with Rule(cluster, function.__name__) as rule:
            function(rule)
        return rule.cleared

    with Cluster(coordinators=1, workers=2) as cluster, ThreadPoolExecutor(len(SCENARIOS)) as pool:
        runs = [pool.submit(run, function) for function in SCENARIOS]
    errors = ["".join(traceback.format_exception(run.exception())) for run in runs if run.exception()]
    assert not errors, "\n".join(errors)
    of_files = {row for row in ROWS if row.startswith("file_")}  # See tests/process/cli/run_test.py.
    # See tests/process/cluster/keys_test.py.
    of_files |= {row for row in ROWS if row.startswith("keys_") and row != "keys_collided"}
    of_files |= {"directory_moved"}  # See tests/process/cli/service_test.py.
    of_files |= {"restoring"}  # See tests/process/cli/quiet_site_test.py.
    of_upgrades = {"program_outdated"}  # See tests/process/cluster/outdated_program_test.py.
    assert set().union(*(run.result() for run in runs)) == set(ROWS) - of_files - of_upgrades


@pytest.fixture
def rule():
    """A rule on a cluster without workers."""
    with Cluster(coordinators=1, workers=0, coordinator_flags=PATIENT) as cluster, Rule(cluster, "g") as running:
        yield running


def test_the_note_about_qos_0_stays_acknowledged_after_failovers():
    def notes():
        return [c["cause"] for c in rule.connector_conditions("loss_undetectable") if "QoS 0" in c["problem"]]

    def publish():
        for each in rule, other:
            each.publish({}, qos=0)

    with Cluster(coordinators=3, workers=2) as cluster, Rule(cluster, "g") as rule, Rule(cluster, "h") as other:
        rule.deploy(COUNTS)
        rule.wait_in_sync()
        rule.wait(lambda _: notes(), "the note", publish)
        assert "connector mq: cleared loss_undetectable" in rule.cli("acknowledge", "g")
        cluster.wait_leader().kill()
        cluster.wait_leader()
        previous = rule.primary()
        previous.kill()
        rule.wait(lambda p: p["status"] == "Running" and p["worker_id"] != previous.name, "the failover")
        broker = other.own_broker()
        other.client = None
        other.deploy(COUNTS)
        # The note of a second broker is not acknowledged. It also shows that the worker has reported.
        rule.wait(lambda _: notes(), "the note of the other broker", publish)
        assert notes() == [f"connector mq: 127.0.0.1:{broker.port}, topic h/in"]


def test_two_refusals_are_critical_for_a_minute(rule):
    status, later = 400, rule.folder / "later"
    rule.add_worker("w1", skipped_time(later, 55))
    rule.web_server(lambda: status, ', reject_status: "400"')
    rule.deploy(FROM + ".to(web)")
    rule.publish({}, {})
    rule.expect("sink_failing", "400")
    later.touch()
    rule.expect_cleared("sink_failing")
    rule.expect("outputs_lost", "400", 2)
    rule.publish({})
    rule.expect("sink_failing", "400")
    status = 200
    rule.publish({})
    rule.expect_cleared("sink_failing")


def test_three_refusals_stay_critical(rule):
    later = rule.folder / "later"
    rule.add_worker("w1", skipped_time(later, 61))
    rule.web_server(lambda: 400, ', reject_status: "400"')
    rule.deploy(FROM + ".to(web)")
    rule.publish({}, {}, {})
    rule.expect("outputs_lost", "400", 3)
    rule.expect("sink_failing", "400")
    later.touch()
    rule.publish("invalid")
    rule.expect("inputs_rejected")  # The worker has checked its health since the jump.
    rule.expect("sink_failing", "400")


def test_a_standby_that_keeps_diverging_is_reported(rule):
    """The sine of a small number is 0 on only one of the workers."""

    def is_reported_in_sync(placement):
        fixes = [c["fix"] for c in placement["conditions"] if c["type"] == "standby_missing"]
        return (placement["standby"] or {}).get("in_sync") and any("round()" in fix for fix in fixes)

    rule.add_worker("w1", None)
    rule.add_worker("w2", faulty_sin())
    rule.deploy(FROM + ".aggregate(v: last(v)).emit(s: sin(v))" + TO)
    rule.wait_in_sync()
    cause = "keeps dropping out: the standby's outputs differ"
    rule.expect("standby_missing", cause, meanwhile=lambda: rule.publish({"v": 0.5}))
    rule.wait(is_reported_in_sync, "the condition of a standby that is in sync")
