"""D-N08: Silence the first of two name servers, so that each lookup takes 5 s, and then kill a primary.

The broker and all nodes have host names. The failover must complete, and no other worker may be declared lost."""
import time

from tests.drills.stall_rig import StallRig
from tests.harness.name_server import name_servers

ABOUT = {
    "id": "D-N08",
    "title": "Failover while the first name server is down",
    "n": 10,
    "quick": 1,
    "namespace": True,
    "relaxed_timeouts": True,
    "local_only": "replaces /etc/resolv.conf",
}
CACHED_S = 20  # A pending lookup ends within 5 s, and its answer is cached for 15 s.


def use_host_names(cluster):
    cluster.broker.host = "broker.plant.test"
    urls = {node: f"http://{node.name}.plant.test:{node.port}" for node in cluster.nodes()}
    cluster.peer_urls = [urls[coordinator] for coordinator in cluster.coordinators]
    for node, url in urls.items():
        node.flags += ["--allow-host", f"{node.name}.plant.test", "--advertise-address", url]


def run(drill):
    rig = StallRig(drill)
    use_host_names(rig.cluster)
    rig.share_coordinator_list()
    with name_servers() as (first, _), rig:
        for number in drill.repeat():
            if number > 1:
                time.sleep(CACHED_S)
            first.is_dead, first.dropped = True, 0
            rig.pause()
            rig.fail_over()
            drill.confirm_fault("dead name server", first.dropped > 0)
            first.is_dead = False
        lost = len(rig.cluster.events_of("worker_lost"))
        drill.gate("missing or extra worker_lost events", abs(lost - drill.n), 0, "", is_exact=True, n=drill.n)
        rig.gate_results()
