/* The state of the repeated steps (loops) of a sequence.
 *
 * Overlapping runs capture the same events. Each cell therefore stores the events of a loop once, in a log in its head,
 * and a run stores only ranges of log entries. This is the shared buffer of Agrawal et al., "Efficient Pattern Matching
 * over Event Streams" (2008), for runs that never branch. A loop has no log if incremental aggregates are sufficient.
 *
 * Use these functions only on the pipeline's thread. */
#pragma once

#include "common/engine/streams.h"

struct match_loop;
struct loop_run { /* Identifies the run whose loop is accessed. */
    struct pipeline *p;
    struct store *store;
    struct cell *cell; /* May be NULL if the loop has no events. */
    struct retained *row;
};

/* True if match_loop_read() supplies the value of the capture. */
bool match_loop_computes(const struct program_match *program, const struct program_capture *capture);
/* Plans the repeated step `step` and adds the values that it needs to `layout`. `can_expire` enables
 * match_loop_oldest_ms() and match_loop_drop(). Returns NULL if the step needs no state besides its captures. Borrows
 * `program`. */
struct match_loop *match_loop_create(const struct program_match *program, uint32_t step, bool can_expire,
                                     struct store_layout *layout);
void match_loop_free(struct match_loop *loop); /* Accepts NULL. */
bool match_loop_has_log(const struct match_loop *loop); /* True if the state grows with each event. Accepts NULL. */

/* Evaluates the aggregate arguments and logs the event. Call it once per event and cell, before match_loop_add(). */
void match_loop_prepare(const struct match_loop *loop, struct loop_run run, const struct event *event, int64_t now_ms);
/* Adds the prepared event to a run whose event count already includes it. */
void match_loop_add(const struct match_loop *loop, struct loop_run run, const struct event *event);
/* Returns the time of the run's oldest event, which must exist. */
int64_t match_loop_oldest_ms(const struct match_loop *loop, struct loop_run run);
/* Removes the run's oldest event, which must exist, and updates the event count. */
void match_loop_drop(const struct match_loop *loop, struct loop_run run);
/* Moves the times in the log after a pause or a clock step. */
void match_loop_shift(const struct match_loop *loop, struct cell *cell, int64_t by_ms);
/* Computes a capture. The result is valid until the cell changes, the arena is rewound or another run is accessed. */
struct value match_loop_read(const struct match_loop *loop, struct loop_run run, uint32_t capture);
/* Validates the loop's state in a cell from a snapshot. The event counts must already be valid. */
bool match_loop_is_valid(const struct match_loop *loop, const struct store *store, const struct cell *cell);
/* The loop's share of the `describe` and `convert_record` callbacks of the sequence operator. */
void match_loop_describe(const struct match_loop *loop, struct schema *schema);
void match_loop_convert(const struct match_loop *loop, const struct conversion *c, uint32_t area,
                        struct record_view old, struct record_view new);
/* Returns the average size of the events in the cell's log, or 0. Accepts a NULL loop. */
uint32_t match_loop_entry_bytes(const struct match_loop *loop, const struct cell *cell);
