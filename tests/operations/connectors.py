"""The sources and sinks that a rule can use. servers.py runs their real servers."""
import collections

# The server behind each connector.
SERVER_OF = {"mq": "broker", "far": "remote", "js": "jetstream", "db": "postgres", "web": "webhook", "bulk": "webhook"}

# `topic` has the placeholders {group} and {shard}. `wildcard` matches any shard.
Source = collections.namedtuple("Source", "connector topic wildcard")
SOURCES = {
    "mqtt": Source("mq", "in/{group}/{shard}", "+"),
    "jetstream": Source("js", "in.{group}.{shard}", "*"),
}

# When a sink must be exactly once. An ALWAYS sink makes its pipeline stateful.
ALWAYS, IF_STATEFUL, NEVER = range(3)
# `operators` is VPL that sends {payload} to the address that a reader reports as the topic out/{rule}/{sink}. The
# payload is an object with the field `result`, which has the value {result}.
Sink = collections.namedtuple("Sink", "connector is_exact operators")
SINKS = {
    "qos1": Sink("mq", NEVER, '.to(mq, topic: "out/{rule}/{sink}", qos: 1, payload: {payload})'),
    "qos2": Sink("mq", ALWAYS, '.to(mq, topic: "out/{rule}/{sink}", qos: 2, payload: {payload})'),
    "remote_qos1": Sink("far", NEVER, '.to(far, topic: "out/{rule}/{sink}", qos: 1, payload: {payload})'),
    "remote_qos2": Sink("far", ALWAYS, '.to(far, topic: "out/{rule}/{sink}", qos: 2, payload: {payload})'),
    "jetstream": Sink("js", IF_STATEFUL, '.to(js, topic: "out.{rule}.{sink}", payload: {payload})'),
    "http": Sink("web", NEVER, '.to(web, path: "/out/{rule}/{sink}", key: k, payload: {payload})'),
    "http_batch": Sink("bulk", NEVER, '.to(bulk, path: "/out/{rule}/{sink}", payload: {payload})'),
    # This sink replaces the event, so it must be the last.
    "postgres": Sink("db", ALWAYS, '.emit(address: "out/{rule}/{sink}", result: {result}).to(db, table: "results")'),
}

LOGIN = {"username": "perun", "password": "first-password"}  # The initial login at each broker.
# The parameters of each connector type. The test runs JetStream without a login.
PASSWORD_PARAM = {"mqtt": "password", "postgres": "password", "http": "token"}
TIMEOUT_PARAM = {"mqtt": "response_timeout_ms", "postgres": "timeout_ms", "http": "timeout_ms", "nats": "timeout_ms"}
# The mistakes that a check must find. It cannot try a token, because that would need a request to the webhook.
WRONG_PORT, WRONG_PASSWORD = {"port": "1"}, {"password": "mistyped"}
SINK_MISTAKES = {
    "mqtt": [WRONG_PORT, WRONG_PASSWORD],
    "postgres": [WRONG_PORT, WRONG_PASSWORD, {"database": "mistyped"}],
    "http": [{"url": "http://127.0.0.1:1"}],
}


def with_params(connector, params):
    return {**connector, "params": {**connector["params"], **params}}


def declaration(connector):
    """Returns VPL that hides the cluster's connector of the same name."""
    values = {key: value if value.isdigit() else f'"{value}"' for key, value in connector["params"].items()}
    arguments = ", ".join(f"{key}: {value}" for key, value in values.items())
    return f"connector {connector['name']} = {connector['connector_type']}({arguments})\n"


def server_of(sink):
    return SERVER_OF[SINKS[sink].connector]


def connectors_of(rule):
    return {SOURCES[rule.source].connector, *(SINKS[sink].connector for sink in rule.sinks)}


def servers_of(rule):
    return {SERVER_OF[connector] for connector in connectors_of(rule)}


def input_topic(rule, shard):
    return SOURCES[rule.source].topic.format(group=rule.group, shard=shard)


def input_filter(rule):
    return input_topic(rule, SOURCES[rule.source].wildcard if rule.shards > 1 or rule.is_wide else 0)


def shard_filters(rule):
    return [input_topic(rule, shard) for shard in range(rule.shards)] if rule.shards > 1 else []
