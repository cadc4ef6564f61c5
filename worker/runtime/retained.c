/* Fetches the retained messages for a member's new filters. The carrier's session delivers none, because they would
 * reach the other members too. They are logged as part of the member's state, and wait there until its cursor reaches
 * the position of the fetch. A newer retained value therefore never overtakes the queued inputs. */
#include <inttypes.h>

#include "common/base/limits.h"
#include "common/base/map.h"
#include "common/base/mem.h"
#include "common/base/topic.h"
#include "worker/runtime/runtime.h"

#define ATTEMPTS_MAX 3u
#define RETRY_MS 250u
#define POLL_MS 20u
#define SLICE_BYTES (256u << 10)
#define COMPARED_INPUTS_MAX 65536u /* Limits how long drop_queued blocks the thread. */

/* ---- Filters ---- */

/* True if a fetched filter covers `filter`, which can also be a topic. */
static bool is_fetched(const struct member *member, struct text filter)
{
    struct text fetched;
    for (struct text rest = text_of(member->fetched); rest.length > 0;) {
        (void)text_cut(rest, '\n', &fetched, &rest);
        if (topic_filter_covers(fetched, filter)) return true;
    }
    return false;
}

/* Returns the filters that need a fetch. The caller frees the array. */
static struct text *missing_filters(const struct instance *instance, uint32_t *count)
{
    const struct source_session *session = &instance_source(instance)->data->session;
    struct text *filters = mem_zalloc_array(session->filters_count, sizeof *filters);
    *count = 0;
    for (const struct connection_filter *at = session->filters; at < session->filters + session->filters_count; at++)
        if (!at->skips_stored && !at->has_read_stored && !is_fetched(instance->member, text_of(at->filter)))
            filters[(*count)++] = text_of(at->filter);
    return filters;
}

static void record_fetched(const struct instance *instance)
{
    OWNED(text_builder) list = {0};
    const struct source_session *session = &instance_source(instance)->data->session;
    for (uint32_t i = 0; i < session->filters_count; i++)
        if (!session->filters[i].skips_stored) text_append_format(&list, "%s\n", session->filters[i].filter);
    if (instance->member->fetched == NULL || strcmp(instance->member->fetched, text_builder_cstr(&list)) != 0)
        member_change(instance->member, MEMBER_FETCHED, bytes_of(text_builder_cstr(&list), list.length));
}

/* ---- Reading ---- */

static void on_timer(uv_timer_t *timer);

static void on_message(void *self, const struct connection_message *message)
{
    const struct instance *instance = self;
    struct retained_fetch *fetch = &instance->data->retained;
    struct bytes payload = message->payload;
    if (is_fetched(instance->member, message->topic)) return;
    /* The engine rejects the payload at this length too. */
    if (payload.length > LIMIT_BODY_BATCH_BYTES_MAX) payload.length = LIMIT_BODY_BATCH_BYTES_MAX;
    input_record_write(&fetch->records, &(struct input_record){.kind = INPUT_RETAINED,
                                                               .is_retained = true,
                                                               .position.offset = fetch->after,
                                                               .topic = message->topic,
                                                               .headers = message->headers,
                                                               .payload = payload});
    if (fetch->records.length <= LIMIT_TABLE_LOAD_BYTES_MAX) return;
    fetch->attempts = ATTEMPTS_MAX;
    fetch->loader->cancel(fetch->loader, "they exceed 256 MiB");
}

static struct text message_key(const struct input_record *record, struct text_builder *key)
{
    text_builder_clear(key);
    text_append(key, record->topic);
    text_append_format(key, "#%" PRIx64, bytes_hash(BYTES_HASH_SEED, record->payload.data, record->payload.length));
    return text_builder_view(key);
}

/* Drops the fetched messages that the carrier has received too, because the input backlog delivers them.
 * An input before the position of the fetch does not count, because another value may have followed it. */
static void drop_queued(struct instance *instance)
{
    OWNED(map) queued = {0};
    OWNED(text_builder) key = {0};
    OWNED(bytes_buffer) fetched = instance->data->retained.records;
    const struct cursor *cursor = &instance->member->cursor;
    uint64_t end = instance->feed->backlog.records.count, sequence;
    uint64_t index = end - cursor->index > COMPARED_INPUTS_MAX ? end - COMPARED_INPUTS_MAX : cursor->index;
    struct input_record record;
    instance->data->retained.records = (struct bytes_buffer){0};
    while (fetched.length > 0 && index < end && backlog_read(instance->feed, NULL, index++, &record, &sequence) == 0)
        if (record.kind == INPUT_MESSAGE && record.is_retained && sequence > instance->data->retained.after)
            (void)map_put(&queued, message_key(&record, &key), instance);
    for (struct bytes rest = bytes_buffer_view(&fetched); input_record_read(&rest, &record) == INPUT_FOUND;)
        if (map_get(&queued, message_key(&record, &key)) == NULL)
            input_record_write(&instance->data->retained.records, &record);
}

static void on_done(void *self, const char *error)
{
    struct instance *instance = self;
    struct retained_fetch *fetch = &instance->data->retained;
    fetch->loader = NULL;
    if (fetch->on_closed != NULL) {
        bytes_buffer_free(&fetch->records);
        uv_close((uv_handle_t *)&fetch->timer, fetch->on_closed);
        return;
    }
    fetch->phase = error != NULL && fetch->attempts < ATTEMPTS_MAX ? FETCH_WAITING : FETCH_LOGGING;
    if (fetch->phase == FETCH_WAITING)
        bytes_buffer_free(&fetch->records);
    else if (error != NULL && condition_count(instance, CONDITION_INPUTS_LOST, 1))
        condition_observe(instance, CONDITION_INPUTS_LOST, "check the broker's access rules and connection limit",
                          "the retained messages could not be read: %s", error);
    drop_queued(instance);
    (void)uv_timer_start(&fetch->timer, on_timer, fetch->phase == FETCH_WAITING ? RETRY_MS : 0, 0);
}

static void start_attempt(struct instance *instance)
{
    OWNED(text_builder) why = {0}, id = {0};
    struct retained_fetch *fetch = &instance->data->retained;
    const struct channel *source = instance_source(instance);
    text_append_format(&id, "%s-retained", source->data->session.id);
    struct load_request request = {.connection = channel_peer(source),
                                   .session_id = text_builder_cstr(&id),
                                   .on_message = on_message,
                                   .on_done = on_done,
                                   .self = instance};
    struct text *filters = missing_filters(instance, &request.filters_count);
    request.filters = filters;
    fetch->phase = FETCH_READING;
    fetch->attempts++;
    fetch->loader = source->class->source->load(&request, &why);
    free(filters);
    if (fetch->loader == NULL) on_done(instance, text_builder_cstr(&why));
}

/* ---- Logging ---- */

static void log_slice(struct instance *instance)
{
    struct retained_fetch *fetch = &instance->data->retained;
    struct bytes rest = bytes_buffer_view(&fetch->records), logged;
    struct input_record record;
    INVARIANT(bytes_cut(&rest, fetch->logged_bytes, &logged));
    struct bytes slice = rest;
    while (slice.length - rest.length < SLICE_BYTES && input_record_read(&rest, &record) == INPUT_FOUND) continue;
    slice.length -= rest.length;
    if (slice.length > 0) member_change(instance->member, MEMBER_RETAINED, slice);
    fetch->logged_bytes += slice.length;
    if (rest.length > 0) return;
    record_fetched(instance);
    bytes_buffer_free(&fetch->records);
    fetch->phase = FETCH_DONE;
    instance->data->on_fetched(instance);
}

static void on_timer(uv_timer_t *timer)
{
    struct instance *instance = timer->data;
    const struct retained_fetch *fetch = &instance->data->retained;
    if (instance_is_closing(instance)) return;
    bool is_logging = fetch->phase == FETCH_LOGGING && !primary_is_ahead(instance->replication, 0);
    if (fetch->phase == FETCH_WAITING && channel_peer(instance_source(instance)) != NULL) {
        start_attempt(instance);
        return;
    }
    if (is_logging) log_slice(instance);
    if (fetch->phase != FETCH_DONE) (void)uv_timer_start(timer, on_timer, is_logging ? 1 : POLL_MS, 0);
    if (is_logging) instance_batch_end(instance);
}

void retained_start(struct instance *instance, bool is_first)
{
    struct retained_fetch *fetch = &instance->data->retained;
    struct member *member = instance->member;
    uint32_t count;
    if (fetch->phase != FETCH_DONE || member->is_frozen) return;
    bool has_lost_record = member->fetched == NULL && instance->handoff.has_started;
    /* Only the carrier's connection shows whether the session still exists. See fed_channels_on_connected. */
    if (has_lost_record && !instance_source(instance->feed->instance)->data->has_been_up) return;
    free(missing_filters(instance, &count));
    if (count == 0 || has_lost_record) {
        record_fetched(instance);
        return;
    }
    if (member->fetched == NULL) member_change(member, MEMBER_FETCHED, bytes_of("", 0));
    member_fall_behind(member, timekeeping_peek(instance));
    fetch->phase = FETCH_WAITING;
    fetch->attempts = 0;
    fetch->logged_bytes = 0;
    fetch->after = is_first ? 0 : instance->feed->backlog.last;
    (void)uv_timer_start(&fetch->timer, on_timer, 0, 0);
}

void retained_stop(struct instance *instance, uv_close_cb on_closed)
{
    struct retained_fetch *fetch = &instance->data->retained;
    fetch->on_closed = on_closed;
    if (fetch->loader != NULL)
        fetch->loader->cancel(fetch->loader, "the pipeline stopped");
    else
        on_done(instance, NULL);
}
