"""Compares the outputs of a rule with the results of its model, as strictly as `perun check` promises."""
import collections
import copy
import json
import subprocess

from tests.harness.cluster import binary
from tests.operations.alarms import ALARMS, EXACT, Transitions
from tests.operations.connectors import ALWAYS, IF_STATEFUL, SINKS, server_of, shard_filters
from tests.operations.rules import KINDS, LATENESS_MS, RETAINED, incomplete, program, streams_of

EXACTLY_ONCE, AT_LEAST_ONCE = "exactly once", "at least once"
HOSTILE_KEYS = 10**6  # The keys from this number on belong to a hostile device. Their results have no model.


def has_feed(rule):
    """True unless the rule must be direct."""
    connectors = {SINKS[sink].connector for sink in rule.sinks}
    needs_queues = len(connectors) > 1 or (rule.source == "mqtt" and connectors != {"mq"})
    return needs_queues or KINDS[rule.kind].has_state or any(SINKS[sink].is_exact == ALWAYS for sink in rule.sinks)


def read_promises(rule, connectors, folder):
    """Returns the guarantee that `perun check` prints for each sink. Fails if a guarantee is weaker than it must be,
    because that would also weaken the test."""
    source, definitions = folder / f"{rule.name}.vpl", folder / "connectors.json"
    source.write_text(program(rule))
    definitions.write_text(json.dumps({"connectors": connectors}))
    argv = [binary(), "check", source, "-o", "json", "--for", "deploy", "--connectors", definitions]
    if rule.shards > 1:
        argv += ["--shards", ",".join(shard_filters(rule))]
    checked = subprocess.run(argv, capture_output=True, text=True, timeout=60, check=False)
    assert checked.returncode == 0, f"perun check rejects {source}: {checked.stdout}{checked.stderr}"

    promises = {}
    for sink in rule.sinks:
        connector, is_exact, _ = SINKS[sink]
        paths = [path for path in json.loads(checked.stdout)["paths"] if path["sink"].startswith(f"{connector}:")]
        paths = [path for path in paths if connector not in ("mq", "far") or path["sink"].endswith(f"/{sink}")]
        assert len(paths) >= len(streams_of(rule)), f"perun check omits paths from {rule.name} to {sink}"
        must_be_exact = is_exact == ALWAYS or (is_exact == IF_STATEFUL and has_feed(rule))
        for path in paths:
            allowed = [EXACTLY_ONCE] if must_be_exact else [EXACTLY_ONCE, AT_LEAST_ONCE]
            assert path["guarantee"] in allowed, f"perun check promises too little for {rule.name}: {path}"
        promises[sink] = EXACTLY_ONCE if any(path["guarantee"] == EXACTLY_ONCE for path in paths) else AT_LEAST_ONCE
    return promises


class Ledger:
    """The pending results of one sink. Apart from duplicates, they must arrive in order for each stream and key."""

    def __init__(self, promise):
        self.promise = promise
        self.results = self.duplicates = self.skipped = 0
        self.revision = None
        self.may_skip = False  # True while a full buffer can discard results of this sink.
        self.pending = {}  # (stream, key) -> [(number of the input that caused the result, result)]
        self.payload_hashes = {}  # identity -> hash of the payload
        self.transitions = Transitions()

    def missing(self, last_input, postponable):
        for (stream, key), results in self.pending.items():
            if results[0][0] <= last_input and len(results) > ((stream, key) in postponable):
                return f"{stream} of key {key} lacks the result {results[0][1]} of input {results[0][0]}"
        return None

    def count_pending(self):
        return sum(map(len, self.pending.values()))

    def add(self, payload, identity, paused_after):
        """Returns a violation or None. An output without an identity is identified by its content."""
        fields = json.loads(payload)
        name, key, result = fields["result"]
        if key >= HOSTILE_KEYS:
            return None
        if fields.get("_incomplete"):
            result = incomplete(result)
        stream, _, revision = name.partition("_")
        if identity is None:
            identity = payload = f"{stream} {key} {result}"
        if identity in self.payload_hashes:
            self.duplicates += 1
            if self.payload_hashes[identity] != hash(payload):
                return f"{payload} has the identity {identity} of a different result"
            return f"{payload} was delivered twice" if self.promise == EXACTLY_ONCE else None
        self.payload_hashes[identity] = hash(payload)
        self.revision = revision or self.revision
        expected = self.pending.get((stream, key))
        if stream in ALARMS:
            violation = self.transitions.add(stream, key, *result)
            if violation or stream not in EXACT or result[0] == "removed":
                return violation
            if expected and expected[0][1] == result[:1]:  # A restore raises with the last stored input.
                result = result[:1]
        if expected and self.may_skip:
            skipped = next((at for at, (_, wanted) in enumerate(expected) if wanted == result), 0)
            self.skipped += skipped
            del expected[:skipped]
        if not expected or expected[0][1] != result:
            wanted = f"{expected[0][1]} for input {expected[0][0]}" if expected else "no result"
            return f"{stream} of key {key} is {result} (identity {identity}), expected {wanted}"
        if paused_after is not None and expected[0][0] > paused_after:
            return f"input {expected[0][0]} was processed during a pause"
        del expected[0]
        if not expected:
            del self.pending[stream, key]
        self.results += 1
        return None


class Oracle:
    """Runs the model of a rule, and has a ledger for each sink. `error` is the first violation."""

    def __init__(self, rule, promises, rows):
        self.rule, self.has_feed, self.streams = rule, has_feed(rule), streams_of(rule)
        self.rows = rows  # The group's retained lookup table.
        self.ledgers = {sink: Ledger(promise) for sink, promise in promises.items()}
        self.inputs, self.error = 0, None
        self.paused_after = None  # During a pause, the number of the last input that may have been processed.
        self.may_repeat_retained = False  # True while the user has confirmed the duplicates of new broker sessions.
        self.models, self.timers = {}, collections.defaultdict(list)
        self.edited_at = None  # The newest event time before the last edit that has reset state.
        self.postponable = set()  # Each (stream, key) whose last result comes from a timer that an outage can postpone.

    def advance(self, n):
        """Fires the timers up to the time of input `n`."""
        while self.timers and self.inputs < n:
            self.inputs += 1
            for function, *arguments in self.timers.pop(self.inputs, ()):
                function(*arguments)
        self.inputs = n

    def add_input(self, n, key, kind, is_on_side_topic):
        self.advance(n)
        if n <= self.rule.start or (is_on_side_topic and not self.rule.is_wide):
            return
        if key not in self.models:
            self.models[key] = KINDS[self.rule.kind].model(key, self)
        self.models[key].add(n, kind)

    def allow_removals(self, last_input):
        for ledger in self.ledgers.values():
            ledger.transitions.replaced_at = max(last_input, ledger.transitions.replaced_at)

    def reset(self):
        before, self.models, self.edited_at = self.models, {}, None
        self.timers.clear()
        self.reload_rows(before)

    def start_generation(self):
        self.models = {key: model.next_generation() for key, model in self.models.items()}
        self.timers.clear()
        self.edited_at = self.inputs + LATENESS_MS  # The time of the markers that have ended the load.

    def checkpoint(self):
        return copy.deepcopy((self.inputs, self.models, self.timers, self.edited_at), {id(self): self})

    def restore(self, checkpoint, gap_end):
        before = self.models
        self.inputs, self.models, self.timers, self.edited_at = checkpoint
        for key, model in self.models.items():
            model.restore(before[key], gap_end)
        self.reload_rows(before)

    def reload_rows(self, before):
        for key, replaced in before.items() if self.reloads_table else ():
            self.models.setdefault(key, KINDS[self.rule.kind].model(key, self)).row = replaced.row

    @property
    def reloads_table(self):
        """True if a restore or a reset loads the lookup table from a log, which has all earlier rows."""
        return self.rule.source == "jetstream" and "Found" in self.streams

    def expect(self, stream, key, result):
        if stream in self.streams:
            for ledger in self.ledgers.values():
                ledger.pending.setdefault((stream, key), []).append((self.inputs, result))

    def missing(self, last_input, stopped_servers=()):
        """Describes a missing result of the inputs up to `last_input`. Returns None if all have arrived."""
        for sink, ledger in self.ledgers.items():
            if problem := server_of(sink) not in stopped_servers and ledger.missing(last_input, self.postponable):
                return f"sink {sink} ({ledger.promise}): {problem}"
        return None

    def count_undelivered(self):
        return sum(ledger.skipped + ledger.count_pending() for ledger in self.ledgers.values())

    @property
    def may_discard(self):
        return any(ledger.may_skip for ledger in self.ledgers.values())

    def allow_discards(self):
        """The main broker stays up and keeps up, so its sinks must lose nothing. The others can be slow."""
        for sink, ledger in self.ledgers.items():
            ledger.may_skip = server_of(sink) != "broker"

    def end_discards(self):
        """Treats the pending results as discarded. All later results must arrive."""
        for ledger in self.ledgers.values():
            if ledger.may_skip:
                ledger.skipped += ledger.count_pending()
                ledger.pending.clear()
            ledger.may_skip = False

    def add_output(self, sink, message):
        ledger = self.ledgers[sink]
        if self.may_repeat_retained and json.loads(message.payload)["result"][::2] == ["Marker", RETAINED]:
            return
        if self.has_feed and message.identity is None:
            violation = f"{message.payload} has no identity"
        else:
            # A pause or a neighbour gives a direct MQTT pipeline a feed, so only one copy of a result may have an identity.
            identity = message.identity if self.has_feed or self.rule.source != "mqtt" else None
            violation = ledger.add(message.payload, identity, self.paused_after)
        self.error = self.error or (violation and f"sink {sink} ({ledger.promise}): {violation}")
