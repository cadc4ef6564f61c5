"""Checks the transitions of alarms. Most of them have no exact model, because outages move the timers."""
import math

# The level of each kind of input. An alarm raises at HIGH or above, and clears at LOW or below.
LEVELS = [0, 1, "2", "n/a", None, 5, 6, False, 9, 9, 10, "11"]
LOW, HIGH = 2, 9
EXACT, DELAYED, ABSENCE = ALARMS = "High", "Lasting", "Silent"


def number_of(level):
    """Returns NaN for an unusable level, which is then neither high nor low."""
    return int(level) if str(level).isdigit() else math.nan


class Transitions:
    """The transitions at one sink. Each has the number and the level of its key's stored input."""

    def __init__(self):
        self.last = {}  # (stream, key) -> (transition, number of the input)
        self.replaced_at = 0  # The last input before an operation that ended or replaced the state.

    def active(self):
        return sorted(alarm for alarm, (transition, _) in self.last.items() if transition == "raised")

    def add(self, stream, key, transition, n, level):
        """Returns a violation or None."""
        before, before_n = self.last.get((stream, key), ("nothing", 0))
        self.last[stream, key] = transition, n
        if (transition == "raised") == (before == "raised"):
            is_valid = False
        elif transition == "removed":
            is_valid = n <= self.replaced_at
        elif transition == "raised" and n <= before_n <= self.replaced_at:
            is_valid = True  # A restore raises with the last stored input, whatever its level is.
        elif stream == ABSENCE:
            is_valid = n > before_n - (transition == "raised") or before_n <= self.replaced_at
        else:
            has_cause = number_of(level) >= HIGH if transition == "raised" else number_of(level) <= LOW
            is_valid = has_cause and (n > before_n or before_n <= self.replaced_at)
        if is_valid:
            return None
        return f"{stream} of key {key} is {transition} at input {n} (level {level}) after {before} at input {before_n}"
