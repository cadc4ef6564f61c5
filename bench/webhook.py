"""Compares the HTTP sink with the curl command, each with 32 parallel requests to a server that responds in 20 ms.
Also measures the default settings, and how fast batches drain a backlog to a server that responds in 100 ms."""
import bisect
import itertools
import json
import random
import statistics
import subprocess
import threading
import time

from tests.harness.cluster import Cluster
from tests.harness.process import wait_until
from tests.harness.sink_scene import SinkScene
from tests.harness.webhook import Request, Webhook

PARALLEL, DELAY_S, KEYS = 32, 0.02, 100
DEFAULT_RATE_MIN = 7 * 44  # Serial requests reach 44 per second.
BACKLOG_DELAY_S, BACKLOG_PARALLEL = 0.1, 16
# Devices, `batch`, and the possible number of outputs per round trip. A device can be in only one request at a time.
BACKLOGS = [(100, 100, 1600), (2000, 100, 1600), (5, 100, 500), (100, 10, 160), (100, 5000, 5000)]


def rate(server, count, command, stdin=""):
    """Runs a command that causes `count` requests. Returns the requests per second, without the start and the end."""
    times = []

    def respond(_):
        time.sleep(DELAY_S)
        times.append(time.monotonic())
        return 200

    server.respond = respond
    subprocess.run([str(word) for word in command], input=stdin, text=True, capture_output=True, check=True)
    wait_until(lambda: len(times) >= count, 300, "all requests", every=0.2)
    middle = times[count // 10 : -count // 10]
    return len(middle) / (middle[-1] - middle[0])


def drain_rate(cluster: Cluster, devices: list[int], delay_s: float, **params: int) -> float:
    """Queues one output for each item of `devices` while the server is stalled. Returns the outputs per second after
    it resumes, without the start and the end."""
    is_open = threading.Event()
    responses: list[tuple[float, int]] = []

    def respond(request: Request) -> int:
        is_open.wait()
        time.sleep(delay_s)
        responses.append((time.monotonic(), request.body.count(b"{")))
        return 200

    events = [{"device": device, "seq": seq} for seq, device in enumerate(devices)]
    with Webhook(respond) as server, SinkScene(cluster) as scene:
        scene.put_connector(
            scene.name, "http", {"url": server.url, "timeout_ms": 60000, "stable_ids": "true", **params}
        )
        scene.deploy(f".to({scene.name}, key: device)")
        for message in [scene.publish(events[at : at + 500]) for at in range(0, len(events), 500)]:
            message.wait_for_publish()
        time.sleep(0.5)
        is_open.set()
        wait_until(lambda: sum(r.body.count(b"{") for r in server.accepted) >= len(events), 300, "all outputs", 0.5)
    received = sorted(server.events(), key=lambda event: event["device"])
    assert received == sorted(events, key=lambda event: event["device"]), "outputs are lost, repeated or out of order"
    totals = list(itertools.accumulate(count for _, count in responses))
    first, last = (bisect.bisect_left(totals, share * len(events)) for share in (0.2, 0.8))
    return (totals[last] - totals[first]) / (responses[last][0] - responses[first][0])


def backlog_rows(cluster: Cluster, round_trips: int) -> list[dict[str, object]]:
    rows: list[dict[str, object]] = []
    for devices, batch, possible in BACKLOGS:
        backlog = random.Random(1).choices(range(devices), k=possible * round_trips)
        measured = drain_rate(cluster, backlog, BACKLOG_DELAY_S, batch=batch, parallel=BACKLOG_PARALLEL)
        name, share = f"backlog.devices_{devices}.batch_{batch}", measured * BACKLOG_DELAY_S / possible
        rows.append({"name": name, "value": measured, "unit": "outputs/s", "n": 1})
        rows.append({"name": f"{name}.to_limit", "value": share, "unit": "", "n": 1, "gate_minimum": 0.9})
    return rows


def run(quick):
    rounds, count = (2, 2000) if quick else (5, 6000)
    events = "".join(json.dumps({"device": seq % KEYS, "seq": seq}) + "\n" for seq in range(count))
    with Cluster(coordinators=1, workers=1) as cluster, Webhook() as server, SinkScene(cluster) as scene:
        cluster.add_mqtt_connector()
        scene.put_connector("hook", "http", {"url": server.url, "parallel": PARALLEL})
        scene.deploy(".to(hook, key: device)")
        curl = ["curl", "--noproxy", "*", "--parallel", "--parallel-immediate", "--parallel-max", PARALLEL]
        curl += ["--data", events.split("\n")[0], f"{server.url}/?[1-{count}]"]
        publish = ["mosquitto_pub", "-p", cluster.broker.port, "-t", scene.name, "-q", 1, "-l"]
        pairs = [(rate(server, count, curl), rate(server, count, publish, events)) for _ in range(rounds)]
        with SinkScene(cluster) as plain:
            plain.put_connector("plain", "http", {"url": server.url})
            plain.deploy(".to(plain, key: device)")
            publish = ["mosquitto_pub", "-p", cluster.broker.port, "-t", plain.name, "-q", 1, "-l"]
            defaults = [rate(server, count, publish, events) for _ in range(rounds)]
        backlogs = backlog_rows(cluster, 25 if quick else 100)

    def row(name, values, unit, **gate):
        return {"name": name, "value": statistics.median(values), "unit": unit, "n": rounds, **gate}

    return [
        row("parallel_32.libcurl", [base for base, _ in pairs], "requests/s"),
        row("parallel_32.perun", [ours for _, ours in pairs], "requests/s"),
        row("parallel_32.perun_to_libcurl", [ours / base for base, ours in pairs], "", gate_minimum=0.8),
        row("default.perun", defaults, "requests/s", gate_minimum=DEFAULT_RATE_MIN),
        *backlogs,
    ]
