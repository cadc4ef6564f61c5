"""Runs the campaign against `perun run --watch`, where a change is a saved file.

The test saves each file once, and never repeats it after a fault. Each group is a subfolder."""
import json
import signal

from tests.operations import changes, damage, steps
from tests.operations.campaign import Campaign
from tests.operations.connectors import declaration
from tests.operations.rules import program
from tests.operations.steps import edit, eligible_pipelines, outage_s, requires

RUN, CONNECTORS = "run", "connectors.json"


# Faults
def kill_site(test, random):
    yield from steps.kill(test, random, lambda *_: [RUN])


def restart_site(test, random):
    yield from test.shut_down([RUN])
    yield outage_s(random)
    test.start([RUN])


def kill_child(test, random):
    """Kills a daemon or the process that applies the files, possibly again as soon as it has restarted."""
    child, count = random.choice(["coordinator", "worker", "apply"]), random.choice([1, 20, 100])
    test.note(f"kill the {child} process for {count * 20} ms")
    for _ in range(count):
        test.cluster.signal_child(child, signal.SIGKILL)
        yield 0.02


def pause_child(test, random):
    child = random.choice(["coordinator", "worker"])
    test.note(f"pause the {child} process")
    test.cluster.signal_child(child, signal.SIGSTOP)
    yield random.uniform(0, 6)
    test.note(f"resume the {child} process")
    test.cluster.signal_child(child, signal.SIGCONT)


# Changes
def maybe_restart(test, random):
    """A restart reads all files again, and must not undo the preceding change."""
    if random.random() < 0.5:
        yield from random.choice([kill_site, restart_site])(test, random)
        yield from test.await_scan(random)


def edit_by_api(test, random):
    pipeline = random.choice(test.pipelines)
    pipeline.revision += 1
    yield from Campaign.deploy(test, pipeline)
    yield from maybe_restart(test, random)


def rollback(test, random):
    yield from steps.rollback(test, random)
    yield from maybe_restart(test, random)


def rename_file(test, random):
    """The pipeline must keep its state, also through later edits. A second pipeline would repeat its results."""
    pipeline = random.choice(test.pipelines)
    old = test.file_of(pipeline)
    new = test.renamed[pipeline.name] = old.with_name(f"renamed{next(test.serials)}.vpl")
    test.note(f"rename {old.name} to {new.name}")
    old.rename(new)
    yield from test.await_scan(random)  # Until then, an edit would make it a different rule.
    yield from maybe_restart(test, random)


def save_bad_rule(test, random, pipeline, source, may_be_stored=False):
    """Health must name the file, while the old version keeps running and other files still take effect."""
    path = test.file_of(pipeline)
    test.save(path, source)

    def problem():
        is_stored = may_be_stored and "connector " in (test.read(pipeline) or {}).get("sources", {}).get(
            pipeline.name, ""
        )
        return not is_stored and test.file_problem(path)

    yield from test.wait(problem)
    others = [other for other in test.pipelines if other is not pipeline]
    for other in random.sample(others, min(1, len(others))):
        other.revision += 1
        yield from test.deploy(other)
    yield from maybe_restart(test, random)
    yield from test.wait(problem)
    pipeline.revision += 1
    yield from test.deploy(pipeline)


def break_file(test, random):
    pipeline = random.choice(test.pipelines)
    test.note(f"save {pipeline.name} with a syntax error")
    yield from save_bad_rule(test, random, pipeline, pipeline.source() + "stream = (\n")


@requires(lambda pipeline: pipeline.has_state)
def save_unconfirmed_reset(test, random):
    pipeline = random.choice(eligible_pipelines(test, save_unconfirmed_reset))
    test.note(f"save an edit of {pipeline.name} that would reset its state")
    yield from save_bad_rule(test, random, pipeline, program(pipeline.rule, pipeline.revision, pipeline.generation + 1))


@requires(changes.has_sink_server)
def save_mistyped_sink(test, random):
    """While the worker is lost, the edit can be stored without a check."""
    pipeline = random.choice(eligible_pipelines(test, save_mistyped_sink))
    mistake = declaration(changes.draw_sink_mistake(test, random, pipeline))
    test.note(f"save {pipeline.name} with {mistake.strip()}")
    yield from save_bad_rule(test, random, pipeline, mistake + pipeline.source(), may_be_stored=True)


def outlast_server(test, random):
    yield from changes.outlast_server(test, random, [kill_site, restart_site])


class SiteCampaign(Campaign):
    nodes, has_standbys, has_settings = [RUN], False, False
    exclusive = [outlast_server, *damage.STEPS]
    accompanied = [edit, edit_by_api, rollback, rename_file, break_file, save_unconfirmed_reset, save_mistyped_sink]
    accompanied += [changes.change_connector, changes.change_password]
    companions = [kill_site, restart_site, kill_child, pause_child, steps.restart_broker, steps.server_outage]
    all_actions = exclusive + accompanied + companions

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.renamed = {}  # name of a pipeline -> its file

    def request(self, method, path, body=None):
        return self.cluster.request(RUN, method, path, body)

    def voter_problem(self):
        return None

    def node_problem(self):
        self.leader = RUN
        statuses = [worker["status"] for worker in (self.get("workers") or {"workers": []})["workers"]]
        return statuses != ["ready"] and f"the workers are {statuses}"

    # Files
    def file_of(self, pipeline):
        return self.renamed.get(pipeline.name) or self.cluster.files / pipeline.group.name / f"{pipeline.name}.vpl"

    @staticmethod
    def save(path, content):
        """Replaces the file atomically, as editors do."""
        path.parent.mkdir(exist_ok=True)
        path.with_name(".saving").write_text(content)
        path.with_name(".saving").replace(path)

    def file_warnings(self):
        """Returns the conditions about files as text, or None if there is no response."""
        listed = self.get("conditions")
        return listed and [json.dumps(c) for c in listed["conditions"] if c["severity"] != "info" and not c["pipeline"]]

    def file_problem(self, path):
        warnings = self.file_warnings()
        return not any(path.name in text for text in warnings or ()) and f"no condition names {path.name}: {warnings}"

    def await_scan(self, random):
        """Returns when the site has read the folder again, which a later change of the connectors proves."""
        yield from changes.change_connector(self, random)

    def verify(self):
        yield from super().verify()
        yield from self.wait(self.file_warnings)

    # A saved file must be accepted sooner or later, so these wait until it is stored.
    def deploy_files(self, pipelines):
        for pipeline in pipelines:
            self.note(f"save {self.file_of(pipeline).name}, revision {pipeline.revision}")
            pipeline.accepted = pipeline.source()
            self.save(self.file_of(pipeline), pipeline.accepted)
        for pipeline in pipelines:
            yield from self.wait(lambda p=pipeline: self.program_problem(p))

    def deploy(self, pipeline):
        yield from self.deploy_files([pipeline])

    def deploy_group(self, group):
        yield from self.deploy_files(group.pipelines)

    def create_connectors(self):
        self.save(self.cluster.files / CONNECTORS, json.dumps({"connectors": list(self.connectors.values())}))
        yield from self.wait(self.connector_problem)

    def update_connector(self, connector):
        self.note(f"save the connector {connector['name']} with {connector['params']}")
        self.connectors[connector["name"]] = self.numbered(connector)
        yield from self.create_connectors()
