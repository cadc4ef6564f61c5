"""A stored program keeps running although this version would refuse it."""
import json
import subprocess

from tests.harness.cluster import Broker, binary
from tests.harness.process import wait_until
from tests.harness.run_process import RunProcess
from tests.upgrade.stopped_cluster import Client, edit_backup

FIX, BLANK = ".partition_by()", " " * 15
RULE = """stream Seen = R.from(mq, topic: "in").partition_by(id).changed(v)
stream Total = Seen%s.aggregate(n: count()).to(mq, topic: "out/total", qos: 2, payload: [n])
connector spare = mqtt(host: "h", username: "u", password: "first")
"""
OTHER = 'stream Other = R.from(mq, topic: "other").where(v > %d).to(mq, topic: "unused")\n'


def remove_fix(lines):
    lines[:] = json.loads(json.dumps(lines).replace(FIX, BLANK).replace("***", "first"))  # The backup has no secrets.


def test_an_outdated_program_runs_until_it_is_edited(tmp_path):
    def perun(*argv, code=0):
        environment = {"PERUN_TIMEOUT": "60", "PERUN_WAIT": "30", "PERUN_SERVER": site.url}
        result = subprocess.run([binary(), *argv], cwd=tmp_path, env=environment, capture_output=True, text=True)
        assert result.returncode == code, result.stdout + result.stderr
        return result.stdout + result.stderr

    def add_event():
        totals.append([len(totals) + 1])
        client.publish([("in", json.dumps({"id": len(totals) % 2, "v": len(totals)}).encode().hex())])
        client.wait_for({"out/total": totals})

    def wait_conditions(*types):
        def found():
            conditions = site.api.get("conditions").json["conditions"]
            conditions = [c for c in conditions if c["severity"] != "info"]
            return [c["type"] for c in conditions] == list(types) and [conditions]

        return wait_until(found, 60, f"the conditions {types}")[0]

    def write_connector(**params):
        params["url"] = f"mqtt://127.0.0.1:{broker.port}"
        connector = {"name": "mq", "connector_type": "mqtt", "params": params}
        (folder / "connectors.json").write_text(json.dumps({"connectors": [connector]}))

    broker, folder, totals = Broker(tmp_path).start(), tmp_path / "site", []
    try:
        client = Client([broker])
        folder.mkdir()
        write_connector()
        (folder / "other.vpl").write_text(OTHER % 1)
        (folder / "total.vpl").write_text(RULE % FIX)
        with RunProcess(tmp_path, "site") as site:
            add_event()
            perun("backup", "save", "upgrade.backup")
            assert site.terminate() == 0

        # Only an earlier version could store the program without the fix, so the backup is edited.
        edit_backup(tmp_path / "upgrade.backup", remove_fix)
        (folder / "total.vpl").write_text(RULE % BLANK)
        (folder / ".perun/coordinator").rename(tmp_path / "coordinator.old")
        perun("backup", "restore", "upgrade.backup", "--data-dir", "site/.perun/coordinator")
        assert "error E115" in perun("check", "site", code=1)
        with RunProcess(tmp_path, "site", "--watch") as site:
            add_event()
            (condition,) = wait_conditions("program_outdated")
            assert "E115 on line 2" in condition["cause"] and ".partition_by(id).aggregate" in condition["fix"]
            assert site.terminate() == 0

        with RunProcess(tmp_path, "site") as site:
            assert "up to date" in perun("diff", "site")
            (tmp_path / "export.yaml").write_text(perun("export"))
            perun("apply", "export.yaml")
            perun("pause", "site/total")
            perun("resume", "site/total")
            write_connector(keepalive="20")
            (folder / "other.vpl").write_text(OTHER % 2)
            (folder / "total.vpl").write_text(RULE.replace("first", "second") % BLANK)
            perun("apply", "site")
            add_event()
            wait_conditions("program_outdated")

            (folder / "total.vpl").write_text(RULE % BLANK + "# Edited.\n")
            assert "E115" in perun("apply", "site", code=1)
            (folder / "total.vpl").write_text(RULE % FIX)
            assert "no differences" in perun("diff", "site", "--since", "1h")
            perun("apply", "site")
            add_event()
            wait_conditions()
            perun("rollback", "site")
            add_event()
            wait_conditions("program_outdated")
        assert client.close() == {"out/total": totals}
    finally:
        broker.stop()
