#!/usr/bin/python3
r"""Runs the VPL test scripts through `perun simulate` and `perun check` and compares the results exactly.

    tests/lang/run.py path/to/perun [script.vpl ...]
    tests/lang/run.py --index              Regenerates the rule index in README.md.

A script is a VPL program with test directives in its comments. README.md describes the directives.

Without script names, all scripts and all examples in the documentation are run. A full run also checks that the scripts
cover every diagnostic code and every rule of the VPL reference.
"""
import concurrent.futures
import datetime
import json
import os
import pathlib
import re
import subprocess
import sys
import tempfile

DIRECTORY = pathlib.Path(__file__).resolve().parent
ROOT = DIRECTORY.parents[1]
REFERENCE = ROOT / "docs/reference/vpl"
DIRECTIVE = re.compile(r"^\s*# (input|expect|line|outcome|fails|warns|more|for|make|pad): ?(.*)$")
RULES = re.compile(r"^# (?:.* )?rules: ([a-z -]+)$")
TIMEOUT_S = 600  # Timeout per program. It only guards against hangs, so it allows for a busy machine.
BATCHES = 4  # Number of batches of golden programs that run in parallel.
REPEAT = re.compile(r"<<(\d+)\*(.*?)>>")


def repeat(text):
    def expand_repeat(match):
        count, piece = int(match.group(1)), match.group(2)
        return "".join(piece.replace("{i}", str(i)) for i in range(count)) if "{i}" in piece else piece * count

    return REPEAT.sub(expand_repeat, text)


def expand(text):
    def format_timestamp(match):
        time = datetime.datetime(1970, 1, 1) + datetime.timedelta(milliseconds=round(float(match.group(1)) * 1000))
        return '"timestamp":"%s.%03dZ"' % (time.strftime("%Y-%m-%dT%H:%M:%S"), time.microsecond // 1000)

    return re.sub(r"(?<=,)~(\d+(?:\.\d+)?)", format_timestamp, text)


def decode_escapes(text):
    r"""Decodes the escapes \n, \r and \x80 to \xff."""
    return re.sub(
        r"\\(n|r|x[89a-f][0-9a-f])",
        lambda m: {"n": "\n", "r": "\r"}.get(m.group(1)) or chr(0xDC00 + int(m.group(1)[1:], 16)),
        text,
    )


# Each test runs in all of these modes and must produce identical output. The extra modes restart the pipeline from a
# snapshot after every event, or let a standby take over periodically.
MODES = {
    "": [],
    " restarted after each event": ["--restart-every", "1"],
    " with a standby": ["--standby", "--restart-every", "2", "--why"],
}
# Sanitizer runs skip the restart mode, because the standby mode exercises the same code.
if os.environ.get("PERUN_WITH_SANITIZERS"):
    del MODES[" restarted after each event"]


class Case:
    """One input and its expected outputs."""

    def __init__(self, number, line):
        self.number, self.line, self.expected, self.outcome = number, line, [], None


def format_lines(lines):
    return "\n           ".join(line if len(line) < 1000 else line[:1000] + "..." for line in lines) or "-"


class Script:
    """A test program and its expectations. `path` is the file to run, with `make` and `pad` directives expanded."""

    def __init__(self, path, directory):
        self.name, self.path = path.name, path
        self.cases, self.fails, self.warns, self.rules, self.more, self.use = [], [], [], [], None, "any"
        source = path.read_bytes().decode("utf-8")
        program_lines = []
        for number, text in enumerate(source.split("\n"), 1):
            match = DIRECTIVE.match(text)
            kind, rest = match.groups() if match else ("", "")
            program_lines.append(decode_escapes(repeat(rest)) if kind == "make" else text)
            if RULES.match(text):
                self.rules += RULES.match(text).group(1).split()
            if match:
                self.add_directive(kind, rest.strip() if kind != "line" else rest, number)
        program = "\n".join(program_lines)
        if self.length:
            program += "#" * (self.length - len(program.encode()))
        if program != source:
            self.path = directory / path.name
            self.path.write_bytes(program.encode("utf-8", "surrogateescape"))

    length = 0

    def add_directive(self, kind, rest, number):
        if kind == "input":
            self.cases.append(Case(number, repeat(rest)))
        elif kind in ("fails", "warns"):
            code, position, expected_text = (rest + "  ").split(" ", 2)
            (self.fails if kind == "fails" else self.warns).append((code + " " + position, expected_text.strip()))
        elif kind == "outcome":
            self.cases[-1].outcome = rest
        elif kind == "line":
            self.cases[-1].expected.append(repeat(rest))
        elif kind == "expect":
            topic, payload = repeat(rest).split(" ", 1)
            self.cases[-1].expected.append(topic + "\t" + expand(payload))
        elif kind == "more":
            self.more = int(rest)
        elif kind == "for":
            self.use = rest
        elif kind == "pad":
            self.length = int(rest)


def simulate(perun, path, cases, mode):
    """Returns a list of (output lines, outcomes) per input, and the raw transcript. The list is None if the program did
    not start."""
    process = subprocess.run(
        [perun, "simulate", str(path), "-", "--topic", "-v", *mode],
        text=True,
        timeout=TIMEOUT_S,
        input="".join(case.line + "\n" for case in cases),
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
    )
    if "\nprogram: " not in "\n" + process.stdout:
        return None, process.stdout
    transcript = ("\n" + process.stdout).split("\nprogram: ", 1)[1].splitlines()[1:]
    results, current = [([], []) for _ in cases], []
    for text in transcript:
        match = re.match(r"event (\d+): (.*)$", text)
        if match and int(match.group(1)) <= len(cases):
            lines, outcomes = results[int(match.group(1)) - 1]
            lines += current
            outcomes.append(match.group(2))
            current = []
        elif text.startswith("Events processed: "):
            break
        else:
            current.append(text)
    return results, process.stdout


def check_cases(perun, script, mode):
    passed, failures = 0, []
    results, transcript = simulate(perun, script.path, script.cases, MODES[mode])
    if results is None:
        return 0, ["%s:%s failed to start:\n%s" % (script.name, mode, transcript)]
    if "\nperun simulate: " in transcript:
        failures.append("%s:%s\n%s" % (script.name, mode, transcript[transcript.index("\nperun simulate: ") + 1 :]))
    for case, (lines, outcomes) in zip(script.cases, results):
        if lines != case.expected:
            failures.append(
                "%s:%d:%s %s\n  expected %s\n  got      %s"
                % (
                    script.name,
                    case.number,
                    mode,
                    format_lines([case.line]),
                    format_lines(case.expected),
                    format_lines(lines),
                )
            )
        elif case.outcome is not None and not any(
            re.match(re.escape(case.outcome) + r"($|[:; ])", outcome) for outcome in outcomes
        ):
            failures.append(
                "%s:%d:%s %s\n  expected %s\n  got      %s"
                % (script.name, case.number, mode, format_lines([case.line]), case.outcome, outcomes)
            )
        else:
            passed += max(1, len(case.expected)) + (case.outcome is not None)
    return passed, failures


def compare(script, kind, expected, found):
    """Compares the codes and positions of the diagnostics, then checks their text."""
    actual = ["%s %d:%d" % (d["code"], d["line"], d["column"]) for d in found]
    if actual != [location for location, _ in expected]:
        return 0, [
            "%s: %s\n  expected %s\n  got      %s" % (script.name, kind, [location for location, _ in expected], actual)
        ]
    texts = ["%s (%s)" % (d["message"], d["hint"]) for d in found]
    failures = [
        "%s: %s %s has the text %s\n  expected %s" % (script.name, kind, location, text, expected_text)
        for (location, expected_text), text in zip(expected, texts)
        if expected_text not in text
    ]
    return len(expected) + sum(expected_text != "" for _, expected_text in expected) - len(failures), failures


def run_check(perun, script, source=None):
    """Checks the script, or `source` in its place."""
    path = script.path.name if source is None else "-"
    return subprocess.run(
        [pathlib.Path(perun).resolve(), "check", "-o", "json", "--for", *script.use.split(), path],
        input=source,
        cwd=script.path.parent,
        text=True,
        timeout=TIMEOUT_S,
        capture_output=True,
    )


def check_corrected_line(perun, script, errors, error):
    """The line in a hint must cause no other error. It must also end this one, unless the hint has a further step."""
    steps, corrected = re.match(r"(.*?)write `([^`]*)`", error["hint"]).groups()
    lines = script.path.read_text(encoding="utf-8").split("\n")
    declaration = re.match(r"(stream|fn) \w+\W", corrected)
    starts = (i for i, line in enumerate(lines) if declaration and line.startswith(declaration[0]))
    lines[next(starts, error["line"] - 1)] = corrected
    report = json.loads(run_check(perun, script, "\n".join(lines)).stdout)
    allowed = {(e["code"], e["line"]) for e in errors if e is not error or ", and " in steps}
    wrong = [d for d in report["diagnostics"] if d["severity"] == "error" and (d["code"], d["line"]) not in allowed]
    return ["%s: the corrected line `%s` fails: %s" % (script.name, corrected, d["message"]) for d in wrong]


def check_diagnostics(perun, script):
    process = run_check(perun, script)
    try:
        report = json.loads(process.stdout)
    except ValueError:
        return 0, ["%s: perun check printed invalid JSON: %s %s" % (script.name, process.stdout, process.stderr)]
    found = {
        severity: [d for d in report["diagnostics"] if d["severity"] == severity] for severity in ("error", "warning")
    }
    passed, failures = compare(script, "fails", script.fails, found["error"])
    for error in found["error"]:
        if error["code"] >= "E110" and "write `" in error["hint"]:
            failures += check_corrected_line(perun, script, found["error"], error)
    if script.warns:
        more_passed, more_failures = compare(script, "warns", script.warns, found["warning"])
        passed, failures = passed + more_passed, failures + more_failures
    if script.more is not None and script.more != report["more"]:
        failures.append("%s: %d more diagnostics, expected %d" % (script.name, report["more"], script.more))
    if process.returncode != (1 if script.fails else 0):
        failures.append("%s: exit code %d" % (script.name, process.returncode))
    return passed + (script.more is not None), failures


# ---- Coverage of the VPL reference ----

# Maps each reference page to a pattern for the headings that count as rules.
RULE_HEADINGS = {
    **dict.fromkeys(
        [
            "syntax",
            "expressions",
            "streams",
            "formats",
            "windows",
            "joins",
            "tables",
            "sequences",
            "alarms",
        ],
        r"^## (.*)$",
    ),
    **dict.fromkeys(["functions", "diagnostics", "limits", "sources", "../connectors/sparkplug"], r"\A# (.*)$"),
    "sinks": r"^##? (Sinks|JSON encoding|Delivery guarantees)$",
    "../connectors/README": r"^## (Connector types)$",
    "README": r"^## (Command line)$",
}
COVERED_ELSEWHERE = {
    **dict.fromkeys(["clock-and-timers", "windows", "aggregates", "stopping-and-flushing"], "golden"),
    "delivery-guarantees": "tests/process, tests/drills",
    "totals-after-an-outage-or-an-edit": "tests/unit/common/engine/advisory_test.c, tests/process/state",
    "gaps": "tests/unit/common/engine/time_test.c, tests/process/state",
    "diagnostics": "every script with `# fails:` or `# warns:`",
}
COORDINATOR_CODES = ["E100"]  # Only the coordinator reports this code.


def slug(heading):
    return re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-")


def reference_rules():
    """Maps the heading slug of each rule to the reference page that defines the rule."""
    rules = {}
    for name, pattern in RULE_HEADINGS.items():
        page = REFERENCE / (name + ".md")
        for heading in re.findall(pattern, page.read_text(encoding="utf-8"), re.M):
            rules[slug(heading)] = name + ".md"
    return rules


def index_of(scripts):
    lines = ["| Rule | Page | Scripts |", "|---|---|---|"]
    for rule, page in reference_rules().items():
        names = [script.name.removesuffix(".vpl") for script in scripts if rule in script.rules]
        lines.append("| %s | %s | %s |" % (rule, page, COVERED_ELSEWHERE.get(rule) or " ".join(names)))
    return "\n".join(lines) + "\n"


def readme_with(index):
    text = (DIRECTORY / "README.md").read_text(encoding="utf-8")
    return text[: text.index("| Rule |")] + index if "| Rule |" in text else text + "\n" + index


def check_coverage(scripts):
    codes = re.findall(r"^X\(([EW]\d+)", (ROOT / "common/vpl/syntax/diagnostics.def").read_text(), re.M)
    triggered = {location.split()[0] for script in scripts for location, _ in script.fails + script.warns}
    rules = reference_rules()
    documented = re.findall(r"^\| ([EW]\d+) \|", (REFERENCE / "diagnostics.md").read_text(encoding="utf-8"), re.M)
    failures = ["no script triggers %s" % code for code in codes if code not in triggered]
    failures += [
        "%s must be listed in both docs/reference/vpl/diagnostics.md and diagnostics.def" % code
        for code in sorted(set(documented) ^ {*codes, *COORDINATOR_CODES})
    ]
    failures += [
        "no script covers the rule %s" % rule
        for rule in rules
        if rule not in COVERED_ELSEWHERE and not any(rule in script.rules for script in scripts)
    ]
    failures += [
        "%s: the `rules:` tag is missing or names an unknown rule; see tests/lang/README.md" % script.name
        for script in scripts
        if not script.rules or not set(script.rules) <= set(rules)
    ]
    if not failures and (DIRECTORY / "README.md").read_text(encoding="utf-8") != readme_with(index_of(scripts)):
        failures.append("README.md: the rule index is out of date; run tests/lang/run.py --index")
    return len(codes) + len(rules), failures


# ---- Golden tests, whose expected outputs were computed by reference.py ----


def check_golden(perun, programs, mode):
    process = subprocess.run(
        [perun, "test", "--simulate", " ".join(MODES[mode]), *programs],
        text=True,
        timeout=TIMEOUT_S,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
    )
    output, summary = process.stdout.rstrip("\n").rsplit("\n", 1)
    numbers = re.fullmatch(r"(\d+) passed, (\d+) failed", summary)
    if numbers is None:
        return 0, ["golden:%s %s" % (mode, process.stdout)]
    failures = re.findall(r"^FAIL (.*(?:\n  .*)*)", output, re.M)
    return int(numbers[1]), ["%s%s" % (failure, mode) for failure in failures]


# ---- Examples in the documentation ----

BLOCKS = re.compile(r"^```(vpl|events|output|values)\n(.*?)^```$", re.M | re.S)
LINE_LENGTH_MAX = 120  # Maximum line length in the documentation, except for tables.
GUIDES = [
    ROOT / "docs/getting-started/language.md",
    *sorted(ROOT.glob("docs/how-to/*.md")),
    *sorted(ROOT.glob("docs/reference/connectors/*.md")),
]
# Maps each page to a pattern for the warnings that its examples may produce.
DOCUMENTS = {
    **{page.relative_to(ROOT): "W033" for page in GUIDES},
    **{page.relative_to(ROOT): "W028|W031|W033" for page in sorted(REFERENCE.glob("*.md"))},
}


def check_example(perun, directory, program, events, expected, ignored, mode=()):
    """Runs one example and returns a list of failures. A comment such as `# with --end flush` in the events adds
    simulation options."""
    (directory / "example.vpl").write_text(program, encoding="utf-8")
    options = " ".join(re.findall(r"^# (?:with|simulate:) (--.*)$", events, re.M)).split() + list(mode)
    process = subprocess.run(
        [perun, "simulate", "--topic", directory / "example.vpl", "-", *options],
        input=events,
        text=True,
        timeout=TIMEOUT_S,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
    )
    diagnostics = [
        line for line in process.stderr.splitlines() if re.search(r": (error|warning) (?!%s)" % ignored, line)
    ]
    if process.returncode == 0 and process.stdout == expected and not diagnostics:
        return []
    return [
        "%s\n  expected %s\n  got      %s"
        % (program, format_lines(expected.splitlines()), format_lines(process.stdout.splitlines() + diagnostics))
    ]


def example_of_values(text):
    """Converts lines of the form `expression  # value` to the arguments of check_example()."""
    pairs = [re.split(r"\s+# ", line, maxsplit=1) for line in text.splitlines()]
    return (
        "stream V = E.emit(r: [\n%s])\n" % ",\n".join(pair[0] for pair in pairs),
        '{"event_type":"E"}\n',
        expand('-\t{"event_type":"V",~0,"r":[%s]}\n' % ",".join(pair[-1] for pair in pairs)),
        "W",
    )


def dead_links(text):
    """Returns a failure for each link to a missing heading on the same page."""
    anchors = {slug(title) for title in re.findall(r"^#+ (.*)$", text, re.M)}
    return [
        "no heading for the link #" + location
        for location in re.findall(r"\]\(#([^)]*)\)", text)
        if location not in anchors
    ]


def check_document(perun, directory, name, ignored):
    text, directory = (ROOT / name).read_text(encoding="utf-8"), pathlib.Path(tempfile.mkdtemp(dir=directory))
    for table in ROOT.glob("examples/*/*.csv"):
        (directory / table.name).symlink_to(table)
    blocks, failures, count = BLOCKS.findall(text), dead_links(text), 0
    failures += [
        "line %d is longer than %d characters" % (number, LINE_LENGTH_MAX)
        for number, line in enumerate(text.split("\n"), 1)
        if len(line) > LINE_LENGTH_MAX and not line.startswith("|")
    ]
    while blocks:
        count += 1
        if blocks[0][0] == "values":
            failures += check_example(perun, directory, *example_of_values(blocks.pop(0)[1]))
            continue
        kinds = [kind for kind, _ in blocks[:3]]
        if kinds != ["vpl", "events", "output"]:
            if blocks[0][1] not in [path.read_text(encoding="utf-8") for path in ROOT.glob("examples/*/*.vpl")]:
                return 0, ["%s: example %d must be in examples/, or have an events and an output block" % (name, count)]
            del blocks[: 2 if kinds[1:2] == ["events"] else 1]  # The golden tests run this rule.
            continue
        program, events, expected = (text for _, text in blocks[:3])
        expected = expected.replace(',\n    "', ',"')  # The guides wrap long outputs.
        failures += [
            failure
            for mode in MODES.values()
            for failure in check_example(perun, directory, program, events, expand(expected), ignored, mode)
        ][:1]
        del blocks[:3]
    return max(0, count - len(failures)), ["%s:\n%s" % (name, failure) for failure in failures]


def checks_of(perun, scripts, golden):
    checks = [
        (check_diagnostics, perun, script) for script in scripts if script.fails or script.warns or not script.cases
    ]
    checks += [(check_cases, perun, script, mode) for script in scripts if script.cases for mode in MODES]
    batches = [golden[n::BATCHES] for n in range(BATCHES) if golden[n::BATCHES]]
    return checks + [(check_golden, perun, batch, mode) for batch in batches for mode in MODES]


def main():
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    found = sorted(path for path in DIRECTORY.rglob("*.vpl") if "imported" not in path.parts)
    paths = [pathlib.Path(name) for name in sys.argv[2:]] or found
    golden = [path for path in paths if path.resolve().parent.name == "golden"]
    paths = [path for path in paths if path not in golden]
    golden += [] if sys.argv[2:] else sorted([*ROOT.glob("examples/*/*.vpl"), *ROOT.glob("examples/*/site.evt")])
    with tempfile.TemporaryDirectory() as directory:
        scripts = [Script(path, pathlib.Path(directory)) for path in paths]
        if sys.argv[1] == "--index":
            (DIRECTORY / "README.md").write_text(readme_with(index_of(scripts)), encoding="utf-8")
            return
        checks = (
            []
            if sys.argv[2:]
            else [(check_coverage, scripts)]
            + [(check_document, sys.argv[1], pathlib.Path(directory), *item) for item in DOCUMENTS.items()]
        )
        checks += checks_of(sys.argv[1], scripts, golden)
        with concurrent.futures.ThreadPoolExecutor(len(os.sched_getaffinity(0))) as pool:
            results = list(pool.map(lambda check: check[0](*check[1:]), checks))
    passed = sum(count for count, _ in results)
    failures = [failure for _, found in results for failure in found]
    for failure in failures:
        print("FAILED " + failure)
    print("%d passed, %d failed" % (passed, len(failures)))
    sys.exit(1 if failures or not passed else 0)


if __name__ == "__main__":
    main()
