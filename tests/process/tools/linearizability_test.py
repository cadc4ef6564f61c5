"""Tests the linearizability checker that drill D-C10 uses."""
import math
import random

import pytest

from tests.drills.history import Operation, connector, contradiction, group

PUT_1 = Operation("put", 0, 1, (201, 1), "a")


def test_concurrent_operations_may_be_ordered_either_way():
    later = Operation("put", 0, 3, (200, 2), "b")
    reads = [Operation("get", 1.5, 2, (200, 1)), Operation("get", 2.1, 3, (200, 2))]
    assert contradiction([later, PUT_1, *reads], group) is None
    assert (
        contradiction([later, PUT_1, *(o._replace(response=a.response) for o, a in zip(reads, reversed(reads)))], group)
        is not None
    )


@pytest.mark.parametrize(
    "wrong",
    [
        [Operation("get", 2, 3, (404, None))],  # Lost write.
        [Operation("delete", 2, 3, (200, None)), Operation("get", 4, 5, (200, 1))],  # Stale read.
        # Two conditional writes both replaced version 1.
        [Operation("put", 2, 5, (200, 2), "b", 1), Operation("put", 2, 5, (200, 2), "c", 1)],
        [Operation("put", 2, 3, (412, 2), "b", 1)],  # The response reports a version that was never written.
        [
            Operation("put", 2, 3, (200, 2), "b"),
            Operation("put", 4, 5, (200, 2), "c"),
        ],  # The second write lost the first.
    ],
)
def test_non_linearizable_history_is_rejected(wrong):
    assert contradiction([PUT_1, *wrong], group) is not None


def test_write_without_a_response_takes_effect_at_most_once():
    lost = Operation("put", 2, value="b")
    reads = [Operation("get", 10 + n, 10.5 + n, (200, version)) for n, version in enumerate([1, 1, 2])]
    assert contradiction([PUT_1, lost], group) is None
    assert contradiction([PUT_1, lost, *reads], group) is None
    assert contradiction([PUT_1, lost, *reads, Operation("get", 20, 21, (200, 3))], group) is not None


@pytest.mark.parametrize("seed", range(10))
def test_random_linearizable_history_passes_until_a_response_is_altered(seed):
    """Each operation takes effect at a whole second, and starts and ends within three seconds of that time."""
    rng, state, history = random.Random(seed), None, []
    for moment in range(200):
        kind = rng.choice(["get", "get", "put", "put", "post", "delete"])
        operation = Operation(
            kind,
            moment - 3 * rng.random(),
            moment + 3 * rng.random(),
            None,
            f"v{moment}" if kind in ("put", "post") else None,
        )
        response, state = connector(state, operation)
        is_unknown = kind != "get" and rng.random() < 0.05
        history.append(operation._replace(end=math.inf) if is_unknown else operation._replace(response=response))
    assert contradiction(history, connector) is None
    read = next(n for n in range(100, 200) if history[n].kind == "get")
    old = next(o.value for o in history if o.kind == "put" and o.response == (200, None))
    history[read] = history[read]._replace(response=(200, old))
    assert contradiction(history, connector) is not None
