"""Draws a deployment from a seed. Each dimension has its own random numbers, so pinning one leaves the others alone."""
import dataclasses
from random import Random

from tests.operations.connectors import SINKS, SOURCES
from tests.operations.rules import KINDS, NEIGHBOUR_KINDS

# The values of each dimension. A repeated value is drawn more often.
DIMENSIONS = {
    "tls": ["off", "on"],
    "rules": [1, 2, 2, 3, 3, 4, 5, 6, 8, 10, 12],
    "neighbours": [0, 0, 0, 1, 2, 3],
    "kinds": ["operators", *(kind for kind in KINDS if kind not in NEIGHBOUR_KINDS)],
    "sources": ["mqtt", *SOURCES],
    "sinks": ["qos1", "qos2", *SINKS],
    "fanout": [1, 1, 2, 3],
    "batch": [1, 1, 3, 20],
    "shards": [1, 1, 1, 2, 4],
    "keys": [100, 100, 500, 500, 2000, 10000],
}
# The simulator has neither TLS nor any server besides two model brokers.
SIMULATED = {"tls": ["off"], "sources": ["mqtt"], "sinks": ["qos1", "qos2", "remote_qos1", "remote_qos2"]}
SITE = {"shards": [1]}  # A rule file has no settings.


@dataclasses.dataclass
class Rule:
    name: str
    kind: str
    source: str
    sinks: list
    batch: int  # The maximum number of events in a message. With 1, a payload is an object instead of an array.
    shards: int  # 1 for a pipeline without shards.
    keys: int
    group: str  # The rules of a group read the same inputs.
    is_wide: bool = False  # True if its filter also matches the group's side topic.
    upstream: str = None  # The rule whose outputs it also reads.
    start: int = 0  # It ignores the inputs up to this number, which are published while it is being deployed.

    @property
    def may_share(self):
        return self.source == "mqtt" and self.shards == 1

    @property
    def has_relay(self):
        """True if the rule publishes events for other rules. At QoS 1, only its identities keep their results exact."""
        return self.may_share and ("qos2" in self.sinks or ("qos1" in self.sinks and KINDS[self.kind].has_state))

    def __str__(self):
        path = f"{self.source} -> {self.kind} -> {' + '.join(self.sinks)}"
        extras = ", wide" * self.is_wide + f", reads {self.upstream}" * bool(self.upstream)
        return f"{self.name}: {path}, batch {self.batch}, shards {self.shards}, keys {self.keys}{extras}"


@dataclasses.dataclass
class Deployment:
    seed: int
    dimensions: dict
    rules: list = dataclasses.field(default_factory=list)

    @property
    def has_tls(self):
        return self.one("tls") == "on"

    def __str__(self):
        return "\n  ".join([f"seed {self.seed}, TLS {'on' if self.has_tls else 'off'}", *map(str, self.rules)])

    def random(self, *scope):
        return Random("/".join(map(str, [self.seed, *scope])))

    def one(self, dimension, *scope):
        return self.random(dimension, *scope).choice(self.dimensions[dimension])

    def draw_sinks(self, name):
        sinks = {self.one("sinks", name, i) for i in range(self.one("fanout", name))}
        return [sink for sink in SINKS if sink in sinks]

    def draw_rule(self, name):
        kind, source, *sizes = (self.one(each, name) for each in ("kinds", "sources", "batch", "shards", "keys"))
        return Rule(name, kind, source, self.draw_sinks(name), *sizes, group=name)

    def draw_neighbour(self, rules, number):
        """Returns another rule for the group that has these rules."""
        name = f"{rules[0].group}n{number}"
        random = self.random("neighbour", name)
        kind = random.choice([self.one("kinds", name), random.choice(NEIGHBOUR_KINDS)])
        upstream = random.choice([None, *(rule.name for rule in rules if rule.has_relay)])
        changes = {"name": name, "kind": kind, "sinks": self.draw_sinks(name), "is_wide": random.random() < 0.4}
        # The outputs of another rule arrive out of order with the inputs, so they have no usable event time.
        return dataclasses.replace(rules[0], **changes, upstream=None if KINDS[kind].has_event_time else upstream)


def draw(seed, dimensions):
    deployment = Deployment(seed, dimensions)
    for number in range(deployment.one("rules")):
        rules = [deployment.draw_rule(f"r{number + 1}")]
        for _ in range(deployment.one("neighbours", rules[0].name) if rules[0].may_share else 0):
            rules.append(deployment.draw_neighbour(rules, len(rules)))
        deployment.rules += rules
    return deployment
