/* Lists and removes active alarms. Only the workers have them, so each request queries, in parallel, every worker that
 * runs a pipeline with an alarm. */
#include "common/base/clock.h"
#include "common/base/mem.h"
#include "common/json/alarm_page.h"
#include "common/net/audit.h"
#include "coordinator/api/handler.h"
#include "coordinator/api/routes/alarms.h"
#include "coordinator/api/worker_calls/inspect.h"
#include "coordinator/control/state/copies.h"
#include "coordinator/control/state/formats.h"
#include "coordinator/control/state/health.h"
#include "coordinator/control/state/sharing.h"

#define WORKER_TIMEOUT_MS 3000u

struct listing {
    struct alarm_page page;
    const char *id; /* The requested alarm, or NULL. */
    bool wants_transitions;
    struct map queries; /* Maps the id of a worker to its struct query. */
    uint32_t pending;
    void (*done)(struct request *req, struct text page);
};

struct query { /* Allocated in the request's arena. */
    struct request *req;
    struct map labels; /* Maps the id of each requested instance to "group/pipeline", in the arena. */
};

static void listing_free(void *state)
{
    struct listing *list = state;
    MAP_EACH (entry, &list->queries) map_free(&((struct query *)entry->value)->labels);
    map_free(&list->queries);
    alarm_page_free(&list->page);
}

/* ---- Querying the workers ---- */

static void end_query(struct request *req)
{
    struct listing *list = req->state;
    OWNED(text_builder) page = {0};
    if (--list->pending > 0) return;
    alarm_page_write(&list->page, &(struct json_writer){.out = &page});
    list->done(req, text_builder_view(&page));
}

static void on_page(void *arg, const struct http_response *response)
{
    struct query *query = arg;
    struct listing *list = query->req->state;
    if (response->error != 0 || response->status != 200 || !alarm_page_merge(&list->page, response->body)) {
        OWNED(text_builder) why = {0};
        json_free(inspect_parse_reply(response, &why));
        MAP_EACH (entry, &query->labels)
            alarm_page_add_unavailable(&list->page, text_of(entry->value),
                                       why.length > 0 ? why.data : "the worker sent an invalid response");
    }
    end_query(query->req);
}

static void start_query(struct request *req, const struct worker *worker, struct query *query)
{
    static const char *const filters[] = {"alarm", "key", "search", "cursor"};
    struct listing *list = req->state;
    OWNED(text_builder) body = {0};
    struct json_writer w = json_writer_of(&body);
    struct text value;
    json_begin_object(&w);
    json_field_object(&w, "pipelines");
    MAP_EACH (entry, &query->labels) json_field_cstr(&w, entry->key, entry->value);
    json_end_object(&w);
    for (size_t i = 0; i < ARRAY_COUNT(filters); i++)
        if (http_request_query(req->received, filters[i], &value)) json_field_text(&w, filters[i], value);
    json_field_cstr(&w, "id", list->id);
    json_field_u64(&w, "limit", list->page.limit);
    if (list->wants_transitions) json_field_bool(&w, "transitions", true);
    json_field_bool(&w, "omits_events", req->role < API_ROLE_OPERATOR);
    json_end_object(&w);
    list->pending++;
    (void)inject_call_within(req, worker, NULL, "alarms", text_builder_view(&body), WORKER_TIMEOUT_MS, on_page, query);
}

static void warn(struct request *req, const struct instance *first, uint32_t count)
{
    OWNED(text_builder) warning = {0};
    req->warning = NULL;
    if (count == 0) return;
    text_append_format(&warning, "Pipeline '%s'", first->name);
    if (count > 1) text_append_format(&warning, " and %u more", count - 1);
    text_append_cstr(&warning, " may be unable to deliver `removed`. End any active alarms at their sinks");
    req->warning = request_copy(req, warning.data);
}

/* A shared feed keeps waiting unless all of its members are reset. */
static bool is_abandoned(const struct control *control, const struct instance *instance, const char *pipeline)
{
    const struct instance *owner = instance_host(instance), *other;
    for (uint32_t at = 0; pipeline != NULL && (other = sharing_next_pipeline(owner, &at)) != NULL;)
        if (strcmp(instance_spec(other)->name, pipeline) != 0) return false;
    return copies_reset_ends_wait(control, owner, control_format(control));
}

void api_warn_of_abandoned_alarms(struct request *req, const struct group *group, const char *pipeline)
{
    const struct instance *first = NULL;
    uint32_t count = 0;
    for (uint32_t i = 0; i < group->instances.count; i++) {
        const struct instance *instance = group->instances.items[i];
        if (is_abandoned(backend_control(req->backend), instance, pipeline) && instance_has_alarms(instance) &&
            count++ == 0)
            first = instance;
    }
    warn(req, first, count);
}

static void add_instance(struct request *req, const struct instance *instance)
{
    struct listing *list = req->state;
    const struct worker *worker = instance->current.worker;
    OWNED(text_builder) label = {0};
    text_append_format(&label, "%s/%s", instance->group->name, instance->name);
    if (!inspect_is_reachable(worker)) {
        alarm_page_add_unavailable(&list->page, text_builder_view(&label),
                                   view_reason(instance) != NULL ? view_reason(instance) : "it is not running");
        return;
    }
    struct query *query = map_get_cstr(&list->queries, worker->id);
    if (query == NULL) query = arena_zalloc(&req->arena, sizeof *query);
    query->req = req;
    (void)map_put_cstr(&list->queries, worker->id, query);
    (void)map_put_cstr(&query->labels, instance->pipeline_id, request_copy(req, label.data));
}

/* Responds with 404 and returns false if a filter names an unknown group or pipeline. */
static bool select_instances(struct request *req)
{
    const struct control *control = backend_control(req->backend);
    const char *group = api_query_text(req, "group"), *pipeline = api_query_text(req, "pipeline");
    const struct group *only = group == NULL ? NULL : control_group(control, group);
    bool is_found = pipeline == NULL;
    if (group != NULL && only == NULL) {
        request_fail(req, 404, "group_not_found", "There is no pipeline group '%s'", group);
        return false;
    }
    MAP_EACH (entry, &control->instances) {
        const struct instance *instance = entry->value;
        if ((only != NULL && instance->group != only) || (pipeline != NULL && !health_selects(instance, pipeline)))
            continue;
        is_found = true;
        if (instance_has_alarms(instance)) add_instance(req, instance);
    }
    if (!is_found) request_fail(req, 404, "pipeline_not_found", "There is no pipeline '%s'", pipeline);
    return is_found;
}

static struct listing *listing_new(struct request *req, void (*done)(struct request *req, struct text page))
{
    struct listing *list = request_state(req, sizeof *list);
    req->free_state = listing_free;
    list->done = done;
    list->pending = 1; /* An extra count prevents completion before all queries have started. */
    return list;
}

static void start_queries(struct request *req)
{
    const struct listing *list = req->state;
    MAP_EACH (entry, &list->queries)
        start_query(req, control_worker(backend_control(req->backend), entry->key), entry->value);
    end_query(req);
}

static void listing_start(struct request *req)
{
    if (select_instances(req)) start_queries(req);
}

/* ---- Deleting pipelines ---- */

static bool can_deliver(const struct control *control, const struct instance *instance)
{
    static const enum condition_type obstacles[] = {CONDITION_NOT_RUNNING, CONDITION_CONNECTOR_DOWN,
                                                    CONDITION_SINK_BACKLOG, CONDITION_SINK_FAILING};
    struct instance_health health;
    health_of_instance(control, instance, clock_wall_ms(), &health);
    for (size_t i = 0; i < ARRAY_COUNT(obstacles); i++)
        if (health.conditions[obstacles[i]].is_present) return false;
    return inspect_is_reachable(instance->current.worker) && instance->reshard == RESHARD_NONE;
}

static void on_deleted_alarms_listed(struct request *req, struct text json)
{
    struct json *page = NULL;
    INVARIANT(json_parse_trusted(&page, json) == 0);
    const struct json *active = json_first(json_get(page, "alarms"));
    /* The page is empty if its alarm has ended while it was read. */
    for (const struct json *c = json_first(json_get(page, "counts")); c != NULL && active == NULL; c = json_next(c))
        if (json_u64_or(c, "active", 0) > 0) active = c;
    const struct json *found = active != NULL ? active : json_first(json_get(page, "unavailable"));
    if (found != NULL) {
        request_fail(req, 409, "confirmation_required",
                     "Pipeline '%s' %s active alarms that would stay raised at its sinks, because it is not running or "
                     "a connector is failing. Repair it first" DISCARD_FIX,
                     json_text_or(found, "pipeline", ""), active != NULL ? "has" : "may have");
    } else {
        listing_free(req->state);
        req->free_state = NULL;
        req->has_checked_alarms = true;
        request_to_leader(req);
    }
    json_free(page);
}

bool api_check_alarms(struct request *req, const struct group *group, const struct spec *next, bool may_discard)
{
    const struct instance *first = NULL;
    uint32_t count = 0;
    for (uint32_t i = 0; !req->has_checked_alarms && i < group->instances.count; i++) {
        const struct instance *instance = group->instances.items[i];
        if (next != NULL && spec_pipeline_find(next, text_of(instance_spec(instance)->name)) != NULL) continue;
        if (!instance->has_run || !instance_has_alarms(instance) ||
            (!may_discard && instance->deletion != DELETION_NONE) ||
            can_deliver(backend_control(req->backend), instance))
            continue;
        if (count++ == 0) first = instance;
        if (may_discard) continue;
        if (count == 1) listing_new(req, on_deleted_alarms_listed)->page.limit = 1;
        add_instance(req, instance);
    }
    if (may_discard || count == 0) {
        warn(req, first, count);
        return true;
    }
    start_queries(req);
    return false;
}

/* ---- The list ---- */

static void respond_page(struct request *req, struct text page)
{
    request_respond(req, 200, page);
}

void api_alarms_list(struct request *req)
{
    struct listing *list = listing_new(req, respond_page);
    uint64_t limit = LIMIT_ALARMS_PAGE_DEFAULT;
    struct text cursor;
    if (!api_query_u64(req, "limit", LIMIT_PAGE_MAX, &limit)) return;
    if (!api_query_bool(req, "transitions", &list->wants_transitions)) return;
    list->page.limit = (uint32_t)limit;
    list->id = api_query_text(req, "id");
    if (list->id != NULL && !alarm_id_parse(text_of(list->id), &(uint64_t){0}))
        request_fail(req, 400, "invalid_parameter", "id must be the id of an alarm, which has 16 hexadecimal digits");
    else if (limit == 0)
        request_fail(req, 400, "invalid_parameter", "limit must be from 1 to %u", LIMIT_PAGE_MAX);
    else if (http_request_query(req->received, "cursor", &cursor) && !alarm_page_set_cursor(&list->page, cursor))
        request_fail(req, 400, "invalid_parameter", "cursor must be the value of `next` in the previous response");
    else
        listing_start(req);
}

/* ---- One alarm ---- */

static void fail_not_found(struct request *req)
{
    request_fail(req, 404, "alarm_not_found", "No active alarm has the id '%s'", req->args[0]);
}

static void find_alarm(struct request *req, void (*done)(struct request *req, struct text page))
{
    struct listing *list = listing_new(req, done);
    list->page.limit = 1;
    list->id = req->args[0];
    if (alarm_id_parse(text_of(list->id), &(uint64_t){0}))
        listing_start(req);
    else
        fail_not_found(req);
}

/* Returns the parsed page, which the caller owns. If it has no alarm, responds with an error and returns NULL. */
static struct json *parse_found(struct request *req, struct text json)
{
    struct json *page = NULL;
    /* json_parse_trusted would round a 64-bit key. */
    if (json_parse_bounded(&page, json, LIMIT_JSON_NODES_BATCH_MAX, NULL) == 0 &&
        json_count(json_get(page, "alarms")) > 0)
        return page;
    const struct json *missing = json_first(json_get(page, "unavailable"));
    if (missing == NULL)
        fail_not_found(req);
    else
        request_fail(req, 502, "routing_failed", "The alarm was not found, but pipeline '%s/%s' could not be read: %s",
                     json_text_or(missing, "group", ""), json_text_or(missing, "pipeline", ""),
                     json_text_or(missing, "error", ""));
    json_free(page);
    return NULL;
}

static void respond_alarm(struct request *req, struct text json)
{
    struct json *page = parse_found(req, json);
    if (page == NULL) return;
    json_put_value(request_json(req), json_first(json_get(page, "alarms")));
    json_free(page);
    request_respond_json(req, 200);
}

void api_alarm_get(struct request *req)
{
    find_alarm(req, respond_alarm);
}

/* The response body already contains the alarm. */
static void on_removed(void *arg, const struct http_response *response)
{
    struct request *req = arg;
    OWNED(text_builder) why = {0};
    struct json *reply = inspect_parse_reply(response, &why);
    if (reply == NULL)
        request_fail(req, 502, "routing_failed", "The removal was not confirmed: %s", text_builder_cstr(&why));
    else if (!json_bool_or(reply, "removed", false))
        fail_not_found(req);
    else
        request_respond_json(req, 200);
    json_free(reply);
}

static const struct instance *owner_of(const struct request *req, const struct json *alarm)
{
    const struct group *group = control_group(backend_control(req->backend), json_text_or(alarm, "group", ""));
    for (uint32_t i = 0; group != NULL && i < group->instances.count; i++)
        if (strcmp(group->instances.items[i]->name, json_text_or(alarm, "pipeline", "")) == 0)
            return group->instances.items[i];
    return NULL;
}

static void audit_removal(struct request *req, const struct instance *instance, const struct json *alarm)
{
    OWNED(text_builder) json = {0};
    struct text_builder *fields = &req->audit_fields;
    struct text key;
    json_put_value(&(struct json_writer){.out = &json}, json_get(alarm, "key"));
    if (json_as_text(json_get(alarm, "key"), &key) != 0) key = text_builder_view(&json);
    text_append_format(fields, " rule=%s/%s alarm=", instance->group->name, instance->name);
    audit_append_value(fields, text_of(json_text_or(alarm, "alarm", "")));
    text_append_cstr(fields, " key=");
    audit_append_value(fields, key);
    req->may_have_effect = true;
}

static void remove_alarm(struct request *req, struct text json)
{
    OWNED(text_builder) body = {0};
    struct json *page = parse_found(req, json);
    if (page == NULL) return;
    const struct json *alarm = json_first(json_get(page, "alarms"));
    const struct instance *instance = owner_of(req, alarm);
    const char *obstacle = inject_obstacle(instance);
    if (obstacle != NULL) {
        request_fail(req, 502, "routing_failed", "Pipeline '%s/%s' cannot remove the alarm: %s",
                     json_text_or(alarm, "group", ""), json_text_or(alarm, "pipeline", ""), obstacle);
    } else {
        audit_removal(req, instance, alarm);
        json_put_value(request_json(req), alarm);
        json_object_add_text(&body, TEXT("id"), text_of(req->args[0]));
        (void)inject_call(req, inject_runner(instance), instance->pipeline_id, "remove-alarm", text_builder_view(&body),
                          on_removed, req);
    }
    json_free(page);
}

void api_alarm_delete(struct request *req)
{
    if (request_audit_admit(req)) find_alarm(req, remove_alarm);
}
