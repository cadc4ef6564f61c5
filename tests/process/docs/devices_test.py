"""Runs examples/devices with simulated Tasmota, Shelly and Zigbee2MQTT devices on a Mosquitto with its defaults."""
import concurrent.futures
import contextlib
import json
import os
import re
import shutil
import signal
import subprocess
import threading
import time

from tests.harness.cluster import Broker, binary
from tests.harness.load import new_client
from tests.harness.process import ROOT, wait_until
from tests.harness.run_process import RunProcess
from tests.harness.webhook import Webhook

MINUTE_S = 1  # The length of a minute in the rules and the devices.


class Device:
    """Has a retained will at QoS 1, and publishes at QoS 0."""

    period = 5  # The minutes between reports.

    def __init__(self, port, name):
        self.port, self.name, self.client, self.is_off = port, name, None, threading.Event()

    def power_on(self):
        topic, online, offline = self.will()
        client, self.is_off = new_client(self.name), threading.Event()
        client.will_set(topic, offline, 1, True)

        def on_connect(*_):
            client.publish(topic, online, 0, True)
            self.start()

        self.client, client.on_connect = client, on_connect
        client.on_message = lambda _client, _data, message: self.respond(message.payload.decode())
        client.connect("127.0.0.1", self.port)
        client.loop_start()
        threading.Thread(target=self.keep_reporting, args=[self.is_off], daemon=True).start()

    def power_off(self):
        self.is_off.set()
        if self.client is not None:
            self.client.disconnect()  # A broker without power publishes no will either.
            self.client.loop_stop()

    def keep_reporting(self, is_off):
        while not is_off.wait(self.period * MINUTE_S):
            self.report()

    def publish(self, topic, payload, **options):
        self.client.publish(topic, json.dumps(payload), **options)


class Tasmota(Device):
    power = None

    def will(self):
        return f"tele/{self.name}/LWT", "Online", "Offline"

    def start(self):
        self.client.subscribe(f"cmnd/{self.name}/#")
        self.client.publish(f"cmnd/{self.name}/POWER", "")
        self.publish(f"tele/{self.name}/INFO1", {"Info1": {"Module": "Generic"}})

    def report(self):
        sensor = {"DS18B20": {"Temperature": 8.6}} if self.name == "attic" else {"ENERGY": {"Total": 2.4, "Power": 9}}
        self.publish(f"tele/{self.name}/STATE", {"Uptime": "0T00:05:09", "POWER": "ON"})
        self.publish(f"tele/{self.name}/SENSOR", sensor)

    def respond(self, payload):
        self.power = payload or self.power


class Shelly(Device):
    period = 1

    def will(self):
        return f"{self.name}/online", "true", "false"

    def start(self):
        self.client.subscribe("shellies/command")

    def report(self):
        for change in {"aenergy": {"total": 90500.0}}, {"apower": 1980.2}:
            params = {"ts": time.time(), "switch:0": {"id": 0, **change}}
            self.publish(f"{self.name}/events/rpc", {"src": self.name, "method": "NotifyStatus", "params": params})

    def respond(self, payload):
        for prefix in ("shellies", self.name) if payload == "announce" else ():
            self.publish(f"{prefix}/announce", {"id": self.name, "gen": 2})


class Zigbee2Mqtt(Device):
    period = 1

    def __init__(self, port, name):
        super().__init__(port, name)
        self.states = dict.fromkeys(["lamp", "socket", "bathroom"], "online")

    def will(self):
        return "zigbee2mqtt/bridge/state", '{"state":"online"}', '{"state":"offline"}'

    def start(self):
        self.client.subscribe("zigbee2mqtt/bridge/request/health_check")
        self.publish("zigbee2mqtt/bridge/groups", [], retain=True)
        self.mark(**self.states)

    def mark(self, **states):
        self.states.update(states)
        for name, state in states.items():
            self.publish(f"zigbee2mqtt/{name}/availability", {"state": state}, qos=1, retain=True)

    def report(self):
        self.publish("zigbee2mqtt/bathroom", {"humidity": 82.4, "temperature": 23.1})
        self.publish("zigbee2mqtt/lamp", {"state": "ON", "brightness": 215})
        self.publish("zigbee2mqtt/bridge/logging", {"level": "info", "message": "MQTT publish"})

    def respond(self, _):
        self.publish("zigbee2mqtt/bridge/response/health_check", {"data": {"healthy": True}, "status": "ok"})


class Building:
    """The notifications go to a webhook, which outlives the broker."""

    def __init__(self, folder, stack):
        self.folder, self.broker, self.chat = folder / "site", Broker(folder), stack.enter_context(Webhook())
        self.broker.config.write_text(
            f"listener {self.broker.port} 127.0.0.1\nallow_anonymous true\npersistence true\n"
            f"persistence_location {self.broker.folder}/\nlog_dest stderr\n{'user root' if os.geteuid() == 0 else ''}\n"
        )
        shutil.copytree(ROOT / "examples/devices", self.folder)
        for path in self.folder.glob("*.vpl"):
            text = re.sub(r"\b(\d+)m\b", lambda m: f"{int(int(m[1]) * MINUTE_S * 1000)}ms", path.read_text())
            path.write_text(
                re.sub(r'plant, topic: "notifications", payload: (.*)\)', r"chat, payload: {text: \1})", text)
            )
        connectors = self.folder / "connectors.yaml"
        chat = f"  - {{name: chat, connector_type: http, params: {{url: '{self.chat.url}'}}}}\n"
        connectors.write_text(connectors.read_text().replace("1883", str(self.broker.port)) + chat)
        kinds = {Tasmota: ["fan", "attic", "freezer"], Shelly: ["shelly-gate", "shelly-boiler"], Zigbee2Mqtt: ["z2m"]}
        self.devices = {name: kind(self.broker.port, name) for kind, names in kinds.items() for name in names}
        self.site = RunProcess(folder, "site", "--watch", "--allow-state-reset", "--workdir", ".")
        stack.callback(self.broker.start().stop)
        for device in self.devices.values():
            stack.callback(device.power_off)
            device.power_on()
        stack.callback(self.site.stop)

    def perun(self, *argv):
        return subprocess.check_output([binary(), *argv, "--server", self.site.url], text=True, timeout=90)

    def notifications(self):
        return sorted(event["text"] for event in self.chat.events())

    def cut_power(self):
        for pid in self.site.pid, *self.site.children().values():
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        self.site.stop()
        self.broker.process.kill()
        for device in self.devices.values():
            device.power_off()


def check_power_cut(folder, minutes, has_save):
    folder.mkdir()
    with contextlib.ExitStack() as stack:
        building = Building(folder, stack)
        broker, devices, bridge = building.broker, building.devices, building.devices["z2m"]
        building.site.__enter__()
        wait_until(lambda: devices["fan"].power == "ON", 60, "the command")
        broker.process.signal(signal.SIGUSR1)  # The save has "Online" for all devices.
        wait_until(broker.saved.exists, 60, "the save")
        time.sleep(4 * MINUTE_S)
        building.cut_power()
        time.sleep(minutes * MINUTE_S)

        def return_late():
            devices["attic"].power_on()
            devices["shelly-gate"].power_on()
            bridge.mark(lamp="online", socket="offline")

        if not has_save:
            broker.saved.unlink()
        broker.start()
        if minutes > 10:  # The timeouts of Zigbee2MQTT count the time for which it was stopped.
            bridge.states.update(lamp="offline", socket="offline")
        devices["fan"].power_on()
        bridge.power_on()
        late = threading.Timer(5 * MINUTE_S, return_late)
        late.start()
        stack.callback(late.join)
        building.site.__enter__()
        dead = ["freezer is offline", "shelly-boiler is offline", "socket is offline"]
        wait_until(lambda: set(dead) <= set(building.notifications()), 60, "the notifications")
        devices["freezer"].power_on()
        wait_until(lambda: "freezer is back" in building.notifications(), 60, "the all-clear")
        assert building.notifications() == ["freezer is back", *dead]


def test_a_power_cut_notifies_only_about_the_devices_that_stay_dead(tmp_path):
    with concurrent.futures.ThreadPoolExecutor() as pool:
        long_cut = pool.submit(check_power_cut, tmp_path / "long", minutes=13, has_save=True)
        check_power_cut(tmp_path / "short", minutes=0, has_save=False)
        long_cut.result()


def test_doctor_has_one_note_whose_acknowledgement_is_permanent(tmp_path):
    def notes():
        return [c for c in building.site.api.get("conditions").json["conditions"] if "QoS 0" in c["problem"]]

    def add_rule(name, connector="plant"):
        source = f'stream S = E.from({connector}, topic: "+/events/rpc").aggregate(n: count())'
        (building.folder / f"{name}.vpl").write_text(f'{source}.to(chat, payload: {{text: "{name}", n}})')

    def await_health_check(name):
        """Waits for three seconds of inputs. Each of the two Shellys sends two messages per minute."""
        count = building.notifications().count(name) + 4 * 3 / MINUTE_S
        wait_until(lambda: building.notifications().count(name) >= count, 60, f"three seconds of inputs for {name}")

    with contextlib.ExitStack() as stack:
        building = Building(tmp_path, stack)
        with (building.folder / "connectors.yaml").open("a") as connectors:
            params = f"{{host: 127.0.0.1, port: {building.broker.port}}}"
            connectors.write(f"  - {{name: same_broker, connector_type: mqtt, params: {params}}}\n")
        add_rule("first", "same_broker")
        with building.site:
            wait_until(lambda: [len(note["affected"]) for note in notes()] == [5], 60, "the note")
            report = building.perun("doctor")
            assert "critical 0, warning 0, info 1 " in report and "QoS 0" not in building.perun("get", "pipelines")
            assert "cleared loss_undetectable" in building.perun(*re.search("clear  perun (.*)", report)[1].split())
            add_rule("second")
            await_health_check("second")
            assert "QoS 0" not in building.perun("doctor") and notes() == []
            other = tmp_path / "other_group.vpl"
            other.write_text('stream Other = E.from(plant, topic: "zigbee2mqtt/+").to(plant, topic: "copy")')
            building.perun("apply", other)
            note = "different groups read the same topics"
            assert note in building.perun("doctor", "-o", "wide") and note not in building.perun("doctor")
            building.perun("delete", "group", "other_group")
        for rule in building.folder.glob("*.vpl"):
            rule.write_text(rule.read_text().replace("count()", "count() + 1"))
        building.broker.restart()
        with building.site:
            for name in "first", "energy", "fan", "offline", "room":
                building.perun("delete", "pipeline", f"site/{name}", "--yes")
            await_health_check("second")
            assert notes() == []


def test_unchanged_retained_state_is_no_missing_input_after_a_restart(tmp_path):
    def silent():
        found = building.site.api.get("conditions").json["conditions"]
        return [c["pipeline"] for c in found if c["type"] == "no_input"]

    with contextlib.ExitStack() as stack:
        building = Building(tmp_path, stack)
        (building.folder / "report.vpl").unlink()  # Its first input arrives at midnight.
        with building.site:
            wait_until(lambda: building.devices["fan"].power == "ON", 60, "the command")
            time.sleep(MINUTE_S)
        (building.folder / "typo.vpl").write_text('stream S = E.from(plant, topic: "tele/+/LTW").to(chat)')
        with building.site:
            wait_until(silent, 60, "the note about the wrong topic")
            time.sleep(3)  # The pipelines start at slightly different times.
            assert silent() == ["typo"]
