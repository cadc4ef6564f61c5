"""A rule whose key or field is always missing is not healthy."""
from tests.harness.cluster import Cluster
from tests.harness.process import wait_until
from tests.harness.sink_scene import SinkScene

FROM = 'E.from(mq, topic: "in")'
HEAD = f"stream In = {FROM}\nstream Other = In.emit(k: id)\nstream S = "
COUNT = ".window(9).aggregate(c: count())"
# Each problem is identified by a part of its description.
NO_KEY, NO_SIDE = ("as a key", "`k` is missing or null"), ("as a key", "`k` is missing or null (events of In)")
TYPO = "similar name"
RULES = {
    "In.partition_by(k)" + COUNT: NO_KEY,
    "In.emit(k).partition_by(k)" + COUNT: NO_KEY,
    "In.partition_by([id, k])" + COUNT: NO_KEY,
    "join(Other, In).on(Other.k == In.k).window(1s)": NO_SIDE,
    "Other as a -> In where k == a.k as b .within(1ms)": NO_SIDE,
    "In.lookup(In, id).emit(w: In.Extra)": (TYPO, "a rule reads `In.Extra`, but the rows have `extra`"),
    "In.lookup(Other, k: Extra)": (TYPO, "stream S reads `Extra`, but the events have `extra`"),
    "In.lookup(Other, k: id).where(Extra > 0)": (TYPO, "stream S reads `Extra`, but the events have `extra`"),
    "In.lookup(Other, k: id).emit(k: Other.k, at: Other.timestamp, row: Other)": None,
    'In.where(id == "50" or absent == 1)': None,
    "In.partition_by(k ?? id)" + COUNT: None,
    "In.partition_by([id, nothing])" + COUNT: None,
    "In.partition_by(rare)" + COUNT: None,
    "In.where(id < 0).partition_by(k)" + COUNT: None,
    "Other.partition_by(k)" + COUNT: None,
}


def test_only_rules_that_fail_for_every_event_are_reported():
    with Cluster(coordinators=1, workers=1) as cluster, SinkScene(cluster) as scene:
        cluster.add_mqtt_connector()
        rules = {f"p{i}": rule for i, rule in enumerate(RULES)}
        pipelines = [{"name": name, "source": HEAD + rule} for name, rule in rules.items()]
        scene.api.put("pipeline-groups/g", {"pipelines": pipelines}).require_success()
        wait_until(lambda: scene.api.get("pipeline-groups/g").json["status"] == "running", 60, "the group")

        def reported():
            found = scene.api.get("conditions").json["conditions"]
            return {
                rules[c["pipeline"]]: (problem, c["cause"].removeprefix("stream S, line 3: "))
                for c in found
                for problem in (NO_KEY[0], TYPO)
                if c["type"] in ("field_misspelled", "key_missing") and problem in c["problem"]
            }

        event = {"id": 1, "v": "50", "nothing": None, "extra": 1}
        scene.publish([event] * 120 + [dict(event, rare=1)], "in")
        expected = {rule: problem for rule, problem in RULES.items() if problem}
        try:
            wait_until(lambda: reported() == expected, 60, "the conditions", every=0.5)
        finally:
            assert reported() == expected
        scene.publish([dict(event, k=1, Extra=1)] * 2, "in")
        wait_until(lambda: reported() == {}, 60, "the conditions to clear")
