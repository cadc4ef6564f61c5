"""Takes rules with `keep` between this version and the binary PERUN_PREVIOUS, which lacks it. See README.md."""
import os

import pytest

from tests.harness.cluster import Cluster, binary
from tests.harness.process import wait_until
from tests.harness.site import Site

OLD, NEW = os.path.abspath(os.environ["PERUN_PREVIOUS"]), binary()
KEEP = ", keep: 1h"


def program(distinct="", lookup=""):
    return (
        'stream Rows = Row.from(mq, topic: "row")\n'
        f'stream S = E.from(mq, topic: "in").distinct(n{distinct}).lookup(Rows, id{lookup})'
        '.to(mq, topic: "out/a", qos: 2, payload: [n, Rows.x ?? 0])'
    )


def switch(cluster, version):
    nodes = cluster.coordinators + cluster.workers
    assert [node.process.terminate() for node in nodes] == [0, 0]
    for node in nodes:
        node.binary = version
        node.start()
    cluster.wait_workers_ready(60)


def check_state(site):
    """Repeats all earlier events, and sends one more. Only the new event has a result, and it finds its row."""
    numbers = range(len(site.results["a"]) + 1)
    site.send("in", *({"n": n, "id": 1} for n in numbers))
    site.expect("a", [[n, 7] for n in numbers])


@pytest.mark.parametrize("operator", ["distinct", "lookup"])
def test_a_rollback_preserves_the_state_with_and_without_keep(operator):
    with Cluster(coordinators=1, workers=1) as cluster, Site(cluster) as site:
        switch(cluster, OLD)
        cluster.add_mqtt_connector()
        cluster.deploy("g", {"a": program(), "neighbor": program().replace("out/a", "out/b")})
        site.send("row", {"id": 1, "x": 7})
        check_state(site)
        switch(cluster, NEW)
        check_state(site)
        site.add("a", program(**{operator: KEEP}))
        check_state(site)

        def has_stopped():
            types = {condition["type"] for condition in site.api.get("conditions").json["conditions"]}
            return types & {"not_running", "waiting_for_state"}

        switch(cluster, OLD)
        wait_until(has_stopped, 60, "the refusal")
        switch(cluster, NEW)
        check_state(site)
        site.add("a", program())
        check_state(site)
        switch(cluster, OLD)
        check_state(site)
        site.expect("b", site.results["a"])
        assert cluster.events_of("state_lost") == []


@pytest.mark.parametrize("keep", [KEEP, ", keep: 0s"])
def test_a_stored_lookup_with_keep_runs_and_finds_its_rows(keep):
    with Cluster(coordinators=1, workers=1) as cluster, Site(cluster) as site:
        switch(cluster, OLD)
        cluster.add_mqtt_connector()
        cluster.deploy("g", {"a": program(lookup=keep)})
        site.send("row", {"id": 1, "x": 7}, retain=True)
        site.send("in", {"n": 0, "id": 1})
        site.expect("a", [[0, 0]])
        switch(cluster, NEW)
        site.send("in", {"n": 0, "id": 1}, {"n": 1, "id": 1})
        site.expect("a", [[0, 0], [1, 7]])
