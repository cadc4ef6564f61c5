"""Tests that compile time stays roughly linear for adversarial 64 KiB programs.

The VPL reference states a bound of 50 ms. To be independent of machine speed, the test compares CPU time with that of
an empty program and of a program one eighth the size. Run this file directly to print the time for each program."""
import json
import random
import resource
import subprocess
import sys

import pytest

if __name__ == "__main__":
    import pathlib

    sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[3]))
from tests.harness.cluster import binary  # noqa: E402

SIZE = 65536
# Slowdown of debug and sanitizer builds, relative to process startup.
SLOWDOWN = 6 if "debug" in binary() or "asan" in binary() else 1


def filled(size, piece, head="", tail=""):
    """Returns `head`, as many copies of `piece` as fit into `size` bytes, and `tail`. `piece` may be a function of the
    copy's index."""
    made, left, count = [head], size - len(head.encode()) - len(tail.encode()), 0
    while True:
        text = piece(count) if callable(piece) else piece
        left -= len(text.encode())
        if left < 0:
            return "".join(made) + tail
        made.append(text)
        count += 1


def lines(count, text):
    return "".join(text.format(i=i) + "\n" for i in range(count))


def word(n, length=12):
    made = random.Random(n)
    return "".join(made.choice("abcdefgh") for _ in range(length))


def misspelled(n, of=40):
    """Returns a name that differs in one letter from word(n % of)."""
    made, letters = random.Random(n), list(word(n % of))
    letters[made.randrange(len(letters))] = made.choice("xyz")
    return "".join(letters)


S = "stream S = E.where("
X = "stream S = E.emit(a: "
MQ = 'connector C = mqtt(host: "a")\n'
# Maps each case to the arguments (piece, head, tail) of filled(), or to a function that takes the size.
SHAPES = {
    "parentheses": ("(", "let a = "),
    "brackets": ("[", "let a = "),
    "braces": ("{a:", "let a = "),
    "calls": ("f(", "let a = "),
    "minus": ("-", "let a = ", "1"),
    "nots": ("not ", S, "x)"),
    "ifs": ("if a then b else ", S, "x)"),
    "if_statements": ("if ", "fn f(x):\n    ", "x: 1\n"),
    "lambdas": ("x => ", S, "x)"),
    "lambda_lists": ("(a,b,c,", S, "a))"),
    "types": ("[", "type T = ", "int"),
    "skipped": ("(", "stream S = E.forecast"),
    "timers": ("[(", "stream S = timer("),
    "sum": ("x+", X, "x)"),
    "powers": ("x**", X, "x)"),
    "coalesces": ("x??", X, "x)"),
    "ands": ("x and ", S, "x)"),
    "comparisons": ("x<", S, "x)"),
    "members": (".a", X + "x", ")"),
    "indexes": ("[0]", X + "x", ")"),
    "slices": ("[a:b]", X + "x", ")"),
    "methods": (".f()", X + "x", ")"),
    "operators": (".where(x)", "stream S = E"),
    "unknown_operators": (".wher(x)", "stream S = E"),
    "windows": (".window(0)", "stream S = E"),
    "arrows": ("-> A ", "stream S = A "),
    "aliases": (" as a", "stream S = E"),
    "merge": ("A,", "stream S = merge(", "A)"),
    "join": (lambda n: f"A{n},", "stream S = join(", "A)"),
    "sequence": (lambda n: f"a{n}: A,", "stream S = sequence(", "a: A)"),
    "pattern": ("A,", "pattern P = SEQ(", "A)"),
    "pattern_or": ("A OR ", "pattern P = ", "A"),
    "pattern_nested": ("(", "pattern P = ", "A"),
    "items": (lambda n: f"a{n}: x,", "stream S = E.select(", "a: x)"),
    "repeated_items": ("a,", "stream S = E.select(", "a)"),
    "array": ("1,", "let a = [", "1]"),
    "map": (lambda n: f"a{n}: 1,", "let a = {", "}"),
    "repeated_keys": (lambda n: f"a{n % 4000}: 1,", "let a = {", "}"),
    "arguments": ("1,", "let a = concat(", "1)"),
    "ranges": ("1..2,", "let a = [", "1]"),
    "membership": ("1,", S + "x in [", "1])"),
    "streams": (lambda n: f"stream S{n} = E.where(x)\n",),
    "chain_of_streams": (lambda n: f"stream S{n} = S{n + 1}\n",),
    "cycle_of_streams": lambda size: filled(size, "# \n", lines(255, "stream S{i} = merge(S0, S{i}, T, S254)")),
    "same_stream": ("stream S = S.x()\n",),
    "events": (lambda n: f"event E{n}: a: int\n",),
    "fields": (lambda n: f"f{n}: int, ", "event E: "),
    "repeated_fields": ("a: int ", "event E: "),
    "parents": (lambda n: f"event E{n} extends E{n + 1}: a{n}: int\n",),
    "fields_of_parents": (
        lambda n: f"event E{n} extends E{n + 1}: a{n}: int\n",
        lines(250, "stream S{i} = E{i}.where(q{i} == 1)"),
    ),
    "type_aliases": (lambda n: f"a{n}: T0 ", lines(70, "type T{i} = T{i}9") + "event E: "),
    "globals": (lambda n: f"let a{n} = 1\n",),
    "chain_of_globals": (lambda n: f"let a{n + 1} = a{n}\n", "let a0 = 1\n"),
    "assignments": ("a:=1\n",),
    "functions": (lambda n: f"fn f{n}(): 1\n",),
    "chain_of_functions": (lambda n: f"fn f{n}(): f{n + 1}()\n", "", "let a = f0()\n"),
    "reversed_functions": (lambda n: f"fn f{n + 1}(): f{n}()\n", "fn f0(): x\n", "let a = f200()\n"),
    "parameters": (lambda n: f"p{n},", "fn f(", "p): 1"),
    "locals": (lambda n: f"    var v{n} = v{n // 2}\n", "fn f():\n    var v0 = 1\n"),
    "unknown_locals": (lambda n: f"    v{n} := 1\n", "fn f():\n" + lines(1500, "    var w{i} = 1")),
    "elifs": ("    elif x: 1\n", "fn f(x):\n    if x: 1\n"),
    "long_if": ("x+", "fn f(x):\n    if ", "x: 1\n"),
    "busy_global": lambda size: filled(
        size, "# \n", "fn f(x):\n    for i in 10000:\n        for j in 10000: x := i\nlet a = f(1)\n"
    ),
    "connectors": (lambda n: f'connector C{n} = mqtt(host: "a")\n',),
    "connector_parameters": (lambda n: f"p{n}: 1, ", 'connector C = mqtt(host: "a", ', ")"),
    "repeated_parameters": ("qos: 1,", MQ + "stream S = E.from(C, ", "qos: 1)"),
    "topic_holes": ("${a.b}", MQ + 'stream S = E.to(C, topic: "', '")'),
    "near_fields": lambda size: filled(
        size,
        lambda n: f"{misspelled(n, 2000)} == 1 and ",
        "event E: " + "".join(f"{word(i)}: int " for i in range(size // 40)) + "\n" + S,
        "x)\n",
    ),
    "near_long_fields": lambda size: filled(
        size,
        lambda n: f"{'a' * 110}{misspelled(n)} == 1 and ",
        "event E: " + "".join(f"{'a' * 110}{word(i)}: int " for i in range(size // 280)) + "\n" + S,
        "x)\n",
    ),
    "near_functions": lambda size: filled(
        size,
        lambda n: f"{misspelled(n)}(1) + ",
        "".join(f"fn {word(i)}(a): 1\n" for i in range(size // 300)) + X,
        "x)\n",
    ),
    "near_types": lambda size: filled(
        size,
        lambda n: f"stream S{n} = {misspelled(n)}.where(x == 1)\n",
        "".join(f"event {word(i)}: a: int\n" for i in range(size // 60)),
    ),
    "near_globals": lambda size: filled(
        size, lambda n: misspelled(n) + ":=1\n", "".join(f"let {word(i)}=1\n" for i in range(size // 40))
    ),
    "near_connectors": (
        lambda n: f'stream S{n} = E.from({misspelled(n)}, topic: "a")\n',
        "".join(f'connector {word(i)} = mqtt(host: "a")\n' for i in range(40)),
    ),
    "long_name": ("a", "let ", " = 1"),
    "long_names": (lambda n: "let " + "a" * 120 + f"{n} = 1\n",),
    "long_string": ("x", 'let a = "', '"'),
    "open_string": ("x\n", 'let a = "'),
    "unknown_escapes": ("\\d", 'let a = "', '"'),
    "bad_escapes": ("\\u{zz}", 'let a = "', '"'),
    "quotes": ('"\n',),
    "open_comment": ("/*",),
    "comments": ("/**/",),
    "line_comments": ("#\n",),
    "line_feeds": ("\n",),
    "blanks": (" ",),
    "digits": ("9", "let a = "),
    "zeros": ("0", "let a = ", "1"),
    "too_large_floats": ("1e999,", "let a = [", "]"),
    "glued_numbers": ("5x ",),
    "rounded_durations": ("1ns,", "let a = [", "]"),
    "at_signs": ("@",),
    "timestamps": ("@2024 ",),
    "colons": (":",),
    "dollars": ("$`",),
    "closing_brackets": (")\n",),
    "statements": ("1\n",),
    "declarations": ("stream\n",),
    "unfinished": ("stream a\n",),
    "misspelt": ("steam a\n",),
    "configs": ("config c {}\n",),
    "loops": ("for i in 1..2:\n x\n",),
    "imports": ('import "a"\n',),
    "wide_text": ("é", 'let a = "', '"'),
    "strange_letters": ("é ",),
    "zero_bytes": ("\0 ",),
    "bytes": lambda size: random.Random(1).randbytes(size),
    "aggregates": (lambda n: f"a{n}: coun(x),", "stream S = E.aggregate(", "a: sum(x))"),
    "qualifiers": (
        lambda n: f"S{n % 200}_x == 1 and ",
        "event E: x: int\n"
        + lines(200, "stream S{i} = E")
        + "stream M = merge("
        + ",".join(f"S{i}" for i in range(200))
        + ").where(",
        "x)",
    ),
    "merged_fields": lambda size: filled(
        size,
        lambda n: f"stream M{n + 1} = merge(M{n}.where(q{n}), M{n}, M{n}, S)\n",
        "stream S = E.emit(" + ",".join(f"a{i}: 1" for i in range(255)) + ")\nstream M0 = S\n",
    ),
}


def program(shape, size):
    made = SHAPES[shape]
    made = made(size) if callable(made) else filled(size, *made)
    made = made.encode() if isinstance(made, str) else made
    return made[:size]


def measure_check(path, source, runs=3):
    """Runs `perun check` several times. Returns the lowest CPU time in seconds and the last result."""
    path.write_bytes(source)
    least = None
    for _ in range(runs):
        before = resource.getrusage(resource.RUSAGE_CHILDREN)
        result = subprocess.run(
            [binary(), "check", "-o", "json", str(path)], capture_output=True, timeout=60, check=False
        )
        after = resource.getrusage(resource.RUSAGE_CHILDREN)
        spent = after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime
        least = spent if least is None else min(least, spent)
    return least, result


@pytest.mark.parametrize("shape", SHAPES)
def test_hostile_program_is_checked_in_linear_time(tmp_path, shape):
    large, result = measure_check(tmp_path / "p.vpl", program(shape, SIZE))
    response = json.loads(result.stdout)
    assert result.returncode == (0 if response["valid"] else 1), result.stderr[-2000:]
    assert response["valid"] or response["diagnostics"][0]["message"] != "", response
    assert len(response["diagnostics"]) <= 20
    (empty, _), (small, _) = measure_check(tmp_path / "p.vpl", b""), measure_check(
        tmp_path / "p.vpl", program(shape, SIZE // 8)
    )
    times = f"empty program: {empty * 1000:.0f} ms, one eighth size: {small * 1000:.0f} ms, full size: {large * 1000:.0f} ms"
    assert large < 70 * SLOWDOWN * empty, times
    assert large < 20 * small + 14 * SLOWDOWN * empty, f"{times}: more than linear"


if __name__ == "__main__":
    import tempfile

    with tempfile.TemporaryDirectory() as folder:
        path = pathlib.Path(folder) / "p.vpl"
        rows = sorted(
            (
                (
                    *(measure_check(path, program(shape, size), 5)[0] * 1000 for size in (SIZE, SIZE // 2, SIZE // 8)),
                    shape,
                )
                for shape in SHAPES
            ),
            reverse=True,
        )
    for row in rows:
        print("%6.1f ms 64 KiB  %6.1f ms 32 KiB  %6.1f ms 8 KiB  %s" % row)
