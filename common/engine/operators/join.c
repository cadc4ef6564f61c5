/* The .join operator, which correlates events by key.
 *
 * The head of a cell holds the latest event of each side. The events of `all` sides are rows instead. Rows are in time
 * order, so they expire from the front, and the rows of each side form a linked list. */

#include "common/base/mem.h"
#include "common/engine/operators/capture.h"
#include "common/engine/diagnose/cell_view.h"

#define NO_EVENT INT64_MIN

struct stored_event { /* The raw bytes of a row. */
    int64_t expires_ms; /* The last time at which the event can be joined, or NO_EVENT. */
    uint32_t next; /* Distance to the next row of the same side, or 0. */
    uint16_t side;
    uint16_t is_unmatched; /* Nonzero if an outer join must emit the event alone when it expires. */
};
struct side { /* The raw bytes of the head hold one of these for each side. */
    struct stored_event latest;
    uint32_t first_row, last_row; /* Row indexes plus 1, or 0 if the side has no rows. */
};
struct join {
    struct event_slot *slots;
    struct retained *result; /* Borrowed copies of the captures of the combination that is being emitted. */
    struct key key; /* The key of the cell that is being emitted, if the program reads attributes. */
    struct bytes_buffer key_memory;
    bool has_rows;
};

/* ---- Creation and destruction ---- */
static void join_open(struct stage *stage, struct store_layout *layout)
{
    const struct program_join *program = stage->op->join;
    struct join *join = stage->context = mem_zalloc(sizeof *join);
    join->slots = event_slots_create(program->reads, program->reads_count);
    join->result = mem_zalloc_array(program->captures_count + 1, sizeof *join->result);
    join->has_rows = program->is_outer;
    for (uint32_t i = 0; i < program->sides_count; i++) join->has_rows |= program->sides[i].keeps_all;
    layout->head = (struct store_record){program->captures_count, program->sides_count * (uint32_t)sizeof(struct side)};
    if (join->has_rows) layout->row = (struct store_record){program->captures_count, sizeof(struct stored_event)};
}
static void join_close(struct stage *stage)
{
    struct join *join = stage->context;
    free(join->slots);
    free(join->result);
    bytes_buffer_free(&join->key_memory);
    free(join);
}
static struct stored_event *row_event(const struct stage *stage, const struct cell *cell, uint32_t index)
{
    return cell_row_bytes(&stage->store, cell, index);
}

/* ---- Keys ---- */
static struct value read_argument(struct pipeline *p, const struct event *event,
                                  const struct program_argument *argument)
{
    return stage_read(p, event, &argument->code, argument->path);
}
static struct key key_of_stage(const struct stage *stage)
{
    return (struct key){.data = (const char *)stage->key.data, .length = (uint32_t)stage->key.length};
}
/* Writes the event's key to stage->key. Returns false if the event cannot match, for example because a component is
 * null. An extra component then separates the key from those that can match. */
static bool read_join_key(struct pipeline *p, struct stage *stage, const struct program_side *side,
                          const struct event *event)
{
    bool can_match = true;
    stage->key.length = 0;
    for (uint32_t i = 0; i < stage->op->join->keys_count; i++) {
        const struct program_key *key = &side->keys[i];
        struct value v = read_argument(p, event, &key->fields[0]);
        key_append(&p->vm.work, &stage->key, v);
        can_match &= !value_is_null(v);
        for (uint32_t k = 1; k < key->fields_count; k++)
            can_match &= value_equal_unquoted(&p->vm.work, v, read_argument(p, event, &key->fields[k]));
    }
    if (!can_match) key_append(&p->vm.work, &stage->key, value_null());
    return can_match;
}

/* ---- Storing events ---- */
static struct stored_event *push_row(struct stage *stage, struct cell *cell, struct side *side)
{
    (void)cell_push(&stage->store, cell);
    if (side->last_row == 0)
        side->first_row = cell->rows_count;
    else
        row_event(stage, cell, side->last_row - 1)->next = cell->rows_count - side->last_row;
    side->last_row = cell->rows_count;
    return row_event(stage, cell, cell->rows_count - 1);
}
static void remove_oldest_row(struct stage *stage, struct cell *cell)
{
    const struct stored_event *oldest = row_event(stage, cell, 0);
    struct side *sides = cell_bytes(&stage->store, cell);
    sides[oldest->side].first_row += oldest->next;
    for (uint32_t i = 0; i < stage->op->join->sides_count; i++) {
        sides[i].first_row -= sides[i].first_row > 0;
        sides[i].last_row -= sides[i].last_row > 0;
    }
    cell_shift(&stage->store, cell, 1);
}
static void store_event(struct pipeline *p, struct stage *stage, struct cell *cell, const struct event *event,
                        bool is_row)
{
    const struct program_join *join = stage->op->join;
    struct side *side = (struct side *)cell_bytes(&stage->store, cell) + p->current.input;
    struct stored_event *stored = is_row ? push_row(stage, cell, side) : &side->latest;
    struct retained *values = is_row ? cell_row(&stage->store, cell, cell->rows_count - 1) : cell->head;
    *stored = (struct stored_event){.expires_ms = stage->now_ms + join->length_ms,
                                    .side = (uint16_t)p->current.input,
                                    .is_unmatched = join->is_outer && p->current.input == 0};
    uint32_t input = p->current.input;
    for (const struct program_capture *at = join->captures, *end = at + join->captures_count; at < end; at++, values++)
        if (at->step == input) capture_store(p, &stage->store.pool, values, event, at);
    p->outcome.is_buffered = true;
}

/* ---- Emitting results ---- */
/* Converts the cell's key to the form of a partition key, for the sinks. */
static void select_key(struct pipeline *p, struct stage *stage, const struct cell *cell)
{
    struct join *join = stage->context;
    uint32_t count = stage->op->join->keys_count;
    if (!p->program->reads_attributes || count == 0) return;
    struct key stored = cell_key(&stage->store, cell);
    struct bytes in = bytes_of(stored.data, stored.length);
    uint64_t steps_left = work_suspend(&p->vm.work);
    struct value *items = work_alloc_uncharged(&p->vm.work, count * sizeof *items);
    bool is_read = items != NULL;
    for (uint32_t i = 0; is_read && i < count; i++) is_read = key_read_component(&in, &items[i]);
    join->key = (struct key){0};
    if (is_read) join->key = key_of(&p->vm.work, &join->key_memory, count == 1 ? items[0] : value_array(items, count));
    work_resume(&p->vm.work, steps_left);
}
/* Emits the event that consists of the captures `values`, unless `condition` is given and is not true for it. */
static bool emit_joined(struct pipeline *p, struct stage *stage, const struct retained *values,
                        const struct program_code *condition)
{
    const struct program_join *join = stage->op->join;
    struct event_captures captures = {.slots = ((const struct join *)stage->context)->slots, .values = values};
    struct event joined;
    event_init(&joined, stage->op->type, p->vm.now_ms);
    joined.has_parts = true;
    joined.captures = &captures;
    if (join->is_whole) {
        struct value_member *parts = work_alloc_uncharged(&p->vm.work, join->sides_count * sizeof *parts);
        if (parts == NULL) return false;
        for (uint32_t i = 0; i < join->sides_count; i++)
            if (!retained_is_missing(&values[i]))
                parts[joined.fields_count++] =
                    (struct value_member){.key = join->sides[i].name, .value = retained_get(&values[i], &p->vm.work)};
        joined.fields = parts;
        joined.captures = NULL;
    }
    if (condition != NULL && condition->count > 0) {
        work_refill(&p->vm.work);
        if (!mistyped_is_true(&p->vm.work, stage_read(p, &joined, condition, PROGRAM_NONE))) return false;
    }
    struct attributes before = p->current.inherited;
    p->current.inherited = (struct attributes){.key = ((const struct join *)stage->context)->key};
    stage_emit(p, stage, (struct key){0}, &joined);
    p->current.inherited = before;
    return true;
}
/* Copies the captures of one side into the result. If `values` is NULL, the side is missing. */
static const struct retained *select_event(const struct stage *stage, uint32_t side, const struct retained *values)
{
    struct retained *result = ((const struct join *)stage->context)->result;
    for (uint32_t i = 0; i < stage->op->join->captures_count; i++)
        if (stage->op->join->captures[i].step == side)
            result[i] = values == NULL ? (struct retained){.kind = VALUE_UNSET} : values[i];
    return result;
}
/* Emits all combinations with the current event in which the sides before `at` are those already selected. Every side
 * must have an event. Returns true if there was a result. */
static bool emit_combinations(struct pipeline *p, struct stage *stage, struct cell *cell, uint32_t at)
{
    const struct program_join *join = stage->op->join;
    struct side *side = (struct side *)cell_bytes(&stage->store, cell) + at;
    struct work_mark mark = work_mark(&p->vm.work);
    bool has_result = false;
    for (uint32_t row = at == p->current.input ? side->last_row : side->first_row;;) {
        struct stored_event *stored = row == 0 ? &side->latest : row_event(stage, cell, row - 1);
        const struct retained *result =
            select_event(stage, at, row == 0 ? cell->head : cell_row(&stage->store, cell, row - 1));
        bool is_joined = at + 1 < join->sides_count ? emit_combinations(p, stage, cell, at + 1)
                                                    : emit_joined(p, stage, result, &join->condition);
        if (is_joined) stored->is_unmatched = false;
        has_result |= is_joined;
        work_reclaim(&p->vm.work, mark);
        /* The step budget bounds the number of combinations, which can be far larger than the state. */
        if (row == 0 || stored->next == 0 || (p->vm.work.refills == WORK_REFILLS_MAX && !work_charge(&p->vm.work, 1)))
            return has_result;
        row += stored->next;
    }
}
static void emit_if_unmatched(struct pipeline *p, struct stage *stage, struct stored_event *stored,
                              const struct retained *values)
{
    if (!stored->is_unmatched) return;
    stored->is_unmatched = false;
    if (gap_includes(&p->gap, stage->now_ms)) return;
    /* A partner can precede the event by one window. */
    stage->is_incomplete |= gap_follows(&p->gap, stored->expires_ms - 2 * stage->op->join->length_ms);
    (void)select_event(stage, 0, values);
    (void)emit_joined(p, stage, select_event(stage, 1, NULL), NULL);
}

/* ---- Events and timers ---- */
/* Sets the timer for the next expiry that needs an action, or removes the cell if all of its events have expired. */
static void schedule(struct pipeline *p, struct stage *stage, struct cell *cell)
{
    const struct side *sides = cell_bytes(&stage->store, cell);
    int64_t expires_ms = NO_EVENT;
    for (uint32_t i = 0; i < stage->op->join->sides_count; i++)
        if (sides[i].latest.expires_ms > expires_ms) expires_ms = sides[i].latest.expires_ms;
    if (cell->rows_count > 0) expires_ms = row_event(stage, cell, 0)->expires_ms;
    if (sides->latest.is_unmatched && sides->latest.expires_ms < expires_ms) expires_ms = sides->latest.expires_ms;
    if (expires_ms < stage->now_ms)
        store_remove(&stage->store, cell);
    else
        stage_set_due(p, stage, cell, expires_ms + 1);
}
static bool join_on_event(struct pipeline *p, struct stage *stage, const struct event *event)
{
    const struct program_join *join = stage->op->join;
    /* On event time, join_read_key() has already read the key. It passes events without one only for an outer join. */
    bool can_match =
        (stage->ordering != NULL && !join->is_outer) || read_join_key(p, stage, &join->sides[p->current.input], event);
    if (!stage_accepts_event(p, stage) || (!can_match && !(join->is_outer && p->current.input == 0))) return false;
    struct cell *cell = stage_admit(p, stage, key_of_stage(stage));
    if (cell == NULL) return false;
    struct side *sides = cell_bytes(&stage->store, cell);
    for (uint32_t i = 0; i < join->sides_count && cell->due_ms == STORE_NEVER; i++)
        sides[i].latest.expires_ms = NO_EVENT;
    bool is_row =
        join->sides[p->current.input].keeps_all || !can_match; /* Events without a key do not replace each other. */
    bool is_complete = !is_row || stage_may_grow(p, stage, cell);
    if (is_complete) store_event(p, stage, cell, event, is_row);
    for (uint32_t i = 0; i < join->sides_count; i++) {
        int64_t expires_ms = sides[i].latest.expires_ms;
        is_complete &= expires_ms >= stage->now_ms || sides[i].last_row > 0;
        /* An event in the gap may have replaced this one. */
        stage->is_incomplete |= expires_ms >= stage->now_ms && gap_follows(&p->gap, expires_ms - join->length_ms);
    }
    bool had_advisory = p->current.has_advisory;
    if (UNLIKELY(had_advisory)) advisory_take_event(stage);
    /* A stored partner may have an advisory mark. */
    p->current.has_advisory |=
        stage->advisory.until_ms != 0 && stage->now_ms - join->length_ms < stage->advisory.until_ms;
    if (is_complete) select_key(p, stage, cell);
    if (is_complete && ((const struct join *)stage->context)->has_rows)
        (void)emit_combinations(p, stage, cell, 0);
    else if (is_complete)
        (void)emit_joined(p, stage, cell->head, NULL);
    p->current.has_advisory = had_advisory;
    schedule(p, stage, cell);
    return false;
}
static void join_on_timer(struct pipeline *p, struct stage *stage, struct cell *cell, int64_t due_ms)
{
    struct side *first = cell_bytes(&stage->store, cell);
    if (stage->op->join->is_outer) select_key(p, stage, cell);
    struct work_mark mark = work_mark(&p->vm.work);
    (void)due_ms;
    if (first->latest.expires_ms < stage->now_ms) emit_if_unmatched(p, stage, &first->latest, cell->head);
    while (cell->rows_count > 0 && row_event(stage, cell, 0)->expires_ms < stage->now_ms) {
        emit_if_unmatched(p, stage, row_event(stage, cell, 0), cell_row(&stage->store, cell, 0));
        remove_oldest_row(stage, cell);
        work_reclaim(&p->vm.work, mark);
    }
    schedule(p, stage, cell);
}

static bool join_read_key(struct pipeline *p, struct stage *stage, const struct event *event, struct key *key)
{
    bool can_match = read_join_key(p, stage, &stage->op->join->sides[p->current.input], event);
    *key = key_of_stage(stage);
    return stage_accepts_event(p, stage) && (can_match || (stage->op->join->is_outer && p->current.input == 0));
}
static void join_shift(struct pipeline *p, struct stage *stage, struct cell *cell, int64_t by_ms)
{
    struct side *sides = cell_bytes(&stage->store, cell);
    (void)p;
    for (uint32_t i = 0; i < stage->op->join->sides_count; i++)
        if (sides[i].latest.expires_ms != NO_EVENT)
            sides[i].latest.expires_ms = clock_shifted(sides[i].latest.expires_ms, by_ms);
    for (uint32_t i = 0; i < cell->rows_count; i++)
        row_event(stage, cell, i)->expires_ms = clock_shifted(row_event(stage, cell, i)->expires_ms, by_ms);
}

/* ---- Validating snapshot data ---- */
static bool is_event_valid(const struct stage *stage, const struct stored_event *stored, uint32_t side)
{
    if (stored->is_unmatched && (side > 0 || !stage->op->join->is_outer)) return false;
    if (stored->expires_ms == NO_EVENT) return !stored->is_unmatched;
    return stored->expires_ms >= CLOCK_MS_MIN && stored->expires_ms <= CLOCK_MS_MAX + LIMIT_VPL_DURATION_MS_MAX;
}
/* Every row must be in the list of its side. */
static bool join_validate(struct pipeline *p, const struct stage *stage, struct cell *cell)
{
    const struct side *sides = cell_bytes(&stage->store, cell);
    uint32_t linked_count = 0;
    (void)p;
    for (uint32_t i = 0; i < stage->op->join->sides_count; i++) {
        uint64_t row = sides[i].first_row;
        for (bool has_next = row > 0; has_next; linked_count++) {
            const struct stored_event *stored =
                row > cell->rows_count ? NULL : row_event(stage, cell, (uint32_t)row - 1);
            if (stored == NULL || stored->side != i || !is_event_valid(stage, stored, i)) return false;
            has_next = stored->next > 0;
            row += stored->next;
        }
        if (row != sides[i].last_row || !is_event_valid(stage, &sides[i].latest, i)) return false;
    }
    return linked_count == cell->rows_count && state_has_values(stage, cell);
}

/* ---- Updates ---- */
static void join_describe(const struct program *program, const struct stage *stage, struct schema *schema)
{
    const struct program_join *join = stage->op->join;
    capture_describe(program, join->captures, join->captures_count, AREA_HEAD, schema);
    if (stage->store.row_bytes > 0) capture_describe(program, join->captures, join->captures_count, AREA_ROW, schema);
}
/* An event that has already expired stays expired. */
static void retime(const struct conversion *c, struct stored_event *stored)
{
    if (stored->expires_ms >= c->now_ms) stored->expires_ms = conversion_retime(c, stored->expires_ms);
}
static void join_convert_record(const struct conversion *c, uint32_t area, struct record_view old,
                                struct record_view new)
{
    const struct program_join *join = c->stage->op->join;
    for (uint32_t i = 0; i < join->captures_count; i++)
        capture_convert(c, area, old, &join->captures[i], &new.values[i]);
    if (area == AREA_ROW) retime(c, new.bytes);
    for (uint32_t i = 0; area == AREA_HEAD && i < join->sides_count; i++)
        retime(c, &((struct side *)new.bytes)[i].latest);
}

/* ---- Inspection ---- */
static void inspect_event(struct cell_view *view, const struct stored_event *stored, const struct retained *values)
{
    const struct program_join *join = view->stage->op->join;
    if (stored->expires_ms < view->p->vm.now_ms && !stage_is_paused(view->stage)) return;
    if (stored->expires_ms == NO_EVENT || !cell_view_begin_row(view)) return;
    json_field_text(view->w, "input", join->sides[stored->side].name);
    cell_view_time(view, "expires", stored->expires_ms);
    cell_view_value(view, "values",
                    cell_view_captured(view, join->captures, join->captures_count, stored->side, values));
    json_end_object(view->w);
}
static void join_inspect(struct cell_view *view)
{
    const struct stage *stage = view->stage;
    const struct side *sides = cell_bytes(&stage->store, view->cell);
    for (uint32_t i = 0; i < stage->op->join->sides_count; i++) {
        struct stored_event latest = {.expires_ms = sides[i].latest.expires_ms, .side = (uint16_t)i};
        inspect_event(view, &latest, view->cell->head);
    }
    for (uint32_t i = 0, count = cell_view_limit_rows(view); i < count; i++)
        inspect_event(view, row_event(stage, view->cell, i), cell_row(&stage->store, view->cell, i));
}

const struct operator_class join_class = {.open = join_open,
                                          .close = join_close,
                                          .on_event = join_on_event,
                                          .read_key = join_read_key,
                                          .shift = join_shift,
                                          .on_timer = join_on_timer,
                                          .validate = join_validate,
                                          .inspect = join_inspect,
                                          .describe = join_describe,
                                          .convert_record = join_convert_record,
                                          .convert_cell = conversion_retime_cell};
