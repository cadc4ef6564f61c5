"""What the documents tell people to type does what they say, and their links lead somewhere."""
import functools
import os
import re
import shutil
import subprocess

import pytest

from tests.harness.cluster import Cluster, binary
from tests.harness.load import Source
from tests.harness.process import ROOT, Process, free_port, wait_until
from tests.process.tls_test import folder, sign                  # noqa: F401: the first is a fixture

PAGES = [ROOT / "README.md", *sorted((ROOT / "docs").glob("*.md")), ROOT / "deploy/README.md", ROOT / "deploy/k8s/README.md", ROOT / "docker/README.md"]
BLOCK = re.compile(r"^```\w*\n(.*?)^```$", re.M | re.S)


def read(page):
    """Commands that go on in the next line stand in one."""
    return re.sub(r" \\\n +", " ", page.read_text())


def typed_with_answers(block):
    return re.findall(r"^\$ (.*)\n((?:(?!\$ ).*\n)*)", block, re.M)


def anchors(path):
    """As GitHub makes them of headings."""
    text = re.sub(r"^```.*?^```$", "", path.read_text(), flags=re.M | re.S)
    return {re.sub(r"[^\w\- ]", "", title.lower()).replace(" ", "-") for title in re.findall(r"^#+ (.+)$", text, re.M)}


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.relative_to(ROOT).as_posix())
def test_links_lead_somewhere(page):
    for target in re.findall(r"\]\(([^)\s]+)\)", BLOCK.sub("", page.read_text())):
        if "://" in target:
            continue
        path, _, anchor = target.partition("#")
        file = (page.parent / path).resolve() if path else page
        assert file.exists(), f"{page.name}: {target}"
        assert not anchor or anchor in anchors(file), f"{page.name}: {target}"


@functools.cache
def flags_of(command):
    done = subprocess.run([binary(), *command.split(), "--help"], capture_output=True, text=True, timeout=60, check=False)
    return done.returncode, set(re.findall(r"(?<![\w-])--?[\w-]+", done.stdout))


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.relative_to(ROOT).as_posix())
def test_commands_and_flags_exist(page):
    text = read(page).replace("\\|", "|")
    typed = re.findall(r"^(?:\$ )?(perun [a-z].*)$", "".join(BLOCK.findall(text)), re.M) + re.findall(r"`(perun [a-z][^`]*)`", BLOCK.sub("", text))
    for line in typed:
        words = line.split("  #")[0].split(" >")[0].split()
        deeper = " ".join(words[1:3])
        has_more = deeper in ("coordinator recover", "members add", "members remove", "members promote", "backup save", "backup inspect", "backup restore")
        name = deeper if has_more else "get" if words[1] == "members" else words[1]
        code, flags = flags_of(name)
        assert code == 0, f"{page.name}: {line}: there is no such command"
        missing = {word.split("=")[0] for word in words if word.startswith("--")} - flags - {"--help", "--version"}
        assert not missing, f"{page.name}: {line}: no flag {missing}"


# Each section that has a block of commands, and who types them. tests/process/runbooks_test.py has those in the sentences of the runbooks.
TYPED_BY = {
    "README.md": {"Two commands": "tests/run.py", "Five minutes by hand": "tests/process/docs_test.py"},
    "deploy/README.md": {"deploy: perun as a service": "tests/package/package_test.py"},
    "deploy/k8s/README.md": dict.fromkeys(["With Helm", "With kustomize", "Workers without disks", "Use it", "Change it"], "tests/process/kubernetes_test.py"),
    "docker/README.md": {"A rule of your own in five minutes": "tests/e2e-compose/driver.py"},
    "docs/api.md": {"API and command line": "tests/process/docs_test.py"},
    "docs/guide.md": dict.fromkeys(["Try it without a broker", "Keep it right", "Put it to work"], "tests/process/cli_test.py"),
    "docs/operating.md": {"Backup": "tests/process/backup_test.py", **dict.fromkeys(
        ["Start", "Certificates", "Passwords of brokers and servers", "More coordinators, and fewer", "Watch", "Why did it not come out?"],
        "tests/process/docs_test.py")},
    "docs/vpl.md": {"10 Diagnostics": "tests/process/docs_test.py"},
}
COMMAND = re.compile(r"^ *(\$ |\./|(sudo|apt|cmake|curl|docker|helm|kubectl|mosquitto\w*|openssl|perun|systemctl) [a-z-])", re.M)


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.relative_to(ROOT).as_posix())
def test_no_block_of_commands_is_without_a_test(page):
    title, found = "", set()
    for heading, block in re.findall(r"^#+ ([^\n]+)$|^ *```\w*\n(.*?)^ *```$", page.read_text(), re.M | re.S):
        title = heading or title
        found |= {title} if COMMAND.search(block) else set()
    typists = TYPED_BY.get(page.relative_to(ROOT).as_posix(), {})
    assert found == set(typists) and all((ROOT / typist).exists() for typist in typists.values())


def test_a_diagnostic_is_shown_as_it_is_given(tmp_path):
    command, answer = BLOCK.search(read(ROOT / "docs/vpl.md").split("\n## 10 Diagnostics\n")[1])[1].split("\n", 1)
    (tmp_path / "rule.vpl").write_text('connector plant = mqtt(host: "localhost")\n' + answer.splitlines()[1].strip() + "\n")
    done = subprocess.run([binary(), *command.split()[2:]], cwd=tmp_path, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode != 0 and done.stdout + done.stderr == answer, done


def test_every_command_stands_in_the_contract():
    contract = (ROOT / "docs/api.md").read_text().split("\n## 8. Command line\n")[1].split("\n## ")[0]
    listed = re.findall(r"^  ([a-z]+) ", subprocess.run([binary(), "--help"], capture_output=True, text=True, timeout=60, check=True).stdout, re.M)
    assert len(listed) > 20 and [name for name in listed if not re.search(rf"`(perun )?{name}\b", contract)] == []


def plain(text):
    """Without what differs each time: numbers, and the widths of columns that follow from them."""
    return [re.sub(r"\d+(\.\d+)?", "0", re.sub(r" +", " ", line)).strip() for line in text.strip().split("\n")]


def test_the_program_of_the_readme_is_checked_simulated_and_tested_as_it_is(single, tmp_path):
    typed = dict(typed_with_answers("".join(BLOCK.findall(read(ROOT / "README.md")))))
    hot = '{"event_type":"SensorReading","sensor":7,"temperature":71.5}'
    (tmp_path / "hot.vpl").write_text(typed["cat hot.vpl"])
    (tmp_path / "hot.evt").write_text(f">sensors/7/reading {hot}\n")

    def perun(line):
        return subprocess.run([binary(), *line.split()], cwd=tmp_path, capture_output=True, text=True, timeout=60, check=False)
    assert perun("check hot.vpl").returncode == 0 and perun("simulate -p hot.vpl -e hot.evt").stdout == f"{hot}\n"
    assert perun("test --update hot.vpl").returncode == 0 and hot in (tmp_path / "hot.out").read_text()
    with_cluster = f"test hot.vpl --server {single.peer_urls[0]}"
    assert perun(with_cluster).returncode == 1               # it has no such connector
    single.add_mqtt_connector("plant")
    assert perun(with_cluster).returncode == 0


def test_five_minutes_by_hand(tmp_path):
    """The README in one shell, typed by somebody who is not faster than the cluster."""
    text = read(ROOT / "README.md").split("## Five minutes by hand\n")[1].split("\n## ")[0]
    ports = {"18830": free_port(), "9100": free_port(2), "9001": free_port(), "9002": free_port()}
    waits = {"perun apply": 'grep -q "mosquitto version .* running" /tmp/perun.log && [ "$(perun get workers | grep -c " ready ")" = 2 ]',
             "perun get workers": "perun get workers | grep -q unhealthy",
             "mosquitto_pub": 'grep -q "Sending SUBACK to auto" /tmp/perun.log', "perun migrate": '[ -z "$(jobs -r %5 2>/dev/null)" ]'}
    script, wanted = ["set -m", f"cd {tmp_path}"], {}
    for block in BLOCK.findall(text):
        if not block.startswith("$ "):
            lines = [line for line in block.splitlines() if not line.startswith((".ci/install", "export PATH"))]
            script += [line.replace("perun coordinator", "perun coordinator --port 9100").replace("mosquitto -p", "mosquitto -v -p") for line in lines]
            continue
        for command, output in typed_with_answers(block):
            if command.startswith("cat "):
                (tmp_path / command[4:]).write_text(output)
                continue
            wait = next((condition for start, condition in waits.items() if command.startswith(start)), None)
            script += [f"until {wait}; do :; done"] if wait else []
            script += [f"echo; echo '=== {len(wanted)}'", command]
            wanted[len(wanted)] = command, output
    script += ["echo; echo '=== end'", "kill $(jobs -p)"]
    typed = "\n".join(script)
    for shown, port in ports.items():
        typed = re.sub(rf"(?<=[ :\"]){shown}\b", str(port), typed)
    typed = typed.replace("/tmp/perun", str(tmp_path / "perun"))
    env = {**os.environ, "PATH": f"{os.path.dirname(binary())}:{os.environ['PATH']}", "PERUN_SERVER": f"http://127.0.0.1:{ports['9100']}",
           "PERUN_PING_MISSES": "50"}    # as patient as a `Cluster`
    done = subprocess.run(["bash", "-c", typed], env=env, capture_output=True, text=True, timeout=120, check=False)
    said = dict(re.findall(r"^=== (\w+)\n(.*?)(?=^=== |\Z)", done.stdout, re.M | re.S))
    for number, (command, output) in wanted.items():
        if output and not command.startswith(("mosquitto_pub", "perun events", "perun check")):
            assert plain(said[str(number)]) == plain(output), (command, done)
    assert '{"event_type":"SensorReading","sensor":7,"temperature":71.5}' in done.stdout


def test_the_api_answers_as_its_first_example_says(single, tmp_path):
    (_, _), *steps = typed_with_answers(BLOCK.search(read(ROOT / "docs/api.md"))[1])
    env = {**os.environ, "API": single.peer_urls[0] + "/api/v1/cluster"}
    for command, answer in steps:
        if command.startswith("cat "):
            (tmp_path / command[4:]).write_text(answer)
            continue
        done = subprocess.run(["bash", "-c", command], env=env, cwd=tmp_path, capture_output=True, text=True, timeout=60, check=False)
        assert done.stdout.strip() == answer.replace("\n ", "").strip(), done


def section(title):
    return read(ROOT / "docs/operating.md").split(f"\n## {title}\n")[1].split("\n## ")[0]


def commands(title):
    return [line.removeprefix("$ ") for block in BLOCK.findall(section(title)) for line in block.splitlines() if re.match(r"(\$ )?perun ", line)]


class Typist:
    """Types the commands of a page; machines 10.0.0.N are ports of this one."""

    def __init__(self, folder):
        self.folder, self.ports, self.daemons = folder, {}, []

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for daemon in reversed(self.daemons):
            daemon.stop()

    def here(self, line):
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

    def type(self, line):
        words = self.here(line).split()[1:]
        if words[0] in ("coordinator", "server"):
            words += [] if "--port" in words else ["--port", "0"]
            self.daemons.append(Process(f"d{len(self.daemons)}", [binary(), *words], self.folder, cwd=self.folder).start())
            return ""
        done = subprocess.run([binary(), *words], cwd=self.folder, capture_output=True, text=True, timeout=60, check=False)
        assert done.returncode == 0, (line, done)
        return done.stdout

    def url(self, machine):
        return f"http://127.0.0.1:{self.ports[f'10.0.0.{machine}']}"


def test_a_group_starts_and_grows_as_it_is_written(tmp_path):
    first, worker = commands("Start")
    with Typist(tmp_path) as typist:
        for n in (1, 2, 3):                  # "each with the same peers"
            typist.type(first.replace("--bind 10.0.0.1", f"--bind 10.0.0.{n}").replace("--raft-node-id 1", f"--raft-node-id {n}"))
        typist.type(worker)

        def shows(kind, pattern):
            done = subprocess.run([binary(), "get", kind, "--server", typist.url(1)], capture_output=True, text=True, timeout=60, check=False)
            return re.search(pattern, done.stdout)
        wait_until(lambda: shows("workers", r"(?m)^w1 +ready "), 60, "the worker")
        typist.type(commands("Passwords of brokers and servers")[0].replace("/run/secrets", str(tmp_path)))
        wait_until(lambda: shows("workers", r"(?m)^press-1 +ready "), 60, "the worker with a folder of secrets")
        wait_until(lambda: shows("members", r"(?s)(voter.*){3}"), 60, "three voters")
        join, members, remove, add, promote = commands("More coordinators, and fewer")
        typist.type(join)
        wait_until(lambda: shows("members", r"(?m)^4 +voter +\w+ +HEALTHY"), 60, "the fourth")
        assert typist.type(members).count("voter") == 4
        assert typist.type(remove) == "member 4: removed, stop its process\n"
        typist.daemons[-1].stop()
        shutil.rmtree(tmp_path / "10.0.0.4")
        typist.type(join.replace("--join http://10.0.0.1:9100", "--raft-join --raft-node-id 4"))            # one that stands by
        typist.type(add)
        wait_until(lambda: shows("members", r"(?m)^4 +spare +false +HEALTHY"), 60, "the spare")
        typist.type(promote)
        wait_until(lambda: shows("members", r"(?m)^4 +voter +\w+ +HEALTHY"), 60, "the spare to vote")


def test_certificates_are_used_as_it_is_written(folder):          # noqa: F811
    for name in ("c1", "w1", "me"):
        sign(folder, name)
    coordinator, worker, client = (line.replace("/var/lib/perun", "d1") for line in commands("Certificates"))
    with Typist(folder) as typist:
        typist.type(coordinator)
        typist.daemons[0].wait_line("leader_changed", timeout=60)
        typist.type(worker)
        typist.daemons[1].wait_line("identified via WebSocket", timeout=60)
        wait_until(lambda: " ready " in typist.type(client), 60, "the worker to be registered")


def test_doctor_is_shown_as_it_answers():
    with Cluster(coordinators=1, workers=1, broker=False) as cluster:
        shown = next(block for block in BLOCK.findall(section("Watch")) if block.startswith("$ perun doctor\n"))
        done = subprocess.run([binary(), "doctor", "--server", cluster.peer_urls[0]], capture_output=True, text=True, timeout=60, check=False)
        assert plain(done.stdout.replace(cluster.peer_urls[0], "http://127.0.0.1:9100")) == plain(shown.split("\n", 1)[1])


def test_trace_and_why_are_shown_as_they_answer(single, tmp_path):
    """With the first rule of the guide."""
    trace, counts, why = (block for block in BLOCK.findall(section("Why did it not come out?")))
    program = re.search(r"^```vpl\n(.*?)^```$", (ROOT / "docs/guide.md").read_text(), re.M | re.S)[1]
    single.add_mqtt_connector(name="plant")
    assert single.api().post("pipeline-groups", {"name": "ovens", "pipelines": [{"name": "hot", "source": program}]}).json["status"] == "running"
    _, message, command, answer = why.splitlines()
    (tmp_path / "message.evt").write_text(message + "\n")
    env = {**os.environ, "PERUN_SERVER": single.peer_urls[0]}
    done = subprocess.run([binary(), *command.split()[2:]], env=env, cwd=tmp_path, capture_output=True, text=True, timeout=60, check=False)
    assert (done.returncode, done.stdout, done.stderr) == (0, "", answer + "\n"), done
    command, *shown = trace.split("^C")[0].splitlines()
    tracing = subprocess.Popen([binary(), *command.split()[2:], "--once", str(len(shown) - 1)], env=env, stdout=subprocess.PIPE, text=True, bufsize=1)
    assert tracing.stdout.readline() == shown[0].replace(" 9.7 ", " 0 ") + "\n"
    source = Source(single.broker.port, [])
    for topic, payload in (line.split()[-2:] for line in shown[1:]):
        source.client.publish(topic, payload, qos=1).wait_for_publish(10)
    source.close()
    assert [tracing.stdout.readline().split("  ", 1)[1] for _ in shown[1:]] == [line.split("  ", 1)[1] + "\n" for line in shown[1:]]
    assert tracing.wait(30) == 0
    tracing.stdout.close()
    command, answer = counts.split("\n", 1)
    done = subprocess.run(command.replace("$ perun", binary()), shell=True, env=env, capture_output=True, text=True, timeout=60, check=True)
    assert done.stdout == answer
