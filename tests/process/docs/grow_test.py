"""Follows docs/operations/grow.md under load, and makes the mistakes that the guide invites."""
import json
import os
import re
import shutil
import socket
import subprocess
import sys

import pytest

from tests.harness.certificates import client_context
from tests.harness.cluster import Broker
from tests.harness.grown_site import GrownSite
from tests.harness.http import Api
from tests.harness.load import Source
from tests.harness.process import wait_until
from tests.harness.run_process import RunProcess
from tests.harness.stateful import PROGRAM, Results, differences, finish

PRINTED = "stream Count = In.aggregate(n: count()).where(n == 1)\n"  # Only `perun run` prints a stream without a sink.
TICKS = """connector out = file(path: "ticks.ndjson")
connector hook = http(url: "http://localhost:9/", token: "env:PERUN_SECRET_HOOK")
stream Ticks = timer(1s).aggregate(n: count()).emit(n: n).to(out)
stream Never = timer(1h).emit(n: 1).to(hook)
"""
SERVERS = """connector by_name = http(url: "http://localhost:9/masked", token: "masked")
connector invited = postgres(host: "127.0.0.3", database: "d", username: "u")
connector redundant = postgres(host: "127.0.0.1,127.0.0.3", database: "d", username: "u")
connector elsewhere = http(url: "http://127.0.0.9:9/")
const HOST = "127.0.0.3"
connector by_constant = postgres(host: HOST, database: "d", username: "u")
connector by_array = kafka(brokers: ["127.0.0.3:9"])
stream Beat = timer(1h)
"""
NOBODY = 65534
SQUATTER = """import os, socket, subprocess, sys
os.seteuid(int(sys.argv[1]))
listener = socket.create_server(("127.0.0.1", 9100))
os.seteuid(0)
subprocess.run("ip link set lo up; perun get workers --timeout 0.2", shell=True)
"""


@pytest.fixture
def grown(tmp_path):
    with GrownSite(tmp_path) as site:
        yield site


def files_in(folder):
    return {path: path.is_file() and path.read_bytes() for path in folder.rglob("*")}


def listed(grown, kind, field):
    return sorted(item[field] for item in grown.api.get(kind).json[kind])


def placement(grown):
    return grown.api.get("pipeline-groups/site").json["placements"][0]


def test_a_site_grows_to_three_machines_and_replaces_the_first(grown, tmp_path):
    broker = Broker(tmp_path).start()
    grown.callback(broker.stop)
    grown.shell(f"perun init site --broker 127.0.0.1:{broker.port}")
    program = (PROGRAM + PRINTED).replace("mq,", "plant,").replace('")\n', '", qos: 2)\n')
    (tmp_path / "site/windows.vpl").write_text(program)
    results = Results(broker.port, qos=2)
    with RunProcess(tmp_path, "site") as site:
        source = Source(broker.port, ["in/0"]).start(50)
        assert results.wait_distinct(3) and site.terminate() == 0

    first = grown.start_first()
    warnings = grown.shell(grown.invite)
    assert "connector plant: url mqtt://127.0.0.1:" in warnings
    assert "connector plant: its broker or server runs on 127.0.0.1" in warnings
    assert (tmp_path / "m2.join").stat().st_mode & 0o777 == 0o600
    grown.start_joined(2).wait_line("two machines, and neither may fail")
    grown.start_joined(3).wait_line("broker or server fails: 127.0.0.1 (connector plant)")
    grown.wait_redundant()
    found = json.loads(grown.shell("perun doctor -o json || true", on=3))["findings"]
    colocated = [(f["level"], f["subjects"], f["cause"]) for f in found if f["kind"] == "server_on_member"]
    assert colocated == [("info", ["plant"], "127.0.0.1")]
    assert grown.shell(grown.check, on=3).count("voter") == 3
    assert Api(grown.api.url, tls=grown.api.tls).get("workers").status == 401
    assert not any(grown.api.key in line for machine in grown.started for line in machine.lines)
    assert "still alive" in grown.shell(grown.replace, on=2, status=1)

    # The folder is applied also if another machine leads.
    grown.shell("perun leader transfer 2")
    (tmp_path / "site/copy.vpl").write_text(program.replace("in/", "other/"))
    wait_until(lambda: "site/copy" in grown.shell("perun get pipelines | tr -s ' ' /"), what="the new rule")
    (tmp_path / "site/broken.vpl").write_text("stream")
    wait_until(lambda: "site/broken.vpl" in grown.shell("perun doctor || true", on=2), what="the file's condition")
    (tmp_path / "site/broken.vpl").unlink()
    wait_until(lambda: "broken.vpl" not in grown.shell("perun doctor || true", on=2), what="the condition's end")
    grown.wait_redundant()
    first.wait_line("3 machines")

    assert not [line for machine in grown.started for line in machine.lines if "superseded" in line]
    grown.kill(1)
    assert results.wait_distinct(results.distinct() + 10)
    assert "UNREACHABLE" in grown.shell("perun get members").upper()  # The client fails over.
    assert "expect this one at the address 127.0.0.1" in grown.shell("perun run site --advertise 127.0.0.9", status=1)
    emptied = f"{grown.advertise.strip()} --port {grown.port} --state-dir empty"
    assert "invite --replace 127.0.0.1" in grown.shell(emptied, status=1) and not (tmp_path / "empty").exists()
    (tmp_path / "no-rules").mkdir()
    with RunProcess(tmp_path, "no-rules", "--watch", "--state-dir", "empty") as site:
        assert site.terminate() == 0
    assert "still counts 127.0.0.1 as a machine" in grown.shell(emptied, status=1)
    (tmp_path / "site/.perun").rename(tmp_path / "disk")
    assert "rules twice" in grown.shell("perun run site --port 0", status=1) and not (tmp_path / "site/.perun").exists()
    (tmp_path / "disk").rename(tmp_path / "site/.perun")

    wait_until(lambda: grown.api.get("workers/w1").json["status"] == "unhealthy", what="the loss of w1")
    survivors = grown.machines[2], grown.machines[3]
    wait_until(lambda: any("marked unhealthy" in line for m in survivors for line in m.lines), what="the warning")
    warning = grown.shell(grown.replace, on=2)
    assert "join file still have admin rights" in warning and "grow.md#change-the-keys" in warning
    assert "was replaced or removed" in grown.shell("perun run site", status=1)
    shutil.copy(grown.home(2) / "m1.join", grown.home(4))
    grown.run(4, grown.rejoin)
    grown.wait_redundant()
    assert listed(grown, "members", "node_id") == [2, 3, 4] and listed(grown, "workers", "status") == ["ready"] * 3
    shutil.copytree(tmp_path / "site", grown.home(3) / "site", ignore=shutil.ignore_patterns(".perun"))
    assert "group site: up to date, running" in grown.shell(grown.apply, on=3)

    # The join file names only the first machine, and the address of that has a new owner.
    assert grown.machines[3].terminate() == 0
    grown.start_joined(3)
    grown.wait_redundant()
    expected = finish(source, results)
    assert differences(results.results, expected) == []
    assert not grown.has_lost_state()


def test_bad_join_files_change_nothing(grown, tmp_path):
    (tmp_path / "site/.perun/cluster.new").mkdir(parents=True)  # A crash has interrupted the creation of the identity.
    (tmp_path / "site/.perun/cluster.new/ca.key").write_text("-----BEGIN")
    first = grown.start_first()
    grown.shell(grown.invite)
    assert "already a machine" in grown.shell("perun invite site 127.0.0.1 > x", status=1)
    assert "loopback" in grown.shell("perun invite site 192.0.2.1 > x", status=1)
    assert "without a port" in grown.shell("perun invite site 127.0.0.256 > x", status=2)
    assert "terminal" in grown.shell("script -qec 'perun invite site 127.0.0.2' /dev/null", status=2)
    good, home = (tmp_path / "m2.join").read_text(), grown.home(2)

    def refusal(content, flags=""):
        (home / "m2.join").write_text(content)
        before = files_in(home)
        output = grown.shell(grown.join.strip() + flags, on=2, status=1)
        assert files_in(home) == before
        return output

    middle = good.index("\n", len(good) // 2) + 1
    assert "is empty" in refusal("")
    assert "is damaged" in refusal(good[:middle])
    assert "is damaged" in refusal(good[:middle] + ("B" if good[middle] == "A" else "A") + good[middle + 1 :])
    assert grown.start_joined(2).terminate() == 0
    assert "is for the address 127.0.0.3" in refusal((tmp_path / "m3.join").read_text())

    ca, seconds = tmp_path / "site/.perun/cluster/ca.crt", 49 * 365 * 86400
    subprocess.run(["openssl", "x509", "-in", ca, "-noout", "-checkend", str(seconds)], check=True)

    # A CA that cannot be read is never replaced.
    assert first.terminate() == 0
    (tmp_path / "site/.perun/cluster/ca.key").write_text("damaged")
    before = files_in(tmp_path / "site")
    assert "is damaged" in grown.shell(grown.advertise, status=1) and files_in(tmp_path / "site") == before

    # No other machine runs, so only the missing state shows that the site may have existed.
    shutil.rmtree(tmp_path / "site/.perun")
    (tmp_path / ".config/perun/site").unlink()
    error = grown.shell(f"timeout 20 {grown.advertise.strip()} --port {grown.port}", status=1)
    assert "invite --replace 127.0.0.1" in error and "once without --advertise" in error
    assert not (tmp_path / "site/.perun").exists()
    grown.start_first()
    grown.shell(grown.invite)
    assert "for another cluster" in refusal((tmp_path / "m2.join").read_text())
    shutil.rmtree(home / ".perun")
    assert "belong to another cluster" in refusal(good)


def test_own_keys_file_sinks_and_the_only_copy(grown, tmp_path):
    (tmp_path / "site").mkdir()
    (tmp_path / "site/ticks.vpl").write_text(TICKS)
    (tmp_path / "keys.json").write_text(json.dumps({"keys": [{"key": "v" * 32, "role": "viewer"}]}))
    grown.advertise = f"{grown.advertise} --workdir . --api-keys keys.json"
    environment = grown.environment
    settings = {"PERUN_SECRET_HOOK": "hook-token", "PERUN_RECONNECT_GRACE": "2"}
    grown.environment = lambda number: {**environment(number), **settings}
    first = grown.start_first(PERUN_WAIT="0")
    warnings = grown.shell(grown.invite)
    for part in "a file sink", "env:PERUN_SECRET_HOOK is a secret", "loopback", "--api-keys", "--workdir":
        assert part in warnings
    assert "forbidden" in grown.shell(f"PERUN_API_KEY={'v' * 32} perun pause site", status=1)

    # The site's key goes only to its own machines.
    with socket.create_server(("127.0.0.1", 0)) as other:
        grown.shell(f"perun get workers --timeout 0.5 --server http://127.0.0.1:{other.getsockname()[1]}", status=4)
        request = other.accept()[0].recv(4096).lower()
    assert request.startswith(b"get ") and b"api-key" not in request

    # The pipeline stays on the only machine that can write its file.
    grown.start_joined(2)
    wait_until(lambda: "without --workdir" in str(placement(grown)["standby"]), what="the standby's obstacle")
    assert placement(grown)["worker_id"] == "w1"

    # Without a standby, the first machine has the only copy of the state.
    second_worker = listed(grown, "workers", "id")[0]
    grown.shell(f"perun drain {second_worker}")
    grown.start_joined(3)
    grown.shell(f"perun drain {listed(grown, 'workers', 'id')[1]}")
    wait_until(lambda: not placement(grown)["standby"]["worker_id"])
    first.kill()
    wait_until(lambda: grown.api.get("workers/w1").json["status"] == "unhealthy", what="the loss of w1")
    assert "only copy of the state of site/ticks" in grown.shell(grown.replace, on=2, status=1)
    assert len(listed(grown, "members", "node_id")) == 3


def test_a_change_of_keys_locks_out_a_join_file(grown, tmp_path):
    (tmp_path / "site").mkdir()
    (tmp_path / "site/count.vpl").write_text("stream Count = timer(1s).aggregate(n: count())\n")
    first = grown.start_first()
    grown.shell(grown.invite)
    second = grown.start_joined(2)
    grown.shell(f"perun drain {listed(grown, 'workers', 'id')[0]}")
    assert second.terminate() == 0 and first.terminate() == 0
    grown.shell(grown.rekey)
    grown.start_first()
    identity, leaked = tmp_path / "site/.perun/cluster", grown.home(2) / ".perun/m2.join/cluster"
    api = Api(
        f"https://127.0.0.1:{grown.port}", (identity / "admin.key").read_text().strip(), tls=client_context(identity)
    )
    for name in "admin.key", "apply.key", "worker.key":
        assert Api(api.url, (leaked / name).read_text().strip(), tls=api.tls).get("workers").status == 401
    assert "belong to another cluster" in grown.shell("perun run --join m3.join", status=1)
    # The client does not send its key to a server that another CA vouches for.
    shutil.copy(identity / "ca.crt", tmp_path)
    assert "API key" in grown.shell("perun get workers --tls-ca-cert ca.crt", status=1)

    wait_until(lambda: api.get("workers").json["workers"][0]["status"] == "unhealthy", what="the loss of the worker")
    grown.shell("perun invite --replace 127.0.0.2 > m2.join")
    (tmp_path / "m2.join").chmod(0o644)
    shutil.rmtree(grown.home(2) / ".perun")
    assert any("every user can read m2.join" in line for line in grown.start_joined(2).lines)
    assert not grown.has_lost_state()


@pytest.mark.skipif(os.geteuid() != 0, reason="acting as another user requires root")
def test_another_user_cannot_capture_keys_or_requests(grown, tmp_path):
    (tmp_path / "site").mkdir()
    grown.start_first()
    grown.shell(grown.invite)
    tmp_path.chmod(0o1777)
    for planted, flags, error in [
        (".perun", "", "belongs to another user"),
        ("state", "--state-dir state/", "belongs to another user"),
        ("cluster.new", "--state-dir .", "cannot create"),
    ]:
        (tmp_path / planted).mkdir()
        os.chown(tmp_path / planted, NOBODY, NOBODY)
        assert error in grown.shell(f"timeout 20 perun run --join m2.join {flags}", status=1)
        assert list((tmp_path / planted).glob("*")) == []

    if subprocess.run(["unshare", "--net", "true"], check=False).returncode != 0:
        pytest.skip("network namespaces are not permitted")
    (tmp_path / "squat.py").write_text(SQUATTER)
    assert "http://127.0.0.1:9100" in grown.shell(f"unshare --net {sys.executable} squat.py 0")
    assert f"https://127.0.0.1:{grown.port}" in grown.shell(f"unshare --net {sys.executable} squat.py {NOBODY}")


def test_only_servers_that_depend_on_one_machine_are_reported(grown, tmp_path):
    (tmp_path / "site").mkdir()
    (tmp_path / "site/rule.vpl").write_text(SERVERS)
    grown.start_first()
    reported = re.findall(r"connector (\w+): its broker or server runs on (\S+),", grown.shell(grown.invite))
    on_invited = dict.fromkeys(["invited", "by_constant", "by_array"], "127.0.0.3")
    assert dict(reported) == {"by_name": "127.0.0.1", **on_invited}
    (tmp_path / "site/rule.vpl").write_text("stream Beat = timer(1h)\n")
    wait_until(lambda: "by_name" not in grown.shell("perun describe group site"), what="the edit")
    grown.start_joined(2)
    grown.start_joined(3).wait_line("3 machines, and survives the loss of 1")
