"""`increase` has new rules since 0.3.0. Computes its results after a checkpoint, from the marks that 0.3.0 had reached."""
from tests.upgrade.checkpoints import readings


def growths(values, old_count):
    """Yields the growth of each value. The first `old_count` values follow the rules of 0.3.0."""
    mark, run, old_mark, regrowth, step = values[0], [], None, 0, 0
    for index, v in enumerate(values):
        is_old, growth = index < old_count, 0
        near, steps, rises = (0.9, 100, 1) if is_old else (1, 10, 3)
        if old_mark is not None and v >= near * old_mark:
            if v - mark > steps * max(regrowth, 0 if is_old else v - old_mark):
                mark = old_mark + regrowth if is_old else min(v, old_mark + regrowth)
            old_mark = None
        run = [*run, v] if run and v >= run[-1] else [v]
        if v >= near * mark:
            growth, mark, run = max(v - mark, 0), max(v, mark), []
        elif mark <= 10 * step:
            growth, mark, run = v, v, []
        elif len(set(run)) > rises:
            growth = v if run[0] <= steps * (v - run[0]) else v - run[0]
            old_mark, regrowth, mark, run = mark, 0, v, []
        regrowth += growth
        step = step if not growth else growth if is_old else min(step or growth, growth)
        yield growth


def update_increase(streams, is_event_time):
    """Replaces `increase` in the results of 0.3.0. `first`, `n` and `sum` identify the readings of a window."""
    events = sorted((event for _, event in readings()), key=lambda event: event["ts" if is_event_time else "n"])
    for key in "xy":
        own = [event for event in events if event["k"] == key]
        values = [event["v"] for event in own]
        results = [r for stream in streams.values() for r in stream if r.get("_partition") == key and "increase" in r]
        old_count = min(r["n"] for r in streams["Running"] if r["_partition"] == key) - 1
        grown = list(growths(values, old_count))
        for result in results:
            starts = [i for i, event in enumerate(own) if event["s"] == result["first"]]
            (start,) = [i for i in starts if sum(values[i:][: result["n"]]) == result["sum"]]
            result["increase"] = sum(grown[start:][: result["n"]])
