/* Maintains stored runs across clock steps, snapshots and program updates. */
#include "common/engine/operators/match_run.h"

#include <math.h>

#include "common/engine/operators/capture.h"
#include "common/engine/diagnose/cell_view.h"

/* ---- Gaps and clock steps ---- */
void match_mark_runs(const struct stage *stage, const struct cell *cell)
{
    for (uint32_t i = 0; i < cell->rows_count; i++) run_at(stage, cell, i)->is_incomplete = true;
}
void match_shift(struct pipeline *p, struct stage *stage, struct cell *cell, int64_t by_ms)
{
    const struct match *m = stage->context;
    (void)p;
    if (m->has_sliding_start) match_loop_shift(m->step_plans[0].loop, cell, by_ms);
    cell_touch_rows(&stage->store, cell, 0, cell->rows_count);
    for (uint32_t i = 0; i < cell->rows_count; i++) {
        struct run *run = run_at(stage, cell, i);
        run->deadline_ms = clock_shifted(run->deadline_ms, by_ms);
        if (!m->has_extra) continue;
        extra_of(run)->first_ms = clock_shifted(extra_of(run)->first_ms, by_ms);
        extra_of(run)->last_ms = clock_shifted(extra_of(run)->last_ms, by_ms);
    }
}

/* ---- Validating snapshot data ---- */
/* Checks that the current step of each group belongs to that group, and that at least one group has started. */
static bool are_steps_valid(const struct match *m, const struct run *run)
{
    bool has_begun = false;
    for (uint32_t g = 0; g < PROGRAM_GROUPS_MAX; g++) {
        if (run->last_step[g] == NO_STEP) continue;
        if (g >= m->program->groups_count || run->last_step[g] < m->group_steps[g] ||
            run->last_step[g] >= m->group_steps[g + 1])
            return false;
        has_begun = true;
    }
    return has_begun;
}
static bool is_capture_valid(const struct match *m, uint32_t index, const struct retained *retained)
{
    if (m->program->captures[index].kind != PROGRAM_CAPTURE_COUNT) return retained_is_value(retained);
    return retained->kind == VALUE_INT && retained->integer >= 0 && retained->integer <= EXACT_MAX;
}
static bool is_run_valid(const struct stage *stage, const struct retained *row, const struct run *run)
{
    static const uint8_t cleared_flags[2]; /* is_finished and is_matched must both be false in a snapshot. */
    const struct match *m = stage->context;
    if (memcmp(&run->is_finished, cleared_flags, sizeof cleared_flags) != 0 || run->input >= m->program->inputs_count ||
        !are_steps_valid(m, run))
        return false;
    if (run->deadline_ms != STORE_NEVER &&
        (run->deadline_ms < CLOCK_MS_MIN || run->deadline_ms > CLOCK_MS_MAX + LIMIT_VPL_DURATION_MS_MAX))
        return false;
    if (m->has_extra && (!clock_is_valid(extra_of(run)->first_ms) || !clock_is_valid(extra_of(run)->last_ms)))
        return false;
    for (uint32_t i = 0; i < m->program->captures_count; i++)
        if (!is_capture_valid(m, i, &row[i])) return false;
    return true;
}
bool match_validate(struct pipeline *p, const struct stage *stage, struct cell *cell)
{
    bool is_key_forwarded = stage->op->code.count > 0; /* The key is decoded only if it is passed downstream. */
    const struct match *m = stage->context;
    (void)p;
    if (cell->rows_count == 0) return false;
    for (uint32_t i = 0; i < cell->rows_count; i++)
        if (!is_run_valid(stage, cell_row(&stage->store, cell, i), run_at(stage, cell, i))) return false;
    for (uint32_t i = 0; i < m->program->steps_count; i++)
        if (m->step_plans[i].loop != NULL && !match_loop_is_valid(m->step_plans[i].loop, &stage->store, cell))
            return false;
    return !is_key_forwarded || key_is_valid(cell_key(&stage->store, cell));
}

/* ---- Updates ---- */
enum { COLUMN_EXTRA = 0 };

void match_describe(const struct program *program, const struct stage *stage, struct schema *schema)
{
    const struct match *m = stage->context;
    capture_describe(program, m->program->captures, m->program->captures_count, AREA_ROW, schema);
    if (m->has_extra)
        schema_add(schema, (struct column){COLUMN_EXTRA, AREA_ROW, .at.bytes = sizeof(struct run),
                                           .size.bytes = sizeof(struct run_extra)});
    for (uint32_t i = 0; i < m->program->steps_count; i++) {
        const struct program_step *step = &m->program->steps[i];
        /* This empty column causes a conversion if one of the step's time limits changes. */
        schema_add(schema,
                   (struct column){.id = SCHEMA_ID(i, (uint64_t)step->within_ms, (uint64_t)step->since_previous_ms)});
        if (m->step_plans[i].loop != NULL) match_loop_describe(m->step_plans[i].loop, schema);
    }
}
/* Reconstructs the times of a run that had no struct run_extra. */
static struct run_extra derive_extra(const struct conversion *c, struct record_view old, const struct run *run)
{
    struct run_extra extra = {.first_ms = c->now_ms, .last_ms = c->now_ms};
    struct event event;
    if (run->deadline_ms != STORE_NEVER && c->old.header.timeout_ms != STORE_NEVER)
        extra.first_ms = clock_shifted(run->deadline_ms, 1 - c->old.header.timeout_ms);
    else if (capture_old_event(c, AREA_ROW, old, 0, &event))
        extra.first_ms = event.time_ms;
    if (capture_old_event(c, AREA_ROW, old, run->last_step[0], &event)) extra.last_ms = event.time_ms;
    return extra;
}
/* Applies the new time limits to a run. A run that has already expired stays expired. */
static void convert_deadline(const struct conversion *c, struct record_view old, struct run *run)
{
    const struct match *m = c->stage->context;
    struct record_view stored = conversion_get(c, AREA_ROW, COLUMN_EXTRA, old);
    struct run_extra extra =
        stored.size.bytes == sizeof extra ? *(struct run_extra *)stored.bytes : derive_extra(c, old, run);
    if (m->has_extra) *extra_of(run) = extra;
    if (run->deadline_ms < c->now_ms || !are_steps_valid(m, run) || !clock_is_valid(extra.first_ms) ||
        !clock_is_valid(extra.last_ms))
        return;
    if (m->has_extra)
        update_deadline(m, run);
    else
        run->deadline_ms = deadline_after(extra.first_ms, m->length_ms);
    /* An overdue absence matches at the time of the update. */
    if (m->program->is_absence) run->deadline_ms = clock_later(run->deadline_ms, c->now_ms - 1);
}
void match_convert_record(const struct conversion *c, uint32_t area, struct record_view old, struct record_view new)
{
    const struct match *m = c->stage->context;
    for (uint32_t i = 0; i < m->program->steps_count; i++)
        if (m->step_plans[i].loop != NULL) match_loop_convert(m->step_plans[i].loop, c, area, old, new);
    if (area == AREA_HEAD) return;
    for (uint32_t i = 0; i < m->program->captures_count; i++) {
        const struct program_capture *capture = &m->program->captures[i];
        if (capture->kind != PROGRAM_CAPTURE_COUNT && !match_loop_computes(m->program, capture))
            capture_convert(c, area, old, capture, &new.values[i]);
    }
    ((struct run *)new.bytes)->bound = (double)NAN;
    convert_deadline(c, old, new.bytes);
}

/* ---- Inspection ---- */
static void inspect_steps(const struct cell_view *view, const struct run *run, const struct retained *row)
{
    const struct match *m = view->stage->context;
    const struct program_match *program = m->program;
    json_field_array(view->w, "matched");
    for (uint32_t i = 0; i < program->steps_count; i++) {
        uint8_t last = run->last_step[program->steps[i].group];
        if (last == NO_STEP || i > last) continue;
        json_begin_object(view->w);
        json_field_u64(view->w, "step", i + 1);
        if (program->steps[i].name.length > 0) json_field_text(view->w, "name", program->steps[i].name);
        if (m->counts[i] != PROGRAM_NONE) cell_view_value(view, "count", cell_view_stored(view, &row[m->counts[i]]));
        cell_view_value(view, "values", cell_view_captured(view, program->captures, program->captures_count, i, row));
        json_end_object(view->w);
    }
    json_end_array(view->w);
}
void match_inspect(struct cell_view *view)
{
    for (uint32_t i = 0, count = cell_view_limit_rows(view); i < count && cell_view_begin_row(view); i++) {
        const struct run *run = run_at(view->stage, view->cell, i);
        cell_view_time(view, "expires", run->deadline_ms);
        inspect_steps(view, run, cell_row(&view->stage->store, view->cell, i));
        json_end_object(view->w);
    }
}
