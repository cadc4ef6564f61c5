"""Draws a deployment from a seed. Each dimension has its own random numbers, so pinning one leaves the others alone."""
import dataclasses
from random import Random

from tests.operations.connectors import SINKS, SOURCES
from tests.operations.rules import KINDS

# The values of each dimension. A repeated value is drawn more often.
DIMENSIONS = {
    "tls": ["off", "on"],
    "rules": [1, 2, 2, 3, 3, 4, 5, 6, 8, 10, 12],
    "kinds": ["operators", *KINDS],
    "sources": ["mqtt", *SOURCES],
    "sinks": ["qos1", "qos2", *SINKS],
    "fanout": [1, 1, 2, 3],
    "batch": [1, 1, 3, 20],
    "shards": [1, 1, 1, 2, 4],
    "keys": [100, 100, 500, 500, 2000, 10000],
}
# The simulator has neither TLS nor any server besides two model brokers.
SIMULATED = {"tls": ["off"], "sources": ["mqtt"], "sinks": ["qos1", "qos2", "remote_qos1", "remote_qos2"]}


@dataclasses.dataclass
class Rule:
    name: str
    kind: str
    source: str
    sinks: list
    batch: int  # The maximum number of events in a message. With 1, a payload is an object instead of an array.
    shards: int  # 1 for a pipeline without shards.
    keys: int

    def __str__(self):
        path = f"{self.source} -> {self.kind} -> {' + '.join(self.sinks)}"
        return f"{self.name}: {path}, batch {self.batch}, shards {self.shards}, keys {self.keys}"


@dataclasses.dataclass
class Deployment:
    seed: int
    has_tls: bool
    rules: list

    def __str__(self):
        return "\n  ".join([f"seed {self.seed}, TLS {'on' if self.has_tls else 'off'}", *map(str, self.rules)])


def draw(seed, dimensions):
    def one(dimension, *scope):
        return Random("/".join(map(str, [seed, dimension, *scope]))).choice(dimensions[dimension])

    def rule(name):
        sinks = {one("sinks", name, i) for i in range(one("fanout", name))}
        kind, source, *sizes = (one(dimension, name) for dimension in ("kinds", "sources", "batch", "shards", "keys"))
        return Rule(name, kind, source, [sink for sink in SINKS if sink in sinks], *sizes)

    return Deployment(seed, one("tls") == "on", [rule(f"r{number + 1}") for number in range(one("rules"))])
