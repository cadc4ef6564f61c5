"""Copies the files in examples/ into the code blocks of the guides.

A mention of `examples/NAME` before a period or a closing parenthesis selects the example for the blocks that follow it.
`examples/NAME/FILE.vpl` selects one rule of a larger example. A guide must show the rule, and may omit the other
files.
"""
import pathlib
import re
import sys

ROOT = pathlib.Path(__file__).resolve().parents[2]
GUIDES = ["docs/getting-started/language.md", "docs/how-to/*.md", "docs/reference/connectors/*.md"]
MARKER = re.compile(r"(?<=`examples/)([\w-]+(?:/[\w-]+\.vpl)?)(?=`[.)])")
FILES = {"vpl": "rule.vpl", "csv": "*.csv", "yaml": "connector.yaml", "events": "rule.evt", "output": "rule.out"}


def wrap_output(text):
    """Breaks long lines between JSON fields. tests/lang/run.py joins them again."""
    count = 1
    while count:
        text, count = re.subn(r'^(?=.{121})(.{1,110},)"', r'\1\n    "', text, flags=re.M)
    return text


def with_files(text, name):
    folder, _, rule = name.removesuffix(".vpl").partition("/")
    rule = rule or "rule"
    for kind, pattern in FILES.items():
        block = re.search(rf"^```{kind}\n(.*?)^```$", text, re.M | re.S)
        path = next((ROOT / "examples" / folder).glob(pattern.replace("rule", rule)), None)
        if block and path and (kind != "yaml" or block[1].startswith("connectors:")):
            content = wrap_output(path.read_text()) if kind == "output" else path.read_text()
            text = text[: block.start(1)] + content + text[block.end(1) :]
        elif kind == "vpl":
            sys.exit(f"examples/{folder}/{rule}.vpl:1: the file is missing, or the guide has no `vpl` block for it")
    return text


def documents():
    """Yields the name and text of each guide."""
    for page in sorted(page for pattern in GUIDES for page in ROOT.glob(pattern)):
        head, *rest = MARKER.split(page.read_text())
        names, sections = rest[::2], rest[1::2]
        if "reference" not in page.relative_to(ROOT).parts and page.read_text().count("```events\n") > len(names):
            sys.exit(f"{page.relative_to(ROOT)}:1: each rule needs its own example; see examples/README.md")
        yield page.relative_to(ROOT), head + "".join(
            name + with_files(text, name) for name, text in zip(names, sections)
        )
