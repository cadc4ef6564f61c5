/* Builds the replicated state for the session tests. */
#include "tests/unit/coordinator/sessions/state.h"

#include "coordinator/control/plan/plan.h"

void state_init(struct state *state)
{
    *state = (struct state){.control = control_new()};
    rng_init(&state->ids, 7);
}

void state_free(struct state *state)
{
    control_free(state->control);
}

void state_apply(struct state *state, struct command *command)
{
    INVARIANT(control_apply(state->control, ++state->index, command) == 0);
    command_free(command);
}

void state_join(struct state *state, const char *id, uint64_t incarnation)
{
    struct command *c = command_new(COMMAND_WORKER_JOINED, 1000, 1);
    c->worker_joined.id = command_text(c, text_of(id));
    struct text_builder address = {0};
    text_append_format(&address, "http://%s", id);
    c->worker_joined.address = command_text(c, text_builder_view(&address));
    text_builder_free(&address);
    c->worker_joined.incarnation = incarnation;
    c->worker_joined.coordinator = 1;
    c->worker_joined.transport = TRANSPORT_WS;
    c->worker_joined.session = state->index + 100;
    state_apply(state, c);
}

void state_deploy(struct state *state, const char *name)
{
    state_deploy_using(state, name, NULL);
}

void state_deploy_using(struct state *state, const char *name, const char *connector)
{
    struct text_builder text = {0}, why = {0};
    struct json *json = NULL;
    struct json_error error;
    struct spec *spec = NULL;
    struct plan_policy policy = PLAN_POLICY_DEFAULT;
    struct plan_use use = {&connector, connector != NULL};
    uint32_t unplaced;
    text_append_format(&text, "{\"name\":\"%s\",\"pipelines\":[{\"name\":\"p\",\"source\":\"stream A = B\"}]}", name);
    INVARIANT(json_parse(&json, text_builder_view(&text), &error) == 0);
    INVARIANT(spec_parse(&spec, json, NULL, &why) == 0);
    struct plan_input input = {
        .control = state->control, .policy = &policy, .wall_ms = 1000, .node = 1, .ids = &state->ids};
    state_apply(state, plan_group_put(&input, spec, &use, NULL, NULL, VERSION_CREATE, &unplaced));
    spec_free(spec);
    json_free(json);
    text_builder_free(&text);
}

void state_delete(struct state *state, const char *name)
{
    struct command *c = command_new(COMMAND_GROUP_DELETED, 1000, 1);
    c->group_deleted.id = command_text(c, text_of(control_group(state->control, name)->id));
    state_apply(state, c);
}
