"""`Site` drives the pipelines of a running cluster through its broker. Its default workload is a running sum."""
import collections
import contextlib
import itertools
import json
import re
import threading

from .cluster import pipeline_specs
from .load import new_client
from .process import wait_until


def rule(name, topic="in/x", operators="", source="mq", sink="mq"):
    """Publishes a running sum, so that a lost or repeated input changes all later results."""
    return (
        f'stream S = E.from({source}, topic: "{topic}"){operators}.emit(seq, sum: (prev(sum) ?? 0) + seq)'
        f'.to({sink}, topic: "out/{name}", qos: 2, payload: [seq, sum])'
    )


def sums(numbers):
    return [list(pair) for pair in zip(numbers, itertools.accumulate(numbers))]


class Site(contextlib.ExitStack):
    """An MQTT client that publishes inputs and collects outputs, and shortcuts for the pipelines of the group g.

    `results[name]` lists the JSON payloads on the topic `name` below the first level, such as out/name. `sent` counts
    the inputs. Leaving the `with` block disconnects the client, and closes what a test has added to the stack."""

    def __init__(self, cluster, outputs="out/#"):
        super().__init__()
        self.cluster, self.api = cluster, cluster.api()
        self.sent, self.results, self._subscribed = 0, collections.defaultdict(list), threading.Event()
        self.client = new_client("site")
        self.client.reconnect_delay_set(0.1, 0.1)
        self.client.on_connect = lambda client, *_: client.subscribe(outputs, 2 if cluster.broker.has_qos_2 else 1)
        self.client.on_subscribe = lambda *_: self._subscribed.set()
        self.client.on_message = lambda _client, _data, m: self._collect(m)
        self.client.connect(cluster.broker.host, cluster.broker.port)
        self.client.loop_start()
        self.callback(self.client.loop_stop)
        self.callback(self.client.disconnect)
        assert self._subscribed.wait(30)

    def _collect(self, message):
        self.results[message.topic.partition("/")[2]].append(json.loads(message.payload))

    # ---- Inputs and outputs ----

    def send(self, topic, *payloads, retain=False):
        """Publishes each payload as JSON, and waits for the broker's acknowledgements."""
        for message in [self.client.publish(topic, json.dumps(payload), 1, retain) for payload in payloads]:
            message.wait_for_publish()
        self.sent += len(payloads)

    def publish(self, count=20, topic="in/x", retain=False, **fields):
        """Sends events whose field `seq` continues from `sent`."""
        self.send(topic, *({"seq": seq, **fields} for seq in range(self.sent, self.sent + count)), retain=retain)

    @contextlib.contextmanager
    def traffic(self, **options):
        """Calls publish() with these options from a thread, until the block ends."""

        def run():
            while not stopped.wait(0.002):
                self.publish(1, **options)

        stopped, thread = threading.Event(), threading.Thread(target=run)
        thread.start()
        try:
            yield
        finally:
            stopped.set()
            thread.join()

    def expect(self, name, expected):
        wait_until(lambda: len(self.results[name]) >= len(expected), what=f"the results of {name}")
        assert self.results[name] == expected, name

    def check(self, *names, since=0):
        """Expects that each of these rule() pipelines has processed every input exactly once."""
        for name in names:
            self.expect(name, sums(range(since, self.sent)))

    @contextlib.contextmanager
    def resubscribing(self):
        """Wraps a restart of the broker, and then waits until the client has subscribed again."""
        self._subscribed.clear()
        yield
        assert self._subscribed.wait(30)

    # ---- Pipelines ----

    def deploy(self, *names, fields=None, **programs):
        """Creates the group with a rule() for each name and with `programs`, and waits for their standbys."""
        programs = {**{name: rule(name) for name in names}, **programs}
        self.cluster.deploy("g", {name: {"source": source, **(fields or {})} for name, source in programs.items()})
        self.cluster.wait_standbys("g")

    def put_group(self, pipelines, query="wait=9", group="g", **settings):
        """Creates or replaces a group, and returns the response. `pipelines` is as for Cluster.deploy()."""
        return self.api.put(f"pipeline-groups/{group}?{query}", {"pipelines": pipeline_specs(pipelines), **settings})

    def wait_group(self, group="g"):
        wait_until(lambda: self.api.get(f"pipeline-groups/{group}").json["status"] == "running", 60, f"{group} to run")

    def put(self, name, source, query="wait=9", **fields):
        return self.api.put(f"pipelines/g/{name}?{query}", {"source": source, **fields})

    def add(self, name, source=None, **fields):
        """Creates or replaces one pipeline, and waits until it runs."""
        response = self.put(name, source or rule(name), **fields)
        assert response.status == 200, response
        wait_until(lambda: self.placement(name)["status"] == "Running", what=f"{name} to run")

    def placement(self, name):
        return self.cluster.placements_of("g")[name]

    def do(self, action, name):
        """Pauses, resumes or resets one pipeline. `action` is the last segment of the route."""
        self.api.post(f"pipeline-groups/g/{action}?wait=9&pipeline={name}", {}).require_success()

    def skipped(self, name):
        """Returns the number of queued inputs that the pipeline reports as skipped by an edit."""
        causes = [c["cause"] for c in self.placement(name)["conditions"] if c["severity"] == "info"]
        return sum(map(int, re.findall(r"skipped about (\d+) queued input", str(causes))))

    def assert_shared(self):
        feeds = {placement["feed_id"] for placement in self.cluster.placements_of("g").values()}
        assert len(feeds) == 1 and None not in feeds

    # ---- Faults ----

    def fail_over(self, name="a"):
        """Kills the pipeline's primary, waits for the takeover, and starts that worker again."""

        def has_taken_over():
            return self.placement(name)["worker_id"] not in (None, primary.id)

        wait_until(lambda: self.placement(name)["standby"]["in_sync"], what="a standby")
        primary = self.cluster.worker(self.placement(name)["worker_id"])
        primary.kill()
        wait_until(has_taken_over, what="a takeover")
        primary.start()

    def restart_workers(self):
        """Crashes all workers at once, so that no standby takes over, and starts them again."""
        for worker in self.cluster.workers:
            worker.process.freeze()
        for worker in self.cluster.workers:
            worker.kill()
        for worker in self.cluster.workers:
            worker.start()
