/* `window(latest_by: id)`, which aggregates the newest values of each id.
 *
 * Each partition has a *total* cell with one row per id. The rows form an implicit binary tree, like a binary heap. A
 * row holds the values of its id and the aggregate record of its whole subtree, so the first row has the result. A
 * change recomputes the records on the path to that row, which takes O(log n) merges and needs no inverse of min or
 * max. The rows of departed ids form a free list.
 *
 * Each id also has a cell with its timer and the index of its row. A cell's key is the id, or null for the total,
 * followed by the partition key.
 *
 * With event time, results have the time of the watermark. Their times therefore never decrease, even if some devices
 * are behind. */
#include "common/base/mem.h"
#include "common/engine/aggregates/aggregate.h"
#include "common/engine/diagnose/cell_view.h"
#include "common/engine/value/mistyped.h"

#define NO_ID_FIX "the id of `latest_by` is null, so filter these events or supply a default with ??"
#define UNUSABLE_FIX "an aggregate of `latest_by` does not support the type, so convert or filter the value"

struct latest {
    const struct program_window *program;
    struct aggregates *aggregates;
    uint32_t *usable_types; /* For each argument, a set of enum argument_type. ARG_ANY if it is only counted. */
    uint32_t link_offset; /* Offset of struct latest_link in a row's raw bytes. */
    struct value *values; /* One value per argument, and one for the time. */
    struct value *given;
    struct bytes_buffer total_key;
};
struct latest_head {
    int64_t event_ms; /* For an id, the time of its newest event on the operator's clock. */
    int64_t window_end_ms; /* For an id whose values are early results, the end of their window. Otherwise 0. */
    uint64_t row; /* For an id, the index of its row. For a total, 1 + the index of the first free row, or 0. */
};
enum latest_flag {
    LATEST_USED = 1,
    LATEST_ADVISORY = 2, /* The row's values have an advisory mark. */
    LATEST_ADVISORY_BELOW = 4, /* A row in the subtree below it has one. */
};
struct latest_link { /* Follows the values and the aggregate record of a row. */
    uint32_t flags; /* A set of enum latest_flag. */
    uint32_t next_free; /* 1 + the index of the next free row, or 0. */
};

/* ---- Creation and layout ---- */
/* A string such as "n/a" must not replace a device's number, so min and max do not accept strings here. */
static uint32_t usable_types_of(const struct program_window *program, uint32_t argument)
{
    uint32_t usable = UINT32_MAX;
    for (const struct program_aggregate *call = program->aggregates;
         call < program->aggregates + program->aggregates_count; call++)
        if (call->argument == argument && call->kind != AGGREGATE_COUNT)
            usable &= aggregate_infos[call->kind].value_types & ~(uint32_t)ARG_STRING;
    return usable == UINT32_MAX ? ARG_ANY : usable;
}

static void latest_open(struct stage *stage, struct store_layout *layout)
{
    const struct program_window *program = stage->op->window;
    struct latest *l = stage->context = mem_zalloc(sizeof *l);
    l->program = program;
    l->aggregates = aggregates_create(program, false);
    l->values = mem_zalloc_array(program->arguments_count + 1, sizeof *l->values);
    l->given = mem_zalloc_array(program->aggregates_count + 1, sizeof *l->given);
    l->usable_types = mem_zalloc_array(program->arguments_count + 1, sizeof *l->usable_types);
    for (uint32_t i = 0; i < program->arguments_count; i++) l->usable_types[i] = usable_types_of(program, i);
    struct store_record record = aggregates_record(l->aggregates);
    l->link_offset = record.bytes;
    layout->head.bytes = sizeof(struct latest_head);
    layout->row.values = program->arguments_count + record.values;
    layout->row.bytes = record.bytes + (uint32_t)sizeof(struct latest_link);
}

static void latest_close(struct stage *stage)
{
    struct latest *l = stage->context;
    aggregates_free(l->aggregates);
    free(l->usable_types);
    free(l->values);
    free(l->given);
    bytes_buffer_free(&l->total_key);
    free(l);
}

static struct latest_head *head_of(const struct stage *stage, struct cell *cell)
{
    return cell_bytes(&stage->store, cell);
}

static bool has_advisory(const struct latest_link *link)
{
    return (link->flags & (LATEST_ADVISORY | LATEST_ADVISORY_BELOW)) != 0;
}

static struct latest_link *link_of(const struct stage *stage, const struct cell *total, uint32_t row)
{
    const struct latest *l = stage->context;
    return (struct latest_link *)(void *)((char *)cell_row_bytes(&stage->store, total, row) + l->link_offset);
}

static struct retained *record_of(const struct stage *stage, const struct cell *total, uint32_t row)
{
    return cell_row(&stage->store, total, row) + stage->op->window->arguments_count;
}

static bool is_total(const struct stage *stage, const struct cell *cell)
{
    return cell->key_length > 0 && cell_key(&stage->store, cell).data[0] == VALUE_NULL;
}

static struct key partition_of(const struct stage *stage, const struct cell *cell)
{
    return key_without_prefix(cell_key(&stage->store, cell));
}

/* ---- The tree ---- */
/* The records of the row's children must be up to date. */
static void compute_record(struct pipeline *p, struct stage *stage, struct cell *total, uint32_t row)
{
    const struct latest *l = stage->context;
    struct retained *record = record_of(stage, total, row);
    aggregates_clear(l->aggregates, &stage->store.pool, record);
    struct latest_link *link = link_of(stage, total, row);
    link->flags &= ~(uint32_t)LATEST_ADVISORY_BELOW;
    if (link->flags & LATEST_USED) {
        for (uint32_t i = 0; i < l->program->arguments_count; i++)
            l->values[i] = retained_get(&cell_row(&stage->store, total, row)[i], &p->vm.work);
        aggregates_add(l->aggregates, &stage->store.pool, record, &p->vm.work, l->values);
    }
    for (uint64_t child = 2 * (uint64_t)row + 1; child <= 2 * (uint64_t)row + 2 && child < total->rows_count; child++) {
        aggregates_merge(l->aggregates, &stage->store.pool, record, &p->vm.work,
                         record_of(stage, total, (uint32_t)child));
        if (has_advisory(link_of(stage, total, (uint32_t)child))) link->flags |= LATEST_ADVISORY_BELOW;
    }
}

static void update_path(struct pipeline *p, struct stage *stage, struct cell *total, uint32_t row)
{
    for (uint32_t number = row + 1; number > 0; number /= 2) compute_record(p, stage, total, number - 1);
}

static uint32_t take_row(struct stage *stage, struct cell *total)
{
    struct latest_head *head = head_of(stage, total);
    uint32_t row = head->row > 0 ? (uint32_t)head->row - 1 : total->rows_count;
    if (head->row == 0) (void)cell_push(&stage->store, total);
    head->row = link_of(stage, total, row)->next_free;
    *link_of(stage, total, row) = (struct latest_link){.flags = LATEST_USED};
    return row;
}

static void free_row(struct pipeline *p, struct stage *stage, struct cell *total, uint32_t row)
{
    for (uint32_t i = 0; i < stage->op->window->arguments_count; i++)
        retained_clear(&stage->store.pool, &cell_row(&stage->store, total, row)[i]);
    *link_of(stage, total, row) = (struct latest_link){.next_free = (uint32_t)head_of(stage, total)->row};
    head_of(stage, total)->row = row + 1;
    update_path(p, stage, total, row);
}

static uint64_t ids_count(const struct stage *stage, const struct cell *total)
{
    const struct latest *l = stage->context;
    return total->rows_count == 0 ? 0 : aggregates_count(l->aggregates, record_of(stage, total, 0));
}

/* ---- Results ---- */
static bool build_result(struct pipeline *p, const struct stage *stage, const struct cell *total, struct event *result)
{
    const struct latest *l = stage->context;
    struct key key = partition_of(stage, total);
    struct event base;
    aggregates_results(l->aggregates, record_of(stage, total, 0), &p->vm.work, (struct aggregate_rows){0},
                       l->given + 1);
    l->given[0] = key_is_set(key) ? key_value(&p->vm.work, key) : value_null();
    p->vm.given = l->given;
    event_init(&base, stage->op->type, p->vm.now_ms);
    return build_run(stage->build, &p->vm, &base, result);
}

/* Emits the result of a partition, and removes the partition if its last id has left. */
static void emit_total(struct pipeline *p, struct stage *stage, struct cell *total)
{
    int64_t event_ms = p->vm.now_ms;
    struct event result;
    if (p->event_time != NULL) p->vm.now_ms = p->scheduler.clock_ms;
    stage_check_interrupt(p, stage);
    stage_select(p, stage, total);
    int64_t start_ms = p->vm.now_ms - clock_earlier(stage->op->window->keep, LIMIT_LATEST_MARK_MS);
    stage->is_incomplete |= gap_follows(&p->gap, start_ms);
    bool had_advisory = p->current.has_advisory;
    p->current.has_advisory = (total->rows_count > 0 && has_advisory(link_of(stage, total, 0))) ||
                              (UNLIKELY(stage->advisory.until_ms != 0) && advisory_follows(p, stage, start_ms));
    if (build_result(p, stage, total, &result)) {
        if (UNLIKELY(p->vm.work.is_interrupted)) (void)stage_mark_event(p, stage, partition_of(stage, total));
        stage_emit(p, stage, partition_of(stage, total), &result);
    }
    p->current.has_advisory = had_advisory;
    p->vm.now_ms = event_ms;
    /* The cells of a partition depend on each other, so stage_shed() must not remove one of them. */
    stage->selected = PROGRAM_NONE;
    if (ids_count(stage, total) == 0) store_remove(&stage->store, total);
}

/* ---- Events and timers ---- */
/* Early results are void once their window is over. They still count at its end, which is the time of the last one. */
static int64_t departure_of(const struct stage *stage, const struct latest_head *id)
{
    int64_t due_ms = id->event_ms + stage->op->window->keep;
    return id->window_end_ms > 0 ? clock_earlier(due_ms, id->window_end_ms + 1) : due_ms;
}

static struct key total_key_of(struct pipeline *p, struct stage *stage, struct key partition)
{
    return key_with_prefix(&p->vm.work, &((struct latest *)stage->context)->total_key, value_null(), partition);
}

static void read_values(struct pipeline *p, const struct latest *l, const struct event *event)
{
    for (uint32_t i = 0; i < l->program->arguments_count; i++)
        l->values[i] = stage_read(p, event, &l->program->arguments[i].code, l->program->arguments[i].path);
}

static void store_values(struct pipeline *p, struct stage *stage, struct retained *row)
{
    const struct latest *l = stage->context;
    for (uint32_t i = 0; i < l->program->arguments_count; i++) {
        if (value_is_null(l->values[i])) continue;
        struct value v = operand_number(l->values[i]);
        if (l->usable_types[i] == ARG_ANY)
            retained_set(&stage->store.pool, &row[i], &p->vm.work, value_bool(true));
        else if (value_is_number(v) || (l->usable_types[i] >> v.kind & 1) != 0)
            retained_set(&stage->store.pool, &row[i], &p->vm.work, v);
        else
            mistyped_count(&p->vm.work, UNUSABLE_FIX);
    }
}

/* Returns the id's cell and its partition's, or false if the state budget rejects the event. */
static bool admit(struct pipeline *p, struct stage *stage, struct value value, struct key key, struct cell **id,
                  struct cell **total)
{
    struct key total_key = total_key_of(p, stage, p->current.key);
    if (*id == NULL && !budget_admits_key(&p->budget, key)) {
        stage_reject_key(p, stage, key, total_key);
        return false;
    }
    if ((*total = stage_admit(p, stage, total_key)) == NULL) return false;
    if (*id != NULL && head_of(stage, *id)->row < (*total)->rows_count) return true;
    /* The id takes the partition's spelling, so that both move to the same replica. */
    if (*id == NULL && !key_is_identical(partition_of(stage, *total), p->current.key))
        key = key_with_prefix(&p->vm.work, &stage->key, value, partition_of(stage, *total));
    if (*id == NULL) *id = store_create(&stage->store, key);
    head_of(stage, *id)->row = take_row(stage, *total);
    return true;
}

static bool latest_on_event(struct pipeline *p, struct stage *stage, const struct event *event)
{
    const struct program_window *program = stage->op->window;
    if (store_may_be_due(&stage->store, stage->now_ms)) clock_fire_before_event(p, stage);
    struct value value = stage_read(p, event, &program->value.code, program->value.path);
    struct key key = key_with_prefix(&p->vm.work, &stage->key, value, p->current.key);
    read_values(p, stage->context, event);
    if (!stage_accepts_event(p, stage)) return false;
    if (key.data[0] == VALUE_NULL) {
        mistyped_count(&p->vm.work, NO_ID_FIX);
        return false;
    }
    struct cell *id = store_find(&stage->store, key), *total;
    struct latest_head next = {.event_ms = stage->now_ms};
    /* If an operator has delayed the result, the end of its window is delayed too. */
    if (program->early > 0)
        next.window_end_ms = period_end(&program->period, event->time_ms - 1) + (stage->now_ms - event->time_ms);
    int64_t due_ms = departure_of(stage, &next);
    if (p->event_time != NULL &&
        (due_ms <= p->scheduler.clock_ms || (id != NULL && next.event_ms < head_of(stage, id)->event_ms))) {
        event_time_report_late(p, stage);
        return false;
    }
    if (!admit(p, stage, value, key, &id, &total)) return false;
    next.row = head_of(stage, id)->row;
    *head_of(stage, id) = next;
    stage_set_due(p, stage, id, due_ms);
    cell_set_due(&stage->store, total, STORE_NEVER);
    store_values(p, stage, cell_row(&stage->store, total, (uint32_t)next.row));
    link_of(stage, total, (uint32_t)next.row)->flags = LATEST_USED | (p->current.has_advisory ? LATEST_ADVISORY : 0);
    update_path(p, stage, total, (uint32_t)next.row);
    emit_total(p, stage, total);
    return false;
}

struct cell *latest_remove_id(struct pipeline *p, struct stage *stage, struct cell *id)
{
    uint64_t row = head_of(stage, id)->row;
    struct cell *total = store_find(&stage->store, total_key_of(p, stage, partition_of(stage, id)));
    store_remove(&stage->store, id);
    if (total == NULL || row >= total->rows_count) return NULL;
    free_row(p, stage, total, (uint32_t)row);
    return total;
}

bool latest_is_orphan(struct pipeline *p, struct stage *stage, const struct cell *cell)
{
    const struct cell *total = store_peek(&stage->store, total_key_of(p, stage, partition_of(stage, cell)));
    return total != NULL && !key_is_identical(partition_of(stage, total), partition_of(stage, cell));
}

/* The ids of a window that is over leave without a result each, because those would be parts of the old window's total.
 * The total's timer reports their departure once, when the first early results of the next window are due. */
static void latest_on_timer(struct pipeline *p, struct stage *stage, struct cell *cell, int64_t due_ms)
{
    if (is_total(stage, cell)) {
        if (!p->options.omits_early_results) emit_total(p, stage, cell);
        return;
    }
    struct latest_head id = *head_of(stage, cell);
    struct cell *total = latest_remove_id(p, stage, cell);
    if (total == NULL) return;
    if (id.window_end_ms > 0 && due_ms > id.window_end_ms)
        stage_set_due(p, stage, total, clock_later(id.window_end_ms + stage->op->window->early, due_ms));
    else
        emit_total(p, stage, total);
}

static void latest_shift(struct pipeline *p, struct stage *stage, struct cell *cell, int64_t by_ms)
{
    struct latest_head *head = head_of(stage, cell);
    (void)p;
    head->event_ms = clock_shifted(head->event_ms, by_ms);
    if (head->window_end_ms > 0) head->window_end_ms = clock_shifted(head->window_end_ms, by_ms);
}

/* ---- Snapshots and updates ---- */
static bool is_time(int64_t ms)
{
    return ms >= CLOCK_MS_MIN && ms <= CLOCK_MS_MAX + 2 * LIMIT_VPL_DURATION_MS_MAX;
}

static bool is_row_valid(const struct stage *stage, const struct cell *total, uint32_t row)
{
    const struct latest *l = stage->context;
    return retained_are_values(cell_row(&stage->store, total, row), l->program->arguments_count) &&
           aggregates_are_valid(l->aggregates, record_of(stage, total, row), false) &&
           link_of(stage, total, row)->next_free <= total->rows_count;
}

/* The row of an id is checked when it is used. */
static bool latest_validate(struct pipeline *p, const struct stage *stage, struct cell *cell)
{
    const struct latest_head *head = head_of(stage, cell);
    (void)p;
    if (!key_is_valid(partition_of(stage, cell)) || !is_time(head->event_ms) || !is_time(head->window_end_ms))
        return false;
    if (!is_total(stage, cell)) return cell->rows_count == 0 && cell->due_ms != STORE_NEVER;
    for (uint32_t row = 0; row < cell->rows_count; row++)
        if (!is_row_valid(stage, cell, row)) return false;
    return cell->rows_count > 0 && head->row <= cell->rows_count;
}

enum { COLUMN_EARLY = 0 };

static void latest_describe(const struct program *program UNUSED, const struct stage *stage, struct schema *schema)
{
    const struct latest *l = stage->context;
    schema_add(schema, (struct column){COLUMN_EARLY, .number = l->program->early > 0});
    for (uint32_t i = 0; i < l->program->arguments_count; i++)
        schema_add(schema, (struct column){SCHEMA_ID(l->program->arguments[i].id, l->usable_types[i] == ARG_ANY),
                                           AREA_ROW, .at.values = i, .size.values = 1});
    aggregates_describe(l->aggregates, AREA_ROW, l->program->arguments_count, schema);
}

/* A new call starts with the stored values if another call has the same argument. */
static void latest_convert_cell(const struct conversion *c, struct cell *cell)
{
    struct stage *stage = c->stage;
    if (!latest_validate(c->p, stage, cell)) return;
    if (!is_total(stage, cell)) cell_set_due(&stage->store, cell, departure_of(stage, head_of(stage, cell)));
    uint64_t steps_left = work_suspend(&c->p->vm.work);
    for (uint32_t row = cell->rows_count; row > 0; row--) compute_record(c->p, stage, cell, row - 1);
    work_resume(&c->p->vm.work, steps_left);
}

/* ---- Inspection ---- */
static void latest_inspect(struct cell_view *view)
{
    struct key key = cell_key(&view->stage->store, view->cell);
    struct bytes in = bytes_of(key.data, key.length);
    struct event result;
    struct value id;
    if (!is_total(view->stage, view->cell)) {
        if (key_read_component(&in, &id)) cell_view_value_row(view, "id", id);
    } else if (cell_view_begin_row(view)) {
        cell_view_fields(view, build_result(view->p, view->stage, view->cell, &result) ? &result : NULL);
        json_end_object(view->w);
    }
}

const struct operator_class latest_class = {.open = latest_open,
                                            .close = latest_close,
                                            .on_event = latest_on_event,
                                            .on_timer = latest_on_timer,
                                            .shift = latest_shift,
                                            .validate = latest_validate,
                                            .describe = latest_describe,
                                            .convert_cell = latest_convert_cell,
                                            .inspect = latest_inspect};
