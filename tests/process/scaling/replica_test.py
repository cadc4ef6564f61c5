"""Tests that exactly one replica of a pipeline handles each event, including during failover."""
import json

from tests.harness.cluster import Cluster
from tests.harness.filters import exact_events, filter_program
from tests.harness.load import Sink, Source, compare
from tests.harness.process import wait_until

WINDOW = 20


def deploy(cluster, **settings):
    cluster.add_mqtt_connector()
    response = cluster.deploy("g", {"p": {"source": filter_program("in/0", "out/0"), **settings}})
    return {p["pipeline_name"]: p["worker_id"] for p in response.json["placements"]}


def replica_counters(cluster):
    """Returns the event counters of each replica, summed over the running workers."""
    found = {}
    for worker in cluster.workers:
        if not worker.process.is_alive():
            continue
        for line in worker.api.get("/metrics").body.decode().split("\n"):
            for name in ("events_in_total", "events_filtered_total", "events_out_total", "dead_lettered_total"):
                if line.startswith(f"perun_pipeline_{name}{{"):
                    key = found.setdefault(line.split('pipeline="')[1].split('"')[0], {})
                    key[name] = key.get(name, 0) + int(float(line.rsplit(" ", 1)[1]))
    return found


def assert_all_delivered(cluster, count):
    result = exact_events(cluster, {"in/0": "out/0"}, count)
    assert (result["lost"], result["duplicates"], result["received"]) == ([], [], count // 2)


def test_events_are_distributed_round_robin_without_a_partition_key():
    with Cluster(coordinators=1, workers=3) as cluster:
        placed = deploy(cluster, replicas=3)
        assert sorted(placed) == ["p#0", "p#1", "p#2"] and len(set(placed.values())) == 3
        assert_all_delivered(cluster, 600)
        seen = wait_until(
            lambda: (h := replica_counters(cluster)) and sum(v["events_in_total"] for v in h.values()) == 600 and h,
            5,
            "600 inputs",
        )
        assert [v["events_in_total"] for v in seen.values()] == [200, 200, 200]


def test_events_are_partitioned_by_key_and_invalid_inputs_count_once():
    with Cluster(coordinators=1, workers=3) as cluster:
        deploy(cluster, replicas=3, partition_key="sensor")
        assert_all_delivered(cluster, 600)
        bad = Source(cluster.broker.port, ["in/0"], client_id="bad")
        for payload in (
            "no json",
            "[1]",
            '{"temperature":80}',
            '{"temperature":80,"sensor":null}',
            '{"temperature":80,"sensor":{"a":1}}',
        ):
            bad.client.publish("in/0", payload, qos=1).wait_for_publish()
        bad.close()
        counts = lambda h: (
            sum(v["events_in_total"] for v in h.values()),
            sum(v["events_out_total"] for v in h.values()),
        )
        seen = wait_until(
            lambda: (h := replica_counters(cluster)) and counts(h) == (3 * 605, 303) and h,
            15,
            "the inputs and the outputs",
        )
        assert seen["p#0"]["dead_lettered_total"] == 2 and sum(v["dead_lettered_total"] for v in seen.values()) == 2
        assert all(v["events_out_total"] > 50 for v in seen.values())


def test_injected_event_goes_to_the_same_replica_as_an_mqtt_event():
    with Cluster(coordinators=1, workers=2) as cluster:
        deploy(cluster, replicas=2, partition_key="k")
        sink = Sink(cluster.broker.port, ["out/0"])
        source = Source(cluster.broker.port, ["in/0"])
        values = ["a", 'b\u00e9"', 1, 2, 2.5, -7, 1e300, True, False, "", "1"]
        for at, value in enumerate(values):
            before = replica_counters(cluster)
            event = {"event_type": "SensorReading", "seq": at, "temperature": 80.0, "k": value}
            source.client.publish("in/0", json.dumps(event), qos=1).wait_for_publish()
            assert sink.wait_distinct(at + 1)
            after = wait_until(
                lambda: (h := replica_counters(cluster))
                and sum(v["events_out_total"] for v in h.values()) == 2 * at + 1
                and h,
                5,
                "the output to be counted",
            )
            handler = next(name for name in after if after[name]["events_out_total"] > before[name]["events_out_total"])
            fields = {"temperature": 80.0, "k": value, "seq": 1000}
            response = cluster.api().post("pipeline-groups/g/inject", {"event_type": "SensorReading", "fields": fields})
            assert response.json["routed_to"] == handler, (value, handler, response)
            wait_until(
                lambda: sum(v["events_out_total"] for v in replica_counters(cluster).values()) == 2 * at + 2,
                5,
                "the output of the injected event",
            )
        source.close()
        sink.close()


def check_failover(**settings):
    with Cluster(coordinators=1, workers=3) as cluster:
        placed = deploy(cluster, **settings)
        sink = Sink(cluster.broker.port, ["out/0"])
        source = Source(cluster.broker.port, ["in/0"]).start(1000)
        for instance in sorted(placed):
            assert sink.wait_distinct(sink.distinct() + 300)
            victim = cluster.worker(cluster.placements()[f"g/{instance}"][0])
            victim.kill()
            wait_until(
                lambda: all(w and w != victim.id and s == "Running" for w, s in cluster.placements().values()),
                15,
                "all replicas to fail over",
            )
            victim.start()
            cluster.wait_workers_ready()
        source.stop()
        source.wait_acked()
        assert sink.wait_distinct(len(source.expected("in/0")))
        sink.wait_quiet()
        result = compare(source, sink, {"in/0": "out/0"})
        source.close()
        sink.close()
        assert (result["lost"], result["unexpected"]) == ([], []) and len(result["duplicates"]) <= WINDOW * len(placed)


def test_round_robin_replica_fails_over_without_loss():
    check_failover(replicas=2)


def test_partitioned_replica_fails_over_without_loss():
    check_failover(replicas=2, partition_key="sensor")
