"""Checks that the source files that documents and comments mention exist."""
import re

TOP_FOLDERS = "bench|cli|common|coordinator|deploy|docker|docs|editors|examples|raft|tests|web|worker"
START = r"(?<![\w/.$*{}<>~-])"
END = r"(?![\w/*{<$(-]|\.\w)"
# A path from the project root, to a file or, in backticks, to a folder.
FULL_PATH = re.compile(
    rf"{START}(?:{TOP_FOLDERS})/(?:[a-z0-9_./-]*\.(?:c|h|def|py|js|md|sh|ya?ml|txt|vpl|cmake){END}|[a-z0-9_/-]+(?=`))"
)
# A C file that is named without its leading folders. Write a system header in angle brackets.
SHORT_PATH = re.compile(rf"{START}[a-z]\w+(?:/\w+)*\.(?:c|h|def){END}")
C_COMMENT = re.compile(r"/\*.*?\*/", re.S)
PYTHON_COMMENT = re.compile(r'^ *""".*?"""|(?:^|  )# [^\n]*', re.S | re.M)
PROSE = {"md": re.compile(r".+", re.S), "c": C_COMMENT, "h": C_COMMENT, "def": C_COMMENT, "py": PYTHON_COMMENT}


def trailing_parts(names):
    """Returns each file and folder with any number of its leading folders. The extension of a file is optional."""
    found = set()
    for name in names:
        for parts in name.split("/"), name.rpartition(".")[0].split("/"):
            found.update("/".join(parts[start:end]) for end in range(len(parts) + 1) for start in range(end))
    return found


def check(root, names, library_headers, find):
    known = trailing_parts(names) | set(library_headers)
    for name in names:
        prose = PROSE.get(name.rpartition(".")[2])
        if prose is None:
            continue
        text = (root / name).read_text()
        for part in prose.finditer(text):
            for pattern in FULL_PATH, SHORT_PATH:
                for match in pattern.finditer(text, *part.span()):
                    if match.group().rstrip("/") not in known:
                        find(name, text.count("\n", 0, match.start()) + 1, f"{match.group()} does not exist")
