/* Event-time processing.
 *
 * The program clock acts as the watermark. It follows the highest event timestamp minus the allowed lateness. Events
 * ahead of the clock wait as raw messages in the reorder buffer. The buffer is a store whose timers release the events
 * in timestamp order, after all earlier timers have fired. */

#include "common/base/mem.h"
#include "common/json/number_short.h"
#include "worker/engine/streams.h"

enum buffered_field { BUFFERED_JSON, BUFFERED_PAYLOAD, BUFFERED_TYPE, BUFFERED_TOPIC, BUFFERED_ROUTE, BUFFERED_VALUES };

/* ---- Creation and destruction ---- */
static void reorder_on_timer(struct pipeline *p, struct stage *stage, struct cell *cell, int64_t due_ms);
static bool reorder_validate(struct pipeline *p, const struct stage *stage, struct cell *cell);
static const struct operator_class reorder_class = {.on_timer = reorder_on_timer, .validate = reorder_validate};

void event_time_open(struct pipeline *p)
{
    int64_t lateness_ms = 0;
    bool is_timed = false;
    for (uint32_t i = 0; i < p->sources_count; i++) {
        const struct program_from *from = p->sources[i].from;
        const struct program_path *path =
            from->time.code.count == 0 || from->time.path == PROGRAM_NONE ? NULL : &p->program->paths[from->time.path];
        p->sources[i].time_field = path != NULL && path->segments_count == 1 ? path->field : PROGRAM_NONE;
        is_timed |= from->time.code.count > 0;
        if (from->lateness_ms > lateness_ms) lateness_ms = from->lateness_ms;
    }
    if (!is_timed) return;
    struct event_time *time = mem_zalloc(sizeof *time);
    time->lateness_ms = lateness_ms;
    time->target_ms = INT64_MIN;
    time->reorder_buffer = (struct stage){.class = &reorder_class, .stream = WORK_NO_STREAM};
    store_init(&time->reorder_buffer.store,
               &(struct store_layout){.head = {.values = BUFFERED_VALUES}, .has_tick_keys = true, .budget = &p->budget},
               p->options.seed);
    p->event_time = time;
}
void event_time_close(struct pipeline *p)
{
    if (p->event_time == NULL) return;
    store_free(&p->event_time->reorder_buffer.store);
    text_builder_free(&p->event_time->topic);
    free(p->event_time);
}

/* ---- Processing an event ---- */
__attribute__((noinline)) static struct value read_time_slow(struct pipeline *p, const struct program_from *from)
{
    if (from->time.path == PROGRAM_NONE)
        stream_clear_cache(p);
    else
        p->cache[from->time.path].kind = VALUE_UNSET;
    p->original.time_ms = (int64_t)p->counters.last_event_ms;
    struct value field = stage_read(p, &p->original, &from->time.code, from->time.path);
    return field.kind == VALUE_INT ? value_timestamp(field.integer)
                                   : builtin_call(&p->vm, BUILTIN_TIMESTAMP, (struct value[]){field}, 1);
}
/* Reads the event's timestamp, with a fast path for a top-level field in milliseconds. Returns false if there is no
 * valid timestamp. */
static inline bool read_time(struct pipeline *p, const struct source *source, int64_t *time_ms)
{
    uint64_t ms;
    const struct scan_value *field = source->time_field == PROGRAM_NONE ? NULL : &p->values[source->time_field];
    bool is_ms = field != NULL && field->kind == SCAN_NUMBER && number_read_digits(field->text, &ms);
    struct value time = LIKELY(is_ms) ? value_timestamp((int64_t)ms) : read_time_slow(p, source->from);
    *time_ms = time.integer;
    return time.kind == VALUE_TIMESTAMP;
}
/* Advances the watermark. Timers that fire as a result are not charged to the current input's budget. */
static void advance_watermark(struct pipeline *p, int64_t time_ms)
{
    uint64_t output_bytes_left = p->vm.work.output_bytes_left;
    /* Written without a branch because equal timestamps occur unpredictably. */
    p->event_time->target_ms = time_ms > p->event_time->target_ms ? time_ms : p->event_time->target_ms;
    clock_advance(p, p->event_time->target_ms > p->vm.now_ms ? p->event_time->target_ms : p->vm.now_ms);
    work_begin(&p->vm.work);
    p->vm.work.output_bytes_left = output_bytes_left;
}
static void buffer_for_route(struct pipeline *p, const struct source *source, const struct arrival *arrival,
                             int64_t time_ms)
{
    struct stage *buffer = &p->event_time->reorder_buffer;
    struct key number = {.data = (const char *)&(uint64_t){buffer->store.tick}, .length = sizeof(uint64_t)};
    struct cell *cell = store_get_or_create(&buffer->store, number);
    struct text texts[] = {[BUFFERED_JSON] = arrival->json,
                           [BUFFERED_PAYLOAD] = arrival->payload,
                           [BUFFERED_TYPE] = arrival->type,
                           [BUFFERED_TOPIC] = text_builder_view(&p->matched_topic)};
    bool is_whole = arrival->payload.data == arrival->json.data && arrival->payload.length == arrival->json.length;
    for (uint32_t i = 0; i < BUFFERED_ROUTE; i++)
        if (i != BUFFERED_PAYLOAD || !is_whole)
            retained_set(&buffer->store.pool, &cell->head[i], &p->vm.work, value_string(texts[i]));
    /* The route id has 63 bits, so the shift loses nothing. */
    uint64_t route = routes_encode_id(p, source) << 1 | p->pending_events.is_value;
    retained_set(&buffer->store.pool, &cell->head[BUFFERED_ROUTE], &p->vm.work, value_int((int64_t)route));
    stage_set_due(p, buffer, cell, time_ms);
}
__attribute__((noinline)) static void buffer_event(struct pipeline *p, const struct arrival *arrival, int64_t time_ms)
{
    const struct source *source = routes_next_source(p, NULL);
    do buffer_for_route(p, source, arrival, time_ms);
    while ((source = routes_next_source(p, source)) != NULL);
}
static struct arrival arrival_of(struct pipeline *p, const struct cell *cell)
{
    struct text texts[BUFFERED_TOPIC];
    for (uint32_t i = 0; i < BUFFERED_TOPIC; i++) texts[i] = value_text(retained_get(&cell->head[i], &p->vm.work));
    bool is_whole = cell->head[BUFFERED_PAYLOAD].kind == VALUE_NULL;
    return (struct arrival){.json = texts[BUFFERED_JSON],
                            .payload = texts[is_whole ? BUFFERED_JSON : BUFFERED_PAYLOAD],
                            .type = texts[BUFFERED_TYPE]};
}
void event_time_scan_buffered(struct pipeline *p, const struct cell *cell)
{
    struct arrival arrival = arrival_of(p, cell);
    (void)input_rescan(p, &arrival);
}
/* Validates a buffered event from a snapshot. The payload may be arbitrary bytes if the event was parsed from separate
 * JSON text. */
static bool reorder_validate(struct pipeline *p, const struct stage *stage, struct cell *cell)
{
    const struct retained *head = cell->head;
    (void)stage;
    for (uint32_t i = 0; i < BUFFERED_ROUTE; i++)
        if (head[i].kind != VALUE_STRING && (i != BUFFERED_PAYLOAD || head[i].kind != VALUE_NULL)) return false;
    if (head[BUFFERED_ROUTE].kind != VALUE_INT || !retained_is_value(&head[BUFFERED_TYPE]) ||
        !retained_is_value(&head[BUFFERED_TOPIC]))
        return false;
    struct arrival arrival = arrival_of(p, cell);
    return input_rescan(p, &arrival);
}
static struct text topic_of(struct pipeline *p, const struct cell *cell)
{
    return value_text(retained_get(&cell->head[BUFFERED_TOPIC], &p->vm.work));
}
static uint32_t route_of(struct pipeline *p, const struct cell *cell)
{
    return routes_decode_id(p, (uint64_t)cell->head[BUFFERED_ROUTE].integer >> 1, topic_of(p, cell));
}
static void reorder_on_timer(struct pipeline *p, struct stage *stage, struct cell *cell, int64_t due_ms)
{
    struct arrival arrival = arrival_of(p, cell);
    bool is_value = p->pending_events.is_value;
    p->pending_events.is_value = cell->head[BUFFERED_ROUTE].integer & 1;
    input_replay(p, route_of(p, cell), topic_of(p, cell), &arrival, due_ms);
    p->pending_events.is_value = is_value;
    store_remove(&stage->store, cell);
}
uint32_t event_time_drop_unsubscribed(struct pipeline *p)
{
    struct store *buffer = &p->event_time->reorder_buffer.store;
    uint32_t count = buffer->count;
    for (uint32_t i = 0; i < buffer->cells_used; i++)
        if (buffer->cells[i] != NULL && route_of(p, buffer->cells[i]) == PIPELINE_NO_ROUTE)
            store_remove(buffer, buffer->cells[i]);
    return count - buffer->count;
}
/* Advances the watermark and releases buffered events. Releasing them overwrites the source match of the current
 * message. The match is restored afterwards because the message may contain more events. */
__attribute__((noinline)) static void release_buffered(struct pipeline *p, int64_t time_ms)
{
    struct event_time *time = p->event_time;
    uint32_t route = p->matched_route;
    text_builder_clear(&time->topic);
    text_append(&time->topic, text_builder_view(&p->matched_topic));
    advance_watermark(p, time_ms);
    while (time->reorder_buffer.store.count > LIMIT_WAITING_EVENTS_MAX) {
        p->counters.events_early++;
        advance_watermark(p, store_due_ms(&time->reorder_buffer.store));
    }
    input_match(p, route, text_builder_view(&time->topic));
}

/* Counts the event at every source that accepts it, although only the first source determines its timestamp. */
static void count_sources(struct pipeline *p, bool is_late)
{
    for (struct source **source = p->distinct_sources, **end = source + p->distinct_sources_count; source != end;
         source++)
        counter_add(is_late ? &(*source)->events_late : &(*source)->events_in, (*source)->is_accepting);
}

static bool is_too_far_ahead(const struct pipeline *p, const struct program_from *from, int64_t time_ms)
{
    return !p->options.is_replay && time_ms - (int64_t)p->counters.last_event_ms > from->ahead_ms_max;
}

void event_time_observe(struct pipeline *p, const struct source *source)
{
    int64_t time_ms;
    if (!read_time(p, source, &time_ms) || is_too_far_ahead(p, source->from, time_ms)) return;
    release_buffered(p, time_ms - p->event_time->lateness_ms);
    p->outputs = p->dropped = 0;
    p->is_buffered = false;
}

bool event_time_admit(struct pipeline *p, struct source *source, const struct arrival *arrival,
                      struct pipeline_result *result)
{
    const struct program_from *from = source->from;
    int64_t time_ms;
    if (UNLIKELY(!read_time(p, source, &time_ms))) {
        input_reject(p, PIPELINE_REJECTED_NO_TIME, arrival->payload, result);
    } else if (UNLIKELY(is_too_far_ahead(p, from, time_ms))) {
        input_reject(p, PIPELINE_REJECTED_AHEAD, arrival->payload, result);
    } else if (UNLIKELY(time_ms < p->vm.now_ms || time_ms < p->event_time->target_ms)) {
        p->counters.events_late++;
        count_sources(p, true);
        p->counters.last_late_by_ms =
            (uint64_t)((p->vm.now_ms > p->event_time->target_ms ? p->vm.now_ms : p->event_time->target_ms) - time_ms);
        result->outcome = PIPELINE_FILTERED;
        result->is_late = true;
    } else if (p->event_time->lateness_ms == 0 && !p->event_time->is_behind &&
               p->event_time->reorder_buffer.store.count == 0) {
        /* The event can bypass the reorder buffer because no buffered event has to run first. */
        count_sources(p, false);
        advance_watermark(p, time_ms);
        p->outputs = p->dropped = 0;
        p->is_buffered = false;
        if (LIKELY(!p->event_time->is_behind)) return true;
        buffer_event(p, arrival, time_ms);
        result->outcome = PIPELINE_PASSED;
        result->is_waiting = true;
    } else {
        count_sources(p, false);
        buffer_event(p, arrival, time_ms);
        release_buffered(p, time_ms - p->event_time->lateness_ms);
        result->outcome = PIPELINE_PASSED;
        result->is_waiting = true;
    }
    return false;
}
