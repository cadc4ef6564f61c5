/* Filters and buffers outputs for each reader. See tail.h. */
#include "worker/runtime/inspect/tail.h"

#include <inttypes.h>

#include "common/base/clock.h"
#include "common/base/mem.h"
#include "common/engine/diagnose/inspect.h"

#define PREVIEW_READERS_MAX 16u
#define IDLE_TIMEOUT_MS 5000u
#define BUFFER_BYTES_MAX (4u << 20)
#define BURST_US 10000000u /* The windows of all keys close at the same time. */
#define REFUSAL_INTERVAL_US 200000u
#define RECENT_BYTES 2048u /* Limits the payload, fields, topic and key of a recent output. */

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

/* ---- Events. These functions require the lock. ---- */

static struct json_writer begin_event(struct reader *reader, const char *name, uint32_t replica)
{
    struct json_writer w = json_writer_of(&reader->batch.events);
    text_append_format(&reader->batch.events, "event: %s\ndata: ", name);
    json_begin_object(&w);
    json_field_u64(&w, "replica", replica);
    return w;
}

static bool is_selected(const struct reader *reader, const struct output_preview *output)
{
    return (reader->stream == NULL || text_is(output->stream, reader->stream)) &&
           (reader->key == NULL || inspect_key_matches(output->key, reader->key));
}

static struct json_writer begin_output(struct reader *reader, const struct tail *tail, uint64_t number,
                                       struct text fields)
{
    struct json_writer w = begin_event(reader, "output", tail->replica);
    text_append_format(w.out, ",\"buffer\":\"%016" PRIx64 "\"", tail->id);
    json_field_u64(&w, "number", number);
    json_put_key(&w, "fields");
    inspect_put_json(&w, fields.length == 0 || fields.length > PREVIEW_BYTES ? TEXT("null") : fields);
    return w;
}

/* Only the owner of the recent outputs may call this function. */
static void add_recent(const struct tail *tail, struct reader *reader)
{
    if (!reader->batch.awaits_recent) return;
    reader->batch.awaits_recent = false;
    /* Rounds down, so that a recent output never appears later than the live output that follows it. */
    uint64_t wall_offset_ms = clock_wall_ms() - clock_monotonic_ms() - 1;
    for (uint64_t i = tail->count > TAIL_RECENT_MAX ? tail->count - TAIL_RECENT_MAX : 0; i < tail->count; i++) {
        const struct tail_recent *recent = &tail->recent[i % TAIL_RECENT_MAX];
        if (!is_selected(reader, &recent->preview)) continue;
        struct json_writer w = begin_output(reader, tail, i + 1, recent->fields);
        preview_output(&w, recent->preview, recent->loop_ms + wall_offset_ms, RECENT_BYTES);
        text_append_cstr(w.out, "}\n\n");
        reader->batch.outputs++;
    }
}

/* ---- Control loop ---- */

struct tail *tail_create(void)
{
    struct tail *tail = mem_zalloc(sizeof *tail);
    tail->id = rng_seed_from_system();
    INVARIANT(pthread_mutex_init(&tail->lock, NULL) == 0);
    return tail;
}

void tail_free(struct tail *tail)
{
    if (tail == NULL) return;
    drop_idle_readers(tail, UINT64_MAX);
    map_free(&tail->readers);
    for (uint32_t i = 0; tail->recent != NULL && i < TAIL_RECENT_MAX; i++) {
        text_builder_free(&tail->recent[i].memory);
        text_builder_free(&tail->recent[i].transition_memory);
    }
    free(tail->recent);
    text_builder_free(&tail->scratch);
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
                              .batch.awaits_recent = request->wants_recent,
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
        reader->batch = (struct tail_batch){.polls = out->polls + 1, .awaits_recent = out->awaits_recent};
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

struct recent_task {
    struct thread_task task;
    struct tail *tail;
};

static void on_recent_task(struct thread_task *task)
{
    struct recent_task *request = container_of(task, struct recent_task, task);
    struct tail *tail = request->tail;
    (void)pthread_mutex_lock(&tail->lock);
    MAP_EACH (entry, &tail->readers) add_recent(tail, entry->value);
    (void)pthread_mutex_unlock(&tail->lock);
    free(request);
}

/* The tail outlives the task, because a close of the runner follows the task in the thread's mailbox. */
void tail_send_recent(struct tail *tail, const struct runner *runner)
{
    struct recent_task *request = mem_alloc(sizeof *request);
    *request = (struct recent_task){.task.run = on_recent_task, .tail = tail};
    if (runner != NULL)
        data_thread_post(runner->thread, &request->task);
    else
        on_recent_task(&request->task);
}

/* ---- Data thread ---- */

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

static void add_preview(struct reader *reader, const struct tail *tail, const struct pipeline_output *output,
                        const struct output_preview *preview)
{
    OWNED(text_builder) fields = {0};
    if (output->payload.length <= PREVIEW_BYTES) pipeline_output_fields(output, &fields);
    struct json_writer w = begin_output(reader, tail, tail->count + 1, text_builder_view(&fields));
    preview_output(&w, *preview, clock_wall_ms(), PREVIEW_BYTES);
    text_append_cstr(w.out, "}\n\n");
}

static void add_to_readers(const struct runner *runner, const struct pipeline_output *output,
                           const struct output_preview *preview)
{
    struct tail *tail = runner->tail;
    (void)pthread_mutex_lock(&tail->lock);
    drop_idle_readers(tail, preview_now_ms(runner));
    MAP_EACH (entry, &tail->readers) {
        struct reader *reader = entry->value;
        add_recent(tail, reader);
        if (!is_selected(reader, preview)) continue;
        if (reader->batch.events.length >= BUFFER_BYTES_MAX || !preview_budget_take(&reader->outputs, runner)) {
            reader->batch.skipped++;
            continue;
        }
        reader->batch.outputs++;
        if (reader->format == TAIL_PREVIEWS)
            add_preview(reader, tail, output, preview);
        else
            add_event(reader, output);
    }
    (void)pthread_mutex_unlock(&tail->lock);
}

/* Copies at most one byte more than RECENT_BYTES, which text_prefix reads to find the end of a character. */
static struct text copy_prefix(char **at, const void *data, size_t length)
{
    struct text copy = text_slice(*at, length > RECENT_BYTES ? RECENT_BYTES + 1 : length);
    if (copy.length > 0) memcpy(*at, data, copy.length);
    *at += copy.length;
    return copy;
}

/* Overwrites the oldest output. Allocates only if the new output is the largest in its place of the ring. */
static void store_recent(struct tail *tail, struct output_preview preview, struct text fields, uint64_t loop_ms)
{
    if (UNLIKELY(tail->recent == NULL)) tail->recent = mem_zalloc_array(TAIL_RECENT_MAX, sizeof *tail->recent);
    struct tail_recent *recent = &tail->recent[tail->count++ % TAIL_RECENT_MAX];
    if (preview.key.length + preview.key.extra_length > RECENT_BYTES) preview.key = (struct key){0};
    if (fields.length > RECENT_BYTES) fields = TEXT("");
    size_t key_bytes = preview.key.length + preview.key.extra_length;
    size_t bytes = preview.stream.length + preview.connector.length + preview.topic.length + key_bytes + fields.length +
                   (preview.payload.length > RECENT_BYTES ? RECENT_BYTES + 1 : preview.payload.length);
    char *at = text_builder_reserve(&recent->memory, bytes);
    preview.stream = copy_prefix(&at, preview.stream.data, preview.stream.length);
    preview.connector = copy_prefix(&at, preview.connector.data, preview.connector.length);
    preview.topic = copy_prefix(&at, preview.topic.data, preview.topic.length);
    preview.key.data = copy_prefix(&at, preview.key.data, key_bytes).data;
    preview.payload.data = (const uint8_t *)copy_prefix(&at, preview.payload.data, preview.payload.length).data;
    recent->fields = copy_prefix(&at, fields.data, fields.length);
    recent->preview = preview;
    recent->loop_ms = loop_ms;
}

void tail_on_output(const struct runner *runner, const struct pipeline_output *output)
{
    struct tail *tail = runner->tail;
    struct output_preview preview = preview_of_output(runner, output);
    tail->replica = runner->replica;
    if (UNLIKELY(tail_is_active(tail))) add_to_readers(runner, output, &preview);
    store_recent(tail, preview, inspect_output_json(output, &tail->scratch), preview_now_ms(runner));
    struct tail_recent *stored = &tail->recent[(tail->count - 1) % TAIL_RECENT_MAX];
    stored->has_transition = alarms_take_transition(output, &stored->transition_memory, &stored->transition);
}

const struct tail_recent *tail_find_recent(const struct tail *tail, uint64_t number)
{
    bool is_kept = number > 0 && number <= tail->count && tail->count - number < TAIL_RECENT_MAX;
    return is_kept ? &tail->recent[(number - 1) % TAIL_RECENT_MAX] : NULL;
}

void tail_on_refused(const struct channel *channel, const struct connection_publication *publication,
                     const char *response)
{
    struct tail *tail = channel->runner->tail;
    (void)pthread_mutex_lock(&tail->lock);
    drop_idle_readers(tail, preview_now_ms(channel->runner));
    MAP_EACH (entry, &tail->readers) {
        struct reader *reader = entry->value;
        if (reader->format != TAIL_PREVIEWS || !preview_budget_take(&reader->refusals, channel->runner)) continue;
        struct json_writer w = begin_event(reader, "refused", channel->runner->replica);
        preview_refusal(&w, channel, publication, response);
        text_append_cstr(w.out, "}\n\n");
    }
    (void)pthread_mutex_unlock(&tail->lock);
}
