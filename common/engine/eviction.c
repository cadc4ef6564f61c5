/* Finds the largest stored events, and reduces or removes them. */
#include "common/engine/eviction.h"

#include <stdlib.h>

#include "common/engine/operators/alarm.h"
#include "common/engine/operators/match_run.h"
#include "common/engine/operators/window_layout.h"
#include "common/engine/time/ordering.h"

#define WAIT_DIVISOR 32u /* The wait is this part of the budget. It must be less than what an eviction frees. */
#define OUTLIER_FACTOR 16u /* An outlier is this many times larger than the smallest event of its store. */
#define HEAD UINT32_MAX
#define EVICTED_MS INT64_MIN /* The time of a window's row that is about to be removed. */

static const uint32_t target_percents[] = {[EVICTION_FOR_KEYS] = 85, [EVICTION_FOR_WATERMARK] = 75};

struct candidate { /* A record that holds an event, or values of one. */
    uint64_t created_tick;
    uint32_t bytes;
    uint32_t stage; /* Index into pipeline.stages.stateful. */
    uint32_t cell; /* Index into store.cells. */
    uint32_t row; /* A row index or HEAD. */
};

/* ---- Measuring records ---- */
static bool is_event_window(const struct stage *stage)
{
    return stage->class == &window_class && !stage->op->window->has_aggregate;
}
static struct retained *record_at(const struct stage *stage, struct cell *cell, uint32_t row)
{
    return row == HEAD ? cell->head : cell_row(&stage->store, cell, row);
}
/* A value can be shared by `events` events, except for the items of a list. */
static uint32_t largest_value(const struct retained *values, uint32_t count, uint64_t events)
{
    uint32_t largest = 0;
    for (const struct retained *value = values; value < values + count; value++) {
        uint32_t items = retained_list_count(value);
        uint32_t bytes =
            items > 0 ? largest_value(retained_list_item(value, 0), items, 1) : (uint32_t)(value->length / events);
        if (bytes > largest) largest = bytes;
    }
    return largest;
}
/* Returns the number of events whose values can share one retained value of a window's record, or a close estimate. */
static uint64_t events_of_record(const struct stage *stage, struct cell *cell, uint32_t row)
{
    const struct window *w = stage->context;
    if (w->aggregates == NULL || !w->grows_per_event) return 1;
    if (row != HEAD) return aggregates_count(w->aggregates, record_at(stage, cell, row) + w->pane_index);
    uint64_t events = aggregates_count(w->aggregates, record_of(w, cell));
    if (w->has_head) events += head_of(stage, cell)->buffered + head_of(stage, cell)->expired;
    return events + (w->has_panes && cell->rows_count > 0 ? events_of_record(stage, cell, 0) : 0);
}
static uint32_t match_event_bytes(const struct stage *stage, struct cell *cell, uint32_t row)
{
    const struct match *m = stage->context;
    if (row != HEAD) return largest_value(record_at(stage, cell, row), m->program->captures_count, 1);
    uint32_t largest = 0;
    for (uint32_t i = 0; i < m->program->steps_count; i++) {
        uint32_t bytes = match_loop_entry_bytes(m->step_plans[i].loop, cell);
        if (bytes > largest) largest = bytes;
    }
    return largest;
}
/* Returns the size of the largest event or value in a record. The sum of many small events does not count. */
static uint32_t event_bytes(const struct stage *stage, struct cell *cell, uint32_t row)
{
    if (stage->class == &alarm_class) return largest_value(cell->head, RETAINED_EVENT_VALUES, 1);
    if (stage->class == &match_class) return match_event_bytes(stage, cell, row);
    bool is_window = stage->class == &window_class;
    if (is_window && has_group(stage->context) && !is_group(stage, cell)) return 0; /* The rows are keys of groups. */
    const struct store_record *record = row == HEAD ? &stage->store.layout.head : &stage->store.layout.row;
    uint64_t events = is_window ? events_of_record(stage, cell, row) : 1;
    return largest_value(record_at(stage, cell, row), record->values, events > 1 ? events : 1);
}
/* Returns the size above which an event is an outlier in the stage. */
static uint32_t outlier_bytes(const struct stage *stage)
{
    uint32_t smallest = LIMIT_STORED_EVENT_BYTES_MAX / OUTLIER_FACTOR;
    for (uint32_t i = 0; i < stage->store.cells_used; i++) {
        struct cell *cell = stage->store.cells[i];
        for (uint32_t k = 0; cell != NULL && k <= cell->rows_count; k++) {
            uint32_t bytes = event_bytes(stage, cell, k == cell->rows_count ? HEAD : k);
            if (bytes > 0 && bytes < smallest) smallest = bytes;
        }
    }
    uint32_t bytes = smallest * OUTLIER_FACTOR;
    return bytes > LIMIT_STATE_VALUE_BYTES_SMALL ? bytes : LIMIT_STATE_VALUE_BYTES_SMALL;
}
/* Returns the size up to which the stage's events stay. Tables are reference data, and the cells of `latest_by` depend
 * on each other. Forcing the watermark loses no stored event but marks all keys, so only outliers go before that. */
static uint32_t protected_bytes(const struct stage *stage, enum eviction_purpose purpose)
{
    if (stage->class == &latest_class) return UINT32_MAX;
    if (stage->class == &lookup_class) return LIMIT_STORED_EVENT_BYTES_MAX;
    if (purpose == EVICTION_FOR_WATERMARK || stage->owner != NULL) return outlier_bytes(stage);
    return stage->class == &alarm_class ? RETAINED_INLINE_BYTES : LIMIT_STATE_VALUE_BYTES_SMALL;
}

/* ---- Listing candidates ---- */
static void list_candidates(const struct pipeline *p, uint32_t index, enum eviction_purpose purpose,
                            struct bytes_buffer *out)
{
    const struct stage *stage = p->stages.stateful[index];
    uint32_t min_bytes = protected_bytes(stage, purpose);
    for (uint32_t i = 0; stage->store.pool.blocks > 0 && i < stage->store.cells_used; i++) {
        struct cell *cell = stage->store.cells[i];
        for (uint32_t k = 0; cell != NULL && k <= cell->rows_count; k++) {
            uint32_t row = k == cell->rows_count ? HEAD : k;
            struct candidate found = {cell->created_tick, event_bytes(stage, cell, row), index, i, row};
            if (found.bytes > min_bytes) bytes_buffer_append(out, &found, sizeof found);
        }
    }
}
/* Cell indexes differ after a restore, so they must not affect the order. */
static int compare_candidates(const void *a, const void *b)
{
    const struct candidate *x = a, *y = b;
    if (x->bytes != y->bytes) return x->bytes > y->bytes ? -1 : 1;
    if (x->stage != y->stage) return x->stage < y->stage ? -1 : 1;
    if (x->created_tick != y->created_tick) return x->created_tick < y->created_tick ? -1 : 1;
    return (x->row > y->row) - (x->row < y->row);
}

/* ---- Evicting ---- */
/* The unparsed copies only serve later edits, so the results do not change without them. */
static void reduce_captures(struct pipeline *p, struct stage *stage, struct retained *values,
                            const struct program_capture *captures, uint32_t count)
{
    for (uint32_t i = 0; i < count; i++) {
        if (captures[i].kind == PROGRAM_CAPTURE_EVENT) {
            stage->store.rejected += retained_event_reduce_part(p, stage, &values[i]);
        } else if (captures[i].kind == PROGRAM_CAPTURE_SOURCE && values[i].length > LIMIT_STATE_VALUE_BYTES_SMALL) {
            retained_clear(&stage->store.pool, &values[i]);
            p->counters.events_reduced++;
        }
    }
}
static void reduce(struct pipeline *p, struct stage *stage, struct cell *cell, uint32_t row)
{
    const struct operator_class *class = stage->class;
    struct retained *values = record_at(stage, cell, row);
    if (row != HEAD) cell_touch_rows(&stage->store, cell, row, row + 1);
    if (class == &join_class)
        reduce_captures(p, stage, values, stage->op->join->captures, stage->op->join->captures_count);
    else if (class == &match_class && row != HEAD)
        reduce_captures(p, stage, values, stage->op->match->captures, stage->op->match->captures_count);
    else if (class == &debounce_class || class == &throttle_class || class == &delay_class ||
             ordering_is_buffer(stage) || (is_event_window(stage) && row != HEAD))
        (stage->owner != NULL ? stage->owner : stage)->store.rejected += retained_event_reduce(p, stage, values);
}
/* A cell without a key holds the events of all devices, so it is never removed. */
static void remove_record(struct pipeline *p, struct stage *stage, struct cell *cell, uint32_t row)
{
    struct key key = cell_key(&stage->store, cell);
    if (stage->class == &alarm_class) {
        stage->store.rejected++;
        stage->class->shed(p, stage, cell);
    } else if (is_event_window(stage) && row != HEAD) {
        struct retained *values = record_at(stage, cell, row);
        stage_lose_large_event(p, stage, key);
        for (uint32_t i = 0; i < RETAINED_EVENT_VALUES; i++) retained_clear(&stage->store.pool, &values[i]);
        end_of(stage, values)->at = EVICTED_MS;
    } else if (ordering_is_buffer(stage)) {
        stage_lose_large_event(p, stage->owner, ordering_key(p, cell));
        store_remove(&stage->store, cell);
    } else if (key_is_set(key)) {
        stage_lose_large_event(p, stage, key);
        stage_discard_cell(p, stage, cell);
    }
}
static bool is_evicted_row(const void *bytes)
{
    return ((const struct row_end *)bytes)->at == EVICTED_MS;
}
static void remove_evicted_rows(struct stage *stage)
{
    for (uint32_t i = 0; is_event_window(stage) && i < stage->store.cells_used; i++) {
        struct cell *cell = stage->store.cells[i];
        if (cell != NULL) cell_filter(&stage->store, cell, 0, cell->rows_count, is_evicted_row);
    }
}

void eviction_run(struct pipeline *p, enum eviction_purpose purpose)
{
    if (p->budget.waits.bytes[purpose] > 0) return;
    OWNED(bytes_buffer) list = {0};
    size_t target_bytes = p->budget.limit_bytes * target_percents[purpose] / 100;
    tables_evict_versions(p, target_bytes);
    for (uint32_t i = 0; i < p->stages.stateful_count; i++) list_candidates(p, i, purpose, &list);
    struct candidate *candidates = (void *)list.data;
    size_t count = list.length / sizeof *candidates;
    if (count > 0) qsort(candidates, count, sizeof *candidates, compare_candidates);
    struct work_mark mark = work_mark(&p->vm.work);
    for (size_t i = 0; i < count && p->budget.used_bytes > target_bytes; i++) {
        struct candidate next = candidates[i];
        struct stage *stage = p->stages.stateful[next.stage];
        struct cell *cell = next.cell < stage->store.cells_used ? stage->store.cells[next.cell] : NULL;
        if (cell == NULL) continue;
        reduce(p, stage, cell, next.row);
        bool is_halved = event_bytes(stage, cell, next.row) <= next.bytes / 2;
        if (!is_halved && p->budget.used_bytes > target_bytes) remove_record(p, stage, cell, next.row);
        work_reclaim(&p->vm.work, mark);
    }
    for (uint32_t i = 0; i < p->stages.stateful_count; i++) remove_evicted_rows(p->stages.stateful[i]);
    tables_evict_superseded(p, target_bytes, 1);
    p->budget.waits.bytes[purpose] = p->budget.limit_bytes / WAIT_DIVISOR;
}

void eviction_restore(struct pipeline *p, struct eviction_waits waits)
{
    for (uint32_t i = 0; i < EVICTION_PURPOSES; i++)
        p->budget.waits.bytes[i] = waits.bytes[i] <= p->budget.limit_bytes / WAIT_DIVISOR ? waits.bytes[i] : 0;
}
