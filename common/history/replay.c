/* Translates the records of a history into calls of the engine. Records name their connector, because the indexes of
 * connectors differ between programs. Each connection and each query gets a route, as on a worker. */
#include "common/history/replay.h"

#include "common/base/clock.h"
#include "common/base/mem.h"
#include "common/catalog/topic_syntax.h"
#include "common/engine/alarms.h"
#include "common/engine/diagnose/explanation.h"
#include "common/engine/operators/tables.h"
#include "common/vpl/program/feed.h"

#define NO_ROUTE PROGRAM_NONE

/* ---- Routes. The route of a connection is the index of its first subscription. ---- */

static const struct program_connector *connector_of(const struct history_replay *replay, uint32_t subscription)
{
    return &replay->program->connectors[replay->subscriptions[subscription].connector];
}

void history_replay_init(struct history_replay *replay, struct pipeline *pipeline, const struct program *program,
                         history_result_fn on_result, void *self)
{
    *replay = (struct history_replay){.pipeline = pipeline, .program = program, .on_result = on_result, .self = self};
    replay->subscriptions = pipeline_subscriptions(pipeline, &replay->count);
    replay->routes = mem_zalloc_array(replay->count + 1, sizeof *replay->routes);
    replay->is_down = mem_zalloc_array(replay->count + 1, sizeof *replay->is_down);
    for (uint32_t i = 0; i < replay->count; i++) {
        uint32_t first = replay->subscriptions[i].query != NULL ? i : 0;
        while (!feed_shares_connection(connector_of(replay, first), connector_of(replay, i))) first++;
        replay->routes[i] = first;
        pipeline_set_route(pipeline, i, first, first);
    }
}

/* Returns the record's subscription, or NO_ROUTE. A record without a topic applies to its whole connection. */
static uint32_t find_subscription(const struct history_replay *replay, const struct history_record *record)
{
    for (uint32_t i = 0; i < replay->count; i++) {
        if (!text_equal(connector_of(replay, i)->name, record->connector)) continue;
        for (uint32_t k = 0; k < replay->count; k++) {
            const struct program_subscription *s = &replay->subscriptions[k];
            if (replay->routes[k] != replay->routes[i]) continue;
            if (s->query != NULL ? text_equal(s->filter, record->topic)
                                 : record->topic.length == 0 || s->topics->matches(s->filter, record->topic))
                return k;
        }
    }
    return NO_ROUTE;
}

bool history_has_source(const struct program *recorder, const struct program *program,
                        const struct program_subscription *wanted)
{
    uint32_t count;
    struct program_subscription *all = program_subscriptions(recorder, &count);
    bool is_found = false;
    for (const struct program_subscription *s = all; s < all + count && !is_found; s++)
        is_found = text_equal(recorder->connectors[s->connector].name, program->connectors[wanted->connector].name) &&
                   s->topics->covers(s->filter, wanted->filter) &&
                   (s->query == NULL || wanted->query == NULL || text_equal(s->query->query, wanted->query->query));
    free(all);
    return is_found;
}

/* ---- Time ---- */

/* Fires the timers one at a time. A single jump would skip timer periods, and hide which time caused an output. */
static void fire_timers_before(struct history_replay *replay, uint64_t until_ms)
{
    while (replay->now_ms + 1 < until_ms) {
        int64_t due_ms = pipeline_due_ms(replay->pipeline);
        if (due_ms >= (int64_t)until_ms) break;
        replay->now_ms = due_ms > (int64_t)replay->now_ms ? (uint64_t)due_ms : replay->now_ms + 1;
        pipeline_advance(replay->pipeline, replay->now_ms);
        pipeline_batch_end(replay->pipeline);
    }
    if (until_ms > replay->now_ms) replay->now_ms = until_ms;
}

static void set_listening(struct history_replay *replay, uint32_t route, enum pipeline_listening state)
{
    replay->is_down[route] = state == PIPELINE_NOT_LISTENING;
    pipeline_set_listening(replay->pipeline, route, state, replay->now_ms);
}

static void restart(struct history_replay *replay, const struct history_record *record)
{
    if (record->detail != 0) pipeline_open_gap(replay->pipeline, record->time_ms);
    if (pipeline_restart(replay->pipeline, record->time_ms) != 0) replay->now_ms = record->time_ms;
    for (uint32_t i = 0; i < replay->count; i++) replay->is_down[i] = true;
}

/* ---- Inputs ---- */

static void finish_input(struct history_replay *replay, const struct history_record *record,
                         struct pipeline_result *result)
{
    for (;; pipeline_next(replay->pipeline, result)) {
        if (replay->on_result != NULL) replay->on_result(replay->self, record, result);
        if (!result->has_more) return;
        pipeline_batch_end(replay->pipeline);
    }
}

static void apply_message(struct history_replay *replay, const struct history_record *record, uint32_t route)
{
    struct pipeline_result result;
    /* Listening is logged only if the deployed program depends on it, but a message proves it. */
    if (replay->is_down[route]) set_listening(replay, route, PIPELINE_LISTENING);
    pipeline_set_partition(replay->pipeline, (uint32_t)record->number);
    pipeline_input(replay->pipeline, route, record->topic, record->payload, replay->now_ms, &result);
    finish_input(replay, record, &result);
}

static void finish_load(const struct history_replay *replay, uint32_t route, uint64_t load_ms)
{
    (void)pipeline_sweep_rows(replay->pipeline, TABLES_LOADABLE, route, load_ms);
    for (uint32_t i = 0; i < pipeline_tables_count(replay->pipeline); i++)
        if (pipeline_table_reads(replay->pipeline, i, TABLES_UNLOADED, route))
            (void)pipeline_mark_loaded(replay->pipeline, i);
}

static void pause_load(const struct history_replay *replay, uint32_t route, bool is_repeating)
{
    for (uint32_t i = 0; i < pipeline_tables_count(replay->pipeline); i++)
        if (pipeline_table_reads(replay->pipeline, i, TABLES_LOADABLE, route))
            (void)pipeline_mark_partial(replay->pipeline, i, is_repeating);
}

static void apply_to_connection(struct history_replay *replay, const struct history_record *record)
{
    uint32_t subscription = find_subscription(replay, record);
    if (subscription == NO_ROUTE) {
        struct pipeline_result result = {.outcome = PIPELINE_UNROUTED, .reason = EXPLANATION_NO_SOURCE};
        replay->unmatched += record->kind == HISTORY_MESSAGE;
        if (record->kind == HISTORY_MESSAGE) finish_input(replay, record, &result);
        return;
    }
    uint32_t route = replay->routes[subscription];
    bool is_correction = record->detail == HISTORY_CORRECTION;
    struct metadata metadata = {.headers = record->headers,
                                .is_retained = record->detail == HISTORY_RETAINED || is_correction,
                                .is_correction = is_correction};
    metadata.is_retained |=
        record->detail == HISTORY_RETAINED_FOR_TABLES && replay->subscriptions[subscription].is_table_only;
    if (!metadata_is_empty(&metadata)) pipeline_set_metadata(replay->pipeline, &metadata);
    if (record->kind == HISTORY_MESSAGE)
        apply_message(replay, record, route);
    else if (record->kind == HISTORY_ROWS)
        (void)pipeline_load_rows(replay->pipeline, TABLES_LOADABLE, route, record->topic, record->payload,
                                 record->time_ms, record->number);
    else if (record->kind == HISTORY_ROWS_END)
        finish_load(replay, route, record->number);
    else if (record->kind == HISTORY_ROWS_PAUSE)
        pause_load(replay, route, record->detail != 0);
    else if (record->kind == HISTORY_PARTITIONS)
        pipeline_report_partitions(replay->pipeline, route, (struct partition_report){record->payload, record->number},
                                   replay->now_ms);
    else if (record->detail <= PIPELINE_QUIET)
        set_listening(replay, route, record->detail);
    pipeline_set_metadata(replay->pipeline, NULL);
}

/* A snapshot can be older than its file, so the arrival clock goes back with the engine's. */
static int replace_state(struct history_replay *replay, struct bytes state)
{
    text_builder_clear(&replay->reset_reason);
    if (state.length == 0) {
        pipeline_clear_state(replay->pipeline);
        return 0;
    }
    int64_t until_ms = clock_later((int64_t)replay->now_ms, (int64_t)replay->gap_end_ms);
    int rc = pipeline_read_past_state(replay->pipeline, state, until_ms, &replay->reset_reason);
    if (pipeline_wall_ms(replay->pipeline) > 0) replay->now_ms = (uint64_t)pipeline_wall_ms(replay->pipeline);
    return rc;
}

static int add_part(struct history_replay *replay, const struct history_record *record)
{
    bytes_buffer_append(&replay->snapshot, record->payload.data, record->payload.length);
    if (record->detail == HISTORY_PART_MORE) return 0;
    struct bytes whole = bytes_buffer_view(&replay->snapshot);
    int rc =
        record->kind == HISTORY_STATE ? replace_state(replay, whole) : pipeline_read_tables(replay->pipeline, whole);
    bytes_buffer_free(&replay->snapshot);
    return rc;
}

int history_replay_apply(struct history_replay *replay, const struct history_record *record)
{
    struct pipeline_result result;
    if (record->kind == HISTORY_BEGIN) replay->now_ms = record->time_ms;
    bool has_own_time = record->kind == HISTORY_CLOCK_STEP || record->kind == HISTORY_OUTAGE;
    if (record->kind != HISTORY_RESTART) fire_timers_before(replay, has_own_time ? record->number : record->time_ms);
    switch (record->kind) {
    case HISTORY_ERROR: break;
    case HISTORY_GAP: replay->gap_end_ms = record->number; break;
    case HISTORY_BEGIN:
    case HISTORY_END:
    case HISTORY_CLOCK: pipeline_advance(replay->pipeline, replay->now_ms); break;
    case HISTORY_RESTART: restart(replay, record); break;
    case HISTORY_OUTAGE: pipeline_note_outage(replay->pipeline, record->detail, record->number, record->time_ms); break;
    case HISTORY_CLOCK_STEP:
        pipeline_step_clock(replay->pipeline, record->number, record->time_ms);
        replay->now_ms = record->time_ms;
        break;
    case HISTORY_EVENT:
        pipeline_inject(replay->pipeline, record->topic, record->payload, replay->now_ms, &result);
        finish_input(replay, record, &result);
        break;
    case HISTORY_ALARM_REMOVED:
        (void)alarms_remove_key(replay->pipeline, record->topic,
                                text_slice((const char *)record->payload.data, record->payload.length), replay->now_ms);
        break;
    case HISTORY_STATE:
    case HISTORY_TABLES: return add_part(replay, record);
    case HISTORY_MESSAGE:
    case HISTORY_ROWS:
    case HISTORY_ROWS_END:
    case HISTORY_ROWS_PAUSE:
    case HISTORY_LISTENING:
    case HISTORY_PARTITIONS: apply_to_connection(replay, record); break;
    }
    pipeline_batch_end(replay->pipeline);
    return 0;
}

struct text history_replay_missing_table(const struct history_replay *replay)
{
    for (uint32_t table = 0; table < pipeline_tables_count(replay->pipeline); table++)
        for (uint32_t route = 0; route < replay->count; route++)
            if (pipeline_table_reads(replay->pipeline, table, TABLES_UNLOADED, route) &&
                !pipeline_table(replay->pipeline, table).is_partial)
                return pipeline_table(replay->pipeline, table).name;
    return TEXT("");
}

void history_replay_free(struct history_replay *replay)
{
    free(replay->routes);
    free(replay->is_down);
    bytes_buffer_free(&replay->snapshot);
    text_builder_free(&replay->reset_reason);
}
