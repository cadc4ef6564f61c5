/* Stores the latest counters of workers and pipelines. */
#include "coordinator/sessions/telemetry.h"

#include "common/base/mem.h"

static struct telemetry_worker *worker_of(struct telemetry *telemetry, const char *worker_id)
{
    struct telemetry_worker *worker = map_get_cstr(&telemetry->workers, worker_id);
    if (worker != NULL) return worker;
    worker = mem_zalloc(sizeof *worker);
    worker->id = mem_strdup(worker_id);
    (void)map_put_cstr(&telemetry->workers, worker_id, worker);
    return worker;
}

/* ---- Pipeline rows ---- */
static void row_free(struct telemetry_row *row)
{
    if (row == NULL) return;
    free(row->json);
    free(row);
}

static void row_key(struct text_builder *out, const char *group, const char *pipeline)
{
    text_builder_clear(out);
    text_append_format(out, "%s/%s", group == NULL ? "" : group, pipeline);
}

static const char age[] = "\"seconds_since_last_message\":";

static void row_age(struct telemetry_row *row, uint64_t seconds, uint64_t now_ms)
{
    struct text_builder json = {0};
    char *rest = row->json;
    for (char *key; (key = strstr(rest, age)) != NULL;) {
        text_append(&json, text_slice(rest, (size_t)(key - rest) + strlen(age)));
        uint64_t sum = strtoull(key + strlen(age), &rest, 10) + seconds;
        json_put_u64(&(struct json_writer){.out = &json}, sum < JSON_INTEGER_MAX ? sum : JSON_INTEGER_MAX);
    }
    text_append_cstr(&json, rest);
    free(row->json);
    row->json = text_builder_take(&json);
    row->reading.at_ms = now_ms;
}

/* Compares two rows but ignores seconds_since_last_message, which changes every second for an idle pipeline. */
static bool is_same_row(const char *a, const char *b)
{
    static const char digits[] = "0123456789";
    for (const char *end_a, *end_b; (end_a = strstr(a, age)) != NULL && (end_b = strstr(b, age)) != NULL;) {
        if (end_a - a != end_b - b || memcmp(a, b, (size_t)(end_a - a)) != 0) return false;
        a = end_a + strlen(age);
        b = end_b + strlen(age);
        a += strspn(a, digits);
        b += strspn(b, digits);
    }
    return strcmp(a, b) == 0;
}

static void row_put(struct telemetry *telemetry, struct telemetry_worker *worker, const char *group,
                    const char *pipeline, struct text json, struct rate_reading reading)
{
    OWNED(text_builder) key = {0};
    struct telemetry_row *row = mem_zalloc(sizeof *row);
    row->json = mem_strndup(json.data, json.length);
    row->reading = reading;
    row_key(&key, group, pipeline);
    struct telemetry_row *previous = map_put_cstr(&worker->rows, text_builder_cstr(&key), row);
    row->revision =
        previous != NULL && is_same_row(previous->json, row->json) ? previous->revision : ++telemetry->revision;
    row_free(previous);
}

static struct telemetry_row *row_of(const struct telemetry *telemetry, const struct instance *instance)
{
    const struct telemetry_worker *worker =
        instance->current.worker == NULL ? NULL : telemetry_worker(telemetry, instance->current.worker->id);
    if (worker == NULL) return NULL;
    OWNED(text_builder) key = {0};
    row_key(&key, instance->group->name, instance->name);
    return map_get_cstr(&worker->rows, text_builder_cstr(&key));
}

const struct telemetry_row *telemetry_row(const struct telemetry *telemetry, const struct instance *instance)
{
    return row_of(telemetry, instance);
}

static void health_write(struct json_writer *w, const struct wire_connector_health *health)
{
    json_begin_object(w);
    json_field_cstr(w, "connector_name", health->connector_name);
    json_field_cstr(w, "connector_type", health->connector_type);
    json_field_bool(w, "connected", health->is_connected);
    json_field_bool(w, "source", health->is_source);
    json_field_bool(w, "has_live_message", health->has_live_message);
    json_field_cstr(w, "last_error", health->last_error);
    json_field_u64(w, "messages_received", health->messages_received);
    json_field_u64(w, "seconds_since_last_message", health->seconds_since_last_message);
    json_end_object(w);
}

static void row_write(struct text_builder *out, const char *worker_id, const struct wire_pipeline_metrics *pipeline)
{
    struct json_writer w = json_writer_of(out);
    json_begin_object(&w);
    json_field_cstr(&w, "pipeline_name", pipeline->pipeline_name);
    json_field_cstr(&w, "group", pipeline->group);
    json_field_cstr(&w, "worker_id", worker_id);
    json_field_u64(&w, "events_in", pipeline->events_in);
    json_field_u64(&w, "events_out", pipeline->events_out);
    json_field_u64(&w, "events_filtered", pipeline->events_filtered);
    json_field_u64(&w, "errors", pipeline->errors);
    json_field_u64(&w, "rejected", pipeline->rejected);
    json_field_u64(&w, "missing", pipeline->missing);
    json_field_u64(&w, "unaccounted", pipeline->unaccounted);
    json_field_u64(&w, "repeated", pipeline->repeated);
    json_field_u64(&w, "lost", pipeline->lost);
    json_field_u64(&w, "sessions_lost", pipeline->sessions_lost);
    if (pipeline->state_rejected > 0) json_field_u64(&w, "state_rejected", pipeline->state_rejected);
    json_field_array(&w, "connector_health");
    for (uint32_t i = 0; i < pipeline->health_count; i++) health_write(&w, &pipeline->health[i]);
    json_end_array(&w);
    backlog_write_list(&w, pipeline->backlogs, pipeline->backlogs_count);
    json_end_object(&w);
}

void telemetry_heartbeat(struct telemetry *telemetry, const char *worker_id, uint32_t node,
                         const struct wire_heartbeat *heartbeat, uint64_t now_ms)
{
    OWNED(text_builder) row = {0};
    telemetry_set_totals(telemetry, worker_id, node, heartbeat->events_processed, heartbeat->pipelines_running, now_ms);
    telemetry_memory(telemetry, worker_id, heartbeat->memory_used_bytes, heartbeat->memory_limit_bytes);
    if (heartbeat->idle_s > 0)
        MAP_EACH (entry, &worker_of(telemetry, worker_id)->rows) row_age(entry->value, heartbeat->idle_s, now_ms);
    for (uint32_t i = 0; i < heartbeat->pipelines_count; i++) {
        const struct wire_pipeline_metrics *pipeline = &heartbeat->pipelines[i];
        struct rate_reading reading = {
            now_ms, {pipeline->events_in, pipeline->events_out, pipeline->errors + pipeline->rejected}};
        text_builder_clear(&row);
        row_write(&row, worker_id, pipeline);
        row_put(telemetry, worker_of(telemetry, worker_id), pipeline->group, pipeline->pipeline_name,
                text_builder_view(&row), reading);
    }
}

void telemetry_set_totals(struct telemetry *telemetry, const char *worker_id, uint32_t node, uint64_t events_processed,
                          uint32_t pipelines_running, uint64_t now_ms)
{
    struct telemetry_worker *worker = worker_of(telemetry, worker_id);
    worker->node = node;
    worker->at_ms = now_ms;
    worker->events_processed = events_processed;
    worker->pipelines_running = pipelines_running;
}

void telemetry_memory(struct telemetry *telemetry, const char *worker_id, uint64_t used_bytes, uint64_t limit_bytes)
{
    struct telemetry_worker *worker = worker_of(telemetry, worker_id);
    if (worker->memory_used_bytes != used_bytes || worker->memory_limit_bytes != limit_bytes)
        worker->memory_revision = ++telemetry->revision;
    worker->memory_used_bytes = used_bytes;
    worker->memory_limit_bytes = limit_bytes;
}

void telemetry_put_memory(struct json_writer *w, const struct telemetry *telemetry, const char *worker_id)
{
    const struct telemetry_worker *worker = telemetry_worker(telemetry, worker_id);
    json_field_u64(w, "memory_used_bytes", worker == NULL ? 0 : worker->memory_used_bytes);
    json_field_u64(w, "memory_limit_bytes", worker == NULL ? 0 : worker->memory_limit_bytes);
}

/* ---- Messages between coordinators, in the form {"rows":[row, ...]} ---- */
#define MESSAGE_BEGIN "{\"rows\":["

void telemetry_export(const struct telemetry *telemetry, uint32_t node, void (*send)(void *arg, struct text message),
                      void *arg)
{
    OWNED(text_builder) message = {0};
    MAP_EACH (entry, &telemetry->workers) {
        const struct telemetry_worker *worker = entry->value;
        if (worker->node != node) continue;
        MAP_EACH (row, &worker->rows) {
            text_append_cstr(&message, message.length == 0 ? MESSAGE_BEGIN : ",");
            text_append_cstr(&message, ((const struct telemetry_row *)row->value)->json);
            if (message.length < LIMIT_TELEMETRY_BYTES) continue;
            text_append_cstr(&message, "]}");
            send(arg, text_builder_view(&message));
            text_builder_clear(&message);
        }
    }
    if (message.length > 0) {
        text_append_cstr(&message, "]}");
        send(arg, text_builder_view(&message));
    }
}

void telemetry_import(struct telemetry *telemetry, const struct json *message, uint64_t now_ms)
{
    OWNED(text_builder) text = {0};
    for (const struct json *row = json_first(json_get(message, "rows")); row != NULL; row = json_next(row)) {
        uint64_t errors = json_u64_or(row, "errors", 0) + json_u64_or(row, "rejected", 0);
        struct rate_reading reading = {now_ms,
                                       {json_u64_or(row, "events_in", 0), json_u64_or(row, "events_out", 0), errors}};
        struct json_writer w = json_writer_of(&text);
        text_builder_clear(&text);
        json_put_value(&w, row);
        row_put(telemetry, worker_of(telemetry, json_text_or(row, "worker_id", "")), json_text_or(row, "group", NULL),
                json_text_or(row, "pipeline_name", ""), text_builder_view(&text), reading);
    }
}

/* ---- Pruning and totals ---- */
const struct telemetry_worker *telemetry_worker(const struct telemetry *telemetry, const char *worker_id)
{
    return map_get_cstr(&telemetry->workers, worker_id);
}

static void worker_free(struct telemetry_worker *worker)
{
    MAP_EACH (entry, &worker->rows) row_free(entry->value);
    map_free(&worker->rows);
    free(worker->id);
    free(worker);
}

static void prune_rows(struct telemetry_worker *worker)
{
    MAP_EACH (entry, &worker->rows) {
        struct telemetry_row *row = entry->value;
        bool is_present = row->is_present;
        row->is_present = false;
        if (!is_present) row_free(map_remove(&worker->rows, text_slice(entry->key, entry->key_length)));
    }
}

void telemetry_prune(struct telemetry *telemetry, const struct control *control)
{
    MAP_EACH (instance_entry, &control->instances) {
        struct telemetry_row *row = row_of(telemetry, instance_entry->value);
        if (row != NULL) row->is_present = true;
    }
    MAP_EACH (entry, &telemetry->workers) {
        struct telemetry_worker *worker = entry->value;
        prune_rows(worker);
        if (control_worker(control, worker->id) != NULL) continue;
        (void)map_remove_cstr(&telemetry->workers, worker->id);
        worker_free(worker);
    }
}

uint64_t telemetry_total_events(const struct telemetry *telemetry)
{
    uint64_t total = 0;
    MAP_EACH (entry, &telemetry->workers) total += ((const struct telemetry_worker *)entry->value)->events_processed;
    return total;
}

void telemetry_put_sums(struct json_writer *w, const struct telemetry *telemetry, const struct control *control)
{
    static const char *const keys[] = {"events_in", "events_out",  "events_filtered", "errors", "rejected",
                                       "missing",   "unaccounted", "repeated",        "lost"};
    uint64_t sums[ARRAY_COUNT(keys)] = {0};
    MAP_EACH (entry, &control->instances) {
        const struct telemetry_row *row = row_of(telemetry, entry->value);
        struct json *counts;
        if (row == NULL || json_parse_trusted(&counts, text_of(row->json)) != 0) continue;
        for (size_t i = 0; i < ARRAY_COUNT(keys); i++) sums[i] += json_u64_or(counts, keys[i], 0);
        json_free(counts);
    }
    for (size_t i = 0; i < ARRAY_COUNT(keys); i++) json_field_u64(w, keys[i], sums[i]);
}

/* Returns the instance's row, or NULL if it has none. The caller frees it. */
static struct json *parse_row(const struct telemetry *telemetry, const struct instance *instance)
{
    const struct telemetry_row *row = row_of(telemetry, instance);
    struct json *parsed;
    return row != NULL && json_parse_trusted(&parsed, text_of(row->json)) == 0 ? parsed : NULL;
}

void telemetry_put_backlogs(struct json_writer *w, const struct telemetry *telemetry, const struct instance *instance)
{
    struct json *row = parse_row(telemetry, instance);
    if (json_get(row, "backlogs") != NULL) {
        json_put_key(w, "backlogs");
        json_put_value(w, json_get(row, "backlogs"));
    }
    json_free(row);
}

uint64_t telemetry_backlog_records(const struct telemetry *telemetry, const struct instance *instance,
                                   const char *connector)
{
    struct json *row = parse_row(telemetry, instance);
    uint64_t records = 0;
    for (const struct json *item = json_first(json_get(row, "backlogs")); item != NULL; item = json_next(item))
        if (connector == NULL || strcmp(json_text_or(item, "connector", ""), connector) == 0)
            records += json_u64_or(item, "records", 0);
    json_free(row);
    return records;
}

void telemetry_sample(struct telemetry *telemetry, uint64_t now_ms)
{
    uint64_t total = telemetry_total_events(telemetry);
    uint64_t elapsed_ms = now_ms - telemetry->sampled_at_ms;
    bool has_rate = telemetry->sampled_at_ms != 0 && elapsed_ms > 0 && total >= telemetry->sampled_total;
    telemetry->events_per_second =
        has_rate ? (double)(total - telemetry->sampled_total) * 1000.0 / (double)elapsed_ms : 0;
    telemetry->sampled_total = total;
    telemetry->sampled_at_ms = now_ms;
}

void telemetry_record_rates(struct telemetry *telemetry, const struct control *control, uint64_t now_ms)
{
    MAP_EACH (entry, &control->instances) {
        const struct instance *instance = entry->value;
        const struct telemetry_row *row = row_of(telemetry, instance);
        if (row == NULL || instance_is_carrier(instance)) continue;
        rate_history_record(&telemetry->rates, instance->group->name, instance->name, instance->current.worker->id,
                            &row->reading);
    }
    rate_history_advance(&telemetry->rates, now_ms);
}

void telemetry_free(struct telemetry *telemetry)
{
    MAP_EACH (entry, &telemetry->workers) worker_free(entry->value);
    map_free(&telemetry->workers);
    rate_history_free(&telemetry->rates);
    *telemetry = (struct telemetry){0};
}
