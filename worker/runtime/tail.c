/* Filters and buffers outputs for each reader. See tail.h. */
#include "worker/runtime/tail.h"

#include "common/base/clock.h"
#include "common/base/mem.h"
#include "worker/engine/inspect.h"
#include "worker/runtime/preview.h"

#define READERS_MAX 16u
#define IDLE_TIMEOUT_MS 5000u
#define BUFFER_BYTES_MAX (4u << 20)
#define BURST_US 10000000u /* The windows of all keys close at the same time. */
#define REFUSAL_INTERVAL_US 200000u

struct reader {
    char *stream, *key;
    struct preview_budget outputs, refusals;
    struct text_builder events;
    uint64_t skipped, polls;
    uint64_t until_ms; /* Monotonic time at which the reader is dropped. */
};

/* Requires the lock. */
static void drop_idle_readers(struct tail *tail, uint64_t now_ms)
{
    MAP_EACH (entry, &tail->readers) {
        struct reader *reader = entry->value;
        if (now_ms <= reader->until_ms) continue;
        free(reader->stream);
        free(reader->key);
        text_builder_free(&reader->events);
        free(map_remove_cstr(&tail->readers, entry->key));
        atomic_store_explicit(&tail->has_readers, tail->readers.count > 0, memory_order_relaxed);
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

static struct reader *find_or_add_reader(struct tail *tail, const struct tail_request *request)
{
    struct reader *reader = map_get_cstr(&tail->readers, request->reader);
    if (reader != NULL || tail->readers.count == READERS_MAX) return reader;
    reader = mem_zalloc(sizeof *reader);
    *reader = (struct reader){.outputs = {.interval_us = 1000000 / request->rate, .burst_us = BURST_US},
                              .refusals = {.interval_us = REFUSAL_INTERVAL_US, .burst_us = BURST_US}};
    mem_replace(&reader->stream, request->stream);
    mem_replace(&reader->key, request->key);
    (void)map_put_cstr(&tail->readers, request->reader, reader);
    atomic_store_explicit(&tail->has_readers, true, memory_order_relaxed);
    return reader;
}

int tail_poll(struct tail *tail, const struct tail_request *request, struct json_writer *w)
{
    OWNED(text_builder) events = {0};
    uint64_t now_ms = clock_monotonic_ms();
    (void)pthread_mutex_lock(&tail->lock);
    drop_idle_readers(tail, now_ms);
    struct reader *reader = find_or_add_reader(tail, request);
    if (reader != NULL) {
        json_field_u64(w, "polls", reader->polls++);
        json_field_u64(w, "skipped", reader->skipped);
        events = reader->events;
        reader->events = (struct text_builder){0};
        reader->skipped = 0;
        reader->until_ms = now_ms + IDLE_TIMEOUT_MS;
    }
    (void)pthread_mutex_unlock(&tail->lock);
    json_field_text(w, "events", text_builder_view(&events));
    return reader == NULL ? ERR_FULL : 0;
}

/* ---- Data thread ---- */

static struct json_writer begin_event(struct reader *reader, const char *name, const struct instance *instance)
{
    struct json_writer w = json_writer_of(&reader->events);
    text_append_format(&reader->events, "event: %s\ndata: ", name);
    json_begin_object(&w);
    json_field_u64(&w, "replica", instance->replica);
    return w;
}

static void add_output(struct reader *reader, const struct instance *instance, const struct pipeline_output *output)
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
        if (reader->events.length < BUFFER_BYTES_MAX && preview_budget_take(&reader->outputs, instance))
            add_output(reader, instance, output);
        else
            reader->skipped++;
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
        if (!preview_budget_take(&reader->refusals, channel->instance)) continue;
        struct json_writer w = begin_event(reader, "refused", channel->instance);
        preview_refusal(&w, channel, publication, response);
        text_append_cstr(w.out, "}\n\n");
    }
    (void)pthread_mutex_unlock(&tail->lock);
}
