"""The steps that change connectors, make mistakes or outlast the timeouts. They are generators like those of steps.py.

Each checks that a refused change alters nothing, and that an accepted change stays."""
from tests.operations import steps
from tests.operations.connectors import PASSWORD_PARAM, SERVER_OF, SINK_MISTAKES, TIMEOUT_PARAM, WRONG_PASSWORD
from tests.operations.connectors import connectors_of, declaration, with_params
from tests.operations.steps import SINK_SERVERS, edit, eligible_pipelines, outage_s, requires

# These outlast the 30 s of rollouts and of the watchdog, the keep-alive interval of 60 s and the state wait of 120 s.
LONG_OUTAGES_S = [35, 35, 70, 130]
CHECK_FAILED, UNCONFIRMED = "check_failed", "confirmation_required"


def choose_connector(test, random, servers):
    """Returns a connector to one of these servers that a rule uses."""
    used = {name for pipeline in test.pipelines for name in connectors_of(pipeline.rule)}
    return test.connectors[random.choice(sorted(name for name in used if SERVER_OF[name] in servers))]


def users_of(test, connector):
    return [pipeline for pipeline in test.pipelines if connector["name"] in connectors_of(pipeline.rule)]


def is_undisturbed(test, step):
    return test.actions == [step]


# Valid changes. No fault may cause their refusal.
def change_connector(test, random):
    connector = choose_connector(test, random, test.servers)
    timeout = {TIMEOUT_PARAM[connector["connector_type"]]: str(random.randrange(5000, 30000))}
    yield from test.update_connector(with_params(connector, timeout))


@requires(lambda pipeline: pipeline.servers != {"jetstream"})
def change_password(test, random):
    """Restarts a server with a new password. Its connectors follow during the restart or after it. The old password is
    revoked, so the results prove that the new one is in use."""
    server = SERVER_OF[choose_connector(test, random, test.servers - {"jetstream"})["name"]]
    password = f"password-{next(test.serials)}"
    test.start_server(server)
    test.set_password(server, password)
    test.stop_server(server)
    yield outage_s(random)
    if random.random() < 0.5:
        test.start_server(server)
        yield outage_s(random)
    for connector in [connector for name, connector in test.connectors.items() if SERVER_OF[name] == server]:
        yield from test.update_connector(
            with_params(connector, {PASSWORD_PARAM[connector["connector_type"]]: password})
        )
    yield outage_s(random)
    test.start_server(server)


@requires(lambda pipeline: pipeline.group.source == "broker")
def change_client_id(test, random):
    """An unconfirmed change under load must be refused or keep the results exact. A confirmed one runs without load,
    so it may repeat only the retained messages."""
    connector = with_params(test.connectors["mq"], {"client_id": f"client{next(test.serials)}"})
    users = users_of(test, connector)
    is_refused = yield from test.update_connector(connector, refusals=[UNCONFIRMED])
    if not is_refused or random.random() < 0.5:
        return
    for pipeline in users:
        yield from test.quiesce(pipeline)
        pipeline.oracle.may_repeat_retained = True
    yield from test.update_connector(connector, "&allow_duplicates=true")
    # The update of a direct pipeline waits for its sink, and cluster_problem accepts that during an outage.
    yield from test.wait(lambda: "a server is stopped" if test.stopped_servers else test.cluster_problem())
    for pipeline in users:
        pipeline.group.is_idle = False
    yield from test.verify()
    for pipeline in users:
        pipeline.oracle.may_repeat_retained = False


# Mistakes
def check_refusal(test, step, error, names):
    """A fault can make the coordinators store an edit without a check, or fail the check for one pipeline only."""
    if is_undisturbed(test, step):
        assert error, "a mistake was accepted"
        failed = {failure["pipeline"].rpartition("/")[2] for failure in error["failures"]}
        assert failed and failed <= names and all(name in error["error"] for name in failed), f"bad refusal: {error}"


def endure_mistake(test, random, pipelines):
    """A stored mistake must raise a condition, and must neither be undone nor affect other edits."""
    for pipeline in pipelines:
        if not pipeline.group.is_idle:  # An HTTP sink connects only when it has an output.
            yield from test.wait(lambda p=pipeline: test.explanation_problem(p))
    if random.random() < 0.5:
        yield from edit(test, random)
    yield min(test.options.outage) if random.random() < 0.3 else outage_s(random)
    if not any(pipeline.allows_duplicates for pipeline in test.pipelines):  # A change of shards may be abandoned.
        yield from test.wait(test.version_problem)


def correct(test, request):
    """The corrected address is new to the check, which therefore refuses it while a fault makes it unreachable."""
    for _ in range(60):
        error = yield from request()
        if not error:
            return
        assert len(test.actions) > 1, f"a correction was refused: {error}"
        yield 1
    raise AssertionError(f"a correction was still refused after the faults: {error}")


def has_sink_server(pipeline):
    return pipeline.servers & SINK_SERVERS


def draw_sink_mistake(test, random, pipeline):
    """Returns a mistyped copy of a connector that the pipeline uses only as a sink."""
    names = sorted(name for name in connectors_of(pipeline.rule) if SERVER_OF[name] in SINK_SERVERS)
    connector = test.connectors[random.choice(names)]
    return with_params(connector, random.choice(SINK_MISTAKES[connector["connector_type"]]))


@requires(has_sink_server)
def mistype_sink(test, random, query=""):
    """Edits a rule so that it declares a mistyped connector. If the edit must be refused, it would also reset state."""
    pipeline = random.choice(eligible_pipelines(test, mistype_sink))
    connector, generation = draw_sink_mistake(test, random, pipeline), pipeline.generation
    pipeline.mistake = declaration(connector)
    pipeline.revision += 1
    pipeline.generation += is_undisturbed(test, mistype_sink)
    error = yield from test.deploy(pipeline, query + steps.ALLOW_RESET, refusals=[] if query else [CHECK_FAILED])
    check_refusal(test, mistype_sink, error, {pipeline.name})
    if not error:
        yield from endure_mistake(test, random, [pipeline])
    pipeline.mistake, pipeline.generation = "", generation
    if not error:
        yield from correct(test, lambda: test.deploy(pipeline, refusals=[CHECK_FAILED]))


@requires(has_sink_server)
def force_mistyped_sink(test, random):
    yield from mistype_sink(test, random, query="&skip_check=true")


@requires(lambda pipeline: pipeline.servers != {"jetstream"})
def mistype_connector(test, random, query=""):
    """Mistypes the settings of a sink, or the password of the main broker."""
    before = choose_connector(test, random, test.servers - {"jetstream"})
    mistakes = [WRONG_PASSWORD] if before["name"] == "mq" else SINK_MISTAKES[before["connector_type"]]
    connector = with_params(before, random.choice(mistakes))
    error = yield from test.update_connector(connector, query, refusals=[] if query else [CHECK_FAILED])
    check_refusal(test, mistype_connector, error, {pipeline.name for pipeline in users_of(test, connector)})
    if not error:
        yield from endure_mistake(test, random, users_of(test, connector))
        yield from correct(test, lambda: test.update_connector(before, refusals=[CHECK_FAILED]))


@requires(lambda pipeline: pipeline.servers != {"jetstream"})
def force_mistyped_connector(test, random):
    yield from mistype_connector(test, random, "&skip_check=true")


@requires(steps.can_reshard)
def change_during_reshard(test, random):
    """Changes a connector or makes a mistake while new shards start, or while they receive their state."""

    def disturb(test, random, pipeline):
        if random.random() < 0.5:
            yield from steps.await_handover(test, random, pipeline)
        changes = [change for change in ACCOMPANIED if change != change_client_id and eligible_pipelines(test, change)]
        yield from random.choice(changes)(test, random)

    yield from steps.reshard(test, random, disturb)


# Long outages
def change_during_outage(test, random, faults):
    """Makes changes, possibly with further faults, and waits for longer than the timeouts. Returns the new rules."""
    for action in random.choices([edit, edit, change_connector, *faults], k=random.choice([1, 2, 3])):
        yield from action(test, random)
    added = []
    if (hosts := eligible_pipelines(test, steps.add_neighbour)) and random.random() < 0.5:
        added.append(steps.draw_neighbour(test, random.choice(hosts).group, test.servers))
        yield from test.deploy(added[0])
    yield random.choice(test.options.outage)
    for pipeline in test.pipelines + added:
        yield from test.wait(lambda p=pipeline: test.program_problem(p))
    for pipeline in test.pipelines:
        yield from test.wait(lambda p=pipeline: test.standby_problem(p, test.read(p)))
    return added


def await_added(test, added):
    for pipeline in added:
        yield from test.wait(lambda p=pipeline: test.program_problem(p))
        yield from test.await_start(pipeline)
        steps.skip_to_start(pipeline)


def outlast_server(test, random, faults=(steps.kill, steps.staggered_boot)):
    """Keeps a source or a sink down. The changes must stay, and the pipelines must keep or replace their standbys."""
    server = random.choice(sorted(test.servers))
    test.stop_server(server)
    added = yield from change_during_outage(test, random, faults)
    test.start_server(server)
    yield from await_added(test, added)


def outlast_machine(test, random):
    """Keeps a coordinator and its worker down, paused or isolated."""
    machine = steps.choose_machine(test, random)
    faults = [
        (test.kill, test.start, machine),
        (test.pause, test.resume, machine),
        (test.isolate, test.heal, [machine]),
    ]
    begin, end, nodes = random.choice(faults)
    begin(nodes)
    added = yield from change_during_outage(test, random, ())
    end(nodes)
    yield from await_added(test, added)


ACCOMPANIED = [
    change_connector,
    change_password,
    change_client_id,
    mistype_sink,
    force_mistyped_sink,
    mistype_connector,
    force_mistyped_connector,
]
COMPANIONS = [*steps.FAULTS, steps.kill_machine, steps.restart, steps.restart_broker, steps.drain, steps.migrate]
EXCLUSIVE = [change_during_reshard, outlast_server, outlast_machine]
STEPS = ACCOMPANIED + EXCLUSIVE
