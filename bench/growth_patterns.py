"""The sequence jobs of growth.py. Each compares a long time limit with a short one, on the same frequent events."""
import json
import random

RULES = {
    "absence of another stream": "T as h .not(Cool where dev == h.dev)",
    "absence on the same stream": "T as h .not(T where v < 50).partition_by(dev)",
    "absence of a drop": "T as h .not(T where dev == h.dev and v < h.v - 20)",
    "absence of a change": "T as h .not(T where state != h.state).partition_by(dev)",
    "absence after two steps": "T as h -> T where n > h.n + 2 -> not T where v < 50 .partition_by(dev)",
    "sequence with a rare rise": "T as h -> T where v > h.v + 20 and n < h.n + 30 .partition_by(dev)",
    "sequence with a rare end": "T as h -> T where v > 150 and n < h.n + 30 .partition_by(dev)",
}


def events(count: int) -> str:
    """One oven reports every second. A spike every three hours completes the sequences that wait for one."""
    rng = random.Random(1)
    lines = []
    for n in range(count):
        v = 200 if n % 10_800 == 10_799 else 80 + rng.randrange(10)
        lines.append(f"@{n}s {json.dumps({'event_type': 'T', 'dev': 'oven', 'n': n, 'v': v, 'state': 'heating'})}\n")
    return "".join(lines)


def jobs(quick: bool) -> list[tuple[str, str, str, str]]:
    """Returns the name, the measured program, the control program and the event file of each job."""
    text = events(43_200 if quick else 216_000)
    program = "stream S = {} .within({}).emit(dev: h.dev)\n".format
    return [(name, program(rule, "2h"), program(rule, "1m"), text) for name, rule in RULES.items()]
