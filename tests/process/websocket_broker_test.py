"""Tests MQTT over WebSocket, which only the Paho client supports."""
from tests.harness.cluster import Cluster
from tests.harness.load import Sink, Source, compare
from tests.harness.process import free_port, wait_until
from tests.process.conftest import filter_program


def test_websocket_pipeline_survives_a_migration_and_a_broker_restart():
    cluster = Cluster(coordinators=1, workers=2)
    port = free_port()
    with open(cluster.broker.config, "a", encoding="utf-8") as config:
        config.write(f"listener {port} 127.0.0.1\nprotocol websockets\n")
    with cluster:
        api = cluster.api()
        cluster.add_mqtt_connector(port=str(port), client="paho", websocket="/mqtt")
        spec = {"name": "g", "pipelines": [{"name": "p", "source": filter_program("in/0", "out/0")}]}
        response = api.post("pipeline-groups?wait=8", spec)
        assert response.status == 201 and response.json["status"] == "running", response
        sink, source = Sink(cluster.broker.port, ["out/0"], clean=False), Source(cluster.broker.port, ["in/0"])
        source.publish(200)
        assert sink.wait_distinct(100)
        assert api.post(f"workers/{response.json['placements'][0]['worker_id']}/drain").json["status"] == "drained"
        source.publish(200)
        assert sink.wait_distinct(200)
        cluster.broker.restart()
        source.publish(200)  # The reconnect order does not matter, because the persistent sessions queue the messages.
        source.wait_acked()
        assert sink.wait_distinct(300)
        assert compare(source, sink, {"in/0": "out/0"})["lost"] == []
        wait_until(lambda: api.get("pipeline-groups/g").json["status"] == "running", 15, "the pipeline to run again")
        source.close()
        sink.close()


def test_native_client_rejects_websocket_and_suggests_paho():
    with Cluster(coordinators=1, workers=1) as cluster:
        connector = {"name": "mq", "connector_type": "mqtt", "params": {"host": "b", "websocket": "/mqtt"}}
        response = cluster.api().post("connectors", connector)
        assert (
            response.status == 400
            and "params.client must be paho when connecting to the broker over WebSocket" in str(response.json)
        )
