/* Builds the replicated state for the API tests. */
#include "tests/unit/coordinator/api/fixture.h"

void fixture_init(struct fixture *f)
{
    *f = (struct fixture){.control = control_new(), .wall_ms = FIXTURE_WALL_MS};
    rng_init(&f->ids, 1);
}

void fixture_free(struct fixture *f)
{
    control_free(f->control);
}

static void apply(struct fixture *f, struct command *command)
{
    INVARIANT(control_apply(f->control, ++f->index, command) == 0);
    command_free(command);
}

static struct command *command(struct fixture *f, enum command_kind kind)
{
    f->wall_ms += 1000;
    return command_new(kind, f->wall_ms, 1);
}

void fixture_join(struct fixture *f, const char *worker, const char *address)
{
    struct command *c = command(f, COMMAND_WORKER_JOINED);
    c->worker_joined.id = command_text(c, text_of(worker));
    c->worker_joined.address = command_text(c, text_of(address));
    c->worker_joined.api_key = command_text(c, TEXT("worker-secret"));
    c->worker_joined.version = command_text(c, TEXT("1.0.0"));
    c->worker_joined.cpu_cores = 8;
    c->worker_joined.max_pipelines = 100;
    c->worker_joined.incarnation = 1767225600123;
    c->worker_joined.coordinator = 1;
    c->worker_joined.transport = TRANSPORT_WS;
    c->worker_joined.session = f->index + 77;
    apply(f, c);
}

void fixture_connector(struct fixture *f, const char *text)
{
    struct json *json = NULL;
    struct json_error error;
    struct text_builder why = {0};
    struct connector_spec spec = {0};
    INVARIANT(json_parse(&json, text_of(text), &error) == 0);
    INVARIANT(connector_spec_parse(&spec, json, NULL, NULL, &why) == 0);
    struct command *c = command(f, COMMAND_CONNECTOR_PUT);
    c->connector_put.name = command_text(c, text_of(spec.name));
    c->connector_put.connector_type = command_text(c, text_of(spec.type));
    c->connector_put.params.count = spec.params.count;
    c->connector_put.params.items = command_items(c, spec.params.count, sizeof(struct command_label));
    for (uint32_t i = 0; i < spec.params.count; i++) {
        c->connector_put.params.items[i].key = command_text(c, text_of(spec.params.items[i].key));
        c->connector_put.params.items[i].value = command_text(c, text_of(spec.params.items[i].value));
    }
    apply(f, c);
    connector_spec_free(&spec);
    json_free(json);
}

void fixture_group(struct fixture *f, const char *text, const char *connector)
{
    struct json *json = NULL;
    struct json_error error;
    struct text_builder why = {0};
    struct spec *spec = NULL;
    struct plan_policy policy = PLAN_POLICY_DEFAULT;
    struct plan_use uses[8] = {{NULL, 0}};
    uint32_t unplaced;
    INVARIANT(json_parse(&json, text_of(text), &error) == 0);
    INVARIANT(spec_parse(&spec, json, NULL, &why) == 0);
    for (uint32_t i = 0; connector != NULL && i < spec->pipelines.count; i++)
        uses[i] = (struct plan_use){&connector, 1};
    f->wall_ms += 1000;
    struct plan_input input = {
        .control = f->control, .policy = &policy, .wall_ms = f->wall_ms, .node = 1, .ids = &f->ids};
    apply(f, plan_group_put(&input, spec, uses, NULL, NULL, VERSION_CREATE, &unplaced));
    spec_free(spec);
    json_free(json);
}

void fixture_report(struct fixture *f, const char *pipeline_id, const char *worker, uint64_t epoch,
                    enum run_state state, const char *error)
{
    struct command *c = command(f, COMMAND_REPORTED);
    struct command_report *report = command_items(c, 1, sizeof *report);
    c->reported.reports.items = report;
    c->reported.reports.count = 1;
    report->pipeline_id = command_text(c, text_of(pipeline_id));
    report->worker_id = command_text(c, text_of(worker));
    report->epoch = epoch;
    report->state = state;
    report->error = command_text(c, text_of(error));
    apply(f, c);
}

const struct instance *fixture_instance(const struct fixture *f, const char *group, const char *name)
{
    return group_instance(control_group(f->control, group), name);
}
