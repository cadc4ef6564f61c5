"""Plugs that retain their state at QoS 0 and have a retained will at QoS 1, and the rules that watch them.

The plugs change during each step. Afterwards, the alarms and lookups must agree with the broker's retained messages."""
import json
import math

from tests.harness.broker_emulator import Emulator
from tests.harness.devices import Device

PLUGS = [f"p{number}" for number in range(16)]
CHANGE_INTERVAL_S = 0.1
LINK_OUTAGE_S_MAX = 2
LEVELS, HIGH = 12, 6
GROUPS = {"plugs-lone": ["lone"], "plugs-shared": ["first", "second"]}
# The rules have their own anonymous connector, so the changes of connectors and passwords do not apply to them.
PROGRAM = """connector plant = mqtt(host: "127.0.0.1", port: {port})
stream Offline = Will.from(plant, topic: "plugs/+/will", format: "value").partition_by(topic(1))
    .alarm(when: value == "Offline").to(plant, topic: "plug-alarms/{name}", qos: 1)
stream High = State.from(plant, topic: "plugs/+/state").partition_by(topic(1))
    .alarm(when: level >= {high}).to(plant, topic: "plug-alarms/{name}", qos: 1)
stream Settings = Setting.from(plant, topic: "plugs/+/setting")
stream Found = Probe.from(plant, topic: "plug-probes").lookup(Settings, id)
    .to(plant, topic: "out/plugs/{name}", qos: 1, payload: [probe, id, Settings.limit])
"""


class Devices:
    NAME = "plugs"  # The second level of the topics with the results of the lookups.

    def __init__(self, test):
        self.test, self.random = test, test.deployment.random("devices")
        self.connections = {}  # Has an entry for each plug with power.
        self.levels, self.limits = dict.fromkeys(PLUGS, 0), dict.fromkeys(PLUGS, 0)
        self.change_at_s, self.link_returns_at_s = math.inf, 0
        self.link = None  # A proxy between the rules and the broker.
        self.probe, self.found = 0, {}  # The number of the last probe, and its results by rule and plug.

    @property
    def port(self):
        return self.test.cluster.broker.broker.port

    def set_up(self):
        self.link = self.test.cluster.enter_context(Emulator(self.port))
        for plug in PLUGS:
            self.power_on(plug)
        for group, names in GROUPS.items():
            sources = {name: PROGRAM.format(port=self.link.port, name=name, high=HIGH) for name in names}
            pipelines = [{"name": name, "source": source} for name, source in sources.items()]
            yield from self.test.put(f"pipeline-groups/{group}?wait=0", {"pipelines": pipelines})

    # The plugs
    def power_on(self, plug):
        will = f"plugs/{plug}/will"
        self.connections[plug] = Device(self.port, plug, (will, "Offline"))
        self.connections[plug].publish([(will, "Online"), self.state(plug), self.setting(plug)])

    def state(self, plug):
        return f"plugs/{plug}/state", {"level": self.levels[plug]}

    def setting(self, plug):
        return f"plugs/{plug}/setting", {"id": plug, "limit": self.limits[plug]}

    def reconnect(self):
        """Follows a start of the broker. The plugs usually connect before the workers."""
        for plug, connection in list(self.connections.items()):
            connection.power_off()
            self.power_on(plug)

    def start_step(self):
        """Half of the steps also interrupt the link of these rules, because few faults affect their workers."""
        self.change_at_s = self.test.cluster.now()
        if self.random.random() < 0.5:
            self.test.note("interrupt the link of the plugs' rules")
            self.link_returns_at_s = self.test.cluster.now() + self.random.uniform(0, LINK_OUTAGE_S_MAX)
            self.link.is_down = True
            self.link.disconnect_all()

    def stop_changes(self):
        """A change after the fault could hide a change that a rule has missed."""
        self.change_at_s, self.link.is_down = math.inf, False

    def change_due(self):
        if self.test.cluster.now() < self.change_at_s:
            return
        self.change_at_s = self.test.cluster.now() + CHANGE_INTERVAL_S
        self.link.is_down &= self.test.cluster.now() < self.link_returns_at_s
        plug, change = self.random.choice(PLUGS), self.random.choice(["power", "level", "limit"])
        is_broker_up = "broker" not in self.test.stopped_servers
        if plug not in self.connections:
            if is_broker_up:
                self.power_on(plug)
        elif change == "power":
            self.connections.pop(plug).power_off()
        else:
            values, message = (self.levels, self.state) if change == "level" else (self.limits, self.setting)
            values[plug] = self.random.randrange(LEVELS)  # Earlier payloads return often.
            if is_broker_up:
                self.connections[plug].publish([message(plug)])

    # The oracle
    def add_output(self, rule, message):
        probe, plug, limit = json.loads(message.payload)
        if probe == self.probe:
            self.found[rule, plug] = limit

    def read_broker(self):
        """Returns the alarms and the limits that follow from the retained messages."""
        with Device(self.port) as reader:
            retained = reader.read_retained("plugs/#")
        alarms = {("Offline", plug) for plug in PLUGS if retained[f"plugs/{plug}/will"] == "Offline"}
        alarms |= {("High", plug) for plug in PLUGS if json.loads(retained[f"plugs/{plug}/state"])["level"] >= HIGH}
        return alarms, {plug: json.loads(retained[f"plugs/{plug}/setting"])["limit"] for plug in PLUGS}

    def placement_problem(self):
        for group, names in GROUPS.items():
            placements = (self.test.get(f"pipeline-groups/{group}?consistency=strong") or {}).get("placements", [])
            ready = [
                each for each in placements if each["status"] == "Running" and (each["standby"] or {}).get("in_sync")
            ]
            if len(ready) != len(names):
                return f"{group} is not running with a standby in sync: {placements}"
            assert len({each["feed_id"] for each in ready}) == 1, f"{group} has several feeds: {placements}"
        return None

    def alarm_problem(self):
        expected, _ = self.read_broker()
        for group, names in GROUPS.items():
            for name in names:
                page = self.test.get(f"alarms?group={group}&pipeline={name}&limit=1000")
                if not page or page["unavailable"]:
                    return f"the alarms of {group}/{name} cannot be listed"
                listed = {(alarm["alarm"], alarm["key"]) for alarm in page["alarms"]}
                if listed != expected:
                    wrong = f"false alarms {sorted(listed - expected)}, missing alarms {sorted(expected - listed)}"
                    return f"{group}/{name} differs from the retained messages: {wrong}"
        return None

    def send_probe(self):
        self.probe, self.found = self.probe + 1, {}
        for plug in PLUGS:
            self.test.cluster.publish("broker", "plug-probes", json.dumps({"probe": self.probe, "id": plug}).encode())

    def lookup_problem(self):
        """Sends another probe if the results of the last one are wrong."""
        _, limits = self.read_broker()
        expected = {(name, plug): limits[plug] for names in GROUPS.values() for name in names for plug in PLUGS}
        if missing := expected.keys() - self.found.keys():
            return f"the lookup of {min(missing)} has no result"
        wrong = {key: (self.found[key], limit) for key, limit in expected.items() if self.found[key] != limit}
        if wrong:
            self.send_probe()
        return wrong and f"lookups differ from the retained messages (found, retained): {wrong}"

    def verify(self):
        """Some steps also verify while they run. The plugs rest meanwhile."""
        was_changing = self.change_at_s < math.inf
        self.stop_changes()
        yield from self.test.wait(lambda: self.placement_problem() or self.alarm_problem())
        self.send_probe()
        yield 0.05
        yield from self.test.wait(self.lookup_problem)
        if was_changing:
            self.change_at_s = self.test.cluster.now()
