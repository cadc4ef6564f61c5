"""The test's view of a deployed rule: its versions, its load and its placements."""
import collections
from random import Random

from tests.operations.connectors import SERVER_OF, SOURCES, input_topic, servers_of, shard_filters
from tests.operations.rules import KINDS, program

HOT_KEYS, INPUT_KINDS = 24, 12


class Pipeline:
    def __init__(self, rule, cluster, seed):
        self.rule, self.cluster = rule, cluster
        self.name, self.path, self.has_state = rule.name, f"pipeline-groups/{rule.name}", KINDS[rule.kind].has_state
        self.source, self.servers = SERVER_OF[SOURCES[rule.source].connector], servers_of(rule)
        self.oracle = None  # Set when the pipeline runs.
        self.is_stateful = None  # As the API reports it. Some sinks make a rule without state stateful.
        self.revision, self.generation, self.settings = 0, 0, {}
        self.has_filters = rule.shards > 1  # Otherwise the instances are hash shards, or there is only one.
        self.instances = rule.shards
        self.random, self.last_key, self.loaded_until_s = Random(f"{seed}/{rule.name}"), 0, cluster.now()
        self.is_idle = False  # True while the pipeline receives no load.
        self.expected_resets = 0
        self.resets = 0  # All reported resets.
        self.discarded = 0  # The results that a full buffer has discarded.
        self.explained_at_s = {}  # sink -> when it last had an output, or a reason to have none
        self.group = None  # The API object, as of the last check.

    def spec(self):
        spec = {"name": "p", "source": program(self.rule, self.revision, self.generation), **self.settings}
        if self.has_filters:
            return {**spec, "shards": shard_filters(self.rule)}
        return {**spec, "replicas": self.instances, **({"partition_key": "k"} if self.source == "broker" else {})}

    def workers(self):
        """Returns the primary of each replica or shard, followed by its standby if the pipeline is stateful."""
        return [[node["worker_id"] for node in (p, p["standby"]) if node] for p in self.group["placements"]]

    def explain_silence(self):
        self.explained_at_s = dict.fromkeys(self.rule.sinks, self.cluster.now())

    def send(self, events):
        """Publishes (n, k, v) tuples in order. The key selects the shard."""
        shards, batch = collections.defaultdict(list), self.rule.batch
        for event in events:
            shards[event[1] % self.rule.shards].append(b'{"n":%d,"k":%d,"v":%d}' % event)
        for shard, payloads in shards.items():
            if batch > 1:
                payloads = [b"[%s]" % b",".join(payloads[at : at + batch]) for at in range(0, len(payloads), batch)]
            for payload in payloads:
                self.cluster.publish(self.source, input_topic(self.rule, shard), payload)

    def publish(self, count, hot_share=0.7):
        """Publishes to a few hot keys, whose windows and patterns stay active, and to all other keys in turn."""
        events = []
        for _ in range(0 if self.is_idle else count):
            if self.random.random() < hot_share:
                key = self.random.randrange(HOT_KEYS)
            else:
                key = self.last_key = (self.last_key + 1) % self.rule.keys
            events.append(self.oracle.add_input(key, self.random.randrange(INPUT_KINDS)))
        self.send(events)

    def stop_load(self):
        """Ends with ticks, after which every result of the inputs is due."""
        self.is_idle = True
        for tick in self.oracle.add_ticks(range(HOT_KEYS)):
            self.send([tick])  # A batch would be sorted by time.

    def publish_due(self, rate):
        """Publishes the whole batches that are due at `rate` inputs per second."""
        count = int((self.cluster.now() - self.loaded_until_s) * rate)
        count -= count % self.rule.batch
        self.loaded_until_s += count / rate
        self.publish(count)
