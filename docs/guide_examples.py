"""Copies the files in examples/ into the code blocks of the guides.

The sentence "This rule is in `examples/NAME`." selects the example for the blocks that follow it.
"""
import pathlib
import re
import sys

ROOT = pathlib.Path(__file__).resolve().parents[1]
MARKER = re.compile(r"(?<=This rule is in `examples/)([\w-]+)")
FILES = {"vpl": "rule.vpl", "csv": "*.csv", "events": "rule.evt", "output": "rule.out"}


def wrap_output(text):
    """Breaks long lines between JSON fields. tests/lang/run.py joins them again."""
    count = 1
    while count:
        text, count = re.subn(r'^(?=.{121})(.{1,110},)"', r'\1\n    "', text, flags=re.M)
    return text


def with_files(text, name):
    for kind, pattern in FILES.items():
        for path in (ROOT / "examples" / name).glob(pattern):
            block = re.search(rf"^```{kind}\n(.*?)^```$", text, re.M | re.S)
            if block is None:
                sys.exit(f"examples/{name}/{path.name}:1: the guide has no `{kind}` block for this file")
            content = wrap_output(path.read_text()) if kind == "output" else path.read_text()
            text = text[: block.start(1)] + content + text[block.end(1) :]
    return text


def documents():
    """Yields the name and text of each guide. Exits unless the rules in the guides and in examples/ correspond."""
    unused = {path.parent.name for path in ROOT.glob("examples/*/rule.vpl")}
    for page in [ROOT / "docs/getting-started/first-rule.md", *sorted(ROOT.glob("docs/how-to/*.md"))]:
        head, *rest = MARKER.split(page.read_text())
        names, sections = rest[::2], rest[1::2]
        if page.read_text().count("```events\n") != len(names) or not unused.issuperset(names):
            sys.exit(f"{page.relative_to(ROOT)}:1: each rule needs its own example; see examples/README.md")
        unused.difference_update(names)
        yield page.relative_to(ROOT), head + "".join(
            name + with_files(text, name) for name, text in zip(names, sections)
        )
    if unused:
        sys.exit(f"examples/{min(unused)}/rule.vpl:1: no guide shows this example; see examples/README.md")
