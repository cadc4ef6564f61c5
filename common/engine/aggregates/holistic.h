/* Exact holistic aggregates, whose state grows with their input: percentiles, count_distinct() and a sliding ema().
 *
 * The state has two forms. A *batch* holds the values of a pane, or of a window that does not slide. A *total* indexes
 * the values of all panes of a sliding window. Panes enter and leave the total, so a result needs no
 * pass over the window. Zeroed memory is an empty batch or total. Use these functions only on the pipeline's thread. */
#pragma once

#include "common/engine/store/retained.h"

#define HOLISTIC_VALUES 2u
#define HOLISTIC_WORDS 2u
struct holistic { /* Points to the state of one aggregate in a record. */
    struct retained *values;
    uint64_t *words;
};
struct holistic_class {
    void (*add)(struct pool *pool, struct holistic batch, struct work *work, struct value v);
    void (*merge)(struct pool *pool, struct holistic batch, struct holistic other);
    /* Adds a pane to the total. Panes must leave in the order of `serial`, where 0 stands for the next number.
     * Afterwards the pane can only leave, or be merged with another batch that has entered. */
    void (*enter)(struct pool *pool, struct holistic total, struct work *work, struct holistic pane, uint64_t serial);
    void (*leave)(struct pool *pool, struct holistic total, struct holistic pane); /* NULL for ema(). */
    bool (*is_valid)(struct holistic state, bool is_total); /* Validates state from a snapshot. */
};

extern const struct holistic_class percentile_class, distinct_count_class, ema_class;
/* Returns the percentile `p`, from 0 to 100, of the numbers. Uses the durations if there are no numbers. */
struct value percentile_result(struct holistic state, double p);
/* Turns a batch into a total, for a tumbling window with many results. add() and merge() can still add to it. */
void percentile_make_total(struct pool *pool, struct holistic state);
bool percentile_is_total(struct holistic state);
struct value distinct_count_result(struct holistic state);

struct ema { /* Zeroed memory is an average without values. */
    double has_value, average;
};
double ema_sample(struct value v);
void ema_add(struct ema *ema, double n, double sample);
struct value ema_result(struct ema ema);
/* The panes of an ema() must enter in time order. Instead of leaving, they expire by the window's number of events. */
void ema_keep_newest(struct pool *pool, struct holistic total, uint64_t count);
struct value ema_sliding_result(struct holistic total, double n); /* Updates the checkpoints of `total` in place. */

enum { DISTINCT_BY_VALUE, DISTINCT_BY_PANE }; /* Indexes into holistic.values. */
enum { DISTINCT_COUNT, DISTINCT_SERIAL }; /* Indexes into holistic.words. */
