"""The model of a condition alarm, and the checks for the alarms that have no model. None stands for unknown."""
import math

# The level of each kind of input. An alarm raises at HIGH or above, and clears at LOW or below.
LEVELS = [0, 1, "2", "n/a", None, 5, 6, False, 9, 9, 10, "11"]
LOW, HIGH = 2, 9
EXACT = "High", "Lasting", "Over", "StaysOver"
DELAYED, ABSENCE = "Slow", "Silent"  # Their transitions depend on the wall clock or on the length of outages.
ALARMS = *EXACT, DELAYED, ABSENCE


def number_of(level):
    return int(level) if str(level).isdigit() else None


def at_least(a, b):
    return None if a is None or b is None else a >= b


def both(a, b):
    return False if a is False or b is False else a and b


class Alarm:
    """One key of a condition alarm. Times are input numbers."""

    def __init__(self, stream, key, oracle):
        self.stream, self.key, self.oracle = stream, key, oracle
        self.is_active, self.start = False, None
        self.delays = [None, None]  # The latest known `for` and `clear_for`.
        self.cause = None  # The fields of the next output.

    def deadline(self):
        delay = self.delays[self.is_active]
        return math.inf if self.start is None or delay is None else self.start + delay

    def test(self, now, when, clear, delays, is_reading):
        """A reading proves that the source was heard, so no outage can postpone the transitions up to its time."""
        self.delays = [old if new is None else new for old, new in zip(self.delays, delays)]
        leaves = clear if self.is_active else when
        if leaves is False:
            self.start = None
        elif leaves and self.start is None:
            self.start = now
        self.run_to(now)
        if is_reading:
            self.oracle.postponable.discard((self.stream, self.key))
        self.schedule()

    def test_level(self, n, level, delays):
        """Tests the condition with hysteresis."""
        number = number_of(level)
        if number is not None:
            self.cause = [n, level]
        self.test(n, at_least(number, HIGH), at_least(LOW, number), delays, is_reading=True)

    def schedule(self):
        if self.deadline() < math.inf:
            self.oracle.timers[self.deadline()].append((self.run_to, self.deadline()))

    def run_to(self, now):
        if self.deadline() <= now:
            if self.delays[self.is_active]:
                self.oracle.postponable.add((self.stream, self.key))
            self.is_active, self.start = not self.is_active, None
            self.oracle.expect(self.stream, self.key, ["raised" if self.is_active else "cleared", *self.cause])

    def restart(self, now):
        if self.start is not None:
            self.start = now
            self.schedule()


class RowAlarm(Alarm):
    """The condition `level >= Limit.high and load > 0`, which holds `level` and `load > 0`."""

    level = has_load = None
    reading = ()  # The fields of the last input that set a held part.

    def hold(self, n, level, load):
        if number_of(level) is not None:
            self.level, self.reading = number_of(level), (n, level)
        if load is not None:
            self.has_load, self.reading = load > 0, (n, level)

    def test_row(self, now, row, delays, is_reading):
        if self.cause is None and not is_reading:
            return  # A key is tested from its first reading on.
        when = both(at_least(self.level, row.high), self.has_load)
        # A postponed transition has the row of a later test.
        self.cause = [*self.reading] if any(delays) else [*self.reading, row.n]
        self.test(now, when, None if when is None else not when, delays, is_reading)


class Transitions:
    """The transitions at one sink. Each has the number and the level of its key's stored input."""

    def __init__(self):
        self.last = {}  # (stream, key) -> (transition, number of the input)
        self.replaced_at = 0  # The last input before an operation that ended or replaced the state.

    def active(self):
        return sorted(alarm for alarm, (transition, _) in self.last.items() if transition == "raised")

    def add(self, stream, key, transition, n, level, *_):
        """Returns a violation or None. The ledger checks the causes of the alarms that have a model."""
        before, before_n = self.last.get((stream, key), ("nothing", 0))
        self.last[stream, key] = transition, n
        if (transition == "raised") == (before == "raised"):
            is_valid = False
        elif transition == "removed":
            is_valid = n <= self.replaced_at
        elif stream in EXACT:
            is_valid = True
        elif transition == "raised" and n <= before_n <= self.replaced_at:
            is_valid = True  # A restore raises with the last stored input, whatever its level is.
        elif stream == ABSENCE:
            is_valid = n > before_n - (transition == "raised") or before_n <= self.replaced_at
        else:
            has_cause = at_least(number_of(level), HIGH) if transition == "raised" else at_least(LOW, number_of(level))
            is_valid = has_cause and (n > before_n or before_n <= self.replaced_at)
        if is_valid:
            return None
        return f"{stream} of key {key} is {transition} at input {n} (level {level}) after {before} at input {before_n}"
