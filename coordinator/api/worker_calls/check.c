/* The leader's part of the check before storing. Each run of the handler derives one request per worker from the
 * current state. A worker's reply is used only for an identical request, so the edit is checked again if its workers,
 * its stored version or its connectors have changed in the meantime. Other changes of the group cost no probe. */
#include "coordinator/api/worker_calls/check.h"

#include "common/base/clock.h"
#include "common/base/log.h"
#include "common/base/mem.h"
#include "common/catalog/shard.h"
#include "common/vpl/connectors.h"
#include "coordinator/api/worker_calls/inject.h"
#include "coordinator/api/worker_calls/inspect.h"
#include "coordinator/control/state/checkers.h"
#include "coordinator/control/state/instance_index.h"
#include "coordinator/sessions/push.h"

#define COMMIT_RESERVE_MS 700u /* Time reserved before the deadline for storing the edit. */
#define RETRY_MS 200u
/* A batch takes no further edit at this size. The margin to LIMIT_BODY_BATCH_BYTES_MAX covers that edit and escapes. */
#define BATCH_BYTES (6u << 20)
/* A worker that does not respond is asked again while this much time is left. It may be restarting, or not yet lost. */
#define RETRY_LEFT_MS_MIN 5000u
#define SKIP_HINT "To store the edit without the check, set skip_check=true (--skip-check in the CLI)"

struct check_call { /* A request to a worker. Allocated in the request's arena. */
    struct check_call *next;
    struct request *req;
    const char *worker_id;
    uint64_t hash; /* Identifies the worker's process and the body. */
    struct http_client_request *http; /* NULL after the response or the cancellation. */
    bool is_pending;
    struct text reply; /* Empty unless the worker has completed the check. */
    const char *error; /* Why the call failed. on_calls_ended resets it. */
};

struct batch { /* The edits that one worker checks in one request. */
    const struct worker *worker;
    struct run_edit *edits;
    uint32_t count;
    size_t bytes; /* The size of their programs and files. */
};

struct draft { /* The check as of one run of the handler. */
    struct request *req;
    const struct control *control;
    struct arena arena;
    struct map batches; /* Maps a worker id and a number to struct batch. */
    struct map listed; /* The set of the workers' edits, so that replicas on one worker are checked once. */
    struct text_list instances; /* The ids of the instances that the edit affects. */
    struct map failures; /* Maps pipeline names to their first error. */
};

static void draft_free(struct draft *draft)
{
    MAP_EACH (entry, &draft->batches) free(((struct batch *)entry->value)->edits);
    map_free(&draft->batches);
    map_free(&draft->listed);
    map_free(&draft->failures);
    text_list_free(&draft->instances);
    arena_free(&draft->arena);
}

static char *draft_copy(struct draft *draft, const char *string)
{
    return string == NULL ? NULL : arena_strndup(&draft->arena, string, strlen(string));
}

static void add_failure(struct draft *draft, const char *pipeline, const char *error)
{
    if (map_get_cstr(&draft->failures, pipeline) == NULL)
        (void)map_put_cstr(&draft->failures, pipeline, draft_copy(draft, error));
}

/* ---- Describing the edits ---- */

/* Describes `instance` as it would run `program`. The epoch is constant, so that equal edits give equal requests. */
static struct run_assignment describe(struct draft *draft, const struct instance *instance, struct program_view program)
{
    struct run_assignment assignment = push_program(draft->control, program, &draft->arena);
    assignment.pipeline_id = instance->pipeline_id;
    assignment.group = instance->group->name;
    assignment.name = program.pipeline->name;
    assignment.replica = instance->replica;
    assignment.epoch = 1;
    assignment.shard = instance->shard;
    assignment.feed.id = instance->sharing.feed_id;
    return assignment;
}

static struct program_view stored_program(const struct instance *instance)
{
    return program_view_in(instance->group->spec, instance->group->connectors, instance->pipeline);
}

static struct run_edit edit_of(struct draft *draft, const char *name, const struct instance *instance,
                               struct program_view next)
{
    struct run_edit edit = {.pipeline = draft_copy(draft, name),
                            .stored = describe(draft, instance, stored_program(instance)),
                            .edited = describe(draft, instance, next)};
    edit.edited.sessions = instance->sessions;
    edit.edited.has_run = instance->has_run;
    edit.edited.is_group_paused = instance_must_pause(instance);
    return edit;
}

static size_t program_bytes(const struct run_assignment *assignment)
{
    size_t bytes = text_of(assignment->source).length;
    for (uint32_t i = 0; i < assignment->files.items_count; i++) bytes += strlen(assignment->files.items[i].value);
    return bytes;
}

/* Does nothing if `worker` is NULL. */
static void add_to_batch(struct draft *draft, const struct worker *worker, const struct run_edit *edit)
{
    if (worker == NULL) return;
    OWNED(text_builder) key = {0};
    const char *shard = edit->edited.shard;
    text_append_format(&key, "%s %s %s", worker->id, edit->pipeline, shard_kind_of(shard) == SHARD_FILTER ? shard : "");
    if (map_put(&draft->listed, text_builder_view(&key), draft) != NULL) return;
    struct batch *batch = NULL;
    for (uint32_t number = 0; number == 0 || (batch != NULL && batch->bytes >= BATCH_BYTES); number++) {
        text_builder_clear(&key);
        text_append_format(&key, "%s %u", worker->id, number);
        batch = map_get_cstr(&draft->batches, key.data);
    }
    if (batch == NULL) {
        batch = arena_zalloc(&draft->arena, sizeof *batch);
        batch->worker = worker;
        (void)map_put_cstr(&draft->batches, key.data, batch);
    }
    batch->edits = mem_realloc_array(batch->edits, batch->count + 1, sizeof *batch->edits);
    batch->edits[batch->count++] = *edit;
    batch->bytes += program_bytes(&edit->stored) + program_bytes(&edit->edited);
}

static const struct worker *if_matching(const struct worker *worker, const struct spec_pipeline *pipeline)
{
    return worker != NULL && labels_match(&worker->labels, &pipeline->worker_selector) ? worker : NULL;
}

/* Adds an instance that continues with the program `next`. */
static void add_updated(struct draft *draft, const struct instance *instance, struct program_view next,
                        const struct worker *planned)
{
    if (program_views_equal(stored_program(instance), next)) return;
    text_list_add(&draft->instances, instance->pipeline_id);
    struct checkers checkers = instance_checkers(instance);
    if (checkers.primary == NULL && checkers.target == NULL) return;
    struct run_edit edit = edit_of(draft, next.pipeline->name, instance, next);
    const struct worker *primary = if_matching(checkers.primary, next.pipeline);
    /* The pipeline leaves a worker that reaches all its servers, so every address counts as new on the next one. */
    if (primary != checkers.primary && instance->status == INSTANCE_RUNNING) edit.stored = (struct run_assignment){0};
    add_to_batch(draft, primary, &edit);
    add_to_batch(draft, if_matching(checkers.target, next.pipeline), &edit);
    add_to_batch(draft, planned, &edit);
}

/* Adds a new replica, shard or member of the pipeline that `sibling` belongs to. */
static void add_created(struct draft *draft, const struct instance *sibling, struct program_view next,
                        uint32_t position, const struct command_placement *placement)
{
    OWNED(text_builder) shard = {0};
    text_list_add(&draft->instances, sibling->pipeline_id);
    struct checkers checkers = instance_checkers(sibling);
    if (checkers.primary == NULL && checkers.target == NULL) return;
    struct run_edit edit = {.pipeline = next.pipeline->name,
                            .stored = describe(draft, sibling, stored_program(sibling)),
                            .edited = describe(draft, sibling, next)};
    edit.edited.replica = placement->replica;
    edit.edited.shard = draft_copy(draft, instance_shard_name(next.pipeline, position, &shard));
    if (next.pipeline->reads.feed_id == NULL) edit.edited.feed.id = NULL;
    const struct worker *planned = control_worker(draft->control, placement->worker_id);
    add_to_batch(draft, planned != NULL ? planned : if_matching(checkers.primary, next.pipeline), &edit);
}

/* Returns an instance of the stored pipeline with this name, or NULL if the pipeline is new. */
static const struct instance *find_sibling(const struct group *group, const char *name)
{
    for (uint32_t i = 0; i < group->instances.count; i++) {
        const struct instance *instance = group->instances.items[i];
        if (instance->pipeline != UINT32_MAX && strcmp(stored_program(instance).pipeline->name, name) == 0)
            return instance;
    }
    return NULL;
}

/* `placements` has one element for each instance of `next`. */
static void add_pipeline(struct draft *draft, const struct group *group, const struct map *existing,
                         struct program_view next, const struct command_placement *placements)
{
    const struct instance *sibling = find_sibling(group, next.pipeline->name);
    if (sibling == NULL) return;
    const struct worker *primary = instance_checkers(sibling).primary;
    if (primary != NULL && if_matching(primary, next.pipeline) == NULL && placements[0].worker_id == NULL &&
        !labels_equal(&stored_program(sibling).pipeline->worker_selector, &next.pipeline->worker_selector))
        add_failure(draft, next.pipeline->name,
                    "no ready worker with free capacity matches the new worker_selector; correct it, or start such a "
                    "worker");
    for (uint32_t i = 0; i < spec_pipeline_instances(next.pipeline); i++) {
        const struct instance *instance = instance_index_find(existing, next.pipeline, i);
        if (instance != NULL && instance->pipeline != UINT32_MAX)
            add_updated(draft, instance, next, control_worker(draft->control, placements[i].worker_id));
        else
            add_created(draft, sibling, next, i, &placements[i]);
    }
}

/* ---- Calling the workers ---- */

static bool is_worker_gone(const struct check_call *call)
{
    const struct worker *worker = control_worker(backend_control(call->req->backend), call->worker_id);
    return worker == NULL || worker_is_lost(worker);
}

/* Runs the handler again, or fails the request. The error of a lost worker is ignored, because the next run selects
 * other workers. */
static void on_calls_ended(struct request *req)
{
    const char *worker_id = NULL, *error = NULL;
    for (struct check_call *call = req->checks; call != NULL; call = call->next) {
        if (call->error != NULL && (!is_worker_gone(call) || req->api->is_stopping)) {
            worker_id = call->worker_id;
            error = call->error;
        }
        call->error = NULL;
    }
    if (error == NULL)
        request_to_leader(req);
    else if (request_left_ms(req) > RETRY_LEFT_MS_MIN && !req->api->is_stopping)
        request_restart(req, RETRY_MS);
    else
        request_fail(req, 503, "check_unavailable",
                     "Nothing was changed, because worker '%s' did not check the edit: %s. Try again, and verify that "
                     "the coordinators can connect to the worker's address. " SKIP_HINT,
                     worker_id, error);
}

/* After a cancellation, on_response polls again. */
static bool poll_calls(struct request *req, bool is_late)
{
    bool is_pending = false;
    for (struct check_call *call = req->checks; call != NULL; call = call->next) {
        is_pending |= call->is_pending;
        if (call->http == NULL || !(is_late || is_worker_gone(call))) continue;
        http_client_cancel(call->http);
        call->http = NULL;
    }
    if (!is_pending) on_calls_ended(req);
    return !is_pending || is_late;
}

static void on_response(void *arg, const struct http_response *response)
{
    struct check_call *call = arg;
    OWNED(text_builder) why = {0};
    struct json *reply = inspect_parse_reply(response, &why);
    call->http = NULL;
    call->is_pending = false;
    if (json_bool_or(reply, "complete", false))
        call->reply = arena_text(&call->req->arena, response->body);
    else
        call->error = request_copy(call->req, reply == NULL ? why.data : "it could not probe all servers in time");
    json_free(reply);
    request_wait(call->req, call->req->deadline_ms, poll_calls);
}

static void add_reply(struct draft *draft, const struct check_call *call)
{
    struct json *reply = NULL;
    INVARIANT(json_parse_trusted(&reply, call->reply) == 0);
    for (const struct json *at = json_first(json_get(reply, "failures")); at != NULL; at = json_next(at)) {
        OWNED(text_builder) error = {0};
        text_append_format(&error, "%s (checked on worker %s)", json_text_or(at, "error", ""), call->worker_id);
        add_failure(draft, json_text_or(at, "pipeline", ""), error.data);
    }
    json_free(reply);
}

/* Adds the worker's reply to the draft. If there is none yet, calls the worker and returns false. */
static bool resolve(struct draft *draft, const struct batch *batch)
{
    struct request *req = draft->req;
    OWNED(text_builder) body = {0};
    struct json_writer w = json_writer_of(&body);
    wire_check_write(&w, &(struct run_check){draft->control->cluster_id, batch->edits, batch->count});
    uint64_t hash =
        text_hash(text_hash(batch->worker->incarnation, text_of(batch->worker->id)), text_builder_view(&body));
    for (const struct check_call *call = req->checks; call != NULL; call = call->next) {
        if (call->hash != hash || call->reply.length == 0) continue;
        add_reply(draft, call);
        return true;
    }
    uint64_t left_ms = request_left_ms(req);
    struct check_call *call = arena_alloc(&req->arena, sizeof *call);
    *call = (struct check_call){.next = req->checks,
                                .req = req,
                                .worker_id = request_copy(req, batch->worker->id),
                                .hash = hash,
                                .is_pending = true};
    req->checks = call;
    call->http =
        inject_call_within(req, batch->worker, NULL, "check", text_builder_view(&body),
                           left_ms > COMMIT_RESERVE_MS ? (uint32_t)left_ms - COMMIT_RESERVE_MS : 1, on_response, call);
    return false;
}

/* ---- The audit log ---- */

/* True if this run of the handler is the first that calls a worker. */
static bool starts_calls(const struct draft *draft)
{
    return draft->batches.count > 0 && draft->req->checks == NULL;
}

/* Records the addresses that may be new to a pipeline. These include every declaration of a changed program, because
 * the stored version may not have used it. Returns false after an error response. */
static bool audit_connectors(struct draft *draft, const struct group *group, struct program_view next)
{
    const struct instance *sibling = find_sibling(group, next.pipeline->name);
    const char *source = next.pipeline->source;
    if (sibling != NULL && program_views_equal(stored_program(sibling), next)) return true;
    struct run_assignment edited = push_program(draft->control, next, &draft->arena);
    for (uint32_t i = 0; sibling != NULL && i < edited.connectors_count; i++)
        if (!program_view_uses(stored_program(sibling), edited.connectors[i].name) &&
            !request_audit_destinations(draft->req, &edited.connectors[i]))
            return false;
    if (strstr(source, "connector") == NULL) return true;
    uint32_t count;
    const struct connector_def *declared = vpl_declared_connectors(text_of(source), &draft->arena, &count);
    for (uint32_t i = 0; i < count; i++)
        if (!request_audit_destinations(draft->req, &declared[i])) return false;
    return true;
}

/* ---- The result ---- */

/* Appends each distinct error once, after the names of its pipelines. */
static void append_failures(struct text_builder *out, const struct map *failures)
{
    OWNED(map) names = {0}; /* Maps errors to struct text_builder. */
    MAP_EACH (entry, failures) {
        struct text_builder *list = map_get_cstr(&names, entry->value);
        if (list == NULL) (void)map_put_cstr(&names, entry->value, list = mem_zalloc(sizeof *list));
        text_append_format(list, "%s'%s'", list->length == 0 ? "" : ", ", entry->key);
    }
    MAP_EACH (entry, &names) {
        struct text_builder *list = entry->value;
        text_append_format(out, "Pipeline%s %s: %s. ", strchr(list->data, ',') == NULL ? "" : "s", list->data,
                           entry->key);
        text_builder_free(list);
        free(list);
    }
}

static void refuse(const struct draft *draft)
{
    struct request *req = draft->req;
    OWNED(text_builder) message = {0}, extra = {0};
    append_failures(&message, &draft->failures);
    text_append_cstr(&extra, ",\"failures\":");
    struct json_writer w = json_writer_of(&extra);
    json_begin_array(&w);
    MAP_EACH (entry, &draft->failures) {
        json_begin_object(&w);
        json_field_cstr(&w, "pipeline", entry->key);
        json_field_cstr(&w, "error", entry->value);
        json_end_object(&w);
    }
    json_end_array(&w);
    log_once(EVENT_EDIT_REFUSED, "path=%s actor=%s request_id=%s cause=%s", log_quote(req->path), log_quote(req->actor),
             req->request_id, log_quote(message.data));
    request_fail_extra(req, 422, "check_failed", extra.data, "%sNothing was changed. " SKIP_HINT, message.data);
}

/* Sets the fields `checked` and `checked_hash` of the command if the edit has passed. */
static bool conclude(struct draft *draft, struct command *command, struct text_list *checked, uint64_t *checked_hash)
{
    bool is_complete = true;
    MAP_EACH (entry, &draft->batches) is_complete &= resolve(draft, entry->value);
    if (!is_complete) {
        request_wait(draft->req, draft->req->deadline_ms, poll_calls);
        return false;
    }
    if (draft->failures.count > 0) {
        refuse(draft);
        return false;
    }
    checked->items = command_items(command, draft->instances.count, sizeof *checked->items);
    for (; checked->count < draft->instances.count; checked->count++)
        checked->items[checked->count] = command_text(command, text_of(draft->instances.items[checked->count]));
    *checked_hash = checkers_hash(draft->control, checked);
    return true;
}

bool check_group_edit(struct request *req, const struct group *group, const struct spec *spec,
                      const struct plan_use *uses, struct command *command)
{
    OWNED(draft) draft = {.req = req, .control = backend_control(req->backend)};
    OWNED(map) existing = {0};
    struct command_group_put *put = &command->group_put;
    const struct command_placement *placements = put->placements.items;
    struct text_list *connectors = arena_alloc(&draft.arena, spec->pipelines.count * sizeof *connectors);
    instance_index_build(&existing, group);
    for (uint32_t i = 0; i < spec->pipelines.count; i++) {
        connectors[i] = (struct text_list){(char **)(uintptr_t)uses[i].connectors, uses[i].count};
        add_pipeline(&draft, group, &existing, program_view_in(spec, connectors, i), placements);
        placements += spec_pipeline_instances(&spec->pipelines.items[i]);
    }
    for (uint32_t i = 0; starts_calls(&draft) && i < spec->pipelines.count; i++)
        if (!audit_connectors(&draft, group, program_view_in(spec, connectors, i))) return false;
    return conclude(&draft, command, &put->checked, &put->checked_hash);
}

bool check_connector_edit(struct request *req, const struct connector_spec *spec, struct command *command)
{
    OWNED(draft) draft = {.req = req, .control = backend_control(req->backend)};
    const struct connector_list contents = {(struct connector_spec *)(uintptr_t)spec, 1};
    if (connector_spec_difference(&control_connector(draft.control, spec->name)->spec, spec) == NULL) return true;
    MAP_EACH (entry, &draft.control->instances) {
        const struct instance *instance = entry->value;
        if (instance->pipeline == UINT32_MAX || !program_view_uses(stored_program(instance), spec->name)) continue;
        OWNED(text_builder) name = {0};
        struct program_view next = stored_program(instance);
        next.contents = &contents;
        text_append_format(&name, "%s/%s", instance->group->name, next.pipeline->name);
        text_list_add(&draft.instances, instance->pipeline_id);
        struct checkers checkers = instance_checkers(instance);
        struct run_edit edit = edit_of(&draft, name.data, instance, next);
        add_to_batch(&draft, checkers.primary, &edit);
        add_to_batch(&draft, checkers.target, &edit);
    }
    return conclude(&draft, command, &command->connector_put.checked, &command->connector_put.checked_hash);
}
