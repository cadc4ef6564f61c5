"""Runs random steps against a simulated or real cluster under load, and verifies the results after each step."""
import collections
import copy
import itertools
import pathlib
import re
from random import Random

from tests.operations import changes, damage, steps
from tests.operations.connectors import server_of, servers_of
from tests.operations.devices import Devices
from tests.operations.oracle import HOSTILE_KEYS, read_promises
from tests.operations.pipeline import HOT_KEYS, Group, Pipeline, conditions_of
from tests.operations.rules import LATENESS_MS
from tests.operations.steps import BURST, COORDINATORS, FAULTS, NODES, WORKERS, eligible_pipelines

BURST_GROUPS = 2
RATE_MIN = 20  # Inputs per second. Each input advances event time by 1 ms, and less would raise watermark_stalled.
TICK_S = 0.05
TIMEOUT_S = 100  # Shorter than the default state wait, so a needless wait counts as a stall.
EXPECTED_RESET = "the update changed Total"
DETECTION_S = 15  # A pipeline may look healthy for this long while it delivers nothing.
UNDISTURBED_S = 12  # Longer than any condition takes to appear.
CONNECTOR_FAILURES = ("not_running", "connector_down", "sink_failing", "sink_backlog", "buffer_full")
RESETS = ("state_lost", "state_changed")


def without_passwords(source):
    return re.sub(r'(password|token): "[^"]*"', "", source)


class Campaign:
    nodes, has_standbys, has_settings = NODES, True, True
    all_actions = steps.STEPS + changes.STEPS + damage.STEPS + damage.ON_REQUEST
    # These never overlap with another action.
    exclusive = steps.EXCLUSIVE + changes.EXCLUSIVE + damage.STEPS + damage.ON_REQUEST
    accompanied, companions = changes.ACCOMPANIED, changes.COMPANIONS  # These usually overlap with one companion.

    def __init__(self, cluster, deployment, options):
        self.cluster, self.deployment, self.options = cluster, deployment, options
        cluster.on_output = self.on_output
        self.rate = max(RATE_MIN, options.rate / len(deployment.rules))
        self.connectors = {}  # name -> the last accepted version
        self.serials = itertools.count(1)
        self.groups = []
        self.pipeline_named = {}  # Includes the removed pipelines, whose last outputs may still arrive.
        self.servers = {server for rule in deployment.rules for server in servers_of(rule)}
        self.stopped, self.paused, self.stopped_servers = set(), set(), set()
        self.islands = []  # Tuples of nodes that can reach only each other.
        self.step, self.actions, self.leader, self.last_event = 0, [], None, 0
        self.history, self.counts = [], collections.Counter()
        self.devices = Devices(self) if cluster.has_devices else None
        self.stalls_checked_at_s = 0
        self.is_draining = False  # The results of a backlog can delay the test's reader for all pipelines.

    @property
    def pipelines(self):
        return [pipeline for group in self.groups for pipeline in group.pipelines if pipeline.is_checked]

    def note(self, text):
        self.history.append(f"{self.cluster.now():9.3f} s  step {self.step}: {text}")
        if self.options.verbose:
            print(self.history[-1], flush=True)

    # Load and scheduling
    def on_output(self, message):
        _, name, sink = message.topic.split("/")
        if self.devices and name == Devices.NAME:
            self.devices.add_output(sink, message)
            return
        pipeline = self.pipeline_named[name]
        pipeline.oracle.add_output(sink, message)
        pipeline.explained_at_s[sink] = self.cluster.now()

    def interleave(self, *generators):
        """Runs the generators to completion under load."""
        due = dict.fromkeys(generators, 0)
        while due:
            generator = min(due, key=due.get)
            while (left := due[generator] - self.cluster.now()) > 0:
                for group in self.groups:
                    group.publish_due(self.rate)
                if self.devices:
                    self.devices.change_due()
                self.cluster.run(min(left, TICK_S))
                self.check_stalls()
            self.cluster.run(0)  # With many slow generators, one is always due. The sinks must still be read.
            for node in self.nodes:
                assert self.cluster.is_alive(node) or node in self.stopped, f"{node} exited unexpectedly"
            try:
                due[generator] = next(generator) + self.cluster.now()
            except StopIteration:
                del due[generator]

    def wait(self, find_problem):
        """Polls until find_problem() returns a false value."""
        deadline = self.cluster.now() + TIMEOUT_S
        while problem := find_problem():
            assert self.cluster.now() < deadline, f"no progress for {TIMEOUT_S} s: {problem}"
            yield 0.25

    def wait_drained(self, find_problem):
        """A backlog may take long to drain, so each change of the problem restarts the timeout."""
        while problem := find_problem():
            yield from self.wait(lambda p=problem: find_problem() == p and p)

    def wait_results(self, pipeline, last_input):
        yield from self.wait_drained(lambda: self.result_problem(pipeline, last_input))

    def quiesce(self, pipeline):
        """Stops the load and waits for all results. The state then equals the oracle's, with its windows still open."""
        pipeline.group.stop_load()
        for each in pipeline.group.pipelines:
            yield from self.wait_results(each, pipeline.group.inputs)
        yield from self.wait(self.cluster_problem)
        if pipeline.has_alarms:
            yield from self.wait(lambda: self.alarm_problem(pipeline))

    # Nodes and servers. Concurrent steps may choose the same node, so each method accepts a node in any state.
    def _apply(self, function, nodes):
        if nodes:
            self.note(f"{function.__name__} {' '.join(nodes)}")
        for node in nodes:
            function(node)

    def _alive(self, nodes):
        return [node for node in nodes if self.cluster.is_alive(node)]

    def start(self, nodes):
        down = [node for node in nodes if not self.cluster.is_alive(node)]
        self.stopped -= set(down)
        self._apply(self.cluster.start, down)

    def kill(self, nodes):
        self.stopped |= set(nodes)
        self._apply(self.cluster.kill, self._alive(nodes))

    def shut_down(self, nodes):
        self._apply(self.cluster.terminate, [node for node in nodes if node not in self.stopped])
        self.stopped |= set(nodes)
        yield from self.wait(lambda: [f"{node} did not exit" for node in self._alive(nodes) if node in self.stopped])

    def crash(self, worker, trigger):
        """Restarts a worker after a rule has crashed it. No other process may exit."""
        self.note(f"crash {worker}")
        self.stopped.add(worker)
        self.cluster.crashing = worker
        trigger()
        yield from self.wait(lambda: self.cluster.is_alive(worker) and f"{worker} did not crash")
        self.start([worker])
        self.cluster.crashing = None

    def crash_workers(self, random):
        """Kills all workers, so that only their journals have the state."""
        yield from steps.kill(self, random, lambda *_: WORKERS if self.has_standbys else self.nodes)

    def set_disks_full(self, nodes, is_full):
        self.note(f"{'fill' if is_full else 'free'} the disks of {' '.join(nodes)}")
        for node in nodes:
            trigger = pathlib.Path(f"{self.cluster.state_dir(node)}.full")  # See tests/harness/full_disk.c.
            if is_full:
                trigger.touch()
            else:
                trigger.unlink()

    def pause(self, nodes):
        self.paused |= set(nodes)
        self._apply(self.cluster.pause, self._alive(nodes))

    def resume(self, nodes):
        self.paused -= set(nodes)
        self._apply(self.cluster.resume, self._alive(nodes))

    def stop_server(self, server):
        if server not in self.stopped_servers:
            self.stopped_servers.add(server)
            self._apply(self.cluster.stop_server, [server])

    def start_server(self, server):
        if server in self.stopped_servers:
            self.stopped_servers.remove(server)
            self._apply(self.cluster.start_server, [server])
            if self.devices and server == "broker":
                self.devices.reconnect()

    def set_password(self, server, password):
        self.note(f"change the password of {server} to {password}")
        self.cluster.set_password(server, password)

    def set_slow(self, server, is_slow):
        self.note(f"{server} is {'slow' if is_slow else 'fast again'}")
        self.cluster.set_slow(server, is_slow)

    @property
    def isolated(self):
        return {node for island in self.islands for node in island}

    def isolate(self, islands):
        self.islands += islands
        self._apply_islands()

    def heal(self, islands):
        for island in islands:
            self.islands.remove(island)
        self._apply_islands()

    def _apply_islands(self):
        self.note(f"isolate {' '.join(map('+'.join, self.islands))}" if self.islands else "heal the network")
        links = [island for island in self.islands if all((node,) not in self.islands for node in island)]
        self.cluster.set_isolated(sorted(self.isolated), links)

    # API
    def request(self, method, path, body=None):
        """Returns (status, body). The status is 0 if there is no response."""
        usable = [node for node in COORDINATORS if node not in self.stopped | self.paused | self.isolated]
        return self.cluster.request(usable[0], method, path, body) if len(usable) > 1 else (0, None)

    def get(self, path):
        status, body = self.request("GET", path)
        return body if status == 200 else None

    def read(self, pipeline):
        """Returns the API object of the pipeline's group, without the placements of its neighbours."""
        group = self.get(f"{pipeline.group.path}?consistency=strong")
        own = group and [each for each in group["placements"] if pipeline.has_instance(each["pipeline_name"])]
        return {**group, "placements": own} if own else None

    def call(self, method, path, body=None, refusals=()):
        """Repeats a request until the cluster is available, and returns the body of its response. `refusals` are the
        acceptable statuses and codes of errors."""
        response = None

        def attempt():
            nonlocal response
            status, response = self.request(method, path, body)
            problem = f"{method} {path} returned {status} {response}"
            if status in (0, 421, 502, 503, 504) or (status == 409 and response["code"] == "shards_busy"):
                return problem
            if status == 409 and "the edit drops" in response["error"]:  # The report of a backlog outlasts it.
                return problem
            assert status < 300 or status in refusals or response["code"] in refusals, problem
            return None

        yield from self.wait(attempt)
        return response

    def call_primary(self, pipeline, replica, action, body=None):
        """Repeats the request at the new primary if a takeover interrupts it."""
        for _ in range(5):
            placement = pipeline.view["placements"][replica]
            path = f"{placement['pipeline_id']}/{action}"
            status, response = self.cluster.request(placement["worker_id"], "POST", path, body)
            if status not in (404, 503):
                break
            self.note(f"POST {path} returned {status}")
            yield 1
            yield from self.wait(self.cluster_problem)
        assert status == 200, f"POST {path} returned {status} {response}"
        return response

    # Changes. Each records the accepted version. Those with `refusals` return the error of a refusal, or None.
    def put(self, path, body, refusals=()):
        response = yield from self.call("PUT", path, body, refusals)
        if "code" not in response:
            return None
        self.note(f"refused: {response['error']}")
        return response

    def deploy(self, pipeline, query="", refusals=()):
        division = f"{pipeline.instances} {'filters' if pipeline.has_filters else 'replicas'}"
        # A merge of filter shards keeps only the latest watermark, which counts as a loss of state.
        spec, query = pipeline.spec(), query + f"&allow_duplicates=true{steps.ALLOW_RESET}" * pipeline.allows_duplicates
        self.note(
            f"deploy {pipeline.name}, revision {pipeline.revision}, {division} {query} {pipeline.mistake}".strip()
        )
        error = yield from self.put(f"{pipeline.path}?wait=0{query}", spec, refusals)
        if not error:
            pipeline.accepted = spec["source"]
        return error

    def deploy_group(self, group):
        yield from self.put(f"{group.path}?wait=0", group.spec())
        for pipeline in group.pipelines:
            pipeline.accepted = pipeline.source()

    def roll_back(self, group, view, query=""):
        """Returns to the version that an earlier API object of the group shows."""
        self.note(f"roll {group.name} back to version {view['version']}")
        yield from self.call("POST", f"{group.path}/rollback?wait=0{query}", {"version": view["version"]})
        for pipeline in group.pipelines:
            pipeline.accepted = view["sources"][pipeline.name]

    def numbered(self, connector):
        """The API masks passwords, so the description identifies each version of a connector."""
        return {**connector, "description": f"version {next(self.serials)}"}

    def create_connectors(self):
        for connector in self.connectors.values():
            yield from self.call("POST", "connectors", connector)

    def update_connector(self, connector, query="", refusals=()):
        connector = self.numbered(connector)
        self.note(f"update the connector {connector['name']} to {connector['params']} {query}")
        error = yield from self.put(f"connectors/{connector['name']}?wait=0{query}", connector, refusals)
        if not error:
            self.connectors[connector["name"]] = connector
        return error

    def add_pipeline(self, group, rule):
        """Adds the rule to the model. It is not yet deployed."""
        promises = read_promises(rule, list(self.connectors.values()), self.cluster.folder)
        pipeline = self.pipeline_named[rule.name] = Pipeline(copy.copy(rule), group, promises)
        self.note(f"add {rule}, promised {promises}")
        group.pipelines.append(pipeline)
        group.added += 1
        return pipeline

    def await_start(self, pipeline):
        yield from self.wait(lambda: self.placement_problem(pipeline))
        has_standby = pipeline.view["placements"][0]["standby"] is not None
        assert has_standby == (pipeline.has_feed or bool(pipeline.feed_id())), f"wrong mode for {pipeline.rule}"
        pipeline.is_checked = True
        pipeline.explain_silence()

    def create_groups(self):
        """Deploys the rules of a group together or in quick succession. Their load starts when all are running."""
        for rule in self.deployment.rules:
            if rule.name == rule.group:
                self.groups.append(Group(rule, self.cluster, self.deployment.seed))
                if rule.may_share:
                    self.groups[-1].publish_retained()
            self.add_pipeline(self.groups[-1], rule)
        yield 0.5
        for group in self.groups:
            random = self.deployment.random("deploy", group.name)
            if random.random() < 0.5:
                yield from self.deploy_group(group)
                continue
            for pipeline in group.pipelines:
                yield from self.deploy(pipeline)
                yield random.uniform(0, random.choice([0.005, 0.05]))
        for pipeline in self.pipeline_named.values():
            yield from self.await_start(pipeline)
        yield from self.await_watermarks()
        for group in self.groups:
            group.is_idle = False

    def await_watermarks(self):
        """A row that arrives before the first watermark expires later than the oracle expects. An input of kind 1 adds no
        row, and its lookup waits for the watermark. Its result therefore shows that the watermark has started."""
        pipelines = [pipeline for pipeline in self.pipelines if "Expiring" in pipeline.oracle.streams]
        for group in dict.fromkeys(pipeline.group for pipeline in pipelines):
            group.is_idle = False
            group.publish(1, kind=1)
            group.is_idle = True
            group.send_marker(group.inputs + LATENESS_MS, 0)
        for pipeline in pipelines:
            yield from self.wait_results(pipeline, pipeline.group.inputs)

    # Checks. A problem is a reason to keep waiting. A violation raises AssertionError.
    def check_stalls(self):
        """A pipeline under load must not stay healthy with a silent sink while the coordinators are available."""
        now = self.cluster.now()
        if now < self.stalls_checked_at_s + 1:
            return
        for pipeline in self.pipelines:
            if pipeline.group.is_idle or self.is_draining or self.cluster.is_test_behind():
                pipeline.explain_silence()
            silence_s = now - min(pipeline.explained_at_s.values())
            if silence_s < 3:
                continue
            group = self.read(pipeline)
            if not group or any(p["paused"] or p["health"] != "healthy" for p in group["placements"]):
                pipeline.explain_silence()
            else:
                sink = min(pipeline.explained_at_s, key=pipeline.explained_at_s.get)
                assert silence_s <= DETECTION_S, f"{sink} of {pipeline.name} stalls without a condition: {group}"
        self.stalls_checked_at_s = self.cluster.now()

    def condition_problem(self, pipeline):
        """Every reset must have a condition, and delivered + discarded = produced. Any other loss is a false alarm."""
        group = self.read(pipeline)
        if not group:
            return f"{pipeline.name} cannot be read"
        counted = [c for c in conditions_of(group) if c["count"] and c["type"] not in pipeline.group.excused]
        counted = [c for c in counted if not (pipeline.has_alarms and c["type"] == "field_mismatch")]
        resets = sum(c["count"] for c in counted if c["type"] in RESETS)
        assert resets >= pipeline.resets, f"{pipeline.name} has conditions for {resets} of {pipeline.resets} resets"
        assert all(c["type"] in (*RESETS, "outputs_lost") for c in counted), f"false alarm: {counted}"
        for reset in (c for c in counted if c["type"] in RESETS):
            is_skip = (reset["cause"] or "").startswith("skipped about")
            assert pipeline.has_dropped_topic if is_skip else pipeline.resets, f"false alarm: {reset}"
        lost = sum(c["count"] for c in counted if c["type"] == "outputs_lost")
        undelivered = pipeline.oracle.count_undelivered() if pipeline.oracle.may_discard else pipeline.discarded
        assert lost <= undelivered, f"{pipeline.name} reports {lost} lost outputs, but only {undelivered} are missing"
        return lost < undelivered and f"{pipeline.name} reports {lost} lost outputs, but {undelivered} are missing"

    def drops_problem(self):
        """The drops of a broker belong to a connector, so the pipelines do not list them."""
        listed = self.get("conditions")
        if not listed:
            return "the conditions cannot be read"
        drops = [c for c in listed["conditions"] if c["type"] == "broker_drops"]
        assert not drops, f"false alarm: {drops}"
        return None

    def run_undisturbed(self):
        """Allows no warning, except for dirty inputs. The test's own webhook can also be too slow on a busy machine."""
        slow = [pipeline.group.name for pipeline in self.pipelines if "webhook" in pipeline.servers]
        excused = [(name, kind) for name in slow for kind in ("falling_behind", "sink_backlog")]
        excused += [(pipeline.group.name, "field_mismatch") for pipeline in self.pipelines if pipeline.has_alarms]
        for _ in range(UNDISTURBED_S):
            yield 1
            for condition in (self.get("conditions") or {"conditions": []})["conditions"]:
                is_harmless = condition["severity"] == "info" or (condition["group"], condition["type"]) in excused
                assert is_harmless, f"warning in an undisturbed run: {condition}"

    def node_problem(self):
        raft, listed = self.get("raft"), self.get("workers?consistency=strong")
        if not raft or not raft["leader_id"] or not listed:
            return "there is no leader"
        self.leader = f"c{raft['leader_id']}"
        statuses = {worker["id"]: worker["status"] for worker in listed["workers"]}
        return statuses != dict.fromkeys(WORKERS, "ready") and f"the workers are {statuses}"

    def voter_problem(self):
        members = (self.get("members") or {}).get("members", [])
        return [member["role"] for member in members] != ["voter"] * 3 and f"the coordinators are {members}"

    def placement_problem(self, pipeline):
        group = pipeline.view = self.read(pipeline)
        if not group:
            return f"{pipeline.name} cannot be read"
        if not pipeline.has_feed and pipeline.servers & self.stopped_servers:
            return None  # A direct pipeline waits for its sink.
        for placement in group["placements"]:
            if placement["status"] != "Running":
                return f"{pipeline.name} is not running: {placement}"
        is_rolling = (group["rollout"] or {}).get("state") == "rolling"
        return self.standby_problem(pipeline, group) or (is_rolling and f"{pipeline.name}: {group['rollout']}")

    def standby_problem(self, pipeline, group):
        if not group:
            return f"{pipeline.name} cannot be read"
        for placement in group["placements"]:
            needs_standby = pipeline.has_feed or placement["feed_id"] or placement["standby"]
            if needs_standby and self.has_standbys and not (placement["standby"] or {}).get("in_sync"):
                return f"{pipeline.name} has no standby in sync: {placement}"
        return None

    def program_problem(self, pipeline):
        """The stored program must be the last accepted one."""
        stored = (self.read(pipeline) or {"sources": {}})["sources"].get(pipeline.name)
        if stored is None:
            return f"{pipeline.name} was accepted, but is not stored"
        if without_passwords(stored) == without_passwords(pipeline.accepted):
            return None
        versions = [re.findall(r"^connector .*|G\d+Revision_\d+", text) for text in (stored, pipeline.accepted)]
        return f"{pipeline.name} is stored as {versions[0]}, but was last accepted as {versions[1]}"

    def connector_problem(self):
        """The stored connectors must be the last accepted ones."""
        listed = (self.get("connectors?consistency=strong") or {"connectors": []})["connectors"]
        stored = {connector["name"]: connector for connector in listed}
        for name, accepted in self.connectors.items():
            masked = {key: "***" if key in ("password", "token") else v for key, v in accepted["params"].items()}
            if stored.get(name) != {**accepted, "params": masked}:
                return f"the connector {name} is stored as {stored.get(name)}, but was last accepted as {accepted}"
        return None

    def version_problem(self):
        return self.connector_problem() or next(filter(None, map(self.program_problem, self.pipelines)), None)

    def explanation_problem(self, pipeline):
        """A pipeline that cannot use a connector must have a condition with the cause."""
        conditions = conditions_of(self.read(pipeline) or {"placements": []})
        if any(c["type"] in CONNECTOR_FAILURES and c["cause"] for c in conditions):
            return None
        return f"no condition of {pipeline.name} reports its mistyped connector: {conditions}"

    def pause_problem(self, pipeline):
        group = self.read(pipeline) or {}
        status = group.get("status")
        # A change of shards cannot finish during a pause.
        is_resharding = status == "deploying" and len(group["placements"]) > pipeline.instances
        is_settled = status in ("paused", "running") or is_resharding
        is_paused = is_settled and all(each["paused"] and "pause_pending" not in each for each in group["placements"])
        return not is_paused and f"{pipeline.name} is {status} instead of paused: {group}"

    def reset_problem(self):
        """Fails on any reset that no edit explains."""
        page = self.get(f"events?kind=state_lost&since={self.last_event}&limit=1000&consistency=strong")
        if not page:
            return "the history cannot be read"
        events = page["events"]
        for event in events:
            self.note(f"state_lost {event['subject']['id']}: {event['why']}")
            self.last_event = event["index"]
        for pipeline in self.pipelines:
            own = [e for e in events if pipeline.has_instance(e["subject"]["id"].partition("/")[2])]
            for event in [e for e in own if e["why"] == EXPECTED_RESET][: pipeline.expected_resets]:
                pipeline.expected_resets -= 1
                pipeline.resets += 1
                events.remove(event)
        assert not events, f"state was reset although a copy existed: {events[0]}"
        return None

    def last_standby_sync(self):
        """Returns the history's latest entry about a standby that has caught up."""
        page = self.get("events?kind=standby_in_sync&last=1&consistency=strong") or {}
        return [event["index"] for event in page.get("events", [])]

    def cluster_problem(self):
        problems = [self.node_problem(), *map(self.placement_problem, self.pipelines), self.reset_problem()]
        return next(filter(None, problems), None)

    def result_problem(self, pipeline, last_input):
        oracle = pipeline.oracle
        problem = not oracle.error and oracle.missing(last_input, self.stopped_servers)
        return problem and f"{pipeline.name}: {problem}"

    def listed_alarms(self, pipeline):
        """Returns the sorted (stream, key) of the active alarms, or None if the list is incomplete."""
        alarms, cursor = [], ""
        while cursor is not None:
            page = self.get(f"alarms?group={pipeline.group.name}&pipeline={pipeline.name}&limit=1000{cursor}")
            if not page or page["unavailable"]:
                return None
            for alarm in page["alarms"]:
                key = alarm["key"][-1] if pipeline.rule.shards > 1 else alarm["key"]
                if key < HOSTILE_KEYS:
                    alarms.append((re.sub(r"^G\d+", "", alarm["alarm"]), key))
            cursor = page["next"] and f"&cursor={page['next']}"
        return sorted(alarms)

    def alarm_problem(self, pipeline):
        """Without load, the API must list the alarms that are raised at each sink. A removed rule must have none."""
        assert not pipeline.oracle.error, f"{pipeline.name}: {pipeline.oracle.error}"
        listed = self.listed_alarms(pipeline) if pipeline.is_checked else []
        if listed is None:
            return f"the alarms of {pipeline.name} cannot be listed"
        for sink, ledger in pipeline.oracle.ledgers.items():
            raised = ledger.transitions.active()
            if raised != listed and server_of(sink) not in self.stopped_servers:
                return f"{pipeline.name}: the list and sink {sink} differ in {sorted({*raised} ^ {*listed})[:5]}"
        return None

    def verify(self):
        """Requires a healthy cluster that runs the last accepted versions. Requires all results, including those of
        inputs published after the recovery."""
        yield from self.wait(lambda: self.version_problem() or self.cluster_problem())
        last_inputs = [pipeline.group.inputs + 20 for pipeline in self.pipelines]
        for group in self.groups:
            group.publish(200)
        for pipeline, last_input in zip(self.pipelines, last_inputs):
            yield from self.wait_results(pipeline, last_input)
        yield from self.wait(self.cluster_problem)
        for pipeline in self.pipelines:
            assert not pipeline.oracle.error, f"{pipeline.name}: {pipeline.oracle.error}"
            yield from self.wait(lambda p=pipeline: self.program_problem(p) or self.revision_problem(p))
            yield from self.wait(lambda p=pipeline: self.condition_problem(p))
            instances = len(pipeline.view["placements"])
            assert instances == pipeline.instances, f"{pipeline.name} has {instances} instances"
        yield from self.wait(self.drops_problem)
        if self.devices and "broker" not in self.stopped_servers:
            yield from self.devices.verify()
        for group in self.groups:
            self.check_sharing(group)
            if group.rule.may_share:
                group.change_row(self.step % HOT_KEYS)  # During a table load, earlier inputs could see the new row.

    @staticmethod
    def check_sharing(group):
        for one, other in itertools.combinations(group.pipelines, 2):
            if one.feed is other.feed is None and bool(one.feed_id()) != bool(other.feed_id()):
                continue  # A rule that was deployed alone stays a solo.
            is_shared = one.feed_id() is not None and one.feed_id() == other.feed_id()
            assert is_shared == (one.feed == other.feed), f"{one.name} and {other.name} have wrong feeds: {one.view}"

    @staticmethod
    def revision_problem(pipeline):
        for ledger in pipeline.oracle.ledgers.values():
            if f"Revision_{ledger.revision} " not in pipeline.accepted:
                return f"{pipeline.name} still runs revision {ledger.revision}"
        return None

    # Steps
    def set_up(self):
        yield from self.wait(lambda: self.voter_problem() or self.node_problem())
        for name, (kind, params) in self.cluster.connectors.items():
            strings = {key: str(value) for key, value in params.items()}
            self.connectors[name] = self.numbered({"name": name, "connector_type": kind, "params": strings})
        yield from self.create_connectors()
        if self.devices:
            yield from self.devices.set_up()
        yield from self.create_groups()
        yield from self.verify()

    def perform(self, action, random):
        yield random.uniform(0, random.choice([0.02, 0.3, 2]) if len(self.actions) > 1 else 0)
        if random.random() < 0.2:
            for group in random.sample(self.groups, min(len(self.groups), BURST_GROUPS)):
                self.note(f"publish a burst of {BURST} inputs to {group.name}")
                group.publish(BURST)
        for group in self.groups:
            group.publish(group.rule.batch)  # The steady load rarely has a batch in flight.
        yield random.uniform(0, 0.03)  # Act while inputs and outputs are in flight.
        yield from action(self, random)

    def draw_actions(self, random):
        choices = [action for action in self.options.only if eligible_pipelines(self, action)]
        assert choices, "none of the steps in --only applies to this deployment"
        choices += [action for action in choices if action in FAULTS]
        actions = random.sample(choices, min(len(choices), 2 if random.random() < self.options.pairs else 1))
        companions = [action for action in choices if action in self.companions]
        for action in actions:
            if action in self.exclusive:
                return [action]
            if action in self.accompanied:
                return [action, random.choice(companions)] if companions and random.random() < 0.7 else [action]
        return actions

    def run_step(self):
        random = Random(f"{self.deployment.seed}/{self.step}")
        self.actions = self.draw_actions(random)
        names = [action.__name__ for action in self.actions]
        self.counts.update(names)
        pairs = [f"{pipeline.name} {' '.join(map('+'.join, pipeline.workers()))}" for pipeline in self.pipelines]
        self.note(f"== {' and '.join(names)} (leader {self.leader}; primary+standby: {', '.join(pairs)})")
        synced = self.last_standby_sync()
        if self.devices:
            self.devices.start_step()
        self.interleave(*[self.perform(action, Random(random.random())) for action in self.actions])
        if self.devices:
            self.devices.stop_changes()
        self.interleave(self.verify())
        # On real processes, a busy machine can cost a pipeline its standby at any time.
        if self.cluster.is_simulated and set(names) <= {
            "edit",
            "rollback",
            "resetting_edit",
            "reset_state",
            "change_filter",
        }:
            assert self.last_standby_sync() == synced, "an edit replaced the standby"
        self.is_draining = False

    def rest(self):
        yield self.options.rest
        yield from self.verify()

    def print_usage(self):
        for node in self.nodes:
            print(f"USAGE {self.cluster.now() / 60:6.1f} min  {node}  {self.cluster.usage(node)}", flush=True)

    def run(self):
        self.interleave(self.set_up())
        self.interleave(self.run_undisturbed())
        self.verify_all_keys()  # This burst can cause a real backlog, so it follows the undisturbed phase.
        end_s = self.cluster.now() + self.options.duration
        while self.step < self.options.steps and self.cluster.now() < end_s:
            self.step += 1
            self.run_step()
            if self.options.rest:
                self.interleave(self.rest())
            if self.options.usage:
                self.print_usage()
        self.verify_all_keys()
        self.interleave(*[self.quiesce(pipeline) for pipeline in self.pipelines if pipeline.has_alarms])
        for pipeline in self.pipeline_named.values():
            assert not (pipeline.has_alarms and pipeline.oracle.error), f"{pipeline.name}: {pipeline.oracle.error}"

    def verify_all_keys(self):
        self.note("verify the state of every key")
        for group in self.groups:
            group.publish(group.rule.keys, hot_share=0)
        self.interleave(self.verify())
        self.interleave(self.wait(lambda: self.cluster.is_test_behind() and "the test's own connection is behind"))

    def summary(self):
        pipelines = self.pipeline_named.values()
        ledgers = [ledger for pipeline in pipelines for ledger in pipeline.oracle.ledgers.values()]
        return (
            f"{self.step} steps in {self.cluster.now():.0f} s, {sum(group.published for group in self.groups)} inputs, "
            f"{sum(each.results for each in ledgers)} exact results, {sum(each.duplicates for each in ledgers)} duplicates, "
            f"{sum(pipeline.discarded for pipeline in pipelines)} counted discards; "
        ) + ", ".join(f"{count} {name}" for name, count in sorted(self.counts.items()))
