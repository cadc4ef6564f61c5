"""Checks the documentation: commands produce the documented output, links resolve, and the site builds."""
import functools
import json
import os
import re
import shutil
import subprocess
import urllib.request

import pytest

from tests.harness.certificates import client_context, sign
from tests.harness.cli import listed_commands
from tests.harness.cluster import RELAXED_PINGS, Cluster, binary
from tests.harness.load import Source
from tests.harness.process import ROOT, Process, free_port, wait_until
from tests.process.cluster.tls_test import folder  # noqa: F401 (folder is a fixture)

PAGES = [
    ROOT / "README.md",
    ROOT / "CHANGELOG.md",
    ROOT / "SECURITY.md",
    *sorted((ROOT / "docs").rglob("*.md")),
    ROOT / "deploy/README.md",
    ROOT / "deploy/k8s/README.md",
    ROOT / "docker/README.md",
]
FOLDERS = "bench cli common coordinator deploy docker docs editors examples raft tests web worker".split()
THIS_FILE = "tests/process/docs/docs_test.py"
BLOCK = re.compile(r"^```\w*\n(.*?)^```$", re.M | re.S)


def read(page):
    """Returns the page's text with shell continuation lines joined."""
    return re.sub(r" \\\n +", " ", page.read_text())


def commands_with_output(block):
    return re.findall(r"^\$ (.*)\n((?:(?!\$ ).*\n)*)", block, re.M)


@functools.cache
def anchors(path):
    """Returns the anchors that GitHub generates for the page's headings."""
    text = re.sub(r"^```.*?^```$", "", path.read_text(), flags=re.M | re.S)
    return {re.sub(r"[^\w\- ]", "", title.lower()).replace(" ", "-") for title in re.findall(r"^#+ (.+)$", text, re.M)}


def resolves(target, page):
    path, _, anchor = target.partition("#")
    file = (page.parent / path).resolve() if path else page
    return file.exists() and (not anchor or anchor in anchors(file))


def project_files(*suffixes):
    paths = [path for name in FOLDERS for path in (ROOT / name).rglob("*")] + [*ROOT.iterdir()]
    return [path for path in paths if path.suffix in suffixes]


def test_links_resolve():
    links = [
        (page, target)
        for page in project_files(".md")
        for target in re.findall(r"\]\(([^)\s]+)\)", BLOCK.sub("", page.read_text()))
    ]
    assert (
        links and [(page, target) for page, target in links if "://" not in target and not resolves(target, page)] == []
    )


def test_pages_that_messages_and_comments_name_exist():
    named = [
        (source, target)
        for source in project_files(".c", ".h", ".def", ".js", ".yml", ".txt")
        for target in re.findall(r"\bdocs/[\w/-]+\.md(?:#[\w-]+)?", source.read_text(errors="replace"))
    ]
    assert named and [(source, target) for source, target in named if not resolves(target, ROOT / "README.md")] == []


def test_site_builds_with_valid_links_and_search_index(tmp_path):
    """MkDocs 1.4 checks neither anchors nor navigation coverage, so this test checks both."""
    done = subprocess.run(
        ["mkdocs", "build", "--strict", "--site-dir", tmp_path],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    navigation = set(re.findall(r"\S+\.md$", (ROOT / "mkdocs.yml").read_text(), re.M))
    assert navigation == {page.relative_to(ROOT / "docs").as_posix() for page in (ROOT / "docs").rglob("*.md")}
    pages = {path.resolve(): path.read_text() for path in tmp_path.rglob("*.html") if path.name != "404.html"}
    broken = set()
    for page, html in pages.items():
        assert not re.search(r'<(script|link|img)\b[^>]*="(https?:)?//', html), f"{page} loads a remote resource"
        for path, anchor in set(re.findall(r'<\w[^<>]* (?:href|src)="([^":#]*)(?:#([^"]*))?"', html)):
            target = (page.parent / path).resolve() if path else page
            if not target.exists() or (anchor and f'id="{anchor}"' not in pages.get(target, "")):
                broken.add(f"{page.name}: {path}#{anchor}")
    assert not broken
    index = (tmp_path / "search/search_index.json").read_text().lower()
    assert [term for term in ("tumbling", "watermark", "backpressure", "mtls") if term not in index] == []


@functools.cache
def flags_of(command):
    done = subprocess.run(
        [binary(), *command.split(), "--help"], capture_output=True, text=True, timeout=60, check=False
    )
    return done.returncode, set(re.findall(r"(?<![\w-])--?[\w-]+", done.stdout))


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.relative_to(ROOT).as_posix())
def test_commands_and_flags_exist(page):
    text = read(page).replace("\\|", "|")
    documented = re.findall(r"^(?:\$ )?(perun [a-z].*)$", "".join(BLOCK.findall(text)), re.M) + re.findall(
        r"`(perun [a-z][^`]*)`", BLOCK.sub("", text)
    )
    for line in documented:
        words = line.split("  #")[0].split(" >")[0].split()
        subcommand = " ".join(words[1:3])
        has_subcommand = subcommand in (
            "coordinator recover",
            "members add",
            "members remove",
            "members promote",
            "backup save",
            "backup inspect",
            "backup restore",
        )
        name = subcommand if has_subcommand else "get" if words[1] == "members" else words[1]
        code, flags = flags_of(name)
        assert code == 0, f"{page.name}: {line}: there is no such command"
        missing = {word.split("=")[0] for word in words if word.startswith("--")} - flags - {"--help", "--version"}
        assert not missing, f"{page.name}: {line}: no flag {missing}"


# Maps each section with a block of commands to the test that covers it. runbooks_test.py covers the runbooks.
TESTED_BY = {
    "README.md": {
        "Get started": "tests/process/docs/tutorial_test.py",
        "Run a cluster with Compose": THIS_FILE,
    },
    "deploy/README.md": dict.fromkeys(["Install the package", "Run a site"], "tests/package/package_test.py"),
    "deploy/k8s/README.md": dict.fromkeys(
        [
            "Install with Helm",
            "Install with kustomize",
            "Workers without disks",
            "Connect to the cluster",
            "Regenerate the manifest",
        ],
        "tests/process/kubernetes/kubernetes_test.py",
    ),
    "docker/README.md": dict.fromkeys(
        ["Deploy a rule", "Back up with Compose", "Restore with Compose"], "tests/e2e-compose/driver.py"
    ),
    "docs/reference/api/README.md": {"Example": THIS_FILE},
    "docs/getting-started/dashboard.md": {"Browse topics": THIS_FILE},
    "docs/getting-started/language.md": {"Write and test a rule": "tests/process/cli/cli_test.py"},
    "docs/how-to/test-rules.md": {
        "Record the expected output": "tests/process/cli/cli_test.py",
        "Run a rule on a CSV file": "tests/process/cli/backtest_test.py",
        **dict.fromkeys(["Correct the rule", "Replace the wrong rows"], "tests/process/connectors/recompute_test.py"),
    },
    "docs/how-to/deploy-rules.md": {
        "Deploy to a cluster": "tests/process/cli/cli_test.py",
        "Deploy a rule without a spec file": "tests/process/cli/export_test.py",
    },
    "docs/getting-started/installation.md": {"Machines without a battery clock": "tests/package/package_test.py"},
    "docs/getting-started/tutorial.md": dict.fromkeys(
        [
            "Start a site",
            "Raise an alarm",
            "Store rows in a database",
            "Try a change on past messages",
            "Survive a crash",
        ],
        "tests/process/docs/tutorial_test.py",
    ),
    "docs/operations/backup.md": dict.fromkeys(
        ["Create a backup", "Restore a backup"], "tests/process/cluster/backup_test.py"
    ),
    "docs/operations/cluster.md": dict.fromkeys(["Start a cluster", "Add or remove coordinators"], THIS_FILE),
    "docs/operations/grow.md": dict.fromkeys(
        [
            "Prepare the first machine",
            "Add two machines",
            "Check the cluster",
            "Replace a dead machine",
            "Change the keys",
        ],
        "tests/process/docs/grow_test.py",
    ),
    "docs/operations/upgrade.md": {
        "Check the rules first": "tests/process/cluster/refused_rules_test.py",
        "Upgrade with Compose": "tests/e2e-compose/driver.py",
    },
    "docs/operations/security.md": {
        "The key of the service": "tests/package/package_test.py",
        **dict.fromkeys(["TLS and mTLS", "Connector secrets"], THIS_FILE),
    },
    "docs/operations/monitoring.md": {"Check cluster health": THIS_FILE},
    "docs/how-to/inspect.md": dict.fromkeys(
        ["Trace live inputs", "Check the operator counters", "Test a sample message"], THIS_FILE
    ),
    "docs/reference/vpl/diagnostics.md": {"Diagnostics": THIS_FILE},
}
COMMAND = re.compile(
    r"^ *(\$ |\./|(sudo|apt|cmake|curl|docker|helm|kubectl|mosquitto\w*|openssl|perun|systemctl) [a-z-])", re.M
)


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.relative_to(ROOT).as_posix())
def test_every_command_block_has_a_test(page):
    title, found = "", set()
    for heading, block in re.findall(r"^#+ ([^\n]+)$|^ *```\w*\n(.*?)^ *```$", page.read_text(), re.M | re.S):
        title = heading or title
        found |= {title} if COMMAND.search(block) else set()
    runners = TESTED_BY.get(page.relative_to(ROOT).as_posix(), {})
    assert found == set(runners) and all((ROOT / runner).exists() for runner in runners.values())


def test_diagnostic_example_matches_output(tmp_path):
    command, expected = BLOCK.search(read(ROOT / "docs/reference/vpl/diagnostics.md"))[1].split("\n", 1)
    (tmp_path / "rule.vpl").write_text(
        'connector plant = mqtt(host: "localhost")\n' + expected.splitlines()[1].strip() + "\n"
    )
    done = subprocess.run(
        [binary(), *command.split()[2:]], cwd=tmp_path, capture_output=True, text=True, timeout=60, check=False
    )
    assert done.returncode != 0 and done.stdout + done.stderr == expected, done


def test_cli_reference_lists_every_command():
    contract = (ROOT / "docs/reference/cli.md").read_text()
    listed = listed_commands()
    assert len(listed) > 20 and [name for name in listed if not re.search(rf"`(perun )?{name}\b", contract)] == []


def normalize(text):
    """Normalizes numbers and column widths, which vary between runs."""
    return [re.sub(r"\d+(\.\d+)?", "0", re.sub(r" +", " ", line)).strip() for line in text.strip().split("\n")]


def test_readme_rule_deploys_with_curl_and_alerts(single, tmp_path):
    """Local processes replace the containers. tests/e2e-compose covers the Compose file itself."""
    blocks = BLOCK.findall(read(ROOT / "README.md"))
    (tmp_path / "hot.vpl").write_text(blocks[0])
    steps = [step for block in blocks for step in commands_with_output(block)]
    assert len(steps) == 5
    timestamp = re.compile(r'"timestamp":"[^"]+"')
    for command, expected in steps:
        local = command.replace("http://localhost:9130", single.peer_urls[0])
        local = local.replace(
            '{"host":"mosquitto"}', json.dumps({"host": "127.0.0.1", "port": str(single.broker.port)})
        )
        local = re.sub(r"docker compose exec -T mosquitto (\w+)", rf"\1 -p {single.broker.port}", local)
        done = subprocess.run(
            ["bash", "-c", local], cwd=tmp_path, capture_output=True, text=True, timeout=60, check=True
        )
        pattern = re.escape(timestamp.sub("", expected).strip()).replace("…", ".*")
        assert re.fullmatch(pattern, timestamp.sub("", done.stdout).strip()), done


def test_simulated_ovens_publish_readings(single, tmp_path):
    (loop,) = [block for block in BLOCK.findall(read(ROOT / "docs/getting-started/dashboard.md")) if "while" in block]
    port = str(single.broker.port)
    ovens = Process("ovens", ["bash", "-c", loop.replace("mosquitto_pub", f"mosquitto_pub -p {port}")], tmp_path)
    ovens.start()
    try:
        subscribe = ["mosquitto_sub", "-p", port, "-t", "ovens/#", "-v", "-C", "1"]
        topic, payload = subprocess.check_output(subscribe, text=True, timeout=60).split()
    finally:
        ovens.kill()
    reading = json.loads(payload)
    assert topic == f"ovens/{reading['oven']}" and 65 < reading["celsius"] < 95


def test_api_example_matches_responses(single, tmp_path):
    (_, _), *steps = commands_with_output(BLOCK.search(read(ROOT / "docs/reference/api/README.md"))[1])
    env = {**os.environ, "API": single.peer_urls[0] + "/api/v1/cluster"}
    for command, expected in steps:
        if command.startswith("cat "):
            (tmp_path / command[4:]).write_text(expected)
            continue
        done = subprocess.run(
            ["bash", "-c", command], env=env, cwd=tmp_path, capture_output=True, text=True, timeout=60, check=False
        )
        assert done.stdout.strip() == expected.replace("\n ", "").strip(), done


def section(page, title):
    return read(ROOT / f"docs/operations/{page}.md").split(f"\n## {title}\n")[1].split("\n## ")[0]


def commands(page, title):
    return [
        line.removeprefix("$ ")
        for block in BLOCK.findall(section(page, title))
        for line in block.replace("\\\n", "").splitlines()
        if re.match(r"(\$ )?perun ", line)
    ]


class CommandRunner:
    """Runs documented commands, mapping each address 10.0.0.N to a local port."""

    def __init__(self, directory):
        self.folder, self.ports, self.daemons = directory, {}, []

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for daemon in reversed(self.daemons):
            daemon.stop()

    def localize(self, line):
        def port(address):
            return self.ports.setdefault(address, free_port(2))

        words = line.split()
        if "--bind" in words:
            bind = words[words.index("--bind") + 1]
            line = re.sub(r" --port \d+", "", line).replace(f"--bind {bind}", f"--port {port(bind)}")
            line = re.sub(r"--(data-dir|workdir) \S+", rf"--\1 {self.folder}/{bind}", line)
            (self.folder / bind).mkdir(exist_ok=True)
        elif words[1] == "coordinator":
            line += f" --port {port('127.0.0.1')}"
        return re.sub(r"(10\.0\.0\.\d+|127\.0\.0\.1):9100", lambda m: f"127.0.0.1:{port(m[1])}", line)

    def run(self, line):
        words = self.localize(line).split()[1:]
        if words[0] in ("coordinator", "worker"):
            words += [] if "--port" in words else ["--port", "0"]
            self.daemons.append(
                Process(f"d{len(self.daemons)}", [binary(), *words], self.folder, cwd=self.folder).start()
            )
            return ""
        done = subprocess.run(
            [binary(), *words], cwd=self.folder, capture_output=True, text=True, timeout=60, check=False
        )
        assert done.returncode == 0, (line, done)
        return done.stdout

    def url(self, machine):
        return f"http://127.0.0.1:{self.ports[f'10.0.0.{machine}']}"


def test_cluster_starts_and_grows_as_documented(tmp_path):
    first, worker = commands("cluster", "Start a cluster")
    with CommandRunner(tmp_path) as runner:
        for n in (1, 2, 3):
            runner.run(
                first.replace("--bind 10.0.0.1", f"--bind 10.0.0.{n}").replace(
                    "--raft-node-id 1", f"--raft-node-id {n}"
                )
            )
        runner.run(worker)

        def shows(kind, pattern):
            done = subprocess.run(
                [binary(), "get", kind, "--server", runner.url(1)],
                capture_output=True,
                text=True,
                timeout=60,
                check=False,
            )
            return re.search(pattern, done.stdout)

        wait_until(lambda: shows("workers", r"(?m)^w1 +ready "), 60, "the worker")
        runner.run(commands("security", "Connector secrets")[0].replace("/run/secrets", str(tmp_path)))
        wait_until(lambda: shows("workers", r"(?m)^press-1 +ready "), 60, "the worker with a secrets directory")
        wait_until(lambda: shows("members", r"(?s)(voter.*){3}"), 60, "three voters")
        join, members, remove, add, promote = commands("cluster", "Add or remove coordinators")
        runner.run(join)
        wait_until(lambda: shows("members", r"(?m)^4 +voter +\w+ +HEALTHY"), 60, "the fourth voter")
        assert runner.run(members).count("voter") == 4
        assert runner.run(remove) == "member 4: removed; stop its process now\n"
        runner.daemons[-1].stop()
        shutil.rmtree(tmp_path / "10.0.0.4")
        runner.run(join.replace("--join http://10.0.0.1:9100", "--raft-join --raft-node-id 4"))  # Start the spare.
        runner.run(add)
        wait_until(lambda: shows("members", r"(?m)^4 +spare +false +HEALTHY"), 60, "the spare")
        runner.run(promote)
        wait_until(lambda: shows("members", r"(?m)^4 +voter +\w+ +HEALTHY"), 60, "the spare to vote")


def test_mtls_example_works_through_a_takeover(folder):  # noqa: F811
    for name in ("c1", "w1", "me"):
        sign(folder, name)
    coordinator, worker, client = (
        line.replace("/var/lib/perun", "d1") for line in commands("security", "TLS and mTLS")
    )
    with CommandRunner(folder) as runner:

        def api(path, body=None):
            url = f"https://127.0.0.1:{runner.ports['127.0.0.1']}/api/v1/cluster/{path}"
            request = urllib.request.Request(
                url, body and json.dumps(body).encode(), {"content-type": "application/json"}
            )
            with urllib.request.urlopen(request, context=client_context(folder, folder), timeout=60) as response:
                return json.load(response)

        def count():
            return api("pipeline-groups/g/inject", {"event_type": "E"})["worker_response"]["output_events"][0][
                "fields"
            ]["n"]

        runner.run(f"{coordinator} {' '.join(RELAXED_PINGS)}")
        runner.daemons[0].wait_line("leader_changed", timeout=60)
        for n in (1, 2):
            runner.run(f"{worker} --worker-id w{n} {' '.join(RELAXED_PINGS)}")
        wait_until(lambda: runner.run(client).count(" ready ") == 2, 60, "the workers to be registered")
        api(
            "pipeline-groups",
            {"name": "g", "pipelines": [{"name": "p", "source": "stream N = E.aggregate(n: count())"}]},
        )
        wait_until(lambda: (api("pipelines/g/p")["standby"] or {}).get("in_sync"), what="replication over mTLS")
        assert [count(), count()] == [1, 2]
        primary = api("pipelines/g/p")["worker_id"]
        runner.daemons[int(primary[1:])].kill()
        wait_until(
            lambda: [(p["worker_id"] != primary, p["status"]) for p in api("pipeline-groups/g")["placements"]]
            == [(True, "Running")],
            what="the takeover",
        )
        assert count() == 3


def test_doctor_example_matches_output():
    with Cluster(coordinators=1, workers=1, broker=False) as cluster:
        shown = next(
            block
            for block in BLOCK.findall(section("monitoring", "Check cluster health"))
            if block.startswith("$ perun doctor\n")
        )
        done = subprocess.run(
            [binary(), "doctor", "--server", cluster.peer_urls[0]],
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )
        assert normalize(done.stdout.replace(cluster.peer_urls[0], "http://127.0.0.1:9100")) == normalize(
            shown.split("\n", 1)[1]
        )


def test_trace_and_simulate_examples_match_output(single, tmp_path):
    trace, counts, sample = BLOCK.findall(read(ROOT / "docs/how-to/inspect.md"))
    program = (ROOT / "examples/first-rule/rule.vpl").read_text()
    single.add_mqtt_connector(name="plant")
    single.deploy("ovens", {"hot": program})
    _, message, command, expected = sample.splitlines()
    (tmp_path / "message.evt").write_text(message + "\n")
    env = {**os.environ, "PERUN_SERVER": single.peer_urls[0]}
    done = subprocess.run(
        [binary(), *command.split()[2:]], env=env, cwd=tmp_path, capture_output=True, text=True, timeout=60, check=False
    )
    assert (done.returncode, done.stdout, done.stderr) == (0, "", expected + "\n"), done
    command, *shown = trace.split("^C")[0].splitlines()
    tracing = subprocess.Popen(
        [binary(), *command.split()[2:], "--once", str(len(shown) - 1)],
        env=env,
        stdout=subprocess.PIPE,
        text=True,
        bufsize=1,
    )
    assert tracing.stdout.readline() == shown[0].replace(" 9.7 ", " 0 ") + "\n"
    source = Source(single.broker.port, [])
    for topic, payload in (line.split()[-2:] for line in shown[1:]):
        source.client.publish(topic, payload, qos=1).wait_for_publish(10)
    source.close()
    assert [tracing.stdout.readline().split("  ", 1)[1] for _ in shown[1:]] == [
        line.split("  ", 1)[1] + "\n" for line in shown[1:]
    ]
    assert tracing.wait(30) == 0
    tracing.stdout.close()
    command, expected = counts.split("\n", 1)
    done = subprocess.run(
        command.replace("$ perun", binary()),
        shell=True,
        env=env,
        capture_output=True,
        text=True,
        timeout=60,
        check=True,
    )
    assert done.stdout == expected
