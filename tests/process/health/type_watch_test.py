"""Messages that a source drops for their event type are reported, unless another stream of the group reads them."""
from tests.harness.cluster import Cluster
from tests.harness.process import wait_until
from tests.harness.sink_scene import SinkScene

DOOR = 'stream All = Door.from(mq, topic: "in")'
FORCED = 'stream F = forced.from(mq, topic: "%s")'
DROPS = "stream All drops messages of the type "
# The programs of each group, and the cause that its first pipeline reports.
GROUPS = {
    "alone": ([DOOR], DROPS + "forced"),
    "other-topic": ([DOOR, FORCED % "elsewhere"], DROPS + "forced"),
    "one-of-two": ([DOOR, FORCED % "+"], DROPS + "low?battery"),
    "same-program": ([DOOR + "\nstream F = forced.emit(n)"], DROPS + "low?battery"),
    "any-type": ([DOOR, 'stream Any = Any.from(mq, topic: "in", type: null)'], None),
    "explicit": (['stream All = Door.from(mq, topic: "in", type: "event_type")'], None),
    "own-output": (['stream All = Door.from(mq, topic: "loop/#").emit(n).to(mq, topic: "loop/out")'], None),
}


def test_only_types_that_the_group_does_not_read_are_reported():
    with Cluster(coordinators=1, workers=1) as cluster, SinkScene(cluster) as scene:
        cluster.add_mqtt_connector()

        def deploy(group, sources):
            pipelines = [{"name": f"p{i}", "source": source} for i, source in enumerate(sources)]
            scene.api.put(f"pipeline-groups/{group}", {"pipelines": pipelines}).require_success()
            wait_until(lambda: scene.api.get(f"pipeline-groups/{group}").json["status"] == "running", 60, group)

        def reported():
            found = scene.api.get("conditions").json["conditions"]
            dropped = [c for c in found if c["type"] == "inputs_unrouted" and "drops messages" in c["problem"]]
            return {c["group"]: c["cause"] for c in dropped if c["pipeline"] == "p0"}

        for group, (sources, _) in GROUPS.items():
            deploy(group, sources)
        scene.publish({"n": 1}, "loop/in")
        scene.publish([{"n": 1}, {"event_type": "forced"}, {"event_type": "low battery"}], "in")
        expected = {group: cause for group, (_, cause) in GROUPS.items() if cause}
        try:
            wait_until(lambda: reported() == expected, 60, "the conditions", every=0.5)
        finally:
            assert reported() == expected
        health = {group: scene.api.get(f"pipeline-groups/{group}").json["health"] for group in GROUPS}
        assert {group for group in GROUPS if health[group] != "healthy"} == set(expected)
        deploy("alone", GROUPS["any-type"][0])
        deploy("other-topic", GROUPS["any-type"][0])
        del expected["alone"], expected["other-topic"]
        assert reported() == expected
