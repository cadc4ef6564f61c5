/* Serves the cluster's event history, as a paginated list and as a stream of server-sent events. */
#include <inttypes.h>

#include "common/base/clock.h"
#include "common/base/mem.h"
#include "coordinator/api/handler.h"
#include "coordinator/api/file_conditions.h"
#include "coordinator/api/routes/events.h"
#include "coordinator/api/routes/topology.h"
#include "coordinator/api/worker_calls/inject.h"

#define STREAM_COMMENT_MS 15000u
#define STREAM_COUNTERS_MS 1000u
#define STREAM_WORKER_TIMEOUT_MS 3000u /* Timeout for a request to a worker. */

static uint64_t last_index(const struct control *control)
{
    return control->history_count == 0 ? 0 : control_history(control, control->history_count - 1)->index;
}

static uint64_t first_index(const struct control *control)
{
    return control->history_count == 0 ? 0 : control_history(control, 0)->index;
}

/* Returns the history position of the first event whose log index is greater than `since`. */
static uint32_t position_after(const struct control *control, uint64_t since)
{
    uint32_t low = 0, high = control->history_count;
    while (low < high) {
        uint32_t middle = low + (high - low) / 2;
        if (control_history(control, middle)->index > since)
            high = middle;
        else
            low = middle + 1;
    }
    return low;
}

struct selection {
    uint64_t since;
    uint64_t limit;
    uint64_t last; /* Return only this many of the newest events. 0 starts at the oldest event. */
    struct text kind;
    struct text subject;
};

/* Returns true if the event concerns `subject`. A group name also matches the events of the group's pipelines. */
static bool matches_subject(const struct history_event *event, struct text subject)
{
    struct text id = text_of(event->subject_id);
    if (event->subject_type != SUBJECT_PIPELINE || id.length <= subject.length) return text_equal(subject, id);
    return id.data[subject.length] == '/' && text_equal(text_slice(id.data, subject.length), subject);
}

static bool matches_selection(const struct selection *selection, const struct history_event *event)
{
    if (selection->kind.length > 0 && !text_is(selection->kind, history_kind_name(event->kind))) return false;
    return selection->subject.length == 0 || matches_subject(event, selection->subject);
}

/* Parses the query parameters. On error, responds with 400 and returns false. */
static bool read_selection(struct request *req, struct selection *out)
{
    int kind = 0;
    *out = (struct selection){.limit = LIMIT_EVENTS_PAGE_DEFAULT};
    if (!api_query_u64(req, "since", JSON_INTEGER_MAX, &out->since) ||
        !api_query_u64(req, "limit", LIMIT_PAGE_MAX, &out->limit))
        return false;
    struct text last;
    bool has_last = http_request_query(req->received, "last", &last);
    if (!api_query_u64(req, "last", LIMIT_PAGE_MAX, &out->last)) return false;
    (void)http_request_query(req->received, "subject", &out->subject);
    bool has_kind = http_request_query(req->received, "kind", &out->kind),
         is_empty = out->limit == 0 || (has_last && out->last == 0);
    if (!is_empty && (!has_kind || names_find(&history_kind_names, out->kind, &kind))) return true;
    request_fail(req, 400, "invalid_parameter", "%s",
                 is_empty ? "limit and last must be numbers from 1 to 1000" : "kind is not a known event kind");
    return false;
}

/* Returns the history position at which the response starts. */
static uint32_t first_selected(const struct control *control, const struct selection *selection)
{
    uint32_t first = position_after(control, selection->since), at = control->history_count;
    if (selection->last == 0) return first;
    for (uint64_t left = selection->last; at > first && left > 0; at--)
        left -= matches_selection(selection, control_history(control, at - 1));
    return at;
}

void api_events_list(struct request *req)
{
    const struct control *control = backend_control(req->backend);
    struct selection selection;
    if (!read_selection(req, &selection)) return;
    struct json_writer *w = request_json(req);
    json_begin_object(w);
    json_field_array(w, "events");
    bool is_page_full = false;
    uint64_t count = 0, next = selection.since;
    for (uint32_t i = first_selected(control, &selection); i < control->history_count; i++) {
        const struct history_event *event = control_history(control, i);
        if (!matches_selection(&selection, event)) continue;
        is_page_full = selection.last == 0 && count >= selection.limit && event->index != next;
        if (is_page_full) break;
        view_event(w, control, i);
        count++;
        next = event->index;
    }
    json_end_array(w);
    if (!is_page_full && last_index(control) > next) next = last_index(control);
    json_field_u64(w, "next_since", next);
    json_field_u64(w, "first_index", first_index(control));
    json_field_u64(w, "last_index", last_index(control));
    json_field_bool(w, "truncated",
                    control->history_count >= control->retention.events && selection.since < first_index(control));
    json_end_object(w);
    request_respond_json(req, 200);
}

/* ---- Event stream ---- */
/* A metrics request to a worker. The response callback frees it, possibly after the stream has ended. */
struct worker_query {
    struct stream *stream; /* NULL once the stream has ended. */
    struct http_client_request *call;
};

struct stream {
    struct list node;
    struct request *req;
    uint64_t sent_index;
    uint64_t sent_revision; /* The telemetry revision that was last sent. */
    struct net_timer *comment, *counters, *members, *operators;
    bool awaits_members;
    const char *group, *pipeline; /* The pipeline whose operator metrics the client requested, or NULL. */
    struct worker_query *worker_query; /* The worker request in flight, or NULL. */
};

static void stream_free(void *state)
{
    struct stream *stream = state;
    stream->req->api->streams_count--;
    net_timer_stop(&stream->comment);
    net_timer_stop(&stream->counters);
    net_timer_stop(&stream->members);
    net_timer_stop(&stream->operators);
    list_remove(&stream->node);
    if (stream->worker_query == NULL) return;
    stream->worker_query->stream = NULL;
    http_client_cancel(stream->worker_query->call);
}

/* Reserves a stream slot, or responds with 503 and returns false. An API key must leave as many slots free as it holds,
 * so a single key can use at most half of them. */
static bool reserve_stream_slot(struct request *req)
{
    uint32_t own_count = 0, all = 0;
    LIST_EACH (node, &req->api->requests) {
        const struct request *other = container_of(node, struct request, node);
        /* A trace lingers briefly after its client disconnects. */
        if (!other->is_stream || other->http == NULL) continue;
        all++;
        own_count += strcmp(other->actor, req->actor) == 0;
    }
    if (all + own_count >= 2 * LIMIT_STREAMS_MAX) {
        request_fail(req, 503, "overloaded",
                     "Too many open streams on this coordinator (%u with key '%s', %u with other keys). "
                     "Close a trace or a dashboard, or use another coordinator",
                     own_count, req->actor, all - own_count);
        return false;
    }
    req->api->streams_count++;
    req->is_stream = true;
    return true;
}

bool api_stream_begin(struct request *req)
{
    return api_stream_begin_as(req, "text/event-stream");
}

bool api_stream_begin_as(struct request *req, const char *content_type)
{
    if (req->method == HTTP_HEAD) {
        request_respond_as(req, 200, content_type, TEXT(""));
        return false;
    }
    if (!reserve_stream_slot(req)) return false;
    request_header(req, "cache-control", "no-store");
    request_add_common_headers(req);
    request_audit(req, 200, TEXT(""));
    http_stream_begin(req->http, req->headers.items, req->headers.count, content_type);
    return true;
}

void api_stream_end(struct request *req)
{
    struct http_request *http = req->http;
    req->http = NULL;
    if (http != NULL) {
        http_request_set_user(http, NULL);
        http_stream_close(http);
    }
    request_free(req);
}

static void on_stream_gone(struct request *req)
{
    request_free(req);
}

/* Sends a chunk. Closes and frees the stream if the client is too slow. */
static void stream_put(struct stream *stream, struct text chunk)
{
    if (chunk.length > 0) request_send_chunk(stream->req, chunk);
    if (http_stream_unsent_bytes(stream->req->http) > API_STREAM_UNSENT_BYTES_MAX) api_stream_end(stream->req);
}

static void stream_send(struct stream *stream, const struct control *control)
{
    OWNED(text_builder) chunk = {0};
    for (uint32_t i = position_after(control, stream->sent_index); i < control->history_count; i++) {
        const struct history_event *event = control_history(control, i);
        struct json_writer w = json_writer_of(&chunk);
        bool is_last = i + 1 == control->history_count || control_history(control, i + 1)->index != event->index;
        /* Only the last event of a log index carries the id, so a client that resumes from that id misses nothing. */
        if (is_last) text_append_format(&chunk, "id: %" PRIu64 "\n", event->index);
        text_append_format(&chunk, "event: %s\ndata: ", history_kind_name(event->kind));
        view_event(&w, control, i);
        text_append_cstr(&chunk, "\n\n");
    }
    stream->sent_index = last_index(control);
    stream_put(stream, text_builder_view(&chunk));
}

void api_events_stream_wake(struct api *api)
{
    const struct control *control = backend_control(api->backend);
    LIST_EACH (node, &api->streams) {
        struct stream *stream = container_of(node, struct stream, node);
        if (stream->req->must_end_stream) /* Its key was revoked while the request was throttled. */
            api_stream_end(stream->req);
        else if (last_index(control) > stream->sent_index)
            stream_send(stream, control);
    }
}

static bool has_lost_role(const struct request *req)
{
    struct text key = api_presented_key(req->received);
    const char *actor;
    return api_role_of(req->backend->keys.items, req->backend->keys.count, key, &actor) < req->role;
}

void api_end_streams(struct api *api, enum api_streams which)
{
    LIST_EACH (node, &api->requests) {
        struct request *req = container_of(node, struct request, node);
        req->must_end_stream |= which == API_STREAMS_ALL || has_lost_role(req);
    }
    LIST_EACH (node, &api->streams) {
        struct request *req = container_of(node, struct stream, node)->req;
        if (req->must_end_stream) api_stream_end(req);
    }
}

static void on_comment(void *arg)
{
    struct stream *stream = arg;
    request_send_chunk(stream->req, TEXT(": keep-alive\n\n"));
}

static void put_memory(struct json_writer *w, const struct backend *backend, uint64_t since)
{
    json_field_array(w, "workers");
    MAP_EACH (entry, &backend_control(backend)->workers) {
        const struct worker *worker = entry->value;
        const struct telemetry_worker *reported = telemetry_worker(backend->telemetry, worker->id);
        if (reported == NULL || reported->memory_revision <= since) continue;
        json_begin_object(w);
        json_field_cstr(w, "id", worker->id);
        telemetry_put_memory(w, backend->telemetry, worker->id);
        json_end_object(w);
    }
    json_end_array(w);
}

/* Some conditions appear or clear as time passes, without a new log entry. The hash lets clients detect that. */
static uint32_t conditions_hash(const struct control *control, const struct api *api)
{
    OWNED(file_conditions) files = file_conditions_read(api);
    uint64_t hash = BYTES_HASH_SEED, wall_ms = clock_wall_ms();
    for (uint32_t i = 0; i < files.count; i++) hash = text_hash(hash, text_of(files.items[i].cause));
    MAP_EACH (entry, &control->instances) {
        struct instance_health health;
        bool is_present[CONDITION_TYPES];
        health_of_instance(control, entry->value, wall_ms, &health);
        for (int type = 0; type < CONDITION_TYPES; type++) is_present[type] = health.conditions[type].is_present;
        hash = bytes_hash(hash, is_present, sizeof is_present);
        hash = bytes_hash(hash, &health.worst, sizeof health.worst);
    }
    return (uint32_t)hash;
}

/* Sends a "counters" event. It has no id because it is not part of the history. */
static void on_counters(void *arg)
{
    struct stream *stream = arg;
    const struct backend *backend = stream->req->backend;
    OWNED(text_builder) chunk = {0};
    struct json_writer w = json_writer_of(&chunk);
    text_append_cstr(&chunk, "event: counters\ndata: ");
    json_begin_object(&w);
    json_field_u64(&w, "applied_index", backend_status(backend).applied_index);
    json_field_u64(&w, "conditions_hash", conditions_hash(backend_control(backend), stream->req->api));
    view_pipeline_counters(&w, backend, stream->sent_revision);
    put_memory(&w, backend, stream->sent_revision);
    json_end_object(&w);
    text_append_cstr(&chunk, "\n\n");
    stream->sent_revision = backend->telemetry->revision;
    stream_put(stream, text_builder_view(&chunk));
}

static void on_members(void *arg)
{
    struct stream *stream = arg;
    stream->awaits_members = true;
    api_members_for_streams(stream->req);
}

void api_events_stream_members(struct api *api, struct text members)
{
    OWNED(text_builder) chunk = {0};
    text_append_format(&chunk, "event: members\ndata: %.*s\n\n", (int)members.length, members.data);
    LIST_EACH (node, &api->streams) {
        struct stream *stream = container_of(node, struct stream, node);
        if (!stream->awaits_members) continue;
        stream->awaits_members = false;
        stream_put(stream, text_builder_view(&chunk));
    }
}

/* Sends an "operators" event. May free the stream. */
static void send_operators(struct stream *stream, const struct http_response *response)
{
    OWNED(text_builder) chunk = {0};
    struct json_writer w = json_writer_of(&chunk);
    text_append_cstr(&chunk, "event: operators\ndata: ");
    json_begin_object(&w);
    api_put_operators(&w, response);
    json_end_object(&w);
    text_append_cstr(&chunk, "\n\n");
    stream_put(stream, text_builder_view(&chunk));
}

static void on_operators_response(void *arg, const struct http_response *response)
{
    struct worker_query *worker_query = arg;
    struct stream *stream = worker_query->stream;
    free(worker_query);
    if (stream == NULL) return;
    stream->worker_query = NULL;
    send_operators(stream, response);
}

/* Requests the operator metrics from the worker that runs the pipeline. Coordinators do not store them. */
static void on_operators(void *arg)
{
    struct stream *stream = arg;
    if (stream->worker_query != NULL) return;
    const struct group *group = control_group(backend_control(stream->req->backend), stream->group);
    const struct instance *instance = group == NULL ? NULL : group_instance(group, stream->pipeline);
    const struct worker *worker = inject_runner(instance);
    if (worker == NULL) {
        send_operators(stream, NULL);
        return;
    }
    stream->req->deadline_ms = clock_monotonic_ms() + STREAM_WORKER_TIMEOUT_MS;
    stream->worker_query = mem_zalloc(sizeof *stream->worker_query);
    stream->worker_query->stream = stream;
    stream->worker_query->call = inject_call(stream->req, worker, instance->pipeline_id, "metrics", TEXT(""),
                                             on_operators_response, stream->worker_query);
}

/* Parses ?operators=GROUP/PIPELINE, and leaves the outputs unchanged if it is absent. On error, responds with 400 and
 * returns false. */
static bool read_pipeline(struct request *req, const char **group, const char **pipeline)
{
    struct text path;
    if (!http_request_query(req->received, "operators", &path)) return true;
    char *copy = arena_strndup(&req->arena, path.data, path.length), *slash = strchr(copy, '/');
    if (slash == NULL) {
        request_fail(req, 400, "invalid_parameter", "operators must be GROUP/PIPELINE");
        return false;
    }
    *slash = '\0';
    *group = copy;
    *pipeline = slash + 1;
    return true;
}

void api_events_stream(struct request *req)
{
    struct text resume;
    const char *group = NULL, *pipeline = NULL;
    bool has_counters, has_members;
    uint64_t since = last_index(backend_control(req->backend));
    if (!api_query_u64(req, "since", JSON_INTEGER_MAX, &since) || !api_query_bool(req, "counters", &has_counters))
        return;
    if (!api_query_bool(req, "members", &has_members) || !read_pipeline(req, &group, &pipeline)) return;
    if (http_request_header(req->received, "last-event-id", &resume) &&
        text_parse_u64(resume, JSON_INTEGER_MAX, &since) != 0) {
        request_fail(req, 400, "invalid_parameter", "last-event-id must be an index");
        return;
    }
    if (!api_stream_begin(req)) return;
    struct stream *stream = request_state(req, sizeof *stream);
    *stream = (struct stream){.req = req, .sent_index = since, .group = group, .pipeline = pipeline};
    list_append(&req->api->streams, &stream->node);
    req->free_state = stream_free;
    req->on_gone = on_stream_gone;
    stream->comment = net_timer_start(req->backend->loop, STREAM_COMMENT_MS, STREAM_COMMENT_MS, on_comment, stream);
    if (has_counters)
        stream->counters = net_timer_start(req->backend->loop, 1, STREAM_COUNTERS_MS, on_counters, stream);
    if (has_members) stream->members = net_timer_start(req->backend->loop, 1, STREAM_COUNTERS_MS, on_members, stream);
    if (group != NULL)
        stream->operators = net_timer_start(req->backend->loop, 1, STREAM_COUNTERS_MS, on_operators, stream);
    stream_send(stream, backend_control(req->backend));
}
