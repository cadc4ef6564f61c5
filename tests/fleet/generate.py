"""Generates the traffic of a fleet of energy meters with the faults of real devices and networks."""
import csv
import datetime
import json
import random

MINUTE_MS, HOUR_MS = 60_000, 3_600_000
DURATION_MS = 30 * HOUR_MS
# Each period contains the whole day on which Europe/Berlin changes its clocks.
STARTS = {"spring": "2026-03-28T20:00:00+00:00", "autumn": "2026-10-24T20:00:00+00:00"}


def measure(rng, device, start_ms):
    """Yields (true time, reading). Values are multiples of 1/4, so sums are exact in any order."""
    skew_ms = rng.randint(-300_000, 55_000) if rng.random() < 0.1 else rng.randint(-2000, 2000)
    # Some devices report exactly on window boundaries.
    is_aligned = rng.random() < 0.1
    now_ms = start_ms - skew_ms if is_aligned else start_ms + rng.randrange(15 * MINUTE_MS)
    wh, state, number = rng.randrange(10**6), "run", 0
    while now_ms < start_ms + DURATION_MS:
        number += 1
        wh = (0 if rng.random() < 0.01 else wh) + rng.randrange(500)
        if rng.random() < 0.3:
            state = rng.choice(["run", "idle", "fault"])
        fields = {"kw": rng.randrange(400) / 4, "wh": wh, "state": state}
        reading = {"id": device * 10_000 + number, "dev": f"d{device}", "ts": now_ms + skew_ms}
        if rng.random() < 0.0005:  # The clock is unset after a reboot, or is in the wrong zone.
            reading["ts"] = rng.choice([number, now_ms + 9 * HOUR_MS])
        yield now_ms, reading | {name: value for name, value in fields.items() if rng.random() < 0.85}
        if rng.random() < 0.02:  # The device is switched off.
            now_ms += rng.randint(1, 3) * HOUR_MS
        if is_aligned:
            now_ms += 15 * MINUTE_MS
        else:  # Jitter reorders the readings of a burst.
            now_ms += rng.randint(1, 100) if rng.random() < 0.15 else rng.randint(10 * MINUTE_MS, 25 * MINUTE_MS)


def transmit(rng, readings):
    """Yields (arrival time, readings) for each message of one device."""
    batch_ms = 40 * MINUTE_MS if rng.random() < 0.1 else 1
    batches = {}
    for now_ms, reading in readings:
        batches.setdefault((now_ms // batch_ms + 1) * batch_ms, []).append(reading)
    offline_until_ms = 0
    for sent_ms, batch in batches.items():
        if sent_ms > offline_until_ms and rng.random() < 0.005:  # The device backfills when it reconnects.
            offline_until_ms = sent_ms + rng.randrange(3 * HOUR_MS)
        rng.shuffle(batch)
        yield max(sent_ms, offline_until_ms) + int(rng.expovariate(1 / 300)), batch


def write_fleet(folder, season, devices, seed):
    """Writes readings.csv for the oracle, and two broker exports that are ordered by device. A batch is a JSON array
    in flat.csv, and a field of an envelope in nested.csv."""
    rng = random.Random(f"{season} {seed}")
    start_ms = int(datetime.datetime.fromisoformat(STARTS[season]).timestamp() * 1000)
    tables = {"readings": [], "flat": [], "nested": []}
    for device in range(devices):
        for arrival_ms, batch in transmit(rng, measure(rng, device, start_ms)):
            head = {"arrival": arrival_ms, "topic": f"meter/d{device}"}
            tables["flat"].append(head | {"payload": json.dumps(batch if len(batch) > 1 else batch[0])})
            tables["nested"].append(head | {"payload": json.dumps({"sent": arrival_ms, "samples": batch})})
            tables["readings"] += [head | dict.fromkeys(["kw", "wh", "state"]) | reading for reading in batch]
    for name, rows in tables.items():
        with open(folder / f"{name}.csv", "w", newline="") as file:
            writer = csv.DictWriter(file, rows[0])
            writer.writeheader()
            writer.writerows(rows)
