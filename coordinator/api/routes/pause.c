/* Handlers that pause, resume and reset a group or one of its pipelines. Each waits until the workers have applied the
 * change. */

#include "common/base/clock.h"
#include "common/base/mem.h"
#include "common/vpl/program/guarantee.h"
#include "coordinator/api/compile/compile.h"
#include "coordinator/api/handler.h"
#include "coordinator/api/routes/alarms.h"

struct operation {
    uint64_t wait_ms;
    const char *notes; /* A JSON array for the response to a pause, otherwise NULL. */
    const char *pipeline; /* NULL for the whole group. */
    bool is_reset;
};

/* Returns the group, or NULL after an error response. Sets *pipeline to the name in ?pipeline=, or to NULL. */
static const struct group *find_subject(struct request *req, const char **pipeline)
{
    const struct group *group = api_group(req);
    struct text name;
    *pipeline = NULL;
    if (group == NULL || !http_request_query(req->received, "pipeline", &name)) return group;
    const struct spec_pipeline *found = spec_pipeline_find(group->spec, name);
    if (found == NULL) {
        request_fail(req, 404, "pipeline_not_found", "Group '%s' has no pipeline '%.*s'", group->name, TEXT_ARGS(name));
        return NULL;
    }
    *pipeline = found->name;
    return group;
}

/* ---- Describing the messages that queue up during a pause ---- */

static void put_subscription_notes(struct json_writer *w, const char *pipeline, const struct program *program)
{
    uint32_t count;
    struct program_subscription *all = program_subscriptions(program, &count);
    bool reads_log = false;
    for (uint32_t i = 0; i < count; i++)
        reads_log |= program_connector_has(&program->connectors[all[i].connector], CONNECTOR_LOG);
    for (uint32_t i = 0; i < count; i++) {
        OWNED(text_builder) note = {0};
        const struct program_connector *connector = &program->connectors[all[i].connector];
        struct guarantee guarantee = guarantee_of_source(connector, all[i].delivery);
        if (all[i].query != NULL) continue;
        text_append_format(&note, "pipeline %s, connector %.*s, topic %.*s: ", pipeline, TEXT_ARGS(connector->name),
                           TEXT_ARGS(all[i].filter));
        if (program_connector_has(connector, CONNECTOR_LOG))
            text_append_cstr(&note, "the log keeps the records until its retention removes them");
        else if (!reads_log)
            text_append_cstr(&note, "the messages wait in the pipeline's buffer");
        else if (guarantee.level == GUARANTEE_BEST_EFFORT)
            text_append_format(&note, "messages can be lost during the pause because %s", guarantee.reason);
        else
            text_append_cstr(&note,
                             "the broker queues QoS 1 and 2 messages up to its limit (mosquitto: 1,000 by default)");
        json_put_text(w, text_builder_view(&note));
    }
    free(all);
}

/* Runs as a job. */
static void respond_notes(struct request *req)
{
    OWNED(arena) arena = {0};
    const struct control *control = backend_control(req->backend);
    const char *selected;
    const struct group *group = find_subject(req, &selected);
    if (group == NULL) return;
    struct vpl_options options = compile_options(control, &arena);
    options.was_accepted = true;
    struct json_writer *w = request_json(req);
    json_begin_array(w);
    for (uint32_t i = 0; i < group->spec->pipelines.count; i++) {
        const struct spec_pipeline *pipeline = &group->spec->pipelines.items[i];
        if (selected != NULL && strcmp(pipeline->name, selected) != 0) continue;
        OWNED(diag_list) ignored = {0};
        struct program *program = NULL;
        options.bundle = spec_bundle(&pipeline->files, &arena);
        if (vpl_compile(&program, text_of(pipeline->source), &options, &ignored) == 0)
            put_subscription_notes(w, pipeline->name, program);
        program_free(program);
    }
    json_end_array(w);
    request_respond_json(req, 200);
}

/* ---- Committing and waiting ---- */

/* The status of a group with a failed instance does not show whether the other instances have confirmed a pause. */
static bool is_settled(const struct group *group)
{
    for (uint32_t i = 0; i < group->instances.count; i++) {
        const struct instance *instance = group->instances.items[i];
        if (instance->status == INSTANCE_RUNNING && instance->is_paused != instance_must_pause(instance)) return false;
    }
    return group_status(group) != GROUP_DEPLOYING;
}

static bool is_pipeline_settled(const struct group *group, const struct operation *operation)
{
    for (uint32_t i = 0; i < group->instances.count; i++) {
        const struct instance *instance = group->instances.items[i];
        enum instance_status status = instance_shown_status(instance);
        bool is_pending = operation->is_reset ? status == INSTANCE_DEPLOYING || status == INSTANCE_MIGRATING
                                              : instance_is_pause_pending(instance);
        if (is_pending && strcmp(instance_spec(instance)->name, operation->pipeline) == 0) return false;
    }
    return true;
}

static bool poll_settled(struct request *req, bool is_late)
{
    const struct operation *operation = req->state;
    const struct group *group = api_group(req);
    if (group == NULL) return true;
    bool is_done = operation->pipeline == NULL ? is_settled(group) : is_pipeline_settled(group, operation);
    if (!is_late && !is_done) return false;
    struct json_writer *w = request_json(req);
    json_begin_object(w);
    view_group_fields(w, backend_control(req->backend), group);
    if (operation->notes != NULL) json_field_raw(w, "notes", text_of(operation->notes));
    if (req->warning != NULL) json_field_cstr(w, "warning", req->warning);
    json_end_object(w);
    request_respond_json(req, 200);
    return true;
}

static void on_applied(struct request *req, uint64_t index, int result)
{
    const struct operation *operation = req->state;
    (void)index;
    if (result == 0 || result == ERR_NOT_FOUND)
        request_wait(req, clock_monotonic_ms() + operation->wait_ms, poll_settled);
    else if (result == ERR_BUSY)
        request_fail(req, 409, "group_busy", "Pipeline group '%s' is being updated or migrated. Try again afterwards",
                     req->args[0]);
    else
        request_fail_refused(req, result);
}

/* Returns the group, or NULL after an error response. Sets *pipeline as find_subject does. */
static const struct group *begin(struct request *req, const char *notes, const char **pipeline)
{
    struct operation *operation = request_state(req, sizeof *operation);
    operation->notes = notes;
    if (!api_body_fields(req, "") || !api_query_wait(req, &operation->wait_ms)) return NULL;
    const struct group *group = find_subject(req, pipeline);
    if (group != NULL && *pipeline != NULL) operation->pipeline = request_copy(req, *pipeline);
    return group;
}

static void set_paused(struct request *req, bool is_paused, const char *notes)
{
    const char *pipeline;
    const struct group *group = begin(req, notes, &pipeline);
    if (group == NULL || (pipeline != NULL && !is_paused && api_unpaused_group(req) == NULL)) return;
    struct command *command = request_command(req, COMMAND_GROUP_PAUSED);
    command->group_paused.id = command_text(command, text_of(group->id));
    command->group_paused.is_paused = is_paused;
    if (pipeline != NULL) command->group_paused.pipeline = command_text(command, text_of(pipeline));
    request_propose(req, command, on_applied);
}

static void on_notes(struct request *req, struct text notes)
{
    set_paused(req, true, arena_strndup(&req->arena, notes.data, notes.length));
}

void api_group_pause(struct request *req)
{
    job_start(req, JOB_COMPILE, respond_notes, on_notes);
}

void api_group_resume(struct request *req)
{
    set_paused(req, false, NULL);
}

void api_group_reset_state(struct request *req)
{
    const char *pipeline;
    const struct group *group = begin(req, NULL, &pipeline);
    if (group == NULL) return;
    ((struct operation *)req->state)->is_reset = true;
    if (req->key.subject != NULL) {
        on_applied(req, 0, 0);
        return;
    }
    api_warn_of_abandoned_alarms(req, group, pipeline);
    struct command *command = request_command(req, COMMAND_STATE_RESET);
    command->state_reset.id = command_text(command, text_of(group->id));
    if (pipeline != NULL) command->state_reset.pipeline = command_text(command, text_of(pipeline));
    request_claim(req, command, group->id);
    request_propose(req, command, on_applied);
}
