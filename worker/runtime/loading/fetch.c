/* Buffers the stored messages of a source or the result of a query, for lookup tables and for rules.
 *
 * A log or a database delivers everything at once, so its fetch ends after one attempt. A broker may pause. Its
 * first batch ends at the first pause, or after ATTEMPTS_MAX failures. The fetch then continues until an attempt is
 * complete. Each attempt starts from the beginning, so the owner must tolerate repeated messages. */
#include "worker/runtime/loading/fetch.h"

#include "common/base/limits.h"
#include "common/base/mem.h"
#include "worker/runtime/loading/tables.h"
#include "worker/runtime/runner.h"
#include "worker/runtime/runner_data.h"
#include "worker/runtime/sessions/channel.h"

#define ATTEMPTS_MAX 3u
#define RETRY_MS 250u
#define BACKOFF_MS_MIN 5000u
#define BACKOFF_DOUBLINGS_MAX 7u

static void fetch_free(struct fetch *fetch)
{
    source_session_free(&fetch->wanted);
    bytes_buffer_free(&fetch->records);
    free(fetch->error);
    free(fetch);
}

static void on_message(void *self, const struct connection_message *message)
{
    struct fetch *fetch = self;
    struct bytes payload = message->payload;
    if (fetch->channel == NULL) return;
    /* The engine rejects the payload at this length too. */
    if (payload.length > LIMIT_BODY_BATCH_BYTES_MAX) payload.length = LIMIT_BODY_BATCH_BYTES_MAX;
    input_record_write(&fetch->records, &(struct input_record){.kind = INPUT_ROWS,
                                                               .topic = message->topic,
                                                               .headers = message->headers,
                                                               .payload = payload});
    if (fetch->channel->targets.query != NULL) fetch->hash = bytes_hash(fetch->hash, payload.data, payload.length);
    if (fetch->records.length <= LIMIT_TABLE_LOAD_BYTES_MAX) return;
    fetch->is_too_large = true;
    fetch->loader->cancel(fetch->loader, "the stored messages exceed 256 MiB");
}

/* Attempts that keep failing after their first batch stay reported. */
static void on_pause(void *self)
{
    struct fetch *fetch = self;
    fetch->phase = FETCH_TRAILING;
    if (!fetch->has_paused) mem_replace(&fetch->error, NULL);
    fetch->has_paused = true;
}

static void schedule_retry(struct fetch *fetch, const char *error)
{
    uint64_t delay_ms = RETRY_MS;
    if (++fetch->failures < ATTEMPTS_MAX && fetch->is_too_large) fetch->failures = ATTEMPTS_MAX;
    if (fetch->failures >= ATTEMPTS_MAX) {
        uint32_t doublings = fetch->failures - ATTEMPTS_MAX;
        delay_ms = BACKOFF_MS_MIN << (doublings < BACKOFF_DOUBLINGS_MAX ? doublings : BACKOFF_DOUBLINGS_MAX);
        fetch->phase = FETCH_TRAILING;
        mem_replace(&fetch->error, error);
    }
    fetch->retry_at_ms = uv_now(&fetch->runner->thread->loop) + delay_ms;
}

static void end_attempt(struct fetch *fetch, const char *error)
{
    if (error == NULL || !channel_may_pause(fetch->channel)) {
        fetch->phase = FETCH_ENDED;
        mem_replace(&fetch->error, error);
    } else if (!fetch->is_interrupted) {
        schedule_retry(fetch, error);
    }
}

static void on_done(void *self, const char *error)
{
    struct fetch *fetch = self;
    struct table_loads *loads = &fetch->runner->data->loads;
    fetch->loader = NULL;
    if (fetch->channel != NULL)
        end_attempt(fetch, error);
    else
        fetch_free(fetch);
    if (--loads->loaders == 0 && loads->on_closed != NULL) uv_close((uv_handle_t *)&loads->timer, loads->on_closed);
}

static void start_attempt(struct fetch *fetch)
{
    OWNED(text_builder) why = {0};
    const struct channel *channel = fetch->channel;
    struct text *filters = mem_zalloc_array(fetch->wanted.filters_count + 1, sizeof *filters);
    for (uint32_t i = 0; i < fetch->wanted.filters_count; i++) filters[i] = text_of(fetch->wanted.filters[i].filter);
    struct load_request request = {.connection = channel_peer(channel),
                                   .filters = filters,
                                   .filters_count = fetch->wanted.filters_count,
                                   .is_background = fetch->phase == FETCH_TRAILING,
                                   .on_message = on_message,
                                   .on_pause = on_pause,
                                   .on_done = on_done,
                                   .self = fetch};
    fetch->is_interrupted = false;
    if (request.filters_count > 0)
        fetch->loader = channel->targets.query != NULL ? channel->class->query(&request, &why)
                                                       : channel->class->source->load(&request, &why);
    fetch->runner->data->loads.loaders += fetch->loader != NULL;
    if (fetch->loader == NULL) end_attempt(fetch, why.length > 0 ? text_builder_cstr(&why) : NULL);
    free(filters);
}

struct fetch *fetch_open(const struct channel *channel, const struct text *filters, uint32_t count)
{
    struct fetch *fetch = mem_alloc(sizeof *fetch);
    *fetch = (struct fetch){.channel = channel, .runner = channel->runner, .hash = BYTES_HASH_SEED};
    for (uint32_t i = 0; i < count; i++)
        source_session_add_filter(
            &fetch->wanted, (struct connection_filter){.filter = mem_strndup(filters[i].data, filters[i].length)});
    return fetch;
}

void fetch_poll(struct fetch *fetch)
{
    bool is_down = channel_peer(fetch->channel) == NULL;
    uint64_t reconnects = is_down ? fetch->reconnects : channel_upstream(fetch->channel)->shared.reconnects;
    /* The failures of a broker that is down do not count, so that inputs still wait for the first batch. An outage can
     * also begin and end between two polls. */
    if (is_down || reconnects != fetch->reconnects) {
        fetch->reconnects = reconnects;
        fetch->is_interrupted = true;
        fetch->failures = 0;
        fetch->retry_at_ms = 0;
    }
    if (!is_down && fetch->loader == NULL && fetch->phase != FETCH_ENDED &&
        uv_now(&fetch->runner->thread->loop) >= fetch->retry_at_ms)
        start_attempt(fetch);
}

struct bytes_buffer fetch_take(struct fetch *fetch)
{
    struct bytes_buffer records = fetch->records;
    fetch->records = (struct bytes_buffer){0};
    return records;
}

void fetch_close(struct fetch **owner)
{
    struct fetch *fetch = *owner;
    if (fetch == NULL) return;
    *owner = NULL;
    fetch->channel = NULL;
    if (fetch->loader != NULL)
        fetch->loader->cancel(fetch->loader, "the pipeline stopped");
    else
        fetch_free(fetch);
}
