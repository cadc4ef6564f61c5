"""Checks that the types in stored_types.txt still have the numbers and layouts that saved data depends on."""
import pathlib
import re

LIST = "tests/tidy/stored_types.txt"
ADVICE = f"saved data depends on it; see {LIST}"


def compact(code):
    return " ".join(re.sub(r"/\*.*?\*/", " ", code, flags=re.S).split())


def numbers_in(path, code, listed):
    """Returns the enumerators or rows of the list that has any of the names in `listed`, with "" for no number."""
    if path.endswith(".def"):
        return dict(re.findall(r'\bX\("?(\w+)"?, (\d*)', compact(code)))
    bodies = re.findall(r"\benum (?:\w+ )?\{([^}]*)\}", compact(re.sub(r"^#.*", "", code, flags=re.M)))
    enums = [dict(re.findall(r"(\w+)(?: = (\d+))?", body)) for body in bodies]
    return next((enum for enum in enums if enum.keys() & listed.keys()), {})


def check_numbers(path, code, entry, find):
    listed = dict(pair.split("=") for pair in entry.split())
    actual = numbers_in(path, code, listed)
    if not actual or len(set(listed.values())) != len(listed):
        find(LIST, 1, f"the list with {entry.split()[0]} is missing from {path}, or uses a number twice")
    for name, number in actual.items():
        if name not in listed:
            find(path, 1, f"give {name} an explicit, unused number, and add it to {LIST}")
        elif number != listed[name]:
            find(path, 1, f"{name} must be {listed[name]}: {ADVICE}")


def check(root, find):
    text = re.sub(r"^#.*\n", "", pathlib.Path(root, LIST).read_text(), flags=re.M)
    for path, entries in re.findall(r"^(\S+)\n((?: .*\n)+)", text, flags=re.M):
        code = pathlib.Path(root, path).read_text()
        for entry in map(compact, re.split(r"\n(?=  \S)", entries)):
            if "{" not in entry:
                check_numbers(path, code, entry, find)
            elif entry not in compact(code):
                find(path, 1, f"the layout `{entry}` has changed: {ADVICE}")
