"""The jobs of growth.py for lookup tables and wide messages."""
import base64
import json
import random
from collections.abc import Iterable

Job = tuple[str, str, str, str]


def event_file(events: Iterable[dict[str, object]]) -> str:
    return "".join(f"@{10 * i}ms {json.dumps(event)}\n" for i, event in enumerate(events))


def shared_row(count: int) -> Job:
    """All 10,000 keys follow one row. It is sent again every second, and only a column that no rule reads changes."""
    events = event_file(
        {"type": "Site", "site": 1, "limit": 80, "uptime": i}
        if i % 100 == 0
        else {"type": "R", "id": i % 10_000, "site": 1, "t": 90 if i % 1000 == 1 else 20}
        for i in range(count)
    )
    program = "stream S = R.lookup(Site, site).partition_by(id).alarm(when: t > {}, for: 1m)\n".format
    # The control also stores every key, because its delay is an expression.
    return "repeated row of all alarm keys", program("Site.limit"), program("80").replace("1m", "site * 1m"), events


def decoding(count: int) -> Iterable[Job]:
    """Each of 100 items decodes the message. The control decodes it once, in an operator of its own."""
    frame = bytes(range(200))
    forms = {
        "from_hex": (frame.hex(), "from_hex(s)", 'unpack({}, {}, "u16")'),
        "from_base64": (base64.b64encode(frame).decode(), "from_base64(s)", 'unpack({}, {}, "u16")'),
        "split": (",".join(map(str, frame)), 'split(s, ",")', "{}[{}]"),
        "parse": (json.dumps(list(frame)), "parse(s)", "{}[{}]"),
    }
    for name, (text, call, item) in forms.items():
        each, once = (", ".join(f"v{i}: {item.format(source, 2 * i)}" for i in range(100)) for source in (call, "all"))
        events = event_file({"type": "R", "s": text} for _ in range(count))
        control = f"stream S = R.emit(all: {call}).emit({once})\n"
        yield f"{name} in every item", f"stream S = R.emit({each})\n", control, events


def varying_tags(count: int) -> Job:
    """A gateway sends most of its 1,000 tags. The control compares them as one value."""
    rng = random.Random(1)
    events = event_file(
        {"type": "R", **{f"tag{k}": i for k in range(1000) if rng.random() < 0.9}} for i in range(count)
    )
    return "changed with varying fields", "stream S = R.changed().emit()\n", "stream S = R.distinct().emit()\n", events


def jobs(quick: bool) -> list[Job]:
    """Returns the name, the measured program, the control program and the event file of each job."""
    scale = 1 if quick else 5
    return [shared_row(50_000 * scale), *decoding(5000 * scale), varying_tags(500 * scale)]
