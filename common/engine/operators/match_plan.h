/* The execution plan of a sequence pattern, computed at load time. It describes how runs (partial matches) advance,
 * when they expire and which values they capture. The plan also holds scratch data for the current event, so use it
 * only on the pipeline's thread. */
#pragma once

#include "common/engine/operators/match_loop.h"

/* Maximum number of captures that are read once for all runs. Limited by a 64-bit mask. */
#define MATCH_SHARED_MAX 64u

struct step_plan { /* Describes the runs whose last matched step is this step. */
    /* Lifetime of the run in milliseconds since its first and its last event, or STORE_NEVER. */
    int64_t since_first, since_last;
    uint32_t required; /* The next required step in the group, or the end of the group. */
    /* The first comparison of the next step if this step is linear, otherwise NULL. Its run value is run.bound. */
    const struct program_comparison *bound;
    struct match_loop *loop; /* NULL unless the step repeats and needs more state than its captures. */
    /* The values captured from this step's event. Those cached in match.shared come first. */
    struct step_capture {
        uint32_t index, shared;
    } * captures;
    uint32_t captures_count, shared_count;
    uint32_t group;
    bool is_match; /* Reaching this step completes the match. Used only if match.has_simple_end is set. */
    bool has_negation; /* A negation is active after this step. */
    /* The previous step's prefilter can be reused because both compare the same field in the same way. */
    bool shares_prefilter;
};
struct prefilter { /* A range check, computed from the current event, that quickly rules out runs at a linear step. */
    double low, high; /* The next step can accept the event only if run.bound is in this closed range. */
    bool is_exact; /* Passing the range check implies that the whole condition is true. */
};
#define MATCH_PREFILTERS 32u /* Equals the maximum number of steps. */
#define MATCH_PREFILTER_ALL ((struct prefilter){.low = -INFINITY, .high = INFINITY})
#define MATCH_SPANS_MAX 4u /* Maximum number of comparisons by which the runs of a large cell are indexed. */
struct transition { /* A step or a negation. */
    uint32_t steps; /* Bitmap of the last matched steps of the runs to which it applies. */
    uint32_t span; /* The position in match.spans, if `comparison` is set. */
    const struct program_comparison *comparison; /* The indexed comparison of its condition, or NULL. */
};
struct match {
    const struct program_match *program;
    struct step_plan *step_plans;
    /* One per step, for the current event. A prefilter passes all runs until it is computed. */
    struct prefilter *prefilters;
    struct transition *transitions; /* The negations, followed by the steps. */
    const struct transition *spans[MATCH_SPANS_MAX]; /* The transitions that have an indexed comparison. */
    uint32_t spans_count;
    /* Values captured from the current event. Equivalent captures use the slot of the first one. */
    struct retained *shared;
    /* Bitmap of the steps whose only transition is to the next step (no loop or optional step). */
    uint32_t linear_steps;
    uint32_t eager_steps; /* Bitmap of the linear steps whose prefilter needs no bytecode and is computed up front. */
    uint32_t final_steps; /* Bitmap of the steps that are not followed by a required step. */
    uint32_t group_steps[PROGRAM_GROUPS_MAX + 1]; /* Index of the first step of each AND group. */
    int64_t length_ms; /* Lifetime of every run, or STORE_NEVER. Applies only if `has_extra` is false. */
    bool has_extra; /* Each run needs a struct run_extra. */
    bool has_simple_start; /* Only the first step can start a run, and that step is not a loop and reads no captures. */
    bool has_simple_end; /* The pattern has one group and no counted steps. */
    bool has_computed; /* match_loop_read() supplies at least one capture. */
    bool has_sliding_start; /* The first step is a loop that drops its oldest events at the time limit. */
    bool matches_once; /* False if the pattern ends in a loop, which emits another match for each further event. */
    bool *affects_runs; /* For each stream input, whether its events can advance or cancel an existing run. */
    uint32_t *counts; /* For each step, the capture that counts its events, or PROGRAM_NONE. */
    uint32_t *events; /* For each step, the capture that holds its complete events, or PROGRAM_NONE. */
    struct store_layout layout; /* The numbers of values in a cell's head and rows. Rows start with the captures. */
    struct retained *result; /* The captures of the match that is being emitted, if some of them are computed. */
    struct pool result_pool; /* Owns the computed values in `result`. */
    struct completed_run { /* A match that is emitted after the event has visited all cells or alternatives. */
        struct stage *stage;
        struct cell *cell;
        uint32_t index;
        int64_t first_ms; /* Takes precedence over `age` in a .once() pattern. Otherwise 0. */
        uint64_t age; /* Older runs have smaller values. */
    } * completed;
    uint32_t completed_count, completed_capacity;
    struct { /* The event that completed the last match of a .once() pattern. Its copies must not start a run. */
        uint64_t input_number;
        uint32_t input;
        struct bytes_buffer key;
    } last_match;
    struct retained *initial_captures; /* Initial capture values of a new run. */
    struct value *given;
    struct event_slot *slots; /* Maps the paths that are read from a match to captures. */
};

/* Builds the plan. Borrows `program`. Free the result with match_free(). */
struct match *match_create(const struct program_match *program);
void match_free(struct match *match);
