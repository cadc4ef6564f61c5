"""Compares the HTTP sink with the curl command, each with 32 parallel requests to a server that responds in 20 ms.
Also measures the default settings."""
import json
import statistics
import subprocess
import time

from tests.harness.cluster import Cluster
from tests.harness.process import wait_until
from tests.harness.sink_scene import SinkScene
from tests.harness.webhook import Webhook

PARALLEL, DELAY_S, KEYS = 32, 0.02, 100
DEFAULT_RATE_MIN = 7 * 44  # Serial requests reach 44 per second.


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

    def row(name, values, unit, **gate):
        return {"name": name, "value": statistics.median(values), "unit": unit, "n": rounds, **gate}

    return [
        row("parallel_32.libcurl", [base for base, _ in pairs], "requests/s"),
        row("parallel_32.perun", [ours for _, ours in pairs], "requests/s"),
        row("parallel_32.perun_to_libcurl", [ours / base for base, ours in pairs], "", gate_minimum=0.8),
        row("default.perun", defaults, "requests/s", gate_minimum=DEFAULT_RATE_MIN),
    ]
