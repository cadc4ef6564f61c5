"""D-S03: Run 1,000 pipelines on four workers and kill one worker.

Its pipelines must fail over promptly, writes must stay fast, and the other pipelines must be unaffected."""
import threading
import time

from tests.drills.filter_rig import FilterRig

ABOUT = {"id": "D-S03", "title": "Failover with 1,000 pipelines", "n": 3, "quick": 0}
PIPELINES = 1000
RUNNING_MS_MAX = 3000
WRITE_MS_P99_MAX = 200


def write_probes(drill, rig, stop_event):
    """Measure the latency of replicated writes during the failover."""
    api = rig.cluster.coordinators[-1].api
    number = 0
    while not stop_event.wait(0.02):
        number += 1
        started = time.monotonic()
        response = api.put(
            "connectors/probe", {"name": "probe", "connector_type": "console", "description": str(number)}
        )
        drill.sample("write_ms", (time.monotonic() - started) * 1000)
        drill.check_never("writes refused", response.status not in (200, 201))


def run(drill):
    with FilterRig(drill, pipelines=PIPELINES, worker_flags=["--max-pipelines", "1000"]) as rig:
        rig.cluster.api().post("connectors", {"name": "probe", "connector_type": "console", "params": {}})
        received, due = 0, 0
        for _ in drill.repeat():
            rig.pause(1.0, 1.0)
            victim = rig.loaded_worker()
            stop_event = threading.Event()
            writer = threading.Thread(target=write_probes, args=(drill, rig, stop_event), daemon=True)
            writer.start()
            moment, topics = rig.kill(victim)
            drill.figure("pipelines of the killed worker", len(topics), "")
            last = max(line.ns for line in rig.wait_running_lines(moment, victim, topics, 30))
            drill.sample("all_running_ms", (last - moment) / 1e6)
            stop_event.set()
            writer.join()
            rig.load.run_for(2.0)
            others = [t for t in range(PIPELINES) if t not in set(topics)]
            part = rig.load.counts_within(set(others), moment, last)
            received, due = received + part[0], due + part[1]
            victim.start()
            rig.wait_healthy(30)
        rig.settle()
    drill.gate_samples("all_running_ms", max=RUNNING_MS_MAX)
    drill.gate_samples("write_ms", p99=WRITE_MS_P99_MAX)
    drill.gate("relative throughput of unaffected pipelines", received / max(1, due), 0.95, "", n=due, is_minimum=True)
