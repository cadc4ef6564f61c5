/* Finds the runs of a large cell that an event or a timer may affect, without visiting the others.
 *
 * The index is a segment tree over the cell's rows. See cell_summary(). It is derived from the runs and refreshed on
 * demand. The result of a search depends only on the runs, so it is the same after a restore. */
#pragma once

#include "common/engine/operators/match_run.h"

struct run_summary { /* Describes one run or a range of runs. */
    uint8_t detail; /* An enum summary_detail. The store sets it to 0 when a run changes. */
    uint32_t steps; /* Bitmap of the runs' last matched steps. */
    int64_t deadline_ms; /* The earliest deadline. */
    /* The range of the run values of each indexed comparison. VALUE_UNSET if it is empty, and null if it is unknown. */
    struct run_span {
        struct value low, high;
    } spans[MATCH_SPANS_MAX]; /* Only the first match.spans_count are stored. */
};
struct run_search { /* Selects the runs that satisfy any of these criteria. */
    struct pipeline *p;
    struct stage *stage;
    struct cell *cell;
    int64_t now_ms; /* The run has expired at this time. */
    uint32_t steps; /* The run's last matched step is in this bitmap. */
    uint32_t spans; /* A comparison in this bitmap may be true for the run and the event's entry in `values`. */
    const struct value *values;
};

/* The cell must have more than STORE_SUMMARIZED_ROWS_MIN runs in these functions. */
/* Returns the summary of all runs, without its spans. It is valid until the cell changes. */
const struct run_summary *match_index_total(struct stage *stage, struct cell *cell);
/* Returns the index of the first selected run from `first` on, or the number of runs. */
uint32_t match_index_find(const struct run_search *search, uint32_t first);
