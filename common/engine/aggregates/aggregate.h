/* Incremental aggregates for windows.
 *
 * A record holds the partial aggregates of a set of events, and two records can be merged. A sliding window therefore
 * stores one record per pane instead of its events. Sums are exact, so the result does not depend on how the events
 * were split across records.
 *
 * Some aggregates, such as collect, need the individual values. The caller buffers those values. The caller also owns
 * the records. Use these functions only on the pipeline's thread. */
#pragma once

#include "common/engine/conversion.h"
#include "common/engine/vm/vm.h"
#include "common/engine/aggregates/time_weighted.h"

struct aggregates;
/* Computes the record layout for `window`, which is borrowed. Free the result with aggregates_free(). If
 * `is_unordered` is set, events may be added in any order, and first() and last() compare their times. */
struct aggregates *aggregates_create(const struct program_window *window, bool is_unordered);
void aggregates_free(struct aggregates *aggregates);
/* Returns the layout of a record. A zeroed record contains no events. */
struct store_record aggregates_record(const struct aggregates *aggregates);
/* The caller must buffer the values of some arguments. These functions return the number of such arguments and the
 * argument index of the i-th one. */
uint32_t aggregates_buffered_count(const struct aggregates *aggregates);
uint32_t aggregates_buffered_argument(const struct aggregates *aggregates, uint32_t i);

/* Returns true if a record that was read from a snapshot is well formed. `is_head` is false for a pane. */
bool aggregates_are_valid(const struct aggregates *aggregates, const struct retained *record, bool is_head);

/* Returns true if the state grows with the number of events. */
bool aggregates_can_grow(const struct aggregates *aggregates);
/* Returns the number of events in the record. */
uint64_t aggregates_count(const struct aggregates *aggregates, const struct retained *record);
/* Counts the arguments that an aggregate cannot use. Call it once per event. */
void aggregates_check_types(const struct aggregates *aggregates, struct work *work, const struct value *values);
/* Adds one event to the record. `values` has one value per window argument, followed by the event's time. */
void aggregates_add(const struct aggregates *aggregates, struct pool *pool, struct retained *record, struct work *work,
                    const struct value *values);
/* Like aggregates_add(), but changes only `last`. Returns false and does nothing if the record has no event yet. */
bool aggregates_correct(const struct aggregates *aggregates, struct pool *pool, struct retained *record,
                        struct work *work, const struct value *values);
/* Merges `later` into `record`. The events in `later` must be newer than those in `record`. */
void aggregates_merge(const struct aggregates *aggregates, struct pool *pool, struct retained *record,
                      struct work *work, const struct retained *later);
struct closed_pane {
    struct retained *record;
    uint64_t serial; /* A number that increases from older to newer panes. May be 0 if panes only change in order. */
};
/* In a sliding window, the head record holds the holistic aggregates (holistic.h) of all closed panes, and
 * aggregates_merge() skips them. aggregates_enter() merges a pane that has closed into the head. aggregates_leave()
 * removes the oldest pane from the holistic aggregates. aggregates_clear_back() clears all other aggregates. */
void aggregates_enter(const struct aggregates *aggregates, struct pool *pool, struct retained *head, struct work *work,
                      struct closed_pane pane);
void aggregates_leave(const struct aggregates *aggregates, struct pool *pool, struct retained *head,
                      const struct retained *pane);
void aggregates_clear_back(const struct aggregates *aggregates, struct pool *pool, struct retained *head);
/* Call it after panes have left, with the number of events in the closed panes that remain. */
void aggregates_keep_newest(const struct aggregates *aggregates, struct pool *pool, struct retained *head,
                            uint64_t events);
/* To add an event to a closed pane, call aggregates_amend() for each record that includes the pane, and
 * aggregates_amend_totals() once. */
void aggregates_amend(const struct aggregates *aggregates, struct pool *pool, struct retained *record,
                      struct work *work, const struct value *values);
void aggregates_amend_totals(const struct aggregates *aggregates, struct pool *pool, struct retained *head,
                             struct work *work, struct closed_pane pane, const struct value *values);
/* Merges the pane `first` and the head `later` into the single scratch record of `aggregates` and returns that record.
 * The caller must release it with aggregates_release_merged(). */
const struct retained *aggregates_merged(const struct aggregates *aggregates, struct pool *pool,
                                         const struct retained *first, struct work *work, const struct retained *later);
void aggregates_release_merged(const struct aggregates *aggregates, struct pool *pool);
/* Removes all events. The latest samples of time-weighted aggregates are kept. */
void aggregates_clear(const struct aggregates *aggregates, struct pool *pool, struct retained *record);
struct aggregate_rows { /* Buffered argument values, one row per event. There may be none. */
    const struct value *values;
    uint64_t count;
    int64_t start_ms, end_ms; /* The bounds of the window. Only a time window needs to set the start. */
};
/* Sorts the percentiles in the head of a window with `early`, so that its results need no pass over the values. */
void aggregates_index(const struct aggregates *aggregates, struct pool *pool, struct retained *head);
/* Writes one value per aggregate to `results`. */
void aggregates_results(const struct aggregates *aggregates, const struct retained *record, struct work *work,
                        struct aggregate_rows rows, struct value *results);

/* ---- Time-weighted aggregates ---- */
struct weighted_key { /* The time-weighted calls of one key. */
    const struct aggregates *aggregates;
    struct retained *head; /* The one record of the key that holds its latest samples. */
    int64_t paused_ms; /* See weighted.paused_ms. */
};
/* A window with time-weighted aggregates also calls these two after aggregates_add() and aggregates_results(). For a
 * late event, it omits aggregates_add(). `record` may be the head. */
void aggregates_add_weighted(struct weighted_key key, struct retained *record, const struct value *values,
                             struct weighted_time time, struct weighted_counts *counts);
void aggregates_weighted_results(struct weighted_key key, const struct retained *record,
                                 struct weighted_interval window, struct value *results);
/* Iterates over the calls, with their spans in `record`. *at starts at 0. Returns false after the last call. */
bool aggregates_next_weighted(struct weighted_key key, const struct retained *record, uint32_t *at,
                              struct weighted *out);

/* ---- Updates ---- */
/* Describes a record whose values start at index `first_value` of `area`, and whose raw bytes come first. Column
 * ids below 100 are free for the caller. */
void aggregates_describe(const struct aggregates *aggregates, uint32_t area, uint32_t first_value,
                         struct schema *schema);
/* Marks the calls that have missed events of a converted record. Running aggregates have no such marks. */
void aggregates_convert(const struct aggregates *aggregates, const struct conversion *c, uint32_t area,
                        struct record_view old, struct retained *record);
/* Up to version 0.6, the caller buffered the values of a sliding ema(). The first function takes the `count` values of
 * one event from the old buffer of a record. The second one then moves those of a closed pane to the head. */
void aggregates_convert_values(const struct aggregates *aggregates, const struct conversion *c, struct retained *record,
                               const struct value *values, uint64_t count);
void aggregates_convert_closed_pane(const struct aggregates *aggregates, struct pool *pool, struct retained *head,
                                    const struct retained *pane);
/* Replaces the results of the marked calls with null. */
void aggregates_hide_partial(const struct aggregates *aggregates, const struct retained *record, struct value *results);
