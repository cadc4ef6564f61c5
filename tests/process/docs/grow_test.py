"""Runs the commands of docs/operations/grow.md under load. Loopback addresses stand for the three machines."""
import contextlib
import os
import re
import subprocess

from tests.harness.certificates import client_context
from tests.harness.cluster import RELAXED_PINGS, Broker, binary
from tests.harness.http import Api
from tests.harness.load import Source
from tests.harness.process import ROOT, Process, free_port, wait_until
from tests.harness.site import Site
from tests.harness.stateful import PROGRAM, Results, differences, finish

PRINTED = "stream Count = In.aggregate(n: count()).where(n == 1)\n"  # Only `perun run` prints a stream without a sink.


def test_a_site_grows_to_three_machines_and_survives_the_loss_of_the_first(tmp_path):
    port = free_port(3)
    guide = (ROOT / "docs/operations/grow.md").read_text().replace("10.0.0.", "127.0.0.")
    guide = re.sub(r"\b(9100|9000)\b", lambda found: str(port if found[0] == "9100" else port + 2), guide)
    prepare, move, start, check = re.findall(r"```sh\n(.*?)```", guide, re.S)
    environment = {"PATH": f"{os.path.dirname(binary())}:{os.environ['PATH']}", "PERUN_TIMEOUT": "60"}

    def shell(script):
        done = subprocess.run(
            ["bash", "-ec", script], cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=120
        )
        assert done.returncode == 0, done
        return done.stdout

    def start_machine(number):
        for line in start.splitlines():
            argv = [binary(), *line.split()[1:], *RELAXED_PINGS]
            daemon = Process(f"{argv[3]}{number}", argv, tmp_path, cwd=tmp_path / f"m{number}").start()
            stack.callback(daemon.stop)
            yield daemon

    def is_redundant():
        voters = [member["role"] for member in api.get("members").json["members"]].count("voter")
        placements = api.get("pipeline-groups/site").json["placements"]
        return voters == 3 and all((p["standby"] or {}).get("in_sync") for p in placements)

    with contextlib.ExitStack() as stack:
        broker = Broker(tmp_path).start()
        stack.callback(broker.stop)
        shell(f"perun init site --broker 127.0.0.1:{broker.port}")
        program = (PROGRAM + PRINTED).replace("mq,", "plant,").replace('")\n', '", qos: 2)\n')
        (tmp_path / "site/windows.vpl").write_text(program)
        results = Results(broker.port, qos=2)
        with Site(tmp_path, "site") as site:
            source = Source(broker.port, ["in/0"]).start(50)
            shell(prepare)
            assert results.wait_distinct(3) and site.terminate() == 0
        shell(move)
        machines = [list(start_machine(number)) for number in (1, 2, 3)]
        key = (tmp_path / "admin.key").read_text().strip()
        api = Api(f"https://127.0.0.2:{port}", key, tls=client_context(tmp_path))
        wait_until(is_redundant, 60, "three voters and a standby")
        assert "group site: up to date, running" in shell(check)
        assert Api(api.url, tls=api.tls).get("workers").status == 401
        for daemon in machines[0]:
            daemon.kill()
        assert results.wait_distinct(results.distinct() + 10)
        expected = finish(source, results)
        assert differences(results.results, expected) == []
        assert not [line for daemons in machines for d in daemons for line in d.lines if " state_lost " in line]
