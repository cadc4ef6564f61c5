#!/usr/bin/env python3
"""Load generator that deploys filters, publishes numbered QoS 1 events and prints the counts every second.

usage: docker/load.py --coordinators URL[,URL..] --broker HOST [--broker-port N] [--rate N] [--pipelines N]
                      [--seconds S]

Without --seconds, it runs until interrupted. It exits with status 0 only if every expected result arrived."""
import argparse
import pathlib
import signal
import sys
import threading
import time

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))
from tests.harness.http import Api  # noqa: E402
from tests.harness.load import Sink, Source, compare  # noqa: E402


def request_any(apis, method, path, body):
    """Sends the request to each coordinator in turn and returns the first usable response."""
    for api in apis:
        try:
            response = api.request(method, path, body)
        except ConnectionError:
            continue
        if response.status not in (421, 503):
            return response
    raise SystemExit("no coordinator is available; check --coordinators")


def deploy(apis, broker, port, count):
    params = {"host": broker, "port": str(port)}
    response = request_any(apis, "POST", "connectors", {"name": "load", "connector_type": "mqtt", "params": params})
    if response.status not in (200, 201):
        raise SystemExit(f"cannot create the connector: {response}")
    pairs = {f"load/{n}/in": f"load/{n}/hot" for n in range(count)}
    source = 'stream Hot = SensorReading.from(load, topic: "{}").where(temperature > 50.0).to(load, topic: "{}")\n'
    spec = {
        "name": "load",
        "pipelines": [{"name": f"p{n}", "source": source.format(i, o)} for n, (i, o) in enumerate(pairs.items())],
    }
    response = request_any(apis, "PUT", "pipeline-groups/load", spec)
    if response.status not in (200, 201) or response.json["status"] != "running":
        raise SystemExit(f"group is not running: {response}")
    return pairs


def main():
    parser = argparse.ArgumentParser(description=__doc__.split("\n")[0])
    parser.add_argument("--coordinators", required=True)
    parser.add_argument("--broker", required=True)
    parser.add_argument("--broker-port", type=int, default=1883)
    parser.add_argument("--rate", type=int, default=1000)
    parser.add_argument("--pipelines", type=int, default=4)
    parser.add_argument("--seconds", type=float, default=0)
    options = parser.parse_args()
    stop = threading.Event()
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: stop.set())
    pairs = deploy(
        [Api(url) for url in options.coordinators.split(",")], options.broker, options.broker_port, options.pipelines
    )
    sink = Sink(options.broker_port, list(pairs.values()), client_id="load-sink", host=options.broker)
    source = Source(options.broker_port, list(pairs), client_id="load-source", host=options.broker).start(options.rate)
    deadline = time.monotonic() + options.seconds if options.seconds else float("inf")
    while time.monotonic() < deadline and not stop.wait(1.0):
        print(f"published {source.sent}  received {sink.count}", flush=True)
    source.close()
    sink.wait_distinct(sum(len(source.expected(t)) for t in pairs))
    result = compare(source, sink, pairs)
    print(
        f"published {result['published']}  expected {result['expected']}  received {result['received']}  "
        f"lost {len(result['lost'])}  duplicated {len(result['duplicates'])}",
        flush=True,
    )
    return 1 if result["lost"] or result["unexpected"] else 0


if __name__ == "__main__":
    sys.exit(main())
