/* What is known of a sequence when it is loaded: how runs may go on, how long they live, what they keep. */
#pragma once

#include "worker/engine/event.h"
#include "worker/engine/held.h"

#define MATCH_SHARED_MAX 64u  /* captures that are prepared once for all runs: a bit each */

struct way {                  /* of a run, by its last step */
    int64_t since_first, since_last;          /* ms that it can live; or STORE_NEVER */
    uint32_t required;        /* the next step of its group that is required; or where the group ends */
    uint32_t bound;           /* the capture that the next step compares first; or PROGRAM_NONE */
    struct way_capture { uint32_t index, shared; } *captures;      /* what is kept of the step's event, those that are in match.shared first */
    uint32_t captures_count, shared_count;
    uint32_t group;
    bool is_match;            /* of a single group: a run that has come so far is one at once */
    bool shares_gate;         /* plain, and the next step asks what the one before does, of its own capture */
};
struct gate {                 /* what the current event means for the next step of runs that can go nowhere else */
    double low, high;         /* it may take the event if the run's bound is between these */
    bool is_enough;           /* ... and takes it */
};
#define MATCH_GATES 32u       /* as many as there may be steps */
#define MATCH_GATE_OPEN ((struct gate){ .low = -INFINITY, .high = INFINITY })
struct match {                /* made at load */
    const struct program_match *program;
    struct way *ways;
    struct gate *gates;       /* by step; of the current event. Open as long as nothing is known */
    struct held *shared;      /* of the current event; by the first capture that is the same of any event */
    uint32_t straight;        /* a bit for each step behind which nothing can happen to a run but the next step */
    uint32_t plain;           /* ... and the next one has no code to run: its gate is made before anybody asks */
    uint32_t complete;        /* a bit for each step behind which nothing is required */
    uint32_t group_steps[PROGRAM_GROUPS_MAX + 1];           /* where each begins */
    int64_t length_ms;        /* unless it has_more: the time that every run has; or STORE_NEVER */
    bool has_more;
    bool begins_plainly;      /* only with the first step, which asks of the event alone, and which no run asks for */
    bool keeps_loops;         /* with all their events */
    bool matches_once;        /* else a last loop lives on after its match, to give one with each further event */
    bool *wakes;              /* by input: an event that comes by it can go into a run, or end one */
    uint32_t *counts;         /* by step: the capture that counts its events; or PROGRAM_NONE */
    uint32_t *events;         /* by step: the capture that is its part of the match; or PROGRAM_NONE */
    uint32_t times;           /* the capture that knows when the events of the first loop came; or PROGRAM_NONE */
    struct held *blank;       /* the captures of a run that has none */
    struct value *given;
    struct event_slot *slots; /* of what is read of a match */
};

/* Borrows `program`. The caller owns the result. */
struct match *match_create(const struct program_match *program);
void match_free(struct match *match);
