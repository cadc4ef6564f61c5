/* Streams the outcomes of a pipeline's inputs as server-sent events. The worker counts all inputs and explains a sample
 * of them. The coordinator polls the worker several times per second and follows the pipeline when it migrates. The
 * worker stops tracing when the polling stops. A stream has one trace for each replica that its path selects. */
#include <inttypes.h>

#include "common/base/clock.h"
#include "common/base/mem.h"
#include "common/base/topic.h"
#include "common/base/url.h"
#include "coordinator/api/handler.h"
#include "coordinator/api/routes/events.h"
#include "coordinator/api/worker_calls/inspect.h"
#include "coordinator/api/views/trace_view.h"

/* Interval for detecting a migration. It is short because the new worker only starts tracing when it is first
 * polled. */
#define CHECK_INTERVAL_MS 50u
#define POLL_INTERVAL_MS 250u
#define WORKER_TIMEOUT_MS 3000u
/* Maximum interval between summaries, and the delay before a "waiting" event. A normal failover is faster than this. */
#define QUIET_MS 1000u
#define SECONDS_MAX 86400u

struct trace {
    struct request *req;
    const char *name; /* The replica's name, such as "px#1". In the request's arena. */
    struct trace_view view;
    struct http_client_request *call; /* The worker request in flight, or NULL. */
    char *worker; /* Id of the worker that responded last, or NULL before the first response. */
    uint64_t epoch, count; /* Trace cursor from the worker's last response. */
    uint64_t polled_epoch, polled_ms, responded_ms;
    bool has_polled_previous; /* The final poll of the previous worker was attempted after a migration. */
    bool has_gap; /* The final poll of the previous worker failed, so inputs may be missing from the trace. */
    bool is_waiting; /* A "waiting" event was sent, and the worker has not responded since. */
};

struct trace_stream {
    struct request *req;
    struct net_timer *timer;
    struct trace *traces; /* Ordered by replica number. */
    uint32_t count;
    uint32_t next_replica; /* Greater than the number of every traced replica. */
    uint64_t until_ms; /* Monotonic end time, or 0 to run until the client disconnects. */
};

static void stream_free(void *state)
{
    struct trace_stream *stream = state;
    stream->req->api->streams_count--;
    net_timer_stop(&stream->timer);
    for (uint32_t i = 0; i < stream->count; i++) {
        trace_view_free(&stream->traces[i].view);
        free(stream->traces[i].worker);
    }
    free(stream->traces);
}

static void flush(struct trace *trace)
{
    if (trace->view.out.length > 0 && trace->req->http != NULL)
        request_send_chunk(trace->req, text_builder_view(&trace->view.out));
    text_builder_clear(&trace->view.out);
}

/* Ends the stream. If `why` is NULL, no "end" event is sent, so the client reconnects to another coordinator. */
static void end_stream(struct trace_stream *stream, const char *why)
{
    for (uint32_t i = 0; i < stream->count; i++) {
        struct trace *trace = &stream->traces[i];
        if (why != NULL) trace_view_summarize(&trace->view, clock_monotonic_ms());
        if (why != NULL && i == stream->count - 1)
            text_append_format(&trace->view.out, "event: end\ndata: {\"why\":\"%s\"}\n\n", why);
        flush(trace);
    }
    api_stream_end(stream->req);
}

static const struct instance *instance_of(const struct trace *trace)
{
    const struct group *group = control_group(backend_control(trace->req->backend), trace->req->args[0]);
    return group == NULL ? NULL : group_instance(group, trace->name);
}

static void emit_waiting(struct trace *trace, const char *what, const char *why)
{
    if (trace->is_waiting || (trace->worker != NULL && clock_monotonic_ms() < trace->responded_ms + QUIET_MS)) return;
    OWNED(text_builder) text = {0};
    text_append_format(&text, "%s%s%s", what, why == NULL ? "" : ": ", why == NULL ? "" : why);
    struct json_writer w = trace_view_begin(&trace->view, "waiting");
    json_field_text(&w, "text", text_builder_view(&text));
    trace_view_end(&w);
    trace->is_waiting = true;
}

static const struct migration *find_migration(const struct control *control, const struct instance *instance,
                                              uint64_t epoch)
{
    MAP_EACH (entry, &control->migrations) {
        const struct migration *migration = entry->value;
        if (migration->epoch == epoch && strcmp(migration->pipeline_id, instance->pipeline_id) == 0) return migration;
    }
    return NULL;
}

static void put_move(const struct trace *trace, const struct instance *instance, const char *worker, uint64_t epoch,
                     struct json_writer *w)
{
    const struct control *control = backend_control(trace->req->backend);
    const struct migration *move = find_migration(control, instance, epoch);
    const struct worker *previous = control_worker(control, trace->worker);
    bool is_lost = (move != NULL && move->reason == MOVE_FAILOVER) || (previous != NULL && worker_is_lost(previous));
    is_lost &= previous == NULL || previous->lost_cause != WORKER_REASON_STOPPED;
    json_field_time(w, "at", move == NULL ? instance->since_ms : move->created_at_ms);
    json_field_cstr(w, "from", trace->worker);
    json_field_cstr(w, "why", is_lost ? "lost" : strcmp(worker, trace->worker) == 0 ? "restarted" : "moved");
    if (move == NULL || move->finished_at_ms < move->created_at_ms)
        json_field_null(w, "after_ms");
    else
        json_field_u64(w, "after_ms", move->finished_at_ms - move->created_at_ms);
    json_field_bool(w, "has_gap", trace->has_gap);
}

static void emit_placement(struct trace *trace, const struct instance *instance, const char *worker, uint64_t epoch)
{
    bool has_moved = trace->worker != NULL && epoch != trace->epoch;
    struct json_writer w = trace_view_begin(&trace->view, has_moved ? "moved" : "running");
    json_field_cstr(&w, "worker_id", worker);
    json_field_u64(&w, "epoch", epoch);
    json_field_u64(&w, "version", instance_running_version(instance));
    if (has_moved) put_move(trace, instance, worker, epoch, &w);
    trace_view_end(&w);
}

/* ---- Polling the worker ---- */
static void poll_worker(struct trace *trace, const struct instance *instance, const struct worker *worker,
                        const char *extra_query, http_done_fn done)
{
    OWNED(text_builder) verb = {0};
    text_append_format(&verb, "trace?epoch=%" PRIu64 "&after=%" PRIu64 "%s", trace->epoch, trace->count, extra_query);
    if (trace->view.filter.topic.length > 0) text_append_cstr(&verb, "&topic=");
    url_append_encoded(&verb, trace->view.filter.topic);
    trace->req->deadline_ms = clock_monotonic_ms() + WORKER_TIMEOUT_MS;
    trace->call =
        inject_call(trace->req, worker, instance->pipeline_id, text_builder_cstr(&verb), TEXT(""), done, trace);
}

/* Returns the parsed response, which the caller owns, or NULL if the call failed. */
static struct json *parse_response(struct trace *trace, const struct http_response *response)
{
    struct json *body = NULL;
    struct json_error why;
    trace->call = NULL;
    return response->error == 0 && response->status == 200 && json_parse(&body, response->body, &why) == 0 ? body
                                                                                                           : NULL;
}

/* Receives the inputs that the previous worker traced between the last poll and the migration. */
static void on_previous_response(void *arg, const struct http_response *response)
{
    struct trace *trace = arg;
    struct json *body = parse_response(trace, response);
    trace->has_gap = body == NULL;
    if (body != NULL) trace_view_add_response(&trace->view, body, clock_monotonic_ms());
    json_free(body);
    flush(trace);
}

/* Polls the previous worker one last time. The new worker retains its traced inputs and is polled again afterwards. */
static void poll_previous_worker(struct trace *trace, const struct instance *instance)
{
    const struct worker *previous = control_worker(backend_control(trace->req->backend), trace->worker);
    trace->has_polled_previous = trace->has_gap = true;
    trace->polled_ms = 0;
    if (inspect_is_reachable(previous)) poll_worker(trace, instance, previous, "&ended=true", on_previous_response);
}

static void process_response(struct trace *trace, const struct instance *instance, const struct json *body)
{
    const char *worker = json_text_or(body, "worker_id", "");
    uint64_t epoch = json_u64_or(body, "epoch", 0);
    bool is_first = trace->worker == NULL, is_new_epoch = epoch != trace->epoch;
    bool is_running = is_new_epoch || instance_accepts_requests(instance);
    if (is_running) trace->responded_ms = clock_monotonic_ms();
    if (is_new_epoch && !is_first && !trace->has_polled_previous) {
        poll_previous_worker(trace, instance);
        return;
    }
    if (is_new_epoch || (is_running && trace->is_waiting)) emit_placement(trace, instance, worker, epoch);
    /* Do not count inputs that arrived before the client connected. */
    if (is_new_epoch) trace_view_set_baseline(&trace->view, is_first ? body : NULL);
    mem_replace(&trace->worker, worker);
    trace->epoch = epoch;
    trace->count = json_u64_or(body, "count", 0);
    trace->has_polled_previous = false;
    trace->is_waiting &= !is_running;
    trace_view_add_response(&trace->view, body, clock_monotonic_ms());
}

/* The caller owns *body, whatever the result. */
static bool is_overloaded(const struct http_response *response, struct json **body)
{
    return json_parse(body, response->body, NULL) == 0 && strcmp(json_text_or(*body, "code", ""), "overloaded") == 0;
}

static void on_response(void *arg, const struct http_response *response)
{
    struct trace *trace = arg;
    struct json *body = parse_response(trace, response), *refusal = NULL;
    const struct instance *instance = instance_of(trace);
    if (body != NULL && instance != NULL)
        process_response(trace, instance, body);
    else if (response->error != 0)
        emit_waiting(trace, "cannot reach the pipeline's worker", inject_error(response));
    else if (is_overloaded(response, &refusal))
        emit_waiting(trace, "cannot trace yet", json_text_or(refusal, "error", NULL));
    else
        emit_waiting(trace, "not running", instance == NULL ? NULL : view_reason(instance));
    json_free(refusal);
    json_free(body);
    flush(trace);
}

static void poll_if_due(struct trace *trace, const struct instance *instance, uint64_t now_ms)
{
    const struct worker *worker = instance->current.worker;
    bool is_running = inject_runner(instance) != NULL;
    if (!is_running) emit_waiting(trace, "not running", view_reason(instance));
    /* An instance that has lost a connection still reports its deliveries. */
    bool has_trace = is_running || (inspect_is_reachable(worker) && instance->current.epoch == trace->epoch);
    if (has_trace && trace->call == NULL &&
        (now_ms >= trace->polled_ms + POLL_INTERVAL_MS || instance->current.epoch != trace->polled_epoch)) {
        trace->polled_ms = now_ms;
        trace->polled_epoch = instance->current.epoch;
        poll_worker(trace, instance, worker, "", on_response);
    }
    if (now_ms >= trace->view.summarized_ms + QUIET_MS) trace_view_summarize(&trace->view, now_ms);
    flush(trace);
}

static bool have_replicas_changed(const struct trace_stream *stream)
{
    for (uint32_t i = 0; i < stream->count; i++)
        if (instance_of(&stream->traces[i]) == NULL) return true;
    return stream->traces[0].view.has_replica && inspect_replica_from(stream->req, stream->next_replica) != NULL;
}

/* This is the only function that ends the stream. It first cancels the calls in flight, whose callbacks still need
 * their traces. */
static void on_timer(void *arg)
{
    struct trace_stream *stream = arg;
    struct request *req = stream->req;
    uint64_t now_ms = clock_monotonic_ms();
    bool is_aborted = req->http == NULL || req->api->is_stopping || req->must_end_stream ||
                      http_stream_unsent_bytes(req->http) > API_STREAM_UNSENT_BYTES_MAX;
    bool is_late = stream->until_ms != 0 && now_ms >= stream->until_ms;
    bool must_end = is_aborted || is_late || have_replicas_changed(stream), has_calls = false;
    for (struct trace *trace = stream->traces; trace < stream->traces + stream->count; trace++) {
        has_calls |= trace->call != NULL;
        if (!must_end)
            poll_if_due(trace, instance_of(trace), now_ms);
        else if (trace->call != NULL)
            http_client_cancel(trace->call);
    }
    if (must_end && !has_calls) end_stream(stream, is_aborted ? NULL : is_late ? "time" : "gone");
}

/* True if a level of the filter is a single space, to which a query decodes an unencoded `+`. */
static bool has_space_level(struct text rest)
{
    for (bool has_more = true; has_more;) {
        struct text level;
        has_more = text_cut(rest, '/', &level, &rest);
        if (text_is(level, " ")) return true;
    }
    return false;
}

static bool read_topic(struct request *req, struct text *out)
{
    struct text topic;
    if (!http_request_query(req->received, "topic", &topic)) return true;
    if (topic_is_trace_filter(topic) && !has_space_level(topic)) {
        *out = arena_text(&req->arena, topic);
        return true;
    }
    request_fail(req, 400, "invalid_parameter", "Invalid topic filter: %s",
                 has_space_level(topic) ? "a level is a space; in a URL, write + as %2B" : TOPIC_TRACE_FILTER_HINT);
    return false;
}

/* Parses the query parameters. On error, responds and returns false. */
static bool read_query(struct request *req, struct trace_filter *out, uint64_t *seconds)
{
    struct text outcomes, payload;
    *out = (struct trace_filter){
        .outcomes = UINT32_MAX, .rate = UINT32_MAX, .has_payloads = req->role >= API_ROLE_OPERATOR};
    if (!api_query_u64(req, "operator", UINT32_MAX, &out->line) || !api_query_u64(req, "rate", UINT32_MAX, &out->rate))
        return false;
    if (!api_query_u64(req, "for", SECONDS_MAX, seconds) || !read_topic(req, &out->topic)) return false;
    if (http_request_query(req->received, "outcome", &outcomes) && !outcome_parse_list(outcomes, &out->outcomes)) {
        request_fail(req, 400, "invalid_parameter", "outcome accepts " OUTCOME_LIST);
        return false;
    }
    if (!http_request_query(req->received, "payload", &payload)) return true;
    bool may_see_payloads = out->has_payloads;
    if (!api_query_bool(req, "payload", &out->has_payloads)) return false;
    if (may_see_payloads || !out->has_payloads) return true;
    request_fail(req, 403, "forbidden", "Viewing payloads requires an operator key");
    return false;
}

void api_pipeline_trace(struct request *req)
{
    struct trace_filter filter;
    uint64_t seconds = 0, now_ms = clock_monotonic_ms();
    if (!read_query(req, &filter, &seconds) || !inspect_check_pipeline(req) || !api_stream_begin(req)) return;
    struct trace_stream *stream = request_state(req, sizeof *stream);
    *stream = (struct trace_stream){.req = req, .until_ms = seconds == 0 ? 0 : now_ms + seconds * 1000};
    for (const struct instance *instance; (instance = inspect_replica_from(req, stream->next_replica)) != NULL;) {
        struct trace_view view = {.filter = filter,
                                  .has_replica = strcmp(instance->name, req->args[1]) != 0,
                                  .replica = instance->replica,
                                  .summarized_ms = now_ms};
        stream->traces = mem_realloc_array(stream->traces, stream->count + 1, sizeof *stream->traces);
        stream->traces[stream->count++] =
            (struct trace){.req = req, .name = request_copy(req, instance->name), .view = view};
        stream->next_replica = instance->replica + 1;
    }
    req->free_state = stream_free;
    stream->timer = net_timer_start(req->backend->loop, 1, CHECK_INTERVAL_MS, on_timer, stream);
}
