"""D-S03: Run 1,000 pipelines on four workers and kill one worker.

Its pipelines must fail over promptly, writes must stay fast, and the other pipelines must be unaffected."""
import threading
import time

from tests.drills.rig import Rig

ABOUT = {"id": "D-S03", "title": "Failover with 1,000 pipelines", "n": 3, "quick": 0}
PIPELINES = 1000
RUNNING_MS_MAX = 3000
WRITE_MS_P99_MAX = 200


def write_probes(drill, rig, is_over):
    """Measure the latency of replicated writes during the failover."""
    api = rig.cluster.coordinators[-1].api
    number = 0
    while not is_over.wait(0.02):
        number += 1
        began = time.monotonic()
        answer = api.put("connectors/probe", {"name": "probe", "connector_type": "console", "description": str(number)})
        drill.sample("write_ms", (time.monotonic() - began) * 1000)
        drill.gates_of("writes refused", answer.status not in (200, 201))


def run(drill):
    with Rig(drill, pipelines=PIPELINES, worker_flags=["--max-pipelines", "1000"]) as rig:
        rig.cluster.api().post("connectors", {"name": "probe", "connector_type": "console", "params": {}})
        received, due = 0, 0
        for _ in drill.repeat():
            rig.load.wait_some(1.0)
            victim = rig.loaded_worker()
            is_over = threading.Event()
            writer = threading.Thread(target=write_probes, args=(drill, rig, is_over), daemon=True)
            writer.start()
            moment, topics = rig.kill_worker(victim)
            drill.figure("pipelines of the killed worker", len(topics), "")
            rig.wait_running_lines(moment, victim, topics, 30)
            last = max(rig._running_elsewhere(moment, victim, t).ns for t in topics)
            drill.sample("all_running_ms", (last - moment) / 1e6)
            is_over.set()
            writer.join()
            rig.load.wait_some(2.0)
            others = [t for t in range(PIPELINES) if t not in set(topics)]
            part = rig.load.share_within(set(others), moment, last)
            received, due = received + part[0], due + part[1]
            victim.start()
            rig.wait_whole(30)
        rig.settle()
        rig.check_after()
    drill.gate_samples("all_running_ms", max=RUNNING_MS_MAX)
    drill.gate_samples("write_ms", p99=WRITE_MS_P99_MAX)
    drill.gate("relative throughput of unaffected pipelines", received / max(1, due), 0.95, "", n=due, is_minimum=True)
