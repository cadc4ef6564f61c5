"""Probes emulated brokers, and verifies that what `perun check --server` then promises holds through a worker crash.

With PERUN_BROKER, only the test of that broker itself runs. See tests/brokers."""
import collections
import dataclasses
import itertools
import json
import re
import ssl

import pytest

from tests.harness.broker import Broker, kind
from tests.harness.broker_emulator import DISCONNECT, PROFILES, PUBLISH, PUBREL, Emulator, Rules
from tests.harness.certificates import ADDRESS, create_ca, sign
from tests.harness.cli import perun
from tests.harness.cluster import Cluster
from tests.harness.load import new_client
from tests.harness.process import wait_until
from tests.harness.site import Site
from tests.harness.stateful import wait_moved, pair

EXACT, REPEATS, LOSES = "exactly once", "at least once", "best effort"
COUNTER = (
    'stream S = E.from(mq, topic: "{0}/in").aggregate(seq: last(seq), n: count()).to(mq, topic: "{0}/out", qos: 2)'
)
NUMBERS = itertools.count()
emulated = pytest.mark.skipif(kind() != "mosquitto", reason="the emulator needs mosquitto")


@pytest.fixture(scope="module")
def cluster():
    with Cluster(coordinators=1, workers=2, worker_flags=["--no-broker-stats"]) as cluster:
        yield cluster


class EmulatedSite(Site):
    """The connector `mq` leads through the emulator. The test's own client connects to the broker directly."""

    def __init__(self, cluster, rules, tls=None, **params):
        self.root = f"site{next(NUMBERS)}"
        super().__init__(cluster, f"{self.root}/out")
        self.program, self.outputs = COUNTER.format(self.root), self.results["out"]
        self.emulator = self.enter_context(Emulator(cluster.broker.port, rules, tls=tls))
        cluster.add_mqtt_connector(port=str(self.emulator.port), **params)
        self.callback(self.undeploy)

    def undeploy(self):
        self.api.delete("pipeline-groups/g?discard_backlog=true")  # A failed pipeline cannot report its backlog.
        self.api.delete("connectors/mq").require_success()
        self.cluster.wait_workers_ready()

    def probe(self, *flags):
        return json.loads(perun(self.cluster, "probe", "mq", "-o", "json", *flags).stdout)["broker"]

    def promise(self):
        flags = "--server", self.cluster.peer_urls[0], "-o", "json"
        return json.loads(perun(None, "check", *flags, "-", stdin=self.program).stdout)["paths"][0]

    def run(self, program=None):
        """Deploys the pipeline g/p, and returns the warnings."""
        response = self.put_group({"p": program or self.program})
        response.require_success()
        self.wait_group()
        return [diagnostic["message"] for diagnostic in response.json["diagnostics"]]

    def run_shared(self):
        """Deploys g/p on a shared feed, so that its outputs use a connection without subscriptions."""
        self.put_group({"p": {"source": self.program, "feed": "shared"}}).require_success()
        self.wait_group()

    def send_numbers(self, numbers, topic="in"):
        for seq in numbers:
            self.send(f"{self.root}/{topic}", {"seq": seq})

    def wait_for(self, numbers):
        wait_until(lambda: set(numbers) <= {result["seq"] for result in self.outputs}, 60, f"the results {numbers}")

    def crash_with_unacknowledged(self, numbers):
        """Kills the primary after it has processed inputs whose acknowledgements and outputs are lost."""
        primary, _ = pair(self.cluster)
        before = primary.metric("perun_pipeline_events_in_total")
        self.emulator.mute()
        self.send_numbers(numbers)
        wait_until(lambda: primary.metric("perun_pipeline_events_in_total") > before, 30, "an input")
        primary.kill()
        self.emulator.cut()
        wait_moved(self.cluster, primary.id)
        primary.start()

    def cause_of(self, condition):
        def find():
            found = self.api.get("conditions").json["conditions"]
            return [c["cause"] for c in found if c["type"] == condition and "redelivered" not in c["problem"]]

        return wait_until(find, 30, condition)[0]


def check_promise(site, guarantee):
    path = site.promise()
    assert path["guarantee"] == guarantee and "not_verified" not in path, path
    warnings = site.run()
    assert len(warnings) == (guarantee != EXACT) and all(guarantee in warning for warning in warnings), warnings
    site.send_numbers(range(10))
    site.wait_for(range(10))
    site.crash_with_unacknowledged(range(10, 20))
    site.send_numbers(range(20, 25))
    site.wait_for(range(25))
    if guarantee == EXACT:
        assert [(result["seq"], result["n"]) for result in site.outputs] == [(seq, seq + 1) for seq in range(25)]
    else:
        assert site.cause_of("guarantee_weakened").startswith("connector mq: ")


@emulated
@pytest.mark.parametrize(
    "profile, traits, guarantee",
    [
        ("aws_iot", {"no_qos_2", "reorders"}, REPEATS),
        ("event_grid", {"no_qos_2", "one_connection"}, LOSES),
        ("flashmq", {"omits_dup"}, EXACT),
        ("hivemq", set(), EXACT),
        ("mochi", {"reorders"}, REPEATS),
        ("vernemq", {"repeats_qos_2"}, REPEATS),
    ],
)
def test_promise_holds_on_an_emulated_broker(cluster, profile, traits, guarantee):
    with EmulatedSite(cluster, PROFILES[profile]) as site:
        assert set(site.probe()["traits"]) == traits
        check_promise(site, guarantee)


@emulated
@pytest.mark.parametrize(
    "profile, traits, guarantee",
    [("aedes", {"hides_redelivery"}, REPEATS), ("aedes_0_51", {"hides_redelivery", "stalls_qos_2"}, LOSES)],
)
def test_rising_packet_ids_and_unknown_releases_do_not_pass_the_probe(cluster, profile, traits, guarantee):
    with EmulatedSite(cluster, PROFILES[profile]) as site:
        assert set(site.probe()["traits"]) == traits
        assert site.promise()["guarantee"] == guarantee


@emulated
def test_probed_broker_with_qos_2_gets_no_evicting_connection(cluster):
    with EmulatedSite(cluster, PROFILES["moquette"]) as site:
        assert set(site.probe()["traits"]) == {"no_redelivery", "stalls_qos_2"}
        site.run(site.program.replace("qos: 2", "qos: 1"))
        site.emulator.mute()
        site.emulator.cut()

        def connections():
            return sum("probe" not in client_id and version == 4 for client_id, version in site.emulator.connects)

        wait_until(lambda: connections() >= 2, 30, "the reconnect")
        site.send_numbers([1])
        site.wait_for([1])
        assert connections() == 2


@emulated
def test_results_continue_once_each_although_open_pubrecs_are_repeated(cluster):
    with EmulatedSite(cluster, Rules(repeats_pubrecs=True)) as site:
        site.run()
        site.send_numbers([0])
        site.wait_for([0])
        site.emulator.mute(at=PUBREL)
        site.send_numbers([1])
        wait_until(lambda: any(link.is_mute for link in list(site.emulator.links)), 30, "a lost PUBREL")
        site.emulator.cut()
        site.send_numbers([2, 3])
        site.wait_for(range(4))
        assert [result["n"] for result in site.outputs] == [1, 2, 3, 4] and site.emulator.counts["repeated PUBREC"]


@emulated
@pytest.mark.parametrize("version, is_probed", [("5", False), ("3.1.1", True), ("3.1.1", False)])
def test_outputs_of_a_session_that_is_reported_as_absent_are_released(cluster, version, is_probed):
    with EmulatedSite(cluster, Rules(hides_sessions=True), version=version) as site:
        assert not is_probed or site.probe()["verified"]
        site.run_shared()
        numbers = iter(range(100))
        for kills in (False, True):
            lost = next(numbers)
            primary, _ = pair(cluster)
            site.emulator.mute(at=PUBREL)
            site.send_numbers([lost])
            wait_until(lambda: any(link.is_mute for link in list(site.emulator.links)), 30, "a lost PUBREL")
            if kills:
                primary.kill()
            site.emulator.cut()
            if kills:
                wait_moved(cluster, primary.id)
                primary.start()
            site.emulator.mute(at=DISCONNECT)
            site.send_numbers([next(numbers)])
            site.wait_for([lost, lost + 1])
        site.send_numbers(numbers)
        site.wait_for(range(100))
        assert sorted((result["seq"], result["n"]) for result in site.outputs) == [(seq, seq + 1) for seq in range(100)]


@emulated
@pytest.mark.parametrize(
    "rules, is_probed",
    [(Rules(releases_unknown_ids=False), True), (Rules(releases_unknown_ids=False, downgrades_qos_2=True), False)],
    ids=["stalls_qos_2", "old RabbitMQ"],
)
def test_absent_session_gets_no_release_that_the_broker_cannot_handle(cluster, rules, is_probed):
    with EmulatedSite(cluster, dataclasses.replace(rules, hides_sessions=True), version="3.1.1") as site:
        assert not is_probed or "stalls_qos_2" in site.probe()["traits"]
        site.emulator.counts.clear()
        site.run_shared()
        for seq in range(2):
            site.send_numbers([seq])
            site.wait_for([seq])
            site.emulator.mute()
            site.emulator.cut()
        assert site.emulator.counts["unknown release"] == 0


@emulated
def test_shared_feed_publishes_with_qos_1_if_the_probe_found_no_qos_2(cluster):
    with EmulatedSite(cluster, Rules(max_qos=1), version="3.1.1") as site:
        assert "no_qos_2" in site.probe()["traits"]
        site.run_shared()
        site.send_numbers(range(3))
        wait_until(lambda: len(site.outputs) == 3 or site.emulator.counts["QoS too high"], 30, "the results")
        assert site.emulator.counts["QoS too high"] == 0
        assert "QoS 2" in site.cause_of("guarantee_weakened")


@emulated
def test_probe_repeats_a_connect_that_a_busy_broker_refuses(cluster):
    with EmulatedSite(cluster, Rules()) as site:
        refuses = itertools.cycle([True, False])
        site.emulator.is_busy = lambda link: next(refuses)
        result = site.probe()
        assert result["verified"] and result["traits"] == {} and site.emulator.counts["busy"] >= 5


@emulated
def test_widened_filter_takes_effect_once_the_broker_is_no_longer_busy(cluster):
    with EmulatedSite(cluster, Rules()) as site:
        site.program = site.program.replace("/in", "/in/a")
        site.run_shared()
        site.emulator.is_busy = lambda link: link.client_id.endswith("-probe")
        wider = {"source": site.program.replace("/in/a", "/in/+"), "feed": "shared"}
        site.put_group({"p": wider}, "wait=0").require_success()
        wait_until(lambda: site.emulator.counts["busy"] > 10 or "refused" in str(site.placement("p")["error"]), 30)
        site.emulator.is_busy = lambda link: False
        site.wait_group()
        site.send_numbers([1], "in/b")
        site.wait_for([1])


@emulated
@pytest.mark.parametrize("client", ["native", "paho"])
@pytest.mark.parametrize(
    "share, params, expected",
    [("", {}, 259200), (', share: "s"', {}, 3600), (', share: "s"', {"session_expiry": 9000}, 9000)],
)
def test_default_session_expiry_depends_on_the_subscription(cluster, client, share, params, expected):
    with EmulatedSite(cluster, Rules(), client=client, **params) as site:
        site.run(f'stream S = E.from(mq, topic: "{site.root}/in"{share}).to(mq, topic: "{site.root}/out")')
        assert [expiry for name, expiry in site.emulator.expiries.copy().items() if "probe" not in name] == [expected]
        assert ("session_expiry" in site.api.get("connectors/mq").json["params"]) == bool(params)


@emulated
@pytest.mark.parametrize("params, is_reported", [({}, False), ({"session_expiry": 9000}, True)])
def test_cap_of_two_hours_is_reported_only_below_a_stated_session_expiry(cluster, params, is_reported):
    with EmulatedSite(cluster, Rules(session_expiry=7200), **params) as site:
        site.run()
        broker = site.api.get("connectors?brokers=true").json["connectors"][0]["broker"]
        assert ("short_sessions" in broker["traits"]) == is_reported


@emulated
@pytest.mark.parametrize("qos", [1, 2])
def test_repeated_acknowledgement_confirms_no_other_output(cluster, qos):
    with EmulatedSite(cluster, Rules(repeats_acks=True)) as site:
        result = site.probe()
        assert result["verified"] and result["traits"] == {}
        site.run(site.program.replace("qos: 2", f"qos: {qos}"))
        for seq in range(3):
            site.send_numbers([seq])
            site.wait_for([seq])
        assert sum("probe" not in client_id for client_id, _ in site.emulator.connects) == 1
        site.emulator.mute(at=PUBLISH)
        site.send_numbers([3])
        wait_until(lambda: any(link.is_mute for link in list(site.emulator.links)), 30, "a lost output")
        site.emulator.cut()
        site.send_numbers([4])
        site.wait_for([4])
        assert list(dict.fromkeys(result["n"] for result in site.outputs)) == [1, 2, 3, 4, 5]


@pytest.mark.parametrize("version", ["5", "3.1.1"])
def test_promise_holds_on_the_real_broker(cluster, version):
    with EmulatedSite(cluster, Rules(), version=version) as site:
        result = site.probe()
        assert result["verified"] and ("no_qos_2" not in result["traits"]) == cluster.broker.has_qos_2
        assert ("exception" in site.promise()) == (kind() == "rabbitmq")
        check_promise(site, EXACT if cluster.broker.has_qos_2 else REPEATS)


@emulated
def test_probe_reaches_a_running_pipeline_and_identical_messages_all_count(cluster):
    with EmulatedSite(cluster, PROFILES["flashmq"]) as site:
        assert "not verified" in site.run()[0] and site.promise()["not_verified"] == "mq"
        site.send_numbers([0] * 5)
        wait_until(lambda: "mq: the broker of this connector is not verified" in perun(cluster, "doctor").stdout)
        site.probe()
        assert "not verified" not in perun(cluster, "doctor").stdout
        wait_until(lambda: len(site.outputs) == 5, 30, "the results")
        site.emulator.mute()
        site.send_numbers([0] * 5)
        site.emulator.cut()
        site.send_numbers([0] * 5)
        wait_until(lambda: len(site.outputs) >= 15, 30, "the results")
        site.crash_with_unacknowledged([0] * 5)
        site.send_numbers([0] * 4 + [1])
        site.wait_for([1])
        assert [result["n"] for result in site.outputs] == list(range(1, 26))


@emulated
def test_new_message_with_a_reused_id_is_not_dropped(cluster):
    with EmulatedSite(cluster, Rules(marks_redeliveries=False, restarts_ids=True)) as site:
        assert set(site.probe()["traits"]) == {"renumbers", "hides_redelivery"}
        assert site.promise()["guarantee"] == REPEATS
        site.run()
        site.send_numbers([0])
        site.wait_for([0])
        site.emulator.mute()
        site.emulator.cut()
        site.send_numbers([0, 1])
        site.wait_for([1])
        assert site.outputs[-1]["n"] >= 3


@emulated
def test_promise_names_identical_messages_if_the_broker_renumbers(cluster):
    with EmulatedSite(cluster, Rules(restarts_ids=True)) as site:
        assert set(site.probe()["traits"]) == {"renumbers"}
        assert site.promise()["guarantee"] == REPEATS and "identical" in site.promise()["exception"]


@emulated
@pytest.mark.parametrize("client", ["native", "paho"])
def test_probe_messages_are_not_events(cluster, client):
    with EmulatedSite(cluster, Rules(), client=client) as site:
        site.run(site.program.replace("/in", "/in/#"))
        assert site.probe("--topic", f"{site.root}/in/probe")["verified"]
        site.send_numbers([7], "in/device")
        site.wait_for([7])
        owner = cluster.worker(cluster.placements()["g/p"][0])
        assert [result["n"] for result in site.outputs] == [1]
        assert wait_until(lambda: owner.metric("perun_pipeline_events_in_total")) == 1


@emulated
@pytest.mark.parametrize("rules", [Rules(keeps_sessions=False), Rules(session_expiry=1), Rules(max_qos=0)])
def test_broker_that_can_lose_inputs_gets_no_promise(cluster, rules):
    with EmulatedSite(cluster, rules) as site:
        assert site.probe()["verified"] and site.promise()["guarantee"] == LOSES


@emulated
def test_connack_limits_the_promise_and_nothing_outlives_a_change_of_broker(cluster):
    with EmulatedSite(cluster, Rules(max_qos=1, session_expiry=600)) as site:
        site.run(site.program.replace("qos: 2", "qos: 1"))
        assert (site.promise()["guarantee"], site.promise()["not_verified"]) == (REPEATS, "mq")
        assert "short_sessions" in site.api.get("connectors?brokers=true").json["connectors"][0]["broker"]["traits"]
        assert site.probe()["limits"] == {"qos": 1, "receive_maximum": 1000, "session_expiry": 600}

        def change(port, **params):
            spec = {"connector_type": "mqtt", "params": {"host": "127.0.0.1", "port": port, **params}}
            site.api.put("connectors/mq?wait=9", spec).require_success()
            return site.promise()["guarantee"], site.promise().get("not_verified")

        assert change(site.emulator.port, inflight=50) == (REPEATS, None)
        assert change(cluster.broker.port) == (EXACT, "mq")


@emulated
def test_probe_uses_the_chosen_topic_and_a_refused_output_names_its_topic(cluster):
    (cluster.folder / "acl").write_text("topic allowed/#\n")
    broker = Broker(
        cluster.folder, extra=f"acl_file {cluster.folder}/acl\nmax_inflight_messages 1", name="locked"
    ).start()
    with EmulatedSite(cluster, Rules()) as site:
        site.callback(broker.stop)
        site.emulator.broker_port = broker.port
        refused = perun(cluster, "probe", "mq")
        assert refused.returncode == 1 and "not verified on topic perun/probe: not authorized" in refused.stdout
        assert "wildcards" in perun(cluster, "probe", "mq", "--topic", "allowed/#").stderr
        assert site.probe("--topic", "allowed/probe")["traits"] == {}
        assert not site.probe("--topic", "other")["verified"] and "not_verified" not in site.promise()
        assert site.probe()["topic"] == "allowed/probe"
        for client_id in {client_id for client_id, _ in site.emulator.connects}:
            client, sessions = new_client(client_id, clean=False), []
            client.on_connect = lambda _client, _data, flags, _code: sessions.append(flags["session present"])
            client.connect("127.0.0.1", broker.port)
            assert wait_until(lambda: client.loop(0.1) == 0 and sessions) == [0]
        site.run('stream S = timer(100ms).to(mq, topic: "denied/here")')
        assert site.cause_of("outputs_rejected") == "connector mq: not authorized (topic denied/here)"


@emulated
@pytest.mark.parametrize("client", ["native", "paho"])
def test_many_filters_are_split_into_requests(cluster, client):
    def program(*filters):
        rule = 'stream S{0} = E{0}.from(mq, topic: "{1}/{2}").to(mq, topic: "{1}/out")\n'
        return "".join(rule.format(at, site.root, topic) for at, topic in enumerate(filters))

    with EmulatedSite(cluster, Rules(filters_per_request=8), client=client) as site:
        rounds = ["a"] * 17, ["b"] * 17, ["b"]
        for number, prefixes in enumerate(rounds):
            topics = [f"{prefix}/{at}" for at, prefix in enumerate(prefixes)]
            site.run(program(*topics) if len(topics) > 1 else program("b/+"))
            numbers = range(100 * number, 100 * number + len(topics))
            for seq, topic in zip(numbers, topics):
                site.send_numbers([seq], topic)
            site.wait_for(numbers)
        assert set(collections.Counter(result["seq"] for result in site.outputs).values()) == {1}
        # Only the exchange of overlapping filters cannot be split, and the native client tries it once.
        assert site.emulator.counts["too many filters"] == (client == "native")


@emulated
@pytest.mark.parametrize("version", ["5", "3.1.1"])
def test_broker_with_one_connection_per_user_gets_no_promise(cluster, version):
    broker = Broker(cluster.folder, extra="use_username_as_clientid true", name=f"single{version}").start()
    with EmulatedSite(cluster, Rules(), username="plant", version=version) as site:
        site.callback(broker.stop)
        site.emulator.broker_port = broker.port
        assert set(site.probe()["traits"]) == {"one_connection"}
        assert "use_username_as_clientid" in site.run()[0]
        for _ in range(3):  # The running pipeline now competes for the connection.
            output = perun(cluster, "probe", "mq").stdout
            assert "only one connection per user" in output and EXACT not in output, output
        assert site.promise()["guarantee"] == LOSES


@emulated
def test_every_connection_has_the_prefix_and_describe_lists_the_ids(cluster):
    def described():
        return set(re.findall(r"- (plant7-\S+)", perun(cluster, "describe", "g/p").stdout))

    with EmulatedSite(cluster, Rules(client_id_prefix="plant7-"), client_id="plant7") as site:
        assert site.probe()["verified"]
        assert site.api.post("connectors/mq/sample", {"topic": "none", "seconds": 1}).json["ok"]
        site.emulator.connects.clear()
        site.put_group({"p": {"source": site.program.replace("qos: 2", "qos: 1"), "feed": "shared"}}).require_success()
        site.send_numbers([0])
        site.wait_for([0])
        assert site.emulator.counts["client id refused"] == 0
        connected = {link.client_id for link in list(site.emulator.links) if link.is_persistent}
        assert len(connected) == 2 and described() == connected

        site.emulator.rules = Rules(client_id_prefix="other")
        site.emulator.mute()
        site.emulator.cut()
        wait_until(lambda: "not authorized (client id plant7-" in perun(cluster, "describe", "g/p").stdout)
        site.emulator.rules = Rules()


@emulated
def test_edit_loses_nothing_if_the_broker_refuses_a_long_exchange(cluster):
    rule = 'stream S{0} = E{0}.from(mq, topic: "{1}/{2}").to(mq, topic: "{1}/out")\n'
    with EmulatedSite(cluster, Rules(filters_per_request=8, refuses_long_subscribe=True)) as site:
        site.run("".join(rule.format(at, site.root, f"{at}/a") for at in range(17)))
        numbers = itertools.count()
        site.emulator.before_subscribe = lambda: site.send_numbers([next(numbers)], "16/a")
        site.run("".join(rule.format(at, site.root, f"{at}/+") for at in range(17)))
        sent = next(numbers)
        assert sent > 0
        site.wait_for(range(sent))


@emulated
@pytest.mark.parametrize("client", ["native", "paho"])
def test_alpn_is_offered(cluster, tmp_path, client):
    create_ca(tmp_path)
    sign(tmp_path, "broker", ADDRESS)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(tmp_path / "broker.crt", tmp_path / "broker.key")
    tls.set_alpn_protocols(["x-amzn-mqtt-ca"])
    with EmulatedSite(
        cluster, Rules(), tls, alpn="x-amzn-mqtt-ca", ca_file=str(tmp_path / "ca.crt"), client=client
    ) as site:
        assert site.probe()["verified"]
        site.run()
        assert site.emulator.protocols == {"x-amzn-mqtt-ca"}


@emulated
@pytest.mark.parametrize("client", ["native", "paho"])
def test_broker_that_ignores_mqtt_5_gets_3_1_1(cluster, client):
    with EmulatedSite(cluster, PROFILES["amqtt"], client=client, response_timeout_ms="2000") as site:
        if client == "native":
            assert set(site.probe()["traits"]) == {"ignores_mqtt_5"}
            check_promise(site, EXACT)
        else:
            site.run()
            site.send_numbers([0])
            site.wait_for([0])


@emulated
def test_frozen_broker_causes_no_downgrade(cluster):
    with EmulatedSite(cluster, Rules(), response_timeout_ms="300") as site:
        cluster.broker.process.freeze()
        try:
            site.put_group({"p": site.program}, "wait=0")
            wait_until(lambda: [version for _, version in site.emulator.connects].count(4) >= 3, 30, "comparisons")
        finally:
            cluster.broker.process.thaw()
        cluster.wait_running()
        assert {version for client_id, version in site.emulator.connects if "probe" not in client_id} == {5}
