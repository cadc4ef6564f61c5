/* Handlers that show where pipelines run, and that migrate, rebalance or release them on request. */
#include "common/base/clock.h"
#include "common/base/mem.h"
#include "coordinator/api/handler.h"
#include "coordinator/api/routes/topology.h"
#include "coordinator/api/worker_calls/inject.h"
#include "coordinator/control/state/copies.h"
#include "coordinator/control/state/sharing.h"

#define COMMIT_RESERVE_MS 1000u /* Time reserved before the request deadline for committing a command. */

void api_topology(struct request *req)
{
    struct json_writer *w = request_json(req);
    view_topology(w, backend_control(req->backend), req->api);
    request_respond_json(req, 200);
}

/* ---- Placement and operator metrics of one pipeline ---- */
static struct json *parse_metrics(const struct http_response *response)
{
    struct json *metrics;
    struct json_error why;
    bool is_ok = response != NULL && response->error == 0 && response->status == 200;
    return is_ok && json_parse(&metrics, response->body, &why) == 0 ? metrics : NULL;
}

static void copy_field(struct json_writer *w, const struct json *from, const char *name)
{
    json_put_key(w, name);
    json_put_value(w, json_get(from, name));
}

static void put_operators(struct json_writer *w, const struct json *metrics)
{
    copy_field(w, metrics, "events_late");
    copy_field(w, metrics, "operators_total");
    copy_field(w, metrics, "operators");
}

void api_put_operators(struct json_writer *w, const struct http_response *response)
{
    struct json *metrics = parse_metrics(response);
    put_operators(w, metrics);
    json_free(metrics);
}

/* `response` holds the worker's metrics. It is NULL if the pipeline has no worker. */
static void respond_pipeline(void *arg, const struct http_response *response)
{
    struct request *req = arg;
    const struct instance *instance = api_find_instance(req);
    if (instance == NULL) return;
    struct json_writer *w = request_json(req);
    json_begin_object(w);
    json_field_cstr(w, "group", instance->group->name);
    view_placement(w, backend_control(req->backend), instance);
    telemetry_put_backlogs(w, req->backend->telemetry, instance);
    struct json *metrics = parse_metrics(response);
    if (json_get(metrics, "client_ids") != NULL) copy_field(w, metrics, "client_ids");
    put_operators(w, instance_accepts_requests(instance) ? metrics : NULL);
    json_free(metrics);
    json_end_object(w);
    request_respond_json(req, 200);
}

void api_pipeline_get(struct request *req)
{
    const struct instance *instance = api_find_instance(req);
    if (instance == NULL) return;
    /* The client ids are also shown while the pipeline cannot connect. */
    const struct worker *worker = instance->current.worker;
    if (worker == NULL || worker->address == NULL || worker_is_lost(worker))
        respond_pipeline(req, NULL);
    else
        inject_call(req, worker, instance->pipeline_id, "metrics", TEXT(""), respond_pipeline, req);
}

/* ---- Listing migrations ---- */
static void put_migration(struct json_writer *w, const void *item, const struct request *req)
{
    view_migration(w, backend_control(req->backend), item, clock_wall_ms());
}

void api_migrations_list(struct request *req)
{
    struct api_page page;
    bool is_active;
    if (!api_query_page(req, &page) || !api_query_bool(req, "active", &is_active)) return;
    const struct map *all = &backend_control(req->backend)->migrations;
    void **newest_first = mem_zalloc_array(all->count + 1, sizeof *newest_first);
    size_t count = 0;
    MAP_EACH (entry, all) {
        const struct migration *migration = entry->value;
        if (!is_active || migration->finished_at_ms == 0) newest_first[count++] = entry->value;
    }
    for (size_t i = 0; i < count / 2; i++) {
        void *other = newest_first[i];
        newest_first[i] = newest_first[count - 1 - i];
        newest_first[count - 1 - i] = other;
    }
    api_respond_page(req, "migrations", newest_first, count, page, put_migration);
    free((void *)newest_first);
}

void api_migration_get(struct request *req)
{
    const struct migration *migration = control_migration(backend_control(req->backend), req->args[0]);
    if (migration == NULL) {
        request_fail(req, 404, "migration_not_found", "There is no migration '%s'", req->args[0]);
        return;
    }
    struct json_writer *w = request_json(req);
    view_migration(w, backend_control(req->backend), migration, clock_wall_ms());
    request_respond_json(req, 200);
}

/* ---- Manual migration and release from quarantine ---- */
struct manual_move {
    const char *migration_id;
    const char *pipeline;
    const char *group_id;
    const char *pipeline_id; /* May be NULL. */
};

/* Lists the other pipelines of a shared feed, which move too. Writes nothing for a solo. */
static void put_neighbours(struct json_writer *w, const struct instance *instance)
{
    const struct instance *other;
    if (instance == NULL || !instance_is_member(instance)) return;
    json_field_array(w, "moves_with");
    for (uint32_t at = 0; (other = sharing_next_pipeline(instance->sharing.carrier, &at)) != NULL;)
        if (other != instance) json_put_cstr(w, other->name);
    json_end_array(w);
}

static void respond_migrate(struct request *req, unsigned status, const struct manual_move *manual_move,
                            const char *status_name)
{
    struct json_writer *w = request_json(req);
    json_begin_object(w);
    json_field_cstr(w, "migration_id", manual_move->migration_id);
    json_field_cstr(w, "pipeline", manual_move->pipeline);
    json_field_cstr(w, "group_id", manual_move->group_id);
    json_field_cstr(w, "status", status_name);
    put_neighbours(w, control_instance(backend_control(req->backend), manual_move->pipeline_id));
    json_end_object(w);
    if (manual_move->migration_id != NULL) request_location(req, "migrations", manual_move->migration_id);
    request_respond_json(req, status);
}

static void fail_moving(struct request *req, const struct instance *instance)
{
    OWNED(text_builder) extra = {0};
    struct json_writer w = json_writer_of(&extra);
    text_append_cstr(&extra, ",\"migration_id\":");
    const struct migration *migration = instance_host(instance)->migration;
    json_put_cstr(&w, migration == NULL ? NULL : migration->id);
    request_fail_extra(req, 409, "move_in_progress", text_builder_cstr(&extra), "Pipeline '%s' is already migrating",
                       instance->name);
}

static void fail_target(struct request *req, const struct worker *target, enum placement_obstacle obstacle)
{
    switch (obstacle) {
    case PLACEMENT_FULL: request_fail(req, 409, "worker_full", "Worker '%s' is at capacity", target->id); return;
    case PLACEMENT_DRAINING: request_fail(req, 409, "worker_draining", "Worker '%s' is draining", target->id); return;
    default:
        request_fail(req, 409, "worker_not_ready", "Worker '%s' cannot run the pipeline: %s", target->id,
                     placement_obstacle_text(obstacle));
    }
}

static void on_migrating(struct request *req, uint64_t index, int result)
{
    const struct manual_move *manual_move = req->state;
    (void)index;
    if (result == 0) {
        respond_migrate(req, 202, manual_move, "started");
    } else if (result == ERR_STALE && ++req->attempts < 5) {
        request_execute(req); /* The pipeline moved before the command was applied, so plan again. */
    } else {
        request_fail_refused(req, result);
    }
}

static void resume_migrate(struct request *req, const char *migration_id)
{
    const struct migration *migration = control_migration(backend_control(req->backend), migration_id);
    const struct group *group = control_group(backend_control(req->backend), req->args[0]);
    const char *group_id = migration != NULL ? migration->group_id : group != NULL ? group->id : NULL;
    respond_migrate(req, 202, &(struct manual_move){migration_id, req->args[1], group_id, NULL}, "started");
}

static void respond_released(struct request *req, const struct instance *instance)
{
    struct json_writer *w = request_json(req);
    json_begin_object(w);
    json_field_cstr(w, "pipeline", instance->name);
    json_field_cstr(w, "group_id", instance->group->id);
    json_field_cstr(w, "status", instance_status_name(instance_shown_status(instance)));
    json_end_object(w);
    request_respond_json(req, 200);
}

static void on_released(struct request *req, uint64_t index, int result)
{
    (void)index;
    if (result != 0 && result != ERR_STALE && result != ERR_NOT_FOUND) {
        request_fail_refused(req, result);
        return;
    }
    const struct instance *instance = api_find_instance(req);
    if (instance != NULL) respond_released(req, instance);
}

static bool is_held(const struct instance *instance)
{
    return instance_is_quarantined(instance) || instance->status == INSTANCE_WAITING_FOR_STATE;
}

/* A connected worker may have an older copy, which the pipeline can continue from only once it is listed. */
static bool expects_listing(const struct control *control, const struct instance *instance)
{
    OWNED(copies_wait) wait = copies_wait_of(control, instance);
    return instance->status == INSTANCE_WAITING_FOR_STATE && wait.unlisted > 0;
}

static bool poll_releasable(struct request *req, bool is_late)
{
    const struct instance *instance = api_find_instance(req);
    if (instance == NULL) return true;
    const struct instance *held = is_held(instance) ? instance : instance_host(instance);
    if (!is_held(held)) {
        respond_released(req, instance);
        return true;
    }
    if (!is_late && expects_listing(backend_control(req->backend), held)) return false;
    struct command *command = request_command(req, COMMAND_PLACEMENT_RELEASED);
    command->placement_released.pipeline_id = command_text(command, text_of(held->pipeline_id));
    request_propose(req, command, on_released);
    return true;
}

/* Ends the quarantine or the wait for state of a pipeline, or else of its shared feed. Otherwise responds with its
 * current status. */
void api_release(struct request *req)
{
    request_wait(req, req->deadline_ms - COMMIT_RESERVE_MS, poll_releasable);
}

/* A move that is in progress is refused at once. */
static bool must_await_update(const struct instance *instance)
{
    return instance_host(instance)->target.worker == NULL && instance_defers_move(instance_host(instance));
}

static bool poll_updated(struct request *req, bool is_late)
{
    const struct instance *instance = api_find_instance(req);
    if (instance == NULL) return true;
    if (!must_await_update(instance))
        request_execute(req);
    else if (is_late)
        request_fail(req, 409, "update_in_progress", "Pipeline '%s' is being updated. Migrate it when the update ends",
                     instance->name);
    else
        return false;
    return true;
}

void api_migrate(struct request *req)
{
    struct text target_id;
    if (req->key.subject != NULL) {
        resume_migrate(req, req->key.subject);
        return;
    }
    if (!api_body_text(req, "target_worker_id", &target_id)) return;
    const struct instance *instance = api_find_instance(req);
    if (instance == NULL) return;
    const struct worker *target = control_worker(backend_control(req->backend), target_id.data);
    if (target == NULL) {
        request_fail(req, 404, "worker_not_found", "There is no worker '%.*s'", TEXT_ARGS(target_id));
        return;
    }
    if (must_await_update(instance)) {
        request_wait(req, req->deadline_ms - COMMIT_RESERVE_MS, poll_updated);
        return;
    }
    struct plan_policy policy = PLAN_POLICY_DEFAULT;
    struct plan_input input = api_plan_input(req, &policy);
    enum placement_obstacle obstacle = PLACEMENT_FREE;
    struct command *command = NULL;
    int rc = plan_migrate(&input, instance, target, &obstacle, &command);
    if (rc == ERR_BUSY) {
        fail_moving(req, instance);
        return;
    }
    if (rc != 0 && rc != ERR_EXISTS) {
        if (rc == ERR_NOT_FOUND)
            request_fail(req, 409, "worker_not_ready", "Pipeline '%s' is not assigned to a worker yet", instance->name);
        else
            fail_target(req, target, obstacle);
        return;
    }
    struct manual_move *manual_move = request_state(req, sizeof *manual_move);
    manual_move->pipeline = request_copy(req, instance->name);
    manual_move->pipeline_id = request_copy(req, instance->pipeline_id);
    manual_move->group_id = request_copy(req, instance->group->id);
    if (rc == ERR_EXISTS) {
        respond_migrate(req, 200, manual_move, "unchanged");
        return;
    }
    manual_move->migration_id = request_copy(req, command->assigned.moves.items[0].migration_id);
    request_claim(req, command, manual_move->migration_id);
    request_propose(req, command, on_migrating);
}

/* ---- Rebalancing ---- */
static void respond_rebalanced(struct request *req, const struct text_list *ids)
{
    struct json_writer *w = request_json(req);
    uint32_t started = 0;
    for (uint32_t i = 0; ids != NULL && i < ids->count; i++)
        if (control_migration(backend_control(req->backend), ids->items[i]) != NULL) started++;
    json_begin_object(w);
    json_field_u64(w, "migrations_started", started);
    json_field_array(w, "migration_ids");
    for (uint32_t i = 0; ids != NULL && i < ids->count; i++)
        if (control_migration(backend_control(req->backend), ids->items[i]) != NULL) json_put_cstr(w, ids->items[i]);
    json_end_array(w);
    json_end_object(w);
    request_respond_json(req, 200);
}

static void on_rebalanced(struct request *req, uint64_t index, int result)
{
    (void)index;
    if (result == 0 || result == ERR_STALE)
        respond_rebalanced(req, req->state);
    else
        request_fail_refused(req, result);
}

/* Rebuilds the response for a retried request. One command created all of its migrations, so they are found by
 * timestamp. */
static void resume_rebalance(struct request *req)
{
    const struct map *all = &backend_control(req->backend)->migrations;
    struct text_list ids = {.items = mem_zalloc_array(all->count + 1, sizeof *ids.items)};
    MAP_EACH (entry, all) {
        const struct migration *migration = entry->value;
        if (migration->reason == MOVE_REBALANCE && migration->created_at_ms == req->key.claimed_at_ms)
            ids.items[ids.count++] = migration->id;
    }
    respond_rebalanced(req, &ids);
    free((void *)ids.items);
}

void api_rebalance(struct request *req)
{
    if (req->key.subject != NULL) {
        resume_rebalance(req);
        return;
    }
    struct plan_policy policy = PLAN_POLICY_DEFAULT;
    struct plan_input input = api_plan_input(req, &policy);
    struct command *command = plan_rebalance(&input);
    if (command == NULL) {
        respond_rebalanced(req, NULL);
        return;
    }
    uint32_t count = command->assigned.moves.count;
    struct text_list *ids = request_state(req, sizeof *ids);
    ids->items = arena_alloc(&req->arena, (count + 1) * sizeof *ids->items);
    for (uint32_t i = 0; i < count; i++)
        if (command->assigned.moves.items[i].migration_id != NULL)
            ids->items[ids->count++] = request_copy(req, command->assigned.moves.items[i].migration_id);
    request_claim(req, command, "rebalance");
    request_propose(req, command, on_rebalanced);
}
