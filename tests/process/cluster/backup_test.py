"""Tests backing up a running cluster and restoring the backup into a new cluster."""
import hashlib
import json
import os
import re
import shutil
import subprocess
import threading

from tests.harness.cluster import STABLE_LEADER, Cluster, binary
from tests.harness.filters import deploy_filters, filter_program
from tests.harness.http import Api
from tests.harness.load import Sink, Source
from tests.harness.process import ROOT, Process, free_port, wait_until

SECRET, PASSPHRASE = "s3cr3t-of-mq", "correct horse battery stäple"
HTTP = {"connector_type": "http", "params": {"url": "http://h/"}}


def perun(*arguments, code=0):
    result = subprocess.run([binary(), *map(str, arguments)], capture_output=True, text=True, check=False)
    assert result.returncode == code, result
    return result.stdout if code == 0 else result.stderr


def inspect_backup(path, *flags):
    return json.loads(perun("backup", "inspect", path, "-o", "json", *flags))


def configuration(api):
    """Returns all user-defined configuration as reported by the API."""
    groups = api.get("pipeline-groups?limit=1000").json["pipeline_groups"]
    constant = ("id", "name", "version", "sources", "created_at")
    return {
        "connectors": api.get("connectors?limit=1000").json["connectors"],
        "policy": api.get("scaling-policy").json,
        "groups": [{key: group[key] for key in constant} for group in groups],
        "ids": {p["pipeline_id"] for group in groups for p in group["placements"]},
        "versions": [
            api.get(f"pipeline-groups/{group['name']}/history?version={n}").json
            for group in groups
            for n in range(1, group["version"] + 1)
        ],
    }


def epochs(api):
    return {p["pipeline_id"]: p["epoch"] for p in api.get("pipeline-groups/filters").json["placements"]}


def restored(path, coordinators, *flags, workers=1):
    """Returns a new, unstarted cluster with the backup restored into the data directory of its first coordinator."""
    new = Cluster(coordinators=coordinators, workers=workers, broker=False)
    result = perun("backup", "restore", path, "--data-dir", new.coordinators[0].data_dir, *flags)
    assert "'perun run FOLDER' does not read this directory" in result, result
    return new


def wait_running(cluster, group="filters"):
    wait_until(lambda: cluster.api().get(f"pipeline-groups/{group}").json["status"] == "running", 60, f"{group} to run")


def test_restored_cluster_resumes_broker_sessions_while_old_workers_still_run():
    with Cluster(coordinators=3, workers=2, coordinator_flags=STABLE_LEADER) as old:
        path, phrase = old.folder / "c.backup", old.folder / "phrase"
        phrase.write_text(PASSPHRASE + "\n")
        pairs = deploy_filters(old)
        params = {"host": old.broker.host, "port": str(old.broker.port), "username": "u", "password": SECRET}
        assert old.api().put("connectors/mq?wait=9", {"connector_type": "mqtt", "params": params}).status == 200
        sources = [
            {"name": f"p{n}", "source": filter_program(i, o) + "# again\n"} for n, (i, o) in enumerate(pairs.items())
        ]
        assert (
            old.api().put("pipeline-groups/filters?wait=9", {"name": "filters", "pipelines": sources}).json["status"]
            == "running"
        )
        assert (
            old.api()
            .put(
                "scaling-policy",
                {
                    "min_workers": 2,
                    "max_workers": 9,
                    "up_threshold": 5,
                    "down_threshold": 1,
                    "cooldown_secs": 7,
                    "webhook_url": None,
                },
            )
            .status
            == 200
        )
        follower = next(c for c in old.coordinators if c is not old.wait_leader())
        output = perun("backup", "save", path, "--server", follower.url, "--passphrase-file", phrase)
        assert re.fullmatch(
            rf"{path}: log index \d+, groups: 1, connectors: 1, states: 0 of 0, with secrets, encrypted, "
            rf"{path.stat().st_size} bytes\n",
            output,
        ), output
        assert "actor=anonymous secrets=true" in old.wait_leader().process.wait_line("backup_created")
        assert path.stat().st_mode & 0o777 == 0o600 and SECRET.encode() not in path.read_bytes()
        before, old_epochs = configuration(old.api()), epochs(old.api())
        for coordinator in old.coordinators:
            coordinator.kill()
        sink = Sink(old.broker.port, list(pairs.values()))
        source = Source(old.broker.port, list(pairs), client_id="first").publish(400)
        for worker in old.workers[1:]:
            worker.kill()  # The inputs of this worker's pipelines now queue at the broker.
        source.publish(400)
        with restored(path, 3, "--passphrase-file", phrase, workers=2) as new:
            wait_running(new)
            assert configuration(new.api()) == before
            assert all(epoch > old_epochs[key] + 900_000 for key, epoch in epochs(new.api()).items())
            assert new.api().get("members").json["members"][2]["role"] == "voter"
            source.publish(400).close()
            for topic_in, topic_out in pairs.items():
                assert wait_until(
                    lambda i=topic_in, o=topic_out: sink.seen(o) == source.expected(i),
                    60,
                    f"all outputs on {topic_out}",
                )
        sink.close()


def test_running_workers_reconnect_to_a_restored_coordinator():
    with Cluster(coordinators=1, workers=2) as cluster:
        pairs, coordinator, path = deploy_filters(cluster), cluster.coordinators[0], cluster.folder / "c.backup"
        perun("backup", "save", path, "--server", coordinator.url)
        late_program = filter_program("in/late", "out/late")
        assert (
            coordinator.api.post(
                "pipeline-groups?wait=9", {"name": "late", "pipelines": [{"name": "p", "source": late_program}]}
            ).json["status"]
            == "running"
        )
        log_offsets = {worker.id: len(worker.process.lines) for worker in cluster.workers}
        sink = Sink(cluster.broker.port, list(pairs.values()))
        source = Source(cluster.broker.port, list(pairs)).start(500)
        coordinator.kill()
        shutil.rmtree(coordinator.data_dir)
        perun("backup", "restore", path, "--data-dir", coordinator.data_dir)
        coordinator.start()
        cluster.wait_workers_ready()
        wait_running(cluster)
        source.stop().publish(100).close()
        for topic_in, topic_out in pairs.items():
            assert wait_until(
                lambda i=topic_in, o=topic_out: sink.seen(o) == source.expected(i), 60, f"all outputs on {topic_out}"
            )
        sink.close()
        assert coordinator.api.get("pipeline-groups/late").status == 404
        assert wait_until(
            lambda: any(
                "pipeline=late/p " in line and "state=stopped" in line
                for worker in cluster.workers
                for line in worker.process.lines[log_offsets[worker.id] :]
            ),
            30,
            "the pipeline deployed after the backup to stop",
        )


def test_backup_is_a_prefix_of_the_writes_that_includes_all_acknowledged_ones():
    with Cluster(coordinators=3, workers=0, broker=False, coordinator_flags=STABLE_LEADER) as cluster:
        stop_event, written = threading.Event(), []

        def write():
            while not stop_event.is_set():
                assert (
                    cluster.coordinators[len(written) % 3]
                    .api.post("connectors", {"name": f"c{len(written)}", **HTTP})
                    .status
                    == 201
                )
                written.append(len(written))

        writer = threading.Thread(target=write)
        writer.start()
        for n in range(5):
            wait_until(lambda n=n: len(written) > 20 * n, 60, "writes")
            acknowledged = len(written)
            perun("backup", "save", cluster.folder / f"{n}", "--server", cluster.coordinators[n % 3].url)
            saved = inspect_backup(cluster.folder / f"{n}")["connectors"]
            assert saved == [f"c{i}" for i in range(len(saved))] and len(saved) >= acknowledged
        stop_event.set()
        writer.join()


def test_an_unencrypted_backup_lists_its_secrets_and_works_once_they_are_supplied():
    with Cluster(coordinators=1, workers=1) as old:
        path = old.folder / "c.backup"
        old.add_mqtt_connector(username="u", password=SECRET)
        old.add_mqtt_connector("by_name", username="u", password="env:PERUN_SECRET_WORD")
        hook = {"name": "hook", "connector_type": "http", "params": {"url": "https://h/", "ca_file": "/etc/ca.pem"}}
        assert old.api().post("connectors", hook).json == hook
        own = f'connector own = mqtt(host: "127.0.0.1", port: {old.broker.port}, username: "u", password: "{SECRET}")\n'
        program = filter_program("in/0", "out/0")
        sources = {"shared": program, "alone": own + program.replace("(mq,", "(own,")}
        sources |= {f"waiting{n}": filter_program(f"in/{n}", f"out/{n}") for n in (1, 2)}
        spec = {"name": "filters", "pipelines": [{"name": name, "source": source} for name, source in sources.items()]}
        assert old.api().post("pipeline-groups?wait=9", spec).json["status"] == "running"
        perun("backup", "save", path, "--server", old.coordinators[0].url)
        unreachable = {
            "connector_type": "mqtt",
            "params": {"host": "127.0.0.1", "port": str(free_port()), "username": "u", "password": SECRET},
        }
        # During an update, the pipelines that wait for their turn hold the previous connector settings.
        for worker in old.workers:
            worker.process.freeze()
        assert old.api().put("connectors/mq?wait=0&skip_check=true", unreachable).status == 200
        perun("backup", "save", old.folder / "updating", "--server", old.coordinators[0].url)
        updating = (old.folder / "updating").read_bytes()
        assert (
            SECRET.encode() not in path.read_bytes() + updating
            and b"env:PERUN_SECRET_WORD" in updating
            and updating.count(b'"contents":') >= 2
        )
        assert inspect_backup(path)["missing"] == ["connector mq: password", "program filters/alone"]
        assert "omitted secrets (2): connector mq: password, program filters/alone" in perun("backup", "inspect", path)
        for part in old.workers + old.coordinators:
            part.kill()
        with restored(path, 1) as new:
            assert new.api().get("connectors/hook").json == hook

            def errors():
                return {
                    p["pipeline_name"]: p["error"] or ""
                    for p in new.api().get("pipeline-groups/filters").json["placements"]
                }

            wait_until(
                lambda: "password was omitted from the backup" in errors()["shared"]
                and "parameter `password`" in errors()["alone"],
                30,
                "both pipelines to report the missing password",
            )
            params = {"host": "127.0.0.1", "port": str(old.broker.port), "username": "u"}
            refused = new.api().put(
                "connectors/mq", {"connector_type": "mqtt", "params": {**params, "password": "***"}}
            )
            assert (refused.status, refused.json["code"]) == (400, "connector_validation"), refused
            files = new.folder / "all.json"
            mq = {"name": "mq", "connector_type": "mqtt", "params": {**params, "password": SECRET}}
            files.write_text(json.dumps({"connectors": [mq], "groups": [spec]}))
            perun("apply", files, "--server", new.coordinators[0].url)
            wait_running(new)


def test_the_path_of_a_webhook_url_is_a_secret():
    with Cluster(coordinators=1, workers=1) as cluster:
        api, path = cluster.api(), cluster.folder / "c.backup"
        server = f"http://127.0.0.1:{free_port()}"
        url = f"{server}/services/pathSecret"
        cluster.add_mqtt_connector()
        hook = api.post("connectors", {"name": "hook", "connector_type": "http", "params": {"url": url}}).json
        assert hook["params"] == {"url": f"{server}/***"}
        policy = {"min_workers": 1, "max_workers": 2, "up_threshold": 5.0, "down_threshold": 1.0, "cooldown_secs": 60}
        assert api.put("scaling-policy", {**policy, "webhook_url": url}).json["webhook_url"] == f"{server}/***"
        source = (
            f'let address = "{url}"\nconnector a = http(url: address)\nconnector b = http(url: "{url}")\n'
            'stream S = E.from(mq, topic: "in").to(a).to(b).to(hook)\n'
        )

        def deploy(program):
            return api.put("pipeline-groups/g?wait=1", {"pipelines": [{"name": "p", "source": program}]}).json

        shown = deploy(source)["sources"]["p"]
        assert shown == source.replace("services/pathSecret", "***")
        assert deploy(shown)["version"] == 1
        for route in "connectors", "events", "pipeline-groups/g/history?version=1", "pipelines/g/p/operators":
            response = api.get(route)
            assert response.status == 200 and b"pathSecret" not in response.body, route
        perun("backup", "save", path, "--server", cluster.coordinators[0].url)
        assert b"pathSecret" not in path.read_bytes()
        assert inspect_backup(path)["missing"] == ["scaling policy: webhook_url", "connector hook: url", "program g/p"]
        for part in cluster.coordinators + cluster.workers:
            assert "pathSecret" not in "".join(part.process.lines)


def test_documented_backup_commands_work(tmp_path):
    text = (ROOT / "docs/operations/backup.md").read_text(encoding="utf-8")
    commands = "".join(re.findall(r"^```\n(.*?)^```$", text, re.M | re.S)).splitlines()
    (tmp_path / "passphrase").write_text(PASSPHRASE + "\n")
    with Cluster(coordinators=1, workers=0, broker=False) as cluster:
        assert cluster.api().post("connectors", {"name": "kept", **HTTP}).status == 201
        env = {**os.environ, "PERUN_SERVER": cluster.coordinators[0].url}
        for command in commands[:-1]:
            result = subprocess.run(
                [binary(), *command.split()[1:]], cwd=tmp_path, env=env, capture_output=True, text=True, check=False
            )
            assert result.returncode == 0 and result.stderr == "", (command, result)
    port = free_port(2)
    coordinator = Process("restored", [binary(), *commands[-1].split()[1:], "--port", port], tmp_path, cwd=tmp_path)
    coordinator.start()
    api = Api(f"http://127.0.0.1:{port}")
    wait_until(lambda: api.get("connectors").json["connectors"][0]["name"] == "kept", 30, "the restored cluster")
    coordinator.stop()


def with_checksum(text):
    return text + hashlib.sha256(text).hexdigest().encode() + b"\n"


CORRUPTIONS = {
    "the file is empty": lambda data: b"",
    "the file is not a perun backup": lambda data: b"PK" + data,
    "the backup is truncated": lambda data: data[:-1],
    "the backup is truncated. Use": lambda data: data[:40],
    "checksum mismatch": lambda data: data[: len(data) // 2]
    + bytes([data[len(data) // 2] ^ 1])
    + data[len(data) // 2 + 1 :],
    "the backup is damaged": lambda data: data + b"\n",
    "older perun (format 6,": lambda data: with_checksum(re.sub(rb'"format":\d+', b'"format":6', data[:-65])),
    "created by perun 99.0.0, which is newer": lambda data: with_checksum(
        re.sub(
            rb'"version":"[^"]*"',
            b'"version":"99.0.0"',
            re.sub(rb'"format":\d+', b'"format":999', data[:-65], count=1),
            count=1,
        )
    ),
}


def test_invalid_backups_and_overwrites_are_rejected():
    with Cluster(coordinators=1, workers=0, broker=False) as cluster:
        url, folder = cluster.coordinators[0].url, cluster.folder
        path, phrase, other, short = folder / "c.backup", folder / "phrase", folder / "other", folder / "short"
        for file, text in ((phrase, PASSPHRASE), (other, "another one"), (short, "short")):
            file.write_text(text + "\n")
        perun("backup", "save", path, "--server", url)
        assert "choose another name, or use --force to overwrite it" in perun(
            "backup", "save", path, "--server", url, code=1
        )
        perun("backup", "save", path, "--server", url, "--force")
        configuration_only = cluster.api().get("backup").body
        cases = [(configuration_only, *case) for case in CORRUPTIONS.items()]
        for data, message, damage in cases + [(path.read_bytes(), *case[1:]) for case in cases[:-2]]:
            (folder / "bad").write_bytes(damage(data))
            for command in (["inspect"], ["restore", "--data-dir", folder / "never"]):
                assert (
                    f"{folder / 'bad'}: " in (output := perun("backup", *command, folder / "bad", code=1))
                    and message in output
                ), (message, output)
        assert not (folder / "never").exists()
        assert "at least 8" in perun(
            "backup", "save", folder / "s", "--server", url, "--passphrase-file", short, code=1
        )
        perun("backup", "save", folder / "s", "--server", url, "--passphrase-file", phrase)
        assert "use --passphrase-file to list its contents" in perun("backup", "inspect", folder / "s")
        assert "a different passphrase" in perun("backup", "inspect", folder / "s", "--passphrase-file", other, code=1)
        assert "Provide its passphrase with --passphrase-file" in perun(
            "backup", "restore", folder / "s", "--data-dir", folder / "never", code=1
        )
        own = cluster.coordinators[0].data_dir
        assert "already contains the log of coordinator 1; specify a new or empty directory" in perun(
            "backup", "restore", path, "--data-dir", own, code=1
        )
        assert "is not empty and is not a perun data directory" in perun(
            "backup", "restore", path, "--data-dir", folder, code=1
        )
        assert not list(folder.glob("*.backup.*"))
