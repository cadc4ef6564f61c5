"""The stateless workload: filter pipelines, and numbered events whose outputs are counted exactly."""
import itertools

from .load import Sink, Source, settle
from .process import wait_until

# The unacknowledged inputs that a pipeline may have without a backlog. They bound the duplicates after a kill.
INFLIGHT = 40
# The default limit of unacknowledged outputs per pipeline. With a backlog, they can be duplicated too.
WINDOW = 256
_numbers = itertools.count(1)


def filter_program(topic_in, topic_out):
    return f'stream Hot = SensorReading.from(mq, topic: "{topic_in}").where(temperature > 50.0).to(mq, topic: "{topic_out}")\n'


def deploy_filters(cluster, count=4, api=None, **params):
    """Deploys a group of `count` filter pipelines. Returns a map from input topic to output topic."""
    cluster.add_mqtt_connector(api=api, **params)
    pairs = {f"in/{n}": f"out/{n}" for n in range(count)}
    cluster.deploy("filters", {f"p{n}": filter_program(*pair) for n, pair in enumerate(pairs.items())}, api)
    return pairs


class Traffic:
    """Context manager that publishes numbered events at `rate` per second. `pairs` maps input topics to output topics.
    After the block, `result` holds the result of load.compare()."""

    def __init__(self, cluster, pairs, rate=1000, qos=1, persistent_session=False):
        number, host, port = next(_numbers), cluster.broker.host, cluster.broker.port
        self.pairs, self.rate = pairs, rate
        self.sink = Sink(port, list(pairs.values()), qos, f"sink-{number}", host, clean=not persistent_session)
        self.source = Source(port, list(pairs), qos, f"source-{number}", host)
        self.result = None

    def __enter__(self):
        self.source.start(self.rate)
        return self

    def __exit__(self, failure, *_):
        if failure is None:
            self.finish()
        else:
            self.source.stop()
            self.source.client.loop_stop()
            self.sink.close()

    def run_for(self, seconds):
        """Waits until the events of this many seconds have been published."""
        target = self.source.sent + int(seconds * self.rate)
        wait_until(lambda: self.source.sent >= target, seconds * 2 + 60, "more events to be published")

    def finish(self):
        self.source.stop().wait_acked()
        self.result = settle(self.source, self.sink, self.pairs)
        return self.result


def exact_events(cluster, pairs, count, qos=1):
    """Publishes exactly `count` events in batches of 50, and returns the result of load.compare()."""
    traffic = Traffic(cluster, pairs, qos=qos)
    for begin in range(0, count, 50):
        traffic.source.publish(min(50, count - begin)).wait_acked()
    return traffic.finish()


def drive(cluster, pairs, events, during=None, rate=1000):
    """Publishes at least `events` events and returns the result of load.compare(). Calls during(sink) after half of
    them, while publishing continues. The other half is published after during() returns."""
    with Traffic(cluster, pairs, rate) as traffic:
        traffic.run_for(events / 2 / rate)
        if during:
            during(traffic.sink)
        traffic.run_for(events / 2 / rate)
    return traffic.result


def assert_exact(result):
    assert result["lost"] == [] and result["duplicates"] == [] and result["unexpected"] == [], {
        k: v if isinstance(v, int) else v[:20] for k, v in result.items()
    }
    assert result["received"] == result["expected"]
