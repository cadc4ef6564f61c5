"""The interface of a partitioned log under test, and a pipeline that reads one."""
import collections
import contextlib
import json
import re

from .process import wait_until
from .sink_scene import SinkScene
from .webhook import Webhook

PARTITIONS = 3
Record = collections.namedtuple("Record", "value partition key headers", defaults=(0, "k", None))


class Log(contextlib.ExitStack):
    """A running server. The constructor takes a folder. A method calls pytest.skip if the server cannot support it."""

    kind = None  # The connector type.
    key = None  # The VPL expression for the key of a record.
    id_header = None
    is_exactly_once = False  # As a sink.
    single_shard = {}  # The fields that make a pipeline read all partitions.

    def params(self):
        raise NotImplementedError

    def create(self, name):
        """Creates a topic with PARTITIONS partitions. It accepts records of 2 MB."""
        raise NotImplementedError

    def filter(self, name):
        """Returns the `topic` of a source that reads everything."""
        return name

    def partition_filters(self, name):
        """Returns the `topic` of each source of a program that reads all partitions independently."""
        return [name]

    def destination(self, name, key):
        """Returns the arguments of `.to` that write to the topic with the VPL expression `key`."""
        return f'topic: "{name}", key: {key}'

    def produce(self, name, records):
        """Stores Records, whose values are bytes, with the current time as their timestamp."""
        raise NotImplementedError

    def consume(self, name):
        """Returns all Records of the topic."""
        raise NotImplementedError

    def expire(self, name):
        """Removes all present records as retention would. It may add records with the value {"filler": ...}."""
        raise NotImplementedError

    def recreate(self, name):
        raise NotImplementedError

    def delete_commits(self, name):
        """Deletes the commits of an empty topic."""
        self.recreate(name)

    def outage(self):
        """Returns a context manager within which the server is down."""
        raise NotImplementedError


class LogScene(SinkScene):
    """A pipeline with the connectors `log` and `web`, and a topic that has the name of its group."""

    def __init__(self, cluster, log):
        super().__init__(cluster)
        self.log, self.sent, self.web = log, 0, self.enter_context(Webhook())
        self.settings = log.single_shard
        log.create(self.name)
        self.configure()
        self.put_connector("web", "http", {"url": self.web.url, "batch": 1000})

    def configure(self, **changes):
        self.put_connector("log", self.log.kind, {**self.log.params(), **changes})

    def reconnect(self):
        """Replaces the source's connection, which discards the prefetched records."""
        self.put_connector("log", self.log.kind, {**self.log.params(), "timeout_ms": 4000}, wait=9)

    def source(self, arguments=""):
        return f'stream Out = Reading.from(log, topic: "{self.log.filter(self.name)}"{arguments})'

    def send(self, count, **fields):
        """Produces consecutive `seq` numbers. Their remainder selects the partition and the key."""
        numbers = range(self.sent, self.sent + count)
        self.sent = numbers.stop
        self.log.produce(
            self.name,
            [Record(json.dumps({"seq": n, **fields}).encode(), n % PARTITIONS, f"k{n % PARTITIONS}") for n in numbers],
        )

    def wait_events(self, count):
        wait_until(lambda: len(self.web.events()) >= count, 60, f"{count} events", every=0.05)
        return self.web.events()

    def expect(self, numbers):
        received = sorted(event["seq"] for event in self.wait_events(len(numbers)))
        assert received == list(numbers), received

    def act(self, action):
        self.api.post(f"pipeline-groups/{self.name}/{action}").require_success()

    def update(self, source, query=""):
        spec = {
            "pipelines": [{"name": "p", "source": source, **self.settings}],
            "dead_letter": {"connector": "letters"},
        }
        self.api.put(f"pipeline-groups/{self.name}{query}", {"name": self.name, **spec}).require_success()

    def conditions(self):
        return {condition["type"]: condition for condition in self.placement()["conditions"]}

    def wait_condition(self, kind):
        return wait_until(lambda: self.conditions().get(kind), 60, f"the condition {kind}", every=0.1)

    def wait_lag(self, records):
        api = self.cluster.worker(self.placement()["worker_id"]).api
        line = rf'^perun_pipeline_lag_records{{.*"{self.name}".*}} {records}$'
        wait_until(lambda: re.search(line, api.get("/metrics").body.decode(), re.M), 30, line, every=0.1)
