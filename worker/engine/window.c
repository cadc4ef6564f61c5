/* Tumbling, sliding, session and `while` windows.
 *
 * A window without aggregates stores its events as the rows of a cell. A window with aggregates stores a single
 * aggregate record, or one record per pane if it slides. A pane is the span of time or events between two window
 * boundaries. Values for aggregates such as median are buffered in addition to the records.
 *
 * Sliding windows use the two-stacks algorithm, so the amortized cost of a result does not depend on the window length
 * (Tangwongsan, Hirzel, Schneider and Wu, "General incremental sliding-window aggregation", 2015). Each front pane
 * holds the aggregate of itself and all newer front panes. The cell head holds the aggregate of the back panes.
 *
 * If partition_by follows the window, each group has its own cell. The window's cell then holds the timer and one row
 * per group. */

#include "common/base/mem.h"
#include "worker/engine/aggregate.h"
#include "worker/engine/held_event.h"

#define GROUP_TAG '\xff' /* First byte of a group's key. No encoded value starts with this byte. */
#define VALUES_GONE_MIN 64u
#define EVENTS_SEEN_MAX (INT64_C(1) << 53) /* Limit for the event count in a snapshot. Unreachable in practice. */

struct window { /* Record layout and scratch buffers of a window operator, created at load time. */
    const struct program_window *program;
    struct aggregates *aggregates; /* NULL if the window stores events instead of aggregates. */
    /* Size of a pane, in milliseconds or events. For a sliding count window, this is the greatest common divisor of the
     * length and the slide. */
    int64_t step;
    bool is_sliding, has_head;
    uint32_t kept; /* Number of values buffered per event. */
    uint32_t values_at, record_at; /* Indexes of the value buffer and the aggregate record in the cell head. */
    uint32_t pane_at; /* Index of the aggregate record in a row. */
    uint32_t head_at; /* Offset of struct window_head in the head's raw bytes. */
    uint32_t row_end_at; /* Offset of struct row_end in a row's raw bytes. */
    struct value *values; /* The current event's aggregate arguments, followed by its group value. */
    struct value *given;
    struct bytes_buffer group, group_key;
};
/* A cell head contains, as needed, the `while` value, the value buffer, the aggregate record and this struct. The
 * struct is present if the window slides, emits empty results, has groups or buffers values. */
struct window_head {
    int64_t last_ms; /* Time of the last event. */
    int64_t seen; /* Number of events received. */
    uint64_t listed; /* For a group, the store tick at which it was added to the window's rows. */
    uint32_t front, back; /* Number of front panes, and of back panes that have been merged into the head. */
    /* Number of live events in the value buffer, and of expired events not yet removed from it. */
    uint32_t kept, gone;
};
struct row_end { /* Trailer of a row that holds a pane or an event. */
    int64_t at; /* The end of the pane (see pane_end()), or the time of the event. */
};
struct group_row { /* Trailer of a row that refers to a group. The row's first value is the group value. */
    uint64_t listed; /* Must equal listed_tick in the group's head. 0 marks the row for removal. */
};

/* ---- Creation and record layout ---- */
static int64_t common_divisor(int64_t a, int64_t b)
{
    while (b != 0) {
        int64_t rest = a % b;
        a = b;
        b = rest;
    }
    return a;
}
static bool has_group(const struct window *w) { return UNLIKELY(w->program->group.code.count > 0); }

static void window_form(struct window *w, struct store_form *form)
{
    uint32_t values = w->program->kind == PROGRAM_WINDOW_WHILE;
    if (w->aggregates == NULL) {
        form->head.values = values;
        form->row.values = HELD_EVENT_VALUES;
    } else {
        struct store_record record = aggregates_record(w->aggregates);
        w->values_at = values;
        w->record_at = w->values_at + (w->kept > 0);
        form->head = (struct store_record){ .values = w->record_at + record.values, .bytes = record.bytes };
        w->pane_at = has_group(w);
        if (w->is_sliding) form->row = (struct store_record){ .values = w->pane_at + record.values, .bytes = record.bytes };
        else if (has_group(w)) form->row = (struct store_record){ .values = 1, .bytes = sizeof(struct group_row) };
    }
    w->head_at = form->head.bytes;
    w->row_end_at = form->row.bytes;
    if (w->has_head) form->head.bytes += sizeof(struct window_head);
    if (w->is_sliding || w->aggregates == NULL) form->row.bytes += sizeof(struct row_end);
}
static void window_open(struct stage *stage, struct store_form *form)
{
    const struct program_window *program = stage->op->window;
    struct window *w = mem_zalloc(sizeof *w);
    stage->own = w;
    *w = (struct window){ .program = program, .is_sliding = program->slide > 0 };
    w->step = !w->is_sliding ? program->length : program->kind == PROGRAM_WINDOW_TIME ? program->slide : common_divisor(program->length, program->slide);
    w->values = mem_zalloc_array(program->arguments_count + 1, sizeof *w->values);
    w->given = mem_zalloc_array(program->aggregates_count + 1, sizeof *w->given);
    if (program->has_aggregate) w->aggregates = aggregates_create(program);
    if (program->has_aggregate) w->kept = aggregates_kept_count(w->aggregates);
    w->has_head = w->is_sliding || program->keep > 0 || has_group(w) || w->kept > 0;
    window_form(w, form);
}
static void window_close(struct stage *stage)
{
    struct window *w = stage->own;
    aggregates_free(w->aggregates);
    free(w->values);
    free(w->given);
    bytes_buffer_free(&w->group);
    bytes_buffer_free(&w->group_key);
    free(w);
}
static struct window_head *head_of(const struct stage *stage, struct cell *cell)
{
    const struct window *w = stage->own;
    return (struct window_head *)(void *)((char *)cell_bytes(&stage->store, cell) + w->head_at);
}
static struct held *record_of(const struct window *w, struct cell *cell) { return cell->head + w->record_at; }
static struct row_end *end_of(const struct stage *stage, struct held *row)
{
    const struct window *w = stage->own;
    return (struct row_end *)(void *)((char *)row_bytes(&stage->store, row) + w->row_end_at);
}
static struct held *pane(const struct stage *stage, const struct cell *cell, uint32_t index)
{
    const struct window *w = stage->own;
    return cell_row(&stage->store, cell, index) + w->pane_at;
}
static struct held *last_row(const struct stage *stage, const struct cell *cell) { return cell_row(&stage->store, cell, cell->rows_count - 1); }

/* ---- Value buffer ---- */
/* Expires the buffered values of the oldest `events` events. The buffer is compacted only when at least half of it has
 * expired, which keeps the amortized cost constant. */
static void forget_values(struct pipeline *p, struct stage *stage, struct cell *cell, uint32_t events)
{
    const struct window *w = stage->own;
    struct window_head *head = head_of(stage, cell);
    head->kept -= events;
    head->gone += events;
    if (head->gone < VALUES_GONE_MIN || head->gone < head->kept) return;
    held_shift(&stage->store.pool, &cell->head[w->values_at], &p->vm.work, head->gone * w->kept);
    head->gone = 0;
}
static void keep_values(struct pipeline *p, struct stage *stage, struct cell *cell)
{
    const struct window *w = stage->own;
    struct window_head *head = head_of(stage, cell);
    if (head->kept == LIMIT_WINDOW_EVENTS_MAX) {
        forget_values(p, stage, cell, 1);
        /* A count window no longer needs these values, so it does not report an eviction. */
        stage->store.evicted += w->program->kind != PROGRAM_WINDOW_COUNT;
    }
    for (uint32_t i = 0; i < w->kept; i++)
        held_push(&stage->store.pool, &cell->head[w->values_at], &p->vm.work, w->values[aggregates_kept(w->aggregates, i)]);
    head->kept++;
}
/* Decodes the buffered values. Returns false if the memory budget is exhausted. */
static bool load_values(struct pipeline *p, const struct stage *stage, struct cell *cell, struct aggregate_rows *out)
{
    const struct window *w = stage->own;
    *out = (struct aggregate_rows){ 0 };
    if (LIKELY(w->kept == 0)) return true;
    const struct window_head *head = head_of(stage, cell);
    uint32_t count;
    const struct value *values = held_items(&cell->head[w->values_at], &p->vm.work, &count);
    if (count != (head->kept + head->gone) * w->kept) return false;
    *out = (struct aggregate_rows){ .values = values + (size_t)head->gone * w->kept, .count = head->kept };
    return true;
}

/* ---- Panes ---- */
/* Returns the end of the current event's pane, as a time in milliseconds or as an event count. */
static int64_t pane_end(const struct stage *stage, struct cell *window)
{
    const struct window *w = stage->own;
    if (LIKELY(w->program->kind == PROGRAM_WINDOW_TIME)) return window->due_ms;
    int64_t before = head_of(stage, window)->seen - 1;
    return before - before % w->step + w->step;
}
/* Moves all panes to the front stack. Each pane then holds the aggregate of itself and all newer panes. */
static void panes_to_front(struct pipeline *p, struct stage *stage, struct cell *cell)
{
    const struct window *w = stage->own;
    for (uint32_t i = cell->rows_count - 1; i > 0; i--)
        aggregates_merge(w->aggregates, &stage->store.pool, pane(stage, cell, i - 1), &p->vm.work, pane(stage, cell, i));
    aggregates_clear(w->aggregates, &stage->store.pool, record_of(w, cell));
    head_of(stage, cell)->front = cell->rows_count;
    head_of(stage, cell)->back = 0;
}
static bool has_open_pane(const struct stage *stage, struct cell *cell)
{
    return cell->rows_count > head_of(stage, cell)->front + head_of(stage, cell)->back;
}
/* Closes the open pane, if any, and merges it into the back aggregate in the head. */
static void end_pane(struct pipeline *p, struct stage *stage, struct cell *cell)
{
    const struct window *w = stage->own;
    if (!has_open_pane(stage, cell)) return;
    aggregates_merge(w->aggregates, &stage->store.pool, record_of(w, cell), &p->vm.work, pane(stage, cell, cell->rows_count - 1));
    head_of(stage, cell)->back++;
}
static uint64_t events_in_panes(const struct stage *stage, struct cell *cell)
{
    const struct window *w = stage->own;
    uint64_t front = head_of(stage, cell)->front == 0 ? 0 : aggregates_count(w->aggregates, pane(stage, cell, 0));
    return front + aggregates_count(w->aggregates, record_of(w, cell));
}
/* Closes the open pane and drops the panes or events that precede the window ending at `end`. */
static void slide_to(struct pipeline *p, struct stage *stage, struct cell *cell, int64_t end)
{
    const struct window *w = stage->own;
    int64_t from = end - w->program->length;
    if (w->aggregates == NULL) {
        while (cell->rows_count > 0 && end_of(stage, cell_row(&stage->store, cell, 0))->at < from) cell_shift(&stage->store, cell, 1);
        return;
    }
    end_pane(p, stage, cell);
    if (cell->rows_count == 0 || end_of(stage, cell_row(&stage->store, cell, 0))->at > from) return;
    while (cell->rows_count > 0 && end_of(stage, cell_row(&stage->store, cell, 0))->at <= from) {
        if (head_of(stage, cell)->front == 0) panes_to_front(p, stage, cell);
        head_of(stage, cell)->front--;
        cell_shift(&stage->store, cell, 1);
    }
    uint64_t events = w->kept == 0 ? 0 : events_in_panes(stage, cell);
    if (head_of(stage, cell)->kept > events) forget_values(p, stage, cell, head_of(stage, cell)->kept - (uint32_t)events);
}
static struct held *make_pane(struct pipeline *p, struct stage *stage, struct cell *cell, int64_t end)
{
    const struct window *w = stage->own;
    bool is_new = !has_open_pane(stage, cell) || end_of(stage, last_row(stage, cell))->at != end;
    if (is_new) {
        /* A time window can postpone sliding until its next result. With buffered values it must slide now, to stay
         * within the buffer limit. */
        bool slides_soon = w->program->kind == PROGRAM_WINDOW_TIME && w->kept == 0;
        if (slides_soon) end_pane(p, stage, cell);
        else slide_to(p, stage, cell, end);
        end_of(stage, cell_push(&stage->store, cell))->at = end;
    }
    return pane(stage, cell, cell->rows_count - 1);
}

/* ---- Results ---- */
static void pass_result(struct pipeline *p, struct stage *stage, struct key key)
{
    const struct window *w = stage->own;
    struct event base, result;
    event_begin(&base, stage->op->type, p->vm.now_ms);
    w->given[0] = key_is_there(key) ? key_value(&p->vm.work, key) : value_null();
    p->vm.given = w->given;
    if (build_run(stage->build, &p->vm, &base, &result)) stage_pass(p, stage, key, &result);
}
static void pass_aggregates(struct pipeline *p, struct stage *stage, struct cell *cell, struct key key)
{
    const struct window *w = stage->own;
    const struct held *record = record_of(w, cell);
    struct aggregate_rows rows;
    bool has_front = w->is_sliding && head_of(stage, cell)->front > 0;
    if (!load_values(p, stage, cell, &rows)) return;
    if (has_front) record = aggregates_merged(w->aggregates, &stage->store.pool, pane(stage, cell, 0), &p->vm.work, record);
    aggregates_results(w->aggregates, record, &p->vm.work, rows, w->given + 1);
    pass_result(p, stage, key);
    if (has_front) aggregates_release_merged(w->aggregates, &stage->store.pool);
}
static void pass_events(struct pipeline *p, struct stage *stage, const struct cell *cell, struct key key)
{
    struct work_mark mark = work_mark(&p->vm.work);
    for (uint32_t i = 0; i < cell->rows_count; i++) {
        held_event_pass(p, stage, key, cell_row(&stage->store, cell, i));
        work_tidy(&p->vm.work, mark);
    }
}

/* ---- Groups ---- */
static struct key key_of_group(struct pipeline *p, struct window *w, struct key window, struct value group)
{
    struct key key = key_of(&p->vm.work, &w->group, group);
    struct bytes_buffer *memory = &w->group_key;
    memory->length = 0;
    bytes_buffer_append(memory, &(char){ GROUP_TAG }, 1);
    bytes_buffer_append(memory, &window.length, sizeof window.length);
    bytes_buffer_append(memory, window.data, window.length);
    bytes_buffer_append(memory, key.data, key.length + key.more);
    return (struct key){ .data = (const char *)memory->data, .length = (uint32_t)memory->length - key.more, .more = key.more };
}
static bool is_group(const struct stage *stage, const struct cell *cell)
{
    struct key key = cell_key(&stage->store, cell);
    return key.length > 0 && key.data[0] == GROUP_TAG;
}
/* Returns the key of the group value, without the window's key prefix. */
static struct key group_of(const struct stage *stage, const struct cell *cell)
{
    struct key key = cell_key(&stage->store, cell);
    uint32_t before;
    memcpy(&before, key.data + 1, sizeof before);
    before += 1 + sizeof before;
    return (struct key){ .data = key.data + before, .length = key.length - before, .more = key.more };
}
static struct group_row *group_row_of(const struct stage *stage, struct held *row) { return row_bytes(&stage->store, row); }
static void clear_all(struct stage *stage, struct cell *cell)
{
    const struct window *w = stage->own;
    cell_shift(&stage->store, cell, cell->rows_count);
    if (w->aggregates != NULL) aggregates_clear(w->aggregates, &stage->store.pool, record_of(w, cell));
    if (w->kept > 0) held_clear(&stage->store.pool, &cell->head[w->values_at]);
    if (w->has_head) head_of(stage, cell)->front = head_of(stage, cell)->back = head_of(stage, cell)->kept = head_of(stage, cell)->gone = 0;
}
static struct cell *make_group(struct pipeline *p, struct stage *stage, struct cell *window, struct value value)
{
    struct cell *cell = store_make(&stage->store, key_of_group(p, stage->own, cell_key(&stage->store, window), value));
    if (head_of(stage, cell)->listed > window->born) return cell;
    clear_all(stage, cell); /* The cell may contain data from an earlier window that was evicted. */
    struct held *row = cell_push(&stage->store, window);
    held_set(&stage->store.pool, &row[0], &p->vm.work, value);
    group_row_of(stage, row)->listed = head_of(stage, cell)->listed = cell->used;
    return cell;
}
static bool is_gone(const void *bytes) { return ((const struct group_row *)bytes)->listed == 0; }
/* Emits one result per group for the window ending at `end`, in order of first appearance. Removes the groups that have
 * no data left. If `is_flush` is set, the caller removes their cells. */
static void pass_groups(struct pipeline *p, struct stage *stage, struct cell *window, int64_t end, bool is_last)
{
    const struct window *w = stage->own;
    struct work_mark mark = work_mark(&p->vm.work);
    for (uint32_t i = 0; i < window->rows_count; i++) {
        struct held *row = cell_row(&stage->store, window, i);
        struct key key = key_of_group(p, stage->own, cell_key(&stage->store, window), held_get(&row[0], &p->vm.work));
        struct cell *cell = store_find(&stage->store, key);
        /* False if the group was evicted. */
        bool is_listed = cell != NULL && head_of(stage, cell)->listed == group_row_of(stage, row)->listed;
        if (is_listed && w->is_sliding) slide_to(p, stage, cell, end);
        if (is_listed && (!w->is_sliding || cell->rows_count > 0)) pass_aggregates(p, stage, cell, group_of(stage, cell));
        bool is_kept = is_listed && w->is_sliding && cell->rows_count > 0;
        if (!is_kept) group_row_of(stage, row)->listed = 0;
        if (is_listed && !is_kept && !is_last) store_remove(&stage->store, cell);
        work_tidy(&p->vm.work, mark);
    }
    cell_filter(&stage->store, window, 0, window->rows_count, is_gone);
    /* Touch the window's cell so that it is not evicted before its groups. */
    (void)store_find(&stage->store, cell_key(&stage->store, window));
}

/* ---- Timers ---- */
/* Emits the current contents of the cell as the window that ends at `end`. */
static void pass_all(struct pipeline *p, struct stage *stage, struct cell *cell, int64_t end, bool is_last)
{
    const struct window *w = stage->own;
    struct key key = cell_key(&stage->store, cell);
    if (has_group(w)) pass_groups(p, stage, cell, end, is_last);
    else if (w->aggregates != NULL) pass_aggregates(p, stage, cell, key);
    else pass_events(p, stage, cell, key);
}
static bool is_empty(const struct stage *stage, struct cell *cell)
{
    const struct window *w = stage->own;
    bool has_rows = w->is_sliding || has_group(w) || w->aggregates == NULL;
    return has_rows ? cell->rows_count == 0 : aggregates_count(w->aggregates, record_of(w, cell)) == 0;
}
static void window_due(struct pipeline *p, struct stage *stage, struct cell *cell, int64_t due_ms)
{
    const struct window *w = stage->own;
    const struct program_window *program = w->program;
    bool is_kept = UNLIKELY(program->keep > 0) && due_ms - head_of(stage, cell)->last_ms <= program->keep;
    if (w->is_sliding && !has_group(w)) slide_to(p, stage, cell, due_ms);
    if (is_kept || !is_empty(stage, cell)) pass_all(p, stage, cell, due_ms, false);
    bool goes_on = is_kept || (w->is_sliding && !is_empty(stage, cell));
    if (!goes_on) {
        store_remove(&stage->store, cell);
        return;
    }
    if (!w->is_sliding) clear_all(stage, cell);
    stage_set_due(p, stage, cell, due_ms + w->step);
}
static int64_t first_boundary(const struct window *w, int64_t now_ms)
{
    if (w->program->is_from_first) return now_ms + w->step;
    int64_t since = (now_ms - w->program->offset) % w->step;
    return now_ms - (since < 0 ? since + w->step : since) + w->step;
}

/* ---- Event processing ---- */
static void read_values(struct pipeline *p, const struct window *w, const struct event *event)
{
    for (uint32_t i = 0; i < w->program->arguments_count; i++) {
        const struct program_argument *argument = &w->program->arguments[i];
        w->values[i] = stage_read(p, event, &argument->code, argument->path);
    }
    if (has_group(w)) w->values[w->program->arguments_count] = stage_read(p, event, &w->program->group.code, w->program->group.path);
}
static void keep_event(struct pipeline *p, struct stage *stage, struct cell *cell, const struct event *event)
{
    if (cell->rows_count == LIMIT_WINDOW_EVENTS_MAX) {
        cell_shift(&stage->store, cell, 1);
        stage->store.evicted++;
    }
    struct held *row = cell_push(&stage->store, cell);
    end_of(stage, row)->at = p->vm.now_ms;
    held_event_set(p, stage, row, event);
}
static void add(struct pipeline *p, struct stage *stage, struct cell *window, const struct event *event)
{
    const struct window *w = stage->own;
    int64_t end = w->is_sliding ? pane_end(stage, window) : 0;
    read_values(p, w, event);
    struct cell *cell = has_group(w) ? make_group(p, stage, window, w->values[w->program->arguments_count]) : window;
    struct held *record = w->is_sliding ? make_pane(p, stage, cell, end) : record_of(w, cell);
    aggregates_add(w->aggregates, &stage->store.pool, record, &p->vm.work, w->values);
    if (w->kept > 0) keep_values(p, stage, cell);
}
static int64_t events_in(const struct stage *stage, struct cell *cell)
{
    const struct window *w = stage->own;
    if (w->has_head) return head_of(stage, cell)->seen;
    return w->aggregates == NULL ? cell->rows_count : (int64_t)aggregates_count(w->aggregates, record_of(w, cell));
}
static void take_counted(struct pipeline *p, struct stage *stage, struct cell *cell)
{
    const struct window *w = stage->own;
    const struct program_window *program = w->program;
    int64_t seen = events_in(stage, cell), first = program->length > program->slide ? program->length : program->slide;
    if (!w->is_sliding) {
        if (seen < program->length) return;
        pass_all(p, stage, cell, seen, false);
        store_remove(&stage->store, cell);
        return;
    }
    if (w->aggregates == NULL && cell->rows_count > program->length) cell_shift(&stage->store, cell, 1);
    if (seen < first || (seen - first) % program->slide != 0) return;
    if (w->aggregates != NULL && !has_group(w)) slide_to(p, stage, cell, seen);
    pass_all(p, stage, cell, seen, false);
}
/* Closes a `while` window and starts a new one if the event has a different value. */
static void take_value(struct pipeline *p, struct stage *stage, struct cell *cell, const struct event *event)
{
    const struct window *w = stage->own;
    struct value value = stage_read(p, event, &w->program->value.code, w->program->value.path);
    bool is_same = is_empty(stage, cell) || value_equal(&p->vm.work, value, held_get(&cell->head[0], &p->vm.work));
    if (!is_same) {
        pass_all(p, stage, cell, p->vm.now_ms, false);
        clear_all(stage, cell);
    }
    held_set(&stage->store.pool, &cell->head[0], &p->vm.work, value);
}
static bool window_take(struct pipeline *p, struct stage *stage, const struct event *event)
{
    const struct window *w = stage->own;
    const struct program_window *program = w->program;
    struct cell *cell = store_make(&stage->store, p->key);
    int64_t now_ms = p->vm.now_ms;
    p->is_kept = true;
    if (cell->rows_count > 0) store_fetch(last_row(stage, cell));
    if (w->has_head) {
        head_of(stage, cell)->last_ms = now_ms;
        head_of(stage, cell)->seen++;
    }
    if (program->kind == PROGRAM_WINDOW_WHILE) take_value(p, stage, cell, event);
    if (program->kind == PROGRAM_WINDOW_TIME && cell->due_ms == STORE_NEVER) stage_set_due(p, stage, cell, first_boundary(w, now_ms));
    if (program->kind == PROGRAM_WINDOW_SESSION) stage_set_due(p, stage, cell, now_ms + program->length);
    if (w->aggregates == NULL) keep_event(p, stage, cell, event);
    else add(p, stage, cell, event);
    if (program->kind == PROGRAM_WINDOW_COUNT) take_counted(p, stage, cell);
    if (program->kind == PROGRAM_WINDOW_ALL) pass_all(p, stage, cell, now_ms, false);
    return false;
}
static void window_flush(struct pipeline *p, struct stage *stage, struct cell *cell)
{
    const struct window *w = stage->own;
    if (has_group(w) && is_group(stage, cell)) return; /* Groups are flushed through their window's cell. */
    bool has_told = w->program->kind == PROGRAM_WINDOW_ALL || (w->program->kind == PROGRAM_WINDOW_COUNT && w->is_sliding);
    if (!has_told && w->is_sliding && !has_group(w)) slide_to(p, stage, cell, cell->due_ms);
    if (!has_told && !is_empty(stage, cell)) pass_all(p, stage, cell, cell->due_ms, true);
}

/* ---- Validating snapshot data ---- */
static bool is_key_good(const struct stage *stage, const struct cell *cell, bool is_of_group)
{
    struct key key = cell_key(&stage->store, cell);
    uint32_t before;
    if (!is_of_group) return key_is_good(key);
    if (key.length <= 1 + sizeof before) return false;
    memcpy(&before, key.data + 1, sizeof before);
    return before < key.length - 1 - sizeof before && key_is_good(group_of(stage, cell));
}
static bool is_head_good(const struct pipeline *p, const struct stage *stage, struct cell *cell, bool has_panes)
{
    const struct window *w = stage->own;
    const struct window_head *head = head_of(stage, cell);
    const struct held *kept = &cell->head[w->values_at];
    uint64_t panes = (uint64_t)head->front + head->back;
    if (!state_is_past(p, head->last_ms) || head->seen < 0 || head->seen > EVENTS_SEEN_MAX) return false;
    if (has_panes ? panes > cell->rows_count || panes + 1 < cell->rows_count : panes > 0) return false;
    if (w->kept == 0) return head->kept == 0 && head->gone == 0;
    bool is_array = kept->kind == VALUE_NULL || (kept->kind == VALUE_ARRAY && !kept->is_source);
    return is_array && head->kept <= LIMIT_WINDOW_EVENTS_MAX && head->gone <= LIMIT_WINDOW_EVENTS_MAX + VALUES_GONE_MIN;
}
static bool is_row_good(struct pipeline *p, const struct stage *stage, struct held *row, bool is_pane)
{
    const struct window *w = stage->own;
    if (w->aggregates == NULL) return row[HELD_EVENT_TYPE].kind != VALUE_NULL && held_event_is_good(p, row) && state_is_past(p, end_of(stage, row)->at);
    if (!is_pane) return held_are_values(row, stage->store.form.row.values);
    int64_t end_max = w->program->kind == PROGRAM_WINDOW_TIME ? p->vm.now_ms + w->step : EVENTS_SEEN_MAX + w->step;
    return aggregates_are_good(w->aggregates, row + w->pane_at) && end_of(stage, row)->at <= end_max && end_of(stage, row)->at >= CLOCK_MS_MIN;
}
static bool window_check(struct pipeline *p, const struct stage *stage, struct cell *cell)
{
    const struct window *w = stage->own;
    bool is_of_group = has_group(w) && is_group(stage, cell), has_panes = w->aggregates != NULL && w->is_sliding && is_of_group == has_group(w);
    if (!is_key_good(stage, cell, is_of_group) || (is_of_group && cell->due_ms != STORE_NEVER)) return false;
    if (!held_are_values(cell->head, w->aggregates == NULL ? stage->store.form.head.values : w->record_at)) return false;
    if (w->aggregates != NULL && !aggregates_are_good(w->aggregates, record_of(w, cell))) return false;
    if (w->has_head && !is_head_good(p, stage, cell, has_panes)) return false;
    if (w->aggregates == NULL && cell->rows_count > LIMIT_WINDOW_EVENTS_MAX) return false;
    for (uint32_t i = 0; i < cell->rows_count; i++) {
        if (!is_row_good(p, stage, cell_row(&stage->store, cell, i), has_panes)) return false;
        if (p->vm.work.bytes_used > WORK_KEPT_BYTES) work_batch_end(&p->vm.work);
    }
    return true;
}

const struct operator_class window_class = { .open = window_open, .close = window_close, .take = window_take, .due = window_due, .flush = window_flush,
                                             .check = window_check };
