"""Automatic rebalancing leaves the pipelines in place whose inputs a move would lose."""
from tests.harness.cluster import Cluster, Worker
from tests.harness.load import Sink, Source
from tests.harness.process import wait_until


def rule(topic, connector="mq"):
    return f'stream S = SensorReading.from({connector}, topic: "{topic}").aggregate(seq: count()).to(mq, topic: "out")'


def test_qos_0_inputs_and_clean_sessions_pin_a_pipeline_across_restarts():
    with Cluster(coordinators=1, workers=1, coordinator_flags=["--rebalance-after", "1s"]) as cluster:
        cluster.add_mqtt_connector()
        cluster.add_mqtt_connector("clean", clean="true")
        cluster.deploy("solo", {"p": rule("in/volatile")})
        cluster.deploy("feed", {"p": rule("in/+"), "q": rule("in/safe")})
        for n in range(3):
            cluster.deploy(f"clean{n}", {"p": rule("in/safe", "clean")})
        cluster.deploy("safe", {"p": rule("in/safe")})
        sink = Sink(cluster.broker.port, ["out"])
        Source(cluster.broker.port, ["in/volatile"], qos=0).publish(1).close()
        wait_until(lambda: sink.count == 2, what="the results")
        sink.close()
        wait_until(
            lambda: any(
                "QoS 0" in c["problem"] and {p["group"] for p in c["affected"]} == {"solo", "feed"}
                for c in cluster.api().get("conditions").json["conditions"]
            ),
            what="the health check after the input",
        )
        for process in cluster.workers[0], cluster.coordinators[0]:
            process.kill()
            process.start()
        cluster.wait_running()
        cluster.workers.append(Worker(cluster, "w2", cluster.coordinators[0], []).start())

        def moved():
            return {name for name, (worker, _) in cluster.placements().items() if worker != cluster.workers[0].id}

        wait_until(moved, 60, "the rebalancing")
        cluster.wait_migrations()
        assert moved() == {"safe/p"}
