/* Reorder buffers and per-key lateness. See ordering.h. */
#include "common/engine/time/ordering.h"

#include "common/base/mem.h"
#include "common/engine/diagnose/reason.h"
#include "common/engine/eviction.h"
#include "common/engine/operators/retained_event.h"

/* ---- Key clocks ---- */
struct key_clock *ordering_key_clock(const struct stage *stage, struct key key)
{
    struct cell *cell = stage->ordering == NULL ? NULL : store_peek(&stage->ordering->clocks.store, key);
    return cell == NULL ? NULL : cell_bytes(&stage->ordering->clocks.store, cell);
}

/* Returns the time at which the timeout expires that an event at `time_ms` would start, or STORE_NEVER. */
static inline int64_t timeout_end(const struct stage *stage, int64_t time_ms)
{
    if (UNLIKELY(stage->timing.period != NULL)) return period_end(stage->timing.period, time_ms);
    return stage->timing.timeout_ms == STORE_NEVER ? STORE_NEVER : time_ms + stage->timing.timeout_ms;
}
/* Returns NULL if the state budget admits no more keys. The operator then rejects and reports the key. */
__attribute__((noinline)) static struct cell *create_clock(struct pipeline *p, struct store *store, struct key key)
{
    if (!budget_admits_key(&p->budget, key)) return NULL;
    struct cell *cell = store_get_or_create(store, (struct key){.data = key.data, .length = key.length});
    *(struct key_clock *)cell_bytes(store, cell) = (struct key_clock){CLOCK_MS_MIN, CLOCK_MS_MIN};
    return cell;
}
/* A key's clock is needed until the watermark is one timeout past it. From then on, any older event is late anyway. */
static inline void retain_clock(struct pipeline *p, struct stage *stage, struct cell *cell, int64_t time_ms)
{
    if (stage->timing.keeps_key_clocks) return;
    int64_t end_ms = timeout_end(stage, time_ms);
    if (cell->due_ms != STORE_NEVER)
        cell_postpone(cell, end_ms);
    else if (end_ms != STORE_NEVER)
        stage_set_due(p, &stage->ordering->clocks, cell, end_ms);
}
void ordering_on_timer(struct pipeline *p, struct stage *stage, const struct cell *cell, int64_t due_ms)
{
    if (stage->timing.has_own_clocks) return;
    /* With step keys, all events are ordered under the empty key, and a timer cannot make any of them late. */
    if (stage->op->kind == OPERATOR_MATCH && stage->op->match->has_step_keys) return;
    /* An early result closes no window, so it makes no event late. */
    if (stage->timing.waits_for_watermark && period_end(stage->timing.period, due_ms - 1) != due_ms) return;
    if (stage->timing.has_departures && cell->rows_count > 1) return;
    due_ms -= stage->timing.has_departures; /* The timer of a departure fires one millisecond after it. */
    struct store *store = &stage->ordering->clocks.store;
    struct key key = cell_key(&stage->store, cell);
    struct cell *clock_cell = store_find(store, key);
    if (clock_cell == NULL && (clock_cell = create_clock(p, store, key)) == NULL) return;
    struct key_clock *clock = cell_bytes(store, clock_cell);
    clock->reached_ms = clock_later(clock->reached_ms, clock_earlier(due_ms, CLOCK_MS_MAX));
    retain_clock(p, stage, clock_cell, clock->reached_ms);
}

static void clocks_open(struct stage *stage, struct store_layout *layout)
{
    (void)stage;
    layout->head.bytes = sizeof(struct key_clock);
}
static void clocks_on_timer(struct pipeline *p, struct stage *stage, struct cell *cell, int64_t due_ms)
{
    (void)p;
    (void)due_ms;
    store_remove(&stage->store, cell);
}
static bool clocks_validate(struct pipeline *p, const struct stage *stage, struct cell *cell)
{
    const struct key_clock *clock = cell_bytes(&stage->store, cell);
    return clock_earlier(clock->newest_ms, clock->reached_ms) >= CLOCK_MS_MIN &&
           clock_later(clock->newest_ms, clock->reached_ms) <= p->scheduler.clock_ms &&
           (clock->newest_ms <= clock->reached_ms || stage->owner->timing.has_own_clocks);
}
static const struct operator_class clocks_class = {.open = clocks_open,
                                                   .on_timer = clocks_on_timer,
                                                   .validate = clocks_validate,
                                                   .convert_cell = conversion_retime_cell};

/* ---- Reorder buffer ---- */
enum { WAITING_KEY = RETAINED_EVENT_VALUES, WAITING_VALUES }; /* The key's bytes follow the retained event. */
struct waiting {
    uint64_t arrival; /* Orders events with equal times across all reorder buffers. */
    uint64_t event_number; /* See pipeline.current.number. */
    uint32_t input;
    uint32_t key_extra_length;
};

static const struct waiting *waiting_of(const struct cell *cell)
{
    return (const void *)(cell->head + WAITING_VALUES);
}
uint64_t ordering_next_arrival(struct stage *buffer)
{
    return waiting_of(store_next_due(&buffer->store))->arrival;
}
struct key ordering_key(struct pipeline *p, const struct cell *cell)
{
    struct text bytes = value_text(retained_get(&cell->head[WAITING_KEY], &p->vm.work));
    uint32_t extra_length = waiting_of(cell)->key_extra_length;
    return (struct key){bytes.data, (uint32_t)bytes.length - extra_length, extra_length};
}
__attribute__((noinline)) static void buffer_event(struct pipeline *p, struct stage *buffer, struct key key,
                                                   const struct event *event)
{
    struct key number = {.data = (const char *)&(uint64_t){buffer->store.tick}, .length = sizeof(uint64_t)};
    size_t state_bytes = buffer->store.pool.logical_bytes;
    struct cell *cell = store_get_or_create(&buffer->store, number);
    if (!key_is_set(key)) key = (struct key){.data = ""};
    retained_event_set(p, buffer, cell->head, event);
    retained_set(&buffer->store.pool, &cell->head[WAITING_KEY], &p->vm.work,
                 value_string(text_slice(key.data, key.length + key.extra_length)));
    *(struct waiting *)cell_bytes(&buffer->store, cell) = (struct waiting){.arrival = p->event_time->arrivals++,
                                                                           .event_number = p->current.number,
                                                                           .input = p->current.input,
                                                                           .key_extra_length = key.extra_length};
    eviction_count_growth(p, &buffer->store, state_bytes);
    stage_set_due(p, buffer, cell, p->vm.now_ms);
    event_time_note_pending(p, p->vm.now_ms);
    if (p->options.on_reason != NULL) reason_report_waiting(p, buffer->owner);
}

static void buffer_open(struct stage *stage, struct store_layout *layout)
{
    (void)stage;
    layout->head = (struct store_record){.values = WAITING_VALUES, .bytes = sizeof(struct waiting)};
    layout->has_tick_keys = true;
}
static void buffer_on_timer(struct pipeline *p, struct stage *stage, struct cell *cell, int64_t due_ms)
{
    (void)due_ms;
    p->current.input = waiting_of(cell)->input;
    p->current.number = waiting_of(cell)->event_number;
    p->vm.given = NULL; /* The results of a preceding prev() are not buffered. */
    p->event_time->released = waiting_of(cell)->arrival + 1;
    retained_event_deliver(p, stage->owner, ordering_key(p, cell), cell->head, stage_resume);
    p->event_time->released = 0;
    store_remove(&stage->store, cell);
}
static bool buffer_validate(struct pipeline *p, const struct stage *stage, struct cell *cell)
{
    const struct program_stream *stream = &p->program->streams[stage->stream];
    const struct retained *key = &cell->head[WAITING_KEY];
    uint32_t extra_length = waiting_of(cell)->key_extra_length;
    if (key->kind != VALUE_STRING || extra_length > key->length || extra_length > UINT16_MAX) return false;
    /* An operator with a key of its own uses the input index, and the others use the stored partition key. */
    bool is_usable = stage->owner->class->read_key != NULL ? !program_is_table_input(stream, waiting_of(cell)->input)
                                                           : key_is_valid(ordering_key(p, cell));
    return is_usable && clock_is_valid(cell->due_ms) && cell->head[RETAINED_EVENT_TYPE].kind != VALUE_NULL &&
           retained_event_is_valid(p, cell->head);
}
static const struct operator_class buffer_class = {
    .open = buffer_open, .on_timer = buffer_on_timer, .validate = buffer_validate};

static bool reorder_on_event(struct pipeline *p UNUSED, struct stage *stage UNUSED, const struct event *event UNUSED)
{
    return true;
}
const struct operator_class reorder_class = {.on_event = reorder_on_event};

/* ---- Admission ---- */
void ordering_create(struct stage *stage)
{
    struct stage helper = {.op = stage->op, .stream = stage->stream, .index = stage->index, .owner = stage};
    stage->ordering = mem_zalloc(sizeof *stage->ordering);
    stage->ordering->buffer = stage->ordering->clocks = helper;
    stage->ordering->buffer.class = &buffer_class;
    stage->ordering->clocks.class = &clocks_class;
}

/* An event for all keys is out of order as soon as it is behind the watermark, because any key may have passed it. */
static bool is_behind_wildcard(struct stage *stage, struct key key, int64_t time_ms)
{
    struct store *store = &stage->ordering->clocks.store;
    if (!stage->timing.has_wildcard_key) return false;
    if (!key_is_set(key)) return true;
    struct cell *cell = store_find(store, (struct key){0});
    return cell != NULL && time_ms < ((const struct key_clock *)cell_bytes(store, cell))->newest_ms;
}

/* Checks an event that is behind the watermark. `clock` is NULL if the key has none. */
__attribute__((noinline)) static bool admit_past_event(struct pipeline *p, struct stage *stage, struct key key,
                                                       const struct key_clock *clock, const struct event *event)
{
    int64_t time_ms = p->vm.now_ms;
    int64_t passed_ms = clock == NULL                  ? CLOCK_MS_MIN
                        : stage->timing.has_own_clocks ? clock->newest_ms
                                                       : clock->reached_ms;
    if (p->current.is_transition) {
        stage->now_ms = clock_later(stage->now_ms, passed_ms);
        return true;
    }
    bool is_in_order = time_ms >= passed_ms && !is_behind_wildcard(stage, key, time_ms);
    if (is_in_order && timeout_end(stage, time_ms) > p->scheduler.clock_ms) return true;
    event_time_report_late(p, stage);
    if (!stage->timing.accepts_late || (clock != NULL && time_ms < clock->newest_ms)) {
        counter_add(&stage->events_in, 1);
        if (stage->class->on_late_event != NULL) stage->class->on_late_event(p, stage, event);
        return false;
    }
    stage->now_ms = p->scheduler.clock_ms;
    return true;
}

static inline bool must_wait(const struct pipeline *p)
{
    return p->vm.now_ms > p->scheduler.clock_ms || p->event_time->must_wait;
}

bool ordering_hold_back(struct pipeline *p, struct stage *stage, const struct event *event)
{
    if (!must_wait(p)) return false;
    buffer_event(p, &stage->ordering->buffer, p->current.key, event);
    return true;
}

bool ordering_admit(struct pipeline *p, struct stage *stage, const struct event *event)
{
    struct store *store = &stage->ordering->clocks.store;
    int64_t time_ms = p->vm.now_ms;
    if (stage->class->read_key == NULL) {
        stage->ordered_key = p->current.key;
    } else if (!stage->class->read_key(p, stage, event, &stage->ordered_key)) {
        counter_add(&stage->events_in, 1);
        return false;
    }
    struct key key = stage->ordered_key;
    if (UNLIKELY(must_wait(p))) {
        buffer_event(p, &stage->ordering->buffer, key, event);
        return false;
    }
    struct cell *cell = store_find(store, key);
    if (UNLIKELY(time_ms < p->scheduler.clock_ms) &&
        !admit_past_event(p, stage, key, cell == NULL ? NULL : cell_bytes(store, cell), event))
        return false;
    if (UNLIKELY(cell == NULL) && (cell = create_clock(p, store, key)) == NULL) return true;
    struct key_clock *clock = cell_bytes(store, cell);
    clock->newest_ms = clock_later(clock->newest_ms, time_ms);
    if (!stage->timing.has_own_clocks) clock->reached_ms = clock_later(clock->reached_ms, time_ms);
    retain_clock(p, stage, cell, stage->now_ms);
    return true;
}
