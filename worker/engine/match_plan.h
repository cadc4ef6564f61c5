/* The execution plan of a sequence pattern, computed at load time. It describes how runs (partial matches) advance,
 * when they expire and which values they capture. The plan also holds scratch data for the current event, so use it
 * only on the pipeline's thread. */
#pragma once

#include "worker/engine/event.h"
#include "worker/engine/retained.h"

/* Maximum number of captures that are read once for all runs. Limited by a 64-bit mask. */
#define MATCH_SHARED_MAX 64u

struct step_plan { /* Describes the runs whose last matched step is this step. */
    /* Lifetime of the run in milliseconds since its first and its last event, or STORE_NEVER. */
    int64_t since_first, since_last;
    uint32_t required; /* The next required step in the group, or the end of the group. */
    uint32_t bound; /* The capture used in the next step's first comparison, or PROGRAM_NONE. */
    /* The values captured from this step's event. Those cached in match.shared come first. */
    struct step_capture {
        uint32_t index, shared;
    } * captures;
    uint32_t captures_count, shared_count;
    uint32_t group;
    bool is_match; /* Reaching this step completes the match. Used only for patterns with one group. */
    /* The previous step's prefilter can be reused because both compare the same field in the same way. */
    bool shares_prefilter;
};
struct prefilter { /* A range check, computed from the current event, that quickly rules out runs at a linear step. */
    double low, high; /* The next step can accept the event only if run.bound is in this closed range. */
    bool is_exact; /* Passing the range check implies that the whole condition is true. */
};
#define MATCH_PREFILTERS 32u /* Equals the maximum number of steps. */
#define MATCH_PREFILTER_ALL ((struct prefilter){.low = -INFINITY, .high = INFINITY})
struct match {
    const struct program_match *program;
    struct step_plan *step_plans;
    /* One per step, for the current event. A prefilter passes all runs until it is computed. */
    struct prefilter *prefilters;
    /* Values captured from the current event. Equivalent captures use the slot of the first one. */
    struct retained *shared;
    /* Bitmap of the steps whose only transition is to the next step (no loop, optional step or negation). */
    uint32_t linear_steps;
    uint32_t eager_steps; /* Bitmap of the linear steps whose prefilter needs no bytecode and is computed up front. */
    uint32_t final_steps; /* Bitmap of the steps that are not followed by a required step. */
    uint32_t group_steps[PROGRAM_GROUPS_MAX + 1]; /* Index of the first step of each AND group. */
    int64_t length_ms; /* Lifetime of every run, or STORE_NEVER. Applies only if `has_extra` is false. */
    bool has_extra; /* Each run needs a struct run_extra. */
    bool has_simple_start; /* Only the first step can start a run, and that step is not a loop and reads no captures. */
    bool captures_loops; /* At least one loop captures all of its events. */
    bool matches_once; /* False if the pattern ends in a loop, which emits another match for each further event. */
    bool *affects_runs; /* For each stream input, whether its events can advance or cancel an existing run. */
    uint32_t *counts; /* For each step, the capture that counts its events, or PROGRAM_NONE. */
    uint32_t *events; /* For each step, the capture that holds its complete events, or PROGRAM_NONE. */
    uint32_t times; /* The capture that holds the event times of the leading loop, or PROGRAM_NONE. */
    struct retained *initial_captures; /* Initial capture values of a new run. */
    struct value *given;
    struct event_slot *slots; /* Maps the paths that are read from a match to captures. */
};

/* Builds the plan. Borrows `program`. Free the result with match_free(). */
struct match *match_create(const struct program_match *program);
void match_free(struct match *match);
