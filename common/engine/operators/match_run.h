/* The stored form of a run, which is a partial match of a sequence pattern. A run is one row of a cell. The row's
 * values are the captures, and its bytes hold struct run. Only the sequence operator changes runs. */
#pragma once

#include "common/engine/operators/match_plan.h"

#define NO_STEP UINT8_MAX
#define EXACT_MAX (INT64_C(1) << 53) /* Integers up to this value convert to double exactly. */

struct run { /* The progress of a partial match. Most events need only these fields to rule out a run. */
    int64_t deadline_ms; /* The last time at which the run can advance, or STORE_NEVER. */
    double bound; /* The run's value in the next step's first comparison. NAN if it is unknown or not numeric. */
    uint8_t last_step[PROGRAM_GROUPS_MAX]; /* The last matched step of each AND group, or NO_STEP. */
    uint16_t input : 15; /* The stream input that delivered the run's last event. */
    uint16_t is_incomplete : 1; /* The run spans a gap, or has captured an incomplete event. */
    bool is_finished, is_matched; /* Set only while an event or timer is being processed. */
};
struct run_extra { /* Follows struct run in memory if match.has_extra is set. */
    int64_t first_ms, last_ms;
    uint64_t input_number; /* The pipeline.current.number of the run's last event. */
    /* Orders runs by their start. It is a store tick, or an input number in a .once() pattern, whose alternatives have
     * separate stores. */
    uint64_t age : 63;
    uint64_t has_skipped : 1; /* The pattern is strict, and the run did not capture its last event. */
};

static inline int64_t deadline_after(int64_t from_ms, int64_t ms)
{
    return ms == STORE_NEVER ? ms : from_ms + ms;
}
static inline struct run *run_at(const struct stage *stage, const struct cell *cell, uint32_t index)
{
    return cell_row_bytes(&stage->store, cell, index);
}
static inline struct run_extra *extra_of(const struct run *run)
{
    return (struct run_extra *)(uintptr_t)(run + 1);
}
static inline void update_deadline(const struct match *m, struct run *run)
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
static inline struct value run_capture(const struct match *m, struct loop_run run, uint32_t index)
{
    const struct program_capture *capture = &m->program->captures[index];
    if (UNLIKELY(m->has_computed) && match_loop_computes(m->program, capture))
        return match_loop_read(m->step_plans[capture->step].loop, run, index);
    return retained_get_field(&run.row[index], &run.p->vm.work);
}
/* Evaluates code that reads the captures of a run. */
static inline struct value run_evaluate(const struct match *m, struct loop_run run, const struct program_code *code)
{
    struct pipeline *p = run.p;
    for (const struct instruction *in = &p->program->instructions[code->start], *end = in + code->count; in < end; in++)
        if (in->opcode == OP_GIVEN) m->given[in->a] = run_capture(m, run, in->a);
    p->vm.given = m->given;
    return vm_evaluate(&p->vm, code);
}
/* Returns the run's side of a comparison. */
static inline struct value run_operand(const struct match *m, struct loop_run run,
                                       const struct program_comparison *comparison)
{
    return comparison->capture == PROGRAM_NONE ? run_evaluate(m, run, &comparison->run_value)
                                               : retained_get_field(&run.row[comparison->capture], &run.p->vm.work);
}

/* Callbacks of match_class. See struct operator_class. */
void match_shift(struct pipeline *p, struct stage *stage, struct cell *cell, int64_t by_ms);
bool match_validate(struct pipeline *p, const struct stage *stage, struct cell *cell);
void match_describe(const struct program *program, const struct stage *stage, struct schema *schema);
void match_convert_record(const struct conversion *c, uint32_t area, struct record_view old, struct record_view new);
void match_inspect(struct cell_view *view);
