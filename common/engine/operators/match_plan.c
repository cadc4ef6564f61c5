/* Analyzes a sequence pattern at load time and builds its execution plan. */
#include "common/engine/operators/match_plan.h"

#include "common/base/mem.h"
#include "common/engine/store/store.h"

/* ---- Transitions and lifetimes ---- */
static int64_t shorter(int64_t a, int64_t b_ms)
{
    return b_ms > 0 && b_ms < a ? b_ms : a;
}

/* Computes how long a run can stay at step `at`. An incomplete run expires with the earliest time limit of the steps
 * that it still requires. A complete run, and any run of an absence pattern, expires with the time limit of the last
 * step. */
static void find_lifetime(const struct match *m, uint32_t at, uint32_t end)
{
    const struct program_step *steps = m->program->steps;
    struct step_plan *plan = &m->step_plans[at];
    uint32_t next = plan->required;
    plan->since_first = plan->since_last = STORE_NEVER;
    for (uint32_t i = next; i < end; i = m->step_plans[i].required)
        plan->since_first = shorter(plan->since_first, steps[i].within_ms);
    if (next < end && next == at + 1) plan->since_last = shorter(plan->since_last, steps[next].since_previous_ms);
    if (next == end || m->program->is_absence) plan->since_first = shorter(plan->since_first, steps[end - 1].within_ms);
    if (next == end && !m->program->is_absence)
        plan->since_last = shorter(plan->since_last, steps[end - 1].since_previous_ms);
}
/* Returns true if both steps make the same single comparison, possibly against different captures. */
static bool has_same_comparison(const struct program_step *a, const struct program_step *b)
{
    const struct program_condition *x = &a->condition, *y = &b->condition;
    if (a->input != b->input || x->comparisons_count != 1 || y->comparisons_count != 1 || x->rest.count > 0 ||
        y->rest.count > 0)
        return false;
    return x->comparisons[0].kind == y->comparisons[0].kind && x->comparisons[0].event_value.path != PROGRAM_NONE &&
           x->comparisons[0].event_value.path == y->comparisons[0].event_value.path;
}
static void classify_step(struct match *m, uint32_t at)
{
    const struct program_match *program = m->program;
    bool is_linear =
        program->groups_count == 1 && m->step_plans[at].required == at + 1 && at + 1 < program->steps_count;
    is_linear &= !program_loop_repeats(program->steps[at].loop) && !program->is_strict;
    for (uint32_t i = 0; i < program->negations_count; i++)
        m->step_plans[at].has_negation |= (program->negations[i].active >> at & 1) != 0;
    if (!is_linear) return;
    m->linear_steps |= UINT32_C(1) << at;
    const struct program_condition *next = &program->steps[at + 1].condition;
    if (next->code.count == 0) m->eager_steps |= UINT32_C(1) << at;
    if (next->comparisons_count > 0) m->step_plans[at].bound = next->comparisons;
    bool are_eager = at > 0 && (m->eager_steps >> (at - 1) & 3) == 3;
    m->step_plans[at].shares_prefilter =
        are_eager && program->negations_count == 0 && has_same_comparison(&program->steps[at], &program->steps[at + 1]);
}
static void plan_steps(struct match *m)
{
    const struct program_match *program = m->program;
    uint32_t groups = 0;
    for (uint32_t i = 0; i < program->steps_count; i++)
        if (i == 0 || program->steps[i].group != program->steps[i - 1].group) m->group_steps[groups++] = i;
    m->group_steps[groups] = program->steps_count;
    for (uint32_t g = groups; g > 0; g--) {
        uint32_t end = m->group_steps[g], next = end;
        for (uint32_t i = end; i > m->group_steps[g - 1]; i--) {
            m->step_plans[i - 1].required = next;
            m->step_plans[i - 1].group = program->steps[i - 1].group;
            m->step_plans[i - 1].is_match = next == end && groups == 1 && !program->is_absence;
            if (next == end) m->final_steps |= UINT32_C(1) << (i - 1);
            if (!program_loop_is_optional(program->steps[i - 1].loop)) next = i - 1;
        }
        for (uint32_t i = m->group_steps[g - 1]; i < end; i++) find_lifetime(m, i, end);
    }
    for (uint32_t i = 0; i < program->steps_count; i++) classify_step(m, i);
}
/* An equality in a step is not indexed, because its prefilter is faster than a search among scattered values. */
static void plan_transitions(struct match *m)
{
    const struct program_match *program = m->program;
    m->transitions = mem_zalloc_array(program->negations_count + program->steps_count, sizeof *m->transitions);
    for (uint32_t i = 0; i < program->negations_count + program->steps_count; i++) {
        struct transition *transition = &m->transitions[i];
        bool is_negation = i < program->negations_count;
        uint32_t step = i - program->negations_count;
        if (is_negation) transition->steps = program->negations[i].active;
        for (uint32_t at = 0; !is_negation && at <= step; at++)
            if (at < step ? step <= m->step_plans[at].required : program_loop_repeats(program->steps[at].loop))
                transition->steps |= UINT32_C(1) << at;
        const struct program_condition *condition =
            is_negation ? &program->negations[i].condition : &program->steps[step].condition;
        if (condition->comparisons_count == 0 || m->spans_count == MATCH_SPANS_MAX ||
            (!is_negation && condition->comparisons->kind == PREDICATE_EQUAL))
            continue;
        transition->comparison = condition->comparisons;
        m->spans[transition->span = m->spans_count++] = transition;
    }
}
/* True if one event can affect runs with different inferred keys. */
static bool has_unkeyed_step(const struct program_match *program)
{
    for (uint32_t i = 1; program->key_count > 0 && i < program->steps_count; i++)
        if (!program->steps[i].condition.is_keyed) return true;
    for (uint32_t i = 0; program->key_count > 0 && i < program->negations_count; i++)
        if (!program->negations[i].condition.is_keyed) return true;
    return false;
}
static void plan_loops(struct match *m)
{
    const struct program_match *program = m->program;
    const struct program_step *steps = program->steps;
    m->has_simple_end = program->groups_count == 1;
    m->layout.row.values = program->captures_count;
    for (uint32_t i = 0; i < program->steps_count; i++) {
        m->has_simple_end &= steps[i].count_min <= 1 && steps[i].count_max == 0;
        m->has_sliding_start |= steps[i].within_ms > 0 && program_loop_repeats(steps->loop) && steps->count_max == 0;
    }
    for (uint32_t i = 0; i < program->steps_count; i++)
        if (program_loop_repeats(steps[i].loop))
            m->step_plans[i].loop = match_loop_create(program, i, i == 0 && m->has_sliding_start, &m->layout);
}
/* Determines whether runs need a struct run_extra. They do not if the pattern has one input and one group, and every
 * run has the same fixed lifetime. Patterns that compare the times or ages of runs always need it. */
static void plan_run_layout(struct match *m)
{
    const struct program_match *program = m->program;
    m->length_ms = m->step_plans[0].since_first;
    m->has_extra = program->inputs_count > 1 || program->groups_count > 1 || m->has_sliding_start ||
                   program->is_absence || program->is_strict || program->is_once || program->has_step_keys ||
                   has_unkeyed_step(program);
    for (uint32_t i = 0; i < program->steps_count; i++) {
        int64_t within_ms = program->steps[i].within_ms;
        m->has_extra |= program->steps[i].since_previous_ms > 0 || m->step_plans[i].since_first != m->length_ms ||
                        (within_ms > 0 && within_ms != m->length_ms);
    }
}

/* ---- Captures ---- */
/* Returns true if the captured value is the same for all runs that accept the event. */
static bool is_shared(const struct program_match *program, uint32_t index)
{
    const struct program_capture *capture = &program->captures[index];
    return index < MATCH_SHARED_MAX && capture->kind != PROGRAM_CAPTURE_COUNT && !match_loop_computes(program, capture);
}
static uint32_t first_equivalent(const struct program_match *program, uint32_t index)
{
    const struct program_capture *capture = &program->captures[index];
    for (uint32_t i = 0; i < index; i++)
        if (is_shared(program, i) && program->captures[i].kind == capture->kind &&
            program->captures[i].path == capture->path)
            return i;
    return index;
}
static void sort_captures(struct match *m)
{
    const struct program_match *program = m->program;
    for (uint32_t pass = 0; pass < 2; pass++) {
        for (uint32_t i = 0; i < program->captures_count; i++) {
            struct step_plan *plan = &m->step_plans[program->captures[i].step];
            if (is_shared(program, i) != (pass == 0) || match_loop_computes(program, &program->captures[i])) continue;
            plan->captures = mem_realloc_array(plan->captures, plan->captures_count + 1, sizeof *plan->captures);
            plan->captures[plan->captures_count++] =
                (struct step_capture){.index = i, .shared = first_equivalent(program, i)};
            plan->shared_count += pass == 0;
        }
    }
}
/* Indexes the captures and sets their initial values. Counts start at 0, and captured fields start as missing. */
static void find_captures(struct match *m)
{
    const struct program_match *program = m->program;
    for (uint32_t i = 0; i < program->steps_count; i++) m->counts[i] = m->events[i] = PROGRAM_NONE;
    for (uint32_t i = 0; i < program->captures_count; i++) {
        const struct program_capture *capture = &program->captures[i];
        if (capture->kind == PROGRAM_CAPTURE_COUNT) m->counts[capture->step] = i;
        if (capture->kind == PROGRAM_CAPTURE_EVENT) m->events[capture->step] = i;
        if (match_loop_computes(program, capture))
            m->has_computed = true;
        else if (capture->kind == PROGRAM_CAPTURE_COUNT)
            m->initial_captures[i].kind = VALUE_INT;
        else
            m->initial_captures[i].kind = VALUE_UNSET;
    }
    sort_captures(m);
}

/* ---- Creation and destruction ---- */
struct match *match_create(const struct program_match *program)
{
    struct match *m = mem_zalloc(sizeof *m);
    *m = (struct match){.program = program, .slots = event_slots_create(program->reads, program->reads_count)};
    m->step_plans = mem_zalloc_array(program->steps_count, sizeof *m->step_plans);
    m->prefilters = mem_zalloc_array(MATCH_PREFILTERS, sizeof *m->prefilters);
    for (uint32_t i = 0; i < MATCH_PREFILTERS; i++) m->prefilters[i] = MATCH_PREFILTER_ALL;
    m->counts = mem_zalloc_array(program->steps_count, sizeof *m->counts);
    m->events = mem_zalloc_array(program->steps_count, sizeof *m->events);
    plan_loops(m);
    m->result = mem_zalloc_array(program->captures_count + 1, sizeof *m->result);
    m->initial_captures = mem_zalloc_array(m->layout.row.values + 1, sizeof *m->initial_captures);
    m->shared = mem_zalloc_array(program->captures_count + 1, sizeof *m->shared);
    m->given = mem_zalloc_array(program->captures_count + 1, sizeof *m->given);
    find_captures(m);
    plan_steps(m);
    plan_transitions(m);
    plan_run_layout(m);
    m->matches_once = program->groups_count > 1 || !program_loop_repeats(program->steps[program->steps_count - 1].loop);
    const struct program_condition *first = &program->steps[0].condition;
    m->has_simple_start = program->groups_count == 1 && !program_loop_repeats(program->steps[0].loop) &&
                          first->comparisons_count == 0 && first->rest.count == 0;
    m->affects_runs = mem_zalloc_array(program->inputs_count, sizeof *m->affects_runs);
    for (uint32_t i = 0; i < program->steps_count; i++)
        m->affects_runs[program->steps[i].input] |=
            i > 0 || program_loop_repeats(program->steps[i].loop) || program->groups_count > 1 || program->is_strict;
    for (uint32_t i = 0; i < program->negations_count; i++) m->affects_runs[program->negations[i].input] = true;
    return m;
}
void match_free(struct match *m)
{
    for (uint32_t i = 0; i < m->program->steps_count; i++) {
        free(m->step_plans[i].captures);
        match_loop_free(m->step_plans[i].loop);
    }
    for (uint32_t i = 0; i < m->program->captures_count; i++)
        if (match_loop_computes(m->program, &m->program->captures[i])) retained_clear(&m->result_pool, &m->result[i]);
    pool_close(&m->result_pool);
    free(m->result);
    free(m->completed);
    bytes_buffer_free(&m->last_match.key);
    free(m->step_plans);
    free(m->prefilters);
    free(m->transitions);
    free(m->counts);
    free(m->events);
    free(m->affects_runs);
    free(m->initial_captures);
    free(m->shared);
    free(m->given);
    free(m->slots);
    free(m);
}
