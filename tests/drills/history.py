"""Checks whether a history of client operations on one key is linearizable.

The search follows Wing and Gong: choose an operation that could have been first, check its response against the model,
and continue with the remaining operations. Lowe's optimization skips combinations of completed operations and state
that were already visited."""
import math
from typing import NamedTuple


SUPERSEDED = (409, "superseded")  # The write took effect, but another write undid it before the response was sent.


class Operation(NamedTuple):
    kind: str  # get, put, delete, or post (create if absent).
    begin: float
    end: float = math.inf  # Infinite if the outcome is unknown.
    response: tuple | None = None  # (HTTP status, version or description), or None if unknown.
    value: str | None = None  # The value to write.
    version: int | None = None  # The If-Match version, if any.


def connector(state, operation):
    """Sequential model of a connector. Return (expected response, new state).

    The state is the connector's description, or None if it does not exist. Only the status of a write is checked,
    because its body may already reflect a later write."""
    value = operation.value
    if state is None:
        return ((201, None), value) if operation.kind == "post" else ((404, None), None)
    if operation.kind == "post":
        return (200 if state == value else 409, None), state
    return {"get": ((200, state), state), "put": ((200, None), value), "delete": ((200, None), None)}[operation.kind]


def group(state, operation):
    """Sequential model of a pipeline group. Return (expected response, new state).

    The state is (version, content), or None if the group does not exist. Responses include the version."""
    exists, wanted = state is not None, operation.version
    if wanted is not None and (operation.kind == "put" or exists) and (not exists or state[0] != wanted):
        return (412, state[0] if exists else None), state
    if operation.kind == "put":
        version = 1 if not exists else state[0] + (state[1] != operation.value)
        return (200 if exists else 201, version), (version, operation.value)
    if not exists:
        return (404, None), None
    return ((200, None), None) if operation.kind == "delete" else ((200, state[0]), state)


def contradiction(operations, model):
    """Return None if the history is linearizable. Otherwise return the state after the longest valid order, followed by
    the operations that could not extend that order."""
    operations = sorted(operations, key=lambda o: o.begin)
    certain = sum(1 << n for n, o in enumerate(operations) if o.response is not None)
    found, seen = [(0, None)], {(0, None)}
    longest, stuck = -1, []
    while found:
        done, state = found.pop()
        if done & certain == certain:
            return None
        rest = [(n, o) for n, o in enumerate(operations) if not done >> n & 1]
        first_end = min(o.end for _, o in rest)
        possible = [(n, o) for n, o in rest if o.begin <= first_end]
        if (done & certain).bit_count() > longest:
            longest, stuck = (done & certain).bit_count(), [f"state {state}", *(o for _, o in possible)]
        for n, operation in sorted(possible, key=lambda p: -p[1].end):
            response, after = model(state, operation)
            # An operation with an unknown outcome and no effect on the state can be left out.
            is_idle = operation.response is None and after == state
            fits = operation.response in (None, response) or (
                operation.response == SUPERSEDED and response[0] in (200, 201)
            )
            if not fits or is_idle or (done | 1 << n, after) in seen:
                continue
            seen.add((done | 1 << n, after))
            found.append((done | 1 << n, after))
    return stuck
