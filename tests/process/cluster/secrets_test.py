"""Plants a distinct secret in every place that accepts one, and searches every output and worker file for them."""
import base64
import collections
import contextlib
import hashlib
import http.client
import json
import pathlib
import re
import shutil
import socket

from tests.harness.broker import Broker
from tests.harness.cli import perun
from tests.harness.cluster import Cluster
from tests.harness.kafka_mock import MockCluster
from tests.harness.load import new_client
from tests.harness.nats import JetStream
from tests.harness.postgres import Postgres
from tests.harness.process import ROOT, free_port, wait_until
from tests.harness.run_process import RunProcess
from tests.harness.webhook import Webhook

TABLE = (ROOT / "common/catalog/connector_params.def").read_text()
ROWS = re.findall(r'^X\("(\w+)", "(\w+)", (SECRET|URL|BROKER|PATH),', TABLE, re.M)
SINKS = {
    "mqtt": ', topic: "alarms"',
    "http": ', format: "influx", measurement: "m"',
    "nats": ', topic: "alarms.a"',
    "kafka": ', topic: "alarms"',
    "postgres": ', table: "alarms"',
}
# Maps each pipeline to the way in which it gets its secrets, and to its settings. Those without any share a feed.
PIPELINES = {
    "single": ("inline", {"feed": "own"}),
    "shards": ("constant", {"replicas": 2, "partition_key": "k"}),
    "first": ("inline", {}),
    "second": ("constant", {}),
    **{form: (form, {}) for form in ("stored", "file", "env")},
}
ROLES = ("viewer", "operator", "admin")
DEBUG = ["--log-level", "debug"]


class Secrets(dict):
    """Maps each place to its secret, which is created on first use."""

    def __missing__(self, place):
        return self.setdefault(place, "Planted" + hashlib.sha256(place.encode()).hexdigest()[:17])

    def find(self, outputs):
        """Returns the names of the outputs in which each place's secret occurs, in any encoding."""
        places = {}
        for place, secret in self.items():
            raw = secret.encode()
            shifted = [base64.b64encode(raw[skip:][:21]) for skip in range(3)]
            places.update({form: place for form in (raw, raw.hex().encode(), *shifted)})
        pattern = re.compile(b"|".join(map(re.escape, sorted(places))))
        starts = {form[:6] for form in places}
        found = collections.defaultdict(set)
        for name, content in outputs.items():
            content = content.encode() if isinstance(content, str) else content
            for start in starts:
                at = -1
                while (at := content.find(start, at + 1)) >= 0:
                    if match := pattern.match(content, at):
                        found[name].add(places[match[0]])
        return {name: sorted(hits)[:4] for name, hits in found.items()}


def files_in(*folders):
    contents = {}
    for path in (path for folder in folders for path in folder.rglob("*")):
        with contextlib.suppress(FileNotFoundError, IsADirectoryError):
            assert path.stat().st_mode & 0o077 == 0, f"other users can access {path}"
            contents[str(path)] = path.read_bytes()
    assert contents
    return contents


class Counts(contextlib.ExitStack):
    """Publishes inputs, and checks that every pipeline has counted all of them since its first start."""

    def __init__(self, broker, names):
        super().__init__()
        self.names, self.sent, self.latest, self.client = names, 0, {}, new_client("counts")
        self.client.on_message = lambda _c, _d, m: self.latest.update({m.topic: json.loads(m.payload)["n"]})
        self.client.connect(broker.host, broker.port)
        self.client.loop_start()
        self.callback(self.client.loop_stop)
        self.callback(self.client.disconnect)
        self.client.subscribe("out/#", 1)

    def check(self):
        self.sent += 1
        self.latest.clear()
        self.client.publish("in/a", "{not json", qos=1)
        self.client.publish("in/a", json.dumps({"k": "a", "v": self.sent}), qos=1)
        expected = {f"out/{name}": self.sent for name in self.names}
        with contextlib.suppress(AssertionError):
            wait_until(lambda: self.latest == expected, 60, "the counts")
        assert self.latest == expected


class Plant(contextlib.ExitStack):
    """Runs the servers, and generates connectors and rules. The HTTP server fails, so its outputs stay queued."""

    def __init__(self, secrets, folder, broker):
        super().__init__()
        self.secrets, self.folder, self.env, self.version = secrets, folder, {}, 1
        self.broker, self.websocket_port = broker, free_port()
        with open(broker.config, "a", encoding="utf-8") as config:
            config.write(f"listener {self.websocket_port} 127.0.0.1\nprotocol websockets\n")
        self.url = self.enter_context(Webhook(lambda request: (503, {}, f"{request.path} {request.headers}"))).url
        self.db = self.enter_context(Postgres())
        self.db.admin("CREATE TABLE alarms (k text)")
        nats = self.enter_context(JetStream(folder, settings=""))
        nats.create("alarms")
        kafka = self.enter_context(MockCluster(brokers=1, password=secrets["kafka"]))
        kafka.create("alarms", 1)
        self.servers = {
            "mqtt": {"host": "127.0.0.1", "port": broker.port},
            "http": {"url": self.url},
            "alertmanager": {"url": self.url},
            "postgres": {"host": "127.0.0.1", "port": self.db.port, "database": "postgres", "username": "perun"},
            "nats": {"servers": nats.params()["servers"]},
            "kafka": {"brokers": f"127.0.0.1:{kafka.ports[0]}"},
        }

    def secret_url(self, place):
        return f"{self.url}/{self.secrets[f'path of {place}']}?key={self.secrets[f'query of {place}']}"

    def params(self, connector_type, param, kind, place):
        """Returns the parameters of a connector that has a secret in `param`."""
        secret, params = self.secrets[place], dict(self.servers[connector_type])
        if kind == "BROKER":
            return {param: f"mqtt://u:{secret}%40@127.0.0.1:{self.broker.port}"}
        if kind == "PATH":
            return {**params, "port": self.websocket_port, param: f"/mqtt?key={secret}"}
        params[param] = self.secret_url(place) if kind == "URL" else "X-Key: " * (param == "headers") + secret
        if param.endswith("password"):
            params[param.replace("password", "username")] = "perun"
        if connector_type in ("mqtt", "postgres"):
            params[param] += '"\\'
        if param == "proxy_password":
            params["proxy"] = self.url
        if connector_type == "kafka":  # The mock has only one login.
            params[param] = self.secrets["kafka"]
        if connector_type == "postgres":
            user = params["username"] = place.replace(" ", "_")
            if not self.db.admin(f"SELECT FROM pg_roles WHERE rolname = '{user}'"):
                self.db.admin(f"CREATE USER {user} PASSWORD '{params[param]}' SUPERUSER")
        return params

    def connectors(self, pipeline):
        """Yields the name, type, parameters and secret parameter of one connector for each row of the table."""
        form = PIPELINES[pipeline][0]
        for connector_type, param, kind in ROWS:
            name = f"{pipeline}_{connector_type}_{param}"
            if kind == "PATH" and form in ("file", "env"):
                continue
            params = self.params(connector_type, param, kind, f"{name} v{1 if form == 'env' else self.version}")
            if form == "file":
                (self.folder / name).write_text(params[param])
                params[param] = f"file:{name}"
            if form == "env":
                self.env[f"PERUN_SECRET_{name}"] = params[param]
                params[param] = f"env:PERUN_SECRET_{name}"
            yield name, connector_type, {key: str(value) for key, value in params.items()}, param

    def program(self, pipeline):
        password = self.secrets[f"source v{self.version}"]
        form = PIPELINES[pipeline][0]
        token = f'"{self.secrets["loop"]}{{i}}"' if form == "inline" else "word{i}"
        lines = [
            f'connector m = mqtt(host: "127.0.0.1", port: {self.broker.port}, username: "u",',
            f'    password: "{password}")',
            f'# connector old = mqtt(host: "h", password: "{self.secrets["comment"]}")',
            *(f'let word{n} = "{self.secrets[f"constant {n} of a loop"]}"' for n in (1, 2) if form != "inline"),
            "for i in 1..3:",
            f'    connector loop{{i}} = http(url: "{self.url}", token: {token})',
            'stream In = R.from(m, topic: "in/+")',
            f'stream N = In.partition_by(k).aggregate(n: count()).to(m, topic: "out/{pipeline}")',
            "stream A = In.partition_by(k).alarm(when: v > 0)",
            "stream Loops = A.to(loop1).to(loop2)",
        ]
        if form == "inline":  # The state depends on this constant, so only the other secrets can be replaced.
            lines += ['let shared = "a"', f'connector used = http(url: "{self.url}", token: shared)']
            lines += ["stream Used = In.partition_by(k).aggregate(n: sum(len(shared))).to(used)"]
        for name, kind, params, param in self.connectors(pipeline):
            values = {key: json.dumps(value) for key, value in params.items()}
            if form == "constant":
                lines += [f"let {name}_1 = {values[param]}", f"let {name}_2 = {name}_1"]
                values[param] = f"{name}_2"
            if form != "stored":
                lines.append(f"connector {name} = {kind}({', '.join(map(': '.join, values.items()))})")
            lines.append(f"stream To_{name} = A{'.emit(k)' * (kind == 'postgres')}.to({name}{SINKS.get(kind, '')})")
        return "\n".join(lines) + "\n"

    def spec(self):
        stored = [(name, kind, params) for name, kind, params, _ in self.connectors("stored")]
        stored.append(("letters", "http", {"url": self.secret_url("dead letters")}))
        pipelines = [{"name": name, "source": self.program(name), **more} for name, (_, more) in PIPELINES.items()]
        return {
            "connectors": [{"name": name, "connector_type": kind, "params": params} for name, kind, params in stored],
            "pipeline_groups": [{"name": "g", "pipelines": pipelines, "dead_letter": {"connector": "letters"}}],
        }


def fetch(url, path, key):
    """Returns the status and the response. Of a stream, it returns only the start."""
    with socket.create_connection(("127.0.0.1", int(url.rsplit(":", 1)[1])), 60) as connection:
        connection.sendall(f"GET {path} HTTP/1.1\r\nHost: localhost\r\nX-Api-Key: {key}\r\n\r\n".encode())
        response = http.client.HTTPResponse(connection)
        response.begin()
        content = str(response.headers).encode()
        if b"event-stream" not in content:
            return response.status, content + response.read()
        connection.settimeout(0.02)
        with contextlib.suppress(TimeoutError):
            content += response.read1()
        return response.status, content


def read_routes(cluster, keys):
    """Calls every GET route with the strongest key, whose responses include those of the other roles."""
    api, outputs = cluster.api(), {}
    placements = cluster.placements_of("g")
    ids = {p["pipeline_id"] for p in placements.values()}
    ids |= {path.stem for path in (cluster.folder / "perun-state").rglob("*.journal")}
    alarms = api.get("alarms").json["alarms"]
    values = {
        "{group}": ["g"],
        "{pipeline}": [name.replace("#", "%23") for name in placements],
        "connectors/{name}": [f"connectors/{c['name']}" for c in api.get("connectors?limit=1000").json["connectors"]],
        "groups/{id}": ["groups/g"],
        "workers/{id}": [f"workers/{w.id}" for w in cluster.workers],
        "alarms/{id}": [f"alarms/{alarms[0]['id']}"],
        "{id}": ids,
        "{node_id}": ["1"],
        "{file}": ["index.html"],
        "/history": ["/history", "/history?version=1", "/history?version=2"],
        "/export": ["/export?export=1", "/export?export=1&part=0"],
        "/inputs": ["/inputs?since=1h", "/inputs?since=1h&with_state=true"],
        "/events/stream": ["/events/stream?since=0&counters=true"],
    }
    for node in [cluster.coordinators[0], *(w for w in cluster.workers if w.is_alive())]:
        table = (ROOT / node.role / "api/routes.def").read_text().replace('CLUSTER "', '"/api/v1/cluster')
        paths = re.findall(r'\bGET, "(.*?)"', table)
        for part, choices in values.items():
            paths = [path.replace(part, c) for path in paths for c in (choices if part in path else [""])]
        requests = [("admin" if node.role == "coordinator" else "worker", path) for path in paths]
        requests += [(role, "/api/v1/cluster/backup") for role in ("viewer", "operator")]  # Logs their refusals.
        for role, path in requests:
            status, outputs[f"{role} {node.name} {path}"] = fetch(node.url, path, keys[role])
            assert status != 401 and "{" not in path, path
    return outputs


def run_commands(cluster, commands):
    outputs = {}
    for command in commands:
        result = perun(cluster, *map(str, command), "--api-key", cluster.key)
        assert result.returncode != 2, result  # A usage error would print nothing of interest.
        outputs[" ".join(map(str, command))] = result.stdout + result.stderr
    return outputs


def logs_of(cluster):
    return {f"log of {node.name}": "\n".join(node.process.lines) for node in cluster.nodes()}


def must(cluster, *argv):
    key = ["--api-key", cluster.key] if cluster and cluster.key else []
    result = perun(cluster, *map(str, argv), *key)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout + result.stderr


def restore(cluster, backup, *flags):
    """Replaces the cluster with that of the backup. The workers must have stopped."""
    coordinator = cluster.coordinators[0]
    if coordinator.is_alive():
        coordinator.kill()
    shutil.rmtree(coordinator.data_dir, ignore_errors=True)
    report = must(None, "backup", "restore", backup, "--data-dir", coordinator.data_dir, *flags)
    coordinator.start()
    for worker in cluster.workers:
        worker.start()
    cluster.wait_recovered()
    return report


def lose_workers(cluster):
    for worker in cluster.workers:
        if worker.is_alive():
            worker.kill()
    shutil.rmtree(cluster.folder / "perun-state")


def deploy(cluster, spec):
    """Skips the check, which would refuse the HTTP server."""
    for connector in spec["connectors"]:
        path = f"connectors/{connector['name']}"
        if cluster.api().get(path).status == 404:
            cluster.api().post("connectors", connector).require_success()
        else:
            cluster.api().put(path + "?wait=0&skip_check=true&allow_duplicates=true", connector).require_success()
    response = cluster.api().put("pipeline-groups/g?wait=0&skip_check=true", spec["pipeline_groups"][0])
    assert response.status in (200, 201), response.body
    wait_settled(cluster)


def wait_settled(cluster):
    def is_settled():
        group = cluster.api().get("pipeline-groups/g").json
        alive = {w.id for w in cluster.workers if w.is_alive()}
        if (group["rollout"] or {}).get("state") == "rolling":
            raise ValueError(group["rollout"])
        for p in group["placements"]:
            has_started = p["status"] == "Running" or "connector_down" in str(p["conditions"])
            if p["worker_id"] not in alive or not has_started:
                raise ValueError(p)
        return True

    wait_until(is_settled, 60, "the group to settle")


def bad_edits(secret, broker, db_port):
    """Returns a program with a login that the check refuses, and programs with errors on the line of a secret."""
    head = f'connector m = mqtt(host: "127.0.0.1", port: {broker.port})\n'
    rule = 'stream S = R.from(m, topic: "in/+").to(db, table: "t")'
    login = f'host: "127.0.0.1", port: {db_port}, username: "perun"'
    declarations = [
        f'connector db = postgres({login}, password: "{secret}")',
        f'connector db = postgres({login}, password: "{secret}", sslmode: "wrong")',
        f'connector db = postgres({login}, pasword: "{secret}")',
        f'connector db = postgres({login}, password: "{secret}" sslmode: "disable")',
        f'connector db = postgres({login}, password "{secret}")',
        f'connector db = postgres({login}, password: "{secret})',
        f'connector db = postgress({login}, password: "{secret}")',
        f'connector db = http(url: "https://u:{secret}@host/")',
        f'connector db = nats(servers: "nats://u:{secret}@host")',
        f'let p = "{secret}" + 1 +\nconnector db = postgres({login}, password: p)',
    ]
    return [f"{head}{declaration}\n{rule}\n" for declaration in declarations]


def test_no_output_and_no_worker_file_contains_a_secret(tmp_path):
    secrets, outputs = Secrets(), {}
    keys = {role: secrets[f"{role} key"] for role in (*ROLES, "worker")}
    entries = [{"key": key, "role": role, "name": role} for role, key in keys.items()]
    entries[-1]["workers"] = "*"
    (tmp_path / "keys").write_text(json.dumps({"keys": entries}))
    (tmp_path / "secret").write_text(secrets["cluster secret"] * 2)
    (tmp_path / "passphrase").write_text(secrets["passphrase"])
    flags = [*DEBUG, "--api-keys", tmp_path / "keys", "--cluster-secret-file", tmp_path / "secret", "--state-wait", 1]
    worker_flags = [*DEBUG, "--secrets-dir", tmp_path, "--api-key", keys["worker"]]
    cluster = Cluster(coordinators=1, workers=2, key=keys["admin"], coordinator_flags=flags, worker_flags=worker_flags)
    with contextlib.ExitStack() as stack:
        plant = stack.enter_context(Plant(secrets, tmp_path, cluster.broker))
        spec, cluster.env, state = plant.spec(), plant.env, cluster.folder / "perun-state"
        stack.enter_context(cluster)
        counts = stack.enter_context(Counts(cluster.broker, PIPELINES))
        api = cluster.api()
        policy = {"min_workers": 3, "max_workers": 4, "up_threshold": 5.0, "down_threshold": 1.0, "cooldown_secs": 60}
        api.put("scaling-policy", {**policy, "webhook_url": plant.secret_url("scaling")}).require_success()
        deploy(cluster, spec)
        feeds = {name: p["feed_id"] for name, p in cluster.placements_of("g").items()}
        assert feeds["first"] == feeds["second"] != feeds["single"]
        counts.check()
        outputs |= {f"first {name}": content for name, content in files_in(state).items()}

        plant.version = 2
        spec = plant.spec()
        (tmp_path / "spec.json").write_text(json.dumps(spec))
        outputs |= run_commands(
            cluster, [["diff", tmp_path / "spec.json", flag] for flag in ("--placement", "-o=json")]
        )
        deploy(cluster, spec)
        counts.check()

        for number, source in enumerate(bad_edits(secrets["bad edit"], cluster.broker, plant.db.port)):
            response = api.put("pipelines/g/single?allow_state_reset=true", {"source": source})
            assert response.status >= 400, response
            outputs[f"edit {number}"] = response.body
            (tmp_path / f"bad{number}.vpl").write_text(source)
            outputs[f"check {number}"] = str(perun(None, "check", tmp_path / f"bad{number}.vpl"))
            if number > 0:
                outputs |= run_commands(cluster, [["apply", tmp_path / f"bad{number}.vpl", "--group", "g"]])
            outputs[f"validate {number}"] = api.post("validate", {"source": source}).body
        for action, body in ("checkpoint", {}), ("backtest", {"source": plant.program("first"), "since": "1h"}):
            response = api.post(f"pipelines/g/first/{action}", body)
            assert response.status == 200, response
            outputs[action] = response.body

        for name in "single", "first", "shards#0", "shards#1":
            wait_until(
                lambda: (cluster.placements_of("g")[name]["standby"] or {}).get("in_sync"), 60, f"the standby of {name}"
            )
        cluster.worker(cluster.placements_of("g")["first"]["worker_id"]).kill()
        wait_settled(cluster)
        counts.check()

        plain = tmp_path / "plain"
        outputs["save"] = must(cluster, "backup", "save", plain)
        must(cluster, "backup", "save", tmp_path / "encrypted", "--passphrase-file", tmp_path / "passphrase")
        outputs["encrypted backup"] = (tmp_path / "encrypted").read_bytes()
        assert "program g/first" in outputs["save"] and plain.stat().st_mode & 0o077 == 0
        outputs["backup"] = plain.read_bytes()
        outputs |= read_routes(cluster, keys)
        commands = [["get", kind, "-o", form] for kind in ("groups", "connectors") for form in ("table", "json")]
        commands += [["describe", f"g/{name}"] for name in ("single", "first")] + [["state", "g/second"]]
        commands += [["describe", "group", "g"], ["describe", "connector", "letters"], ["probe", "letters"]]
        commands += [["export"], ["history", "g"], ["doctor"], ["events"], ["get", "pipelines"], ["get", "workers"]]
        outputs |= run_commands(cluster, commands) | files_in(state)
        files_in(cluster.coordinators[0].data_dir)

        lose_workers(cluster)
        outputs["restore"] = restore(cluster, plain)
        for omitted in "scaling policy", "connector letters: url", "program g/first", "program g/shards":
            assert omitted in outputs["restore"]
        deploy(cluster, spec)
        counts.check()
        found = secrets.find(outputs | logs_of(cluster) | files_in(state))
        assert not found, "\n".join(f"{name}: {places}" for name, places in found.items())


def test_a_site_keeps_secrets_only_in_the_files_of_its_coordinator(tmp_path):
    secrets, broker, folder = Secrets(), Broker(tmp_path), tmp_path / "site"
    folder.mkdir()
    for name in "first", "second":
        (folder / f"{name}.vpl").write_text(
            f'connector m = mqtt(url: "mqtt://u:{secrets["rule"]}@127.0.0.1:{broker.port}")\n'
            f'stream N = R.from(m, topic: "in/+").aggregate(n: count()).to(m, topic: "out/{name}")\n'
        )
    for number, source in enumerate(bad_edits(secrets["bad rule"], broker, free_port())[1:]):
        (folder / f"bad{number}.vpl").write_text(source)
    site = RunProcess(tmp_path, folder, *DEBUG, env={"PERUN_SECRET_UNUSED": secrets["variable"]})
    with contextlib.ExitStack() as stack:
        broker.start()
        stack.callback(broker.stop)
        stack.enter_context(site)
        stack.enter_context(Counts(broker, ["first", "second"])).check()
        wait_until(lambda: b"bad1" in site.api.get("conditions").body, 30, "the conditions of the files")
        outputs = {path: site.api.get(path).body for path in ("conditions", "events", "pipeline-groups")}
        outputs |= {name: pathlib.Path(f"/proc/{pid}/cmdline").read_bytes() for name, pid in site.children().items()}
        outputs |= {name: data for name, data in files_in(folder / ".perun").items() if "/coordinator/" not in name}
    assert secrets.find({**outputs, "log": "\n".join(site.lines)}) == {}


def test_a_secret_in_a_template_survives_a_takeover_and_the_backup_reports_it(tmp_path):
    statuses = [503]
    with Webhook(lambda _: (statuses[-1], {}, "")) as web, Cluster(coordinators=1, workers=2) as cluster:
        cluster.add_mqtt_connector()
        source = f'let key = "tulip"\nconnector web = http(url: "{web.url}", token: key)\n'
        source += 'stream N = R.from(mq, topic: "in/+").aggregate(n: count()).to(web, path: "/${key}")\n'
        pipelines = [{"name": n, "source": f'{source}stream Copy = N.to(mq, topic: "out/{n}")\n'} for n in "pq"]
        deploy(cluster, {"connectors": [], "pipeline_groups": [{"pipelines": pipelines}]})
        cluster.wait_standbys("g")
        with Counts(cluster.broker, "pq") as counts:
            counts.check()
        cluster.worker(cluster.placements_of("g")["p"]["worker_id"]).kill()
        statuses.append(200)
        wait_until(lambda: len(web.events()) >= 2, 60, "the queued outputs")
        assert {request.path for request in web.requests} == {"/tulip"}
        report = must(cluster, "backup", "save", tmp_path / "backup")
        assert ", unencrypted, " in report and "programs (2): program g/p, program g/q\n" in report


def test_a_backup_omits_the_secret_of_a_large_loop_or_names_the_rule(tmp_path):
    padding = " or ".join(f"(zone{n}_celsius > 80 and zone{n}_is_heating)" for n in range(60))
    streams = (
        f'for i in 0..30:\n    stream Hot{{i}} = All.where(id == {{i}}).alarm(when: {padding}).to(mq, topic: "o")\n'
    )
    connectors = {
        "fixed": 'connector web1 = http(url: "http://127.0.0.1:1", token: "tulip-fixed")\n',
        "varying": 'for n in 0..2:\n    connector web{n} = http(url: "http://127.0.0.1:1", token: "tulip-{n}")\n',
    }
    common = f'stream All = R.from(mq, topic: "in")\nstream Web = All.where(id < 0).to(web1)\n{streams}'
    with Cluster(coordinators=1, workers=1) as cluster:
        cluster.add_mqtt_connector()
        pipelines = [{"name": name, "source": source + common} for name, source in connectors.items()]
        deploy(cluster, {"connectors": [], "pipeline_groups": [{"pipelines": pipelines}]})
        for command in ["save", "--force"], ["inspect"]:
            report = must(cluster, "backup", *command, tmp_path / "backup")
            assert "the secrets of these programs (1): program g/varying\n" in report
        content = (tmp_path / "backup").read_bytes()
        assert b"tulip-fixed" not in content and b"tulip-{n}" in content
