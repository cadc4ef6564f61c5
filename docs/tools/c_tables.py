"""Reads X-macro tables from the C sources, regardless of how their entries are wrapped or indented."""

import pathlib
import re

ROOT = pathlib.Path(__file__).resolve().parents[2]
STRING = r'"(?:[^"\\\n]|\\.)*"'
CHARACTER = r"'(?:[^'\\\n]|\\.)+'"


def read_source(path):
    """Returns a C file without comments and line continuations. The path is relative to the repository root."""
    source = (ROOT / path).read_text().replace("\\\n", "")
    return re.sub(rf"({STRING}|{CHARACTER})|/\*.*?\*/|//[^\n]*", lambda match: match[1] or " ", source, flags=re.S)


def argument_value(tokens):
    """Returns None for NULL, the concatenated contents for string literals, and the source text for anything else."""
    if tokens == ["NULL"]:
        return None
    if all(token.startswith('"') for token in tokens):
        return "".join(re.sub(r'\\(["\\])', r"\1", token[1:-1]) for token in tokens)
    return " ".join(tokens)


def macro_calls(source, macro="X"):
    """Returns the argument values of each call to the macro. String constants defined in the source are expanded."""
    constants = dict(re.findall(rf"^#define +(\w+) +({STRING}) *$", source, re.M))
    calls, arguments, depth, previous = [], [], 0, None
    for token in re.findall(rf"{STRING}|{CHARACTER}|\w+|\S", source):
        if depth == 0:
            if (previous, token) == (macro, "("):
                arguments, depth = [[]], 1
        elif depth == 1 and token == ",":
            arguments.append([])
        elif depth == 1 and token == ")":
            calls.append([argument_value(tokens) for tokens in arguments])
            depth = 0
        else:
            depth += (token == "(") - (token == ")")
            arguments[-1].append(constants.get(token, token))
        previous = token
    if depth != 0 or not calls:
        raise ValueError(f"the table has no {macro}(...) entries, or its last entry is not closed")
    return calls


def read_table(path):
    """Returns the argument values of each X(...) entry in a .def file."""
    return macro_calls(read_source(path))
