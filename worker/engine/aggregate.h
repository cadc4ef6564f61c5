/* The aggregates of a window (docs/vpl.md 7.3), as a record of a store: what has to be remembered of the events so far, and how two such records
 * become one. So a sliding window needs no events, only a record for each of its panes. Sums are exact, so it does not matter how the
 * events were divided. Some aggregates are computed from the values themselves, which the caller keeps. */
#pragma once

#include "worker/engine/store.h"
#include "worker/engine/vm.h"

struct aggregates;
/* Borrows the program. The caller owns the result. */
struct aggregates *aggregates_create(const struct program_window *window);
void aggregates_free(struct aggregates *aggregates);
struct store_record aggregates_record(const struct aggregates *aggregates);    /* zeroed: no events */
/* Some aggregates need values of the events: of so many arguments, of which the i-th is this one. */
uint32_t aggregates_kept_count(const struct aggregates *aggregates);
uint32_t aggregates_kept(const struct aggregates *aggregates, uint32_t i);

/* Read from bytes that somebody else wrote: can it be a record? */
bool aggregates_are_good(const struct aggregates *aggregates, const struct held *record);

uint64_t aggregates_count(const struct aggregates *aggregates, const struct held *record);      /* events in it */
/* One more event: `values` of the arguments. */
void aggregates_add(const struct aggregates *aggregates, struct pool *pool, struct held *record, struct work *work, const struct value *values);
/* `later` came after what is in `record`; it stays as it is. */
void aggregates_merge(const struct aggregates *aggregates, struct pool *pool, struct held *record, struct work *work, const struct held *later);
/* The same into a record of `aggregates`, which has only one: it is valid until aggregates_release_merged, which must follow. */
const struct held *aggregates_merged(const struct aggregates *aggregates, struct pool *pool, const struct held *first, struct work *work,
                                     const struct held *later);
void aggregates_release_merged(const struct aggregates *aggregates, struct pool *pool);
void aggregates_clear(const struct aggregates *aggregates, struct pool *pool, struct held *record);
struct aggregate_rows {       /* the kept arguments of events, row after row; zeroed if there are none */
    const struct value *values;
    uint64_t count;
};
/* One value for each aggregate. */
void aggregates_results(const struct aggregates *aggregates, const struct held *record, struct work *work, struct aggregate_rows rows, struct value *results);
