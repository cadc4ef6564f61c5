/* Sequence pattern matching.
 *
 * A run is a partial match. Each partition has one cell, whose rows are its runs, oldest first. A row holds the run's
 * captured values and its progress. An event is first offered to every run, and completed matches are emitted. The
 * event may then start a new run. Runs never branch.
 *
 * Work that depends only on the event is done once per step, regardless of the number of runs. This includes evaluating
 * event-only conditions and reading the values to compare and capture. Most runs then cost a single comparison. */
#include <math.h>

#include "common/base/mem.h"
#include "worker/engine/match_plan.h"
#include "worker/engine/streams.h"

#define NO_STEP UINT8_MAX
#define UNPACKED_BYTES_PER_STEP 8u
#define EXACT_MAX (INT64_C(1) << 53) /* Integers up to this value convert to double exactly. */

struct run { /* The progress of a partial match. Most events need only these fields to rule out a run. */
    int64_t deadline_ms; /* The last time at which the run can advance, or STORE_NEVER. */
    double bound; /* The captured number used in the next step's first comparison. NAN if it is not numeric. */
    uint8_t last_step[PROGRAM_GROUPS_MAX]; /* The last matched step of each AND group, or NO_STEP. */
    uint16_t input; /* The stream input that delivered the run's last event. */
    bool is_finished, is_matched; /* Set only while an event or timer is being processed. */
};
struct run_extra { /* Follows struct run in memory if match.has_extra is set. */
    int64_t first_ms, last_ms;
    uint64_t input_number; /* The pipeline.event_number of the run's last event. */
    uint64_t created_tick; /* The store tick at which the run started. */
};
struct offer { /* An event being offered to the runs, with cached results that are the same for all runs. */
    struct pipeline *p;
    struct stage *stage;
    const struct event *event;
    uint32_t input;
    uint64_t steps_tested, steps_passed, negations_tested, negations_passed;
    uint64_t prefilters_ready, shared_ready;
    bool is_consumed; /* A run added the event to its leading loop, so the event does not start a new run. */
    uint32_t first, end; /* Index range that contains all matched or finished runs. */
};

/* ---- Creation and destruction ---- */
static void match_open(struct stage *stage, struct store_layout *layout)
{
    struct match *m = stage->context = match_create(stage->op->match);
    layout->has_split_rows = true;
    layout->row = (struct store_record){.values = m->program->captures_count,
                                        .bytes = sizeof(struct run) + (m->has_extra ? sizeof(struct run_extra) : 0)};
}
static void match_close(struct stage *stage)
{
    match_free(stage->context);
}
static int64_t deadline_after(int64_t from_ms, int64_t ms)
{
    return ms == STORE_NEVER ? ms : from_ms + ms;
}
static struct run *run_at(const struct stage *stage, const struct cell *cell, uint32_t index)
{
    return cell_row_bytes(&stage->store, cell, index);
}
static struct run_extra *extra_of(const struct run *run)
{
    return (struct run_extra *)(uintptr_t)(run + 1);
}

/* ---- Captures ---- */
static struct value read_capture(struct offer *offer, const struct program_capture *capture)
{
    return event_capture(&offer->p->vm.work, offer->event, offer->p->program, capture);
}
__attribute__((noinline)) static void load_shared_capture(struct offer *offer, const struct match *m, uint32_t index)
{
    struct work *work = &offer->p->vm.work;
    /* Storing an event is free, so that it cannot affect the program's results. */
    uint64_t steps_left = work_suspend(work);
    retained_set(&offer->stage->store.pool, &m->shared[index], work, read_capture(offer, &m->program->captures[index]));
    work_resume(work, steps_left);
    offer->shared_ready |= UINT64_C(1) << index;
}
static void clear_shared_captures(struct offer *offer)
{
    const struct match *m = offer->stage->context;
    for (uint64_t known = offer->shared_ready; known != 0; known &= known - 1)
        retained_clear(&offer->stage->store.pool, &m->shared[__builtin_ctzll(known)]);
}
__attribute__((noinline)) static void capture_per_run(struct offer *offer, const struct step_plan *plan,
                                                      struct retained *row)
{
    const struct program_match *program = offer->stage->op->match;
    struct pool *pool = &offer->stage->store.pool;
    struct work *work = &offer->p->vm.work;
    for (uint32_t i = plan->shared_count; i < plan->captures_count; i++) {
        const struct program_capture *capture = &program->captures[plan->captures[i].index];
        struct retained *retained = &row[plan->captures[i].index];
        uint64_t steps_left = work_suspend(work);
        if (capture->kind == PROGRAM_CAPTURE_COUNT)
            *retained = (struct retained){.kind = VALUE_INT, .integer = retained->integer + 1};
        else if (capture->kind == PROGRAM_CAPTURE_TIMES)
            retained_push(pool, retained, work, value_int(offer->stage->now_ms));
        else if (program_loop_repeats(program->steps[capture->step].loop) && capture->kind == PROGRAM_CAPTURE_EVENT)
            retained_push(pool, retained, work, read_capture(offer, capture));
        else
            retained_set(pool, retained, work, read_capture(offer, capture));
        work_resume(work, steps_left);
    }
}
static bool is_complete(const struct match *m, const struct run *run)
{
    for (uint32_t g = 0; g < m->program->groups_count; g++)
        if (run->last_step[g] == NO_STEP || (m->final_steps >> run->last_step[g] & 1) == 0) return false;
    return true;
}
static void update_deadline(const struct match *m, struct run *run)
{
    const struct run_extra *extra = extra_of(run);
    run->deadline_ms = STORE_NEVER;
    for (uint32_t g = 0; g < m->program->groups_count; g++) {
        if (run->last_step[g] == NO_STEP) continue;
        const struct step_plan *plan = &m->step_plans[run->last_step[g]];
        int64_t first = deadline_after(extra->first_ms, plan->since_first),
                last = deadline_after(extra->last_ms, plan->since_last);
        if (first < run->deadline_ms) run->deadline_ms = first;
        if (last < run->deadline_ms) run->deadline_ms = last;
    }
}
__attribute__((noinline)) static void record_last_event(const struct offer *offer, const struct match *m,
                                                        struct run *run)
{
    extra_of(run)->last_ms = offer->stage->now_ms;
    extra_of(run)->input_number = offer->p->event_number;
    update_deadline(m, run);
}
static double bound_of(const struct retained *retained)
{
    if (LIKELY(retained->kind == VALUE_FLOAT)) return retained->number;
    return retained->kind == VALUE_INT && retained->integer <= EXACT_MAX && retained->integer >= -EXACT_MAX
               ? (double)retained->integer
               : (double)NAN;
}
static inline void capture(struct offer *offer, const struct match *m, struct retained *row, struct run *run,
                           uint32_t step)
{
    const struct step_plan *plan = &m->step_plans[step];
    const struct step_capture *at = plan->captures;
    for (const struct step_capture *end = at + plan->shared_count; at < end; at++) {
        if ((offer->shared_ready >> at->shared & 1) == 0) load_shared_capture(offer, m, at->shared);
        retained_copy(&offer->stage->store.pool, &row[at->index], &m->shared[at->shared]);
    }
    if (UNLIKELY(plan->shared_count < plan->captures_count)) capture_per_run(offer, plan, row);
    run->input = (uint16_t)offer->input;
    run->last_step[plan->group] = (uint8_t)step;
    run->bound = plan->bound == PROGRAM_NONE ? 0 : bound_of(&row[plan->bound]);
    if (UNLIKELY(m->has_extra)) record_last_event(offer, m, run);
}

/* ---- Conditions ---- */
static uint8_t orders_of(enum predicate_kind kind)
{
    switch (kind) {
    case PREDICATE_LESS: return 1 << VALUE_LESS;
    case PREDICATE_LESS_EQUAL: return 1 << VALUE_LESS | 1 << VALUE_EQUAL;
    case PREDICATE_GREATER: return 1 << VALUE_GREATER;
    case PREDICATE_GREATER_EQUAL: return 1 << VALUE_GREATER | 1 << VALUE_EQUAL;
    case PREDICATE_EQUAL: return 1 << VALUE_EQUAL;
    case PREDICATE_NOT_EQUAL: return 1 << VALUE_GREATER | 1 << VALUE_LESS;
    default: return 0;
    }
}
static bool is_comparison_true(struct work *work, enum predicate_kind kind, struct value a, struct value b)
{
    if (kind == PREDICATE_EQUAL) return value_equal(work, a, b);
    if (kind == PREDICATE_NOT_EQUAL) return !value_equal(work, a, b);
    return (orders_of(kind) >> value_compare_charged(work, a, b) & 1) != 0;
}
static inline bool test_event(struct offer *offer, const struct program_condition *condition)
{
    struct pipeline *p = offer->p;
    if (condition->code.count == 0) return true;
    p->vm.event = offer->event;
    if (condition->predicate != PROGRAM_NONE)
        return predicate_is_true(p->predicates, &p->vm, predicate_get(p->predicates, condition->predicate));
    return value_is_true(vm_evaluate(&p->vm, &condition->code));
}
/* Loads the captures that `code` reads into m->given. Decoding the events of a loop costs steps for each run. Returns
 * false if the step budget is exhausted. */
static bool load_captures(struct offer *offer, const struct program_code *code, const struct retained *row)
{
    const struct match *m = offer->stage->context;
    struct work *work = &offer->p->vm.work;
    for (const struct instruction *in = &offer->p->program->instructions[code->start], *end = in + code->count;
         in < end; in++) {
        if (in->opcode != OP_GIVEN) continue;
        if (row[in->a].kind == VALUE_ARRAY && !work_charge(work, row[in->a].length / UNPACKED_BYTES_PER_STEP))
            return false;
        m->given[in->a] = retained_get_field(&row[in->a], work);
    }
    return true;
}
static bool test_captures(struct offer *offer, const struct program_condition *condition, const struct retained *row)
{
    const struct match *m = offer->stage->context;
    struct pipeline *p = offer->p;
    for (uint32_t i = 0; i < condition->comparisons_count; i++) {
        const struct program_comparison *comparison = &condition->comparisons[i];
        struct value event_value = event_path(&p->vm.work, offer->event, p->program, comparison->path);
        if (!is_comparison_true(&p->vm.work, comparison->kind, event_value,
                                retained_get_field(&row[comparison->capture], &p->vm.work)))
            return false;
    }
    if (condition->rest.count == 0) return !work_is_exhausted(&p->vm.work);
    if (!load_captures(offer, &condition->rest, row)) return false;
    p->vm.event = offer->event;
    p->vm.given = m->given;
    return value_is_true(vm_evaluate(&p->vm, &condition->rest));
}
/* Tests a condition for one run. The part that depends only on the event is evaluated once and cached in the two
 * bitmaps. */
static bool test_condition(struct offer *offer, const struct program_condition *condition, const struct retained *row,
                           uint64_t bit, uint64_t *tested, uint64_t *passed)
{
    if ((*tested & bit) == 0 && test_event(offer, condition)) *passed |= bit;
    *tested |= bit;
    return (*passed & bit) != 0 && test_captures(offer, condition, row);
}

/* ---- Range prefilters ---- */
/* Inline equivalent of nextafter(finite, INFINITY). */
static double next_above(double finite)
{
    int64_t bits;
    finite += 0.0; /* Converts -0.0 to 0.0. */
    memcpy(&bits, &finite, sizeof bits);
    bits += bits >> 63 | 1;
    memcpy(&finite, &bits, sizeof bits);
    return finite;
}
/* Narrows the prefilter to the run bounds for which the comparison with the event's value is true. */
static void find_range(struct prefilter *prefilter, enum predicate_kind kind, double event_value)
{
    if (kind == PREDICATE_GREATER)
        prefilter->high = -next_above(-event_value);
    else if (kind == PREDICATE_LESS)
        prefilter->low = next_above(event_value);
    else if (kind == PREDICATE_GREATER_EQUAL)
        prefilter->high = event_value;
    else if (kind == PREDICATE_LESS_EQUAL)
        prefilter->low = event_value;
    else if (kind == PREDICATE_EQUAL)
        prefilter->low = prefilter->high = event_value;
    else
        prefilter->is_exact = false;
}
static inline void compute_prefilter(struct offer *offer, const struct match *m, uint32_t at)
{
    const struct program_step *next = &m->program->steps[at + 1];
    const struct program_condition *condition = &next->condition;
    struct prefilter *prefilter = &m->prefilters[at];
    offer->prefilters_ready |= UINT64_C(1) << at;
    /* Eager prefilters are computed in step order, so the previous one is ready. */
    if (m->step_plans[at].shares_prefilter) {
        /* Copy field by field. A vector load of freshly written fields would stall the CPU. */
        *prefilter = (struct prefilter){prefilter[-1].low, prefilter[-1].high, prefilter[-1].is_exact};
        return;
    }
    if (next->input != offer->input || !test_event(offer, condition)) {
        *prefilter = (struct prefilter){.low = INFINITY, .high = -INFINITY};
        return;
    }
    *prefilter = MATCH_PREFILTER_ALL;
    prefilter->is_exact = condition->comparisons_count <= 1 && condition->rest.count == 0;
    if (condition->comparisons_count == 0) return;
    struct value event_value =
        event_path(&offer->p->vm.work, offer->event, offer->p->program, condition->comparisons[0].path);
    double number = bound_of(&(struct retained){.kind = event_value.kind, .integer = event_value.integer});
    if (isnan(number))
        prefilter->is_exact = false;
    else
        find_range(prefilter, condition->comparisons[0].kind, number);
}

/* ---- Runs ---- */
static bool is_negated(struct offer *offer, const struct retained *row, const struct run *run)
{
    const struct program_match *program = offer->stage->op->match;
    uint32_t last = 0;
    for (uint32_t g = 0; g < program->groups_count; g++)
        if (run->last_step[g] != NO_STEP) last |= UINT32_C(1) << run->last_step[g];
    for (uint32_t i = 0; i < program->negations_count; i++) {
        const struct program_negation *negation = &program->negations[i];
        bool is_active = negation->input == offer->input && (negation->active & last) != 0;
        if (is_active && test_condition(offer, &negation->condition, row, UINT64_C(1) << i, &offer->negations_tested,
                                        &offer->negations_passed))
            return true;
    }
    return false;
}
static bool is_in_time(const struct program_step *step, const struct run_extra *extra, int64_t now_ms)
{
    if (step->within_ms > 0 && now_ms > extra->first_ms + step->within_ms) return false;
    return step->since_previous_ms == 0 || now_ms <= extra->last_ms + step->since_previous_ms;
}
static bool step_accepts(struct offer *offer, const struct retained *row, const struct run *run, uint32_t index,
                         bool is_repetition)
{
    const struct program_step *step = &offer->stage->op->match->steps[index];
    const struct match *m = offer->stage->context;
    if (step->input != offer->input ||
        (run != NULL && m->has_extra && !is_in_time(step, extra_of(run), offer->stage->now_ms)))
        return false;
    if (!test_condition(offer, &step->condition, row, UINT64_C(1) << index, &offer->steps_tested, &offer->steps_passed))
        return false;
    return !is_repetition ||
           (test_event(offer, &step->repeat_condition) && test_captures(offer, &step->repeat_condition, row));
}
/* Returns the step of `group` that accepts the event, or PROGRAM_NONE. The next required step has priority. The
 * optional steps before it are tried next, and the current loop is tried last. */
static uint32_t step_for(struct offer *offer, const struct retained *row, const struct run *run, uint32_t group)
{
    const struct match *m = offer->stage->context;
    uint32_t at = run->last_step[group], end = m->group_steps[group + 1];
    if (at == NO_STEP)
        return step_accepts(offer, row, run, m->group_steps[group], false) ? m->group_steps[group] : PROGRAM_NONE;
    uint32_t required = m->step_plans[at].required;
    if (required < end && step_accepts(offer, row, run, required, false)) return required;
    for (uint32_t i = at + 1; i < required; i++)
        if (step_accepts(offer, row, run, i, false)) return i;
    return program_loop_repeats(m->program->steps[at].loop) && step_accepts(offer, row, run, at, true) ? at
                                                                                                       : PROGRAM_NONE;
}
static uint32_t next_step(struct offer *offer, const struct retained *row, const struct run *run)
{
    const struct match *m = offer->stage->context;
    uint32_t step = PROGRAM_NONE;
    if (m->program->groups_count == 1) return step_for(offer, row, run, 0);
    for (uint32_t g = 0; g < m->program->groups_count && step == PROGRAM_NONE; g++)
        if (run->last_step[g] == NO_STEP || (m->final_steps >> run->last_step[g] & 1) == 0)
            step = step_for(offer, row, run, g);
    return step;
}
/* Tries to keep an expired run alive by dropping the oldest events of its leading loop. At least one event must remain.
 * Returns false if the run is still expired. */
__attribute__((noinline)) static bool drop_oldest_events(struct pipeline *p, struct stage *stage, struct retained *row,
                                                         struct run *run)
{
    const struct match *m = stage->context;
    struct pool *pool = &stage->store.pool;
    uint32_t dropped = 0, count;
    if (m->times == PROGRAM_NONE) return false;
    const struct value *times = value_items(&p->vm.work, retained_get(&row[m->times], &p->vm.work), &count);
    while (stage->now_ms > run->deadline_ms && dropped + 1 < count) {
        extra_of(run)->first_ms = times[++dropped].integer;
        update_deadline(m, run);
    }
    if (stage->now_ms > run->deadline_ms) return false;
    for (uint32_t i = 0; i < m->program->captures_count; i++) {
        const struct program_capture *capture = &m->program->captures[i];
        if (capture->step > 0) continue;
        if (capture->kind == PROGRAM_CAPTURE_COUNT)
            row[i].integer -= dropped;
        else if (capture->kind == PROGRAM_CAPTURE_TIMES || capture->kind == PROGRAM_CAPTURE_EVENT)
            retained_shift(pool, &row[i], &p->vm.work, dropped);
    }
    return true;
}
static inline bool is_alive(struct pipeline *p, struct stage *stage, struct retained *row, struct run *run)
{
    return stage->now_ms <= run->deadline_ms || drop_oldest_events(p, stage, row, run);
}
static bool is_full(const struct match *m, const struct retained *row, uint32_t step)
{
    return m->counts[step] != PROGRAM_NONE && row[m->counts[step]].integer >= LIMIT_MATCH_LOOP_EVENTS_MAX;
}
__attribute__((always_inline)) static inline void advance(struct offer *offer, struct retained *row, struct run *run,
                                                          uint32_t step)
{
    const struct match *m = offer->stage->context;
    offer->p->is_buffered = true;
    capture(offer, m, row, run, step);
    bool is_matched = LIKELY(m->program->groups_count == 1) ? m->step_plans[step].is_match
                                                            : is_complete(m, run) && !m->program->is_absence;
    run->is_matched = is_matched;
    run->is_finished = is_matched & m->matches_once;
}
/* Returns true if the run has already consumed this event through another stream input. Such an event neither advances
 * nor cancels the run. */
static bool has_consumed_event(const struct offer *offer, const struct run *run)
{
    return run->input != offer->input && extra_of(run)->input_number == offer->p->event_number;
}
__attribute__((noinline)) static void offer_to_run(struct offer *offer, struct retained *row, struct run *run)
{
    if (has_consumed_event(offer, run)) return;
    run->is_finished = !is_alive(offer->p, offer->stage, row, run) || is_negated(offer, row, run);
    uint32_t step = run->is_finished ? PROGRAM_NONE : next_step(offer, row, run);
    if (step != PROGRAM_NONE && is_full(offer->stage->context, row, step))
        offer->stage->store.rejected++;
    else if (step != PROGRAM_NONE)
        advance(offer, row, run, step);
    offer->is_consumed |= step == 0 && offer->stage->op->match->groups_count == 1;
}
static uint32_t first_step(struct offer *offer)
{
    const struct match *m = offer->stage->context;
    const struct program_step *first = m->program->steps;
    if (LIKELY(m->has_simple_start))
        return first->input == offer->input && test_event(offer, &first->condition) &&
                       !work_is_exhausted(&offer->p->vm.work)
                   ? 0
                   : PROGRAM_NONE;
    for (uint32_t g = 0; g < m->program->groups_count; g++)
        if (step_accepts(offer, m->initial_captures, NULL, m->group_steps[g], false)) return m->group_steps[g];
    return PROGRAM_NONE;
}
/* Makes space for a new run. Removes expired runs from the front, which is needed because an event that can only start
 * a run does not visit existing runs. Evicts the oldest run if the partition is still full. */
static void prune_runs(struct pipeline *p, struct stage *stage, struct cell *cell)
{
    uint32_t count = 0;
    while (count < cell->rows_count &&
           !is_alive(p, stage, cell_row(&stage->store, cell, count), run_at(stage, cell, count)))
        count++;
    if (cell->rows_count - count == LIMIT_MATCH_RUNS_MAX) {
        stage->store.rejected++;
        count++;
    }
    if (count > 0) cell_shift(&stage->store, cell, count);
}
static struct cell *begin_run(struct offer *offer, struct key key, struct cell *cell, uint32_t step)
{
    struct store *store = &offer->stage->store;
    if (cell == NULL)
        cell = store_get_or_create(store, key);
    else
        prune_runs(offer->p, offer->stage, cell);
    struct retained *row = cell_push(store, cell);
    struct run *run = run_at(offer->stage, cell, cell->rows_count - 1);
    const struct match *m = offer->stage->context;
    memcpy(row, m->initial_captures, m->program->captures_count * sizeof *row);
    run->deadline_ms = deadline_after(offer->stage->now_ms, m->length_ms);
    if (UNLIKELY(m->has_extra))
        *extra_of(run) = (struct run_extra){.first_ms = offer->stage->now_ms, .created_tick = store->tick};
    memset(run->last_step, NO_STEP, sizeof run->last_step);
    advance(offer, row, run, step);
    return cell;
}

/* ---- Emitting matches ---- */
static bool add_parts(struct pipeline *p, const struct match *m, const struct retained *row, struct event *event)
{
    struct value_member *parts = work_alloc_uncharged(&p->vm.work, m->program->steps_count * sizeof *parts);
    if (parts == NULL) return false;
    event->fields = parts;
    for (uint32_t i = 0; i < m->program->steps_count; i++) {
        const struct program_step *step = &m->program->steps[i];
        const struct retained *part = &row[m->events[i]];
        /* Skip unnamed steps and optional steps that matched no event. */
        if (step->name.length == 0 || retained_is_missing(part)) continue;
        parts[event->fields_count++] =
            (struct value_member){.key = step->name, .value = retained_get(part, &p->vm.work)};
    }
    return true;
}
static void emit_match(struct pipeline *p, struct stage *stage, struct key key, const struct retained *row)
{
    const struct match *m = stage->context;
    struct event_captures captures = {.slots = m->slots, .values = row};
    struct event event;
    event_init(&event, stage->op->type, p->vm.now_ms);
    event.has_parts = true;
    if (!m->program->is_whole) event.captures = &captures;
    if (!m->program->is_whole || add_parts(p, m, row, &event)) stage_emit(p, stage, key, &event);
}
static bool is_run_finished(const void *run)
{
    return ((const struct run *)run)->is_finished;
}

static uint64_t loop_bytes(const struct match *m, const struct retained *row)
{
    uint64_t bytes = 0;
    for (uint32_t i = 0; i < m->program->captures_count; i++)
        if (m->program->captures[i].kind == PROGRAM_CAPTURE_EVENT && row[i].kind == VALUE_ARRAY) bytes += row[i].length;
    return bytes;
}

/* Emits the matches in the given range of runs, oldest first, and then removes the finished runs. */
__attribute__((noinline)) static void finish_runs(struct pipeline *p, struct stage *stage, struct cell *cell,
                                                  uint32_t first, uint32_t end)
{
    const struct match *m = stage->context;
    struct key key = {0};
    struct work_mark mark = work_mark(&p->vm.work);
    uint64_t bytes = 0;
    if (stage->op->code.count > 0) key = cell_key(&stage->store, cell);
    for (uint32_t i = first; i < end; i++) {
        struct run *run = run_at(stage, cell, i);
        const struct retained *row = cell_row(&stage->store, cell, i);
        if (!run->is_matched) continue;
        if (bytes < LIMIT_MATCH_LOOP_BYTES_MAX)
            emit_match(p, stage, key, row);
        else
            stage->store.rejected++;
        if (m->captures_loops) bytes += loop_bytes(m, row);
        run->is_matched = false;
        work_reclaim(&p->vm.work, mark);
    }
    cell_filter(&stage->store, cell, first, end, is_run_finished);
}

/* ---- Timers ---- */
/* Sets the timer of an absence pattern, which matches when a run expires. Runs that expire at the same time must match
 * oldest first. Runs indexed by an equality condition are spread over several cells, so such a cell takes the creation
 * tick of its next run to expire. */
__attribute__((noinline)) static void schedule_absence(struct pipeline *p, struct stage *stage, struct cell *cell)
{
    const struct run *next = NULL;
    for (uint32_t i = 0; i < cell->rows_count; i++) {
        const struct run *run = run_at(stage, cell, i);
        if (next == NULL || run->deadline_ms < next->deadline_ms) next = run;
    }
    if (next == NULL || next->deadline_ms == STORE_NEVER) return;
    if (stage->op->match->links != NULL) cell->created_tick = extra_of(next)->created_tick;
    stage_set_due(p, stage, cell, next->deadline_ms + 1);
}
/* Sets the timer that removes expired runs. Except for absence patterns, the exact time of removal does not matter, so
 * one timer for the latest expiry is enough. */
static void schedule_expiry(struct pipeline *p, struct stage *stage, struct cell *cell, const struct run *run)
{
    bool is_next = run->deadline_ms != STORE_NEVER && (cell->due_ms == STORE_NEVER || run->deadline_ms >= cell->due_ms);
    if (UNLIKELY(stage->op->match->is_absence))
        schedule_absence(p, stage, cell);
    else if (is_next)
        stage_set_due(p, stage, cell, run->deadline_ms + 1);
}
static void match_on_timer(struct pipeline *p, struct stage *stage, struct cell *cell, int64_t due_ms)
{
    const struct match *m = stage->context;
    bool has_matched = false;
    (void)due_ms;
    for (uint32_t i = 0; i < cell->rows_count; i++) {
        struct run *run = run_at(stage, cell, i);
        bool is_match = m->program->is_absence && stage->now_ms > run->deadline_ms && is_complete(m, run);
        /* If runs are indexed by an equality condition, emit one match per timer to preserve the order across cells. */
        run->is_matched = is_match && (!has_matched || m->program->links == NULL);
        run->is_finished = run->is_matched || (!is_match && !is_alive(p, stage, cell_row(&stage->store, cell, i), run));
        has_matched |= is_match;
    }
    finish_runs(p, stage, cell, 0, cell->rows_count);
    if (cell->rows_count == 0)
        store_remove(&stage->store, cell);
    else
        schedule_expiry(p, stage, cell, run_at(stage, cell, cell->rows_count - 1));
}

/* ---- Event processing ---- */
static inline struct key key_at(struct offer *offer, const struct program_code *code, uint32_t path)
{
    struct pipeline *p = offer->p;
    return key_of(&p->vm.work, &offer->stage->key, stage_read(p, offer->event, code, path));
}
/* Returns a bitmap of the runs (at most 64) that have expired or pass their prefilter. The loop is branch-free because
 * the result for each run is unpredictable. */
static uint64_t candidate_runs(const struct offer *offer, const char *at, uint32_t count)
{
    const struct prefilter *prefilters = ((const struct match *)offer->stage->context)->prefilters;
    size_t run_bytes = offer->stage->store.layout.row.bytes;
    int64_t now_ms = offer->stage->now_ms;
    uint64_t candidates = 0;
    for (const char *next = at + count * run_bytes; next > at;) {
        const struct run *run = (const struct run *)(const void *)(next -= run_bytes);
        const struct prefilter *prefilter = &prefilters[run->last_step[0] % MATCH_PREFILTERS];
        /* A NAN bound stays NAN and passes the test below. */
        double within = prefilter->low > run->bound ? prefilter->low : run->bound;
        within = prefilter->high < within ? prefilter->high : within;
        candidates = 2 * candidates + ((now_ms > run->deadline_ms) | !islessgreater(within, run->bound));
    }
    return candidates;
}
static void offer_to_run_at(struct offer *offer, struct cell *cell, uint32_t index, struct run *run)
{
    const struct match *m = offer->stage->context;
    struct retained *captures = cell_row(&offer->stage->store, cell, index);
    bool is_accepted = false;
    if (offer->stage->now_ms <= run->deadline_ms &&
        (m->linear_steps >> (run->last_step[0] % MATCH_PREFILTERS) & 1) != 0) {
        if ((offer->prefilters_ready >> run->last_step[0] & 1) == 0) compute_prefilter(offer, m, run->last_step[0]);
        const struct prefilter *prefilter = &m->prefilters[run->last_step[0]];
        if (run->bound < prefilter->low || run->bound > prefilter->high || has_consumed_event(offer, run)) return;
        is_accepted = prefilter->is_exact && !isnan(run->bound);
    }
    if (LIKELY(is_accepted))
        advance(offer, captures, run, run->last_step[0] + 1u);
    else
        offer_to_run(offer, captures, run);
    bool is_done = run->is_finished | run->is_matched;
    offer->first = is_done && offer->first > index ? index : offer->first;
    offer->end = is_done ? index + 1 : offer->end;
}
static void offer_to_runs(struct offer *offer, struct cell *cell)
{
    struct stage *stage = offer->stage;
    const struct match *m = stage->context;
    uint32_t count = cell->rows_count;
    size_t run_bytes = stage->store.layout.row.bytes;
    if (!work_charge(&offer->p->vm.work, count)) return;
    char *runs = cell_row_bytes(&stage->store, cell, 0);
    store_prefetch(runs);
    offer->first = count;
    /* The newest runs are the most likely to advance. */
    store_prefetch(cell_row(&stage->store, cell, count < 2 ? 0 : count - 2));
    store_prefetch(cell_row(&stage->store, cell, count));
    for (uint32_t steps = m->linear_steps & m->eager_steps; steps != 0; steps &= steps - 1)
        compute_prefilter(offer, m, (uint32_t)__builtin_ctz(steps));
    for (uint32_t steps = m->linear_steps & ~m->eager_steps; steps != 0; steps &= steps - 1)
        m->prefilters[__builtin_ctz(steps)] = MATCH_PREFILTER_ALL;
    for (uint32_t first = 0; first < count; first += 64) {
        for (uint64_t left = candidate_runs(offer, runs + first * run_bytes, count - first < 64 ? count - first : 64);
             left != 0; left &= left - 1) {
            uint32_t index = first + (uint32_t)__builtin_ctzll(left);
            offer_to_run_at(offer, cell, index, (struct run *)(void *)(runs + index * run_bytes));
        }
    }
    if (offer->end > 0) finish_runs(offer->p, stage, cell, offer->first, offer->end);
    if (UNLIKELY(stage->op->match->is_absence)) schedule_absence(offer->p, stage, cell);
}
static bool match_on_event(struct pipeline *p, struct stage *stage, const struct event *event)
{
    const struct program_operator *op = stage->op;
    const struct match *m = stage->context;
    const uint32_t *links = m->program->links;
    struct offer offer = {.p = p, .stage = stage, .event = event, .input = p->input};
    struct key key = {0};
    struct cell *cell = NULL;
    bool is_linked = links != NULL;
    if (LIKELY(op->code.count > 0)) key = key_at(&offer, &op->code, op->path);
    if (UNLIKELY(is_linked && m->affects_runs[offer.input])) key = key_at(&offer, NULL, links[offer.input]);
    if (m->affects_runs[offer.input]) cell = store_find(&stage->store, key);
    if (LIKELY(cell != NULL)) offer_to_runs(&offer, cell);
    uint32_t step = offer.is_consumed ? PROGRAM_NONE : first_step(&offer);
    struct cell *before = cell;
    if (step != PROGRAM_NONE) {
        bool has_other_key = is_linked && links[offer.input] != m->program->link;
        if (has_other_key) key = key_at(&offer, NULL, m->program->link);
        if (has_other_key || cell == NULL) cell = store_find(&stage->store, key);
        cell = begin_run(&offer, key, cell, step);
        const struct run *run = run_at(stage, cell, cell->rows_count - 1);
        schedule_expiry(p, stage, cell, run);
        if (run->is_matched) finish_runs(p, stage, cell, cell->rows_count - 1, cell->rows_count);
        if (cell != before && cell->rows_count == 0) store_remove(&stage->store, cell);
    }
    if (UNLIKELY(before != NULL && before->rows_count == 0)) store_remove(&stage->store, before);
    if (offer.shared_ready != 0) clear_shared_captures(&offer);
    return false;
}

static bool match_read_key(struct pipeline *p, struct stage *stage, const struct event *event, struct key *key)
{
    const struct match *m = stage->context;
    struct offer offer = {.p = p, .stage = stage, .event = event};
    *key = (struct key){0};
    if (m->program->links != NULL)
        *key = key_at(&offer, NULL, m->affects_runs[p->input] ? m->program->links[p->input] : m->program->link);
    else if (stage->op->code.count > 0)
        *key = key_at(&offer, &stage->op->code, stage->op->path);
    return true;
}
static void match_shift(struct pipeline *p, struct stage *stage, struct cell *cell, int64_t by_ms)
{
    const struct match *m = stage->context;
    (void)p;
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
    const struct program_capture *capture = &m->program->captures[index];
    bool is_growing =
        capture->kind == PROGRAM_CAPTURE_EVENT && program_loop_repeats(m->program->steps[capture->step].loop);
    if (capture->kind == PROGRAM_CAPTURE_COUNT)
        return retained->kind == VALUE_NULL || (retained->kind == VALUE_INT && retained->integer >= 0 &&
                                                retained->integer <= LIMIT_MATCH_LOOP_EVENTS_MAX);
    return (!is_growing && capture->kind != PROGRAM_CAPTURE_TIMES) || retained->kind == VALUE_NULL ||
           (retained->kind == VALUE_ARRAY && !retained->is_source);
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
static bool match_validate(struct pipeline *p, const struct stage *stage, struct cell *cell)
{
    bool is_key_forwarded = stage->op->code.count > 0; /* The key is decoded only if it is passed downstream. */
    (void)p;
    if (cell->rows_count == 0 || cell->rows_count > LIMIT_MATCH_RUNS_MAX || !state_has_values(stage, cell))
        return false;
    for (uint32_t i = 0; i < cell->rows_count; i++)
        if (!is_run_valid(stage, cell_row(&stage->store, cell, i), run_at(stage, cell, i))) return false;
    return !is_key_forwarded || key_is_valid(cell_key(&stage->store, cell));
}

const struct operator_class match_class = {.open = match_open,
                                           .close = match_close,
                                           .on_event = match_on_event,
                                           .read_key = match_read_key,
                                           .shift = match_shift,
                                           .on_timer = match_on_timer,
                                           .validate = match_validate};
