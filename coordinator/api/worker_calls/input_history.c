/* Holds one page per shard, and requests a shard's next page when the merge has used it up.
 *
 * Each worker has the parts of a shard's log that it received as the primary or a standby. At the start and at each
 * gap, the workers are probed one by one for the position at which they can continue. The earliest one is read.
 *
 * A primary that was replaced may have stored inputs that the next primary received again. Before the first probe, the
 * workers therefore list their takeovers, and no part is read beyond the takeover of its epoch. */
#include "coordinator/api/worker_calls/input_history.h"

#include <inttypes.h>

#include "common/base/clock.h"
#include "common/base/mem.h"
#include "coordinator/api/worker_calls/inspect.h"
#include "coordinator/api/views/view.h"

#define PAGE_TIMEOUT_MS 10000u
#define PROBE_TIMEOUT_MS 5000u
#define COMMIT_MS \
    150u /* An input is in the journal this long after its arrival at the latest, unless a worker stalls. */

struct shard {
    struct input_history *history;
    const char *name, *pipeline_id, *feed_id;
    uint64_t history_ms;
    const char **workers; /* The ids of the reachable workers. The primary is first. */
    uint32_t workers_count;
    uint32_t listed; /* The number of workers whose takeovers have been requested. */
    struct bytes_buffer takeovers; /* An array of struct history_position, with one for each epoch. */
    uint32_t probed, chosen; /* The number of workers that were probed, and the best of them. */
    struct history_position chosen_start, primary_start;
    struct history_position after; /* The end of the previous worker's part, or zero. */
    struct history_record gap; /* The gap after that part, unless the next part continues it. */
    uint64_t reader; /* Identifies the download on the worker. */
    struct http_client_request *call; /* NULL unless a page is being fetched. */
    struct bytes_buffer page;
    struct bytes rest; /* The part of the page that has not been merged. */
    bool has_started, has_ended;
};

struct input_history {
    struct request *req; /* NULL once the history is closed. */
    struct input_history_events events;
    struct net_timer *timer;
    struct arena arena; /* Owns the strings of the shards. */
    uint64_t since_ms, until_ms, now_ms;
    struct shard *shards;
    uint32_t count, calls;
    bool is_hashed; /* Every shard receives all messages. */
    bool wants_state;
    bool is_wanted, has_begun;
    unsigned status; /* Of the error, or 0. */
    const char *code;
    struct text_builder error;
};

static void free_if_closed(struct input_history *history)
{
    if (history->req != NULL || history->calls > 0) return;
    for (uint32_t i = 0; i < history->count; i++) {
        bytes_buffer_free(&history->shards[i].page);
        bytes_buffer_free(&history->shards[i].takeovers);
    }
    free(history->shards);
    arena_free(&history->arena);
    text_builder_free(&history->error);
    free(history);
}

static void fail(struct input_history *history, unsigned status, const char *code, const char *name, const char *why)
{
    if (history->status != 0) return;
    history->status = status;
    history->code = code;
    text_append_format(&history->error, "Cannot read the history of '%s/%s': %s", history->req->args[0], name, why);
}

/* ---- Merging ---- */

static void begin(struct input_history *history, const struct history_record *first, struct bytes_buffer *out)
{
    OWNED(text_builder) why = {0};
    history->has_begun = true;
    history->since_ms = first->time_ms;
    if (first->time_ms < history->until_ms) {
        history_record_write(out, &(struct history_record){.kind = HISTORY_BEGIN,
                                                           .detail = first->detail,
                                                           .time_ms = first->time_ms,
                                                           .number = history->until_ms});
        return;
    }
    text_append_cstr(&why, "the period is outside the history, which is available ");
    history_describe_period(&why, first->time_ms, first->time_ms > history->now_ms ? first->time_ms : history->now_ms);
    fail(history, 409, "outside_history", history->req->args[1], why.data);
}

/* Returns zero for a record without a position. */
static struct history_position position_of(struct history_record record)
{
    struct history_position position = {0};
    return bytes_take(&record.payload, &position, sizeof position) ? position : (struct history_position){0};
}

/* Handles the records that end one part of a shard's log and begin the next. Returns false for any other. */
static bool join_parts(struct input_history *history, struct shard *shard, struct history_record record,
                       struct bytes_buffer *out)
{
    if (record.kind == HISTORY_GAP && position_of(record).epoch != 0) {
        shard->after = position_of(record);
        shard->gap = (struct history_record){.kind = HISTORY_GAP, .detail = record.detail, .time_ms = record.time_ms};
        shard->rest.length = shard->probed = 0;
        shard->has_started = false;
        return true;
    }
    if (record.kind != HISTORY_BEGIN || shard->after.epoch == 0) return false;
    struct history_record gap = shard->gap;
    if (position_of(record).epoch == 0 || gap.time_ms >= history->until_ms) return true;
    gap.number = record.time_ms < history->until_ms ? record.time_ms : history->until_ms;
    if (gap.number < gap.time_ms) gap.number = gap.time_ms;
    if (history->count > 1 && !history->is_hashed) gap.topic = text_of(shard->name);
    if (history->has_begun && (shard == history->shards || !history->is_hashed)) history_record_write(out, &gap);
    return true;
}

/* The first shard supplies the records that describe the whole pipeline, such as its tables and its clock. */
static void merge_record(struct input_history *history, struct shard *shard, struct history_record record,
                         struct bytes encoded, struct bytes_buffer *out)
{
    bool is_first = shard == history->shards, is_split = history->count > 1 && !history->is_hashed;
    if (record.kind == HISTORY_END) {
        shard->has_ended = true;
    } else if (!history->has_begun) {
        if (record.kind == HISTORY_BEGIN && (is_first || is_split)) begin(history, &record, out);
    } else if (record.kind == HISTORY_BEGIN) {
        if (!is_split || record.detail != 0 || record.time_ms <= history->since_ms) return;
        uint64_t until_ms = record.time_ms < history->until_ms ? record.time_ms : history->until_ms;
        history_record_write(out, &(struct history_record){.kind = HISTORY_GAP,
                                                           .detail = HISTORY_GAP_MISSING,
                                                           .time_ms = history->since_ms,
                                                           .number = until_ms,
                                                           .topic = text_of(shard->name)});
    } else if (record.kind == HISTORY_GAP) {
        if (is_split) record.topic = text_of(shard->name);
        history_record_write(out, &record);
    } else if (record.kind == HISTORY_MESSAGE || record.kind == HISTORY_EVENT || record.kind == HISTORY_ALARM_REMOVED ||
               (is_first && !(is_split && record.kind == HISTORY_PARTITIONS))) {
        bytes_buffer_append(out, encoded.data, encoded.length);
    }
}

/* Returns the shard with the oldest record. Returns NULL if a shard needs a page, or if all have ended. */
static struct shard *oldest_shard(struct input_history *history, struct history_record *out, struct bytes *after)
{
    struct shard *oldest = NULL;
    for (struct shard *shard = history->shards; shard < history->shards + history->count; shard++) {
        struct history_record record;
        struct bytes rest = shard->rest;
        if (shard->has_ended) continue;
        if (history_record_read(&rest, &record) != 0) {
            if (rest.length > 0) fail(history, 503, "not_ready", shard->name, "the worker sent an invalid response");
            return NULL;
        }
        if (oldest != NULL && record.time_ms >= out->time_ms) continue;
        oldest = shard;
        *out = record;
        *after = rest;
    }
    return oldest;
}

/* ---- Fetching ---- */

static void step(struct input_history *history);

static bool is_probing(const struct shard *shard)
{
    return shard->workers_count > 1 && shard->probed < shard->workers_count;
}

static bool is_listing(const struct shard *shard)
{
    return shard->workers_count > 1 && shard->listed < shard->workers_count;
}

/* If several epochs have continued the same one, the latest position counts, so that no input is omitted. */
static void add_takeover(struct shard *shard, struct history_position takeover)
{
    struct history_position *known = (void *)shard->takeovers.data;
    for (size_t i = 0; i < shard->takeovers.length / sizeof *known; i++) {
        if (known[i].epoch != takeover.epoch) continue;
        if (takeover.index > known[i].index) known[i] = takeover;
        return;
    }
    bytes_buffer_append(&shard->takeovers, &takeover, sizeof takeover);
}

static void on_listed(struct shard *shard, const struct http_response *response)
{
    struct history_record first;
    struct history_position position;
    struct bytes body = bytes_of(response->body.data, response->body.length);
    bool is_listed = response->error == 0 && response->status == 200 && history_record_read(&body, &first) == 0;
    shard->listed++;
    while (is_listed && bytes_take(&first.payload, &position, sizeof position)) add_takeover(shard, position);
}

/* A primary that fails the probe is chosen, so that its error is reported. Any other such worker is skipped. */
static void on_probed(struct shard *shard, const struct http_response *response)
{
    struct history_record first;
    struct bytes body = bytes_of(response->body.data, response->body.length);
    struct history_position start = shard->probed == 0 ? (struct history_position){0} : HISTORY_NOWHERE;
    if (response->error == 0 && response->status == 200 && history_record_read(&body, &first) == 0)
        start = position_of(first);
    if (shard->probed == 0) shard->primary_start = start;
    if (shard->probed == 0 || history_is_before(start, shard->chosen_start)) {
        shard->chosen = shard->probed;
        shard->chosen_start = start;
    }
    shard->probed = start.epoch == 0 ? shard->workers_count : shard->probed + 1;
}

static void on_page(void *arg, const struct http_response *response)
{
    OWNED(text_builder) why = {0};
    struct shard *shard = arg;
    struct input_history *history = shard->history;
    shard->call = NULL;
    history->calls--;
    if (history->req == NULL) {
        free_if_closed(history);
        return;
    }
    shard->page.length = 0;
    if (is_listing(shard)) {
        on_listed(shard, response);
    } else if (is_probing(shard)) {
        on_probed(shard, response);
    } else if (response->error != 0 || response->status != 200) {
        json_free(inspect_parse_reply(response, &why));
        bool is_off = response->status == 409;
        fail(history, is_off ? 409 : 503, is_off ? "no_history" : "not_ready", shard->name, text_builder_cstr(&why));
    } else if (response->body.length > 0) {
        bytes_buffer_append(&shard->page, response->body.data, response->body.length);
    }
    shard->rest = bytes_buffer_view(&shard->page);
    step(history);
}

static void write_takeovers(struct json_writer *w, struct bytes takeovers)
{
    json_field_array(w, "takeovers");
    for (struct history_position takeover; bytes_take(&takeovers, &takeover, sizeof takeover);) {
        if (takeover.index == UINT64_MAX) continue;
        json_begin_array(w);
        json_put_u64(w, takeover.epoch);
        json_put_u64(w, takeover.index);
        json_end_array(w);
    }
    json_end_array(w);
}

static void write_query(struct json_writer *w, const struct shard *shard, uint32_t worker)
{
    const struct input_history *history = shard->history;
    json_field_u64(w, "since_ms", history->since_ms);
    json_field_u64(w, "until_ms", history->until_ms);
    json_field_bool(w, "is_only_injected", history->is_hashed && shard != history->shards);
    json_field_bool(w, "wants_state", history->wants_state);
    json_field_bool(w, "is_probe", is_probing(shard));
    if (is_listing(shard))
        json_field_bool(w, "wants_takeovers", true);
    else
        write_takeovers(w, bytes_buffer_view(&shard->takeovers));
    json_field_u64(w, "after_epoch", shard->after.epoch);
    json_field_u64(w, "after_index", shard->after.index);
    if (worker == 0) return;
    json_field_cstr(w, "feed_id", shard->feed_id);
    json_field_u64(w, "history_ms", shard->history_ms);
    /* The primary is read wherever possible, because a failed worker's last inputs may have been redelivered. */
    if (!history_is_before(shard->primary_start, HISTORY_NOWHERE)) return;
    json_field_u64(w, "stop_epoch", shard->primary_start.epoch);
    json_field_u64(w, "stop_index", shard->primary_start.index);
}

static void fetch_page(struct input_history *history, struct shard *shard)
{
    OWNED(text_builder) body = {0};
    uint32_t index = is_listing(shard) ? shard->listed : is_probing(shard) ? shard->probed : shard->chosen;
    const struct worker *worker = control_worker(backend_control(history->req->backend), shard->workers[index]);
    if (!inspect_is_reachable(worker)) {
        fail(history, 503, "not_ready", shard->name, "its worker is not reachable; try again when the pipeline runs");
        return;
    }
    struct json_writer w = {.out = &body, .needs_comma = true};
    if (!shard->has_started) shard->reader = rng_seed_from_system();
    text_append_format(&body, "{\"reader\":\"%" PRIx64 "\"", shard->reader);
    if (!shard->has_started) write_query(&w, shard, index);
    json_end_object(&w);
    shard->has_started = !is_probing(shard);
    history->calls++;
    shard->call = inject_call_within(history->req, worker, shard->pipeline_id, "inputs", text_builder_view(&body),
                                     is_probing(shard) ? PROBE_TIMEOUT_MS : PAGE_TIMEOUT_MS, on_page, shard);
}

static void step(struct input_history *history)
{
    OWNED(bytes_buffer) out = {0};
    struct history_record record = {0};
    struct bytes after = {0};
    bool is_last = true;
    if (!history->is_wanted) return;
    for (struct shard *shard; history->status == 0 && (shard = oldest_shard(history, &record, &after)) != NULL;) {
        if (out.capacity == 0) (void)bytes_buffer_reserve(&out, shard->rest.length);
        struct bytes encoded = bytes_of(shard->rest.data, shard->rest.length - after.length);
        shard->rest = after;
        if (!join_parts(history, shard, record, &out)) merge_record(history, shard, record, encoded, &out);
    }
    for (struct shard *shard = history->shards; shard < history->shards + history->count; shard++) {
        is_last &= shard->has_ended;
        if (history->status == 0 && !shard->has_ended && shard->rest.length == 0 && shard->call == NULL)
            fetch_page(history, shard);
    }
    if (is_last)
        history_record_write(&out, &(struct history_record){.kind = HISTORY_END, .time_ms = history->until_ms});
    history->is_wanted = history->status == 0 && out.length == 0;
    if (history->status != 0)
        history->events.on_error(history->events.self, history->status, history->code, history->error.data);
    else if (out.length > 0)
        history->events.on_records(history->events.self, bytes_buffer_view(&out), is_last);
}

/* ---- Opening and closing ---- */

static void add_workers(struct input_history *history, struct shard *shard, const struct worker *primary)
{
    const struct map *all = &backend_control(history->req->backend)->workers;
    shard->workers = arena_alloc(&history->arena, all->count * sizeof *shard->workers);
    shard->workers[shard->workers_count++] = arena_text(&history->arena, text_of(primary->id)).data;
    MAP_EACH (entry, all) {
        const struct worker *worker = entry->value;
        if (worker != primary && inspect_is_reachable(worker))
            shard->workers[shard->workers_count++] = arena_text(&history->arena, text_of(worker->id)).data;
    }
}

static void add_shard(struct input_history *history, const struct instance *instance)
{
    const struct instance *host = instance_host(instance);
    const char *reason = view_reason(instance);
    if (!inspect_is_reachable(instance->current.worker))
        fail(history, 503, "not_ready", instance->name, reason != NULL ? reason : "it is not running");
    else if (text_is(text_of(instance_program_at(host, host->current.epoch).pipeline->history), "off"))
        fail(history, 409, "no_history", instance->name, "it has the setting `history: off`; remove that setting");
    else if (!instance_has_feed(host))
        fail(history, 409, "no_history", instance->name,
             "it is a direct pipeline, which stores no inputs; give it the setting `history: 24h`");
    if (history->status != 0) return;
    history->is_hashed = instance_program_at(instance, instance->current.epoch).pipeline->partition_key != NULL;
    history->shards = mem_realloc_array(history->shards, history->count + 1, sizeof *history->shards);
    history->shards[history->count++] =
        (struct shard){.history = history,
                       .name = arena_text(&history->arena, text_of(instance->name)).data,
                       .pipeline_id = arena_text(&history->arena, text_of(instance->pipeline_id)).data,
                       .feed_id = arena_text(&history->arena, text_of(host->pipeline_id)).data,
                       .history_ms = spec_history_ms(instance_program_at(host, host->current.epoch).pipeline)};
    add_workers(history, &history->shards[history->count - 1], instance->current.worker);
}

static void on_timer(void *arg)
{
    struct input_history *history = arg;
    net_timer_stop(&history->timer);
    step(history);
}

struct input_history *input_history_open(struct request *req, uint64_t since_ms, uint64_t until_ms, bool wants_state,
                                         const struct input_history_events *events)
{
    struct input_history *history = mem_zalloc(sizeof *history);
    uint64_t now_ms = clock_wall_ms();
    if (until_ms > now_ms) until_ms = now_ms;
    if (since_ms >= until_ms) since_ms = until_ms = 0; /* The workers then report where their history starts. */
    *history = (struct input_history){.req = req,
                                      .events = *events,
                                      .since_ms = since_ms,
                                      .until_ms = until_ms,
                                      .now_ms = now_ms,
                                      .wants_state = wants_state};
    for (const struct instance *instance = inspect_replica_from(req, 0); instance != NULL;
         instance = inspect_replica_from(req, instance->replica + 1))
        add_shard(history, instance);
    if (history->count == 0) fail(history, 404, "pipeline_not_found", req->args[1], "there is no such pipeline");
    if (history->count > 1 && wants_state)
        fail(history, 400, "invalid_parameter", req->args[1], "each shard has its own state; name one, as in NAME#0");
    history->is_wanted = true;
    uint64_t delay_ms = history->status == 0 && until_ms + COMMIT_MS > now_ms ? COMMIT_MS : 0;
    history->timer = net_timer_start(req->backend->loop, delay_ms, 0, on_timer, history);
    return history;
}

void input_history_next(struct input_history *history)
{
    history->is_wanted = true;
    if (history->timer == NULL) history->timer = net_timer_start(history->req->backend->loop, 0, 0, on_timer, history);
}

void input_history_close(struct input_history *history)
{
    if (history == NULL) return;
    history->req = NULL;
    net_timer_stop(&history->timer);
    for (uint32_t i = 0; i < history->count; i++)
        if (history->shards[i].call != NULL) http_client_cancel(history->shards[i].call);
    free_if_closed(history);
}
