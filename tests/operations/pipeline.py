"""The test's view of a deployed rule, with its versions and placements, and of a group, with its load."""
import collections
import itertools
import re
from random import Random

from tests.operations.alarms import ABSENCE
from tests.operations.connectors import SERVER_OF, SOURCES, input_topic, servers_of, shard_filters
from tests.operations.oracle import Oracle, has_feed
from tests.operations.rules import DELAY_MIN_MS, KINDS, LATENESS_MS, RETAINED, is_on_side_topic, program

HOT_KEYS, INPUT_KINDS = 24, 12
SIDE = 1  # The last level of the side topic.
EVENT = b'{"n":%d,"k":%d,"v":%d}'


def conditions_of(view):
    """Returns the health conditions in the API object of a group."""
    return [condition for placement in view["placements"] for condition in placement["conditions"]]


class Pipeline:
    def __init__(self, rule, group, promises):
        self.rule, self.group, self.name, self.has_state = rule, group, rule.name, KINDS[rule.kind].has_state
        self.path, self.servers = f"pipelines/{group.name}/{rule.name}", servers_of(rule)
        self.oracle = Oracle(rule, promises, group.rows)
        self.has_alarms = ABSENCE in self.oracle.streams
        self.has_feed = has_feed(rule)  # Some sinks require a feed for a rule without state.
        self.is_checked = False  # False while the pipeline is being added or removed.
        self.is_needed = False  # True while a step relies on the pipeline, which must then not be removed.
        self.feed = None  # The setting `feed`.
        self.revision, self.generation = 0, 0
        self.mistake = ""  # The declaration of a mistyped connector, which precedes the program.
        self.accepted = self.source()  # The program of the last accepted edit or rollback.
        self.allows_duplicates = False  # True while its edits confirm a change of shards or feeds.
        self.has_filters = rule.shards > 1  # Otherwise the instances are hash shards, or there is only one.
        self.instances = rule.shards
        self.expected_resets = 0
        self.resets = 0  # All reported resets.
        self.has_dropped_topic = False  # Only then may it report skipped inputs.
        self.discarded = 0  # The results that a full buffer has discarded.
        self.explained_at_s = {}  # sink -> when it last had an output, or a reason to have none
        self.view = None  # The group's API object with the placements of this pipeline, as of the last check.
        self.expect_retained()

    def expect_retained(self):
        for key in (0, SIDE)[: self.rule.may_share + self.rule.is_wide]:
            self.oracle.expect("Marker", key, RETAINED)

    def source(self):
        return self.mistake + program(self.rule, self.revision, self.generation)

    def spec(self):
        spec = {"name": self.name, "source": self.source(), **self.group.settings}
        if self.has_filters:
            return {**spec, "shards": shard_filters(self.rule)}
        if self.rule.may_share and self.instances == 1:
            return {**spec, "feed": self.feed}
        return {**spec, "replicas": self.instances, **({"partition_key": "k"} if self.group.source == "broker" else {})}

    def has_instance(self, name):
        return re.match(rf"{self.name}\b", name) is not None

    def workers(self):
        """Returns the primary of each replica or shard, followed by its standby if the pipeline is stateful."""
        pairs = [(p["worker_id"], (p["standby"] or {}).get("worker_id")) for p in self.view["placements"]]
        return [list(filter(None, pair)) for pair in pairs]

    def feed_id(self):
        return self.view["placements"][0]["feed_id"]

    def explain_silence(self):
        self.explained_at_s = dict.fromkeys(self.rule.sinks, self.group.cluster.now())


class Group:
    """A pipeline group whose rules read the same inputs. `rule` is the first of them, and describes the load."""

    def __init__(self, rule, cluster, seed):
        self.rule, self.cluster, self.name, self.path = rule, cluster, rule.group, f"pipeline-groups/{rule.group}"
        self.source = SERVER_OF[SOURCES[rule.source].connector]
        self.pipelines, self.added = [], 0
        self.settings, self.rows = {}, {}
        self.inputs = 0  # The number of the last input.
        self.published, self.last_marker = 0, RETAINED
        self.random, self.last_key, self.loaded_until_s = Random(f"{seed}/{rule.name}"), 0, cluster.now()
        self.is_idle = True  # True while the group receives no load.
        self.is_paused = False
        self.excused = set()  # The types of conditions that a hostile device has caused.

    def spec(self):
        return {"pipelines": [pipeline.spec() for pipeline in self.pipelines]}

    def sharing(self, feed=None):
        """Returns the members of the feed with this name. A new rule joins the unnamed feed."""
        return [p for p in self.pipelines if p.rule.may_share and p.is_checked and p.feed == feed and p.feed_id()]

    def publish_retained(self):
        """Each rule must process the retained message of each of its topics once, whenever it is added."""
        for topic in 0, SIDE:
            self.cluster.publish(self.source, input_topic(self.rule, topic), EVENT % (1, topic, RETAINED), True)
        for key in range(HOT_KEYS):
            self.change_row(key)

    def change_row(self, key):
        self.rows[key] = self.random.randrange(1, 1000)
        self.cluster.publish(self.source, f"rows/{self.name}/{key}", b'{"k":%d,"x":%d}' % (key, self.rows[key]), True)

    def is_on_side_topic(self, event):
        return self.rule.may_share and event[2] >= 0 and is_on_side_topic(event[0])

    def send(self, events):
        """Publishes (n, k, v) tuples in order. The key selects the shard."""
        batch = self.rule.batch
        for is_on_side, run in itertools.groupby(events, self.is_on_side_topic):
            topics = collections.defaultdict(list)
            for event in run:
                topics[SIDE if is_on_side else event[1] % self.rule.shards].append(EVENT % event)
            for topic, payloads in topics.items():
                if batch > 1:
                    payloads = [b"[%s]" % b",".join(payloads[at : at + batch]) for at in range(0, len(payloads), batch)]
                for payload in payloads:
                    self.cluster.publish(self.source, input_topic(self.rule, topic), payload)

    def publish(self, count, hot_share=0.7, kind=None):
        """Publishes to a few hot keys, whose windows and patterns stay active, and to all other keys in turn."""
        events = []
        while len(events) < count and not self.is_idle:
            self.inputs += 1
            is_on_side = self.is_on_side_topic((self.inputs, 0, 0))
            count += is_on_side and not hot_share
            if self.random.random() < hot_share or is_on_side:
                key = self.random.randrange(HOT_KEYS)
            else:
                key = self.last_key = (self.last_key + 1) % self.rule.keys
            events.append((self.inputs, key, self.random.randrange(INPUT_KINDS) if kind is None else kind))
            for pipeline in self.pipelines:
                pipeline.oracle.add_input(*events[-1], is_on_side)
        self.published += len(events)
        self.send(events)

    def send_marker(self, n, key):
        self.last_marker -= 1
        for pipeline in self.pipelines:
            pipeline.oracle.advance(self.inputs)
            pipeline.oracle.expect("Marker", key, self.last_marker)
        self.send([(n, key, self.last_marker)])  # A batch would be sorted by time.

    def skip_outages(self):
        """Skips more event time than all outages can have lasted, so that the watermark must fire every timer of an
        alarm. The following inputs start new timers, but are too few to let one expire."""
        self.inputs += 1000 * (round(self.cluster.now()) + 600)
        for pipeline in self.pipelines:
            pipeline.oracle.advance(self.inputs)
        self.publish(DELAY_MIN_MS - 2)
        for pipeline in self.pipelines:
            pipeline.oracle.postponable.clear()

    def end_gap(self, gap_end):
        """Sends each shard the first new event after a restore."""
        self.inputs = gap_end
        for key in range(self.rule.shards):
            self.send_marker(gap_end, key)

    def stop_load(self):
        """Ends with markers. The first of each shard moves the watermark to the last input, so that every result is
        due. The results of the others show that the replica of each key has processed it."""
        if not self.is_idle and any("Lasting" in pipeline.oracle.streams for pipeline in self.pipelines):
            self.skip_outages()
        self.is_idle = True
        for key in range(self.rule.shards):
            self.send_marker(self.inputs + LATENESS_MS, key)
        for key in range(HOT_KEYS):
            self.send_marker(1, key)

    def publish_due(self, rate):
        """Publishes the whole batches that are due at `rate` inputs per second."""
        count = int((self.cluster.now() - self.loaded_until_s) * rate)
        count -= count % self.rule.batch
        self.loaded_until_s += count / rate
        self.publish(count)
