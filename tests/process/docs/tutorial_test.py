"""Follows docs/getting-started/tutorial.md with a real broker and database."""
import contextlib
import os
import re
import shlex
import subprocess

import pytest
import yaml

from tests.harness.cluster import RELAXED_PINGS, Broker, binary
from tests.harness.postgres import PASSWORD, Postgres
from tests.harness.process import ROOT, Process, free_port, wait_until
from tests.harness.run_process import RunProcess
from tests.process.docs.docs_test import commands_with_output

TUTORIAL = (ROOT / "docs/getting-started/tutorial.md").read_text()
# A reader repeats these commands until they show the result.
READ_ONLY = ("perun get", "perun diff", "perun doctor", "psql", "mosquitto_sub")


def matches(documented, actual):
    """An ellipsis stands for any text. The widths of columns may differ."""
    documented, actual = (re.sub(r"\s+", " ", text).strip() for text in (documented, actual))
    return re.fullmatch(re.escape(documented).replace(r"\ …\ ", ".*").replace("…", ".*"), actual)


class Reader(contextlib.ExitStack):
    def __init__(self, folder):
        super().__init__()
        self.folder, self.site, self.worker = folder, None, None
        self.broker, self.database = Broker(folder).start(), self.enter_context(Postgres())
        self.callback(self.broker.stop)
        self.environment = {
            "PATH": f"{os.path.dirname(binary())}:{os.environ['PATH']}",
            "PGPASSWORD": PASSWORD,
            "PERUN_WAIT": "60",
            "PERUN_TIMEOUT": "60",
        }

    def localize(self, text):
        text = re.sub(r"^mosquitto_\w+", rf"\g<0> -p {self.broker.port}", text).replace("secret", PASSWORD)
        ports = {"1883": self.broker.port, "5432": self.database.port, "9100": self.site and self.site.port}
        return re.sub(r"\b(1883|5432|9100|9002)\b", lambda found: str(ports.get(found[0]) or free_port()), text)

    def start_site(self, command):
        self.site = self.enter_context(RunProcess(self.folder, *command.split()[2:]))
        self.environment["PERUN_SERVER"] = self.site.url

    def save(self, name, content):
        path = self.folder / name
        if path.exists():
            assert content in path.read_text()
            return
        path.write_text(self.localize(content))
        self.site.wait_line("connector db: created" if name.endswith(".yaml") else "pipeline averages: created", 60)

    def type(self, command, documented):
        def run():
            shell = ["bash", "-c", self.localize(command)]
            done = subprocess.run(
                shell, cwd=self.folder, env=self.environment, capture_output=True, text=True, timeout=120
            )
            succeeded = done.returncode == (6 if command.startswith("perun diff") else 0)
            if not (succeeded and matches(documented, done.stdout)):
                raise ValueError(done)
            return True

        if command.endswith("&"):
            argv = shlex.split(self.localize(command).split(" >")[0])[1:]
            self.worker = Process("w2", [binary(), *argv, *RELAXED_PINGS], self.folder, cwd=self.folder).start()
            self.callback(self.worker.stop)
        elif command == "kill -9 $!":
            self.worker.kill()
        elif command.startswith(READ_ONLY):
            wait_until(run, 60, command, every=0.2)
        else:
            run()


def test_the_tutorial_works_as_documented(tmp_path):
    with Reader(tmp_path) as reader:
        for before, kind, block in re.findall(r"(.*?)^```(\w+)\n(.*?)^```$", TUTORIAL, re.M | re.S):
            if kind == "console":
                for command, documented in commands_with_output(block):
                    reader.type(command, documented)
            elif kind == "sh":
                reader.start_site(block)
            elif kind == "sql":
                reader.database.sql(block)
            else:
                reader.save(re.findall(r"`(site/[\w.-]+)`", before)[-1], block)

        # The two rules have equal settings, so doctor gives only the missing step, and that step suffices.
        reader.type("perun doctor -o json", '…"fix":"to join the pipelines, give them the same feed name as…')
        pipelines = [{"name": name, "source_file": f"{name}.vpl", "feed": "all"} for name in ("too-hot", "averages")]
        (tmp_path / "site/group.yaml").write_text(yaml.safe_dump({"name": "site", "pipelines": pipelines}))
        reader.type("perun apply site --allow-duplicates", "…")
        reader.type("perun doctor -o json | grep -c not_shared || true", "0")
        assert reader.site.terminate() == 0


def test_the_readme_starts_a_site_as_the_tutorial_does():
    commands = re.findall(
        r"^((?:perun (?:init|run)|mosquitto_pub) .*?)(?: +#|$)", (ROOT / "README.md").read_text(), re.M
    )
    assert len(commands) == 3 and all(command + "\n" in TUTORIAL for command in commands)


def test_the_readme_leaves_the_ports_of_its_compose_section_free(tmp_path):
    """Runs "Get started" with its own ports in a network namespace, and then evaluates the Compose section's ports."""
    isolated = ["unshare", "--net", "--pid", "--mount-proc", "--kill-child"]
    if subprocess.run([*isolated, "true"], capture_output=True, check=False).returncode != 0:
        pytest.skip("namespaces are not available")
    readme = (ROOT / "README.md").read_text()
    broker, init, run, publish, export = re.findall(
        r"^((?:/usr/sbin/mosquitto|perun init|perun run site|mosquitto_pub|export COMPOSE_FILE).*?)(?: +#|$)",
        readme,
        re.M,
    )
    services = yaml.safe_load((ROOT / re.search(r"COMPOSE_FILE=(\S+)", export)[1]).read_text())["services"].values()
    mappings = [mapping for service in services if "profiles" not in service for mapping in service.get("ports", [])]
    script = f"""ip link set lo up; {broker}; {init}; {run} &
        until perun get alarms | grep oven1; do {publish} || true; sleep 0.2; done
        ss -Hltn >listening; {export}; echo {" ".join(mappings)} >published"""
    env = {**os.environ, "PATH": f"{os.path.dirname(binary())}:{os.environ['PATH']}"}
    subprocess.run([*isolated, "bash", "-ec", script], cwd=tmp_path, env=env, timeout=120, check=True)
    taken = set(re.findall(r":(\d+) ", (tmp_path / "listening").read_text()))
    published = dict(re.findall(r":(\d+):(\d+)", (tmp_path / "published").read_text()))
    assert {"1883", "9100"} <= taken and taken.isdisjoint(published)
    assert {published.get(port) for port in re.findall(r"localhost:(\d+)", readme)} == {"9100"}
