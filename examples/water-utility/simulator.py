#!/usr/bin/env python3
"""Simulates the devices of a water utility, with the faults that README.md lists.

Replays the past since --start, and then publishes one reading per device and minute.
"""
import argparse
import datetime
import itertools
import json
import random
import time

import paho.mqtt.client as mqtt

REPLAY_MESSAGES_PER_S = 1000


def true_readings(rng):
    """Yields, for each minute, a list of (zone, kind, id, field, value). The faults repeat every day."""
    levels, running = {1: 60, 2: 45}, {1: False, 2: False}
    liters = {"m1": 9_000_000, "m2": 5_000_000, "m3": 2_000_000}
    for minute in itertools.count():
        hour = minute % 1440 / 60
        for n, (start, stop) in {1: (40, 80), 2: (30, 70)}.items():
            levels[n] += 1 if running[n] else -0.25
            running[n] = levels[n] < start or (running[n] and levels[n] <= stop)
        if 4 <= hour < 7.5:
            running[1] = False
        if 9 <= hour < 10:
            running[2] = minute % 4 < 2
        used = {"m2": rng.randint(50, 70), "m3": rng.randint(30, 50)}
        used["m1"] = sum(used.values()) + (40 if 14 <= hour < 16 else 2)
        if minute % 1440 == 20 * 60 + 5:
            liters["m3"] = 0
        liters = {meter: total + used[meter] for meter, total in liters.items()}
        bar = round((2 if 14 <= hour < 14.1 else 4) + rng.uniform(-0.1, 0.1), 2)
        yield [
            ("north", "tank", "t1", "level", levels[1]),
            ("south", "tank", "t2", "level", levels[2]),
            ("north", "pump", "p1", "running", running[1]),
            ("south", "pump", "p2", "running", running[2]),
            *(("north", "meter", meter, "liters", total) for meter, total in liters.items()),
            ("north", "chlorine", "c1", "mgl", 0.5 if 11 <= hour < 12 else rng.randint(40, 60) / 100),
            *([] if 17 <= hour < 17.5 else [("north", "pressure", "s1", "bar", bar)]),
        ]


def corrupt(rng, field, value):
    """Returns the fields of a message, or None if it is lost."""
    faults = [None, {}, {field: None}, {field: json.dumps(value)}]
    faults += [{field: int(value)}] if field == "running" else [{field: "n/a"}]
    if field == "liters" and value > 10_000:
        faults += [{field: 0}, {field: value - 1000}, {field: 2**32 - 1}]
    return rng.choice(faults) if rng.random() < 0.05 else {field: value}


def messages(start_s, seed=1):
    """Yields (topic, payload) in time order, without end. `ts` is in Unix seconds."""
    rng = random.Random(seed)
    for minute, readings in enumerate(true_readings(rng)):
        for second, (zone, kind, device, field, value) in enumerate(readings):
            fields = corrupt(rng, field, value) if minute else {field: value}
            if fields is not None:
                yield f"water/{zone}/{kind}/{device}", {"ts": start_s + 60 * minute + second, **fields}


def main():
    yesterday = datetime.date.today() - datetime.timedelta(days=1)
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--host", default="127.0.0.1")
    parser.add_argument("--port", type=int, default=1883)
    parser.add_argument("--start", default=str(yesterday), help="ISO 8601 time (default: 00:00 yesterday)")
    parser.add_argument("--hours", type=float, default=float("inf"), help="exit after this much simulated time")
    parser.add_argument("--skip-hours", type=float, default=0, help="continue an earlier run that ended at this hour")
    options = parser.parse_args()
    start_s = int(datetime.datetime.fromisoformat(options.start).timestamp())
    client = mqtt.Client(*([mqtt.CallbackAPIVersion.VERSION2] if hasattr(mqtt, "CallbackAPIVersion") else []))
    client.connect(options.host, options.port)
    client.loop_start()
    for topic, payload in messages(start_s):
        if payload["ts"] >= start_s + options.hours * 3600:
            break
        if payload["ts"] < start_s + options.skip_hours * 3600:
            continue
        time.sleep(max(payload["ts"] - time.time(), 1 / REPLAY_MESSAGES_PER_S))
        client.publish(topic, json.dumps(payload), qos=1).wait_for_publish()
    client.disconnect()


if __name__ == "__main__":
    main()
