"""Tests changing the replica count of a stateless pipeline under load. A removed replica must first drain its broker
session."""
import contextlib
import socket
import threading
import time

from tests.harness.cluster import Cluster
from tests.harness.filters import filter_program
from tests.harness.load import Sink, Source, settle
from tests.harness.process import free_port, wait_until

# Maximum number of in-flight inputs per replica. These inputs may be redelivered when the replica restarts.
REPLICA_WINDOW = 20
PAIRS = {"in/0": "out/0"}


class SlowLink:
    """A TCP proxy that delays data from the broker by `delay_s` to slow down acks. Clearing `is_open` blocks that
    direction."""

    def __init__(self, target, delay_s):
        self.target, self.delay_s, self.port = target, delay_s, free_port()
        self.is_open = threading.Event()
        self.is_open.set()
        self.sockets = []

    def __enter__(self):
        self.listener = socket.create_server(("127.0.0.1", self.port))
        threading.Thread(target=self._accept, daemon=True).start()
        return self

    def __exit__(self, *_):
        for one in [self.listener, *self.sockets]:
            with contextlib.suppress(OSError):
                one.shutdown(socket.SHUT_RDWR)
            one.close()

    def _accept(self):
        with contextlib.suppress(OSError):
            while True:
                near, _ = self.listener.accept()
                far = socket.create_connection(("127.0.0.1", self.target))
                self.sockets += [near, far]
                threading.Thread(target=self._pump, args=(near, far, 0), daemon=True).start()
                threading.Thread(target=self._pump, args=(far, near, self.delay_s), daemon=True).start()

    def _pump(self, source, target, delay_s):
        with contextlib.suppress(OSError):
            while data := source.recv(65536):
                if delay_s > 0:
                    self.is_open.wait()
                    time.sleep(delay_s)
                target.sendall(data)
        with contextlib.suppress(OSError):
            target.shutdown(socket.SHUT_WR)


def spec_of(source, **settings):
    return {"name": "g", "pipelines": [{"name": "p", "source": source, **settings}]}


def deploy(cluster, source, **settings):
    """Creates or updates the group and waits until it is running. Retries the write, because a disk stall can leave its
    outcome unknown."""
    wait_until(
        lambda: cluster.api().put("pipeline-groups/g", spec_of(source, **settings)).require_success(),
        60,
        "the group to be accepted",
    )

    def runs():
        group = cluster.api().get("pipeline-groups/g").json
        return group["status"] == "running" and (group["rollout"] is None or group["rollout"]["state"] == "done")

    wait_until(runs, 60, "the group to run")


def instances(cluster):
    return sorted(p["pipeline_name"] for p in cluster.api().get("pipeline-groups/g").json["placements"])


def wait_instances(cluster, names):
    wait_until(lambda: instances(cluster) == names, 60, f"the instances to be {names}, not {instances(cluster)}")


def scales_with_a_backlog(before, after, rate=0, events=900, delay_s=0.02, **source_params):
    with Cluster(coordinators=1, workers=3) as cluster, SlowLink(cluster.broker.port, delay_s) as slow:
        cluster.add_mqtt_connector(**source_params)
        cluster.add_mqtt_connector("slow", port=slow.port, window=1, response_timeout_ms=60000)
        program = filter_program("in/0", "out/0").replace(".to(mq", ".to(slow")
        deploy(cluster, program, **before)
        sink = Sink(cluster.broker.port, ["out/0"])
        slow.is_open.clear()
        source = Source(cluster.broker.port, ["in/0"]).publish(events)
        source.wait_acked()
        assert sink.distinct() < events / 3, "the test failed to build up a backlog"
        slow.is_open.set()
        if rate > 0:
            source.start(rate)
        deploy(cluster, program, **after)
        wait_instances(cluster, ["p"] if after["replicas"] == 1 else [f"p#{n}" for n in range(after["replicas"])])
        result = settle(source, sink, PAIRS)
        print(
            f"\n{before} -> {after}: {result['expected']} expected, {len(result['lost'])} lost, {len(result['duplicates'])} duplicates"
        )
        assert (result["lost"], result["unexpected"]) == ([], []), result
        from_backlog = [seq for seq in result["duplicates"] if seq < events]
        assert len(from_backlog) <= REPLICA_WINDOW, result


def test_removed_replica_drains_its_backlog():
    scales_with_a_backlog({"replicas": 3}, {"replicas": 1})


def test_draining_replica_tolerates_slow_output_acks():
    scales_with_a_backlog({"replicas": 2}, {"replicas": 1}, events=90, delay_s=0.2, response_timeout_ms="1000")


def test_removed_partitioned_replica_drains_its_own_backlog():
    scales_with_a_backlog({"replicas": 3, "partition_key": "sensor"}, {"replicas": 1, "partition_key": "sensor"})


def test_existing_replicas_drain_their_backlog_when_a_partitioned_replica_is_added():
    scales_with_a_backlog({"replicas": 2, "partition_key": "sensor"}, {"replicas": 3, "partition_key": "sensor"})


def test_partitioned_replica_is_added_while_the_backlog_grows():
    scales_with_a_backlog(
        {"replicas": 2, "partition_key": "sensor"}, {"replicas": 3, "partition_key": "sensor"}, rate=300
    )


def test_backlog_is_drained_when_a_pipeline_becomes_partitioned():
    scales_with_a_backlog({"replicas": 1}, {"replicas": 2, "partition_key": "sensor"})


def scales_under_load(counts, rate=1000, **settings):
    with Cluster(coordinators=1, workers=4) as cluster:
        cluster.add_mqtt_connector()
        program = filter_program("in/0", "out/0")
        deploy(cluster, program, replicas=counts[0], **settings)
        sink = Sink(cluster.broker.port, ["out/0"])
        source = Source(cluster.broker.port, ["in/0"]).start(rate)
        for count in counts[1:]:
            assert sink.wait_distinct(sink.distinct() + 200)
            deploy(cluster, program, replicas=count, **settings)
            wait_instances(cluster, ["p"] if count == 1 else [f"p#{n}" for n in range(count)])
        assert sink.wait_distinct(sink.distinct() + 200)
        result = settle(source, sink, PAIRS)
        print(f"\nreplicas {counts}: {result['expected']} expected, {len(result['duplicates'])} duplicates")
        assert (result["lost"], result["unexpected"]) == ([], []), result["lost"][:20]
        return len(result["duplicates"])


def test_rescaling_under_load_loses_nothing():
    scales_under_load([3, 2, 4, 1, 2])


def test_rescaling_between_one_and_two_replicas_causes_few_duplicates():
    counts = [2, 1, 2, 1, 2, 1, 2, 1]
    assert scales_under_load(counts, rate=4000) < len(counts)


def test_rescaling_partitioned_replicas_under_load_loses_nothing():
    scales_under_load([3, 2, 4, 1, 2], partition_key="sensor")


def test_backlog_of_a_slow_sink_survives_an_update():
    with Cluster(coordinators=1, workers=1) as cluster, SlowLink(cluster.broker.port, 0.02) as slow:
        cluster.add_mqtt_connector()
        cluster.add_mqtt_connector("slow", port=slow.port, window=1, response_timeout_ms=60000)
        program = filter_program("in/0", "out/0").replace(".to(mq", ".to(slow")
        deploy(cluster, program)
        sink = Sink(cluster.broker.port, ["out/0"])
        source = Source(cluster.broker.port, ["in/0"]).publish(400)
        source.wait_acked()
        # The new version produces outputs before the slow sink has reconnected.
        deploy(cluster, program.replace("> 50.0", "> 49.0"))
        result = settle(source, sink, PAIRS)
        assert (result["lost"], result["unexpected"]) == ([], []), result
