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
#include "worker/engine/retained_event.h"

#define GROUP_TAG '\xff' /* First byte of a group's key. No encoded value starts with this byte. */
#define COMPACT_EXPIRED_MIN 64u
#define EVENTS_SEEN_MAX (INT64_C(1) << 53) /* Limit for the event count in a snapshot. Unreachable in practice. */

struct window { /* Record layout and scratch buffers of a window operator, created at load time. */
    const struct program_window *program;
    struct aggregates *aggregates; /* NULL if the window stores events instead of aggregates. */
    /* Size of a pane, in milliseconds or events. For a sliding count window, this is the greatest common divisor of the
     * length and the slide. */
    int64_t step;
    bool is_sliding, has_head;
    uint32_t buffered_per_event; /* Number of values buffered per event. */
    uint32_t buffer_index, record_index; /* Indexes of the value buffer and the aggregate record in the cell head. */
    uint32_t pane_index; /* Index of the aggregate record in a row. */
    uint32_t head_offset; /* Offset of struct window_head in the head's raw bytes. */
    uint32_t row_end_offset; /* Offset of struct row_end in a row's raw bytes. */
    struct value *values; /* The current event's aggregate arguments, followed by its group value. */
    struct value *given;
    struct bytes_buffer group, group_key;
};
/* A cell head contains, as needed, the `while` value, the value buffer, the aggregate record and this struct. The
 * struct is present if the window slides, emits empty results, has groups or buffers values. */
struct window_head {
    int64_t last_ms; /* Time of the last event. */
    int64_t seen; /* Number of events received. */
    uint64_t listed_tick; /* For a group, the store tick at which it was added to the window's rows. */
    uint32_t front, back; /* Number of front panes, and of back panes that have been merged into the head. */
    /* Number of live events in the value buffer, and of expired events not yet removed from it. */
    uint32_t buffered, expired;
};
struct row_end { /* Trailer of a row that holds a pane or an event. */
    int64_t at; /* The end of the pane (see pane_end()), or the time of the event. */
};
struct group_row { /* Trailer of a row that refers to a group. The row's first value is the group value. */
    uint64_t listed_tick; /* Must equal listed_tick in the group's head. 0 marks the row for removal. */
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
static bool has_group(const struct window *w)
{
    return UNLIKELY(w->program->group.code.count > 0);
}

static void window_layout(struct window *w, struct store_layout *layout)
{
    uint32_t values = w->program->kind == PROGRAM_WINDOW_WHILE;
    if (w->aggregates == NULL) {
        layout->head.values = values;
        layout->row.values = RETAINED_EVENT_VALUES;
    } else {
        struct store_record record = aggregates_record(w->aggregates);
        w->buffer_index = values;
        w->record_index = w->buffer_index + (w->buffered_per_event > 0);
        layout->head = (struct store_record){.values = w->record_index + record.values, .bytes = record.bytes};
        w->pane_index = has_group(w);
        if (w->is_sliding)
            layout->row = (struct store_record){.values = w->pane_index + record.values, .bytes = record.bytes};
        else if (has_group(w))
            layout->row = (struct store_record){.values = 1, .bytes = sizeof(struct group_row)};
    }
    w->head_offset = layout->head.bytes;
    w->row_end_offset = layout->row.bytes;
    if (w->has_head) layout->head.bytes += sizeof(struct window_head);
    if (w->is_sliding || w->aggregates == NULL) layout->row.bytes += sizeof(struct row_end);
}
static void window_open(struct stage *stage, struct store_layout *layout)
{
    const struct program_window *program = stage->op->window;
    struct window *w = mem_zalloc(sizeof *w);
    stage->context = w;
    *w = (struct window){.program = program, .is_sliding = program->slide > 0};
    w->step = !w->is_sliding                         ? program->length
              : program->kind == PROGRAM_WINDOW_TIME ? program->slide
                                                     : common_divisor(program->length, program->slide);
    w->values = mem_zalloc_array(program->arguments_count + 1, sizeof *w->values);
    w->given = mem_zalloc_array(program->aggregates_count + 1, sizeof *w->given);
    if (program->has_aggregate) w->aggregates = aggregates_create(program);
    if (program->has_aggregate) w->buffered_per_event = aggregates_buffered_count(w->aggregates);
    w->has_head = w->is_sliding || program->keep > 0 || has_group(w) || w->buffered_per_event > 0;
    window_layout(w, layout);
}
static void window_close(struct stage *stage)
{
    struct window *w = stage->context;
    aggregates_free(w->aggregates);
    free(w->values);
    free(w->given);
    bytes_buffer_free(&w->group);
    bytes_buffer_free(&w->group_key);
    free(w);
}
static struct window_head *head_of(const struct stage *stage, struct cell *cell)
{
    const struct window *w = stage->context;
    return (struct window_head *)(void *)((char *)cell_bytes(&stage->store, cell) + w->head_offset);
}
static struct retained *record_of(const struct window *w, struct cell *cell)
{
    return cell->head + w->record_index;
}
static struct row_end *end_of(const struct stage *stage, struct retained *row)
{
    const struct window *w = stage->context;
    return (struct row_end *)(void *)((char *)row_bytes(&stage->store, row) + w->row_end_offset);
}
static struct retained *pane(const struct stage *stage, const struct cell *cell, uint32_t index)
{
    const struct window *w = stage->context;
    return cell_row(&stage->store, cell, index) + w->pane_index;
}
static struct retained *last_row(const struct stage *stage, const struct cell *cell)
{
    return cell_row(&stage->store, cell, cell->rows_count - 1);
}

/* ---- Value buffer ---- */
/* Expires the buffered values of the oldest `events` events. The buffer is compacted only when at least half of it has
 * expired, which keeps the amortized cost constant. */
static void expire_values(struct pipeline *p, struct stage *stage, struct cell *cell, uint32_t events)
{
    const struct window *w = stage->context;
    struct window_head *head = head_of(stage, cell);
    head->buffered -= events;
    head->expired += events;
    if (head->expired < COMPACT_EXPIRED_MIN || head->expired < head->buffered) return;
    retained_shift(&stage->store.pool, &cell->head[w->buffer_index], &p->vm.work,
                   head->expired * w->buffered_per_event);
    head->expired = 0;
}
static void buffer_values(struct pipeline *p, struct stage *stage, struct cell *cell)
{
    const struct window *w = stage->context;
    struct window_head *head = head_of(stage, cell);
    for (uint32_t i = 0; i < w->buffered_per_event; i++)
        retained_push(&stage->store.pool, &cell->head[w->buffer_index], &p->vm.work,
                      w->values[aggregates_buffered_argument(w->aggregates, i)]);
    head->buffered++;
}
/* Decodes the buffered values. Returns false if the memory budget is exhausted. */
static bool load_values(struct pipeline *p, const struct stage *stage, struct cell *cell, struct aggregate_rows *out)
{
    const struct window *w = stage->context;
    *out = (struct aggregate_rows){0};
    if (LIKELY(w->buffered_per_event == 0)) return true;
    const struct window_head *head = head_of(stage, cell);
    uint32_t count;
    const struct value *values = retained_items(&cell->head[w->buffer_index], &p->vm.work, &count);
    if (count != (head->buffered + head->expired) * w->buffered_per_event) return false;
    *out = (struct aggregate_rows){.values = values + (size_t)head->expired * w->buffered_per_event,
                                   .count = head->buffered};
    return true;
}

/* ---- Panes ---- */
/* Returns the first boundary of a time window after `ms`. With `align: "first"`, `ms` must be a boundary. */
static int64_t boundary_after(const struct window *w, int64_t ms)
{
    return w->program->is_from_first ? ms + w->step : period_end(&w->program->period, ms);
}

/* Returns the start of the time or count window that ends at `end`. */
static int64_t window_start(const struct window *w, int64_t end)
{
    if (w->program->kind != PROGRAM_WINDOW_TIME) return end - w->program->length;
    return period_start(&w->program->period, end, w->program->length / w->step);
}

/* Returns the end of the current event's pane, as a time in milliseconds or as an event count. */
static int64_t pane_end(const struct stage *stage, struct cell *window)
{
    const struct window *w = stage->context;
    if (LIKELY(w->program->kind == PROGRAM_WINDOW_TIME)) return window->due_ms;
    int64_t before = head_of(stage, window)->seen - 1;
    return before - before % w->step + w->step;
}
/* Moves all panes to the front stack. Each pane then holds the aggregate of itself and all newer panes. */
static void panes_to_front(struct pipeline *p, struct stage *stage, struct cell *cell)
{
    const struct window *w = stage->context;
    for (uint32_t i = cell->rows_count - 1; i > 0; i--)
        aggregates_merge(w->aggregates, &stage->store.pool, pane(stage, cell, i - 1), &p->vm.work,
                         pane(stage, cell, i));
    aggregates_clear(w->aggregates, &stage->store.pool, record_of(w, cell));
    head_of(stage, cell)->front = cell->rows_count;
    head_of(stage, cell)->back = 0;
}
static bool has_open_pane(const struct stage *stage, struct cell *cell)
{
    return cell->rows_count > head_of(stage, cell)->front + head_of(stage, cell)->back;
}
/* Closes the open pane, if any, and merges it into the back aggregate in the head. */
static void close_pane(struct pipeline *p, struct stage *stage, struct cell *cell)
{
    const struct window *w = stage->context;
    if (!has_open_pane(stage, cell)) return;
    aggregates_merge(w->aggregates, &stage->store.pool, record_of(w, cell), &p->vm.work,
                     pane(stage, cell, cell->rows_count - 1));
    head_of(stage, cell)->back++;
}
static uint64_t events_in_panes(const struct stage *stage, struct cell *cell)
{
    const struct window *w = stage->context;
    uint64_t front = head_of(stage, cell)->front == 0 ? 0 : aggregates_count(w->aggregates, pane(stage, cell, 0));
    return front + aggregates_count(w->aggregates, record_of(w, cell));
}
/* Closes the open pane and drops the panes or events that precede the window ending at `end`. */
static void slide_to(struct pipeline *p, struct stage *stage, struct cell *cell, int64_t end)
{
    const struct window *w = stage->context;
    int64_t from = window_start(w, end);
    if (w->aggregates == NULL) {
        while (cell->rows_count > 0 && end_of(stage, cell_row(&stage->store, cell, 0))->at < from)
            cell_shift(&stage->store, cell, 1);
        return;
    }
    close_pane(p, stage, cell);
    if (cell->rows_count == 0 || end_of(stage, cell_row(&stage->store, cell, 0))->at > from) return;
    while (cell->rows_count > 0 && end_of(stage, cell_row(&stage->store, cell, 0))->at <= from) {
        if (head_of(stage, cell)->front == 0) panes_to_front(p, stage, cell);
        head_of(stage, cell)->front--;
        cell_shift(&stage->store, cell, 1);
    }
    uint64_t events = w->buffered_per_event == 0 ? 0 : events_in_panes(stage, cell);
    if (head_of(stage, cell)->buffered > events)
        expire_values(p, stage, cell, head_of(stage, cell)->buffered - (uint32_t)events);
}
static struct retained *get_or_create_pane(struct pipeline *p, struct stage *stage, struct cell *cell, int64_t end)
{
    const struct window *w = stage->context;
    bool is_new = !has_open_pane(stage, cell) || end_of(stage, last_row(stage, cell))->at != end;
    if (is_new) {
        /* A time window can postpone sliding until its next result. With buffered values it must slide now, to stay
         * within the buffer limit. */
        bool slides_soon = w->program->kind == PROGRAM_WINDOW_TIME && w->buffered_per_event == 0;
        if (slides_soon)
            close_pane(p, stage, cell);
        else
            slide_to(p, stage, cell, end);
        end_of(stage, cell_push(&stage->store, cell))->at = end;
    }
    return pane(stage, cell, cell->rows_count - 1);
}

/* ---- Results ---- */
static void emit_result(struct pipeline *p, struct stage *stage, struct key key)
{
    const struct window *w = stage->context;
    struct event base, result;
    event_init(&base, stage->op->type, p->vm.now_ms);
    w->given[0] = key_is_set(key) ? key_value(&p->vm.work, key) : value_null();
    p->vm.given = w->given;
    if (build_run(stage->build, &p->vm, &base, &result)) stage_emit(p, stage, key, &result);
}
static void emit_aggregates(struct pipeline *p, struct stage *stage, struct cell *cell, struct key key)
{
    const struct window *w = stage->context;
    const struct retained *record = record_of(w, cell);
    struct aggregate_rows rows;
    bool has_front = w->is_sliding && head_of(stage, cell)->front > 0;
    if (!load_values(p, stage, cell, &rows)) return;
    if (has_front)
        record = aggregates_merged(w->aggregates, &stage->store.pool, pane(stage, cell, 0), &p->vm.work, record);
    aggregates_results(w->aggregates, record, &p->vm.work, rows, w->given + 1);
    emit_result(p, stage, key);
    if (has_front) aggregates_release_merged(w->aggregates, &stage->store.pool);
}
static void emit_events(struct pipeline *p, struct stage *stage, const struct cell *cell, struct key key)
{
    struct work_mark mark = work_mark(&p->vm.work);
    for (uint32_t i = 0; i < cell->rows_count; i++) {
        retained_event_emit(p, stage, key, cell_row(&stage->store, cell, i));
        work_reclaim(&p->vm.work, mark);
    }
}

/* ---- Groups ---- */
static struct key key_of_group(struct pipeline *p, struct window *w, struct key window, struct value group)
{
    struct key key = key_of(&p->vm.work, &w->group, group);
    struct bytes_buffer *memory = &w->group_key;
    memory->length = 0;
    bytes_buffer_append(memory, &(char){GROUP_TAG}, 1);
    bytes_buffer_append(memory, &window.length, sizeof window.length);
    bytes_buffer_append(memory, window.data, window.length);
    bytes_buffer_append(memory, key.data, key.length + key.extra_length);
    return (struct key){.data = (const char *)memory->data,
                        .length = (uint32_t)memory->length - key.extra_length,
                        .extra_length = key.extra_length};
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
    return (struct key){.data = key.data + before, .length = key.length - before, .extra_length = key.extra_length};
}
static struct group_row *group_row_of(const struct stage *stage, struct retained *row)
{
    return row_bytes(&stage->store, row);
}
static void clear_all(struct stage *stage, struct cell *cell)
{
    const struct window *w = stage->context;
    cell_shift(&stage->store, cell, cell->rows_count);
    if (w->aggregates != NULL) aggregates_clear(w->aggregates, &stage->store.pool, record_of(w, cell));
    if (w->buffered_per_event > 0) retained_clear(&stage->store.pool, &cell->head[w->buffer_index]);
    if (w->has_head)
        head_of(stage, cell)->front = head_of(stage, cell)->back = head_of(stage, cell)->buffered =
            head_of(stage, cell)->expired = 0;
}
static struct cell *get_or_create_group(struct pipeline *p, struct stage *stage, struct cell *window,
                                        struct value value)
{
    struct cell *cell = stage_admit(p, stage, key_of_group(p, stage->context, cell_key(&stage->store, window), value));
    if (cell == NULL || head_of(stage, cell)->listed_tick > window->created_tick) return cell;
    clear_all(stage, cell); /* The cell may contain data from an earlier window that was evicted. */
    struct retained *row = cell_push(&stage->store, window);
    retained_set(&stage->store.pool, &row[0], &p->vm.work, value);
    group_row_of(stage, row)->listed_tick = head_of(stage, cell)->listed_tick = stage->store.tick;
    return cell;
}
static bool is_group_removed(const void *bytes)
{
    return ((const struct group_row *)bytes)->listed_tick == 0;
}
/* Emits one result per group for the window ending at `end`, in order of first appearance. Removes the groups that have
 * no data left. If `is_flush` is set, the caller removes their cells. */
static void emit_groups(struct pipeline *p, struct stage *stage, struct cell *window, int64_t end, bool is_flush)
{
    const struct window *w = stage->context;
    struct work_mark mark = work_mark(&p->vm.work);
    for (uint32_t i = 0; i < window->rows_count; i++) {
        struct retained *row = cell_row(&stage->store, window, i);
        struct key key =
            key_of_group(p, stage->context, cell_key(&stage->store, window), retained_get(&row[0], &p->vm.work));
        struct cell *cell = store_find(&stage->store, key);
        /* False if the group was evicted. */
        bool is_listed = cell != NULL && head_of(stage, cell)->listed_tick == group_row_of(stage, row)->listed_tick;
        if (is_listed && w->is_sliding) slide_to(p, stage, cell, end);
        if (is_listed && (!w->is_sliding || cell->rows_count > 0))
            emit_aggregates(p, stage, cell, group_of(stage, cell));
        bool has_data = is_listed && w->is_sliding && cell->rows_count > 0;
        if (!has_data) group_row_of(stage, row)->listed_tick = 0;
        if (is_listed && !has_data && !is_flush) store_remove(&stage->store, cell);
        work_reclaim(&p->vm.work, mark);
    }
    cell_filter(&stage->store, window, 0, window->rows_count, is_group_removed);
}

/* ---- Timers ---- */
/* Emits the current contents of the cell as the window that ends at `end`. */
static void emit_window(struct pipeline *p, struct stage *stage, struct cell *cell, int64_t end, bool is_flush)
{
    const struct window *w = stage->context;
    struct key key = cell_key(&stage->store, cell);
    if (has_group(w))
        emit_groups(p, stage, cell, end, is_flush);
    else if (w->aggregates != NULL)
        emit_aggregates(p, stage, cell, key);
    else
        emit_events(p, stage, cell, key);
}
static bool is_empty(const struct stage *stage, struct cell *cell)
{
    const struct window *w = stage->context;
    bool has_rows = w->is_sliding || has_group(w) || w->aggregates == NULL;
    return has_rows ? cell->rows_count == 0 : aggregates_count(w->aggregates, record_of(w, cell)) == 0;
}
static void window_on_timer(struct pipeline *p, struct stage *stage, struct cell *cell, int64_t due_ms)
{
    const struct window *w = stage->context;
    const struct program_window *program = w->program;
    bool emits_empty = UNLIKELY(program->keep > 0) && due_ms - head_of(stage, cell)->last_ms <= program->keep;
    if (w->is_sliding && !has_group(w)) slide_to(p, stage, cell, due_ms);
    if (emits_empty || !is_empty(stage, cell)) emit_window(p, stage, cell, due_ms, false);
    bool stays_open = emits_empty || (w->is_sliding && !is_empty(stage, cell));
    if (!stays_open) {
        store_remove(&stage->store, cell);
        return;
    }
    if (!w->is_sliding) clear_all(stage, cell);
    stage_set_due(p, stage, cell, boundary_after(w, due_ms));
}
/* ---- Event processing ---- */
static void read_values(struct pipeline *p, const struct window *w, const struct event *event)
{
    for (uint32_t i = 0; i < w->program->arguments_count; i++) {
        const struct program_argument *argument = &w->program->arguments[i];
        w->values[i] = stage_read(p, event, &argument->code, argument->path);
    }
    if (has_group(w))
        w->values[w->program->arguments_count] = stage_read(p, event, &w->program->group.code, w->program->group.path);
}
static void buffer_event(struct pipeline *p, struct stage *stage, struct cell *cell, const struct event *event)
{
    if (!stage_may_grow(p, stage, cell)) return;
    struct retained *row = cell_push(&stage->store, cell);
    end_of(stage, row)->at = p->vm.now_ms;
    retained_event_set(p, stage, row, event);
}
static void aggregate_event(struct pipeline *p, struct stage *stage, struct cell *window, const struct event *event)
{
    const struct window *w = stage->context;
    int64_t end = w->is_sliding ? pane_end(stage, window) : 0;
    read_values(p, w, event);
    struct cell *cell =
        has_group(w) ? get_or_create_group(p, stage, window, w->values[w->program->arguments_count]) : window;
    if (cell == NULL || ((w->is_sliding || w->buffered_per_event > 0) && !stage_may_grow(p, stage, cell))) return;
    struct retained *record = w->is_sliding ? get_or_create_pane(p, stage, cell, end) : record_of(w, cell);
    aggregates_add(w->aggregates, &stage->store.pool, record, &p->vm.work, w->values);
    if (w->buffered_per_event > 0) buffer_values(p, stage, cell);
}
static int64_t events_in(const struct stage *stage, struct cell *cell)
{
    const struct window *w = stage->context;
    if (w->has_head) return head_of(stage, cell)->seen;
    return w->aggregates == NULL ? cell->rows_count : (int64_t)aggregates_count(w->aggregates, record_of(w, cell));
}
static void advance_count_window(struct pipeline *p, struct stage *stage, struct cell *cell)
{
    const struct window *w = stage->context;
    const struct program_window *program = w->program;
    int64_t seen = events_in(stage, cell), first = program->length > program->slide ? program->length : program->slide;
    if (!w->is_sliding) {
        if (seen < program->length) return;
        emit_window(p, stage, cell, seen, false);
        store_remove(&stage->store, cell);
        return;
    }
    if (w->aggregates == NULL && cell->rows_count > program->length) cell_shift(&stage->store, cell, 1);
    if (seen < first || (seen - first) % program->slide != 0) return;
    if (w->aggregates != NULL && !has_group(w)) slide_to(p, stage, cell, seen);
    emit_window(p, stage, cell, seen, false);
}
/* Closes a `while` window and starts a new one if the event has a different value. */
static void advance_while_window(struct pipeline *p, struct stage *stage, struct cell *cell, const struct event *event)
{
    const struct window *w = stage->context;
    struct value value = stage_read(p, event, &w->program->value.code, w->program->value.path);
    bool is_same = is_empty(stage, cell) || value_equal(&p->vm.work, value, retained_get(&cell->head[0], &p->vm.work));
    if (!is_same) {
        emit_window(p, stage, cell, p->vm.now_ms, false);
        clear_all(stage, cell);
    }
    retained_set(&stage->store.pool, &cell->head[0], &p->vm.work, value);
}
static bool window_on_event(struct pipeline *p, struct stage *stage, const struct event *event)
{
    const struct window *w = stage->context;
    const struct program_window *program = w->program;
    struct cell *cell = stage_admit(p, stage, p->key);
    if (cell == NULL) return false;
    int64_t now_ms = p->vm.now_ms;
    p->is_buffered = true;
    if (cell->rows_count > 0) store_prefetch(last_row(stage, cell));
    if (w->has_head) {
        head_of(stage, cell)->last_ms = now_ms;
        head_of(stage, cell)->seen++;
    }
    if (program->kind == PROGRAM_WINDOW_WHILE) advance_while_window(p, stage, cell, event);
    if (program->kind == PROGRAM_WINDOW_TIME && cell->due_ms == STORE_NEVER)
        stage_set_due(p, stage, cell, boundary_after(w, now_ms));
    if (program->kind == PROGRAM_WINDOW_SESSION) stage_set_due(p, stage, cell, now_ms + program->length);
    if (w->aggregates == NULL)
        buffer_event(p, stage, cell, event);
    else
        aggregate_event(p, stage, cell, event);
    if (program->kind == PROGRAM_WINDOW_COUNT) advance_count_window(p, stage, cell);
    if (program->kind == PROGRAM_WINDOW_ALL) emit_window(p, stage, cell, now_ms, false);
    return false;
}
static void window_flush(struct pipeline *p, struct stage *stage, struct cell *cell)
{
    const struct window *w = stage->context;
    if (has_group(w) && is_group(stage, cell)) return; /* Groups are flushed through their window's cell. */
    bool has_emitted =
        w->program->kind == PROGRAM_WINDOW_ALL || (w->program->kind == PROGRAM_WINDOW_COUNT && w->is_sliding);
    if (!has_emitted && w->is_sliding && !has_group(w)) slide_to(p, stage, cell, cell->due_ms);
    if (!has_emitted && !is_empty(stage, cell)) emit_window(p, stage, cell, cell->due_ms, true);
}

/* ---- Validating snapshot data ---- */
static bool is_key_valid(const struct stage *stage, const struct cell *cell, bool is_group_cell)
{
    struct key key = cell_key(&stage->store, cell);
    uint32_t before;
    if (!is_group_cell) return key_is_valid(key);
    if (key.length <= 1 + sizeof before) return false;
    memcpy(&before, key.data + 1, sizeof before);
    return before < key.length - 1 - sizeof before && key_is_valid(group_of(stage, cell));
}
static bool is_head_valid(const struct pipeline *p, const struct stage *stage, struct cell *cell, bool has_panes)
{
    const struct window *w = stage->context;
    const struct window_head *head = head_of(stage, cell);
    const struct retained *buffer = &cell->head[w->buffer_index];
    uint64_t panes = (uint64_t)head->front + head->back;
    if (!state_is_past(p, head->last_ms) || head->seen < 0 || head->seen > EVENTS_SEEN_MAX) return false;
    if (has_panes ? panes > cell->rows_count || panes + 1 < cell->rows_count : panes > 0) return false;
    if (w->buffered_per_event == 0) return head->buffered == 0 && head->expired == 0;
    bool is_array = buffer->kind == VALUE_NULL || (buffer->kind == VALUE_ARRAY && !buffer->is_source);
    return is_array;
}
static bool is_row_valid(struct pipeline *p, const struct stage *stage, struct retained *row, bool is_pane)
{
    const struct window *w = stage->context;
    if (w->aggregates == NULL)
        return row[RETAINED_EVENT_TYPE].kind != VALUE_NULL && retained_event_is_valid(p, row) &&
               state_is_past(p, end_of(stage, row)->at);
    if (!is_pane) return retained_are_values(row, stage->store.layout.row.values);
    int64_t end_max =
        w->program->kind == PROGRAM_WINDOW_TIME ? boundary_after(w, p->vm.now_ms) : EVENTS_SEEN_MAX + w->step;
    return aggregates_are_valid(w->aggregates, row + w->pane_index) && end_of(stage, row)->at <= end_max &&
           end_of(stage, row)->at >= CLOCK_MS_MIN;
}
static bool window_validate(struct pipeline *p, const struct stage *stage, struct cell *cell)
{
    const struct window *w = stage->context;
    bool is_group_cell = has_group(w) && is_group(stage, cell),
         has_panes = w->aggregates != NULL && w->is_sliding && is_group_cell == has_group(w);
    if (!is_key_valid(stage, cell, is_group_cell) || (is_group_cell && cell->due_ms != STORE_NEVER)) return false;
    if (!retained_are_values(cell->head, w->aggregates == NULL ? stage->store.layout.head.values : w->record_index))
        return false;
    if (w->aggregates != NULL && !aggregates_are_valid(w->aggregates, record_of(w, cell))) return false;
    if (w->has_head && !is_head_valid(p, stage, cell, has_panes)) return false;
    for (uint32_t i = 0; i < cell->rows_count; i++) {
        if (!is_row_valid(p, stage, cell_row(&stage->store, cell, i), has_panes)) return false;
        if (p->vm.work.bytes_used > WORK_RECLAIM_BYTES) work_batch_end(&p->vm.work);
    }
    return true;
}

const struct operator_class window_class = {.open = window_open,
                                            .close = window_close,
                                            .on_event = window_on_event,
                                            .on_timer = window_on_timer,
                                            .flush = window_flush,
                                            .validate = window_validate};
