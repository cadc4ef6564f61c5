/* Filters and buffers outputs for each reader. See tail.h. */
#include "worker/runtime/tail.h"

#include "common/base/clock.h"
#include "common/base/mem.h"
#include "common/engine/diagnose/inspect.h"
#include "worker/runtime/preview.h"

#define PREVIEW_READERS_MAX 16u
#define IDLE_TIMEOUT_MS 5000u
#define BUFFER_BYTES_MAX (4u << 20)
#define BURST_US 10000000u /* The windows of all keys close at the same time. */
#define REFUSAL_INTERVAL_US 200000u

struct reader {
    enum tail_format format;
    char *stream, *key;
    struct preview_budget outputs, refusals;
    struct tail_batch batch;
    uint64_t until_ms; /* Monotonic time at which the reader is dropped. */
};

/* Requires the lock. */
static void drop_reader(struct tail *tail, const char *id)
{
    struct reader *reader = map_remove_cstr(&tail->readers, id);
    if (reader == NULL) return;
    free(reader->stream);
    free(reader->key);
    text_builder_free(&reader->batch.events);
    free(reader);
    atomic_store_explicit(&tail->has_readers, tail->readers.count > 0, memory_order_relaxed);
}

/* Requires the lock. */
static void drop_idle_readers(struct tail *tail, uint64_t now_ms)
{
    MAP_EACH (entry, &tail->readers) {
        const struct reader *reader = entry->value;
        if (now_ms > reader->until_ms) drop_reader(tail, entry->key);
    }
}

/* ---- Control loop ---- */

struct tail *tail_create(void)
{
    struct tail *tail = mem_zalloc(sizeof *tail);
    INVARIANT(pthread_mutex_init(&tail->lock, NULL) == 0);
    return tail;
}

void tail_free(struct tail *tail)
{
    if (tail == NULL) return;
    drop_idle_readers(tail, UINT64_MAX);
    map_free(&tail->readers);
    (void)pthread_mutex_destroy(&tail->lock);
    free(tail);
}

static uint32_t count_preview_readers(const struct tail *tail)
{
    uint32_t count = 0;
    MAP_EACH (entry, &tail->readers) count += ((const struct reader *)entry->value)->format == TAIL_PREVIEWS;
    return count;
}

static struct reader *find_or_add_reader(struct tail *tail, const struct tail_request *request)
{
    struct reader *reader = map_get_cstr(&tail->readers, request->reader);
    if (reader != NULL) return reader;
    if (request->format == TAIL_PREVIEWS && count_preview_readers(tail) == PREVIEW_READERS_MAX) return NULL;
    reader = mem_zalloc(sizeof *reader);
    *reader = (struct reader){.format = request->format,
                              .outputs = {.interval_us = 1000000 / request->rate, .burst_us = BURST_US},
                              .refusals = {.interval_us = REFUSAL_INTERVAL_US, .burst_us = BURST_US}};
    mem_replace(&reader->stream, request->stream);
    mem_replace(&reader->key, request->key);
    (void)map_put_cstr(&tail->readers, request->reader, reader);
    atomic_store_explicit(&tail->has_readers, true, memory_order_relaxed);
    return reader;
}

int tail_poll(struct tail *tail, const struct tail_request *request, struct tail_batch *out)
{
    uint64_t now_ms = clock_monotonic_ms();
    (void)pthread_mutex_lock(&tail->lock);
    drop_idle_readers(tail, now_ms);
    struct reader *reader = find_or_add_reader(tail, request);
    if (reader != NULL) {
        *out = reader->batch;
        reader->batch = (struct tail_batch){.polls = out->polls + 1};
        reader->until_ms = now_ms + IDLE_TIMEOUT_MS;
    }
    (void)pthread_mutex_unlock(&tail->lock);
    return reader == NULL ? ERR_FULL : 0;
}

void tail_drop_reader(struct tail *tail, const char *reader)
{
    (void)pthread_mutex_lock(&tail->lock);
    drop_reader(tail, reader);
    (void)pthread_mutex_unlock(&tail->lock);
}

/* ---- Data thread ---- */

static struct json_writer begin_event(struct reader *reader, const char *name, const struct instance *instance)
{
    struct json_writer w = json_writer_of(&reader->batch.events);
    text_append_format(&reader->batch.events, "event: %s\ndata: ", name);
    json_begin_object(&w);
    json_field_u64(&w, "replica", instance->replica);
    return w;
}

static void add_event(struct reader *reader, const struct pipeline_output *output)
{
    OWNED(text_builder) fields = {0};
    struct json_writer w = json_writer_of(&reader->batch.events);
    pipeline_output_fields(output, &fields);
    text_append_cstr(w.out, "data: ");
    json_begin_object(&w);
    json_field_text(&w, "event_type", output->event_type);
    json_field_time(&w, "timestamp", output->time_ms < 0 ? 0 : (uint64_t)output->time_ms);
    json_put_key(&w, "data");
    inspect_put_json(&w, text_builder_view(&fields));
    text_append_cstr(w.out, "}\n\n");
}

static void add_preview(struct reader *reader, const struct instance *instance, const struct pipeline_output *output)
{
    OWNED(text_builder) fields = {0};
    struct json_writer w = begin_event(reader, "output", instance);
    preview_output(&w, instance, output, PREVIEW_BYTES);
    if (output->payload.length <= PREVIEW_BYTES) pipeline_output_fields(output, &fields);
    json_put_key(&w, "fields");
    inspect_put_json(&w,
                     fields.length == 0 || fields.length > PREVIEW_BYTES ? TEXT("null") : text_builder_view(&fields));
    text_append_cstr(w.out, "}\n\n");
}

void tail_on_output(const struct instance *instance, const struct pipeline_output *output)
{
    struct tail *tail = instance->tail;
    (void)pthread_mutex_lock(&tail->lock);
    drop_idle_readers(tail, uv_now(&instance->thread->loop));
    MAP_EACH (entry, &tail->readers) {
        struct reader *reader = entry->value;
        if (reader->stream != NULL && !text_is(output->stream, reader->stream)) continue;
        if (reader->key != NULL && !inspect_output_has_key(output, reader->key)) continue;
        if (reader->batch.events.length >= BUFFER_BYTES_MAX || !preview_budget_take(&reader->outputs, instance)) {
            reader->batch.skipped++;
            continue;
        }
        reader->batch.outputs++;
        if (reader->format == TAIL_PREVIEWS)
            add_preview(reader, instance, output);
        else
            add_event(reader, output);
    }
    (void)pthread_mutex_unlock(&tail->lock);
}

void tail_on_refused(const struct channel *channel, const struct connection_publication *publication,
                     const char *response)
{
    struct tail *tail = channel->instance->tail;
    (void)pthread_mutex_lock(&tail->lock);
    drop_idle_readers(tail, uv_now(&channel->instance->thread->loop));
    MAP_EACH (entry, &tail->readers) {
        struct reader *reader = entry->value;
        if (reader->format != TAIL_PREVIEWS || !preview_budget_take(&reader->refusals, channel->instance)) continue;
        struct json_writer w = begin_event(reader, "refused", channel->instance);
        preview_refusal(&w, channel, publication, response);
        text_append_cstr(w.out, "}\n\n");
    }
    (void)pthread_mutex_unlock(&tail->lock);
}
