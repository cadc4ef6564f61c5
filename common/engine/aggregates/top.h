/* The aggregate top(n, rank, output), which returns the output values of the n highest-ranked events in descending
 * order. The earlier event wins a tie. If the ranks have mixed types, only those with the highest value_rank() count.
 * Use these functions only on the pipeline's thread. */
#pragma once

#include "common/engine/store/retained.h"

/* The largest n that is maintained incrementally. For a larger n, a sliding window buffers all values and sorts them
 * for each result. One long list per pane would need far more memory than the values do. */
#define TOP_INCREMENTAL_MAX 100u

struct top { /* The highest-ranked events so far. A zeroed struct is empty. */
    struct retained ranks; /* List of ranks in descending order. */
    struct retained output; /* The output value for each rank. Empty if the ranks themselves are the output. */
};
/* Adds an event with sort key `rank`. If `output` is NULL, the sort key is also the output value. */
void top_add(struct pool *pool, struct top *top, uint32_t n, struct work *work, struct value rank,
             const struct value *output);
/* Merges `later` into `top`. The events in `later` must be newer than those in `top`. */
void top_merge(struct pool *pool, struct top *top, uint32_t n, struct work *work, const struct top *later);
/* Returns true if lists that were read from a snapshot are well formed and have at most n entries. */
bool top_is_valid(const struct top *top, uint32_t n, bool has_output);
struct value top_result(const struct top *top, struct work *work);
/* Computes top() from the buffered values of `count` events. Consecutive events are `stride` values apart. If `output`
 * is NULL, the result holds the ranks. */
struct value top_of_values(struct work *work, const struct value *ranks, const struct value *output, uint32_t stride,
                           uint64_t count, uint32_t n);
