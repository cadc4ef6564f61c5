"""Sends notifications and heartbeats to a real HTTPS receiver. tests/unit/cli tests their timing."""
import contextlib
import itertools
import json
import os
import re
import shutil
import signal
import socket
import ssl
import subprocess
import threading
import time

import pytest

from tests.harness.certificates import create_ca, sign
from tests.harness.cli import perun
from tests.harness.cluster import Broker, Cluster, binary
from tests.harness.grown_site import GrownSite
from tests.harness.load import new_client
from tests.harness.preload import fast_waits, rewindable_clock
from tests.harness.process import ROOT, Process, free_port, wait_until
from tests.harness.run_process import RunProcess
from tests.harness.webhook import Webhook

TOKEN = "token-in-the-url"
KEYS = {role: f"{role}-key-of-sufficient-length" for role in ("admin", "viewer")}
# These steps start the time limit of the pipelines that wait for their state.
ADDS_CAPACITY = r"\b(start|add) (a |another |more )?worker|perun worker |raise --max-pipelines"


class Receiver(Webhook):
    """Its `env` makes perun use and trust it. The notifier's time runs fast during wait()."""

    def __init__(self, folder):
        self.folder = folder / "receiver"
        self.folder.mkdir()
        create_ca(self.folder)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self.folder / "server.crt", self.folder / "server.key")
        super().__init__(lambda request: (self.status if request.body else 200, {}, TOKEN * 1000), context)
        self.status, self.trigger = 200, self.folder / "fast"
        self.urls = {"PERUN_NOTIFY": f"{self.url}/{TOKEN}?chat_id=7", "PERUN_HEARTBEAT": f"{self.url}/{TOKEN}/ping"}
        self.env = {"SSL_CERT_FILE": str(self.folder / "ca.crt"), **self.urls}

    def fast_env(self, process_name="perun-notify"):
        return self.env | fast_waits(process_name, self.trigger)

    def messages(self):
        bodies = [json.loads(request.body) for request in self.accepted if request.body]
        assert all(list(body) == ["text"] for body in bodies), bodies
        return [body["text"] for body in bodies]

    def heartbeats(self):
        return len([request for request in self.accepted if not request.body])

    def wait(self, condition, what):
        self.trigger.touch()
        wait_until(condition, 60, what)
        self.trigger.unlink()

    def next_message(self):
        count = len(self.messages())
        self.wait(lambda: len(self.messages()) > count, "a message")
        return self.messages()[count]

    def wait_heartbeats(self, count):
        total = self.heartbeats() + count
        self.wait(lambda: self.heartbeats() >= total, "heartbeats")


@pytest.fixture
def receiver(tmp_path):
    with Receiver(tmp_path) as running:
        yield running


@pytest.fixture
def broker(tmp_path):
    running = Broker(tmp_path).start()
    (tmp_path / "site").mkdir()
    write_connector(tmp_path, "plant", "mqtt", host="127.0.0.1", port=running.port)
    for name in "ab":
        rule = f'stream {name.upper()} = In.from(plant, topic: "in/{name}").to(plant, topic: "out/{name}")'
        (tmp_path / f"site/{name}.vpl").write_text(rule)
    yield running
    running.stop()


def write_connector(folder, name, kind, **params):
    connector = {"name": name, "connector_type": kind, "params": params}
    (folder / f"site/{name}.json").write_text(json.dumps({"connectors": [connector]}))


def wait_conditions(api, expected):
    def found():
        conditions = api.get("conditions").json["conditions"]
        return {(c["pipeline"], c["type"]) for c in conditions if c["severity"] != "info"}

    wait_until(lambda: found() == expected, 60, f"the conditions {expected}")


def test_a_broker_outage_gives_one_message_and_one_recovery(tmp_path, broker, receiver):
    with RunProcess(tmp_path, "site", env=receiver.fast_env()) as site:
        receiver.wait_heartbeats(3)
        assert receiver.messages() == [] and not any("--notify" in line for line in site.lines)
        broker.process.terminate()
        wait_conditions(site.api, {("a", "connector_down"), ("b", "connector_down")})
        receiver.status = 503
        receiver.wait(lambda: len([request for request in receiver.requests if request.body]) >= 2, "a retry")
        heartbeats, receiver.status = receiver.heartbeats(), 200
        receiver.wait(receiver.messages, "a message")
        broker.start()
        wait_conditions(site.api, set())
        assert receiver.heartbeats() == heartbeats
        receiver.wait_heartbeats(12)
        failure, recovery = receiver.messages()
        sender = f"{socket.gethostname()} (perun at {site.url})"
        assert failure.startswith(f"{sender} is failing\n\nCritical: site/a, site/b: pipeline cannot reach")
        assert "\nFix: start the broker" in failure
        assert recovery.startswith(f"{sender} is healthy\n\nResolved: site/a, site/b: pipeline cannot reach")
        assert {request.path for request in receiver.requests} == {f"/{TOKEN}?chat_id=7", f"/{TOKEN}/ping"}
        assert site.terminate() == 0
    assert [line.split(" ", 1)[1] for line in site.lines if "--notify" in line] == [
        "warning: a request to the URL of --notify failed: HTTP status 503; check the URL and its service",
        "the URL of --notify works again",
    ]
    assert not any(TOKEN in line for line in site.lines)


def test_a_worker_that_keeps_crashing_between_checks_gives_a_message(tmp_path, broker, receiver):
    def count_events(kind):
        return len(site.api.get(f"events?kind={kind}").json["events"])

    def is_running():
        return {p["status"] for p in site.api.get("pipeline-groups/site").json["placements"]} == {"Running"}

    def restart(how):
        time.sleep(5)  # The coordinator itself reports a worker that fails within WORKER_STABLE_MS.
        count = count_events("worker_lost")
        os.kill(site.pid, signal.SIGSTOP)  # The restart must not overtake the coordinator's record of the loss.
        os.kill(site.worker_pid, how)
        wait_until(lambda: count_events("worker_lost") > count, 60, "the loss")
        os.kill(site.pid, signal.SIGCONT)
        wait_until(lambda: count_events("worker_recovered") > count, 60, "the restart")
        wait_until(is_running, 60, "the rules to run")
        wait_conditions(site.api, set())

    # A worker with state stays registered when it shuts down gracefully.
    (tmp_path / "site/c.vpl").write_text('stream C = In.from(plant, topic: "c").distinct(id).to(plant, topic: "out/c")')
    with RunProcess(tmp_path, "site", env=receiver.fast_env()) as site:
        for how in [signal.SIGINT] + [signal.SIGKILL] * 4:
            restart(how)
        receiver.wait_heartbeats(8)
        assert receiver.messages() == []
        restart(signal.SIGKILL)
        assert "worker keeps disconnecting" in receiver.next_message()


def test_a_site_with_keys_and_tls_is_checked_quietly_and_by_a_viewer(tmp_path, broker, receiver):
    create_ca(tmp_path)
    sign(tmp_path, "server", days=90)
    keys = [{"key": key, "name": role, "role": role} for role, key in KEYS.items()]
    (tmp_path / "keys.json").write_text(json.dumps({"keys": keys}))
    tls = ["--tls-cert", "server.crt", "--tls-key", "server.key", "--tls-ca-cert", "ca.crt"]
    with RunProcess(tmp_path, "site", "--api-keys", "keys.json", *tls, env=receiver.fast_env()) as site:
        client = ["--server", f"https://127.0.0.1:{site.port}", "--api-key", KEYS["viewer"], "--tls-ca-cert", "ca.crt"]
        client += ["--tls-client-cert", "client.crt", "--tls-client-key", "client.key"]
        before = (tmp_path / "site/.perun/audit.log").read_text(), len(site.lines)
        receiver.wait_heartbeats(3)
        os.kill(site.children()["perun-notify"], signal.SIGSTOP)
        argv = [binary(), "doctor", "--watch", *client]
        watcher = Process("doctor", argv, tmp_path, env=receiver.fast_env("perun"), cwd=tmp_path).start()
        with contextlib.ExitStack() as stack:
            stack.callback(watcher.stop)
            receiver.wait_heartbeats(3)
            assert receiver.messages() == []
            assert before == ((tmp_path / "site/.perun/audit.log").read_text(), len(site.lines))
            site.kill()
            assert "\n\nCritical: the health of the cluster cannot be checked\nCause: " in receiver.next_message()
            assert watcher.terminate() == 0 and len(watcher.lines) == 1


def test_a_joined_machine_reports_the_loss_and_the_return_of_the_quorum(tmp_path, broker, receiver):
    def wait_leader(exists):
        wait_until(lambda: (site.api.get("members").json["leader_id"] is not None) == exists, 60, "the leader")

    with GrownSite(tmp_path) as site:
        site.start_first()
        site.shell(site.invite)
        site.start_joined(2, **receiver.fast_env())
        site.start_joined(3)
        site.kill(1, 3)
        wait_leader(False)
        assert "Critical: the cluster has no leader" in receiver.next_message()
        site.start_first()
        wait_leader(True)
        wait_until(lambda: "worker is unreachable" in site.shell("perun doctor || true"), 60, "the loss of machine 3")
        wait_conditions(site.api, set())
        message = receiver.next_message()
        assert " is degraded\n" in message and "Resolved: the cluster has no leader" in message
        assert "Still a warning: coordinator 3: coordinator is not responding" in message
        assert "perun members remove" not in message and "perun delete" not in message
        receiver.wait_heartbeats(1)


def test_a_start_with_a_dead_broker_sends_no_heartbeat(tmp_path, broker, receiver):
    with RunProcess(tmp_path, "site") as site:
        assert site.terminate() == 0
    broker.process.terminate()
    with contextlib.ExitStack() as stack:
        site = stack.push(RunProcess(tmp_path, "site", env=receiver.fast_env()))
        site.start()  # The site is not ready while its rules wait for the broker.
        wait_conditions(site.api, {("a", "connector_down"), ("b", "connector_down")})
        assert " is failing" in receiver.next_message()
        done = perun(None, "doctor", "--server", site.url, "--heartbeat", "env:PERUN_HEARTBEAT", variables=receiver.env)
        assert "was not tested, because a critical finding" in done.stderr and receiver.heartbeats() == 0
        broker.start()
        receiver.wait_heartbeats(1)


def test_invalid_inputs_are_sent_once_per_rule_and_hide_no_other_cause(tmp_path, receiver):
    def publish():
        """Keeps the conditions present. The last input keeps the rule usable and advances its watermark."""
        lines = "\n".join([*payloads, '{"v": 1, "ts": NOW}', ""]).replace("NOW", str(next(seconds)))
        argv = ["mosquitto_pub", "-p", str(cluster.broker.port), "-q", "1", "-t", "in", "-l"]
        subprocess.run(argv, input=lines, text=True, check=True, timeout=60)

    def wait_severities(*expected):
        def severities():
            publish()
            return tuple(c["severity"] for c in cluster.api().get("conditions").json["conditions"] if c["count"])

        wait_until(lambda: severities() == expected, 60, f"the severities {expected}")

    def wait_message(text):
        receiver.wait(lambda: publish() or any(text in message for message in receiver.messages()), text)

    later, seconds = tmp_path / "later", itertools.count(1700009000)
    payloads = ['{"v": "unavailable", "ts": NOW}', "unavailable"]
    source = 'stream S = E.from(mq, topic: "in", time: ts, allowed_lateness: 0s, idle: null).where(v > 0).window(1s).aggregate(n: count())'
    with Cluster(coordinators=1, workers=1, env=rewindable_clock(later, -120)) as cluster:
        cluster.add_mqtt_connector()
        pipeline = {"name": "p", "source": source + '.to(mq, topic: "out")'}
        cluster.api().put("pipeline-groups/g?wait=9", {"pipelines": [pipeline]}).require_success()
        wait_severities("info", "info")
        later.touch()
        wait_severities("degraded", "degraded")
        argv = [binary(), "doctor", "--watch", "--server", cluster.peer_urls[0]]
        with contextlib.ExitStack() as stack:
            stack.callback(Process("doctor", argv, tmp_path, env=receiver.fast_env("perun")).start().stop)
            wait_message("Warning: g/p: ")
            payloads.clear()
            perun(None, "acknowledge", "g", "--server", cluster.peer_urls[0])
            receiver.wait_heartbeats(7)
            assert [message.count("g/p: ") for message in receiver.messages()] == [1]
            payloads += ['{"v": 1, "ts": 1700000000}'] * 100
            wait_message("Warning: g/p: events arrived after the watermark")
            payloads.append('{"v":' * 70 + "1" + "}" * 70)  # This is another cause of the same condition.
            wait_message("Cause: too_deep")
            payloads.clear()
            wait_message("Resolved: g/p: pipeline rejected inputs")


def test_the_absence_rule_of_the_guide_reports_a_site_that_never_had_an_input(tmp_path, broker):
    guide = (ROOT / "docs/operations/monitoring.md").read_text()
    (tmp_path / "site/silent.vpl").write_text(re.search(r"^table Sites[^`]*", guide, re.M)[0].replace("10m", "1s"))
    (tmp_path / "site/sites.csv").write_text("name\nplant\n")
    with Webhook(lambda request: 200) as chat:
        write_connector(tmp_path, "chat", "http", url=chat.url)
        with RunProcess(tmp_path, "site"):
            wait_until(lambda: chat.accepted, 60, "the alarm")
            subprocess.run(["mosquitto_pub", "-p", str(broker.port), "-t", "sensors/a", "-m", "{}"], check=True)
            wait_until(lambda: len(chat.accepted) >= 2, 60, "the end of the alarm")
    texts = [json.loads(request.body)["text"] for request in chat.accepted[:2]]
    assert texts == ["No sensor data: raised", "No sensor data: cleared"]


def test_a_hung_only_worker_gives_no_advice_to_add_another(receiver):
    with Cluster(coordinators=1, workers=1, broker=False) as cluster:
        cluster.deploy("g", {"count": "stream C = In.aggregate(n: count())", "filter": "stream F = In.where(n > 1)"})
        cluster.workers[0].process.signal(signal.SIGSTOP)
        wait_conditions(cluster.api(), {("count", "waiting_for_state"), ("filter", "not_running")})
        argv = ["doctor", "--server", cluster.peer_urls[0], "--notify", "env:PERUN_NOTIFY"]
        report = " ".join(perun(None, *argv, variables=receiver.env).stdout.split())
        cluster.workers[0].kill()
    (message,) = receiver.messages()
    assert "Fix: restart each worker" in message and not re.search(ADDS_CAPACITY, message), message
    assert "; only if there is none to restart, add one with: perun worker " in report


def test_recovery_from_lost_volumes_is_advised_everywhere_except_in_a_message(receiver):
    advice = "; only if half or more have lost their data, see 'perun coordinator recover --help'"
    with Cluster(coordinators=3, workers=0, broker=False) as cluster:
        for coordinator in cluster.coordinators:
            coordinator.kill()
        for coordinator in cluster.coordinators[1:]:
            shutil.rmtree(coordinator.data_dir)
        for coordinator in cluster.coordinators:
            coordinator.start()
        for coordinator in cluster.coordinators:
            coordinator.process.wait_line(advice, 60)
        survivor = cluster.coordinators[0]
        assert survivor.api.get("workers").json["error"].endswith(advice)
        assert survivor.api.delete("connectors/none").json["error"].endswith(advice)
        assert advice in perun(None, "doctor", "--server", survivor.url).stderr
        perun(None, "doctor", "--server", survivor.url, "--notify", "env:PERUN_NOTIFY", variables=receiver.env)
    (message,) = receiver.messages()
    assert "leader" in message and "recover" not in message


def test_destructive_advice_is_marked_as_the_last_resort():
    destructive = r"perun (rollback|release|reset-state|delete|members remove|invite --replace)|accept (the|its) loss"
    destructive += f"|perun coordinator recover|{ADDS_CAPACITY}"
    for table in ("common/model/conditions.def", "cli/monitor/findings.def"):
        joined = re.sub(r'"\s+"', "", (ROOT / table).read_text())
        for row in re.split(r"^X\(", joined, flags=re.M)[1:]:
            if re.search(r', INFO, (\w+, )?""', row):
                continue  # Information is never sent.
            for text in re.findall(r'"((?:[^"\\]|\\.)*)"', row):
                is_runbook_note = text.endswith(".")
                assert is_runbook_note or not re.search(destructive, text.split("; only if ")[0]), text


def test_a_test_message_hides_restricted_details_from_an_admin_key(tmp_path, broker, receiver):
    payload = "a-private-payload"
    (tmp_path / "site/hook.vpl").write_text('stream Hook = In.from(plant, topic: "in/hook").to(hook)')
    (tmp_path / "url").write_text(receiver.urls["PERUN_NOTIFY"] + "\n")
    with Webhook(lambda request: (400, {}, request.body.decode())) as sink:
        write_connector(tmp_path, "hook", "http", url=sink.url, reject_status="400")
        with RunProcess(tmp_path, "site", "--api-key", KEYS["admin"]) as site:

            def doctor(*argv, **variables):
                client = ["--server", site.url, "--api-key", KEYS["admin"]]
                return perun(None, "doctor", *client, *argv, variables=receiver.env | variables)

            assert "the URL is empty" in doctor("--notify", "").stderr
            assert doctor().returncode == 0 and receiver.requests == []
            assert doctor("--notify", f"file:{tmp_path}/url", "--heartbeat", "env:PERUN_HEARTBEAT").returncode == 0
            assert [text.split(") ")[1] for text in receiver.messages()] == ["is healthy"]
            assert receiver.heartbeats() == 1
            untrusted = doctor("--notify", "env:PERUN_NOTIFY", SSL_CERT_FILE="/dev/null")
            assert untrusted.returncode == 1 and "certificate" in untrusted.stderr and len(receiver.requests) == 2
            device = new_client("device")
            device.connect("127.0.0.1", broker.port)
            device.publish("in/hook", json.dumps({"note": payload}), 1)
            wait_until(lambda: payload in doctor().stdout, 60, "the sink's response")
            assert doctor("--notify", "env:PERUN_NOTIFY").returncode == 1
            assert "site/hook" in receiver.messages()[1] and payload not in receiver.messages()[1]


def test_a_device_cannot_put_a_mention_or_a_link_into_a_message(tmp_path, broker, receiver):
    topics = {
        "<!channel> <users/all> <@U1> @all": "‹!channel> ‹users/all> ‹[@]U1> [@]all",
        "<https://a.example|Sign in>": "‹https[:]//a[.]example|Sign in>",
        "[Sign in](//1) @(//1) &commat;all ~lobby": "[Sign in] (//1) [@] (//1) [&]commat;all [~]lobby",
        "oven7/v1.2 www.1a.e%78ample пример.рф": "oven7/v1.2 www[.]1a.e%78ample пример[.]рф",
    }
    for n in range(len(topics)):
        (tmp_path / f"site/r{n}.vpl").write_text(f'stream S = In.from(plant, topic: "{n}/#").where(v > 1)')
    with RunProcess(tmp_path, "site") as site:
        device = new_client("device")
        device.connect("127.0.0.1", broker.port)

        def are_all_degraded():
            for n, topic in enumerate(topics):
                device.publish(f"{n}/{topic}", "not JSON")
                device.publish(f"{n}/valid", '{"v": 1}')
            conditions = site.api.get("conditions").json["conditions"]
            return sum(c["type"] == "inputs_rejected" and c["severity"] != "info" for c in conditions) == len(topics)

        wait_until(are_all_degraded, 120, "the findings")
        perun(None, "doctor", "--server", site.url, "--notify", "env:PERUN_NOTIFY", variables=receiver.env)
    (message,) = receiver.messages()
    for n, shown in enumerate(topics.values()):
        assert f" {n}/{shown}" in message and f"perun trace site/r{n}" in message


def test_a_message_leaves_the_names_of_the_users_own_setup_intact(tmp_path, receiver):
    source = 'connector hook = http(url: "http://127.0.0.1:1", token: "file:mes.token")\nstream S = timer(1h).to(hook)'
    with Cluster(coordinators=1, workers=1, broker=False, worker_flags=["--secrets-dir", tmp_path]) as cluster:
        cluster.api().put("pipeline-groups/g", {"pipelines": [{"name": "p", "source": source}]}).require_success()
        wait_conditions(cluster.api(), {("p", "not_running")})
        perun(None, "doctor", "--server", cluster.peer_urls[0], "--notify", "env:PERUN_NOTIFY", variables=receiver.env)
    assert "there is no file mes.token in" in receiver.messages()[0]


def test_a_ping_that_healthchecks_ignores_is_a_failure(tmp_path):
    answer = "OK"
    with Webhook(lambda request: (200, {}, answer)) as service:
        with RunProcess(tmp_path, "-c", "stream Beat = timer(1h)") as site:
            argv = ["doctor", "--server", site.url, "--heartbeat", service.url]
            assert "accepted the request" in perun(None, *argv).stderr
            for answer in "OK (rate limited)\n", "OK (not found)":
                done = perun(None, *argv)
                assert done.returncode == 1 and answer.strip() in done.stderr and "accepted" not in done.stderr
            with contextlib.ExitStack() as stack:
                watcher = Process("doctor", [binary(), *argv, "--watch"], tmp_path, env=fast_waits("perun", tmp_path))
                stack.callback(watcher.start().stop)
                watcher.wait_line("the service ignored it", 60)
                answer = "OK"
                watcher.wait_line("the URL of --heartbeat works again", 60)


def test_a_receiver_that_never_responds_does_not_delay_the_stop(tmp_path, broker):
    released = threading.Event()
    with Webhook(lambda request: released.wait() and 200) as silent:
        env = fast_waits("perun-notify", tmp_path)
        with RunProcess(tmp_path, "site", "--heartbeat", silent.url, "--notify", "", env=env) as site:
            wait_until(lambda: silent.requests, 60, "the heartbeat")
            assert site.terminate() == 0 and not any("--heartbeat" in line for line in site.lines)
        released.set()


@pytest.mark.parametrize("command", [("run", "-c", "stream Beat = timer(1h)"), ("doctor", "--watch")])
@pytest.mark.parametrize("flag", ["--notify", "--heartbeat"])
def test_an_unusable_url_is_a_usage_error(tmp_path, command, flag):
    (tmp_path / "empty").touch()
    state = ["--state-dir", str(tmp_path / "state"), "--port", str(free_port(2))] if command[0] == "run" else []
    for value, error in {
        f"chat.example/{TOKEN}": f"the URL of {flag} must begin with http:// or https://",
        f"https://chat.example:0/{TOKEN}": f"the URL of {flag} must have a port",
        "env:INVALID": f"the URL of {flag} must begin with",
        "env:UNSET": f"{flag} names the environment variable UNSET, which is not set",
        f"env:https://chat.example/{TOKEN}": "which is not set",
        f"file:https://chat.example/{TOKEN}": f"{flag} cannot use the file",
        f"file:{tmp_path}/missing": f"{flag} cannot use the file {tmp_path}/missing",
        f"file:{tmp_path}/empty": "it is empty",
    }.items():
        done = perun(None, *command, *state, flag, value, variables={"INVALID": TOKEN})
        assert done.returncode == 2 and error in done.stderr and TOKEN not in done.stdout + done.stderr, done
    assert not (tmp_path / "state").exists()
