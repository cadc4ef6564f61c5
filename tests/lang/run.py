#!/usr/bin/python3
r"""Runs language scripts through the real `perun simulate` and `perun check` and compares exactly.

    tests/lang/run.py path/to/perun [script.vpl ...]
    tests/lang/run.py --index              rewrites the table of rules and scripts in README.md

A script is a VPL program. Its comments are the test:
    # Sums. rules: 3.5 6.4        at the end of a comment: the rules of docs/vpl.md it is about
    # input: >in/a {"x":1}        one line of events, as simulate reads it
    # expect: topic payload       an output the input before it caused, in order; "-" for terminal streams
    # line: print S: 1            a log line it caused, in order with the outputs
    # fate: rejected: too large   what became of it, as -v begins to say it (out, no, not taken, held, rejected, failed)
    # fails: E030 3:12            instead of inputs: `perun check` finds this code at this line and column
    # fails: E030 3:12 mean `Mq`  the same, and these words stand in its message or hint
    # warns: W031 3:12            the same without refusing the program
    # more: 5                     so many diagnostics were not shown
    # for: deploy                 `perun check --for deploy`; further flags may follow
    # make: let a = "<<9*x>>"     this line becomes the text with 9 times x; {i} counts from 0; \n, \r, \xff as in C
    # pad: 65536                  a comment at the end makes the program that many bytes long
<<N*text>> works in inputs and expectations, too. In expectations ~5 behind a comma stands for "timestamp":"1970-01-01T00:00:05.000Z".
An input without expectations causes nothing; what the clock causes on the way to an input is its own, too. Every input, diagnostic and expectation counts as one check. In golden/ a program
has its events in NAME.evt and all its outputs, to the end, in NAME.out, as `perun test` takes them. All of this runs in each of the WAYS. Without script names all scripts run, and each code of common/vpl/diagnostics.def and each rule must have been looked at.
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

FOLDER = pathlib.Path(__file__).resolve().parent
ROOT = FOLDER.parents[1]
DIRECTIVE = re.compile(r"^\s*# (input|expect|line|fate|fails|warns|more|for|make|pad): ?(.*)$")
RULES = re.compile(r"^# (?:.* )?rules: ([\d. ]+)$")
HANG_S = 600                             # of one program: a guard only, the machine may be busy
LANES = 4                                # of golden programs, side by side
REPEAT = re.compile(r"<<(\d+)\*(.*?)>>")


def repeat(text):
    def written_out(match):
        count, piece = int(match.group(1)), match.group(2)
        return "".join(piece.replace("{i}", str(i)) for i in range(count)) if "{i}" in piece else piece * count
    return REPEAT.sub(written_out, text)


def expand(text):
    def moment(match):
        time = datetime.datetime(1970, 1, 1) + datetime.timedelta(milliseconds=round(float(match.group(1)) * 1000))
        return '"timestamp":"%s.%03dZ"' % (time.strftime("%Y-%m-%dT%H:%M:%S"), time.microsecond // 1000)
    return re.sub(r"(?<=,)~(\d+(?:\.\d+)?)", moment, text)


def bytes_of(text):
    r"""\n, \r and \xff are what they say."""
    return re.sub(r"\\(n|r|x[89a-f][0-9a-f])", lambda m: {"n": "\n", "r": "\r"}.get(m.group(1)) or chr(0xdc00 + int(m.group(1)[1:], 16)), text)


# The outputs must be the same, byte for byte, if each event finds a new pipeline that has only the state of the last one;
# and if a second one does the same, which takes over now and then.
WAYS = {"": [], " restarted after each event": ["--restart-every", "1"], " with a follower": ["--follower", "--restart-every", "2", "--why"]}
# With sanitizers, which ask whether the same code touches what it may: who follows is restarted, too.
if os.environ.get("PERUN_WITH_SANITIZERS"):
    del WAYS[" restarted after each event"]


class Case:
    """One input and what it must cause."""
    def __init__(self, number, line):
        self.number, self.line, self.wanted, self.fate = number, line, [], None


def show(lines):
    return "\n           ".join(line if len(line) < 1000 else line[:1000] + "..." for line in lines) or "-"


class Script:
    """A program with what it must do; `path` is the program that runs, with all repetitions written out."""
    def __init__(self, path, folder):
        self.name, self.path = path.name, path
        self.cases, self.fails, self.warns, self.rules, self.more, self.use = [], [], [], [], None, "any"
        source = path.read_bytes().decode("utf-8")
        made = []
        for number, text in enumerate(source.split("\n"), 1):
            match = DIRECTIVE.match(text)
            kind, rest = match.groups() if match else ("", "")
            made.append(bytes_of(repeat(rest)) if kind == "make" else text)
            if RULES.match(text):
                self.rules += RULES.match(text).group(1).split()
            if match:
                self.take(kind, rest.strip() if kind != "line" else rest, number)
        program = "\n".join(made)
        if self.length:
            program += "#" * (self.length - len(program.encode()))
        if program != source:
            self.path = folder / path.name
            self.path.write_bytes(program.encode("utf-8", "surrogateescape"))

    length = 0

    def take(self, kind, rest, number):
        if kind == "input":
            self.cases.append(Case(number, repeat(rest)))
        elif kind in ("fails", "warns"):
            code, position, words = (rest + "  ").split(" ", 2)
            (self.fails if kind == "fails" else self.warns).append((code + " " + position, words.strip()))
        elif kind == "fate":
            self.cases[-1].fate = rest
        elif kind == "line":
            self.cases[-1].wanted.append(repeat(rest))
        elif kind == "expect":
            topic, payload = repeat(rest).split(" ", 1)
            self.cases[-1].wanted.append(topic + "\t" + expand(payload))
        elif kind == "more":
            self.more = int(rest)
        elif kind == "for":
            self.use = rest
        elif kind == "pad":
            self.length = int(rest)


def simulate(perun, path, cases, way):
    """What each input caused: a list of (lines, fates), or the reason why there is none."""
    done = subprocess.run([perun, "simulate", "-p", str(path), "-e", "-", "--topic", "-v", *way], text=True, timeout=HANG_S,
                          input="".join(case.line + "\n" for case in cases), stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    if "\nprogram: " not in "\n" + done.stdout:
        return None, done.stdout
    transcript = ("\n" + done.stdout).split("\nprogram: ", 1)[1].splitlines()[1:]
    caused, current = [([], []) for _ in cases], []
    for text in transcript:
        match = re.match(r"event (\d+): (.*)$", text)
        if match and int(match.group(1)) <= len(cases):
            lines, fates = caused[int(match.group(1)) - 1]
            lines += current
            fates.append(match.group(2))
            current = []
        elif text.startswith("Events processed: "):
            break
        else:
            current.append(text)
    return caused, done.stdout


def check_cases(perun, script, way):
    passed, failures = 0, []
    caused, transcript = simulate(perun, script.path, script.cases, WAYS[way])
    if caused is None:
        return 0, ["%s:%s does not run:\n%s" % (script.name, way, transcript)]
    if "\nperun simulate: " in transcript:
        failures.append("%s:%s\n%s" % (script.name, way, transcript[transcript.index("\nperun simulate: ") + 1:]))
    for case, (lines, fates) in zip(script.cases, caused):
        if lines != case.wanted:
            failures.append("%s:%d:%s %s\n  expected %s\n  got      %s" % (script.name, case.number, way, show([case.line]), show(case.wanted), show(lines)))
        elif case.fate is not None and not any(re.match(re.escape(case.fate) + r"($|[:; ])", fate) for fate in fates):
            failures.append("%s:%d:%s %s\n  expected %s\n  got      %s" % (script.name, case.number, way, show([case.line]), case.fate, fates))
        else:
            passed += max(1, len(case.wanted)) + (case.fate is not None)
    return passed, failures


def compare(script, kind, wanted, found):
    """Codes and positions one by one, then the words."""
    got = ["%s %d:%d" % (d["code"], d["line"], d["column"]) for d in found]
    if got != [place for place, _ in wanted]:
        return 0, ["%s: %s\n  expected %s\n  got      %s" % (script.name, kind, [place for place, _ in wanted], got)]
    texts = ["%s (%s)" % (d["message"], d["hint"]) for d in found]
    failures = ["%s: %s %s says %s\n  expected %s" % (script.name, kind, place, text, words)
                for (place, words), text in zip(wanted, texts) if words not in text]
    return len(wanted) + sum(words != "" for _, words in wanted) - len(failures), failures


def check_diagnostics(perun, script):
    done = subprocess.run([perun, "check", "-o", "json", "--for", *script.use.split(), str(script.path)], text=True, timeout=HANG_S, stdout=subprocess.PIPE,
                          stderr=subprocess.PIPE)
    try:
        answer = json.loads(done.stdout)
    except ValueError:
        return 0, ["%s: perun check says: %s %s" % (script.name, done.stdout, done.stderr)]
    found = {severity: [d for d in answer["diagnostics"] if d["severity"] == severity] for severity in ("error", "warning")}
    passed, failures = compare(script, "fails", script.fails, found["error"])
    if script.warns:
        more_passed, more_failures = compare(script, "warns", script.warns, found["warning"])
        passed, failures = passed + more_passed, failures + more_failures
    if script.more is not None and script.more != answer["more"]:
        failures.append("%s: %d more diagnostics, expected %d" % (script.name, answer["more"], script.more))
    if done.returncode != (1 if script.fails else 0):
        failures.append("%s: exit code %d" % (script.name, done.returncode))
    return passed + (script.more is not None), failures


# ---- what has been looked at ----

ELSEWHERE = {"7.1": "golden", "7.2": "golden", "7.3": "golden", "7.4": "golden", "6.5": "tests/process, tests/drills", "10": "every script with `# fails:` or `# warns:`"}
ELSEWHERE_CODES = ["E100"]    # the coordinator's


def rules_of_the_language():
    """The numbered rules of the sections that are built: 1.1, .., 6.6, and sections without numbers as a whole."""
    text = (ROOT / "docs/vpl.md").read_text(encoding="utf-8")
    numbered = re.findall(r"^### (\d+\.\d+) (.*)$", text, re.M)
    rules = {number: title.strip() for number, title in numbered if number.split(".")[0] in ("1", "3", "5", "6", "7", "8", "9")}
    rules.update({number: title.strip() for number, title in re.findall(r"^## (\d+) (.*)$", text, re.M) if number in ("2", "4", "10", "11")})
    return dict(sorted(rules.items(), key=lambda item: [int(part) for part in item[0].split(".")]))


def index_of(scripts):
    lines = ["| rule | | scripts |", "|---|---|---|"]
    for number, title in rules_of_the_language().items():
        names = [script.name.removesuffix(".vpl") for script in scripts if number in script.rules]
        lines.append("| %s | %s | %s |" % (number, title, ELSEWHERE.get(number) or " ".join(names)))
    return "\n".join(lines) + "\n"


def readme_with(index):
    text = (FOLDER / "README.md").read_text(encoding="utf-8")
    return text[:text.index("| rule |")] + index if "| rule |" in text else text + "\n" + index


def check_coverage(scripts):
    codes = re.findall(r"^X\(([EW]\d+)", (ROOT / "common/vpl/diagnostics.def").read_text(), re.M)
    provoked = {place.split()[0] for script in scripts for place, _ in script.fails + script.warns}
    rules = rules_of_the_language()
    explained = re.findall(r"^\| ([EW]\d+) \|", (ROOT / "docs/vpl.md").read_text(encoding="utf-8"), re.M)
    failures = ["%s is provoked by no script" % code for code in codes if code not in provoked]
    failures += ["%s is in one of docs/vpl.md, 10, and diagnostics.def only" % code for code in sorted(set(explained) ^ {*codes, *ELSEWHERE_CODES})]
    failures += ["no script is about rule %s" % rule for rule in rules if rule not in ELSEWHERE and not any(rule in script.rules for script in scripts)]
    failures += ["%s names no rule of docs/vpl.md" % script.name for script in scripts if not script.rules or not set(script.rules) <= set(rules)]
    if not failures and (FOLDER / "README.md").read_text(encoding="utf-8") != readme_with(index_of(scripts)):
        failures.append("README.md: the table of rules is old: run tests/lang/run.py --index")
    return len(codes) + len(rules), failures


# ---- golden cases: a program, its events, and every output to the end, computed by the slow reference ----

def check_golden(perun, programs, way):
    done = subprocess.run([perun, "test", "--simulate", " ".join(WAYS[way]), *programs], text=True, timeout=HANG_S, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    output, closing = done.stdout.rstrip("\n").rsplit("\n", 1)
    numbers = re.fullmatch(r"(\d+) passed, (\d+) failed", closing)
    if numbers is None:
        return 0, ["golden:%s %s" % (way, done.stdout)]
    failures = re.findall(r"^FAIL (.*(?:\n  .*)*)", output, re.M)
    return int(numbers[1]), ["%s%s" % (failure, way) for failure in failures]


# ---- the guide and the reference: whatever they show is what happens ----

BLOCKS = re.compile(r"^```(vpl|events|output|values)\n(.*?)^```$", re.M | re.S)
LINE_END = 120                           # of what people read
DOCUMENTS = {"docs/guide.md": "W033", "docs/vpl.md": "W031|W033"}         # and what an example may be warned of


def check_example(perun, folder, program, events, wanted, ignored, way=()):
    """A program, its messages and exactly what comes out; returns what is wrong. A comment `# with --end flush` among the messages gives options."""
    (folder / "example.vpl").write_text(program, encoding="utf-8")
    options = " ".join(re.findall(r"^# with (--.*)$", events, re.M)).split() + list(way)
    done = subprocess.run([perun, "simulate", "--topic", "-p", folder / "example.vpl", "-e", "-", *options], input=events, text=True, timeout=HANG_S,
                          stdout=subprocess.PIPE, stderr=subprocess.PIPE)
    complaints = [line for line in done.stderr.splitlines() if re.search(r": (error|warning) (?!%s)" % ignored, line)]
    if done.returncode == 0 and done.stdout == wanted and not complaints:
        return []
    return ["%s\n  expected %s\n  got      %s" % (program, show(wanted.splitlines()), show(done.stdout.splitlines() + complaints))]


def example_of_values(text):
    """Lines `expression   # value` as one program and what it gives."""
    pairs = [re.split(r"\s+# ", line, maxsplit=1) for line in text.splitlines()]
    return ("stream V = E.emit(r: [\n%s])\n" % ",\n".join(pair[0] for pair in pairs), '{"event_type":"E"}\n',
            expand('-\t{"event_type":"V",~0,"r":[%s]}\n' % ",".join(pair[-1] for pair in pairs)), "W")


def dead_links(text):
    """Links to headings of the same document that are not there."""
    places = {re.sub(r"[^\w -]", "", title.lower()).replace(" ", "-") for title in re.findall(r"^#+ (.*)$", text, re.M)}
    return ["no heading for the link #" + place for place in re.findall(r"\]\(#([^)]*)\)", text) if place not in places]


def check_document(perun, folder, name, ignored):
    text, folder = (ROOT / name).read_text(encoding="utf-8"), pathlib.Path(tempfile.mkdtemp(dir=folder))
    blocks, failures, count = BLOCKS.findall(text), dead_links(text), 0
    failures += ["line %d has %d characters or more" % (number, LINE_END) for number, line in enumerate(text.split("\n"), 1) if len(line) >= LINE_END]
    while blocks:
        count += 1
        if blocks[0][0] == "values":
            failures += check_example(perun, folder, *example_of_values(blocks.pop(0)[1]))
            continue
        if [kind for kind, _ in blocks[:3]] != ["vpl", "events", "output"]:
            return 0, ["%s: example %d is not a program, its events and its output" % (name, count)]
        program, events, wanted = (text for _, text in blocks[:3])
        failures += [failure for way in WAYS.values() for failure in check_example(perun, folder, program, events, expand(wanted), ignored, way)][:1]
        del blocks[:3]
    return max(0, count - len(failures)), ["%s:\n%s" % (name, failure) for failure in failures]


def checks_of(perun, scripts, golden):
    checks = [(check_diagnostics, perun, script) for script in scripts if script.fails or script.warns or not script.cases]
    checks += [(check_cases, perun, script, way) for script in scripts if script.cases for way in WAYS]
    lanes = [golden[n::LANES] for n in range(LANES) if golden[n::LANES]]
    return checks + [(check_golden, perun, lane, way) for lane in lanes for way in WAYS]


def main():
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    found = sorted(path for path in FOLDER.rglob("*.vpl") if "imported" not in path.parts)
    paths = [pathlib.Path(name) for name in sys.argv[2:]] or found
    golden = [path for path in paths if path.resolve().parent.name == "golden"]
    paths = [path for path in paths if path not in golden]
    with tempfile.TemporaryDirectory() as folder:
        scripts = [Script(path, pathlib.Path(folder)) for path in paths]
        if sys.argv[1] == "--index":
            (FOLDER / "README.md").write_text(readme_with(index_of(scripts)), encoding="utf-8")
            return
        checks = [] if sys.argv[2:] else [(check_coverage, scripts)] + [(check_document, sys.argv[1], pathlib.Path(folder), *item) for item in DOCUMENTS.items()]
        checks += checks_of(sys.argv[1], scripts, golden)
        with concurrent.futures.ThreadPoolExecutor(len(os.sched_getaffinity(0))) as pool:
            results = list(pool.map(lambda check: check[0](*check[1:]), checks))
    passed = sum(good for good, _ in results)
    failures = [failure for _, found in results for failure in found]
    for failure in failures:
        print("FAILED " + failure)
    print("%d passed, %d failed" % (passed, len(failures)))
    sys.exit(1 if failures or not passed else 0)


if __name__ == "__main__":
    main()
