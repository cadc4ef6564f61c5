"""Compares the CPU time and memory of `alarm` with those of the same rule built from four other operators.

Each device is normal most of the time and has an occasional excursion. Events are read from a file, and outputs are
discarded."""
import random

from bench.windows import OUT, measure, row

SOURCE = 'stream S = Reading.from(Mq, topic: "in", time: ts, idle: null).partition_by(device)'
ALARM = f"{SOURCE}.alarm(when: t > 80, clear: t < 75, for: 5s, clear_for: 5s)"
RECIPE = (
    f"{SOURCE}.emit(device, hot: if t > 80 then true else if t < 75 then false else prev(hot) ?? false)"
    ".changed(hot).debounce(5s).changed(hot)"
)
# Maps each name to (devices, share of the time that a device is hot).
FLEETS = {"calm": (1000, 0.02), "storm": (1000, 0.5), "large": (100_000, 0.02), "large_storm": (100_000, 0.5)}
EXCURSION_EVENTS = 20  # The average length.


def write_events(count, devices, hot_share):
    """Writes one event per device per second."""
    path = OUT / f"alarms-{count}-{devices}-{hot_share}.ndjson"
    rng = random.Random(7)
    is_hot = [rng.random() < hot_share for _ in range(devices)]
    with open(path, "w", encoding="utf-8") as file:
        for i in range(count):
            device = i % devices
            if rng.random() * EXCURSION_EVENTS < (1 if is_hot[device] else hot_share / (1 - hot_share)):
                is_hot[device] = not is_hot[device]
            t = rng.uniform(78, 95) if is_hot[device] else rng.uniform(60, 77)
            ts = 1767225600000 + i * 1000 // devices
            file.write(f'{{"event_type":"Reading","device":{device},"t":{t:.2f},"ts":{ts},"site":"plant-7"}}\n')
    return path


def run(quick):
    OUT.mkdir(parents=True, exist_ok=True)
    warm_up, count, rounds = (200_000, 800_000, 3) if quick else (1_000_000, 3_000_000, 9)
    rows = []
    for name, fleet in FLEETS.items():
        events = write_events(count, *fleet)
        alarm, recipe = measure({"alarm": (ALARM, events), "recipe": (RECIPE, events)}, warm_up, count, rounds).values()
        rows += [
            row(f"{name}.alarm.ns_per_event", alarm["best"], "ns", alarm["n"]),
            row(f"{name}.recipe.ns_per_event", recipe["best"], "ns", recipe["n"]),
            row(f"{name}.cpu_ratio", alarm["best"] / recipe["best"], "x", alarm["n"], 1),
        ]
        if name.startswith("large"):  # The state of a small fleet is negligible in the memory of the process.
            rows.append(row(f"{name}.memory_ratio", alarm["bytes"] / recipe["bytes"], "x", fleet[0], 1))
    return rows
