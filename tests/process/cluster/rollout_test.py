"""Tests rolling updates of pipeline groups with real workers and a real broker."""
import threading

import pytest

from tests.harness.broker import Broker
from tests.harness.cluster import Cluster
from tests.harness.filters import INFLIGHT, deploy_filters, drive, filter_program
from tests.harness.load import Sink, Source
from tests.harness.process import wait_until


def spec_of(pairs, **programs):
    return {
        "name": "filters",
        "pipelines": [
            {"name": f"p{n}", "source": programs.get(f"p{n}", filter_program(i, o))}
            for n, (i, o) in enumerate(pairs.items())
        ],
    }


def equivalent_program(pairs, number, connector="mq"):
    """Returns a different but equivalent filter program for pipeline `number`."""
    topic_in, topic_out = list(pairs.items())[number]
    return (
        f'stream Warm = SensorReading.from({connector}, topic: "{topic_in}").where(temperature > 50.0 and temperature > 49.0)'
        f'.to({connector}, topic: "{topic_out}")\n'
    )


def placements(api):
    return {p["pipeline_name"]: p for p in api.get("pipeline-groups/filters").json["placements"]}


def test_update_under_load_loses_nothing_and_restarts_only_changed_pipelines(cluster):
    pairs = deploy_filters(cluster)
    api = cluster.api()

    def update(_):
        response = api.put(
            "pipeline-groups/filters?wait=9",
            spec_of(pairs, p0=equivalent_program(pairs, 0), p2=equivalent_program(pairs, 2)),
        )
        assert response.status == 200 and response.json["status"] == "running", response
        assert response.json["rollout"] == {"version": 2, "state": "done", "done": 2, "total": 2}

    result = drive(cluster, pairs, 2000, update)
    assert result["lost"] == [] and result["unexpected"] == [], result
    assert len(result["duplicates"]) <= 2 * INFLIGHT
    shown = placements(api)
    assert {name: p["epoch"] for name, p in shown.items()} == {"p0": 2, "p1": 1, "p2": 2, "p3": 1}
    assert (shown["p0"]["version"], shown["p1"]["version"]) == (2, 1)


def test_updates_that_rename_the_connector_lose_nothing(cluster):
    """The broker session belongs to the pipeline and does not depend on the connector name."""
    pairs = deploy_filters(cluster, 1)
    api = cluster.api()
    cluster.add_mqtt_connector("again", keepalive="50")

    def update(_):
        for n in range(100):
            response = api.put(
                "pipeline-groups/filters?wait=9",
                spec_of(pairs, p0=equivalent_program(pairs, 0, ["again", "mq"][n % 2])),
            )
            assert response.status == 200 and response.json["status"] == "running", response

    result = drive(cluster, pairs, 2000, update, rate=1500)
    assert result["lost"] == [] and result["unexpected"] == [], result
    assert placements(api)["p0"]["version"] == 101


def test_updates_that_replace_the_connector_lose_nothing(cluster):
    """The new connector has a different user name and therefore a different session. The pipeline also has a source at
    a second broker address."""
    pairs = deploy_filters(cluster, 1)
    api = cluster.api()
    cluster.add_mqtt_connector("again", username="bob")
    cluster.add_mqtt_connector("other", host="localhost")

    def update(_):
        for n in range(20):
            source = (
                equivalent_program(pairs, 0, ["again", "mq"][n % 2])
                + 'stream Other = F.from(other, topic: "z").to(other, topic: "y")\n'
            )
            response = api.put("pipeline-groups/filters?wait=9", spec_of(pairs, p0=source))
            assert response.status == 200 and response.json["status"] == "running", response

    result = drive(cluster, pairs, 2000, update, rate=1500)
    assert result["lost"] == [] and result["unexpected"] == [], result


def test_replaced_connectors_keep_separate_backlogs_and_an_abandoned_session_is_logged(cluster):
    second, api = Broker(cluster.folder, name="second").start(), cluster.api()
    for name, params in {
        "a": {},
        "a2": {"username": "bob"},
        "b": {"port": str(second.port)},
        "b2": {"port": str(second.port), "username": "bob"},
    }.items():
        cluster.add_mqtt_connector(name, **params)

    def deploy(**streams):
        source = "".join(
            f'stream {name} = SensorReading.from({connector}, topic: "in").to(a, topic: "{name}")\n'
            for name, connector in streams.items()
        )
        assert (
            api.put("pipeline-groups/g?wait=9", {"pipelines": [{"name": "p", "source": source, "feed": "none"}]}).json[
                "status"
            ]
            == "running"
        )

    deploy(A="a", B="b")
    sink, sources = Sink(cluster.broker.port, ["A", "B"]), [
        Source(port, ["in"]) for port in (cluster.broker.port, second.port)
    ]
    for worker in cluster.workers:
        worker.process.terminate()
    for source, count in zip(sources, (30, 70)):
        source.publish(count).wait_acked()
    source = 'stream A = SensorReading.from(a2, topic: "in").to(a, topic: "A")\nstream B = SensorReading.from(b2, topic: "in").to(a, topic: "B")\n'
    assert (
        api.put("pipeline-groups/g?wait=0", {"pipelines": [{"name": "p", "source": source, "feed": "none"}]}).status
        == 200
    )
    worker = cluster.workers[0]
    worker.start()
    sink.wait_distinct(70, topic="B")
    sink.wait_distinct(30, topic="A")
    assert (sink.distinct("A"), sink.distinct("B")) == (30, 70)
    deploy(A="a")
    deploy(A="b")
    worker.process.wait_line("session_abandoned")
    for client in (sink, *sources):
        client.close()
    second.stop()


def test_failed_edit_stays_and_blocks_no_other_pipeline(cluster):
    pairs = deploy_filters(cluster)
    api = cluster.api()
    api.post("connectors", {"name": "nowhere", "connector_type": "mqtt", "params": {"url": "env:PERUN_SECRET_NOT_SET"}})
    edits = {f"p{n}": equivalent_program(pairs, n) for n in (0, 1, 3)}
    edits["p1"] = edits["p1"].replace("to(mq", "to(nowhere")

    def update(_):
        assert api.put("pipeline-groups/filters?wait=9&skip_check=true", spec_of(pairs, **edits)).status == 200
        wait_until(lambda: api.get("pipeline-groups/filters").json["rollout"]["state"] == "done", what="the rollout")
        wait_until(lambda: "PERUN_SECRET_NOT_SET" in str(placements(api)["p1"]["error"]), what="the error")
        group = api.get("pipeline-groups/filters").json
        assert group["version"] == 2 and {name: group["sources"][name] for name in edits} == edits
        assert [(placements(api)[name]["status"], placements(api)[name]["version"]) for name in ("p0", "p3")] == [
            ("Running", 2)
        ] * 2
        assert api.post("pipeline-groups/filters/rollback?wait=9", {"version": 1}).json["status"] == "running"

    result = drive(cluster, pairs, 2000, update)
    assert result["lost"] == [] and result["unexpected"] == [], result


def test_superseded_update_returns_409_to_the_waiting_client(cluster):
    pairs = deploy_filters(cluster, 1)
    api = cluster.api()
    unplaceable = spec_of(pairs, p0=equivalent_program(pairs, 0))
    unplaceable["pipelines"][0]["worker_selector"] = {"zone": "none"}
    responses = []
    caller = threading.Thread(
        target=lambda: responses.append(
            cluster.api().put("pipeline-groups/filters?wait=9&skip_check=true", unplaceable)
        )
    )
    caller.start()
    wait_until(lambda: api.get("pipeline-groups/filters").json["version"] == 2, 5, "the first update")
    second = api.put("pipeline-groups/filters?wait=9", spec_of(pairs, p0=equivalent_program(pairs, 0)))
    caller.join()
    assert second.status == 200 and second.json["version"] == 3 and second.json["status"] == "running", second
    assert (
        responses[0].status == 409
        and responses[0].json["code"] == "superseded"
        and "version 3" in responses[0].json["error"]
    ), responses


def test_new_leader_continues_the_rollout(cluster):
    pairs = deploy_filters(cluster)
    leader = cluster.wait_leader()
    other = next(c for c in cluster.coordinators if c is not leader)
    body = spec_of(pairs, **{f"p{n}": equivalent_program(pairs, n) for n in range(4)})
    caller = threading.Thread(target=lambda: other.api.put("pipeline-groups/filters?wait=0", body))
    caller.start()
    wait_until(lambda: other.api.get("pipeline-groups/filters").json["version"] == 2, 10, "the update to be stored")
    leader.kill()
    caller.join()
    wait_until(
        lambda: other.api.get("pipeline-groups/filters").json["rollout"]["state"] == "done",
        20,
        "the rollout to be done",
    )
    assert {p["version"] for p in placements(other.api).values()} == {2}
    assert drive(cluster, pairs, 2000)["lost"] == []


@pytest.mark.parametrize("client", ["native", "paho"])
@pytest.mark.parametrize("version", ["5", "3.1.1"])
def test_update_removes_obsolete_subscriptions(client, version):
    with Cluster(coordinators=1, workers=1) as cluster:
        cluster.add_mqtt_connector(client=client, version=version)
        api = cluster.api()
        spec = {"name": "g", "pipelines": [{"name": "p", "source": filter_program("old/#", "out/0")}]}
        assert api.post("pipeline-groups?wait=8", spec).json["status"] == "running"
        spec["pipelines"][0]["source"] = filter_program("new/0", "out/0")
        assert api.put("pipeline-groups/g?wait=8", spec).json["status"] == "running"
        sink = Sink(cluster.broker.port, ["out/0"])
        source = Source(cluster.broker.port, ["old/0", "new/0"]).publish(200)
        source.wait_acked()
        assert sink.wait_distinct(50) and sink.wait_quiet() and sink.distinct() == 50
        lines = cluster.workers[0].api.get("/metrics").body.decode().split("\n")
        assert [line.rsplit(" ", 1)[1] for line in lines if line.startswith("perun_pipeline_events_in_total{")] == [
            "100"
        ]
        source.close()
        sink.close()


@pytest.mark.parametrize("client", ["native", "paho"])
def test_update_removes_the_obsolete_subscriptions_of_a_lost_worker(client):
    with Cluster(coordinators=1, workers=2) as cluster:
        cluster.add_mqtt_connector(client=client)
        api = cluster.api()
        spec = {"name": "g", "pipelines": [{"name": "p", "source": filter_program("old/#", "out/0")}]}
        assert api.post("pipeline-groups?wait=8", spec).json["status"] == "running"
        first = cluster.worker(cluster.placements()["g/p"][0])
        other = next(w for w in cluster.workers if w is not first)
        first.process.freeze()  # This worker never receives the update.
        spec["pipelines"][0]["source"] = filter_program("new/0", "out/0")
        assert api.put("pipeline-groups/g?wait=0&skip_check=true&discard_backlog=true", spec).status == 200
        wait_until(
            lambda: cluster.placements()["g/p"] == (other.id, "Running"), 20, "the update to run on the other worker"
        )
        sink = Sink(cluster.broker.port, ["out/0"])
        source = Source(cluster.broker.port, ["old/0", "new/0"]).publish(200)
        source.wait_acked()
        assert sink.wait_distinct(50) and sink.wait_quiet() and sink.distinct() == 50
        lines = other.api.get("/metrics").body.decode().split("\n")
        assert [line.rsplit(" ", 1)[1] for line in lines if line.startswith("perun_pipeline_events_in_total{")] == [
            "100"
        ]
        source.close()
        sink.close()
        first.process.thaw()
