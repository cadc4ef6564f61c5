"""Compares the vocabulary of programs with the tables in perun's source code.

A term is a description such as "operator .window" or "format cbor".
"""
import pathlib
import re
import sys

sys.path.append(str(pathlib.Path(__file__).resolve().parents[3] / "docs/tools"))
from c_tables import read_source, read_table  # noqa: E402

# These tokens are not operators of an expression. Lambdas are not supported.
PUNCTUATION = {".", ",", ":", ":=", "=", "=>", "(", ")", "[", "]", "{", "}"}
TOKENS = [spelling for _, _, spelling in read_table("common/vpl/syntax/tokens.def")]
TOKEN = re.compile("|".join(map(re.escape, TOKENS)))


def strings_in(path, pattern):
    """Returns the string literals in the parts of a C file that match the pattern."""
    names = re.findall(r'"(\w+)"', " ".join(re.findall(pattern, read_source(path))))
    assert names, f"{path} no longer has a table that matches {pattern}"
    return names


def operators():
    table = read_table("common/vpl/syntax/operator_names.def")
    return [name for _, name, _, is_supported, _ in table if is_supported == "true"]


def functions():
    return [row[1] for file in ("builtins", "builtin_aliases") for row in read_table(f"common/vpl/program/{file}.def")]


def parameters():
    """Returns the named parameters of each operator, from its signature and the tables of the checker."""
    names = {"from": [], "aggregate": []}
    for _, operator, syntax, _, signature in read_table("common/vpl/syntax/operator_names.def"):
        if syntax == "OP_ARGS_EXPRS":
            names[operator] = re.findall(r"(\w+):", signature)
    for *_, signature in read_table("common/vpl/program/aggregates.def"):
        names["aggregate"] += re.findall(r"(\w+):", signature)
    for operator, file, pattern in [
        ("from", "check_connector.c", r"from_params\[\] = [^;]*"),
        ("from", "check.h", r"define CHECK_FORMAT_PARAMS.*"),
        ("from", "check_database.c", r'(?<="from",)\s*\{[^}]*'),
        ("to", "check_connector.c", r"to_params\[\] = [^;]*"),
        ("to", "check.h", r"define CHECK_POINT_PARAMS.*"),
        ("to", "check_database.c", r'(?<="to",)\s*\{[^}]*'),
        ("window", "check_stream.c", r'\{"sliding"[^}]*'),
        ("alarm", "check_alarm.c", r'\w\] = \{"\w+"'),
    ]:
        names[operator] += strings_in(f"common/vpl/check/{file}", pattern)
    return names


def language_terms():
    return {
        *(f"operator .{name}" for name in operators()),
        *(f"operator {token}" for token in TOKENS if token not in PUNCTUATION),
        *(f"parameter {name} of .{operator}" for operator, names in parameters().items() for name in names),
        *(f"function {name}" for name in functions()),
        *(f"aggregate {row[2]}" for row in read_table("common/vpl/program/aggregates.def")),
        *(f"format {name}" for name in strings_in("common/codec/catalog.c", r"\[CODEC_\w+\] = .*")),
        *(f"connector {name}" for name in strings_in("common/catalog/connector_type.c", r'\{\.name = "\w+"')),
    }


def program_terms(program):
    """Returns the terms that the streams of a generated program use. Declaring a connector does not count as a use."""
    connectors = dict(re.findall(r"(?m)^connector (\w+) = (\w+)", program))
    streams = program.partition("\nstream ")[2]
    terms = {f"format {name}" for name in re.findall(r'\.from\(.*format: "(\w+)"', streams)}
    terms |= {f"connector {connectors.get(name)}" for name in re.findall(r"\.(?:from|to)\((\w+)", streams)}
    code = re.sub(r'"[^"\n]*"', "", streams)
    terms |= {f"operator {token}" for token in TOKEN.findall(code)}
    for operator, arguments in re.findall(r"\.(\w+)\((.*)", code):
        terms.add(f"operator .{operator}")
        terms |= {f"parameter {name} of .{operator}" for name in re.findall(r"(\w+):", arguments)}
        if operator == "aggregate":
            terms |= {f"aggregate {name}" for name in re.findall(r": (\w+)\(", arguments)}
        else:
            terms |= {f"function {name}" for name in re.findall(r"(?<![.\w])(\w+)\(", arguments)}
    return terms
