/* Streams the outputs of a pipeline's replicas as server-sent events.
 *
 * The coordinator polls each worker that runs a replica or is prepared to take it over. A standby or a migration target
 * therefore buffers its first outputs for the client. The previous worker is polled until its instance has closed. */
#include <inttypes.h>

#include "common/base/clock.h"
#include "common/base/mem.h"
#include "coordinator/api/handler.h"
#include "coordinator/api/routes/events.h"
#include "coordinator/api/worker_calls/inspect.h"

#define CHECK_INTERVAL_MS 50u
#define POLL_INTERVAL_MS 200u
#define WORKER_TIMEOUT_MS 3000u
#define QUIET_MS 1000u /* The delay before a "waiting" event, and the interval of keep-alive comments. */
#define SECONDS_MAX 86400u
#define RATE_DEFAULT 1000u
#define RATE_MAX 10000u

struct poller { /* The outputs of one replica on one worker. */
    struct tail_stream *tail;
    char *worker_id, *pipeline_id;
    uint32_t replica;
    struct http_client_request *call; /* The poll in flight, or NULL. */
    uint64_t polls; /* The number of polls that the worker has served. */
    uint64_t polled_ms;
    bool is_initial; /* The poller is as old as the stream, so earlier outputs do not count as skipped. */
    bool is_primary;
    bool is_assigned; /* The worker is the replica's primary, standby or migration target. */
    bool may_have_outputs; /* The worker may have produced outputs since its last reply. */
    struct text_builder error; /* Why the last poll failed. */
};

struct tail_stream {
    struct request *req;
    struct net_timer *timer;
    struct text_builder body; /* The request to the workers, without its closing brace. */
    bool wants_recent;
    struct text_builder out; /* Events that have not been sent yet. */
    struct map pollers; /* By pipeline id and worker id. */
    struct replica_status {
        uint64_t epoch; /* The epoch of the last "running" event, or 0 after a "waiting" event. */
        uint64_t down_ms; /* When the replica was first seen unavailable, 0 if it runs, or UINT64_MAX once reported. */
    } replicas[LIMIT_SHARD_NUMBERS_MAX];
    uint64_t until_ms; /* Monotonic end time. */
    uint64_t sent_ms; /* When data was last sent, or 0 before the first check. */
    struct text_builder failure; /* If set, the stream ends with this error. */
};

static void poller_free(struct poller *poller)
{
    free(poller->worker_id);
    free(poller->pipeline_id);
    text_builder_free(&poller->error);
    free(poller);
}

static void tail_free(void *state)
{
    struct tail_stream *tail = state;
    tail->req->api->streams_count--;
    net_timer_stop(&tail->timer);
    MAP_EACH (entry, &tail->pollers) poller_free(entry->value);
    map_free(&tail->pollers);
    text_builder_free(&tail->body);
    text_builder_free(&tail->out);
    text_builder_free(&tail->failure);
}

/* ---- Events ---- */

static struct json_writer begin_event(struct tail_stream *tail, const char *name)
{
    text_append_format(&tail->out, "event: %s\ndata: {", name);
    return json_writer_of(&tail->out);
}

static void end_event(struct tail_stream *tail)
{
    text_append_cstr(&tail->out, "}\n\n");
}

/* A count of 0 stands for an unknown number. */
static void emit_skipped(const struct poller *poller, uint64_t count, const char *why)
{
    struct json_writer w = begin_event(poller->tail, "skipped");
    json_field_u64(&w, "replica", poller->replica);
    json_field_cstr(&w, "worker_id", poller->worker_id);
    if (count == 0)
        json_field_null(&w, "count");
    else
        json_field_u64(&w, "count", count);
    json_field_cstr(&w, "why", why);
    end_event(poller->tail);
}

/* Reports a change of the replica's status. `poller` is that of its primary, or NULL. */
static void emit_status(struct tail_stream *tail, const struct instance *instance, const struct poller *poller,
                        uint64_t now_ms)
{
    struct replica_status *status = &tail->replicas[instance->replica];
    const char *error = poller != NULL && poller->error.length > 0 ? poller->error.data : NULL;
    bool is_running = poller != NULL && poller->polls > 0 && error == NULL && instance_accepts_requests(instance);
    if (is_running || status->down_ms == 0) status->down_ms = is_running ? 0 : now_ms;
    if (is_running ? status->epoch == instance->current.epoch : status->down_ms > now_ms - QUIET_MS) return;

    struct json_writer w = begin_event(tail, is_running ? "running" : "waiting");
    json_field_u64(&w, "replica", instance->replica);
    if (is_running) {
        status->epoch = instance->current.epoch;
        json_field_cstr(&w, "worker_id", poller->worker_id);
        json_field_u64(&w, "version", instance_running_version(instance));
    } else {
        *status = (struct replica_status){.down_ms = UINT64_MAX};
        if (error == NULL)
            error = instance_accepts_requests(instance) ? "the worker has not responded" : view_reason(instance);
        json_field_cstr(&w, "text", error != NULL ? error : "not running");
    }
    end_event(tail);
}

static void flush(struct tail_stream *tail, uint64_t now_ms)
{
    if (now_ms >= tail->sent_ms + QUIET_MS && tail->out.length == 0) text_append_cstr(&tail->out, ":\n\n");
    if (tail->out.length == 0 || tail->req->http == NULL) return;
    request_send_chunk(tail->req, text_builder_view(&tail->out));
    text_builder_free(&tail->out);
    tail->sent_ms = now_ms;
}

/* ---- Polling ---- */

static void add_reply(struct poller *poller, const struct json *reply)
{
    struct tail_stream *tail = poller->tail;
    uint64_t polls = json_u64_or(reply, "polls", 0), skipped = json_u64_or(reply, "skipped", 0);
    if (polls != poller->polls && poller->may_have_outputs)
        emit_skipped(poller, 0, "the worker could not be polled in time, or the client read too slowly");
    else if (polls == 0 && !poller->is_initial && json_u64_or(reply, "events_out", 0) > 0)
        emit_skipped(poller, 0, "the replica produced outputs before its worker was first polled");
    text_append_cstr(&tail->out, json_text_or(reply, "events", ""));
    if (skipped > 0)
        emit_skipped(poller, skipped, "the outputs exceed the rate or buffer limit; select a stream or key");
    if (poller->is_initial && tail->failure.length == 0) (void)inspect_check_stream(tail->req, reply, &tail->failure);
    poller->polls = polls + 1;
    poller->may_have_outputs = json_bool_or(reply, "is_open", false);
}

static void on_reply(void *arg, const struct http_response *response)
{
    struct poller *poller = arg;
    text_builder_clear(&poller->error);
    struct json *reply = inspect_parse_reply(response, &poller->error);
    if (reply != NULL) add_reply(poller, reply);
    poller->call = NULL;
    poller->is_initial = false;
    json_free(reply);
}

/* Returns the poller of an assigned worker, or NULL if there is no reachable worker. */
static struct poller *assign_poller(struct tail_stream *tail, const struct instance *instance,
                                    const struct worker *worker)
{
    OWNED(text_builder) name = {0};
    if (!inspect_is_reachable(worker)) return NULL;
    text_append_format(&name, "%s %s", instance->pipeline_id, worker->id);
    struct poller *poller = map_get_cstr(&tail->pollers, name.data);
    if (poller == NULL) {
        poller = mem_zalloc(sizeof *poller);
        *poller = (struct poller){.tail = tail,
                                  .worker_id = mem_strdup(worker->id),
                                  .pipeline_id = mem_strdup(instance->pipeline_id),
                                  .replica = instance->replica,
                                  .is_initial = tail->sent_ms == 0};
        (void)map_put_cstr(&tail->pollers, name.data, poller);
    }
    poller->is_assigned = true;
    return poller;
}

static void update_pollers(struct tail_stream *tail, uint64_t now_ms)
{
    MAP_EACH (entry, &tail->pollers) ((struct poller *)entry->value)->is_assigned = false;
    for (const struct instance *instance = inspect_replica_from(tail->req, 0); instance != NULL;
         instance = inspect_replica_from(tail->req, instance->replica + 1)) {
        struct poller *primary = assign_poller(tail, instance, instance->current.worker);
        (void)assign_poller(tail, instance, instance_host(instance)->standby.worker);
        (void)assign_poller(tail, instance, instance_host(instance)->target.worker);
        if (primary != NULL) primary->is_primary = primary->may_have_outputs = true;
        emit_status(tail, instance, primary, now_ms);
    }
}

/* Returns false if the poller has ended. */
static bool poller_advance(struct poller *poller, uint64_t now_ms)
{
    struct request *req = poller->tail->req;
    const struct worker *worker = control_worker(backend_control(req->backend), poller->worker_id);
    if (poller->call != NULL) return true;
    if (!poller->is_assigned &&
        (!poller->may_have_outputs || poller->error.length > 0 || !inspect_is_reachable(worker))) {
        if (poller->may_have_outputs) emit_skipped(poller, 0, "the worker stopped before its last outputs were read");
        return false;
    }
    if (now_ms < poller->polled_ms + POLL_INTERVAL_MS ||
        http_stream_unsent_bytes(req->http) > API_STREAM_UNSENT_BYTES_MAX)
        return true;
    OWNED(text_builder) body = {0};
    bool wants_recent = poller->tail->wants_recent && poller->is_initial && poller->is_primary;
    text_append_format(&body, "%s%s}", poller->tail->body.data, wants_recent ? ",\"recent\":true" : "");
    poller->polled_ms =
        wants_recent ? 0 : now_ms; /* The next poll returns the recent outputs, so it follows at once. */
    poller->call = inject_call_within(req, worker, poller->pipeline_id, "tail", text_builder_view(&body),
                                      WORKER_TIMEOUT_MS, on_reply, poller);
    return true;
}

/* Ends the stream once no poll is in flight. Without `why`, there is no "end" event, so the client reconnects. */
static void end_tail(struct tail_stream *tail, const char *why)
{
    bool is_polling = false;
    MAP_EACH (entry, &tail->pollers) {
        struct poller *poller = entry->value;
        is_polling |= poller->call != NULL;
        if (poller->call != NULL && why == NULL) http_client_cancel(poller->call);
    }
    if (is_polling) return;
    if (why != NULL) {
        struct json_writer w = begin_event(tail, "end");
        json_field_cstr(&w, "why", why);
        if (tail->failure.length > 0) json_field_cstr(&w, "text", tail->failure.data);
        end_event(tail);
    }
    flush(tail, 0);
    api_stream_end(tail->req);
}

static void on_timer(void *arg)
{
    struct tail_stream *tail = arg;
    const struct request *req = tail->req;
    uint64_t now_ms = clock_monotonic_ms();
    if (req->http == NULL || req->api->is_stopping || req->must_end_stream) {
        end_tail(tail, NULL);
    } else if (tail->failure.length > 0 || now_ms >= tail->until_ms) {
        end_tail(tail, tail->failure.length > 0 ? "error" : "time");
    } else if (inspect_replica_from(req, 0) == NULL && tail->pollers.count == 0) {
        end_tail(tail, "gone");
    } else {
        update_pollers(tail, now_ms);
        MAP_EACH (entry, &tail->pollers)
            if (!poller_advance(entry->value, now_ms)) poller_free(map_remove_cstr(&tail->pollers, entry->key));
        flush(tail, now_ms);
    }
}

void api_pipeline_tail(struct request *req)
{
    uint64_t seconds = 0, rate = 0;
    bool wants_recent;
    if (!api_query_u64(req, "for", SECONDS_MAX, &seconds) || !api_query_u64(req, "rate", RATE_MAX, &rate)) return;
    if (!api_query_bool(req, "recent", &wants_recent) || !inspect_check_pipeline(req) || !api_stream_begin(req)) return;
    struct tail_stream *tail = request_state(req, sizeof *tail);
    *tail = (struct tail_stream){.req = req,
                                 .wants_recent = wants_recent,
                                 .until_ms = seconds == 0 ? UINT64_MAX : clock_monotonic_ms() + seconds * 1000};
    req->free_state = tail_free;

    struct json_writer w = {.out = &tail->body, .needs_comma = true};
    text_append_format(&tail->body, "{\"reader\":\"%" PRIx64 "\"", rng_seed_from_system());
    json_field_u64(&w, "rate", rate == 0 ? RATE_DEFAULT : rate);
    inspect_put_filters(req, &w);
    tail->timer = net_timer_start(req->backend->loop, 1, CHECK_INTERVAL_MS, on_timer, tail);
}
