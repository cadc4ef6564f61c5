/* Loads lookup tables from their sources while the engine's inputs and timers are paused.
 *
 * A channel's load starts after the channel has subscribed, so that no update falls between the two. The messages are
 * buffered, because a loader cannot pause, and then pass through the input log in slices. A table counts as loaded only
 * after a final record. An instance that takes over before that record repeats the load.
 *
 * Failed and frequent loads are postponed with exponential backoff, so that they cannot starve the inputs.
 *
 * A database query is also refreshed on an interval. Inputs continue while it runs. They pause only to apply a complete
 * result that differs from the previous one, so no input sees a mix of two results.
 *
 * A refresh is staged first: the whole result becomes part of the state before any row changes. An instance that takes
 * over therefore needs no database. It either has the old rows, or repeats the load from the staged result. */
#include <inttypes.h>

#include "common/base/limits.h"
#include "common/base/log.h"
#include "common/base/mem.h"
#include "worker/runtime/runtime.h"

#define ATTEMPTS_MAX 3u
#define RETRY_MS 250u
#define POLL_MS 20u
#define POSTPONED_POLL_MS 500u
#define FREQUENT_MS 60000u /* The backoff grows if the next load ends within this time after it. */
#define BACKOFF_MS_MIN 5000u
#define BACKOFF_MS_MAX 640000u
#define SLICE_BYTES (128u << 10)
#define REJECTIONS_LOGGED_MAX 5u
#define SCOPE_BITS 8u /* See INPUT_ROWS. */

/* ---- Staging a refresh ---- */

static bool are_rows(struct bytes records)
{
    struct input_record record;
    while (records.length > 0)
        if (input_record_read(&records, &record) != INPUT_FOUND || record.kind != INPUT_ROWS) return false;
    return true;
}

bool tables_restore_staged(const struct channel *channel, uint64_t staging, uint64_t offset, struct bytes part)
{
    struct table_load *load = &channel->data->load;
    if (load->refresh_ms == 0 || staging > STAGED_COMPLETE || (offset != 0 && offset != load->staged_bytes))
        return false;
    if (offset == 0) bytes_buffer_free(&load->records);
    if (staging != STAGED_NONE) bytes_buffer_append(&load->records, part.data, part.length);
    load->staging = (enum staging)staging;
    load->staged_bytes = load->records.length;
    return true;
}

/* Replicates the staged result from byte `offset` on. */
static void replicate_staged(const struct channel *channel, size_t offset)
{
    const struct table_load *load = &channel->data->load;
    struct input_record record = {
        .kind = INPUT_STAGED, .channel = (uint16_t)channel->index, .position.offset = offset, .number = load->staging};
    if (offset < load->staged_bytes)
        record.payload = bytes_of(load->records.data + offset, load->staged_bytes - offset);
    instance_log(channel->instance, record);
    replication_flush(channel->instance->replication);
}

/* Returns false if there is nothing to stage. */
static bool stage_slice(const struct channel *channel)
{
    struct table_load *load = &channel->data->load;
    if (load->phase != LOAD_REFRESHED || load->staging == STAGED_COMPLETE) return false;
    size_t offset = load->staged_bytes;
    bool is_last = load->records.length - offset <= SLICE_BYTES;
    load->staging = is_last ? STAGED_COMPLETE : STAGED_PARTIAL;
    load->staged_bytes = is_last ? load->records.length : offset + SLICE_BYTES;
    replicate_staged(channel, offset);
    return true;
}

static void drop_staged(const struct channel *channel)
{
    struct table_load *load = &channel->data->load;
    if (load->staging == STAGED_NONE) return;
    load->staging = STAGED_NONE;
    load->staged_bytes = 0;
    bytes_buffer_free(&load->records);
    replicate_staged(channel, 0);
}

/* ---- Applying records ---- */

static enum table_scope scope_of(const struct input_record *record)
{
    return (enum table_scope)(record->position.offset & ((1u << SCOPE_BITS) - 1));
}

uint64_t tables_load_ms(const struct input_record *record)
{
    return record->position.offset >> SCOPE_BITS;
}

static uint64_t offset_of(const struct table_load *load)
{
    return load->load_ms << SCOPE_BITS | load->scope;
}

/* A row must not be newer than the queued inputs that look it up. */
static uint64_t engine_time_ms(const struct instance *instance)
{
    const struct cursor *cursor = &instance->member->cursor;
    return cursor->is_behind ? cursor->time_ms : timekeeping_peek(instance);
}

static const char *load_rows(struct instance *instance, const struct input_record *record)
{
    activity_begin(&instance->data->owner);
    struct metadata metadata = {record->headers, .is_retained = true};
    pipeline_set_metadata(instance->pipeline, &metadata);
    const char *rejection = pipeline_load_rows(instance->pipeline, scope_of(record), record->channel, record->topic,
                                               record->payload, record->number, tables_load_ms(record));
    pipeline_set_metadata(instance->pipeline, NULL);
    activity_end();
    return rejection;
}

int tables_replay(struct instance *instance, const struct input_record *record)
{
    enum table_scope scope = scope_of(record);
    if (record->kind == INPUT_TABLE_LOADED)
        return pipeline_mark_loaded(instance->pipeline, (uint32_t)record->position.offset) ? 0 : ERR_PROTOCOL;
    if (record->channel >= instance->channels_count || scope == TABLES_NONE || scope > TABLES_LOADABLE)
        return ERR_PROTOCOL;
    if (record->kind == INPUT_TABLES_STALE)
        (void)pipeline_mark_stale(instance->pipeline, record->channel);
    else if (record->kind == INPUT_ROWS_END)
        (void)pipeline_sweep_rows(instance->pipeline, scope, record->channel, tables_load_ms(record));
    else
        (void)load_rows(instance, record);
    return 0;
}

static void log_rejection(struct instance *instance, struct text topic, const char *reason)
{
    if (instance->data->loads.rejected++ >= REJECTIONS_LOGGED_MAX) return;
    text_builder_clear(&instance->data->scratch);
    text_append(&instance->data->scratch, topic);
    log_event(EVENT_TABLE_ROW_REJECTED, "pipeline=%s topic=%s reason=%s fix=%s", log_quote(instance->label),
              log_quote(text_builder_cstr(&instance->data->scratch)), reason,
              log_quote("replace or delete the retained message or database row"));
}

static void append_record(const struct channel *channel, enum input_kind kind, uint64_t time_ms)
{
    instance_log(channel->instance, (struct input_record){.kind = kind,
                                                          .channel = (uint16_t)channel->index,
                                                          .position.offset = offset_of(&channel->data->load),
                                                          .number = time_ms});
}

/* Records a pending reload in the state, so that it survives a takeover. Returns true if the state has changed. */
static bool mark_stale(const struct channel *channel)
{
    if (channel->data->load.scope != TABLES_LOADABLE ||
        !pipeline_mark_stale(channel->instance->pipeline, channel->index))
        return false;
    append_record(channel, INPUT_TABLES_STALE, engine_time_ms(channel->instance));
    return true;
}

static void apply_slice(struct channel *channel)
{
    struct instance *instance = channel->instance;
    struct table_load *load = &channel->data->load;
    uint64_t first_step = pipeline_steps(instance->pipeline);
    if (load->applied_bytes == 0) {
        load->rows_ms = engine_time_ms(instance);
        load->load_ms = timekeeping_peek(instance);
    }
    for (size_t end = load->applied_bytes + SLICE_BYTES; load->applied_bytes < load->records.length;) {
        if (load->applied_bytes >= end || pipeline_steps(instance->pipeline) - first_step >= SLICE_STEPS) return;
        struct bytes rest =
            bytes_of(load->records.data + load->applied_bytes, load->records.length - load->applied_bytes);
        struct input_record record;
        enum input_found found = input_record_read(&rest, &record);
        INVARIANT(found == INPUT_FOUND);
        load->applied_bytes = load->records.length - rest.length;
        record.channel = (uint16_t)channel->index;
        record.number = load->rows_ms;
        record.position.offset = offset_of(load);
        instance_log(instance, record);
        const char *rejection = load_rows(instance, &record);
        if (rejection != NULL) log_rejection(instance, record.topic, rejection);
    }
    if (load->error == NULL) {
        append_record(channel, INPUT_ROWS_END, load->rows_ms);
        instance->data->loads.deleted +=
            pipeline_sweep_rows(instance->pipeline, load->scope, channel->index, load->load_ms);
    }
    if (load->staging == STAGED_NONE) bytes_buffer_free(&load->records);
    load->applied_bytes = 0;
    /* A failed query yields no rows at all, so inputs wait until it succeeds. */
    bool may_retry = load->attempts < ATTEMPTS_MAX || (load->refresh_ms > 0 && load->error != NULL);
    load->phase = (load->must_repeat || load->error != NULL) && may_retry ? LOAD_WAITING : LOAD_IDLE;
}

/* ---- Reading from a source ---- */

static void close_if_idle(struct instance *instance)
{
    struct table_loads *loads = &instance->data->loads;
    if (loads->loaders == 0) uv_close((uv_handle_t *)&loads->timer, loads->on_closed);
}

static void on_message(void *self, const struct connection_message *message)
{
    struct bytes payload = message->payload;
    const struct channel *channel = self;
    struct table_load *load = &channel->data->load;
    /* The engine rejects the payload at this length too. */
    if (payload.length > LIMIT_BODY_BATCH_BYTES_MAX) payload.length = LIMIT_BODY_BATCH_BYTES_MAX;
    input_record_write(&load->records, &(struct input_record){.kind = INPUT_ROWS,
                                                              .topic = message->topic,
                                                              .headers = message->headers,
                                                              .payload = payload});
    if (load->refresh_ms > 0) load->read_hash = bytes_hash(load->read_hash, payload.data, payload.length);
    if (load->records.length <= LIMIT_TABLE_LOAD_BYTES_MAX) return;
    load->attempts = ATTEMPTS_MAX;
    load->loader->cancel(load->loader, "the stored messages exceed 256 MiB");
}

static void end_query(const struct channel *channel, bool is_refresh)
{
    struct table_load *load = &channel->data->load;
    bool is_new = load->error == NULL && load->read_hash != load->rows_hash;
    uint64_t delay_ms = load->error != NULL && load->refresh_ms > BACKOFF_MS_MIN ? BACKOFF_MS_MIN : load->refresh_ms;
    load->refresh_at_ms = uv_now(&channel->instance->thread->loop) + delay_ms;
    if (load->error != NULL && load->attempts >= ATTEMPTS_MAX) load->retry_at_ms = load->refresh_at_ms;
    if (load->error == NULL) load->rows_hash = load->read_hash;
    if (is_refresh) load->phase = load->must_repeat ? LOAD_POSTPONED : is_new ? LOAD_REFRESHED : LOAD_IDLE;
    if (load->error != NULL || (is_refresh && load->phase != LOAD_REFRESHED)) bytes_buffer_free(&load->records);
    if (load->error != NULL && !instance_is_closing(channel->instance))
        log_event(EVENT_TABLE_REFRESH_FAILED, "pipeline=%s connector=%s cause=%s", log_quote(channel->instance->label),
                  channel->name, log_quote(load->error));
}

/* The stored messages of a failed attempt are applied too, because a later attempt may receive fewer. */
static void on_done(void *self, const char *error)
{
    const struct channel *channel = self;
    struct table_load *load = &channel->data->load;
    bool is_refresh = load->phase == LOAD_REFRESHING;
    channel->instance->data->loads.loaders -= load->loader != NULL;
    load->loader = NULL;
    load->phase = LOAD_APPLYING;
    load->retry_at_ms = uv_now(&channel->instance->thread->loop) + RETRY_MS;
    mem_replace(&load->error, error);
    if (load->refresh_ms > 0) end_query(channel, is_refresh);
    if (channel->instance->data->loads.on_closed != NULL) close_if_idle(channel->instance);
}

static void start_attempt(struct channel *channel, bool is_refresh)
{
    OWNED(text_builder) why = {0};
    struct table_load *load = &channel->data->load;
    struct load_request request = {.connection = channel_peer(channel),
                                   .session_id = channel->data->session.id,
                                   .on_message = on_message,
                                   .on_done = on_done,
                                   .self = channel};
    struct text *filters =
        pipeline_table_filters(channel->instance->pipeline, is_refresh ? TABLES_LOADABLE : load->scope, channel->index,
                               &request.filters_count);
    request.filters = filters;
    drop_staged(channel);
    load->phase = is_refresh ? LOAD_REFRESHING : LOAD_READING;
    load->read_hash = BYTES_HASH_SEED;
    load->must_repeat = false;
    load->attempts++;
    /* A restored checkpoint may have supplied the tables in the meantime. */
    if (request.filters_count > 0)
        load->loader =
            load->refresh_ms > 0 ? channel->class->query(&request, &why) : channel->class->source->load(&request, &why);
    channel->instance->data->loads.loaders += load->loader != NULL;
    if (load->loader == NULL) on_done(channel, why.length > 0 ? text_builder_cstr(&why) : NULL);
    free(filters);
}

/* ---- Coordinating the channels ---- */

static void finish_table(struct instance *instance, uint32_t index)
{
    struct pipeline_table table = pipeline_table(instance->pipeline, index);
    const char *error = NULL;
    bool was_loading = false;
    for (uint32_t i = 0; i < instance->channels_count; i++) {
        const struct table_load *load = &instance->channels[i]->data->load;
        if (!pipeline_table_reads(instance->pipeline, index, load->scope, i)) continue;
        if (load->phase != LOAD_IDLE) return;
        was_loading = true;
        if (load->error != NULL) error = load->error;
    }
    if (error != NULL) {
        instance->data->loads.incomplete++;
        log_event(
            EVENT_TABLE_INCOMPLETE, "pipeline=%s table=%.*s rows=%u cause=%s fix=%s", log_quote(instance->label),
            TEXT_ARGS(table.name), table.rows, log_quote(error),
            log_quote(
                "check the query, or the broker's access rules and queue limit; the load is retried automatically"));
    } else if (was_loading && pipeline_mark_loaded(instance->pipeline, index)) {
        instance_log(instance, (struct input_record){.kind = INPUT_TABLE_LOADED,
                                                     .position.offset = index,
                                                     .number = engine_time_ms(instance)});
        log_event(EVENT_TABLE_LOADED, "pipeline=%s table=%.*s rows=%u rejected=%" PRIu64 " deleted=%" PRIu64,
                  log_quote(instance->label), TEXT_ARGS(table.name), table.rows, instance->data->loads.rejected,
                  instance->data->loads.deleted);
    }
}

static void finish_load(const struct channel *channel, uint64_t now_ms)
{
    struct table_load *load = &channel->data->load;
    if (load->phase != LOAD_IDLE || load->scope == TABLES_NONE) return;
    drop_staged(channel);
    bool is_pending = load->error != NULL || load->must_repeat;
    bool is_frequent = load->ended_ms != 0 && now_ms - load->ended_ms < load->backoff_ms + FREQUENT_MS;
    if (!is_pending && (!is_frequent || load->refresh_ms > 0))
        load->backoff_ms = 0;
    else if (load->backoff_ms < BACKOFF_MS_MAX)
        load->backoff_ms = load->backoff_ms == 0 ? BACKOFF_MS_MIN : 2 * load->backoff_ms;
    load->ended_ms = now_ms;
    if (is_pending)
        load->phase = LOAD_POSTPONED;
    else
        load->scope = TABLES_NONE;
}

/* Starts a postponed load if its backoff has passed. The repetition of a failed load gets a single attempt. */
static void begin_if_due(struct channel *channel)
{
    struct table_load *load = &channel->data->load;
    if (load->phase != LOAD_POSTPONED || uv_now(&channel->instance->thread->loop) < load->ended_ms + load->backoff_ms)
        return;
    load->phase = LOAD_WAITING;
    load->attempts = load->error == NULL ? 0 : ATTEMPTS_MAX - 1;
    channel->instance->data->loads.is_active = true;
}

static void begin_staged(const struct channel *channel)
{
    channel->data->load.phase = LOAD_APPLYING;
    channel->data->load.scope = TABLES_LOADABLE;
    channel->instance->data->loads.is_active = true;
}

static void refresh_if_due(struct channel *channel)
{
    struct instance *instance = channel->instance;
    struct table_load *load = &channel->data->load;
    if (load->phase == LOAD_REFRESHED && load->staging == STAGED_COMPLETE &&
        instance->data->suspended.channel == NULL) {
        begin_staged(channel);
    } else if (load->refresh_ms > 0 && load->phase == LOAD_IDLE && load->scope == TABLES_NONE &&
               uv_now(&instance->thread->loop) >= load->refresh_at_ms) {
        start_attempt(channel, true);
    }
}

static void finish(struct instance *instance)
{
    struct table_loads *loads = &instance->data->loads;
    for (uint32_t i = 0; i < pipeline_tables_count(instance->pipeline); i++) finish_table(instance, i);
    for (uint32_t i = 0; i < instance->channels_count; i++)
        finish_load(instance->channels[i], uv_now(&instance->thread->loop));
    loads->rejected = loads->deleted = 0;
    loads->is_active = false;
    instance_batch_end(instance);
    instance_resume_inputs(instance);
}

static void on_timer(uv_timer_t *timer)
{
    struct instance *instance = timer->data;
    bool is_done = true, has_applied = false, has_loads = false;
    if (instance_is_closing(instance)) return;
    if ((instance->data->is_paused && instance_is_behind(instance)) || instance->member->is_converting) {
        (void)uv_timer_start(timer, on_timer, POSTPONED_POLL_MS, 0);
        return;
    }
    bool may_apply = !primary_is_ahead(instance->replication, 0);
    for (uint32_t i = 0; i < instance->channels_count; i++) {
        struct channel *channel = instance->channels[i];
        const struct table_load *load = &channel->data->load;
        if (may_apply && channel_peer(channel) != NULL && !instance->data->is_frozen) {
            has_applied |= stage_slice(channel);
            refresh_if_due(channel);
            has_applied |= mark_stale(channel);
            begin_if_due(channel);
        }
        if (load->phase == LOAD_WAITING && channel_peer(channel) != NULL && uv_now(timer->loop) >= load->retry_at_ms)
            start_attempt(channel, false);
        if (load->phase == LOAD_APPLYING && may_apply) {
            apply_slice(channel);
            has_applied = true;
        }
        has_loads |= load->scope != TABLES_NONE || load->refresh_ms > 0;
        is_done &= load->phase <= LOAD_POSTPONED;
    }
    if (has_applied) instance_batch_end(instance);
    if (has_loads && !instance_is_closing(instance))
        (void)uv_timer_start(timer, on_timer, has_applied ? 1 : is_done ? POSTPONED_POLL_MS : POLL_MS, 0);
    if (is_done && instance->data->loads.is_active) finish(instance);
}

static void request_load(struct channel *channel, enum table_scope scope)
{
    struct instance *instance = channel->instance;
    struct table_load *load = &channel->data->load;
    bool is_needed = false;
    if (scope < load->scope) scope = load->scope;
    for (uint32_t i = 0; i < pipeline_tables_count(instance->pipeline); i++)
        is_needed |= pipeline_table_reads(instance->pipeline, i, scope, channel->index);
    if (instance_is_closing(instance)) return;
    if (is_needed || load->refresh_ms > 0) (void)uv_timer_start(&instance->data->loads.timer, on_timer, POLL_MS, 0);
    if (!is_needed || (load->refresh_ms == 0 && channel->class->source->load == NULL)) return;
    if (scope == TABLES_UNLOADED && load->staging == STAGED_COMPLETE && are_rows(bytes_buffer_view(&load->records))) {
        begin_staged(channel);
        return;
    }
    /* All tables of a query hold the same result, which rows_hash identifies. */
    load->scope = load->refresh_ms > 0 ? TABLES_LOADABLE : scope;
    load->must_repeat = true;
    if (load->phase == LOAD_IDLE) load->phase = LOAD_POSTPONED;
    begin_if_due(channel);
}

void tables_start(struct instance *instance, enum table_scope scope)
{
    for (uint32_t i = 0; i < instance->channels_count; i++) request_load(instance->channels[i], scope);
}

void tables_on_connected(struct channel *channel, bool has_session)
{
    const struct source_session *session = &channel->data->session;
    bool has_all_updates = has_session && session->is_persistent;
    for (uint32_t i = 0; i < session->filters_count; i++)
        has_all_updates &= !session->filters[i].skips_stored || session->filters[i].delivery > 0;
    if (has_all_updates || channel->data->load.refresh_ms > 0) return;
    request_load(channel, TABLES_LOADABLE);
    /* The next primary would find a session and not reload. The timer is too late, because it waits during a pause. */
    const struct instance *instance = channel->instance;
    if (!instance->data->is_frozen && !instance->member->is_converting && mark_stale(channel))
        replication_end_group(instance->replication);
}

void tables_stop(struct instance *instance, uv_close_cb on_closed)
{
    instance->data->loads.on_closed = on_closed;
    for (uint32_t i = 0; i < instance->channels_count; i++) {
        struct loader *loader = instance->channels[i]->data->load.loader;
        if (loader != NULL) loader->cancel(loader, "the pipeline stopped");
    }
    close_if_idle(instance);
}
