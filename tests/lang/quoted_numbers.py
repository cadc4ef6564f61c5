#!/usr/bin/python3
"""Checks on random programs that quoting numbers in the input does not change the results.

    tests/lang/quoted_numbers.py path/to/perun [--count N] [--seed S]

The tests avoid the documented limits. Two strings are compared as text, so each number has one spelling, and fields
that may hold other strings are neither tested for equality with each other nor sorted. Floats are quoted either all or
not at all if they can be keys, because only integers are the same key with and without quotes.
"""
import argparse
import json
import multiprocessing
import pathlib
import re
import sys

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parent))
import random_programs  # noqa: E402
import reference  # noqa: E402

FUNCTIONS = """let limit = 3
fn level(x, y):
    if x > y: return x + y
    elif x == 2: return 0
    -1
fn total(n):
    var sum = 0
    for i in 0..n: sum := sum + i
    sum
"""


class Generator(random_programs.Generator):
    def __init__(self, seed, only):
        super().__init__(seed, only)
        self.has_words = only == ["expression"] and self.pick(False, True)

    def without_words(self, *choices):
        return () if self.has_words else choices

    def windowed(self, has_key: bool = False) -> str:
        """An earlier stream may have a running aggregate, after which a window needs an aggregate of its own."""
        text = super().windowed(has_key)
        return text + self.aggregate(True) if self.is_rollup and ".aggregate" not in text else text

    def number(self, depth=2):
        if depth == 0:
            return self.pick("v", "v", "w", "k", "limit", "2", "0.5")
        a, b = self.number(depth - 1), self.number(self.random.randrange(depth))
        return self.pick(
            "(%s %s %s)" % (a, self.pick("+", "+", "-", "*", "/", "%", "??"), b),
            "%s(%s, %s)" % (self.pick("min", "max", "level"), a, b),
            "%s([%s, %s])" % (self.pick("min", "max", "sum", "avg"), a, b),
            "%s(%s)" % (self.pick("abs", "round", "to_int", "-"), a),
            "(if %s then %s else %s)" % (self.truth(depth - 1), a, b),
            self.pick(
                "[7, 8, 9][k]",
                '{"1": 7, "2": 8}[v]',
                "len(unique([v, k]))",
                "total(k)",
                *self.without_words("sort([v, w, k])[0]"),
            ),
        )

    def truth(self, depth=2):
        a, b = self.number(depth), self.number(self.random.randrange(depth + 1))
        simple = self.pick(
            "%s %s %s" % (a, self.pick("<", "<=", ">", ">=", *self.without_words("==", "!=")), b),
            "v %s %s" % (self.pick("==", "!=", "<"), self.pick('"a"', '"1"', '"4.5"', "1", "4.5")),
            "v %s [%s]"
            % (
                self.pick("in", "not in"),
                self.pick(*self.without_words("k, w"), '"a", 1', '"1", 2, 3, 4, "5", 6, 7, "b", 4.5'),
            ),
            self.pick("k", "k == true", "[v, k] == [1, 1]", "v is null"),
        )
        if depth == 0:
            return "(%s)" % simple
        return (
            self.pick(
                "(%s)", "(not (%s))", "((%%s) %s %s)" % (self.pick("and", "or"), self.truth(0).replace("%", "%%"))
            )
            % simple
        )

    def make_expression(self, source):
        n, c = self.number(), self.truth()
        varying = [text for text in (n, c) if re.search(r"\b[vwk]\b", text)]  # `changed` refuses a constant.
        if self.random.random() < 0.1:
            return "A as a -> B where v %s a.v as b .within(30s).emit(a: a.w, b: b.w)" % self.pick(
                ">", "<=", *self.without_words("!=")
            )
        return source + self.pick(
            ".where(%s).emit(r: %s, c: %s)" % (c, n, self.truth()),
            ".changed(%s).emit(w)" % self.pick("v", *varying, "v, by: 2"),
            ".select(v, k).changed()",
            ".emit(d: v - prev(v), up: latest(v) > latest(k), total: (prev(total) ?? 0) + %s)" % n,
            ".window(while: %s).aggregate(n: count())" % self.pick("v", c),
            ".window(20s, keep: 1d).aggregate(sum: sum(%s), share: time_avg(%s), top: max(v))" % (n, c),
            ".alarm(when: %s, for: 1s).emit(transition)" % c,
        )

    def value(self):
        words = ('"a"', '"007"') if self.has_words else ()
        return self.pick(*map(str, (0, 1, 1, 2, 4.5, 5, 10, -3, 0.25)), "null", "true", *words)


def unquote(value):
    if isinstance(value, dict):
        return {name: unquote(item) for name, item in value.items()}
    return [unquote(item) for item in value] if isinstance(value, list) else reference.unquoted(value)


def results(perun, program, events, flags=()):
    output = random_programs.run(perun, program, events, "run-out", flags)
    assert not output.startswith("exit code"), program + output
    return [unquote(json.loads(line)) for line in output.splitlines()]


def check(job):
    """Returns the number of results and a description of the failure, which may be None."""
    perun, seed = job
    has_keys = seed % 2 == 0
    generator = Generator(
        seed, ["window", "recall", "join", "lookup", "match", "pattern"] if has_keys else ["expression"]
    )
    program = FUNCTIONS + generator.program()
    number = re.compile(r"(?<=:)-?\d+(\.\d+)?(?=[,}])")
    events = [number.sub(lambda m: "%.15g" % float(m[0]), line) for line in generator.events(60)]
    expected = results(perun, program, events)
    everything = lambda match: '"%s"' % match[0]
    some = lambda match: match[0] if has_keys and match[1] else generator.pick(match[0], everything(match))
    for quote, flags in ((everything, ()), (some, ("--restart-every", "1"))):
        quoted = [number.sub(quote, line) for line in events]
        actual = results(perun, program, quoted, flags)
        if actual != expected:
            pair = next(((a, b) for a, b in zip(expected, actual) if a != b), (len(expected), len(actual)))
            return 0, "seed %d\n%s%s\n  expected %s\n  got      %s" % (seed, program, "\n".join(quoted), *pair)
    return len(expected), None


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("perun")
    parser.add_argument("--count", type=int, default=150, help="number of programs")
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    with multiprocessing.Pool() as pool:
        outcomes = pool.map(check, [(options.perun, options.seed + i) for i in range(options.count)])
    failures = [failure for _, failure in outcomes if failure is not None]
    if sum(count > 0 for count, _ in outcomes) < options.count / 2:
        failures.append("most programs have no results to compare")
    for failure in failures[:5]:
        print("FAILED " + failure)
    print("%d passed, %d failed" % (options.count - len(failures), len(failures)))
    sys.exit(1 if failures else 0)


if __name__ == "__main__":
    main()
