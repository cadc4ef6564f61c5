"""Tests the source positions and counters returned by GET /pipelines/{group}/{pipeline}/operators."""
from conftest import assert_error, spec
from tests.harness.cluster import Cluster
from tests.harness.load import Source
from tests.harness.process import wait_until

PROGRAM = """connector own = mqtt(host: "127.0.0.1", password: "a long
secret")
stream Hot = Reading.from(own, topic: "in/ü").where(t > 1 and
    name != "größer").window(5)
    .aggregate(n: count()).to(own, topic: "out")
stream Both = merge(Hot.where(n > 1), Other).where(prev(n) < n)
stream Rise = A as a -> B where x > a.x as b .within(1m).emit(x: b.x)
"""


def operator_sources(response):
    """Return (name, source text at the reported position) for each operator."""
    lines = response["source"].split("\n")

    def offset(line, column):
        return sum(len(text) + 1 for text in lines[: line - 1]) + column - 1

    return [
        (o["name"], response["source"][offset(o["line"], o["column"]) : offset(o["end_line"], o["end_column"])])
        for o in response["operators"]
    ]


def test_positions_match_the_source_with_masked_passwords(api):
    assert api.put("pipeline-groups/placed?wait=0", spec("placed", source=PROGRAM)).status == 201
    response = api.get("pipelines/placed/px/operators").json
    assert (
        response["source"]
        == api.get("pipeline-groups/placed").json["sources"]["px"]
        == PROGRAM.replace("a long\nsecret", "***")
    )
    assert operator_sources(response) == [
        ("from", 'Reading.from(own, topic: "in/ü")'),
        ("where", '.where(t > 1 and\n    name != "größer")'),
        ("window", ".window(5)\n    .aggregate(n: count())"),
        ("to", '.to(own, topic: "out")'),
        ("merge", "merge(Hot.where(n > 1), Other)"),
        ("prev", ".where(prev(n) < n)"),
        ("where", ".where(prev(n) < n)"),
        ("sequence", "A as a -> B where x > a.x as b .within(1m)"),
        ("emit", ".emit(x: b.x)"),
    ]
    assert [(o["id"], o["in"], o["out"]) for o in response["operators"]] == [(n, None, None) for n in range(9)]
    assert (response["version"], response["operators_total"], response["diagnostics"]) == (1, 9, [])
    assert_error(api.get("pipelines/placed/py/operators"), 404, "pipeline_not_found")
    assert_error(api.get("pipelines/absent/px/operators"), 404, "group_not_found")


def test_operator_list_is_truncated_at_1000(api):
    for count in 999, 1000, 1001:
        source = "".join(f"stream S{n} = E{'.where(x)' * min(50, count - 50 * n)}\n" for n in range(-(-count // 50)))
        assert api.put(f"pipeline-groups/many-{count}?wait=0", spec(f"many-{count}", source=source)).status == 201
        response = api.get(f"pipelines/many-{count}/px/operators").json
        assert (len(response["operators"]), response["operators_total"]) == (min(count, 1000), count)


def test_counters_belong_to_the_running_version():
    source = 'stream Hot = Reading.from(mq, topic: "in").emit(t: t).where(t > 1).where(t > 3).to(mq, topic: "out")\nstream Few = Hot.limit(1)\n'
    with Cluster(coordinators=1, workers=1) as cluster:
        api = cluster.api()
        cluster.add_mqtt_connector()
        assert api.put("pipeline-groups/g?wait=9", spec("g", source=source)).json["status"] == "running"
        publisher = Source(cluster.broker.port, [])
        for t in range(6):
            publisher.client.publish("in", f'{{"event_type":"Reading","t":{t}}}', qos=1).wait_for_publish(10)
        publisher.close()
        wanted = [
            ("from", 6, 6),
            ("emit", None, None),
            ("where", 6, 4),
            ("where", 4, 2),
            ("to", None, None),
            ("limit", 2, 1),
        ]
        wait_until(
            lambda: [(o["name"], o["in"], o["out"]) for o in api.get("pipelines/g/px/operators").json["operators"]]
            == wanted,
            60,
            "the counts",
        )
        waiting = spec("g", source=source.replace("t > 3", "t > 4"), worker_selector={"zone": "nowhere"})
        assert api.put("pipeline-groups/g?wait=0&skip_check=true", waiting).json["version"] == 2
        response = api.get("pipelines/g/px/operators").json
        assert (response["version"], response["source"]) == (1, source)
